//! The messages between nodes, and between clients and nodes. They are encoded with prost, so a
//! newer version may add fields that an older one skips: neighbouring versions (N and N-1)
//! understand each other.
//!
//! Streams between peers carry [`Frame`]s. A stream starts with a handshake, and nothing else is accepted
//! until its [`Hello`] is answered by a [`Welcome`].

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::types::cluster::Member;
use crate::types::disk::DiskReport;
use crate::types::machine_version::MachineVersion;
use crate::types::member_report::MemberReport;
use crate::types::request::{Attempt, InSession};
use crate::types::roll_call::History;
use crate::types::verification::{RepairNotice, TransferPurpose};

/// The version of the protocol. It is raised only when an older node could no longer follow.
pub const PROTOCOL_VERSION: u32 = 1;

/// The version of this library.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The handshake message: the first on a stream, and also part of the response. It identifies the sender and
/// its directory (S11, cluster bootstrap).
#[derive(Clone, PartialEq, prost::Message)]
pub struct Hello {
    #[prost(uint32, tag = "1")]
    pub version: u32,
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
    /// The id of the node that the sender expects to reach.
    #[prost(uint64, tag = "3")]
    pub to: u64,
    #[prost(string, tag = "4")]
    pub addr: String,
    /// The identifier of the sender's directory, 16 bytes.
    #[prost(bytes = "vec", tag = "5")]
    pub directory: Vec<u8>,
    #[prost(uint64, tag = "6")]
    pub digest: u64,
    /// The incarnation of the sender's cluster, 16 bytes; empty until the sender knows that it belongs to a
    /// bootstrapped cluster.
    #[prost(bytes = "vec", tag = "7")]
    pub incarnation: Vec<u8>,
    /// Whether nothing was ever written to the sender's log: no term, no vote, no entry.
    #[prost(bool, tag = "8")]
    pub fresh: bool,
    /// The directory that the sender's log records for the receiver, 16 bytes; empty if it records none.
    #[prost(bytes = "vec", tag = "9")]
    pub recorded: Vec<u8>,
    /// The sender's random start number.
    #[prost(uint64, tag = "10")]
    pub start: u64,
    /// The purpose of the stream: a [`StreamKind`], set by the transport.
    #[prost(enumeration = "StreamKind", tag = "11")]
    pub kind: i32,
    /// Whether the sender knows that it was removed from its cluster.
    #[prost(bool, tag = "12")]
    pub removed: bool,
    /// The sender's history, which shows whether its directory was rolled back (S21, older copies). `None`
    /// if its directory keeps none.
    #[prost(message, optional, boxed, tag = "13")]
    pub history: Option<Box<History>>,
    /// The state machine versions that the sender's application supports. Empty if no node uses versions
    /// (S22, versions).
    #[prost(message, repeated, tag = "14")]
    pub versions: Vec<MachineVersion>,
    /// The language runtime of the sender's state machine, with its version. Empty if the application does
    /// not declare it.
    #[prost(string, tag = "15")]
    pub language: String,
    /// The newest library format that the sender supports. 0 means 1 (S24, library format).
    #[prost(uint32, tag = "19")]
    pub format: u32,
    /// The newest library format that the sender wants activated. 0 means the same as `format`.
    #[prost(uint32, tag = "40")]
    pub requested_format: u32,
    /// What the sender's state machine is. Empty if the application does not declare it.
    #[prost(string, tag = "41")]
    pub store_kind: String,
    /// The latest request for which the sender has made its checks before a switch (S35, switch). `None` if it makes none.
    #[prost(uint64, optional, tag = "45")]
    pub switch_checked_index: Option<u64>,
    /// How often those checks have changed this message since the sender's start.
    #[prost(uint64, tag = "46")]
    pub switch_revision: u64,
    /// The incarnation of a cluster that a fresh initial member discovered directly at one of its `peers`, 16
    /// bytes; empty if there is none.
    #[prost(bytes = "vec", tag = "20")]
    pub found: Vec<u8>,
    /// The `cluster_id` of the cluster that the sender belongs to, or was started to bootstrap. Empty if
    /// unknown.
    #[prost(string, tag = "21")]
    pub cluster_id: String,
    /// The size of state, in bytes, that the sender can hold; 0 if it sets no limit (S28, state quota).
    #[prost(uint64, tag = "27")]
    pub state_quota: u64,
    /// Whether the sender wants that quota enforced, and not only reported.
    #[prost(bool, tag = "28")]
    pub enforce_state_quota: bool,
    /// Whether that quota is a derived one, which is enforced only for a voter. `enforce_state_quota` is then false.
    #[prost(bool, tag = "80")]
    pub state_quota_is_derived: bool,
    /// The fingerprint of the sender's state machine code, or empty (S29, changed code).
    #[prost(string, tag = "32")]
    pub code: String,
    /// Identifies how the sender's state machine hashes its state; 0 if it does not (S25, state digests).
    #[prost(uint32, tag = "22")]
    pub digest_version: u32,
    /// Whether the sender can take part in a repair (S26, repair).
    #[prost(bool, tag = "23")]
    pub repairs: bool,
    /// The version of the library that the sender runs. A peer with none, or with one before 0.9.0, is rejected.
    #[prost(string, tag = "36")]
    pub release: String,
    /// Always true. Without it, the previous release would not hold the sender's forwards (S39, admission).
    #[prost(bool, tag = "50")]
    pub awaits_admission: bool,
    /// Always true. Without it, the previous release would not wait for a `MemberReport` (S41, graceful stop).
    #[prost(bool, tag = "51")]
    pub sends_reports: bool,
    /// The members' former addresses, which a node that joins must not dial either (S50, running copies).
    #[prost(btree_map = "uint64, string", tag = "60")]
    pub left_behind: BTreeMap<u64, String>,
}

