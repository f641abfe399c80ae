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

use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::types::cluster::NodeId;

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

/// Whether the later append makes the earlier one, which has no entries, superfluous.
fn carries(later: &Message, earlier: &Message) -> bool {
    later.msg_type == MessageType::MsgAppend as i32
        && later.term == earlier.term
        && later.index >= earlier.index
        && later.commit >= earlier.commit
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

    fn enter_term(&mut self, consensus: &Consensus) {
        let term = consensus.term();
        if self.term != term {
            *self = CommitCoalescer { term, ..CommitCoalescer::default() };
        }
    }

    /// Notes that this peer proposed the entry at `index`.
    pub(crate) fn note_proposer(&mut self, consensus: &Consensus, peer: NodeId, index: u64) {
        self.enter_term(consensus);
        self.proposed.insert(peer, index);
    }

    /// Records that the entry at `index` concerns every peer: it changes the membership or the members'
    /// metadata.
    pub(crate) fn note_entry_for_all(&mut self, consensus: &Consensus, index: u64) {
        self.enter_term(consensus);
        self.for_all = index;
    }

    /// Returns the messages to send for a leader's message, in order. A commit notification may be delayed instead.
    pub(crate) fn coalesce(&mut self, local: &Local, consensus: &Consensus, message: Message) -> [Option<Message>; 2] {
        let to = message.to;
        let append = message.msg_type == MessageType::MsgAppend as i32;
        // In the other states, raft waits for the response to an append before it continues.
        let streams = consensus.progress(to).is_some_and(|progress| progress.state == ProgressState::Replicate);
        self.enter_term(consensus);
        let earlier = self.waiting.remove(&to);
        if append && message.entries.is_empty() && streams && !self.is_urgent(to) {
            // A notification that is already delayed keeps its deadline.
            let due = earlier.map_or(local.now.saturating_add(PATIENCE), |(due, _)| due);
            self.waiting.insert(to, (due, message));
            return [None, None];
        }
        let earlier = earlier.map(|(_, earlier)| earlier).filter(|earlier| !carries(&message, earlier));
        for sent in earlier.iter().chain(append.then_some(&message)) {
            self.note_sent(sent);
        }
        [earlier, Some(message)]
    }

    fn note_sent(&mut self, append: &Message) {
        let told = self.told.entry(append.to).or_default();
        *told = append.commit.max(*told);
    }

    /// Takes the commit notifications that are due. A deposed leader discards them.
    pub(crate) fn take_due_commits(&mut self, local: &Local, consensus: &Consensus) -> Vec<Message> {
        if !consensus.is_leader() || self.term != consensus.term() {
            self.waiting.clear();
        }
        let mut due = Vec::new();
        self.waiting.retain(|_, (at, message)| {
            due.extend((*at <= local.now).then(|| std::mem::take(message)));
            *at > local.now
        });
        due.iter().for_each(|message| self.note_sent(message));
        due
    }
}
