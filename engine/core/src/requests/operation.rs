//! The operation that a request asks for, and the form in which it goes into a leader's log.

use bytes::Bytes;

use super::own_session::OwnSession;
use crate::apply::sessions::CommandName;
use crate::clock::Micros;
use crate::membership::change::Change;
use crate::types::budget::Account;
use crate::types::cluster::NodeId;
use crate::types::entry_kind::{AdminCommand, EntryKind};
use crate::types::error::Committed;
use crate::types::request::{Attempt, InSession};

/// The operation of a request. Its payload is kept until it can no longer need to be resent.
#[derive(Debug)]
pub(crate) enum Operation {
    Command(Bytes),
    InSession(InSession, Bytes),
    /// A command of this node's own session.
    InOwnSession(SessionCommand),
    OpenSession,
    CloseSession(u64),
    ReserveId(String),
    Change(Change),
    Transfer(NodeId),
    Admin(AdminCommand),
    Read,
    /// A linearizable query.
    Query(PendingQuery),
    /// Waits until the result of this query changes.
    Watch(Bytes),
    /// Waits until this node is a voter, or a learner if it asked to be one. While a leader is serving this
    /// node, the deadline is extended up to `served_until`, which is 0 if the caller set an explicit
    /// deadline.
    BecomeMember {
        served_until: Micros,
    },
    Snapshot,
}

/// An at-most-once command from this node's application.
#[derive(Debug)]
pub(crate) struct SessionCommand {
    pub data: Bytes,
    /// The session and the number of the command, once it has them.
    pub name: Option<CommandName>,
    /// Whether an earlier attempt committed the command.
    pub earlier: Committed,
    /// Whether this node installed a snapshot during the current attempt, and so may have missed its entry.
    pub overtaken: bool,
}

impl SessionCommand {
    /// Ends the current attempt. Its absence from this node's log proves nothing if a snapshot overtook it.
    pub fn end_attempt(&mut self) {
        if std::mem::take(&mut self.overtaken) {
            self.earlier = self.earlier.and(Committed::Unknown);
        }
    }
}

/// A linearizable or stale query that has no reply yet.
#[derive(Debug)]
pub(crate) struct PendingQuery {
    pub data: Bytes,
    pub account: Account,
    pub is_stale: bool,
    /// The size of a result that was dropped, or 0.
    pub last_size: usize,
}

/// A request in the form that a leader receives, either locally or in a forward.
pub(crate) struct ProposalPayload {
    pub kind: EntryKind,
    pub data: Bytes,
    pub place: Option<InSession>,
}

impl ProposalPayload {
    /// Whether the proposal needs its own batch and message, because the leader must first decide how to
    /// handle it.
    pub fn goes_alone(&self) -> bool {
        !self.kind.is_batched()
    }
}

impl Operation {
    pub fn is_command(&self) -> bool {
        matches!(self, Operation::Command(_) | Operation::InSession(..) | Operation::InOwnSession(_))
    }

    /// Returns a command that is applied at most once, however often it is retried.
    pub fn in_own_session(data: Bytes) -> Self {
        Operation::InOwnSession(SessionCommand { data, name: None, earlier: Committed::No, overtaken: false })
    }

    /// Whether the session table decides if the command is applied. If so, its entry can be committed without
    /// being applied.
    pub fn is_in_session(&self) -> bool {
        matches!(self, Operation::InSession(..) | Operation::InOwnSession(_))
    }

    /// Returns the size in bytes of the user's command or query. Watches are accounted for separately, by
    /// [`Watches`](super::watches::Watches).
    pub fn command_len(&self) -> u64 {
        match self {
            Operation::Query(PendingQuery { data, .. })
            | Operation::Command(data)
            | Operation::InSession(_, data)
            | Operation::InOwnSession(SessionCommand { data, .. }) => data.len() as u64,
            _ => 0,
        }
    }

    /// Returns the proposal to send to a leader, or `None` for an operation that needs no entry. `take_data` takes
    /// a command's bytes, or shares them if the command may be retried. `own` is this node's session.
    pub fn proposal_payload(
        &mut self,
        own: &OwnSession,
        take_data: impl FnOnce(&mut Bytes) -> Bytes,
    ) -> Option<ProposalPayload> {
        let mut place = None;
        let (kind, data) = match self {
            Operation::Command(data) => (EntryKind::Command, take_data(data)),
            Operation::InSession(at, data) => {
                place = Some(*at);
                (EntryKind::CommandInSession, take_data(data))
            }
            Operation::InOwnSession(command) => {
                let attempt = Attempt { retry: command.earlier != Committed::No, ..Attempt::default() };
                place = Some(InSession { attempt, ..own.place(command.name?) });
                (EntryKind::CommandInSession, command.data.clone())
            }
            Operation::OpenSession => (EntryKind::OpenSession, Bytes::new()),
            Operation::CloseSession(session) => {
                (EntryKind::CloseSession, Bytes::copy_from_slice(&session.to_le_bytes()))
            }
            Operation::ReserveId(addr) => (EntryKind::ReserveId, addr.clone().into_bytes().into()),
            Operation::Change(change) => (EntryKind::ChangeMembers, prost::Message::encode_to_vec(change).into()),
            Operation::Transfer(to) => (EntryKind::TransferLeader, Bytes::copy_from_slice(&to.to_le_bytes())),
            Operation::Admin(command) => command.encode(),
            Operation::Read
            | Operation::Query(_)
            | Operation::Watch(_)
            | Operation::BecomeMember { .. }
            | Operation::Snapshot => return None,
        };
        Some(ProposalPayload { kind, data, place })
    }
}
