//! The handle to one node's database.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rusqlite::{Connection, OpenFlags};

use super::apply::{Staged, apply};
use super::checkpoints::{Checkpoints, truncate_wal};
use super::disk::{Disk, Purpose};
use super::entry::{Entry, Outcome};
use super::error::Failure;
use super::error::{Error, ErrorKind, Result};
use super::file::{CommittedFile, Mode, inspect};
use super::locks::Claim;
use super::overlay::{Layers, Overlay};
use super::page::PAGE_BYTES;
use super::pager::{BUSY_TIMEOUT, Pager, Position, connect};
use super::restore::{Restore, snapshot_mode};
use super::scratch::Spill;
use super::snapshot::Snapshot;
use super::{damage, lock, page, vfs};

/// The size of a page in the write-ahead log, with its header and its share of the index.
const WAL_FRAME_BYTES: u64 = PAGE_BYTES as u64 + 32;

#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The size of the write-ahead log above which [`Database::empty_wal`] ends readers.
    pub max_wal_bytes: u64,
    /// The disk space that stays free. [`Purpose`] says what may use a part of it.
    pub reserve_bytes: u64,
    /// How much memory the overlay, a batch, the staged fragments and the writer's temporary files may each use before
    /// they spill.
    pub spill_bytes: usize,
    /// How long to wait for a locked file, because a killed process may not have exited yet.
    pub open_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            max_wal_bytes: 1 << 30,
            reserve_bytes: 0,
            spill_bytes: 4 << 20,
            open_timeout: Duration::from_secs(10),
        }
    }
}

/// The committed state. While the file is statement-based, only `mode` and `used_bytes` are known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    pub mode: Mode,
    pub applied: u64,
    pub checksum: u64,
    pub page_count: u32,
    /// The size of the pages that are not on the freelist.
    pub used_bytes: u64,
    /// The size of the fragments that wait for the end of their transaction.
    pub staged_bytes: u64,
}

impl Status {
    fn of(file: &CommittedFile, staged: &Staged) -> Self {
        Status {
            mode: file.mode(),
            applied: file.applied(),
            checksum: file.checksum(),
            page_count: file.page_count(),
            used_bytes: page::used_bytes(file.first()),
            staged_bytes: staged.size_bytes(),
        }
    }
}

/// How a database uses its disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskUsage {
    pub file_bytes: u64,
    pub wal_bytes: u64,
    pub temporary_bytes: u64,
    /// The room for growth and for freeing, if the database has a disk of its own, and if it shares that of the log.
    pub rooms: [[u64; 2]; 2],
    /// Whether the write-ahead log should be truncated.
    pub is_wal_too_large: bool,
    /// Whether a reader that [`Database::empty_wal`] could not end has prevented that.
    pub is_wal_pinned: bool,
    /// Whether a restore or a large transaction waits for disk space halfway.
    pub is_waiting: bool,
}

/// Returns the mode of a file that no node of this process has open.
pub fn file_mode(path: &Path) -> Result<Mode> {
    let mode = || {
        if !path.try_exists()? {
            return Ok(Mode::Empty);
        }
        let path = fs::canonicalize(path)?;
        let _claim = Claim::new(&path)?;
        if damage::is_marked(&path) {
            return Ok(Mode::Pages);
        }
        Ok(inspect(&path, Options::default().open_timeout)?.1)
    };
    mode().map_err(|error: Error| error.at(path))
}

pub(super) struct State {
    /// `None` while a [`Restore`] has it.
    pub(super) file: Option<CommittedFile>,
    pub(super) staged: Staged,
    pub(super) layers: Layers,
}

/// The fields are dropped in order. The write connection must close last, for SQLite to remove the write-ahead log.
struct Shared {
    checkpoints: Checkpoints,
    state: Mutex<State>,
    _claim: Claim,
    /// A copy that can be read while a long batch holds `state`.
    status: Mutex<(Status, Position)>,
    failure: Arc<Failure>,
    path: PathBuf,
    spill: Spill,
    backup: Option<PathBuf>,
}

/// An open database file. It closes with its last clone, [`Overlay`], write connection, [`Snapshot`] and [`Restore`].
///
/// A forked child must neither use nor drop any of these.
#[derive(Clone)]
pub struct Database(Arc<Shared>);

impl Database {
    /// Opens or creates the file, and checks all its pages. A damaged file is saved as [`Self::backup`] and emptied.
    ///
    /// A statement-based file is left as it is, and supports only [`Self::adopt`] and [`Self::restore`].
    pub fn open(path: &Path, options: Options) -> Result<Self> {
        Self::open_file(path, options).map_err(|error| error.at(path))
    }

