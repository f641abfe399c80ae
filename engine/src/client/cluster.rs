//! A client's view of the cluster, from which it chooses the node for each request.
//!
//! While a node's state machine is paused, requests that need one go to a substitute. All others stay, because they may
//! be meant for that particular node.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;
use tokio::time::Instant;

use super::diagnosis::{Announced, Standing};
use super::members::Members;
use super::node::{Health, Node, dialling, unreachable_node};
use super::pacer::Pacer;
use super::timing::{DIAL_TIMEOUTS, MAX_REDIALS, Timing};
use crate::address;
use crate::error::{Error, ErrorCode, Result};
use crate::request::{Request, late_for_window};
use crate::sys::locks::lock;
use crate::transport::MembersWire;
use crate::transport::connection::connect::connect;
use crate::transport::connection::host_names::HostNames;
use crate::transport::connection::sanitized_channel::SanitizedChannel;
use crate::transport::rpc::client_connection::ClientConnection;
use crate::transport::rpc::home_cluster::ClientLink;
use crate::transport::rpc::log_stream::LogStream;
use crate::transport::tls::Tls;

pub(super) fn needs_machine(request: &Request) -> bool {
    use Request::{CloseSession, OpenSession, Propose, ProposeInGroup, ProposeInSession, Query, Read};
    matches!(
        request,
        Propose(_) | ProposeInGroup(..) | ProposeInSession(..) | OpenSession | CloseSession(_) | Read | Query(_)
    )
}

pub(super) fn needs_leader(request: &Request) -> bool {
    needs_machine(request) && !request.is_stale_query()
}

/// The open connection to the node that requests go to.
pub(super) struct Route {
    pub(super) addr: String,
    pub(super) number: u64,
    pub(super) connection: ClientConnection,
}

/// The open connection to the leader, if there is one.
#[derive(Default)]
pub(super) struct Shortcut {
    pub(super) route: Mutex<Option<Arc<Route>>>,
    /// Notified when the shortcut is dropped.
    pub(super) left: Notify,
}

impl Shortcut {
    pub(super) fn route(&self) -> Option<Arc<Route>> {
        let mut route = lock(&self.route);
        if route.as_ref().is_some_and(|route| !route.connection.is_open()) {
            *route = None;
            self.left.notify_one();
        }
        route.clone()
    }

    /// Ends the shortcut if it leads to this node.
    pub(super) fn leave(&self, addr: &str) {
        let mut route = lock(&self.route);
        if route.as_ref().is_some_and(|route| route.addr == addr) {
            *route = None;
            self.left.notify_one();
        }
    }
}

pub(super) struct Cluster {
    pub(super) members: Arc<Members>,
    pub(super) shortcut: Shortcut,
    pub(super) pacer: Pacer,
    timing: Mutex<Timing>,
    /// The member that is used while the current node is paused.
    pub(super) substitute: Mutex<Option<String>>,
    /// When a probe first found no leader. Any sign of one clears it.
    pub(super) leaderless_since: Mutex<Option<Instant>>,
    /// Held during such a probe. Stores when the last one ended.
    pub(super) probing: tokio::sync::Mutex<Option<Instant>>,
    /// The open log stream, while no request uses it.
    pub(super) log_stream: Mutex<Option<LogStream>>,
    /// The channel on which connections report to the client, and the identity of the client's cluster.
    pub(super) client: ClientLink,
    tls: Option<Arc<Tls>>,
    names: HostNames,
    /// The position among the configured addresses of the node to ask while no leader is known.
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
    pub(super) fn new(members: Arc<Members>, names: HostNames, tls: Option<Arc<Tls>>, client: ClientLink) -> Self {
        Cluster {
            members,
            shortcut: Shortcut::default(),
            pacer: Pacer::default(),
            timing: Mutex::default(),
            substitute: Mutex::default(),
            leaderless_since: Mutex::default(),
            probing: tokio::sync::Mutex::default(),
            log_stream: Mutex::default(),
            client,
            tls,
            names,
            next: AtomicUsize::new(0),
            leader: Mutex::default(),
            nodes: Mutex::default(),
            numbers: AtomicU64::new(0),
            searching: tokio::sync::Mutex::default(),
            moved: Notify::new(),
        }
    }

    pub(super) fn timing(&self) -> Timing {
        *lock(&self.timing)
    }

