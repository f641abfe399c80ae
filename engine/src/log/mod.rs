//! A node's durable log: the [`LogWriter`] and [`LogReader`] traits, and the engines that implement them.
//!
//! This module contains the two traits, the record codec, the LMDB log and the segment log. The simulated log is in
//! `engine/sim`. Raft logic does not belong here: a log stores what the core tells it to, applying each
//! [`LogWrite`] atomically.
//!
//! Invariants: entries are contiguous. An append at index `i` first removes every entry at or above `i`, in the
//! same transaction. A batch of writes is one transaction with one sync. Nothing is written after the first error
//! (S10, stop after a failed write).

pub mod chunk;
#[cfg(test)]
mod crash_tests;
mod describe;
#[cfg(test)]
mod erasure_tests;
mod fail_stop;
pub(crate) mod files;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod inspect;
mod lmdb;
mod load;
mod lock;
mod locked_directories;
#[cfg(test)]
mod model_tests;
mod open;
mod options;
pub(crate) mod outcome_files;
mod pending_state;
mod raftify_py;
pub(crate) mod record;
pub(crate) mod salvage;
#[cfg(any(test, feature = "fuzzing"))]
mod samples;
mod segment;
#[cfg(test)]
mod tests;
mod traits;

/// Reads LMDB files with pread, including those written by other applications.
pub mod lmdb_reading {
    pub use super::lmdb::file::PageFile;
    pub use super::lmdb::meta::{Root, Tree};
    pub use super::lmdb::pages::{database, scan};
}

pub use files::awaits_room;
pub use inspect::{entry_type_name, hex, inspect};
pub(crate) use inspect::{find, open_view};
pub use lock::DirectoryLock;
pub use open::{NewLog, OpenedLog, check, open_or_create};
pub use options::LogOptions;
pub(crate) use raftify_py::is_raftify_py;
pub use traits::{LogReader, LogWriter, LostFile};
pub(crate) use traits::{Small, View};

pub use crate::log_state::{ClusterRecord, Identity, LogState, LogWrite, SnapshotMeta};
