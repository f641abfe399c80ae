//! The remote client, for processes that are not cluster members. It finds and follows the leader, enforces
//! deadlines, and retries requests that were definitely not executed. In a session, a command is retried as often
//! as necessary and is still applied at most once.
//!
//! This module tracks each request from acceptance to completion, and decides what a failure means for the caller.
//! Most requests are answered quickly, and [`fast_path`] tracks those together; every other request gets its own task.
//! [`cluster`], [`attempts`] and [`search`] choose which node to contact and when to retry, and [`silence`] decides
//! when to stop waiting for a reply. [`pacer`] limits the bytes in flight. The network protocol is in `transport`.
//!
//! Invariants (S15, three outcomes):
//!
//! - Outside a session, a request is retried only if the previous attempt was definitely not executed.
//! - Every request completes by its deadline, or on `close`.
//! - Each accepted request completes exactly once, and never inside `submit`.

mod attempts;
mod backup;
mod cluster;
mod fast_path;
mod log_stream;
mod main_task;
mod pacer;
mod paused_nodes;
mod repeat;
mod search;
mod session;
mod session_window;
mod shortcut;
mod silence;
mod unjoined;

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use tokio::sync::{mpsc, oneshot, watch, Notify};
use tokio::time::{sleep, Instant};

use attempts::{attempts, ClientCall, Progress, BACKOFF_MAX, BACKOFF_MIN};
use backup::Transfer;
use cluster::Cluster;
use fast_path::{FirstSending, Unfinished};
use main_task::MainTask;
use repeat::Repeater;
use session::Session;
use session_window::{CommandSlot, WINDOW};

pub use repeat::{Repeat, Repetition, Schedule};

use crate::address;
use crate::error::{Committed, Error, ErrorCode, Result};
use crate::node::LogRecord;
use crate::request::{Completion, InSession, Reply, Request, Timeout, Token};
use crate::sys::paths;
use crate::sys::runtime::Runtime;
use crate::transport::connect::{connect, DialTimeouts};
use crate::transport::host_names::HostNames;
use crate::transport::peer::dial::jitter;
use crate::transport::rpc::client::{ask, changes_nothing, Sent};
use crate::transport::rpc::home_cluster::ClientLink;
use crate::transport::tls::{DialConfig, Tls};
use crate::transport::{TlsFiles, Unreachable};

/// The maximum number of pending requests per client. Further requests fail with `Overloaded`.
const MAX_PENDING: usize = 100_000;
/// The maximum total size of the commands in pending requests.
const MAX_PENDING_BYTES: usize = 256 << 20;
/// The maximum time reserved for a reply to reach the client when the node sends it at its deadline.
const FOR_THE_ANSWER: Duration = Duration::from_millis(100);
const PATIENCE: DialTimeouts = DialTimeouts { connect: Duration::from_secs(2), keepalive: Duration::from_secs(5) };
/// Lower bounds for the default timeouts of a membership change and of a snapshot.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(30);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// The options of a client.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The certificates, if the nodes use TLS. They are read (blocking) when the client is created, and reloaded
    /// when they change.
    pub tls: TlsFiles,
    /// The timeout for requests that do not specify one.
    pub default_timeout: Duration,
    /// Whether all commands go through a session, as those of [`Client::propose_once`] do.
    pub session: bool,
}

/// Receives the completions of a client. Called on the runtime's thread; must not block.
pub trait ClientSink: Send + Sync + 'static {
    /// Receives all requests that have completed since the previous call.
    fn completions(&self, batch: Vec<Completion>);
    /// Receives a log record that is not tied to a single request.
    fn log(&self, record: LogRecord);
    /// The last call, after the last completion.
    fn closed(&self);
}

enum Input {
    Ask {
        token: Token,
        request: Request,
        timeout: Timeout,
    },
    Proposals {
        proposals: Vec<(Token, Bytes)>,
        /// Whether each command is applied at most once, even if it is retried.
        once: bool,
        timeout: Timeout,
    },
    /// Cancels a request whose caller has stopped waiting.
    Withdraw(Token),
    Transfer(Token, Transfer, Timeout),
    Repeat(Repeater),
}

