//! Tests with upstream running in processes of its own. They run the program of `interop/upstream`,
//! which `make test-upstream` builds.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use raftify_engine::ErrorCode;
use raftify_engine::log;
use raftify_interop::{import, inspect, read};

use crate::directories::{COMMITTED, directory, files};
use crate::importing::{import_at, options};
use crate::ours::{Ours, free_addr};
use crate::shipped::check;

fn program() -> OsString {
    std::env::var_os("RAFTIFY_UPSTREAM").expect("RAFTIFY_UPSTREAM names the program; make test-upstream sets it")
}

fn upstream(command: &str, dir: &Path) -> Command {
    let mut upstream = Command::new(program());
    upstream.arg(command).arg(dir);
    upstream
}

/// A running node of upstream's.
struct Theirs {
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Theirs {
    fn start(dir: &Path) -> Theirs {
        let mut process = upstream("run", dir).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (input, output) = (process.stdin.take().unwrap(), BufReader::new(process.stdout.take().unwrap()));
        let mut theirs = Theirs { process, input, output };
        assert_eq!(theirs.says(), "the node runs");
        theirs
    }

    fn says(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    fn propose(&mut self, number: usize, command: &[u8]) {
        self.input.write_all(&[command, b"\n"].concat()).unwrap();
        assert_eq!(self.says(), format!("command {number} is applied"));
    }

    fn stop(self) {
        let Theirs { mut process, input, output } = self;
        drop(input);
        assert!(process.wait().unwrap().success());
        drop(output);
    }
}

#[test]
#[ignore = "runs upstream: make test-upstream"]
fn a_running_node_is_looked_at_but_not_imported_and_then_goes_on_as_one_of_ours() {
    let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut theirs = Theirs::start(old.path());
    let commands: Vec<Vec<u8>> = (1..=30).map(|n| vec![b'a' + n; 5000]).collect();
    for (command, number) in commands.iter().zip(1..) {
        theirs.propose(number, command);
        if number % 3 == 0 {
            assert_eq!(inspect(old.path(), 0, 5).unwrap()["membership"]["voters"], serde_json::json!([1]));
            read(old.path()).unwrap();
        }
    }
    let error = import_at(old.path(), new.path()).unwrap_err();
    assert_eq!(error.code, ErrorCode::DirectoryInUse);
    assert!(error.message.contains(&theirs.process.id().to_string()), "{error}");
    theirs.stop();

    let before = files(old.path());
    let addr = free_addr();
    let report = import(old.path(), new.path(), &options(&addr, &[])).unwrap();
    assert_eq!((report.commands, report.snapshot), (30, None));
    assert_eq!(files(old.path()), before, "upstream's directory stays as it was");
    let node = Ours::start(new.path(), 1, &addr, &[(1, &addr)]);
    node.propose(b"first of ours");
    assert_eq!(node.lines(), [commands, vec![b"first of ours".to_vec()]].concat());
    node.close();
}

#[test]
#[ignore = "runs upstream: make test-upstream"]
fn many_large_entries_are_imported_in_several_writes() {
    let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    assert!(upstream("large", old.path()).status().unwrap().success());
    let report = import_at(old.path(), new.path()).unwrap();
    assert_eq!((report.commands, report.newly_committed, report.term), (9010, 10, 3));
    let checked = log::check(&new.path().join("node-1")).unwrap();
    assert_eq!((checked.last_index, checked.hard_state.commit, checked.bytes), (9011, 9011, 9 * 9000 + (20 << 20)));
}

#[test]
#[ignore = "runs upstream: make test-upstream"]
fn every_directory_is_read_as_upstream_reads_it() {
    let situations = std::fs::read_dir(COMMITTED).unwrap().map(|item| item.unwrap().file_name());
    for situation in situations.map(|name| name.into_string().unwrap()) {
        let dir = directory(&situation);
        let ours = read(dir.path()).unwrap();
        let said = upstream("read", dir.path()).output().unwrap();
        assert!(said.status.success(), "{situation}: {}", String::from_utf8_lossy(&said.stderr));
        // Both sides use the messages of raft-proto, so the fields have the same names.
        let entries = ours.entries.iter().map(|entry| format!("{entry:?}"));
        let lines = [format!("{:?}", ours.hard_state), format!("{:?}", ours.conf_state)].into_iter().chain(entries);
        assert!(lines.eq(String::from_utf8(said.stdout).unwrap().lines()), "{situation}");
    }
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "looks into upstream: make test-upstream"]
fn the_check_of_the_library_finds_upstream_where_it_is() {
    // One file with both programs in it looks as if this program were linked with upstream.
    let both = tempfile::NamedTempFile::new().unwrap();
    for program in [std::env::current_exe().unwrap(), program().into()] {
        std::io::copy(&mut File::open(program).unwrap(), &mut both.as_file()).unwrap();
    }
    let found = check(both.path());
    assert_eq!(found.status.code(), Some(1));
    let listed = String::from_utf8(found.stderr).unwrap();
    for part in ["raftify-0.1.82", "jopemachine", "tonic-0.9.", "h2-0.3."] {
        assert!(listed.contains(part), "{part}: {listed}");
    }
}
