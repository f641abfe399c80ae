//! Tests of a client that finds another cluster at some of its addresses.

use super::tests::{Asker, Line, Scripted, answering, applied, options, propose, scripted, scripted_at, soon};
use super::*;
use crate::Uid;
use crate::request::Request;
use crate::sys::locks::lock;
use crate::transport::MembersWire;
use crate::transport::tests::run as in_runtime;

const OURS: Uid = Uid(1);
const OTHER: Uid = Uid(2);

/// Makes a node name its cluster, and the members.
fn belongs(node: &Scripted, cluster: Uid, members: &[&Scripted]) {
    let addrs = members.iter().map(|node| node.addr.clone()).collect();
    node.transport.set_members(MembersWire { addrs, cluster: cluster.to_bytes(), ..MembersWire::default() });
}

async fn node(cluster: Uid, lines: Vec<Line>) -> Scripted {
    let node = scripted(lines).await;
    belongs(&node, cluster, &[&node]);
    node
}

fn asker(nodes: &[&Scripted]) -> Asker {
    let addrs: Vec<&str> = nodes.iter().map(|node| node.addr.as_str()).collect();
    Asker::of(&addrs, options())
}

/// Asks until the deadline's error says this. A busy machine may need several deadlines to connect.
async fn until_told(asker: &mut Asker, request: Request, text: &str) {
    loop {
        let error = asker.ask(request.clone(), soon()).await.unwrap_err();
        assert_eq!(error.committed, Committed::No, "{error}");
        if error.message.contains(text) {
            assert_eq!((error.code, error.retryable()), (ErrorCode::NoLeader, true), "{error}");
            return;
        }
    }
}

#[test]
fn s15_of_two_clusters_in_one_list_only_the_first_is_ever_asked() {
    in_runtime(async {
        let ours = node(OURS, vec![applied(1)]).await;
        let other = node(OTHER, vec![applied(2)]).await;
        let mut asker = asker(&[&ours, &other]);
        assert_eq!(asker.ask(propose(), Timeout::Default).await, applied(1).unwrap());
        ours.transport.shutdown().await;
        // A proposal may still be sent on the connection that ends.
        for request in [Request::Read, propose()] {
            until_told(&mut asker, request, &format!("the cluster at {} ({OTHER})", other.addr)).await;
        }
        assert!(lock(&other.asked).is_empty());
        {
            let log = lock(&asker.log);
            assert!(log.len() == 1 && log[0].contains(&format!("({OURS}, at {})", ours.addr)), "{log:?}");
        }
        // The node comes back.
        let ours = scripted_at(&ours.addr, vec![applied(3)], None).await;
        belongs(&ours, OURS, &[&ours]);
        assert_eq!(asker.ask(propose(), Timeout::Default).await, applied(3).unwrap());
    });
}

#[test]
fn a_client_says_at_once_that_its_cluster_was_founded_anew_or_restored() {
    in_runtime(async {
        for session in [false, true] {
            let before = node(OURS, vec![Some(Ok(Reply::Session(7))), applied(1)]).await;
            let mut asker = Asker::of(&[&before.addr], ClientOptions { session, ..options() });
            assert!(asker.ask(propose(), Timeout::Default).await.is_ok());
            before.transport.shutdown().await;
            let after = scripted_at(&before.addr, vec![applied(2)], None).await;
            // It is no cluster yet, but no longer that of the client.
            until_told(&mut asker, Request::Read, "does not belong to a cluster yet").await;
            belongs(&after, OTHER, &[&after]);
            for request in [propose(), Request::Read, Request::Status] {
                let error = asker.ask(request, Timeout::None).await.unwrap_err();
                assert_eq!((error.code, error.committed), (ErrorCode::ClusterMismatch, Committed::No), "{error}");
                assert!(error.message.contains("create a new client") && !error.retryable(), "{error}");
            }
            assert!(lock(&after.asked).is_empty());
        }
    });
}

#[test]
fn a_client_follows_its_cluster_to_members_at_other_addresses() {
    in_runtime(async {
        let before = node(OURS, vec![applied(1)]).await;
        let answer = |request: &Request| match request {
            Request::Status => Some(Ok(Reply::Text("{}".into()))),
            _ => applied(2),
        };
        let moved = answering("127.0.0.1:0", None, answer).await;
        belongs(&moved, OURS, &[&moved]);
        belongs(&before, OURS, &[&before, &moved]);
        let mut asker = asker(&[&before]);
        assert_eq!(asker.ask(propose(), Timeout::Default).await, applied(1).unwrap());
        before.transport.shutdown().await;
        let other = scripted_at(&before.addr, vec![applied(3)], None).await;
        belongs(&other, OTHER, &[&other]);
        // The search for the others takes a moment only, so a busy machine may need several.
        while let Err(error) = asker.ask(Request::Read, Timeout::Default).await {
            assert_eq!(error.code, ErrorCode::ClusterMismatch, "{error}");
        }
        assert!(lock(&other.asked).is_empty() && lock(&moved.asked).contains(&Request::Read));
    });
}

/// Such a node was no member of any cluster when the client connected.
#[test]
fn s15_what_was_sent_to_a_node_that_turns_out_to_be_elsewhere_has_an_unknown_outcome() {
    in_runtime(async {
        let late = scripted(vec![None]).await;
        let ours = node(OURS, vec![applied(1)]).await;
        let mut asker = asker(&[&late, &ours]);
        asker.client.submit(1, propose(), Timeout::None).unwrap();
        while lock(&late.asked).is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        // The client reaches its cluster while the first node still works on that command.
        while lock(&ours.asked).is_empty() {
            let _ = asker.ask(Request::Read, Timeout::After(Duration::from_millis(500))).await;
        }
        belongs(&late, OTHER, &[&late]);
        let ended = asker.done.recv().await.unwrap();
        let error = ended.result.unwrap_err();
        assert_eq!((ended.token, error.code, error.committed), (1, ErrorCode::ConnectionFailed, Committed::Unknown));
        assert!(error.message.contains("differs from the one that this client has used"), "{error}");
    });
}

#[test]
fn a_backup_is_never_that_of_another_cluster() {
    in_runtime(async {
        let ours = node(OURS, vec![applied(1)]).await;
        let other = node(OTHER, vec![applied(2)]).await;
        let mut asker = asker(&[&ours, &other]);
        assert!(asker.ask(propose(), Timeout::Default).await.is_ok());
        ours.transport.shutdown().await;
        let directory = tempfile::tempdir().unwrap();
        asker.client.backup(1, directory.path().join("backup"), Timeout::None).unwrap();
        let error = asker.done.recv().await.unwrap().result.unwrap_err();
        assert_eq!(error.code, ErrorCode::ClusterMismatch, "{error}");
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    });
}
