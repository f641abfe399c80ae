//! Scenarios for doubtful rejections (S17, divergence). `RAFTIFY_SIM_SEEDS` sets the number of their seeds too.

use raftify_core::types::request::{MemberChange, Request};
use raftify_core::{Committed, Error, ErrorCode, Rng};

use crate::restarts::ask;
use crate::sim::act::Act;
use crate::sim::client_state::Op;
use crate::sim::draws::Draws;
use crate::sim::machine::{SCRIPTED, raises};
use crate::sim::profile::Profile;
use crate::sim::replies::FALSE_REJECTIONS;
use crate::sim::run::{drawing, finish, live};
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

fn seeds(usual: u64) -> std::ops::Range<u64> {
    let count = crate::number("RAFTIFY_SIM_SEEDS").map_or(usual, |count| count as u64);
    crate::base()..crate::base() + count
}

/// Returns a running cluster, and its members with the leader first.
fn cluster(seed: u64, profile: Profile) -> (World, Vec<u64>) {
    let mut world = World::scripted(seed, profile);
    let leader = world.settle();
    world.done(leader, 5);
    world.run_for(SECOND / 2);
    let members = [vec![leader], world.others(leader)].concat();
    (world, members)
}

fn close_connections(world: &mut World, ids: &[u64]) {
    for id in ids {
        let store = &mut world.hosts.get_mut(id).unwrap().store;
        (store.is_closed, store.may_diverge) = (true, true);
    }
}

/// Starts a node that has stopped. Its connection is open again, unless the error `recurs`.
fn restart(world: &mut World, id: u64, recurs: bool) {
    let host = world.hosts.get_mut(&id).unwrap();
    (host.retired, host.store.is_closed, host.store.may_diverge) = (false, recurs, recurs);
    world.start(id);
    assert!(world.alive().contains(&id), "node {id} does not start{}", world.describe());
}

/// Proposes a command that succeeds wherever the connection is open.
fn propose(world: &mut World, id: u64) -> u64 {
    if raises(SCRIPTED + world.clients.next_scripted + 1) {
        world.clients.next_scripted += 1;
    }
    world.propose(id, None).unwrap().0
}

fn error_of(world: &mut World, id: u64) -> Error {
    let token = propose(world, id);
    world.outcome(token).unwrap_err()
}

fn snapshot_index(world: &World, id: u64) -> u64 {
    world.hosts[&id].life.as_ref().unwrap().core.snapshot().map_or(0, |meta| meta.index)
}

/// Makes every running process reject commands, until one rejection is confirmed and in their snapshots.
fn confirm_rejection(world: &mut World) {
    let running = world.alive();
    close_connections(world, &running);
    let leader = world.settle_among(&running);
    assert_eq!(error_of(world, leader).code, ErrorCode::ApplyFailed);

    world.run_for(SECOND / 10);
    let snapshots: Vec<_> =
        running.iter().map(|id| world.ask(*id, Op::Other, Request::Snapshot, None).unwrap()).collect();
    assert!(world.run_until_so(40 * SECOND, |w| snapshots.iter().all(|token| matches!(w.result(*token), Some(Ok(_))))));
}

/// Replaces a process by one in which commands succeed.
fn replace_process(world: &mut World, id: u64) {
    world.kill(id, false);
    restart(world, id, false);
    world.hosts.get_mut(&id).unwrap().store.may_diverge = true;
    world.settle_among(&world.alive());
    world.run_for(SECOND);
}

fn reopen_connections(world: &mut World) {
    world.hosts.values_mut().for_each(|host| host.store.is_closed = false);
}

/// Returns the nodes that are running some time after a command was proposed at this one.
fn survivors_of_command(world: &mut World, id: u64) -> Vec<u64> {
    propose(world, id);
    world.run_for(5 * SECOND);
    world.alive()
}

fn change_member(world: &mut World, via: u64, change: MemberChange) {
    let token = world.ask(via, Op::Change, Request::ChangeMembers(vec![change]), Some(5 * SECOND)).unwrap();
    world.outcome(token).unwrap();
    world.run_for(SECOND);
}

