//! A connection with or without TLS.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio_rustls::TlsStream;

use super::tcp::Tcp;
use crate::transport::tls::{Removal, reason};

enum Carrier {
    Plain(Tcp),
    Secured(Box<TlsStream<Tcp>>),
}

/// Receives the result of a connection's first read. Until then, it is unknown whether the other side has accepted
/// our certificate, or expects TLS on a plaintext connection.
pub type FirstRead = oneshot::Sender<io::Result<()>>;

/// A connection, accepted or dialled.
pub struct Socket {
    carrier: Carrier,
    /// Where the outcome of a dialled connection's first read is reported. `None` after that.
    first_read: Option<FirstRead>,
    liveness: Arc<()>,
    /// Completes when the other side's secret has been removed. `None` if that cannot happen.
    removal: Option<Removal>,
}

impl Socket {
    pub fn plain(tcp: Tcp) -> Self {
        Socket { carrier: Carrier::Plain(tcp), first_read: None, liveness: Arc::default(), removal: None }
    }

    pub fn secured(stream: impl Into<TlsStream<Tcp>>, removal: Option<Removal>) -> Self {
        let carrier = Carrier::Secured(Box::new(stream.into()));
        Socket { carrier, first_read: None, liveness: Arc::default(), removal }
    }

    /// Returns a reference that is valid until this socket is dropped, which happens when its connection ends.
    pub fn liveness(&self) -> Weak<()> {
        Arc::downgrade(&self.liveness)
    }

    pub fn reporting_to(self, first_read: FirstRead) -> Self {
        Socket { first_read: Some(first_read), ..self }
    }

    /// Interprets the first read, for both the dialling code and the reader.
    fn first(&self, read: io::Result<&[u8]>) -> io::Result<()> {
        match (read?, &self.carrier) {
            ([], _) => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "it closed the connection")),
            (bytes, Carrier::Plain(_)) if reason::is_alert(bytes) => Err(io::Error::other(reason::Expected)),
            _ => Ok(()),
        }
    }
}

impl Carrier {
    fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self {
            Carrier::Plain(tcp) => Pin::new(tcp).poll_read(cx, buf),
            Carrier::Secured(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.removal.as_mut().is_some_and(|removal| removal.as_mut().poll(cx).is_ready()) {
            // A finished future must not be polled again.
            this.removal = Some(Box::pin(std::future::ready(())));
            let why = "the secret of this connection has been removed";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, why)));
        }
        let before = buf.filled().len();
        let polled = this.carrier.poll_read(cx, buf);
        match polled {
            Poll::Ready(read) if this.first_read.is_some() => {
                let first = this.first(read.map(|()| buf.filled().get(before..).unwrap_or_default()));
                let copy = first.as_ref().copied().map_err(|e| io::Error::new(e.kind(), e.to_string()));
                if let Some(tell) = this.first_read.take() {
                    let _ = tell.send(first);
                }
                Poll::Ready(copy)
            }
            polled => polled,
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.carrier {
            Carrier::Plain(tcp) => Pin::new(tcp).poll_write(cx, data),
            Carrier::Secured(stream) => Pin::new(stream).poll_write(cx, data),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.carrier {
            Carrier::Plain(tcp) => Pin::new(tcp).poll_flush(cx),
            Carrier::Secured(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.carrier {
            Carrier::Plain(tcp) => Pin::new(tcp).poll_shutdown(cx),
            Carrier::Secured(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.carrier {
            Carrier::Plain(tcp) => Pin::new(tcp).poll_write_vectored(cx, data),
            Carrier::Secured(stream) => Pin::new(stream).poll_write_vectored(cx, data),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.carrier {
            Carrier::Plain(tcp) => tcp.is_write_vectored(),
            Carrier::Secured(stream) => stream.is_write_vectored(),
        }
    }
}
