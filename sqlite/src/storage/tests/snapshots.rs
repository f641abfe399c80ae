//! Restoring, adopting and exporting.

use std::fs;

use super::super::page::Stamp;
use super::*;

fn snapshot_of(sql: &str) -> Vec<u8> {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    node.run(sql);
    snapshot_bytes(node.database.snapshot().unwrap()).unwrap()
}

/// Creates a file as statement-based replication leaves it at index 7, and returns its contents without our table.
fn statement_based(path: &Path) -> Vec<Vec<Value>> {
    let db = plain(path);
    let table = "CREATE TABLE _raftify (id INTEGER PRIMARY KEY, applied INTEGER, version INTEGER, sqlite TEXT)";
    let data = fill(30, 3000) + "; DELETE FROM t WHERE id % 3 = 0";
    rows(&db, "PRAGMA journal_mode = WAL");
    db.execute_batch(&format!("{table}; INSERT INTO _raftify VALUES (0, 7, 2, '3.40.1'); {data}")).unwrap();
    let model = plain(":memory:");
    model.execute_batch(&data).unwrap();
    contents(&model)
}

#[test]
fn a_snapshot_is_a_database_file() {
    let (_directory, path) = new_path();
    let snapshot = snapshot_of(&fill(10, 3000));
    assert_eq!(snapshot_mode(&snapshot[..100]).unwrap(), Mode::Pages);
    fs::write(&path, snapshot).unwrap();
    assert_eq!(contents(&plain(&path)).len(), 12);
    assert_eq!(Node::open(&path).database.status().applied, 1);
}

#[test]
fn readers_keep_their_state_during_a_restore_and_then_see_the_new_schema() {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    node.run(&fill(50, 3000));
    let before = contents(&node.reader);
    node.reader.execute_batch("BEGIN; SELECT * FROM t WHERE 0").unwrap();
    restore(&node.database, &snapshot_of("CREATE TABLE t (other); INSERT INTO t VALUES (5)")).unwrap();
    assert!(contents(&node.reader) == before);
    node.reader.execute_batch("COMMIT").unwrap();
    assert_eq!(rows(&node.reader, "SELECT * FROM t"), [[Value::Integer(5)]]);
    node.run("UPDATE t SET other = 6");
}

#[test]
fn a_restore_writes_only_the_pages_that_differ() {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    node.run(&fill(4000, 3000));
    let (snapshot, before) = (snapshot_bytes(node.database.snapshot().unwrap()).unwrap(), contents(&node.reader));
    node.run("DELETE FROM t WHERE id % 100 = 0");
    node.database.empty_wal(true, &mut || ()).unwrap();
    let mut restore = node.database.restore().unwrap();
    restore.write(&snapshot).unwrap();
    assert!(fs::metadata(format!("{}-wal", path.display())).unwrap().len() < 1 << 20);
    restore.finish().unwrap();
    assert!(contents(&node.reader) == before);
}

#[test]
fn an_invalid_or_abandoned_restore_changes_nothing() {
    let (_directory, path) = new_path();
    let node = Node::open(&path);
    node.run(&fill(5, 1));
    let (before, snapshot) = (pages(&node.database), snapshot_of(&fill(10, 3000)));
    let mut invalid = vec![Vec::new(), snapshot[..PAGE_BYTES].into(), snapshot[..snapshot.len() - 1].into()];
    invalid.extend([[&snapshot[..], &[0]].concat(), snapshot.repeat(2)]);
    for offset in [0, 16, 31, 60, 72, 74, 80, 90, 200, 9000, snapshot.len() - 1] {
        invalid.push(snapshot.clone());
        invalid.last_mut().unwrap()[offset] ^= 1;
    }
    for bytes in invalid {
        assert_eq!(kind(restore(&node.database, &bytes)), Some(ErrorKind::Malformed));
    }
    let mut abandoned = node.database.restore().unwrap();
    abandoned.write(&snapshot).unwrap();
    assert_eq!(kind(node.database.reached(9)), Some(ErrorKind::Misuse));
    drop(abandoned);
    assert!(pages(&node.database) == before);
    node.run(&fill(5, 1));
    assert_eq!(number(&node.reader, "SELECT count(*) FROM t"), 10);
}

