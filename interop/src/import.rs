//! Converts an upstream data directory into a node's directory of this library, atomically.
//!
//! The new directory is built under a temporary name, fully verified, and then renamed. The imported node is the only
//! voter of a cluster that is already bootstrapped, so it becomes the leader as soon as it starts. The cluster's
//! incarnation is generated here (S11, cluster bootstrap). Entries at the end of the log add the other members as
//! learners. The leader therefore takes a snapshot that lists them (S13, members at their index), and promotes them
//! once they have caught up.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use prost::Message as _;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry, EntryType, HardState,
};
use raftify_engine::address;
use raftify_engine::core::{FOUNDING_INDEX, founding_digest, new_log};
use raftify_engine::log::{self, ClusterRecord, Identity, LogOptions, LogWrite, NewLog, OpenedLog, SnapshotMeta};
use raftify_engine::snapshots::SnapshotDir;
use raftify_engine::sys::random::{random_u64, random_uid};
use raftify_engine::wire::MembershipContext;
use raftify_engine::{ClusterState, Error, ErrorCode, Member, NodeId, Result, Uid};
use rustix::process::{Flock, FlockType, fcntl_getlk};
use serde_json::{Value as Json, json};

use crate::plan::{Plan, Stamp, plan};
use crate::upstream::{Directory, UpstreamLog, read};

/// The most bytes of data, and the most entries, in one write.
const WRITE_BYTES: usize = 8 << 20;
const WRITE_ENTRIES: usize = 4096;

/// The node and the cluster that the imported directory will belong to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportOptions {
    /// The node that continues from upstream's data.
    pub node_id: NodeId,
    /// Address that the other nodes will dial, as host:port.
    pub raft_addr: String,
    /// Cluster id, the same as in the configuration with which the node will be started.
    pub cluster_id: String,
    /// Id and address of each future member, with or without this node. The others join with empty
    /// directories.
    pub peers: BTreeMap<NodeId, String>,
}

/// A report of what was imported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportReport {
    /// The new directory, `<log_dir>/node-<id>`.
    pub directory: PathBuf,
    /// Index of the snapshot, and the bytes of its state; `None` without a snapshot.
    pub snapshot: Option<(u64, u64)>,
    /// First and last index of the entries in the new log. There are none if the first is above the
    /// last.
    pub first_index: u64,
    pub last_index: u64,
    pub term: u64,
    /// The number of entries that hold a command. The state machine never saw the others.
    pub commands: u64,
    /// Number that was added to each of upstream's indexes.
    pub shift: u64,
    /// Number of entries above the commit index that upstream had stored. This import has committed
    /// them.
    pub newly_committed: u64,
    /// The upstream index of the first entry that was dropped from the end of the log, and how many were dropped. A
    /// later leader had replaced them.
    pub left_out: Option<(u64, u64)>,
    /// The number of stale entries in the middle of the log, which upstream had applied. They were kept, with the term
    /// of the entry before them.
    pub terms_raised: u64,
    /// Members that will join with empty directories.
    pub joining: Vec<NodeId>,
}

impl ImportReport {
    pub fn to_json(&self) -> Json {
        json!({
            "directory": self.directory.to_string_lossy(),
            "snapshot": self.snapshot.map(|(index, size)| json!({"index": index, "size": size})),
            "first_index": self.first_index,
            "last_index": self.last_index,
            "term": self.term,
            "commands": self.commands,
            "shift": self.shift,
            "newly_committed": self.newly_committed,
            "left_out": self.left_out.map(|(from, count)| json!({"from": from, "count": count})),
            "terms_raised": self.terms_raised,
            "joining": self.joining,
        })
    }
}

/// Creates `<log_dir>/node-<id>` from the upstream directory `old`, which is only read. Its node must be stopped.
/// Blocks until the new directory is written and verified.
///
/// Every imported entry counts as committed. So import the directory of *one* member: the one whose last entry has the
/// highest term, and among those the highest index. Only that member is certain to have every acknowledged write.
///
/// Errors: those of [`read`]; `DirectoryInUse` (the old node is running), `InvalidConfig`, `InvalidArgument` (nothing
/// to import), `CorruptData` (entries are missing), `WrongDirectory` (the destination is not empty), `DiskFull` and
/// `Storage`. After an error, nothing is left of the new directory.
pub fn import(old: &Path, log_dir: &Path, options: &ImportOptions) -> Result<ImportReport> {
    let members = members(options)?;
    Directory::open(old)?;
    refuse_running(old)?;
    let place = log_dir.join(format!("node-{}", options.node_id));
    refuse_taken(&place)?;
    let upstream = read(old)?;
    let ids_used = highest_id(&upstream);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let time_us = u64::try_from(now.as_micros()).unwrap_or(u64::MAX);
    let stamp = Stamp { node: options.node_id, start: random_u64()?, time_us };
    let mut plan = plan(upstream, stamp, old)?;
    let joining: Vec<Member> = members
        .iter()
        .filter(|(id, _)| **id != options.node_id)
        .map(|(id, addr)| Member { id: *id, addr: addr.clone(), directory: Vec::new(), promote: true })
        .collect();
    add_learners(&mut plan, &joining);
    let cluster = cluster(options.node_id, &options.raft_addr, ids_used, time_us)?;
    let report = report(&place, &plan, joining.iter().map(|member| member.id).collect());
    let building = log_dir.join(format!("node-{}.importing", options.node_id));
    std::fs::create_dir_all(log_dir).map_err(|e| Error::io(log_dir, "create the directory", &e))?;
    std::fs::DirBuilder::new().mode(0o700).create(&building).map_err(|e| match e.kind() {
        std::io::ErrorKind::AlreadyExists => Error::storage(
            ErrorCode::DirectoryInUse,
            &building,
            "another import is running, or did not finish; if none is running, delete this directory and try \
             again",
        ),
        _ => Error::io(&building, "create the directory", &e),
    })?;
    let digest = founding_digest(&options.cluster_id, &ClusterState::founding(&members));
    let made = build(&building, options.node_id, (digest, &options.cluster_id), cluster, plan).and_then(|()| {
        std::fs::rename(&building, &place).map_err(|e| Error::io(&place, "move the new directory into place", &e))
    });
    if let Err(error) = made {
        // Remove the incomplete directory, which would block the next attempt.
        let _ = std::fs::remove_dir_all(&building);
        return Err(error);
    }
    sync(log_dir)?;
    Ok(report)
}

