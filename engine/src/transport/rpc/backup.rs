//! Backups: a node sends the bytes of a snapshot file, and a client writes it to disk.
//!
//! ```text
//!  client ── BackupAsk ──► node: reads (the commit index is confirmed) ─► takes a snapshot at or behind that index
//!         ◄─ Working … Data, Data … Whole, or Refused
//! ```
//!
//! The backup therefore includes everything acknowledged before the call. Any member can provide it, not only the
//! leader.
//!
//! The snapshot is normally streamed from the state machine, and needs no disk space. If a slow client holds up other
//! work, that stream fails, and the client asks for a stored snapshot. Its transfer keeps an obsolete file alive, but
//! only while the disk has room for another one ([`crate::snapshots::SnapshotBytes`]).

use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use prost::Message;
use tokio::time::timeout;
use tokio_stream::Stream;
use tonic::client::Grpc;
use tonic::{Status, Streaming};

use super::client::failure;
use super::gate::Gate;
use super::home_cluster::{ClientLink, NodeCluster};
use crate::checksum;
use crate::error::{Error, ErrorCode, Result};
use crate::log::SnapshotMeta;
use crate::request::{Reply, Request, Timeout};
use crate::snapshots::BackupFile;
use crate::transport::connection::sanitized_channel::SanitizedChannel;
use crate::transport::protocol::codec::{ErrorWire, error_from_wire, error_to_wire};
use crate::transport::protocol::envelope::{Envelope, OVERHEAD};
use crate::transport::protocol::error_text::chain;
use crate::transport::protocol::limits;
use crate::transport::protocol::methods::{BACKUP, CHUNK, KEEPALIVE_INTERVAL, SMALL};
use crate::transport::state::access::Action;
use crate::transport::state::inbound::Inbound;
use crate::transport::state::shared::MAX_BACKUPS;
use crate::transport::types::backup_stream::BackupStream;
use crate::transport::types::incoming::Incoming;
use crate::transport::types::snapshot_files::{SnapshotSource, blocking, read_chunk};

/// How many attempts to make if the snapshot is replaced by a newer one before it can be opened.
const TRIES: usize = 10;
/// The number of retries while waiting for a leader, and the delay between them.
const ELECTION_TRIES: u32 = 20;
const ELECTION_PAUSE: Duration = Duration::from_millis(500);
/// How long a node waits for the next bytes from its state machine.
const STREAM_PATIENCE: Duration = Duration::from_secs(600);
/// How long a client waits for a silent node before it gives up.
const SILENCE: Duration = Duration::from_secs(30);

/// The request for a backup, the only message of the client.
#[derive(Clone, PartialEq, prost::Message)]
pub struct BackupAsk {
    /// Time that the node may take for the snapshot, in milliseconds. `None` means the node's own
    /// limits.
    #[prost(uint64, optional, tag = "1")]
    pub timeout_ms: Option<u64>,
    /// Whether the client would retry after `Overloaded`. If not, the node streams only if it cannot store a snapshot.
    #[prost(bool, tag = "2")]
    pub prefers_stream: bool,
    /// Whether the client was given only this node's address. It then gets even an outvoted state.
    #[prost(bool, tag = "3")]
    pub names_node: bool,
}

impl BackupAsk {
    pub fn new(limit: Option<Duration>, prefers_stream: bool, names_node: bool) -> Self {
        let timeout_ms = limit.map(|limit| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX).max(1));
        BackupAsk { timeout_ms, prefers_stream, names_node }
    }
}

/// A part of the node's answer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct BackupPart {
    #[prost(oneof = "BackupPartBody", tags = "1, 2, 3, 4")]
    pub body: Option<BackupPartBody>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum BackupPartBody {
    /// The snapshot is still being made.
    #[prost(message, tag = "1")]
    Working(()),
    /// The next bytes of the snapshot's file.
    #[prost(bytes = "bytes", tag = "2")]
    Data(Bytes),
    /// The file has ended. The CRC-32C of all its bytes.
    #[prost(fixed32, tag = "3")]
    Whole(u32),
    /// The node has rejected or aborted the backup, for this reason.
    #[prost(message, tag = "4")]
    Refused(ErrorWire),
}

pub(super) fn part(body: BackupPartBody) -> Bytes {
    BackupPart { body: Some(body) }.encode_to_vec().into()
}

