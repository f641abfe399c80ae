//! Requests to a node. Each accepted request gets exactly one COMPLETION.

use std::ffi::c_char;

use bytes::Bytes;
use raftify_engine::Result;
use raftify_engine::request::{MemberChange as Change, Query, Request, Ticket};
use raftify_engine::shared_buffer::SharedBuffer;

use crate::error::{ErrorObject, raftify_status};
use crate::node::NodeHandle;
use crate::pointer::{call, invalid, slice, text, timeout, token};

/// No deadline: the request completes when its outcome is decided, or when the node closes.
pub const RAFTIFY_TIMEOUT_NONE: i64 = -1;
/// The default deadline for this kind of request: `conf_change_request_timeout` for a change of
/// membership or leadership, 600 s for a snapshot, otherwise `request_timeout`.
pub const RAFTIFY_TIMEOUT_DEFAULT: i64 = -2;

/// Add `id` at `addr` as a voter. It starts as a learner, and is promoted once it has caught up.
pub const RAFTIFY_MEMBER_ADD: i32 = 1;
/// Add `id` at `addr` as a learner (a non-voting member).
pub const RAFTIFY_MEMBER_ADD_LEARNER: i32 = 2;
/// Promote the learner `id` to a voter.
pub const RAFTIFY_MEMBER_PROMOTE: i32 = 3;
/// Demote the voter `id` to a learner.
pub const RAFTIFY_MEMBER_DEMOTE: i32 = 4;
/// Remove `id`. The id is never reused.
pub const RAFTIFY_MEMBER_REMOVE: i32 = 5;
/// Change the address of member `id`. The other members connect to it at `addr` from now on.
pub const RAFTIFY_MEMBER_UPDATE_ADDRESS: i32 = 6;

/// The maximum number of bytes to preallocate for a batch of commands that has not been validated yet.
const RESERVED: usize = 1 << 20;

/// One command for raftify_propose_many.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Proposal {
    /// 1 to 2^63 - 1.
    pub token: u64,
    pub data: *const u8,
    pub len: usize,
}

/// A membership change.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct MemberChange {
    /// RAFTIFY_MEMBER_*.
    pub kind: i32,
    /// Must be 0.
    pub reserved: u32,
    pub id: u64,
    /// host:port, UTF-8; only for the kinds that take an address.
    pub addr: *const c_char,
    pub addr_len: usize,
}

/// Checks the changes and copies them.
pub(crate) unsafe fn changes(changes: *const MemberChange, count: usize) -> Result<Vec<Change>> {
    // SAFETY: guaranteed by the caller.
    let list = unsafe { slice(changes, count, "changes") }?;
    if list.is_empty() {
        return Err(invalid("changes is empty; pass at least one change"));
    }
    let change = |change: &MemberChange| -> Result<Change> {
        let id = change.id;
        // SAFETY: the header's rules for strings also apply to each change's address.
        let addr = unsafe { text(change.addr, change.addr_len, "a change's addr") }?.to_owned();
        match change.kind {
            RAFTIFY_MEMBER_ADD => Ok(Change::Add { id, addr, learner: false }),
            RAFTIFY_MEMBER_ADD_LEARNER => Ok(Change::Add { id, addr, learner: true }),
            RAFTIFY_MEMBER_PROMOTE => Ok(Change::Promote { id }),
            RAFTIFY_MEMBER_DEMOTE => Ok(Change::Demote { id }),
            RAFTIFY_MEMBER_REMOVE => Ok(Change::Remove { id }),
            RAFTIFY_MEMBER_UPDATE_ADDRESS => Ok(Change::UpdateAddress { id, addr }),
            other => Err(invalid(format!("a change is of kind {other}; use one of RAFTIFY_MEMBER_*"))),
        }
    };
    list.iter().map(change).collect()
}

/// Converts the id of the next leader. 0 lets the cluster choose the up-to-date voter with the highest priority.
pub(crate) fn transferee(to: u64) -> Option<u64> {
    (to != 0).then_some(to)
}