    fn open_file(path: &Path, options: Options) -> Result<Self> {
        let path = create(path)?;
        let claim = Claim::new(&path)?;
        let disk = Disk::new(path.parent().unwrap_or(&path).into(), options.reserve_bytes);
        let (file, backup) = match load(&path, options.open_timeout)? {
            Some(file) => (file, None),
            None => damage::rebuild(&path, &disk, options.open_timeout).map(|(file, backup)| (file, Some(backup)))?,
        };
        disk.database_bytes.store(u64::from(file.page_count()) * PAGE_BYTES as u64, Relaxed);
        let spill = Spill {
            disk: disk.clone(),
            purpose: Purpose::Write,
            memory_bytes: options.spill_bytes,
            scratch_bytes: Arc::default(),
        };
        let staged = Staged::new(Spill { purpose: Purpose::Apply, scratch_bytes: Arc::default(), ..spill.clone() });
        let failure = Arc::new(Failure::new(path.clone()));
        Ok(Database(Arc::new(Shared {
            checkpoints: Checkpoints::start(&path, &file.pager, options.max_wal_bytes, disk, failure.clone())?,
            _claim: claim.renewed(&path)?,
            status: Mutex::new((Status::of(&file, &staged), file.position())),
            state: Mutex::new(State { file: Some(file), staged, layers: Layers::new(spill.clone()) }),
            failure,
            path,
            spill,
            backup,
        })))
    }

    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Returns where `open` has saved the file, if it was damaged.
    pub fn backup(&self) -> Option<&Path> {
        self.0.backup.as_deref()
    }

    /// Never waits for the disk.
    pub fn status(&self) -> Status {
        lock(&self.0.status).0
    }

    /// Returns what a new reader sees at least. It fails like [`Self::check`], and never waits for the disk.
    pub fn position(&self) -> Result<Position> {
        self.check().map(|()| lock(&self.0.status).1)
    }

    pub fn disk(&self) -> &Arc<Disk> {
        &self.0.spill.disk
    }

    /// Never waits for a batch or a checkpoint.
    pub fn disk_usage(&self) -> DiskUsage {
        let wal = self.0.checkpoints.measure();
        let (temporary_bytes, rooms) = self.disk().temporary_bytes_and_rooms();
        DiskUsage {
            file_bytes: self.0.checkpoints.file_bytes(),
            wal_bytes: wal.bytes,
            temporary_bytes,
            rooms,
            is_wal_too_large: wal.exceeds_limit(),
            is_wal_pinned: wal.pinned_bytes > 0,
            is_waiting: self.disk().is_waiting.load(Relaxed),
        }
    }

    /// Sets whether work that cannot be repeated waits if the disk fills up. Otherwise it stops the database.
    pub fn wait_if_full(&self, may_wait: bool) {
        self.disk().may_wait.store(may_wait, Relaxed);
    }

    /// Fails unless the disk has room to restore a snapshot, given its first 100 bytes.
    pub fn require_room_to_restore(&self, header: &[u8]) -> Result<()> {
        snapshot_mode(header)?;
        let mut first = page::ZEROS;
        first.iter_mut().zip(header).for_each(|(byte, given)| *byte = *given);
        let page_count = page::page_count(&first);
        self.require_room(u64::from(page_count) * WAL_FRAME_BYTES, page_count).map_err(|error| self.report(error))
    }

    /// Fails unless the write-ahead log can grow by this much, and the file to this many pages.
    fn require_room(&self, wal_bytes: u64, page_count: u32) -> Result<()> {
        let (disk, checkpoints) = (self.disk(), &self.0.checkpoints);
        let file_bytes = u64::from(page_count) * PAGE_BYTES as u64;
        let growth = file_bytes.saturating_sub(disk.database_bytes.load(Relaxed));
        if disk.require(wal_bytes.saturating_add(growth), Purpose::Apply)? {
            checkpoints.measure();
            if file_bytes > checkpoints.file_bytes() && disk.is_tight(wal_bytes.saturating_add(file_bytes)) {
                checkpoints.allocate(file_bytes)?;
            }
        }
        Ok(())
    }

    /// Fails if the file was found damaged, or if a write, a checkpoint or a sync has failed. The node must then stop.
    pub fn check(&self) -> Result<()> {
        self.0.failure.check()
    }

