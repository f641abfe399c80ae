//! Tests of the real log with crashes and failing disks. A child process writes a story, which
//! follows from a seed number. Meanwhile `shim.c` kills the child, lets its calls fail, or records
//! them. Then the log is opened as after a restart, and must hold what the story says.
//!
//! ```text
//!  child:  open ─► find the place in the story ─► acknowledge ─► write the next part ─► acknowledge ─► …
//!  parent: breaks change n, for every n, or lets the power fail at any moment ─► opens the log:
//!          it holds at least all acknowledged parts, at most one more, and nothing else
//! ```

mod disk;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use super::model_tests::{Model, Op, write_of};
use super::open::{OpenedLog, check};
use super::tests::{open, with_both_engines};
use crate::config::LogEngine;
use crate::core::Rng;
use crate::error::{Committed, ErrorCode};
use crate::log_state::LogWrite;
use disk::{Change, Disk, Kept, read_trace};

with_both_engines!(
    child_that_writes_its_story,
    a_process_killed_at_any_change_loses_nothing,
    a_failing_disk_stops_the_log_for_good_and_loses_nothing,
    a_power_loss_at_any_moment_loses_nothing_that_was_acknowledged,
    a_kill_and_then_a_power_loss_lose_nothing_that_was_believed,
    a_directory_that_was_made_with_its_parents_is_found_after_a_power_loss,
    a_directory_that_was_put_there_by_hand_is_durable_once_it_is_believed,
    a_log_that_does_not_sync_is_found_out,
    an_erasure_loses_nothing_wherever_it_is_interrupted,
);

const CHILD: &str = "RAFTIFY_TEST_CRASH_CHILD";
const STORY: &str = "RAFTIFY_TEST_CRASH_STORY";
const ACKS: &str = "DISK_ACKS";
/// The story in which an erasure follows each part.
const ERASING_SEED: u64 = 58;

/// The writes of a test, part by part, and models of the log before the first part and after each
/// one.
struct Story {
    parts: Vec<Vec<LogWrite>>,
    models: Vec<Model>,
}

impl Story {
    fn new(seed: u64, parts: usize) -> Self {
        let mut rng = Rng::new(seed);
        let mut model = Model::new();
        let mut story = Story { parts: Vec::new(), models: vec![model.clone()] };
        for _ in 0..parts {
            let mut part: Vec<LogWrite> =
                (0..rng.range(1, 4)).map(|_| write_of(&drawn(&mut rng), &mut model)).collect();
            // Every part ends with a new term. The length of the log alone would not tell the parts
            // apart.
            let back = rng.range(0, 3);
            part.push(write_of(
                &Op::Append { back, count: rng.range(1, 9), size: size(&mut rng), new_term: true },
                &mut model,
            ));
            story.parts.push(part);
            story.models.push(model.clone());
        }
        story
    }

    /// Returns the number of parts that this log holds; `None` if it fits no part of the story.
    fn place(&self, log: &OpenedLog) -> Option<usize> {
        self.models.iter().position(|model| model.difference(log).is_none())
    }
}

fn size(rng: &mut Rng) -> usize {
    match rng.range(0, 4) {
        0 => 0,
        1 => rng.range(1500, 9000) as usize,
        _ => rng.range(1, 300) as usize,
    }
}

fn drawn(rng: &mut Rng) -> Op {
    match rng.range(0, 10) {
        0..5 => {
            Op::Append { back: rng.range(0, 4), count: rng.range(1, 20), size: size(rng), new_term: rng.chance(0.2) }
        }
        5 | 6 => Op::Commit { up: rng.range(0, 30) },
        7 => Op::Cluster { up: rng.range(0, 9) },
        8 => Op::Compact { snapshot: rng.range(0, 40), to: rng.range(0, 40) },
        _ => Op::Install { beyond: rng.range(0, 4) },
    }
}

