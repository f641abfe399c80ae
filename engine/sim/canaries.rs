//! Rollouts of harmful and harmless releases (S48, canary). `sim/releases.rs` checks each step of an invalid node.

use std::time::Duration;

use raftify_core::types::request::{AdminCommand, Request};
use raftify_core::types::status::Status;
use raftify_core::{ErrorCode, Rng};

use crate::sim::act::Act;
use crate::sim::client_state::Op;
use crate::sim::draws::pick;
use crate::sim::machine::Lie;
use crate::sim::profile::Profile;
use crate::sim::releases::HARMFUL;
use crate::sim::run::finish;
use crate::sim::script::SOON;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

const OLD: u64 = 1;
const HARMLESS: u64 = 2;

fn profile(nodes: u64) -> Profile {
    let mut profile = Profile { digests: true, ..Profile::quiet(nodes) };
    (profile.config.code_id, profile.config.canary) = (OLD, true);
    profile
}

pub fn started(seed: u64, profile: Profile) -> World {
    let mut world = World::scripted(seed, profile);
    write(&mut world);
    world
}

pub fn status(world: &World, id: u64) -> Status {
    world.hosts[&id].life.as_ref().unwrap().core.status()
}

fn held_back(world: &World) -> Vec<u64> {
    world.alive().into_iter().filter(|id| world.is_invalid(*id)).collect()
}

pub fn tainted(world: &World) -> Vec<u64> {
    world.alive().into_iter().filter(|id| world.hosts[id].life.as_ref().unwrap().machine.taint != 0).collect()
}

pub fn has_alarm(world: &World) -> bool {
    let cores = world.hosts.values().filter_map(|host| Some(&host.life.as_ref()?.core));
    cores.filter_map(|core| core.cluster().checks.as_ref()).any(|checks| !checks.differences.is_empty())
}

pub fn request(world: &mut World, id: u64, request: Request) -> Result<(), raftify_core::Error> {
    let op = if matches!(request, Request::Admin(_)) { Op::Version } else { Op::Other };
    let token = world.ask(id, op, request, Some(10 * SECOND)).unwrap();
    world.outcome(token).map(drop)
}

fn restart(world: &mut World, id: u64, release: u64) {
    world.hosts.get_mut(&id).unwrap().release = release;
    world.kill(id, false);
    world.start(id);
}

/// Restarts a node with nothing to replay.
fn deploy(world: &mut World, id: u64, release: u64) {
    assert_eq!(request(world, id, Request::Snapshot).is_err(), world.is_invalid(id));
    restart(world, id, release);
    world.run_for(SECOND);
}

/// Commits some commands, and leaves time to compare the states.
pub fn write(world: &mut World) {
    let leader = world.settle();
    world.done(leader, 3);
    world.run_for(2 * SECOND);
}

fn with_canary(profile: Profile) -> World {
    let mut world = started(1, profile);
    deploy(&mut world, 1, HARMFUL);
    write(&mut world);
    assert_eq!(held_back(&world), [1], "{}", world.describe());
    world
}

fn becomes_right(world: &mut World) -> bool {
    world.run_until_so(SOON, |w| {
        let all_serve = held_back(w).is_empty() && w.outvoted().is_empty();
        w.settled().is_some() && all_serve && tainted(w).is_empty() && !has_alarm(w)
    })
}

fn assert_heals(world: &mut World) {
    assert!(becomes_right(world), "{:?} are tainted{}", tainted(world), world.describe());
    finish(world);
}

