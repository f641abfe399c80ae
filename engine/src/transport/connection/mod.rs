//! One connection, with or without TLS: name resolution, dialling and the socket.

pub(crate) mod connect;
pub(crate) mod dial_any;
pub(crate) mod host_names;
pub(crate) mod jitter;
pub(crate) mod sanitized_channel;
pub(crate) mod socket;
pub(crate) mod tcp;
