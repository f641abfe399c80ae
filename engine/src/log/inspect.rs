//! Dumps a log as JSON, even while its node is running. This module reads only with pread. It takes no lock, writes
//! nothing, and never opens a lock file, since closing one would release the lock of a node in this process.
//!
//! Each engine has its own way to keep the result consistent (`lmdb::view`, `segment::inspect`). The small records
//! come from a single point in time. Entries are read in batches, so they may be slightly newer.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use raft::eraftpb::EntryType;
use serde_json::{Value as Json, json};

use super::describe::describe;
use super::files;
use super::lmdb::view::LmdbView;
use super::segment::{SegmentView, is_segment_log};
use super::traits::{Small, View};
use crate::cluster::ClusterState;
use crate::config::LogEngine;
use crate::core::{Context, EntryKind, in_session};
use crate::entry::Entry;
use crate::error::{Error, ErrorCode, Result};

/// The number of entries read per batch.
const PART: u64 = 64;
/// The approximate limit on data bytes in one result. `next_index` is the first entry omitted.
const MAX_DATA: u64 = 64 << 20;

/// Describes the log in `directory`, which is either a node's directory or a `log_dir` that contains exactly one.
/// Includes up to `limit` entries starting at `from`, where 0 means the first available entry.
///
/// The result has these keys:
///
/// - `identity {node_id, directory, cluster_id, incarnation}`
/// - `hard_state {term, vote, commit}`
/// - `snapshot {index, term, size, sessions, has_file}`, or null. `size` and `sessions` are the sizes in bytes of
///   the state and of the client session table.
/// - `membership {index, voters, learners, members {id: addr}}`
/// - `version_hash`: the hash of the active state machine version in hex, or 0 if it has none
/// - `is_state_invalid`: whether the node is held back as a canary (S48, canary)
/// - `is_outvoted`: whether the node is held back until a repair (S25, state digests)
/// - `first_index` and `last_index`
/// - `entries`, each `{index, term, type, kind, time_us, proposer, session, size, data, context, description}`,
///   with bytes in hex. See [`entry_json`].
/// - `next_index`: the index to continue from, or null.
pub fn inspect(directory: &Path, from: u64, limit: u64) -> Result<Json> {
    let mut view = open_view(&find(directory)?)?;
    let Small { identity, hard_state, cluster, snapshot, first: first_index, last } = view.small()?;
    let first = from.max(first_index);
    let end = last.saturating_add(1).min(first.saturating_add(limit));
    let mut entries = Vec::new();
    let (mut next, mut bytes) = (first, 0u64);
    while next < end && bytes < MAX_DATA {
        let part = view.entries(next, end.min(next.saturating_add(PART)))?;
        if part.is_empty() {
            break;
        }
        next = next.saturating_add(part.len() as u64);
        bytes = part.iter().fold(bytes, |sum, entry| sum.saturating_add(entry.data.len() as u64));
        entries.extend(part.iter().map(entry_json));
    }
    Ok(json!({
        "identity": {
            "node_id": identity.node_id,
            "directory": identity.directory.to_string(),
            "cluster_id": identity.cluster_id,
            "incarnation": identity.incarnation.map(|i| i.to_string()),
        },
        "hard_state": {"term": hard_state.term, "vote": hard_state.vote, "commit": hard_state.commit},
        "snapshot": snapshot.map(|s| json!({
            "index": s.index, "term": s.term, "size": s.state_size(), "sessions": s.sessions, "has_file": s.has_file,
        })),
        "membership": membership_json(cluster.index, &cluster.cluster),
        "version_hash": format!("{:016x}", cluster.cluster.machine_version().hash),
        "is_state_invalid": identity.releases.is_invalid(),
        "is_outvoted": identity.releases.outvoted.is_some(),
        "first_index": first_index,
        "last_index": last,
        "entries": entries,
        "next_index": (next <= last).then_some(next),
    }))
}

