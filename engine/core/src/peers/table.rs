//! The table of known peers (S11, cluster bootstrap): what they announced, their addresses, and which of their
//! directories are not recorded in the log yet.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use prost::Message as _;

use super::copies::Copies;
use super::left_behind::{Departure, not_dialled};
use super::newcomers::{is_growing, newcomers, waits_to_be_added};
use super::old_release::OldPeer;
use super::reports::Reports;
use crate::actions::Actions;
use crate::clock::Micros;
use crate::compatibility::AnnouncedFormats;
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::own_entries::OwnEntries;
use crate::types::cluster::{ClusterState, Member, NodeId, Uid};
use crate::types::config::{MAX_CODE_BYTES, language_name};
use crate::types::entry_kind::EntryKind;
use crate::types::machine_version::{MAX_KNOWN, MachineVersion};
use crate::types::request::Ticket;
use crate::types::roll_call::History;
use crate::types::status::Event;
use crate::types::wire::Hello;

/// The maximum number of rejection reasons reported for one peer until it is accepted. Some of them come from
/// the peer.
const MAX_REASONS: usize = 8;
/// The maximum length of a reported reason, in characters.
const MAX_REASON: usize = 1000;

/// The quota that a member announces in its handshake.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AnnouncedQuota {
    /// 0 if it has none.
    pub bytes: u64,
    pub enforced: bool,
    /// Whether the member's role and the leader's state machine decide if it is enforced.
    pub derived: bool,
}

impl AnnouncedQuota {
    pub fn of(local: &Local) -> Self {
        let config = &local.config;
        let may_enforce = config.enforce_state_quota && config.state_quota > 0;
        Self {
            bytes: config.state_quota,
            enforced: may_enforce && !config.state_quota_is_derived,
            derived: may_enforce && config.state_quota_is_derived,
        }
    }
}

/// Another cluster, seen at a peer's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rival {
    pub cluster: Uid,
    pub addr: String,
    /// Whether the node at that address has only discovered the cluster, and is not a member of it.
    pub hearsay: bool,
    /// Whether the cluster is known to have the same `cluster_id`.
    pub kin: bool,
    pub elder: Option<Elder>,
    /// Rises with each handshake that reveals something new. Several can arrive at the same time.
    pub order: u64,
    pub since: Micros,
    pub heard_at: Micros,
}

/// Which cluster existed first. The members of the other one were restarted without their data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Elder {
    Ours,
    Theirs,
}

/// What this node knows about a peer.
#[derive(Clone, Debug)]
pub(crate) struct PeerInfo {
    /// The address that the peer has announced for itself.
    pub addr: String,
    pub directory: Option<Uid>,
    pub incarnation: Option<Uid>,
    /// Whether the peer is an initial member of the same cluster as this node, and may bootstrap it. It may
    /// not if it knows that it was removed, or has discovered another cluster.
    pub founder: bool,
    /// Whether the peer has no data, and waits to be added to a cluster (S55, listed peers).
    pub waits_to_be_added: bool,
    /// The peer's starts, and what it knew to be committed (S21, older copies).
    pub past: Option<History>,
    /// Whether a roll call contradicts `past`. No roll call lists the peer until it passes another handshake.
    pub is_suspect: bool,
    /// The state machine versions that the peer's application supports (S22, versions).
    pub versions: Vec<MachineVersion>,
    /// The library formats that the peer supports and requests (S24, library format).
    pub formats: AnnouncedFormats,
    /// The latest request for which the peer has made its checks; `None` if it makes none (S35, switch).
    pub switch_checked_index: Option<u64>,
    /// The start number and `switch_revision` of the handshake that has announced the three fields above.
    pub switch_revision: (u64, u64),
    /// How the peer's state machine hashes its state; 0 if it does not (S25, state digests).
    pub digest_version: u32,
    /// Whether the peer can take part in a repair (S26, repair).
    pub repairs: bool,
    /// The version of the peer's library.
    pub release: String,
    /// The language runtime of the peer's state machine; empty if not announced.
    pub language: String,
    pub quota: AnnouncedQuota,
    /// The fingerprint of the peer's code; empty if not announced.
    pub code: String,
    pub at: Micros,
    pub connected: bool,
    /// The start number of the process that our own stream leads to; `None` until that process has
    /// accepted the stream.
    pub listener: Option<u64>,
}

