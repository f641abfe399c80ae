//! Three nodes that share a simulated log, compared with plain SQLite running the committed commands.

use proptest::prelude::*;

use super::*;

fn statement(random: &mut Random) -> String {
    let (table, key, seed) = (random.pick(&["a", "b", "c"]), random.below(300), random.below(1000));
    let (bytes, count) = (random.pick(&[0, 10, 200, 3000, 9000]), random.pick(&[1, 5, 60]));
    let series = format!("WITH RECURSIVE n(i) AS (SELECT {key} UNION ALL SELECT i + 1 FROM n LIMIT {count})");
    match random.below(25) {
        0..=2 => {
            let options = random.pick(&["", "WITHOUT ROWID"]);
            format!("CREATE TABLE {table} (id INTEGER PRIMARY KEY, n, data) {options}")
        }
        3..=8 => {
            format!("{series} REPLACE INTO {table} (id, n, data) SELECT i, i * {seed} % 97, noise(i, {bytes}) FROM n")
        }
        9 => format!("{series} INSERT INTO {table} (id, data) SELECT {key} + 60 - i, zeroblob({bytes}) FROM n"),
        10 | 11 => format!("UPDATE {table} SET n = n + 1, data = noise({seed}, {bytes}) WHERE id % 7 = {key} % 7"),
        12 | 13 => format!("DELETE FROM {table} WHERE id > {key}"),
        14 => format!("DROP TABLE {table}"),
        15 => format!("CREATE INDEX {table}_{} ON {table} ({})", seed % 2, random.pick(&["n", "data", "n, data"])),
        16 => format!("ALTER TABLE {table} ADD COLUMN extra_{} DEFAULT {seed}", key % 3),
        17 => "CREATE VIRTUAL TABLE text USING fts5(words)".into(),
        18 | 19 => format!("{series} REPLACE INTO text (rowid, words) SELECT i, 'w' || (i % 5) || ' x' || i FROM n"),
        20 => format!("DELETE FROM text WHERE text MATCH 'w{}'", seed % 5),
        21 => format!("SAVEPOINT s; UPDATE {table} SET data = noise(id, 5000) WHERE id < 99; ROLLBACK TO s; RELEASE s"),
        22 => format!("PRAGMA user_version = {seed}"),
        23 => format!("SAVEPOINT s; DELETE FROM {table}; ROLLBACK TO s; RELEASE s"),
        _ => random.pick(&["PRAGMA incremental_vacuum(5)", "SELECT 1", "REINDEX"]).into(),
    }
}

fn statements(random: &mut Random) -> String {
    (0..random.pick(&[1, 1, 2, 4])).map(|_| statement(random) + ";").collect()
}

fn command(random: &mut Random) -> String {
    match random.below(16) {
        0 => format!("PRAGMA auto_vacuum = {}; VACUUM", random.pick(&["NONE", "NONE", "FULL", "INCREMENTAL"])),
        1 => format!("BEGIN; {} ROLLBACK", statements(random)),
        _ => format!("BEGIN; {} COMMIT", statements(random)),
    }
}

/// Returns the result of a command, which is empty if it has succeeded.
fn execute(db: &Connection, sql: &str) -> String {
    let mut batch = rusqlite::Batch::new(db, sql);
    let mut run = || {
        while let Some(mut statement) = rusqlite::fallible_iterator::FallibleIterator::next(&mut batch)? {
            let mut rows = statement.raw_query();
            while rows.next()?.is_some() {}
        }
        Ok(())
    };
    run().map_or_else(
        |error: rusqlite::Error| {
            let _ = db.execute_batch("ROLLBACK");
            error.to_string()
        },
        |()| String::new(),
    )
}

struct Member {
    path: PathBuf,
    options: Options,
    node: Option<Node>,
    /// How many entries it was given.
    given: usize,
}

impl Member {
    fn node(&self) -> &Node {
        self.node.as_ref().unwrap()
    }

    fn open(&mut self, random: &mut Random) {
        self.node = None;
        let node = Node::with_options(&self.path, self.options);
        node.writer.pragma_update(None, "cache_size", random.pick(&[1, 20, 2000])).unwrap();
        self.given = node.database.status().applied as usize;
        self.node = Some(node);
    }

    fn catch_up(&mut self, log: &[Vec<u8>], random: &mut Random) {
        while self.given < log.len() {
            let end = log.len().min(self.given + random.pick(&[1, 3, 1000]));
            let batch: Vec<_> = (self.given..end).map(|offset| (offset as u64 + 1, &log[offset][..])).collect();
            let outcomes = self.node().database.apply(&batch, 0).unwrap();
            for ((_, entry), applied) in batch.iter().zip(outcomes) {
                assert_eq!(applied, outcome(entry).unwrap_or_default());
            }
            self.given = end;
        }
        assert_eq!(Position::of(&self.node().reader).unwrap().applied, self.node().database.status().applied);
    }
}

struct Cluster {
    random: Random,
    members: Vec<Member>,
    leader: usize,
    log: Vec<Vec<u8>>,
    model: Connection,
    /// The statements so far of the leader's open transaction.
    open_transaction: Option<String>,
}

