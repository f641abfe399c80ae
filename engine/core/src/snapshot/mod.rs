//! Snapshots: when one is taken, what it contains, and how much of the log can be
//! compacted afterwards (S6 snapshot before log, S13 members at their index, S19 snapshot pace).

mod archive_position;
pub(crate) mod catch_up;
mod cheaper_catch_up;
mod disk;
mod erasure;
pub(crate) mod index_jump;
mod lost;
pub(crate) mod repair;
mod send_retries;
mod stagger;
mod streamed;
#[cfg(test)]
mod tests;
pub(crate) mod transfer;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::actions::Actions;
use crate::apply::pipeline::ApplyPipeline;
use crate::apply::sessions::{CommandName, Sessions};
use crate::clock::{Micros, micros};
use crate::consensus::Consensus;
use crate::disk::SnapshotAdvice;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::replication::pending_writes::PendingWrites;
use crate::requests::Requests;
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::config::DEFAULT_TRAILING_ENTRIES;
use crate::types::error::{Error, ErrorCode};
use crate::types::log_state::SnapshotMeta;
use crate::types::machine::{MachineRequest, Outcome};
use crate::types::request::{Reply, SnapshotInfo};
use crate::types::status::Event;
use archive_position::ArchivePosition;
use catch_up::CatchUpBackups;
use cheaper_catch_up::CheaperCatchUp;
use disk::takes_snapshots;
use index_jump::pending_jump;
use lost::UncheckedRequests;
use repair::BackupFor;
use send_retries::SendRetries;
use stagger::{ByteStagger, SnapshotStagger};

/// The approximate overhead of a log entry, in bytes.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// How many trailing entries a requested snapshot keeps, unless `trailing_entries` is set.
const REQUESTED_TRAILING_ENTRIES: u64 = 10_000;

/// The backoff after a failed snapshot doubles between these bounds.
const MIN_BACKOFF_US: Micros = 1_000_000;
const MAX_BACKOFF_US: Micros = 10_000_000;

/// Describes a complete snapshot file: its total size, the size of its session table, and its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    pub size: u64,
    pub sessions: u64,
    pub crc: u32,
}

pub(crate) struct SnapshotInProgress {
    id: u64,
    pub index: u64,
    /// The index that the snapshot is labelled with instead, in a recovered cluster (see `index_jump`).
    pub jump_to: Option<u64>,
    /// Set if this is a backup. The log never references a backup (see `repair`).
    pub backup_for: Option<BackupFor>,
    /// Whether it goes to a client, and is not stored (see `streamed`).
    pub is_streamed: bool,
    pub term: u64,
    pub cluster: ClusterState,
    pub asked: Vec<u64>,
    /// The result digest at `index`, once the state machine has reached it (S17 divergence).
    result_digest: Option<u64>,
    /// The client session table at `index`. Outcomes of commands that are still being applied are added as
    /// they arrive.
    pub sessions: Sessions,
}

impl SnapshotInProgress {
    /// Asks the state machine for its state at `index`.
    fn request(pipeline: &mut ApplyPipeline, out: &mut Actions, index: u64, term: u64, cluster: ClusterState) -> Self {
        let (id, sessions) = (pipeline.next_id(), pipeline.sessions.clone());
        out.machine.push(MachineRequest::Snapshot { id, index, term });
        Self {
            id,
            index,
            jump_to: None,
            backup_for: None,
            is_streamed: false,
            term,
            cluster,
            asked: vec![],
            result_digest: None,
            sessions,
        }
    }
}

