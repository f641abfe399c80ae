//! One named scenario for each rule of docs/internals/rules.md that is easy to stage. The oracle checks all
//! rules besides.

use std::time::Duration;

use raftify_core::types::request::{AdminCommand, MemberChange, Reply, Request};
use raftify_core::types::status::Role;
use raftify_core::{Committed, ErrorCode};

use crate::sim::act::Act;
use crate::sim::client_state::Op;
use crate::sim::event::Event;
use crate::sim::files::Spoil;
use crate::sim::machine::Lie;
use crate::sim::profile::Profile;
use crate::sim::run::finish;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

fn quiet(nodes: u64) -> World {
    World::scripted(7, Profile::quiet(nodes))
}

/// Returns a profile with a snapshot every few entries, and few entries kept before it.
fn snapshotting(nodes: u64) -> Profile {
    let mut profile = Profile::quiet(nodes);
    profile.config.snapshot_entries = 10;
    profile.config.trailing_entries = 2;
    profile
}

#[test]
fn a_plain_cluster_elects_proposes_and_applies() {
    for nodes in 1..=7 {
        let mut world = quiet(nodes);
        let leader = world.settle();
        for id in 1..=nodes {
            world.done(id, 10);
        }
        assert_eq!(world.leader(), Some(leader), "nothing was wrong, nobody should have been replaced");
        finish(&mut world);
    }
}

#[test]
fn s1_a_single_voter_tells_its_learner_nothing_before_its_term_is_durable() {
    for delay in 0..40 {
        let mut profile = Profile::quiet(1);
        profile.sync = (30 * MILLI, 60 * MILLI);
        let mut world = World::scripted(delay, profile);
        world.settle();
        world.grow(1, "host:2");
        let demote = MemberChange::Demote { id: 2 };
        let change = Request::ChangeMembers(vec![demote]);
        let token = world.ask(1, Op::Change, change, Some(5 * SECOND)).unwrap();
        world.outcome(token).unwrap();
        // The node wins again inside `campaign()`, and loses power before or after that term is on
        // its disk.
        world.crash(1, false, 10 * MILLI);
        world.run_until_so(5 * SECOND, |w| w.leader() == Some(1));
        world.run_for(delay * 3 * MILLI);
        world.crash(1, true, 10 * MILLI);
        world.run_until_so(5 * SECOND, |w| w.leader() == Some(1));
        finish(&mut world);
    }
}

#[test]
fn s2_slow_disks_of_followers_topple_no_leader() {
    let mut world = quiet(3);
    let leader = world.settle();
    let term = world.term(leader);
    let until = world.now + 3 * SECOND;
    for id in world.others(leader) {
        world.hosts.get_mut(&id).unwrap().disk.hung_until = until;
    }
    let (token, _) = world.propose(leader, Some(10 * SECOND)).unwrap();
    world.run_for(2 * SECOND);
    assert_eq!((world.leader(), world.term(leader)), (Some(leader), term));
    assert!(world.result(token).is_none(), "nothing can be durable on a majority");
    world.outcome(token).unwrap();
    assert_eq!((world.leader(), world.term(leader)), (Some(leader), term));
    finish(&mut world);
}

#[test]
fn s3_what_a_follower_says_twice_waits_twice_for_the_same_write() {
    let mut profile = Profile::quiet(3);
    // Each append arrives a second time. Raft answers it with a Ready that writes nothing.
    profile.duplicates = 1.0;
    let mut world = World::scripted(7, profile);
    let leader = world.settle();
    world.done(leader, 3);
    let until = world.now + 3 * SECOND;
    let followers = world.others(leader);
    for id in &followers {
        world.hosts.get_mut(id).unwrap().disk.hung_until = until;
    }
    let (token, _) = world.propose(leader, Some(10 * SECOND)).unwrap();
    world.run_for(2 * SECOND);
    let behind = |id: &u64| world.hosts[id].disk.synced.last_index() < world.hosts[&leader].disk.synced.last_index();
    assert!(followers.iter().all(behind), "both have it in their hands, and not on their disks");
    assert!(world.result(token).is_none(), "no acknowledgement passed the disk");
    world.outcome(token).unwrap();
    finish(&mut world);
}

#[test]
fn s4_a_leader_whose_disk_hangs_gives_up_and_does_not_campaign() {
    let mut world = quiet(3);
    let leader = world.settle();
    world.done(leader, 3);
    let until = world.now + 4 * SECOND;
    world.hosts.get_mut(&leader).unwrap().disk.hung_until = until;
    let (token, _) = world.propose(leader, Some(10 * SECOND)).unwrap();
    let others = world.others(leader);
    world.run_for(SECOND);
    let next = world.settle_among(&others);
    world.done(next, 5);
    assert!(world.now < until, "the others serve while the disk hangs");
    let hung = world.hosts[&leader].life.as_ref().unwrap();
    assert!(matches!(hung.core.status().role, Role::Follower), "it follows and does not campaign");
    world.outcome(token).ok();
    finish(&mut world);
}