impl Cluster {
    fn round(&mut self) {
        let random = &mut self.random;
        let leader = &mut self.members[self.leader];
        leader.catch_up(&self.log, random);
        let node = leader.node();
        node.overlay.start_round();
        // Each entry, and the command that it completes.
        let mut accepted: Vec<(Vec<u8>, Option<String>)> = Vec::new();
        for _ in 0..random.pick(&[1, 2, 6]) {
            let fragment_bytes = random.pick(&[1, 10_000, 1 << 20]);
            let (sql, result) = if let Some(begun) = self.open_transaction.take() {
                let rest = statements(random) + "COMMIT";
                (begun + &rest, execute(&node.writer, &rest))
            } else {
                let max_bytes = if random.one_in(8) { 40_000 } else { NO_LIMIT };
                node.overlay.begin(&node.writer, max_bytes).unwrap();
                let sql = command(random);
                if random.one_in(4) {
                    node.overlay.limit_disk(1 << 19, true);
                }
                (sql.clone(), execute(&node.writer, &sql))
            };
            if let Err(failure) = node.overlay.finish_writing() {
                assert!(matches!(failure.kind(), ErrorKind::TooLarge | ErrorKind::DiskFull), "{failure}");
                continue;
            }
            if random.one_in(8) {
                // The command is abandoned, before or after its first fragment.
                if random.one_in(2) && node.overlay.finish_writing().unwrap().0 > 0 {
                    match node.overlay.next_entry(&node.writer, b"x", b"", 0).unwrap() {
                        Piece::Fragment(fragment) => accepted.push((fragment, None)),
                        Piece::Last(entry) => assert!(!outcome(&entry).unwrap().changed),
                    }
                }
                node.overlay.undo();
                continue;
            }
            accepted.extend(node.entries(result.as_bytes(), fragment_bytes).into_iter().map(|entry| (entry, None)));
            accepted.last_mut().unwrap().1 = Some(sql);
        }
        if random.one_in(4) {
            node.overlay.begin(&node.writer, NO_LIMIT).unwrap();
            let begun = format!("BEGIN; {}", statements(random));
            self.open_transaction = execute(&node.writer, &begun).is_empty().then_some(begun);
        }
        if random.one_in(4) {
            accepted.truncate(random.below(accepted.len() + 1));
            accepted.push((Vec::new(), None));
            node.overlay.discard();
            if self.open_transaction.take().is_some() {
                let _ = node.writer.execute_batch("ROLLBACK");
            }
            self.leader = random.below(3);
        }
        for (entry, sql) in accepted {
            if let Some(sql) = sql {
                assert_eq!(execute(&self.model, &sql).as_bytes(), outcome(&entry).unwrap().result, "{sql}");
            }
            self.log.push(entry);
        }
    }

    fn disturb(&mut self) {
        let random = &mut self.random;
        let (chosen, action) = (random.below(3), random.below(12));
        if chosen == self.leader && action < 3 && self.open_transaction.take().is_some() {
            self.members[chosen].node().writer.execute_batch("ROLLBACK").unwrap();
        }
        let member = &mut self.members[chosen];
        match action {
            0 => {
                let before = member.node().database.status();
                member.open(random);
                assert_eq!(member.node().database.status(), Status { staged_bytes: 0, ..before });
            }
            1 => {
                let size = member.node().database.status().page_count as usize * PAGE_BYTES;
                member.node = None;
                assert_eq!(member.path.metadata().unwrap().len(), size as u64);
                flip(&member.path, 100 + random.below(size - 100));
                member.open(random);
                assert!(member.node().database.backup().is_some() && member.given == 0);
            }
            2 => {
                let source = &mut self.members[(chosen + 1) % 3];
                let (snapshot, expected) =
                    (source.node().database.snapshot().unwrap(), source.node().database.status());
                source.catch_up(&self.log, random);
                let member = &mut self.members[chosen];
                restore(&member.node().database, &snapshot_bytes(snapshot).unwrap()).unwrap();
                assert_eq!(member.node().database.status(), Status { staged_bytes: 0, ..expected });
                member.given = expected.applied as usize;
            }
            3 => member.node().database.empty_wal(false, &mut || ()).unwrap(),
            4 | 5 => {
                member.catch_up(&self.log, random);
                assert!(contents(&member.node().reader) == contents(&self.model));
            }
            _ => member.catch_up(&self.log[..member.given + random.below(self.log.len() - member.given + 1)], random),
        }
    }
}

fn simulate(seed: u64) {
    let directory = tempfile::tempdir().unwrap();
    let mut random = Random(seed);
    let members = (0..3).map(|id| {
        let (spill_bytes, max_wal_bytes) = (random.pick(&[0, 20_000, 4 << 20]), random.pick(&[1 << 16, 1 << 30]));
        let options = Options { spill_bytes, max_wal_bytes, ..OPTIONS };
        let mut member = Member { path: directory.path().join(format!("{id}.db")), options, node: None, given: 0 };
        member.open(&mut random);
        member
    });
    let members = members.collect();
    let mut cluster =
        Cluster { members, random, leader: 0, log: Vec::new(), model: plain(":memory:"), open_transaction: None };
    for _ in 0..60 {
        cluster.round();
        cluster.disturb();
    }
    for member in &mut cluster.members {
        member.catch_up(&cluster.log, &mut cluster.random);
    }
    let (expected_pages, expected_rows) = (pages(&cluster.members[0].node().database), contents(&cluster.model));
    for member in &cluster.members {
        assert!(pages(&member.node().database) == expected_pages);
        assert!(contents(&member.node().reader) == expected_rows);
    }
}

proptest! {
    #![proptest_config(seeded(12))]

    #[test]
    fn all_nodes_have_the_same_pages_and_the_rows_of_plain_sqlite(seed: u64) {
        simulate(seed);
    }
}
