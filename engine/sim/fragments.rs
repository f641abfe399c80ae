//! Scenarios for commands that span entries (S34, fragments). The simulated state machine checks that each command is
//! applied with exactly its own fragments, and the oracle that none is applied twice.

use raftify_core::FRAGMENT_FORMAT;
use raftify_core::types::prepare::PrepareMode;
use raftify_core::types::request::{Reply, Request};
use raftify_core::{Committed, Error, ErrorCode};

use crate::sim::act::Act;
use crate::sim::client_state::Op;
use crate::sim::machine::{fragment_count, raises};
use crate::sim::profile::Profile;
use crate::sim::run::finish;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

const FRAGMENTS: usize = 6;

fn profile() -> Profile {
    let mut profile = Profile { fragments: true, formats: FRAGMENT_FORMAT, ..Profile::quiet(3) };
    (profile.config.prepare, profile.config.format) = (PrepareMode::Always, FRAGMENT_FORMAT);
    profile.delay = (MILLI, MILLI + 1);
    profile
}

/// Returns a cluster and its leader. The next command has [`FRAGMENTS`] fragments, and succeeds.
fn before_large_command(profile: Profile) -> (World, u64) {
    let mut world = World::scripted(1, profile);
    let leader = world.settle();
    loop {
        let (token, command) = world.propose_in_own_session(leader, Some(10 * SECOND)).unwrap();
        drop(world.outcome(token));
        if fragment_count(command + 1, FRAGMENT_FORMAT) == FRAGMENTS as u64 && !raises(command + 1) {
            world.run_for(SECOND);
            return (world, leader);
        }
    }
}

fn staged(world: &World, id: u64) -> usize {
    world.hosts[&id].life.as_ref().map_or(0, |life| life.machine.fragments.staged.len())
}

fn run_until_staged(world: &mut World, id: u64, count: usize) {
    let is_staged = (0..10_000).any(|_| {
        world.run_for(MILLI / 10);
        staged(world, id) >= count
    });
    assert!(is_staged, "{count} fragments are never staged");
}

fn applied_index(result: Result<Reply, Error>) -> u64 {
    match result {
        Ok(Reply::Applied { index, .. }) => index,
        other => panic!("{other:?}"),
    }
}

#[test]
fn s34_a_command_is_applied_once_whichever_fragment_is_the_leaders_last() {
    for count in 1..=FRAGMENTS {
        let (mut world, leader) = before_large_command(profile());
        let follower = world.others(leader)[0];
        let (token, command) = world.propose_in_own_session(follower, Some(20 * SECOND)).unwrap();
        run_until_staged(&mut world, leader, count);
        world.crash(leader, true, 5 * SECOND);
        applied_index(world.outcome(token));
        let commands = &world.hosts[&follower].life.as_ref().unwrap().machine.commands;
        assert_eq!(commands.iter().filter(|applied| **applied == command).count(), 1);
        finish(&mut world);
    }
}

#[test]
fn s34_a_durable_state_machine_replays_fragments_after_a_restart() {
    let (mut world, leader) = before_large_command(Profile { durable_machine: true, ..profile() });
    let follower = world.others(leader)[0];
    let (token, _) = world.propose(leader, Some(10 * SECOND)).unwrap();
    run_until_staged(&mut world, follower, 3);
    world.crash(follower, false, MILLI);
    applied_index(world.outcome(token));
    finish(&mut world);
}

/// Without a majority, the command stays incomplete for as long as the snapshot could take.
#[test]
fn s34_a_snapshot_does_not_wait_for_the_last_fragment() {
    let (mut world, leader) = before_large_command(profile());
    let follower = world.others(leader)[0];
    world.propose(leader, Some(10 * SECOND)).unwrap();
    run_until_staged(&mut world, follower, 2);
    world.cut_off(follower);
    let first = world.hosts[&follower].life.as_ref().unwrap().machine.fragments.first_index().unwrap();
    let token = world.ask(follower, Op::Other, Request::Snapshot, Some(SECOND)).unwrap();
    match world.outcome(token) {
        Ok(Reply::Snapshot(snapshot)) => assert_eq!(snapshot.index, first - 1),
        other => panic!("{other:?}"),
    }
    assert!(staged(&world, follower) >= 2);
    world.crash(follower, true, MILLI);
    world.calm();
    finish(&mut world);
}

/// The backup has the index before the fragments, and must still count as a backup of the current state (S33).
#[test]
fn s34_a_member_with_staged_fragments_catches_up_during_an_alarm() {
    let mut profile = Profile { digests: true, ..profile() };
    profile.config.trailing_entries = 0;
    let (mut world, leader) = before_large_command(profile);
    let follower = world.others(leader)[0];
    world.perform(Act::Corrupt { node: follower });
    world.perform(Act::Verify { node: leader });
    world.run_for(SECOND);
    world.propose(leader, Some(10 * SECOND)).unwrap();
    run_until_staged(&mut world, follower, 2);
    world.cut_off(follower);
    world.done(leader, 3);
    let token = world.ask(leader, Op::Other, Request::Snapshot, Some(SECOND)).unwrap();
    world.outcome(token).unwrap();
    world.calm();
    world.settle();
    world.run_for(5 * SECOND);
    let status = world.hosts[&follower].life.as_ref().unwrap().core.status();
    assert_eq!((status.verification.unwrap().replaced_states.len(), staged(&world, follower)), (1, 0));
    finish(&mut world);
}

#[test]
fn s34_fragments_are_dropped_at_the_commands_deadline() {
    let (mut world, leader) = before_large_command(profile());
    let (token, _) = world.propose(leader, Some(10 * MILLI)).unwrap();
    run_until_staged(&mut world, leader, 1);
    let error = world.outcome(token).unwrap_err();
    assert_eq!((error.code, error.committed), (ErrorCode::Timeout, Committed::No), "{error}");
    world.run_for(SECOND);
    assert_eq!([1, 2, 3].map(|id| staged(&world, id)), [0; 3]);
    finish(&mut world);
}

#[test]
fn s34_a_repair_waits_for_the_last_fragment() {
    let (mut world, leader) = before_large_command(profile());
    let (token, _) = world.propose(leader, Some(10 * SECOND)).unwrap();
    run_until_staged(&mut world, leader, 1);
    let repair = world.ask_repair(leader, leader).unwrap();
    let index = applied_index(world.outcome(token));
    world.outcome(repair).unwrap();
    assert!(world.hosts[&leader].life.as_ref().unwrap().core.cluster().repair_index() > index);
    finish(&mut world);
}
