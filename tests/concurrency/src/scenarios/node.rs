//! A single-voter node: the real core with the real inbox, sink and queue. Its driver, log writer, state machine
//! and callers each run on a checker thread. The driver mirrors `engine/src/node/driver.rs`, without network or
//! files.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raftify_engine::cluster::ClusterState;
use raftify_engine::core::{new_log, Actions, Core, CoreOptions};
use raftify_engine::log::{Identity, LogState};
use raftify_engine::machine::{ApplyBatch, MachineAnswer};
use raftify_engine::node::Sink as _;
use raftify_engine::request::{Completion, Request, Timeout};
use raftify_engine::{Config, ErrorCode, Result, Uid};
use shuttle::future::block_on;
use shuttle::rand::Rng;
use shuttle::sync::atomic::{AtomicU64, Ordering::SeqCst};
use shuttle::sync::{mpsc, Arc};
use shuttle::thread::{self, JoinHandle};

use crate::channel::mpsc::{unbounded_channel, UnboundedReceiver};

use super::inbox::{last, Bounds, InboxState, Inbox, Input};
use super::machine_thread::{Answers, MachineThread, Results, SnapshotIn, SnapshotOut, StateMachine};
use super::open_requests::Kind;
use super::queue::RAFTIFY_WAKE_NONE;
use super::queueing::{new_queue, Seen, Shared};
use super::record::{RAFTIFY_EVENT_APPLY, RAFTIFY_EVENT_CLOSED, RAFTIFY_EVENT_COMPLETION};
use super::sink::{Shutdown, NodeSink};

/// The outcomes of requests in all schedules so far. This is not a checker lock, because scenario threads never use
/// it to signal each other.
pub static OUTCOMES: std::sync::Mutex<BTreeSet<&str>> = std::sync::Mutex::new(BTreeSet::new());

const MILLI: u64 = 1000;
const EPOCH: u64 = 1_700_000_000_000_000;
const BOUNDS: Bounds = Bounds { requests: 100, bytes: 1 << 20 };

fn chance(n: u64) -> u64 {
    shuttle::rand::thread_rng().gen_range(0..n)
}

/// Returns the core of a leader that has applied all of its initial entries, and its time.
fn leader() -> (Core, u64) {
    let founders = BTreeMap::from([(1, "h:1".to_owned())]);
    let identity = Identity {
        node_id: 1,
        directory: Uid(1),
        digest: 1,
        incarnation: None,
        cluster_id: String::new(),
        past: Default::default(),
        archive_position: 0,
        erased_index: 0,
        backoff: Default::default(),
        releases: Default::default(),
    };
    let (hard_state, cluster, snapshot) = new_log(&ClusterState::founding(&founders));
    let log = LogState {
        identity,
        hard_state,
        cluster,
        snapshot,
        first_index: 2,
        prev_term: 1,
        last_index: 1,
        terms: Vec::new(),
        bytes: 0,
    };
    let options = CoreOptions {
        config: Config::default(),
        node_id: 1,
        addr: "h:1".into(),
        initial: founders,
        given: BTreeMap::new(),
        start: 7,
        seed: 7,
        log,
        sessions: Vec::new(),
        session_notes: None,
        entries: Vec::new(),
        machine_applied: None,
        diverged_at: None,
        suspect: None,
        digest_notes: Vec::new(),
        now: 0,
    };
    let mut core = Core::new(options).expect("a founded log");
    let mut now = 0;
    for _ in 0..200 {
        now += 100 * MILLI;
        core.begin_turn(now, EPOCH + now);
        core.tick();
        loop {
            let actions = core.poll();
            if let Some(write) = actions.writes.last() {
                core.written(write.number);
            }
            for request in &actions.machine {
                core.machine_answer(MachineAnswer::Applied { id: request.id(), outcomes: Vec::new() });
            }
            if actions.writes.is_empty() && actions.machine.is_empty() && !core.has_more() {
                break;
            }
        }
        if core.is_leader() && core.applied() > 1 && core.positions().commit == core.positions().last {
            return (core, now);
        }
    }
    panic!("a single voter leads at once");
}

struct Driver {
    core: Core,
    now: u64,
    sink: Arc<NodeSink>,
    writes: mpsc::Sender<u64>,
    state: Arc<InboxState>,
}

