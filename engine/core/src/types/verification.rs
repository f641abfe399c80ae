//! The data of state comparisons (S25, state digests) and repairs (S26, repair): what a state machine
//! returns, what goes into the log, and what the status shows.

use std::collections::BTreeMap;
use std::path::Path;

use prost::Message as _;

use crate::types::ids::NodeId;
use crate::types::protobuf_fields::walk;

/// The maximum number of parts in the digest of one slice.
pub const MAX_PARTS: usize = 8192;
/// The maximum length of a hash, in bytes.
pub const MAX_HASH_BYTES: usize = 64;
/// The maximum length of a cursor, in bytes.
pub const MAX_CURSOR_BYTES: usize = 4096;
/// The maximum encoded size of the digest of one slice, in bytes.
pub const MAX_DIGEST_BYTES: usize = 1 << 20;

/// The hash of one named part of a slice.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DigestPart {
    #[prost(string, tag = "1")]
    pub label: String,
    #[prost(bytes = "vec", tag = "2")]
    pub hash: Vec<u8>,
    /// The cursor of a slice that divides this part further; empty if there is none.
    #[prost(bytes = "vec", tag = "3")]
    pub finer: Vec<u8>,
}

/// A state machine's digest of one slice of its state.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SliceDigest {
    /// The index of the entry that named the slice. The core sets it.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(message, repeated, tag = "2")]
    pub parts: Vec<DigestPart>,
    /// The cursor of the next slice; empty after the last one.
    #[prost(bytes = "vec", tag = "3")]
    pub next: Vec<u8>,
    /// The share of the state that the pass has covered after this slice, in thousandths.
    #[prost(uint32, tag = "4")]
    pub permille: u32,
    /// The time that hashing took, in microseconds.
    #[prost(uint64, tag = "5")]
    pub cost_us: u64,
    /// Whether this node cannot hash the slice now, but could in another pass.
    #[prost(bool, tag = "6")]
    pub abstains: bool,
    /// Why hashing failed, if it did.
    #[prost(string, optional, tag = "7")]
    pub failure: Option<String>,
}

impl SliceDigest {
    pub fn failed(reason: String) -> Self {
        SliceDigest { failure: Some(reason), ..SliceDigest::default() }
    }

    /// Describes the limit that this digest exceeds, if any.
    pub fn exceeded_limit(&self) -> Option<String> {
        let longest = |of: fn(&DigestPart) -> usize| self.parts.iter().map(of).max().unwrap_or(0);
        let sizes = [
            ("parts", self.parts.len(), MAX_PARTS),
            ("bytes in a hash", longest(|part| part.hash.len()), MAX_HASH_BYTES),
            ("bytes in a cursor", longest(|part| part.finer.len()).max(self.next.len()), MAX_CURSOR_BYTES),
            ("bytes in total", self.encoded_len(), MAX_DIGEST_BYTES),
        ];
        let (what, size, limit) = sizes.into_iter().find(|(_, size, limit)| size > limit)?;
        Some(format!("the digest has {size} {what}, but the limit is {limit}"))
    }

    /// Decodes a peer's digest. The parts are counted first, because an empty one is much larger in memory.
    pub fn from_peer(bytes: &[u8]) -> Option<Self> {
        let mut parts = 0usize;
        let counted = walk(bytes, &mut |tag, _| {
            parts = parts.saturating_add(usize::from(tag == 2));
            Ok(())
        });
        counted.ok().filter(|()| parts <= MAX_PARTS && bytes.len() <= MAX_DIGEST_BYTES)?;
        Self::decode(bytes).ok().filter(|digest| digest.exceeded_limit().is_none())
    }
}

/// The data of an entry that names a slice.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Slice {
    #[prost(bytes = "vec", tag = "1")]
    pub cursor: Vec<u8>,
    /// The index of the first slice of this pass.
    #[prost(uint64, tag = "2")]
    pub started_index: u64,
    /// The number of slices that the pass has compared.
    #[prost(uint64, tag = "3")]
    pub slices: u64,
    #[prost(uint32, tag = "4")]
    pub permille: u32,
}

/// Nodes that have the same content in some part of the state.
#[derive(Clone, PartialEq, Eq, prost::Message, serde::Serialize, serde::Deserialize)]
#[serde(transparent)]
pub struct Group {
    #[prost(uint64, repeated, tag = "1")]
    pub nodes: Vec<NodeId>,
}

/// A part of the state in which nodes differ.
#[derive(Clone, PartialEq, Eq, prost::Message, serde::Serialize, serde::Deserialize)]
pub struct Difference {
    #[prost(string, tag = "1")]
    pub label: String,
    /// The index at which the states were compared.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The largest group comes first.
    #[prost(message, repeated, tag = "3")]
    pub groups: Vec<Group>,
}

impl Difference {
    /// Whether both name the same part and nodes, at any index.
    pub fn is_like(&self, other: &Difference) -> bool {
        self.label == other.label && self.groups == other.groups
    }
}

