//! Failover to another member when a node does not respond.
//!
//! A member that is paused, partitioned or stuck in its state machine keeps its connections open but does not
//! reply. The client therefore probes all other known members well before the deadline. If one reports a different
//! leader, it receives later requests and any that are safe to retry. If the original node is unreachable, or does not
//! even reply to a status request while the cluster has no leader, any member that responds is used.

use std::future::{poll_fn, Future};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{sleep, timeout, Instant};

use super::cluster::Cluster;
use super::unjoined::has_not_joined;
use crate::request::{Reply, Request};
use crate::status::Status;
use crate::transport::peer::dial::jitter;

/// How long a request waits before other members are probed, and the minimum interval between a client's searches.
/// The delay grows by 50% with each search, so that waiting clients do not overload a slow cluster.
pub(super) const PAUSE: Duration = Duration::from_millis(600);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How long one member may take to answer.
pub(super) const ANSWER: Duration = Duration::from_millis(500);

fn longer(pause: Duration) -> Duration {
    pause.saturating_add(pause / 2).min(PAUSE_MAX)
}

/// Why the client looks for a member to replace a node.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Reason {
    /// The node has not replied to a request. It may only be slow.
    NoReply,
    /// The client has no connection to the node.
    NoConnection,
}

/// Returns the leader's address according to a member's status.
fn leader_of(status: &str) -> Option<String> {
    let status: Status = serde_json::from_str(status).ok()?;
    let leader = status.leader_id?;
    if leader == status.node_id {
        return Some(status.addr);
    }
    status.peers.get(&leader).map(|peer| peer.addr.clone())
}

/// Runs the futures concurrently and returns the first `Some`.
pub(super) async fn first<F: Future<Output = Option<T>>, T>(all: impl Iterator<Item = F>) -> Option<T> {
    let mut all: Vec<Pin<Box<F>>> = all.map(Box::pin).collect();
    poll_fn(|cx| {
        let mut found = None;
        all.retain_mut(|one| match one.as_mut().poll(cx) {
            Poll::Ready(result) => {
                found = found.take().or(result);
                false
            }
            Poll::Pending => true,
        });
        if found.is_some() || all.is_empty() {
            return Poll::Ready(found);
        }
        Poll::Pending
    })
    .await
}

impl Cluster {
    /// Waits until requests have switched from the unresponsive `addr` to another member.
    pub(super) async fn passed_over(&self, addr: &str, request: &Request, reason: Reason) {
        let mut pause = PAUSE;
        sleep(jitter(pause)).await;
        loop {
            let moved = self.moved.notified();
            if self.pick_for(request) != addr {
                self.shortcut.leave(addr);
                return;
            }
            if self.search(addr, request, reason).await {
                return;
            }
            pause = longer(pause);
            let _ = timeout(jitter(pause), moved).await;
        }
    }

    /// Waits until requests go to a member other than the unreachable `addr`, and looks for one meanwhile.
    pub(super) async fn switched_from(&self, addr: &str, request: &Request) {
        let mut moved = self.moved.notified();
        if self.replaced(addr, request).await {
            return;
        }
        // Another request may be running the search.
        loop {
            moved.await;
            moved = self.moved.notified();
            if self.is_stuck(addr) && self.pick() != addr {
                return;
            }
        }
    }

    /// Looks for a member to replace the unreachable `addr`. Returns whether requests have switched to one.
    pub(super) async fn replaced(&self, addr: &str, request: &Request) -> bool {
        self.search(addr, request, Reason::NoConnection).await
    }

    /// Makes the waiting requests search now instead of after their backoff, because there is a new leader.
    pub(super) fn search_again(&self) {
        if let Ok(mut last) = self.searching.try_lock() {
            *last = None;
        }
        self.moved.notify_waiters();
    }

    /// Asks all other members concurrently who the leader is, and switches to the first that can replace `addr`.
    /// Returns whether one was found. Only one search runs at a time, on behalf of all waiting requests.
    async fn search(&self, addr: &str, request: &Request, reason: Reason) -> bool {
        let Ok(mut last) = self.searching.try_lock() else { return false };
        if last.is_some_and(|last| last.elapsed() < PAUSE / 2) {
            return false;
        }
        let others: Vec<_> = self.others(addr, request).into_iter().filter(|other| !self.is_stuck(other)).collect();
        let asked = others.iter().map(|other| async move {
            let is_better = match self.asked_who_leads(other).await? {
                _ if reason == Reason::NoConnection => true,
                // The others may not have noticed yet that this leader is stuck.
                Some(leader) => leader != addr,
                // Some requests, such as for the status, need no leader.
                None => !self.answers(addr).await,
            };
            is_better.then_some(other)
        });
        let found = first(asked).await;
        // A search that succeeds avoids one more node, so repeating it soon cannot flood the cluster.
        *last = found.is_none().then(Instant::now);
        let Some(found) = found else { return false };
        self.avoid(addr);
        self.follow(addr, found)
    }

    /// Whether the node answers at all, and has joined a cluster.
    pub(super) async fn answers(&self, addr: &str) -> bool {
        self.asked_who_leads(addr).await.is_some()
    }

    /// Returns the leader according to a node. The outer `None` means that no member responded in time.
    pub(super) async fn asked_who_leads(&self, addr: &str) -> Option<Option<String>> {
        match timeout(ANSWER, self.status_of(addr)).await.ok()?.filter(|status| !has_not_joined(status))? {
            Reply::Text(status) => Some(leader_of(&status)),
            _ => None,
        }
    }
}
