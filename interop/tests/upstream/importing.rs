//! Tests of `import`, and of nodes of this library that go on from what upstream left.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command as Process, Stdio};

use raftify_engine::log::check;
use raftify_engine::{ErrorCode, Result};
use raftify_interop::{ImportOptions, ImportReport, import, read};
use rustix::fs::{FlockOperation, fcntl_lock};

use crate::directories::{commands, directory, files};
use crate::ours::{Ours, free_addr, until};

pub fn options(addr: &str, peers: &[(u64, &str)]) -> ImportOptions {
    ImportOptions {
        node_id: 1,
        raft_addr: addr.into(),
        cluster_id: "default".into(),
        peers: peers.iter().map(|(id, addr)| (*id, addr.to_string())).collect(),
    }
}

pub fn import_at(old: &Path, new: &Path) -> Result<ImportReport> {
    import(old, new, &options("127.0.0.1:60061", &[]))
}

#[test]
fn a_whole_node_of_upstreams_goes_on_as_one_of_ours() {
    let (old, new) = (directory("node"), tempfile::tempdir().unwrap());
    let commands = commands(1..=40);
    let upstream = read(old.path()).unwrap();
    assert!(upstream.hard_state.commit < upstream.last_index, "upstream's stored commit lags");

    let before = files(old.path());
    let addr = free_addr();
    let report = import(old.path(), new.path(), &options(&addr, &[])).unwrap();
    assert_eq!(report.newly_committed, upstream.last_index - upstream.hard_state.commit);
    assert_eq!((report.commands, report.snapshot), (40, None));
    assert_eq!(report.to_json()["newly_committed"], report.newly_committed);
    assert_eq!(files(old.path()), before, "upstream's directory stays as it was");

    let node = Ours::start(new.path(), 1, &addr, &[(1, &addr)]);
    node.propose(b"first of ours");
    assert_eq!(node.lines(), [commands, vec![b"first of ours".to_vec()]].concat());
    let times = node.times();
    assert!(times[0] > 0 && times.is_sorted(), "entries bear the time of their import");
    node.close();
    let log = check(&new.path().join("node-1")).unwrap();
    assert_eq!(log.snapshot.unwrap().index, 1);
}

#[test]
fn a_snapshot_is_restored_before_the_entries_behind_it() {
    let (old, new) = (directory("node-with-snapshot"), tempfile::tempdir().unwrap());
    let upstream = read(old.path()).unwrap().snapshot.unwrap();
    assert!(!upstream.data.is_empty());
    let addr = free_addr();
    let report = import(old.path(), new.path(), &options(&addr, &[])).unwrap();
    assert_eq!(report.snapshot, Some((upstream.index, upstream.data.len() as u64)));
    assert_eq!((report.first_index, report.commands, report.shift), (upstream.index + 1, 10, 0));
    let node = Ours::start(new.path(), 1, &addr, &[(1, &addr)]);
    until("all is applied", || node.lines().len() >= 30);
    assert_eq!(node.lines(), commands(1..=30));
    node.close();
    // The node starts once more, from the new directory alone.
    let node = Ours::start(new.path(), 1, &addr, &[(1, &addr)]);
    node.propose(b"after a restart");
    assert_eq!(node.lines().len(), 31);
    node.close();
}

#[test]
fn the_other_members_join_empty_and_become_voters() {
    let (old, new) = (directory("members"), tempfile::tempdir().unwrap());
    let (one, two) = (free_addr(), free_addr());
    let peers = [(1, one.as_str()), (2, two.as_str())];
    let report = import(old.path(), new.path(), &options(&one, &peers)).unwrap();
    assert_eq!(report.joining, [2]);
    let state = check(&new.path().join("node-1")).unwrap();
    assert_eq!(state.cluster.cluster.voters, [1]);
    assert_eq!(state.cluster.cluster.next_id, 10, "no id of the old cluster is given to another node");

    let first = Ours::start(new.path(), 1, &one, &peers);
    until("node 1 waits for node 2", || first.node.status().learners == [2]);
    let status = first.node.status();
    assert_eq!((status.voters, status.awaited_voters), (vec![1], vec![2]));
    let second = Ours::start(new.path(), 2, &two, &[(1, &one)]);
    until("node 2 is a voter", || first.node.status().voters == [1, 2]);
    first.propose(b"together");
    until("node 2 has applied it", || second.lines().last().is_some_and(|line| line == b"together"));
    assert_eq!(second.lines(), first.lines());
    assert_eq!(first.lines().len(), 10);
    second.close();
    first.close();
}

#[test]
fn an_empty_snapshot_leaves_the_state_machine_as_it_is() {
    let (old, new) = (directory("empty-snapshot"), tempfile::tempdir().unwrap());
    let (one, two) = (free_addr(), free_addr());
    let report = import(old.path(), new.path(), &options(&one, &[(2, &two)])).unwrap();
    assert_eq!((report.snapshot, report.first_index, report.commands), (None, 6, 2));
    let first = Ours::start(new.path(), 1, &one, &[(1, &one)]);
    first.propose(b"more");
    assert_eq!(first.lines(), [commands(6..=7), vec![b"more".to_vec()]].concat());
    let second = Ours::start(new.path(), 2, &two, &[(1, &one)]);
    until("node 2 has the same", || second.lines() == first.lines());
    second.close();
    first.close();
}

