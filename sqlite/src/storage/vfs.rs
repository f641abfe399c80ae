//! The SQLite VFS through which the write connection sees the overlay.
//!
//! The connection uses a rollback journal. That journal and all temporary files use [`Scratch`] files, so the connection
//! never opens a file by name, and needs neither locks nor syncs.

use std::ffi::{CString, c_char, c_int, c_void};
use std::sync::Mutex;
use std::{mem, ptr, slice};

use rusqlite::{Connection, OpenFlags, ffi};

use super::database::Database;
use super::error::{Error, ErrorKind, Result};
use super::journal::Journal;
use super::page::{PAGE_BYTES, Page, ZEROS};
use super::scratch::Scratch;
use super::{lock, locks};

/// A registered VFS. SQLite does not say which connection opens a temporary file, so each connection has its own.
struct Slot {
    name: CString,
    /// The database, for as long as its write connection is open.
    database: Mutex<Option<Database>>,
}

/// Slots are reused and never freed, so no connection can outlive its VFS.
static SLOTS: Mutex<Vec<&'static Slot>> = Mutex::new(Vec::new());

pub(super) fn connect(database: &Database) -> Result<Connection> {
    locks::initialize();
    let slot = {
        let mut slots = lock(&SLOTS);
        let slot = match slots.iter().find(|slot| lock(&slot.database).is_none()) {
            Some(slot) => *slot,
            None => register(&mut slots)?,
        };
        *lock(&slot.database) = Some(database.clone());
        slot
    };
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let writer = Connection::open_with_flags_and_vfs(database.path(), flags, slot.name.as_c_str());
    let writer = writer.inspect_err(|_| {
        // If SQLite has opened and closed the main file, another database may have the slot by now.
        lock(&slot.database).take_if(|other| other.path() == database.path());
    })?;
    // This reads the schema, which may be invalid until the user's functions are defined. `writable_schema` tolerates that.
    let settings = "PRAGMA writable_schema = ON; PRAGMA synchronous = OFF; PRAGMA secure_delete = ON; \
                    PRAGMA writable_schema = RESET";
    let configured = writer.execute_batch(settings);
    configured.map_err(|error| Error::new(ErrorKind::Storage, format!("the schema cannot be read: {error}")))?;
    Ok(writer)
}

