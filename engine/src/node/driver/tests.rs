//! Tests of the driver alone, with a core in a chosen state and a network in which no peer can be
//! reached.

use std::sync::atomic::{AtomicUsize, Ordering};

use prost::Message as _;
use raft::eraftpb::{Message, MessageType};
use tokio::sync::Semaphore;

use super::peers::by_lane;
use super::*;
use crate::cluster::{ClusterState, Uid};
use crate::config::Config;
use crate::core::test_cores::{append_of, forwarding, leader, message, next_for, pending, sends_snapshot, streams_to};
use crate::core::{Append, Outbound, PeerMessage, SnapshotSend};
use crate::entry::Entry;
use crate::log::SnapshotMeta;
use crate::node::open;
use crate::request::{Reply, Request, Timeout};
use crate::status::Event;
use crate::transport::{Encoded, Outgoing, decode_message};
use crate::wire::{Forward, Frame, Hello, ItemBody, PROTOCOL_VERSION, RELEASE};

/// A sink that keeps the tokens of completions and ignores everything else.
#[derive(Default)]
struct Caller(std::sync::Mutex<Vec<Token>>);

impl Sink for Caller {
    fn completions(&self, batch: Vec<Completion>) {
        lock(&self.0).extend(batch.into_iter().map(|completion| completion.token));
    }
    fn machine(&self, _: MachineRequest) {}
    fn event(&self, _: Event) {}
    fn log(&self, _: LogRecord) {}
    fn log_level(&self) -> slog::Level {
        slog::Level::Critical
    }
    fn started(&self, _: &str) {}
    fn closed(&self, _: Result<()>) {}
}

/// Makes a driver with this core, and its inbox.
async fn driver(core: Core, dir: &tempfile::TempDir) -> (Driver, mpsc::UnboundedReceiver<Input>) {
    let options = NodeOptions {
        config: Config { log_dir: dir.path().into(), ..Config::default() },
        node_id: 1,
        raft_addr: "127.0.0.1:0".into(),
        peers: None,
        machine_applied: None,
    };
    let opened = open::open(&options).unwrap();
    let (inbox, inbox_receiver) = mpsc::unbounded_channel();
    let shared = Arc::new(NodeShared::new(&options, &opened, inbox.clone()));
    let parts = Parts { options, opened, inbox, inbox_receiver, shared, sink: Arc::new(Caller::default()) };
    let (mut driver, inbox_receiver, _) = Driver::start(parts).await.unwrap();
    driver.core = core;
    (driver, inbox_receiver)
}

/// The core of node 1 of three, which leads and has sent all its messages.
fn leads() -> Core {
    let mut core = leader(3, true);
    // The clock is far ahead, so that delayed messages are sent, however long the test takes.
    core.begin_turn(3_600_000_000, 1);
    core.poll();
    core
}

fn on_a_runtime(story: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(story);
}

#[test]
fn time_in_which_the_process_was_paused_is_not_made_up_for() {
    on_a_runtime(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut driver, _receiver) = driver(leads(), &dir).await;
        driver.options.config.tick_interval = Duration::from_nanos(1);
        driver.next_tick = driver.origin;
        let now = Instant::now();
        driver.turn(Driver::tick);
        assert!(driver.next_tick > now);
    });
}

#[test]
fn a_frame_counts_against_its_peers_budget_until_it_has_been_worked_in() {
    on_a_runtime(async {
        let dir = tempfile::tempdir().unwrap();
        let (driver, inbox_receiver) = driver(leads(), &dir).await;
        let (budget, left) = (Arc::new(Semaphore::new(10)), Arc::new(AtomicUsize::new(99)));
        let (network, frames) = mpsc::unbounded_channel();
        let permit = Arc::clone(&budget).try_acquire_many_owned(4).unwrap();
        network
            .send(Incoming::Frame { from: 2, lane: Lane::Bulk, items: vec![], bytes: 4, permit: permit.into() })
            .unwrap();
        let (seen, look) = (Arc::clone(&left), Arc::clone(&budget));
        let job = Box::new(move || seen.store(look.available_permits(), Ordering::Relaxed));
        driver.inbox.send(Input::Run(vec![], job)).unwrap();
        driver.inbox.send(Input::Close(Duration::ZERO)).unwrap();
        driver.drive(inbox_receiver, frames).await;
        assert_eq!((left.load(Ordering::Relaxed), budget.available_permits()), (6, 10));
    });
}

