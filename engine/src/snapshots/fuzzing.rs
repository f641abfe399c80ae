//! The fuzz target for malformed snapshots. See [`crate::fuzzing`] for the properties that it checks.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use arbitrary::{Result, Unstructured};
use prost::Message;

use super::file::{Footer, chunk_crc, header_of};
use super::reader::read_meta;
use super::{SnapshotDir, SnapshotReader};
use crate::checksum;
use crate::fuzzing::{PER_BYTE, bounded};
use crate::snapshots::readers::Readers;
use crate::wire::SnapshotHeader;

/// The fixed memory cost of reading and writing any file: a few chunks, plus the write buffers.
const PIECES: usize = 8 << 20;

/// Treats the bytes both as a snapshot file and as a snapshot header from a peer.
pub fn snapshot_files(bytes: &[u8]) {
    look_at(bytes);
    if let Ok(file) = file_of(Unstructured::new(bytes)) {
        look_at(&file);
    }
    if let Ok(header) = SnapshotHeader::decode(bytes) {
        receive(&header, bytes);
        receive(&SnapshotHeader { size: bytes.len() as u64, crc: checksum::crc32c(bytes), ..header }, bytes);
    }
}

/// Builds a file with valid checksums. The input supplies the header's content and the sizes in the footer.
fn file_of(mut input: Unstructured<'_>) -> Result<Vec<u8>> {
    let (claimed, sessions, whole) = (input.arbitrary::<u64>()?, input.arbitrary::<u16>()?, input.ratio(7, 8u8)?);
    let mut file = header_of(input.arbitrary()?);
    let state = input.take_rest();
    if !state.is_empty() {
        file.extend((state.len() as u32).to_le_bytes());
        file.extend(chunk_crc(0, state).to_le_bytes());
        file.extend(state);
    }
    let size = if whole { state.len() as u64 } else { claimed };
    file.extend(Footer { size, sessions: sessions.into(), crc: checksum::crc32c(state) }.encode());
    Ok(file)
}

fn look_at(file: &[u8]) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("any");
    std::fs::write(&path, file).unwrap();
    bounded(PER_BYTE * file.len() + PIECES, || {
        let Ok(meta) = read_meta(&path) else { return };
        let Ok(mut reader) = SnapshotReader::open(&path, &meta, &Readers::default()) else { return };
        let whole = reader.verify();
        let table = reader.sessions();
        let mut state = vec![0; file.len()];
        let read = reader.read_state_at(0, &mut state);
        if whole.is_ok() {
            assert_eq!(table.unwrap().len() as u64 + read.unwrap() as u64, meta.size);
        }
    });
}

/// Receives a snapshot with this header and these bytes from a peer. If it is accepted it must be
/// readable.
fn receive(header: &SnapshotHeader, bytes: &[u8]) {
    let dir = tempfile::tempdir().unwrap();
    let snapshots = SnapshotDir::open(dir.path()).unwrap();
    bounded(PER_BYTE * bytes.len() + PIECES, || {
        let Ok(mut incoming) = snapshots.receive(header) else { return };
        if incoming.write_at(0, bytes).is_err() {
            return;
        }
        if let Ok(meta) = incoming.finish() {
            snapshots.verify(&meta).unwrap();
        }
    });
}
