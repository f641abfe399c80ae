//! Removes deleted data from this node's files, once the cluster state has an erasure that it has not finished (S58,
//! erasure).
//!
//! ```text
//!  drop results ─► seal the log ─► snapshot ─► wait for readers ─► compact and purge ─► record it ─► report it
//! ```
//!
//! Invariants:
//! - Only the end is stored. After a restart or a failed step, the node begins again with the seal.
//! - The log is purged only behind a durable snapshot that includes the erasure and every sealed entry.

use crate::apply::pipeline::ApplyPipeline;
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::own_entries::Planned;
use crate::peers::table::PeerTable;
use crate::replication::pending_writes::PendingWrites;
use crate::snapshot::Snapshots;
use crate::types::cluster::NodeId;
use crate::types::erasure::{Erasure, ErasureOptions, ErasureReport, ErasureStatus, ErasureStep};
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::ids::nodes;

const RETRY_DELAY_US: Micros = 2_000_000;
/// A report names only this many saved states.
const MAX_REPORTED_STATES: usize = 100;

#[derive(Clone, Copy, Default)]
enum Phase {
    #[default]
    Idle,
    /// The host is sealing the log for the erasure at this index.
    Sealing(u64),
    /// The log's older files have no entry after `last_index`.
    Sealed { erasure_index: u64, last_index: u64, at: Micros },
    /// The host is purging the files for the erasure at this index.
    Purging(u64),
}

#[derive(Default)]
pub(crate) struct Erasures {
    phase: Phase,
    /// Why the last step failed, and when to try again.
    failure: Option<(String, Micros)>,
    pub saved_states: Vec<String>,
}

fn pending_erasure(local: &Local) -> Option<Erasure> {
    local.cluster.erasure.filter(|erasure| erasure.index > local.identity.erased_index)
}

/// Returns the last entry that must leave the log. A later leader may have replaced the sealed entries with fewer.
fn purge_index(consensus: &Consensus, erasure: Erasure, last_sealed: u64) -> u64 {
    last_sealed.min(consensus.last_index()).max(erasure.index)
}

fn has_older_release(peers: &PeerTable, id: NodeId) -> bool {
    peers.report(id).is_some_and(|report| report.erasure.is_none())
}

/// On the leader, checks a request to erase. A release that cannot erase skips the entry, so a member that is absent or
/// rolled back comes to no harm, and merely never confirms it.
pub(crate) fn plan_erasure(local: &Local, peers: &PeerTable, options: ErasureOptions) -> Result<Planned> {
    let rejected = |why| Err(Error::not_done(ErrorCode::Membership, format!("cannot erase: {why}")).lasting());
    if !local.config.repairs {
        return rejected("the state machine has no snapshots, so it needs its whole log; implement them".to_owned());
    }

    let connected = || local.cluster.member_ids().filter(|id| peers.is_connected(*id));
    if connected().any(|id| peers.awaits_report(id)) {
        return Ok(Planned::Later);
    }
    let older: Vec<NodeId> = connected().filter(|id| has_older_release(peers, *id)).collect();
    if !older.is_empty() {
        return rejected(format!("the raftify release on {} does not support it; upgrade first", nodes(&older)));
    }
    Ok(Planned::Entry(prost::Message::encode_to_vec(&options)))
}

/// Whether a follower has yet to store the entry at `index`, and would need a snapshot without it.
fn has_lagging_follower(local: &Local, consensus: &Consensus, peers: &PeerTable, index: u64) -> bool {
    let lags = |id| id != local.id && peers.is_available(local, consensus, id) && consensus.match_index(id) < index;
    consensus.is_leader() && local.cluster.member_ids().any(lags)
}