#[derive(Default)]
pub(crate) struct PeerTable {
    pub(super) infos: BTreeMap<NodeId, PeerInfo>,
    /// The directories listed in a bootstrap entry that is in the log but not yet applied.
    pub(super) founding_directories: Option<BTreeMap<NodeId, Uid>>,
    /// The index of that bootstrap entry.
    founding_index: u64,
    /// When each peer was last asked to repeat its handshake. These peers are not listed in this node's
    /// bootstrap entry, but a different bootstrap entry may have been committed.
    pub(super) handshake_repeated_at: BTreeMap<NodeId, Micros>,
    /// The peers whose directory this node has proposed to record, with the term of the proposal.
    pub(super) recording: BTreeMap<NodeId, u64>,
    /// Whether this fresh initial member participates. It does once all initial voters have answered.
    pub(super) founding_open: bool,
    /// When this fresh initial member first saw a majority of the initial voters.
    pub(super) majority_since: Option<Micros>,
    /// The peers that have said, since this node started, that they belong to no cluster.
    pub(super) known_empty: BTreeSet<NodeId>,
    /// Other clusters, keyed by the member or node in `peers` at whose address they were seen.
    pub(super) rivals: BTreeMap<NodeId, Rival>,
    /// The reasons reported for each rejected peer, and the time of the first. Each is reported once,
    /// although handshakes are retried and run in both directions.
    pub(super) refused: BTreeMap<NodeId, (Micros, Vec<String>)>,
    pub(super) old_peer: Option<OldPeer>,
    /// The addresses that members announced for themselves. A node that lags or is waiting to join learns
    /// them before its log does. They are also the only addresses left to dial once all the members that it
    /// started with are gone (seed 140873112).
    pub(super) learned_addrs: BTreeMap<NodeId, String>,
    /// The unknown peers in the maps above, oldest first. They were learned from their own handshake or from
    /// a `Welcome`. Peers that have become members are removed lazily.
    pub(super) unknown: VecDeque<NodeId>,
    /// The members whose committed entries conflict with ours (S21, older copies).
    pub(super) parted: BTreeSet<NodeId>,
    pub(super) reports: Reports,
    pub(super) copies: Copies,
    /// This start's departure, until its probe has found no original at the former address (S50, running copies).
    pub(super) unconfirmed_departure: Option<Departure>,
    /// Whether this start has left the recorded addresses behind, as opposed to an earlier one.
    pub(super) has_just_departed: bool,
    /// Whether this start is at a new address that an operator has yet to confirm (S55, listed peers).
    pub(super) has_unconfirmed_move: bool,
}

impl PeerTable {
    pub fn new(founding: Option<(u64, BTreeMap<NodeId, Uid>)>) -> Self {
        let (index, founding_directories) = founding.unzip();
        PeerTable { founding_directories, founding_index: index.unwrap_or(0), ..PeerTable::default() }
    }

    /// Whether the log has a bootstrap entry. One that was applied before this start does not count.
    pub fn has_founding_entry(&self) -> bool {
        self.founding_directories.is_some()
    }

    pub fn note_founding(&mut self, index: u64, heard: BTreeMap<NodeId, Uid>) {
        (self.founding_index, self.founding_directories) = (index, Some(heard));
    }

    /// Whether the bootstrap entry is at or after `index`, and does not list this initial member.
    pub fn missed_founding(&self, peer: NodeId, index: u64) -> bool {
        self.founding_index >= index
            && self.founding_directories.as_ref().is_some_and(|heard| !heard.contains_key(&peer))
    }

    /// Handles the removal of log entries from `index` on. If that includes the bootstrap entry, the next
    /// leader must bootstrap the cluster again.
    pub fn overwritten_from(&mut self, index: u64) {
        if index <= self.founding_index {
            self.founding_directories = None;
        }
    }

    pub fn copies(&self) -> &Copies {
        &self.copies
    }

    pub fn copies_mut(&mut self) -> &mut Copies {
        &mut self.copies
    }

    /// Notes what this start has decided about the recorded addresses.
    pub fn depart(&mut self, departure: &Departure) {
        self.unconfirmed_departure = departure.probe.is_some().then(|| departure.clone());
        self.has_just_departed = departure.is_new;
    }

