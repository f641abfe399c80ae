use std::collections::HashSet;

use proptest::prelude::*;

use super::queries_tests::{apply_one, apply_with, asked_leader, serve};
use super::*;
use crate::Core;
use crate::test_cores::{follow, follower};
use crate::types::checksum::crc64;
use crate::types::entry_kind::AdminCommand;
use crate::types::machine::{MachineAnswer, MachineQuery, Outcome};
use crate::types::request::{Query, Request};

fn watch(seen: &'static str, not_before: u64) -> Request {
    Request::Query(Query { data: "total".into(), not_before, seen: Some(crc64(seen.as_bytes())), ..Query::default() })
}

/// Lets so many milliseconds pass, and returns the number of queries that the program gets. Each is
/// answered with `answer`.
fn pass(core: &mut Core, millis: u64, answer: &str) -> usize {
    core.begin_turn(core.local.now + millis * 1000, 1);
    let queries = serve(core).queries;
    for query in &queries {
        core.query_answered(query.id, Ok(answer.into()));
    }
    queries.len()
}

/// Returns the tokens that are told, and what they are told.
fn told(core: &mut Core) -> Vec<(Token, String)> {
    let text = |result| match result {
        Ok(Reply::Answered { data, .. }) => String::from_utf8(data.to_vec()).unwrap(),
        other => panic!("{other:?}"),
    };
    serve(core).told.into_iter().map(|(token, result)| (token, text(result))).collect()
}

#[test]
fn all_who_watch_a_query_are_told_of_one_answer_once_it_has_changed() {
    let mut core = asked_leader();
    for token in 1..=3 {
        core.submit(token, watch("0", 0), None);
    }
    assert_eq!((pass(&mut core, 0, "0"), told(&mut core)), (1, vec![]), "the first look finds nothing new");
    assert_eq!(pass(&mut core, 1000, "?"), 0, "nothing was applied");
    assert_eq!(core.next_deadline(), None);
    apply_one(&mut core);
    assert_eq!((pass(&mut core, 100, "0"), told(&mut core)), (1, vec![]), "the answer is the same");
    apply_one(&mut core);
    assert_eq!(pass(&mut core, 100, "5"), 1);
    assert_eq!(told(&mut core), [1, 2, 3].map(|token| (token, "5".to_owned())));
}

#[test]
fn s26_a_repair_reruns_the_watched_queries_of_its_source() {
    let mut core = asked_leader();
    core.submit(1, watch("0", 0), None);
    assert_eq!((pass(&mut core, 0, "0"), pass(&mut core, 1000, "?")), (1, 0));
    core.submit(2, Request::Admin(AdminCommand::Repair(1)), None);
    let runs: usize = (0..5).map(|_| pass(&mut core, 100, "0")).sum();
    assert_eq!((core.cluster().repair.map(|repair| repair.source), runs), (Some(1), 1));
}

#[test]
fn those_who_watch_are_told_at_most_every_50_ms_and_of_the_last_change() {
    for size in [0, 4096] {
        let mut core = asked_leader();
        let query = |seen: &str| {
            let data = format!("total{}", "!".repeat(size)).into();
            Request::Query(Query { data, not_before: 0, seen: Some(crc64(seen.as_bytes())), ..Query::default() })
        };
        core.submit(1, query("none"), None);
        pass(&mut core, 0, "none");
        let mut answers = 0;
        for change in 0..1000 {
            apply_one(&mut core);
            pass(&mut core, 1, &change.to_string());
            for (token, text) in told(&mut core) {
                answers += 1;
                core.submit(token, query(&text), None);
            }
        }
        assert!((19..=21).contains(&answers), "{answers}");
        assert!(
            core.next_deadline().is_some_and(|at| at <= core.local.now + 50_000),
            "the last change is not forgotten"
        );
        pass(&mut core, 50, "last");
        assert_eq!(told(&mut core), [(1, "last".to_owned())]);
    }
}

