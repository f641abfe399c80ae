//! The remote client, for programs that are not members of the cluster. It finds the leader and
//! follows it, keeps deadlines, and sends a request again if it was certainly not carried out. With
//! a session a command is sent as often as necessary and still counts once.
//!
//! Lives here: a client's requests from their acceptance to their end, and what a failure means for
//! the caller. Most requests are answered at once, and [`direct`] looks after all of those together;
//! any other has a task of its own. The choice of the node to ask, and of the time to ask again, is
//! made in [`cluster`], [`attempts`] and [`search`]. The network protocol is in `transport`.
//!
//! Invariants (S15, three outcomes):
//!
//! - Outside a session a request is sent a second time only if the first sending was certainly not
//!   carried out.
//! - Every request ends by its deadline, or at `close`.
//! - Each accepted request completes exactly once, and never within `submit`.

mod attempts;
mod backup;
mod cluster;
mod direct;
mod running;
mod search;
mod session;
mod session_window;
mod shortcut;

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use tokio::sync::{mpsc, oneshot, watch, Notify};
use tokio::time::{sleep, Instant};

use attempts::{attempts, ClientCall, Progress, BACKOFF_MAX, BACKOFF_MIN};
use cluster::Cluster;
use direct::{FirstSending, Unfinished};
use running::Running;
use session::Session;
use session_window::{CommandSlot, WINDOW};

use crate::address;
use crate::error::{Committed, Error, ErrorCode, Result};
use crate::node::LogRecord;
use crate::request::{Completion, InSession, Reply, Request, Timeout, Token};
use crate::sys::runtime::Runtime;
use crate::transport::connect::{connect, Patience};
use crate::transport::dial::jitter;
use crate::transport::home_cluster::ClientLink;
use crate::transport::host_names::HostNames;
use crate::transport::rpc_client::{ask, changes_nothing, Sent};
use crate::transport::tls::{Dialling, Tls};
use crate::transport::{TlsFiles, Unreachable};

/// The most requests that may wait in one client. Beyond it a request fails with `Overloaded`.
const MAX_PENDING: usize = 100_000;
/// The most bytes that the commands of the waiting requests may hold.
const MAX_PENDING_BYTES: usize = 256 << 20;
/// The most time that is left for the way of an answer which the node gives at its deadline.
const FOR_THE_ANSWER: Duration = Duration::from_millis(100);
const PATIENCE: Patience = Patience { connect: Duration::from_secs(2), keepalive: Duration::from_secs(5) };
/// The least default timeout of a membership change, and of a snapshot.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(30);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// The options of a client.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The certificates, if the nodes use TLS. They are read when the client is made, which blocks,
    /// and again when they change.
    pub tls: TlsFiles,
    /// The timeout of requests that name none.
    pub default_timeout: Duration,
    /// Whether all commands go through a session, as those of [`Client::propose_once`] do.
    pub session: bool,
}

/// Receives the completions of a client. Called on the runtime's thread; must not block.
pub trait ClientSink: Send + Sync + 'static {
    /// Receives all requests that have completed since the previous call.
    fn completions(&self, batch: Vec<Completion>);
    /// Receives a line for the log, which is about no single request.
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
        /// Whether each counts once however often it is sent.
        once: bool,
        timeout: Timeout,
    },
    /// Gives up this request: its caller no longer waits for it.
    Withdraw(Token),
    /// Writes a backup to this file.
    Backup(Token, PathBuf, Timeout),
}

/// The number of requests that were accepted and have not completed, and the bytes of their
/// commands.
#[derive(Default)]
struct Pending {
    count: AtomicUsize,
    bytes: AtomicUsize,
}

/// A handle to a client, which any thread may use. The client ends with `close` or when its last
/// handle is dropped. Close it before its runtime is shut down: the shutdown drops pending requests
/// without completing them.
#[derive(Clone)]
pub struct Client {
    inputs: mpsc::UnboundedSender<Input>,
    /// The signal to close. It is no input, because it would then wait behind all requests accepted
    /// before it.
    closing: Arc<Notify>,
    pending: Arc<Pending>,
}