/// Returns the future members, with this node among them.
fn members(options: &ImportOptions) -> Result<BTreeMap<NodeId, String>> {
    let (id, addr) = (options.node_id, &options.raft_addr);
    if id == 0 || options.peers.contains_key(&0) {
        return Err(Error::config("node_id", "0 is not a node id; use ids above 0"));
    }
    address::dialable("raft_addr", addr, false)?;
    let mut members = BTreeMap::from([(id, addr.clone())]);
    for (peer, peer_addr) in &options.peers {
        address::dialable("peers", peer_addr, false)?;
        if let Some((other, _)) = members.iter().find(|(other, a)| *other != peer && *a == peer_addr) {
            let why = format!("nodes {other} and {peer} have the same address {peer_addr}; give each its own");
            return Err(Error::config("peers", why));
        }
        if members.insert(*peer, peer_addr.clone()).is_some_and(|own| own != *peer_addr) {
            let why = format!(
                "node {id} is listed at {peer_addr}, but its raft_addr is {addr}; use the same address in both"
            );
            return Err(Error::config("peers", why));
        }
    }
    Ok(members)
}

/// Returns the highest node id that upstream's cluster is known to have used. New members get higher ids (S12, ids are
/// never reused).
fn highest_id(upstream: &UpstreamLog) -> NodeId {
    let snapshot = upstream.snapshot.as_ref().map(|s| &s.conf_state);
    let named = [Some(&upstream.conf_state), snapshot].into_iter().flatten().flat_map(|conf| {
        [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next].into_iter().flatten().copied()
    });
    let changed = upstream.entries.iter().flat_map(crate::format::changes_of).map(|(single, _)| single.node_id);
    named.chain(changed).max().unwrap_or(0)
}

/// Adds one entry for each joining member after upstream's entries. A change of one member needs no
/// joint configuration.
fn add_learners(plan: &mut Plan, joining: &[Member]) {
    let (mut index, term) =
        plan.entries.last().map_or((plan.snapshot_index, plan.snapshot_term), |e| (e.index, e.term));
    for member in joining {
        index = index.saturating_add(1);
        let change = ConfChangeV2 {
            transition: ConfChangeTransition::Auto as i32,
            changes: vec![ConfChangeSingle { change_type: ConfChangeType::AddLearnerNode as i32, node_id: member.id }],
            context: MembershipContext { members: vec![member.clone()] }.encode_to_vec(),
        };
        plan.entries.push(Entry {
            entry_type: EntryType::EntryConfChangeV2 as i32,
            term,
            index,
            data: prost_raft::Message::encode_to_vec(&change),
            ..Entry::default()
        });
    }
}

/// Returns the cluster state before the first entry, with a new incarnation and a new directory id. Members that join
/// later get ids that upstream's cluster never used (S12, ids are never reused).
fn cluster(node_id: NodeId, addr: &str, ids_used: NodeId, time_us: u64) -> Result<(ClusterState, Uid, Uid)> {
    let (incarnation, directory) = (random_uid()?, random_uid()?);
    let mut cluster = ClusterState::founding(&BTreeMap::from([(node_id, addr.to_string())]));
    cluster.put_member(Member { id: node_id, addr: addr.into(), directory: directory.to_bytes(), promote: false });
    cluster.next_id = cluster.next_id.max(ids_used.saturating_add(1));
    cluster.incarnation = incarnation.to_bytes();
    cluster.time_us = time_us;
    Ok((cluster, incarnation, directory))
}

