//! The retry loop: sends a request until the reply is final, and combines the results of all attempts.
//!
//! Invariants (S15, three outcomes): a non-idempotent request is retried only if it was definitely not executed.
//! A change of the members whose node was removed meanwhile counts as idempotent.
//! Once an attempt has an unknown outcome, no later attempt can report the command as definitely not executed.

use std::borrow::Cow;
use std::collections::HashSet;
use std::future::{pending, Future};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, sleep_until, Instant};

use super::cluster::{Cluster, Route};
use super::deadlines::for_the_node;
use super::diagnosis::{Condition, Finding};
use super::group_start::GroupStart;
use super::pacer::InFlight;
use super::prober::probe;
use super::search::{finish_search, passed_over, switch_to_member, switched_from, Reason};
use super::send_order::{keeps_place, Place};
use super::session_window::CommandSlot;
use super::silence::gone_silent;
use super::slow_node::{attempt_expired, avoid_after_timeout, avoid_unless_working, condition_of, failed_over};
use super::slow_query::{hedged, rebalance};
use super::timing::{
    ATTEMPT_TIMEOUT, MEMBER_SEARCH_TIMEOUT, REPLY_MARGIN, RETRY_BACKOFF_MAX, RETRY_BACKOFF_MIN, TRANSFER_TIME_PER_BYTE,
};
use crate::error::{Committed, Error, ErrorCode, Result};
use crate::request::{Group, Reply, Request};
use crate::sys::locks::lock;
use crate::transport::connection::jitter::jitter;
use crate::transport::rpc::call_stream::Asked;
use crate::transport::rpc::client::{changes_nothing, Sent};
use crate::transport::rpc::client_connection::ClientConnection;

/// The first attempt of a request, handed over to a task.
pub(super) struct FirstSending {
    pub(super) route: Arc<Route>,
    /// The command's sequence number in its session.
    pub(super) slot: Option<CommandSlot>,
    pub(super) sent: Sent,
    pub(super) answer: FirstAnswer,
    pub(super) in_flight: InFlight,
}

pub(super) enum FirstAnswer {
    Here(Result<Reply>),
    Awaited(Asked),
}

