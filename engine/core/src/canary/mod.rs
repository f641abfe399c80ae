//! Holds back a node whose new release has computed another state than the majority, until another release replaces
//! that state (S48, canary). This file keeps the directory's record, and `decision` has the rules. `outvoted` holds
//! back a node that differs for any other reason.
//!
//! ```text
//!  upgraded ─► differs ─► invalid: held back (S22) ─► another release ─► backup (S33) ─► a member's snapshot (S26) ─► serves
//! ```

mod decision;
mod outvoted;

use crate::apply::pipeline::ApplyPipeline;
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::repair::{finished_repair, pending_repair};
use crate::types::cluster::NodeId;
use crate::types::ids::nodes;
use crate::types::log_state::FOUNDING_INDEX;
use crate::types::releases::{CanaryStatus, InvalidState, ReleaseRecord, ReleaseReport, precedes};
use decision::{Facts, Verdict, earlier_majority, judge, other_suspect};

/// The maximum length of the stored edits, in characters.
const MAX_EDITS_CHARS: usize = 1000;

pub(crate) struct Canary {
    /// The end of the log at this start. Earlier runs have applied and hashed nothing after it.
    start_index: u64,
    /// The index of the donor's snapshot, once it has arrived.
    pub received_index: Option<u64>,
    /// When this node may next ask for a log entry, so that a donor can take a newer snapshot.
    pub next_entry_at: Micros,
}

fn facts<'a>(local: &'a Local, peers: &PeerTable) -> Facts<'a> {
    let report_of = |id| Some((id, peers.report(id)?.release.as_deref().cloned().unwrap_or_default()));
    Facts { id: local.id, cluster: &local.cluster, members: local.cluster.member_ids().filter_map(report_of).collect() }
}

/// Makes the running release answer for the differences after this index.
fn take_over(record: &mut ReleaseRecord, local: &Local, index: u64) {
    record.state_release = local.config.code_id;
    record.since_index = index;
    record.previous_edits = std::mem::take(&mut record.edits);
    record.edits = local.config.code_edits.chars().take(MAX_EDITS_CHARS).collect();
}

/// Blames an earlier release only if a pass found the difference under it. Healing on a mere suspicion would let a
/// harmful release pass its comparison.
fn invalidate_after_pass(record: &mut ReleaseRecord, facts: &Facts<'_>, invalid: InvalidState) {
    let was_found_earlier = invalid.index <= record.since_index;
    let culprit = other_suspect(facts, record, &invalid.majority).filter(|_| was_found_earlier);
    invalidate(record, facts, invalid);

    if let Some(culprit) = culprit {
        record.state_release = culprit.release;
        record.edits = std::mem::take(&mut record.previous_edits);
    }
}

/// Marks the state as invalid.
fn invalidate(record: &mut ReleaseRecord, facts: &Facts<'_>, invalid: InvalidState) {
    let suspect = other_suspect(facts, record, &invalid.majority);
    if let Some(suspect) = suspect {
        // The snapshots of both releases may be wrong.
        record.since_index = record.since_index.min(suspect.since_index);
    }
    record.has_several_suspects = suspect.is_some();
    record.invalid = Some(invalid);
}

/// Returns the directory's record with this start added.
pub(crate) fn record_start(local: &Local, consensus: &Consensus) -> ReleaseRecord {
    let mut record = local.identity.releases.clone();
    let running = local.config.code_id;
    record.is_new |= running != 0 && consensus.last_index() <= FOUNDING_INDEX;
    record.note(running);
    if local.config.canary {
        record.note_writer(running, consensus.commit_index());
    } else {
        // Its differences are never healed, so the operator chooses the state to keep.
        record.writers.clear();
    }

    if record.is_earlier(running) {
        return record;
    }
    if !local.config.canary {
        // The state is then at most outvoted. The setting may be in the source, and so change the id.
        record.has_unrelated_difference |= record.invalid.take().is_some();
    }
    if running != record.state_release && !record.is_invalid() {
        take_over(&mut record, local, consensus.commit_index());
    }
    record
}

/// Returns the directory's record after a command has had another outcome here than on the majority (S17, divergence).
pub(crate) fn record_divergence(local: &Local, peers: &PeerTable, index: u64) -> ReleaseRecord {
    let mut record = local.identity.releases.clone();
    if local.config.canary && !record.withholds_state() && !record.has_unrelated_difference {
        let members: Vec<NodeId> = local.cluster.member_ids().collect();
        let facts = facts(local, peers);
        if let Some(majority) = earlier_majority(&facts, &record, &members) {
            invalidate(&mut record, &facts, InvalidState { label: "a command's outcome".into(), index, majority });
        }
    }
    record
}

