//! Tests of what snapshots carry, and of when they are taken, sent and given up (S6 snapshot before
//! log, S13 members at their index, S19 snapshot pace).

use std::collections::BTreeMap;
use std::sync::Arc;

use raft::eraftpb::{ConfState, Message, MessageType};

use crate::log_cache::raft_snapshot;
use crate::test_cores::{command, follow, founders, leader, log, lone_leader, message, options, sent, snapshot};
use crate::types::cluster::{ClusterState, Uid};
use crate::types::entry::Entry;
use crate::types::error::ErrorCode;
use crate::types::log_state::SnapshotMeta;
use crate::types::machine::{MachineAnswer, MachineRequest};
use crate::types::request::{Reply, Request};
use crate::types::status::Event;
use crate::{Actions, Config, Context, Core, CoreOptions, EntryKind, IncomingMessage, PeerMessage, SnapshotFile};

/// Returns a node that was restarted. Its snapshot at 10 has members 1 to 3, entry 15 has removed
/// member 3, and the members are stored as of 20.
fn replaying() -> Core {
    let then = ClusterState::founding(&founders());
    let mut now = then.clone();
    now.drop_member(3);
    now.voters = vec![1, 2];
    let bare = SnapshotMeta { size: 0, has_file: false, ..snapshot(10, 2, &then) };
    let log = log(Some(bare), (20, now), 20);
    Core::new(CoreOptions { config: Config { snapshot_entries: 2, ..Config::default() }, ..options(log) }).unwrap()
}

fn asked_for_snapshot(actions: &Actions) -> Option<(u64, u64)> {
    actions.machine.iter().find_map(|request| match request {
        MachineRequest::Snapshot { id, index, .. } => Some((*id, *index)),
        _ => None,
    })
}

#[test]
fn s19_a_send_that_the_log_does_not_go_on_from_any_more_ends_with_an_event() {
    let mut core = replaying();
    core.poll();
    core.snapshots.sending = BTreeMap::from([(2, 12), (4, 18), (5, 16)]);
    let cluster = core.cluster().clone();
    let meta =
        SnapshotMeta { index: 20, term: 2, cluster, size: 1, sessions: 0, crc: 1, has_file: true, result_digest: None };
    core.snapshot_named(Arc::new(meta), 16);
    let actions = core.poll();
    assert_eq!(actions.cancel_sends, [2], "members 4 and 5 can go on from where they will be");
    let told = actions.events.iter().any(|e| matches!(e, Event::SnapshotNotSent { peer: 2, index: 12, .. }));
    assert!(told, "{:?}", actions.events);
    // The shell says that the sending has ended.
    core.snapshot_sent(2, false);
    assert!(!core.snapshots.sending.contains_key(&2));
}

/// Polls and completes writes until nothing is left. Returns the requested snapshot, and the tokens of the replies.
fn poll_all(core: &mut Core) -> (Option<(u64, u64)>, Vec<u64>) {
    let (mut asked, mut replied) = (None, Vec::new());
    for _ in 0..5 {
        let actions = core.poll();
        asked = asked.or(asked_for_snapshot(&actions));
        replied.extend(actions.completions.iter().map(|completion| completion.token));
        if let Some(write) = actions.writes.last() {
            core.written(write.number);
        }
    }
    (asked, replied)
}

/// Returns a leader whose snapshot contains its whole log.
fn leader_with_snapshot() -> (Core, SnapshotMeta) {
    let mut core = lone_leader();
    poll_all(&mut core);
    let meta = snapshot(core.applied(), core.term(), core.cluster());
    core.consensus.log_mut().set_snapshot_meta(Arc::new(meta.clone()));
    (core, meta)
}

#[test]
fn s62_a_lost_snapshot_is_taken_again_at_its_index() {
    let (mut core, lost) = leader_with_snapshot();
    assert!(!core.snapshot_lost(lost.index - 1, "gone".into()), "the log names another one");
    assert_eq!(poll_all(&mut core).0, None);
    assert!(core.snapshot_lost(lost.index, "gone".into()));
    assert!(!core.snapshot_lost(lost.index, "gone".into()), "it is known");

    let (id, index) = poll_all(&mut core).0.unwrap();
    assert_eq!(index, lost.index);
    core.snapshot_failed(id, "the disk is full".into());
    assert_eq!((poll_all(&mut core).0, core.is_replacing_snapshot()), (None, false));
    core.retry_lost_snapshot();
    assert!(core.is_replacing_snapshot());

    let (id, _) = poll_all(&mut core).0.unwrap();
    core.snapshot_made(id, SnapshotFile { size: 5, sessions: 0, crc: 6 });
    assert_eq!(core.lost_snapshot(), Some("gone"), "the log does not reference the new file yet");
    assert_eq!((poll_all(&mut core).0, core.lost_snapshot()), (None, None));
    assert_eq!(*core.snapshot().unwrap(), SnapshotMeta { size: 5, sessions: 0, crc: 6, ..lost });
}

