//! The server side of the methods that other nodes call.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use prost::Message;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use tonic::Status;

use super::snapshot;
use crate::budget::FrameCharge;
use crate::cluster::NodeId;
use crate::sys::locks::lock;
use crate::transport::protocol::limited_body::LimitedBody;
use crate::transport::protocol::limits;
use crate::transport::protocol::message_stream::MessageReader;
use crate::transport::protocol::methods::CONTROL_BYTES;
use crate::transport::state::inbound::Inbound;
use crate::transport::state::shared::{Registration, TransportShared};
use crate::transport::types::incoming::{Incoming, Permit};
use crate::transport::types::lane::Lane;
use crate::wire::{Hello, StreamKind, Verdict};

/// Bytes that are charged for each frame, and for each item in it, in addition to their own.
const PER_FRAME: usize = 256;
const PER_ITEM: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PeerMethod {
    Peer,
    Snapshot,
}

/// Performs the handshake, and then receives frames or a snapshot until the stream ends.
pub async fn serve(inbound: &mut Inbound, method: PeerMethod) -> Result<(), Status> {
    let hello = match timeout(inbound.shared.config.hello_timeout, inbound.stream.message()).await {
        Ok(Ok(Some(hello))) => hello,
        Ok(Ok(None)) => return Ok(()),
        Ok(Err(status)) => return Err(status),
        Err(_) => return Err(Status::deadline_exceeded("timed out waiting for the handshake")),
    };
    let hello = match method {
        PeerMethod::Peer => limits::decode::<Hello>(&hello)?,
        PeerMethod::Snapshot => snapshot::hello(&hello)?,
    };
    let kind = StreamKind::try_from(hello.kind).map_err(|_| Status::invalid_argument("unknown kind of stream"))?;
    if hello.node_id == 0 || (kind == StreamKind::Snapshot) != (method == PeerMethod::Snapshot) {
        return Err(Status::invalid_argument("invalid handshake"));
    }

    let peer = hello.node_id;
    let (answer, answered) = oneshot::channel();
    let closing = || Status::unavailable("the node is closing");
    inbound.shared.incoming.send(Incoming::Hello { hello, answer }).map_err(|_| closing())?;
    let welcome = tokio::select! {
        welcome = answered => welcome.map_err(|_| Status::unavailable("the node is not accepting handshakes now"))?,
        () = inbound.answers.closed() => return Ok(()),
    };
    let accepted = welcome.verdict == i32::from(Verdict::Accepted);
    let registration = accepted.then(|| Registration::new(&inbound.shared, (peer, kind)));
    inbound.try_reply(match method {
        PeerMethod::Peer => welcome.encode_to_vec(),
        PeerMethod::Snapshot => snapshot::welcome(welcome),
    })?;
    let Some(registration) = registration else { return Ok(()) };

    inbound.open.store(true, Ordering::Relaxed);
    inbound.standing.keep();
    inbound.shared.redial_now(peer);
    match kind {
        StreamKind::Control => receive_frames(inbound, peer, Lane::Control, registration).await,
        StreamKind::Bulk => receive_frames(inbound, peer, Lane::Bulk, registration).await,
        StreamKind::Snapshot => snapshot::receive(inbound, peer, registration).await,
    }
}

async fn receive_frames(
    inbound: &mut Inbound,
    from: NodeId,
    lane: Lane,
    mut registration: Registration,
) -> Result<(), Status> {
    // Semaphore permits are counted with `u32`.
    let capacity = match lane {
        Lane::Control => CONTROL_BYTES,
        Lane::Bulk => inbound.shared.config.max_inflight_bytes,
    }
    .clamp(1, u32::MAX as usize);
    let budget = Arc::new(Semaphore::new(capacity.min(Semaphore::MAX_PERMITS)));

    loop {
        // Check `replaced` first: once the newer stream can deliver frames, this one must not.
        let message = tokio::select! {
            biased;
            _ = &mut registration.replaced => return Err(Status::aborted("a newer stream replaced it")),
            message = next_frame(&mut inbound.stream, from, lane, &inbound.shared) => message?,
            () = inbound.answers.closed() => return Ok(()),
        };
        let Some((message, charge)) = message else { return Ok(()) };
        let items = limits::decode_frame(&message)?;
        let bytes = message.len();
        let cost = bytes.saturating_add(PER_FRAME).saturating_add(items.len().saturating_mul(PER_ITEM));
        drop(message);

        // A frame that is larger than the whole budget passes alone.
        let cost = u32::try_from(cost.min(capacity)).unwrap_or(u32::MAX);
        let permit = tokio::select! {
            biased;
            _ = &mut registration.replaced => return Err(Status::aborted("a newer stream replaced it")),
            permit = Arc::clone(&budget).acquire_many_owned(cost) => permit,
        };
        let permit = Permit { _lane: permit.map_err(|_| Status::unavailable("closing"))?, charge };
        let frame = Incoming::Frame { from, lane, items, bytes, permit };
        inbound.shared.incoming.send(frame).map_err(|_| Status::unavailable("the node is closing"))?;
    }
}

/// Reads a frame, once the budget has room for it. Returns `None` at the end of the stream.
async fn next_frame(
    stream: &mut MessageReader<LimitedBody>,
    from: NodeId,
    lane: Lane,
    shared: &TransportShared,
) -> Result<Option<(Bytes, Option<FrameCharge>)>, Status> {
    let Some(length) = stream.next_length().await? else { return Ok(None) };
    let charge = match lane {
        Lane::Control => None,
        Lane::Bulk => Some(poll_fn(|cx| shared.config.budget.poll_frame(length, cx.waker())).await),
    };
    let on_part = || {
        if lane == Lane::Bulk {
            lock(&shared.partial_senders).insert(from);
        }
    };
    Ok(stream.message_with_progress(on_part).await?.map(|message| (message, charge)))
}
