//! What happens to pending requests when the leader changes (S15, three outcomes).
//!
//! A request that was sent to the lost leader gets a grace period, in which that leader may still reply, or the
//! request may appear in the log. The period ends early once neither is to be expected (S31, fast failover).

use super::Requests;
use super::operation::Operation;
use super::pending::{Pending, RequestState};
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;
use crate::types::error::{Error, ErrorCode};

/// A grace period. When it ends, requests that were sent to a leader of `term` or an earlier one fail.
pub(crate) struct Grace {
    end: Micros,
    term: u64,
    leader: NodeId,
    /// False once that leader's streams have closed, and it has refused a connection.
    may_reply: bool,
}

pub(super) fn overwritten() -> Error {
    Error::not_done(ErrorCode::LeadershipLost, "a new leader overwrote the entry; retry the request")
}

impl Requests {
    pub(crate) fn expect_no_reply_from(&mut self, peer: NodeId) {
        for grace in self.graces.iter_mut().filter(|grace| grace.leader == peer) {
            grace.may_reply = false;
        }
    }

    /// Starts a grace period for the lost leader, and releases the requests that wait for a new one. If the leader
    /// reappears in the same term, its grace period is cancelled, so that the requests it has accepted since do not
    /// fail along with the earlier ones.
    pub(crate) fn leader_changed(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        (lost_term, lost_leader): (u64, NodeId),
    ) {
        let (term, leader) = (consensus.term(), consensus.leader_id());
        let end = local.now.saturating_add(local.grace());
        if leader != 0 {
            self.graces.retain(|grace| grace.term != term);
            self.release_later();
            self.own.resume();
        }
        if lost_leader != 0 && !self.pending.is_empty() {
            self.graces.push_back(Grace { end, term: lost_term, leader: lost_leader, may_reply: true });
        }
        self.uncommitted_bytes = 0;
        self.own_session_changes_leader(consensus);
    }

    pub(super) fn end_overdue_graces(&mut self, local: &Local, consensus: &Consensus, peers: &PeerTable) {
        while self.graces.front().is_some_and(|grace| grace.end <= local.now) {
            let Some(grace) = self.graces.pop_front() else { break };
            self.give_up_term(local, consensus, peers, grace.term);
        }
    }

    /// Ends the grace period of a dead or silent leader, once an entry of a later term is applied. No entry of an
    /// earlier term can follow that one. A leader that has only handed over is about to send definite rejections.
    pub(crate) fn end_graces_early(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
    ) {
        if self.graces.is_empty() {
            return;
        }
        let Some(applied_term) = consensus.log().known_term(pipeline.applied_index().min(local.core_applied)) else {
            return;
        };
        let is_silent = |leader| peers.info(leader).is_some_and(|info| !local.is_recent(info.at));
        let is_over = |grace: &&Grace| (!grace.may_reply || is_silent(grace.leader)) && grace.term < applied_term;
        let Some(term) = self.graces.iter().filter(is_over).map(|grace| grace.term).max() else { return };
        self.graces.retain(|grace| grace.term > term);
        // The new leader's log may not reach these indexes for a long time.
        let is_overwritten = |request: &u64| match self.pending.get(*request) {
            // `session_commands` retries these.
            Some(Pending { operation: Operation::InOwnSession(_), .. }) => false,
            Some(&Pending { state: RequestState::Appended { index, term: at, .. }, .. }) => {
                at <= term && index > local.core_applied
            }
            _ => false,
        };
        for request in self.appended.values().copied().filter(is_overwritten).collect::<Vec<_>>() {
            self.complete(request, Err(overwritten().with_leader(peers.leader_hint(local, consensus))));
        }
        self.give_up_term(local, consensus, peers, term);
    }

    /// Fails the requests that were sent to a leader of this term or an earlier one. An applied membership change
    /// does not fail here: it is still waiting to take effect. Nor does an at-most-once command, which is retried
    /// with the next leader.
    fn give_up_term(&mut self, local: &Local, consensus: &Consensus, peers: &PeerTable, term: u64) {
        let is_given_up = |pending: &Pending| match pending.state {
            _ if matches!(pending.operation, Operation::InOwnSession(_)) => false,
            RequestState::Forwarded { term: at } | RequestState::Appended { term: at, committed: false, .. } => {
                at <= term
            }
            _ => false,
        };
        for request in self.select(is_given_up) {
            let error = Error::unknown(
                ErrorCode::LeadershipLost,
                format!("the leader of term {term} was lost before it replied: the outcome is unknown"),
            );
            self.complete(request, Err(error.with_leader(peers.leader_hint(local, consensus))));
        }
    }
}
