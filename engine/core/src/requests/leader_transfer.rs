//! Leadership transfers: how they start and when the wait for one ends. Every call completes (S15, three
//! outcomes).
//!
//! A node that was told to take over may do so at any later time. A transfer is therefore reported as
//! definitely failed only if no node can have been told.
//!
//! Raft aborts a transfer after one election timeout. A leader that cannot serve retries for as long as that
//! lasts, and prefers a voter that it has not tried yet.
//!
//! Before a planned transfer or a stop, the leader drains: it admits no new work to the prepare step, and waits for the
//! open transaction (S36, transactions).

use std::time::Duration;

use raft::eraftpb::{Message, MessageType};

use super::Requests;
use super::pending::RequestState;
use crate::clock::{Micros, micros};
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::ranking::Ranking;
use crate::types::cluster::NodeId;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::handover::Handover;
use crate::types::prepare::PrepareMode;
use crate::types::request::Reply;

/// The context of the message that tells a target to take over, if the cause is [`Cause::Ranking`]. Raft ignores it.
const BY_RANKING: &[u8] = b"ranking";

/// Why leadership is transferred (S42, choice of leader).
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Cause {
    /// An operator or the application has asked for it. The target stays the leader despite a lower priority.
    #[default]
    Request,
    Ranking,
}

/// A leader transfer that a leader has begun.
pub(crate) struct Transfer {
    request: u64,
    /// The node to take over; 0 means the best successor.
    target: NodeId,
    from: NodeId,
    until: Micros,
    /// Whether the target may have been told to take over.
    told: bool,
    /// This transfer's sequence number among those that have begun on this node.
    number: u64,
}

/// What a closing node waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BeforeClose {
    Drain,
    Transfer,
    Nothing,
}

/// A transfer that raft begins once the prepare step is idle, and at `until` at the latest.
#[derive(Clone, Copy)]
struct Drain {
    target: NodeId,
    until: Micros,
}

#[derive(Default)]
pub(crate) struct Transfers {
    awaited: Vec<Transfer>,
    drain: Option<Drain>,
    /// Set once this node drains in order to close.
    is_closing: bool,
    /// The number of leader transfers that have begun here.
    begun: u64,
    last_begun_at: Option<Micros>,
    /// The cause of the last one.
    cause: Cause,
    pub ranking: Ranking,
}

/// Returns how long a leader may drain. Only a state machine that judges every command can have transactions.
fn drain_time(local: &Local) -> Duration {
    match local.config.prepare {
        PrepareMode::Always => local.config.drain_timeout,
        _ => Duration::ZERO,
    }
}

fn tells(message: &Message, target: NodeId) -> bool {
    message.msg_type == MessageType::MsgTimeoutNow as i32 && message.to == target
}

impl Transfers {
    /// Starts a leader transfer to node `to`, or to the best successor if `to` is 0.
    /// Returns the target's id.
    pub(crate) fn transfer_leadership(
        &mut self,
        local: &Local,
        consensus: &mut Consensus,
        peers: &PeerTable,
        to: NodeId,
        cause: Cause,
    ) -> Result<NodeId> {
        let refuse = |message: String| Err(Error::not_done(ErrorCode::Membership, message).lasting());
        let target = match (to, self.drain) {
            (0, Some(drain)) => drain.target,
            (0, None) => self.ranking.successor(local, consensus, peers, &[])?,
            _ => to,
        };
        if !local.cluster.is_voter(target) {
            return refuse(format!("node {target} is not a voter; leadership can only be transferred to a voter"));
        }
        if peers.is_stopping(target) && peers.is_connected(target) {
            return refuse(format!("node {target} is stopping; transfer leadership to another voter"));
        }
        if target == local.id {
            self.ranking.requested_term = consensus.term();
        } else {
            self.cause = cause;
            // A transfer to the same node continues.
            if self.target(consensus) != Some(target) {
                self.begun = self.begun.saturating_add(1);
                self.last_begun_at = Some(local.now);
                self.ranking.transfer_began(local, target);
            }
            let until = local.now.saturating_add(micros(drain_time(local)));
            self.drain = Some(Drain { target, until: self.drain.map_or(until, |drain| drain.until) });
            // With the prepare step, even a drain without time ends there, so that a slow call is rejected first.
            if local.config.prepare != PrepareMode::Always {
                self.finish_drain(local, consensus, true);
            }
        }
        Ok(target)
    }

    /// Returns the target of the transfer that is draining or in progress.
    fn target(&self, consensus: &Consensus) -> Option<NodeId> {
        self.drain.map(|drain| drain.target).or(consensus.transferee())
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.drain.is_some() || self.is_closing
    }

    /// Whether an operator or the application has asked for the last transfer.
    pub(crate) fn is_requested(&self) -> bool {
        self.cause == Cause::Request
    }

