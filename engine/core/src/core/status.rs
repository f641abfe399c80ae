//! The status of the core: its role, its indexes, and what it knows of its peers.

use std::collections::BTreeMap;

use raft::StateRole;

use super::Core;
use crate::canary::canary_status;
use crate::compatibility::{switch_blocker, switch_check_index};
use crate::consensus::Consensus;
use crate::erasure::erasure_status;
use crate::library_format::format_status;
use crate::local::Local;
use crate::peers::bootstrap::founders_without_version;
use crate::peers::languages::languages;
use crate::peers::newcomers::{is_growing, newcomers};
use crate::peers::table::PeerTable;
use crate::peers::table::other_code;
use crate::prepare::quota::{enforced_quota, quota};
use crate::types::cluster::NodeId;
use crate::types::prepare::{SlowCall, SlowCallState};
use crate::types::status::{PeerStatus, QuotaStatus, Resource, Role, ShareStatus, Status};
use crate::types::wire::RELEASE;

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
    /// The index up to which this node's log is on disk.
    pub persisted: u64,
    pub last: u64,
}

pub(super) fn role(local: &Local, consensus: &Consensus, peers: &PeerTable) -> Role {
    if local.removed.is_some() {
        return Role::Removed;
    }
    if peers.has_unconfirmed_move() {
        return Role::Waiting;
    }
    match consensus.role() {
        StateRole::Leader => Role::Leader,
        StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
        StateRole::Follower if local.cluster.is_learner(local.id) => Role::Learner,
        StateRole::Follower if !peers.may_take_part(local, consensus) || !local.cluster.is_voter(local.id) => {
            Role::Waiting
        }
        StateRole::Follower => Role::Follower,
    }
}

/// Adds a slow call to the state machine's own text. A blocked state machine could not report it.
fn with_call(text: Option<&str>, call: Option<&SlowCall>) -> Option<String> {
    match (call, text) {
        (Some(call), Some(text)) => Some(format!("{call}. Also, {text}")),
        (Some(call), None) => Some(call.to_string()),
        (None, text) => text.map(str::to_owned),
    }
}

impl Core {
    /// Returns the cheap part of [`Core::status`].
    pub fn positions(&self) -> Positions {
        Positions {
            term: self.consensus.term(),
            leader: self.consensus.leader_id(),
            snapshot: self.consensus.snapshot_index(),
            applied: self.applied(),
            core_applied: self.local.core_applied,
            commit: self.consensus.commit_index(),
            persisted: self.consensus.persisted_index(),
            last: self.consensus.last_index(),
        }
    }

    /// The members' addresses for clients. It omits any that this node would not dial itself (S50,
    /// running copies).
    pub fn published_addrs(&self) -> BTreeMap<NodeId, String> {
        let members = self.local.cluster.members().iter();
        let addrs = members.map(|member| (member.id, self.peers.published_addr(&self.local, member)));
        addrs.filter(|(_, addr)| !addr.is_empty()).collect()
    }

