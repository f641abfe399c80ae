//! Traffic between nodes: dialling, send queues, message limits and snapshot transfers.

pub(crate) mod dial;
pub mod limits;
pub(super) mod outgoing;
pub(super) mod queue;
pub(super) mod snapshot;
