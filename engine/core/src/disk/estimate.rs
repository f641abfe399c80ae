//! Turns a measurement into this node's room, and decides what the node should free.

use crate::apply::pipeline::ApplyPipeline;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::types::disk::{DiskUsage, Reserve, Room};

/// A state must shrink by a quarter, and by at least this much, before a member that waits is worth a new snapshot.
const MIN_SHRINK_BYTES: u64 = 1 << 20;

/// The state of this node's own snapshots.
#[derive(Clone, Copy)]
pub(crate) struct SnapshotWork {
    pub is_running: bool,
    /// Whether the node takes automatic snapshots. If not, it keeps no room for one.
    pub is_automatic: bool,
    /// Whether an automatic snapshot could begin, once the backoff after a failed one has ended.
    pub may_begin: bool,
    pub is_backing_off: bool,
    pub has_failed: bool,
    /// The bytes of log that the next snapshot replaces.
    pub log_bytes: u64,
}

/// What the disk space means for snapshots and compaction.
#[derive(Clone, Default)]
pub(crate) struct SnapshotAdvice {
    /// Whether to take a snapshot now, while it still fits.
    pub is_due: bool,
    /// Whether automatic snapshots must wait, because a command with fragments needs the space.
    pub is_postponed: bool,
    /// Why no snapshot or backup may begin.
    pub no_room: Option<String>,
    /// Whether that has lasted long enough to fail requests. A large command gives its space back a moment later.
    pub is_lasting: bool,
    /// The most bytes of log to keep before the snapshot.
    pub trailing_bytes: Option<u64>,
    pub drops_trailing: bool,
    /// Whether to give up the older snapshot that is kept as a fallback.
    pub drops_older: bool,
}

/// The bytes of accepted entries that have yet to take their space.
#[derive(Clone, Copy, Default)]
pub(super) struct Backlog {
    unwritten: u64,
    unapplied: u64,
}

pub(super) fn bytes_after(consensus: &Consensus, index: u64) -> u64 {
    let log = consensus.log();
    if index < log.last() { log.bytes_after(index) } else { 0 }
}

impl Backlog {
    pub fn of(consensus: &Consensus, pipeline: &ApplyPipeline) -> Self {
        Backlog {
            unwritten: bytes_after(consensus, consensus.persisted_index()),
            unapplied: bytes_after(consensus, pipeline.applied()),
        }
    }

    pub fn plus(self, bytes: u64) -> Self {
        Backlog { unwritten: self.unwritten.saturating_add(bytes), unapplied: self.unapplied.saturating_add(bytes) }
    }

    pub fn room(self, is_durable: bool) -> Room {
        let in_log = Room { for_growth: self.unapplied, for_freeing: self.unapplied };
        let unwritten = Room { for_growth: self.unwritten, for_freeing: self.unwritten };
        Room::for_entries(self.unapplied, is_durable).less(in_log).combine(unwritten, u64::saturating_add)
    }
}

#[derive(Default)]
pub(super) struct Estimate {
    pub reserve: Reserve,
    pub now: Room,
    /// The room once the backlog has been measured, and everything that is being freed is free.
    pub soon: Room,
    pub snapshot_bytes: u64,
    pub is_low: bool,
    pub is_freeing: bool,
    pub advice: SnapshotAdvice,
}

/// How much larger than its reported size a state in memory was in the last snapshot. The kit's history of changes, for
/// example, is outside that size.
#[derive(Clone, Copy, Default)]
pub(super) struct Excess {
    bytes: u64,
    snapshot_index: u64,
    /// The reported size when the snapshot in progress began.
    size_at_begin: Option<u64>,
    /// The larger of the reported sizes when the last snapshot began and ended. The first may lag behind the state.
    size_at_snapshot: u64,
    /// Whether `bytes` is from a restored snapshot. Later commands may have changed the size before it was compared.
    is_rough: bool,
}

impl Excess {
    pub fn observe(&mut self, consensus: &Consensus, pipeline: &ApplyPipeline, is_snapshotting: bool) {
        let Some(size) = pipeline.state_size else { return };
        if is_snapshotting {
            self.size_at_begin.get_or_insert(size);
            return;
        }
        let own = self.size_at_begin.take();
        let is_new = |index| index != self.snapshot_index && index <= pipeline.applied_index() && !pipeline.restoring();
        if let Some(meta) = consensus.snapshot().filter(|meta| is_new(meta.index)) {
            self.size_at_snapshot = size.max(own.unwrap_or(0));
            self.bytes = if pipeline.is_durable() { 0 } else { meta.state_size().saturating_sub(own.unwrap_or(size)) };
            (self.snapshot_index, self.is_rough) = (meta.index, own.is_none() && self.bytes > 0);
        }
    }

    /// Whether a new snapshot may be much smaller than the last one.
    pub fn may_have_shrunk(&self, pipeline: &ApplyPipeline) -> bool {
        let lost = pipeline.state_size.map_or(0, |size| self.size_at_snapshot.saturating_sub(size));
        self.is_rough || lost >= (self.size_at_snapshot / 4).max(MIN_SHRINK_BYTES)
    }
}

