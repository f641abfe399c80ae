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
//! A query ends at its request's deadline (`Core::expire`), whatever the application does. A failed query is
//! always reported as not committed. Once no caller waits for a query, the next tick cancels it in the application.
//!
//! Invariant: the number and total size of the queries outstanding in the application are bounded. A result
//! with no waiting caller only frees capacity.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::operation::Operation;
use super::pending::RequestState;
use super::propose::overloaded;
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::Micros;
use crate::local::Local;
use crate::requests::read_index::PendingReads;
use crate::requests::Requests;
use crate::types::checksum::crc64;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::machine::{MachineQuery, Outcome};
use crate::types::request::{Query, Reply, Token, MAX_ANSWER};
use crate::{Actions, Core};

/// The limits on the number and total size of outstanding queries. A single query may be larger.
const ASKED: usize = 1024;
const ASKED_BYTES: u64 = 64 << 20;
/// How long to wait for the result of a watched query that the application has accepted, before treating it
/// as lost.
const LOST: Micros = 30_000_000;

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
    /// Queries that are ready for the application, oldest first.
    ready: VecDeque<Asker>,
    /// Outstanding queries by number. This includes those whose callers are gone, because they still use the
    /// application's memory.
    asked: BTreeMap<u64, Asked>,
    /// The bytes of the queries in `asked`.
    bytes: u64,
}

impl Queries {
    pub(super) fn add(&mut self, asker: Asker) {
        self.ready.push_back(asker);
    }

    fn has_room(&self) -> bool {
        self.asked.len() < ASKED && self.bytes < ASKED_BYTES
    }

    fn remove(&mut self, id: u64) -> Option<Asked> {
        let asked = self.asked.remove(&id)?;
        self.bytes = self.bytes.saturating_sub(asked.bytes);
        Some(asked)
    }

    /// Drops ended requests if more than `limit` wait.
    pub fn forget(&mut self, limit: usize, pending: impl Fn(&u64) -> bool) {
        if self.ready.len() > limit {
            self.ready.retain(|asker| match asker {
                Asker::Request(request) => pending(request),
                Asker::Watchers(_) | Asker::Gone => true,
            });
        }
    }

    /// Returns the number of outstanding queries.
    #[cfg(test)]
    pub fn asked(&self) -> usize {
        self.asked.len()
    }
}

pub(super) fn accept_query(
    local: &Local,
    requests: &mut Requests,
    reads: &mut PendingReads,
    token: Token,
    query: Query,
    timeout: Option<Micros>,
) {
    if let Err(error) = requests.check_query(local, &query) {
        return requests.answer(token, Err(error));
    }
    let Query { data, not_before, seen } = query;
    let Some(seen) = seen else {
        requests.query_count = requests.query_count.saturating_add(1);
        return reads.accept_read(local, requests, token, Operation::Query(data), timeout);
    };
    requests.watches.add(&data, requests.pending.next(), seen, not_before, local.now);
    requests.accept(local, token, Operation::Watch(data), timeout);
}

fn answer_to_query(pipeline: &ApplyPipeline, outcome: Outcome) -> Result<Reply> {
    match outcome {
        Ok(data) if data.len() > MAX_ANSWER => Err(Error::not_done(
            ErrorCode::ResultLost,
            format!(
                "the query result is {} bytes, which exceeds the limit of {MAX_ANSWER}; request less data \
                 at a time",
                data.len()
            ),
        )
        .lasting()),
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
        self.check_pending_limit(local)?;
        if self.bytes.saturating_add(bytes) > local.config.max_pending_bytes {
            return overloaded(format!("requests of {} bytes are pending on this node", self.bytes));
        }
        Ok(())
    }
}

impl Queries {
    /// Queues a query for the application once its read has completed. Returns false if the request is not a
    /// query.
    pub(super) fn queue_query(&mut self, requests: &Requests, request: u64) -> bool {
        if requests.query_count == 0 {
            return false;
        }
        let pending = requests.pending.get(request);
        let is_query = pending.is_some_and(|pending| matches!(pending.operation, Operation::Query(_)));
        if is_query {
            self.add(Asker::Request(request));
        }
        is_query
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
        if follows_log && local.failed.is_none() {
            self.ready
                .extend(requests.watches.poll(pipeline.applied_index(), local.now).into_iter().map(Asker::Watchers));
        }
        while self.has_room() {
            let Some(asker) = self.ready.pop_front() else { return };
            let data = match &asker {
                Asker::Request(request) => match requests.pending.get_mut(*request) {
                    Some(pending) => {
                        let Operation::Query(data) = &pending.operation else { continue };
                        pending.state = RequestState::AwaitingEffect;
                        data.clone()
                    }
                    None => continue, // its deadline has passed, or its caller has gone
                },
                Asker::Watchers(query) if !requests.watches.is_watched(query) => {
                    requests.watches.ask_again(query);
                    continue;
                }
                Asker::Watchers(query) => query.clone(),
                Asker::Gone => continue,
            };
            let (bytes, at) = (data.len() as u64, local.now);
            let (applied, changes) = (pipeline.applied_index(), requests.watches.changes);
            self.next_id = self.next_id.saturating_add(1);
            self.bytes = self.bytes.saturating_add(bytes);
            let id = self.next_id;
            let is_watched = matches!(asker, Asker::Watchers(_));
            if is_watched {
                requests.watches.asks(&data, id);
            }
            self.asked.insert(id, Asked { asker, bytes, at, applied, changes });
            out.queries.push(MachineQuery { id, data, is_watched });
        }
    }

    pub(crate) fn query_answered(
        &mut self,
        local: &Local,
        pipeline: &ApplyPipeline,
        requests: &mut Requests,
        id: u64,
        outcome: Outcome,
    ) {
        let Some(asked) = self.remove(id) else { return };
        let answer = answer_to_query(pipeline, outcome);
        match &asked.asker {
            Asker::Request(request) => requests.complete(*request, answer),
            Asker::Watchers(query) => requests.tell_watchers(local, pipeline, query, id, &asked, answer),
            Asker::Gone => {}
        }
    }

    /// Cancels the outstanding queries that no caller waits for. They count against the limits until the
    /// application has answered them or seen the cancellation.
    pub(crate) fn cancel_abandoned(&mut self, requests: &mut Requests, out: &mut Actions) {
        for (id, asked) in &mut self.asked {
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

impl Core {
    /// Handles the application's result for this query. The result is dropped if no caller is waiting for it.
    pub fn query_answered(&mut self, id: u64, outcome: Outcome) {
        self.queries.query_answered(&self.local, &self.pipeline, &mut self.requests, id, outcome);
    }

    /// Records that the application has received everything sent to it. Cancelled queries no longer use
    /// memory in transit, and watched queries that have been outstanding for too long are treated as lost.
    pub fn queries_taken(&mut self) {
        self.queries.queries_taken(&self.local, &mut self.requests);
    }
}
