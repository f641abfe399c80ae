//! Tests of whole nodes over loopback, with a disk that hangs or fails when a test wants it.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::OnceLock;
use std::sync::mpsc;

use super::*;
use crate::cluster::NodeId;
use crate::error::Committed;
use crate::log::{LogWrite, LogWriter};
use crate::machine::MachineRequest;
use crate::request::Completion;
use crate::request::{MemberChange, Reply};
use crate::status::{Event, Role};

const ENOUGH: Duration = Duration::from_secs(60);

/// A log whose writes wait while a test holds the lock of `disk`. If `disk` holds an error, the
/// write of the command "lost" fails with it. Other writes succeed, because the node may write
/// entries of its own before that command.
struct Hangs {
    log: Box<dyn LogWriter>,
    disk: Arc<Mutex<Option<Error>>>,
}

impl LogWriter for Hangs {
    fn seal(&mut self) -> Result<u64> {
        self.log.seal()
    }

    fn purge(&mut self) -> Result<()> {
        self.log.purge()
    }

    fn write(&mut self, writes: &[LogWrite]) -> Result<()> {
        let is_lost =
            |write: &LogWrite| write.entries.iter().flat_map(|run| run.iter()).any(|entry| entry.data == "lost");
        match lock(&self.disk).clone().filter(|_| writes.iter().any(is_lost)) {
            Some(error) => Err(error),
            None => self.log.write(writes),
        }
    }
}

#[derive(Default)]
struct Heard {
    completions: Option<mpsc::Sender<Completion>>,
    machine: Option<mpsc::Sender<MachineRequest>>,
    /// Panics when the node asks for a snapshot.
    breaks: bool,
    closed: Option<mpsc::Sender<Result<()>>>,
    /// The node whose status is compared with each report at the moment when the report arrives.
    compares: Option<Node>,
    compared: BTreeSet<&'static str>,
}

impl Heard {
    fn compare(&mut self, what: &'static str, agrees: impl FnOnce(Status) -> bool) {
        if let Some(node) = &self.compares {
            let status = node.status();
            assert!(agrees(status.clone()), "{what} is told of before the status has it: {status:?}");
            self.compared.insert(what);
        }
    }
}

/// A node and its caller. Its state machine keeps no state, and answers every command with the
/// command's length.
struct Member {
    node: Node,
    sink: Arc<Mutex<Heard>>,
    disk: Arc<Mutex<Option<Error>>>,
    completions: mpsc::Receiver<Completion>,
    closed: mpsc::Receiver<Result<()>>,
    tokens: Token,
    _runtime: Runtime,
}

impl Sink for Mutex<Heard> {
    fn completions(&self, batch: Vec<Completion>) {
        let mut heard = lock(self);
        for completion in &batch {
            if let Ok(Reply::Applied { index, .. }) = completion.result {
                heard.compare("a result", |status| status.applied_index >= index && status.commit_index >= index);
            }
        }
        batch.into_iter().for_each(|completion| drop(heard.completions.as_ref().map(|to| to.send(completion))));
    }
    fn machine(&self, request: MachineRequest) {
        let breaks = lock(self).breaks && matches!(request, MachineRequest::Snapshot { .. });
        assert!(!breaks, "as a test wants it");
        if let MachineRequest::Apply(batch) = &request {
            let last = batch.entries.last().map_or(0, |entry| entry.index);
            lock(self).compare("a command", |status| status.commit_index >= last);
        }
        let _ = lock(self).machine.as_ref().map(|to| to.send(request));
    }
    fn event(&self, event: Event) {
        let mut heard = lock(self);
        match event {
            Event::LeaderChanged { term, leader_id } => heard.compare("a leader", |status| {
                status.term > term || (status.term, status.leader_id) == (term, leader_id)
            }),
            Event::RoleChanged { role, .. } => heard.compare("a role", |status| status.role == role),
            Event::MembersChanged { voters, learners, .. } => {
                heard.compare("a change", |status| (status.voters, status.learners) == (voters, learners));
            }
            _ => {}
        }
    }
    fn log(&self, _: LogRecord) {}
    fn log_level(&self) -> slog::Level {
        slog::Level::Critical
    }
    fn started(&self, _: &str) {}
    fn closed(&self, why: Result<()>) {
        let mut heard = lock(self);
        heard.machine = None;
        let _ = heard.closed.as_ref().map(|to| to.send(why));
    }
}