#[test]
fn s4_the_only_voter_leads_on_while_its_disk_hangs() {
    let mut world = quiet(1);
    world.settle();
    let term = world.term(1);
    let until = world.now + 4 * SECOND;
    world.hosts.get_mut(&1).unwrap().disk.hung_until = until;
    let (token, _) = world.propose(1, Some(10 * SECOND)).unwrap();
    world.run_for(2 * SECOND);
    assert!(world.result(token).is_none(), "it waits for the disk");
    world.outcome(token).unwrap();
    assert!(world.now >= until);
    assert_eq!((world.leader(), world.term(1)), (Some(1), term));
    finish(&mut world);
}

#[test]
fn s5_what_is_read_at_open_survives_a_power_loss_right_after() {
    for seed in 0..30 {
        let mut profile = Profile::quiet(3);
        profile.sync = (5 * MILLI, 20 * MILLI);
        let mut world = World::scripted(seed, profile);
        let leader = world.settle();
        for _ in 0..20 {
            world.propose(leader, Some(2 * SECOND));
        }
        world.run_for(seed * MILLI);
        (1..=3).for_each(|id| world.crash(id, false, MILLI));
        world.run_for(20 * MILLI + seed * 10 * MILLI);
        (1..=3).for_each(|id| world.crash(id, true, MILLI));
        finish(&mut world);
    }
}

#[test]
fn s6_a_crash_at_any_moment_of_installing_a_snapshot_is_survived() {
    for step in 0..60 {
        for power in [false, true] {
            let mut profile = snapshotting(3);
            profile.sync = (MILLI, 5 * MILLI);
            profile.snapshot_file = (2 * MILLI, 4 * MILLI);
            let mut world = World::scripted(step, profile);
            let leader = world.settle();
            world.done(leader, 5);
            let lags = world.others(leader)[0];
            world.kill(lags, power);
            world.done(leader, 60);
            world.after(0, Event::Restart(lags));
            let behind = world.hosts[&lags].disk.synced.last_index();
            let fed = |w: &mut World| w.hosts[&lags].disk.files.newest() > behind;
            assert!(world.run_until_so(5 * SECOND, fed), "it needs a snapshot");
            world.run_for(step * 300);
            world.crash(lags, power, MILLI);
            finish(&mut world);
        }
    }
}

#[test]
fn s6_a_spoiled_snapshot_is_never_restored_and_an_older_one_only_where_the_log_goes_on_from_it() {
    for how in [Spoil::Flip(500), Spoil::Cut(700), Spoil::Gone] {
        for (trailing, all, starts) in [(15, false, true), (15, true, false), (2, false, false)] {
            let mut profile = snapshotting(3);
            profile.config.trailing_entries = trailing;
            profile.wipes = 1;
            let mut world = World::scripted(5, profile);
            let leader = world.settle();
            for _ in 0..4 {
                world.done(leader, 12);
                world.run_for(200 * MILLI);
            }
            let node = world.others(leader)[0];
            world.perform(Act::SpoilSnapshot { node, how, all, down: 50 * MILLI });
            world.run_for(SECOND);
            assert_eq!(world.place(node).is_some(), starts, "{how:?}, {trailing} entries are kept, all spoiled: {all}");
            // The others go on, and an operator replaces the lost node.
            world.done(leader, 5);
            if !starts {
                let changes = vec![MemberChange::Remove { id: node }];
                let token = world.ask(leader, Op::Change, Request::ChangeMembers(changes), Some(5 * SECOND)).unwrap();
                world.outcome(token).unwrap();
                let joined = world.grow(leader, "host:9");
                world.done(joined, 3);
            }
            finish(&mut world);
        }
    }
}

#[test]
fn s7_a_durable_machine_that_comes_back_behind_hears_each_entry_once() {
    for seed in 0..30 {
        let mut profile = snapshotting(3);
        profile.durable_machine = true;
        profile.config.trailing_entries = seed % 15;
        let mut world = World::scripted(seed, profile);
        let leader = world.settle();
        for round in 0..3 {
            world.done(leader, 7);
            (1..=3).for_each(|id| world.crash(id, round == 1, 5 * MILLI));
            world.run_until_so(SOON, |w| w.leader().is_some());
            world.settle();
        }
        finish(&mut world);
    }
}

#[test]
fn s11_a_fresh_founder_alone_neither_campaigns_nor_votes() {
    let mut world = quiet(3);
    world.hosts.values_mut().skip(1).for_each(|h| h.retired = true);
    world.run_for(10 * SECOND);
    assert_eq!((world.leader(), world.term(1)), (None, 1));
    world.hosts.values_mut().for_each(|h| h.retired = false);
    world.after(0, Event::Restart(2));
    world.run_until_so(SOON, |w| w.leader().is_some());
    let leader = world.leader().expect("two of three found the cluster");
    world.done(leader, 3);
    let recorded = |w: &World| w.hosts[&leader].life.as_ref().unwrap().core.cluster().recorded_directory(3).is_some();
    assert!(!recorded(&world));
    // The node that comes late is recorded by an entry, and serves.
    world.after(0, Event::Restart(3));
    world.settle();
    assert!(recorded(&world));
    world.done(3, 3);
    finish(&mut world);
}

