//! The objects that Python refers to by number. A number is never reused, so a stale one is only an error.

use std::collections::BTreeMap;
use std::ptr;
use std::sync::atomic::{AtomicPtr, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};

use super::connection::Database;
use super::error::{Error, Result};
use super::reader::Reader;
use super::writer::Writer;
use crate::storage::{Export, Restore, Snapshot};

/// An object that serves one request at a time.
pub enum Exclusive {
    Writer(Box<Writer>),
    Reader(Box<Reader>),
    Snapshot(Box<Snapshot>),
    /// Empty once it has finished.
    Restore(Option<(Box<Restore>, Database)>),
    Export(Option<Box<Export>>),
}

pub struct Slot {
    /// The number of the last call that was interrupted.
    pub interrupted: AtomicU64,
    object: Mutex<Exclusive>,
}

impl Slot {
    /// Never waits, because the other user may be a caller of this thread.
    pub fn lock(&self) -> Result<MutexGuard<'_, Exclusive>> {
        self.object.try_lock().map_err(|error| {
            Error::Internal(match error {
                TryLockError::WouldBlock => "another call is using this connection".into(),
                TryLockError::Poisoned(_) => "an earlier call on this connection has panicked".into(),
            })
        })
    }
}

#[derive(Clone)]
pub enum Object {
    Database(Database),
    Exclusive(Arc<Slot>),
}

impl From<Exclusive> for Object {
    fn from(object: Exclusive) -> Self {
        Object::Exclusive(Arc::new(Slot { interrupted: AtomicU64::new(0), object: Mutex::new(object) }))
    }
}

struct Table {
    process: u32,
    objects: Mutex<BTreeMap<u64, Object>>,
}

static TABLE: AtomicPtr<Table> = AtomicPtr::new(ptr::null_mut());
static LAST_NUMBER: AtomicU64 = AtomicU64::new(0);

/// Returns this process's objects. A forked child starts a new table, and never touches its parent's objects or lock.
fn objects() -> MutexGuard<'static, BTreeMap<u64, Object>> {
    let process = std::process::id();
    loop {
        let current = TABLE.load(Ordering::Acquire);
        // SAFETY: the pointer is NULL, or that of a table that is never freed.
        if let Some(table) = unsafe { current.as_ref() }.filter(|table| table.process == process) {
            return table.objects.lock().unwrap_or_else(PoisonError::into_inner);
        }
        let new = Box::into_raw(Box::new(Table { process, objects: Mutex::default() }));
        let _ = TABLE.compare_exchange(current, new, Ordering::AcqRel, Ordering::Acquire);
    }
}

pub fn insert(object: Object) -> u64 {
    let number = LAST_NUMBER.fetch_add(1, Ordering::Relaxed) + 1;
    objects().insert(number, object);
    number
}

pub fn get(number: u64) -> Result<Object> {
    objects().get(&number).cloned().ok_or(Error::Closed)
}

/// Closes an object once its running call has ended, and interrupts that call.
pub fn close(number: u64) {
    let removed = objects().remove(&number);
    if let Some(Object::Exclusive(slot)) = &removed {
        slot.interrupted.store(u64::MAX, Ordering::Relaxed);
    }
}
