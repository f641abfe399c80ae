//! One attempt of a request: connects to a node, sends the request, and waits for the reply.

use std::future::{Future, pending};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::call::ClientCall;
use super::cluster::{Cluster, Route};
use super::deadlines::for_the_node;
use super::diagnosis::Finding;
use super::pacer::InFlight;
use super::prober::probe;
use super::progress::Progress;
use super::search::{Reason, passed_over, switch_to_member};
use super::session_window::CommandSlot;
use super::silence::gone_silent;
use super::slow_node::{attempt_expired, failed_over};
use super::slow_query::hedged;
use super::timing::MEMBER_SEARCH_TIMEOUT;
use crate::error::{Committed, Error, ErrorCode, Result};
use crate::request::{Reply, Request};
use crate::sys::locks::lock;
use crate::transport::rpc::call_stream::Asked;
use crate::transport::rpc::client::{Sent, changes_nothing};
use crate::transport::rpc::client_connection::ClientConnection;

/// The first attempt of a request, handed over to a task.
pub(super) struct FirstSending {
    pub(super) route: Arc<Route>,
    /// The command's sequence number in its session.
    pub(super) slot: Option<CommandSlot>,
    pub(super) sent: Sent,
    pub(super) sent_at: Instant,
    pub(super) answer: FirstAnswer,
    pub(super) in_flight: InFlight,
}

pub(super) enum FirstAnswer {
    Here(Result<Reply>),
    Awaited(Asked),
}

/// Chooses a node, and sends the request to it once. Returns that node's address too.
pub(super) async fn next_attempt(
    cluster: &Arc<Cluster>,
    call: &ClientCall<'_>,
    deadline: Option<Instant>,
    patience: Option<Duration>,
    progress: &Progress,
) -> (String, Result<Reply>) {
    let request = call.request(deadline, progress);
    let Some(place) = &progress.place else {
        let addr = cluster.pick_for(&request);
        let result = attempt_on_member(cluster, &request, &addr, deadline, patience, progress).await;
        return (addr, result);
    };

    let (addr, number, connection) = loop {
        place.turn().await;
        // This is the fast path's route, so that all commands of the session share a connection.
        let addr = cluster.route().map_or_else(|| cluster.pick_for(&request), |route| route.addr.clone());
        if cluster.node(&addr).connection().is_none() {
            place.connecting(&addr);
        }
        match connect_to(cluster, &request, &addr, progress).await {
            Ok((number, connection)) if place.may_send(number).await => break (addr, number, connection),
            Ok(_) => {}
            Err(error) => return (addr, Err(error)),
        }
    };

    // The session's `first_open` and the remaining time have changed meanwhile.
    let request = call.request(deadline, progress);
    let sent = lock(&progress.sent).clone();
    let asked = connection.ask(&addr, &request, deadline.map(for_the_node), &sent);
    place.sent(number);
    let result = outcome(cluster, &request, (&addr, number), Instant::now(), patience, progress, asked).await;
    (addr, result)
}

/// Like [`attempt`], but prefers a member to `addr` if a node answers the request by itself. The status of a
/// node that has not joined lists the peers that it was started with, as if they were the members.
async fn attempt_on_member(
    cluster: &Arc<Cluster>,
    request: &Request,
    addr: &str,
    deadline: Option<Instant>,
    patience: Option<Duration>,
    progress: &Progress,
) -> Result<Reply> {
    let is_local = matches!(request, Request::Status | Request::Snapshot | Request::AcknowledgeReplacedStates);
    if !is_local {
        return attempt(cluster, request, addr, deadline, patience, progress).await;
    }
    let own = Finding::new(attempt(cluster, &Request::Status, addr, deadline, patience, progress).await?);
    progress.mark_unsent();
    let limit = deadline.map_or(MEMBER_SEARCH_TIMEOUT, for_the_node).min(MEMBER_SEARCH_TIMEOUT);
    let member = if own.is_member() { None } else { switch_to_member(cluster, addr, limit).await };
    let (addr, status) = match member {
        Some(found) => (found.addr, found.finding.reply.clone()),
        None => (addr.to_owned(), own.reply),
    };
    match request {
        Request::Status => Ok(status),
        _ => attempt(cluster, request, &addr, deadline, patience, progress).await,
    }
}

/// Sends the request to one node, once. `patience` is how long the answer may take, unless the node is working.
pub(super) async fn attempt(
    cluster: &Arc<Cluster>,
    request: &Request,
    addr: &str,
    deadline: Option<Instant>,
    patience: Option<Duration>,
    progress: &Progress,
) -> Result<Reply> {
    let (number, connection) = connect_to(cluster, request, addr, progress).await?;
    let sent = lock(&progress.sent).clone();
    let asked = connection.ask(addr, request, deadline.map(for_the_node), &sent);
    outcome(cluster, request, (addr, number), Instant::now(), patience, progress, asked).await
}