/// Submits a request that has a token and a deadline.
pub(crate) unsafe fn submit(
    node: *mut NodeHandle,
    token: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
    request: impl FnOnce() -> Result<Request>,
) -> raftify_status {
    // SAFETY: guaranteed by the caller.
    unsafe { call(node, error, |node| node.node().submit(self::token(token)?, request()?, timeout(timeout_ms)?)) }
}

/// Proposes a command. COMPLETION: `data` is the result that this node's state machine returned for the
/// command, and `index` and `term` identify its log entry.
///
/// token: your id for this request, from 1 to 2^63 - 1. Avoid reusing a token while it is pending.
/// data: copied; may be NULL if len is 0.
/// timeout_ms: milliseconds, RAFTIFY_TIMEOUT_NONE or RAFTIFY_TIMEOUT_DEFAULT.
/// error: optional; receives an error object on failure.
/// Threads: any, also inside a callback. Blocks: no.
/// Immediate errors (no COMPLETION): INVALID_ARGUMENT, PROPOSAL_TOO_LARGE, OVERLOADED, CLOSED,
///   FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_propose(
    node: *mut NodeHandle,
    token: u64,
    data: *const u8,
    len: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        submit(node, token, timeout_ms, error, || {
            Ok(Request::Propose(Bytes::copy_from_slice(slice(data, len, "data")?)))
        })
    }
}

/// Proposes several commands in order. Either all are accepted or none is. Each gets its own COMPLETION.
///
/// proposals, count: copied, including the data that they point to.
/// timeout_ms, error: as for raftify_propose; they apply to the whole batch.
/// Threads: any, also inside a callback. Blocks: no.
/// Immediate errors (no COMPLETION): INVALID_ARGUMENT, PROPOSAL_TOO_LARGE, OVERLOADED, CLOSED,
///   FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_propose_many(
    node: *mut NodeHandle,
    proposals: *const Proposal,
    count: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands, also those within the
    // proposals.
    unsafe {
        call(node, error, |node| {
            let timeout = timeout(timeout_ms)?;
            let proposals = slice(proposals, count, "proposals")?;
            let bytes = proposals.iter().map(|proposal| proposal.len).fold(0usize, usize::saturating_add);
            let mut commands = SharedBuffer::with_capacity(proposals.len(), bytes.min(RESERVED));
            for proposal in proposals {
                commands.push(
                    (token(proposal.token)?, Bytes::new()),
                    slice(proposal.data, proposal.len, "a proposal's data")?,
                );
            }
            node.node().propose_many(commands.finish(|(_, to), bytes| *to = bytes), timeout)
        })
    }
}

/// Like raftify_propose_many, but the commands are concatenated in one buffer and have consecutive
/// tokens.
///
/// first_token: the token of the first command.
/// data, len: the concatenated commands; copied; may be NULL if len is 0.
/// lens, count: the length of each command, in order; copied. The lengths must add up to `len`.
/// timeout_ms, error: as for raftify_propose; they apply to the whole batch.
/// Threads: any, also inside a callback. Blocks: no.
/// Immediate errors (no COMPLETION): INVALID_ARGUMENT, PROPOSAL_TOO_LARGE, OVERLOADED, CLOSED,
///   FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_propose_row(
    node: *mut NodeHandle,
    first_token: u64,
    data: *const u8,
    len: usize,
    lens: *const u64,
    count: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            let timeout = timeout(timeout_ms)?;
            let (data, lens) = (slice(data, len, "data")?, slice(lens, count, "lens")?);
            node.node().propose_many(row(first_token, data, lens)?, timeout)
        })
    }
}

/// Like raftify_propose_row, for the commands of separate calls. An overloaded leader admits them one by
/// one, whereas it admits all commands of raftify_propose_row or raftify_propose_many together.
///
/// first_token, data, len, lens, count, timeout_ms, error: as for raftify_propose_row.
/// Threads: any, also inside a callback. Blocks: no.
/// Immediate errors (no COMPLETION): INVALID_ARGUMENT, PROPOSAL_TOO_LARGE, OVERLOADED, CLOSED,
///   FORKED. Since: 0.7.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_propose_each_row(
    node: *mut NodeHandle,
    first_token: u64,
    data: *const u8,
    len: usize,
    lens: *const u64,
    count: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            let timeout = timeout(timeout_ms)?;
            let (data, lens) = (slice(data, len, "data")?, slice(lens, count, "lens")?);
            node.node().propose_each(row(first_token, data, lens)?, timeout)
        })
    }
}

