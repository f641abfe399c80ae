//! The byte budget for the requests and results that a node holds (`max_buffer_bytes`; S37, byte budget).
//!
//! | Share | Holds | Limit |
//! |---|---|---|
//! | `calls` | Clients' calls, from before their body is read until they are answered | `max_inflight_bytes` |
//! | `pending` | The commands and queries that the core has accepted | `max_pending_bytes` |
//! | `uncommitted` | The commands that are not yet committed, or not yet on this node's disk | `max_uncommitted_size` |
//! | `replies` | The results that clients have not read ([`replies`]) | `max_reply_bytes` |
//!
//! A command can be in several shares, but counts only once towards the total. The total also counts the frames that
//! are being read from peers, the copies that the state machine gets, and entries that the log cache has no room for.
//!
//! The total is checked only where bytes enter the node, so nothing is read first and dropped later for its sake. The
//! core enforces the limits of `pending` and `uncommitted` on its own counters, which keeps it deterministic, and
//! reports them here ([`Budget::report`]).
//!
//! Invariants:
//!
//! - A body is admitted only if there is also room for its [`COPIES`]. Large bodies therefore leave room for small ones.
//! - One *extra* call, one extra frame and one extra result may exceed the limits. So a message of any allowed size
//!   gets through, whatever fills the budget.
//! - Small calls, small frames and results can always use an eighth of the total, whatever the other shares hold.
//! - Calls never wait for room, because their unread bodies would fill the connection's HTTP/2 window. A frame waits
//!   only for this node's disk and for the extra frame, so replication never depends on a client.

mod replies;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use crate::types::config::Config;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::status::{Resource, ShareStatus};
use replies::Replies;
pub(crate) use replies::Reservation;
pub use replies::{Account, Charge, ResultKind, SMALL_REPLY_BYTES, result_dropped};

/// The fixed cost of a call. It covers a small reply, and bounds the number of empty or stalled calls.
pub const PER_CALL: usize = SMALL_REPLY_BYTES;
/// Calls and frames up to this size are small. That includes every call on a client's stream.
pub const SMALL_BODY_BYTES: usize = (64 << 10) + 2 * PER_CALL;
/// How often a command or a query is copied on its way to the state machine: into an event, and by the application.
pub const COPIES: usize = 2;

/// Whether a client that holds `held` bytes of a share may take `bytes` of the `free` ones. A lone client can take
/// about half of the share, and each of n clients about one part in n + 1.
fn fits_share(held: usize, bytes: usize, free: usize) -> bool {
    held.saturating_add(bytes) <= free.saturating_sub(free / 8)
}

/// Returns the limit of `pending` or `uncommitted` for a request of `bytes`. A small one may exceed the setting by
/// 16 KiB for each MiB, because two of the largest commands can fill the share completely.
pub(crate) fn limit_for(bytes: u64, setting: u64) -> u64 {
    let headroom = if bytes <= SMALL_BODY_BYTES as u64 { (setting >> 20) << 14 } else { 0 };
    setting.saturating_add(headroom)
}

/// Returns by how much light callers may exceed a limit that others have filled (S39, admission).
pub(crate) fn light_reserve(setting: u64) -> u64 {
    setting / 8
}

/// Whether a caller that would have `own` bytes may use that reserve, while all callers have `used` bytes. It gets at
/// most half of what is left, so there is always room for a lighter caller.
pub(crate) fn fits_light_reserve(own: u64, used: u64, setting: u64) -> bool {
    let left = light_reserve(setting).saturating_sub(used.saturating_sub(setting));
    own <= left / 2
}

fn with_copies(bytes: usize) -> usize {
    bytes.saturating_mul(COPIES + 1)
}

fn sum<const N: usize>(sizes: [usize; N]) -> usize {
    sizes.into_iter().fold(0, usize::saturating_add)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn to_size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// The total and the limit of each share, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub total: usize,
    /// Whether the total rejects anything. It does only if it is below the sum of the shares' settings.
    pub is_total_enforced: bool,
    pub calls: usize,
    pub pending: usize,
    pub uncommitted: usize,
    pub replies: usize,
    /// The largest command.
    pub command: usize,
}

