//! Drives one request to its completion, and decides what a failure means for its caller.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep};

use super::attempts::attempts;
use super::call::{ClientCall, was_removed};
use super::cluster::{Cluster, needs_leader};
use super::deadlines::{for_the_node, timed_out};
use super::group_start::GroupStart;
use super::prober::any_member;
use super::progress::Progress;
use super::search::outage;
use super::send_order::{Place, SendOrder};
use super::session::Session;
use super::session_window::{CommandSlot, WINDOW};
use super::single_attempt::FirstSending;
use super::timing::{REDIAL_INTERVAL, REPLY_MARGIN, RETRY_BACKOFF_MAX, RETRY_BACKOFF_MIN};
use crate::error::{Committed, Error, ErrorCode, Result};
use crate::request::{Attempt, Group, InSession, Reply, Request, Token};
use crate::transport::connection::jitter::jitter;
use crate::transport::rpc::client::changes_nothing;

/// Which nodes may answer a status request.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum StatusSource {
    /// The current node, or one at a configured address, because the caller may be monitoring it.
    Configured,
    AnyMember,
}

/// A request for which a task is needed.
pub(super) struct Unfinished {
    pub(super) token: Token,
    pub(super) request: Request,
    pub(super) timeout: Option<Duration>,
    pub(super) accepted: Instant,
    pub(super) group_start: GroupStart,
    /// Only a command in the session has one.
    pub(super) place: Option<Place>,
    pub(super) status_source: StatusSource,
    /// `None`: the request was not sent yet.
    pub(super) first: Option<FirstSending>,
}

/// The state that all requests of one client share.
#[derive(Clone)]
pub(super) struct RequestContext {
    pub(super) cluster: Arc<Cluster>,
    pub(super) default_timeout: Duration,
    pub(super) leader_timeout: Option<Duration>,
    pub(super) session: Arc<Session>,
    pub(super) send_order: SendOrder,
    /// Whether every command goes through the session.
    pub(super) always_in_session: bool,
}

/// Builds the request for a command in the client's session. The sequence number is assigned when it is sent.
pub(super) fn command_in_session(group: Group, data: Bytes) -> Request {
    let attempt = Attempt { group, ..Attempt::default() };
    Request::ProposeInSession(InSession { attempt, ..InSession::default() }, data)
}

