//! `raftify_runtime`: the thread that nodes and clients share.

use std::sync::Arc;
use std::time::Duration;

use raftify_engine::{Result, Runtime};

use crate::error::{ErrorObject, left_behind, raftify_status};
use crate::panic::catch;
use crate::pointer::{Handle, finish, free, hand_out, invalid, place};

/// How long a `*_free` function waits for threads to exit.
pub(crate) const JOIN: Duration = Duration::from_secs(2);

/// A thread that drives nodes and clients, and handles their network traffic. One runtime per process
/// is enough. Create more to spread nodes across CPU cores.
pub struct RuntimeHandle(());

impl Handle for RuntimeHandle {
    const NAME: &'static str = "runtime";
    /// Each node and client holds a reference for its lifetime, so the runtime cannot be freed while it
    /// is in use.
    type Object = Arc<Runtime>;

    fn in_use(runtime: &Arc<Runtime>) -> Result<()> {
        match Arc::strong_count(runtime).saturating_sub(1) {
            0 => Ok(()),
            users => Err(invalid(format!("{users} nodes or clients still use this runtime; free them before it"))),
        }
    }
}

/// Starts a runtime. It has one worker thread.
///
/// out: receives the runtime on success; owned, free with raftify_runtime_free.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, INTERNAL (out of threads or file descriptors).
///   Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_runtime_new(
    out: *mut *mut RuntimeHandle,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    let made = || -> Result<()> {
        // SAFETY: NULL or writable (preface of the header).
        let out = unsafe { place(out, "out") }?;
        *out = hand_out(Arc::new(Runtime::new()?));
        Ok(())
    };
    // SAFETY: `error` is NULL or writable (preface of the header).
    unsafe { finish(catch(made), error) }
}

/// Stops the runtime's thread and frees the runtime; NULL is ignored. Free all of its nodes and clients
/// first.
///
/// Threads: any. Blocks: until the thread exits, for at most 2 s.
/// Returns: 0 on success. CLOSED if the runtime was already freed. INVALID_ARGUMENT if a node or client
///   still uses it, or REENTRANT inside a callback; in both cases the call has no effect. TIMEOUT if the
///   thread did not exit; the thread is abandoned and the handle is invalid. FORKED in a forked child;
///   the handle is invalid. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_runtime_free(runtime: *mut RuntimeHandle) -> raftify_status {
    let end = |runtime: &Arc<Runtime>| {
        if runtime.shutdown(JOIN) {
            return Ok(());
        }
        Err(left_behind("the runtime's thread"))
    };
    // SAFETY: NULL or a live runtime, given back once (preface of the header).
    unsafe { free(runtime, end) }
}
