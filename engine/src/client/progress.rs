//! What the attempts of one request have found out so far, and so what its caller is told (S15, three outcomes).

use std::future::pending;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::time::Instant;

use super::cluster::Cluster;
use super::group_start::GroupStart;
use super::send_order::Place;
use crate::error::{Committed, Error, ErrorCode, Result};
use crate::request::{Reply, Request};
use crate::sys::locks::lock;
use crate::transport::rpc::client::Sent;

/// The state of a request's attempts, used to build the error if the deadline passes.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) group_start: GroupStart,
    /// Only a command in the session has one.
    pub(super) place: Option<Place>,
    /// Whether the first attempt has begun.
    pub(super) begun: AtomicBool,
    /// The current attempt: whether it was sent, and the address that is asked.
    pub(super) sent: Mutex<Sent>,
    pub(super) asked: Mutex<String>,
    /// Whether the current attempt is waiting for its connection.
    pub(super) is_connecting: AtomicBool,
    /// Whether an earlier attempt executed the command. `None` means definitely not.
    earlier: Mutex<Option<Committed>>,
    /// The error of the last attempt.
    pub(super) last: Mutex<Option<Error>>,
}

impl Progress {
    pub(super) fn new(group_start: GroupStart, place: Option<Place>) -> Self {
        Progress { group_start, place, ..Progress::default() }
    }

    /// Waits until no earlier command of the session is unsent.
    pub(super) async fn turn(&self) {
        if let Some(place) = &self.place {
            place.turn().await;
        }
    }

    pub(super) fn is_next(&self) -> bool {
        self.place.as_ref().is_none_or(Place::is_next)
    }

    pub(super) fn step_aside(&self) {
        self.place.iter().for_each(Place::step_aside);
    }

    /// Never returns if an earlier command's failure has delayed this one past `last_send`. Its outcome would probably
    /// be unknown if it were sent now. The caller's deadline timer ends the wait.
    pub(super) async fn stop_if_held_up_past(&self, last_send: Option<Instant>) {
        let Some(last_send) = last_send.filter(|last_send| Instant::now() > *last_send) else { return };
        if self.earlier() == Committed::No && self.adopt_obstacle(last_send) && self.group_start.try_reject() {
            self.sit_out().await
        }
    }

    /// Makes no more attempts. The caller's deadline timer ends the wait.
    pub(super) async fn sit_out<T>(&self) -> T {
        self.step_aside();
        pending().await
    }

    /// Returns whether a failure has held up the session's commands since `time`. If so, that becomes the last error
    /// of a command that has none of its own.
    pub(super) fn adopt_obstacle(&self, time: Instant) -> bool {
        let Some(reason) = self.place.as_ref().and_then(|place| place.obstacle_since(time)) else { return false };
        if !self.is_sent() && self.connecting().is_none() {
            let text = format!("an earlier command must be sent first: {reason}");
            lock(&self.last).get_or_insert(Error::not_done(ErrorCode::ConnectionFailed, text));
        }
        true
    }

    pub(super) fn has_begun(&self) -> bool {
        self.begun.load(Ordering::Relaxed)
    }

    pub(super) fn is_sent(&self) -> bool {
        lock(&self.sent).get()
    }

    /// Returns the address that the request was sent to and that has not answered.
    pub(super) fn silent(&self) -> Option<String> {
        self.is_sent().then(|| lock(&self.asked).clone())
    }

    /// Returns the address of the node that the request is still trying to reach.
    pub(super) fn connecting(&self) -> Option<String> {
        self.is_connecting.load(Ordering::Relaxed).then(|| lock(&self.asked).clone())
    }

    pub(super) fn last(&self) -> Option<Error> {
        lock(&self.last).clone()
    }

    /// Records that the node at `addr` was removed. If the client can reach other members, the deadline reports their
    /// outage instead, which callers such as watches outlast.
    pub(super) fn note_removed(&self, cluster: &Cluster, addr: &str, request: &Request, mut error: Error) {
        if cluster.has_other_member(addr, request) && cluster.has_other_entrance(addr) {
            let text = format!(
                "the node at {addr} was removed, and no remaining member has replied; check that they are running, or \
                 pass the address of a current member"
            );
            error = Error::not_done(ErrorCode::NoLeader, text);
        }
        *lock(&self.last) = Some(error);
    }

    /// Returns whether an earlier attempt executed the request.
    pub(super) fn earlier(&self) -> Committed {
        lock(&self.earlier).unwrap_or(Committed::No)
    }

    /// Returns whether any attempt has executed the request, as far as is known now.
    pub(super) fn committed(&self) -> Committed {
        match self.is_sent() {
            true => self.earlier().and(Committed::Unknown),
            false => self.earlier(),
        }
    }

    /// Notes that nothing is in flight.
    pub(super) fn mark_unsent(&self) {
        *lock(&self.sent) = Sent::default();
    }

    pub(super) fn attempt_failed(&self, error: &Error) {
        let known = self.earlier().and(error.committed);
        *lock(&self.earlier) = Some(known);
        self.mark_unsent();
    }

    /// Turns the last attempt's result into the result of all attempts.
    pub(super) fn settled(&self, result: Result<Reply>) -> Result<Reply> {
        result.map_err(|error| {
            self.mark_unsent();
            error.after_attempts(self.earlier())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_doubt_stays_whatever_comes_later_and_what_is_known_to_be_done_stays_done() {
        use Committed::*;
        for (attempts, last, all) in [
            (&[][..], No, No),
            (&[No, No], No, No),
            (&[No], Unknown, Unknown),
            (&[Unknown, No], No, Unknown),
            (&[Unknown, Yes, No], Unknown, Yes),
            (&[Unknown, No], Yes, Yes),
        ] {
            let progress = Progress::default();
            for committed in attempts {
                progress.attempt_failed(&Error::new(ErrorCode::Timeout, *committed, ""));
            }
            let result = progress.settled(Err(Error::new(ErrorCode::Overloaded, last, "full")));
            assert_eq!(result.unwrap_err().committed, all, "{attempts:?} {last:?}");
        }
    }
}
