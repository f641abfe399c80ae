//! Scenarios in which callers send more than the state machines can apply (S39, admission).

use std::time::Duration;

use raftify_core::types::prepare::PrepareMode;
use raftify_core::types::request::{Reply, Token};
use raftify_core::{Committed, ErrorCode, PREPARE_FORMAT};

use crate::restarts::{NEVER, core};
use crate::sim::act::Act;
use crate::sim::client_state::Op;
use crate::sim::profile::Profile;
use crate::sim::run::finish;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

const COST: u64 = 40 * MILLI;
const DEADLINE: u64 = 5 * SECOND;
const STEP: u64 = 2 * MILLI;

/// A cluster with the default tick, by which the members' reports are delayed.
fn profile() -> Profile {
    let mut profile = Profile { tick: 100 * MILLI, padding: 0, ..Profile::quiet(3) };
    profile.config.tick_interval = Duration::from_millis(100);
    profile
}

/// A cluster whose commands all pass through the rounds of the prepare step.
fn judging() -> Profile {
    let mut judging = Profile { formats: PREPARE_FORMAT, ..profile() };
    (judging.config.prepare, judging.config.format) = (PrepareMode::Quota, PREPARE_FORMAT);
    judging.config.prepare_command_size = Some(1);
    judging
}

/// Returns a cluster that has only seen cheap commands, and its nodes with the leader first.
fn cluster(profile: Profile) -> (World, [u64; 3]) {
    let mut world = World::scripted(1, profile);
    let leader = world.settle();
    world.done(leader, 3);
    world.run_for(SECOND);
    let others = world.others(leader);
    (world, [leader, others[0], others[1]])
}

fn propose(world: &mut World, node: u64, cost: u64, timeout: Option<u64>) -> Token {
    let (token, command) = world.propose_in_own_session(node, timeout).unwrap();
    world.clients.costs.insert(command, cost);
    token
}

/// A caller that sends at a fixed rate, whatever becomes of its commands. It uses `costs` in turn.
struct Load {
    node: u64,
    per_second: u64,
    costs: Vec<u64>,
}

fn load(node: u64, per_second: u64, cost: u64) -> Load {
    Load { node, per_second, costs: vec![cost] }
}

#[derive(Clone, Copy, Debug, Default)]
struct Outcomes {
    /// The cost of the commands that have succeeded.
    work: u64,
    overloaded: u64,
    other_failures: u64,
    slowest: u64,
}

impl Outcomes {
    fn failures(&self) -> u64 {
        self.overloaded + self.other_failures
    }
}

/// Runs the loads for `seconds`, and returns the outcomes from second `counted_from` on.
fn offer<const N: usize>(world: &mut World, loads: [Load; N], seconds: u64, counted_from: u64) -> [Outcomes; N] {
    let mut outcomes = [Outcomes::default(); N];
    let mut open = std::collections::BTreeMap::new();
    for time in (0..seconds * SECOND).step_by(STEP as usize) {
        for (caller, load) in loads.iter().enumerate() {
            for number in time * load.per_second / SECOND..(time + STEP) * load.per_second / SECOND {
                let cost = load.costs[number as usize % load.costs.len()];
                open.insert(propose(world, load.node, cost, Some(DEADLINE)), (caller, cost, time));
            }
        }
        world.run_for(STEP);

        for (token, result) in std::mem::take(&mut world.clients.results) {
            let Some((caller, cost, sent)) = open.remove(&token).filter(|_| time >= counted_from * SECOND) else {
                continue;
            };
            let outcomes = &mut outcomes[caller];
            outcomes.slowest = outcomes.slowest.max(time - sent);
            match result {
                Err(error) if error.is_overload_timeout() => outcomes.overloaded += 1,
                Err(error) if error.code != ErrorCode::ApplyFailed => outcomes.other_failures += 1,
                _ => outcomes.work += cost,
            }
        }
    }
    outcomes
}

fn assert_useful(outcomes: &[Outcomes], capacity: u64) {
    let sum = |field: fn(&Outcomes) -> u64| outcomes.iter().map(field).sum::<u64>();
    assert!(sum(|it| it.work) >= capacity * 8 / 10, "{outcomes:?}");
    assert!(sum(|it| it.other_failures) * 100 < sum(|it| it.overloaded), "{outcomes:?}");
}

