//! The election timeout: how long a node waits for a leader before it campaigns, and when the timer is
//! paused.
//!
//! A sole voter campaigns immediately at startup, because its election is uncontested. But if the log or this
//! start's `peers` mention another node, that node gets time to connect first: it may know that this node's
//! directory is an older copy.
//!
//! Raft draws election timeouts from the thread's random generator. We derive them from the core's seed
//! instead, and draw a new one whenever raft restarts its timer.

use std::collections::BTreeMap;

use raft::eraftpb::EntryType;
use raft::StateRole;

use super::Core;
use crate::types::cluster::NodeId;
use crate::types::entry::Entry;
use crate::types::log_state::LogState;

#[derive(Default)]
pub(super) struct ElectionTimer {
    /// The term, role and leader for which the timeout was drawn. A change to any of them starts a new
    /// timeout.
    epoch: Option<(u64, StateRole, NodeId)>,
    ticks: usize,
    /// Whether the node campaigns as soon as it may, without a wait.
    at_once: bool,
}

/// Whether this node is the only one named by its log, committed or not, and by the `peers` of this
/// start.
fn is_alone(log: &LogState, entries: &[Entry], given: &BTreeMap<NodeId, String>) -> bool {
    let (id, cluster) = (log.identity.node_id, &log.cluster.cluster);
    let known = cluster.members().iter().map(|member| &member.id).chain(given.keys());
    log.identity.incarnation.is_some()
        && cluster.voters == [id]
        && cluster.voters_outgoing.is_empty()
        && known.into_iter().all(|known| *known == id)
        && entries.iter().all(|entry| entry.entry_type == EntryType::EntryNormal as i32)
}

impl ElectionTimer {
    pub fn new(log: &LogState, entries: &[Entry], given: &BTreeMap<NodeId, String>) -> Self {
        ElectionTimer { at_once: is_alone(log, entries, given), ..ElectionTimer::default() }
    }

    /// Lets the next tick draw a new election timeout.
    pub fn restart(&mut self) {
        self.epoch = None;
    }
}

impl Core {
    /// Whether raft's clock, and so the election timer, is running. It always runs on a leader and never on a
    /// removed node. Any other node first waits for five things:
    /// - a responsive disk (S4, hung disk);
    /// - a majority of initial members with fresh directories (S11, cluster bootstrap);
    /// - its entire log to be durable, because a voter that wins immediately must not lead with entries that
    ///   a crash could lose;
    /// - a newer copy of its directory, where there may be one (S21, older copies);
    /// - the index jump of a recovered cluster (S23, rebuilt clusters).
    pub(super) fn may_tick(&self) -> bool {
        if self.is_leader() {
            return true;
        }
        let log = &self.raw.raft.raft_log;
        self.removed.is_none()
            && !self.writes.hung()
            && log.last_index() == log.persisted
            && self.may_take_part()
            && self.pending_jump().is_none()
            && self.may_lead_copies((log.last_term(), log.last_index()))
    }

    pub(super) fn campaign_alone(&mut self) {
        if self.timer.at_once && self.may_tick() {
            self.timer.at_once = false;
            // This cannot fail: the only voter always wins.
            let _ = self.raw.campaign();
        }
    }

    pub(super) fn draw_election_timeout(&mut self) {
        let raft = &self.raw.raft;
        let epoch = (raft.term, raft.state, raft.leader_id);
        if self.timer.epoch != Some(epoch) {
            self.timer.epoch = Some(epoch);
            let (low, high) = self.config.election_range();
            // A node that could not serve requests waits longer, so that others win (S22, versions).
            let low = if self.is_held_back() { low.midpoint(high) } else { low };
            self.timer.ticks = self.rng.range(low, high) as usize;
        }
        self.raw.raft.set_randomized_election_timeout(self.timer.ticks);
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_cores::{command, founders, log, options};
    use super::super::CoreOptions;
    use super::*;
    use crate::types::cluster::{ClusterState, Member, Uid};

    #[test]
    fn a_lone_voter_with_data_leads_at_once_and_one_that_knows_of_others_waits_for_them() {
        let alone = || ClusterState::founding(&founders().into_iter().take(1).collect());
        let with_learner = || {
            let mut cluster = alone();
            cluster.put_member(Member { id: 2, addr: "h:2".into(), ..Member::default() });
            cluster.learners = vec![2];
            cluster
        };
        let change = |index| Entry { entry_type: EntryType::EntryConfChangeV2 as i32, ..command(index) };
        let peers = |count| founders().into_iter().take(count).collect();
        for (story, cluster, founded, entry, given, leads) in [
            ("alone", alone(), true, command(10), peers(0), true),
            ("peers that are itself", alone(), true, command(10), peers(1), true),
            ("it has still to found", alone(), false, command(10), peers(0), false),
            ("another one is to come", alone(), true, command(10), peers(2), false),
            ("another one may have been added", alone(), true, change(10), peers(0), false),
            ("a learner", with_learner(), true, command(10), peers(0), false),
            ("three voters", ClusterState::founding(&founders()), true, command(10), peers(0), false),
        ] {
            let mut cluster = cluster;
            let mut state = log(None, (9, cluster.clone()), 10);
            if founded {
                cluster.incarnation = Uid(9).to_bytes();
                (state.identity.incarnation, state.cluster.cluster) = (Some(Uid(9)), cluster);
            }
            let mut core = Core::new(CoreOptions { entries: vec![entry], given, ..options(state) }).unwrap();
            core.poll();
            assert_eq!(core.is_leader(), leads, "{story}");
        }
    }
}
