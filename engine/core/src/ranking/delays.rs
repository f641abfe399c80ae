//! Measures how long this node's work waits for its disk, its application and its process (S42, choice of leader).
//!
//! Time is divided into intervals, each with one delay. A member reports their median, so a single stall does not make
//! it slow. It also reports their upper quartile, so it does not look fast if it stalls only a little less often.

use std::cmp::Reverse;
use std::collections::VecDeque;

use crate::clock::{Micros, micros};
use crate::local::Local;
use crate::types::member_report::{Delay, DelayCause};

const INTERVAL_US: Micros = 500_000;
const WINDOW_INTERVALS: usize = 16;
/// How long a delay lasts before it shows in the median.
pub(super) const DETECTION_US: Micros = INTERVAL_US * WINDOW_INTERVALS as u64 / 2;
/// One pause of the process counts for at most this many intervals.
const MAX_SKIPPED_INTERVALS: u64 = 4;

/// The waits of one kind in the current interval.
#[derive(Default)]
struct Waits {
    count: u64,
    total: Micros,
    /// The sum of the waits, each weighted with its share of the interval.
    weighted: Micros,
}

impl Waits {
    fn add(&mut self, wait: Micros) {
        self.count = self.count.saturating_add(1);
        self.total = self.total.saturating_add(wait);
        self.weighted = self.weighted.saturating_add(wait.saturating_mul(wait.min(INTERVAL_US)) / INTERVAL_US);
    }

    fn take_mean(&mut self) -> Micros {
        let Waits { count, total, .. } = std::mem::take(self);
        total.checked_div(count).unwrap_or(0)
    }

    /// Like the mean, but many short waits cannot hide one that has filled most of the interval.
    fn take_typical(&mut self) -> Micros {
        let weighted = self.weighted;
        self.take_mean().max(weighted)
    }
}

/// Times a worker that completes numbered items in order. The time in its queue does not count, because that grows
/// with the load.
#[derive(Default)]
pub(crate) struct ServiceTimer {
    waits: Waits,
    busy_since: Option<Micros>,
    completed: u64,
    pending: u64,
}

impl ServiceTimer {
    pub fn update(&mut self, now: Micros, completed: u64, pending: u64) {
        let items = completed.saturating_sub(self.completed);
        if let Some(since) = self.busy_since.take_if(|_| items > 0) {
            self.waits.add(now.saturating_sub(since) / items);
        }
        self.busy_since = (pending > 0).then(|| self.busy_since.unwrap_or(now));
        (self.completed, self.pending) = (completed, pending);
    }

    fn take_typical(&mut self, now: Micros) -> Micros {
        let unfinished = self.busy_since.and_then(|since| now.saturating_sub(since).checked_div(self.pending));
        self.waits.take_typical().max(unfinished.unwrap_or(0))
    }
}

#[derive(Clone, Copy)]
struct Interval {
    /// The longest delay that neither a snapshot nor other work explains.
    unexplained: (Micros, DelayCause),
    /// The same without the application's delays.
    of_host: (Micros, DelayCause),
    longest: Micros,
}

#[derive(Default)]
pub(crate) struct Delays {
    pub syncs: ServiceTimer,
    pub commands: ServiceTimer,
    /// Whether commands may have waited in this interval for work that other members do not have, such as queries.
    pub has_other_work: bool,
    application_waits: Waits,
    late_ticks: Waits,
    application_wait: Micros,
    /// The part of that wait for which no running call of the prepare step accounts.
    unexcused_wait: Micros,
    /// Whether such a call accounts for the wait now.
    pub is_running_batch: bool,
    interval_number: Option<u64>,
    /// The newest one is first.
    intervals: VecDeque<Interval>,
    delay: Option<Delay>,
}

impl Delays {
    /// `None` until this node has run for long enough to tell.
    pub fn delay(&self) -> Option<Delay> {
        self.delay
    }

