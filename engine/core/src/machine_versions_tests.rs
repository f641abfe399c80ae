//! Tests of S22 (versions) on one core. `engine/sim/rules.rs` has those with whole clusters.

use super::*;
use crate::peers::handshake_tests::{fresh_founder, stranger};
use crate::test_cores::{command, founders, leader, log, lone_leader, options, snapshot};
use crate::types::cluster::{ClusterState, Uid};
use crate::types::entry_context::{Context, Origin};
use crate::types::entry_kind::AdminCommand;
use crate::types::error::Committed;
use crate::types::machine::{MachineAnswer, MachineRequest};
use crate::types::machine_version::parse;
use crate::types::request::{Reply, Request};
use crate::types::wire::{PROTOCOL_VERSION, RELEASE, Verdict};
use crate::{Config, Core, CoreOptions};

/// Lets a member greet whose program names these versions. Returns the verdict.
fn greet(core: &mut Core, id: NodeId, versions: &str) -> Verdict {
    let hello = Hello {
        version: PROTOCOL_VERSION,
        release: RELEASE.into(),
        node_id: id,
        to: 1,
        addr: format!("h:{id}"),
        directory: Uid(id.into()).to_bytes(),
        incarnation: Uid(9).to_bytes(),
        start: 20,
        versions: parse("versions", versions).unwrap(),
        ..Hello::default()
    };
    Verdict::try_from(core.receive_hello(&hello).verdict).unwrap()
}

fn with_program(mut core: Core, versions: &str) -> Core {
    core.local.config.versions = parse("versions", versions).unwrap();
    core.program.check_support(&core.local, &core.pipeline, &mut core.requests, &mut core.out);
    core
}

type Answers = Vec<(u64, Result<Reply>)>;

fn run(core: &mut Core) -> (Vec<(u32, usize)>, Answers) {
    run_with(core, &command)
}

/// Lets the core and its machine do all that is to be done. `entry` is what the disk has at an index.
/// Returns the batches of the machine, each as (version, commands), and the answers by token.
fn run_with(core: &mut Core, entry: &dyn Fn(u64) -> Entry) -> (Vec<(u32, usize)>, Answers) {
    let (mut batches, mut ended) = (Vec::new(), Vec::new());
    loop {
        let actions = core.poll();
        ended.extend(actions.completions.into_iter().map(|end| (end.token, end.result)));
        let idle = actions.writes.is_empty() && actions.machine.is_empty() && actions.fetches.is_empty();
        for fetch in &actions.fetches {
            core.fetched(fetch.id, (fetch.low..fetch.high).map(entry).collect());
        }
        if let Some(write) = actions.writes.last() {
            core.written(write.number);
        }
        for request in actions.machine {
            match request {
                MachineRequest::Apply(batch) => {
                    batches.push((batch.version, batch.entries.len()));
                    core.machine_answer(MachineAnswer::Applied { id: batch.id, outcomes: Vec::new() });
                }
                MachineRequest::Restore { id, .. } => core.machine_answer(MachineAnswer::Restored { id }),
                MachineRequest::Snapshot { .. } => {}
                MachineRequest::Prepare(_) | MachineRequest::Digest { .. } => {
                    panic!("the prepare step and digests are off")
                }
            }
        }
        if idle {
            return (batches, ended);
        }
    }
}

fn refusal(core: &mut Core, request: Request) -> Option<Error> {
    core.submit(1, request, None);
    core.poll().completions.into_iter().find(|end| end.token == 1).and_then(|end| end.result.err())
}

