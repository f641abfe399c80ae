//! Keeps a copy of a directory away from its original's cluster (S50, running copies).

use std::collections::BTreeMap;

use super::Core;
use crate::peers::copies::{is_a_copy, Probe, Screening};
use crate::peers::left_behind::{after_handshake, earlier_peers, recorded_addresses, Departure};
use crate::types::cluster::{NodeId, Uid};
use crate::types::status::Event;
use crate::types::wire::{Hello, Verdict, Welcome};

impl Core {
    /// Decides at startup which recorded addresses this node uses.
    pub(super) fn plan_departure(&mut self) {
        let earlier = earlier_peers(self.local.id, &self.local.given, &self.local.cluster, &self.local.identity);
        self.store_peers();
        let local = &self.local;
        if local.identity.incarnation.is_none() {
            return;
        }
        let stored = &local.identity.past.left_behind;
        let departure = Departure::plan(local.id, &local.addr, &local.given, &earlier, &local.cluster, stored);
        self.peers.depart(&departure, self.consensus.last_index());
        self.set_left_behind(departure.left_behind);
    }

    /// Stores this start's `peers`, in the same write as any addresses that it leaves behind.
    fn store_peers(&mut self) {
        if self.local.given.is_empty() || self.local.identity.past.peers == self.local.given {
            return;
        }
        self.local.identity.past.peers.clone_from(&self.local.given);
        // A node that is not in a cluster yet writes its identity when it joins one.
        if self.local.identity.incarnation.is_some() {
            self.writes.extra().identity = Some(self.local.identity.clone());
        }
    }

    /// Leaves behind the addresses of an entry that was in the log already when this node departed.
    pub(super) fn leave_replayed_addresses(&mut self, index: u64) {
        if self.peers.precedes_departure(index) {
            let mut replayed = recorded_addresses(&self.local.cluster);
            // These are entries of the moved cluster itself.
            replayed.retain(|id, addr| self.local.given.get(id) != Some(addr) && *addr != self.local.addr);
            let mut left_behind = self.local.identity.past.left_behind.clone();
            left_behind.extend(replayed);
            self.set_left_behind(left_behind);
        }
    }

    /// Updates the addresses that are left behind, after the handshake of a peer that was not refused.
    pub(super) fn review_left_behind(&mut self, hello: &Hello) {
        if self.local.is_of_our_cluster(hello) {
            let stored = &self.local.identity.past.left_behind;
            self.set_left_behind(after_handshake(stored, &self.local.cluster, hello));
        }
    }

    /// The change becomes durable before any later write, such as the entry with this node's new address.
    fn set_left_behind(&mut self, left_behind: BTreeMap<NodeId, String>) {
        if self.local.identity.past.left_behind != left_behind {
            self.local.identity.past.left_behind = left_behind;
            self.writes.extra().identity = Some(self.local.identity.clone());
            self.peers.update_dialled_peers(&self.local, &mut self.out);
        }
    }

    /// The probe of this node's former address. Until it has ended, the node contacts no member.
    pub fn own_probe(&self) -> Option<Probe> {
        self.peers.own_probe().map(|addr| Probe { member: self.local.id, addr: addr.to_owned() })
    }

    /// Decides whether a peer's `Hello` must wait for a probe. Call it before [`Core::receive_hello`] and
    /// [`Core::receive_welcome`], which use the peer's history and address.
    pub fn screen(&mut self, hello: &Hello) -> Screening {
        // A probe is addressed to no node, and needs no screening.
        if hello.to != self.local.id || hello.node_id == self.local.id {
            return Screening::Ready;
        }
        if self.peers.own_probe().is_some() {
            return Screening::Wait;
        }
        let member = self.local.cluster.member(hello.node_id).filter(|_| self.has_recorded_directory(hello));
        let Some(member) = member else { return Screening::Ready };
        match self.peers.published_addr(&self.local, member).as_str() {
            "" => Screening::Ready,
            addr => self.peers.copies_mut().screen(hello.node_id, hello.start, addr),
        }
    }

    /// Handles the end of a probe. `answer` is the `Hello` of the node at its address, if one has responded.
    pub fn probed(&mut self, probe: &Probe, answer: Option<&Hello>) {
        let original = answer.filter(|hello| hello.node_id == probe.member && self.has_recorded_directory(hello));
        let answering = original.map(|hello| hello.start);
        if probe.member != self.local.id {
            if self.peers.copies_mut().probed(probe.member, answering) {
                let reason = is_a_copy(probe.member, &probe.addr);
                self.out.events.push(Event::PeerRefused { peer: probe.member, reason });
            }
        } else if answering.is_some_and(|start| start != self.local.start) {
            self.stop_for_good(is_a_copy(self.local.id, &probe.addr));
        } else {
            self.peers.end_own_probe(&self.local, &mut self.out);
        }
    }

    fn has_recorded_directory(&self, hello: &Hello) -> bool {
        let recorded = match hello.node_id == self.local.id {
            true => Some(self.local.identity.directory),
            false => self.local.cluster.recorded_directory(hello.node_id),
        };
        recorded.is_some() && recorded == Uid::from_bytes(&hello.directory) && self.local.is_of_our_cluster(hello)
    }

    /// Returns the response to this `Hello` if its sender is a copy.
    pub(super) fn refusal_of_copy(&self, hello: &Hello) -> Option<Welcome> {
        let original_addr = self.peers.copies().original_of(hello.node_id, hello.start)?;
        Some(Welcome {
            verdict: Verdict::Copy as i32,
            reason: is_a_copy(hello.node_id, original_addr),
            hello: Some(self.hello(hello.node_id)),
            members: Vec::new(),
            original_addr: original_addr.to_owned(),
        })
    }

    /// Handles a peer's verdict that this node is a copy of the one at `original_addr`.
    ///
    /// To the members of a copied cluster, the original looks like the copy. So a node that runs at its recorded
    /// address accepts the verdict only if it has ever had the other address itself.
    pub(super) fn refused_as_copy(&mut self, hello: &Hello, original_addr: &str) {
        let local = &self.local;
        let recorded = local.cluster.member(local.id).map(|member| member.addr.as_str());
        let former = local.identity.past.left_behind.get(&local.id).map(String::as_str);
        let has_moved = recorded != Some(local.addr.as_str());
        let is_plausible = has_moved || [recorded, former].contains(&Some(original_addr));
        if local.is_of_our_cluster(hello) && is_plausible {
            self.stop_for_good(is_a_copy(local.id, original_addr));
        } else {
            let reason = format!(
                "it belongs to a copy of this cluster, whose node {} runs at {original_addr}; remove its address from \
                 peers, and create second clusters with raftify_cli snapshot restore",
                local.id
            );
            self.peers.refuse_peer(local, &mut self.out, hello.node_id, reason);
        }
    }
}
