//! Roll calls: the log's record of each member's latest start. They reveal when a node's directory was rolled
//! back (S21, older copies).
//!
//! ```text
//!  a directory:   starts  [..., 7c1f, 03aa, 9e42]       each durable before the node sends any Hello
//!  the log:       ── entries ── call: node 1 is start 9e42, and has all up to 4810 ── entries ──►
//!
//!  an older copy: starts  [..., 7c1f, b7d0]             its log ends before that call, and 9e42 is not its own
//! ```
//!
//! This module defines the records, and the two comparisons of the histories that nodes exchange in
//! handshakes. `crate::peers::roll_calls` decides when to make a roll call, and acts on the comparisons.

use std::collections::BTreeMap;

use crate::types::ids::NodeId;

/// The maximum number of starts that a directory remembers. A crash loop adds one per restart, and may run
/// for days before the node reaches a leader. A directory with a full list may have dropped the start that a
/// roll call refers to, so it is not treated as an older copy until a roll call records its latest start.
const MAX_STARTS: usize = 4096;

/// The position of an entry: (term, index). Positions increase within one history.
pub type Position = (u64, u64);

/// A directory's record of its own past.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Past {
    /// The latest start numbers, oldest first. Empty in a directory from a release that kept none.
    pub starts: Vec<u64>,
    /// Why this directory is known to have been rolled back, or to be a copy of a running one; empty if it is not.
    pub went_back: String,
    /// The members' addresses from before they moved together, including this node's own (S50, running copies).
    pub left_behind: BTreeMap<NodeId, String>,
    /// The `peers` of the latest start that had any, and this node's latest address. They tell stale addresses from new ones (S50, running copies).
    pub peers: BTreeMap<NodeId, String>,
}

impl Past {
    /// Records a start. A rolled-back directory only starts if the operator has accepted it, so the mark is
    /// cleared.
    pub fn begin(&mut self, start: u64) {
        self.went_back.clear();
        self.starts.push(start);
        let surplus = self.starts.len().saturating_sub(MAX_STARTS);
        self.starts.drain(..surplus);
    }

    /// Drops the older half of a full list, and returns whether it was full. Called when a committed roll
    /// call records the latest start, after which no roll call can refer to a much older one. The list then
    /// covers every start that may still appear, so rollback detection works again.
    pub fn forget_oldest(&mut self) -> bool {
        let full = self.starts.len() >= MAX_STARTS;
        if full {
            self.starts.drain(..MAX_STARTS / 2);
        }
        full
    }
}

/// A member in a roll call.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Present {
    #[prost(uint64, tag = "1")]
    pub id: NodeId,
    /// The random number of the member's start.
    #[prost(fixed64, tag = "2")]
    pub start: u64,
    /// The member has all entries up to this index on disk, and they are committed. If its log later ends
    /// before this index, it has lost entries.
    #[prost(uint64, tag = "3")]
    pub acknowledged: u64,
    /// The position of the roll call in the log; 0 within the entry itself.
    #[prost(uint64, tag = "4")]
    pub term: u64,
    #[prost(uint64, tag = "5")]
    pub index: u64,
    /// Whether the operator allowed the member to run from an older copy. If so, earlier roll calls no longer
    /// count against it.
    #[prost(bool, tag = "6")]
    pub accepted: bool,
}

impl Present {
    pub fn position(&self) -> Position {
        (self.term, self.index)
    }
}

/// The data of an entry in which a leader records which members are present.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RollCall {
    #[prost(message, repeated, tag = "1")]
    pub present: Vec<Present>,
}

/// The first entry of a term.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct TermStart {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

/// A node's history, as sent in its `Hello`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct History {
    /// The random numbers of the directory's newest starts, including the present one.
    #[prost(fixed64, repeated, tag = "1")]
    pub starts: Vec<u64>,
    /// The term and index of the last entry that the node knows to be committed.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// The term and index of the last entry of its log.
    #[prost(uint64, tag = "4")]
    pub last_term: u64,
    #[prost(uint64, tag = "5")]
    pub last: u64,
    /// Whether this history was stored for some time: the node's log may have grown since.
    #[prost(bool, tag = "6")]
    pub aged: bool,
    /// For each member, its newest roll call record up to `index`.
    #[prost(message, repeated, tag = "7")]
    pub called: Vec<Present>,
    /// The roll calls that the node does not know to be committed. They are in its log after `index`. One that
    /// records the receiver may instead be in another member's log.
    #[prost(message, repeated, tag = "8")]
    pub ahead: Vec<Present>,
    /// Whether the operator allows the node to participate even if its directory is an older copy
    /// (`accept_older_copy`).
    #[prost(bool, tag = "9")]
    pub accepted: bool,
    /// The newest terms up to `index`, oldest first.
    #[prost(message, repeated, tag = "10")]
    pub terms: Vec<TermStart>,
}