#[test]
fn s22_a_version_comes_into_force_only_where_every_member_is_there_and_knows_it() {
    for (own, second, third, number, says) in [
        ("1,2", Some("1,2"), Some("2"), 2, ""),
        ("1,2:a", Some("1,2:a"), Some("1,2"), 2, ""),
        ("1", Some("1,2"), Some("1,2"), 2, "node 1 does not support version 2"),
        ("1,2", Some("1"), Some("1,2"), 2, "node 2 does not support version 2"),
        ("1,2", Some(""), Some("1"), 2, "nodes 2, 3 do not support version 2"),
        ("1,2", Some("1,2"), None, 2, "cannot reach node 3, so its version is unknown"),
        (
            "1,2:a",
            Some("1,2:a"),
            Some("1,2:b"),
            2,
            "node 3 and node 1 define version 2 of the state machine differently",
        ),
        ("1,2,3", Some("1,2,3"), Some("1,2,3"), 3, "the next one is 2"),
        ("1,2", Some("1,2"), Some("1,2"), 0, "versions cannot be downgraded"),
    ] {
        let mut core = with_program(leader(3, true), own);
        core.begin_turn(60_000_000, 1);
        for (id, versions) in [(2, second), (3, third)] {
            if let Some(versions) = versions {
                assert_eq!(greet(&mut core, id, versions), Verdict::Accepted);
            }
        }
        let refused = refusal(&mut core, Request::Admin(AdminCommand::SetVersion(number)));
        let text = refused.as_ref().map_or("", |error| &error.message);
        assert!(text.contains(says) && says.is_empty() == text.is_empty(), "{own} {second:?} {third:?}: {text}");
        assert!(refused.is_none_or(|error| error.committed == Committed::No));
    }
}

#[test]
fn s22_a_version_waits_for_a_library_format_that_every_member_requests() {
    let mut core = lone_leader();
    core.local.config.versions = parse("versions", "1,2").unwrap();
    let plan = |core: &Core| core.program.plan_version(&core.local, &core.consensus, &core.peers, 2).unwrap();
    core.local.config.format = 2;
    assert!(matches!(plan(&core), Planned::Later));
    run(&mut core);
    assert_eq!(core.cluster().format().number, 2);
    assert!(matches!(plan(&core), Planned::Entry(_)));
}

#[test]
fn s22_a_learner_holds_a_version_up_like_a_voter() {
    let mut core = with_program(leader(3, true), "1,2");
    let mut cluster = core.cluster().clone();
    cluster.voters.retain(|id| *id != 3);
    cluster.learners.push(3);
    core.set_cluster(11, cluster);
    greet(&mut core, 2, "1,2");
    greet(&mut core, 3, "1");
    let refused = refusal(&mut core, Request::Admin(AdminCommand::SetVersion(2))).unwrap();
    assert!(refused.message.contains("node 3 does not support version 2"), "{refused}");
}

#[test]
fn s22_a_batch_ends_at_the_change_and_has_one_version() {
    let mut core = with_program(lone_leader(), "1,2");
    let propose =
        |core: &mut Core, tokens: &[u64]| core.propose(tokens.iter().map(|t| (*t, "x".into())).collect(), None);
    propose(&mut core, &[1, 2]);
    core.submit(3, Request::Admin(AdminCommand::SetVersion(2)), None);
    let (batches, ended) = run(&mut core);
    assert_eq!(batches, [(1, 2), (2, 0)], "the machine is told of the change by itself");
    assert!(ended.iter().all(|(_, result)| result.is_ok()), "{ended:?}");
    propose(&mut core, &[4]);
    assert_eq!(run(&mut core).0, [(2, 1)]);
    // A machine that could not go over to it is told once more. The cluster's state stays the same.
    let before = core.cluster().machine_versions().to_vec();
    core.submit(5, Request::Admin(AdminCommand::SetVersion(2)), None);
    assert_eq!(run(&mut core).0, [(2, 0)]);
    assert_eq!(core.cluster().machine_versions(), before);
    let status = core.status().versions.unwrap();
    assert_eq!((status.in_force, status.since_index, status.known[&1].as_slice()), (2, before[0].since, &[1, 2][..]));
}

