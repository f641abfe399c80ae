//! Checks the options and opens the node's directory. The options are checked before any file is
//! touched.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use super::options::NodeOptions;
use super::predecessor::reject_unimported_data;
use crate::address;
use crate::cluster::{ClusterState, NodeId, too_high};
use crate::core::{SessionNotes, founder_is_fresh, founding_digest, new_log};
use crate::disk::DiskUsage;
use crate::entry::Entry;
use crate::error::{Error, ErrorCode, Result};
use crate::log::files::{LOG_DIR, without_remedy};
use crate::log::outcome_files::{self, Page};
use crate::log::{
    DirectoryLock, Identity, LogOptions, LogReader, LogState, LogWriter, NewLog, SnapshotMeta, open_or_create,
};
use crate::log_state::LogWrite;
use crate::snapshots::{SnapshotDir, replaced, saved_states};
use crate::status::Event;
use crate::sys::paths;
use crate::sys::random::{random_u64, random_uid};
use crate::transport::tls::security::NodeSecurity;
use crate::transport::validate;
use crate::verification::ReplacedState;

/// The opened directory of a node, and the data that was read from it.
pub(super) struct Opened {
    /// Its real path, which neither a new working directory nor a swapped symlink can move.
    pub directory: PathBuf,
    /// The random number that identifies this run of the node. It is already stored in the directory.
    pub start: u64,
    pub log: LogState,
    pub writer: Box<dyn LogWriter>,
    pub reader: Box<dyn LogReader>,
    pub lock: Weak<DirectoryLock>,
    pub snapshots: SnapshotDir,
    /// The ids and addresses of the initial members, if this directory was created for one of them.
    pub initial: BTreeMap<NodeId, String>,
    /// The log's entries above the index of its stored configuration.
    pub entries: Vec<Entry>,
    /// The client session table from the log's current snapshot.
    pub sessions: Vec<u8>,
    /// The index from which a durable state machine continues. It is 0 if its state must be replaced.
    pub machine_applied: Option<u64>,
    /// Notes on the entries of sessions that the state machine has applied.
    pub session_notes: Option<SessionNotes>,
    pub created: bool,
    pub security: NodeSecurity,
    /// The event to report if the current snapshot is damaged and an older one is used instead.
    pub spare_used: Option<Event>,
    /// The current snapshot, if its state was not read because the state machine already has it.
    pub unchecked: Option<SnapshotMeta>,
    /// The index of the command at which this node diverged in an earlier run (S17, divergence).
    pub diverged_at: Option<u64>,
    /// The same index, if the node has restarted since it diverged. It is still needed at startup.
    pub suspect: Option<u64>,
    /// The file with notes on the outcomes of the last commands.
    pub outcomes: Page,
    /// The notes that were in that file.
    pub digest_notes: Vec<u8>,
    /// The catch-up backups that no operator has acknowledged (S33, catch-up backups).
    pub replaced_states: Vec<ReplacedState>,
    /// The paths of all states in `backups/`.
    pub saved_states: Vec<String>,
    pub disk_usage: DiskUsage,
}

/// Returns the cluster that these options bootstrap in an empty directory. It has no members if the node waits to
/// be added to a cluster.
fn founding(options: &NodeOptions) -> Result<ClusterState> {
    let initial = initial_members(options)?;
    let learners = &options.config.initial_learners;
    if initial.is_empty() || learners.is_empty() {
        return Ok(ClusterState::founding(&initial));
    }
    if let Some(unknown) = learners.iter().find(|id| !initial.contains_key(id)) {
        let text = format!("node {unknown} is not an initial member; add it to peers, or leave it out");
        return Err(Error::config("initial_learners", text));
    }
    let founding = ClusterState::founding_with(&initial, learners);
    if founding.voters.is_empty() {
        let text = "all initial members are learners, so no leader can be elected; at least one must be a voter";
        return Err(Error::config("initial_learners", text));
    }
    Ok(founding)
}

