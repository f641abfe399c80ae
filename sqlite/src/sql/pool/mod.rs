//! One node's memory for SQL, which its read connections, its write connection and their results share.
//!
//! Each connection has an [`Account`], and each of its calls a [`Meter`], which takes memory from the pool in chunks.
//! [`ledger`] decides what happens when the pool is full, and this module carries that out. The connections that apply
//! entries, take snapshots and restore them have no account.
//!
//! A call waits, and frees the memory of other connections, inside SQLite's allocator. It holds none of SQLite's shared
//! mutexes there: SQLite allocates under those only for the first connection to a file and for the first that maps a part
//! of its WAL index, and that is the connection that applies entries.

mod ledger;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

pub use ledger::{Kept, Reclaim};
use ledger::{Ledger, Phase, Step};

/// A meter takes this much more than it needs, and gives memory back once it has four times as much to spare.
const CHUNK_BYTES: i64 = 64 << 10;
/// How often a waiting call checks its deadline, and whether it was interrupted.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A connection, as the pool sees it.
pub trait Owner: Send + Sync {
    /// Frees memory while the connection is idle, and counts that on the meter.
    fn reclaim(&self, how: Reclaim, meter: Meter<'_>);
}

struct Member {
    owner: Weak<dyn Owner>,
    must_stop: Arc<AtomicBool>,
}

struct State {
    ledger: Ledger,
    members: BTreeMap<u64, Member>,
    waiters: usize,
    /// What was freed while the pool was more than half full, since the heap was last trimmed.
    untrimmed_bytes: u64,
}

pub struct Pool {
    state: Mutex<State>,
    changed: Condvar,
}

impl Pool {
    pub fn new(limit: u64) -> Arc<Self> {
        let state = State { ledger: Ledger::new(limit), members: BTreeMap::new(), waiters: 0, untrimmed_bytes: 0 };
        Arc::new(Pool { state: Mutex::new(state), changed: Condvar::new() })
    }

    /// Returns the bytes in use, and the number of calls that are waiting.
    pub fn usage(&self) -> (u64, usize) {
        let state = self.state();
        (state.ledger.used(), state.waiters)
    }

    pub fn account(self: &Arc<Self>, owner: Weak<dyn Owner>, is_writer: bool) -> Account {
        let mut state = self.state();
        let (id, must_stop) = (state.ledger.open(is_writer), Arc::new(AtomicBool::new(false)));
        state.members.insert(id, Member { owner, must_stop: must_stop.clone() });
        Account { pool: self.clone(), id, must_stop }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'a>(&self, mut state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        state.waiters += 1;
        (state, _) = self.changed.wait_timeout(state, POLL_INTERVAL).unwrap_or_else(PoisonError::into_inner);
        state.waiters -= 1;
        state
    }

    /// Makes a change that the waiting calls must hear about.
    fn release(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        let (before, limit) = (state.ledger.used(), state.ledger.limit());
        change(&mut state);
        if before > limit / 2 {
            state.untrimmed_bytes += before.saturating_sub(state.ledger.used());
        }
        let (must_trim, has_waiters) = (state.untrimmed_bytes > limit / 4, state.waiters > 0);
        if must_trim {
            state.untrimmed_bytes = 0;
        }
        drop(state);
        if must_trim {
            trim_heap();
        }
        if has_waiters {
            self.changed.notify_all();
        }
    }
}

/// glibc keeps small blocks that were freed, and reuses them neither for large ones nor for other threads.
fn trim_heap() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: this function has no preconditions.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// One connection's part of the pool. Dropping it gives everything back.
pub struct Account {
    pool: Arc<Pool>,
    id: u64,
    must_stop: Arc<AtomicBool>,
}

impl Account {
    /// Begins a call. Returns None if another one is running.
    pub fn begin(&self) -> Option<Meter<'_>> {
        let mut state = self.pool.state();
        while state.ledger.phase(self.id) == Phase::Reclaiming {
            state = self.pool.wait(state);
        }
        (state.ledger.phase(self.id) == Phase::Idle).then(|| {
            state.ledger.begin(self.id);
            self.must_stop.store(false, Ordering::Relaxed);
            Meter::new(&self.pool, self.id, &self.must_stop, &state.ledger)
        })
    }

