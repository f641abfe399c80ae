//! The owner of a node's disk space (S38, disk space). The host measures it, and everything is decided here.
//!
//! ```text
//!  free space:  0 ──────── reserve / 2 ──────── reserve + next snapshot ──────── + reserve ────────►
//!                  paused       │        short             │             low          │       ok
//! ```
//!
//! `estimate` turns a measurement into this node's room, and `members` combines the members' rooms on the leader.
//! There, the prepare step or `admission` rejects the commands that do not fit.
//!
//! Invariants:
//! - Every accepted entry counts against the room until a measurement includes it.
//! - If the node is about to free enough space, commands are delayed instead of rejected.
//! - Without a measurement, there is always room.

pub(crate) mod admission;
mod estimate;
mod members;

use crate::actions::{Actions, PeerMessage};
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::{Micros, micros};
use crate::consensus::Consensus;
use crate::local::Local;
use crate::log_cache::log_bytes;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;
use crate::types::disk::{DiskReport, DiskRoom, DiskState, DiskStatus, DiskUsage, Room};
use crate::types::entry::Entry;
use crate::types::entry_context::{Context, is_conf_change};
use crate::types::entry_kind::EntryKind;
use crate::types::error::{Error, ErrorCode};
use crate::types::incoming_message::IncomingMessage;
use crate::types::status::{Resource, ShareStatus};
use estimate::{Backlog, Estimate, Excess};
pub(crate) use estimate::{SnapshotAdvice, SnapshotWork};
use members::Members;

/// The time between measurements, and between reports: with this much room or more, and with less.
const AMPLE_BYTES: u64 = 4 << 30;
const AMPLE_INTERVAL_US: Micros = 1_000_000;
const INTERVAL_US: Micros = 250_000;
/// Deleted files give their space back gradually. It is expected for this long.
const FREEING_US: Micros = 2_000_000;
const OFFER_INTERVAL_US: Micros = 10_000_000;
/// How many election timeouts commands wait for space that is being freed. Lease renewals wait with them.
const MAX_WAIT_TIMEOUTS: u32 = 3;

/// What the node had yet to write when it asked for a measurement.
#[derive(Clone, Copy, Default)]
struct Mark {
    accepted: u64,
    backlog: Backlog,
    /// The number of snapshots that had ended.
    snapshots: u64,
}

/// An offered snapshot that did not fit.
#[derive(Clone, Copy)]
struct RefusedSnapshot {
    index: u64,
    /// The free bytes that it needs.
    needed: u64,
    /// When to ask for another offer anyway. The leader's snapshot may have become smaller.
    retry_at: Micros,
}

#[derive(Default)]
pub struct Disk {
    usage: Option<DiskUsage>,
    measured: Mark,
    /// The measurement that the host is making.
    measuring: Option<Mark>,
    measure_at: Micros,
    /// The bytes of all entries that this node has accepted, and their number at the last update.
    accepted: u64,
    accepted_at_update: u64,
    snapshots_ended: u64,
    is_snapshotting: bool,
    is_stale: bool,
    was_behind: bool,
    /// The term and the leader at the last update.
    leader: (u64, NodeId),
    own: Estimate,
    /// Less room than this is reported as none.
    margin: u64,
    /// Since when the next snapshot has not fitted.
    unfit_since: Option<Micros>,
    excess: Excess,
    /// The room that freeing was last expected to give, and until when.
    promised: (Room, Micros),
    /// The room that the leader's next entry needs, if it did not fit.
    refused_entry: Option<u64>,
    refused_snapshot: Option<RefusedSnapshot>,
    /// Whether an offered snapshot needs the space of the older one.
    needs_older: bool,
    /// Why the log cannot make its next write.
    refused_write: Option<String>,
    /// The index of the last received snapshot that could not be stored for another reason, and that reason.
    failed_transfer: Option<(u64, String)>,
    report: Option<DiskReport>,
    report_at: Micros,
    members: Members,
    waiting_since: Option<Micros>,
}

