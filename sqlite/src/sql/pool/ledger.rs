//! Who holds how much of the pool, and who must give way when it is full. Nothing here blocks.
//!
//! Invariant: a call waits only for memory that is being freed, or, if it is new, for admitted work. Admitted work never
//! waits for new work, so the calls cannot deadlock.

use std::collections::BTreeMap;

/// Work that has grown by no more than this is small, and may use the reserve. It fits a full page cache.
pub const SMALL_WORK_BYTES: u64 = 3 << 20;
/// Larger work is admitted only if all admitted work can grow to this size. It fits a sort and two batches of rows too.
pub const ASSURED_BYTES: u64 = 8 << 20;
const MAX_RESERVE_BYTES: u64 = 32 << 20;

/// What a connection keeps between two calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kept {
    /// Only its caches.
    #[default]
    Caches,
    /// The snapshot of a read transaction.
    Snapshot,
    /// A query that has more rows.
    Cursor,
    WriteTransaction,
}

/// How an idle connection gives memory back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reclaim {
    DropCaches,
    Close,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Idle,
    Running,
    /// Another connection's thread is freeing its memory.
    Reclaiming,
}

/// What a call that needs memory must do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Proceed,
    Wait,
    /// Free this account's memory, end its call, and ask again.
    Reclaim(u64, Reclaim),
    /// Tell this account's call to stop, and ask again.
    Stop(u64),
    Fail,
}

#[derive(Default)]
struct Entry {
    /// The memory of the connection and of its running call.
    held: u64,
    /// Its results that are on their way through Python.
    in_transit: u64,
    /// What Python keeps for it until further notice, such as a cursor's last batch.
    parked: u64,
    /// The part of `held` that its caches had when its query or write transaction began.
    base: u64,
    /// What its call is waiting for.
    wanted: u64,
    phase: Phase,
    kept: Kept,
    is_writer: bool,
    has_caches: bool,
    /// Whether its work is no longer small, and has not ended yet.
    is_admitted: bool,
    must_stop: bool,
}

impl Entry {
    fn total(&self) -> u64 {
        self.held + self.in_transit + self.parked
    }

    /// Returns the memory that comes back without any further decision.
    fn leaving(&self) -> u64 {
        match self.phase {
            Phase::Idle => self.in_transit,
            Phase::Running if !self.must_stop => 0,
            _ => self.total(),
        }
    }

    fn can_fail(&self) -> bool {
        match self.phase {
            Phase::Idle => matches!(self.kept, Kept::Snapshot | Kept::Cursor) && self.in_transit == 0,
            Phase::Running => !self.must_stop,
            Phase::Reclaiming => false,
        }
    }
}

pub struct Ledger {
    limit: u64,
    used: u64,
    entries: BTreeMap<u64, Entry>,
    last_id: u64,
}

impl Ledger {
    pub fn new(limit: u64) -> Self {
        Ledger { limit, used: 0, entries: BTreeMap::new(), last_id: 0 }
    }

    pub fn limit(&self) -> u64 {
        self.limit
    }

    pub fn used(&self) -> u64 {
        self.used
    }

    /// Returns how full large work may make the pool. The rest is the reserve.
    pub fn large_limit(&self) -> u64 {
        self.limit - MAX_RESERVE_BYTES.min(self.limit / 8)
    }

    pub fn open(&mut self, is_writer: bool) -> u64 {
        self.last_id += 1;
        self.entries.insert(self.last_id, Entry { is_writer, ..Entry::default() });
        self.last_id
    }

    pub fn close(&mut self, id: u64) {
        self.used -= self.entries.remove(&id).map_or(0, |entry| entry.total());
    }

    pub fn phase(&self, id: u64) -> Phase {
        self.entries.get(&id).map_or(Phase::Idle, |entry| entry.phase)
    }

    fn change(&mut self, id: u64, change: impl FnOnce(&mut Entry)) {
        if let Some(entry) = self.entries.get_mut(&id) {
            self.used -= entry.total();
            change(entry);
            self.used += entry.total();
        }
    }

    /// Returns what an account holds, and what its connection kept after its last call.
    pub fn holdings(&self, id: u64) -> (u64, Kept) {
        self.entries.get(&id).map_or((0, Kept::Caches), |entry| (entry.held, entry.kept))
    }

    /// Begins a call on an idle connection.
    pub fn begin(&mut self, id: u64) {
        self.change(id, |entry| (entry.phase, entry.has_caches) = (Phase::Running, true));
    }

