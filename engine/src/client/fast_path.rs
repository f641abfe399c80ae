//! The fast path for requests whose first attempt is answered quickly, as almost all are. The client's main task
//! tracks them together, without a task for each. A request that is slow or fails gets its own task, which resumes
//! the same attempt.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::cluster::{Cluster, Route};
use super::deadlines::for_the_node;
use super::group_start::GroupStart;
use super::pacer::InFlight;
use super::request::{RequestContext, StatusSource, Unfinished};
use super::send_order::Place;
use super::session_window::CommandSlot;
use super::single_attempt::{FirstAnswer, FirstSending};
use super::timing::{FAST_PATH_MIN_TIMEOUT, Timing};
use crate::request::{Completion, Request, Token};
use crate::transport::rpc::client::Sent;
use crate::transport::rpc::connection_event::Answered;

/// The routes for requests that arrive together. Each is looked up when it is first needed.
#[derive(Default)]
pub(super) struct Routes {
    commands: OnceCell<Option<Arc<Route>>>,
    queries: OnceCell<Option<Arc<Route>>>,
}

impl Routes {
    /// Returns `None` if no connection is open, or if requests of this kind need a task.
    fn of(&self, cluster: &Cluster, request: &Request) -> Option<&Arc<Route>> {
        match request {
            Request::Propose(_) | Request::ProposeInGroup(..) | Request::ProposeInSession(..) => {
                self.commands.get_or_init(|| cluster.route()).as_ref()
            }
            // Queries do not take the shortcut to the leader, and a watch is expected to wait.
            Request::Query(query) if query.seen.is_none() => {
                self.queries.get_or_init(|| cluster.route_to(cluster.pick_unpaused())).as_ref()
            }
            _ => None,
        }
    }
}

/// A request whose first attempt is in flight.
struct FastCall {
    request: Request,
    slot: Option<CommandSlot>,
    place: Option<Place>,
    timeout: Option<Duration>,
    accepted: Instant,
    group_start: GroupStart,
    route: Arc<Route>,
    /// The number of the call on its stream.
    number: u64,
    in_flight: InFlight,
    /// Whether its caller has cancelled it while its reply was queued.
    is_withdrawn: bool,
}

impl FastCall {
    fn unfinished(self, token: Token, sent: Sent, answer: FirstAnswer) -> Unfinished {
        let FastCall { request, slot, place, timeout, accepted, group_start, route, in_flight, .. } = self;
        Unfinished {
            token,
            request,
            timeout,
            accepted,
            group_start,
            place,
            status_source: StatusSource::Configured,
            first: Some(FirstSending { route, slot, sent, sent_at: accepted, answer, in_flight }),
        }
    }
}

/// The requests without a task, by token.
#[derive(Default)]
pub(super) struct FastPath {
    calls: HashMap<Token, FastCall>,
    /// When to next check for slow requests. `None` if the client has been idle for a while.
    poll_at: Option<Instant>,
}

impl FastPath {
    /// Sends a request. Returns it if it needs a task.
    pub(super) fn send(&mut self, context: &RequestContext, routes: &Routes, new: Unfinished) -> Option<Unfinished> {
        let Some(route) = routes.of(&context.cluster, &new.request) else { return Some(new) };
        let in_time = new.timeout.is_none_or(|timeout| timeout >= FAST_PATH_MIN_TIMEOUT);
        if !in_time || self.calls.contains_key(&new.token) {
            return Some(new);
        }
        let Some(in_flight) = context.cluster.pacer.try_send(&new.request) else { return Some(new) };
        let deadline = new.timeout.and_then(|timeout| new.accepted.checked_add(timeout));
        let slot = match &new.request {
            Request::ProposeInSession(..) if !context.send_order.is_clear(route.number) => return Some(new),
            Request::ProposeInSession(_, data) => match context.session.free_slot(new.token) {
                Some(slot) => Some((
                    Request::ProposeInSession(slot.now(new.request.group(), false, deadline), data.clone()),
                    slot,
                )),
                None => return Some(new),
            },
            _ => None,
        };
        if !new.group_start.try_send() {
            return Some(new);
        }
        let request = slot.as_ref().map_or(&new.request, |(request, _)| request);
        let left = deadline.map(for_the_node);
        let Some(number) = route.connection.submit(new.token, request, left) else { return Some(new) };
        let Unfinished { token, request, timeout, accepted, group_start, .. } = new;
        let slot = slot.map(|(_, slot)| slot);
        let place = slot.is_some().then(|| context.send_order.add_sent(route.number));
        let route = Arc::clone(route);
        let call = FastCall {
            request,
            slot,
            place,
            timeout,
            accepted,
            group_start,
            route,
            number,
            in_flight,
            is_withdrawn: false,
        };
        self.calls.insert(token, call);
        self.poll_at.get_or_insert_with(|| accepted + context.cluster.timing().poll_interval());
        None
    }

