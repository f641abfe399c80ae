//! The queue of requests to the state machine, in log order, and the state machine's progress. The driver
//! never waits for the state machine (S14 two applied cursors).
//!
//! Only a few batches are outstanding at a time. Further committed entries are tracked as an index range, and
//! read back later from memory or disk.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;

use super::batch::{verified_after, BatchBuilder, BatchResult, DecidedRequest, SessionDecision};
use super::sessions::{CommandName, EarlierApply, SessionVerdict, Sessions};
use crate::divergence::result_digest;
use crate::known_bugs::{self, Bug};
use crate::requests::pending::RequestState;
use crate::requests::watches::Changed;
use crate::types::entry::Entry;
use crate::types::error::{Committed, Error, ErrorCode};
use crate::types::log_state::SnapshotMeta;
use crate::types::machine::{ApplyBatch, MachineAnswer, MachineRequest, Outcome};
use crate::types::request::Reply;
use crate::{Core, Fetch};

enum Outstanding {
    Apply {
        id: u64,
        last_index: u64,
        /// (index, term, request) of the commands whose proposer waits on this node.
        wanted: Vec<(u64, u64, u64)>,
        /// (index, term, name) of the commands of client sessions, whose outcomes are kept.
        named: Vec<(u64, u64, CommandName)>,
        /// Whether the batch activates a state machine version. The state machine's side does not know which
        /// request is waiting for that.
        sets_version: bool,
    },
    /// A snapshot to restore. `meta` identifies the file, and is kept here because the log may reference
    /// another snapshot before this one is restored.
    Restore { id: u64, meta: Arc<SnapshotMeta> },
    /// A slice of the state to hash at this index (S25, state digests).
    Digest { id: u64, index: u64 },
    /// Entries that the state machine does not need to see.
    Skip { last_index: u64 },
}

pub(crate) struct ApplyPipeline {
    next_id: u64,
    next_fetch: u64,
    outstanding: VecDeque<Outstanding>,
    /// The first index that has not been put into a batch.
    next_index: u64,
    applied: u64,
    /// The snapshot to restore before anything else.
    start_from: Option<Arc<SnapshotMeta>>,
    /// Whether the state machine has its state: either there was nothing to restore, or the first restore is
    /// complete. Until then, `applied` is the index that it will have afterwards.
    has_state: bool,
    /// Whether the state machine is durable: it keeps its own state across restarts.
    durable: bool,
    told_restored: bool,
    /// Whether a received snapshot is being written. Entries before it will not be applied any
    /// more.
    replaced: bool,
    fetching: Option<u64>,
    /// Entries from the log reader, in order. Those before `next_index` are already in a batch.
    fetched: Arc<Vec<Entry>>,
    /// The number of commands in the newest batch. The next one will have about as many.
    last_batch: usize,
    /// The index up to which the state machine had applied every command at startup. Entries up to here that
    /// the session table has not seen are scanned only to update the table.
    applied_before: u64,
    /// Requests that retried a session command while its first entry is still being applied. The key is the
    /// index of that first entry, whose outcome answers them all.
    duplicates: BTreeMap<u64, Vec<u64>>,
}

