//! The server side of the gRPC methods: `Peer` and `Snapshot` for other nodes, `Call`, `Backup` and `Log` for
//! clients, and routing to `Calls` ([`super::rpc::calls_service`]). It is handwritten, with no generated code.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::{poll_fn, Future};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::sync::{mpsc, oneshot, watch, Notify, Semaphore};
use tokio::time::timeout;
use tokio_rustls::rustls::ServerConfig;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::StreamExt as _;
use tonic::body::Body;
use tonic::codec::Decoder;
use tonic::{Status, Streaming};
use tower::Service;

use super::guard::Accepted;
use crate::budget::{Budget, FrameCharge, PER_CALL};
use crate::cluster::{NodeId, Uid};
use crate::error::{ErrorCode, Result};
use crate::request::Reply;
use crate::sys::locks::lock;
use crate::tasks::TaskOutcome;
use crate::transport::connection::host_names::HostNames;
use crate::transport::peer::snapshot::{self, SnapshotIntake};
use crate::transport::protocol::calls_codec::MembersWire;
use crate::transport::protocol::codec::decode_unary_call;
use crate::transport::protocol::encoded_answer::EncodedAnswer;
use crate::transport::protocol::envelope::{Open, OVERHEAD};
use crate::transport::protocol::limited_body::LimitedBody;
use crate::transport::protocol::limits;
use crate::transport::protocol::message_stream::MessageReader;
use crate::transport::protocol::reply_body::{respond, Framing};
use crate::transport::rpc::backup;
use crate::transport::rpc::calls_service::calls;
use crate::transport::rpc::gate::Gate;
use crate::transport::rpc::home_cluster::{NodeCluster, CLUSTER};
use crate::transport::rpc::log_stream::{self, LogCursors};
use crate::transport::rpc::raftify_py;
use crate::transport::state::access::{Action, Caller};
use crate::transport::state::config::{
    refuse, Lane, TransportConfig, BACKUP, CALL, CALLS, CONTROL_BYTES, LOG, PEER, SMALL, SNAPSHOT,
};
use crate::transport::state::connection_limiter::SpareSlot;
use crate::transport::state::rejection_log::RejectionLog;
use crate::transport::tls::{DialConfig, News};
use crate::transport::types::incoming::{Incoming, Permit};
use crate::wire::{Hello, StreamKind, Verdict};

/// The timeout for receiving a complete call.
const CALL_ARRIVES: Duration = Duration::from_secs(30);
/// Bytes that are charged for each frame, and for each item in it, in addition to their own.
const PER_FRAME: usize = 256;
const PER_ITEM: usize = 64;

type Key = (NodeId, StreamKind);

/// The state that all tasks of the transport share. tonic's tasks use it too, hence it is `Send`.
pub struct TransportShared {
    pub config: TransportConfig,
    pub incoming: mpsc::UnboundedSender<Incoming>,
    pub intake: Arc<dyn SnapshotIntake>,
    pub stop: watch::Receiver<bool>,
    streams: Arc<Semaphore>,
    /// The slots for call streams. Each stream may hold one message that is not yet charged to the budget.
    pub(in crate::transport) call_streams: Arc<Semaphore>,
    /// The member list for clients.
    pub(in crate::transport) members: watch::Sender<MembersWire>,
    pub backups: Arc<Semaphore>,
    pub log_cursors: LogCursors,
    /// The accepted stream of each peer and kind; dropping the sender ends that stream.
    accepted: Mutex<HashMap<Key, (u64, oneshot::Sender<()>)>>,
    numbers: AtomicU64,
    pub rejections: RejectionLog,
    /// Whether the rejection of a raftify-py caller has been logged.
    pub(in crate::transport) refused_raftify_py: AtomicBool,
    pokes: Mutex<HashMap<NodeId, Arc<Notify>>>,
    /// Look-ups of the peers' host names.
    pub names: HostNames,
    /// Per-sender locks, so that only one snapshot at a time is received from each sender.
    intakes: Mutex<HashMap<NodeId, Arc<tokio::sync::Mutex<()>>>>,
}

