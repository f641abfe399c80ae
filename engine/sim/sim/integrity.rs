//! Silent corruption, and the checks of state digests (S25), repairs (S26) and the switch to a version that needs the
//! same bytes on every node (S35).
//!
//! A corrupt machine has a *taint*, which changes its digests and snapshots but none of its results.
//!
//! A machine that is told of the switch gets a *layout* of its own, which only a snapshot passes on. Every later command
//! must be applied to the same layout on all nodes.

use raftify_core::Core;
use raftify_core::types::log_state::SnapshotMeta;
use raftify_core::types::verification::{Difference, DigestPart, SliceDigest};

use super::machine::Machine;
use super::world::World;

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
