//! Decides who should lead: it ranks the voters, and says when a leader gives way (S42, choice of leader).
//!
//! Members only report facts. [`Ranking::decide`] is the one place that turns them into a change of leader.
//! How far a node is behind is measured in time, because a thousand entries can take a millisecond or an hour.

mod backoff;
mod delays;
mod traffic;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::clock::{Micros, micros};
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::handover::{Direction, Handover, Reason};
use crate::types::member_report::{BackoffCause, Delay, DelayCause};
use crate::types::status::SlowMember;
use backoff::Backoff;
use delays::{DETECTION_US, Delays};
use traffic::{Stall, Traffic, is_cooperating, needs_snapshot};

/// For how many election timeouts a voter that has not taken over ranks behind the others.
const RECENT_ATTEMPT_TIMEOUTS: u64 = 10;
/// For how many times [`tolerated_lag`] a voter must be healthy before it replaces a leader that works.
const STEADY_LAGS: u64 = 5;
/// For how many election timeouts a leader that has made no progress lets the others campaign.
const CAMPAIGN_DELAY_TIMEOUTS: u64 = 6;
/// A member is slow if its delay exceeds both this and [`SLOW_FACTOR`] times that of a voter.
pub(crate) const SLOW_DELAY_MS: u64 = 50;
const SLOW_FACTOR: u64 = 5;
/// How often a failed transfer for speed is repeated before the backoff applies.
const SPEED_RETRIES: u32 = 2;

/// What the other features know about this node.
pub(crate) struct OwnFacts {
    pub applied_index: u64,
    /// The index up to which the application has been given the log.
    pub queued_index: u64,
    pub is_busy_with_snapshot: bool,
    pub is_disk_hung: bool,
    /// Why this leader cannot serve, each with the voters that could not either.
    pub obstacles: Vec<(Reason, Vec<NodeId>)>,
    /// Whether a transfer may begin now.
    pub may_transfer: bool,
    /// Whether a transfer or a stop is waiting for the open transaction.
    pub is_draining: bool,
}

/// How much of the log a voter has applied, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Applied {
    Only(u64),
    /// It has yet to report.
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
    is_slow: Reverse<bool>,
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

/// What a leader has seen of another voter.
#[derive(Default)]
struct Observed {
    healthy_since: Option<Micros>,
    /// Since when it has been idle, applying commands, or beyond all that this leader's application was given.
    working_since: Option<Micros>,
    applying: Stall<u64>,
}

#[derive(Default)]
pub(crate) struct Ranking {
    pub delays: Delays,
    pub traffic: Traffic,
    pub backoff: Backoff,
    /// The commit index of between a half and one [`tolerated_lag`] ago. A node that has not applied it is behind.
    due_index: u64,
    /// The next value of `due_index`, and when it was the commit index.
    next_due: (u64, Micros),
    /// A commit index that this leader has yet to apply. `lag` says for how long.
    awaited_index: u64,
    lag: Stall<(u64, Option<u64>)>,
    /// The smallest backlog since a snapshot, until this node has caught up. While it falls, the lag does not count.
    snapshot_backlog: Option<u64>,
    applying: Stall<u64>,
    slow_since: Option<Micros>,
    voters: BTreeMap<NodeId, Observed>,
    /// When this node last began a transfer to each voter that is not known to have taken over.
    attempts: BTreeMap<NodeId, Micros>,
    no_campaign_until: Micros,
    speed_retries_left: u32,
    /// The last term for which an operator or the application has chosen this node. Priorities do not undo that.
    pub requested_term: u64,
    /// Whether this node was asked to step down, and has not led since.
    pub has_stepped_down: bool,
}

fn election_timeouts(local: &Local, count: u64) -> Micros {
    micros(local.config.election_timeout()).saturating_mul(count)
}

pub(crate) fn hung_program(local: &Local) -> Micros {
    micros(local.config.tick_interval).saturating_mul(local.config.hung_program_ticks())
}