#[test]
fn s62_a_snapshot_request_waits_for_a_check_that_begins_after_it() {
    let (mut core, _) = leader_with_snapshot();
    core.checks_files = true;
    core.submit(1, Request::Snapshot, None);
    core.begin_file_check();
    core.submit(2, Request::Snapshot, None);
    assert!(poll_all(&mut core).1.is_empty());
    core.end_file_check(Ok(()));
    assert_eq!(poll_all(&mut core).1, [1]);
    assert!(core.awaits_file_check());
    core.begin_file_check();
    core.end_file_check(Ok(()));
    assert_eq!(poll_all(&mut core).1, [2]);
}

/// Raft sends a peer nothing else until it hears how the sending of the snapshot ended.
#[test]
fn s19_a_snapshot_is_sent_as_raft_means_it_to_who_is_listened_to_and_otherwise_raft_hears_that_it_failed() {
    for (story, index, recorded, sent) in [
        ("the one that there is", 8, true, true),
        ("one that a newer one has replaced", 7, true, false),
        ("to a member that is not recorded", 8, false, false),
    ] {
        let mut core = leader(3, true);
        let meta = snapshot(8, 2, core.cluster());
        core.consensus.log_mut().set_snapshot_meta(Arc::new(meta.clone()));
        if !recorded {
            let mut cluster = core.cluster().clone();
            cluster.member_mut(3).unwrap().directory.clear();
            core.set_cluster(10, cluster);
        }
        core.poll();
        core.consensus.raft().mut_prs().get_mut(3).unwrap().become_snapshot(index);
        let snapshot = Some(raft_snapshot(&SnapshotMeta { index, ..meta }));
        core.snapshots.send_snapshot(
            &core.local,
            &mut core.consensus,
            &core.peers,
            &mut core.out,
            Message { to: 3, snapshot, ..message(MessageType::MsgSnapshot, 1, 3) },
        );
        assert_eq!(
            core.poll().snapshot_sends.iter().map(|send| send.to).collect::<Vec<_>>(),
            vec![3; sent.into()],
            "{story}"
        );
        let waits = core.consensus.progress(3).unwrap().state == raft::ProgressState::Snapshot;
        assert_eq!(waits, sent, "{story}");
    }
}

/// Sending a large snapshot takes longer than a leader leads at a time. If it were sent anew by
/// each leader, the peer would never have it.
#[test]
fn s19_a_snapshot_on_its_way_outlives_the_term_of_its_leader() {
    let mut core = leader(3, true);
    let meta = snapshot(8, 2, core.cluster());
    core.consensus.log_mut().set_snapshot_meta(Arc::new(meta.clone()));
    let asks = |core: &mut Core| {
        core.consensus.raft().mut_prs().get_mut(3).unwrap().become_snapshot(8);
        let sent = Message { snapshot: Some(raft_snapshot(&meta)), ..message(MessageType::MsgSnapshot, 1, 3) };
        core.snapshots.send_snapshot(
            &core.local,
            &mut core.consensus,
            &core.peers,
            &mut core.out,
            Message { to: 3, ..sent },
        );
        core.poll().snapshot_sends.len()
    };
    assert_eq!(asks(&mut core), 1);
    assert_eq!(asks(&mut core), 0, "it is on its way");
    assert_eq!(core.snapshots.sending.get(&3), Some(&8), "and the log after it stays");
    core.snapshot_sent(3, false);
    assert_eq!(asks(&mut core), 1);
    core.snapshot_sent(3, false);
    assert_eq!(asks(&mut core), 0, "it has failed twice in a row: not at once again");
    core.local.now += 1_000_000;
    core.tick();
    assert_eq!(asks(&mut core), 1);

    for (leads_again, taken) in [(true, true), (false, false)] {
        let mut core = replaying();
        follow(&mut core, 20);
        core.consensus.raft().become_follower(5, if leads_again { 2 } else { raft::INVALID_ID });
        receive(&mut core, 30);
        core.poll();
        assert_eq!((core.term(), core.consensus.snapshot_index() == 30), (5, taken), "{leads_again}");
    }
}

#[test]
fn s13_no_snapshot_is_taken_in_a_replay_before_the_index_whose_members_are_known() {
    let mut core = replaying();
    let first = core.poll();
    let fetch = first.fetches.first().copied().unwrap();
    core.fetched(fetch.id, (11..=17).map(command).collect());
    let midway = core.poll();
    assert_eq!(asked_for_snapshot(&midway), None, "the members at 17 are not those of the snapshot at 10");
    let fetch = midway.fetches.first().copied().unwrap();
    core.fetched(fetch.id, (18..=20).map(command).collect());
    let (id, index) = asked_for_snapshot(&core.poll()).unwrap();
    assert_eq!(index, 20);
    assert_eq!(core.snapshot_header(id).unwrap().2.voters, [1, 2]);
}

