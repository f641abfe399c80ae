//! Loads the operator's native extensions into a connection, and explains the errors of a node that lacks one.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, OsStr, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rusqlite::ffi;

use super::error::{Error, Result};
use super::msgpack::Value;
use super::raw::{Db, lossy};
use super::syntax::module_of;

pub const LOAD_ADVICE: &str = "if an extension provides it, load that on every node, with `serve --sql --extension` or `SqliteStore(extensions=…)`";

/// The handle of each library, by the path that it was loaded from. A library is never unloaded, so all connections
/// use the same code, even after its file has been replaced.
static LIBRARIES: Mutex<BTreeMap<CString, usize>> = Mutex::new(BTreeMap::new());

fn libraries() -> MutexGuard<'static, BTreeMap<CString, usize>> {
    LIBRARIES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes SQLite use the handles of [`LIBRARIES`]. It must precede the registration of our VFSs, which copy the system's.
pub fn install_loader() {
    unsafe extern "C" fn open(_: *mut ffi::sqlite3_vfs, path: *const c_char) -> *mut c_void {
        // SAFETY: SQLite passes a NUL-terminated string.
        let path = unsafe { CStr::from_ptr(path) };
        libraries().get(path).map_or(ptr::null_mut(), |handle| *handle as *mut c_void)
    }
    extern "C" fn close(_: *mut ffi::sqlite3_vfs, _: *mut c_void) {}

    // SAFETY: SQLite returns NULL or a VFS that lives as long as the process. No other thread uses SQLite yet.
    if let Some(system) = unsafe { ffi::sqlite3_vfs_find(c"unix".as_ptr()).as_mut() } {
        system.xDlOpen = Some(open);
        system.xDlClose = Some(close);
    }
}

/// Runs an extension's entry point on a connection, and lets its users create tables with the modules that it adds.
pub fn load(db: &Db, path: &[u8]) -> Result<()> {
    let name = CString::new(path).map_err(|_| Error::operational("its path contains a null character"))?;
    {
        let mut libraries = libraries();
        if !libraries.contains_key(&name) {
            libraries.insert(name.clone(), open_library(path)? as usize);
        }
    }
    let (earlier, mut message) = (registered_modules(db)?, ptr::null_mut());
    // SAFETY: the handle is live, and the name is NUL-terminated. The option takes an int and a place that may be NULL,
    // and leaves the SQL function `load_extension` disabled. The message is NULL or ours to free.
    let failure = unsafe {
        let option = ffi::SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION;
        db.check(ffi::sqlite3_db_config(db.handle(), option, 1 as c_int, ptr::null_mut::<c_int>()))?;
        let code = ffi::sqlite3_load_extension(db.handle(), name.as_ptr(), ptr::null(), &raw mut message);
        let failure = (code != ffi::SQLITE_OK).then(|| lossy(message).unwrap_or("out of memory".into()).into_owned());
        ffi::sqlite3_free(message.cast());
        failure
    };
    if let Some(reason) = failure {
        return Err(Error::operational(reason));
    }
    db.modules().borrow_mut().extend(registered_modules(db)?.into_iter().filter(|module| !earlier.contains(module)));
    Ok(())
}

/// Returns the names of the functions that are neither built in nor deterministic.
pub fn volatile_functions(db: &Db) -> Result<Vec<String>> {
    let (mut functions, mut names) = (db.prepare("PRAGMA function_list")?, Vec::new());
    while functions.step()? {
        if let (Value::Text(name), Value::Integer(0), Value::Integer(flags)) =
            (functions.column(0)?, functions.column(1)?, functions.column(5)?)
            && flags & i64::from(ffi::SQLITE_DETERMINISTIC) == 0
        {
            names.push(String::from_utf8_lossy(name).to_ascii_lowercase());
        }
    }
    Ok(names)
}

fn first_column(db: &Db, sql: &str) -> Result<Vec<String>> {
    let (mut rows, mut texts) = (db.prepare(sql)?, Vec::new());
    while rows.step()? {
        if let Value::Text(text) = rows.column(0)? {
            texts.push(String::from_utf8_lossy(text).to_ascii_lowercase());
        }
    }
    Ok(texts)
}

