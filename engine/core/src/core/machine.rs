//! Passes committed entries to the state machine, and routes its answers to the features.

use std::sync::Arc;

use super::Core;
use crate::requests::queries::answer_to_query;
use crate::requests::watches::Changed;
use crate::types::error::{Committed, Error};
use crate::types::log_state::SnapshotMeta;
use crate::types::machine::{MachineAnswer, Outcome};

impl Core {
    /// The last index that may be passed to the state machine.
    pub(super) fn applicable(&self) -> u64 {
        let barrier = self.snapshots.repair_barrier(&self.local, &self.consensus, &self.pipeline);
        let last_valid = self.local.has_invalid_state().then(|| self.pipeline.next_to_apply().saturating_sub(1));
        let supported = self.local.core_applied.min(self.program.last_supported_index());
        [barrier, last_valid].into_iter().flatten().fold(supported, u64::min)
    }

    pub(super) fn feed_machine(&mut self) {
        self.pipeline.restore_start(&self.local, &mut self.out);
        self.request_digest();
        let mut delays = false;
        while let Some(low) = self.pipeline.next_batch_index(&self.local) {
            if low > self.applicable() || self.prepare.is_partly_committed(self.local.core_applied) {
                break;
            }
            let is_awaited = !self.requests.is_empty() || self.is_stopping();
            delays = !is_awaited && self.pipeline.delay.continues(&self.local, &self.consensus, low);
            if delays {
                break;
            }
            let high = self.applicable().min(self.checks.due_index().unwrap_or(u64::MAX));
            let Core { local, consensus, pipeline, requests, out, .. } = self;
            // Rewriting may have made a prepared batch larger, and it should still arrive in one piece.
            let bytes = if self.prepare.has_accepted_from(low) { u64::MAX } else { local.config.machine_batch_bytes };
            let token_of = |request| requests.get(request).map(|pending| pending.token);
            let built = pipeline.build_batch(local, consensus, out, (high, bytes), requests.own_session(), token_of);
            let Ok(Some(mut built)) = built else {
                self.stop_on_error(built.map(drop));
                break;
            };
            requests.batch_built(&mut built);
            self.prepare.admission.meter.queued(local.now, built.batch.last_index, built.batch.entries.len() as u64);
            pipeline.queue_batch(local, out, built);
            self.request_digest();
        }
        if self.pipeline.is_at_unsupported_command() && !self.program.is_held_back() {
            self.program.check_support(&self.local, &self.pipeline, &mut self.requests, &mut self.out);
        }
        if !delays {
            self.pipeline.delay.reset();
        }
        self.pass_skips();
        self.pipeline.report_restored(&mut self.out);
        // Older snapshot files are deleted only once no restore needs them (S6 snapshot before log).
        let may_prune = !self.snapshots.is_rewriting();
        if let Some(meta) = self.snapshots.prune.take_if(|meta| may_prune && !self.pipeline.restores_below(meta.index))
        {
            self.out.prune = Some(meta);
            self.out.prunes_fallback = self.snapshots.drops_fallback();
        }
        let oldest = match self.local.has_invalid_state() {
            true => self.local.core_applied,
            false => self.pipeline.oldest_snapshot_index(),
        };
        while self.local.cluster_history.get(1).is_some_and(|(index, _)| *index <= oldest) {
            self.local.cluster_history.pop_front();
        }
        // Keep in memory the entries that raft still needs, plus a bounded tail for slightly lagging
        // followers and the state machine. A slow or hung state machine gets the rest from disk (S14 two
        // applied cursors).
        let free = self.consensus.persisted_index().min(self.local.core_applied);
        self.consensus.log_mut().evict(free, self.local.config.log_cache_size);
    }

    /// Counts the entries that the state machine need not see as applied, and completes the reads that waited for them.
    fn pass_skips(&mut self) {
        while self.pipeline.pass_skip() {
            self.requests.state_changed(Changed::Answers(&[]));
            self.reads.complete_applied_reads(&self.pipeline, &mut self.requests, &mut self.queries);
        }
    }

    /// Returns the snapshot for this restore request, while the request is outstanding. Its file is kept
    /// until then (S6 snapshot before log).
    pub fn snapshot_to_restore(&self, request: u64) -> Option<Arc<SnapshotMeta>> {
        self.pipeline.snapshot_to_restore(request)
    }

