//! The queries that are ready for the application. Each client has its own queue, and the clients take turns. So a
//! client with many queries, or with unread replies, delays mostly itself.
//!
//! A client's stale queries have a queue of their own. They fetch the rest of large SQL results, whose memory its
//! other queries may be waiting for in the application.

use std::collections::{BTreeMap, VecDeque};

use crate::types::budget::{Account, Reservation};

/// The maximum number of one client's queries in the application. Another client's query waits behind at most these.
pub(super) const CLIENT_QUERIES: usize = 64;

/// The id of a client's account, and whether the queries are stale.
type Key = (u64, bool);

struct Client {
    account: Account,
    /// Requests, oldest first. Some may have ended.
    ready: VecDeque<u64>,
    /// The number of its queries in the application.
    running: usize,
    has_turn: bool,
}

/// A request whose query may start.
pub(super) struct Admitted {
    pub request: u64,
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
}

impl QueryQueue {
    fn ready(&mut self, account: &Account, is_stale: bool) -> &mut VecDeque<u64> {
        let id = (account.id(), is_stale);
        let new = || Client { account: account.clone(), ready: VecDeque::new(), running: 0, has_turn: false };
        let client = self.clients.entry(id).or_insert_with(new);
        if !std::mem::replace(&mut client.has_turn, true) {
            self.turns.push_back(id);
        }
        self.len = self.len.saturating_add(1);
        &mut client.ready
    }

    pub fn push(&mut self, account: &Account, is_stale: bool, request: u64) {
        self.ready(account, is_stale).push_back(request);
    }

    /// Queues a request whose query must run again, ahead of its client's other requests.
    pub fn push_front(&mut self, account: &Account, is_stale: bool, request: u64) {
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
    pub fn pop(&mut self, mut last_size: impl FnMut(u64) -> Option<usize>) -> Option<Admitted> {
        while let Some(id) = self.turns.pop_front() {
            let Some(client) = self.clients.get_mut(&id) else { continue };
            let Some(&request) = client.ready.front() else {
                client.has_turn = false;
                self.remove_if_idle(id);
                continue;
            };
            let is_full = client.running >= CLIENT_QUERIES && !client.account.is_local();
            let size = if is_full { Some(0) } else { last_size(request) };
            let reservation = size.filter(|_| !is_full).and_then(|size| client.account.reserve(size));
            if size.is_some() && reservation.is_none() {
                self.blocked.push(id);
                continue;
            }
            client.ready.pop_front();
            self.len = self.len.saturating_sub(1);
            self.turns.push_back(id);
            if let Some(reservation) = reservation {
                client.running = client.running.saturating_add(1);
                return Some(Admitted { request, account: client.account.clone(), is_stale: id.1, reservation });
            }
        }
        None
    }

    /// Records that an admitted query has left the application.
    pub fn finished(&mut self, account: &Account, is_stale: bool) {
        let id = (account.id(), is_stale);
        if let Some(client) = self.clients.get_mut(&id) {
            client.running = client.running.saturating_sub(1);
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
            self.clients.values_mut().for_each(|client| client.ready.retain(&pending));
            self.len = self.clients.values().map(|client| client.ready.len()).sum();
        }
    }
}
