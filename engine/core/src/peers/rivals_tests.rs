//! Tests of other clusters (S11): no cluster is founded beside another, and where there are two,
//! both say so.

use std::collections::BTreeMap;
use std::time::Duration;

use super::handshake_tests::{fresh_founder, lone_founder, stranger};
use crate::types::cluster::{ClusterState, Member, Uid};
use crate::types::request::Request;
use crate::types::status::Event;
use crate::types::wire::{Hello, Verdict, Welcome};
use crate::{Core, founding_digest};

const OTHER: Uid = Uid(78);

/// The refusals that this node reports.
fn told(core: &mut Core) -> Vec<String> {
    let events = core.poll().events.into_iter();
    let refused = |event| match event {
        Event::PeerRefused { reason, .. } => Some(reason),
        _ => None,
    };
    events.filter_map(refused).collect()
}

/// The greeting of a member of a cluster that was founded by others.
fn member_of_another(id: u64) -> Hello {
    Hello { to: 1, digest: 5, cluster_id: "ours".into(), ..stranger(id, Some(OTHER)) }
}

#[test]
fn s11_a_founder_that_hears_of_a_cluster_where_its_peers_are_founds_none() {
    let ours = fresh_founder(3, &[]).hello(2).digest;
    let from_elsewhere = |id| Hello { addr: "h:99".into(), ..member_of_another(id) };
    let has_found = Hello { to: 1, digest: 0, found: OTHER.to_bytes(), ..stranger(2, None) };
    // The greeting; whether this node then founds a cluster with node 3; what it reports.
    for (story, hello, founds, says) in [
        ("a founder", Hello { to: 1, digest: ours, ..stranger(2, None) }, true, None),
        ("a member of another cluster", member_of_another(2), false, Some("raftify_cli member add h:2 1 h:1")),
        ("one of another id", Hello { addr: "h:2".into(), ..member_of_another(1000) }, false, Some("member add h:2")),
        ("one that has heard of it", has_found, false, Some("raftify_cli status h:2")),
        // Every cluster has a node 2, and some nodes dial an address where another node was before.
        ("one that is somewhere else", from_elsewhere(2), true, None),
        // The cluster records this node as soon as it has a leader.
        ("a member of the cluster that it was born to", Hello { digest: ours, ..member_of_another(2) }, false, None),
    ] {
        let mut core = fresh_founder(3, &[]);
        core.receive_hello(&hello);
        core.receive_hello(&Hello { to: 1, digest: ours, ..stranger(3, None) });
        assert_eq!(core.peers.may_take_part(&core.local, &core.consensus), founds, "{story}");
        let error = core.status().error;
        assert_eq!(error.is_some(), says.is_some(), "{story}: {error:?}");
        let Some(says) = says else { continue };
        assert!(error.as_ref().is_some_and(|error| error.contains(says)), "{story}: {error:?}");
        assert_eq!(core.hello(3).digest, 0, "{story}: the others do not count it");
        // A cluster that was only heard of is reported once there was time to find out more.
        core.begin_turn(10_000_000, 1);
        core.tick();
        let warned = told(&mut core);
        core.tick();
        core.receive_hello(&hello);
        core.receive_hello(&Hello { addr: "h:3".into(), ..member_of_another(3) });
        assert_eq!(warned, error.into_iter().collect::<Vec<_>>(), "{story}: once");
        let more = usize::from(!hello.found.is_empty());
        assert_eq!(told(&mut core).len(), more, "{story}: again only where it has found out more itself");
        core.submit(1, Request::Read, Some(1000));
        core.begin_turn(10_002_000, 1);
        core.expire();
        let late = core.poll().completions.remove(0).result.unwrap_err();
        assert!(late.message.contains("a cluster already exists"), "{late}");
    }
}

#[test]
fn s11_a_founder_is_joined_to_no_cluster_of_another_cluster_id() {
    let alone = |name| founding_digest(name, &ClusterState::founding(&BTreeMap::from([(2, "h:2".to_owned())])));
    // The `cluster_id` and digest in the member's greeting; whether this node then founds a cluster
    // with node 3; whether members would record this node once it is in their list.
    for (cluster_id, digest, founds, joins) in [
        ("ours", 5, false, true),
        ("another", 5, true, false),
        // These members are of versions that do not send a `cluster_id`.
        ("", alone("ours"), false, true),
        ("", alone("another"), false, false),
    ] {
        let (mut core, case) = (fresh_founder(3, &[]), format!("{cluster_id:?} {digest}"));
        let ours = core.hello(2).digest;
        let member = Hello { cluster_id: cluster_id.into(), digest, ..member_of_another(2) };
        let welcome = core.receive_hello(&member);
        let verdict = if cluster_id == "another" { Verdict::ClusterMismatch } else { Verdict::Later };
        assert_eq!(welcome.verdict, verdict as i32, "{case}: {}", welcome.reason);
        assert_eq!(welcome.reason.contains("\"another\""), cluster_id == "another", "{case}: {}", welcome.reason);
        core.receive_hello(&Hello { to: 1, digest: ours, ..stranger(3, None) });
        assert_eq!(core.peers.may_take_part(&core.local, &core.consensus), founds, "{case}");
        assert_eq!((core.hello(2).digest == 0, core.hello(2).cluster_id.as_str()), (joins, "ours"), "{case}");
    }
}