impl ApplyPipeline {
    /// Creates the pipeline at startup. A durable state machine resumes right after the index that it
    /// reports, regardless of the snapshot's index (S7 commit at start). It restores the snapshot instead if
    /// the log does not reach back that far, and an empty state machine always does. The snapshot is sure to
    /// exist, because entries are compacted only after its file is on disk.
    ///
    /// `sessions` is the session table as of the snapshot, and `looks` means that sessions may have been used
    /// since. In that case, entries that a durable state machine has applied beyond the snapshot are
    /// rescanned to update the table. Entries before the snapshot that the state machine still lacks already
    /// have verdicts. If the table no longer remembers those, the state machine restores the snapshot.
    pub fn new(
        snapshot: Option<&SnapshotMeta>,
        first_index: u64,
        machine_applied: Option<u64>,
        sessions: &Sessions,
        looks: bool,
    ) -> Self {
        let reaches =
            |index: &u64| index.saturating_add(1) >= first_index && sessions.remembers(index.saturating_add(1));
        // A state from before a repair must not be continued (S26, repair).
        let repaired =
            snapshot.filter(|_| !known_bugs::on(Bug::KeepsUnrepairedState)).map_or(0, |s| s.cluster.repair_index());
        let durable = machine_applied.filter(reaches).filter(|index| *index >= repaired);
        let applied = durable.unwrap_or(snapshot.map_or(0, |s| s.index));
        let from = if looks && !known_bugs::on(Bug::SkipsSessions) { applied.min(sessions.at()) } else { applied };
        ApplyPipeline {
            next_id: 0,
            next_fetch: 0,
            outstanding: VecDeque::new(),
            next_index: from.saturating_add(1),
            applied,
            applied_before: applied,
            duplicates: BTreeMap::new(),
            start_from: snapshot
                .filter(|s| s.has_file && durable.is_none() && !known_bugs::on(Bug::DoesNotRestoreAtStart))
                .map(|s| Arc::new(s.clone())),
            has_state: durable.is_some() || !snapshot.is_some_and(|s| s.has_file),
            durable: machine_applied.is_some(),
            told_restored: false,
            replaced: false,
            fetching: None,
            fetched: Arc::default(),
            last_batch: 0,
        }
    }

    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// The first index that the state machine has not been given, in this run or an earlier one.
    pub fn next_to_apply(&self) -> u64 {
        self.next_index.max(self.applied_before.saturating_add(1))
    }

    /// Skips a snapshot whose version the application does not support. The state machine is left unchanged.
    fn pass_over(&mut self, meta: Arc<SnapshotMeta>) {
        self.next_index = meta.index.saturating_add(1);
        self.start_from = Some(meta);
    }

    pub fn is_durable(&self) -> bool {
        self.durable
    }

    /// Whether the state machine resumes from its own state.
    pub fn goes_on(&self) -> bool {
        self.durable && self.has_state
    }

    /// The applied index to report externally. It is 0 until the state machine has its state.
    pub fn stands_at(&self) -> u64 {
        if self.has_state {
            self.applied
        } else {
            0
        }
    }

    /// The index up to which every entry is on its way to the machine, or applied.
    pub fn queued(&self) -> u64 {
        self.next_index.saturating_sub(1)
    }

    /// Returns the number of the next request to the log reader.
    pub fn next_fetch(&mut self) -> u64 {
        self.next_fetch = self.next_fetch.saturating_add(1);
        self.next_fetch
    }

    /// Returns the id of the next request to the state machine. Ids start at 1 and have no gaps, so that the
    /// state machine can detect a lost request.
    pub fn next_id(&mut self) -> u64 {
        self.next_id = self.next_id.saturating_add(1);
        self.next_id
    }

    /// Queues a snapshot that the machine has to restore before it gets anything later.
    fn restore(&mut self, meta: Arc<SnapshotMeta>) -> u64 {
        let (id, index) = (self.next_id(), meta.index);
        self.outstanding.push_back(Outstanding::Restore { id, meta });
        let replayed = if known_bugs::on(Bug::ReplaysOverTheSnapshot) { 1 } else { 0 };
        self.next_index = index.saturating_add(1).saturating_sub(replayed);
        self.fetched = Arc::default();
        self.fetching = None;
        id
    }

    /// Queues the hashing of the slice at `index`, and returns the id of that request.
    pub fn digest(&mut self, index: u64) -> u64 {
        let id = self.next_id();
        self.outstanding.push_back(Outstanding::Digest { id, index });
        id
    }

    /// Stops queueing entries, because a received snapshot is about to replace them.
    pub fn overtake(&mut self) {
        self.replaced = true;
        self.fetching = None;
        self.fetched = Arc::default();
    }

    /// Whether a received snapshot is about to replace the entries that were queued.
    pub fn is_replaced(&self) -> bool {
        self.replaced
    }

    /// Resumes after a received snapshot that is now in the log, whether or not it has a state to restore.
    pub fn resume_after(&mut self, index: u64) {
        self.replaced = false;
        if self.next_index <= index {
            self.next_index = index.saturating_add(1);
            self.outstanding.push_back(Outstanding::Skip { last_index: index });
        }
    }

    /// Returns the requests whose result is on its way from the machine.
    pub fn answering(&self) -> HashSet<u64> {
        let batches = self.outstanding.iter().map(|o| match o {
            Outstanding::Apply { wanted, .. } => wanted.as_slice(),
            _ => &[],
        });
        let applied = batches.flatten().map(|(_, _, request)| *request);
        applied.chain(self.duplicates.values().flatten().copied()).collect()
    }

