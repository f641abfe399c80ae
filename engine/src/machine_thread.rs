//! The thread of a state machine written in Rust. It calls a [`StateMachine`] for every
//! [`MachineRequest`] and returns the answers to the node.
//!
//! This module has the trait, the thread, and the handling of a state machine that fails or panics. It contains no
//! Raft logic.
//!
//! Invariants:
//!
//! - One call runs at a time, and requests run in their order. While both wait, requests and queries
//!   get about half of the time each, but queries only a quarter of a second in a row.
//! - The state machine is not called again after its first failure, nor after
//!   [`MachineThread::stop`].
//! - It is dropped on its own thread, exactly once, before `on_end` runs.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{JoinHandle, ThreadId};
use std::time::{Duration, Instant};

use crate::error::{Committed, Error, ErrorCode, Result};
use crate::machine::{ApplyBatch, MachineAnswer, MachineQuery, MachineRequest, Outcome};
use crate::node::Node;
use crate::prepare::{PrepareVerdict, Proposal};
use crate::query_turns::{QueryStep, QueryTurns, commands_resume_at};
use crate::verification::SliceDigest;

/// The chunk size, in bytes, for buffering a state machine's small writes and reads.
const PIECE: usize = 64 << 10;
/// The stack that a C program's own threads get on Linux.
const STACK_BYTES: usize = 8 << 20;

/// The state machine of a replicated application: it applies commands, and saves and restores its entire state. All
/// methods are called from one thread, never concurrently.
///
/// An error message says what failed and why. It must be a failure of the state machine itself (disk, memory). The
/// node then stops, because a node whose state does not match the log must not answer. A failed *command* fails in
/// the same way on every node, so it is an outcome instead: `results.set(i, Err(text))`.
pub trait StateMachine: Send {
    /// Applies the entries of the batch, in order. An entry without a result counts as successful, with an empty
    /// result.
    fn apply(&mut self, batch: &ApplyBatch, results: &mut Results) -> Result<(), String>;
    /// Writes the current state. After an error, the node keeps running and retries later.
    fn snapshot(&mut self, out: &mut dyn SnapshotOut) -> Result<(), String>;
    /// Replaces the state with the one in `input`.
    fn restore(&mut self, input: &mut dyn SnapshotIn) -> Result<(), String>;
    /// Answers a query by setting result 0, without changing the state. An error is returned to the caller, and the
    /// node keeps running. Called only on a node with the setting `answers_queries`.
    fn query(&mut self, _data: &[u8], _answer: &mut Results) -> Result<(), String> {
        Err("this state machine does not support queries".into())
    }
    /// Returns the size of the state in bytes, for the state quota. It is called after every batch, so it must be cheap.
    fn state_size(&mut self) -> Option<u64> {
        None
    }
    /// Whether the leader accepts this command above the state quota.
    fn frees_space(&mut self, _command: &[u8]) -> bool {
        false
    }

    /// Hashes the slice of the state at `cursor`, and changes nothing. After an error text the node is left out
    /// of the pass and continues. It is called only for a node with the setting `digest_version`.
    fn digest(&mut self, _cursor: &[u8]) -> Result<SliceDigest, String> {
        Err("this state machine computes no digests".into())
    }
}

/// The output to which a state machine writes its state, in any number of chunks.
pub trait SnapshotOut {
    /// Writes the next bytes. May block on the disk. After an error the snapshot is lost, whatever
    /// `snapshot` returns.
    fn write(&mut self, data: &[u8]) -> Result<()>;
}

/// The input from which a state machine reads its state.
pub trait SnapshotIn {
    /// Reads the next bytes into the front of `out` and returns their number, 0 at the end. After
    /// an error the state is not restored, whatever `restore` returns.
    fn read(&mut self, out: &mut [u8]) -> Result<usize>;
}

/// The outcomes of the commands of one batch.
pub struct Results {
    outcomes: Vec<Option<Outcome>>,
}

impl Results {
    fn new(entries: usize) -> Self {
        Results { outcomes: vec![None; entries] }
    }

    /// Sets the outcome of entry `position` of the batch. If it is set again, the later outcome wins.
    pub fn set(&mut self, position: usize, outcome: Outcome) -> Result<()> {
        let entries = self.outcomes.len();
        let slot = self.outcomes.get_mut(position).ok_or_else(|| {
            Error::not_done(
                ErrorCode::InvalidArgument,
                format!("a result was set for entry {position} of a batch of {entries}"),
            )
        })?;
        *slot = Some(outcome);
        Ok(())
    }

