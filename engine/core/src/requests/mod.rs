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
//! A request's timeout starts in `Requests::accept` and is enforced by `Core::expire`. Reads (`read_index`) and
//! queries (`queries`, `watches`) are not written to the log.

mod accepted_forwards;
mod deadlines;
#[cfg(test)]
mod fate_tests;
pub(super) mod forward;
#[cfg(test)]
mod forward_tests;
pub(super) mod leader_transfer;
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
#[cfg(test)]
mod query_overload_tests;
mod query_queue;
pub(super) mod read_index;
mod replies;
mod resend;
#[cfg(test)]
mod resend_tests;
mod session_commands;
pub(super) mod tickets;
mod timeouts;
pub(super) mod watches;
#[cfg(test)]
mod watches_tests;
mod withheld;

use std::collections::{BTreeMap, VecDeque};

use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::membership::change::{AwaitedGoals, Change};
use crate::peers::table::PeerTable;
use crate::types::error::{Committed, Error, ErrorCode, Result};
use crate::types::request::{Completion, MemberChange, NO_GROUP, Reply, Token};
use deadlines::Deadlines;
use lost_leader::Grace;
use operation::{Operation, SessionCommand};
use own_session::OwnSession;
use pending::{Pending, PendingBytes, PendingRequests, RequestState, Source};
use watches::Watches;
use withheld::WithheldRejections;

/// The token for this node's internal requests, whose completions are discarded.
pub(crate) const INTERNAL_TOKEN: Token = Token::MAX;

#[derive(Default)]
pub(crate) struct Requests {
    pending: PendingRequests,
    deadlines: Deadlines,
    unsent: VecDeque<u64>,
    /// The session of this node's own application.
    own: OwnSession,
    /// Requests that were temporarily rejected. They are retried on the next tick, or with the next leader.
    later: Vec<u64>,
    /// Own requests whose entries are in the log: index → request.
    appended: BTreeMap<u64, u64>,
    /// Requests that retried a session command while its first entry is still being applied. The key is the
    /// index of that first entry, whose outcome answers them all.
    duplicates: BTreeMap<u64, Vec<u64>>,
    withheld: WithheldRejections,
    watches: Watches,
    /// The number of unfinished queries. While it is zero, reads need not be distinguished from queries.
    query_count: usize,
    /// The completions that the next poll returns.
    completions: Vec<Completion>,
    /// The timeout of each call that has failed for overload since the last poll, if it is known.
    overload_timeouts: Vec<Option<Micros>>,
    bytes: PendingBytes,
    /// Bytes of entries that this node appended as the leader and has not yet applied.
    uncommitted_bytes: u64,
    /// When this node last knew a leader.
    led_at: Micros,
    /// Grace periods after leader changes, oldest first.
    graces: VecDeque<Grace>,
    /// Membership changes waiting for the cluster to reach the requested state.
    goals: BTreeMap<u64, AwaitedGoals>,
    /// Requests that wait until this node is a member.
    joining: Vec<u64>,
    /// Whether this node was asked to leave after the newest request in `joining`.
    leaving: bool,
}

fn leave(local: &Local) -> Change {
    Change::of(&[MemberChange::Remove { id: local.id }])
}

/// Returns the error for a join that this node's own leave has overtaken.
fn left_while_joining(local: &Local) -> Error {
    Error::unknown(
        ErrorCode::Removed,
        format!("node {} has left: leave() was called while its join() was in progress", local.id),
    )
}

impl Requests {
    pub fn next_deadline(&self) -> Option<Micros> {
        self.deadlines.next()
    }

    pub fn take_completions(&mut self) -> Vec<Completion> {
        std::mem::take(&mut self.completions)
    }

    pub fn take_overload_timeouts(&mut self) -> Vec<Option<Micros>> {
        std::mem::take(&mut self.overload_timeouts)
    }

    /// The number that the next request will have.
    pub fn next_number(&self) -> u64 {
        self.pending.next()
    }

    pub fn get(&self, request: u64) -> Option<&Pending> {
        self.pending.get(request)
    }

