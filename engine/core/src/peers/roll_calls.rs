//! Roll calls (S21, older copies): the leader records in the log which members are present. The other members
//! use these records to detect a node whose directory was rolled back.
//!
//! ```text
//!  a member starts ──Hello───► leader ──(its log names another start)──► call appended ──(durable)──► the member is let in
//!
//!  a directory was restored ──Hello───► any node whose log names a later start of it ──► the directory is marked, the node stops
//!                                  └──► no such node: the others elect a leader without entries that the lost directory had acknowledged
//!                                          └──► a member that has those entries comes back: two histories, which reject each other;
//!                                               a node that is left without a majority reports that history was lost, and stops
//! ```
//!
//! The records and their comparisons are in `crate::types::roll_call`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use prost::Message as _;

use super::handshake::{Finding, REJOIN};
use super::table::PeerTable;
use crate::actions::Actions;
use crate::clock::{Micros, micros};
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::own_entries::OwnEntries;
use crate::types::cluster::{NodeId, Uid};
use crate::types::entry::Entry;
use crate::types::entry_context::Context;
use crate::types::entry_kind::EntryKind;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::roll_call::{History, Present, RollCall, TermStart};
use crate::types::wire::{Hello, Verdict};

/// The maximum number of terms that a history lists.
const MAX_TERMS: usize = 64;

#[derive(Default)]
pub(crate) struct RollCalls {
    /// The calls in the log that are not applied yet, in log order.
    ahead: VecDeque<Present>,
    /// For each other member, the newest call in the handshakes of admitted members. A log that is behind lacks it.
    heard: BTreeMap<NodeId, Present>,
    /// The commit index at startup. The stored membership may be older, since it dates from its last change.
    began_with: u64,
    /// Whether the leader has to check if a call is due.
    due: bool,
    /// The last term in which this node has checked that as its leader.
    checked_term: u64,
    called_at: Micros,
}

/// The members listed in this roll call, each with the entry's term and index. Empty if the entry is not a
/// roll call.
fn calls_of(entry: &Entry) -> Vec<Present> {
    if Context::of(entry).is_none_or(|context| context.kind != EntryKind::RollCall) {
        return Vec::new();
    }
    let roll = RollCall::decode(entry.data.as_ref()).unwrap_or_default();
    roll.present.iter().map(|present| Present { term: entry.term, index: entry.index, ..*present }).collect()
}

/// Returns the newest terms up to a committed entry.
fn terms_up_to(consensus: &Consensus, term: u64, index: u64) -> Vec<TermStart> {
    let store = consensus.log();
    if store.known_term(index) != Some(term) {
        // A received snapshot is about to replace the stored entries, which may never have been committed.
        return Vec::new();
    }
    let committed = store.terms().iter().rev().filter(|(start, _)| *start <= index).take(MAX_TERMS);
    let mut terms: Vec<TermStart> = committed.map(|&(index, term)| TermStart { term, index }).collect();
    terms.reverse();
    terms
}

/// Whether this node makes roll calls: it leads other members, which will store them.
fn calls_rolls(local: &Local, consensus: &Consensus) -> bool {
    let founded = !local.cluster.incarnation.is_empty() && !local.identity.past.starts.is_empty();
    consensus.is_leader() && founded && local.cluster.members().len() > 1
}

/// The members that are present now, each with the index up to which it is known to have the
/// committed log on its disk.
fn present(local: &Local, consensus: &Consensus, peers: &PeerTable) -> Vec<Present> {
    let present = |id: NodeId| {
        if id == local.id {
            let acknowledged = consensus.commit_index().min(consensus.persisted_index());
            let accepted = local.config.accept_older_copy;
            return Some(Present { id, start: local.start, acknowledged, accepted, ..Present::default() });
        }
        let info = peers.info(id).filter(|info| !info.is_suspect && local.is_recent(info.at))?;
        let matched = consensus.match_index(id);
        let past = info.past.as_ref()?;
        let (start, accepted) = (*past.starts.last()?, past.accepted);
        Some(Present { id, start, acknowledged: consensus.commit_index().min(matched), accepted, ..Present::default() })
    };
    local.cluster.members().iter().filter_map(|member| present(member.id)).collect()
}

impl RollCalls {
    /// Starts with the roll calls in these unapplied entries, and with the commit index.
    pub fn new(entries: &[Entry], committed: u64, now: Micros) -> Self {
        let mut calls = RollCalls { began_with: committed, called_at: now, ..RollCalls::default() };
        for entry in entries {
            calls.appended(entry);
        }
        calls
    }

