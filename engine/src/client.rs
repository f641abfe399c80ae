//! The remote client, for processes that are not cluster members. It finds and follows the leader, enforces
//! deadlines, and retries requests that were definitely not executed. In a session, a command is retried as often
//! as necessary and is still applied at most once.
//!
//! [`main_task`] accepts requests. Most are answered quickly, and [`fast_path`] tracks those together; every other
//! [`request`] gets its own task, and is retried by [`attempts`], which repeats a [`single_attempt`] as its [`call`]
//! allows, and records its [`progress`]. [`send_order`] keeps a session's commands in order.
//! Below them, [`slow_node`], [`search`] and [`silence`] decide when to leave a node, and [`cluster`] chooses one from
//! the health records in [`node`]. They take the addresses from [`members`], and the nodes' statuses from [`prober`].
//! All durations are in [`timing`]. The network protocol is in `transport`.
//!
//! Invariants (S15, three outcomes):
//!
//! - Outside a session, a request is retried only if the previous attempt was definitely not executed.
//! - Every request completes by its deadline, or on `close`.
//! - Each accepted request completes exactly once, and never inside `submit`.

mod attempts;
mod backup;
mod call;
mod cluster;
mod contact;
mod deadlines;
mod diagnosis;
mod fast_path;
mod group_start;
mod main_task;
mod members;
mod node;
mod pacer;
mod prober;
mod progress;
mod repeat;
mod request;
mod search;
mod send_order;
mod session;
mod session_window;
mod shortcut;
mod silence;
mod single_attempt;
mod slow_node;
mod slow_query;
mod timing;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};

use backup::Transfer;
use call::was_removed;
use cluster::Cluster;
use deadlines::{for_the_node, timed_out};
use main_task::{Input, MainTask, Pending, ProposalKind};
use members::Members;
use node::{dialling, unreachable_node};
use repeat::Repeater;
use request::RequestContext;
use send_order::SendOrder;
use timing::{DIAL_TIMEOUTS, JOIN_ATTEMPT_TIMEOUT, JOIN_RETRY_INTERVAL};

pub use main_task::ClientSink;
pub use repeat::{Repeat, Repetition, Schedule};

use crate::address;
use crate::credentials::Credentials;
use crate::error::{Committed, Error, ErrorCode, Result};
use crate::request::{Query, Reply, Request, Timeout, Token};
use crate::sys::paths;
use crate::sys::runtime::Runtime;
use crate::transport::TlsFiles;
use crate::transport::connection::connect::connect;
use crate::transport::connection::host_names::HostNames;
use crate::transport::rpc::client::{Sent, ask, changes_nothing};
use crate::transport::rpc::home_cluster::ClientLink;
use crate::transport::tls::{Tls, security};

/// The maximum number of pending requests per client. Further requests fail with `Overloaded`.
const MAX_PENDING: usize = 100_000;
/// The maximum total size of the commands in pending requests.
const MAX_PENDING_BYTES: usize = 256 << 20;
/// The options of a client.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The certificates, if the nodes use TLS. They are read (blocking) when the client is created, and reloaded
    /// when they change.
    pub tls: TlsFiles,
    /// The token or the secret, which applies without certificates.
    pub credentials: Credentials,
    /// The timeout for requests that do not specify one.
    pub default_timeout: Duration,
    /// How long the cluster may be without a leader before requests fail, whatever their own timeouts are.
    pub leader_timeout: Option<Duration>,
    /// Whether all commands go through a session, as with [`Client::propose_in_session`].
    pub session: bool,
    /// The address to dial in place of the first one, which still names that node in redirects and certificates.
    pub connect_to: Option<String>,
}

