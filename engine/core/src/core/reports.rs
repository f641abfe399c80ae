//! Builds this node's [`MemberReport`] from the state of the features, and receives the other members' reports.

use super::Core;
use crate::canary::release_report;
use crate::compatibility::needs_switch;
use crate::graceful_stop::{GracefulStop, releases_members};
use crate::repair::pending_repair;
use crate::types::cluster::NodeId;
use crate::types::disk::DiskState;
use crate::types::member_report::{MemberReport, TrafficReport};
use crate::types::prepare::SlowCallState;

impl Core {
    pub fn receive_report(&mut self, from: NodeId, report: MemberReport) {
        if self.local.failed.is_none() && self.peers.listens_to(&self.local, &self.consensus, from) {
            self.snapshots.archive_position.advance_to(report.archive_position);
            self.transfers.ranking.backoff.adopt_if_newer(self.local.now, report.backoff.unwrap_or_default());
            // This comes first, because a leader logs nothing once it knows that its majority is stopping.
            if report.is_leaving() {
                self.admit_before_close(from);
            }
            if let Some(departures) = &report.departures {
                self.receive_departures(from, report.start, departures);
            }
            self.peers.receive_report(&self.local, from, report);
            self.observe_members();
            self.answer_doubts_soon();
            if self.peers.is_stopping(from) {
                self.transfers.abort_transfer_to(&mut self.consensus, from);
            }
        }
    }

    /// Whether this follower has yet to apply a long backlog from its absence, so that calls are faster on another
    /// member (S30, snapshot pauses).
    pub fn is_catching_up(&self) -> bool {
        !self.is_leader() && self.peers.was_far_ahead(self.applied())
    }

    /// Whether a stop is waiting for reports, so that they should not wait for the next tick.
    pub(super) fn has_urgent_reports(&self) -> bool {
        let is_waiting = |id| self.peers.is_stopping(id) && self.peers.is_connected(id);
        self.is_stopping() || (self.is_leader() && self.local.cluster.member_ids().any(is_waiting))
    }

    pub(super) fn send_reports(&mut self) {
        let archive_position = self.snapshots.archive_position;
        let is_archived = self.archived_index.is_some() || archive_position.needs_log(&self.consensus);
        let dropped = self.shutdown.graceful_stop().map(GracefulStop::dropped_command).unwrap_or_default();
        let ranking = &self.transfers.ranking;
        let traffic = TrafficReport {
            reaches: self.peers.reached_members(&self.local).collect(),
            busy_ticks: ranking.traffic.busy_ticks,
            sent_forward: ranking.traffic.sent_forward,
        };
        let stuck_call = self.running_slow_call().filter(|call| call.state == SlowCallState::Stuck);
        let report = MemberReport {
            start: self.local.start,
            applied_index: self.applied(),
            command_ns: self.prepare.admission.meter.command_ns(),
            run_ns: self.prepare.admission.meter.run_ns(),
            priority: self.local.config.priority,
            can_serve: self.can_serve(),
            has_stepped_down: ranking.has_stepped_down,
            delay: ranking.delays.delay(),
            application_peak_ms: ranking.delays.application_peak() / 1000,
            stuck_call: stuck_call.map(|call| call.name).unwrap_or_default(),
            traffic: Some(traffic),
            backoff: Some(ranking.backoff.levels()),
            release: release_report(&self.local, &self.peers).map(Box::new),
            needs_entries: is_archived || self.requests.awaits_entries(),
            is_stopping: self.is_stopping(),
            is_closing: self.is_closing(),
            archive_position: archive_position.index(),
            dropped_index: dropped.index,
            dropped_in_term: dropped.leader_term,
            erasure: Some(Box::new(self.erasure_report())),
            ..MemberReport::default()
        };

        let doubt_reports: Vec<_> = self.local.cluster.member_ids().map(|id| (id, self.doubt_report(id))).collect();

        let mut departures = self.forwards.departure_report().map(Box::new);

        let Core { local, consensus, peers, out, .. } = self;
        let releases_voters = consensus.is_leader() && releases_members(local, consensus, peers, !report.is_stopping);
        for (id, doubts) in doubt_reports {
            let releases = releases_voters || (consensus.is_leader() && local.cluster.is_learner(id));
            let released = peers.report(id).filter(|theirs| theirs.is_stopping && releases);
            let released_start = released.map_or(0, |theirs| theirs.start);
            let doubts = Some(Box::new(doubts));
            let departures = departures.take_if(|_| id == consensus.leader_id());
            let report = MemberReport { released_start, doubts, departures, ..report.clone() };
            peers.send_report(local, consensus, out, id, report);
        }
    }

    fn can_serve(&self) -> bool {
        !self.transfers.ranking.is_application_hung(&self.local)
            && !self.program.is_held_back()
            && !needs_switch(&self.local)
            && !self.writes.hung()
            && self.disk.state() < DiskState::Short
            && self.pipeline.suspect.is_none()
            && pending_repair(&self.local, &self.consensus).is_none()
    }
}
