//! The state that all tasks of a node's transport share.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::{Notify, Semaphore, mpsc, oneshot, watch};
use tokio_rustls::rustls::pki_types::UnixTime;

use super::config::TransportConfig;
use super::log_cursors::LogCursors;
use super::rejection_log::RejectionLog;
use crate::cluster::NodeId;
use crate::sys::locks::lock;
use crate::tasks::TaskOutcome;
use crate::transport::connection::host_names::HostNames;
use crate::transport::protocol::calls_codec::MembersWire;
use crate::transport::tls::expiry::PathExpiry;
use crate::transport::tls::loaded::Loaded;
use crate::transport::tls::{DialConfig, News};
use crate::transport::types::incoming::Incoming;
use crate::transport::types::lane::Lane;
use crate::transport::types::snapshot_files::SnapshotIntake;
use crate::wire::StreamKind;

/// The maximum number of backups that a node sends concurrently.
pub const MAX_BACKUPS: usize = 4;

type Key = (NodeId, StreamKind);

/// tonic's tasks use it too, so it is `Send`.
pub struct TransportShared {
    pub config: TransportConfig,
    pub incoming: mpsc::UnboundedSender<Incoming>,
    pub intake: Arc<dyn SnapshotIntake>,
    pub stop: watch::Receiver<bool>,
    /// The slots for the streams of peers, snapshots, backups and the log.
    pub streams: Arc<Semaphore>,
    /// The slots for call streams. Each stream may hold one message that is not yet charged to the budget.
    pub call_streams: Arc<Semaphore>,
    /// The member list for clients.
    pub members: watch::Sender<MembersWire>,
    pub backups: Arc<Semaphore>,
    pub log_cursors: LogCursors,
    /// The peers from which a part of a large frame has arrived since the driver last asked.
    pub partial_senders: Mutex<BTreeSet<NodeId>>,
    /// The accepted stream of each peer and kind; dropping the sender ends that stream.
    accepted: Mutex<HashMap<Key, (u64, oneshot::Sender<()>)>>,
    numbers: AtomicU64,
    pub rejections: RejectionLog,
    /// Whether the rejection of a raftify-py caller has been logged.
    pub refused_raftify_py: AtomicBool,
    redial_signals: Mutex<HashMap<NodeId, Arc<Notify>>>,
    /// Look-ups of the peers' host names.
    pub names: HostNames,
    /// Per-sender locks, so that only one snapshot at a time is received from each sender.
    intakes: Mutex<HashMap<NodeId, Arc<tokio::sync::Mutex<()>>>>,
}

impl TransportShared {
    pub fn new(
        config: TransportConfig,
        incoming: mpsc::UnboundedSender<Incoming>,
        intake: Arc<dyn SnapshotIntake>,
        stop: watch::Receiver<bool>,
    ) -> Self {
        TransportShared {
            streams: Arc::new(Semaphore::new(config.max_streams.min(Semaphore::MAX_PERMITS))),
            call_streams: Arc::new(Semaphore::new(config.max_connections.min(Semaphore::MAX_PERMITS))),
            members: watch::Sender::default(),
            backups: Arc::new(Semaphore::new(MAX_BACKUPS)),
            log_cursors: LogCursors::default(),
            partial_senders: Mutex::default(),
            accepted: Mutex::default(),
            numbers: AtomicU64::new(0),
            rejections: RejectionLog::default(),
            refused_raftify_py: AtomicBool::new(false),
            names: HostNames::default(),
            redial_signals: Mutex::default(),
            intakes: Mutex::default(),
            config,
            incoming,
            intake,
            stop,
        }
    }

    pub fn log(&self, level: slog::Level, message: String) {
        let _ = self.incoming.send(Incoming::Log { level, message });
    }

    /// Logs that a connection was rejected.
    pub fn log_rejected_connection(&self, from: std::net::SocketAddr, reason: String) {
        self.log_rejection("connection", from, reason);
    }

