//! Keeps the client's windows from rejecting only a part of a `propose_many` (S39, admission).

use std::sync::{Arc, OnceLock};

use crate::request::{Group, NO_GROUP};

#[derive(Clone, Copy, PartialEq)]
enum Decision {
    Send,
    Reject,
}

/// The commands of a group share one decision, which the first to be sent or rejected makes.
/// The default is for a single request, which may always do either.
#[derive(Clone, Default)]
pub(super) struct GroupStart(Option<Arc<OnceLock<Decision>>>);

impl GroupStart {
    pub(super) fn new(group: Group) -> Self {
        GroupStart((group != NO_GROUP).then(Arc::default))
    }

    /// Decides to send the group. Returns false if a part of it was rejected.
    pub(super) fn try_send(&self) -> bool {
        self.decide(Decision::Send)
    }

    /// Decides to reject the group for overload. Returns false if a part of it was sent.
    pub(super) fn try_reject(&self) -> bool {
        self.decide(Decision::Reject)
    }

    fn decide(&self, wanted: Decision) -> bool {
        self.0.as_ref().is_none_or(|decision| *decision.get_or_init(|| wanted) == wanted)
    }
}
