//! The two streams to each peer.

use crate::wire::StreamKind;

/// One of the two streams that carry messages to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Lane {
    /// Heartbeats, votes and answers. They are small, and never wait behind a large append (S18,
    /// bounded send queues).
    Control,
    /// Appends and forwarded proposals.
    Bulk,
}

impl Lane {
    pub const ALL: [Lane; 2] = [Lane::Control, Lane::Bulk];

    pub fn kind(self) -> StreamKind {
        match self {
            Lane::Control => StreamKind::Control,
            Lane::Bulk => StreamKind::Bulk,
        }
    }
}
