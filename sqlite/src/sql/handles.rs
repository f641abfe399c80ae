//! The objects that Python refers to by number. A number is never reused, so a stale one is only an error.

use std::collections::BTreeMap;
use std::ptr;
use std::sync::atomic::{AtomicPtr, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError, Weak};

use super::call::{Call, Callback, Options};
use super::connection::{Connection, Database};
use super::error::{Error, Reply, Result, catch};
use super::pool::{Account, Kept, Meter, Owner, Pool, Reclaim};
use super::reader::Reader;
use super::writer::Writer;
use crate::storage::{Export, Restore, Snapshot};

/// A larger reply stays charged to the pool until Python has passed it on. `native.py` knows this size.
const LARGE_REPLY_BYTES: usize = 256 << 10;

/// An object that serves one request at a time.
pub enum Exclusive {
    Writer(Box<Writer>),
    Reader(Box<Reader>),
    /// A read connection that the pool has closed.
    Evicted,
    Snapshot(Box<Snapshot>),
    /// Empty once it has finished.
    Restore(Option<(Box<Restore>, Database)>),
    Export(Option<Box<Export>>),
}

impl Exclusive {
    fn connection(&mut self) -> Option<&mut Connection> {
        match self {
            Exclusive::Writer(writer) => Some((**writer).as_mut()),
            Exclusive::Reader(reader) => Some((**reader).as_mut()),
            _ => None,
        }
    }

    fn kept(&mut self) -> Kept {
        let is_writer = matches!(self, Exclusive::Writer(_));
        match self.connection() {
            Some(connection) if is_writer && connection.db.in_transaction() => Kept::WriteTransaction,
            Some(connection) if !is_writer && connection.cursor.is_some() => Kept::Cursor,
            Some(connection) if !is_writer && connection.db.in_transaction() => Kept::Snapshot,
            _ => Kept::Caches,
        }
    }
}

fn in_use() -> Error {
    Error::Internal("another call is using this connection".into())
}

pub struct Slot {
    /// The number of the last call that was interrupted.
    pub interrupted: AtomicU64,
    object: Mutex<Exclusive>,
    /// Only connections have one. Declared last, so that their memory is freed before others may use it.
    pub account: Option<Account>,
}

impl Slot {
    /// Never waits, because the other user may be a caller of this thread.
    pub fn lock(&self) -> Result<MutexGuard<'_, Exclusive>> {
        self.object.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => in_use(),
            TryLockError::Poisoned(_) => Error::Internal("an earlier call on this connection has panicked".into()),
        })
    }

    /// Opens a connection with an account in the pool. The event loop does that too, so it never waits.
    pub fn connect(pool: &Arc<Pool>, is_writer: bool, open: impl FnOnce() -> Result<Exclusive>) -> Result<Object> {
        let slot = Arc::new_cyclic(|slot: &Weak<Slot>| Slot {
            interrupted: AtomicU64::new(0),
            object: Mutex::new(Exclusive::Evicted),
            account: Some(pool.account(slot.clone(), is_writer)),
        });
        let opened = slot.call(Options::UNPOOLED, &|_| Vec::new(), |object, _| {
            *object = open()?;
            Ok(Vec::new())
        });
        opened.map(|_| Object::Exclusive(slot)).map_err(|failure| failure.error)
    }

    /// Runs a call on a connection, and counts its memory.
    pub fn call(
        &self,
        options: Options,
        callback: Callback<'_>,
        body: impl FnOnce(&mut Exclusive, &Call<'_>) -> Reply,
    ) -> Reply {
        let meter = self.account.as_ref().and_then(Account::begin).ok_or_else(in_use)?;
        self.call_with(&meter, options, callback, body)
    }

    fn call_with(
        &self,
        meter: &Meter<'_>,
        options: Options,
        callback: Callback<'_>,
        body: impl FnOnce(&mut Exclusive, &Call<'_>) -> Reply,
    ) -> Reply {
        let (call, mut object) = (Call::new(&self.interrupted, options, callback, meter), self.lock()?);
        let limit = object.connection().map(|connection| {
            call.memory_left.set(connection.memory_left);
            call.has_extensions.set(connection.has_extensions);
        });
        let reply = call.enter(|| body(&mut object, &call));
        if let Some(connection) = limit.and(object.connection()) {
            connection.memory_left = call.memory_left.get();
        }
        meter.kept.set(object.kept());
        let size = reply.as_ref().map_or(0, Vec::len);
        if size > LARGE_REPLY_BYTES && call.may_wait() {
            meter.hand_over(2 * size as u64); // Python copies it
        }
        reply
    }
}

impl Owner for Slot {
    fn reclaim(&self, how: Reclaim, meter: Meter<'_>) {
        let free = |object: &mut Exclusive, _: &Call<'_>| {
            match (how, object.connection()) {
                (Reclaim::DropCaches, Some(connection)) => connection.drop_caches()?,
                _ => *object = Exclusive::Evicted,
            }
            Ok(Vec::new())
        };
        // A failure only leaves the caches in place, and a panic must not unwind through SQLite's allocator.
        let _ = catch(|| Ok(self.call_with(&meter, Options::UNPOOLED, &|_| Vec::new(), free)));
    }
}

#[derive(Clone)]
pub enum Object {
    Database(Database),
    Exclusive(Arc<Slot>),
}

impl From<Exclusive> for Object {
    fn from(object: Exclusive) -> Self {
        Object::Exclusive(Arc::new(Slot { interrupted: AtomicU64::new(0), object: Mutex::new(object), account: None }))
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
