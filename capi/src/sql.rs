//! The bundled SQLite. Its functions are declared in `capi/raftify_sql.h`, and are not part of the public ABI.

use std::ptr;

use crate::pointer::slice;

#[repr(C)]
pub struct SqlBytes {
    data: *const u8,
    len: usize,
}

type SqlCallback = unsafe extern "C" fn(*const u8, usize, *mut SqlBytes);

#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_sql_call(
    request: *const u8,
    len: usize,
    callback: Option<SqlCallback>,
    reply: *mut SqlBytes,
) -> i32 {
    // SAFETY: the pointers are NULL, or valid for the call.
    let (Ok(request), Some(reply)) = (unsafe { slice(request, len, "request") }, unsafe { reply.as_mut() }) else {
        return -1;
    };
    let call_back = |request: &[u8]| {
        let mut answer = SqlBytes { data: ptr::null(), len: 0 };
        // SAFETY: the callback leaves the answer empty, or keeps it valid until it is called again.
        unsafe {
            if let Some(callback) = callback {
                callback(request.as_ptr(), request.len(), &raw mut answer);
            }
            slice(answer.data, answer.len, "reply").unwrap_or_default().to_vec()
        }
    };
    let result = raftify_sqlite::sql::serve(request, &call_back);
    let status = i32::from(result.is_err());
    let bytes = Box::leak(result.unwrap_or_else(|failure| failure).into_boxed_slice());
    *reply = SqlBytes { len: bytes.len(), data: bytes.as_mut_ptr() };
    status
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_sql_free(reply: *mut SqlBytes) {
    // SAFETY: the pointer is NULL, or valid for the call.
    let Some(reply) = (unsafe { reply.as_mut() }).filter(|reply| !reply.data.is_null()) else { return };
    let data = std::mem::replace(&mut reply.data, ptr::null()).cast_mut();
    // SAFETY: `raftify_sql_call` has leaked this box, and the reply no longer refers to it.
    drop(unsafe { Box::from_raw(ptr::slice_from_raw_parts_mut(data, reply.len)) });
}
