//! A matrix of healthy clusters, on which admission (S39) and the choice of leader (S42) must stay quiet. The load is
//! below half of the capacity. `tests/system/faults/test_healthy_clusters.py` has the same on real nodes.

use std::time::Duration;

use raftify_core::types::budget::Budget;
use raftify_core::types::handover::Reason;
use raftify_core::types::request::Token;
use raftify_core::{Error, ErrorCode};

use crate::restarts::{NEVER, cluster, core};
use crate::sim::act::Act;
use crate::sim::profile::Profile;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

const DEFAULT_DEADLINE: u64 = 5 * SECOND;
const INTERVAL: u64 = 10 * MILLI;
const TRIVIAL: u64 = 20;
/// Uses 40% of the capacity.
const MODERATE: u64 = 4 * MILLI;

/// Whose application blocks for 0.3 s at a time. Node 1 leads.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Busy {
    NoNode,
    Followers,
    Leader,
    LeaderWithJob,
    AllNodes,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Nothing,
    FollowersReplay,
    LeaderSnapshot,
    FollowerSnapshots,
    Bursts,
    ShortDeadlines,
    DyingClients,
    /// The stores of these nodes begin to need this long for each batch, whatever its size.
    SlowSyncs(&'static [u64], u64),
}

const BUSY: [Busy; 5] = [Busy::NoNode, Busy::Followers, Busy::Leader, Busy::LeaderWithJob, Busy::AllNodes];
const EVENTS: [Event; 7] = [
    Event::Nothing,
    Event::FollowersReplay,
    Event::LeaderSnapshot,
    Event::FollowerSnapshots,
    Event::Bursts,
    Event::ShortDeadlines,
    Event::DyingClients,
];

#[derive(Clone, Copy, Debug)]
struct Cell {
    round_trip: u64,
    busy: Busy,
    event: Event,
    cost: u64,
}

fn started(round_trip: u64) -> World {
    let mut profile = Profile { tick: 100 * MILLI, padding: 0, resets: 1.0, ..Profile::quiet(3) };
    profile.delay = (round_trip / 2 + 200, round_trip / 2 + 1000);
    profile.config.tick_interval = Duration::from_millis(100);
    profile.config.heartbeat_tick = 1;
    let mut world = cluster(1, profile);
    world.run_for(8 * SECOND);
    world
}

fn propose(world: &mut World, node: u64, cost: u64, timeout: u64) -> Token {
    let (token, command) = world.propose_in_own_session(node, Some(timeout)).unwrap();
    world.clients.costs.insert(command, cost);
    token
}

/// A cluster under a steady load.
struct Run {
    world: World,
    cost: u64,
    /// The node whose application writes.
    writer: u64,
    /// The calls with the default deadline.
    calls: Vec<Token>,
    has_reported_overload: bool,
}

impl Run {
    fn propose(&mut self, cost: u64) {
        self.calls.push(propose(&mut self.world, self.writer, cost, DEFAULT_DEADLINE));
    }

    fn errors(&self) -> Vec<&Error> {
        let errors = self.calls.iter().filter_map(|token| self.world.result(*token).unwrap().as_ref().err());
        errors.filter(|error| error.code != ErrorCode::ApplyFailed).collect()
    }

    fn write_for(&mut self, time: u64) {
        for step in 0..time / INTERVAL {
            self.propose(self.cost);
            self.world.run_for(INTERVAL);
            if step % 50 == 0 {
                let is_overloaded = |id| core(&self.world, id).status().sustained_overload;
                self.has_reported_overload |= self.world.alive().into_iter().any(is_overloaded);
            }
        }
    }

    fn pause(&mut self, nodes: &[u64], time: u64) {
        let stalls: Vec<_> = nodes.iter().map(|node| self.world.hosts[node].stalls).collect();
        for node in nodes {
            self.world.change_setting(*node, "machine_paused", "true");
            self.world.perform(Act::Stall { node: *node, period: NEVER, long: time });
        }
        self.write_for(time);
        for (node, stalls) in nodes.iter().zip(stalls) {
            self.world.change_setting(*node, "machine_paused", "false");
            self.world.hosts.get_mut(node).unwrap().stalls = stalls;
        }
    }