#[test]
fn s11_no_change_is_planned_before_it_is_known_who_has_joined() {
    for wait in 0..12 {
        let mut profile = Profile::quiet(4);
        profile.delay = (4 * MILLI, 5 * MILLI);
        // With these settings, the founding entry is committed well after the first entry of the
        // term.
        (profile.config.max_size_per_msg, profile.config.max_inflight_msgs) = (1, 1);
        let mut world = World::scripted(wait, profile);
        world.hosts.get_mut(&4).unwrap().retired = true;
        assert!(world.run_until_so(SOON, |w| w.leader().is_some()));
        let leader = world.leader().unwrap();
        world.run_for(wait * 2 * MILLI);
        // This change would leave the voting to the leader and to a node that has never joined.
        let change =
            world.others(leader).into_iter().filter(|id| *id != 4).map(|id| MemberChange::Remove { id }).collect();
        let token = world.ask(leader, Op::Change, Request::ChangeMembers(change), Some(5 * SECOND)).unwrap();
        let error = world.outcome(token).unwrap_err();
        assert!(error.message.contains("[4] have never joined"), "{error}");
        world.hosts.get_mut(&4).unwrap().retired = false;
        world.after(0, Event::Restart(4));
        finish(&mut world);
    }
}

#[test]
fn s11_every_member_knows_which_founding_the_cluster_is_of_also_one_that_joined() {
    let mut world = World::scripted(5, snapshotting(3));
    let leader = world.settle();
    world.done(leader, 30);
    let joined = world.grow(leader, "host:4");
    world.settle();
    let founding = raftify_core::founding_digest("sim", &world.hosts[&1].founding);
    for id in [1, 2, 3, joined] {
        let core = &world.hosts[&id].life.as_ref().unwrap().core;
        assert_eq!(core.cluster().founding_digest, founding, "node {id}");
    }
    finish(&mut world);
}

#[test]
fn s11_a_wiped_directory_neither_votes_nor_acknowledges() {
    let mut world = quiet(3);
    world.profile.wipes = 1;
    let leader = world.settle();
    world.done(leader, 5);
    let (wiped, other) = (world.others(leader)[0], world.others(leader)[1]);
    world.wipe(wiped);
    world.run_for(2 * SECOND);
    world.done(leader, 5);
    // Without the other node, a majority would need the wiped node's acknowledgement.
    world.kill(other, false);
    world.hosts.get_mut(&other).unwrap().retired = true;
    let (token, _) = world.propose(leader, Some(3 * SECOND)).unwrap();
    let error = world.outcome(token).unwrap_err();
    assert_ne!(error.committed, Committed::Yes, "{error}");
    world.hosts.get_mut(&other).unwrap().retired = false;
    world.after(0, Event::Restart(other));
    finish(&mut world);
}

#[test]
fn s12_ids_are_never_handed_out_twice_and_spent_ones_are_refused() {
    let mut world = quiet(3);
    let leader = world.settle();
    let joined = world.grow(leader, "host:4");
    assert_eq!(joined, 4);
    let remove = raftify_core::types::request::MemberChange::Remove { id: joined };
    let change = raftify_core::types::request::Request::ChangeMembers(vec![remove]);
    let token = world.ask(leader, Op::Change, change, Some(5 * SECOND)).unwrap();
    world.outcome(token).unwrap();
    let token = world.join(leader, joined, false, Some(5 * SECOND)).unwrap();
    let error = world.outcome(token).unwrap_err();
    assert_eq!((error.code, error.committed), (ErrorCode::Membership, Committed::No), "{error}");
    assert_eq!(world.grow(leader, "host:5"), 5);
    finish(&mut world);
}

#[test]
fn s13_a_member_added_after_the_newest_snapshot_gets_a_newer_one() {
    let mut world = World::scripted(1, snapshotting(3));
    let leader = world.settle();
    world.done(leader, 60);
    let before = world.hosts[&leader].life.as_ref().unwrap().core.positions().snapshot;
    assert!(before > 10, "the log is compacted");
    let joined = world.grow(leader, "host:4");
    world.done(joined, 3);
    finish(&mut world);
}

#[test]
fn s14_a_slow_state_machine_holds_up_no_election() {
    let mut world = quiet(3);
    let leader = world.settle();
    world.profile.machine = (4 * SECOND, 5 * SECOND);
    for _ in 0..30 {
        world.propose(leader, None);
    }
    world.run_for(300 * MILLI);
    world.kill(leader, false);
    world.hosts.get_mut(&leader).unwrap().retired = true;
    let others = world.others(leader);
    let start = world.now;
    world.settle_among(&others);
    assert!(world.now - start < 2 * SECOND, "the election waited for the machine");
    world.hosts.get_mut(&leader).unwrap().retired = false;
    world.calm();
    finish(&mut world);
}

#[test]
fn s15_a_forward_that_comes_twice_is_taken_once() {
    let mut profile = Profile::quiet(3);
    profile.duplicates = 1.0;
    let mut world = World::scripted(3, profile);
    let leader = world.settle();
    let follower = world.others(leader)[0];
    for _ in 0..20 {
        world.done(follower, 10);
    }
    finish(&mut world);
}

