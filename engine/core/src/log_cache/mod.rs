//! An in-memory cache of the log's tail. It serves all of raft's storage calls without waiting for the disk.
//!
//! Invariants:
//!
//! - The entries from [`LogCache::first_cached`] to `last_index` are in memory, in `Arc`ed chunks
//!   that the log writer shares. Every entry above what the core has applied is among them.
//! - The term of every index in `first_index - 1 ..= last_index` is known.
//! - Older entries are fetched asynchronously by the log reader, and raft gets `LogTemporarilyUnavailable` in
//!   the meantime (S14 two applied cursors).

mod deferred_free;
pub(super) mod entry_slice;
pub(super) mod payloads;
pub(super) mod send_quota;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;

use raft::eraftpb::{self, ConfState, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, StorageError};

use crate::types::cluster::NodeId;
use crate::types::entry::Entry;
use crate::types::log_state::{LogState, SnapshotMeta};

use super::clock::Micros;
use deferred_free::DeferredFree;
use entry_slice::EntrySlice;
use send_quota::{FAR_BEHIND, LogPosition, SendQuota};

/// The entries of one append. Only `len` of them, from `skip` on, are still part of the log.
struct Chunk {
    first: u64,
    skip: usize,
    len: usize,
    entries: Arc<Vec<Entry>>,
    bytes: u64,
}

impl Chunk {
    fn slice(&self) -> &[Entry] {
        self.entries.get(self.skip..self.skip.saturating_add(self.len)).unwrap_or(&[])
    }

    fn end(&self) -> u64 {
        self.first.saturating_add(self.len as u64)
    }
}

/// The entries `low..high`, which raft waits for and only the disk has.
#[derive(Debug)]
pub struct WantedEntries {
    pub low: u64,
    pub high: u64,
    pub max_bytes: u64,
    pub context: GetEntriesContext,
}

pub struct LogCache {
    hard_state: HardState,
    conf_state: ConfState,
    first_index: u64,
    prev_term: u64,
    last_index: u64,
    /// The first entry of each term, as (index, term). The oldest one is at or below `first_index`.
    terms: Vec<(u64, u64)>,
    chunks: VecDeque<Chunk>,
    bytes: u64,
    deferred_free: DeferredFree,
    snapshot: Option<Arc<SnapshotMeta>>,
    wanted: RefCell<Vec<WantedEntries>>,
    quota: SendQuota,
    fetched: RefCell<VecDeque<Arc<Vec<Entry>>>>,
    fetched_bytes: u64,
    /// The first turn after the newest fetch.
    fetched_at: Option<Micros>,
    /// The member that raft wants to send a snapshot to, while no suitable one exists. A suitable snapshot
    /// lists the member (S13 members at their index), and the log continues from it.
    wanted_snapshot: Cell<Option<NodeId>>,
    /// Cumulative log sizes, as (index, bytes of all entries up to it), one per `SIZE_STEP` bytes. They are
    /// used to limit the trailing log by size.
    sizes: VecDeque<(u64, u64)>,
    /// The cumulative size at the start of the log.
    compacted_bytes: u64,
    total_bytes: u64,
    /// Peers get the snapshot instead of the entries up to this index (S29, changed code).
    withheld: u64,
}

/// The number of fetched runs of entries that are kept until raft asks for them again.
const FETCHED_KEPT: usize = 16;
/// Their maximum size. The newest run may be larger, and is then kept for `LARGE_FETCH_KEPT_US`.
const FETCHED_KEPT_BYTES: u64 = 8 << 20;
const LARGE_FETCH_KEPT_US: Micros = 1_000_000;
const SIZE_STEP: u64 = 64 << 10;
/// The maximum number of size estimates for the part of the log that is only on disk.
const GUESSED: u64 = 1024;
/// The overhead counted for each entry, in bytes.
const ENTRY_BYTES: u64 = 64;
/// The maximum number of entries to preallocate for.
const RESERVED: u64 = 4096;