/// A lock passes on as soon as it is released, and nobody else hears of it.
#[test]
fn each_of_many_who_wait_for_their_turn_is_told_at_once_and_alone() {
    let mut core = asked_leader();
    let turn = |token: Token| format!("turn of {token}");
    for token in 1..=30 {
        let data = turn(token).into();
        core.submit(
            token,
            Request::Query(Query { data, not_before: 0, seen: Some(crc64(b"wait")), ..Query::default() }),
            None,
        );
    }
    pass(&mut core, 0, "wait");
    for token in 1..=30 {
        core.begin_turn(core.local.now + 1100, 1);
        apply_one(&mut core);
        for query in serve(&mut core).queries {
            let answer = if query.data == turn(token) { "go" } else { "wait" };
            core.query_answered(query.id, Ok(answer.into()));
        }
        assert_eq!(told(&mut core), [(token, "go".to_owned())]);
    }
}

fn watch_key(key: u64, seen: &str) -> Request {
    watch_large(0, key, seen)
}

fn watch_large(size: usize, key: u64, seen: &str) -> Request {
    let data = format!("{}key {key}", "!".repeat(size)).into();
    Request::Query(Query { data, not_before: 0, seen: Some(crc64(seen.as_bytes())), ..Query::default() })
}

/// Returns the outcome that names these queries as those whose answers may be others now.
fn naming(ids: &[u64]) -> Vec<(u64, Outcome)> {
    Vec::from([(0, Ok(ids.iter().flat_map(|id| id.to_le_bytes()).collect()))])
}

#[test]
fn a_change_that_names_an_answer_costs_one_query_however_many_are_watched() {
    let mut core = asked_leader();
    for key in 1..=1000 {
        core.submit(key, watch_key(key, "0"), None);
    }
    let queries = serve(&mut core).queries;
    assert!(queries.len() == 1000 && queries.iter().all(|query| query.is_watched));
    for query in &queries {
        core.query_answered(query.id, Ok("0".into()));
    }
    apply_with(&mut core, &naming(&[]));
    assert_eq!(pass(&mut core, 100, "?"), 0);
    let seventh = queries.iter().find(|query| query.data == "key 7").unwrap();
    apply_with(&mut core, &naming(&[seventh.id]));
    assert_eq!((pass(&mut core, 1, "1"), told(&mut core)), (1, vec![(7, "1".to_owned())]));
    apply_with(&mut core, &naming(&[seventh.id, 0, u64::MAX]));
    assert_eq!(pass(&mut core, 100, "?"), 0, "nobody waits for these numbers any more");
    for nonsense in [Ok(vec![1; 7]), Err("no".into())] {
        apply_with(&mut core, &[(0, nonsense)]);
        assert_eq!(pass(&mut core, 100, "0"), 999, "what cannot be read names all");
    }
}

#[test]
fn every_watch_is_rerun_once_within_30_seconds_of_a_write() {
    let mut core = asked_leader();
    core.submit(1, watch("0", 0), None);
    assert_eq!((pass(&mut core, 0, "0"), pass(&mut core, 60_000, "?")), (1, 0), "nothing was written");

    // Further writes do not postpone it.
    let mut runs = Vec::new();
    for second in 1..=55 {
        apply_with(&mut core, &naming(&[]));
        runs.extend((pass(&mut core, 1000, "0") > 0).then_some(second));
    }
    assert_eq!(runs, [25, 50]);

    assert_eq!((pass(&mut core, 25_000, "1"), told(&mut core)), (1, vec![(1, "1".to_owned())]));
    core.submit(2, watch("1", 0), None);
    assert_eq!(pass(&mut core, 60_000, "?"), 0, "the writes have ended");

    apply_with(&mut core, &naming(&[]));
    apply_one(&mut core);
    assert_eq!((pass(&mut core, 100, "1"), pass(&mut core, 60_000, "?")), (1, 0), "the second write has rerun all");
}

