//! This node's proposals: their limits, the batch that a leader appends, and whether their entries are committed.
//! A node that does not lead forwards them instead (`forward`).

use bytes::Bytes;

use super::Requests;
use super::operation::{Operation, ProposalPayload};
use super::pending::{Pending, RequestState, Source};
use crate::admission::Candidate;
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::log_time::LogTime;
use crate::peers::table::PeerTable;
use crate::types::budget::{fits_light_reserve, light_reserve, limit_for};
use crate::types::entry::Entry;
use crate::types::entry_context::note_session;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::request::{FIRST_INTERNAL_TOKEN, Token};

/// The proposals of one forward, or the unsent ones of this node.
pub(crate) struct NewProposals<Sizes, Commands> {
    pub count: u64,
    /// At least the sum of `sizes`.
    pub bytes: u64,
    pub sizes: Sizes,
    pub commands: Commands,
    pub has_retry: bool,
    /// Whether one belongs to a group of a member's own application.
    pub has_member_group: bool,
}

pub(super) fn overloaded(what: String) -> Result<()> {
    Err(Error::not_done(ErrorCode::Overloaded, format!("{what}; try again later")))
}

/// The number of requests that may be pending on a node, including the reserve for light callers.
pub(crate) fn max_pending_with_reserve(local: &Local) -> u64 {
    let setting = local.config.max_pending_proposals;
    setting.saturating_add(light_reserve(setting))
}

/// Returns how many of the first commands fit on a node that has `count` pending requests of `used` bytes.
fn count_fitting(local: &Local, commands: &[(Token, Bytes)], mut count: u64, mut used: u64) -> usize {
    let first_excess = commands.iter().position(|(_, command)| {
        let bytes = command.len() as u64;
        count = count.saturating_add(1);
        used = used.saturating_add(bytes);
        count > local.config.max_pending_proposals || used > limit_for(bytes, local.config.max_pending_bytes)
    });
    first_excess.unwrap_or(commands.len())
}

impl Requests {
    /// Queries and watches are counted separately.
    fn pending_count(&self) -> u64 {
        self.pending.len().saturating_sub(self.watches.len()).saturating_sub(self.query_count) as u64
    }

    fn check_pending_room(&self, local: &Local, bytes: u64) -> Result<()> {
        self.check_pending_limit(local)?;
        let (used, setting) = (self.bytes.all, local.config.max_pending_bytes);
        if used.saturating_add(bytes) > limit_for(bytes, setting) {
            return overloaded(format!(
                "commands of {used} bytes are pending on this node, and max_pending_bytes is {setting}"
            ));
        }
        Ok(())
    }

    /// Rejects a whole group that has no room, so that the limits do not split it. If it could never fit, its first
    /// commands stay, so that a caller who resubmits the rejected ones makes progress.
    pub(crate) fn reject_excess_of_group(&mut self, local: &Local, commands: &mut Vec<(Token, Bytes)>) {
        let (count, pending, used) = (commands.len(), self.pending_count(), self.bytes.all);
        let fitting = count_fitting(local, commands, pending, used);
        if fitting == count {
            return;
        }

        let can_ever_fit = count_fitting(local, commands, 0, 0) == count;
        let text = if can_ever_fit {
            format!(
                "{pending} requests of {used} bytes are pending on this node, so this batch would exceed \
                 max_pending_proposals or max_pending_bytes; try again later"
            )
        } else {
            format!(
                "this batch of {count} commands exceeds max_pending_proposals ({}) or max_pending_bytes ({}), so all \
                 but the first {fitting} were rejected; send the rest in smaller batches, or raise the limit",
                local.config.max_pending_proposals, local.config.max_pending_bytes
            )
        };
        let error = Error::not_done(ErrorCode::Overloaded, text);
        for (token, _) in commands.split_off(if can_ever_fit { 0 } else { fitting }) {
            self.answer(token, Err(error.clone()));
        }
    }

    /// Whether a command may exceed the limits of this node. Renewals may, and so may clients if its own application
    /// has filled them. The byte budget already keeps clients from shutting out each other.
    fn may_use_reserve(&self, local: &Local, token: Token, command: &[u8]) -> bool {
        let is_light_client = token >= FIRST_INTERNAL_TOKEN && self.bytes.calls < self.bytes.all / 2;
        (is_light_client || local.is_renewal(command))
            && self.pending_count() < max_pending_with_reserve(local)
            && fits_light_reserve(command.len() as u64, self.bytes.all, local.config.max_pending_bytes)
    }

