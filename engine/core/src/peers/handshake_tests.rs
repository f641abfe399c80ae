//! Tests of greetings (S11): which nodes refuse each other, and in which words.

use std::collections::BTreeMap;

use prost::Message as _;
use raft::eraftpb::{Message, MessageType};

use crate::test_cores::{founders, leader, log, message, options};
use crate::types::cluster::{ClusterState, Member, Uid};
use crate::types::entry::Entry;
use crate::types::entry_context::Founding;
use crate::types::error::ErrorCode;
use crate::types::log_state::Identity;
use crate::types::request::{Request, Ticket, Timeout};
use crate::types::status::{Event, Role};
use crate::types::wire::{DigestReport, Forward, Hello, PROTOCOL_VERSION, RELEASE, Verdict, Welcome};
use crate::{Context, Core, CoreOptions, EntryKind, Origin, founding_digest, new_log};

const INCARNATION: Uid = Uid(77);

/// Node 4 of the cluster "ours". It joined, so its own directory knows no initial members. Node 3
/// has never come.
fn joined(known_digest: u64) -> Core {
    let mut cluster = ClusterState::founding(&founders());
    for id in [1, 2, 4] {
        let directory = Uid(u128::from(id)).to_bytes();
        cluster.put_member(Member { id, addr: format!("h:{id}"), directory, promote: false });
    }
    cluster.voters = vec![1, 2, 3, 4];
    cluster.incarnation = INCARNATION.to_bytes();
    cluster.founding_digest = known_digest;
    let mut log = log(None, (9, cluster), 9);
    let incarnation = Some(INCARNATION);
    log.identity = Identity {
        node_id: 4,
        directory: Uid(4),
        digest: 0,
        incarnation,
        cluster_id: "ours".into(),
        past: Default::default(),
        archive_position: 0,
        erased_index: 0,
        backoff: Default::default(),
        releases: Default::default(),
    };
    Core::new(CoreOptions { initial: BTreeMap::new(), ..options(log) }).unwrap()
}

fn late_founder(digest: u64) -> Hello {
    Hello {
        version: PROTOCOL_VERSION,
        release: RELEASE.into(),
        node_id: 3,
        to: 4,
        addr: "h:3".into(),
        directory: Uid(3).to_bytes(),
        digest,
        fresh: true,
        ..Hello::default()
    }
}

#[test]
fn s11_a_member_that_joined_refuses_a_late_initial_member_of_another_cluster_id_by_name() {
    let (ours, other) = (
        founding_digest("ours", &ClusterState::founding(&founders())),
        founding_digest("another", &ClusterState::founding(&founders())),
    );
    for (known, theirs, expected) in [
        (ours, ours, Verdict::Later),
        (ours, other, Verdict::ClusterMismatch),
        // The founder waits to be joined, and names no initial members.
        (ours, 0, Verdict::Later),
        // The cluster was founded by a version that did not record its founding digest.
        (0, other, Verdict::Later),
    ] {
        let mut core = joined(known);
        assert_eq!(core.hello(3).digest, known, "it says which founding it belongs to");
        let welcome = core.receive_hello(&late_founder(theirs));
        assert_eq!(welcome.verdict, expected as i32, "{known} {theirs}: {}", welcome.reason);
        assert_eq!(welcome.reason.contains("cluster_id"), expected == Verdict::ClusterMismatch, "{}", welcome.reason);
    }
}

#[test]
fn s11_a_replacement_that_was_added_before_it_started_is_not_told_to_empty_its_directory() {
    for (fresh, expected) in [(true, Verdict::Later), (false, Verdict::ClusterMismatch)] {
        let mut core = joined(founding_digest("ours", &ClusterState::founding(&founders())));
        let hello = Hello { fresh, cluster_id: crate::Config::default().cluster_id, ..late_founder(7) };
        let welcome = core.receive_hello(&hello);
        assert_eq!(welcome.verdict, expected as i32, "{}", welcome.reason);
        assert_eq!(welcome.reason.contains("empty its directory"), !fresh, "{}", welcome.reason);
    }
}

/// Seed 7004465: node 3 was removed before it knew of the cluster that it had founded, and the
/// directory of node 1 is empty now.
#[test]
fn s11_a_fresh_founder_counts_founders_alone_and_none_that_was_removed() {
    for (story, digest, removed, incarnation, takes_part) in [
        ("a founder", 1, false, None, true),
        ("one that was removed", 1, true, None, false),
        ("one that waits to be joined", 0, false, None, false),
        ("one of the cluster", 1, false, Some(INCARNATION), false),
    ] {
        let mut cluster = ClusterState::founding(&founders());
        cluster.voters = vec![1, 2, 3];
        let mut log = log(None, (1, cluster), 1);
        log.hard_state = raft::eraftpb::HardState { term: 1, vote: 0, commit: 1 };
        log.terms = vec![(1, 1)];
        let mut core = Core::new(options(log)).unwrap();
        assert!(!core.peers.may_take_part(&core.local, &core.consensus), "it has seen no other node");
        let incarnation = incarnation.map(Uid::to_bytes).unwrap_or_default();
        let hello = Hello { to: 1, removed, incarnation, ..late_founder(digest) };
        core.receive_hello(&hello);
        assert_eq!(core.peers.may_take_part(&core.local, &core.consensus), takes_part, "{story}");
    }
}

