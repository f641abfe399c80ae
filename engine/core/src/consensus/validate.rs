//! Validates messages before raft sees them, because raft panics on impossible ones (S16, checked messages;
//! P7, a node survives its input).

use std::collections::BTreeSet;

use raft::eraftpb::{ConfState, Message, MessageType};

use crate::log_cache::LogCache;
use crate::types::cluster::NodeId;
use crate::types::entry_context::{conf_change_of, is_conf_change};
use crate::types::incoming_message::IncomingMessage;

/// An index that no real log reaches. It leaves enough headroom that index arithmetic cannot overflow.
const LAST_INDEX: u64 = u64::MAX - (1 << 32);

/// The reason for rejecting a leader that lacks entries which this node knows to be committed. It means that
/// history was lost (S21, older copies).
pub const CONTRADICTS: &str = "it contradicts a committed entry";

/// The present position of this node's raft.
pub struct RaftPosition<'a> {
    pub id: NodeId,
    pub term: u64,
    pub commit: u64,
    pub last_index: u64,
    pub leads: bool,
    pub log: &'a LogCache,
    /// The term at an index, including entries that raft has not passed to the log cache yet.
    pub term_at: &'a dyn Fn(u64) -> Option<u64>,
}

/// Checks a message. Fails with the reason if the message must not reach raft.
pub fn check(received: &IncomingMessage, from: NodeId, at: &RaftPosition<'_>) -> Result<(), &'static str> {
    let message = &received.head;
    match check_any(received, from, at)? {
        MessageType::MsgAppend => check_append(received, at),
        // The commit index of a heartbeat is checked by `acknowledged_and_lost`.
        MessageType::MsgHeartbeat => Ok(()),
        MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
            if at.leads && message.term == at.term {
                if message.index > at.last_index && !message.reject {
                    return Err("it acknowledges entries that were never sent");
                }
                if message.reject && (message.reject_hint > message.index || message.index > at.last_index) {
                    return Err("its hint lies beyond what was sent");
                }
            }
            Ok(())
        }
        MessageType::MsgRequestVote
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgRequestPreVote
        | MessageType::MsgRequestPreVoteResponse
        | MessageType::MsgTimeoutNow => Ok(()),
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => match received.entries.as_slice() {
            [entry] if entry.data.len() == 24 => Ok(()),
            _ => Err("its read context is malformed"),
        },
        // A snapshot arrives on its own stream, and its message is passed on once the file is complete.
        MessageType::MsgSnapshot
        | MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgPropose
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgTransferLeader => Err("its kind is never sent over the network"),
    }
}

/// Returns the index that this node once acknowledged, if its log now ends before it. A heartbeat's commit
/// index never exceeds what its recipient has acknowledged, and committed entries are never replaced. So the
/// log has lost entries, and raft would panic on the message. The message must have passed [`check`].
pub fn acknowledged_and_lost(message: &Message, at: &RaftPosition<'_>) -> Option<u64> {
    let of_a_leader = message.msg_type == MessageType::MsgHeartbeat as i32 && message.term >= at.term;
    (of_a_leader && message.commit > at.last_index).then_some(message.commit)
}

