//! Detects a hung application. The node runs on its own threads, so it would otherwise remain leader while the
//! application applies no commands and answers no requests.

use std::time::Duration;

use super::Driver;

/// How long the application may take no work before clients hear of it.
const BLOCKED_AFTER: Duration = Duration::from_millis(300);

/// Counts the ticks during which the application has consumed none of its queued work. Unlike time, ticks stop when
/// the whole process is paused, for example by a debugger or a machine suspend.
#[derive(Default)]
pub(super) struct Program {
    /// The value of `Sink::untaken` at the previous tick.
    waiting: Option<u64>,
    ticks: u64,
}

impl Program {
    pub fn tick(&mut self, waiting: Option<u64>) -> u64 {
        let stood_still = waiting.is_some() && waiting == self.waiting;
        self.ticks = if stood_still { self.ticks.saturating_add(1) } else { 0 };
        self.waiting = waiting;
        self.ticks
    }
}

impl Driver {
    /// Whether the application has stopped taking work, or `None` if the sink cannot tell.
    pub(super) fn is_program_blocked(&self) -> Option<bool> {
        let stalled_for = self.options.config.duration_of(self.program.ticks);
        self.sink.reports_untaken().then_some(stalled_for >= BLOCKED_AFTER)
    }

    /// Transfers leadership while the application is hung, retrying until another node takes over. A leader with no
    /// possible successor remains leader.
    pub(super) fn watch_program(&mut self) {
        let ticks = self.program.tick(self.sink.untaken());
        let config = &self.options.config;
        self.core.is_program_hung = ticks >= config.hung_program_ticks();
        if !self.core.is_program_hung {
            return;
        }
        let seconds = config.tick_interval.as_secs_f64() * ticks as f64;
        if let Some(successor) = self.core.hand_over(&[]) {
            self.log(slog::Level::Warning, "raft", || {
                format!(
                    "the application has not read from this node for {seconds:.1} s, so its event loop may be \
                     blocked; transferring leadership to node {successor}"
                )
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Program;

    #[test]
    fn a_program_that_takes_something_or_for_which_nothing_waits_does_not_hang() {
        let mut program = Program::default();
        let seen = [None, None, Some(1), Some(1), Some(1), Some(2), Some(2), None, Some(2), Some(2)];
        assert_eq!(seen.map(|waiting| program.tick(waiting)), [0, 0, 0, 1, 2, 0, 1, 0, 0, 1]);
    }
}
