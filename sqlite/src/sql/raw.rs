//! Safe wrappers for SQLite's statements. rusqlite's own validate text, name errors and cache statements differently
//! from Python's `sqlite3`, whose behaviour clients rely on.

use std::borrow::Cow;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr;
use std::sync::Arc;

use rusqlite::ffi;

use super::error::{Error, Result};
use super::msgpack::Value;
use super::rules::Modules;
use super::syntax::skip_blanks;

/// A message can quote a value of any size, and is copied several times on its way to the client.
const MAX_MESSAGE_BYTES: usize = 256 << 10;

/// Converts a string from SQLite.
///
/// # Safety
/// `text` is NULL, or a NUL-terminated string that is valid for `'a`.
pub unsafe fn lossy<'a>(text: *const c_char) -> Option<Cow<'a, str>> {
    // SAFETY: guaranteed by the caller.
    (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) }.to_string_lossy())
}

/// Converts bytes from SQLite.
///
/// # Safety
/// `data` is NULL, or has `count` bytes that are valid for `'a`.
pub unsafe fn bytes<'a>(data: *const c_void, count: c_int) -> &'a [u8] {
    match usize::try_from(count) {
        // SAFETY: guaranteed by the caller.
        Ok(count) if !data.is_null() => unsafe { std::slice::from_raw_parts(data.cast(), count) },
        _ => &[],
    }
}

/// Converts a value from SQLite. It fails if SQLite has no memory to expand the value.
///
/// # Safety
/// `value` is not used by another thread, and stays valid and unchanged for `'a`.
pub unsafe fn value_of<'a>(value: *mut ffi::sqlite3_value) -> Result<Value<'a>> {
    // SAFETY: guaranteed by the caller. Each accessor is the one for the value's type, and precedes that for the size.
    let (value, is_lost) = unsafe {
        match ffi::sqlite3_value_type(value) {
            ffi::SQLITE_INTEGER => (Value::Integer(ffi::sqlite3_value_int64(value)), false),
            ffi::SQLITE_FLOAT => (Value::Real(ffi::sqlite3_value_double(value)), false),
            ffi::SQLITE_TEXT => {
                let data = ffi::sqlite3_value_text(value);
                (Value::Text(bytes(data.cast(), ffi::sqlite3_value_bytes(value))), data.is_null())
            }
            ffi::SQLITE_BLOB => {
                let is_empty = ffi::sqlite3_value_bytes(value) == 0;
                let data = ffi::sqlite3_value_blob(value);
                (Value::Blob(bytes(data, ffi::sqlite3_value_bytes(value))), data.is_null() && !is_empty)
            }
            _ => (Value::Null, false),
        }
    };
    if is_lost {
        return Err(Error::Sqlite(ffi::SQLITE_NOMEM, "out of memory".into()));
    }
    Ok(value)
}

/// A connection, which stays open for as long as any of its statements exists.
#[derive(Clone)]
pub struct Db(Arc<Owner>);

struct Owner {
    handle: *mut ffi::sqlite3,
    connection: rusqlite::Connection,
    /// Declared last, because the connection's authorizer uses it.
    modules: Modules,
}

// SAFETY: SQLite lets any thread use a connection and its statements, one thread at a time. All of them belong to one
// `Connection`, which is behind a mutex.
unsafe impl Send for Owner {}
// SAFETY: as above.
unsafe impl Sync for Owner {}

/// Defines methods that call a function of SQLite with only the handle.
macro_rules! getters {
    ($($name:ident: $type:ty = $function:ident;)*) => {$(
        pub fn $name(&self) -> $type {
            // SAFETY: the handle is live. The functions for statements also accept NULL.
            unsafe { ffi::$function(self.handle()) }
        }
    )*};
}

impl Db {
    pub fn new(connection: rusqlite::Connection) -> Self {
        // SAFETY: the handle is used only while the connection is open, and never to close it.
        Db(Arc::new(Owner { handle: unsafe { connection.handle() }, connection, modules: Modules::default() }))
    }

    pub fn connection(&self) -> &rusqlite::Connection {
        &self.0.connection
    }

    pub fn handle(&self) -> *mut ffi::sqlite3 {
        self.0.handle
    }

    pub fn modules(&self) -> &Modules {
        &self.0.modules
    }

