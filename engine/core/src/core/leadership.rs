//! When this node may campaign, and what happens when the leader changes.

use super::Core;
use super::status::role;
use crate::requests::leader_transfer::BeforeClose;
use crate::snapshot::index_jump::pending_jump;
use crate::types::cluster::NodeId;
use crate::types::disk::DiskState;
use crate::types::status::Event;

impl Core {
    /// Whether raft's clock, and so the election timer, is running. It always runs on a leader and never on a
    /// removed or sealed node. Any other node first waits for six things:
    /// - the others' campaigns, if it has stepped down for lack of progress (S42, choice of leader);
    /// - a responsive disk (S4, hung disk);
    /// - a majority of initial members with fresh directories (S11, cluster bootstrap);
    /// - its entire log to be durable, because a voter that wins immediately must not lead with entries that
    ///   a crash could lose;
    /// - a newer copy of its directory, where there may be one (S21, older copies);
    /// - the index jump of a recovered cluster (S23, rebuilt clusters).
    pub(crate) fn may_tick(&self) -> bool {
        if self.consensus.is_leader() {
            return true;
        }
        self.local.removed.is_none()
            && !self.is_sealed()
            && !self.transfers.ranking.delays_campaign(&self.local)
            && !self.writes.hung()
            && self.consensus.is_log_durable()
            && self.peers.may_take_part(&self.local, &self.consensus)
            && pending_jump(&self.local, &self.consensus).is_none()
            && self.older_copies.may_lead_copies(
                &self.local,
                &self.peers,
                (self.consensus.last_term(), self.consensus.last_index()),
            )
    }

    /// Whether this node may campaign ahead of its election timeout (S31, fast failover).
    pub(super) fn may_campaign(&self) -> bool {
        self.local.failed.is_none()
            && self.consensus.is_promotable()
            && !self.disk.is_behind()
            && self.may_tick()
            && self.writes.durable_term() == self.consensus.term()
    }

    /// Whether this node campaigns when it is told to take over. The reasons are the same as in [`Self::may_tick`].
    pub(super) fn may_take_over(&self) -> bool {
        self.consensus.is_log_durable()
            && !self.writes.hung()
            && !self.is_stopping()
            && pending_jump(&self.local, &self.consensus).is_none()
    }

    /// Whether this node lets the others campaign first, because it could not serve requests soon (S42, choice of leader).
    pub(super) fn campaigns_last(&self) -> bool {
        self.program.is_held_back()
            || self.disk.state() >= DiskState::Short
            || self.is_stopping()
            || self.transfers.ranking.campaigns_last(&self.local, self.applied())
    }

    pub(super) fn note_role(&mut self) {
        self.follow_leadership();
        let role = role(&self.local, &self.consensus, &self.peers);
        let leader = (self.consensus.term(), self.consensus.leader_id());
        if leader != self.last_leader {
            let lost = self.last_leader;
            self.last_leader = leader;
            self.local.has_had_leader |= self.consensus.leader_id() != 0;
            self.requests.leader_changed(&self.local, &self.consensus, lost);
            self.transfers.settle(&self.local, &mut self.consensus, &self.peers, &mut self.requests);
            self.transfers.ranking.leader_changed(&self.consensus);
            self.are_reports_due = true;
            self.reads.restart(&self.requests);
            if lost.1 != leader.1 || leader.1 != 0 {
                self.out
                    .events
                    .push(Event::LeaderChanged { term: leader.0, leader_id: (leader.1 != 0).then_some(leader.1) });
            }
        }
        if role != self.last_role {
            self.last_role = role;
            self.out.events.push(Event::RoleChanged { term: leader.0, role });
        }
    }

    /// Reports that all streams to and from `peer` have closed, and that its address refused a new connection.
    pub fn connection_refused(&mut self, peer: NodeId) {
        if self.local.failed.is_some() || peer == self.local.id {
            return;
        }
        // Without `check_quorum` the other voters have no lease, so they would follow a single mistaken node.
        if peer == self.consensus.leader_id() && self.local.config.check_quorum {
            self.note_role();
            let campaigns_last = self.campaigns_last();
            self.failover.drop_lease(&self.local, &mut self.consensus, &self.peers, campaigns_last);
        }
        self.note_role();
        self.requests.expect_no_reply_from(peer);
        self.member_ended(peer, None);
    }

    /// Gives up leadership before this node closes, so that the others need not wait for an election timeout. While
    /// `may_drain` is set, the open transaction finishes first. Call it at least on every tick.
    pub fn transfer_before_close(&mut self, may_drain: bool) -> BeforeClose {
        self.note_planned_stop();
        if !may_drain {
            self.reject_slow_call();
        }
        let is_busy = may_drain && self.prepare.is_busy(&self.pipeline);
        self.transfers.before_close(&self.local, &mut self.consensus, &self.peers, is_busy)
    }
}