/// The leader dies, or is cut off, with commands of all nodes under way: in its log, in forwards, and
/// committed without an answer.
#[test]
fn s15_commands_that_count_once_outlive_every_leader_but_the_one_that_was_asked() {
    for seed in 0..40 {
        let mut world = World::scripted(seed, Profile::quiet(3));
        world.settle();
        for _ in 0..3 {
            let leader = world.settle();
            let mut asked = Vec::new();
            for round in 0..20 {
                for id in world.others(leader) {
                    asked.push(world.propose_in_own_session(id, Some(15 * SECOND)).unwrap());
                }
                world.run_for((round + seed) % 4 * 300);
            }
            match seed % 2 {
                0 => world.crash(leader, seed % 4 == 0, 500 * MILLI),
                _ => world.cut_off(leader),
            }
            for (token, command) in asked {
                let outcome = world.outcome(token);
                let raised = outcome.as_ref().is_err_and(|error| error.code == ErrorCode::ApplyFailed);
                assert!(outcome.is_ok() || raised, "seed {seed}, command {command}: {outcome:?}");
            }
            world.network.cut.clear();
        }
        finish(&mut world);
    }
}

#[test]
fn s16_a_deposed_leader_answers_no_read_and_a_lost_round_is_asked_again() {
    let mut world = quiet(3);
    let old = world.settle();
    world.done(old, 3);
    world.cut_off(old);
    let others = world.others(old);
    let early = world.read(old, Some(3 * SECOND)).unwrap();
    world.run_for(500 * MILLI);
    let next = world.settle_among(&others);
    world.done(next, 5);
    let late = world.read(old, Some(SECOND)).unwrap();
    assert!(world.outcome(late).is_err());
    assert!(world.outcome(early).is_err());
    // Rounds whose messages are lost are repeated with another context.
    world.network.cut.clear();
    world.profile.loss = 0.4;
    for _ in 0..20 {
        let token = world.read(next, Some(10 * SECOND)).unwrap();
        if let Ok(reply) = world.outcome(token) {
            assert!(matches!(reply, Reply::ReadIndex(_)));
        }
    }
    world.calm();
    finish(&mut world);
}

#[test]
fn a_leader_that_is_to_leave_hands_over_to_one_that_stays() {
    for leaver in 1..=3 {
        let mut world = quiet(3);
        let leader = world.settle();
        let other = world.others(leader)[leaver as usize % 2];
        let changes = vec![MemberChange::Remove { id: other }, MemberChange::Demote { id: leader }];
        let token = world.ask(leader, Op::Change, Request::ChangeMembers(changes), Some(5 * SECOND)).unwrap();
        let term = world.term(leader);
        world.outcome(token).unwrap();
        let next = world.leader().unwrap();
        assert!(next != leader && next != other && world.term(next) <= term + 1, "one hand-over is enough");
        finish(&mut world);
    }
}

/// Makes the state machine of this node go wrong from the next command on.
fn lies(world: &mut World, id: u64, raises: bool) {
    let from = world.hosts[&id].life.as_ref().unwrap().core.applied() + 1;
    world.hosts.get_mut(&id).unwrap().lie = Some(Lie { from, raises, told: None });
}

/// Proposes commands until this node has stopped.
fn until_found_out(world: &mut World, id: u64) {
    for _ in 0..30 {
        let Some(leader) = world.leader() else {
            world.run_for(SECOND / 10);
            continue;
        };
        let token = world.propose(leader, Some(SECOND)).unwrap().0;
        world.run_until_so(2 * SECOND, |w| w.result(token).is_some());
        if world.hosts[&id].life.is_none() {
            return;
        }
    }
    panic!("node {id} is not found out{}", world.describe());
}

#[test]
fn s17_a_follower_whose_commands_come_to_something_else_stops_and_the_others_go_on() {
    for (raises, verify_results, window) in
        [(true, false, 8192), (true, false, 4), (false, true, 8192), (true, true, 7)]
    {
        let mut profile = Profile::quiet(3);
        (profile.config.verify_results, profile.config.outcomes_window) = (verify_results, window);
        let mut world = World::scripted(7, profile);
        let leader = world.settle();
        world.done(leader, 20);
        let follower = world.others(leader)[0];
        lies(&mut world, follower, raises);
        until_found_out(&mut world, follower);
        assert_eq!(world.leader(), Some(leader), "the others go on");
        world.done(leader, 20);
        finish(&mut world);
    }
}

#[test]
fn s17_a_leader_with_which_the_majority_disagrees_is_the_one_that_stops() {
    for nodes in [3, 5] {
        let mut world = quiet(nodes);
        let leader = world.settle();
        world.done(leader, 20);
        lies(&mut world, leader, true);
        until_found_out(&mut world, leader);
        let others = world.others(leader);
        let next = world.settle_among(&others);
        world.done(next, 20);
        finish(&mut world);
    }
}

#[test]
fn s17_a_node_that_was_stopped_and_comes_to_the_same_when_it_starts_again_is_taken_back() {
    let mut world = quiet(3);
    let leader = world.settle();
    world.done(leader, 20);
    let follower = world.others(leader)[0];
    lies(&mut world, follower, true);
    until_found_out(&mut world, follower);
    let host = world.hosts.get_mut(&follower).unwrap();
    (host.lie, host.retired) = (None, false);
    world.after(0, Event::Restart(follower));
    world.settle();
    world.done(follower, 20);
    world.run_for(5 * SECOND);
    assert!(world.hosts[&follower].life.is_some(), "it was stopped once, not for ever");
    finish(&mut world);
}