/// Returns the expected size of the next snapshot, and the least size that it may plausibly have. The commands since the
/// last one may have replaced data instead of adding it, which only an attempt can tell.
fn next_snapshot(
    local: &Local,
    consensus: &Consensus,
    pipeline: &ApplyPipeline,
    work: SnapshotWork,
    excess: Excess,
) -> (u64, u64) {
    let (last, sessions) = consensus.snapshot().map_or((0, 0), |meta| (meta.size, meta.sessions));
    let with_log = last.saturating_add(work.log_bytes);
    let reported =
        pipeline.state_size.map(|size| size.saturating_add(local.config.snapshot_overhead).saturating_add(sessions));
    let (expected, least) = match reported {
        None => (with_log, last),
        Some(size) if pipeline.is_durable() => (size, size),
        // A state in memory can also be much larger than its snapshot.
        Some(size) => {
            let least = size.saturating_add(excess.bytes).min(with_log);
            (least.saturating_add(work.log_bytes), least)
        }
    };
    (expected, if work.has_failed { expected } else { least })
}

impl Estimate {
    /// `has_ended` means that a snapshot has ended since the measurement, and `is_awaited` that a member has no room for
    /// the last one.
    pub fn new(
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
        usage: &DiskUsage,
        unmeasured: Backlog,
        work: SnapshotWork,
        (has_ended, is_awaited, excess): (bool, bool, Excess),
    ) -> Self {
        let reserve = Reserve::new(local.config.disk_reserve, usage.size);
        let (log, snapshot_index) = (consensus.log(), consensus.snapshot_index());
        let after_snapshot = bytes_after(consensus, snapshot_index);
        let trailing = bytes_after(consensus, log.first().saturating_sub(1)).saturating_sub(after_snapshot);
        let work = SnapshotWork { log_bytes: work.log_bytes.min(after_snapshot), ..work };
        let (snapshot_bytes, least_bytes) = next_snapshot(local, consensus, pipeline, work, excess);
        let kept = if work.is_automatic { snapshot_bytes } else { 0 };
        let room = |free: u64, for_snapshot: u64| Room {
            for_growth: free.saturating_sub(reserve.bytes()).saturating_sub(for_snapshot),
            for_freeing: free.saturating_sub(reserve.below_commands()),
        };

        let is_writing = work.is_running || has_ended;
        let unwritten = snapshot_bytes.saturating_sub(usage.unfinished_snapshots);
        let now = match is_writing {
            true => room(usage.free.saturating_sub(unwritten), 0),
            false => room(usage.free, kept),
        };
        // A snapshot can be larger than the files that it replaces, and the one after it must still fit.
        let mut afterwards = Room::UNLIMITED;
        if !pipeline.is_durable() {
            let free = usage.free.saturating_add(usage.snapshots).saturating_add(work.log_bytes);
            afterwards.for_growth = room(free.saturating_sub(kept), kept).for_growth;
        }
        let mut now = now.combine(afterwards, u64::min).less(unmeasured.room(pipeline.is_durable()));

        // A durable state machine may need to rewrite all of its state, as SQL's VACUUM does.
        let rewrite = if pipeline.is_durable() { snapshot_bytes } else { 0 };
        let is_low = now.for_growth < reserve.bytes().max(rewrite);
        let trailing_bytes = if is_low { reserve.margin() } else { now.for_growth / 8 };
        let drops_trailing = trailing > trailing_bytes;
        let drops_older = usage.older_snapshots > 0 && (is_low || now.for_growth < usage.older_snapshots);
        let dropped = [(drops_trailing, trailing), (drops_older, usage.older_snapshots)];
        let dropped = dropped.iter().filter(|(drops, _)| *drops).map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
        let free = usage.free.saturating_add(dropped);

        let fits = least_bytes.saturating_add(reserve.below_snapshots()) <= free.saturating_sub(unmeasured.unwritten);
        let is_postponed = is_low && pipeline.staged_bytes() > 0;
        // Beginning at a third of the room leaves the rest for the commands that arrive during the snapshot.
        let fills_room = work.log_bytes >= (now.for_growth / 2).max(reserve.worth_freeing());
        let prevents_rewrite = work.log_bytes >= reserve.below_commands().max(1)
            && (now.for_growth..=now.for_growth.saturating_add(work.log_bytes)).contains(&rewrite);
        let is_in_doubt = is_low && excess.is_rough;
        let is_useful =
            fills_room || prevents_rewrite || is_in_doubt || (is_awaited && excess.may_have_shrunk(pipeline));
        let is_needed = work.may_begin && !is_writing && !is_postponed && fits && is_useful;
        let is_due = is_needed && !work.is_backing_off;
        if is_needed && work.is_backing_off {
            // Only that snapshot can free the log, so no entry may take its space. Any entry may also enlarge it.
            let spare = room(usage.free.saturating_sub(least_bytes), 0).for_freeing;
            now.for_freeing = spare.saturating_sub(unmeasured.room(pipeline.is_durable()).for_growth) / 2;
        }

        let replaced = consensus.snapshot().map_or(0, |meta| meta.size).saturating_add(work.log_bytes);
        let soon = if is_writing || is_due {
            let free = free.saturating_add(replaced).saturating_sub(if is_due { least_bytes } else { unwritten });
            room(free, kept.min(least_bytes))
        } else if dropped > 0 {
            room(free, kept)
        } else {
            room(free, kept).combine(afterwards, u64::min)
        };
        let soon = soon.combine(now, u64::max);
        let advice = SnapshotAdvice {
            is_due,
            is_postponed,
            is_lasting: false,
            no_room: (!fits).then(|| {
                format!(
                    "node {} has {} bytes of free disk space, but its snapshot needs about {snapshot_bytes}, and {} must \
                     stay free; use another member, or free space on that disk",
                    local.id,
                    usage.free,
                    reserve.below_snapshots()
                )
            }),
            trailing_bytes: Some(trailing_bytes),
            drops_trailing,
            drops_older,
        };
        let is_freeing = is_writing || is_due || dropped > 0;
        Estimate { reserve, now, soon, snapshot_bytes, is_low, is_freeing, advice }
    }
}
