//! The HTTP/2 body of every response.
//!
//! tonic's encoder would copy each message whole, and keep that buffer for as long as the stream lives. This body
//! passes large results on as slices instead. They stay shared between clients, and are charged to the reply budget
//! until they have been written.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes, BytesMut};
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use http_body::Frame;
use tokio_stream::Stream;
use tonic::Status;
use tonic::body::Body;

use super::envelope::{self, OVERHEAD};
use super::message_stream::{CHUNK_BYTES, PREFIX, put_prefix};
use crate::budget::{Account, Budget, CallAccount, SMALL_REPLY_BYTES};

pub type HttpAnswer = http::Response<Body>;

/// One connection's use of the node's budget.
#[derive(Debug)]
pub struct ClientUsage {
    pub replies: Account,
    pub unary_calls: Arc<CallAccount>,
    /// The number of large frames that HTTP/2 has taken.
    frames: AtomicU64,
}

impl ClientUsage {
    pub fn new(budget: &Budget) -> Arc<Self> {
        Arc::new(ClientUsage {
            replies: budget.account(),
            unary_calls: budget.call_account(),
            frames: AtomicU64::new(0),
        })
    }

    /// Returns `None` if no large reply is unread, and otherwise a number that changes as the client reads.
    pub fn read_progress(&self) -> Option<u64> {
        (self.replies.held_bytes() > 0).then(|| self.frames.load(Ordering::Relaxed))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    Envelope,
    /// The messages of raftify-py's clients.
    Bare,
}

/// Returns a gRPC response with these messages. Each consists of pieces, of which only the last may be very large.
pub fn respond<S>(client: Arc<ClientUsage>, framing: Framing, messages: S) -> HttpAnswer
where
    S: Stream<Item = Result<Vec<Bytes>, Status>> + Send + Unpin + 'static,
{
    let body = ReplyBody { client, framing, messages, rest: Bytes::new(), has_ended: false };
    let mut response = http::Response::new(Body::new(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

struct ReplyBody<S> {
    client: Arc<ClientUsage>,
    framing: Framing,
    messages: S,
    /// The unsent part of the current message.
    rest: Bytes,
    has_ended: bool,
}

impl<S> ReplyBody<S> {
    /// Returns the first frame of a message, which has everything except a large last piece.
    fn begin(&mut self, mut pieces: Vec<Bytes>) -> Bytes {
        let overhead = if self.framing == Framing::Envelope { OVERHEAD } else { 0 };
        let length = pieces.iter().map(Bytes::len).fold(overhead, usize::saturating_add);
        let shared = pieces.last().map(Bytes::len).filter(|len| *len > SMALL_REPLY_BYTES).unwrap_or(0);
        let mut frame = BytesMut::with_capacity(PREFIX.saturating_add(length).saturating_sub(shared));
        put_prefix(length, &mut frame);
        if self.framing == Framing::Envelope {
            envelope::put_header(&pieces, &mut frame);
        }
        self.rest = pieces.pop_if(|_| shared > 0).unwrap_or_default();
        pieces.iter().for_each(|piece| frame.put_slice(piece));
        frame.freeze()
    }
}

impl<S: Stream<Item = Result<Vec<Bytes>, Status>> + Unpin> http_body::Body for ReplyBody<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        if !self.rest.is_empty() {
            self.client.frames.fetch_add(1, Ordering::Relaxed);
            // An empty remainder must not keep the buffer alive.
            let slice = match self.rest.len() > CHUNK_BYTES {
                true => self.rest.split_to(CHUNK_BYTES),
                false => std::mem::take(&mut self.rest),
            };
            return Poll::Ready(Some(Ok(Frame::data(slice))));
        }
        let status = match ready!(Pin::new(&mut self.messages).poll_next(cx)) {
            Some(Ok(pieces)) => {
                let frame = self.begin(pieces);
                self.client.frames.fetch_add(u64::from(frame.len() > SMALL_REPLY_BYTES), Ordering::Relaxed);
                return Poll::Ready(Some(Ok(Frame::data(frame))));
            }
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        self.has_ended = true;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }
}