#[test]
fn s19_a_leader_whose_snapshot_is_too_old_hears_how_far_this_node_is() {
    let mut core = replaying();
    follow(&mut core, 20);
    assert!(core.accepts_transfer(2, (15, 0), None, None).is_err());
    let mut told = core.poll();
    if let Some(write) = told.writes.last().map(|w| w.number) {
        core.written(write);
        told.messages.extend(core.poll().messages);
    }
    let acknowledged = told.messages.iter().find_map(|m| match &m.body {
        PeerMessage::Raft(m) if m.msg_type == MessageType::MsgAppendResponse as i32 => Some((m.to, m.index, m.reject)),
        _ => None,
    });
    assert_eq!(acknowledged, Some((2, 20, false)), "otherwise it sends the same snapshot for ever");
}

#[test]
fn a_snapshot_that_failed_is_told_to_who_asked_and_tried_again_later() {
    let mut core = replaying();
    let fetch = core.poll().fetches.first().copied().unwrap();
    core.fetched(fetch.id, (11..=20).map(command).collect());
    core.submit(5, Request::Snapshot, None);
    let (id, index) = asked_for_snapshot(&core.poll()).unwrap();
    core.snapshot_failed(id, "no thread".into());
    let told = core.poll();
    assert_eq!(asked_for_snapshot(&told), None, "not at once");
    let failed = told.completions.iter().find(|c| c.token == 5).and_then(|c| c.result.as_ref().err());
    assert_eq!(failed.map(|error| (error.code, error.index)), Some((ErrorCode::SnapshotFailed, Some(index))));
    core.begin_turn(10_000_001, 1);
    let (again, index_again) = asked_for_snapshot(&core.poll()).unwrap();
    assert!(again > id && index_again == index);
}

/// Returns the snapshots that the machine is told to restore, as (request, index).
fn asked_to_restore(actions: &Actions) -> Vec<(u64, u64)> {
    let restore = |request: &MachineRequest| match request {
        MachineRequest::Restore { id, index, .. } => Some((*id, *index)),
        _ => None,
    };
    actions.machine.iter().filter_map(restore).collect()
}

/// Gives the node a whole snapshot at `index`, sent by node 2, which leads.
fn receive(core: &mut Core, index: u64) {
    let meta = snapshot(index, 3, core.cluster());
    let sent = Message { snapshot: Some(raft_snapshot(&meta)), ..message(MessageType::MsgSnapshot, 2, 3) };
    core.receive_snapshot(2, sent, meta, b"");
}

/// The state stays suspect until the machine has restored a snapshot that contains the command.
#[test]
fn s17_a_node_that_diverged_answers_no_reads_from_the_state_that_a_snapshot_is_about_to_replace() {
    for (suspect, answers) in [(5, true), (30, true), (31, false)] {
        let log = log(None, (9, ClusterState::founding(&founders())), 9);
        let mut core = Core::new(CoreOptions { suspect: Some(suspect), ..options(log) }).unwrap();
        settle(&mut core);
        assert_eq!(core.applied(), 9);
        follow(&mut core, 9);
        core.submit(1, Request::Read, None);
        let (_, question) = sent(&mut core).pop().unwrap();
        let confirmed = message(MessageType::MsgReadIndexResp, 2, 3);
        core.receive(2, Message { entries: question.entries, index: 9, ..confirmed });
        assert!(settle(&mut core).completions.is_empty(), "nobody has compared the command at {suspect}");
        receive(&mut core, 30);
        let installs = core.poll();
        assert!(installs.completions.is_empty(), "{:?}", installs.completions);
        core.written(installs.writes.last().unwrap().number);
        let answer = settle(&mut core).completions.pop().map(|completion| completion.result);
        assert_eq!(answer, answers.then_some(Ok(Reply::ReadIndex(30))), "{suspect}");
    }
}

#[test]
fn s6_a_snapshot_that_is_overtaken_before_the_machine_hears_of_it_is_still_the_one_it_restores() {
    let mut core = replaying();
    follow(&mut core, 20);
    receive(&mut core, 30);
    let write = core.poll().writes.last().map(|write| write.number).unwrap();
    // In one turn the next snapshot comes, and the write that names this one is done.
    receive(&mut core, 40);
    core.written(write);
    let actions = core.poll();
    let restores = asked_to_restore(&actions);
    assert_eq!(restores.iter().map(|(_, index)| *index).collect::<Vec<_>>(), [30]);
    assert_eq!(core.snapshot().map(|meta| meta.index), Some(40));
    let (first, _) = restores[0];
    assert_eq!(core.snapshot_to_restore(first).map(|meta| meta.index), Some(30));
    assert_eq!(actions.prune.map(|meta| meta.index), Some(30));
    // The log names the snapshot at 40 durably. The file of the one at 30 stays until the machine
    // has restored it.
    core.written(actions.writes.last().map(|write| write.number).unwrap());
    let actions = core.poll();
    let (second, _) = asked_to_restore(&actions)[0];
    assert_eq!(core.snapshot_to_restore(second).map(|meta| meta.index), Some(40));
    assert!(core.snapshot_to_restore(first).is_some() && actions.prune.is_none());
    core.machine_answer(MachineAnswer::Restored { id: first });
    assert_eq!(core.poll().prune.map(|meta| meta.index), Some(40));
    assert!(core.snapshot_to_restore(first).is_none());
}