// ---- the node

/// Sends a backup on a stream that a client has opened.
pub async fn serve(stream: &mut Inbound) -> Result<(), Status> {
    // Check this first: while it waits for the request, the stream holds a slot that members need too.
    if let Err(denied) = stream.caller.authorize(&stream.shared, Action::Backup) {
        return refuse(stream, &denied).await;
    }
    let asked = match timeout(stream.shared.config.hello_timeout, stream.stream.message()).await {
        Ok(Ok(Some(message))) => limits::decode::<BackupAsk>(&message)?,
        Ok(Ok(None)) => return Ok(()),
        Ok(Err(status)) => return Err(status),
        Err(_) => return Err(Status::deadline_exceeded("timed out waiting for the request")),
    };
    if let Err(error) = send(stream, &asked).await? {
        refuse(stream, &error).await?;
    }
    Ok(())
}

/// Sends a backup. The inner error is a local failure, to be reported to the client.
async fn send(stream: &mut Inbound, asked: &BackupAsk) -> Result<Result<()>, Status> {
    let account = stream.shared.config.budget.account();
    let gate = Gate { shared: Arc::clone(&stream.shared), caller: Arc::clone(&stream.caller), account };
    let Ok(_place) = Arc::clone(&stream.shared.backups).try_acquire_owned() else {
        let text =
            format!("this node is already sending {MAX_BACKUPS} backups; use another member, or try again later");
        return Ok(Err(Error::not_done(ErrorCode::Overloaded, text)));
    };
    let limit = asked.timeout_ms.map_or(Timeout::Default, |ms| Timeout::After(Duration::from_millis(ms)));
    let index = match with_keepalives(stream, committed(&gate, limit, asked.names_node)).await? {
        Ok(index) => index,
        Err(error) => return Ok(Err(error)),
    };
    if !asked.prefers_stream {
        match with_keepalives(stream, newest(&gate, index, limit)).await? {
            Ok((source, index)) => return send_stored(stream, source, index).await,
            Err(error) if error.code == ErrorCode::SnapshotFailed => {}
            Err(error) => return Ok(Err(error)),
        }
    }
    send_streamed(stream, index).await
}

async fn send_streamed(stream: &mut Inbound, index: u64) -> Result<Result<()>, Status> {
    let (mut backup, request) = BackupStream::new(index);
    // If the driver has ended, this drops the request, which ends the stream.
    let _ = stream.shared.incoming.send(Incoming::Backup(request));
    let (mut size, mut crc) = (0u64, 0);
    loop {
        let Ok(piece) = with_keepalives(stream, timeout(STREAM_PATIENCE, backup.pieces.recv())).await? else {
            let text = format!("the node has not provided its state for {STREAM_PATIENCE:?}; use another member");
            return Ok(Err(Error::not_done(ErrorCode::Timeout, text)));
        };
        let Some(piece) = piece else { break };
        (size, crc) = (size.saturating_add(piece.len() as u64), checksum::crc32c_append(crc, &piece));
        send_part(stream, part(BackupPartBody::Data(piece))).await?;
    }
    match with_keepalives(stream, backup.finish()).await? {
        Ok(index) => confirm(stream, index, size, crc).await,
        Err(error) => Ok(Err(error)),
    }
}

async fn send_stored(stream: &mut Inbound, source: Arc<dyn SnapshotSource>, index: u64) -> Result<Result<()>, Status> {
    let (mut offset, mut crc) = (0u64, 0);
    loop {
        let from = Arc::clone(&source);
        // Encode the message on the blocking thread too. Copying it here would stall network I/O.
        let read = blocking(move || {
            let data = read_chunk(&*from, offset, CHUNK)?;
            let crc = checksum::crc32c_append(crc, &data);
            Ok((data.len(), crc, part(BackupPartBody::Data(data.into()))))
        });
        match read.await {
            Ok((0, ..)) => break,
            Ok((read, sum, message)) => {
                send_part(stream, message).await?;
                (offset, crc) = (offset.saturating_add(read as u64), sum);
            }
            Err(error) => return Ok(Err(error)),
        }
    }
    confirm(stream, index, offset, crc).await
}