fn is_overloaded(world: &World, id: u64) -> bool {
    world.hosts[&id].life.as_ref().unwrap().core.status().overloaded
}

fn slow_down(world: &mut World, id: u64, factor: u64) {
    world.hosts.get_mut(&id).unwrap().cost_factor = factor;
}

#[test]
fn s39_an_overloaded_cluster_uses_its_capacity_and_recovers() {
    let mixed = [vec![100; 9], vec![COST]].concat();
    for (costs, per_second) in [(vec![COST], 17), (vec![COST], 42), (vec![2 * MILLI], 400), (mixed, 200)] {
        let (mut world, nodes) = cluster(profile());
        let loads = |per_second| nodes.map(|node| Load { node, per_second, costs: costs.clone() });
        assert_useful(&offer(&mut world, loads(per_second), 14, 8), 6 * SECOND);
        assert!(is_overloaded(&world, nodes[0]) && core(&world, nodes[0]).status().sustained_overload);

        let draining = offer(&mut world, loads(per_second / 10), 10, DEADLINE / SECOND);
        assert!(draining.iter().all(|it| it.failures() == 0), "{draining:?}");
        let after = offer(&mut world, loads(per_second / 10), 2, 0);
        assert!(after.iter().all(|it| it.failures() == 0 && it.slowest < SECOND), "{after:?}");
        assert!(!is_overloaded(&world, nodes[0]));
        finish(&mut world);
    }
}

#[test]
fn s39_commands_that_take_longer_than_the_margin_are_started_in_time() {
    let (mut world, nodes) = cluster(profile());
    assert_useful(&offer(&mut world, nodes.map(|node| load(node, 1, 700 * MILLI)), 40, 20), 20 * SECOND);
}

#[test]
fn s39_holds_with_slow_commits_and_in_the_rounds_of_the_prepare_step() {
    for profile in [Profile { delay: (30 * MILLI, 35 * MILLI), ..profile() }, judging()] {
        let (mut world, nodes) = cluster(profile);
        assert_useful(&offer(&mut world, nodes.map(|node| load(node, 30, COST)), 14, 8), 6 * SECOND);
    }
}

#[test]
fn s39_a_heavy_caller_delays_mainly_itself() {
    let (mut world, [leader, second, third]) = cluster(profile());
    let loads = [load(leader, 125, COST), load(second, 2, COST), load(third, 200, 50)];
    let [heavy, rare, cheap] = offer(&mut world, loads, 12, 3);
    assert!(heavy.overloaded > 0, "{heavy:?}");
    assert!([rare, cheap].iter().all(|it| it.failures() == 0 && it.slowest < SECOND), "{rare:?} {cheap:?}");
}

#[test]
fn s39_a_lone_burst_succeeds_in_order() {
    let with_deadline = [(18, COST, 1), (37, COST, 2), (93, COST, 5), (1500, MILLI, 2), (3, SECOND, 4)];
    let bursts = with_deadline.map(|(count, cost, seconds)| (count, cost, Some(seconds * SECOND)));
    for (count, cost, timeout) in bursts.into_iter().chain([(400, COST, None)]) {
        let (mut world, [leader, follower, _]) = cluster(profile());
        for node in [leader, follower] {
            let tokens: Vec<_> = (0..count).map(|_| propose(&mut world, node, cost, timeout)).collect();
            let indexes = tokens.into_iter().map(|token| match world.outcome(token) {
                Ok(Reply::Applied { index, .. }) => index,
                Err(error) if error.code == ErrorCode::ApplyFailed => error.index.unwrap(),
                other => panic!("{count} commands on node {node}: {other:?}"),
            });
            assert!(indexes.is_sorted());
        }
        assert!(!is_overloaded(&world, leader));
    }
}

fn assert_succeeds(world: &mut World, token: Token, case: impl std::fmt::Debug) {
    let error = world.outcome(token).err();
    assert!(error.as_ref().is_none_or(|error| error.code == ErrorCode::ApplyFailed), "{case:?}: {error:?}");
}

