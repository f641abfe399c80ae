use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use serde_json::Value as Json;

use super::*;
use crate::cluster::{ClusterState, Uid};
use crate::log::chunk::tests::{chunk, entry};
use crate::offline::{RebuildOptions, restore_log};
use crate::snapshots::SnapshotDir;
use EntryKind::{Command, Fragment, OpenSession, Repair, RollCall, SetQuota};

/// A backup at index 10 and time 100, and a file of chunks.
struct Archive {
    root: tempfile::TempDir,
    base: PathBuf,
    options: RebuildOptions,
}

fn header(code: &str) -> ChunkHeader {
    ChunkHeader { incarnation: Uid(7).to_bytes(), code: code.into(), ..ChunkHeader::default() }
}

fn commands(indexes: std::ops::RangeInclusive<u64>) -> Vec<u8> {
    chunk(header(""), &indexes.map(|index| entry(index, Command, "x")).collect::<Vec<_>>())
}

fn to_index(index: u64) -> Target {
    Target { index: Some(index), time_us: None }
}

fn to_time(time_us: u64) -> Target {
    Target { index: None, time_us: Some(time_us) }
}

impl Archive {
    fn new(chunks: &[Vec<u8>]) -> Self {
        let (root, members) = (tempfile::tempdir().unwrap(), BTreeMap::from([(1, "a:1".into()), (2, "a:2".into())]));
        let mut cluster = ClusterState::founding(&members);
        (cluster.incarnation, cluster.time_us) = (Uid(7).to_bytes(), 100);
        let snapshots = SnapshotDir::open(root.path()).unwrap();
        let base = snapshots.path(&snapshots.create(10, 1, &cluster).unwrap().finish(b"").unwrap());
        std::fs::write(root.path().join("chunks"), chunks.concat()).unwrap();
        Archive { root, base, options: RebuildOptions { members, ..RebuildOptions::default() } }
    }

    fn end(&self, target: Target) -> Result<End> {
        let (base, _) = crate::snapshots::open_backup(&self.base).unwrap();
        ArchivedLog::open(&self.root.path().join("chunks"), &base)?.find_end(&base, b"", target, Cancel::default())
    }

    fn restore(&self, name: &str, target: Target, newest: (u64, u64), cancel: Cancel<'_>) -> Result<Json> {
        let (log, into) = (self.root.path().join("chunks"), self.root.path().join(name));
        restore_log(&self.base, &log, &into, &self.options, target, newest, cancel)
    }
}

#[test]
fn s34_a_restore_never_ends_inside_a_command() {
    let new_term = Entry { index: 19, term: 2, ..Entry::default() };
    let first = [entry(11, Command, "a"), entry(12, Fragment, "b"), entry(13, RollCall, ""), entry(14, Fragment, "c")];
    let second = [entry(15, Command, "d"), entry(16, Fragment, "e"), entry(17, Fragment, ""), entry(18, Fragment, "f")];
    let third = [new_term, Entry { term: 2, ..entry(20, Fragment, "g") }];
    let archive = Archive::new(&[&first[..], &second, &third].map(|entries| chunk(header(""), entries)));
    for (index, end) in (10..).zip([10, 11, 11, 11, 11, 15, 15, 17, 17, 19, 19]) {
        assert_eq!(archive.end(to_index(index)).unwrap().index, end, "{index}");
    }
    for (time_us, end) in [(100, 10), (109, 10), (110, 11), (149, 11), (150, 15), (175, 17), (999, 19)] {
        assert_eq!(archive.end(to_time(time_us)).unwrap().index, end, "{time_us}");
    }
    assert_eq!(archive.end(Target::default()).unwrap().index, 19);
}

#[test]
fn an_entry_that_overtook_a_prepare_round_does_not_hide_its_commands() {
    let late = |index, kind| Entry { index, ..entry(50, kind, "") };
    let archive =
        Archive::new(&[chunk(header(""), &[late(11, RollCall), entry(12, Command, "a"), late(13, SetQuota)])]);
    assert_eq!(archive.end(to_time(120)).unwrap().index, 12);
}

