//! The leader's decisions on recent groups. A group can arrive in pieces, and the decision on the first holds for all.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use super::backlog::Caller;
use crate::types::error::{Error, Result};
use crate::types::request::{Group, NO_GROUP};

/// The rest of a forgotten group is treated as a new one.
const MAX_GROUPS: usize = 1024;

#[derive(Default)]
pub(crate) struct Groups {
    decisions: BTreeMap<(Caller, Group), Result<()>>,
    oldest_first: VecDeque<(Caller, Group)>,
}

impl Groups {
    /// Records that a command was logged or has timed out, unless its group already has a decision.
    pub fn record(&mut self, caller: Caller, group: Group, decision: Result<(), &Error>) {
        if group == NO_GROUP || self.oldest_first.back() == Some(&(caller, group)) {
            return;
        }
        let Entry::Vacant(entry) = self.decisions.entry((caller, group)) else { return };
        entry.insert(decision.map_err(Error::clone));

        self.oldest_first.push_back((caller, group));
        if self.oldest_first.len() > MAX_GROUPS
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.decisions.remove(&oldest);
        }
    }

    pub fn decision(&self, caller: Caller, group: Group) -> Option<&Result<()>> {
        match group {
            NO_GROUP => None,
            group => self.decisions.get(&(caller, group)),
        }
    }
}
