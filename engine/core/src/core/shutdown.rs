//! How far a node has got in closing (S39, admission) and in stopping gracefully (S41, graceful stop).

use crate::clock::Micros;
use crate::graceful_stop::GracefulStop;

/// It only advances. A close that was not preceded by a graceful stop ends in `Closing`.
pub(crate) enum Shutdown {
    NotBegun,
    /// The node lets the commands that it has accepted get into the log.
    Closing(Closing),
    /// It also brings its log to the point where a snapshot covers every command.
    Graceful(Closing, GracefulStop),
}

/// The first step of a close or of a graceful stop.
#[derive(Clone, Copy)]
pub(crate) struct Closing {
    /// The node waits only for the requests before this one.
    pub next_request: u64,
    pub waits_until: Micros,
}

impl Shutdown {
    pub fn closing(&self) -> Option<Closing> {
        match self {
            Shutdown::NotBegun => None,
            Shutdown::Closing(closing) | Shutdown::Graceful(closing, _) => Some(*closing),
        }
    }

    pub fn end_wait_for_commands(&mut self) {
        if let Shutdown::Closing(closing) | Shutdown::Graceful(closing, _) = self {
            closing.waits_until = 0;
        }
    }

    /// Advances from `Closing`, and has no effect in the other phases.
    pub fn begin_graceful_stop(&mut self, stop: GracefulStop) {
        if let Shutdown::Closing(closing) = *self {
            *self = Shutdown::Graceful(closing, stop);
        }
    }

    pub fn is_graceful(&self) -> bool {
        matches!(self, Shutdown::Graceful(..))
    }

    pub fn graceful_stop(&self) -> Option<&GracefulStop> {
        match self {
            Shutdown::Graceful(_, stop) => Some(stop),
            Shutdown::NotBegun | Shutdown::Closing(_) => None,
        }
    }

    pub fn graceful_stop_mut(&mut self) -> Option<&mut GracefulStop> {
        match self {
            Shutdown::Graceful(_, stop) => Some(stop),
            Shutdown::NotBegun | Shutdown::Closing(_) => None,
        }
    }
}
