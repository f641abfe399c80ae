//! A request body that limits how much data a client, or a peer that has not been accepted yet, can make this node
//! buffer.
//!
//! A reader's own limit is fixed when its stream starts, and it allocates as many bytes as a message's length prefix
//! declares. So this body checks the first length prefix itself. Only [`GREETING`] bytes may pass before the
//! handshake is accepted, and a call's full size is reserved from the budget up front.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::time::Sleep;
use tonic::Status;

use super::message_stream::PREFIX;
use super::methods::refuse;
use crate::budget::{CallAccount, CallCharge};
use crate::error::ErrorCode;

/// The number of bytes that a stream may send before its handshake is accepted.
pub const GREETING: usize = 64 << 10;

/// The rule that decides which bytes may pass.
pub enum Rule {
    /// At most [`GREETING`] bytes may pass until the flag is set.
    Greeting(Arc<AtomicBool>),
    /// One message of at most `max` bytes may pass. Its bytes are taken from the budget, and are
    /// given back when the slot is dropped.
    Call { max: usize, budget: Arc<CallAccount>, slot: Arc<OnceLock<CallCharge>> },
}

pub struct LimitedBody {
    inner: tonic::body::Body,
    rule: Rule,
    seen: usize,
    prefix: Vec<u8>,
    announced: Option<usize>,
    /// Deadline for the arrival of the whole call.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl LimitedBody {
    pub fn handshake(inner: tonic::body::Body, open: Arc<AtomicBool>) -> Self {
        Self::new(inner, Rule::Greeting(open), None)
    }

    pub fn call(
        inner: tonic::body::Body,
        max: usize,
        budget: Arc<CallAccount>,
        slot: Arc<OnceLock<CallCharge>>,
        within: Duration,
    ) -> Self {
        Self::new(inner, Rule::Call { max, budget, slot }, Some(Box::pin(tokio::time::sleep(within))))
    }

    fn new(inner: tonic::body::Body, rule: Rule, deadline: Option<Pin<Box<Sleep>>>) -> Self {
        LimitedBody { inner, rule, seen: 0, prefix: Vec::with_capacity(PREFIX), announced: None, deadline }
    }

    /// Checks the next bytes against the rule.
    fn admit(&mut self, data: &[u8]) -> Result<(), Status> {
        if let Rule::Greeting(open) = &self.rule
            && open.load(Ordering::Relaxed)
        {
            return Ok(());
        }
        self.seen = self.seen.saturating_add(data.len());
        if self.announced.is_none() {
            let missing = PREFIX.saturating_sub(self.prefix.len());
            self.prefix.extend(data.iter().take(missing));
            if let [_, a, b, c, d] = self.prefix[..] {
                let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
                self.announced = Some(length);
                self.announce(length)?;
            }
        }
        match &self.rule {
            Rule::Greeting(_) if self.seen > GREETING => {
                Err(Status::permission_denied("too much data before the handshake"))
            }
            Rule::Call { .. } if self.announced.is_some_and(|n| self.seen > n.saturating_add(PREFIX)) => {
                Err(refuse(ErrorCode::InvalidArgument, "more than one message in a call"))
            }
            _ => Ok(()),
        }
    }

    fn announce(&mut self, length: usize) -> Result<(), Status> {
        match &self.rule {
            Rule::Greeting(_) if length > GREETING => Err(Status::permission_denied("the handshake is too long")),
            Rule::Greeting(_) => Ok(()),
            Rule::Call { max, .. } if length > *max => Err(refuse(
                ErrorCode::ProposalTooLarge,
                &format!(
                    "the call is {length} bytes, which exceeds this node's limit of {max} (max_proposal_size \
                     plus overhead); split the command, or raise max_proposal_size on every node"
                ),
            )),
            Rule::Call { budget, slot, .. } => {
                let permit = budget.take(length).map_err(|error| refuse(error.code, &error.message))?;
                let _ = slot.set(permit);
                Ok(())
            }
        }
    }
}

