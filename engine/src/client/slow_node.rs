//! Checks on a node that is slow to reply, and moves its requests if [`super::diagnosis`] finds a
//! fault. All requests that wait for one node share its checks.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{sleep, timeout, Instant};

use super::cluster::{needs_machine, Cluster};
use super::diagnosis::{Condition, Diagnosis, Observation, Report};
use super::search::{first, longer, passed_over, search_until_moved, status_of, Reason};
use super::timing::SEARCH_INTERVAL_MAX;
use crate::request::{Reply, Request};
use crate::status::Status;
use crate::sys::locks::lock;
use crate::transport::rpc::client::changes_nothing;

/// Waits until the node at `addr` turns out to be faulty, and requests go to another member.
pub(super) async fn failed_over(cluster: &Cluster, addr: &str, request: &Request) {
    if !needs_machine(request) {
        return passed_over(cluster, addr, request, Reason::NoReply).await;
    }
    sleep(cluster.timing().first_check_delay()).await;
    while cluster.others(addr, request).is_empty() {
        sleep(SEARCH_INTERVAL_MAX).await;
    }

    let mut condition = Condition::Working;
    loop {
        let known = condition;
        let is_faulty = matches!(known, Condition::Failing | Condition::Silent);
        let reason = if known == Condition::Silent { Reason::Silent } else { Reason::NoReply };
        condition = tokio::select! {
            biased;
            () = search_until_moved(cluster, addr, request, reason), if is_faulty => return,
            changed = changed_from(known, cluster, addr, request) => changed,
        };
    }
}

/// Waits for `limit`, and then for as long as the node is working.
pub(super) async fn attempt_expired(cluster: &Cluster, addr: &str, request: &Request, limit: Duration) {
    sleep(limit).await;
    changed_from(Condition::Working, cluster, addr, request).await;
}

/// Waits until the node's condition differs from `known`, and returns it.
async fn changed_from(known: Condition, cluster: &Cluster, addr: &str, request: &Request) -> Condition {
    let is_watch = matches!(request, Request::Query(query) if query.seen.is_some());
    let mut interval = cluster.timing().check_interval();
    loop {
        let moved = cluster.moved.notified();
        let condition = condition_of(cluster, addr, request).await;
        if condition != known {
            return condition;
        }

        let is_quiet = timeout(interval, moved).await.is_err();
        // Waiting is normal for a watch, so its checks become rare.
        let backs_off = is_watch && is_quiet && condition == Condition::Working;
        interval = if backs_off { longer(interval) } else { cluster.timing().check_interval() };
    }
}

/// Returns how the node serves requests of this kind.
pub(super) async fn condition_of(cluster: &Cluster, addr: &str, request: &Request) -> Condition {
    // The box keeps the probes out of every request's future.
    let diagnosis = Box::pin(diagnose(cluster, addr)).await;
    if changes_nothing(request) {
        diagnosis.queries
    } else {
        diagnosis.commands
    }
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
    let statuses = statuses_within(cluster, &addrs, timing.check_interval()).await;

    let served_at = cluster.health(addr, |health| health.served_at);
    let has_served = served_at.is_some_and(|at| at.elapsed() < timing.check_interval());
    let mut observation = Observation { node: None, others: Vec::new(), has_served };
    for (from, status) in &statuses {
        let leader = statuses.iter().map(|(_, it)| it).find(|it| Some(it.node_id) == status.leader_id);
        let is_blocked = cluster.health(from, |health| health.is_blocked);
        let report = Report::new(status, leader, is_blocked, timing);
        if from == addr {
            observation.node = Some(report);
        } else {
            observation.others.push(report);
        }
    }
    observation
}

/// Asks the nodes concurrently, and returns the statuses that arrive in time, with their addresses.
async fn statuses_within(cluster: &Cluster, addrs: &[String], limit: Duration) -> Vec<(String, Status)> {
    let arrived = &Mutex::new(Vec::new());
    let asked = addrs.iter().map(|addr| async move {
        let Reply::Text(text) = status_of(cluster, addr).await? else { return None };
        let status = serde_json::from_str(&text).ok()?;
        lock(arrived).push((addr.clone(), status));
        // `first` then waits for the other nodes too.
        None::<()>
    });
    let _ = timeout(limit, first(asked)).await;
    let statuses = std::mem::take(&mut *lock(arrived));
    statuses
}
