//! Chunks: runs of committed entries, as a node sends them for continuous backup and as an archive stores them.
//!
//! ```text
//!  magic (8) │ format u32 │ header length u32 │ entries length u64 │ entries CRC u32 │ header CRC u32 │ header │ entries
//! ```
//!
//! The header CRC covers the 28 bytes before it and the header. The entries are the log's own records ([`record`]).
//! A chunk describes itself, so any concatenation of chunks can be read.

use std::io::Read;

use bytes::Bytes;
use prost::Message as _;
use serde_json::{Value as Json, json};

use super::inspect::entry_json_with;
use super::record::{self, Fault, u32_at, u64_at};
use crate::checksum;
use crate::cluster::Uid;
use crate::core::{Context, EntryKind};
use crate::entry::{Entry, EntryContext};
use crate::error::{Error, ErrorCode, Result};

const MAGIC: [u8; 8] = *b"RFYCHUNK";
const FORMAT: u32 = 1;
const PREFIX_BYTES: usize = 32;
const HEADER_CRC_AT: usize = 28;
const MAX_HEADER_BYTES: u32 = 1 << 20;

/// A node ends a chunk with the entry that takes its commands above this size, or after this many entries.
pub(crate) const CHUNK_BYTES: u64 = 4 << 20;
pub(crate) const CHUNK_ENTRIES: u64 = 32_768;

/// Describes a chunk's entries, and the member that they came from.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChunkHeader {
    #[prost(uint64, tag = "1")]
    pub first_index: u64,
    /// `first_index - 1` if the chunk has no entries.
    #[prost(uint64, tag = "2")]
    pub last_index: u64,
    /// The lowest and the highest time of the entries, or 0 if none has a time.
    #[prost(uint64, tag = "3")]
    pub first_time_us: u64,
    #[prost(uint64, tag = "4")]
    pub last_time_us: u64,
    /// Every command that was acknowledged before this time is at or below `last_index`. 0 if unknown.
    #[prost(uint64, tag = "5")]
    pub covered_us: u64,
    /// `last_index` if that entry is a repair, and otherwise 0. No entry follows a repair in its chunk.
    #[prost(uint64, tag = "6")]
    pub repair_index: u64,
    /// The last index that the member could have sent.
    #[prost(uint64, tag = "7")]
    pub commit_index: u64,
    /// The member's current term.
    #[prost(uint64, tag = "8")]
    pub term: u64,
    #[prost(bytes = "vec", tag = "9")]
    pub incarnation: Vec<u8>,
    #[prost(string, tag = "10")]
    pub cluster_id: String,
    #[prost(string, tag = "11")]
    pub store_kind: String,
    /// The fingerprint of the member's code (S29, changed code).
    #[prost(string, tag = "12")]
    pub code: String,
    /// Whether an entry is an erasure. Members delete their log once the client has asked for the next chunk.
    #[prost(bool, tag = "13")]
    pub has_erasure: bool,
}

impl ChunkHeader {
    /// Describes as many of `entries` as belong in one chunk, and returns those. They must begin at `first_index`.
    pub(crate) fn describe<'e>(&mut self, entries: &'e [Entry]) -> &'e [Entry] {
        self.last_index = self.first_index.saturating_sub(1);
        for (count, entry) in (1..).zip(entries) {
            self.last_index = entry.index;
            let Some(Context { kind, time_us, .. }) = Context::of(entry) else { continue };
            self.first_time_us = if self.first_time_us == 0 { time_us } else { self.first_time_us.min(time_us) };
            self.last_time_us = self.last_time_us.max(time_us);
            // The next entry may have the same time.
            self.covered_us = self.last_time_us.saturating_sub(1);
            self.has_erasure |= kind == EntryKind::Erase;
            if kind == EntryKind::Repair {
                self.repair_index = entry.index;
                return entries.get(..count).unwrap_or(entries);
            }
        }
        entries
    }

    /// Encodes a chunk with this header.
    pub(crate) fn encode_chunk(&self, entries: &[Entry]) -> Result<Vec<u8>> {
        let sizes = entries.iter().map(|entry| record::ENTRY_HEADER + entry.context.len() + entry.data.len());
        let mut records = Vec::with_capacity(sizes.sum());
        for entry in entries {
            record::append_entry(entry, &mut records).map_err(|fault| entry_error(entry.index, fault))?;
        }
        Ok(frame(&self.encode_to_vec(), &records))
    }
}

fn frame(header: &[u8], records: &[u8]) -> Vec<u8> {
    let mut chunk = Vec::with_capacity(PREFIX_BYTES + header.len() + records.len());
    chunk.extend_from_slice(&MAGIC);
    chunk.extend_from_slice(&FORMAT.to_le_bytes());
    chunk.extend_from_slice(&u32::try_from(header.len()).unwrap_or(u32::MAX).to_le_bytes());
    chunk.extend_from_slice(&(records.len() as u64).to_le_bytes());
    chunk.extend_from_slice(&checksum::crc32c(records).to_le_bytes());
    chunk.extend_from_slice(&checksum::crc32c_append(checksum::crc32c(&chunk), header).to_le_bytes());
    chunk.extend_from_slice(header);
    chunk.extend_from_slice(records);
    chunk
}

fn damaged(what: impl std::fmt::Display) -> Error {
    Error::not_done(ErrorCode::CorruptData, format!("a chunk of log entries is damaged: {what}"))
}

