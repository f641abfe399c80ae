//! Runs this node's graceful stop (S41, graceful stop).

use super::Core;
use crate::clock::Micros;
use crate::graceful_stop::{GracefulStop, MachineProgress, has_uncommitted_commands, majority_stays, stopping_error};
use crate::types::request::{Reply, Token};

impl Core {
    /// Whether a graceful stop is announced. It cannot be undone.
    pub fn is_stopping(&self) -> bool {
        self.shutdown.graceful_stop().is_some_and(GracefulStop::is_announced)
    }

    pub(super) fn is_sealed(&self) -> bool {
        self.shutdown.graceful_stop().is_some_and(GracefulStop::is_sealed)
    }

    /// Begins a graceful stop. Once the request has succeeded, a snapshot covers every command in this node's log.
    pub fn prepare_stop(&mut self, token: Token, timeout: Option<Micros>) {
        let repeated = self.shutdown.is_graceful().then(|| stopping_error(self.local.id));
        if let Some(error) = self.local.not_serving().or(repeated) {
            return self.requests.answer(token, Err(error));
        }
        // The commands that were submitted earlier in this turn still get their chance.
        self.send_session_commands();
        self.flush_proposals();
        self.begin_closing();

        self.note_planned_stop();
        self.shutdown.begin_graceful_stop(GracefulStop::begin(&self.local, token, timeout));
        self.announce_stop();
        self.snapshots.keep_log_for_restart();
    }

    fn announce_stop(&mut self) {
        let awaits_rounds = self.shutdown.is_graceful() && self.awaits_rounds();
        if let Some(stop) = self.shutdown.graceful_stop_mut().filter(|stop| !stop.is_announced()) {
            stop.announce(&self.local, awaits_rounds);
        }
    }

    fn machine_progress(&self) -> MachineProgress {
        // The applied index is not enough: it stays behind a snapshot that the application cannot restore.
        let has_work = self.pipeline.queued() < self.applicable() || !self.pipeline.is_idle();
        MachineProgress {
            applied_index: self.applied(),
            can_advance: has_work && self.applied() < self.applicable(),
            unsupported: self.program.held_back_because(&self.local),
        }
    }

    pub(super) fn advance_stop(&mut self) {
        self.announce_stop();
        if !self.is_stopping() {
            return;
        }
        let machine = self.machine_progress();
        let has_open_commands = !self.is_sealed() && self.requests.has_open_commands(self.consensus.commit_index());
        let is_replacing_entries = self.writes.is_replacing_entries();
        let Core { shutdown, local, consensus, peers, transfers, .. } = self;
        let Some(stop) = shutdown.graceful_stop_mut() else { return };

        let hands_over = consensus.is_leader() && majority_stays(local, consensus, peers, false);
        if hands_over && !has_uncommitted_commands(local, consensus) {
            transfers.before_close(local, consensus, peers, false);
        }

        let answer = stop.advance(local, consensus, peers, machine, has_open_commands, is_replacing_entries);
        if let Some((token, result)) = answer {
            self.prepare.return_held(&mut self.requests);
            self.deliver_held_answers();
            self.requests.end_calls_from(0, &stopping_error(self.local.id));
            self.requests.answer(token, result.map(|()| Reply::Done));
        }
    }
}