fn tolerated_lag(local: &Local) -> Micros {
    micros(local.config.work_timeout())
}

fn has_lasted(local: &Local, since: Option<Micros>, duration: Micros) -> bool {
    since.is_some_and(|since| local.now.saturating_sub(since) >= duration)
}

fn other_voters(local: &Local) -> impl Iterator<Item = NodeId> + '_ {
    local.cluster.voters.iter().copied().filter(|id| *id != local.id)
}

fn is_much_slower(delay: Delay, other: Delay) -> bool {
    delay.median_ms > SLOW_DELAY_MS.max(other.upper_quartile_ms.saturating_mul(SLOW_FACTOR))
}

/// Whether one of two other members reports that it reaches the other, and neither denies it.
fn are_linked(peers: &PeerTable, one: NodeId, other: NodeId) -> bool {
    let reaches = |from, to| Some(peers.report(from)?.traffic.as_ref()?.reaches.contains(&to));
    let answers = [reaches(one, other), reaches(other, one)];
    one == other || (answers.contains(&Some(true)) && !answers.contains(&Some(false)))
}

/// Observing the members.
impl Ranking {
    pub fn tick(&mut self, local: &Local, consensus: &Consensus, peers: &PeerTable, own: &OwnFacts) {
        let (next_index, since) = self.next_due;
        if local.now.saturating_sub(since) >= tolerated_lag(local) / 2 {
            self.due_index = next_index;
            self.next_due = (consensus.commit_index(), local.now);
        }

        self.delays.tick(local.now, own.is_busy_with_snapshot);
        let is_slow = self.delay_if_slow(local, peers, local.id).is_some();
        self.slow_since = is_slow.then(|| self.slow_since.unwrap_or(local.now));

        if own.applied_index >= self.awaited_index {
            self.awaited_index = consensus.commit_index();
        }
        // Every node pauses for its snapshots, so another leader would be no better.
        let should_apply =
            consensus.is_leader() && own.applied_index < self.awaited_index && !own.is_busy_with_snapshot;
        let backlog = consensus.commit_index().saturating_sub(own.applied_index);
        self.snapshot_backlog = match self.snapshot_backlog {
            _ if own.is_busy_with_snapshot => Some(backlog),
            Some(smallest) if self.is_behind(own.applied_index) => Some(smallest.min(backlog)),
            _ => None,
        };
        self.lag.tick(local, (self.awaited_index, self.snapshot_backlog), should_apply);
        self.applying.tick(local, own.applied_index, should_apply);

        if consensus.is_leader() {
            other_voters(local).for_each(|id| self.observe(local, consensus, peers, own, id));
            self.backoff.decay(local.now);
        } else {
            self.backoff.postpone_decay(local.now);
        }
    }

    fn observe(&mut self, local: &Local, consensus: &Consensus, peers: &PeerTable, own: &OwnFacts, id: NodeId) {
        let rank = self.rank(local, consensus, peers, id);
        let voter = self.voters.entry(id).or_default();
        voter.applying.tick(local, rank.applied_index, rank.applied_index < consensus.commit_index());

        // A voter reports once per tick.
        let max_gap = (hung_program(local) / 6).max(micros(local.config.tick_interval));
        let is_applying = voter.applying.duration <= max_gap;
        let is_ahead = rank.applied_index > own.queued_index;
        let is_working = rank.is_available && rank.can_serve && (is_applying || is_ahead);
        voter.working_since = is_working.then(|| voter.working_since.unwrap_or(local.now));
        voter.healthy_since = rank.is_healthy().then(|| voter.healthy_since.unwrap_or(local.now));
    }

    pub fn transfer_began(&mut self, local: &Local, target: NodeId) {
        self.attempts.insert(target, local.now);
    }

