//! Argument validation: converts a pointer and a length into a reference, or into an error that names the
//! argument. `address_of` converts the other way.
//!
//! All `unsafe` functions here share one contract, which the preface of the header imposes on callers. A
//! non-NULL pointer is aligned and points to the stated number of initialised values, and nothing writes to
//! them during the call. A handle was created by this library, and is either live or freed recently enough
//! to be recognised.

use std::ffi::c_char;
use std::sync::Arc;
use std::time::Duration;

use raftify_engine::request::Timeout;
use raftify_engine::{Error, ErrorCode, Result};
use serde_json::Value;

use crate::error::{ErrorObject, c_text};
use crate::handle_cell::HandleCell;
use crate::panic::{catch, refuse_in_callback};

pub(crate) fn invalid(message: impl Into<String>) -> Error {
    Error::not_done(ErrorCode::InvalidArgument, message)
}

pub(crate) fn null(name: &str) -> Error {
    invalid(format!("{name} is NULL"))
}

/// The type of an opaque pointer held by foreign code. It points to the cell that holds the object
/// ([`HandleCell`]).
pub(crate) trait Handle {
    const NAME: &'static str;
    type Object: Send + Sync + 'static;
    /// Closes the object after one of its calls has panicked, so that its state is not used again.
    fn poison(_object: &Self::Object) {}
    /// Returns an error with the reason if the object cannot be freed yet.
    fn in_use(_object: &Self::Object) -> Result<()> {
        Ok(())
    }
}

/// Creates a handle for an object.
pub(crate) fn hand_out<H: Handle>(object: H::Object) -> *mut H {
    HandleCell::hand_out(H::NAME, object).cast()
}

/// Returns the object behind an opaque pointer. Rejects NULL, and a handle that has the wrong type, was
/// freed, or belongs to another process.
pub(crate) unsafe fn live<H: Handle>(handle: *const H) -> Result<Arc<H::Object>> {
    if handle.is_null() {
        return Err(null(H::NAME));
    }
    // SAFETY: not NULL, so it is a handle that this library created (module docs).
    unsafe { HandleCell::get(handle.cast(), H::NAME) }
}

/// Runs the body of a call on a handle, and reports the result as a status and an error object. Every ABI
/// function of that kind uses it.
pub(crate) unsafe fn call<H: Handle>(
    handle: *const H,
    error: *mut *mut ErrorObject,
    body: impl FnOnce(&H::Object) -> Result<()>,
) -> i32 {
    // SAFETY: guaranteed by this function's caller (module docs).
    let result = unsafe { live(handle) }.and_then(|object| {
        catch(|| body(&object)).inspect_err(|failure| {
            if failure.code == ErrorCode::Internal {
                let _ = catch(|| {
                    H::poison(&object);
                    Ok(())
                });
            }
        })
    });
    // SAFETY: NULL or writable (module docs).
    unsafe { finish(result, error) }
}

/// Frees a handle whose object must be shut down first. Once `end` has been called, the handle is invalid,
/// even if `end` fails.
pub(crate) unsafe fn free<H: Handle>(handle: *mut H, end: impl FnOnce(&H::Object) -> Result<()>) -> i32 {
    let freed = || -> Result<()> {
        if handle.is_null() {
            return Ok(());
        }
        // SAFETY: guaranteed by this function's caller (module docs).
        let object = unsafe { live(handle) }?;
        refuse_in_callback(&format!("raftify_{}_free", H::NAME))?;
        H::in_use(&object)?;
        // SAFETY: `live` has obtained the object from this cell.
        if !unsafe { HandleCell::<H::Object>::retire(handle.cast()) } {
            let text = format!("another thread is freeing this {}", H::NAME);
            return Err(Error::not_done(ErrorCode::Closed, text));
        }
        end(&object)
    };
    // SAFETY: there is no error slot, and NULL is allowed for it.
    unsafe { finish(catch(freed), std::ptr::null_mut()) }
}

/// Converts a result into a status, and creates an error object if the caller asked for one.
pub(crate) unsafe fn finish(result: Result<()>, error: *mut *mut ErrorObject) -> i32 {
    match result {
        Ok(()) => 0,
        Err(failure) => {
            let code = failure.code as i32;
            // SAFETY: NULL or writable (module docs).
            if let Some(slot) = unsafe { error.as_mut() } {
                *slot = Box::into_raw(Box::new(ErrorObject::new(&failure)));
            }
            code
        }
    }
}

/// Returns the `count` values at `pointer`. NULL is allowed only for a count of 0.
pub(crate) unsafe fn slice<'a, T>(pointer: *const T, count: usize, name: &str) -> Result<&'a [T]> {
    if count == 0 {
        return Ok(&[]);
    }
    if pointer.is_null() {
        return Err(invalid(format!("{name} is NULL, but its length is {count}")));
    }
    if count.checked_mul(size_of::<T>().max(1)).is_none_or(|bytes| isize::try_from(bytes).is_err()) {
        return Err(invalid(format!("{name} cannot have a length of {count}")));
    }
    // SAFETY: not NULL, and the size does not overflow. The module's contract covers the rest.
    Ok(unsafe { std::slice::from_raw_parts(pointer, count) })
}

