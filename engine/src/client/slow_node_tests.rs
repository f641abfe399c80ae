//! Tests of a client whose node reports a healthy status, but replies late or not at all.

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};

use super::members_tests::{LONG, asked};
use super::silence_tests::until_probed;
use super::tests::{Asker, Line, Scripted, answering, applied, options, propose, status_of_leader};
use super::*;
use crate::request::Query;
use crate::sys::locks::lock;
use crate::transport::MembersWire;
use crate::transport::tests::run as in_runtime;

/// Starts a node that is in contact with its cluster. `answer` is for all requests but the status.
async fn healthy(blocked: Option<bool>, answer: fn(&Request) -> Line) -> Scripted {
    let Some(Ok(Reply::Text(status))) = status_of_leader("h:2") else { unreachable!() };
    let status = Reply::Text(status.replace("[1,2,3]", "[2]"));
    let node = answering("127.0.0.1:0", None, move |request| match request {
        Request::Status => Some(Ok(status.clone())),
        _ => answer(request),
    })
    .await;
    let addrs = vec![node.addr.clone()];
    node.transport.set_members(MembersWire { addrs, blocked, ..MembersWire::default() });
    node
}

/// Starts a proxy for one connection, which delays everything that the node sends.
async fn delayed(node: &Scripted, delay: Duration) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (addr, upstream) = (listener.local_addr().unwrap().to_string(), node.addr.clone());
    tokio::spawn(async move {
        let (mut from_client, mut to_client) = listener.accept().await.unwrap().0.into_split();
        let (mut from_node, mut to_node) = TcpStream::connect(upstream).await.unwrap().into_split();
        tokio::spawn(async move { copy(&mut from_client, &mut to_node).await });
        let mut buffer = vec![0; 65536];
        while let Ok(length @ 1..) = from_node.read(&mut buffer).await {
            sleep(delay).await;
            let _ = to_client.write_all(&buffer[..length]).await;
        }
    });
    addr
}

fn query() -> Request {
    Request::Query(Query::default())
}

fn queries_to(node: &Scripted) -> usize {
    lock(&node.asked).iter().filter(|request| matches!(request, Request::Query(_))).count()
}

fn answered(_: &Request) -> Line {
    Some(Ok(Reply::Answered { data: "x".into(), index: 1, digest: 1 }))
}

#[test]
fn a_distant_node_is_not_taken_for_silent() {
    in_runtime(async {
        let node = healthy(Some(false), |_| None).await;
        node.transport.set_members(MembersWire { term: 1, election_timeout_ms: 100, ..MembersWire::default() });
        let addr = delayed(&node, Duration::from_millis(100)).await;
        let asker = Asker::of(&[&addr], ClientOptions { session: true, ..options() });
        asker.client.submit(1, propose(), LONG).unwrap();
        until_probed(&node, 3).await;
        assert_eq!(asked(&node, &Request::OpenSession), 1);
    });
}

#[test]
fn another_member_answers_the_query_of_a_hung_application() {
    in_runtime(async {
        for blocked in [Some(false), None] {
            let (hung, other) = (healthy(blocked, |_| None).await, healthy(blocked, answered).await);
            let mut asker = Asker::of(&[&hung.addr, &other.addr], options());
            for _ in 0..2 {
                assert_eq!(Some(asker.ask(query(), Timeout::Default).await), answered(&query()));
            }
            assert!(queries_to(&hung) <= 1, "later queries go to the other member");
        }
    });
}

