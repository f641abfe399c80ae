//! Coalesces commit notifications: the empty appends that raft sends to every peer whenever the commit index
//! advances.
//!
//! The next append carries the commit index too, and under load it follows immediately. Briefly delaying the
//! notification therefore saves a message, a response and two wake-ups per peer and round. It is not delayed
//! if a caller on that peer is waiting for the commit. Safety is unaffected, since the network may drop or
//! delay the message anyway.
//!
//! ```text
//!  append without entries ──► sent now       the peer proposed what is committed, or the members change
//!            │
//!            └──► waits ──► dropped          the next append to that peer carries the same index
//!                   ├─────► sent first       anything else goes to that peer (a heartbeat, the answer to its read)
//!                   └─────► sent             PATIENCE has elapsed
//! ```

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};
use raft::ProgressState;

use crate::clock::Micros;
use crate::types::cluster::NodeId;
use crate::Core;

/// How long a commit notification is delayed, in microseconds. This is longer than a client needs between a
/// reply and its next proposal, but too short to notice.
const PATIENCE: Micros = 2000;

#[derive(Default)]
pub(crate) struct CommitCoalescer {
    /// The term that this state belongs to. It is reset in each new term.
    term: u64,
    waiting: BTreeMap<NodeId, (Micros, Message)>,
    /// The newest commit index that each peer was sent.
    told: BTreeMap<NodeId, u64>,
    /// The newest entry that each peer proposed.
    proposed: BTreeMap<NodeId, u64>,
    /// The newest entry that concerns every peer.
    for_all: u64,
}

impl CommitCoalescer {
    pub fn next_due(&self) -> Option<Micros> {
        self.waiting.values().map(|(due, _)| *due).min()
    }

    /// Whether this peer must be notified of a commit without delay.
    fn is_urgent(&self, peer: NodeId) -> bool {
        let told = self.told.get(&peer).copied().unwrap_or(0);
        self.for_all > told || self.proposed.get(&peer).is_some_and(|index| *index > told)
    }
}

/// Whether the later append makes the earlier one, which has no entries, superfluous.
fn carries(later: &Message, earlier: &Message) -> bool {
    later.msg_type == MessageType::MsgAppend as i32
        && later.term == earlier.term
        && later.index >= earlier.index
        && later.commit >= earlier.commit
}

impl Core {
    fn coalescer_of_this_term(&mut self) -> &mut CommitCoalescer {
        let term = self.raw.raft.term;
        if self.commit_coalescer.term != term {
            self.commit_coalescer = CommitCoalescer { term, ..CommitCoalescer::default() };
        }
        &mut self.commit_coalescer
    }

    /// Notes that this peer proposed the entry at `index`.
    pub(crate) fn note_proposer(&mut self, peer: NodeId, index: u64) {
        self.coalescer_of_this_term().proposed.insert(peer, index);
    }

    /// Records that the entry at `index` concerns every peer: it changes the membership or the members'
    /// metadata.
    pub(crate) fn note_entry_for_all(&mut self, index: u64) {
        self.coalescer_of_this_term().for_all = index;
    }

    /// Sends a leader's message to a peer, unless it is a commit notification that can be delayed.
    pub(crate) fn send_as_leader(&mut self, message: Message) {
        let to = message.to;
        let append = message.msg_type == MessageType::MsgAppend as i32;
        // In the other states, raft waits for the response to an append before it continues.
        let streams = self.raw.raft.prs().get(to).is_some_and(|progress| progress.state == ProgressState::Replicate);
        let due = self.now.saturating_add(PATIENCE);
        let coalescer = self.coalescer_of_this_term();
        let earlier = coalescer.waiting.remove(&to);
        if append && message.entries.is_empty() && streams && !coalescer.is_urgent(to) {
            // A notification that is already delayed keeps its deadline.
            let due = earlier.map_or(due, |(due, _)| due);
            coalescer.waiting.insert(to, (due, message));
            return;
        }
        if let Some((_, earlier)) = earlier.filter(|(_, earlier)| !carries(&message, earlier)) {
            self.send_commit(earlier);
        }
        if append {
            self.send_commit(message);
        } else {
            self.send_now(message);
        }
    }

    fn send_commit(&mut self, message: Message) {
        let told = self.commit_coalescer.told.entry(message.to).or_default();
        *told = message.commit.max(*told);
        self.send_now(message);
    }

    /// Sends the commit notifications that are due. A deposed leader discards them.
    pub(crate) fn send_due_commits(&mut self) {
        if self.commit_coalescer.waiting.is_empty() {
            return;
        }
        if !self.is_leader() || self.commit_coalescer.term != self.raw.raft.term {
            self.commit_coalescer.waiting.clear();
            return;
        }
        let now = self.now;
        let due: Vec<NodeId> =
            self.commit_coalescer.waiting.iter().filter(|(_, (due, _))| *due <= now).map(|(peer, _)| *peer).collect();
        for peer in due {
            if let Some((_, message)) = self.commit_coalescer.waiting.remove(&peer) {
                self.send_commit(message);
            }
        }
    }
}
