//! Keeps SQLite's write lock from one transaction to the next, so that no other process can write in between.
//!
//! In WAL mode, a connection takes and releases that lock through a method of its database file. [`WriteLock`] replaces
//! the method with one that leaves the lock alone until the connection closes.

use std::ffi::c_int;
use std::sync::Arc;

use rusqlite::ffi;

/// The offset of the write lock among the locks of the shared-memory file.
const WRITE_LOCK: c_int = 0;

#[repr(C)]
pub(super) struct WriteLock {
    /// The first field, so that the file's pointer to its methods also points to this struct.
    methods: ffi::sqlite3_io_methods,
    original: ffi::sqlite3_io_methods,
}

impl WriteLock {
    /// Returns `None` if the file is not open.
    ///
    /// # Safety
    /// `file` must be null, or the database file of a connection that holds the write lock and is not running a
    /// statement. The result must outlive that connection.
    pub(super) unsafe fn keep(file: *mut ffi::sqlite3_file) -> Option<Arc<Self>> {
        // SAFETY: the caller vouches for the file, and SQLite does not use it during this call.
        let file = unsafe { file.as_mut() }?;
        // SAFETY: an open file points to its methods.
        let original = *unsafe { file.pMethods.as_ref() }?;
        let methods = ffi::sqlite3_io_methods { xShmLock: Some(shm_lock), xShmUnmap: Some(shm_unmap), ..original };
        let lock = Arc::new(WriteLock { methods, original });
        file.pMethods = Arc::as_ptr(&lock).cast();
        Some(lock)
    }
}

/// # Safety
/// `file` must have been passed to [`WriteLock::keep`], and still be open.
unsafe fn original_methods<'a>(file: *mut ffi::sqlite3_file) -> &'a ffi::sqlite3_io_methods {
    // SAFETY: the methods of such a file are the start of a live `WriteLock`.
    unsafe { &(*(*file).pMethods.cast::<WriteLock>()).original }
}

unsafe extern "C" fn shm_lock(file: *mut ffi::sqlite3_file, offset: c_int, count: c_int, flags: c_int) -> c_int {
    if (offset, count) == (WRITE_LOCK, 1) {
        return ffi::SQLITE_OK;
    }
    // SAFETY: SQLite calls this method only on the file that has it, and the arguments are passed on unchanged.
    unsafe {
        original_methods(file).xShmLock.map_or(ffi::SQLITE_IOERR_SHMLOCK, |lock| lock(file, offset, count, flags))
    }
}

/// Releases the lock, which would otherwise last for as long as any connection of this process is open.
unsafe extern "C" fn shm_unmap(file: *mut ffi::sqlite3_file, delete: c_int) -> c_int {
    // SAFETY: as above. The shared memory is still mapped, and the connection holds the lock.
    unsafe {
        let original = original_methods(file);
        (*file).pMethods = original;
        if let Some(lock) = original.xShmLock {
            lock(file, WRITE_LOCK, 1, ffi::SQLITE_SHM_UNLOCK | ffi::SQLITE_SHM_EXCLUSIVE);
        }
        original.xShmUnmap.map_or(ffi::SQLITE_OK, |unmap| unmap(file, delete))
    }
}
