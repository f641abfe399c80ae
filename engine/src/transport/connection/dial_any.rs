//! Opens a TCP connection to a host that may have several addresses, some of them unusable.
//!
//! The attempts overlap, as in Happy Eyeballs (RFC 8305), so an address that drops packets does not hold up the others.
//! The address that accepted the last connection goes first, and only its refusal counts as the host's: the others may
//! never have had a listener (S31, fast failover).

use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::transport::types::unreachable::Unreachable;

/// How long an attempt runs before the next address is tried as well.
const HEAD_START: Duration = Duration::from_millis(100);
/// How long the other addresses get after a new refusal, in addition to twice the time that the refusal took.
const WAIT_AFTER_REFUSAL: Duration = Duration::from_millis(10);
/// How long a refusal counts as new. After that, the other addresses get the whole timeout, since the node may have
/// moved to one that is further away.
const NEW_REFUSAL: Duration = Duration::from_secs(1);

/// The address at which a host and port last accepted a connection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LastReached {
    pub(super) addr: SocketAddr,
    /// When it first refused one after that.
    refused_at: Option<Instant>,
}

pub async fn open_tcp(addr: SocketAddr) -> io::Result<TcpStream> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // The OS may pick a local port on which a node is about to listen. This option lets the node bind it anyway,
    // including during the minute of TIME_WAIT after the connection closes.
    socket.set_reuseaddr(true)?;
    let stream = socket.connect(addr).await?;
    // This fails on some systems if the connection was reset already, which the first read reports.
    let _ = stream.set_nodelay(true);
    Ok(stream)
}

/// Returns the first connection that `open` makes to one of `addrs` within `timeout`, and updates `last`.
pub async fn dial_any<T, F>(
    mut addrs: Vec<SocketAddr>,
    last: &mut Option<LastReached>,
    timeout: Duration,
    open: impl Fn(SocketAddr) -> F,
) -> Result<T, Unreachable>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    last.take_if(|last| !addrs.contains(&last.addr));
    addrs.sort_by_key(|addr| last.is_none_or(|last| last.addr != *addr));
    let begun = Instant::now();
    let (mut deadline, mut head_start) = (begun + timeout, HEAD_START);
    let (mut untried, mut attempts) = (addrs.iter().copied(), JoinSet::new());
    let (mut errors, mut refused) = (Vec::new(), false);
    while errors.len() < addrs.len() && Instant::now() < deadline {
        let count = if head_start.is_zero() { addrs.len() } else { 1 };
        for addr in untried.by_ref().take(count) {
            let attempt = open(addr);
            attempts.spawn(async move { (addr, attempt.await) });
        }
        let until = if untried.len() == 0 { deadline } else { deadline.min(Instant::now() + head_start) };
        match timeout_at(until, attempts.join_next()).await {
            Ok(Some(Ok((addr, Ok(stream))))) => {
                *last = Some(LastReached { addr, refused_at: None });
                return Ok(stream);
            }
            Ok(Some(Ok((addr, Err(error))))) => {
                if error.kind() == ErrorKind::ConnectionRefused {
                    refused |= last.is_none_or(|last| last.addr == addr);
                    let now = Instant::now();
                    let since = last.as_mut().filter(|it| it.addr == addr).map(|it| *it.refused_at.get_or_insert(now));
                    if since.is_some_and(|since| now - since < NEW_REFUSAL) {
                        deadline = deadline.min(now + (now - begun) * 2 + WAIT_AFTER_REFUSAL);
                        head_start = Duration::ZERO;
                    }
                }
                errors.push((addr, error));
            }
            // The runtime is shutting down.
            Ok(None | Some(Err(_))) => break,
            Err(_) => {}
        }
    }
    Err(Unreachable { refused, ..describe(&addrs, &errors, deadline - begun).into() })
}

/// Says what happened at each address.
fn describe(addrs: &[SocketAddr], errors: &[(SocketAddr, io::Error)], waited: Duration) -> String {
    let outcome = |addr: &SocketAddr| match errors.iter().find(|(at, _)| at == addr) {
        Some((_, error)) => format!("tcp connect error: {error}"),
        None => format!("no connection within {waited:.0?}"),
    };
    match addrs {
        [] => "the host name has no address".into(),
        [only] => outcome(only),
        _ => addrs.iter().map(|addr| format!("{} at {}", outcome(addr), addr.ip())).collect::<Vec<_>>().join("; "),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    /// Longer than `run` lets a test take, so a test fails if it waits for a silent address.
    const HOUR: Duration = Duration::from_secs(3600);

    #[derive(Clone, Copy, Debug)]
    enum Address {
        Accepts,
        AcceptsSlowly,
        Silent,
        Fails(ErrorKind),
    }
    use Address::*;

    const REFUSES: Address = Fails(ErrorKind::ConnectionRefused);
    const UNUSABLE: [Address; 6] = [
        Silent,
        REFUSES,
        Fails(ErrorKind::AddrNotAvailable),
        Fails(ErrorKind::NetworkUnreachable),
        Fails(ErrorKind::HostUnreachable),
        Fails(ErrorKind::Unsupported),
    ];

    /// Dials a host whose addresses behave like this, without opening a socket. Returns the position that accepted.
    async fn dial(host: &[Address], last: &mut Option<LastReached>) -> Result<u16, Unreachable> {
        let addrs = (0..host.len() as u16).map(|at| SocketAddr::from((Ipv4Addr::LOCALHOST, at))).collect();
        let open = |addr: SocketAddr| {
            let address = host[usize::from(addr.port())];
            async move {
                match address {
                    Accepts => {}
                    AcceptsSlowly => tokio::time::sleep(HEAD_START).await,
                    Silent => std::future::pending().await,
                    Fails(kind) => return Err(kind.into()),
                }
                Ok(addr.port())
            }
        };
        dial_any(addrs, last, HOUR, open).await
    }

    #[tokio::test(start_paused = true)]
    async fn s31_unusable_addresses_hide_neither_a_listener_nor_its_refusal() {
        for (unusable, at) in UNUSABLE.into_iter().flat_map(|unusable| [0, 1, 2].map(|at| (unusable, at))) {
            let (mut host, mut last) = ([unusable; 3], None);
            host[at] = Accepts;
            assert_eq!(dial(&host, &mut last).await, Ok(at as u16), "{host:?}");
            host[at] = REFUSES;
            let error = dial(&host, &mut last).await.unwrap_err();
            assert!(error.refused && error.reason.contains("refused"), "{host:?}: {error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn s31_the_refusal_of_an_address_that_never_had_the_listener_does_not_count() {
        let mut last = None;
        assert_eq!(dial(&[REFUSES, Accepts], &mut last).await, Ok(1));
        let error = dial(&[REFUSES, Fails(ErrorKind::HostUnreachable)], &mut last).await.unwrap_err();
        assert!(!error.refused, "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_listener_that_has_moved_to_another_address_of_the_name_is_found() {
        let mut last = None;
        assert_eq!(dial(&[Accepts, Silent, REFUSES], &mut last).await, Ok(0));
        // The refusal is new, so the first attempts do not wait long enough.
        while dial(&[REFUSES, Silent, AcceptsSlowly], &mut last).await != Ok(2) {}
        assert_eq!(dial(&[Accepts, Accepts, Accepts], &mut last).await, Ok(2));
    }
}
