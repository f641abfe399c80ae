//! The state that a node's transport tasks share, and what they know about each caller.

pub(crate) mod access;
pub(crate) mod config;
pub(crate) mod connection_limiter;
pub(crate) mod inbound;
pub(crate) mod log_cursors;
pub(crate) mod rejection_log;
pub(crate) mod shared;