/// Creates a byte budget, capped at 4 GiB because semaphore permits are counted with `u32`.
fn bytes_budget(bytes: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(bytes.clamp(1, u32::MAX as usize).min(Semaphore::MAX_PERMITS)))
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
            backups: Arc::new(Semaphore::new(backup::MOST)),
            log_cursors: LogCursors::default(),
            accepted: Mutex::default(),
            numbers: AtomicU64::new(0),
            rejections: RejectionLog::default(),
            refused_raftify_py: AtomicBool::new(false),
            names: HostNames::default(),
            pokes: Mutex::default(),
            intakes: Mutex::default(),
            config,
            incoming,
            intake,
            stop,
        }
    }

    pub fn say(&self, level: slog::Level, message: String) {
        let _ = self.incoming.send(Incoming::Log { level, message });
    }

    /// Logs that a connection was rejected.
    pub fn turn_away(&self, from: std::net::SocketAddr, reason: String) {
        self.log_rejection("connection", from, reason);
    }

    pub(in crate::transport) fn log_rejection(&self, what: &str, from: std::net::SocketAddr, reason: String) {
        if let Some(line) = self.rejections.line(what, from, reason, std::time::Instant::now()) {
            self.say(slog::Level::Warning, line);
        }
    }

    pub(in crate::transport) fn report_task(&self, name: &'static str, outcome: TaskOutcome) {
        let _ = self.incoming.send(Incoming::Task { name, outcome });
    }

    pub(in crate::transport) fn report_expiry(&self) {
        let chain = self.config.tls.as_ref().map(|tls| tls.expiries()).unwrap_or_default();
        let expires = chain.iter().map(|one| one.expires).min();
        let renewal_due = chain.iter().map(|one| one.renewal_due).min();
        let _ = self.incoming.send(Incoming::CertificateExpiry { expires, renewal_due });
    }

    fn tell(&self, news: Option<News>) {
        match news {
            Some(Ok(message)) => {
                self.report_expiry();
                self.report_task("certificate_reload", TaskOutcome::Succeeded);
                self.say(slog::Level::Info, message);
            }
            Some(Err(message)) => {
                self.report_task("certificate_reload", TaskOutcome::Stuck(message.clone()));
                self.say(slog::Level::Error, message);
            }
            None => {}
        }
    }

    /// Returns what is needed to dial with TLS, if certificates are in use.
    pub async fn dialling(&self) -> Option<DialConfig> {
        let (dialling, news) = self.config.tls.as_ref()?.dialling().await;
        self.tell(news);
        Some(dialling)
    }

    /// Returns what is needed to accept connections with TLS, if certificates are in use.
    pub async fn taking(&self) -> Option<Arc<ServerConfig>> {
        let (config, news) = self.config.tls.as_ref()?.taking().await;
        self.tell(news);
        Some(config)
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

    pub fn poke(&self, peer: NodeId) -> Arc<Notify> {
        Arc::clone(lock(&self.pokes).entry(peer).or_default())
    }

    pub fn forget_poke(&self, peer: NodeId) {
        lock(&self.pokes).remove(&peer);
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
    fn new(shared: &Arc<TransportShared>, key: Key) -> Self {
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

pub(in crate::transport) type HttpAnswer = http::Response<Body>;

#[derive(Clone)]
pub struct RaftService {
    shared: Arc<TransportShared>,
}

impl RaftService {
    pub fn new(shared: Arc<TransportShared>) -> Self {
        RaftService { shared }
    }
}

impl Service<http::Request<Body>> for RaftService {
    type Response = HttpAnswer;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<HttpAnswer, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (shared, names) = (Arc::clone(&self.shared), Arc::clone(&self.shared));
        Box::pin(async move {
            let Some(Some(from)) = request.extensions().get::<Option<Accepted>>().cloned() else {
                return Ok(Status::internal("the connection has no caller; please report this").into_http());
            };
            let mut answer = match request.uri().path() {
                PEER => stream(shared, from, request, Method::Peer).await,
                SNAPSHOT => stream(shared, from, request, Method::Snapshot).await,
                CALL => call(shared, from, request).await,
                CALLS => calls(shared, from, request).await,
                BACKUP => stream(shared, from, request, Method::Backup).await,
                LOG => stream(shared, from, request, Method::Log).await,
                path => match path.strip_prefix(raftify_py::METHODS).map(str::to_owned) {
                    Some(method) => {
                        let answer = |gate: Gate, message| async move {
                            raftify_py::answer(&gate, &method, message).await.map(|bytes| vec![bytes])
                        };
                        unary(shared, from, request, (raftify_py::Bare, Framing::Bare), answer)
                            .await
                            .unwrap_or_else(Status::into_http)
                    }
                    None => Status::unimplemented("no such method").into_http(),
                },
            };
            // Lets the client avoid nodes of a different cluster.
            let cluster = Uid::from_bytes(&names.members.borrow().cluster);
            answer.headers_mut().insert(CLUSTER, NodeCluster::value(cluster));
            Ok(answer)
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Peer,
    Snapshot,
    Backup,
    Log,
}

async fn stream(
    shared: Arc<TransportShared>,
    from: Accepted,
    request: http::Request<Body>,
    method: Method,
) -> HttpAnswer {
    // A client is authorized on its stream, where older clients understand an error too.
    if matches!(method, Method::Backup | Method::Log) {
        if let Some(refusal) = refuse_spare(&shared, &from) {
            return refusal;
        }
    } else if let Err(denied) = from.caller.authorize(&shared, Action::Replicate) {
        return Status::permission_denied(denied.message).into_http();
    }
    let Ok(slot) = Arc::clone(&shared.streams).try_acquire_owned() else {
        return Status::resource_exhausted("this node has reached its limit of streams").into_http();
    };
    let open = Arc::new(AtomicBool::new(false));
    let limit = match method {
        Method::Peer => shared.config.max_frame,
        _ => SMALL,
    };
    let stream = MessageReader::new(LimitedBody::greeting(request.into_body(), Arc::clone(&open)), limit);
    let (answers, replies) = mpsc::channel(4);
    let Accepted { standing, caller, client } = from;
    let inbound = Inbound { shared, stream, answers, open, standing, caller };
    tokio::spawn(async move {
        inbound.run(method).await;
        drop(slot);
    });
    respond(client, Framing::Envelope, ReceiverStream::new(replies).map(|reply| reply.map(|message| vec![message])))
}

/// A stream that a peer has opened to this node.
pub struct Inbound {
    pub shared: Arc<TransportShared>,
    pub stream: MessageReader<LimitedBody>,
    pub answers: mpsc::Sender<Result<Bytes, Status>>,
    /// Lifts the limit on the bytes that the other side may send.
    pub open: Arc<AtomicBool>,
    standing: SpareSlot,
    pub caller: Arc<Caller>,
}

impl Inbound {
    async fn run(mut self, method: Method) {
        let mut stop = self.shared.stop.clone();
        let end = tokio::select! {
            end = async {
                match method {
                    Method::Backup => backup::serve(&mut self).await,
                    Method::Log => log_stream::serve(&mut self).await,
                    Method::Peer | Method::Snapshot => self.serve(method).await,
                }
            } => end,
            _ = stop.wait_for(|stop| *stop) => Err(Status::unavailable("the node is closing")),
        };
        if let Err(status) = end {
            let _ = self.answers.try_send(Err(status));
        }
    }

    async fn serve(&mut self, method: Method) -> Result<(), Status> {
        let hello = match timeout(self.shared.config.hello_timeout, self.stream.message()).await {
            Ok(Ok(Some(hello))) => hello,
            Ok(Ok(None)) => return Ok(()),
            Ok(Err(status)) => return Err(status),
            Err(_) => return Err(Status::deadline_exceeded("timed out waiting for the handshake")),
        };
        let hello = match method {
            Method::Peer => limits::decode::<Hello>(&hello)?,
            _ => snapshot::hello(&hello)?,
        };
        let kind = StreamKind::try_from(hello.kind).map_err(|_| Status::invalid_argument("unknown kind of stream"))?;
        if hello.node_id == 0 || (kind == StreamKind::Snapshot) != (method == Method::Snapshot) {
            return Err(Status::invalid_argument("invalid handshake"));
        }
        let peer = hello.node_id;
        let (answer, answered) = oneshot::channel();
        let closing = || Status::unavailable("the node is closing");
        self.shared.incoming.send(Incoming::Hello { hello, answer }).map_err(|_| closing())?;
        let welcome = tokio::select! {
            welcome = answered => welcome.map_err(|_| Status::unavailable("the node is not accepting handshakes now"))?,
            () = self.answers.closed() => return Ok(()),
        };
        let accepted = welcome.verdict == i32::from(Verdict::Accepted);
        let registration = accepted.then(|| Registration::new(&self.shared, (peer, kind)));
        self.say(match method {
            Method::Peer => welcome.encode_to_vec(),
            _ => snapshot::welcome(welcome),
        })?;
        let Some(registration) = registration else { return Ok(()) };
        self.open.store(true, Ordering::Relaxed);
        self.standing.keep();
        // Only peers that this node dials have an entry, so incoming handshakes cannot grow the map.
        if let Some(poke) = lock(&self.shared.pokes).get(&peer) {
            poke.notify_waiters();
        }
        match kind {
            StreamKind::Control => self.frames(peer, Lane::Control, registration).await,
            StreamKind::Bulk => self.frames(peer, Lane::Bulk, registration).await,
            StreamKind::Snapshot => snapshot::receive(self, peer, registration).await,
        }
    }

    /// Sends a message to the peer without waiting. Such messages are rare, so a peer that does not read them is
    /// disconnected.
    pub fn say(&self, message: Vec<u8>) -> Result<(), Status> {
        self.answers.try_send(Ok(message.into())).map_err(|_| Status::aborted("the client is not reading its replies"))
    }

    async fn frames(&mut self, from: NodeId, lane: Lane, mut registration: Registration) -> Result<(), Status> {
        let capacity = match lane {
            Lane::Control => CONTROL_BYTES,
            Lane::Bulk => self.shared.config.max_inflight_bytes,
        }
        .clamp(1, u32::MAX as usize);
        let budget = bytes_budget(capacity);
        loop {
            // Check `replaced` first: once the newer stream can deliver frames, this one must not.
            let message = tokio::select! {
                biased;
                _ = &mut registration.replaced => return Err(Status::aborted("a newer stream replaced it")),
                message = next_frame(&mut self.stream, lane, &self.shared.config.budget) => message?,
                () = self.answers.closed() => return Ok(()),
            };
            let Some((message, charge)) = message else { return Ok(()) };
            let items = limits::decode_frame(&message)?;
            let bytes = message.len();
            let cost = bytes.saturating_add(PER_FRAME).saturating_add(items.len().saturating_mul(PER_ITEM));
            drop(message);
            // A frame that is larger than the whole budget passes alone.
            let cost = u32::try_from(cost.min(capacity)).unwrap_or(u32::MAX);
            let permit = tokio::select! {
                biased;
                _ = &mut registration.replaced => return Err(Status::aborted("a newer stream replaced it")),
                permit = Arc::clone(&budget).acquire_many_owned(cost) => permit,
            };
            let permit = Permit { _lane: permit.map_err(|_| Status::unavailable("closing"))?, charge };
            let frame = Incoming::Frame { from, lane, items, bytes, permit };
            self.shared.incoming.send(frame).map_err(|_| Status::unavailable("the node is closing"))?;
        }
    }
}

/// Reads a frame, once the budget has room for it. Returns `None` at the end of the stream.
async fn next_frame(
    stream: &mut MessageReader<LimitedBody>,
    lane: Lane,
    budget: &Budget,
) -> Result<Option<(Bytes, Option<FrameCharge>)>, Status> {
    let Some(length) = stream.next_length().await? else { return Ok(None) };
    let charge = match lane {
        Lane::Control => None,
        Lane::Bulk => Some(poll_fn(|cx| budget.poll_frame(length, cx.waker())).await),
    };
    Ok(stream.message().await?.map(|message| (message, charge)))
}

/// Rejects a client's call if its connection holds a spare slot, which is reserved for members.
pub(in crate::transport) fn refuse_spare(shared: &TransportShared, from: &Accepted) -> Option<HttpAnswer> {
    let (from, why) = from.standing.refusal()?;
    shared.turn_away(from, why.clone());
    Some(refuse(ErrorCode::ConnectionFailed, &why).into_http())
}

async fn call(shared: Arc<TransportShared>, from: Accepted, request: http::Request<Body>) -> HttpAnswer {
    let answer = |gate: Gate, message| async move {
        let answer = answer(&gate, message).await;
        let EncodedAnswer { head, tail } = EncodedAnswer::new(&gate.account, answer);
        Ok(vec![head.into(), tail])
    };
    unary(shared, from, request, (Open, Framing::Envelope), answer).await.unwrap_or_else(Status::into_http)
}

/// Serves a call that has its own HTTP/2 stream. `answer` maps the request message to the pieces of the response.
async fn unary<D, F, A>(
    shared: Arc<TransportShared>,
    from: Accepted,
    request: http::Request<Body>,
    (decoder, framing): (D, Framing),
    answer: F,
) -> Result<HttpAnswer, Status>
where
    D: Decoder<Item = Bytes, Error = Status> + Send + 'static,
    F: FnOnce(Gate, Bytes) -> A + Send + 'static,
    A: Future<Output = Result<Vec<Bytes>, Status>> + Send + 'static,
{
    if let Some(refused) = refuse_spare(&shared, &from) {
        return Ok(refused);
    }
    let Accepted { caller, client, .. } = from;
    // The call's fixed cost is held until the reply has been sent, and the size of its body until the reply is ready.
    let call_permit = client.unary_calls.take(PER_CALL).map_err(|error| refuse(error.code, &error.message))?;
    let body_permit = Arc::new(OnceLock::new());
    let limit = shared.config.max_call.saturating_add(OVERHEAD);
    let share = Arc::clone(&client.unary_calls);
    let body = LimitedBody::call(request.into_body(), limit, share, Arc::clone(&body_permit), CALL_ARRIVES);
    let mut messages = Streaming::new_request(decoder, body, None, Some(limit));
    let message = messages.message().await?.ok_or_else(|| Status::internal("the call has no message"))?;
    messages.trailers().await?;
    drop(messages);
    let pieces = answer(Gate { shared, caller, account: client.replies.clone() }, message).await?;
    drop(body_permit);
    let reply = tokio_stream::once(pieces).map(move |pieces| {
        let _held = &call_permit;
        Ok(pieces)
    });
    Ok(respond(client, framing, reply))
}

async fn answer(gate: &Gate, message: Bytes) -> Result<Reply> {
    let (request, timeout) = decode_unary_call(message)?;
    gate.ask(request, timeout).await
}
