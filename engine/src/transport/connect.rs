//! Connects to another node. A connection counts as established only once the other side has responded.

use std::convert::Infallible;
use std::error::Error as _;
use std::future::{ready, Ready};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::transport::Endpoint;
use tonic::Status;
use tower::Service as _;

use super::config::TransportConfig;
use super::host_names::HostNames;
use super::sanitized_channel::SanitizedChannel;
use super::socket::Socket;
use super::tcp::Tcp;
use super::tls::reason::{handshake, Side};
use super::tls::Dialling;
use super::unreachable::Unreachable;
use crate::error::ErrorCode;
use crate::sys::locks::lock;

/// Timeouts for an outgoing connection.
#[derive(Clone, Copy)]
pub struct Patience {
    pub connect: Duration,
    pub keepalive: Duration,
}

impl From<&TransportConfig> for Patience {
    fn from(config: &TransportConfig) -> Self {
        Patience { connect: config.connect_timeout, keepalive: config.keepalive }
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
    let telling = |word: &String| !WRAPPINGS.contains(&word.as_str());
    if words.iter().any(telling) {
        words.retain(telling);
    }
    words.join(": ")
}

impl Unreachable {
    fn at(addr: &str, error: &std::io::Error, tls: Option<&Dialling>) -> Self {
        match handshake(error, Side::Dialled, tls.map(|tls| tls.cert.as_path())) {
            Some(reason) => Unreachable { code: ErrorCode::Tls, reason: format!("{addr}: {reason}"), refused: false },
            None => format!("{addr}: {}", chain(error)).into(),
        }
    }

    /// Finds this library's own error among the causes of one of tonic's.
    fn within(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        let mut cause = Some(error);
        while let Some(error) = cause {
            if let Some(found) = error.downcast_ref::<Unreachable>() {
                return Some(found.clone());
            }
            cause = error.source();
        }
        None
    }
}

/// A resolver that returns the addresses already found for the host, replacing the connector's own lookup.
#[derive(Clone)]
struct Found(Vec<SocketAddr>);

impl tower::Service<Name> for Found {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Name) -> Self::Future {
        ready(Ok(self.0.clone().into_iter()))
    }
}

async fn open_socket(
    mut tcp: HttpConnector<Found>,
    uri: Uri,
    addr: &str,
    tls: Option<&Dialling>,
) -> Result<Socket, Unreachable> {
    let connected = tcp.call(uri).await.map_err(|e| {
        let cause = e.source().and_then(|cause| cause.downcast_ref::<std::io::Error>());
        let refused = cause.is_some_and(|cause| cause.kind() == std::io::ErrorKind::ConnectionRefused);
        Unreachable { refused, ..format!("{addr}: {}", chain(&e)).into() }
    })?;
    let tcp = Tcp::new(connected.into_inner());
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
    patience: Patience,
    tls: Option<Dialling>,
) -> Result<SanitizedChannel, Unreachable> {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    let found =
        names.look_up(host, patience.connect).await.map_err(|why| Unreachable::from(format!("{addr}: {why}")))?;
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))
        .map_err(|e| Unreachable::from(format!("{addr}: {}", chain(&e))))?
        .connect_timeout(patience.connect)
        .http2_keep_alive_interval(patience.keepalive)
        .keep_alive_timeout(patience.keepalive)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(4 << 20)
        .http2_max_header_list_size(16 << 10)
        // Late replies to timed-out calls count against this limit for the lifetime of the connection. The default
        // of 1,024 would close the connection, and fail calls that still have time left.
        .http2_max_local_error_reset_streams(None);
    let mut tcp = HttpConnector::new_with_resolver(Found(found));
    tcp.set_nodelay(true);
    // The OS may pick a local port on which a node is about to listen. This option lets the node bind it anyway,
    // including during the minute of TIME_WAIT after the connection closes.
    tcp.set_reuse_address(true);
    tcp.set_connect_timeout(Some(patience.connect));
    let (to, secure) = (addr.to_owned(), tls.clone());
    let hears = Arc::new(Mutex::new(None));
    let heard = Arc::clone(&hears);
    let once = Arc::new(AtomicBool::new(true));
    let connector = tower::service_fn(move |uri| {
        let (tcp, to, tls, hears, once) =
            (tcp.clone(), to.clone(), secure.clone(), Arc::clone(&hears), Arc::clone(&once));
        async move {
            // Allow the channel to connect only once. An automatic reconnect would reuse the original certificates
            // and would not wait for the other side's first bytes, so a request that was never accepted would get
            // an unknown outcome. The caller opens a new connection instead.
            if !once.swap(false, Ordering::Relaxed) {
                return Err(Unreachable::from(format!("{to}: the connection was lost")));
            }
            let socket = open_socket(tcp, uri, &to, tls.as_ref()).await?;
            let (first_word, heard) = oneshot::channel();
            *lock(&hears) = Some(heard);
            Ok::<_, Unreachable>(TokioIo::new(socket.telling(first_word)))
        }
    });
    let connected = async {
        let channel = endpoint
            .connect_with_connector(connector)
            .await
            .map_err(|e| Unreachable::within(&e).unwrap_or_else(|| format!("{addr}: {}", chain(&e)).into()))?;
        let heard = lock(&heard).take();
        if let Some(heard) = heard {
            if let Ok(Err(e)) = heard.await {
                return Err(Unreachable::at(addr, &e, tls.as_ref()));
            }
        }
        Ok(SanitizedChannel(channel))
    };
    match timeout(patience.connect, connected).await {
        Ok(connected) => connected,
        Err(_) => Err(format!("{addr}: no connection within {:?}", patience.connect).into()),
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