/// Node 1 of a cluster with this many founders, some of them learners. Its directory is empty.
pub(crate) fn fresh_founder(members: u64, learners: &[u64]) -> Core {
    let initial: BTreeMap<u64, String> = (1..=members).map(|id| (id, format!("h:{id}"))).collect();
    let cluster = ClusterState::founding_with(&initial, &learners.iter().copied().collect());
    let digest = founding_digest("ours", &cluster);
    let mut log = log(None, (1, cluster), 1);
    log.hard_state = raft::eraftpb::HardState { term: 1, vote: 0, commit: 1 };
    log.terms = vec![(1, 1)];
    (log.identity.digest, log.identity.cluster_id) = (digest, "ours".into());
    Core::new(CoreOptions { initial, ..options(log) }).unwrap()
}

#[test]
fn s11_a_majority_of_the_initial_voters_founds_and_learners_do_not_count() {
    // The number of members; the learners among them; the nodes that have greeted; whether node 1
    // then takes part.
    let cases: [(u64, &[u64], &[u64], bool); 8] = [
        (3, &[], &[3], true),
        (3, &[3], &[3], false),
        (3, &[3], &[2], true),
        (5, &[4, 5], &[4, 5], false),
        (5, &[4, 5], &[2], true),
        (4, &[1, 4], &[2], false),
        (4, &[1, 4], &[2, 3], true),
        (3, &[2, 3], &[], true),
    ];
    for (members, learners, greet, takes_part) in cases {
        let mut core = fresh_founder(members, learners);
        core.tick();
        for id in greet {
            let digest = core.hello(*id).digest;
            core.receive_hello(&Hello { to: 1, digest, ..stranger(*id, None) });
        }
        core.set_up_cluster();
        assert_eq!(
            core.peers.may_take_part(&core.local, &core.consensus),
            takes_part,
            "{members} {learners:?} {greet:?}"
        );
    }
}

#[test]
fn s11_founders_that_disagree_about_who_learns_refuse_each_other_by_name() {
    let digest = |learners: &[u64]| fresh_founder(3, learners).hello(2).digest;
    for (ours, theirs, expected) in [
        (&[3][..], &[3][..], Verdict::Accepted),
        (&[3], &[], Verdict::ClusterMismatch),
        (&[], &[3], Verdict::ClusterMismatch),
        (&[2, 3], &[3], Verdict::ClusterMismatch),
    ] {
        let hello = Hello { to: 1, digest: digest(theirs), ..stranger(2, None) };
        let welcome = fresh_founder(3, ours).receive_hello(&hello);
        assert_eq!(welcome.verdict, expected as i32, "{ours:?} {theirs:?}: {}", welcome.reason);
    }
    assert_eq!(digest(&[]), founding_digest("ours", &ClusterState::founding(&founders())), "as versions before had it");
}

/// The id of an initial learner that has never come.
const AWAY: u64 = 6;

/// Node 1, which began alone and has founded `incarnation`; `others` have joined it since.
pub(crate) fn lone_founder(incarnation: Option<Uid>, others: &[u64]) -> Core {
    let initial = BTreeMap::from([(1, "h:1".to_owned())]);
    let mut cluster = ClusterState::founding(&initial);
    for id in [1].iter().chain(others) {
        let directory = if *id == AWAY { Vec::new() } else { Uid(u128::from(*id)).to_bytes() };
        cluster.put_member(Member { id: *id, addr: format!("h:{id}"), directory, promote: false });
    }
    cluster.incarnation = incarnation.map(Uid::to_bytes).unwrap_or_default();
    let mut log = log(None, (9, cluster), 9);
    log.identity.digest = founding_digest("ours", &ClusterState::founding(&initial));
    log.identity.incarnation = incarnation;
    Core::new(CoreOptions { initial, ..options(log) }).unwrap()
}

#[test]
fn s11_a_lone_founder_that_lost_its_directory_stops_when_its_old_cluster_greets_it() {
    let digest = founding_digest("ours", &ClusterState::founding(&BTreeMap::from([(1, "h:1".to_owned())])));
    let (new, old, other) = (Some(Uid(78)), INCARNATION, Uid(1000));
    // Node 1's own cluster; the nodes that have joined that; then three things about node 2: its
    // cluster, its founding digest, and the directory that it records for node 1.
    for (story, own, others, theirs, digest, recorded, stops) in [
        ("founded again", new, &[][..], old, digest, other, true),
        ("about to found again", None, &[], old, digest, other, true),
        ("others have joined the new cluster", new, &[5], old, digest, other, false),
        ("others are named there that never came", new, &[AWAY], old, digest, other, true),
        ("a cluster of other founders", new, &[], old, digest ^ 1, other, false),
        ("its own cluster", Some(old), &[2], old, digest, Uid(1), false),
        ("the directory that it has", new, &[], old, digest, Uid(1), false),
    ] {
        let mut core = lone_founder(own, others);
        let hello = Hello {
            version: PROTOCOL_VERSION,
            release: RELEASE.into(),
            node_id: 2,
            to: 1,
            addr: "h:2".into(),
            directory: Uid(2).to_bytes(),
            digest,
            incarnation: theirs.to_bytes(),
            recorded: recorded.to_bytes(),
            ..Hello::default()
        };
        let welcome = core.receive_hello(&hello);
        let stop = core.poll().stop;
        assert_eq!(stop.is_some(), stops, "{story}: {}", welcome.reason);
        if let Some(Err(error)) = stop {
            assert_eq!(error.code, ErrorCode::WrongDirectory, "{story}: {error}");
            for part in ["node 2", &old.to_string(), "wiped", "remove node 1"] {
                assert!(error.to_string().contains(part), "{story}: {error}");
            }
            assert_eq!(welcome.verdict, Verdict::ClusterMismatch as i32, "{story}");
        }
    }
}

