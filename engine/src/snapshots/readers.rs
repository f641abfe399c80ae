//! Tracks the snapshot files that this process is reading. A peer may still be receiving a snapshot that the log no
//! longer needs.
//!
//! Invariant: a file is registered before it is opened, so an unregistered file has no readers in this process when
//! it is removed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use crate::sys::locks::lock;

#[derive(Clone, Debug, Default)]
pub(super) struct Readers(Arc<Mutex<BTreeMap<PathBuf, usize>>>);

/// A guard that keeps a file registered until it is dropped.
#[derive(Debug)]
pub(super) struct ReadGuard {
    readers: Readers,
    path: PathBuf,
}

impl Readers {
    pub(super) fn begin(&self, path: &Path) -> ReadGuard {
        let count = &mut *lock(&self.0);
        let readers = count.entry(path.to_path_buf()).or_default();
        *readers = readers.saturating_add(1);
        ReadGuard { readers: self.clone(), path: path.to_path_buf() }
    }

    /// Calls `do_it` while blocking new readers. Its argument says whether the file already has a reader.
    pub(super) fn while_none_begins<T>(&self, path: &Path, do_it: impl FnOnce(bool) -> T) -> T {
        let count = lock(&self.0);
        do_it(count.contains_key(path))
    }
}

impl Drop for ReadGuard {
    fn drop(&mut self) {
        let count = &mut *lock(&self.readers.0);
        if let Some(readers) = count.get_mut(&self.path) {
            *readers = readers.saturating_sub(1);
            if *readers == 0 {
                count.remove(&self.path);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_until_its_last_reader_is_dropped() {
        let readers = Readers::default();
        let read = |path: &str| readers.while_none_begins(Path::new(path), |read| read);
        let first = readers.begin(Path::new("a"));
        let second = readers.clone().begin(Path::new("a"));
        assert!(read("a") && !read("b"));
        drop(first);
        assert!(read("a"));
        drop(second);
        assert!(!read("a"));
    }
}
