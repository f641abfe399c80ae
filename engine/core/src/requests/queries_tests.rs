use std::collections::HashSet;

use super::*;
use crate::Core;
use crate::test_cores::{leader, lone_leader, sent};
use crate::types::budget::{Account, Budget};
use crate::types::machine::{MachineAnswer, MachineQuery, MachineRequest, Outcome};
use crate::types::request::{MAX_ANSWER, Query, Request};

/// Everything that a core has said, with every write synced at once.
#[derive(Default)]
pub(super) struct Said {
    pub told: Vec<(Token, Result<Reply>)>,
    pub applies: Vec<u64>,
    pub queries: Vec<MachineQuery>,
}

pub(super) fn serve(core: &mut Core) -> Said {
    let mut said = Said::default();
    loop {
        let actions = core.poll();
        said.told.extend(actions.completions.into_iter().map(|ended| (ended.token, ended.result)));
        said.applies.extend(actions.machine.iter().map(MachineRequest::id));
        said.queries.extend(actions.queries);
        match actions.writes.last() {
            Some(write) => core.written(write.number),
            None => return said,
        }
    }
}

/// Returns the leader of a cluster of one, whose program answers queries.
pub(super) fn asked_leader() -> Core {
    let mut core = lone_leader();
    core.local.config.answers_queries = true;
    core.begin_turn(1_000_000, 1);
    core
}

/// Lets the state machine apply one more command.
pub(super) fn apply_one(core: &mut Core) {
    apply_with(core, &[]);
}

/// Lets the state machine apply one more command, with these outcomes.
pub(super) fn apply_with(core: &mut Core, outcomes: &[(u64, Outcome)]) {
    core.submit(INTERNAL_TOKEN, Request::Propose("x".into()), None);
    for id in serve(core).applies {
        core.machine_answer(MachineAnswer::Applied { id, outcomes: outcomes.to_vec() });
    }
}

fn question(data: &'static str) -> Request {
    Request::Query(Query { data: data.into(), ..Query::default() })
}

#[test]
fn a_stale_query_waits_for_nothing_but_needs_a_state_that_can_be_trusted() {
    let stale = || Request::Query(Query { data: "total".into(), stale: true, ..Query::default() });
    let mut core = asked_leader();
    core.submit(1, Request::Propose("x".into()), None);
    core.submit(2, stale(), None);
    assert_eq!(serve(&mut core).queries.len(), 1, "the command has not been applied");
    core.pipeline.suspect = Some(3);
    core.submit(3, stale(), None);
    let said = serve(&mut core);
    assert!(matches!(&said.told[..], [(3, Err(error))] if error.message.contains("may have diverged")));
    assert_eq!(said.queries, []);
}

#[test]
fn s47_the_state_is_neither_queried_nor_stored_until_the_replay_is_checked() {
    let stale = || Request::Query(Query { data: "total".into(), stale: true, ..Query::default() });
    let mut core = asked_leader();
    core.submit(1, Request::Propose("x".into()), None);
    let applies = serve(&mut core).applies;
    core.local.config.machine_batches = 1;
    core.submit(INTERNAL_TOKEN, Request::Propose("y".into()), None);
    serve(&mut core);
    core.local.config.code_checked_at = core.consensus.last_index();

    core.submit(2, stale(), None);
    core.submit(4, Request::Snapshot, None);
    let said = serve(&mut core);
    assert!(matches!(&said.told[..], [(2, Err(error))] if error.message.contains("still replaying")));
    assert!(core.snapshots.is_idle());

    core.machine_answer(MachineAnswer::Applied { id: applies[0], outcomes: Vec::new() });
    let applies = serve(&mut core).applies;
    assert!(!core.snapshots.is_idle(), "the snapshot follows the last checked command");
    core.machine_answer(MachineAnswer::Applied { id: applies[0], outcomes: Vec::new() });
    core.submit(3, stale(), None);
    assert_eq!(serve(&mut core).queries.len(), 1);
}