    /// A planned restart of a preferred leader must not delay its return, as a crash does.
    pub fn leader_is_stopping(&mut self, local: &Local, peers: &PeerTable) {
        let is_not_preferred = |id| peers.report(id).is_some_and(|report| report.priority <= local.config.priority);
        if other_voters(local).all(is_not_preferred) {
            self.backoff.reset_priority_if_calm(local.now);
        }
    }

    pub fn leader_changed(&mut self, consensus: &Consensus) {
        self.has_stepped_down &= !consensus.is_leader();
        self.voters.clear();
        self.traffic.leader_changed();
        self.speed_retries_left = 0;
        if consensus.leader_id() != 0 {
            self.no_campaign_until = 0;
        }
        self.attempts.remove(&consensus.leader_id());
    }

    fn is_behind(&self, applied_index: u64) -> bool {
        applied_index < self.due_index
    }

    pub fn is_application_hung(&self, local: &Local) -> bool {
        self.delays.unexcused_wait() >= hung_program(local)
    }

    /// Whether this node has just stepped down for lack of progress. It has the longest log, so it would win again.
    pub fn delays_campaign(&self, local: &Local) -> bool {
        local.now < self.no_campaign_until
    }

    pub fn campaigns_last(&self, local: &Local, applied_index: u64) -> bool {
        self.is_behind(applied_index) || self.slow_since.is_some() || self.delays_campaign(local)
    }

    /// `None` if it is unknown.
    fn delay(&self, local: &Local, peers: &PeerTable, id: NodeId) -> Option<Delay> {
        if id == local.id {
            return self.delays.delay();
        }
        peers.report(id).filter(|_| peers.reaches(local, id))?.delay
    }

    fn delay_if_slow(&self, local: &Local, peers: &PeerTable, id: NodeId) -> Option<Delay> {
        let delay = self.delay(local, peers, id).filter(|delay| delay.median_ms > SLOW_DELAY_MS)?;
        let serving = local.cluster.voters.iter().filter(|id| peers.report(**id).is_none_or(|it| it.can_serve));
        let mut delays = serving.filter_map(|id| self.delay(local, peers, *id));
        delays.any(|other| is_much_slower(delay, other)).then_some(delay)
    }

    pub fn slow_members(&self, local: &Local, peers: &PeerTable) -> Vec<SlowMember> {
        let describe = |node_id| {
            let delay = self.delay_if_slow(local, peers, node_id)?;
            Some(SlowMember { node_id, cause: delay.cause().name().into(), delay: delay.median_ms as f64 / 1e3 })
        };
        local.cluster.member_ids().filter_map(describe).collect()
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
            is_slow: Reverse(self.delay_if_slow(local, peers, id).is_some()),
            priority: report.map_or(0, |report| report.priority),
            applied_index: report.map_or(0, |report| report.applied_index),
            stored_index: consensus.match_index(id),
            id,
        }
    }
}

/// The decisions.
impl Ranking {
    /// Returns the best voter that is not in `excluded`, for a stop or a requested transfer.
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

    /// Decides whether this node gives up leadership unasked. The caller must carry that out.
    pub fn decide(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        own: &OwnFacts,
    ) -> Option<Handover> {
        if !consensus.is_leader() {
            return None;
        }
        if own.is_disk_hung {
            return Some(Handover { reason: Reason::HungDisk, successor: None });
        }
        if let Some(direction) = self.blocked_direction(local, consensus, peers) {
            self.no_campaign_until = local.now.saturating_add(election_timeouts(local, CAMPAIGN_DELAY_TIMEOUTS));
            return Some(Handover { reason: Reason::NoProgress(direction), successor: None });
        }
        if !own.may_transfer {
            return None;
        }

        let mut voters: Vec<Rank> = other_voters(local).map(|id| self.rank(local, consensus, peers, id)).collect();
        voters.retain(|voter| voter.is_available);
        voters.sort_by(|one, other| other.cmp(one));

        let necessary = |voter: &Rank| Some((self.necessary_reason(local, consensus, own, voter)?, voter.id));
        let (reason, successor) = match voters.iter().find_map(necessary) {
            Some(found) => found,
            None if own.is_draining => return None,
            None => self.choose_optional(local, consensus, peers, &voters)?,
        };
        Some(Handover { reason, successor: Some(successor) })
    }

