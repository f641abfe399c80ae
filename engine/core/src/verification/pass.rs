//! The leader's side of the comparison (S25, state digests): when a pass starts, its pace, and who takes part.
//! Nothing here is durable. A new leader starts a new pass.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use raft::ProgressState;

use super::compare::{MAX_DIFFERENCES, first_difference, merged, printable};
use super::{Checks, differences};
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::own_entries::OwnEntries;
use crate::peers::table::PeerTable;
use crate::repair::Repairs;
use crate::types::cluster::NodeId;
use crate::types::entry_kind::EntryKind;
use crate::types::verification::{CheckRecord, Difference, DigestPart, PassResult, Slice, SliceDigest};

/// The assumed cost of a slice's log entry and messages.
const ENTRY_COST_US: Micros = 300;
/// Unused time that may be spent later, so that a small state is checked without a rest.
const BURST_US: Micros = 3_000_000;
/// The longest rest. A process that is suspended while it hashes reports an arbitrarily high cost.
const MAX_REST_US: Micros = 600_000_000;
/// How long to wait for the other digests after the leader's own, in units of two election timeouts.
const PATIENCE_GRACES: u64 = 5;
/// The maximum number of finer slices that follow a difference.
const MAX_DEPTH: u32 = 8;

/// Returns the start number of a member that can take part in a pass, or the reason why it cannot.
type Availability<'a> = &'a dyn Fn(NodeId) -> Result<u64, &'static str>;

/// A slice whose digests are being collected.
struct Awaited {
    index: u64,
    /// Set once the leader has its own digest.
    deadline: Option<Micros>,
    digests: BTreeMap<NodeId, SliceDigest>,
}

/// A difference that is being narrowed down to a key.
struct Narrowing {
    difference: Difference,
    cursor: Vec<u8>,
    depth: u32,
}

#[derive(Default)]
struct Pass {
    /// The index of the first slice; 0 until it is appended.
    started_index: u64,
    /// The request to verify that this pass satisfies; 0 for a background pass.
    requested_index: u64,
    slices: u64,
    permille: u32,
    /// The cursor of the next slice. `None` after the last one.
    next: Option<Vec<u8>>,
    /// The start numbers of the members that were available at the beginning.
    starts: BTreeMap<NodeId, u64>,
    skipped: BTreeMap<NodeId, String>,
    /// The skipped members whose state machine failed. Another pass over the same state would not help them.
    failed: BTreeSet<NodeId>,
    awaited: Option<Awaited>,
    narrowing: Option<Narrowing>,
    /// The differences as first seen, before they were narrowed down. Each is followed only once.
    seen: Vec<Difference>,
    found: Vec<Difference>,
    /// Whether `found` has a difference that the log does not have yet.
    has_news: bool,
}

impl Pass {
    fn participants(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.starts.keys().copied().filter(|id| !self.skipped.contains_key(id))
    }

    /// Evaluates the digests of a slice, and decides on the next one.
    fn evaluate(&mut self, leader: NodeId, Awaited { index, digests, .. }: Awaited, known: &[Difference]) {
        let usable = digests.iter().filter(|(_, digest)| !digest.abstains && digest.failure.is_none());
        let parts: Vec<(NodeId, &[DigestPart])> = usable.map(|(id, digest)| (*id, digest.parts.as_slice())).collect();
        let differs = first_difference(index, &parts);
        let depth = match self.narrowing.take() {
            // Commands since the coarser slice may have moved the difference out of this one.
            Some(coarse) if differs.is_none() => return self.record(coarse.difference, known),
            Some(coarse) => coarse.depth.saturating_add(1),
            None => {
                self.advance(leader, &digests);
                0
            }
        };
        let Some((difference, cursor)) = differs else { return };
        if depth == 0 {
            if self.seen.len() >= MAX_DIFFERENCES || self.seen.iter().any(|seen| seen.is_like(&difference)) {
                return;
            }
            self.seen.push(difference.clone());
        }
        match cursor.is_empty() || depth >= MAX_DEPTH {
            true => self.record(difference, known),
            false => self.narrowing = Some(Narrowing { difference, cursor, depth }),
        }
    }

    /// Moves on to the next slice, and leaves out the members that did not hash this one.
    fn advance(&mut self, leader: NodeId, digests: &BTreeMap<NodeId, SliceDigest>) {
        for (id, digest) in digests {
            if let Some(failure) = &digest.failure {
                self.skipped.insert(*id, format!("its digest failed: {}", printable(failure)));
                self.failed.insert(*id);
            } else if digest.abstains {
                self.skipped.insert(*id, "it could not hash a slice".into());
            }
        }
        let guide = self.participants().min_by_key(|id| *id != leader).and_then(|id| digests.get(&id));
        self.next = guide.map(|digest| digest.next.clone()).filter(|next| !next.is_empty());
        self.permille = guide.map_or(self.permille, |digest| digest.permille);
        self.slices = self.slices.saturating_add(1);
    }

