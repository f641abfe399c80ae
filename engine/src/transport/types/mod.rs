//! The types that the transport shares with the driver and the client.

pub(crate) mod answer_slot;
pub(crate) mod answer_stream;
pub(crate) mod backup_stream;
pub(crate) mod incoming;
pub(crate) mod lane;
pub(crate) mod outgoing;
pub(crate) mod snapshot_files;
pub(crate) mod unreachable;
