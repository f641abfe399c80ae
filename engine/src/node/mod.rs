//! A running node: the threads that perform the I/O that the core requests.
//!
//! ```text
//!   any thread ──Input──► driver task ◄──Incoming── transport     (on the runtime, which nodes share)
//!                          │  ▲  │
//!              LogWrite ───┘  │  └─── Work ──► worker thread       (reads entries, removes old
//!                 ▼           │                    │                snapshot files)
//!             log thread ─────┴────────────────────┘
//! ```
//!
//! This module handles threads, channels, clocks and file paths. It must not contain any Raft logic.
//!
//! Invariants:
//!
//! - Only the driver touches the core.
//! - All pending writes are combined into one transaction with one sync (rule F3, one sync per batch).
//! - A panic in the core stops only this node (rule P7, a node survives its input).
//! - `closed` is the last call that a sink receives.

mod call_marker;
mod chunks;
mod commit_timer;
mod driver;
mod durations;
mod file_check;
mod inbox;
mod log_writer;
mod open;
mod options;
mod predecessor;
mod shared;
mod snapshot_io;
mod threads;

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::budget::ResultKind;
use crate::config::Config;
use crate::error::{Error, ErrorCode, Result};
use crate::machine::{BatchTime, EarlyResult, MachineAnswer, Outcome};
use crate::request::{FIRST_INTERNAL_TOKEN, MAX_ANSWER, Request, Ticket, Timeout, Token};
use crate::status::Status;
use crate::sys::locks::lock;
use crate::sys::runtime::Runtime;
use crate::tasks::TaskOutcome;
pub use call_marker::{CALL_MARKER_BYTES, CallMarker};
pub use durations::{Durations, HistogramCounts};
use inbox::{Bounds, Inbox, Input, QueryAnswer};
use open::Opened;
pub use options::{LogRecord, NodeOptions, Sink};
use shared::NodeShared;

struct Inner {
    inbox: Inbox,
    shared: Arc<NodeShared>,
    config: Config,
    held_index: u64,
    pid: u32,
}

/// A thread-safe handle to a running node. The node runs until [`Node::close`] or a fatal error.
#[derive(Clone)]
pub struct Node(Arc<Inner>);

impl Node {
    /// Opens and checks the directory, listens, and starts the node. Blocks until that is done.
    /// Must not be called on the runtime's own thread.
    ///
    /// Errors: `InvalidConfig` (with field, value and remedy), and those of the directory:
    /// `WrongDirectory`, `DirectoryInUse`, `CorruptData`, `FormatTooNew`, `DiskFull`, `Storage`.
    /// After an error no thread runs, and no file or port is held.
    pub fn start(runtime: &Runtime, options: NodeOptions, sink: Arc<dyn Sink>) -> Result<Node> {
        Self::start_with(runtime, open::open(&options)?, options, sink)
    }

    fn start_with(runtime: &Runtime, opened: Opened, options: NodeOptions, sink: Arc<dyn Sink>) -> Result<Node> {
        let (inbox, inbox_receiver) = mpsc::unbounded_channel();
        let shared = Arc::new(NodeShared::new(&options, &opened, inbox.clone()));
        let (config, held_index) = (options.config.clone(), opened.log.last_index);
        let (tell, told) = std::sync::mpsc::channel();
        let parts =
            driver::Parts { options, opened, inbox: inbox.clone(), inbox_receiver, shared: Arc::clone(&shared), sink };
        runtime.spawn(driver::run(parts, tell))?;
        match told.recv() {
            Ok(started) => started?,
            Err(_) => {
                return Err(Error::not_done(ErrorCode::Closed, "the runtime shut down while the node was starting"));
            }
        }
        let bounds = Bounds { requests: config.max_pending_proposals, bytes: config.max_pending_bytes };
        let inbox = Inbox::new(inbox, Arc::clone(&shared.inbox_state), bounds);
        Ok(Node(Arc::new(Inner { inbox, shared, config, held_index, pid: std::process::id() })))
    }

    fn check_process(&self) -> Result<()> {
        if self.0.pid == std::process::id() {
            return Ok(());
        }
        Err(Error::not_done(
            ErrorCode::Forked,
            "this node belongs to the parent process; start a new one after the fork",
        ))
    }

    fn check_tokens(tokens: impl IntoIterator<Item = Token>) -> Result<()> {
        for token in tokens {
            if token >= FIRST_INTERNAL_TOKEN {
                return Err(Error::not_done(ErrorCode::InvalidArgument, format!("token {token} is not below 2^63")));
            }
        }
        Ok(())
    }

    fn submit_input(&self, input: Input, requests: u64, bytes: u64) -> Result<()> {
        self.check_process()?;
        self.0.shared.budget.check_local(self.0.shared.inbox_state.queued_bytes(), bytes)?;
        self.0.inbox.submit(input, requests, bytes)
    }

