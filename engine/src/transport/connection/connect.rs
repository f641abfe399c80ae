//! Connects to another node. A connection counts as established only once the other side has responded.

use std::future::ready;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tonic::transport::Endpoint;

use super::host_names::HostNames;
use super::sanitized_channel::SanitizedChannel;
use super::socket::Socket;
use super::tcp::Tcp;
use crate::error::ErrorCode;
use crate::transport::protocol::error_text::chain;
use crate::transport::tls::DialConfig;
use crate::transport::tls::reason::{Side, handshake, speaks_no_tls};
use crate::transport::tls::verifier::diagnosed;
use crate::transport::types::unreachable::{CONNECTION_LIMIT_ADVICE, Unreachable};

/// Timeouts for an outgoing connection.
#[derive(Clone, Copy)]
pub struct DialTimeouts {
    pub connect: Duration,
    pub keepalive: Duration,
}

/// A node whose spare slots are also in use cannot afford to say why it closes a connection.
fn closed_immediately(addr: &str, cause: &str) -> Unreachable {
    Unreachable::from(format!(
        "{addr}: {cause}; check whether the node is down behind a proxy, or whether another service uses this port; \
         if the node has reached its limit of connections, {CONNECTION_LIMIT_ADVICE}"
    ))
}

fn handshake_failure(addr: &str, error: &std::io::Error, tls: Option<&DialConfig>) -> Unreachable {
    match handshake(error, Side::Dialled, tls.map(|tls| &tls.loaded.own)) {
        Some(reason) => Unreachable { code: ErrorCode::Tls, reason: format!("{addr}: {reason}"), refused: false },
        None if matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe) => {
            closed_immediately(addr, &chain(error))
        }
        None => format!("{addr}: {}", chain(error)).into(),
    }
}

/// Completes the TLS handshake, if certificates are in use. Returns `None` if the other side speaks no TLS, and this
/// side may dial it again in plaintext. A rejected certificate is always an error.
async fn secure(tcp: Tcp, addr: &str, tls: Option<&DialConfig>) -> Result<Option<Socket>, Unreachable> {
    let Some(tls) = tls else { return Ok(Some(Socket::plain(tcp))) };
    let connector = TlsConnector::from(Arc::clone(&tls.loaded.client));
    let stream = match diagnosed(connector.connect(tls.name(addr)?, tcp)).await {
        Ok(stream) => stream,
        Err(error) if tls.allows_plaintext() && speaks_no_tls(&error) => return Ok(None),
        Err(error) => return Err(handshake_failure(addr, &error, Some(tls))),
    };

    let chain = stream.get_ref().1.peer_certificates();
    tls.check_role(addr, chain)?;
    let removal = tls.secret_removed(chain);
    Ok(Some(Socket::secured(stream, removal)))
}

/// Opens a connection. All outgoing connections of the library are made here. On return, the other side has sent
/// its first bytes and, with TLS, each side has accepted the other's certificate. Name resolution and connecting
/// may each take up to `timeouts.connect`.
pub async fn connect(
    addr: &str,
    names: &HostNames,
    timeouts: DialTimeouts,
    tls: Option<DialConfig>,
) -> Result<SanitizedChannel, Unreachable> {
    let failed = |why: &str| Unreachable::from(format!("{addr}: {why}"));
    let target = names.target(addr);
    let (host, port) = target.rsplit_once(':').unwrap_or((target, ""));
    let port = port.parse().map_err(|_| failed("the address has no valid port; write it as host:port"))?;
    let found = names.look_up(host, timeouts.connect).await.map_err(|why| failed(&why))?;
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))
        .map_err(|e| failed(&chain(&e)))?
        .http2_keep_alive_interval(timeouts.keepalive)
        .keep_alive_timeout(timeouts.keepalive)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(4 << 20)
        .http2_max_header_list_size(16 << 10)
        // Late replies to timed-out calls count against this limit for the lifetime of the connection. The default
        // of 1,024 would close the connection, and fail calls that still have time left.
        .http2_max_local_error_reset_streams(None);
    let deadline = Instant::now() + timeouts.connect;
    let dial = || async {
        let dialled = names.dial((host, port), found.clone(), timeouts.connect).await;
        dialled.map(Tcp::new).map_err(|why| Unreachable { refused: why.refused, ..failed(&why.reason) })
    };
    let tcp = dial().await?;
    let connected = async {
        let (first_read, heard) = oneshot::channel();
        let socket = match secure(tcp, addr, tls.as_ref()).await? {
            Some(socket) => socket,
            None => Socket::plain(dial().await?),
        };
        let socket = socket.reporting_to(first_read);
        let liveness = socket.liveness();
        let mut socket = Some(TokioIo::new(socket));
        // The channel gets only this socket. An automatic reconnect would reuse the original certificates and would
        // not wait for the other side's first bytes, so a request that was never accepted would get an unknown
        // outcome. The caller opens a new connection instead.
        let lost = failed("the connection was lost");
        let connector = tower::service_fn(move |_| ready(socket.take().ok_or_else(|| lost.clone())));
        let channel =
            endpoint.connect_with_connector(connector).await.map_err(|e| closed_immediately(addr, &chain(&e)))?;
        match heard.await {
            Ok(Ok(())) => Ok(SanitizedChannel { channel, socket: liveness }),
            Ok(Err(e)) => Err(handshake_failure(addr, &e, tls.as_ref())),
            // A write failed before the first read.
            Err(_) => Err(closed_immediately(addr, "it closed the connection")),
        }
    };
    let late = |_| Err(failed(&format!("no connection within {:?}", timeouts.connect)));
    timeout_at(deadline, connected).await.unwrap_or_else(late)
}
