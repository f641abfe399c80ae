//! Decides what becomes of waiting commands whose caller has gone (S39, admission).
//!
//! Their outcomes are unknown to that caller, so it is safe both to log them and to drop them. They must not keep
//! taking turns, because they could then overwrite another caller's later write. So they are dropped. Only a closing
//! client's commands are logged instead, immediately and if they are little work. Until then they are *detached*.

use std::collections::BTreeMap;

use super::held::{Held, Ticket};
use super::turns::is_exempt;
use super::PrepareStep;
use crate::admission::Caller;
use crate::clock::Micros;
use crate::local::Local;
use crate::requests::pending::Departure;
use crate::types::entry_context::Origin;
use crate::types::entry_kind::number_of;
use crate::types::error::{Error, ErrorCode};
use crate::types::prepare::PrepareMode;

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

impl PrepareStep {
    /// Handles the waiting commands for which `departure_of` returns a departure. It gets the newest request for each,
    /// and the number of that request's client.
    pub(crate) fn callers_left(&mut self, local: &Local, departure_of: impl Fn(Origin, u32) -> Option<Departure>) {
        let running = self.spanning.and_then(|spanning| spanning.ticket);
        let mut by_caller: BTreeMap<Caller, BTreeMap<Ticket, Departure>> = BTreeMap::new();
        for (ticket, command) in self.held.queued() {
            let newest = command.waiters.last();
            let Some(departure) = newest.and_then(|waiter| departure_of(waiter.origin, command.source.client)) else {
                continue;
            };
            let goes_next = Some(ticket) == running || is_exempt(&self.admission, command);
            if !goes_next {
                by_caller.entry(command.caller).or_default().insert(ticket, departure);
            }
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

        // A member that still has a request for the command forwards it again.
        let text = "the leader dropped the command, because its caller seemed to have gone; retry it";
        let error = Error::not_done(ErrorCode::ConnectionFailed, text);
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