    fn record(&mut self, difference: Difference, known: &[Difference]) {
        if !self.found.iter().any(|found| found.is_like(&difference)) {
            self.has_news |= !known.iter().any(|known| known.is_like(&difference));
            self.found.push(difference);
        }
    }
}

#[derive(Default)]
pub(super) struct Schedule {
    term: u64,
    pass: Option<Pass>,
    /// The end of the rest after the latest slice.
    rested_at: Micros,
    /// When the latest pass, or else the term, began.
    began_at: Micros,
    /// The index at which the latest finished pass started.
    covered_index: u64,
    /// The start number with which each member was last compared.
    checked: BTreeMap<NodeId, u64>,
}

/// Returns the start number of a member that can take part in a pass, or the reason why it cannot. The number also
/// changes when the member is healed, because it must then be compared again (S48, canary).
pub(crate) fn available_start(
    local: &Local,
    consensus: &Consensus,
    peers: &PeerTable,
    pipeline: &ApplyPipeline,
    repairs: &Repairs,
    id: NodeId,
) -> Result<u64, &'static str> {
    let start = peers.reachable_start(local, consensus, id).ok_or("it is not connected")?;
    let healed_index = match id == local.id {
        true => local.identity.releases.healed_index,
        false => peers.release(id).map_or(0, |it| it.healed_index),
    };
    match consensus.progress(id) {
        None => Err("it was removed"),
        Some(progress) if progress.state == ProgressState::Snapshot => Err("it is receiving a snapshot"),
        Some(_) if !repairs.has_finished(local, consensus, pipeline, id) => Err("it has not finished the repair"),
        Some(_) if peers.has_invalid_state(id) => Err("it is held back, because its state differs"),
        Some(_) => Ok(start.wrapping_add(healed_index)),
    }
}

fn append_report(local: &Local, pass: &Pass, last: Option<PassResult>, entries: &mut OwnEntries) -> bool {
    let compared = last.as_ref().map_or(&[][..], |result| &result.compared);
    let is_member = |id| local.cluster.member(id).is_some();
    let differences = merged(&pass.found, differences(&local.cluster), compared, is_member);
    let report = CheckRecord { requested_index: 0, last, differences };
    entries.push(EntryKind::CheckReport, report.encode_to_vec())
}

impl Checks {
    /// Drops the running pass, because a repair replaces the states that it compares.
    pub(crate) fn cancel_pass(&mut self) {
        (self.schedule.pass, self.running, self.due) = (None, None, None);
    }

    /// Sets the members that want prompt passes. A new one waits neither for a rest, nor for a background pass that
    /// has left it out (S48, canary).
    pub(crate) fn set_canaries(&mut self, local: &Local, canaries: &[NodeId], availability: Availability<'_>) {
        let starts = || canaries.iter().filter_map(|id| Some((*id, availability(*id).ok()?)));
        if self.pace.update(local, starts()) {
            let lacks_one = |pass: &Pass| starts().any(|(id, start)| pass.starts.get(&id) != Some(&start));
            self.schedule.pass.take_if(|pass| pass.requested_index == 0 && lacks_one(pass));
            self.schedule.rested_at = 0;
        }
    }

    /// Returns whether the digest is that of the awaited slice.
    pub(crate) fn record_digest(&mut self, local: &Local, from: NodeId, digest: SliceDigest) -> bool {
        let patience = local.grace().saturating_mul(PATIENCE_GRACES).saturating_add(digest.cost_us.saturating_mul(4));
        let Some(pass) = self.schedule.pass.as_mut() else { return false };
        let takes_part = pass.participants().any(|id| id == from);
        let Some(awaited) = pass.awaited.as_mut().filter(|awaited| awaited.index == digest.index) else { return false };
        if from == local.id {
            awaited.deadline = Some(local.now.saturating_add(patience));
        }
        if takes_part {
            awaited.digests.insert(from, digest);
        }
        true
    }

    /// Starts or continues a pass. A leader that is not ready for one drops it.
    pub(crate) fn advance_pass(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        is_ready: bool,
        availability: Availability<'_>,
        entries: &mut OwnEntries,
    ) {
        if !consensus.is_leader() || local.config.digest_version == 0 {
            self.schedule.pass = None;
            return;
        }
        if self.schedule.term != consensus.term() {
            let rested_at = self.schedule.rested_at;
            self.schedule = Schedule { term: consensus.term(), began_at: local.now, rested_at, ..Schedule::default() };
        }
        let running = self.schedule.pass.take();
        if !is_ready {
            return;
        }
        // A request needs a pass that starts after it.
        let requested_index = self.unanswered_request(local);
        let running = running.filter(|pass| pass.requested_index >= requested_index);
        let Some(mut pass) = running.or_else(|| self.begin_pass(local, requested_index, availability)) else { return };
        self.settle_slice(local, &mut pass, availability);
        if pass.awaited.is_some() || !self.continue_pass(local, &mut pass, entries) {
            self.schedule.pass = Some(pass);
        }
    }

