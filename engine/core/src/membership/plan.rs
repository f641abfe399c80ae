//! Plans a membership change: given the current members, turns it into one raft conf change or rejects it
//! with a reason (S12, ids are never reused; S13, members at their index).

use std::collections::BTreeMap;

use prost::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};

use super::change::{Change, Step, StepKind};
use crate::peers::handshake::wiped;
use crate::types::address;
use crate::types::cluster::{ClusterState, Member, NodeId, too_high};
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::wire::MembershipContext;

/// Turns a change into a conf change for the current cluster, or rejects it with a reason. Returns `None` if
/// there is nothing to do.
pub fn plan(change: &Change, cluster: &ClusterState) -> Result<Option<ConfChangeV2>> {
    names_each_once(change, cluster)?;
    let mut plan =
        Plan { change, cluster, singles: Vec::new(), records: Vec::new(), voters_after: cluster.voters.clone() };
    for step in &change.steps {
        plan.step(step)?;
    }
    if plan.singles.is_empty() {
        return Ok(None);
    }
    plan.leaves_a_cluster()?;
    let context = MembershipContext { members: plan.records }.encode_to_vec();
    Ok(Some(ConfChangeV2 { transition: ConfChangeTransition::Auto as i32, changes: plan.singles, context }))
}

fn refuse<T>(message: String) -> Result<T> {
    Err(Error::not_done(ErrorCode::Membership, message).lasting())
}

fn names_each_once(change: &Change, cluster: &ClusterState) -> Result<()> {
    for (at, Step { id, .. }) in change.steps.iter().enumerate() {
        if *id == 0 {
            return refuse("0 is not a valid node id; use an id above 0".into());
        }
        if let Some(why) = too_high(*id).filter(|_| cluster.member(*id).is_none()) {
            return refuse(why);
        }
        if change.steps.iter().take(at).any(|earlier| earlier.id == *id) {
            return refuse(format!("node {id} is named twice in one change; name each node once"));
        }
    }
    Ok(())
}

struct Plan<'a> {
    change: &'a Change,
    cluster: &'a ClusterState,
    singles: Vec<ConfChangeSingle>,
    /// The new records of the members that this change adds or changes.
    records: Vec<Member>,
    voters_after: Vec<NodeId>,
}