#[test]
fn a_query_sees_what_was_acknowledged_before_it() {
    let mut core = asked_leader();
    core.submit(1, Request::Propose("x".into()), None);
    let applies = serve(&mut core).applies;
    core.submit(2, question("total"), None);
    assert_eq!(serve(&mut core).queries, [], "the command is with the state machine");
    core.machine_answer(MachineAnswer::Applied { id: applies[0], outcomes: Vec::new() });
    let queries = serve(&mut core).queries;
    assert_eq!(
        queries,
        [MachineQuery { id: 1, data: "total".into(), is_watched: false, caller: 0, start_within: None }]
    );
    core.query_answered(1, Ok(b"5".to_vec()));
    core.query_answered(1, Ok(b"6".to_vec()));
    let told = serve(&mut core).told;
    let [(2, Ok(Reply::Answered { data, index, digest }))] = told.as_slice() else { panic!("{told:?}") };
    assert_eq!((data.as_ref(), *index, *digest), (&b"5"[..], core.applied(), crate::types::checksum::crc64(b"5")));
}

#[test]
fn a_leader_that_may_have_been_replaced_asks_its_program_nothing() {
    let mut core = leader(3, true);
    core.local.config.answers_queries = true;
    core.submit(1, question("total"), None);
    sent(&mut core);
    assert_eq!(core.queries.asked(), 0, "nobody has confirmed that it leads");
}

#[test]
fn a_query_ends_by_its_deadline_whatever_the_program_does() {
    let mut core = asked_leader();
    core.submit(1, question("slow"), Some(1000));
    assert_eq!(serve(&mut core).queries.len(), 1);
    assert_eq!(core.next_deadline(), Some(1_001_000));
    core.begin_turn(1_001_000, 1);
    core.expire();
    core.query_answered(1, Ok(b"too late".to_vec()));
    let told = serve(&mut core).told;
    let [(1, Err(error))] = told.as_slice() else { panic!("{told:?}") };
    assert_eq!((error.code, error.committed), (ErrorCode::Timeout, Committed::No));
    assert!(error.message.contains("this node's application received it, but has not replied"), "{error}");
}

#[test]
fn a_program_that_never_answers_gets_no_more_queries_than_it_may_hold() {
    let mut core = asked_leader();
    let mut asked = 0;
    let mut ask = |core: &mut Core, turn: u64| {
        for token in 1..=500 {
            core.submit(token, question("lost"), Some(1000));
        }
        asked += serve(core).queries.len();
        core.begin_turn(1_000_000 + turn * 2000, 1);
        core.expire();
        assert_eq!(serve(core).told.len(), 500);
        asked
    };
    assert_eq!((1..=10).map(|turn| ask(&mut core, turn)).last(), Some(1024));
    core.tick();
    core.queries_taken();
    assert_eq!(
        (ask(&mut core, 11), core.queries.asked()),
        (1524, 500),
        "its program has taken them, and forgotten them"
    );
    assert_eq!(core.requests.query_count, 0);
}

fn cancelled_at_next_tick(core: &mut Core) -> Vec<u64> {
    core.tick();
    core.poll().cancelled_queries
}

#[test]
fn a_query_is_cancelled_once_when_its_caller_leaves_withdraws_or_times_out() {
    let mut core = asked_leader();
    for (token, timeout) in [(1, None), (2, None), (3, Some(1000)), (4, None), (5, None)] {
        core.submit(token, question("slow"), timeout);
    }
    assert_eq!(serve(&mut core).queries.len(), 5);
    core.query_answered(5, Ok(Vec::new()));
    assert_eq!(cancelled_at_next_tick(&mut core), [0; 0]);
    core.forget_calls(&HashSet::from([1]));
    core.withdraw(&HashSet::from([2]));
    core.begin_turn(1_001_000, 1);
    core.expire();
    assert_eq!(cancelled_at_next_tick(&mut core), [1, 2, 3]);
    assert_eq!(cancelled_at_next_tick(&mut core), [0; 0]);
}

