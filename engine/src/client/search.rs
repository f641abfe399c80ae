//! Failover to another member when a node does not respond.
//!
//! A member that is paused, partitioned or stuck in its state machine keeps its connections open but does not
//! reply. The client therefore probes all other known members well before the deadline. If one reports a different
//! leader, it receives later requests and any that are safe to retry. If the original node is unreachable, or does not
//! even reply to a status request while the cluster has no leader, any member that responds is used.

use std::future::{pending, poll_fn, Future};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{sleep, timeout, Instant};

use super::cluster::Cluster;
use super::timing::{OUTAGE_EXPIRY, OUTAGE_PROBE_INTERVAL, PROBE_TIMEOUT, SEARCH_INTERVAL_MAX};
use crate::request::{Reply, Request};
use crate::status::{Role, Status};
use crate::sys::locks::lock;
use crate::transport::connection::jitter::jitter;
use crate::transport::rpc::client::Sent;

pub(super) fn longer(pause: Duration) -> Duration {
    pause.saturating_add(pause / 2).min(SEARCH_INTERVAL_MAX)
}

/// Why the client looks for a member to replace a node.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Reason {
    /// The node has not replied to a request. It may only be slow.
    NoReply,
    /// The node has not even replied to a status request.
    Silent,
    /// The client has no connection to the node.
    NoConnection,
}

