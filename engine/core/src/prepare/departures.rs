//! Decides what becomes of waiting commands whose caller has gone (S39, admission).
//!
//! Their outcomes are unknown to that caller, so it is safe both to log them and to drop them. They must not keep
//! taking turns, because they could then overwrite another caller's later write. So they are dropped. Only a closing
//! client's commands are logged instead, immediately and if they are little work. Until then they are *detached*.
//!
//! A session's command can have a copy from each of its client's connections, and they arrive in any order. Each
//! connection carries the session's unanswered commands in order, from the first. So the queue has no gap, and keeps that
//! order, as long as a connection's end takes all of its own copies, including those still in transit, and no others.

use std::collections::BTreeMap;

use super::PrepareStep;
use super::held::{Held, Ticket, Waiter};
use super::turns::is_exempt;
use crate::admission::Caller;
use crate::clock::Micros;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::requests::Requests;
use crate::requests::pending::Departure;
use crate::types::cluster::NodeId;
use crate::types::entry_kind::number_of;
use crate::types::error::{Error, ErrorCode};
use crate::types::member_report::DepartureReport;
use crate::types::prepare::PrepareMode;
use crate::types::wire::Forward;

/// The most work that the next caller may have to wait for, if no other one is active.
const MAX_WORK_ALONE_US: Micros = 3_000_000;
/// The same beside other callers.
const MAX_WORK_SHARED_US: Micros = 750_000;
/// The longest wait of a detached command for a transaction, whatever its deadline.
const MAX_WAIT_US: Micros = 30_000_000;

/// Whether this is a step of an orderly close: a client cancels its calls, closes its session, and disconnects.
fn may_be_close(local: &Local, command: &Held, departure: Departure) -> bool {
    match departure {
        // A state machine that judges every command, such as SQL, never runs a cancelled one.
        Departure::Cancelled => command.source.is_client() && local.config.prepare != PrepareMode::Always,
        Departure::Disconnected => command.place.is_none(),
        Departure::SessionClosed => true,
        Departure::MemberEnded => false,
    }
}

/// The answer to a dropped copy. A member that still has a request for it forwards it again.
fn dropped_error() -> Error {
    let text = "the leader dropped the command, because its caller seemed to have gone; retry it";
    Error::not_done(ErrorCode::ConnectionFailed, text)
}

/// Returns the departures that the sender of a forward has reported, if any of them is in that forward. Reports travel
/// on another stream, and can overtake it.
pub(crate) fn earlier_report<'a>(peers: &'a PeerTable, from: NodeId, forward: &Forward) -> Option<&'a DepartureReport> {
    let report = peers.report(from).filter(|report| report.start == forward.start)?.departures.as_deref()?;
    forward.proposals.iter().any(|proposal| reported_departure(report, proposal.sequence).is_some()).then_some(report)
}

/// Whether a forward has a session's command from a connection that is known to have ended.
pub(super) fn has_disconnected_session(peers: &PeerTable, from: NodeId, forward: &Forward) -> bool {
    let Some(report) = earlier_report(peers, from, forward) else { return false };
    let mut in_session = forward.proposals.iter().filter(|proposal| proposal.place.is_some());
    in_session.any(|proposal| reported_departure(report, proposal.sequence) == Some(Departure::Disconnected))
}

pub(crate) fn reported_departure(report: &DepartureReport, request: u64) -> Option<Departure> {
    if report.disconnected.binary_search(&request).is_ok() {
        Some(Departure::Disconnected)
    } else {
        report.cancelled.binary_search(&request).is_ok().then_some(Departure::Cancelled)
    }
}

/// Whether this copy keeps a command whose newest copy has ended with `departure`. It does if this leader would hear of
/// it when its own caller goes.
fn keeps_command(local: &Local, peers: &PeerTable, requests: &Requests, waiter: Waiter, departure: Departure) -> bool {
    if waiter.forward.is_none() {
        return requests.get(waiter.origin.sequence).is_some();
    }
    // The earlier attempt may have timed out on its member, which then never hears of the cancellation.
    if departure == Departure::Cancelled {
        return false;
    }
    let member = waiter.origin.node;
    let is_responding = peers.info(member).is_some_and(|info| local.is_recent(info.at));
    is_responding && peers.report(member).is_some()
}

