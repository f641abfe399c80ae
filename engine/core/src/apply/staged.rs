//! The fragments that the state machine has been given, and whose command has not completed yet (S34, fragments).

use crate::known_bugs::{self, Bug};
use crate::types::entry::Entry;
use crate::types::entry_context::Context;
use crate::types::entry_kind::EntryKind;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Staged {
    pub first_index: u64,
    term: u64,
    pub time_us: u64,
    pub bytes: u64,
}

impl Staged {
    /// Whether this is the empty entry that begins a later term. The command can then never complete.
    pub fn is_cut_off_by(&self, entry: &Entry) -> bool {
        entry.term != self.term && entry.data.is_empty() && !known_bugs::on(Bug::KeepsFragmentsOfOldTerms)
    }

    /// Returns the staged fragments after an entry for the state machine.
    pub fn after(staged: Option<Staged>, entry: &Entry, context: &Context) -> Option<Staged> {
        if context.kind != EntryKind::Fragment || entry.data.is_empty() {
            return None;
        }
        let first = Staged { first_index: entry.index, term: entry.term, time_us: context.time_us, bytes: 0 };
        let staged = staged.unwrap_or(first);
        Some(Staged { time_us: context.time_us, bytes: staged.bytes.saturating_add(entry.data.len() as u64), ..staged })
    }
}
