//! Applies a batch of entries, and tells Python what they have changed.

use std::collections::BTreeSet;

use super::connection::Database;
use super::error::{Error, Result, Stop};
use super::msgpack::{Decoder, Encode, encoded};
use super::rules::Effects;
use crate::storage;

/// The largest batch that is applied on the event loop.
const QUICK_MAX_PAGES: u64 = 512;
/// A transaction on the file ends at the entry that exceeds this, so the pages of its earlier entries stay in memory.
const MAX_BUFFERED_PAGES: u64 = 1024;

/// Encodes the note of an entry: `[pages, tables]`, or `[pages, nil, tables]` if the schema has changed. Only
/// `archive log` reads the third item. Notes are stored in logs, so later releases may only append items.
pub fn write_note(pages: usize, effects: &Effects) -> Vec<u8> {
    encoded(|out| {
        match effects.changes_schema {
            true => out.array(3).unsigned(pages as u64).null(),
            false => out.array(2).unsigned(pages as u64),
        }
        .names(Some(effects.tables.iter()))
    })
}

fn read_note(note: &[u8]) -> Result<(u64, Vec<&str>)> {
    let mut note = Decoder(note);
    let pages = note.array().and_then(|_| note.unsigned())?;
    Ok((pages, (0..note.array()?).map(|_| note.text()).collect::<Result<_>>()?))
}

/// Returns how many pages an entry changes at most. A fragment is only staged, so it changes none.
fn pages_of(entry: &[u8]) -> Option<u64> {
    let mut note = Decoder(storage::outcome(entry).ok()?.note);
    note.array().and_then(|_| note.unsigned()).ok()
}

/// Applies the first entries of a batch, or all of them if it `must_be_quick`. Returns `[results, tables, used_bytes,
/// changed_at]`.
pub fn apply(database: &Database, entries: &[(u64, &[u8])], must_be_quick: bool) -> Result<Vec<u8>> {
    let (mut count, mut pages, mut has_fragments) = (0, 0_u64, database.storage.status().staged_bytes > 0);
    for (_, entry) in entries {
        let changed = if entry.is_empty() { Some(0) } else { pages_of(entry) };
        (count, pages) = (count + 1, pages.saturating_add(changed.unwrap_or(0)));
        has_fragments |= changed.is_none();
        if pages > MAX_BUFFERED_PAGES {
            break;
        }
    }
    if must_be_quick && (pages > QUICK_MAX_PAGES || has_fragments || database.storage.is_checkpoint_overdue()) {
        return Err(Error::Stopped(Stop::NeedsThread));
    }
    let outcomes = database.storage.apply(entries.get(..count).unwrap_or(entries), pages)?;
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
