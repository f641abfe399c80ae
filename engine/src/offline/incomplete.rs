//! Chooses the newest state that an incomplete directory provably holds (S23, rebuilt clusters).
//!
//! A copy of a running node's directory can lack any file, or have it from another moment than the others. A snapshot
//! and a run of entries that continues it are still a state that the node has had.

use std::path::Path;

use super::check::{damage, stored_snapshots};
use crate::cluster::ClusterState;
use crate::core::{Context, EntryKind, FOUNDING_INDEX, FOUNDING_TERM};
use crate::error::{ErrorCode, Result};
use crate::log::salvage::{Run, Salvage, salvage};
use crate::log::{Identity, SnapshotMeta};

/// How many entries are searched for the one that bootstraps the cluster. Only the first leaders' empty ones precede it.
const MAX_ENTRIES_BEFORE_FOUNDING: u64 = 64;

pub(super) struct Incomplete {
    pub identity: Identity,
    /// The latest known state of the cluster, which may be from after `last`.
    pub known: ClusterState,
    pub snapshot: SnapshotMeta,
    /// The entries after the snapshot, if there are any.
    pub run: Option<Run>,
    pub last: u64,
    pub last_term: u64,
    pub commit: u64,
    /// The highest index and term that the node is known to have had.
    pub known_index: u64,
    pub known_term: u64,
}

/// A snapshot, and the position in `Salvage::runs` of the run that continues it furthest.
struct Candidate<'s> {
    snapshot: &'s SnapshotMeta,
    run: Option<usize>,
    last: u64,
    last_term: u64,
}

impl Incomplete {
    /// Returns `None` if the directory holds no complete state, or has damage that copying does not explain.
    pub fn read(node: &Path, log_dir: &Path) -> Result<Option<Self>> {
        match salvage(log_dir) {
            Ok(log) => Self::choose(node, log),
            Err(error) if error.code == ErrorCode::CorruptData => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn choose(node: &Path, mut log: Salvage) -> Result<Option<Self>> {
        let mut snapshots = stored_snapshots(node)?;
        snapshots.retain(|meta| meta.cluster.incarnation() == log.identity.incarnation);
        let newest = snapshots.first().filter(|meta| meta.index > log.cluster.index);
        let known = newest.map_or(&log.cluster.cluster, |meta| &meta.cluster).clone();
        let known_index = snapshots.iter().map(|meta| meta.index).fold(log.last, u64::max);
        let known_term = snapshots.iter().map(|meta| meta.term).fold(log.term, u64::max);

        snapshots.extend(empty_snapshot(&log)?);
        // A state from before a repair or a healing was given up as wrong.
        let oldest = known.repair_index().max(log.identity.releases.healed_index);
        snapshots.retain(|meta| meta.index >= oldest);

        let Some(Candidate { snapshot, run, last, last_term }) = newest_intact(node, &snapshots, &log.runs)? else {
            return Ok(None);
        };
        let has_loss = last < log.last;
        if last <= FOUNDING_INDEX || known.incarnation().is_none() || (log.was_stopped && has_loss) {
            return Ok(None);
        }
        let run = run.map(|position| log.runs.swap_remove(position));
        let commit = run.as_ref().map_or(last, |run| run.commit.min(last).max(snapshot.index));
        let (identity, snapshot) = (log.identity, snapshot.clone());
        Ok(Some(Incomplete { identity, known, snapshot, run, last, last_term, commit, known_index, known_term }))
    }
}

/// Returns the snapshot without a file, if the log is known to have begun with an empty state. That of a restored or
/// imported cluster has not, and neither has a bootstrap entry.
fn empty_snapshot(log: &Salvage) -> Result<Option<SnapshotMeta>> {
    if let Some(named) = log.snapshot.as_ref().filter(|named| !named.has_file) {
        return Ok(Some(named.clone()));
    }
    for run in log.runs.iter().filter(|run| run.first == FOUNDING_INDEX + 1) {
        let entries = (run.read)(run.first, run.last.min(MAX_ENTRIES_BEFORE_FOUNDING).saturating_add(1))?;
        if entries.iter().filter_map(Context::of).any(|context| context.kind == EntryKind::Founding) {
            return Ok(Some(SnapshotMeta::without_file(FOUNDING_INDEX, FOUNDING_TERM, ClusterState::default())));
        }
    }
    Ok(None)
}

/// Logs are compared as in an election. Among equal ones, the newest snapshot leaves the least to replay.
fn newest_intact<'s>(node: &Path, snapshots: &'s [SnapshotMeta], runs: &[Run]) -> Result<Option<Candidate<'s>>> {
    let mut candidates: Vec<Candidate<'s>> = snapshots.iter().map(|meta| Candidate::new(meta, runs)).collect();
    candidates.sort_by_key(|one| std::cmp::Reverse((one.last_term, one.last, one.snapshot.index)));
    for candidate in candidates {
        if damage(node, candidate.snapshot).transpose()?.is_none() {
            return Ok(Some(candidate));
        }
    }
    Ok(None)
}

impl<'s> Candidate<'s> {
    fn new(snapshot: &'s SnapshotMeta, runs: &[Run]) -> Self {
        let continuing = runs.iter().enumerate().filter(|(_, run)| run.continues(snapshot));
        let furthest = continuing.filter_map(|(position, run)| Some((run.term(run.last)?, run.last, position))).max();
        match furthest {
            Some((last_term, last, position)) => Candidate { snapshot, run: Some(position), last, last_term },
            None => Candidate { snapshot, run: None, last: snapshot.index, last_term: snapshot.term },
        }
    }
}
