//! `raftify_repeat`: a command that a client proposes at intervals on the runtime's thread.

use std::time::Duration;

use bytes::Bytes;
use raftify_engine::client::{Repeat, Schedule};

use crate::client::{ClientHandle, OpenClient};
use crate::error::{ErrorObject, raftify_status};
use crate::pointer::{Handle, call, free, hand_out, invalid, place, slice, slice_mut};

/// A command that a client proposes at intervals, even while none of your threads can run. Use it to
/// renew a lease during a long garbage collection, or while an interpreter is locked.
pub struct RepeatHandle(());

impl Handle for RepeatHandle {
    const NAME: &'static str = "repeat";
    type Object = Repeat;
}

/// Starts to propose a command at intervals, until the handle or the client is freed, or the duration
/// is over. There is no COMPLETION. A repetition that fails is not reported, and the next one follows.
///
/// The command must be idempotent. It uses no session, so each repetition may be applied more than
/// once, and after commands that you submit later.
///
/// data: copied; may be NULL if len is 0.
/// delay_ms: the time until the first repetition.
/// interval_ms: the minimum time between the starts of two repetitions; at least 1.
/// duration_ms: the time from now after which nothing more is sent.
/// out: receives the handle on success; owned, free with raftify_repeat_free.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED. Since: 0.3.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_repeat_new(
    client: *mut ClientHandle,
    data: *const u8,
    len: usize,
    delay_ms: u64,
    interval_ms: u64,
    duration_ms: u64,
    out: *mut *mut RepeatHandle,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    let start = |open: &OpenClient| {
        // SAFETY: NULL or writable, and NULL or `len` bytes (preface of the header).
        let (out, data) = unsafe { (place(out, "out")?, slice(data, len, "data")?) };
        if interval_ms == 0 {
            return Err(invalid("interval_ms is 0; use 1 or more"));
        }
        let [delay, interval, duration] = [delay_ms, interval_ms, duration_ms].map(Duration::from_millis);
        *out = hand_out(open.client.repeat(Bytes::copy_from_slice(data), Schedule { delay, interval, duration })?);
        Ok(())
    };
    // SAFETY: each is NULL or as the preface of the header demands.
    unsafe { call(client, error, start) }
}

/// Reads the last repetition that is known to have been applied.
///
/// sent_after_ms: receives the time from raftify_repeat_new until that repetition was first sent,
///   rounded down, or -1 if there is none yet.
/// buffer, capacity: receives the start of the state machine's result; may be NULL if capacity is 0.
/// len: receives the length of the whole result, which may exceed capacity.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED. Since: 0.3.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_repeat_latest(
    repeat: *const RepeatHandle,
    sent_after_ms: *mut i64,
    buffer: *mut u8,
    capacity: usize,
    len: *mut usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    let read = |repeat: &Repeat| {
        // SAFETY: each is NULL or writable, `buffer` for `capacity` bytes (preface of the header).
        let (sent_after_ms, buffer, len) = unsafe {
            (place(sent_after_ms, "sent_after_ms")?, slice_mut(buffer, capacity, "buffer")?, place(len, "len")?)
        };
        (*sent_after_ms, *len) = (-1, 0);
        if let Some(latest) = repeat.latest() {
            *sent_after_ms = i64::try_from(latest.sent_after.as_millis()).unwrap_or(i64::MAX);
            *len = latest.result.len();
            buffer.iter_mut().zip(latest.result).for_each(|(to, byte)| *to = byte);
        }
        Ok(())
    };
    // SAFETY: each is NULL or as the preface of the header demands.
    unsafe { call(repeat, error, read) }
}

/// Stops the command and frees the handle; NULL is ignored. A repetition that was already sent may
/// still be applied. You can call this before or after you free the client.
///
/// Threads: any; not inside a callback. Blocks: no.
/// Returns: 0 on success. CLOSED if the handle was already freed. REENTRANT inside a callback; the call
///   has no effect. FORKED in a forked child; the handle is invalid. Since: 0.3.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_repeat_free(repeat: *mut RepeatHandle) -> raftify_status {
    // SAFETY: NULL or a live handle, given back once (preface of the header).
    unsafe { free(repeat, |_| Ok(())) }
}