/// Has callers of every kind send commands to random nodes, with cancellations and snapshots in between.
fn send_traffic(world: &mut World, rng: &mut Rng, members: &[u64]) {
    for _ in 0..20 {
        let node = members[rng.range(0, members.len() as u64) as usize];
        let (first, count, kind) = (world.clients.next_command + 1, rng.range(1, 4), rng.range(0, 8));
        let (customer, once) = (u64::from(kind < 2), kind == 2);
        world.perform(match kind {
            6 => Act::Cancel { node },
            7 => Act::Snapshot { node, timeout: None },
            _ => Act::Propose { node, first, count, padding: 0, timeout: Some(SECOND), retries: 0, customer, once },
        });
        world.run_for(rng.range(0, 5 * MILLI));
    }
}

#[test]
fn s17_only_the_nodes_that_closed_their_connections_stop_and_a_restart_heals_them() {
    for seed in seeds(40) {
        let mut rng = Rng::new(seed);
        let mut profile = Profile::quiet([2, 3, 3, 3, 5][seed as usize % 5]);
        (profile.tells, profile.config.verify_results) = (rng.chance(0.5), rng.chance(0.3));
        (profile.config.snapshot_entries, profile.config.outcomes_window) = (rng.range(0, 10), rng.range(4, 100));
        (profile.duplicates, profile.reorder) = (0.05, 0.05);
        let (mut world, members) = cluster(seed, profile);
        send_traffic(&mut world, &mut rng, &members);

        let spared = members[rng.range(0, members.len() as u64) as usize];
        let others = world.others(spared);
        let closed = &others[..rng.range(1, members.len() as u64) as usize];
        world.hosts.get_mut(&spared).unwrap().slow_machine = (rng.range(0, 100 * MILLI), world.now + SECOND);
        close_connections(&mut world, closed);
        propose(&mut world, members[0]);
        send_traffic(&mut world, &mut rng, &members);

        // A node applies nothing while the majority is down, so the operator restarts each one that stops.
        for _ in closed {
            let stopped = |w: &World| closed.iter().copied().find(|id| w.hosts[id].life.is_none());
            let has_stopped = world.run_until_so(20 * SECOND, |w| stopped(w).is_some());
            assert!(has_stopped, "seed {seed}: {closed:?} keep running{}", world.describe());
            let id = stopped(&world).unwrap();
            restart(&mut world, id, false);
        }
        world.calm();
        finish(&mut world);
        assert_eq!(world.clients.counts.get(FALSE_REJECTIONS), None, "seed {seed}");
    }
}

#[test]
fn s17_two_followers_that_close_their_connections_do_not_outvote_the_leader() {
    let (mut world, members) = cluster(7, Profile::quiet(3));
    close_connections(&mut world, &members[1..]);
    world.hosts.get_mut(&members[0]).unwrap().slow_machine = (SECOND, world.now + SECOND);
    let token = propose(&mut world, members[0]);
    world.outcome(token).unwrap();
    world.run_for(5 * SECOND);
    assert_eq!(world.alive(), members[..1]);

    members[1..].iter().for_each(|id| restart(&mut world, *id, false));
    finish(&mut world);
}

/// Every rejection is doubtful here. The simulator fails if a node stops without a cause.
#[test]
fn s17_commands_that_fail_on_every_node_stop_none_under_random_faults() {
    // In seed 78, a doubt delays a member's backup for one repair until the next repair begins (S26, repair).
    for seed in seeds(10).chain([78]) {
        println!("seed {seed}");
        let mut draws = Draws::new(seed);
        let profile = Profile::drawn(&mut draws);
        if profile.planned {
            continue; // it requires a final snapshot at every stop, which a recent doubt prevents
        }
        let mut world = drawing(seed, profile, draws, std::env::var("RAFTIFY_SIM_TELL").is_ok());
        world.doubts_every_rejection = true;
        live(&mut world);
    }
}

