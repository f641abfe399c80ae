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
//! always reported as not committed.
//!
//! Invariant: the number and total size of the queries outstanding in the application are bounded. A result
//! with no waiting caller only frees capacity.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::operation::Operation;
use super::pending::RequestState;
use super::propose::overloaded;
use crate::clock::Micros;
use crate::types::checksum::crc64;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::machine::{MachineQuery, Outcome};
use crate::types::request::{Query, Reply, Token, MAX_ANSWER};
use crate::Core;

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
    /// The number of unfinished query requests. While it is zero, reads need not be distinguished from
    /// queries.
    pub(super) pending: usize,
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
                Asker::Watchers(_) => true,
            });
        }
    }

    /// Returns the number of outstanding queries.
    #[cfg(test)]
    pub fn asked(&self) -> usize {
        self.asked.len()
    }
}

impl Core {
    pub(super) fn query(&mut self, token: Token, query: Query, timeout: Option<Micros>) {
        if let Err(error) = self.check_query(&query) {
            return self.answer(token, Err(error));
        }
        let Query { data, not_before, seen } = query;
        let Some(seen) = seen else {
            self.queries.pending = self.queries.pending.saturating_add(1);
            return self.accept(token, Operation::Query(data), timeout);
        };
        self.watches.add(&data, self.requests.pending.next(), seen, not_before, self.now);
        self.accept(token, Operation::Watch(data), timeout);
    }

    fn check_query(&self, query: &Query) -> Result<()> {
        if !self.config.answers_queries {
            return Err(Error::not_done(
                ErrorCode::InvalidArgument,
                format!(
                    "node {} does not support queries: its state machine needs a `query` method (in C, the \
                     setting answers_queries); if other nodes support them, use one of those",
                    self.id
                ),
            ));
        }
        let bytes = query.data.len() as u64;
        if query.seen.is_some() {
            return self.watches.check(bytes);
        }
        self.check_pending_limit()?;
        if self.requests.bytes.saturating_add(bytes) > self.config.max_pending_bytes {
            return overloaded(format!("requests of {} bytes are pending on this node", self.requests.bytes));
        }
        Ok(())
    }

    /// Queues a query for the application once its read has completed. Returns false if the request is not a
    /// query.
    pub(super) fn queue_query(&mut self, request: u64) -> bool {
        if self.queries.pending == 0 {
            return false;
        }
        let pending = self.requests.pending.get(request);
        let is_query = pending.is_some_and(|pending| matches!(pending.operation, Operation::Query(_)));
        if is_query {
            self.queries.add(Asker::Request(request));
        }
        is_query
    }

    /// Passes ready queries to the application, up to the limits.
    pub(crate) fn ask_machine(&mut self) {
        self.look_at_watched();
        while self.queries.has_room() {
            let Some(asker) = self.queries.ready.pop_front() else { return };
            let data = match &asker {
                Asker::Request(request) => match self.requests.pending.get_mut(*request) {
                    Some(pending) => {
                        let Operation::Query(data) = &pending.operation else { continue };
                        pending.state = RequestState::AwaitingEffect;
                        data.clone()
                    }
                    None => continue, // its deadline has passed, or its caller has gone
                },
                Asker::Watchers(query) if !self.watches.is_watched(query) => {
                    self.watches.ask_again(query);
                    continue;
                }
                Asker::Watchers(query) => query.clone(),
            };
            let (bytes, at) = (data.len() as u64, self.now);
            let (applied, changes) = (self.pipeline.stands_at(), self.watches.changes);
            self.queries.next_id = self.queries.next_id.saturating_add(1);
            self.queries.bytes = self.queries.bytes.saturating_add(bytes);
            let id = self.queries.next_id;
            let is_watched = matches!(asker, Asker::Watchers(_));
            if is_watched {
                self.watches.asks(&data, id);
            }
            self.queries.asked.insert(id, Asked { asker, bytes, at, applied, changes });
            self.out.queries.push(MachineQuery { id, data, is_watched });
        }
    }

    /// Handles the application's result for this query. The result is dropped if no caller is waiting for it.
    pub fn query_answered(&mut self, id: u64, outcome: Outcome) {
        let Some(asked) = self.queries.remove(id) else { return };
        let answer = self.answer_to_query(outcome);
        match &asked.asker {
            Asker::Request(request) => self.complete(*request, answer),
            Asker::Watchers(query) => self.tell_watchers(query, id, &asked, answer),
        }
    }

    fn answer_to_query(&self, outcome: Outcome) -> Result<Reply> {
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
                let index = self.pipeline.next_to_apply().saturating_sub(1);
                Ok(Reply::Answered { digest: crc64(&data), data: data.into(), index })
            }
            Err(text) => Err(Error::not_done(ErrorCode::ApplyFailed, text)),
        }
    }

    /// Records that the application has received everything sent to it. Abandoned queries no longer use
    /// memory in transit, and watched queries that have been outstanding for too long are treated as lost.
    pub fn queries_taken(&mut self) {
        let (pending, now) = (&self.requests.pending, self.now);
        let over = |asked: &Asked| match &asked.asker {
            Asker::Request(request) => !pending.contains(*request),
            Asker::Watchers(_) => now.saturating_sub(asked.at) > LOST,
        };
        let over: Vec<u64> = self.queries.asked.iter().filter(|(_, asked)| over(asked)).map(|(id, _)| *id).collect();
        for id in over {
            if let Some(Asked { asker: Asker::Watchers(query), .. }) = self.queries.remove(id) {
                self.watches.ask_again(&query);
            }
        }
    }
}