#[test]
fn what_cannot_be_restored_is_named_and_earlier_points_still_can() {
    let mut damaged = commands(13..=14);
    *damaged.last_mut().unwrap() ^= 1;
    let foreign = ChunkHeader { incarnation: Uid(8).to_bytes(), ..header("") };
    for (second, code, says) in [
        (commands(15..=16), ErrorCode::CorruptData, "entries 13 to 14 are missing"),
        (chunk(header(""), &[entry(12, Command, "y"), entry(13, Command, "x")]), ErrorCode::CorruptData, "differ"),
        (chunk(header(""), &[Entry { term: 0, ..entry(13, Command, "x") }]), ErrorCode::CorruptData, "its term is"),
        (damaged, ErrorCode::CorruptData, "entries 13 to 14"),
        (chunk(header(""), &[entry(13, Repair, "")]), ErrorCode::InvalidConfig, "at index 13"),
        (chunk(foreign, &[entry(13, Command, "a")]), ErrorCode::ClusterMismatch, "another cluster"),
        (Vec::new(), ErrorCode::InvalidConfig, "the last entry, which is 12"),
    ] {
        let archive = Archive::new(&[commands(11..=12), second]);
        let error = archive.end(to_index(14)).unwrap_err();
        assert!(error.code == code && error.message.contains(says), "{error}");
        assert_eq!(archive.end(to_index(12)).unwrap().index, 12);
    }
    for target in [to_index(9), to_time(99)] {
        assert!(Archive::new(&[]).end(target).unwrap_err().message.contains("before the backup"));
    }
}

#[test]
fn s29_the_end_lists_the_code_of_the_restored_entries() {
    let chunks = [(9, "older"), (11, "a"), (12, "a"), (13, "b"), (14, "c")];
    let archive = Archive::new(&chunks.map(|(index, code)| chunk(header(code), &[entry(index, Command, "x")])));
    assert_eq!(archive.end(to_index(13)).unwrap().code, [("a".into(), 12), ("b".into(), 13)]);
}

#[test]
fn s23_overlapping_chunks_give_each_member_one_log_that_replaces_a_durable_state() {
    let more = [
        entry(15, OpenSession, ""),
        entry(16, SetQuota, "\x07\0\0\0\0\0\0\0"),
        entry(17, Command, "a"),
        entry(18, Command, "b"),
    ];
    let archive = Archive::new(&[commands(5..=12), commands(11..=11), commands(12..=14), chunk(header(""), &more)]);
    let report = archive.restore("new", to_index(17), (0, 0), Cancel::default()).unwrap();
    assert_eq!([&report["snapshot_index"], &report["last_index"], &report["time_us"]], [10, 17, 170]);
    for id in [1, 2] {
        let log = crate::log::check(&archive.root.path().join(format!("new/node-{id}"))).unwrap();
        let cluster = &log.cluster.cluster;
        // A node loads only the entries after this record.
        assert_eq!((log.last_index, log.cluster.index, cluster.time_us, cluster.sessions), (18, 18, 170, true));
        assert_eq!(cluster.state_quota, 7);
        assert!(cluster.replaces_state && !cluster.was_recovered_from(Uid(7)));
        assert_eq!(report["resume_index"], cluster.resume_index);
        let incarnation = cluster.incarnation().unwrap();
        assert!(incarnation != Uid(7) && incarnation.0 as u64 == 7, "{incarnation} names its origin");
    }
}

#[test]
fn s23_tokens_exceed_the_newest_in_the_archive_on_every_machine() {
    let newest = (1 << 60, 1 << 50);
    for target in [to_index(10), to_index(12)] {
        let mut archive = Archive::new(&[commands(11..=12)]);
        let first = archive.restore("first", target, newest, Cancel::default()).unwrap();
        assert!(first["resume_index"].as_u64().unwrap() > newest.0 && first["last_index"] == target.index.unwrap());
        assert!(crate::log::check(&archive.root.path().join("first/node-1")).unwrap().hard_state.term > newest.1);
        archive.options.token = first["token"].as_str().unwrap().into();
        let later = archive.restore("later", target, (newest.0 + 5, newest.1 + 1), Cancel::default()).unwrap();
        assert_eq!((&later["resume_index"], &later["incarnation"]), (&first["resume_index"], &first["incarnation"]));
    }
}

#[test]
fn a_cancelled_restore_leaves_nothing() {
    let (archive, flag) = (Archive::new(&[commands(11..=12)]), AtomicBool::new(true));
    // The first target needs no entries, so that restore is cancelled while it writes.
    for target in [to_index(10), to_index(12)] {
        assert_eq!(archive.restore("new", target, (0, 0), Cancel(Some(&flag))).unwrap_err().code, ErrorCode::Closed);
        assert!(!archive.root.path().join("new").exists() && !archive.root.path().join("new.part").exists());
    }
}