fn too_new() -> Error {
    let text = "a chunk of log entries was written by a newer version of raftify; use that version";
    Error::not_done(ErrorCode::FormatTooNew, text)
}

fn entry_error(index: u64, fault: Fault) -> Error {
    match fault {
        Fault::Damaged(what) => damaged(format_args!("entry {index}: {what}")).with_index(index),
        Fault::TooNew(_) => too_new().with_index(index),
    }
}

/// Reads `count` bytes, or fewer at the end. Memory grows only with the bytes that exist.
fn read_up_to(input: &mut impl Read, count: u64) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = input.take(count).read_to_end(&mut bytes);
    read.map_err(|e| Error::not_done(ErrorCode::Storage, format!("cannot read a chunk of log entries: {e}")))?;
    Ok(bytes)
}

/// A chunk whose checksums have been verified.
#[derive(Debug)]
pub struct Chunk {
    pub header: ChunkHeader,
    /// The offset of `records` in the encoded chunk.
    records_at: usize,
    records: Bytes,
}

impl Chunk {
    /// Reads the next chunk, or returns `None` at the end of the input.
    ///
    /// Errors: `CorruptData`, `FormatTooNew` or `Storage`.
    pub fn read(input: &mut impl Read) -> Result<Option<Self>> {
        let prefix = read_up_to(input, PREFIX_BYTES as u64)?;
        if prefix.is_empty() {
            return Ok(None);
        }
        let words = [8, 12, 24, HEADER_CRC_AT].map(|at| u32_at(&prefix, at));
        let ([Some(format), Some(header_len), Some(records_crc), Some(header_crc)], Some(records_len)) =
            (words, u64_at(&prefix, 16))
        else {
            return Err(damaged("it is truncated"));
        };
        if !prefix.starts_with(&MAGIC) || header_len > MAX_HEADER_BYTES {
            return Err(damaged("it does not begin like a chunk"));
        }
        let encoded = read_up_to(input, header_len.into())?;
        let prefix_crc = checksum::crc32c(prefix.get(..HEADER_CRC_AT).unwrap_or_default());
        if checksum::crc32c_append(prefix_crc, &encoded) != header_crc {
            return Err(damaged("the checksum of its header does not match"));
        }
        if format > FORMAT {
            return Err(too_new());
        }
        let header = ChunkHeader::decode(encoded.as_slice()).map_err(damaged)?;
        let ChunkHeader { first_index, last_index, .. } = header;
        if first_index == 0 || last_index == u64::MAX || last_index < first_index - 1 {
            return Err(damaged("its indexes contradict each other"));
        }
        let records = read_up_to(input, records_len)?;
        if records.len() as u64 != records_len || checksum::crc32c(&records) != records_crc {
            let what =
                format_args!("entries {first_index} to {last_index} are truncated, or do not match their checksum");
            return Err(damaged(what).with_index(first_index));
        }
        Ok(Some(Chunk { header, records_at: PREFIX_BYTES + encoded.len(), records: records.into() }))
    }

    /// Verifies and decodes the entries.
    pub fn entries(&self) -> Result<Vec<Entry>> {
        let (mut entries, mut rest) = (Vec::new(), self.records.as_ref());
        for index in self.header.first_index..=self.header.last_index {
            let header = record::decode_entry_header(index, rest).map_err(|fault| entry_error(index, fault))?;
            let length = usize::try_from(header.value_len()).unwrap_or(usize::MAX);
            let (value, after) = rest.split_at(length.min(rest.len()));
            let (context, data) = record::check_payload(&header, value).map_err(|fault| entry_error(index, fault))?;
            let (context, data) = (EntryContext::from(context), self.records.slice_ref(data));
            entries.push(Entry { entry_type: header.entry_type.into(), term: header.term, index, context, data });
            rest = after;
        }
        match rest.is_empty() {
            true => Ok(entries),
            false => Err(damaged(format_args!("it continues after entry {}", self.header.last_index))),
        }
    }

    /// Describes the chunk, and optionally each entry with the offset of its data in the encoded chunk.
    pub fn to_json(&self, with_entries: bool) -> Result<Json> {
        let header = &self.header;
        let (mut described, mut end) = (Vec::new(), self.records_at);
        for entry in if with_entries { self.entries()? } else { Vec::new() } {
            end += record::ENTRY_HEADER + entry.context.len() + entry.data.len();
            described.push(entry_json_with(&entry, [("offset", json!(end - entry.data.len()))]));
        }
        Ok(json!({
            "size": self.records_at + self.records.len(),
            "first_index": header.first_index,
            "last_index": header.last_index,
            "first_time_us": header.first_time_us,
            "last_time_us": header.last_time_us,
            "covered_us": header.covered_us,
            "repair_index": header.repair_index,
            "has_erasure": header.has_erasure,
            "commit_index": header.commit_index,
            "term": header.term,
            "incarnation": Uid::from_bytes(&header.incarnation).map(|uid| uid.to_string()).unwrap_or_default(),
            "cluster_id": header.cluster_id,
            "store_kind": header.store_kind,
            "code": header.code,
            "entries": described,
        }))
    }
}

#[cfg(any(test, feature = "fuzzing"))]
#[path = "chunk_fuzzing.rs"]
pub(crate) mod fuzzing;

#[cfg(test)]
#[path = "chunk_tests.rs"]
pub(crate) mod tests;
