//! Tracks whether entries and forwards still pass between the leader and each member (S42, choice of leader).
//! Heartbeats have their own connection, so they prove nothing about that.

use std::collections::{BTreeMap, BTreeSet};

use raft::ProgressState;

use crate::clock::{Micros, micros};
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;
use crate::types::handover::Direction;
use crate::types::wire::Forward;

/// For how long a value that should advance has stayed the same. It adds up ticks, so a pause does not count.
#[derive(Default)]
pub(super) struct Stall<T> {
    last: T,
    pub duration: Micros,
}

impl<T: PartialEq> Stall<T> {
    pub fn tick(&mut self, local: &Local, value: T, should_advance: bool) {
        let is_stalled = should_advance && value == self.last;
        self.duration = if is_stalled { self.duration.saturating_add(micros(local.config.tick_interval)) } else { 0 };
        self.last = value;
    }
}

#[derive(Default)]
struct Link {
    /// Of the member's stored index and its `busy_ticks`.
    entries: Stall<(u64, u64)>,
    forwards: Stall<u64>,
}

#[derive(Default)]
pub(crate) struct Traffic {
    pub(super) commits: Stall<u64>,
    /// Empty unless this node leads.
    links: BTreeMap<NodeId, Link>,
    /// The start and the number of the newest forward from each member.
    received_forwards: BTreeMap<NodeId, (u64, u64)>,
    /// The peers from which a part of a large message has arrived since the last tick.
    pub arriving: BTreeSet<NodeId>,
    /// This and the next field are for this node's own report.
    pub busy_ticks: u64,
    pub sent_forward: u64,
}

/// Whether a member has responded recently on any connection, and has reported no reason to refuse entries.
pub(super) fn is_cooperating(local: &Local, peers: &PeerTable, id: NodeId) -> bool {
    let responds = peers.info(id).is_some_and(|info| local.is_recent(info.at));
    responds && peers.report(id).is_none_or(|report| report.can_serve && !report.is_stopping)
}

impl Traffic {
    pub fn forward_received(&mut self, from: NodeId, forward: &Forward) {
        let number = self.received_forward(from, forward.start).max(forward.number);
        self.received_forwards.insert(from, (forward.start, number));
    }

    fn received_forward(&self, from: NodeId, start: u64) -> u64 {
        self.received_forwards.get(&from).filter(|(known, _)| *known == start).map_or(0, |(_, number)| *number)
    }

    pub(super) fn leader_changed(&mut self) {
        self.links.clear();
        self.sent_forward = 0;
    }

    /// `is_busy` is whether this node is still storing or applying what it has received.
    pub fn tick(&mut self, local: &Local, consensus: &Consensus, peers: &PeerTable, is_busy: bool) {
        let arriving = std::mem::take(&mut self.arriving);
        self.received_forwards.retain(|id, _| local.cluster.member(*id).is_some());
        let has_uncommitted = consensus.is_leader() && consensus.commit_index() < consensus.last_index();
        self.commits.tick(local, consensus.commit_index(), has_uncommitted);
        if !consensus.is_leader() {
            let is_busy = is_busy || arriving.contains(&consensus.leader_id());
            self.busy_ticks = self.busy_ticks.saturating_add(u64::from(is_busy));
            return;
        }

        for id in local.cluster.member_ids().filter(|id| *id != local.id) {
            let report = peers.report(id);
            let reported = report.and_then(|report| report.traffic.as_ref());
            let is_cooperating = is_cooperating(local, peers, id);
            let received = report.map_or(0, |report| self.received_forward(id, report.start));
            let link = self.links.entry(id).or_default();

            let stored = consensus.match_index(id);
            let lacks_entries = stored < consensus.last_index() && !needs_snapshot(consensus, id);
            let busy_ticks = reported.map_or(0, |it| it.busy_ticks);
            link.entries.tick(local, (stored, busy_ticks), is_cooperating && lacks_entries);

            let is_waiting = reported.is_some_and(|it| it.sent_forward > received || !it.reaches.contains(&local.id));
            link.forwards.tick(local, received, is_cooperating && is_waiting && !arriving.contains(&id));
        }
    }

    pub(super) fn stalled_for(&self, id: NodeId, direction: Direction) -> Micros {
        self.links.get(&id).map_or(0, |link| match direction {
            Direction::EntriesToVoters => link.entries.duration,
            Direction::CommandsToLeader => link.forwards.duration,
        })
    }
}

/// A snapshot can take long, so such a member shows neither that entries pass nor that they do not.
pub(super) fn needs_snapshot(consensus: &Consensus, id: NodeId) -> bool {
    let is_beyond_log =
        |it: &raft::Progress| it.state == ProgressState::Snapshot || it.next_idx < consensus.log().first();
    consensus.waits_for_snapshot(id) || consensus.progress(id).is_some_and(is_beyond_log)
}
