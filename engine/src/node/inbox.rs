//! The queue from a node's handles to its driver.
//!
//! This module accepts inputs, enforces the queue's limits, and closes the queue. It does not interpret
//! inputs.
//!
//! Invariants: every accepted input is either seen by the driver or returned by [`last`], and never both.
//! The guarantee of exactly one completion depends on this. A rejected input is never delivered.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::budget::Charge;
use crate::core::SnapshotFile;
use crate::disk::DiskUsage;
use crate::entry::Entry;
use crate::erasure::Erasure;
use crate::error::{Error, ErrorCode, Result};
use crate::log::LostFile;
use crate::machine::{BatchTime, MachineAnswer, Outcome};
use crate::request::{Completion, Request, Ticket, Timeout, Token};
use crate::tasks::TaskOutcome;

/// The result of a check of the node's files.
pub(crate) struct LostFiles {
    pub log: Option<LostFile>,
    /// The snapshot's index, and what is wrong with its file.
    pub snapshot: Option<(u64, Error)>,
}

pub(crate) enum QueryAnswer {
    /// A failure, or a result with its charge against the reply budget.
    Kept(Outcome, Option<Charge>),
    /// A result for which there was no room.
    Dropped { bytes: usize },
}

/// An input to the driver from its own process.
pub(crate) enum Input {
    Request {
        token: Token,
        request: Request,
        timeout: Timeout,
    },
    Proposals {
        proposals: Vec<(Token, Bytes)>,
        timeout: Timeout,
    },
    /// Commands that the leader admits one by one.
    SeparateProposals {
        proposals: Vec<(Token, Bytes)>,
        timeout: Timeout,
    },
    /// Commands that are applied at most once, however often they are retried.
    ProposalsInSession {
        proposals: Vec<(Token, Bytes)>,
        timeout: Timeout,
    },
    /// Cancels these requests, because their callers are no longer waiting.
    Withdraw(Vec<Token>),
    Reads {
        tokens: Vec<Token>,
        timeout: Timeout,
    },
    Join {
        token: Token,
        ticket: Ticket,
        timeout: Timeout,
    },
    PrepareStop {
        token: Token,
        timeout: Timeout,
    },
    JoinFailed {
        token: Token,
        error: Error,
    },
    Answer(MachineAnswer),
    /// An answer with a result that counts against the reply budget.
    ChargedAnswer(MachineAnswer, Option<Charge>),
    /// The answer to a batch of commands.
    TimedAnswer(MachineAnswer, BatchTime),
    /// The state machine's answers to queries, by their numbers.
    QueriesAnswered(Vec<(u64, QueryAnswer)>),
    /// A client has read a reply, so the reply budget may have room for a waiting query.
    RepliesRead,
    /// The state machine has written its entire state, or failed to (with the reason).
    SnapshotWhole {
        id: u64,
        result: Result<(), String>,
    },
    SnapshotDone {
        id: u64,
        result: Result<SnapshotFile, String>,
    },
    /// The file of the snapshot at `index` is damaged or missing.
    SnapshotDamaged {
        index: u64,
        error: Error,
    },
    /// Changes a setting of the running node. The name and value have been validated.
    Setting(String, String),
    /// The outcome of an attempt of the background task with this name.
    Task(String, TaskOutcome),
    Written(u64),
    Fetched {
        id: u64,
        entries: Vec<Entry>,
    },
    /// The disk has failed, so the node stops (S10, stop after a failed write).
    DiskFailed(Error),
    DiskMeasured(DiskUsage),
    FilesChecked(Box<LostFiles>),
    /// A write has found no room, for this reason. The log thread repeats it.
    WriteRefused(String),
    /// The steps of an erasure: the log's result of the first, its part of the second, and the end of that with the saved
    /// states that remain (S58, erasure).
    LogSealed(u64),
    LogPurged(Erasure),
    FilesPurged(Vec<String>),
    ErasureStepFailed(Error),
    Panicked(String),
    Close(Duration),
    /// Runs a function on the driver, as if it were the requests with these tokens. Tests use it to
    /// make the driver wait or panic.
    #[cfg(test)]
    Run(Vec<Token>, Box<dyn FnOnce() + Send>),
}

impl Input {
    /// Adds the tokens that this input has to complete to `waiting`.
    pub(crate) fn tokens(&self, waiting: &mut Vec<Token>) {
        match self {
            Input::Request { token, .. } | Input::Join { token, .. } | Input::PrepareStop { token, .. } => {
                waiting.push(*token)
            }
            Input::Proposals { proposals, .. }
            | Input::SeparateProposals { proposals, .. }
            | Input::ProposalsInSession { proposals, .. } => {
                waiting.extend(proposals.iter().map(|(token, _)| *token));
            }
            Input::Reads { tokens, .. } => waiting.extend(tokens),
            #[cfg(test)]
            Input::Run(tokens, _) => waiting.extend(tokens),
            _ => {}
        }
    }
}

