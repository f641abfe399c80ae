//! The transport's settings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};

use crate::budget::{Budget, Limits};
use crate::cluster::NodeId;
use crate::config::Config;
use crate::transport::connection::connect::DialTimeouts;
use crate::transport::tls::Tls;

#[derive(Clone, Debug)]
pub struct TransportConfig {
    pub node_id: NodeId,
    /// Address to listen on; if empty, `raft_addr`.
    pub listen_addr: String,
    /// Address that other nodes dial; port 0 is replaced by the real port.
    pub raft_addr: String,
    /// Alternative peer addresses. If a peer does not respond at its address from [`Transport::set_peers`], the two
    /// addresses are dialled alternately, because all members of a cluster may have moved at the same time.
    pub elsewhere: BTreeMap<NodeId, String>,
    /// Largest encoded frame, in bytes, that is sent or accepted.
    pub max_frame: usize,
    /// Largest encoded call of a client, in bytes.
    pub max_call: usize,
    /// Limit in bytes for each peer's bulk lane, on each side: for what is queued to be sent, and
    /// for what was received and is still held by the driver.
    pub max_inflight_bytes: usize,
    pub budget: Budget,
    pub connect_timeout: Duration,
    /// Handshake timeout. A new stream that has not sent its `Hello` by then is closed.
    pub hello_timeout: Duration,
    /// Idle time before a keepalive ping. The connection is closed if the ping gets no reply within the same time.
    pub keepalive: Duration,
    /// A snapshot transfer that makes no progress for this long is aborted. So is the connection of a client that does
    /// not read its replies.
    pub snapshot_stall: Duration,
    pub max_connections: usize,
    /// Maximum number of incoming peer and snapshot streams, including those still in the handshake.
    pub max_streams: usize,
    /// Certificates for all connections; `None` means connections without TLS.
    pub tls: Option<Arc<Tls>>,
    /// Whether the node may listen beyond loopback without `tls`.
    pub is_insecure: bool,
    /// Commands and queries that start with these bytes need the admin role. Empty if none do.
    pub admin_prefix: Vec<u8>,
}

impl TransportConfig {
    /// Takes the transport's settings from those of a node, except for its certificates.
    pub fn new(node_id: NodeId, raft_addr: impl Into<String>, config: &Config) -> Self {
        let proposal = usize::try_from(config.max_proposal_size).unwrap_or(usize::MAX);
        TransportConfig {
            node_id,
            listen_addr: config.listen_addr.clone(),
            raft_addr: raft_addr.into(),
            elsewhere: BTreeMap::new(),
            // The length field of gRPC has 32 bits.
            max_frame: proposal.saturating_mul(4).max(64 << 20).min(u32::MAX as usize - 1024),
            max_call: usize::try_from(config.max_call_bytes()).unwrap_or(usize::MAX),
            max_inflight_bytes: usize::try_from(config.max_inflight_bytes).unwrap_or(usize::MAX),
            budget: Budget::new(Limits::of(config), || {}),
            connect_timeout: Duration::from_secs(2),
            hello_timeout: Duration::from_secs(5),
            keepalive: Duration::from_secs(5),
            snapshot_stall: Duration::from_secs(30),
            max_connections: connections_for(getrlimit(Resource::Nofile).current, Limits::of(config).total),
            max_streams: 256,
            tls: None,
            is_insecure: false,
            admin_prefix: config.admin_prefix.clone(),
        }
    }
}

/// Returns the limit on accepted connections: half of the process's file descriptor limit, if the node has the memory
/// for them. The other half is left for the log, outgoing connections and the application. `None` means that
/// descriptors are unlimited.
pub(in crate::transport) fn connections_for(descriptors: Option<u64>, buffer_bytes: usize) -> usize {
    let by_memory = (buffer_bytes / CONNECTION_BYTES).max(SMALL_NODE_CONNECTIONS);
    let half = descriptors.and_then(|limit| usize::try_from(limit / 2).ok()).unwrap_or(by_memory);
    half.clamp(MIN_CONNECTIONS, by_memory)
}

/// A node accepts one connection for this much of `max_buffer_bytes`, which follows the size of its machine.
const CONNECTION_BYTES: usize = 64 << 10;
/// Even the smallest node has the memory for this many.
const SMALL_NODE_CONNECTIONS: usize = 1024;

/// Lower limit on the accepted connections; with fewer, peers would be kept out.
pub(in crate::transport) const MIN_CONNECTIONS: usize = 16;

impl From<&TransportConfig> for DialTimeouts {
    fn from(config: &TransportConfig) -> Self {
        DialTimeouts { connect: config.connect_timeout, keepalive: config.keepalive }
    }
}
