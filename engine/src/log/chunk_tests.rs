use super::*;
use crate::core::Origin;

/// Returns an entry of term 1 whose time is ten times its index.
pub(crate) fn entry(index: u64, kind: EntryKind, data: &'static str) -> Entry {
    let context = Context { kind, time_us: 10 * index, origin: Origin { node: 1, start: 2, sequence: index } };
    Entry { index, term: 1, context: context.encode(), data: data.into(), ..Entry::default() }
}

pub(crate) fn chunk(mut header: ChunkHeader, entries: &[Entry]) -> Vec<u8> {
    header.first_index = entries[0].index;
    let entries = header.describe(entries);
    header.encode_chunk(entries).unwrap()
}

fn sample() -> Vec<Entry> {
    let empty = Entry { index: 5, term: 1, ..Entry::default() };
    vec![empty, entry(6, EntryKind::Command, "six"), entry(7, EntryKind::Fragment, "seven")]
}

#[test]
fn concatenated_chunks_come_back_as_they_were() {
    let bytes = chunk(ChunkHeader::default(), &sample()).repeat(2);
    let mut input = bytes.as_slice();
    for _ in 0..2 {
        let read = Chunk::read(&mut input).unwrap().unwrap();
        let ChunkHeader { first_index, last_index, first_time_us, last_time_us, covered_us, .. } = read.header;
        assert_eq!((first_index, last_index, first_time_us, last_time_us, covered_us), (5, 7, 60, 70, 69));
        assert_eq!(read.entries().unwrap(), sample());
        let json = read.to_json(true).unwrap();
        assert_eq!(json["size"], bytes.len() / 2);
        assert!(bytes[json["entries"][1]["offset"].as_u64().unwrap() as usize..].starts_with(b"six"));
    }
    assert!(Chunk::read(&mut input).unwrap().is_none());
}

#[test]
fn a_repair_ends_its_chunk() {
    let entries =
        [entry(1, EntryKind::Command, "a"), entry(2, EntryKind::Repair, ""), entry(3, EntryKind::Command, "b")];
    let read = Chunk::read(&mut chunk(ChunkHeader::default(), &entries).as_slice()).unwrap().unwrap();
    assert_eq!((read.header.last_index, read.header.repair_index, read.header.last_time_us), (2, 2, 20));
    assert_eq!(read.entries().unwrap(), entries[..2]);
}

#[test]
fn a_chunk_says_whether_it_has_an_erasure() {
    let entries = [entry(1, EntryKind::Erase, ""), entry(2, EntryKind::Command, "a")];
    for (entries, has_erasure) in [(&entries[..], true), (&entries[1..], false)] {
        let read = Chunk::read(&mut chunk(ChunkHeader::default(), entries).as_slice()).unwrap().unwrap();
        assert_eq!(read.to_json(false).unwrap()["has_erasure"], has_erasure);
    }
}

#[test]
fn every_changed_byte_and_every_truncation_is_detected() {
    let bytes = chunk(ChunkHeader::default(), &sample());
    for at in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        for mut input in [changed.as_slice(), &bytes[..at.max(1)]] {
            assert_eq!(Chunk::read(&mut input).unwrap_err().code, ErrorCode::CorruptData, "{at}");
        }
    }
}

#[test]
fn an_intact_chunk_of_a_later_format_is_not_called_damaged() {
    let mut bytes = frame(&[], &[]);
    bytes[8] = 2;
    let crc = checksum::crc32c(&bytes[..HEADER_CRC_AT]);
    bytes[HEADER_CRC_AT..].copy_from_slice(&crc.to_le_bytes());
    assert_eq!(Chunk::read(&mut bytes.as_slice()).unwrap_err().code, ErrorCode::FormatTooNew);
}