fn register(slots: &mut Vec<&'static Slot>) -> Result<&'static Slot> {
    // SAFETY: SQLite returns null or a VFS that lives as long as the process.
    let system = unsafe { ffi::sqlite3_vfs_find(c"unix".as_ptr()).as_ref() };
    let system = system.ok_or_else(|| Error::new(ErrorKind::Storage, "SQLite could not be initialized"))?;
    let name = CString::new(format!("raftify-overlay-{}", slots.len())).unwrap_or_default();
    let slot: &Slot = Box::leak(Box::new(Slot { name, database: Mutex::new(None) }));
    // The inherited methods for paths, time and randomness ignore the VFS that they are called on.
    let vfs = Box::leak(Box::new(ffi::sqlite3_vfs {
        szOsFile: mem::size_of::<Handle>() as c_int,
        pNext: ptr::null_mut(),
        zName: slot.name.as_ptr(),
        pAppData: ptr::from_ref(slot).cast_mut().cast(),
        xOpen: Some(open),
        xDelete: Some(delete),
        xAccess: Some(access),
        ..*system
    }));
    // SAFETY: the VFS and its name are never freed.
    unsafe { ffi::sqlite3_vfs_register(vfs, 0) };
    slots.push(slot);
    Ok(slot)
}

enum Content {
    Overlay(&'static Slot),
    /// It has no limit of its own, because it holds at most one old page for each changed one.
    Journal(Journal),
    /// The journal for savepoints and single statements. It counts as a temporary file.
    Savepoints(Journal),
    Temporary(Scratch),
}

struct File {
    database: Database,
    content: Content,
}

impl File {
    fn open(slot: &'static Slot, flags: c_int) -> Option<File> {
        let database = lock(&slot.database).clone()?;
        let scratch = Scratch::new(database.spill().clone());
        let content = if flags & ffi::SQLITE_OPEN_MAIN_DB != 0 {
            // This also rejects `ATTACH` and `VACUUM INTO`.
            let was_connected = mem::replace(&mut database.state().layers.is_connected, true);
            (!was_connected).then_some(Content::Overlay(slot))?
        } else if flags & ffi::SQLITE_OPEN_MAIN_JOURNAL != 0 {
            Content::Journal(Journal::new(scratch))
        } else if flags & ffi::SQLITE_OPEN_SUBJOURNAL != 0 {
            Content::Savepoints(Journal::new(scratch))
        } else {
            (flags & ffi::SQLITE_OPEN_WAL == 0).then_some(Content::Temporary(scratch))?
        };
        Some(File { database, content })
    }

    fn len(&self) -> Result<u64> {
        match &self.content {
            Content::Overlay(_) => {
                self.database.use_layers(|_, layers| Ok(u64::from(layers.page_count()) * PAGE_BYTES as u64))
            }
            Content::Journal(journal) | Content::Savepoints(journal) => Ok(journal.len()),
            Content::Temporary(scratch) => Ok(scratch.len()),
        }
    }

    /// Returns how many bytes were before the end of the file.
    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<usize> {
        match &self.content {
            Content::Overlay(_) => self.database.use_layers(|file, layers| {
                let (number, start) = locate(offset)?;
                if number > layers.page_count() {
                    return Ok(0);
                }
                let mut page = ZEROS;
                layers.read(file, number, &mut page)?;
                buffer.copy_from_slice(page.get(start..start + buffer.len()).ok_or_else(not_a_page)?);
                Ok(buffer.len())
            }),
            Content::Journal(journal) | Content::Savepoints(journal) => {
                let part = before_end(buffer, offset, journal.len());
                journal.read(&self.database, offset, part).map(|()| part.len())
            }
            Content::Temporary(scratch) => {
                let part = before_end(buffer, offset, scratch.len());
                scratch.read(offset, part)?;
                Ok(part.len())
            }
        }
    }

    /// Returns the bytes that count against the command's limit on temporary files.
    fn temporary_bytes(&self) -> u64 {
        match &self.content {
            Content::Overlay(_) | Content::Journal(_) => 0,
            Content::Savepoints(journal) => journal.stored_bytes(),
            Content::Temporary(scratch) => scratch.len(),
        }
    }

    /// Changes the file, and counts its new size.
    fn change(&mut self, change: impl FnOnce(&mut File) -> Result<()>) -> Result<c_int> {
        let old_bytes = self.temporary_bytes();
        let changed = change(self);
        if self.temporary_bytes() != old_bytes {
            self.database.state().layers.resize_temporary(old_bytes, self.temporary_bytes())?;
        }
        changed.map(|()| ffi::SQLITE_OK)
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        match &mut self.content {
            Content::Overlay(_) => {
                let (Ok((number, 0)), Ok(page)) = (locate(offset), <&Page>::try_from(bytes)) else {
                    return Err(not_a_page());
                };
                self.database.use_layers(|file, layers| layers.write(file, number, page))
            }
            Content::Journal(journal) => journal.write(&self.database, offset, bytes),
            Content::Savepoints(journal) => {
                // SQLite writes this journal in order, and goes back only over the records of released savepoints.
                journal.truncate(offset)?;
                journal.write(&self.database, offset, bytes)
            }
            Content::Temporary(scratch) => Ok(scratch.write(offset, bytes)?),
        }
    }

    fn truncate(&mut self, len: u64) -> Result<()> {
        match &mut self.content {
            Content::Overlay(_) => {
                let (next, 0) = locate(len)? else { return Err(not_a_page()) };
                self.database.use_layers(|_, layers| layers.resize(next - 1))
            }
            Content::Journal(journal) | Content::Savepoints(journal) => journal.truncate(len),
            Content::Temporary(scratch) => Ok(scratch.set_len(len.min(scratch.len()))?),
        }
    }

    /// Returns SQLite's code for a result. It cannot carry the reason, so the overlay keeps that.
    fn code(&self, result: Result<c_int>) -> c_int {
        result.unwrap_or_else(|error| match self.database.state().layers.fail(error.at(self.database.path())).kind() {
            ErrorKind::TooLarge | ErrorKind::DiskFull => ffi::SQLITE_FULL,
            _ => ffi::SQLITE_IOERR,
        })
    }
}

impl Drop for File {
    fn drop(&mut self) {
        match &self.content {
            Content::Overlay(slot) => {
                self.database.state().layers.is_connected = false;
                *lock(&slot.database) = None;
            }
            _ => drop(self.database.state().layers.resize_temporary(self.temporary_bytes(), 0)),
        }
    }
}

/// Returns the part of a buffer that a read at this offset fills, in a file of this length.
fn before_end(buffer: &mut [u8], offset: u64, len: u64) -> &mut [u8] {
    let length = len.saturating_sub(offset).min(buffer.len() as u64) as usize;
    buffer.get_mut(..length).unwrap_or_default()
}

/// Returns the page that has this byte, and the byte's offset in it.
fn locate(offset: u64) -> Result<(u32, usize)> {
    let number = u32::try_from(offset / PAGE_BYTES as u64 + 1).map_err(|_| not_a_page())?;
    Ok((number, (offset % PAGE_BYTES as u64) as usize))
}

fn not_a_page() -> Error {
    Error::misuse("a transaction must not change the page size")
}

/// The memory that SQLite allocates for an open file.
#[repr(C)]
struct Handle {
    base: ffi::sqlite3_file,
    file: *mut File,
}

static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(succeed),
    xFileSize: Some(file_size),
    xLock: Some(succeed),
    xUnlock: Some(succeed),
    xCheckReservedLock: Some(check_reserved_lock),
    xFileControl: Some(file_control),
    xSectorSize: Some(sector_size),
    xDeviceCharacteristics: Some(device_characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

unsafe extern "C" fn open(
    vfs: *mut ffi::sqlite3_vfs,
    _name: *const c_char,
    handle: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: `register` stored a leaked slot in the VFS. SQLite provides `szOsFile` aligned bytes for the handle, and
    // calls no method if its method table is null.
    unsafe {
        (*handle).pMethods = ptr::null();
        let Some(file) = File::open(&*(*vfs).pAppData.cast::<Slot>(), flags) else { return ffi::SQLITE_CANTOPEN };
        let base = ffi::sqlite3_file { pMethods: &METHODS };
        handle.cast::<Handle>().write(Handle { base, file: Box::into_raw(Box::new(file)) });
        if let Some(out_flags) = out_flags.as_mut() {
            *out_flags = flags;
        }
    }
    ffi::SQLITE_OK
}

extern "C" fn delete(_: *mut ffi::sqlite3_vfs, _name: *const c_char, _sync: c_int) -> c_int {
    ffi::SQLITE_OK
}

/// No file exists, so SQLite never looks for a hot journal or the real write-ahead log.
unsafe extern "C" fn access(_: *mut ffi::sqlite3_vfs, _name: *const c_char, _: c_int, exists: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a valid pointer for the answer.
    unsafe { *exists = 0 };
    ffi::SQLITE_OK
}

/// # Safety
/// `open` must have filled the handle. SQLite calls one method at a time, and none after `close`.
unsafe fn file<'a>(handle: *mut ffi::sqlite3_file) -> &'a mut File {
    // SAFETY: see above.
    unsafe { &mut *(*handle.cast::<Handle>()).file }
}

unsafe extern "C" fn close(handle: *mut ffi::sqlite3_file) -> c_int {
    // SAFETY: `open` created the box, and SQLite closes a file once.
    drop(unsafe { Box::from_raw((*handle.cast::<Handle>()).file) });
    ffi::SQLITE_OK
}

unsafe extern "C" fn read(handle: *mut ffi::sqlite3_file, buffer: *mut c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite passes an open file, and a buffer of this length. Zeroing initializes it, as a short read requires.
    let (file, buffer) = unsafe {
        buffer.cast::<u8>().write_bytes(0, length as usize);
        (file(handle), slice::from_raw_parts_mut(buffer.cast::<u8>(), length as usize))
    };
    let read = file.read(offset as u64, buffer);
    file.code(read.map(|read| if read < buffer.len() { ffi::SQLITE_IOERR_SHORT_READ } else { ffi::SQLITE_OK }))
}

unsafe extern "C" fn write(handle: *mut ffi::sqlite3_file, bytes: *const c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite passes an open file, and this many bytes.
    let (file, bytes) = unsafe { (file(handle), slice::from_raw_parts(bytes.cast::<u8>(), length as usize)) };
    let written = file.change(|file| file.write(offset as u64, bytes));
    file.code(written)
}

unsafe extern "C" fn truncate(handle: *mut ffi::sqlite3_file, len: i64) -> c_int {
    // SAFETY: SQLite passes an open file.
    let file = unsafe { file(handle) };
    let truncated = file.change(|file| file.truncate(len as u64));
    file.code(truncated)
}

unsafe extern "C" fn file_size(handle: *mut ffi::sqlite3_file, size: *mut i64) -> c_int {
    // SAFETY: SQLite passes an open file, and a valid pointer for the answer.
    unsafe {
        let file = file(handle);
        file.code(file.len().map(|len| {
            *size = len as i64;
            ffi::SQLITE_OK
        }))
    }
}

extern "C" fn succeed(_: *mut ffi::sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

unsafe extern "C" fn check_reserved_lock(_: *mut ffi::sqlite3_file, is_reserved: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a valid pointer for the answer.
    unsafe { *is_reserved = 0 };
    ffi::SQLITE_OK
}

extern "C" fn file_control(_: *mut ffi::sqlite3_file, _operation: c_int, _argument: *mut c_void) -> c_int {
    ffi::SQLITE_NOTFOUND
}

extern "C" fn sector_size(_: *mut ffi::sqlite3_file) -> c_int {
    512
}

extern "C" fn device_characteristics(_: *mut ffi::sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE | ffi::SQLITE_IOCAP_SAFE_APPEND | ffi::SQLITE_IOCAP_SEQUENTIAL
}
