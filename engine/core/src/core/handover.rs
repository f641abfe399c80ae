//! Passes this node's facts to the ranking, and carries out its decision (S42, choice of leader).

use std::time::Duration;

use super::Core;
use crate::clock::micros;
use crate::compatibility::needs_switch;
use crate::machine_versions::held_back_voters;
use crate::ranking::{OwnFacts, SLOW_DELAY_MS, hung_program};
use crate::types::cluster::NodeId;
use crate::types::disk::DiskState;
use crate::types::handover::Reason;

impl Core {
    /// Reports by how much the next tick is overdue. Call it before the turn's other inputs: the process may have been
    /// paused, which must not count against its disk or its application.
    pub fn note_late_tick(&mut self, late: Duration) {
        self.writes.discount_pause(micros(late));
        self.transfers.ranking.delays.note_late_tick(micros(late));
    }

    /// Reports for how long work has been waiting for the application to accept it. Call it before each tick.
    pub fn note_application_wait(&mut self, wait: Duration) {
        let hung_after = hung_program(&self.local);
        // Nothing excuses a call whose round was discarded.
        let overrun = (self.calls.running())
            .map(|(call, duration)| self.prepare.overrun(self.local.now, call, hung_after).unwrap_or(duration));
        // Later commands wait in the prepare step, so a call that never ends may be the only work of the application.
        let wait = micros(wait).max(overrun.unwrap_or(0));
        self.transfers.ranking.delays.note_application_wait(&self.local, wait, overrun == Some(0));
    }

    /// Returns that wait, without pauses of the whole process.
    pub fn application_wait(&self) -> Duration {
        Duration::from_micros(self.transfers.ranking.delays.application_wait())
    }

    /// Whether that wait must be measured even without work. The leader may soon compare it with its own, or clients
    /// need to hear that a follower has blocked after taking their queries.
    pub fn needs_application_probe(&self) -> bool {
        let leader = self.peers.report(self.consensus.leader_id());
        let is_leader_slow = leader.is_some_and(|report| report.application_peak_ms > SLOW_DELAY_MS);
        is_leader_slow || (!self.is_leader() && self.queries.is_any_running())
    }

    /// Reports that a part of a large message has arrived from `peer` since the last tick.
    pub fn note_partial_message(&mut self, peer: NodeId) {
        self.transfers.ranking.traffic.arriving.insert(peer);
    }

    /// Updates the backoff before a leader stops. The reports cannot wait for a tick, which may never come.
    pub(super) fn note_planned_stop(&mut self) {
        let levels = self.transfers.ranking.backoff.levels();
        if self.is_leader() {
            self.transfers.ranking.leader_is_stopping(&self.local, &self.peers);
        }
        if self.transfers.ranking.backoff.levels() != levels {
            self.send_reports();
        }
    }

    pub(super) fn time_disk_and_commands(&mut self) {
        let delays = &mut self.transfers.ranking.delays;
        delays.syncs.update(self.local.now, self.writes.syncs(), u64::from(!self.writes.is_idle()));

        delays.has_other_work |= self.prepare.is_running_command() || self.queries.is_any_running();
        let applied = self.pipeline.applied();
        let pending = if self.pipeline.is_idle() { 0 } else { self.pipeline.queued().saturating_sub(applied) };
        delays.commands.update(self.local.now, applied, pending);
    }

    pub(super) fn tick_ranking(&mut self) {
        let own = self.own_facts();
        let is_busy = !self.writes.is_idle() || !self.pipeline.is_idle() || self.snapshots.is_storing();
        let Core { local, consensus, peers, transfers, forwards, writes, .. } = self;

        let ranking = &mut transfers.ranking;
        if let Some(number) = forwards.newest_unanswered(consensus.term()) {
            ranking.traffic.sent_forward = number;
        }
        ranking.backoff.adopt_if_newer(local.now, local.identity.backoff);
        ranking.traffic.tick(local, consensus, peers, is_busy);
        ranking.tick(local, consensus, peers, &own);
        let decision = ranking.decide(local, consensus, peers, &own);

        if local.identity.backoff != ranking.backoff.levels() {
            local.identity.backoff = ranking.backoff.levels();
            writes.extra().identity = Some(local.identity.clone());
        }
        if let Some(handover) = decision {
            if !handover.reason.is_optional() {
                self.reject_slow_call();
            }
            self.transfers.hand_over(&self.local, &mut self.consensus, &self.peers, handover);
            self.out.handover = Some(handover);
        }
    }

    fn own_facts(&self) -> OwnFacts {
        OwnFacts {
            applied_index: self.applied(),
            queued_index: self.pipeline.queued(),
            is_busy_with_snapshot: self.local.config.machine_paused
                || !self.snapshots.is_idle()
                || self.pipeline.restoring(),
            is_disk_hung: self.writes.must_step_down_for_disk(&self.consensus),
            obstacles: self.obstacles(),
            is_draining: self.transfers.is_draining(),
            may_transfer: self.transfers.may_transfer_unasked(&self.local, &self.consensus),
        }
    }

    fn obstacles(&self) -> Vec<(Reason, Vec<NodeId>)> {
        let Core { local, consensus, peers, pipeline, .. } = self;
        let mut obstacles = Vec::new();

        // The running command's temporary files may be what makes the leader short, and would do so on the next one too.
        let is_working = self.prepare.is_running_command() && self.disk.state() != DiskState::Paused;
        if let Some(unfit) = self.disk.unfit_successors().filter(|_| !is_working) {
            // A voter that is held back would hand leadership back.
            obstacles.push((Reason::ShortDisk, [unfit, &held_back_voters(local, peers)].concat()));
        }
        if local.withholds_state() {
            obstacles.push((Reason::InvalidState, held_back_voters(local, peers)));
        }
        if self.program.lacks_version() || needs_switch(local) {
            obstacles.push((Reason::MissingVersion, held_back_voters(local, peers)));
        }
        // A leader that cannot save its backup applies nothing, so its clients would wait for ever.
        if local.cluster.repair.is_some() && self.repairs.failure.is_some() {
            let voters = local.cluster.voters.iter().copied();
            let unfinished = voters.filter(|id| !self.repairs.has_finished(local, consensus, pipeline, *id));
            obstacles.push((Reason::FailedRepair, unfinished.collect()));
        }
        obstacles
    }
}
