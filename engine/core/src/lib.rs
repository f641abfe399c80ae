//! The core of one node: raft, and every decision around it. It takes inputs and returns
//! [`Actions`]. It has no I/O, no clock, no thread, and no randomness of its own.
//!
//! ```text
//!   messages ─┐                         ┌─► messages that promise nothing: now
//!   requests ─┤                         ├─► one atomic log write ──► written(n) ──► messages that promise it
//!   ticks ────┼─► step … step ─► poll ──┼─► commands for the state machine ──► answer(…) ──► replies, reads
//!   written ──┤    (drain all)  (once)  ├─► entries to fetch, snapshots to send
//!   answers ──┘                         └─► completions, events
//! ```
//!
//! The driver (`engine/src/node/`), or the simulator, passes everything in its inbox to the core
//! and then calls [`Core::poll`] once. Time and randomness come in as inputs, so a whole cluster
//! can be replayed from one seed.
//!
//! The modules are layers, with `core` at the top. `docs/internals/architecture.md` lists their order.
//!
//! Invariants:
//! - The indexes keep their order: `machine applied <= core_applied <= commit <= last`, and
//!   `snapshot <= core_applied`.
//! - A message that promises durability is sent only after its write is durable (S1–S3, persist before send).
//! - Every accepted request completes exactly once.
#![deny(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing))]

mod actions;
mod admission;
mod apply;
mod canary;
mod clock;
mod compatibility;
mod consensus;
mod core;
mod disk;
mod divergence;
mod erasure;
mod failover;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod graceful_stop;
#[cfg(feature = "known-bugs")]
pub mod known_bugs;
#[cfg(not(feature = "known-bugs"))]
mod known_bugs;
mod library_format;
mod local;
mod log_cache;
mod log_time;
mod machine_versions;
mod membership;
mod own_entries;
mod peers;
mod prepare;
mod ranking;
mod repair;
mod replication;
mod requests;
mod result_digest;
mod rng;
mod snapshot;
mod switch;
#[cfg(any(test, feature = "fuzzing"))]
#[cfg_attr(not(test), allow(dead_code, clippy::unwrap_used))]
pub mod test_cores;
pub mod types;
mod verification;

pub use crate::actions::{Actions, Fetch, Outbound, PeerMessage, SnapshotSend};
pub use crate::apply::session_notes::SessionNotes;
pub use crate::apply::sessions::open_sessions;
pub use crate::clock::{Micros, answer_margin};
pub use crate::core::Core;
pub use crate::core::replay::Replay;
pub use crate::core::settings::after_setting;
pub use crate::core::start::{CoreOptions, new_log};
pub use crate::core::status::Positions;
pub use crate::disk::Disk;
pub use crate::log_cache::entry_slice::{Append, EntrySlice};
pub use crate::peers::bootstrap::{founder_is_fresh, founding_digest};
pub use crate::peers::copies::{Probe, Screening};
pub use crate::requests::leader_transfer::BeforeClose;
pub use crate::result_digest::notes::{MAX_NOTES, noted_applied};
pub use crate::rng::Rng;
pub use crate::snapshot::SnapshotFile;
pub use crate::switch::confirmed_copy;
pub use crate::types::cluster::{ClusterState, NodeId};
pub use crate::types::config::Config;
pub use crate::types::entry_context::{
    Context, Origin, in_session, is_too_new, note_session, opened_session, opening_index,
};
pub use crate::types::entry_kind::{AdminCommand, EntryKind};
pub use crate::types::error::{Committed, Error, ErrorCode};
pub use crate::types::incoming_message::IncomingMessage;
pub use crate::types::log_state::{FOUNDING_INDEX, FOUNDING_TERM};
pub use crate::types::machine_version::{FRAGMENT_FORMAT, PREPARE_FORMAT, SWITCH_FORMAT};
