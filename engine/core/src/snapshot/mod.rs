//! Snapshots: when one is taken, what it contains, how it is sent to a peer, and how much of the log can be
//! compacted afterwards (S6 snapshot before log, S13 members at their index, S19 snapshot pace).

use std::collections::BTreeMap;
use std::sync::Arc;

use raft::eraftpb::{Message, MessageType, Snapshot, SnapshotMetadata};
use raft::SnapshotStatus;

use super::clock::Micros;
use super::known_bugs::{self, Bug};
use super::replication::validate;
use super::{Core, SnapshotSend};
use crate::apply::sessions::{CommandName, Sessions};
use crate::requests::pending::RequestState;
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::error::{Error, ErrorCode};
use crate::types::incoming_message::IncomingMessage;
use crate::types::log_state::SnapshotMeta;
use crate::types::machine::{MachineRequest, Outcome};
use crate::types::request::{Reply, SnapshotInfo};
use crate::types::status::Event;
use crate::types::verification::ReplacedState;
use catch_up::CatchUpBackups;
use repair::BackupFor;
use send_retries::SendRetries;
use stagger::{ByteStagger, SnapshotStagger};

/// The approximate overhead of a log entry, in bytes.
const BYTES_BESIDE: u64 = 64;

/// Describes a complete snapshot file: its total size, the size of its session table, and its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    pub size: u64,
    pub sessions: u64,
    pub crc: u32,
}

struct SnapshotInProgress {
    id: u64,
    index: u64,
    /// The index that the snapshot is labelled with instead, in a recovered cluster (see `index_jump`).
    jump_to: Option<u64>,
    /// Set if this is a backup. The log never references a backup (see `repair`).
    backup_for: Option<BackupFor>,
    term: u64,
    cluster: ClusterState,
    asked: Vec<u64>,
    /// The result digest at `index`, once the state machine has reached it (S17 divergence).
    result_digest: Option<u64>,
    /// The client session table at `index`. Outcomes of commands that are still being applied are added as
    /// they arrive.
    sessions: Sessions,
}

pub(crate) struct Snapshots {
    making: Option<SnapshotInProgress>,
    /// The requests waiting for the write that records the snapshot in the log to become durable.
    naming: Vec<u64>,
    naming_index: u64,
    asked: Vec<u64>,
    /// Whether a member needs a newer snapshot, for example one that names it (S13 members at their
    /// index).
    wanted: bool,
    /// Bytes of the entries that the core has applied since the newest snapshot.
    bytes_since: u64,
    bytes_at_making: u64,
    /// Bytes of the entries received in this turn, which the log cache does not have yet.
    admitted_bytes: u64,
    /// Whether entries were held off for lack of room. The next snapshot then keeps no trailing entries.
    out_of_room: bool,
    byte_stagger: ByteStagger,
    /// Whether a due snapshot was postponed only because of the previous one's size (S19 snapshot pace).
    put_off: bool,
    taken_at: Micros,
    not_before: Micros,
    /// The error of the most recent failed snapshot.
    last_failure: Option<String>,
    /// The snapshots that are being sent: peer → index.
    sending: BTreeMap<NodeId, u64>,
    retries: SendRetries,
    /// A fully received snapshot that is being passed to raft, with its client session table.
    received: Option<(Arc<SnapshotMeta>, Sessions)>,
    /// The received snapshot that the log is about to reference, as (index, client session table).
    installing: Option<(u64, Sessions)>,
    /// The same for a snapshot that was received for a repair.
    repairing: Option<(u64, Sessions)>,
    pub catch_up: CatchUpBackups,
}

impl Snapshots {
    pub fn new(now: Micros, log_bytes: u64) -> Self {
        Snapshots {
            making: None,
            naming: Vec::new(),
            naming_index: 0,
            asked: Vec::new(),
            wanted: false,
            bytes_since: log_bytes,
            bytes_at_making: 0,
            admitted_bytes: 0,
            out_of_room: false,
            byte_stagger: ByteStagger::started(),
            put_off: false,
            taken_at: now,
            not_before: 0,
            last_failure: None,
            sending: BTreeMap::new(),
            retries: SendRetries::default(),
            received: None,
            installing: None,
            repairing: None,
            catch_up: CatchUpBackups::default(),
        }
    }

    pub fn ask(&mut self, request: u64) {
        self.asked.push(request);
    }

