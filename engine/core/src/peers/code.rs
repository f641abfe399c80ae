//! Fingerprints of the members' state machine code (S29, changed code). The engine only carries them: members
//! announce theirs in the handshake, and the application compares them and reports what it finds.

use std::collections::BTreeMap;

use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;

/// The fingerprints of the connected members that announced another one than this node's.
pub(crate) fn other_code(local: &Local, peers: &PeerTable) -> BTreeMap<NodeId, String> {
    let differing = |id: NodeId| {
        let info = peers.info(id).filter(|info| info.connected && info.code != local.config.code)?;
        (!info.code.is_empty()).then(|| (id, info.code.clone()))
    };
    local.cluster.members().iter().filter_map(|member| differing(member.id)).collect()
}