    fn restores_below(&self, limit: u64) -> bool {
        self.outstanding.iter().any(|o| matches!(o, Outstanding::Restore { meta, .. } if meta.index < limit))
    }

    pub fn restoring(&self) -> bool {
        self.replaced || self.outstanding.iter().any(|o| matches!(o, Outstanding::Restore { .. }))
    }
}

impl Core {
    pub(crate) fn feed_machine(&mut self) {
        if let Some(meta) = self.restorable_start() {
            self.restore_machine(meta);
        }
        self.request_digest();
        let mut delays = false;
        while !self.pipeline.restoring()
            && (self.pipeline.outstanding.len() as u64) < self.config.machine_batches
            && self.pipeline.next_index <= self.applicable()
            && !self.prepare.is_partly_committed(self.core_applied)
        {
            delays = self.may_delay_apply(self.pipeline.next_index);
            if delays || !self.queue_batch() {
                break;
            }
            self.request_digest();
        }
        if !delays {
            self.apply_delay.none();
        }
        self.pass_skips();
        if !self.pipeline.told_restored && !self.pipeline.restoring() {
            self.pipeline.told_restored = true;
            self.out.restored = true;
        }
        // Older snapshot files are deleted only once no restore needs them (S6 snapshot before log).
        if let Some(meta) = self.prune.take_if(|meta| !self.pipeline.restores_below(meta.index)) {
            self.out.prune = Some(meta);
        }
        let applied = self.pipeline.applied;
        while self.versions.get(1).is_some_and(|(index, _)| *index <= applied) {
            self.versions.pop_front();
        }
        // Keep in memory the entries that raft still needs, plus a bounded tail for slightly lagging
        // followers and the state machine. A slow or hung state machine gets the rest from disk (S14 two
        // applied cursors).
        let free = self.raw.raft.raft_log.persisted.min(self.core_applied);
        self.raw.mut_store().evict(free, self.config.tail_bytes);
    }

    /// Takes the snapshot to start the state machine from, unless the application does not support its
    /// version (S22 versions).
    fn restorable_start(&mut self) -> Option<Arc<SnapshotMeta>> {
        let known = self.pipeline.start_from.as_ref().is_some_and(|meta| self.can_restore(meta));
        self.pipeline.start_from.take_if(|_| known)
    }

    /// Lets the machine restore a received snapshot, if it can.
    pub(crate) fn restore_received(&mut self, meta: &Arc<SnapshotMeta>) {
        match self.can_restore(meta) {
            true => self.restore_machine(Arc::clone(meta)),
            false => self.pipeline.pass_over(Arc::clone(meta)),
        }
    }

    pub(crate) fn restore_machine(&mut self, meta: Arc<SnapshotMeta>) {
        let (index, term, size) = (meta.index, meta.term, meta.state_size());
        let id = self.pipeline.restore(meta);
        self.out.machine.push(MachineRequest::Restore { id, index, term, path: Default::default(), size });
    }

    /// Returns the snapshot for this restore request, while the request is outstanding. Its file is kept
    /// until then (S6 snapshot before log).
    pub fn snapshot_to_restore(&self, request: u64) -> Option<Arc<SnapshotMeta>> {
        self.pipeline.outstanding.iter().find_map(|o| match o {
            Outstanding::Restore { id, meta } if *id == request => Some(Arc::clone(meta)),
            _ => None,
        })
    }

