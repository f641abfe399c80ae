//! The kinds of calls, and the errors after which each may be retried (S15, three outcomes).

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::progress::Progress;
use super::session_window::CommandSlot;
use super::timing::{ATTEMPT_TIMEOUT, TRANSFER_TIME_PER_BYTE};
use crate::error::{Committed, Error, ErrorCode};
use crate::request::{Group, Request};

/// A request and its retry policy.
pub(super) enum ClientCall<'a> {
    /// A request that takes effect every time it is executed. It is retried only if it definitely was not.
    CountsEachTime(&'a Request),
    /// A command that its session deduplicates. It is retried until its outcome is known.
    InSession(&'a CommandSlot, Group, &'a Bytes),
    /// A request that is safe to execute twice: an unused session eventually expires, and an unused id is harmless.
    Harmless(&'a Request),
}

impl ClientCall<'_> {
    /// Returns the request as it is to be sent now.
    pub(super) fn request(&self, deadline: Option<Instant>, progress: &Progress) -> Cow<'_, Request> {
        match self {
            ClientCall::CountsEachTime(request) | ClientCall::Harmless(request) => Cow::Borrowed(request),
            ClientCall::InSession(slot, group, data) => {
                let place = slot.now(*group, progress.earlier() != Committed::No, deadline);
                Cow::Owned(Request::ProposeInSession(place, Bytes::clone(data)))
            }
        }
    }

    /// Returns how long the first attempt waits for a node that shows no work; `None`: up to the deadline.
    pub(super) fn patience(&self) -> Option<Duration> {
        match self {
            ClientCall::CountsEachTime(_) => None,
            ClientCall::InSession(.., data) => {
                let bytes = u32::try_from(data.len()).unwrap_or(u32::MAX);
                Some(ATTEMPT_TIMEOUT.saturating_add(TRANSFER_TIME_PER_BYTE.saturating_mul(bytes)))
            }
            // Each retry would consume another id, so wait for a slow cluster instead.
            ClientCall::Harmless(Request::ReserveId { .. }) => None,
            ClientCall::Harmless(_) => Some(ATTEMPT_TIMEOUT),
        }
    }

    pub(super) fn is_query(&self) -> bool {
        matches!(self, ClientCall::CountsEachTime(Request::Query(_)))
    }

    /// Whether the node's library version or application does not support queries. During a rolling upgrade,
    /// another node may support them.
    fn is_unknown_to_node(&self, error: &Error) -> bool {
        self.is_query() && error.code == ErrorCode::InvalidArgument && error.committed == Committed::No
    }

    /// Whether this node will never serve the call, but another one may.
    pub(super) fn needs_other_node(&self, error: &Error) -> bool {
        let has_diverged = error.code == ErrorCode::StateDiverged && error.committed == Committed::No;
        has_diverged || has_left(error) || self.is_unknown_to_node(error) || self.is_interrupted_change(error)
    }

    /// Whether the node was removed, usually by this very change, before it could report the outcome. A change names
    /// goals, so another member skips the goals that are met, and waits for the rest.
    fn is_interrupted_change(&self, error: &Error) -> bool {
        error.code == ErrorCode::Removed && matches!(self, ClientCall::CountsEachTime(Request::ChangeMembers(_)))
    }

    pub(super) fn is_idempotent(&self) -> bool {
        !matches!(self, ClientCall::CountsEachTime(_))
    }

    /// Whether any node may be asked again after this error.
    pub(super) fn may_retry(&self, error: &Error) -> bool {
        self.goes_on_after(error)
            || self.needs_other_node(error)
            || matches!(error.code, ErrorCode::Tls | ErrorCode::SessionExpired)
    }

    /// Whether to retry after this error.
    pub(super) fn goes_on_after(&self, error: &Error) -> bool {
        match error.committed {
            Committed::No => error.retryable() && error.code != ErrorCode::Membership,
            Committed::Unknown => self.is_idempotent() && !error.lasting,
            // The command was executed; retry to fetch its outcome.
            Committed::Yes => self.is_idempotent() && !error.lasting && error.code != ErrorCode::ApplyFailed,
        }
    }
}

/// Whether the node is no longer in the client's cluster: it was removed, or belongs to another cluster.
fn has_left(error: &Error) -> bool {
    was_removed(error) || (error.code == ErrorCode::ClusterMismatch && error.committed == Committed::No)
}

/// Whether the responding node has itself been removed from the cluster, in which case other nodes can still be
/// tried. A *request* that is rejected because its id was removed has the code `Membership` instead.
pub(super) fn was_removed(error: &Error) -> bool {
    error.code == ErrorCode::Removed && error.committed == Committed::No
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_a_diverged_node_has_not_accepted_goes_to_another() {
        for (committed, expected) in [(Committed::No, true), (Committed::Unknown, false), (Committed::Yes, false)] {
            let error = Error::new(ErrorCode::StateDiverged, committed, "");
            assert_eq!(ClientCall::CountsEachTime(&Request::StepDown).needs_other_node(&error), expected);
        }
    }

    #[test]
    fn what_counts_once_is_asked_again_until_its_fate_is_known() {
        use ErrorCode::*;
        let new = Error::new;
        let table = [
            // The error, whether a request without a session is retried, and whether an at-most-once request is.
            (new(NotLeader, Committed::No, ""), true, true),
            (new(Overloaded, Committed::No, ""), true, true),
            (new(ConnectionFailed, Committed::No, ""), true, true),
            (new(Timeout, Committed::No, ""), true, true),
            (new(LeadershipLost, Committed::Unknown, ""), false, true),
            (new(ConnectionFailed, Committed::Unknown, ""), false, true),
            (new(Timeout, Committed::Unknown, ""), false, true),
            (new(Closed, Committed::Unknown, ""), false, true),
            (new(Storage, Committed::Unknown, ""), false, true),
            (new(ResultLost, Committed::Yes, ""), false, true),
            (new(Timeout, Committed::Yes, ""), false, true),
            (new(ResultLost, Committed::Yes, "").lasting(), false, false),
            (new(ApplyFailed, Committed::Yes, ""), false, false),
            (new(SessionExpired, Committed::No, "").lasting(), false, false),
            (new(SessionExpired, Committed::Unknown, "").lasting(), false, false),
            (new(ProposalTooLarge, Committed::No, ""), false, false),
            (new(InvalidArgument, Committed::No, ""), false, false),
            (new(Tls, Committed::No, ""), false, false),
        ];
        for (error, each_time, once) in table {
            assert_eq!(ClientCall::CountsEachTime(&Request::StepDown).goes_on_after(&error), each_time, "{error:?}");
            assert_eq!(ClientCall::Harmless(&Request::OpenSession).goes_on_after(&error), once, "{error:?}");
        }
    }
}
