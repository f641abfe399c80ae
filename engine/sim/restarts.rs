//! Scenarios for planned restarts: S41 (graceful stop), S42 (choice of leader) and S43 (cheaper catch-up).

use raftify_core::types::request::{MemberChange, Reply, Request};
use raftify_core::{Committed, Core, Error, ErrorCode};

use crate::sim::act::Act;
use crate::sim::client_state::Op;
use crate::sim::event::Event;
use crate::sim::profile::Profile;
use crate::sim::run::finish;
use crate::sim::script::SOON;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

/// The scenario itself starts a node that is down for this long.
pub const NEVER: u64 = 10_000 * SECOND;

fn profile(nodes: u64) -> Profile {
    Profile { resets: 1.0, ..Profile::quiet(nodes) }
}

pub fn core(world: &World, id: u64) -> &Core {
    &world.hosts[&id].life.as_ref().unwrap().core
}

pub fn ask(world: &mut World, id: u64, request: Request) -> Result<Reply, Error> {
    let token = world.ask(id, Op::Other, request, Some(5 * SECOND)).unwrap();
    world.outcome(token)
}

/// Returns a cluster that node 1 leads on request.
pub fn cluster(seed: u64, profile: Profile) -> World {
    let mut world = World::scripted(seed, profile);
    world.settle();
    world.run_for(SECOND);
    ask(&mut world, 1, Request::TransferLeader(Some(1))).unwrap();
    world.done(1, 1);
    world.run_for(SECOND);
    world
}

pub fn stop(world: &mut World, node: u64) {
    world.perform(Act::Stop { node, after: 0, down: NEVER });
    assert!(world.run_until_so(2 * SOON, |w| w.place(node).is_none()));
}

fn count(world: &World, what: &str) -> u64 {
    world.clients.counts.get(what).copied().unwrap_or(0)
}

fn assert_stays_leader(world: &mut World, leader: u64) {
    let term = world.term(leader);
    world.run_for(10 * SECOND);
    assert_eq!((world.leader(), world.term(leader)), (Some(leader), term));
}

/// Makes the state machine of a node fall far behind its log. Its batches must be small.
fn build_backlog(world: &mut World, node: u64, proposer: u64) {
    world.perform(Act::SlowMachine { node, by: 100 * MILLI, long: 60 * SECOND });
    world.done(proposer, 2000);
    world.run_for(200 * MILLI);
}

fn with_priorities(priorities: &[i64]) -> Profile {
    let mut profile = Profile { priorities: priorities.to_vec(), ..profile(priorities.len() as u64) };
    profile.config.machine_batch_entries = 10;
    profile
}

#[test]
fn s41_new_code_applies_no_old_command_whichever_majority_returns_first() {
    for seed in 0..60 {
        let nodes = 3 + seed % 2 * 2;
        let mut world = cluster(seed, Profile { planned: true, client_every: MILLI, ..profile(nodes) });
        world.after(0, Event::Client);
        world.run_for(50 * MILLI);

        let spread = [1, 5 * MILLI, 300 * MILLI][seed as usize % 3];
        for node in 1..=nodes {
            let after = world.draws.faults.range(0, spread);
            world.perform(Act::Stop { node, after, down: NEVER });
        }
        assert!(world.run_until_so(SOON, |w| count(w, "changes of code") == 1));

        let majority: Vec<u64> = (0..=nodes / 2).map(|offset| 1 + (seed / 6 + offset) % nodes).collect();
        majority.iter().for_each(|id| world.start(*id));
        let leader = world.settle_among(&majority);
        world.done(leader, 1);
        world.calm();
        finish(&mut world);
    }
}

#[test]
fn s41_all_nodes_stop_cleanly_while_a_restarted_voter_is_still_connecting() {
    for seed in 0..48 {
        let nodes = 2 + seed % 4;
        let mut profile = Profile { planned: true, client_every: 5 * MILLI, ..profile(nodes) };
        // The election timeout must outlast the blocked link and the redial.
        profile.config.election_tick = 50;
        let mut world = cluster(seed, profile);
        world.after(0, Event::Client);
        // The leader has no majority without node 2.
        let majority = nodes / 2 + 1;
        (majority + 1..=nodes).for_each(|node| stop(&mut world, node));
        stop(&mut world, 2);

        let blocked_peer = [1, 3][seed as usize / 4 % 2];
        let blocked_until = world.now + world.draws.faults.range(0, 150 * MILLI);
        world.network.rejected.insert((2, blocked_peer), blocked_until);
        world.start(2);

        // The stop begins just after the stream in one of the two directions has opened.
        let (from, to) = [(1, 2), (2, 1)][seed as usize / 8 % 2];
        let deadline = world.now + SOON;
        while !core(&world, from).status().peers[&to].connected {
            assert!(world.now < deadline);
            world.run_for(MILLI / 5);
        }
        (1..=majority).for_each(|node| world.perform(Act::Stop { node, after: 0, down: NEVER }));
        assert!(world.run_until_so(SOON, |w| count(w, "changes of code") == 1));
    }
}

