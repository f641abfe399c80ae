//! Disk writes in flight, and the messages and follow-up work that wait for each of them (S1–S4, from persist
//! before send to hung disk).

use std::collections::VecDeque;
use std::sync::Arc;

use raft::eraftpb::HardState;

use crate::actions::{Actions, Outbound};
use crate::clock::{Micros, micros};
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::types::entry::Entry;
use crate::types::log_state::{ClusterRecord, LogWrite, SnapshotMeta};
use crate::types::status::Event;

/// The work that waits for a write.
#[derive(Default)]
pub(crate) struct AfterWrite {
    /// The newest Ready that is durable once this write is.
    pub ready: Option<u64>,
    pub messages: Vec<Outbound>,
    /// The received snapshot with which this write replaces the log and the state.
    pub installed: Option<Arc<SnapshotMeta>>,
    /// Whether this write replaces log entries with a newer leader's.
    pub replaces_entries: bool,
}

/// A write in flight.
pub(crate) struct InFlight {
    number: u64,
    pub after: AfterWrite,
    issued: Micros,
    term: u64,
    /// The local snapshot that the log references after this write, and the index up to which it is
    /// compacted.
    pub named: Option<(Arc<SnapshotMeta>, u64)>,
}

#[derive(Default)]
pub(crate) struct PendingWrites {
    next: u64,
    in_flight: VecDeque<InFlight>,
    durable_term: u64,
    /// The hard state on disk once all writes have completed.
    saved: HardState,
    saved_cluster_index: u64,
    /// Bytes of the entries that the core has applied since the configuration was last stored.
    applied_bytes: u64,
    cluster_dirty: bool,
    /// Additions to the next write, if there are any.
    extra: Option<LogWrite>,
    extra_named: Option<(Arc<SnapshotMeta>, u64)>,
    hung: bool,
    /// How often the disk has reported writes as durable.
    syncs: u64,
    /// The last index of the newest write with entries.
    newest_index: u64,
}

/// The number of entries by which the stored configuration may lag behind the core. These entries are read
/// into memory at startup.
const CLUSTER_INDEX_LAG: u64 = 1024;
/// The bytes of entries by which the stored configuration may lag behind the core. A single entry may be larger.
const CLUSTER_INDEX_BYTES: u64 = 16 << 20;

impl PendingWrites {
    pub fn new(durable_term: u64, saved: HardState, saved_cluster_index: u64) -> Self {
        PendingWrites { durable_term, saved, saved_cluster_index, ..PendingWrites::default() }
    }

    pub fn durable_term(&self) -> u64 {
        self.durable_term
    }

    pub fn changes_vote(&self, hard_state: &HardState) -> bool {
        hard_state.term != self.saved.term || hard_state.vote != self.saved.vote
    }

    pub fn cluster_changed(&mut self) {
        self.cluster_dirty = true;
    }

    pub fn note_applied(&mut self, bytes: u64) {
        self.applied_bytes = self.applied_bytes.saturating_add(bytes);
    }