/// A change of a key, and whether the program names the answers that it may have changed; what it reads for a query,
/// and its answer; a caller that goes and comes back; time.
#[derive(Clone, Debug)]
enum Step {
    Change(u64, bool),
    Read(usize),
    Answer(usize),
    Return(usize),
    Pass(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        (0..3u64, any::<bool>()).prop_map(|(key, names)| Step::Change(key, names)),
        any::<usize>().prop_map(Step::Read),
        any::<usize>().prop_map(Step::Answer),
        (0..3usize).prop_map(Step::Return),
        (0..60u64).prop_map(Step::Pass),
    ];
    prop::collection::vec(step, 0..60)
}

/// A program with three numbers, each of which somebody watches.
struct Program {
    core: Core,
    /// The bytes of a query beside its key. Large ones are not kept without a caller.
    size: usize,
    numbers: [u32; 3],
    seen: [String; 3],
    /// The queries that it has, with what it has read for them.
    queries: Vec<(MachineQuery, Option<String>)>,
}

impl Program {
    fn key(query: &MachineQuery) -> usize {
        usize::from(query.data.last().unwrap() - b'0')
    }

    fn serve(&mut self) -> Vec<u64> {
        let said = serve(&mut self.core);
        self.queries.extend(said.queries.into_iter().map(|query| (query, None)));
        for (key, result) in said.told {
            let Ok(Reply::Answered { data, .. }) = result else { continue };
            let key = usize::try_from(key - 10).unwrap();
            self.seen[key] = String::from_utf8(data.to_vec()).unwrap();
            self.watch(key);
        }
        said.applies
    }

    fn watch(&mut self, key: usize) {
        self.core.submit(10 + key as u64, watch_large(self.size, key as u64, &self.seen[key]), None);
    }

    fn read(&mut self, at: usize) {
        let (query, read) = &mut self.queries[at];
        read.get_or_insert_with(|| self.numbers[Self::key(query)].to_string());
    }

    fn answer(&mut self, at: usize) {
        self.read(at);
        let (query, read) = self.queries.remove(at);
        self.core.query_answered(query.id, Ok(read.unwrap().into()));
    }
}

proptest! {
    #[test]
    fn nobody_who_watches_is_forgotten_whatever_the_program_names(steps in steps(), is_large: bool) {
        let seen = ["0", "0", "0"].map(str::to_owned);
        let size = if is_large { 4096 } else { 0 };
        let mut program = Program { core: asked_leader(), size, numbers: [0; 3], seen, queries: Vec::new() };
        (0..3).for_each(|key| program.watch(key));
        // The numbers under which each key was last asked for.
        let mut asked = [0; 3];
        for step in steps {
            program.serve();
            for (query, _) in &program.queries {
                let last = &mut asked[Program::key(query)];
                *last = query.id.max(*last);
            }
            let count = program.queries.len();
            match step {
                Step::Change(key, names) => {
                    program.core.submit(INTERNAL_TOKEN, Request::Propose("x".into()), None);
                    let applies = program.serve();
                    program.numbers[key as usize] += 1;
                    let outcomes = if names { naming(&[asked[key as usize]]) } else { Vec::new() };
                    for id in applies {
                        program.core.machine_answer(MachineAnswer::Applied { id, outcomes: outcomes.clone() });
                    }
                }
                Step::Read(at) if count > 0 => program.read(at % count),
                Step::Answer(at) if count > 0 => program.answer(at % count),
                Step::Return(key) => {
                    program.core.forget_calls(&HashSet::from([10 + key as u64]));
                    program.watch(key);
                }
                Step::Pass(millis) => program.core.begin_turn(program.core.local.now + millis * 1000, 1),
                _ => {}
            }
        }
        for _ in 0..4 {
            program.core.begin_turn(program.core.local.now + 50_000, 1);
            program.serve();
            while !program.queries.is_empty() {
                program.answer(0);
            }
            program.serve();
        }
        prop_assert_eq!(program.seen, program.numbers.map(|number| number.to_string()));
    }
}

