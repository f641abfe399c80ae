//! Proposals: how a request becomes a log entry on the leader. Other nodes forward their requests to the
//! leader (`forward`).

use bytes::Bytes;
use raft::eraftpb::EntryType;

use super::operation::{Operation, ProposalPayload};
use super::pending::RequestState;
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::log_time::LogTime;
use crate::own_entries::OwnEntries;
use crate::prepare::PrepareStep;
use crate::requests::Requests;
use crate::types::entry::{Entry, EntryContext};
use crate::types::entry_context::{note_session, Context, EntryKind, Origin};
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::request::{Completion, Token};
use crate::Core;

/// A feature's decision on a membership change or an admin command.
pub(crate) enum Planned {
    /// Append an entry with this data.
    Entry(Vec<u8>),
    Already,
    Later,
}

/// The leader's response to a membership change or an admin command.
pub(crate) enum Proposed {
    At(u64, u64),
    /// There is nothing to append now: the cluster is already in the requested state, or the entry will follow.
    Already,
    /// The change has to wait, for example because another one is in progress.
    Later,
}

pub(super) fn overloaded(what: String) -> Result<()> {
    Err(Error::not_done(ErrorCode::Overloaded, format!("{what}; try again later")))
}

impl Requests {
    /// Checks that one more request, however small, may be pending.
    pub(crate) fn check_pending_limit(&self, local: &Local) -> Result<()> {
        let pending = self.pending.len().saturating_sub(self.watches.len()) as u64;
        if pending >= local.config.max_pending_proposals {
            return overloaded(format!(
                "{pending} requests are pending on this node, the limit of max_pending_proposals"
            ));
        }
        Ok(())
    }

    pub(crate) fn check_proposal_limits(
        &self,
        local: &Local,
        consensus: &Consensus,
        pipeline: &ApplyPipeline,
        bytes: u64,
    ) -> Result<()> {
        let config = &local.config;
        if bytes > config.max_proposal_size {
            return Err(Error::not_done(
                ErrorCode::ProposalTooLarge,
                format!(
                    "the command is {bytes} bytes, which exceeds max_proposal_size ({}); split the command or \
                     raise the limit",
                    config.max_proposal_size
                ),
            ));
        }
        self.check_pending_limit(local)?;
        if self.bytes.saturating_add(bytes) > config.max_pending_bytes {
            return overloaded(format!(
                "commands of {} bytes are pending on this node, and max_pending_bytes is {}",
                self.bytes, config.max_pending_bytes
            ));
        }
        let behind = consensus.commit_index().saturating_sub(pipeline.applied());
        if behind > config.max_unapplied_entries {
            return overloaded(format!(
                "the state machine is {behind} entries behind, more than max_unapplied_entries"
            ));
        }
        Ok(())
    }

    /// Turns the unsent requests into a batch of entries, and rejects any that do not fit. Returns the entries,
    /// their requests, and the requests that must be proposed on their own.
    fn take_unsent(
        &mut self,
        local: &Local,
        prepare: &PrepareStep,
        log_time: &mut LogTime,
    ) -> (Vec<Entry>, Vec<u64>, Vec<u64>) {
        let mut entries = Vec::with_capacity(self.unsent.len());
        let mut batched = Vec::with_capacity(self.unsent.len());
        let mut others = Vec::new();
        let mut refused = Vec::new();
        let mut bytes = self.uncommitted_bytes;
        let most = local.config.max_uncommitted_size;
        while let Some(request) = self.unsent.pop_front() {
            let Some(pending) = self.pending.get_mut(request) else { continue };
            let command = pending.operation.command_len();
            if command > 0 && bytes.saturating_add(command) > most {
                bytes = bytes.saturating_add(command);
                refused.push(request);
                continue;
            }
            let payload = pending.operation.proposal_payload(&self.own, std::mem::take);
            let Some(ProposalPayload { kind, data, place }) = payload.filter(|it| !it.goes_alone()) else {
                others.push(request);
                continue;
            };
            bytes = bytes.saturating_add(data.len() as u64);
            let mut context = log_time.context(local, prepare, kind, local.origin(request));
            if let Some(place) = place {
                note_session(&mut context, place);
            }
            entries.push(Entry { data, context, ..Entry::default() });
            batched.push(request);
        }
        for request in refused {
            let error = Error::not_done(
                ErrorCode::Overloaded,
                format!(
                    "{} bytes are waiting for a majority to store them, and max_uncommitted_size is {most}; try again \
                     later",
                    self.uncommitted_bytes
                ),
            );
            self.complete(request, Err(error));
        }
        (entries, batched, others)
    }

