//! Sends the commands of a client's session in the order of their calls, also when they are resent (S39, admission).
//!
//! A connection delivers its commands in order, and the leader keeps that order. When a connection ends, the leader
//! drops its waiting commands. So a command is sent only once every earlier one is in flight on the same connection.
//!
//! ```text
//!   call ─► unsent ─► in flight ─► answered
//!             ▲           │
//!             └───────────┘ its connection, its node or its leader has failed
//! ```
//!
//! A command that must wait for a reason of its own steps aside. Otherwise a burst could hold up the renewal of a
//! lease, or a transaction's commit could wait behind the writers that are waiting for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use super::timing::{DRAIN_TIMEOUT, FAILED_DRAIN_TIMEOUT};
use crate::error::{Committed, Error, ErrorCode};
use crate::sys::locks::lock;

/// The position of a command in the order of the calls.
type Ticket = u64;

/// Whether a command holds up later ones until it is retried after this error. It does not if it has been applied, or
/// if a working node has no room or time for it.
pub(super) fn keeps_place(error: &Error) -> bool {
    match (error.committed, error.code) {
        (Committed::Yes, _) | (_, ErrorCode::Overloaded) => false,
        _ => !error.is_overload_timeout(),
    }
}

/// The commands in flight on one connection.
#[derive(Default)]
struct Flight {
    tickets: BTreeSet<Ticket>,
    /// When later commands stop waiting for these, and take another connection. `None` until one wants to.
    drain_deadline: Option<Instant>,
}

/// Why the first unsent command could not be sent.
struct Obstacle {
    reason: String,
    /// When the next command was sent.
    cleared_at: Option<Instant>,
}

#[derive(Default)]
struct Queue {
    next: Ticket,
    /// The commands that later ones wait for. Only the first is ever woken.
    unsent: BTreeMap<Ticket, Arc<Notify>>,
    /// By the number of the connection. None is empty.
    flights: BTreeMap<u64, Flight>,
    obstacle: Option<Obstacle>,
    /// When the newest command that had to wait behind an unsent one was called.
    queued_at: Option<Instant>,
    /// Is notified of each such command.
    queued: Arc<Notify>,
}

impl Queue {
    fn new_ticket(&mut self) -> Ticket {
        self.next = self.next.saturating_add(1);
        self.next
    }

    fn remove(&mut self, ticket: Ticket) {
        self.unsent.remove(&ticket);
        self.flights.retain(|_, flight| {
            flight.tickets.remove(&ticket);
            !flight.tickets.is_empty()
        });
        if let Some((_, first)) = self.unsent.first_key_value() {
            first.notify_one();
        }
    }

    fn add_in_flight(&mut self, ticket: Ticket, connection: u64) {
        let flight = self.flights.entry(connection).or_default();
        flight.tickets.insert(ticket);
        flight.drain_deadline = None;
        if let Some(obstacle) = &mut self.obstacle {
            obstacle.cleared_at.get_or_insert_with(Instant::now);
        }
    }

    /// Returns until when a command must wait for earlier ones on other connections, or `None` if it need not.
    fn drain_deadline(&mut self, ticket: Ticket, connection: u64) -> Option<Instant> {
        let is_earlier = |flight: &Flight| flight.tickets.first().is_some_and(|first| *first < ticket);
        let others = self.flights.iter_mut().filter(|(number, flight)| **number != connection && is_earlier(flight));
        let deadlines = others.map(|(_, it)| *it.drain_deadline.get_or_insert_with(|| Instant::now() + DRAIN_TIMEOUT));
        deadlines.max().filter(|deadline| *deadline > Instant::now())
    }
}

/// The order of one client's session commands. It outlasts a session that expires.
#[derive(Clone, Default)]
pub(super) struct SendOrder(Arc<Mutex<Queue>>);

impl SendOrder {
    /// Whether a new command may be sent on this connection immediately.
    pub(super) fn is_clear(&self, connection: u64) -> bool {
        let mut queue = lock(&self.0);
        queue.unsent.is_empty() && queue.drain_deadline(Ticket::MAX, connection).is_none()
    }

    /// Adds a new command that was sent because [`Self::is_clear`] held.
    pub(super) fn add_sent(&self, connection: u64) -> Place {
        let mut queue = lock(&self.0);
        let ticket = queue.new_ticket();
        queue.add_in_flight(ticket, connection);
        Place { order: self.clone(), ticket }
    }

    pub(super) fn add_unsent(&self) -> Place {
        let mut queue = lock(&self.0);
        if queue.unsent.is_empty() {
            (queue.obstacle, queue.queued_at) = (None, None);
        } else {
            queue.queued_at = Some(Instant::now());
            queue.queued.notify_one();
        }
        let ticket = queue.new_ticket();
        queue.unsent.insert(ticket, Arc::default());
        Place { order: self.clone(), ticket }
    }
}

/// A command's place in the order. Dropping it lets later commands proceed.
pub(super) struct Place {
    order: SendOrder,
    ticket: Ticket,
}

