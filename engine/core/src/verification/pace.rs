//! How often and how fast the leader compares states in the background: slowly (S25, state digests), except for a
//! while after a canary has started (S48, canary).

use std::collections::BTreeMap;

use crate::clock::{Micros, micros};
use crate::local::Local;
use crate::types::cluster::NodeId;

/// The rest after a slice, as a multiple of its cost. Background checks then take 1.7% of a node's time.
const REST_FACTOR: u64 = 60;
/// Prompt checks take at most a fifth of a node's time.
const PROMPT_REST_FACTOR: u64 = 4;
/// The longest time between the starts of two prompt passes.
const PROMPT_INTERVAL_US: Micros = 1_000_000;
/// For how long after a canary's start prompt passes begin. Releases may stay mixed for days.
const PROMPT_PERIOD_US: Micros = 600_000_000;

#[derive(Default)]
pub(super) struct Pace {
    /// The start number with which each member last became a canary.
    starts: BTreeMap<NodeId, u64>,
    has_canary: bool,
    prompt_until: Micros,
}

impl Pace {
    /// Takes the available canaries with their start numbers. Returns whether one of them is new.
    pub fn update(&mut self, local: &Local, canaries: impl Iterator<Item = (NodeId, u64)>) -> bool {
        self.starts.retain(|id, _| local.cluster.member(*id).is_some());
        self.has_canary = false;

        let mut has_new = false;
        for (id, start) in canaries {
            self.has_canary = true;
            has_new |= self.starts.insert(id, start) != Some(start);
        }
        if has_new {
            self.prompt_until = local.now.saturating_add(PROMPT_PERIOD_US);
        }
        has_new
    }

    fn is_prompt(&self, began_at: Micros) -> bool {
        self.has_canary && began_at < self.prompt_until
    }

    /// The minimum time between the starts of two passes. 0 means that none start.
    pub fn interval(&self, local: &Local) -> Micros {
        let limit = if self.is_prompt(local.now) { PROMPT_INTERVAL_US } else { Micros::MAX };
        micros(local.config.verify_interval).min(limit)
    }

    /// The rest after a slice of this cost, in a pass that began at that time.
    pub fn rest(&self, cost: Micros, began_at: Micros) -> Micros {
        cost.saturating_mul(if self.is_prompt(began_at) { PROMPT_REST_FACTOR } else { REST_FACTOR })
    }
}