#[test]
fn s11_members_record_no_founder_of_another_cluster_id() {
    for (theirs, verdict) in [("ours", Verdict::Later), ("another", Verdict::ClusterMismatch), ("", Verdict::Later)] {
        let mut core = lone_founder(Some(Uid(9)), &[]);
        core.local.identity.cluster_id = "ours".into();
        let mut cluster = core.cluster().clone();
        cluster.put_member(Member { id: 3, addr: "h:3".into(), ..Member::default() });
        core.set_cluster(10, cluster);
        // Node 3 did not found a cluster because it found this one. So it names no initial members.
        let barred = Hello { to: 1, found: Uid(9).to_bytes(), cluster_id: theirs.into(), ..stranger(3, None) };
        let welcome = core.receive_hello(&barred);
        assert_eq!(welcome.verdict, verdict as i32, "{theirs:?}: {}", welcome.reason);
        assert_eq!(welcome.reason.contains("cluster_id"), theirs == "another", "{}", welcome.reason);
    }
}

#[test]
fn s11_a_founder_founds_after_all_where_the_cluster_is_no_longer() {
    let ours = fresh_founder(3, &[]).hello(2).digest;
    let founder = |id| Hello { to: 1, digest: ours, ..stranger(id, None) };
    let welcome = |hello| Welcome { verdict: Verdict::Later as i32, hello: Some(hello), ..Welcome::default() };
    let mut core = fresh_founder(3, &[]);
    core.receive_hello(&founder(3));
    assert!(core.peers.may_take_part(&core.local, &core.consensus));
    core.receive_welcome(2, &welcome(member_of_another(2)));
    assert!(!core.peers.may_take_part(&core.local, &core.consensus), "it has not voted yet");
    assert_eq!(core.hello(3).found, OTHER.to_bytes());
    assert_eq!(core.poll().disconnect, [3], "it took this node for a founder");
    core.receive_hello(&Hello { digest: 0, found: OTHER.to_bytes(), ..founder(3) });
    // The directory of node 2 was removed.
    core.receive_welcome(2, &welcome(founder(2)));
    assert!(
        !core.peers.may_take_part(&core.local, &core.consensus) && core.hello(3).found.is_empty(),
        "what was heard is not handed on"
    );
    core.receive_hello(&founder(3));
    assert!(core.peers.may_take_part(&core.local, &core.consensus));
    assert_eq!((core.hello(3).digest, core.status().error), (ours, None));
}

#[test]
fn s11_who_has_voted_for_a_founding_is_not_kept_from_it_by_another_cluster() {
    let mut core = fresh_founder(3, &[]);
    let ours = core.hello(2).digest;
    core.receive_hello(&Hello { to: 1, digest: ours, ..stranger(3, None) });
    core.consensus.raft().become_candidate();
    core.receive_hello(&member_of_another(2));
    assert!(core.peers.may_take_part(&core.local, &core.consensus) && core.hello(3).digest == ours);
    let welcome = core.receive_hello(&Hello { recorded: Uid(1).to_bytes(), ..member_of_another(2) });
    assert_eq!(welcome.verdict, Verdict::ClusterMismatch as i32, "{}", welcome.reason);
    assert_eq!(core.hello(3).incarnation, Vec::<u8>::new(), "its vote is part of another log");
}

#[test]
fn s11_members_of_two_clusters_of_one_configuration_both_say_so_as_long_as_both_are_there() {
    let mut core = lone_founder(Some(Uid(9)), &[]);
    // Node 2 is not a member here.
    core.local.given = (1..=3).map(|id| (id, format!("h:{id}"))).collect();
    core.receive_hello(&member_of_another(2));
    let error = core.status().error.unwrap();
    for part in ["two clusters", "h:2", &OTHER.to_string(), &Uid(9).to_string()] {
        assert!(error.contains(part), "{error}");
    }
    core.begin_turn(31_000_000, 1);
    assert_eq!(core.peers.rivals(&core.local, &core.consensus), None);
}