/// Returns the initial members, or an empty map if the node waits to be added to a cluster.
fn initial_members(options: &NodeOptions) -> Result<BTreeMap<NodeId, String>> {
    let (id, addr) = (options.node_id, &options.raft_addr);
    let (host, port) = address::dialable("raft_addr", addr, true)?;
    let Some(peers) = &options.peers else {
        return Ok(if id == 1 { BTreeMap::from([(id, addr.clone())]) } else { BTreeMap::new() });
    };
    let mut seen: BTreeMap<&str, NodeId> = BTreeMap::new();
    for (peer, peer_addr) in peers {
        if *peer == 0 {
            return Err(Error::config("peers", "0 is not a node id; use ids above 0"));
        }
        address::dialable("peers", peer_addr, false)?;
        if let Some(other) = seen.insert(peer_addr, *peer) {
            return Err(Error::config(
                "peers",
                format!("nodes {other} and {peer} have the same address {peer_addr}; give each its own"),
            ));
        }
        if *peer != id && peer_addr == addr {
            return Err(Error::config(
                "peers",
                format!(
                    "{addr} is this node's own raft_addr, but peers assigns it to node {peer}, and this is node \
                     {id}; correct one of them"
                ),
            ));
        }
    }
    match peers.get(&id) {
        None => Ok(BTreeMap::new()),
        Some(own) if own != addr => Err(Error::config(
            "peers",
            format!("node {id} is listed at {own}, but its raft_addr is {addr}; use the same address in both"),
        )),
        Some(_) if port == 0 && peers.len() > 1 => Err(Error::config(
            "raft_addr",
            format!(
                "{host}:0 lets the system choose a port, which the other initial members cannot know; specify a port"
            ),
        )),
        Some(_) => Ok(peers.clone()),
    }
}

/// Whether a durable state machine already contains this snapshot, so that startup can skip reading its state. Only
/// the parts that the node itself needs are read and verified: the metadata and the client session table.
///
/// The rest is verified later, and whenever it is read for another node. If it turns out to be damaged, a new
/// snapshot of the state machine replaces it (S6, snapshot before log).
fn is_in_machine(snapshots: &SnapshotDir, named: &SnapshotMeta, machine_applied: Option<u64>) -> Result<bool> {
    if !named.has_file || machine_applied.is_none_or(|applied| applied < named.index) {
        return Ok(false);
    }
    snapshots.settle(named)?;
    Ok(snapshots.open_reader(named).is_ok() && snapshots.sessions(named).is_ok())
}

/// Verifies the snapshot that the log refers to, which is the one to restore (S6, snapshot before log). If its file
/// is damaged or missing, falls back to the newest intact older snapshot from which the log continues without a
/// gap, so that no data is lost. The damaged file is left in place.
fn check_snapshot(snapshots: &SnapshotDir, state: &mut LogState) -> Result<Option<Event>> {
    let Some(named) = state.snapshot.clone() else { return Ok(None) };
    snapshots.settle(&named)?;
    let error = match snapshots.verify(&named) {
        Ok(()) => return Ok(None),
        Err(error) if error.code == ErrorCode::CorruptData => error,
        Err(error) => return Err(error),
    };
    let spare =
        snapshots.list()?.into_iter().find(|older| state.goes_on_from(older) && snapshots.verify(older).is_ok());
    let Some(spare) = spare else {
        let message = format!(
            "{} (the log needs this snapshot, at index {}, and cannot continue from an older one)",
            error.message, named.index
        );
        return Err(Error { message, ..error });
    };
    snapshots.settle(&spare)?;
    // Strip the remedy from the message, because no action is needed.
    let reason = without_remedy(error).message;
    let stands_in = spare.index;
    state.snapshot = Some(spare);
    Ok(Some(Event::SnapshotDamaged { index: named.index, stands_in, reason }))
}

pub(super) fn directory(options: &NodeOptions) -> PathBuf {
    options.config.log_dir.join(format!("node-{}", options.node_id))
}

/// Explains why the node is not in the cluster that its `peers` suggest, if that is so.
pub(super) fn peers_notice(options: &NodeOptions, opened: &Opened) -> Option<(slog::Level, String)> {
    let (id, cluster) = (options.node_id, &opened.log.cluster.cluster);
    if cluster.members().is_empty() {
        // Other nodes without peers are usually about to join.
        let is_mistake = id == 1 && options.peers.as_ref().is_some_and(BTreeMap::is_empty);
        let text = format!(
            "node {id} is not in its own peers, so it is waiting to join a cluster or to be added to one; to \
             bootstrap a new cluster instead, list it in peers and start it with an empty directory"
        );
        return Some((if is_mistake { slog::Level::Warning } else { slog::Level::Info }, text));
    }
    // A cluster of one adds the listed voters itself.
    let is_added = |peer: NodeId| cluster.voters == [id] && !options.config.initial_learners.contains(&peer);
    let is_unknown = |peer: NodeId| cluster.member(peer).is_none() && !cluster.is_removed(peer) && !is_added(peer);
    let (peer, addr) = options.peers.iter().flatten().find(|(peer, _)| **peer != id && is_unknown(**peer))?;
    let members: Vec<String> = cluster.members().iter().map(|member| member.id.to_string()).collect();
    let text = format!(
        "node {peer} is in peers, but not in the cluster that {} holds (members: {}), which does not add it \
         automatically. Unless it has joined since, start it and run: raftify_cli member add {} {peer} {addr}{}. \
         During development, you can delete the directories of all nodes instead",
        opened.directory.display(),
        members.join(", "),
        options.raft_addr,
        if options.config.initial_learners.contains(peer) { " --learner" } else { "" }
    );
    Some((slog::Level::Warning, text))
}