    /// Removes the requests that have ended, if more than `limit` wait.
    pub fn forget(&mut self, limit: usize, pending: impl Fn(&u64) -> bool) {
        if self.asked.len() > limit {
            self.asked.retain(pending);
        }
    }

    /// Notes the outcome of a command for the snapshot being made, if that snapshot contains the
    /// command.
    pub fn record_result(&mut self, index: u64, name: CommandName, outcome: &Outcome) {
        if let Some(making) = self.making.as_mut().filter(|making| index <= making.index) {
            making.sessions.record_result(index, name, Some(outcome));
        }
    }

    pub fn grew(&mut self, bytes: u64) {
        self.bytes_since = self.bytes_since.saturating_add(bytes);
    }
}

impl Core {
    fn present_snapshot(&self) -> Option<Arc<SnapshotMeta>> {
        self.raw.store().snapshot_meta().cloned()
    }

    /// The snapshot that the log references, if any.
    pub fn snapshot(&self) -> Option<Arc<SnapshotMeta>> {
        self.present_snapshot()
    }

    pub(crate) fn snapshot_index(&self) -> u64 {
        self.raw.store().snapshot_meta().map_or(0, |s| s.index)
    }

    /// Takes a snapshot if one is due: by entry count, size or time, because a member needs one, or on
    /// request.
    pub(crate) fn consider_snapshot(&mut self) {
        self.snapshots.admitted_bytes = 0;
        if self.raw.mut_store().take_wanted_snapshot().is_some() {
            self.snapshots.wanted = true;
        }
        let idle = self.snapshots.making.is_none() && self.snapshots.naming_index == 0;
        if !idle || self.removed.is_some() || self.snapshot_for_repair() || self.divergence.suspect.is_some() {
            return;
        }
        let present = self.present_snapshot();
        let present_index = present.as_ref().map_or(0, |s| s.index);
        let at = self.pipeline.queued();
        let grown = at.saturating_sub(present_index);
        let asked = !self.snapshots.asked.is_empty();
        if at > self.core_applied || at < self.pipeline.applied() {
            // A durable state machine may be ahead of what the core has applied or scanned. The members and
            // sessions at its index are then not known yet (S13 members at their index).
            return;
        }
        if grown == 0 {
            if asked {
                self.answer_present(present);
            }
            return;
        }
        if !asked && self.now < self.snapshots.not_before {
            return;
        }
        if self.pending_jump().is_some() {
            if at == self.raw.raft.raft_log.last_index() {
                self.begin_snapshot(at);
            }
            return;
        }
        let config = &self.config;
        // The log has to grow by the size of the last snapshot first (S19 snapshot pace). Otherwise
        // a follower would need the next snapshot before it has the last one.
        let size = present.as_ref().map_or(0, |s| s.size);
        let bytes = self.snapshots.bytes_since;
        let stagger = self.stagger();
        let by_entries = stagger.is_due(config.snapshot_entries, present_index, at);
        let by_bytes = config.snapshot_bytes > 0 && bytes >= config.snapshot_bytes;
        let by_time = config.snapshot_interval.is_some_and(|every| {
            let every = u64::try_from(every.as_micros()).unwrap_or(u64::MAX);
            stagger.is_due(every, self.snapshots.taken_at, self.now)
        });
        let due = by_entries || by_bytes || by_time;
        self.snapshots.put_off |= due && bytes < size;
        let bytes_decide = self.snapshots.put_off || !(by_entries || by_time);
        let time = due && bytes >= size && (!bytes_decide || self.snapshots.byte_stagger.is_time(stagger, bytes));
        if asked || self.snapshots.wanted || time || self.fills_quota(grown, bytes) {
            self.snapshots.byte_stagger.taken(!(time && bytes_decide));
            self.begin_snapshot(at);
        }
    }

    /// Whether the log uses so much of its disk quota that a snapshot is due, regardless of the other rules.
    /// Reaching the quota stops the node, and all members have logs of about the same size. Does not apply if
    /// automatic snapshots are disabled.
    fn fills_quota(&self, entries: u64, bytes: u64) -> bool {
        let on_disk = bytes.saturating_add(entries.saturating_mul(BYTES_BESIDE));
        self.takes_snapshots() && self.config.disk_quota.is_some_and(|quota| on_disk >= quota / 4)
    }

    /// Whether proposals must wait for the snapshot in progress. Otherwise the log would outgrow its quota
    /// before the snapshot completes, which stops the node.
    pub(crate) fn waits_for_snapshot(&self) -> bool {
        let on_its_way = self.snapshots.making.is_some() || self.snapshots.naming_index != 0;
        on_its_way && self.config.disk_quota.is_some_and(|quota| self.snapshots.bytes_since >= quota / 2)
    }

