//! Scenarios in which a stream between a follower and the leader is reset while a request is in flight (S15, three
//! outcomes). The oracle checks that no command is applied twice.

use raftify_core::types::prepare::PrepareMode;
use raftify_core::types::request::{AdminCommand, MemberChange, Reply, Request, Token};
use raftify_core::{Error, ErrorCode};

use crate::sim::client_state::Op;
use crate::sim::profile::Profile;
use crate::sim::run::finish;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

const DEADLINE: Option<u64> = Some(10 * SECOND);

/// Makes the request on a follower and resets the stream in either direction or both, at each moment of its way.
/// Returns the results, which must all come within a fifth of the election timeout.
fn results(mut profile: Profile, ask: impl Fn(&mut World, u64) -> Token) -> Vec<Result<Reply, Error>> {
    (profile.resets, profile.delay, profile.config.election_tick) = (1.0, (MILLI, MILLI + 1), 100);
    let mut results = Vec::new();
    for (step, directions) in (0..12).flat_map(|step| [0..1, 1..2, 0..2].map(|directions| (step, directions))) {
        let mut world = World::scripted(step, profile.clone());
        let leader = world.settle();
        let follower = world.others(leader)[0];
        world.done(follower, 1);
        world.run_for(SECOND / 2);
        let token = ask(&mut world, follower);
        world.run_for(step * 700);
        for (from, to) in &[(follower, leader), (leader, follower)][directions.clone()] {
            world.reset_stream(*from, *to);
        }
        world.run_for(200 * MILLI);
        let result = world.result(token).unwrap_or_else(|| panic!("still waiting: step {step}, {directions:?}"));
        results.push(result.clone());
        finish(&mut world);
    }
    results
}

#[test]
fn s15_commands_and_reads_survive_a_reset() {
    let requests: [fn(&mut World, u64) -> Token; 3] = [
        |world, node| world.propose(node, DEADLINE).unwrap().0,
        |world, node| world.propose_in_own_session(node, DEADLINE).unwrap().0,
        |world, node| world.read(node, DEADLINE).unwrap(),
    ];
    for ask in requests {
        for prepare in [PrepareMode::Never, PrepareMode::Always] {
            let mut profile = Profile::quiet(3);
            (profile.config.prepare, profile.formats, profile.config.format) = (prepare, 2, 2);
            for error in results(profile, ask).into_iter().filter_map(Result::err) {
                assert_eq!(error.code, ErrorCode::ApplyFailed, "{error}");
            }
        }
    }
}

/// These outcomes are not in the log, so only the leader's answer carries them.
#[test]
fn s15_answers_to_admin_requests_survive_a_reset() {
    let change = |change: MemberChange| {
        move |world: &mut World, node| {
            world.ask(node, Op::Change, Request::ChangeMembers(vec![change.clone()]), DEADLINE).unwrap()
        }
    };
    for result in results(Profile::quiet(3), change(MemberChange::Promote { id: 9 })) {
        assert_eq!(result.unwrap_err().code, ErrorCode::Membership);
    }
    for result in results(Profile::quiet(3), change(MemberChange::Promote { id: 1 })) {
        result.unwrap();
    }
}

#[test]
fn a_leadership_transfer_survives_a_reset() {
    let to_itself =
        |world: &mut World, node| world.ask(node, Op::Transfer, Request::TransferLeader(Some(node)), DEADLINE).unwrap();
    for result in results(Profile::quiet(3), to_itself) {
        result.unwrap();
    }
}

#[test]
fn s25_a_verification_survives_a_reset() {
    let mut world = World::scripted(1, Profile { resets: 1.0, digests: true, ..Profile::quiet(3) });
    let leader = world.settle();
    world.done(leader, 3);
    world.run_for(SECOND);
    let follower = world.others(leader)[0];
    let token = world.ask(leader, Op::Verify, Request::Admin(AdminCommand::Verify), DEADLINE).unwrap();
    // The other follower commits the entries, and this one's digest is lost.
    world.network.cut.insert((follower, leader));
    world.run_for(50 * MILLI);
    assert!(world.result(token).is_some_and(Result::is_ok));
    let is_running = |world: &World| {
        let status = world.hosts[&leader].life.as_ref().unwrap().core.status();
        status.verification.unwrap().running.is_some()
    };
    assert!(is_running(&world));
    world.network.cut.clear();
    world.reset_stream(follower, leader);
    world.run_for(200 * MILLI);
    assert!(!is_running(&world));
}
