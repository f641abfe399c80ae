//! Checks that the files which the next start needs are still in place: the log's, and its snapshot (S51, own files).
//! It runs on the worker thread.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::mpsc::UnboundedSender;

use super::inbox::{Input, LostFiles};
use super::snapshot_io::SnapshotFiles;
use crate::error::{Error, ErrorCode};
use crate::log::{LogReader, SnapshotMeta};
use crate::sys::open_files::is_missing;

/// A larger snapshot is verified in the background, and only if it was modified after the first check.
const MAX_INLINE_BYTES: u64 = 4 << 20;

/// What changes whenever a file is replaced or written to.
#[derive(PartialEq, Eq)]
struct Version {
    inode: u64,
    len: u64,
    modified: (i64, i64),
}

#[derive(Default)]
pub(super) struct FileChecker {
    /// The snapshot file that last passed. It is not read again until it changes.
    passed: Option<(PathBuf, Version)>,
}

impl FileChecker {
    pub fn check(
        &mut self,
        log: &dyn LogReader,
        files: &SnapshotFiles,
        snapshot: Option<Arc<SnapshotMeta>>,
        tell: &UnboundedSender<Input>,
    ) -> LostFiles {
        let snapshot = snapshot.filter(|meta| meta.has_file);
        let snapshot = snapshot.and_then(|meta| Some((meta.index, self.damage(files, &meta, tell)?)));
        // The log comes last. If the whole directory is being removed, a lost snapshot is then not written again.
        LostFiles { log: log.lost_file(), snapshot }
    }

    fn damage(&mut self, files: &SnapshotFiles, meta: &SnapshotMeta, tell: &UnboundedSender<Input>) -> Option<Error> {
        let path = files.path(meta);
        let about = match std::fs::metadata(&path) {
            Ok(about) if about.is_file() => about,
            Err(error) if !is_missing(&error) => return None,
            _ => return Some(Error::storage(ErrorCode::CorruptData, &path, "the snapshot is missing")),
        };
        let version = Version { inode: about.ino(), len: about.len(), modified: (about.mtime(), about.mtime_nsec()) };
        let earlier = self.passed.as_ref().filter(|(passed, _)| *passed == path).map(|(_, earlier)| earlier);
        if earlier == Some(&version) {
            return None;
        }

        let is_small = meta.size <= MAX_INLINE_BYTES;
        let checked = files.open_reader(meta).and_then(|mut reader| if is_small { reader.verify() } else { Ok(()) });
        if let Err(error) = checked {
            // Any other error, such as a lack of descriptors, says nothing about the file.
            return (error.code == ErrorCode::CorruptData).then_some(error);
        }
        if !is_small && earlier.is_some() {
            let (index, tell) = (meta.index, tell.clone());
            files.check(meta.clone(), move |error| drop(tell.send(Input::SnapshotDamaged { index, error })));
        }
        self.passed = Some((path, version));
        None
    }
}
