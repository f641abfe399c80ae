//! The operator who confirms the move of a node that asks for it (S55, listed peers).

use raftify_core::types::request::{MemberChange, Request};

use super::client_state::Op;
use super::event::Event;
use super::units::{Place, SECOND};
use super::world::World;

/// How long the operator takes to read a node's error. A member often dials the node first, which also confirms the move.
pub const CONFIRMATION_DELAY: u64 = SECOND;

impl World {
    /// Whether the node's error tells the operator to confirm its move.
    pub fn asks_for_confirmation(&self, id: u64) -> bool {
        let notice = self.hosts[&id].life.as_ref().and_then(|life| life.core.peers_notice());
        notice.is_some_and(|notice| notice.contains("member update-address"))
    }

    /// Called at each start, because a crash can undo a confirmation that is not on the disk yet.
    pub(super) fn watch_move(&mut self, at: Place) {
        if self.asks_for_confirmation(at.0) {
            self.after(CONFIRMATION_DELAY, Event::ConfirmMove(at));
        }
    }

    /// Sends the command that the error names, to the node itself.
    pub(super) fn confirm_move(&mut self, at: Place) {
        let id = at.0;
        if !self.asks_for_confirmation(id) {
            return;
        }
        self.count("moves confirmed by the operator");
        let changes = vec![MemberChange::UpdateAddress { id, addr: self.hosts[&id].addr.clone() }];
        self.ask(id, Op::Other, Request::ChangeMembers(changes), Some(5 * SECOND));
        self.watch_move(at);
    }
}
