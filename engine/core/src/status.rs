//! The status of the core: its role, its indexes, and what it knows of its peers.

use std::collections::BTreeMap;

use raft::StateRole;

use super::Core;
use crate::types::cluster::NodeId;
use crate::types::status::{PeerStatus, Role, Status};

/// The version of this library.
pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The indexes that the node has reached. `snapshot <= core_applied` and
/// `applied <= core_applied <= commit <= last`, except while a received snapshot is being installed.
/// `applied` is below `snapshot` only while a durable state machine replays entries that it had not persisted
/// (S7, commit at start).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Positions {
    pub term: u64,
    /// The leader's id, or 0 if none is known.
    pub leader: NodeId,
    pub snapshot: u64,
    /// The index up to which the state machine has applied.
    pub applied: u64,
    /// The index up to which the core itself has acted on the log, for example on membership
    /// changes.
    pub core_applied: u64,
    pub commit: u64,
    pub last: u64,
}

impl Core {
    /// Returns the cheap part of [`Core::status`].
    pub fn positions(&self) -> Positions {
        let raft = &self.raw.raft;
        Positions {
            term: raft.term,
            leader: raft.leader_id,
            snapshot: self.snapshot_index(),
            applied: self.applied(),
            core_applied: self.core_applied,
            commit: raft.raft_log.committed,
            last: raft.raft_log.last_index(),
        }
    }

    /// Sets or clears the storage problem that the status reports.
    pub fn set_storage_error(&mut self, error: Option<String>) {
        self.storage_error = error;
    }

    pub(super) fn role(&self) -> Role {
        if self.removed.is_some() {
            return Role::Removed;
        }
        match self.raw.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Follower if self.cluster.is_learner(self.id) => Role::Learner,
            StateRole::Follower if !self.may_take_part() || !self.cluster.is_voter(self.id) => Role::Waiting,
            StateRole::Follower => Role::Follower,
        }
    }

    pub fn status(&self) -> Status {
        let raft = &self.raw.raft;
        let leads = self.is_leader();
        let last = raft.raft_log.last_index();
        let peers: BTreeMap<u64, PeerStatus> = self
            .cluster
            .members()
            .iter()
            .filter(|m| m.id != self.id)
            .map(|m| {
                let matched = leads.then(|| raft.prs().get(m.id).map(|p| p.matched)).flatten();
                let info = self.peers.info(m.id);
                let connected = info.is_some_and(|s| s.connected);
                let status = PeerStatus {
                    addr: m.addr.clone(),
                    match_index: matched,
                    lag: matched.map(|i| last.saturating_sub(i)),
                    connected,
                    last_seen: info.map(|s| self.now.saturating_sub(s.at) as f64 / 1e6),
                    refused: self.peers.refusal(m.id).filter(|_| !connected).cloned(),
                    release: info.map(|info| info.release.clone()).filter(|release| !release.is_empty()),
                };
                (m.id, status)
            })
            .collect();
        Status {
            node_id: self.id,
            addr: self.addr.clone(),
            role: self.role(),
            term: raft.term,
            leader_id: (raft.leader_id != 0).then_some(raft.leader_id),
            last_index: last,
            commit_index: raft.raft_log.committed,
            applied_index: self.applied(),
            snapshot_index: self.snapshot_index(),
            voters: self.cluster.voters.clone(),
            learners: self.cluster.learners.clone(),
            peers,
            error: self
                .failed
                .as_ref()
                .map(ToString::to_string)
                .or_else(|| self.held_back_because())
                .or_else(|| self.jump_error())
                .or_else(|| self.repair_error())
                .or_else(|| self.snapshots.catch_up.error(self.core_applied))
                .or_else(|| self.storage_error.clone())
                .or_else(|| self.rivals())
                .or_else(|| self.founders_without_version())
                .or_else(|| self.config.code_error.clone()),
            uptime: Some(self.now as f64 / 1e6),
            versions: self.version_status(),
            format: self.format_status(),
            languages: self.languages(),
            quota: self.quota_status(),
            code_notice: self.config.code_notice.clone(),
            other_code: self.other_code(),
            verification: self.verification_status(),
            repair: self.repair_status(),
            release: Some(RELEASE.to_owned()),
            certificate_expires: self.certificate_expires,
            certificate_renewal_due: self.certificate_renewal_due,
        }
    }
}
