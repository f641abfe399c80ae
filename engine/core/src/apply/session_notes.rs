//! Compact notes on a log's session entries, collected while the log is validated at startup. A durable state
//! machine needs no commands up to its applied index, but the session table must still be brought up to that
//! index. The notes avoid reading those entries a second time.
//!
//! Invariant: each note has the same effect as its entry. Where the notes end, the core reads the entries.

use raft::eraftpb::EntryType;

use crate::types::entry_context::{Context, is_too_new_context, opened_session, place_in_session};
use crate::types::entry_kind::{EntryKind, number_of};
use crate::types::request::InSession;

/// The maximum number of notes. They use up to 48 MiB of memory until the node has started.
const MOST: usize = 2 << 20;
/// The values of [`Note::behind`] for entries that are not commands.
const OPENS: u32 = u32::MAX;
const CLOSES: u32 = u32::MAX - 1;

/// A session entry in compact form, since a log may have millions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Note {
    session: u64,
    sequence: u64,
    /// The distance from the session's first open command to this one, or a marker for another kind of entry.
    behind: u32,
    /// The distance from this entry's index to [`SessionNotes::upto`].
    before: u32,
}

/// The effect of an entry on the table of sessions.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum SessionEntry {
    Opens(u64),
    Closes(u64),
    Command(InSession),
}

/// The entries of sessions up to the index that a state machine has applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionNotes {
    upto: u64,
    notes: Vec<Note>,
    /// The first index that is not noted, if it is not above `upto`.
    end: Option<u64>,
}

impl SessionNotes {
    pub fn new(upto: u64) -> Self {
        SessionNotes { upto, notes: Vec::new(), end: None }
    }

    /// Removes the notes on the entries from `index` on, because the log has removed these entries.
    pub fn cut(&mut self, index: u64) {
        let keep = self.notes.partition_point(|note| self.index_of(note) < index);
        self.notes.truncate(keep);
        self.end = self.end.filter(|end| *end < index);
    }

    /// Notes the next entry of the log.
    pub fn add(&mut self, index: u64, entry_type: i32, context: &[u8], data: &[u8]) {
        if index > self.upto || self.end.is_some() || entry_type != EntryType::EntryNormal as i32 {
            return;
        }
        let note = match Context::decode(context) {
            Some(Context { kind: EntryKind::OpenSession, origin, .. }) => {
                Some((opened_session(index, origin), 0, Some(OPENS)))
            }
            Some(Context { kind: EntryKind::CloseSession, .. }) => Some((number_of(data), 0, Some(CLOSES))),
            Some(Context { kind: EntryKind::CommandInSession, .. }) => place_in_session(context).map(|place| {
                let behind = place.sequence.checked_sub(place.first_open).and_then(|behind| behind.try_into().ok());
                (place.session, place.sequence, behind.filter(|behind| *behind < CLOSES))
            }),
            // The table needs this entry's data, so the core must read the log from here on.
            Some(Context { kind: EntryKind::Rejection, .. }) => Some((0, 0, None)),
            // The core must read this entry itself, and will stop there.
            None if is_too_new_context(context) => Some((0, 0, None)),
            _ => None,
        };
        let Some((session, sequence, behind)) = note else { return };
        match (behind, u32::try_from(self.upto.saturating_sub(index))) {
            (Some(behind), Ok(before)) if self.notes.len() < MOST => {
                self.notes.push(Note { session, sequence, behind, before });
            }
            _ => self.end = Some(index),
        }
    }

    fn index_of(&self, note: &Note) -> u64 {
        self.upto.saturating_sub(note.before.into())
    }