/// The process under the shim. As an ordinary test it does nothing.
fn child_that_writes_its_story(engine: LogEngine) {
    let Ok(dir) = std::env::var(CHILD) else { return };
    let numbers: Vec<u64> = std::env::var(STORY).unwrap().split(',').map(|n| n.parse().unwrap()).collect();
    let story = Story::new(numbers[0], numbers[1] as usize);
    let acks = std::env::var_os(ACKS).unwrap();
    let mut acks = std::fs::OpenOptions::new().append(true).create(true).open(acks).unwrap();
    let mut say = |what: String| acks.write_all(format!("{what}\n").as_bytes()).unwrap();
    let mut log = match open(engine, Path::new(&dir)) {
        Ok(log) => log,
        Err(error) => return say(format!("refused {}", error.code.name())),
    };
    let place = story.place(&log).expect("the log is at some part of its story");
    say(format!("{place}"));
    for (number, part) in story.parts.iter().enumerate().skip(place) {
        let mut result = log.writer.write(part);
        if result.as_ref().is_err_and(|e| (e.code, e.committed) == (ErrorCode::DiskFull, Committed::No)) {
            // The lack of space was found before anything was written, so the same part may be
            // tried again.
            result = log.writer.write(part);
        }
        if let Err(error) = result {
            say(format!("failed {}", error.code.name()));
            // S10 (stop after a failed write): the log stays stopped, whatever the disk does now.
            let again = log.writer.write(part);
            let stays = again.as_ref().err().is_some_and(|e| e.code == error.code);
            return say(format!("{} {:?}", if stays { "stays" } else { "goes on" }, again));
        }
        say(format!("{}", number + 1));
        if numbers[0] == ERASING_SEED {
            // A step that has broken the log shows in the next write. A purge is refused unless the story has compacted.
            let _ = log.writer.purge();
            let _ = log.writer.seal();
        }
    }
}

fn shim() -> &'static Path {
    static BUILT: OnceLock<(tempfile::TempDir, PathBuf)> = OnceLock::new();
    &BUILT
        .get_or_init(|| {
            let dir = tempfile::tempdir().unwrap();
            let (source, library) = (dir.path().join("shim.c"), dir.path().join("shim.so"));
            std::fs::write(&source, include_str!("shim.c")).unwrap();
            let built = Command::new("cc")
                .args(["-shared", "-fPIC", "-O1", "-o"])
                .arg(&library)
                .arg(&source)
                .args(["-ldl", "-lpthread"])
                .status();
            assert!(built.is_ok_and(|status| status.success()), "a C compiler is needed");
            (dir, library)
        })
        .1
}

/// Makes a directory, in memory if possible. Here the shim decides which syncs count, not the disk.
fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// One log, and the processes that run on it.
struct Bench {
    engine: LogEngine,
    root: tempfile::TempDir,
    /// The path of the node's directory below the directory that the shim watches.
    below: &'static str,
    seed: u64,
    story: Story,
}

