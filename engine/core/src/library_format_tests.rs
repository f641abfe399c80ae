//! Tests of S24 (library format) on one core. `engine/sim/rules.rs` has those with whole clusters.

use raft::eraftpb::{Message, MessageType};

use super::*;
use crate::peers::handshake_tests::stranger;
use crate::test_cores::{command, follower, founders, leader, log, lone_leader, message, options, sent, snapshot};
use crate::types::cluster::{ClusterState, Uid};
use crate::types::entry_context::{Context, Origin};
use crate::types::error::{Committed, ErrorCode};
use crate::types::machine::{MachineAnswer, MachineRequest};
use crate::types::request::Request;
use crate::types::wire::{Hello, Verdict};
use crate::{Config, Core, CoreOptions, IncomingMessage};

/// The handshake of a release that requests the format that it supports, without saying so.
fn handshake(core: &mut Core, id: NodeId, format: u32) -> Verdict {
    requesting(core, id, format, 0)
}

fn requesting(core: &mut Core, id: NodeId, format: u32, requested_format: u32) -> Verdict {
    let directory = Uid(id.into()).to_bytes();
    let hello = Hello { to: 1, format, requested_format, directory, ..stranger(id, Some(Uid(9))) };
    Verdict::try_from(core.receive_hello(&hello).verdict).unwrap()
}

fn set_format(index: u64, number: u32) -> Entry {
    let origin = Origin { node: 9, start: 9, sequence: u64::MAX };
    let context = Context { kind: EntryKind::SetFormat, time_us: 0, origin }.encode();
    let data = MachineVersion { number, ..MachineVersion::FIRST }.encode_to_vec().into();
    Entry { context, data, ..command(index) }
}

/// Returns a cluster state in which format 2 was activated at index 15.
fn upgraded() -> ClusterState {
    let mut cluster = ClusterState::founding(&founders());
    cluster.set_format(MachineVersion { number: 2, hash: 0, since: 15 });
    cluster
}

#[test]
fn s24_the_leader_proposes_the_newest_format_that_all_connected_members_support_once() {
    // Node 3 is a learner. Columns: its format, whether it is connected, the proposed formats.
    for (format, connected, expected) in
        [(3, true, &[3][..]), (2, true, &[2]), (1, true, &[]), (0, true, &[]), (3, false, &[])]
    {
        let mut core = leader(3, true);
        // The state machine counts as caught up.
        core.consensus.raft().pending_conf_index = 0;
        let mut cluster = core.cluster().clone();
        (cluster.voters, cluster.learners) = (vec![1, 2], vec![3]);
        core.set_cluster(10, cluster);
        core.local.config.format = 3;
        for (id, format, connected) in [(2, 4, true), (3, format, connected)] {
            assert_eq!(handshake(&mut core, id, format), Verdict::Accepted);
            core.connected(id, connected);
        }
        (0..3).for_each(|_| drop(core.poll()));
        let mut proposed = Vec::new();
        core.consensus.log().for_each(10, u64::MAX, |entry| {
            proposed.extend(Context::of(entry).filter(|c| c.kind == EntryKind::SetFormat).map(|_| format_of(entry)));
            true
        });
        assert_eq!(proposed, expected, "{format} {connected}");
        assert!(core.status().format.unwrap().waiting_for.contains(&3));
    }
}

#[test]
fn s24_a_format_is_proposed_only_if_every_member_requests_it() {
    // All support format 3. Columns: the requests of the leader and of node 3, the proposal, who blocks a newer one.
    for (own, other, expected, waiting_for) in
        [(2, 2, 2, &[][..]), (3, 2, 2, &[3]), (2, 3, 2, &[1, 2]), (3, 0, 3, &[]), (9, 9, 3, &[]), (1, 1, 0, &[])]
    {
        let mut core = leader(3, true);
        core.consensus.raft().pending_conf_index = 0;
        (core.local.config.format, core.local.config.requested_format) = (3, own);
        for (id, requested) in [(2, own), (3, other)] {
            assert_eq!(requesting(&mut core, id, 3, requested), Verdict::Accepted);
            core.connected(id, true);
        }
        core.set_up_cluster();
        assert_eq!(core.format_proposal.newest.1, expected, "{own} {other}");
        assert_eq!(core.status().format.unwrap().waiting_for, waiting_for, "{own} {other}");
    }
}

#[test]
fn s24_only_a_new_cluster_does_not_wait_for_an_absent_initial_member() {
    // The bootstrap entry is at index 5. Columns: whom it lists, the last inherited index, node 3's handshake,
    // the proposal.
    for (listed, inherited, announced, expected) in [
        (&[1, 2][..], 4, None, 2),
        (&[1, 2], 5, None, 2),
        (&[1, 2], 6, None, 0),
        (&[1, 2, 3], 5, None, 0),
        (&[1, 2], 5, Some(0), 0),
    ] {
        let mut core = leader(3, true);
        core.local.config.format = 2;
        core.peers = PeerTable::default();
        handshake(&mut core, 2, 2);
        announced.map(|format| handshake(&mut core, 3, format));
        let mut cluster = core.cluster().clone();
        cluster.incarnation.clear();
        core.local.cluster = cluster.into();
        core.peers.note_founding(5, listed.iter().map(|id| (*id, Uid((*id).into()))).collect());
        core.consensus.raft().pending_conf_index = inherited;
        core.set_up_cluster();
        assert_eq!(core.format_proposal.newest.1, expected, "{listed:?} {inherited} {announced:?}");
    }
}

