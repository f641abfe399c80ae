//! Verifies and describes a node's directory or a backup. Writes nothing and takes no lock, so the node may be
//! running.

use std::io::{ErrorKind, Read, Write as _};
use std::path::Path;

use serde_json::{Map, Value as Json, json};

use super::incomplete::Incomplete;
use crate::cluster::ClusterState;
use crate::config::LogEngine;
use crate::error::{Error, ErrorCode, Result};
use crate::log::files::{SNAPSHOTS_DIR, engine_of, without_remedy};
use crate::log::{Identity, Small, SnapshotMeta, View, find, hex, open_view, outcome_files};
use crate::snapshots::{SnapshotDir, SnapshotReader, begins_as_snapshot, open_backup};
use crate::sys::private;

/// How many times to check a directory whose running node keeps changing it.
const TRIES: usize = 10;
/// The number of entries read per batch.
const PART: u64 = 64;
/// The maximum size in bytes of the reported `head` of a state.
const HEAD: u32 = 1 << 20;

/// Reads a node's directory or a backup in full, and describes it as JSON. `path` may also be a `log_dir` that
/// contains exactly one node.
///
/// The result always has `kind` ("directory" or "backup"), `whole` and `problems` (strings). The other keys are
/// present if they can be read:
///
/// - For both kinds: `index` and `term` (of the last entry), `time_us`, `cluster_id`, `incarnation`, `voters`,
///   `learners`, `members {id: addr}`, `version` and `format`.
/// - For a backup: `size` and `sessions` (in bytes), and `head`, which is the state's leading MessagePack value in
///   hex, or null if there is none.
/// - For a directory: `node_id`, `commit`, `snapshot {index, size}` or null, and `notes` (strings).
/// - For an incomplete directory, such as a copy of a running node's: `recoverable`. It has the same keys for the part
///   that [`rebuild`](super::rebuild) would use, and `known_index`, which the log is known to have reached.
///
/// Fails with `WrongDirectory` if `path` is neither kind, or with `FormatTooNew` or `Storage`.
pub fn check(path: &Path) -> Result<Json> {
    let about = std::fs::metadata(path).map_err(|e| Error::io(path, "stat the path", &e))?;
    match about.is_dir() {
        true => directory(path),
        false => backup(path),
    }
}

fn facts(cluster: &ClusterState) -> Map<String, Json> {
    let members: Map<String, Json> = cluster.members().iter().map(|m| (m.id.to_string(), json!(m.addr))).collect();
    let facts = json!({
        "cluster_id": cluster.cluster_id,
        "incarnation": cluster.incarnation().map(|number| number.to_string()),
        "voters": cluster.voters,
        "learners": cluster.learners,
        "members": members,
        "time_us": cluster.time_us,
        "version": cluster.machine_version().number,
        "format": cluster.format().number,
    });
    facts.as_object().cloned().unwrap_or_default()
}

fn found(kind: &str, problems: &[String], more: Map<String, Json>) -> Json {
    let mut found = more;
    found.insert("kind".into(), json!(kind));
    found.insert("whole".into(), json!(problems.is_empty()));
    found.insert("problems".into(), json!(problems));
    Json::Object(found)
}

// ---- a backup

/// Rejects a file that is not a backup at all. A corrupt backup passes.
pub(super) fn must_be_backup(path: &Path) -> Result<()> {
    let mut begins = [0; 8];
    let read = std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut begins));
    match read {
        Err(e) if e.kind() != ErrorKind::UnexpectedEof => Err(Error::io(path, "read the file", &e)),
        Ok(()) if begins_as_snapshot(&begins) => Ok(()),
        _ => {
            let what = "this file is not a backup; use a file written by `raftify_cli snapshot save`";
            Err(Error::storage(ErrorCode::WrongDirectory, path, what))
        }
    }
}

fn backup(path: &Path) -> Result<Json> {
    must_be_backup(path)?;
    let (more, problem) = match open_backup(path) {
        Ok((meta, mut reader)) => {
            let mut more = facts(&meta.cluster);
            more.extend([
                ("index".into(), json!(meta.index)),
                ("term".into(), json!(meta.term)),
                ("size".into(), json!(meta.state_size())),
                ("sessions".into(), json!(meta.sessions)),
                ("head".into(), json!(head(&mut reader))),
            ]);
            (more, reader.verify().map_err(without_remedy).err())
        }
        Err(error) => (Map::new(), Some(error)),
    };
    match problem {
        Some(error) if error.code != ErrorCode::CorruptData => Err(error),
        problem => Ok(found("backup", &problem.map(|error| error.message).into_iter().collect::<Vec<_>>(), more)),
    }
}

