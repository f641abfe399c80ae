//! Releases of the application, and the checks of a node that is outvoted (S25) or held back as a canary (S48). A harmful
//! release changes the taint with each command (see `integrity`).

use raftify_core::Actions;
use raftify_core::types::machine::MachineRequest;

use super::world::World;

/// Releases from this id on are harmful.
pub const HARMFUL: u64 = 100;

impl World {
    /// Whether the node runs, and knows its state to be invalid.
    pub fn is_invalid(&self, id: u64) -> bool {
        self.hosts[&id].life.as_ref().is_some_and(|life| life.core.has_invalid_state())
    }

    /// Whether the node runs, and knows its state to be invalid or outvoted.
    pub fn withholds_state(&self, id: u64) -> bool {
        self.hosts[&id].life.as_ref().is_some_and(|life| life.core.withholds_state())
    }

    /// The running nodes that only a repair lets serve again.
    pub fn outvoted(&self) -> Vec<u64> {
        self.alive().into_iter().filter(|id| self.withholds_state(*id) && !self.is_invalid(*id)).collect()
    }

    /// Checks the actions of a node that withheld its state throughout its turn.
    pub(super) fn check_withholding_node(&self, id: u64, actions: &Actions) {
        let is_cancelled = |to| actions.cancel_sends.contains(to);
        assert!(
            actions.snapshot_sends.iter().all(|send| is_cancelled(&send.to)),
            "VIOLATION: node {id} sends a state that differs from the majority's (S25)"
        );
    }

    /// Checks the actions of a node that was invalid throughout its turn.
    pub(super) fn check_invalid_node(&self, id: u64, actions: &Actions) {
        let core = &self.hosts[&id].life.as_ref().expect("a running host").core;
        let uses_state = |request: &MachineRequest| match request {
            MachineRequest::Restore { .. } => false,
            MachineRequest::Snapshot { id, .. } => core.backup_destination(*id).is_none(),
            _ => true,
        };
        assert!(!actions.machine.iter().any(uses_state), "VIOLATION: node {id} uses its invalid state (S48)");

        let voters = &core.cluster().voters;
        let invalid = voters.iter().filter(|voter| self.is_invalid(**voter)).count();
        assert!(invalid <= voters.len() / 2, "VIOLATION: a majority is held back (S48){}", self.describe());
    }
}
