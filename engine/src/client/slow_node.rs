//! Checks on a node that is slow to reply, and moves its requests if [`super::diagnosis`] finds a
//! fault. All requests that wait for one node share its checks.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::cluster::{Cluster, needs_machine};
use super::diagnosis::{Condition, Diagnosis, Observation, Report};
use super::prober::{first, probe};
use super::search::{Reason, longer, passed_over, search_until_moved};
use super::timing::{CHECK_TIMEOUT, SEARCH_INTERVAL_MAX};
use crate::request::Request;
use crate::status::Status;
use crate::sys::locks::lock;
use crate::transport::rpc::client::changes_nothing;

fn is_watch(request: &Request) -> bool {
    matches!(request, Request::Query(query) if query.seen.is_some())
}

/// Waits until the node at `addr` turns out to be faulty, and requests go to another member.
/// `has_moved` says that this request has already left a node that did not reply.
pub(super) async fn failed_over(cluster: &Cluster, addr: &str, request: &Request, begun: Instant, has_moved: bool) {
    if !needs_machine(request) {
        return passed_over(cluster, addr, request, Reason::NoReply).await;
    }
    sleep_until(begun + cluster.timing().first_check_delay()).await;
    while cluster.others(addr, request).is_empty() {
        sleep(SEARCH_INTERVAL_MAX).await;
    }

    let mut condition = Condition::Working;
    loop {
        let known = condition;
        let moved = async {
            match known {
                Condition::Silent => search_until_moved(cluster, addr, request, Reason::Silent).await,
                Condition::Blocked if has_moved && !is_watch(request) => pending().await,
                Condition::Failing | Condition::Blocked => {
                    search_until_moved(cluster, addr, request, Reason::NoReply).await
                }
                Condition::Unclear if changes_nothing(request) => {
                    passed_over(cluster, addr, request, Reason::NoReply).await
                }
                Condition::Unclear | Condition::Working => pending().await,
            }
        };
        condition = tokio::select! {
            biased;
            () = moved => return,
            changed = changed_from(known, cluster, addr, request) => changed,
        };
    }
}

/// Waits for `limit`, and then for as long as the node is working.
pub(super) async fn attempt_expired(cluster: &Cluster, addr: &str, request: &Request, limit: Duration) {
    sleep(limit).await;
    changed_from(Condition::Working, cluster, addr, request).await;
}

/// Sends later requests elsewhere, after a command has timed out at `addr`.
pub(super) fn avoid_after_timeout(cluster: &Cluster, addr: &str) {
    cluster.avoid(addr);
    // Another follower would only forward commands to the same leader.
    if let Some(leader) = cluster.shortcut.route() {
        cluster.follow(addr, &leader.addr);
    }
}

/// Like [`avoid_after_timeout`], for a command whose deadline may simply have been too short.
pub(super) async fn avoid_unless_working(cluster: Arc<Cluster>, addr: String) {
    if diagnose(&cluster, &addr).await.commands != Condition::Working {
        avoid_after_timeout(&cluster, &addr);
    }
}

/// Waits until the node's condition differs from `known`, and returns it.
async fn changed_from(known: Condition, cluster: &Cluster, addr: &str, request: &Request) -> Condition {
    let mut interval = cluster.timing().check_interval();
    loop {
        let moved = cluster.moved.notified();
        let condition = condition_of(cluster, addr, request).await;
        if condition != known {
            return condition;
        }

        let is_quiet = timeout(interval, moved).await.is_err();
        // Waiting is normal for a watch, so its checks become rare.
        let backs_off = is_watch(request) && is_quiet;
        interval = if backs_off { longer(interval) } else { cluster.timing().check_interval() };
    }
}

/// Returns how the node serves requests of this kind.
pub(super) async fn condition_of(cluster: &Cluster, addr: &str, request: &Request) -> Condition {
    // The box keeps the probes out of every request's future.
    let diagnosis = Box::pin(diagnose(cluster, addr)).await;
    if changes_nothing(request) { diagnosis.queries } else { diagnosis.commands }
}

async fn diagnose(cluster: &Cluster, addr: &str) -> Diagnosis {
    let node = cluster.node(addr);
    let mut checks = node.checks.lock().await;
    let interval = cluster.timing().check_interval();
    if let Some((_, diagnosis)) = checks.latest.filter(|(at, _)| at.elapsed() < interval) {
        return diagnosis;
    }

    let observation = observe(cluster, addr).await;
    let now = Instant::now();
    let diagnosis = checks.history.diagnose(&observation, now);
    checks.latest = Some((now, diagnosis));
    diagnosis
}

async fn observe(cluster: &Cluster, addr: &str) -> Observation {
    let timing = cluster.timing();
    let mut addrs = vec![addr.to_owned()];
    addrs.extend(cluster.others(addr, &Request::Read));
    let round_trip = cluster.health(addr, |health| health.round_trip).unwrap_or_default();
    let statuses = statuses_of(cluster, &addrs, round_trip).await;

    let served_at = cluster.health(addr, |health| health.served_at);
    let has_served = served_at.is_some_and(|at| at.elapsed() < timing.check_interval());
    let mut observation = Observation { node: None, others: Vec::new(), has_served };
    for (from, status) in &statuses {
        let leader = statuses.iter().map(|(_, it)| it).find(|it| Some(it.node_id) == status.leader_id);
        let announced = cluster.health(from, |health| health.announced);
        let report = Report::new(status, leader, announced, timing);
        if from == addr {
            observation.node = Some(report);
        } else {
            observation.others.push(report);
        }
    }
    observation
}

/// Asks the nodes concurrently, and returns the statuses that arrive in time, with their addresses.
/// The limit follows `round_trip` and the first reply, so that a distant or busy client waits longer.
async fn statuses_of(cluster: &Cluster, addrs: &[String], round_trip: Duration) -> Vec<(String, Status)> {
    let begun = Instant::now();
    let replied = &Notify::new();
    let arrived = &Mutex::new(Vec::new());
    let asked = addrs.iter().map(|addr| async move {
        let status = probe(cluster, addr).await.ok()?.status.clone()?;
        lock(arrived).push((addr.clone(), status));
        replied.notify_one();
        // `first` then waits for the other nodes too.
        None::<()>
    });
    let expired = async {
        let _ = timeout(CHECK_TIMEOUT, replied.notified()).await;
        let waited = begun.elapsed();
        let limit = cluster.timing().check_timeout(round_trip.max(waited));
        sleep(limit.saturating_sub(waited)).await;
    };
    tokio::select! {
        biased;
        _ = first(asked) => {}
        () = expired => {}
    }
    std::mem::take(&mut *lock(arrived))
}