/// The host's inputs. They take effect in the next poll.
impl Disk {
    /// Takes the measurement that [`Actions::measure_disk`] has asked for. The host makes the first one unasked.
    pub fn measured(&mut self, usage: DiskUsage) {
        self.measured = self.measuring.take().unwrap_or(self.measured);
        (self.usage, self.is_stale) = (Some(usage), true);
    }

    pub fn receive_report(&mut self, from: NodeId, report: DiskReport) {
        self.members.receive(from, report);
        self.is_stale = true;
    }

    /// Records that a write has found no room, and has changed nothing. The host repeats it until it succeeds.
    pub fn write_refused(&mut self, reason: String) {
        (self.refused_write, self.is_stale) = (Some(reason), true);
    }

    pub fn snapshot_not_stored(&mut self, index: u64, reason: String) {
        self.failed_transfer = Some((index, reason));
    }

    pub fn state(&self) -> DiskState {
        let soon = self.reported(self.own.soon);
        match () {
            () if self.usage.is_none() => DiskState::Ok,
            () if soon.for_freeing == 0 || self.is_behind() => DiskState::Paused,
            () if soon.for_growth == 0 => DiskState::Short,
            () if self.own.is_low => DiskState::Low,
            () => DiskState::Ok,
        }
    }

    /// Whether this node has stopped following the log, until someone makes room.
    pub fn is_behind(&self) -> bool {
        let soon = self.own.soon.for_freeing;
        self.refused_write.is_some()
            || self.refused_snapshot.is_some()
            || self.refused_entry.is_some_and(|needed| needed > soon)
    }
}

/// Whether the entry is for the state machine. The others are few and small, and elections and reads depend on them.
fn is_command(entry: &Entry) -> bool {
    let kind = Context::of(entry).filter(|_| !is_conf_change(entry)).map(|context| context.kind);
    matches!(kind, Some(EntryKind::Command | EntryKind::CommandInSession | EntryKind::Fragment))
}

impl Disk {
    /// Has the next poll update the room, for example because time has passed.
    pub(crate) fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    pub(crate) fn written(&mut self) {
        self.is_stale |= self.refused_write.take().is_some();
    }

    pub(crate) fn note_accepted(&mut self, bytes: u64) {
        self.accepted = self.accepted.saturating_add(bytes);
    }

    /// The value of [`Self::is_behind`] after the last update.
    pub(crate) fn was_behind(&self) -> bool {
        self.was_behind
    }

    fn accepted_since(&self, earlier: u64) -> u64 {
        self.accepted.saturating_sub(earlier)
    }

    /// Whether something has changed enough for [`Self::update`].
    pub(crate) fn needs_update(&self, consensus: &Consensus, is_snapshotting: bool) -> bool {
        self.usage.is_some()
            && (self.is_stale
                || is_snapshotting != self.is_snapshotting
                || self.leader != (consensus.term(), consensus.leader_id())
                || self.accepted_since(self.accepted_at_update) > self.own.now.for_growth / 32)
    }

