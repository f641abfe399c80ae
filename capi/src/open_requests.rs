//! Tracks the unanswered requests to a pull-form state machine. A duplicate or mismatched answer is rejected by the
//! call that submits it, and never reaches the node.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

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
pub(crate) struct OpenRequests(Mutex<BTreeMap<u64, Kind>>);

fn unknown(id: u64, wanted: &[Kind]) -> Error {
    let names: Vec<&str> = wanted.iter().map(|kind| kind.name()).collect();
    invalid(format!("no {} with id {id} is waiting for a reply", names.join(" or ")))
}

impl OpenRequests {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Kind>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a pending request. Call this before the request becomes visible.
    pub(crate) fn opened(&self, request: &MachineRequest) {
        let kind = match request {
            MachineRequest::Apply(_) => Kind::Apply,
            MachineRequest::Prepare(_) => Kind::Prepare,
            MachineRequest::Snapshot { .. } => Kind::Snapshot,
            MachineRequest::Restore { .. } => Kind::Restore,
            MachineRequest::Digest { .. } => Kind::Digest,
        };
        self.lock().insert(request.id(), kind);
    }

    /// Checks that the request is pending, and leaves it pending. Used for partial answers.
    pub(crate) fn check(&self, id: u64, kind: Kind) -> Result<()> {
        match self.lock().get(&id) {
            Some(open) if *open == kind => Ok(()),
            _ => Err(unknown(id, &[kind])),
        }
    }

    /// Removes the request from the list, so that only this caller can answer it.
    pub(crate) fn answered(&self, id: u64, kinds: &[Kind]) -> Result<()> {
        let mut open = self.lock();
        if open.get(&id).is_some_and(|kind| kinds.contains(kind)) {
            open.remove(&id);
            return Ok(());
        }
        Err(unknown(id, kinds))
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
}