#[test]
fn s48_a_leading_canary_gives_way_and_keeps_voting_until_a_rollback_heals_it() {
    let mut world = started(1, profile(3));
    deploy(&mut world, 1, HARMFUL);
    world.perform(Act::Transfer { node: 1, to: Some(1), timeout: None });
    assert!(world.run_until_so(SOON, |w| w.leader() == Some(1)));
    write(&mut world);
    assert_ne!(world.settle(), 1);

    deploy(&mut world, 1, HARMFUL);
    let read = world.read(1, Some(SECOND)).unwrap();
    assert_eq!(world.outcome(read).unwrap_err().code, ErrorCode::NotLeader);
    world.kill(3, true);
    assert!(world.run_until_so(SOON, |w| w.leader() == Some(2)));
    world.done(2, 3);
    world.start(3);

    deploy(&mut world, 1, OLD);
    assert_eq!(status(&world, 1).verification.unwrap().replaced_states.len(), 1);
    assert_heals(&mut world);
}

#[test]
fn s48_a_wrong_snapshot_is_replaced_even_if_the_rollback_came_before_the_comparison() {
    let mut world = started(1, profile(3));
    world.verify_interval = Duration::ZERO;
    (1..=3).for_each(|id| deploy(&mut world, id, if id == 1 { HARMFUL } else { OLD }));
    write(&mut world);
    deploy(&mut world, 1, OLD);
    assert!(tainted(&world) == [1] && !has_alarm(&world));

    world.verify_interval = Duration::from_secs(3600);
    (1..=3).for_each(|id| deploy(&mut world, id, OLD));
    assert!(becomes_right(&mut world), "{}", world.describe());
    let log = &world.hosts[&1].disk.synced;
    assert_eq!(log.identity.releases.healed_index, status(&world, 1).snapshot_index);
}

/// Node 1 runs these releases while nothing is compared.
fn after_uncompared(releases: &[u64]) -> World {
    let mut world = started(1, profile(3));
    world.verify_interval = Duration::ZERO;
    (1..=3).for_each(|id| deploy(&mut world, id, OLD));
    for release in releases {
        deploy(&mut world, 1, *release);
        write(&mut world);
    }
    assert!(tainted(&world) == [1] && !has_alarm(&world));
    world
}

pub fn verify(world: &mut World) {
    request(world, 2, Request::Admin(AdminCommand::Verify)).unwrap();
    world.run_for(3 * SECOND);
}

/// Whether the node is held back, and names no other possible cause than its running release.
fn blames_only_its_release(world: &World, id: u64) -> bool {
    let status = status(world, id);
    !status.canary.unwrap().healing && !status.error.unwrap().contains("The cause may instead be")
}

#[test]
fn s48_a_node_stays_held_back_if_either_of_two_releases_may_be_the_cause() {
    for releases in [&[HARMFUL, HARMLESS][..], &[HARMFUL, OLD, HARMLESS], &[HARMLESS, HARMFUL]] {
        let mut world = after_uncompared(releases);
        verify(&mut world);
        deploy(&mut world, 1, *releases.last().unwrap());
        assert!(!status(&world, 1).canary.unwrap().healing);
        assert!(!blames_only_its_release(&world, 1));
    }
}

#[test]
fn s48_a_corrected_release_heals_a_difference_that_was_found_before_it_started() {
    let mut world = with_canary(profile(3));
    write(&mut world);
    world.kill(1, true);
    let mark = world.hosts.get_mut(&1).unwrap().disk.synced.identity.releases.invalid.take();
    assert!(mark.is_some(), "the crash loses this mark");

    world.hosts.get_mut(&1).unwrap().release = HARMLESS;
    world.start(1);
    world.run_for(2 * SECOND);
    assert_eq!(status(&world, 1).verification.unwrap().replaced_states.len(), 1);
    assert_heals(&mut world);
}

#[test]
fn s48_one_equal_comparison_clears_the_earlier_releases() {
    let mut world = started(1, profile(3));
    deploy(&mut world, 1, HARMLESS);
    deploy(&mut world, 1, HARMFUL);
    verify(&mut world);
    write(&mut world);
    assert!(blames_only_its_release(&world, 1));
}

