//! How requests and internal entries get into the leader's log.

use raft::eraftpb::EntryType;

use super::Core;
use crate::disk::admission::{Admission, room_for};
use crate::graceful_stop::is_cluster_stopping;
use crate::log_cache::entry_bytes;
use crate::membership::change::Change;
use crate::membership::propose::{ChangePlan, plan_change};
use crate::own_entries::{OwnEntries, Planned};
use crate::peers::newcomers::is_growing;
use crate::prepare::hold_or_log::LogEnd;
use crate::requests::leader_transfer::Cause;
use crate::requests::operation::Operation;
use crate::requests::pending::RequestState;
use crate::types::entry::Entry;
use crate::types::entry_context::Origin;
use crate::types::entry_kind::EntryKind;
use crate::types::error::{Error, ErrorCode, Result};

/// The leader's response to a membership change or an admin command.
pub(crate) enum Proposed {
    At(u64, u64),
    /// There is nothing to append now: the cluster is already in the requested state, or the entry will follow.
    Already,
    /// The change has to wait, for example because another one is in progress.
    Later,
}

impl Core {
    /// Queues the waiting commands of this node's session, if a leader takes them. Returns whether there are any.
    pub(super) fn send_session_commands(&mut self) -> bool {
        self.requests.has_session_commands()
            && self.reaches_leader()
            && self.requests.release_session_commands(&self.local, &self.consensus, &self.pipeline)
    }

    /// Whether this node is a leader that currently accepts proposals. The bootstrap entry must exist,
    /// because it determines the version in which commands are applied (S22, versions). This node and a majority must
    /// stay to commit them (S41, graceful stop).
    pub(super) fn takes_proposals(&self) -> bool {
        let has_begun = !self.local.cluster.incarnation.is_empty() || self.peers.has_founding_entry();
        has_begun
            && self.can_append()
            && !self.is_stopping()
            && !is_cluster_stopping(&self.local, &self.consensus, &self.peers)
    }

    /// Whether this node is a leader that can append entries now. Its disk must not be hung (S4, hung disk),
    /// its log must have room, and no leadership transfer may be in progress.
    fn can_append(&self) -> bool {
        self.consensus.is_leader()
            && self.consensus.transferee().is_none()
            && !self.writes.hung()
            && !self.snapshots.waits_for_snapshot(&self.local)
            && !self.repairs.is_draining()
            && self.local.cluster.is_voter(self.local.id)
    }

    /// Whether there is a leader that takes proposals from this node now.
    fn reaches_leader(&self) -> bool {
        let leader = self.consensus.leader_id();
        self.takes_proposals()
            || (!self.consensus.is_leader()
                && leader != 0
                && self.peers.listens_to(&self.local, &self.consensus, leader)
                && self.peers.accepts_our_stream(leader))
    }

    /// Passes all waiting proposals to the leader: as one MsgPropose if this node leads, and otherwise as
    /// forwards.
    pub(super) fn flush_proposals(&mut self) {
        if !is_growing(&self.local) {
            return self.flush_unsent();
        }
        // Commands wait as they do without a leader (S55, listed peers).
        let commands = self.requests.take_unsent_commands();
        self.flush_unsent();
        self.requests.return_unsent(commands);
    }

    fn flush_unsent(&mut self) {
        if !self.requests.has_unsent() {
            return;
        }
        if self.consensus.is_leader() {
            let (count, bytes, _) = self.requests.unsent_sizes();
            if let Some(mut admission) = Admission::near_limit(&self.local, &self.pipeline, count, bytes) {
                let needed = room_for(&self.pipeline, count, self.requests.unsent_sizes().2.sum());
                if self.disk.must_wait(&self.local, needed, false) {
                    return;
                }
                self.requests.reject_unsent(|payload| {
                    admission.check(payload.kind, &payload.data, payload.place.is_some_and(|it| it.attempt.retry))
                });
            }
        }
        if self.takes_proposals() {
            self.append_unsent();
        } else if self.reaches_leader() {
            self.forwards.forward_unsent(&self.local, &self.consensus, &self.peers, &mut self.requests, &mut self.out);
        }
    }

    pub(super) fn log_end(&self) -> LogEnd {
        LogEnd { last_index: self.consensus.last_index(), uncommitted_bytes: self.requests.uncommitted_bytes() }
    }

    fn append_unsent(&mut self) {
        self.follow_leadership();
        let unsent = self.requests.unsent_proposals(&self.local);
        if self.prepare.reason_to_hold(&self.local, &self.peers, &self.pipeline, self.log_end(), unsent).is_some() {
            self.prepare.hold_unsent(&self.local, &mut self.requests);
        }
        let (entries, requests, others) =
            self.requests.take_unsent(&self.local, self.prepare.frozen_time(), &mut self.log_time);
        if !entries.is_empty() {
            match self.append(entries) {
                Some((first, term)) => {
                    let (id, now) = (self.local.id, self.local.now);
                    let command = |(index, request): (u64, &u64)| {
                        let command = self.requests.get(*request)?.candidate(id, now)?;
                        Some((index, command.caller, command.group))
                    };
                    self.prepare.admission.logged(now, (first..).zip(&requests).filter_map(command));
                    for (index, request) in (first..).zip(requests) {
                        self.requests.mark_appended(request, index, term);
                    }
                }
                None => {
                    // Unreachable: a leader that accepts proposals accepts these. If it does happen, they
                    // were definitely not appended, and their payloads are gone.
                    for request in requests {
                        let error = Error::not_done(ErrorCode::LeadershipLost, "raft rejected the proposal; retry it");
                        self.requests.complete(request, Err(error));
                    }
                }
            }
        }
        for request in others {
            self.propose_other(request);
        }
    }

