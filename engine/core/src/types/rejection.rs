//! The data of a rejection entry: an error code as a little-endian `i32`, followed by the message.

use bytes::Bytes;

use crate::types::error::{Committed, Error, ErrorCode};

const CODE_BYTES: usize = size_of::<i32>();
const MAX_MESSAGE_BYTES: usize = 20 << 10;

/// The error of a command that the prepare step did not log.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Rejection(Bytes);

impl Rejection {
    pub fn new(code: ErrorCode, message: &str) -> Self {
        let message = message.as_bytes().get(..MAX_MESSAGE_BYTES).unwrap_or(message.as_bytes());
        Rejection([&(code as i32).to_le_bytes(), message].concat().into())
    }

    /// Copies the data, because an entry shares its buffer with its neighbours.
    pub fn decode(data: &[u8]) -> Self {
        Rejection(Bytes::copy_from_slice(data))
    }

    /// Shares the data that [`Self::encode`] returned.
    pub fn from_encoded(data: Bytes) -> Self {
        Rejection(data)
    }

    pub fn encode(&self) -> Bytes {
        self.0.clone()
    }

    pub fn message_len(&self) -> usize {
        self.0.len().saturating_sub(CODE_BYTES)
    }

    pub fn without_message(&self) -> Self {
        Rejection::decode(self.0.get(..CODE_BYTES).unwrap_or_default())
    }

    pub fn error(&self) -> Error {
        let (code, message) = self.0.split_first_chunk().unwrap_or((&[0; CODE_BYTES], &[]));
        let code = ErrorCode::from_i32(i32::from_le_bytes(*code)).unwrap_or(ErrorCode::Internal);
        let message = match message {
            [] => "the leader rejected the command, and the reason is no longer cached".into(),
            _ => String::from_utf8_lossy(message),
        };
        Error::decoded(code, Committed::No, message).lasting()
    }
}
