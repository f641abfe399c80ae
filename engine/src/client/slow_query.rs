//! Finds another member for the queries of a node whose status shows no fault.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};

use super::cluster::Cluster;
use super::diagnosis::Finding;
use super::node::Health;
use super::prober::{find_member, member_at};
use super::timing::{EARLY_HEDGE_INTERVAL, HEDGE_DELAY, REBALANCE_INTERVAL};
use crate::request::{Reply, Request};
use crate::transport::rpc::client::Sent;

/// Sends one copy of a query to another member, once the follower at `addr` has stopped serving this
/// client. A slow query looks the same as a hung application, so the first attempt continues.
/// Returns `None` if the copy fails, and for watches and other requests.
pub(super) async fn hedged(cluster: &Cluster, addr: &str, request: &Request, mut since: Instant) -> Option<Reply> {
    if !matches!(request, Request::Query(query) if query.seen.is_none()) {
        return None;
    }
    let other = loop {
        copy_due(cluster, addr, since).await;
        if let Some(other) = alternative_to_follower(cluster, addr).await {
            break other;
        }
        since = Instant::now();
    };

    let (_, connection) = cluster.channel(&other).await.ok()?;
    let sent_at = Instant::now();
    // The box keeps the copy out of every request's future.
    let reply = Box::pin(connection.ask(&other, request, None, &Sent::default())).await.ok()?;
    if sent_at.elapsed() < cluster.timing().search_interval() {
        cluster.health(addr, |health| health.outrun_at = Some(Instant::now()));
    }
    cluster.served(&other, request);
    cluster.follow(addr, &other);
    Some(reply)
}

async fn copy_due(cluster: &Cluster, addr: &str, since: Instant) {
    let delay = cluster.timing().search_interval();
    sleep_until(since + delay).await;
    loop {
        let moved = cluster.moved.notified();
        if cluster.health(addr, |health| claim_copy(health, since, delay, Instant::now())) {
            return;
        }
        let _ = timeout(delay, moved).await;
    }
}

/// Decides whether to copy a query that has waited `since` then. After `delay` without a reply from
/// the node, one query tries another member. The others follow if that answers promptly.
fn claim_copy(health: &mut Health, since: Instant, delay: Duration, now: Instant) -> bool {
    let quiet_since = health.served_at.map_or(since, |at| at.max(since));
    let quiet_for = now.saturating_duration_since(quiet_since);
    if quiet_for >= HEDGE_DELAY || health.outrun_at.is_some_and(|at| at > quiet_since) {
        return true;
    }

    let has_tried = health.hedged_at.is_some_and(|at| now.saturating_duration_since(at) < EARLY_HEDGE_INTERVAL);
    if quiet_for < delay || has_tried {
        return false;
    }
    health.hedged_at = Some(now);
    true
}

/// Returns a member that is not blocked, and reports a leader other than `addr`.
async fn alternative_to_follower(cluster: &Cluster, addr: &str) -> Option<String> {
    let is_suitable = |other: &str, finding: &Finding| {
        let is_blocked = cluster.health(other, |health| health.announced.is_blocked) == Some(true);
        finding.has_leader_other_than(addr) && !is_blocked
    };
    let found = find_member(cluster, cluster.others(addr, &Request::Read), is_suitable).await?;
    Some(found.addr)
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
    let chosen = cluster.members.all().into_iter().min_by_key(|member| random.hash_one(member));
    let Some(other) = chosen.filter(|chosen| chosen != addr) else { return };
    let (cluster, addr) = (Arc::clone(cluster), addr.to_owned());
    tokio::spawn(async move {
        if member_at(&cluster, &other).await.is_some() && cluster.pick() == addr {
            cluster.follow(&addr, &other);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_query_is_copied_early_and_the_others_follow_a_prompt_answer() {
        let since = Instant::now();
        let at = |ms| since + Duration::from_millis(ms);
        let claim = |health: &mut Health, ms| claim_copy(health, since, Duration::from_millis(600), at(ms));

        let mut health = Health::default();
        let copies = [599, 600, 600, 2999, 3000].map(|ms| claim(&mut health, ms));
        assert_eq!(copies, [false, true, false, false, true]);

        health.outrun_at = Some(at(610));
        assert!(claim(&mut health, 611));
        health.served_at = Some(at(620));
        assert!(!claim(&mut health, 3000), "the node serves again");
    }
}