impl History {
    /// The part of a peer's history that this node stores, truncated to the most that a correct node sends.
    pub fn without_calls(&self) -> History {
        let surplus = self.starts.len().saturating_sub(MAX_STARTS);
        let starts = self.starts.iter().skip(surplus).copied().collect();
        History { starts, aged: true, called: Vec::new(), ahead: Vec::new(), terms: Vec::new(), ..*self }
    }

    fn committed(&self) -> Position {
        (self.term, self.index)
    }

    /// The place of the last entry of the log.
    pub fn end(&self) -> Position {
        (self.last_term, self.last)
    }

    /// Returns this member's newest roll call record, committed or not: the start that it records happened
    /// either way.
    pub fn newest_call(&self, id: NodeId) -> Option<&Present> {
        self.ahead.iter().rev().chain(&self.called).find(|present| present.id == id)
    }

    /// Whether the directory has certainly never had this start.
    pub fn lacks_start(&self, start: u64) -> bool {
        self.starts.len() < MAX_STARTS && !self.starts.contains(&start)
    }

    /// Whether the node has lost what this roll call records about it: the start, or acknowledged entries. An
    /// unknown start counts only if the roll call is after the node's known commit position. An earlier roll
    /// call is either in its history, or was never committed.
    pub fn has_lost(&self, call: &Present) -> bool {
        // If a release that keeps no starts ran in between, the node's log may still record the earlier ones.
        let named = |own: &Present| (own.id, own.start) == (call.id, call.start);
        let is_unknown = self.lacks_start(call.start) && !self.ahead.iter().any(named);
        let forgotten = is_unknown && call.position() > self.committed();
        // The node was accepted in an earlier start, and its log has the call that says so.
        let settled = |own: &Present| own.accepted && own.id == call.id && own.position() > call.position();
        let accepted = self.accepted || self.ahead.iter().any(settled);
        !accepted && (forgotten || (call.acknowledged > self.last && !self.aged))
    }

    /// Whether this history of node `id` has lost what another node's newest roll call records about it.
    pub fn is_older_than_known_to(&self, id: NodeId, other: &History) -> bool {
        other.newest_call(id).is_some_and(|call| self.has_lost(call))
    }

    /// Whether the two nodes' committed entries conflict. Both nodes reach the same verdict.
    pub fn has_parted_from(&self, other: &History) -> bool {
        self.contradicts_commit_of(other) || other.contradicts_commit_of(self) || self.has_other_calls_than(other)
    }

    /// Whether this node has committed an entry of another term at the other node's commit index.
    fn contradicts_commit_of(&self, other: &History) -> bool {
        let start = self.terms.iter().rev().find(|start| start.index <= other.index);
        let differs = start.map_or(other.term > self.term, |start| start.term != other.term);
        self.term != 0 && other.term != 0 && other.index <= self.index && differs
    }

