//! Ranks the voters as successors of this leader, and decides when one should replace it (S42, choice of leader).
//!
//! How far a node is behind is measured in time, because a thousand entries can take a millisecond or an hour.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::clock::{micros, Micros};
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;
use crate::types::error::{Error, ErrorCode, Result};

/// For how many election timeouts a voter that has not taken over ranks behind the others.
const RECENT_ATTEMPT_TIMEOUTS: u64 = 10;
/// For how many election timeouts a voter must be healthy before it replaces a leader that works.
const STEADY_TIMEOUTS: u64 = 5;
/// That time doubles with each such transfer to the same voter, at most this often.
const MAX_DOUBLINGS: u32 = 8;
/// A leader that has fallen behind during its own term stays, unless it lacks more entries than this.
const MAX_BACKLOG_ENTRIES: u64 = 1000;

/// How much of the log a voter has applied, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Applied {
    Only(u64),
    /// Its release sends no reports.
    Unknown,
    NearlyAll,
}

/// A voter's rank. Earlier fields count first, and the greatest rank is the best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_available: bool,
    can_serve: bool,
    /// Whether its log is complete enough for a transfer to succeed in time.
    has_caught_up: bool,
    failed_attempt: Reverse<Option<Micros>>,
    applied: Applied,
    priority: i64,
    applied_index: u64,
    stored_index: u64,
    id: NodeId,
}

impl Rank {
    fn is_healthy(&self) -> bool {
        self.is_available && self.can_serve && self.applied == Applied::NearlyAll
    }
}

/// The transfers to one run of a voter that this node has begun unasked.
struct Backoff {
    start: u64,
    transfers: u32,
}

#[derive(Default)]
pub(crate) struct Ranking {
    /// The commit index of between a half and one election timeout ago. A node that has not applied it is behind.
    due_index: u64,
    /// The next value of `due_index`, and when it was the commit index.
    next_due: (u64, Micros),
    /// For how many ticks this leader has been behind.
    ticks_behind: u64,
    healthy_since: BTreeMap<NodeId, Micros>,
    /// When this node last began a transfer to each voter that is not known to have taken over.
    attempts: BTreeMap<NodeId, Micros>,
    backoffs: BTreeMap<NodeId, Backoff>,
    /// The last term for which an operator or the application has chosen this node. Priorities do not undo that.
    pub requested_term: u64,
    /// Whether this node was asked to step down, and has not led since.
    pub has_stepped_down: bool,
}

fn election_timeouts(local: &Local, count: u64) -> Micros {
    micros(local.config.election_timeout()).saturating_mul(count)
}

fn other_voters(local: &Local) -> impl Iterator<Item = NodeId> + '_ {
    local.cluster.voters.iter().copied().filter(|id| *id != local.id)
}

impl Ranking {
    /// Tracks which nodes are behind. `applied_index` is this node's.
    pub fn tick(&mut self, local: &Local, consensus: &Consensus, peers: &PeerTable, applied_index: u64) {
        let (next_index, since) = self.next_due;
        if local.now.saturating_sub(since) >= election_timeouts(local, 1) / 2 {
            self.due_index = next_index;
            self.next_due = (consensus.commit_index(), local.now);
        }

        // Every node pauses for its snapshots, so another leader would be no better.
        let is_behind = consensus.is_leader() && self.is_behind(applied_index) && !local.config.machine_paused;
        self.ticks_behind = if is_behind { self.ticks_behind.saturating_add(1) } else { 0 };

        let is_healthy = |id: &NodeId| consensus.is_leader() && self.rank(local, consensus, peers, *id).is_healthy();
        let since = |id| (id, self.healthy_since.get(&id).copied().unwrap_or(local.now));
        self.healthy_since = other_voters(local).filter(is_healthy).map(since).collect();
    }

    pub fn is_behind(&self, applied_index: u64) -> bool {
        applied_index < self.due_index
    }

    pub fn transfer_began(&mut self, local: &Local, target: NodeId) {
        self.attempts.insert(target, local.now);
    }