/// Returns the entry without its data, as raft is given it. The data is read from the log cache
/// when it is needed: for a peer ([`LogCache::slice`]) or for the state machine.
fn header_only(entry: &Entry) -> eraftpb::Entry {
    eraftpb::Entry { entry_type: entry.entry_type, term: entry.term, index: entry.index, ..Default::default() }
}

fn data_bytes(entry: &Entry) -> u64 {
    entry.data.len() as u64
}

fn total_data_bytes(entries: &[Entry]) -> u64 {
    entries.iter().map(data_bytes).fold(0, u64::saturating_add)
}

/// Returns roughly how many bytes the entry takes in the log.
pub(crate) fn log_bytes(entry: &Entry) -> u64 {
    data_bytes(entry).saturating_add(ENTRY_BYTES)
}

/// The same for `count` entries with this much data in all.
pub(crate) fn entry_bytes(count: u64, data_bytes: u64) -> u64 {
    data_bytes.saturating_add(count.saturating_mul(ENTRY_BYTES))
}

impl LogCache {
    /// Creates the cache of a log that was opened. `entries` are all entries above the index of the
    /// stored configuration.
    pub fn new(state: &LogState, hard_state: HardState, conf_state: ConfState, entries: Vec<Entry>) -> Self {
        let mut log_cache = LogCache {
            hard_state,
            conf_state,
            first_index: state.first_index,
            prev_term: state.prev_term,
            last_index: state.last_index,
            terms: state.terms.clone(),
            chunks: VecDeque::new(),
            bytes: 0,
            deferred_free: DeferredFree::default(),
            snapshot: state.snapshot.clone().map(Arc::new),
            wanted: RefCell::default(),
            quota: SendQuota::default(),
            fetched: RefCell::default(),
            fetched_bytes: 0,
            fetched_at: None,
            wanted_snapshot: Cell::new(None),
            sizes: VecDeque::new(),
            compacted_bytes: 0,
            total_bytes: 0,
            withheld: 0,
        };
        let held = total_data_bytes(&entries);
        let before = entries.first().map_or(state.last_index, |first| first.index.saturating_sub(1));
        log_cache.guess_sizes(before, state.bytes.saturating_sub(held));
        if let Some(first) = entries.first().map(|e| e.index) {
            log_cache.push_chunk(first, Arc::new(entries));
        }
        log_cache
    }

    /// Estimates the cumulative sizes up to `last`. These entries are only on disk, and only their total size
    /// is known.
    fn guess_sizes(&mut self, last: u64, bytes: u64) {
        let count = last.saturating_add(1).saturating_sub(self.first_index);
        self.total_bytes = bytes.saturating_add(count.saturating_mul(ENTRY_BYTES));
        let steps = count.min(self.total_bytes / SIZE_STEP).min(GUESSED);
        let part =
            |of: u64, step: u64| u64::try_from(u128::from(of) * u128::from(step) / u128::from(steps)).unwrap_or(of);
        self.sizes = (1..=steps)
            .map(|step| {
                (self.first_index.saturating_add(part(count, step)).saturating_sub(1), part(self.total_bytes, step))
            })
            .collect();
    }

    pub fn snapshot_meta(&self) -> Option<&Arc<SnapshotMeta>> {
        self.snapshot.as_ref()
    }

    pub fn set_snapshot_meta(&mut self, meta: Arc<SnapshotMeta>) {
        self.snapshot = Some(meta);
        self.wanted_snapshot.set(None); // raft asks again if this one is not suitable either
    }

    pub fn withhold_through(&mut self, index: u64) {
        self.withheld = index;
    }

    pub fn first(&self) -> u64 {
        self.first_index
    }

    pub fn last(&self) -> u64 {
        self.last_index
    }

    /// The first index held in memory, or `last + 1` when none is.
    pub fn first_cached(&self) -> u64 {
        self.chunks.front().map_or(self.last_index.saturating_add(1), |c| c.first)
    }

