//! Membership changes: what a request asks for, whether it has been achieved, and the membership after raft
//! applies a step (S12, ids are never reused; S13, members at their index). The step itself is computed in
//! `plan`.

use prost::Message as _;
use raft::eraftpb::{ConfChangeType, ConfChangeV2, ConfState};

use crate::known_bugs::{self, Bug};
use crate::types::cluster::{ClusterState, Member, NodeId};
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::request::{MAX_CHANGES, MemberChange};
use crate::types::wire::MembershipContext;

/// A membership change on its way to the leader.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Change {
    #[prost(message, repeated, tag = "1")]
    pub steps: Vec<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum StepKind {
    Unknown = 0,
    /// Adds a voter. It is a learner first.
    AddVoter = 1,
    AddLearner = 2,
    Promote = 3,
    Demote = 4,
    Remove = 5,
    UpdateAddress = 6,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Step {
    #[prost(enumeration = "StepKind", tag = "1")]
    pub kind: i32,
    #[prost(uint64, tag = "2")]
    pub id: u64,
    #[prost(string, tag = "3")]
    pub addr: String,
    /// The directory of a joining node; empty when an id is added manually.
    #[prost(bytes = "vec", tag = "4")]
    pub directory: Vec<u8>,
}

impl Step {
    pub fn new(kind: StepKind, id: NodeId, addr: &str) -> Self {
        Step { kind: kind as i32, id, addr: addr.into(), directory: Vec::new() }
    }
}

impl Change {
    pub fn of(changes: &[MemberChange]) -> Self {
        let step = |change: &MemberChange| match change {
            MemberChange::Add { id, addr, learner: false } => Step::new(StepKind::AddVoter, *id, addr),
            MemberChange::Add { id, addr, learner: true } => Step::new(StepKind::AddLearner, *id, addr),
            MemberChange::Promote { id } => Step::new(StepKind::Promote, *id, ""),
            MemberChange::Demote { id } => Step::new(StepKind::Demote, *id, ""),
            MemberChange::Remove { id } => Step::new(StepKind::Remove, *id, ""),
            MemberChange::UpdateAddress { id, addr } => Step::new(StepKind::UpdateAddress, *id, addr),
        };
        Change { steps: changes.iter().map(step).collect() }
    }

    pub fn join(id: NodeId, addr: &str, directory: &[u8], learner: bool) -> Self {
        let kind = if learner { StepKind::AddLearner } else { StepKind::AddVoter };
        Change { steps: vec![Step { directory: directory.to_vec(), ..Step::new(kind, id, addr) }] }
    }

    /// Returns the address that this change gives a current member, if it differs from the recorded one.
    pub(crate) fn new_address(&self, id: NodeId, cluster: &ClusterState) -> Option<&str> {
        let member = cluster.member(id)?;
        let step = self.steps.iter().find(|step| step.id == id)?;
        let is_new = !step.addr.is_empty() && step.addr != member.addr;
        is_new.then_some(&step.addr)
    }

    /// The ids that this change names, each with the state that it is to reach.
    pub fn goals(&self) -> impl Iterator<Item = (NodeId, Goal)> + '_ {
        self.steps.iter().map(|step| {
            let goal = match step.kind() {
                StepKind::AddVoter | StepKind::Promote => Goal::Voter,
                StepKind::AddLearner | StepKind::Demote => Goal::Learner,
                StepKind::Remove => Goal::Gone,
                // An unknown step is never planned, so its goal does not matter.
                StepKind::UpdateAddress | StepKind::Unknown => Goal::At(step.addr.clone()),
            };
            (step.id, goal)
        })
    }
}

/// The state that a member has to reach for a change to be complete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Goal {
    Voter,
    Learner,
    Gone,
    At(String),
}

impl Goal {
    pub fn reached(&self, id: NodeId, cluster: &ClusterState) -> bool {
        match self {
            Goal::Voter => cluster.is_voter(id) && !cluster.is_joint(),
            // A learner that is marked with `promote` is about to be a voter.
            Goal::Learner => {
                cluster.learners.contains(&id) && !cluster.is_joint() && cluster.member(id).is_none_or(|m| !m.promote)
            }
            Goal::Gone => cluster.member(id).is_none() && !cluster.is_joint(),
            Goal::At(addr) => cluster.member(id).is_some_and(|m| m.addr == *addr),
        }
    }

