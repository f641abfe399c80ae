//! The client side of the `Calls` method. All calls to one node are multiplexed over one stream in each direction.
//!
//! ```text
//!   ask ──► queue ──(HTTP/2 has room)──► one message with everything that is there ──► node
//!   ask ◄── by its number ◄── one message with all answers that are there ◄──────────── node
//! ```
//!
//! Invariants (S15, three outcomes): a call that is still queued was definitely not executed, and is never sent
//! after its caller has cancelled. Once a call has left the queue it may have been executed, unless the node's
//! reply rejects it.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tokio_stream::Stream;
use tonic::client::Grpc;
use tonic::{Status, Streaming};

use super::client::Sent;
use super::connection_event::{Answered, ConnectionEvent, Outcome};
use super::home_cluster::{ClientLink, NodeCluster};
use crate::cluster::Uid;
use crate::core::answer_margin;
use crate::error::Result;
use crate::request::{Group, NO_GROUP, Reply, Request, Token, late_for_window};
use crate::sys::locks::lock;
use crate::transport::connection::sanitized_channel::SanitizedChannel;
use crate::transport::protocol::calls_codec::{
    decode_answers, decode_members, encode_numbered, encode_overload_timeouts, encode_withdrawal,
};
use crate::transport::protocol::codec::MAX_REPLY;
use crate::transport::protocol::envelope::{Envelope, Parts};
use crate::transport::protocol::methods::{CALLS, CALLS_MESSAGE, OPEN_CALLS};
use crate::transport::types::unreachable::Unreachable;

/// The overhead of a reply in bytes: its number, the length prefixes and the envelope.
const AROUND: usize = 64;
/// The maximum encoded size of a withdrawal.
const WITHDRAWAL: usize = 16;

/// The caller that waits for an answer, and whether the call was sent.
enum Caller {
    Task {
        answer: oneshot::Sender<Result<Result<Reply>>>,
        sent: Sent,
    },
    /// The client's main task, which receives all replies in a message as one batch.
    Client {
        token: Token,
        sent: bool,
    },
}

impl Caller {
    fn is_sent(&self) -> bool {
        match self {
            Caller::Task { sent, .. } => sent.get(),
            Caller::Client { sent, .. } => *sent,
        }
    }
}

struct Queued {
    number: u64,
    encoded: Bytes,
    group: Group,
    delayed: Option<Box<Delayed>>,
}

/// A command with a timeout that has found the stream full. The node must learn how much of that time is left, or it
/// would work for callers that have given up (S39, admission).
struct Delayed {
    request: Request,
    timeout: Duration,
    since: Instant,
}

impl Delayed {
    fn time_left(&self) -> Duration {
        self.timeout.saturating_sub(self.since.elapsed())
    }

    /// Whether the remaining time is too short for a definite answer.
    fn is_late(&self) -> bool {
        let margin = answer_margin(u64::try_from(self.timeout.as_micros()).unwrap_or(u64::MAX));
        self.time_left() <= Duration::from_micros(margin)
    }
}

/// The last group to reach the front of the queue. Its other commands are sent if its first one was.
#[derive(Default)]
struct LastGroup {
    group: Group,
    is_late: bool,
}

impl Queued {
    /// Encodes the call with its remaining time. Returns `None` if it is too late to be sent.
    fn encode(&self, last: &mut LastGroup) -> Option<Bytes> {
        let mut is_late = self.delayed.as_ref().is_some_and(|delayed| delayed.is_late());
        if self.group != NO_GROUP {
            if self.group != last.group {
                *last = LastGroup { group: self.group, is_late };
            }
            is_late = last.is_late;
        }

        match &self.delayed {
            _ if is_late => None,
            Some(delayed) => encode_numbered(self.number, &delayed.request, Some(delayed.time_left())),
            None => Some(self.encoded.clone()),
        }
    }
}