    fn push_chunk(&mut self, first: u64, entries: Arc<Vec<Entry>>) {
        let mut bytes = 0u64;
        for entry in entries.iter() {
            bytes = bytes.saturating_add(data_bytes(entry));
            self.total_bytes = self.total_bytes.saturating_add(log_bytes(entry));
            if self.sizes.back().is_none_or(|(_, sum)| self.total_bytes.saturating_sub(*sum) >= SIZE_STEP) {
                self.sizes.push_back((entry.index, self.total_bytes));
            }
        }
        self.bytes = self.bytes.saturating_add(bytes);
        let len = entries.len();
        self.chunks.push_back(Chunk { first, skip: 0, len, entries, bytes });
    }

    /// Appends entries. Older entries at or above the first new index are a conflicting suffix, and
    /// are removed.
    pub fn append(&mut self, entries: Arc<Vec<Entry>>) {
        let (Some(first), Some(last)) = (entries.first().map(|e| e.index), entries.last().map(|e| e.index)) else {
            return;
        };
        if first <= self.last_index {
            self.truncate_from(first);
        }
        for entry in entries.iter() {
            if self.terms.last().is_none_or(|(_, term)| *term != entry.term) {
                self.terms.push((entry.index, entry.term));
            }
        }
        self.deferred_free.note_appended(entries.len());
        self.push_chunk(first, entries);
        self.last_index = last;
    }

    fn truncate_from(&mut self, index: u64) {
        while let Some(chunk) = self.chunks.back_mut() {
            if chunk.first >= index {
                self.bytes = self.bytes.saturating_sub(chunk.bytes);
                self.chunks.pop_back();
                continue;
            }
            if chunk.end() > index {
                chunk.len = index.saturating_sub(chunk.first) as usize;
                let left: u64 = chunk.slice().iter().map(data_bytes).sum();
                self.bytes = self.bytes.saturating_sub(chunk.bytes.saturating_sub(left));
                chunk.bytes = left;
            }
            break;
        }
        self.terms.retain(|(start, _)| *start < index);
        while self.sizes.back().is_some_and(|(i, _)| *i >= index) {
            self.sizes.pop_back();
        }
        self.drop_fetched();
        self.last_index = index.saturating_sub(1);
    }

    /// Empties the log, which then continues after this snapshot.
    pub fn reset(&mut self, meta: &Arc<SnapshotMeta>) {
        while !self.chunks.is_empty() {
            self.pop_front_chunk();
        }
        self.bytes = 0;
        self.sizes.clear();
        self.compacted_bytes = self.total_bytes;
        self.drop_fetched();
        self.terms.clear();
        self.first_index = meta.index.saturating_add(1);
        self.prev_term = meta.term;
        self.last_index = meta.index;
        self.conf_state = meta.cluster.conf_state();
        self.snapshot = Some(Arc::clone(meta));
    }

    /// Removes the entries up to and including `index` from the log.
    pub fn compact(&mut self, index: u64) {
        if index < self.first_index || index > self.last_index {
            return;
        }
        let Some(term) = self.known_term(index) else { return };
        self.prev_term = term;
        self.first_index = index.saturating_add(1);
        while self.chunks.front().is_some_and(|c| c.end() <= self.first_index) {
            self.pop_front_chunk();
        }
        let keep = self.terms.partition_point(|(start, _)| *start <= self.first_index).saturating_sub(1);
        self.terms.drain(..keep.min(self.terms.len()));
        self.compacted_bytes = self.bytes_through(index);
        while self.sizes.front().is_some_and(|(i, _)| *i <= index) {
            self.sizes.pop_front();
        }
    }

    fn pop_front_chunk(&mut self) {
        if let Some(chunk) = self.chunks.pop_front() {
            self.bytes = self.bytes.saturating_sub(chunk.bytes);
            self.deferred_free.push(chunk.entries);
        }
    }

    /// Frees some of the entries that have left the cache.
    pub fn free_some(&mut self) {
        self.deferred_free.free_some();
    }

    /// Removes entries at or below `upto` from memory, the oldest first, until at most `budget`
    /// bytes stay. They remain part of the log.
    pub fn evict(&mut self, upto: u64, budget: u64) {
        while self.bytes > budget
            && self.chunks.len() > 1
            && self.chunks.front().is_some_and(|c| c.end() <= upto.saturating_add(1))
        {
            self.pop_front_chunk();
        }
    }

