//! Kills, forks, a full disk and other owners of locks. A test that needs another process runs itself again.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use super::super::damage::with_suffix;
use super::*;

const PATH_VARIABLE: &str = "RAFTIFY_TEST_DATABASE";

/// Returns the database's path if this process is a test's child.
fn path_in_child() -> Option<PathBuf> {
    std::env::var_os(PATH_VARIABLE).map(PathBuf::from)
}

fn spawn(test: &str, path: &Path) -> Child {
    let test = format!("{}::{test}", module_path!().split_once("::").unwrap().1);
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args([&test, "--exact", "--nocapture"]).env(PATH_VARIABLE, path);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
}

/// Returns the numbers that a child prints after "reached".
fn progress(child: &mut Child) -> impl Iterator<Item = u64> + use<> {
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(|line| line.unwrap());
    lines.filter_map(|line| line.split_once("reached ")?.1.parse().ok())
}

/// Applies batches that store their own index, with restores and checkpoints between them.
fn write_until_killed(path: &Path) -> ! {
    let node = Node::with_options(path, Options { max_wal_bytes: 1 << 16, ..OPTIONS });
    loop {
        let index = node.database.status().applied + 1000;
        let change = format!(
            "REPLACE INTO t VALUES ({index} % 17000, noise({index}, {index} * 7 % 90001)); PRAGMA user_version = {index}; {}",
            if index.is_multiple_of(5000) { "VACUUM" } else { "" }
        );
        let entries = node.prepare(&change);
        let indexes = index + 1 - entries.len() as u64..;
        node.database.apply(&indexes.zip(entries.iter().map(Vec::as_slice)).collect::<Vec<_>>(), 0).unwrap();
        println!("reached {index}");
        match index % 7000 {
            0 => restore(&node.database, &snapshot_bytes(node.database.snapshot().unwrap()).unwrap()).unwrap(),
            3000 => node.database.empty_wal(false, &mut || ()).unwrap(),
            _ => {}
        }
    }
}

#[test]
fn a_killed_node_resumes_at_its_last_batch() {
    if let Some(path) = path_in_child() {
        write_until_killed(&path);
    }
    let (_directory, path) = new_path();
    Node::open(&path).run(&fill(1, 1));
    Node::open(&path).database.reached(1000).unwrap();
    let mut random = Random(1);
    for _ in 0..seeded(20).cases {
        let mut child = spawn("a_killed_node_resumes_at_its_last_batch", &path);
        let mut reports = progress(&mut child);
        let reached = reports.nth(random.below(8)).unwrap();
        // This chooses the moment of the kill, and waits for nothing.
        std::thread::sleep(Duration::from_micros(random.below(3000) as u64));
        child.kill().unwrap();
        child.wait().unwrap();
        let node = Node::open(&path);
        let applied = node.database.status().applied;
        assert!(node.database.backup().is_none() && applied >= reports.last().unwrap_or(reached));
        assert_eq!(number(&node.reader, "PRAGMA user_version") as u64, applied);
        contents(&node.reader);
    }
}

fn limit_file_size(bytes: libc::rlim_t) {
    // SAFETY: the limit is a valid struct, and only this test runs in the process.
    unsafe {
        libc::signal(libc::SIGXFSZ, libc::SIG_IGN);
        let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        libc::getrlimit(libc::RLIMIT_FSIZE, &mut limit);
        assert_eq!(
            libc::setrlimit(libc::RLIMIT_FSIZE, &libc::rlimit { rlim_cur: bytes.min(limit.rlim_max), ..limit }),
            0
        );
    }
}