#[test]
fn a_statement_based_file_is_adopted_or_replaced() {
    let ((_first, source_path), (_second, other_path)) = (new_path(), new_path());
    assert_eq!(file_mode(&source_path).unwrap(), Mode::Empty);
    let expected = statement_based(&source_path);
    statement_based(&other_path);
    assert_eq!(file_mode(&source_path).unwrap(), Mode::Statements);
    let [source, other] = [&source_path, &other_path].map(|path| Database::open(path, OPTIONS).unwrap());
    assert_eq!((kind(source.reached(9)), kind(source.snapshot())), (Some(ErrorKind::Misuse), Some(ErrorKind::Misuse)));
    source.adopt(9).unwrap();
    restore(&other, &snapshot_bytes(source.snapshot().unwrap()).unwrap()).unwrap();
    drop((source, other));

    let (source, other) = (Node::open(&source_path), Node::open(&other_path));
    assert_eq!((source.database.status().applied, other.database.status()), (9, source.database.status()));
    assert!(contents(&other.reader) == expected);
    other.apply(&source.run(&fill(20, 3000))).unwrap();
}

#[test]
fn an_interrupted_adoption_is_finished_at_the_next_start() {
    for progress in ["", "DROP TABLE _raftify"] {
        let (_directory, path) = new_path();
        let expected = statement_based(&path);
        plain(&path).execute_batch(progress).unwrap();
        let mut bytes = fs::read(&path).unwrap();
        Stamp { applied: 9, checksum: None }.write(bytes.first_chunk_mut().unwrap());
        fs::write(&path, bytes).unwrap();
        let node = Node::open(&path);
        assert_eq!((node.database.status().applied, node.database.backup()), (9, None));
        assert!(contents(&node.reader) == expected);
        pages(&node.database);
    }
}

#[test]
fn a_statement_based_snapshot_restores_to_the_same_pages_on_every_node() {
    let (directory, old_path) = new_path();
    let expected = statement_based(&old_path);
    let snapshot = fs::read(&old_path).unwrap();
    assert_eq!(snapshot_mode(&snapshot).unwrap(), Mode::Statements);
    let [empty, used] = ["empty", "used"].map(|name| Node::open(&directory.path().join(name)));
    used.run(&fill(100, 3000));
    used.database.reached(100).unwrap();
    for node in [&empty, &used] {
        restore(&node.database, &snapshot).unwrap();
        assert_eq!(node.database.status().applied, 7);
        assert!(contents(&node.reader) == expected);
    }
    assert!(pages(&empty.database) == pages(&used.database));
}

#[test]
fn a_snapshot_of_either_mode_is_exported_as_an_ordinary_file() {
    let (_directory, old_path) = new_path();
    let expected = statement_based(&old_path);
    let export = |path: &Path, snapshot: &[u8]| {
        let mut export = Export::create(path)?;
        snapshot.chunks(5000).try_for_each(|chunk| export.write(chunk))?;
        export.finish()
    };
    for snapshot in [fs::read(&old_path).unwrap(), snapshot_of(&(fill(30, 3000) + "; DELETE FROM t WHERE id % 3 = 0"))]
    {
        let (directory, path) = new_path();
        assert_eq!(kind(export(&path, &snapshot[..2 * PAGE_BYTES])), Some(ErrorKind::Malformed));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
        export(&path, &snapshot).unwrap();
        assert_eq!(kind(export(&path, &snapshot)), Some(ErrorKind::Foreign));
        assert!(contents(&plain(&path)) == expected);
        assert!(!Stamp::is_present(&fs::read(&path).unwrap()));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
