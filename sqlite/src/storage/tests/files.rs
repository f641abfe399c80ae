//! Opening the file, damage, and the write-ahead log.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use super::super::damage::with_suffix;
use super::*;

#[test]
fn all_files_are_private_and_only_the_database_remains_after_closing() {
    let (directory, link) = new_path();
    let inside = directory.path().join("new");
    symlink("new/real.db", &link).unwrap();
    let modes =
        || fs::read_dir(&inside).unwrap().map(|file| file.unwrap().metadata().unwrap().permissions().mode() & 0o777);
    let node = Node::open(&link);
    node.run(&fill(100, 2000));
    assert_eq!(modes().collect::<Vec<_>>(), [0o600; 3]);
    drop(node);
    assert_eq!(modes().count(), 1);
}

#[test]
fn the_file_shrinks_with_the_database() {
    let (_directory, path) = new_path();
    Node::open(&path).run(&fill(100, 2000));
    Node::open(&path).run("DELETE FROM t; VACUUM");
    assert_eq!(path.metadata().unwrap().len(), 2 * PAGE_BYTES as u64);
}

#[test]
fn a_file_that_is_not_ours_is_left_alone() {
    let (_directory, path) = new_path();
    for setup in ["CREATE TABLE mine (a)", "PRAGMA page_size = 1024; VACUUM", "PRAGMA page_size = 8192; VACUUM", ""] {
        match setup {
            "" => fs::write(&path, "This is a letter, and not a database. ".repeat(200)).unwrap(),
            _ => plain(&path).execute_batch(setup).unwrap(),
        }
        let before = fs::read(&path).unwrap();
        assert_eq!(kind(Database::open(&path, OPTIONS)), Some(ErrorKind::Foreign), "{setup}");
        assert!(fs::read(&path).unwrap() == before);
    }
}

#[test]
fn a_file_has_one_node_and_no_other_writer() {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    node.run(&fill(1, 1));
    assert_eq!(kind(Database::open(&path, OPTIONS)), Some(ErrorKind::InUse));
    assert_eq!(kind(node.database.open_writer()), Some(ErrorKind::Misuse));
    let other = plain(&path);
    assert_eq!(number(&other, "SELECT count(*) FROM t"), 1);
    assert!(other.execute_batch("DELETE FROM t").is_err());
    drop(node);
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    assert_eq!(kind(Database::open(&path, OPTIONS)), Some(ErrorKind::InUse));
}

#[test]
fn no_other_connection_can_write_between_two_transactions() {
    let (_directory, path) = new_path();
    let (node, other) = (Node::open(&path), plain(&path));
    let try_write = |_: &pager::Pager| other.execute_batch("DELETE FROM t").unwrap_err().sqlite_error_code();
    for step in 0..3 {
        node.run(&fill(1, 1));
        match step {
            0 => restore(&node.database, &snapshot_bytes(node.database.snapshot().unwrap()).unwrap()).unwrap(),
            1 => drop(rows(&other, "PRAGMA wal_checkpoint(TRUNCATE)")),
            _ => {}
        }
        let code = node.database.with(|file, _| file.restart(try_write)).unwrap();
        assert_eq!(code, Some(rusqlite::ErrorCode::DatabaseBusy));
    }
    assert_eq!(number(&other, "SELECT count(*) FROM t"), 3);
}

#[test]
fn a_file_that_was_changed_while_closed_is_saved_and_rebuilt_in_place() {
    let (_directory, path) = new_path();
    let entries = Node::open(&path).run(&fill(10, 2000));
    let other = plain(&path);
    for backup in [".damaged", ".damaged-latest", ".damaged-latest"] {
        other.execute_batch("DELETE FROM t WHERE id > 3").unwrap();
        let node = Node::open(&path);
        assert_eq!(node.database.backup(), Some(&*with_suffix(node.database.path(), backup)));
        assert_eq!(number(&plain(with_suffix(&path, backup)), "SELECT count(*) FROM t"), 3);
        node.apply(&entries).unwrap();
        assert_eq!(number(&other, "SELECT count(*) FROM t"), 10);
    }
    assert_eq!(Node::open(&path).database.backup(), None);
}

#[test]
fn a_marked_file_is_rebuilt_even_if_sqlite_cannot_open_it() {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    let entries = node.run(&fill(10, 2000));
    node.database.mark_damaged("the test says so");
    drop(node);
    flip(&path, 0);
    assert_eq!(file_mode(&path).unwrap(), Mode::Pages);
    let node = Node::open(&path);
    assert!(node.database.backup().is_some());
    node.apply(&entries).unwrap();
}

