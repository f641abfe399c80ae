//! The types that the core, its shell, the log and the transport share: settings, requests,
//! entries, errors, messages.

pub mod address;
pub mod budget;
pub mod checksum;
pub mod cluster;
pub mod config;
#[cfg(any(test, feature = "fuzzing"))]
#[allow(unsafe_code, clippy::panic, clippy::unwrap_used)]
pub mod counting_allocator;
pub mod credentials;
pub mod disk;
pub mod entry;
pub(crate) mod entry_context;
pub(crate) mod entry_kind;
pub mod erasure;
pub mod error;
pub mod handover;
pub mod ids;
pub mod incoming_message;
pub mod key_text;
pub mod log_state;
pub mod machine;
pub mod machine_version;
pub mod member_report;
pub mod prepare;
pub mod protobuf_fields;
pub mod query_line;
pub mod query_turns;
pub mod raft_message;
pub(crate) mod rejection;
pub mod releases;
pub mod request;
pub mod roll_call;
pub mod shared_buffer;
pub mod status;
mod timing;
#[cfg(test)]
mod timing_tests;
pub mod verification;
pub mod wire;