    /// Whether the next write has to store the configuration as of `core_applied`.
    fn stores_cluster(&self, core_applied: u64) -> bool {
        self.cluster_dirty
            || core_applied.saturating_sub(self.saved_cluster_index) >= CLUSTER_INDEX_LAG
            || self.applied_bytes >= CLUSTER_INDEX_BYTES
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Whether the disk may still have entries that the log in memory has replaced.
    pub fn is_replacing_entries(&self) -> bool {
        self.in_flight.iter().any(|write| write.after.replaces_entries || write.after.installed.is_some())
    }

    pub fn syncs(&self) -> u64 {
        self.syncs
    }

    /// Takes a pause of the whole process out of the age of the writes in flight.
    pub fn discount_pause(&mut self, pause: Micros) {
        self.in_flight.iter_mut().for_each(|write| write.issued = write.issued.saturating_add(pause));
    }

    pub fn hung(&self) -> bool {
        self.hung
    }

    /// Attaches a Ready that needs no write to the newest write in flight. If there is none, returns the
    /// messages.
    pub fn send_after_last_write(&mut self, ready: u64, after_write: Vec<Outbound>) -> Option<Vec<Outbound>> {
        match self.in_flight.back_mut() {
            Some(last) => {
                last.after.ready = Some(ready);
                last.after.messages.extend(after_write);
                None
            }
            None => Some(after_write),
        }
    }

    /// Returns the additions to the next write, and ensures that the write is issued soon.
    pub fn extra(&mut self) -> &mut LogWrite {
        self.extra.get_or_insert_with(LogWrite::default)
    }

    pub fn name_snapshot(&mut self, meta: Arc<SnapshotMeta>, compact_to: u64) {
        let extra = self.extra();
        extra.snapshot = Some(Arc::clone(&meta));
        extra.compact_to = Some(compact_to);
        self.extra_named = Some((meta, compact_to));
        self.cluster_dirty = true;
    }

    /// Drops entries that the recorded snapshot contains.
    pub fn compact(&mut self, compact_to: u64) {
        self.extra().compact_to = Some(compact_to);
    }

    pub(crate) fn write_ready(
        &mut self,
        local: &Local,
        out: &mut Actions,
        hard_state: HardState,
        entries: Option<Arc<Vec<Entry>>>,
        after: AfterWrite,
    ) {
        let mut write = self.extra.take().unwrap_or_default();
        write.entries = entries;
        if let Some(meta) = &after.installed {
            // The received snapshot replaces the log, so additions that concern the old log are obsolete.
            write.snapshot = Some(Arc::clone(meta));
            write.compact_to = None;
            write.reset = !known_bugs::on(Bug::InstallKeepsTheLog) || meta.index >= self.newest_index;
            self.extra_named = None;
        }
        self.issue(local, out, write, hard_state, after);
    }

    /// Issues a write that no Ready asks for, if there is something to write.
    pub(crate) fn write_extra(&mut self, local: &Local, consensus: &Consensus, out: &mut Actions) {
        if self.extra.is_some() || self.stores_cluster(local.core_applied) {
            let write = self.extra.take().unwrap_or_default();
            let hard_state = consensus.hard_state();
            self.issue(local, out, write, hard_state, AfterWrite::default());
        }
    }

    fn issue(
        &mut self,
        local: &Local,
        out: &mut Actions,
        mut write: LogWrite,
        hard_state: HardState,
        after: AfterWrite,
    ) {
        self.next = self.next.saturating_add(1);
        write.number = self.next;
        if self.saved != hard_state {
            write.hard_state = Some(hard_state.clone());
        }
        if self.stores_cluster(local.core_applied) || write.compact_to.is_some() || after.installed.is_some() {
            let (index, mut cluster) = match &after.installed {
                Some(meta) => (meta.index, meta.cluster.clone()),
                None => (local.core_applied, (*local.cluster).clone()),
            };
            cluster.time_us = local.time_us;
            write.cluster = Some(Arc::new(ClusterRecord { index, cluster }));
            // S13, members at their index: write the configuration together with a commit index at or above
            // its index.
            write.hard_state = (!known_bugs::on(Bug::StoresMembersAboveCommit)).then(|| hard_state.clone());
            self.saved_cluster_index = index;
            self.applied_bytes = 0;
            self.cluster_dirty = false;
        }
        if let Some(state) = write.hard_state.as_mut().filter(|_| known_bugs::on(Bug::ForgetsItsVote)) {
            state.vote = 0;
        }
        if let Some(last) = write.entries.as_ref().and_then(|e| e.last()) {
            self.newest_index = last.index;
        }
        self.in_flight.push_back(InFlight {
            number: write.number,
            after,
            issued: local.now,
            term: hard_state.term,
            named: self.extra_named.take(),
        });
        self.saved = hard_state;
        out.writes.push(write);
    }

    /// Takes the oldest write in flight, if it is among the writes up to `number`, which are now durable.
    pub(crate) fn take_written(&mut self, number: u64) -> Option<InFlight> {
        self.in_flight.front().filter(|write| write.number <= number)?;
        self.in_flight.pop_front().inspect(|write| self.durable_term = self.durable_term.max(write.term))
    }

    /// Records that the disk has completed a write, and so is not hung.
    pub(crate) fn disk_responded(&mut self, out: &mut Actions) {
        self.syncs = self.syncs.saturating_add(1);
        if std::mem::take(&mut self.hung) {
            out.events.push(Event::DiskRecovered);
        }
    }

    /// Detects a hung disk. A leader with a hung disk steps down, and does not campaign until a write
    /// completes (S4, hung disk).
    pub(crate) fn watch_disk(&mut self, local: &Local, out: &mut Actions) {
        let limit = micros(local.config.hung_write_after());
        let Some(oldest) = self.in_flight.front() else { return };
        let age = local.now.saturating_sub(oldest.issued);
        if age > limit && !self.hung {
            self.hung = true;
            out.events.push(Event::DiskHung { millis: age / 1000 });
        }
    }

    /// Whether a hung disk forces this node to step down in favour of a node whose disk may work (S4, hung
    /// disk). A sole voter has no successor, so it remains the leader and its requests wait instead of
    /// failing with an unknown outcome. It does step down if the hung write is that of its own election: no
    /// other node knows its term yet, and its messages would be blocked behind the write.
    pub(crate) fn must_step_down_for_disk(&self, consensus: &Consensus) -> bool {
        let alone = consensus.is_sole_voter() && self.durable_term == consensus.term();
        self.hung && !alone && !known_bugs::on(Bug::LeadsWithHungDisk)
    }
}

#[cfg(test)]
mod tests {
    use crate::test_cores::lone_leader;

    /// Applies this many commands of this size, and returns the maximum lag of the stored configuration
    /// behind the core.
    fn furthest(commands: u64, bytes: usize) -> u64 {
        let mut core = lone_leader();
        // The state machine never answers, so the commands would wait.
        core.prepare.admission.exempt(1, u64::MAX);
        let (mut stored, mut furthest) = (core.positions().core_applied, 0);
        let command = bytes::Bytes::from(vec![0; bytes]);
        for token in 1..=commands {
            core.propose(vec![(token, command.clone())], None);
            loop {
                let writes = core.poll().writes;
                let Some(last) = writes.last().map(|write| write.number) else { break };
                core.written(last);
                let records = writes.iter().filter_map(|write| write.cluster.as_ref());
                stored = records.map(|record| record.index).max().unwrap_or(stored);
            }
            furthest = furthest.max(core.positions().core_applied - stored);
        }
        furthest
    }

    #[test]
    fn what_a_start_reads_into_memory_is_bounded_by_its_number_and_by_its_bytes() {
        assert!((500..=1024).contains(&furthest(3000, 1)), "many small ones");
        assert!((1..=8).contains(&furthest(40, 8 << 20)), "few large ones");
    }
}
