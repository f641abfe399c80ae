//! The shortcut: a direct connection to the leader for proposals. It saves the latency and work of a follower
//! forwarding each proposal and its reply. Other requests stay on their current node, so that queries are spread
//! across the members.
//!
//! A proposal that gets no reply over the shortcut falls back to the node that other requests use.

use std::sync::Arc;

use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::cluster::Cluster;
use super::contact::keep_contact;
use super::prober::member_at;
use super::search::search_again;
use super::timing::{SHORTCUT_BACKOFF_MAX, SHORTCUT_BACKOFF_MIN, SHORTCUT_JITTER};
use crate::address;
use crate::sys::locks::lock;
use crate::transport::MembersWire;
use crate::transport::connection::jitter::jitter;

/// The client's latest information about the leader, and the tasks that keep connections to it and to some member.
#[derive(Default)]
pub(super) struct Guide {
    term: u64,
    leader: Option<String>,
    task: Option<AbortHandle>,
    contact: Option<AbortHandle>,
}

impl Guide {
    /// Records the leader reported by the node `from`.
    pub(super) fn told(&mut self, cluster: &Arc<Cluster>, from: String, members: MembersWire) {
        // The peers of a node that has not joined may belong to any cluster, and connecting would bind the client to it.
        if self.contact.is_none() && !members.cluster.is_empty() {
            self.contact = Some(tokio::spawn(keep_contact(Arc::clone(cluster))).abort_handle());
        }

        let MembersWire { term, leads, leader, .. } = members;
        let newer = term > self.term;
        let leader = if leads { from } else { leader };
        let known = address::dialable("leader", &leader, false).is_ok();
        // The leader may be known by two addresses. Keep the first.
        if term < self.term || (!newer && (!known || self.leader.is_some())) {
            return;
        }
        self.end(cluster);
        (self.term, self.leader) = (term, known.then_some(leader));
        if let Some(leader) = self.leader.clone() {
            self.task = Some(tokio::spawn(keep(Arc::clone(cluster), leader)).abort_handle());
            search_again(cluster);
        }
    }

    fn end(&mut self, cluster: &Cluster) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
        *lock(&cluster.shortcut.route) = None;
    }
}

impl Drop for Guide {
    fn drop(&mut self) {
        self.task.iter().chain(&self.contact).for_each(AbortHandle::abort);
    }
}

/// Maintains the shortcut to this leader, unless it is unreachable from this client.
async fn keep(cluster: Arc<Cluster>, leader: String) {
    if cluster.route_to(leader.clone()).is_none() {
        sleep(jitter(SHORTCUT_JITTER)).await;
        if cluster.channel(&leader).await.is_err() {
            return;
        }
    }
    let mut backoff = SHORTCUT_BACKOFF_MIN;
    loop {
        if member_at(&cluster, &leader).await.is_some() {
            // The node may have had no free slot for a stream of calls.
            let Some(route) = cluster.route_to(leader.clone()) else { return };
            *lock(&cluster.shortcut.route) = Some(route);
            cluster.shortcut.left.notified().await;
            backoff = SHORTCUT_BACKOFF_MIN;
        }
        sleep(jitter(backoff)).await;
        backoff = backoff.saturating_mul(2).min(SHORTCUT_BACKOFF_MAX);
    }
}