    /// Recomputes this node's room, asks for a measurement, and reports to the leader. The log cache must have every
    /// accepted entry. Returns the room for the commands that this node appends as a leader.
    pub(crate) fn update(
        &mut self,
        local: &Local,
        consensus: &mut Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
        work: SnapshotWork,
        out: &mut Actions,
    ) -> Option<DiskRoom> {
        let usage = self.usage?;
        if std::mem::replace(&mut self.is_snapshotting, work.is_running) && !work.is_running {
            self.snapshots_ended = self.snapshots_ended.saturating_add(1);
        }
        let leader = (consensus.term(), consensus.leader_id());
        if std::mem::replace(&mut self.leader, leader) != leader {
            // Another leader may have other entries, and another snapshot.
            (self.refused_entry, self.refused_snapshot, self.report) = (None, None, None);
        }
        (self.is_stale, self.accepted_at_update) = (false, self.accepted);
        let unmeasured = self.measured.backlog.plus(self.accepted_since(self.measured.accepted));
        let has_ended = self.measured.snapshots != self.snapshots_ended;
        self.excess.observe(consensus, pipeline, work.is_running);
        let last_snapshot = (has_ended, self.members.awaits_snapshot(consensus), self.excess);
        self.own = Estimate::new(local, consensus, pipeline, &usage, unmeasured, work, last_snapshot);
        self.unfit_since = self.own.advice.no_room.as_ref().map(|_| self.unfit_since.unwrap_or(local.now));
        self.own.advice.is_lasting = self.unfit_since.is_some_and(|at| local.now.saturating_sub(at) >= FREEING_US);
        if self.own.is_freeing {
            self.promised = (self.own.soon, local.now.saturating_add(FREEING_US));
        } else if local.now < self.promised.1 {
            self.own.soon = self.own.soon.combine(self.promised.0, u64::max);
        }
        let limit = local.config.store_disk_room.as_ref().map_or(Room::UNLIMITED, |store| store.room);
        let limit = if self.refused_write.is_some() { Room::default() } else { limit };
        // The store may be on a much smaller disk than the log.
        self.margin = self.own.reserve.margin().min(limit.for_freeing / 16);
        let backlog = Backlog::of(consensus, pipeline);
        self.own.now = self.own.now.combine(limit.less(backlog.room(pipeline.is_durable())), u64::min);
        self.own.soon = self.own.soon.combine(limit, u64::min);
        self.own.advice.drops_older |= std::mem::take(&mut self.needs_older);
        self.refused_entry.take_if(|needed| *needed <= self.own.now.for_freeing);
        self.refused_snapshot.take_if(|offer| offer.index <= consensus.commit_index());
        let is_futile = |offer: RefusedSnapshot| {
            local.now < offer.retry_at && (usage.free < offer.needed || limit.for_freeing == 0)
        };

        let interval = if self.own.now.for_growth < AMPLE_BYTES { INTERVAL_US } else { AMPLE_INTERVAL_US };
        let is_outdated = has_ended || self.accepted_since(self.measured.accepted) > self.step_bytes();
        if self.measuring.is_none() && (is_outdated || local.now >= self.measure_at) {
            self.measuring = Some(Mark { accepted: self.accepted, backlog, snapshots: self.snapshots_ended });
            (self.measure_at, out.measure_disk) = (local.now.saturating_add(interval), true);
        }
        let report = DiskReport {
            now: self.reported(self.own.now),
            soon: self.reported(self.own.soon),
            last_index: consensus.last_index(),
            is_blocked: self.refused_entry.is_some()
                || self.refused_write.is_some()
                || self.refused_snapshot.is_some_and(is_futile),
        };
        let leader = leader.1;
        if leader != local.id && leader != 0 && (local.now >= self.report_at || self.is_news(&report, consensus)) {
            (self.report, self.report_at) = (Some(report), local.now.saturating_add(interval));
            if peers.listens_to(local, consensus, leader) {
                out.send(leader, PeerMessage::DiskReport(report));
            }
        }
        self.was_behind = self.is_behind();
        Some(self.members.update(local, consensus, peers, pipeline, report, self.own.reserve))
    }

    /// The bytes of entries after which a measurement or a report is too pessimistic.
    fn step_bytes(&self) -> u64 {
        (self.own.now.for_growth / 16).max(self.own.reserve.margin() / 4)
    }

    /// Whether the leader would misjudge this node by its last report.
    fn is_news(&self, report: &DiskReport, consensus: &Consensus) -> bool {
        let differ = |old: u64, new: u64| old.abs_diff(new) > old.min(new) / 4;
        self.report.is_none_or(|old| {
            old.is_blocked != report.is_blocked
                || differ(old.now.for_growth, report.now.for_growth)
                || differ(old.now.for_freeing, report.now.for_freeing)
                || differ(old.soon.for_growth, report.soon.for_growth)
                || estimate::bytes_after(consensus, old.last_index) > self.step_bytes()
        })
    }