impl Place {
    /// Waits until no earlier command is unsent. A command that has stepped aside returns to its place.
    pub(super) async fn turn(&self) {
        let changed = self.enqueue();
        while !self.is_next() {
            changed.notified().await;
        }
    }

    /// Whether no earlier command is unsent.
    pub(super) fn is_next(&self) -> bool {
        lock(&self.order.0).unsent.first_key_value().is_none_or(|(first, _)| *first >= self.ticket)
    }

    /// Returns true if the command may be sent on this connection now. Otherwise it waits until that may have changed,
    /// and the caller must choose a connection again.
    pub(super) async fn may_send(&self, connection: u64) -> bool {
        if !self.is_next() {
            return false;
        }
        let Some(deadline) = lock(&self.order.0).drain_deadline(self.ticket, connection) else { return true };
        let _ = timeout_at(deadline, self.enqueue().notified()).await;
        false
    }

    pub(super) fn sent(&self, connection: u64) {
        let mut queue = lock(&self.order.0);
        queue.remove(self.ticket);
        queue.add_in_flight(self.ticket, connection);
    }

    /// Makes later commands wait until this one has been resent.
    pub(super) fn failed(&self, error: &Error) {
        let mut queue = lock(&self.order.0);
        // The other commands on its connection are about to fail too.
        if let Some(flight) = queue.flights.values_mut().find(|flight| flight.tickets.contains(&self.ticket)) {
            flight.drain_deadline = Some(Instant::now() + FAILED_DRAIN_TIMEOUT);
        }
        queue.obstacle = Some(Obstacle { reason: error.message.clone(), cleared_at: None });
        queue.remove(self.ticket);
        queue.unsent.insert(self.ticket, Arc::default());
    }

    /// Notes that this command, and so every later one, has to wait for a connection.
    pub(super) fn connecting(&self, addr: &str) {
        let mut queue = lock(&self.order.0);
        if queue.obstacle.as_ref().is_none_or(|obstacle| obstacle.cleared_at.is_some()) {
            queue.obstacle = Some(Obstacle { reason: format!("cannot connect: {addr}: no reply"), cleared_at: None });
        }
    }

    /// Waits until the newest command behind this one would try to connect, if it had a backoff of its own.
    pub(super) async fn newer_call_is_due(&self) {
        let (queued_at, queued) = {
            let queue = lock(&self.order.0);
            (queue.queued_at, Arc::clone(&queue.queued))
        };
        match queued_at {
            // Each wait doubles that command's age.
            Some(at) => drop(timeout(at.elapsed(), queued.notified()).await),
            None => queued.notified().await,
        }
    }

    /// Lets later commands pass, until the next [`Self::turn`].
    pub(super) fn step_aside(&self) {
        lock(&self.order.0).remove(self.ticket);
    }

    /// Returns the reason if a failure has held up the commands at any moment since `time`.
    pub(super) fn obstacle_since(&self, time: Instant) -> Option<String> {
        let queue = lock(&self.order.0);
        let obstacle = queue.obstacle.as_ref()?;
        obstacle.cleared_at.is_none_or(|at| at >= time).then(|| obstacle.reason.clone())
    }

    fn enqueue(&self) -> Arc<Notify> {
        Arc::clone(lock(&self.order.0).unsent.entry(self.ticket).or_default())
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.step_aside();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::tests::run;

    fn reset() -> Error {
        Error::unknown(ErrorCode::ConnectionFailed, "reset")
    }

    #[test]
    fn s39_failed_commands_go_first_in_whatever_order_they_have_failed() {
        let order = SendOrder::default();
        let sent = [(); 3].map(|()| order.add_sent(1));
        assert!(order.is_clear(1));
        [2, 0, 1].into_iter().for_each(|at| sent[at].failed(&reset()));
        assert!(!order.is_clear(2));

        let new = order.add_unsent();
        let all: Vec<&Place> = sent.iter().chain([&new]).collect();
        for (at, place) in all.iter().enumerate() {
            assert!(place.is_next() && !all[at + 1..].iter().any(|later| later.is_next()), "{at}");
            place.sent(2);
        }
        assert!(order.is_clear(2));
    }

    #[test]
    fn s39_a_command_that_ends_or_steps_aside_wakes_the_next() {
        run(async {
            let order = SendOrder::default();
            let [cancelled, refused, last] = [(); 3].map(|()| order.add_unsent());
            let others = async {
                drop(cancelled);
                tokio::task::yield_now().await;
                assert!(!last.is_next());
                refused.step_aside();
            };
            tokio::join!(last.turn(), others);
        });
    }

    #[test]
    fn s39_another_connection_is_used_once_the_first_has_drained_or_after_a_limited_wait() {
        run(async {
            let order = SendOrder::default();
            let answered = order.add_sent(1);
            assert!(!order.is_clear(2));
            drop(answered);
            assert!(order.is_clear(2));

            let _never_answered = order.add_sent(1);
            let next = order.add_unsent();
            assert!(!next.may_send(2).await);
            while !next.may_send(2).await {}
            next.sent(2);
            assert!(order.is_clear(2));
        });
    }
}