/// The maximum number of requests, and of command bytes, that may be queued for the driver (rule F4,
/// bounded queues).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub requests: u64,
    pub bytes: u64,
}

/// The state of the inbox that the handles and the driver share.
#[derive(Default)]
pub(crate) struct InboxState {
    /// The number of requests that the driver has not seen yet, and the bytes of their commands.
    queued: AtomicU64,
    queued_bytes: AtomicU64,
    closing: AtomicBool,
    /// Whether the state machine's last verdicts left a transaction open (S36, transactions).
    in_transaction: AtomicBool,
}

impl InboxState {
    pub(crate) fn queued_bytes(&self) -> u64 {
        self.queued_bytes.load(Ordering::Acquire)
    }

    /// Subtracts requests that the driver has seen.
    pub(crate) fn taken(&self, requests: u64, bytes: u64) {
        self.queued.fetch_sub(requests, Ordering::AcqRel);
        self.queued_bytes.fetch_sub(bytes, Ordering::AcqRel);
    }

    /// Rejects all further requests. A request that was accepted earlier may still be in flight.
    pub(crate) fn close(&self) {
        self.closing.store(true, Ordering::Release);
    }
}

pub(super) fn closed() -> Error {
    Error::not_done(ErrorCode::Closed, "the node is closed")
}

/// The handles' end of the queue. Any thread may use it.
pub(crate) struct Inbox {
    inputs: mpsc::UnboundedSender<Input>,
    state: Arc<InboxState>,
    bounds: Bounds,
}

impl Inbox {
    pub(crate) fn new(inputs: mpsc::UnboundedSender<Input>, state: Arc<InboxState>, bounds: Bounds) -> Self {
        Inbox { inputs, state, bounds }
    }

    pub(crate) fn send(&self, input: Input) -> Result<()> {
        if let Input::Answer(MachineAnswer::Prepared { in_transaction, .. }) = &input {
            self.state.in_transaction.store(*in_transaction, Ordering::Release);
        }
        // A closing node still accepts its state machine's answers, so that the proposer learns the outcome
        // of an applied command.
        let answer = matches!(
            input,
            Input::Close(_)
                | Input::Answer(_)
                | Input::ChargedAnswer(..)
                | Input::TimedAnswer(..)
                | Input::QueriesAnswered(_)
                | Input::SnapshotWhole { .. }
                | Input::SnapshotDone { .. }
        );
        if self.state.closing.load(Ordering::Acquire) && !answer {
            return Err(closed());
        }
        self.inputs.send(input).map_err(|_| closed())
    }

    /// Accepts one input that holds `requests` requests of `bytes` bytes. Fails immediately if that would
    /// exceed the limits (rule F4, bounded queues).
    pub(crate) fn submit(&self, input: Input, requests: u64, bytes: u64) -> Result<()> {
        let queued = self.state.queued.fetch_add(requests, Ordering::AcqRel).saturating_add(requests);
        let queued_bytes = self.state.queued_bytes.fetch_add(bytes, Ordering::AcqRel).saturating_add(bytes);
        if queued > self.bounds.requests.max(requests) || queued_bytes > self.bounds.bytes.max(bytes) {
            self.state.taken(requests, bytes);
            return Err(Error::not_done(
                ErrorCode::Overloaded,
                format!(
                    "this node already has {queued} queued requests with {queued_bytes} bytes, which exceeds \
                     max_pending_proposals or max_pending_bytes; try again later"
                ),
            ));
        }
        self.send(input).inspect_err(|_| self.state.taken(requests, bytes))
    }

    /// Asks the driver to shut down the node.
    pub(crate) fn close(&self, timeout: Duration) {
        // The send fails only if the node has already stopped.
        let _ = self.send(Input::Close(timeout));
        // The open transaction may be this node's own. The driver closes the inbox once it has drained.
        if !self.state.in_transaction.load(Ordering::Acquire) {
            self.state.close();
        }
    }
}

/// Closes the queue permanently. Returns a `Closed` completion for every accepted request that the driver
/// has not handled. `unseen` holds the inputs that the driver had already dequeued.
pub(crate) async fn last(
    unseen: Vec<Input>,
    mut inputs: mpsc::UnboundedReceiver<Input>,
    state: &InboxState,
) -> Vec<Completion> {
    state.close();
    inputs.close();
    let mut late = Vec::new();
    unseen.iter().for_each(|input| input.tokens(&mut late));
    // `recv` and not `try_recv`: a sender that was accepted before the close may not have stored
    // its message yet. `try_recv` would report an empty queue then, and that request would never
    // complete.
    while let Some(input) = inputs.recv().await {
        input.tokens(&mut late);
    }
    late.into_iter().map(|token| Completion { token, result: Err(closed()) }).collect()
}
