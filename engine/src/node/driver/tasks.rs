//! Derives the outcomes of the core's background work from what passes through the driver.

use std::collections::BTreeMap;

use crate::cluster::NodeId;
use crate::status::{Event, FailingTask, Status};
use crate::tasks::TaskFailures;
use crate::tasks::TaskOutcome::{self, Failed, Stuck, Succeeded};
use crate::verification::SliceDigest;

#[derive(Default)]
pub(super) struct Tasks {
    failures: TaskFailures,
    /// The peers whose last snapshot transfer has failed, with the index of that snapshot.
    failed_transfers: BTreeMap<NodeId, u64>,
    /// Whether a slice has failed in the current pass over the state.
    has_pass_failed: bool,
}

fn transfer_to(peer: NodeId) -> String {
    format!("snapshot_transfer:{peer}")
}

/// Whether the peer still waits for this node's snapshot at `index`. One that is unreachable is reported as such.
fn needs_snapshot(status: &Status, id: NodeId, index: u64) -> bool {
    let Some(peer) = status.peers.get(&id).filter(|peer| peer.connected) else { return false };
    let awaits_repair = status.repair.as_ref().is_some_and(|repair| repair.waiting_for.contains(&id));
    awaits_repair || peer.match_index.is_some_and(|matched| matched < index)
}

impl Tasks {
    pub fn report(&mut self, task: &str, outcome: TaskOutcome) {
        self.failures.report(task, outcome);
    }

    pub fn observe(&mut self, event: &Event) {
        match event {
            Event::SnapshotFailed { reason, .. } => {
                let text = format!(
                    "it cannot take snapshots, so its log grows: {reason}. Fix the cause, and check with \
                     `raftify_cli snapshot create`"
                );
                self.report("snapshot", Failed(text));
            }
            Event::SnapshotTaken { .. } | Event::SnapshotInstalled { .. } => self.report("snapshot", Succeeded),
            Event::DiskHung { .. } => {
                self.report(
                    "log_write",
                    Stuck("its disk does not respond; check the disk, or replace the node".into()),
                );
            }
            Event::DiskRecovered => self.report("log_write", Succeeded),
            _ => {}
        }
    }

    pub fn transfer_ended(&mut self, peer: NodeId, index: u64, failure: Option<String>) {
        let Some(reason) = failure else {
            self.failed_transfers.remove(&peer);
            return self.report(&transfer_to(peer), Succeeded);
        };
        self.failed_transfers.insert(peer, index);
        let text = format!("its snapshot does not reach node {peer}: {reason}. See the logs of both nodes");
        self.report(&transfer_to(peer), Failed(text));
    }

    pub fn digest_pass_began(&mut self) {
        self.has_pass_failed = false;
    }

    /// Only a whole pass counts as a success, because the same slice may fail in each one. A failure counts
    /// immediately, because an unchanged state gets no further pass.
    pub fn digested(&mut self, digest: &SliceDigest) {
        if let Some(reason) = &digest.failure {
            self.has_pass_failed = true;
            let text = format!(
                "its state is not compared with the other members': {reason}. Fix the cause, and check with \
                 `raftify_cli verify`"
            );
            self.report("state_digest", Stuck(text));
        } else if digest.next.is_empty() && !digest.abstains && !self.has_pass_failed {
            self.report("state_digest", Succeeded);
        }
    }

    /// Returns the failing tasks for this status, and forgets the transfers that are no longer needed.
    pub fn failing(&mut self, status: &Status) -> Vec<FailingTask> {
        self.failed_transfers.retain(|peer, index| {
            let is_needed = needs_snapshot(status, *peer, *index);
            if !is_needed {
                self.failures.report(&transfer_to(*peer), Succeeded);
            }
            is_needed
        });
        self.failures.failing()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_digest_is_listed_until_a_whole_pass_succeeds() {
        let mut tasks = Tasks::default();
        let first = SliceDigest { next: vec![1], ..SliceDigest::default() };
        let last = SliceDigest::default();
        tasks.digested(&SliceDigest::failed("no".into()));
        tasks.digested(&last);
        tasks.digest_pass_began();
        tasks.digested(&first);
        assert_eq!(tasks.failures.failing().len(), 1);
        tasks.digested(&last);
        assert_eq!(tasks.failures.failing(), []);
    }

    #[test]
    fn a_hung_disk_is_listed_until_it_recovers() {
        let mut tasks = Tasks::default();
        tasks.observe(&Event::DiskHung { millis: 5000 });
        assert_eq!(tasks.failures.failing()[0].name, "log_write");
        tasks.observe(&Event::DiskRecovered);
        assert_eq!(tasks.failures.failing(), []);
    }
}
