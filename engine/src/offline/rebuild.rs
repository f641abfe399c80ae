//! Builds the directories of a new cluster from a backup, from an archive, or from a surviving directory of a lost
//! cluster (S23, rebuilt clusters).
//!
//! All directories get the same state, log and members. The cluster is already bootstrapped: its incarnation and
//! each directory's id are derived from a random token, the data and the members. So a node that was not built
//! together with the others is rejected, and no node can lead without a majority.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft::eraftpb::HardState;
use serde_json::{Value as Json, json};

use super::source::Source;
use super::token::Token;
use super::{Cancel, Target};
use crate::address;
use crate::cluster::{ClusterState, NodeId, Uid, too_high};
use crate::core::{Context, EntryKind, FOUNDING_INDEX, FOUNDING_TERM, after_setting, founding_digest};
use crate::entry::Entry;
use crate::error::{Error, ErrorCode, Result};
use crate::log::files::{SNAPSHOTS_DIR, make_directory, sync_directory, sync_parent};
use crate::log::{self, ClusterRecord, DirectoryLock, Identity, LogOptions, LogWrite, NewLog, OpenedLog, SnapshotMeta};
use crate::snapshots::SnapshotDir;

/// The name suffix of the output directory while it is being built.
const UNFINISHED: &str = ".part";
/// The buffer size in bytes for copying the state.
const PIECE: usize = 256 << 10;

/// Describes the cluster to build.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RebuildOptions {
    /// Id and address of every member. All of them are voters.
    pub members: BTreeMap<NodeId, String>,
    /// The member whose directory to build, or `None` to build all of them.
    pub only: Option<NodeId>,
    /// The token returned by an earlier call, to build another directory of the same cluster. Leave it empty for a
    /// new cluster.
    pub token: String,
    /// The index of a command to omit from the new cluster, because it stops every node on every start. Applies
    /// only to a source directory. `None` keeps all commands.
    pub skip: Option<u64>,
}

/// Builds `into/node-<id>` for the members of a new cluster. `from` is a backup or a node's directory; it is only
/// read, and its node must not be running. Blocks until the result is written and verified.
///
/// Returns JSON with `directories`, `token`, `incarnation`, `snapshot_index`, `last_index`, `last_term`,
/// `resume_index` (new entries come after it), `clock_behind` (see `numbering`) and `unconfirmed`. The last is the
/// number of entries that the old log did not know to be committed; they are committed in the new cluster.
/// `incomplete` is null, or `{problem, known_index}` if only a part of the directory could be used (see `incomplete`).
///
/// Fails with `InvalidConfig`, `WrongDirectory` (`from` is not a valid source, or `into` is in use),
/// `DirectoryInUse`, `CorruptData`, `FormatTooNew`, `StateDiverged`, `DiskFull` or `Storage`. On error, the new
/// directories are removed.
pub fn rebuild(from: &Path, into: &Path, options: &RebuildOptions) -> Result<Json> {
    check_members(options)?;
    let token = Token::new(&options.token, (0, 0))?;
    refuse_taken(into)?;
    let mut source = Source::open(from, &token)?;
    options.skip.map_or(Ok(()), |index| source.leave_out(index))?;
    create(source, into, options, &token.text, Cancel::default())
}

/// Like [`rebuild`], but from the backup `base` and the file `log`, which holds the [chunks](crate::log::chunk) that
/// follow it. `newest` is the highest index and term in the archive, which the new cluster's exceed.
///
/// `last_index` and `last_term` in the result are those of the last restored entry. The result also has its `time_us`,
/// and `code`, a list of `[fingerprint, last index]`. Without `into` and members, it only checks the entries.
///
/// Also fails with `ClusterMismatch` if a chunk is from another cluster, and with `Closed` if it is cancelled.
pub fn restore_log(
    base: &Path,
    log: &Path,
    into: &Path,
    options: &RebuildOptions,
    target: Target,
    newest: (u64, u64),
    cancel: Cancel<'_>,
) -> Result<Json> {
    let token = Token::new(&options.token, newest)?;
    if into.as_os_str().is_empty() && options.members.is_empty() {
        return Ok(json!({"last_index": Source::archive(base, log, target, &token, cancel)?.1.index}));
    }
    check_members(options)?;
    refuse_taken(into)?;
    let (source, end) = Source::archive(base, log, target, &token, cancel)?;
    let mut report = create(source, into, options, &token.text, cancel)?;
    let more = json!({"last_index": end.index, "last_term": end.term, "time_us": end.time_us, "code": end.code});
    if let (Some(report), Json::Object(more)) = (report.as_object_mut(), more) {
        report.extend(more);
    }
    Ok(report)
}