/// Whether `founding` has only some of the `stored` initial members, as after the advice to start without the others.
fn omits_members(founding: &ClusterState, stored: &ClusterState) -> bool {
    let members = founding.members();
    (1..stored.members().len()).contains(&members.len()) && members.iter().all(|it| stored.member(it.id) == Some(it))
}

/// Gives other initial members to a directory that has neither voted nor received an entry.
fn replace_founding(
    state: &mut LogState,
    writer: &mut dyn LogWriter,
    founding: &ClusterState,
    cluster_id: &str,
) -> Result<()> {
    state.identity.digest = founding_digest(cluster_id, founding);
    (_, state.cluster, state.snapshot) = new_log(founding);
    writer.write(&[LogWrite {
        identity: Some(state.identity.clone()),
        cluster: Some(Arc::new(state.cluster.clone())),
        snapshot: state.snapshot.clone().map(Arc::new),
        ..LogWrite::default()
    }])
}

pub(super) fn open(options: &NodeOptions) -> Result<Opened> {
    validate(&options.config)?;
    if options.node_id == 0 {
        return Err(Error::config("node_id", "0 is not a node id; use an id above 0"));
    }
    let founding = founding(options)?;
    if !options.config.listen_addr.is_empty() {
        address::split("listen_addr", &options.config.listen_addr)?;
    }
    let security = NodeSecurity::load(&options.config, &options.raft_addr)?;
    reject_unimported_data(options, &directory(options))?;
    let dir = paths::resolved(&directory(options));
    let start = random_u64()?;
    let log_options = LogOptions {
        start: Some(start),
        accept_older_copy: options.config.accept_older_copy,
        disk_quota: options.config.disk_quota,
        engine: options.config.log_engine,
        machine_applied: options.machine_applied,
        ..LogOptions::of(options.node_id)
    };
    let mut opened = open_or_create(&dir, &log_options, || {
        if let Some(why) = founding.members().iter().find_map(|member| too_high(member.id)) {
            return Err(Error::config("peers", why));
        }
        let directory = random_uid()?;
        let founds = !founding.members().is_empty();
        let digest = if founds { founding_digest(&options.config.cluster_id, &founding) } else { 0 };
        let cluster_id = options.config.cluster_id.clone();
        let identity = Identity {
            node_id: options.node_id,
            directory,
            digest,
            cluster_id,
            incarnation: None,
            past: Default::default(),
            archive_position: 0,
            erased_index: 0,
            backoff: Default::default(),
            releases: Default::default(),
        };
        let (hard_state, cluster, snapshot) = new_log(&founding);
        Ok(NewLog { identity, cluster, hard_state, snapshot })
    })?;
    let mut state = opened.state;
    let (born, given) = (&state.identity.cluster_id, &options.config.cluster_id);
    if !born.is_empty() && born != given {
        return Err(Error::storage(
            ErrorCode::WrongDirectory,
            &dir,
            format_args!(
                "it belongs to cluster_id {born:?}, but the configuration says {given:?}; correct it, or use \
                 another log_dir"
            ),
        ));
    }
    let fresh = state.identity.incarnation.is_none() && founder_is_fresh(&state.hard_state, state.last_index);
    if fresh && options.peers.is_some() && omits_members(&founding, &state.cluster.cluster) {
        replace_founding(&mut state, opened.writer.as_mut(), &founding, &options.config.cluster_id)?;
    }
    // A node that bootstraps a single-member cluster may change its address.
    let born_with = state.cluster.cluster.members();
    let alone = founding.members().len() == 1 && born_with.len() == 1;
    let others = ![0, founding_digest(&options.config.cluster_id, &founding)].contains(&state.identity.digest);
    if fresh && others && options.peers.is_some() && !founding.members().is_empty() && !alone {
        let born_with: Vec<String> = born_with.iter().map(|member| format!("{}={}", member.id, member.addr)).collect();
        return Err(Error::storage(
            ErrorCode::WrongDirectory,
            &dir,
            format_args!(
                "it was created with different initial members ({}) and has not heard from them yet; if their \
                 cluster is running, start the node with them as peers, or with no peers; if it never ran, \
                 delete the directory and restart the node",
                born_with.join(", ")
            ),
        ));
    }
    // An existing directory determines the members, regardless of the current `peers`. Until the cluster is
    // bootstrapped, its members are the initial members.
    let initial = if state.identity.digest == 0 {
        BTreeMap::new()
    } else {
        state.cluster.cluster.members().iter().map(|m| (m.id, m.addr.clone())).collect()
    };
    let log_dir = dir.join(LOG_DIR);
    outcome_files::prepare(&log_dir);
    let snapshots = SnapshotDir::open(&dir)?.with_reserve(options.config.disk_reserve);
    // S23, rebuilt clusters: a leftover state may hold what the restore is meant to undo.
    let cluster = &state.cluster.cluster;
    let (machine_applied, session_notes) = match cluster.replaces_state && cluster.resume_index > state.last_index {
        true => (options.machine_applied.map(|_| 0), None),
        false => (options.machine_applied, opened.session_notes),
    };
    let unchecked = match state.snapshot.clone() {
        Some(named) if is_in_machine(&snapshots, &named, machine_applied)? => Some(named),
        _ => None,
    };
    let spare_used = if unchecked.is_some() { None } else { check_snapshot(&snapshots, &mut state)? };
    let sessions = state.snapshot.as_ref().map_or(Ok(Vec::new()), |snapshot| snapshots.sessions(snapshot))?;
    let mut entries = Vec::new();
    let mut next = state.cluster.index.saturating_add(1);
    while next <= state.last_index {
        let mut more = opened.reader.entries(next, state.last_index.saturating_add(1), 16 << 20)?;
        let Some(last) = more.last().map(|e| e.index) else { break };
        next = last.saturating_add(1);
        entries.append(&mut more);
    }
    let outcomes = Page::outcomes(&log_dir);
    Ok(Opened {
        start,
        log: state,
        writer: opened.writer,
        reader: opened.reader,
        lock: opened.lock,
        snapshots,
        initial,
        entries,
        sessions,
        machine_applied,
        session_notes,
        created: opened.created,
        security,
        spare_used,
        unchecked,
        diverged_at: outcome_files::diverged_at(&log_dir),
        suspect: outcome_files::suspect(&log_dir),
        digest_notes: outcomes.read(),
        outcomes,
        replaced_states: replaced::list(&dir)?,
        saved_states: saved_states::list(&dir)?,
        disk_usage: super::threads::measure(&dir),
        directory: dir,
    })
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::HardState;

    use super::*;
    use crate::cluster::{ClusterState, MAX_ID};
    use crate::log::{ClusterRecord, SnapshotMeta};

    fn cluster(incarnation: u8) -> ClusterState {
        let mut cluster = ClusterState::founding(&BTreeMap::from([(1, "a:1".into())]));
        cluster.incarnation = vec![incarnation; 16];
        cluster
    }

    #[test]
    fn a_founding_map_has_a_voter_and_names_its_learners() {
        // The peers; which of them are learners; the resulting voters and learners, or the error
        // text.
        type Found = std::result::Result<(&'static [u64], &'static [u64]), &'static str>;
        let cases: [(&[u64], &[u64], Found); 8] = [
            (&[1, 2, 3], &[], Ok((&[1, 2, 3], &[]))),
            (&[1, 2, 3], &[3], Ok((&[1, 2], &[3]))),
            (&[1, 2, 3], &[1, 3], Ok((&[2], &[1, 3]))),
            (&[1, 2, 3], &[1, 2, 3], Err("all initial members are learners")),
            (&[1], &[1], Err("all initial members are learners")),
            (&[1, 2], &[2, 7], Err("node 7 is not an initial member")),
            // These peers are only contacts of a node that joins: the cluster tells it whether it
            // becomes a learner.
            (&[2, 3], &[3], Ok((&[], &[]))),
            (&[2, 3], &[1, 7], Ok((&[], &[]))),
        ];
        for (peers, learners, found) in cases {
            let mut options = NodeOptions {
                config: Default::default(),
                node_id: 1,
                raft_addr: "h:1".into(),
                peers: Some(peers.iter().map(|id| (*id, format!("h:{id}"))).collect()),
                machine_applied: None,
            };
            options.config.initial_learners = learners.iter().copied().collect();
            match (founding(&options), found) {
                (Ok(cluster), Ok((voters, learners))) => {
                    assert_eq!((&cluster.voters[..], &cluster.learners[..]), (voters, learners), "{peers:?}");
                    assert!(
                        cluster
                            .members()
                            .iter()
                            .map(|m| m.id)
                            .eq(if voters.is_empty() { &[] } else { peers }.iter().copied())
                    );
                }
                (Err(error), Err(says)) => {
                    assert_eq!(
                        (error.code, error.field.as_deref()),
                        (ErrorCode::InvalidConfig, Some("initial_learners"))
                    );
                    assert!(error.message.contains(says), "{error}");
                }
                (other, _) => panic!("{peers:?} {learners:?}: {other:?}"),
            }
        }
    }

    /// S12 (ids are never reused): a new id is chosen above all earlier ones, so there must be room
    /// above.
    #[test]
    fn s12_no_cluster_is_founded_with_an_id_that_leaves_too_few_above_it() {
        let root = tempfile::tempdir().unwrap();
        let start = |last: NodeId| {
            let peers = BTreeMap::from([(1, "h:1".into()), (last, "h:2".into())]);
            let config = crate::Config { log_dir: root.path().into(), ..Default::default() };
            open(&NodeOptions {
                config,
                node_id: 1,
                raft_addr: "h:1".into(),
                peers: Some(peers),
                machine_applied: None,
            })
            .map(|opened| opened.initial.len())
        };
        for id in [NodeId::MAX, MAX_ID + 1] {
            let error = start(id).unwrap_err();
            assert_eq!((error.code, error.field.as_deref()), (ErrorCode::InvalidConfig, Some("peers")), "{error}");
            assert!(error.message.contains(&id.to_string()), "{error}");
        }
        assert_eq!(start(MAX_ID).unwrap(), 2, "what was refused is in nobody's way");
        assert_eq!(start(MAX_ID).unwrap(), 2);
        assert_eq!(
            start(MAX_ID - 1).unwrap_err().code,
            ErrorCode::WrongDirectory,
            "it would wait for others than it was made for"
        );
    }

    fn written(snapshots: &SnapshotDir, index: u64, term: u64, incarnation: u8) -> SnapshotMeta {
        let mut writer = snapshots.create(index, term, &cluster(incarnation)).unwrap();
        writer.write(format!("the state at {index}").as_bytes()).unwrap();
        writer.finish(b"").unwrap()
    }

    /// A log with the entries `first_index` to 40, which names the snapshot `named`. Entries up to
    /// 19 are of term 1, later ones of term 2.
    fn log(first_index: u64, named: &SnapshotMeta) -> LogState {
        let prev_term = if first_index > 20 { 2 } else { 1 };
        LogState {
            identity: Identity {
                node_id: 1,
                directory: crate::Uid(1),
                digest: 1,
                cluster_id: String::new(),
                incarnation: named.cluster.incarnation(),
                past: Default::default(),
                archive_position: 0,
                erased_index: 0,
                backoff: Default::default(),
                releases: Default::default(),
            },
            hard_state: HardState { term: 2, vote: 0, commit: 40 },
            cluster: ClusterRecord { index: 40, cluster: named.cluster.clone() },
            snapshot: Some(named.clone()),
            first_index,
            prev_term,
            last_index: 40,
            terms: if first_index < 20 { vec![(first_index, 1), (20, 2)] } else { vec![(first_index, 2)] },
            bytes: 0,
        }
    }

    fn damage(path: &std::path::Path) {
        let mut bytes = std::fs::read(path).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(path, bytes).unwrap();
    }

    /// S5 (sync before trusting): a file that was copied there by hand may be in memory only.
    #[test]
    fn s5_a_snapshot_is_believed_once_it_is_on_the_disk() {
        let root = tempfile::tempdir().unwrap();
        let snapshots = SnapshotDir::open(root.path()).unwrap();
        let named = written(&snapshots, 30, 2, 7);
        let mut state = log(11, &named);
        crate::sys::faults::fail_next(crate::sys::faults::Fault::Sync);
        assert_eq!(check_snapshot(&snapshots, &mut state).unwrap_err().path, Some(snapshots.path(&named)));
        assert_eq!(check_snapshot(&snapshots, &mut state).unwrap(), None);
    }

    #[test]
    fn s6_a_start_reads_no_state_that_the_machine_has() {
        let root = tempfile::tempdir().unwrap();
        let snapshots = SnapshotDir::open(root.path()).unwrap();
        let mut writer = snapshots.create(30, 2, &cluster(7)).unwrap();
        writer.write(&vec![5; 1 << 20]).unwrap();
        let named = writer.finish(b"sessions").unwrap();
        let has = |applied| is_in_machine(&snapshots, &named, applied).unwrap();
        assert_eq!([None, Some(29), Some(30), Some(31)].map(has), [false, false, true, true]);
        damage(&snapshots.path(&named));
        assert!(snapshots.verify(&named).is_err() && has(Some(30)), "the damaged state was not read");
        let bytes = std::fs::read(snapshots.path(&named)).unwrap();
        let table = bytes.windows(8).position(|part| part == b"sessions").unwrap();
        for at in [table, 0, bytes.len() - 1] {
            let mut bytes = bytes.clone();
            bytes[at] ^= 1;
            std::fs::write(snapshots.path(&named), bytes).unwrap();
            assert!(!has(Some(30)), "{at}");
        }
        std::fs::remove_file(snapshots.path(&named)).unwrap();
        assert!(!has(Some(30)), "it is missing");
    }

    #[test]
    fn s6_an_older_snapshot_stands_in_for_a_damaged_one_only_where_the_log_goes_on_from_it() {
        // The first index of the log; the older snapshots as (index, term, incarnation, whole); the
        // index of the one that takes the place.
        type Older = (u64, u64, u8, bool);
        let cases: [(u64, &[Older], Option<u64>); 9] = [
            (11, &[(10, 1, 7, true)], Some(10)),
            (5, &[(10, 1, 7, true), (20, 2, 7, true)], Some(20)),
            (5, &[(10, 1, 7, true), (20, 2, 7, false)], Some(10)),
            (21, &[(20, 2, 7, true)], Some(20)),
            (22, &[(20, 2, 7, true)], None),
            (11, &[(10, 2, 7, true)], None),
            (11, &[(10, 1, 8, true)], None),
            (11, &[(10, 1, 7, false)], None),
            (11, &[], None),
        ];
        for (number, (first_index, older, expected)) in cases.into_iter().enumerate() {
            for missing in [false, true] {
                let root = tempfile::tempdir().unwrap();
                let snapshots = SnapshotDir::open(root.path()).unwrap();
                for (index, term, incarnation, whole) in older {
                    let meta = written(&snapshots, *index, *term, *incarnation);
                    if !whole {
                        damage(&snapshots.path(&meta));
                    }
                }
                let named = written(&snapshots, 30, 2, 7);
                // A snapshot that the log does not name is a leftover, however new it is.
                written(&snapshots, 35, 2, 7);
                let mut state = log(first_index, &named);
                assert_eq!(check_snapshot(&snapshots, &mut state).unwrap(), None);
                assert_eq!(state.snapshot.as_ref(), Some(&named));
                let path = snapshots.path(&named);
                if missing {
                    std::fs::remove_file(&path).unwrap();
                } else {
                    damage(&path);
                }
                let checked = check_snapshot(&snapshots, &mut state);
                let used = state.snapshot.map(|meta| meta.index).filter(|index| *index != 30);
                assert_eq!(used, expected, "case {number}");
                match (expected, checked) {
                    (Some(expected), Ok(Some(Event::SnapshotDamaged { index: 30, stands_in, reason }))) => {
                        assert_eq!(stands_in, expected, "case {number}");
                        assert!(reason.contains(path.to_str().unwrap()) && !reason.contains("join again"), "{reason}");
                    }
                    (None, Err(error)) => {
                        assert_eq!((error.code, error.path.as_ref()), (ErrorCode::CorruptData, Some(&path)));
                        assert!(error.message.contains("join again"), "{error}");
                    }
                    (_, other) => panic!("case {number}: {other:?}"),
                }
                assert_eq!(path.exists(), !missing, "nothing is deleted");
            }
        }
    }
}
