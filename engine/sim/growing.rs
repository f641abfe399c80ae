//! A cluster of one whose `peers` list more voters (S55, listed peers).

use std::collections::BTreeMap;

use raftify_core::ErrorCode;
use raftify_core::types::cluster::ClusterState;

use crate::sim::act::{Act, Alter};
use crate::sim::event::Event;
use crate::sim::profile::Profile;
use crate::sim::run::finish;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

fn addresses(nodes: u64) -> BTreeMap<u64, String> {
    (1..=nodes).map(|id| (id, format!("host:{id}"))).collect()
}

/// Returns a world in which node 1 has run alone, and restarts with `nodes` voters in its `peers`.
fn listing(seed: u64, nodes: u64) -> World {
    let mut profile = Profile::quiet(1);
    profile.config.awaits_all_voters = true;
    let mut world = World::scripted(seed, profile);
    world.settle();
    world.done(1, 5);
    restart_with(&mut world, addresses(nodes));
    world
}

fn restart_with(world: &mut World, peers: BTreeMap<u64, String>) {
    world.hosts.get_mut(&1).unwrap().given = peers;
    world.crash(1, false, 20 * MILLI);
}

/// Starts an empty node, which has these `peers`.
fn start(world: &mut World, id: u64, peers: &BTreeMap<u64, String>) {
    world.add_host(id, format!("host:{id}"), ClusterState::founding(peers));
    let wait = world.draws.node(id).range(0, 300 * MILLI);
    world.after(wait, Event::Restart(id));
}

fn assert_rejects_writes(world: &mut World, via: u64, awaited: u64) {
    let plain = world.propose(via, Some(SECOND)).unwrap().0;
    let in_session = world.propose_in_own_session(via, Some(SECOND)).unwrap().0;
    for token in [plain, in_session] {
        let error = world.outcome(token).unwrap_err();
        // A learner's attempt may be on its way to the leader at the deadline.
        if via == 1 || error.code != ErrorCode::Timeout {
            assert_eq!(error.code, ErrorCode::NoLeader, "{error}");
            assert!(error.message.contains(&format!("node {awaited} at host:{awaited}")), "{error}");
        }
    }
}

#[test]
fn s55_listed_voters_are_promoted_together_before_any_write_whoever_crashes() {
    for seed in 0..45 {
        let nodes = [2, 3, 5][seed as usize % 3];
        let mut world = listing(seed, nodes);
        for id in 2..=nodes {
            // A node without `peers` dials no other node.
            let peers = if seed % 4 == 0 { BTreeMap::new() } else { addresses(nodes) };
            start(&mut world, id, &peers);
        }
        for _ in 0..seed % 5 {
            let node = world.draws.faults.range(1, nodes + 1);
            let at = world.now + world.draws.faults.range(0, 900 * MILLI);
            world.schedule(at, Event::Act(Box::new(Act::Crash { node, power: true, down: 30 * MILLI })));
        }

        let (end, mut writes) = (world.now + 20 * SECOND, Vec::new());
        while world.voters(1).len() <= 1 {
            assert!(world.now < end, "seed {seed}: it does not grow{}", world.describe());
            let is_acknowledged = |token: &u64| world.result(*token).is_some_and(|result| result.is_ok());
            assert!(!writes.iter().any(is_acknowledged), "seed {seed}: a write is on one disk");
            writes.extend(world.propose(1, Some(SECOND)).map(|(token, _)| token));
            world.run_for(2 * MILLI);
        }
        assert_eq!(world.voters(1), (1..=nodes).collect::<Vec<_>>(), "seed {seed}");
        world.run_for(SECOND);
        finish(&mut world);
        assert!(world.hosts.values().flat_map(|host| &host.life).all(|life| life.core.peers_notice().is_none()));
    }
}

#[test]
fn s55_a_missing_voter_blocks_writes_until_it_starts_or_is_unlisted() {
    for seed in 0..6 {
        let mut world = listing(seed, 3);
        start(&mut world, 2, &addresses(3));
        world.run_for(3 * SECOND);
        assert_eq!(world.voters(2), [1]);
        assert_rejects_writes(&mut world, 1, 3);
        assert_rejects_writes(&mut world, 2, 3);
        let read = world.read(1, Some(SECOND)).unwrap();
        world.outcome(read).unwrap();

        let nodes = 2 + seed % 2;
        match nodes {
            2 => restart_with(&mut world, addresses(2)),
            _ => start(&mut world, 3, &addresses(3)),
        }
        assert!(world.run_until_so(5 * SECOND, |w| w.voters(1).len() as u64 == nodes), "{}", world.describe());
        finish(&mut world);
    }
}

#[test]
fn s55_a_voter_that_an_operator_adds_does_not_wait_for_the_others() {
    let mut world = listing(1, 3);
    start(&mut world, 2, &addresses(3));
    world.run_for(SECOND);
    world.change(1, &[Alter::Add { id: 2, addr: "host:2".into(), learner: false }]);
    assert_eq!(world.voters(1), [1, 2]);
    finish(&mut world);
}

#[test]
fn s55_listed_learners_and_former_members_block_no_write() {
    let mut world = listing(1, 1);
    world.run_for(SECOND);
    for id in [2, 3] {
        start(&mut world, id, &BTreeMap::new());
        world.change(1, &[Alter::Add { id, addr: format!("host:{id}"), learner: true }]);
    }
    world.change(1, &[Alter::Remove(3)]);
    world.profile.config.initial_learners = [4].into();
    restart_with(&mut world, addresses(4));
    world.run_for(2 * SECOND);
    world.done(1, 5);
    assert_eq!(world.voters(1), [1]);
}
