//! The status and the events that a node reports. The status has the same keys in Python, in JSON and on the
//! command line.

use std::collections::BTreeMap;

use crate::types::cluster::NodeId;
use crate::types::disk::DiskStatus;
use crate::types::erasure::ErasureStatus;
use crate::types::releases::{CanaryStatus, InvalidState};
use crate::types::verification::{Difference, RepairStatus, ReplacedState, VerificationStatus};

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    Learner,
    /// The node is not a member yet. It is waiting for the other initial members, or to be added.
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
    /// Why the last attempt to connect to the peer failed. `None` if it is connected or `refused`, or if nothing
    /// listens at its address, as when it is stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connection_error: Option<String>,
    /// The version of the library that the peer last announced. `None` if it has announced none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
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
    /// Why the node stopped. While it runs: what prevents it from participating in its cluster, and what to
    /// do about it.
    pub error: Option<String>,
    /// Seconds since the node was started. `None` if it is not running.
    #[serde(default)]
    pub uptime: Option<f64>,
    /// The state machine versions. `None` if no node uses versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub versions: Option<VersionStatus>,
    /// The library format. `None` if no member is known to support a format above 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<FormatStatus>,
    /// A description of the members' language runtimes. `None` unless this node knows of more than one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub languages: Option<String>,
    /// The size of the state and its quota. `None` if the state machine reports no size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<QuotaStatus>,
    /// How much disk space the node has. `None` until it has been measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskStatus>,
    /// A difference in code that is expected during an upgrade (S29, changed code).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code_notice: Option<String>,
    /// A notice from the state machine, such as a lock that has been held for long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_notice: Option<String>,
    /// A problem that the state machine needs an operator to solve, such as a lock that blocks all writers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_alarm: Option<String>,
    /// By how many seconds the log's time is ahead of this node's clock. `None` if it is less than five.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_time_ahead: Option<u64>,
    /// The random id that the cluster got when it was bootstrapped or restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// Why this node keeps its cluster from switching, and what to do about it (S35, switch).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switch_blocker: Option<String>,
    /// The request for which the state machine must make its checks, or 0. `None` unless a switch is pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switch_check_index: Option<u64>,
    /// The code fingerprints of the connected members whose fingerprint differs from this node's.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub other_code: BTreeMap<NodeId, String>,
    /// Set while this node is held back because its state is invalid (S48, canary).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<CanaryStatus>,
    /// Set while this node is held back until a repair, unless it is a canary (S25, state digests).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outvoted: Option<InvalidState>,
    /// The comparison of the members' states. `None` if no member is known to compute digests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verification: Option<VerificationStatus>,
    /// The latest repair. `None` if there has been none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair: Option<RepairStatus>,
    /// The latest erasure. `None` if there has been none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub erasure: Option<ErasureStatus>,
    /// The version of the library. `None` before the node has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// Which callers the node accepts. `None` in the status of the previous release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security: Option<SecurityStatus>,
    /// When the node's certificate or an intermediate that it needs expires, in seconds since 1970. `None` without a
    /// certificate file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_expires: Option<u64>,
    /// When the warnings about that expiry begin. `None` without TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_renewal_due: Option<u64>,
    /// `None` without TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_path: Option<Box<CertificatePath>>,
    /// The results that wait for clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replies: Option<ReplyStatus>,
    /// The engine's shares of memory, and then those that the application has reported.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shares: Vec<ShareStatus>,
    /// The members that are much slower than a voter (S42, choice of leader).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slow_members: Vec<SlowMember>,
    /// Whether this node has rejected a call for overload in the last seconds (S39, admission).
    #[serde(default)]
    pub overloaded: bool,
    /// Whether it has kept rejecting calls with ordinary deadlines, for seconds.
    #[serde(default)]
    pub sustained_overload: bool,
    /// How many calls on this node have failed for overload since its start.
    #[serde(default)]
    pub overload_timeouts: u64,
    /// The background tasks that keep failing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failing_tasks: Vec<FailingTask>,
    /// The voters in `peers` without which this node bootstraps no cluster, or accepts no writes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaited_voters: Vec<u64>,
}

/// A background task that keeps failing.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct FailingTask {
    pub name: String,
    /// The number of failures since its last success.
    pub failures: u64,
    /// Why it last failed, and what to do about it.
    pub reason: String,
}

#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct SlowMember {
    pub node_id: NodeId,
    /// `disk`, `application` or `process`.
    pub cause: String,
    /// In seconds.
    pub delay: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Resource {
    Memory,
    Disk,
}