/// The state in every snapshot.
const STATE: [u8; 100] = [7; 100];

fn serve(node: &Node, request: MachineRequest) {
    let answer = match request {
        MachineRequest::Apply(batch) => {
            let wanted = batch.commands().filter(|(entry, _)| entry.wanted);
            let outcomes =
                wanted.map(|(entry, command)| (entry.index, Ok(command.len().to_string().into_bytes()))).collect();
            MachineAnswer::Applied { id: batch.id, outcomes }
        }
        MachineRequest::Snapshot { id, .. } => {
            let _ = node.snapshot_chunk(id, &STATE);
            let _ = node.snapshot_done(id, Ok(()));
            return;
        }
        MachineRequest::Prepare(_) | MachineRequest::Digest { .. } => {
            unreachable!("the prepare step and digests are off")
        }
        MachineRequest::Restore { id, .. } => MachineAnswer::Restored { id },
    };
    let _ = node.answer(answer);
}

impl Member {
    fn start(id: NodeId, addrs: &[String], dir: &std::path::Path) -> Member {
        // These limits prevent a new election when the test machine or its disk pauses for a
        // second.
        let others = Config { election_tick: 75, hung_write: Duration::from_secs(10), ..Config::default() };
        Self::start_with(if addrs.len() > 1 { others } else { Config::default() }, id, addrs, dir)
    }

    fn start_with(config: Config, id: NodeId, addrs: &[String], dir: &std::path::Path) -> Member {
        Self::start_at(None, config, id, addrs, dir)
    }

    /// Starts a member whose state machine has kept its state up to this index.
    fn start_at(
        machine_applied: Option<u64>,
        config: Config,
        id: NodeId,
        addrs: &[String],
        dir: &std::path::Path,
    ) -> Member {
        let options = NodeOptions {
            config: Config { log_dir: dir.join(id.to_string()), tick_interval: Duration::from_millis(20), ..config },
            node_id: id,
            raft_addr: addrs[id as usize - 1].clone(),
            peers: Some((1..).zip(addrs.iter().cloned()).collect()),
            machine_applied,
        };
        let runtime = Runtime::new().unwrap();
        let disk = Arc::new(Mutex::new(None));
        let mut opened = open::open(&options).unwrap();
        opened.writer = Box::new(Hangs { log: opened.writer, disk: Arc::clone(&disk) });
        let (to_machine, requests) = mpsc::channel();
        let (to_caller, completions) = mpsc::channel();
        let (to_closer, closed) = mpsc::channel();
        let sink = Arc::new(Mutex::new(Heard {
            completions: Some(to_caller),
            machine: Some(to_machine),
            closed: Some(to_closer),
            ..Heard::default()
        }));
        let node = Node::start_with(&runtime, opened, options, sink.clone()).unwrap();
        let served = Arc::new(OnceLock::from(node.clone()));
        std::thread::spawn(move || {
            let node = served.get().unwrap();
            requests.iter().for_each(|request| serve(node, request));
        });
        Member { node, sink, disk, completions, closed, tokens: 0, _runtime: runtime }
    }

    fn ask(&mut self, request: Request, timeout: Duration) -> Result<Reply> {
        self.tokens += 1;
        self.node.submit(self.tokens, request, Timeout::After(timeout)).unwrap();
        let completion = self.completions.recv_timeout(ENOUGH).expect("every request completes");
        assert_eq!(completion.token, self.tokens);
        completion.result
    }

    fn propose(&mut self, command: &[u8]) {
        let reply = self.ask(Request::Propose(command.to_vec().into()), ENOUGH);
        assert!(matches!(reply, Ok(Reply::Applied { .. })), "{reply:?}");
    }
}

fn cluster(count: usize, dir: &std::path::Path) -> (Vec<Member>, Vec<String>) {
    let held: Vec<_> = (0..count).map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    let addrs: Vec<String> = held.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect();
    drop(held);
    ((1..=count as u64).map(|id| Member::start(id, &addrs, dir)).collect(), addrs)
}

