//! Outgoing streams to peers: connecting, the handshake, sending, and reconnecting with backoff.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, TE};
use prost::Message;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, timeout};
use tokio_stream::Stream;
use tonic::body::Body;
use tonic::{Status, Streaming};
use tower::Service as _;

use super::queue::{LaneBody, LaneQueue};
use crate::cluster::NodeId;
use crate::sys::locks::lock;
use crate::transport::connection::connect::{DialTimeouts, connect};
use crate::transport::connection::jitter::jitter;
use crate::transport::connection::sanitized_channel::SanitizedChannel;
use crate::transport::protocol::envelope::{OVERHEAD, Open, Parts};
use crate::transport::protocol::error_text::{chain, of_status};
use crate::transport::protocol::limits;
use crate::transport::protocol::message_stream::MessageWriter;
use crate::transport::protocol::methods::{CONTROL_BYTES, PEER, SMALL};
use crate::transport::state::shared::TransportShared;
use crate::transport::types::incoming::Incoming;
use crate::transport::types::lane::Lane;
use crate::transport::types::unreachable::Unreachable;
use crate::wire::{Hello, PROTOCOL_VERSION, StreamKind, Verdict, Welcome};

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How long after the end of a stream the peer is redialled without the usual backoff. A dying process may close its
/// streams before its listener, so the first redial is not always refused (S31, fast failover).
const QUICK_REDIALS: Duration = Duration::from_millis(50);
/// Largest number of items in one lane's queue.
const MAX_QUEUED: usize = 1 << 20;
/// Largest number of bytes that a frame adds around its only item.
const FRAME_OVERHEAD: usize = 64;

/// The `Hello` template, and the directory id that the log records for each peer.
pub type Greeting = (Hello, BTreeMap<NodeId, Vec<u8>>);

/// The state that the tasks on the runtime's thread share.
pub struct Local {
    pub shared: Arc<TransportShared>,
    pub hello: Mutex<Option<Greeting>>,
    pub hello_set: Notify,
}

impl Local {
    pub fn hello(&self, to: NodeId, kind: StreamKind) -> Option<Hello> {
        let hello = lock(&self.hello);
        let (template, recorded) = hello.as_ref()?;
        let mut hello = template.clone();
        hello.version = PROTOCOL_VERSION;
        hello.node_id = self.shared.config.node_id;
        hello.to = to;
        hello.recorded = recorded.get(&to).cloned().unwrap_or_default();
        hello.kind = kind.into();
        Some(hello)
    }
}

/// The queue of a lane's current stream, if there is one.
pub type Slot = Arc<Mutex<Option<Arc<LaneQueue>>>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub addr: String,
    /// Incremented to force a reconnect.
    pub dial: u64,
}

/// Returns the address to dial after `failed` failed attempts. Every second attempt uses the peer's alternative
/// address, if it has one.
fn place<'a>(addr: &'a str, elsewhere: Option<&'a String>, failed: u32) -> &'a str {
    elsewhere.filter(|_| failed % 2 == 1).map_or(addr, String::as_str)
}

/// The time to wait before a peer is dialled again.
struct Backoff(Duration);

impl Backoff {
    fn new() -> Self {
        Backoff(BACKOFF_MIN)
    }

    /// Records that a session has ended. `connected` is whether the peer had accepted it. Only a long-lived session
    /// resets the backoff, so that a peer that accepts and immediately disconnects is not dialled in a tight loop.
    fn ended(&mut self, connected: bool, lasted: Duration) {
        if connected && lasted > BACKOFF_MAX {
            self.0 = BACKOFF_MIN;
        }
    }

    /// Increases the backoff after a full wait.
    fn waited(&mut self) {
        self.0 = self.0.saturating_mul(2).min(BACKOFF_MAX);
    }
}

/// The end of a stream that the peer had accepted.
struct LostStream {
    addr: String,
    /// When the quick redials began. They begin at most once per [`BACKOFF_MAX`], so that a peer that accepts and
    /// immediately disconnects is not dialled in a tight loop.
    since: Instant,
}

