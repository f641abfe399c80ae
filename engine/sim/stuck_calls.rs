//! Scenarios for commands that block the leader in the prepare step (S27, prepare step). They use the default timeouts.

use std::time::Duration;

use raftify_core::types::budget::Account;
use raftify_core::types::prepare::{PrepareMode, SlowCall, SlowCallState};
use raftify_core::types::request::{Attempt, InSession, Reply, Request, Token};
use raftify_core::{Committed, ErrorCode, PREPARE_FORMAT};

use crate::restarts::{NEVER, ask, core};
use crate::sim::act::Act;
use crate::sim::client_state::Op;
use crate::sim::profile::Profile;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;
use crate::slow_leaders::{profile, started};
use crate::transactions::assert_logged;

const DEADLINE: Option<u64> = Some(5 * SECOND);

/// Returns a cluster that node 1 leads.
fn cluster(nodes: u64, drain: u64) -> World {
    let mut profile = Profile { formats: PREPARE_FORMAT, ..profile(nodes) };
    (profile.config.prepare, profile.config.format) = (PrepareMode::Always, PREPARE_FORMAT);
    profile.config.drain_timeout = Duration::from_micros(drain);
    started(1, profile)
}

/// Makes a proposed command take this long on whichever leader runs it.
fn taking(world: &mut World, proposed: Option<(Token, u64)>, time: u64) -> Token {
    let (token, command) = proposed.unwrap();
    world.clients.call_times.insert(command, time);
    token
}

fn propose_taking(world: &mut World, node: u64, time: u64, timeout: Option<u64>) -> Token {
    let proposed = world.propose_in_own_session(node, timeout);
    taking(world, proposed, time)
}

#[track_caller]
fn assert_rejected(world: &mut World, token: Token) {
    let error = world.outcome(token).unwrap_err();
    assert_eq!((error.code, error.committed, error.retryable()), (ErrorCode::Timeout, Committed::No, false), "{error}");
    assert!(error.message.contains("Shop.order was not committed, because it had blocked node 1"), "{error}");
}

#[track_caller]
fn assert_only_node_1_is_blocked(world: &mut World) {
    world.run_for(40 * SECOND);
    world.done(2, 1);
    assert_eq!(world.led_terms.len(), 1);

    let stuck = [SlowCall { node: 1, name: "Shop.order".into(), state: SlowCallState::Stuck }];
    for node in 1..=3 {
        assert_eq!(core(world, node).slow_calls(), stuck);
        assert_eq!(core(world, node).status().store_alarm, (node == 1).then(|| stuck[0].to_string()));
    }
}

#[test]
fn s27_a_stuck_call_alone_is_rejected_at_its_own_deadline() {
    for (node, in_session) in [(1, true), (2, true), (1, false), (2, false)] {
        let mut world = cluster(3, 5 * SECOND);
        // The next three commands share a batch.
        let first = propose_taking(&mut world, node, 500 * MILLI, None);
        world.run_for(100 * MILLI);
        let before = propose_taking(&mut world, 3, 0, None);
        world.run_for(100 * MILLI);
        let proposed =
            if in_session { world.propose_in_own_session(node, DEADLINE) } else { world.propose(node, DEADLINE) };
        let stuck = taking(&mut world, proposed, NEVER);
        world.run_for(100 * MILLI);
        let after = propose_taking(&mut world, 2, 0, None);

        assert_rejected(&mut world, stuck);
        [first, before, after].into_iter().for_each(|token| assert_logged(&mut world, token));
        assert_only_node_1_is_blocked(&mut world);
    }
}

#[test]
fn s27_the_retry_of_a_stuck_call_gets_its_rejection_from_the_next_leader() {
    let mut world = cluster(3, 5 * SECOND);
    let Ok(Reply::Session(session)) = ask(&mut world, 1, Request::OpenSession) else { panic!("no session") };

    for (node, retry, wait) in [(1, false, 30 * SECOND), (2, true, 0)] {
        let place = InSession { session, sequence: 1, first_open: 1, attempt: Attempt { retry, ..Attempt::default() } };
        let proposed = world.propose_for(&Account::default(), node, Some(place));
        let token = taking(&mut world, proposed, NEVER);
        world.run_for(wait);
        assert!(world.result(token).is_none());
        assert_rejected(&mut world, token);
    }
    assert_only_node_1_is_blocked(&mut world);
}