#[test]
fn s24_a_second_leader_of_a_new_cluster_proposes_the_format_without_waiting_for_its_inherited_log() {
    let mut core = leader(3, true);
    core.local.config.format = 2;
    assert_eq!([2, 3].map(|id| handshake(&mut core, id, 2)), [Verdict::Accepted; 2]);
    let mut cluster = core.cluster().clone();
    cluster.incarnation.clear();
    core.local.cluster = cluster.into();
    core.peers.note_founding(0, Default::default());
    core.consensus.raft().pending_conf_index = u64::MAX;
    assert!(core.consensus.has_pending_conf());
    core.set_up_cluster();
    assert_eq!(core.format_proposal.newest.1, 2);
}

#[test]
fn s24_the_format_is_not_raised_before_the_state_machine_has_accepted_the_existing_log() {
    for (replayed, activate_format) in [(true, true), (true, false), (false, true)] {
        let mut core = if replayed { lone_leader() } else { leader(1, true) };
        (core.local.config.format, core.local.config.activate_format) = (2, activate_format);
        sent(&mut core);
        assert_eq!(core.cluster().format().number == 2, replayed && activate_format, "{replayed} {activate_format}");
    }
}

#[test]
fn s24_a_durable_machine_that_is_behind_gets_each_command_in_its_own_format() {
    let state = log(Some(snapshot(10, 2, &ClusterState::founding(&founders()))), (20, upgraded()), 20);
    let config = Config { format: 2, ..Config::default() };
    let mut core = Core::new(CoreOptions { config, machine_applied: Some(12), ..options(state) }).unwrap();
    let mut batches = Vec::new();
    for _ in 0..5 {
        let actions = core.poll();
        for fetch in actions.fetches {
            let entry = |index| if index == 15 { set_format(index, 2) } else { command(index) };
            core.fetched(fetch.id, (fetch.low..fetch.high).map(entry).collect());
        }
        for request in actions.machine {
            let MachineRequest::Apply(batch) = request else { panic!("{request:?}") };
            batches.push((batch.format, batch.entries.iter().map(|entry| entry.index).collect::<Vec<_>>()));
            core.machine_answer(MachineAnswer::Applied { id: batch.id, outcomes: Vec::new() });
        }
    }
    assert_eq!(batches, [(Some(1), vec![13, 14]), (Some(2), vec![16, 17, 18, 19, 20])]);
}

#[test]
fn s24_a_node_stops_at_an_unsupported_format_and_a_later_entry_never_lowers_it() {
    for supported in [2, 3] {
        let mut core = follower();
        core.local.config.format = supported;
        let entries = [set_format(10, 3), set_format(11, 2), command(12)].map(|entry| Entry { term: 3, ..entry });
        let head = Message { index: 9, log_term: 2, commit: 12, ..message(MessageType::MsgAppend, 2, 3) };
        core.receive(2, IncomingMessage { head, entries: entries.into() });
        let write = core.poll().writes.last().unwrap().number;
        core.written(write);
        match core.poll().stop {
            Some(stop) => {
                let error = stop.unwrap_err();
                assert_eq!((supported, error.code, error.index), (2, ErrorCode::FormatTooNew, Some(10)));
                assert_eq!(core.local.core_applied, 9);
            }
            None => assert_eq!((supported, core.cluster().format_at(12).number), (3, 3)),
        }
    }
}

#[test]
fn s24_a_node_without_the_active_format_is_rejected_and_does_not_start() {
    let mut core = leader(3, true);
    core.local.config.format = 2;
    assert_eq!([handshake(&mut core, 2, 2), handshake(&mut core, 3, 0)], [Verdict::Accepted; 2]);
    core.apply_own_entry(&set_format(10, 2));
    assert_eq!([2, 3].map(|id| core.peers.listens_to(&core.local, &core.consensus, id)), [true, false]);
    assert_eq!(core.poll().disconnect, [3]);
    assert_eq!([0, 1, 2].map(|format| handshake(&mut core, 3, format) == Verdict::Version), [true, true, false]);
    let (addr, directory) = ("h:4".into(), vec![4; 16]);
    core.submit(1, Request::Join { id: 4, addr, directory, learner: false, versions: vec![], format: 0 }, None);
    let error = core.poll().completions.remove(0).result.unwrap_err();
    assert_eq!((error.code, error.committed), (ErrorCode::Membership, Committed::No));
    let started = Core::new(options(log(None, (20, upgraded()), 20)));
    assert_eq!(started.err().map(|error| error.code), Some(ErrorCode::FormatTooNew));
}

#[test]
fn the_format_and_the_reserved_prefix_are_validated() {
    let mut config = Config::default();
    config.set("reserved_prefix", "00fF").unwrap();
    assert_eq!(config.reserved_prefix, [0, 255]);
    for (name, value) in [
        ("format", "0"),
        ("format", ""),
        ("requested_format", "x"),
        ("reserved_prefix", "f"),
        ("reserved_prefix", "+f"),
        ("reserved_prefix", "é"),
        ("admin_prefix", "f"),
    ] {
        assert_eq!(config.set(name, value).unwrap_err().field.as_deref(), Some(name), "{value}");
    }
}

#[test]
fn an_admin_command_stays_reserved_unless_every_command_is_prepared() {
    let mut config = Config::default();
    assert!(!config.is_reserved(b"") && !config.is_reserved(b"ra"));

    config.set("reserved_prefix", "72").unwrap();
    config.set("prepare", "always").unwrap();
    assert!(config.is_reserved(b"ra"));

    config.set("admin_prefix", "7261").unwrap();
    for (prepare, is_reserved) in [("never", true), ("quota", true), ("always", false)] {
        config.set("prepare", prepare).unwrap();
        assert_eq!(config.is_reserved(b"ra!"), is_reserved, "{prepare}");
        assert!(config.is_reserved(b"r") && config.is_reserved(b"rra") && !config.is_reserved(b"ara"), "{prepare}");
    }
}
