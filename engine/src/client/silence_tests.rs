//! Tests of a client whose node goes silent. These nodes still answer HTTP/2 pings, so no keepalive ends a wait.

use std::sync::atomic::AtomicBool;

use super::members_tests::{LONG, asked, named, node};
use super::tests::{Asker, Line, Scripted, answering, applied, options, propose, scripted, status_of_leader};
use super::*;
use crate::transport::tests::run as in_runtime;

pub(super) async fn until_probed(node: &Scripted, times: usize) {
    while asked(node, &Request::Status) < times {
        sleep(Duration::from_millis(10)).await;
    }
}

fn status_without_leader() -> Line {
    let Some(Ok(Reply::Text(status))) = status_of_leader("h:2") else { unreachable!() };
    Some(Ok(Reply::Text(status.replace(r#""leader_id":2"#, r#""leader_id":null"#))))
}

#[test]
fn s15_commands_on_a_silent_node_get_an_unknown_outcome_once_it_is_replaced() {
    in_runtime(async {
        let silent = scripted(vec![None]).await;
        let is_elected = Arc::new(AtomicBool::new(false));
        let (elected, old) = (Arc::clone(&is_elected), silent.addr.clone());
        let other = answering("127.0.0.1:0", None, move |request| match request {
            Request::Status => status_of_leader(if elected.load(Ordering::SeqCst) { "h:2" } else { &old }),
            _ => applied(1),
        })
        .await;
        let mut asker = Asker::of(&[&silent.addr], options());
        named(&[&silent, &other], 1, "");
        asker.client.propose_each((0..20).map(|token| (token, "x".into())).collect(), LONG).unwrap();
        until_probed(&other, 12).await;
        assert!(asker.done.is_empty(), "the others still follow this leader");
        is_elected.store(true, Ordering::SeqCst);
        for _ in 0..20 {
            let error = asker.done.recv().await.unwrap().result.unwrap_err();
            assert_eq!((error.code, error.committed), (ErrorCode::ConnectionFailed, Committed::Unknown), "{error}");
        }
        assert_eq!(asked(&other, &propose()), 0);
        assert!(asked(&silent, &Request::Status) < 20, "the requests share their probes");
    });
}

#[test]
fn a_command_keeps_waiting_for_a_slow_node_that_reports_its_status() {
    in_runtime(async {
        let (slow, other) = (node(|_| None).await, node(|_| applied(1)).await);
        let asker = Asker::of(&[&slow.addr], options());
        named(&[&slow, &other], 1, "");
        asker.client.submit(1, propose(), LONG).unwrap();
        until_probed(&slow, 6).await;
        assert!(asker.done.is_empty());
    });
}

#[test]
fn an_administrative_request_is_not_sent_to_a_silent_node() {
    in_runtime(async {
        let (silent, other) = (scripted(vec![None]).await, node(|_| applied(1)).await);
        let mut asker = Asker::of(&[&silent.addr, &other.addr], options());
        let request = Request::TransferLeader(None);
        assert_eq!(asker.ask(request.clone(), LONG).await, applied(1).unwrap());
        assert_eq!(asked(&silent, &request), 0);
    });
}

#[test]
fn a_backup_goes_on_to_the_next_address_when_its_node_goes_silent() {
    in_runtime(async {
        let refusal = Error::not_done(ErrorCode::SnapshotFailed, "the second node was asked");
        let reply = Some(Err(refusal.clone()));
        let (silent, other) = (scripted(vec![None]).await, node(move |_| reply.clone()).await);
        let mut asker = Asker::of(&[&silent.addr, &other.addr], options());
        let directory = tempfile::tempdir().unwrap();
        asker.client.backup(1, directory.path().join("backup"), LONG).unwrap();
        assert_eq!(asker.done.recv().await.unwrap().result, Err(refusal));
    });
}

#[test]
fn a_status_request_leaves_a_silent_node_although_there_is_no_leader() {
    in_runtime(async {
        let (silent, other) = (scripted(vec![None]).await, scripted(vec![status_without_leader()]).await);
        let mut asker = Asker::of(&[&silent.addr, &other.addr], options());
        assert_eq!(Some(asker.ask(Request::Status, LONG).await), status_without_leader());
    });
}

#[test]
fn requests_with_short_deadlines_leave_a_node_that_never_completes_a_connection() {
    in_runtime(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other = node(|_| applied(1)).await;
        let mut asker = Asker::of(&[&listener.local_addr().unwrap().to_string(), &other.addr], options());
        assert!(asker.ask(propose(), Timeout::After(Duration::from_millis(50))).await.is_err());
        assert_eq!(asker.ask(propose(), LONG).await, applied(1).unwrap());
        assert_eq!(asked(&other, &Request::Status), 0, "the client needed no search to find this node");
    });
}
