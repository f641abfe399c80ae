//! The bytes on the wire: method names, framing, encodings and size limits.

pub(crate) mod calls_codec;
pub(crate) mod codec;
pub(crate) mod encoded_answer;
pub(crate) mod envelope;
pub(crate) mod error_text;
pub(crate) mod limited_body;
pub(crate) mod limits;
pub(crate) mod message_stream;
pub(crate) mod methods;
pub(crate) mod reply_body;
