//! Carries one reply from the driver back to the client.

use tokio::sync::oneshot;

use super::answer_stream::AnswerStream;
use crate::budget::CallCharge;
use crate::error::{Error, ErrorCode, Result};
use crate::request::Reply;
use std::sync::Arc;

/// Where the driver puts the answer to a call.
#[derive(Debug)]
pub struct AnswerSlot(Destination);

#[derive(Debug)]
enum Destination {
    /// The call has an HTTP/2 stream of its own, or the caller is in this process.
    Alone(oneshot::Sender<Result<Reply>>),
    /// The call is one of many on a stream.
    Numbered(Numbered),
}

#[derive(Debug)]
struct Numbered {
    stream: Arc<AnswerStream>,
    number: u64,
    /// The call's budget permit. `None` once the reply has been sent.
    booked: Option<CallCharge>,
}

impl From<oneshot::Sender<Result<Reply>>> for AnswerSlot {
    fn from(answer: oneshot::Sender<Result<Reply>>) -> Self {
        AnswerSlot(Destination::Alone(answer))
    }
}

impl AnswerSlot {
    pub(in crate::transport) fn numbered(stream: &Arc<AnswerStream>, number: u64, booked: CallCharge) -> Self {
        AnswerSlot(Destination::Numbered(Numbered { stream: Arc::clone(stream), number, booked: Some(booked) }))
    }

    /// Whether the caller has stopped waiting for the reply.
    pub fn is_closed(&self) -> bool {
        match &self.0 {
            Destination::Alone(answer) => answer.is_closed(),
            Destination::Numbered(one) => one.stream.is_abandoned(one.number),
        }
    }

    /// Sends the reply, or returns it if the caller has stopped waiting.
    pub fn send(self, answer: Result<Reply>) -> Result<(), Result<Reply>> {
        match self.0 {
            Destination::Alone(to) => to.send(answer),
            Destination::Numbered(mut one) => match one.booked.take() {
                Some(booked) if one.stream.awaits(one.number) => {
                    one.stream.answer(one.number, answer, Some(booked));
                    Ok(())
                }
                _ => Err(answer),
            },
        }
    }
}

impl Drop for Numbered {
    /// Tells the client that no reply will come. A call with its own stream detects this when its sender is
    /// dropped.
    fn drop(&mut self) {
        if let Some(booked) = self.booked.take() {
            self.stream.answer(self.number, Err(unanswered()), Some(booked));
        }
    }
}

/// Returns the error for a call that the node accepted but can no longer answer.
pub(in crate::transport) fn unanswered() -> Error {
    Error::unknown(ErrorCode::Closed, "the node closed while it was handling the request")
}