/// Sends this snapshot with this message to a member of a cluster of 1 and 2. The member is at
/// commit 20 of term 2, and follows node 2 in term 3. Returns whether it takes the snapshot, and
/// its reasons for refusing node 2.
fn given(message: Message, meta: SnapshotMeta) -> (bool, Vec<String>) {
    let mut core = replaying();
    follow(&mut core, 20);
    core.receive_snapshot(message.from, message, meta, b"");
    let mut actions = core.poll();
    if let Some(write) = actions.writes.last().map(|write| write.number) {
        core.written(write);
        actions.events.extend(core.poll().events);
    }
    let refused = |event: &Event| match event {
        Event::PeerRefused { peer: 2, reason } => Some(reason.clone()),
        _ => None,
    };
    (core.consensus.snapshot_index() == 30, actions.events.iter().filter_map(refused).collect())
}

fn members(conf: ConfState) -> ClusterState {
    let mut cluster = ClusterState::founding(&founders());
    cluster.set_conf_state(&conf);
    cluster
}

/// Returns the snapshot at 30 of term 3, with the message that brings it.
fn stream(cluster: &ClusterState) -> (Message, SnapshotMeta) {
    let meta = snapshot(30, 3, cluster);
    (Message { snapshot: Some(raft_snapshot(&meta)), ..message(MessageType::MsgSnapshot, 2, 3) }, meta)
}

#[test]
fn s16_a_message_beside_a_snapshot_that_could_be_none_of_a_leaders_is_dropped_and_told() {
    let entry = || vec![raft::eraftpb::Entry { term: 3, index: 21, ..Default::default() }];
    let (good, meta) = stream(&members(ConfState { voters: vec![1, 2, 3], ..Default::default() }));
    assert_eq!(given(good.clone(), meta.clone()), (true, vec![]));
    let of = |kind: MessageType| Message { msg_type: kind as i32, ..good.clone() };
    let dropped: Vec<(&str, Message)> = vec![
        ("a heartbeat from beyond the log", Message { commit: 1 << 40, ..of(MessageType::MsgHeartbeat) }),
        ("a proposal", Message { entries: entry(), ..of(MessageType::MsgPropose) }),
        ("a transfer", of(MessageType::MsgTransferLeader)),
        ("an append", Message { index: 20, log_term: 2, entries: entry(), ..of(MessageType::MsgAppend) }),
        ("a campaign", of(MessageType::MsgHup)),
        ("a kind that there is not", Message { msg_type: 99, ..good.clone() }),
        ("entries", Message { entries: entry(), ..good.clone() }),
        ("a request", Message { request_snapshot: 1, ..good.clone() }),
        ("an index out of reach", Message { index: u64::MAX, ..good.clone() }),
        ("a commit out of reach", Message { commit: u64::MAX, ..good.clone() }),
        ("a log term above its own", Message { log_term: 4, ..good.clone() }),
    ];
    for (what, message) in dropped {
        let (taken, told) = given(message, meta.clone());
        assert_eq!((taken, told.len()), (false, 1), "{what}: {told:?}");
    }
}

#[test]
fn s16_a_snapshot_at_a_place_where_none_can_be_is_dropped_and_told() {
    let cluster = members(ConfState { voters: vec![1, 2, 3], ..Default::default() });
    for (index, term) in [(0, 3), (30, 0), (30, 4), (u64::MAX - 1, 3), (20, 3)] {
        let meta = SnapshotMeta { index, term, ..snapshot(30, 3, &cluster) };
        let (mut message, _) = stream(&cluster);
        message.snapshot = Some(raft_snapshot(&meta));
        let (taken, told) = given(message, meta);
        assert_eq!((taken, told.len()), (false, 1), "index {index} of term {term}: {told:?}");
    }
}

/// Raft panics on members that it cannot restore.
#[test]
fn s16_a_snapshot_is_taken_only_with_members_that_raft_can_restore() {
    let conf = |voters: &[u64], learners: &[u64], outgoing: &[u64], next: &[u64], auto_leave| ConfState {
        voters: voters.to_vec(),
        learners: learners.to_vec(),
        voters_outgoing: outgoing.to_vec(),
        learners_next: next.to_vec(),
        auto_leave,
    };
    let table = [
        (true, conf(&[1, 2], &[3], &[], &[], false)),
        (true, conf(&[2, 3], &[], &[1, 2], &[1], true)),
        (true, conf(&[2, 3], &[], &[1, 2], &[], false)),
        (true, conf(&[2], &[3], &[1, 2], &[], true)),
        (false, conf(&[], &[1], &[], &[], false)),
        (false, conf(&[], &[], &[1, 2], &[], true)),
        (false, conf(&[0, 1], &[], &[], &[], false)),
        (false, conf(&[1], &[0], &[], &[], false)),
        (false, conf(&[1], &[1], &[], &[], false)),
        (false, conf(&[1, 1], &[], &[], &[], false)),
        (false, conf(&[1], &[3, 3], &[], &[], false)),
        (false, conf(&[1], &[], &[], &[3], false)),
        (false, conf(&[1], &[], &[], &[], true)),
        (false, conf(&[1], &[], &[1, 2], &[3], true)),
        (false, conf(&[1], &[], &[1, 2], &[1], true)),
        (false, conf(&[1], &[2], &[1, 2], &[], true)),
        (false, conf(&[1], &[2], &[1, 2], &[2], true)),
        (false, conf(&[1], &[], &[1, 2, 2], &[], true)),
        (false, conf(&[1], &[], &[0, 1, 2], &[], true)),
    ];
    for (restorable, conf) in table {
        let (message, meta) = stream(&members(conf.clone()));
        let (taken, told) = given(message, meta);
        assert_eq!((taken, told.is_empty()), (restorable, restorable), "{conf:?}: {told:?}");
    }
}

