//! Decides from the replies to probes whether a node is a member, and whether one that is slow to reply is working.
//! It has no I/O and no clock.
//!
//! Resending a request adds load, and a resent command can no longer fail with a known outcome
//! (S15, three outcomes). So a request leaves a node that responds only if another member would do
//! better. If all members are slow or blocked, nothing moves. A node that is wrongly taken for
//! failing costs one resend, which is safe.

use std::time::Duration;

use tokio::time::Instant;

use super::timing::{LAG_TIMEOUT, STALL_TIMEOUT, Timing};
use crate::request::Reply;
use crate::status::{Role, Status};
use crate::transport::MembersWire;

/// Whether the node at the other end of a connection belongs to a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Standing {
    #[default]
    Unknown,
    Member,
    Unjoined,
    Removed,
}

impl Standing {
    pub(super) fn announced_in(list: &MembersWire) -> Self {
        if list.removed {
            Standing::Removed
        } else if list.cluster.is_empty() {
            Standing::Unjoined
        } else {
            Standing::Member
        }
    }
}

/// A node's reply to a probe. A removed node replies with an error instead.
pub(super) struct Finding {
    pub(super) reply: Reply,
    /// `None` if this release cannot decode the reply.
    pub(super) status: Option<Status>,
}

impl Finding {
    pub(super) fn new(reply: Reply) -> Self {
        let status = match &reply {
            Reply::Text(text) => serde_json::from_str(text).ok(),
            _ => None,
        };
        Finding { reply, status }
    }

    pub(super) fn standing(&self) -> Standing {
        match self.status.as_ref().map(|status| &status.role) {
            Some(Role::Waiting) => Standing::Unjoined,
            _ => Standing::Member,
        }
    }

    pub(super) fn is_member(&self) -> bool {
        self.standing() == Standing::Member
    }

    /// Whether the node knows that the members' states differ.
    pub(super) fn reports_different_states(&self) -> bool {
        let Some(status) = &self.status else { return false };
        let has_alarm = status.verification.as_ref().is_some_and(|found| !found.differences.is_empty());
        has_alarm || status.canary.is_some() || status.outvoted.is_some()
    }

    /// Returns the address of the node's leader.
    pub(super) fn leader(&self) -> Option<&str> {
        let status = self.status.as_ref()?;
        let leader = status.leader_id?;
        if leader == status.node_id {
            return Some(&status.addr);
        }
        status.peers.get(&leader).map(|peer| peer.addr.as_str())
    }

    /// Whether the node has a leader that is not at `addr`, so that it can serve requests without that address.
    pub(super) fn has_leader_other_than(&self, addr: &str) -> bool {
        self.leader().is_some_and(|leader| leader != addr)
    }
}

/// How a node serves one kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// Its requests stay until their deadlines.
    Working,
    /// It shows neither work nor a fault. Its commands stay for the time limit of one attempt,
    /// and its queries for one search interval.
    Unclear,
    /// Its application takes no work. A query leaves only the first such node, because it may be the cause.
    Blocked,
    /// It responds, but it is cut off, hung or far behind.
    Failing,
    /// It does not respond.
    Silent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Diagnosis {
    pub(super) commands: Condition,
    pub(super) queries: Condition,
}

impl Diagnosis {
    fn all(condition: Condition) -> Self {
        Diagnosis { commands: condition, queries: condition }
    }
}

/// What a member tells its clients besides its status. A field is `None` if the member does not say.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Announced {
    /// Whether its application has stopped taking work.
    pub(super) is_blocked: Option<bool>,
    /// Whether the commands that it accepts are reaching the leader.
    pub(super) is_forwarding: Option<bool>,
}

/// What one member reports about itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct Report {
    pub(super) term: u64,
    pub(super) is_leader: bool,
    /// Whether it has recently heard from its leader, or as the leader, from a majority.
    pub(super) is_in_contact: bool,
    pub(super) last_index: u64,
    pub(super) commit_index: u64,
    pub(super) applied_index: u64,
    pub(super) is_blocked: Option<bool>,
    pub(super) is_forwarding: Option<bool>,
}