    /// Records what the node at `addr` reports about the members, its application and its timing.
    pub(super) fn note_report(&self, addr: &str, members: &MembersWire) {
        let announced = Announced { is_blocked: members.blocked, is_forwarding: members.forwarding };
        self.members.learn(members);
        self.health(addr, |health| {
            health.announced = announced;
            health.standing = Standing::announced_in(members);
        });
        if let Some(timing) = Timing::reported_in(members) {
            *lock(&self.timing) = timing;
        }
    }

    /// Returns the addresses of other members that can serve the request instead of `addr`. Status requests and
    /// acknowledgements go only to configured addresses, because they concern those particular nodes.
    pub(super) fn others(&self, addr: &str, request: &Request) -> Vec<String> {
        let is_local = matches!(request, Request::Status | Request::AcknowledgeReplacedStates);
        let mut addrs = if is_local { self.members.configured.clone() } else { self.members.all() };
        addrs.retain(|other| other != addr);
        addrs
    }

    /// Whether a member other than `addr` could serve the request, even if it cannot be reached now.
    pub(super) fn has_other_member(&self, addr: &str, request: &Request) -> bool {
        let is_member = |other: &String| self.members.is_listed(other) && !self.health(other, |it| it.has_left());
        self.others(addr, request).iter().any(is_member)
    }

    /// Whether this client has ever connected to an address that it has discovered. Behind NAT or a port forward, it
    /// never can.
    pub(super) fn reaches_discovered(&self) -> bool {
        let is_discovered = |addr: &String| !self.members.configured.contains(addr);
        lock(&self.nodes).iter().any(|(addr, node)| is_discovered(addr) && lock(&node.health).was_reached)
    }

    /// Whether this client has a way into the cluster besides `addr`, so that waiting for the other members can help.
    pub(super) fn has_other_entrance(&self, addr: &str) -> bool {
        let is_usable = |other: &String| other != addr && !self.health(other, |it| it.has_left());
        self.members.configured.iter().any(is_usable) || self.reaches_discovered()
    }

    /// Whether to keep looking for a member after the node at `addr` was removed. If that is the only address that this
    /// client can reach, it gets a few more connections, because it may be a load balancer.
    pub(super) fn may_find_member(&self, addr: &str, request: &Request) -> bool {
        let may_be_balancer = self.health(addr, |health| health.redials) < MAX_REDIALS;
        self.has_other_member(addr, request) && (may_be_balancer || self.has_other_entrance(addr))
    }

    /// Whether the node at `addr` has said that it was removed, or has not joined.
    pub(super) fn is_outsider(&self, addr: &str) -> bool {
        matches!(self.health(addr, |health| health.standing), Standing::Unjoined | Standing::Removed)
    }

    pub(super) fn is_connected_to_member(&self) -> bool {
        let is_member = |node: &Node| lock(&node.health).standing == Standing::Member;
        lock(&self.nodes).values().any(|node| node.connection().is_some() && is_member(node))
    }

    /// Makes the next request to `addr` connect again, because the node there is not a member. Behind a load balancer,
    /// or a name with several records, a new connection may reach one.
    pub(super) fn redial(&self, addr: &str) {
        if self.node(addr).discard_connection() {
            self.names.prefer_next_record(addr);
        }
    }

    /// Records it if this error says that the node was removed. A connection without a call stream gets no announcement.
    pub(super) fn note_removal(&self, addr: &str, error: &Error) {
        if error.code == ErrorCode::Removed {
            self.health(addr, |health| health.standing = Standing::Removed);
        }
    }

    /// Notes that the node has answered a request with this error.
    pub(super) fn rejected(&self, addr: &str, error: &Error) {
        self.note_removal(addr, error);
        let is_member = self.health(addr, |health| health.standing == Standing::Member);
        if !is_member && matches!(error.code, ErrorCode::Removed | ErrorCode::NoLeader) {
            self.redial(addr);
        }
    }

    pub(super) fn pick(&self) -> String {
        let leader = lock(&self.leader).clone();
        leader.or_else(|| self.next().cloned()).unwrap_or_default()
    }

    /// Returns the address to ask while no leader is known.
    fn next(&self) -> Option<&String> {
        let configured = &self.members.configured;
        configured.get(self.next.load(Ordering::Relaxed) % configured.len().max(1))
    }

