//! Sends a returning member a snapshot if that is much smaller than the log that it lacks (S43, cheaper catch-up).
//!
//! The leader tries this at most once per connection. Whatever goes wrong, the member then gets the log.

use std::collections::{BTreeMap, BTreeSet};

use super::catch_up::may_differ;
use super::disk::takes_snapshots;
use crate::apply::pipeline::ApplyPipeline;
use crate::canary::is_canary_for;
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::repair::pending_repair;
use crate::types::cluster::NodeId;

/// A snapshot must replace this many times its own size.
const MIN_SAVING: u64 = 4;
/// A shorter log is always sent. This is a few thousand small commands.
const MIN_LOG_BYTES: u64 = 256 << 10;

/// A member that waits until the leader has a snapshot for it.
struct Waiting {
    /// The end of the member's log.
    last_index: u64,
    /// The index of the leader's snapshot when the wait began.
    snapshot_index: u64,
    until: Micros,
}

#[derive(Default)]
pub(crate) struct CheaperCatchUp {
    tried: BTreeSet<NodeId>,
    waiting: BTreeMap<NodeId, Waiting>,
}

/// Whether a snapshot of `size` bytes at index `to` is much smaller than the entries after `from`.
fn is_cheaper(consensus: &Consensus, size: u64, from: u64, to: u64) -> bool {
    let log_bytes = consensus.log().bytes_after(from).saturating_sub(consensus.log().bytes_after(to));
    log_bytes >= size.saturating_mul(MIN_SAVING).max(MIN_LOG_BYTES)
}

/// Returns the index of the stored snapshot, if it is cheaper for a member whose log ends at `last_index`.
fn stored_snapshot(consensus: &Consensus, last_index: u64) -> Option<u64> {
    let meta = consensus.snapshot().filter(|meta| meta.has_file)?;
    is_cheaper(consensus, meta.size, last_index, meta.index).then_some(meta.index)
}

/// Returns the index of a snapshot that is worth taking for that member. Its size must be known roughly.
fn new_snapshot(local: &Local, consensus: &Consensus, pipeline: &ApplyPipeline, last_index: u64) -> Option<u64> {
    let stored_size = consensus.snapshot().filter(|meta| meta.has_file).map(|meta| meta.size);
    let size = stored_size.max(pipeline.state_size)?;
    let from = last_index.max(consensus.snapshot_index());
    let index = pipeline.snapshot_index();
    (takes_snapshots(local) && is_cheaper(consensus, size, from, index)).then_some(index)
}

impl CheaperCatchUp {
    pub fn stream_changed(&mut self, peer: NodeId) {
        self.tried.remove(&peer);
    }

    /// Decides how a member whose log ends at `last_index` catches up. Call it before raft sends it entries.
    pub fn choose(
        &mut self,
        local: &Local,
        consensus: &mut Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
        peer: NodeId,
        last_index: u64,
    ) {
        let wants_log = peers.report(peer).is_none_or(|report| report.needs_entries || report.is_stopping);
        // A state that may be the right one is not replaced without need (S33, catch-up backups).
        let is_disputed = may_differ(&local.cluster, local.cluster.repair_index(), [local.id, peer])
            || pending_repair(local, consensus).is_some()
            || is_canary_for(local, peers, peer)
            || local.withholds_state()
            || pipeline.suspect.is_some();
        if wants_log || is_disputed || self.tried.contains(&peer) {
            return;
        }

        let index = new_snapshot(local, consensus, pipeline, last_index).or(stored_snapshot(consensus, last_index));
        if index.is_some() {
            consensus.request_snapshot_for(peer, index);
            self.tried.insert(peer);
            let until = local.now.saturating_add(local.grace());
            self.waiting.insert(peer, Waiting { last_index, snapshot_index: consensus.snapshot_index(), until });
        }
    }

    /// Decides again for the members whose snapshot is finished, so that its size is known, or is taking too long.
    pub fn end_waits(&mut self, local: &Local, consensus: &mut Consensus) {
        self.waiting.retain(|peer, waiting| {
            if !consensus.waits_for_snapshot(*peer) {
                return false;
            }
            if consensus.snapshot_index() == waiting.snapshot_index && local.now < waiting.until {
                return true;
            }
            let lists_peer = consensus.snapshot().is_some_and(|meta| meta.cluster.member(*peer).is_some());
            let index = stored_snapshot(consensus, waiting.last_index).filter(|_| lists_peer);
            consensus.request_snapshot_for(*peer, index);
            consensus.replicate_to(*peer);
            false
        });
    }
}
