//! Rejects the peers whose release is too old to share a cluster with this one.
//!
//! Such a peer counts as silent: nothing in its handshake is used, so it can neither stop this node nor let it
//! bootstrap. Neither side stops, and they connect once the peer has been upgraded.

use super::table::PeerTable;
use crate::actions::Actions;
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::types::cluster::NodeId;
use crate::types::config::language_name;
use crate::types::wire::Hello;

/// The major and minor number of the oldest release that may be a member. It is the previous release.
const OLDEST_RELEASE: (u64, u64) = (0, 9);

/// The latest rejection of a peer for its release.
pub(super) struct OldPeer {
    pub id: NodeId,
    at: Micros,
    reason: String,
}

fn major_and_minor(release: &str) -> Option<(u64, u64)> {
    let mut numbers = release.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Whether the sender's release is too old, or unknown.
pub(crate) fn has_old_release(hello: &Hello) -> bool {
    major_and_minor(&hello.release).is_none_or(|release| release < OLDEST_RELEASE)
}

impl PeerTable {
    /// Reports a peer that [`has_old_release`], and returns the reason. The peer reports it too.
    pub(crate) fn refuse_old_release(&mut self, local: &Local, out: &mut Actions, hello: &Hello) -> String {
        let (peer, own) = (hello.node_id, local.id);
        let (major, minor) = OLDEST_RELEASE;
        let theirs = match hello.release.as_str() {
            "" => "an early release of raftify".to_owned(),
            release => format!("raftify {}", language_name(release)),
        };
        let reason = format!(
            "node {peer} runs {theirs}, but node {own} can only share a cluster with {major}.{minor}.0 or later; stop \
             all nodes, upgrade them, and start them again"
        );

        self.refuse_peer(local, out, peer, reason.clone());
        self.old_peer = Some(OldPeer { id: peer, at: local.now, reason: reason.clone() });
        reason
    }

    /// Returns that reason while this node has no leader, and keeps meeting such a peer.
    pub(crate) fn old_release_notice(&self, local: &Local, consensus: &Consensus) -> Option<String> {
        let peer = self.old_peer.as_ref()?;
        let is_recent = local.now.saturating_sub(peer.at) <= local.stall_timeout();
        (is_recent && consensus.leader_id() == 0).then(|| peer.reason.clone())
    }
}

#[cfg(test)]
#[path = "old_release_tests.rs"]
mod tests;