#[test]
fn a_busy_program_works_for_those_who_watch_for_a_fifth_of_its_time() {
    for cost in [500, 4000] {
        let mut core = asked_leader();
        core.submit(1, watch("0", 0), None);
        let (begun, mut worked) = (core.local.now, 0);
        while core.local.now < begun + 1_000_000 {
            for query in serve(&mut core).queries {
                core.begin_turn(core.local.now + cost, 1);
                worked += cost;
                core.query_answered(query.id, Ok("0".into()));
            }
            apply_one(&mut core);
            core.begin_turn(core.local.now + 100, 1);
        }
        assert!((150_000..=201_000).contains(&worked), "{cost}: {worked}");
    }
}

#[test]
fn a_change_right_after_a_watch_has_started_is_delivered_without_a_pause() {
    for (cost, runs) in [(1000, 1), (4000, 0)] {
        let mut core = asked_leader();
        core.submit(1, watch("0", 0), None);
        let first = serve(&mut core).queries.remove(0);
        core.begin_turn(core.local.now + cost, 1);
        core.query_answered(first.id, Ok("0".into()));
        apply_one(&mut core);
        assert_eq!(pass(&mut core, 0, "1"), runs, "{cost}");
    }
}

#[test]
fn a_query_that_nobody_watched_for_a_moment_is_asked_again() {
    let mut core = asked_leader();
    // The program has as many watched queries as it may have.
    for token in 1000..2024 {
        core.submit(token, watch_key(token, ""), None);
    }
    let slow = serve(&mut core).queries;
    core.submit(1, watch("0", 0), None);
    assert_eq!(pass(&mut core, 100, "?"), 0);
    core.forget_calls(&HashSet::from([1]));
    for query in slow {
        core.query_answered(query.id, Ok("".into()));
    }
    serve(&mut core);
    core.submit(2, watch("0", 0), None);
    pass(&mut core, 100, "1");
    assert_eq!(told(&mut core), [(2, "1".to_owned())]);
}

#[test]
fn a_caller_who_comes_back_late_gets_the_present_answer_at_once() {
    let mut core = asked_leader();
    core.submit(1, watch("0", 0), None);
    pass(&mut core, 0, "9");
    assert_eq!(told(&mut core), [(1, "9".to_owned())]);
    core.submit(2, watch("9", 0), None);
    assert_eq!(pass(&mut core, 100, "?"), 0, "this one has the answer");
    core.submit(3, watch("4", 0), None);
    pass(&mut core, 100, "9");
    assert_eq!(told(&mut core), [(3, "9".to_owned())]);
}

#[test]
fn nobody_is_told_of_a_state_before_the_one_that_it_has_seen() {
    let mut core = asked_leader();
    let later = core.applied() + 2;
    core.submit(1, watch("new", later), None);
    core.submit(2, watch("0", 0), None);
    pass(&mut core, 0, "old");
    assert_eq!(told(&mut core), [(2, "old".to_owned())]);
    apply_one(&mut core);
    assert_eq!(pass(&mut core, 100, "old"), 0);
    apply_one(&mut core);
    pass(&mut core, 100, "newer");
    assert_eq!(told(&mut core), [(1, "newer".to_owned())]);
}

#[test]
fn a_watch_without_news_ends_with_the_digest_that_it_came_with() {
    let mut core = asked_leader();
    core.submit(1, watch("0", 3), Some(30_000_000));
    pass(&mut core, 0, "0");
    core.begin_turn(core.local.now + 30_000_000, 1);
    core.expire();
    let said = serve(&mut core).told;
    let unchanged = Reply::Answered { data: "".into(), index: 3, digest: crc64(b"0") };
    assert_eq!(said, [(1, Ok(unchanged))]);
    assert_eq!(core.requests.watches.len(), 0);
}

