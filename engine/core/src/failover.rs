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

use std::cmp::Reverse;
use std::collections::BTreeMap;

use raft::eraftpb::Message;
use raft::{StateRole, INVALID_ID};

use crate::clock::Micros;
use crate::known_bugs::{self, Bug};
use crate::requests::micros;
use crate::types::cluster::NodeId;
use crate::Core;

/// How many voters get their turn to campaign within one round. The first round lasts one tick.
const TURNS_PER_ROUND: u64 = 20;

#[derive(Default)]
pub(crate) struct Failover {
    /// Set from the leader's refusal until a leader is known, for one election timeout at most.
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
    fn take_turn_after(&mut self, start: Micros) {
        self.next_campaign = start.saturating_add((self.round / TURNS_PER_ROUND).saturating_mul(self.rank));
    }

    fn wait_one_round(&mut self, now: Micros) {
        self.take_turn_after(now.saturating_add(self.round));
    }
}

impl Core {
    /// Reports that all streams to and from `peer` have closed, and that its address refused a new connection.
    pub fn connection_refused(&mut self, peer: NodeId) {
        if self.failed.is_some() || peer == self.id {
            return;
        }
        // Without `check_quorum` the other voters have no lease, so they would follow a single mistaken node.
        if peer == self.leader_id() && self.config.check_quorum {
            self.note_role();
            self.drop_lease();
        }
        self.note_role();
        self.requests.expect_no_reply_from(peer);
    }

    fn drop_lease(&mut self) {
        let (leader, now, tick) = (self.leader_id(), self.now, micros(self.config.tick_interval));
        // Unlike `become_follower`, this leaves the election timer running.
        self.raw.raft.leader_id = INVALID_ID;
        let mut schedule = Schedule {
            rank: self.rank_after(leader),
            round: tick,
            next_campaign: now,
            end: now.saturating_add(micros(self.config.election_timeout())),
            term: self.term(),
        };
        schedule.take_turn_after(now);
        self.failover.schedule = Some(schedule);
        for (from, (arrived, request)) in std::mem::take(&mut self.failover.early_requests) {
            if now.saturating_sub(arrived) <= tick && self.listens_to(from) {
                self.step_pre_vote(request);
            }
        }
    }

    /// Returns how many voters campaign before this one: the connected ones with lower ids. A node that could not
    /// serve requests comes after all others (S22, versions).
    fn rank_after(&self, leader: NodeId) -> u64 {
        let voters = &self.cluster.voters;
        let is_connected = |id: NodeId| self.peers.info(id).is_some_and(|info| info.connected);
        let before = voters.iter().filter(|id| **id < self.id && **id != leader && is_connected(**id)).count();
        before.saturating_add(if self.is_held_back() { voters.len() } else { 0 }) as u64
    }

    /// Passes a pre-vote request to raft. If raft grants it, this node gives that candidate time to win.
    pub(crate) fn step_pre_vote(&mut self, request: Message) {
        let candidate = request.from;
        if self.leader_id() != INVALID_ID && self.cluster.is_voter(candidate) {
            self.failover.early_requests.insert(candidate, (self.now, request.clone()));
        }
        let log = &self.raw.raft.raft_log;
        let goes_first = (request.log_term, request.index, Reverse(candidate))
            > (log.last_term(), log.last_index(), Reverse(self.id));
        let queued = self.raw.raft.msgs.len();
        let _ = self.raw.step(request);
        let raft = &mut self.raw.raft;
        let granted = raft.msgs.get(queued).is_some_and(|reply| !reply.reject);
        let Some(schedule) = self.failover.schedule.as_mut().filter(|_| granted) else { return };
        schedule.wait_one_round(self.now);
        if raft.state == StateRole::PreCandidate && goes_first {
            // Two candidates that grant each other's pre-vote would split the vote, so one withdraws.
            let (term, elapsed) = (raft.term, raft.election_elapsed);
            raft.become_follower(term, INVALID_ID);
            raft.election_elapsed = elapsed;
        }
    }

    /// Returns when this node campaigns next, unless it is waiting for something other than time.
    pub(crate) fn next_failover_campaign(&self) -> Option<Micros> {
        let due = self.failover.schedule.as_ref()?.next_campaign;
        let may = self.failed.is_none() && self.raw.raft.promotable() && self.may_tick() && self.is_term_durable();
        may.then_some(due)
    }

    fn is_term_durable(&self) -> bool {
        self.writes.durable_term() == self.term()
    }

    /// Campaigns if it is this node's turn.
    pub(crate) fn drive_failover(&mut self) {
        if self.failover.schedule.is_none() {
            return;
        }
        let (now, term, is_durable) = (self.now, self.term(), self.is_term_durable());
        let has_leader = self.leader_id() != INVALID_ID;
        self.failover.schedule.take_if(|schedule| has_leader || schedule.end <= now);
        if let Some(schedule) = self.failover.schedule.as_mut().filter(|s| s.term != term && is_durable) {
            // Votes are sent only now, so the time that the disk took does not count against the election.
            schedule.term = term;
            schedule.wait_one_round(now);
        }
        let is_due = self.next_failover_campaign().is_some_and(|due| due <= now);
        let Some(schedule) = self.failover.schedule.as_mut().filter(|_| is_due) else { return };
        schedule.wait_one_round(now);
        schedule.round = schedule.round.saturating_mul(2);
        if known_bugs::on(Bug::ForcesVotesAfterRefusal) {
            return self.raw.raft.campaign(raft::CAMPAIGN_TRANSFER);
        }
        // Ask first even if `pre_vote` is off: a new term would depose a leader that the others can reach.
        self.raw.raft.pre_vote = true;
        let _ = self.raw.campaign();
        self.raw.raft.pre_vote = self.config.pre_vote;
    }
}
