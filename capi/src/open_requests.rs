//! Tracks the unanswered requests to a pull-form state machine. A duplicate or mismatched answer is rejected by the
//! call that submits it, and never reaches the node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raftify_engine::machine::MachineRequest;
use raftify_engine::{Error, Result};

use crate::pointer::invalid;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Apply,
    Prepare,
    Snapshot,
    Restore,
    Digest,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Apply => "APPLY",
            Kind::Prepare => "PREPARE",
            Kind::Snapshot => "SNAPSHOT",
            Kind::Restore => "RESTORE",
            Kind::Digest => "DIGEST",
        }
    }
}

#[derive(Default)]
pub(crate) struct OpenRequests(Mutex<State>);

/// When the application took a request's record from the queue. The record and the open request share it.
#[derive(Clone, Default)]
pub(crate) struct DrainTime(Arc<Mutex<Option<Instant>>>);

impl DrainTime {
    pub(crate) fn set(&self, at: Instant) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(at);
    }

    fn get(&self) -> Option<Instant> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
struct State {
    open: BTreeMap<u64, (Kind, DrainTime)>,
    last_answered_at: Option<Instant>,
}

fn unknown(id: u64, wanted: &[Kind]) -> Error {
    let names: Vec<&str> = wanted.iter().map(|kind| kind.name()).collect();
    invalid(format!("no {} with id {id} is waiting for a reply", names.join(" or ")))
}

impl OpenRequests {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a pending request. Call this before the request becomes visible.
    pub(crate) fn opened(&self, request: &MachineRequest) -> DrainTime {
        let kind = match request {
            MachineRequest::Apply(_) => Kind::Apply,
            MachineRequest::Prepare(_) => Kind::Prepare,
            MachineRequest::Snapshot { .. } => Kind::Snapshot,
            MachineRequest::Restore { .. } => Kind::Restore,
            MachineRequest::Digest { .. } => Kind::Digest,
        };
        let drain_time = DrainTime::default();
        self.lock().open.insert(request.id(), (kind, drain_time.clone()));
        drain_time
    }

    /// Checks that the request is pending, and leaves it pending. Used for partial answers.
    pub(crate) fn check(&self, id: u64, kind: Kind) -> Result<()> {
        match self.lock().open.get(&id) {
            Some((open, _)) if *open == kind => Ok(()),
            _ => Err(unknown(id, &[kind])),
        }
    }

    /// Removes the request from the list, so that only this caller can answer it.
    pub(crate) fn answered(&self, id: u64, kinds: &[Kind]) -> Result<()> {
        self.answered_after(id, kinds).map(drop)
    }

    /// Like [`Self::answered`]. Returns the time since the application had both taken this request and answered the
    /// previous one.
    pub(crate) fn answered_after(&self, id: u64, kinds: &[Kind]) -> Result<Duration> {
        let mut state = self.lock();
        let Some((_, drain_time)) = state.open.get(&id).filter(|(kind, _)| kinds.contains(kind)) else {
            return Err(unknown(id, kinds));
        };
        let began_at = drain_time.get().max(state.last_answered_at);

        let now = Instant::now();
        state.open.remove(&id);
        state.last_answered_at = Some(now);
        Ok(began_at.map_or(Duration::ZERO, |at| now.duration_since(at)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_answered_once_and_by_its_kind() {
        let open = OpenRequests::default();
        open.opened(&MachineRequest::Snapshot { id: 7, index: 1, term: 1 });
        assert!(open.answered(7, &[Kind::Apply]).is_err());
        assert!(open.check(7, Kind::Restore).is_err());
        assert_eq!(open.check(7, Kind::Snapshot), Ok(()));
        assert_eq!(open.answered(7, &[Kind::Snapshot]), Ok(()));
        let error = open.answered(7, &[Kind::Apply, Kind::Snapshot]).unwrap_err();
        assert!(error.message.contains("no APPLY or SNAPSHOT with id 7"), "{error}");
    }

    #[test]
    fn the_time_of_a_request_begins_when_it_is_drained_and_the_previous_one_is_answered() {
        let open = OpenRequests::default();
        let long_ago = Duration::from_secs(30);
        for id in [1, 2] {
            let drain_time = open.opened(&MachineRequest::Snapshot { id, index: 1, term: 1 });
            drain_time.set(Instant::now() - long_ago);
        }
        let first_answer = Instant::now();
        assert!(open.answered_after(1, &[Kind::Snapshot]).unwrap() >= long_ago);
        assert!(open.answered_after(2, &[Kind::Snapshot]).unwrap() <= first_answer.elapsed());
    }
}
