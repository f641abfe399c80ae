//! Tests of what a client does with the members that a node names to it.

use std::sync::{Arc, OnceLock};

use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use super::attempts::attempts;
use super::call::ClientCall;
use super::progress::Progress;
use super::tests::{
    Asker, Line, Scripted, answering, applied, dead, options, propose, scripted, scripted_at, soon, status_of_leader,
};
use super::*;
use crate::Uid;
use crate::request::{MemberChange, Request};
use crate::sys::locks::lock;
use crate::transport::MembersWire;
use crate::transport::tests::run as in_runtime;

pub(super) const LONG: Timeout = Timeout::After(Duration::from_secs(3600));

/// Starts a node whose status says that it leads. `answer` is for all other requests.
pub(super) async fn node(mut answer: impl FnMut(&Request) -> Line + Send + 'static) -> Scripted {
    let addr = Arc::new(OnceLock::<String>::new());
    let own = Arc::clone(&addr);
    let node = answering("127.0.0.1:0", None, move |request| match request {
        Request::Status => status_of_leader(own.get().unwrap()),
        _ => answer(request),
    })
    .await;
    addr.set(node.addr.clone()).unwrap();
    node
}

/// Lets the first node name all of them, and the leader.
pub(super) fn named(nodes: &[&Scripted], term: u64, leader: &str) {
    let addrs = nodes.iter().map(|node| node.addr.clone()).collect();
    let leads = nodes[0].addr == leader;
    let leader = if leads { String::new() } else { leader.to_owned() };
    nodes[0].transport.set_members(MembersWire { addrs, term, leads, leader, ..MembersWire::default() });
}

pub(super) fn asked(node: &Scripted, request: &Request) -> usize {
    lock(&node.asked).iter().filter(|asked| *asked == request).count()
}

/// Proposes until this node is the one that gets the proposal.
async fn until_proposals_reach(node: &Scripted, asker: &mut Asker) {
    let before = asked(node, &propose());
    while asked(node, &propose()) == before {
        assert!(asker.ask(propose(), LONG).await.is_ok());
    }
}

/// Proposes with little time until a proposal is answered by this node.
async fn until_proposals_elsewhere(node: &Scripted, asker: &mut Asker) {
    let before = asked(node, &propose());
    while asked(node, &propose()) == before {
        let _ = asker.ask(propose(), Timeout::After(Duration::from_millis(500))).await;
    }
}

/// The client was given one address.
#[test]
fn a_client_goes_on_to_members_that_it_was_never_told_of() {
    in_runtime(async {
        let removed = || Some(Err(Error::not_done(ErrorCode::Removed, "node 1 was removed from its cluster")));
        for end in ["silent", "gone", "removed"] {
            let mut answered = false;
            let first = node(move |_| match (std::mem::replace(&mut answered, true), end) {
                (false, _) => applied(1),
                (true, "removed") => removed(),
                (true, _) => None,
            })
            .await;
            let other = node(|_| applied(2)).await;
            named(&[&first, &other], 1, "");
            let mut asker = Asker::of(&[&first.addr], options());
            assert_eq!(asker.ask(propose(), LONG).await, applied(1).unwrap(), "{end}");
            if end == "gone" {
                first.transport.shutdown().await;
            }
            assert_eq!(asker.ask(Request::Read, LONG).await, applied(2).unwrap(), "{end}");
            assert_eq!(asker.ask(propose(), LONG).await, applied(2).unwrap(), "{end}");
        }
    });
}

/// Makes a node announce these members of the cluster.
fn announce(node: &Scripted, addrs: &[&str], removed: bool) {
    let (addrs, cluster) = (addrs.iter().map(|addr| (*addr).to_owned()).collect(), Uid(1).to_bytes());
    node.transport.set_members(MembersWire { addrs, cluster, removed, ..MembersWire::default() });
}

/// Starts a removed node, whose requests end with this outcome.
async fn removed_node(committed: Committed) -> Scripted {
    scripted(vec![Some(Err(Error::new(ErrorCode::Removed, committed, "join again")))]).await
}

#[test]
fn all_requests_leave_a_removed_node_and_share_their_probes() {
    in_runtime(async {
        let (removed, member) = (removed_node(Committed::No).await, node(|_| applied(2)).await);
        announce(&removed, &[&member.addr], true);
        announce(&member, &[&member.addr], false);
        let mut asker = Asker::of(&[&removed.addr], options());
        (0..200).for_each(|token| asker.client.submit(token, Request::Read, LONG).unwrap());
        for _ in 0..200 {
            assert_eq!(Some(asker.done.recv().await.unwrap().result), applied(2));
        }
        assert!(asked(&member, &Request::Status) < 100);
    });
}

