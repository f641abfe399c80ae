//! What the opaque pointers of a foreign program point to: a small cell that outlives its object.
//! So a handle that is used after its free is refused, and a handle of another kind is, too.
//!
//! Invariants:
//! - An object lives as long as a call uses it, also if another thread frees the handle meanwhile.
//! - The memory of a cell is given back only after `REMEMBERED` more handles were freed.
//! - A forked child never waits for a lock that it may have inherited locked.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use raftify_engine::{Error, ErrorCode, Result};

use crate::fork::Owner;

/// The freed handles that are still recognised. The preface of the header names this number.
pub(crate) const REMEMBERED: usize = 10_000;

/// A cell. Its name comes first, so that it can be read before the type of the object is known.
#[repr(C)]
pub(crate) struct Kept<T> {
    name: &'static str,
    owner: Owner,
    /// None once the handle was freed.
    object: Mutex<Option<Arc<T>>>,
}

/// A cell without an object, and the function that gives back its memory.
struct Freed {
    cell: *mut (),
    give_back: unsafe fn(*mut ()),
}

// SAFETY: the cell is plain memory that any thread may give back.
unsafe impl Send for Freed {}

impl Drop for Freed {
    fn drop(&mut self) {
        // SAFETY: the cell was made by Box::into_raw for the type that `give_back` knows, and is in
        // this list once.
        unsafe { (self.give_back)(self.cell) }
    }
}

/// The cells that were freed last.
static FREED: Mutex<VecDeque<Freed>> = Mutex::new(VecDeque::new());

unsafe fn give_back<T>(cell: *mut ()) {
    // SAFETY: this function's own caller promises it.
    drop(unsafe { Box::from_raw(cell.cast::<Kept<T>>()) });
}

impl<T: Send + Sync + 'static> Kept<T> {
    /// Puts an object into a cell, whose address is the handle from now on.
    pub(crate) fn hand_out(name: &'static str, object: T) -> *mut Self {
        let object = Mutex::new(Some(Arc::new(object)));
        Box::into_raw(Box::new(Kept { name, owner: Owner::here(), object }))
    }

    /// Returns the object. Refuses a handle of another kind, of another process, and a freed one.
    pub(crate) unsafe fn get(cell: *const Self, name: &'static str) -> Result<Arc<T>> {
        // SAFETY: the caller says that this is a handle of this library, and every cell begins with
        // its name.
        let found = unsafe { *cell.cast::<&'static str>() };
        if found != name {
            let text = format!("{name} is a {found} handle; pass the handle type that raftify_{name}_* expects");
            return Err(Error::not_done(ErrorCode::InvalidArgument, text));
        }
        // SAFETY: the name says what the cell is.
        let cell = unsafe { &*cell };
        cell.owner.check()?;
        let object = cell.object.lock().unwrap_or_else(PoisonError::into_inner).clone();
        object.ok_or_else(|| {
            Error::not_done(ErrorCode::Closed, format!("this {name} was freed; do not use its handle again"))
        })
    }

    /// Takes the object out of its cell. Returns false if another thread has done that already. The
    /// object is dropped by its last user.
    pub(crate) unsafe fn retire(cell: *mut Self) -> bool {
        // SAFETY: the caller has had the object of this very cell from `get`.
        let taken = unsafe { &*cell }.object.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(object) = taken else { return false };
        drop(object);
        let freed = Freed { cell: cell.cast(), give_back: give_back::<T> };
        let Ok(mut list) = FREED.try_lock() else {
            // Another thread is at it, or was when this process was forked. The few bytes are lost.
            std::mem::forget(freed);
            return true;
        };
        list.push_back(freed);
        let oldest = if list.len() > REMEMBERED { list.pop_front() } else { None };
        drop(list);
        drop(oldest);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_freed_handle_is_recognised_and_its_object_lives_as_long_as_it_is_used() {
        let cell = Kept::hand_out("queue", 5_u32);
        // SAFETY: the cell is remembered until the end of this test.
        unsafe {
            let used = Kept::get(cell, "queue").unwrap();
            assert_eq!(*used, 5);
            assert!(Kept::get(cell, "node").unwrap_err().message.contains("node is the handle of a queue"));
            assert!(Kept::retire(cell));
            assert!(!Kept::retire(cell));
            assert_eq!(Arc::strong_count(&used), 1);
            assert_eq!(Kept::get(cell, "queue").unwrap_err().code, ErrorCode::Closed);
        }
    }

    #[test]
    fn the_memory_of_freed_handles_is_bounded() {
        for number in 0..REMEMBERED + 100 {
            // SAFETY: each handle is freed once.
            assert!(unsafe { Kept::retire(Kept::hand_out("client", number)) });
        }
        assert!(FREED.lock().unwrap().len() <= REMEMBERED);
    }
}
