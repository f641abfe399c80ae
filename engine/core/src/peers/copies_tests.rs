//! Tests of S50: a copy of a directory leaves its original alone, and a member that has moved keeps working.

use std::collections::{BTreeMap, BTreeSet};

use super::copies::{Copies, Original, Probe, Screening};
use super::left_behind::Departure;
use crate::test_cores::{founders, log, options};
use crate::types::cluster::{ClusterState, Member, NodeId, Uid};
use crate::types::log_state::{Identity, LogState};
use crate::types::roll_call::Present;
use crate::types::wire::{Hello, Verdict};
use crate::{Core, CoreOptions, Rng, founding_digest};

/// Parses a list such as "1=h:1 2=h:2".
pub(super) fn addresses(list: &str) -> BTreeMap<NodeId, String> {
    let pairs = list.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    pairs.map(|(id, addr)| (id.parse().unwrap(), addr.to_owned())).collect()
}

/// The directory of one of three members, which are recorded at "h:1" to "h:3".
pub(super) fn directory(id: NodeId) -> LogState {
    let mut cluster = ClusterState::founding(&founders());
    cluster.incarnation = Uid(9).to_bytes();
    for id in 1..=3 {
        cluster.member_mut(id).unwrap().directory = Uid(u128::from(id)).to_bytes();
    }
    let mut state = log(None, (9, cluster), 9);
    state.identity =
        Identity { node_id: id, directory: Uid(u128::from(id)), incarnation: Some(Uid(9)), ..state.identity };
    state
}

pub(super) fn started(mut state: LogState, addr: &str, peers: &str, start: u64) -> Core {
    state.identity.past.begin(start);
    Core::new(CoreOptions { addr: addr.into(), given: addresses(peers), start, ..options(state) }).unwrap()
}

/// Lets `core` screen a `Hello`, while `answering` runs at the address that it probes.
fn screen(core: &mut Core, hello: &Hello, answering: Option<&Core>) -> Probe {
    let Screening::Probe(probe) = core.screen(hello) else { panic!("no probe") };
    assert_eq!(core.screen(hello), Screening::Wait);
    core.probed(&probe, answering.map(|node| node.hello(core.local.id)).as_ref());
    assert_eq!(core.screen(hello), Screening::Ready);
    probe
}

/// Returns the mark that the core writes to its directory as it stops.
fn mark(core: &mut Core) -> Option<String> {
    let actions = core.poll();
    let error = actions.stop?.unwrap_err();
    let identity = actions.writes.into_iter().rev().find_map(|write| write.identity).unwrap();
    assert_eq!(identity.past.went_back, error.message);
    Some(error.message)
}

#[test]
fn s50_a_start_leaves_the_recorded_addresses_only_if_its_peers_have_moved_too() {
    const OLD: &str = "1=h:1 2=h:2 3=h:3";
    // Columns: story; own address; peers; the log; stored before; stored afterwards; the address to probe.
    for (story, addr, given, recorded, stored, left_behind, probe) in [
        ("a restart", "h:1", OLD, OLD, "", "", None),
        ("stale peers", "h:1", "2=x:2 3=x:3", OLD, "", "", None),
        ("all have moved", "n:1", "1=n:1 2=n:2 3=n:3", OLD, "", OLD, None),
        ("the cluster has grown", "n:1", "1=n:1 2=n:2", OLD, "", OLD, None),
        ("one has moved", "n:1", "1=n:1 2=h:2 3=h:3", OLD, "", "", Some("h:1")),
        ("two have moved", "n:1", "2=n:2 3=h:3", OLD, "", "", Some("h:1")),
        ("no peers", "n:1", "", OLD, "", "", Some("h:1")),
        ("no member in peers", "n:1", "1=n:1 7=n:7", OLD, "", "", Some("h:1")),
        ("a single node", "n:1", "", "1=h:1", "", "", None),
        ("a restart without peers", "n:1", "", OLD, OLD, OLD, None),
        ("a peer's move is recorded", "n:1", "2=n:2 3=n:3", "1=h:1 2=n:2 3=h:3", OLD, OLD, None),
        ("its own move is recorded", "n:1", "2=n:2 3=n:3", "1=n:1 2=n:2 3=h:3", OLD, OLD, None),
        ("peers were corrected", "n:1", "2=h:2 3=h:3", OLD, OLD, "1=h:1", Some("h:1")),
        ("an old address is listed", "n:1", "2=n:2 3=h:3", "1=n:1 2=n:2 3=h:3", OLD, "1=h:1", Some("h:1")),
        ("the move is undone", "h:1", "", OLD, OLD, "", None),
        ("it moves again alone", "m:1", "", "1=n:1 2=n:2 3=n:3", OLD, OLD, Some("n:1")),
        ("all move back", "h:1", OLD, "1=n:1 2=n:2 3=n:3", OLD, "1=n:1 2=n:2 3=n:3", None),
    ] {
        let cluster = ClusterState::founding(&addresses(recorded));
        let plan = Departure::plan(1, addr, &addresses(given), &BTreeMap::new(), &cluster, &addresses(stored));
        assert_eq!((plan.left_behind, plan.probe.as_deref()), (addresses(left_behind), probe), "{story}");
    }
}

