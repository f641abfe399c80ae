//! Deploys: members get other programs, and versions of the state machine come into force (S22,
//! versions).

use raftify_core::types::machine_version::MachineVersion;

use super::act::Act;
use super::draws::pick;
use super::host::Host;
use super::switch::SWITCH_VERSION;
use super::world::{Event, World, MILLI, SECOND};

impl Host {
    /// The versions that the program names to its node.
    pub fn known(&self) -> Vec<MachineVersion> {
        self.program.iter().map(|number| MachineVersion { number: *number, ..MachineVersion::FIRST }).collect()
    }

    /// Installs a program that knows these versions. The node must not run.
    fn install(&mut self, versions: Vec<u32>) {
        self.knew.extend(&versions);
        self.program = versions;
    }
}

impl World {
    /// Draws the next deploy, and carries it out.
    pub fn deploys(&mut self) {
        if !self.turmoil {
            return;
        }
        let wait = self.draws.deploys.range(20 * MILLI, SECOND / 2);
        self.after(wait, Event::Deploy);
        if self.profile.switch {
            return if self.draws.deploys.chance(0.15) { self.draw_integrity() } else { self.draw_switch_deploy() };
        }
        let deploys = self.profile.versions > 0 || self.profile.formats > 0;
        if self.profile.digests && (!deploys || self.draws.deploys.chance(0.5)) {
            return self.draw_integrity();
        }
        if self.profile.formats > 0 && (self.profile.versions == 0 || self.draws.deploys.chance(0.5)) {
            return self.draw_release();
        }
        let (alive, newest) = (self.alive(), self.profile.versions);
        if alive.is_empty() {
            return;
        }
        let rng = &mut self.draws.deploys;
        let (node, timeout) = (pick(rng, &alive), Some(2 * SECOND));
        if rng.chance(0.5) {
            let life = self.hosts[&node].life.as_ref();
            let next = life.map_or(1, |life| life.core.cluster().machine_version().number + 1);
            return self.perform(Act::SetVersion { node, version: next, timeout });
        }
        // Mostly newer programs come, sometimes an older one, or one that has dropped the old
        // versions or never named any.
        let upto = if rng.chance(0.7) { newest } else { rng.range(1, u64::from(newest) + 1) as u32 };
        let from = if rng.chance(0.1) { upto } else { 1 };
        let versions = if rng.chance(0.1) { Vec::new() } else { (from..=upto).collect() };
        let down = rng.range(0, 200 * MILLI);
        self.perform(Act::Deploy { node, versions, down });
    }

    pub fn deploy(&mut self, id: u64, versions: Vec<u32>, down: u64) {
        self.kill(id, false);
        if let Some(host) = self.hosts.get_mut(&id) {
            host.install(versions);
        }
        self.count("deploys");
        self.after(down, Event::Restart(id));
    }

    /// Gives the node the newest program at the end of a run, so that it can serve.
    pub fn deploy_all_versions(&mut self, id: u64) {
        let all = if self.profile.switch { vec![1, SWITCH_VERSION] } else { (1..=self.profile.versions).collect() };
        if !all.is_empty() && self.hosts[&id].program != all {
            self.deploy(id, all, 0);
        }
    }

    /// Checks that a version came into force only when every member had once told that it knows it.
    pub fn check_version(&mut self, node: u64, index: u64, version: u32) {
        if version == SWITCH_VERSION {
            self.check_switch(index);
        }
        let members = self.oracle.members_then(index);
        let never: Vec<u64> = members.into_iter().filter(|id| !self.hosts[id].knew.contains(&version)).collect();
        assert!(
            never.is_empty(),
            "VIOLATION: version {version} comes into force at node {node}, and {never:?} have never known it (S22)"
        );
    }
}
