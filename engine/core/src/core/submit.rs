//! Routes each request to its feature.

use bytes::Bytes;

use super::Core;
use super::status::role;
use crate::clock::{Micros, micros};
use crate::compatibility::check_peer_format;
use crate::graceful_stop::stopping_error;
use crate::machine_versions::check_joiner;
use crate::membership::change::Change;
use crate::peers::moves::is_confirmed_by_request;
use crate::requests::operation::Operation;
use crate::requests::pending::Source;
use crate::requests::queries::check_stale_state;
use crate::types::address;
use crate::types::budget::Account;
use crate::types::error::{Error, ErrorCode};
use crate::types::raft_message::decode_message;
use crate::types::request::{NO_GROUP, Reply, Request, Ticket, Timeout, Token, group_id};

/// The maximum duration of a join with the default deadline, while a leader keeps serving this node.
const MAX_JOIN_US: Micros = 600_000_000;

impl Core {
    /// Submits a request. A later [`Core::poll`] returns its completion. `timeout` is in microseconds; `None`
    /// means no deadline.
    pub fn submit(&mut self, token: Token, request: Request, timeout: Option<Micros>) {
        if let Some(error) = self.local.not_serving() {
            return self.requests.answer(token, Err(error));
        }
        let needs_newest_state = match &request {
            Request::Query(query) => !query.stale,
            Request::ProposeInSession(..) | Request::OpenSession | Request::Read => true,
            Request::Status | Request::Snapshot | Request::AcknowledgeReplacedStates | Request::Message(_) => false,
            _ => self.is_stopping(),
        };
        if let Some(error) = self.not_following().filter(|_| needs_newest_state) {
            return self.requests.answer(token, Err(error));
        }
        match request {
            Request::ProposeInSession(..)
            | Request::OpenSession
            | Request::CloseSession(_)
            | Request::Read
            | Request::Query(_)
                if self.program.is_held_back() =>
            {
                self.requests.answer(token, self.program.held_back(&self.local).map_or(Ok(Reply::Done), Err));
            }
            Request::Propose(data) | Request::ProposeInGroup(_, data) => {
                self.propose_each(vec![(token, data)], timeout)
            }
            Request::ProposeInSession(place, data) => {
                let Core { local, consensus, pipeline, requests, .. } = self;
                let limits = requests.check_proposal_limits(local, consensus, pipeline, token, &data);
                requests.accept_within_limits(local, limits, token, Operation::InSession(place, data), timeout);
            }
            Request::OpenSession => {
                let limits = self.requests.check_pending_limit(&self.local);
                self.requests.accept_within_limits(&self.local, limits, token, Operation::OpenSession, timeout);
            }
            Request::CloseSession(id) => {
                let limits = self.requests.check_pending_limit(&self.local);
                self.requests.accept_within_limits(&self.local, limits, token, Operation::CloseSession(id), timeout);
            }
            Request::Read => match self.requests.check_pending_limit(&self.local) {
                Ok(()) => self.reads.accept_read(&self.local, &mut self.requests, token, Operation::Read, timeout),
                Err(error) => self.requests.answer(token, Err(error)),
            },
            Request::Query(query) if query.stale => {
                let role = role(&self.local, &self.consensus, &self.peers);
                let check_index = self.local.replay_check_index(self.consensus.last_index());
                let replay_end = self.roll_calls.commit_index_at_start().max(check_index);
                match check_stale_state(&self.local, role, &self.pipeline, replay_end) {
                    Ok(()) => self.queries.accept_stale(&self.local, &mut self.requests, token, query, timeout),
                    Err(error) => self.requests.answer(token, Err(error)),
                }
            }
            Request::Query(query) => {
                self.reads.accept_query(&self.local, &mut self.requests, &self.queries, token, query, timeout)
            }
            Request::ReserveId { addr } => match (!addr.is_empty()).then(|| address::dialable("addr", &addr, false)) {
                Some(Err(error)) => self.requests.answer(token, Err(error)),
                // The address may be empty: a node that does not know its address yet gives it when
                // it joins.
                _ => self.requests.reserve_id(&self.local, &self.consensus, &self.peers, token, addr, timeout),
            },
            Request::Join { id, addr, directory, learner, versions, format } => {
                let operation = Operation::Change(Change::join(id, &addr, &directory, learner));
                let allowed =
                    check_peer_format(&self.local, id, format).and_then(|()| check_joiner(&self.local, id, &versions));
                self.requests.accept_within_limits(&self.local, allowed, token, operation, timeout);
            }
            Request::Admin(command) => {
                let timeout = timeout.or(command.needs_deadline().then(|| self.local.patience_for_leader()));
                self.requests.accept(&self.local, token, Operation::Admin(command), timeout);
            }
            Request::AcknowledgeReplacedStates => {
                let states = std::mem::take(&mut self.snapshots.catch_up.replaced);
                self.out.acknowledged.extend(states.iter().map(|state| state.backup.clone().into()));
                self.requests.answer(token, Ok(Reply::Text(serde_json::json!(states).to_string())));
            }
            Request::ChangeMembers(changes) => {
                if is_confirmed_by_request(&self.local, &changes) {
                    self.confirm_move();
                }
                self.requests.accept(&self.local, token, Operation::Change(Change::of(&changes)), timeout)
            }
            Request::Leave => self.requests.accept_leave(&self.local, token, timeout),
            Request::TransferLeader(to) => {
                self.requests.accept(&self.local, token, Operation::Transfer(to.unwrap_or(0)), timeout)
            }
            Request::StepDown => {
                let result = if self.consensus.is_leader() {
                    self.consensus.step_down();
                    self.transfers.ranking.has_stepped_down = true;
                    Ok(Reply::Done)
                } else {
                    let text = format!("node {}: only the leader can step down", self.local.id);
                    let leader = self.peers.leader_hint(&self.local, &self.consensus);
                    Err(Error::not_done(ErrorCode::NotLeader, text).with_leader(leader))
                };
                self.requests.answer(token, result);
            }
            Request::Snapshot if self.local.has_invalid_state() => {
                self.requests.answer(token, self.program.held_back(&self.local).map_or(Ok(Reply::Done), Err));
            }
            Request::Snapshot => {
                if let Some(error) = self.final_snapshot_error() {
                    return self.requests.answer(token, Err(error));
                }
                match self.checks_files {
                    true => self.snapshots.ask_after_check(self.requests.next_number()),
                    false => self.snapshots.ask(self.requests.next_number()),
                }
                self.requests.accept(&self.local, token, Operation::Snapshot, timeout);
            }
            Request::Message(bytes) => {
                // The message is untrusted, so bound its decoded size.
                let len = bytes.len();
                let result = match decode_message(&bytes.into(), len) {
                    Ok(received) => {
                        self.receive(received.head.from, received);
                        Ok(Reply::Done)
                    }
                    Err(e) => {
                        let text = format!("not a valid raft message: {}", e.message());
                        Err(Error::not_done(ErrorCode::InvalidArgument, text))
                    }
                };
                self.requests.answer(token, result);
            }
            Request::Status => {
                let text = serde_json::to_string(&self.status())
                    .map_err(|e| Error::unknown(ErrorCode::Internal, format!("cannot encode the status: {e}")));
                self.requests.answer(token, text.map(Reply::Text));
            }
        }
    }

