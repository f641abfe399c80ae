//! This node's own session, which applies each of the application's commands at most once, however often it
//! is retried (Raft thesis §6.3). For client sessions, see `engine/src/client/`.
//!
//! ```text
//!                   has a number       leader known
//!   propose_in_session ─► waiting ─────────► unsent ─────► Forwarded, Appended ─► applied and answered
//!                      ▲                                   │
//!                      └── leader lost, answer lost, … ◄───┘
//! ```
//!
//! Invariants:
//!
//! - A sequence number belongs to exactly one command, and stays the same across retries.
//! - The lowest open number never advances past a command that is still awaited. No number is assigned that
//!   is [`SESSION_WINDOW`] or more above it.
//! - Commands are first sent to a leader in submission order, and none is sent while an earlier one waits for a
//!   retry. After a leader change, later commands wait until it is known which of the earlier ones are in the log.
//! - An abandoned command is never applied after one that was issued later. Unlike a client, a member
//!   need not hold commands back for this: it does not send the command again, and a leader takes a
//!   forward only in the term it was sent for, and never after a later forward.
//! - A command that may have been applied is never reported as not committed (S15, three outcomes).

use std::collections::VecDeque;

use crate::apply::sessions::CommandName;
use crate::clock::Micros;
use crate::types::request::{InSession, SESSION_WINDOW};

/// The session for the commands of this node's application. It ends with the process. If the cluster has
/// expired it, the next command opens a new one.
#[derive(Default)]
pub(crate) struct OwnSession {
    /// The number of the session, once it is open.
    pub(super) session: Option<u64>,
    /// The request that opens the session.
    pub(super) opening: Option<u64>,
    /// The lowest sequence number that is still awaited.
    pub(super) first_open: u64,
    /// For each sequence number from `first_open` on, whether its command is still awaited.
    pub(super) open: VecDeque<bool>,
    /// The requests to hand to a leader, oldest first.
    pub(super) waiting: VecDeque<u64>,
    /// Requests to retry, and those taken back from `unsent`. They return to their original positions in `waiting`.
    pub(super) again: Vec<u64>,
    /// Whether sending is paused until the next tick, because the last attempt was rejected.
    pub(super) paused: bool,
    /// Whether the commands in `waiting` have found the window full.
    pub(super) is_backed_up: bool,
    /// The current leader's term, while it is unknown which commands sent to an earlier leader are in the
    /// log.
    pub(super) unsettled: Option<u64>,
    /// `first_open` at the last check for results to acknowledge, and the time of the next check.
    pub(super) checked_first_open: u64,
    pub(super) next_check: Micros,
}

impl OwnSession {
    pub fn is_window_full(&self) -> bool {
        self.session.is_some() && self.open.len() as u64 >= SESSION_WINDOW
    }

    /// Returns a new number in the session. `None` if the session is not open or has no room.
    pub fn take(&mut self) -> Option<CommandName> {
        let session = self.session?;
        let above = self.open.len() as u64;
        if above >= SESSION_WINDOW {
            return None;
        }
        self.open.push_back(true);
        Some((session, self.first_open.saturating_add(above)))
    }

    /// Records that this command is no longer awaited.
    pub fn end(&mut self, (session, number): CommandName) {
        if self.session != Some(session) {
            return;
        }
        let at = number.checked_sub(self.first_open).and_then(|above| usize::try_from(above).ok());
        if let Some(open) = at.and_then(|at| self.open.get_mut(at)) {
            *open = false;
        }
        while self.open.front() == Some(&false) {
            self.open.pop_front();
            self.first_open = self.first_open.saturating_add(1);
        }
    }

    /// Returns the session fields to send with this command now.
    pub fn place(&self, (session, sequence): CommandName) -> InSession {
        let first_open = if self.session == Some(session) { self.first_open } else { 0 };
        InSession { session, sequence, first_open, attempt: Default::default() }
    }

    /// Queues a new command.
    pub fn wait(&mut self, request: u64) {
        self.waiting.push_back(request);
    }

    /// Allows rejected commands to be retried. Called on every tick.
    pub fn resume(&mut self) {
        self.paused = false;
    }

    /// Drops requests that have ended once there are more than `limit`.
    pub fn forget(&mut self, limit: usize, is_pending: impl Fn(&u64) -> bool) {
        if self.waiting.len() > limit {
            self.waiting.retain(is_pending);
        }
    }
}
