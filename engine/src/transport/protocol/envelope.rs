//! The envelope of every gRPC message: a format byte, the CRC32C of the payload, and the prost-encoded payload.
//!
//! The codec verifies the checksum and returns the raw payload. The stream's reader decodes it, because its type
//! depends on the earlier messages. A checksum mismatch ends the stream. TCP's own checksum is not enough: it
//! misses one in several thousand corrupted segments.

use std::marker::PhantomData;

use bytes::{Buf, BufMut, Bytes};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::checksum;

/// The only message format so far. Another format is refused with an error that names it.
pub const FORMAT: u8 = 1;
/// Number of bytes of the format byte and the checksum.
pub const OVERHEAD: usize = 5;

/// The bytes of one message, as chunks that are concatenated when it is sent.
#[derive(Clone, Debug, Default)]
pub struct Parts(pub Vec<Bytes>);

impl From<Vec<Bytes>> for Parts {
    fn from(parts: Vec<Bytes>) -> Self {
        Parts(parts)
    }
}

impl From<Bytes> for Parts {
    fn from(bytes: Bytes) -> Self {
        Parts(vec![bytes])
    }
}

/// The codec that tonic uses in both directions; `T` is the type that is sent.
#[derive(Clone, Copy, Debug)]
pub struct Envelope<T>(PhantomData<fn(T)>);

impl<T> Default for Envelope<T> {
    fn default() -> Self {
        Envelope(PhantomData)
    }
}

impl<T: Into<Parts> + Send + 'static> Codec for Envelope<T> {
    type Encode = T;
    type Decode = Bytes;
    type Encoder = Envelope<T>;
    type Decoder = Open;

    fn encoder(&mut self) -> Envelope<T> {
        Envelope::default()
    }

    fn decoder(&mut self) -> Open {
        Open
    }
}

impl<T: Into<Parts> + Send + 'static> Encoder for Envelope<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, item: T, dst: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let Parts(parts) = item.into();
        dst.reserve(parts.iter().map(Bytes::len).fold(OVERHEAD, usize::saturating_add));
        seal(&parts, dst);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(1024, 32 << 10)
    }
}

/// The decoder of the codec [`Envelope`].
#[derive(Clone, Copy, Debug)]
pub struct Open;

impl Decoder for Open {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, src: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        open(src).map(Some)
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(1024, 32 << 10)
    }
}

/// Writes the [`OVERHEAD`] bytes that precede a message.
pub(in crate::transport) fn put_header(parts: &[Bytes], dst: &mut impl BufMut) {
    dst.put_u8(FORMAT);
    dst.put_u32_le(parts.iter().fold(0, |crc, part| checksum::crc32c_append(crc, part)));
}

pub(in crate::transport) fn seal(parts: &[Bytes], dst: &mut impl BufMut) {
    put_header(parts, dst);
    parts.iter().for_each(|part| dst.put_slice(part));
}

/// Verifies and unwraps a message. `src` must hold exactly one.
pub(in crate::transport) fn open(src: &mut impl Buf) -> Result<Bytes, Status> {
    if src.remaining() < OVERHEAD {
        return Err(Status::invalid_argument("message without format byte and checksum"));
    }
    let format = src.get_u8();
    if format != FORMAT {
        return Err(Status::invalid_argument(format!(
            "unknown message format {format}; this node supports format {FORMAT}"
        )));
    }
    let crc = src.get_u32_le();
    let body = src.copy_to_bytes(src.remaining());
    if checksum::crc32c(&body) != crc {
        return Err(Status::data_loss("the message was corrupted in transit: its checksum does not match"));
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sealed(item: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let (first, rest) = item.split_at(item.len() / 3);
        seal(&[Bytes::copy_from_slice(first), Bytes::copy_from_slice(rest)], &mut out);
        out
    }

    proptest! {
        #[test]
        fn what_is_sealed_opens_to_the_same(item: Vec<u8>) {
            prop_assert_eq!(open(&mut &sealed(&item)[..]).unwrap(), item);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            let _ = open(&mut &bytes[..]);
        }

        #[test]
        fn one_flipped_bit_is_seen(item: Vec<u8>, at: prop::sample::Index, bit in 0..8u8) {
            let mut bytes = sealed(&item);
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            prop_assert!(open(&mut &bytes[..]).is_err());
        }
    }
}
