//! A node's networking: a tonic server and tonic clients, with one ordered stream per peer and lane.
//!
//! This module handles listening, dialling, handshakes, batching items into frames, snapshot transfers and client
//! calls. It must not contain any Raft logic, or decide who may join. The driver decides how to answer a handshake,
//! and this module carries that out.
//!
//! Invariants:
//!
//! - All input is treated as hostile (P7, a node survives its input). Sizes are limited before memory is allocated,
//!   checksums are verified, and a stream can act only for the node named in its handshake. A violation ends that
//!   stream, never the node.
//! - Frames for one peer and lane arrive in the order they were sent, or the stream ends. After
//!   [`Incoming::Disconnected`], nothing that was queued for the old stream is sent.
//! - The items in [`Incoming::NotSent`], and those that [`Transport::send`] returns, definitely never left this
//!   process (S15, three outcomes).
//! - Each lane and each snapshot has its own connection, so a full bulk lane never delays heartbeats (S18, bounded
//!   send queues).
//!
//! Threads: all tasks run one at a time on one runtime, and [`Transport`] must be used on that runtime. Snapshot
//! files are read and written only on blocking threads.
//!
//! Each layer imports only from the layers below it, which `tests/repo/test_transport_layers.py` checks:
//!
//! ```text
//!  server       listens, accepts connections, and routes their requests
//!  peer, rpc    both sides of the traffic between nodes, and of clients' calls
//!  state        the settings, what a node's tasks share, and each caller's rights
//!  connection   name resolution, dialling and sockets
//!  tls          certificates, secrets and tokens
//!  types        what the driver and the client exchange with the transport
//!  protocol     method names, framing, encodings and size limits
//! ```
//!
//! These modules limit incoming traffic, from the outermost layer inwards. Most of the sizes are in `state::config`
//! and `protocol::methods`.
//!
//! - `state::connection_limiter`: the number of connections.
//! - `state::access`: the requests that a certificate's role allows.
//! - `protocol::limited_body`: the size of a client's call, and the bytes that a peer sends before its handshake is
//!   accepted.
//! - [`crate::budget`]: the total size of the calls and frames that the node holds.
//! - `rpc::calls_service`: the calls on a client's stream.
//! - `protocol::encoded_answer` and `types::answer_stream`: the replies that a client has not read.
//! - `server::service`: the number of streams.
//! - `peer::receive`: the bytes of a peer's frames that the driver holds.
//! - `protocol::message_stream`: the size of a peer's message.
//! - `protocol::limits`: the memory that a peer's message uses once decoded.

#[cfg(test)]
mod access_tests;
pub(crate) mod connection;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod peer;
pub(crate) mod protocol;
#[cfg(test)]
mod refusal_tests;
pub(crate) mod rpc;
mod server;
mod state;
#[cfg(test)]
mod stream_tests;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod tls;
pub(crate) mod types;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use crate::address;
use crate::cluster::NodeId;
use crate::core::Probe;
use crate::error::Result;
use crate::sys::locks::lock;
use crate::wire::{Hello, SnapshotHeader};
use peer::dial::{self, Local, Slot, Target};
use peer::{probe, snapshot};
use server::bind::{self, Bound};
use server::{certificate_watch, listen};
use state::shared::TransportShared;

pub use crate::config::TlsFiles;
pub use crate::core::types::raft_message::{Encoded, decode_message, encode_entries};
pub use protocol::calls_codec::MembersWire;
pub use protocol::methods::CHUNK;
pub use state::config::TransportConfig;
pub use tls::secret::{new_secret, new_tokens};
pub use tls::security::validate;
pub use types::answer_slot::AnswerSlot;
pub use types::incoming::{ChunkRequest, Confirmed, Incoming, Permit};
pub use types::lane::Lane;
pub use types::outgoing::{Outgoing, OutgoingKind};
pub use types::snapshot_files::{IntakeFile, SnapshotIntake, SnapshotSource};
pub use types::unreachable::Unreachable;

struct Peer {
    target: watch::Sender<Target>,
    lanes: [Slot; 2],
}

/// The networking of one node. Dropping it closes everything immediately; [`Transport::shutdown`] also waits until
/// the port is released.
pub struct Transport {
    local: Arc<Local>,
    stop: watch::Sender<bool>,
    peers: BTreeMap<NodeId, Peer>,
    tasks: Vec<JoinHandle<()>>,
    sending: Arc<Mutex<BTreeMap<NodeId, oneshot::Sender<()>>>>,
    listen_addr: std::net::SocketAddr,
    raft_addr: String,
}

