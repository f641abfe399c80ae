//! Measures the disk of a node's directory (S38, disk space).

use std::path::Path;

use crate::disk::DiskUsage;
use crate::log::files::{disk_space, LOG_DIR};
use crate::snapshots::SnapshotDir;

/// The space of a file system that reports none. It fits into a signed integer.
const UNLIMITED_BYTES: u64 = 1 << 62;

/// Files that cannot be listed count as empty.
pub(super) fn measure(directory: &Path) -> DiskUsage {
    let log_files = std::fs::read_dir(directory.join(LOG_DIR)).into_iter().flatten().flatten();
    let log = log_files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
    let (whole, unfinished_snapshots) = SnapshotDir::beside(directory).sizes();
    // The free space is measured last, so that a growing snapshot is never counted before it has taken its space.
    let (free, size) = disk_space(directory).unwrap_or((UNLIMITED_BYTES, UNLIMITED_BYTES));
    DiskUsage {
        free,
        size,
        log,
        snapshots: whole.iter().sum::<u64>().saturating_add(unfinished_snapshots),
        older_snapshots: whole.iter().rev().skip(1).sum(),
        unfinished_snapshots,
    }
}
