//! Decides which of two processes of one directory is the original (S50, running copies).
//!
//! One of them, the *incumbent*, has answered a probe at the member's recorded address. That address proves little,
//! because the log that records it may be behind: the member may have moved, and its old machine may have restarted.
//! So the roll calls decide first, and the address only if they do not.

use crate::types::cluster::NodeId;
use crate::types::roll_call::History;

/// The histories of two processes that run the directory of one member.
pub(crate) struct Contest<'a> {
    pub member: NodeId,
    pub incumbent: &'a History,
    pub newcomer: &'a History,
}

impl Contest<'_> {
    /// Whether the newcomer is the original, for another member with the history `judge`. `trusts_newcomer` is false if
    /// the newcomer's own log may be that of a copied cluster.
    pub fn is_won_by_newcomer(&self, judge: &History, trusts_newcomer: bool) -> bool {
        if let Some(call) = judge.newest_call(self.member) {
            if self.newcomer.lacks_start(call.start) {
                return false;
            }
            if self.incumbent.lacks_start(call.start) {
                return true;
            }
        }
        trusts_newcomer && !judge.has_parted_from(self.newcomer) && self.has_newcomer_continued_alone()
    }

    /// Whether the incumbent was stopped and copied, and only the newcomer has been in a roll call since.
    pub fn has_newcomer_continued_alone(&self) -> bool {
        let was_copied_while_running = self.incumbent.starts.last().is_some_and(|s| self.newcomer.starts.contains(s));
        !was_copied_while_running
            && self.has_continued(self.newcomer, self.incumbent)
            && !self.has_continued(self.incumbent, self.newcomer)
            && !self.newcomer.has_parted_from(self.incumbent)
    }

    /// Whether the log of `one` records a start of its own that `other` lacks.
    fn has_continued(&self, one: &History, other: &History) -> bool {
        one.newest_call(self.member).is_some_and(|call| !one.lacks_start(call.start) && other.lacks_start(call.start))
    }
}

/// What a node knows when a peer refuses it, because another process runs its directory.
///
/// The peer's log may be behind, or the peer may belong to a copied cluster, to which the original looks like the copy.
/// So the node checks the verdict.
pub(crate) struct ReceivedRefusal<'a> {
    pub member: NodeId,
    /// This node's history and the peer's, if both keep one.
    pub histories: Option<(&'a History, &'a History)>,
    /// Whether the other process answers at the address that this node announces, and that its log records.
    pub is_own_addr: bool,
    /// Whether this node has just started at a new address, or has left the other process's address behind.
    pub may_come_from_there: bool,
    /// Whether the peer has left its own address or this node's behind.
    pub has_peer_departed: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// This directory is a copy of the other one.
    Copy,
    /// The member has continued in the other directory.
    OldDirectory,
    /// Each process has completed a majority, so the cluster has split.
    Split,
    /// The peer may be wrong.
    Unproven,
}

