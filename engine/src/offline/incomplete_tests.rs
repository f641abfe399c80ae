//! Copies a node's directory while its log is written, and compares what can be recovered with a model.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft::eraftpb::HardState;
use tempfile::TempDir;

use super::check;
use super::source::Source;
use super::token::Token;
use crate::Rng;
use crate::checksum::crc32c_append;
use crate::cluster::{ClusterState, Uid};
use crate::config::LogEngine;
use crate::core::{Context, EntryKind, Origin};
use crate::entry::Entry;
use crate::error::{ErrorCode, Result};
use crate::log::{ClusterRecord, Identity, LogOptions, LogWrite, NewLog, OpenedLog, SnapshotMeta, open_or_create};
use crate::snapshots::SnapshotDir;

const ENGINES: [LogEngine; 2] = [LogEngine::Segment, LogEngine::Lmdb];

/// The state is a checksum of all commands. Each command begins with the state that it was proposed for, so that a
/// replay notices any gap, and any entry of another history.
fn apply(state: u32, command: &[u8]) -> u32 {
    assert_eq!(command[..4], state.to_le_bytes(), "the command does not follow this state");
    crc32c_append(state, command)
}

/// The files of a node, and a model of its log.
struct Node {
    root: TempDir,
    engine: LogEngine,
    log: Option<OpenedLog>,
    snapshots: SnapshotDir,
    /// The term and the state at each index.
    history: Vec<(u64, u32)>,
    term: u64,
    commit: u64,
    first: u64,
    snapshot_index: u64,
}

fn cluster() -> ClusterState {
    let mut cluster = ClusterState::founding(&BTreeMap::from([(1, "a:1".into())]));
    cluster.incarnation = Uid(7).to_bytes();
    cluster
}

fn open_log(directory: &Path, engine: LogEngine) -> OpenedLog {
    let identity = Identity {
        node_id: 1,
        directory: Uid(9),
        digest: 1,
        cluster_id: String::new(),
        incarnation: Some(Uid(7)),
        past: Default::default(),
        archive_position: 0,
        erased_index: 0,
        backoff: Default::default(),
        releases: Default::default(),
    };
    let new = NewLog {
        identity,
        cluster: ClusterRecord { index: 1, cluster: cluster() },
        hard_state: HardState { term: 1, vote: 0, commit: 1 },
        snapshot: Some(SnapshotMeta::without_file(1, 1, cluster())),
    };
    open_or_create(directory, &LogOptions { engine, segment_size: 64 << 10, ..LogOptions::of(1) }, || Ok(new)).unwrap()
}

impl Node {
    fn new(engine: LogEngine) -> Self {
        let root = tempfile::tempdir().unwrap();
        let log = Some(open_log(root.path(), engine));
        let snapshots = SnapshotDir::open(root.path()).unwrap();
        let history = vec![(0, 0), (1, 0)];
        let mut node = Node { root, engine, log, snapshots, history, term: 2, commit: 1, first: 2, snapshot_index: 1 };
        node.append(1, 10);
        node.append(1, 10);
        node
    }

    fn last(&self) -> u64 {
        self.history.len() as u64 - 1
    }

    fn write(&mut self, write: LogWrite) {
        let hard_state = Some(HardState { term: self.term, vote: 0, commit: self.commit });
        self.log.as_mut().unwrap().writer.write(&[LogWrite { hard_state, ..write }]).unwrap();
    }

    fn next_entry(&mut self, size: u64) -> Entry {
        let (index, state) = (self.last() + 1, self.history.last().unwrap().1);
        let mut data = [state.to_le_bytes().as_slice(), &self.term.to_le_bytes()].concat();
        data.resize(data.len() + size as usize, index as u8);
        self.history.push((self.term, apply(state, &data)));
        // The bootstrap entry is not recovered, so it must not change the state.
        let kind = if index == 2 { EntryKind::Founding } else { EntryKind::Command };
        if kind == EntryKind::Founding {
            self.history[2].1 = state;
        }
        let context = Context { kind, time_us: index, origin: Origin { node: 1, start: 1, sequence: index } };
        Entry { index, term: self.term, context: context.encode(), data: data.into(), ..Entry::default() }
    }

    /// Commits the log, and appends to it.
    fn append(&mut self, count: u64, size: u64) {
        self.commit = self.last();
        let entries = (0..count).map(|_| self.next_entry(size)).collect();
        self.write(LogWrite { entries: Some(Arc::new(entries)), ..LogWrite::default() });
    }

    /// A new leader replaces the uncommitted entries.
    fn elect(&mut self) {
        self.term += 1;
        self.history.truncate(self.commit as usize + 1);
        self.append(1, 10);
    }

