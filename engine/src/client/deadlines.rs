//! The time limits of requests.

use std::time::Duration;

use tokio::time::Instant;

use super::timing::{MEMBERSHIP_TIMEOUT, REPLY_MARGIN, SNAPSHOT_TIMEOUT};
use crate::error::{Committed, Error, ErrorCode};
use crate::request::{Request, Timeout};

pub(super) fn timed_out(after: Duration, committed: Committed) -> Error {
    let more = match committed {
        Committed::Unknown => "; it may still be applied",
        Committed::Yes => "; it was applied",
        Committed::No => "",
    };
    Error::new(ErrorCode::Timeout, committed, format!("no reply within {after:?}{more}"))
}

/// Returns the timeout to send to the node, slightly less than the time remaining. The node's own timeout error,
/// which is more informative than the client's, then arrives in time.
pub(super) fn for_the_node(deadline: Instant) -> Duration {
    let left = deadline.saturating_duration_since(Instant::now());
    left.saturating_sub((left / 10).min(REPLY_MARGIN))
}

pub(super) fn timeout_of(request: &Request, timeout: Timeout, default: Duration) -> Option<Duration> {
    match timeout {
        Timeout::None => None,
        Timeout::After(timeout) => Some(timeout),
        Timeout::Default => Some(match request {
            Request::Snapshot => default.max(SNAPSHOT_TIMEOUT),
            Request::Join { .. }
            | Request::ChangeMembers(_)
            | Request::Leave
            | Request::TransferLeader(_)
            | Request::Admin(_) => default.max(MEMBERSHIP_TIMEOUT),
            _ => default,
        }),
    }
}
