//! SQLite's allocator, which charges the call on the current thread, and through it the node's pool. SQLite's own heap
//! limit is global, so it would also hit the connection that applies entries.

use std::ffi::{c_int, c_void};
use std::ptr;
use std::sync::OnceLock;

use rusqlite::ffi;

use super::call::with_current;
use super::error::{Error, Result};

/// SQLite's default allocator.
struct System {
    allocate: unsafe extern "C" fn(c_int) -> *mut c_void,
    reallocate: unsafe extern "C" fn(*mut c_void, c_int) -> *mut c_void,
    free: unsafe extern "C" fn(*mut c_void),
    size: unsafe extern "C" fn(*mut c_void) -> c_int,
}

/// What SQLite and the C library add to each block.
const BLOCK_OVERHEAD_BYTES: c_int = 24;

static SYSTEM: OnceLock<System> = OnceLock::new();
static IS_INSTALLED: OnceLock<bool> = OnceLock::new();

/// This must precede any other use of SQLite.
pub fn install_allocator() {
    IS_INSTALLED.get_or_init(|| replace_allocator().is_some());
}

pub fn check_allocator() -> Result<()> {
    if IS_INSTALLED.get() == Some(&true) {
        return Ok(());
    }
    Err(Error::Internal("SQLite was in use before its allocator was installed".into()))
}

fn replace_allocator() -> Option<()> {
    // SAFETY: the struct consists of pointers that may be NULL.
    let mut methods: ffi::sqlite3_mem_methods = unsafe { std::mem::zeroed() };
    // SAFETY: this option fills the struct. No other thread uses SQLite yet, because all of them wait for its setup.
    unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_GETMALLOC, &raw mut methods) };
    let system = System {
        allocate: methods.xMalloc.replace(allocate)?,
        reallocate: methods.xRealloc.replace(reallocate)?,
        free: methods.xFree.replace(free)?,
        size: methods.xSize?,
    };
    SYSTEM.set(system).ok()?;
    // SAFETY: as above. This option copies the struct.
    (unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const methods) } == ffi::SQLITE_OK).then_some(())
}

fn may_allocate(bytes: c_int) -> bool {
    bytes <= 0 || with_current(|call| call.may_allocate(bytes.into())).unwrap_or(true)
}

fn charge(bytes: c_int, blocks: c_int) {
    with_current(|call| {
        call.memory_left.set(call.memory_left.get() - i64::from(bytes));
        call.meter.count(i64::from(bytes) + i64::from(blocks * BLOCK_OVERHEAD_BYTES));
    });
}

unsafe extern "C" fn allocate(bytes: c_int) -> *mut c_void {
    let Some(system) = SYSTEM.get().filter(|_| may_allocate(bytes)) else { return ptr::null_mut() };
    // SAFETY: SQLite calls this as it would call the system's function, and only a block is asked for its size.
    unsafe {
        let block = (system.allocate)(bytes);
        if !block.is_null() {
            charge((system.size)(block), 1);
        }
        block
    }
}

unsafe extern "C" fn reallocate(old: *mut c_void, bytes: c_int) -> *mut c_void {
    let Some(system) = SYSTEM.get() else { return ptr::null_mut() };
    // SAFETY: SQLite passes a live block, which the system's allocator has returned.
    unsafe {
        let before = (system.size)(old);
        let block = if may_allocate(bytes - before) { (system.reallocate)(old, bytes) } else { ptr::null_mut() };
        if !block.is_null() {
            charge((system.size)(block) - before, 0);
        }
        block
    }
}

unsafe extern "C" fn free(block: *mut c_void) {
    if let Some(system) = SYSTEM.get() {
        // SAFETY: SQLite passes a live block, which the system's allocator has returned.
        unsafe {
            charge(-(system.size)(block), -1);
            (system.free)(block);
        }
    }
}