/// The greeting of a node that no entry has added.
pub(crate) fn stranger(id: u64, incarnation: Option<Uid>) -> Hello {
    let incarnation = incarnation.map(Uid::to_bytes).unwrap_or_default();
    let directory = Uid(u128::from(id)).to_bytes();
    Hello { node_id: id, addr: format!("h:{id}"), directory, incarnation, ..late_founder(0) }
}

#[test]
fn s11_of_one_who_greets_under_ever_new_names_little_is_kept_and_told() {
    let mut core = joined(founding_digest("ours", &ClusterState::founding(&founders())));
    core.begin_turn(1, 1);
    // Node 5 has accepted our stream, while this node waits to be joined.
    core.receive_hello(&stranger(5, Some(INCARNATION)));
    let hello = Some(stranger(5, Some(INCARNATION)));
    assert!(core.receive_welcome(5, &Welcome { verdict: Verdict::Accepted as i32, hello, ..Welcome::default() }));
    let (mut told, mut dialled) = (0, BTreeMap::new());
    for incarnation in [Some(Uid(78)), None, Some(INCARNATION)] {
        for id in 100..10_100 {
            core.receive_hello(&stranger(id, incarnation));
        }
        let actions = core.poll();
        told += actions.events.iter().filter(|event| matches!(event, Event::PeerRefused { .. })).count();
        dialled = actions.peers.unwrap_or(dialled);
        assert!(dialled.len() <= 3 + 64, "{} are dialled", dialled.len());
        assert!(
            [1, 2, 3, 5].iter().all(|id| dialled.contains_key(id)),
            "members and who has answered stay: {dialled:?}"
        );
        if incarnation == Some(INCARNATION) {
            assert!(dialled.contains_key(&10_099), "the oldest made room");
        }
        let kept = (0..10_100).filter(|id| core.peers.info(*id).is_some()).count();
        assert!(kept <= 3 + 64, "{kept} are remembered");
    }
    assert!((1..=16).contains(&told), "{told} were told");
    // After a while, refusals of other nodes are reported again, and a node that has never answered
    // is no longer dialled.
    core.begin_turn(61_000_002, 1);
    core.receive_hello(&stranger(7, Some(Uid(78))));
    core.tick();
    let actions = core.poll();
    assert!(actions.events.iter().any(|event| matches!(event, Event::PeerRefused { peer: 7, .. })));
    dialled = actions.peers.unwrap_or(dialled);
    assert_eq!(dialled.into_keys().collect::<Vec<_>>(), [1, 2, 3, 5]);
    assert!(core.peers.info(10_099).is_none());
}

/// Seed 140873112: node 1 was wiped, and the members that it began with are gone. A node that
/// greets it still takes it for a member. That node may learn better, and stop dialling node 1,
/// before node 1 has heard what became of it. So node 1 has to dial that node.
#[test]
fn s11_a_founder_without_its_directory_asks_those_that_greet_it_what_became_of_it() {
    let digest = founding_digest("ours", &ClusterState::founding(&founders()));
    for (story, theirs, incarnation, asks) in [
        ("of the cluster that it was born to", digest, Some(INCARNATION), true),
        ("waits itself", digest, None, false),
        ("of a cluster of other founders", digest ^ 1, Some(INCARNATION), false),
        ("of a cluster that did not say who founded it", 0, Some(INCARNATION), false),
    ] {
        let mut cluster = ClusterState::founding(&founders());
        cluster.voters = vec![1, 2, 3];
        let mut log = log(None, (1, cluster), 1);
        log.hard_state = raft::eraftpb::HardState { term: 1, vote: 0, commit: 1 };
        log.terms = vec![(1, 1)];
        log.identity.digest = digest;
        let mut core = Core::new(options(log)).unwrap();
        let hello = Hello { to: 1, digest: theirs, ..stranger(7, incarnation) };
        core.receive_hello(&hello);
        let peers = core.poll().peers.unwrap();
        assert_eq!(peers.get(&7).map(String::as_str), asks.then_some("h:7"), "{story}");
        assert!([2, 3].iter().all(|id| peers.contains_key(id)), "{story}: those that it began with may come");
        core.receive_welcome(
            7,
            &Welcome { verdict: Verdict::Removed as i32, hello: Some(hello), ..Welcome::default() },
        );
        assert_eq!(core.status().role == Role::Removed, asks, "{story}");
    }
}

#[test]
fn s11_many_members_that_greet_one_that_waits_all_stay() {
    let mut log = log(None, (0, ClusterState::default()), 0);
    log.identity.digest = 0;
    let mut core = Core::new(CoreOptions { initial: BTreeMap::new(), ..options(log) }).unwrap();
    let ticket = Ticket {
        reserved_id: 1,
        raft_addr: "h:1".into(),
        leader_id: 1000,
        leader_addr: "h:1000".into(),
        peers: (1000..1100).map(|id| (id, format!("h:{id}"))).collect(),
        incarnation: INCARNATION.to_string(),
    };
    core.begin_turn(1, 1);
    core.become_member(1, &ticket, Timeout::None);
    for id in (1000..1100).chain(5000..6000) {
        core.receive_hello(&Hello { to: 1, ..stranger(id, Some(INCARNATION)) });
    }
    core.begin_turn(61_000_002, 1);
    core.tick();
    let peers = core.poll().peers.unwrap();
    assert_eq!(peers.into_keys().collect::<Vec<_>>(), (1000..1100).collect::<Vec<_>>());
}

/// The greeting of a member of the cluster, from this directory.
fn member(id: u64, directory: u64) -> Hello {
    Hello { directory: Uid(u128::from(directory)).to_bytes(), ..stranger(id, Some(INCARNATION)) }
}

