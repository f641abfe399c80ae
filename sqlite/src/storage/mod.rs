//! The database file of one node, and the log entries that change its pages.
//!
//! The leader runs a command on an [`Overlay`], which turns the changed pages into entries. Every node, the leader
//! included, gives the committed entries to [`Database::apply`]. `docs/internals/sql-pages.md` describes the formats.

mod apply;
mod checkpoints;
mod damage;
mod database;
mod diff;
mod disk;
mod entry;
mod error;
mod file;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod journal;
mod local;
mod locks;
mod overlay;
mod page;
mod page_map;
mod pager;
mod restore;
mod scratch;
mod snapshot;
#[cfg(test)]
mod tests;
mod vfs;
mod write_lock;

pub use database::{Database, DiskUsage, Options, Status, file_mode};
pub use disk::{Disk, Purpose, TemporaryFile};
pub use entry::{ENTRY_OVERHEAD_BYTES, Outcome, outcome};
pub use error::{Error, ErrorKind, Result};
pub use file::Mode;
pub use local::LocalFile;
pub use locks::initialize;
pub use overlay::{Overlay, Piece};
pub use page::PAGE_BYTES;
pub use pager::Position;
pub use restore::{Export, Restore, snapshot_checksum, snapshot_mode};
pub use snapshot::Snapshot;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex. A panic stops the node, which must still be able to close its file.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
