//! Changes to this node's cluster state and identity, and what the features must do about them.

use std::collections::VecDeque;
use std::sync::Arc;

use super::Core;
use crate::peers::handshake::was_removed;
use crate::types::cluster::{ClusterState, NodeId, Uid};
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::request::Ticket;
use crate::types::status::Event;

impl Core {
    /// Applies an entry's change to the cluster state.
    pub(crate) fn change_cluster(&mut self, index: u64, change: impl FnOnce(&mut ClusterState)) {
        let mut cluster = ClusterState::clone(&self.local.cluster);
        change(&mut cluster);
        self.set_cluster(index, cluster);
    }

    pub(crate) fn set_cluster(&mut self, index: u64, cluster: ClusterState) {
        let before = std::mem::replace(&mut self.local.cluster, Arc::new(cluster));
        self.local.cluster_history.push_back((index, Arc::clone(&self.local.cluster)));
        self.own_address.changed(index, self.local.id, &self.local.addr, &self.local.cluster);
        self.leave_replayed_addresses(&before);
        self.writes.cluster_changed();
        let members_changed = before.members() != self.local.cluster.members();
        if members_changed
            || before.voters != self.local.cluster.voters
            || before.learners != self.local.cluster.learners
        {
            self.out.events.push(Event::MembersChanged {
                index,
                voters: self.local.cluster.voters.clone(),
                learners: self.local.cluster.learners.clone(),
                addresses: self.local.cluster.members().iter().map(|m| (m.id, m.addr.clone())).collect(),
            });
        }
        let gone: Vec<NodeId> = before.member_ids().filter(|id| self.local.cluster.is_removed(*id)).collect();
        for gone in gone {
            if gone == self.local.id {
                self.note_removed(was_removed(self.local.id));
            } else {
                self.out.disconnect.push(gone);
            }
        }
        if before.incarnation.is_empty() && !self.local.cluster.incarnation.is_empty() {
            // The cluster has just been bootstrapped. Members that connected earlier but are not listed in
            // the bootstrap entry must repeat the handshake, so that their directories are recorded (S11, cluster
            // bootstrap).
            self.out.disconnect.extend(self.peers.without_directory(&self.local));
        }
        if members_changed {
            self.local.members_changed_at = self.local.now;
            self.peers.forget_outdated_addrs(&self.local, &before);
            self.peers.introduce_new_members(&self.local, &mut self.out, &before);
        }
        if members_changed || before.incarnation != self.local.cluster.incarnation {
            self.peers.update_dialled_peers(&self.local, &mut self.out);
        }
        if before.format() != self.local.cluster.format() {
            self.peers.disconnect_older_formats(&self.local, &mut self.out);
        }
        self.checks.announce(&self.local, &mut self.out, &before, index);
        self.program.check_support(&self.local, &self.pipeline, &mut self.requests, &mut self.out);
    }

    pub(crate) fn note_removed(&mut self, reason: String) {
        if self.local.removed.is_some() {
            return;
        }
        self.local.removed = Some(reason.clone());
        self.out.hello_changed = true;
        self.consensus.step_down();
        self.peers.disconnect_all(&mut self.out);
        self.requests.node_removed(&self.local);
        let error = Error::unknown(ErrorCode::Removed, reason);
        self.end_requests(&error);
        if self.local.config.terminate_on_remove {
            self.out.stop = Some(Ok(()));
        }
    }

    /// Binds this directory to the given cluster. The change becomes durable before any later write.
    pub(super) fn adopt(&mut self, incarnation: Uid) {
        if self.local.identity.incarnation.is_none() {
            self.local.identity.incarnation = Some(incarnation);
            self.writes.extra().identity = Some(self.local.identity.clone());
            self.out.hello_changed = true;
            if self.local.cluster.incarnation.is_empty() {
                // Other nodes bootstrapped the cluster with an entry that this node lacks. If it remained the
                // leader, it would ignore all of them, indefinitely if check_quorum is off.
                self.consensus.step_down();
            }
        }
    }

    pub(super) fn use_ticket(&mut self, ticket: &Ticket) -> Result<()> {
        if ticket.incarnation.is_empty() && ticket.peers.contains_key(&self.local.id) {
            // This is an initial member of a cluster that waits for it, and gets its id only at the bootstrap.
            return Ok(());
        }
        let incarnation = u128::from_str_radix(&ticket.incarnation, 16).map(Uid).map_err(|_| {
            Error::not_done(
                ErrorCode::InvalidArgument,
                "the ticket has no cluster id; request a new one with request_id",
            )
        })?;
        match self.local.identity.incarnation {
            Some(ours) if ours != incarnation => Err(Error::not_done(
                ErrorCode::ClusterMismatch,
                format!(
                    "this directory belongs to cluster {ours}, but the ticket is for cluster {incarnation}; use \
                     the directory of that cluster, or an empty one"
                ),
            )),
            Some(_) => Ok(()),
            None if self.local.identity.digest != 0 && !self.peers.is_barred(&self.local, &self.consensus) => {
                Err(Error::not_done(
                    ErrorCode::Membership,
                    "this node was started as an initial member; to join a cluster, start it without listing it \
                 in its own peers",
                )
                .lasting())
            }
            None => {
                if self.local.identity.digest != 0 {
                    self.abandon_bootstrap();
                }
                self.adopt(incarnation);
                Ok(())
            }
        }?;
        if self.local.cluster.members().is_empty() {
            self.peers.learn_from_ticket(&self.local, &mut self.out, ticket);
        }
        Ok(())
    }

    /// Abandons this node's own bootstrap, because a cluster with different initial members has recorded it.
    /// This node has never voted, and the initial membership in its log is discarded.
    pub(super) fn abandon_bootstrap(&mut self) {
        self.local.identity.digest = 0;
        self.local.initial.clear();
        self.peers.forget_rivals();
        self.local.cluster = Arc::new(ClusterState::default());
        self.local.cluster_history = VecDeque::from([(self.local.core_applied, Arc::clone(&self.local.cluster))]);
        self.writes.cluster_changed();
        self.peers.update_dialled_peers(&self.local, &mut self.out);
    }
}
