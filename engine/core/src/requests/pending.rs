//! The table of pending requests, with the operation and progress of each.

use std::collections::{BTreeMap, VecDeque};

use super::operation::Operation;
use crate::admission::{Caller, Candidate};
use crate::clock::{Micros, answer_margin};
use crate::types::budget::Account;
use crate::types::cluster::NodeId;
use crate::types::request::{FIRST_INTERNAL_TOKEN, Group, NO_GROUP, Token};
use crate::types::wire::ForwardedProposal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestState {
    /// The request was not handed to a leader.
    Unsent,
    /// The request is on its way to the leader of this term.
    Forwarded { term: u64 },
    /// The request's entry is in the log of the leader of this term, at this index.
    Appended { index: u64, term: u64, committed: bool },
    /// The request's query is ready, and waits for its client's turn or for room in the reply budget.
    Queued,
    /// The request's entry is applied, and the request waits for its effect.
    AwaitingEffect,
    /// The request's command was rejected here, and the other voters have yet to confirm that.
    Withheld,
}

/// Where a command has come from, on the node that accepted it (S39, admission).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Source {
    /// Tells the node's clients apart. 0 is its own application.
    pub client: u32,
    pub group: Group,
}

impl Source {
    pub fn of(proposal: &ForwardedProposal) -> Self {
        Source { client: proposal.client, group: proposal.group }
    }

    pub fn of_client(client: &Account, group: Group) -> Self {
        Source { client: (client.id() as u32).max(1), group }
    }

    pub fn is_client(self) -> bool {
        self.client != 0
    }

    /// The group, if it is from a member's own application. Unlike a client, that does not retry what found no room.
    pub fn member_group(self) -> Option<Group> {
        (!self.is_client() && self.group != NO_GROUP).then_some(self.group)
    }

    pub fn caller(self, node: NodeId, session: Option<u64>) -> Caller {
        session.map_or(Caller::Connection { node, client: self.client }, Caller::Session)
    }

    /// Describes a command that has just reached the leader.
    pub fn candidate(self, node: NodeId, session: Option<u64>, timeout: Option<Micros>) -> Candidate {
        Candidate { caller: self.caller(node, session), timeout, time_left: timeout, group: self.group }
    }
}

/// How the caller of a command has gone (S39, admission).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    Cancelled,
    /// The connection of its client has ended.
    Disconnected,
    SessionClosed,
    /// The process of the member that forwarded it has ended.
    MemberEnded,
}

#[derive(Debug)]
pub(crate) struct Pending {
    pub token: Token,
    pub operation: Operation,
    pub state: RequestState,
    pub bytes: u64,
    /// When the caller gives up, or `Micros::MAX`. A client's attempt may time out before that.
    pub caller_deadline: Micros,
    pub accepted_at: Micros,
    pub source: Source,
}

impl Pending {
    /// Describes a command of the leader `node` for admission. Other requests need none.
    pub fn candidate(&self, node: NodeId, now: Micros) -> Option<Candidate> {
        let session = match &self.operation {
            Operation::Command(_) => None,
            Operation::InSession(place, _) => Some(place.session),
            Operation::InOwnSession(command) => command.name.map(|(session, _)| session),
            _ => return None,
        };
        Some(self.source.candidate(node, session, self.time_left(now)))
    }

    /// Whether only the time that is reserved for an answer is left.
    pub fn is_near_deadline(&self, now: Micros) -> bool {
        let timeout = self.caller_deadline.saturating_sub(self.accepted_at);
        self.time_left(now).is_some_and(|left| left < answer_margin(timeout))
    }

    /// The time until the caller's deadline, if it has one.
    pub fn time_left(&self, now: Micros) -> Option<Micros> {
        (self.caller_deadline < Micros::MAX).then(|| self.caller_deadline.saturating_sub(now))
    }

    /// The time left in milliseconds, for a forwarded request. 0 means no deadline.
    pub fn timeout_ms(&self, now: Micros) -> u32 {
        self.time_left(now).map_or(0, |left| u32::try_from(left / 1000).map_or(0, |ms| ms.max(1)))
    }
}

/// The bytes of the pending commands and queries.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PendingBytes {
    pub all: u64,
    /// The bytes of commands.
    pub commands: u64,
    /// The bytes from clients, as opposed to this node's application.
    pub calls: u64,
}

impl PendingBytes {
    /// Changes each total that this request counts towards.
    pub fn update(&mut self, token: Token, operation: &Operation, change: impl Fn(u64) -> u64) {
        self.all = change(self.all);
        if !matches!(operation, Operation::Query(_)) {
            self.commands = change(self.commands);
        }
        if token >= FIRST_INTERNAL_TOKEN {
            self.calls = change(self.calls);
        }
    }
}

/// How many slots the row of [`PendingRequests`] may have beyond twice the number of its pending requests.
const SPARE: usize = 64;
/// The maximum capacity that an empty row retains.
const KEPT: usize = 4096;

