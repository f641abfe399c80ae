//! The writer of the LMDB log. Each batch becomes one transaction, with one commit and one sync.
//!
//! Invariants: a batch is written atomically. The stored commit index is never below an index that is compacted,
//! covered by a snapshot, or applied to the cluster record (S7, commit at start). A write that contradicts the log
//! is a bug in the caller. It stops the log like any other failure, because storing it would violate a guarantee.

use std::sync::Arc;

use heed::{PutFlags, RwTxn};

use super::env::write_error;
use super::proof::Prover;
use super::rewrite::rewrite;
use super::shared::{CurrentFile, LmdbShared};
use crate::error::{Error, ErrorCode, Result};
use crate::log::fail_stop::{Failure, Store};
use crate::log::files::{self, NumberFile, RAISE_QUOTA};
use crate::log::pending_state::{PendingState, Step};
use crate::log::record::{self, Bounds, Meta};
use crate::log_state::LogWrite;
use crate::sys::locks::lock;
use crate::sys::space::disk_space;

/// How many compacted entries a commit normally deletes, if available. A commit that appends more than half this
/// number deletes up to twice as many as it appends. A thousand deletions take about a millisecond, which delays
/// the entries in the same commit.
const DELETIONS: u64 = 256;
/// How many compacted entries a commit may delete when its only purpose is to free space.
const DELETIONS_FOR_ROOM: u64 = 4096;
/// The bytes of the quota or disk that are reserved for compaction. LMDB is copy-on-write, so even deleting needs
/// space.
const RESERVE: u64 = 8 << 20;
/// A generous estimate of the bytes that one commit copies, in addition to the data itself.
const COPIED: u64 = 256 << 10;
/// The most bytes written before free space is checked again. The budget is also capped at a quarter of the free
/// space, because the disk may be shared.
const UNLOOKED: u64 = 16 << 20;

pub(crate) struct LmdbWriter {
    current: CurrentFile,
    /// The content of `current`, which only this writer changes.
    shared: Arc<LmdbShared>,
    /// The state of the log on the disk.
    state: PendingState,
    prover: Prover,
    durable: NumberFile,
    quota: Option<u64>,
    /// The bytes that may still be written before free space is checked again.
    room: u64,
    buffer: Vec<u8>,
}

impl LmdbWriter {
    pub(crate) fn new(
        current: CurrentFile,
        state: PendingState,
        prover: Prover,
        durable: NumberFile,
        quota: Option<u64>,
    ) -> Self {
        let shared = Arc::clone(&lock(&current));
        LmdbWriter { current, shared, state, prover, durable, quota, room: 0, buffer: Vec::new() }
    }

    /// Writes the record of a start without checking for room. It usually fits into free pages of the file, so that a
    /// node can start on a full disk. If it does not, the log stays as it was, as after a crash during the commit.
    pub(crate) fn record_start(&mut self, write: LogWrite) -> Result<()> {
        self.transact(&[write], 0)
    }

    fn failed(&self, attempted: &str, error: heed::Error) -> Error {
        write_error(&self.shared.data_path, attempted, error)
    }