    /// Returns the session entries after `index`.
    pub(super) fn after(&self, index: u64) -> impl Iterator<Item = (u64, SessionEntry)> + '_ {
        let known = self.notes.partition_point(|note| self.index_of(note) <= index);
        self.notes.iter().skip(known).map(|note| {
            let Note { session, sequence, behind, .. } = *note;
            let entry = match behind {
                OPENS => SessionEntry::Opens(session),
                CLOSES => SessionEntry::Closes(session),
                _ => SessionEntry::Command(InSession {
                    session,
                    sequence,
                    first_open: sequence.saturating_sub(behind.into()),
                    attempt: Default::default(),
                }),
            };
            (self.index_of(note), entry)
        })
    }

    /// The index up to which every entry was scanned.
    pub(super) fn known_upto(&self) -> u64 {
        self.end.map_or(self.upto, |end| end.saturating_sub(1))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::apply::sessions::{SessionVerdict, Sessions};
    use crate::types::entry::{Entry, EntryContext};
    use crate::types::entry_context::{Origin, in_session, is_too_new, note_session};

    /// Returns an entry of one of these kinds. Opened sessions have the numbers 0 to 3.
    fn entry(index: u64, kind: u8, session: u64, sequence: u64, first_open: u64) -> Entry {
        let context =
            |kind, start| Context { kind, time_us: 0, origin: Origin { node: 1, start, sequence: 1 } }.encode();
        let (context, data) = match kind {
            0 => (
                context(EntryKind::OpenSession, opened_session(index, Origin { node: 1, start: session, sequence: 1 })),
                vec![],
            ),
            1 => (context(EntryKind::CloseSession, 7), session.to_le_bytes().to_vec()),
            2 => (context(EntryKind::Command, 7), vec![1]),
            3 => (EntryContext::from(&[1, 99]), vec![]),
            4 => (context(EntryKind::CommandInSession, 7), vec![1]),
            _ => {
                let mut context = context(EntryKind::CommandInSession, 7);
                note_session(&mut context, InSession { session, sequence, first_open, attempt: Default::default() });
                (context, vec![1])
            }
        };
        Entry { term: 1 + index / 10, index, data: data.into(), context, ..Entry::default() }
    }

    /// Advances the table to `upto`, or to the first entry from a newer release, by reading the entries
    /// themselves.
    fn read(table: &mut Sessions, log: &[Entry], upto: u64) {
        let known = table.at();
        for entry in log.iter().filter(|entry| entry.index > known && entry.index <= upto) {
            let index = entry.index;
            match Context::of(entry) {
                None if is_too_new(entry) => return,
                Some(Context { kind: EntryKind::OpenSession, origin, .. }) => {
                    table.open(index, opened_session(index, origin));
                }
                Some(Context { kind: EntryKind::CloseSession, .. }) => {
                    table.close(index, number_of(&entry.data));
                }
                Some(Context { kind: EntryKind::CommandInSession, .. }) => {
                    if let Some(place) = in_session(entry)
                        && table.decide(index, entry.term, place) == SessionVerdict::Apply
                    {
                        table.record_result(index, (place.session, place.sequence), None);
                    }
                }
                _ => {}
            }
            table.advance(index);
        }
    }

    proptest! {
        /// Each piece of the log begins at some entry of the one before, which is replaced from there.
        #[test]
        fn a_table_comes_to_the_same_by_notes_as_by_the_entries(
            pieces in prop::collection::vec(
                (0..20u64, prop::collection::vec((0..40u8, 0..4u64, 0..9u64, 0..9u64), 0..30)), 1..5),
            snapshot in 0..40u64,
            upto in 0..60u64,
        ) {
            let (mut log, mut notes): (Vec<Entry>, _) = (Vec::new(), SessionNotes::new(upto));
            for (back, entries) in pieces {
                let from = (log.len() as u64).saturating_sub(back) + 1;
                log.truncate(from as usize - 1);
                notes.cut(from);
                for (index, (kind, session, sequence, first_open)) in (from..).zip(entries) {
                    let entry = entry(index, kind, session, sequence, first_open);
                    notes.add(index, entry.entry_type, &entry.context, &entry.data);
                    log.push(entry);
                }
            }
            let upto = upto.min(log.len() as u64);
            let mut at_snapshot = Sessions::new(3, 0);
            read(&mut at_snapshot, &log, snapshot);
            let mut by_notes = at_snapshot.clone();
            by_notes.follow(&notes, |index| log.get(index as usize - 1).map(|entry| entry.term));
            // Where the notes end, the core continues with the entries.
            read(&mut by_notes, &log, upto);
            let mut by_entries = at_snapshot;
            read(&mut by_entries, &log, upto);
            prop_assert_eq!(by_notes.encode(), by_entries.encode());
        }
    }

    #[test]
    fn notes_are_bounded_and_the_entries_behind_them_are_read() {
        assert_eq!(size_of::<Note>(), 24);
        let mut notes = SessionNotes::new(u64::MAX);
        for (index, kind, known) in [(u64::MAX - (1 << 33), 5, u64::MAX - (1 << 33) - 1), (u64::MAX - 1, 5, u64::MAX)] {
            notes.cut(0);
            let entry = entry(index, kind, 1, 1, 1);
            notes.add(index, 0, &entry.context, &entry.data);
            assert_eq!(notes.known_upto(), known);
        }
        notes = SessionNotes::new(MOST as u64 * 2);
        let entry = entry(1, 5, 1, 1, 1);
        (1..=MOST as u64 + 9).for_each(|index| notes.add(index, 0, &entry.context, &entry.data));
        assert_eq!((notes.notes.len(), notes.known_upto()), (MOST, MOST as u64));
    }
}
