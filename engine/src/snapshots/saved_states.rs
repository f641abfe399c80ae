//! The states that a node has saved in `backups/`, before a repair or a catch-up replaced them (S26, repair; S33,
//! catch-up backups).

use std::path::{Path, PathBuf};

use super::{WHOLE, not_removed};
use crate::error::{Error, Result};
use crate::log::files::sync_parent;
use crate::sys::open_files::is_missing;
use crate::sys::removal::remove_name;
use crate::verification::ReplacedState;

/// Returns the files in `backups/` that have this extension, sorted.
pub(super) fn files(node_directory: &Path, extension: &str) -> Result<Vec<PathBuf>> {
    let directory = node_directory.join("backups");
    let files = match std::fs::read_dir(&directory).and_then(Iterator::collect::<std::io::Result<Vec<_>>>) {
        Ok(files) => files,
        Err(e) if is_missing(&e) => Vec::new(),
        Err(e) => return Err(Error::io(&directory, "list the backups", &e)),
    };
    let mut paths: Vec<PathBuf> = files.iter().map(|file| file.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    paths.sort();
    Ok(paths)
}

pub(crate) fn list(node_directory: &Path) -> Result<Vec<String>> {
    Ok(files(node_directory, WHOLE)?.iter().map(|path| path.display().to_string()).collect())
}

/// Durably deletes the states from before `index`. Files that the node has not named stay.
pub(crate) fn delete_before(node_directory: &Path, index: u64) -> Result<()> {
    for path in files(node_directory, WHOLE)? {
        if index_of(&path).is_some_and(|saved| saved < index) {
            remove_name(&path).map_err(|e| not_removed(&path, &e))?;
            sync_parent(&path)?;
        }
    }
    Ok(())
}

fn index_of(path: &Path) -> Option<u64> {
    match path.file_stem()?.to_str()?.strip_prefix("before-repair-") {
        Some(index) => index.parse().ok(),
        None => ReplacedState::of_backup(path).map(|state| state.index),
    }
}
