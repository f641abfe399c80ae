//! The events that can be scheduled.

use std::sync::Arc;

use raft::eraftpb::Message;
use raftify_core::types::disk::DiskUsage;
use raftify_core::types::log_state::SnapshotMeta;
use raftify_core::types::verification::TransferPurpose;
use raftify_core::types::wire::{Hello, Welcome};
use raftify_core::{Fetch, PeerMessage};

use super::act::Act;
use super::client_state::Retry;
use super::units::Place;

/// How far a graceful stop is, with the token of the request that it waits for.
#[derive(Clone, Copy)]
pub enum StopPhase {
    Signalled,
    Preparing(u64),
    Snapshotting(u64),
}

pub enum Event {
    Tick(Place),
    Poll(Place),
    Deadline(Place),
    Synced(Place),
    Machine(Place),
    /// The next answer of the state machine has passed the inbox.
    Answered(Place),
    SnapshotFile {
        at: Place,
        id: u64,
        bytes: Vec<u8>,
    },
    Measured {
        at: Place,
        usage: DiskUsage,
    },
    Fetched {
        at: Place,
        fetch: Fetch,
    },
    Dial {
        at: Place,
        to: u64,
    },
    Hello {
        from: Place,
        to: Place,
        stream: u64,
        hello: Hello,
    },
    Welcome {
        at: Place,
        peer: Place,
        stream: u64,
        welcome: Welcome,
    },
    DialFailed {
        at: Place,
        peer: u64,
    },
    Refused {
        at: Place,
        peer: u64,
    },
    Broken {
        at: Place,
        peer: u64,
        stream: u64,
    },
    Deliver {
        from: u64,
        to: Place,
        stream: u64,
        body: PeerMessage,
    },
    DeliverBytes {
        from: u64,
        to: Place,
        stream: u64,
        bytes: Vec<u8>,
    },
    Snapshot {
        send: u64,
        from: Place,
        to: Place,
        stream: u64,
        meta: Arc<SnapshotMeta>,
        file: Option<Arc<Vec<u8>>>,
        message: Box<Message>,
        purpose: Option<TransferPurpose>,
    },
    SnapshotSent {
        at: Place,
        peer: u64,
        send: u64,
        delivered: bool,
    },
    /// An old message comes once more.
    Late {
        from: u64,
        to: u64,
        body: PeerMessage,
    },
    Stopping {
        at: Place,
        phase: StopPhase,
        down: u64,
    },
    Restart(u64),
    Move(u64, String),
    /// The operator looks whether a moved node still waits for a confirmation.
    ConfirmMove(Place),
    /// A command that was certainly not done is proposed again.
    Retry(Retry),
    Client,
    Fault,
    /// An operator installs another program, or sets a version of the state machine.
    Deploy,
    /// An act of a script.
    Act(Box<Act>),
    /// The links of a cut go down, so many more times.
    Cut {
        cut: u64,
        long: u64,
        gap: u64,
        times: u64,
    },
    Heal {
        cut: u64,
        long: u64,
        gap: u64,
        times: u64,
    },
    /// The power fails at a machine whose process is down.
    Power(u64),
}

impl Event {
    pub(super) fn place(&self) -> Option<Place> {
        match self {
            Event::Tick(at) | Event::Poll(at) | Event::Deadline(at) | Event::Machine(at) | Event::Answered(at) => {
                Some(*at)
            }
            Event::SnapshotFile { at, .. }
            | Event::Fetched { at, .. }
            | Event::Measured { at, .. }
            | Event::Stopping { at, .. }
            | Event::ConfirmMove(at)
            | Event::Dial { at, .. }
            | Event::Welcome { at, .. }
            | Event::DialFailed { at, .. }
            | Event::Refused { at, .. }
            | Event::Broken { at, .. }
            | Event::SnapshotSent { at, .. } => Some(*at),
            Event::Hello { to, .. }
            | Event::Deliver { to, .. }
            | Event::DeliverBytes { to, .. }
            | Event::Snapshot { to, .. } => Some(*to),
            // The kernel continues a sync while the process is paused. The process hears of it
            // later.
            Event::Synced(at) => Some(*at),
            Event::Late { .. }
            | Event::Restart(_)
            | Event::Move(..)
            | Event::Retry(_)
            | Event::Client
            | Event::Fault
            | Event::Deploy
            | Event::Act(_)
            | Event::Cut { .. }
            | Event::Heal { .. }
            | Event::Power(_) => None,
        }
    }

    /// Returns the class of the event. What comes from outside happens before everything else of
    /// the same moment, both in a run that draws it and in one that replays it.
    pub(super) fn class(&self) -> u8 {
        u8::from(!matches!(self, Event::Client | Event::Fault | Event::Deploy | Event::Act(_)))
    }
}
