//! Tests of the members' checks before a switch (S35, switch). `engine/sim/` tests the switch itself.

use super::*;
use crate::Core;
use crate::peers::handshake_tests::stranger;
use crate::test_cores::leader;
use crate::types::cluster::Uid;
use crate::types::machine_version;
use crate::types::verification::{CheckRecord, PassResult};
use crate::types::wire::{Hello, Verdict, Welcome};

/// Returns the leader of three members in version 1 and format 3, which has passed its first checks.
fn ready_leader() -> Core {
    let mut core = leader(3, true);
    core.consensus.raft().pending_conf_index = 0;
    let config = &mut core.local.config;
    config.versions = machine_version::parse("versions", "1,1000").unwrap();
    (config.switch_version, config.format, config.switch_checked_index) = (1000, 3, Some(0));
    core.change_cluster(10, |cluster| cluster.set_format(MachineVersion { number: 3, hash: 0, since: 10 }));
    core
}

/// Connects a member that announces what the leader does, except for its checks.
fn connect(core: &mut Core, id: NodeId, format: u32, switch_checked_index: Option<u64>) {
    let (directory, versions) = (Uid(id.into()).to_bytes(), core.local.config.versions.clone());
    let hello = Hello { to: 1, format, versions, directory, switch_checked_index, ..stranger(id, Some(Uid(9))) };
    let welcome = Welcome { verdict: Verdict::Accepted as i32, hello: Some(hello), ..Welcome::default() };
    assert!(core.receive_welcome(id, &welcome));
    core.connected(id, true);
}

fn begins(core: &mut Core) -> bool {
    let Core { switch, local, consensus, peers, pipeline, repairs, .. } = core;
    matches!(switch.next_step(local, consensus, peers, pipeline, repairs), Some(Step::Append(_)))
}

fn end_pass(core: &mut Core, requested_index: u64, compared: &[NodeId]) {
    let last = PassResult { started_index: requested_index + 1, compared: compared.into(), ..PassResult::default() };
    let record = CheckRecord { requested_index, last: Some(last), differences: Vec::new() };
    core.change_cluster(10, |cluster| cluster.checks = Some(record.into()));
}

#[test]
fn s35_a_blocked_member_announces_neither_the_version_nor_its_format() {
    let mut core = leader(3, true);
    core.local.config = ready_leader().local.config;
    core.local.config.activate_format = false;
    connect(&mut core, 2, 3, None);
    connect(&mut core, 3, 2, None);
    core.poll();
    for (blocker, format, versions) in [(Some("the disk is full".to_owned()), 2, 1), (None, 3, 2)] {
        core.local.config.switch_blocker.clone_from(&blocker);
        let (actions, hello) = (core.poll(), core.hello(2));
        assert_eq!((hello.format, hello.requested_format, hello.versions.len()), (3, format, versions));
        assert_eq!((actions.hello_changed, actions.disconnect), (true, vec![2]), "node 3 cannot switch anyway");
        assert_eq!(core.status().switch_blocker, blocker);
        assert!(core.poll().disconnect.is_empty());
    }
}

#[test]
fn s35_the_switch_waits_until_every_member_has_checked_after_the_comparison() {
    let mut core = ready_leader();
    connect(&mut core, 2, 3, Some(0));
    connect(&mut core, 3, 3, None);
    assert!(!begins(&mut core));
    core.switch.verify_index = Some(7);
    assert_eq!(core.status().switch_check_index, Some(0));
    end_pass(&mut core, 7, &[1, 2, 3]);
    assert_eq!(core.status().switch_check_index, Some(7));
    for (own, other, expected) in [(0, 0, false), (7, 6, false), (6, 7, false), (7, 7, true)] {
        core.local.config.switch_checked_index = Some(own);
        connect(&mut core, 2, 3, Some(other));
        assert_eq!(begins(&mut core), expected, "{own} {other}");
        // A background pass may miss a member that repeats its handshake.
        end_pass(&mut core, 7, &[1, 3]);
    }
    core.local.config.switch_blocker = Some("the file is damaged".into());
    assert!(!begins(&mut core));
    core.local.config.switch_blocker = None;
    assert!(!begins(&mut core), "it starts again with a comparison");
}

#[test]
fn s35_a_pass_that_has_left_a_member_out_is_repeated_soon() {
    let mut core = ready_leader();
    connect(&mut core, 2, 3, None);
    connect(&mut core, 3, 3, None);
    assert!(!begins(&mut core));
    (core.switch.verify_index, core.local.config.switch_checked_index) = (Some(7), Some(7));
    end_pass(&mut core, 7, &[1, 3]);
    assert!(!begins(&mut core) && !begins(&mut core));
    core.begin_turn(900_000, 1);
    let Core { switch, local, consensus, peers, pipeline, repairs, .. } = &mut core;
    let step = switch.next_step(local, consensus, peers, pipeline, repairs);
    assert!(matches!(step, Some(Step::Admin(AdminCommand::Verify))));
}

#[test]
fn s35_a_delayed_handshake_does_not_replace_a_newer_one() {
    let mut core = ready_leader();
    for (start, switch_revision, expected) in [(5, 2, 2), (5, 1, 2), (5, 3, 3), (6, 0, 0)] {
        let (switch_checked_index, directory) = (Some(switch_revision), Uid(2).to_bytes());
        let known = Hello { to: 1, format: 3, directory, ..stranger(2, Some(Uid(9))) };
        core.receive_hello(&Hello { start, switch_revision, switch_checked_index, ..known });
        assert_eq!(core.peers.info(2).unwrap().switch_checked_index, Some(expected));
    }
}
