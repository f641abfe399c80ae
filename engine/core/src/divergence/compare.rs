//! Compares command outcomes between nodes, and stops nodes that differ from the majority (S17 divergence).
//! Its messages are sent outside the log.
//!
//! ```text
//!  follower                               leader (compares with its own sums)
//!    report: sums after these indexes ──►  equal ──► "compared up to I"
//!       (next reports begin there)         differs ──► "tell me the events before I"
//!    report: those events ──────────────►  finds the first index that differs: D
//!                                           a majority of the voters differs from the leader at D
//!                                             ──► the leader steps down and stops itself
//!    stops: StateDiverged(D) ◄────────────  a majority agrees with the leader at D,
//!                                             or has not spoken in time
//! ```
//!
//! Reports are sent on every tick until they are answered, so a lost message costs one tick. A new leader
//! starts from scratch. Where either node does not know its sums, reports list the outcomes themselves (see
//! `recent_outcomes`). See `restart` for how a node that was stopped here resumes, and `doubts` for the outcomes that
//! are compared only later.

use std::collections::{BTreeMap, BTreeSet};

use crate::actions::{Actions, PeerMessage};
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::{Micros, micros};
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::result_digest::ResultDigest;
use crate::result_digest::notes::DigestPoint;
use crate::types::cluster::NodeId;
use crate::types::status::Event;
use crate::types::wire::{DigestAnswer, DigestMark, DigestReport};

/// The maximum number of sums, and of listed outcomes, in one report.
const MARKS: usize = 256;
/// The number of windows that a follower reports again to a new leader.
const WINDOWS_AGAIN: u64 = 64;

/// The leader's knowledge of one peer's outcomes.
#[derive(Clone, Copy, Debug, Default)]
struct Compared {
    /// Identifies the peer's state that was compared. It changes on each start and each restore.
    state: u64,
    /// The first and the last index of the range in which the peer's outcomes equal the leader's. …
    from: u64,
    upto: u64,
    /// The range in which the outcomes that the peer has listed equal the leader's, without its first index.
    listed: (u64, u64),
    differs: Option<Difference>,
}

#[derive(Clone, Copy, Debug)]
struct Difference {
    /// The first index at which the outcomes are not the same.
    index: u64,
    /// The time at which the difference was found.
    since: Micros,
    /// Whether the peer is in the minority, and is told so.
    told: bool,
    /// Whether a majority has agreed with the leader at `index`. The difference then says nothing
    /// of the leader's later outcomes.
    settled: bool,
}

impl Compared {
    /// Whether the peer's command at this index had the same outcome as the leader's.
    fn agrees_at(&self, index: u64) -> bool {
        (self.listed.0 < index && index <= self.listed.1)
            || (self.from <= index && self.differs.map_or(index <= self.upto, |differs| index < differs.index))
    }

    /// Compares the outcomes that a report lists with `ours`, except those up to the latest repair.
    fn compare_listed(&mut self, report: &DigestReport, ours: &ResultDigest, repair_index: u64, now: Micros) {
        let after = report.outcomes_after.max(ours.recent().complete_after()).max(repair_index);
        let upto = report.outcomes_upto.min(ours.comparable());
        if after >= upto || self.differs.is_some() {
            return;
        }
        let first = ours.recent().first_difference(after, upto, &report.outcomes);
        let start = if after <= self.listed.1 { self.listed.0.min(after) } else { after };
        self.listed = (start, first.map_or(upto, |index| index.saturating_sub(1)));
        self.differs = first.map(|index| Difference { index, since: now, told: false, settled: false });
        if first.is_some() && self.upto == 0 {
            self.from = after.saturating_add(1);
        }
    }
}

#[derive(Default)]
pub(crate) struct Divergence {
    /// As a leader: the term in which `peers` were compared.
    term: u64,
    peers: BTreeMap<NodeId, Compared>,
    /// As a follower: the leader's term, and the index up to which the leader has compared this
    /// node.
    leader_term: u64,
    upto: u64,
    /// As a follower: the index up to which the leader has compared the listed outcomes.
    listed_upto: u64,
    /// As a follower: the index after which the leader has a gap in its sums.
    leader_gap_after: Option<u64>,
    /// Identifies the state whose outcomes are reported. It changes on each start and each restore.
    state: u64,
    /// The applied index at which result digest notes were last written.
    notes_upto: u64,
}

