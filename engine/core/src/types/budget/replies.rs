//! The share of the budget for the results that a node holds for its clients (`max_reply_bytes`).
//!
//! A result is charged from the moment the state machine returns it until its last byte has been written to a socket.
//! Buffers are identified by their address, so one that many watchers share is charged once.
//!
//! Invariants:
//!
//! - The charged bytes never exceed the limit, except for one extra result that does not fit. A result of any size can
//!   therefore be sent once the earlier ones have been read.
//! - No result takes all of the free bytes, and no client takes much more than it leaves to the others
//!   ([`fits_share`]). A client that does not read its replies therefore leaves room for smaller ones.
//! - Query results use at most half of the budget. A query can run again, but a dropped command result is lost.
//! - Nothing blocks on the budget. The caller of a failed charge drops the result.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::{Budget, Ledger, Limits, fits_share, lock, sum};
use crate::types::error::{Committed, Error, ErrorCode};
use crate::types::status::ReplyStatus;

/// Results up to this size are not charged. The fixed cost of their call covers them.
pub const SMALL_REPLY_BYTES: usize = 1024;

/// Returns the error for a result that was dropped because the budget had no room for it.
pub fn result_dropped(committed: Committed, bytes: usize, limit: usize) -> Error {
    let code = if committed == Committed::No { ErrorCode::Overloaded } else { ErrorCode::ResultLost };
    let text = format!(
        "the result of {bytes} bytes was dropped, because unread replies fill this client's share of \
         max_reply_bytes ({limit}), or what max_buffer_bytes leaves of it; make fewer calls with large results at a \
         time, or raise those settings"
    );
    Error::new(code, committed, text)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResultKind {
    Query,
    Command,
}

/// The address and length of a buffer.
type BufferId = (usize, usize);

struct Buffer {
    charges: usize,
    /// `None` for the extra result.
    kind: Option<ResultKind>,
}

#[derive(Default)]
pub(super) struct Replies {
    buffers: BTreeMap<BufferId, Buffer>,
    query_bytes: usize,
    command_bytes: usize,
    /// The size of the extra result, or 0.
    pub(super) extra_bytes: usize,
    /// The expected size of the results of running queries.
    reserved_bytes: usize,
    /// Whether a query is waiting for room.
    pub(super) is_awaited: bool,
}

impl Replies {
    pub(super) fn bytes(&self) -> usize {
        sum([self.query_bytes, self.command_bytes, self.extra_bytes])
    }

    fn total(&mut self, kind: Option<ResultKind>) -> &mut usize {
        match kind {
            Some(ResultKind::Query) => &mut self.query_bytes,
            Some(ResultKind::Command) => &mut self.command_bytes,
            None => &mut self.extra_bytes,
        }
    }

    fn release(&mut self, id: BufferId) {
        let Entry::Occupied(mut buffer) = self.buffers.entry(id) else { return };
        buffer.get_mut().charges = buffer.get().charges.saturating_sub(1);
        if buffer.get().charges == 0 {
            let kind = buffer.remove().kind;
            let total = self.total(kind);
            *total = total.saturating_sub(id.1);
        }
    }
}

impl Ledger {
    fn free_for(&self, limits: &Limits, kind: ResultKind) -> usize {
        let Replies { query_bytes, command_bytes, .. } = self.replies;
        let held = query_bytes.saturating_add(command_bytes);
        let free = limits.replies.saturating_sub(held).min(self.free_or_guaranteed(limits, held));
        match kind {
            ResultKind::Query => free.min((limits.replies / 2).saturating_sub(query_bytes)),
            ResultKind::Command => free,
        }
    }

    fn has_room(&self, limits: &Limits, bytes: usize, kind: ResultKind) -> bool {
        self.replies.extra_bytes == 0 || fits_share(0, bytes, self.free_for(limits, kind))
    }

    fn charge(&mut self, limits: &Limits, id: BufferId, kind: ResultKind) -> bool {
        if let Some(buffer) = self.replies.buffers.get_mut(&id) {
            buffer.charges = buffer.charges.saturating_add(1);
            return true;
        }
        if !self.has_room(limits, id.1, kind) {
            return false;
        }
        let kind = fits_share(0, id.1, self.free_for(limits, kind)).then_some(kind);
        self.replies.buffers.insert(id, Buffer { charges: 1, kind });
        let total = self.replies.total(kind);
        *total = total.saturating_add(id.1);
        true
    }
}

impl Budget {
    /// Opens the account of a client's connection.
    pub fn account(&self) -> Account {
        self.open(self.0.accounts.fetch_add(1, Ordering::Relaxed))
    }

    /// Opens the account of the node's own application. Results are not charged once they are in its queue.
    pub fn local_account(&self) -> Account {
        self.open(0)
    }

    fn open(&self, id: u64) -> Account {
        Account(Arc::new(AccountState { id, budget: self.clone(), usage: Mutex::default() }))
    }

    /// Takes a result from the state machine, with a charge that must be kept until an [`Account`] holds the result.
    /// Returns `None`, without copying the result, if there is no room for it.
    pub fn admit(
        &self,
        result: impl AsRef<[u8]> + Into<Vec<u8>>,
        kind: ResultKind,
    ) -> Option<(Vec<u8>, Option<Charge>)> {
        let bytes = result.as_ref().len();
        if bytes <= SMALL_REPLY_BYTES {
            return Some((result.into(), None));
        }
        let has_room = self.ledger().has_room(self.limits(), bytes, kind);
        if has_room {
            let result = result.into();
            let id = (result.as_ptr().addr(), bytes);
            if self.ledger().charge(self.limits(), id, kind) {
                return Some((result, Some(Charge { budget: self.clone(), account: None, id })));
            }
        }
        self.count_dropped(kind);
        None
    }

    fn count_dropped(&self, kind: ResultKind) {
        let counter = match kind {
            ResultKind::Query => &self.0.dropped_queries,
            ResultKind::Command => &self.0.dropped_commands,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub fn reply_status(&self) -> ReplyStatus {
        let ledger = self.ledger();
        ReplyStatus {
            size: ledger.replies.bytes() as u64,
            limit: self.limits().replies as u64,
            delayed: self.0.dropped_queries.load(Ordering::Relaxed),
            dropped: self.0.dropped_commands.load(Ordering::Relaxed),
        }
    }
}

#[derive(Default)]
struct Usage {
    /// The number of replies that refer to each buffer.
    buffers: BTreeMap<BufferId, usize>,
    held_bytes: usize,
    reserved_bytes: usize,
    /// The size of the client's recent query results.
    expected_bytes: usize,
}

/// Lock the ledger before `usage`.
struct AccountState {
    id: u64,
    budget: Budget,
    usage: Mutex<Usage>,
}

/// One client's use of the budget.
#[derive(Clone)]
pub struct Account(Arc<AccountState>);

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Account").field(&self.0.id).finish()
    }
}

impl PartialEq for Account {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Account {}

impl Default for Account {
    /// Returns a local account without a limit.
    fn default() -> Self {
        Budget::for_replies(u64::MAX).local_account()
    }
}

impl Account {
    pub(crate) fn id(&self) -> u64 {
        self.0.id
    }

    pub(crate) fn is_local(&self) -> bool {
        self.0.id == 0
    }

    pub fn budget(&self) -> &Budget {
        &self.0.budget
    }

    pub fn held_bytes(&self) -> usize {
        lock(&self.0.usage).held_bytes
    }

    /// Charges a result to this client until the returned bytes, and all their clones and slices, are dropped. Returns
    /// `None` if the client's share has no room for it.
    pub fn hold(&self, result: Bytes, kind: ResultKind) -> Option<Bytes> {
        if result.len() <= SMALL_REPLY_BYTES || self.is_local() {
            return Some(result);
        }
        let (budget, id) = (&self.0.budget, (result.as_ptr().addr(), result.len()));
        let mut ledger = budget.ledger();
        let mut usage = lock(&self.0.usage);
        let is_counted = ledger.replies.buffers.get(&id).is_some_and(|buffer| buffer.kind.is_some());
        let free = ledger.free_for(budget.limits(), kind).saturating_add(if is_counted { id.1 } else { 0 });
        // A client's command results may take about three quarters of the budget before one is lost.
        let held = if kind == ResultKind::Command { usage.held_bytes / 4 } else { usage.held_bytes };
        let is_allowed = held == 0 || usage.buffers.contains_key(&id) || fits_share(held, id.1, free);
        if !is_allowed || !ledger.charge(budget.limits(), id, kind) {
            budget.count_dropped(kind);
            return None;
        }
        let replies = usage.buffers.entry(id).or_default();
        *replies = replies.saturating_add(1);
        if *replies == 1 {
            usage.held_bytes = usage.held_bytes.saturating_add(id.1);
        }
        drop((usage, ledger));
        let charge = Charge { budget: budget.clone(), account: Some(self.clone()), id };
        Some(Bytes::from_owner(Held { _charge: charge, result }))
    }

    /// Reserves room for the result of a query that is about to run, or returns `None` if the query must wait.
    /// `known_bytes` is the size of its last result, or 0. Otherwise the client's recent results serve as an estimate.
    pub(crate) fn reserve(&self, known_bytes: usize) -> Option<Reservation> {
        let is_known = known_bytes > SMALL_REPLY_BYTES;
        let bytes = if is_known { known_bytes } else { lock(&self.0.usage).expected_bytes };
        if bytes <= SMALL_REPLY_BYTES {
            return Some(Reservation::default());
        }
        let mut ledger = self.0.budget.ledger();
        let mut usage = lock(&self.0.usage);
        let free = ledger.free_for(self.0.budget.limits(), ResultKind::Query);
        let held = usage.held_bytes.saturating_add(usage.reserved_bytes);
        let may_be_extra = ledger.replies.extra_bytes == 0 && ledger.replies.reserved_bytes <= free;
        // A client that holds nothing never waits because of an estimate, since this result may be small.
        let may_run_alone = held == 0 && (!is_known || may_be_extra);
        if !may_run_alone && !fits_share(held, bytes, free.saturating_sub(ledger.replies.reserved_bytes)) {
            ledger.replies.is_awaited = true;
            return None;
        }
        ledger.replies.reserved_bytes = ledger.replies.reserved_bytes.saturating_add(bytes);
        usage.reserved_bytes = usage.reserved_bytes.saturating_add(bytes);
        Some(Reservation(Some((self.clone(), bytes))))
    }

    /// Records the size of a query result. The estimate rises immediately, and falls gradually.
    pub(crate) fn observe(&self, bytes: usize) {
        let mut usage = lock(&self.0.usage);
        usage.expected_bytes = bytes.max(usage.expected_bytes.saturating_sub(usage.expected_bytes / 4));
    }
}

/// The charge comes first, so that it is released before the buffer's address can be reused.
struct Held {
    _charge: Charge,
    result: Bytes,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.result
    }
}

/// Counts a buffer against the budget until it is dropped.
pub struct Charge {
    budget: Budget,
    account: Option<Account>,
    id: BufferId,
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut ledger = self.budget.ledger();
        ledger.replies.release(self.id);
        if let Some(account) = &self.account {
            let mut usage = lock(&account.0.usage);
            if let Entry::Occupied(mut replies) = usage.buffers.entry(self.id) {
                *replies.get_mut() = replies.get().saturating_sub(1);
                if *replies.get() == 0 {
                    replies.remove();
                    usage.held_bytes = usage.held_bytes.saturating_sub(self.id.1);
                }
            }
        }
        self.budget.released(ledger);
    }
}

