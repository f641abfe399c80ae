//! Asks nodes for their status. Every probe on a node's connection is sent from here.
//!
//! At most one probe of a node is in flight, and all callers that wait for that node share its result. So the number of
//! probes does not grow with the number of requests. If its sender is cancelled, the next caller sends another.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use tokio::time::{Instant, timeout};

use super::cluster::Cluster;
use super::diagnosis::Finding;
use super::node::ProbeResult;
use super::timing::PROBE_TIMEOUT;
use crate::request::Request;
use crate::transport::rpc::client::Sent;

/// A member that has replied to a probe.
pub(super) struct Found {
    pub(super) addr: String,
    pub(super) finding: Arc<Finding>,
}

/// Returns the node's next reply to a probe, however long that takes.
pub(super) async fn probe(cluster: &Cluster, addr: &str) -> ProbeResult {
    let asked_at = Instant::now();
    let node = cluster.node(addr);
    let mut latest = node.latest_probe.lock().await;
    if let Some((_, result)) = latest.as_ref().filter(|(ended_at, _)| *ended_at > asked_at) {
        return result.clone();
    }

    // The box keeps the probe out of every request's future.
    let result = Box::pin(send_probe(cluster, addr)).await;
    *latest = Some((Instant::now(), result.clone()));
    result
}

async fn send_probe(cluster: &Cluster, addr: &str) -> ProbeResult {
    let (_, connection) = cluster.channel(addr).await?;
    let sent_at = Instant::now();
    let reply = connection.ask(addr, &Request::Status, None, &Sent::default()).await;
    let took = sent_at.elapsed();

    let finding = Finding::new(reply.inspect_err(|error| cluster.note_removal(addr, error))?);
    cluster.health(addr, |health| {
        health.standing = finding.standing();
        health.round_trip = Some(health.round_trip.unwrap_or(took).min(took));
        if finding.is_member() {
            health.redials = 0;
        }
    });
    Ok(Arc::new(finding))
}

/// Returns the node's reply, if that is prompt and comes from a member.
pub(super) async fn member_at(cluster: &Cluster, addr: &str) -> Option<Arc<Finding>> {
    let finding = timeout(PROBE_TIMEOUT, probe(cluster, addr)).await.ok()?.ok()?;
    finding.is_member().then_some(finding)
}

/// Probes these nodes concurrently, and returns the first member that is suitable.
pub(super) async fn find_member(
    cluster: &Cluster,
    addrs: Vec<String>,
    is_suitable: impl Fn(&str, &Finding) -> bool,
) -> Option<Found> {
    let is_suitable = &is_suitable;
    let probes = addrs.into_iter().map(|addr| async move {
        let finding = member_at(cluster, &addr).await?;
        is_suitable(&addr, &finding).then_some(Found { addr, finding })
    });
    first(probes).await
}

/// Returns the member at `preferred`, or else any other one whose address is not `excluded`.
pub(super) async fn any_member(cluster: &Cluster, preferred: String, excluded: &[String]) -> Option<Found> {
    if let Some(finding) = member_at(cluster, &preferred).await {
        return Some(Found { addr: preferred, finding });
    }
    if cluster.is_outsider(&preferred) {
        cluster.redial(&preferred);
    }

    // The first probe may have revealed more members.
    let mut addrs = cluster.members.all();
    addrs.retain(|addr| !excluded.contains(addr));
    find_member(cluster, addrs, |_, _| true).await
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