#[test]
fn a_full_disk_fails_a_command_or_stops_the_node_without_damage() {
    let Some(path) = path_in_child() else {
        let (_directory, path) = new_path();
        let child = spawn("a_full_disk_fails_a_command_or_stops_the_node_without_damage", &path);
        return assert!(child.wait_with_output().unwrap().status.success());
    };
    let source = Node::open(&with_suffix(&path, ".source"));
    let log = [source.run(&fill(1, 1)), source.run(&fill(100, 3000))];
    let snapshot = snapshot_bytes(source.database.snapshot().unwrap()).unwrap();
    let expected = pages(&source.database);
    drop(source); // its checkpoints would exceed the limit too
    Node::open(&path).apply(&log[0]).unwrap();
    // With little memory staging fails, and otherwise the write-ahead log does.
    for spill_bytes in [0, 4 << 20] {
        let node = Node::with_options(&path, Options { spill_bytes, ..OPTIONS });
        limit_file_size(100_000);
        if spill_bytes == 0 {
            node.overlay.begin(&node.writer, NO_LIMIT).unwrap();
            assert!(node.writer.execute_batch(&fill(100, 3000)).is_err());
            assert_eq!(node.overlay.failure().map(|error| error.kind()), Some(ErrorKind::DiskFull));
            node.prepare(&fill(1, 1));
            assert_eq!(kind(node.apply(&log[1])), Some(ErrorKind::DiskFull));
            assert_eq!((node.database.check().is_ok(), node.database.status().staged_bytes), (true, 0));
        } else {
            assert!(restore(&node.database, &snapshot).is_err());
            assert!(node.database.check().is_err());
        }
        assert_eq!(number(&node.reader, "SELECT count(*) FROM t"), 1);
        drop(node);
        let node = Node::with_options(&path, Options { spill_bytes, ..OPTIONS });
        assert!(node.apply(&log[1]).is_err());
        limit_file_size(libc::RLIM_INFINITY);
    }
    let node = Node::open(&path);
    assert_eq!((node.database.status().applied, node.database.backup()), (1, None));
    node.apply(&log[1]).unwrap();
    assert!(pages(&node.database) == expected);
}

#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
mod syncs {
    use super::*;

    /// Runs `work` on a thread whose syncs fail, as do those of the threads that it starts.
    fn with_failing_syncs<T: Send>(work: impl FnOnce() -> T + Send) -> T {
        let step = |code: u32, k: u32, jt: u8| libc::sock_filter { code: code as u16, jt, jf: 0, k };
        let jump_if = |call: libc::c_long, steps| step(libc::BPF_JMP | libc::BPF_JEQ, call as u32, steps);
        let mut filter = [
            step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
            jump_if(libc::SYS_fsync, 2),
            jump_if(libc::SYS_fdatasync, 1),
            step(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
            step(libc::BPF_RET, libc::SECCOMP_RET_ERRNO | libc::EIO as u32, 0),
        ];
        let filtered = move || {
            let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
            // SAFETY: the program is valid during the call, which copies it.
            unsafe {
                assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_u64, 0_u64, 0_u64, 0_u64), 0);
                assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, u64::from(libc::SECCOMP_MODE_FILTER), &program), 0);
            }
            work()
        };
        std::thread::scope(|scope| scope.spawn(filtered).join().unwrap())
    }

    #[test]
    fn a_failed_sync_stops_the_database_and_has_it_rebuilt() {
        for place in ["background checkpoint", "blocking checkpoint", "commit"] {
            let (_directory, path) = new_path();
            let entries = Node::open(&path).run(&fill(10, 2000));
            let open = || Database::open(&path, OPTIONS).unwrap();
            let database = if place == "background checkpoint" { with_failing_syncs(open) } else { open() };
            match place {
                "background checkpoint" => wait_until(|| database.check().is_err()),
                "blocking checkpoint" => assert!(with_failing_syncs(|| database.empty_wal(false, &mut || ())).is_err()),
                _ => assert!(with_failing_syncs(|| database.reached(100)).is_err()),
            }
            assert_eq!(kind(database.reached(200)), Some(ErrorKind::SyncFailed), "{place}");
            drop(database);
            let node = Node::open(&path);
            assert!(node.database.backup().is_some(), "{place}");
            node.apply(&entries).unwrap();
        }
    }
}

