//! The driver: one task that owns the core, feeds it all inputs, and carries out the actions that
//! the core returns (rule F1, one driver).

mod backups;
mod divergence;
mod inputs;
mod outages;
mod output;
mod own_files;
mod pause;
mod peers;
mod slow_calls;
mod slow_members;
mod storage;
mod tasks;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::commit_timer::CommitTimer;
use super::inbox::{Input, last};
use super::open::{Opened, peers_notice};
use super::options::{LogRecord, NodeOptions, Sink};
use super::shared::NodeShared;
use super::threads::{self, FileUpdate, Threads, Work};
use crate::budget::{Account, Charge};
use crate::cluster::{NodeId, Uid};
use crate::core::{Actions, BeforeClose, Core, CoreOptions, Micros};
use crate::disk::DiskState;
use crate::error::{Error, ErrorCode, Result};
use crate::log::DirectoryLock;
use crate::log::files::LOG_DIR;
use crate::machine::MachineRequest;
use crate::request::{Completion, FIRST_INTERNAL_TOKEN, Token};
use crate::status::{Event, Role};
use crate::sys::locks::lock;
use crate::sys::random::random_u64;
use crate::transport::tls::Tls;
use crate::transport::{AnswerSlot, Incoming, Lane, MembersWire, Transport, TransportConfig};
use crate::wire::{Hello, Welcome};
use outages::Outages;
use own_files::OwnFiles;
use pause::Pause;
use slow_calls::SlowCallLog;
use slow_members::SlowMemberLog;

/// The maximum number of inputs per turn. The rest wait for the next turn, so that ticks and messages are not
/// delayed.
const TURN_INPUTS: usize = 8192;
const TURN_FRAMES: usize = 1024;
/// How often a stopping node yields before it closes its connections. Its last answers pass through several tasks, and a
/// client that misses one cannot know the outcome.
const LAST_ANSWER_YIELDS: usize = 16;

/// Everything that the driver is started with.
pub(super) struct Parts {
    pub options: NodeOptions,
    pub opened: Opened,
    pub inbox: mpsc::UnboundedSender<Input>,
    pub inbox_receiver: mpsc::UnboundedReceiver<Input>,
    pub shared: Arc<NodeShared>,
    pub sink: Arc<dyn Sink>,
}

/// The core of one node, with the connections, threads and clocks that it needs.
struct Driver {
    core: Core,
    transport: Transport,
    threads: Threads,
    shared: Arc<NodeShared>,
    sink: Arc<dyn Sink>,
    inbox: mpsc::UnboundedSender<Input>,
    options: NodeOptions,
    directory: PathBuf,
    addr: String,
    origin: Instant,
    next_tick: Instant,
    turn_began: Instant,
    /// Requests that clients sent over the network, by their internal token. Each slot carries the
    /// answer back.
    waiters: HashMap<Token, AnswerSlot>,
    next_token: Token,
    /// The clients whose connections have ended during this turn.
    closed_clients: Vec<Account>,
    /// The account for the queries of this node's own application.
    local_account: Account,
    /// The charges for this turn's command results. The clients' accounts have taken over by the end of the turn.
    charges: Vec<Charge>,
    joins: HashMap<Token, AbortHandle>,
    /// The lanes (connections) to each peer that are up. A peer counts as connected when both are.
    lanes: BTreeMap<NodeId, Vec<Lane>>,
    /// Handshakes from nodes whose latest start is not yet in the log. They are answered once a roll call records
    /// it (S21, older copies).
    uncalled: Vec<(Hello, oneshot::Sender<Welcome>)>,
    /// Handshakes in either direction that wait for a probe (S50, running copies).
    unscreened: Vec<Incoming>,
    /// Peers whose certificate this node rejects, or which reject this node's, with the reason.
    distrust: BTreeMap<NodeId, String>,
    tls: Option<Arc<Tls>>,
    /// The lock of the node's directory. The log owns it.
    lock: Weak<DirectoryLock>,
    /// Failures to report to the core before it is polled again.
    feedback: Vec<Feedback>,
    /// Tokens of the input that is being handled. The core may not know them yet if it panics.
    current_tokens: Vec<Token>,
    /// Completions that the core has returned and the sink has not received yet.
    undelivered: Vec<Completion>,
    /// Events withheld because the state has diverged. The application receives them only after the divergence is
    /// recorded on disk (S17, divergence).
    held_back: Option<Vec<Event>>,
    status_due: bool,
    /// The cluster incarnation last announced to clients.
    announced_cluster: Option<Uid>,
    status_at: Instant,
    commit_timer: CommitTimer,
    slow_members: SlowMemberLog,
    slow_calls: SlowCallLog,
    pause: Pause,
    outages: Outages,
    tasks: tasks::Tasks,
    /// The state of the disk that was last logged.
    disk_state: DiskState,
    backups: backups::Backups,
    own_files: OwnFiles,
    /// The snapshot request whose state is written, but includes a doubtful rejection (S17, divergence).
    delayed_snapshot: Option<u64>,
    phase: Phase,
}

