//! The waiting commands of a client that has closed, or has stopped waiting for all of them (S39, admission).
//!
//! The client has reported their outcomes as unknown, so it is safe both to log them and to drop them. They are
//! logged immediately or not at all, because later they could overwrite what the client's successor has written.

use std::collections::BTreeSet;

use super::held::Held;
use super::PrepareStep;
use crate::admission::Caller;
use crate::clock::Micros;
use crate::local::Local;
use crate::requests::Requests;
use crate::types::entry_kind::number_of;
use crate::types::prepare::PrepareMode;

/// The most work that the next caller may have to wait for, if no other one is active.
const MAX_WORK_ALONE_US: Micros = 3_000_000;
/// The same beside other callers.
const MAX_WORK_SHARED_US: Micros = 750_000;
/// The longest wait of a detached command for a transaction, whatever its deadline.
const MAX_WAIT_US: Micros = 30_000_000;

impl PrepareStep {
    /// Detaches the commands without a session of each client that withdraws all of them, as it does before it closes.
    /// The `withdrawn` requests must still be pending.
    pub(crate) fn detach_withdrawn(&mut self, local: &Local, requests: &Requests, withdrawn: &BTreeSet<u64>) {
        if local.config.prepare == PrepareMode::Always {
            return;
        }

        let is_open = |request| requests.get(request).is_some() && !withdrawn.contains(&request);
        let pending = withdrawn.iter().filter_map(|request| requests.get(*request));
        let callers: BTreeSet<Caller> = pending.map(|pending| pending.source.caller(local.id, None)).collect();
        for caller in callers {
            let commands = self.held.ready_of(caller).filter_map(|ticket| self.held.get(ticket));
            let still_waits = commands.flat_map(|command| &command.waiters).any(|it| is_open(it.origin.sequence));
            if !still_waits {
                self.detach(local, requests, caller);
            }
        }
    }

    /// Logs each request to close a session, unless it would overtake detached commands.
    pub(super) fn release_closes(&mut self, local: &Local, requests: &Requests) {
        for close in std::mem::take(&mut self.closes) {
            let session = number_of(&close.data);
            let waits = match close.is_detached {
                false => self.detach(local, requests, Caller::Session(session)),
                true => self.held.has_commands_of_session(session),
            };
            match waits {
                true => self.closes.push(Held { is_detached: true, ..close }),
                false => self.extra.push(close),
            }
        }
    }

    /// Makes the commands of a client that has left go next, if there is room for all of them. Returns whether it does.
    pub(crate) fn detach(&mut self, local: &Local, requests: &Requests, caller: Caller) -> bool {
        if !self.has_commands_of(caller) || !self.may_detach(local, caller) {
            return false;
        }

        // As in `admit`, a command in a session needs no pending request.
        let keeps_all = matches!(caller, Caller::Session(_)) && local.config.prepare != PrepareMode::Always;
        let mut tickets: Vec<_> = self.held.ready_of(caller).collect();
        tickets.retain(|ticket| keeps_all || self.held.is_awaited(*ticket, requests, self.term));
        for ticket in tickets {
            self.held.detach(ticket, local.now.saturating_add(MAX_WAIT_US));
        }
        true
    }

    pub(crate) fn has_commands_of(&self, caller: Caller) -> bool {
        self.held.head_of(caller).is_some()
    }

    fn may_detach(&self, local: &Local, caller: Caller) -> bool {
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
