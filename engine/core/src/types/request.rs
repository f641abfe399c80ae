//! The requests that a node accepts, from its own application or from a remote client, and its replies.

use std::time::Duration;

use bytes::Bytes;

use crate::types::budget::Account;
use crate::types::cluster::{ClusterState, NodeId};
pub use crate::types::entry_kind::AdminCommand;
use crate::types::error::Error;
use crate::types::machine_version::MachineVersion;

/// Identifies a pending request. The caller chooses it, and the completion carries it.
pub type Token = u64;

/// The node uses the tokens from this value up itself, for example for clients' calls. Application tokens are below it.
pub const FIRST_INTERNAL_TOKEN: Token = 1 << 63;

/// The maximum number of changes in one membership request. Planning takes time quadratic in their number.
pub const MAX_CHANGES: usize = 1024;

/// A change of membership. Several changes in one request are made in one step (joint consensus).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a member. A new voter is a learner first, and is promoted once it has caught up.
    Add {
        id: NodeId,
        addr: String,
        learner: bool,
    },
    Promote {
        id: NodeId,
    },
    /// Turns a voter into a learner.
    Demote {
        id: NodeId,
    },
    Remove {
        id: NodeId,
    },
    UpdateAddress {
        id: NodeId,
        addr: String,
    },
}

/// The number of commands that a session may have open, counted from its first open one. It is part
/// of the protocol.
pub const SESSION_WINDOW: u64 = 1024;

/// A caller acknowledges its last results once its session has been idle for a whole interval. The nodes would
/// otherwise keep them until its next command, also in snapshots and backups (S58, erasure).
pub const ACKNOWLEDGEMENT_INTERVAL: Duration = Duration::from_secs(4);

/// The error of a call that has got no room in its caller's window until shortly before its deadline. If a command were
/// sent then, its outcome would probably be unknown (S39, admission).
pub fn late_for_window() -> Error {
    Error::overload_timeout(
        "the call waited behind its caller's earlier ones until shortly before its deadline, and was not sent; \
         send less, or retry with backoff",
    )
}

/// Identifies the commands of one `propose_many` among those of their caller. The leader admits them together (S39,
/// admission).
pub type Group = u32;
/// The [`Group`] of a single command.
pub const NO_GROUP: Group = 0;

/// Returns the id of a caller's group. `seed` keeps it apart from the groups of the caller's earlier processes.
pub fn group_id(seed: u64, number: u64) -> Group {
    let first = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    (first.wrapping_add(number) as Group).max(1)
}

/// A command's position in its client's session. It ensures that the command is applied at most once, however
/// often it is retried (Raft thesis §6.3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InSession {
    /// The session id, as returned by [`Request::OpenSession`].
    pub session: u64,
    /// The command's sequence number within its session. It stays the same across retries.
    pub sequence: u64,
    /// The lowest sequence number that the client is still waiting for. Commands below it are no longer
    /// applied, and their results are discarded.
    pub first_open: u64,
    pub attempt: Attempt,
}

impl InSession {
    /// The position of an empty command that only advances `first_open`. Sequence numbers start at 1, so the session
    /// table of every release skips it.
    pub fn acknowledgement(session: u64, first_open: u64) -> Self {
        InSession { session, sequence: 0, first_open, attempt: Attempt::default() }
    }
}

/// What the prepare step needs to know about one attempt at a session command (S27, prepare step). It is not logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attempt {
    /// Whether an earlier attempt may have reached a leader, or may still reach one.
    pub retry: bool,
    /// The milliseconds left until the caller's deadline, or 0 if it has none. The attempt itself may time out sooner.
    pub caller_timeout_ms: u32,
    pub group: Group,
}

/// A read-only request to the state machine. It is not written to the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    pub data: Bytes,
    /// The minimum applied index of the state that answers. It ensures that a caller that switches nodes
    /// never sees an older state. A query without `seen` does not need it.
    pub not_before: u64,
    /// The digest of the result that the caller already has. If set, the query is a watch, and the reply
    /// comes once the result changes. Otherwise the query is linearizable (S16, reads), unless it is stale.
    pub seen: Option<u64>,
    /// Whether the node answers from its current state, without contacting the other members.
    pub stale: bool,
    /// The account that pays for the result. The node that receives the query sets it.
    pub account: Option<Account>,
}

/// The maximum size of a query result, in bytes. It fits into one wire response, including the overhead.
pub const MAX_ANSWER: usize = (64 << 20) - 64;