impl Plan<'_> {
    fn step(&mut self, step: &Step) -> Result<()> {
        let (id, cluster) = (step.id, self.cluster);
        let no_member = |remedy: &str| refuse(format!("node {id} is not a member{remedy}"));
        match (step.kind(), cluster.member(id)) {
            (StepKind::AddVoter | StepKind::AddLearner, present) => {
                if cluster.is_removed(id) {
                    return refuse(format!(
                        "id {id} belonged to a removed member and cannot be reused; choose a new id"
                    ));
                }
                address::dialable("addr", &step.addr, false)?;
                match present {
                    Some(member) => return self.add_again(step, member),
                    None => return self.add(step),
                }
            }
            (StepKind::Promote, None) => return no_member("; add it first"),
            (StepKind::Promote, Some(_)) if cluster.is_voter(id) => {}
            (StepKind::Promote, Some(member)) => {
                self.records.push(Member { promote: false, ..member.clone() });
                self.put(id, ConfChangeType::AddNode);
            }
            (StepKind::Demote | StepKind::UpdateAddress, None) => {
                let members: Vec<NodeId> = cluster.member_ids().collect();
                return no_member(&format!("; the members are {members:?}"));
            }
            (StepKind::Demote, Some(member)) if cluster.is_learner(id) && !member.promote => {}
            (StepKind::Demote, Some(member)) => {
                // A learner that is marked with `promote` would be promoted automatically.
                self.records.push(Member { promote: false, ..member.clone() });
                self.put(id, ConfChangeType::AddLearnerNode);
            }
            (StepKind::Remove, None) => {}
            (StepKind::Remove, Some(_)) => self.put(id, ConfChangeType::RemoveNode),
            (StepKind::UpdateAddress, Some(member)) if member.addr == step.addr => {}
            (StepKind::UpdateAddress, Some(member)) => {
                address::dialable("addr", &step.addr, false)?;
                self.records.push(Member { addr: step.addr.clone(), ..member.clone() });
                self.put(
                    id,
                    if cluster.is_voter(id) { ConfChangeType::AddNode } else { ConfChangeType::AddLearnerNode },
                );
            }
            (StepKind::Unknown, _) => {
                return refuse(format!("this node does not support membership change type {}; upgrade it", step.kind));
            }
        }
        Ok(())
    }

    fn put(&mut self, id: NodeId, kind: ConfChangeType) {
        match kind {
            ConfChangeType::AddNode if !self.voters_after.contains(&id) => self.voters_after.push(id),
            ConfChangeType::AddNode => {}
            _ => self.voters_after.retain(|voter| *voter != id),
        }
        self.singles.push(ConfChangeSingle { change_type: kind as i32, node_id: id });
    }

    fn add(&mut self, step: &Step) -> Result<()> {
        // A join from the address of a present member replaces that member in the same step (S12,
        // ids are never reused).
        if let Some(old) = self.cluster.member_at(&step.addr)
            && !self.change.steps.iter().any(|other| other.id == old.id)
        {
            // In a manual change, that would be an unrequested removal.
            if step.directory.is_empty() {
                return refuse(format!(
                    "{addr} is the address of member {old}; use another address, or replace that member: \
                         raftify_cli member replace ADDR {old} {id} {addr}",
                    addr = step.addr,
                    old = old.id,
                    id = step.id
                ));
            }
            self.put(old.id, ConfChangeType::RemoveNode);
        }
        let (addr, directory) = (step.addr.clone(), step.directory.clone());
        self.records.push(Member { id: step.id, addr, directory, promote: step.kind() == StepKind::AddVoter });
        // Even a new voter starts as a learner. It therefore cannot replace the last voter, which would leave
        // no node to lead.
        self.put(step.id, ConfChangeType::AddLearnerNode);
        Ok(())
    }

    /// Plans to add a node that is already a member: it is rejoining, or changing its role.
    fn add_again(&mut self, step: &Step, member: &Member) -> Result<()> {
        let (id, recorded) = (step.id, &member.directory);
        if !step.directory.is_empty() && !recorded.is_empty() && *recorded != step.directory {
            return Err(Error::not_done(
                ErrorCode::WrongDirectory,
                format!("node {id} is recorded with a different directory: {}", wiped()),
            ));
        }
        // In a manual change, a different address most likely means a mistyped id, and would redirect all
        // peers away from a running node. (A joining node supplies its own address.)
        if step.directory.is_empty() && member.addr != step.addr && !member.addr.is_empty() {
            return refuse(format!(
                "node {id} is already a member at {}; to move it to {}, update its address, or else use \
                 another id",
                member.addr, step.addr
            ));
        }
        let to_vote = step.kind() == StepKind::AddVoter;
        let (votes, learns) = (self.cluster.is_voter(id), self.cluster.is_learner(id));
        // A learner that is marked with `promote` is on its way to be a voter already.
        let done = if to_vote { votes || (learns && member.promote) } else { learns && !member.promote };
        if done && member.addr == step.addr && (step.directory.is_empty() || !recorded.is_empty()) {
            return Ok(());
        }
        let directory = if recorded.is_empty() { step.directory.clone() } else { recorded.clone() };
        // The mark `promote` makes the leader promote the member once it has caught up.
        self.records.push(Member { id, addr: step.addr.clone(), directory, promote: to_vote && !votes });
        self.put(id, if to_vote && votes { ConfChangeType::AddNode } else { ConfChangeType::AddLearnerNode });
        Ok(())
    }

    fn leaves_a_cluster(&self) -> Result<()> {
        let (cluster, voters) = (self.cluster, &self.voters_after);
        if let Some((addr, one, other)) = self.shared_address() {
            return refuse(format!(
                "members {one} and {other} would both have the address {addr}; use different addresses, or \
                 remove one of them in the same change"
            ));
        }
        if voters.is_empty() {
            return refuse("this would leave the cluster without a voter; add another voter first".into());
        }
        // A voter whose directory is not recorded has never joined and may not vote (S11, cluster
        // bootstrap). If half of the voters were like that, no leader could be elected again.
        let absent: Vec<NodeId> =
            voters.iter().copied().filter(|id| cluster.recorded_directory(*id).is_none()).collect();
        if cluster.incarnation().is_some() && absent.len().saturating_mul(2) >= voters.len() {
            return refuse(format!(
                "the remaining voters would be {voters:?}, but {absent:?} have never joined, so no majority \
                 could elect a leader; start them first, or remove them too"
            ));
        }
        Ok(())
    }

    /// Finds an address that two members would have after this change. A node that dials one of
    /// them would reach the other.
    fn shared_address(&self) -> Option<(&str, NodeId, NodeId)> {
        let gone = ConfChangeType::RemoveNode as i32;
        let goes = |id: NodeId| self.singles.iter().any(|s| s.node_id == id && s.change_type == gone);
        let stays = |id: NodeId| !goes(id) && !self.records.iter().any(|record| record.id == id);
        let mut held: BTreeMap<&str, NodeId> =
            self.cluster.members().iter().filter(|m| stays(m.id)).map(|m| (m.addr.as_str(), m.id)).collect();
        let named = self.records.iter().filter(|record| !record.addr.is_empty());
        named.into_iter().find_map(|record| {
            let other = held.insert(&record.addr, record.id)?;
            Some((record.addr.as_str(), other, record.id))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::request::MemberChange;

    fn three() -> ClusterState {
        ClusterState::founding(&(1..=3).map(|id| (id, format!("h:{id}"))).collect())
    }

    #[test]
    fn a_join_from_a_members_address_replaces_it_in_the_same_step() {
        let planned = plan(&Change::join(4, "h:3", &[7; 16], false), &three()).unwrap().unwrap();
        assert_eq!(
            planned.changes.iter().map(|c| (c.change_type, c.node_id)).collect::<Vec<_>>(),
            [(ConfChangeType::RemoveNode as i32, 3), (ConfChangeType::AddLearnerNode as i32, 4)]
        );
    }

    #[test]
    fn what_makes_no_sense_is_refused_with_a_reason() {
        let mut cluster = three();
        cluster.drop_member(9);
        let table: Vec<(Vec<MemberChange>, &str)> = vec![
            (
                vec![MemberChange::Add { id: 9, addr: "h:9".into(), learner: false }],
                "id 9 belonged to a removed member",
            ),
            (vec![MemberChange::Add { id: 0, addr: "h:9".into(), learner: false }], "0 is not a valid node id"),
            (
                vec![MemberChange::Add { id: u64::MAX, addr: "h:9".into(), learner: false }],
                "id 18446744073709551615 is above",
            ),
            (vec![MemberChange::Promote { id: 8 }], "node 8 is not a member; add it first"),
            (vec![MemberChange::Add { id: 8, addr: "h:2".into(), learner: false }], "h:2 is the address of member 2"),
            (vec![MemberChange::Remove { id: 1 }, MemberChange::Remove { id: 1 }], "node 1 is named twice"),
            (
                vec![MemberChange::Add { id: 1, addr: "h:9".into(), learner: false }],
                "node 1 is already a member at h:1; to move it to h:9, update its address",
            ),
            (
                vec![MemberChange::UpdateAddress { id: 2, addr: "h:1".into() }],
                "members 1 and 2 would both have the address h:1",
            ),
            (
                [8, 7].map(|id| MemberChange::Add { id, addr: "h:9".into(), learner: true }).to_vec(),
                "members 8 and 7 would both have the address h:9",
            ),
            (vec![MemberChange::Demote { id: 8 }], "node 8 is not a member; the members are [1, 2, 3]"),
            (
                vec![MemberChange::UpdateAddress { id: 8, addr: "h:8".into() }],
                "node 8 is not a member; the members are [1, 2, 3]",
            ),
            ((1..=3).map(|id| MemberChange::Remove { id }).collect(), "this would leave the cluster without a voter"),
        ];
        for (changes, reason) in table {
            let error = plan(&Change::of(&changes), &cluster).unwrap_err();
            assert!(error.message.starts_with(reason), "{}", error.message);
            assert_eq!((error.committed, error.retryable()), (crate::Committed::No, false), "{error}");
        }
    }

    #[test]
    fn a_step_that_only_a_newer_version_knows_is_refused() {
        let change = Change { steps: vec![Step { kind: 7, ..Step::new(StepKind::Remove, 2, "") }] };
        let sent = Change::decode(change.encode_to_vec().as_slice()).unwrap();
        assert!(plan(&sent, &three()).unwrap_err().message.contains("membership change type 7; upgrade it"));
    }

    #[test]
    fn a_change_that_would_leave_it_to_members_who_never_joined_is_refused() {
        let mut cluster = three();
        cluster.incarnation = vec![1; 16];
        for id in [2, 3] {
            cluster.member_mut(id).unwrap().directory = vec![id as u8; 16];
        }
        let remove = |id| plan(&Change::of(&[MemberChange::Remove { id }]), &cluster);
        assert!(remove(2).unwrap_err().message.contains("[1] have never joined"));
        assert!(remove(1).unwrap().is_some());
    }

    #[test]
    fn an_address_that_nobody_can_dial_is_not_recorded() {
        for addr in ["", "nowhere", "a b:1", "0.0.0.0:5", "[::]:5", "127.0.0.1:0", "http://a:1"] {
            for change in [
                MemberChange::Add { id: 8, addr: addr.into(), learner: false },
                MemberChange::Add { id: 8, addr: addr.into(), learner: true },
                MemberChange::UpdateAddress { id: 2, addr: addr.into() },
            ] {
                let error = plan(&Change::of(std::slice::from_ref(&change)), &three()).unwrap_err();
                assert_eq!(
                    (error.code, error.field.as_deref()),
                    (ErrorCode::InvalidConfig, Some("addr")),
                    "{change:?}"
                );
                assert!(error.message.contains(&format!("{addr:?}")), "{error}");
            }
        }
    }

    #[test]
    fn members_may_change_places_in_one_step() {
        let at = |id, addr: &str| MemberChange::UpdateAddress { id, addr: addr.into() };
        let add = |id, addr: &str| MemberChange::Add { id, addr: addr.into(), learner: true };
        for changes in [
            vec![at(1, "h:2"), at(2, "h:1")],
            vec![MemberChange::Remove { id: 1 }, at(2, "h:1")],
            vec![at(2, "h:9"), add(8, "h:2")],
            vec![add(8, "h:9"), add(7, "h:10")],
            // Member 3 has this address already.
            vec![add(3, "h:3"), at(1, "h:9")],
        ] {
            assert!(plan(&Change::of(&changes), &three()).unwrap().is_some(), "{changes:?}");
        }
        // A member that has moved states its new address when it joins again. That must not be
        // another member's address.
        let mut cluster = three();
        cluster.member_mut(1).unwrap().directory = vec![7; 16];
        let moved = |addr| plan(&Change::join(1, addr, &[7; 16], false), &cluster);
        assert!(moved("h:9").unwrap().is_some());
        assert!(moved("h:2").unwrap_err().message.starts_with("members 2 and 1 would both have the address h:2"));
    }

    /// The plans for a member that is added once more, moved, promoted or demoted. Node 3 is a
    /// voter, node 4 a learner, and node 5 a learner that will be promoted. Node 6 is a voter whose
    /// directory is not recorded.
    #[test]
    fn a_step_changes_what_it_says_of_a_member_and_nothing_else() {
        use ConfChangeType::{AddLearnerNode, AddNode};
        let mut cluster = three();
        for id in [4, 5, 6] {
            cluster.put_member(Member { id, addr: format!("h:{id}"), directory: vec![], promote: id == 5 });
        }
        for id in [3, 4, 5] {
            cluster.member_mut(id).unwrap().directory = vec![id as u8; 16];
        }
        (cluster.voters, cluster.learners) = (vec![1, 2, 3, 6], vec![4, 5]);
        let add = |id, learner| Change::of(&[MemberChange::Add { id, addr: format!("h:{id}"), learner }]);
        let at = |id, addr: &str| Change::of(&[MemberChange::UpdateAddress { id, addr: addr.into() }]);
        let directory = |id: u64| vec![id as u8; 16];
        // The change; then, if anything is to be done: the member's new role, whether it will be
        // promoted, its address, and its directory.
        type Done = Option<(ConfChangeType, bool, &'static str, Vec<u8>)>;
        let cases: Vec<(Change, Done)> = vec![
            (add(3, false), None),
            (add(3, true), Some((AddLearnerNode, false, "h:3", directory(3)))),
            (add(4, true), None),
            (add(4, false), Some((AddLearnerNode, true, "h:4", directory(4)))),
            (add(5, false), None),
            (add(5, true), Some((AddLearnerNode, false, "h:5", directory(5)))),
            (add(8, true), Some((AddLearnerNode, false, "h:8", vec![]))),
            (add(8, false), Some((AddLearnerNode, true, "h:8", vec![]))),
            (Change::join(6, "h:6", &directory(6), false), Some((AddNode, false, "h:6", directory(6)))),
            (Change::join(3, "h:9", &directory(3), false), Some((AddNode, false, "h:9", directory(3)))),
            (Change::join(4, "h:9", &directory(4), true), Some((AddLearnerNode, false, "h:9", directory(4)))),
            (at(3, "h:9"), Some((AddNode, false, "h:9", directory(3)))),
            (at(4, "h:9"), Some((AddLearnerNode, false, "h:9", directory(4)))),
            (at(5, "h:9"), Some((AddLearnerNode, true, "h:9", directory(5)))),
            (Change::of(&[MemberChange::Promote { id: 4 }]), Some((AddNode, false, "h:4", directory(4)))),
            (Change::of(&[MemberChange::Demote { id: 3 }]), Some((AddLearnerNode, false, "h:3", directory(3)))),
        ];
        for (change, expected) in cases {
            let planned = plan(&change, &cluster).unwrap();
            let done = planned.map(|planned| {
                let members = MembershipContext::decode(planned.context.as_slice()).unwrap().members;
                let ([one], [member]) = (planned.changes.as_slice(), members.as_slice()) else { panic!("{change:?}") };
                assert_eq!((one.node_id, member.id), (change.steps[0].id, change.steps[0].id));
                (one.change_type, member.promote, member.addr.clone(), member.directory.clone())
            });
            let expected =
                expected.map(|(kind, promote, addr, directory)| (kind as i32, promote, addr.into(), directory));
            assert_eq!(done, expected, "{change:?}");
        }
    }

    #[test]
    fn one_voter_takes_the_place_of_all_others_in_one_step() {
        let mut cluster = three();
        (cluster.voters, cluster.learners) = (vec![1], vec![2, 3]);
        let changes = [MemberChange::Promote { id: 2 }, MemberChange::Remove { id: 1 }];
        assert!(plan(&Change::of(&changes), &cluster).unwrap().is_some());
        let changes = [MemberChange::Demote { id: 1 }];
        assert!(plan(&Change::of(&changes), &cluster).is_err());
    }

    #[test]
    fn a_member_of_an_id_that_nobody_would_be_given_any_more_can_still_be_removed() {
        let mut cluster = three();
        cluster.put_member(Member { id: NodeId::MAX, addr: "h:9".into(), ..Member::default() });
        let changes = [MemberChange::Remove { id: NodeId::MAX }];
        assert!(plan(&Change::of(&changes), &cluster).unwrap().is_some());
    }

    #[test]
    fn what_is_so_already_needs_no_step() {
        let changes = [MemberChange::Promote { id: 1 }, MemberChange::Remove { id: 77 }];
        assert_eq!(plan(&Change::of(&changes), &three()).unwrap(), None);
    }

    #[test]
    fn s11_an_id_that_is_known_does_not_join_with_another_directory() {
        let mut cluster = three();
        cluster.member_mut(3).unwrap().directory = vec![7; 16];
        let join = |directory: &[u8]| plan(&Change::join(3, "h:3", directory, false), &cluster);
        assert_eq!(join(&[7; 16]).unwrap(), None, "it asks again");
        assert_eq!(join(&[8; 16]).unwrap_err().code, ErrorCode::WrongDirectory);
    }
}
