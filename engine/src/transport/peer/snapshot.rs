//! File-to-file snapshot transfer: the header, the offset to resume from, the chunks, and the receiver's final
//! reply.
//!
//! Each side buffers only a few chunks. Files are read and written only on blocking threads. Every chunk travels in
//! a checksummed message, and the receiving file's `finish` verifies the whole snapshot.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::dial::{self, Local};
use crate::cluster::NodeId;
use crate::error::{Error, ErrorCode, Result};
use crate::transport::connection::connect::{self, DialTimeouts};
use crate::transport::protocol::error_text::of_status;
use crate::transport::protocol::limits;
use crate::transport::protocol::methods::{CHUNK, KEEPALIVE_INTERVAL, SNAPSHOT};
use crate::transport::state::inbound::Inbound;
use crate::transport::state::shared::Registration;
use crate::transport::types::incoming::Incoming;
use crate::transport::types::snapshot_files::{SnapshotSource, blocking, read_chunk};
use crate::wire::{
    Hello, SnapshotChunk, SnapshotDown, SnapshotDownBody, SnapshotHeader, SnapshotOpen, SnapshotUp, SnapshotUpBody,
    StreamKind, Welcome,
};

fn up(body: SnapshotUpBody) -> Bytes {
    SnapshotUp { body: Some(body) }.encode_to_vec().into()
}

fn down(body: SnapshotDownBody) -> Vec<u8> {
    SnapshotDown { body: Some(body) }.encode_to_vec()
}

/// Decodes the `Hello`, which is the first message of an incoming stream.
pub fn hello(message: &[u8]) -> Result<Hello, Status> {
    match limits::decode::<SnapshotUp>(message)?.body {
        Some(SnapshotUpBody::Hello(hello)) => Ok(hello),
        _ => Err(Status::invalid_argument("no greeting")),
    }
}

pub fn welcome(welcome: Welcome) -> Vec<u8> {
    down(SnapshotDownBody::Welcome(Box::new(welcome)))
}

// ---- sending ----

async fn answer(answers: &mut Streaming<Bytes>, patience: Duration) -> Result<SnapshotDownBody, String> {
    let message = dial::next(answers, patience).await?;
    let message = limits::decode::<SnapshotDown>(&message).map_err(|e| of_status(&e))?;
    message.body.ok_or_else(|| "the peer's reply is not recognised; it may run a newer version".into())
}

