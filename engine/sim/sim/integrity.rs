//! Silent corruption, and the checks of state digests (S25) and repairs (S26).
//!
//! A corrupt machine has a *taint*, which changes its digests and snapshots but none of its results.

use raftify_core::types::log_state::SnapshotMeta;
use raftify_core::types::status::Status;
use raftify_core::types::verification::{Difference, DigestPart, RepairPhase, SliceDigest};
use raftify_core::Core;

use super::act::Act;
use super::draws::pick;
use super::machine::Machine;
use super::world::{World, SECOND};

/// Hashes the commands in the first slice, and the taint in the second and in its finer slice.
pub fn digest(machine: &Machine, cursor: &[u8]) -> SliceDigest {
    let (label, hash, finer, next) = match cursor {
        b"" => ("commands", machine.hash, "", "rest"),
        b"rest" => ("rest", machine.taint, "taint", ""),
        _ => ("taint", machine.taint, "", ""),
    };
    let part = DigestPart { label: label.into(), hash: hash.to_le_bytes().into(), finer: finer.into() };
    SliceDigest { parts: vec![part], next: next.into(), cost_us: 200, ..SliceDigest::default() }
}

/// Checks that a command after a repair is applied to the source's state.
pub fn check_lineage(core: &Core, machine: &Machine, index: u64) {
    let Some(repair) = core.cluster().repair.filter(|repair| repair.index < index) else { return };
    assert!(
        repair.source == core.id() || machine.repaired >= repair.index,
        "VIOLATION: node {} applies {index} to a state from before the repair at {} (S26)",
        core.id(),
        repair.index
    );
}

/// Checks that a state is saved before the snapshot of a repair replaces it.
pub fn check_backup(id: u64, machine: &Machine, meta: &SnapshotMeta, saved: u64) {
    let Some(repair) = meta.cluster.repair.filter(|repair| repair.source != id) else { return };
    assert!(
        machine.commands.is_empty() || machine.repaired >= repair.index || saved >= repair.index,
        "VIOLATION: node {id} loses its state to the repair at {} without a backup (S26)",
        repair.index
    );
}

impl World {
    /// Draws a corruption, a request to verify or a repair, and carries it out.
    pub fn draw_integrity(&mut self) {
        let alive = self.alive();
        if alive.is_empty() {
            return;
        }
        let rng = &mut self.draws.deploys;
        let (node, source) = (pick(rng, &alive), pick(rng, &alive));
        match rng.range(0, 8) {
            0 | 1 => self.perform(Act::Corrupt { node }),
            2 => self.perform(Act::Verify { node }),
            3 | 4 => self.perform(Act::Repair { node, source }),
            _ => {}
        }
    }

    /// Checks that an alarm names nodes whose states really differed at its index.
    pub fn check_alarm(&mut self, Difference { label, index, groups }: &Difference) {
        let taint = |node: &u64| self.oracle.taints.get(&(*index, *node));
        let taints: Vec<_> = groups.iter().filter_map(|group| taint(group.nodes.first()?)).collect();
        assert!(
            label != "commands" && taints.len() > 1 && taints[0].iter().any(|a| taints[1].iter().any(|b| a != b)),
            "VIOLATION: equal states raise an alarm in {label} at {index}: {groups:?} (S25)"
        );
        self.count("alarms");
    }

    fn statuses(&self, members: &[u64]) -> Vec<Status> {
        members.iter().filter_map(|id| self.hosts[id].life.as_ref()).map(|life| life.core.status()).collect()
    }

    /// Waits until every member has finished the latest repair. If its source is gone, the operator repairs
    /// from the leader instead.
    pub fn finish_repairs(&mut self, limit: u64) {
        let end = self.now + limit;
        while self.now < end {
            if let Some(members) = self.settled() {
                let statuses = self.statuses(&members);
                let mut repairs = statuses.iter().filter_map(|status| Some((status, status.repair.as_ref()?)));
                let Some((status, repair)) = repairs.find(|(_, repair)| repair.phase != RepairPhase::Done) else {
                    return;
                };
                if let Some(leader) = status.leader_id.filter(|_| !members.contains(&repair.source)) {
                    self.ask_repair(leader, leader);
                }
            }
            self.run_for(2 * SECOND);
        }
        panic!("VIOLATION: liveness: a repair does not finish (S26){}", self.describe());
    }

    /// Checks that the alarm ends up telling the truth on every member, and that the checks then stop.
    pub fn check_verdict(&mut self, limit: u64) {
        let truthful = |world: &mut World| {
            let Some(members) = world.settled() else { return false };
            let lives = || members.iter().filter_map(|id| world.hosts[id].life.as_ref());
            let differ = lives().any(|one| lives().any(|other| one.machine.taint != other.machine.taint));
            world.statuses(&members).iter().all(|status| {
                let Some(found) = status.verification.as_ref().filter(|found| found.waiting_for.is_empty()) else {
                    return true;
                };
                // A member that is lost may keep an old alarm standing.
                let all_here = status.peers.len() + 1 == members.len();
                if differ {
                    !found.differences.is_empty()
                } else {
                    found.differences.is_empty() || !all_here
                }
            })
        };
        assert!(self.run_until_so(limit, truthful), "VIOLATION: the alarm is wrong (S25){}", self.describe());
        let quiet = |world: &mut World| {
            let hashed = world.oracle.taints.len();
            world.run_for(SECOND);
            world.oracle.taints.len() == hashed
        };
        assert!(self.run_until_so(limit, quiet), "VIOLATION: an idle cluster keeps checking (S25){}", self.describe());
    }
}