    /// Returns the highest index that has at least `limit` bytes of log after it, or 0 if none is
    /// known. The sizes are coarse, so the true index may be a little higher.
    pub fn index_before_bytes(&self, limit: u64) -> u64 {
        let floor = self.total_bytes.saturating_sub(limit);
        let at = self.sizes.partition_point(|(_, sum)| *sum <= floor);
        at.checked_sub(1).and_then(|i| self.sizes.get(i)).map_or(0, |(index, _)| *index)
    }

    fn bytes_through(&self, index: u64) -> u64 {
        let at = self.sizes.partition_point(|(i, _)| *i <= index);
        at.checked_sub(1).and_then(|i| self.sizes.get(i)).map_or(self.compacted_bytes, |(_, sum)| *sum)
    }

    /// Returns the bytes of log after this index. The sizes are coarse, so the result may be a little high.
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.total_bytes.saturating_sub(self.bytes_through(index))
    }

    /// The first entry of each term, as (index, term).
    pub fn terms(&self) -> &[(u64, u64)] {
        &self.terms
    }

    /// The term at an index from `first_index - 1` on; `None` outside the log.
    pub fn known_term(&self, index: u64) -> Option<u64> {
        if index.saturating_add(1) == self.first_index {
            return Some(self.prev_term);
        }
        if index < self.first_index || index > self.last_index {
            return None;
        }
        let at = self.terms.partition_point(|(start, _)| *start <= index).checked_sub(1)?;
        self.terms.get(at).map(|(_, term)| *term)
    }

    /// Calls `visit` for each cached entry of `low..=high`, in order, until it returns `false`. Entries below
    /// [`Self::first_cached`] are skipped, so the caller must check `low` against it first.
    pub fn for_each(&self, low: u64, high: u64, mut visit: impl FnMut(&Entry) -> bool) {
        self.for_each_in_chunk(low, high, |chunk, at| chunk.get(at).is_some_and(&mut visit));
    }

    /// Does the same as [`Self::for_each`], but passes the chunk that holds the entry, and the
    /// entry's position in the chunk.
    pub fn for_each_in_chunk(&self, low: u64, high: u64, mut visit: impl FnMut(&Arc<Vec<Entry>>, usize) -> bool) {
        let at = self.chunks.partition_point(|c| c.end() <= low);
        for chunk in self.chunks.iter().skip(at) {
            if chunk.first > high {
                return;
            }
            let from = low.saturating_sub(chunk.first) as usize;
            for (at, entry) in chunk.slice().iter().enumerate().skip(from) {
                if entry.index > high || !visit(&chunk.entries, chunk.skip.saturating_add(at)) {
                    return;
                }
            }
        }
    }

    /// The quota of log bytes that peers are given in each turn.
    pub fn quota(&self) -> &SendQuota {
        &self.quota
    }

    pub fn quota_mut(&mut self) -> &mut SendQuota {
        &mut self.quota
    }

    /// Starts a turn and refills the send quota. Each peer's lag is measured against the current end of the
    /// log.
    pub fn begin_turn(&mut self, now: Micros, committed: u64) {
        let far = self.index_before_bytes(FAR_BEHIND).min(committed);
        self.quota.begin(now, LogPosition { committed, appended: self.total_bytes, far });
        let fetched_at = *self.fetched_at.get_or_insert(now);
        if self.fetched_bytes > FETCHED_KEPT_BYTES && now.saturating_sub(fetched_at) > LARGE_FETCH_KEPT_US {
            self.drop_fetched();
        }
    }

    pub fn take_wanted(&mut self) -> Vec<WantedEntries> {
        std::mem::take(self.wanted.get_mut())
    }

    pub fn take_wanted_snapshot(&mut self) -> Option<NodeId> {
        self.wanted_snapshot.take()
    }

    /// Stores entries from the log reader. Raft requests them again immediately.
    pub fn put_fetched(&mut self, entries: Vec<Entry>) {
        if !entries.is_empty() {
            self.fetched_bytes = self.fetched_bytes.saturating_add(total_data_bytes(&entries));
            self.fetched_at = None;
            self.fetched.get_mut().push_back(Arc::new(entries));
        }
    }

    /// Removes the oldest fetched entries. Those that raft was given have been sent by now.
    pub fn trim_fetched(&mut self) {
        let fetched = self.fetched.get_mut();
        while fetched.len() > FETCHED_KEPT || (fetched.len() > 1 && self.fetched_bytes > FETCHED_KEPT_BYTES) {
            let bytes = fetched.pop_front().map_or(0, |entries| total_data_bytes(&entries));
            self.fetched_bytes = self.fetched_bytes.saturating_sub(bytes);
        }
    }

    fn drop_fetched(&mut self) {
        self.fetched.get_mut().clear();
        self.fetched_bytes = 0;
    }

    /// The bytes of the entries that were read from disk for peers.
    pub fn fetched_bytes(&self) -> u64 {
        self.fetched_bytes
    }

    /// The bytes of the entries in memory.
    pub fn cached_bytes(&self) -> u64 {
        self.bytes
    }

    /// The bytes that stay in memory as long as the entries after this index do.
    pub fn cached_bytes_after(&self, index: u64) -> u64 {
        let chunks = self.chunks.iter().rev().take_while(|chunk| chunk.end() > index.saturating_add(1));
        chunks.map(|chunk| chunk.bytes).fold(0, u64::saturating_add)
    }

    /// Returns the full entries for these headers from raft, or `None` if any of them is no longer in memory.
    pub fn slice(&self, headers: &[eraftpb::Entry]) -> Option<EntrySlice> {
        let mut slice = EntrySlice::default();
        let mut rest = headers;
        let fetched = self.fetched.borrow();
        while let Some(index) = rest.first().map(|e| e.index) {
            let at = self.chunks.partition_point(|c| c.end() <= index);
            let chunk = self.chunks.get(at).filter(|c| c.first <= index).map(|c| (&c.entries, c.skip, c.len, c.first));
            let fetched = || {
                let holds = |slice: &&Arc<Vec<Entry>>| {
                    slice.first().is_some_and(|e| e.index <= index) && slice.last().is_some_and(|e| e.index >= index)
                };
                fetched.iter().find(holds).and_then(|slice| Some((slice, 0, slice.len(), slice.first()?.index)))
            };
            let (entries, skip, len, first) = chunk.or_else(fetched)?;
            let from = usize::try_from(index.checked_sub(first)?).ok()?;
            let count = len.checked_sub(from)?.min(rest.len());
            let (from, to) = (skip.checked_add(from)?, skip.checked_add(from)?.checked_add(count)?);
            let (taken, left) = rest.split_at_checked(count)?;
            let same = |(a, b): (&Entry, &eraftpb::Entry)| a.index == b.index && a.term == b.term;
            if count == 0 || !entries.get(from..to)?.iter().zip(taken).all(same) {
                return None;
            }
            slice.push(entries, from, to);
            rest = left;
        }
        Some(slice)
    }

    /// Returns header-only entries from `low` on that the log reader has brought, and how many
    /// bytes the entries take.
    fn fetched_from(&self, low: u64, high: u64, max: u64) -> Option<(Vec<eraftpb::Entry>, u64)> {
        let fetched = self.fetched.borrow();
        let held = fetched.iter().find(|slice| {
            slice.first().is_some_and(|e| e.index <= low) && slice.last().is_some_and(|e| e.index >= low)
        })?;
        let mut bytes = 0u64;
        let mut out = Vec::new();
        for entry in held.iter().skip_while(|e| e.index < low).take_while(|e| e.index < high) {
            bytes = bytes.saturating_add(data_bytes(entry)).saturating_add(ENTRY_BYTES);
            if bytes > max && !out.is_empty() {
                break;
            }
            out.push(header_only(entry));
        }
        (!out.is_empty()).then_some((out, bytes))
    }

    pub fn set_conf_state(&mut self, conf: ConfState) {
        self.conf_state = conf;
    }
}

