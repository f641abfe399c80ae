//! Elects a new leader without waiting for the election timeout, when the leader's process has died (S31, fast
//! failover).
//!
//! ```text
//!  follower ──(the leader refuses a redial)──► no leader, no lease ──(its turn)──► pre-vote ──► vote
//!                                                    ▲                                │
//!                                                    └──── no winner: wait longer ◄───┘
//! ```
//!
//! A refusal does not prove that the leader is dead, so it decides only *when* an ordinary election starts. The
//! election timer keeps running throughout, and takes over if these campaigns fail.
//!
//! After a silent leader, the election timer starts the first campaign. From then on the same order applies, so that
//! concurrent candidates do not split the vote and cost another timeout.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use raft::eraftpb::Message;
use raft::{INVALID_ID, StateRole};

use crate::clock::{Micros, micros};
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::replication::pending_writes::PendingWrites;
use crate::types::cluster::NodeId;

/// How many voters get their turn to campaign within one round. After a refusal, the first round lasts one tick.
const TURNS_PER_ROUND: u64 = 20;
/// After a silent leader, the first round is the election timeout divided by this. The network or the machines may be
/// slow then, and a second campaign would abort the first.
const ROUNDS_PER_TIMEOUT: u64 = 3;

#[derive(Default)]
pub(crate) struct Failover {
    /// Set from the leader's refusal or timeout until a leader is known, for one election timeout at most.
    schedule: Option<Schedule>,
    /// The latest pre-vote request of each voter that arrived during the lease, and when. The voters notice a
    /// death at slightly different times, so the first candidate often asks too early.
    early_requests: BTreeMap<NodeId, (Micros, Message)>,
}

/// When this voter campaigns.
struct Schedule {
    /// The number of voters whose turn comes first.
    rank: u64,
    /// The time that an election gets to finish. It doubles with each campaign of this node.
    round: Micros,
    next_campaign: Micros,
    end: Micros,
    /// The term that this node last saw. A new one means that an election is in progress.
    term: u64,
}

impl Schedule {
    fn new(local: &Local, consensus: &Consensus, rank: u64, round: Micros) -> Self {
        let end = local.now.saturating_add(micros(local.config.election_timeout()));
        Schedule { rank, round, next_campaign: local.now, end, term: consensus.term() }
    }

    fn take_turn_after(&mut self, start: Micros) {
        self.next_campaign = start.saturating_add((self.round / TURNS_PER_ROUND).saturating_mul(self.rank));
    }

    fn wait_one_round(&mut self, now: Micros) {
        self.take_turn_after(now.saturating_add(self.round));
    }
}

/// Returns how many voters campaign before this one: the connected ones with lower ids. A node that could not
/// serve requests comes after all others (S42, choice of leader).
fn rank_after(local: &Local, peers: &PeerTable, campaigns_last: bool, leader: NodeId) -> u64 {
    let voters = &local.cluster.voters;

    let before = voters.iter().filter(|id| **id < local.id && **id != leader && peers.is_connected(**id)).count();
    before.saturating_add(if campaigns_last { voters.len() } else { 0 }) as u64
}

impl Failover {
    pub fn next_campaign(&self) -> Option<Micros> {
        Some(self.schedule.as_ref()?.next_campaign)
    }

    pub fn campaign(&mut self, now: Micros, consensus: &mut Consensus) {
        let Some(schedule) = &mut self.schedule else { return };
        schedule.wait_one_round(now);
        schedule.round = schedule.round.saturating_mul(2);
        consensus.campaign_with_pre_vote();
    }

    pub(crate) fn drop_lease(
        &mut self,
        local: &Local,
        consensus: &mut Consensus,
        peers: &PeerTable,
        campaigns_last: bool,
    ) {
        let (leader, now, tick) = (consensus.leader_id(), local.now, micros(local.config.tick_interval));
        consensus.forget_leader();
        let rank = rank_after(local, peers, campaigns_last, leader);
        let mut schedule = Schedule::new(local, consensus, rank, tick);
        schedule.take_turn_after(now);
        self.schedule = Some(schedule);
        for (from, (arrived, request)) in std::mem::take(&mut self.early_requests) {
            if now.saturating_sub(arrived) <= tick && peers.listens_to(local, consensus, from) {
                self.step_pre_vote(local, consensus, request);
            }
        }
    }

    /// Schedules further campaigns if the election timer has just given up `leader`.
    pub(crate) fn note_timeout(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        campaigns_last: bool,
        leader: NodeId,
    ) {
        let has_timed_out = leader != INVALID_ID && consensus.role() == StateRole::PreCandidate;
        if !has_timed_out || !local.config.check_quorum {
            return;
        }
        let rank = rank_after(local, peers, campaigns_last, leader);
        let round = micros(local.config.election_timeout()) / ROUNDS_PER_TIMEOUT;
        let mut schedule = Schedule::new(local, consensus, rank, round);
        schedule.wait_one_round(local.now);
        schedule.round = round.saturating_mul(2);
        self.schedule = Some(schedule);
    }

    /// Passes a pre-vote request to raft. If raft grants it, this node gives that candidate time to win.
    pub(crate) fn step_pre_vote(&mut self, local: &Local, consensus: &mut Consensus, request: Message) {
        let candidate = request.from;
        if consensus.leader_id() != INVALID_ID && local.cluster.is_voter(candidate) {
            self.early_requests.insert(candidate, (local.now, request.clone()));
        }
        let goes_first = (request.log_term, request.index, Reverse(candidate))
            > (consensus.last_term(), consensus.last_index(), Reverse(local.id));
        let granted = consensus.step_pre_vote(request);
        let Some(schedule) = self.schedule.as_mut().filter(|_| granted) else { return };
        schedule.wait_one_round(local.now);
        if goes_first {
            // Two candidates that grant each other's pre-vote would split the vote, so one withdraws.
            consensus.withdraw_candidacy();
        }
    }

    /// Brings the schedule up to date, and returns whether this node's turn has come.
    pub(crate) fn is_turn_to_campaign(&mut self, local: &Local, consensus: &Consensus, writes: &PendingWrites) -> bool {
        let (now, term) = (local.now, consensus.term());
        let (is_durable, has_leader) = (writes.durable_term() == term, consensus.leader_id() != INVALID_ID);
        self.schedule.take_if(|schedule| has_leader || schedule.end <= now);
        let Some(schedule) = &mut self.schedule else { return false };
        if schedule.term != term && is_durable {
            // Votes are sent only now, so the time that the disk took does not count against the election.
            schedule.term = term;
            schedule.wait_one_round(now);
        }
        schedule.next_campaign <= now
    }
}