/// A request and its retry policy.
pub(super) enum ClientCall<'a> {
    /// A request that takes effect every time it is executed. It is retried only if it definitely was not.
    CountsEachTime(&'a Request),
    /// A command that its session deduplicates. It is retried until its outcome is known.
    InSession(&'a CommandSlot, Group, &'a Bytes),
    /// A request that is safe to execute twice: an unused session eventually expires, and an unused id is harmless.
    Harmless(&'a Request),
}

impl ClientCall<'_> {
    /// Returns the request as it is to be sent now.
    fn request(&self, deadline: Option<Instant>, progress: &Progress) -> Cow<'_, Request> {
        match self {
            ClientCall::CountsEachTime(request) | ClientCall::Harmless(request) => Cow::Borrowed(request),
            ClientCall::InSession(slot, group, data) => {
                let place = slot.now(*group, progress.earlier() != Committed::No, deadline);
                Cow::Owned(Request::ProposeInSession(place, Bytes::clone(data)))
            }
        }
    }

    /// Returns how long the first attempt waits for a node that shows no work; `None`: up to the deadline.
    fn patience(&self) -> Option<Duration> {
        match self {
            ClientCall::CountsEachTime(_) => None,
            ClientCall::InSession(.., data) => {
                let bytes = u32::try_from(data.len()).unwrap_or(u32::MAX);
                Some(ATTEMPT_TIMEOUT.saturating_add(TRANSFER_TIME_PER_BYTE.saturating_mul(bytes)))
            }
            // Each retry would consume another id, so wait for a slow cluster instead.
            ClientCall::Harmless(Request::ReserveId { .. }) => None,
            ClientCall::Harmless(_) => Some(ATTEMPT_TIMEOUT),
        }
    }

    fn is_query(&self) -> bool {
        matches!(self, ClientCall::CountsEachTime(Request::Query(_)))
    }

    /// Whether the node's library version or application does not support queries. During a rolling upgrade,
    /// another node may support them.
    fn is_unknown_to_node(&self, error: &Error) -> bool {
        self.is_query() && error.code == ErrorCode::InvalidArgument && error.committed == Committed::No
    }

    /// Whether this node will never serve the call, but another one may.
    fn needs_other_node(&self, error: &Error) -> bool {
        let has_diverged = error.code == ErrorCode::StateDiverged && error.committed == Committed::No;
        has_diverged || has_left(error) || self.is_unknown_to_node(error) || self.is_interrupted_change(error)
    }

    /// Whether the node was removed, usually by this very change, before it could report the outcome. A change names
    /// goals, so another member skips those that are reached, and waits for the rest.
    fn is_interrupted_change(&self, error: &Error) -> bool {
        error.code == ErrorCode::Removed && matches!(self, ClientCall::CountsEachTime(Request::ChangeMembers(_)))
    }

    fn is_idempotent(&self) -> bool {
        !matches!(self, ClientCall::CountsEachTime(_))
    }

    /// Whether any node may be asked again after this error.
    fn may_retry(&self, error: &Error) -> bool {
        self.goes_on_after(error)
            || self.needs_other_node(error)
            || matches!(error.code, ErrorCode::Tls | ErrorCode::SessionExpired)
    }

    /// Whether to retry after this error.
    fn goes_on_after(&self, error: &Error) -> bool {
        match error.committed {
            Committed::No => error.retryable() && error.code != ErrorCode::Membership,
            Committed::Unknown => self.is_idempotent() && !error.lasting,
            // The command was executed; retry to fetch its outcome.
            Committed::Yes => self.is_idempotent() && !error.lasting && error.code != ErrorCode::ApplyFailed,
        }
    }
}

/// The state of a request's attempts, used to build the error if the deadline passes.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) group_start: GroupStart,
    /// Only a command in the session has one.
    place: Option<Place>,
    /// Whether the first attempt has begun.
    begun: AtomicBool,
    /// The current attempt: whether it was sent, and the address that is asked.
    sent: Mutex<Sent>,
    asked: Mutex<String>,
    /// Whether the current attempt is waiting for its connection.
    is_connecting: AtomicBool,
    /// Whether an earlier attempt executed the command. `None` means definitely not.
    earlier: Mutex<Option<Committed>>,
    /// The error of the last attempt.
    last: Mutex<Option<Error>>,
}

impl Progress {
    pub(super) fn new(group_start: GroupStart, place: Option<Place>) -> Self {
        Progress { group_start, place, ..Progress::default() }
    }

    /// Waits until no earlier command of the session is unsent.
    pub(super) async fn turn(&self) {
        if let Some(place) = &self.place {
            place.turn().await;
        }
    }

    fn is_next(&self) -> bool {
        self.place.as_ref().is_none_or(Place::is_next)
    }

    pub(super) fn step_aside(&self) {
        self.place.iter().for_each(Place::step_aside);
    }

    /// Never returns if an earlier command's failure has delayed this one past `last_send`. Its outcome would probably
    /// be unknown if it were sent now. The caller's deadline timer ends the wait.
    pub(super) async fn stop_if_held_up_past(&self, last_send: Option<Instant>) {
        let Some(last_send) = last_send.filter(|last_send| Instant::now() > *last_send) else { return };
        if self.earlier() == Committed::No && self.adopt_obstacle(last_send) && self.group_start.try_reject() {
            self.sit_out().await
        }
    }

    /// Makes no more attempts. The caller's deadline timer ends the wait.
    async fn sit_out<T>(&self) -> T {
        self.step_aside();
        pending().await
    }

