//! Failover to another member when a node does not respond.
//!
//! A member that is paused, partitioned or stuck in its state machine keeps its connections open but does not
//! reply. The client therefore probes all other known members well before the deadline. If one reports a different
//! leader, it receives later requests and any that are safe to retry. If the original node is unreachable or not a
//! member, or does not even reply to a status request while the cluster has no leader, any member that responds is used.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::Cluster;
use super::prober::{Found, find_member, first, member_at, probe};
use super::timing::{OUTAGE_EXPIRY, OUTAGE_PROBE_INTERVAL, PROBE_TIMEOUT, SEARCH_INTERVAL_MAX};
use crate::request::Request;
use crate::sys::locks::lock;
use crate::transport::connection::jitter::jitter;

pub(super) fn longer(pause: Duration) -> Duration {
    pause.saturating_add(pause / 2).min(SEARCH_INTERVAL_MAX)
}

/// Why the client looks for a member to replace a node.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Reason {
    /// The node has not served a request. It may only be slow, or be waiting for an election.
    NoReply,
    /// The node has not even replied to a status request.
    Silent,
    /// The client has no connection to the node, or the node has left the cluster.
    Unusable,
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

/// Waits until requests go to a member other than `addr`, and looks for one meanwhile. Without a reason, it never ends.
pub(super) async fn switched_from(cluster: &Cluster, addr: &str, request: &Request, reason: Option<Reason>) {
    let Some(reason) = reason else { return pending().await };
    let mut moved = cluster.moved.notified();
    if search(cluster, addr, request, reason).await {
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

/// Looks for a member to replace the unusable `addr`, or waits for the search that is under way.
pub(super) async fn finish_search(cluster: &Cluster, addr: &str, request: &Request) {
    let last = cluster.searching.lock().await;
    if !(cluster.is_stuck(addr) && cluster.pick() != addr) {
        search_with_lock(cluster, addr, request, Reason::Unusable, last).await;
    }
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
    let Ok(last) = cluster.searching.try_lock() else { return false };
    search_with_lock(cluster, addr, request, reason, last).await
}

async fn search_with_lock(
    cluster: &Cluster,
    addr: &str,
    request: &Request,
    reason: Reason,
    mut last: MutexGuard<'_, Option<Instant>>,
) -> bool {
    if last.is_some_and(|last| last.elapsed() < cluster.timing().search_interval() / 2) {
        return false;
    }
    let others: Vec<_> = cluster.others(addr, request).into_iter().filter(|other| !cluster.is_stuck(other)).collect();
    let asked = others.iter().map(|other| async move {
        let finding = member_at(cluster, other).await?;
        let is_better = match finding.leader() {
            _ if reason == Reason::Unusable => true,
            // The others may not have noticed yet that this leader is stuck.
            Some(leader) => leader != addr,
            // Some requests, such as for the status, need no leader.
            None => reason == Reason::Silent || member_at(cluster, addr).await.is_none(),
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

/// Switches from `addr`, where the node is not a member, to the first configured address at which one responds within
/// `limit`. That may be `addr` itself, on a new connection.
pub(super) async fn switch_to_member(cluster: &Cluster, addr: &str, limit: Duration) -> Option<Found> {
    cluster.redial(addr);
    let asked = cluster.members.configured.iter().map(|other| async move {
        let finding = probe(cluster, other).await.ok()?;
        finding.is_member().then(|| Found { addr: other.clone(), finding })
    });
    let found = timeout(limit, first(asked)).await.ok()??;
    cluster.served(&found.addr, &Request::Status);
    cluster.follow(addr, &found.addr);
    Some(found)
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
    let others = cluster.others(&cluster.pick(), &Request::Read);
    if let Some(found) = find_member(&cluster, others, |other, _| !cluster.is_paused(other)).await {
        *lock(&cluster.substitute) = Some(found.addr);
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
            let asked = cluster.members.all().into_iter().map(|addr| async move {
                let finding = probe(cluster, &addr).await.ok()?;
                finding.leader().is_some().then_some(())
            });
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