#[derive(Default)]
struct LineState {
    next: u64,
    /// Calls not yet handed to the connection. Some may have been cancelled.
    queue: VecDeque<Queued>,
    last_group: LastGroup,
    waiting: HashMap<u64, Caller>,
    /// Outcomes of calls without a task, buffered until [`Line::tell`].
    untold: Vec<Answered>,
    /// The number of calls sent but not yet answered.
    open: usize,
    /// Calls that were sent and then cancelled.
    withdrawn: Vec<u64>,
    /// The calls that have failed for overload in this client, and that the node has yet to hear of.
    overload_timeouts: u32,
    /// The reason why the stream has ended.
    ended: Option<Status>,
    waker: Option<Waker>,
}

impl LineState {
    /// Passes an answer to its caller. Returns false if none waits for it.
    fn complete(&mut self, number: u64, answer: Result<Result<Reply>>) -> bool {
        let Some(caller) = self.waiting.remove(&number) else { return false };
        match caller {
            Caller::Task { answer: to, .. } => drop(to.send(answer)),
            Caller::Client { token, .. } => self.untold.push(Answered { token, outcome: Outcome::Answer(answer) }),
        }
        true
    }
}

struct Line {
    state: Mutex<LineState>,
    client: ClientLink,
}

fn wake(mut state: MutexGuard<'_, LineState>) {
    let waker = state.waker.take();
    drop(state);
    waker.into_iter().for_each(Waker::wake);
}

impl Line {
    fn new(client: ClientLink) -> Arc<Self> {
        Arc::new(Line { state: Mutex::default(), client })
    }

    /// Queues a call and returns its number. `None`: the call is too large for the stream.
    fn put(&self, request: &Request, timeout: Option<Duration>, caller: impl FnOnce() -> Caller) -> Option<u64> {
        let mut state = lock(&self.state);
        let number = state.next;
        let call = encode_numbered(number, request, timeout)?;
        state.next = number.wrapping_add(1);
        if state.ended.is_none() {
            // The client's own windows keep queries and the commands of a session from filling the stream.
            let is_plain_command = matches!(request, Request::Propose(_) | Request::ProposeInGroup(..));
            let timeout = timeout.filter(|_| is_plain_command && state.waiting.len() >= OPEN_CALLS);
            let delayed =
                timeout.map(|timeout| Box::new(Delayed { request: request.clone(), timeout, since: Instant::now() }));
            state.waiting.insert(number, caller());
            state.queue.push_back(Queued { number, encoded: call, group: request.group(), delayed });
            wake(state);
        }
        Some(number)
    }

    fn ask(self: &Arc<Self>, request: &Request, timeout: Option<Duration>, sent: &Sent) -> Option<Asked> {
        let (answer, answered) = oneshot::channel();
        let number = self.put(request, timeout, || Caller::Task { answer, sent: sent.clone() })?;
        Some(Asked { line: Arc::clone(self), number, sent: sent.clone(), answered })
    }

    /// Hands a call over to a task. Returns `None` if its outcome is already queued for the client.
    fn adopt(self: &Arc<Self>, number: u64) -> Option<Asked> {
        let mut state = lock(&self.state);
        let caller = state.waiting.get_mut(&number)?;
        let (answer, answered) = oneshot::channel();
        let sent = Sent::of(caller.is_sent());
        *caller = Caller::Task { answer, sent: sent.clone() };
        Some(Asked { line: Arc::clone(self), number, sent, answered })
    }