#[test]
fn s41_a_command_is_not_logged_after_the_majority_has_stopped() {
    let mut world = cluster(1, profile(3));
    stop(&mut world, 2);
    stop(&mut world, 3);
    let (token, _) = world.propose(1, Some(SECOND)).unwrap();
    assert_eq!(world.outcome(token).unwrap_err().committed, Committed::No);
}

#[test]
fn s41_a_command_is_not_logged_before_the_leader_has_reached_a_restarted_voter() {
    let mut profile = profile(3);
    profile.config.check_quorum = false;
    profile.config.election_tick = 100;
    let mut world = cluster(1, profile);
    world.network.rejected.insert((1, 3), NEVER);
    stop(&mut world, 3);
    // Unlike a graceful stop, this leaves no report that the node is stopping.
    world.crash(2, false, NEVER);

    world.start(3);
    world.run_for(100 * MILLI);
    let (token, _) = world.propose(1, Some(100 * MILLI)).unwrap();
    assert_eq!(world.outcome(token).unwrap_err().committed, Committed::No);
}

#[test]
fn s41_a_partitioned_leader_reports_its_unconfirmed_commands() {
    let mut world = cluster(1, profile(3));
    world.cut_off(1);
    world.propose(1, None);
    stop(&mut world, 1);
    assert_eq!(count(&world, "stops with a warning"), 1);
}

#[test]
fn s41_a_node_reports_a_backlog_that_it_cannot_apply_in_time() {
    let mut world = cluster(1, with_priorities(&[0, 0, 0]));
    build_backlog(&mut world, 3, 1);
    world.done(1, 2000);
    stop(&mut world, 3);
    assert_eq!(count(&world, "stops with a warning"), 1);
}

#[test]
fn s41_a_voter_keeps_storing_commands_until_the_last_restarted_one_has_the_log() {
    let mut world = cluster(1, profile(3));
    world.perform(Act::Hang { node: 3, long: 3 * SECOND });
    world.done(1, 1500);
    world.perform(Act::Stop { node: 2, after: 0, down: NEVER });
    world.run_for(SECOND);

    world.done(1, 1);
    assert!(core(&world, 3).positions().persisted < 1500, "node 2 has made the majority");
    assert!(world.run_until_so(SOON, |w| count(w, "clean stops") == 1));
}

#[test]
fn s41_no_leader_resends_commands_to_a_sealed_member() {
    let mut world = cluster(1, profile(3));
    let token = world.ask_by(3, Op::Stop, Some(SOON), |core, token| core.prepare_stop(token, Some(SOON))).unwrap();
    world.outcome(token).unwrap();

    for leader in [1, 2] {
        ask(&mut world, leader, Request::TransferLeader(Some(leader))).unwrap();
        world.done(leader, 10);
        world.run_for(SECOND);
        let appends = count(&world, "appends to stopping nodes");
        assert!(appends > 0);

        world.done(leader, 10);
        world.run_for(SECOND);
        assert_eq!(count(&world, "appends to stopping nodes"), appends);
    }

    world.close(3, NEVER);
    world.start(3);
    world.done(3, 1);
}

#[test]
fn a_voter_cannot_be_removed_just_after_another_has_stopped_or_gone_silent() {
    for is_silent in [false, true] {
        let mut world = cluster(1, profile(3));
        if is_silent {
            world.perform(Act::Pause { node: 2, long: SOON });
            world.run_for(300 * MILLI);
        } else {
            world.close(2, NEVER);
            assert!(world.run_until_so(SOON, |w| !core(w, 1).status().peers[&2].connected));
        }
        let error = ask(&mut world, 1, Request::ChangeMembers(vec![MemberChange::Remove { id: 3 }])).unwrap_err();
        assert_eq!(error.code, ErrorCode::Membership, "{error}");
        world.done(1, 1);
    }
}

#[test]
fn s42_a_stopping_leader_chooses_the_highest_priority() {
    for (priorities, successor) in [([5, 5, 0], 2), ([5, -1, 0], 3)] {
        let mut world = cluster(1, with_priorities(&priorities));
        stop(&mut world, 1);
        assert_eq!(world.leader(), Some(successor));
    }
}