fn create(mut source: Source, into: &Path, options: &RebuildOptions, token: &str, cancel: Cancel<'_>) -> Result<Json> {
    if let Some(id) = options.members.keys().find(|id| source.known.is_removed(**id)) {
        let why =
            format!("node {id} was removed from the cluster, and ids cannot be reused; give that member another id");
        return Err(Error::config("peers", why));
    }
    let number = number(token, &source, &options.members);
    let mut cluster = source.snapshot.cluster.rebuilt(&source.known, &options.members, number);
    // A backup's snapshot is already renumbered. A log has to be replayed first.
    cluster.resume_index = if source.has_log() { source.start.index } else { 0 };
    if let Some(lost) = source.lost {
        cluster.note_lost_cluster(lost);
    }
    if !source.cluster_id.is_empty() {
        // The digest detects a node that was started for a different cluster (S11, cluster bootstrap).
        cluster.founding_digest = founding_digest(&source.cluster_id, &ClusterState::founding(&options.members));
    }
    let building = StagingDirectory::begin(into)?;
    let ids: Vec<NodeId> = match options.only {
        Some(id) => vec![id],
        None => options.members.keys().copied().collect(),
    };
    let mut made: Option<(SnapshotDir, SnapshotMeta)> = None;
    for id in &ids {
        let directory = building.path.join(format!("node-{id}"));
        made = Some(build(&directory, *id, &mut source, &cluster, number, made, cancel)?);
    }
    cancel.check()?;
    building.finish(into)?;
    let directories: Vec<String> = ids.iter().map(|id| into.join(format!("node-{id}")).display().to_string()).collect();
    Ok(json!({
        "directories": directories,
        "token": token,
        "incarnation": number.to_string(),
        "snapshot_index": source.snapshot.index,
        "last_index": source.last,
        "last_term": source.last_term,
        "resume_index": source.start.index,
        "clock_behind": source.start.clock_behind,
        "unconfirmed": source.last.saturating_sub(source.commit),
        "incomplete": source.shortfall.map(|one| json!({"problem": one.problem, "known_index": one.known_index})),
    }))
}

fn check_members(options: &RebuildOptions) -> Result<()> {
    let members = &options.members;
    if members.is_empty() || members.contains_key(&0) {
        return Err(Error::config("peers", "list every member with an id above 0, for example 1=127.0.0.1:7001"));
    }
    for (id, addr) in members {
        address::dialable("peers", addr, false)?;
        if let Some(why) = too_high(*id) {
            return Err(Error::config("peers", why));
        }
        if let Some((other, _)) = members.iter().find(|(other, a)| *other != id && *a == addr) {
            let why = format!("nodes {other} and {id} have the same address {addr}; give each its own");
            return Err(Error::config("peers", why));
        }
    }
    match options.only.filter(|id| !members.contains_key(id)) {
        Some(id) => Err(Error::config("id", format!("node {id} is not a member; add it to peers"))),
        None => Ok(()),
    }
}

/// Derives the incarnation of the new cluster. It keeps the lower half of the old one, by which an archive recognises
/// the clusters that descend from its own.
fn number(token: &str, source: &Source, members: &BTreeMap<NodeId, String>) -> Uid {
    let SnapshotMeta { index, term, size, crc, cluster, .. } = &source.snapshot;
    let data = [*index, *term, *size, u64::from(*crc), source.last, source.last_term].map(u64::to_le_bytes);
    let ids: Vec<[u8; 8]> = members.keys().map(|id| id.to_le_bytes()).collect();
    let left_out = source.left_out.map(u64::to_le_bytes);
    let data = data.iter().chain(&ids).chain(&left_out).map(<[u8; 8]>::as_slice);
    let texts = [token.as_bytes(), &cluster.incarnation].into_iter().chain(members.values().map(String::as_bytes));
    let (Uid(new), lower_half) = (Uid::of_parts(data.chain(texts)), u128::from(u64::MAX));
    Uid(source.known.incarnation().map_or(new, |Uid(old)| (new & !lower_half) | (old & lower_half)))
}

