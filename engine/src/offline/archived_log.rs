//! The entries that follow a backup, from a file of chunks, and the point among them at which a restore ends.
//!
//! The file is read sequentially, one chunk at a time. Chunks may overlap each other and the backup.

use std::fs::File;
use std::io::{BufReader, Seek as _};
use std::path::{Path, PathBuf};

use super::Cancel;
use super::continuity::{Continuity, joins_two_logs};
use crate::core::{Context, EntryKind};
use crate::entry::Entry;
use crate::error::{Error, ErrorCode, Result};
use crate::log::SnapshotMeta;
use crate::log::chunk::{CHUNK_BYTES, CHUNK_ENTRIES, Chunk, ChunkHeader};

/// The last entry to restore. Both limits apply, and without either, all entries are restored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Target {
    pub index: Option<u64>,
    pub time_us: Option<u64>,
}

/// The point at which a restore ends.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct End {
    pub index: u64,
    pub term: u64,
    pub time_us: u64,
    /// The fingerprints of the code that applied the entries, each with its last index (S29, changed code).
    pub code: Vec<(String, u64)>,
}

pub(super) struct ArchivedLog {
    path: PathBuf,
    file: BufReader<File>,
    incarnation: Vec<u8>,
    /// The index after the last entry that was returned.
    next_index: u64,
    /// The last entry that was returned. A chunk that overlaps it must have the same one.
    last: Option<Entry>,
}

impl ArchivedLog {
    pub fn open(path: &Path, base: &SnapshotMeta) -> Result<Self> {
        let file = BufReader::new(File::open(path).map_err(|e| Error::io(path, "open the file", &e))?);
        let (incarnation, next_index) = (base.cluster.incarnation.clone(), base.index.saturating_add(1));
        Ok(ArchivedLog { path: path.to_path_buf(), file, incarnation, next_index, last: None })
    }

    /// Returns the next chunk that has entries from `next_index` on, and those entries.
    fn next_chunk(&mut self) -> Result<Option<(ChunkHeader, Vec<Entry>)>> {
        let next = self.next_index;
        while let Some(chunk) = Chunk::read(&mut self.file)? {
            let ChunkHeader { first_index, last_index, .. } = chunk.header;
            if chunk.header.incarnation != self.incarnation {
                let text = format!(
                    "entries {first_index} to {last_index} belong to another cluster than the backup; use a backup and \
                     entries of the same cluster"
                );
                return Err(Error::not_done(ErrorCode::ClusterMismatch, text));
            }
            if first_index > next {
                let text = format!(
                    "entries {next} to {} are missing; restore an earlier point, or use a later backup",
                    first_index - 1
                );
                return Err(Error::not_done(ErrorCode::CorruptData, text).with_index(next));
            }
            if last_index >= next {
                let mut entries = chunk.entries()?;
                let differs = |last: &Entry| entries.iter().any(|entry| entry.index == last.index && entry != last);
                if self.last.as_ref().is_some_and(differs) {
                    return Err(joins_two_logs(next, "two chunks differ in the entry before it"));
                }
                entries.retain(|entry| entry.index >= next);
                self.last = entries.last().cloned();
                self.next_index = last_index.saturating_add(1);
                return Ok(Some((chunk.header, entries)));
            }
        }
        Ok(None)
    }

    /// Returns a batch of the entries `low..=last`, beginning at `low`.
    pub fn entries(&mut self, low: u64, last: u64) -> Result<Vec<Entry>> {
        if low != self.next_index {
            self.file.rewind().map_err(|e| Error::io(&self.path, "read the file again", &e))?;
            self.next_index = low;
        }
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while self.next_index <= last && bytes < CHUNK_BYTES && (batch.len() as u64) < CHUNK_ENTRIES {
            let Some((_, entries)) = self.next_chunk()? else { break };
            bytes += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
            batch.extend(entries.into_iter().filter(|entry| entry.index <= last));
        }
        Ok(batch)
    }

    /// Reads up to the target, and returns the last point there that is not inside a command (S34, fragments).
    /// `sessions` is the session table of the backup.
    pub fn find_end(
        &mut self,
        base: &SnapshotMeta,
        sessions: &[u8],
        target: Target,
        cancel: Cancel<'_>,
    ) -> Result<End> {
        let mut continuity = Continuity::new(base, sessions)?;
        let mut end = End { index: base.index, term: base.term, time_us: base.cluster.time_us, code: Vec::new() };
        let (to_index, to_time_us) = (target.index.unwrap_or(u64::MAX), target.time_us.unwrap_or(u64::MAX));
        if to_index < end.index || to_time_us < end.time_us {
            let why = format!("it is before the backup, which is at index {}; use an earlier backup", end.index);
            return Err(Error::config("target", why));
        }
        // The term of the fragments that wait for their last entry.
        let mut staged_term = None;
        'chunks: while self.next_index <= to_index {
            cancel.check()?;
            let Some((header, entries)) = self.next_chunk()? else {
                let Some(index) = target.index else { break };
                let last = self.next_index.saturating_sub(1);
                return Err(Error::config("target", format!("index {index} is after the last entry, which is {last}")));
            };
            for entry in entries.iter().take_while(|entry| entry.index <= to_index) {
                let context = Context::of(entry);
                let (kind, time_us) = (context.map(|c| c.kind), context.map_or(0, |c| c.time_us));
                // These kinds can precede the commands of a prepare round that began earlier (S27, prepare step).
                if time_us > to_time_us && !kind.is_some_and(EntryKind::keeps_state) {
                    break 'chunks;
                }
                continuity.check(entry, &header.store_kind)?;
                staged_term = match kind {
                    Some(EntryKind::Repair) => return Err(crosses_repair(entry.index)),
                    Some(EntryKind::Fragment) if !entry.data.is_empty() => Some(entry.term),
                    Some(kind) if kind.is_of_machine() => None,
                    _ => staged_term.filter(|term| *term == entry.term),
                };
                if staged_term.is_none() && time_us <= to_time_us {
                    end.advance(entry, time_us, &header.code);
                }
            }
        }
        Ok(end)
    }
}

impl End {
    fn advance(&mut self, entry: &Entry, time_us: u64, code: &str) {
        (self.index, self.term, self.time_us) = (entry.index, entry.term, self.time_us.max(time_us));
        match self.code.last_mut() {
            Some((last, until)) if last == code => *until = entry.index,
            _ => self.code.push((code.to_owned(), entry.index)),
        }
    }
}

/// After a repair, the state is that of one member, which a replay need not arrive at (S26, repair).
fn crosses_repair(index: u64) -> Error {
    let why = format!(
        "the cluster replaced its state at index {index}, for a repair or the switch to pages; restore an earlier \
         point, or use a later backup"
    );
    Error::config("target", why).with_index(index)
}

#[cfg(test)]
#[path = "archived_log_tests.rs"]
mod tests;