/// Returns the first value of the state in hex, if it is a MessagePack `bin 32`. The state of a Python class starts
/// with such a value, which describes the class.
fn head(reader: &mut SnapshotReader) -> Option<String> {
    let mut start = [0; 5];
    fill(reader, &mut start)?;
    let [0xc6, length @ ..] = start else { return None };
    let length = u32::from_be_bytes(length);
    let mut value = vec![0; usize::try_from(length.saturating_add(5)).ok().filter(|_| length <= HEAD)?];
    fill(reader, &mut value)?;
    Some(hex(&value))
}

/// Fills the buffer from the beginning of the state.
fn fill(reader: &mut SnapshotReader, buffer: &mut [u8]) -> Option<()> {
    let mut filled = 0usize;
    while let Some(rest) = buffer.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        let count = reader.read_state_at(filled as u64, rest).ok().filter(|count| *count > 0)?;
        filled = filled.saturating_add(count);
    }
    Some(())
}

// ---- a directory

fn directory(path: &Path) -> Result<Json> {
    let log_dir = find(path)?;
    let node = log_dir.parent().unwrap_or(path);
    let mut findings = look(node, &log_dir)?;
    for _ in 1..TRIES {
        // A running node may have just removed the snapshot that its log referenced.
        let Some(before) = findings.missed.take() else { break };
        findings = look(node, &log_dir)?;
        if findings.missed == Some(before) {
            break;
        }
    }
    if !findings.has_whole_state {
        let incomplete = Incomplete::read(node, &log_dir)?;
        findings.facts.extend(incomplete.map(|incomplete| ("recoverable".into(), recoverable(&incomplete))));
    }
    Ok(found("directory", &findings.problems, findings.facts))
}

fn recoverable(incomplete: &Incomplete) -> Json {
    let Incomplete { identity, known, snapshot, .. } = incomplete;
    let mut facts = facts(known);
    facts.extend(log_facts(identity, Some(snapshot)));
    facts.extend([
        ("index".into(), json!(incomplete.last)),
        ("term".into(), json!(incomplete.last_term)),
        ("commit".into(), json!(incomplete.commit)),
        ("known_index".into(), json!(incomplete.known_index)),
    ]);
    Json::Object(facts)
}

fn log_facts(identity: &Identity, snapshot: Option<&SnapshotMeta>) -> [(String, Json); 4] {
    let snapshot = snapshot.filter(|snapshot| snapshot.has_file);
    [
        ("node_id".into(), json!(identity.node_id)),
        ("snapshot".into(), json!(snapshot.map(|s| json!({"index": s.index, "size": s.state_size()})))),
        ("cluster_id".into(), json!(identity.cluster_id)),
        ("incarnation".into(), json!(identity.incarnation.map(|number| number.to_string()))),
    ]
}

struct Findings {
    facts: Map<String, Json>,
    problems: Vec<String>,
    /// The index of the referenced snapshot, if it is corrupt or missing.
    missed: Option<u64>,
    /// Whether the log is intact, and so is a snapshot that it continues.
    has_whole_state: bool,
}

/// Verifies a whole log. Returns it with its small records, and the term of its last entry.
pub(super) fn read_log(log_dir: &Path) -> Result<(Box<dyn View>, Small, u64)> {
    let mut view = open_view(log_dir)?;
    let small = view.small()?;
    let term = last_term(&mut *view, &small)?;
    // Opening a segment log verifies every frame in full. An LMDB log stores large entries on overflow pages, so they
    // have to be read separately.
    if engine_of(log_dir)? == LogEngine::Lmdb {
        let mut next = small.first;
        while next <= small.last {
            let part = view.entries(next, small.last.saturating_add(1).min(next.saturating_add(PART)))?;
            next = next.saturating_add((part.len() as u64).max(PART));
        }
    }
    Ok((view, small, term))
}