#[test]
fn a_watched_query_is_cancelled_with_its_last_watcher_and_runs_again_for_the_next() {
    let watch = || Request::Query(Query { data: "slow".into(), not_before: 0, seen: Some(0), ..Query::default() });
    let mut core = asked_leader();
    core.submit(1, watch(), None);
    core.submit(2, watch(), None);
    assert_eq!(serve(&mut core).queries.len(), 1);
    core.forget_calls(&HashSet::from([1]));
    assert_eq!(cancelled_at_next_tick(&mut core), [0; 0]);
    core.forget_calls(&HashSet::from([2]));
    assert_eq!(cancelled_at_next_tick(&mut core), [1]);
    core.submit(3, watch(), None);
    core.query_answered(1, Err("interrupted".into()));
    core.begin_turn(2_000_000, 1);
    let said = serve(&mut core);
    assert_eq!((said.told.len(), said.queries.len()), (0, 1), "the new watcher gets a run of its own");
}

fn question_of(account: &Account, data: &'static str, seen: Option<u64>) -> Request {
    Request::Query(Query { data: data.into(), seen, account: Some(account.clone()), ..Query::default() })
}

/// Answers every query with a result of this size until the core asks no more. Returns the number of runs, and the
/// replies, which stay charged until they are dropped.
fn answer_all(core: &mut Core, size: usize) -> (usize, Vec<(Token, Result<Reply>)>) {
    let (mut runs, mut told) = (0, Vec::new());
    core.begin_turn(core.local.now + 100_000, 1);
    loop {
        let said = serve(core);
        told.extend(said.told);
        if said.queries.is_empty() {
            return (runs, told);
        }
        runs += said.queries.len();
        said.queries.iter().for_each(|query| core.query_answered(query.id, Ok(vec![0; size])));
    }
}

#[test]
fn a_client_with_many_queries_does_not_keep_another_waiting() {
    let (mut core, budget) = (asked_leader(), Budget::for_replies(1 << 20));
    let (greedy, other) = (budget.account(), budget.account());
    (1..=2000).for_each(|token| core.submit(token, question_of(&greedy, "slow", None), None));
    assert_eq!(serve(&mut core).queries.len(), super::query_queue::CLIENT_QUERIES);
    core.submit(0, question_of(&other, "quick", None), None);
    assert!(matches!(serve(&mut core).queries.as_slice(), [query] if query.data == "quick"));
}

#[test]
fn clients_that_fill_the_program_together_leave_room_for_a_few_queries_of_another() {
    let (mut core, budget) = (asked_leader(), Budget::for_replies(1 << 30));
    let mut ask = |account: &Account| {
        (0..64).for_each(|_| core.submit(0, question_of(account, "slow", None), None));
        serve(&mut core).queries.len()
    };
    let admitted: Vec<usize> = (0..50).map(|_| ask(&budget.account())).collect();
    assert_eq!(admitted, [vec![64; 16], vec![8; 32], vec![0; 2]].concat());
}

#[test]
fn queries_wait_until_their_client_has_read_its_replies_and_run_at_most_twice() {
    for size in [100_000, 5_000_000] {
        let (mut core, budget) = (asked_leader(), Budget::for_replies(1 << 20));
        let (greedy, other) = (budget.account(), budget.account());
        (1..=20).for_each(|token| core.submit(token, question_of(&greedy, "large", None), None));
        let (mut runs, mut answered) = (0, 0);
        while answered < 20 {
            let (more, unread) = answer_all(&mut core, size);
            assert!(!unread.is_empty() && unread.iter().all(|(_, reply)| reply.is_ok()));
            assert!(budget.reply_status().size as usize <= size.max(1 << 19));
            (runs, answered) = (runs + more, answered + unread.len());
            core.submit(0, question_of(&other, "medium", None), None);
            assert!(matches!(answer_all(&mut core, 10_000), (1, told) if told.len() == 1));
        }
        assert!(runs < 40, "{runs}");
    }
}