/// The number of requests that were accepted and have not completed, and the bytes of their
/// commands.
#[derive(Default)]
struct Pending {
    count: AtomicUsize,
    bytes: AtomicUsize,
}

/// A thread-safe handle to a client. The client shuts down on `close`, or when its last handle is dropped. Close it
/// before shutting down its runtime, which would drop pending requests without completing them.
#[derive(Clone)]
pub struct Client {
    inputs: mpsc::UnboundedSender<Input>,
    /// The close signal. It bypasses `inputs` so that it does not queue behind earlier requests.
    closing: Arc<Notify>,
    pending: Arc<Pending>,
}

impl Client {
    /// Creates a client. It connects on the first request, so no node has to be reachable yet. `addrs` lists the
    /// addresses (host:port) of any nodes in the cluster. They are tried in turn until one knows the leader.
    ///
    /// Errors: `InvalidConfig` if the list is empty or contains an invalid address; `Tls` if the certificate files
    /// cannot be used; `Closed` if the runtime is closed.
    pub fn new(
        runtime: &Runtime,
        addrs: Vec<String>,
        options: &ClientOptions,
        sink: Arc<dyn ClientSink>,
    ) -> Result<Client> {
        if addrs.is_empty() {
            return Err(Error::config("addrs", "the list is empty; specify at least one node of the cluster"));
        }
        for addr in &addrs {
            address::dialable("addrs", addr, false)?;
        }
        let (tell, answers) = mpsc::unbounded_channel();
        let cluster = Cluster::new(addrs, Tls::of_client(&options.tls)?, ClientLink::new(tell));
        let context = RequestContext {
            cluster: Arc::new(cluster),
            default_timeout: options.default_timeout,
            session: Arc::default(),
            always_once: options.session,
        };
        let (inputs, inbox) = mpsc::unbounded_channel();
        let client = Client { inputs, closing: Arc::default(), pending: Arc::default() };
        let main_task = MainTask::new(context, Arc::clone(&client.pending), sink);
        runtime.spawn(main_task.run(inbox, answers, Arc::clone(&client.closing)))?;
        Ok(client)
    }

    /// Accepts a request. Exactly one completion with this token follows, unless this returns an
    /// error: `Overloaded` or `Closed`.
    pub fn submit(&self, token: Token, request: Request, timeout: Timeout) -> Result<()> {
        let bytes = request.command_bytes();
        self.accept(1, bytes, Input::Ask { token, request, timeout })
    }

    /// Accepts all of these proposals, to be sent in this order, or none of them.
    pub fn propose_many(&self, proposals: Vec<(Token, Bytes)>, timeout: Timeout) -> Result<()> {
        self.propose(proposals, false, timeout)
    }

    /// Like [`Self::propose_many`], but sends the proposals through the client's session, so that each is applied
    /// at most once even if it is retried.
    pub fn propose_once(&self, proposals: Vec<(Token, Bytes)>, timeout: Timeout) -> Result<()> {
        self.propose(proposals, true, timeout)
    }

    fn propose(&self, proposals: Vec<(Token, Bytes)>, once: bool, timeout: Timeout) -> Result<()> {
        if proposals.len() > MAX_PENDING {
            return Err(Error::not_done(
                ErrorCode::InvalidArgument,
                format!(
                    "{} proposals in one call; a client accepts {MAX_PENDING} at a time, so split them",
                    proposals.len()
                ),
            ));
        }
        let bytes = proposals.iter().map(|(_, data)| data.len()).fold(0, usize::saturating_add);
        self.accept(proposals.len(), bytes, Input::Proposals { proposals, once, timeout })
    }

