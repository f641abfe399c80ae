//! The fuzz target for malformed chunks. See [`crate::fuzzing`] for the properties that it checks.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use arbitrary::{Result, Unstructured};
use prost::Message as _;

use super::{Chunk, ChunkHeader, frame};
use crate::entry::Entry;
use crate::fuzzing::{PER_BYTE, ROOM, bounded};
use crate::log::record;

/// Treats the bytes as chunks, as the header of a chunk, and as the description of one with valid checksums.
pub fn log_chunks(bytes: &[u8]) {
    read_all(bytes);
    read_all(&frame(bytes, &[]));
    if let Ok(chunk) = chunk_of(Unstructured::new(bytes)) {
        read_all(&chunk);
    }
}

/// Builds a chunk whose records are valid one by one, but need not agree with the header.
fn chunk_of(mut input: Unstructured<'_>) -> Result<Vec<u8>> {
    let first_index = if input.ratio(7, 8u8)? { input.int_in_range(0..=3)? } else { input.arbitrary::<u64>()? };
    let (count, mut records) = (input.int_in_range(0..=4u64)?, Vec::new());
    for offset in 0..count {
        let (entry_type, term, context, data) = input.arbitrary::<(u8, u64, &[u8], &[u8])>()?;
        let (index, data) = (first_index.wrapping_add(offset), data.to_vec().into());
        let entry = Entry { entry_type: entry_type.into(), term, index, context: context.into(), data };
        record::append_entry(&entry, &mut records).unwrap();
    }
    let mut last_index = first_index.wrapping_add(count).wrapping_sub(1);
    match input.int_in_range(0..=7u8)? {
        5 => last_index = input.arbitrary()?,
        6 => records.truncate(input.int_in_range(0..=records.len())?),
        7 => records.extend(input.take_rest()),
        _ => {}
    }
    Ok(frame(&ChunkHeader { first_index, last_index, ..ChunkHeader::default() }.encode_to_vec(), &records))
}

fn read_all(mut bytes: &[u8]) {
    bounded(PER_BYTE * bytes.len() + ROOM, || {
        while let Ok(Some(chunk)) = Chunk::read(&mut bytes) {
            let Ok(entries) = chunk.entries() else { continue };
            chunk.to_json(true).unwrap();
            let encoded = chunk.header.encode_chunk(&entries).unwrap();
            let again = Chunk::read(&mut encoded.as_slice()).unwrap().unwrap();
            assert_eq!((again.entries().unwrap(), again.header), (entries, chunk.header));
        }
    });
}
