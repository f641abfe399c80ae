//! Nodes whose state differs from that of an agreeing majority (S25, state digests). `sim/releases.rs` checks that they
//! send no snapshot.

use std::collections::BTreeSet;
use std::time::Duration;

use raftify_core::types::request::{Query, Request};
use raftify_core::{ErrorCode, Rng};

use crate::canaries::{has_alarm, request, started, status, tainted, verify, write};
use crate::sim::act::Act;
use crate::sim::draws::pick;
use crate::sim::machine::Lie;
use crate::sim::profile::Profile;
use crate::sim::run::finish;
use crate::sim::script::SOON;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

fn profile(nodes: u64) -> Profile {
    Profile { digests: true, ..Profile::quiet(nodes) }
}

/// Gives this node a state of its own, and leaves time to compare the states.
fn corrupt(world: &mut World, node: u64) {
    world.perform(Act::Corrupt { node });
    world.run_for(MILLI);
    write(world);
}

fn with_outvoted_node(profile: Profile) -> World {
    let mut world = started(1, profile);
    corrupt(&mut world, 1);
    assert_eq!(world.outvoted(), [1], "{}", world.describe());
    world
}

fn assert_repairs(world: &mut World, source: u64) {
    world.ask_repair(source, source).unwrap();
    assert!(world.run_until_so(SOON, |w| w.outvoted().is_empty() && !has_alarm(w)), "{}", world.describe());
    write(world);
    assert!(world.outvoted().is_empty() && !has_alarm(world));
}

#[test]
fn s25_an_outvoted_leader_gives_way_and_serves_nothing_but_keeps_voting() {
    let mut world = started(1, profile(3));
    world.perform(Act::Transfer { node: 1, to: Some(1), timeout: None });
    assert!(world.run_until_so(SOON, |w| w.leader() == Some(1)));
    corrupt(&mut world, 1);
    assert_ne!(world.settle(), 1);

    let read = world.read(1, Some(SECOND)).unwrap();
    assert_eq!(world.outcome(read).unwrap_err().code, ErrorCode::NotLeader);
    let (proposal, _) = world.propose(1, Some(SECOND)).unwrap();
    assert_eq!(world.outcome(proposal).unwrap_err().code, ErrorCode::NotLeader);
    let stale = Request::Query(Query { stale: true, ..Query::default() });
    assert!(request(&mut world, 1, stale).unwrap_err().message.contains("its state is outvoted"));

    world.kill(3, true);
    assert!(world.run_until_so(SOON, |w| w.leader() == Some(2)));
    world.done(2, 3);
    world.start(3);
    write(&mut world);
    assert_repairs(&mut world, 2);
}

#[test]
fn s25_a_repair_from_either_side_ends_the_hold() {
    for (source, expected) in [(2, &[][..]), (1, &[1, 2, 3])] {
        let mut world = with_outvoted_node(profile(3));
        assert_repairs(&mut world, source);
        assert_eq!(tainted(&world), expected);

        corrupt(&mut world, 3);
        assert_eq!(world.outvoted(), [3], "the next difference counts too");
    }
}

#[test]
fn s25_neither_a_restart_nor_a_snapshot_from_the_leader_ends_the_hold() {
    let mut short_log = profile(3);
    short_log.config.trailing_entries = 0;
    let mut world = with_outvoted_node(short_log);
    world.kill(1, true);
    world.start(1);
    assert_eq!(world.outvoted(), [1], "it is held back before it hears from a member");

    world.kill(1, true);
    let leader = world.leader().unwrap();
    world.done(leader, 3);
    request(&mut world, leader, Request::Snapshot).unwrap();
    world.start(1);
    write(&mut world);
    verify(&mut world);
    assert_eq!(status(&world, 1).verification.unwrap().replaced_states.len(), 1);
    assert_eq!((world.outvoted(), tainted(&world)), (vec![1], vec![]));
    assert_repairs(&mut world, 2);
}

#[test]
fn s25_the_hold_outlasts_the_removal_of_the_majority() {
    let mut world = with_outvoted_node(profile(3));
    for other in [2, 3] {
        request(&mut world, other, Request::Leave).unwrap();
        world.run_for(2 * SECOND);
    }
    assert_eq!((status(&world, 1).voters, world.outvoted()), (vec![1], vec![1]));

    world.ask_repair(1, 1).unwrap();
    assert!(world.run_until_so(SOON, |w| w.outvoted().is_empty()), "{}", world.describe());
}

#[test]
fn s25_an_outvoted_node_keeps_its_log_short_and_survives_a_differing_outcome() {
    let mut short_log = profile(3);
    (short_log.config.snapshot_entries, short_log.config.trailing_entries) = (10, 5);
    let mut world = with_outvoted_node(short_log);
    let held_at = status(&world, 1).commit_index;

    world.hosts.get_mut(&1).unwrap().lie = Some(Lie { from: 0, raises: true, told: None });
    (0..10).for_each(|_| write(&mut world));
    assert_eq!(world.outvoted(), [1]);
    assert!(status(&world, 1).snapshot_index > held_at);
}

