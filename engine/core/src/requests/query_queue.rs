//! The queries that are ready for the application. Each client has its own queue, and the clients take turns. So a
//! client with many queries, or with unread replies, delays mostly itself.
//!
//! A client's stale queries have a queue of their own. They fetch the rest of large SQL results, whose memory its
//! other queries may be waiting for in the application.

use std::collections::{BTreeMap, VecDeque};

use crate::clock::Micros;
use crate::types::budget::{Account, Reservation};
use crate::types::query_line::{QueryLine, WaitingQuery};

/// The maximum number of one client's queries in the application.
pub(super) const CLIENT_QUERIES: usize = 64;
/// The maximum number of all clients' queries in the application.
const ALL_QUERIES: usize = 1024;
/// Beyond that, there are spare places for clients with few queries, so that heavy ones cannot keep them out.
const SPARE_QUERIES: usize = 256;
const FEW_QUERIES: usize = 8;

/// The id of a client's account, and whether the queries are stale.
type Key = (u64, bool);

struct Client {
    account: Account,
    /// Requests. Some may have ended.
    ready: QueryLine,
    /// The number of its queries in the application.
    running: usize,
    has_turn: bool,
}

impl Client {
    /// Whether it must wait, while the application has `all_running` queries.
    fn is_full(&self, all_running: usize) -> bool {
        if all_running >= ALL_QUERIES {
            return self.running >= FEW_QUERIES;
        }
        self.running >= CLIENT_QUERIES && !self.account.is_local()
    }
}

/// A request whose query may start.
pub(super) struct Admitted {
    pub request: u64,
    pub start_within: Option<Micros>,
    pub account: Account,
    pub is_stale: bool,
    pub reservation: Reservation,
}

#[derive(Default)]
pub(super) struct QueryQueue {
    /// The clients with ready or running queries.
    clients: BTreeMap<Key, Client>,
    /// The clients with ready queries, in the order of their turns.
    turns: VecDeque<Key>,
    /// The clients that cannot start a query in this round.
    blocked: Vec<Key>,
    len: usize,
    running: usize,
}

impl QueryQueue {
    fn ready(&mut self, account: &Account, is_stale: bool) -> &mut QueryLine {
        let id = (account.id(), is_stale);
        let new = || Client { account: account.clone(), ready: QueryLine::default(), running: 0, has_turn: false };
        let client = self.clients.entry(id).or_insert_with(new);
        if !std::mem::replace(&mut client.has_turn, true) {
            self.turns.push_back(id);
        }
        self.len = self.len.saturating_add(1);
        &mut client.ready
    }

    pub fn push(&mut self, account: &Account, is_stale: bool, request: WaitingQuery) {
        self.ready(account, is_stale).push(request);
    }

    /// Queues a request whose query must run again, ahead of its client's other requests.
    pub fn push_front(&mut self, account: &Account, is_stale: bool, request: WaitingQuery) {
        self.ready(account, is_stale).push_front(request);
    }

    /// Starts a round. The clients that were blocked in the last one go first.
    pub fn begin_round(&mut self) {
        for id in self.blocked.drain(..).rev() {
            self.turns.push_front(id);
        }
    }

    /// Returns the next request that may start in this round. `last_size` returns the size of the last result of a
    /// request's query, 0 if that is unknown, or `None` if the request no longer needs a run.
    pub fn pop(&mut self, now: Micros, mut last_size: impl FnMut(u64) -> Option<usize>) -> Option<Admitted> {
        if self.running >= ALL_QUERIES.saturating_add(SPARE_QUERIES) {
            return None;
        }
        while let Some(id) = self.turns.pop_front() {
            let Some(client) = self.clients.get_mut(&id) else { continue };
            let Some(query) = client.ready.peek(now) else {
                client.has_turn = false;
                self.remove_if_idle(id);
                continue;
            };
            let request = query.id;
            let is_full = client.is_full(self.running);
            let size = if is_full { Some(0) } else { last_size(request) };
            let reservation = size.filter(|_| !is_full).and_then(|size| client.account.reserve(size));
            if size.is_some() && reservation.is_none() {
                self.blocked.push(id);
                continue;
            }
            client.ready.pop(now);
            self.len = self.len.saturating_sub(1);
            self.turns.push_back(id);
            if let Some(reservation) = reservation {
                client.running = client.running.saturating_add(1);
                self.running = self.running.saturating_add(1);
                let (account, start_within) = (client.account.clone(), query.start_within(now));
                return Some(Admitted { request, start_within, account, is_stale: id.1, reservation });
            }
        }
        None
    }

    /// Records that an admitted query has left the application.
    pub fn finished(&mut self, account: &Account, is_stale: bool) {
        let id = (account.id(), is_stale);
        if let Some(client) = self.clients.get_mut(&id) {
            client.running = client.running.saturating_sub(1);
            self.running = self.running.saturating_sub(1);
            self.remove_if_idle(id);
        }
    }

    fn remove_if_idle(&mut self, id: Key) {
        if self.clients.get(&id).is_some_and(|client| client.running == 0 && !client.has_turn) {
            self.clients.remove(&id);
        }
    }

    /// Drops ended requests if more than `limit` wait.
    pub fn forget(&mut self, limit: usize, pending: impl Fn(&u64) -> bool) {
        if self.len > limit {
            self.retain(|request| pending(&request.id));
        }
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&mut WaitingQuery) -> bool) {
        self.clients.values_mut().for_each(|client| client.ready.retain(&mut keep));
        self.len = self.clients.values().map(|client| client.ready.len()).sum();
    }
}
