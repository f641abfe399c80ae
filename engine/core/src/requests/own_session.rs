//! This node's own session, in which each command of its program is applied once, however often it
//! has to be sent (Raft thesis §6.3). Clients have their sessions in `engine/src/client/`.
//!
//! ```text
//!                   has a number       leader known
//!   propose_once ─► waiting ─────────► unsent ─────► Forwarded, Appended ─► applied and answered
//!                      ▲                                   │
//!                      └── leader lost, answer lost, … ◄───┘
//! ```
//!
//! Invariants:
//!
//! - A number belongs to one command only, and stays the same each time that command is sent.
//! - The lowest open number never passes one whose command is still waited for. No number is given
//!   out that lies [`SESSION_WINDOW`] or more above it.
//! - Commands are first handed to a leader in the order in which they came. After a change of leader,
//!   later ones wait until it is known which of the earlier ones the log has.
//! - An abandoned command is never applied after one that was issued later. Unlike a client, a member
//!   need not hold commands back for this: it does not send the command again, and a leader takes a
//!   forward only in the term it was sent for, and never after a later forward.
//! - A command that may have been applied never ends as certainly not done (S15, three outcomes).

use std::collections::VecDeque;

use bytes::Bytes;

use super::operation::Operation;
use super::pending::{Pending, RequestState};
use super::{Requests, NOBODY};
use crate::apply::sessions::CommandName;
use crate::types::error::{Committed, Error, ErrorCode};
use crate::types::request::{InSession, SESSION_WINDOW};
use crate::Core;

/// A command of this node's program that counts once.
#[derive(Debug)]
pub(crate) struct OnceCommand {
    pub data: Bytes,
    /// The session and the number of the command, once it has them.
    pub name: Option<CommandName>,
    /// Whether the earlier sendings carried the command out.
    pub earlier: Committed,
}

/// The session that the commands of this node's program go through. It ends with the process. If
/// the cluster has forgotten it, the next command opens another.
#[derive(Default)]
pub(crate) struct OwnSession {
    /// The number of the session, once it is open.
    pub session: Option<u64>,
    /// The request that opens the session.
    opening: Option<u64>,
    /// The lowest number whose command is waited for.
    first_open: u64,
    /// Whether the command of each number from `first_open` on is waited for.
    open: VecDeque<bool>,
    /// The requests to hand to a leader, oldest first.
    waiting: VecDeque<u64>,
    /// Requests that were sent in vain. They go back to their places in `waiting`.
    again: Vec<u64>,
    /// Whether the next sending waits for a tick, because the last one was refused.
    paused: bool,
    /// The present leader's term, as long as it is not known which of the commands that an earlier
    /// leader got are in the log.
    unsettled: Option<u64>,
}

impl OwnSession {
    /// Returns a new number in the session. `None` if the session is not open or has no room.
    fn take(&mut self) -> Option<CommandName> {
        let session = self.session?;
        let above = self.open.len() as u64;
        if above >= SESSION_WINDOW {
            return None;
        }
        self.open.push_back(true);
        Some((session, self.first_open.saturating_add(above)))
    }

    /// Notes that nobody waits for this command any more.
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

    /// Returns the session's data as they are sent with this command now.
    pub fn place(&self, (session, sequence): CommandName) -> InSession {
        let first_open = if self.session == Some(session) { self.first_open } else { 0 };
        InSession { session, sequence, first_open }
    }

    /// Takes a new command.
    pub fn wait(&mut self, request: u64) {
        self.waiting.push_back(request);
    }

    /// Takes a command that has to be sent again.
    fn wait_again(&mut self, request: u64) {
        self.again.push(request);
    }

    /// Whether there is nothing to send and nothing to find out.
    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.again.is_empty() && self.unsettled.is_none()
    }

    /// Lets commands that were refused be sent again. Called with each tick.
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

/// Whether the request was handed to a leader of an earlier term than this, and the log has not
/// brought it yet.
fn is_unsettled(pending: &Pending, term: u64) -> bool {
    match pending.state {
        RequestState::Forwarded { term: sent } => sent < term,
        RequestState::Appended { term: at, committed, .. } => at < term && !committed,
        RequestState::Unsent | RequestState::AwaitingEffect => false,
    }
}

impl Requests {
    /// Returns the commands of this node's session, and the request that opens it, that were handed
    /// to a leader of an earlier term than this and have not turned up in the log.
    fn unsettled(&self, term: u64) -> impl Iterator<Item = u64> + '_ {
        let ours = move |request: &u64, pending: &Pending| {
            matches!(pending.operation, Operation::Once(_)) || self.own.opening == Some(*request)
        };
        let pending = self.pending.iter();
        pending.filter(move |(request, p)| is_unsettled(p, term) && ours(request, p)).map(|(request, _)| request)
    }
}

