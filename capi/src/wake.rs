//! The signals that tell a queue's owner that the queue is no longer empty.

use std::ffi::c_void;
use std::os::fd::{AsRawFd, OwnedFd};

use raftify_engine::sys::descriptors::Inherited;
use raftify_engine::{Error, ErrorCode, Result};
use rustix::io::Errno;

use crate::panic::CallbackScope;

/// Tells the owner of a queue that there are records. See raftify_queue_new.
pub type WakeFn = Option<unsafe extern "C" fn(user_data: *mut c_void)>;
/// Frees the application's `user_data` after its last use.
pub type DestroyFn = Option<unsafe extern "C" fn(user_data: *mut c_void)>;

/// The application's `user_data` and its `destroy` function, which runs exactly once on every path.
pub(crate) struct UserData {
    pub(crate) pointer: *mut c_void,
    destroy: DestroyFn,
}

// SAFETY: this library never dereferences the pointer, and only passes it to the caller's functions. The
// header requires those to be callable from any thread.
unsafe impl Send for UserData {}
// SAFETY: as above.
unsafe impl Sync for UserData {}

impl UserData {
    pub(crate) fn new(pointer: *mut c_void, destroy: DestroyFn) -> Self {
        UserData { pointer, destroy }
    }
}

impl Drop for UserData {
    fn drop(&mut self) {
        if let Some(destroy) = self.destroy.take() {
            let _scope = CallbackScope::enter();
            // SAFETY: the caller's function with the caller's pointer, called once, after all other uses of
            // the pointer.
            unsafe { destroy(self.pointer) };
        }
    }
}

pub(crate) enum Wake {
    /// No signal other than the condition variable of `raftify_queue_wait`.
    None,
    Descriptor(Descriptor),
    Callback(unsafe extern "C" fn(user_data: *mut c_void)),
}

/// A descriptor that is readable while it is set. It is set and reset only under the queue's lock.
pub(crate) struct Descriptor {
    /// Declared first so that it is dropped first: the descriptors must be removed from the list for forked
    /// children before they are closed.
    _inherited: Vec<Inherited>,
    read: OwnedFd,
    /// None if one descriptor serves as both ends (eventfd).
    write: Option<OwnedFd>,
}

impl Descriptor {
    pub(crate) fn new() -> Result<Self> {
        Self::open().map_err(|e| {
            Error::not_done(ErrorCode::Internal, format!("cannot create the queue's wake-up descriptor: {e}"))
        })
    }

    fn of(read: OwnedFd, write: Option<OwnedFd>) -> Self {
        let ends = [Some(&read), write.as_ref()].into_iter().flatten();
        Descriptor { _inherited: ends.map(Inherited::note).collect(), read, write }
    }

    #[cfg(any(target_os = "linux", target_os = "android"))]
    fn open() -> Result<Self, Errno> {
        use rustix::event::{EventfdFlags, eventfd};
        Ok(Self::of(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?, None))
    }

    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    fn open() -> Result<Self, Errno> {
        Self::open_pipe()
    }

    #[cfg(any(test, not(any(target_os = "linux", target_os = "android"))))]
    fn open_pipe() -> Result<Self, Errno> {
        use rustix::fs::{OFlags, fcntl_setfl};
        use rustix::io::{FdFlags, fcntl_setfd};
        let (read, write) = rustix::pipe::pipe()?;
        for end in [&read, &write] {
            fcntl_setfd(end, FdFlags::CLOEXEC)?;
            fcntl_setfl(end, OFlags::NONBLOCK)?;
        }
        Ok(Self::of(read, Some(write)))
    }

    pub(crate) fn number(&self) -> i32 {
        self.read.as_raw_fd()
    }

    /// Makes the descriptor readable. If the pipe or counter is full, it is already readable.
    pub(crate) fn set(&self) {
        let end = self.write.as_ref().unwrap_or(&self.read);
        while rustix::io::write(end, &1u64.to_ne_bytes()) == Err(Errno::INTR) {}
    }

    /// Makes the descriptor unreadable by consuming all pending signals.
    pub(crate) fn reset(&self) {
        let mut bytes = [0; 64];
        loop {
            match rustix::io::read(&self.read, &mut bytes) {
                Err(Errno::INTR) => {}
                // A single read empties an eventfd. A pipe may hold more.
                Ok(n) if n == bytes.len() => {}
                _ => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    fn readable(descriptor: &Descriptor) -> bool {
        let mut polled = [PollFd::new(&descriptor.read, PollFlags::IN)];
        poll(&mut polled, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).unwrap() == 1
    }

    #[test]
    fn a_descriptor_is_readable_from_set_to_reset() {
        for descriptor in [Descriptor::open().unwrap(), Descriptor::open_pipe().unwrap()] {
            assert!(!readable(&descriptor));
            for times in [1, 2, 100] {
                for _ in 0..times {
                    descriptor.set();
                }
                assert!(readable(&descriptor));
                descriptor.reset();
                assert!(!readable(&descriptor));
            }
            descriptor.reset();
        }
    }
}