/// A thread-safe handle to a client. The client shuts down on `close`, or when its last handle is dropped. Close it
/// before shutting down its runtime, which would drop pending requests without completing them.
#[derive(Clone)]
pub struct Client {
    inputs: mpsc::UnboundedSender<Input>,
    /// The close signal. It bypasses `inputs` so that it does not queue behind earlier requests.
    closing: Arc<Notify>,
    pending: Arc<Pending>,
    members: Arc<Members>,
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
        let mut names = HostNames::default();
        if let (Some(first), Some(target)) = (addrs.first(), &options.connect_to) {
            address::dialable("connect_to", target, false)?;
            names.alias = Some((first.clone(), target.clone()));
        }
        let (tell, answers) = mpsc::unbounded_channel();
        let members = Arc::new(Members::new(addrs));
        let tls = security::of_client(&options.tls, &options.credentials)?;
        let cluster = Cluster::new(Arc::clone(&members), names, tls, ClientLink::new(tell));
        let context = RequestContext {
            cluster: Arc::new(cluster),
            default_timeout: options.default_timeout,
            leader_timeout: options.leader_timeout,
            session: Arc::default(),
            send_order: SendOrder::default(),
            always_in_session: options.session,
        };
        let (inputs, inbox) = mpsc::unbounded_channel();
        let client = Client { inputs, closing: Arc::default(), pending: Arc::default(), members };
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

    /// Like [`Self::submit`] with `Request::Status`, but also asks the members that the client has discovered.
    pub fn member_status(&self, token: Token, timeout: Timeout) -> Result<()> {
        self.accept(1, 0, Input::MemberStatus(token, timeout))
    }

    /// Returns every address that the client may use: the configured ones, and then those that it has discovered.
    pub fn known_addrs(&self) -> Vec<String> {
        self.members.all()
    }

    /// Accepts all of these proposals, to be sent in this order, or none of them. The leader admits them together.
    pub fn propose_many(&self, proposals: Vec<(Token, Bytes)>, timeout: Timeout) -> Result<()> {
        self.propose(proposals, ProposalKind::Group, timeout)
    }

    /// Like [`Self::propose_many`], for the commands of separate calls. An overloaded leader may admit only some.
    pub fn propose_each(&self, proposals: Vec<(Token, Bytes)>, timeout: Timeout) -> Result<()> {
        self.propose(proposals, ProposalKind::Separate, timeout)
    }

    /// Like [`Self::propose_each`], but sends the proposals through the client's session, so that each is applied
    /// at most once even if it is retried.
    pub fn propose_in_session(&self, proposals: Vec<(Token, Bytes)>, timeout: Timeout) -> Result<()> {
        self.propose(proposals, ProposalKind::InSession, timeout)
    }

    fn propose(&self, proposals: Vec<(Token, Bytes)>, kind: ProposalKind, timeout: Timeout) -> Result<()> {
        check_count(proposals.len(), "proposals")?;
        let bytes = proposals.iter().map(|(_, data)| data.len()).fold(0, usize::saturating_add);
        self.accept(proposals.len(), bytes, Input::Proposals { proposals, kind, timeout })
    }

    /// Accepts all of these queries, or none of them. They are sent together, and complete separately.
    pub fn query_each(&self, queries: Vec<(Token, Query)>, timeout: Timeout) -> Result<()> {
        check_count(queries.len(), "queries")?;
        let bytes = queries.iter().map(|(_, query)| query.data.len()).fold(0, usize::saturating_add);
        self.accept(queries.len(), bytes, Input::Queries { queries, timeout })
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
    /// everything acknowledged before this call. It is a snapshot from the first member that provides one, and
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

/// Rejects a call with more requests than a client could ever accept.
fn check_count(count: usize, what: &str) -> Result<()> {
    if count > MAX_PENDING {
        let text = format!("{count} {what} in one call; a client accepts {MAX_PENDING} at a time, so split them");
        return Err(Error::not_done(ErrorCode::InvalidArgument, text));
    }
    Ok(())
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
            connect(addr, &HostNames::default(), DIAL_TIMEOUTS, dialling(tls).await).await.map_err(unreachable_node)?;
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
        let Err(error) = call(addr, tls, request.clone(), JOIN_ATTEMPT_TIMEOUT).await else { return Ok(()) };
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
        sleep(JOIN_RETRY_INTERVAL).await;
    }
    Ok(())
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

#[cfg(test)]
#[path = "client/slow_node_tests.rs"]
mod slow_node_tests;
