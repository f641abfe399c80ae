//! Tests that a purged log has no byte of its old entries, and all of its other ones (S58, erasure).

use std::path::Path;

use super::tests::{append, compact, entry, hard_state, open, options, range, with_both_engines};
use super::{LogOptions, LogWrite, OpenedLog, check, open_or_create};
use crate::config::LogEngine;
use crate::entry::Entry;

with_both_engines!(
    compacted_and_replaced_entries_leave_every_file,
    a_log_at_its_quota_can_be_purged,
    an_inspection_continues_after_a_purge,
);

const SECRET: &[u8] = b"a-secret-";

fn secrets(from: u64, to: u64, term: u64, repeats: usize) -> LogWrite {
    append((from..=to).map(|index| Entry { data: SECRET.repeat(repeats).into(), ..entry(index, term, 0) }).collect())
}

fn has_secret(path: &Path) -> bool {
    match std::fs::read_dir(path) {
        Ok(listing) => listing.flatten().any(|item| has_secret(&item.path())),
        // A new segment may have been renamed meanwhile.
        Err(_) => std::fs::read(path).is_ok_and(|bytes| bytes.windows(SECRET.len()).any(|part| part == SECRET)),
    }
}

/// Fills and compacts the log several times, so that it reuses its space. Returns the last index.
fn churn(log: &mut OpenedLog, mut last: u64, term: u64) -> u64 {
    for round in 0..30 {
        let repeats = if round % 3 == 0 { 600 } else { 20 };
        log.writer.write(&[hard_state(term, 0, last), secrets(last + 1, last + 8, term, repeats)]).unwrap();
        last += 8;
        if round % 10 == 9 {
            log.writer.write(&[compact(last - 4, term, last - 4)]).unwrap();
        }
    }
    last
}

fn compacted_and_replaced_entries_leave_every_file(engine: LogEngine) {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(engine, dir.path()).unwrap();
    let mut last = 1;
    for term in [1, 3] {
        let erased = churn(&mut log, last, term);
        log.writer.write(&[secrets(erased + 1, erased + 3, term, 20)]).unwrap();
        log.writer.write(&[hard_state(term + 1, 0, erased), range(erased + 1, erased + 2, term + 1, 50)]).unwrap();
        assert!(has_secret(dir.path()));

        let sealed = log.writer.seal().unwrap().max(erased + 1);
        last = erased + 60;
        log.writer.write(&[range(erased + 3, last, term + 1, 3000), compact(sealed, term + 1, sealed)]).unwrap();
        let kept = log.reader.entries(sealed + 1, u64::MAX, u64::MAX).unwrap();
        log.writer.purge().unwrap();

        assert!(!has_secret(dir.path()));
        assert_eq!(log.reader.lost_file(), None);
        assert_eq!(kept.len() as u64, last - sealed);
        assert_eq!(log.reader.entries(sealed + 1, u64::MAX, u64::MAX).unwrap(), kept);
    }

    let first = log.writer.seal().unwrap().max(last) + 1;
    log.writer.write(&[range(last + 1, last + 5, 4, 10)]).unwrap();
    drop(log);
    check(dir.path()).unwrap();
    let log = open(engine, dir.path()).unwrap();
    assert_eq!(log.reader.entries(first, u64::MAX, u64::MAX).unwrap().len(), 5);
    assert!(!has_secret(dir.path()));
}

fn a_log_at_its_quota_can_be_purged(engine: LogEngine) {
    let dir = tempfile::tempdir().unwrap();
    let options = LogOptions { disk_quota: Some(1 << 20), ..options(engine) };
    let mut log = open_or_create(dir.path(), &options, || Ok(super::tests::founding(1))).unwrap();
    let mut last = 1;
    while log.writer.write(&[secrets(last + 1, last + 1, 1, 1000)]).is_ok() {
        last += 1;
    }
    log.writer.write(&[compact(last, 1, last)]).unwrap();

    log.writer.seal().unwrap();
    log.writer.purge().unwrap();

    assert!(!has_secret(dir.path()));
    log.writer.write(&[range(last + 1, last + 2, 1, 1000)]).unwrap();
}

fn an_inspection_continues_after_a_purge(engine: LogEngine) {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(engine, dir.path()).unwrap();
    log.writer.write(&[secrets(2, 9, 1, 1)]).unwrap();
    log.writer.seal().unwrap();
    log.writer.write(&[range(10, 12, 1, 10), compact(9, 1, 9)]).unwrap();
    let mut view = super::open_view(&dir.path().join("log")).unwrap();

    log.writer.purge().unwrap();
    log.writer.write(&[range(13, 14, 1, 10)]).unwrap();

    assert_eq!(view.entries(10, 13).unwrap().len(), 3);
}
