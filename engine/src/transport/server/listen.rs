//! Accepts connections on the listening sockets.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Server;

use super::guard::GuardedSocket;
use super::service::RaftService;
use crate::sys::descriptors::Inherited;
use crate::tasks::TaskOutcome;
use crate::transport::connection::socket::Socket;
use crate::transport::connection::tcp::Tcp;
use crate::transport::state::access::Caller;
use crate::transport::state::connection_limiter::{ConnectionLimiter, ConnectionSlot, full};
use crate::transport::state::shared::TransportShared;
use crate::transport::tls::identity::Identity;
use crate::transport::tls::reason::{Side, handshake, starts_handshake};
use crate::transport::tls::verifier::diagnosed;

/// The maximum number of concurrent streams per connection. Each unary `Call` uses one.
const STREAMS: u32 = 4096;
/// A listener that has failed works again once it has had no error for this long.
const RECOVERED_AFTER: Duration = Duration::from_secs(1);

/// Accepts and serves connections. All incoming connections of the library are accepted here. Returns the server's
/// tasks, which end when the node stops.
pub fn serve(shared: Arc<TransportShared>, listeners: Vec<TcpListener>) -> Vec<JoinHandle<()>> {
    let config = &shared.config;
    let server = Server::builder()
        .tcp_nodelay(true)
        .http2_keepalive_interval(Some(config.keepalive))
        .http2_keepalive_timeout(Some(config.keepalive))
        .initial_stream_window_size(2 << 20)
        .initial_connection_window_size(8 << 20)
        .max_concurrent_streams(STREAMS)
        // After a pause of this node or the network, calls arrive together with their cancellations. The default
        // limit of 20 such calls would close the connection, and calls that still have time left would get an
        // unknown outcome.
        .http2_max_pending_accept_reset_streams(Some(4 * STREAMS as usize))
        // Each connection keeps a buffer as large as the largest frame that it has read.
        .max_frame_size(64 << 10)
        .http2_max_header_list_size(16 << 10);
    let (connections, incoming) = mpsc::channel(16);
    let limiter = Arc::new(ConnectionLimiter::new(config.max_connections));
    let accepting = listeners
        .into_iter()
        .map(|listener| tokio::spawn(accept(Arc::clone(&shared), listener, Arc::clone(&limiter), connections.clone())));
    let mut tasks: Vec<JoinHandle<()>> = accepting.collect();
    drop(connections);
    let service = RaftService::new(shared);
    tasks.push(tokio::spawn(async move {
        // This returns when all `accept` tasks have ended. Failures of single connections do not
        // end it.
        let _ = server.serve_with_incoming(service, ReceiverStream::new(incoming)).await;
    }));
    tasks
}

async fn accept(
    shared: Arc<TransportShared>,
    listener: TcpListener,
    limiter: Arc<ConnectionLimiter>,
    connections: mpsc::Sender<io::Result<GuardedSocket>>,
) {
    let mut stop = shared.stop.clone();
    // This is dropped before the listener, because the listener was created first.
    let _inherited = Inherited::note(&listener);
    let mut failed_at: Option<Instant> = None;
    loop {
        if failed_at.take_if(|at| at.elapsed() >= RECOVERED_AFTER).is_some() {
            shared.report_task("accept", TaskOutcome::Succeeded);
        }
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = tokio::time::sleep(RECOVERED_AFTER), if failed_at.is_some() => continue,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        let (tcp, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                let text = format!("it cannot accept connections: {error}. Check its limit on open files (ulimit -n)");
                shared.report_task("accept", TaskOutcome::Failed(text));
                failed_at = Some(Instant::now());
                // Usually the process is out of file descriptors. The connection stays in the backlog, so retrying
                // immediately would only waste CPU time.
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        let Some(slot) = limiter.slot(from) else {
            shared.log_rejected_connection(from, full(shared.config.max_connections));
            continue;
        };
        let _ = tcp.set_nodelay(true);
        let tcp = Tcp::new(tcp);
        if shared.config.tls.is_some() {
            let (shared, connections) = (Arc::clone(&shared), connections.clone());
            tokio::spawn(async move {
                if let Err(reason) = secure(&shared, tcp, from, slot, connections).await {
                    shared.log_rejected_connection(from, reason);
                }
            });
            continue;
        }
        let io = GuardedSocket::new(Socket::plain(tcp), &shared, slot, Caller { addr: from, identity: None });
        if connections.send(Ok(io)).await.is_err() {
            return;
        }
    }
}

/// Passes the connection on once the other side's certificate is accepted, or if it may do without one.
async fn secure(
    shared: &TransportShared,
    tcp: Tcp,
    from: SocketAddr,
    slot: ConnectionSlot,
    connections: mpsc::Sender<io::Result<GuardedSocket>>,
) -> Result<(), String> {
    let mut stop = shared.stop.clone();
    let identified = tokio::select! {
        identified = identify(shared, tcp) => identified?,
        _ = stop.wait_for(|stop| *stop) => None,
    };
    if let Some((socket, identity)) = identified {
        let _ = connections.send(Ok(GuardedSocket::new(socket, shared, slot, Caller { addr: from, identity }))).await;
    }
    Ok(())
}

/// Performs the TLS handshake. Returns `None` if the caller disconnects before it, and so was only checking whether the
/// port is open.
async fn identify(shared: &TransportShared, tcp: Tcp) -> Result<Option<(Socket, Option<Identity>)>, String> {
    let Some((tls, loaded)) = shared.config.tls.as_ref().zip(shared.accepting().await) else { return Ok(None) };
    let shake_hands = async {
        if tls.allows_plaintext && !starts_handshake(tcp.first_byte().await?) {
            return Ok((Socket::plain(tcp), None));
        }
        let stream = diagnosed(TlsAcceptor::from(Arc::clone(&loaded.server)).accept(tcp)).await?;
        let chain = stream.get_ref().1.peer_certificates();
        let (identity, removal) = (Identity::of(chain, &loaded.roles), tls.secret_removed(chain));
        Ok((Socket::secured(stream, removal), Some(identity)))
    };

    let patience = shared.config.hello_timeout;
    match timeout(patience, shake_hands).await {
        Ok(Ok(identified)) => Ok(Some(identified)),
        Ok(Err(error)) => handshake(&error, Side::Taken, Some(&loaded.own)).map_or(Ok(None), Err),
        Err(_) => Err(format!("it presented no certificate within {patience:?}; check that it uses TLS")),
    }
}