    /// Returns whether a failure has held up the session's commands since `time`. If so, that becomes the last error
    /// of a command that has none of its own.
    pub(super) fn adopt_obstacle(&self, time: Instant) -> bool {
        let Some(reason) = self.place.as_ref().and_then(|place| place.obstacle_since(time)) else { return false };
        if !self.is_sent() && self.connecting().is_none() {
            let text = format!("an earlier command must be sent first: {reason}");
            lock(&self.last).get_or_insert(Error::not_done(ErrorCode::ConnectionFailed, text));
        }
        true
    }

    pub(super) fn has_begun(&self) -> bool {
        self.begun.load(Ordering::Relaxed)
    }

    pub(super) fn is_sent(&self) -> bool {
        lock(&self.sent).get()
    }

    /// Returns the address that the request was sent to and that has not answered.
    pub(super) fn silent(&self) -> Option<String> {
        self.is_sent().then(|| lock(&self.asked).clone())
    }

    /// Returns the address of the node that the request is still trying to reach.
    pub(super) fn connecting(&self) -> Option<String> {
        self.is_connecting.load(Ordering::Relaxed).then(|| lock(&self.asked).clone())
    }

    pub(super) fn last(&self) -> Option<Error> {
        lock(&self.last).clone()
    }

    /// Records that the node at `addr` was removed. If the client can reach other members, the deadline reports their
    /// outage instead, which callers such as watches outlast.
    pub(super) fn note_removed(&self, cluster: &Cluster, addr: &str, request: &Request, mut error: Error) {
        if cluster.has_other_member(addr, request) && cluster.has_other_entrance(addr) {
            let text = format!(
                "the node at {addr} was removed, and no remaining member has replied; check that they are running, or \
                 pass the address of a current member"
            );
            error = Error::not_done(ErrorCode::NoLeader, text);
        }
        *lock(&self.last) = Some(error);
    }

    /// Returns whether an earlier attempt executed the request.
    pub(super) fn earlier(&self) -> Committed {
        lock(&self.earlier).unwrap_or(Committed::No)
    }

    /// Returns whether any attempt has executed the request, as far as is known now.
    pub(super) fn committed(&self) -> Committed {
        match self.is_sent() {
            true => self.earlier().and(Committed::Unknown),
            false => self.earlier(),
        }
    }

    /// Notes that nothing is in flight.
    pub(super) fn mark_unsent(&self) {
        *lock(&self.sent) = Sent::default();
    }

    fn attempt_failed(&self, error: &Error) {
        let known = self.earlier().and(error.committed);
        *lock(&self.earlier) = Some(known);
        self.mark_unsent();
    }

    /// Turns the last attempt's result into the result of all attempts.
    fn settled(&self, result: Result<Reply>) -> Result<Reply> {
        result.map_err(|mut error| {
            self.mark_unsent();
            let all = error.committed_after(self.earlier());
            if all != error.committed {
                let more = match all {
                    Committed::Yes => "an earlier attempt was applied",
                    _ => "an earlier attempt may still be applied",
                };
                error.message = format!("{}; {more}", error.message);
                error.committed = all;
            }
            error
        })
    }
}

/// Retries the request until the reply is final. `first` is the first attempt, if it is already in flight.
pub(super) async fn attempts(
    cluster: &Arc<Cluster>,
    call: &ClientCall<'_>,
    deadline: Option<Instant>,
    progress: &Progress,
    first: Option<FirstSending>,
) -> Result<Reply> {
    progress.begun.store(true, Ordering::Relaxed);
    progress.settled(until_final(cluster, call, deadline, progress, first).await)
}

