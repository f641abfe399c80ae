//! Retransmission after a reconnect. A stream that ends loses whatever was in flight, so each node repeats on its new
//! stream what the peer may have missed (S15, three outcomes).
//!
//! A forward is repeated with its original number and proposals. The leader accepts each number once, so this is safe
//! for every kind of request, with or without a session. Raft repeats its own messages.

use super::Requests;
use super::forward::Forwards;
use crate::actions::{Actions, PeerMessage};
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;

impl Forwards {
    /// Repeats the forwards that may have been lost, in order, if their leader is connected.
    pub(crate) fn resend(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        requests: &Requests,
        out: &mut Actions,
    ) {
        let term = consensus.term();
        for sent in self.sent.values_mut().filter(|sent| sent.needs_resend && peers.is_connected(sent.to)) {
            sent.needs_resend = false;
            let is_awaited = sent.requests().any(|request| requests.is_forwarded(request, term));
            if sent.message.term != term || !is_awaited {
                continue;
            }
            sent.was_resent = true;
            let mut message = sent.message.clone();
            for proposal in message.proposals.iter_mut().filter(|proposal| proposal.timeout_ms != 0) {
                // The leader's prepare step need not hold a command whose caller is gone.
                let pending = requests.pending.get(proposal.sequence);
                proposal.timeout_ms = pending.map_or(1, |pending| pending.timeout_ms(local.now));
            }
            out.send(sent.to, PeerMessage::Forward(message));
        }
    }

    pub(crate) fn stream_ended(&mut self, peer: NodeId) {
        self.sent.values_mut().filter(|sent| sent.to == peer).for_each(|sent| sent.needs_resend = true);
    }

    /// Repeats the answers to forwards that the peer may have missed.
    pub(crate) fn resend_answers(&self, out: &mut Actions, peer: NodeId) {
        self.accepted.answers_to(peer).for_each(|answer| out.send(peer, PeerMessage::ForwardAnswer(answer.clone())));
    }
}