#[test]
fn s22_who_asked_for_a_version_hears_what_the_machine_made_of_it() {
    for told in [false, true] {
        let mut core = with_program(lone_leader(), "1,2");
        core.submit(3, Request::Admin(AdminCommand::SetVersion(2)), None);
        let (id, at) = loop {
            let actions = core.poll();
            if let Some(MachineRequest::Apply(batch)) = actions.machine.first() {
                break (batch.id, batch.last_index);
            }
            core.written(actions.writes.last().unwrap().number);
        };
        let outcomes = vec![(at, Err("it cannot".to_owned()))];
        core.machine_answer(match told {
            true => MachineAnswer::AppliedAndTold { id, outcomes },
            false => MachineAnswer::Applied { id, outcomes },
        });
        let error = core.poll().completions.remove(0).result.unwrap_err();
        assert_eq!((error.code, error.committed, error.index), (ErrorCode::ApplyFailed, Committed::Yes, Some(at)));
        assert!(core.status().versions.unwrap().refused);
        core.submit(4, Request::Admin(AdminCommand::SetVersion(2)), None);
        assert!(matches!(run(&mut core).1.as_slice(), [(4, Ok(_))]), "it may be tried again");
        assert!(!core.status().versions.unwrap().refused);
    }
}

#[test]
fn s22_a_version_counts_as_set_where_nothing_is_left_to_be_done_and_members_are_away() {
    for refused in [false, true] {
        let mut core = changed("1,2");
        core.begin_turn(60_000_000, 1);
        core.program.machine_heard_version(refused);
        core.submit(1, Request::Admin(AdminCommand::SetVersion(2)), None);
        let ended = core.poll().completions.into_iter().find(|end| end.token == 1).map(|end| end.result);
        match refused {
            true => assert!(matches!(ended, Some(Err(error)) if error.message.contains("version is unknown"))),
            false => assert!(!matches!(ended, Some(Err(_)))),
        }
    }
}

#[test]
fn s22_no_cluster_begins_in_a_version_that_a_founder_does_not_know() {
    for (own, second, third, begins) in [
        ("", "", "", Some(1)),
        ("1,2", "2", "1,2,3", Some(2)),
        ("2", "2", "2", Some(2)),
        ("", "1,2", "1", Some(1)),
        ("1,2", "3", "1,2,3", None),
        ("", "2", "2", None),
        ("2:a", "2:b", "2:a", None),
    ] {
        let mut core = with_program(fresh_founder(3, &[]), own);
        let digest = core.local.digest();
        for (id, versions) in [(2, second), (3, third)] {
            let versions = parse("versions", versions).unwrap();
            core.receive_hello(&Hello { to: 1, digest, versions, ..stranger(id, None) });
        }
        let founders = [2, 3];
        assert_eq!(
            crate::peers::bootstrap::founding_version(&core.local, &core.peers, founders.iter())
                .map(|version| version.number),
            begins,
            "{own} {second} {third}"
        );
        let why = crate::peers::bootstrap::founders_without_version(&core.local, &core.peers);
        assert_eq!(why.is_some(), begins.is_none(), "{own} {second} {third}: {why:?}");
        assert!(
            why.is_none_or(|why| why.contains("node 2 supports version") && why.contains("run the same application"))
        );
    }
}

#[test]
fn s22_where_nobody_uses_versions_nothing_is_said_of_them() {
    let mut core = lone_leader();
    core.propose(vec![(1, "x".into())], None);
    assert_eq!(run(&mut core).0, [(0, 1)]);
    assert!(core.hello(2).versions.is_empty() && core.status().versions.is_none());
    core.submit(2, Request::Admin(AdminCommand::SetVersion(1)), None);
    let last = core.positions().last;
    assert!(run(&mut core).1.iter().all(|(_, result)| result.is_ok()));
    assert_eq!(core.positions().last, last, "the first version is in force without an entry");
    // These bytes are what earlier releases wrote, and have to read.
    let cluster = ClusterState::founding(&founders().into_iter().take(1).collect());
    assert_eq!(cluster.encode_to_vec(), [10, 7, 8, 1, 18, 3, b'h', b':', b'1', 18, 1, 1, 56, 2]);
}

/// Returns node 1, which leads three members, after version 2 has come into force at index 11.
fn changed(own: &str) -> Core {
    let mut core = with_program(leader(3, true), own);
    let mut cluster = core.cluster().clone();
    cluster.set_machine_version(MachineVersion { number: 2, hash: 0, since: 11 });
    core.submit(7, Request::Read, None);
    core.propose(vec![(8, "x".into())], None);
    core.set_cluster(11, cluster);
    core
}

