//! Replaces the data file with a copy of its live records (S58, erasure). LMDB leaves deleted records in its free pages,
//! and in the unused parts of other pages.
//!
//! Invariant: the copy is complete and durable before one rename puts it in place, so a crash leaves either file.

use std::path::Path;
use std::sync::Arc;

use raft::eraftpb::HardState;

use super::env::{self, translate};
use super::file::PageFile;
use super::proof::Prover;
use super::shared::{CurrentFile, LmdbShared, RecentBounds};
use crate::error::{Error, ErrorCode, Result};
use crate::log::fail_stop::Failure;
use crate::log::files::{self, DATA_FILE};
use crate::log::record::{self, Bounds, Key};
use crate::sys::locks::lock;
use crate::sys::space::disk_space;

/// The directory of the copy, in the log's. What a crash leaves there is removed when the erasure is repeated.
const REWRITE_DIR: &str = "rewrite";
/// The free bytes that a copy needs, besides twice its records.
const MARGIN: u64 = 1 << 20;

/// Makes a file with the entries from `bounds.first` on the current one, and returns its prover.
pub(super) fn rewrite(current: &CurrentFile, bounds: Bounds, hard_state: &HardState) -> Result<Prover, Failure> {
    let old = Arc::clone(&lock(current));
    let temporary = old.log_dir.join(REWRITE_DIR);
    remove(&temporary).map_err(Failure::Refused)?;

    // The new database stays open, and a process can open only one for each path.
    let fresh = temporary.join(bounds.number.to_string());
    let copied = copy(&old, &fresh, bounds, hard_state).map_err(Failure::Refused);
    let replaced = copied.and_then(|db| replace(current, db, &fresh, bounds).map_err(Failure::Broken));
    // Only LMDB's lock file is left of a copy that is in place.
    let _ = remove(&temporary);
    replaced
}

fn remove(directory: &Path) -> Result<()> {
    match std::fs::remove_dir_all(directory) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(Error::io(directory, "remove the directory", &e)),
        _ => Ok(()),
    }
}

fn copy(old: &LmdbShared, fresh: &Path, bounds: Bounds, hard_state: &HardState) -> Result<env::Opened> {
    let failed = |e| translate(&old.data_path, "read the log", e);
    let txn = old.db.env.read_txn().map_err(failed)?;
    let is_compacted = |key: &[u8]| matches!(record::parse_key(key), Some(Key::Entry(index)) if index < bounds.first);
    let live_records = || {
        let records = old.db.records.iter(&txn).map_err(failed)?;
        Ok::<_, Error>(records.filter(|record| !record.as_ref().is_ok_and(|(key, _)| is_compacted(key))))
    };

    let bytes: u64 = live_records()?.map_while(heed::Result::ok).map(|(_, value)| value.len() as u64).sum();
    let needed = bytes.saturating_mul(2).saturating_add(MARGIN);
    if disk_space(&old.log_dir).is_some_and(|(free, _)| free < needed) {
        let what = format_args!("a new copy of the log needs {needed} free bytes; free space on this disk");
        return Err(Error::storage(ErrorCode::DiskFull, &old.data_path, what));
    }

    files::make_directory(fresh)?;
    let db = super::fill(fresh, old.db.map_size, live_records()?, bounds, hard_state)?;
    files::sync_directory(fresh)?;
    Ok(db)
}

fn replace(current: &CurrentFile, db: env::Opened, fresh: &Path, bounds: Bounds) -> Result<Prover> {
    let mut shared = lock(current);
    let path = &shared.data_path;
    std::fs::rename(fresh.join(DATA_FILE), path).map_err(|e| files::write_error(path, "replace the log", &e))?;
    files::sync_directory(&shared.log_dir)?;

    let pages = PageFile::open_to_prove(path)?;
    let root = pages.roots()?.newest;
    let new = LmdbShared::new(db, &pages, RecentBounds::new(root.txn, bounds), Arc::clone(&shared.lock))?;
    *shared = Arc::new(new);
    Ok(Prover::new(pages, root))
}
