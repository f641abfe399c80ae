//! When the transport reports a peer's refusal (S31, fast failover).

use tokio::net::TcpListener;

use super::Incoming;
use super::tests::{Host, beside, run, settings};

/// Waits for this many failed dials, and checks that none is reported as a refusal.
async fn fails_without_a_report(host: &mut Host, mut dials: u32) {
    host.until(|incoming| {
        assert!(!matches!(incoming, Incoming::Refused { .. }));
        dials -= u32::from(matches!(incoming, Incoming::DialFailed { .. }));
        (dials == 0).then_some(())
    })
    .await;
}

async fn refusal(host: &mut Host) -> u64 {
    host.until(|incoming| match incoming {
        Incoming::Refused { peer } => Some(peer),
        _ => None,
    })
    .await
}

#[test]
fn s31_a_refusal_counts_only_once_the_streams_from_that_peer_have_closed() {
    run(async {
        let (mut a, mut b) = Host::pair().await;
        // To node 1, this is a node 2 whose outgoing connections outlive its listener.
        let mut outgoing = Host::start(settings(2, "127.0.0.1:0")).await;
        outgoing.dial(1, &a.transport.local_addr());
        beside(&mut a, outgoing.connected()).await;
        a.dial(2, &b.transport.local_addr());
        beside(&mut b, a.connected()).await;
        b.transport.shutdown().await;
        fails_without_a_report(&mut a, 6).await;
        outgoing.transport.shutdown().await;
        assert_eq!(refusal(&mut a).await, 2);
    });
}

#[test]
fn s31_a_refusal_counts_only_at_the_address_where_the_peer_was_reached() {
    run(async {
        let (mut a, mut b) = Host::pair().await;
        // A socket that is bound but not listening refuses connections, and keeps the port.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let closed_addr = closed.local_addr().unwrap().to_string();
        a.dial(2, &closed_addr);
        fails_without_a_report(&mut a, 2).await;
        a.dial(2, &b.transport.local_addr());
        beside(&mut b, a.connected()).await;
        a.dial(2, &closed_addr);
        fails_without_a_report(&mut a, 6).await;
    });
}

#[test]
fn s31_a_proxy_that_accepts_and_resets_is_no_refusal() {
    run(async {
        let (mut a, mut b) = Host::pair().await;
        let (proxy, target) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), b.transport.local_addr());
        a.dial(2, &proxy.local_addr().unwrap().to_string());
        let proxy = tokio::spawn(async move {
            while let Ok((mut near, _)) = proxy.accept().await {
                if let Ok(mut far) = tokio::net::TcpStream::connect(&target).await {
                    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
                }
            }
        });
        beside(&mut b, a.connected()).await;
        b.transport.shutdown().await;
        fails_without_a_report(&mut a, 6).await;
        proxy.abort();
        assert_eq!(refusal(&mut a).await, 2);
    });
}

/// Linux routes all of 127.0.0.0/8 to the loopback interface, and drops connection attempts while a backlog is full.
#[cfg(target_os = "linux")]
#[test]
fn s31_a_refusal_counts_although_another_address_of_the_name_is_silent() {
    run(async {
        for order in [["127.0.0.1", "127.0.0.2"], ["127.0.0.2", "127.0.0.1"]] {
            // Longer than the test may take, so that waiting for the silent address fails it.
            let connect_timeout = std::time::Duration::from_secs(3600);
            let mut a = Host::start(super::TransportConfig { connect_timeout, ..settings(1, "127.0.0.1:0") }).await;
            let mut b = Host::start(settings(2, "127.0.0.1:0")).await;
            let port = b.transport.listen_addr().port();
            let silent = tokio::net::TcpSocket::new_v4().unwrap();
            silent.bind(([127, 0, 0, 2], port).into()).unwrap();
            let silent = silent.listen(0).unwrap();
            let _fills_the_backlog = tokio::net::TcpStream::connect(silent.local_addr().unwrap()).await.unwrap();
            a.transport.local.shared.names.preset("node-2", &order.map(|ip| ip.parse().unwrap()));
            a.dial(2, &format!("node-2:{port}"));
            beside(&mut b, a.connected()).await;
            b.transport.shutdown().await;
            assert_eq!(refusal(&mut a).await, 2);
        }
    });
}