impl Driver {
    fn input(&mut self, input: Input) -> bool {
        let micros = |timeout| match timeout {
            Timeout::After(time) => Some(u64::try_from(time.as_micros()).expect("short")),
            _ => None,
        };
        match input {
            Input::Request { token, request, timeout } => {
                self.state.taken(1, 1);
                self.core.submit(token, request, micros(timeout));
            }
            Input::Proposals { proposals, timeout } => {
                self.state.taken(proposals.len() as u64, proposals.len() as u64);
                self.core.propose(proposals, micros(timeout));
            }
            Input::Answer(answer) => self.core.machine_answer(answer),
            Input::Written(number) => self.core.written(number),
            Input::Close(_) => {
                self.core.close();
                return false;
            }
            _ => panic!("not in this scenario"),
        }
        true
    }

    fn carry_out(&mut self, actions: Actions) {
        for write in actions.writes {
            let _ = self.writes.send(write.number);
        }
        for request in actions.machine {
            self.sink.machine(request);
        }
        self.complete(actions.completions);
    }

    fn complete(&self, completions: Vec<Completion>) {
        if !completions.is_empty() {
            self.sink.completions(completions);
        }
    }

    fn run(mut self, mut inputs: UnboundedReceiver<Input>) {
        let mut open = true;
        while open {
            let mut turn = vec![block_on(inputs.recv()).expect("a handle is there")];
            while let Ok(more) = inputs.try_recv() {
                turn.push(more);
            }
            // Time may or may not advance, so a deadline can pass before, with or after the completion of its
            // request.
            self.now += chance(4) * MILLI;
            self.core.begin_turn(self.now, EPOCH + self.now);
            for input in turn {
                open &= self.input(input);
            }
            self.core.expire();
            loop {
                let actions = self.core.poll();
                self.carry_out(actions);
                if !self.core.has_more() {
                    break;
                }
            }
        }
        let late = block_on(last(Vec::new(), inputs, &self.state));
        let actions = self.core.poll();
        self.complete(actions.completions);
        self.complete(late);
        self.sink.closed(Ok(()));
    }
}

struct Node {
    inbox: Arc<Inbox>,
    sink: Arc<NodeSink>,
    queue: Shared,
    threads: Vec<JoinHandle<()>>,
}

/// The node as its push-form state machine sees it.
struct ByInbox(Arc<Inbox>);

impl Answers for ByInbox {
    fn answer(&self, answer: MachineAnswer) -> Result<()> {
        self.0.send(Input::Answer(answer))
    }

    fn snapshot_chunk(&self, _id: u64, _data: &[u8]) -> Result<()> {
        Ok(())
    }

    fn snapshot_done(&self, _id: u64, _result: Result<(), String>) -> Result<()> {
        Ok(())
    }

    fn restore_read(&self, _id: u64, _offset: u64, _out: &mut [u8]) -> Result<usize> {
        Ok(0)
    }
}

/// What a push-form state machine records about itself.
#[derive(Clone, Default)]
struct Traces {
    last: Arc<AtomicU64>,
    gone: Arc<AtomicU64>,
    /// The outcome of the request made inside the first call: 1 accepted, 2 rejected, 0 not made yet.
    asked: Arc<AtomicU64>,
}

/// Token of the request that the state machine makes.
const ASKED: u64 = 201;

/// A push-form state machine that also sends a request to its node from inside a call.
struct Pushed(Arc<Inbox>, Traces);

impl StateMachine for Pushed {
    fn apply(&mut self, batch: &ApplyBatch, results: &mut Results) -> std::result::Result<(), String> {
        for (i, entry) in batch.entries.iter().enumerate() {
            assert!(self.1.last.swap(entry.index, SeqCst) < entry.index, "twice, or out of order");
            results.set(i, Ok(command(entry.index))).map_err(|e| e.to_string())?;
        }
        if self.1.asked.load(SeqCst) == 0 {
            let asked = Input::Request { token: ASKED, request: Request::StepDown, timeout: Timeout::None };
            self.1.asked.store(if self.0.submit(asked, 1, 1).is_ok() { 1 } else { 2 }, SeqCst);
        }
        Ok(())
    }

    fn snapshot(&mut self, _out: &mut dyn SnapshotOut) -> std::result::Result<(), String> {
        Ok(())
    }

    fn restore(&mut self, _input: &mut dyn SnapshotIn) -> std::result::Result<(), String> {
        Ok(())
    }
}

impl Drop for Pushed {
    fn drop(&mut self) {
        self.1.gone.fetch_add(1, SeqCst);
    }
}