/// Splits a buffer of concatenated commands, and assigns consecutive tokens to them.
pub(crate) fn row(first_token: u64, data: &[u8], lens: &[u64]) -> Result<Vec<(u64, Bytes)>> {
    let mut rest = Bytes::copy_from_slice(data);
    let mut commands = Vec::with_capacity(lens.len());
    for (len, number) in lens.iter().zip(0u64..) {
        let len = usize::try_from(*len).ok().filter(|len| *len <= rest.len());
        let len =
            len.ok_or_else(|| invalid(format!("the command at position {number} extends beyond the end of data")))?;
        commands.push((token(first_token.saturating_add(number))?, rest.split_to(len)));
    }
    if !rest.is_empty() {
        return Err(invalid(format!("data has {} bytes left over after the last command", rest.len())));
    }
    Ok(commands)
}

/// Like raftify_propose, but retries the command until its deadline while the outcome is unknown, for
/// example after the leader is lost. Retries are deduplicated, so the command is applied at most once.
///
/// Deduplication uses a session, which the first such command opens. The session ends with the node, so
/// a command that you propose again after a restart counts as a new command. The cluster keeps the 4096
/// most recently used sessions. If it evicts this session while the outcome of an attempt is unknown,
/// the command fails with RAFTIFY_ERR_SESSION_EXPIRED. If only the result has been discarded, it fails
/// with RAFTIFY_ERR_RESULT_LOST. Up to 1024 commands are in flight at a time, counted from the oldest
/// unanswered one; the rest wait in the node.
///
/// token, data, len, timeout_ms, error: as for raftify_propose.
/// Threads: any, also inside a callback. Blocks: no.
/// Immediate errors (no COMPLETION): INVALID_ARGUMENT, PROPOSAL_TOO_LARGE, OVERLOADED, CLOSED,
///   FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_propose_in_session(
    node: *mut NodeHandle,
    token: u64,
    data: *const u8,
    len: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            let command = (self::token(token)?, Bytes::copy_from_slice(slice(data, len, "data")?));
            node.node().propose_in_session(vec![command], timeout(timeout_ms)?)
        })
    }
}

/// Proposes several commands, each as with raftify_propose_in_session. Pass them as for
/// raftify_propose_row. They reach the log in order.
///
/// first_token, data, len, lens, count, timeout_ms, error: as for raftify_propose_row.
/// Threads: any, also inside a callback. Blocks: no.
/// Immediate errors (no COMPLETION): INVALID_ARGUMENT, PROPOSAL_TOO_LARGE, OVERLOADED, CLOSED,
///   FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_propose_in_session_row(
    node: *mut NodeHandle,
    first_token: u64,
    data: *const u8,
    len: usize,
    lens: *const u64,
    count: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            let timeout = timeout(timeout_ms)?;
            let (data, lens) = (slice(data, len, "data")?, slice(lens, count, "lens")?);
            node.node().propose_in_session(row(first_token, data, lens)?, timeout)
        })
    }
}

/// Withdraws requests to this node whose results you no longer need. Each still gets its COMPLETION, with
/// RAFTIFY_ERR_CLOSED unless it has already been answered. A request that was already sent may still take
/// effect. A command from raftify_propose_in_session is not retried, and can no longer be applied once a
/// later command has been.
///
/// tokens, count: the tokens of the requests; copied. Tokens that are not pending are ignored.
/// error: optional; receives an error object on failure.
/// Threads: any, also inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED.
///   Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_withdraw(
    node: *mut NodeHandle,
    tokens: *const u64,
    count: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { call(node, error, |node| node.node().withdraw(slice(tokens, count, "tokens")?.to_vec())) }
}

/// Prepares a linearizable read. COMPLETION: this node's state machine has applied every command that
/// was acknowledged anywhere before this call, and `index` is the entry that it has reached. `data` is
/// empty; read your state machine directly.
///
/// token, timeout_ms, error: as for raftify_propose.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_read(
    node: *mut NodeHandle,
    token: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { submit(node, token, timeout_ms, error, || Ok(Request::Read)) }
}

