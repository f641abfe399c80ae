//! Scenarios for leaders that are slow or make no progress (S42, choice of leader). They use the default timeouts.

use std::time::Duration;

use raftify_core::types::handover::{Direction, Reason};
use raftify_core::types::request::Request;

use crate::restarts::{NEVER, ask, cluster, core, stop};
use crate::sim::act::Act;
use crate::sim::profile::Profile;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

const MINUTE: u64 = 60 * SECOND;

type Fault = fn(u64) -> Act;

/// Each fault with the cause that the status must name.
const SLOWNESS: [(&str, Fault); 5] = [
    ("disk", slow_disk),
    ("application", |node| Act::Stall { node, period: 275 * MILLI, long: NEVER }),
    ("application", |node| Act::Stall { node, period: 2200 * MILLI, long: NEVER }),
    ("application", |node| Act::SlowMachine { node, by: 90 * MILLI, long: NEVER }),
    ("process", |node| Act::Freeze { node, period: 400 * MILLI, long: NEVER }),
];

fn slow_disk(node: u64) -> Act {
    Act::SlowDisk { node, by: 200 * MILLI, long: NEVER }
}

pub fn profile(nodes: u64) -> Profile {
    let mut profile = Profile { tick: 100 * MILLI, resets: 1.0, ..Profile::quiet(nodes) };
    profile.config.tick_interval = Duration::from_millis(100);
    profile.config.heartbeat_tick = 1;
    profile
}

/// Returns a cluster that node 1 leads, and whose members have measured their delays.
pub fn started(seed: u64, profile: Profile) -> World {
    let mut world = cluster(seed, profile);
    world.run_for(8 * SECOND + seed * 37 * MILLI);
    world.led_terms.clear();
    world
}

/// Proposes ten commands a second on node 2.
fn write_for(world: &mut World, time: u64) {
    for _ in 0..time / (100 * MILLI) {
        world.propose(2, Some(SECOND));
        world.run_for(100 * MILLI);
    }
}

fn propose_large(world: &mut World, node: u64, padding: u64) {
    let first = world.clients.next_command + 1;
    world.perform(Act::Propose { node, first, count: 1, padding, timeout: None, retries: 0, customer: 0, once: false });
}

fn reasons(world: &World) -> Vec<Reason> {
    world.handovers.values().map(|handover| handover.reason).collect()
}

#[track_caller]
fn assert_nothing_moves(world: &mut World) {
    write_for(world, 25 * SECOND);
    assert_eq!((reasons(world), world.led_terms.len(), world.leader()), (vec![], 0, Some(1)));
}

fn block_entries(world: &mut World) {
    world.perform(Act::DropLarge { links: world.others(1).into_iter().map(|id| (1, id)).collect(), long: NEVER });
    propose_large(world, 1, 3000);
}

fn cut_between_followers(world: &mut World) {
    world.network.cut.extend([(2, 3), (3, 2)]);
}

#[test]
fn s42_a_slow_leader_is_named_and_replaced_once() {
    for (cause, fault) in SLOWNESS {
        for seed in 0..4 {
            let mut world = started(seed, Profile { priorities: vec![seed as i64 / 2], ..profile(3 + seed % 2 * 2) });
            world.perform(fault(1));
            write_for(&mut world, 8 * SECOND);
            assert!(matches!(reasons(&world)[..], [Reason::Slow(_)]), "{:?}: {:?}", fault(1), reasons(&world));

            write_for(&mut world, 40 * SECOND);
            assert_eq!(world.led_terms.len(), 1, "{:?}", fault(1));
            for id in [1, 2, 3] {
                let slow = core(&world, id).status().slow_members;
                assert_eq!(slow.iter().map(|it| (it.node_id, &*it.cause)).collect::<Vec<_>>(), [(1, cause)]);
            }
        }
    }
}

#[test]
fn s42_nothing_moves_if_all_nodes_or_only_followers_are_slow() {
    for (_, fault) in SLOWNESS {
        for nodes in [&[1, 2, 3][..], &[2, 3], &[3]] {
            let mut world = started(1, profile(3));
            for node in nodes {
                world.perform(fault(*node));
                write_for(&mut world, 300 * MILLI);
            }
            assert_nothing_moves(&mut world);
        }
    }
}

#[test]
fn s42_a_single_stall_or_a_long_snapshot_moves_nothing() {
    for seed in 0..10 {
        let mut world = started(seed, Profile { snapshot_file: (15 * SECOND, 15 * SECOND), ..profile(3) });
        world.perform(Act::Stall { node: 1, period: NEVER, long: 2800 * MILLI });
        assert_nothing_moves(&mut world);

        world.perform(Act::Snapshot { node: 1, timeout: None });
        world.perform(Act::SlowDisk { node: 1, by: 200 * MILLI, long: 15 * SECOND });
        assert_nothing_moves(&mut world);
    }
}

