//! Failover to another member when a node does not respond.
//!
//! A member that is paused, partitioned or stuck in its state machine keeps its connections open but does not
//! reply. The client therefore probes all other known members well before the deadline. If one reports a different
//! leader, it receives later requests and any that are safe to retry. If the original node is unreachable, any
//! member that responds is used.

use std::future::{poll_fn, Future};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{sleep, timeout, Instant};

use super::cluster::Cluster;
use crate::request::{Reply, Request};
use crate::status::Status;
use crate::transport::peer::dial::jitter;
use crate::transport::rpc::client::Sent;

/// How long a request waits before other members are probed, and the minimum interval between a client's searches.
/// The delay grows by 50% with each search, so that waiting clients do not overload a slow cluster.
const PAUSE: Duration = Duration::from_millis(600);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How long one member may take to answer.
const ANSWER: Duration = Duration::from_millis(500);

fn longer(pause: Duration) -> Duration {
    pause.saturating_add(pause / 2).min(PAUSE_MAX)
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
    pub(super) async fn passed_over(&self, addr: &str, request: &Request) {
        let mut pause = PAUSE;
        sleep(jitter(pause)).await;
        loop {
            let moved = self.moved.notified();
            if self.pick_for(request) != addr {
                self.shortcut.leave(addr);
                return;
            }
            // The others may not have noticed yet that this leader is stuck.
            if self.search(addr, request, |leader| leader.is_some_and(|leader| leader != addr)).await {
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
        self.search(addr, request, |_| true).await
    }

    /// Asks all other members concurrently who the leader is, and switches to the first whose reply is `good`.
    /// Returns whether one was found. Only one search runs at a time, on behalf of all waiting requests.
    async fn search(&self, addr: &str, request: &Request, good: impl Fn(Option<&str>) -> bool) -> bool {
        let Ok(mut last) = self.searching.try_lock() else { return false };
        if last.is_some_and(|last| last.elapsed() < PAUSE / 2) {
            return false;
        }
        let others: Vec<_> = self.others(addr, request).into_iter().filter(|other| !self.is_stuck(other)).collect();
        let good = &good;
        let asked = others.iter().map(|other| async move {
            let leader = timeout(ANSWER, self.asked_who_leads(other)).await.ok()??;
            good(leader.as_deref()).then_some(other)
        });
        let found = first(asked).await;
        // A search that succeeds avoids one more node, so repeating it soon cannot flood the cluster.
        *last = found.is_none().then(Instant::now);
        let Some(found) = found else { return false };
        self.avoid(addr);
        self.follow(addr, found)
    }

    /// Whether the node answers at all.
    pub(super) async fn answers(&self, addr: &str) -> bool {
        timeout(ANSWER, self.asked_who_leads(addr)).await.is_ok_and(|answer| answer.is_some())
    }

    /// Returns the leader according to a node. The outer `None` means that the node did not respond.
    async fn asked_who_leads(&self, addr: &str) -> Option<Option<String>> {
        let (_, connection) = self.channel(addr).await.ok()?;
        match connection.ask(addr, &Request::Status, Some(ANSWER), &Sent::default()).await.ok()? {
            Reply::Text(status) => Some(leader_of(&status)),
            _ => None,
        }
    }
}
