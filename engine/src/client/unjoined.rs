//! Keeps a node that has not joined a cluster from answering for it.
//!
//! Such a node has no leader, so it rejects most requests, and the client tries another. But it answers a few by itself,
//! and its status lists the peers that it was started with as if they were the members. Those requests go to a member
//! instead, if one responds at a configured address. The status of every release shows whether a node has joined.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{timeout, Instant};

use super::attempts::{attempt, Progress};
use super::cluster::Cluster;
use super::for_the_node;
use super::search::{first, ANSWER};
use crate::error::Result;
use crate::request::{Reply, Request};
use crate::status::{Role, Status};
use crate::transport::rpc::client::Sent;

/// The longest wait for a member to respond, before a node that has not joined answers for itself.
const MEMBER_SEARCH: Duration = Duration::from_secs(5);

/// Whether this is the status of a node that has not joined a cluster.
pub(super) fn has_not_joined(status: &Reply) -> bool {
    let Reply::Text(text) = status else { return false };
    serde_json::from_str(text).is_ok_and(|status: Status| status.role == Role::Waiting)
}

/// Like [`attempt`], but prefers a member to `addr` if a node answers the request by itself.
pub(super) async fn attempt_on_member(
    cluster: &Arc<Cluster>,
    request: &Request,
    addr: &str,
    deadline: Option<Instant>,
    patience: Option<Duration>,
    progress: &Progress,
) -> Result<Reply> {
    let is_local = matches!(request, Request::Status | Request::Snapshot | Request::AcknowledgeReplacedStates);
    if !is_local || cluster.addrs.len() < 2 {
        return attempt(cluster, request, addr, deadline, patience, progress).await;
    }
    let status = attempt(cluster, &Request::Status, addr, deadline, patience, progress).await?;
    progress.mark_unsent();
    let limit = deadline.map_or(MEMBER_SEARCH, for_the_node).min(MEMBER_SEARCH);
    let member = if has_not_joined(&status) { cluster.switch_to_member(addr, limit).await } else { None };
    let (addr, status) = member.unwrap_or_else(|| (addr.to_owned(), status));
    match request {
        Request::Status => Ok(status),
        _ => attempt(cluster, request, &addr, deadline, patience, progress).await,
    }
}

impl Cluster {
    /// Whether the node promptly reports that it has not joined a cluster.
    pub(super) async fn is_unjoined(&self, addr: &str) -> bool {
        timeout(ANSWER, self.status_of(addr)).await.is_ok_and(|status| status.as_ref().is_some_and(has_not_joined))
    }

    /// Switches from `addr` to the first configured address at which a member responds within `limit`. Returns that
    /// address and the member's status.
    async fn switch_to_member(&self, addr: &str, limit: Duration) -> Option<(String, Reply)> {
        let asked = self.others(addr, &Request::Status).into_iter().map(|other| async move {
            let status = self.status_of(&other).await.filter(|status| !has_not_joined(status))?;
            Some((other, status))
        });
        let (found, status) = timeout(limit, first(asked)).await.ok()??;
        self.trust(&found);
        self.follow(addr, &found);
        Some((found, status))
    }

    /// Returns the node's status, or `None` after an error.
    pub(super) async fn status_of(&self, addr: &str) -> Option<Reply> {
        let (_, connection) = self.channel(addr).await.ok()?;
        connection.ask(addr, &Request::Status, Some(ANSWER), &Sent::default()).await.ok()
    }
}
