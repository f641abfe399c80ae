//! The server side of the `Calls` method. It reads a client's calls from one stream and passes them to the driver.
//! Replies return on the opposite stream ([`crate::transport::types::answer_stream`]).

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;

use bytes::Bytes;
use tonic::body::Body;
use tonic::{Status, Streaming};

use super::gate::Gate;
use crate::budget::{CallAccount, PER_CALL};
use crate::error::{Error, ErrorCode, Result};
use crate::protobuf_fields::Malformed;
use crate::request::{Request, Timeout};
use crate::transport::protocol::calls_codec::{ClientMessage, decode_calls, decode_overload_timeouts, encode_members};
use crate::transport::protocol::envelope::{OVERHEAD, Open};
use crate::transport::protocol::methods::{CALLS_MESSAGE, OPEN_CALLS, refuse};
use crate::transport::protocol::reply_body::{Framing, HttpAnswer, respond};
use crate::transport::state::inbound::{Accepted, refuse_spare};
use crate::transport::state::shared::TransportShared;
use crate::transport::types::answer_slot::AnswerSlot;
use crate::transport::types::answer_stream::{AnswerStream, AnswersBody, EndOfCalls, NotOpened};

/// A node redirects clients to the leader only while its call streams use at most `1 / SENT_ON` of its connection
/// limit. Further clients share this node's connection to the leader, which could not accept them all directly.
const SENT_ON: usize = 8;

/// Serves a call stream if a slot is free. Otherwise the client falls back to `Call`.
pub async fn calls(shared: Arc<TransportShared>, from: Accepted, request: http::Request<Body>) -> HttpAnswer {
    if let Some(refused) = refuse_spare(&shared, &from) {
        return refused;
    }
    let Ok(slot) = Arc::clone(&shared.call_streams).try_acquire_owned() else {
        return refuse(ErrorCode::Overloaded, "this node has reached its limit of call streams").into_http();
    };
    let Accepted { caller, client, .. } = from;
    let limit = Some(CALLS_MESSAGE.saturating_add(OVERHEAD));
    let answers = AnswerStream::new(client.replies.clone(), slot);
    let reader = CallReader {
        share: shared.config.budget.call_account(),
        gate: Gate { shared, caller, account: client.replies.clone() },
        calls: Streaming::new_request(Open, request.into_body(), None, limit),
        answers: Arc::clone(&answers),
    };
    tokio::spawn(reader.run());
    respond(client, Framing::Envelope, AnswersBody(answers))
}

/// Sends the member list to a client, initially and after each change.
async fn name_members(shared: &TransportShared, answers: &AnswerStream) -> Infallible {
    let mut news = shared.members.subscribe();
    loop {
        let mut members = news.borrow_and_update().clone();
        if !members.addrs.is_empty() {
            let streams = shared.config.max_connections.saturating_sub(shared.call_streams.available_permits());
            if streams > shared.config.max_connections / SENT_ON {
                members.leader.clear();
            }
            answers.name_members(encode_members(members));
        }
        if news.changed().await.is_err() {
            pending::<()>().await;
        }
    }
}

struct CallReader {
    share: Arc<CallAccount>,
    gate: Gate,
    calls: Streaming<Bytes>,
    answers: Arc<AnswerStream>,
}

impl CallReader {
    async fn run(mut self) {
        let Gate { shared, caller, .. } = self.gate.clone();
        let mut stop = shared.stop.clone();
        let (answers, stall) = (Arc::clone(&self.answers), shared.config.snapshot_stall);
        answers.end(tokio::select! {
            end = self.read() => end,
            never = name_members(&shared, &answers), if caller.may_read() => match never {},
            () = answers.stalled(stall) => Err(Status::aborted("the client is not reading its replies")),
            _ = stop.wait_for(|stop| *stop) => Err(Status::unavailable("the node is closing")),
        });
        self.gate.report_closed(EndOfCalls(answers));
    }

    async fn read(&mut self) -> Result<(), Status> {
        loop {
            self.answers.room().await;
            let Some(message) = self.calls.message().await? else { return Ok(()) };
            if let Some(count) = decode_overload_timeouts(&message) {
                self.gate.report_overload_timeouts(count);
            }
            decode_calls(&message, &mut |said| match said {
                ClientMessage::Call { number, bytes, call } => self.take(number, bytes, call),
                ClientMessage::Withdrawn { number } => {
                    self.answers.withdrawn(number);
                    Ok(())
                }
            })
            .map_err(|_| Status::invalid_argument("the calls are malformed"))?;
        }
    }

    /// Passes a call to the driver, or replies with a rejection, in which case it was definitely not executed.
    /// Returning an error ends the stream.
    fn take(&self, number: u64, bytes: usize, call: Result<(Request, Timeout)>) -> Result<(), Malformed> {
        let refuse = |error| {
            self.answers.answer(number, Err(error), None);
            Ok(())
        };
        match self.answers.open(number) {
            Ok(()) => {}
            Err(NotOpened::Twice) => return Err(Malformed),
            Err(NotOpened::TooMany) => {
                let text = format!("this client already has {OPEN_CALLS} calls in flight; try again later");
                return refuse(Error::not_done(ErrorCode::Overloaded, text));
            }
        }
        let (request, timeout) = match call {
            Ok(call) => call,
            Err(error) => return refuse(error),
        };
        let booked = match self.share.take(bytes.saturating_add(PER_CALL)) {
            Ok(booked) => booked,
            Err(error) => return refuse(error),
        };
        // If the driver has ended, dropping the slot answers the call.
        self.gate.submit(request, timeout, AnswerSlot::numbered(&self.answers, number, booked));
        Ok(())
    }
}