impl Limits {
    pub fn of(config: &Config) -> Self {
        let [calls, pending, uncommitted, replies] =
            [config.max_inflight_bytes, config.max_pending_bytes, config.max_uncommitted_size, config.max_reply_bytes]
                .map(to_size);
        let shares = sum([calls, pending, uncommitted, replies]);
        let total = config.max_buffer_bytes.map_or(shares, to_size);
        // A client gets about half of the share, and the largest call must fit into that.
        let calls = calls.max(to_size(config.max_call_bytes()).saturating_mul(2));
        let command = to_size(config.max_proposal_size);
        Limits { total, is_total_enforced: total < shares, calls, pending, uncommitted, replies, command }
    }

    /// The part of the total that no other share can take from small calls, small frames or results.
    fn guaranteed(&self) -> usize {
        self.total / 8
    }
}

/// What the core holds, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CoreUsage {
    pub pending: usize,
    pub uncommitted: usize,
    /// The entries that a follower has received and not written yet.
    pub unwritten: usize,
    /// The entries in the log cache, committed or not.
    pub cached: usize,
    /// Everything that counts towards the total, and is not already charged as a call.
    pub total: usize,
}

#[derive(Default)]
struct Ledger {
    core: CoreUsage,
    /// The longest queue of messages for a peer. It keeps entries alive that have left the log cache.
    unsent_bytes: usize,
    small_call_bytes: usize,
    /// Excludes the extra call.
    large_call_bytes: usize,
    /// The number of large calls of each size.
    large_calls: BTreeMap<usize, usize>,
    /// The size of the extra call, or 0.
    extra_call_bytes: usize,
    frame_bytes: usize,
    has_extra_frame: bool,
    /// The readers of the frames that wait for room.
    waiting_frames: Vec<Waker>,
    replies: Replies,
}

impl Ledger {
    fn call_bytes(&self) -> usize {
        sum([self.small_call_bytes, self.large_call_bytes, self.extra_call_bytes])
    }

    fn used(&self) -> usize {
        let unsent = self.unsent_bytes.saturating_sub(self.core.cached);
        sum([self.core.total, unsent, self.call_bytes(), self.frame_bytes, self.replies.bytes()])
    }

    /// The bytes that the total has free for new calls and results.
    fn free(&self, limits: &Limits) -> usize {
        match limits.is_total_enforced {
            true => limits.total.saturating_sub(self.used()),
            false => usize::MAX,
        }
    }

    /// Like [`Self::free`], for a user of the guaranteed part that holds `held` bytes.
    fn free_or_guaranteed(&self, limits: &Limits, held: usize) -> usize {
        self.free(limits).max(limits.guaranteed().saturating_sub(held))
    }
}

struct Shared {
    limits: Limits,
    ledger: Mutex<Ledger>,
    wake: Box<dyn Fn() + Send + Sync>,
    accounts: AtomicU64,
    dropped_queries: AtomicU64,
    dropped_commands: AtomicU64,
}

/// The budget of one node. Clones share it, and any thread may use it.
#[derive(Clone)]
pub struct Budget(Arc<Shared>);

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Budget").field(&self.0.limits).finish()
    }
}

impl Budget {
    /// `wake` is called when a waiting query may have got room. The core must then be polled.
    pub fn new(limits: Limits, wake: impl Fn() + Send + Sync + 'static) -> Self {
        Budget(Arc::new(Shared {
            limits,
            ledger: Mutex::default(),
            wake: Box::new(wake),
            accounts: AtomicU64::new(1),
            dropped_queries: AtomicU64::new(0),
            dropped_commands: AtomicU64::new(0),
        }))
    }

    /// Returns a budget with the default settings, except for `max_reply_bytes`.
    pub fn for_replies(max_reply_bytes: u64) -> Self {
        Self::new(Limits::of(&Config { max_reply_bytes, ..Config::default() }), || {})
    }

    pub fn limits(&self) -> &Limits {
        &self.0.limits
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        lock(&self.0.ledger)
    }

    /// Wakes the frames and queries that wait for room.
    fn released(&self, mut ledger: MutexGuard<'_, Ledger>) {
        let frames = std::mem::take(&mut ledger.waiting_frames);
        let is_awaited = std::mem::take(&mut ledger.replies.is_awaited);
        drop(ledger);
        frames.into_iter().for_each(Waker::wake);
        if is_awaited {
            (self.0.wake)();
        }
    }

