//! A leader's decision to give up leadership, and its text for the log.

use std::fmt;

use crate::clock::Micros;
use crate::types::cluster::NodeId;
use crate::types::member_report::Delay;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    EntriesToVoters,
    CommandsToLeader,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    HungDisk,
    NoProgress(Direction),
    ShortDisk,
    MissingVersion,
    InvalidState,
    FailedRepair,
    /// The application has accepted no work for this long.
    HungApplication(Micros),
    StuckCommand,
    InheritedBacklog,
    FarBehind,
    Slow(Delay),
    Priority,
}

impl Reason {
    /// Whether the leader can still serve. Only such a handover is subject to the backoff and the rule on reach.
    pub fn is_optional(self) -> bool {
        matches!(self, Reason::FarBehind | Reason::Slow(_) | Reason::Priority)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handover {
    pub reason: Reason,
    /// `None` if the leader steps down, because a transfer could not succeed.
    pub successor: Option<NodeId>,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const ADVICE: &str = "although heartbeats pass, so check its network link and MTU";
        match self {
            Reason::HungDisk => write!(f, "this node's disk does not respond"),
            Reason::NoProgress(Direction::EntriesToVoters) => {
                write!(f, "this node's entries do not reach a majority {ADVICE}")
            }
            Reason::NoProgress(Direction::CommandsToLeader) => {
                write!(f, "the commands of a majority do not reach this node {ADVICE}")
            }
            Reason::ShortDisk => write!(f, "this node has less disk space than the others"),
            Reason::MissingVersion => write!(f, "this node's application lacks the active version"),
            Reason::InvalidState => write!(f, "this node's state is invalid"),
            Reason::FailedRepair => write!(f, "this node cannot finish the repair"),
            Reason::HungApplication(wait) => write!(
                f,
                "the application has not read from this node for {:.1} s, so its event loop may be blocked",
                *wait as f64 / 1e6
            ),
            Reason::StuckCommand => write!(f, "this node does not finish a command that another voter has applied"),
            Reason::InheritedBacklog => write!(f, "this node has yet to apply the commands of earlier leaders"),
            Reason::FarBehind => write!(f, "this node has fallen far behind in applying commands"),
            Reason::Slow(delay) => {
                write!(f, "this node's {} is slow, with a delay of {} ms", delay.cause().name(), delay.median_ms)
            }
            Reason::Priority => write!(f, "a healthy voter has a higher priority"),
        }
    }
}

impl fmt::Display for Handover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.successor {
            Some(id) => write!(f, "{}; transferring leadership to node {id}", self.reason),
            None => write!(f, "{}; stepping down as the leader", self.reason),
        }
    }
}