    fn reported(&self, room: Room) -> Room {
        let margin = self.margin;
        room.combine(room, |bytes, _| if bytes < margin { 0 } else { bytes })
    }

    pub(crate) fn snapshot_advice(&self) -> SnapshotAdvice {
        self.own.advice.clone()
    }

    /// Returns how many entries of this append the node has room for.
    pub(crate) fn admit(&mut self, consensus: &Consensus, pipeline: &ApplyPipeline, append: &IncomingMessage) -> usize {
        let IncomingMessage { head, entries } = append;
        let continues_log = || head.index == 0 || consensus.term_at(head.index) == Some(head.log_term);
        if self.usage.is_none() || head.term < consensus.term() || !continues_log() {
            // Raft stores none of these entries.
            return entries.len();
        }
        let last_index = consensus.last_index();
        let is_new = |entry: &Entry| entry.index > last_index || consensus.term_at(entry.index) != Some(entry.term);
        let cost = |bytes| Room::for_entries(bytes, pipeline.is_durable()).for_freeing;
        for (count, entry) in entries.iter().enumerate().filter(|(_, entry)| is_new(entry)) {
            let bytes = log_bytes(entry);
            let fits =
                cost(self.accepted_since(self.accepted_at_update).saturating_add(bytes)) <= self.own.now.for_freeing;
            if !fits && (self.refused_write.is_some() || is_command(entry)) {
                (self.refused_entry, self.is_stale) = (Some(cost(bytes)), true);
                return count;
            }
            self.note_accepted(bytes);
        }
        entries.len()
    }

    /// Checks that an offered snapshot of `size` bytes fits, before any of it is sent.
    pub(crate) fn admit_snapshot(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
        index: u64,
        size: u64,
    ) -> Result<(), String> {
        let Some(usage) = self.usage.filter(|_| size > 0) else { return Ok(()) };
        let own_size = consensus.snapshot().map_or(0, |meta| meta.size);
        // A durable state machine copies the snapshot, after it has replaced the node's own.
        let copy = if pipeline.is_durable() { size.saturating_sub(own_size) } else { 0 };
        let needed = size.saturating_add(copy).saturating_add(self.own.reserve.below_commands());
        self.needs_older = needed > usage.free;
        // The other files are either parts of this snapshot, or will be deleted for it.
        let needed = needed.saturating_sub(usage.snapshots.saturating_sub(own_size));
        let is_stopped = local.config.store_disk_room.as_ref().is_some_and(|store| store.room.for_freeing == 0);
        let is_refused = needed > usage.free || is_stopped || self.refused_write.is_some();
        let offer = RefusedSnapshot { index, needed, retry_at: local.now.saturating_add(OFFER_INTERVAL_US) };
        (self.refused_snapshot, self.is_stale) = (is_refused.then_some(offer), true);
        self.error(local).filter(|_| is_refused).map_or(Ok(()), Err)
    }

    /// Whether a leader should delay commands that need this much room, because it is about to have it. `is_admitted`
    /// means that they are the rest of a command with fragments, which may use the reserve.
    pub(crate) fn must_wait(&mut self, local: &Local, needed: Room, is_admitted: bool) -> bool {
        let Some(DiskRoom { room, .. }) = &local.disk else { return false };
        let soon = self.members.soon();
        // The state machine may turn a small command into a large entry.
        let least = self.own.reserve.worth_freeing();
        let is_coming = |now: u64, soon: u64, needed: u64| now < needed.max(least.min(soon / 2)) && needed <= soon;
        let waits = is_coming(room.for_freeing, soon.for_freeing, needed.for_freeing)
            || (!is_admitted && is_coming(room.for_growth, soon.for_growth, needed.for_growth));
        self.waiting_since = waits.then(|| self.waiting_since.unwrap_or(local.now));
        let limit = micros(local.config.work_timeout().saturating_mul(MAX_WAIT_TIMEOUTS)).max(FREEING_US);
        self.waiting_since.is_some_and(|since| is_admitted || local.now.saturating_sub(since) < limit)
    }

