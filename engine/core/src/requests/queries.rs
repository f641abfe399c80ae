//! Queries: read-only requests to the application's state machine.
//!
//! ```text
//!                 confirmed, applied          room            answer
//!  query ─► read ──────────────────► ready ─────────► asked ─────────► reply
//!  watched, and something applied (`watches`) ─► ready
//! ```
//!
//! Like a read, a query waits until this node has applied everything that was acknowledged before it (S16,
//! reads). It is then passed to the application outside the command queue: the library keeps applying
//! commands without waiting for the result.
//!
//! A stale query skips the read, so it needs no leader.
//!
//! A query ends at its request's deadline (`Core::expire`), whatever the application does. A failed query is
//! always reported as not committed. Once no caller waits for a query, the next tick cancels it in the application.
//!
//! Clients take turns (`query_queue`). A result that does not fit its client's share of the reply budget is dropped,
//! and the query runs again once there is room for a result of that size.
//!
//! A query that has waited behind others until shortly before its deadline fails with `Overloaded` (S46, queries under
//! overload). Only the application knows when a query starts, so it is told how long each may still wait.
//!
//! Invariant: the number and total size of the queries outstanding in the application are bounded. A result
//! with no waiting caller only frees capacity.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::operation::{Operation, PendingQuery};
use super::pending::{Pending, RequestState};
use super::propose::overloaded;
use super::query_queue::{Admitted, QueryQueue};
use super::{INTERNAL_TOKEN, Requests};
use crate::actions::Actions;
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::Micros;
use crate::local::Local;
use crate::types::budget::{Account, Reservation, ResultKind, limit_for};
use crate::types::checksum::crc64;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::machine::{MachineQuery, Outcome};
use crate::types::query_line::{WaitLimit, WaitingQuery};
use crate::types::request::{MAX_ANSWER, Query, Reply, Token};
use crate::types::status::Role;

/// The limit on the total size of outstanding queries. A single query may be larger.
const ASKED_BYTES: u64 = 64 << 20;
/// How long to wait for the result of a watched query that the application has accepted, before treating it
/// as lost.
const LOST: Micros = 30_000_000;
/// How long room stays reserved for a result. A slower query must not delay the queries of other clients.
const RESERVATION_US: Micros = 1_000_000;
const LATE_CHECK_INTERVAL: Micros = 10_000;

/// Calls and the reruns of watches have separate queues and limits, so that neither can keep the other out.
#[derive(Clone, Copy, Default)]
enum Kind {
    #[default]
    Call,
    Rerun,
}

impl Kind {
    fn other(self) -> Self {
        match self {
            Kind::Call => Kind::Rerun,
            Kind::Rerun => Kind::Call,
        }
    }
}

/// The callers that wait for the answer to a query.
pub(super) enum Asker {
    /// The request of one caller.
    Request(u64),
    /// All watchers of this query.
    Watchers(Bytes),
    /// Nobody: the query was cancelled.
    Gone,
}

/// A query that is outstanding in the application.
pub(super) struct Asked {
    asker: Asker,
    kind: Kind,
    /// The client whose turn it took.
    account: Account,
    is_stale: bool,
    reservation: Reservation,
    bytes: u64,
    /// When the query was passed to the application.
    pub at: Micros,
    /// The applied index and the global change count at that time.
    pub applied: u64,
    pub changes: u64,
}

#[derive(Default)]
pub(crate) struct Queries {
    next_id: u64,
    calls: QueryQueue,
    reruns: QueryQueue,
    /// The kind that gets the next free bytes.
    turn: Kind,
    /// The requests that have become ready since the last poll.
    arrived: Vec<u64>,
    /// When the application last answered a query.
    served_at: Micros,
    next_late_check: Micros,
    /// The account of queries that name none.
    default_account: Account,
    /// Outstanding queries by number. This includes those whose callers are gone, because they still use the
    /// application's memory.
    asked: BTreeMap<u64, Asked>,
    /// The bytes of the queries in `asked`.
    bytes: u64,
}

/// Checks that this node has a state of its cluster to answer a stale query from. The error makes a client try
/// another node.
pub(crate) fn check_stale_state(local: &Local, role: Role, pipeline: &ApplyPipeline, replay_to: u64) -> Result<()> {
    let reason = if role == Role::Waiting || local.cluster.incarnation.is_empty() {
        "it has not joined a cluster yet"
    } else if pipeline.applied_index() < replay_to {
        "it is still replaying its log"
    } else if pipeline.suspect.is_some() {
        "its state may have diverged"
    } else {
        return Ok(());
    };
    Err(Error::not_done(ErrorCode::NoLeader, format!("node {} cannot serve a stale read: {reason}", local.id)))
}

