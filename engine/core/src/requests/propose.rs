//! Proposals: how a request becomes a log entry on the leader. Other nodes forward their requests to the
//! leader (`forward`).
//!
//! Membership changes are proposed here too. The leader rejects a change that would lose the majority, and
//! postpones the promotion of a learner that has not caught up.

use bytes::Bytes;
use raft::eraftpb::{ConfChangeType, ConfChangeV2, EntryType, Message, MessageType};

use super::operation::{Operation, ProposalPayload};
use super::pending::RequestState;
use crate::clock::Micros;
use crate::known_bugs::{self, Bug};
use crate::log_cache::entry_context::{note_session, Context, EntryKind, Origin};
use crate::log_cache::payloads;
use crate::membership::change::{bounded, AwaitedGoals, Change, Step, StepKind};
use crate::membership::plan::plan;
use crate::types::cluster::{Member, NodeId};
use crate::types::entry::{Entry, EntryContext};
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::request::{Completion, MemberChange, Token};
use crate::Core;

/// The leader's decision on a membership change that it was asked for.
pub(crate) enum Proposed {
    At(u64, u64),
    /// The cluster is already in the requested state.
    Already,
    /// The change has to wait, for example because another one is in progress.
    Later,
}

pub(super) fn overloaded(what: String) -> Result<()> {
    Err(Error::not_done(ErrorCode::Overloaded, format!("{what}; try again later")))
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
        let not_serving = self.not_serving().or_else(|| self.held_back());
        for (token, data) in proposals {
            if let Some(error) = &not_serving {
                self.out.completions.push(Completion { token, result: Err(error.clone()) });
                continue;
            }
            self.accept_within_limits(self.check_proposal_limits(data.len() as u64), token, operation(data), timeout);
        }
    }

    /// Checks that one more request, however small, may be pending.
    pub(crate) fn check_pending_limit(&self) -> Result<()> {
        let pending = self.requests.pending.len().saturating_sub(self.watches.len()) as u64;
        if pending >= self.config.max_pending_proposals {
            return overloaded(format!("{pending} requests are pending on this node"));
        }
        Ok(())
    }

    pub(crate) fn check_proposal_limits(&self, bytes: u64) -> Result<()> {
        let config = &self.config;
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
        self.check_pending_limit()?;
        if self.requests.bytes.saturating_add(bytes) > config.max_pending_bytes {
            return overloaded(format!("commands of {} bytes are pending on this node", self.requests.bytes));
        }
        let behind = self.raw.raft.raft_log.committed.saturating_sub(self.pipeline.applied());
        if behind > config.max_unapplied_entries {
            return overloaded(format!("the state machine is {behind} entries behind"));
        }
        Ok(())
    }

    /// Whether this node is a leader that currently accepts proposals. The bootstrap entry must exist,
    /// because it determines the version in which commands are applied (S22, versions).
    pub(crate) fn takes_proposals(&self) -> bool {
        let has_begun = !self.cluster.incarnation.is_empty() || self.peers.founding_directories.is_some();
        has_begun && self.can_append()
    }

    /// Whether this node is a leader that can append entries now. Its disk must not be hung (S4, hung disk),
    /// its log must have room, and no leadership transfer may be in progress.
    fn can_append(&self) -> bool {
        self.is_leader()
            && self.raw.raft.lead_transferee.is_none()
            && !self.writes.hung()
            && !self.waits_for_snapshot()
            && !self.repairs.is_draining()
            && self.cluster.is_voter(self.id)
    }

    /// Whether there is a leader that takes proposals from this node now.
    pub(crate) fn reaches_leader(&self) -> bool {
        let leader = self.leader_id();
        let listens = || self.peers.info(leader).is_some_and(|info| info.listener.is_some());
        self.takes_proposals() || (!self.is_leader() && leader != 0 && self.listens_to(leader) && listens())
    }

    /// Passes all waiting proposals to the leader: as one MsgPropose if this node leads, and otherwise as
    /// forwards.
    pub(crate) fn flush_proposals(&mut self) {
        if self.requests.unsent.is_empty() {
            return;
        }
        if self.takes_proposals() {
            self.append_unsent();
        } else if !self.is_leader() && self.leader_id() != 0 && self.listens_to(self.leader_id()) {
            self.forward_unsent();
        }
    }

    pub(crate) fn context(&mut self, kind: EntryKind, node: NodeId, start: u64, sequence: u64) -> EntryContext {
        // Log time advances immediately, because the next entry may be created before raft appends this one.
        let newest = self.prepare.frozen_time().unwrap_or_else(|| self.log_time.next(self.wall_us, self.now));
        let time_us = if known_bugs::on(Bug::ClockGoesBack) { self.wall_us } else { newest };
        Context { kind, time_us, origin: Origin { node, start, sequence } }.encode()
    }

    fn append_unsent(&mut self) {
        if self.holds_commands(self.requests.unsent.len() as u64, self.requests.bytes) {
            self.hold_unsent();
        }
        let mut entries = Vec::with_capacity(self.requests.unsent.len());
        let mut requests = Vec::with_capacity(self.requests.unsent.len());
        let mut others = Vec::new();
        let mut refused = Vec::new();
        let mut bytes = self.requests.uncommitted_bytes;
        let most = self.config.max_uncommitted_size;
        while let Some(request) = self.requests.unsent.pop_front() {
            let Some(pending) = self.requests.pending.get_mut(request) else { continue };
            let command = pending.operation.command_len();
            if command > 0 && bytes.saturating_add(command) > most {
                bytes = bytes.saturating_add(command);
                refused.push(request);
                continue;
            }
            let payload = pending.operation.proposal_payload(&self.requests.own, std::mem::take);
            let Some(ProposalPayload { kind, data, place }) = payload.filter(|it| !it.goes_alone()) else {
                others.push(request);
                continue;
            };
            bytes = bytes.saturating_add(data.len() as u64);
            let mut context = self.context(kind, self.id, self.start, request);
            if let Some(place) = place {
                note_session(&mut context, place);
            }
            entries.push(Entry { data, context, ..Entry::default() });
            requests.push(request);
        }
        for request in refused {
            let error = Error::not_done(
                ErrorCode::Overloaded,
                format!(
                    "{} bytes are waiting for a majority to store them; try again later",
                    self.requests.uncommitted_bytes
                ),
            );
            self.complete(request, Err(error));
        }
        if !entries.is_empty() {
            match self.append(entries) {
                Some((first, term)) => {
                    for (index, request) in (first..).zip(requests) {
                        self.mark_appended(request, index, term);
                    }
                }
                None => {
                    // Unreachable: a leader that accepts proposals accepts these. If it does happen, they
                    // were definitely not appended, and their payloads are gone.
                    for request in requests {
                        let error = Error::not_done(ErrorCode::LeadershipLost, "raft rejected the proposal; retry it");
                        self.complete(request, Err(error));
                    }
                }
            }
        }
        for request in others {
            self.propose_other(request);
        }
    }

    pub(crate) fn mark_appended(&mut self, request: u64, index: u64, term: u64) {
        if let Some(pending) = self.requests.pending.get_mut(request) {
            pending.state = RequestState::Appended { index, term, committed: false };
            self.requests.appended.insert(index, request);
        }
    }

    /// Appends entries to our own log as its leader. Returns the index of the first one, and the
    /// term.
    pub(crate) fn append(&mut self, mut entries: Vec<Entry>) -> Option<(u64, u64)> {
        let count = entries.len() as u64;
        let bytes: u64 = entries.iter().map(|e| e.data.len() as u64).sum();
        let last = self.raw.raft.raft_log.last_index();
        let message = Message {
            msg_type: MessageType::MsgPropose as i32,
            from: self.id,
            entries: payloads::headers_of(&entries),
            ..Message::default()
        };
        let taken =
            self.raw.raft.step(message).is_ok() && self.raw.raft.raft_log.last_index() == last.saturating_add(count);
        if !taken {
            return None;
        }
        let term = self.raw.raft.term;
        for (entry, index) in entries.iter_mut().zip(last.saturating_add(1)..) {
            (entry.index, entry.term) = (index, term);
        }
        self.note_own_entries(&entries);
        self.payloads.add(entries);
        self.requests.uncommitted_bytes = self.requests.uncommitted_bytes.saturating_add(bytes);
        Some((last.saturating_add(1), term))
    }

    /// Proposes a membership change or a leader transfer. Only a leader can do this, one at a time.
    fn propose_other(&mut self, request: u64) {
        let Some(pending) = self.requests.pending.get(request) else { return };
        match &pending.operation {
            Operation::Change(change) => {
                let change = change.clone();
                match self.propose_change(&change, self.id, self.start, request) {
                    Ok(Proposed::At(index, term)) => {
                        self.mark_appended(request, index, term);
                        self.requests
                            .goals
                            .insert(request, AwaitedGoals { since: u64::MAX, goals: change.goals().collect() });
                    }
                    Ok(Proposed::Already) => {
                        if let Some(pending) = self.requests.pending.get_mut(request) {
                            pending.state = RequestState::AwaitingEffect;
                        }
                        self.requests.goals.insert(
                            request,
                            AwaitedGoals { since: self.core_applied, goals: change.goals().collect() },
                        );
                        self.check_goals();
                    }
                    Ok(Proposed::Later) => self.requests.later.push(request),
                    Err(error) => self.complete(request, Err(error)),
                }
            }
            Operation::SetVersion(number) => match self.propose_version(*number, self.id, self.start, request) {
                Ok(Proposed::At(index, term)) => self.mark_appended(request, index, term),
                Ok(Proposed::Already) => self.await_machine(request, self.core_applied),
                Ok(Proposed::Later) => self.requests.later.push(request),
                Err(error) => self.complete(request, Err(error)),
            },
            Operation::SetQuota(bytes) => match self.propose_quota(*bytes, self.id, self.start, request) {
                Ok(Proposed::At(index, term)) => self.mark_appended(request, index, term),
                Ok(Proposed::Already | Proposed::Later) => self.requests.later.push(request),
                Err(error) => self.complete(request, Err(error)),
            },
            Operation::Verify | Operation::Repair(_) => {
                let origin = Origin { node: self.id, start: self.start, sequence: request };
                let proposed = match pending.operation {
                    Operation::Repair(source) => self.propose_repair(source, origin),
                    _ => self.propose_verify(origin),
                };
                match proposed {
                    Ok(Proposed::At(index, term)) => self.mark_appended(request, index, term),
                    Ok(Proposed::Already) => {
                        let term = self.term();
                        if let Some(pending) = self.requests.pending.get_mut(request) {
                            pending.state = RequestState::Forwarded { term };
                        }
                    }
                    Ok(Proposed::Later) => self.requests.later.push(request),
                    Err(error) => self.complete(request, Err(error)),
                }
            }
            Operation::Transfer(to) => {
                let to = *to;
                match self.transfer_leadership(to) {
                    Ok(target) => self.await_transfer(request, target, false),
                    Err(error) => self.complete(request, Err(error)),
                }
            }
            _ => {}
        }
    }

    pub(crate) fn propose_change(
        &mut self,
        change: &Change,
        node: NodeId,
        start: u64,
        sequence: u64,
    ) -> Result<Proposed> {
        bounded(change)?;
        // Raft would turn a second change into an empty entry and still return Ok.
        if self.raw.raft.has_pending_conf() || self.cluster.is_joint() || !self.raw.raft.commit_to_current_term() {
            return Ok(Proposed::Later);
        }
        // S11, cluster bootstrap: which members have joined is known only once the bootstrap entry is applied. An
        // earlier change could leave the quorum to absent members.
        if self.cluster.incarnation.is_empty() {
            return Ok(Proposed::Later);
        }
        // A leader does not remove itself, because the others would have to wait for an election
        // timeout. It hands over leadership, and the next leader removes it.
        let leaving: Vec<NodeId> = change
            .goals()
            .filter(|(_, goal)| {
                matches!(goal, crate::membership::change::Goal::Gone | crate::membership::change::Goal::Learner)
            })
            .map(|(id, _)| id)
            .collect();
        let change = &self.postponed(change);
        let Some(planned) = plan(change, &self.cluster)? else { return Ok(Proposed::Already) };
        if leaving.contains(&self.id) {
            // The successor must not be leaving too, or the two would pass leadership back and forth forever
            // (found by seed 616821). It must also be a voter before this change: if the only voter were
            // removed in the same step, it would stop before the others learn that they can hold an election
            // without it.
            self.transfer_leadership(self.successor(&leaving)?)?;
            return Ok(Proposed::Later);
        }
        if !self.leaves_a_majority(&planned)? {
            return Ok(Proposed::Later);
        }
        let context = self.context(EntryKind::ChangeMembers, node, start, sequence);
        let data = prost_raft::Message::encode_to_vec(&planned).into();
        let entry = Entry { entry_type: EntryType::EntryConfChangeV2 as i32, data, context, ..Entry::default() };
        match self.append(vec![entry]) {
            Some((index, term)) => {
                self.note_entry_for_all(index);
                Ok(Proposed::At(index, term))
            }
            None => Ok(Proposed::Later),
        }
    }

    /// Rejects the removal of a voter if the reachable voters would no longer form a majority. Such a change
    /// could never be undone, because the cluster could not commit anything after it.
    ///
    /// Returns false if it is too early to tell: a voter may still be connecting if this node heard from it,
    /// or started, within the last election timeout.
    fn leaves_a_majority(&self, planned: &ConfChangeV2) -> Result<bool> {
        let (mut voters, mut fewer) = (self.cluster.voters.clone(), false);
        for single in &planned.changes {
            let voted = voters.contains(&single.node_id);
            voters.retain(|id| *id != single.node_id);
            if single.change_type == ConfChangeType::AddNode as i32 {
                voters.push(single.node_id);
            } else {
                fewer |= voted;
            }
        }
        let progress = |id: NodeId| self.raw.raft.prs().get(id).is_some_and(|progress| progress.recent_active);
        let up = |id: NodeId| id == self.id || progress(id) || self.peers.info(id).is_some_and(|info| info.connected);
        let down: Vec<NodeId> = voters.iter().copied().filter(|id| !up(*id)).collect();
        if !fewer || down.len().saturating_mul(2) < voters.len() {
            return Ok(true);
        }
        let patience = u64::try_from(self.config.election_timeout().as_micros()).unwrap_or(u64::MAX);
        let spoke = |id: &NodeId| self.peers.info(*id).map_or(self.began, |info| info.at);
        if down.iter().any(|id| self.now.saturating_sub(spoke(id)) <= patience) {
            return Ok(false);
        }
        Err(Error::not_done(
            ErrorCode::Membership,
            format!(
                "the remaining voters would be {voters:?}, but {down:?} cannot be reached, so there would be \
                 no majority and no leader; remove, replace or start those voters first"
            ),
        ))
    }

    /// Returns the change with promotions of lagging learners deferred: they are marked, and promoted once
    /// they catch up. A learner without the log does not vote (S11, cluster bootstrap), so as a voter it could block
    /// elections.
    fn postponed(&self, change: &Change) -> Change {
        let mut change = change.clone();
        for step in change.steps.iter_mut().filter(|s| s.kind() == StepKind::Promote) {
            let waits = self.cluster.is_learner(step.id) && !self.has_caught_up(step.id);
            if let Some(member) = self.cluster.member(step.id).filter(|_| waits) {
                *step = Step::new(StepKind::AddVoter, step.id, &member.addr);
            }
        }
        change
    }

    fn has_caught_up(&self, id: NodeId) -> bool {
        let last = self.raw.raft.raft_log.last_index();
        let progress = self.raw.raft.prs().get(id);
        progress.is_some_and(|p| p.recent_active && p.matched > 0 && last.saturating_sub(p.matched) <= 1000)
    }

    /// Promotes a learner that is marked to become a voter, once it has caught up.
    pub(crate) fn promote_learners(&mut self) {
        if !self.takes_proposals() || self.raw.raft.has_pending_conf() || self.cluster.is_joint() {
            return;
        }
        let waiting = |m: &&Member| m.promote && self.cluster.is_learner(m.id) && self.has_caught_up(m.id);
        let ready = self.cluster.members().iter().find(waiting);
        if let Some(id) = ready.map(|m| m.id) {
            // This fails only if the promotion has just become unnecessary. The next tick checks again.
            let _ = self.propose_change(&Change::of(&[MemberChange::Promote { id }]), self.id, self.start, u64::MAX);
        }
    }

    /// Appends an internal entry. Returns false if this node cannot append right now.
    pub(crate) fn append_own_entry(&mut self, kind: EntryKind, data: Vec<u8>) -> bool {
        if !self.can_append() {
            return false;
        }
        let context = self.context(kind, self.id, self.start, u64::MAX);
        match self.append(vec![Entry { data: data.into(), context, ..Entry::default() }]) {
            Some((index, _)) => {
                self.note_entry_for_all(index);
                true
            }
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conf_change_of;
    use crate::test_cores::{leader, lone_leader, message};
    use crate::types::error::Committed;
    use crate::types::request::Request;

    /// Returns the membership changes that go into the log. Every write is synced at once.
    fn changes(core: &mut Core) -> Vec<Vec<(i32, NodeId)>> {
        let mut found = Vec::new();
        loop {
            let writes = core.poll().writes;
            let Some(last) = writes.last().map(|write| write.number) else { return found };
            core.written(last);
            let entries = writes.iter().filter_map(|write| write.entries.as_ref()).flat_map(|entries| entries.iter());
            let changes = entries.filter(|e| e.entry_type != EntryType::EntryNormal as i32).filter_map(conf_change_of);
            found.extend(changes.map(|it| it.changes.iter().map(|one| (one.change_type, one.node_id)).collect()));
        }
    }

    fn acknowledge(core: &mut Core, peer: NodeId, index: u64) {
        core.receive(peer, Message { index, ..message(MessageType::MsgAppendResponse, peer, 3) });
    }

    fn add(core: &mut Core, id: NodeId) {
        let change = MemberChange::Add { id, addr: format!("h:{id}"), learner: true };
        core.submit(id, Request::ChangeMembers(vec![change]), None);
    }

    const LEARNS: i32 = ConfChangeType::AddLearnerNode as i32;
    const VOTES: i32 = ConfChangeType::AddNode as i32;

    /// Raft silently turns a change that comes too early into an empty entry.
    #[test]
    fn a_change_of_members_waits_for_the_one_before_and_for_an_entry_of_the_leaders_term() {
        let mut core = leader(3, false);
        add(&mut core, 4);
        add(&mut core, 5);
        assert!(changes(&mut core).is_empty(), "nothing of its term is committed");
        for (index, id) in [(10, 4), (11, 5)] {
            acknowledge(&mut core, 2, index);
            assert!(changes(&mut core).is_empty());
            core.tick();
            assert_eq!(changes(&mut core), [[(LEARNS, id)]]);
            core.tick();
            assert!(changes(&mut core).is_empty(), "the one of {id} is not committed");
        }
    }

    #[test]
    fn a_change_of_members_waits_until_one_configuration_decides() {
        let mut core = leader(3, true);
        let mut cluster = core.cluster().clone();
        cluster.voters_outgoing = vec![1, 2];
        core.set_cluster(10, cluster);
        add(&mut core, 4);
        assert!(changes(&mut core).is_empty());
    }

    /// Node 4 is a learner whose promotion is asked for. While it lacks the log, it would vote for
    /// nobody (S11, cluster bootstrap).
    #[test]
    fn a_learner_votes_once_it_has_caught_up() {
        let mut core = leader(3, true);
        add(&mut core, 4);
        changes(&mut core);
        acknowledge(&mut core, 2, 11);
        changes(&mut core);
        core.submit(9, Request::ChangeMembers(vec![MemberChange::Promote { id: 4 }]), None);
        assert_eq!(changes(&mut core), [[(LEARNS, 4)]], "it is marked");
        acknowledge(&mut core, 2, 12);
        changes(&mut core);
        core.propose((100..1200).map(|token| (token, Bytes::from_static(b"x"))).collect(), None);
        changes(&mut core);
        for (at, active, promoted) in [(0, true, false), (50, true, false), (800, false, false), (800, true, true)] {
            let progress = core.raw.raft.mut_prs().get_mut(4).unwrap();
            (progress.matched, progress.recent_active) = (at, active);
            core.promote_learners();
            let expected = if promoted { vec![vec![(VOTES, 4)]] } else { vec![] };
            assert_eq!(changes(&mut core), expected, "it has got to {at}, heard of: {active}");
        }
    }

    /// If the only voter were removed together with the other node's promotion, it would stop before that
    /// node learns that it can elect itself. If one request did it in two steps, its outcome could not be
    /// reported.
    #[test]
    fn the_only_voter_is_not_removed_before_another_one_can_take_over() {
        let mut core = lone_leader();
        add(&mut core, 2);
        changes(&mut core);
        let mut cluster = core.cluster().clone();
        cluster.member_mut(2).unwrap().directory = crate::types::cluster::Uid(2).to_bytes();
        core.set_cluster(core.core_applied, cluster);
        let last = core.raw.raft.raft_log.last_index();
        let progress = core.raw.raft.mut_prs().get_mut(2).unwrap();
        (progress.matched, progress.recent_active) = (last, true);
        core.submit(
            9,
            Request::ChangeMembers(vec![MemberChange::Promote { id: 2 }, MemberChange::Remove { id: 1 }]),
            None,
        );
        let refused = core.poll().completions.remove(0).result.unwrap_err();
        assert_eq!((refused.code, refused.committed, refused.lasting), (ErrorCode::Membership, Committed::No, true));
        core.submit(10, Request::ChangeMembers(vec![MemberChange::Promote { id: 2 }]), None);
        assert_eq!(changes(&mut core), [[(VOTES, 2)]]);
        acknowledge(&mut core, 2, last + 1);
        changes(&mut core);
        core.submit(11, Request::ChangeMembers(vec![MemberChange::Remove { id: 1 }]), None);
        assert!(changes(&mut core).is_empty());
        assert_eq!(core.raw.raft.lead_transferee, Some(2));
    }

    /// Node 3 is dead. A mistyped id must not end the cluster by the removal of another node.
    #[test]
    fn nobody_is_removed_without_whom_those_that_are_up_are_no_majority() {
        for (gone, refused) in [(2, true), (3, false), (1, true)] {
            let mut core = leader(3, true);
            core.raw.raft.mut_prs().get_mut(3).unwrap().recent_active = false;
            core.submit(1, Request::ChangeMembers(vec![MemberChange::Remove { id: gone }]), None);
            let ended = core.poll().completions;
            assert!(ended.is_empty(), "it may just be connecting");
            core.begin_turn(core.now + 10_000_000, 1);
            core.raw.raft.mut_prs().get_mut(3).unwrap().recent_active = false;
            core.tick();
            let ended = core.poll().completions;
            let error = ended.first().and_then(|end| end.result.as_ref().err());
            // Node 1 leads, so it would hand over first, and the next leader refuses.
            let says = error.is_some_and(|error| error.message.contains("[3] cannot be reached"));
            assert_eq!(says, refused && gone != 1, "{gone}: {error:?}");
        }
    }

    /// Without this answer, a request without a deadline would wait for ever.
    #[test]
    fn whoever_waits_for_a_voter_that_is_removed_again_hears_of_it() {
        let mut core = leader(3, true);
        let add = || vec![MemberChange::Add { id: 4, addr: "h:4".into(), learner: false }];
        core.submit(1, Request::ChangeMembers(add()), None);
        changes(&mut core);
        acknowledge(&mut core, 2, 11);
        changes(&mut core);
        // Node 4 is already on its way to be a voter.
        core.submit(2, Request::ChangeMembers(add()), None);
        core.submit(3, Request::ChangeMembers(vec![MemberChange::Remove { id: 4 }]), None);
        assert_eq!(changes(&mut core).len(), 1);
        acknowledge(&mut core, 2, 12);
        let mut ended = Vec::new();
        loop {
            let actions = core.poll();
            ended.extend(actions.completions.into_iter().map(|end| (end.token, end.result.map_err(|e| e.code).err())));
            let Some(write) = actions.writes.last() else { break };
            core.written(write.number);
        }
        ended.sort_unstable_by_key(|(token, _)| *token);
        let overtaken = Some(ErrorCode::Membership);
        assert_eq!(ended, [(1, overtaken), (2, overtaken), (3, None)]);
    }

    #[test]
    fn a_leader_that_votes_no_more_leads_no_more() {
        for change_type in [ConfChangeType::RemoveNode as i32, LEARNS] {
            let mut core = leader(3, true);
            let change = raft::eraftpb::ConfChangeSingle { change_type, node_id: 1 };
            let change = raft::eraftpb::ConfChangeV2 { changes: vec![change], ..Default::default() };
            let data = prost_raft::Message::encode_to_vec(&change).into();
            core.append(vec![Entry { entry_type: EntryType::EntryConfChangeV2 as i32, data, ..Entry::default() }]);
            changes(&mut core);
            for peer in [2, 3] {
                acknowledge(&mut core, peer, 11);
            }
            changes(&mut core);
            assert_eq!((core.cluster().voters.as_slice(), core.is_leader()), (&[2, 3][..], false));
        }
    }

    #[test]
    fn what_is_committed_makes_room_for_what_comes() {
        let mut core = lone_leader();
        core.config.max_uncommitted_size = 10;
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
    fn what_a_leader_had_under_way_takes_no_room_when_it_leads_again() {
        let mut core = leader(3, true);
        core.config.max_uncommitted_size = 10;
        core.submit(1, Request::Propose("sixsix".into()), None);
        changes(&mut core);
        core.receive(2, message(MessageType::MsgHeartbeat, 2, 4));
        changes(&mut core);
        core.raw.raft.become_candidate();
        core.raw.raft.become_leader();
        core.submit(2, Request::Propose("sixsix".into()), None);
        let told = core.poll().completions;
        assert!(told.iter().all(|told| told.token != 2), "{told:?}");
    }
}
