//! Checkpoints, which move pages from SQLite's write-ahead log (WAL) into the database. They sync the disk, so they run
//! on a thread while entries are applied.
//!
//! SQLite resets the WAL only if a transaction begins after every page has been moved, which never happens under steady
//! load. So once the WAL is large, applying waits for one checkpoint. To keep that one short, several others run back to
//! back before it. Each moves only the pages written during the previous one.
//!
//! A reader also prevents the reset. So once the WAL is full, applying waits while the node ends its own readers and
//! truncates it. It is full above `max_wal_bytes`, or sooner if the disk is running short.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rusqlite::{ErrorCode, Row};

use super::damage::with_suffix;
use super::disk::Disk;
use super::error::Failure;
use super::error::Result;
use super::page::PAGE_BYTES;
use super::pager::{BUSY_TIMEOUT, Pager};
use super::{lock, locks};

const INTERVAL: Duration = Duration::from_secs(1);
/// The WAL size (64 MB) above which applying waits for it to be emptied, unless half of `max_wal_bytes` is less.
const LARGE_WAL_PAGES: u64 = 16384;
/// The WAL size (256 MB) above which applying waits however long it takes, because the disk is too busy for a short
/// checkpoint.
const HUGE_WAL_PAGES: u64 = 65536;
/// The target duration of a blocking checkpoint, and the most checkpoints that lead up to it.
const SHORT_CHECKPOINT: Duration = Duration::from_millis(100);
const MAX_ATTEMPTS: usize = 8;
/// How long applying waits for readers to leave a full WAL, and the pause between attempts to truncate it.
const TRUNCATE_TIMEOUT: Duration = Duration::from_secs(2);
const TRUNCATE_RETRY_DELAY: Duration = Duration::from_millis(10);
/// The pause between two syncs during a checkpoint.
const SYNC_INTERVAL: Duration = Duration::from_millis(20);

/// Runs a checkpoint. Returns `None` if it can be repeated later, as after a full disk or a conflict with another one.
fn try_checkpoint<T>(pager: &Pager, sql: &str, read: fn(&Row<'_>) -> rusqlite::Result<T>) -> Result<Option<T>> {
    match pager.db.query_row(sql, [], read) {
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::SystemIoFailure) => Err(error.into()),
        result => Ok(result.ok()),
    }
}

/// Empties the WAL file, between two transactions of the write connection. Returns false if someone is reading.
pub(super) fn truncate_wal(pager: &Pager) -> Result<bool> {
    pager.db.busy_timeout(Duration::ZERO)?;
    let is_busy = try_checkpoint(pager, "PRAGMA wal_checkpoint(TRUNCATE)", |row| row.get(0));
    pager.db.busy_timeout(BUSY_TIMEOUT)?;
    Ok(is_busy? != Some(true))
}

/// What the last checkpoint found.
struct Progress {
    is_written: bool,
    is_running: bool,
    took: Duration,
    pages: u64,
    /// The size above which the WAL is large. It is raised while a reader keeps pages from being moved.
    large_pages: u64,
    wal: Wal,
}

/// The last measurement of the WAL's file.
#[derive(Clone, Copy)]
pub(super) struct Wal {
    pub(super) bytes: u64,
    limit_bytes: u64,
    /// Its size when a reader could not be ended, or 0. The next attempt comes once it has grown by the limit again.
    pub(super) pinned_bytes: u64,
}

impl Wal {
    pub(super) fn exceeds_limit(&self) -> bool {
        self.bytes > self.limit_bytes
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes > self.limit_bytes.saturating_add(self.pinned_bytes)
    }
}

struct Worker {
    /// One connection runs the checkpoint, and the other syncs the file meanwhile. SQLite would sync it only at the
    /// end, which blocks the Raft log on the same disk until all pages are written.
    pagers: Mutex<(Pager, Pager)>,
    progress: Mutex<Progress>,
    path: PathBuf,
    disk: Arc<Disk>,
    max_bytes: u64,
    large_pages: u64,
    failure: Arc<Failure>,
}

impl Worker {
    fn measure(&self) -> Wal {
        let bytes = fs::metadata(with_suffix(&self.path, "-wal")).map_or(0, |file| file.len());
        let limit_bytes = self.max_bytes.min(self.disk.usage().wal_limit(self.disk.free_bytes()).unwrap_or(u64::MAX));
        let wal = &mut lock(&self.progress).wal;
        *wal = Wal { bytes, limit_bytes, pinned_bytes: if bytes < wal.pinned_bytes { 0 } else { wal.pinned_bytes } };
        *wal
    }

    fn run_if_written(&self) {
        self.measure();
        {
            let mut progress = lock(&self.progress);
            progress.is_running = std::mem::take(&mut progress.is_written);
            if !progress.is_running {
                return;
            }
        }
        for _ in 0..MAX_ATTEMPTS {
            let has_failed = self.checkpoint(&mut lock(&self.pagers)).is_err();
            let progress = lock(&self.progress);
            if has_failed || progress.pages <= progress.large_pages || progress.took < SHORT_CHECKPOINT {
                break;
            }
        }
        lock(&self.progress).is_running = false;
    }