/// Room for the result of a running query. It only delays other queries, and does not prevent a charge.
#[derive(Default)]
pub(crate) struct Reservation(Option<(Account, usize)>);

impl Drop for Reservation {
    fn drop(&mut self) {
        let Some((account, bytes)) = &self.0 else { return };
        let mut ledger = account.0.budget.ledger();
        ledger.replies.reserved_bytes = ledger.replies.reserved_bytes.saturating_sub(*bytes);
        let mut usage = lock(&account.0.usage);
        usage.reserved_bytes = usage.reserved_bytes.saturating_sub(*bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use proptest::prelude::*;

    use super::*;

    const KIB: usize = 1024;

    fn budget(limit: usize) -> Budget {
        Budget::for_replies(limit as u64)
    }

    fn result(bytes: usize) -> Bytes {
        vec![0; bytes].into()
    }

    fn fill(account: &Account, bytes: usize, kind: ResultKind) -> Vec<Bytes> {
        std::iter::from_fn(|| account.hold(result(bytes), kind)).collect()
    }

    #[test]
    fn a_shared_buffer_is_charged_once_until_its_last_slice_is_dropped() {
        let budget = budget(100 * KIB);
        let (shared, accounts) = (result(40 * KIB), [budget.account(), budget.account()]);
        let hold = |n: usize| accounts[n % 2].hold(shared.clone(), ResultKind::Query).unwrap();
        let replies: Vec<Bytes> = (0..600).map(hold).collect();
        let slice = replies[1].slice(..1);
        drop(replies);
        assert_eq!(
            (budget.reply_status().size, accounts.each_ref().map(Account::held_bytes)),
            (40 * KIB as u64, [0, 40 * KIB])
        );
        drop(slice);
        assert_eq!(budget.reply_status().size, 0);
    }

    #[test]
    fn clients_that_read_nothing_leave_room_for_another() {
        let budget = budget(1000 * KIB);
        let commands = fill(&budget.account(), 10 * KIB, ResultKind::Command);
        assert_eq!(commands.len(), 77);
        let _queries = [(); 3].map(|()| fill(&budget.account(), 10 * KIB, ResultKind::Query));
        let _extra = budget.account().hold(result(2000 * KIB), ResultKind::Query).unwrap();
        assert!(budget.account().hold(result(2000 * KIB), ResultKind::Query).is_none());
        assert!(budget.account().hold(result(20 * KIB), ResultKind::Query).is_some());
    }

    #[test]
    fn a_waiting_query_is_woken_when_a_reply_has_been_read() {
        let wakes = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&wakes);
        let budget = Budget::new(Limits { replies: 10 * KIB, ..*budget(0).limits() }, move || {
            counter.fetch_add(1, Ordering::Relaxed);
        });
        let (first, second) = (budget.account(), budget.account());
        let unread = first.hold(result(50 * KIB), ResultKind::Query);
        assert!(second.reserve(50 * KIB).is_none());
        second.observe(50 * KIB);
        assert!(second.reserve(0).is_some(), "its next result may be small");
        drop(unread);
        assert_eq!((wakes.load(Ordering::Relaxed), second.reserve(50 * KIB).is_some()), (1, true));
    }

    proptest! {
        #[test]
        fn the_charged_bytes_are_those_of_the_distinct_buffers_and_stay_within_the_limit(
            steps in proptest::collection::vec((0..4usize, 0..4usize, 2..80usize, any::<prop::sample::Index>()), 0..200),
        ) {
            let budget = budget(100 * KIB);
            let accounts = [(); 4].map(|()| budget.account());
            let mut replies: Vec<(Bytes, Bytes)> = Vec::new();
            for (step, account, size, at) in steps {
                let earlier = (!replies.is_empty()).then(|| at.index(replies.len()));
                let (data, kind) = match (step, earlier) {
                    (0, Some(at)) => {
                        replies.swap_remove(at);
                        continue;
                    }
                    (1, Some(at)) => (replies[at].0.clone(), ResultKind::Query),
                    (2, _) => (result(size * KIB), ResultKind::Command),
                    _ => (result(size * KIB), ResultKind::Query),
                };
                let held = accounts[account].hold(data.clone(), kind);
                prop_assert!(held.is_some() || !replies.is_empty());
                replies.extend(held.map(|held| (data, held)));
                let buffers: BTreeMap<_, _> = replies.iter().map(|(data, _)| (data.as_ptr(), data.len())).collect();
                let total: usize = buffers.values().sum();
                prop_assert_eq!(budget.reply_status().size, total as u64);
                prop_assert!(total <= 100 * KIB + buffers.values().max().unwrap_or(&0));
            }
            drop(replies);
            prop_assert_eq!((budget.reply_status().size, accounts.each_ref().map(Account::held_bytes)), (0, [0; 4]));
        }
    }
}