impl ReceivedRefusal<'_> {
    pub fn check(&self) -> Standing {
        if self.is_own_addr || (self.may_come_from_there && !self.is_peer_behind()) {
            return Standing::Copy;
        }
        match self.histories {
            _ if self.has_peer_departed => Standing::Unproven,
            Some((ours, theirs)) if ours.has_parted_from(theirs) => Standing::Split,
            Some((ours, theirs)) if ours.is_older_than_known_to(self.member, theirs) => Standing::OldDirectory,
            _ => Standing::Unproven,
        }
    }

    /// Whether this node's log continues the peer's, and records a later start of this directory.
    fn is_peer_behind(&self) -> bool {
        let Some((ours, theirs)) = self.histories else { return false };
        let Some((own, known)) = ours.newest_call(self.member).zip(theirs.newest_call(self.member)) else {
            return false;
        };
        let is_later_start = own.start != known.start && own.position() > known.position();
        is_later_start && !ours.lacks_start(known.start) && !ours.has_parted_from(theirs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::roll_call::Present;

    /// The history of a process with these starts. Its log ends with a committed roll call of this start of node 3.
    fn history(starts: &[u64], (start, term, index): (u64, u64, u64)) -> History {
        let called = vec![Present { id: 3, start, term, index, ..Present::default() }];
        History { starts: starts.into(), term, index, last_term: term, last: index, called, ..History::default() }
    }

    /// The directory was copied during or after start 1. Starts 2 and 3 are the copy's, and 7 is at the old address.
    #[test]
    fn s50_roll_calls_decide_before_the_address() {
        let (first, of_copy, at_old_address) = ((1, 2, 5), (2, 3, 9), (7, 4, 9));
        let restarted = || history(&[1, 7], first);
        let moved = || history(&[1, 2], of_copy);
        for (story, judge, incumbent, newcomer, trusted, wins) in [
            ("the judge knows of the move", of_copy, restarted(), history(&[1, 2], first), false, true),
            ("it knows, and the old process never stopped", of_copy, history(&[1], first), moved(), false, true),
            ("only the newcomer knows", first, restarted(), moved(), true, true),
            ("it has restarted since", first, restarted(), history(&[1, 2, 3], of_copy), true, true),
            ("its log may be a copied cluster's", first, restarted(), moved(), false, false),
            ("neither has been in a roll call", first, restarted(), history(&[1, 2], first), true, false),
            ("a copy of a running node", first, history(&[1], first), moved(), true, false),
            ("the same, unknown to the judge", first, restarted(), history(&[1, 7, 2], of_copy), true, false),
            ("the judge knows of the restart", at_old_address, restarted(), moved(), true, false),
            ("only the incumbent knows of it", first, history(&[1, 7], at_old_address), moved(), true, false),
            ("the judge has other entries", (1, 4, 9), restarted(), moved(), true, false),
            ("the incumbent has other entries", first, history(&[1, 7], (1, 4, 9)), moved(), true, false),
            ("both are old", (9, 5, 20), restarted(), moved(), true, false),
        ] {
            let contest = Contest { member: 3, incumbent: &incumbent, newcomer: &newcomer };
            assert_eq!(contest.is_won_by_newcomer(&history(&[10], judge), trusted), wins, "{story}");
        }
    }

    #[test]
    fn s50_a_refused_node_stops_only_if_it_can_confirm_the_verdict() {
        let (first, of_copy, at_old_address) = ((1, 2, 5), (2, 3, 9), (7, 4, 9));
        // Columns: story; its starts and log; the peer's log; whether it may come from there; the peer has departed.
        for (story, starts, own, peer, may_come_from_there, has_peer_departed, standing) in [
            ("a new copy", [1, 2], first, first, true, false, Standing::Copy),
            ("a copy whose original has restarted", [1, 2], first, at_old_address, true, false, Standing::Copy),
            ("a node of a copied cluster", [1, 2], of_copy, at_old_address, true, false, Standing::Copy),
            ("a moved node, for a peer that is behind", [1, 2], of_copy, first, true, false, Standing::Unproven),
            ("the same, once its address is recorded", [1, 2], of_copy, first, false, false, Standing::Unproven),
            ("an old machine", [1, 7], first, of_copy, false, false, Standing::OldDirectory),
            ("an original, for a copied cluster", [1, 7], first, of_copy, false, true, Standing::Unproven),
            ("an old machine that has led", [1, 7], at_old_address, of_copy, false, false, Standing::Split),
            ("an original that has led", [1, 7], at_old_address, of_copy, false, true, Standing::Unproven),
        ] {
            let (ours, theirs) = (history(&starts, own), history(&[10], peer));
            let histories = Some((&ours, &theirs));
            let refusal =
                ReceivedRefusal { member: 3, histories, is_own_addr: false, may_come_from_there, has_peer_departed };
            assert_eq!(refusal.check(), standing, "{story}");
            assert_eq!(ReceivedRefusal { is_own_addr: true, ..refusal }.check(), Standing::Copy, "{story}");
        }
    }
}