#[test]
fn s27_a_requested_transfer_does_not_pass_on_a_stuck_call() {
    for drain in [0, 2 * SECOND] {
        let mut world = cluster(3, drain);
        let stuck = propose_taking(&mut world, 2, NEVER, None);
        world.run_for(2 * SECOND);
        ask(&mut world, 3, Request::TransferLeader(None)).unwrap();

        assert_rejected(&mut world, stuck);
        assert_only_node_1_is_blocked(&mut world);
    }
}

#[test]
fn s27_a_transfer_to_a_node_that_is_down_rejects_no_call() {
    let mut world = cluster(3, 2 * SECOND);
    world.perform(Act::Crash { node: 3, power: false, down: NEVER });
    world.run_for(5 * SECOND);
    let slow = propose_taking(&mut world, 1, 8 * SECOND, None);
    world.run_for(SECOND);
    let transfer = world.ask(1, Op::Other, Request::TransferLeader(Some(3)), DEADLINE).unwrap();

    assert_logged(&mut world, slow);
    world.outcome(transfer).unwrap_err();
}

#[test]
fn s27_a_transfer_rejects_no_call_that_is_quick_or_ends_during_the_drain() {
    for (drain, time) in [(0, 800 * MILLI), (5 * SECOND, 3 * SECOND)] {
        let mut world = cluster(3, drain);
        let call = propose_taking(&mut world, 2, time, DEADLINE);
        world.run_for(time / 2);
        let transfer = world.ask(1, Op::Other, Request::TransferLeader(None), DEADLINE).unwrap();

        assert_logged(&mut world, call);
        world.outcome(transfer).unwrap();
    }
}

#[test]
fn s27_an_optional_handover_waits_for_a_slow_call_beyond_the_drain() {
    let mut world = cluster(3, 2 * SECOND);
    let slow = propose_taking(&mut world, 2, 20 * SECOND, None);
    world.perform(Act::Freeze { node: 1, period: 400 * MILLI, long: NEVER });
    world.run_for(15 * SECOND);
    assert_eq!((world.handovers.len(), world.leader()), (1, Some(1)));

    assert_logged(&mut world, slow);
    assert!(world.run_until_so(5 * SECOND, |w| w.leader().is_some_and(|leader| leader != 1)));
}

#[test]
fn s27_a_slow_call_within_its_deadline_is_only_named_for_a_minute() {
    let mut world = cluster(3, 5 * SECOND);
    let texts = |world: &World| {
        let status = core(world, 1).status();
        assert_eq!(status.store_alarm, None);
        status.store_notice.unwrap_or_default()
    };
    let quick = propose_taking(&mut world, 2, 800 * MILLI, DEADLINE);
    assert_logged(&mut world, quick);
    assert_eq!(texts(&world), "");

    let slow = propose_taking(&mut world, 2, 12 * SECOND, Some(15 * SECOND));
    world.run_for(10 * SECOND);
    assert!(texts(&world).starts_with("Shop.order is slow"));
    assert_logged(&mut world, slow);
    assert!(texts(&world).starts_with("Shop.order has blocked node 1 for 1"));

    world.run_for(61 * SECOND);
    assert_eq!((texts(&world), world.led_terms.len()), (String::new(), 0));
}

#[test]
fn s27_a_leader_without_a_successor_finishes_a_late_call() {
    let mut world = cluster(1, 5 * SECOND);
    let late = propose_taking(&mut world, 1, 45 * SECOND, None);
    world.run_for(40 * SECOND);
    assert!(core(&world, 1).status().store_alarm.is_some());

    assert_logged(&mut world, late);
    assert_eq!(core(&world, 1).status().store_alarm, None);
}