    fn go_through(&mut self, event: Event) {
        match event {
            Event::Nothing => {}
            Event::FollowersReplay => {
                for node in [2, 3] {
                    self.world.perform(Act::Close { node, down: 100 * MILLI });
                    self.write_for(SECOND);
                }
            }
            Event::LeaderSnapshot => self.pause(&[1], 2800 * MILLI),
            Event::FollowerSnapshots => self.pause(&[2, 3], 2800 * MILLI),
            Event::Bursts => {
                for _ in 0..3 {
                    self.world.run_for(3 * SECOND);
                    (0..500).for_each(|_| self.propose(TRIVIAL));
                }
            }
            Event::ShortDeadlines => {
                for step in 0..240 {
                    if step % 40 == 0 {
                        self.propose(150 * MILLI);
                    }
                    propose(&mut self.world, self.writer, TRIVIAL, 100 * MILLI);
                    self.write_for(50 * MILLI);
                }
            }
            Event::DyingClients => {
                let budget = Budget::for_replies(u64::MAX);
                for node in [1, 2, 3, 1] {
                    let client = budget.account();
                    let send = |_| self.world.propose_for(&client, node, None).unwrap();
                    let (tokens, commands): (Vec<_>, Vec<_>) = (0..200).map(send).unzip();
                    self.world.clients.costs.extend(commands.into_iter().map(|command| (command, MILLI)));
                    self.write_for(50 * MILLI);
                    self.world.forget_calls(node, &[client], &tokens);
                    self.write_for(2 * SECOND);
                }
            }
            Event::SlowSyncs(nodes, by) => {
                nodes.iter().for_each(|&node| self.world.perform(Act::SlowMachine { node, by, long: NEVER }))
            }
        }
    }
}

fn run(cell: Cell) -> Run {
    let Cell { round_trip, busy, event, cost } = cell;
    let mut world = started(round_trip);
    if event == Event::FollowersReplay {
        // The followers then report their progress during the replay.
        world.profile.config.machine_batch_entries = 20;
        for _ in 0..200 {
            propose(&mut world, 1, 40 * MILLI, NEVER);
        }
        world.run_for(12 * SECOND);
    }
    world.led_terms.clear();

    // A node that replays or pauses cannot answer its own callers, so clients use another one.
    let writer = if event == Event::LeaderSnapshot { 2 } else { 1 };
    let mut run = Run { world, cost, writer, calls: Vec::new(), has_reported_overload: false };
    run.write_for(SECOND);

    let busy_nodes: &[u64] = match busy {
        Busy::NoNode => &[],
        Busy::Followers => &[2, 3],
        Busy::Leader | Busy::LeaderWithJob => &[1],
        Busy::AllNodes => &[1, 2, 3],
    };
    if busy == Busy::LeaderWithJob {
        run.world.change_setting(1, "leader_job", "true");
    }
    for node in busy_nodes {
        run.world.perform(Act::Stall { node: *node, period: 333 * MILLI, long: NEVER });
        run.write_for(70 * MILLI);
    }

    run.write_for(2 * SECOND);
    run.go_through(event);
    run.write_for(12 * SECOND);
    run.world.run_for(DEFAULT_DEADLINE);
    run
}

/// Returns what has gone wrong.
fn problems(cell: Cell) -> Vec<String> {
    let run = run(cell);
    let mut problems = Vec::new();
    let errors = run.errors();
    if let Some(first) = errors.first() {
        problems.push(format!("{} of {} calls failed: {first}", errors.len(), run.calls.len()));
    }
    if run.has_reported_overload {
        problems.push("it reported overload".into());
    }
    let reasons: Vec<_> = run.world.handovers.values().map(|handover| handover.reason).collect();
    let may_move = cell.busy == Busy::Leader && matches!(reasons[..], [Reason::Slow(_)]);
    if run.world.led_terms.len() > usize::from(may_move) {
        problems.push(format!("the leader changed {} times: {reasons:?}", run.world.led_terms.len()));
    }
    problems
}

fn check(cells: impl IntoIterator<Item = Cell>) {
    let describe = |cell| problems(cell).into_iter().map(move |problem| format!("{cell:?}: {problem}"));
    let problems: Vec<String> = cells.into_iter().flat_map(describe).collect();
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}

fn cells(round_trip: u64, busy: &[Busy], cost: u64) -> impl Iterator<Item = Cell> + '_ {
    busy.iter().flat_map(move |&busy| EVENTS.map(|event| Cell { round_trip, busy, event, cost }))
}

#[test]
fn s39_healthy_clusters_with_fast_links_take_trivial_commands() {
    check(cells(0, &BUSY, TRIVIAL));
}

#[test]
#[ignore = "slow: make deep-slow runs it"]
fn s39_healthy_clusters_with_slow_links_take_trivial_commands() {
    check(cells(80 * MILLI, &BUSY, TRIVIAL));
}

