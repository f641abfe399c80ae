//! Limits the log bytes sent to peers per turn, and queues the peers that have to wait.
//!
//! Once a peer has acknowledged what was sent, raft fills its entire in-flight window, which is hundreds of
//! messages. Building them in one turn would block all other work for 100 ms or more.
//!
//! A peer that is far behind receives entries that the members serving clients already have. Sending them
//! must not starve those members of CPU and disk. So while other entries are being committed, each full quota
//! of such entries is followed by a pause:
//!
//! ```text
//!            a quota was given to peers far behind, and entries were committed lately
//!  gives ────────────────────────────────────────────────────────────────────────────────► rests
//!    ▲                                                                                       │
//!    └── `THROTTLE` is over, or half as many bytes were appended (so the peers come nearer) ─┘
//! ```

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use raft::GetEntriesContext;

use crate::clock::Micros;

/// The maximum bytes sent to peers in one turn. Copying them takes about a millisecond.
const QUOTA_BYTES: u64 = 256 << 10;
/// The maximum number of requests in one queue. Raft repeats the others when their peers next respond.
const MAX_WAITING: usize = 64;
/// The longest pause after each quota for peers that are far behind, in microseconds. They still get at least
/// 64 MiB/s.
const THROTTLE: Micros = 4000;
/// The number of bytes by which a peer is behind the newest entry when it counts as far behind.
pub const FAR_BEHIND: u64 = 1 << 20;
/// After this many microseconds without a commit, throttling stops. Either the cluster is idle, or it is
/// waiting for the lagging peer itself.
const QUIET: Micros = 10_000;

/// The position of the log when a turn begins.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogPosition {
    pub committed: u64,
    /// The bytes of all entries that were ever appended here.
    pub appended: u64,
    /// A peer that lacks the entry at this index, or one below, is far behind.
    pub far: u64,
}

/// A pause for peers that are far behind. It ends at this time, or when the appended bytes reach this total.
#[derive(Clone, Copy)]
struct Throttle {
    until: Micros,
    appended: u64,
}

/// Deferred requests for entries, oldest first.
#[derive(Default)]
pub struct WaitingPeers(RefCell<VecDeque<GetEntriesContext>>);

impl WaitingPeers {
    pub fn push(&self, context: GetEntriesContext) {
        let mut waiting = self.0.borrow_mut();
        if waiting.len() < MAX_WAITING {
            waiting.push_back(context);
        }
    }

    fn pop(&mut self) -> Option<GetEntriesContext> {
        self.0.get_mut().pop_front()
    }

    fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }
}

pub struct SendQuota {
    bytes_per_turn: u64,
    given: Cell<u64>,
    /// Requests to resume in the next turn.
    next_turn: WaitingPeers,
    now: Micros,
    position: LogPosition,
    committed_at: Micros,
    /// Bytes sent to peers that are far behind since their last pause.
    given_far_behind: Cell<u64>,
    throttle: Cell<Option<Throttle>>,
    /// Requests waiting for the pause to end.
    throttled: WaitingPeers,
}

impl Default for SendQuota {
    fn default() -> Self {
        SendQuota {
            bytes_per_turn: QUOTA_BYTES,
            given: Cell::new(0),
            next_turn: WaitingPeers::default(),
            now: 0,
            position: LogPosition::default(),
            committed_at: 0,
            given_far_behind: Cell::new(0),
            throttle: Cell::new(None),
            throttled: WaitingPeers::default(),
        }
    }
}

impl SendQuota {
    /// Limits the quota of a turn to this many bytes. It is never more than `QUOTA_BYTES`.
    pub fn set_limit(&mut self, bytes: u64) {
        self.bytes_per_turn = bytes.min(QUOTA_BYTES);
    }

    pub fn bytes_per_turn(&self) -> u64 {
        self.bytes_per_turn
    }

    pub fn begin(&mut self, now: Micros, position: LogPosition) {
        self.given.set(0);
        self.now = now;
        if position.committed > self.position.committed {
            self.committed_at = now;
        }
        self.position = position;
        let throttle =
            self.throttle.get().filter(|throttle| now < throttle.until && position.appended < throttle.appended);
        self.throttle.set(throttle);
    }

    /// Counts the bytes that a peer is given. `low` is the index of the first entry among them.
    pub fn spend(&self, low: u64, bytes: u64) {
        self.given.set(self.given.get().saturating_add(bytes));
        if low > self.position.far {
            return;
        }
        let far = self.given_far_behind.get().saturating_add(bytes);
        self.given_far_behind.set(far);
        // Pause only after a full `QUOTA_BYTES`, even if the per-turn quota is smaller. Otherwise a peer with
        // one-kilobyte messages would get only one kilobyte every 4 ms.
        if far >= QUOTA_BYTES {
            self.given_far_behind.set(0);
            let busy = self.now.saturating_sub(self.committed_at) < QUIET;
            let appended = self.position.appended.saturating_add(far / 2);
            self.throttle.set(busy.then_some(Throttle { until: self.now.saturating_add(THROTTLE), appended }));
        }
    }

    /// Returns the queue in which a peer that lacks the entries from `low` on has to wait, or
    /// `None` if it need not wait.
    pub fn queue_for(&self, low: u64) -> Option<&WaitingPeers> {
        if self.throttle.get().is_some() && low <= self.position.far {
            Some(&self.throttled)
        } else {
            self.is_over().then_some(&self.next_turn)
        }
    }

    fn is_over(&self) -> bool {
        self.given.get() >= self.bytes_per_turn
    }

    /// Whether a deferred request will be resumed in the next turn.
    pub fn has_waiting(&self) -> bool {
        !self.next_turn.is_empty() || (self.throttle.get().is_none() && !self.throttled.is_empty())
    }

    /// The latest time at which the pause ends, if any request is waiting for that.
    pub fn throttled_until(&self) -> Option<Micros> {
        self.throttle.get().filter(|_| !self.throttled.is_empty()).map(|throttle| throttle.until)
    }

    /// Takes the request that has waited longest, unless the quota of this turn is used up.
    pub fn next(&mut self) -> Option<GetEntriesContext> {
        if self.is_over() {
            return None;
        }
        let throttled = self.throttle.get().is_some();
        self.next_turn.pop().or_else(|| if throttled { None } else { self.throttled.pop() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_messages_bring_one_far_behind_as_many_bytes_until_it_rests() {
        for limit in [1, 4096, 1 << 20] {
            let mut quota = SendQuota::default();
            quota.set_limit(limit);
            let (mut given, low) = (0, 1);
            quota.begin(1000, LogPosition { committed: 1, appended: 2 * FAR_BEHIND, far: 100 });
            while quota.throttled_until().is_none() {
                quota.begin(1000, quota.position);
                quota.spend(low, 1024);
                given += 1024;
                assert!(given <= QUOTA_BYTES, "limit {limit}: it never rests");
                // A request is put into whatever queue the quota names.
                if let Some(waiting) = quota.queue_for(low) {
                    waiting.push(GetEntriesContext::empty(true));
                }
            }
            assert_eq!((given, quota.throttled_until()), (QUOTA_BYTES, Some(1000 + THROTTLE)), "limit {limit}");
        }
    }
}
