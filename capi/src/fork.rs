//! Fork safety. A forked child has its parent's memory but not its threads, so every handle created before
//! the fork is invalid in the child. Using one must neither hang nor touch anything that the parent still
//! uses.

use std::sync::atomic::{AtomicU32, Ordering};

use raftify_engine::{Error, ErrorCode, Result};

/// The process that created a handle.
pub(crate) struct Owner(u32);

impl Owner {
    pub(crate) fn here() -> Self {
        Owner(std::process::id())
    }

    pub(crate) fn is_here(&self) -> bool {
        self.0 == std::process::id()
    }

    pub(crate) fn check(&self) -> Result<()> {
        if self.is_here() {
            return Ok(());
        }
        Err(Error::not_done(
            ErrorCode::Forked,
            format!("this handle was created in process {}, before a fork; create a new one in this process", self.0),
        ))
    }
}

/// The last process that closed its inherited descriptors. It must not close them again, because their
/// numbers may have been reused for other files.
static CLOSED_IN: AtomicU32 = AtomicU32::new(0);

fn close_raw(descriptor: i32) {
    // SAFETY: this library opened the descriptor, and the parent had not closed it before the fork (a
    // descriptor is removed from the list before it is closed). Its owner in this process is an invalid
    // handle that is never dropped, so nothing else closes it.
    unsafe { rustix::io::close(descriptor) };
}

/// Closes the descriptors that a forked child has inherited. If the parent has used this library, call it
/// in the child right after fork() (`pthread_atfork`, Python's `os.register_at_fork`). It closes the
/// descriptors of queues, directory locks and all sockets. Without this call, ports stay bound and peer
/// connections stay open after the parent has closed them, until the child exits.
///
/// The call is not needed before an exec, because all of this library's descriptors are close-on-exec. A
/// second call has no effect.
///
/// The parent's handles are invalid in the child, with or without this call. Calls return
/// `RAFTIFY_ERR_FORKED`. Freeing a handle returns the same status and leaks the handle. No call waits for a
/// thread.
///
/// Threads: the thread that forked, which is the child's only thread. Blocks: no; waits for no lock.
///   Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub extern "C" fn raftify_after_fork_in_child() {
    let here = std::process::id();
    if CLOSED_IN.swap(here, Ordering::AcqRel) == here {
        return;
    }
    // Directory locks are POSIX record locks, which a forked child does not inherit. The parent keeps its
    // lock when the child closes its copy of the descriptor.
    for descriptor in raftify_engine::sys::descriptors::take_inherited() {
        close_raw(descriptor);
    }
}
