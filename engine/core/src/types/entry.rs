//! A log entry, in the form used everywhere except inside raft.
//!
//! Raft's own type owns two allocations. A three-node cluster allocated and freed six of them per proposal,
//! which took a fifth of its CPU time under load. Here, the entries of one message, call or log read share
//! one buffer for their data ([`Entries`]). The proposing node is stored inline in the entry.

use bytes::Bytes;
use raft::eraftpb;
use smallvec::SmallVec;

use crate::types::shared_buffer::SharedBuffer;

/// Data of at least this size is written to disk or to a peer from its own buffer, because an extra buffer is
/// cheaper than the copy.
pub const APART: usize = 8 << 10;

/// The library's metadata for a command ([`crate::types::entry_context::Context`]). A context of the
/// current format fits without an allocation.
pub type EntryContext = SmallVec<u8, 40>;

/// The fields of `eraftpb.Entry` that are in use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// An [`eraftpb::EntryType`], or a number that only a newer version knows.
    pub entry_type: i32,
    pub term: u64,
    pub index: u64,
    /// The data. It shares a buffer with the entries that arrived with this one, and the buffer is freed only
    /// when all of them are dropped.
    pub data: Bytes,
    pub context: EntryContext,
}

impl From<eraftpb::Entry> for Entry {
    fn from(entry: eraftpb::Entry) -> Self {
        let eraftpb::Entry { entry_type, term, index, data, context, .. } = entry;
        Entry { entry_type, term, index, data: data.into(), context: context.into() }
    }
}

impl From<&Entry> for eraftpb::Entry {
    fn from(entry: &Entry) -> Self {
        let Entry { entry_type, term, index, data, context } = entry;
        let (data, context) = (data.to_vec(), context.to_vec());
        eraftpb::Entry { entry_type: *entry_type, term: *term, index: *index, data, context, sync_log: false }
    }
}

/// Collects entries, storing all their data in one shared buffer.
pub type Entries = SharedBuffer<Entry>;

/// Data of at least this size stays in the buffer in which it arrived. Smaller data is copied, because that buffer may
/// be much larger and entries are long-lived.
const UNCOPIED_BYTES: usize = 2 << 20;

impl Entries {
    /// Makes a buffer with room for this data, which [`Self::push_shared`] then adds.
    pub fn for_shared<'d>(data: impl Iterator<Item = &'d Bytes> + Clone) -> Self {
        let copied = data.clone().map(Bytes::len).filter(|len| *len < UNCOPIED_BYTES);
        Self::with_capacity(data.count(), copied.fold(0, usize::saturating_add))
    }

    pub fn push_shared(&mut self, entry: Entry, data: &Bytes) {
        match data.len() < UNCOPIED_BYTES {
            true => self.push(entry, data),
            false => self.push(Entry { data: data.clone(), ..entry }, &[]),
        }
    }

    pub fn whole(self) -> Vec<Entry> {
        self.finish(|entry, data| {
            if !data.is_empty() {
                entry.data = data;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn raft_has_the_same_entry(entry_type: i32, term: u64, index: u64, data: Vec<u8>, context: Vec<u8>) {
            let entry = Entry { entry_type, term, index, data: data.into(), context: context.into() };
            prop_assert_eq!(Entry::from(eraftpb::Entry::from(&entry)), entry);
        }
    }

    #[test]
    fn only_small_data_is_copied() {
        let data = [10, UNCOPIED_BYTES, 0, UNCOPIED_BYTES - 1].map(|len| Bytes::from(vec![7; len]));
        let mut entries = Entries::for_shared(data.iter());
        data.iter().for_each(|data| entries.push_shared(Entry::default(), data));
        for (entry, data) in entries.whole().iter().zip(&data) {
            assert!(entry.data == data);
            assert!(data.is_empty() || (entry.data.as_ptr() == data.as_ptr()) == (data.len() == UNCOPIED_BYTES));
        }
    }

    #[test]
    fn a_context_of_this_version_lies_in_its_entry() {
        let context = crate::Context {
            kind: crate::EntryKind::Command,
            time_us: u64::MAX,
            origin: crate::Origin { node: u64::MAX, start: u64::MAX, sequence: u64::MAX },
        };
        assert!(!context.encode().spilled());
    }
}