fn registered_modules(db: &Db) -> Result<Vec<String>> {
    first_column(db, "PRAGMA module_list")
}

/// Adds advice to an error that a missing extension may have caused. A missing function is usually a typo, so its error
/// keeps SQLite's text unless the schema shows that this node lacks an extension.
pub fn with_advice(db: &Db, error: Error) -> Error {
    let lacks_module = || -> Result<bool> {
        let tables = first_column(db, "SELECT sql FROM sqlite_master WHERE type = 'table' AND rootpage = 0")?;
        let modules = registered_modules(db)?;
        Ok(tables.iter().any(|sql| !modules.contains(&module_of(sql))))
    };
    let Error::Sqlite(code, message) = &error else { return error };
    let needs_advice = match message.split_once(": ").map_or("", |(kind, _)| kind) {
        "no such module" | "no such tokenizer" | "unknown tokenizer" | "unknown function" => true,
        "no such function" | "no such collation sequence" => lacks_module().unwrap_or(false),
        _ => false,
    };
    if needs_advice {
        return Error::Sqlite(*code, format!("{message}; {LOAD_ADVICE}"));
    }
    error
}

/// Opens a library, whose suffix may be omitted as in SQLite.
///
/// An extension keeps the functions of its SQLite in the global variable `sqlite3_api`. If Python's SQLite shared that
/// variable, one of the two would be called with the other's connections. So this loads a private copy if it can.
fn open_library(path: &[u8]) -> Result<*mut c_void> {
    let with_suffix = [path, std::env::consts::DLL_SUFFIX.as_bytes()].concat();
    let as_path = |bytes| Path::new(OsStr::from_bytes(bytes));
    let path = [as_path(&with_suffix), as_path(path)].into_iter().rfind(|one| one.is_file()).unwrap_or(as_path(path));
    // This reports why the file cannot be loaded, and finds the libraries that it needs relative to its real path.
    let original = dlopen(path, 0)?;
    // SAFETY: the name is NUL-terminated.
    let is_shared = unsafe { !libc::dlsym(libc::RTLD_DEFAULT, c"sqlite3_api".as_ptr()).is_null() };
    match private_copy(path, is_shared) {
        Some(copy) => {
            // SAFETY: the handle is live, and nothing has been looked up through it.
            unsafe { libc::dlclose(original) };
            Ok(copy)
        }
        None if is_shared => Err(Error::operational(
            "another copy of SQLite in this process has loaded an extension, and the two cannot be kept apart on this \
             system",
        )),
        None => Ok(original),
    }
}

fn dlopen(path: &Path, flags: c_int) -> Result<*mut c_void> {
    let path = CString::new(path.as_os_str().as_bytes()).unwrap_or_default();
    // SAFETY: the path is NUL-terminated, and the operator vouches for the library. The reason is copied immediately.
    unsafe {
        let handle = libc::dlopen(path.as_ptr(), libc::RTLD_NOW | libc::RTLD_LOCAL | flags);
        if handle.is_null() {
            return Err(Error::operational(lossy(libc::dlerror()).unwrap_or_default()));
        }
        Ok(handle)
    }
}

/// With `is_shared`, the process already has a global `sqlite3_api`, and the copy must prefer its own.
#[cfg(target_os = "linux")]
fn private_copy(path: &Path, is_shared: bool) -> Option<*mut c_void> {
    use std::fs::File;
    use std::os::fd::AsRawFd;

    #[cfg(target_env = "gnu")]
    let flags = if is_shared { libc::RTLD_DEEPBIND } else { 0 };
    #[cfg(not(target_env = "gnu"))]
    let flags = (!is_shared).then_some(0)?;
    let mut copy = File::from(rustix::fs::memfd_create(path.file_name()?, rustix::fs::MemfdFlags::CLOEXEC).ok()?);
    std::io::copy(&mut File::open(path).ok()?, &mut copy).ok()?;
    let handle = dlopen(Path::new(&format!("/proc/self/fd/{}", copy.as_raw_fd())), flags).ok()?;
    std::mem::forget(copy); // the loader would take another file with this descriptor for the same library
    Some(handle)
}

#[cfg(not(target_os = "linux"))]
fn private_copy(_: &Path, _: bool) -> Option<*mut c_void> {
    None
}