impl Erasures {
    /// Takes the next step, if there is one. The next write must be issued before any other entries.
    pub fn advance(
        &mut self,
        local: &Local,
        consensus: &mut Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
        snapshots: &mut Snapshots,
        writes: &mut PendingWrites,
    ) {
        let Some(erasure) = pending_erasure(local) else { return };
        match self.phase {
            Phase::Sealing(_) | Phase::Purging(_) => {}
            Phase::Sealed { erasure_index, last_index, at } if erasure_index == erasure.index => {
                let index = purge_index(consensus, erasure, last_index);
                if consensus.snapshot_index() < index {
                    return snapshots.schedule_at(pipeline, index);
                }

                let is_patient = local.now.saturating_sub(at) < local.stall_timeout();
                let is_needed = (is_patient && has_lagging_follower(local, consensus, peers, index))
                    || (!erasure.skips_archiver && snapshots.archiver_needs(consensus, index));
                if !is_needed && snapshots.compact_through(consensus, pipeline, writes, index) {
                    writes.extra().erasure_step = Some(ErasureStep::Purge(erasure));
                    self.phase = Phase::Purging(erasure.index);
                }
            }
            Phase::Idle | Phase::Sealed { .. } => {
                if self.failure.as_ref().is_none_or(|(_, retry_at)| local.now >= *retry_at) {
                    writes.extra().erasure_step = Some(ErasureStep::Seal);
                    self.phase = Phase::Sealing(erasure.index);
                }
            }
        }
    }

    pub fn sealed(&mut self, local: &Local, last_index: u64) {
        if let Phase::Sealing(erasure_index) = self.phase {
            self.phase = Phase::Sealed { erasure_index, last_index, at: local.now };
        }
    }

    /// Returns the index of the erasure that this node has finished.
    pub fn purged(&mut self, saved_states: Vec<String>) -> Option<u64> {
        let Phase::Purging(index) = self.phase else { return None };
        *self = Erasures { saved_states, ..Erasures::default() };
        Some(index)
    }

    pub fn failed(&mut self, local: &Local, reason: String) {
        self.phase = Phase::Idle;
        self.failure = Some((reason, local.now.saturating_add(RETRY_DELAY_US)));
    }

    /// `stopped_by` says why this node applies no entries, in which case it may not even know of the erasure.
    pub fn report(
        &self,
        local: &Local,
        consensus: &Consensus,
        snapshots: &Snapshots,
        stopped_by: Option<String>,
    ) -> ErasureReport {
        ErasureReport {
            erased_index: local.identity.erased_index,
            obstacle: stopped_by.or_else(|| self.obstacle(local, consensus, snapshots)),
            saved_states: self.saved_states.iter().take(MAX_REPORTED_STATES).cloned().collect(),
        }
    }

    fn obstacle(&self, local: &Local, consensus: &Consensus, snapshots: &Snapshots) -> Option<String> {
        let erasure = pending_erasure(local)?;
        if let Phase::Sealed { last_index, .. } = self.phase {
            let index = purge_index(consensus, erasure, last_index);
            if let Some(reason) = snapshots.obstacle().filter(|_| consensus.snapshot_index() < index) {
                return Some(format!("it cannot take a snapshot: {reason}"));
            }
            if !erasure.skips_archiver && snapshots.archiver_needs(consensus, index) {
                let text = "an archiver has yet to read its log. Start the archiver, or erase with --skip-archiver, which \
                            leaves a gap in the archive";
                return Some(text.into());
            }
        }
        self.failure.as_ref().map(|(reason, _)| reason.clone())
    }
}

/// Combines this node's report with those of the other members. `None` if there has been no erasure.
pub(crate) fn erasure_status(
    local: &Local,
    peers: &PeerTable,
    pipeline: &ApplyPipeline,
    own: impl Fn() -> ErasureReport,
) -> Option<ErasureStatus> {
    let index = local.cluster.erasure?.index;
    let mut status = ErasureStatus { index, has_store_files: pipeline.is_durable(), ..ErasureStatus::default() };
    for id in local.cluster.member_ids() {
        let report = match id == local.id {
            true => own(),
            false => peers.report(id).and_then(|report| report.erasure.as_deref().cloned()).unwrap_or_default(),
        };
        if !report.saved_states.is_empty() {
            status.saved_states.insert(id, report.saved_states);
        }
        if report.erased_index >= index {
            continue;
        }

        status.waiting_for.push(id);
        if id != local.id && !peers.reaches(local, id) {
            status.absent.push(id);
        } else if has_older_release(peers, id) {
            status.obstacles.insert(id, "its raftify release cannot erase; upgrade it, and erase again".into());
        } else if let Some(obstacle) = report.obstacle {
            status.obstacles.insert(id, obstacle);
        }
    }
    Some(status)
}
