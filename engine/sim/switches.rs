//! Scenarios for the switch to a version that needs the same bytes on every node (S35, switch). The oracle checks that
//! all nodes apply later commands to the same bytes.

use raftify_core::ClusterState;
use raftify_core::ErrorCode;
use raftify_core::types::request::Request;

use crate::sim::act::Act;
use crate::sim::client_state::Op;
use crate::sim::machine::SWITCH_VERSION;
use crate::sim::profile::Profile;
use crate::sim::run::finish;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

fn cluster(world: &World, id: u64) -> &ClusterState {
    world.hosts[&id].life.as_ref().unwrap().core.cluster()
}

fn has_switched(world: &World, id: u64) -> bool {
    cluster(world, id).copy_index.is_some_and(|index| index > 0)
}

/// Returns a cluster of the old version that has some commands.
fn old_cluster(durable_machine: bool) -> World {
    let mut profile = Profile { durable_machine, ..Profile::quiet(3) };
    profile.enable_switch();
    let mut world = World::scripted(1, profile);
    let leader = world.settle();
    world.done(leader, 10);
    world.run_for(SECOND);
    world
}

fn upgrade(world: &mut World, ids: &[u64], versions: &[u32]) {
    for id in ids {
        world.deploy(*id, versions.to_vec(), MILLI);
    }
    world.run_for(10 * MILLI);
}

/// Runs until some node has applied the entry that begins the switch. Returns the leader.
fn begin_switch(world: &mut World) -> u64 {
    upgrade(world, &[1, 2, 3], &[1, SWITCH_VERSION]);
    let has_begun = (0..100_000).any(|_| {
        world.run_for(MILLI / 2);
        (1..=3).any(|id| cluster(world, id).copy_index.is_some())
    });
    assert!(has_begun, "{}", world.describe());
    world.leader().unwrap()
}

#[test]
fn s35_the_switch_waits_for_every_member() {
    let mut world = old_cluster(true);
    upgrade(&mut world, &[1, 2], &[1, SWITCH_VERSION]);
    world.run_for(20 * SECOND);
    assert_eq!(cluster(&world, 1).machine_version().number, 1);
    upgrade(&mut world, &[3], &[1, SWITCH_VERSION]);
    assert!(world.run_until_so(30 * SECOND, |world| has_switched(world, 1)));
    finish(&mut world);
}

#[test]
fn s35_differing_states_prevent_the_switch_until_they_are_repaired() {
    let mut world = old_cluster(true);
    upgrade(&mut world, &[1, 2], &[1, SWITCH_VERSION]);
    world.deploy(3, vec![1, SWITCH_VERSION], SECOND);
    world.perform(Act::Corrupt { node: 2 });
    world.run_for(30 * SECOND);
    assert_eq!(cluster(&world, 1).machine_version().number, 1);
    let leader = world.settle();
    world.ask_repair(leader, 1).unwrap();
    assert!(world.run_until_so(60 * SECOND, |world| has_switched(world, 1)));
    finish(&mut world);
}

#[test]
fn s35_the_others_finish_the_switch_and_keep_every_command_whenever_the_leader_is_lost() {
    for (step, durable) in (0..16).map(|step| (step, step % 2 == 0)) {
        let mut world = old_cluster(durable);
        let leader = begin_switch(&mut world);
        let others = world.others(leader);
        let (token, _) = world.propose_in_own_session(others[0], Some(30 * SECOND)).unwrap();
        world.run_for(step * world.profile.tick / 3);
        world.kill(leader, true);
        if let Err(error) = world.outcome(token) {
            assert_eq!(error.code, ErrorCode::ApplyFailed, "step {step}: {error}");
        }
        world.settle_among(&others);
        world.done(others[1], 3);
        assert!(others.iter().all(|id| has_switched(&world, *id)), "step {step}");
        world.start(leader);
        finish(&mut world);
    }
}

#[test]
fn s35_the_log_keeps_no_command_from_before_the_switch_for_new_members() {
    let mut world = old_cluster(false);
    let leader = begin_switch(&mut world);
    assert!(world.run_until_so(30 * SECOND, |world| has_switched(world, leader)));
    let since = cluster(&world, leader).machine_version().since;
    assert!(world.hosts[&leader].disk.synced.first_index > since);
    finish(&mut world);
}

/// Its bytes differ from those that the commands since the switch were prepared on.
#[test]
fn s35_a_member_without_the_copy_cannot_be_the_source_of_a_repair() {
    let mut world = old_cluster(true);
    let leader = begin_switch(&mut world);
    let late = world.others(leader)[0];
    world.cut_off(late);
    world.done(leader, 3);
    let token = world.ask_repair(leader, late).unwrap();
    let error = world.outcome(token).unwrap_err();
    assert!(error.message.contains("has not yet received"), "{error}");
    world.calm();
    finish(&mut world);
}

/// This is how a backup is restored by a program that cannot apply the commands of the backup's version.
#[test]
fn s35_members_that_cannot_apply_the_old_version_switch_if_no_such_command_is_left() {
    let mut world = old_cluster(false);
    for id in 1..=3 {
        let token = world.ask(id, Op::Other, Request::Snapshot, Some(SECOND)).unwrap();
        world.outcome(token).unwrap();
    }
    upgrade(&mut world, &[1, 2, 3], &[SWITCH_VERSION]);
    let leader = world.settle();
    world.done(leader, 3);
    assert!(has_switched(&world, leader));
    finish(&mut world);
}