async fn until_final(
    cluster: &Arc<Cluster>,
    call: &ClientCall<'_>,
    deadline: Option<Instant>,
    progress: &Progress,
    mut first: Option<FirstSending>,
) -> Result<Reply> {
    let mut backoff = RETRY_BACKOFF_MIN;
    let mut patience = call.patience();
    // How many times the request may switch nodes without backoff: about once per address.
    let mut free = cluster.members.configured.len().max(3);
    // Nodes found unusable since any other node last replied: they were removed but are still running, belong to
    // another cluster, or do not support queries.
    let mut gone: HashSet<String> = HashSet::new();
    // A retry after this time would probably get no reply before the deadline.
    let last_retry = deadline.and_then(|deadline| Instant::now().checked_add(for_the_node(deadline)));
    // A command that keeps its place also keeps its share of the pacer's window, or later commands would take it.
    let mut kept: Option<InFlight> = None;
    loop {
        let (addr, result, in_flight) = match first.take() {
            Some(first) => {
                let addr = first.route.addr.clone();
                let request = call.request(deadline, progress);
                let (result, in_flight) = go_on(cluster, &request, first, patience, progress).await;
                (addr, result, in_flight)
            }
            None => {
                let in_flight = match kept.take() {
                    Some(in_flight) => in_flight,
                    None => paced(cluster, &call.request(deadline, progress), last_retry, progress).await?,
                };
                if !progress.is_next() {
                    progress.turn().await;
                    progress.stop_if_held_up_past(last_retry).await;
                }
                if !progress.group_start.try_send() {
                    return Err(cluster.reject_for_overload());
                }
                let (addr, result) = next_attempt(cluster, call, deadline, patience, progress).await;
                (addr, result, in_flight)
            }
        };
        in_flight.record(&result);
        let is_out_of_time = result.as_ref().is_err_and(|error| error.code == ErrorCode::Timeout) && is_over(deadline);
        match (&progress.place, &result) {
            (Some(place), Err(error)) if call.may_retry(error) && keeps_place(error) && !is_out_of_time => {
                place.failed(error);
                kept = Some(in_flight);
            }
            _ => {
                progress.step_aside();
                drop(in_flight);
            }
        }
        if call.is_query() && result.as_ref().is_err_and(Error::is_overload_timeout) {
            rebalance(cluster, &addr);
        }
        let error = match result {
            // The node replied at the deadline it was given. A retry would only hide its reason.
            Err(error) if error.code == ErrorCode::Timeout && call.is_query() && is_over(deadline) => {
                return Err(error);
            }
            Err(error) if call.goes_on_after(&error) => error,
            // Another node may have a valid certificate, so try each once. Do not keep retrying after that: a bad
            // client certificate will not fix itself.
            Err(error) if error.code == ErrorCode::Tls && cluster.members.configured.len() > 1 && free > 0 => error,
            Err(error) if call.needs_other_node(&error) => {
                progress.attempt_failed(&error);
                gone.insert(addr.clone());
                if !has_alternative(cluster, &addr, &call.request(deadline, progress), &error, &gone).await {
                    return Err(error);
                }
                error
            }
            Err(error) if error.code == ErrorCode::Removed => {
                progress.attempt_failed(&error);
                return Err(removed_before_reply(cluster, &addr, &call.request(deadline, progress), error).await);
            }
            result => return result,
        };
        progress.attempt_failed(&error);
        let search_reason = reason_to_search(&error);
        let moved = match (error.code, &error.leader) {
            (ErrorCode::Timeout, _) if cluster.is_bypassed(&addr, &call.request(deadline, progress)) => true,
            // The shortcut pointed to a former leader. Other requests already go to a different node.
            (ErrorCode::NotLeader | ErrorCode::NoLeader | ErrorCode::LeadershipLost, _) if cluster.pick() != addr => {
                cluster.drop_routes_to(&addr);
                true
            }
            (ErrorCode::NotLeader | ErrorCode::NoLeader | ErrorCode::LeadershipLost, Some((_, leader)))
                if cluster.follow(&addr, leader) =>
            {
                true
            }
            // The node had forwarded the request, and has since become the leader.
            (ErrorCode::LeadershipLost, Some((_, leader))) if *leader == addr => false,
            // The check has its own task, because it may outlast the deadline.
            (ErrorCode::Timeout, _) if call.is_idempotent() && is_out_of_time => {
                tokio::spawn(avoid_unless_working(Arc::clone(cluster), addr.clone()));
                false
            }
            // The leader is paused or partitioned, and the other nodes will replace it.
            (ErrorCode::Timeout, _) if call.is_idempotent() => {
                patience = patience.map(|patience| patience.saturating_mul(2));
                avoid_after_timeout(cluster, &addr);
                cluster.members.configured.len() > 1
            }
            (ErrorCode::Overloaded | ErrorCode::Timeout | ErrorCode::ResultLost, _) => false,
            _ => {
                cluster.leave(&addr);
                cluster.members.configured.len() > 1 || cluster.pick() != addr
            }
        };
        match error.code {
            // The reply from an unusable node is more informative than a failed connection to another, so keep it
            // as the last error.
            ErrorCode::ConnectionFailed if !gone.is_empty() => {}
            ErrorCode::Removed => progress.note_removed(cluster, &addr, &call.request(deadline, progress), error),
            _ => {
                if !call.needs_other_node(&error) {
                    gone.clear();
                }
                *lock(&progress.last) = Some(error);
            }
        }
        let request = call.request(deadline, progress);
        // A working node has used up the time, and no other would be faster. The caller's timer ends the wait.
        if is_out_of_time && condition_of(cluster, &addr, &request).await == Condition::Working {
            return pending().await;
        }
        if moved && free > 0 {
            free = free.saturating_sub(1);
            continue;
        }
        // The cluster may still be running even if all of the configured addresses are unusable.
        // Of the commands that keep their places, the first does so for all.
        if kept.is_none() || progress.is_next() {
            tokio::select! {
                biased;
                () = switched_from(cluster, &addr, &request, search_reason) => {}
                () = sleep(jitter(backoff)) => {}
                () = reconnected_for_newer_call(cluster, &addr, &request, progress), if kept.is_some() => {}
            }
        }
        // Such a retry would turn a definite rejection into a timeout with an unknown outcome. The caller's deadline timer
        // ends the wait, and reports the rejection.
        if progress.earlier() == Committed::No && last_retry.is_some_and(|last| Instant::now() > last) {
            return progress.sit_out().await;
        }
        backoff = backoff.saturating_mul(2).min(RETRY_BACKOFF_MAX);
    }
}