#[test]
fn s11_whoever_greets_is_told_who_it_is_taken_for() {
    let other = Uid(78).to_bytes();
    for (story, hello, verdict) in [
        ("a member", member(2, 2), Verdict::Accepted),
        (
            "one that has yet to take over the cluster's number",
            Hello { incarnation: vec![], ..member(2, 2) },
            Verdict::Later,
        ),
        ("one whose directory was wiped", Hello { incarnation: vec![], ..member(2, 5) }, Verdict::WrongDirectory),
        ("one whose directory was wiped and has joined again", member(2, 5), Verdict::WrongDirectory),
        ("one that means somebody else", Hello { to: 5, ..member(2, 2) }, Verdict::WrongNode),
        ("one with our own id", member(4, 2), Verdict::WrongNode),
        ("one without an id", member(0, 2), Verdict::WrongNode),
        ("one of another cluster", Hello { incarnation: other.clone(), ..member(2, 2) }, Verdict::ClusterMismatch),
        ("one that was removed", member(9, 9), Verdict::Removed),
        ("one that was removed, wiped", Hello { incarnation: vec![], ..member(9, 9) }, Verdict::Removed),
        // Id 9 was removed here, and belongs to another node there.
        ("one of another cluster, 9 there", Hello { incarnation: other, ..member(9, 9) }, Verdict::ClusterMismatch),
        ("one of an old version", Hello { version: 0, ..member(2, 2) }, Verdict::Version),
    ] {
        let mut core = joined(1);
        let mut cluster = core.cluster().clone();
        cluster.drop_member(9);
        core.set_cluster(9, cluster);
        let welcome = core.receive_hello(&hello);
        assert_eq!(welcome.verdict, verdict as i32, "{story}: {}", welcome.reason);
        let taken = matches!(verdict, Verdict::Accepted | Verdict::Later);
        assert_eq!(core.peers.info(hello.node_id).is_some(), taken, "{story}: nothing of it is kept");
    }
}

#[test]
fn s11_of_an_even_number_of_founders_half_are_no_majority() {
    let initial: BTreeMap<u64, String> = (1..=4).map(|id| (id, format!("h:{id}"))).collect();
    let (hard_state, cluster, snapshot) = new_log(&ClusterState::founding(&initial));
    let mut log = log(snapshot, (cluster.index, cluster.cluster), 1);
    (log.hard_state, log.terms) = (hard_state, vec![]);
    let mut core = Core::new(CoreOptions { initial, ..options(log) }).unwrap();
    let other = core.receive_hello(&Hello { to: 1, digest: 2, ..stranger(4, None) });
    assert_eq!(other.verdict, Verdict::ClusterMismatch as i32, "{}", other.reason);
    for (id, takes_part) in [(2, false), (3, true)] {
        core.receive_hello(&Hello { to: 1, digest: 1, ..stranger(id, None) });
        assert_eq!(core.peers.may_take_part(&core.local, &core.consensus), takes_part, "it has seen {id}");
    }
}

/// Lets node 2 ask this node for its vote, with a newer log. Returns whether this node votes, or
/// answers at all.
fn moved_by_a_candidate(core: &mut Core) -> bool {
    let id = core.id();
    core.poll();
    let before = core.consensus.hard_state();
    for kind in [MessageType::MsgRequestPreVote, MessageType::MsgRequestVote] {
        core.receive(2, Message { to: id, index: 90, log_term: 4, ..message(kind, 2, 5) });
    }
    !core.poll().messages.is_empty() || core.consensus.hard_state() != before
}

#[test]
fn s11_who_takes_no_part_yet_does_not_vote() {
    let (hard_state, cluster, snapshot) = new_log(&ClusterState::founding(&founders()));
    let mut founding = log(snapshot, (cluster.index, cluster.cluster), 1);
    (founding.hard_state, founding.terms) = (hard_state, vec![]);
    let mut founder = Core::new(options(founding)).unwrap();
    assert!(!moved_by_a_candidate(&mut founder), "a founder that has seen nobody");

    let (hard_state, cluster, snapshot) = new_log(&ClusterState::default());
    let mut waits = log(snapshot, (cluster.index, cluster.cluster), 0);
    (waits.hard_state, waits.identity.digest) = (hard_state, 0);
    let mut waiting = Core::new(CoreOptions { initial: BTreeMap::new(), ..options(waits) }).unwrap();
    assert!(!moved_by_a_candidate(&mut waiting), "one that waits to be joined");
    waiting.become_member(1, &ticket(INCARNATION), Timeout::None);
    assert!(!moved_by_a_candidate(&mut waiting), "one that has a ticket, and no log");

    assert!(moved_by_a_candidate(&mut joined(1)), "a member");
}

pub(super) fn ticket(incarnation: Uid) -> Ticket {
    Ticket {
        reserved_id: 1,
        raft_addr: "h:1".into(),
        leader_id: 2,
        leader_addr: "h:2".into(),
        peers: BTreeMap::new(),
        incarnation: incarnation.to_string(),
    }
}

#[test]
fn s11_a_directory_joins_no_second_cluster() {
    for (story, mut core, incarnation, refused) in [
        ("a member asks again", joined(1), INCARNATION, None),
        ("a member, with a ticket of another cluster", joined(1), Uid(78), Some(ErrorCode::ClusterMismatch)),
        ("a founder that has not founded", lone_founder(None, &[]), Uid(78), Some(ErrorCode::Membership)),
    ] {
        let before = core.hello(2).incarnation;
        core.become_member(1, &ticket(incarnation), Timeout::None);
        let ended = core.poll().completions.pop().and_then(|completion| completion.result.err());
        assert_eq!(ended.map(|error| error.code), refused, "{story}");
        assert_eq!(core.hello(2).incarnation, before, "{story}");
    }
}

