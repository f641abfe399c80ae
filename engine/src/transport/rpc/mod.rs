//! Traffic between clients and nodes: calls, replies and backups, on both sides of the connection.

pub(super) mod answer_slot;
mod answer_stream;
pub(crate) mod backup;
pub(crate) mod backup_stream;
pub(crate) mod call_stream;
pub(super) mod calls_codec;
pub(super) mod calls_service;
#[cfg(test)]
mod calls_tests;
pub(crate) mod client;
pub(crate) mod client_connection;
pub mod codec;
pub(super) mod encoded_answer;
pub(super) mod gate;
pub(crate) mod home_cluster;
pub(super) mod limited_body;
pub(crate) mod log_stream;
pub(super) mod raftify_py;
pub(super) mod reply_body;