impl LostStream {
    fn new(addr: String, earlier: Option<LostStream>, now: Instant) -> Self {
        let since = earlier.map(|lost| lost.since).filter(|since| now.duration_since(*since) <= BACKOFF_MAX);
        LostStream { addr, since: since.unwrap_or(now) }
    }

    /// Returns the wait before the next quick redial, if there is one. It starts at zero and doubles.
    fn quick_wait(&self, now: Instant) -> Option<Duration> {
        Some(now.duration_since(self.since)).filter(|elapsed| *elapsed < QUICK_REDIALS)
    }
}

/// Asks the driver whether to proceed with a peer that answered the handshake with `welcome`.
pub async fn agree(shared: &TransportShared, peer: NodeId, welcome: Welcome) -> Result<(), String> {
    let refused = match Verdict::try_from(welcome.verdict) {
        Ok(Verdict::Accepted) => None,
        Ok(verdict) => Some(format!("rejected: {verdict:?}: {}", welcome.reason)),
        Err(_) => Some(format!("rejected (code {} from a newer version): {}", welcome.verdict, welcome.reason)),
    };
    let (answer, answered) = oneshot::channel();
    let _ = shared.incoming.send(Incoming::Welcomed { peer, welcome, answer });
    match (answered.await, refused) {
        (_, Some(reason)) => Err(reason),
        (Ok(true), None) => Ok(()),
        _ => Err("this node no longer sends to that peer".into()),
    }
}

/// Keeps one lane to one peer connected until `target` is dropped or the node stops. `lanes` are the peer's slots, in
/// the order of [`Lane::ALL`].
pub async fn keep_dialling(
    local: Arc<Local>,
    peer: NodeId,
    lane: Lane,
    mut target: watch::Receiver<Target>,
    lanes: [Slot; 2],
    redial: Arc<Notify>,
) {
    let ((Lane::Control, [slot, other_lane]) | (Lane::Bulk, [other_lane, slot])) = (lane, lanes);
    let mut lost: Option<LostStream> = None;
    let shared = Arc::clone(&local.shared);
    let mut stop = shared.stop.clone();
    let mut backoff = Backoff::new();
    let (mut known, mut failed) = (String::new(), 0u32);
    loop {
        let target_addr = target.borrow_and_update().addr.clone();
        if target_addr != known {
            (known, failed) = (target_addr, 0);
        }
        let addr = place(&known, shared.config.elsewhere.get(&peer), failed).to_owned();
        let begun = Instant::now();
        let end = tokio::select! {
            why = session(&local, peer, lane, &addr, &slot) => Some(why),
            changed = target.changed() => changed.is_ok().then(|| Unreachable::cancelled("reconnecting on request")),
            () = dialled_while_connecting(&slot, &redial) => {
                // A connection attempt to a partitioned host may be stuck in TCP retransmission timers, even though
                // the peer is reachable again.
                finish(&shared, peer, lane, &slot, Unreachable::cancelled("the peer is up: reconnecting"));
                backoff = Backoff::new();
                continue;
            }
            _ = stop.wait_for(|stop| *stop) => None,
        };
        let (over, refused) = (end.is_none(), end.as_ref().is_some_and(|why| why.refused));
        let connected = finish(&shared, peer, lane, &slot, end.unwrap_or_else(|| Unreachable::cancelled("closing")));
        if over {
            return;
        }
        let now = Instant::now();
        if connected {
            lost = Some(LostStream::new(addr, lost, now));
        } else if refused
            && lost.as_ref().is_some_and(|lost| lost.addr == addr)
            && lock(&other_lane).is_none()
            && !shared.has_lane_from(peer)
        {
            let _ = shared.incoming.send(Incoming::Refused { peer });
        }
        let quick_wait = lost.as_ref().and_then(|lost| lost.quick_wait(now));
        failed = failed.wrapping_add(u32::from(!connected && quick_wait.is_none()));
        backoff.ended(connected, begun.elapsed());
        if quick_wait == Some(Duration::ZERO) {
            // Even a sleep of zero lasts until the timer's next millisecond.
            continue;
        }
        tokio::select! {
            _ = tokio::time::sleep(quick_wait.unwrap_or_else(|| jitter(backoff.0))) => {
                if quick_wait.is_none() {
                    backoff.waited();
                }
            }
            // The peer has dialled this node, so it can be reached.
            _ = redial.notified() => backoff = Backoff::new(),
            changed = target.changed() => match changed {
                Ok(()) => backoff = Backoff::new(),
                Err(_) => return,
            },
            _ = stop.wait_for(|stop| *stop) => return,
        }
    }
}

