//! The error for a failed connection attempt.

use crate::error::ErrorCode;

/// What to do about a node at its limit of connections. `raftify_cli` recognises the part before the comma.
pub const CONNECTION_LIMIT_ADVICE: &str =
    "close some (one client per process is enough), or raise the node's ulimit -n and max_buffer_bytes";

/// Why a node is unreachable, or is not the intended node. The code is `Tls`, `ClusterMismatch` or
/// `ConnectionFailed`. No request was sent.
///
/// Between nodes, it can also be `Membership` after a rejected handshake, or `Closed` if this node gave up the attempt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Unreachable {
    pub code: ErrorCode,
    pub reason: String,
    /// Whether the host refused the TCP connection, as it does when no process listens on the port. If it has several
    /// addresses, the one that accepted the last connection decides.
    pub refused: bool,
}

impl Unreachable {
    pub(crate) fn rejected(reason: String) -> Self {
        Unreachable { code: ErrorCode::Membership, reason, refused: false }
    }

    pub(crate) fn cancelled(reason: &str) -> Self {
        Unreachable { code: ErrorCode::Closed, reason: reason.to_owned(), refused: false }
    }
}

impl From<String> for Unreachable {
    fn from(reason: String) -> Self {
        Unreachable { code: ErrorCode::ConnectionFailed, reason, refused: false }
    }
}

impl From<&str> for Unreachable {
    fn from(reason: &str) -> Self {
        reason.to_owned().into()
    }
}