#[test]
fn no_flipped_header_byte_or_lost_page_goes_unnoticed() {
    let (_directory, original) = new_path();
    let node = Node::open(&original);
    node.run(&fill(3, 2000));
    let (status, expected) = (node.database.status(), contents(&node.reader));
    drop(node);
    for offset in (14..=100).step_by(2).chain([19, 31, 47, 59, 83]) {
        let (_directory, path) = new_path();
        fs::copy(&original, &path).unwrap();
        match offset {
            100 => fs::File::options().write(true).open(&path).unwrap().set_len(2 * PAGE_BYTES as u64).unwrap(),
            _ => flip(&path, offset),
        }
        let Ok(database) = Database::open(&path, OPTIONS) else { continue };
        if database.backup().is_none() {
            assert_eq!(database.status(), status, "{offset}");
            assert_eq!(contents(&database.open_reader().unwrap()), expected);
        }
    }
}

/// Returns a node whose row 5 is damaged on disk, an entry that changes this row, and the hashes of the intact pages.
fn damaged_while_open(path: &Path) -> (Node, Vec<Vec<u8>>, Vec<u64>) {
    Node::open(path).run(&fill(10, 3000));
    let entries = Node::open(path).prepare("UPDATE t SET data = 1 WHERE id = 5");
    let node = Node::open(path);
    let hashes = node.database.snapshot().unwrap().page_hashes(1, 100).unwrap();
    node.database.with(|file, _| file.restart(pager::Pager::clear_cache)).unwrap();
    flip(path, 7 * PAGE_BYTES - 9);
    (node, entries, hashes)
}

#[test]
fn a_damaged_page_is_neither_built_on_nor_sent() {
    type Use = fn(&Node, &[Vec<u8>]) -> Result<()>;
    let uses: [Use; 3] = [
        |node, entries| node.apply(entries),
        |node, _| snapshot_bytes(node.database.snapshot()?).map(drop),
        |node, _| {
            node.overlay.begin(&node.writer, NO_LIMIT)?;
            assert!(node.writer.execute_batch("INSERT INTO t (data) SELECT data FROM t WHERE id = 5").is_err());
            node.overlay.failure().map_or(Ok(()), Err)
        },
    ];
    for use_page in uses {
        let (_directory, path) = new_path();
        let (node, entries, _) = damaged_while_open(&path);
        assert_eq!(kind(use_page(&node, &entries)), Some(ErrorKind::Damaged));
        assert_eq!(kind(node.database.open_reader()), Some(ErrorKind::Damaged));
        drop(node);
        flip(&path, 7 * PAGE_BYTES - 9);
        assert!(Node::open(&path).database.backup().is_some());
    }
}

#[test]
fn a_digest_shows_a_damaged_page_and_does_not_stop_the_node() {
    let (_directory, path) = new_path();
    let (node, _, intact) = damaged_while_open(&path);
    let snapshot = node.database.snapshot().unwrap();
    let hashes = [snapshot.page_hashes(1, 4).unwrap(), snapshot.page_hashes(5, 100).unwrap()].concat();
    assert_eq!((1..=intact.len()).filter(|page| hashes[page - 1] != intact[page - 1]).collect::<Vec<_>>(), [7]);
    node.database.check().unwrap();
}

#[test]
fn a_reader_knows_the_index_of_its_own_state() {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    node.run(&fill(1, 1));
    node.reader.execute_batch("BEGIN; SELECT * FROM t WHERE 0").unwrap();
    node.run(&fill(1, 1));
    assert_eq!((Position::of(&node.reader).unwrap().applied, number(&node.reader, "SELECT count(*) FROM t")), (1, 1));
    node.reader.execute_batch("COMMIT").unwrap();
    assert_eq!(Position::of(&node.reader).unwrap().applied, 2);
}

#[test]
fn a_full_wal_becomes_overdue_and_is_truncated_once_its_readers_end() {
    let (_directory, path) = new_path();
    let node = Node::with_options(&path, Options { max_wal_bytes: 100_000, ..OPTIONS });
    node.reader.execute_batch("BEGIN; SELECT * FROM sqlite_schema").unwrap();
    node.run(&fill(100, 2000));
    wait_until(|| node.database.is_checkpoint_overdue());
    node.database.empty_wal(false, &mut || node.reader.execute_batch("COMMIT").unwrap()).unwrap();
    assert!(node.reader.is_autocommit() && !node.database.is_checkpoint_overdue());
    assert_eq!(with_suffix(&path, "-wal").metadata().unwrap().len(), 0);
}

#[test]
fn an_emptied_wal_is_reused() {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    for _ in 0..5 {
        node.run(&fill(100, 2000));
        node.database.empty_wal(false, &mut || ()).unwrap();
    }
    assert!(with_suffix(&path, "-wal").metadata().unwrap().len() < 300_000);
}