    /// Records what the core holds now.
    pub fn report(&self, usage: CoreUsage) {
        let mut ledger = self.ledger();
        let (used, unwritten) = (ledger.used(), ledger.core.unwritten);
        ledger.core = usage;
        if ledger.used() < used || usage.unwritten < unwritten {
            self.released(ledger);
        }
    }

    /// Records the size of the longest queue of messages for a peer.
    pub fn report_unsent(&self, bytes: usize) {
        let mut ledger = self.ledger();
        if bytes < std::mem::replace(&mut ledger.unsent_bytes, bytes) {
            self.released(ledger);
        }
    }

    /// Opens the account for the calls of one call stream, or for the unary calls of one connection. They are
    /// separate, so that a client's large commands do not crowd out its small ones.
    pub fn call_account(&self) -> Arc<CallAccount> {
        Arc::new(CallAccount { budget: self.clone(), held: AtomicUsize::new(0) })
    }

    /// Checks that the node's own application may submit `bytes`, after `queued` bytes that the core has not seen yet.
    /// They count once the core reports them.
    pub fn check_local(&self, queued: u64, bytes: u64) -> Result<()> {
        let (limits, queued, bytes) = (self.limits(), to_size(queued), to_size(bytes));
        if !limits.is_total_enforced || bytes == 0 {
            return Ok(());
        }
        let ledger = self.ledger();
        let held = ledger.core.pending.saturating_add(queued);
        // The state machine gets a batch of many commands in parts.
        let needed = sum([queued, bytes, bytes.min(limits.command).saturating_mul(COPIES)]);
        let is_extra = held < bytes.saturating_sub(bytes / 8);
        let is_small = bytes <= SMALL_BODY_BYTES && held < limits.total.saturating_add(limits.command);
        match is_extra || is_small || needed <= ledger.free(limits) {
            true => Ok(()),
            false => Err(total_is_full(limits)),
        }
    }

    /// Charges a peer's frame before it is read. If it must wait, `waker` is woken when it may have got room.
    pub fn poll_frame(&self, bytes: usize, waker: &Waker) -> Poll<FrameCharge> {
        let (limits, mut ledger) = (self.limits(), self.ledger());
        let fits = with_copies(bytes) <= limits.total.saturating_sub(ledger.used());
        let is_extra = !fits && bytes > SMALL_BODY_BYTES;
        let is_disk_behind = ledger.core.unwritten > limits.guaranteed();
        if (!fits && is_disk_behind) || (is_extra && ledger.has_extra_frame) {
            if !ledger.waiting_frames.iter().any(|waiting| waiting.will_wake(waker)) {
                ledger.waiting_frames.push(waker.clone());
            }
            return Poll::Pending;
        }
        ledger.frame_bytes = ledger.frame_bytes.saturating_add(bytes);
        ledger.has_extra_frame |= is_extra;
        Poll::Ready(FrameCharge { budget: self.clone(), bytes, is_extra })
    }

    /// Returns the rows of the status: the total, and then each share.
    pub fn shares(&self) -> [ShareStatus; 5] {
        let (limits, ledger) = (self.limits(), self.ledger());
        let row = |name: &str, limit: usize, used: usize, within: Option<&str>| ShareStatus {
            resource: Resource::Memory,
            name: name.into(),
            limit: limit as u64,
            used: Some(used as u64),
            within: within.map(Into::into),
        };
        let within = Some("buffers");
        [
            row("buffers", limits.total, ledger.used(), None),
            row("calls", limits.calls, ledger.call_bytes(), within),
            row("pending", limits.pending, ledger.core.pending, within),
            row("uncommitted", limits.uncommitted, ledger.core.uncommitted, within),
            row("replies", limits.replies, ledger.replies.bytes(), within),
        ]
    }
}

fn overloaded(what: String) -> Error {
    let text = format!("{what}; try again later, send less at a time, or raise that setting");
    Error::not_done(ErrorCode::Overloaded, text)
}

fn total_is_full(limits: &Limits) -> Error {
    overloaded(format!("the requests and results that this node holds fill max_buffer_bytes ({})", limits.total))
}

/// One client's use of the share `calls`.
#[derive(Debug)]
pub struct CallAccount {
    budget: Budget,
    /// Changed only while the ledger is locked.
    held: AtomicUsize,
}

