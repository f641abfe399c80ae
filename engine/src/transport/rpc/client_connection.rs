//! A client's connection to one node. Calls are multiplexed over the `Calls` stream. The unary `Call` method is
//! used if the node has no free slot for that stream, and for calls that are too large for the stream.

use std::future::Future;
use std::time::Duration;

use tokio::time::timeout;

use super::call_stream::{Asked, CallStream};
use super::client::{Sent, ask};
use super::home_cluster::ClientLink;
use crate::error::Result;
use crate::request::{Reply, Request, Token};
use crate::transport::connection::sanitized_channel::SanitizedChannel;
use crate::transport::types::unreachable::Unreachable;

#[derive(Clone)]
pub struct ClientConnection {
    channel: SanitizedChannel,
    stream: Option<CallStream>,
}

impl ClientConnection {
    /// Opens the call stream on this connection, if the node at `addr` has room for it. `client` receives the outcomes
    /// of [`Self::submit`] and the member list. Returns an error if the node does not respond within `patience`, or
    /// belongs to a different cluster. No request has been sent in that case.
    pub async fn open(
        channel: SanitizedChannel,
        addr: &str,
        patience: Duration,
        client: ClientLink,
    ) -> Result<Self, Unreachable> {
        let opened = timeout(patience, CallStream::open(channel.clone(), addr, client)).await;
        let stream = opened.map_err(|_| Unreachable::from(format!("{addr}: no reply within {patience:?}")))??;
        Ok(ClientConnection { channel, stream })
    }

    pub fn has_stream(&self) -> bool {
        self.stream.is_some()
    }

    /// Whether the connection can carry calls, as far as is known.
    pub fn is_open(&self) -> bool {
        self.channel.is_connected() && !self.stream.as_ref().is_some_and(CallStream::has_ended)
    }

    /// Sends a request once and returns the answer, as [`ask`] does. It takes its place on the stream immediately.
    pub fn ask<'a>(
        &'a self,
        addr: &'a str,
        request: &'a Request,
        timeout: Option<Duration>,
        sent: &'a Sent,
    ) -> impl Future<Output = Result<Reply>> + 'a {
        let streamed = self.stream.as_ref().and_then(|stream| stream.ask(request, timeout, sent));
        async move {
            match streamed {
                Some(asked) => asked.outcome(addr, request).await,
                None => ask(addr, self.channel.clone(), request, timeout, sent).await,
            }
        }
    }

    /// Sends a request without a task, and returns its number on the stream. `None` means that it was not sent; the
    /// caller can use `ask` instead.
    pub fn submit(&self, token: Token, request: &Request, timeout: Option<Duration>) -> Option<u64> {
        self.stream.as_ref()?.submit(token, request, timeout)
    }

    /// Tells the node that a call has failed for overload in this client.
    pub fn report_overload_timeout(&self) {
        self.stream.iter().for_each(CallStream::report_overload_timeout);
    }

    /// Hands a request from [`Self::submit`] over to a task. Returns `None` if its outcome is already queued for
    /// the client.
    pub fn adopt(&self, number: u64) -> Option<Asked> {
        self.stream.as_ref()?.adopt(number)
    }
}