    /// Stops the database, and makes the next `open` rebuild it. Returns the error to report.
    pub fn mark_damaged(&self, reason: &str) -> Error {
        self.report(Error::damaged(reason))
    }

    /// Applies committed entries, each with its log index, in one transaction. `pages` is how many they change at most.
    ///
    /// A fragment is staged, and does not move the applied index. An empty command drops the staged fragments.
    ///
    /// If the disk is full, the call has no effect and can be repeated, unless [`Self::check`] fails. Any other error
    /// stops the database.
    pub fn apply<'a>(&self, entries: &[(u64, &'a [u8])], pages: u64) -> Result<Vec<Outcome<'a>>> {
        self.change(Mode::Pages, |file, staged, layers| {
            let commit_of = |entry| Entry::decode(entry).ok().and_then(|entry| entry.header.commit);
            let page_count = entries.iter().rev().find_map(|(_, entry)| commit_of(entry)).map(|last| last.page_count);
            let wal_bytes = pages.saturating_mul(WAL_FRAME_BYTES);
            // On a small disk, the write-ahead log takes over the space of the fragments.
            let releases = page_count.is_some() && staged.size_bytes() > 0 && self.disk().is_tight(wal_bytes);
            let released = if releases { staged.size_bytes() } else { 0 };
            let most_pages = file.page_count().saturating_add(pages.try_into().unwrap_or(u32::MAX));
            self.require_room(wal_bytes.saturating_sub(released), page_count.unwrap_or(0).min(most_pages))?;
            let headers = if releases {
                staged.is_released = true;
                self.disk().waiting_if_full(|| apply(file, staged, entries)).map_err(|error| self.stop(error))?
            } else {
                apply(file, staged, entries)?
            };
            headers.iter().flatten().for_each(|header| layers.applied(header));
            Ok(headers.iter().map(|header| header.map(|header| header.outcome()).unwrap_or_default()).collect())
        })
    }

    /// Records that everything up to this index was applied. The last entries need not have been commands. Staged
    /// fragments stay staged, and the index must be below theirs (S34). It fails like [`Self::apply`].
    pub fn reached(&self, index: u64) -> Result<()> {
        self.change(Mode::Pages, |file, _, _| {
            if index > file.applied() {
                file.begin()?;
                file.commit(index, false)?;
            }
            Ok(())
        })
    }

    /// Converts a statement-based file, in which everything up to this index was applied. A crash leaves it either
    /// unchanged or converted.
    pub fn adopt(&self, index: u64) -> Result<()> {
        self.change(Mode::Statements, |file, _, _| {
            file.begin()?;
            file.adopt(index)
        })
    }

    /// Returns whether applying must wait for [`Self::empty_wal`]. Other checkpoints run in the background.
    pub fn is_checkpoint_overdue(&self) -> bool {
        self.0.checkpoints.is_overdue()
    }

    /// Returns whether the write-ahead log has grown so much that [`Self::empty_wal`] would end readers.
    pub fn is_wal_full(&self) -> bool {
        self.0.checkpoints.measure().is_full()
    }

    /// Lets SQLite reuse the write-ahead log, and blocks meanwhile. It truncates the file if that is too large, or with
    /// `truncate`. If it is full, this calls `end_old_reads` until it can be truncated, for at most two seconds.
    pub fn empty_wal(&self, truncate: bool, end_old_reads: &mut dyn FnMut()) -> Result<()> {
        let restart =
            |truncate: bool| self.with(|file, _| file.restart(|pager| Ok(!truncate || truncate_wal(pager)?))?);
        self.0.checkpoints.empty_wal(truncate, restart, end_old_reads)
    }

    /// Pins the committed state.
    pub fn snapshot(&self) -> Result<Snapshot> {
        self.check()?;
        Snapshot::pin(self.clone()).map_err(|error| self.report(error))
    }

    /// Starts to replace the contents with a snapshot. Until that ends, only readers can use the file.
    pub fn restore(&self) -> Result<Restore> {
        self.check()?;
        let mut state = self.state();
        let file = state.file.as_mut().ok_or_else(|| self.report(restoring()))?;
        // A cached page could hide a damaged one, which the restore would then skip.
        file.restart(Pager::clear_cache).map_err(|error| self.report(error))?;
        state.staged.clear();
        state.layers.invalidate();
        Ok(Restore::new(self.clone(), state.file.take()))
    }

    /// Opens a read-only connection to the committed file. Close it before the database.
    pub fn open_reader(&self) -> Result<Connection> {
        self.check()?;
        connect(self.path(), OpenFlags::SQLITE_OPEN_READ_ONLY, BUSY_TIMEOUT).map_err(|error| error.at(self.path()))
    }

    /// Opens the connection whose writes go to the overlay. There can be only one at a time. Do not change its
    /// `journal_mode`, `locking_mode` or `page_size`.
    pub fn open_writer(&self) -> Result<(Connection, Overlay)> {
        self.with(|file, layers| layers.connect(file))?;
        let connection = vfs::connect(self).map_err(|error| self.check().err().unwrap_or(error).at(self.path()))?;
        Ok((connection, Overlay::new(self.clone())))
    }

    pub(super) fn spill(&self) -> &Spill {
        &self.0.spill
    }

    pub(super) fn state(&self) -> std::sync::MutexGuard<'_, State> {
        lock(&self.0.state)
    }

    /// Runs work that leaves the committed file unchanged.
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut CommittedFile, &mut Layers) -> Result<T>) -> Result<T> {
        let State { file, layers, .. } = &mut *self.state();
        // The limits of a running statement must not fail the connection that applies entries.
        crate::sql::unlimited(|| work(self.usable(file, Mode::Pages)?, layers).map_err(|error| self.report(error)))
    }

    /// Runs work that changes the committed file. A failure stops the database, unless only the disk was full.
    fn change<T>(
        &self,
        mode: Mode,
        work: impl FnOnce(&mut CommittedFile, &mut Staged, &mut Layers) -> Result<T>,
    ) -> Result<T> {
        let State { file, staged, layers } = &mut *self.state();
        let file = self.usable(file, mode)?;
        let result = work(file, staged, layers).map_err(|error| {
            if error.kind() != ErrorKind::DiskFull || mode != Mode::Pages {
                return self.stop(error);
            }
            file.roll_back().map_or_else(|other| self.stop(other), |()| error.at(self.path()))
        })?;
        self.changed(file, staged);
        Ok(result)
    }

    pub(super) fn changed(&self, file: &CommittedFile, staged: &Staged) {
        *lock(&self.0.status) = (Status::of(file, staged), file.position());
        self.disk().database_bytes.store(u64::from(file.page_count()) * PAGE_BYTES as u64, Relaxed);
        self.0.checkpoints.written();
    }

    fn usable<'a>(&self, file: &'a mut Option<CommittedFile>, mode: Mode) -> Result<&'a mut CommittedFile> {
        self.check()?;
        match file {
            Some(file) if file.mode() == mode => Ok(file),
            Some(_) if mode == Mode::Pages => Err(self.report(Error::misuse("the file is still statement-based"))),
            Some(_) => Err(self.report(Error::misuse("the file is already page-based"))),
            None => Err(self.report(restoring())),
        }
    }

    /// Adds the path to an error. Damage or a failed sync stops the database.
    pub(super) fn report(&self, error: Error) -> Error {
        if error.needs_rebuild() {
            return self.stop(error);
        }
        error.at(self.path())
    }

    pub(super) fn stop(&self, error: Error) -> Error {
        self.0.failure.stop(error)
    }
}

