//! Scenarios for leadership transfers in which the leader chooses its successor.

use raftify_core::types::request::{Reply, Request};

use crate::sim::client_state::Op;
use crate::sim::profile::Profile;
use crate::sim::run::finish;
use crate::sim::units::SECOND;
use crate::sim::world::World;

fn transfer(world: &mut World, leader: u64) -> u64 {
    let token = world.ask(leader, Op::Transfer, Request::TransferLeader(None), Some(SECOND)).unwrap();
    match world.outcome(token) {
        Ok(Reply::Leader(successor)) => successor,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_leader_finds_a_successor_at_any_moment_between_two_quorum_checks() {
    let profile = Profile::quiet(3);
    for half_ticks in 0..6 * profile.config.election_tick {
        let mut world = World::scripted(1, profile.clone());
        let leader = world.settle();
        world.done(leader, 1);
        world.run_for(half_ticks * profile.tick / 2);
        assert_ne!(transfer(&mut world, leader), leader);
    }
}

#[test]
fn a_voter_that_has_just_died_is_not_chosen() {
    let mut world = World::scripted(1, Profile { resets: 1.0, ..Profile::quiet(5) });
    let leader = world.settle();
    world.done(leader, 1);
    world.run_for(SECOND);
    // With equal logs, the highest id would be chosen.
    let dead = *world.others(leader).last().unwrap();
    world.crash(dead, false, SECOND);
    world.run_for(world.profile.tick / 2);
    assert_ne!(transfer(&mut world, leader), dead);
    finish(&mut world);
}
