//! The running estimates that admission is based on.

use crate::clock::Micros;

/// Time that a state machine spends on commands, in microseconds. A cheap command takes a fraction of one.
pub(crate) type Work = f64;

/// A [`MeanCost`] covers one to two of these periods.
const COST_PERIOD_US: Micros = 500_000;
/// The least cost of a command, since a clock may not advance during a batch.
const MIN_COST: Work = 0.01;
/// A batch refutes the mean if it was expected to take this long, and was faster by that factor.
const MIN_REFUTING_WORK: Work = 50_000.0;
const REFUTING_FACTOR: f64 = 8.0;

/// The sum of the values of the last one to two periods.
#[derive(Clone, Copy, Default)]
pub(super) struct RecentSum {
    since: Micros,
    current: f64,
    previous: f64,
}

impl RecentSum {
    fn at(self, now: Micros, period: Micros) -> Self {
        match now.saturating_sub(self.since).checked_div(period) {
            Some(0) => self,
            Some(1) => RecentSum { since: self.since.saturating_add(period), current: 0.0, previous: self.current },
            _ => RecentSum { since: now, current: 0.0, previous: 0.0 },
        }
    }

    pub fn add(&mut self, now: Micros, period: Micros, value: f64) {
        *self = self.at(now, period);
        self.current += value;
    }

    pub fn get(self, now: Micros, period: Micros) -> f64 {
        let sum = self.at(now, period);
        sum.current + sum.previous
    }
}

/// The largest value of the last one to two periods.
#[derive(Clone, Copy, Default)]
pub(super) struct RecentMax(RecentSum);

impl RecentMax {
    pub fn add(&mut self, now: Micros, period: Micros, value: f64) {
        self.0 = self.0.at(now, period);
        self.0.current = self.0.current.max(value);
    }

    pub fn get(self, now: Micros, period: Micros) -> f64 {
        let periods = self.0.at(now, period);
        periods.current.max(periods.previous)
    }
}

/// The mean cost of recent commands. It keeps its value while there are none.
#[derive(Default)]
pub(super) struct MeanCost {
    work: RecentSum,
    count: RecentSum,
    mean: Option<Work>,
}

impl MeanCost {
    pub fn add(&mut self, now: Micros, work: Work, count: u64) {
        // Each such batch halves the mean, so cheap commands soon stop paying for earlier costly ones.
        let expected = self.mean.unwrap_or(0.0) * count as Work;
        if expected >= MIN_REFUTING_WORK && work * REFUTING_FACTOR < expected {
            self.work.current /= 2.0;
            self.work.previous /= 2.0;
        }

        self.work.add(now, COST_PERIOD_US, work);
        self.count.add(now, COST_PERIOD_US, count as f64);

        let count = self.count.get(now, COST_PERIOD_US).max(1.0);
        self.mean = Some(MIN_COST.max(self.work.get(now, COST_PERIOD_US) / count));
    }

    pub fn get(&self) -> Option<Work> {
        self.mean
    }
}

/// The shorter of the last two durations, so that a single stall does not count.
#[derive(Default)]
pub(super) struct UsualDuration {
    last: Option<Micros>,
    usual: Micros,
}

impl UsualDuration {
    pub fn add(&mut self, duration: Micros) {
        self.usual = self.last.replace(duration).unwrap_or(duration).min(duration);
    }

    pub fn limit_to(&mut self, duration: Micros) {
        self.usual = self.usual.min(duration);
    }

    pub fn get(&self) -> Micros {
        self.usual
    }
}