/// How far the node has got in stopping. It only advances, and a failure leads straight to `Stopped`.
enum Phase {
    Running,
    /// A closing node waits for its commands or its open transaction. `timeout` is that of the whole close.
    Draining {
        began: Instant,
        timeout: Duration,
    },
    /// A closing node transfers leadership until a deadline. Afterwards it waits for the disk for `patience`.
    Retiring {
        until: Instant,
        patience: Duration,
    },
    /// The node stops after this turn, and then waits for the disk for `patience`.
    Stopped {
        reason: Result<()>,
        patience: Duration,
    },
}

impl Phase {
    fn is_retiring(&self) -> bool {
        matches!(self, Phase::Retiring { .. })
    }

    fn is_stopped(&self) -> bool {
        matches!(self, Phase::Stopped { .. })
    }
}

/// A future that completes when all threads that outlived the node have exited.
type StillRunning = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;

/// A failure that is reported to the core within the same turn.
enum Feedback {
    Unreachable(NodeId),
    ForwardNotSent(u64),
    SnapshotNotSent(NodeId),
}

/// Starts the node on the runtime's thread, sends the result to `tell`, and runs the node until it stops.
pub(super) async fn run(parts: Parts, tell: std::sync::mpsc::Sender<Result<()>>) {
    let shared = Arc::clone(&parts.shared);
    match Driver::start(parts).await {
        Ok((driver, inbox_receiver, incoming)) => {
            // The send fails only if the starting thread has given up. The node then runs until it
            // is closed.
            let _ = tell.send(Ok(()));
            if let Some(still_running) = driver.drive(inbox_receiver, incoming).await {
                // The sink's `closed` has been called, but `wait_closed` also promises that the
                // directory is free.
                still_running.await;
            }
        }
        Err(error) => {
            let _ = tell.send(Err(error));
        }
    }
    *lock(&shared.ended) = true;
    shared.end.notify_all();
}

/// Adds the directory's path to an error that the core found in the log.
fn of_directory(path: &Path, error: Error) -> Error {
    match error.code {
        ErrorCode::CorruptData | ErrorCode::WrongDirectory | ErrorCode::StateDiverged | ErrorCode::HistoryLost
            if error.path.is_none() =>
        {
            Error { message: format!("{}: {}", path.display(), error.message), path: Some(path.into()), ..error }
        }
        _ => error,
    }
}

