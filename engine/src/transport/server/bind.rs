//! Binds a node's listening sockets, one for each local address that its host name resolves to.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpListener, lookup_host};
use tokio::time::{Instant, sleep};

use crate::address;
use crate::error::{Error, Result};
use crate::transport::state::config::TransportConfig;

/// How long a node waits for its own host name to resolve. A container's name often appears in DNS several seconds
/// after the container starts.
const NAME_PATIENCE: Duration = Duration::from_secs(30);
/// The pause between two look-ups of that name.
const NAME_PAUSE: Duration = Duration::from_millis(500);

/// A node's listening sockets, and any warnings for the operator.
pub struct Bound {
    /// The listening sockets: at least one, and all with the same port.
    pub listeners: Vec<TcpListener>,
    /// The address of the first listening socket.
    pub addr: SocketAddr,
    pub warnings: Vec<String>,
}

pub async fn bind(config: &TransportConfig) -> Result<Bound> {
    bind_within(config, NAME_PATIENCE).await
}

async fn bind_within(config: &TransportConfig, patience: Duration) -> Result<Bound> {
    let (field, addr) = match config.listen_addr.as_str() {
        "" => ("raft_addr", config.raft_addr.as_str()),
        addr => ("listen_addr", addr),
    };
    let (host, port) = address::split(field, addr)?;
    let found = look_up(addr, patience).await.map_err(|e| {
        let text = format!(
            "{addr:?}: cannot resolve {host} ({e}); add the name to DNS or /etc/hosts, or set listen_addr, \
             for example to 0.0.0.0:{port}"
        );
        Error::config(field, text)
    })?;
    let mut warnings: Vec<String> = only_here(host, port, &found).into_iter().collect();
    let mut listeners = Vec::new();
    let mut first: Option<SocketAddr> = None;
    let mut failure = io::Error::from(ErrorKind::AddrNotAvailable);
    for mut socket in found {
        socket.set_port(first.map_or(port, |first| first.port()));
        match TcpListener::bind(socket).await.and_then(|listener| Ok((listener.local_addr()?, listener))) {
            Ok((real, listener)) => {
                first.get_or_insert(real);
                listeners.push(listener);
            }
            // With port 0 this is not an error: the port that the OS chose for the first address may be in use on
            // the next.
            Err(e) if e.kind() == ErrorKind::AddrInUse && port != 0 => return Err(refusal(field, addr, &e)),
            // The name may also resolve to other machines, or to an IPv6 address on a machine without IPv6.
            Err(e) => failure = e,
        }
    }
    match first {
        Some(addr) => {
            let listens: Vec<IpAddr> = listeners.iter().filter_map(|l| l.local_addr().ok()).map(|a| a.ip()).collect();
            warnings.extend(open_to_others(config, &listens)?);
            Ok(Bound { listeners, addr, warnings })
        }
        None => Err(refusal(field, addr, &failure)),
    }
}

/// Resolves `addr`, without duplicates. Failed lookups are retried until `patience` has elapsed.
async fn look_up(addr: &str, patience: Duration) -> io::Result<Vec<SocketAddr>> {
    let over = Instant::now() + patience;
    loop {
        match lookup_host(addr).await {
            Ok(found) => {
                let mut addresses: Vec<SocketAddr> = Vec::new();
                for address in found {
                    if !addresses.contains(&address) {
                        addresses.push(address);
                    }
                }
                return Ok(addresses);
            }
            Err(e) if Instant::now() >= over => return Err(e),
            Err(_) => sleep(NAME_PAUSE.min(over.saturating_duration_since(Instant::now()))).await,
        }
    }
}

/// Returns a warning if a host name resolves only to loopback addresses, as in Debian's /etc/hosts. Other machines
/// resolve it through DNS, to an address on which the node does not listen.
fn only_here(host: &str, port: u16, found: &[SocketAddr]) -> Option<String> {
    let named_so = host.eq_ignore_ascii_case("localhost") || host.to_ascii_lowercase().ends_with(".localhost");
    let is_name = host.trim_matches(['[', ']']).parse::<IpAddr>().is_err();
    let first = found.first().filter(|_| is_name && !named_so && found.iter().all(|a| a.ip().is_loopback()))?;
    Some(format!(
        "this node is listening only on {}, because {host} resolves to that on this machine (see /etc/hosts), so other \
         machines cannot reach this node; set listen_addr to 0.0.0.0:{port}, or to this machine's own address",
        first.ip()
    ))
}

