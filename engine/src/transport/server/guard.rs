//! Closes an accepted connection when the node stops, when the other side stays silent or does not read its
//! replies, or when there is no slot for it.

use std::future::Future;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};
use tonic::transport::server::Connected;

use crate::transport::connection::socket::Socket;
use crate::transport::protocol::reply_body::ClientUsage;
use crate::transport::state::access::Caller;
use crate::transport::state::connection_limiter::ConnectionSlot;
use crate::transport::state::inbound::Accepted;
use crate::transport::state::shared::TransportShared;

/// Length in bytes of HTTP/2's preface, which a connection must send before anything else.
const PREFACE: usize = 24;

/// The delay between a rejection and closing the connection. It lets the rejection reach the client, which then
/// stops sending on the connection.
const LINGER: Duration = Duration::from_secs(1);

/// A connection yields to other tasks after reading this many bytes. HTTP/2 would otherwise buffer its whole window
/// before a call has been charged to the budget, or rejected.
const TURN_BYTES: usize = 128 << 10;

/// An accepted connection, which closes itself by failing a read.
pub struct GuardedSocket {
    socket: Socket,
    stopped: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// The deadline for the preface. `None` once it has arrived.
    greeting: Option<Pin<Box<Sleep>>>,
    read: usize,
    /// The bytes read since the connection last waited or yielded.
    read_in_turn: usize,
    /// The deadline for a connection in a spare slot. `None` once a member has claimed the slot.
    spare: Option<Pin<Box<Sleep>>>,
    slot: ConnectionSlot,
    caller: Arc<Caller>,
    client: Arc<ClientUsage>,
    /// The next check of whether the client reads its replies, the interval of these checks, and the last finding.
    stall_check: Pin<Box<Sleep>>,
    stall_interval: Duration,
    read_progress: Option<u64>,
}

impl GuardedSocket {
    pub fn new(socket: Socket, shared: &TransportShared, slot: ConnectionSlot, caller: Caller) -> Self {
        let mut stop = shared.stop.clone();
        let patience = shared.config.hello_timeout;
        GuardedSocket {
            socket,
            stopped: Box::pin(async move {
                let _ = stop.wait_for(|stop| *stop).await;
            }),
            greeting: Some(Box::pin(tokio::time::sleep(patience))),
            read: 0,
            read_in_turn: 0,
            spare: slot.standing.waits().then(|| Box::pin(tokio::time::sleep(patience))),
            slot,
            caller: Arc::new(caller),
            client: ClientUsage::new(&shared.config.budget),
            stall_check: Box::pin(tokio::time::sleep(shared.config.snapshot_stall)),
            stall_interval: shared.config.snapshot_stall,
            read_progress: None,
        }
    }

    /// Checks the connection before a read. An error ends the connection.
    fn before_read(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.stopped.as_mut().poll(cx).is_ready() {
            // A finished future must not be polled again. Replace it with a ready one, so that later reads also
            // fail.
            self.stopped = Box::pin(std::future::ready(()));
            return Err(io::Error::new(ErrorKind::ConnectionAborted, "the node is closing"));
        }
        // Only the end of the connection frees the slices of a result that HTTP/2 has already taken.
        while self.stall_check.as_mut().poll(cx).is_ready() {
            let progress = self.client.read_progress();
            if progress.is_some() && progress == self.read_progress {
                return Err(io::Error::new(ErrorKind::TimedOut, "the client is not reading its replies"));
            }
            self.read_progress = progress;
            self.stall_check.as_mut().reset(Instant::now() + self.stall_interval);
        }
        if !self.slot.standing.waits() {
            self.spare = None;
        }
        if let Some(end) = &mut self.spare {
            let soon = Instant::now() + LINGER;
            if self.slot.standing.is_refused() && end.deadline() > soon {
                end.as_mut().reset(soon);
            }
            if end.as_mut().poll(cx).is_ready() {
                return Err(io::Error::new(ErrorKind::ConnectionAborted, "the node has no free connection slot"));
            }
        }
        Ok(())
    }

    /// Yields once if the connection has used up its turn.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.read_in_turn < TURN_BYTES {
            return Poll::Ready(());
        }
        self.read_in_turn = 0;
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Records that `bytes` bytes were read. An error ends the connection.
    fn after_read(&mut self, cx: &mut Context<'_>, bytes: usize) -> io::Result<()> {
        self.read_in_turn = if bytes == 0 { 0 } else { self.read_in_turn.saturating_add(bytes) };
        if self.greeting.is_some() {
            self.read = self.read.saturating_add(bytes);
            if self.read >= PREFACE {
                self.greeting = None;
            } else if self.greeting.as_mut().is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready()) {
                return Err(io::Error::new(ErrorKind::TimedOut, "the connection was idle for too long"));
            }
        }
        Ok(())
    }
}

impl Connected for GuardedSocket {
    type ConnectInfo = Accepted;

    fn connect_info(&self) -> Accepted {
        Accepted {
            standing: self.slot.standing.clone(),
            caller: Arc::clone(&self.caller),
            client: Arc::clone(&self.client),
        }
    }
}

impl AsyncRead for GuardedSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.before_read(cx)?;
        ready!(self.poll_turn(cx));

        let before = buf.filled().len();
        let polled = Pin::new(&mut self.socket).poll_read(cx, buf);
        self.after_read(cx, buf.filled().len().saturating_sub(before))?;
        polled
    }
}

impl AsyncWrite for GuardedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }
}