impl Transport {
    /// Opens the listening sockets. Nothing is dialled before [`Transport::set_peers`] and
    /// [`Transport::set_hello`] have been called.
    ///
    /// Errors: `InvalidConfig` naming `listen_addr` or `raft_addr` (not host:port, in use, not of
    /// this machine, not permitted).
    pub async fn bind(
        config: TransportConfig,
        incoming: mpsc::UnboundedSender<Incoming>,
        intake: Arc<dyn SnapshotIntake>,
    ) -> Result<Transport> {
        let (raft_host, raft_port) = address::dialable("raft_addr", &config.raft_addr, true)?;
        let Bound { listeners, addr: listen_addr, warnings } = bind::bind(&config).await?;
        for message in warnings {
            // The driver writes the message to the node's log. Without a driver there is no log.
            let _ = incoming.send(Incoming::Log { level: slog::Level::Warning, message });
        }
        let port = if raft_port == 0 { listen_addr.port() } else { raft_port };
        let raft_addr = format!("{raft_host}:{port}");
        let (stop, stopped) = watch::channel(false);
        let shared = Arc::new(TransportShared::new(config, incoming, intake, stopped));
        let mut tasks = listen::serve(Arc::clone(&shared), listeners);
        tasks.push(tokio::spawn(certificate_watch::watch(Arc::clone(&shared))));
        let local = Arc::new(Local { shared, hello: Mutex::default(), hello_set: Notify::new() });
        Ok(Transport { local, stop, peers: BTreeMap::new(), tasks, sending: Arc::default(), listen_addr, raft_addr })
    }

    /// The address that other nodes dial, with the real port.
    pub fn local_addr(&self) -> String {
        self.raft_addr.clone()
    }

    /// The address of the first listening socket.
    pub fn listen_addr(&self) -> std::net::SocketAddr {
        self.listen_addr
    }

    /// Sets the peers to stay connected to. Streams to other peers are closed, and a peer whose address has changed
    /// is redialled. This node's own id is skipped.
    pub fn set_peers(&mut self, peers: &BTreeMap<NodeId, String>) {
        let own = self.local.shared.config.node_id;
        let (shared, own_peers) = (&self.local.shared, &mut self.peers);
        own_peers.retain(|id, _| {
            let stays = peers.contains_key(id);
            if !stays {
                shared.hang_up(*id);
                shared.forget_peer(*id);
            }
            stays
        });
        for (id, addr) in peers.iter().filter(|(id, _)| **id != own) {
            match self.peers.get(id) {
                Some(peer) => {
                    peer.target.send_if_modified(|target| {
                        let changed = target.addr != *addr;
                        target.addr.clone_from(addr);
                        changed
                    });
                }
                None => {
                    let (target, _) = watch::channel(Target { addr: addr.clone(), dial: 0 });
                    let redial = self.local.shared.redial_signal(*id);
                    let lanes = <[Slot; 2]>::default();
                    for lane in Lane::ALL {
                        let local = Arc::clone(&self.local);
                        let redial = Arc::clone(&redial);
                        let task = dial::keep_dialling(local, *id, lane, target.subscribe(), lanes.clone(), redial);
                        self.tasks.push(tokio::spawn(task));
                    }
                    self.tasks.retain(|task| !task.is_finished());
                    self.peers.insert(*id, Peer { target, lanes });
                }
            }
        }
    }

    /// Sets the `Hello` template for new streams, and the directory id that the log records for each peer. The
    /// template's `version`, `node_id`, `to`, `recorded` and `kind` are filled in per stream. Existing streams are
    /// unaffected; use [`Transport::hang_up`] to force a new handshake.
    pub fn set_hello(&self, hello: Hello, recorded: BTreeMap<NodeId, Vec<u8>>) {
        *lock(&self.local.hello) = Some((hello, recorded));
        self.local.hello_set.notify_waiters();
    }

    /// Sends the member list to all connected clients, and to later ones when they connect.
    pub fn set_members(&self, members: MembersWire) {
        self.local.shared.members.send_if_modified(|known| {
            let changed = *known != members;
            *known = members;
            changed
        });
    }

