//! Moved nodes whose `peers` list no other member, and which no member dials (S55, listed peers).

use std::collections::BTreeMap;

use raftify_core::types::status::Role;

use crate::sim::act::Alter;
use crate::sim::confirming::CONFIRMATION_DELAY;
use crate::sim::profile::Profile;
use crate::sim::run::finish;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

fn started(seed: u64, nodes: u64) -> World {
    let mut world = World::scripted(seed, Profile::quiet(nodes));
    let leader = world.settle();
    world.done(leader, 5);
    world.run_for(SECOND);
    world
}

/// Restarts these nodes at new addresses, without `peers`. Nothing answers at the old addresses.
fn move_unlisted(world: &mut World, ids: &[u64]) {
    for id in ids {
        world.hosts.get_mut(id).unwrap().given.clear();
        world.relocate(*id, format!("moved:{id}"));
    }
    world.run_for(CONFIRMATION_DELAY / 2);
    assert!(ids.iter().all(|id| world.asks_for_confirmation(*id)), "{}", world.describe());
}

#[test]
fn s55_a_moved_majority_is_confirmed_without_a_leader() {
    for seed in 0..4 {
        let mut world = started(seed, 3);
        move_unlisted(&mut world, &[1, 2]);
        world.run_for(CONFIRMATION_DELAY);
        world.done(3, 1);

        // The two do not know each other's address, so one of them may not reach the leader.
        for id in [1, 2] {
            world.change(3, &[Alter::Address { id, addr: format!("moved:{id}") }]);
        }
        finish(&mut world);
    }
}

#[test]
fn s55_a_moved_node_that_was_removed_learns_that_after_its_confirmation() {
    let mut world = started(1, 3);
    world.kill(3, false);
    let leader = world.settle_among(&[1, 2]);
    world.change(leader, &[Alter::Remove(3)]);
    move_unlisted(&mut world, &[3]);

    world.run_to("the removal", |w| w.hosts[&3].life.as_ref().is_some_and(|l| l.core.status().role == Role::Removed));
    finish(&mut world);
}

#[test]
fn s55_nodes_that_have_moved_together_recover_once_they_list_each_other_also_after_a_confirmation() {
    for (moved, is_confirmed) in [(2, false), (2, true), (3, false), (3, true)] {
        let moved: Vec<u64> = (1..=moved).collect();
        let mut world = started(1, 3);
        move_unlisted(&mut world, &moved);
        let notice = world.hosts[&1].life.as_ref().unwrap().core.peers_notice().unwrap();
        assert!(
            notice.contains("If other members have moved too, list all current addresses in its peers"),
            "{notice}"
        );
        if is_confirmed {
            world.run_for(10 * SECOND);
        }

        let peers: BTreeMap<u64, String> = world.hosts.iter().map(|(id, host)| (*id, host.addr.clone())).collect();
        for id in moved {
            world.hosts.get_mut(&id).unwrap().given = peers.clone();
            world.crash(id, false, 20 * MILLI);
        }
        finish(&mut world);
    }
}