impl Core {
    /// Gives the waiting commands their numbers and hands them on to be sent, oldest first. The
    /// first command opens the session. Returns whether there is something to send.
    pub(crate) fn send_own_commands(&mut self) -> bool {
        if self.requests.own.is_idle() || !self.reaches_leader() {
            return false;
        }
        self.settle_own_commands();
        let Requests { own, pending, unsent, .. } = &mut self.requests;
        if own.paused || own.unsettled.is_some() {
            return false;
        }
        if !own.again.is_empty() {
            own.waiting.extend(own.again.drain(..));
            own.waiting.make_contiguous().sort_unstable();
        }
        let before = unsent.len();
        while let Some(request) = own.waiting.front().copied() {
            // A request may have ended meanwhile, or the log may have brought it after all.
            if let Some(Pending { operation: Operation::Once(command), state: RequestState::Unsent, .. }) =
                pending.get_mut(request)
            {
                if command.name.is_none() {
                    let Some(name) = own.take() else { break };
                    command.name = Some(name);
                }
                unsent.push_back(request);
            }
            own.waiting.pop_front();
        }
        if !own.waiting.is_empty() && own.session.is_none() && own.opening.is_none() {
            own.opening = Some(pending.next());
            self.accept(NOBODY, Operation::OpenSession, None);
        }
        self.requests.unsent.len() > before
    }

    /// Finds out which of the commands that were handed to an earlier leader the log does not have.
    /// Once an entry of the present leader's term has come to the state machine's queue, no entry of
    /// an earlier term can follow. So what has not turned up by then never will, and is sent again.
    fn settle_own_commands(&mut self) {
        let Some(term) = self.requests.own.unsettled else { return };
        if self.raw.store().known_term(self.pipeline.queued()).is_none_or(|reached| reached < term) {
            return;
        }
        self.requests.own.unsettled = None;
        let lost: Vec<u64> = self.requests.unsettled(term).collect();
        for request in lost {
            if self.requests.own.opening == Some(request) {
                self.requests.own.opening = None;
                self.forget(request);
            } else {
                self.send_once_more(request);
            }
        }
    }

    fn send_once_more(&mut self, request: u64) {
        if let Some(pending) = self.requests.pending.get_mut(request) {
            pending.state = RequestState::Unsent;
            self.requests.own.wait_again(request);
        }
    }

    /// Notes that another leader is known.
    pub(crate) fn own_session_changes_leader(&mut self) {
        let (term, leader) = self.last_leader;
        if leader != 0 {
            let unsettled = self.requests.unsettled(term).next().is_some();
            self.requests.own.unsettled = unsettled.then_some(term);
        }
    }

    /// Notes that a snapshot has taken the place of entries that this node has not seen. They may
    /// have held any command that is under way.
    pub(crate) fn own_session_overtaken(&mut self) {
        for pending in self.requests.pending.values_mut() {
            if let Operation::Once(command) = &mut pending.operation {
                if pending.state != RequestState::Unsent {
                    command.earlier = command.earlier.and(Committed::Unknown);
                }
            }
        }
    }

    /// Notes that the session is open. Returns false if the request belongs to somebody else.
    pub(crate) fn own_session_opened(&mut self, request: u64, session: u64) -> bool {
        let own = &mut self.requests.own;
        if own.opening != Some(request) {
            return false;
        }
        (own.opening, own.session, own.first_open) = (None, Some(session), 1);
        own.open.clear();
        self.forget(request);
        true
    }

    /// Takes back a command that its leader has certainly not taken. Returns false if the request
    /// is none of this node's session.
    pub(crate) fn own_command_refused(&mut self, request: u64) -> bool {
        let ours = self.requests.pending.get(request).is_some_and(|p| matches!(p.operation, Operation::Once(_)));
        if ours {
            self.send_once_more(request);
            self.requests.own.paused = true;
        }
        ours
    }

    /// Decides what the failure of one sending means. Returns `None` if the command is sent again,
    /// and otherwise the error for the caller, which speaks of all sendings.
    pub(crate) fn after_all_sendings(&mut self, request: u64, mut error: Error) -> Option<Error> {
        let Requests { own, pending, .. } = &mut self.requests;
        if own.opening == Some(request) {
            // The next command that waits asks for another session, after a pause.
            (own.opening, own.paused) = (None, true);
            return Some(error);
        }
        let Some(Pending { operation: Operation::Once(command), .. }) = pending.get_mut(request) else {
            return Some(error);
        };
        let all = command.earlier.and(error.committed);
        let again = match error.code {
            ErrorCode::LeadershipLost | ErrorCode::ConnectionFailed => true,
            ErrorCode::ResultLost => !error.lasting,
            // A caller whose command was certainly not done hears of it at once, as for every other
            // proposal.
            ErrorCode::Overloaded => command.earlier != Committed::No,
            ErrorCode::SessionExpired => {
                let name = command.name.take_if(|_| all == Committed::No);
                if own.session.is_some() && own.session == name.map(|(session, _)| session) {
                    own.session = None;
                }
                name.is_some()
            }
            _ => false,
        };
        if again {
            command.earlier = all;
            own.paused |= !matches!(error.code, ErrorCode::LeadershipLost | ErrorCode::ResultLost);
            self.send_once_more(request);
            return None;
        }
        if all != error.committed {
            let more = match all {
                Committed::Yes => "it was carried out when it was sent before",
                _ => "it was sent before, and that may still be carried out",
            };
            error.message = format!("{}; {more}", error.message);
            error.committed = all;
        }
        Some(error)
    }
}
