//! Histograms of how long a node takes to sync its log and to commit, for the node's metrics.
//!
//! They cost a few atomic additions per sync. Commits cost less, because only one is measured at a time.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The upper bounds of the buckets, in microseconds. An extra bucket counts values above the last bound.
const BOUNDS: [u64; 15] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000,
];

/// A histogram that any thread may add to.
#[derive(Default)]
pub(super) struct Histogram {
    counts: [AtomicU64; BOUNDS.len() + 1],
    micros: AtomicU64,
}

impl Histogram {
    pub(super) fn observe(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        if let Some(count) = self.counts.get(BOUNDS.partition_point(|bound| *bound < micros)) {
            count.fetch_add(1, Relaxed);
        }
        self.micros.fetch_add(micros, Relaxed);
    }

    fn read(&self) -> HistogramCounts {
        HistogramCounts {
            counts: self.counts.iter().map(|count| count.load(Relaxed)).collect(),
            seconds: self.micros.load(Relaxed) as f64 / 1e6,
        }
    }
}

/// The histograms of one node.
#[derive(Default)]
pub(crate) struct Histograms {
    pub(super) sync: Histogram,
    pub(super) commit: Histogram,
}

impl Histograms {
    pub(super) fn read(&self) -> Durations {
        Durations {
            bounds: BOUNDS.iter().map(|bound| *bound as f64 / 1e6).collect(),
            sync: self.sync.read(),
            commit: self.commit.read(),
        }
    }
}

/// The number of durations in each bucket, and their sum.
#[derive(Clone, Debug, PartialEq, serde::Serialize)]
pub struct HistogramCounts {
    /// One count per bound, and one for values above the last bound. The counts are not cumulative.
    pub counts: Vec<u64>,
    pub seconds: f64,
}

/// A node's sync and commit latencies since it started.
#[derive(Clone, Debug, PartialEq, serde::Serialize)]
pub struct Durations {
    /// The upper bounds of the buckets, in seconds.
    pub bounds: Vec<f64>,
    /// Writes to the log, each with its sync.
    pub sync: HistogramCounts,
    /// The time from appending an entry to the leader's log until it is committed. It is measured only
    /// while this node is the leader, for one entry at a time.
    pub commit: HistogramCounts,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_counts_in_the_first_bucket_that_holds_it() {
        let times = Histograms::default();
        for micros in [0, 100, 101, 5_000_000, 5_000_001] {
            times.sync.observe(Duration::from_micros(micros));
        }
        let read = times.read();
        assert_eq!((read.sync.counts.len(), read.bounds.len()), (16, 15));
        let filled: Vec<_> = read.sync.counts.iter().enumerate().filter(|(_, count)| **count > 0).collect();
        assert_eq!(filled, [(0, &2), (1, &1), (14, &1), (15, &1)]);
        assert!((read.sync.seconds - 10.000_202).abs() < 1e-9);
        assert_eq!(read.commit.counts.iter().sum::<u64>(), 0);
    }
}
