//! Decides a doubtful rejection from what the other voters did with the same command (S17, divergence).

use std::collections::BTreeMap;

use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::result_digest::ResultDigest;
use crate::types::cluster::NodeId;
use crate::types::member_report::{DoubtReport, UNKNOWN_SUM};

/// The maximum number of doubtful rejections that a report asks about.
pub(super) const MAX_QUESTIONS: usize = 512;

/// What is known about another voter's outcome of the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Vote {
    /// It is expected to answer.
    Pending,
    Rejected,
    /// It succeeded with the same code, and after the same outcomes.
    Applied,
    /// The same, but in a process that is no [witness](Witnesses) of the last confirmed rejection.
    AppliedInNewProcess,
    /// It succeeded, but other code or an earlier difference may explain that.
    AppliedOtherwise,
    /// It cannot apply the command, or does not know its outcome.
    Abstains,
    Unreachable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The command causes the rejection.
    Confirmed,
    /// This process has caused the rejection, so the node must stop.
    Refuted,
    /// The majority's outcome counts, but the caller cannot be told which that is.
    Undecided,
}

/// The processes that were running when this node last saw a rejection confirmed.
///
/// A command can leave each process unable to apply the next one, as by shutting down an executor. A newer process then
/// succeeds only because it is new, which is no evidence against a majority.
#[derive(Default)]
pub(super) struct Witnesses {
    /// The start number of each member. `None` until a rejection is confirmed.
    starts: Option<BTreeMap<NodeId, u64>>,
}

impl Witnesses {
    /// A voter that abstains is left out, because it may have started from a snapshot after the command.
    pub fn of_confirmation(local: &Local, peers: &PeerTable, votes: &BTreeMap<NodeId, Vote>) -> Self {
        let members = local.cluster.member_ids().filter(|id| votes.get(id) != Some(&Vote::Abstains));
        let starts = members.filter_map(|id| Some((id, peers.report(id)?.start)));
        Witnesses { starts: Some(starts.collect()) }
    }

    fn is_new_process(&self, peers: &PeerTable, voter: NodeId) -> bool {
        let start = peers.report(voter).map(|report| report.start);
        self.starts.as_ref().is_some_and(|starts| starts.get(&voter).copied() != start)
    }
}

/// Returns `None` while a later vote may decide. `is_majority` tells whether these voters and this node are one.
pub(super) fn decide(
    votes: &BTreeMap<NodeId, Vote>,
    is_refutable: bool,
    is_majority: impl Fn(&[NodeId]) -> bool,
) -> Option<Verdict> {
    let has = |vote| votes.values().any(|it| *it == vote);
    let is_majority_with = |kinds: &[Vote]| {
        let voters = votes.iter().filter(|(_, vote)| kinds.contains(vote));
        is_majority(&voters.map(|(id, _)| *id).collect::<Vec<_>>())
    };

    let majority_may_reject = is_majority_with(&[Vote::Rejected, Vote::Pending]);
    let is_contradicted = has(Vote::Applied) || (has(Vote::AppliedInNewProcess) && !majority_may_reject);
    if is_refutable && is_contradicted {
        return Some(Verdict::Refuted);
    }
    if has(Vote::Pending) {
        return None;
    }
    if has(Vote::Applied) || has(Vote::AppliedInNewProcess) || has(Vote::AppliedOtherwise) {
        return Some(Verdict::Undecided);
    }

    if is_majority_with(&[Vote::Rejected]) {
        return Some(Verdict::Confirmed);
    }
    (!has(Vote::Unreachable)).then_some(Verdict::Undecided)
}

/// Returns the other voters' votes on the command at `index`.
pub(super) fn collect(
    local: &Local,
    peers: &PeerTable,
    digest: &ResultDigest,
    witnesses: &Witnesses,
    index: u64,
) -> BTreeMap<NodeId, Vote> {
    let vote = |voter| match vote_of(local, peers, digest, voter, index) {
        Vote::Applied if witnesses.is_new_process(peers, voter) => Vote::AppliedInNewProcess,
        vote => vote,
    };
    let voters = local.cluster.voters.iter().chain(&local.cluster.voters_outgoing);
    voters.filter(|id| **id != local.id).map(|id| (*id, vote(*id))).collect()
}