impl Report {
    /// `leader` is the status of this member's leader, which reveals a link that fails one way.
    pub(super) fn new(status: &Status, leader: Option<&Status>, announced: Announced, timing: Timing) -> Self {
        let hears = |listener: &Status, id| {
            let silence = listener.peers.get(&id).and_then(|peer| peer.last_seen);
            let is_recent = silence.is_some_and(|it| it <= timing.contact_timeout().as_secs_f64());
            is_recent || id == listener.node_id
        };
        let is_leader = status.leader_id == Some(status.node_id);
        let is_in_contact = if is_leader {
            let heard = status.voters.iter().filter(|id| hears(status, **id)).count();
            heard > status.voters.len() / 2
        } else {
            status.leader_id.is_some_and(|id| hears(status, id))
                && leader.is_none_or(|leader| hears(leader, status.node_id))
        };
        let &Status { term, last_index, commit_index, applied_index, .. } = status;
        let Announced { is_blocked, is_forwarding } = announced;
        Report { term, is_leader, is_in_contact, last_index, commit_index, applied_index, is_blocked, is_forwarding }
    }
}

/// The result of asking all members for their status.
pub(super) struct Observation {
    /// The node in question, if it has responded.
    pub(super) node: Option<Report>,
    /// The other members that have responded.
    pub(super) others: Vec<Report>,
    /// Whether the node has just served a command or a query of this client.
    pub(super) has_served: bool,
}

/// Measures for how long another member has been done with a node's entire backlog. A smaller lead
/// means nothing, because members report their progress in batches of different sizes.
#[derive(Default)]
struct Lag {
    backlog_end: u64,
    overtaken_at: Option<Instant>,
}

impl Lag {
    fn update(&mut self, node: &Report, applied_elsewhere: u64, now: Instant) -> Duration {
        if node.applied_index >= self.backlog_end {
            self.backlog_end = node.commit_index.max(applied_elsewhere);
            self.overtaken_at = None;
        }
        let is_overtaken = node.applied_index < self.backlog_end && self.backlog_end <= applied_elsewhere;
        if !is_overtaken {
            return Duration::ZERO;
        }
        now.saturating_duration_since(*self.overtaken_at.get_or_insert(now))
    }
}

/// What earlier observations have shown of one node.
#[derive(Default)]
pub(super) struct History {
    applied_index: u64,
    missed_last_probe: bool,
    lag: Lag,
    /// Like `lag`, but any progress resets it.
    stall: Lag,
}

impl History {
    pub(super) fn diagnose(&mut self, seen: &Observation, now: Instant) -> Diagnosis {
        let missed_before = std::mem::replace(&mut self.missed_last_probe, seen.node.is_none());
        match &seen.node {
            Some(node) => self.diagnose_responding(node, seen, now),
            // The probe waits behind this client's other requests.
            None if seen.has_served => Diagnosis::all(Condition::Working),
            // This process may be the one that was paused.
            None if seen.others.is_empty() && !missed_before => Diagnosis::all(Condition::Unclear),
            None => Diagnosis::all(Condition::Silent),
        }
    }

