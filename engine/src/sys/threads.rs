//! Spawns all of the library's threads, except for state machine threads, which count as the application's.
//!
//! Signals belong to the application. Its signal handlers never run on the library's threads, and the library never
//! terminates the process through a signal's default action. For example, writing to a disconnected peer raises
//! `SIGPIPE` in the writing thread, which kills a C program by default. With the signal blocked, the write returns
//! an ordinary error instead.
//!
//! All threads keep the priority of the process. Commands can wait for any of them: for a repair's transfer, for the
//! entries or the snapshot that a majority needs, or for a host name.

use std::io;
use std::thread::{Builder, JoinHandle};

use nix::sys::signal::{SigSet, SigmaskHow, Signal};

/// The signals that stay unblocked: the one that profilers use, and those raised by a fault in the thread itself.
/// Blocking the latter would make the process die without a message.
const NOT_BLOCKED: [Signal; 8] = [
    Signal::SIGABRT,
    Signal::SIGBUS,
    Signal::SIGFPE,
    Signal::SIGILL,
    Signal::SIGPROF,
    Signal::SIGSEGV,
    Signal::SIGSYS,
    Signal::SIGTRAP,
];

/// A guard that blocks all signals except [`NOT_BLOCKED`] on this thread until it is dropped.
struct BlockedSignals(Option<SigSet>);

impl BlockedSignals {
    fn begin() -> Self {
        let mut blocked = SigSet::all();
        NOT_BLOCKED.into_iter().for_each(|signal| blocked.remove(signal));
        // This call can only fail on an invalid argument.
        BlockedSignals(blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK).ok())
    }
}

impl Drop for BlockedSignals {
    fn drop(&mut self) {
        if let BlockedSignals(Some(before)) = self {
            let _ = before.thread_set_mask();
        }
    }
}

/// Spawns a thread with signals blocked. Any threads that it spawns, including tokio's, inherit the same mask.
pub(crate) fn spawn<T: Send + 'static>(
    name: impl Into<String>,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    #[cfg(test)]
    super::faults::due(super::faults::Fault::Thread)?;
    // Block signals here so that the new thread inherits the mask. If it blocked them itself, a signal could arrive
    // first.
    let _held_back = BlockedSignals::begin();
    Builder::new().name(name.into()).spawn(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_left_to_the_programs_own_threads() {
        let before = SigSet::thread_get_mask().unwrap();
        let look = || SigSet::thread_get_mask().unwrap();
        let (own, inherited) =
            spawn("own", move || (look(), std::thread::spawn(look).join().unwrap())).unwrap().join().unwrap();
        for mask in [own, inherited] {
            for signal in
                [Signal::SIGPIPE, Signal::SIGINT, Signal::SIGTERM, Signal::SIGCHLD, Signal::SIGHUP, Signal::SIGUSR1]
            {
                assert!(mask.contains(signal), "{signal}");
            }
            for signal in NOT_BLOCKED {
                assert!(!mask.contains(signal), "{signal}");
            }
        }
        assert_eq!(SigSet::thread_get_mask().unwrap(), before, "whoever starts it keeps its own");
    }
}