#[test]
fn s50_peers_that_an_earlier_start_had_are_stale_and_not_new() {
    const STALE: &str = "1=n:1 2=x:2 3=x:3";
    let digest_of = |peers| founding_digest("ours", &ClusterState::founding(&addresses(peers)));
    // Columns: story; the stored peers; the initial members; the addresses left behind; whether it leaves.
    for (story, earlier, initial, stored, leaves) in [
        ("the same peers", "1=h:1 2=x:2 3=x:3", "", "", false),
        ("one address is new", "1=h:1 2=x:2 3=y:3", "", "", true),
        ("a copy restarts", STALE, "", "1=h:1 2=h:2 3=h:3", true),
        ("the initial members, after an upgrade", "", "1=h:1 2=x:2 3=x:3", "", false),
        ("a copy, after an upgrade", "", "1=h:1 2=h:2 3=h:3", "", true),
    ] {
        let mut state = directory(1);
        state.identity.cluster_id = "ours".into();
        state.identity.digest = digest_of(initial);
        state.identity.past.peers = addresses(earlier);
        state.identity.past.left_behind = addresses(stored);
        let node = started(state, "n:1", STALE, 11);
        assert_eq!(node.own_probe().is_none(), leaves, "{story}");
        assert_eq!(!node.local.identity.past.left_behind.is_empty(), leaves, "{story}");
        assert_eq!(node.local.identity.past.peers, addresses(STALE), "{story}");
    }
}

#[test]
fn s50_a_copy_is_refused_and_marked_whatever_address_it_announces() {
    for addr in ["h:2", "n:2"] {
        let mut member = started(directory(1), "h:1", "", 10);
        let original = started(directory(2), "h:2", "", 20);
        let mut copy = started(directory(2), addr, "", 21);
        if let Some(probe) = copy.own_probe() {
            // The copy cannot reach its original.
            copy.probed(&probe, None);
        }
        assert_eq!(screen(&mut member, &copy.hello(1), Some(&original)).addr, "h:2");
        let welcome = member.receive_hello(&copy.hello(1));
        assert_eq!(welcome.verdict, Verdict::Copy as i32);
        assert!(member.peers.info(2).is_none() && member.poll().peers.unwrap()[&2] == "h:2");

        assert!(!copy.receive_welcome(1, &welcome));
        assert!(mark(&mut copy).unwrap().contains("snapshot restore"));
        assert_eq!(member.screen(&original.hello(1)), Screening::Ready);
        assert_eq!(member.receive_hello(&original.hello(1)).verdict, Verdict::Accepted as i32);
    }
}