/// Unfinished requests by number, oldest first.
///
/// Numbers are sequential, and most requests finish in roughly that order. Recent requests are therefore kept
/// in a ring buffer (the row), indexed by number. A request that outlives most later ones is moved to a map,
/// so that memory use is proportional to what is pending.
#[derive(Default)]
pub(crate) struct PendingRequests {
    /// The requests that were moved out of the row. All of them are older than the row.
    old: BTreeMap<u64, Pending>,
    /// The last slot holds request `next - 1`. Finished requests are `None`.
    row: VecDeque<Option<Pending>>,
    /// The number of requests in the row that have not ended.
    in_row: usize,
    next: u64,
}

impl PendingRequests {
    /// Returns the number that the next request will have.
    pub fn next(&self) -> u64 {
        self.next
    }

    pub fn add(&mut self, pending: Pending) {
        self.row.push_back(Some(pending));
        self.in_row = self.in_row.saturating_add(1);
        self.next = self.next.saturating_add(1);
    }

    fn first_in_row(&self) -> u64 {
        self.next.saturating_sub(self.row.len() as u64)
    }

    /// Returns the slot for this request number, or `None` if it is older than the row.
    fn place(&self, request: u64) -> Option<usize> {
        request.checked_sub(self.first_in_row()).map(|at| usize::try_from(at).unwrap_or(usize::MAX))
    }

    pub fn get(&self, request: u64) -> Option<&Pending> {
        match self.place(request) {
            Some(at) => self.row.get(at)?.as_ref(),
            None => self.old.get(&request),
        }
    }

    pub fn get_mut(&mut self, request: u64) -> Option<&mut Pending> {
        match self.place(request) {
            Some(at) => self.row.get_mut(at)?.as_mut(),
            None => self.old.get_mut(&request),
        }
    }

    pub fn contains(&self, request: u64) -> bool {
        self.get(request).is_some()
    }

    pub fn remove(&mut self, request: u64) -> Option<Pending> {
        let Some(at) = self.place(request) else { return self.old.remove(&request) };
        let ended = self.row.get_mut(at)?.take()?;
        self.in_row = self.in_row.saturating_sub(1);
        self.shorten();
        Some(ended)
    }

    /// Pops finished requests from the front of the row. While the row is mostly empty, also moves pending
    /// requests to the map.
    fn shorten(&mut self) {
        let is_sparse = |row: &VecDeque<_>, pending: usize| row.len() > pending.saturating_mul(2).saturating_add(SPARE);
        while matches!(self.row.front(), Some(None)) || is_sparse(&self.row, self.in_row) {
            let number = self.first_in_row();
            if let Some(Some(pending)) = self.row.pop_front() {
                self.in_row = self.in_row.saturating_sub(1);
                self.old.insert(number, pending);
            }
        }
        if self.row.is_empty() && self.row.capacity() > KEPT {
            self.row = VecDeque::new();
        }
    }

    pub fn len(&self) -> usize {
        self.old.len().saturating_add(self.in_row)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &Pending)> {
        let row = (self.first_in_row()..).zip(&self.row).filter_map(|(number, place)| Some((number, place.as_ref()?)));
        self.old.iter().map(|(number, pending)| (*number, pending)).chain(row)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Pending> {
        self.old.values_mut().chain(self.row.iter_mut().flatten())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn request(token: Token) -> Pending {
        Pending {
            token,
            operation: Operation::Read,
            state: RequestState::Unsent,
            bytes: 0,
            caller_deadline: Micros::MAX,
            accepted_at: 0,
            source: Source::default(),
        }
    }

    proptest! {
        #[test]
        fn each_request_is_found_until_it_ends_in_whatever_order_they_end(
            steps in proptest::collection::vec((0_u64..4, 0_u64..200), 0..2_000),
        ) {
            let (mut requests, mut known) = (PendingRequests::default(), BTreeSet::new());
            for (kind, back) in steps {
                if kind < 2 {
                    known.insert(requests.next());
                    requests.add(request(requests.next() + 7));
                } else {
                    let number = requests.next().saturating_sub(back);
                    prop_assert_eq!(requests.contains(number), known.contains(&number));
                    let ended = requests.remove(number).map(|pending| pending.token);
                    prop_assert_eq!(ended, known.remove(&number).then_some(number + 7));
                }
                prop_assert_eq!(requests.len(), known.len());
            }
            prop_assert!(requests.iter().map(|(number, pending)| (number, pending.token)).eq(known.iter().map(|n| (*n, n + 7))));
            prop_assert!(known.iter().all(|number| requests.get_mut(*number).is_some_and(|found| found.token == number + 7)));
        }
    }

    #[test]
    fn requests_that_wait_for_long_do_not_keep_the_places_of_those_that_have_ended() {
        let mut requests = PendingRequests::default();
        for number in 0..100_000 {
            requests.add(request(number));
            if number % 10_000 != 0 {
                requests.remove(number);
            }
        }
        assert_eq!((requests.len(), requests.iter().count()), (10, 10));
        assert!(requests.row.len() <= SPARE + 2 && requests.row.capacity() <= KEPT, "{}", requests.row.len());
    }
}
