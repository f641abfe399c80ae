//! The gRPC framing of the streams that nodes open to each other.
//!
//! tonic keeps one buffer for each stream, which grows to twice the largest message and never shrinks. These streams
//! last as long as the node, so it would keep several copies of its largest command for each peer. Here, a message
//! holds memory only while it is in transit.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http_body::{Body, Frame};
use tokio_stream::Stream;
use tonic::{Code, Status};

use super::envelope::{self, OVERHEAD, Parts};

/// The length of gRPC's prefix of a message: whether the message is compressed, and its length.
pub const PREFIX: usize = 5;
/// The most bytes of a message that are passed to HTTP/2 at a time. It takes more when the earlier ones have been sent.
pub const CHUNK_BYTES: usize = 256 << 10;

/// Writes the [`PREFIX`] of a message of `length` bytes.
pub fn put_prefix(length: usize, dst: &mut impl BufMut) {
    dst.put_u8(0); // not compressed
    dst.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
}

/// A request body that sends each message in its envelope.
pub struct MessageWriter<S> {
    messages: S,
    /// The unsent parts of the current message, and their total length.
    parts: VecDeque<Bytes>,
    unsent: usize,
}

impl<S> MessageWriter<S> {
    pub fn new(messages: S) -> Self {
        MessageWriter { messages, parts: VecDeque::new(), unsent: 0 }
    }
}

impl<S: Stream<Item: Into<Parts>> + Unpin> Body for MessageWriter<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let MessageWriter { messages, parts, unsent } = self.get_mut();
        let mut chunk = BytesMut::new();
        if *unsent == 0 {
            let Some(Parts(message)) = ready!(Pin::new(messages).poll_next(cx)).map(Into::into) else {
                return Poll::Ready(None);
            };
            *unsent = message.iter().map(Bytes::len).fold(0, usize::saturating_add);
            chunk.reserve((*unsent).min(CHUNK_BYTES).saturating_add(PREFIX + OVERHEAD));
            put_prefix(unsent.saturating_add(OVERHEAD), &mut chunk);
            envelope::put_header(&message, &mut chunk);
            *parts = message.into();
        }
        let mut room = (*unsent).min(CHUNK_BYTES);
        *unsent = unsent.saturating_sub(room);
        chunk.reserve(room);
        while let Some(mut part) = parts.pop_front() {
            let count = room.min(part.len());
            chunk.put((&mut part).take(count));
            room = room.saturating_sub(count);
            if !part.is_empty() {
                parts.push_front(part);
                break;
            }
        }
        Poll::Ready(Some(Ok(Frame::data(chunk.freeze()))))
    }
}

/// Reads the messages of a request body, and verifies their envelopes.
pub struct MessageReader<B> {
    body: B,
    max_bytes: usize,
    /// Received bytes that are not in `buffer` yet.
    chunk: Bytes,
    /// Holds the prefix until `length` is known, and then the message.
    buffer: BytesMut,
    length: Option<usize>,
}

impl<B: Body<Data = Bytes, Error = Status> + Unpin> MessageReader<B> {
    /// `max_bytes` limits each message, without its envelope.
    pub fn new(body: B, max_bytes: usize) -> Self {
        MessageReader { body, max_bytes, chunk: Bytes::new(), buffer: BytesMut::new(), length: None }
    }

    /// Returns the length of the next message, or `None` at the end of the stream. Nothing is allocated for it yet.
    /// Cancelling the call loses nothing.
    pub async fn next_length(&mut self) -> Result<Option<usize>, Status> {
        if self.length.is_none() {
            let Some(mut prefix) = self.read(PREFIX, || {}).await? else { return Ok(None) };
            if prefix.get_u8() != 0 {
                return Err(Status::invalid_argument("compressed messages are not supported"));
            }
            let length = usize::try_from(prefix.get_u32()).unwrap_or(usize::MAX);
            if length.saturating_sub(OVERHEAD) > self.max_bytes {
                let text = format!("the message has {length} bytes, but this node's limit is {}", self.max_bytes);
                return Err(Status::out_of_range(text));
            }
            self.length = Some(length);
        }
        Ok(self.length)
    }

    /// Returns the next message, or `None` at the end of the stream. Cancelling the call loses nothing.
    pub async fn message(&mut self) -> Result<Option<Bytes>, Status> {
        self.message_with_progress(|| {}).await
    }

    /// Like [`Self::message`], but calls `on_part` for each part of the message that arrives after its first.
    pub async fn message_with_progress(&mut self, on_part: impl FnMut()) -> Result<Option<Bytes>, Status> {
        let Some(length) = self.next_length().await? else { return Ok(None) };
        let Some(mut message) = self.read(length, on_part).await? else { return Ok(None) };
        self.length = None;
        envelope::open(&mut message).map(Some)
    }