/// A part of a node's memory or disk, and its use. Sizes are in bytes.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct ShareStatus {
    pub resource: Resource,
    pub name: String,
    pub limit: u64,
    /// `None` if the use is not measured.
    pub used: Option<u64>,
    /// The name of the share that this one is a part of.
    pub within: Option<String>,
}

/// How a node's callers identify themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecurityStatus {
    Certificates,
    Secret,
    /// The node has a secret, and also accepts callers without one.
    SecretOrPlaintext,
    Plaintext,
    /// That of a later release.
    #[serde(other)]
    Unknown,
}

/// The path from a node's certificate to a CA. Names are subjects in quotes, and times are seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct CertificatePath {
    /// The intermediate that has to be renewed before the node's own certificate, if there is one.
    pub intermediate: Option<String>,
    pub ca: Option<String>,
    /// Connections still work after this time.
    pub ca_expires: Option<u64>,
    pub ca_renewal_due: Option<u64>,
}

/// The use of the budget's share for replies.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct ReplyStatus {
    /// The bytes of results that clients have not read yet.
    pub size: u64,
    /// The setting `max_reply_bytes`.
    pub limit: u64,
    /// The number of query results that did not fit, so that their query ran again later.
    pub delayed: u64,
    /// The number of command results that did not fit, and were dropped.
    pub dropped: u64,
}

/// The versions of the state machine, as a node knows them (S22, versions).
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct VersionStatus {
    pub in_force: u32,
    /// The index at which that version became active; 0 if it is the cluster's initial version.
    pub since_index: u64,
    /// The versions that each member has announced to this node.
    pub known: BTreeMap<NodeId, Vec<u32>>,
    /// The hashes of the latest activations in hex, by the index of their entries.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hashes: BTreeMap<u64, String>,
    /// Whether this node's state machine failed to switch to that version. It keeps applying commands as
    /// before until the version is set again.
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

/// The state quota, as a node knows it (S28, state quota).
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct QuotaStatus {
    /// The size of this node's state, in bytes.
    pub size: u64,
    /// The cluster's quota in bytes, if it has one.
    pub limit: Option<u64>,
    /// Whether the leader rejects commands at the limit.
    pub enforced: bool,
}

/// An event that an application may want to react to.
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
    /// This node has lost its connection to a member, or has had none since it started.
    MemberUnreachable {
        node_id: NodeId,
        addr: String,
        reason: String,
    },
    /// This node is connected to a member that it has reported as unreachable.
    MemberReachable {
        node_id: NodeId,
        addr: String,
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
    /// At startup, the file of the log's snapshot at `index` was corrupt or missing. The older snapshot at
    /// `stands_in` is restored instead, and the log continues from it without a gap (S6, snapshot before
    /// log). Nothing is lost, and the next snapshot replaces both.
    SnapshotDamaged {
        index: u64,
        stands_in: u64,
        reason: String,
    },
    /// A snapshot transfer to a peer was cancelled; a newer snapshot follows (S19, snapshot pace).
    SnapshotNotSent {
        peer: NodeId,
        index: u64,
        reason: String,
    },
    /// This node permanently rejected a peer, or was rejected by it.
    PeerRefused {
        peer: NodeId,
        reason: String,
    },
    /// The disk is not responding. The node gives up leadership until it recovers (S4, hung disk).
    DiskHung {
        millis: u64,
    },
    DiskRecovered,
    /// Another state machine version is active from this index on (S22, versions).
    VersionChanged {
        index: u64,
        version: u32,
    },
    /// The application does not support this state machine version (S22, versions), or the state is outvoted
    /// (S25, state digests) or invalid (S48, canary). The node still stores entries and votes, but serves no requests.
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
    /// The members' states differ. All nodes keep running (S25, state digests).
    StatesDiffer(Difference),
    /// The members' states are equal again.
    StatesAgree {
        index: u64,
    },
    /// This node has saved its state, to accept a snapshot from a member whose state may differ. Each start repeats
    /// the event until it is acknowledged (S33, catch-up backups).
    StateReplaced(ReplacedState),
    /// The state of `source` replaces that of the other members at `index` (S26, repair).
    RepairStarted {
        index: u64,
        source: NodeId,
    },
    /// This node has saved its state to `path`, before the repair at `index` replaces it.
    BackupSaved {
        index: u64,
        path: String,
    },
    /// This node has finished its part of the repair, and applies commands again.
    RepairFinished {
        index: u64,
        source: NodeId,
    },
}