/// Returns each copy whose caller has gone, and the earlier copies from the same connection.
fn ended_copies(command: &Held, has_left: impl Fn(Waiter) -> bool) -> Vec<Waiter> {
    let mut ended: Vec<Waiter> = Vec::new();
    for waiter in command.waiters.iter().rev().copied() {
        if has_left(waiter) || ended.iter().any(|later| later.shares_connection(waiter)) {
            ended.push(waiter);
        }
    }
    ended
}

impl PrepareStep {
    /// Ends the copies for which `departure_of` returns a departure, and handles the commands that have no other.
    pub(crate) fn callers_left(
        &mut self,
        local: &Local,
        peers: &PeerTable,
        requests: &Requests,
        departure_of: impl Fn(Waiter) -> Option<Departure>,
    ) {
        let running = self.spanning.and_then(|spanning| spanning.ticket);
        let mut by_caller: BTreeMap<Caller, BTreeMap<Ticket, Departure>> = BTreeMap::new();
        let mut still_wanted: Vec<(Ticket, Vec<Waiter>)> = Vec::new();
        for (ticket, command) in self.held.queued() {
            let ended = ended_copies(command, |waiter| departure_of(waiter).is_some());
            let goes_next = || Some(ticket) == running || is_exempt(&self.admission, command);
            if ended.is_empty() || goes_next() {
                continue;
            }

            let has_other_copy = |departure| {
                let mut others = command.waiters.iter().filter(|it| ended.iter().all(|gone| gone.origin != it.origin));
                others.any(|other| keeps_command(local, peers, requests, *other, departure))
            };
            match command.waiters.last().and_then(|newest| departure_of(*newest)) {
                Some(departure) if !has_other_copy(departure) => {
                    by_caller.entry(command.caller).or_default().insert(ticket, departure);
                }
                _ => still_wanted.push((ticket, ended)),
            }
        }

        let error = dropped_error();
        for (ticket, ended) in still_wanted {
            self.held.remove_waiters(ticket, &ended);
            ended.into_iter().for_each(|waiter| self.tell_failed(waiter, error.clone()));
        }
        for (caller, departures) in by_caller {
            self.detach_or_drop(local, caller, &departures);
        }
    }

    /// Logs each request to close a session, unless it would overtake detached commands.
    pub(super) fn release_closes(&mut self, local: &Local) {
        for close in std::mem::take(&mut self.closes) {
            let session = number_of(&close.data);
            let caller = Caller::Session(session);
            let departures = self.attached_commands(caller).map(|(ticket, _)| (ticket, Departure::SessionClosed));
            self.detach_or_drop(local, caller, &departures.collect());

            if self.held.of_session(session).any(|command| command.is_detached) {
                self.closes.push(close);
            } else {
                self.extra.push(close);
            }
        }
    }

    fn attached_commands(&self, caller: Caller) -> impl Iterator<Item = (Ticket, &Held)> {
        let commands = self.held.ready_of(caller).filter_map(|ticket| Some((ticket, self.held.get(ticket)?)));
        commands.filter(|(_, command)| !command.is_detached)
    }

    fn detach_or_drop(&mut self, local: &Local, caller: Caller, departures: &BTreeMap<Ticket, Departure>) {
        if departures.is_empty() {
            return;
        }

        let is_closing = self.attached_commands(caller).all(|(ticket, command)| {
            departures.get(&ticket).is_some_and(|departure| may_be_close(local, command, *departure))
        });
        if is_closing && self.has_room_for_all(local, caller) {
            let deadline = local.now.saturating_add(MAX_WAIT_US);
            departures.keys().for_each(|ticket| self.held.detach(*ticket, deadline));
            return;
        }

        let error = dropped_error();
        for command in self.held.remove_all(departures.keys().copied().collect()) {
            self.fail_held(&command, &error);
        }
    }

    /// Whether all commands of a caller may go next.
    fn has_room_for_all(&self, local: &Local, caller: Caller) -> bool {
        if self.offers_all() || self.admission.status.is_overloaded(local.now) {
            return false;
        }

        let is_alone = self.held.heads().all(|(other, _)| other == caller) && self.admission.is_alone_in_log(caller);
        if !is_alone && !self.admission.has_measured_cost() {
            return false;
        }

        let max_work = if is_alone { MAX_WORK_ALONE_US } else { MAX_WORK_SHARED_US };
        let queued_work = self.admission.work_of(self.held.ready_counts());
        queued_work.saturating_add(self.admission.unapplied_work()) <= max_work
    }
}
