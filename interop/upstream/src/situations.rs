//! Writes data directories of upstream's, one for each situation in which upstream can leave them.
//! They are committed in `tests/data/upstream`, for the tests that run without upstream. Each time
//! they are written they are the same to the byte.

use std::path::Path;

use prost::Message as _;
use raftify::StableStorage as _;
use raftify::raft::eraftpb::{
    ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType, HardState, Snapshot,
};

use crate::Result;
use crate::node::{encode, storage, with_node};

type Situation = (&'static str, fn(&Path) -> Result<()>);

const ALL: &[Situation] = &[
    ("changes", changes),
    ("empty", empty),
    ("empty-snapshot", empty_snapshot),
    ("gap", gap),
    ("leftovers", leftovers),
    ("levels", levels),
    ("members", members),
    ("node", node),
    ("node-with-snapshot", node_with_snapshot),
    ("pairs", pairs),
];

/// Writes all situations, each as `dir/NAME/data.mdb`. A file is replaced once the new one is
/// whole.
pub fn write(dir: &Path) -> Result<()> {
    for (name, situation) in ALL {
        let (place, building) = (dir.join(name), dir.join(format!("{name}.new")));
        std::fs::create_dir_all(&place)?;
        std::fs::create_dir(&building)?;
        situation(&building)?;
        std::fs::rename(building.join("data.mdb"), place.join("data.mdb"))?;
        std::fs::remove_dir_all(&building)?;
    }
    Ok(())
}

fn command(n: u64) -> Vec<u8> {
    format!("command {n}").into_bytes()
}

/// Returns an entry as upstream's nodes propose it: the context is a counter.
fn entry(index: u64, term: u64, data: impl Into<Vec<u8>>) -> Entry {
    let context = index.saturating_sub(1).to_le_bytes().to_vec();
    Entry { index, term, data: data.into(), context, ..Entry::default() }
}

fn conf(voters: &[u64]) -> ConfState {
    ConfState { voters: voters.to_vec(), ..ConfState::default() }
}

/// Returns the snapshot that upstream's nodes store at their first start, for the membership.
fn founding() -> Snapshot {
    let mut snapshot = Snapshot::default();
    *snapshot.mut_metadata().mut_conf_state() = conf(&[1, 2, 3]);
    snapshot
}

fn commands(last: u64, term: u64) -> Vec<Entry> {
    (1..=last).map(|n| entry(n, term, command(n))).collect()
}

/// Commands for the state machine of the Python tests.
fn pairs(dir: &Path) -> Result<()> {
    let mut storage = storage(dir)?;
    storage.apply_snapshot(founding())?;
    let commands = (2..=5).map(|n| entry(n, 1, format!(r#"["k{n}", "{n}"]"#)));
    storage.append(&std::iter::once(entry(1, 1, "")).chain(commands).collect::<Vec<_>>())?;
    storage.set_hard_state(&HardState { term: 1, vote: 1, commit: 3 })?;
    storage.set_conf_state(&conf(&[1]))?;
    Ok(())
}

/// A directory that was opened once, and no more.
fn empty(dir: &Path) -> Result<()> {
    storage(dir).map(drop)
}

/// A log with a gap at its beginning: the first entries are gone, and no snapshot has them.
fn gap(dir: &Path) -> Result<()> {
    let mut storage = storage(dir)?;
    storage.append(&commands(3, 1))?;
    storage.compact(2)?;
    Ok(())
}

/// Values within pages, values on pages of their own, and enough of them for a tree of two levels.
/// There is also a snapshot at index 40, and the log is compacted at index 30.
fn levels(dir: &Path) -> Result<()> {
    let mut storage = storage(dir)?;
    storage.apply_snapshot(founding())?;
    let small = (1..=200).map(|n| entry(n, 1 + n / 70, vec![n as u8; (n % 97) as usize]));
    storage.append(&small.collect::<Vec<_>>())?;
    storage.append(&[entry(201, 4, vec![7; 5000]), entry(202, 4, vec![8; 2037])])?;
    storage.set_hard_state(&HardState { term: 5, vote: 3, commit: 199 })?;
    storage.set_conf_state(&conf(&[1, 2, 3]))?;
    storage.create_snapshot(vec![9; 5000], 40, 1)?;
    storage.compact(30)?;
    Ok(())
}

/// More entries than one write of an import holds, by number and by size.
pub fn large(dir: &Path) -> Result<()> {
    let mut storage = storage(dir)?;
    storage.apply_snapshot(founding())?;
    storage.append(&(1..=9000).map(|n| entry(n, 1, vec![n as u8; 9])).collect::<Vec<_>>())?;
    storage.append(&(9001..=9010).map(|n| entry(n, 1, vec![n as u8; 2 << 20])).collect::<Vec<_>>())?;
    storage.set_hard_state(&HardState { term: 3, vote: 2, commit: 9000 })?;
    Ok(())
}

/// A snapshot of a cluster of several members.
fn members(dir: &Path) -> Result<()> {
    let mut storage = storage(dir)?;
    storage.set_conf_state(&conf(&[1, 2, 9]))?;
    storage.append(&commands(9, 1))?;
    storage.create_snapshot(encode(&(1..=5).map(command).collect::<Vec<_>>()), 5, 1)?;
    Ok(())
}

fn empty_snapshot(dir: &Path) -> Result<()> {
    let mut storage = storage(dir)?;
    storage.append(&commands(7, 2))?;
    storage.create_snapshot(Vec::new(), 5, 2)?;
    Ok(())
}

/// Leftovers: a later leader has overwritten index 4 of 1..=6.
fn leftovers(dir: &Path) -> Result<()> {
    let mut storage = storage(dir)?;
    storage.append(&(1..=6).map(|n| entry(n, 1, "old leader")).collect::<Vec<_>>())?;
    storage.append(&[entry(4, 2, "new leader")])?;
    Ok(())
}

/// A log in which two members were added, a voter and a learner.
fn changes(dir: &Path) -> Result<()> {
    let mut storage = storage(dir)?;
    storage.set_conf_state(&conf(&[1, 2]))?;
    storage.set_hard_state(&HardState { term: 2, vote: 1, commit: 1 })?;
    let mut change = ConfChangeV2::default();
    for (node_id, kind) in [(2, ConfChangeType::AddNode), (3, ConfChangeType::AddLearnerNode)] {
        change.changes.push(ConfChangeSingle { node_id, change_type: kind as i32 });
    }
    let addresses: Vec<std::net::SocketAddr> = vec!["127.0.0.1:60062".parse()?, "[::1]:60063".parse()?];
    change.context = raftify::bincode::serialize(&addresses)?;
    let mut added = entry(2, 2, change.encode_to_vec());
    added.entry_type = EntryType::EntryConfChangeV2 as i32;
    storage.append(&[entry(1, 1, b"\x01\xff"), added, entry(3, 2, ""), entry(4, 2, "x")])?;
    Ok(())
}

/// A whole node after forty proposals.
fn node(dir: &Path) -> Result<()> {
    with_node(dir, |node, lines| async move {
        for n in 1..=40 {
            node.propose(command(n)).await?;
        }
        if lines.all() != (1..=40).map(command).collect::<Vec<_>>() {
            return Err("upstream's own state machine has something else".into());
        }
        Ok(())
    })
}

/// A whole node that has taken a snapshot between its proposals.
fn node_with_snapshot(dir: &Path) -> Result<()> {
    with_node(dir, |node, _| async move {
        for n in 1..=20 {
            node.propose(command(n)).await?;
        }
        let storage = node.storage().await?;
        let last = storage.all_entries()?.pop().ok_or("the log is empty")?;
        node.make_snapshot(last.index, last.term).await?;
        for n in 21..=30 {
            node.propose(command(n)).await?;
        }
        Ok(())
    })
}