/// Sends one snapshot, and returns once the receiver has stored all of it durably.
pub async fn send(
    local: &Local,
    to: NodeId,
    addr: &str,
    header: SnapshotHeader,
    raft_message: Vec<u8>,
    source: Arc<dyn SnapshotSource>,
) -> Result<(), String> {
    let config = &local.shared.config;
    let stall = config.snapshot_stall;
    let size = if header.has_file { header.size } else { 0 };
    let hello = local.hello(to, StreamKind::Snapshot).ok_or("not ready for a handshake")?;
    let channel =
        connect::connect(addr, &local.shared.names, DialTimeouts::from(config), local.shared.dialling().await)
            .await
            .map_err(|why| why.reason)?;
    let (chunks, body) = mpsc::channel(2);
    let push = |message: Bytes| async {
        match timeout(stall, chunks.send(message)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err("the connection ended".to_owned()),
            Err(_) => Err(format!("the peer accepted no data for {stall:?}")),
        }
    };
    push(up(SnapshotUpBody::Hello(hello))).await?;
    let mut answers = dial::open(channel, SNAPSHOT, ReceiverStream::new(body), config.hello_timeout).await?;
    match answer(&mut answers, config.hello_timeout.saturating_mul(2)).await? {
        SnapshotDownBody::Welcome(welcome) => dial::agree(&local.shared, to, *welcome).await?,
        _ => return Err("the peer sent no handshake".into()),
    }
    push(up(SnapshotUpBody::Open(SnapshotOpen { header: Some(header), raft_message }))).await?;
    let mut offset = loop {
        match answer(&mut answers, stall).await? {
            SnapshotDownBody::Resume(offset) if offset <= size => break offset,
            SnapshotDownBody::Working(_) => {}
            other => return Err(unexpected(other)),
        }
    };
    while offset < size {
        let want = usize::try_from(size.saturating_sub(offset)).unwrap_or(CHUNK).min(CHUNK);
        let from = Arc::clone(&source);
        // Encode the chunk on the blocking thread too. Copying it here would stall network I/O.
        let (read, chunk) = blocking(move || {
            let data = read_chunk(&*from, offset, want)?;
            Ok((data.len(), up(SnapshotUpBody::Chunk(SnapshotChunk { offset, data }))))
        })
        .await
        .map_err(|e| e.to_string())?;
        if read == 0 {
            return Err(format!("the snapshot file ends at {offset}, its header says {size}"));
        }
        let length = u64::try_from(read).unwrap_or(u64::MAX);
        // A receiver with a slow disk sends keepalives. Only silence counts as a stall.
        let mut pushing = std::pin::pin!(chunks.send(chunk));
        let mut heard = Instant::now();
        loop {
            tokio::select! {
                pushed = &mut pushing => match pushed {
                    Ok(()) => break,
                    // The receiver's last message says why.
                    Err(_) => return Err(match answer(&mut answers, config.hello_timeout).await {
                        Ok(said) => unexpected(said),
                        Err(reason) => reason,
                    }),
                },
                said = answer(&mut answers, stall) => match said? {
                    SnapshotDownBody::Working(_) => heard = Instant::now(),
                    other => return Err(unexpected(other)),
                },
                () = tokio::time::sleep_until(heard + stall) => return Err(format!("the peer accepted no data for {stall:?}")),
            }
        }
        offset = offset.saturating_add(length);
    }
    loop {
        match answer(&mut answers, stall).await? {
            SnapshotDownBody::Done(true) => return Ok(()),
            SnapshotDownBody::Working(_) => {}
            other => return Err(unexpected(other)),
        }
    }
}

fn unexpected(said: SnapshotDownBody) -> String {
    match said {
        SnapshotDownBody::Refused(reason) => format!("the peer rejected it: {reason}"),
        _ => "unexpected reply from the peer".into(),
    }
}

// ---- receiving ----

/// Receives a snapshot after the handshake.
pub async fn receive(stream: &mut Inbound, from: NodeId, mut registration: Registration) -> Result<(), Status> {
    // The sender's previous stream has been told to end, but may still have a write in progress.
    let turn = stream.shared.intake_lock(from);
    let _turn = turn.lock_owned().await;
    let stall = stream.shared.config.snapshot_stall;
    let SnapshotUpBody::Open(SnapshotOpen { header: Some(header), raft_message }) =
        next(stream, &mut registration, stall).await?
    else {
        return Err(Status::invalid_argument("no header"));
    };
    if let Err(reason) = asked(stream, from, &header).await? {
        return stream.try_reply(down(SnapshotDownBody::Refused(reason)));
    }
    let size = if header.has_file { header.size } else { 0 };
    let mut at = 0;
    let taken = take(stream, from, &header, size, &mut at, &mut registration).await;
    match taken {
        Ok(()) => {
            let received = Incoming::SnapshotReceived { from, header, raft_message };
            stream.shared.incoming.send(received).map_err(|_| Status::unavailable("the node is closing"))?;
            stream.try_reply(down(SnapshotDownBody::Done(true)))
        }
        Err(Broken::Stream(status)) => Err(status),
        Err(Broken::Disk(error)) => {
            let told = stream.try_reply(down(SnapshotDownBody::Refused(error.to_string())));
            let failed = Incoming::SnapshotIntakeFailed { from, index: header.index, error };
            let _ = stream.shared.incoming.send(failed);
            told
        }
    }
}

