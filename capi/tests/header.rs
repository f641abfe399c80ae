//! Tests of include/raftify.h: cbindgen generates exactly this file from the crate, it is clean C99
//! and C++11, and its structs have the same layout as in Rust.
#![allow(unsafe_op_in_unsafe_fn, clippy::undocumented_unsafe_blocks)]
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_path_buf()
}

fn header() -> PathBuf {
    root().join("include/raftify.h")
}

fn compiler(variable: &str, default: &str) -> Command {
    generated();
    let mut command = Command::new(std::env::var_os(variable).unwrap_or_else(|| default.into()));
    command.args(["-Wall", "-Wextra", "-Wpedantic", "-Werror", "-I"]).arg(root().join("include"));
    command
}

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|e| panic!("{command:?}: {e}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the header that cbindgen generates from the crate. With RAFTIFY_WRITE_HEADER=1 it is
/// written to its place first, before any test reads it.
fn generated() -> &'static str {
    static HEADER: OnceLock<String> = OnceLock::new();
    HEADER.get_or_init(generate)
}

fn generate() -> String {
    let crate_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    let config = cbindgen::Config::from_file(crate_dir.join("cbindgen.toml")).unwrap();
    let bindings = cbindgen::Builder::new().with_crate(crate_dir).with_config(config).generate().unwrap();
    let mut generated = Vec::new();
    bindings.write(&mut generated);
    let generated = String::from_utf8(generated).unwrap();
    if std::env::var_os("RAFTIFY_WRITE_HEADER").is_some_and(|on| on == "1") {
        std::fs::write(header(), &generated).unwrap();
    }
    generated
}

#[test]
fn the_committed_header_is_the_generated_one() {
    let (generated, path) = (generated(), header());
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        committed == generated,
        "{} is stale: run RAFTIFY_WRITE_HEADER=1 cargo test -p raftify-capi --test header",
        path.display()
    );
}

#[test]
fn the_header_is_clean_c_and_cpp() {
    let dir = tempfile::tempdir().unwrap();
    for (variable, default, standard, name) in [
        ("CC", "cc", "-std=c99", "h.c"),
        ("CC", "cc", "-std=c17", "h.c"),
        ("CXX", "c++", "-std=c++11", "h.cpp"),
        ("CXX", "c++", "-std=c++17", "h.cpp"),
    ] {
        let is_missing = compiler(variable, default).arg("--version").output().is_err();
        if is_missing && variable == "CXX" && std::env::var("CI").as_deref() != Ok("true") {
            eprintln!("skipped {standard}: there is no C++ compiler");
            continue;
        }
        let source = dir.path().join(name);
        // The header is included twice, to test its guard, and alone, to test that it includes what
        // it needs.
        std::fs::write(&source, "#include <raftify.h>\n#include <raftify.h>\nint main(void) { return RAFTIFY_OK; }\n")
            .unwrap();
        run(compiler(variable, default).args([standard, "-fsyntax-only"]).arg(&source));
    }
}

/// Returns the program at the head of the header.
fn example() -> String {
    let lines =
        generated().lines().skip_while(|line| !line.contains("#include")).map(|line| line.trim_start_matches(" *"));
    lines
        .take_while(|line| line.is_empty() || line.starts_with("   "))
        .map(|line| format!("{}\n", line.trim_start_matches("   ")))
        .collect()
}

#[test]
fn the_example_at_the_head_of_the_header_is_clean_c() {
    let example = example();
    assert!(example.starts_with("#include <raftify.h>\n") && example.ends_with("}\n\n"), "{example}");
    let source = tempfile::tempdir().unwrap();
    let file = source.path().join("sum.c");
    std::fs::write(&file, example).unwrap();
    run(compiler("CC", "cc").args(["-std=c99", "-fsyntax-only"]).arg(&file));
}

/// The settings in the header's table, with their defaults.
fn settings() -> Vec<(&'static str, &'static str)> {
    let lines = generated().lines().skip_while(|line| !line.starts_with(" *   log_dir "));
    let row = |line: &'static str| {
        let mut words = line.strip_prefix(" *   ")?.split_whitespace();
        Some((words.next()?, words.next()?))
    };
    lines.map_while(row).collect()
}

