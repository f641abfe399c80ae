//! Fixtures for unit tests: log states, options and complete cores in common situations, with defaults for
//! everything that most tests do not care about.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft::eraftpb::{HardState, Message, MessageType};

use super::{Append, Context, Core, CoreOptions, EntryKind, EntrySlice, Origin, Outbound, PeerMessage};
use crate::Config;
use crate::types::cluster::{ClusterState, NodeId, Uid};
use crate::types::entry::Entry;
use crate::types::log_state::{ClusterRecord, Identity, LogState, SnapshotMeta};
use crate::types::request::{Request, Token};
use crate::types::wire::{Forward, Hello, PROTOCOL_VERSION, RELEASE, Verdict, Welcome};

pub fn founders() -> BTreeMap<NodeId, String> {
    founders_of(3)
}

fn founders_of(members: NodeId) -> BTreeMap<NodeId, String> {
    (1..=members).map(|id| (id, format!("h:{id}"))).collect()
}

/// Returns the description of a snapshot of a few bytes.
pub fn snapshot(index: u64, term: u64, cluster: &ClusterState) -> SnapshotMeta {
    SnapshotMeta {
        index,
        term,
        cluster: cluster.clone(),
        size: 3,
        sessions: 0,
        crc: 0,
        has_file: true,
        result_digest: None,
    }
}

/// Returns the log of node 1 in term 2. Its entries are all from term 2, and run from just after `snapshot`
/// to `last_index`. The members are stored as of index `cluster.0`, which is also known to be committed.
pub fn log(snapshot: Option<SnapshotMeta>, cluster: (u64, ClusterState), last_index: u64) -> LogState {
    let first_index = snapshot.as_ref().map_or(0, |s| s.index) + 1;
    let (index, cluster) = cluster;
    LogState {
        identity: Identity {
            node_id: 1,
            directory: Uid(1),
            digest: 1,
            incarnation: None,
            cluster_id: String::new(),
            past: Default::default(),
            archive_position: 0,
            erased_index: 0,
            backoff: Default::default(),
            releases: Default::default(),
        },
        hard_state: HardState { term: 2, vote: 0, commit: index },
        cluster: ClusterRecord { index, cluster },
        prev_term: if snapshot.is_some() { 2 } else { 0 },
        snapshot,
        first_index,
        last_index,
        terms: if last_index >= first_index { vec![(first_index, 2)] } else { Vec::new() },
        bytes: 0,
    }
}

/// Returns the options for the node that owns this log, one of three initial members.
pub fn options(log: LogState) -> CoreOptions {
    let node_id = log.identity.node_id;
    CoreOptions {
        config: Config { founding_wait: Duration::ZERO, awaits_all_voters: false, ..Config::default() },
        node_id,
        addr: format!("h:{node_id}"),
        initial: founders(),
        given: BTreeMap::new(),
        start: 7,
        seed: 7,
        log,
        entries: Vec::new(),
        sessions: Vec::new(),
        session_notes: None,
        machine_applied: None,
        diverged_at: None,
        suspect: None,
        digest_notes: Vec::new(),
        now: 0,
    }
}

/// Returns a message to node 1.
pub fn message(kind: MessageType, from: NodeId, term: u64) -> Message {
    Message { msg_type: kind as i32, from, to: 1, term, ..Message::default() }
}

/// Returns node 1 of three connected initial members, campaigning for term 3 after node 2 transferred
/// leadership to it. Its log up to index 9 is only on disk. Its vote request is sent once its write is
/// durable.
pub fn chosen() -> Core {
    chosen_of(3)
}

/// Like [`chosen`], but with this number of initial members.
pub fn chosen_of(members: NodeId) -> Core {
    chosen_with(members, None)
}

fn chosen_with(members: NodeId, machine_applied: Option<u64>) -> Core {
    let mut cluster = ClusterState::founding(&founders_of(members));
    cluster.incarnation = Uid(9).to_bytes();
    for id in 1..=members {
        cluster.member_mut(id).unwrap().directory = Uid(u128::from(id)).to_bytes();
    }
    let mut state = log(None, (9, cluster), 9);
    state.identity.incarnation = Some(Uid(9));
    let mut core = Core::new(CoreOptions { machine_applied, ..options(state) }).unwrap();
    core.begin_turn(1, 1);
    core.receive(2, message(MessageType::MsgTimeoutNow, 2, 2));
    core
}

/// Returns the outgoing raft messages other than appends, with their recipients. Writes are synced
/// immediately.
pub fn sent(core: &mut Core) -> Vec<(NodeId, Message)> {
    let mut sent = Vec::new();
    loop {
        let actions = core.poll();
        for message in actions.messages {
            if let PeerMessage::Raft(raft) = message.body {
                sent.push((message.to, raft));
            }
        }
        match actions.writes.last() {
            Some(write) => core.written(write.number),
            None => return sent,
        }
    }
}

