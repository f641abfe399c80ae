//! Removes large files without stalling the disk.
//!
//! The file system reclaims a removed file's space at its next journal commit. If it then tells the disk which
//! blocks are free (`discard`), every sync has to wait. Removing 200 MB in one step delays log syncs by 15 to 50
//! ms, compared with 4 ms when the file is truncated gradually.
//!
//! This module decides how files are removed, not which ones.
//!
//! Invariants: the file is unlinked before it is truncated, so it is either intact or gone, even after a crash. A
//! file with another hard link keeps its content. A reader that has the file open would see it shrink, so callers
//! (`SnapshotDir`, `Pool`) first make sure that this process is not reading it.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use super::direct_file::IoThrottle;
use super::threads;

/// The number of bytes freed per step, and the duration assumed for a step when choosing the pause after it.
const PIECE: u64 = 1 << 20;
const COUNTS: Duration = Duration::from_micros(500);
/// The maximum number of steps per file. A very large file uses larger steps, so that it is gone within seconds.
const MOST_PIECES: u64 = 4096;
/// Up to this size, a background thread is not worth starting.
const SMALL: u64 = 4 * PIECE;

/// Frees a file's space by truncating it gradually. The file must already be unlinked.
pub(crate) fn give_back(file: &File, throttle: &IoThrottle) {
    let Ok(about) = file.metadata() else { return };
    if about.nlink() != 0 {
        return;
    }
    let mut left = about.len();
    let piece = PIECE.max(left / MOST_PIECES);
    while left > 0 {
        left = left.saturating_sub(piece);
        // If truncation fails, the space is freed when the file is closed.
        if file.set_len(left).is_err() {
            return;
        }
        throttle.rest(COUNTS);
    }
}

/// Unlinked files whose space has not been freed yet. Dropping this frees all of it immediately.
#[derive(Debug, Default)]
#[must_use]
pub struct Removed {
    files: Vec<File>,
    bytes: u64,
}

impl Removed {
    /// Unlinks a file that nothing else in this process is reading. A missing file is not an error.
    pub(crate) fn take(&mut self, path: &Path) -> io::Result<()> {
        // Unlink the file even if it cannot be opened.
        let file = OpenOptions::new().write(true).open(path);
        remove_name(path)?;
        if let Ok(file) = file {
            self.bytes = self.bytes.saturating_add(file.metadata().map_or(0, |about| about.len()));
            self.files.push(file);
        }
        Ok(())
    }

    pub(crate) fn give_back(self, throttle: &IoThrottle) {
        for file in self.files {
            give_back(&file, throttle);
        }
    }

    /// Frees the space on a background thread. The thread uses no paths, so it is safe even if another node takes
    /// over the directory in the meantime.
    pub(crate) fn give_back_aside(self) {
        if self.bytes > SMALL {
            // If the thread cannot be started, the files are dropped, which frees the space immediately.
            let _ = threads::spawn("raftify-remove", move || self.give_back(&IoThrottle::default()));
        }
    }
}

/// Unlinks a file. A missing file is not an error.
pub(crate) fn remove_name(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEN: usize = 5 * PIECE as usize + 100;

    #[test]
    fn a_removed_file_is_cut_unless_it_has_another_name() {
        let dir = tempfile::tempdir().unwrap();
        let (path, kept) = (dir.path().join("f"), dir.path().join("kept"));
        for linked in [false, true] {
            std::fs::write(&path, vec![7; LEN]).unwrap();
            if linked {
                std::fs::hard_link(&path, &kept).unwrap();
            }
            let file = File::open(&path).unwrap();
            let mut removed = Removed::default();
            removed.take(&path).unwrap();
            assert!(!path.exists());
            assert_eq!(file.metadata().unwrap().len(), LEN as u64);
            removed.give_back(&IoThrottle::hurried());
            assert_eq!(file.metadata().unwrap().len(), if linked { LEN as u64 } else { 0 });
        }
        assert!(std::fs::read(&kept).unwrap() == vec![7; LEN]);
    }

    #[test]
    fn what_is_not_there_is_removed_and_what_cannot_be_is_said() {
        let dir = tempfile::tempdir().unwrap();
        let mut removed = Removed::default();
        removed.take(&dir.path().join("absent")).unwrap();
        assert!(removed.take(dir.path()).is_err());
        assert!(removed.files.is_empty());
        removed.give_back_aside();
    }

    #[test]
    fn a_file_that_is_not_removed_is_not_cut() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        std::fs::write(&path, vec![7; LEN]).unwrap();
        give_back(&OpenOptions::new().write(true).open(&path).unwrap(), &IoThrottle::hurried());
        assert_eq!(path.metadata().unwrap().len(), LEN as u64);
    }
}
