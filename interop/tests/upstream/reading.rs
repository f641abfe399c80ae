//! Tests of `read`, `is_upstream` and `inspect`, with everything that upstream wrote, and with
//! damaged files.

use std::path::Path;

use raft::eraftpb::{ConfState, Entry};
use raftify_engine::ErrorCode;
use raftify_interop::{inspect, is_upstream, read};

use crate::directories::{COMMITTED, directory, files};

#[test]
fn everything_upstream_wrote_is_read() {
    let dir = directory("levels");
    let before = files(dir.path());
    let log = read(dir.path()).unwrap();
    let data = |n: u64| match n {
        201 => vec![7; 5000],
        202 => vec![8; 2037],
        _ => vec![n as u8; (n % 97) as usize],
    };
    let term = |n: u64| if n > 200 { 4 } else { 1 + n / 70 };
    let context = |n: u64| (n - 1).to_le_bytes().to_vec();
    let written =
        (30..=202).map(|n| Entry { index: n, term: term(n), data: data(n), context: context(n), ..Entry::default() });
    assert!(log.entries.iter().cloned().eq(written), "{:?}", log.entries);
    let voters = ConfState { voters: vec![1, 2, 3], ..ConfState::default() };
    assert_eq!((log.hard_state.term, log.hard_state.vote, log.hard_state.commit), (5, 3, 199));
    assert_eq!((&log.conf_state, log.last_index), (&voters, 202));
    let snapshot = log.snapshot.unwrap();
    assert_eq!((snapshot.index, snapshot.term, snapshot.data, snapshot.conf_state), (40, 1, vec![9; 5000], voters));
    assert!(is_upstream(dir.path()));
    inspect(dir.path(), 0, 10).unwrap();
    assert_eq!(files(dir.path()), before, "nothing was changed");
}

#[test]
fn an_empty_directory_of_upstreams_is_one_all_the_same() {
    let dir = directory("empty");
    assert!(is_upstream(dir.path()));
    let log = read(dir.path()).unwrap();
    assert_eq!(log, raftify_interop::UpstreamLog::default());
    let shown = inspect(dir.path(), 0, 10).unwrap();
    assert_eq!(shown["entries"], serde_json::json!([]));
    assert_eq!((&shown["snapshot"], &shown["first_index"]), (&serde_json::Value::Null, &serde_json::Value::Null));
}

#[test]
fn strangers_are_told_apart() {
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("absent");
    let noise = dir.path().join("noise");
    std::fs::create_dir(&noise).unwrap();
    std::fs::write(noise.join("data.mdb"), vec![0x5a; 9000]).unwrap();
    let mut log = data_file();
    log.truncate(100);
    let short = dir.path().join("short");
    std::fs::create_dir(&short).unwrap();
    std::fs::write(short.join("data.mdb"), log).unwrap();
    for (dir, code) in [
        (dir.path(), ErrorCode::WrongDirectory),
        (&missing, ErrorCode::WrongDirectory),
        (&noise, ErrorCode::CorruptData),
        (&short, ErrorCode::CorruptData),
    ] {
        assert!(!is_upstream(dir));
        for error in [read(dir).unwrap_err(), inspect(dir, 0, 1).unwrap_err()] {
            assert_eq!(error.code, code, "{error}");
            assert!(error.path.is_some());
        }
    }
}

fn data_file() -> Vec<u8> {
    std::fs::read(Path::new(COMMITTED).join("levels/data.mdb")).unwrap()
}

#[test]
fn a_damaged_file_is_an_error_and_never_a_crash() {
    let whole = data_file();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("data.mdb");
    let mut refused = 0;
    let mut look = |bytes: &[u8]| {
        std::fs::write(&file, bytes).unwrap();
        let codes = [ErrorCode::CorruptData, ErrorCode::WrongDirectory];
        for error in [read(dir.path()).err(), inspect(dir.path(), 0, u64::MAX).err()].into_iter().flatten() {
            assert!(codes.contains(&error.code), "{error}");
            refused += 1;
        }
        is_upstream(dir.path());
    };
    for end in (0..whole.len()).step_by(1024) {
        look(&whole[..end]);
    }
    // Headers, node tables and the beginnings of values lie at the two ends of a page, so more
    // bytes are damaged there.
    for page in 0..whole.len() / 4096 {
        for at in (0..40).chain((40..4096).step_by(113)).chain(4070..4096) {
            for flip in [0x01, 0x80, 0xff] {
                let mut bytes = whole.clone();
                bytes[page * 4096 + at] ^= flip;
                look(&bytes);
            }
        }
    }
    assert!(refused > 1000, "{refused}");
}

#[test]
fn a_log_is_shown_page_by_page_with_the_keys_of_ours() {
    let dir = directory("changes");
    let shown = inspect(dir.path(), 0, 2).unwrap();
    assert_eq!(shown["format"], "raftify 0.1.x");
    assert_eq!(shown["hard_state"], serde_json::json!({"term": 2, "vote": 1, "commit": 1}));
    assert_eq!(
        shown["membership"],
        serde_json::json!({
            "index": null, "voters": [1, 2], "learners": [], "members": {"2": "127.0.0.1:60062", "3": "[::1]:60063"},
        })
    );
    assert_eq!((&shown["first_index"], &shown["last_index"], &shown["next_index"]), (&1.into(), &4.into(), &3.into()));
    assert_eq!(
        shown["entries"][0],
        serde_json::json!({
            "index": 1, "term": 1, "type": "EntryNormal", "size": 2, "data": "01ff", "context": "0000000000000000",
        })
    );
    assert_eq!(shown["entries"][1]["type"], "EntryConfChangeV2");
    let rest = inspect(dir.path(), 3, 2).unwrap();
    assert_eq!((rest["entries"].as_array().unwrap().len(), &rest["next_index"]), (2, &serde_json::Value::Null));
    let none = inspect(dir.path(), 3, 0).unwrap();
    assert_eq!((none["entries"].as_array().unwrap().len(), &none["next_index"]), (0, &3.into()));
    assert_eq!(read(dir.path()).unwrap().peers[&3], "[::1]:60063");
}