#[test]
fn s42_a_voter_with_a_backlog_is_not_chosen_despite_its_priority() {
    let ways: [fn(&mut World); 3] = [
        |world| stop(world, 1),
        |world| drop(ask(world, 1, Request::TransferLeader(None)).unwrap()),
        |world| world.crash(1, false, NEVER),
    ];
    for give_up_leadership in ways {
        for (priorities, slow, fast) in [([0, 9, 0], 2, 3), ([0, 0, 9], 3, 2)] {
            let mut world = cluster(1, with_priorities(&priorities));
            build_backlog(&mut world, slow, 1);
            let term = world.term(1);
            give_up_leadership(&mut world);
            assert_eq!((world.settle_among(&[2, 3]), world.term(fast)), (fast, term + 1));
        }
    }
}

#[test]
fn s42_a_new_leader_with_a_backlog_hands_over() {
    let mut world = cluster(1, with_priorities(&[0, 0, 0]));
    build_backlog(&mut world, 3, 1);
    ask(&mut world, 1, Request::TransferLeader(Some(3))).unwrap();
    world.run_for(SECOND);
    let leader = world.settle();
    assert_ne!(leader, 3);
    assert_stays_leader(&mut world, leader);
}

#[test]
fn s42_a_leader_that_falls_far_behind_hands_over() {
    let mut world = cluster(1, with_priorities(&[9, 0, 0]));
    build_backlog(&mut world, 1, 2);
    world.run_for(SECOND);
    let leader = world.settle();
    assert_ne!(leader, 1);
    assert_stays_leader(&mut world, leader);
}

#[test]
fn s42_leadership_returns_after_a_restart_only_to_a_higher_priority() {
    for priority in [0, 1] {
        let mut world = cluster(1, with_priorities(&[priority, 0, 0]));
        stop(&mut world, 1);
        world.start(1);
        let successor = world.settle();
        assert_ne!(successor, 1);
        world.run_for(2 * SECOND);
        assert_stays_leader(&mut world, if priority > 0 { 1 } else { successor });
    }
}

#[test]
fn s42_a_requested_transfer_stands_despite_priorities() {
    for (asked, target) in [(1, Some(3)), (2, Some(3)), (1, None)] {
        let mut world = cluster(1, with_priorities(&[9, 5, 0]));
        ask(&mut world, asked, Request::TransferLeader(target)).unwrap();
        assert_stays_leader(&mut world, target.unwrap_or(2));
    }
}

#[test]
fn s42_a_voter_that_keeps_failing_never_takes_over() {
    let mut world = cluster(1, with_priorities(&[9, 0, 0]));
    stop(&mut world, 1);
    let leader = world.settle_among(&[2, 3]);
    let term = world.term(leader);
    for _ in 0..20 {
        world.start(1);
        world.run_for(400 * MILLI);
        world.crash(1, false, NEVER);
        world.run_for(50 * MILLI);
    }
    assert_eq!((world.leader(), world.term(leader)), (Some(leader), term));
}

#[test]
fn s42_transfers_back_off_if_the_preferred_voter_fails_whenever_it_leads() {
    let mut world = cluster(1, with_priorities(&[9, 5, 0]));
    let mut terms = 0;
    let end = world.now + 60 * SECOND;
    while world.now < end && world.run_until_so(end - world.now, |w| w.leader() == Some(1)) {
        terms += 1;
        world.perform(Act::Pause { node: 1, long: 500 * MILLI });
        world.run_for(600 * MILLI);
    }
    assert!((3..=15).contains(&terms), "node 1 has led {terms} times");
}

/// Returns a cluster whose node 3 is down, and has missed this many commands of about 500 bytes. The state takes 8 bytes
/// for each command, including the `earlier` ones.
fn with_absent_member(earlier: usize, missed: usize) -> World {
    let mut profile = Profile { padding: 0, ..profile(3) };
    profile.config.snapshot_entries = 1_000_000;
    let mut world = cluster(1, profile);
    world.done(1, earlier);
    ask(&mut world, 1, Request::Snapshot).unwrap();
    stop(&mut world, 3);
    world.profile.padding = 1000;
    world.done(1, missed);
    world
}

/// Starts node 3, and returns whether it catches up from a snapshot.
fn returns_by_snapshot(world: &mut World) -> bool {
    world.start(3);
    let (own, end) = (core(world, 3).positions().snapshot, core(world, 1).positions().commit);
    assert!(world.run_until_so(SOON, |w| core(w, 3).applied() >= end));
    assert!(core(world, 1).first_index() <= own, "the log would have been enough");
    core(world, 3).positions().snapshot > own
}

