//! The target of an opaque handle: a small cell that outlives its object. The cell lets the library reject
//! a handle that has been freed or has the wrong type.
//!
//! Invariants:
//! - An object stays alive while a call uses it, even if another thread frees the handle.
//! - A cell is deallocated only after `MAX_FREED_HANDLES` more handles have been freed.
//! - A forked child never waits for a lock that may have been held at the time of the fork.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use raftify_engine::{Error, ErrorCode, Result};

use crate::fork::Owner;

/// How many freed handles are still recognised. The preface of the header states this number.
pub(crate) const MAX_FREED_HANDLES: usize = 10_000;

/// A cell. Its name comes first, so that it can be read before the type of the object is known.
#[repr(C)]
pub(crate) struct HandleCell<T> {
    name: &'static str,
    owner: Owner,
    /// None once the handle has been freed.
    object: Mutex<Option<Arc<T>>>,
}

/// An empty cell, and the function that deallocates it.
struct Freed {
    cell: *mut (),
    give_back: unsafe fn(*mut ()),
}

// SAFETY: the cell is plain memory that any thread may deallocate.
unsafe impl Send for Freed {}

impl Drop for Freed {
    fn drop(&mut self) {
        // SAFETY: the cell came from Box::into_raw with the type that `give_back` expects, and is in this
        // list only once.
        unsafe { (self.give_back)(self.cell) }
    }
}

/// The most recently freed cells.
static FREED: Mutex<VecDeque<Freed>> = Mutex::new(VecDeque::new());

unsafe fn give_back<T>(cell: *mut ()) {
    // SAFETY: guaranteed by this function's caller.
    drop(unsafe { Box::from_raw(cell.cast::<HandleCell<T>>()) });
}

impl<T: Send + Sync + 'static> HandleCell<T> {
    /// Moves an object into a new cell. The cell's address is the handle.
    pub(crate) fn hand_out(name: &'static str, object: T) -> *mut Self {
        let object = Mutex::new(Some(Arc::new(object)));
        Box::into_raw(Box::new(HandleCell { name, owner: Owner::here(), object }))
    }

    /// Returns the object. Rejects a handle that has the wrong type, belongs to another process, or was
    /// freed.
    pub(crate) unsafe fn get(cell: *const Self, name: &'static str) -> Result<Arc<T>> {
        // SAFETY: the caller guarantees that this is one of this library's handles, and every cell starts
        // with its name.
        let found = unsafe { *cell.cast::<&'static str>() };
        if found != name {
            let text = format!("{name} is a {found} handle; pass the handle type that raftify_{name}_* expects");
            return Err(Error::not_done(ErrorCode::InvalidArgument, text));
        }
        // SAFETY: the name identifies the cell's type.
        let cell = unsafe { &*cell };
        cell.owner.check()?;
        let object = cell.object.lock().unwrap_or_else(PoisonError::into_inner).clone();
        object.ok_or_else(|| {
            Error::not_done(ErrorCode::Closed, format!("this {name} was freed; do not use its handle again"))
        })
    }

    /// Takes the object out of its cell. Returns false if another thread has already done so. The last user
    /// of the object drops it.
    pub(crate) unsafe fn retire(cell: *mut Self) -> bool {
        // SAFETY: the caller has obtained this cell's object from `get`.
        let taken = unsafe { &*cell }.object.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(object) = taken else { return false };
        drop(object);
        let freed = Freed { cell: cell.cast(), give_back: give_back::<T> };
        let Ok(mut list) = FREED.try_lock() else {
            // Another thread holds the lock, or held it when this process was forked. Leak the small cell.
            std::mem::forget(freed);
            return true;
        };
        list.push_back(freed);
        let oldest = if list.len() > MAX_FREED_HANDLES { list.pop_front() } else { None };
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
        let cell = HandleCell::hand_out("queue", 5_u32);
        // SAFETY: the cell is remembered until the end of this test.
        unsafe {
            let used = HandleCell::get(cell, "queue").unwrap();
            assert_eq!(*used, 5);
            assert!(HandleCell::get(cell, "node").unwrap_err().message.contains("node is a queue handle"));
            assert!(HandleCell::retire(cell));
            assert!(!HandleCell::retire(cell));
            assert_eq!(Arc::strong_count(&used), 1);
            assert_eq!(HandleCell::get(cell, "queue").unwrap_err().code, ErrorCode::Closed);
        }
    }

    #[test]
    fn the_memory_of_freed_handles_is_bounded() {
        for number in 0..MAX_FREED_HANDLES + 100 {
            // SAFETY: each handle is freed once.
            assert!(unsafe { HandleCell::retire(HandleCell::hand_out("client", number)) });
        }
        assert!(FREED.lock().unwrap().len() <= MAX_FREED_HANDLES);
    }
}