/// Opens the log in `log_dir` for reading, while its node may be writing.
pub(crate) fn open_view(log_dir: &Path) -> Result<Box<dyn View>> {
    Ok(match files::engine_of(log_dir)? {
        LogEngine::Lmdb => Box::new(LmdbView::open(log_dir)?),
        LogEngine::Segment => Box::new(SegmentView::open(log_dir)?),
    })
}

/// Finds the log in `directory`, or in the only node directory directly below it.
pub(crate) fn find(directory: &Path) -> Result<PathBuf> {
    let wrong = |what: &str| Err(Error::storage(ErrorCode::WrongDirectory, directory, what));
    let holds_log = |node: &Path| {
        let log_dir = node.join(files::LOG_DIR);
        match std::fs::read_dir(&log_dir) {
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(false),
            Err(e) => return Err(Error::io(&log_dir, "list the directory", &e)),
            Ok(_) => {}
        }
        // If the number files exist but the data file is missing, the log is corrupt rather than absent.
        let held_log = || files::NumberFile::newest(&log_dir).is_some();
        Ok(log_dir.join(files::DATA_FILE).is_file() || is_segment_log(&log_dir) || held_log())
    };
    if holds_log(directory)? {
        return Ok(directory.join(files::LOG_DIR));
    }
    let listing = match std::fs::read_dir(directory) {
        Ok(listing) => listing,
        Err(e) if e.kind() == ErrorKind::NotFound => return wrong("there is no such directory"),
        Err(e) if e.kind() == ErrorKind::NotADirectory => {
            return wrong("not a directory; specify a node's directory, <log_dir>/node-<id>");
        }
        Err(e) => return Err(Error::io(directory, "list the directory", &e)),
    };
    let mut found = Vec::new();
    let mut empty = true;
    let mut unreadable = None;
    for item in listing.flatten() {
        empty = false;
        match holds_log(&item.path()) {
            Ok(true) => found.push(item.file_name().to_string_lossy().into_owned()),
            Ok(false) => {}
            Err(error) => unreadable = unreadable.or(Some(error)),
        }
    }
    // A directory that cannot be read may hold the log.
    if let (true, Some(error)) = (found.is_empty(), unreadable) {
        return Err(error);
    }
    found.sort();
    match found.as_slice() {
        [node] => Ok(directory.join(node).join(files::LOG_DIR)),
        [] if empty => wrong("the directory is empty; specify a node's directory, <log_dir>/node-<id>"),
        [] => wrong("the directory contains no raftify log; specify a node's directory, <log_dir>/node-<id>"),
        several => {
            wrong(&format!("the directory contains several nodes ({}); specify one of them", several.join(", ")))
        }
    }
}

fn membership_json(index: u64, cluster: &ClusterState) -> Json {
    let members: serde_json::Map<String, Json> =
        cluster.members().iter().map(|m| (m.id.to_string(), json!(m.addr))).collect();
    json!({"index": index, "voters": cluster.voters, "learners": cluster.learners, "members": members})
}

fn entry_json(entry: &Entry) -> Json {
    let (data, context) = (json!(hex(&entry.data)), json!(hex(&entry.context)));
    entry_json_with(entry, [("data", data), ("context", context), ("description", json!(describe(entry)))])
}