impl CallAccount {
    /// Charges a call before its body is read.
    pub fn take(self: &Arc<Self>, bytes: usize) -> Result<CallCharge> {
        let (limits, mut guard) = (self.budget.limits(), self.budget.ledger());
        let (ledger, held) = (&mut *guard, self.held.load(Ordering::Relaxed));
        let is_small = bytes <= SMALL_BODY_BYTES;
        let free_in_share = limits.calls.saturating_sub(sum([ledger.small_call_bytes, ledger.large_call_bytes]));
        let fits_calls = fits_share(held, bytes, free_in_share);
        let fits_total = match is_small {
            true => fits_share(held, bytes, ledger.free_or_guaranteed(limits, ledger.small_call_bytes)),
            false => with_copies(bytes) <= ledger.free(limits),
        };
        // Smaller calls could otherwise keep the budget too full for this one forever.
        let may_be_extra = || {
            let rivals = ledger.large_calls.range(bytes.saturating_sub(bytes / 8)..);
            held <= SMALL_BODY_BYTES && ledger.extra_call_bytes == 0 && rivals.take(1).count() == 0
        };
        let kind = match (fits_calls && fits_total, is_small) {
            (true, true) => CallKind::Small,
            (true, false) => CallKind::Large,
            (false, false) if may_be_extra() => CallKind::Extra,
            (false, _) if fits_calls => return Err(total_is_full(limits)),
            (false, _) => {
                let limit = limits.calls;
                return Err(overloaded(format!(
                    "calls in flight fill this client's share of max_inflight_bytes ({limit})"
                )));
            }
        };
        let total = kind.total(ledger);
        *total = total.saturating_add(bytes);
        if kind == CallKind::Large {
            let count = ledger.large_calls.entry(bytes).or_default();
            *count = count.saturating_add(1);
        }
        self.held.store(held.saturating_add(bytes), Ordering::Relaxed);
        Ok(CallCharge { account: Arc::clone(self), bytes, kind })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallKind {
    Small,
    Large,
    Extra,
}

impl CallKind {
    fn total(self, ledger: &mut Ledger) -> &mut usize {
        match self {
            CallKind::Small => &mut ledger.small_call_bytes,
            CallKind::Large => &mut ledger.large_call_bytes,
            CallKind::Extra => &mut ledger.extra_call_bytes,
        }
    }
}

/// Counts a call against the budget until it is dropped.
#[derive(Debug)]
pub struct CallCharge {
    account: Arc<CallAccount>,
    bytes: usize,
    kind: CallKind,
}

impl CallCharge {
    /// Takes over another charge of the same account, if both are for small calls. Otherwise it is released.
    pub fn merge(&mut self, mut other: CallCharge) {
        if (self.kind, other.kind) == (CallKind::Small, CallKind::Small) {
            self.bytes = self.bytes.saturating_add(std::mem::take(&mut other.bytes));
        }
    }
}

impl Drop for CallCharge {
    fn drop(&mut self) {
        if self.bytes == 0 {
            return;
        }
        let mut ledger = self.account.budget.ledger();
        let total = self.kind.total(&mut ledger);
        *total = total.saturating_sub(self.bytes);
        if self.kind == CallKind::Large {
            match ledger.large_calls.get_mut(&self.bytes) {
                Some(count) if *count > 1 => *count = count.saturating_sub(1),
                _ => drop(ledger.large_calls.remove(&self.bytes)),
            }
        }
        self.account.held.fetch_sub(self.bytes, Ordering::Relaxed);
        self.account.budget.released(ledger);
    }
}

/// Counts a peer's frame against the budget until it is dropped. By then, the core has reported what it keeps of it.
#[derive(Debug)]
pub struct FrameCharge {
    budget: Budget,
    bytes: usize,
    is_extra: bool,
}

impl FrameCharge {
    /// Whether the frame exceeds an enforced total.
    pub fn exceeds_total(&self) -> bool {
        self.is_extra && self.budget.limits().is_total_enforced
    }
}

impl Drop for FrameCharge {
    fn drop(&mut self) {
        let mut ledger = self.budget.ledger();
        ledger.frame_bytes = ledger.frame_bytes.saturating_sub(self.bytes);
        ledger.has_extra_frame &= !self.is_extra;
        self.budget.released(ledger);
    }
}
