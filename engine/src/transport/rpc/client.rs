//! The client's side of the method `Call`, and what a failed call means for the outcome of the
//! command (S15, three outcomes).

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use tokio_stream::Stream;
use tonic::Status;
use tonic::client::Grpc;

use crate::error::{Error, ErrorCode, Result};
use crate::request::{Reply, Request};
use crate::transport::connection::sanitized_channel::SanitizedChannel;
use crate::transport::protocol::codec::{MAX_REPLY, decode_answer, encode_call};
use crate::transport::protocol::envelope::{Envelope, OVERHEAD};
use crate::transport::protocol::error_text::{chain, of_status};
use crate::transport::protocol::methods::{CALL, REFUSED};

/// Whether the request was handed to the connection. Once it was, it may or may not have arrived.
#[derive(Clone, Default)]
pub struct Sent(Arc<AtomicBool>);

impl Sent {
    pub fn of(sent: bool) -> Self {
        Sent(Arc::new(AtomicBool::new(sent)))
    }

    pub fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(in crate::transport) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A request body of one message. It notes in `sent` when the message is taken from it.
struct Once {
    message: Option<Bytes>,
    sent: Sent,
}

impl Stream for Once {
    type Item = Bytes;

    fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let message = self.message.take();
        if message.is_some() {
            self.sent.set();
        }
        Poll::Ready(message)
    }
}

/// Whether a request is read-only, in which case a failure definitely had no effect.
pub fn changes_nothing(request: &Request) -> bool {
    matches!(request, Request::Read | Request::Status | Request::Query(_))
}

/// Sends a request once and returns the reply. `timeout` is only passed to the node, and is not enforced here.
/// `channel` is connected to `addr`.
pub async fn ask(
    addr: &str,
    channel: SanitizedChannel,
    request: &Request,
    timeout: Option<Duration>,
    sent: &Sent,
) -> Result<Reply> {
    let message = Some(Bytes::from(encode_call(request, timeout)));
    let failed = |status: Status| failure(addr, &status, sent.get() && !changes_nothing(request));
    let mut grpc = Grpc::new(channel).max_decoding_message_size(MAX_REPLY.saturating_add(OVERHEAD));
    grpc.ready().await.map_err(|e| failed(Status::unavailable(chain(&e))))?;
    let body = Once { message, sent: sent.clone() };
    let path = PathAndQuery::from_static(CALL);
    let answer = grpc.client_streaming(tonic::Request::new(body), path, Envelope::default()).await.map_err(failed)?;
    understood(request, decode_answer(answer.get_ref()))
}

/// Turns an answer, as [`decode_answer`] returns it, into the outcome of the request.
pub(in crate::transport) fn understood(request: &Request, answer: Result<Result<Reply>>) -> Result<Reply> {
    answer.map_err(|mut error| {
        if changes_nothing(request) {
            error.committed = crate::error::Committed::No;
        }
        error
    })?
}

/// Returns the error for a failed call. `doubt` says that the request may have been carried out.
pub(in crate::transport) fn failure(addr: &str, status: &Status, doubt: bool) -> Error {
    // Only this library's service sets this key, and only if it has not passed the request to the driver.
    let refused = status.metadata().get(REFUSED).and_then(|v| v.to_str().ok()).and_then(|v| v.parse::<i32>().ok());
    if let Some(code) = refused.and_then(ErrorCode::from_i32) {
        return Error::not_done(code, status.message());
    }
    if status.code() == tonic::Code::Unimplemented {
        return Error::not_done(ErrorCode::ConnectionFailed, "the server is not a raftify node; check the address");
    }
    let text = format!("the connection to {addr} failed: {}", of_status(status));
    if doubt {
        Error::unknown(ErrorCode::ConnectionFailed, text)
    } else {
        Error::not_done(ErrorCode::ConnectionFailed, text)
    }
}