    /// Notes the calls in this entry. Returns whether there are any.
    pub fn appended(&mut self, entry: &Entry) -> bool {
        let before = self.ahead.len();
        self.ahead.extend(calls_of(entry));
        before < self.ahead.len()
    }

    /// Returns the calls in this entry, which the core now applies.
    pub fn applied(&mut self, entry: &Entry) -> Vec<Present> {
        self.ahead.retain(|present| present.index > entry.index);
        calls_of(entry)
    }

    /// Forgets the roll calls at or after this index, because their entries were removed from the log.
    pub fn overwritten_from(&mut self, index: u64) {
        self.ahead.retain(|present| present.index < index);
    }

    /// For each member, the newest call that is not applied, and the newest one with which it was
    /// accepted as an older copy.
    fn newest(&self) -> Vec<Present> {
        let mut known = BTreeSet::new();
        let mut newest: Vec<Present> =
            self.ahead.iter().rev().filter(|call| known.insert((call.id, call.accepted))).copied().collect();
        newest.reverse();
        newest
    }

    /// Notes the calls in an admitted member's history. Returns whether any of them is newer than this node knew.
    ///
    /// A node that runs with `accept_older_copy` notes none, because the cluster may abandon the logs that have them.
    pub(crate) fn hear(&mut self, local: &Local, history: &History) -> bool {
        if local.config.accept_older_copy {
            return false;
        }
        let mut is_news = false;
        for id in local.cluster.member_ids().filter(|id| *id != local.id) {
            let Some(call) = history.newest_call(id) else { continue };
            if self.newest_known_call(local, id).is_none_or(|known| known.position() < call.position()) {
                self.heard.insert(id, *call);
                is_news = true;
            }
        }
        is_news
    }

    /// The call of this member that this node has only heard of, unless its log has one that is at least as new.
    fn heard_call(&self, local: &Local, id: NodeId) -> Option<&Present> {
        let logged = self.newest_call(local, id);
        self.heard.get(&id).filter(|heard| logged.is_none_or(|logged| logged.position() < heard.position()))
    }

    fn newest_known_call<'a>(&'a self, local: &'a Local, id: NodeId) -> Option<&'a Present> {
        self.heard_call(local, id).or_else(|| self.newest_call(local, id))
    }

    pub fn commit_index_at_start(&self) -> u64 {
        self.began_with
    }

    pub fn schedule_check(&mut self) {
        self.due = true;
    }

    /// This node's history, for its `Hello` to `peer`; `None` if its directory keeps none. A call that this node has
    /// only heard of is passed on to no member but the one that it records.
    pub(crate) fn history(&self, local: &Local, consensus: &Consensus, peer: NodeId) -> Option<History> {
        let starts = local.identity.past.starts.clone();
        // Raft may know of a higher commit index, but the calls up to there have not been read yet.
        let committed = local.core_applied.max(self.began_with);
        let mut cluster = Cow::Borrowed(&*local.cluster);
        for call in self.ahead.iter().filter(|call| call.index <= committed) {
            cluster.to_mut().call(&[*call]);
        }
        let term = consensus.term_at(committed).unwrap_or(0);
        let mut ahead = self.newest();
        ahead.extend(self.heard_call(local, peer));
        (!starts.is_empty()).then(|| History {
            starts,
            term,
            terms: terms_up_to(consensus, term, committed),
            index: committed,
            last_term: consensus.last_term(),
            last: consensus.last_index(),
            aged: false,
            called: cluster.called().to_vec(),
            ahead,
            accepted: local.config.accept_older_copy,
        })
    }

