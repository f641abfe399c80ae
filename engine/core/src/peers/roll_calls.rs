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
use std::collections::{BTreeSet, VecDeque};

use prost::Message as _;

use crate::clock::Micros;
use crate::known_bugs::{self, Bug};
use crate::log_cache::entry_context::{Context, EntryKind};
use crate::types::cluster::{NodeId, Uid};
use crate::types::entry::Entry;
use crate::types::error::{Error, ErrorCode};
use crate::types::roll_call::{History, Present, RollCall, TermStart};
use crate::types::wire::{Hello, Verdict};
use crate::Core;

/// Advice for the operator of a directory that is an older copy.
const REJOIN: &str =
    "empty the directory and join again, either with a ticket that was requested without an address (which \
     replaces the member), or after you remove the member. Both need a leader: if a majority has lost its \
     data, keep the directory and see raftify_cli recover --help";

/// The maximum number of terms that a history lists.
const MAX_TERMS: usize = 64;

#[derive(Default)]
pub(crate) struct RollCalls {
    /// The calls in the log that are not applied yet, in log order.
    ahead: VecDeque<Present>,
    /// The commit index at startup. The stored membership may be older, since it dates from its last change.
    began_with: u64,
    /// Whether the leader has to check if a call is due.
    due: bool,
    /// The last term in which this node has checked that as its leader.
    looked_in: u64,
    called_at: Micros,
    /// The members whose committed entries conflict with ours.
    parted: BTreeSet<NodeId>,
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

    pub fn look(&mut self) {
        self.due = true;
    }

    pub fn has_parted(&self, peer: NodeId) -> bool {
        self.parted.contains(&peer)
    }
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

impl Core {
    /// This node's history, for its `Hello`; `None` if its directory keeps none.
    pub(crate) fn history(&self) -> Option<History> {
        let starts = self.identity.past.starts.clone();
        let log = &self.raw.raft.raft_log;
        // Raft may know of a higher commit index, but the calls up to there have not been read yet.
        let committed = self.core_applied.max(self.roll_calls.began_with);
        let mut cluster = Cow::Borrowed(&*self.cluster);
        for call in self.roll_calls.ahead.iter().filter(|call| call.index <= committed) {
            cluster.to_mut().call(&[*call]);
        }
        let term = log.term(committed).unwrap_or(0);
        (!starts.is_empty()).then(|| History {
            starts,
            term,
            terms: self.terms_up_to(term, committed),
            index: committed,
            last_term: log.last_term(),
            last: log.last_index(),
            aged: false,
            called: cluster.called().to_vec(),
            ahead: self.roll_calls.newest(),
            accepted: self.config.accept_older_copy,
        })
    }

    /// Returns the newest terms up to a committed entry.
    fn terms_up_to(&self, term: u64, index: u64) -> Vec<TermStart> {
        let store = self.raw.store();
        if store.known_term(index) != Some(term) {
            // A received snapshot is about to replace the stored entries, which may never have been committed.
            return Vec::new();
        }
        let committed = store.terms().iter().rev().filter(|(start, _)| *start <= index).take(MAX_TERMS);
        let mut terms: Vec<TermStart> = committed.map(|&(index, term)| TermStart { term, index }).collect();
        terms.reverse();
        terms
    }

