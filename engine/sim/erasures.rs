//! Erasures among faults and retries (S58, erasure). The oracle checks that no command is lost or applied twice, and
//! `sim/writing.rs` what a node has compacted when it purges its files.

use raftify_core::Rng;
use raftify_core::types::erasure::{ErasureOptions, ErasureStatus};
use raftify_core::types::request::{AdminCommand, Request};

use crate::canaries::{request, started, status};
use crate::sim::client_state::Op;
use crate::sim::draws::{Draws, pick};
use crate::sim::profile::Profile;
use crate::sim::run::{drawing, finish};
use crate::sim::script::SOON;
use crate::sim::units::SECOND;
use crate::sim::world::World;

fn erase(skips_archiver: bool) -> Request {
    Request::Admin(AdminCommand::Erase(ErasureOptions { skips_archiver, deletes_saved_states: false }))
}

fn erasure(world: &World, id: u64) -> ErasureStatus {
    status(world, id).erasure.unwrap_or_default()
}

fn wait_for_only(world: &mut World, id: u64, waiting_for: &[u64]) {
    let is_reached = world.run_until_so(SOON, |world| erasure(world, id).waiting_for == waiting_for);
    assert!(is_reached, "{:?}{}", erasure(world, id), world.describe());
}

fn set_archiver(world: &mut World, id: u64, index: Option<u64>) {
    world.hosts.get_mut(&id).unwrap().life.as_mut().unwrap().core.archived_index = index;
}

#[test]
fn s58_an_absent_member_is_named_and_erases_when_it_returns() {
    let mut world = started(1, Profile::quiet(3));
    let leader = world.settle();
    let absent = world.others(leader)[0];
    world.kill(absent, true);

    request(&mut world, leader, erase(false)).unwrap();
    wait_for_only(&mut world, leader, &[absent]);
    assert!(world.run_until_so(SOON, |world| erasure(world, leader).absent == [absent]));

    world.start(absent);
    wait_for_only(&mut world, leader, &[]);
    assert!(world.hosts[&absent].disk.synced.first_index > erasure(&world, leader).index);

    world.run_for(SECOND);
    world.kill(absent, true);
    world.start(absent);
    world.run_for(SECOND);
    assert_eq!(world.summary().counts["erasures finished"], 3, "a restart does not repeat it");
    finish(&mut world);
}

#[test]
fn s58_every_member_waits_for_an_archiver_unless_it_is_skipped() {
    for is_skipped in [false, true] {
        let mut world = started(1, Profile::quiet(3));
        set_archiver(&mut world, 2, Some(3));
        world.run_for(SECOND);
        set_archiver(&mut world, 2, None);

        request(&mut world, 1, erase(false)).unwrap();
        world.run_for(5 * SECOND);
        let waiting = erasure(&world, 1);
        assert_eq!(waiting.waiting_for, [1, 2, 3]);
        assert_eq!(waiting.obstacles.values().filter(|text| text.contains("archiver")).count(), 3);

        match is_skipped {
            true => request(&mut world, 1, erase(true)).unwrap(),
            false => set_archiver(&mut world, 3, Some(u64::MAX)),
        }
        wait_for_only(&mut world, 1, &[]);
        finish(&mut world);
    }
}

/// A node that applies no entries cannot take a snapshot. A calm world has no other obstacle for long.
fn is_held_back(found: &ErasureStatus, id: &u64) -> bool {
    found.obstacles.get(id).is_some_and(|text| !text.contains("injected") && !text.contains("snapshot:"))
}

/// Returns how often a node has finished an erasure.
fn run_with_erasures(seed: u64) -> u64 {
    let mut draws = Draws::new(seed);
    let profile = Profile::drawn(&mut draws);
    let mut world = drawing(seed, profile, draws, false);
    let (rng, end) = (&mut Rng::new(seed), world.now + world.profile.turmoil);
    while world.now < end {
        world.run_until(end.min(world.now + rng.range(1, SECOND)));
        let alive = world.alive();
        if !alive.is_empty() {
            world.ask(pick(rng, &alive), Op::Other, erase(false), Some(2 * SECOND));
        }
    }

    world.calm();
    let limit = 60 * SECOND + world.backlog() * SECOND / 100;
    world.run_until_so(limit, |world| world.settled().is_some());
    world.finish_repairs(limit);
    let has_ended = |world: &mut World| {
        let Some(members) = world.settled() else { return false };
        let mut statuses = members.iter().map(|id| (id, erasure(world, *id)));
        statuses.all(|(id, found)| !found.waiting_for.contains(id) || is_held_back(&found, id))
    };
    assert!(world.run_until_so(limit, has_ended), "VIOLATION: liveness: an erasure does not end{}", world.describe());
    finish(&mut world);
    world.summary().counts.get("erasures finished").copied().unwrap_or(0)
}

#[test]
fn s58_erasures_end_and_keep_every_promise_in_random_runs() {
    let count = crate::number("RAFTIFY_SIM_SEEDS").map_or(20, |seeds| (seeds as u64).div_ceil(10));
    let run = |seed| std::panic::catch_unwind(|| run_with_erasures(seed)).unwrap_or_else(|_| panic!("seed {seed}"));
    let finished: u64 = (crate::base()..).take(count as usize).map(run).sum();
    assert!(finished > 0);
}
