//! SQL functions: `REGEXP`, `total_changes()`, and user-defined functions in Python.

use std::ffi::{CString, c_int, c_void};
use std::ptr;
use std::sync::atomic::{AtomicU64, Ordering};

use rusqlite::ffi::{self, sqlite3_context as Context, sqlite3_value};

use super::call::{Call, unlimited, with_current};
use super::error::{Error, Result, Stop, catch};
use super::msgpack::{Decoder, Encode, Value};
use super::raw::{Db, bytes, value_of};
use super::regexp::regexp;

type Function = unsafe extern "C" fn(*mut Context, c_int, *mut *mut sqlite3_value);
type Finisher = unsafe extern "C" fn(*mut Context);

/// The number of the last instance of an aggregate.
static INSTANCES: AtomicU64 = AtomicU64::new(0);

/// A user's function, aggregate, window function or collation.
pub struct Definition<'a> {
    pub kind: &'a str,
    pub name: &'a str,
    pub arguments: i64,
    pub is_deterministic: bool,
    /// The number by which Python knows it. None removes it.
    pub number: Option<u64>,
}

impl Definition<'_> {
    pub fn register(&self, db: &Db) -> Result<()> {
        let Ok(name) = CString::new(self.name) else { return Err(Error::programming("its name has a null character")) };
        let (handle, name, count) = (db.handle(), name.as_ptr(), c_int::try_from(self.arguments).unwrap_or(c_int::MAX));
        let data = ptr::without_provenance_mut(self.number.unwrap_or_default() as usize);
        let flags = ffi::SQLITE_UTF8 | if self.is_deterministic { ffi::SQLITE_DETERMINISTIC } else { 0 };
        // SAFETY: the name is NUL-terminated, and the callbacks use `data` only as a number.
        let code = unsafe {
            match (self.kind, self.number) {
                ("collation", number) => {
                    let compare = number.and(Some(compare as _));
                    ffi::sqlite3_create_collation_v2(handle, name, ffi::SQLITE_UTF8, data, compare, None)
                }
                ("function", _) | (_, None) => {
                    let function = self.number.and(Some(scalar as Function));
                    ffi::sqlite3_create_function_v2(handle, name, count, flags, data, function, None, None, None)
                }
                (kind, _) => {
                    let is_window = kind == "window";
                    let (step, finalize) = (Some(step as Function), Some(finalize as Finisher));
                    let (value, inverse) = (is_window.then_some(value as _), is_window.then_some(inverse as _));
                    ffi::sqlite3_create_window_function(
                        handle, name, count, flags, data, step, finalize, value, inverse, None,
                    )
                }
            }
        };
        match code {
            ffi::SQLITE_MISUSE => Err(Error::programming("its name or its number of arguments is invalid")),
            _ => db.check(code),
        }
    }
}

fn define(db: &Db, name: &std::ffi::CStr, count: c_int, flags: c_int, function: Function) -> Result<()> {
    let (flags, data) = (flags | ffi::SQLITE_UTF8 | ffi::SQLITE_INNOCUOUS, ptr::null_mut());
    // SAFETY: the name is NUL-terminated, and the function needs no data.
    db.check(unsafe {
        ffi::sqlite3_create_function_v2(
            db.handle(),
            name.as_ptr(),
            count,
            flags,
            data,
            Some(function),
            None,
            None,
            None,
        )
    })
}

pub fn define_regexp(db: &Db) -> Result<()> {
    unsafe extern "C" fn function(context: *mut Context, count: c_int, values: *mut *mut sqlite3_value) {
        // SAFETY: these are SQLite's arguments.
        unsafe {
            evaluate(context, count, values, |call, arguments| {
                let &[pattern, value] = arguments else { return Ok(()) };
                set_result(
                    context,
                    regexp(call, pattern, value)?.map_or(Value::Null, |found| Value::Integer(found.into())),
                );
                Ok(())
            });
        }
    }
    define(db, c"regexp", 2, ffi::SQLITE_DETERMINISTIC, function)
}

/// Makes `total_changes()` continue from the caller's own count, so that it says nothing about other callers.
pub fn define_total_changes(db: &Db) -> Result<()> {
    unsafe extern "C" fn function(context: *mut Context, _: c_int, _: *mut *mut sqlite3_value) {
        let earlier = with_current(|call| call.earlier_changes.get()).unwrap_or_default();
        // SAFETY: the context is live.
        unsafe {
            let total = ffi::sqlite3_total_changes64(ffi::sqlite3_context_db_handle(context));
            ffi::sqlite3_result_int64(context, total.wrapping_sub(earlier));
        }
    }
    define(db, c"total_changes", 0, 0, function)
}

/// Runs the body of a function, and reports its error or panic to SQLite.
///
/// # Safety
/// The first three arguments come from a running SQL function.
unsafe fn evaluate(
    context: *mut Context,
    count: c_int,
    values: *mut *mut sqlite3_value,
    body: impl FnOnce(&Call<'_>, &[Value<'_>]) -> Result<()>,
) {
    let error = with_current(|call| {
        // SAFETY: there are `count` values, which last until the function returns.
        let arguments = (0..count as usize).map(|index| unsafe { value_of(*values.add(index)) });
        catch(|| body(call, &arguments.collect::<Result<Vec<_>>>()?)).err().map(|error| match error {
            Error::Sqlite(_, message) => message,
            Error::Stopped(reason) => {
                call.stop(reason);
                "interrupted".into()
            }
            other => {
                call.refuse(other);
                "rejected".into()
            }
        })
    });
    if let Some(message) = error.flatten() {
        // SAFETY: the context is live, and SQLite copies the message.
        unsafe { ffi::sqlite3_result_error(context, message.as_ptr().cast(), message.len().min(4096) as c_int) };
    }
}