impl Client {
    /// Makes a client. It connects only when it has a request, so no node need be reachable yet.
    /// `addrs` holds the addresses (host:port) of any nodes of the cluster. They are asked in turn
    /// until one knows the leader.
    ///
    /// Errors: `InvalidConfig` if the list is empty or holds something that is no address; `Tls` if
    /// the certificate files cannot be used; `Closed` if the runtime is closed.
    pub fn new(
        runtime: &Runtime,
        addrs: Vec<String>,
        options: &ClientOptions,
        sink: Arc<dyn ClientSink>,
    ) -> Result<Client> {
        if addrs.is_empty() {
            return Err(Error::config("addrs", "the list is empty; name at least one node of the cluster"));
        }
        for addr in &addrs {
            address::dialable("addrs", addr, false)?;
        }
        let (tell, answers) = mpsc::unbounded_channel();
        let cluster = Cluster::new(addrs, Tls::of_client(&options.tls)?, ClientLink::new(tell));
        let asking = Asking {
            cluster: Arc::new(cluster),
            default_timeout: options.default_timeout,
            session: Arc::default(),
            always_once: options.session,
        };
        let (inputs, inbox) = mpsc::unbounded_channel();
        let client = Client { inputs, closing: Arc::default(), pending: Arc::default() };
        let running = Running::new(asking, Arc::clone(&client.pending), sink);
        runtime.spawn(running.run(inbox, answers, Arc::clone(&client.closing)))?;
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

    /// Accepts proposals as [`Self::propose_many`] does. They go through the client's session, which
    /// makes each count once however often it is sent.
    pub fn propose_once(&self, proposals: Vec<(Token, Bytes)>, timeout: Timeout) -> Result<()> {
        self.propose(proposals, true, timeout)
    }

    fn propose(&self, proposals: Vec<(Token, Bytes)>, once: bool, timeout: Timeout) -> Result<()> {
        if proposals.len() > MAX_PENDING {
            return Err(Error::not_done(
                ErrorCode::InvalidArgument,
                format!(
                    "{} proposals in one call; a client takes {MAX_PENDING} at a time: split them",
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
                format!("{count} requests of {held} bytes wait in this client already; try again later"),
            ));
        }
        match self.inputs.send(input) {
            Ok(()) => Ok(()),
            Err(_) => refuse(Error::not_done(ErrorCode::Closed, "the client is closed")),
        }
    }

    /// Writes a backup of the cluster to a new file, and completes once it is whole. The backup has
    /// everything that was acknowledged before this call. It is a snapshot of the first node that
    /// gives one, and `Reply::Snapshot` names its file here. A timeout counts only if it is named:
    /// otherwise this ends when nothing moves any more.
    ///
    /// Errors of the completion: `WrongDirectory` (the name is taken), `DiskFull`, `Storage`, and
    /// those of the nodes. Nothing is left of the file then.
    pub fn backup(&self, token: Token, path: PathBuf, timeout: Timeout) -> Result<()> {
        self.pending.count.fetch_add(1, Ordering::Relaxed);
        self.inputs.send(Input::Backup(token, path, timeout)).map_err(|_| {
            self.pending.release(1, 0);
            Error::not_done(ErrorCode::Closed, "the client is closed")
        })
    }

    /// Gives up an accepted request. It is not sent again, and completes with `Closed` unless it
    /// already has an answer. In a session the command can no longer be applied once a command
    /// that was submitted after this call has been.
    pub fn withdraw(&self, token: Token) {
        let _ = self.inputs.send(Input::Withdraw(token));
    }

    /// Completes all pending requests with `Closed`, then calls the sink's `closed`. Returns at
    /// once. May be called again.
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

/// Sends a request to one node, once, without following it to the leader. A node that joins a
/// cluster uses this, and so does a look at a single node. Runs on the runtime.
///
/// Errors: the node's own answer; or `ConnectionFailed` or `Timeout`, with `Committed::No` if the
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

/// Asks one address after the other for membership until it is granted; then this node's own log
/// says so too. Returns an error if asking again would be in vain.
pub async fn ask_to_join(addrs: &[String], tls: Option<&Arc<Tls>>, request: Request) -> Result<()> {
    // The number of addresses in a row that cannot grant it: they rejected our certificate, showed
    // one that is not valid here, or were removed from the cluster themselves.
    let mut useless = 0usize;
    for addr in addrs.iter().cycle() {
        // The request is idempotent: if the membership was granted already, the answer comes at
        // once.
        let Err(error) = call(addr, tls, request.clone(), Duration::from_secs(10)).await else { return Ok(()) };
        let none_to_ask = error.code == ErrorCode::Tls || was_removed(&error);
        useless = if none_to_ask { useless.saturating_add(1) } else { 0 };
        // Whether the refusal is final. A change that was made and then overtaken by another is
        // asked for again.
        let refused = match error.code {
            // A refusal that does not last may come from another member that is just starting
            // again.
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

/// Whether the node has nothing to do with the client's cluster any more: it was removed, or belongs to
/// another one.
fn has_left(error: &Error) -> bool {
    was_removed(error) || (error.code == ErrorCode::ClusterMismatch && error.committed == Committed::No)
}

/// Whether the node that answered was itself removed from the cluster. A refusal of the *request*
/// because its id was removed has the code `Membership` instead. The other nodes can still be
/// asked.
fn was_removed(error: &Error) -> bool {
    error.code == ErrorCode::Removed && error.committed == Committed::No
}

async fn dialling(tls: Option<&Arc<Tls>>) -> Option<Dialling> {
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
        Committed::Unknown => "; it may still be carried out",
        Committed::Yes => "; it was carried out",
        Committed::No => "",
    };
    Error::new(ErrorCode::Timeout, committed, format!("no answer within {after:?}{more}"))
}

/// Returns the timeout to send to the node, a little less than is left. So the node's own answer at
/// its deadline arrives in time, which says more than the client's timeout.
fn for_the_node(deadline: Instant) -> Duration {
    let left = deadline.saturating_duration_since(Instant::now());
    left.saturating_sub((left / 10).min(FOR_THE_ANSWER))
}

/// The state that all requests of one client share.
#[derive(Clone)]
struct Asking {
    cluster: Arc<Cluster>,
    default_timeout: Duration,
    session: Arc<Session>,
    /// Whether every command goes through the session.
    always_once: bool,
}

/// Returns the request for a command that goes through the client's session. Its place there is given
/// to it when it is sent.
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
            | Request::SetVersion(_) => default.max(MEMBERSHIP_TIMEOUT),
            _ => default,
        }),
    }
}

/// Carries one request from its acceptance to its end.
async fn see_through(
    asking: &Asking,
    mut unfinished: Unfinished,
    closing: &mut watch::Receiver<bool>,
    withdrawn: oneshot::Receiver<()>,
) -> Result<Reply> {
    let mut slot = unfinished.first.as_mut().and_then(|first| first.slot.take());
    let result = outcome_of(asking, unfinished, &mut slot, closing, withdrawn).await;
    if let (Some(slot), Err(Error { committed: Committed::Unknown, .. })) = (slot, &result) {
        slot.abandon();
    }
    result
}

/// Sends a request until it has a final answer, its deadline passes, or it is given up. `slot` holds
/// the number of a session's command.
async fn outcome_of(
    asking: &Asking,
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
                in_session(asking, token, slot, data, deadline, &progress, first).await
            }
            Request::ReserveId { .. } => {
                attempts(&asking.cluster, &ClientCall::Harmless(request), deadline, &progress, first).await
            }
            _ => attempts(&asking.cluster, &ClientCall::CountsEachTime(request), deadline, &progress, first).await,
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
            Committed::Unknown => format!("{why}; it may still be carried out"),
            Committed::No => format!("{why} before it was carried out"),
            Committed::Yes => format!("{why}; it was carried out"),
        };
        return Err(Error::new(ErrorCode::Closed, committed, text));
    }
    // A node that works answers before the deadline that it was told. This one did not, so the next
    // requests go to another.
    if let Some(addr) = progress.silent() {
        asking.cluster.avoid(&addr);
    }
    let after = timeout.unwrap_or_default();
    match request {
        Request::ProposeInSession(..) if !progress.has_begun() => {
            Err(never_sent(&asking.cluster, &asking.session, after))
        }
        _ => Err(overdue(&asking.cluster, &progress, committed, request, after)),
    }
}

