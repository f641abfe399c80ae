//! Replication: outgoing messages, disk writes, and the responses to both. This module processes raft's Ready
//! and feeds incoming messages to raft.

pub(super) mod commit_coalescer;
#[cfg(test)]
mod commit_coalescer_tests;
pub(super) mod fetches;
pub(super) mod pending_writes;
mod ready;
mod receive;
#[cfg(test)]
mod receive_tests;
