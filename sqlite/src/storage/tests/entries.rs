//! The entry format, and entries that must not be applied.

use std::sync::LazyLock;

use proptest::collection::vec;
use proptest::prelude::*;

use super::super::entry::{Commit, Header, push_page};
use super::super::page::{LOCK_PAGE, ZEROS};
use super::*;

/// The entries of two commands on an empty database. The first is compressed.
static VALID: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    let rows = "CREATE TABLE t (a); INSERT INTO t VALUES (printf('%.2000c', 'x'))";
    [node.run(rows), node.run("INSERT INTO t VALUES (1)")].concat()
});

fn edited(mut entry: Vec<u8>, edits: &[(usize, u8)], cut: Option<usize>) -> Vec<u8> {
    let length = entry.len();
    edits.iter().for_each(|&(offset, byte)| entry[offset % length] = byte);
    entry.truncate(cut.map_or(length, |cut| cut % length));
    entry
}

proptest! {
    #![proptest_config(seeded(2000))]

    #[test]
    fn any_bytes_decode_to_pages_or_an_error(flags in 0..8u8, bytes in vec(prop_oneof![0..17u8, any::<u8>()], 0..200)) {
        fuzzing::page_entries(&bytes);
        fuzzing::page_entries(&[&b"\xc1P"[..], &[flags], &bytes].concat());
    }

    #[test]
    fn an_edited_entry_decodes_to_pages_or_an_error(which in 0..2usize, edits in vec(any::<(usize, u8)>(), 0..4), cut: Option<usize>) {
        fuzzing::page_entries(&edited(VALID[which].clone(), &edits, cut));
    }
}

proptest! {
    #![proptest_config(seeded(40))]

    #[test]
    fn an_edited_entry_never_commits_other_pages(which in 0..2usize, edit: (usize, u8)) {
        let (_directory, path) = new_path();
        let node = Node::open(&path);
        let mut entries = VALID.clone();
        entries[which] = edited(entries[which].clone(), &[edit], None);
        match node.apply(&entries) {
            Ok(()) if node.database.status().applied == 2 => assert_eq!(number(&node.reader, "SELECT count(*) FROM t"), 2),
            Ok(()) => assert!(node.database.status().staged_bytes > 0),
            Err(_) => assert_eq!(number(&node.reader, "SELECT count(*) FROM sqlite_schema"), 0),
        }
        contents(&node.reader);
    }
}

#[test]
fn the_format_and_the_empty_database_never_change() {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    assert_eq!(format!("{:016x}", node.database.status().checksum), "11872616913f3792");
    let entry = node.run("PRAGMA user_version = 7").concat();
    let header = "c150 01 00000000 92373f9116268711 e780e0abf700daac 01000000 00000000 040000006e6f7465";
    let body = "01000000 0000 3f00 00 0400 07000000 bd0f 00";
    let expected = [header, body].concat().replace(' ', "");
    assert_eq!(entry.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), expected);
}

#[test]
fn a_small_insert_logs_few_bytes() {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    node.run(&(fill(5000, 16) + "; CREATE INDEX by_data ON t (data); VACUUM"));
    let insert = |seed| node.run(&format!("INSERT INTO t (data) VALUES (noise({seed}, 16))")).concat().len();
    let mut sizes: Vec<usize> = (10_000..10_200).map(insert).collect();
    sizes.sort();
    assert!(sizes[100] < 200, "{sizes:?}");
}

#[test]
fn page_numbers_must_ascend_within_the_database() {
    for (numbers, page_count) in
        [(&[0][..], 1), (&[1, 1], 1), (&[2], 1), (&[3], 3), (&[LOCK_PAGE], u32::MAX), (&[u32::MAX], u32::MAX), (&[], 9)]
    {
        let (_directory, path) = new_path();
        let node = Node::open(&path);
        let (mut body, base) = (Vec::new(), node.database.status().checksum);
        numbers.iter().for_each(|&number| push_page(&mut body, number, &ZEROS, &ZEROS));
        let commit = Commit { checksum: base, page_count, schema_changed: false, result: b"", note: b"" };
        let entry = Header { position: 0, base, commit: Some(commit) }.encode(&body);
        assert_eq!(kind(node.apply(&[entry])), Some(ErrorKind::Malformed), "{numbers:?}");
    }
}

#[test]
fn a_missing_entry_or_fragment_is_damage() {
    let (_directory, path) = new_path();
    let leader = Node::open(&path);
    let (first, second) = (leader.run(&fill(100, 2000)), leader.run("DELETE FROM t"));
    let without_fragment = [&first[..1], &first[2..]].concat();
    let interrupted = [&first[..1], &[Vec::new()], &first[1..]].concat();
    for entries in [second, without_fragment, interrupted] {
        let (_directory, path) = new_path();
        let follower = Node::open(&path);
        assert_eq!(kind(follower.apply(&entries)), Some(ErrorKind::Damaged));
        assert_eq!(kind(follower.apply(&first)), Some(ErrorKind::Damaged));
        drop(follower);
        assert!(Node::open(&path).database.backup().is_some());
    }
}

#[test]
fn staged_fragments_outlast_a_snapshot_and_do_not_move_the_applied_index() {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    let entries = node.prepare(&fill(100, 2000));
    let batch: Vec<_> = (10..).zip(entries.iter().map(Vec::as_slice)).collect();
    let (last, fragments) = batch.split_last().unwrap();
    node.database.apply(fragments, 0).unwrap();
    assert_eq!(node.database.status().applied, 0);
    node.database.reached(9).unwrap();
    let snapshot = node.database.snapshot().unwrap();
    node.database.apply(&[*last], 0).unwrap();
    assert_eq!((snapshot.applied(), snapshot.page_count()), (9, 1));
    assert_eq!((node.database.status().applied, node.database.status().staged_bytes), (last.0, 0));
}

#[test]
fn a_node_copies_a_schema_that_its_sqlite_cannot_parse() {
    let ((_first, leader_path), (_second, path)) = (new_path(), new_path());
    let leader = Node::open(&leader_path);
    leader.run(&fill(1, 1));
    leader.run("PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = sql || ' WITH NEWER SYNTAX'");
    let snapshot = snapshot_bytes(leader.database.snapshot().unwrap()).unwrap();
    restore(&Database::open(&path, OPTIONS).unwrap(), &snapshot).unwrap();

    let follower = Database::open(&path, OPTIONS).unwrap();
    follower.apply(&[(3, &leader.run("INSERT INTO t (data) VALUES (2)").concat())], 0).unwrap();
    follower.empty_wal(false, &mut || ()).unwrap();
    assert!(follower.backup().is_none() && pages(&follower) == pages(&leader.database));
}
