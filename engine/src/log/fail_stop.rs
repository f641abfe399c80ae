//! The fail-stop wrapper around every engine's writer: the first failure stops it permanently.
//!
//! Invariants: nothing is written after a failed write, not even the clean-shutdown marker (S10, stop
//! after a failed write). Nothing is written once another process holds the directory lock.

use std::sync::Arc;

use super::lock::DirectoryLock;
use super::traits::LogWriter;
use crate::error::{Committed, Error, ErrorCode, Result};
use crate::log_state::LogWrite;

/// The reason why a batch was not written.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The batch was rejected before anything was written, so it can be retried.
    Refused(Error),
    Broken(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Failure::Broken(error)
    }
}

/// An engine's own writer, which makes one batch durable.
pub(crate) trait Store: Send {
    /// Writes all of `writes` atomically, in one transaction with one sync.
    fn commit(&mut self, writes: &[LogWrite]) -> Result<(), Failure>;

    /// See [`LogWriter::seal`].
    fn seal(&mut self) -> Result<u64, Failure>;

    /// See [`LogWriter::purge`].
    fn purge(&mut self) -> Result<(), Failure>;

    /// Writes the clean-shutdown marker.
    fn mark_clean(&mut self) -> Result<()>;

    /// See [`LogWriter::undeleted_bytes`].
    fn undeleted_bytes(&self) -> u64 {
        0
    }
}

pub(crate) struct FailStop<S: Store> {
    store: S,
    lock: Arc<DirectoryLock>,
    /// The first failure. Every later write fails with the same error.
    poison: Option<Error>,
}

impl<S: Store> FailStop<S> {
    pub(crate) fn new(store: S, lock: Arc<DirectoryLock>) -> Self {
        FailStop { store, lock, poison: None }
    }

    fn change<T>(&mut self, change: impl FnOnce(&mut S) -> Result<T, Failure>) -> Result<T> {
        if let Some(error) = &self.poison {
            return Err(error.clone());
        }
        let changed = self.lock.keep().map_err(Failure::Broken).and_then(|()| change(&mut self.store));
        changed.map_err(|failure| match failure {
            Failure::Refused(error) => error,
            Failure::Broken(mut error) => {
                if error.code == ErrorCode::DiskFull {
                    // Otherwise the caller would wait for room.
                    error.committed = Committed::Unknown;
                }
                self.poison = Some(error.clone());
                error
            }
        })
    }
}

impl<S: Store> LogWriter for FailStop<S> {
    fn undeleted_bytes(&self) -> u64 {
        self.store.undeleted_bytes()
    }

    fn write(&mut self, writes: &[LogWrite]) -> Result<()> {
        self.change(|store| if writes.is_empty() { Ok(()) } else { store.commit(writes) })
    }

    fn seal(&mut self) -> Result<u64> {
        self.change(S::seal)
    }

    fn purge(&mut self) -> Result<()> {
        self.change(S::purge)
    }
}

impl<S: Store> Drop for FailStop<S> {
    fn drop(&mut self) {
        // Never mark a failed log as cleanly shut down, regardless of what is on disk.
        if self.poison.is_none() && self.lock.keep().is_ok() {
            let _ = self.store.mark_clean();
        }
    }
}