fn look(node: &Path, log_dir: &Path) -> Result<Findings> {
    let mut findings = Findings { facts: Map::new(), problems: Vec::new(), missed: None, has_whole_state: false };
    let (_, small, term) = match read_log(log_dir) {
        Ok(read) => read,
        Err(error) if error.code == ErrorCode::CorruptData => {
            findings.problems.push(without_remedy(error).message);
            return Ok(findings);
        }
        Err(error) => return Err(error),
    };
    let cluster = &small.cluster.cluster;
    findings.facts = facts(cluster);
    let named = small.snapshot.as_ref().filter(|snapshot| snapshot.has_file);
    findings.facts.extend(log_facts(&small.identity, named));
    findings.facts.extend([
        ("index".into(), json!(small.last)),
        ("term".into(), json!(term)),
        ("commit".into(), json!(small.hard_state.commit)),
    ]);
    findings.has_whole_state = true;
    let mut notes = Vec::new();
    if let Some((meta, error)) = named.and_then(|meta| Some((meta, damage(node, meta)?))) {
        let error = error?;
        findings.missed = Some(meta.index);
        findings.problems.push(error.message);
        let spare = spare(node, &small, meta)?;
        findings.has_whole_state = spare.is_some();
        if let Some(spare) = spare {
            notes.push(format!(
                "the node can start from an older snapshot, at index {}, and the log after it",
                spare.index
            ));
        }
    }
    if !small.identity.past.went_back.is_empty() {
        findings.problems.push(small.identity.past.went_back.clone());
    }
    if let Some(index) = outcome_files::diverged_at(log_dir).or(outcome_files::suspect(log_dir)) {
        notes.push(format!("the node's state diverged from that of the others at index {index}"));
    }
    findings.facts.insert("notes".into(), json!(notes));
    Ok(findings)
}

/// Returns the newest older snapshot that is intact and from which the log continues without a gap (S6, snapshot
/// before log).
pub(super) fn spare(node: &Path, small: &Small, named: &SnapshotMeta) -> Result<Option<SnapshotMeta>> {
    let goes_on = |older: &SnapshotMeta| {
        older.index < named.index
            && older.index.saturating_add(1) >= small.first
            && older.cluster.incarnation() == named.cluster.incarnation()
    };
    Ok(stored_snapshots(node)?.into_iter().find(|older| goes_on(older) && damage(node, older).is_none()))
}

/// Lists a node's snapshots, newest first. Their directory may be missing.
pub(super) fn stored_snapshots(node: &Path) -> Result<Vec<SnapshotMeta>> {
    match node.join(SNAPSHOTS_DIR).try_exists() {
        Ok(false) => Ok(Vec::new()),
        _ => SnapshotDir::beside(node).list(),
    }
}

/// Verifies a snapshot file. Returns `None` if it is intact, `Some(Ok(_))` if it is corrupt, and `Some(Err(_))` if
/// it cannot be read.
pub(super) fn damage(node: &Path, meta: &SnapshotMeta) -> Option<Result<Error>> {
    match SnapshotDir::beside(node).verify(meta).map_err(without_remedy) {
        Ok(()) => None,
        Err(error) if error.code == ErrorCode::CorruptData => Some(Ok(error)),
        Err(error) => Some(Err(error)),
    }
}

/// Returns the term of the last entry, or of the snapshot if no entries follow it.
fn last_term(view: &mut dyn View, small: &Small) -> Result<u64> {
    let entries = view.entries(small.last, small.last.saturating_add(1))?;
    let named = small.snapshot.as_ref().map_or(0, |snapshot| snapshot.term);
    Ok(entries.last().map_or(named, |entry| entry.term))
}

// Writes the state in a backup to a file of its own, without the library's header and session table.

const PIECE_BYTES: usize = 1 << 20;

/// Verifies the backup, and creates `into` with the bytes that the state machine wrote. On error, `into` is removed.
pub fn extract_state(backup: &Path, into: &Path) -> Result<()> {
    must_be_backup(backup)?;
    let (_, mut state) = open_backup(backup)?;
    state.verify()?;
    let mut file =
        private::file().write(true).create_new(true).open(into).map_err(|e| Error::io(into, "create the file", &e))?;
    let mut copy = || {
        for_each_piece(&mut state, |piece| file.write_all(piece).map_err(|e| Error::io(into, "write the file", &e)))?;
        file.sync_all().map_err(|e| Error::io(into, "sync the file", &e))
    };
    copy().inspect_err(|_| drop(std::fs::remove_file(into)))
}

/// Reads the whole state, and passes it to `write` in pieces.
pub(super) fn for_each_piece(state: &mut SnapshotReader, mut write: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
    let (mut piece, mut offset) = (vec![0; PIECE_BYTES], 0u64);
    loop {
        let count = state.read_state_at(offset, &mut piece)?;
        let Some(bytes) = piece.get(..count).filter(|bytes| !bytes.is_empty()) else { return Ok(()) };
        write(bytes)?;
        offset = offset.saturating_add(count as u64);
    }
}