/// The kinds of streams between two nodes. Each has its own connection, to avoid head-of-line blocking (S18,
/// bounded send queues).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum StreamKind {
    Control = 0,
    Bulk = 1,
    Snapshot = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Verdict {
    /// The sender is accepted: frames may follow.
    Accepted = 0,
    /// The sender is not accepted yet and should retry, for example because its directory is not recorded
    /// yet.
    Later = 1,
    /// The sender belongs to another cluster.
    ClusterMismatch = 2,
    /// The sender's id is recorded with another directory: its data was wiped or moved.
    WrongDirectory = 3,
    /// The sender's id was removed by a log entry.
    Removed = 4,
    /// The sender reached the wrong node, or uses the receiver's own id.
    WrongNode = 5,
    /// The two nodes have no common protocol version, or the sender lacks the active library format.
    Version = 6,
    /// The sender's directory is an older copy. Returned only to nodes that send their history.
    WentBack = 7,
    /// The committed entries of the two nodes conflict. Returned only to nodes that send their history.
    Parted = 8,
    /// The sender's directory is a copy, and its original is running (S50, running copies).
    Copy = 9,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Welcome {
    #[prost(enumeration = "Verdict", tag = "1")]
    pub verdict: i32,
    #[prost(string, tag = "2")]
    pub reason: String,
    #[prost(message, optional, tag = "3")]
    pub hello: Option<Hello>,
    /// The ids and addresses of the members, if the peer is accepted or the responding node was removed. The peer
    /// dials any that its own log lacks.
    #[prost(message, repeated, tag = "4")]
    pub members: Vec<Member>,
    /// The address of the original, if the sender is refused because another process runs its directory.
    #[prost(string, tag = "5")]
    pub original_addr: String,
}

/// A batch on a stream between peers. Its checksum is in the envelope around every message
/// (`transport::protocol::envelope`).
#[derive(Clone, PartialEq, prost::Message)]
pub struct Frame {
    #[prost(message, repeated, tag = "1")]
    pub items: Vec<Item>,
}

/// A message within a frame. Exactly one of its fields is set.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Item {
    #[prost(oneof = "ItemBody", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9")]
    pub body: Option<ItemBody>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum ItemBody {
    /// A raft message (`eraftpb.Message`, encoded).
    #[prost(bytes = "bytes", tag = "1")]
    Raft(Bytes),
    #[prost(message, tag = "2")]
    Forward(Forward),
    #[prost(message, tag = "3")]
    ForwardAnswer(ForwardAnswer),
    #[prost(message, tag = "4")]
    DigestReport(DigestReport),
    #[prost(message, tag = "5")]
    DigestAnswer(DigestAnswer),
    /// An encoded [`SliceDigest`](crate::types::verification::SliceDigest).
    #[prost(bytes = "bytes", tag = "6")]
    SliceDigest(Bytes),
    #[prost(message, tag = "7")]
    RepairNotice(RepairNotice),
    #[prost(message, tag = "8")]
    DiskReport(DiskReport),
    #[prost(message, tag = "9")]
    MemberReport(MemberReport),
}

/// Proposals that a follower sends to its leader (S15, three outcomes). Only the leader of exactly this term
/// accepts them, and it accepts each number only once.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Forward {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The start number of the proposer.
    #[prost(uint64, tag = "2")]
    pub start: u64,
    /// The number of this message. It rises with each one that the same start sends.
    #[prost(uint64, tag = "3")]
    pub number: u64,
    #[prost(message, repeated, tag = "4")]
    pub proposals: Vec<ForwardedProposal>,
    /// The start number of the intended leader process. Only that process may report that it has not accepted
    /// the proposals.
    #[prost(uint64, tag = "5")]
    pub to_start: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ForwardedProposal {
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
    /// The kind of the entry: 0 is a command, for others see `types::entry_kind::EntryKind`.
    #[prost(uint32, tag = "3")]
    pub kind: u32,
    /// The command's position in its client session, if it belongs to one.
    #[prost(message, optional, tag = "4")]
    pub place: Option<ForwardedPlace>,
    /// The milliseconds left until the caller's deadline; 0 if it has none.
    #[prost(uint32, tag = "10")]
    pub timeout_ms: u32,
    /// Tells the sender's clients apart, so that they take turns. 0 is its own application.
    #[prost(uint32, tag = "11")]
    pub client: u32,
    /// The caller's commands with the same number are admitted together. 0 for a single command.
    #[prost(uint32, tag = "12")]
    pub group: u32,
}

impl ForwardedProposal {
    /// The microseconds left until the caller's deadline.
    pub fn timeout(&self) -> Option<u64> {
        (self.timeout_ms > 0).then(|| u64::from(self.timeout_ms).saturating_mul(1000))
    }
}

/// An [`InSession`] on the wire.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct ForwardedPlace {
    #[prost(uint64, tag = "1")]
    pub session: u64,
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    #[prost(uint64, tag = "3")]
    pub first_open: u64,
    /// Whether an earlier attempt may have reached a leader, or may still reach one.
    #[prost(bool, tag = "9")]
    pub retry: bool,
}

