//! Limits the bytes of a client's requests in flight to what the nodes accept.
//!
//! A node rejects a request that it has no room for, and the client then has to send all of it again. So the client
//! keeps a window, as TCP does. It doubles with each round trip until the first `Overloaded`, then falls to the bytes
//! that are still in flight, and from there it grows slowly. Requests beyond the window wait in arrival order.
//!
//! It also limits the number of queries, so that a backlog of them leaves room for commands on the call stream.

use std::sync::{Arc, Mutex};

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::timing::PACER_STALL_TIMEOUT;
use crate::budget::PER_CALL;
use crate::error::{ErrorCode, Result};
use crate::request::{Reply, Request};
use crate::sys::locks::lock;
use crate::transport::protocol::methods::OPEN_CALLS;

/// Requests up to this size are never delayed, so a burst cannot hold up a lock or a lease.
const UNPACED_BYTES: usize = 1 << 10;
/// Requests up to about this size share a stream, on which they arrive in order.
const STREAMED_BYTES: usize = 60 << 10;
/// The first window for streamed requests. A node with the default settings accepts less from one client, so the
/// window does not reorder what the node would have accepted.
const FIRST_STREAMED_WINDOW_BYTES: usize = 32 << 20;
/// The first window for larger requests. The smallest node accepts this much from one client.
const FIRST_LARGE_WINDOW_BYTES: usize = 4 << 20;
const MIN_WINDOW_BYTES: usize = 256 << 10;
const MAX_QUERIES: usize = OPEN_CALLS / 4 * 3;

/// Watches stay open indefinitely, and other queries may be waiting for a stale one that fetches an SQL result.
fn is_counted(request: &Request) -> bool {
    matches!(request, Request::Query(query) if query.seen.is_none() && !query.stale)
}

/// The windows of one client. A node accounts for streamed and larger requests separately, and so does the client.
pub(super) struct Pacer {
    streamed: Arc<Lane>,
    large: Arc<Lane>,
    queries: Arc<Semaphore>,
}

impl Default for Pacer {
    fn default() -> Self {
        Pacer {
            streamed: Lane::new(FIRST_STREAMED_WINDOW_BYTES),
            large: Lane::new(FIRST_LARGE_WINDOW_BYTES),
            queries: Arc::new(Semaphore::new(MAX_QUERIES)),
        }
    }
}

impl Pacer {
    /// Returns the lane of a request and the bytes that it takes there, or `None` if it is not paced.
    fn lane(&self, request: &Request) -> Option<(&Arc<Lane>, usize)> {
        let bytes = request.command_bytes();
        let is_watch = matches!(request, Request::Query(query) if query.seen.is_some());
        let lane = if bytes <= STREAMED_BYTES { &self.streamed } else { &self.large };
        (bytes > UNPACED_BYTES && !is_watch).then_some((lane, bytes.saturating_add(PER_CALL)))
    }

    /// Returns `None` if the request would have to wait.
    pub(super) fn try_send(&self, request: &Request) -> Option<InFlight> {
        let place = match is_counted(request) {
            true => Some(Arc::clone(&self.queries).try_acquire_owned().ok()?),
            false => None,
        };
        let Some((lane, bytes)) = self.lane(request) else { return Some(InFlight::default().with(place)) };
        let _turn = lane.turn.try_lock().ok()?;
        Some(lane.take(bytes, false)?.with(place))
    }

    /// Waits until the request may be sent.
    pub(super) async fn send(&self, request: &Request) -> InFlight {
        let place = match is_counted(request) {
            true => Arc::clone(&self.queries).acquire_owned().await.ok(),
            false => None,
        };
        let Some((lane, bytes)) = self.lane(request) else { return InFlight::default().with(place) };
        let _turn = lane.turn.lock().await;
        let mut is_stalled = false;
        loop {
            if let Some(in_flight) = lane.take(bytes, is_stalled) {
                return in_flight.with(place);
            }
            is_stalled = timeout(PACER_STALL_TIMEOUT, lane.ended.notified()).await.is_err();
        }
    }
}

struct Window {
    limit: usize,
    in_flight: usize,
    was_overloaded: bool,
}

impl Window {
    /// Widens the window, because a node has accepted `bytes`. An unused window stays as it is.
    fn grow(&mut self, bytes: usize) {
        if self.in_flight.saturating_mul(2) <= self.limit {
            return;
        }
        // After a rejection, it grows by a quarter of a request in each round trip.
        let requests = self.limit.checked_div(bytes).unwrap_or(1).max(1);
        let step = if self.was_overloaded { (bytes / 4).checked_div(requests).unwrap_or(0) } else { bytes };
        self.limit = self.limit.saturating_add(step);
    }
}

