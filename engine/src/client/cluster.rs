//! A client's view of the cluster: the nodes, the leader, and the connections to them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::pacer::Pacer;
use super::paused_nodes::PausedNodes;
use super::shortcut::Shortcut;
use super::silence::Monitors;
use super::{dialling, unreachable_node, PATIENCE};
use crate::address;
use crate::error::{Error, ErrorCode, Result};
use crate::request::Request;
use crate::sys::locks::lock;
use crate::transport::connect::{connect, DialTimeouts};
use crate::transport::host_names::HostNames;
use crate::transport::rpc::client_connection::ClientConnection;
use crate::transport::rpc::home_cluster::ClientLink;
use crate::transport::rpc::log_stream::LogStream;
use crate::transport::sanitized_channel::SanitizedChannel;
use crate::transport::tls::Tls;
use crate::transport::Unreachable;

/// How long to avoid a node that failed to reply. This gives the cluster time to replace a partitioned leader.
const AVOIDED: Duration = Duration::from_secs(2);

/// Returns the timeouts of a client's connections. The failover tests turn the keepalive off, because it would
/// eventually end a request that waits for a silent node, and so hide the mistake.
fn patience() -> DialTimeouts {
    match std::env::var_os("RAFTIFY_TEST_NO_KEEPALIVE") {
        Some(_) => DialTimeouts { keepalive: Duration::from_secs(24 * 3600), ..PATIENCE },
        None => PATIENCE,
    }
}

/// The connection to one address. The first request that needs it connects, and the others wait.
#[derive(Default)]
struct Node {
    channel: tokio::sync::Mutex<Option<(u64, ClientConnection)>>,
    /// The time and cause of the last failed connection attempt. All requests that waited for it share the result.
    failed: Mutex<Option<(Instant, Unreachable)>>,
    /// When the node last failed to reply to a request.
    stuck: Mutex<Option<Instant>>,
}

/// Whether a connection is not known to have ended. An idle one ends unnoticed when its node restarts, and trying it
/// during a failover would count against a healthy node.
fn is_usable(connection: &ClientConnection) -> bool {
    connection.is_open() || !connection.has_stream()
}

impl Node {
    async fn connected(
        self: Arc<Self>,
        addr: String,
        names: HostNames,
        patience: DialTimeouts,
        tls: Option<Arc<Tls>>,
        number: u64,
        client: ClientLink,
    ) -> Result<(u64, ClientConnection)> {
        let begun = Instant::now();
        let mut channel = self.channel.lock().await;
        if let Some(channel) = channel.as_ref().filter(|(_, connection)| is_usable(connection)) {
            return Ok(channel.clone());
        }
        if let Some((_, why)) = lock(&self.failed).as_ref().filter(|(when, _)| *when >= begun) {
            return Err(unreachable_node(why.clone()));
        }
        let made = match connect(&addr, &names, patience, dialling(tls.as_ref()).await).await {
            Ok(made) => ClientConnection::open(made, &addr, patience.connect, client).await,
            Err(why) => Err(why),
        };
        match made {
            Ok(made) => {
                *channel = Some((number, made.clone()));
                *lock(&self.failed) = None;
                Ok((number, made))
            }
            Err(why) => {
                *lock(&self.failed) = Some((Instant::now(), why.clone()));
                Err(unreachable_node(why))
            }
        }
    }
}

/// The open connection to the node that requests go to.
pub(super) struct Route {
    pub(super) addr: String,
    pub(super) number: u64,
    pub(super) connection: ClientConnection,
}