#[test]
fn s13_a_snapshot_is_taken_only_with_the_message_that_names_it() {
    let cluster = members(ConfState { voters: vec![1, 2, 3], ..Default::default() });
    let (message, meta) = stream(&cluster);
    let other = members(ConfState { voters: vec![1, 2], learners: vec![3], ..Default::default() });
    for (what, meta, taken) in [
        ("itself", meta.clone(), true),
        ("one at another index", SnapshotMeta { index: 31, ..meta.clone() }, false),
        ("one of another term", SnapshotMeta { term: 2, ..meta.clone() }, false),
        ("one with other members", SnapshotMeta { cluster: other, ..meta }, false),
    ] {
        let (found, told) = given(message.clone(), meta);
        assert_eq!((found, told.len()), (taken, usize::from(!taken)), "{what}: {told:?}");
    }
}

/// A snapshot is let in when its file begins to come. The change that removes its sender may be
/// applied before the file is whole.
#[test]
fn s12_a_snapshot_is_not_taken_any_more_from_who_has_been_removed_meanwhile() {
    let cluster = members(ConfState { voters: vec![1, 2, 3], ..Default::default() });
    for (from, taken) in [(2, true), (3, false)] {
        let (message, meta) = stream(&cluster);
        assert_eq!(given(Message { from, ..message }, meta).0, taken, "from node {from}");
    }
}

/// Runs the node until nothing more comes. All that it writes is durable at once, and the machine
/// does at once what it is told, but for snapshots.
fn settle(core: &mut Core) -> Actions {
    let mut all = Actions::default();
    for _ in 0..20 {
        let Actions { writes, machine, fetches, events, completions, stop, .. } = core.poll();
        assert!(stop.is_none(), "{stop:?}");
        for request in &machine {
            match request {
                MachineRequest::Apply(batch) => {
                    core.machine_answer(MachineAnswer::Applied { id: batch.id, outcomes: Vec::new() });
                }
                MachineRequest::Restore { id, .. } => core.machine_answer(MachineAnswer::Restored { id: *id }),
                MachineRequest::Snapshot { .. } => {}
                MachineRequest::Prepare(_) | MachineRequest::Digest { .. } => {
                    panic!("the prepare step and digests are off")
                }
            }
        }
        for fetch in fetches {
            core.fetched(fetch.id, (fetch.low..fetch.high).map(command).collect());
        }
        writes.last().into_iter().for_each(|write| core.written(write.number));
        all.writes.extend(writes);
        all.machine.extend(machine);
        all.events.extend(events);
        all.completions.extend(completions);
    }
    all
}

/// Returns a node that follows node 2, and the id of its snapshot at 20, whose file is not complete
/// yet.
fn making() -> (Core, u64) {
    let mut core = replaying();
    let (id, index) = asked_for_snapshot(&settle(&mut core)).unwrap();
    assert_eq!(index, 20);
    follow(&mut core, 20);
    (core, id)
}

#[test]
fn a_snapshot_that_comes_later_than_a_newer_one_changes_nothing() {
    let mut core = replaying();
    follow(&mut core, 20);
    receive(&mut core, 30);
    receive(&mut core, 25);
    settle(&mut core);
    assert_eq!((core.consensus.snapshot_index(), core.applied()), (30, 30));
}