    /// Handles the replies in one message, turning successes into completions. Returns the total size of the
    /// completed commands, and the requests that still need a task.
    pub(super) fn answered(
        &mut self,
        cluster: &Cluster,
        answers: Vec<Answered>,
        completions: &mut Vec<Completion>,
    ) -> (usize, Vec<Unfinished>) {
        let (mut bytes, mut unfinished, mut good) = (0usize, Vec::new(), None);
        completions.reserve(answers.len());
        for Answered { token, outcome } in answers {
            let Some(call) = self.calls.remove(&token) else { continue };
            let sent = outcome.is_sent();
            match outcome.of(&call.route.addr, &call.request) {
                result @ Ok(_) => {
                    call.in_flight.record(&result);
                    completions.push(Completion { token, result });
                    bytes = bytes.saturating_add(call.request.command_bytes());
                    good = Some((call.route, call.request));
                }
                result if call.is_withdrawn => {
                    call.in_flight.record(&result);
                    completions.push(Completion { token, result });
                    bytes = bytes.saturating_add(call.request.command_bytes());
                }
                error => unfinished.push(call.unfinished(token, Sent::of(sent), FirstAnswer::Here(error))),
            }
        }
        if let Some((route, request)) = good {
            cluster.served(&route.addr, &request);
        }
        (bytes, unfinished)
    }

    /// Waits until it is time to call [`Self::overdue`].
    pub(super) async fn poll_due(&self) {
        match self.poll_at {
            Some(at) => sleep_until(at).await,
            None => std::future::pending().await,
        }
    }

    /// Returns the requests that have waited too long.
    pub(super) fn overdue(&mut self, timing: Timing) -> Vec<Unfinished> {
        let now = Instant::now();
        self.poll_at = (!self.calls.is_empty()).then(|| now + timing.poll_interval());
        self.take(|call| now.duration_since(call.accepted) >= timing.poll_interval())
    }

    /// Returns a cancelled request. If its reply is already queued, it stays here, and that reply is final.
    pub(super) fn withdraw(&mut self, token: Token) -> Option<Unfinished> {
        self.calls.get_mut(&token)?.is_withdrawn = true;
        self.one(token)
    }

    /// Returns the request with this token, if it is here.
    fn one(&mut self, token: Token) -> Option<Unfinished> {
        let call = self.calls.remove(&token)?;
        match call.route.connection.adopt(call.number) {
            Some(asked) => Some(call.unfinished(token, asked.sent.clone(), FirstAnswer::Awaited(asked))),
            None => {
                // Its reply is already queued for this task.
                self.calls.insert(token, call);
                None
            }
        }
    }

    /// Returns all requests for which `wanted` holds.
    fn take(&mut self, wanted: impl Fn(&FastCall) -> bool) -> Vec<Unfinished> {
        let tokens: Vec<Token> = self.calls.iter().filter(|(_, call)| wanted(call)).map(|(token, _)| *token).collect();
        tokens.into_iter().filter_map(|token| self.one(token)).collect()
    }

    /// Returns all requests.
    pub(super) fn all(&mut self) -> Vec<Unfinished> {
        self.take(|_| true)
    }
}
