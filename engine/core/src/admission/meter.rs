//! Times this node's state machine, from when it gets each batch, when it has applied it, and what it reports.

use std::collections::VecDeque;

use super::estimates::{MeanCost, RecentMax, UsualDuration, Work};
use super::fixed_cost::FixedCost;
use super::majority::Pace;
use crate::clock::Micros;
use crate::types::machine::BatchTime;

/// A batch has stalled after this long for each of its commands, unless the batch before was about as slow.
const STALL_PER_COMMAND_US: Micros = 200_000;
/// The limit of that time for a large batch.
const MAX_STALL_US: Micros = 1_200_000;
/// A batch that has reported progress this often is not slow because of one command.
const MANY_PROGRESS_REPORTS: u32 = 3;
/// A wait for the application is remembered for one to two of these periods, or until the next batch.
const WAIT_PERIOD_US: Micros = 2_000_000;

/// Returns for how long a batch without progress counts as load. Further time is put down to one slow command or a pause.
pub(super) fn stall_limit(count: u64, previous_duration: Micros) -> Micros {
    let by_count = count.saturating_mul(STALL_PER_COMMAND_US).min(MAX_STALL_US);
    by_count.max(previous_duration.saturating_mul(2))
}

struct Batch {
    last_index: u64,
    count: u64,
    queued_at: Micros,
}

/// The batches that have been applied since the last observation.
pub(super) struct Sample {
    pub count: u64,
    /// The time that they took, without pauses, stalls and the wait for the application to begin them.
    pub duration: Micros,
    /// The time since the first of them was queued.
    pub latency: Micros,
}

/// What the state machine has reported during the first batch.
#[derive(Default)]
struct Progress {
    reports: u32,
    /// For how long the batch had run at the last report.
    reported_after: Micros,
    /// How much of its time has counted as load.
    load: Micros,
}

#[derive(Default)]
pub(crate) struct MachineMeter {
    batches: VecDeque<Batch>,
    /// For how long the first batch has run, without pauses for snapshots.
    running_for: Micros,
    progress: Progress,
    progress_index: u64,
    previous_duration: Micros,
    observed_at: Micros,
    finished_at: Micros,
    was_paused: bool,
    /// What the state machine has reported about the batches since the last observation.
    reported: Option<BatchTime>,
    waits: RecentMax,
    usual_wait: UsualDuration,
    duration: MeanCost,
    run_time: MeanCost,
    fixed_run_time: FixedCost,
}

impl MachineMeter {
    /// Records that the state machine has been given `count` commands.
    pub fn queued(&mut self, now: Micros, last_index: u64, count: u64) {
        if count > 0 {
            self.batches.push_back(Batch { last_index, count, queued_at: now });
        }
    }

    /// Records the times of the batch that the state machine is about to answer.
    pub fn note_batch_time(&mut self, time: BatchTime) {
        let sum = self.reported.get_or_insert_default();
        sum.duration = sum.duration.saturating_add(time.duration);
        sum.run_time = sum.run_time.saturating_add(time.run_time);
    }

    /// Advances the clock, and returns how much of the elapsed time counts as load.
    pub(super) fn advance(&mut self, now: Micros, is_paused: bool) -> Micros {
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.observed_at, now));
        let was_paused = std::mem::replace(&mut self.was_paused, is_paused);
        let Some(batch) = self.batches.front().filter(|_| !was_paused) else { return 0 };

        let until_stall = stall_limit(batch.count, self.previous_duration).saturating_sub(self.time_without_progress());
        self.running_for = self.running_for.saturating_add(elapsed);
        let load = elapsed.min(until_stall);
        self.progress.load = self.progress.load.saturating_add(load);
        load
    }

    /// Notes the last index that the state machine has reported from within a batch.
    pub(super) fn note_progress(&mut self, index: u64) {
        if std::mem::replace(&mut self.progress_index, index) != index && !self.batches.is_empty() {
            self.progress.reports = self.progress.reports.saturating_add(1);
            self.progress.reported_after = self.running_for;
        }
    }

    fn time_without_progress(&self) -> Micros {
        self.running_for.saturating_sub(self.progress.reported_after)
    }

    /// Whether the current batch takes long although it advances.
    pub(super) fn has_many_costly_commands(&self) -> bool {
        self.progress.reports >= MANY_PROGRESS_REPORTS && self.time_without_progress() < MAX_STALL_US
    }

    /// Removes the batches up to `applied_index`.
    pub(super) fn take_applied(&mut self, now: Micros, applied_index: u64) -> Option<Sample> {
        let first = self.batches.front().filter(|batch| batch.last_index <= applied_index)?;
        let latency = now.saturating_sub(first.queued_at);
        let finished = self.batches.partition_point(|batch| batch.last_index <= applied_index);
        let count = self.batches.drain(..finished).map(|batch| batch.count).sum();

        let load = std::mem::take(&mut self.progress).load;
        let elapsed = std::mem::take(&mut self.running_for);
        let limit = elapsed.min(stall_limit(count, self.previous_duration)).max(load);
        self.previous_duration = elapsed;
        self.finished_at = now;

        let reported = self.reported.take().unwrap_or(BatchTime { duration: elapsed, run_time: elapsed });
        let wait = elapsed.saturating_sub(reported.duration);
        self.waits.add(now, WAIT_PERIOD_US, wait as f64);
        self.usual_wait.add(wait);

        let run_time = reported.run_time.min(limit);
        let work = self.fixed_run_time.work_of(&Sample { count, duration: run_time, latency: run_time });
        self.run_time.add(now, work, count);

        let duration = reported.duration.min(limit);
        self.duration.add(now, duration as Work, count);
        Some(Sample { count, duration, latency })
    }

    /// Returns the last index of the current batch, if that has run for longer than `limit`.
    pub(super) fn overdue_index(&self, limit: Micros) -> Option<u64> {
        self.batches.front().filter(|_| self.running_for > limit).map(|batch| batch.last_index)
    }

    /// When the state machine last finished a batch.
    pub(super) fn finished_at(&self) -> Micros {
        self.finished_at
    }

    /// The longest that the latest batches have waited for the application.
    pub(super) fn longest_wait(&self) -> Micros {
        self.waits.get(self.finished_at, WAIT_PERIOD_US) as Micros
    }

    /// How long batches keep waiting for the application. A single stall does not count.
    pub(super) fn usual_wait(&self) -> Micros {
        self.usual_wait.get()
    }

    /// The mean duration of a command.
    pub(super) fn cost(&self) -> Option<Work> {
        self.duration.get()
    }

    pub(super) fn pace(&self, index: u64) -> Pace {
        Pace { index, duration: self.duration.get().unwrap_or(1.0), run_time: self.run_time.get().unwrap_or(1.0) }
    }

    /// The mean duration of a command for this node's report, or 0 if it is unknown or the state machine is paused.
    pub fn command_ns(&self) -> u64 {
        self.nanoseconds(&self.duration)
    }

    /// The same for the mean run time.
    pub fn run_ns(&self) -> u64 {
        self.nanoseconds(&self.run_time)
    }

    fn nanoseconds(&self, mean: &MeanCost) -> u64 {
        mean.get().filter(|_| !self.was_paused).map_or(0, |cost| (cost * 1000.0) as u64)
    }
}