#[test]
fn s48_a_canary_whose_command_raises_is_held_back_instead_of_stopped() {
    for leader in [1, 2] {
        let mut world = started(1, profile(3));
        deploy(&mut world, 1, HARMLESS);
        world.perform(Act::Transfer { node: leader, to: Some(leader), timeout: None });
        assert!(world.run_until_so(SOON, |w| w.leader() == Some(leader)));
        world.hosts.get_mut(&1).unwrap().lie = Some(Lie { from: 0, raises: true, told: None });
        world.done(2, 1);
        world.run_for(2 * SECOND);
        assert_eq!((held_back(&world), world.alive()), (vec![1], vec![1, 2, 3]));

        world.hosts.get_mut(&1).unwrap().lie = None;
        deploy(&mut world, 1, OLD);
        assert_heals(&mut world);
    }
}

#[test]
fn s48_healing_survives_a_power_loss_at_any_step() {
    for step in 0..30 {
        let mut world = with_canary(Profile { durable_machine: step % 2 == 0, ..profile(3) });
        restart(&mut world, 1, OLD);
        world.run_for(step * 4 * MILLI);
        world.crash(1, true, MILLI);
        assert_heals(&mut world);
    }
}

#[test]
fn s48_a_state_is_not_replaced_while_its_backup_fails() {
    let mut world = with_canary(profile(3));
    request(&mut world, 2, Request::Snapshot).unwrap();
    world.profile.snapshot_fails = 1.0;
    deploy(&mut world, 1, OLD);
    assert!(status(&world, 1).error.unwrap().contains("cannot be saved as a backup"));
    world.profile.snapshot_fails = 0.0;
    assert_heals(&mut world);
}

#[test]
fn s48_a_rollout_that_goes_on_holds_back_only_a_minority() {
    for (nodes, expected) in [(2, &[][..]), (3, &[1]), (4, &[1]), (5, &[1, 2])] {
        let mut world = started(1, profile(nodes));
        for id in 1..=nodes {
            deploy(&mut world, id, HARMFUL);
            write(&mut world);
        }
        assert!(has_alarm(&world));
        assert_eq!(held_back(&world), expected, "{nodes} nodes");
    }
}

#[test]
fn s48_the_last_old_node_heals_the_canary_and_then_the_next_upgraded_node() {
    let mut world = with_canary(profile(3));
    deploy(&mut world, 2, HARMFUL);
    write(&mut world);
    deploy(&mut world, 2, OLD);
    deploy(&mut world, 1, OLD);
    assert_heals(&mut world);
}

#[test]
fn s48_the_old_minority_and_a_rolled_back_node_are_outvoted_and_no_canaries() {
    for deploys in [&[(1, HARMFUL), (2, HARMFUL)][..], &[(1, HARMFUL), (2, HARMFUL), (3, HARMFUL), (3, OLD)]] {
        let mut world = started(1, profile(3));
        deploys.iter().for_each(|(id, release)| deploy(&mut world, *id, *release));
        write(&mut world);
        assert_eq!((held_back(&world), world.outvoted()), (vec![], vec![3]));
    }
}

#[test]
fn s48_a_node_that_differed_before_its_upgrade_is_no_canary() {
    let mut world = started(1, profile(3));
    world.perform(Act::Corrupt { node: 1 });
    write(&mut world);
    for _ in 0..2 {
        deploy(&mut world, 1, HARMLESS);
        write(&mut world);
        assert_eq!((held_back(&world), world.outvoted()), (vec![], vec![1]));
    }
}

#[test]
fn s48_a_new_member_is_a_canary_unless_its_release_is_the_older_one() {
    for (members, joiner, expected) in [(OLD, HARMFUL, &[4][..]), (HARMFUL, OLD, &[])] {
        let mut world = started(1, profile(3));
        (1..=3).for_each(|id| deploy(&mut world, id, members));
        world.profile.config.code_id = joiner;
        world.grow(1, "host:4");
        write(&mut world);
        assert!(has_alarm(&world));
        assert_eq!(held_back(&world), expected);
    }
}

