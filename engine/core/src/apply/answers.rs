//! The state machine's answers: how they advance the pipeline, and the outcomes that they bring for requests.

use std::collections::BTreeMap;

use super::batch::verified_after;
use super::pipeline::{ApplyPipeline, Outstanding};
use super::sessions::CommandName;
use crate::local::Local;
use crate::types::error::{Error, ErrorCode};
use crate::types::machine::{EarlyResult, Outcome, outcome_digest};

/// A batch that the state machine has applied. `wanted` and `named` are those of its [`BatchResult`](super::batch::BatchResult).
pub(crate) struct AppliedBatch {
    pub outcomes: Vec<(u64, Outcome)>,
    /// The queries whose results may have changed, by number. `None` means all of them.
    pub changed: Option<Vec<u64>>,
    pub wanted: Vec<(u64, u64, u64)>,
    pub named: Vec<(u64, u64, CommandName)>,
    pub sets_version: bool,
}

impl AppliedBatch {
    /// The outcome of a command in `named`. Each of those was requested, so a missing one means an empty result.
    pub fn outcome(&self, index: u64) -> &Outcome {
        static EMPTY: Outcome = Ok(Vec::new());
        let found = self.outcomes.binary_search_by_key(&index, |(at, _)| *at).ok().and_then(|at| self.outcomes.get(at));
        found.map_or(&EMPTY, |(_, outcome)| outcome)
    }
}

/// The outcome of one command of an unfinished batch, with the command's items of `wanted` and `named`.
pub(crate) struct EarlyOutcome {
    /// The error is the size of a result that was dropped.
    pub outcome: Result<Outcome, usize>,
    pub wanted: Option<(u64, u64, u64)>,
    pub named: Option<(u64, u64, CommandName)>,
}

impl ApplyPipeline {
    /// Takes the oldest outstanding request, if it has this id.
    fn take_answered(&mut self, answered: u64) -> Option<Outstanding> {
        match self.outstanding.front()? {
            Outstanding::Apply { id, .. } | Outstanding::Restore { id, .. } | Outstanding::Digest { id, .. }
                if *id == answered =>
            {
                self.outstanding.pop_front()
            }
            _ => None,
        }
    }

    /// Counts the next entries as applied, if the state machine need not see them. Returns whether it has.
    pub(crate) fn pass_skip(&mut self) -> bool {
        let Some(&Outstanding::Skip { last_index }) = self.outstanding.front() else { return false };
        // A durable state machine may be ahead of the entries that are scanned for the session table.
        self.applied = self.applied.max(last_index);
        self.result_digest.advance(last_index);
        self.outstanding.pop_front();
        true
    }

    /// Records that the state machine has restored a snapshot, and returns its index.
    pub(crate) fn finish_restore(&mut self, id: u64) -> Result<u64, Error> {
        let Some(Outstanding::Restore { meta, .. }) = self.take_answered(id) else {
            return Err(out_of_turn(id));
        };
        (self.applied, self.has_state) = (meta.index, true);
        self.result_digest.restored(meta.index, meta.result_digest);
        Ok(meta.index)
    }

    /// Records that the state machine has hashed a slice, and returns its index.
    pub(crate) fn finish_digest(&mut self, id: u64) -> Result<u64, Error> {
        match self.take_answered(id) {
            Some(Outstanding::Digest { index, .. }) => Ok(index),
            _ => Err(out_of_turn(id)),
        }
    }

    /// Records the outcomes of a batch.
    pub(crate) fn finish_batch(
        &mut self,
        local: &Local,
        id: u64,
        mut outcomes: Vec<(u64, Outcome)>,
    ) -> Result<AppliedBatch, Error> {
        let Some(Outstanding::Apply { last_index, wanted, named, sets_version, early_digests, .. }) =
            self.take_answered(id)
        else {
            return Err(out_of_turn(id));
        };
        self.applied = last_index;
        // Watches differ from node to node, so they must be excluded from the comparison of outcomes.
        let changed = changed_answers(&mut outcomes);
        self.add_to_digest(local, &outcomes, early_digests, last_index);
        let batch = AppliedBatch { outcomes, changed, wanted, named, sets_version };
        for &(index, _, name) in &batch.named {
            self.sessions.record_result(index, name, Some(batch.outcome(index)));
        }
        Ok(batch)
    }

    /// Records the result of one command of batch `id`, so that the state machine need not keep it until the batch ends.
    pub(crate) fn take_early_result(
        &mut self,
        local: &Local,
        id: u64,
        index: u64,
        result: EarlyResult,
    ) -> Result<EarlyOutcome, Error> {
        let batch = self.outstanding.iter_mut().find(|o| matches!(o, Outstanding::Apply { id: own, .. } if *own == id));
        let Some(Outstanding::Apply { last_index, wanted, named, early_digests, .. }) = batch else {
            return Err(out_of_turn(id));
        };
        if verified_after(local.cluster.verify_results_after)(index) && self.applied < index && index <= *last_index {
            let digest = match &result {
                EarlyResult::Kept(data) => outcome_digest(Ok(data)),
                EarlyResult::Dropped { digest, .. } => *digest,
            };
            early_digests.insert(index, digest);
        }
        let wanted = wanted.binary_search_by_key(&index, |(at, ..)| *at).ok().map(|at| wanted.remove(at));
        let named = named.binary_search_by_key(&index, |(at, ..)| *at).ok().map(|at| named.remove(at));
        let outcome = match result {
            EarlyResult::Kept(data) => Ok(Ok(data)),
            EarlyResult::Dropped { bytes, .. } => Err(bytes),
        };
        if let Some((_, _, name)) = named {
            self.sessions.record_result(index, name, outcome.as_ref().ok());
        }
        Ok(EarlyOutcome { outcome, wanted, named })
    }

    /// Adds the outcomes to the digest that nodes compare (S17 divergence). A raised exception always counts;
    /// returned bytes count only if the cluster verifies results.
    fn add_to_digest(
        &mut self,
        local: &Local,
        outcomes: &[(u64, Outcome)],
        mut digests: BTreeMap<u64, u64>,
        last_index: u64,
    ) {
        let verified = verified_after(local.cluster.verify_results_after);
        let compared =
            |(index, outcome): &&(u64, Outcome)| *index <= last_index && (outcome.is_err() || verified(*index));
        for (index, outcome) in outcomes.iter().filter(compared) {
            digests.insert(*index, outcome_digest(outcome.as_deref().map_err(drop)));
        }
        for (index, digest) in digests {
            self.result_digest.add(index, digest);
        }
        self.result_digest.advance(last_index);
    }
}

fn out_of_turn(id: u64) -> Error {
    let text = format!("the state machine replied to request {id} out of order; reply to each request once, in order");
    Error::unknown(ErrorCode::MachineFailed, text)
}

/// Removes the outcome at index 0, and returns the query numbers that it lists. `None` means that every query
/// result may have changed.
fn changed_answers(outcomes: &mut Vec<(u64, Outcome)>) -> Option<Vec<u64>> {
    outcomes.first().filter(|(index, _)| *index == 0)?;
    let (numbers, rest) = outcomes.remove(0).1.ok().map(|data| {
        let (numbers, rest) = data.as_chunks();
        (numbers.iter().map(|number| u64::from_le_bytes(*number)).collect(), rest.len())
    })?;
    (rest == 0).then_some(numbers)
}
