//! The switch to a version that needs the same bytes on every node (S35, switch).
//!
//! A machine that is told of the switch gets a *layout* of its own, which only a snapshot passes on. Every later command
//! must be applied to the same layout on all nodes.

use super::act::Act;
use super::draws::pick;
use super::world::{World, MILLI, SECOND};

pub const SWITCH_VERSION: u32 = 9;

impl World {
    /// Upgrades a node. A few lose the ability to apply the old version's commands, and a few are rolled back.
    pub fn draw_switch_deploy(&mut self) {
        let alive = self.alive();
        let Some(old) = alive.iter().find(|id| !self.hosts[id].program.contains(&SWITCH_VERSION)).copied() else {
            return;
        };
        let rng = &mut self.draws.deploys;
        let (node, versions) = match rng.range(0, 20) {
            0 => (pick(rng, &alive), vec![1]),
            1 => (old, vec![SWITCH_VERSION]),
            _ => (old, vec![1, SWITCH_VERSION]),
        };
        let down = rng.range(0, 100 * MILLI);
        self.perform(Act::Deploy { node, versions, down });
    }

    /// Waits for the end of the switch, unless a member is gone. The operator repairs differences, which prevent it.
    pub fn finish_switch(&mut self, limit: u64) {
        let end = self.now + limit;
        while self.now < end {
            if let Some((members, leader)) = self.settled().zip(self.leader()) {
                let cluster = self.hosts[&leader].life.as_ref().expect("a leader").core.cluster().clone();
                let is_active = cluster.machine_version().number == SWITCH_VERSION;
                let is_incomplete = cluster.members().len() > members.len();
                if (is_active && cluster.copy_index != Some(0)) || (is_incomplete && !is_active) {
                    return self.finish_repairs(limit);
                }
                if !is_active && cluster.checks.is_some_and(|checks| !checks.differences.is_empty()) {
                    self.ask_repair(leader, leader);
                }
            }
            self.run_for(2 * SECOND);
        }
        panic!("VIOLATION: liveness: the switch does not finish (S35){}", self.describe());
    }

    /// Checks that a majority has had the copy when some node first applies its confirmation.
    pub fn check_copies(&mut self, id: u64) {
        let Some(core) = self.hosts[&id].life.as_ref().map(|life| &life.core) else { return };
        let oracle = &mut self.oracle;
        let newest = oracle.copies.entry(id).or_default();
        *newest = core.snapshot().map_or(0, |meta| meta.cluster.repair_index()).max(*newest);
        let Some(index) = core.cluster().copy_index.filter(|index| *index > 0) else { return };
        if !std::mem::replace(&mut oracle.is_copy_confirmed, true) {
            let has_copy = |id: &&u64| oracle.copies.get(id) >= Some(&index);
            let mut voters = oracle.voters_since(index).chain([&core.cluster().voters]);
            assert!(
                voters.any(|voters| voters.iter().filter(has_copy).count() > voters.len() / 2),
                "VIOLATION: the copy at {index} is confirmed before a majority has it (S35)"
            );
        }
    }

    /// Checks that every member has hashed its state before the switch at this index.
    pub fn check_switch(&mut self, index: u64) {
        self.count("switches");
        let members = self.oracle.members_then(index);
        let is_compared = |id: &u64| self.oracle.taints.keys().any(|(at, node)| *at < index && node == id);
        assert!(
            members.iter().all(is_compared),
            "VIOLATION: the switch at {index} copies states that were not compared (S35)"
        );
    }
}
