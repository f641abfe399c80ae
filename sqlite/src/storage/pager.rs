//! A connection that reads and writes whole pages, through SQLite's virtual table `sqlite_dbpage`.

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::path::Path;
use std::ptr;
use std::sync::Arc;
use std::time::Duration;

use rusqlite::{Connection, OpenFlags, OptionalExtension, ffi};

use super::error::{Error, ErrorKind, Result};
use super::locks;
use super::page::{Counters, LOCK_PAGE, Page, Stamp, ZEROS};
use super::write_lock::WriteLock;

/// How long a connection waits for a lock that another process holds briefly.
pub(super) const BUSY_TIMEOUT: Duration = Duration::from_secs(1);

/// - `writable_schema` makes SQLite tolerate a schema that it cannot parse. Pages can be copied without one.
/// - On macOS, a plain fsync leaves the data in the drive's cache.
const SETTINGS: &str = "PRAGMA writable_schema = ON; PRAGMA fullfsync = ON; PRAGMA checkpoint_fullfsync = ON";

/// Opens an existing file.
pub(super) fn connect(path: &Path, access: OpenFlags, timeout: Duration) -> Result<Connection> {
    locks::initialize();
    let db = Connection::open_with_flags(path, access | OpenFlags::SQLITE_OPEN_NO_MUTEX)?;
    db.busy_timeout(timeout)?;
    Ok(db)
}

/// Identifies a state of one node's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// It never falls while the cookie stays the same.
    pub applied: u64,
    /// It changes with the schema, and whenever the contents are replaced.
    pub schema_cookie: u32,
}

impl Position {
    /// Returns the state that a reader sees. Call it within the reader's transaction.
    pub fn of(reader: &Connection) -> Result<Self> {
        let mut first = ZEROS;
        read(reader, 1, &mut first)?;
        Ok(Position { applied: Stamp::read(&first)?.applied, schema_cookie: Counters::read(&first).schema })
    }
}

fn read(db: &Connection, number: u32, page: &mut Page) -> Result<bool> {
    let mut select = db.prepare_cached("SELECT data FROM sqlite_dbpage WHERE pgno = ?")?;
    let fits = select.query_row([number], |row| {
        Ok(row.get_ref(0)?.as_blob().ok().and_then(|data| <&Page>::try_from(data).ok()).map(|data| *page = *data))
    });
    match fits.optional()? {
        Some(None) => {
            Err(Error::new(ErrorKind::Foreign, "its page size is not 4096; start with a new file, and import this one"))
        }
        found => Ok(found.is_some()),
    }
}

/// With `auto_vacuum`, a commit would otherwise move pages by itself.
extern "C" fn vacuum_nothing(_: *mut c_void, _schema: *const c_char, _: c_uint, _: c_uint, _: c_uint) -> c_uint {
    0
}

pub(super) struct Pager {
    pub(super) db: Connection,
    /// Declared last, because the connection uses it until it is closed.
    write_lock: Option<Arc<WriteLock>>,
}

impl Pager {
    pub(super) fn open(path: &Path, timeout: Duration) -> Result<Self> {
        let db = connect(path, OpenFlags::SQLITE_OPEN_READ_WRITE, timeout)?;
        db.execute_batch(SETTINGS)?;
        // SAFETY: the connection is open, and the callback uses none of its arguments.
        unsafe { ffi::sqlite3_autovacuum_pages(db.handle(), Some(vacuum_nothing), ptr::null_mut(), None) };
        Ok(Pager { db, write_lock: None })
    }

    /// Begins a transaction, and keeps its write lock until the connection closes. The file must be in WAL mode.
    pub(super) fn lock_for_writing(&mut self) -> Result<()> {
        self.run("BEGIN IMMEDIATE")?;
        if self.write_lock.is_none() {
            // SAFETY: the transaction holds the lock, and the field is dropped after the connection.
            self.write_lock = unsafe { WriteLock::keep(self.file(ffi::SQLITE_FCNTL_FILE_POINTER)) };
        }
        Ok(())
    }

