//! Limits the number of accepted connections. Most slots are open to any caller. Beyond those are a few spare
//! slots, which only cluster members can keep.
//!
//! ```text
//!  accepted ──► a general slot: until it closes
//!           └─► all are in use ──► a spare slot ──(a member's handshake is accepted)──► kept: until it closes
//!                                              ├──(a call)──► rejected with a reason, closed; our client tries another member
//!                                              └──(neither, within the handshake timeout)──► closed
//! ```
//!
//! Without spare slots, clients that keep reconnecting could lock the other members out of a leader, and a leader
//! that does not hear from its members loses leadership.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::transport::types::unreachable::CONNECTION_LIMIT_ADVICE;

/// The maximum number of spare slots. A member uses three connections.
const SPARE: usize = 64;

pub struct ConnectionLimiter {
    limit: usize,
    anybody: Arc<Semaphore>,
    spare: Arc<Semaphore>,
}

impl ConnectionLimiter {
    pub fn new(limit: usize) -> Self {
        ConnectionLimiter {
            limit,
            anybody: Arc::new(Semaphore::new(limit.min(Semaphore::MAX_PERMITS))),
            spare: Arc::new(Semaphore::new((limit / 8).min(SPARE))),
        }
    }

    /// Returns a slot for a newly accepted connection. A connection without a slot is closed immediately, so that
    /// such connections do not fill the backlog.
    pub fn slot(&self, from: SocketAddr) -> Option<ConnectionSlot> {
        if let Ok(permit) = Arc::clone(&self.anybody).try_acquire_owned() {
            return Some(ConnectionSlot { standing: SpareSlot::default(), _permit: permit });
        }
        let permit = Arc::clone(&self.spare).try_acquire_owned().ok()?;
        let spare = Spare { limit: self.limit, from, fate: AtomicU8::new(WAITS) };
        Some(ConnectionSlot { standing: SpareSlot(Some(Arc::new(spare))), _permit: permit })
    }
}

/// The slot of one connection. It is released on drop.
pub struct ConnectionSlot {
    pub standing: SpareSlot,
    _permit: OwnedSemaphorePermit,
}

const WAITS: u8 = 0;
const KEPT: u8 = 1;
const REFUSED: u8 = 2;

struct Spare {
    limit: usize,
    from: SocketAddr,
    fate: AtomicU8,
}

/// Whether a connection holds a spare slot, and the state of that slot. tonic attaches this to each request on the
/// connection.
#[derive(Clone, Default)]
pub struct SpareSlot(Option<Arc<Spare>>);

impl SpareSlot {
    /// Keeps the slot, because the connection belongs to a member.
    pub fn keep(&self) {
        if let Some(spare) = &self.0 {
            spare.fate.store(KEPT, Ordering::Relaxed);
        }
    }

    /// Rejects a client's call if the connection holds a spare slot, and returns the client's address and the
    /// reason. The connection is then closed, unless a member keeps it.
    pub fn refusal(&self) -> Option<(SocketAddr, String)> {
        let spare = self.0.as_ref()?;
        let _ = spare.fate.compare_exchange(WAITS, REFUSED, Ordering::Relaxed, Ordering::Relaxed);
        Some((spare.from, full(spare.limit)))
    }

    pub fn is_refused(&self) -> bool {
        self.0.as_ref().is_some_and(|spare| spare.fate.load(Ordering::Relaxed) == REFUSED)
    }

    /// Whether the connection holds a spare slot that no member has claimed yet, and so will be closed soon.
    pub fn waits(&self) -> bool {
        self.0.as_ref().is_some_and(|spare| spare.fate.load(Ordering::Relaxed) != KEPT)
    }
}

pub fn full(limit: usize) -> String {
    format!("this node has reached its limit of {limit} connections; {CONNECTION_LIMIT_ADVICE}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from() -> SocketAddr {
        ([127, 0, 0, 1], 7).into()
    }

    #[test]
    fn above_the_limit_there_are_a_few_places_for_members() {
        let limiter = ConnectionLimiter::new(16);
        let mut slots: Vec<ConnectionSlot> = std::iter::from_fn(|| limiter.slot(from())).collect();
        assert_eq!(slots.len(), 18);
        assert!(slots.iter().take(16).all(|slot| !slot.standing.waits() && slot.standing.refusal().is_none()));
        assert!(slots.iter().skip(16).all(|slot| slot.standing.waits()));
        slots.remove(0);
        assert!(!limiter.slot(from()).unwrap().standing.waits(), "anybody's places go first");
        for (limit, spare) in [(0, 0), (1, 0), (128, 16), (1024, 64), (100_000, 64)] {
            assert_eq!(ConnectionLimiter::new(limit).spare.available_permits(), spare, "{limit}");
        }
    }

    #[test]
    fn a_spare_place_is_kept_by_a_member_and_by_nobody_who_calls() {
        let spare = |limiter: &ConnectionLimiter| {
            let _anybody: Vec<ConnectionSlot> = (0..8).map(|_| limiter.slot(from()).unwrap()).collect();
            limiter.slot(from()).unwrap().standing
        };
        let limiter = ConnectionLimiter::new(8);
        let called = spare(&limiter);
        assert!(called.refusal().unwrap().1.contains("limit of 8 connections") && called.is_refused());
        let kept = spare(&limiter);
        kept.keep();
        assert!(!kept.waits());
        assert!(kept.refusal().is_some() && !kept.is_refused(), "the call is refused, the member stays");
    }
}
