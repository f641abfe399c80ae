//! Scenarios for S31 (fast failover). The election timeout is long, so an early election can only come from a refusal.

use std::time::Duration;

use raftify_core::{Committed, ErrorCode};

use crate::sim::act::Act;
use crate::sim::profile::Profile;
use crate::sim::run::finish;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

const TICK: u64 = 100 * MILLI;
const ELECTION_TIMEOUT: u64 = 30 * TICK;

fn profile(nodes: u64) -> Profile {
    let mut profile = Profile { tick: TICK, resets: 1.0, steady: true, ..Profile::quiet(nodes) };
    profile.config.tick_interval = Duration::from_micros(TICK);
    profile.config.election_tick = ELECTION_TIMEOUT / TICK;
    profile
}

/// Returns a cluster that has had a leader for an election timeout, and that leader.
fn running(seed: u64, profile: Profile) -> (World, u64) {
    let mut world = World::scripted(seed, profile);
    let leader = world.settle();
    world.done(leader, 3);
    world.run_for(ELECTION_TIMEOUT + seed * 1777);
    (world, leader)
}

#[test]
fn s31_a_dead_leader_is_replaced_within_a_tick_and_without_a_split_vote() {
    for (seed, nodes) in (0..120).zip([3, 4, 5, 7].into_iter().cycle()) {
        let (mut world, leader) = running(seed, profile(nodes));
        let term = world.term(leader);
        // The leader dies while it replicates, so the followers' logs differ.
        for _ in 0..seed % 7 {
            world.propose(leader, Some(SECOND));
            world.run_for(150);
        }
        world.crash(leader, false, 2 * ELECTION_TIMEOUT);
        world.run_for(TICK / 2);
        let successor = world.leader().unwrap_or_else(|| panic!("seed {seed}: no leader{}", world.describe()));
        assert_eq!(world.term(successor), term + 1, "seed {seed}");
        finish(&mut world);
    }
}

#[test]
fn s31_slow_disks_and_networks_still_elect_before_the_timeout() {
    for (seed, nodes) in (0..40).zip([3, 5].into_iter().cycle()) {
        let (mut world, leader) = running(seed, profile(nodes));
        (world.profile.sync, world.profile.delay) = ((60 * MILLI, 200 * MILLI), (20 * MILLI, 60 * MILLI));
        world.crash(leader, false, 2 * ELECTION_TIMEOUT);
        assert!(world.run_until_so(ELECTION_TIMEOUT / 2, |w| w.leader().is_some()), "seed {seed}{}", world.describe());
        world.calm();
        finish(&mut world);
    }
}

#[test]
fn s31_requests_on_followers_end_without_waiting_for_a_tick() {
    for (seed, nodes) in (0..40).zip([3, 5].into_iter().cycle()) {
        let (mut world, leader) = running(seed, profile(nodes));
        let followers = world.others(leader);
        world.crash(leader, false, 2 * ELECTION_TIMEOUT);
        let (mut in_flight, mut later) = (Vec::new(), Vec::new());
        for step in 0..12 {
            for id in &followers {
                let proposal = world.propose(*id, Some(10 * SECOND)).unwrap().0;
                // By the fourth step, every follower has seen the reset.
                if step < 4 { &mut in_flight } else { &mut later }.push(proposal);
                later.extend(world.read(*id, Some(10 * SECOND)));
            }
            world.run_for(400);
        }
        world.run_for(TICK / 2);
        for token in in_flight.iter().chain(&later) {
            match world.result(*token).unwrap_or_else(|| panic!("seed {seed}: request {token} is still waiting")) {
                Err(error) if error.code != ErrorCode::ApplyFailed => {
                    assert!(in_flight.contains(token), "seed {seed}: {error}");
                    assert_eq!((error.code, error.committed), (ErrorCode::LeadershipLost, Committed::Unknown));
                }
                _ => {}
            }
        }
        finish(&mut world);
    }
}