    /// The maximum bytes of log to keep after compaction, for followers that lag or are receiving the
    /// snapshot.
    fn trailing_bytes(&self) -> u64 {
        let usual = self.config.snapshot_bytes.max(self.config.tail_bytes);
        self.config.disk_quota.map_or(usual, |quota| usual.min(quota / 8))
    }

    fn stagger(&self) -> SnapshotStagger {
        SnapshotStagger { position: self.position(self.id), members: self.cluster().members().len() as u64 }
    }

    fn position(&self, id: NodeId) -> u64 {
        self.cluster().members().iter().filter(|m| m.id < id).count() as u64
    }

    fn answer_present(&mut self, present: Option<Arc<SnapshotMeta>>) {
        for request in std::mem::take(&mut self.snapshots.asked) {
            let result = match &present {
                Some(meta) => Ok(Reply::Snapshot(info(meta))),
                None => Err(Error::not_done(
                    ErrorCode::SnapshotFailed,
                    "cannot take a snapshot: nothing has been applied yet",
                )),
            };
            self.complete(request, result);
        }
    }

    fn begin_snapshot(&mut self, index: u64) {
        let Some(term) = self.raw.store().known_term(index) else { return };
        // During replay, the membership is unknown until the index at which it was stored. A snapshot must
        // contain the membership at exactly its own index (S13 members at their index).
        let Some(cluster) = self.versions.iter().rev().find(|(since, _)| *since <= index).map(|(_, c)| (**c).clone())
        else {
            return;
        };
        let mut cluster = cluster;
        cluster.time_us = self.time_us;
        cluster.resume_index = 0;
        if known_bugs::on(Bug::SnapshotForgetsIds) {
            cluster.next_id = cluster.members().iter().map(|m| m.id).max().unwrap_or(0).saturating_add(1);
            cluster.removed.clear();
        }
        let id = self.pipeline.next_id();
        let asked = std::mem::take(&mut self.snapshots.asked);
        self.snapshots.wanted = false;
        self.snapshots.bytes_at_making = self.snapshots.bytes_since;
        self.snapshots.put_off = false;
        self.snapshots.making = Some(SnapshotInProgress {
            id,
            index,
            jump_to: self.pending_jump(),
            backup_for: None,
            term,
            cluster,
            asked,
            result_digest: None,
            sessions: self.sessions.clone(),
        });
        self.note_snapshot_digest();
        self.out.machine.push(MachineRequest::Snapshot { id, index, term });
    }

    /// Captures the result digest for the snapshot in progress once the state machine reaches its index,
    /// because it may not be available later.
    pub(crate) fn note_snapshot_digest(&mut self) {
        let Some(making) = self.snapshots.making.as_mut().filter(|m| m.result_digest.is_none()) else { return };
        making.result_digest = self.result_digest.sum_at(making.index);
    }

    /// Returns the header of the snapshot in progress: index, term and cluster.
    pub fn snapshot_header(&self, id: u64) -> Option<(u64, u64, ClusterState)> {
        let making = self.snapshots.making.as_ref().filter(|m| m.id == id)?;
        Some((making.jump_to.unwrap_or(making.index), making.term, making.cluster.clone()))
    }

    /// Returns the client session table, which follows the state at the end of the file. Called once the
    /// state machine has answered all earlier requests.
    pub fn snapshot_sessions(&self, id: u64) -> Option<Vec<u8>> {
        self.snapshots.making.as_ref().filter(|m| m.id == id).map(|m| m.sessions.encode())
    }

    /// Records a snapshot in the log, once its file is complete and synced.
    pub fn snapshot_made(&mut self, id: u64, file: SnapshotFile) {
        let Some(making) = self.snapshots.making.take_if(|m| m.id == id) else { return };
        match making.backup_for {
            Some(BackupFor::Repair(index)) => return self.backup_saved(index),
            Some(reason @ BackupFor::CatchUp(source)) => {
                let backup = self.backup_file(reason, making.index).display().to_string();
                return self.report_replaced_state(ReplacedState { index: making.index, source, backup });
            }
            None => {}
        }
        self.snapshots.taken_at = self.now;
        if making.index <= self.snapshot_index() {
            // A snapshot at the same or a later index was received in the meantime.
            self.snapshots.asked.extend(making.asked);
            let present = self.present_snapshot();
            self.answer_present(present);
            return;
        }
        let meta = SnapshotMeta {
            index: making.index,
            term: making.term,
            cluster: making.cluster,
            size: file.size,
            sessions: file.sessions,
            crc: file.crc,
            has_file: true,
            result_digest: making.result_digest,
        };
        if let Some(index) = making.jump_to {
            self.snapshots.asked.extend(making.asked);
            return self.jump(SnapshotMeta { index, result_digest: None, ..meta }, making.sessions);
        }
        self.name_snapshot(Arc::new(meta), making.asked);
    }

