//! Computes, without I/O, the state that a log will have after a batch of writes.
//!
//! This module enforces the ordering and consistency rules for writes: entries are contiguous, and terms and the
//! commit index never decrease (S7, commit at start). Each engine stores the result in its own way. A rejected write
//! indicates a bug in the caller, and nothing may be written after it.

use raft::eraftpb::HardState;

use super::load::Loaded;
use super::record::{self, Bounds, Meta};
use crate::entry::Entry;
use crate::log_state::{ClusterRecord, Identity, LogWrite, SnapshotMeta};

/// One step of a write that changes the stored entries. The steps of a write are done in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Deletes everything, including the small records.
    Clear,
    /// Deletes the entries `from..to`.
    Delete { from: u64, to: u64 },
    /// Appends the entries of the write after the last one.
    Append,
}

/// The state of a log, including the effect of all writes taken so far.
#[derive(Clone, Debug)]
pub(crate) struct PendingState {
    pub identity: Identity,
    pub hard_state: HardState,
    pub cluster: ClusterRecord,
    pub snapshot: Option<SnapshotMeta>,
    pub bounds: Bounds,
    /// (index, term) at which each term begins, covering `bounds.first..=bounds.last`.
    terms: Vec<(u64, u64)>,
    changed: [bool; Meta::ALL.len()],
}

impl PendingState {
    pub(crate) fn new(loaded: &Loaded) -> Self {
        PendingState {
            identity: loaded.state.identity.clone(),
            hard_state: loaded.state.hard_state.clone(),
            cluster: loaded.state.cluster.clone(),
            snapshot: loaded.state.snapshot.clone(),
            bounds: loaded.bounds,
            terms: loaded.state.terms.clone(),
            changed: [false; Meta::ALL.len()],
        }
    }