#[test]
fn s42_a_command_that_blocks_all_applications_moves_nothing() {
    let mut world = started(1, profile(3));
    for node in 1..=3 {
        world.perform(Act::Stall { node, period: NEVER, long: 12 * SECOND - node * 300 * MILLI });
    }
    assert_nothing_moves(&mut world);
}

#[test]
fn s42_a_leader_that_is_stuck_in_one_command_hands_over() {
    let mut world = started(1, profile(3));
    world.perform(Act::SlowMachine { node: 1, by: NEVER, long: NEVER });
    world.done(2, 1);
    world.run_for(6 * SECOND);
    assert_ne!(world.settle(), 1);
}

#[test]
fn s42_a_leader_whose_entries_are_dropped_steps_down() {
    for seed in 0..12 {
        let mut world = started(seed, profile(3 + seed % 2 * 2));
        block_entries(&mut world);
        write_for(&mut world, 8 * SECOND);
        assert_eq!(reasons(&world), [Reason::NoProgress(Direction::EntriesToVoters)]);
        assert_ne!(world.leader().unwrap(), 1);
        world.done(2, 1);
    }
}

#[test]
fn s42_a_leader_steps_down_only_if_the_commands_of_a_majority_are_dropped() {
    let mut world = started(1, profile(3));
    world.perform(Act::DropLarge { links: vec![(2, 1), (3, 1)], long: NEVER });
    propose_large(&mut world, 2, 3000);
    assert_nothing_moves(&mut world);

    propose_large(&mut world, 3, 3000);
    write_for(&mut world, 8 * SECOND);
    assert_eq!(reasons(&world), [Reason::NoProgress(Direction::CommandsToLeader)]);
    world.done(2, 1);
}

#[test]
fn s42_a_leader_without_progress_stays_if_the_others_would_do_no_better() {
    let faults: [fn(&mut World); 3] = [
        |world| world.crash(3, true, NEVER),
        cut_between_followers,
        |world| world.perform(Act::Hang { node: 3, long: NEVER }),
    ];
    for fault in faults {
        let mut world = started(1, profile(3));
        fault(&mut world);
        write_for(&mut world, SECOND);
        block_entries(&mut world);
        assert_nothing_moves(&mut world);
    }
}

#[test]
fn s42_a_leader_that_stepped_down_campaigns_if_no_other_can_win() {
    let mut world = started(1, profile(3));
    block_entries(&mut world);
    assert!(world.run_until_so(5 * SECOND, |w| w.leader().is_none()));
    world.crash(3, true, NEVER);
    assert!(!world.run_until_so(5 * SECOND, |w| w.leader().is_some()));
    assert!(world.run_until_so(5 * SECOND, |w| w.leader() == Some(1)));
}

#[test]
fn s42_a_large_command_on_a_slow_link_is_progress() {
    for senders in [vec![1], vec![2, 3]] {
        let mut world = started(1, profile(3));
        for node in senders {
            world.perform(Act::Narrow { node, rate: 20, room: 1 << 30, long: NEVER });
            propose_large(&mut world, node, 300_000);
        }
        assert_nothing_moves(&mut world);
    }
}

#[test]
fn s42_only_a_leader_that_cannot_serve_hands_over_to_a_voter_with_less_reach() {
    let mut world = started(1, profile(3));
    cut_between_followers(&mut world);
    world.perform(slow_disk(1));
    assert_nothing_moves(&mut world);

    world.perform(Act::Stall { node: 1, period: NEVER, long: NEVER });
    write_for(&mut world, 5 * SECOND);
    assert!(matches!(reasons(&world)[..], [Reason::HungApplication(_)]));
}

#[test]
fn s42_a_preferred_voter_takes_over_once_it_reaches_all_members() {
    let mut world = started(1, Profile { priorities: vec![9], ..profile(3) });
    world.crash(1, false, NEVER);
    let leader = world.settle_among(&[2, 3]);
    world.network.cut.insert((1, 5 - leader));
    world.start(1);
    world.run_for(MINUTE);
    assert_eq!(reasons(&world), []);

    world.network.cut.clear();
    assert!(world.run_until_so(10 * SECOND, |w| w.leader() == Some(1)));
}

/// Makes whichever node leads slow, and returns the number of handovers.
fn slow_down_each_leader(world: &mut World, time: u64) -> usize {
    let before = world.handovers.len();
    for _ in 0..time / SECOND {
        if let Some(node) = world.leader() {
            world.perform(Act::Freeze { node, period: 500 * MILLI, long: SECOND });
        }
        world.run_for(SECOND);
    }
    world.handovers.len() - before
}