#[test]
fn one_that_was_made_and_is_overtaken_holds_up_none_that_come_later() {
    for (story, named, writing) in [
        ("made and overtaken in one turn", true, false),
        ("overtaken while the log is to name it", true, true),
        ("overtaken while it is made", false, true),
    ] {
        let mut core = replaying();
        (core.local.config.snapshot_entries, core.local.config.snapshot_bytes) = (0, 0);
        settle(&mut core);
        follow(&mut core, 20);
        core.submit(4, Request::Snapshot, None);
        let (id, _) = asked_for_snapshot(&core.poll()).unwrap();
        if named {
            core.snapshot_made(id, SnapshotFile { size: 3, sessions: 0, crc: 0 });
        }
        // This write is not durable yet.
        let mut first = if named && writing { core.poll().writes } else { Vec::new() };
        receive(&mut core, 30);
        if !named {
            first = core.poll().writes;
            core.snapshot_made(id, SnapshotFile { size: 3, sessions: 0, crc: 0 });
        }
        let mut after = settle(&mut core);
        first.last().into_iter().for_each(|write| core.written(write.number));
        after.completions.extend(settle(&mut core).completions);
        assert!(after.writes.iter().all(|w| w.snapshot.as_ref().is_none_or(|named| named.index == 30)), "{story}");
        assert_eq!(core.snapshot().map(|meta| meta.index), Some(30), "{story}");
        core.submit(5, Request::Snapshot, None);
        after.completions.extend(settle(&mut core).completions);
        let told: Vec<_> = after.completions.iter().map(|told| (told.token, told.result.is_ok())).collect();
        assert_eq!(told, [(4, true), (5, true)], "{story}");
    }
}

/// Entries that the log held behind the commit index may be another leader's, and are not part of
/// the snapshot.
#[test]
fn s6_the_machine_hears_nothing_of_the_old_log_once_a_snapshot_has_overtaken_it() {
    let mut core = replaying();
    settle(&mut core);
    follow(&mut core, 20);
    let mut writes = Vec::new();
    for (turn, index) in [(1, 30), (2, 40)] {
        receive(&mut core, index);
        let mut actions = core.poll();
        // A follower delays entries that nobody waits for, so time passes in each turn.
        core.begin_turn(turn * 10_000, 1);
        let Actions { machine, fetches, .. } = core.poll();
        actions.machine.extend(machine);
        actions.fetches.extend(fetches);
        assert!(actions.machine.is_empty() && actions.fetches.is_empty(), "{actions:?}");
        writes.extend(actions.writes.last().map(|write| write.number));
    }
    core.written(writes[0]);
    let actions = core.poll();
    assert!(actions.machine.is_empty() && actions.fetches.is_empty(), "the next one is on its way: {actions:?}");
    core.written(writes[1]);
    assert_eq!(asked_to_restore(&core.poll()).iter().map(|(_, index)| *index).collect::<Vec<_>>(), [40]);
}

#[test]
fn s15_what_the_machine_has_when_a_snapshot_overtakes_it_is_answered_with_what_it_comes_to() {
    let mut core = replaying();
    settle(&mut core);
    follow(&mut core, 20);
    core.submit(1, Request::Propose("x".into()), None);
    let origin = crate::Origin { node: 1, start: 7, sequence: 0 };
    let context = Context { kind: EntryKind::Command, time_us: 0, origin }.encode();
    let head = Message { index: 20, log_term: 2, commit: 21, ..message(MessageType::MsgAppend, 2, 3) };
    core.receive(2, IncomingMessage { head, entries: vec![Entry { term: 3, context, ..command(21) }] });
    let write = core.poll().writes.last().map(|write| write.number).unwrap();
    core.written(write);
    let machine = core.poll().machine;
    let [MachineRequest::Apply(batch)] = machine.as_slice() else { panic!("{machine:?}") };
    receive(&mut core, 30);
    let write = core.poll().writes.last().map(|write| write.number).unwrap();
    core.written(write);
    assert!(core.poll().completions.is_empty());
    core.machine_answer(MachineAnswer::Applied { id: batch.id, outcomes: vec![(21, Ok(b"y".to_vec()))] });
    let told = core.poll().completions;
    assert!(matches!(told.as_slice(), [told] if told.token == 1 && told.result.is_ok()), "{told:?}");
}

#[test]
fn a_read_is_answered_by_a_snapshot_that_goes_further() {
    let mut core = replaying();
    settle(&mut core);
    follow(&mut core, 20);
    core.submit(1, Request::Read, None);
    let asked = core.poll().messages.into_iter().find_map(|message| match message.body {
        PeerMessage::Raft(message) if message.msg_type == MessageType::MsgReadIndex as i32 => Some(message),
        _ => None,
    });
    let entries = asked.unwrap().entries;
    core.receive(2, Message { index: 25, entries, ..message(MessageType::MsgReadIndexResp, 2, 3) });
    assert!(settle(&mut core).completions.is_empty(), "the machine is at 20");
    receive(&mut core, 30);
    let told = settle(&mut core).completions;
    assert!(matches!(told.as_slice(), [told] if told.token == 1 && told.result.is_ok()), "{told:?}");
}

