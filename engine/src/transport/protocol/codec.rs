//! The encoding of [`Request`], [`Reply`] and [`Error`] in the methods `Call` and `Calls`.
//!
//! Anything unknown that a newer version sends becomes a typed error, never a guess.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::{Buf, Bytes};
use prost::Message;

use crate::cluster::ClusterState;
use crate::core::types::machine_version::{MAX_KNOWN, MachineVersion};
use crate::entry::APART;
use crate::erasure::ErasureOptions;
use crate::error::{Committed, Error, ErrorCode, Result};
use crate::protobuf_fields::{Malformed, walk};
use crate::request::{
    AdminCommand, Attempt, Group, InSession, MAX_CHANGES, MemberChange, Query, Reply, Request, SnapshotInfo, Ticket,
    Timeout,
};

/// Largest answer to a call, in bytes. If `apply` returned more, the client is told that the result
/// was lost.
pub const MAX_REPLY: usize = 64 << 20;
/// Largest encoded ticket or cluster state in an answer, in bytes. Their many small parts take more
/// memory than their encoded bytes.
const MAX_RECORD: usize = 4 << 20;

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::transport) struct CallWire {
    /// Time that the node may take, in milliseconds. `None` means no deadline.
    #[prost(uint64, optional, tag = "1")]
    timeout_ms: Option<u64>,
    /// The client's commands with the same number are admitted together. 0 for a single command.
    #[prost(uint32, tag = "2")]
    group: u32,
    #[prost(
        oneof = "RequestWire",
        tags = "10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 31, 32, 33, 34"
    )]
    request: Option<RequestWire>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum RequestWire {
    #[prost(bytes = "bytes", tag = "10")]
    Propose(Bytes),
    #[prost(message, tag = "11")]
    Read(()),
    #[prost(string, tag = "12")]
    ReserveId(String),
    #[prost(message, tag = "13")]
    Join(JoinWire),
    #[prost(message, tag = "14")]
    ChangeMembers(ChangesWire),
    #[prost(message, tag = "15")]
    Leave(()),
    /// Id of the new leader. 0 means the most up-to-date member.
    #[prost(uint64, tag = "16")]
    TransferLeader(u64),
    #[prost(message, tag = "17")]
    StepDown(()),
    #[prost(message, tag = "18")]
    Snapshot(()),
    #[prost(message, tag = "19")]
    Status(()),
    #[prost(bytes, tag = "20")]
    Message(Vec<u8>),
    #[prost(message, tag = "21")]
    ProposeInSession(InSessionWire),
    #[prost(message, tag = "22")]
    OpenSession(()),
    #[prost(uint64, tag = "23")]
    CloseSession(u64),
    /// The state machine version to activate.
    #[prost(uint32, tag = "24")]
    SetVersion(u32),
    #[prost(message, tag = "25")]
    Query(QueryWire),
    #[prost(message, tag = "26")]
    Verify(()),
    /// The id of the member whose state replaces the others'.
    #[prost(uint64, tag = "27")]
    Repair(u64),
    /// The state quota to set, in bytes. 0 returns to the members' own settings.
    #[prost(uint64, tag = "31")]
    SetQuota(u64),
    #[prost(message, tag = "32")]
    AcknowledgeReplacedStates(()),
    /// The state machine version to activate, even if the members' states differ.
    #[prost(uint32, tag = "33")]
    ForceVersion(u32),
    #[prost(message, tag = "34")]
    Erase(ErasureOptions),
}