    /// Handles a response from the state machine. An unsolicited or out-of-order response is a bug in the
    /// state machine, and stops the node.
    pub fn machine_answer(&mut self, answer: MachineAnswer) {
        if self.local.failed.is_some() {
            return;
        }
        let is_told = matches!(answer, MachineAnswer::AppliedAndTold { .. });
        let result = match answer {
            MachineAnswer::Applied { id, outcomes } | MachineAnswer::AppliedAndTold { id, outcomes } => {
                self.pipeline.finish_batch(&self.local, id, outcomes).map(|batch| {
                    if batch.sets_version {
                        self.program.machine_heard_version(batch.outcomes.iter().any(|(_, outcome)| outcome.is_err()));
                    }
                    for &(index, _, name) in &batch.named {
                        self.snapshots.record_result(index, name, || Some(batch.outcome(index)));
                    }
                    self.open_doubts(&batch);
                    self.requests.batch_applied(&self.local, batch, is_told);
                    self.reads.complete_applied_reads(&self.pipeline, &mut self.requests, &mut self.queries);
                })
            }
            MachineAnswer::EarlyResult { id, index, result } => {
                self.pipeline.take_early_result(&self.local, id, index, result).map(|early| {
                    if let Some((_, _, name)) = early.named {
                        self.snapshots.record_result(index, name, || early.outcome.as_ref().ok());
                    }
                    self.requests.command_applied(&self.local, early);
                })
            }
            MachineAnswer::Doubtful { index } => {
                if self.pipeline.applied() < index && index <= self.pipeline.queued() {
                    self.doubts.announce(&self.local, index);
                }
                Ok(())
            }
            MachineAnswer::QuerySkipped { id } => {
                self.queries.skipped(&self.local, &mut self.requests, id);
                Ok(())
            }
            MachineAnswer::QueryResultDropped { id, bytes } => {
                self.queries.result_dropped(&self.local, &self.pipeline, &mut self.requests, id, bytes);
                Ok(())
            }
            MachineAnswer::Restored { id } => self.pipeline.finish_restore(id).map(|index| {
                self.requests.state_changed(Changed::All);
                self.divergence.restored();
                self.drop_doubts();
                self.review_canary();
                if self.pipeline.suspect.is_some_and(|suspect| suspect <= index) {
                    // This state came from the other nodes, which have applied the suspect command.
                    self.clear_suspect();
                }
                self.reads.complete_applied_reads(&self.pipeline, &mut self.requests, &mut self.queries);
            }),
            MachineAnswer::Digested { id, digest } => {
                self.pipeline.finish_digest(id).map(|at| self.slice_hashed(at, digest))
            }
            MachineAnswer::Prepared { id, verdicts, in_transaction } => {
                self.calls.batch_answered(&self.local, id);
                self.prepare.prepared(&self.local, id, verdicts, in_transaction)
            }
            MachineAnswer::Wake => {
                self.prepare.wake();
                Ok(())
            }
            MachineAnswer::StateSize(bytes) => {
                let before = self.pipeline.state_size.replace(bytes).unwrap_or(bytes);
                self.prepare.state_grew(bytes.saturating_sub(before));
                Ok(())
            }
            MachineAnswer::Snapshot { id, result } => {
                if let Err(reason) = result {
                    self.snapshot_failed(id, reason);
                }
                Ok(())
            }
            // The failed command counts as not applied on this node, although it remains in the cluster's log.
            MachineAnswer::Failed { error, index, .. } => {
                Err(Error { committed: Committed::Unknown, ..error }.with_index(index))
            }
        };
        self.stop_on_error(result);
        self.pass_skips();
        self.snapshots.note_snapshot_digest(&self.pipeline);
        self.answer_doubts_soon();
    }

    /// Handles the application's result for this query. The result is dropped if no caller is waiting for it.
    pub fn query_answered(&mut self, id: u64, outcome: Outcome) {
        let answer = answer_to_query(&self.pipeline, outcome);
        self.queries.deliver(&self.local, &self.pipeline, &mut self.requests, id, answer);
    }

    /// Records that the application has received everything sent to it. Cancelled queries no longer use
    /// memory in transit, and watched queries that have been outstanding for too long are treated as lost.
    pub fn queries_taken(&mut self) {
        self.queries.queries_taken(&self.local, &mut self.requests);
    }

    /// Whether this node is in contact with its leader and applying what it commits. A known leader is not
    /// enough: a partitioned follower keeps its leader until its next campaign, and a learner keeps it
    /// forever.
    pub(super) fn follows_log(&self) -> bool {
        let silent = self.consensus.election_elapsed();
        let heard = silent <= self.local.config.election_tick.saturating_mul(2);
        self.consensus.leader_id() != 0
            && (self.consensus.is_leader() || heard)
            && !self.writes.hung()
            && !self.program.is_held_back()
            && self.pipeline.suspect.is_none()
    }
}