fn too_large(bytes: usize) -> Error {
    let text = format!(
        "the query result is {bytes} bytes, which exceeds the limit of {MAX_ANSWER}; request less data at a time"
    );
    Error::not_done(ErrorCode::ResultLost, text).lasting()
}

fn waited_too_long(local: &Local) -> Error {
    Error::overload_timeout(format_args!(
        "the query was not run, because it waited on node {} behind other queries, or for room in max_reply_bytes, \
         until shortly before its deadline; send fewer or cheaper queries, or retry with backoff",
        local.id
    ))
}

fn reject(local: &Local, requests: &mut Requests, request: u64) {
    requests.complete(request, Err(waited_too_long(local)));
}

fn waiting(request: u64, pending: &Pending, now: Micros) -> WaitingQuery {
    WaitingQuery::new(request, now, WaitLimit::before_deadline(now, pending.time_left(now)))
}

pub(super) fn size_of_result(answer: &Result<Reply>) -> usize {
    match answer {
        Ok(Reply::Answered { data, .. }) => data.len(),
        _ => 0,
    }
}

/// Charges an answer to its client. Returns `None` if the client's share of the reply budget has no room for it.
pub(super) fn charged(account: &Account, answer: Result<Reply>) -> Option<Result<Reply>> {
    let Ok(Reply::Answered { data, index, digest }) = answer else { return Some(answer) };
    Some(Ok(Reply::Answered { data: account.hold(data, ResultKind::Query)?, index, digest }))
}

pub(crate) fn answer_to_query(pipeline: &ApplyPipeline, outcome: Outcome) -> Result<Reply> {
    match outcome {
        Ok(data) if data.len() > MAX_ANSWER => Err(too_large(data.len())),
        Ok(data) => {
            // The result may reflect any state up to the last entry passed to the application.
            let index = pipeline.next_to_apply().saturating_sub(1);
            Ok(Reply::Answered { digest: crc64(&data), data: data.into(), index })
        }
        Err(text) => Err(Error::not_done(ErrorCode::ApplyFailed, text)),
    }
}

impl Requests {
    fn check_query(&self, local: &Local, query: &Query) -> Result<()> {
        if !local.config.answers_queries {
            return Err(Error::not_done(
                ErrorCode::InvalidArgument,
                format!(
                    "node {} does not support queries: its state machine needs a `query` method (in C, the \
                     setting answers_queries); if other nodes support them, use one of those",
                    local.id
                ),
            ));
        }
        let bytes = query.data.len() as u64;
        if query.seen.is_some() {
            return self.watches.check(bytes);
        }
        if self.query_count as u64 >= local.config.max_pending_proposals {
            let count = self.query_count;
            return overloaded(format!("{count} queries are pending on this node, the limit of max_pending_proposals"));
        }
        if self.bytes.all.saturating_add(bytes) > limit_for(bytes, local.config.max_pending_bytes) {
            return overloaded(format!(
                "requests of {} bytes are pending on this node, and max_pending_bytes is {}",
                self.bytes.all, local.config.max_pending_bytes
            ));
        }
        Ok(())
    }
}

impl Queries {
    pub(crate) fn is_any_running(&self) -> bool {
        !self.asked.is_empty()
    }

    /// The bytes of the queries that the application has been given.
    pub fn asked_bytes(&self) -> u64 {
        self.bytes
    }

    fn queue(&mut self, kind: Kind) -> &mut QueryQueue {
        match kind {
            Kind::Call => &mut self.calls,
            Kind::Rerun => &mut self.reruns,
        }
    }

    /// Returns the next request that may start. See [`QueryQueue::pop`].
    fn pop(&mut self, now: Micros, mut last_size: impl FnMut(u64) -> Option<usize>) -> Option<(Kind, Admitted)> {
        for kind in [self.turn, self.turn.other()] {
            if let Some(admitted) = self.queue(kind).pop(now, &mut last_size) {
                self.turn = kind.other();
                return Some((kind, admitted));
            }
        }
        None
    }

    fn remove(&mut self, id: u64) -> Option<Asked> {
        let asked = self.asked.remove(&id)?;
        self.bytes = self.bytes.saturating_sub(asked.bytes);
        self.queue(asked.kind).finished(&asked.account, asked.is_stale);
        Some(asked)
    }