/// Starts a node. With `pushed`, it has a push-form state machine that records its observations there.
fn start(pushed: Option<&Traces>) -> Node {
    let queue = new_queue(RAFTIFY_WAKE_NONE);
    let (core, now) = leader();
    let (inputs, receiver) = unbounded_channel();
    let state = Arc::<InboxState>::default();
    let inbox = Arc::new(Inbox::new(inputs.clone(), Arc::clone(&state), BOUNDS));
    let ending = Arc::new(Shutdown::new(queue.queue(), 1, pushed.is_some()));
    let machine = pushed.map(|traces| {
        let (machine, ending) = (Box::new(Pushed(Arc::clone(&inbox), traces.clone())), Arc::clone(&ending));
        Arc::new(MachineThread::spawn(machine, move || ending.machine_gone()).expect("a thread"))
    });
    let sink = Arc::new(NodeSink::new(queue.queue(), 1, ending, machine.clone(), slog::FilterLevel::Off));
    let (writes, to_write) = mpsc::channel();
    let log = thread::spawn(move || {
        while let Ok(number) = to_write.recv() {
            if inputs.send(Input::Written(number)).is_err() {
                return;
            }
        }
    });
    let driver = Driver { core, now, sink: Arc::clone(&sink), writes, state };
    let driver = thread::spawn(move || driver.run(receiver));
    if let Some(machine) = machine {
        machine.attach(ByInbox(Arc::clone(&inbox)));
    }
    Node { inbox, sink, queue, threads: vec![log, driver] }
}

fn command(token: u64) -> Vec<u8> {
    token.to_le_bytes().to_vec()
}

/// Returns two fields of each entry in a record's table: (index, wanted).
fn entries(apply: &Seen) -> Vec<(u64, bool)> {
    const ROW: usize = size_of::<super::record::Entry>();
    let row = |i: usize| {
        let row = &apply.data[i * ROW..(i + 1) * ROW];
        let number = |at: usize| u64::from_le_bytes(row[at..at + 8].try_into().expect("eight bytes"));
        (number(0), number(32) >> 32 == 1)
    };
    (0..apply.count as usize).map(row).collect()
}

impl Node {
    /// Submits requests from a separate thread, which returns the accepted tokens and the rejected ones.
    fn caller(&self, tokens: std::ops::Range<u64>, timeout: fn() -> Timeout) -> JoinHandle<(Vec<u64>, Vec<u64>)> {
        let inbox = Arc::clone(&self.inbox);
        thread::spawn(move || {
            let (mut accepted, mut refused) = (Vec::new(), Vec::new());
            let mut note = |token, result: raftify_engine::Result<()>| match result {
                Ok(()) => accepted.push(token),
                Err(error) => {
                    assert_eq!(error.code, ErrorCode::Closed);
                    refused.push(token);
                }
            };
            for token in tokens.clone().skip(2) {
                let request = if token % 5 == 0 { Request::Read } else { Request::Propose(command(token).into()) };
                note(token, inbox.submit(Input::Request { token, request, timeout: timeout() }, 1, 1));
            }
            let pair: Vec<u64> = tokens.take(2).collect();
            let proposals = pair.iter().map(|token| (*token, command(*token).into())).collect();
            let result = inbox.submit(Input::Proposals { proposals, timeout: timeout() }, 2, 2);
            for token in pair {
                note(token, result.clone());
            }
            (accepted, refused)
        })
    }

    /// Acts as the application: drains the queue, applies entries and answers, until `until` is satisfied.
    fn serve(&self, seen: &mut Vec<Seen>, until: impl Fn(&[Seen]) -> bool) {
        while !until(seen) {
            assert_eq!(self.queue.wait(), 0);
            for record in self.queue.drain(2) {
                if record.kind == RAFTIFY_EVENT_APPLY {
                    // The result of each command is the command's index, so that `end` can tell
                    // results apart.
                    let outcomes =
                        entries(&record).into_iter().filter(|e| e.1).map(|e| (e.0, Ok(command(e.0)))).collect();
                    self.sink.open.answered(record.token, &[Kind::Apply]).expect("it is open");
                    // An answer is rejected only after the node has stopped.
                    let _ = self.inbox.send(Input::Answer(MachineAnswer::Applied { id: record.token, outcomes }));
                } else {
                    seen.push(record);
                }
            }
        }
    }

