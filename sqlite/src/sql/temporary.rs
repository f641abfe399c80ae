//! The temporary files of queries, for example for a large sort. They are beside the database, because the system's
//! directory is often small or in memory, and they count against `max_write_bytes`.
//!
//! This is SQLite's default VFS. It passes all other files to the system's.

use std::ffi::{c_char, c_int, c_void};
use std::io;
use std::sync::OnceLock;
use std::{ptr, slice};

use rusqlite::ffi::{self, sqlite3_file};

use super::call::with_current;
use super::error::{Error, Result, Stop};
use crate::storage::{Purpose, TemporaryFile};

const NO_SPACE: &str = "the query's temporary files would fill the node's disk; ask for less, or free some disk space";

pub fn install() -> Result<()> {
    static IS_INSTALLED: OnceLock<bool> = OnceLock::new();
    let register = || {
        // SAFETY: SQLite returns NULL or a VFS that lives as long as the process.
        let Some(system) = (unsafe { ffi::sqlite3_vfs_find(c"unix".as_ptr()).as_ref() }) else { return false };
        // The system's methods need only `pAppData` of the VFS that they are called on.
        let vfs = ffi::sqlite3_vfs {
            szOsFile: system.szOsFile.max(size_of::<Handle>() as c_int),
            pNext: ptr::null_mut(),
            zName: c"raftify".as_ptr(),
            xOpen: Some(open),
            ..*system
        };
        // SAFETY: the VFS is never freed.
        system.xOpen.is_some_and(|open| SYSTEM_OPEN.set(open).is_ok())
            && unsafe { ffi::sqlite3_vfs_register(Box::leak(Box::new(vfs)), 1) } == ffi::SQLITE_OK
    };
    IS_INSTALLED.get_or_init(register).then_some(()).ok_or_else(|| Error::Internal("SQLite has no VFS".into()))
}

type Open = unsafe extern "C" fn(*mut ffi::sqlite3_vfs, *const c_char, *mut sqlite3_file, c_int, *mut c_int) -> c_int;

static SYSTEM_OPEN: OnceLock<Open> = OnceLock::new();

#[repr(C)]
struct Handle {
    base: sqlite3_file,
    file: TemporaryFile,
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
    xCheckReservedLock: None, // only for files with a name
    xFileControl: Some(file_control),
    xSectorSize: None,
    xDeviceCharacteristics: Some(no_characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

unsafe extern "C" fn open(
    vfs: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    handle: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    let create =
        || with_current(|call| Some(TemporaryFile::create(call.disk.borrow().as_ref()?, Purpose::Query))).flatten();
    // SAFETY: these are SQLite's arguments. It provides `szOsFile` aligned bytes for the handle, and calls no method if
    // the method table is NULL.
    unsafe {
        (*handle).pMethods = ptr::null();
        match (name.is_null().then(create).flatten(), SYSTEM_OPEN.get()) {
            (Some(Ok(file)), _) => {
                handle.cast::<Handle>().write(Handle { base: sqlite3_file { pMethods: &METHODS }, file });
                if let Some(out_flags) = out_flags.as_mut() {
                    *out_flags = flags;
                }
                ffi::SQLITE_OK
            }
            (None, Some(open)) => open(vfs, name, handle, flags, out_flags),
            _ => ffi::SQLITE_CANTOPEN,
        }
    }
}

impl Handle {
    /// # Safety
    /// `open` has filled the handle. SQLite calls one method at a time, and none after `close`.
    unsafe fn of<'a>(handle: *mut sqlite3_file) -> &'a mut Handle {
        // SAFETY: see above.
        unsafe { &mut *handle.cast() }
    }

    /// Changes the file, unless the result would exceed `max_write_bytes`.
    fn resize(&self, len: u64, change: impl FnOnce(&TemporaryFile) -> io::Result<()>) -> c_int {
        let old = self.file.size_bytes();
        let left = |len: u64| with_current(|call| call.bytes_left.get().saturating_add(old).checked_sub(len));
        if left(len) == Some(None) {
            with_current(|call| call.stop(Stop::Bytes));
            return ffi::SQLITE_FULL;
        }
        let (code, left) = (code(change(&self.file)), left(self.file.size_bytes()).flatten());
        with_current(|call| {
            call.bytes_left.set(left.unwrap_or(0));
            if code == ffi::SQLITE_FULL {
                call.refuse(Error::operational(NO_SPACE));
            }
        });
        code
    }
}

fn code(result: io::Result<()>) -> c_int {
    match result.map_err(|error| error.kind()) {
        Ok(()) => ffi::SQLITE_OK,
        Err(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => ffi::SQLITE_FULL,
        Err(io::ErrorKind::UnexpectedEof) => ffi::SQLITE_IOERR_SHORT_READ,
        Err(_) => ffi::SQLITE_IOERR,
    }
}

unsafe extern "C" fn close(handle: *mut sqlite3_file) -> c_int {
    // SAFETY: SQLite closes an open file once.
    unsafe { handle.cast::<Handle>().read() }.resize(0, |file| file.set_len(0));
    ffi::SQLITE_OK
}

unsafe extern "C" fn read(handle: *mut sqlite3_file, buffer: *mut c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite passes an open file, and a buffer of this length. Zeroing initializes it, as a short read requires.
    let (handle, buffer) = unsafe {
        buffer.cast::<u8>().write_bytes(0, length as usize);
        (Handle::of(handle), slice::from_raw_parts_mut(buffer.cast(), length as usize))
    };
    code(handle.file.read(offset as u64, buffer))
}

unsafe extern "C" fn write(handle: *mut sqlite3_file, bytes: *const c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite passes an open file, and this many bytes.
    let (handle, bytes) = unsafe { (Handle::of(handle), slice::from_raw_parts(bytes.cast(), length as usize)) };
    let len = handle.file.size_bytes().max(offset as u64 + length as u64);
    handle.resize(len, |file| file.write(offset as u64, bytes))
}

unsafe extern "C" fn truncate(handle: *mut sqlite3_file, len: i64) -> c_int {
    // SAFETY: SQLite passes an open file.
    let handle = unsafe { Handle::of(handle) };
    handle.resize(len as u64, |file| file.set_len(len as u64))
}

unsafe extern "C" fn file_size(handle: *mut sqlite3_file, size: *mut i64) -> c_int {
    // SAFETY: SQLite passes an open file, and a place for the answer.
    unsafe { *size = Handle::of(handle).file.size_bytes() as i64 };
    ffi::SQLITE_OK
}

extern "C" fn succeed(_: *mut sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

extern "C" fn file_control(_: *mut sqlite3_file, _: c_int, _: *mut c_void) -> c_int {
    ffi::SQLITE_NOTFOUND
}

extern "C" fn no_characteristics(_: *mut sqlite3_file) -> c_int {
    0
}
