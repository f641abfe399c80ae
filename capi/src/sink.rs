//! The sinks of nodes and clients, which convert the engine's reports into queue records.
//!
//! Invariant: CLOSED is pushed exactly once, as the last record, and after the last call to the state
//! machine.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use raftify_engine::Result;
use raftify_engine::client::ClientSink;
use raftify_engine::machine::{MachineQuery, MachineRequest};
use raftify_engine::machine_thread::MachineThread;
use raftify_engine::node::{LogRecord, Sink};
use raftify_engine::request::Completion;
use raftify_engine::status::Event;
use slog::{FilterLevel, Level};

use crate::open_requests::OpenRequests;
use crate::queue::Queue;
use crate::record::Record;

/// Returns a new number that identifies a node or client in records. It is unique in this process.
pub(crate) fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

enum ShutdownState {
    /// The reason that the engine stopped, once it has, and whether the state machine has been dropped.
    Open(Option<Result<()>>, bool),
    /// CLOSED is being pushed. This happens outside the lock, because it calls the queue's owner.
    Reporting,
    /// CLOSED has been pushed, or has no recipient.
    Done,
}

/// Tracks the shutdown of a node or client. CLOSED is pushed once both the engine and the state machine
/// have stopped.
pub(crate) struct Shutdown {
    queue: Arc<Queue>,
    number: u64,
    state: Mutex<ShutdownState>,
    over: Condvar,
}

impl Shutdown {
    /// `machine` says whether there is a push-form state machine to wait for.
    pub(crate) fn new(queue: Arc<Queue>, number: u64, machine: bool) -> Self {
        Shutdown { queue, number, state: Mutex::new(ShutdownState::Open(None, !machine)), over: Condvar::new() }
    }

    fn advance(&self, step: impl FnOnce(&mut Option<Result<()>>, &mut bool)) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let ShutdownState::Open(why, machine_gone) = &mut *state else { return };
        step(why, machine_gone);
        let (Some(why), true) = (&*why, *machine_gone) else { return };
        let record = Record::closed(self.number, why);
        *state = ShutdownState::Reporting;
        drop(state);
        self.queue.push(record);
        self.cancel();
        self.over.notify_all();
    }

    /// Records that the engine has stopped. If several reasons are reported, the first one wins.
    pub(crate) fn engine_ended(&self, reason: Result<()>) {
        self.advance(|why, _| {
            why.get_or_insert(reason);
        });
    }

    pub(crate) fn machine_gone(&self) {
        self.advance(|_, gone| *gone = true);
    }

    /// Ends the wait without a CLOSED, for a node that never started.
    pub(crate) fn cancel(&self) {
        *self.state.lock().unwrap_or_else(PoisonError::into_inner) = ShutdownState::Done;
    }

    /// Waits for CLOSED, and returns whether it was pushed.
    pub(crate) fn wait(&self, timeout: Duration) -> bool {
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let waiting = |state: &mut ShutdownState| !matches!(state, ShutdownState::Done);
        let (state, _) = self.over.wait_timeout_while(state, timeout, waiting).unwrap_or_else(PoisonError::into_inner);
        matches!(*state, ShutdownState::Done)
    }
}

/// The sink of one node.
pub(crate) struct NodeSink {
    queue: Arc<Queue>,
    number: u64,
    shutdown: Arc<Shutdown>,
    /// The push-form state machine. Without one, state machine requests go to the queue.
    machine: Option<Arc<MachineThread>>,
    /// The pending requests to a pull-form state machine.
    pub(crate) open: OpenRequests,
    log_level: AtomicUsize,
}

impl NodeSink {
    pub(crate) fn new(
        queue: Arc<Queue>,
        number: u64,
        shutdown: Arc<Shutdown>,
        machine: Option<Arc<MachineThread>>,
        log_level: FilterLevel,
    ) -> Self {
        let log_level = AtomicUsize::new(log_level.as_usize());
        NodeSink { queue, number, shutdown, machine, open: OpenRequests::default(), log_level }
    }

    pub(crate) fn set_log_level(&self, level: FilterLevel) {
        self.log_level.store(level.as_usize(), Ordering::Relaxed);
    }
}

impl Sink for NodeSink {
    fn completions(&self, batch: Vec<Completion>) {
        // The records are built outside the queue's lock.
        let records: Vec<Record> = batch.into_iter().map(|c| Record::completion(self.number, c)).collect();
        self.queue.push_all(records);
    }

    fn machine(&self, request: MachineRequest) {
        match &self.machine {
            Some(machine) => machine.request(request),
            None => {
                let drain_time = self.open.opened(&request);
                self.queue.push(Record::machine(self.number, request).with_drain_time(drain_time));
            }
        }
    }

    fn queries(&self, batch: Vec<MachineQuery>) {
        match &self.machine {
            Some(machine) => batch.into_iter().for_each(|query| machine.query(query)),
            None => self.queue.push_all(batch.into_iter().map(|query| Record::query(self.number, query))),
        }
    }

    fn cancel_query(&self, id: u64) {
        match &self.machine {
            Some(machine) => machine.cancel_query(id),
            None => self.queue.push(Record::query_cancelled(self.number, id)),
        }
    }

    fn has_no_queries(&self) -> bool {
        self.machine.is_none() && self.queue.untaken().is_none()
    }

    fn event(&self, event: Event) {
        self.queue.push(Record::notice(self.number, &event));
    }

    fn log(&self, record: LogRecord) {
        if record.level.as_usize() <= self.log_level.load(Ordering::Relaxed) {
            self.queue.push_log(self.number, &record);
        }
    }

    fn log_level(&self) -> Level {
        // "off" is not a record level, so Critical is used instead. The filter in `log` then drops those
        // records too.
        Level::from_usize(self.log_level.load(Ordering::Relaxed)).unwrap_or(Level::Critical)
    }

    /// Applies only to the pull form. A push-form state machine does not run on the thread that drains the
    /// queue.
    fn untaken(&self) -> Option<Duration> {
        self.machine.is_none().then(|| self.queue.untaken()).flatten()
    }

    fn probe(&self) -> Duration {
        if self.machine.is_some() {
            return Duration::ZERO;
        }
        let previous_wait = self.queue.last_wait();
        self.cancel_query(0); // no query has this id
        previous_wait
    }

    fn reports_untaken(&self) -> bool {
        self.machine.is_none()
    }

    fn started(&self, addr: &str) {
        self.queue.push(Record::started(self.number, addr));
    }

    fn closed(&self, why: Result<()>) {
        self.shutdown.engine_ended(why);
        if let Some(machine) = &self.machine {
            machine.stop();
        }
    }
}

/// The sink of one client.
pub(crate) struct ClientQueueSink {
    pub(crate) queue: Arc<Queue>,
    pub(crate) number: u64,
    pub(crate) shutdown: Arc<Shutdown>,
}

impl ClientSink for ClientQueueSink {
    fn completions(&self, batch: Vec<Completion>) {
        let records: Vec<Record> = batch.into_iter().map(|c| Record::completion(self.number, c)).collect();
        self.queue.push_all(records);
    }

    fn log(&self, record: LogRecord) {
        self.queue.push_log(self.number, &record);
    }

    fn closed(&self) {
        self.shutdown.engine_ended(Ok(()));
    }
}

/// Returns the time remaining until a deadline that several waits share.
pub(crate) fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