    /// Makes one batch from memory, or asks the log reader for entries. Returns false when the next
    /// batch has to wait.
    fn queue_batch(&mut self) -> bool {
        let low = self.pipeline.next_index;
        let high = self.applicable().min(self.checks.due_index().unwrap_or(u64::MAX));
        let mut batch = BatchBuilder {
            proposer: (self.id, self.start),
            max_entries: self.config.machine_batch_entries,
            // Rewriting may have made a prepared batch larger, and it should still arrive in one piece.
            max_bytes: if self.prepare.has_accepted_from(low) { u64::MAX } else { self.config.machine_batch_bytes },
            verify_results_after: self.cluster.verify_results_after,
            sessions: &mut self.sessions,
            own_session: self.requests.own.session,
            applied_before: self.pipeline.applied_before,
            cluster: &self.cluster,
            result: BatchResult {
                batch: ApplyBatch::with_capacity(self.pipeline.last_batch),
                ..BatchResult::default()
            },
        };
        if self.raw.store().first_cached() <= low {
            let requests = &self.requests.pending;
            let token_of = |request: u64| requests.get(request).map(|p| p.token);
            self.raw.store().for_each_in_chunk(low, high, |chunk, at| batch.add(chunk, at, token_of));
        } else {
            let fetched = Arc::clone(&self.pipeline.fetched);
            let Ok(from) = fetched.binary_search_by_key(&low, |e| e.index) else {
                self.pipeline.fetched = Arc::default();
                if self.pipeline.fetching.is_none() {
                    let id = self.pipeline.next_fetch();
                    self.pipeline.fetching = Some(id);
                    let high = high.saturating_add(1).min(self.raw.store().first_cached().max(low.saturating_add(1)));
                    self.out.fetches.push(Fetch { id, low, high, max_bytes: self.config.machine_batch_bytes });
                }
                return false;
            };
            let requests = &self.requests.pending;
            let token_of = |request: u64| requests.get(request).map(|p| p.token);
            let upto = fetched.partition_point(|e| e.index <= high);
            let _ = (from..upto).all(|at| batch.add(&fetched, at, token_of));
        }
        let BatchResult { mut batch, wanted, named, decided, last, too_new, sets_version } = batch.result;
        if let Some(index) = too_new {
            // A newer release applied this entry, and the node has since been downgraded.
            self.stop_at_newer(index);
            return false;
        }
        let Some((last_index, last_term)) = last else { return false };
        self.sessions.advance(last_index);
        self.pipeline.next_index = last_index.saturating_add(1);
        if self.pipeline.fetched.last().is_some_and(|e| e.index <= last_index) {
            self.pipeline.fetched = Arc::default();
        }
        for (index, term, request) in &wanted {
            if let Some(pending) = self.requests.pending.get_mut(*request) {
                pending.state = RequestState::Appended { index: *index, term: *term, committed: true };
            }
        }
        self.complete_decided(decided);
        if batch.entries.is_empty() && !sets_version {
            self.pipeline.outstanding.push_back(Outstanding::Skip { last_index });
            return true;
        }
        let id = self.pipeline.next_id();
        self.pipeline.last_batch = batch.entries.len();
        batch.id = id;
        batch.last_index = last_index;
        batch.last_term = last_term;
        let index = batch.entries.first().map_or(last_index.saturating_add(1), |entry| entry.index);
        if !self.config.versions.is_empty() {
            batch.version = self.cluster.machine_version_at(index).number;
        }
        batch.format = (self.config.format > 1).then(|| self.cluster.format_at(index).number);
        self.pipeline.outstanding.push_back(Outstanding::Apply { id, last_index, wanted, named, sets_version });
        self.out.machine.push(MachineRequest::Apply(batch));
        true
    }

    pub(crate) fn machine_fetched(&mut self, id: u64, entries: Vec<Entry>) -> bool {
        if self.pipeline.fetching != Some(id) {
            return false;
        }
        self.pipeline.fetching = None;
        if entries.first().map(|e| e.index) == Some(self.pipeline.next_index) {
            self.pipeline.fetched = Arc::new(entries);
        }
        true
    }

    fn pass_skips(&mut self) {
        while let Some(Outstanding::Skip { last_index }) = self.pipeline.outstanding.front() {
            // A durable state machine may be ahead of the entries that are scanned for the session table.
            self.pipeline.applied = self.pipeline.applied.max(*last_index);
            self.result_digest.advance(*last_index);
            self.pipeline.outstanding.pop_front();
            self.watches.applied(Changed::Answers(&[]));
            self.complete_applied_reads();
        }
    }