    /// The target of a transfer whose drain has no time left.
    pub(crate) fn overdue_target(&self, local: &Local) -> Option<NodeId> {
        self.drain.filter(|drain| drain.until <= local.now).map(|drain| drain.target)
    }

    /// Has raft begin the transfer, unless the prepare step is busy and still has time.
    pub(crate) fn finish_drain(&mut self, local: &Local, consensus: &mut Consensus, is_busy: bool) {
        if let Some(drain) = self.drain.take_if(|drain| !is_busy || drain.until <= local.now) {
            consensus.transfer_leader(drain.target);
            let until = local.now.saturating_add(local.grace());
            self.awaited.iter_mut().for_each(|transfer| transfer.until = transfer.until.min(until));
        }
    }

    /// Ends a transfer to a voter that will not take over, so that proposals need not wait for its timeout.
    pub(crate) fn abort_transfer_to(&mut self, consensus: &mut Consensus, voter: NodeId) {
        if self.target(consensus) == Some(voter) {
            self.drain = None;
            consensus.abort_transfer();
        }
    }

    pub(crate) fn mark_cause(&self, take_over: &mut Message) {
        if self.cause == Cause::Ranking {
            take_over.context = BY_RANKING.to_vec();
        }
    }

    pub(crate) fn note_cause(&mut self, take_over: &Message) {
        if take_over.context != BY_RANKING {
            self.ranking.requested_term = self.ranking.requested_term.max(take_over.term.saturating_add(1));
        }
    }

    pub(crate) fn may_transfer_unasked(&self, local: &Local, consensus: &Consensus) -> bool {
        // A transfer blocks proposals for up to an election timeout, so accept them for as long before the next one.
        let is_due = self.last_begun_at.is_none_or(|at| local.now.saturating_sub(at) >= local.grace());
        consensus.is_leader() && consensus.transferee().is_none() && is_due
    }

    /// Carries out the ranking's decision.
    pub(crate) fn hand_over(
        &mut self,
        local: &Local,
        consensus: &mut Consensus,
        peers: &PeerTable,
        handover: Handover,
    ) {
        let Some(successor) = handover.successor else { return consensus.step_down() };
        // This fails only for a target that is not an available voter.
        let _ = self.transfer_leadership(local, consensus, peers, successor, Cause::Ranking);
        if !handover.reason.is_optional() {
            // A leader that cannot serve could not finish its open transaction.
            self.finish_drain(local, consensus, false);
        }
    }

    /// Begins the transfer of a closing node, unless it first waits for the prepare step, which `is_busy`.
    pub(crate) fn before_close(
        &mut self,
        local: &Local,
        consensus: &mut Consensus,
        peers: &PeerTable,
        is_busy: bool,
    ) -> BeforeClose {
        self.is_closing = !drain_time(local).is_zero();
        if !consensus.is_leader() {
            BeforeClose::Nothing
        } else if is_busy && self.is_closing {
            BeforeClose::Drain
        } else if consensus.transferee().is_some()
            || self.transfer_leadership(local, consensus, peers, 0, Cause::Ranking).is_ok()
        {
            self.finish_drain(local, consensus, false);
            BeforeClose::Transfer
        } else {
            BeforeClose::Nothing
        }
    }

    /// Makes a request wait for a transfer that the leader has started. It completes when a new leader is
    /// known or the old one gives up. `elsewhere` means that another node is the leader, so this node cannot
    /// see when the target is told to take over.
    pub(crate) fn await_transfer(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        requests: &mut Requests,
        request: u64,
        target: NodeId,
        elsewhere: bool,
    ) {
        let from = consensus.leader_id();
        if target != 0 && from == target {
            requests.complete(request, Ok(Reply::Leader(target)));
            return;
        }
        if let Some(pending) = requests.pending.get_mut(request) {
            pending.state = RequestState::AwaitingEffect;
            // Raft gives up after one election timeout, and news of that may take a while to get
            // here.
            let patience = local.config.work_timeout().saturating_mul(2).saturating_add(drain_time(local));
            let until = local.now.saturating_add(micros(patience));
            let number = self.begun;
            self.awaited.push(Transfer { request, target, from, until, told: elsewhere, number });
        }
    }