    /// Returns why this node will not get the newest entries, so that calls must go to another member.
    fn not_following(&self) -> Option<Error> {
        // A closing leader still serves its open transaction.
        match self.is_stopping() || (self.is_closing() && !self.is_leader()) {
            true => Some(stopping_error(self.local.id)),
            false => self.disk.not_serving(&self.local, &self.consensus),
        }
    }

    /// Like [`Core::submit`], for the client with this account. Clients take turns (S39, admission).
    pub fn submit_for(&mut self, client: &Account, token: Token, request: Request, timeout: Option<Micros>) {
        let number = self.requests.next_number();
        let source = Source::of_client(client, request.group());
        self.submit(token, request, timeout);
        self.requests.set_source(number, source);
    }

    /// Submits commands that the leader admits together. Each gets its own completion later.
    pub fn propose(&mut self, mut proposals: Vec<(Token, Bytes)>, timeout: Option<Micros>) {
        let first = self.requests.next_number();
        let group = if proposals.len() > 1 { group_id(self.local.start, first) } else { NO_GROUP };
        if group != NO_GROUP {
            self.requests.reject_excess_of_group(&self.local, &mut proposals);
        }
        self.propose_each(proposals, timeout);
        self.requests.set_source(first, Source { client: 0, group });
    }

    /// Submits commands that the leader admits one by one.
    pub fn propose_each(&mut self, proposals: Vec<(Token, Bytes)>, timeout: Option<Micros>) {
        self.take_commands(proposals, timeout, Operation::Command);
    }

    /// Like [`Core::propose_each`], but retries each command until its deadline, as long as its outcome can still
    /// be determined. Each is still applied at most once (`own_session`).
    pub fn propose_in_session(&mut self, proposals: Vec<(Token, Bytes)>, timeout: Option<Micros>) {
        self.take_commands(proposals, timeout, Operation::in_own_session);
    }

    fn take_commands(
        &mut self,
        proposals: Vec<(Token, Bytes)>,
        timeout: Option<Micros>,
        operation: impl Fn(Bytes) -> Operation,
    ) {
        let not_serving = self.local.not_serving().or_else(|| self.program.held_back(&self.local));
        let not_serving = not_serving.or_else(|| self.not_following());
        for (token, data) in proposals {
            if let Some(error) = &not_serving {
                self.requests.answer(token, Err(error.clone()));
                continue;
            }
            let limits =
                self.requests.check_proposal_limits(&self.local, &self.consensus, &self.pipeline, token, &data);
            self.requests.accept_within_limits(&self.local, limits, token, operation(data), timeout);
        }
    }

    /// Waits until this node is a voter or a learner, while the driver asks the cluster to add it. The
    /// default deadline only limits the wait for a leader, since transferring a large state can take longer.
    pub fn become_member(&mut self, token: Token, ticket: &Ticket, timeout: Timeout) {
        if let Err(error) = self.local.not_serving().map_or(Ok(()), Err).and_then(|()| self.use_ticket(ticket)) {
            return self.requests.answer(token, Err(error));
        }
        let (timeout, served_until) = match timeout {
            Timeout::Default => (Some(self.local.patience_for_leader()), self.local.now.saturating_add(MAX_JOIN_US)),
            Timeout::None => (None, 0),
            Timeout::After(span) => (Some(micros(span)), 0),
        };
        self.requests.accept(&self.local, token, Operation::BecomeMember { served_until }, timeout);
    }
}
