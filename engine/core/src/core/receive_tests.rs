//! Tests of received messages that raft alone would handle differently.

use raft::eraftpb::{Message, MessageType};

use crate::test_cores::{command, follower, founders, log, message, options, sent};
use crate::types::cluster::ClusterState;
use crate::types::config::Config;
use crate::types::entry::Entry;
use crate::{Core, CoreOptions, IncomingMessage};

/// Whether a voter with priority 1, whose log ends at index 9 in term 2, votes for a candidate
/// without a priority.
fn votes(log_term: u64, index: u64, context: &[u8]) -> bool {
    let config = Config { priority: 1, ..Config::default() };
    let state = log(None, (9, ClusterState::founding(&founders())), 9);
    let mut core = Core::new(CoreOptions { config, ..options(state) }).unwrap();
    sent(&mut core);
    let asks = Message { log_term, index, context: context.to_vec(), ..message(MessageType::MsgRequestVote, 2, 5) };
    core.receive(2, asks);
    let answer = sent(&mut core).into_iter().find(|(_, m)| m.msg_type == MessageType::MsgRequestVoteResponse as i32);
    !answer.unwrap().1.reject
}

#[test]
fn a_priority_decides_between_equal_logs_and_never_leaves_a_majority_without_a_leader() {
    for (story, log_term, index, context, granted) in [
        ("an equal log", 2, 9, &b""[..], false),
        ("an equal log, and leadership was handed to it", 2, 9, raft::CAMPAIGN_TRANSFER, true),
        ("a newer log that is shorter", 3, 8, b"", true),
        ("a longer one", 2, 10, b"", true),
        ("an older one", 2, 8, b"", false),
        ("an older one, handed over to", 2, 8, raft::CAMPAIGN_TRANSFER, false),
    ] {
        assert_eq!(votes(log_term, index, context), granted, "{story}");
    }
}

#[test]
fn s23_a_recovered_node_does_not_take_over_before_its_index_jump() {
    for (resume_index, term) in [(0, 3), (1000, 2)] {
        let mut cluster = ClusterState::founding(&founders());
        cluster.resume_index = resume_index;
        let mut core = Core::new(options(log(None, (9, cluster), 9))).unwrap();
        core.receive(2, message(MessageType::MsgTimeoutNow, 2, 2));
        assert_eq!(core.term(), term);
    }
}

/// The state machine hangs, and the leader goes on.
#[test]
fn memory_holds_no_more_of_the_log_because_the_machine_is_slow() {
    let mut core = follower();
    core.local.config.log_cache_size = 0;
    for first in (10..1010).step_by(100) {
        let entries: Vec<Entry> = (first..first + 100).map(|index| Entry { term: 3, ..command(index) }).collect();
        let log_term = if first == 10 { 2 } else { 3 };
        let head = Message { index: first - 1, log_term, commit: first + 99, ..message(MessageType::MsgAppend, 2, 3) };
        core.receive(2, IncomingMessage { head, entries });
        sent(&mut core);
    }
    let held = core.consensus.log().last() + 1 - core.consensus.log().first_cached();
    assert!(held <= 200, "{held} entries");
    assert_eq!(core.local.core_applied, 1009);
}