#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// Replicates this command. The reply is what `apply` returned on this node.
    Propose(Bytes),
    /// Like `Propose`, for one command of a client's group.
    ProposeInGroup(Group, Bytes),
    /// Replicates this command within a session: it is applied at most once, and every retry gets that
    /// result.
    ProposeInSession(InSession, Bytes),
    /// Opens a session. The reply is its number.
    OpenSession,
    /// Closes a session that the client no longer needs.
    CloseSession(u64),
    /// Waits until everything that was acknowledged anywhere before the call is applied on this
    /// node.
    Read,
    /// Queries the state machine. The reply is its result.
    Query(Query),
    /// Reserves an id for the node at this address, or returns the id that it already has.
    ReserveId {
        addr: String,
    },
    /// Adds the node at `addr` as a voter, or as a learner if `learner` is set. A voter is a
    /// learner first, and is promoted when it has caught up.
    Join {
        id: NodeId,
        addr: String,
        directory: Vec<u8>,
        learner: bool,
        /// The state machine versions that the node's application supports (S22, versions).
        versions: Vec<MachineVersion>,
        /// The newest library format that the node supports. 0 means 1 (S24, library format).
        format: u32,
    },
    ChangeMembers(Vec<MemberChange>),
    Admin(AdminCommand),
    /// Stops reporting this node's replaced states. The reply lists them, as JSON (S33, catch-up backups).
    AcknowledgeReplacedStates,
    /// Permanently removes this node from the cluster.
    Leave,
    /// Transfers leadership to this node, or with `None` to the best successor (S42, choice of leader).
    TransferLeader(Option<NodeId>),
    /// Gives up leadership without naming a successor.
    StepDown,
    /// Takes a snapshot now.
    Snapshot,
    /// Returns the node's status as JSON.
    Status,
    /// Handles a raft message (`eraftpb.Message`, encoded) as if it had come over the wire, with
    /// the same checks. This is for programs written for earlier releases; nothing new should need
    /// it.
    Message(Vec<u8>),
}

impl Request {
    /// Returns the request for a command outside a session.
    pub fn command(group: Group, data: Bytes) -> Self {
        match group {
            NO_GROUP => Request::Propose(data),
            group => Request::ProposeInGroup(group, data),
        }
    }

    pub fn group(&self) -> Group {
        match self {
            Request::ProposeInGroup(group, _) => *group,
            Request::ProposeInSession(place, _) => place.attempt.group,
            _ => NO_GROUP,
        }
    }

    pub fn is_stale_query(&self) -> bool {
        matches!(self, Request::Query(query) if query.stale)
    }

    /// Returns the command that the request proposes, if any.
    pub fn proposed(&self) -> Option<&[u8]> {
        match self {
            Request::Propose(data) | Request::ProposeInGroup(_, data) | Request::ProposeInSession(_, data) => {
                Some(data)
            }
            _ => None,
        }
    }

    /// The length of the command or query that the request carries; 0 if it carries none.
    pub fn command_bytes(&self) -> usize {
        match self {
            Request::Query(query) => query.data.len(),
            Request::Propose(data) | Request::ProposeInGroup(_, data) | Request::ProposeInSession(_, data) => {
                data.len()
            }
            _ => 0,
        }
    }
}

/// Whether a command or a query starts with a configured prefix. An empty prefix matches nothing.
pub fn has_prefix(data: &[u8], prefix: &[u8]) -> bool {
    !prefix.is_empty() && data.starts_with(prefix)
}

/// A ticket for a node that wants to join: the id reserved for it, and where the cluster is.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Ticket {
    pub reserved_id: NodeId,
    /// The address that the id was reserved for; empty if none was named.
    #[serde(default)]
    pub raft_addr: String,
    pub leader_id: NodeId,
    pub leader_addr: String,
    pub peers: std::collections::BTreeMap<NodeId, String>,
    /// The cluster's incarnation, in hexadecimal (S11, cluster bootstrap).
    pub incarnation: String,
}

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SnapshotInfo {
    pub index: u64,
    pub term: u64,
    pub size: u64,
    pub path: String,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The reply to a proposal: what `apply` returned, and the place of the entry in the log.
    Applied {
        index: u64,
        term: u64,
        data: Vec<u8>,
    },
    /// The reply to a read: everything up to this index is applied.
    ReadIndex(u64),
    /// The reply to a query. It is shared by all watchers of the same query.
    Answered {
        /// The state machine's result. Empty for a watch that reached its deadline without a change.
        data: Bytes,
        /// Any state that has applied the log up to this index is at least as new as the one that answered.
        index: u64,
        /// The digest of the result. For a watch, it equals `seen` if nothing has changed.
        digest: u64,
    },
    Ticket(Ticket),
    /// The reply to a membership change: the cluster after it.
    Cluster(Box<ClusterState>),
    Snapshot(SnapshotInfo),
    /// The reply to `OpenSession`: the number of the session.
    Session(u64),
    /// The reply to a leader transfer: the new leader.
    Leader(NodeId),
    /// The reply to `Status`: JSON.
    Text(String),
    Done,
}

impl Reply {
    /// The reply to `Verify`, `Repair` and `Erase`: the index of their entry, as JSON.
    pub fn committed_at(index: u64) -> Self {
        Reply::Text(format!("{{\"index\":{index}}}"))
    }
}

/// The answer to a request. Every request gets exactly one.
#[derive(Clone, Debug)]
pub struct Completion {
    pub token: Token,
    pub result: Result<Reply, Error>,
}

/// The time that a call may take. Every call ends by its deadline. A call without one ends when its
/// outcome is decided, or when the node closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeout {
    /// The configured default for this kind of call.
    Default,
    None,
    After(Duration),
}