    /// Returns the position of the first entry without a result. A state machine that sets results
    /// as it goes has stopped there.
    fn reached(&self) -> usize {
        self.outcomes.iter().position(Option::is_none).unwrap_or(self.outcomes.len().saturating_sub(1))
    }

    /// Keeps only the outcomes that the core needs: failures, and results that a proposer waits
    /// for.
    fn into_answer(self, batch: &ApplyBatch) -> Vec<(u64, Outcome)> {
        batch
            .entries
            .iter()
            .zip(self.outcomes)
            .filter_map(|(entry, outcome)| match outcome {
                Some(Err(text)) => Some((entry.index, Err(text))),
                Some(Ok(data)) => entry.wanted.then_some((entry.index, Ok(data))),
                None => entry.wanted.then(|| (entry.index, Ok(Vec::new()))),
            })
            .collect()
    }
}

/// The node's methods that serve its state machine.
pub trait Answers: Send + 'static {
    fn answer(&self, answer: MachineAnswer) -> Result<()>;
    fn answer_query(&self, _id: u64, _outcome: Outcome) -> Result<()> {
        Ok(())
    }
    fn snapshot_chunk(&self, id: u64, data: &[u8]) -> Result<()>;
    fn snapshot_done(&self, id: u64, result: Result<(), String>) -> Result<()>;
    fn restore_read(&self, id: u64, offset: u64, out: &mut [u8]) -> Result<usize>;
}

impl Answers for Node {
    fn answer(&self, answer: MachineAnswer) -> Result<()> {
        Node::answer(self, answer)
    }

    fn answer_query(&self, id: u64, outcome: Outcome) -> Result<()> {
        Node::answer_query(self, id, outcome)
    }

    fn snapshot_chunk(&self, id: u64, data: &[u8]) -> Result<()> {
        self.snapshot_chunk_of_waiting_machine(id, data)
    }

    fn snapshot_done(&self, id: u64, result: Result<(), String>) -> Result<()> {
        Node::snapshot_done(self, id, result)
    }

    fn restore_read(&self, id: u64, offset: u64, out: &mut [u8]) -> Result<usize> {
        Node::restore_read(self, id, offset, out)
    }
}

/// Buffers small writes into chunks. It remembers the first error, so that a state machine that ignores the error
/// cannot produce a partial snapshot.
struct ChunkedOut<'a> {
    node: &'a dyn Answers,
    id: u64,
    piece: Vec<u8>,
    failed: Option<Error>,
}

impl ChunkedOut<'_> {
    fn send(&mut self, data: &[u8]) -> Result<()> {
        self.node.snapshot_chunk(self.id, data).inspect_err(|error| self.failed = Some(error.clone()))
    }

    fn flush(&mut self) -> Result<()> {
        let piece = std::mem::take(&mut self.piece);
        if piece.is_empty() {
            return Ok(());
        }
        self.send(&piece)
    }
}

impl SnapshotOut for ChunkedOut<'_> {
    fn write(&mut self, data: &[u8]) -> Result<()> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        if self.piece.len().saturating_add(data.len()) < PIECE {
            self.piece.extend_from_slice(data);
            return Ok(());
        }
        self.flush()?;
        self.send(data)
    }
}

/// Reads ahead in chunks, and remembers the first error.
struct ChunkedIn<'a> {
    node: &'a dyn Answers,
    id: u64,
    /// The offset in the state at which the next chunk starts.
    offset: u64,
    piece: Vec<u8>,
    taken: usize,
    failed: Option<Error>,
}

impl SnapshotIn for ChunkedIn<'_> {
    fn read(&mut self, out: &mut [u8]) -> Result<usize> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        if self.taken >= self.piece.len() {
            self.piece.resize(PIECE, 0);
            let n = match self.node.restore_read(self.id, self.offset, &mut self.piece) {
                Ok(n) => n.min(PIECE),
                Err(error) => {
                    self.piece.clear();
                    self.failed = Some(error.clone());
                    return Err(error);
                }
            };
            self.piece.truncate(n);
            self.taken = 0;
            self.offset = self.offset.saturating_add(n as u64);
        }
        let left = self.piece.get(self.taken..).unwrap_or_default();
        let n = left.len().min(out.len());
        for (to, from) in out.iter_mut().zip(left) {
            *to = *from;
        }
        self.taken = self.taken.saturating_add(n);
        Ok(n)
    }
}

