//! The log stream of continuous backup: a client asks any member for committed entries, one chunk at a time.
//!
//! ```text
//!  client ── LogAsk ──► node: reads its log; if nothing is new, makes a linearizable read first
//!         ◄─ Working … Data, Data … Whole, and the client asks again; or Refused, which ends the stream
//! ```
//!
//! Invariants:
//!
//! - A node does nothing until it is asked, and holds at most one chunk for each stream, charged to the reply budget.
//! - A chunk claims a time only if a later entry or a linearizable read covers it. So a member that is cut off never
//!   looks idle.
//! - While a stream is open, compaction spares the entries that it has yet to read, up to the usual limit on the bytes
//!   of trailing log. Nothing about a stream is stored.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::backup::{BackupPartBody, Download, Piece, part, refuse, send_part, unexpected_reply, with_keepalives};
use super::gate::Gate;
use super::home_cluster::ClientLink;
use crate::budget::ResultKind;
use crate::checksum;
use crate::error::{Error, ErrorCode, Result};
use crate::request::{Reply, Request, Timeout};
use crate::transport::connection::sanitized_channel::SanitizedChannel;
use crate::transport::protocol::limits;
use crate::transport::protocol::methods::{CHUNK as PIECE_BYTES, LOG};
use crate::transport::state::access::Action;
use crate::transport::state::inbound::Inbound;
use crate::transport::state::log_cursors::{LogCursor, MAX_STREAMS};
use crate::transport::types::incoming::{ChunkRequest, Confirmed, Incoming};

/// A stream ends if its client asks for nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// After this time without a confirmed commit index, the client should try another member.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// The request for one chunk.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LogAsk {
    /// 0 means the index after the cluster's commit index.
    #[prost(uint64, tag = "1")]
    pub first_index: u64,
}

// ---- the node

/// Answers the requests on a stream that a client has opened.
pub async fn serve(stream: &mut Inbound) -> Result<(), Status> {
    if let Err(denied) = stream.caller.authorize(&stream.shared, Action::ReadLog) {
        return refuse(stream, &denied).await;
    }
    let Some(cursor) = stream.shared.log_cursors.open() else {
        let text = format!("{MAX_STREAMS} clients already follow this node's log; use another member, or stop one");
        return refuse(stream, &Error::not_done(ErrorCode::Overloaded, text)).await;
    };
    stream.open.store(true, Ordering::Relaxed);
    let account = stream.shared.config.budget.account();
    let gate = Gate { shared: Arc::clone(&stream.shared), caller: Arc::clone(&stream.caller), account };
    let mut patience = stream.shared.config.hello_timeout;
    loop {
        let idle = |_| Status::deadline_exceeded("timed out waiting for a request");
        let Some(message) = timeout(patience, stream.stream.message()).await.map_err(idle)?? else { return Ok(()) };
        let LogAsk { first_index } = limits::decode(&message)?;
        let chunk = match with_keepalives(stream, next_chunk(&gate, &cursor, first_index)).await? {
            Ok(chunk) => chunk,
            Err(error) => return refuse(stream, &error).await,
        };
        let mut crc = 0;
        for piece in chunk.chunks(PIECE_BYTES) {
            crc = checksum::crc32c_append(crc, piece);
            send_part(stream, part(BackupPartBody::Data(chunk.slice_ref(piece)))).await?;
        }
        send_part(stream, part(BackupPartBody::Whole(crc))).await?;
        patience = IDLE_TIMEOUT;
    }
}

async fn next_chunk(gate: &Gate, cursor: &LogCursor, first_index: u64) -> Result<Bytes> {
    if first_index > 0 {
        cursor.move_to(first_index);
        if let Some(chunk) = read_log(gate, first_index, None).await? {
            return Ok(chunk);
        }
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let Reply::ReadIndex(index) = gate.ask(Request::Read, Timeout::After(READ_TIMEOUT)).await? else {
        return Err(unexpected_reply());
    };
    let next_index = index.saturating_add(1);
    if first_index > next_index {
        let text =
            format!("index {first_index} is beyond this cluster's log, which ends at {index}; check the address");
        return Err(Error::not_done(ErrorCode::InvalidArgument, text));
    }
    let confirmed = Confirmed { index, time_us: u64::try_from(now.as_micros()).unwrap_or(u64::MAX) };
    let first_index = if first_index == 0 { next_index } else { first_index };
    // A client that asks where the log ends may still need the entries before that.
    cursor.lower_to(first_index);
    read_log(gate, first_index, Some(confirmed)).await?.ok_or_else(unexpected_reply)
}

/// Has the driver make a chunk, and charges it to the client.
async fn read_log(gate: &Gate, first_index: u64, confirmed: Option<Confirmed>) -> Result<Option<Bytes>> {
    let (answer, answered) = oneshot::channel();
    // If the driver has ended, this drops `answer`.
    let _ = gate.shared.incoming.send(Incoming::ReadLog(ChunkRequest { first_index, confirmed, answer }));
    let closed = |_| Error::not_done(ErrorCode::ConnectionFailed, "the node is closing");
    let Some(chunk) = answered.await.map_err(closed)?? else { return Ok(None) };
    let text = "unread replies fill this node's max_reply_bytes; use another member, or try again later";
    let held = gate.account.hold(chunk.into(), ResultKind::Query);
    held.map(Some).ok_or_else(|| Error::not_done(ErrorCode::Overloaded, text))
}

// ---- the client

/// A stream to one member. It cannot be used again after an error or a cancelled call.
pub struct LogStream {
    pub addr: String,
    asks: mpsc::UnboundedSender<Bytes>,
    download: Download,
}

impl LogStream {
    /// Opens a stream on `channel`, which is connected to `addr`. `gone` waits for a reason to give up on that node.
    pub async fn open(
        client: &ClientLink,
        addr: &str,
        channel: SanitizedChannel,
        gone: impl Future<Output = Error>,
    ) -> Result<Self> {
        let (asks, requests) = mpsc::unbounded_channel();
        let requests = UnboundedReceiverStream::new(requests);
        let download = Download::open(client, addr, channel, (LOG, "continuous backup"), requests, gone).await?;
        Ok(LogStream { addr: addr.to_owned(), asks, download })
    }

    /// Returns the encoded chunk that begins at `first_index`.
    pub async fn read<F: Future<Output = Error>>(&mut self, first_index: u64, gone: impl Fn() -> F) -> Result<Vec<u8>> {
        // If the stream has ended, the download reports why.
        let _ = self.asks.send(LogAsk { first_index }.encode_to_vec().into());
        let mut chunk = Vec::new();
        loop {
            match self.download.next(&gone).await? {
                Piece::Data(data) => chunk.extend_from_slice(&data),
                Piece::End(crc) if crc == checksum::crc32c(&chunk) => return Ok(chunk),
                Piece::End(_) => {
                    let text = format!("{}: the received entries do not match their checksum; try again", self.addr);
                    return Err(Error::not_done(ErrorCode::ConnectionFailed, text));
                }
            }
        }
    }
}