    /// Fills the buffer to `length` bytes, and takes it. Returns `None` at the end of the stream.
    async fn read(&mut self, length: usize, mut on_part: impl FnMut()) -> Result<Option<Bytes>, Status> {
        self.buffer.reserve(length.saturating_sub(self.buffer.len()));
        loop {
            let count = length.saturating_sub(self.buffer.len()).min(self.chunk.len());
            self.buffer.put((&mut self.chunk).take(count));
            if self.buffer.len() >= length {
                return Ok(Some(std::mem::take(&mut self.buffer).freeze()));
            }
            match poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await {
                Some(Ok(frame)) => self.chunk = frame.into_data().unwrap_or_default(),
                Some(Err(status)) if status.code() == Code::Cancelled => return Ok(None),
                Some(Err(status)) => return Err(status),
                None if self.buffer.is_empty() && self.length.is_none() => return Ok(None),
                None => return Err(Status::internal("the stream ended inside a message")),
            }
            on_part();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::task::Waker;

    use proptest::prelude::*;
    use tokio_stream::iter;
    use tonic::codec::EncodeBody;

    use super::*;
    use crate::transport::protocol::envelope::Envelope;

    /// A body that is pending before each of its chunks.
    struct Chunks(VecDeque<Bytes>, bool);

    impl Body for Chunks {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            self.1 = !self.1;
            match self.1 {
                true => Poll::Pending,
                false => Poll::Ready(self.0.pop_front().map(|chunk| Ok(Frame::data(chunk)))),
            }
        }
    }

    fn written(body: impl Body<Data = Bytes, Error = Status>) -> Vec<Bytes> {
        let (mut body, mut chunks) = (Box::pin(body), Vec::new());
        loop {
            match body.as_mut().poll_frame(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(Some(frame)) => chunks.push(frame.unwrap().into_data().unwrap()),
                Poll::Ready(None) => return chunks,
                Poll::Pending => {}
            }
        }
    }

    /// Cancels each call that has to wait.
    fn read(bytes: &[u8], chunk_bytes: usize, max_bytes: usize) -> Result<Vec<Bytes>, Code> {
        let chunks = Chunks(bytes.chunks(chunk_bytes).map(Bytes::copy_from_slice).collect(), false);
        let (mut reader, mut messages) = (MessageReader::new(chunks, max_bytes), Vec::new());
        loop {
            let polled = std::pin::pin!(reader.message()).poll(&mut Context::from_waker(Waker::noop()));
            match polled {
                Poll::Ready(Ok(Some(message))) => {
                    assert_eq!(reader.buffer.capacity(), 0);
                    messages.push(message);
                }
                Poll::Ready(Ok(None)) => return Ok(messages),
                Poll::Ready(Err(status)) => return Err(status.code()),
                Poll::Pending => {}
            }
        }
    }

    fn part() -> impl Strategy<Value = Bytes> {
        let length = prop_oneof![8 => 0..40usize, 1 => CHUNK_BYTES - 2..CHUNK_BYTES + 2];
        (length, any::<Vec<u8>>()).prop_map(|(length, seed)| seed.into_iter().cycle().take(length).collect())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn messages_have_the_same_encoding_as_in_tonic(
            messages in prop::collection::vec(prop::collection::vec(part(), 0..4), 0..4),
            chunk_bytes in prop_oneof![1..12usize, 1000..70_000usize],
        ) {
            let ours = written(MessageWriter::new(iter(messages.clone())));
            prop_assert!(ours.iter().all(|chunk| chunk.len() <= CHUNK_BYTES + PREFIX + OVERHEAD));
            let source = iter(messages.clone().into_iter().map(Ok));
            let theirs = written(EncodeBody::new_client(Envelope::<Vec<Bytes>>::default(), source, None, None)).concat();
            prop_assert!(ours.concat() == theirs);
            let expected: Vec<Bytes> = messages.iter().map(|parts| parts.concat().into()).collect();
            prop_assert!(read(&theirs, chunk_bytes.max(theirs.len() / 1000), usize::MAX) == Ok(expected));
        }

        #[test]
        fn arbitrary_bytes_never_panic(length in 0..40u32, bytes: Vec<u8>, chunk_bytes in 1..12usize) {
            let _ = read(&[&[0], &length.to_be_bytes()[..], &bytes].concat(), chunk_bytes, 1000);
        }
    }

    #[test]
    fn a_message_that_is_too_large_truncated_compressed_or_corrupt_ends_the_stream() {
        let message = Bytes::from_static(b"ten bytes.");
        let bytes = written(MessageWriter::new(iter([message.clone()]))).concat();
        assert_eq!(read(&bytes, 3, 10), Ok(vec![message]));
        assert_eq!(read(&bytes[..PREFIX], 3, 9), Err(Code::OutOfRange));
        for length in 1..bytes.len() {
            assert_eq!(read(&bytes[..length], 3, 10), Err(Code::Internal), "{length}");
        }
        for (at, code) in [(0, Code::InvalidArgument), (bytes.len() - 1, Code::DataLoss)] {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(read(&damaged, 3, 10), Err(code));
        }
    }
}