#[test]
fn s11_a_refusal_counts_only_from_the_node_and_the_cluster_that_it_is_meant_to_come_from() {
    let other = Some(Uid(78));
    let from = |id, incarnation| Hello { to: 4, ..stranger(id, incarnation) };
    // The node that answers, and its verdict; whether the dialling node then counts as removed;
    // whether a refusal of node 2, which it dialled, is reported.
    for (story, hello, verdict, removed, told) in [
        ("its own cluster has removed it", from(2, Some(INCARNATION)), Verdict::Removed, true, false),
        ("another cluster has moved to that address", from(2, other), Verdict::Removed, false, true),
        ("another node has", from(3, Some(INCARNATION)), Verdict::Removed, false, true),
        ("another node has, and would take it", from(1, Some(INCARNATION)), Verdict::Accepted, false, true),
        // The node's directory is part of the cluster, so the word of one member does not stop it.
        ("its directory is another's", from(2, Some(INCARNATION)), Verdict::WrongDirectory, false, true),
    ] {
        let mut core = joined(1);
        let welcome = Welcome { verdict: verdict as i32, hello: Some(hello), ..Welcome::default() };
        assert!(!core.receive_welcome(2, &welcome), "{story}: nothing is sent there");
        assert_eq!(core.status().role == Role::Removed, removed, "{story}");
        let actions = core.poll();
        assert!(actions.stop.is_none_or(|end| end.is_ok()), "{story}: it goes on");
        let refused = actions.events.iter().any(|event| matches!(event, Event::PeerRefused { peer: 2, .. }));
        assert_eq!(refused, told, "{story}");
    }
}

#[test]
fn s23_a_member_of_the_lost_cluster_hears_that_it_was_removed() {
    let mut recovered = joined(1);
    let mut cluster = recovered.cluster().clone();
    cluster.incarnation = Uid(78).to_bytes();
    cluster.note_lost_cluster(INCARNATION);
    recovered.local.identity.incarnation = Some(Uid(78));
    recovered.set_cluster(10, cluster);
    let other = recovered.receive_hello(&Hello { to: 4, ..stranger(2, Some(Uid(79))) });
    assert_eq!(other.verdict, Verdict::ClusterMismatch as i32, "{}", other.reason);
    let welcome = recovered.receive_hello(&Hello { to: 4, ..stranger(2, Some(INCARNATION)) });
    assert_eq!(welcome.verdict, Verdict::Removed as i32, "{}", welcome.reason);
    // The answer counts as one of its own cluster.
    let mut lost = joined(1);
    let hello = welcome.hello.map(|hello| Hello { node_id: 2, to: 4, ..hello });
    assert!(!lost.receive_welcome(2, &Welcome { hello, ..welcome }));
    assert_eq!(lost.status().role, Role::Removed);
}

#[test]
fn s11_the_directory_that_was_recorded_first_stays() {
    let mut core = joined(1);
    let record = |index, directory: u128| {
        let origin = Origin { node: 1, start: 1, sequence: u64::MAX };
        let context = Context { kind: EntryKind::RecordDirectory, time_us: 0, origin }.encode();
        let data = Member { id: 3, directory: Uid(directory).to_bytes(), ..Member::default() }.encode_to_vec();
        Entry { index, term: 2, context, data: data.into(), ..Entry::default() }
    };
    // Two leaders have each heard of a different directory of node 3. The first of these has voted
    // since.
    for (index, directory) in [(10, 3), (11, 33)] {
        core.apply_own_entry(&record(index, directory));
        assert_eq!(core.cluster().recorded_directory(3), Some(Uid(3)));
    }
}

#[test]
fn s11_a_member_is_listened_to_with_the_directory_that_is_recorded() {
    // Node 3 has never come, according to the members that node 4 knows.
    let mut core = joined(1);
    let admitted = |core: &Core| [1, 3, 4, 5].map(|id| core.peers.listens_to(&core.local, &core.consensus, id));
    assert_eq!(admitted(&core), [true, false, false, true], "it may lag behind the entry that adds 5");
    core.receive_hello(&Hello { incarnation: vec![], ..member(3, 3) });
    assert!(!core.peers.listens_to(&core.local, &core.consensus, 3), "it knows of no cluster");
    core.receive_hello(&member(3, 3));
    assert!(core.peers.listens_to(&core.local, &core.consensus, 3), "it may lag behind the entry that records it");
    for (directory, admitted) in [(3, true), (33, false)] {
        let mut cluster = core.cluster().clone();
        cluster.member_mut(3).unwrap().directory = Uid(directory).to_bytes();
        core.set_cluster(10, cluster);
        assert_eq!(core.peers.listens_to(&core.local, &core.consensus, 3), admitted, "{directory} was recorded");
    }
    let mut cluster = core.cluster().clone();
    cluster.drop_member(1);
    core.set_cluster(11, cluster);
    assert!(!core.peers.listens_to(&core.local, &core.consensus, 1), "it was removed");
}

