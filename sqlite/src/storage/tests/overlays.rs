//! The leader's write connection.

use rusqlite::{StatementStatus, ffi};

use super::super::page::LOCK_PAGE;
use super::*;

fn cache_misses(db: &Connection) -> i32 {
    let (mut misses, mut highest) = (0, 0);
    // SAFETY: the connection is open, and both pointers are valid.
    unsafe { ffi::sqlite3_db_status(db.handle(), ffi::SQLITE_DBSTATUS_CACHE_MISS, &mut misses, &mut highest, 0) };
    misses
}

#[test]
fn readers_see_a_command_only_after_it_is_applied() {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    let entries = node.prepare(&fill(100, 2000));
    let used_bytes = node.overlay.used_bytes().unwrap();
    assert_eq!(number(&node.reader, "SELECT count(*) FROM sqlite_schema"), 0);
    node.apply(&entries).unwrap();
    assert_eq!(number(&node.reader, "SELECT count(*) FROM t"), 100);
    assert_eq!(node.database.status().used_bytes, used_bytes);
    node.run("DELETE FROM t");
    assert_eq!(node.database.status().used_bytes, 2 * PAGE_BYTES as u64);
}

#[test]
fn the_leader_keeps_its_pages_and_statements_when_it_applies_its_own_entries() {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    node.run(&fill(100, 100));
    let mut update = node.writer.prepare("UPDATE t SET data = random()").unwrap();
    let misses = cache_misses(&node.writer);
    for _ in 0..3 {
        node.overlay.start_round();
        node.overlay.begin(&node.writer, NO_LIMIT).unwrap();
        update.execute([]).unwrap();
        node.apply(&[node.entries(b"", 1 << 20), vec![Vec::new()]].concat()).unwrap();
        node.overlay.discard();
    }
    assert_eq!((cache_misses(&node.writer), update.get_status(StatementStatus::RePrepare)), (misses, 0));
}

#[test]
fn a_discarded_schema_is_not_mistaken_for_that_of_the_next_leader() {
    let ((_first, old_path), (_second, new_path)) = (new_path(), new_path());
    let (old, new) = (Node::open(&old_path), Node::open(&new_path));
    new.apply(&old.run("CREATE TABLE t (a)")).unwrap();
    old.prepare("ALTER TABLE t ADD b; INSERT INTO t VALUES (1, 2)");
    old.overlay.discard();
    old.apply(&new.run("ALTER TABLE t ADD c; INSERT INTO t VALUES (3, 4)")).unwrap();
    new.apply(&old.run("ALTER TABLE t ADD b; UPDATE t SET b = a + c")).unwrap();
    assert_eq!(number(&new.reader, "SELECT b FROM t"), 7);
}

#[test]
fn another_nodes_entry_ends_an_open_transaction() {
    let ((_first, old_path), (_second, new_path)) = (new_path(), new_path());
    let (old, new) = (Node::open(&old_path), Node::open(&new_path));
    new.apply(&old.run(&fill(1, 1))).unwrap();
    old.overlay.begin(&old.writer, NO_LIMIT).unwrap();
    old.writer.execute_batch("BEGIN; DELETE FROM t").unwrap();
    assert_eq!(kind(old.overlay.next_entry(&old.writer, b"", b"", 1)), Some(ErrorKind::Misuse));
    old.apply(&new.run(&fill(1, 1))).unwrap();
    assert!(old.writer.execute_batch("COMMIT").is_err());
    assert_eq!(kind(old.overlay.next_entry(&old.writer, b"", b"", 1)), Some(ErrorKind::Discarded));
    new.apply(&old.run(&fill(1, 1))).unwrap();
    assert_eq!(number(&new.reader, "SELECT count(*) FROM t"), 3);
}

#[test]
fn a_round_does_not_build_on_entries_that_were_never_logged() {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    node.prepare(&fill(5, 1));
    node.overlay.start_round();
    node.run(&fill(1, 1));
    assert_eq!(number(&node.reader, "SELECT count(*) FROM t"), 1);
}