    fn write_snapshot(&mut self) -> Arc<SnapshotMeta> {
        let (term, state) = self.history[self.commit as usize];
        let mut file = self.snapshots.create(self.commit, term, &cluster()).unwrap();
        file.write(&state.to_le_bytes()).unwrap();
        self.snapshot_index = self.commit;
        Arc::new(file.finish(b"").unwrap())
    }

    fn snapshot(&mut self, trailing: u64) {
        if self.commit == self.snapshot_index {
            return;
        }
        let meta = self.write_snapshot();
        self.first = self.first.max(meta.index.saturating_sub(trailing) + 1);
        self.write(LogWrite { snapshot: Some(meta.clone()), compact_to: Some(self.first - 1), ..LogWrite::default() });
        drop(self.snapshots.prune(&meta, self.first).unwrap());
    }

    /// A snapshot from the leader replaces the log.
    fn install(&mut self) {
        (0..5).for_each(|_| drop(self.next_entry(10)));
        self.commit = self.last();
        let meta = self.write_snapshot();
        self.first = meta.index + 1;
        self.write(LogWrite { snapshot: Some(meta.clone()), reset: true, ..LogWrite::default() });
        drop(self.snapshots.prune(&meta, self.first).unwrap());
    }

    fn restart(&mut self) {
        self.log = None;
        self.log = Some(open_log(self.root.path(), self.engine));
    }

    fn step(&mut self, rng: &mut Rng, compacts: bool) {
        match rng.range(0, 40) {
            0..=1 => self.elect(),
            2..=4 if compacts => self.snapshot([0, 5, 50][rng.range(0, 3) as usize]),
            2..=4 => self.snapshot(u64::MAX),
            5 if compacts => self.install(),
            6 if compacts => self.restart(),
            _ => self.append(rng.range(1, 5), [20, 600, 9000][rng.range(0, 3) as usize]),
        }
    }

    /// Copies the directory as tar does: it lists each directory, and then reads the files one by one. `between` runs
    /// before each of these steps, and before each `block` of a file.
    fn copy(&mut self, rng: &mut Rng, block: u64, between: &mut dyn FnMut(&mut Node, &mut Rng)) -> TempDir {
        let (copy, root) = (tempfile::tempdir().unwrap(), self.root.path().to_owned());
        let mut pending = vec![PathBuf::new()];
        while let Some(name) = pending.pop() {
            between(self, rng);
            if let Ok(listing) = std::fs::read_dir(root.join(&name)) {
                std::fs::create_dir_all(copy.path().join(&name)).unwrap();
                let mut names: Vec<_> = listing.map(|item| name.join(item.unwrap().file_name())).collect();
                names.retain(|name| !name.ends_with("lock"));
                names.sort();
                while !names.is_empty() {
                    pending.push(names.swap_remove(rng.range(0, names.len() as u64) as usize));
                }
            } else if let Ok(from) = File::open(root.join(&name)) {
                let mut to = File::create(copy.path().join(&name)).unwrap();
                let mut left = from.metadata().unwrap().len();
                while left > 0 {
                    let mut bytes = Vec::new();
                    (&from).take(left.min(block)).read_to_end(&mut bytes).unwrap();
                    to.write_all(&bytes).unwrap();
                    left = left.saturating_sub(block);
                    between(self, rng);
                }
            }
        }
        copy
    }

    fn quiet_copy(&mut self) -> TempDir {
        self.copy(&mut Rng::new(0), u64::MAX, &mut |_, _| {})
    }
}

/// Replays what a recovery would use. Returns its last index, and whether it is reported as incomplete.
fn recover(node: &Node, copy: &Path) -> Result<(u64, bool)> {
    let mut source = Source::open(copy, &Token::new("", (0, 0))?)?;
    let mut state = [0; 4];
    if let Some(reader) = &mut source.state {
        assert_eq!(reader.read_state_at(0, &mut state).unwrap(), 4);
    }
    let (mut index, mut state) = (source.snapshot.index, u32::from_le_bytes(state));
    assert_eq!(state, node.history[index as usize].1);
    while index < source.last {
        for entry in source.entries(index + 1).unwrap() {
            index += 1;
            assert_eq!(entry.index, index);
            state = if entry.data.is_empty() { state } else { apply(state, &entry.data) };
            assert!(index > source.commit || state == node.history[index as usize].1, "{index} was not committed");
        }
    }
    Ok((source.last, source.shortfall.is_some()))
}

