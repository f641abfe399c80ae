//! Tests of S55: a node at a new address waits for a confirmation, unless its `peers` name a member.

use super::copies_tests::{addresses, directory, started};
use crate::Core;
use crate::types::cluster::{ClusterState, Uid};
use crate::types::log_state::LogState;
use crate::types::request::{MemberChange, Request};
use crate::types::status::Role;
use crate::types::wire::Hello;

/// Starts node 1 at "n:1". Nothing answers at its former address.
fn moved(state: LogState, peers: &str) -> Core {
    let mut core = started(state, "n:1", peers, 11);
    if let Some(probe) = core.own_probe() {
        core.probed(&probe, None);
    }
    core
}

fn is_held(core: &mut Core) -> bool {
    let is_held = core.status().role == Role::Waiting;
    assert_eq!(core.peers_notice().is_some_and(|notice| notice.contains("update-address n:1 1 n:1")), is_held);
    if is_held {
        assert!(core.poll().peers.unwrap_or_default().is_empty(), "it dials a member");
        assert_eq!(core.published_addrs(), addresses("1=n:1"));
        assert_ne!(core.local.identity.past.peers.get(&1), Some(&core.local.addr), "a restart would end the wait");
        assert!(!core.may_tick());
    }
    is_held
}

#[test]
fn s55_a_node_at_a_new_address_waits_unless_its_peers_name_a_member() {
    for (peers, earlier, expected) in [
        ("1=n:1", "1=h:1 2=h:2 3=h:3", true),
        ("", "", true),
        ("1=n:1 7=n:7", "", true),
        ("1=n:1 2=h:2", "", false),
        ("2=n:2 3=n:3", "", false),
        // It ran here before, and the log has another name for this address.
        ("1=n:1", "1=n:1", false),
    ] {
        let mut state = directory(1);
        state.identity.past.peers = addresses(earlier);
        assert_eq!(is_held(&mut moved(state, peers)), expected, "{peers:?} after {earlier:?}");
    }
}

#[test]
fn s55_a_node_without_other_members_moves_freely() {
    let mut state = directory(1);
    state.cluster.cluster = ClusterState::founding(&addresses("1=h:1"));
    state.cluster.cluster.incarnation = Uid(9).to_bytes();
    assert!(!is_held(&mut moved(state, "1=n:1")));
}

#[test]
fn s55_only_a_member_that_dials_the_new_address_confirms_a_move() {
    let member = started(directory(2), "h:2", "", 20).hello(1);
    for (story, hello, confirms) in [
        ("a member", member.clone(), true),
        ("a probe", Hello { to: 0, ..member.clone() }, false),
        ("a call for another node", Hello { to: 3, ..member.clone() }, false),
        ("another cluster", Hello { incarnation: Uid(8).to_bytes(), ..member.clone() }, false),
        ("an empty node", Hello { incarnation: Vec::new(), ..member.clone() }, false),
    ] {
        let mut core = moved(directory(1), "1=n:1");
        core.receive_hello(&hello);
        assert_eq!(is_held(&mut core), !confirms, "{story}");
    }
}

#[test]
fn s55_a_copy_that_another_copy_dials_stays_away_from_the_originals() {
    let mut core = moved(directory(1), "1=n:1");
    core.receive_hello(&started(directory(2), "n:2", "1=n:1", 21).hello(1));
    assert_eq!(core.poll().peers, Some(addresses("2=n:2")));
}

#[test]
fn s55_a_request_for_its_own_new_address_confirms_a_move() {
    for (id, addr, confirms) in [(1, "n:1", true), (1, "x:1", false), (2, "n:1", false)] {
        let mut core = moved(directory(1), "1=n:1");
        core.submit(1, Request::ChangeMembers(vec![MemberChange::UpdateAddress { id, addr: addr.into() }]), None);
        assert_eq!(is_held(&mut core), !confirms, "{id} {addr}");
    }
}
