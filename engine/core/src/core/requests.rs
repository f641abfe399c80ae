//! The end of pending requests other than by a reply: timeouts and the node's own end.

use super::Core;
use crate::types::error::Error;
use crate::types::request::Token;

impl Core {
    /// Rejects client calls that have waited two election timeouts for a leader, since another node may know
    /// one. Local callers have no other node to try, so they wait until their deadline.
    pub fn refuse_calls_without_leader(&mut self, is_call: impl Fn(Token) -> bool) {
        let follows_log = self.follows_log();
        self.requests.refuse_watches(&self.local, follows_log, &is_call);
        self.requests.refuse_unsent_calls(&self.local, &self.consensus, &self.peers, is_call);
    }

    /// Lets the nodes drop the results that this node's idle application has received. Call it on every tick.
    pub fn acknowledge_results(&mut self) {
        if self.local.not_serving().is_none() && self.follows_log() && !self.is_stopping() && !self.is_closing() {
            self.requests.acknowledge_results(&self.local, &self.pipeline);
        }
    }

    /// Completes the requests whose deadline has passed.
    pub fn expire(&mut self) {
        let follows_log = self.follows_log();
        let had_entry = self.requests.end_overdue(
            &self.local,
            &self.consensus,
            &self.peers,
            &self.writes,
            &self.pipeline,
            follows_log,
        );
        if had_entry && self.is_leader() {
            self.prepare.admission.note_late_result(self.local.now);
        }
    }

    /// Ends a request to become a member, because the driver has learnt that it cannot succeed.
    pub fn abandon(&mut self, token: Token, error: Error) {
        self.requests.abandon(&self.local, token, error);
    }

    pub(super) fn end_requests(&mut self, error: &Error) {
        self.prepare.return_held(&mut self.requests);
        self.deliver_held_answers();
        self.requests.end_all(error);
        if let Some(token) = self.shutdown.graceful_stop_mut().and_then(|stop| stop.take_token()) {
            self.requests.answer(token, Err(error.clone()));
        }
        self.forwards.clear();
        self.transfers = Default::default();
    }

    pub(super) fn tick_requests(&mut self) {
        self.requests.tick(&self.local, &self.consensus, &self.peers);
        self.forwards.give_up_overdue(&self.local, &self.consensus, &self.peers, &mut self.requests);
        self.forwards.resend(&self.local, &self.consensus, &self.peers, &self.requests, &mut self.out);
        self.transfers.settle(&self.local, &mut self.consensus, &self.peers, &mut self.requests);
        self.consensus.remind_transferee();
        self.requests.answer_known_ids(&self.local, &self.consensus, &self.peers);
        self.requests.check_goals(&self.local);
    }
}