fn copy_and_recover(engine: LogEngine, seed: u64) -> &'static str {
    let (mut node, mut rng) = (Node::new(engine), Rng::new(seed));
    let compacts_before = rng.chance(0.7);
    for _ in 0..rng.range(0, 60) {
        node.step(&mut rng, compacts_before);
    }
    let (compacts, is_atomic) = (rng.chance(0.5), rng.chance(0.5));
    let (block, rate) = if is_atomic { (u64::MAX, 0.8) } else { (10_240, rng.range(1, 6) as f64 / 10.0) };
    let (committed, snapshot_index) = (node.commit, node.snapshot_index);
    let copy = node.copy(&mut rng, block, &mut |node, rng| {
        while rng.chance(rate) {
            node.step(rng, compacts);
        }
    });

    // Otherwise the node may have deleted a file, or moved a page, before the copy reached it.
    let keeps_files = !compacts && (node.snapshot_index == snapshot_index || node.first == 2);
    let has_everything = keeps_files && (is_atomic || engine == LogEngine::Segment);
    let found = check(copy.path()).unwrap();
    match recover(&node, copy.path()) {
        Ok((last, is_incomplete)) => {
            assert!(last >= committed || (is_incomplete && !has_everything), "{last} of {committed}");
            let announced = if is_incomplete { &found["recoverable"] } else { &found };
            assert_eq!(announced["index"], last);
            match (is_incomplete, last >= committed) {
                (false, _) => "whole",
                (true, true) => "incomplete",
                (true, false) => "older than the copy",
            }
        }
        Err(error) => {
            assert!(error.code == ErrorCode::CorruptData && !has_everything, "{error}");
            assert!(found["whole"] == false && found["recoverable"].is_null(), "{found}");
            "rejected"
        }
    }
}

#[test]
fn s23_a_copy_of_a_running_node_is_recovered_to_a_state_that_the_node_has_had() {
    let seeds = std::env::var("TEST_SEEDS").map_or(12, |count| count.parse().unwrap());
    for engine in ENGINES {
        let mut outcomes = BTreeMap::<_, u64>::new();
        for seed in 0..seeds {
            println!("{engine:?}, seed {seed}");
            *outcomes.entry(copy_and_recover(engine, seed)).or_default() += 1;
        }
        println!("{engine:?}: {outcomes:?}");
        assert!(outcomes.contains_key("incomplete"), "{outcomes:?}");
    }
}

#[test]
fn a_copy_whose_durable_file_is_newer_than_its_log_keeps_the_whole_log() {
    for engine in ENGINES {
        let mut node = Node::new(engine);
        node.append(20, 100);
        let (copy, last) = (node.quiet_copy(), node.last());
        assert_eq!(recover(&node, copy.path()).unwrap(), (last, false));

        node.append(3, 100);
        std::fs::copy(node.root.path().join("log/durable"), copy.path().join("log/durable")).unwrap();
        assert_eq!(recover(&node, copy.path()).unwrap(), (last, true));
    }
}

/// Flips a bit in every copy of the entry that has this byte in its payload.
fn damage_entry(copy: &Path, byte: u8) {
    for file in std::fs::read_dir(copy.join("log")).unwrap() {
        let path = file.unwrap().path();
        let Ok(mut bytes) = std::fs::read(&path) else { continue };
        while let Some(at) = bytes.windows(100).position(|window| window == [byte; 100]) {
            bytes[at + 50] ^= 1;
        }
        std::fs::write(path, bytes).unwrap();
    }
}

#[test]
fn damage_that_copying_does_not_explain_is_rejected() {
    for engine in ENGINES {
        for (is_stopped, damaged) in [(false, 10), (true, 10), (true, 23)] {
            let mut node = Node::new(engine);
            (0..20).for_each(|_| node.append(1, 100));
            assert_eq!(node.last(), 23);
            if is_stopped {
                node.log = None;
            }
            let copy = node.quiet_copy();
            damage_entry(copy.path(), damaged);
            let error = recover(&node, copy.path()).unwrap_err();
            assert_eq!(error.code, ErrorCode::CorruptData, "{engine:?} {is_stopped} {damaged}");
        }
    }
}

#[test]
fn a_stopped_node_without_its_snapshot_is_not_recovered_to_an_earlier_state() {
    let mut node = Node::new(LogEngine::Segment);
    (0..10).for_each(|_| node.append(1, 100));
    node.install();
    node.append(1, 100);
    let running = node.quiet_copy();
    node.log = None;
    let stopped = node.quiet_copy();
    for copy in [&running, &stopped] {
        std::fs::remove_dir_all(copy.path().join("snapshots")).unwrap();
    }
    assert_eq!(recover(&node, running.path()).unwrap(), (13, true));
    assert_eq!(recover(&node, stopped.path()).unwrap_err().code, ErrorCode::CorruptData);
}