/// Starts a node again that has diverged. With `mended`, its state machine does the same as the
/// others from now on.
fn start_again(world: &mut World, id: u64, mended: bool) {
    let host = world.hosts.get_mut(&id).unwrap();
    host.retired = false;
    if mended {
        host.lie = None;
    }
    world.start(id);
}

#[test]
fn s17_a_durable_machine_that_has_the_command_at_which_it_diverged_does_not_start() {
    let mut refused = Vec::new();
    for seed in 0..20 {
        let mut profile = Profile::quiet(3);
        profile.durable_machine = true;
        let mut world = World::scripted(seed, profile);
        let leader = world.settle();
        world.done(leader, 20);
        let follower = world.others(leader)[0];
        lies(&mut world, follower, true);
        until_found_out(&mut world, follower);
        // The machine may have lost the commands that were not on its disk yet.
        let host = &world.hosts[&follower];
        let has_it = host.kept.as_ref().unwrap().applied >= host.diverged.unwrap();
        for _ in 0..2 {
            start_again(&mut world, follower, true);
            assert_eq!(world.hosts[&follower].life.is_none(), has_it, "seed {seed}");
        }
        if has_it {
            // The operator is told to remove the machine's state.
            world.hosts.get_mut(&follower).unwrap().kept = None;
            start_again(&mut world, follower, true);
        }
        world.done(follower, 20);
        world.run_for(5 * SECOND);
        assert!(world.hosts[&follower].life.is_some());
        finish(&mut world);
        refused.push(has_it);
    }
    assert!(refused.contains(&true) && refused.contains(&false));
}

#[test]
fn s17_a_durable_machine_that_is_stopped_before_it_is_found_out_is_found_out_when_it_comes_back() {
    let mut found = Vec::new();
    for seed in 0..20 {
        let mut profile = Profile::quiet(3);
        profile.durable_machine = true;
        let mut world = World::scripted(seed, profile);
        let leader = world.settle();
        world.done(leader, 20);
        let follower = world.others(leader)[0];
        lies(&mut world, follower, true);
        world.propose(leader, Some(SECOND));
        // The process ends when it has just written down the outcomes of its commands, while its
        // report is still on the way.
        let (mut first, mut before) = (None, Vec::new());
        while first.is_none() || world.hosts[&follower].notes[0] == before {
            before = if first.is_none() { world.hosts[&follower].notes[0].clone() } else { before };
            first = world.hosts[&follower].lie.as_ref().unwrap().told;
            world.run_for(20);
        }
        world.hosts.get_mut(&follower).unwrap().lie.as_mut().unwrap().from = u64::MAX;
        world.kill(follower, false);
        // The machine is given the commands again that it has lost.
        let has_it = world.hosts[&follower].kept.as_ref().unwrap().applied >= first.unwrap();
        world.start(follower);
        world.run_for(3 * SECOND);
        assert_eq!(world.hosts[&follower].life.is_none(), has_it, "seed {seed}");
        finish(&mut world);
        found.push(has_it);
    }
    assert!(found.contains(&true) && found.contains(&false));
}

/// Restarts a node whose durable state machine is ahead of its notes, as it is after a stop during a batch.
fn restart_ahead_of_notes(world: &mut World, id: u64) {
    let leader = world.settle();
    let notes = world.hosts[&id].notes.clone();
    world.done(leader, 5);
    world.run_for(SECOND);
    let machine = std::mem::take(&mut world.hosts.get_mut(&id).unwrap().life.as_mut().unwrap().machine).reopen(0);
    assert!(machine.applied > raftify_core::noted_applied(&notes[0]));
    world.kill(id, false);
    let host = world.hosts.get_mut(&id).unwrap();
    (host.kept, host.notes) = (Some(machine), notes);
    world.start(id);
}

#[test]
fn s17_outcomes_are_compared_after_a_durable_machine_restarts_ahead_of_its_notes() {
    for restarted in [&[1][..], &[2], &[3], &[1, 2, 3]] {
        for (leader, wrong, raises) in [(1, 1, true), (1, 2, true), (1, 2, false)] {
            let mut profile = Profile::quiet(3);
            (profile.durable_machine, profile.config.verify_results) = (true, !raises);
            let mut world = World::scripted(7, profile);
            restarted.iter().for_each(|id| restart_ahead_of_notes(&mut world, *id));
            let first = world.settle();
            if first != leader {
                let token = world.ask(first, Op::Other, Request::TransferLeader(Some(leader)), Some(5 * SECOND));
                world.outcome(token.unwrap()).unwrap();
            }
            // With verified results, these outcomes need more than one report.
            world.done(leader, if raises { 20 } else { 300 });
            world.run_for(SECOND);
            lies(&mut world, wrong, raises);
            world.done(3, 1);
            world.run_for(3 * SECOND);
            let stopped: Vec<u64> = (1..=3).filter(|id| world.hosts[id].life.is_none()).collect();
            assert_eq!(stopped, [wrong], "after a restart of {restarted:?}");
            let others = world.others(wrong);
            let next = world.settle_among(&others);
            world.done(next, 5);
            finish(&mut world);
        }
    }
}