#[test]
fn s31_a_silent_death_takes_the_election_timeout() {
    for (power, resets) in [(true, 1.0), (false, 0.0)] {
        let (mut world, leader) = running(1, Profile { resets, ..profile(3) });
        world.crash(leader, power, 4 * ELECTION_TIMEOUT);
        world.run_for(ELECTION_TIMEOUT - 5 * TICK);
        assert_eq!(world.leader(), None);
        assert!(world.run_until_so(2 * ELECTION_TIMEOUT, |w| w.leader().is_some()));
        finish(&mut world);
    }
}

/// All voters draw the same timeout, and messages take most of a tick, so their campaigns overlap.
#[test]
fn s31_concurrent_campaigns_after_a_silent_leader_cost_no_second_timeout() {
    for (seed, nodes) in (0..90).zip([3, 4, 5].into_iter().cycle()) {
        let mut profile = Profile { resets: 0.0, ..profile(nodes) };
        profile.config.max_election_tick = profile.config.election_tick + 1;
        let (mut world, leader) = running(seed, profile);
        let term = world.term(leader);
        world.profile.delay = (TICK / 2, TICK);
        world.crash(leader, false, 3 * ELECTION_TIMEOUT);

        let is_replaced = world.run_until_so(ELECTION_TIMEOUT * 9 / 5, |w| w.leader().is_some());
        assert!(is_replaced, "seed {seed}{}", world.describe());
        if nodes == 3 {
            assert_eq!(world.term(world.leader().unwrap()), term + 1, "seed {seed}: the vote was split");
        }
        world.calm();
        finish(&mut world);
    }
}

#[test]
fn s31_a_forward_to_a_silent_leader_ends_once_its_successor_commits() {
    for seed in 0..10 {
        let (mut world, leader) = running(seed, Profile { resets: 0.0, ..profile(3) });
        let followers = world.others(leader);
        world.crash(leader, false, 6 * ELECTION_TIMEOUT);
        let tokens: Vec<_> = followers.iter().map(|id| world.propose(*id, None).unwrap().0).collect();

        assert!(world.run_until_so(5 * ELECTION_TIMEOUT, |w| w.leader().is_some()));
        world.run_for(3 * TICK);
        assert!(tokens.iter().all(|token| world.result(*token).is_some()), "seed {seed}");
        finish(&mut world);
    }
}

#[test]
fn s31_resets_and_a_refused_minority_depose_no_leader() {
    for (nodes, pre_vote, check_quorum) in [(3, true, true), (5, true, true), (3, false, true), (3, true, false)] {
        let mut profile = profile(nodes);
        (profile.config.pre_vote, profile.config.check_quorum) = (pre_vote, check_quorum);
        let (mut world, leader) = running(nodes, profile);
        let (term, followers) = (world.term(leader), world.others(leader));
        let minority = followers[..followers.len() / 2].to_vec();
        for _ in 0..10 {
            world.perform(Act::Reset { node: leader, peers: followers.clone(), long: 0 });
            world.run_for(3 * TICK);
            world.perform(Act::Reset { node: leader, peers: minority.clone(), long: 5 * TICK });
            world.run_for(10 * TICK);
        }
        assert_eq!((world.leader(), world.term(leader)), (Some(leader), term));
        finish(&mut world);
    }
}

#[test]
fn s31_a_running_leader_that_refuses_a_majority_is_replaced_and_serves_no_stale_read() {
    let (mut world, leader) = running(3, profile(3));
    let followers = world.others(leader);
    world.perform(Act::Reset { node: leader, peers: followers.clone(), long: ELECTION_TIMEOUT });
    world.run_for(TICK);
    let successor = world.leader().unwrap();
    assert_ne!(successor, leader);
    world.done(successor, 3);
    assert!(world.hosts[&leader].life.as_ref().unwrap().core.is_leader(), "it has not noticed yet");
    let read = world.read(leader, Some(5 * TICK)).unwrap();
    assert_eq!(world.outcome(read).unwrap_err().code, ErrorCode::Timeout);
    finish(&mut world);
}