/// Returns the leader's address according to a member's status.
fn leader_of(status: &Reply) -> Option<String> {
    let Reply::Text(status) = status else { return None };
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

/// Waits until requests have switched from the unresponsive `addr` to another member.
pub(super) async fn passed_over(cluster: &Cluster, addr: &str, request: &Request, reason: Reason) {
    sleep(jitter(cluster.timing().search_interval())).await;
    search_until_moved(cluster, addr, request, reason).await;
}

/// Like [`passed_over`], but starts to search immediately.
pub(super) async fn search_until_moved(cluster: &Cluster, addr: &str, request: &Request, reason: Reason) {
    let mut pause = cluster.timing().search_interval();
    loop {
        let moved = cluster.moved.notified();
        if cluster.pick_for(request) != addr {
            cluster.shortcut.leave(addr);
            return;
        }
        if search(cluster, addr, request, reason).await {
            return;
        }
        pause = longer(pause);
        let _ = timeout(jitter(pause), moved).await;
    }
}

/// Waits until requests go to a member other than the unreachable `addr`, and looks for one meanwhile.
pub(super) async fn switched_from(cluster: &Cluster, addr: &str, request: &Request) {
    let mut moved = cluster.moved.notified();
    if replaced(cluster, addr, request).await {
        return;
    }
    // Another request may be running the search.
    loop {
        moved.await;
        moved = cluster.moved.notified();
        if cluster.is_stuck(addr) && cluster.pick() != addr {
            return;
        }
    }
}

/// Looks for a member to replace the unreachable `addr`. Returns whether requests have switched to one.
pub(super) async fn replaced(cluster: &Cluster, addr: &str, request: &Request) -> bool {
    search(cluster, addr, request, Reason::NoConnection).await
}

/// Makes the waiting requests search now instead of after their backoff, because there is a new leader.
pub(super) fn search_again(cluster: &Cluster) {
    *lock(&cluster.leaderless_since) = None;
    if let Ok(mut last) = cluster.searching.try_lock() {
        *last = None;
    }
    cluster.moved.notify_waiters();
}

/// Asks all other members concurrently who the leader is, and switches to the first that can replace `addr`.
/// Returns whether one was found. Only one search runs at a time, on behalf of all waiting requests.
async fn search(cluster: &Cluster, addr: &str, request: &Request, reason: Reason) -> bool {
    let Ok(mut last) = cluster.searching.try_lock() else { return false };
    if last.is_some_and(|last| last.elapsed() < cluster.timing().search_interval() / 2) {
        return false;
    }
    let others: Vec<_> = cluster.others(addr, request).into_iter().filter(|other| !cluster.is_stuck(other)).collect();
    let asked = others.iter().map(|other| async move {
        let is_better = match asked_who_leads(cluster, other).await? {
            _ if reason == Reason::NoConnection => true,
            // The others may not have noticed yet that this leader is stuck.
            Some(leader) => leader != addr,
            // Some requests, such as for the status, need no leader.
            None => reason == Reason::Silent || !answers(cluster, addr).await,
        };
        is_better.then_some(other)
    });
    let found = first(asked).await;
    // A search that succeeds avoids one more node, so repeating it soon cannot flood the cluster.
    *last = found.is_none().then(Instant::now);
    let Some(found) = found else { return false };
    cluster.avoid(addr);
    cluster.follow(addr, found)
}

/// Whether the node answers at all, and has joined a cluster.
pub(super) async fn answers(cluster: &Cluster, addr: &str) -> bool {
    asked_who_leads(cluster, addr).await.is_some()
}

/// Returns the leader according to a node. The outer `None` means that no member responded in time.
pub(super) async fn asked_who_leads(cluster: &Cluster, addr: &str) -> Option<Option<String>> {
    let status = timeout(PROBE_TIMEOUT, status_of(cluster, addr)).await.ok()??;
    (!has_not_joined(&status)).then(|| leader_of(&status))
}

/// Whether this is the status of a node that has not joined a cluster.
pub(super) fn has_not_joined(status: &Reply) -> bool {
    let Reply::Text(text) = status else { return false };
    serde_json::from_str(text).is_ok_and(|status: Status| status.role == Role::Waiting)
}

/// Whether the node promptly reports that it has not joined a cluster.
pub(super) async fn is_unjoined(cluster: &Cluster, addr: &str) -> bool {
    timeout(PROBE_TIMEOUT, status_of(cluster, addr))
        .await
        .is_ok_and(|status| status.as_ref().is_some_and(has_not_joined))
}

/// Switches from `addr` to the first configured address at which a member responds within `limit`. Returns that
/// address and the member's status.
pub(super) async fn switch_to_member(cluster: &Cluster, addr: &str, limit: Duration) -> Option<(String, Reply)> {
    let asked = cluster.others(addr, &Request::Status).into_iter().map(|other| async move {
        let status = status_of(cluster, &other).await.filter(|status| !has_not_joined(status))?;
        Some((other, status))
    });
    let (found, status) = timeout(limit, first(asked)).await.ok()??;
    cluster.served(&found, &Request::Status);
    cluster.follow(addr, &found);
    Some((found, status))
}

/// Returns the node's status, or `None` after an error.
pub(super) async fn status_of(cluster: &Cluster, addr: &str) -> Option<Reply> {
    let (_, connection) = cluster.channel(addr).await.ok()?;
    let begun = Instant::now();
    let status = connection.ask(addr, &Request::Status, Some(PROBE_TIMEOUT), &Sent::default()).await.ok()?;
    let took = begun.elapsed();
    cluster.health(addr, |health| health.round_trip = Some(health.round_trip.unwrap_or(took).min(took)));
    Some(status)
}

/// Records whether the node at `addr` is paused, and looks for a substitute if one is needed.
pub(super) fn note_pause(cluster: &Arc<Cluster>, addr: &str, is_paused: bool) {
    cluster.health(addr, |health| health.is_paused = is_paused);
    if is_paused {
        cluster.moved.notify_waiters();
        if cluster.is_paused(&cluster.pick_unpaused()) {
            tokio::spawn(find_substitute(Arc::clone(cluster)));
        }
    }
}

async fn find_substitute(cluster: Arc<Cluster>) {
    let cluster = &*cluster;
    let asked = cluster
        .others(&cluster.pick(), &Request::Read)
        .into_iter()
        .map(|other| async move { (answers(cluster, &other).await && !cluster.is_paused(&other)).then_some(other) });
    if let Some(found) = first(asked).await {
        *lock(&cluster.substitute) = Some(found);
        cluster.moved.notify_waiters();
    }
}

/// Waits until no member has reported a leader for `limit`. All requests share that time, so during an outage a new
/// one fails after a single probe.
pub(super) async fn outage(cluster: &Cluster, limit: Option<Duration>) {
    let Some(limit) = limit else { return pending().await };
    loop {
        sleep(OUTAGE_PROBE_INTERVAL).await;
        let mut last = cluster.probing.lock().await;
        if last.is_none_or(|last| last.elapsed() >= OUTAGE_PROBE_INTERVAL) {
            let asked = cluster
                .others("", &Request::Read)
                .into_iter()
                .map(|addr| async move { leader_of(&status_of(cluster, &addr).await?) });
            let has_leader = matches!(timeout(PROBE_TIMEOUT.saturating_mul(2), first(asked)).await, Ok(Some(_)));
            let mut since = lock(&cluster.leaderless_since);
            let is_same_outage = last.replace(Instant::now()).is_some_and(|last| last.elapsed() < OUTAGE_EXPIRY);
            *since = (!has_leader).then(|| since.filter(|_| is_same_outage).unwrap_or_else(Instant::now));
        }
        if lock(&cluster.leaderless_since).is_some_and(|since| since.elapsed() >= limit) {
            return;
        }
    }
}
