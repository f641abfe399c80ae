//! Unknown peers: nodes that connect to this one but that no entry has added. A handshake costs its sender
//! nothing, so both the memory for unknown peers and the reports about them are limited.
//!
//! ```text
//!  sends Hello, or a removed node names it ──► remembered, dialled ──(accepts our stream)──► stays ──(an entry adds it)──► a member
//!                                                 └──(silent for a while, or others need its place)──► forgotten; it may connect again
//! ```

use crate::clock::Micros;
use crate::types::cluster::NodeId;
use crate::Core;

/// The maximum number of unknown peers that are remembered and dialled, not counting those from a ticket. It
/// exceeds the size of any cluster that would add a node which knows none of its members.
const MAX_STRANGERS: usize = 64;
/// How long a silent unknown peer is kept if it has not accepted our stream. If it still exists, it will
/// reconnect.
const STRANGER_PATIENCE: Micros = 60_000_000;
/// The maximum number of unknown peers whose rejection is reported per `REFUSED_PAUSE`.
const MAX_REFUSED: usize = 16;
const REFUSED_PAUSE: Micros = 60_000_000;

impl Core {
    /// Whether a node is unknown: no entry has added it, and it is not an initial member.
    pub(crate) fn is_unknown(&self, id: NodeId) -> bool {
        self.cluster.member(id).is_none() && !self.initial.contains_key(&id)
    }

    /// Makes room for a new unknown peer. If the table is full, evicts the oldest, preferring one that has
    /// never accepted our stream.
    pub(crate) fn make_room_for_unknown(&mut self, id: NodeId) {
        let known = self.peers.learned_addrs.contains_key(&id) || self.peers.unknown.contains(&id);
        if known || !self.is_unknown(id) {
            return;
        }
        if self.peers.unknown.len() >= MAX_STRANGERS {
            let cluster = &self.cluster;
            self.peers.unknown.retain(|id| cluster.member(*id).is_none());
        }
        if self.peers.unknown.len() >= MAX_STRANGERS {
            let strangers = &self.peers.unknown;
            let idle = strangers.iter().find(|id| !self.peers.accepts_our_stream(**id));
            if let Some(oldest) = idle.or(strangers.front()).copied() {
                self.forget_unknown(&[oldest]);
            }
        }
        self.peers.unknown.push_back(id);
    }

    /// Forgets these unknown peers and closes our streams to them. A node that still exists will reconnect.
    fn forget_unknown(&mut self, gone: &[NodeId]) {
        let mut dialled = false;
        for id in gone {
            self.peers.infos.remove(id);
            self.peers.greeted_anew.remove(id);
            dialled |= self.peers.learned_addrs.remove(id).is_some();
        }
        self.peers.unknown.retain(|id| !gone.contains(id));
        if dialled {
            self.update_dialled_peers();
        }
    }

    /// Forgets unknown peers that sent a handshake but do not accept our stream, so that they are not dialled
    /// forever. Called on every tick.
    pub(crate) fn forget_idle_unknown(&mut self) {
        let peers = &self.peers;
        let over = |id: &NodeId| {
            let silent = peers.infos.get(id).is_some_and(|s| s.at.saturating_add(STRANGER_PATIENCE) < self.now);
            silent && !peers.accepts_our_stream(*id) && self.is_unknown(*id)
        };
        let gone: Vec<NodeId> = peers.unknown.iter().copied().filter(over).collect();
        if !gone.is_empty() {
            self.forget_unknown(&gone);
        }
    }

    pub(crate) fn may_report_unknown(&mut self) -> bool {
        let told = &self.peers.refused;
        let mut strangers: Vec<NodeId> = told.keys().copied().filter(|id| self.is_unknown(*id)).collect();
        if strangers.len() >= MAX_REFUSED {
            let now = self.now;
            let refused = &mut self.peers.refused;
            strangers.retain(|id| {
                let stays = refused.get(id).is_some_and(|(at, _)| at.saturating_add(REFUSED_PAUSE) > now);
                if !stays {
                    refused.remove(id);
                }
                stays
            });
        }
        strangers.len() < MAX_REFUSED
    }
}
