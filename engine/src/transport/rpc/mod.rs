//! Traffic between clients and nodes: calls, replies and backups, on both sides of the connection.

pub(crate) mod backup;
pub(crate) mod call_stream;
pub(crate) mod calls_service;
#[cfg(test)]
mod calls_tests;
pub(crate) mod client;
pub(crate) mod client_connection;
pub(crate) mod connection_event;
pub(crate) mod gate;
pub(crate) mod home_cluster;
pub(crate) mod log_stream;
pub(crate) mod raftify_py;
pub(crate) mod unary_service;
