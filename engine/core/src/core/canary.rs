//! Holds back an outvoted node (S25, state digests) or a canary, and drives the canary's healing (S48, canary).

use super::Core;
use crate::canary::{donors, explain};
use crate::repair::{finished_repair, pending_repair, send_notice};
use crate::requests::INTERNAL_TOKEN;
use crate::requests::operation::Operation;
use crate::types::cluster::NodeId;
use crate::types::entry_kind::AdminCommand;
use crate::types::releases::ReleaseRecord;
use crate::types::verification::RepairNotice;

impl Core {
    pub fn has_invalid_state(&self) -> bool {
        self.local.has_invalid_state()
    }

    /// Whether this node is held back because its state is invalid or outvoted.
    pub fn withholds_state(&self) -> bool {
        self.local.withholds_state()
    }

    /// Called on every tick, and after each check report and restore.
    pub(super) fn review_canary(&mut self) {
        let record = self.canary.review(&self.local, &self.consensus, &self.peers, &self.pipeline);
        self.set_releases(record);
    }

    /// Records that the leader's snapshot at this index replaces the state, so that no earlier difference outvotes it.
    pub(super) fn note_received_state(&mut self, index: u64) {
        self.canary.received_index = None;
        if self.local.config.digest_version != 0 {
            self.local.identity.releases.received_index = index;
            self.writes.extra().identity = Some(self.local.identity.clone());
        }
    }

    /// Stores the directory's record. As that says, this node is then held back or serves again.
    pub(super) fn set_releases(&mut self, record: ReleaseRecord) {
        let (was_invalid, was_withheld) = (self.local.has_invalid_state(), self.local.withholds_state());
        if self.local.identity.releases != record {
            self.local.identity.releases = record;
            self.writes.extra().identity = Some(self.local.identity.clone());
        }

        let Core { local, consensus, peers, pipeline, snapshots, program, repairs, disk, requests, out, .. } = self;
        if !was_withheld && !local.withholds_state() {
            return;
        }
        let obstacle = disk
            .error(local)
            .or_else(|| repairs.error(local, consensus, peers, pipeline))
            .or_else(|| snapshots.catch_up.error(local.core_applied))
            .or_else(|| disk.transfer_error(consensus));
        let has_become_invalid = !was_invalid && local.has_invalid_state();
        if has_become_invalid {
            // An outvoted node may turn out to be a canary, which has other ways out. Its event is then repeated.
            program.set_invalid_state(local, pipeline, requests, out, None);
        }
        program.set_invalid_state(local, pipeline, requests, out, explain(local, peers, obstacle));

        if !was_withheld {
            snapshots.cancel_sends(out);
        }
        if let Some(error) = program.held_back(local).filter(|_| has_become_invalid) {
            snapshots.cancel_requests(requests, &error);
        }
        if was_invalid && !local.has_invalid_state() {
            snapshots.catch_up.forget_offer();
        }
        self.are_reports_due = true;
    }

    /// Saves a healing node's backup, and then asks a donor for its snapshot. Called on every tick.
    pub(super) fn tick_healing(&mut self) {
        let Core { local, consensus, peers, pipeline, snapshots, canary, requests, out, .. } = self;
        let Some(wants_index) = canary.wanted_index(local, consensus, pipeline) else { return };
        // A snapshot pauses the node that takes it, so a follower is the better donor.
        let rank = |id: &NodeId| (!peers.report(*id).is_some_and(|it| it.can_serve), *id == consensus.leader_id());
        let Some(donor) = donors(local, peers).into_iter().min_by_key(rank) else { return };
        if !snapshots.is_idle() || !snapshots.catch_up.admits(donor, u64::MAX, pipeline.snapshot_index()) {
            return;
        }

        if wants_index <= local.core_applied {
            let finished = finished_repair(consensus, pipeline);
            let notice = RepairNotice { finished, wants_index, ..RepairNotice::default() };
            send_notice(local, consensus, peers, out, donor, notice);
        } else if local.now >= canary.next_entry_at && wants_index > consensus.last_index() {
            // An idle cluster would never reach that index.
            canary.next_entry_at = local.now.saturating_add(local.grace());
            requests.accept(local, INTERNAL_TOKEN, Operation::Admin(AdminCommand::Verify), Some(local.grace()));
        }
    }

    /// The lowest index of a snapshot from this member that would heal this node now.
    pub(super) fn healing_index_from(&self, from: NodeId) -> Option<u64> {
        let index = self.canary.wanted_index(&self.local, &self.consensus, &self.pipeline)?;
        let is_ready = self.snapshots.is_idle() && self.snapshots.catch_up.has_saved(self.pipeline.snapshot_index());
        (is_ready && donors(&self.local, &self.peers).contains(&from)).then_some(index)
    }

    /// Sends a healing member a snapshot at or above this index, or takes one for its next request.
    pub(super) fn donate_snapshot(&mut self, to: NodeId, index: u64) {
        let Core { local, consensus, pipeline, snapshots, out, .. } = self;
        if local.withholds_state() || pipeline.suspect.is_some() || pending_repair(local, consensus).is_some() {
            return;
        }
        if consensus.snapshot_index() >= index {
            snapshots.send_repair_snapshot(local, consensus, out, to);
        } else if !snapshots.is_storing() && pipeline.snapshot_index() >= index {
            snapshots.schedule();
        }
    }
}