    /// Returns what has stopped passing, if the other voters could form a working majority.
    fn blocked_direction(&self, local: &Local, consensus: &Consensus, peers: &PeerTable) -> Option<Direction> {
        let cooperates = |id| id != local.id && is_cooperating(local, peers, id);
        let could_lead = |voter| consensus.is_majority(|id| cooperates(id) && are_linked(peers, voter, id));
        // Only a member's report shows whether a large entry is arriving.
        let has_reported = |id| peers.report(id).is_some();

        [Direction::EntriesToVoters, Direction::CommandsToLeader].into_iter().find(|direction| {
            let is_stalled = |id| self.traffic.stalled_for(id, *direction) >= local.stall_timeout();
            let blocks_majority = || match direction {
                Direction::CommandsToLeader => consensus.is_majority(is_stalled),
                Direction::EntriesToVoters => {
                    let has_next_entry = |id| consensus.match_index(id) > consensus.commit_index();
                    let receives = |id| cooperates(id) && !is_stalled(id) && !needs_snapshot(consensus, id);
                    let advances = |id| id == local.id || has_next_entry(id) || receives(id);
                    self.traffic.commits.duration >= local.stall_timeout() && !consensus.is_majority(advances)
                }
            };
            other_voters(local).any(|id| is_stalled(id) && has_reported(id))
                && blocks_majority()
                && other_voters(local).any(|id| cooperates(id) && could_lead(id))
        })
    }

    /// Returns why this leader cannot serve, if `voter` could.
    fn necessary_reason(&self, local: &Local, consensus: &Consensus, own: &OwnFacts, voter: &Rank) -> Option<Reason> {
        if let Some((reason, _)) = own.obstacles.iter().find(|(_, unfit)| !unfit.contains(&voter.id)) {
            return Some(*reason);
        }

        // A long command blocks all nodes, and they finish it at slightly different times.
        let observed = self.voters.get(&voter.id)?;
        let is_working = has_lasted(local, observed.working_since, hung_program(local) / 3);
        if self.is_application_hung(local) && (is_working || voter.applied == Applied::Unknown) {
            return Some(Reason::HungApplication(self.delays.application_wait()));
        }
        let is_stuck = self.applying.duration >= max_lag(local) && !self.delays.is_running_batch;
        if is_stuck && self.is_steadily_ahead(local, voter) {
            return Some(Reason::StuckCommand);
        }

        // A new leader serves nothing until it has applied the entries of earlier terms, whatever keeps it from that.
        let has_begun_to_serve = consensus.term_at(own.applied_index) == Some(consensus.term());
        let is_behind = self.is_behind(own.applied_index);
        (is_behind && !has_begun_to_serve && voter.is_healthy()).then_some(Reason::InheritedBacklog)
    }

    /// Returns the first of `voters` that is better than this working leader, if the backoff allows a handover.
    fn choose_optional(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        voters: &[Rank],
    ) -> Option<(Reason, NodeId)> {
        for voter in voters {
            let Some(reason) = self.optional_reason(local, consensus, peers, voter) else { continue };
            self.backoff.postpone_decay(local.now);
            if self.pass_backoff(local, reason, voter) {
                self.voters.clear();
                return Some((reason, voter.id));
            }
        }
        None
    }

