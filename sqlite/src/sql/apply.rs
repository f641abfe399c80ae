//! Applies a batch of entries, and tells Python what they have changed.

use std::collections::BTreeSet;

use super::connection::Database;
use super::error::{Error, Result, Stop};
use super::msgpack::{encoded, Decoder, Encode};
use super::rules::Effects;
use crate::storage;

/// The largest batch that is applied on the event loop.
const QUICK_MAX_PAGES: u64 = 512;

/// Encodes the note of an entry: `[pages, tables]`. The tables are nil if the schema has changed. Notes are stored in
/// logs, so later releases may only append items.
pub fn write_note(pages: usize, effects: &Effects) -> Vec<u8> {
    encoded(|out| out.array(2).unsigned(pages as u64).names((!effects.changes_schema).then(|| effects.tables.iter())))
}

fn read_note(note: &[u8]) -> Result<(u64, Vec<&str>)> {
    let mut note = Decoder(note);
    let pages = note.array().and_then(|_| note.unsigned())?;
    Ok((pages, (0..note.array()?).map(|_| note.text()).collect::<Result<_>>()?))
}

fn is_quick(database: &storage::Database, entries: &[(u64, &[u8])]) -> bool {
    let pages_of = |entry: &[u8]| Some(read_note(storage::outcome(entry).ok()?.note).ok()?.0);
    let mut commands = entries.iter().filter(|(_, entry)| !entry.is_empty());
    let pages = commands.try_fold(0_u64, |sum, (_, entry)| sum.checked_add(pages_of(entry)?));
    pages.is_some_and(|pages| pages <= QUICK_MAX_PAGES)
        && database.status().staged_bytes == 0
        && !database.is_checkpoint_overdue()
}

/// Returns `[results, tables, used_bytes, changed_at]`.
pub fn apply(database: &Database, entries: &[(u64, &[u8])], must_be_quick: bool) -> Result<Vec<u8>> {
    if must_be_quick && !is_quick(&database.storage, entries) {
        return Err(Error::Stopped(Stop::NeedsThread));
    }
    let outcomes = database.storage.apply(entries)?;
    let (mut out, mut tables, mut changed_at) = (Vec::new(), Some(BTreeSet::new()), 0);
    out.array(4).array(outcomes.len());
    for ((index, _), outcome) in entries.iter().zip(outcomes) {
        out.blob(outcome.result);
        if outcome.changed {
            changed_at = *index;
            match (read_note(outcome.note), &mut tables) {
                (Ok((_, written)), Some(tables)) if !outcome.schema_changed => tables.extend(written),
                _ => tables = None,
            }
        }
    }
    if tables.is_none() {
        database.schema_changed();
    }
    out.names(tables.map(BTreeSet::into_iter)).unsigned(database.storage.status().used_bytes).unsigned(changed_at);
    Ok(out)
}