/// A follower's disk hangs during a write. The follower still receives and
/// answers, requests end by their deadlines, the leader stays, and the follower closes in time. Its
/// directory stays locked until the write has returned, and holds everything that was acknowledged.
#[test]
fn a_follower_whose_disk_hangs_stays_responsive_and_closes_in_time() {
    let dir = tempfile::tempdir().unwrap();
    let (mut members, addrs) = cluster(3, dir.path());
    members[0].propose(b"before");
    let leader = members[0].node.status().leader_id.unwrap() as usize - 1;
    let mut hung = members.remove((leader + 1) % 3);
    let leader = members.iter().position(|member| member.node.status().role == Role::Leader).unwrap();
    let term = members[leader].node.status().term;

    let disk = Arc::clone(&hung.disk);
    let hangs = lock(&disk);
    for _ in 0..3 {
        members[leader].propose(b"meanwhile");
    }
    let waited = hung.ask(Request::Propose("its own".into()), Duration::from_millis(500));
    // The two other nodes commit the command. This node can apply it only when its disk answers.
    assert!(waited.is_err_and(|error| error.code == ErrorCode::Timeout && error.committed == Committed::Unknown));
    assert_eq!(members[leader].node.status().term, term);
    assert_eq!(hung.node.status().leader_id, Some(members[leader].node.status().node_id));

    hung.node.close(Duration::from_millis(500));
    assert_eq!(hung.closed.recv_timeout(ENOUGH).unwrap(), Ok(()));
    assert!(!hung.node.wait_closed(Duration::from_millis(50)), "the directory is still in use");
    drop(hangs);
    assert!(hung.node.wait_closed(ENOUGH));

    let id = hung.node.status().node_id;
    drop(hung);
    let mut again = Member::start(id, &addrs, dir.path());
    again.propose(b"after");
    for member in members.iter_mut().chain([&mut again]) {
        member.node.close(Duration::from_secs(10));
        assert!(member.node.wait_closed(ENOUGH));
    }
}

#[test]
fn whoever_is_told_of_something_finds_it_in_the_status() {
    let dir = tempfile::tempdir().unwrap();
    let (mut members, _) = cluster(2, dir.path());
    members[0].propose(b"before");
    for member in &members {
        lock(&member.sink).compares = Some(member.node.clone());
    }
    let follower = members.iter().position(|member| member.node.status().role != Role::Leader).unwrap();
    let id = members[follower].node.status().node_id;
    members[follower].propose(b"a result");
    for request in [
        Request::TransferLeader(Some(id)),
        Request::ChangeMembers(vec![MemberChange::Demote { id: 3 - id }]),
        Request::ChangeMembers(vec![MemberChange::Promote { id: 3 - id }]),
    ] {
        members[follower].ask(request, ENOUGH).unwrap();
    }
    members[1 - follower].propose(b"after all of it");
    for member in &members {
        let mut heard = lock(&member.sink);
        heard.compares = None;
        let compared: Vec<_> = heard.compared.iter().copied().collect();
        assert_eq!(compared, ["a change", "a command", "a leader", "a result", "a role"]);
    }
    for member in &members {
        member.node.close(Duration::from_secs(10));
        assert!(member.node.wait_closed(ENOUGH));
    }
}

/// The start does not read the state in it, and a new snapshot takes its place.
#[test]
fn s6_a_damaged_snapshot_stops_no_machine_that_has_its_state() {
    let dir = tempfile::tempdir().unwrap();
    let (mut members, addrs) = cluster(1, dir.path());
    let mut alone = members.remove(0);
    alone.propose(b"before");
    let Ok(Reply::Snapshot(damaged)) = alone.ask(Request::Snapshot, ENOUGH) else { panic!("there is a snapshot") };
    alone.node.close(Duration::from_secs(10));
    assert!(alone.node.wait_closed(ENOUGH));
    drop(alone);
    let mut file = std::fs::read(&damaged.path).unwrap();
    let state = file.windows(STATE.len()).position(|part| part == STATE).unwrap();
    file[state] ^= 1;
    std::fs::write(&damaged.path, &file).unwrap();

    let mut again = Member::start_at(Some(damaged.index), Config::default(), 1, &addrs, dir.path());
    let begun = std::time::Instant::now();
    // The new snapshot has the same index if nothing was applied before it.
    let is_still_damaged = || std::fs::read(&damaged.path).is_ok_and(|now| now == file);
    while again.node.status().snapshot_index == damaged.index && is_still_damaged() {
        assert!(begun.elapsed() < ENOUGH, "no new snapshot was taken");
        again.propose(b"after");
    }
    again.node.close(Duration::from_secs(10));
    assert!(again.node.wait_closed(ENOUGH));
}