    /// An I/O error stops the database. The system reports a failed sync only once, so no later call would notice it.
    fn checkpoint(&self, (pager, syncer): &mut (Pager, Pager)) -> Result<()> {
        self.failure.check()?;
        let started = Instant::now();
        let stop = |error| self.failure.stop(error);
        let counts = thread::scope(|scope| {
            let (_running, ended) = mpsc::channel::<()>();
            // Without this thread, the pages are synced at the end.
            let _ = thread::Builder::new().name("raftify-sqlite".into()).spawn_scoped(scope, move || -> Result<()> {
                while ended.recv_timeout(SYNC_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    syncer.sync_database().map_err(stop)?;
                }
                Ok(())
            });
            try_checkpoint(pager, "PRAGMA wal_checkpoint(PASSIVE)", |row| Ok((row.get(1)?, row.get(2)?))).map_err(stop)
        });
        // SQLite syncs the database only when a checkpoint reaches the end of the WAL. Under load that is the blocking
        // checkpoint, which would then have to sync every page.
        pager.sync_database().map_err(stop)?;
        self.failure.check()?;
        let Some((pages, moved)): Option<(u32, u32)> = counts? else { return Ok(()) };
        let mut progress = lock(&self.progress);
        progress.took = started.elapsed();
        progress.pages = pages.into();
        progress.large_pages = if moved == pages { self.large_pages } else { self.large_pages.max(2 * progress.pages) };
        Ok(())
    }
}

pub(super) struct Checkpoints {
    worker: Arc<Worker>,
    /// The thread ends when the sender is dropped.
    thread: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
    /// The database file, once [`Self::allocate`] has needed it.
    file: Mutex<Option<File>>,
}

impl Checkpoints {
    /// `writer` is the connection that applies entries.
    pub(super) fn start(
        path: &Path,
        writer: &Pager,
        max_bytes: u64,
        disk: Arc<Disk>,
        failure: Arc<Failure>,
    ) -> Result<Self> {
        let large_pages = LARGE_WAL_PAGES.min(max_bytes / 2 / PAGE_BYTES as u64);
        writer.db.execute_batch(&format!("PRAGMA journal_size_limit = {}", large_pages * PAGE_BYTES as u64))?;
        let worker = Arc::new(Worker {
            pagers: Mutex::new((Pager::open(path, BUSY_TIMEOUT)?, Pager::open(path, BUSY_TIMEOUT)?)),
            progress: Mutex::new(Progress {
                is_written: true,
                is_running: false,
                took: Duration::ZERO,
                pages: 0,
                large_pages,
                wal: Wal { bytes: 0, limit_bytes: max_bytes, pinned_bytes: 0 },
            }),
            path: path.into(),
            disk,
            max_bytes,
            large_pages,
            failure,
        });
        worker.measure();
        let (open, closed) = mpsc::channel();
        let background = worker.clone();
        let thread = thread::Builder::new().name("raftify-sqlite".into()).spawn(move || {
            while closed.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                background.run_if_written();
            }
        })?;
        Ok(Checkpoints { worker, thread: Some((open, thread)), file: Mutex::default() })
    }

    pub(super) fn written(&self) {
        lock(&self.worker.progress).is_written = true;
    }

    pub(super) fn measure(&self) -> Wal {
        self.worker.measure()
    }

    /// Returns the disk space that the database file has.
    pub(super) fn file_bytes(&self) -> u64 {
        fs::metadata(&self.worker.path).map_or(0, |file| file.len().max(file.blocks().saturating_mul(512)))
    }

    /// Sets space aside for the database file to grow to this size. Otherwise the disk could fill up while the new pages
    /// are in the WAL, and no checkpoint could ever free that. Fails only if the disk is full.
    pub(super) fn allocate(&self, bytes: u64) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        {
            let mut opened = lock(&self.file);
            let file = match &mut *opened {
                Some(file) => file,
                none => none.insert(File::options().write(true).open(&self.worker.path)?),
            };
            let len = file.metadata()?.len();
            let flags = rustix::fs::FallocateFlags::KEEP_SIZE;
            if let Err(error @ (rustix::io::Errno::NOSPC | rustix::io::Errno::DQUOT)) =
                rustix::fs::fallocate(file, flags, len, bytes.saturating_sub(len))
            {
                return Err(error.into());
            }
        }
        let _ = bytes;
        Ok(())
    }

    pub(super) fn is_overdue(&self) -> bool {
        let progress = lock(&self.worker.progress);
        let is_large = !progress.is_running && progress.pages > progress.large_pages;
        progress.wal.is_full() || is_large && (progress.took < SHORT_CHECKPOINT || progress.pages > HUGE_WAL_PAGES)
    }

    /// Moves all pages, so that the next transaction resets the WAL unless someone is reading. `restart` must begin that
    /// transaction. If its argument is true it must first call [`truncate_wal`], and otherwise return true.
    pub(super) fn empty_wal(
        &self,
        truncate: bool,
        mut restart: impl FnMut(bool) -> Result<bool>,
        end_old_reads: &mut dyn FnMut(),
    ) -> Result<()> {
        let worker = &*self.worker;
        let mut pagers = lock(&worker.pagers);
        worker.checkpoint(&mut pagers)?;
        let wal = worker.measure();
        let truncate = truncate || wal.exceeds_limit();
        let deadline = Instant::now() + TRUNCATE_TIMEOUT;
        while !restart(truncate)? {
            if !wal.is_full() {
                return Ok(());
            }
            if Instant::now() > deadline {
                lock(&worker.progress).wal.pinned_bytes = wal.bytes;
                return Ok(());
            }
            end_old_reads();
            thread::sleep(TRUNCATE_RETRY_DELAY);
        }
        worker.measure();
        let mut progress = lock(&worker.progress);
        if truncate {
            progress.large_pages = worker.large_pages;
        }
        if progress.large_pages == worker.large_pages {
            progress.pages = 0;
        }
        Ok(())
    }
}

impl Drop for Checkpoints {
    fn drop(&mut self) {
        if let Some((open, thread)) = self.thread.take() {
            drop(open);
            let _ = thread.join();
        }
        lock(&self.file).take().into_iter().for_each(locks::close);
    }
}