impl raft::Storage for LogCache {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState { hard_state: self.hard_state.clone(), conf_state: self.conf_state.clone() })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        if low < self.first_index {
            return Err(StorageError::Compacted.into());
        }
        if high > self.last_index.saturating_add(1) {
            return Err(StorageError::Unavailable.into());
        }
        let wish = max_size.into().unwrap_or(u64::MAX);
        let for_a_peer = context.can_async();
        if for_a_peer && low <= self.withheld && self.snapshot.as_ref().is_some_and(|meta| low <= meta.index) {
            return Err(StorageError::Compacted.into());
        }
        if let Some(waiting) = self.quota.queue_for(low).filter(|_| for_a_peer) {
            waiting.push(context);
            return Err(StorageError::LogTemporarilyUnavailable.into());
        }
        let max = if for_a_peer { wish.min(self.quota.bytes_per_turn()) } else { wish };
        if low < self.first_cached() {
            if !for_a_peer {
                return Err(StorageError::Unavailable.into());
            }
            if let Some((entries, bytes)) = self.fetched_from(low, high, max) {
                self.quota.spend(low, bytes);
                return Ok(entries);
            }
            // The disk is read up to where the cache begins: entries in memory need no reading.
            let high = high.min(self.first_cached());
            self.wanted.borrow_mut().push(WantedEntries { low, high, max_bytes: wish, context });
            return Err(StorageError::LogTemporarilyUnavailable.into());
        }
        let most = high.saturating_sub(low).min(max / ENTRY_BYTES).saturating_add(1).min(RESERVED);
        let mut out = Vec::with_capacity(usize::try_from(most).unwrap_or_default());
        let mut bytes = 0u64;
        self.for_each(low, high.saturating_sub(1), |entry| {
            bytes = bytes.saturating_add(data_bytes(entry)).saturating_add(ENTRY_BYTES);
            if bytes > max && !out.is_empty() {
                return false;
            }
            out.push(header_only(entry));
            true
        });
        if for_a_peer {
            self.quota.spend(low, bytes);
        }
        Ok(out)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match self.known_term(index) {
            Some(term) => Ok(term),
            None if index < self.first_index => Err(StorageError::Compacted.into()),
            None => Err(StorageError::Unavailable.into()),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first_index)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_index)
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        if let Some(meta) = &self.snapshot {
            // The log must continue right after the snapshot, and the snapshot must list its recipient, or
            // raft silently drops it (S13 members at their index).
            let named =
                meta.cluster.is_voter(to) || meta.cluster.is_learner(to) || meta.cluster.voters_outgoing.contains(&to);
            if named && meta.index >= request_index && meta.index.saturating_add(1) >= self.first_index {
                return Ok(raft_snapshot(meta));
            }
        }
        self.wanted_snapshot.set(Some(to));
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}

