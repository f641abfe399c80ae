//! The queue of requests to the state machine, in log order, and the state machine's progress. The driver
//! never waits for the state machine (S14 two applied cursors).
//!
//! Only a few batches are outstanding at a time. Further committed entries are tracked as an index range, and
//! read back later from memory or disk.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::batch::{BatchBuilder, BatchResult};
use super::delay::ApplyDelay;
use super::sessions::{CommandName, Sessions};
use crate::actions::{Actions, Fetch};
use crate::compatibility::{can_restore, entry_too_new, is_version_before_switch};
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::result_digest::ResultDigest;
use crate::result_digest::notes::DigestNotes;
use crate::types::entry::Entry;
use crate::types::entry_context::Context;
use crate::types::entry_kind::EntryKind;
use crate::types::error::Error;
use crate::types::log_state::SnapshotMeta;
use crate::types::machine::{ApplyBatch, MachineRequest};
use crate::types::machine_version::knows;
use crate::types::request::Token;

/// No further batch is passed to the state machine while it has this many bytes of commands, because it gets copies.
const MAX_OUTSTANDING_BYTES: u64 = 4 << 20;

pub(super) enum Outstanding {
    Apply {
        id: u64,
        last_index: u64,
        /// The size of the commands.
        bytes: u64,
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
    pub(super) outstanding: VecDeque<Outstanding>,
    /// The first index that has not been put into a batch.
    next_index: u64,
    pub(super) applied: u64,
    /// The snapshot to restore before anything else.
    start_from: Option<Arc<SnapshotMeta>>,
    /// Whether the state machine has its state: either there was nothing to restore, or the first restore is
    /// complete. Until then, `applied` is the index that it will have afterwards.
    pub(super) has_state: bool,
    /// Whether the state machine is durable: it keeps its own state across restarts.
    durable: bool,
    reported_restored: bool,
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
    /// `sessions` is the session table as of the snapshot, and `may_use_sessions` means that sessions may have been used
    /// since. In that case, entries that a durable state machine has applied beyond the snapshot are
    /// rescanned to update the table. Entries before the snapshot that the state machine still lacks already
    /// have verdicts. If the table no longer remembers those, the state machine restores the snapshot.
    pub fn new(
        snapshot: Option<&SnapshotMeta>,
        first_index: u64,
        machine_applied: Option<u64>,
        sessions: Sessions,
        may_use_sessions: bool,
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
        let from =
            if may_use_sessions && !known_bugs::on(Bug::SkipsSessions) { applied.min(sessions.at()) } else { applied };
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
            staged: None,
            unsupported_index: None,
            start_from: snapshot
                .filter(|s| s.has_file && durable.is_none() && !known_bugs::on(Bug::DoesNotRestoreAtStart))
                .map(|s| Arc::new(s.clone())),
            has_state,
            durable: machine_applied.is_some(),
            reported_restored: false,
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

    pub fn is_at_unsupported_command(&self) -> bool {
        self.unsupported_index == Some(self.next_index)
    }

    pub fn is_durable(&self) -> bool {
        self.durable
    }

    pub(crate) fn digest_notes(&self) -> Option<Vec<u8>> {
        self.is_durable().then(|| self.result_digest.notes().encode())
    }

    /// The applied index to report externally. It is 0 until the state machine has its state.
    pub fn applied_index(&self) -> u64 {
        if self.has_state { self.applied } else { 0 }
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
        if self.queued() >= index { self.snapshot_index().min(index) } else { index }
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
    fn restore(&mut self, out: &mut Actions, meta: Arc<SnapshotMeta>) {
        let (id, index, term, size) = (self.next_id(), meta.index, meta.term, meta.state_size());
        out.machine.push(MachineRequest::Restore { id, index, term, path: Default::default(), size });
        self.outstanding.push_back(Outstanding::Restore { id, meta });
        let replayed = if known_bugs::on(Bug::ReplaysOverTheSnapshot) { 1 } else { 0 };
        self.next_index = index.saturating_add(1).saturating_sub(replayed);
        self.staged = None;
        self.fetched = Arc::default();
        self.fetching = None;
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
    pub fn answering(&self) -> impl Iterator<Item = u64> + '_ {
        let batches = self.outstanding.iter().map(|o| match o {
            Outstanding::Apply { wanted, .. } => wanted.as_slice(),
            _ => &[],
        });
        batches.flatten().map(|(_, _, request)| *request)
    }

    pub fn restores_below(&self, limit: u64) -> bool {
        self.outstanding.iter().any(|o| matches!(o, Outstanding::Restore { meta, .. } if meta.index < limit))
    }

    /// Whether the state machine has finished all that it was given, and no snapshot is about to arrive.
    pub fn is_idle(&self) -> bool {
        !self.replaced && self.outstanding.is_empty()
    }

    pub fn restoring(&self) -> bool {
        self.replaced || self.outstanding.iter().any(|o| matches!(o, Outstanding::Restore { .. }))
    }

    /// The index at which the next batch starts, unless it must wait for a restore or for earlier batches.
    pub fn next_batch_index(&self, local: &Local) -> Option<u64> {
        let has_room = !self.restoring() && (self.outstanding.len() as u64) < local.config.machine_batches;
        (has_room && self.outstanding_bytes() < MAX_OUTSTANDING_BYTES).then_some(self.next_index)
    }

    /// The bytes of the commands that the state machine has been given and has not applied yet.
    pub fn outstanding_bytes(&self) -> u64 {
        let sizes = self.outstanding.iter().map(|o| if let Outstanding::Apply { bytes, .. } = o { *bytes } else { 0 });
        sizes.fold(0, u64::saturating_add)
    }

    /// Reports once that the state machine has its starting state.
    pub fn report_restored(&mut self, out: &mut Actions) {
        if !self.reported_restored && !self.restoring() {
            (self.reported_restored, out.restored) = (true, true);
        }
    }

    /// The oldest index at which a snapshot may still be taken.
    pub fn oldest_snapshot_index(&self) -> u64 {
        self.applied.min(self.staged.map_or(u64::MAX, |_| self.snapshot_index()))
    }

    /// Restores the snapshot to start the state machine from, once the application supports its version (S22,
    /// versions).
    pub(crate) fn restore_start(&mut self, local: &Local, out: &mut Actions) {
        if let Some(meta) = self.start_from.take_if(|meta| can_restore(local, meta)) {
            self.restore(out, meta);
        }
    }

    /// Has the state machine restore a received snapshot. If the application does not support its version, the pipeline
    /// skips to it, and leaves the state machine unchanged.
    pub(crate) fn restore_received(&mut self, local: &Local, out: &mut Actions, meta: &Arc<SnapshotMeta>) {
        if can_restore(local, meta) {
            return self.restore(out, Arc::clone(meta));
        }
        self.next_index = meta.index.saturating_add(1);
        self.staged = None;
        self.start_from = Some(Arc::clone(meta));
    }

    pub(crate) fn snapshot_to_restore(&self, request: u64) -> Option<Arc<SnapshotMeta>> {
        self.outstanding.iter().find_map(|o| match o {
            Outstanding::Restore { id, meta } if *id == request => Some(Arc::clone(meta)),
            _ => None,
        })
    }

    /// Builds one batch of the entries up to `high` from memory, or asks the log reader for them. Returns `None` if the
    /// batch has to wait. `token_of` returns the token of a pending request of this node.
    pub(crate) fn build_batch(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        out: &mut Actions,
        (high, max_bytes): (u64, u64),
        own_session: Option<u64>,
        token_of: impl Fn(u64) -> Option<Token> + Copy,
    ) -> Result<Option<BatchResult>, Error> {
        // The table may have come from a snapshot since the last batch.
        self.sessions.limit_results(local.config.max_cached_result_bytes);
        let low = self.next_index;
        let version = local.cluster.machine_version_at(self.next_to_apply());
        let mut batch = BatchBuilder {
            proposer: (local.id, local.start),
            max_entries: local.config.machine_batch_entries,
            max_bytes,
            verify_results_after: local.cluster.verify_results_after,
            supports_version: !is_version_before_switch(local, &version) || knows(&local.config.versions, &version),
            can_switch: local.config.switch_version != 0,
            sessions: &mut self.sessions,
            staged: &mut self.staged,
            own_session,
            applied_before: self.applied_before,
            cluster: &local.cluster,
            result: BatchResult { batch: ApplyBatch::with_capacity(self.last_batch), ..BatchResult::default() },
        };
        if consensus.log().first_cached() <= low {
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
                return Ok(None);
            };
            let upto = fetched.partition_point(|e| e.index <= high);
            let _ = (from..upto).all(|at| batch.add(&fetched, at, token_of));
        }
        let mut built = batch.result;
        let BatchResult { last, too_new, meets_unsupported, .. } = built;
        self.unsupported_index = meets_unsupported.then(|| last.map_or(low, |(index, _)| index.saturating_add(1)));
        if let Some(index) = too_new {
            // A newer release applied this entry, and the node has since been downgraded.
            return Err(entry_too_new(index));
        }
        let Some((last_index, last_term)) = last else { return Ok(None) };
        (built.batch.last_index, built.batch.last_term) = (last_index, last_term);
        self.sessions.advance(last_index);
        self.next_index = last_index.saturating_add(1);
        if self.fetched.last().is_some_and(|e| e.index <= last_index) {
            self.fetched = Arc::default();
        }
        Ok(Some(built))
    }

    /// Passes a batch from [`Self::build_batch`] to the state machine, unless it has nothing to apply.
    pub(crate) fn queue_batch(&mut self, local: &Local, out: &mut Actions, built: BatchResult) {
        let BatchResult { mut batch, wanted, named, sets_version, .. } = built;
        let last_index = batch.last_index;
        if batch.entries.is_empty() && !sets_version {
            return self.outstanding.push_back(Outstanding::Skip { last_index });
        }
        let id = self.next_id();
        self.last_batch = batch.entries.len();
        batch.id = id;
        let index = batch.entries.first().map_or(last_index.saturating_add(1), |entry| entry.index);
        if !local.config.versions.is_empty() {
            batch.version = local.cluster.machine_version_at(index).number;
        }
        batch.format = (local.config.format > 1).then(|| local.cluster.format_at(index).number);
        self.outstanding.push_back(Outstanding::Apply {
            id,
            last_index,
            bytes: batch.bytes() as u64,
            wanted,
            named,
            sets_version,
            early_digests: BTreeMap::new(),
        });
        out.machine.push(MachineRequest::Apply(batch));
    }

    pub(crate) fn machine_fetched(&mut self, id: u64, entries: Vec<Entry>) {
        let is_awaited = self.fetching.take_if(|fetching| *fetching == id).is_some();
        if is_awaited && entries.first().map(|e| e.index) == Some(self.next_index) {
            self.fetched = Arc::new(entries);
        }
    }
}

// The fragments that the state machine has been given, and whose command has not completed yet (S34, fragments).

#[derive(Clone, Copy, Debug)]
pub(crate) struct Staged {
    pub first_index: u64,
    term: u64,
    pub time_us: u64,
    pub bytes: u64,
}

impl Staged {
    /// Whether this is the empty entry that begins a later term. The command can then never complete.
    pub fn is_cut_off_by(&self, entry: &Entry) -> bool {
        entry.term != self.term && entry.data.is_empty() && !known_bugs::on(Bug::KeepsFragmentsOfOldTerms)
    }

    /// Returns the staged fragments after an entry for the state machine.
    pub fn after(staged: Option<Staged>, entry: &Entry, context: &Context) -> Option<Staged> {
        if context.kind != EntryKind::Fragment || entry.data.is_empty() {
            return None;
        }
        let first = Staged { first_index: entry.index, term: entry.term, time_us: context.time_us, bytes: 0 };
        let staged = staged.unwrap_or(first);
        Some(Staged { time_us: context.time_us, bytes: staged.bytes.saturating_add(entry.data.len() as u64), ..staged })
    }
}