/// Rejects a node that other machines could use without a credential, unless it is meant to be insecure. Then it
/// returns a warning.
fn open_to_others(config: &TransportConfig, listens: &[IpAddr]) -> Result<Option<String>> {
    let is_secured = config.tls.as_ref().is_some_and(|tls| !tls.allows_plaintext);
    let Some(open) = listens.iter().find(|ip| !is_secured && !ip.to_canonical().is_loopback()) else { return Ok(None) };
    if !config.is_insecure {
        let message = format!(
            "it is not set, so any machine that reaches {open} could read and change all data; create one with \
             `raftify_cli secret new`, and set it as RAFTIFY_SECRET on every node. To keep a cluster that already runs \
             in plaintext, set RAFTIFY_INSECURE=1"
        );
        return Err(Error::config("secret", message));
    }

    let remedy = match config.tls {
        Some(_) => "Once every node has the secret and every client a token, restart it without insecure",
        None => "Keep it on a trusted network, or give the cluster a secret: raftify_cli secret new",
    };
    Ok(Some(format!(
        "this node is listening on {open} without TLS, because insecure is set: anyone who can reach this port can read \
         and change all data. {remedy}"
    )))
}

fn refusal(field: &str, addr: &str, e: &io::Error) -> Error {
    let remedy = match e.kind() {
        ErrorKind::AddrInUse => {
            "another process, or another node in this process, is listening there; stop it or use another port"
        }
        ErrorKind::AddrNotAvailable => {
            "no interface of this machine has this address; set listen_addr to one of its addresses, or to \
             0.0.0.0"
        }
        ErrorKind::PermissionDenied => "permission denied; use a port from 1024 up",
        _ => "check the host and port",
    };
    Error::config(field, format!("cannot listen on {addr:?}: {e}: {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::transport::tls::Tls;
    use crate::transport::tls::test_ca::Ca;

    async fn listen_on(addr: &str) -> Result<Bound> {
        bind_within(&TransportConfig::new(1, addr, &Config::default()), Duration::ZERO).await
    }

    #[tokio::test]
    async fn a_name_of_several_addresses_is_listened_on_at_all_that_this_machine_has() {
        let bound = listen_on("localhost:0").await.unwrap();
        let stands_for = look_up("localhost:0", Duration::ZERO).await.unwrap();
        let mut has = Vec::new();
        for address in &stands_for {
            if TcpListener::bind((address.ip(), 0)).await.is_ok() {
                has.push(address.ip());
            }
        }
        let listens: Vec<IpAddr> = bound.listeners.iter().map(|l| l.local_addr().unwrap().ip()).collect();
        assert_eq!(listens, has);
        assert!(bound.listeners.iter().all(|l| l.local_addr().unwrap().port() == bound.addr.port()));
        assert!(bound.warnings.is_empty());
        let taken = listen_on(&format!("localhost:{}", bound.addr.port())).await.err().unwrap();
        assert!(taken.message.contains("another process"), "{taken}");
    }

    #[tokio::test]
    async fn a_name_that_is_unknown_until_the_end_is_refused_with_the_way_out() {
        let error = listen_on("no-such-host.invalid:4001").await.err().unwrap();
        assert_eq!(error.field.as_deref(), Some("raft_addr"));
        assert!(error.message.contains("listen_addr") && error.message.contains("0.0.0.0:4001"), "{error}");
    }

    #[test]
    fn a_node_that_other_machines_can_reach_needs_tls_or_insecure() {
        let ips = |ips: &[&str]| ips.iter().map(|ip| ip.parse().unwrap()).collect::<Vec<IpAddr>>();
        let plain = TransportConfig::new(1, "", &Config::default());
        let insecure = TransportConfig { is_insecure: true, ..plain.clone() };
        let dir = tempfile::tempdir().unwrap();
        let secured =
            TransportConfig { tls: Tls::of_client(&Ca::new("ours").files(dir.path())).unwrap(), ..plain.clone() };

        assert_eq!(open_to_others(&plain, &ips(&["127.0.0.1", "::1", "::ffff:127.0.0.1"])), Ok(None));
        for listens in [&["127.0.0.1", "192.0.2.1"][..], &["0.0.0.0"], &["::"]] {
            let error = open_to_others(&plain, &ips(listens)).unwrap_err();
            assert_eq!(error.field.as_deref(), Some("secret"));
            assert!(open_to_others(&insecure, &ips(listens)).unwrap().unwrap().contains("without TLS"));
            assert_eq!(open_to_others(&secured, &ips(listens)), Ok(None));
        }
    }

    #[test]
    fn a_name_that_others_cannot_reach_is_told() {
        let found = |ips: &[&str]| ips.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), 1)).collect::<Vec<_>>();
        for (host, ips, told) in [
            ("node-1", &["127.0.1.1"][..], true),
            ("node-1.example", &["::1", "127.0.0.1"], true),
            ("node-1", &["127.0.1.1", "10.0.0.1"], false),
            ("localhost", &["::1", "127.0.0.1"], false),
            ("a.Localhost", &["127.0.0.1"], false),
            ("127.0.0.1", &["127.0.0.1"], false),
            ("[::1]", &["::1"], false),
        ] {
            assert_eq!(only_here(host, 4001, &found(ips)).is_some(), told, "{host}");
        }
    }
}
