//! Tests of handshakes with a peer whose release is too old.

use crate::peers::handshake_tests::{stranger, ticket};
use crate::test_cores::{founders, leader, log, options};
use crate::types::cluster::{ClusterState, Uid};
use crate::types::request::Timeout;
use crate::types::status::{Event, Role};
use crate::types::wire::{Hello, RELEASE, Verdict, Welcome};
use crate::{Core, CoreOptions, new_log};

const SECOND: u64 = 1_000_000;
const REASON: &str = "node 2 runs raftify 0.8.0, but node 1 can only share a cluster with 0.9.0 or later; stop all \
                      nodes, upgrade them, and start them again";

fn member(release: &str) -> Hello {
    Hello { to: 1, directory: Uid(2).to_bytes(), release: release.into(), ..stranger(2, Some(Uid(9))) }
}

fn answer(verdict: Verdict, hello: Hello) -> Welcome {
    Welcome { verdict: verdict as i32, hello: Some(hello), ..Welcome::default() }
}

fn without_leader() -> Core {
    Core::new(options(log(None, (9, ClusterState::founding(&founders())), 9))).unwrap()
}

#[test]
fn releases_are_compared_as_numbers_in_both_directions() {
    let accepted = [RELEASE, "0.9.0", "0.9.3", "0.10.0", "0.10.0-rc.1", "0.100.0", "1.0.0"];
    let rejected = ["", "0.8.0", "0.8.12", "0.1.0", "0", "x.y.z", "0.-9.0", "0.99999999999999999999.0"];
    for release in accepted.into_iter().chain(rejected) {
        let is_accepted = accepted.contains(&release);
        let verdict = if is_accepted { Verdict::Accepted } else { Verdict::Version };

        let mut core = leader(3, true);
        assert_eq!(core.receive_hello(&member(release)).verdict, verdict as i32, "{release}");
        assert_eq!(core.receive_welcome(2, &answer(Verdict::Accepted, member(release))), is_accepted, "{release}");
        assert_eq!(core.peers.info(2).is_some(), is_accepted, "{release}");
    }
}

#[test]
fn both_nodes_learn_the_reason_and_it_is_reported_once() {
    let mut core = without_leader();
    assert_eq!(core.receive_hello(&member("0.8.0")).reason, REASON);
    core.receive_welcome(2, &answer(Verdict::Accepted, member("0.8.0")));

    let mut events = core.poll().events;
    events.retain(|event| matches!(event, Event::PeerRefused { .. }));
    assert_eq!(events, [Event::PeerRefused { peer: 2, reason: REASON.into() }]);
    let status = core.status();
    assert_eq!(status.error.as_deref(), Some(REASON));
    assert_eq!(status.peers[&2].refused.as_deref(), Some(REASON));
}

#[test]
fn the_error_ends_when_the_peer_is_upgraded_or_gone() {
    let mut core = without_leader();
    core.receive_hello(&member("0.8.0"));
    assert!(core.receive_welcome(2, &answer(Verdict::Accepted, member(RELEASE))));
    assert_eq!((core.status().error, core.peers.refusal(2)), (None, None));

    core.receive_hello(&member("0.8.0"));
    core.begin_turn(60 * SECOND, 1);
    assert_eq!(core.status().error, None);
}

#[test]
fn nothing_that_an_old_peer_says_disturbs_a_working_cluster() {
    for verdict in [Verdict::Removed, Verdict::WrongDirectory, Verdict::WentBack, Verdict::Parted, Verdict::Copy] {
        let mut core = leader(3, true);
        let hello = Hello { recorded: Uid(77).to_bytes(), ..member("0.8.0") };
        core.receive_hello(&hello);
        assert!(!core.receive_welcome(2, &Welcome { original_addr: "h:9".into(), ..answer(verdict, hello) }));

        assert!(core.poll().stop.is_none(), "{verdict:?}");
        let status = core.status();
        assert_eq!((status.role, status.error), (Role::Leader, None), "{verdict:?}");
        assert_eq!(status.peers[&2].refused.as_deref(), Some(REASON));
    }
}

#[test]
fn empty_nodes_do_not_bootstrap_beside_an_old_initial_voter() {
    let (hard_state, cluster, snapshot) = new_log(&ClusterState::founding(&founders()));
    let mut log = log(snapshot, (cluster.index, cluster.cluster), 1);
    (log.hard_state, log.terms) = (hard_state, vec![]);
    let mut core = Core::new(options(log)).unwrap();
    core.local.config.awaits_all_voters = true;

    core.receive_hello(&Hello { to: 1, digest: 1, ..stranger(3, None) });
    core.receive_hello(&member("0.8.0"));
    assert_eq!((core.status().role, core.awaited_voters()), (Role::Waiting, vec![2]));
}

#[test]
fn a_join_of_an_old_cluster_fails_with_the_reason() {
    let mut log = log(None, (0, ClusterState::default()), 0);
    (log.hard_state, log.terms, log.identity.digest) = (Default::default(), vec![], 0);
    let mut core = Core::new(CoreOptions { initial: Default::default(), ..options(log) }).unwrap();
    core.become_member(1, &ticket(Uid(9)), Timeout::After(std::time::Duration::from_secs(1)));

    assert!(!core.receive_welcome(2, &answer(Verdict::Later, member("0.8.0"))));
    assert_eq!(core.status().error.as_deref(), Some(REASON));

    core.begin_turn(2 * SECOND, 1);
    core.expire();
    let completions = format!("{:?}", core.poll().completions);
    assert!(completions.contains(REASON), "{completions}");
}