#[test]
fn s17_a_rejection_on_every_running_voter_reaches_its_caller_and_a_snapshot() {
    for is_voter_down in [false, true] {
        let mut profile = Profile::quiet(3);
        profile.config.snapshot_entries = 5;
        let (mut world, members) = cluster(7, profile);
        close_connections(&mut world, &members);
        if is_voter_down {
            world.kill(members[2], false);
        }

        let first = error_of(&mut world, members[0]).index.unwrap();
        let began = world.now;
        while snapshot_index(&world, members[0]) < first {
            assert!(world.now < began + 40 * SECOND, "later rejections delay the snapshot");
            assert_eq!(error_of(&mut world, members[1]).code, ErrorCode::ApplyFailed);
            world.run_for(SECOND / 2);
        }
        assert_eq!(world.now > began + 20 * SECOND, is_voter_down, "only a missing voter needs the long delay");
        assert_eq!(world.alive().len(), 3 - usize::from(is_voter_down));
    }
}

#[test]
fn s17_a_voter_that_does_not_answer_leaves_the_outcome_unknown_and_snapshots_resume() {
    let (mut world, members) = cluster(7, Profile::quiet(3));
    close_connections(&mut world, &members[..2]);
    world.hosts.get_mut(&members[2]).unwrap().slow_machine = (100 * SECOND, u64::MAX);

    let error = error_of(&mut world, members[0]);
    assert_eq!((error.code, error.committed), (ErrorCode::Timeout, Committed::Unknown), "{error}");

    let snapshot = world.ask(members[0], Op::Other, Request::Snapshot, None).unwrap();
    world.run_for(15 * SECOND);
    assert!(world.result(snapshot).is_none());
    world.outcome(snapshot).unwrap();
    assert_eq!(world.alive().len(), 3);
}

#[test]
fn s17_a_node_with_other_code_stops_no_other() {
    for fixed in [0, 1] {
        let mut world = World::scripted(7, Profile::quiet(3));
        let leader = world.settle();
        let members = [vec![leader], world.others(leader)].concat();
        let fixed = members[fixed];
        world.kill(fixed, false);
        let store = &mut world.hosts.get_mut(&fixed).unwrap().store;
        (store.code_id, store.may_diverge) = (1, true);
        world.start(fixed);
        world.settle();

        let unfixed = world.others(fixed);
        close_connections(&mut world, &unfixed);
        assert_eq!(error_of(&mut world, unfixed[0]).committed, Committed::Unknown);
        world.run_for(5 * SECOND);
        assert_eq!(world.alive(), unfixed, "the majority wins");
    }
}

#[test]
fn s17_a_voter_that_missed_a_confirmed_rejection_stops_no_other() {
    let (mut world, members) = cluster(7, Profile::quiet(3));
    let (rejecting, absent) = (&members[..2], members[2]);
    world.kill(absent, false);
    close_connections(&mut world, rejecting);
    assert_eq!(error_of(&mut world, members[0]).code, ErrorCode::ApplyFailed);

    world.hosts.get_mut(&absent).unwrap().store.may_diverge = true;
    world.start(absent);
    for _ in 0..200 {
        propose(&mut world, members[0]);
        world.run_for(10 * MILLI);
    }
    assert_eq!(world.alive(), world.others(absent));
}

#[test]
fn s17_a_restarted_minority_does_not_refute_a_rejection_that_was_confirmed_before() {
    // The member at position 0 leads.
    let cases: [(u64, &[usize]); 5] = [(3, &[0]), (3, &[1]), (5, &[1]), (5, &[1, 2]), (5, &[0, 1])];
    for seed in seeds(2) {
        for (count, positions) in cases {
            let mut profile = Profile::quiet(count);
            (profile.duplicates, profile.reorder) = (0.05, 0.05);
            let (mut world, members) = cluster(seed, profile);
            confirm_rejection(&mut world);

            let restarted: Vec<u64> = positions.iter().map(|position| members[*position]).collect();
            restarted.iter().for_each(|id| replace_process(&mut world, *id));
            let others: Vec<u64> = (1..=count).filter(|id| !restarted.contains(id)).collect();

            // The restarted voters answer first.
            world.hosts.get_mut(&others[1]).unwrap().slow_machine = (200 * MILLI, world.now + SECOND);
            assert_eq!(error_of(&mut world, others[0]).committed, Committed::Unknown);
            world.run_for(5 * SECOND);
            assert_eq!(world.alive(), others, "seed {seed}, {positions:?} of {count}");
            assert_eq!(error_of(&mut world, others[0]).code, ErrorCode::ApplyFailed);
        }
    }
}