    /// Issues the write that records a snapshot in the log and compacts the log. `asked` wait for it.
    fn name_snapshot(&mut self, meta: Arc<SnapshotMeta>, asked: Vec<u64>) {
        self.snapshots.bytes_since = self.snapshots.bytes_since.saturating_sub(self.snapshots.bytes_at_making);
        let trailing = if std::mem::take(&mut self.snapshots.out_of_room) { 0 } else { self.config.trailing_entries };
        let by_bytes = self.raw.store().index_before_bytes(self.trailing_bytes());
        let mut compact_to = meta.index.saturating_sub(trailing).max(by_bytes).min(meta.index);
        if let Some(oldest) = self.snapshots.sending.values().min() {
            // While a snapshot is being sent, the log after its index is kept, up to a limit (S19
            // snapshot pace).
            compact_to = compact_to.min((*oldest).max(by_bytes));
        }
        let compact_to = compact_to.max(self.raw.store().first().saturating_sub(1));
        self.snapshots.naming = asked;
        self.snapshots.naming_index = meta.index;
        if known_bugs::on(Bug::PrunesBeforeTheLogNamesIt) {
            self.prune = Some(Arc::clone(&meta));
        }
        self.writes.name_snapshot(meta, compact_to);
    }

    /// Schedules a new snapshot because the file at `index` is corrupt; the state machine still has its
    /// contents. Returns false if the log already references another snapshot, or one is already scheduled.
    pub fn snapshot_damaged(&mut self, index: u64) -> bool {
        let present = self.snapshot_index() == index;
        present && !std::mem::replace(&mut self.snapshots.wanted, true)
    }

    pub fn snapshot_failed(&mut self, id: u64, reason: String) {
        let Some(making) = self.snapshots.making.take_if(|m| m.id == id) else { return };
        self.snapshots.not_before = self.now.saturating_add(10_000_000);
        self.snapshots.last_failure = Some(reason.clone());
        if let Some(BackupFor::CatchUp(_)) = making.backup_for {
            self.snapshots.catch_up.failure = Some(reason.clone());
        } else if making.backup_for.is_some()
            || self.pending_repair().is_some_and(|repair| repair.index <= making.index)
        {
            self.repairs.failure = Some(reason.clone());
        }
        for request in making.asked {
            let error = Error::not_done(ErrorCode::SnapshotFailed, reason.clone());
            self.complete(request, Err(error.with_index(making.index)));
        }
        self.out.events.push(Event::SnapshotFailed { index: making.index, reason });
    }

    /// Deletes old log entries and files, now that the write that records the snapshot is durable (S6
    /// snapshot before log).
    pub(crate) fn snapshot_named(&mut self, meta: Arc<SnapshotMeta>, compact_to: u64) {
        self.snapshots.naming_index = 0;
        let asked = std::mem::take(&mut self.snapshots.naming);
        if meta.index > self.snapshot_index() {
            let store = self.raw.mut_store();
            store.set_snapshot_meta(Arc::clone(&meta));
            store.compact(compact_to);
            self.prune = Some(Arc::clone(&meta));
            self.end_useless_sends(compact_to);
            if !self.restore_repair_snapshot(&meta) {
                self.out.events.push(Event::SnapshotTaken { index: meta.index, size: meta.state_size() });
            }
        }
        for request in asked {
            self.complete(request, Ok(Reply::Snapshot(info(&meta))));
        }
    }

    /// Cancels transfers of snapshots that the log no longer continues from. The log was retained for their
    /// recipients up to its limit, but now starts after those snapshots, so they need a newer one (S19
    /// snapshot pace).
    fn end_useless_sends(&mut self, compact_to: u64) {
        for (peer, index) in self.snapshots.sending.iter().filter(|(_, index)| **index < compact_to) {
            self.out.cancel_sends.push(*peer);
            self.out.events.push(Event::SnapshotNotSent {
                peer: *peer,
                index: *index,
                reason: format!(
                    "it took so long that the log reached its limit, and now starts after index {compact_to}; \
                     a newer snapshot will be taken"
                ),
            });
        }
    }