/// Drives one request from acceptance to completion.
pub(super) async fn see_through(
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
    let Unfinished { token, request, timeout, accepted, group_start, place, status_source, first } = unfinished;
    let request = &request;
    // A deadline too far away to be represented counts as none.
    let deadline = timeout.and_then(|t| accepted.checked_add(t));
    let progress = Progress::new(group_start, place);
    let over = async {
        match deadline {
            Some(deadline) => tokio::time::sleep_until(deadline).await,
            None => std::future::pending().await,
        }
    };
    let answered = async {
        match request {
            Request::ProposeInSession(_, data) => {
                in_session(context, token, slot, (request.group(), data), deadline, &progress, first).await
            }
            Request::Status if status_source == StatusSource::AnyMember => {
                Box::pin(member_status(&context.cluster, deadline, &progress)).await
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
        () = outage(&context.cluster, context.leader_timeout), if needs_leader(request) => {
            progress.adopt_obstacle(Instant::now());
            return Err(without_leader(context, request, &progress));
        }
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
    let was_held_up = progress.adopt_obstacle(accepted + after.saturating_sub(REPLY_MARGIN));
    let awaited_number = !progress.has_begun() && (!was_held_up || context.session.is_backed_up());
    match request {
        Request::ProposeInSession(..) if awaited_number => {
            Err(never_sent(&context.cluster, &context.session, &progress, accepted, after))
        }
        _ => Err(overdue(&context.cluster, &progress, committed, request, after)),
    }
}

/// Returns the status of the current node if that is a member, or else that of any other member.
async fn member_status(cluster: &Arc<Cluster>, deadline: Option<Instant>, progress: &Progress) -> Result<Reply> {
    loop {
        if let Some(found) = any_member(cluster, cluster.pick(), &[]).await {
            return Ok(found.finding.reply.clone());
        }
        // The usual attempts wait for a slow node, or report why none replies.
        let result = attempts(cluster, &ClientCall::CountsEachTime(&Request::Status), deadline, progress, None).await;
        let addr = cluster.pick();
        match result {
            Err(error) if was_removed(&error) && cluster.may_find_member(&addr, &Request::Read) => {
                progress.note_removed(cluster, &addr, &Request::Read, error);
            }
            result => return result,
        }
        sleep(REDIAL_INTERVAL).await;
    }
}

/// Retries a session command until its outcome is known. If the session has expired, the command is retried in a
/// new one, unless it may have been applied in the old one.
async fn in_session(
    RequestContext { cluster, session, .. }: &RequestContext,
    token: Token,
    held: &mut Option<CommandSlot>,
    (group, data): (Group, &Bytes),
    deadline: Option<Instant>,
    progress: &Progress,
    mut first: Option<FirstSending>,
) -> Result<Reply> {
    let mut backoff = RETRY_BACKOFF_MIN;
    loop {
        let slot = match held {
            Some(slot) => slot,
            None => {
                let since = Instant::now();
                let last_send = deadline.and_then(|deadline| since.checked_add(for_the_node(deadline)));
                let slot = session.take(cluster, token, progress).await?;
                let is_too_late = deadline.is_some_and(|deadline| slot.is_too_late(since, deadline));
                if is_too_late && progress.group_start.try_reject() {
                    return Err(cluster.reject_for_overload());
                }
                progress.stop_if_held_up_past(last_send).await;
                held.insert(slot)
            }
        };
        let call = ClientCall::InSession(slot, group, data);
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
        backoff = backoff.saturating_mul(2).min(RETRY_BACKOFF_MAX);
    }
}

/// Builds the error for a command that timed out before it was sent, because no session was open yet or no sequence
/// number was available.
fn never_sent(cluster: &Cluster, session: &Session, progress: &Progress, accepted: Instant, after: Duration) -> Error {
    let Some(opening) = session.opening() else {
        let why = match session.holds_back() {
            true => "it must follow a cancelled or timed-out command, and older commands have no reply yet".to_owned(),
            false if cluster.has_served_since(accepted + after / 2) && progress.group_start.try_reject() => {
                return cluster.reject_for_overload();
            }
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
            format!(
                "no node responded within {after:?} at {}: {}",
                cluster.members.configured.join(", "),
                last.message
            ),
        ),
        Some(last) if request.is_stale_query() => Error::not_done(
            ErrorCode::NoLeader,
            format!(
                "no member served the stale read within {after:?} at {}: {}",
                cluster.members.configured.join(", "),
                last.message
            ),
        ),
        Some(last) => Error::not_done(
            ErrorCode::NoLeader,
            format!("no leader found within {after:?} at {}: {}", cluster.members.configured.join(", "), last.message),
        )
        .with_leader(last.leader),
        None => Error::not_done(
            ErrorCode::NoLeader,
            format!("no node was reachable within {after:?} at {}", cluster.members.configured.join(", ")),
        ),
    }
}

/// Returns the error of a request that has given up because of `leader_timeout`.
fn without_leader(context: &RequestContext, request: &Request, progress: &Progress) -> Error {
    let mut text = format!(
        "the cluster at {} has had no leader for leader_timeout={:?}; start a majority of its nodes",
        context.cluster.members.configured.join(", "),
        context.leader_timeout.unwrap_or_default()
    );
    if let Some(last) = progress.last().filter(|last| last.code == ErrorCode::ConnectionFailed) {
        text = format!("{text}, or see why the last attempt failed: {}", last.message);
    }
    match if changes_nothing(request) { Committed::No } else { progress.committed() } {
        Committed::No => Error::not_done(ErrorCode::NoLeader, text),
        committed => Error::new(ErrorCode::Timeout, committed, format!("{text}. The request may have been applied")),
    }
}