#[test]
fn s22_a_node_whose_program_lacks_the_version_says_why_and_takes_no_calls() {
    for (own, why) in [
        ("", "version 2 of the state machine is active since index 11, but this application supports version 1"),
        ("1", "run the new application on this node"),
        ("2", "must apply commands of version 1 of the state machine"),
        ("1,3", "run "),
    ] {
        let mut core = changed(own);
        let actions = core.poll();
        let told = actions.events.iter().filter(|event| matches!(event, Event::HeldBack { .. })).count();
        assert_eq!(told, 1, "{own}");
        let mut ended: Vec<_> =
            actions.completions.iter().map(|end| (end.token, end.result.clone().unwrap_err())).collect();
        ended.sort_by_key(|(token, _)| *token);
        assert!(
            matches!(ended.as_slice(), [(7, _), (8, _)]),
            "{own}: what waited for the machine has ended: {ended:?}"
        );
        for request in [Request::Read, Request::Propose("x".into()), Request::OpenSession] {
            let error = refusal(&mut core, request).unwrap();
            assert_eq!((error.code, error.committed), (ErrorCode::FormatTooNew, Committed::No));
            assert!(error.message.contains(why) && error.message.contains("cannot serve requests"), "{error}");
        }
        assert!(core.status().error.unwrap().contains(why));
        assert!(run(&mut core).0.is_empty(), "{own}");
    }
    assert!(!changed("1,2").program.is_held_back());
}

#[test]
fn s22_an_application_that_has_dropped_the_active_version_is_told_each_way_out() {
    let error = with_program(leader(3, true), "1,2").status().error;
    assert_eq!(error, None);

    let error = changed("2").status().error.unwrap();
    for way_out in ["`Since`", "`before=`", "`Datastore` needs a new `version=` only for a migration", "keep version 1"]
    {
        assert!(error.contains(way_out), "{error}");
    }
}

#[test]
fn s22_a_leader_that_cannot_serve_hands_over_to_a_member_that_can() {
    for (second, third, successor) in [("1,2", "1", Some(2)), ("1", "1,2", Some(3)), ("1", "1", None)] {
        let mut core = changed("1");
        greet(&mut core, 2, second);
        greet(&mut core, 3, third);
        for peer in [2, 3] {
            core.connected(peer, true);
        }
        core.tick();
        assert_eq!(core.consensus.transferee(), successor, "{second} {third}");
    }
}

#[test]
fn s22_a_node_that_tells_no_versions_is_let_in_only_where_none_came_into_force() {
    let mut core = with_program(leader(3, true), "1,2");
    assert_eq!(greet(&mut core, 2, ""), Verdict::Accepted);
    let mut core = changed("1,2");
    assert_eq!([greet(&mut core, 2, ""), greet(&mut core, 3, "1")], [Verdict::Version, Verdict::Accepted]);
    for (versions, joins) in [("", false), ("1", false), ("2", true), ("1,2", true)] {
        let versions = parse("versions", versions).unwrap();
        let join =
            Request::Join { id: 4, addr: "h:4".into(), directory: vec![4; 16], learner: false, versions, format: 1 };
        assert_eq!(refusal(&mut core, join).is_none(), joins);
    }
}

/// Its first handshake has no versions. The answer says that versions are in use.
#[test]
fn s22_a_program_that_names_no_versions_tells_the_first_one_once_it_has_heard_of_any() {
    let mut core = leader(3, true);
    core.poll();
    assert!(core.hello(2).versions.is_empty());
    greet(&mut core, 2, "1,2");
    assert!(core.poll().hello_changed);
    assert_eq!(core.hello(3).versions, [MachineVersion::FIRST]);
}