#[derive(Default)]
pub(crate) struct Snapshots {
    making: Option<SnapshotInProgress>,
    /// The requests waiting for the write that records the snapshot in the log to become durable.
    naming: Vec<u64>,
    naming_index: u64,
    asked: Vec<u64>,
    unchecked: UncheckedRequests,
    /// What is wrong with the file of the snapshot that the log references, if anything (see `lost`).
    pub lost: Option<String>,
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
    disk: SnapshotAdvice,
    byte_stagger: ByteStagger,
    /// Whether a due snapshot was postponed only because of the previous one's size (S19 snapshot pace).
    put_off: bool,
    taken_at: Micros,
    not_before: Micros,
    /// The last backoff, or 0 if a snapshot has succeeded since.
    backoff: Micros,
    /// The error of the most recent snapshot, if it failed.
    last_failure: Option<String>,
    /// The snapshots that are being sent: peer → index.
    sending: BTreeMap<NodeId, u64>,
    retries: SendRetries,
    /// See [`crate::Core::archived_index`].
    pub archived_index: Option<u64>,
    pub archive_position: ArchivePosition,
    /// A fully received snapshot that is being passed to raft, with its client session table.
    received: Option<(Arc<SnapshotMeta>, Sessions)>,
    /// The received snapshot that the log is about to reference, as (index, client session table).
    installing: Option<(u64, Sessions)>,
    /// The snapshot that was received for a repair and is being recorded, as (index, client session table).
    repairing: Option<(u64, Sessions)>,
    pub catch_up: CatchUpBackups,
    pub cheaper_catch_up: CheaperCatchUp,
    /// Whether a requested snapshot is the one of a graceful stop, which is not meant to free space.
    is_stopping: bool,
    /// The snapshot that the log references, set while older snapshot files await deletion. They are deleted
    /// once no restore needs them.
    pub prune: Option<Arc<SnapshotMeta>>,
}

/// Whether the log uses so much of its disk quota that a snapshot is due, regardless of the other rules.
/// Reaching the quota stops the node, and all members have logs of about the same size. Does not apply if
/// automatic snapshots are disabled.
fn fills_quota(local: &Local, entries: u64, bytes: u64) -> bool {
    let on_disk = bytes.saturating_add(entries.saturating_mul(ENTRY_OVERHEAD_BYTES));
    takes_snapshots(local) && local.config.disk_quota.is_some_and(|quota| on_disk >= quota / 4)
}

/// The maximum bytes of log to keep after compaction, for followers that lag or are receiving the
/// snapshot.
fn trailing_bytes(local: &Local) -> u64 {
    let usual = local.config.snapshot_bytes.max(local.config.tail_bytes);
    local.config.disk_quota.map_or(usual, |quota| usual.min(quota / 8))
}

/// Returns the term and the cluster of a snapshot at `index`. It must contain the membership at exactly that index (S13
/// members at their index), which during replay is unknown until the index at which it was stored.
fn header_at(local: &Local, consensus: &Consensus, index: u64) -> Option<(u64, ClusterState)> {
    let term = consensus.log().known_term(index)?;
    let mut cluster = ClusterState::clone(&local.cluster_history.iter().rev().find(|(since, _)| *since <= index)?.1);
    cluster.time_us = local.time_us;
    (cluster.resume_index, cluster.replaces_state) = (0, false);
    if known_bugs::on(Bug::SnapshotForgetsIds) {
        cluster.next_id = cluster.member_ids().max().unwrap_or(0).saturating_add(1);
        cluster.removed.clear();
    }
    Some((term, cluster))
}

/// A durable state machine may be ahead of what the core has applied or scanned. The members and sessions at its index
/// are then not known yet (S13 members at their index).
fn is_machine_ahead(local: &Local, pipeline: &ApplyPipeline) -> bool {
    pipeline.queued() > local.core_applied || pipeline.queued() < pipeline.applied()
}

/// No snapshot is taken before a replay is checked (S47, checked replay). One for a jump covers the whole log.
fn first_allowed_index(local: &Local, consensus: &Consensus) -> u64 {
    match pending_jump(local, consensus) {
        Some(_) => consensus.last_index(),
        None => local.replay_check_index(consensus.last_index()),
    }
}

fn stagger(local: &Local) -> SnapshotStagger {
    SnapshotStagger { position: position(local, local.id), members: local.cluster.members().len() as u64 }
}

fn position(local: &Local, id: NodeId) -> u64 {
    local.cluster.members().iter().filter(|m| m.id < id).count() as u64
}

impl Snapshots {
    pub fn new(local: &Local, consensus: &Consensus) -> Self {
        // The trailing entries do not count, and those after `core_applied` are added when the core applies them.
        let (log, snapshot_index) = (consensus.log(), consensus.snapshot_index());
        let bytes = log.bytes_after(snapshot_index).saturating_sub(log.bytes_after(local.core_applied));
        let overhead = local.core_applied.saturating_sub(snapshot_index).saturating_mul(ENTRY_OVERHEAD_BYTES);
        Snapshots {
            bytes_since: bytes.saturating_sub(overhead),
            taken_at: local.now,
            archive_position: ArchivePosition::stored(local),
            ..Snapshots::default()
        }
    }