/// Prepares several linearizable reads. Either all are accepted or none is. Each gets its own COMPLETION.
///
/// tokens, count: copied; each as for raftify_propose.
/// timeout_ms, error: as for raftify_propose; they apply to the whole batch.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_read_many(
    node: *mut NodeHandle,
    tokens: *const u64,
    count: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            let timeout = timeout(timeout_ms)?;
            let tokens = slice(tokens, count, "tokens")?.iter().map(|t| token(*t)).collect::<Result<Vec<_>>>()?;
            node.node().read_many(tokens, timeout)
        })
    }
}

/// Runs a read-only query on the state machine. COMPLETION: `data` is the answer from this node's state
/// machine, `index` and `term` are the values to pass to the next call, and `count` is 1.
///
/// If `seen` is NULL, the answer reflects everything that was acknowledged anywhere before this call.
///
/// To watch a query, point `seen` at the `term` of the last answer, and pass its `index` as `not_before`.
/// The COMPLETION then arrives when the answer changes, at most once every 50 ms. If nothing has changed
/// by the deadline, the COMPLETION has the same `term` and no `data`; call again to keep watching.
/// Intermediate answers may be skipped, but an answer is never older than the previous one, even if that
/// came from another node.
///
/// data, len: the query, in your state machine's own format; copied.
/// not_before: the `index` of the last answer, or 0 if there is none.
/// seen: NULL, or a pointer to the `term` of the last answer; borrowed for the call.
/// token, timeout_ms, error: as for raftify_propose. A failed query is always reported as not committed.
/// Threads: any, also inside a callback. Blocks: no.
/// Immediate errors (no COMPLETION): INVALID_ARGUMENT, PROPOSAL_TOO_LARGE, OVERLOADED, CLOSED, FORKED.
/// Errors in the COMPLETION include: APPLY_FAILED, with the state machine's error message; TIMEOUT, also
///   if the application did not answer; INVALID_ARGUMENT if it does not answer queries; RESULT_LOST if
///   the answer is too large. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_query(
    node: *mut NodeHandle,
    token: u64,
    data: *const u8,
    len: usize,
    not_before: u64,
    seen: *const u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { submit(node, token, timeout_ms, error, || query(data, len, not_before, seen)) }
}

/// SAFETY: every pointer is NULL or as the preface of the header demands.
pub(crate) unsafe fn query(data: *const u8, len: usize, not_before: u64, seen: *const u64) -> Result<Request> {
    // SAFETY: guaranteed by the caller.
    let (data, seen) = unsafe { (slice(data, len, "data")?, seen.as_ref().copied()) };
    Ok(Request::Query(Query { data: Bytes::copy_from_slice(data), not_before, seen, ..Query::default() }))
}

/// Reserves an id for the node at `addr`, or returns the id that it already has. COMPLETION: `data` is a
/// ticket as JSON: {"reserved_id", "raft_addr", "leader_id", "leader_addr", "peers":{id: addr},
/// "incarnation"}. Start the new node with "reserved_id" as its id and without peers, then pass the whole
/// ticket to raftify_join. The ticket is needed only once: after a restart, the node finds its cluster
/// in its data directory.
///
/// addr: host:port of the joining node, or empty if it is not known yet; UTF-8, copied.
/// token, timeout_ms, error: as for raftify_propose.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_reserve_id(
    node: *mut NodeHandle,
    token: u64,
    addr: *const c_char,
    addr_len: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        submit(node, token, timeout_ms, error, || {
            Ok(Request::ReserveId { addr: text(addr, addr_len, "addr")?.to_owned() })
        })
    }
}

/// Joins the cluster named in the ticket. The node starts as a learner, and becomes a voter once it has
/// caught up. COMPLETION: the node is a voter; `data` is as for raftify_change_members. The request
/// completes immediately if the node is already a voter, or is meant to remain a learner.
///
/// ticket_json: UTF-8, copied.
/// timeout_ms: as for raftify_propose, but RAFTIFY_TIMEOUT_DEFAULT limits only the wait for a leader. While
///   a leader is serving the node, the request continues for up to 600 s, to allow for a large state.
/// token, error: as for raftify_propose.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_join(
    node: *mut NodeHandle,
    token: u64,
    ticket_json: *const c_char,
    len: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            let ticket: Ticket = serde_json::from_str(text(ticket_json, len, "ticket_json")?)
                .map_err(|e| invalid(format!("ticket_json is not a valid ticket: {e}")))?;
            node.node().join(self::token(token)?, ticket, timeout(timeout_ms)?)
        })
    }
}