#[test]
fn s17_a_node_that_diverged_answers_no_reads_until_the_command_has_come_to_the_same() {
    for mended in [true, false] {
        let mut world = quiet(3);
        let leader = world.settle();
        world.done(leader, 20);
        let follower = world.others(leader)[0];
        lies(&mut world, follower, true);
        until_found_out(&mut world, follower);
        for _ in 0..3 {
            start_again(&mut world, follower, mended);
            // The process ends before anybody could compare.
            world.kill(follower, false);
            world.start(follower);
            let token = world.read(follower, Some(10 * SECOND)).unwrap();
            assert_eq!(world.outcome(token).is_ok(), mended);
            assert_eq!(world.hosts[&follower].life.is_some(), mended);
        }
    }
}

#[test]
fn s17_results_are_compared_only_where_the_cluster_says_so() {
    let mut world = quiet(3);
    let leader = world.settle();
    let follower = world.others(leader)[0];
    lies(&mut world, follower, false);
    world.done(leader, 50);
    world.run_for(5 * SECOND);
    assert!(world.hosts[&follower].life.is_some());
}

#[test]
fn s17_a_node_that_took_a_snapshot_goes_on_with_its_sum_and_is_found_out_by_it() {
    let mut world = World::scripted(7, snapshotting(3));
    let leader = world.settle();
    let late = world.others(leader)[0];
    world.done(leader, 5);
    world.crash(late, true, 3 * SECOND);
    world.done(leader, 60);
    assert!(world.run_until_so(SOON, |w| w.settled().is_some()));
    world.done(leader, 20);
    assert!(world.hosts[&late].life.is_some(), "a snapshot's sum is the one that those who replayed have");
    lies(&mut world, late, true);
    until_found_out(&mut world, late);
    world.done(leader, 5);
    finish(&mut world);
}

#[test]
fn s18_appends_that_do_not_fit_a_narrow_link_go_again_and_hold_up_no_heartbeat() {
    let mut profile = Profile::quiet(3);
    profile.padding = 3000;
    profile.config.max_size_per_msg = 4096;
    let mut world = World::scripted(7, profile);
    let leader = world.settle();
    let term = world.term(leader);
    // Each append takes a third of an election timeout or more, and only a few may wait.
    world.perform(Act::Narrow { node: leader, rate: 50, room: 8000, long: 30 * SECOND });
    let asked: Vec<_> = (0..40).filter_map(|_| world.propose(leader, Some(25 * SECOND))).collect();
    for (token, _) in asked {
        if let Err(error) = world.outcome(token) {
            assert_eq!(error.code, ErrorCode::ApplyFailed, "{error}");
        }
    }
    assert_eq!((world.leader(), world.term(leader)), (Some(leader), term), "heartbeats pass the appends");
    assert!(world.clients.counts["sends that did not fit"] > 0);
    finish(&mut world);
}

/// S20 (separate random streams): the random numbers for one machine and its links disturb no other
/// machine.
#[test]
fn s20_what_happens_to_one_node_alone_is_drawn_from_nobody_elses_stream() {
    let run = |fault: Option<Act>| {
        let mut world = quiet(3);
        world.cut_off(3);
        let leader = world.settle_among(&[1, 2]);
        let other = 3 - leader;
        if let Some(act) = fault {
            world.perform(act);
        }
        world.propose(3, Some(SECOND));
        let mut seen = Vec::new();
        for id in [leader, other].repeat(20) {
            let token = world.propose(id, Some(SECOND)).unwrap().0;
            seen.push(format!("{:?} at {}", world.outcome(token), world.now));
        }
        let draws = &mut world.draws;
        let links = [(1, 2), (2, 1)].map(|(from, to)| draws.link(from, to).next());
        let nodes = [1, 2].map(|id| (draws.disk(id).next(), draws.machine(id).next(), draws.node(id).next()));
        (seen, links, nodes)
    };
    let node = 3;
    let alone = run(None);
    for act in [
        Act::Crash { node, power: true, down: 50 * MILLI },
        Act::CrashTwice { node, between: 5 * MILLI, down: 50 * MILLI },
        Act::SlowDisk { node, by: 20 * MILLI, long: SECOND },
        Act::FailSync { node, down: 100 * MILLI },
        Act::Snapshot { node, timeout: None },
        Act::Propose { node, first: 1, count: 20, padding: 10, timeout: None, retries: 0, customer: 0, once: false },
    ] {
        assert_eq!(run(Some(act.clone())), alone, "{act:?}");
    }
}

const SOON: u64 = crate::sim::script::SOON;

#[test]
fn s21_who_was_away_elects_nobody_with_an_older_copy_of_the_member_that_acknowledged_meanwhile() {
    for seed in 0..20 {
        let mut world = World::scripted(seed, Profile::quiet(3));
        world.settle();
        world.done(1, 5);
        world.perform(Act::Copy { node: 1 });
        world.crash(1, false, 10 * MILLI);
        world.run_for(100 * MILLI);
        world.settle();
        // After this, all nodes have heard of this start.
        world.done(1, 5);
        world.kill(3, false);
        world.settle_among(&[1, 2]);
        world.done(2, 10);
        world.kill(2, false);
        world.take_copy(1);
        world.start(1);
        world.start(3);
        world.run_for(5 * SECOND);
        assert!(world.leader().is_none(), "what 1 and 2 had acknowledged would be gone");
        assert!(world.place(1).is_none(), "it has stopped");
        world.start(1);
        world.run_for(SECOND);
        assert!(world.place(1).is_none(), "and stops again, if it starts");
        world.start(2);
        world.settle_among(&[2, 3]);
        finish(&mut world);
    }
}