    /// Returns whether the backoff allows this handover, and counts it if so.
    fn pass_backoff(&mut self, local: &Local, reason: Reason, voter: &Rank) -> bool {
        if reason == Reason::Priority {
            let since = self.voters.get(&voter.id).and_then(|observed| observed.healthy_since);
            let needed = steady_time(local).saturating_mul(self.backoff.priority_factor());
            let is_due = has_lasted(local, since, needed) && !self.backoff.is_waiting(local.now);
            if is_due {
                self.backoff.raise_for_priority(local.now);
            }
            return is_due;
        }

        if let Some(left) = self.speed_retries_left.checked_sub(1) {
            self.speed_retries_left = left;
            return true;
        }
        let (cause, delay_ms) = match reason {
            Reason::Slow(delay) => (backoff_cause(delay.cause()), delay.median_ms),
            _ => (BackoffCause::SlowWork, max_lag(local) / 1000),
        };
        let is_due = self.backoff.allows_speed_handover(local.now, cause, delay_ms);
        if is_due {
            self.backoff.raise_for_speed(local.now, cause, delay_ms);
            self.speed_retries_left = SPEED_RETRIES;
        }
        is_due
    }

    /// Returns why `voter` would be a better leader than this one.
    fn optional_reason(&self, local: &Local, consensus: &Consensus, peers: &PeerTable, voter: &Rank) -> Option<Reason> {
        let report = peers.report(voter.id).filter(|_| voter.is_healthy() && !voter.is_slow.0)?;
        let is_faster = |own: &Delay| report.delay.is_some_and(|theirs| is_much_slower(*own, theirs));
        let is_preferred = voter.priority > local.config.priority
            && !report.has_stepped_down
            && self.requested_term != consensus.term();
        let is_excused = self.is_delayed_by_job(local) || self.delays.is_running_batch;
        let is_far_behind = self.lag.duration >= max_lag(local) && !is_excused;

        let reason = match self.lasting_delay(local).filter(is_faster) {
            Some(delay) => Reason::Slow(delay),
            None if is_far_behind && self.is_steadily_ahead(local, voter) => Reason::FarBehind,
            None if is_preferred => Reason::Priority,
            None => return None,
        };
        peers.reached_members(local).all(|id| are_linked(peers, voter.id, id)).then_some(reason)
    }

    /// Returns this node's delay if it is still slow, and has been so for longer than it may hang.
    fn lasting_delay(&self, local: &Local) -> Option<Delay> {
        // A handover would cancel the job, which may be what delays the application.
        let delay = match local.config.leader_job {
            true => self.delays.current_host_delay(SLOW_DELAY_MS)?,
            false => self.delays.current_delay(SLOW_DELAY_MS)?,
        };
        let tolerated = match delay.cause() {
            DelayCause::Disk => micros(local.config.hung_write_after()),
            DelayCause::Application | DelayCause::Process => hung_program(local),
        };
        has_lasted(local, self.slow_since, tolerated.saturating_sub(DETECTION_US)).then_some(delay)
    }

    /// Whether this leader's application runs a job, and is what its work waits for.
    fn is_delayed_by_job(&self, local: &Local) -> bool {
        let is_of_application = |it: Delay| it.cause() == DelayCause::Application && it.median_ms > SLOW_DELAY_MS;
        local.config.leader_job && self.delays.delay().is_some_and(is_of_application)
    }

    /// Whether a voter has applied what this leader is waiting for, and has been working for a while.
    fn is_steadily_ahead(&self, local: &Local, voter: &Rank) -> bool {
        let since = self.voters.get(&voter.id).and_then(|observed| observed.working_since);
        voter.applied_index >= self.awaited_index && has_lasted(local, since, steady_time(local))
    }
}

fn backoff_cause(cause: DelayCause) -> BackoffCause {
    match cause {
        DelayCause::Application => BackoffCause::SlowWork,
        DelayCause::Process => BackoffCause::SlowProcess,
        DelayCause::Disk => BackoffCause::SlowDisk,
    }
}

fn steady_time(local: &Local) -> Micros {
    tolerated_lag(local).saturating_mul(STEADY_LAGS)
}

/// A leader with this lag is far behind. It exceeds `hung_program`, for which one query may hold up commands.
fn max_lag(local: &Local) -> Micros {
    hung_program(local).saturating_add(tolerated_lag(local))
}
