//! Scenarios for disks that run short (S38, disk space). In every run, a node that stops is a violation.

use raftify_core::types::disk::DiskState;
use raftify_core::types::prepare::PrepareMode;
use raftify_core::types::request::Request;
use raftify_core::{Committed, Core, Error, ErrorCode, PREPARE_FORMAT};

use crate::sim::client_state::Op;
use crate::sim::profile::{Profile, RESERVE_BYTES};
use crate::sim::run::finish;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

/// Leaves room for commands that free space, but not for others.
const SHORT_BYTES: u64 = RESERVE_BYTES * 7 / 8;

fn profile(prepare: PrepareMode) -> Profile {
    let mut profile = Profile { padding: 3000, ..Profile::quiet(3) };
    profile.use_small_disks(2 << 20);
    profile.config.snapshot_entries = 100_000;
    if prepare != PrepareMode::Never {
        (profile.config.prepare, profile.config.format, profile.formats) = (prepare, PREPARE_FORMAT, PREPARE_FORMAT);
    }
    profile
}

fn cluster(prepare: PrepareMode) -> (World, u64) {
    let mut world = World::scripted(1, profile(prepare));
    let leader = world.settle();
    world.done(leader, 3);
    (world, leader)
}

fn core(world: &World, id: u64) -> &Core {
    &world.hosts[&id].life.as_ref().unwrap().core
}

/// Lets another process take all but `left` bytes. The node does not know that yet.
fn fill(world: &mut World, id: u64, left: u64) {
    let now = world.now;
    world.hosts.get_mut(&id).unwrap().disk.fill(now, left, u64::MAX);
}

fn write(world: &mut World, id: u64) -> Result<(), Error> {
    let (token, _) = world.propose_in_own_session(id, Some(10 * SECOND)).unwrap();
    world
        .outcome(token)
        .map(drop)
        .or_else(|error| if error.code == ErrorCode::ApplyFailed { Ok(()) } else { Err(error) })
}

fn count(world: &World, what: &str) -> u64 {
    world.summary().counts.get(what).copied().unwrap_or(0)
}

#[test]
fn s38_a_log_that_would_fill_the_disk_is_compacted_before_any_write_fails() {
    for prepare in [PrepareMode::Never, PrepareMode::Quota] {
        let (mut world, leader) = cluster(prepare);
        // Twice the size of the disk. By the settings, no snapshot is due and the whole log is kept.
        for _ in 0..50 {
            world.done(leader, 60);
        }
        assert!([1, 2, 3].iter().all(|id| core(&world, *id).first_index() > 1000));
        assert_eq!(count(&world, "writes without room"), 0);
        finish(&mut world);
    }
}

#[test]
fn s38_a_short_majority_rejects_writes_and_is_named() {
    let (mut world, leader) = cluster(PrepareMode::Never);
    let others = world.others(leader);
    others.iter().for_each(|id| fill(&mut world, *id, SHORT_BYTES));
    world.run_for(3 * SECOND);
    for id in [leader, others[0]] {
        let error = write(&mut world, id).unwrap_err();
        assert_eq!((error.code, error.committed), (ErrorCode::QuotaExceeded, Committed::No), "{error}");
        assert!(error.message.contains(&format!("nodes {} and {} are short", others[0], others[1])), "{error}");
    }
    let backup = world.ask(others[0], Op::Other, Request::Snapshot, Some(SECOND)).unwrap();
    world.outcome(backup).unwrap();
    assert_eq!(core(&world, others[0]).disk.state(), DiskState::Short);
    fill(&mut world, others[1], u64::MAX);
    world.run_for(SECOND);
    write(&mut world, leader).unwrap();
    world.calm();
    finish(&mut world);
}