pub(super) struct Cluster {
    /// The addresses that the application configured.
    pub(super) addrs: Vec<String>,
    /// The addresses of all members, as reported by a node. They are tried if none of the configured addresses
    /// responds. Some may be unreachable from this client.
    learnt: Mutex<Vec<String>>,
    pub(super) shortcut: Shortcut,
    pub(super) pacer: Pacer,
    pub(super) paused_nodes: Mutex<PausedNodes>,
    pub(super) monitors: Monitors,
    /// The open log stream, while no request uses it.
    pub(super) log_stream: Mutex<Option<LogStream>>,
    /// The channel on which connections report to the client, and the identity of the client's cluster.
    pub(super) client: ClientLink,
    tls: Option<Arc<Tls>>,
    names: HostNames,
    patience: DialTimeouts,
    /// The position in `addrs` of the node to ask while no leader is known.
    next: AtomicUsize,
    leader: Mutex<Option<String>>,
    nodes: Mutex<HashMap<String, Arc<Node>>>,
    numbers: AtomicU64,
    /// Held while searching for the leader, so that only one search runs at a time. Stores the time of the last
    /// search, if it failed.
    pub(super) searching: tokio::sync::Mutex<Option<Instant>>,
    /// Notified when requests switch to another node, or a new leader is reported.
    pub(super) moved: Notify,
}

impl Cluster {
    pub(super) fn new(addrs: Vec<String>, tls: Option<Arc<Tls>>, client: ClientLink) -> Self {
        Cluster {
            addrs,
            learnt: Mutex::default(),
            shortcut: Shortcut::default(),
            pacer: Pacer::default(),
            paused_nodes: Mutex::default(),
            monitors: Monitors::default(),
            log_stream: Mutex::default(),
            client,
            tls,
            names: HostNames::default(),
            patience: patience(),
            next: AtomicUsize::new(0),
            leader: Mutex::default(),
            nodes: Mutex::default(),
            numbers: AtomicU64::new(0),
            searching: tokio::sync::Mutex::default(),
            moved: Notify::new(),
        }
    }

    /// Records the addresses of all members.
    pub(super) fn learn(&self, addrs: Vec<String>) {
        *lock(&self.learnt) = addrs;
    }

    /// Returns the addresses of other members that can serve the request instead of `addr`. Status requests and
    /// acknowledgements go only to configured addresses, because they concern those particular nodes.
    pub(super) fn others(&self, addr: &str, request: &Request) -> Vec<String> {
        let is_local = matches!(request, Request::Status | Request::AcknowledgeReplacedStates);
        let learnt = if is_local { Vec::new() } else { lock(&self.learnt).clone() };
        let learnt = learnt.into_iter().filter(|addr| !self.addrs.contains(addr));
        self.addrs.iter().cloned().chain(learnt).filter(|other| other != addr).collect()
    }

    pub(super) fn pick(&self) -> String {
        let leader = lock(&self.leader).clone();
        leader.or_else(|| self.next().cloned()).unwrap_or_default()
    }

    /// Returns the address to ask while no leader is known.
    fn next(&self) -> Option<&String> {
        self.addrs.get(self.next.load(Ordering::Relaxed) % self.addrs.len().max(1))
    }

    /// Switches from the unusable node at `addr` to the next in the list, unless another request already has.
    pub(super) fn leave(&self, addr: &str) {
        self.shortcut.leave(addr);
        lock(&self.paused_nodes).forget(addr);
        let mut leader = lock(&self.leader);
        match &*leader {
            Some(at) if at == addr => *leader = None,
            Some(_) => {}
            None if self.next().is_some_and(|at| at == addr) => {
                self.next.fetch_add(1, Ordering::Relaxed);
            }
            None => {}
        }
        // Skip nodes that are stuck or down. If all of them are, stop at an arbitrary one.
        for _ in &self.addrs {
            if leader.is_some() || !self.next().is_some_and(|at| self.is_stuck(at) || self.is_down(at)) {
                break;
            }
            self.next.fetch_add(1, Ordering::Relaxed);
        }
        drop(leader);
        self.moved.notify_waiters();
    }

    /// Like [`Self::leave`], but also ignores redirects to the node for a while. The other nodes may not have
    /// noticed yet that their leader is stuck.
    pub(super) fn avoid(&self, addr: &str) {
        if let Some(node) = lock(&self.nodes).get(addr) {
            *lock(&node.stuck) = Some(Instant::now());
        }
        self.leave(addr);
    }