/// The disk of a cluster of one hangs. Its node goes on leading, since no other
/// node could (S4, hung disk).
#[test]
fn a_lone_node_whose_disk_hangs_lets_requests_wait_for_it() {
    let dir = tempfile::tempdir().unwrap();
    let (mut members, _) = cluster(1, dir.path());
    let alone = &mut members[0];
    alone.propose(b"before");
    let disk = Arc::clone(&alone.disk);
    let hangs = lock(&disk);
    let waited = alone.ask(Request::Propose("meanwhile".into()), Duration::from_secs(2)).unwrap_err();
    assert_eq!(waited.code, ErrorCode::Timeout);
    assert_ne!(waited.committed, Committed::Yes);
    assert_eq!(alone.node.status().role, Role::Leader);
    drop(hangs);
    alone.ask(Request::Propose("after".into()), ENOUGH).unwrap();
    alone.node.close(Duration::from_secs(10));
    assert!(alone.node.wait_closed(ENOUGH));
}

/// Every accepted request completes exactly once when the driver panics, whether the driver had
/// handled it before, was handling it, had it in the same turn, or had not seen it.
#[test]
fn what_is_accepted_has_one_end_when_the_driver_breaks() {
    let dir = tempfile::tempdir().unwrap();
    let (mut members, _) = cluster(1, dir.path());
    let alone = &mut members[0];
    alone.propose(b"before");
    let (go_on, held) = mpsc::channel::<()>();
    let (reached, holds) = mpsc::channel();
    let run = |tokens: Vec<Token>, job: Box<dyn FnOnce() + Send>| {
        let count = tokens.len() as u64;
        alone.node.0.inbox.submit(Input::Run(tokens, job), count, 0).unwrap();
    };
    run(
        vec![],
        Box::new(move || {
            reached.send(()).unwrap();
            held.recv().unwrap();
        }),
    );
    holds.recv_timeout(ENOUGH).unwrap();
    // The driver waits, so it takes all of these requests in one turn.
    let node = &alone.node;
    node.submit(10, Request::Propose("seen".into()), Timeout::None).unwrap();
    run(vec![11, 12], Box::new(|| panic!("as a test wants it")));
    node.submit(13, Request::Status, Timeout::None).unwrap();
    node.propose_many(vec![(14, "a".into()), (15, "b".into())], Timeout::None).unwrap();
    node.read_many(vec![16, 17], Timeout::None).unwrap();
    node.join(18, ticket(), Timeout::None).unwrap();
    go_on.send(()).unwrap();
    let why = alone.closed.recv_timeout(ENOUGH).unwrap().unwrap_err();
    assert!(why.code == ErrorCode::Internal && why.message.contains("as a test wants it"), "{why}");
    let mut ended: Vec<_> = alone.completions.try_iter().map(|c| (c.token, c.result.unwrap_err())).collect();
    ended.sort_by_key(|(token, _)| *token);
    assert_eq!(ended.iter().map(|(token, _)| *token).collect::<Vec<_>>(), (10..=18).collect::<Vec<_>>());
    for (token, error) in ended {
        let (code, committed) = match token {
            10 => (ErrorCode::Internal, Committed::No),
            11 | 12 => (ErrorCode::Internal, Committed::Unknown),
            _ => (ErrorCode::Closed, Committed::No),
        };
        assert_eq!((error.code, error.committed), (code, committed), "{token}: {error}");
    }
}