/// `tests/repo/test_declarations.py` checks that no setting is missing.
#[test]
fn the_header_lists_each_setting_with_its_default() {
    let listed = settings();
    assert!(!listed.is_empty());
    let defaults = raftify_engine::Config::default();
    for (name, default) in listed {
        let mut config = defaults.clone();
        match (name, default) {
            ("applied_index" | "leader_timeout" | "connect_to", "-") | ("log_level", "info") | ("session", "false") => {
                continue;
            }
            ("election_timeout" | "heartbeat_interval", "-") => continue,
            // Setting one of these overrides its environment variable.
            ("secret" | "secret_file" | "token" | "token_file", "-") | ("insecure", "false") => continue,
            (_, "-") => config.set(name, "").unwrap(),
            _ => config.set(name, default).unwrap(),
        }
        // These record which settings were given.
        config.explicit_limits.clear();
        config.given_timing = Default::default();
        assert_eq!(config, defaults, "{name} is not {default} by default");
    }
}

#[test]
fn the_header_lists_every_event_with_its_keys() {
    use raftify_engine::status::{Event, Role};
    let events = [
        Event::LeaderChanged { term: 1, leader_id: None },
        Event::RoleChanged { term: 1, role: Role::Leader },
        Event::MembersChanged { index: 1, voters: vec![], learners: vec![], addresses: Default::default() },
        Event::MemberUnreachable { node_id: 1, addr: String::new(), reason: String::new() },
        Event::MemberReachable { node_id: 1, addr: String::new() },
        Event::SnapshotTaken { index: 1, size: 1 },
        Event::SnapshotInstalled { index: 1, size: 1 },
        Event::SnapshotFailed { index: 1, reason: String::new() },
        Event::SnapshotDamaged { index: 1, stands_in: 1, reason: String::new() },
        Event::SnapshotNotSent { peer: 1, index: 1, reason: String::new() },
        Event::PeerRefused { peer: 1, reason: String::new() },
        Event::DiskHung { millis: 1 },
        Event::DiskRecovered,
        Event::VersionChanged { index: 1, version: 1 },
        Event::HeldBack { version: 1, reason: String::new() },
        Event::StateDiverged { node_id: 1, index: 1 },
        Event::StatesDiffer(Default::default()),
        Event::StatesAgree { index: 1 },
        Event::StateReplaced(Default::default()),
        Event::RepairStarted { index: 1, source: 1 },
        Event::BackupSaved { index: 1, path: String::new() },
        Event::RepairFinished { index: 1, source: 1 },
    ];
    for event in events {
        // An event that is missing above makes this fail to compile.
        match event {
            Event::LeaderChanged { .. }
            | Event::RoleChanged { .. }
            | Event::MembersChanged { .. }
            | Event::MemberUnreachable { .. }
            | Event::MemberReachable { .. }
            | Event::SnapshotTaken { .. }
            | Event::SnapshotInstalled { .. }
            | Event::SnapshotFailed { .. }
            | Event::SnapshotDamaged { .. }
            | Event::SnapshotNotSent { .. }
            | Event::PeerRefused { .. }
            | Event::DiskHung { .. }
            | Event::DiskRecovered
            | Event::VersionChanged { .. }
            | Event::HeldBack { .. }
            | Event::StatesDiffer(_)
            | Event::StateReplaced(_)
            | Event::StatesAgree { .. }
            | Event::RepairStarted { .. }
            | Event::BackupSaved { .. }
            | Event::RepairFinished { .. }
            | Event::StateDiverged { .. } => {}
        }
        let json = serde_json::to_value(&event).unwrap();
        let name = json["event"].as_str().unwrap();
        let line = generated().lines().find(|line| line.starts_with(" * - ") && line.contains(name));
        let line = line.unwrap_or_else(|| panic!("the header does not list {name}"));
        for key in json.as_object().unwrap().keys().filter(|key| *key != "event") {
            assert!(line.contains(key.as_str()), "{name} has the key {key}, which the header does not name: {line}");
        }
    }
}

/// Returns the text that stands above a function.
fn text_of(function: &str) -> &'static str {
    let above = generated().split(&format!("{function}(")).next().unwrap();
    above.rsplit("/**").next().unwrap()
}

/// Adds the keys of a JSON value and of all objects in it, except those that are ids.
fn keys(value: &serde_json::Value, found: &mut Vec<String>) {
    for (key, value) in value.as_object().into_iter().flatten() {
        if key.parse::<u64>().is_err() {
            found.push(key.clone());
        }
        keys(value, found);
    }
}

