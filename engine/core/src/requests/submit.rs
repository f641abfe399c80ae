//! Routes each request to its feature.

use super::{micros, SERVED};
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::library_format::check_peer_format;
use crate::local::Local;
use crate::machine_versions::check_joiner;
use crate::membership::change::Change;
use crate::peers::table::PeerTable;
use crate::requests::operation::Operation;
use crate::requests::queries::{accept_query, check_stale_state};
use crate::status::role;
use crate::types::address;
use crate::types::error::{Error, ErrorCode};
use crate::types::raft_message::decode_message;
use crate::types::request::{Completion, Reply, Request, Ticket, Timeout, Token};
use crate::Core;

pub(crate) fn not_leader(local: &Local, consensus: &Consensus, peers: &PeerTable, message: &str) -> Error {
    Error::not_done(ErrorCode::NotLeader, format!("node {}: {message}", local.id))
        .with_leader(peers.leader_hint(local, consensus))
}

impl Core {
    /// Submits a request. A later [`Core::poll`] returns its completion. `timeout` is in microseconds; `None`
    /// means no deadline.
    pub fn submit(&mut self, token: Token, request: Request, timeout: Option<Micros>) {
        if let Some(error) = self.local.not_serving() {
            self.requests.completions.push(Completion { token, result: Err(error) });
            return;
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
            Request::Propose(data) => self.propose(vec![(token, data)], timeout),
            Request::ProposeInSession(place, data) => {
                self.requests.accept_within_limits(
                    &self.local,
                    self.requests.check_proposal_limits(
                        &self.local,
                        &self.consensus,
                        &self.pipeline,
                        data.len() as u64,
                    ),
                    token,
                    Operation::InSession(place, data),
                    timeout,
                );
            }
            Request::OpenSession => self.requests.accept_within_limits(
                &self.local,
                self.requests.check_pending_limit(&self.local),
                token,
                Operation::OpenSession,
                timeout,
            ),
            Request::CloseSession(session) => self.requests.accept_within_limits(
                &self.local,
                self.requests.check_pending_limit(&self.local),
                token,
                Operation::CloseSession(session),
                timeout,
            ),
            Request::Read => match self.requests.check_pending_limit(&self.local) {
                Ok(()) => self.reads.accept_read(&self.local, &mut self.requests, token, Operation::Read, timeout),
                Err(error) => self.requests.answer(token, Err(error)),
            },
            Request::Query(query) if query.stale => {
                let role = role(&self.local, &self.consensus, &self.peers);
                match check_stale_state(&self.local, role, &self.pipeline, self.roll_calls.commit_index_at_start()) {
                    Ok(()) => self.queries.accept_stale(&self.local, &mut self.requests, token, query, timeout),
                    Err(error) => self.requests.answer(token, Err(error)),
                }
            }
            Request::Query(query) => {
                accept_query(&self.local, &mut self.requests, &mut self.reads, &self.queries, token, query, timeout)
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
                self.requests.accept(&self.local, token, Operation::Change(Change::of(&changes)), timeout)
            }
            Request::Leave => {
                // A join in progress continues until this node is a member, because only a member can leave.
                self.requests.leaving = true;
                let change = Change::of(&[crate::types::request::MemberChange::Remove { id: self.local.id }]);
                self.requests.accept(&self.local, token, Operation::Change(change), timeout);
            }
            Request::TransferLeader(to) => {
                self.requests.accept(&self.local, token, Operation::Transfer(to.unwrap_or(0)), timeout)
            }
            Request::StepDown => {
                let result = if self.consensus.is_leader() {
                    self.consensus.step_down();
                    Ok(Reply::Done)
                } else {
                    Err(not_leader(&self.local, &self.consensus, &self.peers, "only the leader can step down"))
                };
                self.requests.answer(token, result);
            }
            Request::Snapshot => {
                self.snapshots.ask(self.requests.pending.next());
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

    /// Waits until this node is a voter or a learner, while the driver asks the cluster to add it. The
    /// default deadline only limits the wait for a leader, since transferring a large state can take longer.
    pub fn become_member(&mut self, token: Token, ticket: &Ticket, timeout: Timeout) {
        if let Err(error) = self.local.not_serving().map_or(Ok(()), Err).and_then(|()| self.use_ticket(ticket)) {
            self.requests.answer(token, Err(error));
            return;
        }
        let (timeout, served_until) = match timeout {
            Timeout::Default => (Some(self.local.patience_for_leader()), self.local.now.saturating_add(micros(SERVED))),
            Timeout::None => (None, 0),
            Timeout::After(span) => (Some(micros(span)), 0),
        };
        self.requests.accept(&self.local, token, Operation::BecomeMember { served_until }, timeout);
    }
}
