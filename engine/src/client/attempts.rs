//! The retry loop: sends a request until the reply is final, and combines the results of all attempts.
//!
//! Invariants (S15, three outcomes): a non-idempotent request is retried only if it was definitely not executed.
//! A change of the members whose node was removed meanwhile counts as idempotent.
//! Once an attempt has an unknown outcome, no later attempt can report the command as definitely not executed.

use std::collections::HashSet;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::{Instant, sleep, sleep_until};

use super::call::ClientCall;
use super::cluster::Cluster;
use super::deadlines::for_the_node;
use super::diagnosis::Condition;
use super::pacer::InFlight;
use super::progress::Progress;
use super::search::{Reason, finish_search, switched_from};
use super::send_order::keeps_place;
use super::single_attempt::{FirstSending, go_on, next_attempt};
use super::slow_node::{avoid_after_timeout, avoid_unless_working, condition_of};
use super::slow_query::rebalance;
use super::timing::{REPLY_MARGIN, RETRY_BACKOFF_MAX, RETRY_BACKOFF_MIN};
use crate::error::{Committed, Error, ErrorCode, Result};
use crate::request::{Reply, Request};
use crate::sys::locks::lock;
use crate::transport::connection::jitter::jitter;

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
        let text = "the request timed out behind this client's earlier ones, and was not sent; send less at a time, or \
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