    /// Writes all of `writes` in one transaction, and deletes up to `deletions` compacted entries.
    /// `self.state` changes only when the transaction is durable.
    fn transact(&mut self, writes: &[LogWrite], deletions: u64) -> Result<()> {
        let mut pending = self.state.clone();
        let mut buffer = std::mem::take(&mut self.buffer);
        let env = self.shared.db.env.clone();
        let mut txn = env.write_txn().map_err(|e| self.failed("begin a write", e))?;
        let mut changes = false;
        for write in writes {
            let steps = pending.take(write).map_err(|what| self.contradiction(what))?;
            for step in steps {
                changes = true;
                self.carry_out(&mut txn, &step, write, &mut buffer)?;
            }
        }
        pending.settle().map_err(|what| self.contradiction(what))?;
        let floor = pending.bounds.floor;
        pending.bounds.floor = pending.bounds.first.min(floor.saturating_add(deletions));
        self.delete(&mut txn, floor, pending.bounds.floor)?;
        changes |= floor < pending.bounds.floor || pending.changed().next().is_some();
        pending.bounds.number = pending.bounds.number.saturating_add(1);
        self.put_changed(&mut txn, &pending)?;
        if !changes {
            // LMDB skips a commit with no changes. A new vote is stored outside the tree, so LMDB does not see it
            // as a change. Rewrite one record to force the commit.
            self.put(&mut txn, Meta::Identity, &record::encode_identity(&pending.identity))?;
        }
        self.shared.bounds.add(txn.id() as u64, pending.bounds);
        txn.commit().map_err(|e| self.failed("write the log", e))?;
        self.prover.prove(pending.bounds, &pending.hard_state).map_err(files::outcome_unknown)?;
        self.buffer = buffer;
        pending.all_stored();
        self.state = pending;
        // Record the number after the commit. It needs no sync of its own, because the commit that it refers to is
        // already durable (S8, LMDB pages are checked).
        self.durable.write(self.state.bounds.number).map_err(files::outcome_unknown)
    }

    fn carry_out(&self, txn: &mut RwTxn<'_>, step: &Step, write: &LogWrite, buffer: &mut Vec<u8>) -> Result<()> {
        match step {
            Step::Clear => self.shared.db.records.clear(txn).map_err(|e| self.failed("clear the log", e)),
            Step::Delete { from, to } => self.delete(txn, *from, *to),
            Step::Append => {
                for entry in write.entries.iter().flat_map(|entries| entries.iter()) {
                    record::encode_entry(entry, buffer).map_err(|fault| self.contradiction(format!("{fault:?}")))?;
                    let key = record::entry_key(entry.index);
                    // APPEND inserts after all existing keys. It fills pages completely, and fails if an equal or
                    // greater key exists.
                    let put = self.shared.db.records.put_with_flags(txn, PutFlags::APPEND, &key, buffer);
                    put.map_err(|e| self.failed("append to the log", e).with_index(entry.index))?;
                }
                Ok(())
            }
        }
    }

    fn delete(&self, txn: &mut RwTxn<'_>, from: u64, to: u64) -> Result<()> {
        for index in from..to {
            let found = self.shared.db.records.delete(txn, &record::entry_key(index));
            if !found.map_err(|e| self.failed("delete from the log", e))? {
                return Err(files::missing_entry(&self.shared.data_path, index));
            }
        }
        Ok(())
    }

    fn put(&self, txn: &mut RwTxn<'_>, meta: Meta, value: &[u8]) -> Result<()> {
        let put = self.shared.db.records.put(txn, &meta.key(), value);
        put.map_err(|e| self.failed("write the log", e))
    }

    /// Writes the small records that have changed.
    fn put_changed(&self, txn: &mut RwTxn<'_>, pending: &PendingState) -> Result<()> {
        for meta in pending.changed() {
            if let Some(value) = pending.encode(meta) {
                self.put(txn, meta, &value)?;
            }
        }
        Ok(())
    }

    fn contradiction(&self, what: impl std::fmt::Display) -> Error {
        files::contradiction(&self.shared.data_path, what)
    }

    /// Rejects an append that might not fit, before LMDB attempts it. The batch is not written and the log stays
    /// usable, so a compaction can still run using the reserve. A rejection is returned as `Ok(Some(_))`; `Err` is
    /// an ordinary failure.
    fn check_room(&mut self, writes: &[LogWrite]) -> Result<Option<Error>> {
        let data: u64 = writes.iter().filter_map(|w| w.entries.as_ref()).flat_map(|e| e.iter()).map(entry_room).sum();
        let need = data.saturating_add(COPIED);
        // Another process may have filled the disk since the room was computed.
        let free = disk_space(&self.shared.data_path).map_or(u64::MAX, |(free, _)| free);
        if free < COPIED {
            return self.refusal(data, need);
        }
        if data == 0 {
            return Ok(None);
        }
        if let Some(left) = self.room.checked_sub(need).filter(|_| need <= free) {
            self.room = left;
            return Ok(None);
        }
        loop {
            let refusal = self.refusal(data, need)?;
            if refusal.is_none() || self.state.bounds.floor >= self.state.bounds.first {
                return Ok(refusal);
            }
            // Free space by deleting entries that are already compacted.
            self.transact(&[], DELETIONS_FOR_ROOM)?;
        }
    }