    fn accept(&self, requests: usize, bytes: usize, input: Input) -> Result<()> {
        let count = self.pending.count.fetch_add(requests, Ordering::Relaxed);
        let held = self.pending.bytes.fetch_add(bytes, Ordering::Relaxed);
        let refuse = |error| {
            self.pending.release(requests, bytes);
            Err(error)
        };
        let full = count.saturating_add(requests) > MAX_PENDING
            || (count > 0 && held.saturating_add(bytes) > MAX_PENDING_BYTES);
        if full {
            return refuse(Error::not_done(
                ErrorCode::Overloaded,
                format!("this client already has {count} pending requests with {held} bytes; try again later"),
            ));
        }
        match self.inputs.send(input) {
            Ok(()) => Ok(()),
            Err(_) => refuse(Error::not_done(ErrorCode::Closed, "the client is closed")),
        }
    }

    /// Writes a backup of the cluster to a new file, and completes when the file is finished. The backup includes
    /// everything acknowledged before this call. It is a snapshot from the first node that provides one, and
    /// `Reply::Snapshot` holds the local path. Only an explicit timeout applies; without one, the backup fails when
    /// the transfer stalls.
    ///
    /// The completion can fail with `WrongDirectory` (the path already exists), `DiskFull`, `Storage`, or an error
    /// from a node. A failed backup leaves no partial file.
    pub fn backup(&self, token: Token, path: PathBuf, timeout: Timeout) -> Result<()> {
        self.transfer(token, Transfer::Backup { path: paths::absolute(&path), given: path }, timeout)
    }

    /// Reads the committed entries from `first_index` on, or with 0, from the end of the log. The data of
    /// `Reply::Applied` is one [chunk](crate::log::chunk), which is empty if nothing is new. Timeouts are as for a backup.
    ///
    /// The completion fails with `HistoryLost` if no reachable member still has that entry.
    pub fn read_log(&self, token: Token, first_index: u64, timeout: Timeout) -> Result<()> {
        self.transfer(token, Transfer::Log { first_index }, timeout)
    }

    fn transfer(&self, token: Token, transfer: Transfer, timeout: Timeout) -> Result<()> {
        self.pending.count.fetch_add(1, Ordering::Relaxed);
        self.inputs.send(Input::Transfer(token, transfer, timeout)).map_err(|_| {
            self.pending.release(1, 0);
            Error::not_done(ErrorCode::Closed, "the client is closed")
        })
    }

    /// Proposes an idempotent command at intervals, until the returned handle is dropped. There is no completion.
    ///
    /// Errors: `Closed`.
    pub fn repeat(&self, command: Bytes, schedule: Schedule) -> Result<Repeat> {
        let (repeater, repeat) = Repeater::new(command, schedule);
        let sent = self.inputs.send(Input::Repeat(repeater));
        sent.map(|()| repeat).map_err(|_| Error::not_done(ErrorCode::Closed, "the client is closed"))
    }

    /// Cancels an accepted request. It is not retried, and completes with `Closed` unless it already has a reply.
    /// In a session, the command can no longer be applied once any command submitted after this call has been
    /// applied.
    pub fn withdraw(&self, token: Token) {
        let _ = self.inputs.send(Input::Withdraw(token));
    }

    /// Completes all pending requests with `Closed`, then calls the sink's `closed`. Returns immediately, and is
    /// idempotent.
    pub fn close(&self) {
        self.closing.notify_one();
    }
}