#[test]
fn s13_one_that_a_member_waits_for_is_made_once() {
    let mut core = replaying();
    (core.local.config.snapshot_entries, core.local.config.snapshot_bytes) = (0, 0);
    assert_eq!(asked_for_snapshot(&settle(&mut core)), None);
    // Member 9 is not named by the snapshot at 10.
    assert!(raft::Storage::snapshot(core.consensus.log(), 0, 9).is_err());
    let (id, _) = asked_for_snapshot(&settle(&mut core)).unwrap();
    assert!(raft::Storage::snapshot(core.consensus.log(), 0, 9).is_err());
    settle(&mut core);
    core.snapshot_made(id, SnapshotFile { size: 3, sessions: 0, crc: 0 });
    follow(&mut core, 20);
    let entries = vec![raft::eraftpb::Entry { term: 3, index: 21, ..Default::default() }];
    core.receive(2, Message { index: 20, log_term: 2, commit: 21, entries, ..message(MessageType::MsgAppend, 2, 3) });
    assert_eq!(asked_for_snapshot(&settle(&mut core)), None);
    core.begin_turn(10_000, 1);
    let after = settle(&mut core);
    assert_eq!((core.applied(), asked_for_snapshot(&after)), (21, None));
}

/// Entries before a snapshot are kept for followers that lag a little. Of large entries fewer are
/// kept.
#[test]
fn the_log_that_trails_a_snapshot_is_bounded_by_its_bytes() {
    let mut core = replaying();
    (core.local.config.trailing_entries, core.local.config.snapshot_entries, core.local.config.snapshot_bytes) =
        (1000, 0, 0);
    settle(&mut core);
    follow(&mut core, 20);
    let large = bytes::Bytes::from(vec![0; 1 << 20]);
    let entries = (21..=120).map(|index| Entry { term: 3, data: large.clone(), ..command(index) }).collect();
    let head = Message { index: 20, log_term: 2, commit: 120, ..message(MessageType::MsgAppend, 2, 3) };
    core.receive(2, IncomingMessage { head, entries });
    settle(&mut core);
    core.submit(1, Request::Snapshot, None);
    let (id, _) = asked_for_snapshot(&settle(&mut core)).unwrap();
    core.snapshot_made(id, SnapshotFile { size: 3, sessions: 0, crc: 0 });
    let named = settle(&mut core).writes.into_iter().find(|write| write.snapshot.is_some()).unwrap();
    let kept = 120 - named.compact_to.unwrap();
    assert!((63..=65).contains(&kept), "{kept} MiB");
}

/// Each case names the megabytes of log that come while the snapshot at 20 is made, the index of
/// the snapshot that node 2 is being sent, and the index up to which the log is removed then.
#[test]
fn s19_the_log_goes_up_to_the_snapshot_and_stays_for_who_is_sent_one_up_to_a_limit() {
    for (grown, sending, expected) in [
        (0, None, 20),
        (0, Some(12), 12),
        (0, Some(25), 20),
        // More than the limit of 64 MiB comes after the snapshot, and not all of it can be removed.
        (80, None, 20),
        // The limit is behind what the slow peer needs, so the peer has to take a newer snapshot.
        (80, Some(12), 20),
    ] {
        let (mut core, id) = making();
        (core.local.config.trailing_entries, core.local.config.snapshot_bytes) = (0, 0);
        core.snapshots.sending = sending.map(|index| (2, index)).into_iter().collect();
        let large = bytes::Bytes::from(vec![0; 1 << 20]);
        let entries = (21..21 + grown).map(|index| Entry { term: 3, data: large.clone(), ..command(index) }).collect();
        let head = Message { index: 20, log_term: 2, ..message(MessageType::MsgAppend, 2, 3) };
        core.receive(2, IncomingMessage { head, entries });
        settle(&mut core);
        core.snapshot_made(id, SnapshotFile { size: 3, sessions: 0, crc: 0 });
        let named = settle(&mut core).writes.into_iter().find(|write| write.snapshot.is_some()).unwrap();
        assert_eq!(named.compact_to, Some(expected), "{grown} MiB, {sending:?} is being sent");
    }
}

#[test]
fn the_leaders_clock_does_not_go_back_behind_a_received_snapshot() {
    let mut core = replaying();
    follow(&mut core, 20);
    let mut cluster = core.cluster().clone();
    cluster.time_us = 1 << 50;
    let meta = snapshot(30, 3, &cluster);
    let sent = Message { snapshot: Some(raft_snapshot(&meta)), ..message(MessageType::MsgSnapshot, 2, 3) };
    core.receive_snapshot(2, sent, meta, b"");
    let records = settle(&mut core).writes.into_iter().filter_map(|write| write.cluster);
    assert_eq!(records.last().map(|record| record.cluster.time_us), Some(1 << 50), "nor after the next start");
    // The node's own clock says that it is 1970.
    let context = core.log_time.context(&core.local, None, EntryKind::Command, core.local.origin(1));
    let next = Context::of(&Entry { context, ..command(31) }).unwrap();
    assert!(next.time_us >= 1 << 50, "{}", next.time_us);
}