/// The state machine takes every command of a scenario for one that frees space.
#[test]
fn s38_commands_that_free_space_use_half_of_the_reserve() {
    for prepare in [PrepareMode::Quota, PrepareMode::Always] {
        let (mut world, leader) = cluster(prepare);
        (1..=3).for_each(|id| fill(&mut world, id, SHORT_BYTES));
        world.run_for(3 * SECOND);
        // Early snapshots give the space back, so this is more than the reserve.
        (0..200).for_each(|_| write(&mut world, leader).unwrap());
        (1..=3).for_each(|id| fill(&mut world, id, RESERVE_BYTES / 8));
        world.run_for(3 * SECOND);
        let error = write(&mut world, leader).unwrap_err();
        assert!(error.message.contains("nodes 1, 2 and 3 are short of disk space; enlarge"), "{error}");
        // A new leader can still commit its first entry, which reads need.
        world.crash(leader, false, SECOND);
        let next = world.settle_among(&world.others(leader));
        let read = world.read(next, Some(5 * SECOND)).unwrap();
        world.outcome(read).unwrap();
        world.calm();
        finish(&mut world);
    }
}

#[test]
fn s38_a_short_leader_hands_over() {
    let (mut world, leader) = cluster(PrepareMode::Never);
    fill(&mut world, leader, SHORT_BYTES);
    world.run_for(4 * SECOND);
    assert_ne!(world.settle(), leader);
    write(&mut world, leader).unwrap();
    world.calm();
    finish(&mut world);
}

#[test]
fn s38_a_follower_without_room_pauses_and_catches_up() {
    // With no room at all, the first write is refused before the node has measured its disk.
    for left in [RESERVE_BYTES / 4, 0] {
        let (mut world, leader) = cluster(PrepareMode::Never);
        let (follower, term) = (world.others(leader)[0], world.term(leader));
        fill(&mut world, follower, left);
        world.run_for(if left == 0 { 0 } else { SECOND });
        for _ in 0..50 {
            world.done(leader, 40);
            world.run_for(50 * MILLI);
        }
        let status = core(&world, follower).status();
        assert!(status.error.is_some_and(|error| error.contains("is paused")));
        assert_eq!(count(&world, "writes without room") > 0, left == 0);
        assert!(core(&world, leader).first_index() > status.last_index + 1, "the leader keeps no log for it");
        let error = write(&mut world, follower).unwrap_err();
        assert_eq!((error.code, error.committed), (ErrorCode::DiskFull, Committed::No));
        let sent = count(&world, "snapshots offered") + count(&world, "appends to paused nodes");
        world.run_for(5 * SECOND);
        assert_eq!(count(&world, "snapshots offered") + count(&world, "appends to paused nodes"), sent);
        fill(&mut world, follower, u64::MAX);
        assert!(
            world.run_until_so(2 * SECOND, |world| core(world, follower).applied() == core(world, leader).applied())
        );
        assert_eq!((world.term(leader), core(&world, follower).status().error), (term, None));
        finish(&mut world);
    }
}

/// Also returns the follower whose snapshots have failed.
fn cluster_after_failed_snapshots(failures: usize) -> (World, u64, u64) {
    let (mut world, leader) = cluster(PrepareMode::Never);
    let follower = world.others(leader)[0];
    world.profile.snapshot_fails = 1.0;
    for _ in 0..failures {
        let asked = world.ask(follower, Op::Other, Request::Snapshot, Some(SECOND)).unwrap();
        assert_eq!(world.outcome(asked).unwrap_err().code, ErrorCode::SnapshotFailed);
    }
    world.profile.snapshot_fails = 0.0;
    (world, leader, follower)
}

#[test]
fn s38_a_follower_keeps_the_room_for_a_snapshot_that_it_will_retry() {
    let (mut world, leader, follower) = cluster_after_failed_snapshots(5);
    // Twice the size of the disk, within the backoff.
    for _ in 0..50 {
        world.done(leader, 60);
        // For all that the node knows, its snapshot may be as large as its log.
        let usage = world.hosts[&follower].disk.usage(world.now).unwrap();
        assert!(usage.free > usage.log, "{usage:?}");
    }
    assert!(world.run_until_so(30 * SECOND, |world| core(world, follower).applied() == core(world, leader).applied()));
    world.run_for(3 * SECOND);
    assert_eq!(core(&world, follower).status().error, None);
    finish(&mut world);
}

#[test]
fn s38_a_snapshot_that_has_failed_once_is_retried_before_the_disk_fills() {
    let (mut world, leader, follower) = cluster_after_failed_snapshots(1);
    for _ in 0..50 {
        world.done(leader, 60);
        world.run_for(100 * MILLI);
        assert_eq!(core(&world, follower).status().error, None);
    }
    finish(&mut world);
}