fn report(place: &Path, plan: &Plan, joining: Vec<NodeId>) -> ImportReport {
    ImportReport {
        directory: place.to_path_buf(),
        snapshot: plan.state.as_ref().map(|state| (plan.snapshot_index, state.len() as u64)),
        first_index: plan.snapshot_index.saturating_add(1),
        last_index: plan.entries.last().map_or(plan.snapshot_index, |entry| entry.index),
        term: plan.term,
        commands: plan.commands,
        shift: plan.shift,
        newly_committed: plan.newly_committed,
        left_out: plan.left_out,
        terms_raised: plan.terms_raised,
        joining,
    }
}

/// Writes and checks the whole directory.
fn build(
    directory: &Path,
    node_id: NodeId,
    (digest, cluster_id): (u64, &str),
    (cluster, incarnation, uid): (ClusterState, Uid, Uid),
    plan: Plan,
) -> Result<()> {
    let log_options = LogOptions::of(node_id);
    let OpenedLog { mut writer, reader, .. } = log::open_or_create(directory, &log_options, || {
        let identity = Identity {
            node_id,
            directory: uid,
            digest,
            cluster_id: cluster_id.to_owned(),
            incarnation: Some(incarnation),
            past: Default::default(),
            archive_position: 0,
            erased_index: 0,
            backoff: Default::default(),
            releases: Default::default(),
        };
        // Only term, commit and index are taken from this bootstrap record. The members come from `cluster`.
        let (hard_state, record, snapshot) =
            new_log(&ClusterState::founding(&BTreeMap::from([(node_id, String::new())])));
        let snapshot = snapshot.map(|meta| SnapshotMeta { cluster: cluster.clone(), ..meta });
        Ok(NewLog { identity, cluster: ClusterRecord { cluster: cluster.clone(), ..record }, hard_state, snapshot })
    })?;
    let snapshots = SnapshotDir::open(directory)?;
    let mut meta = SnapshotMeta::without_file(plan.snapshot_index, plan.snapshot_term, cluster.clone());
    if let Some(state) = &plan.state {
        let mut file = snapshots.create(meta.index, meta.term, &cluster)?;
        file.write(state)?;
        meta = file.finish(b"")?;
    }
    let hard_state = |commit| Some(HardState { term: plan.term, vote: 0, commit });
    let mut number = 1;
    let named = meta.has_file || meta.index != FOUNDING_INDEX;
    writer.write(&[LogWrite {
        number,
        snapshot: named.then(|| Arc::new(meta.clone())),
        reset: named,
        hard_state: hard_state(meta.index),
        ..LogWrite::default()
    }])?;
    let mut entries = plan.entries.into_iter().peekable();
    while entries.peek().is_some() {
        let batch = next_batch(&mut entries);
        number += 1;
        writer.write(&[LogWrite {
            number,
            hard_state: batch.last().and_then(|last| hard_state(last.index)),
            entries: Some(Arc::new(batch.into_iter().map(Into::into).collect())),
            ..LogWrite::default()
        }])?;
    }
    drop((writer, reader));
    let checked = log::check(directory)?;
    snapshots.verify(&meta)?;
    if checked.hard_state.commit != checked.last_index {
        let what = format_args!("commit {} was stored, not {}", checked.hard_state.commit, checked.last_index);
        return Err(Error::storage(ErrorCode::Internal, directory, what));
    }
    Ok(())
}

fn next_batch(entries: &mut impl Iterator<Item = Entry>) -> Vec<Entry> {
    let mut batch = Vec::new();
    let mut bytes = 0usize;
    while bytes < WRITE_BYTES && batch.len() < WRITE_ENTRIES {
        let Some(entry) = entries.next() else { break };
        bytes = bytes.saturating_add(entry.data.len());
        batch.push(entry);
    }
    batch
}

/// Rejects the directory of a running node. LMDB holds a lock on its lock file while a process has the database open.
fn refuse_running(old: &Path) -> Result<()> {
    let path = old.join("lock.mdb");
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(Error::io(&path, "open the file", &e)),
    };
    match fcntl_getlk(&file, &Flock::from(FlockType::WriteLock)) {
        Ok(None) => Ok(()),
        Ok(Some(lock)) => {
            let by = lock.pid.map_or(String::new(), |pid| format!(" by process {}", pid.as_raw_nonzero()));
            Err(Error::storage(
                ErrorCode::DirectoryInUse,
                old,
                format_args!("the directory is in use{by}; stop all nodes of the old cluster, then import"),
            ))
        }
        Err(errno) => Err(Error::io(&path, "check the directory's lock", &errno.into())),
    }
}

/// Rejects a destination that exists, unless it is an empty directory, which the new one replaces.
fn refuse_taken(place: &Path) -> Result<()> {
    match std::fs::read_dir(place).map(Iterator::count) {
        Ok(0) => Ok(()),
        Ok(_) => Err(Error::storage(
            ErrorCode::WrongDirectory,
            place,
            "the directory is not empty, and nothing was changed; use another log_dir, or empty this directory",
        )),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(Error::io(place, "list the directory", &e)),
    }
}

fn sync(directory: &Path) -> Result<()> {
    let directory = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
    File::open(directory).and_then(|d| d.sync_all()).map_err(|e| Error::io(directory, "sync the directory", &e))
}