    /// Whether the entry that follows `cluster` may have been appended before this start left the recorded addresses
    /// behind. Only a roll call of this start proves that it was not.
    pub(crate) fn may_precede_departure(&self, local: &Local, cluster: &ClusterState) -> bool {
        self.has_just_departed && !cluster.called().iter().any(|call| (call.id, call.start) == (local.id, local.start))
    }

    /// Whether this node has the address of a member from its `peers` or from a handshake, and not only from the log.
    pub(crate) fn was_told_addr(&self, local: &Local, id: NodeId, addr: &String) -> bool {
        [local.given.get(&id), self.learned_addrs.get(&id)].contains(&Some(addr))
    }

    pub fn own_probe(&self) -> Option<&str> {
        self.unconfirmed_departure.as_ref()?.probe.as_deref()
    }

    /// Whether this node contacts no member, and keeps their addresses from clients, because it may be a copy.
    fn is_isolated(&self) -> bool {
        self.own_probe().is_some() || self.has_unconfirmed_move
    }

    /// Returns the departure that has waited, because no original has answered at this node's former address.
    pub fn end_own_probe(&mut self) -> Option<Departure> {
        self.unconfirmed_departure.take()
    }

    pub fn info(&self, id: NodeId) -> Option<&PeerInfo> {
        self.infos.get(&id)
    }

    /// The last reported reason why this node and that peer do not listen to each other.
    pub fn refusal(&self, id: NodeId) -> Option<&String> {
        self.refused.get(&id)?.1.last()
    }

    pub(crate) fn accepts_our_stream(&self, id: NodeId) -> bool {
        self.infos.get(&id).is_some_and(|info| info.listener.is_some())
    }

    /// Records that the peer's process with this start number has accepted our stream.
    pub fn stream_accepted(&mut self, id: NodeId, start: u64) {
        if let Some(info) = self.infos.get_mut(&id) {
            info.listener = Some(start);
        }
        self.refused.remove(&id);
    }

    pub fn is_connected(&self, id: NodeId) -> bool {
        self.infos.get(&id).is_some_and(|info| info.connected)
    }

    pub fn set_connected(&mut self, id: NodeId, connected: bool) {
        self.reports.stream_changed(id, connected);
        if let Some(info) = self.infos.get_mut(&id) {
            info.connected = connected;
        }
    }

    /// Returns the members for a `Welcome`, with the newest addresses that this node knows.
    pub(crate) fn members_at_known_addrs(&self, local: &Local) -> Vec<Member> {
        let members = local.cluster.members().iter();
        members.map(|m| Member { id: m.id, addr: self.addr_of(local, m.id), ..Member::default() }).collect()
    }

    /// Learns from a `Welcome` about the members that this node's log lacks. Otherwise, a node would wait forever
    /// if all its known peers are gone (seed 1007296), or if it has moved and does not know the leader (seed
    /// 1798353238). The same goes for a member whose recorded address this node has left behind.
    ///
    /// The peer's addresses may be stale. So a connected member keeps its address, and any other member
    /// that has sent a handshake must repeat it, which corrects its address (found by seed 166434615).
    pub(crate) fn learn_members(&mut self, local: &Local, out: &mut Actions, hello: &Hello, members: &[Member]) {
        let ours = local.is_of_our_cluster(hello);
        let mut news = false;
        let own = local.id;
        for member in members.iter().filter(|m| ours && m.id != 0 && m.id != own && !m.addr.is_empty()) {
            let lacks_addr = local.cluster.member(member.id).is_none_or(|known| {
                let has_greeted = self.infos.contains_key(&member.id);
                self.is_withheld(local, known) && !has_greeted && self.addr_of(local, member.id) != member.addr
            });
            if lacks_addr && !local.cluster.is_removed(member.id) {
                let info = self.infos.get(&member.id);
                let (greeted, connected) = (info.is_some(), info.is_some_and(|info| info.connected));
                if connected || self.learned_addrs.get(&member.id) == Some(&member.addr) {
                    continue;
                }
                self.make_room_for_unknown(local, out, member.id);
                self.learned_addrs.insert(member.id, member.addr.clone());
                if greeted {
                    out.disconnect.push(member.id);
                }
                news = true;
            }
        }
        if news {
            self.update_dialled_peers(local, out);
        }
    }