    pub fn leader_changed(&mut self, consensus: &Consensus, peers: &PeerTable) {
        self.has_stepped_down &= !consensus.is_leader();
        // If a voter without reports soon hands leadership back, that is the only sign that it cannot serve.
        if peers.report(consensus.leader_id()).is_some() {
            self.attempts.remove(&consensus.leader_id());
        }
    }

    fn rank(&self, local: &Local, consensus: &Consensus, peers: &PeerTable, id: NodeId) -> Rank {
        let report = peers.report(id);
        let is_recent =
            |at: &Micros| local.now.saturating_sub(*at) <= election_timeouts(local, RECENT_ATTEMPT_TIMEOUTS);
        Rank {
            is_available: peers.is_available(local, consensus, id),
            can_serve: report.is_none_or(|report| report.can_serve),
            has_caught_up: peers.has_caught_up(local, consensus, id),
            failed_attempt: Reverse(self.attempts.get(&id).copied().filter(is_recent)),
            applied: match report {
                Some(report) if self.is_behind(report.applied_index) => Applied::Only(report.applied_index),
                Some(_) => Applied::NearlyAll,
                None => Applied::Unknown,
            },
            priority: report.map_or(0, |report| report.priority),
            applied_index: report.map_or(0, |report| report.applied_index),
            stored_index: consensus.match_index(id),
            id,
        }
    }

    /// Returns the best voter that is not in `excluded`.
    pub fn successor(
        &self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        excluded: &[NodeId],
    ) -> Result<NodeId> {
        let refuse = |message: &str| Error::not_done(ErrorCode::Membership, message);
        let candidates = other_voters(local).filter(|id| !excluded.contains(id));
        match candidates.map(|id| self.rank(local, consensus, peers, id)).max() {
            Some(best) if best.is_available => Ok(best.id),
            Some(_) => Err(refuse("no other voter has responded recently, so this node stays the leader")),
            None => {
                Err(refuse("there is no other voter to transfer leadership to; add or promote one first").lasting())
            }
        }
    }

    /// Returns the voter that should replace this leader, because the leader is far behind or has a lower priority.
    /// The caller must begin that transfer.
    pub fn choose_replacement(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        applied_index: u64,
    ) -> Option<NodeId> {
        // A new leader serves nothing until it has applied the entries of earlier terms.
        let has_begun_to_serve = consensus.term_at(applied_index) == Some(consensus.term());
        let has_inherited_backlog = self.ticks_behind > 0 && !has_begun_to_serve;
        let has_fallen_behind = self.ticks_behind >= local.config.hung_program_ticks()
            && self.due_index.saturating_sub(applied_index) > MAX_BACKLOG_ENTRIES;
        let is_preferred = |rank: &Rank| {
            let has_stepped_down = peers.report(rank.id).is_some_and(|report| report.has_stepped_down);
            rank.priority > local.config.priority && !has_stepped_down && self.requested_term != consensus.term()
        };
        let is_better = |rank: &Rank| {
            let is_steady = self.is_steady(local, peers, rank.id);
            has_inherited_backlog || (is_steady && (has_fallen_behind || is_preferred(rank)))
        };

        let healthy = self.healthy_since.keys().map(|id| self.rank(local, consensus, peers, *id));
        let best = healthy.filter(is_better).max()?.id;

        let transfers = self.transfers_to(peers, best).saturating_add(1);
        self.backoffs.insert(best, Backoff { start: peers.report(best)?.start, transfers });
        self.healthy_since.clear();
        Some(best)
    }

    /// Whether a voter has been healthy for long enough. The backoff keeps leadership from flapping if a voter is healthy
    /// only as long as it does not lead.
    fn is_steady(&self, local: &Local, peers: &PeerTable, id: NodeId) -> bool {
        let needed = election_timeouts(local, STEADY_TIMEOUTS << self.transfers_to(peers, id).min(MAX_DOUBLINGS));
        self.healthy_since.get(&id).is_some_and(|since| local.now.saturating_sub(*since) >= needed)
    }

    fn transfers_to(&self, peers: &PeerTable, id: NodeId) -> u32 {
        let start = peers.report(id).map(|report| report.start);
        self.backoffs.get(&id).filter(|backoff| Some(backoff.start) == start).map_or(0, |backoff| backoff.transfers)
    }
}