#[test]
fn s11_founders_wait_for_every_voter_and_give_learners_some_time() {
    // Node 2 is a voter or a learner. Whether node 1 takes part immediately, and after the wait for learners.
    for (story, learners, answer, at_once, later) in [
        ("all have answered", &[][..], Some("founder"), true, true),
        ("a voter is silent", &[], None, false, false),
        ("a voter has other peers, and no data", &[], Some("other"), true, true),
        ("a voter has data under another cluster_id", &[], Some("member"), false, false),
        ("a stranger has a voter's id", &[], Some("stranger"), false, false),
        ("a learner is silent", &[2], None, false, true),
    ] {
        let mut core = fresh_founder(3, learners);
        (core.local.config.founding_wait, core.local.config.awaits_all_voters) = (Duration::from_secs(10), true);
        let ours = core.hello(2).digest;
        let founder = |id| Hello { to: 1, digest: ours, ..stranger(id, None) };
        let answer = answer.map(|kind| match kind {
            "founder" => founder(2),
            "other" => Hello { digest: 5, ..founder(2) },
            "member" => Hello { cluster_id: "another".into(), ..member_of_another(2) },
            _ => Hello { digest: 5, addr: "h:9".into(), ..founder(2) },
        });
        core.begin_turn(5_000_000, 1);
        answer.into_iter().chain([founder(3)]).for_each(|hello| drop(core.receive_hello(&hello)));
        for (now, expected) in [(14_999_000, at_once), (15_000_000, later), (3_600_000_000, later)] {
            core.begin_turn(now, 1);
            core.poll();
            assert_eq!(core.peers.may_take_part(&core.local, &core.consensus), expected, "{story}, at {now}");
        }
        let status = core.status();
        assert_eq!(status.awaited_voters, if later { vec![] } else { vec![2] }, "{story}");
        assert_eq!(status.error.is_some_and(|error| error.contains("waiting for node 2 at h:2")), !later, "{story}");
    }
}

#[test]
fn s11_of_two_clusters_members_say_which_has_the_data_of_before() {
    for (story, recorded, directory, says) in [
        ("it lost its directory", Uid(1), Uid(22), "node 2 at h:2 was started without"),
        ("this node lost its own", Uid(11), Uid(2), "node 1 and others were started without"),
        ("both were others once", Uid(11), Uid(22), "keep the one that has your data"),
    ] {
        let mut core = lone_founder(Some(Uid(9)), &[2]);
        let digest = core.local.digest();
        let hello =
            Hello { digest, recorded: recorded.to_bytes(), directory: directory.to_bytes(), ..member_of_another(2) };
        let welcome = core.receive_hello(&hello);
        assert_eq!(welcome.verdict, Verdict::ClusterMismatch as i32, "{story}");
        let error = core.status().error.unwrap();
        assert!(error.contains("there are two clusters") && error.contains(says), "{story}: {error}");
        core.receive_hello(&hello);
        assert_eq!(told(&mut core), [error], "{story}: once");
    }
}

#[test]
fn s11_the_status_names_the_rival_that_was_logged_in_any_order_of_handshakes() {
    for (order, delay) in [([2, 3], 0), ([2, 3], 1000), ([3, 2], 0), ([3, 2], 1000)] {
        for mut core in [lone_founder(Some(Uid(9)), &[2, 3]), fresh_founder(3, &[])] {
            let mut logged = Vec::new();
            for (turn, id) in (1..).zip(order) {
                core.begin_turn(turn * delay, 1);
                core.receive_hello(&member_of_another(id));
                logged.extend(told(&mut core));
                assert_eq!(logged, [core.status().error.unwrap()], "{order:?}, {delay}: {logged:?}");
            }
        }
    }
}

#[test]
fn s11_a_member_is_believed_where_the_peers_of_this_start_have_it_and_others_there_are_nobody_to_speak_of() {
    for (story, id, incarnation, goes_on) in [
        ("the member", 2, Uid(9), true),
        ("another member, which has its old address", 3, Uid(9), false),
        ("a node of another cluster", 2, OTHER, false),
    ] {
        let mut core = lone_founder(Some(Uid(9)), &[2, 3]);
        core.local.given = (1..=3).map(|id| (id, format!("new:{id}"))).collect();
        let hello = Hello { to: 1, addr: "new:2".into(), ..stranger(id, Some(incarnation)) };
        let verdict = if goes_on { Verdict::Accepted } else { Verdict::ClusterMismatch } as i32;
        let welcome = Welcome { verdict, hello: Some(hello), ..Welcome::default() };
        assert_eq!(core.receive_welcome(2, &welcome), goes_on, "{story}");
        assert_eq!((told(&mut core), core.status().error), (vec![], None), "{story}");
        assert_eq!(core.peers.addr_of(&core.local, 2), if goes_on { "new:2" } else { "h:2" }, "{story}");
    }
}
