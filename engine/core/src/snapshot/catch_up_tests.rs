//! Tests of when a catch-up snapshot has to wait for a backup (S33, catch-up backups).

use crate::test_cores::{follow, founders, leader, log, options};
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::machine::MachineRequest;
use crate::types::request::Request;
use crate::types::status::Event;
use crate::types::verification::{Alarm, CheckRecord, Difference, Group, Repair, ReplacedState, TransferPurpose};
use crate::{Core, CoreOptions, SnapshotFile};

const ALARM: Option<TransferPurpose> =
    Some(TransferPurpose { repair_index: 0, requested: false, alarm: Some(Alarm { repair_index: 0 }) });

/// Returns this core's cluster state with a difference at index 8.
fn alarmed(core: &Core, groups: &[&[NodeId]]) -> ClusterState {
    let groups = groups.iter().map(|nodes| Group { nodes: nodes.to_vec() }).collect();
    let differences = vec![Difference { label: "prices".into(), index: 8, groups }];
    let mut cluster = core.cluster().clone();
    cluster.checks = Some(Box::new(CheckRecord { differences, ..CheckRecord::default() }));
    cluster
}

/// Returns a follower of node 2 whose state machine has applied index 9.
fn behind() -> Core {
    let log = log(None, (9, ClusterState::founding(&founders())), 9);
    let mut core = Core::new(CoreOptions { machine_applied: Some(9), ..options(log) }).unwrap();
    follow(&mut core, 9);
    assert_eq!((requested_snapshot(&mut core), core.applied()), (None, 9));
    core
}

/// Returns the id of a new snapshot request.
fn requested_snapshot(core: &mut Core) -> Option<u64> {
    core.poll().machine.into_iter().find_map(|request| match request {
        MachineRequest::Snapshot { id, .. } => Some(id),
        _ => None,
    })
}

fn replaced(core: &Core) -> Vec<(u64, NodeId)> {
    core.snapshots.catch_up.replaced.iter().map(|state| (state.index, state.source)).collect()
}

#[test]
fn s33_only_a_snapshot_from_the_same_group_needs_no_backup() {
    for (groups, accepted) in
        [(&[&[1, 2][..], &[3]][..], true), (&[&[1, 3], &[2]], false), (&[&[2, 3], &[1]], false), (&[&[2], &[3]], false)]
    {
        let mut core = behind();
        let cluster = alarmed(&core, groups);
        assert_eq!(
            core.accepts_transfer(2, (50, 0), Some(&cluster), None).is_ok(),
            accepted,
            "in the header: {groups:?}"
        );
        let mut core = behind();
        core.set_cluster(9, cluster);
        assert_eq!(core.accepts_transfer(2, (50, 0), None, None).is_ok(), accepted, "known here: {groups:?}");
    }
    assert!(behind().accepts_transfer(2, (50, 0), None, None).is_ok());
    assert!(behind().accepts_transfer(2, (50, 0), None, ALARM).is_err(), "only the leader knows of the alarm");
}

#[test]
fn s33_a_snapshot_is_rejected_until_the_backup_succeeds() {
    let mut core = behind();
    assert!(core.accepts_transfer(2, (50, 0), None, ALARM).is_err());
    let id = requested_snapshot(&mut core).unwrap();
    core.snapshot_failed(id, "the disk is full".into());
    assert!(core.accepts_transfer(2, (50, 0), None, ALARM).is_err());
    assert!(core.status().error.unwrap().contains("cannot be saved as a backup: the disk is full"));
    assert_eq!((requested_snapshot(&mut core), replaced(&core)), (None, vec![]), "it waits before it retries");

    core.begin_turn(11_000_000, 1);
    let id = requested_snapshot(&mut core).unwrap();
    let path = core.backup_destination(id).unwrap();
    assert!(path.ends_with("node-1/backups/before-catch-up-9-from-2.snapshot"), "{path:?}");
    assert!(core.accepts_transfer(2, (50, 0), None, ALARM).is_err());
    core.snapshot_made(id, SnapshotFile { size: 1, sessions: 0, crc: 1 });
    assert!(core.poll().events.contains(&Event::StateReplaced(ReplacedState::of_backup(&path).unwrap())));
    assert_eq!((core.status().error, replaced(&core)), (None, vec![(9, 2)]));
    assert!(core.accepts_transfer(2, (70, 0), None, ALARM).is_ok());
    assert_eq!(requested_snapshot(&mut core), None);

    core.submit(1, Request::AcknowledgeReplacedStates, None);
    assert_eq!((core.poll().acknowledged, replaced(&core)), (vec![path], vec![]));
}

#[test]
fn s33_a_backup_from_before_a_crash_counts_only_for_the_state_that_it_has() {
    for (index, accepted) in [(9, true), (8, false)] {
        let mut core = behind();
        core.report_replaced_state(ReplacedState { index, source: 2, backup: String::new() });
        assert_eq!(core.accepts_transfer(2, (50, 0), None, ALARM).is_ok(), accepted);
    }
}

/// A new leader offers it if its log starts there. No backup would ever become due, so the node would stay behind.
#[test]
fn s33_a_snapshot_at_the_applied_index_needs_no_backup() {
    let mut core = behind();
    assert_eq!(core.accepts_transfer(2, (9, 0), None, ALARM), Ok(()));
    assert!(core.accepts_transfer(2, (10, 0), None, ALARM).is_err());
}

#[test]
fn s33_a_repair_saves_the_only_backup() {
    let mut core = behind();
    let purpose = ALARM.map(|purpose| TransferPurpose { alarm: Some(Alarm { repair_index: 20 }), ..purpose });
    assert!(core.accepts_transfer(2, (50, 0), None, purpose).is_err());
    let id = requested_snapshot(&mut core).unwrap();
    assert!(core.backup_destination(id).unwrap().ends_with("before-repair-20.snapshot"));
    core.snapshot_made(id, SnapshotFile { size: 1, sessions: 0, crc: 1 });
    assert_eq!((core.accepts_transfer(2, (50, 0), None, purpose), replaced(&core)), (Ok(()), vec![]));
}

#[test]
fn s33_a_leader_announces_the_alarm_to_members_outside_its_group() {
    let mut core = leader(3, true);
    assert_eq!(core.snapshots.catch_up_purpose(&core.local, 3), None);
    let mut cluster = alarmed(&core, &[&[1, 2], &[3]]);
    core.set_cluster(10, cluster.clone());
    assert_eq!([2, 3].map(|to| core.snapshots.catch_up_purpose(&core.local, to)), [None, ALARM]);

    core.report_replaced_state(ReplacedState { index: 9, source: 3, backup: String::new() });
    assert_eq!(core.snapshots.catch_up_purpose(&core.local, 2), ALARM, "its own state came from another group");

    cluster.repair = Some(Repair { index: 10, source: 1 });
    core.set_cluster(10, cluster);
    assert_eq!(
        core.snapshots.catch_up_purpose(&core.local, 3).map(|purpose| (purpose.repair_index, purpose.alarm)),
        Some((10, None))
    );
}
