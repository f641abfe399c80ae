//! Sample data for building logs in tests.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use raft::eraftpb::HardState;

use super::*;
use crate::cluster::{ClusterState, Uid};
use crate::config::LogEngine;
use crate::entry::Entry;
use crate::error::Error;

pub(super) fn identity(node_id: u64) -> Identity {
    Identity {
        node_id,
        directory: Uid(99),
        digest: 5,
        cluster_id: String::new(),
        incarnation: None,
        past: Default::default(),
        archive_position: 0,
        erased_index: 0,
        backoff: Default::default(),
        releases: Default::default(),
    }
}

pub(super) fn cluster(index: u64) -> ClusterRecord {
    let mut cluster = ClusterState::founding(&BTreeMap::from([(1, "a:1".into()), (2, "b:2".into())]));
    cluster.time_us = index;
    ClusterRecord { index, cluster }
}

pub(super) fn meta(index: u64, term: u64) -> SnapshotMeta {
    SnapshotMeta {
        index,
        term,
        cluster: cluster(index).cluster,
        size: 0,
        sessions: 0,
        crc: 0,
        has_file: index > 1,
        result_digest: None,
    }
}

/// Returns the initial records of an initial member's log, with a bootstrap snapshot at index 1.
pub(super) fn founding(node_id: u64) -> NewLog {
    NewLog {
        identity: identity(node_id),
        cluster: cluster(1),
        hard_state: HardState { term: 1, vote: 0, commit: 1 },
        snapshot: Some(meta(1, 1)),
    }
}

/// The segments are small, so that a test has several.
pub(super) fn options(engine: LogEngine) -> LogOptions {
    LogOptions { engine, segment_size: 64 << 10, ..LogOptions::of(1) }
}

pub(super) fn open(engine: LogEngine, dir: &Path) -> Result<OpenedLog, Error> {
    open_or_create(dir, &options(engine), || Ok(founding(1)))
}

pub(super) fn entry(index: u64, term: u64, size: usize) -> Entry {
    let data: Vec<u8> = (0..size).map(|n| (n as u64 ^ index.wrapping_mul(31)) as u8).collect();
    Entry { entry_type: 0, term, index, data: data.into(), context: vec![index as u8; 3].into() }
}

pub(super) fn append(entries: Vec<Entry>) -> LogWrite {
    LogWrite { entries: Some(Arc::new(entries)), ..Default::default() }
}

pub(super) fn range(from: u64, to: u64, term: u64, size: usize) -> LogWrite {
    append((from..=to).map(|i| entry(i, term, size)).collect())
}

pub(super) fn hard_state(term: u64, vote: u64, commit: u64) -> LogWrite {
    LogWrite { hard_state: Some(HardState { term, vote, commit }), ..Default::default() }
}

pub(super) fn compact(index: u64, term: u64, to: u64) -> LogWrite {
    LogWrite { snapshot: Some(Arc::new(meta(index, term))), compact_to: Some(to), ..Default::default() }
}
