//! Membership changes on the leader. It rejects a change that would lose the majority, and postpones the promotion of a
//! learner that has not caught up.

use super::change::{Change, Goal, Step, StepKind, bounded};
use super::majority::leaves_a_majority;
use super::plan::plan;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::own_entries::Planned;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;
use crate::types::error::Result;

/// The leader's decision on a membership change.
pub(crate) enum ChangePlan {
    Planned(Planned),
    /// The leader is among these nodes, which stop voting. It must first transfer leadership to another voter.
    TransferFirst(Vec<NodeId>),
}

pub(crate) fn plan_change(
    local: &Local,
    consensus: &Consensus,
    peers: &PeerTable,
    change: &Change,
) -> Result<ChangePlan> {
    bounded(change)?;
    // Raft would turn a second change into an empty entry and still return Ok.
    if consensus.has_pending_conf() || local.cluster.is_joint() || !consensus.has_committed_in_term() {
        return Ok(ChangePlan::Planned(Planned::Later));
    }
    // S11, cluster bootstrap: which members have joined is known only once the bootstrap entry is applied. An
    // earlier change could leave the quorum to absent members.
    if local.cluster.incarnation.is_empty() {
        return Ok(ChangePlan::Planned(Planned::Later));
    }
    // A leader does not remove itself, because the others would have to wait for an election
    // timeout. It hands over leadership, and the next leader removes it.
    let leaving: Vec<NodeId> =
        change.goals().filter(|(_, goal)| matches!(goal, Goal::Gone | Goal::Learner)).map(|(id, _)| id).collect();
    let change = &postponed(local, consensus, peers, change);
    let Some(planned) = plan(change, &local.cluster)? else { return Ok(ChangePlan::Planned(Planned::Already)) };
    if leaving.contains(&local.id) {
        // The successor must not be leaving too, or the two would pass leadership back and forth forever
        // (found by seed 616821). It must also be a voter before this change: if the only voter were
        // removed in the same step, it would stop before the others learn that they can hold an election
        // without it.
        return Ok(ChangePlan::TransferFirst(leaving));
    }
    if !leaves_a_majority(local, consensus, peers, change, &planned)? {
        return Ok(ChangePlan::Planned(Planned::Later));
    }
    Ok(ChangePlan::Planned(Planned::Entry(prost_raft::Message::encode_to_vec(&planned))))
}

/// Returns the change with promotions of lagging learners deferred: they are marked, and promoted once
/// they catch up. A learner without the log does not vote (S11, cluster bootstrap), so as a voter it could block
/// elections.
fn postponed(local: &Local, consensus: &Consensus, peers: &PeerTable, change: &Change) -> Change {
    let mut change = change.clone();
    for step in change.steps.iter_mut().filter(|s| s.kind() == StepKind::Promote) {
        let waits = local.cluster.is_learner(step.id) && !peers.has_caught_up(local, consensus, step.id);
        if let Some(member) = local.cluster.member(step.id).filter(|_| waits) {
            *step = Step::new(StepKind::AddVoter, step.id, &member.addr);
        }
    }
    change
}