    pub fn pending_bytes(&self) -> PendingBytes {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub fn set_state(&mut self, request: u64, state: RequestState) {
        if let Some(pending) = self.pending.get_mut(request) {
            pending.state = state;
        }
    }

    /// Whether the request's entry is committed, so that only the state machine's result is missing.
    fn is_with_machine(&self, request: u64) -> bool {
        self.get(request).is_some_and(|it| matches!(it.state, RequestState::Appended { committed: true, .. }))
    }

    /// Retries a request on the next tick, or with the next leader.
    pub fn retry_later(&mut self, request: u64) {
        self.later.push(request);
    }

    /// Queues the requests that were put off, in the order of their calls. A leader may return them in another order.
    fn release_later(&mut self) {
        if !self.later.is_empty() {
            self.unsent.extend(std::mem::take(&mut self.later));
            self.unsent.make_contiguous().sort_unstable();
        }
    }

    /// Makes a membership change wait until the cluster has reached its goals, and sets its state if one is given.
    /// From index `since` on, another change can supersede it. Other requests only get the state.
    pub fn await_goals(&mut self, request: u64, since: u64, state: Option<RequestState>) {
        let Some(pending) = self.pending.get_mut(request) else { return };
        pending.state = state.unwrap_or(pending.state);
        if let Operation::Change(change) = &pending.operation {
            self.goals.insert(request, AwaitedGoals { since, goals: change.goals().collect() });
        }
    }

    /// Returns the numbers of the pending requests that match, oldest first.
    pub fn select(&self, matches: impl Fn(&Pending) -> bool) -> Vec<u64> {
        self.pending.iter().filter(|(_, pending)| matches(pending)).map(|(request, _)| request).collect()
    }

    fn fate_of(&self, request: u64) -> Committed {
        self.get(request).map_or(Committed::No, fate)
    }

    /// Drops finished requests from the queues, so that memory use is proportional to what is pending. Queued
    /// requests can expire while they wait for a leader or the state machine. To amortize the cost, a queue
    /// is scanned only when at least half of its requests have finished. Returns the queue length above which that is
    /// certain, for the queues of other features.
    pub(crate) fn forget_ended(&mut self) -> usize {
        let limit = self.pending.len().saturating_mul(2).saturating_add(64);
        let Requests { pending, deadlines, unsent, joining, own, .. } = self;
        deadlines.forget(|request| pending.contains(request));
        if unsent.len() > limit {
            unsent.retain(|request| pending.contains(*request));
        }
        if joining.len() > limit {
            joining.retain(|request| pending.contains(*request));
        }
        own.forget(limit, |request| pending.contains(*request));
        limit
    }

    /// Releases the requests that were put off, and ends the grace periods that are over. Called on every tick.
    pub(crate) fn tick(&mut self, local: &Local, consensus: &Consensus, peers: &PeerTable) {
        if consensus.leader_id() != 0 {
            self.led_at = local.now;
        }
        self.release_later();
        self.own.resume();
        self.end_overdue_graces(local, consensus, peers);
        self.end_overdue_withheld(local);
    }

    pub(crate) fn abandon(&mut self, local: &Local, token: Token, error: Error) {
        let found = self.select(|it| it.token == token && matches!(it.operation, Operation::BecomeMember { .. }));
        if let Some(&request) = found.first() {
            let refused = matches!(error.code, ErrorCode::Removed | ErrorCode::Membership);
            let error = if refused && self.leaving { left_while_joining(local) } else { error };
            self.complete(request, Err(error));
        }
    }

    pub(crate) fn withdraw(&mut self, request: u64) {
        self.end(request, Err(Error::new(ErrorCode::Closed, self.fate_of(request), "the caller cancelled it")));
    }

    pub(crate) fn accept_within_limits(
        &mut self,
        local: &Local,
        limits: Result<()>,
        token: Token,
        operation: Operation,
        timeout: Option<Micros>,
    ) {
        match limits {
            Ok(()) => self.accept(local, token, operation, timeout),
            Err(error) => self.answer(token, Err(error)),
        }
    }

    pub(crate) fn accept(&mut self, local: &Local, token: Token, operation: Operation, timeout: Option<Micros>) {
        let bytes = operation.command_len();
        let request = self.pending.next();
        self.bytes.update(token, &operation, |total| total.saturating_add(bytes));
        if let Some(timeout) = timeout {
            self.deadlines.add(local.now, timeout, request);
        }
        match &operation {
            // These wait in the queues of their own features.
            Operation::Read | Operation::Query(_) | Operation::Watch(_) | Operation::Snapshot => {}
            Operation::BecomeMember { .. } => {
                self.joining.push(request);
                self.leaving = false;
            }
            Operation::InOwnSession(_) => self.own.wait(request),
            _ => self.unsent.push_back(request),
        }
        let caller_timeout = match &operation {
            Operation::InSession(place, _) => {
                Some(Micros::from(place.attempt.caller_timeout_ms).saturating_mul(1000)).filter(|timeout| *timeout > 0)
            }
            _ => timeout,
        };
        let caller_deadline = caller_timeout.map_or(Micros::MAX, |timeout| local.now.saturating_add(timeout));
        let source = Source { client: matches!(operation, Operation::InSession(..)).into(), group: NO_GROUP };
        self.pending.add(Pending {
            token,
            operation,
            state: RequestState::Unsent,
            bytes,
            caller_deadline,
            accepted_at: local.now,
            source,
        });
        self.check_goals(local);
    }

    pub(crate) fn answer(&mut self, token: Token, result: Result<Reply>) {
        self.answer_call(token, None, result);
    }

    fn answer_call(&mut self, token: Token, timeout: Option<Micros>, result: Result<Reply>) {
        if result.as_ref().is_err_and(Error::is_overload_timeout) {
            self.overload_timeouts.push(timeout);
        }
        if token != INTERNAL_TOKEN {
            self.completions.push(Completion { token, result });
        }
    }

    /// Completes a pending request with this result, unless it is an at-most-once command that should be
    /// retried, or the result is a doubtful rejection.
    pub(crate) fn complete(&mut self, request: u64, result: Result<Reply>) {
        let result = match result {
            Err(error) => match self.unless_withheld(request, error).and_then(|it| self.attempt_failed(request, it)) {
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
        let failed = self.pending.get(request).filter(|_| result.is_err());
        let timeout = failed.and_then(|pending| pending.time_left(pending.accepted_at));
        if let Some(token) = self.forget(request) {
            self.answer_call(token, timeout, result);
        }
    }

    /// Removes a request without a completion, because its caller already has a reply or is gone.
    pub(crate) fn forget(&mut self, request: u64) -> Option<Token> {
        let pending = self.pending.remove(request)?;
        self.bytes.update(pending.token, &pending.operation, |total| total.saturating_sub(pending.bytes));
        if let RequestState::Appended { index, .. } = pending.state {
            self.appended.remove(&index);
        }
        match &pending.operation {
            Operation::InOwnSession(SessionCommand { name: Some(name), .. }) => self.own.end(*name),
            Operation::Query(_) => self.query_count = self.query_count.saturating_sub(1),
            Operation::Watch(query) => self.watches.remove(query, request),
            _ => {}
        }
        self.goals.remove(&request);
        Some(pending.token)
    }

    /// Accepts a request to remove this node. A join in progress continues, because only a member can leave.
    pub(crate) fn accept_leave(&mut self, local: &Local, token: Token, timeout: Option<Micros>) {
        self.leaving = true;
        self.accept(local, token, Operation::Change(leave(local)), timeout);
    }

    /// Completes the requests that only ask to remove this node, which has now happened, and fails the joins that they
    /// have overtaken.
    pub(crate) fn node_removed(&mut self, local: &Local) {
        let leave = leave(local);
        for request in self.select(|it| matches!(&it.operation, Operation::Change(change) if *change == leave)) {
            self.complete(request, Ok(Reply::Done));
        }
        if self.leaving {
            for request in std::mem::take(&mut self.joining) {
                self.complete(request, Err(left_while_joining(local)));
            }
        }
    }

    /// Fails the calls that depend on the state machine applying entries at or after index `at`.
    pub(crate) fn end_calls_from(&mut self, at: u64, error: &Error) {
        let waits = |pending: &Pending| match (&pending.operation, pending.state) {
            (Operation::Change(_) | Operation::ReserveId(_) | Operation::Transfer(_), _) => false,
            (Operation::BecomeMember { .. } | Operation::Snapshot, _) => false,
            (Operation::Admin(command), _) if !command.needs_machine() => false,
            (_, RequestState::Appended { index, .. }) => index >= at,
            _ => true,
        };
        for request in self.select(waits) {
            self.complete(request, Err(Error { committed: self.fate_of(request), ..error.clone() }));
        }
    }

    pub(crate) fn end_all(&mut self, error: &Error) {
        for request in self.select(|_| true) {
            self.end(request, Err(Error { committed: self.fate_of(request), ..error.clone() }));
        }
        let Requests { pending, watches, completions, .. } = std::mem::take(self);
        *self = Requests { pending, watches, completions, ..Default::default() };
    }

    /// Completes the membership changes whose goals are reached, and fails those superseded by another
    /// change.
    pub(crate) fn check_goals(&mut self, local: &Local) {
        if self.goals.is_empty() && self.joining.is_empty() {
            return;
        }
        let cluster = &local.cluster;
        let (mut reached, mut overtaken) = (Vec::new(), Vec::new());
        for (request, AwaitedGoals { since, goals }) in &self.goals {
            if goals.iter().all(|(id, goal)| goal.reached(*id, cluster)) {
                reached.push(*request);
            } else if *since <= local.core_applied && goals.iter().any(|(id, goal)| goal.overtaken(*id, cluster)) {
                overtaken.push(*request);
            }
        }
        let promised = cluster.member(local.id).is_some_and(|m| m.promote);
        if cluster.is_voter(local.id) || (cluster.is_learner(local.id) && !promised) {
            reached.append(&mut self.joining);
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
            let cluster = Box::new((*local.cluster).clone());
            self.complete(request, Ok(Reply::Cluster(cluster)));
        }
    }
}

/// Returns the outcome to report if this pending request ended now.
fn fate(pending: &Pending) -> Committed {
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
        Operation::InOwnSession(command) => command.earlier.and(last),
        _ => last,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::Core;
    use crate::test_cores::{follow, founders, leader, log, options, sent};
    use crate::types::cluster::ClusterState;
    use crate::types::request::Request;
    use crate::{Config, CoreOptions};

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
        assert_eq!((pending, core.requests.bytes.all), (vec![5], 5));
        for turn in 2..100 {
            core.begin_turn(turn * 100_000, 1);
            core.tick();
            assert!(core.poll().completions.is_empty());
        }
    }
}