/// Like [`check`], but for the message that accompanies a snapshot stream.
pub fn check_snapshot(received: &IncomingMessage, from: NodeId, at: &RaftPosition<'_>) -> Result<(), &'static str> {
    let message = &received.head;
    if check_any(received, from, at)? != MessageType::MsgSnapshot {
        return Err("it is not a snapshot message");
    }
    if at.leads && message.term == at.term {
        return Err("two leaders in one term");
    }
    let Some(named) = message.snapshot.as_ref().and_then(|s| s.metadata.as_ref()) else {
        return Err("it has no snapshot");
    };
    if named.index == 0 || named.index > LAST_INDEX {
        return Err("its snapshot's index is impossible");
    }
    if named.term == 0 || named.term > message.term {
        return Err("its snapshot's term is impossible");
    }
    if named.index <= at.commit && (at.term_at)(named.index).is_some_and(|term| term != named.term) {
        return Err("its snapshot contradicts a committed entry");
    }
    if !named.conf_state.as_ref().is_some_and(restorable) {
        return Err("its snapshot has an invalid membership");
    }
    Ok(())
}

/// Whether raft can restore this configuration exactly; it panics otherwise. The checks mirror its private
/// `confchange::restore` and the comparison that follows it.
fn restorable(conf: &ConfState) -> bool {
    let lists = [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next];
    let sets = lists.map(|ids| ids.iter().copied().collect::<BTreeSet<NodeId>>());
    let proper = lists.iter().zip(&sets).all(|(list, set)| list.len() == set.len() && !set.contains(&0));
    let [voters, learners, outgoing, next] = &sets;
    proper
        && !voters.is_empty()
        && learners.is_disjoint(voters)
        && learners.is_disjoint(outgoing)
        && next.is_disjoint(voters)
        && next.is_subset(outgoing)
        && !(conf.auto_leave && outgoing.is_empty())
}

/// Runs the checks common to all message kinds, and returns the kind.
fn check_any(received: &IncomingMessage, from: NodeId, at: &RaftPosition<'_>) -> Result<MessageType, &'static str> {
    let message = &received.head;
    if message.from != from {
        return Err("its sender differs from the sender of its stream");
    }
    if message.to != at.id {
        return Err("it is for another node");
    }
    // Only a forwarded read has no term.
    if (message.term == 0) != (message.msg_type == MessageType::MsgReadIndex as i32) || message.term == u64::MAX {
        return Err("its term is impossible");
    }
    if message.log_term > message.term && message.term != 0 && message.msg_type != MessageType::MsgRequestPreVote as i32
    {
        return Err("its log term is above its term");
    }
    if message.index > LAST_INDEX || message.commit > LAST_INDEX {
        return Err("its index is impossible");
    }
    if message.request_snapshot != 0 {
        return Err("it has an unsupported snapshot request");
    }
    let Some(kind) = MessageType::from_i32(message.msg_type) else { return Err("its kind is unknown") };
    let only_append =
        !matches!(kind, MessageType::MsgAppend | MessageType::MsgReadIndex | MessageType::MsgReadIndexResp);
    if only_append && !received.entries.is_empty() {
        return Err("it carries entries");
    }
    Ok(kind)
}

fn check_append(received: &IncomingMessage, at: &RaftPosition<'_>) -> Result<(), &'static str> {
    let message = &received.head;
    if at.leads && message.term == at.term {
        return Err("two leaders in one term");
    }
    if message.term < at.term {
        // The append is from a deposed leader. Raft ignores its entries, which may legitimately conflict with
        // entries committed since.
        return Ok(());
    }
    if message.log_term == 0 && message.index != 0 {
        // Raft uses term 0 for indexes beyond its log.
        return Err("its log term is impossible");
    }
    let mut index = message.index;
    let mut term = message.log_term;
    for entry in &received.entries {
        index = index.saturating_add(1);
        if entry.index != index {
            return Err("its entries are not contiguous");
        }
        if entry.term < term || entry.term > message.term {
            return Err("its entries' terms do not ascend");
        }
        if raft::eraftpb::EntryType::from_i32(entry.entry_type).is_none() {
            return Err("an entry's kind is unknown");
        }
        if is_conf_change(entry) && conf_change_of(entry).is_none() {
            return Err("a membership entry cannot be read");
        }
        term = entry.term;
        // Raft panics if a leader contradicts a committed entry, and such a leader cannot be
        // trusted.
        if index <= at.commit && index >= at.log.first() && (at.term_at)(index).is_some_and(|t| t != entry.term) {
            return Err(CONTRADICTS);
        }
    }
    Ok(())
}

#[cfg(test)]
#[path = "validate_tests.rs"]
mod tests;
