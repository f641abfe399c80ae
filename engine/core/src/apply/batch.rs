//! Builds batches for the state machine from log entries, in order.

use std::sync::Arc;

use prost::Message as _;
use raft::eraftpb::EntryType;

use super::pipeline::Staged;
use super::sessions::{CommandName, SessionVerdict, Sessions};
use crate::known_bugs::{self, Bug};
use crate::types::cluster::ClusterState;
use crate::types::entry::Entry;
use crate::types::entry_context::{Context, in_session, is_too_new, opened_session};
use crate::types::entry_kind::{EntryKind, number_of};
use crate::types::machine::{ApplyBatch, ApplyEntry, EntryLocation};
use crate::types::machine_version::MachineVersion;
use crate::types::request::Token;

/// A batch, with the bookkeeping for its entries that is kept until it is applied.
#[derive(Default)]
pub(crate) struct BatchResult {
    pub batch: ApplyBatch,
    /// (index, term, request) of the commands whose proposer waits on this node.
    pub wanted: Vec<(u64, u64, u64)>,
    /// (index, term, name) of the commands of client sessions, whose outcomes are kept.
    pub named: Vec<(u64, u64, CommandName)>,
    pub decided: Vec<DecidedRequest>,
    /// (index, term) of the last entry that was taken.
    pub last: Option<(u64, u64)>,
    /// The index of the first entry that only a newer release can apply.
    pub too_new: Option<u64>,
    /// Whether the next entry is a command of a version that the application cannot apply.
    pub meets_unsupported: bool,
    /// Whether the batch activates a state machine version. If so, it has no commands.
    pub sets_version: bool,
}

/// A local request that is answered by the session table rather than the state machine, with the index of its
/// entry.
pub(crate) struct DecidedRequest {
    pub request: u64,
    pub index: u64,
    pub term: u64,
    pub how: SessionDecision,
}

pub(crate) enum SessionDecision {
    Opened(u64),
    Closed,
    /// The entry is not applied, for this reason.
    Passed(SessionVerdict),
}

pub(crate) struct BatchBuilder<'a> {
    /// The origin of this node's own proposals, as (node, start), used to recognise them.
    pub proposer: (u64, u64),
    /// The maximum entries and bytes per batch. A single entry may exceed the byte limit.
    pub max_entries: u64,
    pub max_bytes: u64,
    pub verify_results_after: u64,
    /// Whether the application can apply commands of the batch's version (S35, switch).
    pub supports_version: bool,
    /// Whether the application has a switch version. It is then told the version of a new cluster before any command.
    pub can_switch: bool,
    pub sessions: &'a mut Sessions,
    pub staged: &'a mut Option<Staged>,
    /// The session of this node's own application.
    pub own_session: Option<u64>,
    /// The index up to which the state machine has already applied every command.
    pub applied_before: u64,
    /// The cluster state after all entries that the batch may contain.
    pub cluster: &'a ClusterState,
    pub result: BatchResult,
}

