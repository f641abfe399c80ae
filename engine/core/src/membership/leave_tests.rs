//! A node that is told to leave while it is still joining: the leave wins, and the error of the
//! join says so. A join that comes after the end of the node is answered at once. One without a
//! deadline lasts as long as a leader serves the node.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::eraftpb::{Message, MessageType};

use crate::test_cores::{log, message, options};
use crate::types::cluster::{ClusterState, Uid};
use crate::types::error::{Committed, Error, ErrorCode};
use crate::types::log_state::Identity;
use crate::types::request::{Request, Ticket, Timeout};
use crate::types::wire::{Hello, PROTOCOL_VERSION, RELEASE};
use crate::{Core, CoreOptions, new_log};

const JOIN: u64 = 1;
const LEAVE: u64 = 2;
const LATE: u64 = 3;

fn ticket() -> Ticket {
    Ticket {
        reserved_id: 4,
        raft_addr: "h:4".into(),
        leader_id: 1,
        leader_addr: "h:1".into(),
        peers: BTreeMap::new(),
        incarnation: Uid(9).to_string(),
    }
}

fn joining() -> Core {
    joining_within(Timeout::None)
}

fn joining_within(timeout: Timeout) -> Core {
    let (hard_state, cluster, snapshot) = new_log(&ClusterState::default());
    let mut log = log(snapshot, (cluster.index, cluster.cluster), 0);
    log.hard_state = hard_state;
    log.identity = Identity {
        node_id: 4,
        directory: Uid(4),
        digest: 0,
        incarnation: None,
        cluster_id: "c".into(),
        past: Default::default(),
        archive_position: 0,
        erased_index: 0,
        backoff: Default::default(),
        releases: Default::default(),
    };
    let mut core = Core::new(CoreOptions { initial: BTreeMap::new(), ..options(log) }).unwrap();
    core.become_member(JOIN, &ticket(), timeout);
    core
}

fn outcome(core: &mut Core, token: u64) -> Option<Error> {
    core.poll().completions.into_iter().find(|c| c.token == token).map(|c| c.result.unwrap_err())
}

#[test]
fn a_join_that_this_nodes_own_leave_overtakes_says_so_however_it_learns_of_it() {
    for told_by_the_log in [true, false] {
        let mut core = joining();
        core.submit(LEAVE, Request::Leave, None);
        assert!(outcome(&mut core, JOIN).is_none(), "a join in flight is waited for: the node must be known to leave");
        if told_by_the_log {
            core.note_removed("an entry removed it".into());
        } else {
            core.abandon(JOIN, Error::not_done(ErrorCode::Membership, "id 4 cannot be reused"));
        }
        let error = outcome(&mut core, JOIN).unwrap();
        assert_eq!(error.code, ErrorCode::Removed, "{error}");
        assert!(error.message.contains("leave() was called while its join()"), "{error}");
    }
}

#[test]
fn a_join_that_fails_for_another_reason_keeps_it() {
    let mut core = joining();
    core.submit(LEAVE, Request::Leave, None);
    core.abandon(JOIN, Error::not_done(ErrorCode::WrongDirectory, "wiped"));
    assert_eq!(outcome(&mut core, JOIN).unwrap().code, ErrorCode::WrongDirectory);
    let mut core = joining();
    core.abandon(JOIN, Error::not_done(ErrorCode::Membership, "id 4 cannot be reused"));
    assert_eq!(outcome(&mut core, JOIN).unwrap().message, "id 4 cannot be reused");
}

#[test]
fn a_join_of_a_node_that_serves_no_more_is_answered_at_once() {
    for (end, code) in [
        (Core::close as fn(&mut Core), ErrorCode::Closed),
        (|core| core.fail(Error::unknown(ErrorCode::Storage, "the disk is gone")), ErrorCode::Storage),
        (|core| core.note_removed("an entry removed it".into()), ErrorCode::Removed),
    ] {
        let mut core = joining();
        end(&mut core);
        core.become_member(LATE, &ticket(), Timeout::None);
        let error = outcome(&mut core, LATE).unwrap();
        assert_eq!((error.code, error.committed), (code, Committed::No), "{error}");
    }
}

#[test]
fn a_join_that_comes_after_the_leave_is_one_of_its_own() {
    let mut core = joining();
    core.submit(LEAVE, Request::Leave, None);
    core.become_member(LATE, &ticket(), Timeout::None);
    core.abandon(LATE, Error::not_done(ErrorCode::Membership, "id 4 cannot be reused"));
    assert_eq!(outcome(&mut core, LATE).unwrap().message, "id 4 cannot be reused");
}

/// Returns the second in which a join ends that is never granted. The leader is heard each second up to `led`.
fn lasts(timeout: Timeout, led: u64) -> u64 {
    let mut core = joining_within(timeout);
    let leader = Hello {
        version: PROTOCOL_VERSION,
        release: RELEASE.into(),
        node_id: 1,
        to: 4,
        directory: Uid(1).to_bytes(),
        incarnation: Uid(9).to_bytes(),
        start: 1,
        ..Hello::default()
    };
    core.receive_hello(&leader);
    for second in 1.. {
        core.begin_turn(second * 1_000_000, 1);
        if second <= led {
            core.receive(1, Message { to: 4, ..message(MessageType::MsgHeartbeat, 1, 2) });
        }
        core.expire();
        if let Some(error) = outcome(&mut core, JOIN) {
            assert!(matches!(error.code, ErrorCode::Timeout), "{error}");
            return second;
        }
    }
    unreachable!("it never ends");
}

#[test]
fn a_join_without_a_deadline_goes_on_while_a_leader_serves_the_node() {
    let wait = Duration::from_secs(30);
    assert_eq!(lasts(Timeout::Default, 0), 30, "nobody serves it");
    assert_eq!(lasts(Timeout::Default, 100), 130, "the leader has gone");
    assert_eq!(lasts(Timeout::Default, u64::MAX), 600, "a leader serves it, and it never becomes a voter");
    assert_eq!(lasts(Timeout::After(wait), u64::MAX), 30, "the caller has named the deadline");
}