    pub fn keep_log_for_restart(&mut self) {
        self.is_stopping = true;
    }

    pub fn ask(&mut self, request: u64) {
        self.asked.push(request);
    }

    /// Removes the requests that have ended, if more than `limit` wait.
    pub fn forget(&mut self, limit: usize, pending: impl Fn(&u64) -> bool) {
        if self.asked.len() > limit {
            self.asked.retain(&pending);
        }
        self.unchecked.forget(limit, pending);
    }

    /// Notes the outcome of a command for the snapshot being made, if that snapshot contains the
    /// command.
    pub fn record_result<'a>(&mut self, index: u64, name: CommandName, outcome: impl FnOnce() -> Option<&'a Outcome>) {
        if let Some(making) = self.making.as_mut().filter(|making| index <= making.index) {
            making.sessions.record_result(index, name, outcome());
        }
    }

    /// Whether no snapshot is being made or recorded.
    pub(crate) fn is_idle(&self) -> bool {
        self.making.is_none() && self.naming_index == 0
    }

    pub fn grew(&mut self, bytes: u64) {
        self.bytes_since = self.bytes_since.saturating_add(bytes);
    }

    /// Schedules a snapshot. Returns false if one is already scheduled.
    pub fn schedule(&mut self) -> bool {
        !std::mem::replace(&mut self.wanted, true)
    }

    pub fn in_progress(&self, id: u64) -> Option<&SnapshotInProgress> {
        self.making.as_ref().filter(|making| making.id == id)
    }

    pub fn take_in_progress(&mut self, id: u64) -> Option<SnapshotInProgress> {
        self.making.take_if(|making| making.id == id)
    }

    /// Delays the next automatic snapshot, because one has failed.
    pub fn note_failure(&mut self, local: &Local, reason: &str) {
        self.backoff = self.backoff.saturating_mul(2).clamp(MIN_BACKOFF_US, MAX_BACKOFF_US);
        self.not_before = local.now.saturating_add(self.backoff);
        self.last_failure = Some(reason.to_owned());
    }

    pub(crate) fn snapshot_if_due(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &mut ApplyPipeline,
        requests: &mut Requests,
        out: &mut Actions,
    ) {
        let present = consensus.snapshot();
        let present_index = present.as_ref().map_or(0, |s| s.index);
        let at = pipeline.snapshot_index();
        let grown = at.saturating_sub(present_index);
        let asked = !self.asked.is_empty();
        if is_machine_ahead(local, pipeline) {
            return;
        }
        let is_lost = self.lost.is_some();
        if grown == 0 && !is_lost {
            if asked {
                self.answer_present(requests, present);
            }
            return;
        }
        if at < first_allowed_index(local, consensus) {
            return;
        }
        if let Some(reason) = &self.disk.no_room {
            for request in self.asked.extract_if(.., |_| self.disk.is_lasting) {
                requests.complete(request, Err(Error::not_done(ErrorCode::SnapshotFailed, reason.clone())));
            }
            return;
        }
        let is_needed = self.wanted || is_lost;
        if !asked && (local.now < self.not_before || (self.disk.is_postponed && !is_needed)) {
            return;
        }
        if pending_jump(local, consensus).is_some() {
            return self.begin_snapshot(local, consensus, pipeline, out, at);
        }
        if let Some(lost) = present.as_ref().filter(|_| grown == 0) {
            return self.begin_rewrite(local, consensus, pipeline, out, lost);
        }
        let config = &local.config;
        // The log has to grow by the size of the last snapshot first (S19 snapshot pace). Otherwise
        // a follower would need the next snapshot before it has the last one.
        let size = present.as_ref().map_or(0, |s| s.size);
        let bytes = self.bytes_since;
        let stagger = stagger(local);
        let by_entries = stagger.is_due(config.snapshot_entries, present_index, at);
        let by_bytes = config.snapshot_bytes > 0 && bytes >= config.snapshot_bytes;
        let by_time = config.snapshot_interval.is_some_and(|every| {
            let every = micros(every);
            stagger.is_due(every, self.taken_at, local.now)
        });
        let due = by_entries || by_bytes || by_time;
        self.put_off |= due && bytes < size;
        let bytes_decide = self.put_off || !(by_entries || by_time);
        let time = due && bytes >= size && (!bytes_decide || self.byte_stagger.is_time(stagger, bytes));
        if asked || is_needed || time || self.disk.is_due || fills_quota(local, grown, bytes) {
            self.byte_stagger.taken(!(time && bytes_decide));
            self.begin_snapshot(local, consensus, pipeline, out, at);
        }
    }

    /// Called when the state machine gets no further. Ends the requests that wait for the rest of the replay.
    pub(crate) fn end_waits_for_replay(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
        requests: &mut Requests,
    ) {
        let at = pipeline.snapshot_index();
        let members_known_from = local.cluster_history.front().map_or(0, |(since, _)| *since);
        let first_allowed = first_allowed_index(local, consensus).max(members_known_from);
        if at >= first_allowed {
            return;
        }
        for request in self.asked.drain(..) {
            let text = format!("a snapshot needs the log replayed up to index {first_allowed}, but it stops at {at}");
            requests.complete(request, Err(Error::not_done(ErrorCode::SnapshotFailed, text)));
        }
    }

    /// Whether proposals must wait for the snapshot in progress. Otherwise the log would outgrow its quota
    /// before the snapshot completes, which stops the node.
    pub(crate) fn waits_for_snapshot(&self, local: &Local) -> bool {
        !self.is_idle() && local.config.disk_quota.is_some_and(|quota| self.bytes_since >= quota / 2)
    }

    fn answer_present(&mut self, requests: &mut Requests, present: Option<Arc<SnapshotMeta>>) {
        for request in std::mem::take(&mut self.asked) {
            let result = match &present {
                Some(meta) => Ok(Reply::Snapshot(snapshot_info(meta))),
                None => Err(Error::not_done(
                    ErrorCode::SnapshotFailed,
                    "cannot take a snapshot: nothing has been applied yet",
                )),
            };
            requests.complete(request, result);
        }
    }

    fn begin_snapshot(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &mut ApplyPipeline,
        out: &mut Actions,
        index: u64,
    ) {
        let Some((term, cluster)) = header_at(local, consensus, index) else { return };
        let mut making = SnapshotInProgress::request(pipeline, out, index, term, cluster);
        (making.asked, making.jump_to) = (std::mem::take(&mut self.asked), pending_jump(local, consensus));
        self.making = Some(making);
        self.wanted = false;
        self.bytes_at_making = self.bytes_since.saturating_sub(pipeline.staged_bytes());
        self.put_off = false;
        self.note_snapshot_digest(pipeline);
    }

    /// Captures the result digest for the snapshot in progress once the state machine reaches its index,
    /// because it may not be available later.
    pub(crate) fn note_snapshot_digest(&mut self, pipeline: &ApplyPipeline) {
        let Some(making) = self.making.as_mut().filter(|m| m.result_digest.is_none()) else { return };
        making.result_digest = pipeline.result_digest.sum_at(making.index);
    }

    pub(crate) fn record_snapshot(
        &mut self,
        local: &Local,
        consensus: &mut Consensus,
        writes: &mut PendingWrites,
        requests: &mut Requests,
        making: SnapshotInProgress,
        file: SnapshotFile,
    ) {
        (self.taken_at, self.last_failure, self.backoff) = (local.now, None, 0);
        if !self.is_wanted_by_log(consensus, making.index) {
            // A snapshot at the same or a later index was received in the meantime.
            self.asked.extend(making.asked);
            let present = consensus.snapshot();
            self.answer_present(requests, present);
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
            self.asked.extend(making.asked);
            return self.jump(local, consensus, SnapshotMeta { index, result_digest: None, ..meta }, making.sessions);
        }
        self.name_snapshot(local, consensus, writes, Arc::new(meta), making.asked);
    }

    /// Whether a snapshot at `index` is newer than the log's, or replaces a lost one.
    pub(crate) fn is_wanted_by_log(&self, consensus: &Consensus, index: u64) -> bool {
        let present_index = consensus.snapshot_index();
        index > present_index || (index == present_index && self.lost.is_some())
    }

    /// Issues the write that records a snapshot in the log and compacts the log. `asked` wait for it.
    fn name_snapshot(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        writes: &mut PendingWrites,
        meta: Arc<SnapshotMeta>,
        asked: Vec<u64>,
    ) {
        self.bytes_since = self.bytes_since.saturating_sub(self.bytes_at_making);
        let compact_to = self.compaction_index(local, consensus, &meta, !asked.is_empty());
        self.out_of_room = false;
        self.naming = asked;
        self.naming_index = meta.index;
        if known_bugs::on(Bug::PrunesBeforeTheLogNamesIt) {
            self.prune = Some(Arc::clone(&meta));
        }
        writes.name_snapshot(meta, compact_to);
    }

    /// Returns the last entry that the log drops for this snapshot.
    fn compaction_index(&self, local: &Local, consensus: &Consensus, meta: &SnapshotMeta, is_requested: bool) -> u64 {
        let log = consensus.log();
        let compacts_early = is_requested && !self.is_stopping && !self.archive_position.needs_log(consensus);
        let by_entries = match local.config.trailing_entries {
            _ if self.out_of_room => meta.index,
            DEFAULT_TRAILING_ENTRIES if compacts_early => {
                // A log that is smaller than the snapshot is still the cheaper way to catch up (S43, cheaper catch-up).
                meta.index.saturating_sub(REQUESTED_TRAILING_ENTRIES).min(log.index_before_bytes(meta.size))
            }
            trailing => meta.index.saturating_sub(trailing),
        };
        let by_bytes = log.index_before_bytes(trailing_bytes(local).min(self.disk.trailing_bytes.unwrap_or(u64::MAX)));
        let mut compact_to = by_entries.max(by_bytes).min(meta.index);

        let archived = self.archived_index.filter(|_| !self.out_of_room);
        if let Some(oldest) = self.sending.values().chain(&archived).min() {
            // The log after a snapshot that is being sent is kept, up to a limit (S19 snapshot pace). So is the log
            // that an archiver has yet to read.
            compact_to = compact_to.min((*oldest).max(by_bytes));
        }
        compact_to.max(meta.cluster.obsolete_index()).max(log.first().saturating_sub(1))
    }

    /// Compacts the log for a request that the stored snapshot will answer, because nothing was applied since.
    pub(crate) fn compact_on_request(
        &mut self,
        local: &Local,
        consensus: &mut Consensus,
        pipeline: &ApplyPipeline,
        writes: &mut PendingWrites,
    ) {
        if self.asked.is_empty() || self.lost.is_some() || self.installing.is_some() || pipeline.restoring() {
            return;
        }
        let Some(meta) = consensus.snapshot().filter(|meta| meta.index == pipeline.snapshot_index()) else { return };
        let compact_to = self.compaction_index(local, consensus, &meta, true).min(pipeline.applied());
        if compact_to >= consensus.log().first() {
            consensus.log_mut().compact(compact_to);
            writes.compact(compact_to);
            self.prune = Some(meta);
        }
    }

    /// Ends the wait for the write that records a snapshot, and returns the requests that waited.
    pub(crate) fn finish_naming(&mut self) -> Vec<u64> {
        self.naming_index = 0;
        std::mem::take(&mut self.naming)
    }

    /// Makes the log reference this snapshot, and compacts it. Returns whether the snapshot was received for a repair,
    /// so that the state machine must restore it.
    pub(crate) fn compact(
        &mut self,
        consensus: &mut Consensus,
        out: &mut Actions,
        meta: &Arc<SnapshotMeta>,
        compact_to: u64,
    ) -> bool {
        self.lost = None;
        consensus.log_mut().set_snapshot_meta(Arc::clone(meta));
        consensus.log_mut().compact(compact_to);
        self.prune = Some(Arc::clone(meta));
        self.end_useless_sends(out, compact_to);
        let Some(received) = self.repairing.take_if(|(index, _)| *index == meta.index) else {
            out.events.push(Event::SnapshotTaken { index: meta.index, size: meta.state_size() });
            return false;
        };
        self.installing = Some(received);
        true
    }
}

pub(crate) fn snapshot_info(meta: &SnapshotMeta) -> SnapshotInfo {
    SnapshotInfo { index: meta.index, term: meta.term, size: meta.state_size(), path: String::new() }
}