impl http_body::Body for LimitedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match Pin::new(&mut self.inner).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => {
                if let Some(data) = frame.data_ref() {
                    let data = data.clone();
                    if let Err(status) = self.admit(&data) {
                        return Poll::Ready(Some(Err(status)));
                    }
                }
                Poll::Ready(Some(Ok(frame)))
            }
            Poll::Ready(end) => Poll::Ready(end),
            Poll::Pending => {
                if self.deadline.as_mut().is_none_or(|deadline| deadline.as_mut().poll(cx).is_pending()) {
                    return Poll::Pending;
                }
                self.deadline = None;
                Poll::Ready(Some(Err(refuse(ErrorCode::ConnectionFailed, "the call did not arrive in time"))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::{Budget, Limits};

    fn budget(calls: usize) -> Budget {
        Budget::new(Limits { calls, ..Limits::of(&Default::default()) }, || {})
    }

    /// Returns the prefix that gRPC puts before a message of so many bytes.
    fn prefix(length: usize) -> Vec<u8> {
        [&[0], &(length as u32).to_be_bytes()[..]].concat()
    }

    fn code(admitted: Result<(), Status>) -> Option<ErrorCode> {
        ErrorCode::from_i32(
            admitted
                .err()?
                .metadata()
                .get(crate::transport::protocol::methods::REFUSED)?
                .to_str()
                .ok()?
                .parse()
                .ok()?,
        )
    }

    #[test]
    fn a_greeting_that_is_too_long_is_refused_as_soon_as_it_is_announced() {
        for (length, passes) in [(GREETING, true), (GREETING + 1, false), (u32::MAX as usize, false)] {
            for piece in 1..=PREFIX {
                let mut limited = LimitedBody::handshake(tonic::body::Body::empty(), Arc::default());
                let bytes = prefix(length);
                let admitted: Result<Vec<()>, Status> = bytes.chunks(piece).map(|piece| limited.admit(piece)).collect();
                assert_eq!(admitted.is_ok(), passes, "{length} in pieces of {piece}");
            }
        }
    }

    #[test]
    fn no_more_than_a_greeting_passes_before_it_is_accepted() {
        let open = Arc::new(AtomicBool::new(false));
        let mut limited = LimitedBody::handshake(tonic::body::Body::empty(), Arc::clone(&open));
        limited.admit(&prefix(10)).unwrap();
        limited.admit(&vec![0; GREETING - PREFIX]).unwrap();
        assert!(limited.admit(&[0]).is_err());
        open.store(true, Ordering::Relaxed);
        limited.admit(&vec![0; 2 * GREETING]).unwrap();
    }

    fn call(
        budget: &Arc<CallAccount>,
        slot: &Arc<OnceLock<CallCharge>>,
        within: Duration,
        body: Silent,
    ) -> LimitedBody {
        let body = tonic::body::Body::new(body);
        LimitedBody::call(body, 1000, Arc::clone(budget), Arc::clone(slot), within)
    }

    /// A body that sends nothing and does not end.
    struct Silent;

    impl http_body::Body for Silent {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Pending
        }
    }

    #[test]
    fn a_call_is_one_message_that_is_booked_as_a_whole_until_it_is_answered() {
        crate::transport::tests::run(async {
            let all = budget(1500);
            let budget = all.call_account();
            for (story, bytes, refused) in [
                ("one message", [prefix(1000), vec![0; 1000]].concat(), None),
                ("more than is taken", prefix(1001), Some(ErrorCode::ProposalTooLarge)),
                ("more than one", [prefix(10), vec![0; 11]].concat(), Some(ErrorCode::InvalidArgument)),
            ] {
                let mut limited = call(&budget, &Arc::default(), Duration::from_secs(60), Silent);
                assert_eq!(code(limited.admit(&bytes)), refused, "{story}");
                drop(limited);
                assert_eq!(all.shares()[1].used, Some(0), "{story}");
            }
            let slot = Arc::default();
            let mut first = call(&budget, &slot, Duration::from_secs(60), Silent);
            first.admit(&prefix(1000)).unwrap();
            drop(first);
            // The first call's bytes have been decoded. They stay booked until the call is
            // answered.
            let mut second = call(&budget, &Arc::default(), Duration::from_secs(60), Silent);
            assert_eq!(code(second.admit(&prefix(501))), Some(ErrorCode::Overloaded));
            drop(slot);
            call(&budget, &Arc::default(), Duration::from_secs(60), Silent).admit(&prefix(501)).unwrap();
        });
    }

    #[test]
    fn a_call_that_does_not_go_on_is_given_up() {
        crate::transport::tests::run(async {
            let mut limited = call(&budget(1).call_account(), &Arc::default(), Duration::ZERO, Silent);
            let end = std::future::poll_fn(|cx| http_body::Body::poll_frame(Pin::new(&mut limited), cx)).await;
            let refused = end.and_then(Result::err).map(Err);
            assert_eq!(refused.and_then(code), Some(ErrorCode::ConnectionFailed));
        });
    }
}
