//! Pending requests. Each accepted request completes exactly once, no later than its deadline. A failed
//! request reports its outcome as committed, not committed, or unknown (S15, three outcomes).
//!
//! ```text
//!             leader here            committed            machine answers
//!  Unsent ───────────────► Appended ──────────► (committed) ───────────► done
//!    │ ▲                      ▲  └─ another term at its index ► certainly not done
//!    │ └─ refused ──┐         │ taken
//!    └─ leader ────► Forwarded ┘
//!       elsewhere       └─ leader lost, grace over ► unknown
//! ```
//!
//! A request's timeout starts in `Core::accept` and is enforced by `Core::expire`. Reads (`read_index`) and
//! queries (`queries`, `watches`) are not written to the log.

mod accepted_forwards;
mod deadlines;
#[cfg(test)]
mod fate_tests;
mod forward;
#[cfg(test)]
mod forward_tests;
mod leader_transfer;
mod lost_leader;
pub(super) mod operation;
pub(super) mod own_session;
#[cfg(test)]
mod own_session_tests;
pub(super) mod pending;
pub(super) mod propose;
pub(super) mod queries;
#[cfg(test)]
mod queries_tests;
pub(super) mod read_index;
mod resend;
#[cfg(test)]
mod resend_tests;
pub(super) mod watches;
#[cfg(test)]
mod watches_tests;

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::time::Duration;

use super::clock::Micros;
use super::Core;
use crate::membership::change::{AwaitedGoals, Change};
use crate::types::address;
use crate::types::cluster::NodeId;
use crate::types::error::{Committed, Error, ErrorCode, Result};
use crate::types::raft_message::decode_message;
use crate::types::request::{Completion, Reply, Request, Ticket, Timeout, Token};
use accepted_forwards::AcceptedForwards;
use deadlines::Deadlines;
use forward::{HeldForward, SentForward};
use leader_transfer::Transfer;
use lost_leader::Grace;
use operation::Operation;
use own_session::{OnceCommand, OwnSession};
use pending::{Pending, PendingRequests, RequestState};

/// The token for this node's internal requests, whose completions are discarded.
pub(crate) const NOBODY: Token = Token::MAX;

/// The maximum duration of a join with the default deadline, while a leader keeps serving this node. A
/// snapshot gets the same time.
const SERVED: Duration = Duration::from_secs(600);