#[test]
fn s11_until_the_entry_that_founds_is_applied_those_that_it_names_are_listened_to() {
    let (_, cluster, _) = new_log(&ClusterState::founding(&founders()));
    let mut core = Core::new(options(log(None, (9, cluster.cluster), 9))).unwrap();
    core.peers.note_founding(10, BTreeMap::from([(1, Uid(1)), (2, Uid(2))]));
    assert_eq!([2, 3].map(|id| core.peers.listens_to(&core.local, &core.consensus, id)), [true, false], "it names 2");
    core.receive_hello(&Hello { to: 1, digest: 1, ..stranger(3, None) });
    assert!(!core.peers.listens_to(&core.local, &core.consensus, 3));
    core.receive_hello(&Hello { to: 1, digest: 1, directory: Uid(22).to_bytes(), ..stranger(2, None) });
    assert!(!core.peers.listens_to(&core.local, &core.consensus, 2), "with a different directory");
}

/// Node 1 leads, and no entry records the directory of node 3.
#[test]
fn s11_a_leader_neither_hears_nor_tells_a_member_that_is_not_recorded() {
    let mut core = leader(3, true);
    let mut cluster = core.cluster().clone();
    cluster.member_mut(3).unwrap().directory.clear();
    core.set_cluster(10, cluster);
    // Node 3 says that it belongs to this cluster.
    let welcome = core.receive_hello(&Hello { to: 1, incarnation: Uid(9).to_bytes(), ..stranger(3, None) });
    assert_eq!(welcome.verdict, Verdict::Later as i32, "{}", welcome.reason);
    core.poll();

    core.receive(3, message(MessageType::MsgHeartbeatResponse, 3, 9));
    core.receive_forward(3, Forward { term: 3, start: 5, number: 1, proposals: vec![], to_start: 7 });
    core.receive_digest_report(3, &DigestReport { term: 3, ..DigestReport::default() });
    assert!(core.accepts_transfer(3, (100, 0), None, None).is_err());
    assert_eq!((core.is_leader(), core.term()), (true, 3), "a later term of its own moves nobody");
    core.submit(1, Request::Propose("x".into()), None);
    for turn in 1..30 {
        core.begin_turn(turn * 100_000, 1);
        core.tick();
        core.receive(2, message(MessageType::MsgHeartbeatResponse, 2, 3));
        let actions = core.poll();
        actions.writes.last().into_iter().for_each(|write| core.written(write.number));
        assert!(actions.messages.iter().all(|message| message.to == 2), "{:?}", actions.messages);
    }
    assert!(core.is_leader());
}

/// Node 1 leads. Node 4 was no member when it greeted. Now an entry has added it, and its stream
/// stays up.
#[test]
fn s11_who_greeted_before_it_was_a_member_is_recorded_if_it_said_that_it_is_of_this_cluster() {
    for (story, incarnation, recorded) in [
        ("it is of this cluster", Some(Uid(9)), true),
        // Node 4 may have been started to found another cluster, which nobody has checked yet. As a
        // member, it greets once more.
        ("it knew of no cluster", None, false),
        ("it was of another one", Some(Uid(10)), false),
    ] {
        let mut core = leader(3, true);
        core.peers.remember_peer(
            &core.local,
            &core.consensus,
            &mut core.out,
            &Hello { to: 1, ..stranger(4, incarnation) },
        );
        let mut cluster = core.cluster().clone();
        cluster.put_member(Member { id: 4, addr: "h:4".into(), ..Member::default() });
        core.set_cluster(10, cluster);
        core.poll();
        let mut entries = Vec::new();
        // The entry is not committed in the meantime, and the directory is still recorded only
        // once.
        for turn in 1..4 {
            core.begin_turn(turn * 1000, 1);
            core.tick();
            let written = core.poll().writes;
            written.last().into_iter().for_each(|write| core.written(write.number));
            entries
                .extend(written.into_iter().filter_map(|write| write.entries).flat_map(|entries| (*entries).clone()));
        }
        let names = |entry: &Entry| (Context::of(entry).unwrap().kind, Member::decode(&entry.data[..]).unwrap());
        let record = Member { id: 4, directory: Uid(4).to_bytes(), ..Member::default() };
        let expected = if recorded { vec![(EntryKind::RecordDirectory, record)] } else { Vec::new() };
        assert_eq!(entries.iter().map(names).collect::<Vec<_>>(), expected, "{story}");
    }
}

#[test]
fn s11_the_entry_that_founds_names_founders_alone() {
    let ours = fresh_founder(3, &[]).hello(2).digest;
    let third = |digest| Hello { to: 1, digest, ..stranger(3, None) };
    for (story, hello, named) in [
        ("a founder", third(ours), true),
        ("one that waits to be joined", third(0), false),
        ("one that was removed", Hello { removed: true, ..third(ours) }, false),
        ("one of a cluster", Hello { incarnation: Uid(5).to_bytes(), ..third(ours) }, false),
        ("one that was born to it elsewhere", Hello { node_id: 7, ..third(ours) }, false),
    ] {
        let mut core = fresh_founder(3, &[]);
        core.receive_hello(&Hello { to: 1, digest: ours, ..stranger(2, None) });
        core.receive_hello(&hello);
        core.consensus.raft().become_candidate();
        core.consensus.raft().become_leader();
        core.set_up_cluster();
        let heard: Vec<u64> = core.peers.founding_directories.iter().flatten().map(|(id, _)| *id).collect();
        assert_eq!(heard, if named { vec![1, 2, 3] } else { vec![1, 2] }, "{story}");
    }
}

