//! Decides whether a difference holds this node back, and whose state may replace its own (S25, state digests;
//! S48, canary). These functions read nothing but their arguments.

use std::collections::BTreeMap;

use crate::types::cluster::{ClusterState, NodeId};
use crate::types::releases::{InvalidState, ReleaseRecord, ReleaseReport, Writer, precedes};
use crate::types::verification::Difference;

pub(crate) struct Facts<'a> {
    pub id: NodeId,
    pub cluster: &'a ClusterState,
    /// The latest report of each other member that has sent one.
    pub members: BTreeMap<NodeId, ReleaseReport>,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Verdict {
    /// No difference sets this node apart from a majority.
    Undisputed,
    /// This node is no canary for the difference, unless a later pass or report tells more.
    Undecided,
    /// No upgrade has caused the difference, so this node is no canary for as long as it lasts.
    Unrelated,
    HoldBack(InvalidState),
}

fn group_of(difference: &Difference, id: NodeId) -> Option<&[NodeId]> {
    difference.groups.iter().map(|group| group.nodes.as_slice()).find(|nodes| nodes.contains(&id))
}

impl Facts<'_> {
    /// Whether these members include a majority of the voters. During a joint change, that takes both memberships.
    pub fn is_majority(&self, nodes: &[NodeId]) -> bool {
        let has_most = |voters: &[NodeId]| voters.iter().filter(|id| nodes.contains(id)).count() > voters.len() / 2;
        let outgoing = &self.cluster.voters_outgoing;
        has_most(&self.cluster.voters) && (outgoing.is_empty() || has_most(outgoing))
    }

    /// The differences that no repair has made obsolete.
    fn differences(&self) -> impl Iterator<Item = &Difference> {
        let all = self.cluster.checks.iter().flat_map(|record| &record.differences);
        all.filter(|difference| difference.index > self.cluster.repair_index())
    }

    /// The differences that list this member outside a majority.
    pub fn disputes(&self, id: NodeId) -> impl Iterator<Item = &Difference> {
        self.differences().filter(move |difference| group_of(difference, id).is_some_and(|own| !self.is_majority(own)))
    }

    fn majority_of<'d>(&self, difference: &'d Difference) -> Option<&'d [NodeId]> {
        difference.groups.iter().map(|group| group.nodes.as_slice()).find(|nodes| self.is_majority(nodes))
    }

    fn reports(&self, id: NodeId, holds: impl Fn(&ReleaseReport) -> bool) -> bool {
        self.members.get(&id).is_some_and(holds)
    }

    /// Whether this member is neither disputed nor known to be held back. Only a majority of such voters holds a node
    /// back, so no majority is ever held back.
    fn is_trusted(&self, id: NodeId) -> bool {
        self.disputes(id).next().is_none() && !self.reports(id, |it| it.is_invalid)
    }
}

/// Returns the difference in which an agreeing majority outvotes this node's current state, if there is one.
pub(crate) fn outvoting_majority(facts: &Facts<'_>, record: &ReleaseRecord) -> Option<InvalidState> {
    let replaced_index = record.healed_index.max(record.received_index);
    let mut disputes = facts.disputes(facts.id).filter(|difference| difference.index > replaced_index);

    disputes.find_map(|difference| {
        let agreeing = facts.majority_of(difference)?.iter().copied();
        let majority: Vec<NodeId> = agreeing.filter(|id| facts.is_trusted(*id)).collect();
        let (label, index) = (difference.label.clone(), difference.index);
        facts.is_majority(&majority).then_some(InvalidState { label, index, majority })
    })
}

/// Returns the given members that can hold this node back as a canary, if they are a majority. They are trusted, and on
/// an earlier release.
pub(crate) fn earlier_majority(facts: &Facts<'_>, record: &ReleaseRecord, among: &[NodeId]) -> Option<Vec<NodeId>> {
    let counts = |id: &NodeId| facts.is_trusted(*id) && facts.reports(*id, |it| record.is_earlier(it.state_release));
    let members: Vec<NodeId> = among.iter().copied().filter(counts).collect();
    facts.is_majority(&members).then_some(members)
}

/// Returns the first other release that can have caused a difference from these members. It is newer than the release
/// of one of them, and was replaced here before its last changes were compared.
pub(crate) fn other_suspect(facts: &Facts<'_>, record: &ReleaseRecord, members: &[NodeId]) -> Option<Writer> {
    let is_upgrade = |writer: &Writer| {
        let is_earlier = |report: &ReleaseReport| precedes(&record.order, report.state_release, writer.release);
        members.iter().any(|id| facts.reports(*id, is_earlier))
    };
    record.writers.iter().copied().filter(|writer| writer.release != record.state_release).find(is_upgrade)
}

/// Decides whether the alarm holds this node back as a canary.
pub(crate) fn judge(facts: &Facts<'_>, record: &ReleaseRecord) -> Verdict {
    let disputes: Vec<&Difference> = facts.disputes(facts.id).filter(|it| it.index > record.healed_index).collect();
    if disputes.is_empty() {
        return Verdict::Undisputed;
    }
    if facts.members.is_empty() {
        return Verdict::Undecided;
    }

    let suspect = other_suspect(facts, record, &facts.cluster.voters);
    let upgrade_index = suspect.map_or(record.since_index, |it| it.since_index.min(record.since_index));
    if record.has_unrelated_difference || disputes.iter().any(|it| it.index <= upgrade_index) {
        return Verdict::Unrelated;
    }

    for difference in disputes {
        let Some(agreeing) = facts.majority_of(difference) else { continue };
        if agreeing.iter().all(|id| facts.reports(*id, |it| it.running == record.state_release)) {
            return Verdict::Unrelated;
        }

        if let Some(majority) = earlier_majority(facts, record, agreeing) {
            let (label, index) = (difference.label.clone(), difference.index);
            return Verdict::HoldBack(InvalidState { label, index, majority });
        }
    }
    Verdict::Undecided
}

/// Returns the members whose state may replace this node's invalid one.
///
/// They are on an earlier release, unless no member is any more. If the rollout went on, no majority may be left. A
/// member then qualifies if only upgraded members differ from it.
pub(crate) fn donors(facts: &Facts<'_>, record: &ReleaseRecord) -> Vec<NodeId> {
    let is_upgraded =
        |id: NodeId| id == facts.id || facts.reports(id, |it| it.is_invalid || !record.is_earlier(it.state_release));
    let is_rollout_complete = facts.cluster.member_ids().all(is_upgraded);

    let prevails = |id: NodeId, difference: &Difference| {
        let Some(own) = group_of(difference, id) else { return false };
        if let Some(majority) = facts.majority_of(difference) {
            return majority == own;
        }
        let listed = difference.groups.iter().flat_map(|group| &group.nodes);
        let mut others = listed.filter(|other| !own.contains(other) && facts.cluster.member(**other).is_some());
        others.all(|other| *other == facts.id || (is_upgraded(*other) && !is_upgraded(id)))
    };
    let qualifies = |id: &NodeId| {
        facts.reports(*id, |it| !it.is_invalid && it.running != 0)
            && (is_rollout_complete || !is_upgraded(*id))
            && facts.differences().all(|difference| prevails(*id, difference))
    };
    facts.cluster.member_ids().filter(qualifies).collect()
}

#[cfg(test)]
#[path = "decision_tests.rs"]
mod tests;
