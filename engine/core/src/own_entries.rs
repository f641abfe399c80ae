//! The internal entries that a feature asks the leader to append, such as a roll call. Features never append to the
//! log themselves, because an append concerns several of them.

use crate::types::entry_kind::EntryKind;

/// A feature's decision on a membership change or an admin command.
pub(crate) enum Planned {
    /// Append an entry with this data.
    Entry(Vec<u8>),
    Already,
    Later,
}

/// Collects a feature's entries for `Core::append_own`, which must follow before anything else touches the log.
#[must_use]
pub(crate) struct OwnEntries {
    can_append: bool,
    next_index: u64,
    entries: Vec<(EntryKind, Vec<u8>)>,
}

impl OwnEntries {
    pub fn new(can_append: bool, last_index: u64) -> Self {
        OwnEntries { can_append, next_index: last_index.saturating_add(1), entries: Vec::new() }
    }

    pub fn next_index(&self) -> u64 {
        self.next_index
    }

    /// Adds an entry. Returns false if this node cannot append right now.
    pub fn push(&mut self, kind: EntryKind, data: Vec<u8>) -> bool {
        if self.can_append {
            self.entries.push((kind, data));
            self.next_index = self.next_index.saturating_add(1);
        }
        self.can_append
    }

    pub fn into_entries(self) -> Vec<(EntryKind, Vec<u8>)> {
        self.entries
    }
}