/// Returns when the peer has dialled this node while this node has no connection to it.
async fn dialled_while_connecting(slot: &Slot, redial: &Notify) {
    loop {
        redial.notified().await;
        if lock(slot).is_none() {
            return;
        }
    }
}

/// Cleans up after a session: hands back the items that were never sent, then reports that the lane
/// is gone. Returns whether the lane had been connected.
fn finish(shared: &TransportShared, peer: NodeId, lane: Lane, slot: &Slot, why: Unreachable) -> bool {
    let (items, connected) = lock(slot).take().map(|queue| queue.close()).unwrap_or_default();
    if !items.is_empty() {
        let _ = shared.incoming.send(Incoming::NotSent { to: peer, lane, items });
    }
    let _ = shared.incoming.send(match connected {
        true => Incoming::Disconnected { peer, lane, reason: why.reason },
        false => Incoming::DialFailed { peer, lane, why },
    });
    connected
}

/// Runs one stream from connecting to its end. Returns why it ended.
async fn session(local: &Local, peer: NodeId, lane: Lane, addr: &str, slot: &Slot) -> Unreachable {
    match greet_and_send(local, peer, lane, addr, slot).await {
        Ok(()) => "the peer ended the stream".into(),
        Err(why) => why,
    }
}

async fn greet_and_send(local: &Local, peer: NodeId, lane: Lane, addr: &str, slot: &Slot) -> Result<(), Unreachable> {
    let shared = &local.shared;
    let config = &shared.config;
    let hello = loop {
        let set = local.hello_set.notified();
        match local.hello(peer, lane.kind()) {
            Some(hello) => break hello,
            None => set.await,
        }
    };
    let channel = connect(addr, &shared.names, DialTimeouts::from(config), shared.dialling().await).await?;
    let max_bytes = match lane {
        Lane::Control => CONTROL_BYTES,
        Lane::Bulk => config.max_inflight_bytes,
    };
    let queue = LaneQueue::new(max_bytes, MAX_QUEUED, config.max_frame.saturating_sub(FRAME_OVERHEAD));
    // From here on the end of the session closes the queue. That ends the request body, which tonic
    // holds.
    *lock(slot) = Some(Arc::clone(&queue));
    let body = LaneBody::new(Bytes::from(hello.encode_to_vec()), Arc::clone(&queue));
    let mut answers = open(channel, PEER, body, config.hello_timeout).await?;
    let welcome = next(&mut answers, config.hello_timeout.saturating_mul(2)).await?;
    let welcome = limits::decode::<Welcome>(&welcome).map_err(|e| of_status(&e))?;
    agree(shared, peer, welcome).await.map_err(Unreachable::rejected)?;
    queue.open();
    let _ = shared.incoming.send(Incoming::Connected { peer, lane });
    loop {
        match answers.message().await {
            // No more messages are expected on this stream. Ignore any that a newer version sends.
            Ok(Some(_)) => {}
            Ok(None) => return Ok(()),
            Err(status) => return Err(of_status(&status).into()),
        }
    }
}

