//! The Raft node of raftify_ffi: sans-I/O core, durable log, snapshots, transport, threads and client. This crate
//! contains no FFI.
//!
//! [`core`] makes all Raft decisions, [`log`] and [`snapshots`] store data on disk, and [`transport`] carries
//! messages between nodes. [`node`] runs these parts on threads, and [`client`] sends requests from outside the
//! cluster. [`offline`] works on the files of a node that is not running.
#![deny(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing))]

pub mod client;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
pub mod log;
pub mod machine_thread;
pub mod node;
pub mod offline;
pub mod snapshots;
pub mod sys;
pub mod tasks;
pub mod transport;

pub use raftify_core as core;
pub use raftify_core::Rng;
pub use raftify_core::types::{
    address, budget, cluster, config, credentials, disk, entry, erasure, error, machine, prepare, query_turns,
    releases, request, roll_call, shared_buffer, status, verification, wire,
};
pub(crate) use raftify_core::types::{checksum, key_text, log_state, protobuf_fields};

pub use raftify_core::types::cluster::{ClusterState, Member, NodeId, Uid};
pub use raftify_core::types::config::{Config, LogEngine};
pub use raftify_core::types::error::{Committed, Error, ErrorCode, Result};
pub use sys::runtime::Runtime;