    /// Dials the nodes that a ticket lists. The cluster itself listed them, so the limit on unknown peers does not apply.
    pub(crate) fn learn_from_ticket(&mut self, local: &Local, out: &mut Actions, ticket: &Ticket) {
        self.unknown.retain(|id| !ticket.peers.contains_key(id));
        self.learned_addrs.extend(ticket.peers.iter().map(|(id, addr)| (*id, addr.clone())));
        self.update_dialled_peers(local, out);
    }

    /// Closes the streams of all peers, so that a new handshake tells them what has changed. After this
    /// node's removal, that includes the remaining members.
    pub(crate) fn disconnect_all(&self, out: &mut Actions) {
        out.disconnect.extend(self.infos.keys());
    }

    /// Disconnects peers that lack the active format, so that their next handshake tells them why
    /// they are rejected.
    pub(crate) fn disconnect_older_formats(&self, local: &Local, out: &mut Actions) {
        let active = local.cluster.format().number;
        let older = self.infos.iter().filter(|(_, info)| info.formats.supported < active);
        out.disconnect.extend(older.map(|(id, _)| *id));
    }

    /// Forces a new handshake with peers that announced no versions. They are rejected if they still announce
    /// none.
    pub(crate) fn disconnect_without_versions(&self, out: &mut Actions) {
        let silent = self.infos.iter().filter(|(_, info)| info.versions.is_empty()).map(|(id, _)| *id);
        out.disconnect.extend(silent);
        out.hello_changed = true;
    }

    pub(crate) fn remember_peer(&mut self, local: &Local, consensus: &Consensus, out: &mut Actions, hello: &Hello) {
        self.make_room_for_unknown(local, out, hello.node_id);
        self.old_peer.take_if(|peer| peer.id == hello.node_id);
        let before = self.infos.get(&hello.node_id);
        let newer = before
            .filter(|info| info.switch_revision.0 == hello.start && info.switch_revision.1 > hello.switch_revision);
        let info = PeerInfo {
            addr: hello.addr.clone(),
            directory: Uid::from_bytes(&hello.directory),
            incarnation: Uid::from_bytes(&hello.incarnation),
            founder: hello.digest != 0
                && hello.digest == local.identity.digest
                && !hello.removed
                && hello.found.is_empty(),
            waits_to_be_added: waits_to_be_added(local, hello),
            past: hello.history.as_deref().map(History::without_calls),
            is_suspect: false,
            versions: newer.map_or(&hello.versions, |info| &info.versions).iter().take(MAX_KNOWN).copied().collect(),
            formats: newer.map_or(AnnouncedFormats::new(hello.format, hello.requested_format), |info| info.formats),
            switch_checked_index: newer.map_or(hello.switch_checked_index, |info| info.switch_checked_index),
            switch_revision: newer.map_or((hello.start, hello.switch_revision), |info| info.switch_revision),
            digest_version: hello.digest_version,
            repairs: hello.repairs,
            release: language_name(&hello.release),
            language: language_name(&hello.language),
            quota: AnnouncedQuota {
                bytes: hello.state_quota,
                enforced: hello.enforce_state_quota,
                derived: hello.state_quota_is_derived,
            },
            code: if hello.code.len() <= MAX_CODE_BYTES { hello.code.clone() } else { String::new() },
            at: local.now,
            connected: before.is_some_and(|s| s.connected),
            listener: before.and_then(|s| s.listener),
        };
        self.infos.insert(hello.node_id, info);
        if local.is_of_our_cluster(hello) && !hello.addr.is_empty() {
            let member = local.cluster.member(hello.node_id).filter(|m| !self.is_withheld(local, m));
            let recorded = member.map(|m| m.addr.as_str());
            let known = self.learned_addrs.get(&hello.node_id).map(String::as_str).or(recorded);
            if known != Some(hello.addr.as_str()) {
                self.learned_addrs.insert(hello.node_id, hello.addr.clone());
                self.update_dialled_peers(local, out);
            }
        }
        self.allow_bootstrap(local, consensus);
    }