fn restoring() -> Error {
    Error::misuse("a snapshot is being restored")
}

/// Creates the file and its directory if needed, and returns its real path.
fn create(path: &Path) -> io::Result<PathBuf> {
    let mut path = std::path::absolute(path)?;
    // A link may name a file that does not exist yet. `canonicalize` reports a loop.
    while let (Err(io::ErrorKind::NotFound), Ok(target)) = (fs::metadata(&path).map_err(|e| e.kind()), path.read_link())
    {
        path.pop();
        path.push(target);
    }
    fs::create_dir_all(path.parent().unwrap_or(&path))?;
    match damage::create_private(&path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Err(_) => {}
        // SQLite would trust the index of a former file's log for as long as any process has that open.
        Ok(_) => ["-wal", "-shm"].iter().try_for_each(|suffix| damage::remove(&damage::with_suffix(&path, suffix)))?,
    }
    fs::canonicalize(path)
}

/// Returns `None` if the file is damaged.
fn load(path: &Path, timeout: Duration) -> Result<Option<CommittedFile>> {
    if damage::is_marked(path) {
        return Ok(None);
    }
    let (pager, _) = inspect(path, timeout)?;
    match CommittedFile::lock(pager, timeout).and_then(|mut file| file.load().map(|()| file)) {
        Err(error) if error.kind() == ErrorKind::Damaged => {
            damage::mark(path);
            Ok(None)
        }
        loaded => loaded.map(Some),
    }
}
