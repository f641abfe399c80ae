//! Connects to another node. A connection counts as established only once the other side has responded.

use std::error::Error as _;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::sync::oneshot;
use tokio::time::{timeout_at, Instant};
use tokio_rustls::TlsConnector;
use tonic::transport::Endpoint;
use tonic::Status;

use super::host_names::HostNames;
use super::sanitized_channel::SanitizedChannel;
use super::socket::Socket;
use super::tcp::Tcp;
use crate::error::ErrorCode;
use crate::transport::state::config::TransportConfig;
use crate::transport::tls::reason::{handshake, Side};
use crate::transport::tls::DialConfig;

/// Timeouts for an outgoing connection.
#[derive(Clone, Copy)]
pub struct DialTimeouts {
    pub connect: Duration,
    pub keepalive: Duration,
}

impl From<&TransportConfig> for DialTimeouts {
    fn from(config: &TransportConfig) -> Self {
        DialTimeouts { connect: config.connect_timeout, keepalive: config.keepalive }
    }
}

/// Generic messages in which tonic and hyper wrap every error. They carry no information.
const WRAPPINGS: [&str; 4] = [
    "transport error",
    "connection error",
    "error reading a body from connection",
    "h2 protocol error: error reading a body from connection",
];

/// Formats an error together with its causes, which tonic omits.
pub fn chain(error: &dyn std::error::Error) -> String {
    said(&error.to_string(), error.source())
}

/// Returns the message of a status, followed by the messages of its causes. The status's own `Display` is not used,
/// because it prints all fields in Rust's debug format.
pub fn of_status(status: &Status) -> String {
    said(status.message(), status.source())
}

/// Joins the messages of an error and its causes, without duplicates. The [`WRAPPINGS`] are dropped unless nothing
/// else remains.
fn said(first: &str, mut cause: Option<&(dyn std::error::Error + 'static)>) -> String {
    let mut words = vec![first.to_owned()];
    while let Some(error) = cause {
        // rustls ends some texts with a link to its manual.
        let more = error.to_string();
        let more = more.split(": https://").next().unwrap_or_default();
        if !words.iter().any(|word| word.contains(more)) {
            words.push(more.to_owned());
        }
        cause = error.source();
    }
    let informative = |word: &String| !WRAPPINGS.contains(&word.as_str());
    if words.iter().any(informative) {
        words.retain(informative);
    }
    words.join(": ")
}

impl Unreachable {
    fn at(addr: &str, error: &std::io::Error, tls: Option<&DialConfig>) -> Self {
        match handshake(error, Side::Dialled, tls.map(|tls| tls.cert.as_path())) {
            Some(reason) => Unreachable { code: ErrorCode::Tls, reason: format!("{addr}: {reason}"), refused: false },
            None => format!("{addr}: {}", chain(error)).into(),
        }
    }
}

/// Completes the TLS handshake, if certificates are in use.
async fn secure(tcp: Tcp, addr: &str, tls: Option<&DialConfig>) -> Result<Socket, Unreachable> {
    let Some(tls) = tls else { return Ok(Socket::plain(tcp)) };
    let shaken = TlsConnector::from(Arc::clone(&tls.config)).connect(tls.name(addr)?, tcp).await;
    let stream = shaken.map_err(|e| Unreachable::at(addr, &e, Some(tls)))?;
    tls.check_role(addr, stream.get_ref().1.peer_certificates())?;
    Ok(Socket::secured(stream))
}

/// Opens a connection. All outgoing connections of the library are made here. On return, the other side has sent
/// its first bytes and, with TLS, each side has accepted the other's certificate. Name resolution and connecting
/// may each take up to `patience.connect`.
pub async fn connect(
    addr: &str,
    names: &HostNames,
    patience: DialTimeouts,
    tls: Option<DialConfig>,
) -> Result<SanitizedChannel, Unreachable> {
    let failed = |why: &str| Unreachable::from(format!("{addr}: {why}"));
    let target = names.target(addr);
    let (host, port) = target.rsplit_once(':').unwrap_or((target, ""));
    let port = port.parse().map_err(|_| failed("the address has no valid port; write it as host:port"))?;
    let found = names.look_up(host, patience.connect).await.map_err(|why| failed(&why))?;
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))
        .map_err(|e| failed(&chain(&e)))?
        .http2_keep_alive_interval(patience.keepalive)
        .keep_alive_timeout(patience.keepalive)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(4 << 20)
        .http2_max_header_list_size(16 << 10)
        // Late replies to timed-out calls count against this limit for the lifetime of the connection. The default
        // of 1,024 would close the connection, and fail calls that still have time left.
        .http2_max_local_error_reset_streams(None);
    let deadline = Instant::now() + patience.connect;
    let dialled = names.dial((host, port), found, patience.connect).await;
    let tcp = Tcp::new(dialled.map_err(|why| Unreachable { refused: why.refused, ..failed(&why.reason) })?);
    let connected = async {
        let (first_word, heard) = oneshot::channel();
        let socket = secure(tcp, addr, tls.as_ref()).await?.reporting_to(first_word);
        let liveness = socket.liveness();
        let mut socket = Some(TokioIo::new(socket));
        // The channel gets only this socket. An automatic reconnect would reuse the original certificates and would
        // not wait for the other side's first bytes, so a request that was never accepted would get an unknown
        // outcome. The caller opens a new connection instead.
        let lost = failed("the connection was lost");
        let connector = tower::service_fn(move |_| ready(socket.take().ok_or_else(|| lost.clone())));
        let channel = endpoint.connect_with_connector(connector).await.map_err(|e| failed(&chain(&e)))?;
        match heard.await {
            Ok(Ok(())) => Ok(SanitizedChannel { channel, socket: liveness }),
            Ok(Err(e)) => Err(Unreachable::at(addr, &e, tls.as_ref())),
            // A write failed before the first read.
            Err(_) => Err(failed("it closed the connection")),
        }
    };
    let late = |_| Err(failed(&format!("no connection within {:?}", patience.connect)));
    timeout_at(deadline, connected).await.unwrap_or_else(late)
}