/// Returns the snapshot that raft sends in place of log entries. It holds the metadata alone: the
/// state goes in a stream of its own.
pub fn raft_snapshot(meta: &SnapshotMeta) -> Snapshot {
    Snapshot {
        data: Vec::new(),
        metadata: Some(SnapshotMetadata {
            conf_state: Some(meta.cluster.conf_state()),
            index: meta.index,
            term: meta.term,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::cluster::{ClusterState, Uid};
    use crate::types::log_state::{ClusterRecord, Identity};
    use raft::Storage;

    fn entries(range: std::ops::Range<u64>, term: u64) -> Arc<Vec<Entry>> {
        Arc::new(range.map(|index| Entry { index, term, data: vec![0; 10].into(), ..Entry::default() }).collect())
    }

    fn empty() -> LogCache {
        let cluster = ClusterRecord { index: 1, cluster: ClusterState::default() };
        let identity = Identity {
            node_id: 1,
            directory: Uid(1),
            digest: 0,
            cluster_id: String::new(),
            incarnation: None,
            past: Default::default(),
            archive_position: 0,
            erased_index: 0,
            backoff: Default::default(),
            releases: Default::default(),
        };
        let state = LogState {
            identity,
            hard_state: HardState::default(),
            cluster,
            snapshot: None,
            first_index: 2,
            prev_term: 1,
            last_index: 1,
            terms: vec![],
            bytes: 0,
        };
        LogCache::new(&state, HardState::default(), ConfState::default(), vec![])
    }

    #[test]
    fn an_append_removes_the_conflicting_suffix() {
        let mut log_cache = empty();
        log_cache.append(entries(2..8, 1));
        log_cache.append(entries(5..7, 2));
        assert_eq!(
            (log_cache.last_index, log_cache.known_term(4), log_cache.known_term(5), log_cache.known_term(7)),
            (6, Some(1), Some(2), None)
        );
        let got = log_cache.entries(2, 7, None, GetEntriesContext::empty(true)).unwrap();
        assert_eq!(got.iter().map(|e| e.term).collect::<Vec<_>>(), [1, 1, 1, 2, 2]);
        assert_eq!(log_cache.bytes, 50);
    }

    /// When a log is opened only its newest entries are read; the sizes of the others are
    /// estimated.
    #[test]
    fn bytes_that_only_the_disk_has_count_for_the_trailing_log() {
        let cluster = crate::types::cluster::ClusterState::default();
        let state = |last, bytes| LogState { bytes, ..crate::test_cores::log(None, (last, cluster.clone()), last) };
        for (last, bytes, limit, kept) in
            [(200, 200 << 20, 64 << 20, 63..=65), (200, 0, 64 << 20, 200..=200), (0, 0, 1, 0..=0)]
        {
            let mut log_cache =
                LogCache::new(&state(last, bytes), HardState::default(), ConfState::default(), Vec::new());
            assert!(
                kept.contains(&(last - log_cache.index_before_bytes(limit))),
                "{bytes}: {}",
                log_cache.index_before_bytes(limit)
            );
            log_cache.append(entries(last + 1..last + 3, 3));
            assert!(log_cache.index_before_bytes(0) >= last);
        }
    }

    #[test]
    fn what_was_evicted_is_asked_of_the_reader_and_then_served() {
        let mut log_cache = empty();
        log_cache.append(entries(2..6, 1));
        log_cache.append(entries(6..9, 1));
        log_cache.evict(8, 0);
        assert_eq!(log_cache.first_cached(), 6);
        let asked = log_cache.entries(3, 9, None, GetEntriesContext::empty(true));
        assert_eq!(asked, Err(StorageError::LogTemporarilyUnavailable.into()));
        let wanted = log_cache.take_wanted();
        assert_eq!((wanted[0].low, wanted[0].high), (3, 6));
        log_cache.put_fetched(entries(3..6, 1).to_vec());
        let headers = log_cache.entries(3, 9, None, GetEntriesContext::empty(true)).unwrap();
        assert_eq!(headers.iter().map(|e| (e.index, e.data.len())).collect::<Vec<_>>(), [(3, 0), (4, 0), (5, 0)]);
        let all = [headers, log_cache.entries(6, 9, None, GetEntriesContext::empty(true)).unwrap()].concat();
        let slice = log_cache.slice(&all).unwrap();
        assert_eq!(
            slice.iter().map(|e| (e.index, e.data.len())).collect::<Vec<_>>(),
            (3..9).map(|i| (i, 10)).collect::<Vec<_>>()
        );
        assert_eq!(log_cache.known_term(3), Some(1), "terms are known without the entries");
    }

    /// Entries that were fetched may have been overwritten since, by entries that have left memory
    /// too.
    #[test]
    fn what_was_fetched_is_not_given_once_it_was_overwritten() {
        let snapshot = |index| Arc::new(SnapshotMeta::without_file(index, 2, ClusterState::default()));
        for (story, restarts) in [("a conflicting suffix", false), ("a snapshot in place of the log", true)] {
            let mut log_cache = empty();
            log_cache.append(entries(2..9, 1));
            log_cache.append(entries(9..12, 1));
            log_cache.evict(8, 0);
            log_cache.put_fetched(entries(2..9, 1).to_vec());
            assert!(log_cache.entries(5, 9, None, GetEntriesContext::empty(true)).is_ok());
            if restarts {
                log_cache.reset(&snapshot(4));
            }
            log_cache.append(entries(5..9, 2));
            log_cache.append(entries(9..12, 2));
            log_cache.evict(8, 0);
            assert_eq!(log_cache.first_cached(), 9);
            let given = log_cache.entries(5, 9, None, GetEntriesContext::empty(true));
            assert_eq!(given, Err(StorageError::LogTemporarilyUnavailable.into()), "{story}");
        }
    }

    #[test]
    fn terms_follow_what_is_overwritten_time_and_again() {
        let mut log_cache = empty();
        log_cache.append(entries(2..5, 1));
        for (from, term) in [(5, 2), (4, 3), (7, 4), (3, 5)] {
            log_cache.append(entries(from..9, term));
            assert_eq!((log_cache.known_term(from), log_cache.known_term(8)), (Some(term), Some(term)));
        }
        let terms: Vec<_> = (1..=9).map(|index| log_cache.known_term(index)).collect();
        let expected = [1, 1, 5, 5, 5, 5, 5, 5].map(Some).into_iter().chain([None]);
        assert_eq!(terms, expected.collect::<Vec<_>>());
    }

    #[test]
    fn a_run_is_what_raft_means_or_nothing() {
        let mut log_cache = empty();
        log_cache.append(entries(2..8, 1));
        log_cache.append(entries(5..9, 2));
        let headers = |range, term| entries(range, term).iter().map(header_only).collect::<Vec<_>>();
        for (story, wanted, found) in [
            ("over two appends", [headers(3..5, 1), headers(5..7, 2)].concat(), Some(4)),
            ("overwritten since", headers(3..7, 1), None),
            ("beyond the end", headers(8..10, 2), None),
            ("before the start", headers(1..3, 1), None),
            ("nothing", vec![], Some(0)),
        ] {
            let slice = log_cache.slice(&wanted);
            assert_eq!(slice.as_ref().map(EntrySlice::len), found, "{story}");
            let same = slice
                .iter()
                .flat_map(EntrySlice::iter)
                .zip(&wanted)
                .all(|(a, b)| (a.index, a.term) == (b.index, b.term));
            assert!(same, "{story}");
        }
    }

    #[test]
    fn compaction_moves_the_start_and_keeps_the_term_before_it() {
        let mut log_cache = empty();
        log_cache.append(entries(2..5, 1));
        log_cache.append(entries(5..9, 3));
        log_cache.compact(5);
        assert_eq!(
            (log_cache.first(), log_cache.known_term(5), log_cache.known_term(6), log_cache.known_term(4)),
            (6, Some(3), Some(3), None)
        );
        assert_eq!(log_cache.entries(4, 9, None, GetEntriesContext::empty(false)), Err(StorageError::Compacted.into()));
    }

    #[test]
    fn a_snapshot_that_does_not_name_its_receiver_is_not_offered() {
        let mut log_cache = empty();
        let cluster = ClusterState::founding(&[(1, "a:1".to_string())].into());
        log_cache.set_snapshot_meta(Arc::new(SnapshotMeta::without_file(1, 1, cluster)));
        assert!(log_cache.snapshot(0, 1).is_ok());
        assert_eq!(log_cache.snapshot(0, 2), Err(StorageError::SnapshotTemporarilyUnavailable.into()));
        assert_eq!(log_cache.take_wanted_snapshot(), Some(2));
    }

    /// A member that is only in the old half of two configurations votes until that half is left,
    /// so it is offered the snapshot too. No entry may be missing between the snapshot and the log.
    #[test]
    fn s13_a_snapshot_is_offered_to_all_that_it_names_and_where_the_log_goes_on_from_it() {
        let mut log_cache = empty();
        log_cache.append(entries(2..20, 1));
        let mut cluster = ClusterState::founding(&[(1, "a:1".to_string())].into());
        (cluster.learners, cluster.voters_outgoing) = (vec![2], vec![1, 3]);
        log_cache.set_snapshot_meta(Arc::new(SnapshotMeta::without_file(9, 1, cluster)));
        for (compacted, offered) in [(8, true), (9, true), (10, false)] {
            log_cache.compact(compacted);
            for to in [1, 2, 3, 4] {
                assert_eq!(log_cache.snapshot(0, to).is_ok(), offered && to != 4, "{compacted} {to}");
            }
        }
    }
}
