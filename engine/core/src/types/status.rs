//! The status and the events that a node reports. The status has the same keys in Python, in JSON
//! and on the command line.

use std::collections::BTreeMap;

use crate::types::cluster::NodeId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    Learner,
    /// The node is not a member yet. It waits for the other initial members, or to be joined.
    Waiting,
    Removed,
    Stopped,
}

#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct PeerStatus {
    pub addr: String,
    /// The last index that the leader knows to be in that peer's log; `None` on a node that does
    /// not lead.
    pub match_index: Option<u64>,
    /// The number of entries that the peer is behind; `None` on a node that does not lead.
    pub lag: Option<u64>,
    pub connected: bool,
    /// Seconds since this node last heard from the peer; `None` if it never did.
    pub last_seen: Option<f64>,
    /// The reason why the two nodes do not listen to each other, and what to do about it. `None` if
    /// they are connected, or merely cannot reach each other.
    pub refused: Option<String>,
}

#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Status {
    pub node_id: NodeId,
    pub addr: String,
    pub role: Role,
    pub term: u64,
    pub leader_id: Option<NodeId>,
    pub last_index: u64,
    pub commit_index: u64,
    pub applied_index: u64,
    pub snapshot_index: u64,
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
    pub peers: BTreeMap<NodeId, PeerStatus>,
    /// The reason why the node ended. While it runs: what keeps it from its cluster, and what to do
    /// about it.
    pub error: Option<String>,
    /// Seconds since the node was started. `None` in the status of an older node.
    #[serde(default)]
    pub uptime: Option<f64>,
    /// The versions of the state machine. `None` where nobody uses versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub versions: Option<VersionStatus>,
    /// The library format. `None` if no member is known to support a format above 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<FormatStatus>,
    /// The programming languages in which the members' state machines run, in words. `None` as long
    /// as this node knows of one alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub languages: Option<String>,
}

/// The versions of the state machine, as a node knows them (S22, versions).
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct VersionStatus {
    pub in_force: u32,
    /// The index since which that version is in force; 0 if the cluster began with it.
    pub since_index: u64,
    /// The versions that the program of each member knows, as far as this node was told.
    pub known: BTreeMap<NodeId, Vec<u32>>,
    /// Whether the state machine of this node could not go over to that version. It applies commands
    /// as before, until the version is set once more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refused: bool,
}

/// The library format, as a node knows it (S24, library format).
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct FormatStatus {
    pub active: u32,
    /// The index of the entry that activated the format; 0 for format 1.
    pub since_index: u64,
    /// The newest format that each member has announced to this node.
    pub supported: BTreeMap<NodeId, u32>,
    /// The members that block a newer format, because they lack it or are not connected.
    pub waiting_for: Vec<NodeId>,
}

/// An event that a program may want to react to.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    LeaderChanged {
        term: u64,
        leader_id: Option<NodeId>,
    },
    RoleChanged {
        term: u64,
        role: Role,
    },
    MembersChanged {
        index: u64,
        voters: Vec<NodeId>,
        learners: Vec<NodeId>,
        addresses: BTreeMap<NodeId, String>,
    },
    SnapshotTaken {
        index: u64,
        size: u64,
    },
    SnapshotInstalled {
        index: u64,
        size: u64,
    },
    SnapshotFailed {
        index: u64,
        reason: String,
    },
    /// At the start, the file of the snapshot at `index`, which the log names, is damaged or
    /// missing. The older snapshot at `stands_in` is restored instead, and the log continues from
    /// it without a gap (S6, snapshot before log). Nothing is lost, and the next snapshot replaces
    /// both.
    SnapshotDamaged {
        index: u64,
        stands_in: u64,
        reason: String,
    },
    /// A snapshot on its way to a peer was given up; a newer one follows (S19, snapshot pace).
    SnapshotNotSent {
        peer: NodeId,
        index: u64,
        reason: String,
    },
    /// This node refused a peer for good, or was refused by it.
    PeerRefused {
        peer: NodeId,
        reason: String,
    },
    /// The disk does not answer. The node gives up leadership until it does (S4, hung disk).
    DiskHung {
        millis: u64,
    },
    DiskRecovered,
    /// Another version of the state machine is in force from this index on (S22, versions).
    VersionChanged {
        index: u64,
        version: u32,
    },
    /// The program does not know this version of the state machine. The node stores and votes, and
    /// applies nothing more (S22, versions).
    HeldBack {
        version: u32,
        reason: String,
    },
    /// The results of commands on this node differ from the majority's, first at this index. The
    /// node stops (S17, divergence).
    StateDiverged {
        node_id: NodeId,
        index: u64,
    },
}
