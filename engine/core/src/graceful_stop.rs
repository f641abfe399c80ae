//! Brings a node to the point where a snapshot covers every command in its log (S41, graceful stop).
//!
//! ```text
//!  running ──► stopping ──(the leader releases it)──► sealed ──(its commands are committed and applied)──► prepared
//!              rejects calls,                         stores no
//!              still stores entries                   further command
//! ```
//!
//! A leader logs commands only while a majority of the voters is not stopping, and releases a voter only if the logged
//! commands can be committed without it. So no command stays uncommitted, in whichever order the nodes stop.

use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;
use crate::types::entry::Entry;
use crate::types::entry_context::Context;
use crate::types::entry_kind::EntryKind;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::request::Token;

pub(crate) struct GracefulStop {
    /// The request that has begun the stop, until it is answered.
    token: Option<Token>,
    began_at: Micros,
    /// False while a leader still logs its own waiting commands (S39, admission).
    is_announced: bool,
    /// When the node stops waiting for other members. The rest of the time is for applying, and for the snapshot.
    cluster_deadline: Micros,
    deadline: Micros,
    /// When the node last had a leader, or began to stop.
    had_leader_at: Micros,
    sealed_at: Option<Micros>,
    dropped_command: DroppedCommand,
}

/// The first command from the newest leader that a sealed log has not stored. Both fields are 0 if there is none.
#[derive(Clone, Copy, Default)]
pub(crate) struct DroppedCommand {
    pub leader_term: u64,
    pub index: u64,
}

impl DroppedCommand {
    fn note(&mut self, leader_term: u64, index: u64) {
        if leader_term > self.leader_term {
            *self = DroppedCommand { leader_term, index };
        } else if leader_term == self.leader_term {
            self.index = self.index.min(index);
        }
    }
}

/// How far the state machine has applied the log.
pub(crate) struct MachineProgress {
    pub applied_index: u64,
    /// Whether it gets further if the node waits.
    pub can_advance: bool,
    /// Why the application cannot apply the whole log (S22, versions).
    pub unsupported: Option<String>,
}

/// Whether the result of this entry depends on the application's code.
fn is_command(entry: &Entry) -> bool {
    Context::of(entry).is_some_and(|context| context.kind.is_of_machine() || context.kind == EntryKind::SetVersion)
}

/// Whether the log may have a command that this node does not know to be committed.
pub(crate) fn has_uncommitted_commands(local: &Local, consensus: &Consensus) -> bool {
    let mut found = consensus.log().last() != consensus.last_index();
    consensus.log().for_each(local.core_applied.saturating_add(1), u64::MAX, |entry| {
        found |= is_command(entry);
        !found
    });
    found
}

pub(crate) fn is_majority_connected(local: &Local, consensus: &Consensus, peers: &PeerTable) -> bool {
    consensus.is_majority(|id| id == local.id || peers.is_connected(id))
}

/// Whether a majority of the voters is connected and stays. `self_stays` says whether this node does.
pub(crate) fn majority_stays(local: &Local, consensus: &Consensus, peers: &PeerTable, self_stays: bool) -> bool {
    consensus
        .is_majority(|id| if id == local.id { self_stays } else { peers.is_connected(id) && !peers.is_stopping(id) })
}

/// Whether graceful stops have taken this leader's majority, or are about to.
pub(crate) fn is_cluster_stopping(local: &Local, consensus: &Consensus, peers: &PeerTable) -> bool {
    // A voter that has not reached the leader yet would stop without waiting to be released.
    let is_known_to_stay = |id| peers.is_connected(id) && !peers.is_stopping(id) && !peers.awaits_report(id);
    local.cluster.voters.iter().any(|id| peers.is_stopping(*id) || peers.is_restarting(*id))
        && !consensus.is_majority(|id| id == local.id || is_known_to_stay(id))
        && !known_bugs::on(Bug::LogsWhileClusterStops)
}

/// Whether this leader can do without the members that are stopping.
pub(crate) fn releases_members(local: &Local, consensus: &Consensus, peers: &PeerTable, self_stays: bool) -> bool {
    if majority_stays(local, consensus, peers, self_stays) {
        // Commands would pause while a voter of the remaining majority is still receiving the log.
        let is_peer_ready = |id| peers.has_caught_up(local, consensus, id) && !peers.awaits_report(id);
        let is_ready = |id| if id == local.id { self_stays } else { is_peer_ready(id) };
        consensus.is_majority(is_ready) && !consensus.has_pending_conf()
    } else {
        !has_uncommitted_commands(local, consensus) || !is_majority_connected(local, consensus, peers)
    }
}

/// Whether a connected member was sent entries, and has not confirmed that it knows them to be committed.
fn owes_commit_index(local: &Local, consensus: &Consensus, peers: &PeerTable) -> bool {
    let is_owed = |id: NodeId| {
        consensus.progress(id).is_some_and(|it| it.committed_index < it.matched.min(consensus.commit_index()))
    };
    consensus.is_leader() && local.cluster.member_ids().any(|id| peers.is_connected(id) && is_owed(id))
}