#[test]
fn leftovers_that_upstream_never_removes_are_left_out() {
    let (old, new) = (directory("leftovers"), tempfile::tempdir().unwrap());
    assert_eq!(read(old.path()).unwrap().entries.len(), 6, "upstream keeps the conflicting suffix");
    let report = import_at(old.path(), new.path()).unwrap();
    assert_eq!((report.left_out, report.last_index, report.shift, report.term), (Some((5, 2)), 5, 1, 2));
    let log = check(&new.path().join("node-1")).unwrap();
    assert_eq!((log.last_index, log.hard_state.commit, log.terms), (5, 5, vec![(2, 1), (5, 2)]));
}

#[test]
fn empty_and_membership_entries_keep_their_place_and_lose_their_meaning() {
    let (old, new) = (directory("changes"), tempfile::tempdir().unwrap());
    let addr = free_addr();
    let report = import(old.path(), new.path(), &options(&addr, &[])).unwrap();
    assert_eq!((report.commands, report.first_index, report.last_index), (2, 2, 5));
    let node = Ours::start(new.path(), 1, &addr, &[(1, &addr)]);
    node.propose(b"y");
    assert_eq!(node.lines(), [b"\x01\xff".to_vec(), b"x".to_vec(), b"y".to_vec()]);
    assert_eq!(node.node.status().voters, [1]);
    node.close();
}

#[test]
fn nothing_is_left_of_an_import_that_cannot_be() {
    let (old, empty) = (directory("gap"), directory("empty"));
    let new = tempfile::tempdir().unwrap();
    for (dir, code, text) in [
        (old.path(), ErrorCode::CorruptData, "entry 1 is missing"),
        (empty.path(), ErrorCode::InvalidArgument, "nothing to import"),
        (new.path(), ErrorCode::WrongDirectory, "data.mdb"),
    ] {
        let error = import_at(dir, new.path()).unwrap_err();
        assert_eq!(error.code, code, "{error}");
        assert!(error.message.contains(text), "{error}");
    }
    assert_eq!(std::fs::read_dir(new.path()).unwrap().count(), 0);
}

#[test]
fn a_place_that_is_taken_stays_as_it_is() {
    let (old, new) = (directory("pairs"), tempfile::tempdir().unwrap());
    let node = new.path().join("node-1");
    std::fs::create_dir(&node).unwrap();
    import_at(old.path(), new.path()).unwrap();
    let before = files(new.path());
    let error = import_at(old.path(), new.path()).unwrap_err();
    assert_eq!(error.code, ErrorCode::WrongDirectory);
    assert_eq!(files(new.path()), before);
    let busy = tempfile::tempdir().unwrap();
    std::fs::create_dir(busy.path().join("node-1.importing")).unwrap();
    let error = import_at(old.path(), busy.path()).unwrap_err();
    assert_eq!(error.code, ErrorCode::DirectoryInUse);
    assert!(busy.path().join("node-1.importing").exists());
}

#[test]
fn wrong_members_are_refused_by_field() {
    let (old, new) = (directory("pairs"), tempfile::tempdir().unwrap());
    let good = options("a:1", &[(2, "b:2")]);
    let table = [
        (ImportOptions { node_id: 0, ..good.clone() }, "node_id"),
        (ImportOptions { raft_addr: "nonsense".into(), ..good.clone() }, "raft_addr"),
        (ImportOptions { raft_addr: "0.0.0.0:1".into(), ..good.clone() }, "raft_addr"),
        (ImportOptions { peers: BTreeMap::from([(2, "b".into())]), ..good.clone() }, "peers"),
        (ImportOptions { peers: BTreeMap::from([(2, "a:1".into())]), ..good.clone() }, "peers"),
        (ImportOptions { peers: BTreeMap::from([(1, "c:1".into())]), ..good }, "peers"),
    ];
    for (options, field) in table {
        let error = import(old.path(), new.path(), &options).unwrap_err();
        assert_eq!((error.code, error.field.as_deref()), (ErrorCode::InvalidConfig, Some(field)), "{options:?}");
    }
}

const HELD: &str = "RAFTIFY_INTEROP_HELD_DIRECTORY";

/// This is no test by itself. The test below runs it in a process of its own, which then holds
/// LMDB's lock as a node of upstream's does.
#[test]
fn holds_a_directory_until_its_input_ends() {
    let Some(dir) = std::env::var_os(HELD) else { return };
    let lock = File::open(Path::new(&dir).join("lock.mdb")).unwrap();
    fcntl_lock(&lock, FlockOperation::NonBlockingLockShared).unwrap();
    println!("held");
    std::io::copy(&mut std::io::stdin(), &mut std::io::sink()).unwrap();
}

#[test]
fn the_directory_of_a_running_node_is_not_imported() {
    let (old, new) = (directory("pairs"), tempfile::tempdir().unwrap());
    let mut holder = Process::new(std::env::current_exe().unwrap())
        .args(["--exact", "importing::holds_a_directory_until_its_input_ends", "--nocapture"])
        .env(HELD, old.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = BufReader::new(holder.stdout.take().unwrap());
    let mut line = String::new();
    while !line.contains("held") {
        line.clear();
        assert!(said.read_line(&mut line).unwrap() > 0, "the holder has ended");
    }
    let error = import_at(old.path(), new.path()).unwrap_err();
    assert_eq!(error.code, ErrorCode::DirectoryInUse);
    assert!(error.message.contains(&holder.id().to_string()), "{error}");
    drop(holder.stdin.take());
    // The holder must be able to write the rest of its report.
    std::io::copy(&mut said, &mut std::io::sink()).unwrap();
    assert!(holder.wait().unwrap().success());
    import_at(old.path(), new.path()).unwrap();
}