#[test]
fn s48_a_repair_from_either_side_ends_the_holding_back() {
    for (source, expected) in [(2, &[][..]), (1, &[1, 2, 3])] {
        let mut world = with_canary(profile(3));
        world.ask_repair(2, source).unwrap();
        assert!(world.run_until_so(SOON, |w| !has_alarm(w) && held_back(w).is_empty()), "{}", world.describe());
        assert_eq!(tainted(&world), expected);
        write(&mut world);
        assert_eq!(held_back(&world), [1], "its release is still harmful");
    }
}

#[test]
fn s48_a_majority_that_cannot_send_a_snapshot_on_request_heals_a_canary_by_a_repair() {
    let mut without_ids = profile(3);
    without_ids.config.code_id = 0;
    let mut world = with_canary(without_ids);
    let says = |world: &World, text| status(world, 1).error.unwrap().contains(text);
    assert!(says(&world, "--from 2` before it gets traffic"));
    deploy(&mut world, 1, OLD);
    assert!(!says(&world, "raftify_cli repair"), "a member may yet connect");
    assert!(world.run_until_so(SOON, |w| says(w, "raftify_cli repair")));
    world.ask_repair(2, 2).unwrap();
    assert_heals(&mut world);
}

#[test]
fn s48_prompt_comparisons_end_although_the_releases_stay_mixed() {
    let tick = 100 * MILLI;
    let mut slow = Profile { tick, ..profile(3) };
    slow.config.tick_interval = Duration::from_micros(tick);
    let mut world = World::scripted(1, slow);
    world.verify_interval = Duration::from_secs(3600);
    let is_compared = |world: &mut World| {
        let before = world.oracle.taints.len();
        write(world);
        world.oracle.taints.len() > before
    };
    assert!(!is_compared(&mut world));
    deploy(&mut world, 1, HARMLESS);
    assert!(is_compared(&mut world));
    world.run_for(610 * SECOND);
    assert!(!is_compared(&mut world));
}

