//! Replication: the disk writes, disk reads and commit notifications that raft's work involves.

pub(super) mod commit_coalescer;
#[cfg(test)]
mod commit_coalescer_tests;
pub(super) mod fetches;
pub(super) mod pending_writes;
pub(crate) mod sealed_members;