#[derive(Clone, PartialEq, prost::Message)]
struct QueryWire {
    #[prost(bytes = "bytes", tag = "1")]
    data: Bytes,
    /// The query must be answered from a state that has applied at least this index.
    #[prost(uint64, tag = "2")]
    not_before: u64,
    /// The digest of the result that the client already has. The node replies when the result changes. If this is
    /// absent, the query is linearizable.
    #[prost(fixed64, optional, tag = "3")]
    seen: Option<u64>,
    /// Whether the node answers from its current state. It then ignores `seen`.
    #[prost(bool, tag = "4")]
    stale: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct InSessionWire {
    #[prost(uint64, tag = "1")]
    session: u64,
    #[prost(uint64, tag = "2")]
    sequence: u64,
    #[prost(uint64, tag = "3")]
    first_open: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
    /// Whether an earlier attempt may have reached a leader, or may still reach one.
    #[prost(bool, tag = "10")]
    retry: bool,
    /// The milliseconds left until the caller's deadline, or 0 if it has none. If absent, the call's timeout counts.
    #[prost(uint32, optional, tag = "11")]
    caller_timeout_ms: Option<u32>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct JoinWire {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    addr: String,
    #[prost(bytes = "vec", tag = "3")]
    directory: Vec<u8>,
    #[prost(bool, tag = "4")]
    learner: bool,
    /// The state machine versions that the node's application supports.
    #[prost(message, repeated, tag = "5")]
    versions: Vec<MachineVersion>,
    /// The newest library format that the node supports. 0 means 1.
    #[prost(uint32, tag = "6")]
    format: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ChangesWire {
    #[prost(message, repeated, tag = "1")]
    changes: Vec<ChangeWire>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
enum ChangeKind {
    None = 0,
    Add = 1,
    AddLearner = 2,
    Promote = 3,
    Demote = 4,
    Remove = 5,
    UpdateAddress = 6,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ChangeWire {
    #[prost(enumeration = "ChangeKind", tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    id: u64,
    #[prost(string, tag = "3")]
    addr: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::transport) struct AnswerWire {
    #[prost(oneof = "ReplyWire", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 15")]
    reply: Option<ReplyWire>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum ReplyWire {
    #[prost(message, tag = "1")]
    Applied(AppliedWire),
    #[prost(uint64, tag = "2")]
    ReadIndex(u64),
    #[prost(message, tag = "3")]
    Ticket(TicketWire),
    #[prost(message, boxed, tag = "4")]
    Cluster(Box<ClusterState>),
    #[prost(message, tag = "5")]
    Snapshot(SnapshotWire),
    #[prost(uint64, tag = "6")]
    Leader(u64),
    #[prost(string, tag = "7")]
    Text(String),
    #[prost(message, tag = "8")]
    Done(()),
    #[prost(uint64, tag = "9")]
    Session(u64),
    #[prost(message, tag = "10")]
    Answered(AnsweredWire),
    #[prost(message, tag = "15")]
    Error(ErrorWire),
}

#[derive(Clone, PartialEq, prost::Message)]
struct AnsweredWire {
    /// Empty if a watch reached its deadline without a change.
    #[prost(bytes = "vec", tag = "1")]
    data: Vec<u8>,
    /// Any state that has applied this index is at least as new as the one that answered. A watching client sends
    /// it back as `not_before`.
    #[prost(uint64, tag = "2")]
    index: u64,
    /// CRC-64/NVME of the result. For a watch, it equals `seen` if nothing has changed.
    #[prost(fixed64, tag = "3")]
    digest: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct AppliedWire {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct TicketWire {
    #[prost(uint64, tag = "1")]
    reserved_id: u64,
    #[prost(string, tag = "2")]
    raft_addr: String,
    #[prost(uint64, tag = "3")]
    leader_id: u64,
    #[prost(string, tag = "4")]
    leader_addr: String,
    #[prost(btree_map = "uint64, string", tag = "5")]
    peers: BTreeMap<u64, String>,
    #[prost(string, tag = "6")]
    incarnation: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct SnapshotWire {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    size: u64,
    #[prost(string, tag = "4")]
    path: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ErrorWire {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    /// Whether the request was committed. 0: unknown, 1: yes, 2: definitely not.
    #[prost(uint32, tag = "3")]
    committed: u32,
    #[prost(uint64, tag = "4")]
    leader_id: u64,
    #[prost(string, optional, tag = "5")]
    leader_addr: Option<String>,
    #[prost(uint64, optional, tag = "6")]
    index: Option<u64>,
    #[prost(string, optional, tag = "7")]
    field: Option<String>,
    /// Path on the node that answered.
    #[prost(string, optional, tag = "8")]
    path: Option<String>,
    #[prost(bool, tag = "9")]
    lasting: bool,
    /// The real code, if `code` is a more general one that every client knows. Otherwise 0.
    #[prost(int32, tag = "15")]
    exact_code: i32,
}

/// Encodes a request with the node's timeout. `None` means no timeout.
pub fn encode_call(request: &Request, timeout: Option<Duration>) -> Vec<u8> {
    call_to_wire(request, timeout).encode_to_vec()
}

pub(in crate::transport) fn call_to_wire(request: &Request, timeout: Option<Duration>) -> CallWire {
    let timeout_ms = timeout.map(|t| u64::try_from(t.as_millis()).unwrap_or(u64::MAX).max(1));
    CallWire { timeout_ms, group: request.group(), request: Some(request_to_wire(request)) }
}

/// Decodes a client's request. The error says what is wrong with the request, and can be sent as
/// its answer.
pub fn decode_call(bytes: &[u8]) -> Result<(Request, Timeout)> {
    decode_call_from(bytes, bytes)
}

/// Like [`decode_call`], but a large command or query stays in the message's buffer, if that holds little else.
pub fn decode_unary_call(message: Bytes) -> Result<(Request, Timeout)> {
    if message.len() >= APART {
        let call = decode_call_from(&message, message.clone())?;
        if call.0.command_bytes() >= message.len() / 2 {
            return Ok(call);
        }
    }
    decode_call(&message)
}

/// `source` has the same content as `bytes`.
fn decode_call_from(bytes: &[u8], source: impl Buf) -> Result<(Request, Timeout)> {
    let bad = |_: Malformed| Error::not_done(ErrorCode::InvalidArgument, "the request is malformed");
    let (mut changes, mut versions) = (0usize, 0usize);
    walk(bytes, &mut |tag, body| match tag {
        13 => walk(body, &mut |tag, _| {
            versions = versions.saturating_add(usize::from(tag == 5));
            Ok(())
        }),
        14 => walk(body, &mut |_, _| {
            changes = changes.saturating_add(1);
            Ok(())
        }),
        _ => Ok(()),
    })
    .map_err(bad)?;
    if changes > MAX_CHANGES {
        return Err(Error::not_done(
            ErrorCode::InvalidArgument,
            format!("{changes} membership changes in one request; the limit is {MAX_CHANGES}"),
        ));
    }
    if versions > MAX_KNOWN {
        return Err(Error::not_done(
            ErrorCode::InvalidArgument,
            format!("the application announces {versions} versions; the limit is {MAX_KNOWN}"),
        ));
    }
    let call = CallWire::decode(source).map_err(|error| bad(error.into()))?;
    let timeout = call.timeout_ms.map_or(Timeout::None, |ms| Timeout::After(Duration::from_millis(ms)));
    let request = call.request.ok_or_else(|| {
        Error::not_done(
            ErrorCode::InvalidArgument,
            "this node does not support the request; it may run an older version",
        )
    })?;
    Ok((request_from_wire(request, call.timeout_ms, call.group)?, timeout))
}

pub fn encode_answer(answer: &Result<Reply>) -> Vec<u8> {
    answer_to_wire(answer).encode_to_vec()
}

pub(in crate::transport) fn answer_to_wire(answer: &Result<Reply>) -> AnswerWire {
    let reply = match answer {
        Ok(reply) => reply_to_wire(reply),
        Err(error) => ReplyWire::Error(error_to_wire(error)),
    };
    let wire = AnswerWire { reply: Some(reply) };
    let bytes = wire.encoded_len();
    if bytes <= MAX_REPLY {
        return wire;
    }
    let lost = Error::new(
        ErrorCode::ResultLost,
        match answer {
            Ok(Reply::Answered { .. }) => Committed::No,
            Ok(_) => Committed::Yes,
            Err(error) => error.committed,
        },
        format!("the result is {bytes} bytes, which exceeds the reply limit of {MAX_REPLY}"),
    )
    .lasting();
    AnswerWire { reply: Some(ReplyWire::Error(error_to_wire(&lost))) }
}

/// Decodes a reply. The outer error means that the reply could not be decoded, so the outcome is unknown.
pub fn decode_answer(bytes: &[u8]) -> Result<Result<Reply>> {
    let unknown = || {
        Error::unknown(ErrorCode::ConnectionFailed, "the node's reply is not recognised; it may run a newer version")
    };
    walk(bytes, &mut |tag, body| match tag {
        3..=5 if body.len() > MAX_RECORD => Err(Malformed),
        _ => Ok(()),
    })
    .map_err(|_| unknown())?;
    let answer = AnswerWire::decode(bytes).map_err(|_| unknown())?;
    Ok(match answer.reply.ok_or_else(unknown)? {
        ReplyWire::Error(error) => Err(error_from_wire(error)),
        reply => Ok(reply_from_wire(reply).ok_or_else(unknown)?),
    })
}

fn request_to_wire(request: &Request) -> RequestWire {
    match request {
        Request::Propose(data) | Request::ProposeInGroup(_, data) => RequestWire::Propose(data.clone()),
        Request::ProposeInSession(InSession { session, sequence, first_open, attempt }, data) => {
            let data = data.clone();
            let (session, sequence, first_open) = (*session, *sequence, *first_open);
            let (retry, caller_timeout_ms) = (attempt.retry, Some(attempt.caller_timeout_ms));
            RequestWire::ProposeInSession(InSessionWire {
                session,
                sequence,
                first_open,
                data,
                retry,
                caller_timeout_ms,
            })
        }
        Request::OpenSession => RequestWire::OpenSession(()),
        Request::CloseSession(session) => RequestWire::CloseSession(*session),
        Request::Read => RequestWire::Read(()),
        Request::Query(Query { data, not_before, seen, stale, .. }) => {
            RequestWire::Query(QueryWire { data: data.clone(), not_before: *not_before, seen: *seen, stale: *stale })
        }
        Request::ReserveId { addr } => RequestWire::ReserveId(addr.clone()),
        Request::Join { id, addr, directory, learner, versions, format } => RequestWire::Join(JoinWire {
            id: *id,
            addr: addr.clone(),
            directory: directory.clone(),
            learner: *learner,
            versions: versions.clone(),
            format: *format,
        }),
        Request::Admin(AdminCommand::SetVersion(number)) => RequestWire::SetVersion(*number),
        Request::Admin(AdminCommand::ForceVersion(number)) => RequestWire::ForceVersion(*number),
        Request::Admin(AdminCommand::SetQuota(bytes)) => RequestWire::SetQuota(*bytes),
        Request::ChangeMembers(changes) => {
            RequestWire::ChangeMembers(ChangesWire { changes: changes.iter().map(change_to_wire).collect() })
        }
        Request::AcknowledgeReplacedStates => RequestWire::AcknowledgeReplacedStates(()),
        Request::Admin(AdminCommand::Verify) => RequestWire::Verify(()),
        Request::Admin(AdminCommand::Repair(source)) => RequestWire::Repair(*source),
        Request::Admin(AdminCommand::Erase(options)) => RequestWire::Erase(*options),
        Request::Leave => RequestWire::Leave(()),
        Request::TransferLeader(to) => RequestWire::TransferLeader(to.unwrap_or(0)),
        Request::StepDown => RequestWire::StepDown(()),
        Request::Snapshot => RequestWire::Snapshot(()),
        Request::Status => RequestWire::Status(()),
        Request::Message(bytes) => RequestWire::Message(bytes.clone()),
    }
}

fn request_from_wire(request: RequestWire, timeout_ms: Option<u64>, group: Group) -> Result<Request> {
    Ok(match request {
        RequestWire::Propose(data) => Request::command(group, data),
        RequestWire::ProposeInSession(InSessionWire {
            session,
            sequence,
            first_open,
            data,
            retry,
            caller_timeout_ms,
        }) => {
            let caller_timeout_ms =
                caller_timeout_ms.unwrap_or_else(|| timeout_ms.and_then(|ms| u32::try_from(ms).ok()).unwrap_or(0));
            let attempt = Attempt { retry, caller_timeout_ms, group };
            Request::ProposeInSession(InSession { session, sequence, first_open, attempt }, data)
        }
        RequestWire::OpenSession(()) => Request::OpenSession,
        RequestWire::CloseSession(session) => Request::CloseSession(session),
        RequestWire::Read(()) => Request::Read,
        RequestWire::Query(QueryWire { data, not_before, seen, stale }) => {
            Request::Query(Query { data, not_before, seen: seen.filter(|_| !stale), stale, account: None })
        }
        RequestWire::ReserveId(addr) => Request::ReserveId { addr },
        RequestWire::Join(JoinWire { id, addr, directory, learner, versions, format }) => {
            Request::Join { id, addr, directory, learner, versions, format }
        }
        RequestWire::SetVersion(number) => Request::Admin(AdminCommand::SetVersion(number)),
        RequestWire::ForceVersion(number) => Request::Admin(AdminCommand::ForceVersion(number)),
        RequestWire::SetQuota(bytes) => Request::Admin(AdminCommand::SetQuota(bytes)),
        RequestWire::ChangeMembers(ChangesWire { changes }) => {
            Request::ChangeMembers(changes.into_iter().map(change_from_wire).collect::<Result<_>>()?)
        }
        RequestWire::AcknowledgeReplacedStates(()) => Request::AcknowledgeReplacedStates,
        RequestWire::Verify(()) => Request::Admin(AdminCommand::Verify),
        RequestWire::Repair(source) => Request::Admin(AdminCommand::Repair(source)),
        RequestWire::Erase(options) => Request::Admin(AdminCommand::Erase(options)),
        RequestWire::Leave(()) => Request::Leave,
        RequestWire::TransferLeader(to) => Request::TransferLeader((to != 0).then_some(to)),
        RequestWire::StepDown(()) => Request::StepDown,
        RequestWire::Snapshot(()) => Request::Snapshot,
        RequestWire::Status(()) => Request::Status,
        RequestWire::Message(bytes) => Request::Message(bytes),
    })
}

fn change_to_wire(change: &MemberChange) -> ChangeWire {
    let (kind, id, addr) = match change {
        MemberChange::Add { id, addr, learner: false } => (ChangeKind::Add, *id, addr.clone()),
        MemberChange::Add { id, addr, learner: true } => (ChangeKind::AddLearner, *id, addr.clone()),
        MemberChange::Promote { id } => (ChangeKind::Promote, *id, String::new()),
        MemberChange::Demote { id } => (ChangeKind::Demote, *id, String::new()),
        MemberChange::Remove { id } => (ChangeKind::Remove, *id, String::new()),
        MemberChange::UpdateAddress { id, addr } => (ChangeKind::UpdateAddress, *id, addr.clone()),
    };
    ChangeWire { kind: kind.into(), id, addr }
}

fn change_from_wire(change: ChangeWire) -> Result<MemberChange> {
    let ChangeWire { kind, id, addr } = change;
    match ChangeKind::try_from(kind) {
        Ok(ChangeKind::Add) => Ok(MemberChange::Add { id, addr, learner: false }),
        Ok(ChangeKind::AddLearner) => Ok(MemberChange::Add { id, addr, learner: true }),
        Ok(ChangeKind::Promote) => Ok(MemberChange::Promote { id }),
        Ok(ChangeKind::Demote) => Ok(MemberChange::Demote { id }),
        Ok(ChangeKind::Remove) => Ok(MemberChange::Remove { id }),
        Ok(ChangeKind::UpdateAddress) => Ok(MemberChange::UpdateAddress { id, addr }),
        Ok(ChangeKind::None) | Err(_) => Err(Error::not_done(
            ErrorCode::InvalidArgument,
            format!("this node does not support membership change type {kind}; it may run an older version"),
        )),
    }
}

fn reply_to_wire(reply: &Reply) -> ReplyWire {
    match reply {
        Reply::Applied { index, term, data } => {
            ReplyWire::Applied(AppliedWire { index: *index, term: *term, data: data.clone() })
        }
        Reply::ReadIndex(index) => ReplyWire::ReadIndex(*index),
        Reply::Ticket(t) => ReplyWire::Ticket(TicketWire {
            reserved_id: t.reserved_id,
            raft_addr: t.raft_addr.clone(),
            leader_id: t.leader_id,
            leader_addr: t.leader_addr.clone(),
            peers: t.peers.clone(),
            incarnation: t.incarnation.clone(),
        }),
        Reply::Cluster(cluster) => ReplyWire::Cluster(cluster.clone()),
        Reply::Snapshot(s) => {
            ReplyWire::Snapshot(SnapshotWire { index: s.index, term: s.term, size: s.size, path: s.path.clone() })
        }
        Reply::Session(session) => ReplyWire::Session(*session),
        Reply::Answered { data, index, digest } => {
            ReplyWire::Answered(AnsweredWire { data: data.to_vec(), index: *index, digest: *digest })
        }
        Reply::Leader(id) => ReplyWire::Leader(*id),
        Reply::Text(text) => ReplyWire::Text(text.clone()),
        Reply::Done => ReplyWire::Done(()),
    }
}

fn reply_from_wire(reply: ReplyWire) -> Option<Reply> {
    Some(match reply {
        ReplyWire::Applied(AppliedWire { index, term, data }) => Reply::Applied { index, term, data },
        ReplyWire::ReadIndex(index) => Reply::ReadIndex(index),
        ReplyWire::Ticket(t) => Reply::Ticket(Ticket {
            reserved_id: t.reserved_id,
            raft_addr: t.raft_addr,
            leader_id: t.leader_id,
            leader_addr: t.leader_addr,
            peers: t.peers,
            incarnation: t.incarnation,
        }),
        ReplyWire::Cluster(cluster) => Reply::Cluster(cluster),
        ReplyWire::Snapshot(s) => {
            Reply::Snapshot(SnapshotInfo { index: s.index, term: s.term, size: s.size, path: s.path })
        }
        ReplyWire::Session(session) => Reply::Session(session),
        ReplyWire::Answered(AnsweredWire { data, index, digest }) => {
            Reply::Answered { data: data.into(), index, digest }
        }
        ReplyWire::Leader(id) => Reply::Leader(id),
        ReplyWire::Text(text) => Reply::Text(text),
        ReplyWire::Done(()) => Reply::Done,
        ReplyWire::Error(_) => return None,
    })
}

pub(in crate::transport) fn error_to_wire(error: &Error) -> ErrorWire {
    let (leader_id, leader_addr) = match &error.leader {
        Some((id, addr)) => (*id, Some(addr.clone())),
        None => (0, None),
    };
    let (code, exact_code) = match error.code {
        ErrorCode::QuotaExceeded => (ErrorCode::Overloaded as i32, error.code as i32),
        ErrorCode::PermissionDenied => (ErrorCode::InvalidArgument as i32, error.code as i32),
        code => (code as i32, 0),
    };
    ErrorWire {
        code,
        exact_code,
        message: error.message.clone(),
        committed: match error.committed {
            Committed::Unknown => 0,
            Committed::Yes => 1,
            Committed::No => 2,
        },
        leader_id,
        leader_addr,
        index: error.index,
        field: error.field.clone(),
        path: error.path.as_ref().map(|path| path.to_string_lossy().into_owned()),
        lasting: error.lasting,
    }
}

pub(in crate::transport) fn error_from_wire(wire: ErrorWire) -> Error {
    let committed = match wire.committed {
        1 => Committed::Yes,
        2 => Committed::No,
        _ => Committed::Unknown,
    };
    let mut error = match ErrorCode::from_i32(wire.exact_code).or(ErrorCode::from_i32(wire.code)) {
        Some(code) => Error::decoded(code, committed, wire.message),
        None => Error::new(
            ErrorCode::Internal,
            committed,
            format!("error code {} from a newer version: {}", wire.code, wire.message),
        ),
    };
    error.leader = wire.leader_addr.map(|addr| (wire.leader_id, addr));
    error.index = wire.index;
    error.field = wire.field;
    error.path = wire.path.map(PathBuf::from);
    error.lasting = wire.lasting;
    error
}

#[cfg(test)]
pub(in crate::transport) mod tests {
    use super::*;
    use crate::cluster::Member;
    use crate::request::MAX_ANSWER;
    use proptest::prelude::*;

    fn any_change() -> impl Strategy<Value = MemberChange> {
        (0..5, any::<u64>(), any::<String>(), any::<bool>()).prop_map(|(kind, id, addr, learner)| match kind {
            0 => MemberChange::Add { id, addr, learner },
            1 => MemberChange::Promote { id },
            2 => MemberChange::Demote { id },
            3 => MemberChange::Remove { id },
            _ => MemberChange::UpdateAddress { id, addr },
        })
    }

    pub fn any_request() -> impl Strategy<Value = Request> {
        prop_oneof![
            any::<Vec<u8>>().prop_map(|data| Request::Propose(data.into())),
            any::<(u32, Vec<u8>)>().prop_map(|(group, data)| Request::command(group, data.into())),
            (any::<[u64; 3]>(), any::<(bool, u32, u32)>(), any::<Vec<u8>>()).prop_map(
                |([session, sequence, first_open], (retry, caller_timeout_ms, group), data)| {
                    let attempt = Attempt { retry, caller_timeout_ms, group };
                    Request::ProposeInSession(InSession { session, sequence, first_open, attempt }, data.into())
                }
            ),
            Just(Request::OpenSession),
            any::<u64>().prop_map(Request::CloseSession),
            Just(Request::Read),
            (any::<Vec<u8>>(), any::<u64>(), any::<Option<u64>>()).prop_map(|(data, not_before, seen)| Request::Query(
                Query { data: data.into(), not_before, seen, ..Query::default() }
            )),
            any::<Vec<u8>>().prop_map(|data| Request::Query(Query {
                data: data.into(),
                stale: true,
                ..Query::default()
            })),
            any::<String>().prop_map(|addr| Request::ReserveId { addr }),
            (any::<u64>(), any::<String>(), any::<Vec<u8>>(), any::<bool>(), prop::collection::vec(1..9u32, 0..4))
                .prop_map(|(id, addr, directory, learner, numbers)| {
                    let versions = numbers.iter().map(|number| MachineVersion { number: *number, hash: id, since: 0 });
                    Request::Join { id, addr, directory, learner, versions: versions.collect(), format: id as u32 }
                }),
            any::<u32>().prop_map(AdminCommand::SetVersion).prop_map(Request::Admin),
            any::<u32>().prop_map(AdminCommand::ForceVersion).prop_map(Request::Admin),
            any::<u64>().prop_map(AdminCommand::SetQuota).prop_map(Request::Admin),
            Just(Request::Admin(AdminCommand::Verify)),
            any::<(bool, bool)>().prop_map(|(deletes_saved_states, skips_archiver)| {
                Request::Admin(AdminCommand::Erase(ErasureOptions { deletes_saved_states, skips_archiver }))
            }),
            Just(Request::AcknowledgeReplacedStates),
            any::<u64>().prop_map(AdminCommand::Repair).prop_map(Request::Admin),
            prop::collection::vec(any_change(), 0..5).prop_map(Request::ChangeMembers),
            Just(Request::Leave),
            prop::option::of(1..u64::MAX).prop_map(Request::TransferLeader),
            Just(Request::StepDown),
            Just(Request::Snapshot),
            Just(Request::Status),
            proptest::collection::vec(any::<u8>(), 0..64).prop_map(Request::Message),
        ]
    }

    fn any_reply() -> impl Strategy<Value = Reply> {
        let text = any::<String>;
        prop_oneof![
            (any::<u64>(), any::<u64>(), any::<Vec<u8>>()).prop_map(|(index, term, data)| Reply::Applied {
                index,
                term,
                data
            }),
            any::<u64>().prop_map(Reply::ReadIndex),
            (any::<[u64; 2]>(), text(), text(), text(), prop::collection::btree_map(any::<u64>(), text(), 0..4))
                .prop_map(|(n, raft_addr, leader_addr, incarnation, peers)| Reply::Ticket(Ticket {
                    reserved_id: n[0],
                    raft_addr,
                    leader_id: n[1],
                    leader_addr,
                    peers,
                    incarnation
                })),
            (any::<u64>(), text(), any::<Vec<u8>>()).prop_map(|(id, addr, directory)| {
                let mut cluster = ClusterState::default();
                cluster.put_member(Member { id, addr, directory, promote: false });
                Reply::Cluster(Box::new(cluster))
            }),
            (any::<[u64; 3]>(), text()).prop_map(|(n, path)| Reply::Snapshot(SnapshotInfo {
                index: n[0],
                term: n[1],
                size: n[2],
                path
            })),
            any::<u64>().prop_map(Reply::Session),
            (any::<Vec<u8>>(), any::<[u64; 2]>()).prop_map(|(data, [index, digest])| Reply::Answered {
                data: data.into(),
                index,
                digest
            }),
            any::<u64>().prop_map(Reply::Leader),
            text().prop_map(Reply::Text),
            Just(Reply::Done),
        ]
    }

    fn any_error() -> impl Strategy<Value = Error> {
        let text = any::<String>;
        let committed = prop_oneof![Just(Committed::Yes), Just(Committed::No), Just(Committed::Unknown)];
        (
            0..ErrorCode::ALL.len(),
            text(),
            committed,
            prop::option::of((any::<u64>(), text())),
            prop::option::of(any::<u64>()),
            prop::option::of(text()),
            prop::option::of(text()),
            any::<bool>(),
        )
            .prop_map(|(code, message, committed, leader, index, field, path, lasting)| {
                let mut error = Error::new(ErrorCode::ALL[code], committed, message).with_leader(leader);
                error.index = index;
                error.field = field;
                error.path = path.map(PathBuf::from);
                error.lasting = lasting;
                error
            })
    }

    proptest! {
        #[test]
        fn a_request_arrives_as_it_was(request in any_request(), ms in prop::option::of(1..u64::MAX)) {
            let bytes = encode_call(&request, ms.map(Duration::from_millis));
            let timeout = ms.map_or(Timeout::None, |ms| Timeout::After(Duration::from_millis(ms)));
            prop_assert_eq!(decode_call(&bytes).unwrap(), (request, timeout));
        }

        #[test]
        fn an_answer_arrives_as_it_was(answer in prop_oneof![any_reply().prop_map(Ok), any_error().prop_map(Err)]) {
            prop_assert_eq!(decode_answer(&encode_answer(&answer)).unwrap(), answer);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            prop_assert_eq!(decode_call(&bytes), decode_unary_call(bytes.clone().into()));
            let _ = decode_answer(&bytes);
        }
    }

    #[test]
    fn what_a_newer_version_says_becomes_a_typed_error() {
        let unknown_request = CallWire { timeout_ms: None, group: 0, request: None }.encode_to_vec();
        assert_eq!(decode_call(&unknown_request).unwrap_err().code, ErrorCode::InvalidArgument);
        let change = ChangeWire { kind: 99, id: 1, addr: String::new() };
        let request = Some(RequestWire::ChangeMembers(ChangesWire { changes: vec![change] }));
        let unknown_change = CallWire { timeout_ms: None, group: 0, request }.encode_to_vec();
        assert_eq!(decode_call(&unknown_change).unwrap_err().committed, Committed::No);
        let error = ErrorWire { code: -9999, committed: 2, ..Default::default() };
        let unknown_code = AnswerWire { reply: Some(ReplyWire::Error(error)) }.encode_to_vec();
        let error = decode_answer(&unknown_code).unwrap().unwrap_err();
        assert_eq!((error.code, error.committed), (ErrorCode::Internal, Committed::No));
        assert_eq!(decode_answer(&[]).unwrap_err().committed, Committed::Unknown);
    }

    #[test]
    fn a_request_with_too_many_changes_is_refused_before_it_is_decoded() {
        let changes = vec![MemberChange::Promote { id: 1 }; MAX_CHANGES + 1];
        let error = decode_call(&encode_call(&Request::ChangeMembers(changes), None)).unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidArgument);
    }

    #[test]
    fn a_result_too_large_for_an_answer_says_so_and_stays_committed() {
        let answer = Ok(Reply::Applied { index: 1, term: 1, data: vec![0; MAX_REPLY] });
        let error = decode_answer(&encode_answer(&answer)).unwrap().unwrap_err();
        assert_eq!((error.code, error.committed), (ErrorCode::ResultLost, Committed::Yes));
        for (size, fits) in [(MAX_ANSWER, true), (MAX_ANSWER + 64, false)] {
            let answer = Ok(Reply::Answered { data: vec![0; size].into(), index: u64::MAX, digest: u64::MAX });
            let decoded = decode_answer(&encode_answer(&answer)).unwrap();
            assert_eq!(decoded.map_err(|error| error.committed).err(), (!fits).then_some(Committed::No));
        }
    }

    #[test]
    fn a_large_command_is_not_copied_out_of_its_call() {
        let message = Bytes::from(encode_call(&Request::Propose(vec![7; 1 << 20].into()), None));
        let Ok((Request::Propose(data), _)) = decode_unary_call(message.clone()) else { panic!() };
        assert!(data.len() == 1 << 20 && message.as_ptr_range().contains(&data.as_ptr()));
    }
}