    pub fn log_rejection(&self, what: &str, from: std::net::SocketAddr, reason: String) {
        if let Some(line) = self.rejections.line(what, from, reason, std::time::Instant::now()) {
            self.log(slog::Level::Warning, line);
        }
    }

    pub fn report_task(&self, name: &'static str, outcome: TaskOutcome) {
        let _ = self.incoming.send(Incoming::Task { name, outcome });
    }

    /// Reports the expiry of the certificates that connections use now, and returns it.
    pub fn report_expiry(&self) -> Option<PathExpiry> {
        let now = UnixTime::now();
        let path = self.config.tls.as_ref()?.own_chain()?.expiry(now);
        let _ = self.incoming.send(Incoming::CertificateExpiry {
            expires: path.as_ref().map(PathExpiry::expires),
            renewal_due: path.as_ref().map(PathExpiry::renewal_due),
            path: path.as_ref().map(|path| Box::new(path.status(now.as_secs()))),
        });
        path
    }

    fn report_reload(&self, news: Option<News>) {
        match news {
            Some(Ok(message)) => {
                self.report_expiry();
                self.report_task("certificate_reload", TaskOutcome::Succeeded);
                self.log(slog::Level::Info, message);
            }
            Some(Err(message)) => {
                self.report_task("certificate_reload", TaskOutcome::Stuck(message.clone()));
                self.log(slog::Level::Error, message);
            }
            None => {}
        }
    }

    /// Returns what is needed to dial with TLS, if certificates are in use.
    pub async fn dialling(&self) -> Option<DialConfig> {
        let (dialling, news) = self.config.tls.as_ref()?.dialling().await;
        self.report_reload(news);
        Some(dialling)
    }

    /// Returns what is needed to accept connections with TLS, if certificates are in use.
    pub async fn accepting(&self) -> Option<Loaded> {
        let (loaded, news) = self.config.tls.as_ref()?.current().await;
        self.report_reload(news);
        Some(loaded)
    }

    /// Ends the streams that this peer has opened to this node.
    pub fn hang_up(&self, peer: NodeId) {
        lock(&self.accepted).retain(|(id, _), _| *id != peer);
    }

    /// Whether a lane that this peer has opened can still deliver frames.
    pub fn has_lane_from(&self, peer: NodeId) -> bool {
        let accepted = lock(&self.accepted);
        Lane::ALL.iter().any(|lane| accepted.contains_key(&(peer, lane.kind())))
    }

    /// Returns the signal that ends the backoff of the tasks that dial this peer.
    pub fn redial_signal(&self, peer: NodeId) -> Arc<Notify> {
        Arc::clone(lock(&self.redial_signals).entry(peer).or_default())
    }

    /// Only peers that this node dials have a signal, so incoming handshakes cannot grow the map.
    pub fn redial_now(&self, peer: NodeId) {
        if let Some(signal) = lock(&self.redial_signals).get(&peer) {
            signal.notify_waiters();
        }
    }

    pub fn forget_peer(&self, peer: NodeId) {
        lock(&self.redial_signals).remove(&peer);
        lock(&self.intakes).remove(&peer);
    }

    pub fn intake_lock(&self, peer: NodeId) -> Arc<tokio::sync::Mutex<()>> {
        Arc::clone(lock(&self.intakes).entry(peer).or_default())
    }
}

/// The entry of an accepted stream. A newer stream of the same peer and kind ends the older one.
pub struct Registration {
    shared: Arc<TransportShared>,
    key: Key,
    number: u64,
    /// Ready when this stream has to end.
    pub replaced: oneshot::Receiver<()>,
}

impl Registration {
    pub fn new(shared: &Arc<TransportShared>, key: Key) -> Self {
        let (held, replaced) = oneshot::channel();
        let number = shared.numbers.fetch_add(1, Ordering::Relaxed);
        lock(&shared.accepted).insert(key, (number, held));
        Registration { shared: Arc::clone(shared), key, number, replaced }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut accepted = lock(&self.shared.accepted);
        if accepted.get(&self.key).is_some_and(|(number, _)| *number == self.number) {
            accepted.remove(&self.key);
        }
    }
}