impl From<InSession> for ForwardedPlace {
    fn from(InSession { session, sequence, first_open, attempt }: InSession) -> Self {
        ForwardedPlace { session, sequence, first_open, retry: attempt.retry }
    }
}

impl From<ForwardedPlace> for InSession {
    fn from(ForwardedPlace { session, sequence, first_open, retry }: ForwardedPlace) -> Self {
        InSession { session, sequence, first_open, attempt: Attempt { retry, ..Attempt::default() } }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ForwardAnswer {
    #[prost(uint64, tag = "1")]
    pub start: u64,
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// Whether the proposals were accepted. If so, they are in the log from `first_index` on, in `term`.
    /// Otherwise they were definitely not appended.
    #[prost(bool, tag = "3")]
    pub taken: bool,
    #[prost(uint64, tag = "4")]
    pub first_index: u64,
    #[prost(uint64, tag = "5")]
    pub term: u64,
    /// The [`crate::ErrorCode`] of a rejection that should reach the caller (overload, an invalid membership
    /// change); 0 means retry.
    #[prost(int32, tag = "6")]
    pub code: i32,
    #[prost(string, tag = "7")]
    pub message: String,
    /// If `first_index` is 0, nothing had to be appended, because the cluster was already in the requested
    /// state at this index.
    #[prost(uint64, tag = "8")]
    pub already_at: u64,
    /// Whether a retry would be rejected in the same way.
    #[prost(bool, tag = "9")]
    pub lasting: bool,
    /// The argument that caused the rejection; empty if there is none.
    #[prost(string, tag = "10")]
    pub field: String,
    /// Whether the forward is in the prepare step, where each proposal gets its own answer (S27, prepare step).
    #[prost(bool, tag = "16")]
    pub held: bool,
    /// The proposal of a held forward that this answer is about. If absent, the leader is still working on the forward.
    #[prost(uint64, optional, tag = "17")]
    pub sequence: Option<u64>,
    /// The result of that proposal if it was answered without an entry, from the state at `already_at`.
    #[prost(bytes = "bytes", optional, tag = "18")]
    pub result: Option<Bytes>,
}

/// The results of commands on a follower, which its leader compares with its own (S17, divergence).
/// They are running sums after some indexes, in ascending order.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DigestReport {
    /// The leader's term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(message, repeated, tag = "2")]
    pub sums: Vec<DigestMark>,
    /// The index for which [`DigestAnswer::details_for`] asked for details; 0 if there are none.
    /// The details are the sums after each event of that index's window, up to the index. They are
    /// known from `details_from` on.
    #[prost(uint64, tag = "3")]
    pub details_for: u64,
    #[prost(uint64, tag = "4")]
    pub details_from: u64,
    #[prost(message, repeated, tag = "5")]
    pub details: Vec<DigestMark>,
    /// Identifies the state that these sums belong to. It changes on each start and each restore, which
    /// invalidates earlier comparisons.
    #[prost(fixed64, tag = "6")]
    pub state: u64,
    /// `outcomes` is complete after this index …
    #[prost(uint64, tag = "7")]
    pub outcomes_after: u64,
    /// … up to this index. 0 if the report lists no outcomes.
    #[prost(uint64, tag = "8")]
    pub outcomes_upto: u64,
    /// The digests of single outcomes in ascending order, where the follower or its leader knows no sums.
    #[prost(message, repeated, tag = "9")]
    pub outcomes: Vec<DigestMark>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct DigestMark {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(fixed64, tag = "2")]
    pub sum: u64,
}

/// The result of the leader's comparison.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct DigestAnswer {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The sums were compared up to this index.
    #[prost(uint64, tag = "2")]
    pub upto: u64,
    /// The index after which the sums differ, and for which the follower is to send details; 0 if
    /// there is none.
    #[prost(uint64, tag = "3")]
    pub details_for: u64,
    /// The first index at which the receiver differs from the majority. The receiver then stops. 0
    /// if it does not differ.
    #[prost(uint64, tag = "4")]
    pub diverged_at: u64,
    /// The number of the state, copied from the report.
    #[prost(fixed64, tag = "5")]
    pub state: u64,
    /// The report's `outcomes` were compared up to this index. Always set, because the previous release lists no
    /// more outcomes if it is absent.
    #[prost(uint64, optional, tag = "6")]
    pub listed_upto: Option<u64>,
    /// The index after which the leader knows no sums, to the end of that window. The follower is to list its
    /// outcomes there.
    #[prost(uint64, optional, tag = "7")]
    pub gap_after: Option<u64>,
}