#[test]
fn a_forward_that_never_left_is_taken_back() {
    on_a_runtime(async {
        for found_at_once in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let (mut driver, _receiver) = driver(forwarding(1), &dir).await;
            assert_eq!(pending(&driver.core), (1, 1));
            let forward = Forward { number: 1, ..Forward::default() };
            driver.turn(|driver| {
                if found_at_once {
                    driver.post(vec![Outbound { to: 2, body: PeerMessage::Forward(forward) }]);
                } else {
                    let items = vec![ItemBody::Forward(forward).into()];
                    driver.receive(Incoming::NotSent { to: 2, lane: Lane::Bulk, items }, &mut Vec::new());
                }
            });
            assert_eq!(pending(&driver.core), (1, 0), "{found_at_once}");
        }
    });
}

#[test]
fn raft_looks_again_where_a_peer_stands_whose_appends_did_not_leave_or_whose_stream_broke() {
    let broken = || Incoming::Disconnected { peer: 2, lane: Lane::Control, reason: String::new() };
    let unsent = |items| Incoming::NotSent { to: 2, lane: Lane::Bulk, items };
    for (story, heard, streams) in [
        ("its stream broke", broken(), false),
        ("an append did not leave", unsent(vec![Outgoing::raft(&Message::default(), Encoded::new())]), false),
        ("a forward did not leave", unsent(vec![ItemBody::Forward(Forward::default()).into()]), true),
    ] {
        on_a_runtime(async {
            let dir = tempfile::tempdir().unwrap();
            let (mut driver, _receiver) = driver(leads(), &dir).await;
            assert!(streams_to(&driver.core, 2));
            driver.turn(|driver| driver.receive(heard, &mut Vec::new()));
            assert_eq!((streams_to(&driver.core, 2), streams_to(&driver.core, 3)), (streams, true), "{story}");
        });
    }
}

#[test]
fn a_peer_is_connected_when_both_of_its_lanes_are() {
    on_a_runtime(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut driver, _receiver) = driver(leads(), &dir).await;
        let (directory, incarnation) = (Uid(2).to_bytes(), Uid(9).to_bytes());
        let hello = Hello {
            version: PROTOCOL_VERSION,
            release: RELEASE.into(),
            node_id: 2,
            to: 1,
            directory,
            incarnation,
            ..Hello::default()
        };
        driver.core.receive_hello(&hello);
        let up = |lane| Incoming::Connected { peer: 2, lane };
        let down = |lane| Incoming::Disconnected { peer: 2, lane, reason: String::new() };
        for (heard, connected) in [
            (up(Lane::Control), false),
            (up(Lane::Control), false),
            (up(Lane::Bulk), true),
            (down(Lane::Control), false),
            (up(Lane::Control), true),
        ] {
            let story = format!("{heard:?}");
            driver.turn(|driver| driver.receive(heard, &mut Vec::new()));
            assert_eq!(driver.core.status().peers[&2].connected, connected, "{story}");
        }
    });
}

#[test]
fn raft_hears_how_a_snapshot_fared_and_a_lost_one_does_not_end_the_node() {
    on_a_runtime(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut driver, _receiver) = driver(leads(), &dir).await;
        for (result, next) in [(Err("broken off".to_owned()), 11), (Ok(()), 51)] {
            sends_snapshot(&mut driver.core, 2, 50);
            driver.turn(|driver| driver.receive(Incoming::SnapshotSent { to: 2, index: 50, result }, &mut Vec::new()));
            assert_eq!(next_for(&driver.core, 2), next);
        }
        assert!(!driver.phase.is_stopped());
        let meta = SnapshotMeta { has_file: true, ..SnapshotMeta::without_file(8, 2, ClusterState::default()) };
        let send = SnapshotSend { to: 2, meta: Arc::new(meta), message: Message::default(), purpose: None };
        driver.turn(|driver| driver.send_snapshot(send));
        assert!(!driver.phase.is_stopped(), "the state machine can write it again");
    });
}

#[test]
fn a_call_whose_caller_is_gone_is_forgotten_and_no_other() {
    on_a_runtime(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut driver, _receiver) = driver(forwarding(1), &dir).await;
        let call = |driver: &mut Driver| {
            let (answer, waits) = oneshot::channel();
            let call = Incoming::Call {
                client: Default::default(),
                request: Request::Read,
                timeout: Timeout::None,
                answer: answer.into(),
            };
            driver.turn(|driver| driver.receive(call, &mut Vec::new()));
            waits
        };
        let (gone, _stays) = (call(&mut driver), call(&mut driver));
        assert_eq!((driver.waiters.len(), pending(&driver.core).0), (2, 3));
        drop(gone);
        driver.next_tick = driver.origin;
        driver.turn(Driver::tick);
        assert_eq!((driver.waiters.len(), pending(&driver.core).0), (1, 2));
        // A request with a deadline ends by it.
        let (answer, mut late) = oneshot::channel();
        let call = Incoming::Call {
            client: Default::default(),
            request: Request::Read,
            timeout: Timeout::After(Duration::ZERO),
            answer: answer.into(),
        };
        driver.turn(|driver| driver.receive(call, &mut Vec::new()));
        driver.turn(Driver::tick);
        let ended = late.try_recv().unwrap().unwrap_err();
        assert_eq!((ended.code, driver.waiters.len()), (ErrorCode::Timeout, 1));
    });
}

