//! The gRPC service of raftify-py, for clients that have not been migrated along with the cluster. Its messages
//! have no envelope, and are defined in raftify-py's `raft_service.proto`.
//!
//! The methods that its Python client can call are supported. That client ignores an error inside a response and
//! treats the call as successful, so every failure is returned as a gRPC status. raftify-py nodes cannot be
//! members, so the methods that only nodes use are rejected.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{decode_varint, string};
use serde_json::json;
use tonic::Status as Failure;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use super::gate::Gate;
use crate::cluster::NodeId;
use crate::error::{Committed, Error, ErrorCode, Result};
use crate::protobuf_fields::{Malformed, walk};
use crate::request::{MemberChange, Reply, Request, Timeout};
use crate::status::Status;
use crate::transport::state::access::Action;

/// The path prefix of all methods.
pub const METHODS: &str = "/raft_service.RaftService/";

/// The codec of messages without an envelope.
#[derive(Clone, Copy)]
pub struct Bare;

impl Codec for Bare {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Bare;
    type Decoder = Bare;

    fn encoder(&mut self) -> Bare {
        Bare
    }

    fn decoder(&mut self) -> Bare {
        Bare
    }
}

impl Encoder for Bare {
    type Item = Bytes;
    type Error = Failure;

    fn encode(&mut self, item: Bytes, dst: &mut EncodeBuf<'_>) -> Result<(), Failure> {
        dst.put(item);
        Ok(())
    }
}

impl Decoder for Bare {
    type Item = Bytes;
    type Error = Failure;