    /// If another voter could accept commands that this leader cannot, returns the voters that are no better.
    pub(crate) fn unfit_successors(&self) -> Option<&[NodeId]> {
        self.members.unfit_successors()
    }

    pub(crate) fn status(&self) -> Option<DiskStatus> {
        self.usage.map(|_| DiskStatus { state: self.state(), room: self.reported(self.own.now).for_growth })
    }

    /// The log may grow into all of the room. The snapshots' limit includes the next one.
    pub(crate) fn shares(&self, local: &Local) -> Vec<ShareStatus> {
        let Some(usage) = self.usage else { return Vec::new() };
        let share = |name: &str, limit, used| ShareStatus {
            resource: Resource::Disk,
            name: name.into(),
            limit,
            used: Some(used),
            within: None,
        };
        let log = usage.log.saturating_add(self.own.now.for_growth).min(local.config.disk_quota.unwrap_or(u64::MAX));
        let next_snapshot = self.own.snapshot_bytes.saturating_sub(usage.unfinished_snapshots);
        let reserve = self.own.reserve.bytes();
        vec![
            share("log", log, usage.log),
            share("snapshots", usage.snapshots.saturating_add(next_snapshot), usage.snapshots),
            share("reserve", reserve, reserve.saturating_sub(usage.free)),
        ]
    }

    /// Says why this node is short or paused, and what to do about it.
    pub(crate) fn error(&self, local: &Local) -> Option<String> {
        let (state, free) = (self.state(), self.usage?.free);
        let effect = match state {
            DiskState::Ok | DiskState::Low => return None,
            DiskState::Short => "has no room for more data",
            DiskState::Paused => "is paused, and catches up automatically once there is room",
        };
        let is_limit = |store: &&DiskRoom| match self.reported(store.room) {
            Room { for_freeing: 0, .. } => true,
            Room { for_growth, .. } => for_growth == 0 && state == DiskState::Short,
        };
        if let Some(store) = local.config.store_disk_room.as_ref().filter(is_limit) {
            return Some(format!("it {effect}: {}", store.reason));
        }
        let path = local.config.log_dir.join(format!("node-{}", local.id));
        let (path, reserve) = (path.display(), self.own.reserve.bytes());
        let cause = match (&self.refused_write, self.refused_snapshot) {
            (Some(reason), _) => {
                format!("it cannot write its log, because its disk has no free space, inodes or quota ({reason})")
            }
            (None, Some(RefusedSnapshot { needed, .. })) => format!(
                "it cannot catch up: the disk of {path} has {free} bytes free, but the leader's snapshot needs {needed}"
            ),
            (None, None) => format!(
                "the disk of {path} is full ({free} bytes are free, disk_reserve is {reserve}, and the next snapshot needs {})",
                self.own.snapshot_bytes
            ),
        };
        Some(format!(
            "{cause}. The node {effect}; free space on this disk or enlarge it, but do not delete files in the node's directory"
        ))
    }

    pub(crate) fn transfer_error(&self, consensus: &Consensus) -> Option<String> {
        let (_, reason) = self.failed_transfer.as_ref().filter(|(index, _)| *index > consensus.commit_index())?;
        Some(format!("it cannot catch up: {reason}"))
    }

    /// The error for calls that need the newest state, if this node has fallen behind its leader.
    pub(crate) fn not_serving(&self, local: &Local, consensus: &Consensus) -> Option<Error> {
        let reason = (self.is_behind() && !consensus.is_leader()).then(|| self.error(local))??;
        let text = format!("node {} cannot serve requests, so use another member: {reason}", local.id);
        Some(Error::not_done(ErrorCode::DiskFull, text))
    }
}