    /// Accepts a request. Exactly one completion with this token follows. The completion may arrive
    /// before this call has returned. Tokens must be below 2^63.
    pub fn submit(&self, token: Token, request: Request, timeout: Timeout) -> Result<()> {
        Self::check_tokens([token])?;
        let bytes = request.command_bytes() as u64;
        self.check_size(bytes)?;
        self.submit_input(Input::Request { token, request, timeout }, 1, bytes)
    }

    /// Accepts all of these commands, or none.
    pub fn propose_many(&self, proposals: Vec<(Token, Bytes)>, timeout: Timeout) -> Result<()> {
        self.submit_proposals(proposals, |proposals| Input::Proposals { proposals, timeout })
    }

    /// Like [`Node::propose_many`], for the commands of separate calls. An overloaded leader may admit only some.
    pub fn propose_each(&self, proposals: Vec<(Token, Bytes)>, timeout: Timeout) -> Result<()> {
        self.submit_proposals(proposals, |proposals| Input::SeparateProposals { proposals, timeout })
    }

    /// Accepts all of these commands, or none. The node retries each until its outcome is known or its deadline
    /// passes, but it is applied at most once. The commands use this node's session, which the first one opens and
    /// which ends with the node.
    ///
    /// Besides the errors of [`Node::propose_many`], a completion can fail with `SessionExpired` if the session has
    /// expired and it is impossible to tell whether the command was applied, or with `ResultLost` if it was applied
    /// but its result is no longer stored.
    pub fn propose_in_session(&self, proposals: Vec<(Token, Bytes)>, timeout: Timeout) -> Result<()> {
        self.submit_proposals(proposals, |proposals| Input::ProposalsInSession { proposals, timeout })
    }

    fn submit_proposals(
        &self,
        proposals: Vec<(Token, Bytes)>,
        input: impl FnOnce(Vec<(Token, Bytes)>) -> Input,
    ) -> Result<()> {
        Self::check_tokens(proposals.iter().map(|(token, _)| *token))?;
        let mut bytes = 0u64;
        for (_, data) in &proposals {
            self.check_size(data.len() as u64)?;
            bytes = bytes.saturating_add(data.len() as u64);
        }
        let count = proposals.len() as u64;
        if count == 0 {
            return Ok(());
        }
        self.submit_input(input(proposals), count, bytes)
    }

    /// Cancels accepted requests whose callers have stopped waiting. Each completes with `Closed`, unless it
    /// already has a reply. A request that has reached a leader still proceeds; one that has not is never sent. A
    /// command from [`Node::propose_in_session`] is not retried, and cannot be applied after a later one.
    pub fn withdraw(&self, tokens: Vec<Token>) -> Result<()> {
        self.check_process()?;
        self.0.inbox.send(Input::Withdraw(tokens))
    }

    /// Accepts all of these linearizable reads, or none.
    pub fn read_many(&self, tokens: Vec<Token>, timeout: Timeout) -> Result<()> {
        Self::check_tokens(tokens.iter().copied())?;
        let count = tokens.len() as u64;
        if count == 0 {
            return Ok(());
        }
        self.submit_input(Input::Reads { tokens, timeout }, count, 0)
    }

    fn check_size(&self, bytes: u64) -> Result<()> {
        let limit = self.0.config.max_proposal_size;
        if bytes > limit {
            return Err(Error::not_done(
                ErrorCode::ProposalTooLarge,
                format!(
                    "the command is {bytes} bytes, which exceeds max_proposal_size ({limit}); split the \
                     command, or raise the limit on every node"
                ),
            ));
        }
        Ok(())
    }

    /// Joins the ticket's cluster. Completes when this node is a voter, or immediately if it is already a member.
    pub fn join(&self, token: Token, ticket: Ticket, timeout: Timeout) -> Result<()> {
        Self::check_tokens([token])?;
        self.submit_input(Input::Join { token, ticket, timeout }, 1, 0)
    }

    /// Begins a graceful stop. Completes once a snapshot would cover every command in the log (S41, graceful stop).
    pub fn prepare_stop(&self, token: Token, timeout: Timeout) -> Result<()> {
        Self::check_tokens([token])?;
        self.submit_input(Input::PrepareStop { token, timeout }, 1, 0)
    }

    /// Passes on the state machine's answer to one of the node's requests.
    pub fn answer(&self, answer: MachineAnswer) -> Result<()> {
        self.check_process()?;
        self.0.inbox.send(Input::Answer(answer))
    }

    /// Passes on the answer to a batch of commands, from a state machine that may have had to wait for its application.
    pub fn answer_batch(&self, answer: MachineAnswer, time: BatchTime) -> Result<()> {
        self.check_process()?;
        self.0.inbox.send(Input::TimedAnswer(answer, time))
    }

    /// Delivers the state machine's reply to query `id`. Does nothing if the caller is gone or has timed out.
    pub fn answer_query(&self, id: u64, outcome: Outcome) -> Result<()> {
        self.answer_queries([(id, outcome)])
    }

