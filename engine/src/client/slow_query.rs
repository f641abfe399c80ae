//! Finds another member for the queries of a node whose status shows no fault.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::sync::Arc;

use tokio::time::{sleep_until, Instant};

use super::cluster::Cluster;
use super::search::{answers, asked_who_leads, first};
use super::timing::{HEDGE_DELAY, REBALANCE_INTERVAL};
use crate::request::{Reply, Request};
use crate::transport::rpc::client::Sent;

/// Sends one copy of a query to another member, once the follower at `addr` has stopped serving this
/// client. A slow query looks the same as a hung application, so the first attempt continues.
/// Returns `None` if the copy fails, and for watches and other requests.
pub(super) async fn hedged(cluster: &Cluster, addr: &str, request: &Request) -> Option<Reply> {
    if !matches!(request, Request::Query(query) if query.seen.is_none()) {
        return None;
    }
    let mut quiet_since = Instant::now();
    let other = loop {
        sleep_until(quiet_since + HEDGE_DELAY).await;
        if let Some(served_at) = cluster.health(addr, |health| health.served_at).filter(|at| *at > quiet_since) {
            quiet_since = served_at;
            continue;
        }
        quiet_since = Instant::now();
        if let Some(other) = alternative_to_follower(cluster, addr).await {
            break other;
        }
    };

    let (_, connection) = cluster.channel(&other).await.ok()?;
    // The box keeps the copy out of every request's future.
    let reply = Box::pin(connection.ask(&other, request, None, &Sent::default())).await.ok()?;
    cluster.served(&other, request);
    cluster.follow(addr, &other);
    Some(reply)
}

/// Returns a member that is not blocked, and reports a leader other than `addr`.
async fn alternative_to_follower(cluster: &Cluster, addr: &str) -> Option<String> {
    let asked = cluster.others(addr, &Request::Read).into_iter().map(|other| async move {
        let leader = asked_who_leads(cluster, &other).await??;
        let is_blocked = cluster.health(&other, |health| health.announced.is_blocked) == Some(true);
        (leader != addr && !is_blocked).then_some(other)
    });
    first(asked).await
}

/// Sends later queries to a random member, because the node at `addr` is overloaded. That node is a
/// candidate too, so that its clients spread out instead of moving together.
pub(super) fn rebalance(cluster: &Arc<Cluster>, addr: &str) {
    let is_due = cluster.health(addr, |health| {
        let is_due = health.rebalanced_at.is_none_or(|at| at.elapsed() >= REBALANCE_INTERVAL);
        if is_due {
            health.rebalanced_at = Some(Instant::now());
        }
        is_due
    });
    if !is_due {
        return;
    }

    let random = RandomState::new();
    let members = cluster.others("", &Request::Read);
    let chosen = members.into_iter().min_by_key(|member| random.hash_one(member));
    let Some(other) = chosen.filter(|chosen| chosen != addr) else { return };
    let (cluster, addr) = (Arc::clone(cluster), addr.to_owned());
    tokio::spawn(async move {
        if answers(&cluster, &other).await && cluster.pick() == addr {
            cluster.follow(&addr, &other);
        }
    });
}