#[test]
fn s21_a_copy_that_was_made_while_the_node_ran_is_known_by_what_it_acknowledged_since() {
    for seed in 0..20 {
        let mut profile = Profile::quiet(3);
        profile.config.roll_call_interval = Duration::from_millis(50);
        let mut world = World::scripted(seed, profile);
        world.settle();
        world.done(1, 5);
        world.run_for(100 * MILLI);
        world.perform(Act::Copy { node: 1 });
        world.done(1, 5);
        world.run_for(100 * MILLI);
        world.done(1, 1);
        world.run_for(100 * MILLI);
        world.kill(3, false);
        world.settle_among(&[1, 2]);
        world.done(2, 10);
        world.kill(2, false);
        world.take_copy(1);
        world.start(1);
        world.start(3);
        world.run_for(5 * SECOND);
        assert!(world.leader().is_none() && world.place(1).is_none());
        world.start(2);
        world.settle_among(&[2, 3]);
        finish(&mut world);
    }
}

#[test]
fn s21_where_members_come_back_from_copies_the_newest_one_leads_in_whatever_order_they_start() {
    for seed in 0..30 {
        let mut world = World::scripted(seed, Profile::quiet(3));
        world.settle();
        for id in [1, 2] {
            world.done(id, 5);
            world.perform(Act::Copy { node: id });
            world.crash(id, false, 10 * MILLI);
            world.run_for(100 * MILLI);
            world.settle();
        }
        world.done(1, 5);
        // After this, node 3 has those entries too.
        world.run_for(SECOND);
        (1..=3).for_each(|id| world.kill(id, false));
        [1, 2].into_iter().for_each(|id| world.take_copy(id));
        world.accept_copies();
        let order = [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]][seed as usize % 6];
        for id in order {
            assert!(world.leader().is_none(), "node {id} may have the newest copy");
            world.start(id);
            world.run_for(seed * SECOND / 2);
        }
        world.settle();
        order.into_iter().for_each(|id| world.done(id, 5));
        // The nodes restart one after the other, without the setting.
        world.profile.config.accept_older_copy = false;
        for id in order {
            world.crash(id, seed % 2 == 0, 10 * MILLI);
            world.run_for(seed * 10 * MILLI);
        }
        world.settle();
        order.into_iter().for_each(|id| world.done(id, 5));
        finish(&mut world);
    }
}

/// Without a majority, nobody can remove the refused member or let it join again.
#[test]
fn s21_an_older_copy_without_which_there_is_no_majority_takes_part_once_it_is_accepted_and_nothing_is_lost() {
    for seed in 0..20 {
        let mut world = World::scripted(seed, Profile::quiet(2));
        world.settle();
        world.done(1, 5);
        world.perform(Act::Copy { node: 1 });
        world.crash(1, false, 10 * MILLI);
        world.run_for(100 * MILLI);
        world.settle();
        world.done(1, 5);
        world.take_copy(1);
        world.start(1);
        world.run_for(5 * SECOND);
        assert!(world.place(1).is_none() && world.leader().is_none());
        world.kill(2, false);
        world.accept_copies();
        [1, 2].into_iter().for_each(|id| world.start(id));
        world.settle();
        [1, 2].into_iter().for_each(|id| world.done(id, 5));
        finish(&mut world);
    }
}

/// Gives a node another program, and waits until it follows a leader again.
fn deploy(world: &mut World, id: u64, versions: &[u32]) {
    world.perform(Act::Deploy { node: id, versions: versions.to_vec(), down: 10 * MILLI });
    assert!(world.run_until_so(SOON, |w| w.place(id).is_some()));
    world.settle();
}

fn set_version(world: &mut World, id: u64, version: u32) -> Result<Reply, raftify_core::Error> {
    let token =
        world.ask(id, Op::Version, Request::Admin(AdminCommand::SetVersion(version)), Some(5 * SECOND)).unwrap();
    world.outcome(token)
}

fn in_force(world: &World, id: u64) -> u32 {
    world.hosts[&id].life.as_ref().unwrap().core.cluster().machine_version().number
}

#[test]
fn s22_a_deploy_changes_nothing_until_every_member_has_it_and_somebody_says_so() {
    for seed in 0..10 {
        let mut profile = if seed % 2 == 0 { Profile::quiet(3) } else { snapshotting(3) };
        profile.versions = 2;
        profile.durable_machine = seed % 3 == 0;
        let mut world = World::scripted(seed, profile);
        world.settle();
        world.done(1, 5);
        for id in 1..=3 {
            let error = set_version(&mut world, id, 2).unwrap_err();
            assert_eq!((error.code, error.committed), (ErrorCode::Membership, Committed::No), "{error}");
            deploy(&mut world, id, &[1, 2]);
            world.done(id, 5);
        }
        // The old program may come back, and holds the change up again.
        deploy(&mut world, 2, &[]);
        assert!(set_version(&mut world, 1, 2).unwrap_err().message.contains("node 2 does not support version 2"));
        deploy(&mut world, 2, &[1, 2]);
        assert_eq!((1..=3).map(|id| in_force(&world, id)).max(), Some(1));
        set_version(&mut world, 3, 2).unwrap();
        (1..=3).for_each(|id| world.done(id, 15));
        assert_eq!((1..=3).map(|id| in_force(&world, id)).min(), Some(2));
        // A replay applies the commands of before in the version of before.
        (1..=3).for_each(|id| world.crash(id, true, 10 * MILLI));
        world.settle();
        finish(&mut world);
    }
}

