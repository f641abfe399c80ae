//! Notices callers that have gone, and tells the leader's queue, here or in a report (S39, admission).

use std::collections::{BTreeSet, HashSet};

use super::Core;
use crate::prepare::departures::reported_departure;
use crate::prepare::held::Waiter;
use crate::requests::pending::{Departure, Source};
use crate::types::budget::Account;
use crate::types::cluster::NodeId;
use crate::types::member_report::DepartureReport;
use crate::types::request::{NO_GROUP, Token};

impl Core {
    /// Drops the requests that clients have cancelled, without a completion. A request that has reached a leader may
    /// still proceed; any other is never sent.
    pub fn forget_calls(&mut self, gone: &HashSet<Token>) {
        self.forget_clients(&[], gone);
    }

    /// Like [`Core::forget_calls`], after the connections of these clients have ended. `gone` omits the calls whose
    /// answers they can still receive.
    pub fn forget_clients(&mut self, clients: &[Account], gone: &HashSet<Token>) {
        let requests = self.requests_with(gone);
        for request in &requests {
            self.requests.forget(*request);
        }
        let clients = clients.iter().map(|client| Source::of_client(client, NO_GROUP).client).collect();
        self.own_callers_left(&requests, &clients);
    }

    /// Completes the requests that this node's application has cancelled. A request that has reached a leader may still
    /// proceed; any other is never sent. A command in this node's session is not retried, and is never applied after a
    /// later one.
    pub fn withdraw(&mut self, gone: &HashSet<Token>) {
        let requests = self.requests_with(gone);
        for request in &requests {
            self.requests.withdraw(*request);
        }
        self.own_callers_left(&requests, &BTreeSet::new());
    }

    /// Whether a command from this node may be waiting on the leader.
    pub fn has_waiting_commands(&self) -> bool {
        self.prepare.has_held() || self.forwards.has_unanswered()
    }

    fn requests_with(&self, tokens: &HashSet<Token>) -> BTreeSet<u64> {
        self.requests.select(|pending| tokens.contains(&pending.token)).into_iter().collect()
    }

    fn own_callers_left(&mut self, cancelled: &BTreeSet<u64>, disconnected: &BTreeSet<u32>) {
        let Core { local, peers, requests, prepare, forwards, .. } = self;
        // A command in a session also waits between two attempts, when it has no request.
        let departure_of = |request: u64, client: u32| {
            if disconnected.contains(&client) && requests.get(request).is_none() {
                Some(Departure::Disconnected)
            } else {
                cancelled.contains(&request).then_some(Departure::Cancelled)
            }
        };

        prepare.callers_left(local, peers, requests, |Waiter { origin, client, .. }| {
            let is_own = (origin.node, origin.start) == (local.id, local.start);
            departure_of(origin.sequence, client).filter(|_| is_own)
        });
        self.are_reports_due |= forwards.note_departures(departure_of);
    }

    pub(super) fn receive_departures(&mut self, from: NodeId, start: u64, report: &DepartureReport) {
        self.prepare.callers_left(&self.local, &self.peers, &self.requests, |Waiter { origin, .. }| {
            let is_from_sender = (origin.node, origin.start) == (from, start);
            is_from_sender.then(|| reported_departure(report, origin.sequence)).flatten()
        });
    }

    /// Handles the end of a member's processes, apart from the one with the start number `running`.
    pub(super) fn member_ended(&mut self, member: NodeId, running: Option<u64>) {
        self.prepare.callers_left(&self.local, &self.peers, &self.requests, |Waiter { origin, .. }| {
            let has_ended = origin.node == member && Some(origin.start) != running;
            has_ended.then_some(Departure::MemberEnded)
        });
    }
}
