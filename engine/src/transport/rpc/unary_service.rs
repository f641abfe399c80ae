//! The server side of the calls that each have their own HTTP/2 stream.

use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio_stream::StreamExt as _;
use tonic::body::Body;
use tonic::codec::Decoder;
use tonic::{Status, Streaming};

use super::gate::Gate;
use super::raftify_py;
use crate::budget::PER_CALL;
use crate::error::Result;
use crate::request::Reply;
use crate::transport::protocol::codec::decode_unary_call;
use crate::transport::protocol::encoded_answer::EncodedAnswer;
use crate::transport::protocol::envelope::{OVERHEAD, Open};
use crate::transport::protocol::limited_body::LimitedBody;
use crate::transport::protocol::methods::refuse;
use crate::transport::protocol::reply_body::{Framing, HttpAnswer, respond};
use crate::transport::state::inbound::{Accepted, refuse_spare};
use crate::transport::state::shared::TransportShared;

/// The timeout for receiving a complete call.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves the method `Call`.
pub async fn call(shared: Arc<TransportShared>, from: Accepted, request: http::Request<Body>) -> HttpAnswer {
    let answer = |gate: Gate, message| async move {
        let answer = answer(&gate, message).await;
        let EncodedAnswer { head, tail } = EncodedAnswer::new(&gate.account, answer);
        Ok(vec![head.into(), tail])
    };
    unary(shared, from, request, (Open, Framing::Envelope), answer).await.unwrap_or_else(Status::into_http)
}

/// Serves a method of raftify-py's service.
pub async fn raftify_py_call(
    shared: Arc<TransportShared>,
    from: Accepted,
    request: http::Request<Body>,
    method: String,
) -> HttpAnswer {
    let answer =
        |gate: Gate, message| async move { raftify_py::answer(&gate, &method, message).await.map(|bytes| vec![bytes]) };
    unary(shared, from, request, (raftify_py::Bare, Framing::Bare), answer).await.unwrap_or_else(Status::into_http)
}

/// Serves a call that has its own HTTP/2 stream. `answer` maps the request message to the pieces of the response.
async fn unary<D, F, A>(
    shared: Arc<TransportShared>,
    from: Accepted,
    request: http::Request<Body>,
    (decoder, framing): (D, Framing),
    answer: F,
) -> Result<HttpAnswer, Status>
where
    D: Decoder<Item = Bytes, Error = Status> + Send + 'static,
    F: FnOnce(Gate, Bytes) -> A + Send + 'static,
    A: Future<Output = Result<Vec<Bytes>, Status>> + Send + 'static,
{
    if let Some(refused) = refuse_spare(&shared, &from) {
        return Ok(refused);
    }
    let Accepted { caller, client, .. } = from;

    // The call's fixed cost is held until the reply has been sent, and the size of its body until the reply is ready.
    let call_permit = client.unary_calls.take(PER_CALL).map_err(|error| refuse(error.code, &error.message))?;
    let body_permit = Arc::new(OnceLock::new());
    let limit = shared.config.max_call.saturating_add(OVERHEAD);
    let share = Arc::clone(&client.unary_calls);
    let body = LimitedBody::call(request.into_body(), limit, share, Arc::clone(&body_permit), RECEIVE_TIMEOUT);
    let mut messages = Streaming::new_request(decoder, body, None, Some(limit));
    let message = messages.message().await?.ok_or_else(|| Status::internal("the call has no message"))?;
    messages.trailers().await?;
    drop(messages);

    let pieces = answer(Gate { shared, caller, account: client.replies.clone() }, message).await?;
    drop(body_permit);
    let reply = tokio_stream::once(pieces).map(move |pieces| {
        let _held = &call_permit;
        Ok(pieces)
    });
    Ok(respond(client, framing, reply))
}

async fn answer(gate: &Gate, message: Bytes) -> Result<Reply> {
    let (request, timeout) = decode_unary_call(message)?;
    gate.ask(request, timeout).await
}