/// The error for the calls on a stopping node. Clients retry them on another member.
pub(crate) fn stopping_error(id: NodeId) -> Error {
    Error::not_done(ErrorCode::Closed, format!("node {id} is stopping; use another member"))
}

impl GracefulStop {
    pub fn begin(local: &Local, token: Token, timeout: Option<Micros>) -> Self {
        let timeout = timeout.unwrap_or(Micros::MAX);
        GracefulStop {
            token: Some(token),
            began_at: local.now,
            is_announced: false,
            cluster_deadline: local.now.saturating_add(timeout / 2),
            deadline: local.now.saturating_add(timeout),
            had_leader_at: local.now,
            sealed_at: None,
            dropped_command: DroppedCommand::default(),
        }
    }

    pub fn is_announced(&self) -> bool {
        self.is_announced
    }

    /// Makes the node count as stopping, unless it `awaits_rounds` and has time for them.
    pub fn announce(&mut self, local: &Local, awaits_rounds: bool) {
        self.is_announced = !awaits_rounds || local.now >= self.cluster_deadline;
        self.began_at = local.now;
        self.had_leader_at = local.now;
    }

    pub fn is_sealed(&self) -> bool {
        self.sealed_at.is_some()
    }

    pub fn dropped_command(&self) -> DroppedCommand {
        self.dropped_command
    }

    pub fn take_token(&mut self) -> Option<Token> {
        self.token.take()
    }

    pub fn next_deadline(&self, local: &Local) -> Option<Micros> {
        self.token.and([self.cluster_deadline, self.deadline].into_iter().find(|at| *at > local.now))
    }

    /// Returns how many of these received entries the log may take. A sealed log still takes the cluster's own
    /// entries, because a new leader commits nothing without its first entry.
    pub fn admit(&mut self, consensus: &Consensus, leader_term: u64, entries: &[Entry]) -> usize {
        if !self.is_sealed() || known_bugs::on(Bug::StoresCommandsAfterSealing) {
            return entries.len();
        }
        let is_new_command = |entry: &Entry| is_command(entry) && consensus.term_at(entry.index) != Some(entry.term);
        let admitted = entries.iter().position(is_new_command).unwrap_or(entries.len());
        if let Some(dropped) = entries.get(admitted) {
            self.dropped_command.note(leader_term, dropped.index);
        }
        admitted
    }

    /// Takes the next steps, and returns the answer to the request once it is known. `has_open_commands` says
    /// that a leader has commands of this node that are neither committed nor rejected. `is_replacing_entries` says
    /// that the disk may still have commands that a new leader's entries have replaced in memory.
    pub fn advance(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        machine: MachineProgress,
        has_open_commands: bool,
        is_replacing_entries: bool,
    ) -> Option<(Token, Result<()>)> {
        self.token?;
        let may_wait = self.may_wait_for_cluster(local, consensus, peers);
        // A sealed log would never learn their outcomes.
        let awaits_outcomes =
            has_open_commands && !consensus.is_leader() && local.is_within_work_timeout(self.began_at);
        // Heartbeats can precede the leader's first report. The wait is limited, because a joining node drops reports.
        let awaits_report = peers.awaits_report(consensus.leader_id()) && local.is_within_work_timeout(self.began_at);
        let is_needed = || awaits_outcomes || awaits_report || !is_released(local, consensus, peers);
        if !self.is_sealed() && may_wait && is_needed() {
            return None;
        }
        let sealed_at = *self.sealed_at.get_or_insert(local.now);

        let is_committed = !has_uncommitted_commands(local, consensus);
        let informs_members = owes_commit_index(local, consensus, peers)
            && local.is_within_work_timeout(sealed_at)
            && local.now < self.cluster_deadline;
        let is_applying = machine.can_advance && local.now < self.deadline;
        let is_writing = is_replacing_entries && local.now < self.deadline;
        if (may_wait && !is_committed) || informs_members || is_applying || is_writing {
            return None;
        }

        let (committed, last) = (local.core_applied, consensus.last_index());
        let applied_index = machine.applied_index;
        let is_stuck = applied_index < committed && !machine.can_advance;
        let result = if let Some(reason) = machine.unsupported.filter(|_| is_stuck) {
            Err(Error::not_done(ErrorCode::FormatTooNew, reason))
        } else if applied_index < committed {
            let text = format!("it has applied the log only up to index {applied_index} of {committed}");
            Err(Error::not_done(ErrorCode::Timeout, text))
        } else if !is_committed {
            let text = format!("no majority has confirmed its log after index {committed}, which ends at {last}");
            Err(Error::not_done(ErrorCode::NoLeader, text))
        } else if is_replacing_entries {
            let text =
                format!("its disk has stored the log only up to index {} of {last}", consensus.persisted_index());
            Err(Error::not_done(ErrorCode::Timeout, text))
        } else {
            Ok(())
        };
        Some((self.token.take()?, result))
    }

