//! The two threads that a node runs besides the runtime's: the log thread, and a worker that reads entries,
//! removes old snapshot files, measures the disk and checks the node's files.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use super::chunks::ChunkJob;
use super::durations::Histograms;
use super::file_check::FileChecker;
use super::inbox::Input;
use super::log_writer::write_log;
use super::snapshot_io::SnapshotFiles;
use crate::core::Fetch;
use crate::disk::DiskUsage;
use crate::erasure::Erasure;
use crate::error::{Error, ErrorCode, Result};
use crate::log::files::LOG_DIR;
use crate::log::outcome_files::{Page, clear_suspect};
use crate::log::{LogReader, LogWrite, SnapshotMeta};
use crate::snapshots::{SnapshotDir, replaced, saved_states};
use crate::sys::space::disk_space;
use crate::sys::threads;
use crate::tasks::TaskOutcome;

/// A task for the worker thread.
pub(super) enum Work {
    Fetch(Fetch),
    Chunk(Box<ChunkJob>),
    /// Measures the disk of this node's directory.
    Measure(PathBuf),
    /// Checks the log's files, and the file of this snapshot.
    CheckFiles(Option<Arc<SnapshotMeta>>),
    Update(FileUpdate),
    /// Deletes what an erasure covers in this node's directory, apart from the log.
    Purge(PathBuf, Erasure),
}

/// A change to the node's files that nothing waits for. If it fails, it is repeated with each measurement of the disk,
/// until it succeeds or a newer one for the same files replaces it.
pub(super) enum FileUpdate {
    /// Removes the snapshots before `keep`; the log begins at `first_index`.
    Prune { keep: Arc<SnapshotMeta>, first_index: u64 },
    /// Replaces the notes on the outcomes of commands. The older notes are incomplete, but still correct.
    Note(Vec<u8>),
    /// Clears the record of an earlier divergence from this log directory.
    ClearSuspect(PathBuf),
    /// Records that this catch-up backup is acknowledged.
    Acknowledge(PathBuf),
}

impl FileUpdate {
    /// Returns the name of its task, and the result.
    fn run(&self, files: &SnapshotFiles, outcomes: &Page) -> (&'static str, Result<()>) {
        match self {
            FileUpdate::Prune { keep, first_index } => ("snapshot_cleanup", files.prune(keep, *first_index)),
            FileUpdate::Note(notes) => ("outcome_notes", outcomes.write(notes, false)),
            FileUpdate::ClearSuspect(log_dir) => ("divergence_record", clear_suspect(log_dir)),
            FileUpdate::Acknowledge(backup) => ("acknowledgement", replaced::acknowledge(backup)),
        }
    }

    /// Distinguishes the updates of one task that do not replace each other.
    fn backup(&self) -> Option<PathBuf> {
        match self {
            FileUpdate::Acknowledge(backup) => Some(backup.clone()),
            _ => None,
        }
    }
}

/// The driver's handles to both threads. When this is dropped, the threads finish their queued work and exit.
pub(super) struct Threads {
    pub log: Sender<LogWrite>,
    pub work: Sender<Work>,
    /// One receiver for each thread, which resolves when the thread has ended and released the
    /// directory.
    pub ended: Vec<oneshot::Receiver<()>>,
}

pub(super) fn start(
    name: &str,
    log: Box<dyn crate::log::LogWriter>,
    reader: Box<dyn LogReader>,
    files: SnapshotFiles,
    outcomes: Page,
    durations: Arc<Histograms>,
    inbox: UnboundedSender<Input>,
) -> Result<Threads> {
    let ((writes, to_write), tell) = (channel(), inbox.clone());
    let (work, to_do) = channel();
    let wrote = spawn(format!("{name}-log"), inbox.clone(), move || write_log(log, &to_write, &durations, &tell))?;
    let worked =
        spawn(format!("{name}-io"), inbox.clone(), move || do_work(reader, &to_do, &files, &outcomes, &inbox))?;
    Ok(Threads { log: writes, work, ended: vec![wrote, worked] })
}

fn spawn(
    name: String,
    inbox: UnboundedSender<Input>,
    body: impl FnOnce() + Send + 'static,
) -> Result<oneshot::Receiver<()>> {
    let (ended, wait) = oneshot::channel();
    threads::spawn(name.clone(), move || {
        if catch_unwind(AssertUnwindSafe(body)).is_err() {
            let _ = inbox.send(Input::Panicked(format!("thread {name} panicked")));
        }
        let _ = ended.send(());
    })
    .map_err(|e| Error::not_done(ErrorCode::Internal, format!("cannot start a thread: {e}")))?;
    Ok(wait)
}

