//! The exchange of [`MemberReport`]s, and whether a member can be counted on.

use std::collections::BTreeMap;

use super::table::PeerTable;
use crate::actions::{Actions, PeerMessage};
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::types::cluster::NodeId;
use crate::types::member_report::MemberReport;
use crate::types::releases::ReleaseReport;

/// The number of entries that a member's log may lack while it counts as caught up.
const MAX_MISSING_ENTRIES: u64 = 1000;

#[derive(Default)]
pub(super) struct Reports {
    received: BTreeMap<NodeId, MemberReport>,
    received_at: BTreeMap<NodeId, Micros>,
    /// The start of each member that was stopping when a report of another start replaced its own.
    stopped_starts: BTreeMap<NodeId, u64>,
    /// The last report on the current stream to each member, without its sequence number, and when it was sent.
    sent: BTreeMap<NodeId, (MemberReport, Micros)>,
    sequence: u64,
    /// The applied index in each member's first report since it connected.
    applied_at_connection: BTreeMap<NodeId, u64>,
}

impl Reports {
    pub fn stream_changed(&mut self, peer: NodeId, is_connected: bool) {
        self.sent.remove(&peer);
        // The member's stream, and with it the first report, can be up before this node's.
        if !is_connected {
            self.applied_at_connection.remove(&peer);
        }
    }
}

impl PeerTable {
    /// Returns a member's latest report, unless the member has restarted since. A member that is down keeps it.
    pub(crate) fn report(&self, id: NodeId) -> Option<&MemberReport> {
        let start = self.info(id)?.listener?;
        self.reports.received.get(&id).filter(|report| report.start == start)
    }

    /// Whether a member's first report since its start, or this node's, has yet to arrive.
    pub(crate) fn awaits_report(&self, id: NodeId) -> bool {
        self.info(id).is_some() && self.report(id).is_none()
    }

    pub(crate) fn release(&self, id: NodeId) -> Option<&ReleaseReport> {
        self.report(id)?.release.as_deref()
    }

    /// Whether a member is known to be outvoted (S25, state digests), or held back as a canary (S48, canary).
    pub(crate) fn has_invalid_state(&self, id: NodeId) -> bool {
        self.release(id).is_some_and(|it| it.is_invalid)
    }

    pub(crate) fn receive_report(&mut self, local: &Local, from: NodeId, report: MemberReport) {
        let is_outdated = |known: &MemberReport| known.start == report.start && known.sequence >= report.sequence;
        let is_of_other_start = self.is_connected(from) && self.report(from).is_some_and(|it| it.start != report.start);
        if !is_of_other_start && !self.reports.received.get(&from).is_some_and(is_outdated) {
            self.reports.applied_at_connection.entry(from).or_insert(report.applied_index);
            if let Some(stopped) = self.report(from).filter(|it| it.is_stopping && it.start != report.start) {
                self.reports.stopped_starts.insert(from, stopped.start);
            }
            self.reports.received.insert(from, report);
            self.reports.received_at.insert(from, local.now);
        }
        self.reports.received.retain(|id, _| local.cluster.member(*id).is_some());
        self.reports.stopped_starts.retain(|id, _| local.cluster.member(*id).is_some());
        self.reports.received_at.retain(|id, _| local.cluster.member(*id).is_some());
    }

    /// Sends a report if it has news for this member. It is also repeated once per election timeout, because messages
    /// can be lost.
    pub(crate) fn send_report(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        out: &mut Actions,
        to: NodeId,
        report: MemberReport,
    ) {
        // The other fields change all the time, and only a leader reads them.
        let for_all = |report: &MemberReport| {
            (report.is_stopping, report.released_start, report.archive_position, report.backoff)
        };
        let is_news = |last: &MemberReport| match to == consensus.leader_id() {
            true => *last != report,
            false => {
                for_all(last) != for_all(&report)
                    || last.release != report.release
                    || last.doubts != report.doubts
                    || last.erasure != report.erasure
            }
        };
        let is_due = self.reports.sent.get(&to).is_none_or(|(last, at)| is_news(last) || !local.is_recent(*at));
        // The leader must also learn that only the connection for heartbeats is up.
        let may_arrive = self.is_connected(to) || (to == consensus.leader_id() && self.report(to).is_some());
        if is_due && may_arrive && self.listens_to(local, consensus, to) {
            self.reports.sent.insert(to, (report.clone(), local.now));
            self.reports.sequence = self.reports.sequence.saturating_add(1);
            out.send(to, PeerMessage::MemberReport(MemberReport { sequence: self.reports.sequence, ..report }));
        }
    }

    /// Whether a member is connected, and has not gone silent. Followers exchange nothing but reports, so until the
    /// first one the connection must do.
    pub(crate) fn reaches(&self, local: &Local, id: NodeId) -> bool {
        let Some(info) = self.info(id).filter(|info| info.connected) else { return false };
        let reported_at = self.report(id).and(self.reports.received_at.get(&id));
        reported_at.is_none_or(|at| local.now.saturating_sub(info.at.max(*at)) <= local.stall_timeout())
    }

    pub(crate) fn reached_members<'a>(&'a self, local: &'a Local) -> impl Iterator<Item = NodeId> + 'a {
        local.cluster.member_ids().filter(|id| self.reaches(local, *id))
    }

    /// Whether a member was far ahead of `applied_index` when it connected. Its later reports do not count, because
    /// under load every node is briefly that far behind another.
    pub(crate) fn was_far_ahead(&self, applied_index: u64) -> bool {
        let is_far_ahead = |theirs: &u64| theirs.saturating_sub(applied_index) > MAX_MISSING_ENTRIES;
        self.reports.applied_at_connection.values().any(is_far_ahead)
    }

    /// Whether a member has begun a graceful stop, and this node has not reached a later start of it.
    pub(crate) fn is_stopping(&self, id: NodeId) -> bool {
        let reached_start = self.info(id).and_then(|info| info.listener);
        let has_stopped = self.reports.stopped_starts.get(&id).is_some_and(|start| Some(*start) == reached_start);
        has_stopped || self.report(id).is_some_and(|report| report.is_stopping)
    }

    /// Whether a member has started again after a graceful stop, and has not reported since.
    pub(crate) fn is_restarting(&self, id: NodeId) -> bool {
        self.reports.received.get(&id).is_some_and(|report| report.is_stopping) && self.awaits_report(id)
    }

    /// Whether a member is connected to this leader, has responded recently, and is not stopping.
    pub(crate) fn is_available(&self, local: &Local, consensus: &Consensus, id: NodeId) -> bool {
        // Raft's flag outlasts a closed connection. It is also cleared at each quorum check, until the next response.
        let is_active = consensus.progress(id).is_some_and(|progress| progress.recent_active);
        let responds = self.info(id).map_or(is_active, |it| it.connected && (is_active || local.is_recent(it.at)));
        responds && !self.is_stopping(id)
    }

    /// Whether a member is available, and has stored nearly all of this leader's log.
    pub(crate) fn has_caught_up(&self, local: &Local, consensus: &Consensus, id: NodeId) -> bool {
        let stored = consensus.match_index(id);
        let is_close = stored > 0 && consensus.last_index().saturating_sub(stored) <= MAX_MISSING_ENTRIES;
        is_close && self.is_available(local, consensus, id)
    }
}