    fn decode(&mut self, src: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Failure> {
        Ok(Some(src.copy_to_bytes(src.remaining())))
    }
}

/// Answers one call, with the encoded message that its client expects.
pub async fn answer(gate: &Gate, method: &str, message: Bytes) -> Result<Bytes, Failure> {
    let answered = match method {
        "Propose" => propose(gate, message).await,
        "GetPeers" => status(gate).await.map(|status| text(members(&status).to_string())),
        "DebugNode" => status(gate).await.map(|status| text(described(&status).to_string())),
        "ChangeConfig" => change_members(gate, &message).await,
        "CreateSnapshot" => done(gate, Request::Snapshot).await,
        // Members leave the joint configuration automatically, so only the caller's role matters.
        "LeaveJoint" => {
            let change = Request::ChangeMembers(Vec::new());
            gate.caller.authorize(&gate.shared, Action::Request(&change)).map(|()| Bytes::new())
        }
        _ => return Err(refused(gate, method)),
    };
    answered.map_err(|error| failure(&error))
}

fn refused(gate: &Gate, method: &str) -> Failure {
    let text = format!(
        "{method} is not supported: this node runs raftify_ffi, and raftify-py nodes cannot join it. To \
         migrate the application, see \"Coming from raftify-py\" in the documentation"
    );
    if !gate.shared.refused_raftify_py.swap(true, Ordering::Relaxed) {
        gate.shared.log(slog::Level::Warning, format!("rejected a raftify-py caller: {text}. This is logged once"));
    }
    Failure::unimplemented(text)
}

fn failure(error: &Error) -> Failure {
    let text = match error.committed {
        Committed::Unknown => format!("{}; it may still be applied", error.message),
        Committed::Yes => format!("{}; it was applied", error.message),
        Committed::No => error.message.clone(),
    };
    match error.code {
        ErrorCode::InvalidArgument => Failure::invalid_argument(text),
        ErrorCode::PermissionDenied => Failure::permission_denied(text),
        ErrorCode::Timeout => Failure::deadline_exceeded(text),
        ErrorCode::NoLeader | ErrorCode::NotLeader | ErrorCode::Closed => Failure::unavailable(text),
        _ => Failure::failed_precondition(text),
    }
}

/// Encodes a message whose first field is this text.
fn text(text: String) -> Bytes {
    let mut message = Vec::new();
    string::encode(1, &text, &mut message);
    message.into()
}

async fn done(gate: &Gate, request: Request) -> Result<Bytes> {
    gate.ask(request, Timeout::Default).await.map(|_| Bytes::new())
}

async fn propose(gate: &Gate, message: Bytes) -> Result<Bytes> {
    let mut command = Bytes::new();
    walk(&message, &mut |tag, field| {
        if tag == 1 {
            command = message.slice_ref(field);
        }
        Ok(())
    })
    .map_err(malformed)?;
    done(gate, Request::Propose(command)).await
}

fn malformed(_: Malformed) -> Error {
    Error::not_done(ErrorCode::InvalidArgument, "not a raftify-py message")
}

async fn status(gate: &Gate) -> Result<Status> {
    let unread = |_| Error::unknown(ErrorCode::Internal, "the node's status cannot be read");
    match gate.ask(Request::Status, Timeout::Default).await? {
        Reply::Text(status) => serde_json::from_str(&status).map_err(unread),
        _ => Err(Error::unknown(ErrorCode::Internal, "the node returned no status")),
    }
}

fn members(status: &Status) -> serde_json::Value {
    let addr = |id: &NodeId| match status.peers.get(id) {
        Some(peer) => peer.addr.clone(),
        None => status.addr.clone(),
    };
    let voters = status.voters.iter().map(|id| (id, json!({"addr": addr(id), "role": "Voter"})));
    let learners = status.learners.iter().map(|id| (id, json!({"addr": addr(id), "role": "Learner"})));
    json!(voters.chain(learners).collect::<BTreeMap<_, _>>())
}

/// Returns the status in the format of a raftify-py node, limited to the fields that have an equivalent here.
fn described(status: &Status) -> serde_json::Value {
    let progress = status.peers.iter().filter_map(|(id, peer)| {
        let matched = peer.match_index?;
        Some((id, json!({"matched": matched, "next_idx": matched.saturating_add(1), "recent_active": peer.connected})))
    });
    json!({
        "node_id": status.node_id,
        "leader_id": status.leader_id.unwrap_or(0),
        "term": status.term,
        "storage": {
            "hard_state": {"term": status.term, "commit": status.commit_index},
            "conf_state": {"voters": status.voters, "learners": status.learners, "voters_outgoing": [], "learners_next": []},
            "last_index": status.last_index,
        },
        "progress": progress.collect::<BTreeMap<_, _>>(),
        "raft_log": {"committed": status.commit_index, "applied": status.applied_index, "persisted": status.last_index},
    })
}

/// Reads a `ChangeConfigArgs`: addresses, and as many changes.
fn changes(message: &[u8]) -> Result<Vec<MemberChange>, Malformed> {
    let (mut addrs, mut kinds) = (Vec::new(), Vec::new());
    walk(message, &mut |tag, field| {
        match tag {
            1 => addrs.push(std::str::from_utf8(field).map_err(|_| Malformed)?.to_owned()),
            2 => {
                let (mut kind, mut id) = (0, 0);
                walk(field, &mut |tag, mut field| {
                    match tag {
                        1 => kind = decode_varint(&mut field)?,
                        2 => id = decode_varint(&mut field)?,
                        _ => {}
                    }
                    Ok(())
                })?;
                kinds.push((kind, id));
            }
            _ => {}
        }
        Ok(())
    })?;
    let mut addrs = addrs.into_iter();
    let change = |(kind, id): (u64, NodeId)| {
        let addr = addrs.next().unwrap_or_default();
        Ok(match kind {
            0 => MemberChange::Add { id, addr, learner: false },
            1 => MemberChange::Remove { id },
            2 => MemberChange::Add { id, addr, learner: true },
            _ => return Err(Malformed),
        })
    };
    kinds.into_iter().map(change).collect()
}

/// The answer has no fields: its result is then `ChangeConfig_Success`.
async fn change_members(gate: &Gate, message: &[u8]) -> Result<Bytes> {
    let changes = changes(message).map_err(malformed)?;
    done(gate, Request::ChangeMembers(changes)).await
}
