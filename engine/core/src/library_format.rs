//! The library format (S24, library format): a cluster-wide version for the commands that the
//! library's own state machines define. It is independent of the state machine's version (S22,
//! versions), but is recorded the same way: an entry changes it, and the cluster state keeps each
//! change with its index.
//!
//! ```text
//!  leader: is every member connected, and does each request a newer format? ── yes ──► entry
//!  each node, at that entry: is the format supported here? ─┬─ yes ─► later commands use it
//!                                                           └─ no ──► the node stops
//! ```
//!
//! The first check keeps the cluster available, and the second keeps the data safe. The handshake also
//! rejects a node that lacks the active format.
//!
//! A node may request an older format than it supports. A cluster whose state machine gains nothing
//! from the newest format then keeps its ability to roll back.

use prost::Message as _;

use crate::apply::pipeline::ApplyPipeline;
use crate::compatibility::AnnouncedFormats;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::own_entries::OwnEntries;
use crate::peers::table::PeerTable;
use crate::types::cluster::{Member, NodeId};
use crate::types::entry::Entry;
use crate::types::entry_kind::EntryKind;
use crate::types::machine_version::MachineVersion;
use crate::types::status::FormatStatus;

/// The term and number of the last library format that this node proposed as the leader.
#[derive(Default)]
pub(crate) struct FormatProposal {
    pub newest: (u64, u32),
}

/// Returns the format that an [`EntryKind::SetFormat`] entry activates, or 0 if it is malformed.
pub(crate) fn format_of(entry: &Entry) -> u32 {
    MachineVersion::decode(entry.data.as_ref()).map_or(0, |format| format.number)
}

/// The formats that a member has announced. `None` if it never sent a handshake.
fn announced_formats(local: &Local, peers: &PeerTable, id: NodeId) -> Option<AnnouncedFormats> {
    match id == local.id {
        true => Some(AnnouncedFormats::of(local)),
        false => peers.info(id).map(|info| info.formats),
    }
}

/// The newest format that a member can be relied on to request. A disconnected member may come
/// back with any release, so it counts as format 1. During the bootstrap a handshake is enough,
/// because connections may still be opening.
fn reliable_format(local: &Local, peers: &PeerTable, id: NodeId) -> u32 {
    let connected = id == local.id || peers.is_connected(id);
    let announced = announced_formats(local, peers, id).filter(|_| connected || local.cluster.incarnation.is_empty());
    announced.map_or(1, |formats| formats.requested)
}

/// Whether this leader is about to activate a newer format.
pub(crate) fn is_format_due(local: &Local, peers: &PeerTable) -> bool {
    let requests_newer = |member: &Member| reliable_format(local, peers, member.id) > local.cluster.format().number;
    local.config.activate_format && local.cluster.members().iter().all(requests_newer)
}

/// `None` if no member is known to support a format above 1.
pub(crate) fn format_status(local: &Local, peers: &PeerTable) -> Option<FormatStatus> {
    let members = || local.cluster.member_ids();
    let announced = || members().chain([local.id]).filter_map(|id| Some((id, announced_formats(local, peers, id)?)));
    announced().find(|(_, formats)| formats.supported > 1)?;
    let supported = announced().map(|(id, formats)| (id, formats.supported)).collect();
    let newest = announced().map(|(_, formats)| formats.requested).max()?;
    let MachineVersion { number: active, since: since_index, .. } = local.cluster.format();
    let waiting_for = members().filter(|id| active < newest && reliable_format(local, peers, *id) < newest).collect();
    Some(FormatStatus { active, since_index, supported, waiting_for })
}

impl FormatProposal {
    /// Whether this leader has proposed a format that a node with formats up to `supported` lacks.
    pub fn excludes(&self, term: u64, supported: u32) -> bool {
        self.newest > (term, supported.max(1))
    }

    /// On the leader, appends an entry for the newest format that all members request. In a new cluster it
    /// directly follows the bootstrap entry, so it precedes the first command, and absent members do not count.
    pub(crate) fn raise(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
        entries: &mut OwnEntries,
    ) {
        let active = local.cluster.format().number;
        // A pending membership change may add a node that has not announced its format yet. A leader assumes one in
        // any log that it inherits, but during the bootstrap it must not wait: the first command would get ahead.
        let is_bootstrap = local.cluster.incarnation.is_empty();
        let may_grow = consensus.has_pending_conf() && !is_bootstrap;
        if active >= AnnouncedFormats::of(local).requested || may_grow {
            return;
        }
        // The change cannot be undone, so the state machine must first get through the existing log.
        // Otherwise a release that fails on these data would lock out the one that wrote them.
        let proven = local.config.activate_format && pipeline.applied_index() >= consensus.pending_conf_index();
        if !proven && !is_bootstrap {
            return;
        }
        // A leader that inherited entries after the bootstrap entry may be in an old cluster, even though it has not
        // applied them yet. `pending_conf_index` is at least the last inherited index.
        let inherited = consensus.pending_conf_index();
        let is_absent =
            |id| is_bootstrap && announced_formats(local, peers, id).is_none() && peers.missed_founding(id, inherited);
        let present = local.cluster.member_ids().filter(|id| !is_absent(*id));
        let common = present.map(|id| reliable_format(local, peers, id)).min().unwrap_or(1);
        let proposal = (consensus.term(), common);
        if common > active && proposal > self.newest {
            let format = MachineVersion { number: common, ..MachineVersion::FIRST };
            if entries.push(EntryKind::SetFormat, format.encode_to_vec()) {
                self.newest = proposal;
            }
        }
    }
}

#[cfg(test)]
#[path = "library_format_tests.rs"]
mod tests;