    /// Whether another change has superseded this goal, so that there is no point in waiting.
    pub fn overtaken(&self, id: NodeId, cluster: &ClusterState) -> bool {
        let on_its_way =
            matches!(self, Goal::Voter) && cluster.is_learner(id) && cluster.member(id).is_some_and(|m| m.promote);
        !cluster.is_joint() && !on_its_way && !self.reached(id, cluster)
    }
}

/// The goals that a request waits for, and the index from which the cluster must be progressing towards them.
#[derive(Debug)]
pub struct AwaitedGoals {
    pub since: u64,
    pub goals: Vec<(NodeId, Goal)>,
}

/// Rejects a change that has too many steps.
pub fn bounded(change: &Change) -> Result<()> {
    let count = change.steps.len();
    if count > MAX_CHANGES {
        let text = format!("{count} membership changes in one request; the limit is {MAX_CHANGES}");
        return Err(Error::not_done(ErrorCode::InvalidArgument, text));
    }
    Ok(())
}

/// Updates the cluster after raft has applied a conf change. `conf` is raft's new configuration.
pub fn apply(cluster: &mut ClusterState, change: &ConfChangeV2, conf: &ConfState) {
    cluster.set_conf_state(conf);
    if let Ok(context) = MembershipContext::decode(change.context.as_slice()) {
        for mut member in context.members {
            // An entry since the change was planned may have recorded the directory. A recorded directory
            // never changes (S11, cluster bootstrap).
            if let Some(recorded) = cluster.member(member.id).map(|m| &m.directory).filter(|d| !d.is_empty()) {
                member.directory.clone_from(recorded);
            }
            cluster.put_member(member);
        }
    }
    for single in &change.changes {
        let id = single.node_id;
        if single.change_type == ConfChangeType::AddNode as i32 {
            if let Some(member) = cluster.member_mut(id) {
                member.promote = false;
            } else {
                cluster.put_member(Member { id, ..Default::default() });
            }
        }
    }
    // A member that is no longer in any set is removed permanently. A member that is only in the outgoing
    // half of a joint configuration is removed along with that half.
    let gone: Vec<NodeId> = cluster
        .member_ids()
        .filter(|id| !cluster.is_voter(*id) && !cluster.is_learner(*id) && !cluster.voters_outgoing.contains(id))
        .collect();
    for id in gone {
        cluster.drop_member(id);
    }
}