impl Driver {
    async fn start(
        parts: Parts,
    ) -> Result<(Driver, mpsc::UnboundedReceiver<Input>, mpsc::UnboundedReceiver<Incoming>)> {
        let Parts { options, opened, inbox, inbox_receiver, shared, sink } = parts;
        let notice = peers_notice(&options, &opened);
        let (net, incoming) = mpsc::unbounded_channel();
        let config = TransportConfig {
            tls: opened.security.tls.clone(),
            is_insecure: opened.security.is_insecure,
            budget: shared.budget.clone(),
            elsewhere: options.peers.clone().unwrap_or_default(),
            ..TransportConfig::new(options.node_id, options.raft_addr.clone(), &options.config)
        };
        let transport = Transport::bind(config, net, shared.files.intake()).await?;
        // Clients that connect before the first turn must also receive the cluster's incarnation.
        let announced_cluster = opened.log.identity.incarnation;
        let cluster = announced_cluster.map(Uid::to_bytes).unwrap_or_default();
        transport.set_members(MembersWire { cluster, ..MembersWire::default() });
        let addr = transport.local_addr();
        let origin = Instant::now();
        let mut initial = opened.initial;
        let mut log = opened.log;
        if let Some(own) = initial.get_mut(&options.node_id).filter(|_| addr != options.raft_addr) {
            // This is a single-member cluster whose port was chosen by the OS.
            own.clone_from(&addr);
            if let Some(member) = log.cluster.cluster.member_mut(options.node_id) {
                member.addr.clone_from(&addr);
            }
        }
        let mut core = Core::new(CoreOptions {
            config: options.config.clone(),
            node_id: options.node_id,
            addr: addr.clone(),
            initial,
            given: options.peers.clone().unwrap_or_default(),
            start: opened.start,
            seed: random_u64()?,
            log,
            entries: opened.entries,
            sessions: opened.sessions,
            session_notes: opened.session_notes,
            machine_applied: opened.machine_applied,
            diverged_at: opened.diverged_at,
            suspect: opened.suspect,
            digest_notes: opened.digest_notes,
            now: 0,
        })
        .map_err(|error| of_directory(&opened.directory, error))?;
        core.disk.measured(opened.disk_usage);
        core.budget = Some(shared.budget.clone());
        core.checks_files = true;
        core.security = Some(opened.security.status());
        let local_account = shared.budget.local_account();
        let (log_dir, lock) = (opened.directory.join(LOG_DIR), opened.lock.upgrade());
        divergence::record_restart(log_dir, lock, opened.diverged_at, opened.outcomes.clone(), core.digest_notes())
            .await?;
        let name = format!("raft-{}", options.node_id);
        let threads = threads::start(
            &name,
            opened.writer,
            opened.reader,
            shared.files.clone(),
            opened.outcomes,
            Arc::clone(&shared.durations),
            inbox.clone(),
        )?;
        let mut driver = Driver {
            core,
            transport,
            threads,
            shared,
            sink,
            inbox,
            next_tick: origin + options.config.tick_interval,
            turn_began: origin,
            addr,
            origin,
            options,
            directory: opened.directory,
            waiters: HashMap::new(),
            next_token: FIRST_INTERNAL_TOKEN,
            closed_clients: Vec::new(),
            local_account,
            charges: Vec::new(),
            joins: HashMap::new(),
            lanes: BTreeMap::new(),
            uncalled: Vec::new(),
            unscreened: Vec::new(),
            distrust: BTreeMap::new(),
            tls: opened.security.tls,
            lock: opened.lock,
            feedback: Vec::new(),
            current_tokens: Vec::new(),
            undelivered: Vec::new(),
            held_back: None,
            status_due: true,
            announced_cluster,
            status_at: origin,
            commit_timer: CommitTimer::default(),
            slow_members: SlowMemberLog::default(),
            slow_calls: SlowCallLog::default(),
            pause: Pause::default(),
            outages: Outages::default(),
            tasks: Default::default(),
            disk_state: DiskState::Ok,
            backups: Default::default(),
            own_files: OwnFiles::default(),
            delayed_snapshot: None,
            phase: Phase::Running,
        };
        let born = if opened.created { "a new directory" } else { "its directory" };
        let build = if cfg!(debug_assertions) { " (development build)" } else { "" };
        driver.log(slog::Level::Info, "raft", || {
            format!("node {} is listening on {} with {born}{build}", driver.options.node_id, driver.addr)
        });
        if let Some((level, text)) = notice {
            driver.log(level, "raft", || text);
        }
        if driver.options.config.accept_older_copy {
            driver.log(slog::Level::Warning, "raft", || {
                "accept_older_copy is set: this node participates even if its directory is an older copy. If \
                 there is no leader yet, it waits up to a minute for all members, because the newest copy \
                 must lead. Remove the setting before the next start"
                    .into()
            });
        }
        if let Some(told) = opened.spare_used {
            driver.emit(told);
        }
        if let Some(snapshot) = opened.unchecked {
            let damaged = driver.snapshot_damaged(snapshot.index);
            driver.shared.files.check(snapshot, damaged);
        }
        for state in opened.replaced_states {
            driver.core.report_replaced_state(state);
        }
        driver.core.report_saved_states(opened.saved_states);
        if let Some(probe) = driver.core.own_probe() {
            driver.transport.probe(probe);
        }
        driver.turn(|_| {});
        Ok((driver, inbox_receiver, incoming))
    }

