//! The byte budget for the calls that a node has received and not answered yet (`max_inflight_bytes`).
//!
//! A call is charged before its body is read, and is rejected if it does not fit its client's share. Calls never wait
//! for room, because their unread bodies would fill the connection's HTTP/2 window.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;

use crate::error::{Error, ErrorCode, Result};
use crate::reply_budget::{fits_share, SMALL_REPLY_BYTES};

/// The fixed cost of a call. It covers a small reply, and bounds the number of empty or stalled calls.
pub const PER_CALL: usize = SMALL_REPLY_BYTES;

#[derive(Debug)]
pub struct CallBudget {
    limit: usize,
    used: AtomicUsize,
}

impl CallBudget {
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(CallBudget { limit, used: AtomicUsize::new(0) })
    }

    pub fn share(self: &Arc<Self>) -> Arc<CallShare> {
        Arc::new(CallShare { budget: Arc::clone(self), held: AtomicUsize::new(0) })
    }

    pub fn free(&self) -> usize {
        self.limit.saturating_sub(self.used.load(Ordering::Relaxed))
    }
}

/// The calls of one call stream, or the unary calls of one connection. They are separate, so that a client's large
/// commands do not crowd out its small ones.
#[derive(Debug)]
pub struct CallShare {
    budget: Arc<CallBudget>,
    held: AtomicUsize,
}

impl CallShare {
    pub fn take(self: &Arc<Self>, bytes: usize) -> Result<CallPermit> {
        if !fits_share(self.held.load(Ordering::Relaxed), bytes, self.budget.free()) {
            let text = format!(
                "calls in flight fill this client's share of max_inflight_bytes ({}); try again later, send less at \
                 a time, or raise that setting",
                self.budget.limit
            );
            return Err(Error::not_done(ErrorCode::Overloaded, text));
        }
        self.held.fetch_add(bytes, Ordering::Relaxed);
        self.budget.used.fetch_add(bytes, Ordering::Relaxed);
        Ok(CallPermit { share: Arc::clone(self), bytes })
    }
}

/// Counts bytes against the budget until it is dropped.
#[derive(Debug)]
pub struct CallPermit {
    share: Arc<CallShare>,
    bytes: usize,
}

impl CallPermit {
    /// Takes over another permit of the same share.
    pub fn merge(&mut self, mut other: CallPermit) {
        self.bytes = self.bytes.saturating_add(std::mem::take(&mut other.bytes));
    }
}

impl Drop for CallPermit {
    fn drop(&mut self) {
        self.share.held.fetch_sub(self.bytes, Ordering::Relaxed);
        self.share.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_that_take_all_they_can_leave_room_for_a_small_call() {
        let budget = CallBudget::new(64 << 20);
        let mut permits = Vec::new();
        for size in [16 << 20, 1 << 20, 64 << 10] {
            for _ in 0..100 {
                let share = budget.share();
                permits.extend(std::iter::from_fn(|| share.take(size).ok()));
            }
        }
        let error = budget.share().take(1 << 20).unwrap_err();
        assert!(error.retryable() && error.message.contains("max_inflight_bytes (67108864)"), "{error}");
        assert!(budget.share().take(PER_CALL + 100).is_ok());
        drop(permits);
        assert_eq!(budget.free(), 64 << 20);
    }
}
