//! Tests of the method `Calls`, with the transport of a node and clients of several kinds.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use tokio::sync::{mpsc, watch};
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use super::client::Sent;
use super::client_connection::ClientConnection;
use super::home_cluster::ClientLink;
use crate::error::{Committed, Error, ErrorCode};
use crate::request::{Reply, Request};
use crate::transport::connection::connect::{DialTimeouts, connect};
use crate::transport::connection::host_names::HostNames;
use crate::transport::protocol::calls_codec::encode_numbered;
use crate::transport::protocol::envelope::Envelope;
use crate::transport::protocol::methods::{CALLS, CALLS_MESSAGE};
use crate::transport::protocol::reply_body::{ClientUsage, HttpAnswer};
use crate::transport::server::service::RaftService;
use crate::transport::state::access::Caller;
use crate::transport::state::inbound::Accepted;
use crate::transport::state::shared::TransportShared;
use crate::transport::tests::{Host, run, sealed, settings, stranger};
use crate::transport::*;

async fn connected(addr: &str) -> ClientConnection {
    let channel = connect(addr, &HostNames::default(), DialTimeouts::from(&settings(7, "")), None).await.unwrap();
    let client = ClientLink::new(mpsc::unbounded_channel().0);
    ClientConnection::open(channel, addr, Duration::from_secs(20), client).await.unwrap()
}

async fn ask(connection: &ClientConnection, request: &Request) -> Result<Reply> {
    connection.ask("the node", request, None, &Sent::default()).await
}

fn propose(bytes: usize) -> Request {
    Request::Propose(vec![7; bytes].into())
}

/// Answers each proposal with its length, and everything else with nothing, for ever.
async fn answering(heard: &mut mpsc::UnboundedReceiver<Incoming>) -> Infallible {
    loop {
        match heard.recv().await.unwrap() {
            Incoming::Call { request, answer, .. } => {
                let index = request.command_bytes() as u64;
                let _ = answer.send(Ok(Reply::Applied { index, term: 1, data: vec![] }));
            }
            Incoming::ClientClosed(end) => drop(end.receive()),
            _ => {}
        }
    }
}

/// Runs a client's part of a test beside a node that answers.
async fn beside<T>(heard: &mut mpsc::UnboundedReceiver<Incoming>, client: impl Future<Output = T>) -> T {
    tokio::select! {
        done = client => done,
        never = answering(heard) => match never {},
    }
}

/// The service of a node that has no free slot for a `Calls` stream.
#[derive(Clone)]
struct Full(RaftService);

impl Service<http::Request<Body>> for Full {
    type Response = HttpAnswer;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<HttpAnswer, Infallible>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let caller = Arc::new(Caller { addr: ([127, 0, 0, 1], 7).into(), identity: None });
        let client = ClientUsage::new(&settings(1, "").budget);
        request.extensions_mut().insert(Accepted { standing: Default::default(), caller, client });
        if request.uri().path() == CALLS {
            let refusal = Status::resource_exhausted("no free slot").into_http();
            return Box::pin(std::future::ready(Ok(refusal)));
        }
        self.0.call(request)
    }
}

struct NoIntake;

impl SnapshotIntake for NoIntake {
    fn begin(&self, _: NodeId, _: &SnapshotHeader) -> Result<(Box<dyn IntakeFile>, u64)> {
        Err(Error::not_done(ErrorCode::Internal, "none"))
    }
}

#[test]
fn a_node_without_room_for_a_stream_is_asked_call_by_call() {
    run(async {
        let (tell, mut heard) = mpsc::unbounded_channel();
        let (_stop, stopped) = watch::channel(false);
        let shared = TransportShared::new(settings(1, "127.0.0.1:0"), tell, Arc::new(NoIntake), stopped);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let incoming = tonic::transport::server::TcpIncoming::from(listener);
        let service = Full(RaftService::new(Arc::new(shared)));
        tokio::spawn(async move {
            tonic::transport::Server::builder().serve_with_incoming(service, incoming).await.unwrap();
        });
        beside(&mut heard, async {
            let connection = connected(&addr).await;
            assert!(!connection.has_stream());
            for bytes in [0, 10, 100_000] {
                let answer = Ok(Reply::Applied { index: bytes as u64, term: 1, data: vec![] });
                assert_eq!(ask(&connection, &propose(bytes)).await, answer);
            }
        })
        .await;
    });
}

#[test]
fn calls_of_any_size_get_their_own_answers() {
    run(async {
        let mut host = Host::start(settings(1, "127.0.0.1:0")).await;
        let addr = host.transport.local_addr();
        beside(&mut host.heard, async {
            let connection = connected(&addr).await;
            assert!(connection.has_stream());
            let mut calls = tokio::task::JoinSet::new();
            for size in (0..500).chain([CALLS_MESSAGE - 100, CALLS_MESSAGE, 5 << 20]) {
                let connection = connection.clone();
                calls.spawn(async move { (size, ask(&connection, &propose(size)).await) });
            }
            while let Some(done) = calls.join_next().await {
                let (size, answer) = done.unwrap();
                assert_eq!(answer, Ok(Reply::Applied { index: size as u64, term: 1, data: vec![] }));
            }
        })
        .await;
    });
}