/// Returns node 1 as the leader of a cluster of one. Its state machine has applied everything.
pub fn lone_leader() -> Core {
    let mut core = chosen_with(1, Some(9));
    sent(&mut core);
    assert!(core.is_leader());
    core
}

/// Returns node 1 as the leader of term 3 in a cluster of this many members. If `committed`, index
/// 10 is committed in that term.
pub fn leader(members: NodeId, committed: bool) -> Core {
    let mut core = chosen_of(members);
    sent(&mut core);
    for voter in 2..=members {
        core.receive(voter, message(MessageType::MsgRequestVoteResponse, voter, 3));
    }
    sent(&mut core);
    assert!(core.is_leader());
    if committed {
        for peer in 2..=members {
            core.receive(peer, Message { index: 10, ..message(MessageType::MsgAppendResponse, peer, 3) });
        }
        sent(&mut core);
    }
    core
}

/// Lets the core follow node 2 in term 3, durably. Everything up to `commit` is committed.
pub fn follow(core: &mut Core, commit: u64) {
    let heartbeat =
        Message { msg_type: MessageType::MsgHeartbeat as i32, from: 2, to: 1, term: 3, commit, ..Message::default() };
    core.receive(2, heartbeat);
    if let Some(write) = core.poll().writes.last() {
        core.written(write.number);
    }
    core.poll();
    assert_eq!(core.term(), 3);
}

pub fn command(index: u64) -> Entry {
    let origin = Origin { node: 9, start: 9, sequence: index };
    let context = Context { kind: EntryKind::Command, time_us: 0, origin }.encode();
    Entry { term: 2, index, data: "x".into(), context, ..Entry::default() }
}

/// Returns a follower of node 2, which has accepted its stream. A proposal with this token is on
/// its way there.
pub fn forwarding(token: Token) -> Core {
    let mut core = follower();
    let_in(&mut core, 20);
    core.submit(token, Request::Propose("x".into()), None);
    assert_eq!(forwarded(&mut core).len(), 1);
    core
}

/// Returns an append of exactly these entries.
pub fn append_of(entries: Vec<Entry>, head: Message) -> Append {
    let (mut slice, count) = (EntrySlice::default(), entries.len());
    slice.push(&Arc::new(entries), 0, count);
    Append { head, slice }
}

/// Returns the numbers of pending requests and of forwards without an answer.
pub fn pending(core: &Core) -> (usize, usize) {
    (core.requests.select(|_| true).len(), core.forwards.sent.len())
}

/// Whether raft pipelines appends to this peer without waiting for responses.
pub fn streams_to(core: &Core, peer: NodeId) -> bool {
    core.consensus.progress(peer).is_some_and(|progress| progress.state == raft::ProgressState::Replicate)
}

/// Lets raft believe that a snapshot at this index is on its way to the peer.
pub fn sends_snapshot(core: &mut Core, peer: NodeId, index: u64) {
    core.consensus.raft().mut_prs().get_mut(peer).unwrap().become_snapshot(index);
}

/// Returns the index of the first entry that raft would send this peer.
pub fn next_for(core: &Core, peer: NodeId) -> u64 {
    core.consensus.progress(peer).unwrap().next_idx
}

/// Returns node 1 with start number 7. It started in term 2 and follows node 2 in term 3.
pub fn follower() -> Core {
    let mut core = Core::new(options(log(None, (9, ClusterState::founding(&founders())), 9))).unwrap();
    follow(&mut core, 9);
    core
}

/// Lets the leader's process with this start number accept our stream.
pub fn let_in(core: &mut Core, start: u64) {
    welcome(core, leader_hello(start));
}

pub fn leader_hello(start: u64) -> Hello {
    Hello {
        version: PROTOCOL_VERSION,
        release: RELEASE.into(),
        node_id: 2,
        to: 1,
        directory: Uid(2).to_bytes(),
        digest: 1,
        start,
        ..Hello::default()
    }
}

/// Lets the leader accept our stream with this greeting.
pub fn welcome(core: &mut Core, hello: Hello) {
    assert!(
        core.receive_welcome(
            2,
            &Welcome { verdict: Verdict::Accepted as i32, hello: Some(hello), ..Welcome::default() }
        )
    );
}

pub fn forwarded(core: &mut Core) -> Vec<Forward> {
    let forward = |message: Outbound| match message.body {
        PeerMessage::Forward(forward) => Some(forward),
        _ => None,
    };
    core.poll().messages.into_iter().filter_map(forward).collect()
}
