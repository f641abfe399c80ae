//! The state of the clients: pending requests, retries and sessions.

use std::collections::{BTreeMap, BTreeSet};

use raftify_core::Error;
use raftify_core::types::request::{Reply, Token};

use super::units::Place;

/// The number of times that a command is retried before its client abandons it.
pub const SENDINGS: u64 = 8;

#[derive(Clone, Debug)]
pub enum Op {
    Propose(Retry),
    /// Opens a session for the client of this command.
    Open(Retry),
    /// A read. Everything up to this index was acknowledged before the read began.
    Read(u64),
    Reserve(String),
    Verify,
    Repair,
    Become,
    Change,
    Transfer,
    /// Sets a version of the state machine.
    Version,
    /// Gives this node another address.
    Move(u64, String),
    /// A step of a graceful stop. Its result is always kept.
    Stop,
    Other,
}

#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) op: Op,
    pub(super) at: Place,
    pub(super) deadline: Option<u64>,
    /// When it was asked and in which term, if it is a command or read and its node knew a leader.
    pub(super) asked: Option<(u64, u64)>,
    /// Whether the client has disconnected, so that the reply is ignored.
    pub(super) gone: bool,
}

#[derive(Default)]
pub struct Clients {
    pub(super) pending: BTreeMap<Token, Pending>,
    /// Requests whose results the state machine's side has given to the callers, until the core has
    /// heard of that.
    pub(super) told: BTreeMap<Token, Place>,
    pub(super) next_token: Token,
    pub next_command: u64,
    pub next_scripted: u64,
    pub(super) next_addr: u64,
    /// The addresses that nodes were asked to move to, or have left, each with the node's id.
    pub moves: Vec<(String, u64)>,
    /// Changes that take a member out of the voting, each with the time until which it may still
    /// take effect. `None` stands for any time, as long as the request has no answer.
    pub removals: BTreeMap<Token, Option<u64>>,
    /// The results, kept for scenarios if `keep` is set.
    pub results: BTreeMap<Token, Result<Reply, Error>>,
    pub keep: bool,
    /// The time that these commands take to apply, instead of the profile's.
    pub costs: BTreeMap<u64, u64>,
    /// The time that these commands take in the prepare step, where the state machine reports them as running.
    pub call_times: BTreeMap<u64, u64>,
    pub counts: BTreeMap<&'static str, u64>,
}

impl Clients {
    /// Notes that the state machine's side has given out the result of this request.
    pub fn told(&mut self, token: Token, at: Place) {
        self.told.insert(token, at);
    }

    /// Notes that the core has heard of these results. From now on it does not answer these
    /// requests.
    pub fn told_ended(&mut self, tokens: &[Token]) {
        for token in tokens {
            self.told.remove(token);
        }
    }

    /// Whether a request for an id waits for this address.
    pub fn reserves(&self, addr: &str) -> bool {
        self.pending.values().any(|p| matches!(&p.op, Op::Reserve(of) if of == addr))
    }

    /// Whether a request waits at this process.
    pub fn wait_at(&self, at: Place) -> bool {
        self.pending.values().any(|p| p.at == at)
    }

    pub fn is_pending(&self, token: u64) -> bool {
        self.pending.contains_key(&token)
    }
}

/// The place of a command in a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seat {
    pub session: u64,
    pub sequence: u64,
}

#[derive(Default)]
pub(super) struct Customer {
    pub(super) session: Option<u64>,
    pub(super) opening: bool,
    pub(super) next: u64,
    /// Commands that were sent and have not ended.
    pub(super) open: BTreeSet<Seat>,
    /// Commands of which a node may have taken one sending, so that it is not certain that they are
    /// not done.
    pub(super) doubtful: BTreeSet<Seat>,
    /// Commands that wait until there is a session.
    pub(super) waiting: Vec<Retry>,
}

#[derive(Default)]
pub struct Sessions {
    pub(super) customers: BTreeMap<u64, Customer>,
}

#[derive(Clone, Copy, Debug)]
pub struct Retry {
    pub node: u64,
    pub command: u64,
    pub padding: u64,
    pub timeout: Option<u64>,
    pub left: u64,
    /// The number of the client that keeps a session. 0 means that there is none.
    pub customer: u64,
    pub seat: Option<Seat>,
    /// Whether this is a second sending beside the first one.
    pub spare: bool,
    /// Whether the node sends the command in a session of its own.
    pub once: bool,
}

impl Retry {
    pub fn of(node: u64, command: u64, padding: u64, timeout: Option<u64>, left: u64) -> Self {
        Retry { node, command, padding, timeout, left, customer: 0, seat: None, spare: false, once: false }
    }
}