    /// Notes that the node has answered, so that it no longer counts as stuck.
    pub(super) fn trust(&self, addr: &str) {
        if let Some(node) = lock(&self.nodes).get(addr) {
            *lock(&node.stuck) = None;
        }
    }

    pub(super) fn is_stuck(&self, addr: &str) -> bool {
        let nodes = lock(&self.nodes);
        let since = nodes.get(addr).and_then(|node| *lock(&node.stuck));
        since.is_some_and(|since| since.elapsed() < AVOIDED)
    }

    /// Whether a connection attempt failed recently. Such a node is skipped; otherwise the client would keep
    /// abandoning a slow node for one that is down.
    fn is_down(&self, addr: &str) -> bool {
        let nodes = lock(&self.nodes);
        let failed = nodes.get(addr).and_then(|node| lock(&node.failed).as_ref().map(|(since, _)| *since));
        failed.is_some_and(|since| since.elapsed() < AVOIDED)
    }

    /// Routes future requests to `leader`, which the node `asked` redirected to, or which replied in its place.
    /// Returns false if `leader` is the same node, is not a valid address, or is being avoided.
    pub(super) fn follow(&self, asked: &str, leader: &str) -> bool {
        if leader == asked || address::dialable("leader", leader, false).is_err() || self.is_stuck(leader) {
            return false;
        }
        *lock(&self.leader) = Some(leader.to_owned());
        self.moved.notify_waiters();
        // Leader addresses come from the network. Cap how many are kept, so that the cluster cannot exhaust this
        // client's memory.
        let mut nodes = lock(&self.nodes);
        if nodes.len() > self.addrs.len().saturating_add(64) {
            nodes.retain(|addr, _| addr == leader || self.addrs.contains(addr));
        }
        true
    }

    /// Returns the route for proposals: the shortcut if there is one, otherwise the route to the current node.
    pub(super) fn route(&self) -> Option<Arc<Route>> {
        let shortcut = self.shortcut.route().filter(|route| !self.is_paused(&route.addr));
        shortcut.or_else(|| self.route_to(self.pick_unpaused()))
    }

    /// Returns the route to a node, if it is connected and has a call stream.
    pub(super) fn route_to(&self, addr: String) -> Option<Arc<Route>> {
        let node = lock(&self.nodes).get(&addr).cloned()?;
        let (number, connection) = node.channel.try_lock().ok()?.clone()?;
        connection.has_stream().then(|| Arc::new(Route { addr, number, connection }))
    }

    /// Returns the connection to `addr`. Connecting runs in a separate task, so if this request ends first, the
    /// next one can still use the connection.
    pub(super) async fn channel(&self, addr: &str) -> Result<(u64, ClientConnection)> {
        let node = Arc::clone(lock(&self.nodes).entry(addr.to_owned()).or_default());
        let made = node.channel.try_lock().ok().and_then(|channel| channel.clone());
        if let Some(made) = made.filter(|(_, connection)| is_usable(connection)) {
            return Ok(made);
        }
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let (names, tls, client) = (self.names.clone(), self.tls.clone(), self.client.clone());
        let made = tokio::spawn(node.connected(addr.to_owned(), names, self.patience, tls, number, client));
        made.await.unwrap_or_else(|_| {
            Err(Error::not_done(ErrorCode::Closed, "the client was closed while it was connecting"))
        })
    }

    /// Opens a dedicated connection to `addr`, for transfers that would delay other requests.
    pub(super) async fn connect_apart(&self, addr: &str) -> Result<SanitizedChannel> {
        let connected = connect(addr, &self.names, self.patience, dialling(self.tls.as_ref()).await).await;
        connected.map_err(unreachable_node)
    }

    /// Drops a connection that has failed. The next one resolves the host name again.
    pub(super) async fn forget(&self, addr: &str, number: u64) {
        let node = lock(&self.nodes).get(addr).cloned();
        if let Some(node) = node {
            let mut channel = node.channel.lock().await;
            if channel.as_ref().is_some_and(|(present, _)| *present == number) {
                *channel = None;
            }
        }
    }
}
