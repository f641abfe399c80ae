//! Callers that go while their commands wait on the leader (S39, admission). The model is a log without a queue:
//! whatever a caller has sent before it went is applied before anything that is sent afterwards, or never.

use std::collections::BTreeSet;
use std::time::Duration;

use raftify_core::ErrorCode;
use raftify_core::types::budget::{Account, Budget};
use raftify_core::types::request::{Attempt, InSession, Reply, Request, Token};

use crate::restarts::{ask, cluster};
use crate::sim::act::Act;
use crate::sim::draws::mix;
use crate::sim::profile::Profile;
use crate::sim::run::finish;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

const COST: u64 = 8 * MILLI;

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Cancels,
    Disconnects,
    /// The caller is the member's own application.
    MemberCrashes,
    MemberRestartsUnnoticed,
}

#[derive(Clone, Copy, Debug)]
enum Disturbance {
    Nothing,
    Reset,
    /// New connections are refused for a while, as if the member had ended.
    LongReset,
    Snapshot,
    Transfer,
}

/// The commands that one caller has sent at once.
#[derive(Default)]
struct Import {
    client: Account,
    tokens: Vec<Token>,
    commands: Vec<u64>,
}

pub fn started(seed: u64) -> World {
    let mut profile = Profile { tick: 100 * MILLI, padding: 0, resets: 1.0, ..Profile::quiet(3) };
    profile.config.tick_interval = Duration::from_millis(100);
    cluster(seed, profile)
}

fn import(world: &mut World, client: Option<Account>, node: u64, in_session: bool, count: u64) -> Import {
    let session = match client.as_ref().filter(|_| in_session).map(|_| ask(world, node, Request::OpenSession)) {
        Some(Ok(Reply::Session(session))) => Some(session),
        None => None,
        other => panic!("{other:?}"),
    };

    let mut import = Import::default();
    for sequence in 1..=count {
        let place = session.map(|session| InSession { session, sequence, first_open: 1, attempt: Attempt::default() });
        let (token, command) = match &client {
            Some(client) => world.propose_for(client, node, place),
            None if in_session => world.propose_in_own_session(node, None),
            None => world.propose(node, None),
        }
        .unwrap();
        world.clients.costs.insert(command, COST);
        import.tokens.push(token);
        import.commands.push(command);
    }
    Import { client: client.unwrap_or_default(), ..import }
}

fn disturb(world: &mut World, disturbance: Disturbance, node: u64) {
    let peers = world.others(node);
    match disturbance {
        Disturbance::Nothing => {}
        Disturbance::Reset => world.perform(Act::Reset { node, peers, long: 0 }),
        Disturbance::LongReset => world.perform(Act::Reset { node: 2, peers: vec![1], long: 300 * MILLI }),
        Disturbance::Snapshot => world.perform(Act::Snapshot { node: 1, timeout: None }),
        Disturbance::Transfer => world.perform(Act::Transfer { node: 1, to: Some(3), timeout: None }),
    }
}

/// Ends a caller, and returns once its node can have told the leader.
fn end(world: &mut World, how: End, node: u64, import: Import) {
    match how {
        End::Cancels => world.forget_calls(node, &[], &import.tokens),
        End::Disconnects => world.forget_calls(node, &[import.client], &import.tokens),
        End::MemberCrashes => world.perform(Act::Crash { node, power: false, down: 5 * SECOND }),
        End::MemberRestartsUnnoticed => world.perform(Act::Crash { node, power: true, down: 10 * MILLI }),
    }
    world.run_for(SECOND);
}

fn assert_all_succeed(world: &mut World, tokens: &[Token], case: impl std::fmt::Debug) {
    for token in tokens {
        let error = world.outcome(*token).err();
        assert!(error.as_ref().is_none_or(|error| error.code == ErrorCode::ApplyFailed), "{case:?}: {error:?}");
    }
}

pub fn applied(world: &World, node: u64) -> &[u64] {
    &world.hosts[&node].life.as_ref().unwrap().machine.commands
}

#[test]
fn s39_a_caller_that_has_gone_overwrites_nothing_and_the_others_lose_nothing() {
    use Disturbance::{LongReset, Nothing, Reset, Snapshot, Transfer};
    use End::{Cancels, Disconnects, MemberCrashes, MemberRestartsUnnoticed};

    let seeds = crate::number("RAFTIFY_SIM_SEEDS").unwrap_or(40.0) as u64;
    for seed in (crate::base()..).take(seeds as usize) {
        let draw = |stream, count: u64| mix(mix(seed, stream), 1) % count;
        let how = [Cancels, Disconnects, MemberCrashes, MemberRestartsUnnoticed][draw(1, 4) as usize];
        let disturbance = [Nothing, Reset, LongReset, Snapshot, Transfer][draw(2, 5) as usize];
        let is_client = matches!(how, Cancels | Disconnects);
        let node = if is_client { 1 + draw(3, 2) } else { 2 };
        let case = (seed, how, disturbance, node);

        let (mut world, budget) = (started(seed), Budget::for_replies(u64::MAX));
        let survivor = if is_client { 2 } else { 3 };
        let other = import(&mut world, Some(budget.account()), survivor, draw(4, 2) == 0, draw(5, 2) * 150);
        let leaving =
            import(&mut world, is_client.then(|| budget.account()), node, draw(6, 2) == 0, 200 + draw(7, 500));
        let commands: BTreeSet<u64> = leaving.commands.iter().copied().collect();

        world.run_for(draw(8, 400) * MILLI);
        disturb(&mut world, disturbance, node);
        world.run_for(draw(9, 400) * MILLI);
        end(&mut world, how, node, leaving);

        let (token, correction) = world.propose_in_own_session(3, None).unwrap();
        assert_all_succeed(&mut world, &[token], case);
        assert_all_succeed(&mut world, &other.tokens, case);
        world.run_for(10 * SECOND);

        let later = applied(&world, 3).iter().skip_while(|command| **command != correction);
        assert_eq!(later.filter(|command| commands.contains(command)).count(), 0, "{case:?}");
        finish(&mut world);
    }
}

#[test]
fn s39_a_reset_between_members_drops_no_waiting_command() {
    for disturbance in [Disturbance::Reset, Disturbance::LongReset] {
        for in_session in [false, true] {
            let mut world = started(1);
            let import = import(&mut world, None, 2, in_session, 500);
            world.run_for(SECOND / 2);
            disturb(&mut world, disturbance, 2);

            assert_all_succeed(&mut world, &import.tokens, (disturbance, in_session));
            let order = applied(&world, 2).iter().filter(|command| import.commands.contains(command));
            assert!(order.eq(&import.commands), "{disturbance:?}");
        }
    }
}

#[test]
fn s39_a_client_that_closes_on_a_follower_keeps_its_short_backlog() {
    for in_session in [false, true] {
        let mut world = started(1);
        let client = Budget::for_replies(u64::MAX).account();
        let import = import(&mut world, Some(client), 2, in_session, 200);
        world.run_for(300 * MILLI);
        world.forget_calls(2, &[], &import.tokens);

        world.run_for(3 * SECOND);
        assert!(applied(&world, 1).ends_with(&import.commands));
    }
}
