//! Scenarios for transactions that span batches: immediate answers and draining (S36, transactions).

use std::time::Duration;

use raftify_core::PREPARE_FORMAT;
use raftify_core::types::prepare::PrepareMode;
use raftify_core::types::request::{Reply, Request};
use raftify_core::{Committed, ErrorCode};

use crate::sim::client_state::Op;
use crate::sim::machine::{Transaction, is_statement};
use crate::sim::profile::Profile;
use crate::sim::run::finish;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

const DRAIN: u64 = 2 * SECOND;
const DEADLINE: Option<u64> = Some(10 * SECOND);

fn transaction(world: &mut World, id: u64) -> &mut Transaction {
    &mut world.hosts.get_mut(&id).unwrap().life.as_mut().unwrap().machine.transaction
}

/// Returns a cluster and its leader, whose next command begins a transaction.
fn before_transaction() -> (World, u64) {
    let mut profile = Profile { transactions: true, formats: PREPARE_FORMAT, ..Profile::quiet(3) };
    (profile.config.prepare, profile.config.format) = (PrepareMode::Always, PREPARE_FORMAT);
    profile.config.drain_timeout = Duration::from_micros(DRAIN);
    let mut world = World::scripted(1, profile);
    let leader = world.settle();
    world.done(leader, 1);
    transaction(&mut world, leader).is_requested = true;
    (world, leader)
}

fn in_transaction() -> (World, u64) {
    let (mut world, leader) = before_transaction();
    let (token, _) = world.propose(leader, DEADLINE).unwrap();
    world.outcome(token).unwrap();
    (world, leader)
}

/// Proposes a statement and a command that must wait. Returns their tokens in that order.
fn propose_both(world: &mut World, id: u64) -> [u64; 2] {
    let mut proposed = [(); 2].map(|()| world.propose(id, DEADLINE).unwrap());
    proposed.sort_by_key(|(_, command)| !is_statement(*command));
    proposed.map(|(token, _)| token)
}

pub fn assert_logged(world: &mut World, token: u64) {
    let outcome = world.outcome(token);
    assert!(outcome.as_ref().map_or_else(|error| error.committed == Committed::Yes, |_| true), "{outcome:?}");
}

#[test]
fn s36_only_the_first_reply_of_a_transaction_needs_a_majority() {
    let (mut world, leader) = before_transaction();
    world.cut_off(leader);
    let (first, _) = world.propose(leader, DEADLINE).unwrap();
    world.run_for(20 * MILLI);
    assert!(transaction(&mut world, leader).is_open() && world.result(first).is_none());

    let (mut world, leader) = in_transaction();
    world.cut_off(leader);
    for _ in 0..3 {
        let [statement, _] = propose_both(&mut world, leader);
        if let Err(error) = world.outcome(statement) {
            assert_eq!((error.code, error.committed), (ErrorCode::ApplyFailed, Committed::No), "{error}");
        }
    }
    assert_eq!(world.leader(), Some(leader));
}

#[test]
fn s36_a_planned_change_of_leader_waits_for_the_open_transaction() {
    for (on_leader, request) in
        [(true, Request::TransferLeader(None)), (false, Request::TransferLeader(None)), (true, Request::Leave)]
    {
        let (mut world, leader) = in_transaction();
        let (term, follower) = (world.term(leader), world.others(leader)[0]);
        let token = world.ask(if on_leader { leader } else { follower }, Op::Other, request, DEADLINE).unwrap();
        world.run_for(DRAIN / 4);
        let [statement, waiting] = propose_both(&mut world, follower);
        world.run_for(DRAIN / 4);
        assert!(world.result(statement).is_some() && world.result(token).is_none());
        assert_eq!((world.leader(), world.term(leader)), (Some(leader), term));

        // The waiting command would begin another transaction on this leader.
        *transaction(&mut world, leader) = Transaction { batches: 1, is_requested: true, interruptions: 0 };
        world.run_for(DRAIN / 4);
        assert!(world.result(token).is_some() && world.term(follower) > term);
        world.outcome(token).unwrap();
        assert_logged(&mut world, waiting);
    }
}

#[test]
fn s36_a_transaction_delays_a_transfer_by_at_most_the_drain_timeout() {
    let (mut world, leader) = in_transaction();
    let token = world.ask(leader, Op::Transfer, Request::TransferLeader(None), DEADLINE).unwrap();
    world.run_for(DRAIN - 50 * MILLI);
    assert_eq!(world.leader(), Some(leader));
    world.run_for(100 * MILLI);
    assert!(matches!(world.result(token), Some(Ok(Reply::Leader(successor))) if *successor != leader));
    assert!(!transaction(&mut world, leader).is_open());
    finish(&mut world);
}

/// Returns how often the next leader hears of an interrupted transaction, in its first two batches.
fn interruptions_after(world: &mut World, leader: u64) -> u64 {
    world.cut_off(leader);
    world.run_for(10 * SECOND);
    let successor = world.leader().filter(|successor| *successor != leader).unwrap();
    for _ in 0..2 {
        let (token, _) = world.propose(successor, DEADLINE).unwrap();
        let _ = world.outcome(token);
    }
    transaction(world, successor).interruptions
}

#[test]
fn s36_the_next_leader_hears_once_of_an_interrupted_transaction() {
    let (mut world, leader) = in_transaction();
    world.run_for(20 * MILLI);
    assert_eq!(interruptions_after(&mut world, leader), 1);

    let (mut world, leader) = before_transaction();
    assert_eq!(interruptions_after(&mut world, leader), 0);

    let (mut world, leader) = in_transaction();
    transaction(&mut world, leader).batches = 0;
    world.done(leader, 1);
    assert_eq!(interruptions_after(&mut world, leader), 0, "the transaction had ended");
}

#[test]
fn s36_the_leader_admits_commands_again_if_the_transfer_fails() {
    let (mut world, leader) = in_transaction();
    let target = world.others(leader)[0];
    let token = world.ask(leader, Op::Transfer, Request::TransferLeader(Some(target)), DEADLINE).unwrap();
    let [_, waiting] = propose_both(&mut world, leader);
    world.cut_off(target);
    transaction(&mut world, leader).batches = 1;
    assert_logged(&mut world, waiting);
    assert_eq!(world.outcome(token).unwrap_err().code, ErrorCode::Membership);
    assert_eq!(world.leader(), Some(leader));
}
