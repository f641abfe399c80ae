//! Restarting a node whose command outcomes differed from the majority's (S17 divergence).
//!
//! Such a node's log is intact; only its state is wrong. So it restarts from a state before the command at
//! which it diverged. It serves no reads and takes no snapshots until the command's new outcome is verified.
//! It does not start from a state that includes that command.

use crate::types::error::{Committed, Error, ErrorCode, Result};

/// Whether a node that diverged at `diverged_at` may start. `applied` is the state machine's applied index,
/// `durable` says whether it keeps its own state, and `snapshot` is the index of the log's snapshot.
pub(crate) fn may_restart(diverged_at: u64, (applied, durable): (u64, bool), snapshot: u64) -> Result<()> {
    // A durable state machine may be before the command while the snapshot is after it. That snapshot would
    // be restored later, or sent to other nodes.
    let begins = applied.max(snapshot);
    if begins < diverged_at {
        return Ok(());
    }
    let text = format!(
        "the command at index {diverged_at} had a different outcome here than on the majority, and the state \
         that this node would start from (index {begins}) already includes it; {}",
        remedy(diverged_at, snapshot, durable)
    );
    Err(Error::new(ErrorCode::StateDiverged, Committed::No, text).with_index(diverged_at))
}

/// Returns the advice for repairing a node that diverged at `diverged_at`.
pub(crate) fn remedy(diverged_at: u64, snapshot: u64, durable: bool) -> &'static str {
    match (snapshot >= diverged_at, durable) {
        (true, true) => {
            "remove this member, and let it join again under a new id, with an empty directory and an empty store"
        }
        (true, false) => "remove this member, and let it join again under a new id, with an empty directory",
        (false, true) => {
            "restart it with an empty store (one whose applied_index is 0), which it rebuilds from its \
             snapshot and log"
        }
        (false, false) => "restart it, which rebuilds its state from its snapshot and log",
    }
}