/// # Safety
/// The context is that of a running SQL function.
unsafe fn set_result(context: *mut Context, value: Value<'_>) {
    let (copy, encoding) = (ffi::SQLITE_TRANSIENT(), ffi::SQLITE_UTF8 as u8);
    // SAFETY: the context is live, and SQLite copies the bytes.
    unsafe {
        match value {
            Value::Null => ffi::sqlite3_result_null(context),
            Value::Integer(number) => ffi::sqlite3_result_int64(context, number),
            Value::Real(number) => ffi::sqlite3_result_double(context, number),
            Value::Text(text) => {
                ffi::sqlite3_result_text64(context, text.as_ptr().cast(), text.len() as u64, copy, encoding);
            }
            Value::Blob(blob) => ffi::sqlite3_result_blob64(context, blob.as_ptr().cast(), blob.len() as u64, copy),
        }
    }
}

/// Calls `_invoke` in `functions.py`, and passes its result to `finish`.
fn invoke(
    call: &Call<'_>,
    (method, number, instance): (&str, usize, u64),
    arguments: &[Value<'_>],
    finish: impl FnOnce(Value<'_>),
) -> Result<()> {
    // The request has one copy of each argument. Python's takes up to four bytes for each byte of text.
    let copies = arguments.iter().map(|argument| match argument {
        Value::Text(text) if !text.is_ascii() => 5 * text.len(),
        Value::Text(data) | Value::Blob(data) => 2 * data.len(),
        _ => 0,
    });
    let copies = copies.sum();
    call.charge(copies)?;
    let mut request = Vec::new();
    request.array(4).text(method).unsigned(number as u64).unsigned(instance).array(arguments.len());
    arguments.iter().fold(&mut request, |request, argument| request.value(*argument));
    let reply = unlimited(|| (call.callback)(&request));
    drop(request);
    call.refund(copies);
    let mut reply = Decoder(&reply);
    let reason = match reply.array().and_then(|_| reply.boolean()) {
        Ok(true) => return reply.value().map(finish),
        Ok(false) => reply.text()?,
        Err(_) => "it was interrupted",
    };
    let message = match method {
        "call" => format!("user-defined function raised exception: {reason}"),
        "compare" => format!("user-defined collation raised exception: {reason}"),
        _ => format!("user-defined aggregate's '{method}' method raised error: {reason}"),
    };
    Err(Error::Sqlite(ffi::SQLITE_ERROR, message))
}

/// # Safety
/// As for `evaluate`.
unsafe fn call_method(method: &str, context: *mut Context, count: c_int, values: *mut *mut sqlite3_value) {
    // SAFETY: guaranteed by the caller. The aggregate's context is NULL, or zeroed and aligned memory of the given size.
    unsafe {
        evaluate(context, count, values, |call, arguments| {
            // `finalize` also frees the instance, so it runs even after an error.
            if method != "finalize" {
                call.need_thread_if(true)?;
                call.check()?;
            }
            let mut instance = 0;
            if method != "call" {
                let size = if method == "finalize" { 0 } else { size_of::<u64>() as c_int };
                let Some(slot) = ffi::sqlite3_aggregate_context(context, size).cast::<u64>().as_mut() else {
                    return if size == 0 { Ok(()) } else { Err(Error::Stopped(Stop::Memory)) };
                };
                if *slot == 0 {
                    *slot = INSTANCES.fetch_add(1, Ordering::Relaxed) + 1;
                }
                instance = *slot;
            }
            let target = (method, ffi::sqlite3_user_data(context).addr(), instance);
            invoke(call, target, arguments, |result| set_result(context, result))
        });
    }
}

unsafe extern "C" fn scalar(context: *mut Context, count: c_int, values: *mut *mut sqlite3_value) {
    // SAFETY: these are SQLite's arguments.
    unsafe { call_method("call", context, count, values) }
}

unsafe extern "C" fn step(context: *mut Context, count: c_int, values: *mut *mut sqlite3_value) {
    // SAFETY: these are SQLite's arguments.
    unsafe { call_method("step", context, count, values) }
}

unsafe extern "C" fn inverse(context: *mut Context, count: c_int, values: *mut *mut sqlite3_value) {
    // SAFETY: these are SQLite's arguments.
    unsafe { call_method("inverse", context, count, values) }
}

unsafe extern "C" fn value(context: *mut Context) {
    // SAFETY: this is SQLite's context, and there are no values.
    unsafe { call_method("value", context, 0, ptr::null_mut()) }
}

unsafe extern "C" fn finalize(context: *mut Context) {
    // SAFETY: this is SQLite's context, and there are no values.
    unsafe { call_method("finalize", context, 0, ptr::null_mut()) }
}

/// A comparison cannot fail, and a wrong one would corrupt an index. So a failure stops the call, which rolls back.
unsafe extern "C" fn compare(
    number: *mut c_void,
    left_count: c_int,
    left: *const c_void,
    right_count: c_int,
    right: *const c_void,
) -> c_int {
    // SAFETY: SQLite passes two strings with their sizes.
    let texts = unsafe { [Value::Text(bytes(left, left_count)), Value::Text(bytes(right, right_count))] };
    let mut order = 0;
    with_current(|call| {
        let result = catch(|| {
            call.need_thread_if(true)?;
            call.check()?;
            invoke(call, ("compare", number.addr(), 0), &texts, |result| {
                order = if let Value::Integer(number) = result { number.signum() as c_int } else { 0 };
            })
        });
        match result {
            Ok(()) => {}
            Err(Error::Stopped(reason)) => call.stop(reason),
            Err(error) => {
                call.refuse(error);
                call.stop(Stop::Collation);
            }
        }
    });
    order
}
