//! Membership changes on the leader. It rejects a change that would lose the majority, and postpones the promotion of a
//! learner that has not caught up.

use raft::eraftpb::{ConfChangeType, ConfChangeV2};

use crate::consensus::Consensus;
use crate::local::Local;
use crate::membership::change::{bounded, Change, Step, StepKind};
use crate::membership::plan::plan;
use crate::peers::table::PeerTable;
use crate::requests::leader_transfer::Transfers;
use crate::requests::propose::{Planned, Proposed};
use crate::types::cluster::{Member, NodeId};
use crate::types::entry_context::{EntryKind, Origin};
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::request::MemberChange;
use crate::Core;

fn plan_change(
    local: &Local,
    consensus: &mut Consensus,
    peers: &PeerTable,
    transfers: &mut Transfers,
    change: &Change,
) -> Result<Planned> {
    bounded(change)?;
    // Raft would turn a second change into an empty entry and still return Ok.
    if consensus.has_pending_conf() || local.cluster.is_joint() || !consensus.has_committed_in_term() {
        return Ok(Planned::Later);
    }
    // S11, cluster bootstrap: which members have joined is known only once the bootstrap entry is applied. An
    // earlier change could leave the quorum to absent members.
    if local.cluster.incarnation.is_empty() {
        return Ok(Planned::Later);
    }
    // A leader does not remove itself, because the others would have to wait for an election
    // timeout. It hands over leadership, and the next leader removes it.
    let leaving: Vec<NodeId> = change
        .goals()
        .filter(|(_, goal)| {
            matches!(goal, crate::membership::change::Goal::Gone | crate::membership::change::Goal::Learner)
        })
        .map(|(id, _)| id)
        .collect();
    let change = &postponed(local, consensus, change);
    let Some(planned) = plan(change, &local.cluster)? else { return Ok(Planned::Already) };
    if leaving.contains(&local.id) {
        // The successor must not be leaving too, or the two would pass leadership back and forth forever
        // (found by seed 616821). It must also be a voter before this change: if the only voter were
        // removed in the same step, it would stop before the others learn that they can hold an election
        // without it.
        let successor = transfers.successor(local, consensus, peers, &leaving)?;
        transfers.transfer_leadership(local, consensus, peers, successor)?;
        return Ok(Planned::Later);
    }
    if !leaves_a_majority(local, consensus, peers, &planned)? {
        return Ok(Planned::Later);
    }
    Ok(Planned::Entry(prost_raft::Message::encode_to_vec(&planned)))
}

/// Rejects the removal of a voter if the reachable voters would no longer form a majority. Such a change
/// could never be undone, because the cluster could not commit anything after it.
///
/// Returns false if it is too early to tell: a voter may still be connecting if this node heard from it,
/// or started, within the last election timeout.
fn leaves_a_majority(local: &Local, consensus: &Consensus, peers: &PeerTable, planned: &ConfChangeV2) -> Result<bool> {
    let (mut voters, mut fewer) = (local.cluster.voters.clone(), false);
    for single in &planned.changes {
        let voted = voters.contains(&single.node_id);
        voters.retain(|id| *id != single.node_id);
        if single.change_type == ConfChangeType::AddNode as i32 {
            voters.push(single.node_id);
        } else {
            fewer |= voted;
        }
    }
    let progress = |id: NodeId| consensus.progress(id).is_some_and(|progress| progress.recent_active);
    let up = |id: NodeId| id == local.id || progress(id) || peers.info(id).is_some_and(|info| info.connected);
    let down: Vec<NodeId> = voters.iter().copied().filter(|id| !up(*id)).collect();
    if !fewer || down.len().saturating_mul(2) < voters.len() {
        return Ok(true);
    }
    let patience = u64::try_from(local.config.election_timeout().as_micros()).unwrap_or(u64::MAX);
    let spoke = |id: &NodeId| peers.info(*id).map_or(local.began, |info| info.at);
    if down.iter().any(|id| local.now.saturating_sub(spoke(id)) <= patience) {
        return Ok(false);
    }
    Err(Error::not_done(
        ErrorCode::Membership,
        format!(
            "the remaining voters would be {voters:?}, but {down:?} cannot be reached, so there would be \
             no majority and no leader; remove, replace or start those voters first"
        ),
    ))
}

/// Returns the change with promotions of lagging learners deferred: they are marked, and promoted once
/// they catch up. A learner without the log does not vote (S11, cluster bootstrap), so as a voter it could block
/// elections.
fn postponed(local: &Local, consensus: &Consensus, change: &Change) -> Change {
    let mut change = change.clone();
    for step in change.steps.iter_mut().filter(|s| s.kind() == StepKind::Promote) {
        let waits = local.cluster.is_learner(step.id) && !has_caught_up(consensus, step.id);
        if let Some(member) = local.cluster.member(step.id).filter(|_| waits) {
            *step = Step::new(StepKind::AddVoter, step.id, &member.addr);
        }
    }
    change
}

fn has_caught_up(consensus: &Consensus, id: NodeId) -> bool {
    let last = consensus.last_index();
    let progress = consensus.progress(id);
    progress.is_some_and(|p| p.recent_active && p.matched > 0 && last.saturating_sub(p.matched) <= 1000)
}

impl Core {
    pub(crate) fn propose_change(&mut self, change: &Change, origin: Origin) -> Result<Proposed> {
        let planned = plan_change(&self.local, &mut self.consensus, &self.peers, &mut self.transfers, change)?;
        Ok(self.append_planned(EntryKind::ChangeMembers, planned, origin))
    }

    /// Promotes a learner that is marked to become a voter, once it has caught up.
    pub(crate) fn promote_learners(&mut self) {
        if !self.takes_proposals() || self.consensus.has_pending_conf() || self.local.cluster.is_joint() {
            return;
        }
        let waiting =
            |m: &&Member| m.promote && self.local.cluster.is_learner(m.id) && has_caught_up(&self.consensus, m.id);
        let ready = self.local.cluster.members().iter().find(waiting);
        if let Some(id) = ready.map(|m| m.id) {
            // This fails only if the promotion has just become unnecessary. The next tick checks again.
            let _ = self.propose_change(&Change::of(&[MemberChange::Promote { id }]), self.local.origin(u64::MAX));
        }
    }
}