#[test]
fn pages_and_temporary_files_are_limited_and_earlier_commands_survive_that() {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    node.writer.execute_batch("PRAGMA cache_size = 10").unwrap();
    let earlier = node.prepare(&fill(200, 2000));
    for sql in [&fill(100, 2000), "SELECT count(*) FROM (SELECT a.data FROM t a, t b ORDER BY random())"] {
        node.overlay.begin(&node.writer, 100_000).unwrap();
        assert!(node.writer.execute_batch(sql).is_err());
        assert_eq!(node.overlay.failure().map(|error| error.kind()), Some(ErrorKind::TooLarge));
    }
    node.apply(&[earlier, node.prepare(&fill(1, 1))].concat()).unwrap();
    assert_eq!(number(&node.reader, "SELECT count(*) FROM t"), 201);
}

#[test]
fn the_write_connection_opens_no_other_file_and_keeps_the_page_size() {
    let (directory, path) = new_path();
    let node = Node::open(&path);
    node.run(&fill(20, 2000));
    let other = directory.path().join("other.db");
    for sql in [format!("ATTACH '{}' AS other", other.display()), format!("VACUUM INTO '{}'", other.display())] {
        node.overlay.begin(&node.writer, NO_LIMIT).unwrap();
        assert!(node.writer.execute_batch(&sql).is_err() && !other.exists());
    }
    drop(node);
    for size in [1024, 8192] {
        let node = Node::open(&path);
        node.overlay.begin(&node.writer, NO_LIMIT).unwrap();
        let _ = node.writer.execute_batch(&format!("PRAGMA page_size = {size}; VACUUM"));
        assert_eq!(kind(node.overlay.next_entry(&node.writer, b"", b"", 1 << 20)), Some(ErrorKind::Misuse));
    }
}

#[test]
fn pages_that_sqlite_never_writes_are_zeros_even_where_the_file_had_data() {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    node.run(&fill(50, 3000));
    node.run("DELETE FROM t; VACUUM");
    node.run(&format!("BEGIN; {}; DELETE FROM t WHERE id > 1; COMMIT", fill(50, 3000)));
    assert!(pages(&node.database).chunks(PAGE_BYTES).any(|page| page == page::ZEROS));
    contents(&node.reader);
}

/// Returns a node whose table `t` has about 250 pages, all with the text `secret`. The table `zeros` has pages of zeros.
fn node_with_secrets(path: &Path) -> Node {
    let node = Node::open(path);
    node.writer.execute_batch("PRAGMA cache_size = 5").unwrap();
    node.run(&fill(50, 1));
    node.run("UPDATE t SET data = replace(hex(zeroblob(1700)), '0', 'secret')");
    node.run("CREATE TABLE zeros (data); INSERT INTO zeros VALUES (noise(1, 9000))");
    node
}

fn has_secret(node: &Node) -> bool {
    pages(&node.database).windows(6).any(|bytes| bytes == b"secret")
}

#[test]
fn freed_pages_are_erased_without_counting_against_the_limit_or_filling_the_journal() {
    for sql in ["DROP TABLE t", "DELETE FROM t"] {
        let (_directory, path) = new_path();
        let node = node_with_secrets(&path);
        let before = contents(&node.reader);
        node.overlay.begin(&node.writer, 100_000).unwrap();
        node.writer.execute_batch(&format!("BEGIN; SAVEPOINT s; {sql}; ROLLBACK TO s")).unwrap();
        assert!(contents(&node.writer) == before);
        node.writer.execute_batch(&format!("COMMIT; BEGIN; {sql}")).unwrap();
        assert!(node.database.disk_usage().temporary_bytes < 200_000);
        node.writer.execute_batch("COMMIT").unwrap();
        assert_eq!(node.overlay.finish_writing().unwrap().1, 0);
        node.apply(&node.entries(b"", 64 << 10)).unwrap();
        assert!(!has_secret(&node));
        contents(&node.reader);
    }
}

