//! The rules for a forked child, which has the memory of its parent but not its threads. Every
//! handle that was made before the fork is dead in the child. Its use must neither hang nor touch
//! what the parent goes on using.

use std::sync::atomic::{AtomicU32, Ordering};

use raftify_engine::{Error, ErrorCode, Result};

/// The process in which a handle was made.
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

/// The last process that closed the descriptors it had inherited. That process must not close them
/// again: their numbers may already stand for other files there.
static CLOSED_IN: AtomicU32 = AtomicU32::new(0);

fn close_raw(descriptor: i32) {
    // SAFETY: this library opened the descriptor, and the parent had not closed it before the fork
    // (a descriptor is taken off the list before it is closed). Its owner in this process is a
    // handle that is dead here and never dropped, so that nobody else closes it.
    unsafe { rustix::io::close(descriptor) };
}

/// Closes the descriptors that a forked child has inherited. Call it in the child right after
/// fork(), when the parent had used this library (`pthread_atfork`, Python's
/// `os.register_at_fork`). The descriptors are those of queues, of the locks of directories, and of
/// every socket. Without this call a port stays taken, and a connection of a peer stays open, after
/// the parent has closed them, until the child ends.
///
/// The call is needless before an exec: every descriptor of this library is close-on-exec. A second
/// call has no effect.
///
/// Every handle of the parent is dead in the child, also without this call. Calls return
/// `RAFTIFY_ERR_FORKED`; a free returns it too, and leaks the handle. No call waits for a thread.
///
/// Threads: the one that forked, which is the only one of the child. Blocks: no; waits for no lock.
///   Errors: none. Since: ABI 1.
#[no_mangle]
pub extern "C" fn raftify_after_fork_in_child() {
    let here = std::process::id();
    if CLOSED_IN.swap(here, Ordering::AcqRel) == here {
        return;
    }
    // Locks of directories are POSIX record locks, which a forked child does not hold. When the
    // child closes its copy, the parent keeps its lock.
    for descriptor in raftify_engine::sys::descriptors::take_inherited() {
        close_raw(descriptor);
    }
}