/// Like [`reach`], and records what the request is waiting for.
async fn connect_to(
    cluster: &Arc<Cluster>,
    request: &Request,
    addr: &str,
    progress: &Progress,
) -> Result<(u64, ClientConnection)> {
    addr.clone_into(&mut lock(&progress.asked));
    progress.is_connecting.store(true, Ordering::Relaxed);
    let reached = reach(cluster, request, addr).await;
    progress.is_connecting.store(false, Ordering::Relaxed);
    reached
}

/// Returns the connection for a request. Nothing has been sent yet, so any request can still go to another member.
async fn reach(cluster: &Arc<Cluster>, request: &Request, addr: &str) -> Result<(u64, ClientConnection)> {
    let (number, connection) = tokio::select! {
        biased;
        connected = cluster.channel(addr) => connected?,
        () = passed_over(cluster, addr, request, Reason::Unusable) => {
            return Err(Error::not_done(ErrorCode::ConnectionFailed, format!("cannot connect: {addr}: no reply")));
        }
    };
    // These requests are rare and cannot be retried, so a round trip that finds a silent node first is worth its cost.
    if is_administrative(request) {
        tokio::select! {
            biased;
            _ = probe(cluster, addr) => {}
            error = gone_silent(cluster, addr) => {
                cluster.node(addr).disconnect(number).await;
                return Err(error);
            }
        }
    }
    Ok((number, connection))
}

fn is_administrative(request: &Request) -> bool {
    use Request::{Admin, ChangeMembers, Snapshot, TransferLeader};
    matches!(request, Admin(_) | ChangeMembers(_) | Snapshot | TransferLeader(_))
}

/// Resumes an attempt that is already in flight.
pub(super) async fn go_on(
    cluster: &Arc<Cluster>,
    request: &Request,
    first: FirstSending,
    patience: Option<Duration>,
    progress: &Progress,
) -> (Result<Reply>, InFlight) {
    let FirstSending { route, sent, sent_at, answer, in_flight, .. } = first;
    route.addr.clone_into(&mut lock(&progress.asked));
    *lock(&progress.sent) = sent;
    let asked = async {
        match answer {
            FirstAnswer::Here(result) => result,
            FirstAnswer::Awaited(asked) => asked.outcome(&route.addr, request).await,
        }
    };
    // Repeating a query is harmless, so its time on the fast path counts towards leaving its node.
    let begun = if changes_nothing(request) { sent_at } else { Instant::now() };
    let result = outcome(cluster, request, (&route.addr, route.number), begun, patience, progress, asked).await;
    (result, in_flight)
}

/// Waits for the reply to one attempt. `addr` and `number` identify the connection, and the wait has `begun` then.
async fn outcome(
    cluster: &Arc<Cluster>,
    request: &Request,
    (addr, number): (&str, u64),
    begun: Instant,
    patience: Option<Duration>,
    progress: &Progress,
    asked: impl Future<Output = Result<Reply>>,
) -> Result<Reply> {
    let sent = &lock(&progress.sent).clone();
    let has_moved = lock(&progress.last).as_ref().is_some_and(|error| error.code == ErrorCode::Timeout);
    let again = patience.is_some() || changes_nothing(request);
    let over = async {
        let moved = async {
            failed_over(cluster, addr, request, begun, has_moved).await;
            if !again {
                // Only later requests go to the other node. This one may have been executed, so it keeps waiting,
                // unless the node turns out to be silent.
                pending::<()>().await;
            }
        };
        match patience {
            Some(patience) => tokio::select! {
                () = moved => {}
                () = attempt_expired(cluster, addr, request, patience) => {}
            },
            None => moved.await,
        }
    };
    let result = tokio::select! {
        biased;
        result = asked => result,
        Some(reply) = hedged(cluster, addr, request, begun) => return Ok(reply),
        () = over => Err(unanswered(addr, begun.elapsed(), sent, request)),
        () = cluster.bypassed(addr, request), if again => Err(unanswered(addr, begun.elapsed(), sent, request)),
        error = gone_silent(cluster, addr), if !again => Err(match sent.get() {
            true => Error::unknown(error.code, format!("{}; the request may still be applied", error.message)),
            false => error,
        }),
    };
    match &result {
        Err(error) if error.code == ErrorCode::ConnectionFailed => {
            cluster.node(addr).disconnect(number).await;
            // An unreachable node cannot act as leader, so switch away from it even if this request cannot be
            // retried.
            cluster.leave(addr);
        }
        Err(error) => cluster.rejected(addr, error),
        Ok(_) => cluster.served(addr, request),
    }
    result
}

fn unanswered(addr: &str, patience: Duration, sent: &Sent, request: &Request) -> Error {
    let committed = if sent.get() && !changes_nothing(request) { Committed::Unknown } else { Committed::No };
    Error::new(ErrorCode::Timeout, committed, format!("{addr} has not replied within {patience:?}"))
}
