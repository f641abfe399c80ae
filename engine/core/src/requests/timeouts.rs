//! Fails the requests that are overdue, with an error that says what each was waiting for.

use std::collections::BTreeMap;

use super::operation::Operation;
use super::pending::{Pending, RequestState};
use super::withheld::UNCONFIRMED;
use super::{Requests, fate};
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::bootstrap::founders_without_version;
use crate::peers::newcomers::is_growing;
use crate::peers::table::PeerTable;
use crate::replication::pending_writes::PendingWrites;
use crate::types::error::{Committed, Error, ErrorCode};
use crate::types::request::Token;

/// Returns how far to extend a join with the default deadline, if a leader is serving this node.
fn still_served(local: &Local, consensus: &Consensus, peers: &PeerTable, pending: &Pending) -> Option<Micros> {
    let Operation::BecomeMember { served_until } = pending.operation else { return None };
    let leader = peers.info(consensus.leader_id())?;
    let until = leader.at.saturating_add(local.patience_for_leader()).min(served_until);
    until.checked_sub(local.now).filter(|more| *more > 0)
}

fn why_no_leader(local: &Local, consensus: &Consensus, peers: &PeerTable) -> String {
    if let Some(why) = peers
        .old_release_notice(local, consensus)
        .or_else(|| peers.rivals(local, consensus))
        .or_else(|| peers.move_notice(local))
        .or_else(|| peers.bootstrap_notice(local, consensus, &BTreeMap::new()))
        .or_else(|| founders_without_version(local, peers))
    {
        return why;
    }
    if !local.cluster.members().is_empty() {
        return "a majority of the voters must be running and able to reach each other".into();
    }
    format!(
        "it does not belong to a cluster yet. If the application has a ticket, call raft.join (raftify_join \
         in C). Otherwise add the node through any member: raftify_cli member add ADDR {} {}. To bootstrap a \
         new cluster, list the node in its own peers",
        local.id, local.addr
    )
}

/// Explains to the caller why a request missed its deadline.
fn why_late(pending: &Pending, committed: Committed) -> &'static str {
    if let Operation::Admin(command) = pending.operation
        && let Some(why) = command.why_late(committed)
    {
        return why;
    }
    match (&pending.operation, committed) {
        _ if pending.state == RequestState::Withheld => UNCONFIRMED,
        (Operation::Query(_), _) if pending.state == RequestState::AwaitingEffect => {
            "this node's application received it, but has not replied"
        }
        (Operation::Query(_), _) if pending.state == RequestState::Queued => {
            "it waited behind other queries, or for room for its result in max_reply_bytes; send fewer or smaller \
             queries at a time, or raise that setting"
        }
        (Operation::Read | Operation::Query(_), _) => {
            "the leader has not confirmed it, or this node has not applied the confirmed index yet"
        }
        (Operation::Watch(_), _) => {
            "this node's application has not replied, has not reached the index that the caller last saw, or has no \
             room for the result in max_reply_bytes"
        }
        (Operation::Snapshot, _) => "the state machine has not produced it yet, or it is still being written",
        (Operation::BecomeMember { .. }, _) => "this node is not a voter yet (or a learner, if it asked to be one)",
        (Operation::Change(_), Committed::Yes) => {
            "it is committed, and will complete automatically: a new voter stays a learner until it has caught up"
        }
        (_, Committed::Yes) => "it is committed, and not yet applied here",
        (_, Committed::No) => "it was not sent to a leader",
        (_, Committed::Unknown) => "it may or may not be committed",
    }
}

impl Requests {
    pub(crate) fn refuse_unsent_calls(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        is_call: impl Fn(Token) -> bool,
    ) {
        if is_growing(local)
            && let Some(error) = peers.growth_error(local)
        {
            let waits = |pending: &Pending| pending.state == RequestState::Unsent && pending.operation.is_command();
            for request in self.select(|pending| is_call(pending.token) && waits(pending)) {
                self.complete(request, Err(error.clone()));
            }
        }
        if self.led_at.saturating_add(local.grace()) > local.now {
            return;
        }
        let waits = |pending: &Pending| {
            pending.state == RequestState::Unsent
                && !matches!(pending.operation, Operation::Snapshot | Operation::BecomeMember { .. })
        };
        for request in self.select(|pending| is_call(pending.token) && waits(pending)) {
            let message = format!("node {} has no leader; {}", local.id, why_no_leader(local, consensus, peers));
            self.complete(request, Err(Error::not_done(ErrorCode::NoLeader, message)));
        }
    }

    /// Returns whether one of the overdue requests had an entry.
    pub(crate) fn end_overdue(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        writes: &PendingWrites,
        pipeline: &ApplyPipeline,
        follows_log: bool,
    ) -> bool {
        let mut had_entry = false;
        while let Some(request) = self.deadlines.pop_expired(local.now) {
            let Some(pending) = self.pending.get(request) else { continue };
            if let Some(more) = still_served(local, consensus, peers, pending) {
                self.deadlines.add(local.now, more, request);
                continue;
            }
            if let Some(unchanged) = self.unchanged(local, pipeline, request, follows_log) {
                self.end(request, Ok(unchanged));
                continue;
            }
            had_entry |= matches!(pending.state, RequestState::Appended { .. });
            let committed = fate(pending);
            let leader = consensus.leader_id();
            let never_sent = pending.state == RequestState::Unsent && committed == Committed::No;
            let operation = match pending.operation {
                Operation::Read => "the read",
                Operation::Query(_) | Operation::Watch(_) => "the query",
                Operation::Command(_) | Operation::InSession(..) | Operation::InOwnSession(_) => "the proposal",
                Operation::OpenSession | Operation::CloseSession(_) => "the session",
                Operation::Snapshot => "the snapshot",
                Operation::Admin(command) => command.noun(),
                _ => "the change",
            };
            let is_local = matches!(pending.operation, Operation::Snapshot | Operation::BecomeMember { .. });
            let error = if pending.operation.is_command()
                && never_sent
                && let Some(error) = peers.growth_error(local)
            {
                error
            } else if matches!(pending.operation, Operation::BecomeMember { .. })
                && let Some(why) = peers.old_release_notice(local, consensus)
            {
                Error::new(ErrorCode::Timeout, committed, format!("{operation} timed out: {why}"))
            } else if never_sent && leader == 0 && !is_local {
                let why = why_no_leader(local, consensus, peers);
                Error::not_done(ErrorCode::NoLeader, format!("no leader was found in time for {operation}; {why}"))
            } else {
                let known = match never_sent && consensus.is_leader() && writes.hung() {
                    true if local.disk_room().for_freeing == 0 => {
                        "this node is the leader, and its disk has no free space, inodes or quota; free some"
                    }
                    true => "this node is the leader, and its disk is not responding",
                    false => why_late(pending, committed),
                };
                Error::new(ErrorCode::Timeout, committed, format!("{operation} timed out: {known}"))
            };
            self.end(request, Err(error.with_leader(peers.leader_hint(local, consensus))));
        }
        had_entry
    }
}
