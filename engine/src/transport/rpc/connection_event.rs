//! What a client's connections report to its main task.

use tonic::Status;

use super::client::{changes_nothing, failure, understood};
use crate::error::Result;
use crate::request::{Reply, Request, Token};
use crate::transport::protocol::calls_codec::MembersWire;

/// An event that a connection reports to its client.
#[derive(Debug)]
pub enum ConnectionEvent {
    /// The outcomes of calls that have no task of their own.
    Answers(Vec<Answered>),
    /// The member list, as reported by the node at `from`.
    Members { from: String, members: MembersWire },
    /// A warning that an address belongs to a different cluster, with advice on fixing it.
    OtherCluster(String),
}

/// The outcome of a call that has no task of its own.
#[derive(Debug)]
pub struct Answered {
    pub token: Token,
    pub outcome: Outcome,
}

#[derive(Debug)]
pub enum Outcome {
    /// The answer, as `decode_answers` returns it.
    Answer(Result<Result<Reply>>),
    /// The stream ended before the reply arrived.
    Ended { sent: bool, why: Status },
}

impl Outcome {
    pub fn is_sent(&self) -> bool {
        !matches!(self, Outcome::Ended { sent: false, .. })
    }

    /// Converts this to the result of `request`, which was sent to `addr`.
    pub fn of(self, addr: &str, request: &Request) -> Result<Reply> {
        match self {
            Outcome::Answer(answer) => understood(request, answer),
            Outcome::Ended { sent, why } => Err(failure(addr, &why, sent && !changes_nothing(request))),
        }
    }
}