#[test]
fn s42_the_backoff_grows_survives_a_restart_of_all_nodes_and_decays() {
    let mut world = started(1, profile(3));
    assert_eq!(slow_down_each_leader(&mut world, 5 * MINUTE), 3);

    (1..=3).for_each(|node| world.crash(node, true, SECOND));
    assert_eq!(slow_down_each_leader(&mut world, 5 * MINUTE), 0);

    world.run_for(31 * MINUTE);
    assert_eq!(slow_down_each_leader(&mut world, MINUTE), 2);
    ask(&mut world, 1, Request::TransferLeader(None)).unwrap();
}

#[test]
fn s42_a_preferred_voter_that_crashes_or_is_slow_as_the_leader_rarely_leads() {
    let faults =
        [Act::Crash { node: 1, power: false, down: MILLI }, Act::Freeze { node: 1, period: 500 * MILLI, long: SECOND }];
    for fault in faults {
        let mut world = started(1, Profile { priorities: vec![9], ..profile(3) });
        let mut seconds_led = 0;
        for _ in 0..600 {
            if world.leader() == Some(1) {
                world.perform(fault.clone());
                seconds_led += 1;
            }
            world.run_for(SECOND);
        }
        let takeovers = reasons(&world).iter().filter(|reason| **reason == Reason::Priority).count();
        assert!((2..=6).contains(&takeovers) && seconds_led < 30, "{fault:?}: {takeovers}, {seconds_led} s");
    }
}

#[test]
fn s4_a_pause_of_the_process_is_no_hung_write() {
    let mut world = started(1, profile(3));
    world.perform(Act::Hang { node: 1, long: 10 * SECOND + 500 * MILLI });
    write_for(&mut world, 100 * MILLI);
    (1..=3).for_each(|node| world.perform(Act::Pause { node, long: 10 * SECOND }));
    world.run_for(10 * SECOND);
    assert_nothing_moves(&mut world);
}

#[test]
fn s42_leader_only_work_does_not_move_leadership_to_a_lower_priority() {
    let mut world = started(1, Profile { priorities: vec![1, 1, 0], ..profile(3) });
    assert_eq!(slow_down_each_leader(&mut world, MINUTE), 2);
    assert!(world.handovers.values().all(|handover| handover.successor != Some(3)));

    // That backoff does not protect a slow disk.
    world.perform(slow_disk(1));
    write_for(&mut world, 10 * SECOND);
    assert_eq!(world.leader(), Some(2));
}

#[test]
fn s42_leader_only_work_does_not_protect_a_worse_fault() {
    let faults: [Fault; 2] = [
        |node| Act::Stall { node, period: 2200 * MILLI, long: NEVER },
        |node| Act::Freeze { node, period: 400 * MILLI, long: NEVER },
    ];
    for fault in faults {
        let mut world = started(1, profile(3));
        for _ in 0..60 {
            if let Some(node) = world.leader() {
                world.perform(Act::Stall { node, period: 200 * MILLI, long: SECOND });
            }
            write_for(&mut world, SECOND);
        }
        assert_eq!(world.handovers.len(), 2);

        let leader = world.leader().unwrap();
        world.perform(fault(leader));
        write_for(&mut world, 10 * SECOND);
        assert_eq!(world.handovers.len(), 3, "{:?}: {:?}", fault(leader), reasons(&world));
    }
}

#[test]
fn s42_an_idle_follower_counts_as_fast_only_if_it_is() {
    for (stall, handovers) in [(None, 1), (Some(275 * MILLI), 0), (Some(NEVER), 0)] {
        let mut world = started(1, profile(3));
        world.hosts.get_mut(&1).unwrap().has_own_work = true;
        world.perform(Act::Stall { node: 1, period: 275 * MILLI, long: NEVER });
        if let Some(period) = stall {
            (2..=3).for_each(|node| world.perform(Act::Stall { node, period, long: NEVER }));
        }
        world.run_for(25 * SECOND);
        assert_eq!(world.handovers.len(), handovers, "{stall:?}");
    }
}

#[test]
fn s42_planned_restarts_do_not_delay_the_return_of_a_preferred_voter_but_a_loop_does() {
    for (uptime, quick_returns) in [(35 * SECOND, 4), (10 * SECOND, 1)] {
        let mut world = started(1, Profile { priorities: vec![9], ..profile(3) });
        let returns_quickly = |_: &u32| {
            world.run_for(uptime);
            stop(&mut world, 1);
            world.start(1);
            world.run_until_so(8 * SECOND, |w| w.leader() == Some(1))
        };
        assert_eq!((0..4).take_while(returns_quickly).count(), quick_returns);
    }
}