/// The founder led for a moment, and what it wrote then never reached anybody. The next leader's
/// first entry has taken its place.
#[test]
fn s11_a_founder_whose_entry_that_founds_was_overwritten_founds_again() {
    let mut core = fresh_founder(3, &[]);
    let ours = core.hello(2).digest;
    core.receive_hello(&Hello { to: 1, digest: ours, ..stranger(2, None) });
    let led = |core: &mut Core| {
        core.consensus.raft().become_candidate();
        core.consensus.raft().become_leader();
        let writes = std::iter::from_fn(|| {
            let writes = core.poll().writes;
            writes.last().into_iter().for_each(|write| core.written(write.number));
            (!writes.is_empty()).then_some(writes)
        });
        let entries: Vec<Entry> =
            writes.flatten().filter_map(|write| write.entries).flat_map(|entries| (*entries).clone()).collect();
        entries.iter().any(|entry| super::bootstrap::founding_of(entry).is_some())
    };
    assert!(led(&mut core));
    let (term, last) = (core.term() + 1, core.consensus.last_index());
    let before = last - 2;
    let log_term = core.consensus.raft().raft_log.term(before).unwrap();
    let entries = vec![raft::eraftpb::Entry { term, index: before + 1, ..Default::default() }];
    core.receive(2, Message { index: before, log_term, entries, ..message(MessageType::MsgAppend, 2, term) });
    core.poll().writes.last().into_iter().for_each(|write| core.written(write.number));
    assert_eq!(core.consensus.last_index(), before + 1);
    assert!(led(&mut core));
}

#[test]
fn s11_who_names_no_directory_is_not_taken_for_one_that_the_entry_that_founds_names() {
    let (_, cluster, _) = new_log(&ClusterState::founding(&founders()));
    let mut state = log(None, (9, cluster.cluster), 9);
    state.identity.incarnation = Some(INCARNATION);
    for (directory, verdict) in [(Uid(2).to_bytes(), Verdict::Accepted), (vec![], Verdict::Later)] {
        let mut core = Core::new(options(state.clone())).unwrap();
        core.consensus.raft().become_candidate();
        core.consensus.raft().become_leader();
        core.peers.note_founding(10, BTreeMap::from([(1, Uid(1)), (2, Uid(2))]));
        for id in [2, 3] {
            let hello = Hello { to: 1, digest: 1, directory: directory.clone(), ..stranger(id, None) };
            let expected = if id == 2 { verdict } else { Verdict::Later };
            assert_eq!(core.receive_hello(&hello).verdict, expected as i32, "node {id} in {directory:?}");
        }
    }
}

#[test]
fn s11_members_are_learned_only_from_the_same_cluster() {
    for (incarnation, learned) in [(INCARNATION, true), (Uid(78), false)] {
        let mut core = joined(1);
        let members = vec![Member { id: 8, addr: "h:8".into(), ..Member::default() }];
        let hello = Some(Hello { removed: true, ..stranger(2, Some(incarnation)) });
        core.receive_welcome(2, &Welcome { verdict: Verdict::Later as i32, hello, members, ..Welcome::default() });
        assert_eq!(core.poll().peers.unwrap().contains_key(&8), learned, "{incarnation}");
    }
}

#[test]
fn a_welcome_lists_the_members_only_for_an_accepted_peer() {
    let mut core = joined(1);
    let members = core.receive_hello(&Hello { addr: "moved:2".into(), ..member(2, 2) }).members;
    let listed: Vec<_> = members.iter().map(|member| (member.id, member.addr.as_str())).collect();
    assert_eq!(listed, [(1, "h:1"), (2, "moved:2"), (3, "h:3"), (4, core.local.addr.as_str())]);
    assert_eq!(core.receive_hello(&stranger(8, None)).members, []);
    assert_eq!(core.receive_hello(&stranger(8, Some(Uid(78)))).members, []);
}

#[test]
fn a_member_that_has_moved_repeats_its_handshake_when_another_is_added() {
    let mut core = joined(1);
    core.receive_hello(&Hello { addr: "h:1".into(), ..member(1, 1) });
    core.receive_hello(&Hello { addr: "moved:2".into(), ..member(2, 2) });
    core.poll();
    core.change_cluster(10, |cluster| cluster.put_member(Member { id: 8, addr: "h:8".into(), ..Member::default() }));
    assert_eq!(core.poll().disconnect, [2]);
}

#[test]
fn a_removed_node_does_not_lead_away_from_a_member_that_has_moved() {
    for connected in [true, false] {
        let mut core = joined(1);
        core.receive_hello(&Hello { addr: "moved:8".into(), ..stranger(8, Some(INCARNATION)) });
        core.connected(8, connected);
        core.poll();
        let members = vec![Member { id: 8, addr: "old:8".into(), ..Member::default() }];
        let hello = Some(Hello { removed: true, ..stranger(2, Some(INCARNATION)) });
        core.receive_welcome(2, &Welcome { verdict: Verdict::Later as i32, hello, members, ..Welcome::default() });
        let actions = core.poll();
        assert_eq!(actions.disconnect.contains(&8), !connected, "it greets anew, unless its address works");
        core.receive_hello(&Hello { addr: "moved:8".into(), ..stranger(8, Some(INCARNATION)) });
        let dialled = core.poll().peers.or(actions.peers);
        assert!(dialled.is_none_or(|peers| peers[&8] == "moved:8"));
    }
}

#[test]
fn a_member_that_the_log_moves_is_dialled_where_the_log_says() {
    let mut core = joined(1);
    // Node 2 gave its new address before the log had it. So did node 1, which is removed now.
    core.receive_hello(&Hello { addr: "h:22".into(), ..member(2, 2) });
    core.receive_hello(&Hello { addr: "h:11".into(), ..member(1, 1) });
    let mut cluster = core.cluster().clone();
    cluster.member_mut(2).unwrap().addr = "h:222".into();
    cluster.drop_member(1);
    core.set_cluster(10, cluster);
    let dialled: Vec<_> = core.poll().peers.unwrap().into_iter().collect();
    assert_eq!(dialled, [(2, "h:222".into()), (3, "h:3".into())]);
}

