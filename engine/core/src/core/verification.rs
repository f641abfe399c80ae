//! Drives the comparison of states (S25, state digests), and the repair of a difference (S26, repair).

use super::Core;
use crate::canary::awaiting_comparison;
use crate::repair::{finished_repair, send_notice};
use crate::types::cluster::NodeId;
use crate::types::verification::{RepairNotice, SliceDigest};
use crate::verification::compare::printable;
use crate::verification::members_without_digests;
use crate::verification::pass::available_start;

impl Core {
    pub(super) fn request_digest(&mut self) {
        if let Some(index) = self.checks.request_digest(&mut self.pipeline, &mut self.out, self.program.is_held_back())
        {
            self.slice_hashed(index, SliceDigest { abstains: true, ..SliceDigest::default() });
        }
    }

    /// Passes this node's digest of the slice at `index` to the leader.
    pub(super) fn slice_hashed(&mut self, index: u64, digest: SliceDigest) {
        let failure = digest.failure.as_deref().map(printable).or_else(|| digest.exceeded_limit());
        let cost_us = digest.cost_us;
        let digest = SliceDigest { index, cost_us, ..failure.map_or(digest, SliceDigest::failed) };
        let leader = self.consensus.leader_id();
        if self.consensus.is_leader() {
            self.collect_digest(self.local.id, digest);
        } else if leader != 0 && self.peers.listens_to(&self.local, &self.consensus, leader) {
            self.checks.send_digest(&mut self.out, leader, &digest);
        }
    }

    /// Handles a peer's encoded [`SliceDigest`].
    pub fn receive_slice_digest(&mut self, from: NodeId, bytes: &[u8]) {
        if self.hears(from)
            && let Some(digest) = SliceDigest::from_peer(bytes)
        {
            self.collect_digest(from, digest);
        }
    }

    /// Records a member's digest of the awaited slice.
    fn collect_digest(&mut self, from: NodeId, digest: SliceDigest) {
        if self.checks.record_digest(&self.local, from, digest) {
            self.drive_checks();
        }
    }

    /// Takes the next step of the comparison. Called on every tick, and for every digest.
    pub(super) fn drive_checks(&mut self) {
        let is_ready = self.consensus.is_established_leader()
            && !self.local.cluster.incarnation.is_empty()
            && !self.program.is_held_back()
            && self.repairs.has_finished(&self.local, &self.consensus, &self.pipeline, self.local.id)
            && members_without_digests(&self.local, &self.peers).is_empty();
        let mut entries = self.own_entries();
        let availability =
            |id| available_start(&self.local, &self.consensus, &self.peers, &self.pipeline, &self.repairs, id);
        self.checks.set_canaries(&self.local, &awaiting_comparison(&self.local, &self.peers), &availability);
        self.checks.advance_pass(&self.local, &self.consensus, is_ready, &availability, &mut entries);
        self.append_own(entries);
    }

    /// Advances the latest repair. Called on every tick, so a lost message costs one tick.
    pub(super) fn tick_repair(&mut self) {
        let Some(repair) = self.local.cluster.repair.filter(|_| self.local.removed.is_none()) else { return };
        if self.repairs.report_finished(&self.local, &self.consensus, &self.pipeline, &mut self.out, repair)
            && self.pipeline.suspect.is_some_and(|index| index < repair.index)
        {
            self.clear_suspect();
        }
        let donor =
            self.repairs.donor(&self.local, &self.consensus, &self.peers, &self.pipeline, repair).filter(|_| {
                self.snapshots.awaits_repair_snapshot(&self.local, &self.consensus, &self.pipeline, &self.repairs)
            });
        self.repairs.ask_members(&self.local, &self.consensus, &self.peers, &self.pipeline, &mut self.out, donor);
    }

    pub fn receive_repair_notice(&mut self, from: NodeId, notice: RepairNotice) {
        if !self.hears(from) || self.local.cluster.member(from).is_none() {
            return;
        }
        self.repairs.note_finished(from, notice.finished);
        let finished = finished_repair(&self.consensus, &self.pipeline);
        if notice.asks {
            let answer = RepairNotice { finished, ..RepairNotice::default() };
            send_notice(&self.local, &self.consensus, &self.peers, &mut self.out, from, answer);
        }
        if notice.wants_index != 0 {
            self.donate_snapshot(from, notice.wants_index);
        }
        if notice.wants != 0 && notice.wants == finished {
            self.snapshots.send_repair_snapshot(&self.local, &self.consensus, &mut self.out, from);
        }
    }
}