#[test]
fn a_removed_node_is_an_error_only_if_no_member_is_left() {
    in_runtime(async {
        let (first, second) = (removed_node(Committed::No).await, removed_node(Committed::No).await);
        announce(&first, &[&second.addr], true);
        announce(&second, &[&second.addr], true);
        let error = Asker::of(&[&first.addr], options()).ask(Request::Read, Timeout::None).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Removed, "{error}");

        announce(&first, &[&second.addr, &dead().await], true);
        let mut asker = Asker::of(&[&first.addr], options());
        // On a busy machine, a deadline may pass before the client has reached the second node, or before any reply.
        lock(&second.asked).clear();
        while lock(&second.asked).is_empty() {
            let _ = asker.ask(Request::Read, soon()).await;
        }
        loop {
            let error = asker.ask(Request::Read, soon()).await.unwrap_err();
            assert!(error.retryable(), "{error}");
            if error.message.contains("no remaining member has replied") {
                return;
            }
        }
    });
}

#[test]
fn s15_only_a_change_of_members_is_resent_after_its_node_was_removed() {
    in_runtime(async {
        for (committed, code) in
            [(Committed::Unknown, ErrorCode::ConnectionFailed), (Committed::Yes, ErrorCode::ResultLost)]
        {
            let (removed, member) = (removed_node(committed).await, node(|_| applied(2)).await);
            let asker = || Asker::of(&[&removed.addr, &member.addr], options());
            let change = Request::ChangeMembers(vec![MemberChange::Remove { id: 1 }]);
            assert_eq!(Some(asker().ask(change, LONG).await), applied(2));

            let error = asker().ask(propose(), LONG).await.unwrap_err();
            assert_eq!((error.code, error.committed), (code, committed), "{error}");
            assert_eq!(asked(&member, &propose()), 0);
        }
    });
}

#[test]
fn a_client_that_can_reach_only_a_removed_node_is_told_so() {
    in_runtime(async {
        for committed in [Committed::No, Committed::Unknown] {
            let removed = removed_node(committed).await;
            announce(&removed, &[&dead().await], true);
            let error = Asker::of(&[&removed.addr], options()).ask(propose(), Timeout::None).await.unwrap_err();
            assert_eq!((error.code, error.committed), (ErrorCode::Removed, committed), "{error}");
        }
    });
}

#[test]
fn an_idle_client_connects_to_another_member_only_when_it_has_none() {
    in_runtime(async {
        for is_killed in [false, true] {
            let (first, second) = (scripted(vec![applied(1)]).await, scripted(vec![applied(2)]).await);
            announce(&first, &[&first.addr, &second.addr], false);
            announce(&second, &[&second.addr, &dead().await], false);
            let mut asker = Asker::of(&[&first.addr], options());
            asker.ask(Request::Read, LONG).await.unwrap();
            let has_asked_second = || asker.client.known_addrs().len() == 3;
            sleep(timing::CONTACT_INTERVAL_MIN).await;
            assert!(!has_asked_second() || !lock(&second.asked).is_empty(), "only a slow reply starts a search");

            if is_killed {
                first.transport.shutdown().await;
            } else {
                announce(&first, &[&second.addr], true);
            }
            while !has_asked_second() {
                sleep(Duration::from_millis(10)).await;
            }
        }
    });
}

/// Linux routes all of 127.0.0.0/8 to the loopback interface.
#[cfg(target_os = "linux")]
#[test]
fn each_record_of_a_name_gets_a_turn_until_one_leads_to_a_member() {
    in_runtime(async {
        let unjoined = || vec![Some(Err(Error::not_done(ErrorCode::NoLeader, "not joined")))];
        let first = scripted(unjoined()).await;
        let (_, port) = first.addr.rsplit_once(':').unwrap();
        let _second = scripted_at(&format!("127.0.0.2:{port}"), unjoined(), None).await;
        let _member = scripted_at(&format!("127.0.0.3:{port}"), vec![applied(3)], None).await;

        let names = HostNames::default();
        names.preset("nodes", &[1, 2, 3].map(|last| [127, 0, 0, last].into()));
        let members = Arc::new(Members::new(vec![format!("nodes:{port}")]));
        let cluster = Arc::new(Cluster::new(members, names, None, ClientLink::new(mpsc::unbounded_channel().0)));
        let call = ClientCall::CountsEachTime(&Request::Read);
        assert_eq!(Some(attempts(&cluster, &call, None, &Progress::default(), None).await), applied(3));
    });
}

