//! Leader election when members are restored from copies made at different times (S21, older copies). The
//! newest copy must win, because it contains everything that the others have.
//!
//! ```text
//!  accept_older_copy ──► grants and requests no votes ──(all voters have sent a Hello, or a minute has passed)──► votes only for a log that no other
//!                        one is ahead of ──(entries of a leader elected since)──► votes normally
//! ```
//!
//! Under plain Raft, two of three members could elect a leader without the third. But entries that exist only
//! in the third's copy were committed, and a majority of the copies does not know that.

use crate::clock::Micros;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::roll_call::Position;

/// How long to wait for a missing member, whose copy may be the newest.
const PATIENCE: Micros = 60_000_000;

#[derive(Default)]
pub(crate) struct OlderCopies {
    /// The time at which elections return to plain Raft rules.
    settled_at: Micros,
}

impl OlderCopies {
    pub fn new(accepts: bool, now: Micros) -> Self {
        OlderCopies { settled_at: if accepts { now.saturating_add(PATIENCE) } else { 0 } }
    }

    /// Returns to plain Raft rules. The log now holds everything that the current leader started its term
    /// with, whether it was elected before or after this node started.
    pub fn settled(&mut self) {
        self.settled_at = 0;
    }

    /// Whether a node whose log ends at `end` may lead, as far as this node knows.
    pub(crate) fn may_lead_copies(&self, local: &Local, peers: &PeerTable, end: Position) -> bool {
        let not_ahead = |id: &u64| {
            *id == local.id
                || peers.info(*id).is_some_and(|seen| seen.past.as_ref().is_none_or(|past| past.end() <= end))
        };
        local.now >= self.settled_at
            || local.cluster.incarnation.is_empty()
            || local.cluster.voters.iter().chain(&local.cluster.voters_outgoing).all(not_ahead)
    }
}