struct Lane {
    window: Mutex<Window>,
    /// Queues the waiting requests. Only the first one checks the window.
    turn: tokio::sync::Mutex<()>,
    ended: Notify,
}

impl Lane {
    fn new(limit: usize) -> Arc<Self> {
        let window = Mutex::new(Window { limit, in_flight: 0, was_overloaded: false });
        Arc::new(Lane { window, turn: tokio::sync::Mutex::default(), ended: Notify::new() })
    }

    fn take(self: &Arc<Self>, bytes: usize, is_stalled: bool) -> Option<InFlight> {
        let mut window = lock(&self.window);
        let in_flight = window.in_flight;
        if is_stalled {
            window.grow(in_flight);
        } else if in_flight > 0 && in_flight.saturating_add(bytes) > window.limit {
            return None;
        }
        window.in_flight = in_flight.saturating_add(bytes);
        Some(InFlight(Some((Arc::clone(self), bytes)), None))
    }
}

/// Counts a request against its window, until it is dropped.
#[derive(Default)]
pub(super) struct InFlight(Option<(Arc<Lane>, usize)>, Option<OwnedSemaphorePermit>);

impl InFlight {
    fn with(mut self, query_place: Option<OwnedSemaphorePermit>) -> Self {
        self.1 = query_place;
        self
    }

    /// Adjusts the window to the result of an attempt.
    pub(super) fn record(&self, result: &Result<Reply>) {
        let Some((lane, bytes)) = &self.0 else { return };
        let mut window = lock(&lane.window);
        match result {
            Err(error) if error.code == ErrorCode::Overloaded => {
                window.limit = window.limit.min(window.in_flight.saturating_sub(*bytes)).max(MIN_WINDOW_BYTES);
                window.was_overloaded = true;
            }
            Err(_) => {}
            Ok(_) => window.grow(*bytes),
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let Some((lane, bytes)) = &self.0 else { return };
        let mut window = lock(&lane.window);
        window.in_flight = window.in_flight.saturating_sub(*bytes);
        lane.ended.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::error::Error;

    fn command(bytes: usize) -> Request {
        Request::Propose(vec![0; bytes].into())
    }

    /// Returns how many attempts it takes to get `count` commands accepted by a node with room for `room` of them.
    fn attempts(bytes: usize, count: usize, room: usize) -> usize {
        let (pacer, request) = (Pacer::default(), command(bytes));
        let (mut accepted, mut unsent, mut attempts) = (VecDeque::new(), count, 0);
        while unsent > 0 {
            let wave: Vec<InFlight> = std::iter::from_fn(|| pacer.try_send(&request)).take(unsent).collect();
            attempts += wave.len();
            for attempt in wave {
                if accepted.len() < room {
                    accepted.push_back(attempt);
                    unsent -= 1;
                } else {
                    attempt.record(&Err(Error::not_done(ErrorCode::Overloaded, "full")));
                }
            }
            accepted.pop_front().unwrap().record(&Ok(Reply::Done));
        }
        attempts
    }

    #[test]
    fn queries_leave_room_for_commands_on_the_stream() {
        let (pacer, query) = (Pacer::default(), Request::Query(Default::default()));
        let mut sent: Vec<_> = std::iter::from_fn(|| pacer.try_send(&query)).take(OPEN_CALLS).collect();
        assert!(sent.len() < OPEN_CALLS && pacer.try_send(&command(100)).is_some());
        sent.pop();
        assert!(pacer.try_send(&query).is_some());
    }

    #[test]
    fn a_burst_is_sent_little_more_than_once() {
        for (bytes, count, room) in [(100 << 10, 1000, 70), (1 << 20, 200, 7), (6 << 20, 50, 1), (30 << 10, 5000, 240)]
        {
            let attempts = attempts(bytes, count, room);
            assert!(attempts <= count * 4 / 3, "{attempts} attempts for {count} commands of {bytes} bytes");
        }
    }

    #[test]
    fn a_full_window_delays_no_small_command_and_no_large_one_forever() {
        crate::transport::tests::run(async {
            let (pacer, large) = (Pacer::default(), command(16 << 20));
            let _unanswered = pacer.send(&large).await;
            assert!(pacer.try_send(&large).is_none());
            assert!(pacer.try_send(&command(100)).is_some() && pacer.try_send(&command(10_000)).is_some());
            assert!(pacer.send(&large).await.0.is_some());
        });
    }
}
