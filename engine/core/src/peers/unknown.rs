//! Unknown peers: nodes that connect to this one but that no entry has added. A handshake costs its sender
//! nothing, so both the memory for unknown peers and the reports about them are limited.
//!
//! ```text
//!  sends Hello, or a Welcome names it ──────► remembered, dialled ──(accepts our stream)──► stays ──(an entry adds it)──► a member
//!                                                 └──(silent for a while, or others need its place)──► forgotten; it may connect again
//! ```

use super::table::PeerTable;
use crate::actions::Actions;
use crate::clock::Micros;
use crate::local::Local;
use crate::types::cluster::NodeId;

/// The maximum number of unknown peers that are remembered and dialled, not counting those from a ticket. It
/// exceeds the size of any cluster that would add a node which knows none of its members.
const MAX_STRANGERS: usize = 64;
/// How long a silent unknown peer is kept if it has not accepted our stream. If it still exists, it will
/// reconnect.
const STRANGER_PATIENCE: Micros = 60_000_000;
/// The maximum number of unknown peers whose rejection is reported per `REFUSED_PAUSE`.
const MAX_REFUSED: usize = 16;
const REFUSED_PAUSE: Micros = 60_000_000;

impl PeerTable {
    /// Makes room for a new unknown peer. If the table is full, evicts the oldest, preferring one that has
    /// never accepted our stream.
    pub(crate) fn make_room_for_unknown(&mut self, local: &Local, out: &mut Actions, id: NodeId) {
        let known = self.learned_addrs.contains_key(&id) || self.unknown.contains(&id);
        if known || !local.is_unknown(id) {
            return;
        }
        if self.unknown.len() >= MAX_STRANGERS {
            self.unknown.retain(|id| local.cluster.member(*id).is_none());
        }
        if self.unknown.len() >= MAX_STRANGERS {
            let idle = self.unknown.iter().find(|id| !self.accepts_our_stream(**id));
            if let Some(oldest) = idle.or(self.unknown.front()).copied() {
                self.forget_unknown(local, out, &[oldest]);
            }
        }
        self.unknown.push_back(id);
    }

    /// Forgets these unknown peers and closes our streams to them. A node that still exists will reconnect.
    fn forget_unknown(&mut self, local: &Local, out: &mut Actions, gone: &[NodeId]) {
        let mut dialled = false;
        for id in gone {
            self.infos.remove(id);
            self.handshake_repeated_at.remove(id);
            dialled |= self.learned_addrs.remove(id).is_some();
        }
        self.unknown.retain(|id| !gone.contains(id));
        if dialled {
            self.update_dialled_peers(local, out);
        }
    }

    /// Forgets unknown peers that sent a handshake but do not accept our stream, so that they are not dialled
    /// forever. Called on every tick.
    pub(crate) fn forget_idle_unknown(&mut self, local: &Local, out: &mut Actions) {
        let over = |id: &NodeId| {
            let silent = self.infos.get(id).is_some_and(|s| s.at.saturating_add(STRANGER_PATIENCE) < local.now);
            silent && !self.accepts_our_stream(*id) && local.is_unknown(*id)
        };
        let gone: Vec<NodeId> = self.unknown.iter().copied().filter(over).collect();
        if !gone.is_empty() {
            self.forget_unknown(local, out, &gone);
        }
    }

    pub(crate) fn may_report_unknown(&mut self, local: &Local) -> bool {
        let count = |table: &Self| table.refused.keys().filter(|id| local.is_unknown(**id)).count();
        if count(self) >= MAX_REFUSED {
            self.refused.retain(|id, (at, _)| !local.is_unknown(*id) || at.saturating_add(REFUSED_PAUSE) > local.now);
        }
        count(self) < MAX_REFUSED
    }
}
