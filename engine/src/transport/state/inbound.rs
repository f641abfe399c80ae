//! What the server passes to the handler of a method.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use tokio::sync::mpsc;
use tonic::Status;

use super::access::Caller;
use super::connection_limiter::SpareSlot;
use super::shared::TransportShared;
use crate::error::ErrorCode;
use crate::transport::protocol::limited_body::LimitedBody;
use crate::transport::protocol::message_stream::MessageReader;
use crate::transport::protocol::methods::refuse;
use crate::transport::protocol::reply_body::{ClientUsage, HttpAnswer};

/// The facts about its connection that every request carries.
#[derive(Clone)]
pub struct Accepted {
    pub standing: SpareSlot,
    pub caller: Arc<Caller>,
    pub client: Arc<ClientUsage>,
}

/// Rejects a client's call if its connection holds a spare slot, which is reserved for members.
pub fn refuse_spare(shared: &TransportShared, from: &Accepted) -> Option<HttpAnswer> {
    let (from, why) = from.standing.refusal()?;
    shared.log_rejected_connection(from, why.clone());
    Some(refuse(ErrorCode::ConnectionFailed, &why).into_http())
}

/// A stream that a peer or a client has opened to this node.
pub struct Inbound {
    pub shared: Arc<TransportShared>,
    pub stream: MessageReader<LimitedBody>,
    pub answers: mpsc::Sender<Result<Bytes, Status>>,
    /// Lifts the limit on the bytes that the other side may send.
    pub open: Arc<AtomicBool>,
    pub standing: SpareSlot,
    pub caller: Arc<Caller>,
}

impl Inbound {
    /// Sends a message to the peer without waiting. Such messages are rare, so a peer that does not read them is
    /// disconnected.
    pub fn try_reply(&self, message: Vec<u8>) -> Result<(), Status> {
        self.answers.try_send(Ok(message.into())).map_err(|_| Status::aborted("the client is not reading its replies"))
    }
}