    /// Drops ended requests if more than `limit` wait.
    pub fn forget(&mut self, limit: usize, pending: impl Fn(&u64) -> bool) {
        self.calls.forget(limit, &pending);
        self.reruns.forget(limit, pending);
    }

    /// Returns the number of outstanding queries.
    #[cfg(test)]
    pub fn asked(&self) -> usize {
        self.asked.len()
    }

    /// Checks a query, and returns its operation. That must be the next one that `requests` accepts.
    pub(super) fn operation(&self, local: &Local, requests: &mut Requests, query: Query) -> Result<Operation> {
        requests.check_query(local, &query)?;
        let Query { data, not_before, seen, account, stale } = query;
        let account = account.unwrap_or_else(|| self.default_account.clone());
        if let Some(seen) = seen.filter(|_| !stale) {
            requests.watches.add(&data, requests.pending.next(), account, seen, not_before, local.now);
            return Ok(Operation::Watch(data));
        }
        requests.query_count = requests.query_count.saturating_add(1);
        Ok(Operation::Query(PendingQuery { data, account, is_stale: stale, last_size: 0 }))
    }

    /// Accepts a stale query, and queues it for the application immediately.
    pub(crate) fn accept_stale(
        &mut self,
        local: &Local,
        requests: &mut Requests,
        token: Token,
        query: Query,
        timeout: Option<Micros>,
    ) {
        match self.operation(local, requests, query) {
            Ok(query) => {
                let request = requests.pending.next();
                requests.accept(local, token, query, timeout);
                self.queue_query(requests, request);
            }
            Err(error) => requests.answer(token, Err(error)),
        }
    }

    /// Queues a query for the application once its read has completed. Returns false if the request is not a
    /// query.
    pub(super) fn queue_query(&mut self, requests: &mut Requests, request: u64) -> bool {
        if requests.query_count == 0 {
            return false;
        }
        let Some(Pending { operation: Operation::Query(_), state, .. }) = requests.pending.get_mut(request) else {
            return false;
        };
        *state = RequestState::Queued;
        self.arrived.push(request);
        true
    }

    fn queue_arrived(&mut self, requests: &Requests, now: Micros) {
        for request in self.arrived.drain(..) {
            if let Some(pending @ Pending { operation: Operation::Query(query), .. }) = requests.get(request) {
                self.calls.push(&query.account, query.is_stale, waiting(request, pending, now));
            }
        }
    }

    /// Fails the queued queries that would have too little time left to run.
    fn reject_late(&mut self, local: &Local, requests: &mut Requests) {
        if local.now < self.next_late_check {
            return;
        }
        self.next_late_check = local.now.saturating_add(LATE_CHECK_INTERVAL);

        let mut late = Vec::new();
        self.calls.retain(|query| {
            let is_late = query.check_late(local.now, self.served_at);
            if is_late {
                late.push(query.id);
            }
            !is_late
        });
        for request in late {
            reject(local, requests, request);
        }
    }

    /// Handles a query that the application has not run.
    pub(crate) fn skipped(&mut self, local: &Local, requests: &mut Requests, id: u64) {
        match self.remove(id).map(|asked| asked.asker) {
            Some(Asker::Request(request)) => reject(local, requests, request),
            Some(Asker::Watchers(query)) => requests.watches.result_dropped(&query, id, 0),
            // The application has told its own caller, so this only counts in the status.
            None if id == 0 => requests.answer(INTERNAL_TOKEN, Err(waited_too_long(local))),
            Some(Asker::Gone) | None => {}
        }
    }

