//! Measures the memory that a piece of work uses, by counting every allocation on its thread.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// The bytes that this thread currently holds, and their peak.
    static HELD: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

/// The system's allocator, with every allocation counted.
pub struct Counted;

#[cfg(test)]
#[global_allocator]
static COUNTED: Counted = Counted;

fn count(bytes: isize) {
    // An exiting thread may still allocate, but its counters are no longer read.
    let _ = HELD.try_with(|held| {
        let (now, most) = held.get();
        let now = now.wrapping_add(bytes);
        held.set((now, most.max(now)));
    });
}

// SAFETY: each call goes unchanged to the system's allocator. Counting allocates nothing: the cell
// is constant and has no destructor.
unsafe impl GlobalAlloc for Counted {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: our caller keeps the contract of this function.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: our caller keeps the contract of this function.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count((layout.size() as isize).wrapping_neg());
        // SAFETY: our caller keeps the contract of this function.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count((size as isize).wrapping_sub(layout.size() as isize));
        // SAFETY: our caller keeps the contract of this function.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

/// The maximum decoded size per encoded byte. The shortest list element is two bytes long, and a list's
/// capacity may be twice its length.
pub const PER_BYTE: usize = 128;
/// The memory allowed beyond that, for instance for the text of an error.
pub const ROOM: usize = 4 << 10;

/// Runs `work` and returns its result. Panics if it held more than `most` bytes at a time.
pub fn bounded<T>(most: usize, work: impl FnOnce() -> T) -> T {
    let (before, outer) = HELD.get();
    HELD.set((before, before));
    let result = work();
    let (now, peak) = HELD.get();
    HELD.set((now, outer.max(peak)));
    let taken = usize::try_from(peak.wrapping_sub(before)).unwrap_or_default();
    assert!(taken <= most, "peak memory use was {taken} bytes, above the stated limit of {most}");
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_held_at_a_time_is_counted_and_not_what_was_given_back() {
        let taken = |most, vectors: usize| {
            std::panic::catch_unwind(|| bounded(most, || (0..vectors).for_each(|_| drop(vec![0u8; 9000]))))
        };
        assert!(taken(9000, 100).is_ok());
        assert!(taken(8999, 1).is_err());
        assert_eq!(bounded(20_000, || bounded(10_000, || vec![1u8; 10_000]).len()), 10_000);
    }
}