#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
mod locks {
    use std::fs::File;
    use std::io::Read;
    use std::os::fd::AsRawFd;

    use super::*;

    /// The bytes that SQLite locks: in the database for reading, and in the shared-memory file for writing.
    const READ_BYTE: i64 = (1 << 30) + 2;
    const WRITE_BYTE: i64 = 120;

    fn open(path: &Path) -> File {
        File::options().read(true).write(true).open(path).unwrap()
    }

    /// Runs a lock command on one byte, and returns whether it has succeeded.
    fn try_lock(file: &File, command: i32, kind: i32, byte: i64) -> bool {
        let range = libc::flock { l_type: kind as _, l_whence: 0, l_start: byte, l_len: 1, l_pid: 0 };
        // SAFETY: the file is open, and the command takes a pointer to a `flock`.
        unsafe { libc::fcntl(file.as_raw_fd(), command, &range) == 0 }
    }

    #[test]
    fn another_sqlite_in_this_process_sees_our_locks_and_cannot_release_them() {
        let (_directory, path) = new_path();
        let node = Node::open(&path);
        for _ in 0..2 {
            assert!(!try_lock(&open(&path), libc::F_SETLK, libc::F_WRLCK, READ_BYTE));
            assert!(!try_lock(&open(&with_suffix(&path, "-shm")), libc::F_SETLK, libc::F_WRLCK, WRITE_BYTE));
        }
        node.run(&fill(1, 1));
    }

    #[test]
    fn another_process_cannot_take_the_write_lock_between_two_transactions() {
        let (_directory, path) = new_path();
        let (node, shared) = (Node::open(&path), open(&with_suffix(&path, "-shm")));
        node.run(&fill(1, 1));
        let takes_lock = || try_lock(&shared, libc::F_SETLK, libc::F_WRLCK, WRITE_BYTE);
        assert!(!node.database.with(|file, _| file.restart(|_| takes_lock())).unwrap());
        drop(node);
        assert!(takes_lock());
    }

    #[test]
    fn closing_keeps_the_locks_and_the_wal_of_another_sqlite_in_this_process() {
        let (_directory, path) = new_path();
        let (node, other, probe) = (Node::open(&path), open(&path), open(&path));
        assert!(try_lock(&other, libc::F_SETLK, libc::F_RDLCK, READ_BYTE));
        drop(node);
        assert!(with_suffix(&path, "-wal").exists());
        assert!(!try_lock(&probe, libc::F_OFD_SETLK, libc::F_WRLCK, READ_BYTE));
        drop(other);
        assert!(try_lock(&probe, libc::F_OFD_SETLK, libc::F_WRLCK, READ_BYTE));
    }

    #[test]
    fn a_forked_child_neither_releases_the_lock_nor_keeps_it_after_its_parent_dies() {
        if let Some(path) = path_in_child() {
            let _node = Node::open(&path);
            // SAFETY: the new process only reads from a pipe until the test closes it, and then exits.
            unsafe {
                if libc::fork() == 0 {
                    let report = b"reached 1\n";
                    libc::write(1, report.as_ptr().cast(), report.len());
                    libc::read(0, [0u8].as_mut_ptr().cast(), 1);
                    libc::_exit(0);
                }
            }
            return drop(std::io::stdin().read(&mut [0]));
        }
        let (_directory, path) = new_path();
        let test = "locks::a_forked_child_neither_releases_the_lock_nor_keeps_it_after_its_parent_dies";
        let mut parent = spawn(test, &path);
        let _keeps_the_child_alive = parent.stdin.take();
        progress(&mut parent).next().unwrap();
        assert_eq!(kind(Database::open(&path, OPTIONS)), Some(ErrorKind::InUse));
        parent.kill().unwrap();
        parent.wait().unwrap();
        Node::open(&path).run(&fill(1, 1));
    }
}