#[test]
fn s22_no_version_is_activated_during_an_alarm_unless_it_is_forced() {
    let mut automatic = Profile { versions: 2, ..profile(3) };
    automatic.config.activate_versions = true;
    let mut world = started(1, automatic);
    world.perform(Act::Corrupt { node: 1 });
    write(&mut world);
    request(&mut world, 1, Request::Snapshot).unwrap();
    (1..=3).for_each(|id| world.deploy(id, vec![1, 2], MILLI));
    world.run_for(2 * SECOND);
    write(&mut world);

    let follower = world.others(world.leader().unwrap()).into_iter().find(|id| *id != 1).unwrap();
    let error = request(&mut world, follower, Request::Admin(AdminCommand::SetVersion(2))).unwrap_err();
    assert!(error.message.contains("states differ in taint"), "{error}");
    assert_eq!(status(&world, follower).versions.unwrap().in_force, 1);
    request(&mut world, follower, Request::Admin(AdminCommand::ForceVersion(2))).unwrap();
    assert_eq!(status(&world, follower).versions.unwrap().in_force, 2);
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Rollout {
    /// No node is ever held back.
    Harmless,
    /// Only a minority is upgraded. The others stay right, only the harmful release is blamed, and a rollback heals.
    Careful,
    /// Any node runs any release, amid repairs, short logs and full disks. A repair ends it.
    Reckless,
}

fn roll_out(seed: u64) {
    let rng = &mut Rng::new(seed);
    let rollout = pick(rng, &[Rollout::Harmless, Rollout::Careful, Rollout::Careful, Rollout::Reckless]);
    let (voters, learners) = (rng.range(3, 6), rng.range(0, 2));
    let mut profile = Profile { learners, durable_machine: rng.chance(0.3), ..profile(voters + learners) };
    profile.config.snapshot_entries = pick(rng, &[0, 10, 50]);
    profile.config.trailing_entries = if rollout == Rollout::Careful { 1 << 20 } else { 5 };
    profile.disk_size = (rollout == Rollout::Reckless).then_some(1 << 30);
    let mut world = started(seed, profile);
    (world.profile.snapshot_fails, world.profile.loss) = (pick(rng, &[0.0, 0.2]), pick(rng, &[0.0, 0.02]));

    let all = world.alive();
    let is_upgraded = |id: &u64| rollout != Rollout::Careful || *id <= (voters - 1) / 2 || *id > voters;
    let upgraded: Vec<u64> = all.iter().copied().filter(is_upgraded).collect();
    let releases = match rollout {
        Rollout::Harmless => &[OLD, HARMLESS, HARMLESS + 1][..],
        Rollout::Careful => &[OLD, HARMLESS, HARMFUL, HARMFUL],
        Rollout::Reckless => &[OLD, HARMLESS, HARMFUL, HARMFUL + 1],
    };
    for _ in 0..60 {
        let (node, down, timeout) = (pick(rng, &all), rng.range(0, 300 * MILLI), Some(SECOND));
        match rng.range(0, 14) {
            0 | 1 => restart(&mut world, pick(rng, &upgraded), pick(rng, releases)),
            2 => world.perform(Act::Crash { node, power: rng.chance(0.5), down }),
            3 => world.perform(Act::Stop { node, after: 0, down }),
            4 => world.perform(Act::Pause { node, long: down }),
            5 => world.perform(Act::Snapshot { node, timeout }),
            6 => world.perform(Act::Transfer { node, to: Some(pick(rng, &upgraded)), timeout }),
            7 if rollout == Rollout::Reckless => world.perform(Act::Repair { node, source: pick(rng, &all) }),
            8 if rollout == Rollout::Reckless => {
                world.hosts.get_mut(&node).unwrap().disk.ballast = (1 << 30, world.now + down);
            }
            _ => drop(world.propose(node, timeout)),
        }
        world.run_for(rng.range(0, 200 * MILLI));
        let harmed = [held_back(&world), world.outvoted(), tainted(&world)].concat();
        assert!(harmed.iter().all(|id| rollout != Rollout::Harmless && is_upgraded(id)), "{harmed:?} are harmed");
        for id in held_back(&world).into_iter().filter(|_| rollout == Rollout::Careful) {
            let is_blamed = blames_only_its_release(&world, id);
            assert!(!is_blamed || world.hosts[&id].release == HARMFUL, "node {id} blames a harmless release");
        }
    }

    world.calm();
    upgraded.iter().for_each(|id| restart(&mut world, *id, OLD));
    if rollout != Rollout::Reckless {
        if becomes_right(&mut world) {
            return finish(&mut world);
        }
        // A node that was upgraded while an alarm listed it outside a majority needs a repair.
        let was_disputed = |id: &u64| world.hosts[id].disk.synced.identity.releases.has_unrelated_difference;
        let left = [tainted(&world), world.outvoted()].concat();
        assert!(!left.is_empty() && left.iter().all(was_disputed), "{left:?} are tainted{}", world.describe());
    }
    let is_repaired = (0..5).any(|_| {
        let leader = world.settle();
        world.ask_repair(leader, leader);
        world.run_for(5 * SECOND);
        held_back(&world).is_empty() && world.outvoted().is_empty() && !has_alarm(&world)
    });
    assert!(is_repaired, "{}", world.describe());
    finish(&mut world);
}

#[test]
fn s48_random_rollouts_end_as_their_model_predicts() {
    let count = crate::number("RAFTIFY_SIM_SEEDS").map_or(20, |seeds| (seeds as u64).div_ceil(10));
    for seed in (crate::base()..).take(count as usize) {
        assert!(std::panic::catch_unwind(|| roll_out(seed)).is_ok(), "seed {seed}");
    }
}
