//! A TCP connection that a forked child closes, so that it ends when the parent closes it.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::sys::descriptors::Inherited;

/// A TCP connection. The library uses this type for all connections, accepted or dialled.
pub struct Tcp {
    _inherited: Inherited,
    stream: TcpStream,
}

impl Tcp {
    pub fn new(stream: TcpStream) -> Self {
        Tcp { _inherited: Inherited::note(&stream), stream }
    }

    /// Waits for the first byte, and leaves it to be read.
    pub async fn first_byte(&self) -> io::Result<u8> {
        let mut byte = 0;
        match self.stream.peek(std::slice::from_mut(&mut byte)).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(byte),
        }
    }
}

impl AsyncRead for Tcp {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Tcp {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