impl BatchBuilder<'_> {
    /// Adds one entry. Returns false if it belongs in the next batch, or is from a newer release.
    pub fn add(&mut self, chunk: &Arc<Vec<Entry>>, at: usize, token_of: impl Fn(u64) -> Option<Token>) -> bool {
        let Some(entry) = chunk.get(at) else { return false };
        let context = (entry.entry_type == EntryType::EntryNormal as i32).then(|| Context::of(entry)).flatten();
        if let Some(context) = context.filter(|c| c.kind.is_of_machine()) {
            if !self.has_room_for(entry) {
                return false;
            }
            let is_command =
                matches!(context.kind, EntryKind::Command | EntryKind::CommandInSession | EntryKind::Fragment);
            if !self.supports_version && is_command && entry.index > self.applied_before {
                self.result.meets_unsupported = true;
                return false;
            }
            *self.staged = Staged::after(*self.staged, entry, &context);
            let origin = context.origin;
            let ours = (origin.node, origin.start) == self.proposer || known_bugs::on(Bug::RepliesByBareCounter);
            let token = ours.then(|| token_of(origin.sequence)).flatten();
            let keeping = match context.kind {
                EntryKind::Command => Some(false),
                EntryKind::Fragment => {
                    self.add_without_outcome(chunk, at, entry, context.time_us);
                    None
                }
                _ => self.decide(entry, &context, token.is_some()),
            };
            if let Some(kept) = keeping.filter(|_| entry.index > self.applied_before) {
                if token.is_some() {
                    self.result.wanted.push((entry.index, entry.term, origin.sequence));
                }
                let verified = verified_after(self.verify_results_after)(entry.index);
                let command = ApplyEntry {
                    index: entry.index,
                    term: entry.term,
                    time_us: context.time_us,
                    wanted: token.is_some() || verified || kept,
                    // The result must go through the core if it is compared (S17 divergence) or cached for a
                    // session.
                    token: token.filter(|_| !kept && !verified).unwrap_or(0),
                    location: EntryLocation::default(),
                };
                self.result.batch.push(chunk, at, command);
            }
        } else if let Some(staged) = self.staged.filter(|staged| staged.is_cut_off_by(entry)) {
            if !self.has_room_for(entry) {
                return false;
            }
            *self.staged = None;
            self.add_without_outcome(chunk, at, entry, staged.time_us);
        } else if let Some(context) = context.filter(|context| self.sets_version(entry, context)) {
            // A version change gets its own batch, so that each batch has a single version.
            self.result.sets_version = self.result.batch.entries.is_empty();
            if self.result.sets_version {
                self.result.last = Some((entry.index, entry.term));
                let ours = (context.origin.node, context.origin.start) == self.proposer;
                if ours && token_of(context.origin.sequence).is_some() {
                    self.result.wanted.push((entry.index, entry.term, context.origin.sequence));
                }
            }
            return false;
        } else if context.is_some_and(|c| c.kind == EntryKind::SetFormat) && !self.result.batch.entries.is_empty() {
            // All commands of a batch have the same library format.
            return false;
        } else if context.is_none() && is_too_new(entry) {
            self.result.too_new = Some(entry.index);
            return false;
        }
        self.result.last = Some((entry.index, entry.term));
        true
    }

    fn has_room_for(&self, entry: &Entry) -> bool {
        let batch = &self.result.batch;
        let bytes = batch.bytes().saturating_add(entry.data.len()) as u64;
        batch.entries.is_empty() || ((batch.entries.len() as u64) < self.max_entries && bytes <= self.max_bytes)
    }

    /// Adds a fragment, or the empty command that drops the staged ones.
    fn add_without_outcome(&mut self, chunk: &Arc<Vec<Entry>>, at: usize, entry: &Entry, time_us: u64) {
        if entry.index > self.applied_before {
            let (index, term, location) = (entry.index, entry.term, EntryLocation::default());
            self.result.batch.push(chunk, at, ApplyEntry { index, term, time_us, wanted: false, token: 0, location });
        }
    }

    /// Whether the entry sets the version that is active after it, and the state machine has not seen it yet.
    /// A superseded entry sets no version.
    fn sets_version(&self, entry: &Entry, context: &Context) -> bool {
        let is = |version: MachineVersion| {
            version.number == self.cluster.machine_version_at(entry.index.saturating_add(1)).number
        };
        entry.index > self.applied_before
            && match context.kind {
                EntryKind::SetVersion => MachineVersion::decode(entry.data.as_ref()).is_ok_and(is),
                EntryKind::Founding => self.can_switch,
                _ => false,
            }
    }

    /// Asks the session table whether to apply the entry. Returns `None` to skip it, and otherwise whether
    /// its outcome is cached. `waits` means that a local request is waiting for the entry.
    fn decide(&mut self, entry: &Entry, context: &Context, waits: bool) -> Option<bool> {
        let (index, term) = (entry.index, entry.term);
        let how = match context.kind {
            EntryKind::OpenSession => {
                let session = opened_session(index, context.origin);
                self.sessions.open(index, session);
                SessionDecision::Opened(session)
            }
            EntryKind::CloseSession => {
                let session = number_of(&entry.data);
                self.sessions.close(index, session);
                SessionDecision::Closed
            }
            EntryKind::Rejection => {
                SessionDecision::Passed(self.sessions.reject(index, term, in_session(entry)?, &entry.data))
            }
            _ => {
                // Every node skips a command whose session fields are malformed.
                let place = in_session(entry)?;
                match self.sessions.decide(index, term, place) {
                    SessionVerdict::Apply => {
                        let name = (place.session, place.sequence);
                        // Every node caches the outcome of a session's command, except the node that owns the
                        // session: its application gets the outcome directly from this entry.
                        let kept = self.own_session != Some(place.session);
                        match kept && index > self.applied_before {
                            true => self.result.named.push((index, term, name)),
                            false => self.sessions.record_result(index, name, None),
                        }
                        return Some(kept);
                    }
                    verdict => SessionDecision::Passed(verdict),
                }
            }
        };
        if waits {
            self.result.decided.push(DecidedRequest { request: context.origin.sequence, index, term, how });
        }
        None
    }
}