    fn diagnose_responding(&mut self, node: &Report, seen: &Observation, now: Instant) -> Diagnosis {
        let alternatives = || seen.others.iter().filter(|other| other.is_in_contact);
        if !node.is_in_contact {
            // During an election, one follower is as good as another.
            let is_cut_off = node.is_leader || alternatives().next().is_some();
            return Diagnosis::all(if is_cut_off { Condition::Failing } else { Condition::Unclear });
        }

        let has_advanced = node.applied_index != self.applied_index;
        if has_advanced {
            self.applied_index = node.applied_index;
            self.stall = Lag::default();
        }
        let applied_elsewhere = alternatives().map(|other| other.applied_index).max().unwrap_or(0);
        let is_stalled = self.stall.update(node, applied_elsewhere, now) >= STALL_TIMEOUT;
        let is_behind = self.lag.update(node, applied_elsewhere, now) >= LAG_TIMEOUT;
        let missed_election = alternatives().any(|other| other.term > node.term);
        if is_behind || missed_election {
            return Diagnosis::all(Condition::Failing);
        }
        if is_stalled {
            // Another member would only forward the commands to this leader.
            let commands = if node.is_leader { Condition::Working } else { Condition::Failing };
            return Diagnosis { commands, queries: Condition::Failing };
        }

        let has_backlog = node.applied_index < node.last_index;
        // If the other followers fail to forward too, the cause is the leader.
        let followers = || alternatives().filter(|other| !other.is_leader);
        let fails_alone = followers().next().is_none() || followers().any(|other| other.is_forwarding != Some(false));
        // An idle follower may never have received the command.
        let serves_commands = node.is_leader || has_backlog || has_advanced;
        // Without entries to apply, a hung application does not fall behind.
        let serves_queries =
            has_backlog || seen.has_served || alternatives().all(|other| other.is_blocked == Some(true));
        Diagnosis {
            commands: match node.is_forwarding {
                Some(false) if fails_alone => Condition::Failing,
                Some(true) | None if serves_commands => Condition::Working,
                _ => Condition::Unclear,
            },
            queries: match node.is_blocked {
                Some(true) if !serves_queries => Condition::Blocked,
                None if !serves_queries => Condition::Unclear,
                _ => Condition::Working,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Condition::*;
    use super::*;

    fn follower(applied_index: u64, commit_index: u64) -> Report {
        Report {
            term: 1,
            is_leader: false,
            is_in_contact: true,
            last_index: commit_index,
            commit_index,
            applied_index,
            is_blocked: Some(false),
            is_forwarding: Some(true),
        }
    }

    /// Diagnoses a node at the default interval. Each round has its report and another member's.
    fn diagnoses(rounds: impl IntoIterator<Item = (Option<Report>, Option<Report>)>) -> Vec<Diagnosis> {
        let (mut history, mut now) = (History::default(), Instant::now());
        let diagnose = |(node, other)| {
            now += Timing::default().check_interval();
            history.diagnose(&Observation { node, others: Vec::from_iter(other), has_served: false }, now)
        };
        rounds.into_iter().map(diagnose).collect()
    }

    #[test]
    fn a_responding_node_fails_only_if_another_member_would_do_better() {
        let idle = follower(5, 5);
        let blocked = Report { is_blocked: Some(true), ..idle };
        let unanswered = Report { is_forwarding: Some(false), ..idle };
        let cut_off = Report { is_in_contact: false, ..idle };
        for (case, node, other, commands, queries) in [
            ("idle follower", idle, idle, Unclear, Working),
            ("idle leader", Report { is_leader: true, ..idle }, idle, Working, Working),
            ("all in one slow command", follower(5, 6), follower(5, 6), Working, Working),
            ("larger batch", follower(5, 90), follower(50, 90), Working, Working),
            ("hung in a command", follower(5, 6), follower(6, 6), Failing, Failing),
            ("receives no entries", idle, follower(6, 6), Failing, Failing),
            ("blocked", blocked, idle, Unclear, Blocked),
            ("all blocked", blocked, blocked, Unclear, Working),
            ("lost forward", unanswered, idle, Failing, Working),
            ("lost forward of the only follower", unanswered, Report { is_leader: true, ..idle }, Failing, Working),
            ("the leader answers no follower", unanswered, unanswered, Unclear, Working),
            ("no announcement", Report { is_blocked: None, is_forwarding: None, ..idle }, idle, Unclear, Unclear),
            ("cut off", cut_off, idle, Failing, Failing),
            ("election", cut_off, cut_off, Unclear, Unclear),
            ("old term", idle, Report { term: 2, ..idle }, Failing, Failing),
        ] {
            let second = diagnoses([(Some(node), Some(other)); 2])[1];
            assert_eq!(second, Diagnosis { commands, queries }, "{case}");
        }
    }

    #[test]
    fn silence_needs_a_second_probe_if_no_member_responds() {
        assert_eq!(diagnoses([(None, Some(follower(1, 1)))]), [Diagnosis::all(Silent)]);
        assert_eq!(diagnoses([(None, None); 2]), [Unclear, Silent].map(Diagnosis::all));
    }

    #[test]
    fn a_node_that_advances_fails_only_while_it_is_far_behind() {
        let round = |applied| (Some(follower(applied, 100)), Some(follower(100, 100)));
        let seen = diagnoses((1..=7).chain([100]).map(round));
        assert_eq!(seen[5..], [Working, Failing, Working].map(Diagnosis::all));
    }

    #[test]
    fn a_leader_keeps_its_commands_through_a_short_pause() {
        let leader = Report { is_leader: true, ..follower(5, 6) };
        let seen = diagnoses([(Some(leader), Some(follower(6, 6))); 7]);
        assert!(seen[..6].iter().all(|it| it.commands == Working));
        assert_eq!(seen[6].commands, Failing);
    }

    proptest! {
        /// Both members apply ten entries per round, and report them only at the end of a batch.
        #[test]
        fn an_overloaded_node_is_working_until_it_hangs(
            arrivals in 10..50u64, batch in 1..30u64, other_batch in 1..30u64, hangs_at in 1..40u64,
        ) {
            let report = |round: u64, worked: u64, batch| {
                Some(follower(worked * 10 / batch * batch, 30 + round * arrivals))
            };
            let round = |at: u64| (report(at, at.min(hangs_at), batch), report(at, at, other_batch));
            let seen = diagnoses((0..250).map(round));
            prop_assert!(seen[..=hangs_at as usize].iter().all(|it| *it == Diagnosis::all(Working)));
            prop_assert_eq!(seen[249], Diagnosis::all(Failing));
        }
    }
}