/// Requests that were done before the driver panics complete with their result, even if a later
/// action of the same turn causes the panic.
#[test]
fn what_is_done_is_told_though_the_driver_breaks_before_it_tells_it() {
    let dir = tempfile::tempdir().unwrap();
    let (mut members, _) = cluster(1, dir.path());
    let alone = &mut members[0];
    alone.propose(b"before");
    let (go_on, held) = mpsc::channel::<()>();
    alone.node.0.inbox.submit(Input::Run(vec![], Box::new(move || held.recv().unwrap())), 0, 0).unwrap();
    lock(&alone.sink).breaks = true;
    // Both requests are handled in one turn. The status is ready at once, and the state machine is
    // asked for a snapshot before any completion is sent.
    alone.node.submit(10, Request::Status, Timeout::None).unwrap();
    alone.node.submit(11, Request::Snapshot, Timeout::None).unwrap();
    go_on.send(()).unwrap();
    assert!(alone.closed.recv_timeout(ENOUGH).unwrap().is_err_and(|why| why.message.contains("as a test wants it")));
    let mut ended: Vec<_> = alone.completions.try_iter().map(|c| (c.token, c.result.is_ok())).collect();
    ended.sort_unstable();
    assert_eq!(ended, [(10, true), (11, false)]);
}

/// S10 (stop after a failed write): the first failure of the disk ends the node, and so does a
/// panic of one of its threads.
#[test]
fn s10_a_node_ends_with_its_disk_or_one_of_its_threads_and_acknowledges_nothing_more() {
    let failed = Error::unknown(ErrorCode::Storage, "the disk has failed");
    for (count, panics) in [(1, false), (1, true), (3, false)] {
        let dir = tempfile::tempdir().unwrap();
        let (mut members, _) = cluster(count, dir.path());
        members[0].propose(b"before");
        let leader = members[0].node.status().leader_id.unwrap();
        let ill = members.iter_mut().find(|member| member.node.status().node_id == leader).unwrap();
        *lock(&ill.disk) = Some(failed.clone());
        if panics {
            ill.node.0.inbox.send(Input::Panicked("a thread panicked".into())).unwrap();
        } else {
            let lost = ill.ask(Request::Propose("lost".into()), Duration::from_secs(600)).unwrap_err();
            assert_eq!((lost.code, lost.committed), (ErrorCode::Storage, Committed::Unknown), "{lost}");
        }
        let why = ill.closed.recv_timeout(ENOUGH).unwrap().unwrap_err();
        assert_eq!(why.code, if panics { ErrorCode::Internal } else { ErrorCode::Storage }, "{why}");
        let late = ill.node.submit(99, Request::Propose("late".into()), Timeout::None).unwrap_err();
        assert_eq!((late.code, late.committed), (ErrorCode::Closed, Committed::No));
    }
}

#[test]
fn what_the_driver_has_seen_makes_room_for_the_next_of_any_kind() {
    let dir = tempfile::tempdir().unwrap();
    let addr = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let config = Config { max_pending_proposals: 1, max_pending_bytes: 10, max_proposal_size: 10, ..Config::default() };
    let alone = Member::start_with(config, 1, &[addr], dir.path());
    for round in 0..3 {
        for kind in 0..5 {
            let token = round * 10 + kind;
            let (node, within) = (&alone.node, Timeout::After(ENOUGH));
            match kind {
                0 => node.submit(token, Request::Propose("ten bytes!".into()), within),
                1 => node.propose_many(vec![(token, "ten bytes!".into())], within),
                2 => node.submit(token, Request::Status, within),
                3 => node.read_many(vec![token], within),
                _ => node.join(token, ticket(), within),
            }
            .unwrap_or_else(|refused| panic!("{kind}: {refused}"));
            assert_eq!(alone.completions.recv_timeout(ENOUGH).map(|c| c.token), Ok(token), "{kind}");
        }
    }
    alone.node.close(Duration::from_secs(10));
    assert!(alone.node.wait_closed(ENOUGH));
}

/// A ticket that names no member.
fn ticket() -> Ticket {
    Ticket {
        reserved_id: 1,
        raft_addr: String::new(),
        leader_id: 1,
        leader_addr: String::new(),
        peers: std::collections::BTreeMap::new(),
        incarnation: String::new(),
    }
}
