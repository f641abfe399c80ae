//! The error that has stopped a database. The thread for checkpoints shares it with the database's users.

use std::path::PathBuf;
use std::sync::OnceLock;

use super::damage;
use super::error::{Error, Result};

pub(super) struct Failure {
    path: PathBuf,
    first: OnceLock<Error>,
}

impl Failure {
    pub(super) fn new(path: PathBuf) -> Self {
        Failure { path, first: OnceLock::new() }
    }

    pub(super) fn check(&self) -> Result<()> {
        self.first.get().cloned().map_or(Ok(()), Err)
    }

    /// Stops the database, and returns the error with the file's path.
    pub(super) fn stop(&self, error: Error) -> Error {
        let error = error.at(&self.path);
        if error.needs_rebuild() {
            damage::mark(&self.path);
        }
        self.first.get_or_init(|| error.clone());
        error
    }
}