#[test]
fn s17_a_restarted_voter_that_leads_is_outvoted_too() {
    let (mut world, members) = cluster(7, Profile::quiet(3));
    confirm_rejection(&mut world);
    replace_process(&mut world, members[1]);
    ask(&mut world, members[0], Request::TransferLeader(Some(members[1]))).unwrap();

    assert_eq!(survivors_of_command(&mut world, members[0]), world.others(members[1]));
}

#[test]
fn s17_a_voter_that_was_down_during_a_confirmed_rejection_and_gets_a_snapshot_stops_no_other() {
    let mut profile = Profile::quiet(3);
    profile.config.trailing_entries = 0;
    let (mut world, members) = cluster(7, profile);
    let absent = members[2];
    world.kill(absent, false);
    confirm_rejection(&mut world);

    restart(&mut world, absent, false);
    world.hosts.get_mut(&absent).unwrap().store.may_diverge = true;
    world.run_for(5 * SECOND);
    assert!(snapshot_index(&world, absent) > 0);

    assert_eq!(survivors_of_command(&mut world, members[0]), world.others(absent));
}

#[test]
fn s17_a_restarted_learner_stops_no_voter_before_or_after_its_promotion() {
    for is_promoted in [false, true] {
        let (mut world, members) = cluster(7, Profile::quiet(3));
        let learner = members[2];
        change_member(&mut world, members[0], MemberChange::Demote { id: learner });
        confirm_rejection(&mut world);

        replace_process(&mut world, learner);
        if is_promoted {
            change_member(&mut world, members[0], MemberChange::Promote { id: learner });
        }
        assert_eq!(survivors_of_command(&mut world, members[0]), world.others(learner));
    }
}

#[test]
fn s17_a_rolling_restart_after_a_confirmed_rejection_stops_only_the_old_processes_that_are_outvoted() {
    for (count, restarted_count) in [(3, 2), (3, 3), (5, 3), (5, 5)] {
        let (mut world, _) = cluster(7, Profile::quiet(count));
        confirm_rejection(&mut world);
        let restarted: Vec<u64> = (1..=restarted_count).collect();
        restarted.iter().for_each(|id| replace_process(&mut world, *id));
        assert_eq!(survivors_of_command(&mut world, 1), restarted);

        (restarted_count + 1..=count).for_each(|id| restart(&mut world, id, false));
        let token = propose(&mut world, 1);
        world.outcome(token).unwrap();
        finish(&mut world);
    }
}

#[test]
fn s17_a_witness_of_the_last_confirmed_rejection_refutes_a_majority_with_closed_connections() {
    for was_restarted in [false, true] {
        let (mut world, members) = cluster(7, Profile::quiet(3));
        let spared = members[1];
        confirm_rejection(&mut world);
        if was_restarted {
            replace_process(&mut world, spared);
            confirm_rejection(&mut world);
        }
        reopen_connections(&mut world);

        let closed = world.others(spared);
        close_connections(&mut world, &closed);
        assert_eq!(survivors_of_command(&mut world, spared), [spared]);

        closed.iter().for_each(|id| restart(&mut world, *id, false));
        finish(&mut world);
    }
}

#[test]
fn s17_a_restart_without_an_earlier_rejection_does_not_let_closed_connections_win() {
    let (mut world, members) = cluster(7, Profile::quiet(3));
    let spared = members[1];
    replace_process(&mut world, spared);

    let closed = world.others(spared);
    close_connections(&mut world, &closed);
    assert_eq!(survivors_of_command(&mut world, spared), [spared]);
}

#[test]
fn s17_a_rejection_that_recurs_after_a_restart_is_an_ordinary_outcome() {
    let (mut world, members) = cluster(7, Profile::quiet(3));
    close_connections(&mut world, &members[1..]);
    for _ in 0..5 {
        propose(&mut world, members[0]);
    }
    world.run_for(5 * SECOND);
    assert_eq!(world.alive(), members[..1]);

    world.hosts.get_mut(&members[0]).unwrap().store.may_diverge = true;
    members[1..].iter().for_each(|id| restart(&mut world, *id, true));
    world.run_for(10 * SECOND);
    assert_eq!(world.alive(), members[1..]);
    assert_eq!(error_of(&mut world, members[1]).code, ErrorCode::ApplyFailed);
}