    pub(super) fn run(&self, sql: &str) -> Result<()> {
        self.db.prepare_cached(sql)?.raw_execute()?;
        Ok(())
    }

    /// Returns page 1 with its local fields, or `None` if the file is empty.
    pub(super) fn first(&self) -> Result<Option<Page>> {
        let mut first = ZEROS;
        Ok(read(&self.db, 1, &mut first)?.then_some(first))
    }

    /// Reads a page that existed when the transaction began. SQLite does not show the pages that it has added.
    pub(super) fn read(&self, number: u32, page: &mut Page) -> Result<()> {
        read(&self.db, number, page)?.then_some(()).ok_or_else(|| Error::damaged(format!("page {number} is missing")))
    }

    /// Only `COMMIT` may follow page 1, because another statement would load the new schema too early.
    pub(super) fn write(&self, number: u32, page: &Page) -> Result<()> {
        if number != LOCK_PAGE {
            let mut insert = self.db.prepare_cached("INSERT INTO sqlite_dbpage (pgno, data) VALUES (?, ?)")?;
            insert.execute((number, page.as_slice()))?;
        }
        Ok(())
    }

    /// Adds a second instance of the virtual table, because the write of page 1 would cancel a truncation in its own.
    pub(super) fn enable_truncation(&self) -> Result<()> {
        Ok(self.db.execute_batch("CREATE VIRTUAL TABLE temp.truncation USING sqlite_dbpage")?)
    }

    /// Makes the commit drop the pages after `page_count`.
    pub(super) fn truncate(&self, page_count: u32) -> Result<()> {
        self.db.execute("INSERT INTO temp.truncation (pgno, data) VALUES (?, NULL)", [i64::from(page_count) + 1])?;
        Ok(())
    }

    /// Empties the page cache, between transactions. SQLite keeps what it has parsed from a cached page, even after the
    /// page was overwritten, so this must come before it reads any table.
    pub(super) fn clear_cache(&self) {
        // SAFETY: this operation ignores its argument.
        unsafe { self.file_control(ffi::SQLITE_FCNTL_RESET_CACHE, &mut ()) };
    }

    pub(super) fn sync_database(&self) -> Result<()> {
        self.sync(ffi::SQLITE_FCNTL_FILE_POINTER)
    }

    pub(super) fn sync_wal(&self) -> Result<()> {
        self.sync(ffi::SQLITE_FCNTL_JOURNAL_POINTER)
    }

    fn sync(&self, which: c_int) -> Result<()> {
        let file = self.file(which);
        // SAFETY: the file has methods while it is open. No other thread uses the connection, because it is not `Sync`.
        let code = unsafe {
            let sync = file.as_ref().and_then(|file| file.pMethods.as_ref()).and_then(|methods| methods.xSync);
            sync.map_or(ffi::SQLITE_OK, |sync| sync(file, ffi::SQLITE_SYNC_NORMAL))
        };
        match code {
            ffi::SQLITE_OK => Ok(()),
            code => Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None).into()),
        }
    }

    /// Returns the database for `SQLITE_FCNTL_FILE_POINTER`, and the write-ahead log for `SQLITE_FCNTL_JOURNAL_POINTER`.
    fn file(&self, which: c_int) -> *mut ffi::sqlite3_file {
        let mut file = ptr::null_mut();
        // SAFETY: both operations write a pointer to one of the connection's files.
        unsafe { self.file_control(which, &mut file) };
        file
    }

    /// # Safety
    /// `T` must be the type that the operation expects.
    unsafe fn file_control<T>(&self, operation: c_int, argument: &mut T) {
        // SAFETY: the connection is open, and the caller vouches for the argument.
        unsafe {
            ffi::sqlite3_file_control(self.db.handle(), c"main".as_ptr(), operation, ptr::from_mut(argument).cast())
        };
    }
}