    pub fn status(&self) -> Status {
        let leads = self.consensus.is_leader();
        let last = self.consensus.last_index();
        let peers: BTreeMap<u64, PeerStatus> = self
            .local
            .cluster
            .members()
            .iter()
            .filter(|m| m.id != self.local.id)
            .map(|m| {
                let matched = leads.then(|| self.consensus.progress(m.id).map(|p| p.matched)).flatten();
                let info = self.peers.info(m.id);
                let connected = info.is_some_and(|s| s.connected);
                let refused = self.peers.refusal(m.id).filter(|_| !connected).cloned();
                let connection_error = self.connection_errors.get(&m.id).cloned();
                let connection_error = connection_error
                    .or_else(|| self.peers.why_not_dialled(&self.local, m))
                    .filter(|_| !connected && refused.is_none());
                let status = PeerStatus {
                    addr: self.peers.published_addr(&self.local, m),
                    match_index: matched,
                    lag: matched.map(|i| last.saturating_sub(i)),
                    connected,
                    last_seen: info.map(|s| self.local.now.saturating_sub(s.at) as f64 / 1e6),
                    refused,
                    connection_error,
                    release: info.map(|info| info.release.clone()),
                };
                (m.id, status)
            })
            .collect();
        let replaced = &self.snapshots.catch_up.replaced;
        let engine_shares = self.budget.iter().flat_map(|budget| budget.shares());
        let memory = |name: &str, limit, used| ShareStatus {
            resource: Resource::Memory,
            name: name.into(),
            limit,
            used: Some(used),
            within: None,
        };
        let limit = self.local.config.log_cache_size;
        // What exceeds the limit counts as `buffers`.
        let log_cache = memory("log_cache", limit, self.consensus.log().cached_bytes().min(limit));
        let cached_results =
            memory("cached_results", self.local.config.max_cached_result_bytes, self.pipeline.sessions.result_bytes());
        let slow_call = self.running_slow_call().or_else(|| self.calls.ended_report(&self.local));
        let stuck_call = slow_call.as_ref().filter(|call| call.state == SlowCallState::Stuck);
        Status {
            node_id: self.local.id,
            addr: self.local.addr.clone(),
            role: role(&self.local, &self.consensus, &self.peers),
            term: self.consensus.term(),
            leader_id: (self.consensus.leader_id() != 0).then_some(self.consensus.leader_id()),
            last_index: last,
            commit_index: self.consensus.commit_index(),
            applied_index: self.applied(),
            snapshot_index: self.consensus.snapshot_index(),
            voters: self.local.cluster.voters.clone(),
            learners: self.local.cluster.learners.clone(),
            peers,
            error: self
                .local
                .failed
                .as_ref()
                .map(ToString::to_string)
                .or_else(|| self.program.held_back_because(&self.local))
                .or_else(|| self.disk.error(&self.local))
                .or_else(|| self.snapshots.jump_error(&self.local, &self.consensus))
                .or_else(|| self.repairs.error(&self.local, &self.consensus, &self.peers, &self.pipeline))
                .or_else(|| self.snapshots.catch_up.error(self.local.core_applied))
                .or_else(|| self.disk.transfer_error(&self.consensus))
                .or_else(|| self.peers.old_release_notice(&self.local, &self.consensus))
                .or_else(|| self.peers.rivals(&self.local, &self.consensus))
                .or_else(|| founders_without_version(&self.local, &self.peers))
                .or_else(|| self.peers_notice())
                .or_else(|| self.local.config.code_error.clone()),
            cluster: self.local.identity.incarnation.map(|id| id.to_string()),
            log_time_ahead: self.log_time.seconds_ahead(&self.local),
            uptime: Some(self.local.now as f64 / 1e6),
            versions: self.program.version_status(&self.local, &self.peers),
            format: format_status(&self.local, &self.peers),
            languages: languages(&self.local, &self.peers),
            quota: self.quota_status(),
            disk: self.disk.status(),
            code_notice: self.local.config.code_notice.clone(),
            store_notice: with_call(self.local.config.store_notice.as_deref(), slow_call.as_ref()),
            store_alarm: with_call(self.local.config.store_alarm.as_deref(), stuck_call),
            switch_blocker: switch_blocker(&self.local).cloned(),
            switch_check_index: switch_check_index(&self.local),
            other_code: other_code(&self.local, &self.peers),
            canary: canary_status(&self.local),
            outvoted: self.local.identity.releases.outvoted.clone().filter(|_| !self.local.has_invalid_state()),
            verification: self.checks.status(&self.local, &self.consensus, &self.peers, replaced),
            repair: self.repairs.status(&self.local, &self.consensus, &self.peers, &self.pipeline),
            erasure: erasure_status(&self.local, &self.peers, &self.pipeline, || self.erasure_report()),
            release: Some(RELEASE.to_owned()),
            security: self.security,
            certificate_expires: self.certificate_expires,
            certificate_renewal_due: self.certificate_renewal_due,
            certificate_path: self.certificate_path.clone(),
            replies: self.budget.as_ref().map(|budget| budget.reply_status()),
            shares: engine_shares
                .chain([log_cache, cached_results])
                .chain(self.disk.shares(&self.local))
                .chain(self.local.config.shares.iter().cloned())
                .collect(),
            slow_members: self.transfers.ranking.slow_members(&self.local, &self.peers),
            overloaded: self.prepare.admission.status.is_overloaded(self.local.now),
            sustained_overload: self.prepare.admission.status.is_sustained(self.local.now),
            overload_timeouts: self.prepare.admission.status.timeouts,
            failing_tasks: self.failing_tasks.clone(),
            awaited_voters: self.awaited_voters(),
        }
    }

    /// Explains why this node's `peers` keep it from serving, if they do.
    pub fn peers_notice(&self) -> Option<String> {
        let Core { local, consensus, peers, .. } = self;
        if is_growing(local) && !peers.has_unconfirmed_move() {
            return peers.growth_notice(local);
        }
        peers.move_notice(local).or_else(|| peers.bootstrap_notice(local, consensus, &self.connection_errors))
    }

    /// The voters in `peers` without which this node bootstraps no cluster, or accepts no writes.
    pub fn awaited_voters(&self) -> Vec<NodeId> {
        match is_growing(&self.local) {
            true => newcomers(&self.local).map(|(id, _)| id).collect(),
            false => self.peers.missing_founders(&self.local, &self.consensus).map(|(id, _)| id).collect(),
        }
    }

    /// `None` if the state machine reports no size.
    pub fn quota_status(&self) -> Option<QuotaStatus> {
        let size = self.pipeline.state_size?;
        let limit = quota(&self.local, &self.peers).map(|quota| quota.bytes);
        Some(QuotaStatus { size, limit, enforced: enforced_quota(&self.local, &self.peers).is_some() })
    }
}