#[test]
fn the_header_names_the_keys_of_its_json_and_every_role() {
    use raftify_engine::request::{SnapshotInfo, Ticket};
    use raftify_engine::status::{FormatStatus, PeerStatus, Role, Status, VersionStatus};
    use raftify_engine::verification::{PassProgress, RepairPhase, RepairStatus, VerificationStatus};
    let peer = PeerStatus {
        addr: String::new(),
        match_index: None,
        lag: None,
        connected: true,
        last_seen: None,
        refused: None,
        connection_error: Some(String::new()),
        release: Some(String::new()),
    };
    let status = Status {
        node_id: 1,
        addr: String::new(),
        role: Role::Leader,
        term: 1,
        leader_id: None,
        last_index: 1,
        commit_index: 1,
        applied_index: 1,
        snapshot_index: 1,
        voters: vec![],
        learners: vec![],
        peers: [(2, peer)].into(),
        error: None,
        uptime: None,
        log_time_ahead: None,
        cluster: None,
        versions: Some(VersionStatus {
            in_force: 1,
            since_index: 1,
            known: [(1, vec![1])].into(),
            hashes: [(1, String::new())].into(),
            refused: true,
        }),
        format: Some(FormatStatus { active: 1, since_index: 1, supported: [(1, 2)].into(), waiting_for: vec![1] }),
        languages: Some(String::new()),
        disk: None,
        quota: Some(raftify_engine::status::QuotaStatus { size: 0, limit: None, enforced: false }),
        code_notice: Some(String::new()),
        store_notice: Some(String::new()),
        store_alarm: Some(String::new()),
        switch_blocker: Some(String::new()),
        switch_check_index: Some(0),
        release: Some(String::new()),
        security: Some(raftify_engine::status::SecurityStatus::Secret),
        certificate_expires: Some(1),
        certificate_renewal_due: Some(1),
        certificate_path: Some(Default::default()),
        replies: Some(raftify_engine::status::ReplyStatus { size: 1, limit: 1, delayed: 1, dropped: 1 }),
        shares: vec![raftify_engine::status::ShareStatus {
            resource: raftify_engine::status::Resource::Memory,
            name: String::new(),
            limit: 1,
            used: None,
            within: None,
        }],
        slow_members: vec![Default::default()],
        overloaded: false,
        sustained_overload: false,
        overload_timeouts: 0,
        failing_tasks: vec![Default::default()],
        awaited_voters: vec![2],
        other_code: [(2, String::new())].into(),
        canary: Some(raftify_engine::releases::CanaryStatus { difference: Default::default(), healing: false }),
        outvoted: Some(Default::default()),
        verification: Some(VerificationStatus {
            running: Some(PassProgress { started_index: 1, slices: 1, progress: 0.5 }),
            last: Some(Default::default()),
            replaced_states: vec![Default::default()],
            ..Default::default()
        }),
        erasure: Some(Default::default()),
        repair: Some(RepairStatus {
            index: 1,
            source: 1,
            waiting_for: vec![],
            phase: RepairPhase::Done,
            backup: None,
            error: None,
        }),
    };
    let ticket = Ticket {
        reserved_id: 1,
        raft_addr: String::new(),
        leader_id: 1,
        leader_addr: String::new(),
        peers: Default::default(),
        incarnation: String::new(),
    };
    let snapshot = SnapshotInfo { index: 1, term: 1, size: 1, path: String::new() };
    let mut error = std::ptr::null_mut();
    // SAFETY: every pointer is NULL or a place for what the call gives out.
    let error = unsafe {
        raftify_capi::raftify_config_validate(std::ptr::null(), &mut error);
        let text = std::ffi::CStr::from_ptr(raftify_capi::raftify_error_json(error)).to_str().unwrap().to_owned();
        raftify_capi::raftify_error_free(error);
        serde_json::from_str(&text).unwrap()
    };
    for (function, json) in [
        ("raftify_error_json", error),
        ("raftify_node_status", serde_json::to_value(status).unwrap()),
        ("raftify_reserve_id", serde_json::to_value(ticket).unwrap()),
        ("raftify_snapshot", serde_json::to_value(snapshot).unwrap()),
    ] {
        let mut found = Vec::new();
        keys(&json, &mut found);
        for key in found {
            assert!(text_of(function).contains(&format!("\"{key}\"")), "the text of {function} does not name {key}");
        }
    }
    for role in
        [Role::Leader, Role::Follower, Role::Candidate, Role::Learner, Role::Waiting, Role::Removed, Role::Stopped]
    {
        let name = serde_json::to_string(&role).unwrap();
        assert!(text_of("raftify_node_status").contains(&name), "the header does not name the role {name}");
    }
}

