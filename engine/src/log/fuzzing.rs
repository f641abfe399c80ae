//! Fuzz targets for on-disk data. See [`crate::fuzzing`] for the properties that they check, and `segment::fuzzing`
//! for the segment targets.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use std::fmt::Debug;
use std::sync::OnceLock;

use super::open::check;
use super::record::{self, ENTRY_HEADER, Fault, Meta};
use super::{files, inspect, is_raftify_py, samples};
use crate::config::LogEngine;
use crate::entry::Entries;
use crate::fuzzing::{PER_BYTE, ROOM, bounded};

pub use super::segment::fuzzing::segment_logs;

/// Decodes the value of one record. The first input byte selects the kind of record, and the rest is the
/// checksummed content.
pub fn log_records(bytes: &[u8]) {
    let Some((kind, body)) = bytes.split_first() else { return };
    match kind % 5 {
        0 => small(&Meta::Identity.key(), body, record::decode_identity, record::encode_identity),
        1 => small(&Meta::Cluster.key(), body, record::decode_cluster, record::encode_cluster),
        2 => small(&Meta::Snapshot.key(), body, record::decode_snapshot, record::encode_snapshot),
        3 => small(&[record::PREFIX_PROOF], body, record::decode_proof, record::encode_proof),
        _ => entry(body),
    }
}

fn small<T: PartialEq + Debug>(
    key: &[u8],
    body: &[u8],
    decode: fn(&[u8]) -> Result<T, Fault>,
    encode: fn(&T) -> Vec<u8>,
) {
    let _ = decode(body);
    let value = record::seal_bytes(key, body);
    if let Ok(said) = bounded(PER_BYTE * value.len() + ROOM, || decode(&value)) {
        assert_eq!(decode(&encode(&said)), Ok(said));
    }
}

fn entry(body: &[u8]) {
    let mut value = body.to_vec();
    let index = record::stored_index(&value).unwrap_or_default();
    record::prove_entry(index, &mut value, &[]);
    let gathered = |value: &[u8]| {
        let mut entries = Entries::default();
        record::gather_entry(index, value, &mut entries).map(|()| entries.whole())
    };
    if let Ok(said) = bounded(PER_BYTE * value.len() + ROOM, || gathered(&value)) {
        let mut again = Vec::new();
        record::encode_entry(&said[0], &mut again).unwrap();
        assert!(again.len() >= ENTRY_HEADER);
        assert_eq!(gathered(&again), Ok(said));
    }
}

/// The files of a closed LMDB log, and the state that they contain.
struct Left {
    data: Vec<u8>,
    durable: Vec<u8>,
    state: String,
}

/// Builds an LMDB log with branch pages, overflow pages and a free list. Most of its pages predate its newest
/// commit.
fn left() -> &'static Left {
    static LEFT: OnceLock<Left> = OnceLock::new();
    LEFT.get_or_init(|| {
        let dir = tempfile::tempdir().unwrap();
        let mut log = samples::open(LogEngine::Lmdb, dir.path()).unwrap();
        log.writer.write(&[samples::range(2, 120, 1, 60)]).unwrap();
        log.writer.write(&[samples::range(121, 123, 1, 6000)]).unwrap();
        log.writer.write(&[samples::hard_state(2, 1, 100), samples::range(110, 130, 2, 300)]).unwrap();
        log.writer.write(&[samples::compact(90, 1, 60)]).unwrap();
        log.writer.write(&[samples::range(131, 132, 2, 9000)]).unwrap();
        drop(log);
        let read = |name: &str| std::fs::read(dir.path().join(files::LOG_DIR).join(name)).unwrap();
        let state = format!("{:?}", check(dir.path()).unwrap());
        Left { data: read(files::DATA_FILE), durable: read("durable"), state }
    })
}

/// Checks a corrupted LMDB log. The input specifies offsets and the bits to flip at each.
pub fn lmdb_logs(bytes: &[u8]) {
    let Left { data, durable, state } = left();
    let mut damaged = data.clone();
    for change in bytes.as_chunks::<4>().0 {
        let at = u32::from_le_bytes([change[0], change[1], change[2], 0]) as usize % damaged.len();
        damaged[at] ^= change[3];
    }
    let dir = tempfile::tempdir().unwrap();
    let log_dir = dir.path().join(files::LOG_DIR);
    std::fs::create_dir(&log_dir).unwrap();
    std::fs::write(log_dir.join(files::DATA_FILE), &damaged).unwrap();
    std::fs::write(log_dir.join("durable"), durable).unwrap();
    // Allow enough memory for the log's content, including entries rendered as text, plus one copy of each page.
    let most = 16 * damaged.len() + ROOM;
    let _ = bounded(most, || inspect(dir.path(), 0, 1000));
    assert!(!bounded(most, || is_raftify_py(&log_dir)));
    if let Ok(found) = bounded(most, || check(dir.path())) {
        assert_eq!(&format!("{found:?}"), state, "damage was believed");
    }
}