/// The staging directory in which the node directories are built. Dropping it before [`finish`](Self::finish)
/// deletes it.
struct StagingDirectory {
    path: PathBuf,
    lock: Option<DirectoryLock>,
}

impl StagingDirectory {
    /// Creates the staging directory, clearing any leftovers from an earlier call.
    fn begin(into: &Path) -> Result<Self> {
        let name = into.file_name().ok_or_else(|| {
            let what = "this is not a valid name for a new directory; choose another";
            Error::storage(ErrorCode::WrongDirectory, into, what)
        })?;
        let mut unfinished = name.to_owned();
        unfinished.push(UNFINISHED);
        let path = into.with_file_name(unfinished);
        make_directory(&path)?;
        let lock = Some(DirectoryLock::acquire(&path)?);
        let building = StagingDirectory { path, lock };
        building.clear().map_err(|e| Error::io(&building.path, "remove the files of an earlier attempt", &e))?;
        Ok(building)
    }

    /// Removes everything but the lock.
    fn clear(&self) -> std::io::Result<()> {
        for item in std::fs::read_dir(&self.path)? {
            let item = item?;
            if item.file_type()?.is_dir() {
                std::fs::remove_dir_all(item.path())?;
            }
        }
        Ok(())
    }

    /// Renames the staging directory to `into`, replacing an empty directory of that name.
    fn finish(mut self, into: &Path) -> Result<()> {
        let unlocked = self.lock.take().map_or(Ok(()), |lock| std::fs::remove_file(lock.path()));
        let placed = unlocked
            .and_then(|()| sync_directory(&self.path).map_err(std::io::Error::other))
            .and_then(|()| std::fs::rename(&self.path, into));
        placed.map_err(|e| {
            let _ = std::fs::remove_dir_all(&self.path);
            Error::io(into, "move the new directories into place", &e)
        })?;
        sync_parent(into)
    }
}