enum Broken {
    Stream(Status),
    Disk(Error),
}

impl From<Status> for Broken {
    fn from(status: Status) -> Self {
        Broken::Stream(status)
    }
}

/// Asks the driver whether to accept the snapshot of this header.
async fn asked(stream: &mut Inbound, from: NodeId, header: &SnapshotHeader) -> Result<Result<(), String>, Status> {
    let (answer, answered) = tokio::sync::oneshot::channel();
    let closing = |_| Status::unavailable("the node is closing");
    let ask = Incoming::SnapshotHeader { from, header: header.clone(), answer };
    stream.shared.incoming.send(ask).map_err(|_| Status::unavailable("the node is closing"))?;
    answered.await.map_err(closing)
}

async fn take(
    stream: &mut Inbound,
    from: NodeId,
    header: &SnapshotHeader,
    size: u64,
    at: &mut u64,
    registration: &mut Registration,
) -> Result<(), Broken> {
    let stall = stream.shared.config.snapshot_stall;
    if !header.has_file {
        return Ok(stream.try_reply(down(SnapshotDownBody::Resume(0)))?);
    }
    let (intake, wanted) = (Arc::clone(&stream.shared.intake), header.clone());
    let (mut file, offset) = with_keepalives(stream, 0, move || intake.begin(from, &wanted)).await?;
    if offset > size {
        return Err(Broken::Disk(Error::not_done(
            ErrorCode::Internal,
            format!("{offset} bytes of a snapshot of {size} were already received"),
        )));
    }
    *at = offset;
    stream.try_reply(down(SnapshotDownBody::Resume(offset)))?;
    while *at < size {
        let SnapshotUpBody::Chunk(SnapshotChunk { offset, data }) = next(stream, registration, stall).await? else {
            return Err(Status::invalid_argument("no chunk").into());
        };
        let length = u64::try_from(data.len()).unwrap_or(u64::MAX);
        let end = offset.checked_add(length).filter(|end| *end <= size && *end > offset);
        let (Some(end), true) = (end, offset == *at) else {
            return Err(Status::invalid_argument("a chunk is empty, out of order or beyond the end").into());
        };
        file = with_keepalives(stream, *at, move || file.write_at(offset, &data).map(|()| file)).await?;
        *at = end;
    }
    with_keepalives(stream, *at, move || file.finish()).await
}

/// Runs disk I/O, sending periodic keepalives to the sender. The work is always awaited, so two threads never
/// access the file concurrently.
async fn with_keepalives<T: Send + 'static>(
    stream: &mut Inbound,
    at: u64,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T, Broken> {
    let mut work = std::pin::pin!(blocking(work));
    loop {
        tokio::select! {
            done = &mut work => return done.map_err(Broken::Disk),
            () = tokio::time::sleep(KEEPALIVE_INTERVAL.min(stream.shared.config.snapshot_stall / 3)) => {
                // Errors are ignored here: a sender that no longer reads is noticed at its next
                // message.
                let _ = stream.try_reply(down(SnapshotDownBody::Working(at)));
            }
        }
    }
}

async fn next(
    stream: &mut Inbound,
    registration: &mut Registration,
    stall: Duration,
) -> Result<SnapshotUpBody, Status> {
    let message = tokio::select! {
        message = timeout(stall, stream.stream.message()) => message,
        _ = &mut registration.replaced => return Err(Status::aborted("a newer stream replaced it")),
    };
    match message {
        Ok(Ok(Some(message))) => {
            limits::decode::<SnapshotUp>(&message)?.body.ok_or_else(|| Status::invalid_argument("unknown message"))
        }
        Ok(Ok(None)) => Err(Status::aborted("the sender ended the stream")),
        Ok(Err(status)) => Err(status),
        Err(_) => Err(Status::deadline_exceeded("the sender was silent for too long")),
    }
}