#[test]
fn s43_a_member_gets_a_snapshot_only_if_that_is_much_smaller_than_the_missing_log() {
    for (earlier, missed, by_snapshot) in [(1, 1000, true), (1, 100, false), (30_000, 1000, false)] {
        for is_stored in [true, false] {
            let mut world = with_absent_member(earlier, missed);
            if is_stored {
                ask(&mut world, 1, Request::Snapshot).unwrap();
            }
            assert_eq!(returns_by_snapshot(&mut world), by_snapshot, "{earlier} {missed} {is_stored}");
        }
    }
}

#[test]
fn s30_a_returning_member_reports_a_long_backlog_until_it_has_caught_up() {
    for (missed, is_long) in [(100, false), (3000, true)] {
        let mut world = with_absent_member(1, missed);
        world.start(3);
        assert_eq!(world.run_until_so(SECOND, |w| core(w, 3).is_catching_up()), is_long);

        world.done(3, 1);
        assert!((1..=3).all(|id| !core(&world, id).is_catching_up()));
    }
}

/// Lets an archiver read a node's whole log, and disconnect.
fn archive_once(world: &mut World, node: u64) {
    let place = world.place(node).unwrap();
    for index in [Some(core(world, node).positions().commit), None] {
        world.life(place).unwrap().core.archived_index = index;
        world.run_for(200 * MILLI);
    }
}

#[test]
fn s43_a_member_keeps_its_log_for_a_stopped_archiver_even_after_all_nodes_have_crashed() {
    let mut world = with_absent_member(1, 1000);
    archive_once(&mut world, 2);
    world.crash(1, false, NEVER);
    world.crash(2, false, NEVER);

    world.start(1);
    assert!(!returns_by_snapshot(&mut world));
}

#[test]
fn s43_an_archiver_counts_until_compaction_has_passed_it() {
    for has_returned in [false, true] {
        let mut profile = Profile { padding: 0, ..profile(3) };
        profile.config.snapshot_entries = 1_000_000;
        profile.config.trailing_entries = 1100;
        let mut world = cluster(1, profile);
        archive_once(&mut world, 2);
        world.done(1, 1200);
        if has_returned {
            archive_once(&mut world, 2);
        }

        ask(&mut world, 1, Request::Snapshot).unwrap();
        stop(&mut world, 3);
        world.profile.padding = 1000;
        world.done(1, 1000);
        assert_eq!(returns_by_snapshot(&mut world), !has_returned);
    }
}

#[test]
fn s43_a_requested_snapshot_keeps_the_log_for_a_stopped_archiver() {
    let mut world = cluster(1, profile(1));
    archive_once(&mut world, 1);
    world.done(1, 11_000);
    ask(&mut world, 1, Request::Snapshot).unwrap();
    assert!(core(&world, 1).first_index() < 10);
}

#[test]
fn s43_a_new_leader_also_sends_the_cheaper_snapshot() {
    let mut world = with_absent_member(1, 1000);
    ask(&mut world, 2, Request::Snapshot).unwrap();
    ask(&mut world, 1, Request::TransferLeader(Some(2))).unwrap();
    assert!(returns_by_snapshot(&mut world));
}

#[test]
fn s43_a_member_gets_the_log_if_the_snapshot_cannot_be_taken_or_sent() {
    let faults: [fn(&mut World); 2] =
        [|world| world.profile.snapshot_fails = 1.0, |world| world.perform(Act::BreakSnapshots { count: 1000 })];
    for fault in faults {
        let mut world = with_absent_member(1, 1000);
        fault(&mut world);
        world.start(3);
        world.done(3, 1);
    }
}

#[test]
fn s43_a_member_that_waits_for_a_result_gets_the_log() {
    let mut world = cluster(1, Profile { padding: 1000, ..profile(3) });
    // The next command is one that raises an exception.
    world.done(3, 1);
    let (token, _) = world.propose(3, None).unwrap();
    world.network.cut.insert((1, 3));
    world.run_for(5 * MILLI);
    world.done(1, 1000);
    ask(&mut world, 1, Request::Snapshot).unwrap();
    world.network.cut.clear();
    world.outcome(token).unwrap();
}

#[test]
fn a_requested_snapshot_compacts_the_log_and_a_restart_takes_none() {
    let mut profile = profile(1);
    profile.config.snapshot_bytes = 200_000;
    let mut world = cluster(1, profile);
    world.done(1, 15_000);
    stop(&mut world, 1);

    world.start(1);
    let snapshot = core(&world, 1).positions().snapshot;
    world.done(1, 1);
    world.run_for(SECOND);
    assert_eq!(core(&world, 1).positions().snapshot, snapshot);
    assert!(core(&world, 1).first_index() < 10);

    ask(&mut world, 1, Request::Snapshot).unwrap();
    assert!(core(&world, 1).first_index() > 5000);
}