/// Returns the id of the member at this address, or else uses up the next one (S12, ids are never reused).
pub(crate) fn reserve_id_in(cluster: &mut ClusterState, addr: &str) -> NodeId {
    if let Some(member) = cluster.member_at(addr) {
        return member.id;
    }
    let mut id = cluster.next_id;
    if known_bugs::on(Bug::ReusesIds) {
        id = cluster.member_ids().max().unwrap_or(0).saturating_add(1);
    }
    cluster.next_id = cluster.next_id.max(id.saturating_add(1));
    id
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::eraftpb::ConfChangeSingle;

    use crate::membership::plan::plan;

    fn three() -> ClusterState {
        ClusterState::founding(&(1..=3).map(|id| (id, format!("h:{id}"))).collect())
    }

    fn kinds(change: &ConfChangeV2) -> Vec<(i32, u64)> {
        change.changes.iter().map(|c| (c.change_type, c.node_id)).collect()
    }

    #[test]
    fn a_new_voter_comes_as_a_learner_that_will_be_promoted() {
        let planned = plan(&Change::join(4, "h:4", &[7; 16], false), &three()).unwrap().unwrap();
        assert_eq!(kinds(&planned), [(ConfChangeType::AddLearnerNode as i32, 4)]);
        let mut after = three();
        let conf = ConfState { voters: vec![1, 2, 3], learners: vec![4], ..Default::default() };
        apply(&mut after, &planned, &conf);
        assert!(after.member(4).unwrap().promote);
        assert_eq!(after.next_id, 5);
    }

    #[test]
    fn a_learner_that_was_to_become_a_voter_is_demoted_by_taking_that_back() {
        let mut cluster = three();
        cluster.set_conf_state(&ConfState { voters: vec![1, 2], learners: vec![3], ..Default::default() });
        let demote = Change::of(&[MemberChange::Demote { id: 3 }]);
        assert_eq!(plan(&demote, &cluster).unwrap(), None, "it is and stays a learner");
        cluster.member_mut(3).unwrap().promote = true;
        assert!(demote.goals().all(|(id, goal)| !goal.reached(id, &cluster)), "it is about to be a voter");
        let planned = plan(&demote, &cluster).unwrap().unwrap();
        assert_eq!(kinds(&planned), [(ConfChangeType::AddLearnerNode as i32, 3)]);
        let conf = cluster.conf_state();
        apply(&mut cluster, &planned, &conf);
        assert_eq!(cluster.member(3), Some(&Member { id: 3, addr: "h:3".into(), ..Default::default() }));
        assert!(demote.goals().all(|(id, goal)| goal.reached(id, &cluster)));
    }

    #[test]
    fn a_directory_recorded_after_the_plan_was_made_stays() {
        let mut cluster = three();
        let move_it = MemberChange::UpdateAddress { id: 2, addr: "h:9".into() };
        let planned = plan(&Change::of(&[move_it]), &cluster).unwrap().unwrap();
        cluster.member_mut(2).unwrap().directory = vec![7; 16];
        let conf = cluster.conf_state();
        apply(&mut cluster, &planned, &conf);
        let member = cluster.member(2).unwrap();
        assert_eq!((member.addr.as_str(), member.directory.len()), ("h:9", 16));
    }

    #[test]
    fn who_leaves_with_the_old_half_of_two_is_a_member_until_then() {
        let mut cluster = three();
        let change = Change::of(&[MemberChange::Remove { id: 2 }, MemberChange::Remove { id: 3 }]);
        let planned = plan(&change, &cluster).unwrap().unwrap();
        let joint =
            ConfState { voters: vec![1], voters_outgoing: vec![1, 2, 3], auto_leave: true, ..Default::default() };
        apply(&mut cluster, &planned, &joint);
        // Their votes are needed during joint consensus, so they are still dialled and listened to.
        assert!([2, 3].iter().all(|id| cluster.member(*id).is_some() && !cluster.is_removed(*id)));
        apply(&mut cluster, &ConfChangeV2::default(), &ConfState { voters: vec![1], ..Default::default() });
        assert!([2, 3].iter().all(|id| cluster.member(*id).is_none() && cluster.is_removed(*id)));
    }

    /// The outgoing half still votes. A caller that is told too early that the change is complete may stop a
    /// node whose vote is needed.
    #[test]
    fn nothing_is_reached_or_overtaken_as_long_as_two_configurations_decide() {
        let mut cluster = three();
        cluster.put_member(Member { id: 4, addr: "h:4".into(), ..Default::default() });
        let whole = ConfState { voters: vec![1, 4], learners: vec![2], ..Default::default() };
        cluster.set_conf_state(&ConfState { voters_outgoing: vec![1, 2, 3], ..whole.clone() });
        let goals = [(4, Goal::Voter), (2, Goal::Learner), (9, Goal::Gone), (1, Goal::Learner), (2, Goal::Voter)];
        let seen = |cluster: &ClusterState| {
            goals.each_ref().map(|(id, goal)| (goal.reached(*id, cluster), goal.overtaken(*id, cluster)))
        };
        assert_eq!(seen(&cluster), [(false, false); 5]);
        cluster.set_conf_state(&whole);
        let (reached, overtaken) = ((true, false), (false, true));
        assert_eq!(seen(&cluster), [reached, reached, reached, overtaken, overtaken]);
    }

    #[test]
    fn who_was_made_a_voter_and_is_a_learner_again_stays_one() {
        let mut cluster = three();
        let joined = plan(&Change::join(4, "h:4", &[7; 16], false), &cluster).unwrap().unwrap();
        apply(&mut cluster, &joined, &ConfState { voters: vec![1, 2, 3], learners: vec![4], ..Default::default() });
        let add = ConfChangeSingle { change_type: ConfChangeType::AddNode as i32, node_id: 4 };
        let added = ConfChangeV2 { changes: vec![add], ..Default::default() };
        apply(&mut cluster, &added, &ConfState { voters: vec![1, 2, 3, 4], ..Default::default() });
        assert!(!cluster.member(4).unwrap().promote, "it would be promoted once more as soon as it is demoted");
    }

    #[test]
    fn a_removed_member_is_spent() {
        let mut cluster = three();
        let planned = plan(&Change::of(&[MemberChange::Remove { id: 2 }]), &cluster).unwrap().unwrap();
        apply(&mut cluster, &planned, &ConfState { voters: vec![1, 3], ..Default::default() });
        assert!(cluster.is_removed(2) && cluster.member(2).is_none());
    }
}