/// Answers may overtake each other, and a call that is given up holds up no other.
#[test]
fn the_node_hears_of_a_call_that_was_given_up_and_goes_on_with_the_others() {
    run(async {
        let mut host = Host::start(settings(1, "127.0.0.1:0")).await;
        let connection = connected(&host.transport.local_addr()).await;
        let mut calls = Vec::new();
        let mut slots = Vec::new();
        for size in [1, 2] {
            let connection = connection.clone();
            calls.push(tokio::spawn(async move { ask(&connection, &propose(size)).await }));
            slots.push(host.until(|i| if let Incoming::Call { answer, .. } = i { Some(answer) } else { None }).await);
        }
        calls.remove(0).abort();
        while !slots[0].is_closed() {
            tokio::task::yield_now().await;
        }
        assert!(slots.remove(0).send(Ok(Reply::Done)).is_err());
        slots.remove(0).send(Ok(Reply::Done)).unwrap();
        assert_eq!(calls.remove(0).await.unwrap(), Ok(Reply::Done));
    });
}

#[test]
fn s15_a_call_that_the_node_took_and_dropped_has_an_unknown_outcome() {
    run(async {
        let mut host = Host::start(settings(1, "127.0.0.1:0")).await;
        let connection = connected(&host.transport.local_addr()).await;
        let call = tokio::spawn(async move { ask(&connection, &propose(1)).await });
        drop(host.next().await);
        let error = call.await.unwrap().unwrap_err();
        assert_eq!((error.code, error.committed), (ErrorCode::Closed, Committed::Unknown), "{error}");
    });
}

#[test]
fn whatever_comes_on_a_stream_of_calls_the_node_goes_on() {
    run(async {
        let mut host = Host::start(settings(1, "127.0.0.1:0")).await;
        let one = encode_numbered(1, &Request::Status, None).unwrap();
        let twice = [&one[..], &one[..]].concat();
        let mut damaged = sealed(&one).to_vec();
        damaged[3] ^= 1;
        for (message, end) in [
            (sealed(&[0xff; 40]), tonic::Code::InvalidArgument),
            (sealed(&[0x0a, 5, 1]), tonic::Code::InvalidArgument),
            (sealed(&twice), tonic::Code::InvalidArgument),
            (sealed(&vec![0; CALLS_MESSAGE + 1]), tonic::Code::OutOfRange),
            (damaged.into(), tonic::Code::DataLoss),
        ] {
            assert_eq!(stranger(&mut host, CALLS, vec![message]).await, end);
        }
        let addr = host.transport.local_addr();
        beside(&mut host.heard, async {
            let answer = ask(&connected(&addr).await, &propose(3)).await;
            assert_eq!(answer, Ok(Reply::Applied { index: 3, term: 1, data: vec![] }));
        })
        .await;
    });
}

#[test]
fn a_client_that_does_not_read_its_answers_is_cut_off_and_no_other_waits() {
    run(async {
        let config = TransportConfig { snapshot_stall: Duration::from_millis(300), ..settings(1, "127.0.0.1:0") };
        let replies = config.budget.clone();
        let mut host = Host::start(config).await;
        let addr = host.transport.local_addr();
        let channel = connect(&addr, &HostNames::default(), DialTimeouts::from(&settings(7, "")), None).await.unwrap();
        let (say, body) = mpsc::channel::<Bytes>(64);
        let mut grpc = tonic::client::Grpc::new(channel).max_decoding_message_size(usize::MAX);
        grpc.ready().await.unwrap();
        let body = tonic::Request::new(tokio_stream::wrappers::ReceiverStream::new(body));
        let mut unread =
            grpc.streaming(body, PathAndQuery::from_static(CALLS), Envelope::default()).await.unwrap().into_inner();
        for number in 0..21 {
            say.send(encode_numbered(number, &Request::Status, None).unwrap()).await.unwrap();
        }
        let call = |incoming| if let Incoming::Call { answer, .. } = incoming { Some(answer) } else { None };
        let unanswered = host.until(call).await;
        for _ in 0..20 {
            host.until(call).await.send(Ok(Reply::Text("x".repeat(1 << 20)))).unwrap();
        }
        beside(&mut host.heard, async {
            let connection = connected(&addr).await;
            while !unanswered.is_closed() || replies.reply_status().size > 0 {
                let answer = Ok(Reply::Applied { index: 3, term: 1, data: vec![] });
                assert_eq!(ask(&connection, &propose(3)).await, answer);
            }
            let mut read = 0;
            let end = loop {
                match unread.message().await {
                    Ok(Some(_)) => read += 1,
                    end => break end.unwrap_err(),
                }
            };
            assert!(read < 20, "{read}: {end}");
        })
        .await;
        drop(say);
    });
}