pub(crate) fn micros(span: Duration) -> Micros {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

#[derive(Default)]
pub(crate) struct Requests {
    pub pending: PendingRequests,
    pub deadlines: Deadlines,
    pub unsent: VecDeque<u64>,
    /// The session of this node's own application.
    pub own: OwnSession,
    /// Requests that were temporarily rejected. They are retried on the next tick, or with the next leader.
    pub later: Vec<u64>,
    /// Own requests whose entries are in the log: index → request.
    pub appended: BTreeMap<u64, u64>,
    /// Forwards without an answer, by number.
    pub forwards: BTreeMap<u64, SentForward>,
    /// Forwards that the leader's prepare step holds, by number. Each of their requests gets its own answer.
    pub held_forwards: BTreeMap<u64, HeldForward>,
    pub next_forward: u64,
    pub accepted_forwards: AcceptedForwards,
    /// Bytes of the commands that are pending here.
    pub bytes: u64,
    /// Bytes of entries that this node appended as the leader and has not yet applied.
    pub uncommitted_bytes: u64,
    /// When this node last knew a leader.
    pub led_at: Micros,
    /// Grace periods after leader changes, oldest first.
    pub graces: VecDeque<Grace>,
    /// Membership changes waiting for the cluster to reach the requested state.
    pub goals: BTreeMap<u64, AwaitedGoals>,
    /// Requests that wait until this node is a member.
    pub joining: Vec<u64>,
    /// Whether this node was asked to leave after the newest request in `joining`.
    pub leaving: bool,
    pub transfers: Vec<Transfer>,
    /// The number of leader transfers that raft has begun here.
    pub transfers_begun: u64,
    /// When this node last began a transfer to each voter.
    pub transfer_attempts: BTreeMap<NodeId, Micros>,
}

impl Requests {
    pub fn next_deadline(&self) -> Option<Micros> {
        self.deadlines.next()
    }

    /// Returns the pending requests with these tokens.
    fn of(&self, tokens: &HashSet<Token>) -> Vec<u64> {
        let of = self.pending.iter().filter(|(_, pending)| tokens.contains(&pending.token));
        of.map(|(request, _)| request).collect()
    }

    /// Returns the queue length above which most of a queue's requests must have finished.
    fn mostly_ended(&self) -> usize {
        self.pending.len().saturating_mul(2).saturating_add(64)
    }
}

impl Core {
    /// Submits a request. A later [`Core::poll`] returns its completion. `timeout` is in microseconds; `None`
    /// means no deadline.
    pub fn submit(&mut self, token: Token, request: Request, timeout: Option<Micros>) {
        if let Some(error) = self.not_serving() {
            self.out.completions.push(Completion { token, result: Err(error) });
            return;
        }
        match request {
            Request::ProposeInSession(..)
            | Request::OpenSession
            | Request::CloseSession(_)
            | Request::Read
            | Request::Query(_)
                if self.is_held_back() =>
            {
                self.answer(token, self.held_back().map_or(Ok(Reply::Done), Err));
            }
            Request::Propose(data) => self.propose(vec![(token, data)], timeout),
            Request::ProposeInSession(place, data) => {
                self.accept_within_limits(
                    self.check_proposal_limits(data.len() as u64),
                    token,
                    Operation::InSession(place, data),
                    timeout,
                );
            }
            Request::OpenSession => {
                self.accept_within_limits(self.check_pending_limit(), token, Operation::OpenSession, timeout)
            }
            Request::CloseSession(session) => {
                self.accept_within_limits(self.check_pending_limit(), token, Operation::CloseSession(session), timeout)
            }
            Request::Read => self.accept_within_limits(self.check_pending_limit(), token, Operation::Read, timeout),
            Request::Query(query) => self.query(token, query, timeout),
            Request::ReserveId { addr } => match (!addr.is_empty()).then(|| address::dialable("addr", &addr, false)) {
                Some(Err(error)) => self.answer(token, Err(error)),
                // The address may be empty: a node that does not know its address yet gives it when
                // it joins.
                _ => self.reserve_id(token, addr, timeout),
            },
            Request::Join { id, addr, directory, learner, versions, format } => {
                let operation = Operation::Change(Change::join(id, &addr, &directory, learner));
                let allowed = self.check_peer_format(id, format).and_then(|()| self.check_joiner(id, &versions));
                self.accept_within_limits(allowed, token, operation, timeout);
            }
            Request::SetVersion(number) => self.accept(token, Operation::SetVersion(number), timeout),
            Request::SetQuota(bytes) => self.accept(token, Operation::SetQuota(bytes), timeout),
            Request::Verify => self.accept(token, Operation::Verify, timeout),
            Request::Repair(source) => {
                // A leader drops the request silently if the source does not catch up, so it needs a deadline.
                self.accept(token, Operation::Repair(source), timeout.or(Some(self.patience_for_leader())));
            }
            Request::AcknowledgeReplacedStates => {
                let states = std::mem::take(&mut self.snapshots.catch_up.replaced);
                self.out.acknowledged.extend(states.iter().map(|state| state.backup.clone().into()));
                self.answer(token, Ok(Reply::Text(serde_json::json!(states).to_string())));
            }
            Request::ChangeMembers(changes) => self.accept(token, Operation::Change(Change::of(&changes)), timeout),
            Request::Leave => {
                // A join in progress continues until this node is a member, because only a member can leave.
                self.requests.leaving = true;
                let change = Change::of(&[crate::types::request::MemberChange::Remove { id: self.id }]);
                self.accept(token, Operation::Change(change), timeout);
            }
            Request::TransferLeader(to) => self.accept(token, Operation::Transfer(to.unwrap_or(0)), timeout),
            Request::StepDown => {
                let result = if self.is_leader() {
                    self.step_down();
                    Ok(Reply::Done)
                } else {
                    Err(self.not_leader("only the leader can step down"))
                };
                self.answer(token, result);
            }
            Request::Snapshot => self.accept(token, Operation::Snapshot, timeout),
            Request::Message(bytes) => {
                // The message is untrusted, so bound its decoded size.
                let len = bytes.len();
                let result = match decode_message(&bytes.into(), len) {
                    Ok(received) => {
                        self.receive(received.head.from, received);
                        Ok(Reply::Done)
                    }
                    Err(e) => {
                        let text = format!("not a valid raft message: {}", e.message());
                        Err(Error::not_done(ErrorCode::InvalidArgument, text))
                    }
                };
                self.answer(token, result);
            }
            Request::Status => {
                let text = serde_json::to_string(&self.status())
                    .map_err(|e| Error::unknown(ErrorCode::Internal, format!("cannot encode the status: {e}")));
                self.answer(token, text.map(Reply::Text));
            }
        }
    }

    /// Reserves an id for a node at `addr`. If a member already has this address, returns that member's id
    /// instead of allocating one. Only an up-to-date leader answers from local state. A follower may not have
    /// seen the member's removal yet, so it goes through the log.
    fn reserve_id(&mut self, token: Token, addr: String, timeout: Option<Micros>) {
        match self.ticket_of_member(&addr).filter(|_| self.may_append_own_entry()) {
            Some(ticket) => self.answer(token, Ok(Reply::Ticket(ticket))),
            None => self.accept(token, Operation::ReserveId(addr), timeout),
        }
    }

    fn ticket_of_member(&self, addr: &str) -> Option<Ticket> {
        self.cluster.member_at(addr).map(|member| self.ticket(member.id, addr.to_owned()))
    }

    /// While there is no leader, answers id requests for known members from local state. The log is
    /// unavailable without a leader, and the missing vote may belong to the very member that needs its ticket
    /// in order to restart.
    fn tell_members_their_ids(&mut self) {
        if self.leader_id() != 0 {
            return;
        }
        let ticket = |operation: &Operation| match operation {
            Operation::ReserveId(addr) => self.ticket_of_member(addr),
            _ => None,
        };
        let pending = self.requests.pending.iter();
        let known: Vec<_> = pending.filter_map(|(request, p)| Some((request, ticket(&p.operation)?))).collect();
        for (request, ticket) in known {
            self.complete(request, Ok(Reply::Ticket(ticket)));
        }
    }

    /// Waits until this node is a voter or a learner, while the driver asks the cluster to add it. The
    /// default deadline only limits the wait for a leader, since transferring a large state can take longer.
    pub fn become_member(&mut self, token: Token, ticket: &Ticket, timeout: Timeout) {
        if let Err(error) = self.not_serving().map_or(Ok(()), Err).and_then(|()| self.use_ticket(ticket)) {
            self.answer(token, Err(error));
            return;
        }
        let (timeout, served_until) = match timeout {
            Timeout::Default => (Some(self.patience_for_leader()), self.now.saturating_add(micros(SERVED))),
            Timeout::None => (None, 0),
            Timeout::After(span) => (Some(micros(span)), 0),
        };
        self.accept(token, Operation::BecomeMember { served_until }, timeout);
    }

    fn patience_for_leader(&self) -> Micros {
        micros(self.config.conf_change_request_timeout)
    }

    /// Returns how far to extend a join with the default deadline, if a leader is serving this node.
    fn still_served(&self, pending: &Pending) -> Option<Micros> {
        let Operation::BecomeMember { served_until } = pending.operation else { return None };
        let leader = self.peers.info(self.leader_id())?;
        let until = leader.at.saturating_add(self.patience_for_leader()).min(served_until);
        until.checked_sub(self.now).filter(|more| *more > 0)
    }

    /// Ends a request to become a member, because the driver has learnt that it cannot succeed.
    pub fn abandon(&mut self, token: Token, error: Error) {
        let found = self
            .requests
            .pending
            .iter()
            .find(|(_, p)| p.token == token && matches!(p.operation, Operation::BecomeMember { .. }));
        if let Some(request) = found.map(|(request, _)| request) {
            let refused = matches!(error.code, ErrorCode::Removed | ErrorCode::Membership);
            let error = if refused && self.requests.leaving { self.left_while_joining() } else { error };
            self.complete(request, Err(error));
        }
    }

    /// Drops requests whose callers are gone. A request that has reached a leader proceeds; any other is
    /// never sent.
    pub fn forget_calls(&mut self, gone: &HashSet<Token>) {
        for request in self.requests.of(gone) {
            self.forget(request);
        }
    }

    /// Completes requests that their callers have cancelled. A request that has reached a leader proceeds;
    /// any other is never sent. A command in this node's session is not retried, and is never applied after a
    /// later one.
    pub fn withdraw(&mut self, gone: &HashSet<Token>) {
        for request in self.requests.of(gone) {
            let committed = self.requests.pending.get(request).map_or(Committed::No, fate);
            self.end(request, Err(Error::new(ErrorCode::Closed, committed, "the caller cancelled it")));
        }
    }

    /// Rejects client calls that have waited two election timeouts for a leader, since another node may know
    /// one. Local callers have no other node to try, so they wait until their deadline.
    pub fn refuse_calls_without_leader(&mut self, is_call: impl Fn(Token) -> bool) {
        self.refuse_watches(&is_call);
        if self.requests.led_at.saturating_add(self.grace()) > self.now {
            return;
        }
        let waits = |pending: &Pending| {
            pending.state == RequestState::Unsent
                && !matches!(pending.operation, Operation::Snapshot | Operation::BecomeMember { .. })
        };
        let calls = self.requests.pending.iter().filter(|(_, pending)| is_call(pending.token) && waits(pending));
        let calls: Vec<u64> = calls.map(|(request, _)| request).collect();
        for request in calls {
            let message = format!("node {} has no leader; {}", self.id, self.why_no_leader());
            self.complete(request, Err(Error::not_done(ErrorCode::NoLeader, message)));
        }
    }

    fn why_no_leader(&self) -> String {
        if let Some(why) = self.rivals().or_else(|| self.awaited_founders()).or_else(|| self.founders_without_version())
        {
            return why;
        }
        if !self.cluster.members().is_empty() {
            return "a majority of the voters must be running and able to reach each other".into();
        }
        format!(
            "it does not belong to a cluster yet. Join one with a ticket (raft.join, or raftify_join in C), \
             or add it through any member: raftify_cli member add ADDR {} {}. To bootstrap a new cluster, \
             list the node in its own peers",
            self.id, self.addr
        )
    }

    /// Returns the time in which a lost leader is usually replaced: two election timeouts.
    pub(crate) fn grace(&self) -> Micros {
        let timeouts = self.config.election_timeout().saturating_mul(2);
        micros(timeouts)
    }

    /// Returns the error for a join that this node's own leave has overtaken.
    pub(crate) fn left_while_joining(&self) -> Error {
        Error::unknown(
            ErrorCode::Removed,
            format!("node {} has left: leave() was called while its join() was in progress", self.id),
        )
    }

    /// Returns why this node rejects requests, or `None` if it accepts them.
    pub(crate) fn not_serving(&self) -> Option<Error> {
        if let Some(error) = &self.failed {
            return Some(Error { committed: Committed::No, ..error.clone() });
        }
        self.removed.as_ref().map(|reason| Error::not_done(ErrorCode::Removed, reason.clone()))
    }

    pub(crate) fn not_leader(&self, message: &str) -> Error {
        Error::not_done(ErrorCode::NotLeader, format!("node {}: {message}", self.id)).with_leader(self.leader_hint())
    }

    pub(crate) fn accept_within_limits(
        &mut self,
        limits: Result<()>,
        token: Token,
        operation: Operation,
        timeout: Option<Micros>,
    ) {
        match limits {
            Ok(()) => self.accept(token, operation, timeout),
            Err(error) => self.answer(token, Err(error)),
        }
    }

    pub(crate) fn accept(&mut self, token: Token, operation: Operation, timeout: Option<Micros>) {
        let bytes = operation.command_len();
        let request = self.requests.pending.next();
        self.requests.bytes = self.requests.bytes.saturating_add(bytes);
        if let Some(timeout) = timeout {
            self.requests.deadlines.add(self.now, timeout, request);
        }
        match &operation {
            Operation::Read | Operation::Query(_) => self.reads.add(request),
            // `Core::query` has already registered it with `watches`.
            Operation::Watch(_) => {}
            Operation::Snapshot => self.snapshots.ask(request),
            Operation::BecomeMember { .. } => {
                self.requests.joining.push(request);
                self.requests.leaving = false;
            }
            Operation::Once(_) => self.requests.own.wait(request),
            _ => self.requests.unsent.push_back(request),
        }
        let caller_timeout = match &operation {
            Operation::InSession(place, _) => {
                Some(Micros::from(place.attempt.caller_timeout_ms).saturating_mul(1000)).filter(|timeout| *timeout > 0)
            }
            _ => timeout,
        };
        let caller_deadline = caller_timeout.map_or(Micros::MAX, |timeout| self.now.saturating_add(timeout));
        self.requests.pending.add(Pending { token, operation, state: RequestState::Unsent, bytes, caller_deadline });
        self.check_goals();
    }

    pub(crate) fn answer(&mut self, token: Token, result: Result<Reply>) {
        if token != NOBODY {
            self.out.completions.push(Completion { token, result });
        }
    }

    /// Completes a pending request with this result, unless it is an at-most-once command that should be
    /// retried.
    pub(crate) fn complete(&mut self, request: u64, result: Result<Reply>) {
        let result = match result {
            Err(error) => match self.after_all_sendings(request, error) {
                Some(error) => Err(error),
                None => return,
            },
            ok => ok,
        };
        self.end(request, result);
    }

    /// Ends a pending request with its result. Every completion of a pending request comes from
    /// here.
    fn end(&mut self, request: u64, result: Result<Reply>) {
        if let Some(token) = self.forget(request) {
            self.answer(token, result);
        }
    }

    /// Removes a request without a completion, because its caller already has a reply or is gone.
    pub(crate) fn forget(&mut self, request: u64) -> Option<Token> {
        let pending = self.requests.pending.remove(request)?;
        self.requests.bytes = self.requests.bytes.saturating_sub(pending.bytes);
        if let RequestState::Appended { index, .. } = pending.state {
            self.requests.appended.remove(&index);
        }
        match &pending.operation {
            Operation::Once(OnceCommand { name: Some(name), .. }) => self.requests.own.end(*name),
            Operation::Query(_) => self.queries.pending = self.queries.pending.saturating_sub(1),
            Operation::Watch(query) => self.watches.remove(query, request),
            _ => {}
        }
        self.requests.goals.remove(&request);
        Some(pending.token)
    }

    /// Drops finished requests from the queues, so that memory use is proportional to what is pending. Queued
    /// requests can expire while they wait for a leader or the state machine. To amortize the cost, a queue
    /// is scanned only when at least half of its requests have finished.
    pub(crate) fn forget_ended(&mut self) {
        let limit = self.requests.mostly_ended();
        let Requests { pending, deadlines, unsent, joining, own, .. } = &mut self.requests;
        deadlines.forget(|request| pending.contains(request));
        if unsent.len() > limit {
            unsent.retain(|request| pending.contains(*request));
        }
        if joining.len() > limit {
            joining.retain(|request| pending.contains(*request));
        }
        own.forget(limit, |request| pending.contains(*request));
        self.reads.forget(limit, |request| pending.contains(*request));
        self.queries.forget(limit, |request| pending.contains(*request));
        self.snapshots.forget(limit, |request| pending.contains(*request));
    }

    /// Returns the requests that only ask to remove this node.
    pub(crate) fn requests_to_leave(&self) -> Vec<u64> {
        let leave = Change::of(&[crate::types::request::MemberChange::Remove { id: self.id }]);
        let pending = self.requests.pending.iter();
        pending
            .filter(|(_, pending)| matches!(&pending.operation, Operation::Change(change) if *change == leave))
            .map(|(request, _)| request)
            .collect()
    }

    pub(crate) fn end_requests(&mut self, error: &Error) {
        self.return_held();
        let all: Vec<u64> = self.requests.pending.iter().map(|(request, _)| request).collect();
        for request in all {
            let committed = self.requests.pending.get(request).map_or(Committed::No, fate);
            self.end(request, Err(Error { committed, ..error.clone() }));
        }
        // A repeated forward must still be recognised, or it would be rejected although it was appended.
        let Requests { pending, next_forward, accepted_forwards, .. } = std::mem::take(&mut self.requests);
        self.requests = Requests { pending, next_forward, accepted_forwards, ..Default::default() };
    }

    /// Completes the requests whose deadline has passed.
    pub fn expire(&mut self) {
        while let Some(request) = self.requests.deadlines.pop_expired(self.now) {
            let Some(pending) = self.requests.pending.get(request) else { continue };
            if let Some(more) = self.still_served(pending) {
                self.requests.deadlines.add(self.now, more, request);
                continue;
            }
            if let Some(unchanged) = self.unchanged(request) {
                self.end(request, Ok(unchanged));
                continue;
            }
            let committed = fate(pending);
            let leader = self.leader_id();
            let never_sent = pending.state == RequestState::Unsent && committed == Committed::No;
            let operation = match pending.operation {
                Operation::Read => "the read",
                Operation::Query(_) | Operation::Watch(_) => "the query",
                Operation::Command(_) | Operation::InSession(..) | Operation::Once(_) => "the proposal",
                Operation::OpenSession | Operation::CloseSession(_) => "the session",
                Operation::Snapshot => "the snapshot",
                Operation::Verify => "the request to verify",
                Operation::Repair(_) => "the repair",
                _ => "the change",
            };
            let local = matches!(pending.operation, Operation::Snapshot | Operation::BecomeMember { .. });
            let error = if never_sent && leader == 0 && !local {
                let why = self.why_no_leader();
                Error::not_done(ErrorCode::NoLeader, format!("no leader was found in time for {operation}; {why}"))
            } else {
                let known = match never_sent && self.is_leader() && self.writes.hung() {
                    true => "this node is the leader, and its disk is not responding",
                    false => why_late(pending, committed),
                };
                Error::new(ErrorCode::Timeout, committed, format!("{operation} timed out: {known}"))
            };
            self.end(request, Err(error.with_leader(self.leader_hint())));
        }
    }

    pub(crate) fn tick_requests(&mut self) {
        if self.leader_id() != 0 {
            self.requests.led_at = self.now;
        }
        let later = std::mem::take(&mut self.requests.later);
        self.requests.unsent.extend(later);
        self.requests.own.resume();
        self.end_overdue_graces();
        self.give_up_forwards();
        self.resend_forwards();
        self.settle_transfers();
        self.remind_successor();
        self.tell_members_their_ids();
        self.check_goals();
    }

    /// Completes the membership changes whose goals are reached, and fails those superseded by another
    /// change.
    pub(crate) fn check_goals(&mut self) {
        if self.requests.goals.is_empty() && self.requests.joining.is_empty() {
            return;
        }
        let cluster = &self.cluster;
        let mut reached: Vec<u64> = self
            .requests
            .goals
            .iter()
            .filter(|(_, awaited)| awaited.goals.iter().all(|(id, goal)| goal.reached(*id, cluster)))
            .map(|(request, _)| *request)
            .collect();
        let overtaken: Vec<u64> = self
            .requests
            .goals
            .iter()
            .filter(|(_, awaited)| awaited.since <= self.core_applied)
            .filter(|(_, awaited)| awaited.goals.iter().any(|(id, goal)| goal.overtaken(*id, cluster)))
            .map(|(request, _)| *request)
            .collect();
        let promised = cluster.member(self.id).is_some_and(|m| m.promote);
        if cluster.is_voter(self.id) || (cluster.is_learner(self.id) && !promised) {
            reached.append(&mut self.requests.joining);
        }
        reached.sort_unstable();
        for request in overtaken {
            let error = Error::new(
                ErrorCode::Membership,
                Committed::Yes,
                "it was applied, but a later membership change superseded it; check the members, and retry if \
                 necessary",
            );
            self.complete(request, Err(error));
        }
        for request in reached {
            let cluster = Box::new((*self.cluster).clone());
            self.complete(request, Ok(Reply::Cluster(cluster)));
        }
    }

    pub(crate) fn ticket(&self, id: NodeId, addr: String) -> Ticket {
        let (leader_id, leader_addr) = self.leader_hint().unwrap_or((self.id, self.addr.clone()));
        Ticket {
            reserved_id: id,
            raft_addr: addr,
            leader_id,
            leader_addr,
            peers: self.cluster.members().iter().map(|m| (m.id, self.addr_of(m.id))).collect(),
            incarnation: self.cluster.incarnation().map(|i| i.to_string()).unwrap_or_default(),
        }
    }
}

/// Returns the outcome to report if this pending request ended now.
pub(super) fn fate(pending: &Pending) -> Committed {
    let last = match (&pending.operation, pending.state) {
        (
            Operation::Read
            | Operation::Query(_)
            | Operation::Watch(_)
            | Operation::Snapshot
            | Operation::BecomeMember { .. },
            _,
        )
        | (_, RequestState::Unsent) => Committed::No,
        (Operation::Transfer(_), RequestState::AwaitingEffect) => Committed::Unknown,
        (_, RequestState::Appended { committed: true, .. } | RequestState::AwaitingEffect) => Committed::Yes,
        _ => Committed::Unknown,
    };
    match &pending.operation {
        Operation::Once(command) => command.earlier.and(last),
        _ => last,
    }
}

/// Explains to the caller why a request missed its deadline.
fn why_late(pending: &Pending, committed: Committed) -> &'static str {
    match (&pending.operation, committed) {
        (Operation::Query(_), _) if pending.state == RequestState::AwaitingEffect => {
            "this node's application received it, but has not replied"
        }
        (Operation::Read | Operation::Query(_), _) => {
            "the leader has not confirmed it, or this node has not applied the confirmed index yet"
        }
        (Operation::Watch(_), _) => {
            "this node's application has not replied, or has not reached the index that the caller last saw"
        }
        (Operation::SetVersion(_), Committed::Yes) => {
            "it is active, but this node's state machine has not reached it yet"
        }
        (Operation::Snapshot, _) => "the state machine has not produced it yet, or it is still being written",
        (Operation::BecomeMember { .. }, _) => "this node is not a voter yet (or a learner, if it asked to be one)",
        (Operation::Change(_), Committed::Yes) => {
            "it is committed, and will complete automatically: a new voter stays a learner until it has caught up"
        }
        (Operation::Repair(_), Committed::Unknown) => {
            "its source may be too far behind the leader; the status shows whether the repair has started"
        }
        (_, Committed::Yes) => "it is committed, and not yet applied here",
        (_, Committed::No) => "it was not sent to a leader",
        (_, Committed::Unknown) => "it may or may not be committed",
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_cores::{follow, founders, leader, log, options, sent};
    use super::super::CoreOptions;
    use super::*;
    use crate::types::cluster::ClusterState;
    use crate::Config;

    /// Returns one of three nodes, which has heard of no leader.
    fn alone(config: Config) -> Core {
        let log = log(None, (9, ClusterState::founding(&founders())), 9);
        Core::new(CoreOptions { config, ..options(log) }).unwrap()
    }

    #[test]
    fn what_ended_while_there_was_no_leader_is_kept_nowhere() {
        let mut core = alone(Config::default());
        core.submit(1, Request::Read, None);
        core.submit(2, Request::Propose("x".into()), None);
        let mut told = 0;
        for round in 1..=100u64 {
            for token in 10..1010 {
                core.submit(token, Request::Read, Some(1000));
                core.submit(token + 1000, Request::Propose("x".into()), Some(1000));
            }
            core.begin_turn(round * 1000, 1);
            core.expire();
            told += core.poll().completions.len();
        }
        assert_eq!(told, 200_000);
        let kept = [core.requests.unsent.len(), core.reads.waits()];
        assert!(kept.iter().all(|kept| *kept < 100), "{kept:?}");
        follow(&mut core, 9);
        let asked = core.reads.rounds();
        assert!(asked.contains(&0) && core.requests.unsent.contains(&1), "what is still pending goes on: {asked:?}");
    }

    #[test]
    fn reads_of_a_state_machine_that_never_answers_are_kept_no_longer_than_their_deadlines() {
        let mut core = leader(1, true);
        core.submit(0, Request::Propose("x".into()), None);
        sent(&mut core);
        core.submit(0, Request::Read, None);
        for round in 1..=100u64 {
            for token in 1..=100 {
                core.submit(token, Request::Read, Some(1000));
            }
            sent(&mut core);
            core.begin_turn(round * 1000 + 1, 1);
            core.expire();
            sent(&mut core);
        }
        assert!((1..=164).contains(&core.reads.unapplied()), "{}", core.reads.unapplied());
    }

    #[test]
    fn reads_that_wait_count_like_proposals() {
        let mut core = alone(Config { max_pending_proposals: 2, ..Config::default() });
        for (token, request) in (1..).zip([Request::Read, Request::Read, Request::Read, Request::Propose("x".into())]) {
            core.submit(token, request, None);
        }
        let refused: Vec<_> = core.poll().completions.into_iter().map(|c| (c.token, c.result.unwrap_err())).collect();
        assert!(
            refused.iter().all(|(_, error)| error.code == ErrorCode::Overloaded && error.retryable()),
            "{refused:?}"
        );
        assert_eq!(refused.iter().map(|(token, _)| *token).collect::<Vec<_>>(), [3, 4]);
    }

    #[test]
    fn a_message_by_call_that_would_become_large_is_refused() {
        let mut core = alone(Config::default());
        let empty_entries = |count| [0x3a, 0x00].repeat(count);
        for (token, bytes) in [(1, empty_entries(2_000_000)), (2, vec![0x3a]), (3, empty_entries(10))] {
            core.submit(token, Request::Message(bytes), None);
        }
        let ends = core.poll().completions;
        let codes: Vec<_> = ends.iter().map(|end| end.result.as_ref().err().map(|error| error.code)).collect();
        assert_eq!(codes, [Some(ErrorCode::InvalidArgument), Some(ErrorCode::InvalidArgument), None]);
    }

    #[test]
    fn what_nobody_waits_for_any_more_is_forgotten_without_a_word() {
        let mut core = alone(Config::default());
        core.begin_turn(1, 1);
        let requests = [Request::Propose("x".into()), Request::Read, Request::TransferLeader(None), Request::Snapshot];
        for (token, request) in (1..).zip(requests.into_iter().chain([Request::Propose("stays".into())])) {
            core.submit(token, request, None);
        }
        core.forget_calls(&HashSet::from([1, 2, 3, 4]));
        let pending: Vec<Token> = core.requests.pending.iter().map(|(_, pending)| pending.token).collect();
        assert_eq!((pending, core.requests.bytes), (vec![5], 5));
        for turn in 2..100 {
            core.begin_turn(turn * 100_000, 1);
            core.tick();
            assert!(core.poll().completions.is_empty());
        }
    }
}
