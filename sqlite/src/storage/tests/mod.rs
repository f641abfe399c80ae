#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod cluster;
mod entries;
mod files;
mod overlays;
mod processes;
mod snapshots;

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proptest::test_runner::{Config, RngSeed};
use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;
use rusqlite::types::Value;
use tempfile::TempDir;

use super::*;

const NO_LIMIT: u64 = u64::MAX;
const OPTIONS: Options =
    Options { max_wal_bytes: 1 << 30, reserve_bytes: 0, spill_bytes: 16 << 10, open_timeout: Duration::ZERO };

/// The seed is the same each time. `PROPTEST_RNG_SEED` gives others, and `PROPTEST_CASES` more.
fn seeded(cases: u32) -> Config {
    let asked = Config::default();
    let rng_seed = if asked.rng_seed == RngSeed::Random { RngSeed::Fixed(1) } else { asked.rng_seed };
    let cases = if asked.cases == 256 { cases } else { asked.cases };
    Config { cases, rng_seed, failure_persistence: None, max_shrink_iters: 0, ..asked }
}

struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(1);
        xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes())
    }

    fn below(&mut self, end: usize) -> usize {
        self.next() as usize % end
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}

/// Adds `noise(seed, length)`, which returns repeatable bytes that cannot be compressed.
fn add_noise(db: &Connection) {
    db.create_scalar_function("noise", 2, FunctionFlags::SQLITE_DETERMINISTIC, |call| {
        let mut random = Random((call.get::<i64>(0)? as u64) << 24);
        let words = std::iter::repeat_with(|| random.next().to_le_bytes());
        Ok(words.flatten().take(call.get::<u32>(1)? as usize).collect::<Vec<u8>>())
    })
    .unwrap();
}

/// Opens a connection that knows nothing about replication.
fn plain(path: impl AsRef<Path>) -> Connection {
    initialize();
    let db = Connection::open(path).unwrap();
    db.busy_timeout(Duration::ZERO).unwrap();
    add_noise(&db);
    db
}

fn rows(db: &Connection, sql: &str) -> Vec<Vec<Value>> {
    let mut select = db.prepare(sql).unwrap();
    let rows = select.query_map([], |row| (0..row.as_ref().column_count()).map(|column| row.get(column)).collect());
    rows.unwrap().map(|row| row.unwrap()).collect()
}

fn number(db: &Connection, sql: &str) -> i64 {
    db.query_row(sql, [], |row| row.get(0)).unwrap()
}

/// Returns the schema and all rows, and checks the integrity.
fn contents(db: &Connection) -> Vec<Vec<Value>> {
    let mut all = rows(db, "SELECT type, name, sql FROM sqlite_schema ORDER BY name");
    // The layout of a full-text index depends on what its connection has cached.
    let tables = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB 'text_*' ORDER BY name";
    for row in rows(db, tables) {
        let Value::Text(table) = &row[0] else { unreachable!() };
        all.extend(rows(db, &format!("SELECT * FROM {table} ORDER BY 1")));
    }
    all.extend(rows(db, "PRAGMA user_version"));
    // This comes last, because FTS5 checks what its connection has cached, and only a query refreshes that.
    assert_eq!(rows(db, "PRAGMA integrity_check"), [[Value::Text("ok".into())]]);
    all
}

fn snapshot_bytes(mut snapshot: Snapshot) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        match snapshot.read(5 * PAGE_BYTES)? {
            chunk if chunk.is_empty() => return Ok(bytes),
            chunk => bytes.extend(chunk),
        }
    }
}

/// Returns the database's bytes, without the local fields.
fn pages(database: &Database) -> Vec<u8> {
    let mut bytes = snapshot_bytes(database.snapshot().unwrap()).unwrap();
    let first = bytes.first_chunk_mut().unwrap();
    *first = page::canonical(first);
    bytes
}

fn restore(database: &Database, snapshot: &[u8]) -> Result<()> {
    let mut restore = database.restore()?;
    snapshot.chunks(10_000).try_for_each(|chunk| restore.write(chunk))?;
    restore.finish()
}

fn flip(path: &Path, offset: usize) {
    let file = std::fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset as u64).unwrap();
    file.write_all_at(&[byte[0] ^ 0x10], offset as u64).unwrap();
}

fn kind<T>(result: Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

fn new_path() -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data.db");
    (directory, path)
}

struct Node {
    reader: Connection,
    writer: Connection,
    overlay: Overlay,
    database: Database,
}

impl Node {
    fn open(path: &Path) -> Node {
        Node::with_options(path, OPTIONS)
    }

    fn with_options(path: &Path, options: Options) -> Node {
        let database = Database::open(path, options).unwrap();
        let (writer, overlay) = database.open_writer().unwrap();
        add_noise(&writer);
        Node { reader: database.open_reader().unwrap(), writer, overlay, database }
    }

    /// Runs a command on the overlay, and returns its entries.
    fn prepare(&self, sql: &str) -> Vec<Vec<u8>> {
        self.overlay.begin(&self.writer, NO_LIMIT).unwrap();
        self.writer.execute_batch(sql).unwrap();
        self.entries(b"", 64 << 10)
    }

    fn entries(&self, result: &[u8], fragment_bytes: usize) -> Vec<Vec<u8>> {
        let mut entries = Vec::new();
        loop {
            match self.overlay.next_entry(&self.writer, result, b"note", fragment_bytes).unwrap() {
                Piece::Fragment(entry) => entries.push(entry),
                Piece::Last(entry) => break entries.push(entry),
            }
        }
        let limit = fragment_bytes.max(PAGE_BYTES).max(result.len() + 4) + ENTRY_OVERHEAD_BYTES;
        assert!(entries.iter().all(|entry| entry.len() <= limit));
        entries
    }

    /// Applies entries, at the indexes after the applied one.
    fn apply(&self, entries: &[Vec<u8>]) -> Result<()> {
        let indexes = self.database.status().applied + 1..;
        self.database.apply(&indexes.zip(entries.iter().map(Vec::as_slice)).collect::<Vec<_>>(), 0).map(drop)
    }

    /// Runs a command and applies it.
    fn run(&self, sql: &str) -> Vec<Vec<u8>> {
        let entries = self.prepare(sql);
        self.apply(&entries).unwrap();
        entries
    }
}

/// Returns SQL that adds rows of noise to the table `t`.
fn fill(count: usize, bytes: usize) -> String {
    format!(
        "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, data);
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count})
         INSERT INTO t (data) SELECT noise(i, {bytes}) FROM n"
    )
}

fn wait_until(mut is_done: impl FnMut() -> bool) {
    let deadline = std::time::Instant::now() + Duration::from_secs(120);
    while !is_done() {
        assert!(std::time::Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(10));
    }
}