    /// Returns everything that may be sent now, as the pieces of one message.
    fn poll_message(&self, cx: &mut Context<'_>) -> Poll<Option<Vec<Bytes>>> {
        let mut state = lock(&self.state);
        let LineState { queue, last_group, waiting, open, withdrawn, overload_timeouts, ended, waker, .. } =
            &mut *state;
        if ended.is_some() {
            return Poll::Ready(None);
        }
        let (mut parts, mut bytes) = (Vec::new(), 0usize);
        if *overload_timeouts > 0 {
            let report = encode_overload_timeouts(std::mem::take(overload_timeouts));
            bytes = report.len();
            parts.push(report);
        }
        // Send withdrawals first, because they make room for new calls.
        while bytes.saturating_add(WITHDRAWAL) <= CALLS_MESSAGE {
            let Some(number) = withdrawn.pop() else { break };
            let withdrawal = encode_withdrawal(number);
            bytes = bytes.saturating_add(withdrawal.len());
            parts.push(withdrawal);
        }
        let mut too_late = Vec::new();
        while *open < OPEN_CALLS {
            let Some(queued @ Queued { number, .. }) = queue.front() else { break };
            if let Some(caller) = waiting.get_mut(number) {
                let Some(call) = queued.encode(last_group) else {
                    too_late.push(*number);
                    queue.pop_front();
                    continue;
                };
                bytes = bytes.saturating_add(call.len());
                if bytes > CALLS_MESSAGE {
                    break;
                }
                match caller {
                    Caller::Task { sent, .. } => sent.set(),
                    Caller::Client { sent, .. } => *sent = true,
                }
                *open = open.saturating_add(1);
                parts.push(call);
            }
            queue.pop_front();
        }
        if parts.is_empty() {
            *waker = Some(cx.waker().clone());
        }
        if !too_late.is_empty() {
            self.reject_late(state, too_late);
        }
        if parts.is_empty() {
            return Poll::Pending;
        }
        Poll::Ready(Some(parts))
    }

    /// Fails commands that were never sent.
    fn reject_late(&self, mut state: MutexGuard<'_, LineState>, numbers: Vec<u64>) {
        for number in numbers {
            state.complete(number, Ok(Err(late_for_window())));
            state.overload_timeouts = state.overload_timeouts.saturating_add(1);
        }
        wake(state);
        self.tell();
    }

    fn answered(&self, number: u64, answer: Result<Result<Reply>>) {
        let mut state = lock(&self.state);
        // The answer may have crossed with the withdrawal of its call.
        if state.complete(number, answer) {
            state.open = state.open.saturating_sub(1);
        }
    }

    /// Reports finished calls to the client, and sends more if there is now room.
    fn tell(&self) {
        let mut state = lock(&self.state);
        let untold = std::mem::take(&mut state.untold);
        if state.queue.is_empty() {
            drop(state);
        } else {
            wake(state);
        }
        if !untold.is_empty() {
            // A client that has ended needs no answers.
            let _ = self.client.heard.send(ConnectionEvent::Answers(untold));
        }
    }

    /// Cancels a call, and notifies the node if the call was already sent.
    fn give_up(&self, number: u64) {
        let mut state = lock(&self.state);
        let Some(caller) = state.waiting.remove(&number) else { return };
        if caller.is_sent() {
            state.open = state.open.saturating_sub(1);
            state.withdrawn.push(number);
            wake(state);
        } else if state.queue.len() > state.waiting.len().saturating_mul(2).saturating_add(64) {
            let LineState { queue, waiting, .. } = &mut *state;
            queue.retain(|call| waiting.contains_key(&call.number));
        }
    }

    fn end(&self, why: Status) {
        let mut state = lock(&self.state);
        state.queue.clear();
        for caller in std::mem::take(&mut state.waiting).into_values() {
            // A task learns of the end when its sender is dropped.
            if let Caller::Client { token, sent } = caller {
                state.untold.push(Answered { token, outcome: Outcome::Ended { sent, why: why.clone() } });
            }
        }
        state.ended.get_or_insert(why);
        wake(state);
        self.tell();
    }

    fn ended(&self) -> Status {
        lock(&self.state).ended.clone().unwrap_or_else(|| Status::unavailable("the call stream has ended"))
    }
}

/// A call that a task is waiting for. Dropping this cancels the call.
pub struct Asked {
    line: Arc<Line>,
    number: u64,
    /// Whether the call was handed to the connection.
    pub sent: Sent,
    answered: oneshot::Receiver<Result<Result<Reply>>>,
}