    /// Handles a response from the state machine. An unsolicited or out-of-order response is a bug in the
    /// state machine, and stops the node.
    pub fn machine_answer(&mut self, answer: MachineAnswer) {
        if self.failed.is_some() {
            return;
        }
        match answer {
            MachineAnswer::Applied { id, outcomes } => self.batch_applied(id, outcomes, false),
            MachineAnswer::AppliedAndTold { id, outcomes } => self.batch_applied(id, outcomes, true),
            MachineAnswer::Restored { id } => match self.pipeline.outstanding.front() {
                Some(Outstanding::Restore { id: expected, meta }) if *expected == id => {
                    let index = meta.index;
                    self.pipeline.applied = index;
                    self.pipeline.has_state = true;
                    self.watches.applied(Changed::All);
                    self.result_digest.restored(index, meta.result_digest);
                    self.divergence.restored();
                    self.pipeline.outstanding.pop_front();
                    if self.divergence.suspect.is_some_and(|suspect| suspect <= index) {
                        // This state came from the other nodes, which have applied the suspect command.
                        self.clear_suspect();
                    }
                    self.complete_applied_reads();
                }
                _ => self.machine_out_of_turn(id),
            },
            MachineAnswer::Prepared { id, verdicts } => self.prepared(id, verdicts),
            MachineAnswer::Wake => self.prepare.wake(),
            MachineAnswer::StateSize(bytes) => self.state_size_reported(bytes),
            MachineAnswer::Digested { id, digest } => match self.pipeline.outstanding.front() {
                Some(&Outstanding::Digest { id: expected, index }) if expected == id => {
                    self.pipeline.outstanding.pop_front();
                    self.slice_hashed(index, digest);
                }
                _ => self.machine_out_of_turn(id),
            },
            MachineAnswer::Snapshot { id, result } => {
                if let Err(reason) = result {
                    self.snapshot_failed(id, reason);
                }
            }
            MachineAnswer::Failed { error, index, .. } => {
                // The failed command counts as not applied on this node, although it remains in the cluster's
                // log.
                self.fail(Error { committed: Committed::Unknown, ..error }.with_index(index));
            }
        }
        self.pass_skips();
        self.note_snapshot_digest();
    }

    fn batch_applied(&mut self, id: u64, outcomes: Vec<(u64, Outcome)>, told: bool) {
        match self.pipeline.outstanding.front() {
            Some(Outstanding::Apply { id: expected, .. }) if *expected == id => self.machine_applied(outcomes, told),
            _ => self.machine_out_of_turn(id),
        }
    }

    fn machine_out_of_turn(&mut self, id: u64) {
        self.fail(Error::unknown(
            ErrorCode::MachineFailed,
            format!("the state machine replied to request {id} out of order; reply to each request once, in order"),
        ));
    }

    fn machine_applied(&mut self, mut outcomes: Vec<(u64, Outcome)>, told: bool) {
        let Some(Outstanding::Apply { last_index, wanted, named, sets_version, .. }) =
            self.pipeline.outstanding.pop_front()
        else {
            return;
        };
        let told = told && !sets_version;
        self.pipeline.applied = last_index;
        // Watches differ from node to node, so they must be excluded from the comparison of outcomes.
        let changed = changed_answers(&mut outcomes);
        self.watches.applied(changed.as_deref().map_or(Changed::All, Changed::Answers));
        self.add_to_digest(&outcomes, last_index);
        if sets_version {
            self.machine_heard_version(outcomes.iter().any(|(_, outcome)| outcome.is_err()));
        }
        for (index, term, name) in named {
            self.keep_outcome(index, term, name, &outcomes);
        }
        let mut outcomes = outcomes.into_iter().peekable();
        for (index, term, request) in wanted {
            while outcomes.peek().is_some_and(|(at, _)| *at < index) {
                outcomes.next();
            }
            let outcome = match outcomes.next_if(|(at, _)| *at == index) {
                Some((_, outcome)) => outcome,
                None if told && !known_bugs::on(Bug::AnswersTwice) => {
                    self.forget(request);
                    continue;
                }
                None => Ok(Vec::new()),
            };
            self.complete(request, applied_reply(index, term, outcome));
        }
        self.complete_applied_reads();
    }

    /// Caches the outcome of a session command for future retries, and answers the retries that are already
    /// waiting.
    fn keep_outcome(&mut self, index: u64, term: u64, name: CommandName, outcomes: &[(u64, Outcome)]) {
        // The outcome of every such command was requested, so a missing one means an empty result.
        let found = outcomes.binary_search_by_key(&index, |(at, _)| *at).ok().and_then(|at| outcomes.get(at));
        let outcome = found.map_or_else(|| Ok(Vec::new()), |(_, outcome)| outcome.clone());
        self.sessions.record_result(index, name, Some(&outcome));
        self.snapshots.record_result(index, name, &outcome);
        for request in self.pipeline.duplicates.remove(&index).unwrap_or_default() {
            self.complete(request, applied_reply(index, term, outcome.clone()));
        }
    }