impl Drop for StagingDirectory {
    fn drop(&mut self) {
        if self.lock.is_some() {
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}

/// Fails unless `place` is missing or an empty directory.
fn refuse_taken(place: &Path) -> Result<()> {
    match std::fs::read_dir(place).map(Iterator::count) {
        Ok(0) => Ok(()),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        Err(e) if e.kind() != ErrorKind::NotADirectory => Err(Error::io(place, "list the directory", &e)),
        _ => {
            let what = "the path already exists, and nothing was changed; specify a directory that does not exist yet";
            Err(Error::storage(ErrorCode::WrongDirectory, place, what))
        }
    }
}

/// Writes and verifies the directory of one member. `first` is the snapshot of a previously built directory, whose
/// file is reused.
fn build(
    directory: &Path,
    id: NodeId,
    source: &mut Source,
    cluster: &ClusterState,
    number: Uid,
    first: Option<(SnapshotDir, SnapshotMeta)>,
    cancel: Cancel<'_>,
) -> Result<(SnapshotDir, SnapshotMeta)> {
    let OpenedLog { mut writer, reader, .. } = log::open_or_create(directory, &LogOptions::of(id), || {
        let identity = Identity {
            node_id: id,
            directory: number.of_member(id),
            // The node is treated like a member that joined later. It does not bootstrap a cluster.
            digest: 0,
            cluster_id: source.cluster_id.clone(),
            incarnation: Some(number),
            past: Default::default(),
            archive_position: 0,
            erased_index: 0,
            backoff: Default::default(),
            releases: Default::default(),
        };
        Ok(NewLog {
            identity,
            cluster: ClusterRecord { index: FOUNDING_INDEX, cluster: cluster.clone() },
            hard_state: HardState { term: FOUNDING_TERM, vote: 0, commit: FOUNDING_INDEX },
            snapshot: Some(SnapshotMeta::without_file(FOUNDING_INDEX, FOUNDING_TERM, cluster.clone())),
        })
    })?;
    let snapshots = SnapshotDir::open(directory)?;
    let meta = match first {
        Some((others, meta)) if meta.has_file => {
            link(&others.path(&meta), &snapshots.path(&meta))?;
            sync_directory(&directory.join(SNAPSHOTS_DIR))?;
            meta
        }
        Some((_, meta)) => meta,
        None => copy_state(&snapshots, source, cluster, cancel)?,
    };
    let hard_state = |commit| Some(HardState { term: source.start.term, vote: 0, commit });
    let named = meta.has_file || meta.index != FOUNDING_INDEX;
    // S6 (snapshot before log): the snapshot is durable, so the log may now reference it.
    writer.write(&[LogWrite {
        number: 1,
        snapshot: named.then(|| Arc::new(meta.clone())),
        reset: named,
        hard_state: hard_state(meta.index),
        ..LogWrite::default()
    }])?;
    let (mut next, mut number) = (meta.index.saturating_add(1), 1u64);
    let mut record = ClusterRecord { index: meta.index, cluster: cluster.clone() };
    record.cluster.replaces_state = source.replaces_state();
    loop {
        cancel.check()?;
        let entries = source.entries(next)?;
        let Some(last) = entries.last().map(|entry| entry.index) else { break };
        number = number.saturating_add(1);
        advance(&mut record, &entries);
        writer.write(&[LogWrite {
            number,
            hard_state: Some(HardState { term: source.start.term, vote: 0, commit: last }),
            entries: Some(Arc::new(entries)),
            cluster: Some(Arc::new(record.clone())),
            ..LogWrite::default()
        }])?;
        next = last.saturating_add(1);
    }
    drop((writer, reader));
    let checked = log::check(directory)?;
    snapshots.verify(&meta)?;
    let last = source.new_last();
    if (checked.last_index, checked.hard_state.commit) != (last, last) {
        let what = format_args!("the new log ends at {}, not at {last}; please report this", checked.last_index);
        return Err(Error::storage(ErrorCode::Internal, directory, what));
    }
    Ok((snapshots, meta))
}

/// Moves the cluster record past the entries, because a starting node loads all entries after that record into memory.
fn advance(record: &mut ClusterRecord, entries: &[Entry]) {
    for entry in entries {
        record.index = entry.index;
        if let Some(Context { kind, time_us, .. }) = Context::of(entry) {
            if let Some(changed) = after_setting(&record.cluster, kind, entry) {
                record.cluster = changed;
            }
            record.cluster.sessions |= kind == EntryKind::OpenSession;
            record.cluster.time_us = record.cluster.time_us.max(time_us);
        }
    }
}

/// Writes the snapshot of the new log: the old state and sessions, with the new members.
fn copy_state(
    snapshots: &SnapshotDir,
    source: &mut Source,
    cluster: &ClusterState,
    cancel: Cancel<'_>,
) -> Result<SnapshotMeta> {
    let old = &source.snapshot;
    let Some(state) = &mut source.state else {
        return Ok(SnapshotMeta::without_file(old.index, old.term, cluster.clone()));
    };
    let mut file = snapshots.create(old.index, old.term, cluster)?;
    let mut piece = vec![0; PIECE];
    let mut offset = 0u64;
    loop {
        cancel.check()?;
        let count = state.read_state_at(offset, &mut piece)?;
        if count == 0 {
            break;
        }
        file.write(piece.get(..count).unwrap_or_default())?;
        offset = offset.saturating_add(count as u64);
    }
    let meta = file.finish(&state.sessions()?)?;
    match (meta.size, meta.crc) == (old.size, old.crc) {
        true => Ok(meta),
        false => {
            let what = "the snapshot's checksum does not match; use another backup or directory";
            Err(Error::storage(ErrorCode::CorruptData, state.path(), what))
        }
    }
}

/// Hard-links `file` to `name`, falling back to a copy.
fn link(file: &Path, name: &Path) -> Result<()> {
    let copied = std::fs::hard_link(file, name).or_else(|_| {
        std::fs::copy(file, name)?;
        std::fs::File::open(name)?.sync_all()
    });
    copied.map_err(|e| Error::io(name, "copy the snapshot", &e))
}
