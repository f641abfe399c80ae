//! Finds out whether another program has removed, replaced or truncated a file that this process has open.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Whether an error proves that nothing exists at a path.
pub(crate) fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn id(about: &Metadata) -> (u64, u64) {
    (about.dev(), about.ino())
}

/// Whether a file has no name left, so that its content is lost when the process exits.
pub(crate) fn is_unlinked(file: &File, path: &Path) -> io::Result<bool> {
    let open = file.metadata()?;
    // Some file systems do not report link counts, so fall back to checking that the path still refers to this file.
    Ok(open.nlink() == 0 && !std::fs::metadata(path).is_ok_and(|named| id(&named) == id(&open)))
}

/// Returns what has happened to a file that should be at `path`, with at least `min_len` bytes. Other errors prove
/// nothing about the file, so they are ignored, like its times and permissions.
pub(crate) fn loss_of(file: &File, path: &Path, min_len: u64) -> Option<&'static str> {
    let named = match std::fs::metadata(path) {
        Ok(named) => named,
        Err(error) => return is_missing(&error).then_some("the file was deleted or moved"),
    };
    if id(&named) != id(&file.metadata().ok()?) {
        return Some("the file was replaced");
    }
    (named.len() < min_len).then_some("the file was truncated")
}