    /// Ends a call. `held` can exceed what it has taken, because a commit or a rollback cannot wait or fail.
    pub fn end(&mut self, id: u64, held: u64, in_transit: u64, kept: Kept) {
        self.change(id, |entry| {
            (entry.phase, entry.must_stop, entry.wanted) = (Phase::Idle, false, 0);
            (entry.held, entry.in_transit, entry.kept) = (held, entry.in_transit + in_transit, kept);
            if matches!(kept, Kept::Caches | Kept::Snapshot) {
                (entry.base, entry.is_admitted) = (held, false);
            }
        });
    }

    pub fn give_back(&mut self, id: u64, bytes: u64) {
        self.change(id, |entry| entry.held = entry.held.saturating_sub(bytes));
    }

    /// Records that Python has passed on the results, and how much of them it keeps.
    pub fn delivered(&mut self, id: u64, parked: u64) {
        self.change(id, |entry| (entry.in_transit, entry.parked) = (0, parked));
    }

    pub fn stop_waiting(&mut self, id: u64) {
        self.change(id, |entry| entry.wanted = 0);
    }

    /// Decides on a running call's request. Unless it `may_wait`, the only outcomes are `Proceed` and `Wait`, and the
    /// other accounts are not affected. With `is_large`, its work is not small whatever its size.
    pub fn take(&mut self, id: u64, bytes: u64, is_large: bool, may_wait: bool) -> Step {
        let Some(own) = self.entries.get(&id) else { return Step::Fail };
        let is_small = !(is_large || own.is_admitted) && own.held + bytes <= own.base + SMALL_WORK_BYTES;
        let limit = if is_small { self.limit } else { self.large_limit() };
        let step = match may_wait {
            true => self.decide(id, own, bytes, is_small, limit),
            false if self.used + bytes <= limit => Step::Proceed,
            false => Step::Wait,
        };
        self.change(id, |own| {
            own.wanted = if may_wait && !matches!(step, Step::Proceed | Step::Fail) { bytes } else { 0 };
            own.must_stop |= step == Step::Fail;
            if step == Step::Proceed {
                (own.held, own.is_admitted) = (own.held + bytes, !is_small);
            }
        });
        match step {
            Step::Reclaim(other, how) => self.change(other, |other| {
                (other.phase, other.has_caches, other.base) = (Phase::Reclaiming, false, 0);
                if how == Reclaim::Close {
                    (other.kept, other.parked) = (Kept::Caches, 0);
                }
            }),
            Step::Stop(other) => self.change(other, |other| other.must_stop = true),
            _ => {}
        }
        step
    }

    fn decide(&self, id: u64, own: &Entry, bytes: u64, is_small: bool, limit: u64) -> Step {
        let size = own.total() + bytes;
        if own.must_stop || size > limit {
            return Step::Fail;
        }
        let others = || self.entries.iter().filter(move |(other, _)| **other != id);
        // All writes queue behind the writer, so it never waits its turn.
        let is_new = !(is_small || own.is_admitted || own.is_writer);
        let ahead = || others().filter(|(_, other)| is_new && other.is_admitted);
        let sizes = ahead().map(|(_, other)| other.total()).chain(ahead().next().map(|_| size));
        let needed = self.used + bytes + sizes.map(|size| ASSURED_BYTES.saturating_sub(size)).sum::<u64>();
        // Caches give way before the reserve is touched, because calls on the event loop cannot reclaim them.
        if needed > self.large_limit() {
            let idle = others().filter(|(_, other)| other.phase == Phase::Idle && other.has_caches);
            if let Some((other, _)) = idle.max_by_key(|(_, other)| other.held) {
                return Step::Reclaim(*other, Reclaim::DropCaches);
            }
        }
        if needed <= limit && ahead().all(|(_, other)| other.wanted == 0) {
            return Step::Proceed;
        }
        if ahead().next().is_some() || needed - others().map(|(_, other)| other.leaving()).sum::<u64>() <= limit {
            return Step::Wait;
        }
        let size_of = |other: &Entry| other.total() + if other.is_admitted { other.wanted } else { 0 };
        let largest = others().filter(|(_, other)| other.can_fail()).max_by_key(|(_, other)| size_of(other));
        match largest.filter(|(_, other)| size_of(other) > size) {
            Some((other, entry)) if entry.phase == Phase::Idle => Step::Reclaim(*other, Reclaim::Close),
            Some((other, _)) => Step::Stop(*other),
            // A larger one may be among those whose memory is changing.
            None if others().any(|(_, other)| other.total() > size && other.leaving() > 0) => Step::Wait,
            None => Step::Fail,
        }
    }
}