    fn refusal(&mut self, data: u64, need: u64) -> Result<Option<Error>> {
        self.room = 0;
        let path = &self.shared.data_path;
        let db = &self.shared.db;
        let txn = db.env.read_txn().map_err(|e| self.failed("stat the log", e))?;
        let stat = db.records.stat(&txn).map_err(|e| self.failed("stat the log", e))?;
        drop(txn);
        let page = u64::from(stat.page_size);
        let pages = (stat.branch_pages as u64).saturating_add(stat.leaf_pages as u64);
        let used = pages.saturating_add(stat.overflow_pages as u64).saturating_mul(page);
        let quota = self.quota.unwrap_or(u64::MAX).min(db.map_size);
        let allowed = quota.saturating_sub(RESERVE.min(quota / 4)).saturating_sub(used);
        if data > 0 && need > allowed {
            return Ok(Some(Error::storage(
                ErrorCode::DiskFull,
                path,
                format_args!(
                    "the log uses {used} of the {quota} bytes allowed, and {data} more do not fit; {RAISE_QUOTA}"
                ),
            )));
        }
        // LMDB first reuses free pages inside the file. Only half of them are counted, because a
        // large value needs pages side by side.
        let inside = std::fs::metadata(path).map_or(0, |m| m.len()).saturating_sub(used) / 2;
        let growth = need.saturating_sub(inside);
        let (free, size) = disk_space(path).unwrap_or((u64::MAX, u64::MAX));
        let spare = free.saturating_sub(RESERVE.min(size / 64));
        if growth > spare {
            return Ok(Some(Error::storage(
                ErrorCode::DiskFull,
                path,
                format_args!("{free} bytes are free on this disk, and the log needs {need}; free space on it"),
            )));
        }
        self.room = (allowed.min(spare) / 4).min(UNLOOKED);
        Ok(None)
    }
}

/// Estimates the page space that an entry needs: its overflow pages if it is large, or its share of a leaf
/// otherwise.
fn entry_room(entry: &crate::entry::Entry) -> u64 {
    let size = (entry.data.len() as u64).saturating_add(entry.context.len() as u64).saturating_add(80);
    if size > 1900 { size.div_ceil(4096).saturating_add(1).saturating_mul(4096) } else { size.saturating_mul(2) }
}

impl Store for LmdbWriter {
    fn commit(&mut self, writes: &[LogWrite]) -> Result<(), Failure> {
        if let Some(refusal) = self.check_room(writes)? {
            return Err(Failure::Refused(refusal));
        }
        let appended: usize = writes.iter().filter_map(|w| w.entries.as_ref()).map(|e| e.len()).sum();
        self.transact(writes, DELETIONS.max((appended as u64).saturating_mul(2)))?;
        Ok(())
    }

    /// A purge copies the entries that remain, so it needs no preparation.
    fn seal(&mut self) -> Result<u64, Failure> {
        Ok(0)
    }

    fn purge(&mut self) -> Result<(), Failure> {
        let old = self.state.bounds;
        let bounds = Bounds { floor: old.first, number: old.number.saturating_add(1), ..old };
        self.prover = rewrite(&self.current, bounds, &self.state.hard_state)?;
        self.shared = Arc::clone(&lock(&self.current));
        (self.state.bounds, self.room) = (bounds, 0);
        Ok(())
    }

    fn mark_clean(&mut self) -> Result<()> {
        files::mark_clean(&self.shared.log_dir, self.state.bounds.number)
    }
}