fn vote_of(local: &Local, peers: &PeerTable, digest: &ResultDigest, voter: NodeId, index: u64) -> Vote {
    let report = peers.report(voter).and_then(|report| report.doubts.as_deref());

    // A success counts even if the voter has stopped since, because it may have acknowledged the command.
    if let Some((report, position)) = report.and_then(|it| Some((it, it.applied.binary_search(&index).ok()?))) {
        let their_sum = report.sums_before.get(position).copied().filter(|sum| *sum != UNKNOWN_SUM);
        let own_sum = digest.sum_at(index.saturating_sub(1));
        let has_differed_before = their_sum.zip(own_sum).is_some_and(|(theirs, ours)| theirs != ours);
        let is_same_code = report.code_id == code_id(local);
        return if is_same_code && !has_differed_before { Vote::Applied } else { Vote::AppliedOtherwise };
    }

    if !peers.reaches(local, voter) {
        // The members that reach it would hear its answer, and could decide otherwise.
        let reaches_voter =
            |id| peers.report(id).and_then(|it| it.traffic.as_ref()).map(|it| it.reaches.contains(&voter));
        let is_running = peers.reached_members(local).any(|id| reaches_voter(id) == Some(true));
        return if is_running { Vote::Pending } else { Vote::Unreachable };
    }
    match report {
        Some(report) if report.rejected.binary_search(&index).is_ok() => Vote::Rejected,
        Some(report) if report.abstains.binary_search(&index).is_ok() => Vote::Abstains,
        _ => Vote::Pending,
    }
}

fn code_id(local: &Local) -> u64 {
    local.config.code_id ^ local.config.store_code_id
}

/// Returns this node's answers to a member's questions. It does not expect to apply the entries after `last_applicable`.
pub(crate) fn answers(local: &Local, digest: &ResultDigest, last_applicable: u64, questions: &[u64]) -> DoubtReport {
    let mut report = DoubtReport { code_id: code_id(local), ..DoubtReport::default() };
    for &index in questions.iter().take(MAX_QUESTIONS) {
        if digest.applied() < index && index <= last_applicable {
            continue;
        }
        match digest.was_rejected(index).filter(|_| !local.withholds_state()) {
            Some(true) => report.rejected.push(index),
            Some(false) => {
                report.applied.push(index);
                report.sums_before.push(digest.sum_at(index.saturating_sub(1)).unwrap_or(UNKNOWN_SUM));
            }
            None => report.abstains.push(index),
        }
    }
    report
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Confirmed, Refuted, Undecided};
    use super::Vote::{Abstains, Applied, AppliedInNewProcess, AppliedOtherwise, Pending, Rejected, Unreachable};
    use super::*;

    fn verdict(votes: &[Vote], is_refutable: bool) -> Option<Verdict> {
        let is_majority = |others: &[NodeId]| 2 * (others.len() + 1) > votes.len() + 1;
        decide(&(2..).zip(votes.iter().copied()).collect(), is_refutable, is_majority)
    }

    #[test]
    fn s17_the_other_voters_decide_a_doubtful_rejection() {
        for (votes, expected) in [
            (&[][..], Some(Confirmed)),
            (&[Rejected, Rejected], Some(Confirmed)),
            (&[Rejected, Unreachable], Some(Confirmed)),
            (&[Rejected, Abstains], Some(Confirmed)),
            (&[Rejected, Pending], None),
            (&[Unreachable, Unreachable], None),
            (&[Rejected, Unreachable, Unreachable, Abstains], None),
            (&[Rejected, Applied], Some(Refuted)),
            (&[Pending, Applied], Some(Refuted)),
            (&[Pending, AppliedOtherwise], None),
            (&[Rejected, AppliedOtherwise], Some(Undecided)),
            (&[Abstains, Abstains], Some(Undecided)),
        ] {
            assert_eq!(verdict(votes, true), expected, "{votes:?}");
        }
    }

    #[test]
    fn s17_a_new_process_refutes_only_a_minority() {
        for (votes, expected) in [
            (&[Rejected, AppliedInNewProcess][..], Some(Undecided)),
            (&[Pending, AppliedInNewProcess], None),
            (&[Rejected, Rejected, AppliedInNewProcess, AppliedInNewProcess], Some(Undecided)),
            (&[Rejected, Rejected, Unreachable, AppliedInNewProcess], Some(Undecided)),
            (&[AppliedInNewProcess], Some(Refuted)),
            (&[AppliedInNewProcess, AppliedInNewProcess], Some(Refuted)),
            (&[Unreachable, AppliedInNewProcess], Some(Refuted)),
            (&[Pending, AppliedInNewProcess, AppliedInNewProcess, AppliedInNewProcess], Some(Refuted)),
            (&[Rejected, Rejected, Applied, AppliedInNewProcess], Some(Refuted)),
        ] {
            assert_eq!(verdict(votes, true), expected, "{votes:?}");
        }
    }

    #[test]
    fn s17_a_rejection_that_recurs_is_not_refuted() {
        assert_eq!(verdict(&[Rejected, Applied], false), Some(Undecided));
    }
}