/// Returns the address under which foreign code gets these values.
///
/// An empty slice may have a made-up address such as 1. Go aborts the program if it finds one in a pointer, so every
/// empty slice gets the address of a static instead. NULL would not do: C does not allow it in `memcpy`.
pub(crate) fn address_of<T>(values: &[T]) -> *const T {
    static NOTHING: u64 = 0;
    const { assert!(align_of::<T>() <= align_of::<u64>()) };

    if values.is_empty() {
        return (&raw const NOTHING).cast();
    }
    values.as_ptr()
}

pub(crate) unsafe fn slice_mut<'a, T>(pointer: *mut T, count: usize, name: &str) -> Result<&'a mut [T]> {
    // SAFETY: guaranteed by this function's caller (module docs).
    unsafe { slice(pointer.cast_const(), count, name) }?;
    if count == 0 {
        return Ok(&mut []);
    }
    // SAFETY: checked above. The module's contract requires the values to be writable and not shared.
    Ok(unsafe { std::slice::from_raw_parts_mut(pointer, count) })
}

pub(crate) unsafe fn text<'a>(pointer: *const c_char, len: usize, name: &str) -> Result<&'a str> {
    // SAFETY: guaranteed by this function's caller (module docs).
    let bytes = unsafe { slice(pointer.cast::<u8>(), len, name) }?;
    std::str::from_utf8(bytes).map_err(|e| invalid(format!("{name} is not valid UTF-8 at byte {}", e.valid_up_to())))
}

/// Returns a human-readable message, with invalid UTF-8 replaced. Reporting a failure must not itself fail
/// because of the message's encoding.
pub(crate) unsafe fn words(pointer: *const c_char, len: usize, name: &str) -> Result<String> {
    // SAFETY: guaranteed by this function's caller (module docs).
    let bytes = unsafe { slice(pointer.cast::<u8>(), len, name) }?;
    Ok(String::from_utf8_lossy(bytes).into_owned())
}

/// Returns an out parameter as a reference. Functions check it before they do anything else.
pub(crate) unsafe fn place<'a, T: ?Sized>(pointer: *mut T, name: &str) -> Result<&'a mut T> {
    // SAFETY: NULL, or aligned, writable and not shared (module docs).
    unsafe { pointer.as_mut() }.ok_or_else(|| null(name))
}

/// Returns the JSON from `make` as a string that the application must free. The out parameter is checked
/// before any work is done.
pub(crate) unsafe fn hand_out_json(
    out: *mut *mut c_char,
    len: *mut usize,
    make: impl FnOnce() -> Result<Value>,
) -> Result<()> {
    // SAFETY: guaranteed by this function's caller (module docs).
    unsafe { hand_out_text(out, len, || Ok(make()?.to_string())) }
}

/// Like [`hand_out_json`], for any text.
pub(crate) unsafe fn hand_out_text(
    out: *mut *mut c_char,
    len: *mut usize,
    make: impl FnOnce() -> Result<String>,
) -> Result<()> {
    // SAFETY: guaranteed by this function's caller (module docs).
    let out = unsafe { place(out, "out") }?;
    let text = c_text(&make()?);
    // SAFETY: NULL or writable (module docs).
    if let Some(len) = unsafe { len.as_mut() } {
        *len = text.as_bytes().len();
    }
    *out = text.into_raw();
    Ok(())
}

/// Parses a timeout: `RAFTIFY_TIMEOUT_NONE`, `RAFTIFY_TIMEOUT_DEFAULT`, or milliseconds.
pub(crate) fn timeout(timeout_ms: i64) -> Result<Timeout> {
    match timeout_ms {
        crate::RAFTIFY_TIMEOUT_NONE => Ok(Timeout::None),
        crate::RAFTIFY_TIMEOUT_DEFAULT => Ok(Timeout::Default),
        ms => u64::try_from(ms)
            .map(|ms| Timeout::After(Duration::from_millis(ms)))
            .map_err(|_| invalid(format!("timeout_ms is {ms}; use 0 or more, -1 for none, -2 for the default"))),
    }
}

/// The first token of the upper half, which is reserved for the library. Token 0 is reserved too, for node
/// startup.
const FIRST_TOKEN_OF_OURS: u64 = 1 << 63;

pub(crate) fn token(token: u64) -> Result<u64> {
    match token {
        0 => Err(invalid("token 0 is reserved; use any number from 1 to 2^63 - 1")),
        FIRST_TOKEN_OF_OURS.. => Err(invalid(format!("token is {token}; use any number from 1 to 2^63 - 1"))),
        token => Ok(token),
    }
}