#[test]
fn s39_a_lone_burst_succeeds_although_its_estimates_are_too_high() {
    for case in [(3, 3, 1100, 100, 5000), (4, 3, 600, 0, 2400), (0, 16, 200, 1000, 5000), (3, 0, 300, 1000, 500)] {
        let (earlier, costly, cost_ms, cheap, timeout_ms) = case;
        let (mut world, [_, follower, _]) = cluster(profile());
        for _ in 0..earlier {
            let token = propose(&mut world, follower, cost_ms * MILLI, None);
            assert_succeeds(&mut world, token, case);
        }

        let costs = [vec![cost_ms * MILLI; costly], vec![10; cheap]].concat();
        let send = |cost| propose(&mut world, follower, cost, Some(timeout_ms * MILLI));
        let tokens: Vec<_> = costs.into_iter().map(send).collect();
        // A few commands with more time are no reason to reject the burst.
        for _ in 0..cheap / 20 {
            propose(&mut world, follower, 10, None);
        }
        for token in tokens {
            assert_succeeds(&mut world, token, case);
        }
    }
}

#[test]
fn s39_sequential_cheap_commands_do_not_let_in_a_costly_burst() {
    let (mut world, [leader, follower, _]) = cluster(profile());
    offer(&mut world, [load(leader, 300, 10)], 1, 0);
    for _ in 0..400 {
        propose(&mut world, leader, COST, Some(DEADLINE));
    }
    let [light] = offer(&mut world, [load(follower, 10, 10)], 8, 0);
    assert!(light.failures() == 0 && light.slowest < 2 * SECOND, "{light:?}");
}

#[test]
fn s39_a_caller_that_turns_costly_after_cheap_bursts_delays_nobody_for_long() {
    for idle_time in [SECOND, 60 * SECOND] {
        let (mut world, [leader, follower, _]) = cluster(profile());
        for _ in 0..3 {
            for _ in 0..500 {
                propose(&mut world, leader, 10, None);
            }
            world.run_for(idle_time);
        }

        for _ in 0..500 {
            propose(&mut world, leader, COST, None);
        }
        let [light] = offer(&mut world, [load(follower, 10, 10)], 8, 0);
        assert!(light.failures() == 0 && light.slowest < SECOND, "{light:?}");
    }
}

#[test]
fn s39_a_burst_that_turns_costly_is_admitted_only_up_to_the_ramp() {
    let (mut world, [leader, ..]) = cluster(profile());
    let costs = [vec![10; 100], vec![COST; 900]].concat();
    for cost in costs {
        propose(&mut world, leader, cost, None);
    }
    let backlogs: Vec<_> = (0..36)
        .map(|_| {
            world.run_for(SECOND);
            let positions = world.hosts[&leader].life.as_ref().unwrap().core.positions();
            positions.last - positions.applied
        })
        .collect();
    assert!(backlogs.iter().all(|count| *count <= 144 + 2 * 100), "{backlogs:?}");
    assert!(backlogs[15..].iter().all(|count| count * COST < SECOND), "{backlogs:?}");
}

/// A resumed import begins with commands that find their work done.
#[test]
fn s39_a_short_cheap_start_of_a_burst_lets_in_few_costly_commands_on_any_link() {
    for round_trip in [MILLI, 30 * MILLI, 150 * MILLI] {
        for cheap_count in [16, 20, 40] {
            let mut profile = profile();
            profile.delay = (round_trip / 2, round_trip / 2 + MILLI);
            let (mut world, [leader, ..]) = cluster(profile);
            for number in 0..500 {
                propose(&mut world, leader, if number < cheap_count { 10 } else { COST }, None);
            }

            let mut peak_backlog = 0;
            for _ in 0..80 {
                world.run_for(SECOND / 10);
                let positions = core(&world, leader).positions();
                peak_backlog = peak_backlog.max(positions.last - positions.applied);
            }
            assert!((17..=80).contains(&peak_backlog), "{round_trip} µs, {cheap_count} cheap: {peak_backlog}");
        }
    }
}

