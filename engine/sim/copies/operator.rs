//! What an operator does to a [`Site`], and what must hold afterwards.

use super::site::{Addresses, Purpose, Site};
use crate::sim::units::{MILLI, SECOND};

impl Site {
    /// Returns a site whose members have bootstrapped their cluster, and know each other.
    pub fn running(seed: u64, size: u64) -> Self {
        let mut site = Site::new(seed, size);
        site.members().into_iter().for_each(|at| site.start(at));
        site.settle();
        site.run_for(SECOND);
        site
    }

    pub fn with_purpose(&self, purpose: Purpose) -> Vec<usize> {
        (0..self.machines.len()).filter(|at| self.machines[*at].purpose == purpose).collect()
    }

    pub fn members(&self) -> Vec<usize> {
        self.with_purpose(Purpose::Member)
    }

    fn addresses_of(&self, machines: &[usize]) -> Addresses {
        machines.iter().map(|at| (self.machines[*at].id, self.machines[*at].addr.clone())).collect()
    }

    /// Gives a machine the members' present addresses as the `peers` of its next start.
    pub fn update_peers(&mut self, at: usize) {
        self.machines[at].peers = self.addresses_of(&self.members());
    }

    /// Stops a member, and copies its directory to a new machine. Returns that machine.
    pub fn relocate(&mut self, from: usize) -> usize {
        self.kill(from);
        self.machines[from].purpose = Purpose::Old;
        self.copy(from, Purpose::Member)
    }

    fn member_of(&self, other: usize) -> usize {
        self.members().into_iter().find(|at| self.machines[*at].id == self.machines[other].id).unwrap()
    }

    /// Whether the member that has left this machine has a roll call of a later start in its log. Until then, the old
    /// directory is as good as the new one.
    pub fn is_superseded(&self, old: usize) -> bool {
        let (old, member) = (&self.machines[old], &self.machines[self.member_of(old)]);
        let mut calls = member.disk.cluster.cluster.called().iter();
        calls.any(|call| call.id == old.id && !old.disk.identity.past.starts.contains(&call.start))
    }

    /// Copies these members' directories, and starts the copies as a cluster of their own.
    pub fn start_staging(&mut self, originals: &[usize]) -> Vec<usize> {
        let copies: Vec<usize> = originals.iter().map(|at| self.copy(*at, Purpose::Staging)).collect();
        for at in &copies {
            self.machines[*at].peers = self.addresses_of(&copies);
            self.start(*at);
        }
        copies
    }

    /// Starts a staging copy with the production cluster's `peers` for a while, if all members can find its original.
    pub fn intrude(&mut self, copy: usize) {
        let original = self.member_of(copy);
        let (id, addr) = (self.machines[original].id, &self.machines[original].addr);
        let records_it = |at: &usize| self.machines[*at].disk.cluster.cluster.member(id).unwrap().addr == *addr;
        if !self.is_running(original) || !self.members().iter().all(records_it) {
            return;
        }

        // It would otherwise tell the other copies where the production cluster is.
        self.with_purpose(Purpose::Staging).into_iter().for_each(|at| self.kill(at));
        self.cuts.clear();
        if self.rng.chance(0.7) {
            self.cuts.insert((copy, original));
        }
        self.update_peers(copy);
        self.start(copy);
        self.run_for(SECOND);
        self.kill(copy);
        self.run_for(100 * MILLI);
    }

    /// A member stops only if it finds its old directory at an address that it has left behind, and can start again.
    pub fn check_members(&self) {
        for at in self.members() {
            let Some(error) = &self.machines[at].error else { continue };
            let may_restart = !self.is_marked(at) && error.message.contains("which this node has moved from");
            assert!(may_restart, "VIOLATION: the member on machine {at} has stopped (S50): {error}");
        }
    }

    /// Runs until all members follow one leader, and have applied a new command and every acknowledged one.
    pub fn settle(&mut self) {
        let earlier = self.acknowledged.last().copied();
        for _ in 0..100 {
            let expected = self.acknowledged.clone();
            self.run_for(200 * MILLI);
            self.check_members();
            let has_all =
                |at: &usize| self.machines[*at].process.as_ref().is_some_and(|p| p.applied.is_superset(&expected));
            if expected.last().copied() > earlier && self.members().iter().all(has_all) {
                return;
            }
        }
        panic!("VIOLATION: the members do not end with every acknowledged write (S50)");
    }
}
