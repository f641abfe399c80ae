//! Gets the commands that wait for admission into the log before their node closes (S39, admission).

use super::Core;
use super::shutdown::{Closing, Shutdown};
use crate::clock::{Micros, micros};
use crate::graceful_stop::is_majority_connected;
use crate::requests::pending::RequestState;
use crate::types::cluster::NodeId;

/// A member's commands are exempt only up to this much work, because all other callers wait behind them.
const MAX_EXEMPT_WORK_US: Micros = 10_000_000;
/// The same for a member that is not known to be closing.
const MAX_WORK_OF_OTHERS_US: Micros = 3_000_000;

impl Core {
    /// Whether a close or a graceful stop has begun.
    pub fn is_closing(&self) -> bool {
        self.shutdown.closing().is_some()
    }

    /// Begins to close, and returns whether to wait for commands that are about to be committed.
    /// Call it in every turn until it returns false, which takes at most a work timeout.
    pub fn finish_commands_before_close(&mut self) -> bool {
        self.begin_closing();
        let waits = !self.shutdown.is_graceful() && self.awaits_commands(self.local.core_applied);
        if !waits {
            self.shutdown.end_wait_for_commands();
        }
        waits
    }

    pub(super) fn begin_closing(&mut self) {
        if self.is_closing() {
            return;
        }
        let next_request = self.requests.next_number();
        self.shutdown = Shutdown::Closing(Closing { next_request, waits_until: self.end_of_work_timeout() });
        self.are_reports_due = true;
        self.admit_before_close(self.local.id);
    }

    /// Whether this closing leader has commands of its own that the next rounds will log.
    pub(super) fn awaits_rounds(&self) -> bool {
        self.takes_proposals() && self.awaits_commands(self.consensus.last_index())
    }

    /// Whether this closing node should wait for a command that has no entry up to `index`.
    fn awaits_commands(&self, index: u64) -> bool {
        let Some(closing) = self.shutdown.closing().filter(|it| self.local.now < it.waits_until) else { return false };
        let can_commit = if self.is_leader() {
            // An open transaction has its own wait (S36, transactions).
            is_majority_connected(&self.local, &self.consensus, &self.peers) && !self.prepare.offers_all()
        } else {
            self.peers.is_connected(self.consensus.leader_id())
        };

        let mut commands = self.requests.commands().take_while(|(request, _)| *request < closing.next_request);
        can_commit
            && commands.any(|(_, command)| match command.state {
                // A leader can tell its clients that it has not logged their commands.
                RequestState::Forwarded { .. } => !(self.is_leader() && command.source.is_client()),
                RequestState::Appended { index: at, .. } => at > index,
                _ => false,
            })
    }

    /// On a leader, admits the commands that depend on a closing member.
    /// If this leader or its majority goes with that member, the other members may be about to close too.
    pub(super) fn admit_before_close(&mut self, closing: NodeId) {
        if !self.is_leader() {
            return;
        }
        self.follow_leadership();

        let until = self.end_of_work_timeout();
        let Core { local, consensus, peers, prepare, .. } = self;
        let is_running = |id| id == local.id || (peers.is_connected(id) && !peers.is_stopping(id));
        let keeps_leading = closing != local.id && consensus.is_majority(|id| id != closing && is_running(id));
        for id in local.cluster.member_ids().filter(|id| *id == closing || !keeps_leading) {
            let max_work = if id == closing { MAX_EXEMPT_WORK_US } else { MAX_WORK_OF_OTHERS_US };
            if prepare.can_finish_commands_of(id, local.now, max_work) {
                prepare.admission.exempt(id, until);
            }
        }

        if !self.prepare.has_held_for_round(&self.local, &self.peers, &self.pipeline) {
            self.run_prepare_step();
        }
    }

    fn end_of_work_timeout(&self) -> Micros {
        self.local.now.saturating_add(micros(self.local.config.work_timeout()))
    }
}