    /// Closes all streams to and from this peer, and reconnects immediately with a new handshake.
    pub fn hang_up(&self, peer: NodeId) {
        self.local.shared.hang_up(peer);
        if let Some(peer) = self.peers.get(&peer) {
            peer.target.send_modify(|target| target.dial = target.dial.wrapping_add(1));
        }
    }

    /// Asks who answers at the probe's address. [`Incoming::Probed`] reports the result, unless the node stops first.
    pub fn probe(&self, probe: Probe) {
        let shared = Arc::clone(&self.local.shared);
        tokio::spawn(async move {
            let mut stop = shared.stop.clone();
            let answer = tokio::select! {
                answer = probe::identify(&shared, &probe.addr) => answer,
                _ = stop.wait_for(|stop| *stop) => return,
            };
            let _ = shared.incoming.send(Incoming::Probed { probe, answer });
        });
    }

    /// Queues as many items as fit on a peer's lane, in order. Returns the rest, in order, if the lane is full or
    /// disconnected.
    pub fn send(&self, to: NodeId, lane: Lane, items: Vec<Outgoing>) -> Result<(), Vec<Outgoing>> {
        let [control, bulk] = match self.peers.get(&to) {
            Some(peer) => &peer.lanes,
            None => return Err(items),
        };
        let slot = match lane {
            Lane::Control => control,
            Lane::Bulk => bulk,
        };
        match &*lock(slot) {
            Some(queue) => queue.push(items),
            None => Err(items),
        }
    }

    /// The size of the longest queue of entries and forwards for a peer.
    pub fn longest_queue_bytes(&self) -> usize {
        let queued = |Peer { lanes: [_, bulk], .. }: &Peer| lock(bulk).as_ref().map_or(0, |queue| queue.bytes());
        self.peers.values().map(queued).max().unwrap_or(0)
    }

    /// Returns the peers from which a part of a large frame has arrived since the last call.
    pub fn take_partial_senders(&self) -> impl Iterator<Item = NodeId> + use<> {
        std::mem::take(&mut *lock(&self.local.shared.partial_senders)).into_iter()
    }

    /// The lowest index that an open log stream has last asked for, and whether any has only asked where the log ends.
    pub fn lowest_log_cursor(&self) -> Option<(u64, bool)> {
        self.local.shared.log_cursors.lowest()
    }

    /// Streams a snapshot to a peer. [`Incoming::SnapshotSent`] reports how it ended, always and
    /// exactly once. Each peer is sent one snapshot at a time.
    pub fn send_snapshot(
        &self,
        to: NodeId,
        header: SnapshotHeader,
        raft_message: Vec<u8>,
        source: Arc<dyn SnapshotSource>,
    ) {
        let index = header.index;
        let tell = self.local.shared.incoming.clone();
        let refuse = |reason: &str| {
            let _ = tell.send(Incoming::SnapshotSent { to, index, result: Err(reason.into()) });
        };
        let Some(peer) = self.peers.get(&to) else {
            return refuse("no such peer");
        };
        if lock(&self.sending).contains_key(&to) {
            return refuse("another snapshot is already being sent to that node");
        }
        let (cancel, cancelled) = oneshot::channel();
        lock(&self.sending).insert(to, cancel);
        let addr = peer.target.borrow().addr.clone();
        let (local, sending) = (Arc::clone(&self.local), Arc::clone(&self.sending));
        tokio::spawn(async move {
            let mut stop = local.shared.stop.clone();
            let result = tokio::select! {
                result = snapshot::send(&local, to, &addr, header, raft_message, source) => result,
                _ = cancelled => Err("cancelled".into()),
                _ = stop.wait_for(|stop| *stop) => Err("the node is closing".into()),
            };
            lock(&sending).remove(&to);
            let _ = local.shared.incoming.send(Incoming::SnapshotSent { to, index, result });
        });
    }

    /// Aborts the snapshot transfer to this peer, if there is one (S19, snapshot pace).
    pub fn cancel_snapshot(&self, to: NodeId) {
        if let Some(cancel) = lock(&self.sending).remove(&to) {
            let _ = cancel.send(());
        }
    }

    /// Closes all streams and connections and releases the port, waiting at most two seconds.
    pub async fn shutdown(mut self) {
        self.stop.send_replace(true);
        self.peers.clear();
        let tasks = std::mem::take(&mut self.tasks);
        let ended = async {
            for task in tasks {
                let _ = task.await;
            }
        };
        let _ = tokio::time::timeout(Duration::from_secs(2), ended).await;
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.stop.send_replace(true);
    }
}