    /// Switches from the unusable node at `addr` to the next in the list, unless another request already has.
    pub(super) fn leave(&self, addr: &str) {
        self.drop_routes_to(addr);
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
        for _ in &self.members.configured {
            if leader.is_some() || !self.next().is_some_and(|at| self.health(at, |it| it.is_stuck() || it.is_down())) {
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
        self.health(addr, |health| health.stuck = Some(Instant::now()));
        self.leave(addr);
    }

    /// Stops using a failed node as the shortcut or the substitute. If it is paused, it says so on the next connection.
    pub(super) fn drop_routes_to(&self, addr: &str) {
        self.shortcut.leave(addr);
        self.health(addr, |health| health.is_paused = false);
        lock(&self.substitute).take_if(|substitute| substitute == addr);
    }

    /// Notes that the node has served this request.
    pub(super) fn served(&self, addr: &str, request: &Request) {
        self.health(addr, |health| {
            health.stuck = None;
            health.redials = 0;
            if needs_machine(request) {
                health.served_at = Some(Instant::now());
            }
        });
        lock(&self.leaderless_since).take_if(|_| needs_leader(request));
    }

    /// Whether any node has served a command or a query since this time.
    pub(super) fn has_served_since(&self, time: Instant) -> bool {
        lock(&self.nodes).values().any(|node| lock(&node.health).served_at.is_some_and(|at| at >= time))
    }

    /// Returns the error for a call that has waited in this client for too long, and has a node count it in its status.
    pub(super) fn reject_for_overload(&self) -> Error {
        if let Some(route) = self.route() {
            route.connection.report_overload_timeout();
        }
        late_for_window()
    }

    /// Reads or changes a node's record. A node that was never contacted has none.
    pub(super) fn health<T: Default>(&self, addr: &str, visit: impl FnOnce(&mut Health) -> T) -> T {
        lock(&self.nodes).get(addr).map(|node| visit(&mut lock(&node.health))).unwrap_or_default()
    }

    pub(super) fn is_stuck(&self, addr: &str) -> bool {
        self.health(addr, |health| health.is_stuck())
    }

    pub(super) fn is_paused(&self, addr: &str) -> bool {
        self.health(addr, |health| health.is_paused)
    }

    /// Returns the current node, or its substitute while it is paused.
    pub(super) fn pick_unpaused(&self) -> String {
        let current = self.pick();
        let substitute = lock(&self.substitute).clone();
        substitute.filter(|other| self.is_paused(&current) && !self.is_paused(other)).unwrap_or(current)
    }

    /// Returns the node to send this request to.
    pub(super) fn pick_for(&self, request: &Request) -> String {
        if needs_machine(request) { self.pick_unpaused() } else { self.pick() }
    }

    /// Whether the node at `addr` is paused, and another one can serve the request.
    pub(super) fn is_bypassed(&self, addr: &str, request: &Request) -> bool {
        needs_machine(request) && self.is_paused(addr) && !self.is_paused(&self.pick_unpaused())
    }

    /// Waits until [`Self::is_bypassed`] holds.
    pub(super) async fn bypassed(&self, addr: &str, request: &Request) {
        loop {
            let moved = self.moved.notified();
            if self.is_bypassed(addr, request) {
                return;
            }
            moved.await;
        }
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
        if nodes.len() > self.members.configured.len().saturating_add(64) {
            nodes.retain(|addr, _| addr == leader || self.members.configured.contains(addr));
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
        let (number, connection) = lock(&self.nodes).get(&addr)?.connection()?;
        connection.has_stream().then(|| Arc::new(Route { addr, number, connection }))
    }

    /// Returns the connection to `addr`. Connecting runs in a separate task, so if this request ends first, the
    /// next one can still use the connection.
    pub(super) async fn channel(&self, addr: &str) -> Result<(u64, ClientConnection)> {
        let node = self.node(addr);
        if let Some(made) = node.connection() {
            return Ok(made);
        }
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let (names, tls, client) = (self.names.clone(), self.tls.clone(), self.client.clone());
        let made = tokio::spawn(node.connected(addr.to_owned(), names, tls, number, client));
        made.await.unwrap_or_else(|_| {
            Err(Error::not_done(ErrorCode::Closed, "the client was closed while it was connecting"))
        })
    }

    /// Opens a dedicated connection to `addr`, for transfers that would delay other requests.
    pub(super) async fn connect_apart(&self, addr: &str) -> Result<SanitizedChannel> {
        let connected = connect(addr, &self.names, DIAL_TIMEOUTS, dialling(self.tls.as_ref()).await).await;
        connected.map_err(unreachable_node)
    }

    pub(super) fn node(&self, addr: &str) -> Arc<Node> {
        Arc::clone(lock(&self.nodes).entry(addr.to_owned()).or_default())
    }
}
