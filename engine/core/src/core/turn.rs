//! The order of the features' steps in a turn and in a tick.

use super::Core;
use super::usage::usage;
use crate::actions::Actions;
use crate::clock::Micros;
use crate::known_bugs::{self, Bug};
use crate::replication::fetches::resume_sending;
use crate::requests::INTERNAL_TOKEN;
use crate::requests::operation::Operation;
use crate::types::entry_kind::EntryKind;

impl Core {
    /// Begins a turn at the present moment. `now` is the monotonic clock in microseconds. `wall_us`
    /// is the wall clock (microseconds since 1970), from which new entries get their time.
    pub fn begin_turn(&mut self, now: Micros, wall_us: u64) {
        self.local.now = self.local.now.max(now);
        self.local.wall_us = wall_us;
        resume_sending(&self.local, &mut self.consensus);
    }

    /// Returns when to call [`Core::expire`] and then [`Core::poll`], even if no input arrives. A core that
    /// [owes entries](Core::owes_entries) must be called immediately, regardless of this value.
    pub fn next_deadline(&self) -> Option<Micros> {
        if self.local.failed.is_some() {
            return self.requests.next_deadline();
        }
        let deadlines = [
            self.requests.next_deadline(),
            self.prepare.next_deadline(),
            self.shutdown.graceful_stop().and_then(|stop| stop.next_deadline(&self.local)),
            self.commit_coalescer.next_due(),
            self.consensus.log().quota().throttled_until(),
            self.pipeline.delay.next_due(),
            self.requests.next_watch_scan().filter(|_| self.follows_log()),
            self.failover.next_campaign().filter(|_| self.may_campaign()),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Handles one tick of the configured interval: elections, heartbeats, and the node's own
    /// housekeeping.
    pub fn tick(&mut self) {
        self.writes.watch_disk(&self.local, &mut self.out);
        if self.local.removed.is_some() && self.consensus.leader_id() != 0 {
            // A removed node does not tick, so it would trust its last leader forever and never grant a vote.
            // Forget that leader: a member that lost the removal in a crash needs this vote.
            self.consensus.become_follower();
        }
        if self.may_tick() {
            let (leader, campaigns_last) = (self.consensus.leader_id(), self.campaigns_last());
            self.consensus.tick(&self.local.config, campaigns_last, &mut self.rng);
            self.failover.note_timeout(&self.local, &self.consensus, &self.peers, campaigns_last, leader);
        }
        self.disk.mark_stale();
        self.tick_ranking();
        self.are_reports_due = true;
        self.tick_requests();
        self.observe_members();
        self.queries.tick(&self.local, &mut self.requests, &mut self.out);
        self.prepare.reject_held_of_stopping(&self.local, &self.peers);
        for (node, answer) in self.prepare.keepalives(&self.local) {
            self.forwards.answer(&self.local, &mut self.out, node, answer);
        }
        self.reads.retry_overdue(&self.local, &self.requests);
        let mut entries = self.own_entries();
        self.peers.record_known_directories(&self.local, &self.consensus, &mut entries);
        self.append_own(entries);
        if let Some(change) = self.own_address.due_correction(&self.local, &self.consensus) {
            self.requests.accept(&self.local, INTERNAL_TOKEN, Operation::Change(change), Some(self.local.grace()));
        }
        self.peers.forget_idle_unknown(&self.local, &mut self.out);
        self.peers.report_hearsay(&self.local, &self.consensus, &mut self.out);
        self.promote_learners();
        self.doubts.tick(&self.local);
        let judgement =
            self.divergence.report_outcomes(&self.local, &self.consensus, &self.peers, &self.pipeline, &mut self.out);
        self.follow_judgement(judgement);
        self.snapshots.retry_transfers(&self.local, &mut self.consensus);
        let judgement = self.divergence.judge_suspect(&self.local, &self.consensus, &self.pipeline);
        self.follow_judgement(judgement);
        self.divergence.write_notes(&self.pipeline, &mut self.out);
        self.roll_calls.schedule_check();
        self.tick_versions();
        self.review_canary();
        self.tick_healing();
        self.tick_repair();
        self.tick_switch();
        self.drive_checks();
    }

    /// Returns all actions that result from the inputs since the last call.
    pub fn poll(&mut self) -> Actions {
        self.settle_doubts();
        if self.local.failed.is_none() {
            self.update_role();
            self.send_due_reports();
            self.feed_consensus();
            self.handle_readies();
            self.use_committed_entries();
            self.advance_stops();
            self.start_io();
            self.report_observations();
            self.free_memory();
        }
        self.count_overload_timeouts();
        Actions { completions: self.requests.take_completions(), ..std::mem::take(&mut self.out) }
    }

    /// Whether there is more work to do without further input.
    pub fn has_more(&self) -> bool {
        self.local.failed.is_none() && self.consensus.has_ready()
    }

    /// Starts an election if one is due, and notes the resulting role.
    fn update_role(&mut self) {
        if known_bugs::on(Bug::CommitsEntriesOfOldTerms) && self.consensus.is_leader() {
            self.consensus.commit_too_much();
        }
        if self.consensus.must_campaign_alone() && self.may_tick() {
            self.consensus.campaign_alone();
        }
        if self.failover.is_turn_to_campaign(&self.local, &self.consensus, &self.writes) && self.may_campaign() {
            self.failover.campaign(self.local.now, &mut self.consensus);
        }
        self.note_role();
    }

    fn send_due_reports(&mut self) {
        self.update_archive_position();
        // Reports precede raft's messages, because a leader reads them when it handles a response.
        if std::mem::take(&mut self.are_reports_due) {
            self.send_reports();
        }
    }

    /// Gives raft the entries and reads that have resulted from the inputs.
    fn feed_consensus(&mut self) {
        self.snapshots.cheaper_catch_up.end_waits(&self.local, &mut self.consensus);
        self.set_up_cluster();
        if let Some((data, origin)) = self.repairs.take_drained_repair(&self.local, &self.consensus) {
            self.append_request(EntryKind::Repair, data, origin);
        }
        let mut entries = self.own_entries();
        self.roll_calls.append_if_due(&self.local, &self.consensus, &self.peers, &mut entries);
        self.append_own(entries);
        self.observe_load();
        self.send_session_commands();
        self.flush_proposals();
        self.run_prepare_step();
        self.reads.begin_round(&self.local, &mut self.consensus, &self.writes, &self.requests);
    }

    /// Turns raft's output into writes, messages and committed entries.
    fn handle_readies(&mut self) {
        // A Ready that was cut by size, or that changed the membership, is followed by another.
        // The number of rounds is bounded.
        for _ in 0..64 {
            if !self.consensus.has_ready() {
                break;
            }
            self.handle_ready();
            self.note_role();
        }
        self.consensus.release_payloads();
    }

    /// Passes the committed entries and the queries to the state machine. The steps that [`Core::feed_consensus`] has
    /// also taken are repeated, because those entries and a new role can unblock them.
    fn use_committed_entries(&mut self) {
        self.set_up_cluster();
        self.reads.begin_round(&self.local, &mut self.consensus, &self.writes, &self.requests);
        self.manage_disk();
        self.feed_machine();
        self.observe_load();
        self.requests.end_graces_early(&self.local, &self.consensus, &self.peers, &self.pipeline);
        let follows_log = self.follows_log();
        self.queries.ask_machine(&self.local, &self.pipeline, &mut self.requests, &mut self.out, follows_log);
        if self.send_session_commands() {
            self.flush_proposals();
        }
        self.run_prepare_step();
    }

    /// Advances the graceful stops of this node and of the other members.
    fn advance_stops(&mut self) {
        self.advance_stop();
        self.sealed_members.update(&self.local, &mut self.consensus, &self.peers);
        if self.has_urgent_reports() {
            self.send_reports();
        }
    }

    /// Starts the snapshot, writes, fetches and messages that the earlier phases have made due.
    fn start_io(&mut self) {
        self.erase_results();
        self.consider_snapshot();
        self.advance_erasure();
        self.writes.write_extra(&self.local, &self.consensus, &mut self.out);
        self.fetches.fetch_wanted(&mut self.consensus, &mut self.pipeline, &mut self.out);
        for message in self.commit_coalescer.take_due_commits(&self.local, &self.consensus) {
            self.send_now(message);
        }
    }

    /// Passes measurements and findings to the ranking, raft, the other members and the budget.
    fn report_observations(&mut self) {
        self.time_disk_and_commands();
        self.consensus.report_unsent();
        self.announced_checks.update(&self.local, &self.peers, &mut self.out);
        if let Some(budget) = &self.budget {
            let Core { local, consensus, pipeline, requests, queries, prepare, .. } = &*self;
            budget.report(usage(local, consensus, pipeline, requests, queries, prepare));
        }
    }

    /// Forgets the requests that have ended, and frees some of the log's memory.
    fn free_memory(&mut self) {
        let limit = self.requests.forget_ended();
        let is_pending = |request: &u64| self.requests.get(*request).is_some();
        self.reads.forget(limit, is_pending);
        self.queries.forget(limit, is_pending);
        self.snapshots.forget(limit, is_pending);
        self.consensus.log_mut().free_some();
    }
}