/// Changes the membership. All changes are made atomically, using joint consensus. COMPLETION: `data` is
/// the new membership as JSON: {"members":[{"id","addr","promote"}], "voters":[ids],
/// "learners":[ids], ...}.
///
/// changes, count: at least one change; copied, including the addresses.
/// token, timeout_ms, error: as for raftify_propose.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_change_members(
    node: *mut NodeHandle,
    token: u64,
    changes: *const MemberChange,
    count: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands, also those within the
    // changes.
    unsafe { submit(node, token, timeout_ms, error, || Ok(Request::ChangeMembers(self::changes(changes, count)?))) }
}

/// Permanently removes this node from its cluster. Its id is never reused. COMPLETION: the node has been
/// removed.
///
/// token, timeout_ms, error: as for raftify_propose.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_leave(
    node: *mut NodeHandle,
    token: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { submit(node, token, timeout_ms, error, || Ok(Request::Leave)) }
}

/// Transfers leadership to another member. COMPLETION: `data` is JSON such as {"leader_id":2}.
///
/// to: the id of the next leader, or 0 for the up-to-date voter with the highest priority.
/// token, timeout_ms, error: as for raftify_propose.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_transfer_leader(
    node: *mut NodeHandle,
    token: u64,
    to: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { submit(node, token, timeout_ms, error, || Ok(Request::TransferLeader(transferee(to)))) }
}

/// Gives up leadership without choosing a successor. COMPLETION: this node is no longer the leader. If
/// it was not the leader, the status is RAFTIFY_ERR_NOT_LEADER.
///
/// token, timeout_ms, error: as for raftify_propose.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_step_down(
    node: *mut NodeHandle,
    token: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { submit(node, token, timeout_ms, error, || Ok(Request::StepDown)) }
}

/// Takes a snapshot on this node, unless nothing has changed since the last one. COMPLETION: `data` is
/// {"index","term","size","path"} for the new snapshot, or for the last one if none was taken.
///
/// token, timeout_ms, error: as for raftify_propose.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_snapshot(
    node: *mut NodeHandle,
    token: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { submit(node, token, timeout_ms, error, || Ok(Request::Snapshot)) }
}

/// Begins a graceful stop, after which the next start replays no command. The node rejects new calls, transfers
/// leadership, and stops storing commands once the cluster can do without it. This cannot be undone. Keep
/// applying until the COMPLETION, then call raftify_snapshot, and close the node when that has completed.
///
/// COMPLETION: every command in the node's log is committed and applied. Otherwise the status is
/// RAFTIFY_ERR_NO_LEADER or RAFTIFY_ERR_TIMEOUT, and the next start replays the rest. It is
/// RAFTIFY_ERR_FORMAT_TOO_NEW if the application lacks a version that the log needs.
///
/// token, error: as for raftify_propose.
/// timeout_ms: the node waits for other members for at most half of it. The default is "conf_change_request_timeout".
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.6.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_prepare_stop(
    node: *mut NodeHandle,
    token: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { call(node, error, |node| node.node().prepare_stop(self::token(token)?, timeout(timeout_ms)?)) }
}

/// Delivers a Raft message to the node as if it had arrived over the network. This function exists for
/// applications written for raftify-py. The node validates the message like any other, and drops
/// it if it is invalid. COMPLETION means only that the node has examined the message.
///
/// message: an encoded eraftpb.Message of len bytes.
/// token, timeout_ms, error: as for raftify_propose.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED; in the COMPLETION: INVALID_ARGUMENT if it cannot be decoded. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_send_message(
    node: *mut NodeHandle,
    token: u64,
    message: *const u8,
    len: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { submit(node, token, timeout_ms, error, || Ok(Request::Message(slice(message, len, "message")?.to_vec()))) }
}