    fn log(&self, level: slog::Level, target: &'static str, message: impl FnOnce() -> String) {
        if level.is_at_least(self.sink.log_level()) {
            let record =
                LogRecord { level, target, message: message(), node_id: self.options.node_id, term: self.core.term() };
            self.sink.log(record);
        }
    }

    async fn drive(
        mut self,
        mut inbox_receiver: mpsc::UnboundedReceiver<Input>,
        mut incoming: mpsc::UnboundedReceiver<Incoming>,
    ) -> Option<StillRunning> {
        let mut inputs = Vec::new();
        let mut frames = Vec::new();
        let mut left = Vec::new();
        let mut alarm = std::pin::pin!(tokio::time::sleep_until(self.next_tick));
        while !self.phase.is_stopped() {
            if self.core.owes_entries() {
                // Let the transport send its queued messages before the core produces more.
                tokio::task::yield_now().await;
            } else {
                let wake = self.core.next_deadline().map_or(self.next_tick, |at| self.next_tick.min(self.instant(at)));
                alarm.as_mut().reset(wake);
                tokio::select! {
                    _ = inbox_receiver.recv_many(&mut inputs, TURN_INPUTS) => {}
                    _ = incoming.recv_many(&mut frames, TURN_FRAMES) => {}
                    () = &mut alarm => {}
                }
            }
            // The whole inbox is handled first, then raft's Ready is taken once (rule F1, one
            // driver).
            while inputs.len() < TURN_INPUTS {
                let Ok(input) = inbox_receiver.try_recv() else { break };
                inputs.push(input);
            }
            while frames.len() < TURN_FRAMES {
                let Ok(frame) = incoming.try_recv() else { break };
                frames.push(frame);
            }
            let mut permits = Vec::new();
            let mut unseen = inputs.drain(..);
            self.turn(|driver| {
                if let Some(late) = driver.turn_began.checked_duration_since(driver.next_tick) {
                    driver.core.note_late_tick(late);
                }
                for frame in frames.drain(..) {
                    driver.receive(frame, &mut permits);
                }
                for input in unseen.by_ref() {
                    driver.current_tokens.clear();
                    input.tokens(&mut driver.current_tokens);
                    driver.input(input);
                }
                driver.current_tokens.clear();
                driver.forget_closed_clients();
                driver.tick();
                driver.check_files_if_due();
                driver.consider_end();
            });
            // The streams get their receive budget back once their frames have been handled.
            drop(permits);
            self.charges.clear();
            frames.clear();
            // Inputs are left over only if the turn panicked.
            left.extend(unseen);
        }
        self.end(left, inbox_receiver).await
    }

    fn instant(&self, at: Micros) -> Instant {
        self.origin.checked_add(Duration::from_micros(at)).unwrap_or(self.next_tick)
    }