/// A finished pass.
#[derive(Clone, PartialEq, prost::Message, serde::Serialize, serde::Deserialize)]
pub struct PassResult {
    #[prost(uint64, tag = "1")]
    pub started_index: u64,
    #[prost(uint64, tag = "2")]
    pub finished_index: u64,
    /// The leader's clock at the end, in seconds since 1970.
    #[prost(double, tag = "3")]
    pub time: f64,
    #[prost(uint64, tag = "4")]
    pub slices: u64,
    /// The members whose whole state was compared.
    #[prost(uint64, repeated, tag = "5")]
    pub compared: Vec<NodeId>,
    /// The other members, with the reason why each was left out.
    #[prost(btree_map = "uint64, string", tag = "6")]
    pub skipped: BTreeMap<NodeId, String>,
}

/// The results of the comparison, as the cluster state keeps them. A report entry has the same form, but
/// only its differences and, if it ends a pass, its `last` count.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CheckRecord {
    /// The index of the latest request to verify; 0 if there was none.
    #[prost(uint64, tag = "1")]
    pub requested_index: u64,
    #[prost(message, optional, tag = "2")]
    pub last: Option<PassResult>,
    #[prost(message, repeated, tag = "3")]
    pub differences: Vec<Difference>,
}

/// A repair: the state of `source` replaces that of all other members at `index`.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Repair {
    /// 0 in the data of the entry itself.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub source: NodeId,
}

/// Tells a peer how far the sender is with repairs. It is sent outside the log.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct RepairNotice {
    /// The index of the latest repair that the sender has finished; 0 if there is none.
    #[prost(uint64, tag = "1")]
    pub finished: u64,
    /// Whether the receiver should reply with its own notice.
    #[prost(bool, tag = "2")]
    pub asks: bool,
    /// The index of the repair for which the sender wants the receiver's snapshot; 0 if it wants none.
    #[prost(uint64, tag = "3")]
    pub wants: u64,
    /// If not 0, the sender wants a snapshot at or above this index, to replace its invalid state (S48, canary).
    #[prost(uint64, tag = "4")]
    pub wants_index: u64,
}

/// How a snapshot transfer relates to repairs and alarms.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct TransferPurpose {
    /// The index of the latest repair that the sender knows; 0 if there is none. It must be ignored if `alarm` is
    /// set, because the previous release then sends another index.
    #[prost(uint64, tag = "1")]
    pub repair_index: u64,
    /// Whether the receiver asked for the snapshot to finish that repair, or to heal (S48, canary). Raft takes no
    /// part in such a transfer.
    #[prost(bool, tag = "2")]
    pub requested: bool,
    /// Set if the sender's state may differ from the receiver's (S33, catch-up backups).
    #[prost(message, optional, tag = "3")]
    pub alarm: Option<Alarm>,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Alarm {
    /// The index of the latest repair that the sender knows; 0 if there is none.
    #[prost(uint64, tag = "1")]
    pub repair_index: u64,
}

/// A state that this node saved as a backup, to accept a snapshot from a member whose state may differ (S33,
/// catch-up backups).
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ReplacedState {
    /// The index of the saved state.
    pub index: u64,
    /// The member that sent the snapshot.
    pub source: NodeId,
    /// The path of the backup.
    pub backup: String,
}

impl ReplacedState {
    pub fn file_name(index: u64, source: NodeId) -> String {
        format!("before-catch-up-{index}-from-{source}.snapshot")
    }

    /// Returns `None` if this is not the path of a catch-up backup.
    pub fn of_backup(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let (index, source) = name.strip_prefix("before-catch-up-")?.strip_suffix(".snapshot")?.split_once("-from-")?;
        Some(ReplacedState {
            index: index.parse().ok()?,
            source: source.parse().ok()?,
            backup: path.display().to_string(),
        })
    }
}

/// The progress of a running pass.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct PassProgress {
    pub started_index: u64,
    pub slices: u64,
    /// From 0 to 1, as estimated by the state machine.
    pub progress: f64,
}

#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct VerificationStatus {
    /// The members that have announced no digest version, or another one than this node.
    pub waiting_for: Vec<NodeId>,
    pub running: Option<PassProgress>,
    pub last: Option<PassResult>,
    pub differences: Vec<Difference>,
    /// This node's replaced states that no operator has acknowledged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced_states: Vec<ReplacedState>,
}

/// A node's step in a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RepairPhase {
    /// The source takes its snapshot.
    Snapshot,
    /// Another member saves its own state.
    Backup,
    /// That member gets and restores the snapshot.
    Transfer,
    Done,
}

#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct RepairStatus {
    pub index: u64,
    pub source: NodeId,
    /// The members that are not known to have finished.
    pub waiting_for: Vec<NodeId>,
    pub phase: RepairPhase,
    /// The path of this node's backup, if it was saved since the node started.
    pub backup: Option<String>,
    /// Why this node cannot finish its step.
    pub error: Option<String>,
}