impl Bench {
    fn new(engine: LogEngine, seed: u64, parts: usize) -> Self {
        Bench { engine, root: directory(), below: "", seed, story: Story::new(seed, parts) }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn log(&self) -> PathBuf {
        self.path("node")
    }

    /// Runs the child on the log, and breaks change number `at` if asked to. Returns the lines that
    /// the child acknowledged.
    fn run(&self, fault: Option<(&str, usize)>) -> Vec<String> {
        let acks = self.path("acks");
        let _ = std::fs::remove_file(&acks);
        let module = if self.engine == LogEngine::Lmdb { "lmdb" } else { "segment" };
        let mut child = Command::new(std::env::current_exe().unwrap());
        child
            .args(["--exact", &format!("log::crash_tests::{module}::child_that_writes_its_story"), "--nocapture"])
            .env("LD_PRELOAD", shim())
            .env("DISK_DIR", self.log())
            .env("DISK_TRACE", self.path("trace"))
            .env(ACKS, &acks)
            .env(CHILD, self.log().join(self.below))
            .env(STORY, format!("{},{}", self.seed, self.story.parts.len()))
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        if let Some((fault, at)) = fault {
            child.env("DISK_FAULT", fault).env("DISK_AT", at.to_string());
        }
        let status = child.status().unwrap();
        let said = std::fs::read_to_string(&acks).unwrap_or_default();
        let said: Vec<String> = said.lines().map(str::to_string).collect();
        use std::os::unix::process::ExitStatusExt;
        assert!(status.success() || status.signal() == Some(9), "the child ended with {status}: {said:?}");
        said
    }

    fn trace(&self) -> Vec<Change> {
        let bytes = std::fs::read(self.path("trace")).unwrap_or_default();
        read_trace(&bytes, self.log().to_str().unwrap())
    }

    /// Counts the changes that can be broken, which marks and new files cannot.
    fn changes(&self) -> usize {
        self.trace().iter().filter(|change| !matches!(change, Change::Mark(_) | Change::Create(_))).count()
    }

    /// Checks that the log in `dir` has at least the acknowledged parts and at most one more, and
    /// that it takes the next parts of the story.
    fn must_hold(&self, dir: &Path, acknowledged: Option<usize>, what: &dyn std::fmt::Display) {
        let dir = &dir.join(self.below);
        let mut log = open(self.engine, dir).unwrap_or_else(|e| panic!("{what}: the log does not open: {e}"));
        let Some(place) = self.story.place(&log) else {
            let model = &self.story.models[acknowledged.unwrap_or(0)];
            panic!("{what}: no part of the story; after part {acknowledged:?}: {:?}", model.difference(&log));
        };
        let least = acknowledged.unwrap_or(0);
        assert!(
            (least..=least + 1).contains(&place),
            "{what}: {acknowledged:?} was acknowledged and the log is at {place}"
        );
        for part in self.story.parts.iter().skip(place).take(2) {
            log.writer.write(part).unwrap_or_else(|e| panic!("{what}: the log takes nothing any more: {e}"));
        }
        drop(log);
        let log = open(self.engine, dir).unwrap();
        let end = (place + 2).min(self.story.parts.len());
        assert_eq!(self.story.models[end].difference(&log), None, "{what}");
        drop(log);
        check(dir).unwrap_or_else(|e| panic!("{what}: {e}"));
    }
}

/// Returns the number of the last part that was acknowledged.
fn acknowledged(said: &[String]) -> Option<usize> {
    said.iter().rev().find_map(|line| line.parse().ok())
}

fn a_process_killed_at_any_change_loses_nothing(engine: LogEngine) {
    let whole = Bench::new(engine, 1, 12);
    whole.run(None);
    let changes = whole.changes();
    assert!(changes > 40, "{changes}");
    for fault in ["kill", "killed", "torn"] {
        for at in 0..changes {
            let bench = Bench::new(engine, 1, 12);
            let said = bench.run(Some((fault, at)));
            bench.must_hold(&bench.log(), acknowledged(&said), &format!("{fault} at change {at}"));
        }
    }
}

fn a_failing_disk_stops_the_log_for_good_and_loses_nothing(engine: LogEngine) {
    let whole = Bench::new(engine, 2, 12);
    whole.run(None);
    let changes = whole.changes();
    for fault in ["eio", "enospc", "short"] {
        for at in 0..changes {
            let bench = Bench::new(engine, 2, 12);
            let what = format!("{fault} at change {at}");
            let said = bench.run(Some((fault, at)));
            for line in &said {
                assert!(!line.starts_with("goes on"), "{what}: {said:?} (S10)");
                if let Some(code) = line.strip_prefix("refused ").or(line.strip_prefix("failed ")) {
                    let codes = [ErrorCode::Storage, ErrorCode::DiskFull].map(ErrorCode::name);
                    assert!(codes.contains(&code), "{what}: {line}");
                }
            }
            bench.must_hold(&bench.log(), acknowledged(&said), &what);
        }
    }
}

/// Lets the power fail at every change of a trace, in several ways.
fn lose_power_everywhere(bench: &Bench, changes: &[Change], from: usize, rng: &mut Rng) {
    let mut disk = Disk::default();
    let mut acked = None;
    for (at, change) in changes.iter().enumerate() {
        if at >= from {
            for kept in [Kept::Nothing, Kept::All, Kept::Some, Kept::Some] {
                let crashed = directory();
                disk.lose_power(Some(change), kept, rng, crashed.path());
                bench.must_hold(
                    crashed.path(),
                    acked,
                    &format!("power loss ({kept:?}) at change {at}, {}", brief(change)),
                );
            }
        }
        disk.carry_out(change);
        if let Change::Mark(line) = change {
            acked = line.trim().parse().ok().or(acked);
        }
    }
}

fn brief(change: &Change) -> String {
    let mut text = format!("{change:?}");
    text.truncate(120);
    text
}

fn a_power_loss_at_any_moment_loses_nothing_that_was_acknowledged(engine: LogEngine) {
    for seed in [3, 4] {
        let bench = Bench::new(engine, seed, 20);
        let said = bench.run(None);
        assert_eq!(acknowledged(&said), Some(20), "{said:?}");
        lose_power_everywhere(&bench, &bench.trace(), 0, &mut Rng::new(seed));
    }
}

/// S58 (erasure).
fn an_erasure_loses_nothing_wherever_it_is_interrupted(engine: LogEngine) {
    const PARTS: usize = 4;
    let whole = Bench::new(engine, ERASING_SEED, PARTS);
    assert_eq!(acknowledged(&whole.run(None)), Some(PARTS));
    lose_power_everywhere(&whole, &whole.trace(), 0, &mut Rng::new(ERASING_SEED));
    for fault in ["killed", "enospc"] {
        for at in 0..whole.changes() {
            let bench = Bench::new(engine, ERASING_SEED, PARTS);
            let said = bench.run(Some((fault, at)));
            bench.must_hold(&bench.log(), acknowledged(&said), &format!("{fault} at change {at}"));
        }
    }
}

/// S5 (sync before trusting): if a directory's name is not durable in its parent, everything below
/// it is lost too.
fn a_directory_that_was_made_with_its_parents_is_found_after_a_power_loss(engine: LogEngine) {
    let bench = || {
        let bench = Bench { below: "raft/logs/node-1", ..Bench::new(engine, 7, 2) };
        std::fs::create_dir(bench.log()).unwrap();
        bench
    };
    let mut rng = Rng::new(7);
    let whole = bench();
    let said = whole.run(None);
    assert_eq!(acknowledged(&said), Some(2), "{said:?}");
    lose_power_everywhere(&whole, &whole.trace(), 0, &mut rng);
    // The same must hold if an earlier process was killed while it made the directories.
    for at in 0..10 {
        let bench = bench();
        bench.run(Some(("killed", at)));
        let said = bench.run(None);
        assert_eq!(acknowledged(&said), Some(2), "after a kill behind change {at}: {said:?}");
        let trace = bench.trace();
        lose_power_everywhere(&bench, &trace, trace.len() - 1, &mut rng);
    }
}

/// S5 (sync before trusting): an operator puts a copy of a directory in place by hand, and syncs
/// nothing.
fn a_directory_that_was_put_there_by_hand_is_durable_once_it_is_believed(engine: LogEngine) {
    let origin = Bench::new(engine, 8, 24);
    origin.run(None);
    let bench = Bench { below: "node-1", ..Bench::new(engine, 8, 27) };
    std::fs::create_dir(bench.log()).unwrap();
    let mut changes = Vec::new();
    copy(&origin.log(), &bench.log(), bench.below, &mut changes);
    let said = bench.run(None);
    assert_eq!(acknowledged(&said), Some(27), "{said:?}");
    changes.extend(bench.trace());
    let believed = changes.iter().position(|change| matches!(change, Change::Mark(_))).unwrap();
    lose_power_everywhere(&bench, &changes, believed + 1, &mut Rng::new(8));
}

/// Copies a directory to `name` below `root`, and records the changes.
fn copy(from: &Path, root: &Path, name: &str, changes: &mut Vec<Change>) {
    let to = root.join(name);
    std::fs::create_dir(&to).unwrap();
    changes.push(Change::Mkdir(name.into()));
    for item in std::fs::read_dir(from).unwrap() {
        let from = item.unwrap().path();
        let path = format!("{name}/{}", from.file_name().unwrap().to_str().unwrap());
        if from.is_dir() {
            copy(&from, root, &path, changes);
            continue;
        }
        let data = std::fs::read(&from).unwrap();
        std::fs::write(root.join(&path), &data).unwrap();
        changes.push(Change::Create(path.clone()));
        changes.push(Change::Write { path, offset: 0, data, through: false });
    }
}

/// S5 (sync before trusting): data that can be read after a kill need not be on the disk. But a
/// process that has opened the log may promise them.
fn a_kill_and_then_a_power_loss_lose_nothing_that_was_believed(engine: LogEngine) {
    let whole = Bench::new(engine, 5, 8);
    whole.run(None);
    let changes = whole.changes();
    let mut rng = Rng::new(5);
    for _ in 0..12 {
        let at = rng.range(0, changes as u64) as usize;
        let bench = Bench::new(engine, 5, 8);
        bench.run(Some((["kill", "killed", "torn"][at % 3], at)));
        let before = bench.trace().len();
        let said = bench.run(None);
        assert_eq!(acknowledged(&said), Some(8), "after a kill at change {at}: {said:?}");
        lose_power_everywhere(&bench, &bench.trace(), before, &mut rng);
    }
}

/// LMDB follows its newest meta page, and writes the next commit over the older one. So a commit
/// that was never proven must be durably out of the way before the next one begins.
#[test]
fn lmdb_a_commit_that_was_never_proven_is_out_of_the_way_before_the_next_one_is_begun() {
    let whole = Bench::new(LogEngine::Lmdb, 9, 6);
    whole.run(None);
    let is_proof = |change: &Change| match change {
        Change::Write { path, offset, .. } => path == "log/data.mdb" && offset % 4096 == 192,
        _ => false,
    };
    let trace = whole.trace();
    let changes = trace.iter().filter(|change| !matches!(change, Change::Mark(_) | Change::Create(_)));
    let proofs: Vec<usize> = changes.enumerate().filter(|(_, change)| is_proof(change)).map(|(at, _)| at).collect();
    assert!(proofs.len() >= 5, "{proofs:?}");
    let mut rng = Rng::new(9);
    for at in proofs {
        let bench = Bench::new(LogEngine::Lmdb, 9, 6);
        // The commit's pages and its meta page are there, but no proof of them.
        bench.run(Some(("kill", at)));
        let before = bench.trace().len();
        let said = bench.run(None);
        assert_eq!(acknowledged(&said), Some(6), "after a kill at change {at}: {said:?}");
        // The trace ends where the next commit is acknowledged.
        let mut trace = bench.trace();
        let mut marks = (before..trace.len()).filter(|n| matches!(trace[*n], Change::Mark(_)));
        let end = marks.nth(1).unwrap_or(trace.len());
        trace.truncate(end);
        for _ in 0..3 {
            lose_power_everywhere(&bench, &trace, before, &mut rng);
        }
    }
}

/// Shows that these tests find errors: a log that does not sync, or that does not sync the
/// directory of new names, is found out.
fn a_log_that_does_not_sync_is_found_out(engine: LogEngine) {
    let bench = Bench::new(engine, 6, 6);
    bench.run(None);
    let honest = bench.trace();
    type Lie = fn(&Change) -> Option<Change>;
    let lies: [(&str, Lie); 2] = [
        ("no sync", |change| match change {
            Change::Sync(_) => None,
            Change::Write { path, offset, data, .. } => {
                Some(Change::Write { path: path.clone(), offset: *offset, data: data.clone(), through: false })
            }
            other => Some(other.clone()),
        }),
        ("no sync of directories", |change| match change {
            Change::SyncDir(_) => None,
            other => Some(other.clone()),
        }),
    ];
    for (what, lie) in lies {
        let changes: Vec<Change> = honest.iter().filter_map(lie).collect();
        assert!(changes.len() < honest.len(), "{what}: there was nothing to leave out");
        let run = || lose_power_everywhere(&bench, &changes, 0, &mut Rng::new(6));
        assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).is_err(), "{what} is not found");
    }
}