    /// Appends entries to our own log as its leader. Returns the index of the first one, and the
    /// term.
    pub(crate) fn append(&mut self, entries: Vec<Entry>) -> Option<(u64, u64)> {
        let first = self.consensus.last_index().saturating_add(1);
        let entries = self.consensus.propose(entries)?;
        let bytes: u64 = entries.iter().map(|e| e.data.len() as u64).sum();
        self.disk.note_accepted(entry_bytes(entries.len() as u64, bytes));
        if let Some(disk) = &mut self.local.disk {
            disk.room = disk.room.less(room_for(&self.pipeline, entries.len() as u64, bytes));
        }
        self.follow_leadership();
        self.prepare.note_own_entries(&self.local, &mut self.pipeline, &mut self.out, &entries);
        self.consensus.keep_payloads(entries);
        self.requests.bytes_appended(bytes);
        Some((first, self.consensus.term()))
    }

    /// Appends an internal entry on behalf of a request, which completes when its node applies the entry.
    pub(super) fn append_request(&mut self, kind: EntryKind, data: Vec<u8>, origin: Origin) -> Proposed {
        let is_change = kind == EntryKind::ChangeMembers;
        let entry_type = if is_change { EntryType::EntryConfChangeV2 } else { EntryType::EntryNormal } as i32;
        let entry = Entry {
            entry_type,
            data: data.into(),
            context: self.log_time.context(&self.local, self.prepare.frozen_time(), kind, origin),
            ..Entry::default()
        };
        let Some((index, term)) = self.append(vec![entry]) else { return Proposed::Later };
        self.commit_coalescer.note_entry_for_all(&self.consensus, index);
        Proposed::At(index, term)
    }

    pub(super) fn append_planned(&mut self, kind: EntryKind, planned: Planned, origin: Origin) -> Proposed {
        match planned {
            Planned::Entry(data) => self.append_request(kind, data, origin),
            Planned::Already => Proposed::Already,
            Planned::Later => Proposed::Later,
        }
    }

    /// Proposes a membership change, an admin command or a leader transfer. Only a leader can do this, one at a time.
    fn propose_other(&mut self, request: u64) {
        let Some(pending) = self.requests.get(request) else { return };
        let origin = self.local.origin(request);
        let proposed = match &pending.operation {
            Operation::Change(change) => self.propose_requested_change(&change.clone(), origin),
            Operation::Admin(command) => self.propose_admin(*command, origin),
            Operation::Transfer(to) => {
                let Core { local, consensus, peers, transfers, .. } = self;
                return match transfers.transfer_leadership(local, consensus, peers, *to, Cause::Request) {
                    Ok(target) => {
                        transfers.await_transfer(local, consensus, &mut self.requests, request, target, false)
                    }
                    Err(error) => self.requests.complete(request, Err(error)),
                };
            }
            _ => return,
        };
        match proposed {
            Ok(Proposed::At(index, term)) => {
                self.requests.mark_appended(request, index, term);
                self.requests.await_goals(request, u64::MAX, None);
            }
            Ok(Proposed::Already) => self.taken_without_entry(request, self.consensus.term(), self.local.core_applied),
            Ok(Proposed::Later) => self.requests.retry_later(request),
            Err(error) => self.requests.complete(request, Err(error)),
        }
    }

    /// Continues a request that the leader of `term` has accepted without an entry, when it had applied up to `index`.
    pub(super) fn taken_without_entry(&mut self, request: u64, term: u64, index: u64) {
        let Some(pending) = self.requests.get(request) else { return };
        match pending.operation {
            Operation::Admin(command) if command.needs_machine() => {
                self.reads.await_machine(&self.pipeline, &mut self.requests, &mut self.queries, request, index)
            }
            // The leader appends the entry later. The request completes when this node applies it.
            Operation::Admin(_) => self.requests.set_state(request, RequestState::Forwarded { term }),
            _ => {
                self.requests.await_goals(request, index, Some(RequestState::AwaitingEffect));
                self.requests.check_goals(&self.local);
            }
        }
    }

    /// Returns an empty list for a feature's internal entries.
    pub(crate) fn own_entries(&self) -> OwnEntries {
        OwnEntries::new(self.can_append(), self.consensus.last_index())
    }

    pub(crate) fn append_own(&mut self, entries: OwnEntries) {
        for (kind, data) in entries.into_entries() {
            if matches!(self.append_request(kind, data, self.local.origin(u64::MAX)), Proposed::Later) {
                // Unreachable: a leader that can append does append. The feature now counts on an entry that is missing.
                let text = "raft rejected an internal entry; please report this bug";
                self.fail(Error::unknown(ErrorCode::Internal, text));
            }
        }
    }

    pub(super) fn propose_requested_change(&mut self, change: &Change, origin: Origin) -> Result<Proposed> {
        let proposed = self.propose_change(change, origin)?;
        self.growth.note_request(&self.local, change);
        Ok(proposed)
    }

    pub(super) fn propose_change(&mut self, change: &Change, origin: Origin) -> Result<Proposed> {
        let planned = match plan_change(&self.local, &self.consensus, &self.peers, change)? {
            ChangePlan::Planned(planned) => planned,
            ChangePlan::TransferFirst(leaving) => {
                let successor =
                    self.transfers.ranking.successor(&self.local, &self.consensus, &self.peers, &leaving)?;
                self.transfers.transfer_leadership(
                    &self.local,
                    &mut self.consensus,
                    &self.peers,
                    successor,
                    Cause::Ranking,
                )?;
                Planned::Later
            }
        };
        Ok(self.append_planned(EntryKind::ChangeMembers, planned, origin))
    }
}