#[test]
fn s50_a_copy_that_was_dialled_is_not_used() {
    let mut member = started(directory(1), "h:1", "2=n:2", 10);
    let original = started(directory(2), "h:2", "", 20);
    let welcome = started(directory(2), "n:2", "1=n:1", 21).receive_hello(&member.hello(2));
    assert_eq!(welcome.verdict, Verdict::Accepted as i32);
    screen(&mut member, welcome.hello.as_ref().unwrap(), Some(&original));
    assert!(!member.receive_welcome(2, &welcome));
    assert_eq!(member.peers.addr_of(&member.local, 2), "h:2");
}

#[test]
fn s50_a_member_is_admitted_unless_another_start_of_its_directory_answers() {
    let moved = started(directory(2), "n:2", "", 21);
    let other_member = started(directory(3), "h:2", "", 30);
    let mut wiped = directory(2);
    wiped.identity.directory = Uid(99);
    let wiped = started(wiped, "h:2", "", 22);
    for answering in [None, Some(&moved), Some(&other_member), Some(&wiped)] {
        let mut member = started(directory(1), "h:1", "", 10);
        screen(&mut member, &moved.hello(1), answering);
        assert_eq!(member.receive_hello(&moved.hello(1)).verdict, Verdict::Accepted as i32);
    }
}

#[test]
fn s50_an_original_does_not_stop_when_a_copied_cluster_takes_it_for_the_copy() {
    let mut original = started(directory(2), "h:2", "", 20);
    let mut copy_of_1 = started(directory(1), "n:1", "2=n:2", 11);
    let copy_of_2 = started(directory(2), "n:2", "1=n:1", 21);
    assert_eq!(screen(&mut copy_of_1, &original.hello(1), Some(&copy_of_2)).addr, "n:2");
    let welcome = copy_of_1.receive_hello(&original.hello(1));
    assert_eq!(welcome.verdict, Verdict::Copy as i32);
    assert!(!original.receive_welcome(1, &welcome));
    assert_eq!(mark(&mut original), None);
}

#[test]
fn s50_a_moved_node_uses_no_address_until_it_has_probed_its_own() {
    let original = started(directory(2), "h:2", "", 20);
    for is_copy in [false, true] {
        let mut node = started(directory(2), "n:2", "1=h:1", 21);
        assert_eq!(node.poll().peers, Some(BTreeMap::new()));
        assert_eq!(node.published_addrs(), addresses("2=n:2"));
        assert_eq!(node.screen(&started(directory(1), "h:1", "", 10).hello(2)), Screening::Wait);

        // A node that was only renamed answers its own probe.
        let answer = if is_copy { original.hello(2) } else { node.hello(2) };
        node.probed(&node.own_probe().unwrap(), Some(&answer));
        assert_eq!(node.published_addrs().contains_key(&1), !is_copy);
        assert_eq!(mark(&mut node).is_some(), is_copy);
    }
}

#[test]
fn s50_a_member_that_was_left_behind_is_dialled_once_it_has_dialled() {
    let mut node = started(directory(1), "n:1", "2=n:2", 11);
    let actions = node.poll();
    assert_eq!(actions.peers, Some(addresses("2=n:2")));
    assert_eq!(actions.writes[0].identity.as_ref().unwrap().past.left_behind, founders());
    assert_eq!(node.published_addrs(), addresses("1=n:1 2=n:2"));
    let third = &node.status().peers[&3];
    assert!(third.addr.is_empty() && third.connection_error.as_ref().unwrap().contains("list it in peers"));

    node.receive_hello(&started(directory(3), "h:3", "", 30).hello(1));
    assert_eq!(node.poll().peers, Some(addresses("2=n:2 3=h:3")));
    node.change_cluster(10, |cluster| cluster.member_mut(1).unwrap().addr = "n:1".into());
    assert!(!node.local.identity.past.left_behind.contains_key(&3));
}

#[test]
fn s50_a_moved_node_learns_the_addresses_that_a_peer_uses() {
    let mut node = started(directory(1), "n:1", "2=renamed:2", 11);
    let welcome = started(directory(2), "h:2", "", 20).receive_hello(&node.hello(2));
    assert!(node.receive_welcome(2, &welcome));
    assert_eq!(node.poll().peers.unwrap()[&3], "h:3");
}