/// A program may watch one node by its status.
#[test]
fn the_status_is_never_that_of_a_member_that_was_not_named() {
    in_runtime(async {
        let first = node(|_| applied(1)).await;
        let other = node(|_| applied(2)).await;
        named(&[&first, &other], 1, "");
        let mut asker = Asker::of(&[&first.addr], options());
        assert!(asker.ask(Request::Status, LONG).await.is_ok());
        first.transport.shutdown().await;
        assert!(asker.ask(Request::Status, Timeout::After(Duration::from_secs(2))).await.is_err());
        assert_eq!(asked(&other, &Request::Status), 0);
    });
}

#[test]
fn proposals_go_straight_to_the_leader_and_other_requests_stay() {
    in_runtime(async {
        let (near, old, new) = (node(|_| applied(1)).await, node(|_| applied(2)).await, node(|_| applied(3)).await);
        named(&[&near, &old, &new], 5, &old.addr);
        let mut asker = Asker::of(&[&near.addr], options());
        until_proposals_reach(&old, &mut asker).await;
        assert_eq!(asker.ask(Request::Read, LONG).await, applied(1).unwrap());
        named(&[&near, &old, &new], 6, &new.addr);
        until_proposals_reach(&new, &mut asker).await;
        // What an old leader says late changes nothing.
        named(&[&near, &old, &new], 5, &old.addr);
        named(&[&near, &old, &new], 7, "");
        until_proposals_reach(&near, &mut asker).await;
        // The node itself leads.
        named(&[&near, &old, &new], 8, &near.addr);
        until_proposals_reach(&near, &mut asker).await;
    });
}

#[test]
fn s30_requests_avoid_a_paused_node_and_return_to_it() {
    in_runtime(async {
        let (near, other) = (node(|_| applied(1)).await, node(|_| applied(2)).await);
        let announce = |paused| {
            let addrs = vec![near.addr.clone(), other.addr.clone()];
            near.transport.set_members(MembersWire { addrs, term: 1, leads: true, paused, ..MembersWire::default() });
        };
        announce(false);
        let mut asker = Asker::of(&[&near.addr], options());
        until_proposals_reach(&near, &mut asker).await;
        announce(true);
        until_proposals_reach(&other, &mut asker).await;
        assert_eq!(asker.ask(Request::Read, LONG).await, applied(2).unwrap());
        assert_eq!(Some(Ok(asker.ask(Request::Status, LONG).await.unwrap())), status_of_leader(&near.addr));
        announce(false);
        until_proposals_reach(&near, &mut asker).await;
        assert_eq!(asker.ask(Request::Read, LONG).await, applied(1).unwrap());
    });
}

#[test]
fn a_leader_that_does_not_answer_holds_up_nothing_that_was_not_sent_to_it() {
    in_runtime(async {
        for gone in [true, false] {
            let mut answered = false;
            let leader = node(move |_| if std::mem::replace(&mut answered, true) { None } else { applied(2) }).await;
            let near = node(|_| applied(1)).await;
            named(&[&near, &leader], 5, &leader.addr);
            let mut asker = Asker::of(&[&near.addr], options());
            until_proposals_reach(&leader, &mut asker).await;
            if gone {
                leader.transport.shutdown().await;
            } else {
                // This one may have been carried out, so it waits for its answer.
                asker.client.submit(1, propose(), LONG).unwrap();
            }
            until_proposals_elsewhere(&near, &mut asker).await;
        }
    });
}

/// The first connection to the leader ends before its call stream is open, as it does when a node is killed.
#[test]
fn a_client_reconnects_to_a_leader_whose_connection_ended_without_a_call_stream() {
    const EMPTY_SETTINGS_FRAME: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    in_runtime(async {
        let (near, leader) = (node(|_| applied(1)).await, node(|_| applied(2)).await);
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        named(&[&near], 5, &proxy.local_addr().unwrap().to_string());
        let upstream = leader.addr.clone();
        tokio::spawn(async move {
            let (mut first, _) = proxy.accept().await.unwrap();
            first.write_all(&EMPTY_SETTINGS_FRAME).await.unwrap();
            first.shutdown().await.unwrap();
            let (mut second, _) = proxy.accept().await.unwrap();
            let _ = copy_bidirectional(&mut second, &mut TcpStream::connect(upstream).await.unwrap()).await;
        });
        until_proposals_reach(&leader, &mut Asker::of(&[&near.addr], options())).await;
    });
}