    /// Passes ready queries to the application, up to the limits.
    pub(crate) fn ask_machine(
        &mut self,
        local: &Local,
        pipeline: &ApplyPipeline,
        requests: &mut Requests,
        out: &mut Actions,
        follows_log: bool,
    ) {
        let (applied, at) = (pipeline.applied_index(), local.now);
        self.queue_arrived(requests, at);
        self.reject_late(local, requests);

        let Requests { pending, watches, .. } = requests;
        if follows_log && local.failed.is_none() {
            watches.poll(applied, at, &mut self.reruns);
        }
        self.calls.begin_round();
        self.reruns.begin_round();
        while self.bytes < ASKED_BYTES {
            let last_size = |request| match &pending.get(request)?.operation {
                Operation::Query(query) => Some(query.last_size),
                Operation::Watch(query) => watches.needs_run(query, request, applied, at),
                _ => None,
            };
            let Some((kind, admitted)) = self.pop(at, last_size) else { return };
            let Admitted { request, start_within, account, is_stale, reservation } = admitted;
            let id = self.next_id.saturating_add(1);
            let (asker, data) = match pending.get_mut(request) {
                Some(Pending { operation: Operation::Query(query), state, .. }) => {
                    *state = RequestState::AwaitingEffect;
                    (Asker::Request(request), query.data.clone())
                }
                Some(Pending { operation: Operation::Watch(query), .. }) => {
                    watches.asks(query, request, id, at);
                    (Asker::Watchers(query.clone()), query.clone())
                }
                _ => continue, // `last_size` admits nothing else
            };
            let (bytes, changes) = (data.len() as u64, watches.changes);
            (self.next_id, self.bytes) = (id, self.bytes.saturating_add(bytes));
            let is_watched = matches!(kind, Kind::Rerun);
            out.queries.push(MachineQuery { id, data, is_watched, caller: account.id(), start_within });
            self.asked.insert(id, Asked { asker, kind, account, is_stale, reservation, bytes, at, applied, changes });
        }
    }

    pub(crate) fn deliver(
        &mut self,
        local: &Local,
        pipeline: &ApplyPipeline,
        requests: &mut Requests,
        id: u64,
        answer: Result<Reply>,
    ) {
        let Some(asked) = self.remove(id) else { return };
        self.served_at = local.now;
        let size = size_of_result(&answer);
        asked.account.observe(size);
        match &asked.asker {
            Asker::Request(request) => match charged(&asked.account, answer) {
                Some(answer) => requests.complete(*request, answer),
                None => self.run_again(local, requests, *request, size),
            },
            Asker::Watchers(query) => requests.tell_watchers(local, pipeline, query, id, &asked, answer),
            Asker::Gone => {}
        }
    }

    /// Handles a result of `size` bytes that was dropped before it reached the core.
    pub(crate) fn result_dropped(
        &mut self,
        local: &Local,
        pipeline: &ApplyPipeline,
        requests: &mut Requests,
        id: u64,
        size: usize,
    ) {
        if size > MAX_ANSWER {
            return self.deliver(local, pipeline, requests, id, Err(too_large(size)));
        }
        let Some(asked) = self.remove(id) else { return };
        asked.account.observe(size);
        match &asked.asker {
            Asker::Request(request) => self.run_again(local, requests, *request, size),
            Asker::Watchers(query) => requests.watches.result_dropped(query, id, size),
            Asker::Gone => {}
        }
    }

    fn run_again(&mut self, local: &Local, requests: &mut Requests, request: u64, size: usize) {
        let Some(pending) = requests.pending.get_mut(request) else { return };
        let waiting = waiting(request, pending, local.now);
        if let Pending { operation: Operation::Query(query), state, .. } = pending {
            (*state, query.last_size) = (RequestState::Queued, size);
            self.calls.push_front(&query.account, query.is_stale, waiting);
        }
    }

    /// Ends old reservations, and cancels the outstanding queries that no caller waits for. Those count against the
    /// limits until the application has answered them or seen the cancellation.
    pub(crate) fn tick(&mut self, local: &Local, requests: &mut Requests, out: &mut Actions) {
        for (id, asked) in &mut self.asked {
            if local.now.saturating_sub(asked.at) > RESERVATION_US {
                asked.reservation = Reservation::default();
            }
            match &asked.asker {
                Asker::Request(request) if !requests.pending.contains(*request) => {}
                Asker::Watchers(query) if !requests.watches.is_watched(query) => requests.watches.ask_again(query),
                _ => continue,
            }
            asked.asker = Asker::Gone;
            out.cancelled_queries.push(*id);
        }
    }

    pub(crate) fn queries_taken(&mut self, local: &Local, requests: &mut Requests) {
        let over = |asked: &Asked| match &asked.asker {
            Asker::Request(_) => false,
            Asker::Watchers(_) => local.now.saturating_sub(asked.at) > LOST,
            Asker::Gone => true,
        };
        let over: Vec<u64> = self.asked.iter().filter(|(_, asked)| over(asked)).map(|(id, _)| *id).collect();
        for id in over {
            if let Some(Asked { asker: Asker::Watchers(query), .. }) = self.remove(id) {
                requests.watches.ask_again(&query);
            }
        }
    }
}
