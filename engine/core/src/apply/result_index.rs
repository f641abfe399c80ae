//! Adds up the sizes of the sessions' cached results, and chooses which one to evict.
//!
//! Results are grouped by size, in powers of two. The group with the most bytes loses its oldest result. So a large
//! result never displaces small ones that together take less room than it does.

use std::collections::BTreeMap;

/// The memory that a cached result takes beyond its own bytes.
pub(super) const OVERHEAD_BYTES: usize = 160;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ResultIndex<N> {
    /// (group, log index) → the result's cost and name.
    results: BTreeMap<(u32, u64), (usize, N)>,
    /// The bytes of each group that has any.
    groups: BTreeMap<u32, usize>,
    bytes: usize,
}

/// Returns the cost of a result of this size, and its group.
fn cost_and_group(bytes: usize) -> (usize, u32) {
    let cost = bytes.saturating_add(OVERHEAD_BYTES);
    (cost, cost.ilog2())
}

impl<N> ResultIndex<N> {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds the result of the entry at `index`. Returns false if it is there already.
    pub fn insert(&mut self, index: u64, bytes: usize, name: N) -> bool {
        let (cost, group) = cost_and_group(bytes);
        let is_new = self.take((group, index)).is_none();
        self.results.insert((group, index), (cost, name));
        let in_group = self.groups.entry(group).or_default();
        (*in_group, self.bytes) = (in_group.saturating_add(cost), self.bytes.saturating_add(cost));
        is_new
    }

    pub fn remove(&mut self, index: u64, bytes: usize) {
        self.take((cost_and_group(bytes).1, index));
    }

    /// Removes the next result to evict and returns its name, if the results take more than `limit` bytes.
    pub fn pop_above(&mut self, limit: usize) -> Option<N> {
        if self.bytes <= limit {
            return None;
        }
        let (&group, _) = self.groups.iter().max_by_key(|(_, bytes)| **bytes)?;
        let (&oldest, _) = self.results.range((group, 0)..).next()?;
        self.take(oldest)
    }

    fn take(&mut self, key: (u32, u64)) -> Option<N> {
        let (cost, name) = self.results.remove(&key)?;
        self.bytes = self.bytes.saturating_sub(cost);
        match self.groups.get_mut(&key.0) {
            Some(in_group) if *in_group > cost => *in_group = in_group.saturating_sub(cost),
            _ => drop(self.groups.remove(&key.0)),
        }
        Some(name)
    }
}
