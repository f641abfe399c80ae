//! Opens LMDB databases. This is the one place of the crate with `unsafe`, because a memory map
//! cannot be safe by itself.
//!
//! LMDB's own syncs are switched off (NOSYNC), because this library syncs by itself: `lmdb_proof`
//! makes the pages and the meta page durable with one sync, and says why that is enough. Without
//! that proof the flag would corrupt acknowledged data, as WRITEMAP does.
#![allow(unsafe_code)]

use std::path::Path;

use heed::types::Bytes;
use heed::{Database, Env, EnvFlags, EnvOpenOptions, MdbError, WithoutTls};

use crate::error::{Error, ErrorCode, Result};
use crate::log::files::{corrupt, disk_space, outcome_unknown, too_new};

/// Address space for the map, which LMDB fixes when it opens the file. The file itself grows only
/// as it is filled.
const MAP_SIZE: usize = if size_of::<usize>() >= 8 { 64 << 30 } else { 1 << 30 };
/// The smallest map that is tried. With less no log is worth opening.
const SMALLEST_MAP: usize = 64 << 20;

pub(crate) type Records = Database<Bytes, Bytes>;

/// An open database whose file has been checked.
#[derive(Clone, Debug)]
pub(crate) struct Opened {
    pub env: Env<WithoutTls>,
    pub records: Records,
    /// Bytes that the map can hold.
    pub map_size: u64,
}

/// Opens the database in `log_dir`. The caller holds the directory's lock, and the file is new or
/// has passed the check of `lmdb_pages` under that lock. At least `at_least` bytes must fit into
/// the map.
pub(crate) fn open(log_dir: &Path, at_least: u64) -> Result<Opened> {
    let wanted = usize::try_from(at_least).unwrap_or(usize::MAX).clamp(MAP_SIZE, isize::MAX as usize / 2);
    // LMDB wants whole pages of the operating system, and none of those is larger than 64 KiB.
    let mut size = wanted & !0xFFFF;
    let env = loop {
        let mut options = EnvOpenOptions::new().read_txn_without_tls();
        options.map_size(size);
        // SAFETY: LMDB never follows a commit that is not all on the disk. Such a commit is not
        // proven, and the check before this has put an empty commit in its place.
        unsafe { options.flags(EnvFlags::NO_SYNC) };
        // SAFETY: the map is sound as long as nobody changes the file behind LMDB's back. The
        // exclusive directory lock keeps other processes of this library away, and the list of
        // locked directories keeps away other nodes of this process. Every page that LMDB will
        // follow has just been checked to lie in the file and to fit together. Two things cannot be
        // excluded: what foreign programs do to the file, and a read error of the disk under the
        // map. The guarantees state this limit.
        match unsafe { options.open(log_dir) } {
            Ok(env) => break env,
            // The address space may be limited (`ulimit -v` or a container: ENOMEM; valgrind:
            // EINVAL). Then a smaller map will do. An error with another cause comes back at every
            // size, and is reported in the end.
            Err(heed::Error::Io(e)) if too_large(&e) && size / 2 >= SMALLEST_MAP => {
                size = (size / 2) & !0xFFFF;
            }
            Err(e) => return Err(translate(log_dir, "open the log", e)),
        }
    };
    let mut txn = env.write_txn().map_err(|e| translate(log_dir, "open the log", e))?;
    let records = env.create_database(&mut txn, None).map_err(|e| translate(log_dir, "open the log", e))?;
    // The transaction changed nothing, because the database without a name always exists.
    txn.abort();
    Ok(Opened { env, records, map_size: size as u64 })
}

fn too_large(map: &std::io::Error) -> bool {
    matches!(map.kind(), std::io::ErrorKind::OutOfMemory | std::io::ErrorKind::InvalidInput)
}

/// Turns an error of LMDB into one of this library.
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
            &"the log has reached the size of its map; set disk_quota above the log's size, which enlarges the map, and start the node again",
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

/// Returns the error of a failed write. Its outcome is unknown: nobody can say which part of the
/// write has reached the disk.
pub(crate) fn write_error(path: &Path, attempted: &str, error: heed::Error) -> Error {
    outcome_unknown(translate(path, attempted, error))
}