#[test]
fn each_query_of_a_batch_has_its_own_outcome() {
    in_runtime(async {
        let node = healthy(Some(false), |request| match request {
            Request::Query(query) if query.data == "slow" => None,
            Request::Query(query) if query.data == "bad" => Some(Err(Error::not_done(ErrorCode::ApplyFailed, "no"))),
            _ => answered(request),
        })
        .await;
        let mut asker = Asker::of(&[&node.addr], options());
        asker.ask(query(), LONG).await.unwrap();

        let texts = ["slow".into(), "x".repeat(100 << 10), "bad".into(), "small".into()];
        let queries = (1..).zip(texts.map(|text: String| Query { data: text.into(), ..Query::default() }));
        asker.client.query_each(queries.collect(), LONG).unwrap();
        let mut ended = Vec::new();
        for _ in 0..3 {
            let completion = asker.done.recv().await.unwrap();
            ended.push((completion.token, completion.result.err().map(|error| error.code)));
        }
        ended.sort_unstable_by_key(|(token, _)| *token);
        assert_eq!(ended, [(2, None), (3, Some(ErrorCode::ApplyFailed)), (4, None)]);

        asker.client.withdraw(1);
        assert_eq!(asker.done.recv().await.unwrap().result.unwrap_err().code, ErrorCode::Closed);
    });
}

#[test]
fn queries_stay_on_their_follower_while_commands_take_the_shortcut() {
    in_runtime(async {
        let (follower, leader) = (healthy(None, answered).await, healthy(None, answered).await);
        let addrs = vec![follower.addr.clone(), leader.addr.clone()];
        follower.transport.set_members(MembersWire {
            addrs,
            term: 2,
            leader: leader.addr.clone(),
            ..Default::default()
        });
        let mut asker = Asker::of(&[&follower.addr], options());
        while asked(&leader, &propose()) == 0 {
            asker.ask(propose(), LONG).await.unwrap();
        }
        asker.ask(query(), LONG).await.unwrap();
        assert_eq!((queries_to(&follower), queries_to(&leader)), (1, 0));
    });
}

#[test]
fn an_expired_command_does_not_move_the_client_from_a_working_leader() {
    in_runtime(async {
        let leader = healthy(Some(false), |request| match request {
            Request::OpenSession => Some(Ok(Reply::Session(1))),
            Request::ProposeInSession(_, data) if data.is_empty() => {
                Some(Err(Error::unknown(ErrorCode::Timeout, "expired on the leader")))
            }
            _ => applied(1),
        })
        .await;
        let other = answering("127.0.0.1:0", None, |request| applied(2).filter(|_| *request != Request::Status)).await;
        loop {
            let mut asker = Asker::of(&[&leader.addr, &other.addr], ClientOptions { session: true, ..options() });
            asker.ask(propose(), LONG).await.unwrap();
            let expiring = asker.ask(Request::Propose(Bytes::new()), Timeout::After(timing::REPLY_MARGIN));
            // On a busy machine the leader's reply may miss the deadline, which is a reason to move.
            if expiring.await.unwrap_err().message.contains("expired on the leader") {
                assert_eq!(Some(asker.ask(propose(), LONG).await), applied(1));
                return;
            }
        }
    });
}

#[test]
fn later_queries_leave_an_overloaded_node() {
    in_runtime(async {
        let busy = healthy(Some(false), |_| Some(Err(Error::overload_timeout("many queries")))).await;
        let other = healthy(Some(false), answered).await;
        let mut asker = Asker::of(&[&busy.addr, &other.addr], options());
        while let Err(error) = asker.ask(query(), LONG).await {
            assert!(error.is_overload_timeout(), "{error}");
        }
        assert_eq!(queries_to(&other), 1);
    });
}

#[test]
fn a_command_leaves_a_node_that_cannot_forward_it() {
    in_runtime(async {
        let stuck =
            healthy(Some(false), |request| (*request == Request::OpenSession).then_some(Ok(Reply::Session(1)))).await;
        let addrs = vec![stuck.addr.clone()];
        stuck.transport.set_members(MembersWire { addrs, forwarding: Some(false), ..MembersWire::default() });
        let other = healthy(Some(false), |request| match request {
            Request::OpenSession => Some(Ok(Reply::Session(1))),
            _ => applied(2),
        })
        .await;
        let mut asker = Asker::of(&[&stuck.addr, &other.addr], ClientOptions { session: true, ..options() });
        assert_eq!(Some(asker.ask(propose(), LONG).await), applied(2));
    });
}
