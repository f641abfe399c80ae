//! The queue of replies for a client whose calls all share one stream.
//!
//! Queued replies are batched into one message when HTTP/2 has room. Replies that the client has not read stay here
//! and keep their share of the budgets for calls and replies. Large results are referenced, not copied.

use std::collections::{HashSet, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::sleep;
use tokio_stream::Stream;
use tonic::Status;

use crate::budget::{Account, CallCharge};
use crate::error::Result;
use crate::request::Reply;
use crate::sys::locks::lock;
use crate::transport::protocol::encoded_answer::EncodedAnswer;
use crate::transport::protocol::methods::OPEN_CALLS;

/// The target message size in bytes. A message is larger only if it holds a single larger reply.
const FILLED: usize = 256 << 10;
/// Stop reading calls from a client when its unread replies exceed this many bytes.
const UNREAD: usize = 1 << 20;

#[derive(Debug, Default)]
struct AnswerMessage {
    /// The message is `pieces`, followed by `end`.
    pieces: Vec<Bytes>,
    end: BytesMut,
    bytes: usize,
    /// The permits of its calls.
    booked: Option<CallCharge>,
}

impl AnswerMessage {
    fn push(&mut self, answer: EncodedAnswer, booked: Option<CallCharge>) {
        self.bytes = self.bytes.saturating_add(answer.bytes());
        self.end.extend_from_slice(&answer.head);
        if !answer.tail.is_empty() {
            self.pieces.extend([self.end.split().freeze(), answer.tail]);
        }
        match (&mut self.booked, booked) {
            (Some(all), Some(booked)) => all.merge(booked),
            (None, booked) => self.booked = booked,
            (Some(_), None) => {}
        }
    }

    fn into_pieces(mut self) -> Vec<Bytes> {
        if !self.end.is_empty() {
            self.pieces.push(self.end.freeze());
        }
        self.pieces
    }
}

#[derive(Debug, Default)]
struct State {
    /// The numbers of the calls that the client waits for.
    open: HashSet<u64>,
    messages: VecDeque<AnswerMessage>,
    /// The latest member list, until it is sent.
    members: Option<Bytes>,
    unread: usize,
    messages_taken: u64,
    /// Set when no more calls will arrive. An error also ends the replies.
    over: Option<Result<(), Status>>,
    /// Whether the client can get no more replies.
    is_broken: bool,
    /// Whether the driver has received all calls.
    is_end_received: bool,
    waker: Option<Waker>,
}

#[derive(Debug)]
pub struct AnswerStream {
    state: Mutex<State>,
    /// Notified whenever HTTP/2 takes a message, and when the client disconnects.
    taken: Notify,
    account: Account,
    _slot: OwnedSemaphorePermit,
}

/// The reason why a call cannot be opened.
#[derive(Debug, PartialEq, Eq)]
pub enum NotOpened {
    /// Another call with this number is in flight.
    Twice,
    TooMany,
}

/// Releases the lock, and then wakes the task that sends the replies.
fn wake(mut state: MutexGuard<'_, State>) {
    let waker = state.waker.take();
    drop(state);
    waker.into_iter().for_each(Waker::wake);
}

impl AnswerStream {
    /// `slot` counts this stream against the limit on call streams from all clients.
    pub fn new(account: Account, slot: OwnedSemaphorePermit) -> Arc<Self> {
        Arc::new(AnswerStream { state: Mutex::default(), taken: Notify::new(), account, _slot: slot })
    }

    /// Notes that the client waits for the answer with this number.
    pub fn open(&self, number: u64) -> Result<(), NotOpened> {
        let mut state = lock(&self.state);
        if state.open.contains(&number) {
            return Err(NotOpened::Twice);
        }
        let too_many = state.open.len() >= OPEN_CALLS;
        // A rejected call also counts as open until its rejection is queued.
        state.open.insert(number);
        if too_many {
            return Err(NotOpened::TooMany);
        }
        Ok(())
    }

    /// Records that the client has cancelled this call.
    pub fn withdrawn(&self, number: u64) {
        lock(&self.state).open.remove(&number);
    }

    pub fn awaits(&self, number: u64) -> bool {
        lock(&self.state).open.contains(&number)
    }

    /// Whether the driver may drop this call. The calls of a broken stream go together, once it has received the last
    /// one. Otherwise that could be applied without the earlier ones, which the client resends (S39, admission).
    pub fn is_abandoned(&self, number: u64) -> bool {
        let state = lock(&self.state);
        match state.is_broken {
            true => state.is_end_received,
            false => !state.open.contains(&number),
        }
    }

    /// Queues a reply, unless the client has stopped waiting for it. `booked` is the call's budget permit, which is
    /// released when HTTP/2 takes the reply.
    pub fn answer(&self, number: u64, answer: Result<Reply>, booked: Option<CallCharge>) {
        let mut state = lock(&self.state);
        if !state.open.remove(&number) {
            return;
        }
        let answer = EncodedAnswer::new(&self.account, answer).numbered(number);
        state.unread = state.unread.saturating_add(answer.bytes());
        if state.messages.back().is_none_or(|last| last.bytes.saturating_add(answer.bytes()) > FILLED) {
            state.messages.push_back(AnswerMessage::default());
        }
        if let Some(message) = state.messages.back_mut() {
            message.push(answer, booked);
        }
        wake(state);
    }

    /// Queues a member list for the client, replacing any that has not been sent yet.
    pub fn name_members(&self, message: Bytes) {
        let mut state = lock(&self.state);
        state.members = Some(message);
        wake(state);
    }

    /// Waits until the client has read most of its answers.
    pub async fn room(&self) {
        loop {
            let taken = self.taken.notified();
            if lock(&self.state).unread <= UNREAD {
                return;
            }
            taken.await;
        }
    }

    /// Returns once the client has had a large backlog of replies for `patience` without reading any.
    pub async fn stalled(&self, patience: Duration) {
        let mut before = None;
        loop {
            let now = {
                let state = lock(&self.state);
                (state.unread > UNREAD).then_some(state.messages_taken)
            };
            if now.is_some() && now == before {
                return;
            }
            before = now;
            sleep(patience).await;
        }
    }

    /// Ends the reply stream: after the last open call if the client has finished sending, or immediately on an
    /// error. On an error, a large backlog of unread replies is discarded.
    pub fn end(&self, why: Result<(), Status>) {
        let mut state = lock(&self.state);
        if why.is_err() {
            state.is_broken = true;
            state.open.clear();
            if state.unread > UNREAD {
                state.messages.clear();
                state.unread = 0;
            }
        }
        state.over = Some(why);
        wake(state);
    }

    fn poll_message(&self, cx: &mut Context<'_>) -> Poll<Option<Result<Vec<Bytes>, Status>>> {
        let mut state = lock(&self.state);
        if let Some(message) = state.members.take() {
            return Poll::Ready(Some(Ok(vec![message])));
        }
        if let Some(message) = state.messages.pop_front() {
            state.unread = state.unread.saturating_sub(message.bytes);
            state.messages_taken = state.messages_taken.wrapping_add(1);
            drop(state);
            self.taken.notify_one();
            return Poll::Ready(Some(Ok(message.into_pieces())));
        }
        let finished = state.open.is_empty();
        match &mut state.over {
            Some(Err(status)) => {
                let status = status.clone();
                state.over = Some(Ok(()));
                Poll::Ready(Some(Err(status)))
            }
            Some(Ok(())) if finished => Poll::Ready(None),
            _ => {
                state.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    /// Discards all state after the client has disconnected.
    fn hung_up(&self) {
        let mut state = lock(&self.state);
        state.is_broken = true;
        state.open.clear();
        state.unread = 0;
        let messages = std::mem::take(&mut state.messages);
        drop(state);
        drop(messages);
        self.taken.notify_one();
    }
}

/// Follows the last call of a stream on its way to the driver.
#[derive(Debug)]
pub struct EndOfCalls(pub Arc<AnswerStream>);

impl EndOfCalls {
    /// Notes that all calls have arrived, and returns their client.
    pub fn receive(self) -> Account {
        lock(&self.0.state).is_end_received = true;
        self.0.account.clone()
    }
}

/// The response body from which HTTP/2 reads the replies. It is dropped when the client disconnects.
pub struct AnswersBody(pub Arc<AnswerStream>);

impl Stream for AnswersBody {
    type Item = Result<Vec<Bytes>, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_message(cx)
    }
}

impl Drop for AnswersBody {
    fn drop(&mut self) {
        self.0.hung_up();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Budget;
    use crate::error::ErrorCode;
    use crate::transport::protocol::calls_codec::decode_answers;

    const BUDGET: usize = 100 << 20;

    fn stream() -> (Budget, Arc<AnswerStream>) {
        let budget = Budget::for_replies(BUDGET as u64);
        let slot = Arc::new(tokio::sync::Semaphore::new(1)).try_acquire_owned().unwrap();
        let stream = AnswerStream::new(budget.account(), slot);
        (budget, stream)
    }

    fn taken(stream: &AnswerStream) -> Poll<Option<Result<Vec<u64>, String>>> {
        stream.poll_message(&mut Context::from_waker(Waker::noop())).map(|message| {
            message.map(|message| {
                let mut numbers = Vec::new();
                decode_answers(&message.map_err(|s| s.message().to_owned())?.concat(), &mut |n, _| numbers.push(n))
                    .unwrap();
                Ok(numbers)
            })
        })
    }

    fn result(bytes: usize) -> Result<Reply> {
        Ok(Reply::Applied { index: 1, term: 1, data: vec![0; bytes] })
    }

    #[test]
    fn all_answers_that_are_there_go_into_one_message_and_none_that_nobody_awaits() {
        let (_, stream) = stream();
        (1..=4).for_each(|n| stream.open(n).unwrap());
        assert_eq!(stream.open(3), Err(NotOpened::Twice));
        stream.withdrawn(2);
        for number in [4, 2, 1, 1, 9] {
            stream.answer(number, result(10), None);
        }
        assert_eq!(taken(&stream), Poll::Ready(Some(Ok(vec![4, 1]))));
        assert_eq!(taken(&stream), Poll::Pending);
        // The client has said everything, and gets its last answer.
        stream.end(Ok(()));
        assert_eq!(taken(&stream), Poll::Pending);
        stream.answer(3, result(10), None);
        assert_eq!(taken(&stream), Poll::Ready(Some(Ok(vec![3]))));
        assert_eq!(taken(&stream), Poll::Ready(None));
    }

    #[test]
    fn a_client_that_reads_late_gets_the_newest_members() {
        let (_, stream) = stream();
        stream.name_members(Bytes::from_static(b"old"));
        stream.name_members(Bytes::from_static(b"new"));
        let next = || stream.poll_message(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(next(), Poll::Ready(Some(Ok(message))) if message == ["new"]));
        assert!(next().is_pending());
    }

    #[test]
    fn a_failure_ends_the_answers_at_once() {
        let (_, stream) = stream();
        stream.open(1).unwrap();
        stream.end(Err(Status::aborted("as a test wants it")));
        assert!(!stream.awaits(1));
        assert_eq!(taken(&stream), Poll::Ready(Some(Err("as a test wants it".into()))));
        assert_eq!(taken(&stream), Poll::Ready(None));
    }

    #[test]
    fn s39_the_calls_of_a_broken_stream_are_abandoned_together_after_the_last_one() {
        let abandoned = |stream: &AnswerStream| [1, 2, 3].map(|number| stream.is_abandoned(number));
        for end in [Ok(()), Err(Status::aborted("reset"))] {
            let (_, stream) = stream();
            (1..=2).for_each(|number| stream.open(number).unwrap());
            stream.withdrawn(1);
            assert!(stream.is_abandoned(1) && !stream.is_abandoned(2));

            // The reader can still find calls in its buffer.
            drop(AnswersBody(Arc::clone(&stream)));
            stream.open(3).unwrap();
            stream.end(end);
            assert_eq!(abandoned(&stream), [false; 3]);

            EndOfCalls(Arc::clone(&stream)).receive();
            assert_eq!(abandoned(&stream), [true; 3]);
        }
    }

    #[test]
    fn calls_under_way_are_bounded_in_number() {
        let (_, stream) = stream();
        assert!((0..OPEN_CALLS as u64).all(|n| stream.open(n).is_ok()));
        assert_eq!(stream.open(OPEN_CALLS as u64), Err(NotOpened::TooMany));
        assert!(stream.awaits(OPEN_CALLS as u64), "its refusal");
    }

    #[test]
    fn unread_answers_are_charged_until_they_are_read_or_the_client_is_gone() {
        let (replies, stream) = stream();
        let (share, calls) = (replies.call_account(), || replies.shares()[1].used.unwrap());
        for number in 0..5 {
            stream.open(number).unwrap();
            stream.answer(number, result(10 << 20), Some(share.take(1024).unwrap()));
        }
        assert_eq!((replies.reply_status().size, calls()), (50 << 20, 5 * 1024));
        assert_eq!(taken(&stream), Poll::Ready(Some(Ok(vec![0]))));
        assert_eq!((replies.reply_status().size, calls()), (40 << 20, 4 * 1024));
        drop(AnswersBody(Arc::clone(&stream)));
        assert_eq!((replies.reply_status().size, calls()), (0, 0));
    }

    #[test]
    fn a_client_that_does_not_read_is_no_longer_read_from() {
        crate::transport::tests::run(async {
            let (_, stream) = stream();
            stream.open(1).unwrap();
            stream.answer(1, result(UNREAD), None);
            tokio::select! {
                biased;
                () = stream.room() => panic!("there is room"),
                () = stream.stalled(Duration::from_millis(1)) => {}
            }
            assert!(taken(&stream).is_ready());
            tokio::select! {
                biased;
                () = stream.room() => {}
                () = stream.stalled(Duration::ZERO) => panic!("nothing is unread"),
            }
        });
    }

    #[test]
    fn an_answer_too_large_for_any_message_says_so() {
        let (_, stream) = stream();
        stream.open(1).unwrap();
        stream.answer(1, result(64 << 20), None);
        let Poll::Ready(Some(Ok(message))) = stream.poll_message(&mut Context::from_waker(Waker::noop())) else {
            panic!("no answer")
        };
        let mut codes = Vec::new();
        decode_answers(&message.concat(), &mut |_, answer| codes.push(answer.unwrap().unwrap_err().code)).unwrap();
        assert_eq!(codes, [ErrorCode::ResultLost]);
    }
}