#[test]
fn s50_addresses_that_a_copy_only_finds_in_later_entries_are_left_behind_too() {
    let fourth = || Member { id: 4, addr: "h:4".into(), ..Member::default() };
    let mut first = started(directory(1), "n:1", "2=n:2", 11);
    // The entry was in the first node's log, but not in its stored membership.
    first.change_cluster(9, |cluster| cluster.put_member(fourth()));
    let mut second = started(directory(2), "n:2", "1=n:1", 21);
    second.receive_hello(&first.hello(2));
    second.change_cluster(10, |cluster| cluster.put_member(fourth()));
    for node in [&mut first, &mut second] {
        assert!(!node.poll().peers.unwrap().contains_key(&4));
        let own_start = Present { id: node.local.id, start: node.local.start, ..Present::default() };
        node.change_cluster(11, |cluster| cluster.call(&[own_start]));
        node.change_cluster(12, |cluster| cluster.put_member(Member { id: 5, addr: "n:5".into(), ..fourth() }));
        assert_eq!(node.poll().peers.unwrap()[&5], "n:5");
    }
}

#[test]
fn s50_a_copy_that_lags_does_not_follow_a_move_of_its_original_cluster() {
    let mut copy = started(directory(1), "n:1", "2=n:2", 11);
    copy.change_cluster(10, |cluster| cluster.member_mut(3).unwrap().addr = "moved:3".into());
    assert_eq!(copy.poll().peers, Some(addresses("2=n:2")));
}

/// Processes of one directory start and end at random, at its recorded address or elsewhere. Their handshakes and the
/// answers to probes are delayed.
#[test]
fn s50_a_running_process_is_refused_exactly_if_another_answers_its_probe() {
    let seeds = std::env::var("TEST_SEEDS").map_or(200, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let mut rng = Rng::new(seed);
        let mut copies = Copies::default();
        let (mut running, mut at_recorded) = (BTreeSet::new(), None);
        let mut has_had_a_twin = BTreeSet::new();
        let mut handshakes: Vec<u64> = Vec::new();
        // The start that the probe is for, and its answer once it has reached the address.
        let mut probe: Option<(u64, Option<Option<u64>>)> = None;
        let mut refused = BTreeSet::new();
        for step in 0..100 {
            match (rng.range(0, 6), probe) {
                (0, _) if running.len() < 3 => {
                    running.insert(step);
                    at_recorded = at_recorded.or(rng.chance(0.6).then_some(step));
                    handshakes.push(step);
                    has_had_a_twin.extend(running.iter().copied().filter(|_| running.len() > 1));
                }
                (1, _) => {
                    let ends = running.iter().copied().nth(rng.range(0, 2) as usize);
                    running.retain(|start| Some(*start) != ends);
                    at_recorded = at_recorded.filter(|start| running.contains(start));
                }
                (2, _) => handshakes.extend(&running),
                (3, Some((start, None))) => probe = Some((start, Some(at_recorded))),
                (4, Some((start, Some(answer)))) => {
                    let is_copy = answer.is_some_and(|other| other != start);
                    copies.probed(2, answer.map(|start| Original { start, addr: "h:2".into(), history: None }));
                    assert_eq!(copies.original_of(2, start).is_some(), is_copy, "seed {seed}");
                    refused.extend(is_copy.then_some(start));
                    probe = None;
                }
                _ => {}
            }
            handshakes.retain(|start| match copies.screen(2, *start, "h:2") {
                Screening::Ready => false,
                Screening::Wait => true,
                Screening::Probe(_) => probe.replace((*start, None)).is_none(),
            });
            assert!(handshakes.is_empty() || probe.is_some(), "seed {seed}: a handshake waits for nothing");
            for start in &running {
                let is_refused = copies.original_of(2, *start).is_some();
                assert_eq!(is_refused, refused.contains(start), "seed {seed}");
                assert!(!is_refused || (has_had_a_twin.contains(start) && at_recorded != Some(*start)), "seed {seed}");
            }
        }
    }
}