    /// Checks that one more request, however small, may be pending.
    pub(crate) fn check_pending_limit(&self, local: &Local) -> Result<()> {
        let pending = self.pending_count();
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
        token: Token,
        command: &[u8],
    ) -> Result<()> {
        let (config, bytes) = (&local.config, command.len() as u64);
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
        let room = self.check_pending_room(local, bytes);
        if room.is_err() && !self.may_use_reserve(local, token, command) {
            return room;
        }
        let behind = consensus.committed_entries_after(pipeline.applied());
        if behind > config.max_unapplied_entries {
            return overloaded(format!(
                "the state machine is {behind} entries behind, more than max_unapplied_entries"
            ));
        }
        Ok(())
    }

    /// Whether a leader has a command of this node, whose result comes from applying its entry here.
    pub(crate) fn awaits_entries(&self) -> bool {
        self.command_states().any(|state| state != RequestState::Unsent)
    }

    /// Whether a leader has a command of this node that is not known to be committed.
    pub(crate) fn has_open_commands(&self, commit_index: u64) -> bool {
        self.command_states().any(|state| match state {
            RequestState::Forwarded { .. } => true,
            RequestState::Appended { index, .. } => index > commit_index,
            _ => false,
        })
    }

    fn command_states(&self) -> impl Iterator<Item = RequestState> + '_ {
        self.commands().map(|(_, pending)| pending.state)
    }

    /// Returns the pending commands with their numbers, oldest first.
    pub(crate) fn commands(&self) -> impl Iterator<Item = (u64, &Pending)> {
        self.pending.iter().filter(|(_, pending)| {
            matches!(pending.operation, Operation::Command(_) | Operation::InSession(..) | Operation::InOwnSession(_))
        })
    }

    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Returns the number of unsent requests, an upper bound on their total size, and the size of each.
    pub(crate) fn unsent_sizes(&self) -> (u64, u64, impl Iterator<Item = u64> + '_) {
        let unsent = self.unsent.iter().filter_map(|request| self.get(*request));
        (self.unsent.len() as u64, self.bytes.all, unsent.map(|pending| pending.operation.command_len()))
    }

    pub(crate) fn unsent_proposals<'a>(
        &'a self,
        local: &'a Local,
    ) -> NewProposals<impl Iterator<Item = u64> + 'a, impl Iterator<Item = Candidate> + 'a> {
        let unsent = || self.unsent.iter().filter_map(|request| self.get(*request));
        let (count, bytes, sizes) = self.unsent_sizes();
        NewProposals {
            count,
            bytes,
            sizes,
            commands: unsent().filter_map(|pending| pending.candidate(local.id, local.now)),
            has_retry: unsent().any(|it| matches!(it.operation, Operation::InSession(place, _) if place.attempt.retry)),
            has_member_group: unsent().any(|pending| pending.source.member_group().is_some()),
        }
    }

    /// Sets the source of the requests from number `first` on.
    pub(crate) fn set_source(&mut self, first: u64, source: Source) {
        for request in first..self.next_number() {
            if let Some(pending) = self.pending.get_mut(request) {
                pending.source = source;
            }
        }
    }

    /// Passes each unsent command to `hold`, with its request and its timeout, as if it were forwarded to the leader of
    /// `term`. An error fails the request. Other requests stay unsent.
    pub(crate) fn hand_over_unsent(
        &mut self,
        local: &Local,
        term: u64,
        mut hold: impl FnMut(u64, ProposalPayload, Source, Option<Micros>) -> Result<()>,
    ) {
        for request in std::mem::take(&mut self.unsent) {
            let Some(pending) = self.pending.get_mut(request) else { continue };
            let payload = pending.operation.proposal_payload(&self.own, |data| data.clone());
            let Some(payload) = payload.filter(|payload| payload.kind.is_batched()) else {
                self.unsent.push_back(request);
                continue;
            };
            pending.state = RequestState::Forwarded { term };
            if let Err(error) = hold(request, payload, pending.source, pending.time_left(local.now)) {
                self.complete(request, Err(error));
            }
        }
    }

    /// Fails each unsent request for which `check` returns an error.
    pub(crate) fn reject_unsent(&mut self, mut check: impl FnMut(&ProposalPayload) -> Result<()>) {
        for request in std::mem::take(&mut self.unsent) {
            let Some(pending) = self.pending.get_mut(request) else { continue };
            let payload = pending.operation.proposal_payload(&self.own, |data| data.clone());
            match payload.map_or(Ok(()), |payload| check(&payload)) {
                Ok(()) => self.unsent.push_back(request),
                Err(error) => self.complete(request, Err(error)),
            }
        }
    }

    /// Takes the commands out of the queue, until [`Self::return_unsent`] puts them back.
    pub(crate) fn take_unsent_commands(&mut self) -> Vec<u64> {
        let is_command = |request: &u64| self.pending.get(*request).is_some_and(|it| it.operation.is_command());
        let (commands, others): (Vec<u64>, Vec<u64>) =
            std::mem::take(&mut self.unsent).into_iter().partition(is_command);
        self.unsent = others.into();
        commands
    }

    pub(crate) fn return_unsent(&mut self, requests: Vec<u64>) {
        self.unsent.extend(requests);
    }

    /// Turns the unsent requests into a batch of entries, and rejects any that do not fit. Returns the entries,
    /// their requests, and the requests that must be proposed on their own.
    pub(crate) fn take_unsent(
        &mut self,
        local: &Local,
        frozen_time: Option<u64>,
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
            if command > 0 && bytes.saturating_add(command) > limit_for(command, most) {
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
            let mut context = log_time.context(local, frozen_time, kind, local.origin(request));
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

    pub(crate) fn uncommitted_bytes(&self) -> u64 {
        self.uncommitted_bytes
    }

    pub(crate) fn bytes_appended(&mut self, bytes: u64) {
        self.uncommitted_bytes = self.uncommitted_bytes.saturating_add(bytes);
    }

    pub(crate) fn bytes_committed(&mut self, bytes: u64) {
        self.uncommitted_bytes = self.uncommitted_bytes.saturating_sub(bytes);
    }

    /// Resolves the requests whose entries were appended at or below `upto`. At each index, either the
    /// request's entry or another leader's is now committed.
    pub(crate) fn settle_appended(&mut self, local: &Local, consensus: &Consensus, peers: &PeerTable, upto: u64) {
        while let Some(first) = self.appended.first_entry().filter(|first| *first.key() <= upto) {
            let (index, request) = first.remove_entry();
            let Some(pending) = self.pending.get_mut(request) else { continue };
            let RequestState::Appended { index: at, term, committed } = &mut pending.state else { continue };
            match consensus.log().known_term(index) {
                // The request has since been retried, and has a different entry.
                _ if *at != index => {}
                // A session's command can be committed without being applied. That is known only once the
                // session table reaches it.
                Some(here) if here == *term => *committed = !pending.operation.is_in_session(),
                Some(_) => {
                    let text =
                        "leadership was lost and the entry was overwritten, so it was not committed; retry the request";
                    let error = Error::not_done(ErrorCode::LeadershipLost, text).with_index(index);
                    self.complete(request, Err(error.with_leader(peers.leader_hint(local, consensus))));
                }
                // A received snapshot covers the index, so this node cannot tell which entry was there.
                None => self.result_lost(request, index),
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
        // The state machine never answers, so the commands would wait.
        core.prepare.admission.exempt(1, u64::MAX);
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

    #[test]
    fn large_commands_that_fill_the_limits_leave_room_for_a_small_one() {
        let mut core = crate::test_cores::lone_leader();
        (core.local.config.max_pending_bytes, core.local.config.max_uncommitted_size) = (2 << 20, 2 << 20);
        let sizes = [1 << 20, 1 << 20, 100 << 10, 100];
        core.propose_each((1..).zip(sizes).map(|(token, size)| (token, vec![0; size].into())).collect(), None);
        let rejected: Vec<_> = core.poll().completions.iter().map(|completion| completion.token).collect();
        assert_eq!(rejected, [3]);
    }
}
