//! The actions that the core asks the driver to perform. All are mandatory: skipping one breaks a guarantee.
//! Only messages may be lost.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::Message;

use crate::log_cache::entry_slice::Append;
use crate::types::cluster::NodeId;
use crate::types::disk::DiskReport;
use crate::types::handover::Handover;
use crate::types::log_state::{LogWrite, SnapshotMeta};
use crate::types::machine::{MachineQuery, MachineRequest};
use crate::types::member_report::MemberReport;
use crate::types::request::Completion;
use crate::types::status::Event;
use crate::types::verification::{RepairNotice, TransferPurpose};
use crate::types::wire::{DigestAnswer, DigestReport, Forward, ForwardAnswer};

// Nearly all peer messages are raft messages, so boxing them would cost more than it saves.
#[allow(clippy::large_enum_variant)]
#[derive(Debug)]
pub enum PeerMessage {
    /// Any raft message except an append.
    Raft(Message),
    Append(Append),
    Forward(Forward),
    ForwardAnswer(ForwardAnswer),
    DigestReport(DigestReport),
    DigestAnswer(DigestAnswer),
    /// An encoded [`SliceDigest`](crate::types::verification::SliceDigest).
    SliceDigest(Bytes),
    RepairNotice(RepairNotice),
    DiskReport(DiskReport),
    MemberReport(MemberReport),
}

#[derive(Debug)]
pub struct Outbound {
    pub to: NodeId,
    pub body: PeerMessage,
}

impl PeerMessage {
    /// Returns the message in the form that a peer receives, where an append is an ordinary raft message.
    pub fn whole(self) -> PeerMessage {
        match self {
            PeerMessage::Append(append) => PeerMessage::Raft(append.received().into()),
            other => other,
        }
    }
}

/// A request to read entries from disk. The response carries the same `id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    pub id: u64,
    pub low: u64,
    pub high: u64,
    pub max_bytes: u64,
}

/// A request to send a snapshot file, followed by the raft message that announces it.
#[derive(Debug)]
pub struct SnapshotSend {
    pub to: NodeId,
    pub meta: Arc<SnapshotMeta>,
    pub message: Message,
    /// Set if the cluster has had a repair (S26, repair), or during an alarm (S33, catch-up backups).
    pub purpose: Option<TransferPurpose>,
}

#[derive(Debug, Default)]
pub struct Actions {
    /// Messages to send now, in order for each peer.
    pub messages: Vec<Outbound>,
    /// Log writes to make durable, in order.
    pub writes: Vec<LogWrite>,
    /// Requests for the state machine, in order.
    pub machine: Vec<MachineRequest>,
    /// Queries for the state machine, issued after the requests above. Each must see at least everything that
    /// the state machine has reported as applied.
    pub queries: Vec<MachineQuery>,
    /// The ids of earlier queries whose results are no longer needed.
    pub cancelled_queries: Vec<u64>,
    pub fetches: Vec<Fetch>,
    pub snapshot_sends: Vec<SnapshotSend>,
    /// Peers whose snapshot transfer must be cancelled (S19, snapshot pace).
    pub cancel_sends: Vec<NodeId>,
    /// The snapshot that the log now references. Older snapshot files may be deleted (S6, snapshot before
    /// log).
    pub prune: Option<Arc<SnapshotMeta>>,
    /// Whether `prune` also deletes the older snapshot that could serve as a fallback (S38, disk space).
    pub prunes_fallback: bool,
    /// Whether to measure the disk, after `prune`, and to pass the result to [`Disk::measured`](crate::Disk::measured).
    pub measure_disk: bool,
    pub completions: Vec<Completion>,
    pub events: Vec<Event>,
    /// Why this leader has just begun to give up leadership unasked, for the log.
    pub handover: Option<Handover>,
    /// The peers to dial from now on, if that has changed.
    pub peers: Option<BTreeMap<NodeId, String>>,
    /// Whether this node's `Hello` has changed.
    pub hello_changed: bool,
    /// Peers whose streams must be closed in both directions. Those that are still dialled get a new
    /// handshake.
    pub disconnect: Vec<NodeId>,
    /// Result digest notes to pass to the next start ([`CoreOptions::digest_notes`](super::CoreOptions)).
    /// They replace the previous notes and need not be synced (S17, divergence).
    pub digest_notes: Option<Vec<u8>>,
    /// Whether the record of an earlier divergence can be cleared
    /// ([`CoreOptions::suspect`](super::CoreOptions)).
    pub suspicion_ended: bool,
    /// The backups that later starts must no longer report (S33, catch-up backups).
    pub acknowledged: Vec<PathBuf>,
    /// Whether the state machine has just reached its starting state. Reported once.
    pub restored: bool,
    /// Set when the node stops: `Ok` after its removal, or the error that it failed with.
    pub stop: Option<crate::types::error::Result<()>>,
}

impl Actions {
    pub(crate) fn send(&mut self, to: NodeId, body: PeerMessage) {
        self.messages.push(Outbound { to, body });
    }
}
