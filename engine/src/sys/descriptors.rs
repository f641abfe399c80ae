//! File descriptor helpers: retrying when descriptors run out, and tracking the ones that a forked child must
//! close.
//!
//! Close-on-exec does not help if the child never execs. A descriptor that stays open in the child outlives the
//! parent's close, so a port stays bound and a peer never sees its stream end. This module only keeps the list. The
//! closing is done elsewhere, with raw system calls, and only in the forked child.
//!
//! Invariants: the list is lock-free, because a thread holding a lock during the fork would not exist in the child
//! to release it. A descriptor is unregistered before it is closed, so that the child never closes a number that
//! has been reused for another file.

use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::error::is_out_of_descriptors;

const WORD_BITS: usize = 64;

/// One bit for each descriptor number up to Linux's default maximum. Higher ones merely stay open in children.
static OPEN: [AtomicU64; 16_384] = [const { AtomicU64::new(0) }; 16_384];

fn bit_of(descriptor: RawFd) -> Option<(&'static AtomicU64, u64)> {
    let number = usize::try_from(descriptor).ok()?;
    Some((OPEN.get(number / WORD_BITS)?, 1 << (number % WORD_BITS)))
}

/// A guard that keeps a descriptor registered until it is dropped. In a struct, declare it before the descriptor so
/// that it is dropped first.
#[derive(Debug)]
pub struct Inherited(RawFd);

impl Inherited {
    pub fn note(descriptor: &impl AsRawFd) -> Self {
        let descriptor = descriptor.as_raw_fd();
        if let Some((word, bit)) = bit_of(descriptor) {
            word.fetch_or(bit, Ordering::AcqRel);
        }
        Inherited(descriptor)
    }
}

impl Drop for Inherited {
    fn drop(&mut self) {
        if let Some((word, bit)) = bit_of(self.0) {
            word.fetch_and(!bit, Ordering::AcqRel);
        }
    }
}

/// Drains the list. A forked child calls this and closes the descriptors with raw system calls.
pub fn take_inherited() -> impl Iterator<Item = RawFd> {
    let used = OPEN.iter().zip((0..).step_by(WORD_BITS)).filter(|(word, _)| word.load(Ordering::Acquire) != 0);
    used.flat_map(|(word, first)| {
        let bits = word.swap(0, Ordering::AcqRel);
        (0..WORD_BITS).zip(first..).filter(move |(bit, _)| (bits >> bit) & 1 == 1).map(|(_, descriptor)| descriptor)
    })
}

/// The delay between retries, and the number of retries.
const PAUSE: Duration = Duration::from_millis(50);
const TRIES: u32 = 200;

/// Retries `open`, blocking for up to ten seconds, while the process or the system is out of descriptors. This is
/// safe because the failed call had no effect. Other descriptors get closed in the meantime, and to the log the
/// delay looks like a slow disk.
pub(crate) fn retry_while_out_of_descriptors<T>(open: impl FnMut() -> std::io::Result<T>) -> std::io::Result<T> {
    retry(open, PAUSE)
}

fn retry<T>(mut open: impl FnMut() -> std::io::Result<T>, pause: Duration) -> std::io::Result<T> {
    for _ in 0..TRIES {
        match open() {
            Err(e) if is_out_of_descriptors(&e) => std::thread::sleep(pause),
            opened => return opened,
        }
    }
    open()
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn a_lack_of_descriptors_is_waited_out_for_a_while_and_nothing_else_is() {
        for (errno, fails, tries, ends_well) in [
            (Errno::MFILE, 3, 4, true),
            (Errno::NFILE, 3, 4, true),
            (Errno::MFILE, 1000, TRIES + 1, false),
            (Errno::NOSPC, 3, 1, false),
        ] {
            let mut tried = 0;
            let open = || {
                tried += 1;
                if tried > fails { Ok(()) } else { Err(errno.into()) }
            };
            let opened = retry(open, Duration::ZERO);
            assert_eq!((opened.is_ok(), tried), (ends_well, tries), "{errno}");
        }
    }
}