fn stop(world: &mut World, node: u64) -> Token {
    world.ask_by(node, Op::Stop, None, |core, token| core.prepare_stop(token, Some(20 * SECOND))).unwrap()
}

#[test]
fn s39_graceful_stops_complete_the_waiting_commands_of_a_member() {
    let alone = [(0, vec![0]), (1, vec![1])];
    let together = [(0, vec![2, 1, 0]), (1, vec![0, 1, 2]), (1, vec![2, 1, 0])];
    let in_rounds = alone.clone().map(|case| (judging(), 38, case));
    let cases = alone.into_iter().chain(together).map(|case| (profile(), 90, case));
    for (profile, count, (writer, order)) in cases.chain(in_rounds) {
        let (mut world, nodes) = cluster(profile);
        let mut tokens: Vec<_> = (0..count).map(|_| propose(&mut world, nodes[writer], COST, None)).collect();
        world.run_for(SECOND);
        for stopping in &order {
            tokens.push(stop(&mut world, nodes[*stopping]));
            world.run_for(20 * MILLI);
        }
        for token in tokens {
            assert_succeeds(&mut world, token, (writer, &order));
        }
    }
}

#[test]
fn s39_a_stopping_leader_leaves_another_members_import_to_its_successor() {
    let (mut world, [leader, importer, third]) = cluster(profile());
    for _ in 0..500 {
        propose(&mut world, importer, COST, None);
    }
    world.run_for(SECOND);
    stop(&mut world, leader);
    let [light] = offer(&mut world, [load(third, 10, 10)], 8, 0);
    assert!(light.failures() == 0 && light.slowest < 2 * SECOND, "{light:?}");
}

#[test]
fn s39_a_long_backlog_of_a_stopping_member_gets_definite_outcomes() {
    for stopping in 0..2 {
        let (mut world, nodes) = cluster(profile());
        let tokens: Vec<_> = (0..500).map(|_| propose(&mut world, nodes[stopping], COST, None)).collect();
        world.run_for(SECOND);
        let stop = stop(&mut world, nodes[stopping]);

        let outcomes: Vec<_> =
            tokens.into_iter().filter_map(|token| Some(world.outcome(token).err()?.committed)).collect();
        assert!(outcomes.contains(&Committed::No) && !outcomes.contains(&Committed::Unknown), "{outcomes:?}");
        world.outcome(stop).unwrap();
    }
}

#[test]
fn s39_a_follower_whose_commands_wait_reports_no_lost_forward() {
    let (mut world, [_, follower, _]) = cluster(profile());
    for _ in 0..300 {
        propose(&mut world, follower, COST, Some(DEADLINE));
        world.run_for(COST / 4);
        assert!(world.hosts[&follower].life.as_ref().unwrap().core.is_forwarding());
    }
}

#[test]
fn s39_one_slow_command_is_no_overload() {
    for (seconds, may_time_out) in [(3, false), (7, true)] {
        let (mut world, [leader, follower, _]) = cluster(profile());
        propose(&mut world, follower, seconds * SECOND, None);
        world.run_for(20 * MILLI);
        let [outcomes] = offer(&mut world, [load(follower, 200, 100)], 9, 0);
        assert_eq!((outcomes.overloaded, outcomes.other_failures > 0), (0, may_time_out), "{outcomes:?}");
        assert!(!is_overloaded(&world, leader));
    }
}

#[test]
fn s39_a_fixed_cost_per_batch_is_no_overload() {
    let (mut world, nodes) = cluster(Profile { machine: (300 * MILLI, 301 * MILLI), ..profile() });
    let outcomes = offer(&mut world, nodes.map(|node| load(node, 50, 100)), 20, 0);
    assert!(outcomes.iter().all(|it| it.failures() == 0), "{outcomes:?}");
}

