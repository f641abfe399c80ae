//! Keeps a client connected to at least one member, which tells it of every change of the members. An idle client
//! would otherwise lose a cluster whose machines are replaced.
//!
//! While a member is connected, this sends nothing. Otherwise it opens one connection at a time, with a backoff, and
//! never changes where requests go.

use std::sync::Arc;

use tokio::time::sleep;

use super::cluster::Cluster;
use super::timing::{CONTACT_INTERVAL_MAX, CONTACT_INTERVAL_MIN};
use crate::transport::connection::jitter::jitter;

pub(super) async fn keep_contact(cluster: Arc<Cluster>) {
    let mut interval = CONTACT_INTERVAL_MIN;
    loop {
        sleep(jitter(interval)).await;
        interval = if cluster.is_connected_to_member() || connect_to_another(&cluster).await {
            CONTACT_INTERVAL_MIN
        } else {
            interval.saturating_mul(2).min(CONTACT_INTERVAL_MAX)
        };
    }
}

/// Returns whether it has opened a new connection.
async fn connect_to_another(cluster: &Cluster) -> bool {
    for addr in cluster.members.all() {
        let is_connected = cluster.node(&addr).connection().is_some();
        if !is_connected && cluster.channel(&addr).await.is_ok() {
            return true;
        }
    }
    false
}