impl Asked {
    /// Waits for the answer. The request was sent to `addr`.
    pub async fn outcome(mut self, addr: &str, request: &Request) -> Result<Reply> {
        let outcome = match (&mut self.answered).await {
            Ok(answer) => Outcome::Answer(answer),
            Err(_) => Outcome::Ended { sent: self.sent.get(), why: self.line.ended() },
        };
        outcome.of(addr, request)
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        self.line.give_up(self.number);
    }
}

/// The request body of the stream.
struct CallsBody(Arc<Line>);

impl Stream for CallsBody {
    type Item = Parts;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Parts>> {
        self.0.poll_message(cx).map(|message| message.map(Parts::from))
    }
}

async fn read(mut answers: Streaming<Bytes>, line: Arc<Line>, addr: String) {
    let why = loop {
        match answers.message().await {
            Ok(Some(message)) => {
                if let Some(members) = decode_members(&message) {
                    // A node that had no cluster when the client connected names it here, before it
                    // answers anything that was done there.
                    let cluster = Uid::from_bytes(&members.cluster).map_or(NodeCluster::Untold, NodeCluster::Is);
                    if let Err(other) = line.client.admit(&addr, cluster) {
                        break Status::failed_precondition(other.reason);
                    }
                    let _ = line.client.heard.send(ConnectionEvent::Members { from: addr.clone(), members });
                    continue;
                }
                if decode_answers(&message, &mut |number, answer| line.answered(number, answer)).is_err() {
                    break Status::data_loss("the replies are malformed");
                }
                line.tell();
            }
            Ok(None) => break Status::unavailable("the node has ended the call stream"),
            Err(status) => break status,
        }
    };
    line.end(why);
}

struct EndOnDrop {
    line: Arc<Line>,
    reader: AbortHandle,
}

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.line.end(Status::cancelled("the client was closed"));
        self.reader.abort();
    }
}

/// The call stream to one node. It is closed when the last clone is dropped.
#[derive(Clone)]
pub struct CallStream(Arc<EndOnDrop>);

impl CallStream {
    /// Opens the stream. Returns `None` if that fails, as when the node has no free slot for the
    /// stream. `client` receives the outcomes of [`Self::submit`], and the cluster information from the node at
    /// `addr`. Returns an error if that node belongs to a different cluster.
    pub async fn open(channel: SanitizedChannel, addr: &str, client: ClientLink) -> Result<Option<Self>, Unreachable> {
        let mut grpc = Grpc::new(channel).max_decoding_message_size(MAX_REPLY.saturating_add(AROUND));
        if grpc.ready().await.is_err() {
            return Ok(None);
        }
        let line = Line::new(client.clone());
        let body = tonic::Request::new(CallsBody(Arc::clone(&line)));
        let path = PathAndQuery::from_static(CALLS);
        let opened = grpc.streaming(body, path, Envelope::default()).await;
        client.admit(
            addr,
            NodeCluster::told_in(opened.as_ref().map_or_else(Status::metadata, |answers| answers.metadata())),
        )?;
        let Ok(answers) = opened.map(tonic::Response::into_inner) else { return Ok(None) };
        let reader = tokio::spawn(read(answers, Arc::clone(&line), addr.to_owned())).abort_handle();
        Ok(Some(CallStream(Arc::new(EndOnDrop { line, reader }))))
    }

    pub fn has_ended(&self) -> bool {
        lock(&self.0.line.state).ended.is_some()
    }

    pub fn report_overload_timeout(&self) {
        let mut state = lock(&self.0.line.state);
        state.overload_timeouts = state.overload_timeouts.saturating_add(1);
        wake(state);
    }

    /// Sends a request. `None`: it is too large for the stream, and was not sent.
    pub fn ask(&self, request: &Request, timeout: Option<Duration>, sent: &Sent) -> Option<Asked> {
        self.0.line.ask(request, timeout, sent)
    }

