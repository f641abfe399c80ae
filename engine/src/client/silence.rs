//! Detects a node that has gone silent: its connections stay open, but it replies to nothing.
//!
//! [`super::slow_node`] moves a request after one missed probe, if it is safe to retry. Giving up any other
//! request makes its outcome unknown, so that needs more evidence: the node has ignored status requests for
//! the silence timeout, and the other members have a leader without it. A node that is only slow, or that no other member can
//! replace, keeps its requests.

use std::future::pending;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::sleep;

use super::cluster::Cluster;
use super::node::Node;
use super::prober::{find_member, probe};
use crate::error::{Error, ErrorCode};
use crate::request::Request;
use crate::sys::locks::lock;
use crate::transport::rpc::client::{Sent, ask};

/// Waits until the node at `addr` is silent and has been replaced. Returns the error for a request that waits for
/// it, as if the request had not been sent.
pub(super) async fn gone_silent(cluster: &Arc<Cluster>, addr: &str) -> Error {
    sleep(cluster.timing().search_interval()).await;
    let node = cluster.node(addr);
    let start = || {
        let verdict = watch::Sender::new(());
        tokio::spawn(monitor(Arc::clone(cluster), Arc::clone(&node), addr.to_owned(), verdict.clone()));
        verdict
    };
    let mut verdict = lock(&node.health).monitor.get_or_insert_with(start).subscribe();
    let _ = verdict.changed().await;
    let text = format!("{addr} has stopped responding, and the cluster has continued without it");
    Error::not_done(ErrorCode::ConnectionFailed, text)
}

/// Probes a node for as long as any request waits for it.
async fn monitor(cluster: Arc<Cluster>, node: Arc<Node>, addr: String, verdict: watch::Sender<()>) {
    let unwanted = async {
        loop {
            verdict.closed().await;
            // No request can subscribe while the lock is held.
            if lock(&node.health).monitor.take_if(|verdict| verdict.is_closed()).is_some() {
                return;
            }
        }
    };
    let silent = async {
        loop {
            tokio::select! {
                biased;
                () = replies(&cluster, &addr) => sleep(cluster.timing().search_interval()).await,
                () = replaced_after_silence(&cluster, &addr) => return,
            }
        }
    };
    tokio::select! {
        () = unwanted => {}
        () = silent => {
            cluster.avoid(&addr);
            lock(&node.health).monitor = None;
            verdict.send_replace(());
        }
    }
}

/// Waits until the node replies to a status request, even with an error.
async fn replies(cluster: &Cluster, addr: &str) {
    // On the shared connection, the probe may be queued behind large commands.
    let dedicated = async {
        sleep(cluster.timing().silence_timeout() / 3).await;
        ask(addr, cluster.connect_apart(addr).await?, &Request::Status, None, &Sent::default()).await
    };
    let is_reply = |error: Option<Error>| error.is_none_or(|error| error.code != ErrorCode::ConnectionFailed);
    tokio::select! {
        true = async { is_reply(probe(cluster, addr).await.err()) } => {}
        true = async { is_reply(dedicated.await.err()) } => {}
        else => pending().await,
    }
}

/// Waits for the silence timeout, and then until another member reports a leader other than this node.
async fn replaced_after_silence(cluster: &Cluster, addr: &str) {
    sleep(cluster.timing().silence_timeout()).await;
    loop {
        let others = cluster.others(addr, &Request::Read);
        if find_member(cluster, others, |_, finding| finding.has_leader_other_than(addr)).await.is_some() {
            return;
        }
        sleep(cluster.timing().search_interval() / 2).await;
    }
}
