//! The changes that a leader makes unasked: the bootstrap, library formats, promotions, versions and the switch.

use prost::Message as _;

use super::Core;
use super::propose::Proposed;
use crate::compatibility::needs_switch;
use crate::membership::change::Change;
use crate::membership::growth;
use crate::switch::Step;
use crate::types::cluster::Member;
use crate::types::entry_kind::{AdminCommand, EntryKind};
use crate::types::request::MemberChange;

impl Core {
    /// On a leader, appends the bootstrap entry and the entry for a newer library format, if they are due.
    pub(crate) fn set_up_cluster(&mut self) {
        self.peers.allow_bootstrap(&self.local, &self.consensus);
        let mut entries = self.own_entries();
        self.peers.bootstrap(&self.local, &self.consensus, &mut self.rng, &mut entries);
        if self.takes_proposals() && !self.prepare.has_open_fragments() {
            self.format_proposal.raise(&self.local, &self.consensus, &self.peers, &self.pipeline, &mut entries);
        }
        self.append_own(entries);
    }

    /// Promotes a learner that is marked to become a voter, once it has caught up. A cluster of one first adds the
    /// voters in its `peers`.
    pub(crate) fn promote_learners(&mut self) {
        if !self.takes_proposals() || self.consensus.has_pending_conf() || self.local.cluster.is_joint() {
            return;
        }
        if let Some(change) = growth::next_change(&self.local, &self.consensus, &self.peers) {
            // The status names the nodes that are still missing, and the next tick tries again.
            let _ = self.propose_change(&change, self.local.origin(u64::MAX));
        }
        let waiting = |m: &&Member| {
            m.promote
                && !self.growth.defers(&self.local, m.id)
                && self.local.cluster.is_learner(m.id)
                && self.peers.has_caught_up(&self.local, &self.consensus, m.id)
        };
        let ready = self.local.cluster.members().iter().find(waiting);
        if let Some(id) = ready.map(|m| m.id) {
            // This fails only if the promotion has just become unnecessary. The next tick checks again.
            let _ = self.propose_change(&Change::of(&[MemberChange::Promote { id }]), self.local.origin(u64::MAX));
        }
    }

    /// Activates the next version if configured to. Called on every tick.
    pub(super) fn tick_versions(&mut self) {
        if !self.consensus.is_leader() || self.program.is_held_back() || needs_switch(&self.local) {
            return;
        }
        let (term, next) = (self.consensus.term(), self.local.cluster.machine_version().number.saturating_add(1));
        let wants = self.local.config.activate_versions
            && next != self.local.config.switch_version
            && self.local.config.versions.iter().any(|version| version.number == next);
        if wants && self.program.proposed != (term, next) && self.takes_proposals() {
            // No need to report a rejection: the status shows the alarm, and which members lack the version.
            if let Ok(Proposed::At(..)) =
                self.propose_admin(AdminCommand::SetVersion(next), self.local.origin(u64::MAX))
            {
                self.program.proposed = (term, next);
            }
        }
    }

    /// On the leader, takes the next step of the switch. Called on every tick.
    pub(super) fn tick_switch(&mut self) {
        if self.local.config.switch_version == 0 || !self.takes_proposals() || !self.consensus.is_established_leader() {
            return;
        }
        let Core { local, consensus, peers, pipeline, repairs, .. } = self;
        let Some(step) = self.switch.next_step(local, consensus, peers, pipeline, repairs) else { return };
        let origin = self.local.origin(u64::MAX);
        // A step that is rejected now is retried at the next tick.
        let proposed = match step {
            Step::Admin(command) => self.propose_admin(command, origin).unwrap_or(Proposed::Later),
            Step::Append(_) if self.prepare.has_open_fragments() => Proposed::Later,
            Step::Append(entry) => self.append_request(EntryKind::SetVersion, entry.encode_to_vec(), origin),
        };
        if let Proposed::At(index, _) = proposed {
            self.switch.step_appended(step, index);
        }
    }
}
