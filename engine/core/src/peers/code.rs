//! Fingerprints of the members' state machine code (S29, changed code). The engine only carries them: members
//! announce theirs in the handshake, and the application compares them and reports what it finds.

use std::collections::BTreeMap;

use crate::types::cluster::NodeId;
use crate::Core;

impl Core {
    /// The fingerprints of the connected members that announced another one than this node's.
    pub(crate) fn other_code(&self) -> BTreeMap<NodeId, String> {
        let differing = |id: NodeId| {
            let info = self.peers.info(id).filter(|info| info.connected && info.code != self.config.code)?;
            (!info.code.is_empty()).then(|| (id, info.code.clone()))
        };
        self.cluster.members().iter().filter_map(|member| differing(member.id)).collect()
    }
}
