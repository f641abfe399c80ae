//! Tracks the current latency of log syncs, which is the only reliable measure of how busy the disk is.
//!
//! The latency of a direct write is not a reliable measure. In a virtual machine, or behind a caching controller,
//! the write completes at memory speed and the next sync pays for it (measured: 0.3 ms per piece, while syncs take
//! 20 ms instead of 0.2 ms).
//!
//! There is one value per process. Its nodes usually share a disk, and the value only affects the pace of
//! background work.

use std::fs::File;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Measurements older than this are ignored.
const RECENT: Duration = Duration::from_secs(1);

/// The duration of the last sync, and when it finished relative to `ORIGIN`, in microseconds. The pair is not
/// updated atomically, so a reader may be off by one sync.
static TOOK: AtomicU64 = AtomicU64::new(0);
static AT: AtomicU64 = AtomicU64::new(0);
static ORIGIN: OnceLock<Instant> = OnceLock::new();

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

fn since_origin(now: Instant) -> u64 {
    micros(now.saturating_duration_since(*ORIGIN.get_or_init(Instant::now)))
}

/// Syncs a log's file like `File::sync_data`, and remembers how long that took.
pub(crate) fn sync_data(file: &File) -> io::Result<()> {
    let begun = Instant::now();
    let synced = file.sync_data();
    TOOK.store(micros(begun.elapsed()), Ordering::Relaxed);
    AT.store(since_origin(Instant::now()), Ordering::Relaxed);
    synced
}

/// Returns how long the latest sync took, or zero if there was none in the last second.
pub(crate) fn newest() -> Duration {
    let age = since_origin(Instant::now()).saturating_sub(AT.load(Ordering::Relaxed));
    if age > micros(RECENT) {
        return Duration::ZERO;
    }
    Duration::from_micros(TOOK.load(Ordering::Relaxed))
}
