//! Logs the calls that block a node in the prepare step (S27, prepare step).

use crate::prepare::{SlowCall, SlowCallState};

/// The calls of the last update.
#[derive(Default)]
pub(super) struct SlowCallLog(Vec<SlowCall>);

/// Whether they are the same news, so that a command that is slow every time does not flood the log.
fn is_repetition(one: &SlowCall, other: &SlowCall) -> bool {
    let is_same_state = std::mem::discriminant(&one.state) == std::mem::discriminant(&other.state);
    one.node == other.node && one.name == other.name && is_same_state
}

impl SlowCallLog {
    /// Returns the messages to log. A call that is merely slow is logged when it ends, with its duration.
    pub fn update(&mut self, calls: Vec<SlowCall>) -> Vec<String> {
        let known = std::mem::replace(&mut self.0, calls);
        let is_news = |call: &&SlowCall| {
            call.state != SlowCallState::Running && !known.iter().any(|other| is_repetition(call, other))
        };
        self.0.iter().filter(is_news).map(SlowCall::to_string).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::SlowCallState::{Ended, Running, Stuck};
    use super::*;

    #[test]
    fn a_command_that_keeps_being_slow_is_logged_once_and_again_when_it_is_stuck() {
        let mut log = SlowCallLog::default();
        let updates: [&[SlowCallState]; 6] =
            [&[Running], &[Ended(1)], &[Running, Ended(1)], &[Ended(2)], &[Stuck, Ended(2)], &[Stuck]];
        let counts = updates.map(|states| {
            log.update(states.iter().map(|&state| SlowCall { node: 1, name: "a".into(), state }).collect()).len()
        });
        assert_eq!(counts, [0, 1, 0, 0, 1, 0]);
    }
}
