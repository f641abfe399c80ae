//! Scans the fields of an encoded protobuf message without decoding it. A two-byte empty list element decodes
//! to a whole struct, so code that handles untrusted messages counts the elements first.

use prost::DecodeError;
use prost::encoding::{WireType, decode_key, decode_varint};

/// The bytes are not a protobuf message, or not one that is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not well formed")]
pub struct Malformed;

impl From<DecodeError> for Malformed {
    fn from(_: DecodeError) -> Self {
        Malformed
    }
}

/// Calls `each` with the number and the bytes of every field at the top level.
pub fn walk<'a>(
    mut bytes: &'a [u8],
    each: &mut dyn FnMut(u32, &'a [u8]) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    while !bytes.is_empty() {
        let (tag, kind) = decode_key(&mut bytes)?;
        let length = match kind {
            WireType::Varint => {
                let mut behind = bytes;
                decode_varint(&mut behind)?;
                bytes.len().saturating_sub(behind.len())
            }
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::LengthDelimited => usize::try_from(decode_varint(&mut bytes)?).map_err(|_| Malformed)?,
            WireType::StartGroup | WireType::EndGroup => return Err(Malformed),
        };
        let (field, rest) = bytes.split_at_checked(length).ok_or(Malformed)?;
        bytes = rest;
        each(tag, field)?;
    }
    Ok(())
}