    /// Gives back what [`Meter::hand_over`] has left to Python, except for `parked` bytes.
    pub fn delivered(&self, parked: u64) {
        self.pool.release(|state| state.ledger.delivered(self.id, parked));
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.pool.release(|state| {
            state.ledger.close(self.id);
            state.members.remove(&self.id);
        });
    }
}

/// Counts the memory of one call. Only a full chunk needs the pool's lock. Dropping it ends the call.
pub struct Meter<'a> {
    pool: &'a Pool,
    id: u64,
    must_stop: &'a AtomicBool,
    /// What the account has taken from the pool, and how much of that is unused.
    taken: Cell<i64>,
    spare: Cell<i64>,
    in_transit: Cell<u64>,
    /// Whether the call must wait its turn even though it has used little memory so far.
    pub is_large: Cell<bool>,
    /// What the connection keeps after the call.
    pub kept: Cell<Kept>,
}

impl<'a> Meter<'a> {
    fn new(pool: &'a Pool, id: u64, must_stop: &'a AtomicBool, ledger: &Ledger) -> Self {
        let (held, kept) = ledger.holdings(id);
        let (taken, spare, in_transit) = (Cell::new(held as i64), Cell::new(0), Cell::new(0));
        Meter { pool, id, must_stop, taken, spare, in_transit, is_large: Cell::new(false), kept: Cell::new(kept) }
    }

    /// Returns whether the pool has chosen this call to fail.
    pub fn must_stop(&self) -> bool {
        self.must_stop.load(Ordering::Relaxed)
    }

    /// Counts memory that was allocated, or freed if `bytes` is negative.
    pub fn count(&self, bytes: i64) {
        self.spare.set(self.spare.get() - bytes);
        if self.spare.get() > 4 * CHUNK_BYTES {
            let surplus = self.spare.replace(CHUNK_BYTES) - CHUNK_BYTES;
            self.taken.set(self.taken.get() - surplus);
            self.pool.release(|state| state.ledger.give_back(self.id, surplus as u64));
        }
    }

    /// Keeps this much charged after the call, until [`Account::delivered`].
    pub fn hand_over(&self, bytes: u64) {
        self.in_transit.set(self.in_transit.get() + bytes);
    }

    /// Makes room for an allocation, and returns whether it could. With `gives_up`, it waits until that returns true.
    #[inline]
    pub fn make_room(&self, bytes: i64, gives_up: Option<&dyn Fn() -> bool>) -> bool {
        bytes <= self.spare.get() || self.take(bytes - self.spare.get() + CHUNK_BYTES, gives_up)
    }

    fn take(&self, bytes: i64, gives_up: Option<&dyn Fn() -> bool>) -> bool {
        let mut state = self.pool.state();
        loop {
            match state.ledger.take(self.id, bytes as u64, self.is_large.get(), gives_up.is_some()) {
                Step::Proceed => break,
                Step::Fail => {
                    self.must_stop.store(true, Ordering::Relaxed);
                    return false;
                }
                Step::Wait if gives_up.is_none_or(|gives_up| gives_up()) => {
                    state.ledger.stop_waiting(self.id);
                    return false;
                }
                Step::Wait => state = self.pool.wait(state),
                Step::Stop(other) => {
                    state.members.get(&other).inspect(|other| other.must_stop.store(true, Ordering::Relaxed));
                    self.pool.changed.notify_all();
                }
                Step::Reclaim(other, how) => {
                    let owner = state.members.get(&other).and_then(|other| other.owner.upgrade());
                    let meter = Meter::new(self.pool, other, self.must_stop, &state.ledger);
                    drop(state);
                    // Without an owner, the connection is being closed. It stays `Reclaiming` until its account is gone.
                    match owner {
                        Some(owner) => owner.reclaim(how, meter),
                        None => std::mem::forget(meter),
                    }
                    state = self.pool.state();
                }
            }
        }
        self.taken.set(self.taken.get() + bytes);
        self.spare.set(self.spare.get() + bytes);
        true
    }
}

impl Drop for Meter<'_> {
    fn drop(&mut self) {
        let held = (self.taken.get() - self.spare.get()).max(0) as u64;
        self.pool.release(|state| state.ledger.end(self.id, held, self.in_transit.get(), self.kept.get()));
    }
}
