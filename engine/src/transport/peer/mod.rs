//! Traffic between nodes: dialling, handshakes, send queues and snapshot transfers.

pub(crate) mod dial;
pub(crate) mod probe;
pub(crate) mod queue;
pub(crate) mod receive;
pub(crate) mod snapshot;