/// Dials for the calls that wait behind this command, if it could not connect to `addr`. Returns once a node is
/// connected. After an outage, a new call would otherwise wait for the long backoff of an old one.
async fn reconnected_for_newer_call(cluster: &Cluster, addr: &str, request: &Request, progress: &Progress) {
    let is_down = cluster.health(addr, |health| health.was_down());
    let Some(place) = progress.place.as_ref().filter(|_| is_down) else { return pending().await };
    loop {
        place.newer_call_is_due().await;
        for _ in &cluster.members.configured {
            let addr = cluster.pick_for(request);
            if cluster.channel(&addr).await.is_ok() {
                return;
            }
            cluster.leave(&addr);
        }
        sleep(jitter(RETRY_BACKOFF_MIN)).await;
    }
}

/// Whether another node may still serve a request that the node at `addr` never will. `gone` holds all such nodes.
async fn has_alternative(
    cluster: &Cluster,
    addr: &str,
    request: &Request,
    error: &Error,
    gone: &HashSet<String>,
) -> bool {
    if cluster.members.configured.iter().any(|addr| !gone.contains(addr)) {
        return true;
    }
    if !matches!(error.code, ErrorCode::Removed | ErrorCode::ClusterMismatch) {
        return false;
    }

    finish_search(cluster, addr, request).await;
    let has_moved = !gone.contains(&cluster.pick());
    // A removed node proves that the cluster had other members. Another cluster in its place usually means a restore.
    has_moved || (error.code == ErrorCode::Removed && cluster.may_find_member(addr, request))
}