/// A busy leader has too little time left for this load.
#[test]
#[ignore = "slow: make deep-slow runs it"]
fn s39_healthy_clusters_take_a_moderate_load() {
    for round_trip in [0, 80 * MILLI] {
        check(cells(round_trip, &[Busy::NoNode, Busy::Followers], MODERATE));
    }
}

#[test]
fn s39_a_cost_per_batch_that_begins_under_load_is_no_overload() {
    let syncs = [(130 * MILLI, TRIVIAL), (400 * MILLI, TRIVIAL), (130 * MILLI, MILLI), (250 * MILLI, MILLI)];
    let nodes = &[1, 2, 3];
    for round_trip in [0, 80 * MILLI] {
        let cell = |(sync, cost)| Cell { round_trip, busy: Busy::NoNode, event: Event::SlowSyncs(nodes, sync), cost };
        check(syncs.map(cell));
    }
}

/// These followers are slow by S42, so the cluster is not healthy. They hold it back until their batches have become
/// small enough to show that the time does not depend on the commands.
#[test]
fn s39_followers_with_a_high_cost_per_batch_set_the_pace_only_briefly() {
    for (sync, cost, max_errors) in [(130, TRIVIAL, 0), (400, TRIVIAL, 0), (130, MILLI, 0), (250, MILLI, 15)] {
        let run = run(Cell { round_trip: 0, busy: Busy::NoNode, event: Event::SlowSyncs(&[2, 3], sync * MILLI), cost });
        assert!(run.errors().len() <= max_errors && !run.has_reported_overload, "{sync}: {:?}", run.errors());
    }
}

fn burst_time(world: &mut World, node: u64, count: usize, timeout: u64) -> u64 {
    world.run_for(2 * SECOND);
    time_of_calls(world, node, count, timeout)
}

/// Returns how long the slowest of `count` concurrent calls takes, in simulated time.
fn time_of_calls(world: &mut World, node: u64, count: usize, timeout: u64) -> u64 {
    // A node's clock advances only when it is polled.
    world.poll(world.place(node).unwrap());
    let began = world.now;
    let tokens: Vec<_> = (0..count).map(|_| propose(world, node, TRIVIAL, timeout)).collect();
    while tokens.iter().any(|token| world.result(*token).is_none()) {
        world.run_for(MILLI);
    }
    let mut errors = tokens.iter().filter_map(|token| world.result(*token)?.as_ref().err());
    assert_eq!(errors.find(|error| error.code != ErrorCode::ApplyFailed), None);
    world.now - began
}

#[test]
fn s39_a_burst_after_idle_time_takes_a_round_trip_for_each_step_of_the_ramp() {
    let round_trip = 80 * MILLI;
    for node in [1, 2] {
        let mut world = started(round_trip);
        burst_time(&mut world, node, 1, DEFAULT_DEADLINE);
        let single = burst_time(&mut world, node, 1, DEFAULT_DEADLINE);
        for (count, further_steps) in [(17, 1), (500, 3), (1000, 3), (100, 2)] {
            let time = burst_time(&mut world, node, count, DEFAULT_DEADLINE);
            let limit = single + further_steps * round_trip + round_trip / 2;
            assert!(time < limit, "{count} calls on node {node}: {time} µs, one: {single} µs");
        }

        // This deadline leaves no time for the ramp.
        burst_time(&mut world, node, 100, single + round_trip * 3 / 4);
    }
}

#[test]
fn s39_cheap_commands_soon_stop_paying_for_a_slow_one() {
    let round_trip = 80 * MILLI;
    let mut world = started(round_trip);
    burst_time(&mut world, 1, 1, DEFAULT_DEADLINE);
    world.run_for(2 * SECOND);
    let slow = propose(&mut world, 1, 150 * MILLI, DEFAULT_DEADLINE);
    while world.result(slow).is_none() {
        world.run_for(MILLI);
    }

    let time = time_of_calls(&mut world, 1, 500, DEFAULT_DEADLINE);
    assert!(time < 7 * round_trip, "{time} µs");
}

#[test]
fn s39_a_call_waits_only_once_for_an_application_that_blocks_for_seconds() {
    let mut world = started(0);
    for node in 1..=3 {
        world.perform(Act::Stall { node, period: 2900 * MILLI, long: NEVER });
    }
    burst_time(&mut world, 1, 1, DEFAULT_DEADLINE);

    for _ in 0..3 {
        world.run_for(400 * MILLI);
        assert!(time_of_calls(&mut world, 1, 100, DEFAULT_DEADLINE) < 2900 * MILLI);
    }
}
