//! Opens LMDB databases. This is the only `unsafe` code in the crate, because memory-mapping a file is inherently
//! unsafe.
//!
//! LMDB's own syncs are disabled (NOSYNC), because this library does the syncing. `proof` makes the data pages
//! and the meta page durable with one sync, and explains why that is enough. Without that proof, NOSYNC would
//! corrupt acknowledged data, as WRITEMAP does.
#![allow(unsafe_code)]

use std::convert::Infallible;
use std::path::Path;

use heed::types::Bytes;
use heed::{CommitOrAbort, Database, Env, EnvFlags, EnvOpenOptions, MdbError, WithoutTls};

use crate::error::{Error, ErrorCode, Result};
use crate::log::files::{corrupt, outcome_unknown, too_new};
use crate::sys::space::disk_space;

/// The address space reserved for the map. LMDB fixes this size at open, but the file only grows as it fills.
const MAP_SIZE: usize = if size_of::<usize>() >= 8 { 64 << 30 } else { 1 << 30 };
/// The smallest map to try. A log is not worth opening with less.
const SMALLEST_MAP: usize = 64 << 20;

pub(crate) type Records = Database<'static, Bytes, Bytes>;

/// An open database whose file has been checked.
#[derive(Clone, Debug)]
pub(crate) struct Opened {
    pub env: Env<WithoutTls>,
    pub records: Records,
    /// Bytes that the map can hold.
    pub map_size: u64,
}

/// Opens the database in `log_dir`, with a map of at least `at_least` bytes. The caller must hold the directory
/// lock, and the file must be new or have passed the `pages` check under that lock.
pub(crate) fn open(log_dir: &Path, at_least: u64) -> Result<Opened> {
    let wanted = usize::try_from(at_least).unwrap_or(usize::MAX).clamp(MAP_SIZE, isize::MAX as usize / 2);
    // LMDB requires a multiple of the OS page size, which is at most 64 KiB.
    let mut size = wanted & !0xFFFF;
    let env = loop {
        let mut options = EnvOpenOptions::new().read_txn_without_tls();
        options.map_size(size);
        // SAFETY: LMDB never follows a commit that is only partly on disk. Such a commit has no valid proof, so the
        // preceding check has replaced it with an empty commit.
        unsafe { options.flags(EnvFlags::NO_SYNC) };
        // SAFETY: the map is sound as long as the file is modified only through LMDB. The exclusive directory lock
        // excludes other processes that use this library, and the list of locked directories excludes other nodes
        // in this process. Every page that LMDB will follow has just been verified to be within the file and
        // consistent. Two risks remain: other applications modifying the file, and a disk read error under the map.
        // The guarantees document this limit.
        match unsafe { options.open(log_dir) } {
            Ok(env) => break env,
            // The address space may be limited (ENOMEM under `ulimit -v` or in a container, EINVAL under valgrind),
            // so retry with a smaller map. An error with any other cause recurs at every size and is eventually
            // reported.
            Err(heed::Error::Io(e)) if too_large(&e) && size / 2 >= SMALLEST_MAP => {
                size = (size / 2) & !0xFFFF;
            }
            Err(e) => return Err(translate(log_dir, "open the log", e)),
        }
    };
    let txn = env.write_txn().map_err(|e| translate(log_dir, "open the log", e))?;
    // This commit writes nothing, because the unnamed database always exists.
    let CommitOrAbort::Commit(records) = env
        .create_databases_and_commit(txn, |opener, txn| {
            opener.create_database(txn, None).map(CommitOrAbort::<_, Infallible>::Commit)
        })
        .map_err(|e| translate(log_dir, "open the log", e))?;
    Ok(Opened { env, records, map_size: size as u64 })
}

fn too_large(map: &std::io::Error) -> bool {
    matches!(map.kind(), std::io::ErrorKind::OutOfMemory | std::io::ErrorKind::InvalidInput)
}

/// Converts an LMDB error into this library's error type.
pub(crate) fn translate(path: &Path, attempted: &str, error: heed::Error) -> Error {
    let storage =
        |code, why: &dyn std::fmt::Display| Error::storage(code, path, format_args!("cannot {attempted}: {why}"));
    match error {
        heed::Error::Io(e) => {
            // LMDB reports a short write, which a full disk causes, as EIO.
            let full = e.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
                && disk_space(path).is_some_and(|(free, _)| free < 1 << 20);
            if full {
                Error::io(path, attempted, &std::io::Error::from(std::io::ErrorKind::StorageFull))
            } else {
                Error::io(path, attempted, &e)
            }
        }
        heed::Error::Mdb(MdbError::MapFull) => storage(
            ErrorCode::DiskFull,
            &"the log has reached its map size; set disk_quota above the log's size, which enlarges the map, \
                 and restart the node",
        ),
        heed::Error::Mdb(MdbError::VersionMismatch) => too_new(path, 2),
        heed::Error::Mdb(
            e @ (MdbError::Corrupted
            | MdbError::PageNotFound
            | MdbError::Invalid
            | MdbError::Panic
            | MdbError::CursorFull
            | MdbError::PageFull),
        ) => corrupt(path, format_args!("cannot {attempted}: {e}")),
        heed::Error::Mdb(e) => storage(ErrorCode::Storage, &e),
        heed::Error::EnvAlreadyOpened => {
            storage(ErrorCode::DirectoryInUse, &"another node of this process has it open")
        }
        heed::Error::Encoding(e) | heed::Error::Decoding(e) => storage(ErrorCode::Internal, &e),
    }
}

/// Builds the error for a failed write. The outcome is unknown, because any part of the write may have reached the
/// disk.
pub(crate) fn write_error(path: &Path, attempted: &str, error: heed::Error) -> Error {
    outcome_unknown(translate(path, attempted, error))
}