    pub fn application_peak(&self) -> Micros {
        let delays = self.intervals.iter().map(|interval| interval.unexplained);
        delays.filter(|(_, cause)| *cause == DelayCause::Application).max().map_or(0, |(delay, _)| delay)
    }

    /// Returns the delay if it still exceeded `min_ms` in the latest interval.
    pub fn current_delay(&self, min_ms: u64) -> Option<Delay> {
        self.delay.filter(|_| self.intervals.front().is_some_and(|latest| latest.unexplained.0 / 1000 > min_ms))
    }

    /// Like [`Self::current_delay`], for the disk and the process alone.
    pub fn current_host_delay(&self, min_ms: u64) -> Option<Delay> {
        self.intervals.front().filter(|latest| latest.of_host.0 / 1000 > min_ms)?;
        self.summarize(|interval| interval.of_host)
    }

    /// For how long the application has accepted no work, without pauses of the whole process.
    pub fn application_wait(&self) -> Micros {
        self.application_wait
    }

    pub fn unexcused_wait(&self) -> Micros {
        self.unexcused_wait
    }

    pub fn note_late_tick(&mut self, late: Micros) {
        self.late_ticks.add(late);
        for timer in [&mut self.syncs, &mut self.commands] {
            timer.busy_since = timer.busy_since.map(|since| since.saturating_add(late));
        }
    }

    pub fn note_application_wait(&mut self, local: &Local, wait: Micros, is_excused: bool) {
        let tick = micros(local.config.tick_interval);
        self.application_wait = wait.min(self.application_wait.saturating_add(tick));
        self.unexcused_wait = if is_excused { 0 } else { wait.min(self.unexcused_wait.saturating_add(tick)) };
        self.is_running_batch = is_excused;

        // On average, a tick sees a short wait when half of it is over.
        let remainder = self.unexcused_wait.min(tick);
        self.application_waits.add(self.unexcused_wait.saturating_add(remainder));
    }

    pub fn tick(&mut self, now: Micros, is_busy_with_snapshot: bool) {
        let number = now / INTERVAL_US;
        let ended = number.saturating_sub(self.interval_number.replace(number).unwrap_or(number));
        if ended == 0 {
            return;
        }

        let process = (self.late_ticks.take_typical(), DelayCause::Process);
        let disk = (self.syncs.take_typical(now), DelayCause::Disk);
        let application = (self.application_waits.take_mean(), DelayCause::Application);
        let commands = (self.commands.take_typical(now), DelayCause::Application);
        let without_commands = process.max(disk).max(application);
        let longest = without_commands.max(commands);

        let has_other_work = std::mem::take(&mut self.has_other_work);
        let unexplained = if is_busy_with_snapshot {
            process
        } else if has_other_work {
            without_commands
        } else {
            longest
        };

        let of_host = if is_busy_with_snapshot { process } else { process.max(disk) };

        for _ in 0..ended.min(MAX_SKIPPED_INTERVALS) {
            self.intervals.push_front(Interval { unexplained, of_host, longest: longest.0 });
        }
        self.intervals.truncate(WINDOW_INTERVALS);
        self.delay = self.summarize(|interval| interval.unexplained);
    }

    fn summarize(&self, delay_of: impl Fn(&Interval) -> (Micros, DelayCause) + Copy) -> Option<Delay> {
        let mut intervals = Vec::from(self.intervals.clone());
        intervals.sort_by_key(|interval| Reverse(delay_of(interval)));
        let slower_half = intervals.get(..WINDOW_INTERVALS / 2)?;
        let median = delay_of(slower_half.last()?).0;
        let causes = slower_half.iter().map(|interval| delay_of(interval).1);
        let cause = causes.clone().max_by_key(|cause| causes.clone().filter(|other| other == cause).count())?;

        intervals.sort_by_key(|interval| Reverse(interval.longest));
        let quartile = intervals.get(WINDOW_INTERVALS / 4 - 1)?.longest;
        Some(Delay { median_ms: median / 1000, upper_quartile_ms: quartile / 1000, cause: cause.into() })
    }
}