    /// Checks whether the history of a peer that is otherwise accepted agrees with ours.
    pub(crate) fn check_history(
        &self,
        local: &Local,
        consensus: &Consensus,
        peers: &mut PeerTable,
        hello: &Hello,
    ) -> Finding {
        let peer = hello.node_id;
        let (Some(ours), Some(theirs)) = (self.history(local, consensus, peer), hello.history.as_deref()) else {
            return Finding::Accepted;
        };
        // The peer may have recorded an earlier, wiped directory for this node. Its roll calls then refer to
        // that directory, and the directory check reports the problem.
        let means_us = Uid::from_bytes(&hello.recorded).is_none_or(|recorded| recorded == local.identity.directory);
        if known_bugs::on(Bug::TrustsOldCopies) {
            return Finding::Accepted;
        }
        if ours.has_parted_from(theirs) {
            return Finding::Parted;
        }
        peers.parted.remove(&peer);
        if let Some(call) = theirs.newest_call(local.id).filter(|call| means_us && ours.has_lost(call)) {
            let (id, last) = (local.id, ours.last);
            let lost = if call.acknowledged > last {
                format!(
                    "acknowledged the log up to index {}, according to node {peer}, but its log ends at {last}",
                    call.acknowledged
                )
            } else {
                format!("had a later start, according to node {peer}, but this directory has no record of it")
            };
            return Finding::OlderCopy(format!("node {id} {lost}"));
        }
        // A call of the peer's present start can be newer than its handshake, which other connections may overtake.
        if ours.newest_call(peer).is_some_and(|call| call.start != hello.start && theirs.has_lost(call)) {
            let text = format!(
                "node {peer} restarted with an older copy of its directory, or its disk lost synced data. It \
                 has forgotten votes and acknowledgements, so it can no longer participate; {REJOIN}"
            );
            return Finding::NotAccepted(Verdict::WentBack, text);
        }
        Finding::Accepted
    }

    /// Forces a new handshake with peers that turn out to be older copies, according to roll calls that
    /// arrived after their last handshake.
    pub(crate) fn disconnect_older_copies(&self, local: &Local, peers: &mut PeerTable, out: &mut Actions) {
        for (id, info) in &mut peers.infos {
            let call = self.newest_known_call(local, *id);
            if info.past.as_ref().zip(call).is_some_and(|(past, call)| past.has_lost(call)) {
                info.is_suspect = true;
                out.disconnect.push(*id);
            }
        }
    }

    pub(crate) fn is_to_be_called(&self, local: &Local, consensus: &Consensus, hello: &Hello) -> bool {
        let called = |call: &Present| call.start == hello.start && call.index <= consensus.persisted_index();
        calls_rolls(local, consensus)
            && hello.history.is_some()
            && local.cluster.member(hello.node_id).is_some()
            && !self.newest_call(local, hello.node_id).is_some_and(called)
    }

    fn newest_call<'a>(&'a self, local: &'a Local, id: NodeId) -> Option<&'a Present> {
        self.ahead.iter().rev().chain(local.cluster.called()).find(|present| present.id == id)
    }

    /// Appends a roll call if one is due: when a member is present whose start is not in the log, and
    /// periodically while there are new entries to acknowledge.
    pub(crate) fn append_if_due(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        entries: &mut OwnEntries,
    ) {
        let term = consensus.term();
        if !calls_rolls(local, consensus) || (!self.due && self.checked_term == term) {
            return;
        }
        (self.due, self.checked_term) = (false, term);
        let present = present(local, consensus, peers);
        let unknown = |here: &Present| self.newest_call(local, here.id).is_none_or(|call| call.start != here.start);
        let interval = micros(local.config.roll_call_interval);
        let waited = local.now.saturating_sub(self.called_at) >= interval;
        let grown = || self.newest_call(local, local.id).is_none_or(|call| call.index < consensus.commit_index());
        if !(present.iter().any(unknown) || (waited && grown())) {
            return;
        }
        if entries.push(EntryKind::RollCall, RollCall { present }.encode_to_vec()) {
            self.called_at = local.now;
        }
    }
}

impl PeerTable {
    /// Ignores this member from now on. Fails if that leaves this node without a majority, or if the member `leads`.
    pub(crate) fn part_from(&mut self, local: &Local, consensus: &Consensus, peer: NodeId, leads: bool) -> Result<()> {
        self.parted.insert(peer);
        let halves = [&local.cluster.voters, &local.cluster.voters_outgoing];
        let left = |half: &&Vec<NodeId>| half.iter().filter(|id| !self.parted.contains(id)).count();
        if leads || halves.iter().any(|half| !half.is_empty() && left(half) <= half.len() / 2) {
            let (id, last) = (local.id, consensus.commit_index());
            let others: Vec<String> = self.parted.iter().map(NodeId::to_string).collect();
            let text = format!(
                "history was lost: node {id} holds committed entries up to index {last}, but a majority (node \
                 {}) continued without some of them, because members restarted with older copies of their \
                 directories. Nothing was changed on this node. Keep a copy of this directory, which you can \
                 inspect with raftify_cli debug persisted. Then, to continue with the majority's data, \
                 {REJOIN}",
                others.join(", node ")
            );
            return Err(Error::unknown(ErrorCode::HistoryLost, text).with_index(last));
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "roll_calls_tests.rs"]
mod tests;