/// Renders an entry's metadata and `more` fields as JSON.
///
/// `type` is the raft-rs entry type, and `kind` is this library's. Only a `command`
/// contains application data, so no other kind is passed to a decoder. `time_us` (Unix time on the leader's clock)
/// and `proposer` are null for entries that raft-rs appended itself. `session {number, sequence, first_open}` is
/// set for commands that a client sent in a session.
pub(super) fn entry_json_with(entry: &Entry, more: impl IntoIterator<Item = (&'static str, Json)>) -> Json {
    let entry_type = EntryType::from_i32(entry.entry_type);
    let ours = if entry_type == Some(EntryType::EntryNormal) { Context::of(entry) } else { None };
    let place = ours
        .filter(|context| matches!(context.kind, EntryKind::CommandInSession | EntryKind::Rejection))
        .and_then(|_| in_session(entry));
    let kind = match (entry_type, ours.map(|context| context.kind)) {
        (Some(EntryType::EntryConfChange | EntryType::EntryConfChangeV2), _) => "membership",
        (_, Some(kind)) => kind.name(),
        (Some(EntryType::EntryNormal), None) if entry.data.is_empty() && entry.context.is_empty() => "empty",
        (_, None) => "unknown",
    };
    let mut json = json!({
        "index": entry.index,
        "term": entry.term,
        "type": entry_type_name(entry.entry_type),
        "kind": kind,
        "time_us": ours.map(|context| context.time_us),
        // `start` is a random 64-bit number. Render it as a string, because many JSON parsers would round it.
        "proposer": ours.map(|context| json!({
            "node_id": context.origin.node,
            "start": format!("{:016x}", context.origin.start),
            "sequence": context.origin.sequence,
        })),
        "session": place.map(|place| json!({
            "number": format!("{:016x}", place.session),
            "sequence": place.sequence,
            "first_open": place.first_open,
        })),
        "size": entry.data.len(),
    });
    if let Some(fields) = json.as_object_mut() {
        fields.extend(more.into_iter().map(|(name, value)| (name.to_owned(), value)));
    }
    json
}

/// Returns the name of a raft-rs entry type, or its number if it is unknown.
pub fn entry_type_name(entry_type: i32) -> String {
    EntryType::from_i32(entry_type).map_or_else(|| entry_type.to_string(), |known| format!("{known:?}"))
}

pub fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::{Origin, note_session};
    use crate::request::InSession;

    #[test]
    fn an_entry_says_whose_it_is_and_of_what_kind() {
        let context = |kind| {
            let origin = Origin { node: 3, start: u64::MAX, sequence: 9 };
            Context { kind, time_us: 17, origin }.encode()
        };
        let shown = |entry_type: i32, data: &[u8], context: Vec<u8>| {
            entry_json(&Entry { entry_type, index: 5, term: 2, data: data.to_vec().into(), context: context.into() })
        };
        for (kind, name) in [
            (EntryKind::Command, "command"),
            (EntryKind::Founding, "founding"),
            (EntryKind::RecordDirectory, "record_directory"),
            (EntryKind::ReserveId, "reserve_id"),
            (EntryKind::SetVersion, "set_version"),
            (EntryKind::SetFormat, "set_format"),
            (EntryKind::RollCall, "roll_call"),
        ] {
            let json = shown(0, b"x", context(kind).to_vec());
            assert_eq!((&json["kind"], &json["type"]), (&name.into(), &"EntryNormal".into()));
            assert_eq!(json["time_us"], 17);
            assert_eq!(json["proposer"], json!({"node_id": 3, "start": "ffffffffffffffff", "sequence": 9}));
        }
        let mut noted = context(EntryKind::CommandInSession);
        note_session(&mut noted, InSession { session: 255, sequence: 7, first_open: 6, attempt: Default::default() });
        let json = shown(0, b"x", noted.to_vec());
        assert_eq!(json["kind"], "command");
        assert_eq!(json["session"], json!({"number": "00000000000000ff", "sequence": 7, "first_open": 6}));
        // An empty command is still a command. An entry without data and context is raft's own.
        assert_eq!(shown(0, b"", context(EntryKind::Command).to_vec())["kind"], "command");
        for (entry_type, data, context, name) in [
            (0, &b""[..], vec![], "empty"),
            (0, b"noise", vec![], "unknown"),
            (0, b"", vec![1, 99], "unknown"),
            (1, b"change", vec![], "membership"),
            (2, b"", vec![7; 40], "membership"),
            (9, b"", vec![], "unknown"),
        ] {
            let json = shown(entry_type, data, context);
            assert_eq!(json["kind"], name, "{json}");
            assert!(json["proposer"].is_null() && json["time_us"].is_null());
        }
    }
}
