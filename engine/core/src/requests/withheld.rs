//! Withholds doubtful rejections from their callers until the other voters have confirmed them (S17, divergence).

use std::collections::{BTreeMap, BTreeSet};

use super::Requests;
use super::pending::RequestState;
use crate::clock::Micros;
use crate::local::Local;
use crate::types::error::{Committed, Error, ErrorCode};

/// The number of unconfirmed rejections that are remembered for retries.
const MAX_DISCARDED: usize = 65_536;

struct Waiter {
    request: u64,
    rejection: Error,
    /// Set at the next tick.
    deadline: Option<Micros>,
}

#[derive(Default)]
pub(super) struct WithheldRejections {
    /// By the command's index. A retry in a session waits here too.
    open: BTreeMap<u64, Vec<Waiter>>,
    /// The commands whose rejections will never be confirmed.
    discarded: BTreeSet<u64>,
}

pub(super) const UNCONFIRMED: &str = "the store rejected it on this node with an error that the process may have caused, \
    such as a closed connection, and the other voters have not confirmed that. The outcome is unknown: read the state \
    before you repeat the command";

fn unconfirmed(index: u64) -> Error {
    Error::unknown(ErrorCode::Timeout, format!("the command at index {index} has no result: {UNCONFIRMED}"))
        .with_index(index)
}

impl Requests {
    pub(crate) fn withhold_rejection(&mut self, index: u64) {
        self.withheld.open.entry(index).or_default();
    }

    pub(crate) fn confirm_rejection(&mut self, index: u64) {
        for waiter in self.withheld.open.remove(&index).unwrap_or_default() {
            self.complete(waiter.request, Err(waiter.rejection));
        }
    }

    /// Gives the callers of this command an unknown outcome, now and on a retry.
    pub(crate) fn discard_rejection(&mut self, index: u64) {
        self.withheld.discarded.insert(index);
        if self.withheld.discarded.len() > MAX_DISCARDED {
            self.withheld.discarded.pop_first();
        }
        self.confirm_rejection(index);
    }

    pub(super) fn is_withheld(&self, request: u64) -> bool {
        self.get(request).is_some_and(|pending| pending.state == RequestState::Withheld)
    }

    /// Returns the error that the caller may get now, or `None` if the request has to wait.
    pub(super) fn unless_withheld(&mut self, request: u64, error: Error) -> Option<Error> {
        let is_rejection = error.code == ErrorCode::ApplyFailed && error.committed == Committed::Yes;
        let Some(index) = error.index.filter(|_| is_rejection) else { return Some(error) };
        if self.withheld.discarded.contains(&index) {
            return Some(unconfirmed(index).lasting());
        }
        let Some(waiters) = self.withheld.open.get_mut(&index) else { return Some(error) };

        waiters.push(Waiter { request, rejection: error, deadline: None });
        self.set_state(request, RequestState::Withheld);
        None
    }

    /// Ends the requests that have waited long enough for a silent voter to count as unreachable, and for its peers to
    /// report that. A client with a session then retries.
    pub(super) fn end_overdue_withheld(&mut self, local: &Local) {
        let deadline = local.now.saturating_add(local.stall_timeout()).saturating_add(local.grace());
        let mut overdue = Vec::new();
        for (index, waiters) in &mut self.withheld.open {
            let expired = waiters.extract_if(.., |waiter| *waiter.deadline.get_or_insert(deadline) <= local.now);
            overdue.extend(expired.map(|waiter| (*index, waiter.request)));
        }
        for (index, request) in overdue {
            self.end(request, Err(unconfirmed(index)));
        }
    }
}