    /// Whether one node is past a roll call that the other has but lacks it, or they have different roll calls
    /// at the same position. Unlike terms, this also works if both sides have elected a leader in the same term,
    /// or have compacted their logs.
    fn has_other_calls_than(&self, other: &History) -> bool {
        let passed = |past: &History, here: &Present, there: &Present| {
            past.committed() >= there.position() && here.position() < there.position()
        };
        self.called.iter().any(|ours| {
            let theirs = other.called.iter().find(|theirs| theirs.id == ours.id);
            theirs.is_some_and(|theirs| {
                let differ = ours.position() == theirs.position() && ours.start != theirs.start;
                differ || passed(self, ours, theirs) || passed(other, theirs, ours)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(id: NodeId, start: u64, acknowledged: u64, (term, index): Position) -> Present {
        Present { id, start, acknowledged, term, index, accepted: false }
    }

    fn history(starts: &[u64], (term, index): Position, last: u64, called: &[Present]) -> History {
        History {
            starts: starts.into(),
            term,
            index,
            last_term: term,
            last,
            called: called.into(),
            ..History::default()
        }
    }

    #[test]
    fn a_directory_remembers_its_newest_starts() {
        let mut past = Past::default();
        (0..5000).for_each(|start| past.begin(start));
        assert_eq!(past.starts, (904..5000).collect::<Vec<_>>());
        // A call may name a start that the directory has forgotten.
        let full = history(&past.starts, (4, 19), 19, &[]);
        assert!(!full.has_lost(&call(1, 900, 10, (4, 20))));
    }

    #[test]
    fn s21_an_older_copy_lacks_the_start_or_the_entries_that_a_later_call_names() {
        for (story, starts, committed, last, lost) in [
            ("it goes on", &[1, 2, 3][..], (4, 30), 30, false),
            ("it ended before it heard of the call", &[1, 2, 3], (4, 19), 19, false),
            ("a copy of before that start", &[1, 5], (4, 19), 19, true),
            ("started again and again", &[1, 5, 6, 7, 8], (4, 19), 19, true),
            ("one of an earlier term, with a longer log", &[1, 5], (3, 90), 90, true),
            ("a copy of while it ran", &[1, 2, 3], (4, 8), 9, true),
            ("the start is too long ago to be remembered, and the call is in its log", &[8, 9], (4, 20), 20, false),
        ] {
            let call = call(1, 2, 10, (4, 20));
            let history = history(starts, committed, last, &[]);
            assert_eq!(history.has_lost(&call), lost, "{story}");
            assert!(!History { accepted: true, ..history }.has_lost(&call), "{story}, and accepted");
        }
    }

    /// The later start does not set `accept_older_copy`, and the node that connects to it has not heard
    /// yet that it was accepted.
    #[test]
    fn s21_what_was_accepted_once_is_not_held_against_later_starts() {
        let older = call(1, 2, 10, (4, 20));
        for (at, accepted, lost) in [((5, 22), true, false), ((5, 22), false, true), ((4, 18), true, true)] {
            let own = Present { accepted, ..call(1, 5, 0, at) };
            let history = History { ahead: vec![own], ..history(&[1, 5, 6], (4, 9), 30, &[]) };
            assert_eq!(history.has_lost(&older), lost, "{at:?} {accepted}");
        }
    }

    /// In these calls, node 1 began as start 10 and came back as an older copy, start 11. Nodes 2
    /// and 3 are the starts 20 and 30.
    #[test]
    fn s21_members_part_whose_committed_entries_no_single_log_can_hold() {
        let first = [call(1, 10, 0, (2, 5)), call(2, 20, 0, (2, 5)), call(3, 30, 0, (2, 5))];
        // Node 3 was unavailable when node 1 restarted, and writes went to nodes 1 and 2.
        let second = [call(1, 12, 0, (3, 9)), call(2, 20, 0, (3, 9)), first[2]];
        let kept = history(&[20], (3, 15), 15, &second);
        for (story, committed, called, parted) in [
            ("it lags, and knows nothing of it", (2, 8), first, false),
            ("it was told since", (3, 15), second, false),
            ("it is ahead, and nobody was called since", (4, 40), second, false),
            ("it is ahead, and heard of others since", (4, 40), [call(1, 13, 0, (4, 20)), second[1], first[2]], false),
            // Nodes 1 and 3 have elected: in a later term, in the same one, and in an earlier one.
            ("a later term", (4, 12), [call(1, 11, 0, (4, 10)), first[1], call(3, 31, 0, (4, 10))], true),
            ("a later term, long ago", (9, 900), [call(1, 14, 0, (9, 800)), first[1], call(3, 35, 0, (9, 800))], true),
            ("the same term and place", (3, 12), [call(1, 11, 0, (3, 9)), first[1], call(3, 31, 0, (3, 9))], true),
            ("the same term, earlier", (3, 8), [call(1, 11, 0, (3, 7)), first[1], call(3, 31, 0, (3, 7))], true),
            ("the same term, later", (3, 40), [call(1, 11, 0, (3, 20)), first[1], call(3, 31, 0, (3, 20))], true),
        ] {
            let other = history(&[31], committed, committed.1, &called);
            assert_eq!(kept.has_parted_from(&other), parted, "{story}");
            assert_eq!(other.has_parted_from(&kept), parted, "{story}, asked by the other one");
        }
        // A node on the previous release applied its roll calls, or sent them in a snapshot, without storing
        // them, so it lists no member.
        assert!(!kept.has_parted_from(&history(&[31], (4, 40), 40, &[])));
    }

    /// The last roll call lists every member and has the highest term, so the other side's calls look like earlier
    /// ones of the same log.
    #[test]
    fn s21_members_part_if_their_committed_terms_conflict() {
        let calls = |position| [1, 2, 3].map(|id| call(id, 10 * id, 0, position));
        let terms = [(2, 4), (5, 9)].map(|(term, index)| TermStart { term, index }).to_vec();
        let kept = History { terms, ..history(&[20], (5, 15), 15, &calls((5, 10))) };
        for (story, committed, parted) in [
            ("it lags", (2, 8), false),
            ("it lags by more than the listed terms", (1, 3), false),
            ("its term at that index is unknown", (0, 12), false),
            ("a term that the other log lacks", (3, 8), true),
            ("an earlier term, with fewer entries", (3, 12), true),
            ("an earlier term, with as many entries", (3, 15), true),
            ("an earlier term, with more entries", (3, 40), true),
        ] {
            let other = history(&[31], committed, committed.1, &calls((1, 2)));
            assert_eq!(kept.has_parted_from(&other), parted, "{story}");
            assert_eq!(other.has_parted_from(&kept), parted, "{story}, asked by the other one");
        }
    }
}
