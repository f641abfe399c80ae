//! Keeps a copy of a directory away from its original's cluster (S50, running copies).

use std::collections::BTreeMap;

use super::Core;
use crate::local::Local;
use crate::peers::copies::{
    Original, Probe, Screening, former_address_is_in_use, is_a_copy, is_an_old_directory, is_taken_for_a_copy,
};
use crate::peers::left_behind::{
    Departure, after_handshake, earlier_peers, has_departed, may_have_departed, recorded_addresses,
};
use crate::peers::moves::is_confirmed_by_member;
use crate::peers::old_release::has_old_release;
use crate::peers::original::{Contest, ReceivedRefusal, Standing};
use crate::types::cluster::{ClusterState, NodeId, Uid};
use crate::types::error::{Error, ErrorCode};
use crate::types::roll_call::History;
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
        self.peers.depart(&departure);
        // A start that ends during its probe changes nothing, so that the next one probes again.
        if departure.probe.is_none() {
            self.set_left_behind(departure.left_behind);
        }
    }

    /// Stores this start's `peers` and address, in the same write as any addresses that it leaves behind.
    fn store_peers(&mut self) {
        let Local { id, addr, given, identity, .. } = &mut self.local;
        let mut peers = if given.is_empty() { identity.past.peers.clone() } else { given.clone() };
        peers.insert(*id, addr.clone());
        if self.peers.has_unconfirmed_move() || identity.past.peers == peers {
            return;
        }
        identity.past.peers = peers;
        // A node that is not in a cluster yet writes its identity when it joins one.
        if self.local.identity.incarnation.is_some() {
            self.writes.extra().identity = Some(self.local.identity.clone());
        }
    }

    /// Lets a node at a new address contact the members (S55, listed peers).
    pub(super) fn confirm_move(&mut self) {
        if self.peers.confirm_move() {
            self.store_peers();
            self.peers.update_dialled_peers(&self.local, &mut self.out);
        }
    }

    /// Confirms this node's move, if a member has dialled it with this `Hello`.
    pub(super) fn review_move(&mut self, hello: &Hello) {
        if !self.peers.has_unconfirmed_move() || !is_confirmed_by_member(&self.local, hello) {
            return;
        }
        let recorded = recorded_addresses(&self.local.cluster);
        if hello.left_behind.get(&self.local.id) == recorded.get(&self.local.id) {
            // The sender may be a copy too, so this node follows it away from the recorded addresses.
            self.peers.depart(&Departure { is_new: true, ..Departure::default() });
            self.set_left_behind(recorded);
        }
        self.confirm_move();
    }

    /// Leaves behind the new addresses of an entry from before this node departed. It was in this node's log already, or in
    /// that of a peer that is ahead.
    pub(super) fn leave_replayed_addresses(&mut self, before: &ClusterState) {
        if self.peers.may_precede_departure(&self.local, before) {
            let mut replayed = recorded_addresses(&self.local.cluster);
            replayed.retain(|id, addr| before.member(*id).is_none_or(|member| member.addr != *addr));
            // These are entries of the moved cluster itself.
            replayed.retain(|id, addr| !self.peers.was_told_addr(&self.local, *id, addr) && *addr != self.local.addr);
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
        // A probe is addressed to no node, and nothing is used from an old release, so neither needs screening.
        if hello.to != self.local.id || hello.node_id == self.local.id || has_old_release(hello) {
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
        let answer = answer.filter(|hello| hello.node_id == probe.member && self.has_recorded_directory(hello));
        if probe.member != self.local.id {
            let answering = answer.map(|hello| Original::at(&probe.addr, hello));
            return self.peers.copies_mut().probed(probe.member, answering);
        }

        let Some(other) = answer.filter(|hello| hello.start != self.local.start) else {
            return self.end_own_probe();
        };
        if !self.has_continued_without(other) {
            self.stop_for_good(is_a_copy(self.local.id, &probe.addr));
        } else if self.has_left_behind(self.local.id, &probe.addr) {
            // A copied cluster has continued without its original too, so only the operator can decide.
            let text = former_address_is_in_use(self.local.id, &probe.addr);
            self.fail(Error::not_done(ErrorCode::CorruptData, text));
        } else {
            self.end_own_probe();
        }
    }

    /// Whether the other process of this node's directory has taken no part in the cluster since this node has.
    fn has_continued_without(&self, other: &Hello) -> bool {
        let Some((ours, incumbent)) = self.histories(other) else { return false };
        Contest { member: self.local.id, incumbent, newcomer: &ours }.has_newcomer_continued_alone()
    }

    /// Starts dialling the members.
    fn end_own_probe(&mut self) {
        if let Some(departure) = self.peers.end_own_probe() {
            self.set_left_behind(departure.left_behind);
            self.peers.update_dialled_peers(&self.local, &mut self.out);
        }
    }

    /// Returns this node's history and the sender's, if both keep one.
    fn histories<'a>(&self, hello: &'a Hello) -> Option<(History, &'a History)> {
        self.roll_calls.history(&self.local, &self.consensus, hello.node_id).zip(hello.history.as_deref())
    }

    fn has_left_behind(&self, member: NodeId, addr: &str) -> bool {
        self.local.identity.past.left_behind.get(&member).is_some_and(|former| former == addr)
    }

    /// Whether this node has left an address of the sender behind, and the sender's directory dates from before that.
    fn has_departed_without(&self, hello: &Hello) -> bool {
        let former = self.local.identity.past.left_behind.get(&hello.node_id);
        former.is_some() && former != hello.left_behind.get(&hello.node_id)
    }

    /// Whether the roll calls in this `Hello` may come from a copied cluster. They are not if the operator has given
    /// this node the sender's new address.
    fn may_be_from_copied_cluster(&self, hello: &Hello) -> bool {
        has_departed(&self.local.cluster, hello) && self.local.given.get(&hello.node_id) != Some(&hello.addr)
    }

    /// Learns from an admitted member's `Hello` which starts the other members have had, in case this log is behind.
    pub(super) fn hear_roll_calls(&mut self, hello: &Hello) {
        let Some(history) = hello.history.as_deref() else { return };
        let is_trusted = self.has_recorded_directory(hello) && !self.may_be_from_copied_cluster(hello);
        if is_trusted && self.roll_calls.hear(&self.local, history) {
            self.roll_calls.disconnect_older_copies(&self.local, &mut self.peers, &mut self.out);
        }
    }

    fn has_recorded_directory(&self, hello: &Hello) -> bool {
        let recorded = match hello.node_id == self.local.id {
            true => Some(self.local.identity.directory),
            false => self.local.cluster.recorded_directory(hello.node_id),
        };
        recorded.is_some() && recorded == Uid::from_bytes(&hello.directory) && self.local.is_of_our_cluster(hello)
    }

    /// Returns the response to this `Hello` if another process is the original of the sender's directory. Nothing
    /// else in such a `Hello` may be used.
    pub(super) fn refusal_of_copy(&mut self, hello: &Hello) -> Option<Welcome> {
        let member = hello.node_id;
        let original = self.peers.copies().original_of(member, hello.start)?;
        if self.is_original_rather_than(hello, original) {
            self.peers.copies_mut().overturn(member, Original::at(&hello.addr, hello));
            self.out.disconnect.push(member);
            return None;
        }

        let original_addr = original.addr.clone();
        // To a copied cluster, the original looks like an old directory, and `WentBack` would stop it.
        let (verdict, reason) = if self.is_old_directory(hello) && !self.has_departed_without(hello) {
            (Verdict::WentBack, is_an_old_directory(member, &hello.addr, &original_addr))
        } else {
            (Verdict::Copy, is_a_copy(member, &original_addr))
        };
        if self.peers.copies_mut().mark_reported(member, hello.start) {
            self.out.events.push(Event::PeerRefused { peer: member, reason: reason.clone() });
        }
        let own = Some(self.hello(member));
        Some(Welcome { verdict: verdict as i32, reason, hello: own, members: Vec::new(), original_addr })
    }

    fn is_original_rather_than(&self, hello: &Hello, other: &Original) -> bool {
        let (Some((ours, newcomer)), Some(incumbent)) = (self.histories(hello), other.history.as_deref()) else {
            return false;
        };
        let contest = Contest { member: hello.node_id, incumbent, newcomer };
        contest.is_won_by_newcomer(&ours, !self.may_be_from_copied_cluster(hello))
    }

    fn is_old_directory(&self, hello: &Hello) -> bool {
        let Some((ours, theirs)) = self.histories(hello) else { return false };
        !ours.has_parted_from(theirs) && theirs.is_older_than_known_to(hello.node_id, &ours)
    }

    /// Handles a peer's verdict that the original of this node's directory runs at `original_addr`.
    pub(super) fn refused_as_copy(&mut self, hello: &Hello, original_addr: &str) {
        let (id, addr) = (self.local.id, self.local.addr.as_str());
        let recorded = self.local.cluster.member(id).map(|member| member.addr.as_str());
        let histories = self.histories(hello);
        let refusal = ReceivedRefusal {
            member: id,
            histories: histories.as_ref().map(|(ours, theirs)| (ours, *theirs)),
            is_own_addr: recorded == Some(addr) && original_addr == addr,
            may_come_from_there: recorded != Some(addr) || self.has_left_behind(id, original_addr),
            has_peer_departed: hello.left_behind.get(&id).is_some_and(|left| left == addr)
                || may_have_departed(&self.local.cluster, hello),
        };
        match self.local.is_of_our_cluster(hello).then_some(refusal.check()) {
            Some(Standing::Copy) => self.stop_for_good(is_a_copy(id, original_addr)),
            Some(Standing::OldDirectory) => self.stop_for_good(is_an_old_directory(id, addr, original_addr)),
            Some(Standing::Split) => drop(self.part_from(hello.node_id, true)),
            Some(Standing::Unproven) | None => {
                let reason = is_taken_for_a_copy(id, original_addr);
                self.peers.refuse_peer(&self.local, &mut self.out, hello.node_id, reason);
            }
        }
    }
}