    /// Notes which targets have been told to take over, from the messages that raft sends.
    pub(crate) fn note_messages<'a>(&mut self, messages: impl Iterator<Item = &'a Message> + Clone) {
        for transfer in self.awaited.iter_mut().filter(|t| !t.told) {
            transfer.told = messages.clone().any(|message| tells(message, transfer.target));
        }
    }

    /// Completes the transfers whose outcome is decided, by a new leader or by a timeout.
    pub(crate) fn settle(
        &mut self,
        local: &Local,
        consensus: &mut Consensus,
        peers: &PeerTable,
        requests: &mut Requests,
    ) {
        let (leader, now) = (consensus.leader_id(), local.now);
        self.drain = self.drain.filter(|_| consensus.is_leader());
        let decided = |t: &Transfer| (leader != 0 && (leader == t.target || leader != t.from)) || t.until <= now;
        let ended: Vec<Transfer> = self.awaited.extract_if(.., |transfer| decided(transfer)).collect();
        for transfer in ended {
            // The message that tells the target may still be waiting for the next Ready.
            let told =
                transfer.told || consensus.queued_messages().iter().any(|message| tells(message, transfer.target));
            let under_way = self.target(consensus) == Some(transfer.target);
            // A later transfer to the same target may still tell it to take over, and we must not abort that
            // one.
            let told = told || (under_way && transfer.number != self.begun);
            if !told && under_way {
                // Make sure that the target is not told later either.
                self.drain = None;
                consensus.abort_transfer();
            }
            let refuse = |message: String| {
                Err(match told {
                    true => Error::unknown(
                        ErrorCode::Membership,
                        format!(
                            "{message}; the transfer may have happened or may still happen, so check the leader \
                             before you retry"
                        ),
                    ),
                    false => Error::not_done(ErrorCode::Membership, message),
                })
            };
            let result = if leader == 0 || leader == transfer.from {
                refuse(format!("node {} did not transfer leadership in time", transfer.from))
            } else if transfer.target == 0 || transfer.target == leader {
                Ok(Reply::Leader(leader))
            } else {
                refuse(format!("leadership went to node {leader}, not to node {}", transfer.target))
            };
            let result = result.map_err(|error| error.with_leader(peers.leader_hint(local, consensus)));
            requests.complete(transfer.request, result);
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::{Message, MessageType};

    use super::*;
    use crate::Core;
    use crate::test_cores::{follower, forwarded, leader, let_in, message, sent};
    use crate::types::error::Committed;
    use crate::types::request::Request;
    use crate::types::wire::ForwardAnswer;

    const HOUR: Micros = 3_600_000_000;

    fn is_told(core: &mut Core) -> bool {
        sent(core).iter().any(|(to, message)| *to == 3 && message.msg_type == MessageType::MsgTimeoutNow as i32)
    }

    fn acknowledge(core: &mut Core, from: NodeId, index: u64) {
        core.receive(from, Message { index, ..message(MessageType::MsgAppendResponse, from, 3) });
    }

    /// Returns node 1, which leads and is to hand over to node 3, which lacks an entry.
    fn handing_over() -> Core {
        let mut core = leader(3, true);
        core.submit(1, Request::Propose("x".into()), None);
        sent(&mut core);
        acknowledge(&mut core, 2, 11);
        sent(&mut core);
        core.submit(2, Request::TransferLeader(Some(3)), None);
        assert!(!is_told(&mut core));
        core
    }

    fn outcome(core: &mut Core) -> Error {
        let ended = core.poll().completions.into_iter().find(|completion| completion.token == 2);
        ended.unwrap().result.unwrap_err()
    }

    fn other_leads(core: &mut Core) {
        core.receive(2, message(MessageType::MsgHeartbeat, 2, 4));
    }

    fn patience_ends(core: &mut Core) {
        core.begin_turn(HOUR, 1);
        core.tick();
    }

    #[test]
    fn a_transfer_is_certainly_not_done_only_where_nobody_was_told_to_take_over() {
        for (told, end, why) in [
            (false, patience_ends as fn(&mut Core), "did not transfer leadership in time"),
            (true, patience_ends, "did not transfer leadership in time"),
            (false, other_leads, "leadership went to node 2, not to node 3"),
            (true, other_leads, "leadership went to node 2, not to node 3"),
        ] {
            let mut core = handing_over();
            if told {
                acknowledge(&mut core, 3, 11);
                assert!(is_told(&mut core));
            }
            end(&mut core);
            let error = outcome(&mut core);
            let fate = if told { Committed::Unknown } else { Committed::No };
            assert_eq!(
                (error.code, error.committed, error.retryable()),
                (ErrorCode::Membership, fate, !told),
                "{error}"
            );
            assert!(error.message.contains(why), "{error}");
            // A transfer that was reported as failed does not happen later.
            acknowledge(&mut core, 3, 11);
            assert!(!is_told(&mut core));
        }
    }

    #[test]
    fn a_transfer_that_is_asked_for_again_is_not_ended_by_the_one_before() {
        let mut core = handing_over();
        // Raft aborts the first transfer after an election timeout. The caller retries, and then the first
        // request times out.
        let timeout = u64::try_from(core.local.config.election_timeout().as_micros()).unwrap();
        for _ in 0..core.local.config.election_tick {
            core.tick();
            sent(&mut core);
        }
        core.begin_turn(timeout * 3 / 2, 1);
        core.submit(4, Request::TransferLeader(Some(3)), None);
        sent(&mut core);
        core.begin_turn(timeout * 2 + 1, 1);
        core.transfers.settle(&core.local, &mut core.consensus, &core.peers, &mut core.requests);
        acknowledge(&mut core, 3, 11);
        assert!(is_told(&mut core), "the second one goes on");
    }

    #[test]
    fn leadership_goes_to_a_voter_and_without_a_name_to_the_one_that_is_most_up_to_date() {
        // Columns: the node that is asked for; whether nodes 2 and 3 were heard of; the node that
        // is told to take over, or whether the error is lasting.
        for (to, heard, expected) in [
            (None, [true, true], Ok(Some(3))),
            (None, [true, false], Ok(None)), // Node 2 answers, and first gets what it lacks.
            (None, [false, false], Err(false)),
            (Some(2), [true, true], Ok(None)),
            (Some(3), [true, true], Ok(Some(3))),
            (Some(1), [true, true], Ok(None)),
            (Some(9), [true, true], Err(true)),
            (Some(4), [true, true], Err(true)),
        ] {
            let mut core = leader(3, true);
            let mut cluster = core.cluster().clone();
            cluster.learners = vec![4];
            core.set_cluster(10, cluster);
            core.submit(1, Request::Propose("x".into()), None);
            sent(&mut core);
            acknowledge(&mut core, 3, 11);
            sent(&mut core);
            for (peer, heard) in [2, 3].into_iter().zip(heard) {
                core.consensus.raft().mut_prs().get_mut(peer).unwrap().recent_active = heard;
            }
            core.submit(2, Request::TransferLeader(to), None);
            let actions = core.poll();
            let ended = actions.completions.into_iter().find(|ended| ended.token == 2).map(|ended| ended.result);
            let told = actions.messages.into_iter().find_map(|message| match message.body {
                crate::PeerMessage::Raft(raft) if raft.msg_type == MessageType::MsgTimeoutNow as i32 => Some(raft.to),
                _ => None,
            });
            match expected {
                Ok(expected) => {
                    assert_eq!(told, expected, "{to:?} {heard:?}: {ended:?}");
                    let target = expected.or((to != Some(1)).then_some(2));
                    assert_eq!(core.consensus.transferee(), target, "{to:?} {heard:?}");
                }
                Err(lasting) => {
                    let error = ended.clone().unwrap().unwrap_err();
                    assert_eq!((error.code, error.committed), (ErrorCode::Membership, Committed::No), "{error}");
                    assert_eq!((error.lasting, told), (lasting, None), "{error}");
                }
            }
            if to == Some(1) {
                assert!(matches!(ended, Some(Ok(Reply::Leader(1)))), "{ended:?}: it leads already");
            }
        }
    }

    #[test]
    fn what_is_proposed_while_leadership_is_handed_over_goes_to_whoever_leads_then() {
        let mut core = handing_over();
        let last = core.positions().last;
        core.submit(4, Request::Propose("x".into()), None);
        let told = core.poll().completions;
        assert!(told.iter().all(|told| told.token != 4), "{told:?}");
        assert_eq!(core.positions().last, last);
        // Node 3 does not take over.
        for _ in 0..core.local.config.election_tick {
            core.tick();
            core.receive(2, message(MessageType::MsgHeartbeatResponse, 2, 3));
            sent(&mut core);
        }
        assert_eq!((core.is_leader(), core.positions().last), (true, last + 1));
    }

    #[test]
    fn the_target_is_told_again_on_every_tick_once_it_has_the_whole_log() {
        let mut core = handing_over();
        core.tick();
        assert!(!is_told(&mut core));
        acknowledge(&mut core, 3, 11);
        assert!(is_told(&mut core));
        core.tick();
        assert!(is_told(&mut core));
    }

    #[test]
    fn nobody_but_the_old_leader_knows_whether_it_told_its_successor() {
        for end in [patience_ends as fn(&mut Core), |core| core.receive(3, message(MessageType::MsgHeartbeat, 3, 4))] {
            let mut core = follower();
            let_in(&mut core, 20);
            core.submit(2, Request::TransferLeader(Some(1)), None);
            let forward = forwarded(&mut core).remove(0);
            let taken = ForwardAnswer { start: 7, number: forward.number, taken: true, term: 3, ..Default::default() };
            core.receive_forward_answer(2, taken);
            end(&mut core);
            let error = outcome(&mut core);
            assert_eq!((error.committed, error.retryable()), (Committed::Unknown, false), "{error}");
        }
    }
}
