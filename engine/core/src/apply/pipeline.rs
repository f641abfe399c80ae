//! The queue of requests to the state machine, in log order, and the state machine's progress. The driver
//! never waits for the state machine (S14 two applied cursors).
//!
//! Only a few batches are outstanding at a time. Further committed entries are tracked as an index range, and
//! read back later from memory or disk.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;

use super::batch::{verified_after, BatchBuilder, BatchResult, DecidedRequest, SessionDecision};
use super::committed::entry_too_new;
use super::delay::ApplyDelay;
use super::sessions::{CommandName, EarlierApply, SessionVerdict, Sessions};
use super::staged::Staged;
use crate::actions::{Actions, Fetch};
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::machine_versions::can_restore;
use crate::requests::pending::RequestState;
use crate::requests::queries::Queries;
use crate::requests::read_index::PendingReads;
use crate::requests::watches::Changed;
use crate::requests::Requests;
use crate::result_digest::notes::DigestNotes;
use crate::result_digest::{self, ResultDigest};
use crate::snapshot::Snapshots;
use crate::switch::is_version_before_switch;
use crate::types::entry::Entry;
use crate::types::error::{Committed, Error, ErrorCode};
use crate::types::log_state::SnapshotMeta;
use crate::types::machine::{ApplyBatch, EarlyResult, MachineAnswer, MachineRequest, Outcome};
use crate::types::machine_version::knows;
use crate::types::reply_budget::result_dropped;
use crate::types::request::Reply;
use crate::Core;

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
        /// The digests of the early results that nodes compare, by index.
        early_digests: BTreeMap<u64, u64>,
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
    /// The fragments at the end of the entries that were put into a batch.
    staged: Option<Staged>,
    /// The index of a command whose version the application cannot apply (S35, switch).
    unsupported_index: Option<u64>,
    pub delay: ApplyDelay,
    /// The client sessions, as of the last entry that was put into a batch for the state machine.
    pub sessions: Sessions,
    pub result_digest: ResultDigest,
    /// The command at which this node diverged when it ran before. It is set until the command's
    /// new outcome has been compared (S17, divergence).
    pub suspect: Option<u64>,
    /// The size of the state in bytes, if the state machine reports it (S28, state quota).
    pub state_size: Option<u64>,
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
        sessions: Sessions,
        looks: bool,
        outcomes_window: u64,
        notes: &DigestNotes,
    ) -> Self {
        let reaches =
            |index: &u64| index.saturating_add(1) >= first_index && sessions.remembers(index.saturating_add(1));
        // A state from before a repair must not be continued (S26, repair).
        let repaired =
            snapshot.filter(|_| !known_bugs::on(Bug::KeepsUnrepairedState)).map_or(0, |s| s.cluster.repair_index());
        let durable = machine_applied.filter(reaches).filter(|index| *index >= repaired);
        let applied = durable.unwrap_or(snapshot.map_or(0, |s| s.index));
        let from = if looks && !known_bugs::on(Bug::SkipsSessions) { applied.min(sessions.at()) } else { applied };
        let has_state = durable.is_some() || !snapshot.is_some_and(|s| s.has_file);
        // A state machine at the snapshot's index takes its result digest from the snapshot. One that kept
        // its state takes it from the notes. If neither has the digest, comparison starts with the next
        // window (S17, divergence).
        let sum = match snapshot {
            Some(snapshot) => snapshot.result_digest.filter(|_| snapshot.index == applied),
            None => (applied == 0).then_some(0),
        };
        let keeps_state = machine_applied.is_some() && has_state;
        let resumed = keeps_state.then(|| ResultDigest::resumed(outcomes_window, applied, notes)).flatten();
        ApplyPipeline {
            delay: ApplyDelay::default(),
            sessions,
            result_digest: resumed.unwrap_or_else(|| ResultDigest::new(outcomes_window, applied, sum)),
            suspect: None,
            state_size: None,
            next_id: 0,
            next_fetch: 0,
            outstanding: VecDeque::new(),
            next_index: from.saturating_add(1),
            applied,
            applied_before: applied,
            duplicates: BTreeMap::new(),
            staged: None,
            unsupported_index: None,
            start_from: snapshot
                .filter(|s| s.has_file && durable.is_none() && !known_bugs::on(Bug::DoesNotRestoreAtStart))
                .map(|s| Arc::new(s.clone())),
            has_state,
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
        self.staged = None;
        self.start_from = Some(meta);
    }

    pub fn is_at_unsupported_command(&self) -> bool {
        self.unsupported_index == Some(self.next_index)
    }

    pub fn is_durable(&self) -> bool {
        self.durable
    }

    /// The applied index to report externally. It is 0 until the state machine has its state.
    pub fn applied_index(&self) -> u64 {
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

    /// The index of a snapshot that is requested now. Staged fragments change neither the state nor the session table,
    /// so it is the index before them (S34, fragments).
    pub fn snapshot_index(&self) -> u64 {
        let staged = self.staged.filter(|_| !known_bugs::on(Bug::SnapshotsBetweenFragments));
        staged.map_or(self.next_index, |staged| staged.first_index).saturating_sub(1)
    }

    /// The newest index that a snapshot can have while the log is applied up to `index`, as far as is known yet.
    pub fn snapshot_index_within(&self, index: u64) -> u64 {
        if self.queued() >= index {
            self.snapshot_index().min(index)
        } else {
            index
        }
    }

    /// The size of the fragments after [`Self::snapshot_index`].
    pub fn staged_bytes(&self) -> u64 {
        self.staged.map_or(0, |staged| staged.bytes)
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
        self.staged = None;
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

    fn restores_below(&self, limit: u64) -> bool {
        self.outstanding.iter().any(|o| matches!(o, Outstanding::Restore { meta, .. } if meta.index < limit))
    }

    pub fn restoring(&self) -> bool {
        self.replaced || self.outstanding.iter().any(|o| matches!(o, Outstanding::Restore { .. }))
    }
}

fn is_with_machine(requests: &Requests, request: u64) -> bool {
    let pending = requests.pending.get(request);
    pending.is_some_and(|pending| matches!(pending.state, RequestState::Appended { committed: true, .. }))
}

impl ApplyPipeline {
    /// Takes the snapshot to start the state machine from, unless the application does not support its
    /// version (S22 versions).
    fn restorable_start(&mut self, local: &Local) -> Option<Arc<SnapshotMeta>> {
        let known = self.start_from.as_ref().is_some_and(|meta| can_restore(local, meta));
        self.start_from.take_if(|_| known)
    }

    /// Lets the machine restore a received snapshot, if it can.
    pub(crate) fn restore_received(&mut self, local: &Local, out: &mut Actions, meta: &Arc<SnapshotMeta>) {
        match can_restore(local, meta) {
            true => self.restore_machine(out, Arc::clone(meta)),
            false => self.pass_over(Arc::clone(meta)),
        }
    }

    pub(crate) fn restore_machine(&mut self, out: &mut Actions, meta: Arc<SnapshotMeta>) {
        let (index, term, size) = (meta.index, meta.term, meta.state_size());
        let id = self.restore(meta);
        out.machine.push(MachineRequest::Restore { id, index, term, path: Default::default(), size });
    }

    pub(crate) fn snapshot_to_restore(&self, request: u64) -> Option<Arc<SnapshotMeta>> {
        self.outstanding.iter().find_map(|o| match o {
            Outstanding::Restore { id, meta } if *id == request => Some(Arc::clone(meta)),
            _ => None,
        })
    }

    /// Makes one batch from memory, or asks the log reader for entries. Returns false when the next
    /// batch has to wait.
    fn queue_batch(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        requests: &mut Requests,
        out: &mut Actions,
        high: u64,
        is_unlimited: bool,
    ) -> Result<bool, Error> {
        let low = self.next_index;
        let version = local.cluster.machine_version_at(self.next_to_apply());
        let mut batch = BatchBuilder {
            proposer: (local.id, local.start),
            max_entries: local.config.machine_batch_entries,
            max_bytes: if is_unlimited { u64::MAX } else { local.config.machine_batch_bytes },
            verify_results_after: local.cluster.verify_results_after,
            supports_version: !is_version_before_switch(local, &version) || knows(&local.config.versions, &version),
            can_switch: local.config.switch_version != 0,
            sessions: &mut self.sessions,
            staged: &mut self.staged,
            own_session: requests.own.session,
            applied_before: self.applied_before,
            cluster: &local.cluster,
            result: BatchResult { batch: ApplyBatch::with_capacity(self.last_batch), ..BatchResult::default() },
        };
        if consensus.log().first_cached() <= low {
            let token_of = |request: u64| requests.pending.get(request).map(|p| p.token);
            consensus.log().for_each_in_chunk(low, high, |chunk, at| batch.add(chunk, at, token_of));
        } else {
            let fetched = Arc::clone(&self.fetched);
            let Ok(from) = fetched.binary_search_by_key(&low, |e| e.index) else {
                self.fetched = Arc::default();
                if self.fetching.is_none() {
                    let id = self.next_fetch();
                    self.fetching = Some(id);
                    let high = high.saturating_add(1).min(consensus.log().first_cached().max(low.saturating_add(1)));
                    out.fetches.push(Fetch { id, low, high, max_bytes: local.config.machine_batch_bytes });
                }
                return Ok(false);
            };
            let token_of = |request: u64| requests.pending.get(request).map(|p| p.token);
            let upto = fetched.partition_point(|e| e.index <= high);
            let _ = (from..upto).all(|at| batch.add(&fetched, at, token_of));
        }
        let BatchResult { mut batch, wanted, named, decided, last, too_new, meets_unsupported, sets_version } =
            batch.result;
        self.unsupported_index = meets_unsupported.then(|| last.map_or(low, |(index, _)| index.saturating_add(1)));
        if let Some(index) = too_new {
            // A newer release applied this entry, and the node has since been downgraded.
            return Err(entry_too_new(index));
        }
        let Some((last_index, last_term)) = last else { return Ok(false) };
        self.sessions.advance(last_index);
        self.next_index = last_index.saturating_add(1);
        if self.fetched.last().is_some_and(|e| e.index <= last_index) {
            self.fetched = Arc::default();
        }
        for (index, term, request) in &wanted {
            if let Some(pending) = requests.pending.get_mut(*request) {
                pending.state = RequestState::Appended { index: *index, term: *term, committed: true };
            }
        }
        self.complete_decided(requests, decided);
        if batch.entries.is_empty() && !sets_version {
            self.outstanding.push_back(Outstanding::Skip { last_index });
            return Ok(true);
        }
        let id = self.next_id();
        self.last_batch = batch.entries.len();
        batch.id = id;
        batch.last_index = last_index;
        batch.last_term = last_term;
        let index = batch.entries.first().map_or(last_index.saturating_add(1), |entry| entry.index);
        if !local.config.versions.is_empty() {
            batch.version = local.cluster.machine_version_at(index).number;
        }
        batch.format = (local.config.format > 1).then(|| local.cluster.format_at(index).number);
        self.outstanding.push_back(Outstanding::Apply {
            id,
            last_index,
            wanted,
            named,
            sets_version,
            early_digests: BTreeMap::new(),
        });
        out.machine.push(MachineRequest::Apply(batch));
        Ok(true)
    }

    pub(crate) fn machine_fetched(&mut self, id: u64, entries: Vec<Entry>) {
        let is_awaited = self.fetching.take_if(|fetching| *fetching == id).is_some();
        if is_awaited && entries.first().map(|e| e.index) == Some(self.next_index) {
            self.fetched = Arc::new(entries);
        }
    }

    fn pass_skips(&mut self, requests: &mut Requests, reads: &mut PendingReads, queries: &mut Queries) {
        while let Some(Outstanding::Skip { last_index }) = self.outstanding.front() {
            // A durable state machine may be ahead of the entries that are scanned for the session table.
            self.applied = self.applied.max(*last_index);
            self.result_digest.advance(*last_index);
            self.outstanding.pop_front();
            requests.watches.applied(Changed::Answers(&[]));
            reads.complete_applied_reads(self, requests, queries);
        }
    }

    /// Records that the state machine has restored a snapshot, and returns its index.
    fn finish_restore(&mut self, id: u64) -> Result<u64, Error> {
        let Some(Outstanding::Restore { meta, .. }) = self.take_answered(id) else {
            return Err(out_of_turn(id));
        };
        (self.applied, self.has_state) = (meta.index, true);
        self.result_digest.restored(meta.index, meta.result_digest);
        Ok(meta.index)
    }

    /// Records that the state machine has hashed a slice, and returns its index.
    fn finish_digest(&mut self, id: u64) -> Result<u64, Error> {
        match self.take_answered(id) {
            Some(Outstanding::Digest { index, .. }) => Ok(index),
            _ => Err(out_of_turn(id)),
        }
    }

    /// Records the outcomes of a batch, and completes its requests. `told` means that the state machine's side has
    /// answered the callers itself. If the batch activates a version, returns whether the state machine rejected it.
    fn finish_batch(
        &mut self,
        local: &Local,
        snapshots: &mut Snapshots,
        requests: &mut Requests,
        id: u64,
        mut outcomes: Vec<(u64, Outcome)>,
        told: bool,
    ) -> Result<Option<bool>, Error> {
        let Some(Outstanding::Apply { last_index, wanted, named, sets_version, early_digests, .. }) =
            self.take_answered(id)
        else {
            return Err(out_of_turn(id));
        };
        let told = told && !sets_version;
        self.applied = last_index;
        // Watches differ from node to node, so they must be excluded from the comparison of outcomes.
        let changed = changed_answers(&mut outcomes);
        requests.watches.applied(changed.as_deref().map_or(Changed::All, Changed::Answers));
        self.add_to_digest(local, &outcomes, early_digests, last_index);
        let rejected_version = sets_version.then(|| outcomes.iter().any(|(_, outcome)| outcome.is_err()));
        for (index, term, name) in named {
            self.keep_outcome(snapshots, requests, index, term, name, &outcomes);
        }
        let mut outcomes = outcomes.into_iter().peekable();
        for (index, term, request) in wanted {
            while outcomes.peek().is_some_and(|(at, _)| *at < index) {
                outcomes.next();
            }
            let outcome = match outcomes.next_if(|(at, _)| *at == index) {
                Some((_, outcome)) => outcome,
                None if told && !known_bugs::on(Bug::AnswersTwice) => {
                    requests.forget(request);
                    continue;
                }
                None => Ok(Vec::new()),
            };
            requests.complete(request, applied_reply(index, term, outcome));
        }
        Ok(rejected_version)
    }

    /// Caches the outcome of a session command for future retries, and answers the retries that are already
    /// waiting.
    fn keep_outcome(
        &mut self,
        snapshots: &mut Snapshots,
        requests: &mut Requests,
        index: u64,
        term: u64,
        name: CommandName,
        outcomes: &[(u64, Outcome)],
    ) {
        // The outcome of every such command was requested, so a missing one means an empty result.
        let found = outcomes.binary_search_by_key(&index, |(at, _)| *at).ok().and_then(|at| outcomes.get(at));
        let outcome = found.map_or_else(|| Ok(Vec::new()), |(_, outcome)| outcome.clone());
        self.sessions.record_result(index, name, Some(&outcome));
        snapshots.record_result(index, name, Some(&outcome));
        for request in self.duplicates.remove(&index).unwrap_or_default() {
            requests.complete(request, applied_reply(index, term, outcome.clone()));
        }
    }

    /// Passes on the result of one command of batch `id`, so that the state machine need not keep it until the batch
    /// ends.
    fn take_early_result(
        &mut self,
        local: &Local,
        snapshots: &mut Snapshots,
        requests: &mut Requests,
        (id, index): (u64, u64),
        result: EarlyResult,
    ) -> Result<(), Error> {
        let batch = self.outstanding.iter_mut().find(|o| matches!(o, Outstanding::Apply { id: own, .. } if *own == id));
        let Some(Outstanding::Apply { last_index, wanted, named, early_digests, .. }) = batch else {
            return Err(out_of_turn(id));
        };
        if verified_after(local.cluster.verify_results_after)(index) && self.applied < index && index <= *last_index {
            let digest = match &result {
                EarlyResult::Kept(data) => result_digest::digest(Ok(data)),
                EarlyResult::Dropped { digest, .. } => *digest,
            };
            early_digests.insert(index, digest);
        }
        let wanted = wanted.binary_search_by_key(&index, |(at, ..)| *at).ok().map(|at| wanted.remove(at));
        let named = named.binary_search_by_key(&index, |(at, ..)| *at).ok().map(|at| named.remove(at));
        let (outcome, bytes) = match result {
            EarlyResult::Kept(data) => (Some(Ok(data)), 0),
            EarlyResult::Dropped { bytes, .. } => (None, bytes),
        };
        let limit = usize::try_from(local.config.max_reply_bytes).unwrap_or(usize::MAX);
        let reply = |term, outcome: Option<Outcome>| match outcome {
            Some(outcome) => applied_reply(index, term, outcome),
            None => Err(result_dropped(Committed::Yes, bytes, limit).with_index(index).lasting()),
        };
        if let Some((_, term, name)) = named {
            self.sessions.record_result(index, name, outcome.as_ref());
            snapshots.record_result(index, name, outcome.as_ref());
            for request in self.duplicates.remove(&index).unwrap_or_default() {
                requests.complete(request, reply(term, outcome.clone()));
            }
        }
        if let Some((_, term, request)) = wanted {
            requests.complete(request, reply(term, outcome));
        }
        Ok(())
    }

    /// Answers the requests that the table of sessions has decided.
    fn complete_decided(&mut self, requests: &mut Requests, decided: Vec<DecidedRequest>) {
        for DecidedRequest { request, index, term, how } in decided {
            let result = match how {
                SessionDecision::Opened(session) if requests.own_session_opened(request, session) => continue,
                SessionDecision::Opened(session) => Ok(Reply::Session(session)),
                SessionDecision::Closed => Ok(Reply::Done),
                // This node retried its command, but an earlier entry has already passed it to the state
                // machine, which will respond.
                SessionDecision::Passed(SessionVerdict::Again(_)) if is_with_machine(requests, request) => continue,
                SessionDecision::Passed(SessionVerdict::Again(EarlierApply::Pending { index: before })) => {
                    // The command is on its way to the state machine, so it counts as committed, as it does
                    // for the original request.
                    if let Some(pending) = requests.pending.get_mut(request) {
                        pending.state = RequestState::Appended { index, term, committed: true };
                    }
                    self.duplicates.entry(before).or_default().push(request);
                    continue;
                }
                SessionDecision::Passed(verdict) => not_applied_reply(index, verdict),
            };
            requests.complete(request, result);
        }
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
            digests.insert(*index, result_digest::digest(outcome.as_deref().map_err(drop)));
        }
        for (index, digest) in digests {
            self.result_digest.add(index, digest);
        }
        self.result_digest.advance(last_index);
    }
}

impl Core {
    pub(crate) fn feed_machine(&mut self) {
        if let Some(meta) = self.pipeline.restorable_start(&self.local) {
            self.pipeline.restore_machine(&mut self.out, meta);
        }
        self.request_digest();
        let mut delays = false;
        while !self.pipeline.restoring()
            && (self.pipeline.outstanding.len() as u64) < self.local.config.machine_batches
            && self.pipeline.next_index <= self.applicable()
            && !self.prepare.is_partly_committed(self.local.core_applied)
        {
            delays =
                self.pipeline.may_delay_apply(&self.local, &self.consensus, &self.requests, self.pipeline.next_index);
            if delays {
                break;
            }
            let high = self.applicable().min(self.checks.due_index().unwrap_or(u64::MAX));
            // Rewriting may have made a prepared batch larger, and it should still arrive in one piece.
            let is_unlimited = self.prepare.has_accepted_from(self.pipeline.next_index);
            let Core { local, consensus, pipeline, requests, out, .. } = self;
            let queued = pipeline.queue_batch(local, consensus, requests, out, high, is_unlimited);
            if !matches!(queued, Ok(true)) {
                self.stop_on_error(queued.map(drop));
                break;
            }
            self.request_digest();
        }
        if self.pipeline.is_at_unsupported_command() && !self.program.is_held_back() {
            self.program.check_support(&self.local, &self.pipeline, &mut self.requests, &mut self.out);
        }
        if !delays {
            self.pipeline.delay.none();
        }
        self.pipeline.pass_skips(&mut self.requests, &mut self.reads, &mut self.queries);
        if !self.pipeline.told_restored && !self.pipeline.restoring() {
            self.pipeline.told_restored = true;
            self.out.restored = true;
        }
        // Older snapshot files are deleted only once no restore needs them (S6 snapshot before log).
        if let Some(meta) = self.snapshots.prune.take_if(|meta| !self.pipeline.restores_below(meta.index)) {
            self.out.prune = Some(meta);
        }
        let oldest =
            self.pipeline.applied.min(self.pipeline.staged.map_or(u64::MAX, |_| self.pipeline.snapshot_index()));
        while self.local.cluster_history.get(1).is_some_and(|(index, _)| *index <= oldest) {
            self.local.cluster_history.pop_front();
        }
        // Keep in memory the entries that raft still needs, plus a bounded tail for slightly lagging
        // followers and the state machine. A slow or hung state machine gets the rest from disk (S14 two
        // applied cursors).
        let free = self.consensus.persisted_index().min(self.local.core_applied);
        self.consensus.log_mut().evict(free, self.local.config.log_cache_size);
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
                let Core { local, pipeline, snapshots, requests, .. } = self;
                let finished = pipeline.finish_batch(local, snapshots, requests, id, outcomes, is_told);
                finished.map(|rejected_version| {
                    if let Some(rejected) = rejected_version {
                        self.program.machine_heard_version(rejected);
                    }
                    self.reads.complete_applied_reads(&self.pipeline, &mut self.requests, &mut self.queries);
                })
            }
            MachineAnswer::EarlyResult { id, index, result } => {
                let Core { local, pipeline, snapshots, requests, .. } = self;
                pipeline.take_early_result(local, snapshots, requests, (id, index), result)
            }
            MachineAnswer::QueryResultDropped { id, bytes } => {
                self.queries.result_dropped(&self.local, &self.pipeline, &mut self.requests, id, bytes);
                Ok(())
            }
            MachineAnswer::Restored { id } => self.pipeline.finish_restore(id).map(|index| {
                self.requests.watches.applied(Changed::All);
                self.divergence.restored();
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
        self.pipeline.pass_skips(&mut self.requests, &mut self.reads, &mut self.queries);
        self.snapshots.note_snapshot_digest(&self.pipeline);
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
            let text =
                "an earlier attempt was applied, but its result is no longer stored; a node keeps 16 MiB of results \
                 for retries, and drops a reply that does not fit in max_reply_bytes";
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