/// Opens a stream in both directions with the method at `path`.
pub async fn open(
    mut channel: SanitizedChannel,
    path: &'static str,
    messages: impl Stream<Item: Into<Parts>> + Send + Unpin + 'static,
    patience: Duration,
) -> Result<Streaming<Bytes>, String> {
    let request = http::Request::post(path)
        .version(http::Version::HTTP_2)
        .header(TE, "trailers")
        .header(CONTENT_TYPE, "application/grpc")
        .body(Body::new(MessageWriter::new(messages)))
        .map_err(|e| chain(&e))?;
    let opened = async {
        poll_fn(|cx| channel.poll_ready(cx)).await.map_err(|e| chain(&e))?;
        channel.call(request).await.map_err(|e| of_status(&Status::from_error(e.into())))
    };
    let Ok(response) = timeout(patience, opened).await else {
        return Err(format!("no response to the stream within {patience:?}"));
    };
    let (head, body) = response?.into_parts();
    // A response without messages has its status in the headers.
    match Status::from_header_map(&head.headers) {
        Some(status) => Err(of_status(&status)),
        None => Ok(Streaming::new_response(Open, body, head.status, None, Some(SMALL.saturating_add(OVERHEAD)))),
    }
}

/// Waits for the next message of a stream on which the peer must answer.
pub async fn next(stream: &mut Streaming<Bytes>, patience: Duration) -> Result<Bytes, String> {
    match timeout(patience, stream.message()).await {
        Ok(Ok(Some(message))) => Ok(message),
        Ok(Ok(None)) => Err("the peer ended the stream".into()),
        Ok(Err(status)) => Err(of_status(&status)),
        Err(_) => Err(format!("nothing received within {patience:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_cannot_be_reached_is_dialled_less_and_less_often_and_at_least_once_a_second() {
        let mut backoff = Backoff::new();
        let mut waits = Vec::new();
        for _ in 0..7 {
            backoff.ended(false, Duration::from_secs(60));
            waits.push(backoff.0.as_millis());
            backoff.waited();
        }
        assert_eq!(waits, [50, 100, 200, 400, 800, 1000, 1000]);
        for wait in [BACKOFF_MIN, BACKOFF_MAX] {
            assert!((wait / 2..=wait).contains(&jitter(wait)));
        }
    }

    #[test]
    fn a_peer_that_does_not_answer_is_dialled_at_its_other_address_by_turns() {
        let elsewhere = "new:2".to_owned();
        let dialled = |elsewhere| (0..4).map(|failed| place("h:2", elsewhere, failed)).collect::<Vec<_>>();
        assert_eq!(dialled(Some(&elsewhere)), ["h:2", "new:2", "h:2", "new:2"]);
        assert_eq!(dialled(None), ["h:2"; 4]);
    }

    #[test]
    fn s31_quick_redials_slow_down_and_begin_at_most_once_a_second() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let wait = |lost: &LostStream, millis| lost.quick_wait(at(millis)).map(|wait| wait.as_millis());
        let first = LostStream::new("h:2".into(), None, start);
        assert_eq!([0, 1, 32, 64].map(|millis| wait(&first, millis)), [Some(0), Some(1), Some(32), None]);
        let second = LostStream::new("h:2".into(), Some(first), at(900));
        assert_eq!(wait(&second, 900), None);
        assert_eq!(wait(&LostStream::new("h:2".into(), Some(second), at(1001)), 1001), Some(0));
    }

    #[test]
    fn only_a_stream_that_has_lasted_makes_dialling_begin_anew() {
        for (connected, lasted, waits) in [
            (true, BACKOFF_MAX, 100), // the peer accepts the stream and hangs up at once
            (true, BACKOFF_MAX + Duration::from_millis(1), 50),
            (false, BACKOFF_MAX * 60, 100), // no answer for a long time
        ] {
            let mut backoff = Backoff::new();
            backoff.waited();
            backoff.ended(connected, lasted);
            assert_eq!(backoff.0.as_millis(), waits, "{connected} {lasted:?}");
        }
    }
}