    /// Checks whether the history of a peer that is otherwise accepted agrees with ours.
    pub(crate) fn check_history(&mut self, hello: &Hello) -> (Verdict, String) {
        let accepted = (Verdict::Accepted, String::new());
        let (Some(ours), Some(theirs)) = (self.history(), hello.history.as_deref()) else { return accepted };
        let peer = hello.node_id;
        // The peer may have recorded an earlier, wiped directory for this node. Its roll calls then refer to
        // that directory, and the directory check reports the problem.
        let means_us = Uid::from_bytes(&hello.recorded).is_none_or(|recorded| recorded == self.identity.directory);
        if known_bugs::on(Bug::TrustsOldCopies) {
            return accepted;
        }
        if ours.has_parted_from(theirs) {
            return (Verdict::Parted, self.part_from(peer, false));
        }
        self.roll_calls.parted.remove(&peer);
        if let Some(call) = theirs.newest_call(self.id).filter(|call| means_us && ours.has_lost(call)) {
            let (id, last) = (self.id, ours.last);
            let lost = if call.acknowledged > last {
                format!(
                    "acknowledged the log up to index {}, according to node {peer}, but its log ends at {last}",
                    call.acknowledged
                )
            } else {
                format!("had a later start, according to node {peer}, but this directory has no record of it")
            };
            let text = self.stop_as_older_copy(&format!("node {id} {lost}"));
            return (Verdict::Later, text);
        }
        if ours.newest_call(peer).is_some_and(|call| theirs.has_lost(call)) {
            let text = format!(
                "node {peer} restarted with an older copy of its directory, or its disk lost synced data. It \
                 has forgotten votes and acknowledgements, so it can no longer participate; {REJOIN}"
            );
            return (Verdict::WentBack, text);
        }
        accepted
    }

    /// Stops this node permanently, because its directory is an older copy (S21, older copies). There is no
    /// way to know what it has forgotten, such as a vote, so it must never participate again, even after a
    /// restart (S10, stop after a failed write).
    pub(crate) fn stop_as_older_copy(&mut self, lost: &str) -> String {
        let text = format!(
            "{lost}: this is an older copy of its directory, or the disk lost synced data. The node has \
             forgotten votes and acknowledgements, so it can no longer participate: {REJOIN}. (If no majority \
             is possible without such members, start all members once with accept_older_copy, within a minute \
             of each other. Anything missing from the newest of their directories is lost.)"
        );
        if self.failed.is_none() {
            self.identity.past.went_back.clone_from(&text);
            let identity = self.identity.clone();
            self.writes.extra().identity = Some(identity);
            self.write_extra();
        }
        let next = self.raw.raft.raft_log.last_index().saturating_add(1);
        self.fail(Error::unknown(ErrorCode::CorruptData, text.clone()).with_index(next));
        text
    }

    /// Separates this node from a member whose committed entries conflict with ours: each log lacks entries
    /// that the other node knows to be committed. The two ignore each other from now on, and the side with a
    /// majority continues.
    ///
    /// A node that is left without a majority reports what happened and stops, without overwriting anything.
    /// So does a node that hears from a leader of the other side (`leads`).
    pub(crate) fn part_from(&mut self, peer: NodeId, leads: bool) -> String {
        self.roll_calls.parted.insert(peer);
        let parted = &self.roll_calls.parted;
        let halves = [&self.cluster.voters, &self.cluster.voters_outgoing];
        let left = |half: &&Vec<NodeId>| half.iter().filter(|id| !parted.contains(id)).count();
        if leads || halves.iter().any(|half| !half.is_empty() && left(half) <= half.len() / 2) {
            let (id, last) = (self.id, self.raw.raft.raft_log.committed);
            let others: Vec<String> = parted.iter().map(NodeId::to_string).collect();
            let text = format!(
                "history was lost: node {id} holds committed entries up to index {last}, but a majority (node \
                 {}) continued without some of them, because members restarted with older copies of their \
                 directories. Nothing was changed on this node. Keep a copy of this directory, which you can \
                 inspect with raftify_cli debug persisted. Then, to continue with the majority's data, \
                 {REJOIN}",
                others.join(", node ")
            );
            self.fail(Error::unknown(ErrorCode::HistoryLost, text).with_index(last));
        }
        format!(
            "the committed entries of node {peer} and node {} conflict: a member restarted with an older copy \
             of its directory, and history was lost. The two nodes now ignore each other",
            self.id
        )
    }

    /// Forces a new handshake with peers that turn out to be older copies, according to roll calls that
    /// arrived after their last handshake.
    pub(crate) fn look_at_pasts(&mut self) {
        let lost = |past: &History, id: NodeId| self.newest_call(id).is_some_and(|call| past.has_lost(call));
        let older: Vec<NodeId> = self
            .peers
            .infos
            .iter()
            .filter(|(id, info)| info.past.as_ref().is_some_and(|past| lost(past, **id)))
            .map(|(id, _)| *id)
            .collect();
        self.out.disconnect.extend(older);
    }