    /// Feeds the core and carries out its actions until there are no more. A panic in the core ends
    /// this node and no other.
    fn turn(&mut self, feed: impl FnOnce(&mut Self)) {
        let wall = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |d| u64::try_from(d.as_micros()).unwrap_or(u64::MAX));
        self.turn_began = Instant::now();
        let now = u64::try_from(self.turn_began.duration_since(self.origin).as_micros()).unwrap_or(u64::MAX);
        let turned = catch_unwind(AssertUnwindSafe(|| {
            self.core.begin_turn(now, wall);
            feed(self);
            loop {
                let actions = self.core.poll();
                self.carry_out(actions);
                let more = !self.feedback.is_empty() || self.core.has_more();
                for feedback in std::mem::take(&mut self.feedback) {
                    self.feed_back(feedback);
                }
                if !more {
                    break;
                }
            }
        }));
        if let Err(panic) = turned {
            self.broken(
                panic
                    .downcast_ref::<String>()
                    .cloned()
                    .or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string)),
            );
        }
    }

    fn broken(&mut self, what: Option<String>) {
        let what = what.unwrap_or_else(|| "no text".into());
        let error = Error::unknown(
            ErrorCode::Internal,
            format!("node {} violated an invariant and has stopped: {what}; please report this", self.options.node_id),
        );
        self.log(slog::Level::Critical, "raft", || error.message.clone());
        let ended = catch_unwind(AssertUnwindSafe(|| {
            self.core.fail(error.clone());
            let mut completions = std::mem::take(&mut self.undelivered);
            completions.extend(self.core.poll().completions);
            // Tokens of the current input that the core had not taken yet: each must complete
            // exactly once, and whether it was carried out is unknown.
            let told: HashSet<Token> = completions.iter().map(|completion| completion.token).collect();
            for token in std::mem::take(&mut self.current_tokens).into_iter().filter(|token| !told.contains(token)) {
                completions.push(Completion { token, result: Err(error.clone()) });
            }
            self.complete(completions);
        }));
        drop(ended);
        self.phase = Phase::Stopped { reason: Err(error), patience: Duration::from_secs(5) };
    }

    fn feed_back(&mut self, feedback: Feedback) {
        match feedback {
            Feedback::Unreachable(peer) => self.core.unreachable(peer),
            Feedback::ForwardNotSent(number) => self.core.forward_not_sent(number),
            Feedback::SnapshotNotSent(peer) => self.core.snapshot_sent(peer, false),
        }
    }

    fn tick(&mut self) {
        // If the process is paused during this turn, the next turn finds its tick late.
        let now = self.turn_began;
        if now < self.next_tick {
            self.core.expire();
            return;
        }
        self.forget_abandoned();
        self.shared.budget.report_unsent(self.transport.longest_queue_bytes());
        self.answer_greetings();
        if let Some(Err(error)) = self.lock.upgrade().map(|directory| directory.keep()) {
            self.disk_failed(error);
        }
        // This precedes the tick, whose cancellations the application has yet to receive.
        if self.sink.has_no_queries() {
            self.core.queries_taken();
        }
        self.core.note_running_call(self.shared.call_marker.read());
        self.core.note_application_wait(self.measure_application_wait());
        for peer in self.transport.take_partial_senders() {
            self.core.note_partial_message(peer);
        }
        self.core.tick();
        self.core.acknowledge_results();
        if self.phase.is_retiring() {
            self.core.transfer_before_close(false);
        }
        self.watch_members();
        self.log_disk_state();
        if let Some(id) = self.delayed_snapshot.take() {
            self.complete_snapshot(id, Ok(()));
        }
        self.backups.tick(&mut self.core);
        self.keep_log_for_archivers();
        let waiters = &self.waiters;
        self.core.refuse_calls_without_leader(|token| waiters.contains_key(&token));
        self.core.expire();
        self.status_due = true;
        self.next_tick += self.options.config.tick_interval;
        if self.next_tick < now {
            // The process was paused. The missed ticks are skipped, so that the pause itself starts
            // no election.
            self.next_tick = now + self.options.config.tick_interval;
        }
    }

    fn measure_application_wait(&self) -> Duration {
        let config = &self.options.config;
        match self.sink.untaken() {
            Some(wait) => wait,
            // Earlier ticks have seen the rest of a longer wait.
            None if config.answers_queries && self.core.needs_application_probe() => {
                self.sink.probe().min(config.tick_interval)
            }
            None => Duration::ZERO,
        }
    }

    /// Tells the core how far the log streams have read. A node that is low on space keeps nothing for them.
    fn keep_log_for_archivers(&mut self) {
        let cursor = self.transport.lowest_log_cursor().filter(|_| self.core.disk.state() == DiskState::Ok);
        self.core.archived_index = cursor.map(|(next_index, _)| next_index.saturating_sub(1));
        self.core.is_archiver_starting = cursor.is_some_and(|(_, is_starting)| is_starting);
    }

    /// A repeated close keeps the timeout of the first.
    fn begin_close(&mut self, timeout: Duration) {
        match self.phase {
            Phase::Running => self.phase = Phase::Draining { began: Instant::now(), timeout },
            Phase::Draining { .. } => {}
            Phase::Retiring { .. } | Phase::Stopped { .. } => return,
        }
        self.check_files_before_close();
        self.consider_retiring();
    }

    /// Lets a closing node transfer leadership, once its open transaction has ended or has had its time (S36,
    /// transactions).
    fn consider_retiring(&mut self) {
        let Phase::Draining { began, timeout } = self.phase else { return };
        // The leadership transfer gets at most half of the timeout, and at most two election timeouts. The rest is for
        // waiting commands, the open transaction and the disk.
        let config = &self.options.config;
        let patience = (timeout / 2).min(config.work_timeout().saturating_mul(2));
        let rest = timeout.saturating_sub(patience);
        if began.elapsed() < rest / 2 && self.core.finish_commands_before_close() {
            return;
        }
        let until = match self.core.transfer_before_close(began.elapsed() < rest.min(config.drain_timeout)) {
            BeforeClose::Drain => return,
            BeforeClose::Transfer => Instant::now() + patience,
            BeforeClose::Nothing => Instant::now(),
        };
        self.shared.inbox_state.close();
        self.phase = Phase::Retiring { until, patience: rest.saturating_sub(began.elapsed()) };
    }

    /// Stops a closing node once it is no longer the leader, no other voter is connected to take over, or the
    /// leadership transfer has timed out. Its files come last, so that a slow disk does not delay the transfer.
    fn consider_end(&mut self) {
        self.consider_retiring();
        let Phase::Retiring { until, patience } = self.phase else { return };
        let successor = peers::may_succeed(self.core.cluster(), self.options.node_id, &self.lanes);
        if self.core.is_leader() && successor && Instant::now() < until {
            return;
        }
        if let Some(patience) = self.patience_after_files(patience) {
            self.core.close();
            self.phase = Phase::Stopped { reason: Ok(()), patience };
        }
    }

    /// Carries out the actions that the core has returned.
    fn carry_out(&mut self, actions: Actions) {
        self.undelivered.extend(actions.completions);
        if matches!(&actions.stop, Some(Err(error)) if error.code == ErrorCode::StateDiverged) {
            self.held_back = Some(Vec::new());
        }
        for write in actions.writes {
            // If the log thread has exited, it has already reported the reason.
            let _ = self.threads.log.send(write);
        }
        self.post(actions.messages);
        if let Some(handover) = actions.handover {
            self.log_handover(handover);
        }
        for event in &actions.events {
            self.tasks.observe(event);
        }
        self.report_lost_file();
        if self.held_back.is_none() {
            // The status must already show whatever the application learns next, including from its state machine.
            self.status_due |= !actions.events.is_empty();
            self.publish();
        }
        for request in actions.machine {
            self.ask_machine(request);
        }
        if !actions.queries.is_empty() {
            self.sink.queries(actions.queries);
        }
        for id in actions.cancelled_queries {
            self.sink.cancel_query(id);
        }
        for fetch in actions.fetches {
            let _ = self.threads.work.send(Work::Fetch(fetch));
        }
        for send in actions.snapshot_sends {
            self.send_snapshot(send);
        }
        for peer in actions.cancel_sends {
            self.transport.cancel_snapshot(peer);
        }
        if let Some(keep) = actions.prune {
            let first_index = if actions.prunes_fallback { u64::MAX } else { self.core.first_index() };
            let _ = self.threads.work.send(Work::Update(FileUpdate::Prune { keep, first_index }));
        }
        if actions.measure_disk {
            let _ = self.threads.work.send(Work::Measure(self.directory.clone()));
        }
        if let Some(notes) = actions.digest_notes {
            let _ = self.threads.work.send(Work::Update(FileUpdate::Note(notes)));
        }
        if actions.suspicion_ended {
            let _ = self.threads.work.send(Work::Update(FileUpdate::ClearSuspect(self.directory.join(LOG_DIR))));
        }
        for backup in actions.acknowledged {
            self.status_due = true;
            self.publish();
            let _ = self.threads.work.send(Work::Update(FileUpdate::Acknowledge(backup)));
        }
        if let Some(peers) = actions.peers {
            self.transport.set_peers(&peers);
        }
        if actions.hello_changed {
            self.set_hello();
        }
        for peer in actions.disconnect {
            self.transport.hang_up(peer);
        }
        match &mut self.held_back {
            Some(events) => events.extend(actions.events),
            None => self.emit_all(actions.events),
        }
        if actions.restored {
            self.sink.started(&self.addr);
        }
        if let Some(reason) = actions.stop.filter(|_| !self.phase.is_stopped()) {
            let reason = reason.map_err(|error| of_directory(&self.directory, error));
            self.phase = Phase::Stopped { reason, patience: Duration::from_secs(5) };
        }
    }

    fn ask_machine(&mut self, request: MachineRequest) {
        if matches!(&request, MachineRequest::Digest { cursor, .. } if cursor.is_empty()) {
            self.tasks.digest_pass_began();
        }
        let request = match request {
            MachineRequest::Restore { id, index, term, size, .. } => {
                let meta = self.core.snapshot_to_restore(id);
                let path = meta.map(|meta| self.shared.files.name_restore(id, meta)).unwrap_or_default();
                MachineRequest::Restore { id, index, term, path, size }
            }
            MachineRequest::Snapshot { id, index, term } => {
                if let Some((index, term, cluster)) = self.core.snapshot_header(id) {
                    let destination = self.backups.destination(&mut self.core, id, index);
                    self.shared.files.announce(id, index, term, cluster, destination);
                }
                MachineRequest::Snapshot { id, index, term }
            }
            apply => apply,
        };
        self.sink.machine(request);
    }

    /// Shuts the node down: completes all pending requests, waits for the disk until the deadline, and releases the
    /// port. Returns a future for any threads that missed the deadline and still hold the directory.
    async fn end(mut self, unseen: Vec<Input>, inbox_receiver: mpsc::UnboundedReceiver<Input>) -> Option<StillRunning> {
        let (mut why, patience) = match &self.phase {
            Phase::Stopped { reason, patience } => (reason.clone(), *patience),
            _ => (Ok(()), Duration::ZERO),
        };
        if let (Some(events), Err(error)) = (self.held_back.take(), &mut why) {
            let log_dir = self.directory.join(LOG_DIR);
            divergence::record_divergence(error, log_dir, self.lock.upgrade(), patience).await;
            self.status_due = true;
            self.publish();
            self.emit_all(events);
        }
        // Snapshot files are closed first: by the time the state machine reads or writes again, the
        // directory may belong to another node.
        let removed = self.shared.files.close();
        for task in self.joins.values() {
            task.abort();
        }
        let late = last(unseen, inbox_receiver, &self.shared.inbox_state).await;
        let ended = catch_unwind(AssertUnwindSafe(|| {
            let actions = self.core.poll();
            self.complete(actions.completions);
            self.complete(late);
        }));
        drop(ended);
        let notes = self.core.digest_notes();
        let Driver { transport, threads, shared, sink, .. } = self;
        let Threads { log, work, ended } = threads;
        let _ = notes.map(|notes| work.send(Work::Update(FileUpdate::Note(notes))));
        drop((log, work));
        let mut stopped: StillRunning = Box::pin(async move {
            for thread in ended.into_iter().chain(removed) {
                // An error means that the sender was dropped, so the thread has ended as well.
                let _ = thread.await;
            }
        });
        // S4 (hung disk): do not wait for the disk past the deadline. A thread stuck in I/O exits with the process.
        let all = tokio::time::timeout(patience, &mut stopped).await.is_ok();
        for _ in 0..LAST_ANSWER_YIELDS {
            tokio::task::yield_now().await;
        }
        transport.shutdown().await;
        {
            let mut status = lock(&shared.status);
            // Keep the role `Removed`, because the application has to act on it.
            if status.role != Role::Removed {
                status.role = Role::Stopped;
            }
            status.leader_id = None;
            status.uptime = None;
            (status.overloaded, status.sustained_overload) = (false, false);
            status.failing_tasks.clear();
            status.awaited_voters.clear();
            status.slow_members.clear();
            for peer in status.peers.values_mut() {
                (peer.connected, peer.match_index, peer.lag) = (false, None, None);
            }
            status.error = why.as_ref().err().map(ToString::to_string);
        }
        sink.closed(why);
        (!all).then_some(stopped)
    }
}