    /// Records a late initial member's directory in the log, which must happen before it may vote or
    /// acknowledge entries (S11, cluster bootstrap). Proposed once per term; if the entry is lost, the next
    /// handshake retries it.
    pub(crate) fn record_directory(
        &mut self,
        consensus: &Consensus,
        peer: NodeId,
        directory: Option<Uid>,
        entries: &mut OwnEntries,
    ) {
        let term = consensus.term();
        let Some(directory) = directory else { return };
        if !consensus.is_established_leader() || self.recording.get(&peer) == Some(&term) {
            return;
        }
        let record = Member { id: peer, directory: directory.to_bytes(), ..Default::default() };
        if entries.push(EntryKind::RecordDirectory, record.encode_to_vec()) {
            self.recording.insert(peer, term);
        }
    }

    pub(crate) fn note_heard_from(&mut self, local: &Local, peer: NodeId) {
        if let Some(info) = self.infos.get_mut(&peer) {
            info.at = local.now;
        }
    }

    /// Reports a rejected peer, once per reason rather than once per attempt. Reports about unknown peers are
    /// rate-limited.
    pub(crate) fn refuse_peer(&mut self, local: &Local, out: &mut Actions, peer: NodeId, reason: String) {
        let news = !self.refused.contains_key(&peer);
        if news && local.is_unknown(peer) && !self.may_report_unknown(local) {
            return;
        }
        let reason: String = reason.chars().take(MAX_REASON).collect();
        let (_, told) = self.refused.entry(peer).or_insert_with(|| (local.now, Vec::new()));
        if told.len() < MAX_REASONS && !told.contains(&reason) {
            told.push(reason.clone());
            out.events.push(Event::PeerRefused { peer, reason });
        }
    }

    /// Records the directories of members that connected before an entry added them. Their streams stay open,
    /// so the directories come from the earlier handshake.
    pub(crate) fn record_known_directories(&mut self, local: &Local, consensus: &Consensus, entries: &mut OwnEntries) {
        if !consensus.is_leader() {
            return;
        }
        for id in self.without_directory(local) {
            let info = self.infos.get(&id);
            if let Some(info) = info.filter(|s| s.incarnation.is_some() && s.incarnation == local.identity.incarnation)
            {
                self.record_directory(consensus, id, info.directory, entries);
            }
        }
    }

    /// The members that have contacted this node and whose directory is not recorded in the log.
    pub(crate) fn without_directory(&self, local: &Local) -> Vec<NodeId> {
        let unrecorded = local.cluster.members().iter().filter(|m| m.directory.is_empty() && m.id != local.id);
        unrecorded.map(|m| m.id).filter(|id| self.infos.contains_key(id)).collect()
    }

    /// Forces a new handshake with a member that is ignored only because this node's bootstrap entry does not
    /// list it. A different bootstrap entry may have been committed, in which case the new `Hello` shows that
    /// the member now belongs to a cluster.
    pub(crate) fn repeat_handshake(&mut self, local: &Local, out: &mut Actions, peer: NodeId) {
        let passed_over = local.cluster.incarnation.is_empty()
            && self.founding_directories.as_ref().is_some_and(|heard| !heard.contains_key(&peer))
            && self.infos.get(&peer).is_some_and(|info| info.incarnation.is_none());
        if !passed_over || known_bugs::on(Bug::GreetsFoundersOnce) {
            return;
        }

        if self.handshake_repeated_at.get(&peer).is_none_or(|at| !local.is_recent(*at)) {
            self.handshake_repeated_at.insert(peer, local.now);
            out.disconnect.push(peer);
        }
    }

    /// Forgets addresses that members announced earlier, if the log has a newer one.
    pub(crate) fn forget_outdated_addrs(&mut self, local: &Local, before: &ClusterState) {
        let cluster = &local.cluster;
        let moved =
            |id: &NodeId| before.member(*id).is_some_and(|b| cluster.member(*id).is_some_and(|m| m.addr != b.addr));
        self.learned_addrs.retain(|id, _| !cluster.is_removed(*id) && !moved(id));
    }

    /// Tells the members that have moved about a new member, by forcing a new handshake. The new member cannot
    /// dial them, because the log still has their old addresses.
    pub(crate) fn introduce_new_members(&self, local: &Local, out: &mut Actions, before: &ClusterState) {
        let cluster = &local.cluster;
        if cluster.members().iter().any(|m| before.member(m.id).is_none()) {
            let has_moved = |m: &&Member| self.learned_addrs.get(&m.id).is_some_and(|addr| *addr != m.addr);
            let known = cluster.members().iter().filter(|m| before.member(m.id).is_some());
            out.disconnect.extend(known.filter(has_moved).map(|m| m.id));
        }
    }