// The error for a failed connection attempt.

/// Why a node is unreachable, or is not the intended node. The code is `Tls`, `ClusterMismatch` or
/// `ConnectionFailed`. No request was sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Unreachable {
    pub code: ErrorCode,
    pub reason: String,
    /// Whether the host refused the TCP connection, as it does when no process listens on the port. If it has several
    /// addresses, the one that accepted the last connection decides.
    pub refused: bool,
}

impl From<String> for Unreachable {
    fn from(reason: String) -> Self {
        Unreachable { code: ErrorCode::ConnectionFailed, reason, refused: false }
    }
}

impl From<&str> for Unreachable {
    fn from(reason: &str) -> Self {
        reason.to_owned().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Layer(&'static str, #[source] Option<Box<Layer>>);

    #[test]
    fn what_failed_is_said_once_and_without_its_wrappings() {
        const EOF: &str =
            "peer closed connection without sending TLS close_notify: https://docs.rs/rustls/latest/manual";
        let table: [(&[&'static str], &str); 6] = [
            (&["broken pipe"], "broken pipe"),
            (&["transport error"], "transport error"),
            (&["transport error", "transport error", "connection error"], "transport error: connection error"),
            (&["transport error", "connection error", "broken pipe"], "broken pipe"),
            (&["transport error", EOF, EOF], "peer closed connection without sending TLS close_notify"),
            (&["tcp connect error: refused", "connection error", "refused"], "tcp connect error: refused"),
        ];
        for (layers, text) in table {
            let error = layers.iter().rev().fold(None, |inner, text| Some(Box::new(Layer(text, inner)))).unwrap();
            assert_eq!(chain(&*error), text);
        }
    }
}
