//! Retransmission after a reconnect. A stream that ends loses whatever was in flight, so each node repeats on its new
//! stream what the peer may have missed (S15, three outcomes).
//!
//! A forward is repeated with its original number and proposals. The leader accepts each number once, so this is safe
//! for every kind of request, with or without a session. Raft repeats its own messages.

use super::forward::SentForward;
use crate::known_bugs::{self, Bug};
use crate::types::cluster::NodeId;
use crate::{Core, Outbound, PeerMessage};

impl Core {
    /// Handles the end of this node's stream to a peer, or the start of a new one.
    pub(crate) fn stream_changed(&mut self, peer: NodeId, connected: bool) {
        if known_bugs::on(Bug::WaitsAfterReset) {
            return;
        }
        if !connected {
            self.requests
                .forwards
                .values_mut()
                .filter(|sent| sent.to == peer)
                .for_each(|sent| sent.needs_resend = true);
            return;
        }
        self.resend_forwards();
        let answers = self.requests.accepted_forwards.answers_to(peer).cloned().map(PeerMessage::ForwardAnswer);
        let digest = self.checks.digest_sent_to(peer).map(PeerMessage::SliceDigest);
        self.out.messages.extend(answers.chain(digest).map(|body| Outbound { to: peer, body }));
        if peer == self.leader_id() {
            self.restart_reads();
        }
    }

    /// Repeats the forwards that may have been lost, in order, if their leader is connected.
    pub(super) fn resend_forwards(&mut self) {
        let term = self.term();
        let mut forwards = std::mem::take(&mut self.requests.forwards);
        let is_connected = |sent: &SentForward| self.peers.info(sent.to).is_some_and(|info| info.connected);
        for sent in forwards.values_mut().filter(|sent| sent.needs_resend && is_connected(sent)) {
            sent.needs_resend = false;
            let is_awaited = sent.requests().any(|request| self.requests.is_forwarded(request, term));
            if sent.message.term != term || !is_awaited {
                continue;
            }
            sent.was_resent = true;
            let mut message = sent.message.clone();
            for proposal in message.proposals.iter_mut().filter(|proposal| proposal.timeout_ms != 0) {
                // The leader's prepare step need not hold a command whose caller is gone.
                let pending = self.requests.pending.get(proposal.sequence);
                proposal.timeout_ms = pending.map_or(1, |pending| pending.timeout_ms(self.now));
            }
            self.out.messages.push(Outbound { to: sent.to, body: PeerMessage::Forward(message) });
        }
        self.requests.forwards = forwards;
    }
}
