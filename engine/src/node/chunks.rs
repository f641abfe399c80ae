//! Makes the chunks of continuous backup. The driver only describes a chunk, and the worker thread reads and encodes it.

use crate::config::Config;
use crate::core::Core;
use crate::error::{Error, ErrorCode, Result};
use crate::log::LogReader;
use crate::log::chunk::{CHUNK_BYTES, CHUNK_ENTRIES, ChunkHeader};
use crate::log::files::without_remedy;
use crate::transport::{ChunkRequest, Confirmed};

pub(super) struct ChunkJob {
    header: ChunkHeader,
    request: ChunkRequest,
}

impl ChunkJob {
    /// Returns the job for the worker thread, or answers the request immediately.
    pub fn new(core: &Core, config: &Config, request: ChunkRequest) -> Option<Self> {
        let (at, first_index) = (core.positions(), request.first_index);
        // Beyond `persisted`, the disk may still hold entries that a later leader has replaced.
        let commit_index = at.core_applied.min(at.persisted);
        let immediate = match core.incarnation() {
            None => Err(Error::not_done(ErrorCode::NoLeader, "this node does not belong to a cluster yet")),
            Some(_) if first_index < core.first_index() => Err(compacted(first_index)),
            Some(_) if first_index > commit_index && request.confirmed.is_none() => Ok(None),
            Some(incarnation) => {
                let header = ChunkHeader {
                    first_index,
                    commit_index,
                    term: at.term,
                    incarnation: incarnation.to_bytes(),
                    cluster_id: config.cluster_id.clone(),
                    store_kind: config.store_kind.clone(),
                    code: config.code.clone(),
                    ..ChunkHeader::default()
                };
                return Some(ChunkJob { header, request });
            }
        };
        let _ = request.answer.send(immediate);
        None
    }

    /// Makes the chunk and sends it. An error concerns only the client, which tries another member.
    pub fn run(self, reader: &dyn LogReader) {
        let ChunkJob { header, request } = self;
        if !request.answer.is_closed() {
            let _ = request.answer.send(make_chunk(reader, header, request.confirmed).map(Some));
        }
    }
}

fn make_chunk(reader: &dyn LogReader, mut header: ChunkHeader, confirmed: Option<Confirmed>) -> Result<Vec<u8>> {
    let low = header.first_index;
    let high = header.commit_index.saturating_add(1).min(low.saturating_add(CHUNK_ENTRIES));
    let entries = if low < high { reader.entries(low, high, CHUNK_BYTES).map_err(without_remedy)? } else { Vec::new() };
    if low < high && entries.first().is_none_or(|entry| entry.index != low) {
        return Err(compacted(low));
    }
    let entries = header.describe(&entries);
    if let Some(confirmed) = confirmed.filter(|confirmed| confirmed.index <= header.last_index) {
        header.covered_us = header.covered_us.max(confirmed.time_us);
    }
    header.encode_chunk(entries)
}

fn compacted(index: u64) -> Error {
    let text =
        format!("the log no longer has entry {index}, because a snapshot has replaced it; take a new base backup");
    Error::not_done(ErrorCode::HistoryLost, text).with_index(index)
}