/// Adds the members' releases to the order. For a new node, the majority's comes first, unless they know better.
fn note_members(record: &mut ReleaseRecord, facts: &Facts<'_>) {
    for report in facts.members.values() {
        record.note(report.running);
    }
    if !record.is_new {
        return;
    }

    let own = record.state_release;
    let releases = || facts.members.iter().map(|(id, it)| (*id, it.running)).chain([(facts.id, own)]);
    let members_on = |release| releases().filter(|(_, it)| *it == release).map(|(id, _)| id).collect::<Vec<_>>();
    let Some((_, common)) = releases().find(|(_, release)| facts.is_majority(&members_on(*release))) else { return };

    record.is_new = false;
    if !facts.members.values().any(|it| it.running == common && precedes(&it.order, own, common)) {
        record.order.sort_by_key(|release| *release != common);
    }
}

/// Whether this node's state is invalid, and it runs another release than the one that is blamed.
pub(crate) fn is_healing(local: &Local) -> bool {
    local.has_invalid_state() && local.identity.releases.state_release != local.config.code_id
}

/// The connected members whose snapshot may replace this node's invalid state.
pub(crate) fn donors(local: &Local, peers: &PeerTable) -> Vec<NodeId> {
    let mut donors = decision::donors(&facts(local, peers), &local.identity.releases);
    donors.retain(|id| peers.reaches(local, *id));
    donors
}

/// Whether this node could be held back for differing from that member.
pub(crate) fn is_canary_for(local: &Local, peers: &PeerTable, id: NodeId) -> bool {
    let theirs = peers.report(id).map(|report| report.release.as_ref().map_or(0, |it| it.state_release));
    local.config.canary && theirs.is_some_and(|release| local.identity.releases.is_earlier(release))
}

/// Whether this node is a canary, or waits for a pass that clears its state after a rollback.
fn wants_comparison(local: &Local, peers: &PeerTable) -> bool {
    let record = &local.identity.releases;
    let mut differences = local.cluster.checks.iter().flat_map(|checks| &checks.differences);
    let has_obsolete_alarm = differences.any(|difference| difference.index <= record.healed_index);
    let is_canary = local.cluster.member_ids().any(|id| is_canary_for(local, peers, id));
    !record.withholds_state() && (is_canary || has_obsolete_alarm)
}

/// The members that want the states compared promptly.
pub(crate) fn awaiting_comparison(local: &Local, peers: &PeerTable) -> Vec<NodeId> {
    let wants = |id: &NodeId| match *id == local.id {
        true => wants_comparison(local, peers),
        false => peers.release(*id).is_some_and(|it| it.wants_comparison),
    };
    local.cluster.member_ids().filter(wants).collect()
}

/// `None` if no release in this directory has had an id, unless the node is outvoted.
pub(crate) fn release_report(local: &Local, peers: &PeerTable) -> Option<ReleaseReport> {
    let record = &local.identity.releases;
    (!record.order.is_empty() || record.withholds_state()).then(|| ReleaseReport {
        running: local.config.code_id,
        state_release: record.state_release,
        order: record.order.clone(),
        is_invalid: record.withholds_state(),
        wants_comparison: wants_comparison(local, peers),
        healed_index: record.healed_index,
    })
}

pub(crate) fn canary_status(local: &Local) -> Option<CanaryStatus> {
    let difference = local.identity.releases.invalid.clone()?;
    Some(CanaryStatus { difference, healing: is_healing(local) })
}

/// Explains why this node is held back, and the ways out. `obstacle` is what keeps it from replacing its state.
pub(crate) fn explain(local: &Local, peers: &PeerTable, obstacle: Option<String>) -> Option<String> {
    let record = &local.identity.releases;
    let Some(invalid) = &record.invalid else { return outvoted::explain(local, obstacle) };
    let (label, index, majority) = (&invalid.label, invalid.index, nodes(&invalid.majority));
    let finding = format!("{label} differed at index {index} from {majority} on an earlier release");

    if !is_healing(local) {
        let edits = sentence(&record.edits);
        let repair = format!("`raftify_cli repair ADDR --from {}`", invalid.majority.first()?);
        let lacks_id = |id: &NodeId| peers.report(*id).is_some_and(|report| report.release.is_none());
        let healing = match invalid.majority.iter().any(lacks_id) {
            true => {
                format!("run {repair} before it gets traffic, because that raftify release has no automatic repair")
            }
            false => format!("the node takes the majority's state. If the cause is gone already, run {repair}"),
        };
        let other_cause = match record.has_several_suspects {
            true => format!(
                ". The cause may instead be a release that ran here before, and is also newer than the majority's.{} If \
                 this release corrects that one, run {repair}, let clients call the edited commands, and verify again",
                sentence(&record.previous_edits)
            ),
            false => String::new(),
        };
        let rollback = if record.has_several_suspects { "majority's" } else { "previous" };
        return Some(format!(
            "its state is invalid, because under this release {finding}.{edits} Upgrade no other node. Start the \
             {rollback} release or a corrected one here, and {healing}. If the commands were never deterministic, \
             correct them, and then run {repair}{other_cause}"
        ));
    }

    let may_still_connect = local.now < local.began.saturating_add(local.stall_timeout());
    let progress = match obstacle {
        Some(obstacle) => format!("This is paused: {obstacle}"),
        None if !may_still_connect && donors(local, peers).is_empty() => {
            "No connected member can send one: it must agree with the majority. \
             Start such a member, or choose the state to keep with `raftify_cli repair ADDR --from NODE`"
                .into()
        }
        None => "It serves again once that is done".into(),
    };
    Some(format!(
        "it replaces its state with another member's snapshot, because under a withdrawn release {finding}. {progress}"
    ))
}