#[test]
fn a_query_that_times_out_in_the_queue_names_the_setting() {
    let (mut core, account) = (asked_leader(), Budget::for_replies(1000).account());
    (1..=2).for_each(|token| core.submit(token, question_of(&account, "large", None), Some(500_000)));
    let _unread = answer_all(&mut core, 10_000);
    core.begin_turn(2_000_000, 1);
    core.expire();
    let told = serve(&mut core).told;
    assert!(matches!(told.as_slice(), [(2, Err(error))] if error.message.contains("max_reply_bytes")), "{told:?}");
}

#[test]
fn watchers_share_one_result_and_one_that_does_not_read_gets_it_later() {
    let (mut core, budget) = (asked_leader(), Budget::for_replies(1 << 20));
    let (slow, other) = (budget.account(), budget.account());
    core.submit(0, question_of(&slow, "large", None), None);
    let unread = answer_all(&mut core, 300_000);
    core.submit(1, question_of(&slow, "news", Some(0)), None);
    (2..=600).for_each(|token| core.submit(token, question_of(&other, "news", Some(0)), None));
    let (runs, told) = answer_all(&mut core, 100_000);
    assert_eq!((runs, told.len(), budget.reply_status().size), (1, 599, 400_000));
    assert_eq!(answer_all(&mut core, 100_000).0, 0, "the slow client still has no room");
    drop((unread, told));
    assert!(matches!(answer_all(&mut core, 100_000), (1, told) if matches!(told.as_slice(), [(1, Ok(_))])));
}

#[test]
fn a_query_whose_result_was_dropped_on_its_way_runs_again() {
    for seen in [None, Some(0)] {
        let mut core = asked_leader();
        core.submit(1, question_of(&Account::default(), "large", seen), None);
        let id = serve(&mut core).queries[0].id;
        core.machine_answer(MachineAnswer::QueryResultDropped { id, bytes: 10_000 });
        assert!(matches!(answer_all(&mut core, 10_000), (1, told) if matches!(told.as_slice(), [(1, Ok(_))])));
    }
}

#[test]
fn a_query_that_fails_was_certainly_not_done() {
    let mut core = asked_leader();
    for (id, outcome, code) in [
        (1, Err("ValueError: no".into()), ErrorCode::ApplyFailed),
        (2, Ok(vec![0; MAX_ANSWER + 1]), ErrorCode::ResultLost),
    ] {
        core.submit(7, question("x"), None);
        serve(&mut core);
        core.query_answered(id, outcome);
        let told = serve(&mut core).told;
        let [(7, Err(error))] = told.as_slice() else { panic!("{told:?}") };
        assert_eq!((error.code, error.committed, error.retryable()), (code, Committed::No, false));
    }
    core.submit(8, question("x"), None);
    serve(&mut core);
    core.close();
    let told = serve(&mut core).told;
    assert!(matches!(told.as_slice(), [(8, Err(error))] if error.committed == Committed::No), "{told:?}");
}

#[test]
fn queries_that_wait_are_bounded_in_number_and_bytes() {
    for (config, queries) in [((2, 1000), ["a", "b", "c"]), ((100, 5), ["four", "", "two"])] {
        let mut core = asked_leader();
        (core.local.config.max_pending_proposals, core.local.config.max_pending_bytes) = config;
        for (token, query) in (1..).zip(queries) {
            core.submit(token, question(query), None);
        }
        let told = serve(&mut core).told;
        assert!(matches!(told.as_slice(), [(3, Err(error))] if error.code == ErrorCode::Overloaded), "{told:?}");
    }
}

#[test]
fn a_program_that_answers_no_queries_is_never_asked() {
    let mut core = asked_leader();
    core.local.config.answers_queries = false;
    core.submit(1, question("total"), None);
    let said = serve(&mut core);
    assert!(matches!(said.told.as_slice(), [(1, Err(error))] if error.code == ErrorCode::InvalidArgument));
    assert_eq!(said.queries, []);
}