#[test]
fn on_a_short_disk_freed_pages_keep_their_contents_but_data_that_is_all_zeros_is_written() {
    let (_directory, path) = new_path();
    let node = node_with_secrets(&path);
    node.overlay.begin(&node.writer, NO_LIMIT).unwrap();
    node.overlay.limit_disk(200_000, true);
    node.writer.execute_batch("BEGIN; UPDATE zeros SET data = zeroblob(9000); DROP TABLE t; COMMIT").unwrap();
    assert!(node.overlay.finish_writing().unwrap().1 > 200);
    node.apply(&node.entries(b"", 64 << 10)).unwrap();
    assert!(has_secret(&node));
    assert_eq!(number(&node.reader, "SELECT data = zeroblob(9000) FROM zeros"), 1);
    node.run(&fill(20, 9000));
    assert!(contents(&node.reader) == contents(&node.writer));
    node.run("VACUUM");
    assert!(!has_secret(&node));
}

#[test]
fn on_a_short_disk_pages_of_zeros_need_room_only_if_they_have_changed() {
    for (sql, failure) in [
        ("BEGIN; SAVEPOINT s; DELETE FROM blanks; ROLLBACK TO s; INSERT INTO zeros VALUES (1); COMMIT", None),
        ("UPDATE filled SET data = zeroblob(5000)", Some(ErrorKind::DiskFull)),
    ] {
        let (_directory, path) = new_path();
        let node = node_with_secrets(&path);
        // Each of these values ends in an overflow page, which is all zeros in `blanks`.
        node.run(
            "CREATE TABLE blanks AS SELECT zeroblob(5000) AS data FROM t;
             CREATE TABLE filled AS SELECT noise(1, 5000) AS data FROM t",
        );
        node.overlay.begin(&node.writer, NO_LIMIT).unwrap();
        node.overlay.limit_disk(300_000, true);
        node.writer.execute_batch(sql).unwrap();
        assert_eq!(kind(node.overlay.finish_writing()), failure, "{sql}");
        if failure.is_none() {
            node.apply(&node.entries(b"", 64 << 10)).unwrap();
            assert!(contents(&node.reader) == contents(&node.writer));
            assert_eq!(number(&node.reader, "SELECT count(*) FROM blanks WHERE data = zeroblob(5000)"), 50);
        }
    }
}

#[test]
#[ignore = "writes several gigabytes"]
fn a_database_grows_and_shrinks_across_the_lock_page() {
    let ((_first, path), (_second, copy_path)) = (new_path(), new_path());
    let options = Options::default();
    let node = Node::with_options(&path, options);
    node.run("CREATE TABLE t (id INTEGER PRIMARY KEY, data)");
    node.run(
        "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1072) INSERT INTO t SELECT i, zeroblob(1e6) FROM n",
    );
    assert!(node.database.status().page_count < LOCK_PAGE);
    while node.database.status().page_count < LOCK_PAGE + 3 {
        node.run(&fill(1, 4000));
    }
    let (status, count) = (node.database.status(), number(&node.reader, "SELECT count(*) FROM t"));
    drop(node);

    let (node, copy) = (Node::with_options(&path, options), Node::with_options(&copy_path, options));
    let (mut snapshot, mut restore) = (node.database.snapshot().unwrap(), copy.database.restore().unwrap());
    for chunk in std::iter::repeat_with(|| snapshot.read(1 << 20).unwrap()).take_while(|chunk| !chunk.is_empty()) {
        restore.write(&chunk).unwrap();
    }
    restore.finish().unwrap();
    assert_eq!((node.database.status(), copy.database.status()), (status, status));
    assert_eq!(rows(&copy.reader, "PRAGMA integrity_check"), [[Value::Text("ok".into())]]);
    assert_eq!(number(&copy.reader, "SELECT count(*) FROM t"), count);

    copy.apply(&node.run("DELETE FROM t WHERE id > 1; VACUUM")).unwrap();
    assert!(pages(&copy.database) == pages(&node.database));
    contents(&copy.reader);
}
