//! Times the call that the state machine is running in the prepare step (S27, prepare step).
//!
//! A call's duration is counted in ticks, so a pause of the whole process does not make it slow.

use crate::clock::{Micros, micros};
use crate::local::Local;
use crate::ranking::hung_program;
use crate::types::error::{Error, ErrorCode};
use crate::types::prepare::{RunningCall, SlowCall, SlowCallState};

/// For how long a slow call is still reported after it has ended.
const REPORT_TIME: Micros = 60_000_000;

struct Timed {
    call: RunningCall,
    duration: Micros,
}

/// Unlike the step, this outlasts a change of leader, as a stuck call does.
#[derive(Default)]
pub(crate) struct CallTimer {
    answered_batch: u64,
    running: Option<Timed>,
    /// The last slow call that has ended, and when.
    ended: Option<(Timed, Micros)>,
}

impl Timed {
    fn is_slow(&self, local: &Local) -> bool {
        self.duration >= hung_program(local) / 3
    }

    fn report(&self, local: &Local, state: SlowCallState) -> SlowCall {
        SlowCall { node: local.id, name: self.call.name.clone(), state }
    }
}

impl CallTimer {
    /// Takes the last call that the state machine has begun, once per tick.
    pub fn tick(&mut self, local: &Local, begun: Option<RunningCall>) {
        let begun = begun.filter(|call| call.batch > self.answered_batch);
        match &mut self.running {
            Some(running) if begun.as_ref() == Some(&running.call) => {
                running.duration = running.duration.saturating_add(micros(local.config.tick_interval));
            }
            _ => {
                self.end_running(local);
                self.running = begun.map(|call| Timed { call, duration: 0 });
            }
        }
        self.ended.take_if(|(_, at)| local.now.saturating_sub(*at) >= REPORT_TIME);
    }

    pub fn batch_answered(&mut self, local: &Local, batch: u64) {
        self.answered_batch = batch;
        self.end_running(local);
    }

    fn end_running(&mut self, local: &Local) {
        if let Some(slow) = self.running.take().filter(|running| running.is_slow(local)) {
            self.ended = Some((slow, local.now));
        }
    }

    /// The running call, and for how long it has run.
    pub fn running(&self) -> Option<(&RunningCall, Micros)> {
        self.running.as_ref().map(|running| (&running.call, running.duration))
    }

    /// If the running call is slow, returns it with the error for its caller.
    pub fn rejection(&self, local: &Local) -> Option<(&RunningCall, Error)> {
        let Timed { call, duration } = self.running.as_ref().filter(|running| running.is_slow(local))?;
        let text = format!(
            "{} was not committed, because it had blocked node {} for {:.1} s when that node gave up leadership; move \
             slow work out of the command, or raise its timeout and hung_program",
            call.name,
            local.id,
            *duration as f64 / 1e6
        );
        Some((call, Error::not_done(ErrorCode::Timeout, text).lasting()))
    }

    /// The running call, if it is slow. `is_hung` says whether the application counts as hung.
    pub fn running_report(&self, local: &Local, is_hung: bool) -> Option<SlowCall> {
        let running = self.running.as_ref().filter(|running| running.is_slow(local))?;
        Some(running.report(local, if is_hung { SlowCallState::Stuck } else { SlowCallState::Running }))
    }

    pub fn ended_report(&self, local: &Local) -> Option<SlowCall> {
        self.ended.as_ref().map(|(ended, _)| ended.report(local, SlowCallState::Ended(ended.duration)))
    }
}