/// Returns a cluster in which each command takes `cost`.
fn with_costly_commands(cost: u64) -> World {
    let mut profile = Profile { machine: (cost, cost), ..profile(3) };
    profile.config.machine_batch_entries = 1;
    started(1, profile)
}

#[test]
fn s42_a_hung_leader_hands_over_to_a_voter_with_a_backlog_of_long_commands() {
    let mut world = with_costly_commands(800 * MILLI);
    world.perform(Act::Stall { node: 1, period: NEVER, long: NEVER });
    write_for(&mut world, 8 * SECOND);
    assert!(matches!(reasons(&world)[..], [Reason::HungApplication(_)]), "{:?}", reasons(&world));
}

#[test]
fn s42_a_leader_that_catches_up_after_a_snapshot_stays() {
    let mut world = with_costly_commands(70 * MILLI);
    world.perform(Act::SlowMachine { node: 1, by: 10 * SECOND, long: 10 * MILLI });
    world.perform(Act::Snapshot { node: 1, timeout: None });
    world.run_for(20 * MILLI);
    assert_nothing_moves(&mut world);
}

#[test]
fn s42_a_failed_transfer_for_speed_is_repeated_soon() {
    let mut world = started(1, profile(3));
    world.perform(Act::Freeze { node: 1, period: 300 * MILLI, long: NEVER });
    while world.handovers.is_empty() && world.now < MINUTE {
        world.run_for(100);
    }
    let target = world.handovers.values().find_map(|handover| handover.successor).unwrap();
    world.crash(target, false, NEVER);
    assert!(world.run_until_so(10 * SECOND, |w| w.leader() == Some(5 - target)));
}

#[test]
fn s42_a_job_keeps_the_leader_whose_application_it_delays() {
    for (cause, fault) in SLOWNESS {
        let mut world = started(1, profile(3));
        world.change_setting(1, "leader_job", "true");
        world.perform(fault(1));
        if cause == "application" {
            assert_nothing_moves(&mut world);
            assert_eq!(core(&world, 2).status().slow_members.len(), 1);
            world.change_setting(1, "leader_job", "false");
        }
        write_for(&mut world, 8 * SECOND);
        assert_eq!(reasons(&world).len(), 1, "{:?}", fault(1));
    }
}

#[test]
fn s42_a_job_excuses_neither_a_slow_disk_nor_a_hung_application() {
    let slow = [Act::Stall { node: 1, period: SECOND, long: NEVER }, slow_disk(1)];
    let hung = [Act::Stall { node: 1, period: NEVER, long: NEVER }];
    for faults in [&slow[..], &hung] {
        let mut world = started(1, profile(3));
        world.change_setting(1, "leader_job", "true");
        faults.iter().for_each(|fault| world.perform(fault.clone()));
        write_for(&mut world, 8 * SECOND);
        assert_eq!(reasons(&world).len(), 1, "{faults:?}");
    }
}

/// Restarts these nodes from their snapshots. Each takes the given time to restore its own.
fn restart_slowly(world: &mut World, nodes: &[(u64, u64)]) {
    for &(node, _) in nodes {
        ask(world, node, Request::Snapshot).unwrap();
    }
    nodes.iter().for_each(|&(node, _)| world.crash(node, false, NEVER));
    for &(node, by) in nodes {
        world.perform(Act::SlowMachine { node, by, long: SECOND });
        world.start(node);
        world.change_setting(node, "machine_paused", "true");
    }
}

#[test]
fn s42_a_node_that_is_restoring_its_state_does_not_stay_leader() {
    let mut world = started(1, profile(3));
    restart_slowly(&mut world, &[(3, MINUTE)]);
    world.run_for(2 * SECOND);
    ask(&mut world, 1, Request::TransferLeader(Some(3))).unwrap();

    world.run_for(SECOND);
    assert_eq!(reasons(&world), [Reason::InheritedBacklog]);
    world.done(2, 1);
}

#[test]
fn s42_the_first_of_all_restoring_nodes_to_finish_serves() {
    for first in 1..=3 {
        let mut world = started(1, profile(3));
        restart_slowly(&mut world, &[1, 2, 3].map(|node| (node, if node == first { 10 * SECOND } else { MINUTE })));
        world.run_for(9 * SECOND);
        assert_eq!((reasons(&world), world.led_terms.len()), (vec![], 1));

        world.run_for(3 * SECOND);
        assert_eq!(world.leader(), Some(first));
        world.done(first, 1);
    }
}