/// Returns a predicate for whether the result at an index is compared. Comparison starts after the entry at
/// `since`, which enables it. If `since` is 0, it is disabled.
pub(crate) fn verified_after(since: u64) -> impl Fn(u64) -> bool {
    move |index| since != 0 && index > since
}

#[cfg(test)]
mod tests {
    use crate::test_cores::lone_leader;
    use crate::types::error::{Committed, ErrorCode};
    use crate::types::machine::{EarlyResult, MachineAnswer, MachineRequest};
    use crate::types::request::Reply;

    #[test]
    fn an_early_result_reaches_its_caller_and_is_compared_like_any_other() {
        let results = [b"first".to_vec(), b"second".to_vec(), b"third".to_vec()];
        let digest_after = |is_early: bool| {
            let mut core = lone_leader();
            core.propose((1..=3).map(|token| (token, "x".into())).collect(), None);
            let batch = loop {
                let mut actions = core.poll();
                match actions.machine.pop() {
                    Some(MachineRequest::Apply(batch)) => break batch,
                    _ => core.written(actions.writes.last().unwrap().number),
                }
            };
            std::sync::Arc::make_mut(&mut core.local.cluster).verify_results_after = 1;
            core.pipeline.result_digest.restored(batch.entries[0].index - 1, Some(0));
            let mut outcomes: Vec<_> = batch.entries.iter().map(|e| e.index).zip(results.clone().map(Ok)).collect();
            if is_early {
                let early = [EarlyResult::Kept(results[1].clone()), EarlyResult::dropped(&results[2])];
                for ((index, _), result) in outcomes.drain(1..).zip(early) {
                    core.machine_answer(MachineAnswer::EarlyResult { id: batch.id, index, result });
                }
                let told: Vec<_> = core.poll().completions.into_iter().map(|told| told.result).collect();
                let [Ok(Reply::Applied { data, .. }), Err(lost)] = told.as_slice() else { panic!("{told:?}") };
                assert_eq!((data, lost.code, lost.committed), (&results[1], ErrorCode::ResultLost, Committed::Yes));
            }
            let left = outcomes.len();
            core.machine_answer(MachineAnswer::Applied { id: batch.id, outcomes });
            assert_eq!(core.poll().completions.len(), left);
            core.pipeline.result_digest.notes()
        };
        assert_eq!(digest_after(true).events.len(), 4, "the initial sum and three results");
        assert_eq!(digest_after(true).events, digest_after(false).events);
    }

    #[test]
    fn a_batch_is_bounded_by_its_entries_and_its_bytes_and_a_large_one_goes_alone() {
        for (sizes, batches) in [
            (&[1, 1, 1, 1, 1, 1, 1][..], &[3, 3, 1][..]),
            (&[40, 40, 40, 40], &[2, 2]),
            (&[1, 99, 1, 100, 101, 1], &[2, 1, 1, 1, 1]),
        ] {
            let mut core = lone_leader();
            (core.local.config.machine_batch_entries, core.local.config.machine_batch_bytes) = (3, 100);
            core.local.config.machine_batches = 10;
            let proposals = (1..).zip(sizes).map(|(token, size)| (token, vec![0; *size].into())).collect();
            core.propose(proposals, None);
            let mut made = Vec::new();
            loop {
                let actions = core.poll();
                made.extend(actions.machine.iter().map(|request| match request {
                    MachineRequest::Apply(batch) => batch.entries.len(),
                    other => panic!("{other:?}"),
                }));
                let Some(write) = actions.writes.last() else { break };
                core.written(write.number);
            }
            assert_eq!(made, batches, "{sizes:?}");
        }
    }
}