    /// Returns the small records that differ from the stored ones. Bounds and hard state are not
    /// among them, because every commit writes both.
    pub(crate) fn changed(&self) -> impl Iterator<Item = Meta> + '_ {
        Meta::ALL.into_iter().zip(self.changed).filter(|(_, changed)| *changed).map(|(meta, _)| meta)
    }

    /// Encodes a small record. Returns `None` if the log has no such record.
    pub(crate) fn encode(&self, meta: Meta) -> Option<Vec<u8>> {
        match meta {
            Meta::Identity => Some(record::encode_identity(&self.identity)),
            Meta::Cluster => Some(record::encode_cluster(&self.cluster)),
            Meta::Snapshot => self.snapshot.as_ref().map(record::encode_snapshot),
        }
    }

    pub(crate) fn all_stored(&mut self) {
        self.changed = [false; Meta::ALL.len()];
    }

    fn change(&mut self, which: Meta) {
        for (meta, changed) in Meta::ALL.into_iter().zip(&mut self.changed) {
            *changed |= meta == which;
        }
    }

    /// Applies one write to this state, and returns the steps needed to store it.
    pub(crate) fn take(&mut self, write: &LogWrite) -> Result<Vec<Step>, String> {
        let mut steps = Vec::new();
        if let Some(identity) = &write.identity {
            self.take_identity(identity)?;
        }
        if write.reset && write.snapshot.is_none() {
            return Err("it resets the log without naming a snapshot".into());
        }
        if let Some(snapshot) = &write.snapshot {
            if self.snapshot.as_ref().is_some_and(|s| s.index > snapshot.index) {
                return Err(format!("it names a snapshot at {}, older than the current one", snapshot.index));
            }
            if write.reset {
                self.reset(snapshot);
                steps.push(Step::Clear);
            } else if snapshot.index > self.bounds.last {
                return Err(format!("it names a snapshot at {} beyond the last entry", snapshot.index));
            }
            // A snapshot carries the configuration of exactly its index (S13, members at their
            // index).
            if self.cluster.index < snapshot.index {
                self.cluster = ClusterRecord { index: snapshot.index, cluster: snapshot.cluster.clone() };
                self.change(Meta::Cluster);
            }
            self.snapshot = Some(SnapshotMeta::clone(snapshot));
            self.change(Meta::Snapshot);
        }
        if let Some(entries) = write.entries.as_ref().filter(|e| !e.is_empty()) {
            self.append(entries, &mut steps)?;
        }
        if let Some(hard_state) = &write.hard_state {
            self.take_hard_state(hard_state)?;
        }
        if let Some(cluster) = &write.cluster {
            // The snapshot in this write may already have supplied a newer configuration. Ignore an older one.
            if cluster.index >= self.cluster.index {
                self.cluster = ClusterRecord::clone(cluster);
                self.change(Meta::Cluster);
            }
        }
        if let Some(to) = write.compact_to {
            self.compact(to)?;
        }
        Ok(steps)
    }

    /// Clamps the commit index after the last write of a batch. It must cover everything that counts as applied
    /// (S7, commit at start). It must not exceed the last entry, because raft-rs would fail to reopen such a log;
    /// the node relearns the higher commit index from the leader.
    pub(crate) fn settle(&mut self) -> Result<(), String> {
        let compacted = self.bounds.first.saturating_sub(1);
        let applied = self.snapshot.as_ref().map_or(0, |s| s.index).max(self.cluster.index).max(compacted);
        if applied > self.bounds.last {
            return Err(format!("index {applied} counts as applied, but the last entry is {}", self.bounds.last));
        }
        self.hard_state.commit = self.hard_state.commit.clamp(applied, self.bounds.last);
        if self.terms.last().is_some_and(|(_, term)| *term > self.hard_state.term) {
            return Err(format!("its entries have a term later than {}", self.hard_state.term));
        }
        Ok(())
    }

    fn take_identity(&mut self, identity: &Identity) -> Result<(), String> {
        let kept = identity.node_id == self.identity.node_id
            && identity.directory == self.identity.directory
            && (self.identity.incarnation.is_none() || identity.incarnation == self.identity.incarnation);
        if !kept {
            return Err("it changes the directory's identity".into());
        }
        self.identity = identity.clone();
        self.change(Meta::Identity);
        Ok(())
    }

    fn take_hard_state(&mut self, new: &HardState) -> Result<(), String> {
        let old = &self.hard_state;
        if new.term < old.term || (new.term == old.term && old.vote != 0 && new.vote != old.vote) {
            return Err(format!(
                "term {} and vote {} cannot follow term {} and vote {}",
                new.term, new.vote, old.term, old.vote
            ));
        }
        // The commit index may have been raised for S7 (commit at start). Never lower it.
        let commit = new.commit.max(old.commit);
        self.hard_state = HardState { term: new.term, vote: new.vote, commit };
        Ok(())
    }

    fn reset(&mut self, snapshot: &SnapshotMeta) {
        let next = snapshot.index.saturating_add(1);
        self.bounds = Bounds {
            first: next,
            prev_term: snapshot.term,
            last: snapshot.index,
            floor: next,
            number: self.bounds.number,
        };
        self.terms.clear();
        self.changed = [true; Meta::ALL.len()];
    }

    fn append(&mut self, entries: &[Entry], steps: &mut Vec<Step>) -> Result<(), String> {
        let Some(start) = entries.first().map(|e| e.index) else { return Ok(()) };
        let next = self.bounds.last.saturating_add(1);
        if start > next {
            return Err(format!("entry {start} leaves a gap after {}", self.bounds.last));
        }
        if start < next {
            if start <= self.hard_state.commit || start < self.bounds.first {
                return Err(format!("entry {start} would replace committed ones (commit {})", self.hard_state.commit));
            }
            steps.push(Step::Delete { from: start, to: next });
            self.terms.retain(|(begin, _)| *begin < start);
        }
        let mut term = self.terms.last().map_or(self.bounds.prev_term, |(_, term)| *term);
        for (entry, expected) in entries.iter().zip(start..) {
            if entry.index != expected || entry.term < term {
                return Err(format!(
                    "entry {} of term {} cannot be at {expected} after term {term}",
                    entry.index, entry.term
                ));
            }
            if entry.term > term || self.terms.is_empty() {
                self.terms.push((expected, entry.term));
            }
            term = entry.term;
            self.bounds.last = expected;
        }
        steps.push(Step::Append);
        Ok(())
    }

    fn compact(&mut self, to: u64) -> Result<(), String> {
        if to < self.bounds.first {
            return Ok(());
        }
        if to > self.snapshot.as_ref().map_or(0, |s| s.index) || to > self.bounds.last {
            return Err(format!("it compacts up to {to}, beyond the snapshot or the last entry"));
        }
        let term = self.terms.iter().rev().find(|(begin, _)| *begin <= to).map(|(_, term)| *term);
        let Some(term) = term else { return Err(format!("entry {to} has no term")) };
        let first = to.saturating_add(1);
        self.terms.retain(|(_, t)| *t >= term);
        if let Some(run) = self.terms.first_mut() {
            run.0 = run.0.max(first);
        }
        // The last entry of `term` may have been the one at `to`.
        if self.terms.get(1).is_some_and(|(begin, _)| *begin <= first) || first > self.bounds.last {
            self.terms.remove(0);
        }
        self.bounds.first = first;
        self.bounds.prev_term = term;
        Ok(())
    }
}