/// A peer that is far behind receives other entries than the rest, in the same turn.
#[test]
fn each_peer_gets_its_own_entries() {
    let entry = |index| Entry { index, term: 3, data: vec![index as u8; 8].into(), ..Entry::default() };
    let append = |to, from, upto| {
        let head =
            Message { msg_type: MessageType::MsgAppend as i32, from: 1, to, index: from - 1, ..Message::default() };
        append_of((from..=upto).map(entry).collect(), head)
    };
    let news = append(2, 20, 22);
    let same = Append { head: Message { to: 4, ..news.head.clone() }, slice: news.slice.clone() };
    let appends = [news, append(3, 5, 6), same, append(3, 7, 7)];
    let outbound = |append: Append| Outbound { to: append.head.to, body: PeerMessage::Append(append) };
    let lanes = by_lane(appends.into_iter().map(outbound).collect());
    let got: Vec<(NodeId, Vec<u64>)> = lanes
        .into_iter()
        .map(|((to, lane), items)| {
            assert_eq!(lane, Lane::Bulk);
            let mut pieces = Vec::new();
            items.into_iter().for_each(|item| item.put(&mut pieces));
            let frame = Frame::decode(pieces.concat().as_slice()).unwrap();
            let entries = frame.items.into_iter().flat_map(|item| match item.body {
                Some(ItemBody::Raft(bytes)) => decode_message(&bytes, bytes.len()).unwrap().entries,
                other => panic!("{other:?}"),
            });
            (to, entries.map(|entry| entry.index).collect())
        })
        .collect();
    assert_eq!(got, [(2, vec![20, 21, 22]), (3, vec![5, 6, 7]), (4, vec![20, 21, 22])]);
}

#[test]
fn a_deadline_is_what_the_caller_says_however_far_away() {
    on_a_runtime(async {
        let dir = tempfile::tempdir().unwrap();
        let (driver, _receiver) = driver(leads(), &dir).await;
        let default = Duration::from_secs(1);
        for (timeout, expected) in [
            (Timeout::None, None),
            (Timeout::Default, Some(1_000_000)),
            (Timeout::After(Duration::from_micros(7)), Some(7)),
            (Timeout::After(Duration::MAX), Some(Micros::MAX)),
        ] {
            assert_eq!(driver.timeout(timeout, default), expected, "{timeout:?}");
        }
        driver.instant(Micros::MAX);
    });
}

#[test]
fn a_leader_that_closes_waits_for_its_successor_as_long_as_there_may_be_one_and_its_time_lasts() {
    let hour = Duration::from_secs(3600);
    for (story, core, connected, time, ends) in [
        ("a voter is connected", leads as fn() -> Core, Some(2), hour, false),
        ("nobody is", leads, None, hour, true),
        ("its time is over", leads, Some(2), Duration::ZERO, true),
        ("another one leads", || forwarding(1), Some(2), hour, true),
    ] {
        on_a_runtime(async {
            let dir = tempfile::tempdir().unwrap();
            let (mut driver, _receiver) = driver(core(), &dir).await;
            driver.lanes.extend(connected.map(|peer| (peer, vec![Lane::Control])));
            driver.phase = Phase::Retiring { until: Instant::now() + time, patience: Duration::ZERO };
            driver.consider_end();
            assert_eq!(driver.phase.is_stopped(), ends, "{story}");
        });
    }
}

/// A sink whose program hangs: something always waits, and the program never takes it.
struct Hangs;

impl Sink for Hangs {
    fn completions(&self, _: Vec<Completion>) {}
    fn machine(&self, _: MachineRequest) {}
    fn event(&self, _: Event) {}
    fn log(&self, _: LogRecord) {}
    fn log_level(&self) -> slog::Level {
        slog::Level::Critical
    }
    fn untaken(&self) -> Option<Duration> {
        Some(Duration::MAX)
    }
    fn started(&self, _: &str) {}
    fn closed(&self, _: Result<()>) {}
}