#[test]
fn a_peer_that_greets_once_more_is_still_connected() {
    let mut core = joined(1);
    core.receive_hello(&member(2, 2));
    core.connected(2, true);
    // Node 2 greets on its other stream.
    core.receive_hello(&member(2, 2));
    assert!(core.status().peers[&2].connected);
    core.connected(2, false);
    assert!(!core.status().peers[&2].connected);
}

#[test]
fn s11_the_first_entry_that_founds_counts() {
    let mut core = fresh_founder(3, &[]);
    for (index, incarnation) in [(2, 5), (3, 6)] {
        let origin = Origin { node: 1, start: 1, sequence: u64::MAX };
        let context = Context { kind: EntryKind::Founding, time_us: 0, origin }.encode();
        let founding = Founding { incarnation: Uid(incarnation).to_bytes(), ..Founding::default() };
        core.apply_own_entry(&Entry {
            index,
            term: 2,
            context,
            data: founding.encode_to_vec().into(),
            ..Entry::default()
        });
        assert_eq!(core.cluster().incarnation(), Some(Uid(5)));
    }
}

#[test]
fn s12_a_node_that_was_removed_is_so_after_its_next_start_too() {
    let mut cluster = ClusterState::founding(&founders());
    cluster.voters = vec![2, 3];
    cluster.drop_member(1);
    let mut core = Core::new(options(log(None, (9, cluster), 9))).unwrap();
    assert_eq!(core.status().role, Role::Removed);
    core.submit(1, Request::Propose("x".into()), None);
    assert_eq!(core.poll().completions.remove(0).result.unwrap_err().code, ErrorCode::Removed);
    for _ in 0..100 {
        core.tick();
    }
    assert_eq!(core.term(), 2, "it does not campaign");
}

#[test]
fn s11_whom_the_entry_that_founds_does_not_name_greets_anew_to_be_recorded() {
    let mut core = fresh_founder(3, &[]);
    let digest = core.hello(2).digest;
    for id in [2, 3] {
        core.receive_hello(&Hello { to: 1, digest, ..stranger(id, None) });
    }
    core.poll();
    let origin = Origin { node: 1, start: 1, sequence: u64::MAX };
    let context = Context { kind: EntryKind::Founding, time_us: 0, origin }.encode();
    let heard = |id: u64| Member { id, directory: Uid(u128::from(id)).to_bytes(), ..Member::default() };
    let founding = Founding { incarnation: Uid(5).to_bytes(), heard: vec![heard(1), heard(2)], ..Founding::default() };
    core.apply_own_entry(&Entry {
        index: 2,
        term: 2,
        context,
        data: founding.encode_to_vec().into(),
        ..Entry::default()
    });
    assert_eq!(core.poll().disconnect, [3]);
}

#[test]
fn s12_a_node_that_hears_of_its_removal_lets_everybody_know_and_is_quiet() {
    let mut core = joined(1);
    core.receive_hello(&member(2, 2));
    core.submit(1, Request::Leave, None);
    core.poll();
    let mut cluster = core.cluster().clone();
    cluster.drop_member(4);
    core.set_cluster(10, cluster);
    let actions = core.poll();
    core.written(actions.writes.last().map(|write| write.number).unwrap());
    assert_eq!(actions.disconnect, [2], "it greets anew, and hears who is left");
    assert!(matches!(actions.completions.as_slice(), [left] if left.token == 1 && left.result.is_ok()));
    assert!(actions.stop.is_none());
    // Raft itself does not know yet that this node was removed.
    let term = core.term();
    for _ in 0..100 {
        core.tick();
    }
    assert_eq!((core.term(), core.status().role), (term, Role::Removed));
    let said = core.poll().messages;
    assert!(said.is_empty(), "it asks nobody for a vote: {said:?}");

    let mut leads = leader(3, true);
    leads.note_removed("an entry removed it".into());
    assert!(!leads.is_leader());
}

#[test]
fn s11_a_founder_whose_directory_was_wiped_stops_where_it_is_told_so() {
    let mut core = fresh_founder(3, &[]);
    let hello = Some(Hello { to: 1, digest: core.hello(2).digest, ..stranger(2, Some(INCARNATION)) });
    let reason = "node 1 is recorded with a different directory".into();
    core.receive_welcome(2, &Welcome { verdict: Verdict::WrongDirectory as i32, hello, reason, ..Welcome::default() });
    let error = core.poll().stop.unwrap().unwrap_err();
    assert_eq!(error.code, ErrorCode::WrongDirectory);
    assert!(error.message.contains("recorded with a different directory"), "{error}");
}

#[test]
fn a_peer_is_rejected_only_if_both_nodes_announce_a_store_kind_and_they_differ() {
    for (ours, theirs, accepted) in [("a", "a", true), ("a", "", true), ("", "b", true), ("a", "b\n", false)] {
        let mut core = crate::test_cores::leader(3, true);
        core.local.config.store_kind = ours.into();
        let (directory, store_kind) = (Uid(2).to_bytes(), theirs.into());
        let welcome = core.receive_hello(&Hello { to: 1, directory, store_kind, ..stranger(2, Some(Uid(9))) });
        assert_eq!(welcome.verdict == Verdict::Accepted as i32, accepted, "{}", welcome.reason);
        assert_eq!(welcome.reason.starts_with("node 1 runs a, but node 2 runs b;"), !accepted);
    }
}
