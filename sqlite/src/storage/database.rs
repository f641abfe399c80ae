//! The handle to one node's database.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rusqlite::{Connection, OpenFlags};

use super::apply::{apply, Staged};
use super::checkpoints::{truncate_wal, Checkpoints};
use super::entry::Outcome;
use super::error::{Error, ErrorKind, Result};
use super::failure::Failure;
use super::file::{inspect, CommittedFile, Mode};
use super::locks::Claim;
use super::overlay::{Layers, Overlay};
use super::pager::{connect, BUSY_TIMEOUT};
use super::restore::Restore;
use super::scratch::Spill;
use super::snapshot::Snapshot;
use super::{damage, lock, page, vfs};

#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The size of the write-ahead log above which [`Database::empty_wal`] ends readers.
    pub max_wal_bytes: u64,
    /// How much memory the overlay, a batch, the staged fragments and each temporary file may use before they spill.
    pub spill_bytes: usize,
    /// How long to wait for a locked file, because a killed process may not have exited yet.
    pub open_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Options { max_wal_bytes: 1 << 30, spill_bytes: 4 << 20, open_timeout: Duration::from_secs(10) }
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
    status: Mutex<Status>,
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
        let (file, backup) = match load(&path, options.open_timeout)? {
            Some(file) => (file, None),
            None => damage::rebuild(&path, options.open_timeout).map(|(file, backup)| (file, Some(backup)))?,
        };
        let spill = Spill { directory: path.parent().unwrap_or(&path).into(), memory_bytes: options.spill_bytes };
        let staged = Staged::new(spill.clone());
        let failure = Arc::new(Failure::new(path.clone()));
        Ok(Database(Arc::new(Shared {
            checkpoints: Checkpoints::start(&path, options.max_wal_bytes, failure.clone())?,
            _claim: claim.renewed(&path)?,
            status: Mutex::new(Status::of(&file, &staged)),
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
        *lock(&self.0.status)
    }

    /// Fails if the file was found damaged, or if a write, a checkpoint or a sync has failed. The node must then stop.
    pub fn check(&self) -> Result<()> {
        self.0.failure.check()
    }

    /// Stops the database, and makes the next `open` rebuild it. Returns the error to report.
    pub fn mark_damaged(&self, reason: &str) -> Error {
        self.report(Error::damaged(reason))
    }

    /// Applies committed entries, each with its log index, in one transaction. Any error stops the database.
    ///
    /// A fragment is staged, and does not move the applied index. An empty command drops the staged fragments.
    pub fn apply<'a>(&self, entries: &[(u64, &'a [u8])]) -> Result<Vec<Outcome<'a>>> {
        self.change(Mode::Pages, |file, staged, layers| {
            let headers = apply(file, staged, entries)?;
            headers.iter().flatten().for_each(|header| layers.applied(header));
            Ok(headers.iter().map(|header| header.map(|header| header.outcome()).unwrap_or_default()).collect())
        })
    }

    /// Records that everything up to this index was applied. The last entries need not have been commands. Staged
    /// fragments stay staged, and the index must be below theirs (S34).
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

    /// Lets SQLite reuse the write-ahead log, and blocks meanwhile. If it exceeds `max_wal_bytes`, this calls
    /// `end_old_reads` until it can be truncated, for at most two seconds.
    pub fn empty_wal(&self, end_old_reads: &mut dyn FnMut()) -> Result<()> {
        let restart =
            |is_full: bool| self.with(|file, _| file.restart(|pager| Ok(!is_full || truncate_wal(pager)?))?);
        self.0.checkpoints.empty_wal(restart, end_old_reads)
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
        file.begin().map_err(|error| self.report(error))?;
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

    /// Runs work that changes the committed file. After a failure, the hashes no longer describe it.
    fn change<T>(
        &self,
        mode: Mode,
        work: impl FnOnce(&mut CommittedFile, &mut Staged, &mut Layers) -> Result<T>,
    ) -> Result<T> {
        let State { file, staged, layers } = &mut *self.state();
        let file = self.usable(file, mode)?;
        let result = work(file, staged, layers).map_err(|error| self.stop(error))?;
        self.changed(file, staged);
        Ok(result)
    }

    pub(super) fn changed(&self, file: &CommittedFile, staged: &Staged) {
        *lock(&self.0.status) = Status::of(file, staged);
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
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => fs::canonicalize(path),
    }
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