fn do_work(
    reader: Box<dyn LogReader>,
    queue: &Receiver<Work>,
    files: &SnapshotFiles,
    outcomes: &Page,
    tell: &UnboundedSender<Input>,
) {
    let attempt = |update: FileUpdate, failed: &mut BTreeMap<(&str, Option<PathBuf>), FileUpdate>| {
        let (task, result) = update.run(files, outcomes);
        let key = (task, update.backup());
        let outcome = match result {
            Ok(()) => {
                failed.remove(&key);
                if failed.keys().any(|(other, _)| *other == task) {
                    return;
                }
                TaskOutcome::Succeeded
            }
            Err(error) => {
                failed.insert(key, update);
                TaskOutcome::Failed(error.message)
            }
        };
        let _ = tell.send(Input::Task(task.into(), outcome));
    };
    let mut failed = BTreeMap::new();
    let mut checker = FileChecker::default();
    for work in queue {
        match work {
            Work::Fetch(fetch) => {
                let input = match reader.entries(fetch.low, fetch.high, fetch.max_bytes) {
                    Ok(entries) => Input::Fetched { id: fetch.id, entries },
                    Err(error) => Input::DiskFailed(error),
                };
                let _ = tell.send(input);
            }
            Work::Chunk(job) => job.run(&*reader),
            Work::Measure(directory) => {
                for update in std::mem::take(&mut failed).into_values() {
                    attempt(update, &mut failed);
                }
                let _ = tell.send(Input::DiskMeasured(measure(&directory)));
            }
            Work::CheckFiles(snapshot) => {
                let lost = checker.check(&*reader, files, snapshot, tell);
                let _ = tell.send(Input::FilesChecked(Box::new(lost)));
            }
            Work::Update(update) => attempt(update, &mut failed),
            Work::Purge(directory, erasure) => {
                let purged = purge(files, &directory, erasure);
                let _ = tell.send(purged.map_or_else(Input::ErasureStepFailed, Input::FilesPurged));
            }
        }
    }
}

/// Returns the saved states that remain.
fn purge(files: &SnapshotFiles, directory: &Path, erasure: Erasure) -> Result<Vec<String>> {
    files.remove_before(erasure.index)?;
    saved_states::delete_before(directory, erasure.saved_states_index)?;
    saved_states::list(directory)
}

// Measures the disk of a node's directory (S38, disk space).

/// The space of a file system that reports none. It fits into a signed integer.
const UNLIMITED_BYTES: u64 = 1 << 62;

/// Files that cannot be listed count as empty.
pub(super) fn measure(directory: &Path) -> DiskUsage {
    let log_files = std::fs::read_dir(directory.join(LOG_DIR)).into_iter().flatten().flatten();
    let log = log_files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
    let (whole, unfinished_snapshots) = SnapshotDir::beside(directory).sizes();
    // The free space is measured last, so that a growing snapshot is never counted before it has taken its space.
    let (free, size) = disk_space(directory).unwrap_or((UNLIMITED_BYTES, UNLIMITED_BYTES));
    DiskUsage {
        free,
        size,
        log,
        snapshots: whole.iter().sum::<u64>().saturating_add(unfinished_snapshots),
        older_snapshots: whole.iter().rev().skip(1).sum(),
        unfinished_snapshots,
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;
    use crate::entry::Entry;
    use crate::snapshots::SnapshotDir;

    #[test]
    fn a_thread_that_panics_says_so_before_it_has_ended() {
        let (tell, mut told) = unbounded_channel();
        let mut ended = spawn("raft-9-io".into(), tell, || panic!("as a test wants it")).unwrap();
        assert!(matches!(told.blocking_recv(), Some(Input::Panicked(what)) if what.contains("raft-9-io")));
        assert!(told.blocking_recv().is_none());
        assert!(ended.try_recv().is_ok(), "whoever waits for the directory hears it");
    }

    struct Damaged;

    impl LogReader for Damaged {
        fn entries(&self, low: u64, _: u64, _: u64) -> Result<Vec<Entry>> {
            match low {
                1 => Ok(vec![Entry { index: 1, ..Entry::default() }]),
                _ => Err(Error::not_done(ErrorCode::CorruptData, "as a test wants it")),
            }
        }

        fn lost_file(&self) -> Option<crate::log::LostFile> {
            None
        }
    }

    /// S10 (stop after a failed write): a node that has found corruption neither votes nor
    /// acknowledges.
    #[test]
    fn entries_that_cannot_be_read_are_told_as_the_failure_of_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::new(SnapshotDir::open(dir.path()).unwrap());
        let (tell, mut told) = unbounded_channel();
        let (work, to_do) = channel();
        for low in [1, 2] {
            let fetch = Fetch { id: 10 + low, low, high: low + 1, max_bytes: 1 };
            assert!(work.send(Work::Fetch(fetch)).is_ok());
        }
        drop(work);
        do_work(Box::new(Damaged), &to_do, &files, &Page::outcomes(dir.path()), &tell);
        assert!(matches!(told.try_recv(), Ok(Input::Fetched { id: 11, entries }) if entries.len() == 1));
        assert!(matches!(told.try_recv(), Ok(Input::DiskFailed(error)) if error.code == ErrorCode::CorruptData));
    }
}