    /// Whether there is time left, and this node has a leader or can expect one.
    fn may_wait_for_cluster(&mut self, local: &Local, consensus: &Consensus, peers: &PeerTable) -> bool {
        let leader = peers.info(consensus.leader_id()).filter(|leader| leader.connected);
        let heard_at = if consensus.is_leader() { local.now } else { leader.map_or(0, |leader| leader.at) };
        self.had_leader_at = self.had_leader_at.max(heard_at);

        // A leader counts on a restarted voter as soon as they are connected, which can precede its first heartbeat.
        let may_have_reached_leader =
            !local.has_had_leader && local.cluster.voters.iter().any(|id| peers.is_connected(*id));
        let is_connected =
            leader.is_some() || may_have_reached_leader || is_majority_connected(local, consensus, peers);
        let has_time = local.is_within_work_timeout(self.had_leader_at) && local.now < self.cluster_deadline;
        is_connected && has_time && local.removed.is_none()
    }
}

/// Whether the cluster no longer needs this node to store commands.
fn is_released(local: &Local, consensus: &Consensus, peers: &PeerTable) -> bool {
    if consensus.is_leader() {
        // If the cluster continues, the successor releases this node.
        return !majority_stays(local, consensus, peers, false) && !has_uncommitted_commands(local, consensus);
    }
    // The wait for the leader's first report has its own limit.
    let leader = consensus.leader_id();
    leader != 0 && peers.report(leader).is_none_or(|report| report.released_start == local.start)
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::{Entry, Message, MessageType};

    use crate::clock::Micros;
    use crate::test_cores::{command, follower, founders, leader_hello, log, message, options, sent, welcome};
    use crate::types::cluster::ClusterState;
    use crate::types::error::{ErrorCode, Result};
    use crate::types::request::Request;
    use crate::{Core, CoreOptions};

    const TIMEOUT: Micros = 20_000_000;

    /// Returns a stopping follower that is writing a new leader's first entry, and the number of that write.
    fn stopping_during_write(replaces_command: bool) -> (Core, u64) {
        let append = |term, entry: Entry| Message {
            index: 9,
            log_term: 2,
            entries: vec![Entry { term, index: 10, ..entry }],
            ..message(MessageType::MsgAppend, 2, term)
        };
        let state = log(None, (9, ClusterState::founding(&founders())), 9);
        let mut core = Core::new(CoreOptions { machine_applied: Some(9), ..options(state) }).unwrap();
        if replaces_command {
            let command = command(10);
            let entry = Entry { data: command.data.to_vec(), context: command.context.to_vec(), ..Entry::default() };
            core.receive(2, append(3, entry));
            sent(&mut core);
        }

        core.receive(2, append(4, Entry::default()));
        let write = core.poll().writes.last().unwrap().number;
        core.prepare_stop(1, Some(TIMEOUT));
        (core, write)
    }

    fn outcome_at(core: &mut Core, now: Micros) -> Option<Result<()>> {
        core.begin_turn(now, 1);
        core.poll().completions.pop().map(|completion| completion.result.map(drop))
    }

    #[test]
    fn s41_a_stop_waits_until_the_disk_has_dropped_replaced_commands() {
        let (mut core, write) = stopping_during_write(true);
        assert_eq!(outcome_at(&mut core, 0), None);
        assert_eq!(outcome_at(&mut core, TIMEOUT - 1), None);

        core.written(write);
        assert_eq!(outcome_at(&mut core, TIMEOUT - 1), Some(Ok(())));
    }

    #[test]
    fn s41_a_stop_fails_if_the_disk_keeps_replaced_commands_until_the_deadline() {
        let (mut core, _) = stopping_during_write(true);
        let error = outcome_at(&mut core, TIMEOUT).unwrap().unwrap_err();
        assert_eq!(error.code, ErrorCode::Timeout);
        assert_eq!(error.message, "its disk has stored the log only up to index 9 of 10");
    }

    #[test]
    fn s41_a_write_that_replaces_nothing_neither_delays_nor_fails_a_stop() {
        for now in [0, TIMEOUT * 3 / 4] {
            let (mut core, _) = stopping_during_write(false);
            assert_eq!(outcome_at(&mut core, now), Some(Ok(())));
        }
    }

    #[test]
    fn s41_the_final_snapshot_does_not_wait_for_a_replay_that_cannot_go_on() {
        let state = log(None, (9, ClusterState::founding(&founders())), 10);
        let options = CoreOptions { machine_applied: Some(9), entries: vec![command(10)], ..options(state) };
        let mut core = Core::new(options).unwrap();
        core.local.config.code_checked_at = 10;

        core.prepare_stop(1, None);
        assert_eq!(outcome_at(&mut core, 0).unwrap().unwrap_err().code, ErrorCode::NoLeader);
        core.submit(2, Request::Snapshot, None);
        let error = outcome_at(&mut core, 0).unwrap().unwrap_err();
        assert_eq!(error.message, "a snapshot needs the log replayed up to index 10, but it stops at 9");
    }

    #[test]
    fn s41_a_follower_waits_for_the_first_report_of_its_leader() {
        let mut core = follower();
        welcome(&mut core, leader_hello(20));
        core.connected(2, true);

        core.prepare_stop(1, None);
        core.poll();
        assert!(!core.shutdown.graceful_stop().unwrap().is_sealed());
    }
}
