//! The events that the transport reports to the driver.

use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::answer_slot::AnswerSlot;
use super::answer_stream::EndOfCalls;
use super::backup_stream::BackupRequest;
use super::lane::Lane;
use super::outgoing::Outgoing;
use super::unreachable::Unreachable;
use crate::budget::{Account, FrameCharge};
use crate::cluster::NodeId;
use crate::core::Probe;
use crate::error::{Error, Result};
use crate::request::{Request, Timeout};
use crate::status::CertificatePath;
use crate::tasks::TaskOutcome;
use crate::wire::{Hello, Item, SnapshotHeader, Welcome};

/// Counts a received frame against its lane's limit and the node's budget, until it is dropped. Holding permits applies
/// backpressure to the peer.
#[derive(Debug)]
pub struct Permit {
    pub(in crate::transport) _lane: OwnedSemaphorePermit,
    /// `None` on the control lane, which never waits for the budget.
    pub(in crate::transport) charge: Option<FrameCharge>,
}

#[cfg(test)]
impl From<OwnedSemaphorePermit> for Permit {
    fn from(lane: OwnedSemaphorePermit) -> Self {
        Permit { _lane: lane, charge: None }
    }
}

impl Permit {
    pub fn exceeds_total(&self) -> bool {
        self.charge.as_ref().is_some_and(FrameCharge::exceeds_total)
    }
}

/// A client's request for a chunk of committed entries.
#[derive(Debug)]
pub struct ChunkRequest {
    pub first_index: u64,
    pub confirmed: Option<Confirmed>,
    /// Receives the encoded chunk. Without `confirmed`, it receives `None` instead of an empty chunk.
    pub answer: oneshot::Sender<Result<Option<Vec<u8>>>>,
}

/// The commit index from a linearizable read, and this node's clock before that read.
#[derive(Clone, Copy, Debug)]
pub struct Confirmed {
    pub index: u64,
    pub time_us: u64,
}

/// An event for the driver.
#[derive(Debug)]
pub enum Incoming {
    /// A peer has opened a stream and sent its `Hello`. Its frames are delivered only after a reply with
    /// [`crate::wire::Verdict::Accepted`]. Dropping `answer` rejects the stream.
    Hello {
        hello: Hello,
        answer: oneshot::Sender<Welcome>,
    },
    /// A peer has answered this node's `Hello`, with any verdict. Items are sent to it only if the verdict is
    /// `Accepted` and `answer` is `true`.
    Welcomed {
        peer: NodeId,
        welcome: Welcome,
        answer: oneshot::Sender<bool>,
    },
    /// A probe has ended. `answer` is the `Hello` of the node at its address, if one has responded.
    Probed {
        probe: Probe,
        answer: Option<Hello>,
    },
    /// The lane is connected, and now accepts items.
    Connected {
        peer: NodeId,
        lane: Lane,
    },
    Disconnected {
        peer: NodeId,
        lane: Lane,
        reason: String,
    },
    /// A connection attempt has failed. It is retried indefinitely, with a backoff of up to one second.
    DialFailed {
        peer: NodeId,
        lane: Lane,
        why: Unreachable,
    },
    /// When the node's certificate expires and is due for renewal, in seconds since 1970. Sent at startup, after
    /// each reload, and once a minute.
    CertificateExpiry {
        expires: Option<u64>,
        renewal_due: Option<u64>,
        path: Option<Box<CertificatePath>>,
    },
    /// All streams to and from the peer have closed, and the address at which it was last reached has refused a
    /// connection (S31, fast failover). No frame from those streams follows. Repeated for each refusal.
    Refused {
        peer: NodeId,
    },
    /// A message for the log that belongs to no lane.
    Log {
        level: slog::Level,
        message: String,
    },
    /// The outcome of an attempt of one of the transport's background tasks.
    Task {
        name: &'static str,
        outcome: TaskOutcome,
    },
    /// The items of a received frame. Frames that are in the driver's channel already are still
    /// delivered after a [`Transport::hang_up`].
    Frame {
        from: NodeId,
        lane: Lane,
        items: Vec<Item>,
        /// The length of the whole frame, whose buffer the items still reference.
        bytes: usize,
        permit: Permit,
    },
    /// Items that definitely never left this process, so their proposals are safe to retry (S15, three outcomes).
    /// Delivered before the lane's `Disconnected`.
    NotSent {
        to: NodeId,
        lane: Lane,
        items: Vec<Outgoing>,
    },
    /// A peer wants to send a snapshot. Answering with `Err` refuses it and says why.
    SnapshotHeader {
        from: NodeId,
        header: SnapshotHeader,
        answer: oneshot::Sender<Result<(), String>>,
    },
    /// A snapshot was received, and its file is complete and durable (S6, snapshot before log). Now
    /// it may be handed to raft.
    SnapshotReceived {
        from: NodeId,
        header: SnapshotHeader,
        raft_message: Vec<u8>,
    },
    /// Receiving a snapshot failed on this node's disk.
    SnapshotIntakeFailed {
        from: NodeId,
        index: u64,
        error: Error,
    },
    SnapshotSent {
        to: NodeId,
        index: u64,
        result: Result<(), String>,
    },
    ReadLog(ChunkRequest),
    Backup(BackupRequest),
    /// This many calls have failed for overload in a client, before it could send them.
    OverloadTimeouts(u32),
    /// A client's call stream has ended.
    ClientClosed(EndOfCalls),
    /// A request from a client or a joining node. `answer.is_closed()` means that the caller has stopped waiting.
    Call {
        client: Account,
        request: Request,
        timeout: Timeout,
        answer: AnswerSlot,
    },
}