/// Returns why to look among all members after this error, and not only at the next configured address.
fn reason_to_search(error: &Error) -> Option<Reason> {
    match error.code {
        ErrorCode::ConnectionFailed | ErrorCode::Removed | ErrorCode::ClusterMismatch => Some(Reason::Unusable),
        // The node may not have joined, or may be cut off.
        ErrorCode::NoLeader => Some(Reason::NoReply),
        _ => None,
    }
}

/// Returns the error for a request that cannot be retried. That is `Removed` only if later calls have nowhere to go.
async fn removed_before_reply(cluster: &Cluster, addr: &str, request: &Request, error: Error) -> Error {
    if !cluster.has_other_entrance(addr) {
        finish_search(cluster, addr, request).await;
    }
    if !cluster.has_other_entrance(addr) {
        return error;
    }

    let (code, outcome) = match error.committed {
        Committed::Yes => (ErrorCode::ResultLost, "was applied"),
        _ => (ErrorCode::ConnectionFailed, "may still be applied"),
    };
    let text = format!("the node at {addr} was removed before it could reply; the request {outcome}");
    Error::new(code, error.committed, text)
}

/// Waits until the client's window has room for a request. One that waits past `last_send` is never sent, because its
/// outcome would probably be unknown, unless it must follow a part of its group.
async fn paced(
    cluster: &Cluster,
    request: &Request,
    last_send: Option<Instant>,
    progress: &Progress,
) -> Result<InFlight> {
    if let Some(in_flight) = cluster.pacer.try_send(request) {
        return Ok(in_flight);
    }
    progress.step_aside();
    let earlier = progress.last();
    lock(&progress.last).get_or_insert_with(|| {
        let text =
            "the request timed out behind this client's earlier ones, and was not sent; send less at a time, or \
                    raise the timeout";
        Error::not_done(ErrorCode::Timeout, text)
    });

    let since = Instant::now();
    let too_late = async {
        match last_send.filter(|_| progress.earlier() == Committed::No) {
            Some(last_send) => sleep_until(last_send).await,
            None => pending().await,
        }
        if !progress.group_start.try_reject() {
            pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        () = too_late => {}
        in_flight = cluster.pacer.send(request) => {
            *lock(&progress.last) = earlier;
            return Ok(in_flight);
        }
    }
    // A cluster that has answered nothing is not overloaded. The caller's timer then reports the last error.
    if !cluster.has_served_since(since) {
        return pending().await;
    }
    Err(cluster.reject_for_overload())
}

/// Whether the remaining time is within the margin reserved for the node's reply.
fn is_over(deadline: Option<Instant>) -> bool {
    deadline.is_some_and(|deadline| deadline.saturating_duration_since(Instant::now()) <= REPLY_MARGIN)
}

/// Whether the node is no longer in the client's cluster: it was removed, or belongs to another cluster.
fn has_left(error: &Error) -> bool {
    was_removed(error) || (error.code == ErrorCode::ClusterMismatch && error.committed == Committed::No)
}

/// Whether the responding node has itself been removed from the cluster, in which case other nodes can still be
/// tried. A *request* that is rejected because its id was removed has the code `Membership` instead.
pub(super) fn was_removed(error: &Error) -> bool {
    error.code == ErrorCode::Removed && error.committed == Committed::No
}

/// Chooses a node, and sends the request to it once. Returns that node's address too.
async fn next_attempt(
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
    let result = outcome(cluster, &request, (&addr, number), patience, progress, asked).await;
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
    outcome(cluster, request, (addr, number), patience, progress, asked).await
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
async fn go_on(
    cluster: &Arc<Cluster>,
    request: &Request,
    first: FirstSending,
    patience: Option<Duration>,
    progress: &Progress,
) -> (Result<Reply>, InFlight) {
    let FirstSending { route, sent, answer, in_flight, .. } = first;
    route.addr.clone_into(&mut lock(&progress.asked));
    *lock(&progress.sent) = sent;
    let asked = async {
        match answer {
            FirstAnswer::Here(result) => result,
            FirstAnswer::Awaited(asked) => asked.outcome(&route.addr, request).await,
        }
    };
    let result = outcome(cluster, request, (&route.addr, route.number), patience, progress, asked).await;
    (result, in_flight)
}

/// Waits for the reply to one attempt. `addr` and `number` identify the connection.
async fn outcome(
    cluster: &Arc<Cluster>,
    request: &Request,
    (addr, number): (&str, u64),
    patience: Option<Duration>,
    progress: &Progress,
    asked: impl Future<Output = Result<Reply>>,
) -> Result<Reply> {
    let begun = Instant::now();
    let sent = &lock(&progress.sent).clone();
    let has_moved = lock(&progress.last).as_ref().is_some_and(|error| error.code == ErrorCode::Timeout);
    let again = patience.is_some() || changes_nothing(request);
    let over = async {
        let moved = async {
            failed_over(cluster, addr, request, has_moved).await;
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
        Some(reply) = hedged(cluster, addr, request) => return Ok(reply),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_a_diverged_node_has_not_accepted_goes_to_another() {
        for (committed, expected) in [(Committed::No, true), (Committed::Unknown, false), (Committed::Yes, false)] {
            let error = Error::new(ErrorCode::StateDiverged, committed, "");
            assert_eq!(ClientCall::CountsEachTime(&Request::StepDown).needs_other_node(&error), expected);
        }
    }

    #[test]
    fn what_counts_once_is_asked_again_until_its_fate_is_known() {
        use ErrorCode::*;
        let new = Error::new;
        let table = [
            // The error, whether a request without a session is retried, and whether an at-most-once request is.
            (new(NotLeader, Committed::No, ""), true, true),
            (new(Overloaded, Committed::No, ""), true, true),
            (new(ConnectionFailed, Committed::No, ""), true, true),
            (new(Timeout, Committed::No, ""), true, true),
            (new(LeadershipLost, Committed::Unknown, ""), false, true),
            (new(ConnectionFailed, Committed::Unknown, ""), false, true),
            (new(Timeout, Committed::Unknown, ""), false, true),
            (new(Closed, Committed::Unknown, ""), false, true),
            (new(Storage, Committed::Unknown, ""), false, true),
            (new(ResultLost, Committed::Yes, ""), false, true),
            (new(Timeout, Committed::Yes, ""), false, true),
            (new(ResultLost, Committed::Yes, "").lasting(), false, false),
            (new(ApplyFailed, Committed::Yes, ""), false, false),
            (new(SessionExpired, Committed::No, "").lasting(), false, false),
            (new(SessionExpired, Committed::Unknown, "").lasting(), false, false),
            (new(ProposalTooLarge, Committed::No, ""), false, false),
            (new(InvalidArgument, Committed::No, ""), false, false),
            (new(Tls, Committed::No, ""), false, false),
        ];
        for (error, each_time, once) in table {
            assert_eq!(ClientCall::CountsEachTime(&Request::StepDown).goes_on_after(&error), each_time, "{error:?}");
            assert_eq!(ClientCall::Harmless(&Request::OpenSession).goes_on_after(&error), once, "{error:?}");
        }
    }

    #[test]
    fn a_doubt_stays_whatever_comes_later_and_what_is_known_to_be_done_stays_done() {
        use Committed::*;
        for (attempts, last, all) in [
            (&[][..], No, No),
            (&[No, No], No, No),
            (&[No], Unknown, Unknown),
            (&[Unknown, No], No, Unknown),
            (&[Unknown, Yes, No], Unknown, Yes),
            (&[Unknown, No], Yes, Yes),
        ] {
            let progress = Progress::default();
            for committed in attempts {
                progress.attempt_failed(&Error::new(ErrorCode::Timeout, *committed, ""));
            }
            let result = progress.settled(Err(Error::new(ErrorCode::Overloaded, last, "full")));
            assert_eq!(result.unwrap_err().committed, all, "{attempts:?} {last:?}");
        }
    }
}