    pub(crate) fn mark_appended(&mut self, request: u64, index: u64, term: u64) {
        if let Some(pending) = self.pending.get_mut(request) {
            pending.state = RequestState::Appended { index, term, committed: false };
            self.appended.insert(index, request);
        }
    }
}

impl LogTime {
    pub(crate) fn context(
        &mut self,
        local: &Local,
        prepare: &PrepareStep,
        kind: EntryKind,
        origin: Origin,
    ) -> EntryContext {
        // Log time advances immediately, because the next entry may be created before raft appends this one.
        let newest = prepare.frozen_time().unwrap_or_else(|| self.next(local.wall_us, local.now));
        let time_us = if known_bugs::on(Bug::ClockGoesBack) { local.wall_us } else { newest };
        Context { kind, time_us, origin }.encode()
    }
}

impl Core {
    /// Submits commands. Each gets its own completion later.
    pub fn propose(&mut self, proposals: Vec<(Token, Bytes)>, timeout: Option<Micros>) {
        self.take_commands(proposals, timeout, Operation::Command);
    }

    /// Like [`Core::propose`], but retries each command until its deadline, as long as its outcome can still
    /// be determined. Each is still applied at most once (`own_session`).
    pub fn propose_once(&mut self, proposals: Vec<(Token, Bytes)>, timeout: Option<Micros>) {
        self.take_commands(proposals, timeout, Operation::once);
    }

    fn take_commands(
        &mut self,
        proposals: Vec<(Token, Bytes)>,
        timeout: Option<Micros>,
        operation: impl Fn(Bytes) -> Operation,
    ) {
        let not_serving = self.local.not_serving().or_else(|| self.program.held_back(&self.local));
        for (token, data) in proposals {
            if let Some(error) = &not_serving {
                self.requests.completions.push(Completion { token, result: Err(error.clone()) });
                continue;
            }
            let Core { local, consensus, pipeline, requests, .. } = self;
            requests.accept_within_limits(
                local,
                requests.check_proposal_limits(local, consensus, pipeline, data.len() as u64),
                token,
                operation(data),
                timeout,
            );
        }
    }

    /// Whether this node is a leader that currently accepts proposals. The bootstrap entry must exist,
    /// because it determines the version in which commands are applied (S22, versions).
    pub(crate) fn takes_proposals(&self) -> bool {
        let has_begun = !self.local.cluster.incarnation.is_empty() || self.peers.founding_directories.is_some();
        has_begun && self.can_append()
    }

    /// Whether this node is a leader that can append entries now. Its disk must not be hung (S4, hung disk),
    /// its log must have room, and no leadership transfer may be in progress.
    pub(crate) fn can_append(&self) -> bool {
        self.consensus.is_leader()
            && self.consensus.transferee().is_none()
            && !self.writes.hung()
            && !self.snapshots.waits_for_snapshot(&self.local)
            && !self.repairs.is_draining()
            && self.local.cluster.is_voter(self.local.id)
    }

    /// Whether there is a leader that takes proposals from this node now.
    pub(crate) fn reaches_leader(&self) -> bool {
        let leader = self.consensus.leader_id();
        let listens = || self.peers.info(leader).is_some_and(|info| info.listener.is_some());
        self.takes_proposals()
            || (!self.consensus.is_leader()
                && leader != 0
                && self.peers.listens_to(&self.local, &self.consensus, leader)
                && listens())
    }

    /// Passes all waiting proposals to the leader: as one MsgPropose if this node leads, and otherwise as
    /// forwards.
    pub(crate) fn flush_proposals(&mut self) {
        if self.requests.unsent.is_empty() {
            return;
        }
        if self.takes_proposals() {
            self.append_unsent();
        } else if !self.consensus.is_leader()
            && self.consensus.leader_id() != 0
            && self.peers.listens_to(&self.local, &self.consensus, self.consensus.leader_id())
        {
            self.forwards.forward_unsent(&self.local, &self.consensus, &self.peers, &mut self.requests, &mut self.out);
        }
    }