/// Calls the state machine, and turns a panic into the message "`subject` panicked: …".
fn catch_panic<T>(subject: &str, call: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| {
        let text = panic.downcast_ref::<&str>().copied().or(panic.downcast_ref::<String>().map(String::as_str));
        format!("{subject} panicked: {}", text.unwrap_or("a panic without a message"))
    })
}

fn failed(index: u64, doing: &str, reason: &str) -> (u64, Error) {
    let text = format!("the state machine failed to {doing} at index {index}: {reason}; the node stops");
    (index, Error::new(ErrorCode::MachineFailed, Committed::Unknown, text).with_index(index))
}

/// Reports the size of the state, if the state machine knows it. A panic leaves the previous size in place.
fn report_size(machine: &mut dyn StateMachine, node: &dyn Answers) {
    if let Ok(Some(bytes)) = catch_unwind(AssertUnwindSafe(|| machine.state_size())) {
        let _ = node.answer(MachineAnswer::StateSize(bytes));
    }
}

/// Executes one request. An error is the state machine's own failure, with the index at which it stopped.
fn serve(
    machine: &mut dyn StateMachine,
    node: &dyn Answers,
    request: MachineRequest,
) -> std::result::Result<(), (u64, Error)> {
    // The node rejects an answer only when it is closing, and then the answer is no longer needed.
    match request {
        MachineRequest::Apply(batch) => {
            let mut results = Results::new(batch.entries.len());
            if !batch.entries.is_empty() {
                let called = catch_panic("it", || machine.apply(&batch, &mut results)).unwrap_or_else(Err);
                if let Err(reason) = called {
                    let stopped_at = batch.entries.get(results.reached()).map_or(batch.last_index, |e| e.index);
                    return Err(failed(stopped_at, "apply", &reason));
                }
            }
            report_size(machine, node);
            let _ = node.answer(MachineAnswer::Applied { id: batch.id, outcomes: results.into_answer(&batch) });
            Ok(())
        }
        MachineRequest::Prepare(batch) => {
            let judge = |proposal: &Proposal| {
                let frees = || catch_unwind(AssertUnwindSafe(|| machine.frees_space(&proposal.data))).unwrap_or(false);
                match batch.full.then(frees) {
                    Some(false) => PrepareVerdict::Full,
                    _ => PrepareVerdict::Log,
                }
            };
            let verdicts = batch.proposals.iter().map(judge).collect();
            let _ = node.answer(MachineAnswer::Prepared { id: batch.id, verdicts, in_transaction: false });
            Ok(())
        }
        MachineRequest::Snapshot { id, index, .. } => {
            let mut out = ChunkedOut { node, id, piece: Vec::with_capacity(PIECE), failed: None };
            let called = catch_panic("it", || machine.snapshot(&mut out))
                .map_err(|reason| failed(index, "take a snapshot", &reason))?;
            let result = match out.failed.take() {
                Some(error) => Err(error.to_string()),
                None => called.and_then(|()| out.flush().map_err(|error| error.to_string())),
            };
            let _ = node.snapshot_done(id, result);
            Ok(())
        }
        MachineRequest::Restore { id, index, .. } => {
            let mut input = ChunkedIn { node, id, offset: 0, piece: Vec::new(), taken: 0, failed: None };
            let called = catch_panic("it", || machine.restore(&mut input)).unwrap_or_else(Err);
            if let Some(error) = input.failed {
                return Err((index, error));
            }
            called.map_err(|reason| failed(index, "restore a snapshot", &reason))?;
            report_size(machine, node);
            let _ = node.answer(MachineAnswer::Restored { id });
            Ok(())
        }
        MachineRequest::Digest { id, cursor, .. } => {
            let began = Instant::now();
            let mut digest =
                catch_panic("it", || machine.digest(&cursor)).unwrap_or_else(Err).unwrap_or_else(SliceDigest::failed);
            if digest.cost_us == 0 {
                digest.cost_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
            }
            let _ = node.answer(MachineAnswer::Digested { id, digest });
            Ok(())
        }
    }
}