/// Returns the text as a further sentence, unless it is empty.
fn sentence(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(" {text}.") }
}

impl Canary {
    pub fn new(start_index: u64) -> Self {
        Canary { start_index, received_index: None, next_entry_at: 0 }
    }

    /// Returns the directory's record, brought up to date with the alarm, the members and this node's healing.
    pub fn review(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
    ) -> ReleaseRecord {
        let mut record = local.identity.releases.clone();
        let facts = facts(local, peers);
        if !record.order.is_empty() {
            self.review_release(&mut record, &facts, local, consensus, pipeline);
        }
        outvoted::review(&mut record, &facts, finished_repair(consensus, pipeline));
        record
    }

    fn review_release(
        &mut self,
        record: &mut ReleaseRecord,
        facts: &Facts<'_>,
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
    ) {
        note_members(record, facts);

        if let Some(invalid) = &record.invalid {
            let is_restored = self.received_index.is_some_and(|index| pipeline.applied_index() >= index);
            let is_replaced = is_restored || finished_repair(consensus, pipeline) > invalid.index;
            // The operator has chosen this state, and every other member waits for it.
            let is_source = pending_repair(local, consensus).is_some_and(|repair| repair.source == local.id);
            if is_replaced {
                record.healed_index = pipeline.applied_index();
            }
            if is_replaced || is_source {
                (record.invalid, record.outvoted, self.received_index) = (None, None, None);
                take_over(record, local, pipeline.applied_index());
                record.writers.clear();
                record.note_writer(local.config.code_id, pipeline.applied_index());
            }
            return;
        }

        match judge(facts, record) {
            Verdict::Undisputed => {
                record.has_unrelated_difference = false;
                if self.was_compared(facts) {
                    self.clear_other_releases(record, local);
                }
            }
            Verdict::Unrelated => record.has_unrelated_difference = true,
            Verdict::HoldBack(invalid) if local.config.canary => invalidate_after_pass(record, facts, invalid),
            Verdict::HoldBack(_) | Verdict::Undecided => {}
        }
    }

    /// Records that the releases before this start have left a correct state.
    fn clear_other_releases(&self, record: &mut ReleaseRecord, local: &Local) {
        record.writers.retain(|writer| writer.release == local.config.code_id);
        if record.state_release != local.config.code_id {
            take_over(record, local, self.start_index);
        }
    }

    /// Whether a whole pass since this start has compared this node with a majority.
    fn was_compared(&self, facts: &Facts<'_>) -> bool {
        let Some(pass) = facts.cluster.checks.as_ref().and_then(|checks| checks.last.as_ref()) else { return false };
        pass.started_index > self.start_index && pass.compared.contains(&facts.id) && facts.is_majority(&pass.compared)
    }

    /// The lowest index of a snapshot that heals this node, if it is waiting for one. That snapshot covers every entry
    /// that the withdrawn release may have applied or hashed. A pending repair brings its own.
    pub fn wanted_index(&self, local: &Local, consensus: &Consensus, pipeline: &ApplyPipeline) -> Option<u64> {
        let invalid = local.identity.releases.invalid.as_ref().filter(|_| is_healing(local))?;
        if self.received_index.is_some() || pipeline.restoring() || pending_repair(local, consensus).is_some() {
            return None;
        }
        let applied_before = self.start_index.min(local.core_applied).max(invalid.index);
        let own = consensus.snapshot_index().max(pipeline.next_to_apply().saturating_sub(1));
        Some(applied_before.max(own.saturating_add(1)))
    }
}