    /// Delivers the replies to several queries, by their numbers. If the reply budget has no room for a result, it is
    /// not copied, and its query is repeated later.
    pub fn answer_queries<R>(&self, replies: impl IntoIterator<Item = (u64, Result<R, String>)>) -> Result<()>
    where
        R: AsRef<[u8]> + Into<Vec<u8>>,
    {
        self.check_process()?;
        let admit = |result: R| {
            let bytes = result.as_ref().len();
            let admitted = (bytes <= MAX_ANSWER).then(|| self.0.shared.budget.admit(result, ResultKind::Query));
            match admitted.flatten() {
                Some((result, charge)) => QueryAnswer::Kept(Ok(result), charge),
                None => QueryAnswer::Dropped { bytes },
            }
        };
        let answers = replies.into_iter().map(|(id, reply)| match reply {
            Ok(result) => (id, admit(result)),
            Err(text) => (id, QueryAnswer::Kept(Err(text), None)),
        });
        self.0.inbox.send(Input::QueriesAnswered(answers.collect()))
    }

    /// Delivers the result of the command at `index`, ahead of the answer to its batch `id`. If the reply budget has no
    /// room for it, it is not copied, and its caller gets `ResultLost`.
    pub fn command_result(&self, id: u64, index: u64, result: &[u8]) -> Result<()> {
        self.check_process()?;
        let (result, charge) = match self.0.shared.budget.admit(result, ResultKind::Command) {
            Some((result, charge)) => (EarlyResult::Kept(result), charge),
            None => (EarlyResult::dropped(result), None),
        };
        self.0.inbox.send(Input::ChargedAnswer(MachineAnswer::EarlyResult { id, index, result }, charge))
    }

    /// Writes the next chunk of state for snapshot request `id`. May block on the disk.
    pub fn snapshot_chunk(&self, id: u64, data: &[u8]) -> Result<()> {
        self.0.shared.files.write_chunk(id, data, false)
    }

    /// Like [`Self::snapshot_chunk`], for a state machine that cannot apply commands until this returns. The chunk
    /// is written only to the page cache, and is synced in the background at the end.
    pub fn snapshot_chunk_of_waiting_machine(&self, id: u64, data: &[u8]) -> Result<()> {
        self.0.shared.files.write_chunk(id, data, true)
    }

    /// Ends snapshot request `id`, either after the last chunk or with the reason why the state could not be
    /// captured. The file is finalized in the background.
    pub fn snapshot_done(&self, id: u64, result: Result<(), String>) -> Result<()> {
        self.0.shared.files.whole(id)?;
        // The core supplies the client session table, which follows the state in the file. A stopped node needs no
        // snapshot, so a failed send is harmless.
        let _ = self.0.inbox.send(Input::SnapshotWhole { id, result });
        Ok(())
    }

    /// Reads verified bytes from the snapshot of restore request `id`. Returns 0 at the end. May block on the disk.
    pub fn restore_read(&self, id: u64, offset: u64, out: &mut [u8]) -> Result<usize> {
        self.0.shared.files.read(id, offset, out)
    }

    /// Returns this node's status as of the driver's last turn.
    pub fn status(&self) -> Status {
        lock(&self.0.shared.status).clone()
    }

    /// Changes a setting at runtime, if [`Config::change`] allows it.
    pub fn change_setting(&self, name: &str, value: &str) -> Result<()> {
        self.check_process()?;
        self.0.config.clone().change(name, value)?;
        self.0.inbox.send(Input::Setting(name.into(), value.into()))
    }

    /// Reports the outcome of one of the application's background tasks, for the status.
    pub fn report_task(&self, name: &str, outcome: TaskOutcome) -> Result<()> {
        self.check_process()?;
        self.0.inbox.send(Input::Task(name.into(), outcome))
    }

    /// Returns the memory in which the state machine says which call it is running.
    pub fn call_marker(&self) -> Arc<CallMarker> {
        Arc::clone(&self.0.shared.call_marker)
    }

    /// Returns this node's log write and commit latencies.
    pub fn durations(&self) -> Durations {
        self.0.shared.durations.read()
    }

    /// Returns the last index of the log at the time the node was started.
    pub fn held_index(&self) -> u64 {
        self.0.held_index
    }

    /// Shuts the node down: pending requests complete with `Closed`, then the sink's `closed` is called. Returns
    /// immediately, and waits up to `timeout` for the disk in the background.
    pub fn close(&self, timeout: Duration) {
        // In a forked child this does nothing: the driver belongs to the parent process.
        if self.check_process().is_ok() {
            self.0.inbox.close(timeout);
        }
    }

    /// Waits until the node has stopped and released its threads and port. Returns false on timeout.
    pub fn wait_closed(&self, timeout: Duration) -> bool {
        let NodeShared { ended, end, .. } = &*self.0.shared;
        *end.wait_timeout_while(lock(ended), timeout, |ended| !*ended).unwrap_or_else(PoisonError::into_inner).0
    }
}

#[cfg(test)]
mod inbox_tests;
#[cfg(test)]
mod tests;