#[test]
fn s22_a_node_that_tells_no_versions_is_refused_as_soon_as_the_log_names_one() {
    let mut core = lone_leader();
    assert_eq!(greet(&mut core, 2, ""), Verdict::Accepted);
    core.poll();
    let index = core.local.core_applied + 1;
    core.program.note_named_version(&core.local, &core.peers, &mut core.out, &change(index, 2));
    assert!(core.poll().disconnect.contains(&2));
    assert_eq!(core.hello(2).versions, [MachineVersion::FIRST], "the others hear of it");
    assert_eq!(greet(&mut core, 2, ""), Verdict::Version);
    assert_eq!(greet(&mut core, 2, "1"), Verdict::Accepted);
    core.program.overwritten_from(index);
    assert_eq!(greet(&mut core, 2, ""), Verdict::Accepted, "another leader's log has no such entry");
}

#[test]
fn s22_a_command_of_long_ago_keeps_its_version_through_any_number_of_changes() {
    let mut cluster = ClusterState::default();
    for number in 2..=100 {
        cluster.set_machine_version(MachineVersion { number, hash: 0, since: u64::from(number) * 10 });
    }
    for (index, number) in [(1, 1), (20, 1), (21, 2), (30, 2), (31, 3), (1000, 99), (1001, 100)] {
        assert_eq!(cluster.machine_version_at(index).number, number, "{index}");
    }
}

fn change(index: u64, number: u32) -> Entry {
    let origin = Origin { node: 9, start: 9, sequence: index };
    let context = Context { kind: EntryKind::SetVersion, time_us: 0, origin }.encode();
    let data = MachineVersion { number, ..MachineVersion::FIRST }.encode_to_vec().into();
    Entry { data, context, ..command(index) }
}

/// The entry at an index of a log with two changes.
fn entry(index: u64, first: u32) -> Entry {
    match index {
        13 => change(index, first + 1),
        16 => change(index, first + 2),
        _ => command(index),
    }
}

/// Returns the batches of a node that is restarted. Its snapshot at index 10 has a state of version
/// `first`, and its log goes to 20. The cluster's state is stored as of index `stored`.
fn replayed(first: u32, stored: u64, versions: &str) -> (Core, Vec<(u32, usize)>) {
    let mut then = ClusterState::founding(&founders());
    then.incarnation = Uid(9).to_bytes();
    let version = |since, number| MachineVersion { number, hash: 0, since };
    if first > 1 {
        then.set_machine_version(version(7, first));
    }
    let mut now = then.clone();
    for (since, number) in [(13, first + 1), (16, first + 2)].into_iter().filter(|(since, _)| *since <= stored) {
        now.set_machine_version(version(since, number));
    }
    let mut state = log(Some(snapshot(10, 2, &then)), (stored, now), 20);
    (state.hard_state.commit, state.identity.incarnation) = (20, Some(Uid(9)));
    let entries = (stored + 1..=20).map(|index| entry(index, first)).collect();
    let config = Config { versions: parse("versions", versions).unwrap(), ..Config::default() };
    let mut core = Core::new(CoreOptions { config, entries, ..options(state) }).unwrap();
    core.begin_turn(1, 1);
    let (batches, _) = run_with(&mut core, &|index| entry(index, first));
    (core, batches)
}

#[test]
fn s22_a_replay_gives_each_command_in_the_version_of_its_time() {
    for stored in [10, 12, 13, 15, 16, 20] {
        for (first, versions, batches, applied_index) in [
            (1, "1,2,3", &[(1, 2), (2, 0), (2, 2), (3, 0), (3, 4)][..], 20),
            (1, "1,2", &[(1, 2), (2, 0), (2, 2)], 15),
            (1, "1", &[(1, 2)], 12),
            (1, "", &[(0, 2)], 12),
            (1, "2,3", &[], 0),
            (2, "2,3,4", &[(2, 2), (3, 0), (3, 2), (4, 0), (4, 4)], 20),
            (2, "1", &[], 0),
        ] {
            let (core, given) = replayed(first, stored, versions);
            assert_eq!((given.as_slice(), core.applied()), (batches, applied_index), "{first} {versions:?} {stored}");
            assert_eq!(core.program.is_held_back(), applied_index < 20, "{first} {versions:?} {stored}");
        }
    }
}