/// A conclusion about this node's own state.
pub(crate) enum Judgement {
    /// Its outcome for the command at this index differs from the majority's.
    Diverged { index: u64, reason: &'static str },
    /// Its outcome for the suspect command is the majority's this time.
    Cleared,
}

fn majority(half: &[NodeId], of: impl Fn(&NodeId) -> bool) -> bool {
    half.iter().filter(|id| of(id)).count() > half.len() / 2
}

fn to_wire(mark: &DigestPoint) -> DigestMark {
    DigestMark { index: mark.index, sum: mark.sum }
}

impl Divergence {
    /// `start` is a random number, chosen at each start.
    pub fn new(start: u64) -> Self {
        Divergence { state: start.max(1), ..Divergence::default() }
    }

    /// Records that the state machine's state was replaced.
    pub fn restored(&mut self) {
        self.state = self.state.wrapping_add(1).max(1);
        self.listed_upto = 0;
    }

    /// As a follower: the applied entries in its own gap or the leader's whose outcomes it has yet to list. They
    /// come after the first index, up to the second.
    fn unlisted(&self, digest: &ResultDigest) -> Option<(u64, u64)> {
        let first = self.listed_upto.max(digest.recent().complete_after());
        let gaps = [digest.gap_after(), self.leader_gap_after].into_iter().flatten();
        let ranges = gaps.map(|after| (after.max(first), digest.window_end(after).min(digest.comparable())));
        ranges.filter(|(after, upto)| after < upto).min()
    }

    /// As a follower: returns a report of what the leader has not compared yet, if there is anything.
    fn next_report(&self, digest: &ResultDigest) -> Option<DigestReport> {
        let sums = digest.marks_after(self.upto, MARKS).iter().map(to_wire).collect();
        let mut report = DigestReport { term: self.leader_term, sums, state: self.state, ..Default::default() };
        if let Some((after, upto)) = self.unlisted(digest) {
            report.outcomes = digest.recent().between(after, upto).take(MARKS).collect();
            report.outcomes_after = after;
            report.outcomes_upto = report.outcomes.get(MARKS - 1).map_or(upto, |last| last.index);
        }
        (!report.sums.is_empty() || report.outcomes_upto != 0).then_some(report)
    }