    /// Serves until CLOSED, then checks everything that was seen. `at_closed` checks what must hold when CLOSED
    /// arrives.
    fn end(self, mut seen: Vec<Seen>, callers: Vec<JoinHandle<(Vec<u64>, Vec<u64>)>>, at_closed: impl Fn()) {
        self.serve(&mut seen, |seen| seen.last().is_some_and(|s| s.kind == RAFTIFY_EVENT_CLOSED));
        at_closed();
        for thread in self.threads {
            thread.join().expect("a thread of the scenario");
        }
        assert!(self.queue.drain(2).is_empty(), "something after CLOSED");
        let closed = seen.pop().expect("CLOSED");
        assert_eq!((closed.kind, closed.status), (RAFTIFY_EVENT_CLOSED, 0));
        let happened = |outcome| OUTCOMES.lock().expect("no one panics with it").insert(outcome);
        let mut completed = BTreeSet::new();
        let mut positions = BTreeMap::new();
        for record in &seen {
            assert_eq!(record.kind, RAFTIFY_EVENT_COMPLETION);
            assert!(completed.insert(record.token), "{} completed twice", record.token);
            happened(match record.status {
                0 => "done",
                status if status == ErrorCode::Timeout as i32 => "timeout",
                status if status == ErrorCode::Closed as i32 => "closed",
                _ => panic!("{record:?}"),
            });
            if record.status == 0 && record.token % 5 != 0 && record.token != ASKED {
                assert_eq!(record.data, command(record.index), "the result of another command");
                assert!(positions.insert(record.index, record.token).is_none(), "two tokens for one entry");
            }
        }
        let mut accepted = BTreeSet::new();
        for caller in callers {
            let (taken, refused) = caller.join().expect("a thread of the scenario");
            assert!(refused.iter().all(|token| !completed.contains(token)), "refused, and completed all the same");
            if !refused.is_empty() {
                happened("refused");
            }
            accepted.extend(taken);
        }
        assert_eq!(completed, accepted, "accepted is what completes");
        let late = self.inbox.submit(Input::Request { token: 99, request: Request::Read, timeout: Timeout::None }, 1, 1);
        assert_eq!(late.map_err(|e| e.code), Err(ErrorCode::Closed));
        self.queue.free();
    }
}

pub fn every_accepted_request_completes_once() {
    let node = start(None);
    let callers = vec![node.caller(1..5, || Timeout::None), node.caller(11..14, || Timeout::Default)];
    let closer = Arc::clone(&node.inbox);
    let closer = thread::spawn(move || {
        closer.close(Duration::ZERO);
        closer.close(Duration::ZERO);
    });
    node.end(Vec::new(), callers, || ());
    closer.join().expect("a thread of the scenario");
}

pub fn a_deadline_races_its_completion() {
    let node = start(None);
    let soon = || Timeout::After(Duration::from_millis(chance(6)));
    let callers = vec![node.caller(1..6, soon), node.caller(11..14, soon)];
    let mut seen = Vec::new();
    node.serve(&mut seen, |seen| seen.len() == 8);
    for record in &seen {
        assert!([0, ErrorCode::Timeout as i32].contains(&record.status), "{record:?}");
    }
    node.inbox.close(Duration::ZERO);
    node.end(seen, callers, || ());
}

pub fn a_machine_of_its_own_ends_before_closed() {
    let traces = Traces::default();
    let node = start(Some(&traces));
    let mut callers = vec![node.caller(1..4, || Timeout::None)];
    let closer = Arc::clone(&node.inbox);
    let closer = thread::spawn(move || closer.close(Duration::ZERO));
    let told = traces.clone();
    // The state machine's request completes like the others. Its outcome is read once the state
    // machine is gone.
    callers.push(thread::spawn(move || {
        while told.gone.load(SeqCst) == 0 {
            thread::yield_now();
        }
        match told.asked.load(SeqCst) {
            1 => (vec![ASKED], Vec::new()),
            2 => (Vec::new(), vec![ASKED]),
            _ => (Vec::new(), Vec::new()),
        }
    }));
    node.end(Vec::new(), callers, || assert_eq!(traces.gone.load(SeqCst), 1, "the machine ends before CLOSED"));
    closer.join().expect("a thread of the scenario");
    assert_eq!(traces.gone.load(SeqCst), 1, "and once");
}

pub fn acceptance_races_the_last_look() {
    let (inputs, receiver) = unbounded_channel();
    let state = Arc::<InboxState>::default();
    let inbox = Inbox::new(inputs, Arc::clone(&state), BOUNDS);
    let caller = thread::spawn(move || {
        let accepted =
            inbox.submit(Input::Request { token: 1, request: Request::Read, timeout: Timeout::None }, 1, 0).is_ok();
        (accepted, inbox)
    });
    let late = block_on(last(Vec::new(), receiver, &state));
    let (accepted, inbox) = caller.join().expect("a thread of the scenario");
    assert_eq!(late.len(), usize::from(accepted), "accepted is what completes");
    assert!(inbox.submit(Input::Request { token: 2, request: Request::Read, timeout: Timeout::None }, 1, 0).is_err());
}
