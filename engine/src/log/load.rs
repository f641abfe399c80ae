//! Loads the state of an LMDB log from its file. Every record is read once, in key order, before LMDB maps the
//! file.
//!
//! Invariants checked here: each record has a valid CRC, format and key. The entries are exactly `floor..=last`,
//! with no gaps, and their terms never decrease. The commit index is between the compacted entries and the last
//! entry (S7, commit at start).

use std::ops::ControlFlow;
use std::path::Path;

use raft::eraftpb::HardState;

use super::files::{corrupt, missing_entry, too_new};
use super::lmdb;
use super::lmdb::file::PageFile;
use super::lmdb::page::Value;
use super::lmdb::proof::Newest;
use super::record::{self, Bounds, Fault, Key, SmallRecords};
use crate::error::{Error, Result};
use crate::log_state::LogState;

/// The state and the bounds of a log, as they were read from the disk.
#[derive(Clone, Debug)]
pub(crate) struct Loaded {
    pub state: LogState,
    pub bounds: Bounds,
}

/// Converts a record's `Fault` into an error that names the file.
pub(crate) fn record_error(path: &Path, index: Option<u64>, fault: Fault) -> Error {
    let error = match (fault, index) {
        (Fault::TooNew(format), _) => too_new(path, format.into()),
        (Fault::Damaged(what), Some(index)) => corrupt(path, format_args!("entry {index}: {what}")),
        (Fault::Damaged(what), None) => corrupt(path, what),
    };
    match index {
        Some(index) => error.with_index(index),
        None => error,
    }
}

/// Validates the file at its `newest` commit and loads the log. Inline payloads are always verified. If `deep` is
/// set, payloads on overflow pages are verified too.
pub(crate) fn load(pages: &PageFile, newest: &Newest, deep: bool) -> Result<Loaded> {
    let mut loader = Loader {
        hard_state: newest.hard_state.clone(),
        bounds: newest.bounds,
        small: SmallRecords::default(),
        entries: None,
        last_term: 0,
        terms: Vec::new(),
        bytes: 0,
        foreign: false,
    };
    lmdb::pages::check(pages, &newest.root, &mut |key, value| {
        loader.record(pages, key, value, deep)?;
        Ok(ControlFlow::Continue(()))
    })?;
    loader.finish(pages.path())
}

struct Loader {
    hard_state: HardState,
    bounds: Bounds,
    small: SmallRecords,
    /// First and last entry read so far.
    entries: Option<(u64, u64)>,
    last_term: u64,
    terms: Vec<(u64, u64)>,
    bytes: u64,
    foreign: bool,
}

impl Loader {
    fn record(&mut self, pages: &PageFile, key: &[u8], value: Value<'_>, deep: bool) -> Result<()> {
        match record::parse_key(key) {
            Some(Key::Entry(index)) => {
                self.entry(pages, index, value, deep)?.map_err(|fault| record_error(pages.path(), Some(index), fault))
            }
            Some(Key::Meta(meta)) => {
                self.small.decode(meta, &pages.whole(value)?).map_err(|fault| record_error(pages.path(), None, fault))
            }
            None => {
                self.foreign = true;
                Ok(())
            }
        }
    }

    fn entry(&mut self, pages: &PageFile, index: u64, value: Value<'_>, deep: bool) -> Result<Result<(), Fault>> {
        let damaged = |what: String| Ok(Err(Fault::Damaged(what)));
        let bounds = self.bounds;
        let expected = self.entries.map_or(bounds.floor, |(_, last)| last.saturating_add(1));
        if index != expected || index > bounds.last {
            return damaged(format!("found instead of entry {expected} of {}", bounds.last));
        }
        let (head, size) = match value {
            Value::Here(bytes) => (bytes, bytes.len() as u64),
            Value::Far { first, size, .. } => (first, size),
        };
        let header = match record::decode_entry_header(index, head) {
            Ok(header) => header,
            Err(fault) => return Ok(Err(fault)),
        };
        let payload = match value {
            Value::Here(bytes) => record::check_payload(&header, bytes).map(|_| ()),
            Value::Far { page, size, .. } if deep => {
                record::check_payload(&header, &pages.far_value(page, size)?).map(|_| ())
            }
            Value::Far { .. } if size == header.value_len() => Ok(()),
            Value::Far { .. } => Err(Fault::Damaged("its length does not match its header".into())),
        };
        if let Err(fault) = payload {
            return Ok(Err(fault));
        }
        if header.term < self.last_term || (index >= bounds.first && header.term < bounds.prev_term) {
            return damaged(format!("its term {} is below that of the previous entry", header.term));
        }
        if index >= bounds.first {
            if self.terms.last().is_none_or(|(_, term)| *term != header.term) {
                self.terms.push((index, header.term));
            }
            self.bytes = self.bytes.saturating_add(header.data_len.into());
        }
        self.last_term = header.term;
        self.entries = Some((self.entries.map_or(index, |(first, _)| first), index));
        Ok(Ok(()))
    }

    fn finish(self, path: &Path) -> Result<Loaded> {
        if self.foreign {
            return Err(corrupt(path, "it holds a record of an unknown kind"));
        }
        let Loader { bounds, hard_state, .. } = self;
        let (Some(identity), Some(cluster)) = (self.small.identity, self.small.cluster) else {
            return Err(corrupt(path, "one of the log's own records is missing"));
        };
        let expected = (bounds.floor <= bounds.last).then_some((bounds.floor, bounds.last));
        if self.entries != expected {
            let last = self.entries.map_or(bounds.floor, |(_, last)| last.saturating_add(1));
            return Err(missing_entry(path, last));
        }
        let state = LogState {
            identity,
            hard_state,
            cluster,
            snapshot: self.small.snapshot,
            first_index: bounds.first,
            prev_term: bounds.prev_term,
            last_index: bounds.last,
            terms: self.terms,
            bytes: self.bytes,
        };
        if !is_consistent(&state) {
            return Err(corrupt(path, "commit index, snapshot and entries contradict each other"));
        }
        Ok(Loaded { state, bounds })
    }
}

/// Whether the parts of a log are consistent. In particular, the commit index must cover everything that counts as
/// applied, and must not exceed the last entry (S7, commit at start).
pub(crate) fn is_consistent(state: &LogState) -> bool {
    let snapshot = state.snapshot.as_ref().map_or(0, |s| s.index);
    let compacted = state.first_index.saturating_sub(1);
    let commit = state.hard_state.commit;
    commit <= state.last_index
        && commit >= compacted.max(snapshot).max(state.cluster.index)
        && compacted <= snapshot
        && state.terms.last().is_none_or(|(_, term)| state.hard_state.term >= *term)
}