    /// As a leader: whether this peer's outcomes were compared up to `index` at least, and no
    /// difference is known.
    fn compared_upto(&self, id: NodeId, index: u64) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.differs.is_none() && index <= peer.upto)
    }

    /// Forgets what was compared, because a repair makes earlier outcomes irrelevant (S26, repair).
    pub(crate) fn forget_peers(&mut self) {
        self.peers.clear();
    }

    pub(crate) fn write_notes(&mut self, pipeline: &ApplyPipeline, out: &mut Actions) {
        let applied = pipeline.result_digest.applied();
        if self.notes_upto != applied {
            self.notes_upto = applied;
            out.digest_notes = pipeline.digest_notes();
        }
    }

    /// As a follower: reports what was applied here since the leader last compared.
    pub(crate) fn report_outcomes(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
        out: &mut Actions,
    ) -> Option<Judgement> {
        if consensus.is_leader() {
            return self.judge_divergence(local, consensus, out);
        }
        let (term, leader) = (consensus.term(), consensus.leader_id());
        if leader == 0 || !peers.listens_to(local, consensus, leader) {
            return None;
        }
        if self.leader_term != term {
            self.leader_term = term;
            (self.listed_upto, self.leader_gap_after) = (0, None);
            let again = local.config.outcomes_window.max(1).saturating_mul(WINDOWS_AGAIN);
            let from = pipeline.result_digest.applied().saturating_sub(again).min(pipeline.suspect.unwrap_or(u64::MAX));
            self.upto = pipeline.result_digest.window_start(from).saturating_sub(1);
        }
        if let Some(report) = self.next_report(&pipeline.result_digest) {
            out.send(leader, PeerMessage::DigestReport(report));
        }
        None
    }

    /// As a leader: compares a peer's sums with this node's own. Reports from another term are ignored. Sums
    /// for entries that are not applied here yet are skipped, and will be resent.
    pub(crate) fn compare_report(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
        out: &mut Actions,
        from: NodeId,
        report: &DigestReport,
    ) -> Option<Judgement> {
        let term = consensus.term();
        if !consensus.is_leader() || report.term != term {
            return None;
        }
        if self.term != term {
            self.term = term;
            self.peers.clear();
        }
        let known = self.peers.get(&from).copied().filter(|known| known.state == report.state);
        let mut compared = known.unwrap_or(Compared { state: report.state, ..Compared::default() });
        let mut answer = DigestAnswer {
            term,
            state: report.state,
            listed_upto: Some(report.outcomes_upto.min(pipeline.result_digest.comparable())),
            gap_after: pipeline.result_digest.gap_after(),
            ..Default::default()
        };
        compared.compare_listed(report, &pipeline.result_digest, local.cluster.repair_index(), local.now);
        for mark in report.sums.iter().take(MARKS) {
            if mark.index > pipeline.result_digest.comparable() || mark.index < compared.upto {
                continue;
            }
            match pipeline.result_digest.sum_at(mark.index).filter(|_| mark.index >= local.cluster.repair_index()) {
                Some(ours) if ours == mark.sum => {
                    let start = pipeline.result_digest.window_start(mark.index);
                    if compared.differs.is_some_and(|d| start <= d.index && d.index <= mark.index) {
                        // The peer has started again, and its command had the same outcome this
                        // time.
                        compared = Compared { state: report.state, ..Compared::default() };
                    }
                    if compared.upto == 0 {
                        compared.from = start;
                    }
                    compared.upto = mark.index;
                }
                Some(_) if report.details_for == mark.index => {
                    let limit = usize::try_from(local.config.outcomes_window.max(1)).unwrap_or(usize::MAX);
                    let mut details: Vec<DigestPoint> =
                        report.details.iter().take(limit).map(|m| DigestPoint { index: m.index, sum: m.sum }).collect();
                    details.sort_unstable_by_key(|mark| mark.index);
                    let (known_from, index) =
                        pipeline.result_digest.first_difference(mark.index, report.details_from, &details);
                    if compared.upto == 0 {
                        compared.from = known_from;
                    }
                    let found = Difference { index, since: local.now, told: false, settled: false };
                    compared.differs.get_or_insert(found);
                    break;
                }
                Some(_) if compared.differs.is_some() => break,
                Some(_) => {
                    answer.details_for = mark.index;
                    break;
                }
                // This node does not know its own sum there, so the peer's sum says nothing
                // about its outcomes up to this index.
                None => {
                    compared = Compared { from: mark.index.saturating_add(1), upto: mark.index, ..compared };
                }
            }
        }
        answer.upto = compared.upto;
        self.peers.insert(from, compared);
        if let Some(judgement) = self.judge_divergence(local, consensus, out) {
            return Some(judgement);
        }
        let differs = self.peers.get(&from).and_then(|peer| peer.differs);
        answer.diverged_at = differs.filter(|differs| differs.told).map_or(0, |differs| differs.index);
        out.send(from, PeerMessage::DigestAnswer(answer));
        None
    }

    /// As a leader: ends the suspicion of divergence once a majority of the voters has the same outcomes.
    /// (A follower learns this from its leader.)
    pub(crate) fn judge_suspect(
        &self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
    ) -> Option<Judgement> {
        let index = pipeline.suspect?;
        if !consensus.is_leader() || pipeline.applied() < index {
            return None;
        }
        let compares = self.term == consensus.term();
        let same = |id: &u64| *id == local.id || (compares && self.compared_upto(*id, index));
        let halves = [&local.cluster.voters, &local.cluster.voters_outgoing];
        halves.iter().all(|half| half.is_empty() || majority(half, same)).then_some(Judgement::Cleared)
    }

    /// As a leader: decides whether this node or its peers diverged. The majority of the voters decides,
    /// separately for each command, so members that diverged at different commands do not outvote the leader.
    fn judge_divergence(&mut self, local: &Local, consensus: &Consensus, out: &mut Actions) -> Option<Judgement> {
        if self.term != consensus.term() || self.peers.values().all(|p| p.differs.is_none()) {
            return None;
        }
        let cluster = &local.cluster;
        self.peers.retain(|id, _| cluster.member(*id).is_some());
        let halves = [&cluster.voters, &cluster.voters_outgoing];
        let patience = micros(local.config.work_timeout()).saturating_mul(2);
        let found = self.peers.values().filter_map(|peer| peer.differs);
        let indexes: BTreeSet<u64> = found.filter(|differs| !differs.settled).map(|differs| differs.index).collect();
        for index in indexes {
            let peers = &self.peers;
            // If it is unknown whether a voter agreed at this index, judge it by its later state, which
            // differs from the leader's.
            let objects = |voter: &NodeId| {
                let peer = peers.get(voter).filter(|peer| !peer.agrees_at(index));
                peer.and_then(|peer| peer.differs).is_some_and(|differs| !differs.settled)
            };
            if halves.iter().any(|half| majority(half, objects)) {
                let reason = "this node was the leader, and a majority of the voters computed a different outcome";
                return Some(Judgement::Diverged { index, reason });
            }
            let agrees = |voter: &NodeId| *voter == local.id || peers.get(voter).is_some_and(|p| p.agrees_at(index));
            let settled = halves.iter().all(|half| half.is_empty() || majority(half, agrees));
            for (node_id, peer) in &mut self.peers {
                let Some(differs) = peer.differs.as_mut().filter(|differs| differs.index == index) else { continue };
                differs.settled |= settled;
                if !differs.told && (settled || local.now.saturating_sub(differs.since) > patience) {
                    differs.told = true;
                    out.events.push(Event::StateDiverged { node_id: *node_id, index });
                }
            }
        }
        None
    }

    /// As a follower: handles the leader's response, which says how far it has compared, which details it
    /// needs, and whether this node is in the minority.
    pub(crate) fn follow_answer(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
        out: &mut Actions,
        from: NodeId,
        answer: &DigestAnswer,
    ) -> Option<Judgement> {
        let term = consensus.term();
        let ours = answer.term == term && from == consensus.leader_id() && !consensus.is_leader();
        let state = self.state;
        if !ours || answer.state != state {
            return None;
        }
        self.upto = self.upto.max(answer.upto.min(pipeline.result_digest.applied()));
        self.listed_upto = self.listed_upto.max(answer.listed_upto.unwrap_or(0));
        self.leader_gap_after = answer.gap_after;
        let unlisted = self.unlisted(&pipeline.result_digest);
        let compared_upto = unlisted.map_or(self.upto, |(after, _)| after.min(self.upto));
        if answer.diverged_at > local.cluster.repair_index() {
            let reason = "a majority of the voters computed a different outcome";
            return Some(Judgement::Diverged { index: answer.diverged_at, reason });
        }
        if let Some(sum) = pipeline.result_digest.sum_at(answer.details_for).filter(|_| answer.details_for != 0) {
            let (details_from, details) = pipeline.result_digest.details(answer.details_for);
            let report = DigestReport {
                term,
                sums: vec![DigestMark { index: answer.details_for, sum }],
                details_for: answer.details_for,
                details_from,
                details: details.iter().map(to_wire).collect(),
                state,
                ..Default::default()
            };
            out.send(from, PeerMessage::DigestReport(report));
            return None;
        }
        pipeline.suspect.filter(|index| *index <= compared_upto).map(|_| Judgement::Cleared)
    }
}

#[cfg(test)]
#[path = "compare_tests.rs"]
mod tests;