    /// Sends a peer this node's snapshot, because raft wants the peer to have it instead of
    /// entries.
    pub(crate) fn send_snapshot(&mut self, message: Message) {
        let to = message.to;
        if self.snapshots.sending.contains_key(&to) || self.snapshots.retries.is_pausing(to) {
            // A snapshot from this node's earlier term as leader is still in flight, or waiting for a retry.
            // Raft is told how that ends, and continues from there (S19 snapshot pace).
            return;
        }
        let index = message.snapshot.as_ref().and_then(|s| s.metadata.as_ref()).map_or(0, |m| m.index);
        match self.present_snapshot().filter(|meta| meta.index == index && self.listens_to(to)) {
            Some(meta) => {
                self.snapshots.sending.insert(to, index);
                let purpose = self.catch_up_purpose(to, index);
                self.out.snapshot_sends.push(SnapshotSend { to, meta, message, purpose });
            }
            None => self.unsent.push((to, MessageType::MsgSnapshot)),
        }
    }

    /// Reports the result of a snapshot transfer to raft.
    pub fn snapshot_sent(&mut self, to: NodeId, delivered: bool) {
        self.snapshots.sending.remove(&to);
        let status = if delivered { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        if delivered {
            self.snapshots.retries.delivered(to);
        } else if !self.snapshots.retries.failed(to, self.now) {
            return;
        }
        if self.is_leader() {
            self.raw.report_snapshot(to, status);
        }
    }

    /// Lets raft retry failed snapshot transfers whose backoff has elapsed. Called on every tick.
    pub(crate) fn retry_snapshots(&mut self) {
        let cluster = &self.cluster;
        self.snapshots.retries.keep(|peer| cluster.member(peer).is_some());
        for peer in self.snapshots.retries.over(self.now) {
            if self.is_leader() {
                self.raw.report_snapshot(peer, SnapshotStatus::Failure);
            }
        }
    }

    /// Whether to accept a snapshot that a peer offers. This is decided before any of its data is sent.
    ///
    /// A leader that underestimates this node's progress is corrected, just as raft corrects the sender of an
    /// old snapshot. Its log may start after the index that it believes this node to have, so it would
    /// otherwise resend the same snapshot forever.
    pub fn accepts_snapshot(&mut self, from: NodeId, index: u64) -> Result<(), String> {
        if !self.listens_to(from) {
            return Err(format!("messages from node {from} are ignored"));
        }
        let commit = self.raw.raft.raft_log.committed;
        if index < commit {
            if from == self.leader_id() && self.failed.is_none() {
                let metadata = SnapshotMetadata { index, ..SnapshotMetadata::default() };
                let old = Snapshot { metadata: Some(metadata), ..Snapshot::default() };
                let message = Message {
                    msg_type: MessageType::MsgSnapshot as i32,
                    from,
                    to: self.id,
                    term: self.raw.raft.term,
                    snapshot: Some(old),
                    ..Message::default()
                };
                // Raft ignores a snapshot below its commit index, and responds with its position.
                let _ = self.raw.step(message);
            }
            return Err(format!("this node's log has already reached index {commit}"));
        }
        Ok(())
    }

    /// Passes a received snapshot to raft. Its file is already verified, synced and in place (S6 snapshot
    /// before log). `sessions` is the client session table from the end of the file.
    pub fn receive_snapshot(&mut self, from: NodeId, mut message: Message, meta: SnapshotMeta, sessions: &[u8]) {
        self.note_heard_from(from);
        if self.failed.is_some() || !self.listens_to(from) {
            return;
        }
        if from == self.leader_id() {
            // The leader may have been re-elected during the transfer, which can take hours. Raft would
            // ignore a message from an older term, so use the current one. This is safe because committed
            // entries stay committed.
            message.term = message.term.max(self.raw.raft.term);
        }
        let received = IncomingMessage::from(message);
        if let Err(reason) = self.with_raft_position(|at| validate::check_snapshot(&received, from, at)) {
            self.refuse_peer(from, format!("a snapshot was dropped: {reason}"));
            return;
        }
        let named = received.head.snapshot.as_ref().and_then(|s| s.metadata.as_ref());
        let agrees = named.is_some_and(|m| {
            (m.index, m.term) == (meta.index, meta.term) && m.conf_state.as_ref() == Some(&meta.cluster.conf_state())
        });
        if !agrees {
            self.refuse_peer(from, "its snapshot does not match its message".into());
            return;
        }
        if let Err(error) = self.check_own_format(&meta.cluster) {
            return self.fail(error);
        }
        let sessions = match Sessions::decode(sessions, self.config.max_sessions, meta.index) {
            Ok(sessions) => sessions,
            Err(reason) => return self.refuse_peer(from, format!("a snapshot was dropped: {reason}")),
        };
        let _ = self.raw.step(received.into());
        // Raft may have rejected this snapshot, and may still hold one that arrived just before.
        let taken = self.raw.raft.raft_log.unstable.snapshot.as_ref().and_then(|s| s.metadata.as_ref());
        if taken.is_some_and(|m| m.index == meta.index) {
            self.snapshots.received = Some((Arc::new(meta), sessions));
        }
    }

    /// Resets the log to start after a received snapshot that raft has accepted.
    pub(crate) fn install_snapshot(&mut self, snapshot: &Snapshot) -> Option<Arc<SnapshotMeta>> {
        let index = snapshot.metadata.as_ref().map_or(0, |m| m.index);
        let Some((meta, sessions)) = self.snapshots.received.take().filter(|(m, _)| m.index == index) else {
            self.fail(Error::unknown(
                ErrorCode::Internal,
                format!("raft accepted a snapshot at {index} that was never received"),
            ));
            return None;
        };
        self.snapshots.installing = Some((index, sessions));
        self.raw.mut_store().reset(&meta);
        self.core_applied = meta.index;
        self.time_us = self.time_us.max(meta.cluster.time_us);
        self.log_time.observe(meta.cluster.time_us, self.now);
        self.versions.clear();
        self.pipeline.overtake();
        self.snapshots.bytes_since = 0;
        self.snapshots.naming_index = 0;
        let asked = std::mem::take(&mut self.snapshots.naming);
        self.snapshots.asked.extend(asked);
        self.set_cluster(meta.index, meta.cluster.clone());
        self.roll_calls.overwritten_from(0);
        self.program.overwritten_from(0);
        self.older_copies.settled();
        self.look_at_pasts();
        self.snapshots.put_off = false;
        self.snapshots.byte_stagger = ByteStagger::received(self.position(self.leader_id()));
        if let Some(incarnation) = meta.cluster.incarnation() {
            self.adopt(incarnation);
        }
        Some(meta)
    }

    /// Has the state machine restore a received snapshot, now that the write that records it is durable.
    pub(crate) fn snapshot_installed(&mut self, meta: Arc<SnapshotMeta>) {
        if meta.index > self.raw.raft.raft_log.applied {
            self.raw.advance_apply_to(meta.index);
        }
        // If a later snapshot is already durable or being written, the state machine waits for that one.
        if meta.index == self.snapshot_index() {
            if let Some((_, sessions)) = self.snapshots.installing.take_if(|(index, _)| *index == meta.index) {
                self.sessions = sessions;
            }
            if meta.has_file {
                self.restore_received(&meta);
            }
            self.pipeline.resume_after(meta.index);
            self.weigh_versions();
        }
        self.own_session_overtaken();
        // The machine will never answer these requests. Their entries were not applied by the core
        // yet, or were applied and are in no batch.
        let answering = self.pipeline.answering();
        let mut overtaken: Vec<(u64, u64)> = self
            .requests
            .pending
            .iter()
            .filter_map(|(request, p)| match p.state {
                RequestState::Appended { index, .. } if index <= meta.index => Some((index, request)),
                _ => None,
            })
            .filter(|(_, request)| !answering.contains(request))
            .collect();
        overtaken.sort_unstable();
        for (index, request) in overtaken {
            self.result_lost(request, index);
        }
        self.prune = Some(Arc::clone(&meta));
        self.out.events.push(Event::SnapshotInstalled { index: meta.index, size: meta.state_size() });
    }
}

fn info(meta: &SnapshotMeta) -> SnapshotInfo {
    SnapshotInfo { index: meta.index, term: meta.term, size: meta.state_size(), path: String::new() }
}

mod catch_up;
mod disk_quota;
mod index_jump;
mod repair;
mod send_retries;
mod stagger;
#[cfg(test)]
#[path = "tests.rs"]
mod tests;