    /// Sends a request without a task, and returns its number, or `None` if it was not sent.
    pub fn submit(&self, token: Token, request: &Request, timeout: Option<Duration>) -> Option<u64> {
        // An ended stream does not accept the call, so the client would never receive an outcome for it.
        let mut taken = false;
        let number = self.0.line.put(request, timeout, || {
            taken = true;
            Caller::Client { token, sent: false }
        })?;
        taken.then_some(number)
    }

    /// Hands a request from [`Self::submit`] over to a task. Returns `None` if its outcome is already queued for
    /// the client.
    pub fn adopt(&self, number: u64) -> Option<Asked> {
        self.0.line.adopt(number)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;
    use crate::error::{Committed, Error, ErrorCode};
    use crate::request::Timeout;
    use crate::transport::protocol::calls_codec::{ClientMessage, decode_calls, decode_overload_timeouts};

    fn propose() -> Request {
        Request::Propose(vec![7; 100].into())
    }

    fn line() -> Arc<Line> {
        Line::new(ClientLink::new(mpsc::unbounded_channel().0))
    }

    /// Returns the numbers of the next message: those of calls, and those that are withdrawn.
    fn taken(line: &Line) -> Option<(Vec<u64>, Vec<u64>)> {
        let Poll::Ready(Some(message)) = line.poll_message(&mut Context::from_waker(Waker::noop())) else {
            return None;
        };
        let (mut calls, mut withdrawn) = (Vec::new(), Vec::new());
        decode_calls(&message.concat(), &mut |said| {
            match said {
                ClientMessage::Call { number, .. } => calls.push(number),
                ClientMessage::Withdrawn { number } => withdrawn.push(number),
            }
            Ok(())
        })
        .unwrap();
        Some((calls, withdrawn))
    }

    #[test]
    fn s15_a_call_counts_as_sent_from_the_message_on_that_holds_it() {
        let line = line();
        let sent = [(); 3].map(|()| Sent::default());
        let mut asked = Vec::from([0, 1].map(|n| line.ask(&propose(), None, &sent[n]).unwrap()));
        assert_eq!(taken(&line), Some((vec![0, 1], vec![])));
        asked.push(line.ask(&propose(), None, &sent[2]).unwrap());
        assert_eq!(sent.each_ref().map(Sent::get), [true, true, false]);
        line.end(Status::unavailable("gone"));
        assert_eq!(taken(&line), None);
        assert!(asked.iter_mut().all(|asked| asked.answered.try_recv().is_err()));
        assert!(!sent[2].get(), "it never was on its way");
        assert_eq!(line.ended().message(), "gone");
    }

    #[test]
    fn a_call_that_was_given_up_is_not_sent_or_the_node_is_told() {
        let line = line();
        let first = line.ask(&propose(), None, &Sent::default());
        assert_eq!(taken(&line), Some((vec![0], vec![])));
        let (second, _third) =
            (line.ask(&propose(), None, &Sent::default()), line.ask(&propose(), None, &Sent::default()));
        drop(first);
        drop(second);
        assert_eq!(taken(&line), Some((vec![2], vec![0])));
        line.answered(0, Ok(Ok(Reply::Done)));
        assert_eq!(lock(&line.state).open, 1);
    }

    #[test]
    fn what_nobody_waits_for_does_not_stay_in_the_queue() {
        let line = line();
        let _one = line.ask(&propose(), None, &Sent::default());
        for _ in 0..1000 {
            drop(line.ask(&propose(), None, &Sent::default()));
        }
        assert!(lock(&line.state).queue.len() < 100);
        assert_eq!(taken(&line), Some((vec![0], vec![])));
    }

    #[test]
    fn no_more_calls_are_under_way_than_the_node_takes_and_a_message_has_its_limit() {
        let line = line();
        let _asked: Vec<_> =
            (0..OPEN_CALLS + 10).map(|_| line.ask(&propose(), None, &Sent::default()).unwrap()).collect();
        let mut calls = 0;
        while let Some((numbers, _)) = taken(&line) {
            assert!(numbers.len() * 100 < CALLS_MESSAGE);
            calls += numbers.len();
        }
        assert_eq!(calls, OPEN_CALLS);
        let refused = Error::not_done(ErrorCode::Overloaded, "full");
        assert_eq!(refused.committed, Committed::No);
        line.answered(5, Ok(Err(refused)));
        assert_eq!(taken(&line), Some((vec![OPEN_CALLS as u64], vec![])));
    }

    #[test]
    fn s39_a_command_that_waits_for_a_full_stream_loses_that_time() {
        let (line, hour) = (line(), Duration::from_secs(3600));
        let _open: Vec<_> = (0..OPEN_CALLS).map(|_| line.ask(&propose(), None, &Sent::default())).collect();
        let [mut late, _in_time] =
            [Duration::ZERO, hour].map(|left| line.ask(&propose(), Some(left), &Sent::default()).unwrap());
        while taken(&line).is_some() {}

        line.answered(0, Ok(Ok(Reply::Done)));
        let next_message = || match line.poll_message(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(parts)) => parts.concat(),
            _ => panic!("no message"),
        };
        let mut timeouts = Vec::new();
        let mut note = |said| {
            let ClientMessage::Call { call: Ok((_, Timeout::After(left))), .. } = said else { panic!("{said:?}") };
            timeouts.push(left);
            Ok(())
        };
        decode_calls(&next_message(), &mut note).unwrap();
        assert!(matches!(timeouts[..], [left] if left < hour));
        assert!(late.answered.try_recv().unwrap().unwrap().unwrap_err().is_overload_timeout() && !late.sent.get());
        assert_eq!(decode_overload_timeouts(&next_message()), Some(1));
    }