/// Runs a query on the state machine. The caller receives the outcome, whether it is a result or a failure.
fn ask(machine: &mut dyn StateMachine, node: &dyn Answers, id: u64, data: &[u8]) {
    let mut results = Results::new(1);
    let called = catch_panic("the query", || machine.query(data, &mut results)).unwrap_or_else(Err);
    let answer = results.outcomes.pop().flatten().unwrap_or_else(|| Ok(Vec::new()));
    let _ = node.answer_query(id, called.and(answer));
}

enum Message {
    Attach(Box<dyn Answers>),
    Request(MachineRequest),
    /// Queries have been waiting since this time of their clock.
    Queries(u64),
    Stop,
}

/// The queries that have not started. One message in the inbox stands for all of them, so that a request never waits
/// behind their whole backlog.
struct QueuedQueries {
    /// The flag says whether that message is in the inbox, or is being handled.
    turns: Mutex<(QueryTurns, bool)>,
    inbox: Sender<Message>,
    epoch: Instant,
}

impl QueuedQueries {
    fn now(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    fn locked<T>(&self, change: impl FnOnce(&mut QueryTurns, &mut bool) -> T) -> T {
        let (turns, is_announced) = &mut *self.turns.lock().unwrap_or_else(PoisonError::into_inner);
        change(turns, is_announced)
    }

    fn push(&self, query: MachineQuery) {
        let was_announced = self.locked(|turns, is_announced| {
            turns.push(query, self.now());
            std::mem::replace(is_announced, true)
        });
        if !was_announced {
            self.announce();
        }
    }

    fn announce(&self) {
        if self.inbox.send(Message::Queries(self.now())).is_err() {
            self.clear();
        }
    }

    fn clear(&self) {
        self.locked(|turns, is_announced| (*turns, *is_announced) = Default::default());
    }

    fn next_step(&self) -> Option<QueryStep> {
        self.locked(|turns, is_announced| {
            let step = turns.next_step(self.now());
            *is_announced = step.is_some();
            step
        })
    }

    /// Runs queries for one turn, and then lets the requests that have arrived go first.
    fn serve(&self, machine: &mut dyn StateMachine, node: &dyn Answers, since: u64, stopping: &AtomicBool) {
        let until = commands_resume_at(self.now(), since);
        while let Some(step) = self.next_step().filter(|_| !stopping.load(Ordering::SeqCst)) {
            match step {
                QueryStep::Skip(id) => drop(node.answer(MachineAnswer::QuerySkipped { id })),
                QueryStep::Run(id, data) => {
                    ask(machine, node, id, &data);
                    let now = self.now();
                    self.locked(|turns, _| turns.finished(now));
                    if now >= until {
                        return self.announce();
                    }
                }
            }
        }
    }
}

/// Set once the thread has dropped the state machine. Unlike a join, a wait for this flag can time out.
#[derive(Default)]
struct Ended {
    flag: Mutex<bool>,
    changed: Condvar,
}

/// A thread with one state machine.
pub struct MachineThread {
    inbox: Sender<Message>,
    queries: Arc<QueuedQueries>,
    stopping: Arc<AtomicBool>,
    own: ThreadId,
    thread: Mutex<Option<JoinHandle<()>>>,
    ended: Arc<Ended>,
}

/// An explicit size makes Rust ignore `RUST_MIN_STACK`, on which a program may rely for a larger stack.
fn stack_bytes() -> usize {
    let requested = std::env::var("RUST_MIN_STACK").ok().and_then(|bytes| bytes.parse().ok());
    STACK_BYTES.max(requested.unwrap_or(0))
}

impl MachineThread {
    /// Starts the thread. Requests are held until [`attach`](Self::attach) sets the node that receives the answers.
    /// `on_end` runs last on the thread, and the state machine is not called after it. If the thread cannot be
    /// started, the state machine is dropped and `on_end` does not run.
    pub fn spawn(machine: Box<dyn StateMachine>, on_end: impl FnOnce() + Send + 'static) -> Result<Self> {
        let (inbox, messages) = channel();
        let stopping = Arc::new(AtomicBool::new(false));
        let ended = Arc::new(Ended::default());
        let queries = Arc::new(QueuedQueries { turns: Mutex::default(), inbox: inbox.clone(), epoch: Instant::now() });
        let (stop_seen, tell, queued) = (Arc::clone(&stopping), Arc::clone(&ended), Arc::clone(&queries));
        let thread = std::thread::Builder::new()
            .name("raftify-machine".into())
            .stack_size(stack_bytes())
            .spawn(move || {
                run(machine, &messages, &queued, &stop_seen);
                // A panic in `on_end` is ignored, because the thread must still report that it has finished.
                let _ = catch_unwind(AssertUnwindSafe(on_end));
                *tell.flag.lock().unwrap_or_else(PoisonError::into_inner) = true;
                tell.changed.notify_all();
            })
            .map_err(|e| {
                Error::not_done(ErrorCode::Internal, format!("cannot start the state machine's thread: {e}"))
            })?;
        Ok(MachineThread {
            inbox,
            queries,
            stopping,
            own: thread.thread().id(),
            thread: Mutex::new(Some(thread)),
            ended,
        })
    }