/// Sends a command in a session until its outcome is known. If the cluster has forgotten the
/// session, the command is sent in a new one, unless it may have been applied in the old one.
async fn in_session(
    Asking { cluster, session, .. }: &Asking,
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
        // The wait slows this loop down. If there are more clients than the cluster keeps sessions
        // for, they would otherwise displace each other's sessions as fast as they can ask.
        *held = None;
        sleep(jitter(backoff)).await;
        backoff = backoff.saturating_mul(2).min(BACKOFF_MAX);
    }
}

/// Returns the error of a command whose deadline passed before it was sent: there was no session
/// yet, or the session gave out no number.
fn never_sent(cluster: &Cluster, session: &Session, after: Duration) -> Error {
    let Some(opening) = session.opening() else {
        let why = match session.holds_back() {
            true => "it must follow a cancelled or timed-out command, and older commands have no answer yet".to_owned(),
            false => format!("{WINDOW} commands from the oldest without an answer on are under way"),
        };
        return Error::not_done(ErrorCode::Timeout, format!("not sent within {after:?}: {why}"));
    };
    let error = overdue(cluster, &opening.progress, Committed::No, &Request::OpenSession, after);
    Error { message: format!("no session for this client: {}", error.message), ..error }
}

/// Returns the error of a request whose deadline has passed.
fn overdue(cluster: &Cluster, progress: &Progress, committed: Committed, request: &Request, after: Duration) -> Error {
    let last = progress.last();
    if progress.earlier() != Committed::No {
        // This happens only in a session: each attempt so far failed, and none of them told the
        // outcome.
        let error = timed_out(after, committed);
        return match last {
            Some(last) => Error { message: format!("{}; the last attempt: {last}", error.message), ..error },
            None => error,
        };
    }
    if progress.is_sent() {
        return timed_out(after, committed);
    }
    match last {
        // A node was reached and gave a reason, which says more than the timeout.
        Some(last)
            if !matches!(
                last.code,
                ErrorCode::ConnectionFailed | ErrorCode::ClusterMismatch | ErrorCode::NotLeader | ErrorCode::NoLeader
            ) =>
        {
            last
        }
        // Any node can answer a status request, so a missing leader is not the cause.
        Some(last) if *request == Request::Status => Error::not_done(
            ErrorCode::ConnectionFailed,
            format!("no node answers within {after:?} at {}: {}", cluster.addrs.join(", "), last.message),
        ),
        Some(last) => Error::not_done(
            ErrorCode::NoLeader,
            format!("no leader found within {after:?} at {}: {}", cluster.addrs.join(", "), last.message),
        )
        .with_leader(last.leader),
        None => Error::not_done(
            ErrorCode::NoLeader,
            format!("nobody reached within {after:?} at {}", cluster.addrs.join(", ")),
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