#[test]
fn s25_several_differences_in_a_row_hold_back_only_a_minority() {
    for (nodes, expected) in [(2, &[][..]), (3, &[1]), (4, &[1]), (5, &[1, 2])] {
        let mut world = started(1, profile(nodes));
        (1..=nodes).for_each(|id| corrupt(&mut world, id));
        assert!(has_alarm(&world));
        assert_eq!(world.outvoted(), expected, "{nodes} nodes");
        assert_repairs(&mut world, nodes);
    }
}

#[test]
fn s25_a_learner_can_be_outvoted_but_does_not_count_towards_the_majority() {
    for (node, expected) in [(3, &[3][..]), (1, &[])] {
        let mut world = started(1, Profile { learners: 2, ..profile(4) });
        corrupt(&mut world, node);
        assert!(has_alarm(&world));
        assert_eq!(world.outvoted(), expected);
    }
}

#[test]
fn s25_a_node_is_not_outvoted_for_a_state_that_a_snapshot_has_replaced() {
    let mut short_log = profile(3);
    short_log.config.trailing_entries = 0;
    let mut world = started(1, short_log);
    world.verify_interval = Duration::ZERO;
    for id in 1..=3 {
        world.kill(id, false);
        world.start(id);
    }
    world.settle();
    world.perform(Act::Transfer { node: 2, to: Some(2), timeout: None });
    assert!(world.run_until_so(SOON, |w| w.leader() == Some(2)));

    // Node 1 goes down after it has sent the digest that differs, and before it learns the result.
    world.perform(Act::Corrupt { node: 1 });
    world.perform(Act::Verify { node: 2 });
    let is_reported = |w: &World| {
        let newest_slice = w.oracle.taints.keys().map(|(index, _)| *index).max().unwrap_or(u64::MAX);
        let slices = w.oracle.taints.iter().filter(|((_, id), taints)| *id == 1 && taints[0] != 0).count();
        slices == 2 && status(w, 2).last_index > newest_slice
    };
    let has_reported = (0..100_000).any(|_| {
        world.run_for(10);
        is_reported(&world)
    });
    assert!(has_reported);
    assert!(world.outvoted().is_empty());
    world.kill(1, true);

    world.done(2, 3);
    request(&mut world, 2, Request::Snapshot).unwrap();
    world.start(1);
    write(&mut world);
    world.kill(1, false);
    world.start(1);
    write(&mut world);
    assert!(has_alarm(&world));
    assert_eq!((world.outvoted(), tainted(&world)), (vec![], vec![]));
}

/// Corrupts no node, or some of a minority, amid faults. The model is the set of the corrupted nodes.
fn run_with_faults(seed: u64) {
    let rng = &mut Rng::new(seed);
    let (voters, learners) = (rng.range(3, 6), rng.range(0, 2));
    let mut profile = Profile { learners, durable_machine: rng.chance(0.3), ..profile(voters + learners) };
    let is_healthy = rng.chance(0.4);
    profile.config.snapshot_entries = pick(rng, &[0, 10, 50]);
    // A leader that is not outvoted yet would pass its state on to a member behind a short log.
    profile.config.trailing_entries = if is_healthy { 5 } else { 1 << 20 };
    let mut world = started(seed, profile);
    (world.profile.snapshot_fails, world.profile.loss) = (pick(rng, &[0.0, 0.2]), pick(rng, &[0.0, 0.02]));

    let all = world.alive();
    let may_differ = |id: &u64| !is_healthy && (*id <= (voters - 1) / 2 || *id > voters);
    let (mut corrupted, mut held) = (BTreeSet::new(), BTreeSet::new());
    for _ in 0..60 {
        let (node, down, timeout) = (pick(rng, &all), rng.range(0, 300 * MILLI), Some(SECOND));
        match rng.range(0, 12) {
            0 if may_differ(&node) => {
                world.perform(Act::Corrupt { node });
                corrupted.insert(node);
            }
            1 => world.perform(Act::Crash { node, power: rng.chance(0.5), down }),
            2 => world.perform(Act::Stop { node, after: 0, down }),
            3 => world.perform(Act::Pause { node, long: down }),
            4 => world.perform(Act::Snapshot { node, timeout }),
            5 => world.perform(Act::Transfer { node, to: Some(pick(rng, &all)), timeout }),
            6 => world.perform(Act::Verify { node }),
            7 => (0..200).for_each(|_| _ = world.propose(node, timeout)),
            _ => drop(world.propose(node, timeout)),
        }
        world.run_for(rng.range(0, 200 * MILLI));
        held.extend(world.outvoted());
        assert!(held.is_subset(&corrupted), "{held:?} were outvoted, but only {corrupted:?} have differed");
    }

    world.calm();
    world.settle();
    world.run_for(5 * SECOND);
    verify(&mut world);
    held.extend(tainted(&world));
    let outvoted = BTreeSet::from_iter(world.outvoted());
    assert!(held.is_subset(&outvoted) && outvoted.is_subset(&corrupted), "{outvoted:?}{}", world.describe());
    assert_repairs(&mut world, voters);
    finish(&mut world);
}

#[test]
fn s25_random_faults_hold_back_the_corrupted_nodes_and_no_others() {
    let count = crate::number("RAFTIFY_SIM_SEEDS").map_or(20, |seeds| (seeds as u64).div_ceil(10));
    for seed in (crate::base()..).take(count as usize) {
        assert!(std::panic::catch_unwind(|| run_with_faults(seed)).is_ok(), "seed {seed}");
    }
}