async fn confirm(stream: &mut Inbound, index: u64, size: u64, crc: u32) -> Result<Result<()>, Status> {
    send_part(stream, part(BackupPartBody::Whole(crc))).await?;
    stream.shared.log(slog::Level::Info, format!("sent a backup up to index {index}, {size} bytes"));
    Ok(Ok(()))
}

/// Sends a message to the client, waiting while the send buffer is full.
pub(super) async fn send_part(stream: &mut Inbound, message: Bytes) -> Result<(), Status> {
    match timeout(stream.shared.config.snapshot_stall, stream.answers.send(Ok(message))).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(Status::aborted("the client disconnected")),
        Err(_) => Err(Status::aborted("the client accepted no data for too long")),
    }
}

pub(super) async fn refuse(stream: &mut Inbound, error: &Error) -> Result<(), Status> {
    send_part(stream, part(BackupPartBody::Refused(error_to_wire(error)))).await
}

/// Waits for `work`, sending periodic keepalives to the client.
pub(super) async fn with_keepalives<T>(stream: &mut Inbound, work: impl Future<Output = T>) -> Result<T, Status> {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            done = &mut work => return Ok(done),
            () = stream.answers.closed() => return Err(Status::aborted("the client disconnected")),
            () = tokio::time::sleep(KEEPALIVE_INTERVAL) => send_part(stream, part(BackupPartBody::Working(()))).await?,
        }
    }
}

/// Returns the commit index as of this call. Waits if the cluster is electing a leader.
///
/// An outvoted node serves no read, so a client that names it gets the commit index that the node knows.
async fn committed(gate: &Gate, limit: Timeout, names_node: bool) -> Result<u64> {
    let mut left = ELECTION_TRIES;
    loop {
        let error = match gate.ask(Request::Read, limit).await {
            Ok(Reply::ReadIndex(index)) => return Ok(index),
            Ok(_) => return Err(unexpected_reply()),
            Err(error) => error,
        };

        // Unlike an election or a pause, a hold is not worth waiting for.
        if error.code == ErrorCode::NotLeader
            && let Some(status) = held_status(gate).await
        {
            let is_wanted = names_node && status.outvoted.is_some();
            return if is_wanted { Ok(status.commit_index) } else { Err(error) };
        }
        if !error.retryable() || left == 0 {
            return Err(error);
        }

        left = left.saturating_sub(1);
        tokio::time::sleep(ELECTION_PAUSE).await;
    }
}

/// Returns the node's status if it is outvoted (S25, state digests), or held back as a canary (S48).
async fn held_status(gate: &Gate) -> Option<crate::status::Status> {
    let Ok(Reply::Text(text)) = gate.ask(Request::Status, Timeout::Default).await else { return None };
    let status: crate::status::Status = serde_json::from_str(&text).ok()?;
    (status.canary.is_some() || status.outvoted.is_some()).then_some(status)
}

/// Opens a local snapshot that includes `index`, and returns it with its own index.
async fn newest(gate: &Gate, index: u64, limit: Timeout) -> Result<(Arc<dyn SnapshotSource>, u64)> {
    for _ in 0..TRIES {
        let Reply::Snapshot(info) = gate.ask(Request::Snapshot, limit).await? else { return Err(unexpected_reply()) };
        let (intake, path) = (Arc::clone(&gate.shared.intake), PathBuf::from(&info.path));
        if info.index >= index
            && let Some(source) = blocking(move || intake.own(&path)).await?
        {
            return Ok((source, info.index));
        }
        // A newer snapshot has already replaced it.
    }
    let text = "this node replaces its snapshots faster than one can be opened; use another member, or try again later";
    Err(Error::not_done(ErrorCode::SnapshotFailed, text))
}

pub(super) fn unexpected_reply() -> Error {
    Error::not_done(ErrorCode::Internal, "unexpected internal reply; please report this")
}

// ---- the client

/// Why a backup failed.
pub enum NoBackup {
    /// The local file cannot be written, so trying another node would not help.
    Here(Error),
    /// The transfer has not begun, for example because the node is not in the client's cluster.
    Unopened(Error),
    /// The node did not provide a backup.
    There(Error),
}

