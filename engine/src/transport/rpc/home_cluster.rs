//! Pins a client to one cluster: that of the first node it reaches.
//!
//! A client may be misconfigured with the addresses of two clusters, or a new cluster may be bootstrapped or
//! restored at the same addresses while it runs. Its commands would then be split between the two. To prevent this,
//! each node identifies its cluster when a client connects, in the metadata of every response, and later on the
//! call stream.
//!
//! Invariant: once a client has a cluster, it sends no request to a node that reports a different cluster or none
//! yet.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use http::HeaderValue;
use tokio::sync::mpsc;
use tonic::metadata::MetadataMap;

use super::connection_event::ConnectionEvent;
use crate::cluster::Uid;
use crate::error::ErrorCode;
use crate::sys::locks::lock;
use crate::transport::types::unreachable::Unreachable;

/// Metadata key on all responses to clients: the cluster's incarnation in hexadecimal, or [`NONE_YET`].
pub(in crate::transport) const CLUSTER: &str = "raftify-cluster";
const NONE_YET: &str = "none";
/// The maximum number of addresses whose cluster is remembered for error messages.
const REMEMBERED: usize = 1024;

/// The cluster that a node reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeCluster {
    /// The response says nothing about the cluster, as when the connection has failed.
    Untold,
    /// The cluster has not been bootstrapped yet, or the node is waiting to be added to one.
    NoneYet,
    Is(Uid),
}

impl NodeCluster {
    /// Reads the metadata of an answer.
    pub fn told_in(metadata: &MetadataMap) -> Self {
        match metadata.get(CLUSTER).and_then(|value| value.to_str().ok()) {
            Some(NONE_YET) => NodeCluster::NoneYet,
            Some(number) => u128::from_str_radix(number, 16).map_or(NodeCluster::Untold, |n| NodeCluster::Is(Uid(n))),
            None => NodeCluster::Untold,
        }
    }

    /// Returns the metadata value for a node with this cluster incarnation, if it has one.
    pub(in crate::transport) fn value(cluster: Option<Uid>) -> HeaderValue {
        let number = cluster.and_then(|cluster| HeaderValue::from_str(&cluster.to_string()).ok());
        number.unwrap_or(HeaderValue::from_static(NONE_YET))
    }
}

#[derive(Debug, Default)]
struct KnownClusters {
    home: Option<Uid>,
    /// The cluster that was last found at each address.
    at: BTreeMap<String, Uid>,
}

impl KnownClusters {
    fn addrs(&self, cluster: Uid) -> String {
        let addrs: Vec<&str> =
            self.at.iter().filter(|(_, at)| **at == cluster).map(|(addr, _)| addr.as_str()).collect();
        addrs.join(", ")
    }
}

/// The client state that its connections share: the channel on which they report events, and the client's cluster.
#[derive(Clone, Debug)]
pub struct ClientLink {
    pub heard: mpsc::UnboundedSender<ConnectionEvent>,
    known: Arc<Mutex<KnownClusters>>,
}

impl ClientLink {
    pub fn new(heard: mpsc::UnboundedSender<ConnectionEvent>) -> Self {
        ClientLink { heard, known: Arc::default() }
    }

    /// Checks the cluster of the node at `addr`. The first cluster seen becomes the client's own. Returns an error
    /// if the client must not send requests to this node. The client is warned once about each address that belongs
    /// to another cluster.
    pub fn admit(&self, addr: &str, node: NodeCluster) -> Result<(), Unreachable> {
        let mut known = lock(&self.known);
        let theirs = match (node, known.home) {
            (NodeCluster::Untold, _) | (NodeCluster::NoneYet, None) => return Ok(()),
            (NodeCluster::NoneYet, Some(home)) => {
                return Err(
                    format!("{addr} does not belong to a cluster yet, but this client uses cluster {home}").into()
                );
            }
            (NodeCluster::Is(theirs), _) => theirs,
        };
        let home = *known.home.get_or_insert(theirs);
        if known.at.len() >= REMEMBERED {
            known.at.clear();
        }
        let is_news = known.at.insert(addr.to_owned(), theirs) != Some(theirs);
        if theirs == home {
            return Ok(());
        }
        let ours = match known.addrs(home) {
            none if none.is_empty() => home.to_string(),
            addrs => format!("{home}, at {addrs}"),
        };
        let reason = format!(
            "the cluster at {} ({theirs}) differs from the one that this client has used so far ({ours}), so \
             no calls are sent to it. List the members of only one cluster. If the cluster was bootstrapped \
             again or restored, create a new client or restart this application",
            known.addrs(theirs)
        );
        if is_news {
            // A client that has ended needs no news.
            let _ = self.heard.send(ConnectionEvent::OtherCluster(reason.clone()));
        }
        Err(Unreachable { code: ErrorCode::ClusterMismatch, reason, refused: false })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: NodeCluster = NodeCluster::Is(Uid(0xa1));
    const OTHER: NodeCluster = NodeCluster::Is(Uid(0xb2));

    fn link() -> (ClientLink, mpsc::UnboundedReceiver<ConnectionEvent>) {
        let (heard, hears) = mpsc::unbounded_channel();
        (ClientLink::new(heard), hears)
    }

    #[test]
    fn a_client_stays_with_the_first_cluster_that_names_itself() {
        let (link, mut hears) = link();
        for node in [NodeCluster::Untold, NodeCluster::NoneYet, OURS, OURS, NodeCluster::Untold] {
            assert_eq!(link.admit("a:1", node), Ok(()), "{node:?}");
        }
        assert_eq!(link.admit("b:2", NodeCluster::NoneYet).unwrap_err().code, ErrorCode::ConnectionFailed);
        for _ in 0..2 {
            let refused = link.admit("b:2", OTHER).unwrap_err();
            assert_eq!(refused.code, ErrorCode::ClusterMismatch);
            for part in ["at b:2 (", "b2)", "a1, at a:1)", "members of only one cluster"] {
                assert!(refused.reason.contains(part), "{part}: {refused}");
            }
        }
        assert!(matches!(hears.try_recv(), Ok(ConnectionEvent::OtherCluster(reason)) if reason.contains("at b:2")));
        assert!(hears.try_recv().is_err(), "told once");
        assert_eq!(link.admit("b:2", OURS), Ok(()));
    }

    #[test]
    fn a_cluster_that_was_founded_anew_at_the_same_address_is_another_one() {
        let (link, _hears) = link();
        assert_eq!(link.admit("a:1", OURS), Ok(()));
        let refused = link.admit("a:1", OTHER).unwrap_err();
        assert!(
            refused.reason.contains("a1), so no calls") && refused.reason.contains("create a new client"),
            "{refused}"
        );
    }

    #[test]
    fn a_node_names_its_cluster_in_text_and_whatever_else_is_there_counts_as_nothing() {
        let read = |value: HeaderValue| {
            let mut headers = http::HeaderMap::new();
            headers.insert(CLUSTER, value);
            NodeCluster::told_in(&MetadataMap::from_headers(headers))
        };
        assert_eq!(read(NodeCluster::value(Some(Uid(7)))), NodeCluster::Is(Uid(7)));
        assert_eq!(read(NodeCluster::value(None)), NodeCluster::NoneYet);
        for strange in ["", "x", "-1", "1234567890123456789012345678901234567890"] {
            assert_eq!(read(HeaderValue::from_static(strange)), NodeCluster::Untold, "{strange}");
        }
        assert_eq!(NodeCluster::told_in(&MetadataMap::new()), NodeCluster::Untold);
    }
}
