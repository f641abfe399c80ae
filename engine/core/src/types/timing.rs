//! Converts `election_timeout` and `heartbeat_interval` from seconds to ticks.
//!
//! If nothing is given in ticks, a short election timeout also shortens the tick, and with it the
//! heartbeat. The result does not depend on the order in which the settings arrive.

use std::time::Duration;

use super::error::{Error, Result};

pub(super) const DEFAULT_TICK: Duration = Duration::from_millis(100);
pub(super) const DEFAULT_ELECTION_TICKS: u64 = 10;
pub(super) const DEFAULT_HEARTBEAT_TICKS: u64 = 2;
pub(super) const DEFAULT_ELECTION_TIMEOUT: Duration = DEFAULT_TICK.saturating_mul(DEFAULT_ELECTION_TICKS as u32);
pub(super) const MIN_TICK: Duration = Duration::from_millis(1);
pub(super) const MAX_ELECTION_TICKS: u64 = 1_000_000;

/// The timing settings as they were given by name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GivenTiming {
    pub(super) election_timeout: Option<Duration>,
    pub(super) heartbeat_interval: Option<Duration>,
    pub(super) tick_interval: Option<Duration>,
    pub(super) election_tick: Option<u64>,
    pub(super) heartbeat_tick: Option<u64>,
    /// Whether `min_election_tick` or `max_election_tick` is set.
    pub(super) has_election_range: bool,
}

impl GivenTiming {
    pub(super) fn has_seconds(&self) -> bool {
        self.election_timeout.is_some() || self.heartbeat_interval.is_some()
    }

    /// Whether the tick follows from the election timeout. Bindings may pass the default tick
    /// although their user did not set it.
    pub(super) fn derives_tick(&self) -> bool {
        self.election_timeout.is_some()
            && self.tick_interval.is_none_or(|tick| tick == DEFAULT_TICK)
            && self.heartbeat_tick.is_none()
            && !self.has_election_range
    }

    pub(super) fn tick(&self) -> Duration {
        match self.election_timeout.filter(|_| self.derives_tick()) {
            Some(timeout) => (timeout / DEFAULT_ELECTION_TICKS as u32).clamp(MIN_TICK, DEFAULT_TICK),
            None => self.tick_interval.unwrap_or(DEFAULT_TICK),
        }
    }

    pub(super) fn election_ticks(&self) -> u64 {
        match self.election_timeout {
            Some(timeout) => self.ticks_in(timeout),
            None => self.election_tick.unwrap_or(DEFAULT_ELECTION_TICKS),
        }
    }

    pub(super) fn heartbeat_ticks(&self) -> u64 {
        let Some(interval) = self.heartbeat_interval else {
            return self.heartbeat_tick.unwrap_or(DEFAULT_HEARTBEAT_TICKS);
        };
        let ticks = self.ticks_in(interval);
        if self.election_timeout.is_some_and(|timeout| interval < timeout) {
            // Rounding must not make the two equal.
            return ticks.min(self.election_ticks().saturating_sub(1)).max(1);
        }
        ticks
    }

    /// Rounds up to whole ticks, except for the error of a decimal fraction.
    fn ticks_in(&self, span: Duration) -> u64 {
        const TOLERANCE: f64 = 1e-5;
        let ticks = span.as_secs_f64() / self.tick().as_secs_f64();
        ((ticks - TOLERANCE).ceil() as u64).max(1)
    }

    /// Checks the settings in seconds, so that an error names a setting that was given.
    pub(super) fn validate(&self) -> Result<()> {
        for (name, seconds, other, ticks) in [
            ("election_timeout", self.election_timeout, "election_tick", self.election_tick),
            ("heartbeat_interval", self.heartbeat_interval, "heartbeat_tick", self.heartbeat_tick),
        ] {
            if let (Some(_), Some(ticks)) = (seconds, ticks) {
                return Err(Error::config(name, format!("it conflicts with {other} ({ticks}); set only one of them")));
            }
        }

        let span = |ticks| self.tick().saturating_mul(u32::try_from(ticks).unwrap_or(u32::MAX));
        let (election, heartbeat) = (self.election_ticks(), self.heartbeat_ticks());
        match (self.election_timeout, self.heartbeat_interval) {
            (Some(timeout), _) if election > MAX_ELECTION_TICKS => {
                let text = format!("{timeout:?} is too long; use at most {:?}", span(MAX_ELECTION_TICKS));
                Err(Error::config("election_timeout", text))
            }
            (Some(timeout), _) if election <= heartbeat => {
                let text = format!(
                    "{timeout:?} is not above the heartbeat interval ({:?}); use five times that or more",
                    span(heartbeat)
                );
                Err(Error::config("election_timeout", text))
            }
            (None, Some(interval)) if election <= heartbeat => {
                let text = format!(
                    "{interval:?} is too long for the election timeout ({:?}); use a fifth of that or less",
                    span(election)
                );
                Err(Error::config("heartbeat_interval", text))
            }
            _ => Ok(()),
        }
    }
}
