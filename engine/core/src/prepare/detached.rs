//! The waiting commands of a client that has closed, or has stopped waiting for all of them (S39, admission).
//!
//! The client has reported their outcomes as unknown, so it is safe both to log them and to drop them.

use std::collections::BTreeSet;

use super::held::{Held, Priority};
use super::PrepareStep;
use crate::admission::Caller;
use crate::clock::Micros;
use crate::local::Local;
use crate::requests::Requests;
use crate::types::entry_kind::number_of;
use crate::types::prepare::PrepareMode;

/// Commands are detached only while the whole queue has at most this much work.
const MAX_QUEUED_WORK_US: Micros = 10_000_000;
/// The most work that is logged at once for a closed client, because the next caller waits behind it.
const MAX_EXEMPT_WORK_US: Micros = 3_000_000;
/// The longest wait of a detached command, whatever its deadline.
const MAX_WAIT_US: Micros = 30_000_000;

impl PrepareStep {
    /// Detaches the commands without a session of each client that withdraws all of them, as it does before it closes.
    /// The `withdrawn` requests must still be pending.
    pub(crate) fn detach_withdrawn(&mut self, local: &Local, requests: &Requests, withdrawn: &BTreeSet<u64>) {
        if local.config.prepare == PrepareMode::Always || !self.may_detach(local) {
            return;
        }

        let is_open = |request| requests.get(request).is_some() && !withdrawn.contains(&request);
        let pending = withdrawn.iter().filter_map(|request| requests.get(*request));
        let callers: BTreeSet<Caller> = pending.map(|pending| pending.source.caller(local.id, None)).collect();
        for caller in callers {
            let commands = self.held.ready_of(caller).filter_map(|ticket| self.held.get(ticket));
            let still_waits = commands.flat_map(|command| &command.waiters).any(|it| is_open(it.origin.sequence));
            if !still_waits {
                self.detach(local, requests, caller, Priority::Detached);
            }
        }
    }

    /// Keeps the commands of a client that has closed, unless the cluster is overloaded. Returns whether it does.
    pub(crate) fn detach_closed(&mut self, local: &Local, requests: &Requests, caller: Caller) -> bool {
        if self.held.head_of(caller).is_none() || !self.may_detach(local) {
            return false;
        }

        let is_alone = self.held.heads().all(|(other, _)| other == caller) && self.admission.is_alone_in_log(caller);
        let is_exempt = is_alone && self.queued_work() <= MAX_EXEMPT_WORK_US;
        self.detach(local, requests, caller, if is_exempt { Priority::Exempt } else { Priority::Detached });
        true
    }

    /// Logs each request to close a session, unless it would overtake commands that are kept.
    pub(super) fn release_closes(&mut self, local: &Local, requests: &Requests) {
        for close in std::mem::take(&mut self.closes) {
            let session = number_of(&close.data);
            let is_new = close.priority == Priority::Normal;
            let waits = match is_new {
                true => self.detach_closed(local, requests, Caller::Session(session)),
                false => self.held.has_commands_of_session(session),
            };
            match waits {
                true => self.closes.push(Held { priority: Priority::Detached, ..close }),
                false => self.extra.push(close),
            }
        }
    }

    fn may_detach(&self, local: &Local) -> bool {
        !self.offers_all()
            && !self.admission.status.is_overloaded(local.now)
            && self.queued_work() <= MAX_QUEUED_WORK_US
    }

    fn queued_work(&self) -> Micros {
        self.admission.work_of(self.held.ready_counts())
    }

    fn detach(&mut self, local: &Local, requests: &Requests, caller: Caller, priority: Priority) {
        // As in `admit`, a command in a session needs no pending request.
        let keeps_all = matches!(caller, Caller::Session(_)) && local.config.prepare != PrepareMode::Always;
        let mut tickets: Vec<_> = self.held.ready_of(caller).collect();
        tickets.retain(|ticket| keeps_all || self.held.is_awaited(*ticket, requests, self.term));
        for ticket in tickets {
            self.held.detach(ticket, priority, local.now.saturating_add(MAX_WAIT_US));
        }
    }
}