/// The description of a snapshot, sent ahead of its chunks. The receiver completes the file before passing
/// the snapshot to raft (S6, snapshot before log).
#[derive(Clone, PartialEq, prost::Message)]
pub struct SnapshotHeader {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub size: u64,
    #[prost(uint32, tag = "4")]
    pub crc: u32,
    #[prost(message, optional, tag = "5")]
    pub cluster: Option<crate::types::cluster::ClusterState>,
    /// Whether there is a file. If not, the snapshot is the cluster record alone.
    #[prost(bool, tag = "6")]
    pub has_file: bool,
    /// The running sum of outcomes at `index`, if the sender knows it (S17, divergence).
    #[prost(fixed64, optional, tag = "7")]
    pub result_digest: Option<u64>,
    /// The length of the table of client sessions at the end of the file. `size` includes it.
    #[prost(uint64, tag = "8")]
    pub sessions: u64,
    /// Set if the sender's cluster has had a repair (S26, repair), or during an alarm (S33, catch-up backups).
    #[prost(message, optional, tag = "9")]
    pub purpose: Option<TransferPurpose>,
}

/// A message from the sender of a snapshot. The order is: [`Hello`], one [`SnapshotOpen`], then the chunks.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SnapshotUp {
    #[prost(oneof = "SnapshotUpBody", tags = "1, 2, 3")]
    pub body: Option<SnapshotUpBody>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum SnapshotUpBody {
    #[prost(message, tag = "1")]
    Hello(Hello),
    #[prost(message, tag = "2")]
    Open(SnapshotOpen),
    #[prost(message, tag = "3")]
    Chunk(SnapshotChunk),
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SnapshotOpen {
    #[prost(message, optional, tag = "1")]
    pub header: Option<SnapshotHeader>,
    /// The MsgSnapshot (`eraftpb.Message`, encoded). Raft receives it once the file is complete.
    #[prost(bytes = "vec", tag = "2")]
    pub raft_message: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SnapshotChunk {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub data: Vec<u8>,
}

/// A message from the receiver of a snapshot. The order is: Welcome, Resume, Working from time to
/// time, and finally Done or Refused.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SnapshotDown {
    #[prost(oneof = "SnapshotDownBody", tags = "1, 2, 3, 4, 5")]
    pub body: Option<SnapshotDownBody>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum SnapshotDownBody {
    #[prost(message, boxed, tag = "1")]
    Welcome(Box<Welcome>),
    /// The offset from which the sender is to begin.
    #[prost(uint64, tag = "2")]
    Resume(u64),
    /// The receiver is still writing (a slow disk). The number is the bytes written so far.
    #[prost(uint64, tag = "3")]
    Working(u64),
    /// The file is complete, checked and durable.
    #[prost(bool, tag = "4")]
    Done(bool),
    /// The snapshot was rejected or aborted, for this reason.
    #[prost(string, tag = "5")]
    Refused(String),
}

/// The context of a membership entry: the records of the members that it adds or changes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MembershipContext {
    #[prost(message, repeated, tag = "1")]
    pub members: Vec<Member>,
}