#[test]
fn s22_a_member_that_comes_back_with_an_older_program_stores_and_votes_and_takes_no_calls() {
    for seed in 0..10 {
        let mut profile = if seed % 2 == 0 { Profile::quiet(3) } else { snapshotting(3) };
        profile.versions = 2;
        let mut world = World::scripted(seed, profile);
        world.settle();
        (1..=3).for_each(|id| deploy(&mut world, id, &[1, 2]));
        let leader = world.settle();
        let (old, other) = (world.others(leader)[0], world.others(leader)[1]);
        // The leader must have heard from every member since the restarts.
        [old, other, leader].into_iter().for_each(|id| world.done(id, 5));
        // It gets the entry with another program than it had when the leader asked.
        let token =
            world.ask(leader, Op::Version, Request::Admin(AdminCommand::SetVersion(2)), Some(5 * SECOND)).unwrap();
        world.run_for(seed * 300);
        let versions = if seed % 3 == 0 { vec![] } else { vec![1] };
        world.perform(Act::Deploy { node: old, versions, down: 5 * MILLI });
        world.outcome(token).unwrap();
        world.done(leader, 15);
        world.run_for(2 * SECOND);
        let token = world.read(old, Some(SECOND)).unwrap();
        assert_eq!(world.outcome(token).unwrap_err().code, ErrorCode::FormatTooNew);
        // Its vote and its disk still count, and the leadership comes to the one that can serve.
        world.kill(leader, false);
        let serves = |w: &mut World| w.leader() == Some(other);
        assert!(world.run_until_so(SOON, serves), "{}", world.describe());
        world.done(other, 5);
        world.start(leader);
        deploy(&mut world, old, &[1, 2]);
        world.done(old, 5);
        finish(&mut world);
    }
}

fn active_formats(world: &World) -> Vec<u32> {
    world.hosts.values().filter_map(|host| Some(host.life.as_ref()?.core.cluster().format().number)).collect()
}

/// Restarts a node with a release that supports this format, and waits until it follows a leader.
fn install_release(world: &mut World, id: u64, format: u32) {
    world.perform(Act::Release { node: id, format, down: 10 * MILLI });
    assert!(world.run_until_so(SOON, |w| w.place(id).is_some()));
    world.settle();
}

#[test]
fn s24_the_format_is_raised_after_the_last_upgrade_and_old_commands_replay_in_the_old_one() {
    for seed in 0..10 {
        let mut profile = if seed % 2 == 0 { Profile::quiet(3) } else { snapshotting(3) };
        (profile.formats, profile.durable_machine) = (2, seed % 3 == 0);
        let mut world = World::scripted(seed, profile);
        world.settle();
        for (id, format) in [(1, 2), (2, 2), (1, 1), (3, 2)] {
            install_release(&mut world, id, format);
            world.done(id, 5);
            assert_eq!(active_formats(&world), [1; 3]);
        }
        install_release(&mut world, 1, 2);
        assert!(world.run_until_so(SOON, |w| active_formats(w) == [2; 3]));
        (1..=3).for_each(|id| world.done(id, 5));
        (1..=3).for_each(|id| world.crash(id, true, 10 * MILLI));
        world.settle();
        finish(&mut world);
    }
}

#[test]
fn s24_a_member_that_is_rolled_back_after_announcing_a_format_applies_nothing_in_it() {
    for seed in 0..10 {
        let mut profile = if seed % 2 == 0 { Profile::quiet(3) } else { snapshotting(3) };
        profile.formats = 2;
        let mut world = World::scripted(seed, profile);
        world.settle();
        (1..=2).for_each(|id| install_release(&mut world, id, 2));
        // Node 3 must come back as a follower, so that the entry does not depend on it.
        world.kill(3, false);
        assert!(world.run_until_so(SOON, |w| w.leader().is_some_and(|leader| leader != 3)));
        world.perform(Act::Release { node: 3, format: 2, down: 10 * MILLI });
        let announced = |w: &mut World| {
            let status = w.leader().and_then(|id| w.hosts[&id].life.as_ref()?.core.status().format);
            status.is_some_and(|format| format.waiting_for.is_empty())
        };
        assert!(world.run_until_so(SOON, announced));
        world.run_for(200 + seed * 300);
        world.perform(Act::Release { node: 3, format: 1, down: seed % 3 * SECOND });
        assert!(world.run_until_so(SOON, |w| w.oracle.newest_format == 2));
        world.done(1, 40);
        world.run_for(3 * SECOND);
        install_release(&mut world, 3, 2);
        world.done(3, 5);
        finish(&mut world);
    }
}
