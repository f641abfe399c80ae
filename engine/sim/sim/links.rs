//! The state of the network: streams, cut links and bandwidth limits.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Network {
    /// Links on which nothing passes from the first node to the second.
    pub cut: BTreeSet<(u64, u64)>,
    /// The same for faults. Each of these cuts ends by itself.
    pub cuts: Vec<Cut>,
    /// The next nodes that are elected are cut off for these times.
    pub cut_leaders: Vec<u64>,
    /// The nodes whose machines refuse connections while their process is down.
    pub closed_ports: BTreeSet<u64>,
    /// Links on which a firewall refuses connections, each until this time.
    pub rejected: BTreeMap<(u64, u64), u64>,
    pub(super) streams: u64,
    /// Links that drop large packets, each until this time.
    pub drops_large: BTreeMap<(u64, u64), u64>,
    /// Links whose forwards never leave the send queue, with the numbers of those forwards.
    pub stuck_forwards: BTreeMap<(u64, u64), Vec<u64>>,
    /// The nodes whose messages pass slowly.
    pub narrow: BTreeMap<u64, Narrow>,
    /// The number of snapshots that are still to be broken off.
    pub break_snapshots: u64,
}

pub struct Cut {
    pub number: u64,
    pub open: bool,
    pub links: BTreeSet<(u64, u64)>,
}

/// A limit for the appends and forwards of a node: on each stream, so many bytes pass in a
/// millisecond, and so many may wait (S18, bounded send queues).
pub struct Narrow {
    pub rate: u64,
    pub room: u64,
    pub until: u64,
}

/// A node's stream to a peer.
#[derive(Default)]
pub struct Stream {
    pub number: u64,
    pub open: bool,
    pub(super) dialling: bool,
    /// The number of dials in a row that failed. Every second dial goes to the address that the
    /// `peers` of this start have.
    pub(super) failed: u64,
    /// The life of the peer that the stream goes to.
    pub(super) to_life: u64,
    /// The arrival time of the last message in each lane.
    pub(super) arrival: [u64; 2],
    /// The time when everything that waits in the bulk lane of a narrow link will have left.
    pub(super) passed: u64,
}