#[test]
fn a_leader_whose_program_hangs_hands_over_and_one_without_a_successor_leads_on() {
    on_a_runtime(async {
        for (core, hands_over) in [(leads(), true), (leader(1, true), false)] {
            let dir = tempfile::tempdir().unwrap();
            let (mut driver, _receiver) = driver(core, &dir).await;
            driver.sink = Arc::new(Hangs);
            driver.options.config.hung_program = driver.options.config.tick_interval * 3;
            driver.core.set_config(driver.options.config.clone());
            let mut told = Vec::new();
            for _ in 0..5 {
                driver.next_tick = driver.origin;
                driver.tick();
                told.push(driver.core.poll().messages.iter().any(|message| match &message.body {
                    PeerMessage::Raft(raft) => raft.msg_type == MessageType::MsgTimeoutNow as i32,
                    _ => false,
                }));
            }
            assert_eq!(told, [false, false, hands_over, hands_over, hands_over]);
            assert!(driver.core.is_leader());
        }
    });
}

/// Runs six election timeouts in which nodes 2 and 3 answer heartbeats and never take over. Returns the nodes that were
/// told to, without consecutive repetitions.
fn ignored_transfers(driver: &mut Driver) -> Vec<NodeId> {
    let config = driver.options.config.clone();
    let mut targets = Vec::new();
    for tick in 1..=6 * config.election_tick {
        driver.core.begin_turn(3_600_000_000 + tick * config.tick_interval.as_micros() as u64, 1);
        driver.next_tick = driver.origin;
        driver.tick();
        for Outbound { to, body } in driver.core.poll().messages {
            let PeerMessage::Raft(raft) = body else { continue };
            if raft.msg_type == MessageType::MsgTimeoutNow as i32 {
                targets.push(to);
            } else if raft.msg_type == MessageType::MsgHeartbeat as i32 {
                driver.core.receive(to, message(MessageType::MsgHeartbeatResponse, to, 3));
            }
        }
    }
    assert!(driver.core.is_leader());
    targets.dedup();
    targets
}

#[test]
fn a_leader_whose_program_hangs_retries_a_failed_transfer_with_another_voter() {
    on_a_runtime(async {
        // Each threshold meets raft's quorum check at another moment.
        for threshold in 1..=Config::default().election_tick as u32 {
            let dir = tempfile::tempdir().unwrap();
            let (mut driver, _receiver) = driver(leads(), &dir).await;
            driver.sink = Arc::new(Hangs);
            driver.options.config.hung_program = driver.options.config.tick_interval * threshold;
            driver.core.set_config(driver.options.config.clone());
            assert_eq!(ignored_transfers(&mut driver), [3, 2, 3], "{threshold} ticks");
        }
    });
}

#[test]
fn a_closing_leader_retries_a_failed_transfer_with_another_voter() {
    on_a_runtime(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut driver, _receiver) = driver(leads(), &dir).await;
        driver.input(Input::Close(Duration::MAX));
        assert_eq!(ignored_transfers(&mut driver)[..2], [3, 2]);
    });
}

fn retiring(driver: &Driver) -> Option<(Instant, Duration)> {
    let Phase::Retiring { until, patience } = driver.phase else { return None };
    Some((until, patience))
}

#[test]
fn half_of_the_time_to_close_is_for_a_successor_and_the_rest_for_the_disk() {
    on_a_runtime(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut driver, _receiver) = driver(leads(), &dir).await;
        let most = driver.options.config.election_timeout() * 2;
        for (timeout, for_the_disk) in [(most, most / 2), (most * 10, most * 9), (Duration::MAX, Duration::MAX - most)]
        {
            driver.phase = Phase::Running;
            let began = Instant::now();
            driver.input(Input::Close(timeout));
            let first = retiring(&driver).unwrap();
            assert!((for_the_disk.saturating_sub(began.elapsed())..=for_the_disk).contains(&first.1), "{timeout:?}");
            driver.input(Input::Close(Duration::ZERO));
            assert_eq!(retiring(&driver), Some(first), "closing goes on as it began");
        }
    });
}

#[test]
fn what_the_core_had_taken_when_the_driver_broke_ends_once() {
    on_a_runtime(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut driver, _receiver) = driver(forwarding(1), &dir).await;
        let caller = Arc::new(Caller::default());
        driver.sink = caller.clone();
        driver.turn(|driver| {
            driver.current_tokens = vec![1, 2];
            panic!("as a test wants it");
        });
        let mut ended = lock(&caller.0).clone();
        ended.sort_unstable();
        assert_eq!(ended, [1, 2]);
        assert!(matches!(driver.phase, Phase::Stopped { reason: Err(_), .. }));
    });
}

/// The client closed its connection in the same turn in which its request was answered.
#[test]
fn a_token_of_the_nodes_own_never_reaches_the_program() {
    on_a_runtime(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut driver, _receiver) = driver(leads(), &dir).await;
        let caller = Arc::new(Caller::default());
        driver.sink = caller.clone();
        let done = |token| Completion { token, result: Ok(Reply::Done) };
        driver.complete(vec![done(FIRST_INTERNAL_TOKEN), done(5)]);
        assert_eq!(*lock(&caller.0), [5]);
    });
}