/// By the usual rules a snapshot would wait until the log has grown by the size of the last one
/// (S19 snapshot pace). The log would reach its quota long before.
#[test]
fn a_snapshot_is_due_before_the_log_fills_its_quota() {
    for (quota, automatic, due) in [(None, true, false), (Some(16 << 20), true, true), (Some(16 << 20), false, false)] {
        let mut core = replaying();
        core.local.config.disk_quota = quota;
        (core.local.config.snapshot_entries, core.local.config.snapshot_bytes) =
            (0, if automatic { 1 << 30 } else { 0 });
        settle(&mut core);
        follow(&mut core, 20);
        let mut made = Vec::new();
        for index in 21..=60 {
            append_megabyte(&mut core, index);
            while let Some((id, index)) = asked_for_snapshot(&settle(&mut core)) {
                core.snapshot_made(id, SnapshotFile { size: 1 << 30, sessions: 0, crc: 0 });
                made.push(index);
            }
            let kept = core.consensus.log().last() - core.consensus.log().first().max(20);
            assert!(!due || kept <= 8, "{kept} MiB of {quota:?}");
        }
        assert_eq!(!made.is_empty(), due, "{quota:?}, {automatic}: {made:?}");
    }
}

/// A log that reaches its quota ends the node, and the snapshot that helps is being made.
#[test]
fn what_is_proposed_waits_while_the_log_nears_its_quota_and_a_snapshot_is_made() {
    for (quota, waits) in [(None, false), (Some(16 << 20), true)] {
        let mut core = lone_leader();
        core.local.config.disk_quota = quota;
        core.submit(1, Request::Snapshot, None);
        let (id, _) = asked_for_snapshot(&settle(&mut core)).unwrap();
        let large = bytes::Bytes::from(vec![0; 1 << 20]);
        for token in 2..12 {
            core.submit(token, Request::Propose(large.clone()), None);
            settle(&mut core);
        }
        let appended = core.consensus.log().last();
        core.submit(12, Request::Propose("x".into()), None);
        settle(&mut core);
        assert_eq!(core.consensus.log().last() == appended, waits, "{quota:?}");
        core.snapshot_made(id, SnapshotFile { size: 3, sessions: 0, crc: 0 });
        settle(&mut core);
        assert!(core.consensus.log().last() > appended, "{quota:?}");
    }
}

/// Passes the core an append with one committed command of 1 MiB.
fn append_megabyte(core: &mut Core, index: u64) {
    let entries = vec![Entry { term: 3, data: vec![0; 1 << 20].into(), ..command(index) }];
    let log_term = if index == 21 { 2 } else { 3 };
    let head = Message { index: index - 1, log_term, commit: index, ..message(MessageType::MsgAppend, 2, 3) };
    core.receive(2, IncomingMessage { head, entries });
}

#[test]
fn a_follower_accepts_only_the_entries_that_fit_its_quota_and_gets_them_all_in_the_end() {
    let mut core = replaying();
    (core.local.config.disk_quota, core.local.config.snapshot_entries) = (Some(16 << 20), 0);
    settle(&mut core);
    follow(&mut core, 20);
    for _ in 0..80 {
        // The leader sends all that is missing in one burst.
        for index in core.consensus.log().last() + 1..=60 {
            append_megabyte(&mut core, index);
        }
        assert!(core.consensus.last_index() <= core.consensus.log().last() + 1, "one write would exceed a segment");
        let mut asked = asked_for_snapshot(&settle(&mut core));
        let held = core.consensus.log().last() - core.consensus.snapshot_index().max(20);
        assert!(held <= 6, "{held} MiB");
        while let Some((id, _)) = asked {
            core.snapshot_made(id, SnapshotFile { size: 3, sessions: 0, crc: 0 });
            asked = asked_for_snapshot(&settle(&mut core));
        }
    }
    assert_eq!(core.consensus.log().last(), 60);
}

#[test]
fn s23_a_recovered_node_replays_its_log_and_jumps_before_it_leads() {
    let mut cluster = ClusterState::founding(&founders().into_iter().take(1).collect());
    (cluster.incarnation, cluster.resume_index) = (Uid(9).to_bytes(), 5000);
    let mut state = log(Some(snapshot(10, 2, &cluster)), (10, cluster), 12);
    (state.identity.incarnation, state.hard_state.commit) = (Some(Uid(9)), 12);
    let entries = vec![command(11), command(12)];
    let mut core = Core::new(CoreOptions { entries, given: BTreeMap::new(), ..options(state) }).unwrap();
    let (id, index) = asked_for_snapshot(&settle(&mut core)).unwrap();
    assert_eq!((index, core.snapshot_header(id).unwrap().0), (12, 5000));
    core.snapshot_failed(id, "no room".into());
    (0..100).for_each(|_| core.tick());
    assert!(asked_for_snapshot(&settle(&mut core)).is_none() && !core.is_leader());
    assert!(core.status().error.unwrap().contains("no room"));

    core.begin_turn(core.local.now + 60_000_000, 1);
    let (id, _) = asked_for_snapshot(&settle(&mut core)).unwrap();
    core.snapshot_made(id, SnapshotFile { size: 3, sessions: 0, crc: 0 });
    settle(&mut core);
    (0..100).for_each(|_| core.tick());
    settle(&mut core);
    assert_eq!((core.is_leader(), core.first_index(), core.status().error), (true, 5001, None));
    assert!(core.applied() > 5000);
}