    /// Updates the peers to dial: the members and newcomers, or the initial members as long as there are none, at
    /// the newest addresses known.
    pub(crate) fn update_dialled_peers(&self, local: &Local, out: &mut Actions) {
        let addrs = local.cluster.member_ids().map(|id| (id, self.addr_of(local, id)));
        let mut peers: BTreeMap<NodeId, String> = addrs.filter(|(_, addr)| !addr.is_empty()).collect();
        if local.cluster.members().is_empty() {
            peers = local.initial.clone();
        }
        if is_growing(local) && !self.is_isolated() {
            // A node that waits to be added may know no address to dial.
            for (id, addr) in newcomers(local) {
                peers.entry(id).or_insert_with(|| addr.clone());
            }
        }
        for (id, addr) in &self.learned_addrs {
            if !local.cluster.is_removed(*id) {
                peers.insert(*id, addr.clone());
            }
        }
        peers.remove(&local.id);
        out.peers = Some(peers);
        out.hello_changed = true;
    }

    /// Whether the peer says that it belongs to the cluster that this directory is part of.
    pub(crate) fn shares_incarnation(&self, local: &Local, peer: NodeId) -> bool {
        let theirs = self.infos.get(&peer).and_then(|s| s.incarnation);
        theirs.is_some() && theirs == local.identity.incarnation
    }

    pub(crate) fn leader_hint(&self, local: &Local, consensus: &Consensus) -> Option<(NodeId, String)> {
        let id = consensus.leader_id();
        (id != 0).then(|| (id, self.addr_of(local, id)))
    }

    /// Returns a member's address as far as this node knows it, or an empty string.
    pub(crate) fn addr_of(&self, local: &Local, id: NodeId) -> String {
        if id == local.id {
            return local.addr.clone();
        }
        if self.is_isolated() {
            return String::new();
        }
        let configured = match local.cluster.member(id) {
            Some(member) if self.is_withheld(local, member) => local.given.get(&id),
            member => member.map(|m| &m.addr),
        };
        self.learned_addrs.get(&id).or(configured).cloned().unwrap_or_default()
    }

    /// Returns a member's address for clients: the recorded one, unless this node would not dial that. It may be empty.
    pub(crate) fn published_addr(&self, local: &Local, member: &Member) -> String {
        match self.is_withheld(local, member) {
            true => self.addr_of(local, member.id),
            false => member.addr.clone(),
        }
    }

    /// Whether a recorded address may lead to the cluster that this node was copied from (S50, running copies).
    fn is_withheld(&self, local: &Local, member: &Member) -> bool {
        self.is_isolated() || local.identity.past.left_behind.get(&member.id) == Some(&member.addr)
    }

    /// Explains why this node has no address for a member, if that is so.
    pub(crate) fn why_not_dialled(&self, local: &Local, member: &Member) -> Option<String> {
        let is_left_behind = !self.is_isolated() && self.is_withheld(local, member);
        (is_left_behind && self.addr_of(local, member.id).is_empty()).then(|| not_dialled(member.id, &member.addr))
    }

    /// Returns the start number of a member that is connected and has been heard from recently.
    pub(crate) fn reachable_start(&self, local: &Local, consensus: &Consensus, id: NodeId) -> Option<u64> {
        if id == local.id {
            return Some(local.start);
        }
        let info = self.info(id).filter(|info| info.connected && self.listens_to(local, consensus, id))?;
        info.listener.filter(|_| local.now.saturating_sub(info.at) <= local.grace())
    }
}

// Fingerprints of the members' state machine code (S29, changed code). The engine only carries them: members
// announce theirs in the handshake, and the application compares them and reports what it finds.

/// The fingerprints of the connected members that announced another one than this node's.
pub(crate) fn other_code(local: &Local, peers: &PeerTable) -> BTreeMap<NodeId, String> {
    let differing = |id: NodeId| {
        let info = peers.info(id).filter(|info| info.connected && info.code != local.config.code)?;
        (!info.code.is_empty()).then(|| (id, info.code.clone()))
    };
    local.cluster.members().iter().filter_map(|member| differing(member.id)).collect()
}
