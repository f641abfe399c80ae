//! Creates and opens LMDB logs, in the order required by S5 (sync before trusting) and S8 (LMDB pages are
//! checked).
//!
//! Opening a log syncs everything, finds the newest proven commit, validates the entire file with pread, and
//! compares that commit with the newest one recorded as durable. Only then may LMDB map the file. Nothing is
//! deleted or repaired, except that an unfinished commit, which was never acknowledged, is replaced by an empty
//! one.

pub(super) mod changes;
mod env;
pub(super) mod file;
mod format;
pub(super) mod meta;
pub(super) mod page;
pub(super) mod pages;
pub(super) mod proof;
mod reader;
mod rewrite;
pub(super) mod salvage;
mod shared;
#[cfg(test)]
mod tests;
pub(super) mod view;
mod writer;

use std::path::Path;
use std::sync::{Arc, Mutex};

use heed::PutFlags;
use raft::eraftpb::HardState;

use super::fail_stop::FailStop;
use super::files::{self, NumberFile, corrupt};
use super::load::{self, Loaded};
use super::lock::DirectoryLock;
use super::options::{EngineLog, LogOptions};
use super::pending_state::PendingState;
use super::record::{Bounds, Meta};
use crate::error::Result;
use crate::log_state::{LogState, LogWrite};
use env::translate;
use file::PageFile;
use proof::{Newest, Prover};
use reader::LmdbReader;
use shared::LmdbShared;
use shared::RecentBounds;
use writer::LmdbWriter;

/// The bytes of a new file that one transaction keeps in memory.
const MAX_FILL_BYTES: usize = 16 << 20;

/// Creates a log containing `records` in the empty directory `fresh`. On return the log's content is durable, but
/// the directory entries are not.
pub(crate) fn create(fresh: &Path, records: &[(Meta, Vec<u8>)], bounds: Bounds, hard_state: &HardState) -> Result<()> {
    let keys: Vec<_> = records.iter().map(|(meta, _)| meta.key()).collect();
    let records = keys.iter().zip(records).map(|(key, (_, value))| Ok((&key[..], &value[..])));
    fill(fresh, 0, records, bounds, hard_state)?.env.prepare_for_closing().wait();
    Ok(())
}

/// Like [`create`], for any records in the order of their keys. Returns the open database.
fn fill<'r>(
    fresh: &Path,
    map_size: u64,
    records: impl Iterator<Item = heed::Result<(&'r [u8], &'r [u8])>>,
    bounds: Bounds,
    hard_state: &HardState,
) -> Result<env::Opened> {
    files::prepare_lmdb_lock(fresh)?;
    let failed = |e| translate(fresh, "create the log", e);
    let db = env::open(fresh, map_size)?;
    let mut txn = db.env.write_txn().map_err(failed)?;
    let mut bytes = 0usize;
    for record in records {
        if bytes > MAX_FILL_BYTES {
            txn.commit().map_err(failed)?;
            (txn, bytes) = (db.env.write_txn().map_err(failed)?, 0);
        }
        let (key, value) = record.map_err(failed)?;
        db.records.put_with_flags(&mut txn, PutFlags::APPEND, key, value).map_err(failed)?;
        bytes = bytes.saturating_add(value.len());
    }
    txn.commit().map_err(failed)?;

    let pages = PageFile::open_to_prove(&fresh.join(files::DATA_FILE))?;
    let before = pages.roots()?.older;
    Prover::new(pages, before).prove(bounds, hard_state)?;
    Ok(db)
}

/// Opens the log in `directory`. The caller must hold the directory lock.
pub(crate) fn open(directory: &Path, options: &LogOptions, lock: Arc<DirectoryLock>) -> Result<EngineLog> {
    let log_dir = directory.join(files::LOG_DIR);
    let data_path = log_dir.join(files::DATA_FILE);
    let pages = PageFile::open_to_prove(&data_path)?;
    let (newest, loaded, clean) = settle_and_check(directory, &pages)?;
    options.must_own(directory, &loaded.state)?;
    newest.settle(&pages)?;
    let root = pages.roots()?.newest;
    files::prepare_lmdb_lock(&log_dir)?;
    // Make the map twice as large as the quota, so that its size is never the limit that stops the log.
    let db = env::open(&log_dir, options.disk_quota.unwrap_or(0).saturating_mul(2))?;
    let durable = NumberFile::open(NumberFile::durable(&log_dir))?;
    // Writing now allocates the file's disk block, so later writes cannot fail for lack of space.
    durable.write(loaded.bounds.number)?;
    let pending = PendingState::new(&loaded);
    let bounds = RecentBounds::new(root.txn, loaded.bounds);
    let current = Arc::new(Mutex::new(Arc::new(LmdbShared::new(db, &pages, bounds, Arc::clone(&lock))?)));
    let mut writer = LmdbWriter::new(current.clone(), pending, Prover::new(pages, root), durable, options.disk_quota);
    let mut state = loaded.state;
    if let Some(start) = options.start {
        state.identity.past.begin(start);
        let identity = Some(state.identity.clone());
        writer.record_start(LogWrite { identity, ..LogWrite::default() })?;
    }
    Ok(EngineLog {
        state,
        writer: Box::new(FailStop::new(writer, lock)),
        reader: Box::new(LmdbReader(current)),
        clean,
        session_notes: None,
    })
}

/// Syncs the log (S5, sync before trusting) and then validates it (S8, LMDB pages are checked). Returns the newest
/// commit, the log, and whether the last shutdown was clean.
fn settle_and_check(directory: &Path, pages: &PageFile) -> Result<(Newest, Loaded, bool)> {
    let log_dir = directory.join(files::LOG_DIR);
    let data_path = pages.path();
    // Read the clean-shutdown marker before the sync. If its page never reached the disk, it must not vouch for the
    // data.
    let marker = NumberFile::read(&NumberFile::clean(&log_dir));
    files::settle(pages.file(), data_path, false)?;
    for path in [log_dir.as_path(), directory] {
        files::sync_directory(path)?;
    }
    files::sync_parent(directory)?;
    let mut newest = Newest::find(pages)?;
    let clean = marker == Some(newest.bounds.number) && !newest.unfinished;
    if !clean {
        files::settle(pages.file(), data_path, true)?;
        newest = Newest::find(pages)?;
    }
    must_be_the_last(&newest, pages, NumberFile::read(&NumberFile::durable(&log_dir)).max(marker))?;
    let loaded = load::load(pages, &newest, !clean)?;
    Ok((newest, loaded, clean))
}

/// Fails if a commit after `newest` is recorded as durable (S8, LMDB pages are checked).
pub(crate) fn must_be_the_last(newest: &Newest, pages: &PageFile, durable: Option<u64>) -> Result<()> {
    let number = newest.bounds.number;
    let Some(durable) = durable.filter(|durable| *durable > number) else { return Ok(()) };
    let why = if newest.unfinished && durable == number.saturating_add(1) {
        "and what it wrote is damaged"
    } else {
        "and writes have been lost"
    };
    let what = format_args!("the log ends at commit {number}, but commit {durable} was durable here, {why}");
    Err(corrupt(pages.path(), what))
}

/// Runs every available integrity check. The caller must hold the directory lock.
pub(crate) fn check(log_dir: &Path) -> Result<LogState> {
    let pages = PageFile::open(&log_dir.join(files::DATA_FILE))?;
    let newest = Newest::find(&pages)?;
    must_be_the_last(&newest, &pages, NumberFile::newest(log_dir))?;
    Ok(load::load(&pages, &newest, true)?.state)
}