    /// The index of a request to verify that no finished pass satisfies, or 0.
    fn unanswered_request(&self, local: &Local) -> u64 {
        let Some(record) = &local.cluster.checks else { return 0 };
        let covered = record.last.as_ref().map_or(0, |last| last.started_index).max(self.schedule.covered_index);
        Some(record.requested_index).filter(|index| *index > covered).unwrap_or(0)
    }

    /// Returns a new pass, if one is requested or due.
    fn begin_pass(&mut self, local: &Local, requested_index: u64, availability: Availability<'_>) -> Option<Pass> {
        let mut pass = Pass { requested_index, next: Some(Vec::new()), ..Pass::default() };
        for member in local.cluster.members() {
            match availability(member.id) {
                Ok(start) => drop(pass.starts.insert(member.id, start)),
                Err(reason) => drop(pass.skipped.insert(member.id, reason.into())),
            }
        }
        let schedule = &self.schedule;
        let interval = self.pace.interval(local);
        let is_time = interval > 0 && local.now >= schedule.began_at.saturating_add(interval).max(schedule.rested_at);
        let changed = self.changed_index > schedule.covered_index
            || pass.starts.iter().any(|(id, start)| schedule.checked.get(id) != Some(start));
        // A lone member still has to clear the alarm after the others were removed.
        let useful = pass.starts.len() > 1 || (pass.skipped.is_empty() && !differences(&local.cluster).is_empty());
        // An application with a fingerprint records its hashes, even if it is alone (S47, checked replay).
        let records_alone = !local.config.code.is_empty() && local.cluster.voters == [local.id];
        (requested_index != 0 || (is_time && changed && (useful || records_alone))).then(|| {
            self.schedule.began_at = local.now;
            pass
        })
    }

    /// Evaluates the awaited slice, once every participant has replied or has been left out.
    fn settle_slice(&mut self, local: &Local, pass: &mut Pass, availability: Availability<'_>) {
        let Some(awaited) = pass.awaited.take() else { return };
        let late = awaited.deadline.is_some_and(|deadline| local.now > deadline);
        let silent: Vec<NodeId> = pass.participants().filter(|id| !awaited.digests.contains_key(id)).collect();
        for id in silent {
            let reason = match availability(id) {
                Err(reason) => reason,
                Ok(start) if pass.starts.get(&id) != Some(&start) => "it restarted",
                Ok(_) if late => "it did not reply in time",
                Ok(_) => continue,
            };
            pass.skipped.insert(id, reason.into());
        }
        if pass.participants().any(|id| !awaited.digests.contains_key(&id)) {
            pass.awaited = Some(awaited);
            return;
        }
        let schedule = &mut self.schedule;
        if pass.requested_index == 0 {
            let cost = awaited.digests.values().map(|digest| digest.cost_us).max().unwrap_or(0);
            let rest = self.pace.rest(cost.saturating_add(ENTRY_COST_US), schedule.began_at).min(MAX_REST_US);
            schedule.rested_at = schedule.rested_at.max(local.now.saturating_sub(BURST_US)).saturating_add(rest);
        }
        pass.evaluate(local.id, awaited, differences(&local.cluster));
    }

    /// Appends the pass's next entries. Returns true once it has ended.
    fn continue_pass(&mut self, local: &Local, pass: &mut Pass, entries: &mut OwnEntries) -> bool {
        let finer = pass.narrowing.as_ref().map(|narrowing| narrowing.cursor.clone());
        let hurries = finer.is_some() || pass.requested_index != 0;
        let Some(cursor) = finer.or_else(|| pass.next.clone()) else { return self.finish_pass(local, pass, entries) };
        if pass.has_news && append_report(local, pass, None, entries) {
            pass.has_news = false;
        }
        let index = entries.next_index();
        let started_index = if pass.started_index == 0 { index } else { pass.started_index };
        let slice = Slice { cursor, started_index, slices: pass.slices, permille: pass.permille };
        let rested = local.now >= self.schedule.rested_at;
        if (hurries || rested) && entries.push(EntryKind::Slice, slice.encode_to_vec()) {
            pass.started_index = started_index;
            pass.awaited = Some(Awaited { index, deadline: None, digests: BTreeMap::new() });
        }
        false
    }

    fn finish_pass(&mut self, local: &Local, pass: &Pass, entries: &mut OwnEntries) -> bool {
        let result = PassResult {
            started_index: pass.started_index,
            finished_index: entries.next_index(),
            time: (local.wall_us / 1000) as f64 / 1000.0,
            slices: pass.slices,
            compared: pass.participants().collect(),
            skipped: pass.skipped.clone(),
        };
        if !append_report(local, pass, Some(result), entries) {
            return false;
        }
        // A member that was left out needs another pass, unless that would end the same way.
        let is_done =
            |id: &NodeId| !pass.skipped.contains_key(id) || pass.failed.contains(id) || !pass.found.is_empty();
        let schedule = &mut self.schedule;
        schedule.checked = pass.starts.iter().filter(|(id, _)| is_done(id)).map(|(id, start)| (*id, *start)).collect();
        schedule.covered_index = pass.started_index;
        true
    }
}