    /// Sets the node that receives the answers. Must be called only once.
    pub fn attach(&self, node: impl Answers) {
        let _ = self.inbox.send(Message::Attach(Box::new(node)));
    }

    /// Queues a request. It is dropped if the state machine was stopped or has failed.
    pub fn request(&self, request: MachineRequest) {
        let _ = self.inbox.send(Message::Request(request));
    }

    /// Queues a query. It is dropped in the same cases as a request.
    pub fn query(&self, query: MachineQuery) {
        self.queries.push(query);
    }

    /// Skips a query, unless it has started.
    pub fn cancel_query(&self, id: u64) {
        self.queries.locked(|turns, _| turns.cancel(id));
    }

    /// Stops the state machine: no call begins after this, but a call in progress is not
    /// interrupted. Does not wait.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        let _ = self.inbox.send(Message::Stop);
    }

    /// Waits up to `timeout` for the state machine to be dropped, and returns whether it was. On the state
    /// machine's own thread, it returns false immediately.
    pub fn wait(&self, timeout: Duration) -> bool {
        if self.own == std::thread::current().id() {
            return false;
        }
        let ended = self.ended.flag.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.ended.changed.wait_timeout_while(ended, timeout, |ended| !*ended);
        if !*waited.unwrap_or_else(PoisonError::into_inner).0 {
            return false;
        }
        // This lock is taken only after the wait. Holding it during the wait would block other callers, and the
        // state machine's own thread, beyond their timeouts.
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(thread) = thread {
            // The thread has finished, so the join returns immediately.
            let _ = thread.join();
        }
        true
    }
}

impl Drop for MachineThread {
    fn drop(&mut self) {
        self.stop();
    }
}

fn run(machine: Box<dyn StateMachine>, messages: &Receiver<Message>, queries: &QueuedQueries, stopping: &AtomicBool) {
    let mut machine = Some(machine);
    let mut node: Option<Box<dyn Answers>> = None;
    // Requests that arrived before `attach`.
    let mut early = Vec::new();
    while let Ok(message) = messages.recv() {
        match message {
            Message::Attach(answers) => {
                if let Some(present) = machine.as_deref_mut().filter(|_| !stopping.load(Ordering::SeqCst)) {
                    report_size(present, &*answers);
                }
                for request in early.drain(..) {
                    step(&mut machine, &*answers, request, stopping);
                }
                node = Some(answers);
            }
            Message::Request(request) => match &node {
                Some(node) => step(&mut machine, &**node, request, stopping),
                None => early.push(request),
            },
            // Queries arrive only after an answer, and therefore after `attach`.
            Message::Queries(since) => match (&node, machine.as_deref_mut()) {
                (Some(node), Some(present)) => queries.serve(present, &**node, since, stopping),
                _ => queries.clear(),
            },
            Message::Stop => break,
        }
    }
    drop_machine(machine);
}

/// Executes one request, unless the state machine has been stopped or has failed.
fn step(
    machine: &mut Option<Box<dyn StateMachine>>,
    node: &dyn Answers,
    request: MachineRequest,
    stopping: &AtomicBool,
) {
    if stopping.load(Ordering::SeqCst) {
        return;
    }
    let Some(present) = machine.as_deref_mut() else { return };
    let id = request.id();
    if let Err((index, error)) = serve(present, node, request) {
        // The state no longer matches the log, so the state machine is not called again.
        drop_machine(machine.take());
        let _ = node.answer(MachineAnswer::Failed { id, index, error });
    }
}

fn drop_machine(machine: Option<Box<dyn StateMachine>>) {
    // A panic in the state machine's destructor does not propagate.
    let _ = catch_unwind(AssertUnwindSafe(|| drop(machine)));
}

#[cfg(test)]
mod tests;