    getters! {
        changes: i64 = sqlite3_changes64;
        total_changes: i64 = sqlite3_total_changes64;
        last_row_id: i64 = sqlite3_last_insert_rowid;
    }

    pub fn in_transaction(&self) -> bool {
        !self.connection().is_autocommit()
    }

    /// Returns whether anything is reading or writing the database, even without `BEGIN`.
    pub fn has_snapshot(&self) -> bool {
        // SAFETY: the handle is live, and a null name means all its databases.
        unsafe { ffi::sqlite3_txn_state(self.handle(), ptr::null()) != ffi::SQLITE_TXN_NONE }
    }

    /// Frees the cached pages that nothing is using.
    pub fn release_pages(&self) {
        // SAFETY: the handle is live.
        unsafe { ffi::sqlite3_db_release_memory(self.handle()) };
    }

    pub fn set_last_row_id(&self, row_id: i64) {
        // SAFETY: the handle is live.
        unsafe { ffi::sqlite3_set_last_insert_rowid(self.handle(), row_id) }
    }

    /// Has no effect in a transaction.
    pub fn set_foreign_keys(&self, enforced: bool) -> Result<()> {
        let (option, result) = (ffi::SQLITE_DBCONFIG_ENABLE_FKEY, ptr::null_mut::<c_int>());
        // SAFETY: this option takes an int, and a place for the result that may be NULL.
        self.check(unsafe { ffi::sqlite3_db_config(self.handle(), option, c_int::from(enforced), result) })
    }

    pub fn set_limit(&self, limit: c_int, value: u64) {
        // SAFETY: the handle is live.
        unsafe { ffi::sqlite3_limit(self.handle(), limit, c_int::try_from(value).unwrap_or(c_int::MAX)) };
    }

    /// Returns whether a name is that of a table with row ids. A table without them may use some of their names.
    pub fn has_row_ids(&self, table: &str) -> bool {
        let Ok(table) = CString::new(table) else { return false };
        [c"rowid", c"_rowid_", c"oid"].iter().all(|column| {
            let (text, flag) = (ptr::null_mut(), ptr::null_mut());
            let (db, main, table, column) = (self.handle(), c"main".as_ptr(), table.as_ptr(), column.as_ptr());
            // SAFETY: the strings are NUL-terminated, and the places for the results may be NULL.
            unsafe { ffi::sqlite3_table_column_metadata(db, main, table, column, text, text, flag, flag, flag) == 0 }
        })
    }

    pub fn check(&self, code: c_int) -> Result<()> {
        if code == ffi::SQLITE_OK {
            return Ok(());
        }
        // SAFETY: the handle is live. The message is never NULL, and is copied before the next call.
        let (extended, message) = unsafe {
            (ffi::sqlite3_extended_errcode(self.handle()), CStr::from_ptr(ffi::sqlite3_errmsg(self.handle())))
        };
        let message = message.to_bytes();
        let code = if extended & 0xff == code & 0xff { extended } else { code };
        Err(Error::Sqlite(code, String::from_utf8_lossy(message.get(..MAX_MESSAGE_BYTES).unwrap_or(message)).into()))
    }

    /// Prepares one statement, or nothing if the text is blank.
    pub fn prepare(&self, sql: &str) -> Result<Statement> {
        let Ok(text) = CString::new(sql) else { return Err(Error::programming("the query contains a null character")) };
        let mut statement = Statement { handle: ptr::null_mut(), db: self.clone() };
        let mut tail = text.as_ptr();
        // SAFETY: the text is NUL-terminated, and both places are writable.
        self.check(unsafe {
            ffi::sqlite3_prepare_v2(self.handle(), text.as_ptr(), -1, &raw mut statement.handle, &raw mut tail)
        })?;
        if sql.get(tail.addr().wrapping_sub(text.as_ptr().addr())..).is_none_or(|rest| !skip_blanks(rest).is_empty()) {
            return Err(Error::programming("You can only execute one statement at a time."));
        }
        Ok(statement)
    }