/// The structs in the order of raftify_struct_layout.
const STRUCTS: [(&str, &[&str]); 9] = [
    ("raftify_event", &["token", "index", "term", "data", "len", "source", "kind", "status", "count", "reserved"]),
    ("raftify_entry", &["index", "term", "time_us", "offset", "len", "wanted", "token"]),
    ("raftify_proposal", &["token", "data", "len"]),
    ("raftify_peer", &["id", "addr", "addr_len"]),
    ("raftify_member_change", &["kind", "reserved", "id", "addr", "addr_len"]),
    (
        "raftify_machine",
        &[
            "struct_size",
            "reserved",
            "user_data",
            "apply",
            "snapshot",
            "restore",
            "destroy",
            "query",
            "state_size",
            "frees_space",
            "digest",
        ],
    ),
    ("raftify_outcome", &["index", "data", "len", "failed", "reserved"]),
    ("raftify_digest_part", &["label", "label_len", "hash", "hash_len", "finer", "finer_len"]),
    (
        "raftify_digest",
        &[
            "parts",
            "count",
            "next",
            "next_len",
            "failure",
            "failure_len",
            "progress",
            "seconds",
            "abstains",
            "reserved",
        ],
    ),
];

fn layout(which: u32) -> Vec<usize> {
    let mut numbers = vec![0; 32];
    // SAFETY: there is room for 32 numbers.
    let n = unsafe { raftify_capi::raftify_struct_layout(which, numbers.as_mut_ptr(), numbers.len()) };
    numbers.truncate(n);
    numbers
}

/// Compiles a C program that is valid only if its structs have the layout that the library reports.
#[test]
fn the_structs_lie_in_c_as_the_library_reports() {
    let mut source = String::from("#include <raftify.h>\n");
    let mut assertion = |condition: String| {
        source += &format!("typedef char a{}[({condition}) ? 1 : -1];\n", source.len());
    };
    for (which, (name, fields)) in STRUCTS.iter().enumerate() {
        let numbers = layout(u32::try_from(which).unwrap());
        assert_eq!(numbers.len(), 1 + fields.len(), "{name}");
        assertion(format!("sizeof({name}) == {}", numbers[0]));
        for (field, offset) in fields.iter().zip(&numbers[1..]) {
            assertion(format!("offsetof({name}, {field}) == {offset}"));
        }
    }
    source += "int main(void) { return 0; }\n";
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("layout.c");
    std::fs::write(&file, source).unwrap();
    run(compiler("CC", "cc").args(["-std=c99", "-fsyntax-only"]).arg(&file));
}

/// These numbers stay as they are: a struct that grows breaks every program that was compiled
/// before. Only raftify_machine may grow at its end, because each object says its own size.
#[cfg(target_pointer_width = "64")]
#[test]
fn the_layout_of_abi_1_is_as_it_was() {
    let table: [&[usize]; 9] = [
        &[64, 0, 8, 16, 24, 32, 40, 48, 52, 56, 60],
        &[48, 0, 8, 16, 24, 32, 36, 40],
        &[24, 0, 8, 16],
        &[24, 0, 8, 16],
        &[32, 0, 4, 8, 16, 24],
        &[80, 0, 4, 8, 16, 24, 32, 40, 48, 56, 64, 72],
        &[32, 0, 8, 16, 24, 28],
        &[48, 0, 8, 16, 24, 32, 40],
        &[72, 0, 8, 16, 24, 32, 40, 48, 56, 64, 68],
    ];
    for (which, numbers) in (0..).zip(table) {
        assert_eq!(layout(which), numbers, "{}", STRUCTS[which as usize].0);
    }
    assert!(layout(9).is_empty());
    // SAFETY: with a capacity of 0 nothing is written.
    assert_eq!(unsafe { raftify_capi::raftify_struct_layout(0, std::ptr::null_mut(), 0) }, 11);
}

/// Bindings in cffi's ABI mode cut their declarations out of the header: they drop comments and
/// preprocessor lines, and keep the numbers.
#[test]
fn every_line_of_the_header_is_within_what_a_binding_can_parse() {
    let header = generated();
    for line in header.lines().filter(|line| line.starts_with("#define") && !line.contains("RAFTIFY_H")) {
        let value = line.split_whitespace().nth(2).unwrap_or_default();
        assert!(value.parse::<i64>().is_ok(), "not a plain number: {line}");
    }
    assert!(!header.contains("enum "), "an enum has no fixed size");
    assert!(!header.contains("# Safety"), "a heading for Rust in a text for C");
}