impl Pending {
    fn release(&self, requests: usize, bytes: usize) {
        self.count.fetch_sub(requests, Ordering::Relaxed);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// Sends a request to one node, without retrying or following redirects to the leader. Used to join a cluster and
/// to inspect a single node. Runs on the runtime.
///
/// Errors: the error that the node returned; or `ConnectionFailed` or `Timeout`, with `Committed::No` if the
/// request was never sent.
pub async fn call(addr: &str, tls: Option<&Arc<Tls>>, request: Request, timeout: Duration) -> Result<Reply> {
    address::dialable("addr", addr, false)?;
    let sent = Sent::default();
    let deadline = Instant::now() + timeout;
    let asked = async {
        let channel =
            connect(addr, &HostNames::default(), PATIENCE, dialling(tls).await).await.map_err(unreachable_node)?;
        ask(addr, channel, &request, Some(for_the_node(deadline)), &sent).await
    };
    match tokio::time::timeout_at(deadline, asked).await {
        Ok(result) => result,
        Err(_) => {
            let doubt = sent.get() && !changes_nothing(&request);
            Err(timed_out(timeout, if doubt { Committed::Unknown } else { Committed::No }))
        }
    }
}

/// Requests membership from each address in turn until it is granted, which this node's own log will then reflect.
/// Returns an error if retrying cannot succeed.
pub async fn ask_to_join(addrs: &[String], tls: Option<&Arc<Tls>>, request: Request) -> Result<()> {
    // Counts consecutive nodes that cannot grant membership: they rejected our certificate, presented an invalid
    // one, or have been removed from the cluster.
    let mut useless = 0usize;
    for addr in addrs.iter().cycle() {
        // The request is idempotent: if membership was already granted, it succeeds immediately.
        let Err(error) = call(addr, tls, request.clone(), Duration::from_secs(10)).await else { return Ok(()) };
        let none_to_ask = error.code == ErrorCode::Tls || was_removed(&error);
        useless = if none_to_ask { useless.saturating_add(1) } else { 0 };
        // Whether the rejection is final. A change that was made and then superseded by another is retried.
        let refused = match error.code {
            // A transient rejection may come from another member that is restarting.
            ErrorCode::Membership => error.committed == Committed::No && error.lasting,
            ErrorCode::WrongDirectory => error.committed == Committed::No,
            _ => false,
        };
        if refused || useless >= addrs.len() {
            return Err(error);
        }
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Whether the node is no longer in the client's cluster: it was removed, or belongs to another cluster.
fn has_left(error: &Error) -> bool {
    was_removed(error) || (error.code == ErrorCode::ClusterMismatch && error.committed == Committed::No)
}

/// Whether the responding node has itself been removed from the cluster, in which case other nodes can still be
/// tried. A *request* that is rejected because its id was removed has the code `Membership` instead.
fn was_removed(error: &Error) -> bool {
    error.code == ErrorCode::Removed && error.committed == Committed::No
}

async fn dialling(tls: Option<&Arc<Tls>>) -> Option<DialConfig> {
    Some(tls?.dialling().await.0)
}

fn unreachable_node(why: Unreachable) -> Error {
    match why.code {
        ErrorCode::ClusterMismatch => Error::not_done(why.code, why.reason),
        code => Error::not_done(code, format!("cannot connect: {}", why.reason)),
    }
}

fn timed_out(after: Duration, committed: Committed) -> Error {
    let more = match committed {
        Committed::Unknown => "; it may still be applied",
        Committed::Yes => "; it was applied",
        Committed::No => "",
    };
    Error::new(ErrorCode::Timeout, committed, format!("no reply within {after:?}{more}"))
}

/// Returns the timeout to send to the node, slightly less than the time remaining. The node's own timeout error,
/// which is more informative than the client's, then arrives in time.
fn for_the_node(deadline: Instant) -> Duration {
    let left = deadline.saturating_duration_since(Instant::now());
    left.saturating_sub((left / 10).min(FOR_THE_ANSWER))
}

/// The state that all requests of one client share.
#[derive(Clone)]
struct RequestContext {
    cluster: Arc<Cluster>,
    default_timeout: Duration,
    session: Arc<Session>,
    /// Whether every command goes through the session.
    always_once: bool,
}

/// Builds the request for a command in the client's session. The sequence number is assigned when it is sent.
fn command_once(data: Bytes) -> Request {
    Request::ProposeInSession(InSession::default(), data)
}

fn timeout_of(request: &Request, timeout: Timeout, default: Duration) -> Option<Duration> {
    match timeout {
        Timeout::None => None,
        Timeout::After(timeout) => Some(timeout),
        Timeout::Default => Some(match request {
            Request::Snapshot => default.max(SNAPSHOT_TIMEOUT),
            Request::Join { .. }
            | Request::ChangeMembers(_)
            | Request::Leave
            | Request::TransferLeader(_)
            | Request::Admin(_) => default.max(MEMBERSHIP_TIMEOUT),
            _ => default,
        }),
    }
}

/// Drives one request from acceptance to completion.
async fn see_through(
    context: &RequestContext,
    mut unfinished: Unfinished,
    closing: &mut watch::Receiver<bool>,
    withdrawn: oneshot::Receiver<()>,
) -> Result<Reply> {
    let mut slot = unfinished.first.as_mut().and_then(|first| first.slot.take());
    let result = outcome_of(context, unfinished, &mut slot, closing, withdrawn).await;
    if let (Some(slot), Err(Error { committed: Committed::Unknown, .. })) = (slot, &result) {
        slot.abandon();
    }
    result
}

/// Retries a request until it gets a final reply, times out, or is cancelled. `slot` holds the sequence number of a
/// session command.
async fn outcome_of(
    context: &RequestContext,
    unfinished: Unfinished,
    slot: &mut Option<CommandSlot>,
    closing: &mut watch::Receiver<bool>,
    withdrawn: oneshot::Receiver<()>,
) -> Result<Reply> {
    let Unfinished { token, request, timeout, accepted, first } = unfinished;
    let request = &request;
    // A deadline too far away to be represented counts as none.
    let deadline = timeout.and_then(|t| accepted.checked_add(t));
    let progress = Progress::default();
    let over = async {
        match deadline {
            Some(deadline) => tokio::time::sleep_until(deadline).await,
            None => std::future::pending().await,
        }
    };
    let answered = async {
        match request {
            Request::ProposeInSession(_, data) => {
                in_session(context, token, slot, data, deadline, &progress, first).await
            }
            Request::ReserveId { .. } => {
                attempts(&context.cluster, &ClientCall::Harmless(request), deadline, &progress, first).await
            }
            _ => attempts(&context.cluster, &ClientCall::CountsEachTime(request), deadline, &progress, first).await,
        }
    };
    let ended_by = tokio::select! {
        biased;
        result = answered => return result,
        () = over => None,
        _ = closing.wait_for(|closing| *closing) => Some("the client was closed"),
        Ok(()) = withdrawn => Some("the request was withdrawn"),
    };
    let committed = if changes_nothing(request) { Committed::No } else { progress.committed() };
    if let Some(why) = ended_by {
        let text = match committed {
            Committed::Unknown => format!("{why}; it may still be applied"),
            Committed::No => format!("{why} before it was applied"),
            Committed::Yes => format!("{why}; it was applied"),
        };
        return Err(Error::new(ErrorCode::Closed, committed, text));
    }
    // A healthy node replies before the deadline it was given. This one did not, so send later requests elsewhere.
    if let Some(addr) = progress.silent() {
        context.cluster.avoid(&addr);
    } else if let Some(addr) = progress.connecting() {
        context.cluster.leave(&addr);
    }
    let after = timeout.unwrap_or_default();
    match request {
        Request::ProposeInSession(..) if !progress.has_begun() => {
            Err(never_sent(&context.cluster, &context.session, after))
        }
        _ => Err(overdue(&context.cluster, &progress, committed, request, after)),
    }
}

/// Retries a session command until its outcome is known. If the session has expired, the command is retried in a
/// new one, unless it may have been applied in the old one.
async fn in_session(
    RequestContext { cluster, session, .. }: &RequestContext,
    token: Token,
    held: &mut Option<CommandSlot>,
    data: &Bytes,
    deadline: Option<Instant>,
    progress: &Progress,
    mut first: Option<FirstSending>,
) -> Result<Reply> {
    let mut backoff = BACKOFF_MIN;
    loop {
        let slot = match held {
            Some(slot) => slot,
            None => held.insert(session.take(cluster, token).await?),
        };
        let call = ClientCall::InSession(slot, data);
        let result = attempts(cluster, &call, deadline, progress, first.take()).await;
        match result {
            Err(error) if error.code == ErrorCode::SessionExpired && error.committed == Committed::No => {
                session.expired(slot);
            }
            result => return result,
        }
        // Back off. With more clients than the cluster keeps sessions for, they would otherwise evict each other's
        // sessions in a tight loop.
        *held = None;
        sleep(jitter(backoff)).await;
        backoff = backoff.saturating_mul(2).min(BACKOFF_MAX);
    }
}

/// Builds the error for a command that timed out before it was sent, because no session was open yet or no sequence
/// number was available.
fn never_sent(cluster: &Cluster, session: &Session, after: Duration) -> Error {
    let Some(opening) = session.opening() else {
        let why = match session.holds_back() {
            true => "it must follow a cancelled or timed-out command, and older commands have no reply yet".to_owned(),
            false => format!("the session's window of {WINDOW} commands is full, because the oldest has no reply yet"),
        };
        return Error::not_done(ErrorCode::Timeout, format!("not sent within {after:?}: {why}"));
    };
    let error = overdue(cluster, &opening.progress, Committed::No, &Request::OpenSession, after);
    Error { message: format!("cannot open a session for this client: {}", error.message), ..error }
}

/// Returns the error of a request whose deadline has passed.
fn overdue(cluster: &Cluster, progress: &Progress, committed: Committed, request: &Request, after: Duration) -> Error {
    let last = progress.last();
    if progress.earlier() != Committed::No {
        // Only possible in a session: every attempt so far has failed without revealing the outcome.
        let error = timed_out(after, committed);
        return match last {
            Some(last) => Error { message: format!("{}; the last attempt: {last}", error.message), ..error },
            None => error,
        };
    }
    // Opening a session has no deadline of its own, so a retry of it can be in flight at any time.
    let awaits_reply = progress.is_sent() && *request != Request::OpenSession;
    use ErrorCode::{ClusterMismatch, ConnectionFailed, NoLeader, NotLeader};
    match last {
        // A node returned a specific error, which is more informative than a timeout.
        Some(last)
            if !awaits_reply && !matches!(last.code, ConnectionFailed | ClusterMismatch | NotLeader | NoLeader) =>
        {
            last
        }
        _ if progress.is_sent() => timed_out(after, committed),
        // Any node can answer a status request, so a missing leader is not the cause.
        Some(last) if *request == Request::Status => Error::not_done(
            ErrorCode::ConnectionFailed,
            format!("no node responded within {after:?} at {}: {}", cluster.addrs.join(", "), last.message),
        ),
        Some(last) if request.is_stale_query() => Error::not_done(
            ErrorCode::NoLeader,
            format!(
                "no member served the stale read within {after:?} at {}: {}",
                cluster.addrs.join(", "),
                last.message
            ),
        ),
        Some(last) => Error::not_done(
            ErrorCode::NoLeader,
            format!("no leader found within {after:?} at {}: {}", cluster.addrs.join(", "), last.message),
        )
        .with_leader(last.leader),
        None => Error::not_done(
            ErrorCode::NoLeader,
            format!("no node was reachable within {after:?} at {}", cluster.addrs.join(", ")),
        ),
    }
}

#[cfg(test)]
#[path = "client_tests.rs"]
mod tests;

#[cfg(test)]
#[path = "client/members_tests.rs"]
mod members_tests;

#[cfg(test)]
#[path = "client/other_cluster_tests.rs"]
mod other_cluster_tests;

#[cfg(test)]
#[path = "client/session_tests.rs"]
mod session_tests;

#[cfg(test)]
#[path = "client/silence_tests.rs"]
mod silence_tests;