#[test]
fn s39_one_slow_member_does_not_set_the_pace() {
    for (slow, is_third_cut_off) in [(1, false), (1, true), (0, false), (0, true)] {
        let (mut world, nodes) = cluster(profile());
        slow_down(&mut world, nodes[slow], 100);
        if is_third_cut_off {
            world.cut_off(nodes[2]);
        }
        let [outcomes] = offer(&mut world, [load(nodes[1 - slow], 300, MILLI)], 15, 5);
        assert!(outcomes.failures() == 0 && outcomes.slowest < SECOND, "{slow}: {outcomes:?}");
        assert!(is_third_cut_off || world.leader() != Some(nodes[slow]));
    }
}

#[test]
fn s39_a_slow_majority_sets_the_pace() {
    let (mut world, [leader, second, third]) = cluster(profile());
    slow_down(&mut world, second, 10);
    slow_down(&mut world, third, 10);
    let [outcomes] = offer(&mut world, [load(leader, 100, COST / 10)], 14, 8);
    assert_useful(&[outcomes], 6 * SECOND / 10);

    let positions = world.hosts[&second].life.as_ref().unwrap().core.positions();
    assert!((positions.last - positions.applied) * COST < SECOND, "{positions:?}");
}

#[test]
fn s39_slower_followers_keep_up_while_the_leader_is_overloaded_too() {
    for (leader_cost, factor) in [(30 * MILLI, 1), (20 * MILLI, 2), (10 * MILLI, 4), (MILLI, 3)] {
        let (mut world, [leader, second, third]) = cluster(profile());
        slow_down(&mut world, second, factor);
        slow_down(&mut world, third, factor);
        let loads = [load(leader, 3 * SECOND / 2 / leader_cost, leader_cost), load(second, 2, 10)];
        let [heavy, light] = offer(&mut world, loads, 16, 8);
        assert!(heavy.work >= 8 * SECOND / factor * 8 / 10, "{factor}: {heavy:?}");
        assert!(light.failures() == 0 && light.slowest < SECOND, "{factor}: {light:?}");
    }
}

#[test]
fn s39_waiting_commands_go_to_the_next_leader() {
    let (mut world, [leader, follower, _]) = cluster(profile());
    let tokens: Vec<_> = (0..200).map(|_| propose(&mut world, follower, COST, None)).collect();
    world.run_for(SECOND);
    world.cut_off(leader);
    for token in tokens {
        assert!(world.outcome(token).err().is_none_or(|error| error.committed == Committed::Yes));
    }
    world.network.cut.clear();
    finish(&mut world);
}

#[test]
fn s39_a_leader_that_is_several_times_slower_does_not_set_the_pace() {
    let (mut world, [leader, follower, _]) = cluster(profile());
    slow_down(&mut world, leader, 5);
    let [outcomes] = offer(&mut world, [load(follower, 120, 4 * MILLI)], 15, 0);
    assert!(outcomes.failures() == 0, "{outcomes:?}");
}

#[test]
fn s39_a_leader_that_stalls_or_pauses_delays_no_caller_of_a_follower() {
    for is_paused in [false, true] {
        let (mut world, [leader, follower, _]) = cluster(profile());
        offer(&mut world, [load(follower, 150, 4 * MILLI)], 2, 0);
        world.change_setting(leader, "machine_paused", &is_paused.to_string());
        world.perform(Act::Stall { node: leader, period: NEVER, long: 2 * SECOND });
        let [during] = offer(&mut world, [load(follower, 150, 4 * MILLI)], 2, 0);

        world.change_setting(leader, "machine_paused", "false");
        let [after] = offer(&mut world, [load(follower, 150, 4 * MILLI)], 4, 0);
        assert!([during, after].iter().all(|it| it.failures() == 0 && it.work > SECOND), "{during:?} {after:?}");
        assert!(during.slowest.max(after.slowest) < 600 * MILLI, "{during:?} {after:?}");
    }
}

#[test]
fn s39_a_caller_is_not_charged_for_another_that_turns_costly() {
    let (mut world, [leader, follower, _]) = cluster(profile());
    offer(&mut world, [load(leader, 500, 10), load(follower, 100, MILLI)], 3, 0);
    let [_, steady] = offer(&mut world, [load(leader, 500, 10 * MILLI), load(follower, 100, MILLI)], 8, 0);
    assert!(steady.failures() == 0 && steady.slowest < SECOND, "{steady:?}");
}
