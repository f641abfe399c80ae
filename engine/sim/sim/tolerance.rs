//! Decides which losses and membership changes the cluster can tolerate.
//!
//! A loss uses up one of the failures that the cluster tolerates, until its member is removed. So
//! nothing may be lost that would leave a configuration without a majority, and no healthy member
//! may be taken out of the voting where that would do so. No cluster survives such an operator.

use raftify_core::types::cluster::ClusterState;

use super::act::Alter;
use super::units::SECOND;
use super::world::World;

/// The longest time for which the network may keep a request whose caller has no certain answer.
const MAY_STILL_COME: u64 = 12 * SECOND;

impl World {
    /// Returns the members as they are known to the node that has applied most.
    fn newest_view(&self) -> Option<ClusterState> {
        let lives = self.hosts.values().filter_map(|h| h.life.as_ref());
        lives.max_by_key(|l| l.core.positions().core_applied).map(|l| l.core.cluster().clone())
    }

    fn is_lost(&self, id: u64) -> bool {
        self.hosts.get(&id).is_some_and(|h| h.lost)
    }

    /// Whether every configuration that a node uses keeps a majority of healthy voters without this
    /// node.
    fn can_do_without(&self, id: u64) -> bool {
        let well = |voter: &&u64| **voter != id && !self.is_lost(**voter);
        let lives = self.hosts.values().filter_map(|h| h.life.as_ref());
        lives.map(|l| l.core.cluster()).all(|cluster| {
            // A learner may become a voter before its loss is noticed, and before any other learner
            // does (seed 221836601).
            let soon: Vec<u64> =
                cluster.voters.iter().chain(cluster.learners.iter().filter(|id| !well(id))).copied().collect();
            let halves = [&cluster.voters, &cluster.voters_outgoing, &soon];
            halves.iter().all(|half| half.is_empty() || half.iter().filter(well).count() > half.len() / 2)
        })
    }

    pub(super) fn may_lose(&self, id: u64) -> bool {
        let there = self.profile.wipes > 0 && self.hosts.get(&id).is_some_and(|h| !h.lost && !h.retired);
        let Some(cluster) = self.newest_view().filter(|_| there) else { return false };
        // The limit of S11 (cluster bootstrap): every member must be up and know whose directory it was.
        let knows = |member: &u64| {
            let life = self.hosts.get(member).and_then(|h| h.life.as_ref());
            *member == id
                || self.is_lost(*member)
                || life.is_some_and(|l| l.core.cluster().recorded_directory(id).is_some())
        };
        let members: Vec<u64> = cluster.members().iter().map(|m| m.id).collect();
        members.contains(&id)
            && !self.could_found_anew(id)
            && members.iter().all(knows)
            && !self.removal_may_come()
            && self.can_do_without(id)
    }

    /// Whether the node could found a new cluster after a loss. That is so if it is a majority by
    /// itself (seed 6027491), or if another of its founders has never learned what they founded,
    /// even if that founder was removed since (seed 7004465).
    fn could_found_anew(&self, id: u64) -> bool {
        let Some(founding) = self.hosts.get(&id).map(|h| &h.founding) else { return false };
        let unaware = |other: u64| {
            let host = self.hosts.get(&other).filter(|h| other != id && !h.retired);
            host.is_some_and(|h| h.disk.synced.identity.incarnation.is_none())
        };
        founding.voters.len() == 1 || founding.members().iter().any(|m| unaware(m.id))
    }

    /// Whether an earlier request may still take a healthy member out of the voting. The request
    /// may be on its way, or in a log, where it may wait for its commit as long as no leader stays
    /// (seed 129466052).
    fn removal_may_come(&self) -> bool {
        let now = self.now;
        self.clients.removals.values().any(|until| until.is_none_or(|until| now < until))
            || self.hosts.values().any(|h| !h.retired && h.disk.may_change_members())
    }

    /// Whether a reasonable operator asks for this now: while a lost member has a vote, no healthy
    /// one may lose its vote.
    pub fn is_sane(&self, changes: &[Alter]) -> bool {
        let takes_away = |change: &Alter| match change {
            Alter::Remove(id) | Alter::Demote(id) => !self.is_lost(*id),
            Alter::Add { .. } | Alter::Promote(_) | Alter::Address { .. } => false,
        };
        !changes.iter().any(takes_away) || !self.has_lost_voters()
    }

    pub fn has_lost_voters(&self) -> bool {
        let lives = self.hosts.values().filter_map(|h| h.life.as_ref());
        let votes = |l: &super::host::Life| {
            let cluster = l.core.cluster();
            cluster.voters.iter().chain(&cluster.voters_outgoing).any(|id| self.is_lost(*id))
        };
        lives.into_iter().any(votes)
    }

    pub fn has_lost_members(&self) -> bool {
        let lives = self.hosts.values().filter_map(|h| h.life.as_ref());
        lives.into_iter().any(|l| l.core.cluster().members().iter().any(|m| self.is_lost(m.id)))
    }

    /// Notes that the outcome of this request is unknown: it may be in a log, or on its way.
    pub fn may_have_removed(&mut self, token: u64) {
        let until = self.now + MAY_STILL_COME;
        if let Some(known) = self.clients.removals.get_mut(&token) {
            *known = Some(until);
        }
    }

    /// Whether the node is lost, and no other node has taken its address since, or is about to.
    pub fn is_to_be_replaced(&self, id: u64) -> bool {
        let lost = self.hosts.get(&id).filter(|h| h.lost && !h.addr.is_empty());
        lost.is_some_and(|h| !self.clients.reserves(&h.addr))
    }
}
