//! The list of directories locked by nodes in this process.
//!
//! This module contains the list and the spin lock (`Turn`) that guards it. The lock that excludes other processes
//! is in `lock`.
//!
//! Invariants: the list stays correct in a forked child. The child inherits a copy of this memory, but holds none
//! of the directories, and must not wait for a thread that exists only in the parent. So everything is tagged with
//! a process id: an entry counts only in the process that added it, and a turn held by another process counts as
//! released. This is why the list is built from atomics. A standard mutex that was locked during the fork could
//! never be unlocked in the child.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// A directory's device and inode numbers, which identify it regardless of its path.
pub(super) type DirectoryKey = (u64, u64);

/// Marks a free slot or a free turn. No process has this id.
const NOBODY: u32 = 0;
/// How long a thread sleeps before trying to take the turn again. A turn lasts for a few system calls, none of
/// which waits for another process.
const PATIENCE: Duration = Duration::from_micros(50);

static DIRECTORIES: LockedDirectories<4096> = LockedDirectories::new();

struct Slot {
    /// The process that holds the directory. It is written last and cleared first, so a fork in the middle of a
    /// turn never leaves a partial entry.
    process: AtomicU32,
    device: AtomicU64,
    inode: AtomicU64,
}

struct LockedDirectories<const N: usize> {
    turn: AtomicU32,
    slots: [Slot; N],
}

/// Acquires the turn, waiting while another thread in this process holds it.
pub(super) fn turn() -> Turn<'static> {
    DIRECTORIES.wait(std::process::id())
}

/// A guard that gives one thread exclusive access to the list until it is dropped.
pub(super) struct Turn<'a> {
    turn: &'a AtomicU32,
    slots: &'a [Slot],
    process: u32,
}

impl<const N: usize> LockedDirectories<N> {
    const fn new() -> Self {
        let slots = [const { Slot { process: AtomicU32::new(NOBODY), device: AtomicU64::new(0), inode: AtomicU64::new(0) } };
            N];
        LockedDirectories { turn: AtomicU32::new(NOBODY), slots }
    }

    fn wait(&self, process: u32) -> Turn<'_> {
        let mut seen = NOBODY;
        // Take the turn if it is free, or if it is tagged with another process, which must be the one that we were
        // forked from.
        while let Err(now) = self.turn.compare_exchange(seen, process, Ordering::Acquire, Ordering::Relaxed) {
            seen = now;
            if now == process {
                std::thread::sleep(PATIENCE);
                seen = NOBODY;
            }
        }
        Turn { turn: &self.turn, slots: &self.slots, process }
    }
}

impl Turn<'_> {
    fn find(&self, (device, inode): DirectoryKey) -> Option<&Slot> {
        self.slots.iter().find(|slot| {
            slot.process.load(Ordering::Relaxed) == self.process
                && slot.device.load(Ordering::Relaxed) == device
                && slot.inode.load(Ordering::Relaxed) == inode
        })
    }

    pub(super) fn holds(&self, key: DirectoryKey) -> bool {
        self.find(key).is_some()
    }

    /// Returns false if there is no room for another directory.
    #[must_use]
    pub(super) fn add(&mut self, (device, inode): DirectoryKey) -> bool {
        let Some(slot) = self.slots.iter().find(|slot| slot.process.load(Ordering::Relaxed) != self.process) else {
            return false;
        };
        slot.process.store(NOBODY, Ordering::Relaxed);
        slot.device.store(device, Ordering::Release);
        slot.inode.store(inode, Ordering::Release);
        slot.process.store(self.process, Ordering::Release);
        true
    }

    pub(super) fn remove(&mut self, key: DirectoryKey) {
        if let Some(slot) = self.find(key) {
            slot.process.store(NOBODY, Ordering::Relaxed);
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.turn.store(NOBODY, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: u32 = 10;
    const CHILD: u32 = 11;

    #[test]
    fn what_is_held_is_held_until_it_is_removed_and_there_is_room_for_so_many() {
        let held = LockedDirectories::<2>::new();
        let mut turn = held.wait(PARENT);
        assert!(turn.add((1, 2)) && turn.add((1, 3)) && !turn.add((1, 4)));
        assert!(turn.holds((1, 2)) && turn.holds((1, 3)) && !turn.holds((1, 4)));
        turn.remove((1, 2));
        assert!(!turn.holds((1, 2)) && turn.add((1, 4)) && turn.holds((1, 4)));
    }

    #[test]
    fn a_forked_child_holds_nothing_and_does_not_wait_for_a_turn_of_its_parent() {
        let held = LockedDirectories::<1>::new();
        let mut parent = held.wait(PARENT);
        assert!(parent.add((1, 2)));
        // The fork copies the memory in the middle of the parent's turn. No thread in the child ends that turn.
        std::mem::forget(parent);
        let mut child = held.wait(CHILD);
        assert!(!child.holds((1, 2)));
        assert!(child.add((1, 2)) && child.holds((1, 2)));
    }

    #[test]
    fn threads_take_turns() {
        let held = LockedDirectories::<4>::new();
        std::thread::scope(|scope| {
            for thread in 0..4 {
                let held = &held;
                scope.spawn(move || {
                    for round in 0..200 {
                        let mut turn = held.wait(PARENT);
                        assert!(!turn.holds((0, 0)), "round {round} of thread {thread} is not alone");
                        assert!(turn.add((0, 0)));
                        std::thread::yield_now();
                        turn.remove((0, 0));
                    }
                });
            }
        });
    }
}