/// Waits for the next message of the node at `addr`, unless `gone` ends first.
async fn receive<T>(addr: &str, message: impl Future<Output = T>, gone: impl Future<Output = Error>) -> Result<T> {
    let silent = |_| Error::not_done(ErrorCode::Timeout, format!("{addr}: nothing received for {SILENCE:?}"));
    tokio::select! {
        biased;
        received = timeout(SILENCE, message) => received.map_err(silent),
        error = gone => Err(error),
    }
}

/// The next bytes of a download, or the checksum of all of them.
pub(super) enum Piece {
    Data(Bytes),
    End(u32),
}

/// The receiving end of a stream of [`BackupPart`]s.
pub(super) struct Download {
    addr: String,
    parts: Streaming<Bytes>,
}

impl Download {
    /// Calls the method at `path`, which errors call `feature`. `channel` is connected to the node at `addr`.
    pub async fn open(
        client: &ClientLink,
        addr: &str,
        channel: SanitizedChannel,
        (path, feature): (&'static str, &str),
        requests: impl Stream<Item = Bytes> + Send + 'static,
        gone: impl Future<Output = Error>,
    ) -> Result<Self> {
        let broken = |status: Status| match status.code() {
            tonic::Code::Unimplemented => Error::not_done(
                ErrorCode::ConnectionFailed,
                format!(
                    "the server at {addr} does not support {feature}, so it is not a raftify node; check the address"
                ),
            ),
            _ => failure(addr, &status, false),
        };
        let mut grpc = Grpc::new(channel).max_decoding_message_size(SMALL.saturating_add(OVERHEAD));
        let opened = async {
            grpc.ready().await.map_err(|e| Status::unavailable(chain(&e)))?;
            grpc.streaming(tonic::Request::new(requests), PathAndQuery::from_static(path), Envelope::default()).await
        };
        let answers = receive(addr, opened, gone).await?.map_err(broken)?;
        let admitted = client.admit(addr, NodeCluster::told_in(answers.metadata()));
        admitted.map_err(|why| Error::not_done(why.code, why.reason))?;
        Ok(Download { addr: addr.to_owned(), parts: answers.into_inner() })
    }

    pub async fn next<F: Future<Output = Error>>(&mut self, gone: impl Fn() -> F) -> Result<Piece> {
        let Download { addr, parts } = self;
        let failed = |what| Error::not_done(ErrorCode::ConnectionFailed, format!("{addr}: {what}"));
        loop {
            let message = receive(addr, parts.message(), gone()).await?.map_err(|e| failure(addr, &e, false))?;
            let message = message.ok_or_else(|| failed("the node stopped before the backup was complete"))?;
            return match BackupPart::decode(message).ok().and_then(|part| part.body) {
                Some(BackupPartBody::Working(())) => continue,
                Some(BackupPartBody::Data(data)) => Ok(Piece::Data(data)),
                Some(BackupPartBody::Whole(crc)) => Ok(Piece::End(crc)),
                Some(BackupPartBody::Refused(error)) => Err(error_from_wire(error)),
                None => Err(failed("the node's reply is not recognised; it may run a newer version")),
            };
        }
    }
}

/// Downloads a backup of the client's cluster into `file`. `channel` is connected to the node at `addr`. `gone` waits
/// for a reason to give up on that node.
pub async fn fetch<F: Future<Output = Error>>(
    client: &ClientLink,
    addr: &str,
    channel: SanitizedChannel,
    asked: BackupAsk,
    mut file: BackupFile,
    gone: impl Fn() -> F,
) -> Result<SnapshotMeta, NoBackup> {
    let request = tokio_stream::once(Bytes::from(asked.encode_to_vec()));
    let opened = Download::open(client, addr, channel, (BACKUP, "backups"), request, gone()).await;
    let mut download = opened.map_err(NoBackup::Unopened)?;
    loop {
        match download.next(&gone).await.map_err(NoBackup::There)? {
            Piece::Data(data) => {
                let written = blocking(move || file.write(&data).map(|()| file)).await;
                file = written.map_err(NoBackup::Here)?;
            }
            Piece::End(crc) => {
                return blocking(move || file.finish(crc)).await.map_err(|error| match error.code {
                    // Another node may have an intact file.
                    ErrorCode::CorruptData | ErrorCode::SnapshotFailed => NoBackup::There(error),
                    _ => NoBackup::Here(error),
                });
            }
        }
    }
}
