//! Replaces a snapshot whose file is lost, while the state machine still has the state (S51, own files).
//!
//! If nothing was applied since, the new snapshot has the same index. A false report costs one snapshot, and removes
//! nothing that the log needs.

use super::{SnapshotInProgress, Snapshots, header_at};
use crate::actions::Actions;
use crate::apply::pipeline::ApplyPipeline;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::requests::Requests;
use crate::types::error::Error;
use crate::types::log_state::SnapshotMeta;

/// The snapshot requests that wait for a check of the node's files. A check counts only for earlier requests.
#[derive(Default)]
pub(super) struct UncheckedRequests {
    waiting: Vec<u64>,
    being_checked: Vec<u64>,
}

impl UncheckedRequests {
    pub fn forget(&mut self, limit: usize, pending: impl Fn(&u64) -> bool) {
        if self.waiting.len() > limit {
            self.waiting.retain(pending);
        }
    }

    pub fn drain(&mut self) -> impl Iterator<Item = u64> + '_ {
        self.being_checked.drain(..).chain(self.waiting.drain(..))
    }
}

impl Snapshots {
    pub(crate) fn ask_after_check(&mut self, request: u64) {
        self.unchecked.waiting.push(request);
    }

    pub(crate) fn awaits_check(&self) -> bool {
        !self.unchecked.waiting.is_empty()
    }

    pub(crate) fn begin_check(&mut self) {
        self.unchecked.being_checked.append(&mut self.unchecked.waiting);
    }

    pub(crate) fn end_check(&mut self, requests: &mut Requests, result: Result<(), Error>) {
        for request in self.unchecked.being_checked.drain(..) {
            match &result {
                Ok(()) => self.asked.push(request),
                Err(error) => requests.complete(request, Err(error.clone())),
            }
        }
    }

    /// Whether nothing is known to prevent a snapshot: neither a recent failure nor a lack of room.
    pub(crate) fn may_succeed(&self, local: &Local) -> bool {
        local.now >= self.not_before && self.disk.no_room.is_none()
    }

    pub(crate) fn end_backoff(&mut self) {
        self.not_before = 0;
    }

    /// Whether a lost snapshot is being replaced. Pruning would take a new file at its index for a leftover.
    pub(crate) fn is_rewriting(&self) -> bool {
        self.lost.is_some() && self.is_storing()
    }

    /// Takes the lost snapshot again, with the same header, once the state machine is exactly at its index.
    pub(super) fn begin_rewrite(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &mut ApplyPipeline,
        out: &mut Actions,
        lost: &SnapshotMeta,
    ) {
        let has_state = !pipeline.restoring() && pipeline.applied() >= lost.index;
        // Otherwise the log is still being replayed, and a later snapshot follows.
        let is_current = pipeline.snapshot_index() == lost.index && header_at(local, consensus, lost.index).is_some();
        if !has_state || !is_current {
            return;
        }
        let mut making = SnapshotInProgress::request(pipeline, out, lost.index, lost.term, lost.cluster.clone());
        making.asked = std::mem::take(&mut self.asked);
        making.result_digest = lost.result_digest;
        self.making = Some(making);
        self.bytes_at_making = 0;
    }
}
