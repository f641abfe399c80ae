//! Detects archived entries that belong to another log than the entries before them.
//!
//! Release 0.4.0 joined two logs if all nodes had returned from older copies of their disks. The entries that opened the
//! second log's sessions are then missing, so a replay would skip their commands as if those sessions had expired.
//!
//! A finding prevents a restore, so it must be impossible in one log. Not every such join leaves one.

use std::collections::{BTreeMap, HashSet};

use crate::cluster::NodeId;
use crate::core::{Context, EntryKind, in_session, open_sessions, opened_session, opening_index};
use crate::entry::Entry;
use crate::error::{Error, ErrorCode, Result};
use crate::log::SnapshotMeta;

/// The store kind and the prefix of SQL's page entries, which are logged only if they are certain to be applied (S27,
/// prepare step).
const SQL_PAGES: (&str, &[u8]) = ("SqliteStore", b"\xc1P");
/// A random number practically never lies this close below an entry's index.
const MAX_SESSION_AGE_ENTRIES: u64 = 1 << 24;

pub(super) struct Continuity {
    base_index: u64,
    term: u64,
    /// The sessions that were open in the backup, or have been opened since.
    sessions: HashSet<u64>,
    /// For each node, the start that proposed its first entry after the backup.
    first_starts: BTreeMap<NodeId, u64>,
}

impl Continuity {
    pub fn new(base: &SnapshotMeta, sessions: &[u8]) -> Result<Self> {
        let damaged = |why| Error::not_done(ErrorCode::CorruptData, format!("the backup is damaged: {why}"));
        let sessions = open_sessions(sessions, base.index).map_err(damaged)?.into_iter().collect();
        Ok(Continuity { base_index: base.index, term: base.term, sessions, first_starts: BTreeMap::new() })
    }

    /// Checks the next entry.
    pub fn check(&mut self, entry: &Entry, store_kind: &str) -> Result<()> {
        if entry.term < std::mem::replace(&mut self.term, entry.term) {
            return Err(joins_two_logs(entry.index, "its term is lower than that of the entry before it"));
        }
        let Some(Context { kind, origin, .. }) = Context::of(entry) else { return Ok(()) };
        let has_restarted = *self.first_starts.entry(origin.node).or_insert(origin.start) != origin.start;
        if kind == EntryKind::OpenSession {
            self.sessions.insert(opened_session(entry.index, origin));
        }
        let place = if kind == EntryKind::CommandInSession { in_session(entry) } else { None };
        let Some(place) = place.filter(|place| !self.sessions.contains(&place.session)) else { return Ok(()) };
        // The session may simply have ended before the backup, unless it is known to have begun after it.
        let opened_at = opening_index(place.session, origin);
        let is_of_proposer = entry.index.wrapping_sub(opened_at) < MAX_SESSION_AGE_ENTRIES;
        let has_pages = store_kind == SQL_PAGES.0 && entry.data.starts_with(SQL_PAGES.1);
        match has_pages || (is_of_proposer && (opened_at > self.base_index || has_restarted)) {
            true => Err(joins_two_logs(entry.index, "no earlier entry opens its session")),
            false => Ok(()),
        }
    }
}

pub(super) fn joins_two_logs(index: u64, why: &str) -> Error {
    let text = format!(
        "entry {index} does not apply, because {why}. The archive joins two different logs, as happens after the nodes \
         return from older copies of their disks; restore an earlier index, or a time after the next base backup"
    );
    Error::not_done(ErrorCode::CorruptData, text).with_index(index)
}