    #[test]
    fn s39_a_full_stream_sends_or_rejects_a_group_whole() {
        let line = line();
        let _open: Vec<_> = (1..OPEN_CALLS).map(|_| line.ask(&propose(), None, &Sent::default())).collect();
        let asked = [(7, 0), (7, 0), (8, 0), (8, 3600)].map(|(group, seconds)| {
            let timeout = Some(Duration::from_secs(seconds));
            line.ask(&Request::command(group, "x".into()), timeout, &Sent::default()).unwrap()
        });
        while taken(&line).is_some() {}

        (0..3).for_each(|number| line.answered(number, Ok(Ok(Reply::Done))));
        taken(&line);
        assert_eq!(asked.map(|it| it.sent.get()), [true, true, false, false]);
    }

    #[test]
    fn s15_calls_without_a_task_end_together_or_get_a_task() {
        let (client, mut told) = mpsc::unbounded_channel();
        let line = Line::new(ClientLink::new(client));
        let submit = |token| line.put(&propose(), None, || Caller::Client { token, sent: false }).unwrap();
        let numbers = [10, 11, 12, 13].map(submit);
        assert_eq!(taken(&line), Some((numbers.to_vec(), vec![])));
        submit(14);
        line.answered(numbers[2], Ok(Ok(Reply::Done)));
        line.answered(numbers[0], Ok(Ok(Reply::Done)));
        line.tell();
        let tokens = |heard| {
            let ConnectionEvent::Answers(all) = heard else { panic!("no answers") };
            all.into_iter().map(|one| (one.token, one.outcome.is_sent())).collect::<Vec<_>>()
        };
        assert_eq!(tokens(told.try_recv().unwrap()), [(12, true), (10, true)]);
        assert!(line.adopt(numbers[0]).is_none(), "its answer was told");
        let mut adopted = line.adopt(numbers[1]).unwrap();
        assert!(adopted.sent.get());
        line.answered(numbers[1], Ok(Ok(Reply::Done)));
        assert_eq!(adopted.answered.try_recv().unwrap(), Ok(Ok(Reply::Done)));
        line.end(Status::unavailable("gone"));
        let mut ended = tokens(told.try_recv().unwrap());
        ended.sort_unstable();
        assert_eq!(ended, [(13, true), (14, false)]);
    }
}