    /// Runs one statement, and returns whether it has found a row.
    pub fn execute(&self, sql: &str, parameters: &[Value<'_>]) -> Result<bool> {
        let mut statement = self.prepare(sql)?;
        for (index, value) in (1..).zip(parameters) {
            statement.bind(index, *value)?;
        }
        statement.execute()
    }
}

pub struct Statement {
    /// NULL for a blank statement.
    handle: *mut ffi::sqlite3_stmt,
    db: Db,
}

// SAFETY: see `Owner`.
unsafe impl Send for Statement {}

impl Drop for Statement {
    fn drop(&mut self) {
        // SAFETY: the handle is live or NULL, and is not used again.
        unsafe { ffi::sqlite3_finalize(self.handle) };
    }
}

impl Statement {
    fn handle(&self) -> *mut ffi::sqlite3_stmt {
        self.handle
    }

    getters! {
        parameter_count: c_int = sqlite3_bind_parameter_count;
        column_count: c_int = sqlite3_column_count;
        read_only_flag: c_int = sqlite3_stmt_readonly;
    }

    pub fn parameter_name(&self, index: c_int) -> Option<Cow<'_, str>> {
        // SAFETY: SQLite checks the handle and the index. The name lasts until the next step, which needs `&mut self`.
        unsafe { lossy(ffi::sqlite3_bind_parameter_name(self.handle, index)) }
    }

    pub fn column_name(&self, index: c_int) -> Cow<'_, str> {
        // SAFETY: as for `parameter_name`.
        unsafe { lossy(ffi::sqlite3_column_name(self.handle, index)) }.unwrap_or_default()
    }

    /// Returns the type in the definition of a result column, or nothing for an expression.
    pub fn declared_type(&self, index: c_int) -> Cow<'_, str> {
        // SAFETY: as for `parameter_name`.
        unsafe { lossy(ffi::sqlite3_column_decltype(self.handle, index)) }.unwrap_or_default()
    }

    /// Returns a column of the current row.
    pub fn column(&self, index: c_int) -> Result<Value<'_>> {
        // SAFETY: as for `parameter_name`. One thread uses the connection at a time, so the value needs no protection.
        unsafe { value_of(ffi::sqlite3_column_value(self.handle, index)) }
    }

    pub fn bind(&mut self, index: c_int, value: Value<'_>) -> Result<()> {
        let (handle, copy) = (self.handle, ffi::SQLITE_TRANSIENT());
        // SAFETY: SQLite checks the handle and the index, and copies the bytes.
        self.db.check(unsafe {
            match value {
                Value::Null => ffi::sqlite3_bind_null(handle, index),
                Value::Integer(number) => ffi::sqlite3_bind_int64(handle, index, number),
                Value::Real(number) => ffi::sqlite3_bind_double(handle, index, number),
                Value::Text(text) => {
                    let encoding = ffi::SQLITE_UTF8 as u8;
                    ffi::sqlite3_bind_text64(handle, index, text.as_ptr().cast(), text.len() as u64, copy, encoding)
                }
                Value::Blob(blob) => {
                    ffi::sqlite3_bind_blob64(handle, index, blob.as_ptr().cast(), blob.len() as u64, copy)
                }
            }
        })
    }

    /// Returns whether there is another row.
    pub fn step(&mut self) -> Result<bool> {
        if self.handle.is_null() {
            return Ok(false);
        }
        // SAFETY: the handle is live.
        match unsafe { ffi::sqlite3_step(self.handle) } {
            ffi::SQLITE_ROW => Ok(true),
            ffi::SQLITE_DONE => Ok(false),
            code => self.db.check(code).map(|()| false),
        }
    }

    /// Ends the run, and frees the parameters.
    pub fn reset(&mut self) {
        if !self.handle.is_null() {
            // SAFETY: the handle is live.
            unsafe {
                ffi::sqlite3_reset(self.handle);
                ffi::sqlite3_clear_bindings(self.handle);
            }
        }
    }

    /// Runs up to the first row, and returns whether there is one.
    pub fn execute(&mut self) -> Result<bool> {
        let result = self.step();
        self.reset();
        result
    }

    pub fn memory_bytes(&self) -> usize {
        if self.handle.is_null() {
            return 0;
        }
        // SAFETY: the handle is live.
        unsafe { ffi::sqlite3_stmt_status(self.handle, ffi::SQLITE_STMTSTATUS_MEMUSED, 0) as usize }
    }
}