    /// Whether this node is a leader that must record the peer's start in the log before accepting it. A
    /// start counts once it is durable in the leader's log. As a result, every node that has an entry
    /// committed with that start's help also knows of the start.
    ///
    /// Votes are cast before there is a leader, so a new leader's first roll call accompanies its first
    /// entry.
    pub fn is_to_be_called(&self, hello: &Hello) -> bool {
        let called = |call: &Present| call.start == hello.start && call.index <= self.raw.raft.raft_log.persisted;
        self.calls_rolls()
            && hello.history.is_some()
            && self.cluster.member(hello.node_id).is_some()
            && !self.newest_call(hello.node_id).is_some_and(called)
    }

    fn newest_call(&self, id: NodeId) -> Option<&Present> {
        self.roll_calls.ahead.iter().rev().chain(self.cluster.called()).find(|present| present.id == id)
    }

    /// Whether this node makes roll calls: it leads other members, which will store them.
    fn calls_rolls(&self) -> bool {
        let founded = !self.cluster.incarnation.is_empty() && !self.identity.past.starts.is_empty();
        self.is_leader() && founded && self.cluster.members().len() > 1
    }

    /// The members that are present now, each with the index up to which it is known to have the
    /// committed log on its disk.
    fn present(&self) -> Vec<Present> {
        let log = &self.raw.raft.raft_log;
        let patience = u64::try_from(self.config.election_timeout().as_micros()).unwrap_or(u64::MAX);
        let present = |id: NodeId| {
            if id == self.id {
                let acknowledged = log.committed.min(log.persisted);
                let accepted = self.config.accept_older_copy;
                return Some(Present { id, start: self.start, acknowledged, accepted, ..Present::default() });
            }
            let info = self.peers.info(id).filter(|info| self.now.saturating_sub(info.at) <= patience)?;
            let matched = self.raw.raft.prs().get(id).map_or(0, |progress| progress.matched);
            let past = info.past.as_ref()?;
            let (start, accepted) = (*past.starts.last()?, past.accepted);
            Some(Present { id, start, acknowledged: log.committed.min(matched), accepted, ..Present::default() })
        };
        self.cluster.members().iter().filter_map(|member| present(member.id)).collect()
    }

    /// Appends a roll call if one is due: when a member is present whose start is not in the log, and
    /// periodically while there are new entries to acknowledge.
    pub(crate) fn call_roll(&mut self) {
        let term = self.raw.raft.term;
        if !self.calls_rolls() || (!self.roll_calls.due && self.roll_calls.looked_in == term) {
            return;
        }
        (self.roll_calls.due, self.roll_calls.looked_in) = (false, term);
        let present = self.present();
        let unknown = |here: &Present| self.newest_call(here.id).is_none_or(|call| call.start != here.start);
        let interval = u64::try_from(self.config.roll_call_interval.as_micros()).unwrap_or(u64::MAX);
        let waited = self.now.saturating_sub(self.roll_calls.called_at) >= interval;
        let grown = || self.newest_call(self.id).is_none_or(|call| call.index < self.raw.raft.raft_log.committed);
        if !(present.iter().any(unknown) || (waited && grown())) {
            return;
        }
        if self.append_own_entry(EntryKind::RollCall, RollCall { present }.encode_to_vec()) {
            self.roll_calls.called_at = self.now;
        }
    }

    pub(crate) fn apply_roll_call(&mut self, entry: &Entry) {
        self.roll_calls.ahead.retain(|present| present.index > entry.index);
        let calls = calls_of(entry);
        let mut cluster = (*self.cluster).clone();
        cluster.call(&calls);
        self.set_cluster(entry.index, cluster);
        let names_us = calls.iter().any(|call| (call.id, call.start) == (self.id, self.start));
        if names_us && self.identity.past.forget_oldest() {
            // The same write stores a commit index at or above this entry, as requested by `set_cluster`.
            // Otherwise, earlier roll calls could refer to starts that are dropped here.
            self.writes.extra().identity = Some(self.identity.clone());
        }
        self.out.hello_changed = true;
    }
}

#[cfg(test)]
#[path = "roll_calls_tests.rs"]
mod tests;