#[test]
fn a_program_that_never_answers_is_told_to_those_who_watch() {
    let mut core = asked_leader();
    core.submit(1, watch("0", 0), Some(30_000_000));
    assert_eq!(serve(&mut core).queries.len(), 1);
    core.begin_turn(core.local.now + 30_000_000, 1);
    core.expire();
    let said = serve(&mut core).told;
    assert!(matches!(said.as_slice(), [(1, Err(error))] if error.code == ErrorCode::Timeout), "{said:?}");
}

#[test]
fn an_answer_that_was_lost_is_asked_for_again() {
    let mut core = asked_leader();
    core.submit(1, watch("0", 0), None);
    assert_eq!(serve(&mut core).queries.len(), 1);
    for (seconds, asked) in [(20, 0), (20, 1)] {
        core.begin_turn(core.local.now + seconds * 1_000_000, 1);
        core.queries_taken();
        assert_eq!(serve(&mut core).queries.len(), asked);
    }
}

#[test]
fn an_error_reaches_all_who_watch() {
    let mut core = asked_leader();
    core.submit(1, watch("0", 0), None);
    core.submit(2, watch("1", 0), None);
    let id = serve(&mut core).queries[0].id;
    core.query_answered(id, Err("ValueError: no".into()));
    let said = serve(&mut core).told;
    assert!(said.iter().all(|(_, result)| matches!(result, Err(error) if error.code == ErrorCode::ApplyFailed)));
    assert_eq!(said.len(), 2);
}

#[test]
fn a_watch_for_which_nobody_waits_is_forgotten() {
    let mut core = asked_leader();
    core.submit(1, watch("0", 0), None);
    pass(&mut core, 0, "0");
    core.forget_calls(&HashSet::from([1]));
    apply_one(&mut core);
    assert_eq!((pass(&mut core, 100, "1"), core.requests.watches.len()), (0, 0));
}

#[test]
fn those_who_watch_keep_no_other_request_out() {
    let mut core = asked_leader();
    core.local.config.max_pending_proposals = 1;
    for token in 1..=100 {
        core.submit(token, watch("0", 0), None);
    }
    core.submit(200, Request::Propose("x".into()), None);
    assert!(serve(&mut core).told.is_empty(), "it is taken");
    let many = vec![0; 40 << 20];
    let large = Request::Query(Query { data: many.into(), seen: Some(1), ..Query::default() });
    core.submit(300, large.clone(), None);
    core.submit(301, large, None);
    let said = serve(&mut core).told;
    assert!(matches!(said.as_slice(), [(301, Err(error))] if error.code == ErrorCode::Overloaded), "{said:?}");
}

#[test]
fn a_node_that_does_not_hear_its_leader_sends_its_clients_elsewhere() {
    let mut core = follower();
    core.local.config.answers_queries = true;
    let ticks = |core: &mut Core, heard: bool| {
        let (mut refused, mut asked) = (Vec::new(), 0);
        for _ in 0..60 {
            core.begin_turn(core.local.now + 100_000, 1);
            if heard {
                follow(core, 9);
            }
            core.tick();
            core.refuse_calls_without_leader(|token| token == 1);
            let said = serve(core);
            asked += said.queries.len();
            refused.extend(said.told);
        }
        (refused, asked)
    };
    core.submit(1, watch("0", 0), None);
    core.submit(2, watch("0", 0), None);
    let (refused, _) = ticks(&mut core, true);
    assert!(refused.is_empty(), "{refused:?}");
    let (refused, asked) = ticks(&mut core, false);
    assert!(matches!(refused.as_slice(), [(1, Err(error))] if error.code == ErrorCode::NoLeader), "{refused:?}");
    assert_eq!((asked, core.requests.watches.len()), (0, 1), "a caller in this program waits on");
}