    fn is_with_machine(&self, request: u64) -> bool {
        let pending = self.requests.pending.get(request);
        pending.is_some_and(|pending| matches!(pending.state, RequestState::Appended { committed: true, .. }))
    }

    /// Answers the requests that the table of sessions has decided.
    fn complete_decided(&mut self, decided: Vec<DecidedRequest>) {
        for DecidedRequest { request, index, term, how } in decided {
            let result = match how {
                SessionDecision::Opened(session) if self.own_session_opened(request, session) => continue,
                SessionDecision::Opened(session) => Ok(Reply::Session(session)),
                SessionDecision::Closed => Ok(Reply::Done),
                // This node retried its command, but an earlier entry has already passed it to the state
                // machine, which will respond.
                SessionDecision::Passed(SessionVerdict::Again(_)) if self.is_with_machine(request) => continue,
                SessionDecision::Passed(SessionVerdict::Again(EarlierApply::Pending { index: before })) => {
                    // The command is on its way to the state machine, so it counts as committed, as it does
                    // for the original request.
                    if let Some(pending) = self.requests.pending.get_mut(request) {
                        pending.state = RequestState::Appended { index, term, committed: true };
                    }
                    self.pipeline.duplicates.entry(before).or_default().push(request);
                    continue;
                }
                SessionDecision::Passed(verdict) => not_applied_reply(index, verdict),
            };
            self.complete(request, result);
        }
    }

    /// Adds the outcomes to the digest that nodes compare (S17 divergence). A raised exception always counts;
    /// returned bytes count only if the cluster verifies results.
    fn add_to_digest(&mut self, outcomes: &[(u64, Outcome)], last_index: u64) {
        let verified = verified_after(self.cluster.verify_results_after);
        for (index, outcome) in outcomes.iter().filter(|(index, _)| *index <= last_index) {
            match outcome {
                Err(_) => self.result_digest.add(*index, result_digest::digest(Err(()))),
                Ok(bytes) if verified(*index) => self.result_digest.add(*index, result_digest::digest(Ok(bytes))),
                Ok(_) => {}
            }
        }
        self.result_digest.advance(last_index);
    }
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

/// Returns the answer to the proposer of a command that was applied.
fn applied_reply(index: u64, term: u64, outcome: Outcome) -> Result<Reply, Error> {
    match outcome {
        Ok(data) => Ok(Reply::Applied { index, term, data }),
        Err(text) => Err(Error::new(ErrorCode::ApplyFailed, Committed::Yes, text).with_index(index)),
    }
}

/// Returns the answer to the sender of a session's command whose entry at `index` was not applied.
fn not_applied_reply(index: u64, verdict: SessionVerdict) -> Result<Reply, Error> {
    Err(match verdict {
        SessionVerdict::Again(EarlierApply::Known { index, term, result }) => {
            return applied_reply(index, term, result.map(Vec::from))
        }
        SessionVerdict::Again(EarlierApply::Lost { index } | EarlierApply::Pending { index }) => {
            let text = "an earlier attempt was applied, but its result is no longer stored";
            Error::new(ErrorCode::ResultLost, Committed::Yes, text).with_index(index).lasting()
        }
        SessionVerdict::Again(EarlierApply::Rejected(rejection)) => rejection.error().with_index(index),
        SessionVerdict::Expired => {
            let text = "the client's session was closed or evicted; its next command opens a new session";
            Error::not_done(ErrorCode::SessionExpired, text).with_index(index).lasting()
        }
        SessionVerdict::Past | SessionVerdict::Apply => {
            let text = "the client has abandoned this command: the outcome is unknown";
            Error::unknown(ErrorCode::SessionExpired, text).with_index(index).lasting()
        }
        SessionVerdict::Beyond => {
            let text = "this session has too many commands in flight; wait for the oldest one";
            Error::not_done(ErrorCode::Overloaded, text).with_index(index)
        }
    })
}