    fn append_unsent(&mut self) {
        self.follow_leadership();
        let unsent = self.requests.unsent.iter().filter_map(|request| self.requests.pending.get(*request));
        if self.prepare.holds_commands(
            &self.local,
            &self.peers,
            &self.pipeline,
            self.requests.unsent.len() as u64,
            self.requests.bytes,
            unsent.map(|pending| pending.operation.command_len()),
        ) {
            self.prepare.hold_unsent(&self.local, &mut self.requests);
        }
        let (entries, requests, others) = self.requests.take_unsent(&self.local, &self.prepare, &mut self.log_time);
        if !entries.is_empty() {
            match self.append(entries) {
                Some((first, term)) => {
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
        self.follow_leadership();
        self.prepare.note_own_entries(&self.local, &mut self.pipeline, &mut self.out, &entries);
        self.consensus.keep_payloads(entries);
        self.requests.uncommitted_bytes = self.requests.uncommitted_bytes.saturating_add(bytes);
        Some((first, self.consensus.term()))
    }

    /// Appends an internal entry on behalf of a request, which completes when its node applies the entry.
    pub(crate) fn append_request(&mut self, kind: EntryKind, data: Vec<u8>, origin: Origin) -> Proposed {
        let is_change = kind == EntryKind::ChangeMembers;
        let entry_type = if is_change { EntryType::EntryConfChangeV2 } else { EntryType::EntryNormal } as i32;
        let entry = Entry {
            entry_type,
            data: data.into(),
            context: self.log_time.context(&self.local, &self.prepare, kind, origin),
            ..Entry::default()
        };
        let Some((index, term)) = self.append(vec![entry]) else { return Proposed::Later };
        self.commit_coalescer.note_entry_for_all(&self.consensus, index);
        Proposed::At(index, term)
    }

    pub(crate) fn append_planned(&mut self, kind: EntryKind, planned: Planned, origin: Origin) -> Proposed {
        match planned {
            Planned::Entry(data) => self.append_request(kind, data, origin),
            Planned::Already => Proposed::Already,
            Planned::Later => Proposed::Later,
        }
    }

    /// Proposes a membership change, an admin command or a leader transfer. Only a leader can do this, one at a time.
    fn propose_other(&mut self, request: u64) {
        let Some(pending) = self.requests.pending.get(request) else { return };
        let origin = self.local.origin(request);
        let proposed = match &pending.operation {
            Operation::Change(change) => self.propose_change(&change.clone(), origin),
            Operation::Admin(command) => self.propose_admin(*command, origin),
            Operation::Transfer(to) => {
                let to = *to;
                return match self.transfers.transfer_leadership(&self.local, &mut self.consensus, &self.peers, to) {
                    Ok(target) => self.transfers.await_transfer(
                        &self.local,
                        &self.consensus,
                        &mut self.requests,
                        request,
                        target,
                        false,
                    ),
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
            Ok(Proposed::Later) => self.requests.later.push(request),
            Err(error) => self.requests.complete(request, Err(error)),
        }
    }

    /// Continues a request that the leader of `term` has accepted without an entry, when it had applied up to `index`.
    pub(super) fn taken_without_entry(&mut self, request: u64, term: u64, index: u64) {
        let Some(pending) = self.requests.pending.get_mut(request) else { return };
        match pending.operation {
            Operation::Admin(command) if command.needs_machine() => {
                self.reads.await_machine(&self.pipeline, &mut self.requests, &mut self.queries, request, index)
            }
            // The leader appends the entry later. The request completes when this node applies it.
            Operation::Admin(_) => pending.state = RequestState::Forwarded { term },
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
                self.fail(Error::unknown(
                    ErrorCode::Internal,
                    "raft rejected an internal entry; please report this bug",
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::MessageType;

    use crate::test_cores::{leader, lone_leader, message, sent};
    use crate::types::request::Request;

    #[test]
    fn committed_entries_free_the_uncommitted_limit() {
        let mut core = lone_leader();
        core.local.config.max_uncommitted_size = 10;
        for token in 1..=20 {
            core.submit(token, Request::Propose("sixsix".into()), None);
            loop {
                let actions = core.poll();
                assert!(actions.completions.is_empty(), "{:?}", actions.completions);
                let Some(write) = actions.writes.last() else { break };
                core.written(write.number);
            }
        }
        assert_eq!(core.positions().commit, 10 + 20);
    }

    /// The old entries may have been overwritten, in which case nothing would ever release their share of the
    /// limit.
    #[test]
    fn entries_of_an_earlier_term_do_not_count_against_the_uncommitted_limit() {
        let mut core = leader(3, true);
        core.local.config.max_uncommitted_size = 10;
        core.submit(1, Request::Propose("sixsix".into()), None);
        sent(&mut core);
        core.receive(2, message(MessageType::MsgHeartbeat, 2, 4));
        sent(&mut core);
        core.consensus.raft().become_candidate();
        core.consensus.raft().become_leader();
        core.submit(2, Request::Propose("sixsix".into()), None);
        let told = core.poll().completions;
        assert!(told.iter().all(|told| told.token != 2), "{told:?}");
    }
}
