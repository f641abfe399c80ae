//! Open-loop callers on a core whose state machine runs one query at a time, on a simulated clock.

use super::queries_tests::{apply_one, asked_leader, serve};
use super::*;
use crate::types::budget::{Account, Budget};
use crate::types::machine::MachineAnswer;
use crate::types::query_turns::{QueryStep, QueryTurns, commands_resume_at};
use crate::types::request::{Query, Request};
use crate::{Core, Rng};

const STEP: Micros = 2000;
const SECOND: Micros = 1_000_000;
const DEADLINE: Micros = 2 * SECOND;

struct Call {
    caller: usize,
    sent: Micros,
    cost: Micros,
    has_run: bool,
    /// How long it took, and its error.
    ended: Option<(Micros, Option<Error>)>,
}

impl Call {
    fn succeeded_within(&self, limit: Micros) -> bool {
        matches!(self.ended, Some((took, None)) if took <= limit)
    }
}

struct World {
    core: Core,
    turns: QueryTurns,
    accounts: Vec<Account>,
    /// By token.
    calls: Vec<Call>,
    /// The running query, and when it ends.
    running: Option<(u64, Micros)>,
    paused_until: Micros,
}

impl World {
    fn new() -> Self {
        let budget = Budget::for_replies(1 << 20);
        let accounts = [budget.local_account()].into_iter().chain((0..40).map(|_| budget.account())).collect();
        let turns = QueryTurns::default();
        World { core: asked_leader(), turns, accounts, calls: Vec::new(), running: None, paused_until: 0 }
    }

    fn submit(&mut self, caller: usize, cost: Micros, timeout: Option<Micros>, seen: Option<u64>) -> usize {
        let token = self.calls.len();
        let account = Some(self.accounts[caller].clone());
        let query = Query { data: token.to_string().into(), account, seen, ..Query::default() };
        self.core.submit(token as Token, Request::Query(query), timeout);
        self.calls.push(Call { caller, sent: self.core.local.now, cost, has_run: false, ended: None });
        token
    }

    fn ask(&mut self, caller: usize, cost: Micros) -> usize {
        self.submit(caller, cost, Some(DEADLINE), None)
    }

    fn run_for(&mut self, duration: Micros) {
        for _ in 0..duration / STEP {
            let now = self.core.local.now + STEP;
            self.core.begin_turn(now, 1);
            if let Some((id, _)) = self.running.take_if(|(_, ends)| *ends <= now) {
                self.turns.finished(now);
                self.core.query_answered(id, Ok(b"new".to_vec()));
            }
            self.core.expire();

            let said = serve(&mut self.core);
            for (token, result) in said.told {
                let call = &mut self.calls[token as usize];
                assert!(call.ended.replace((now - call.sent, result.err())).is_none());
            }
            said.queries.into_iter().for_each(|query| self.turns.push(query, now));
            self.start_query(now);
        }
    }

    fn start_query(&mut self, now: Micros) {
        while self.running.is_none() && now >= self.paused_until {
            match self.turns.next_step(now) {
                Some(QueryStep::Run(id, data)) => {
                    let call = &mut self.calls[String::from_utf8_lossy(&data).parse::<usize>().unwrap()];
                    assert!(call.ended.is_none(), "its caller has given up");
                    call.has_run = true;
                    self.running = Some((id, now + call.cost));
                }
                Some(QueryStep::Skip(id)) => self.core.machine_answer(MachineAnswer::QuerySkipped { id }),
                None => return,
            }
        }
    }
}

#[test]
fn s46_an_overload_wastes_no_work_and_spares_light_callers_and_watches() {
    const LIGHT: usize = 40;
    let seeds = std::env::var("RAFTIFY_QUERY_SEEDS").map_or(6, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let mut rng = Rng::new(seed);
        let mut world = World::new();
        let (heavy, load, max_steps) = (1 + rng.range(0, 8), 2 + rng.range(0, 4), 1 + rng.range(0, 30));
        let mut patient = Vec::new();
        for round in 0..60 {
            let mut offered = 0;
            while offered < load * SECOND / 10 {
                let cost = STEP * (1 + rng.range(0, max_steps));
                world.ask(rng.range(0, heavy) as usize, cost);
                offered += cost;
            }
            world.ask(LIGHT, STEP);
            if round == 20 {
                patient = vec![world.submit(0, STEP, None, None), world.submit(0, STEP, None, Some(0))];
            }
            world.run_for(SECOND / 10);
        }
        assert!(patient.iter().all(|call| world.calls[*call].succeeded_within(Micros::MAX)), "seed {seed}");

        world.run_for(DEADLINE);
        let mut useful = 0;
        for call in &world.calls {
            assert!(call.caller != LIGHT || call.succeeded_within(SECOND), "seed {seed}");
            match call.ended.as_ref().unwrap() {
                (_, None) => useful += call.cost,
                (took, Some(error)) => {
                    assert!(!call.has_run && (DEADLINE * 3 / 4..DEADLINE).contains(took), "seed {seed}: {error}");
                    assert!(error.is_overload_timeout(), "seed {seed}: {error}");
                }
            }
        }
        assert!(useful >= 6 * SECOND, "seed {seed}");
        assert_eq!(world.core.queries.asked(), 0);
    }
}

#[test]
fn s46_a_lone_burst_succeeds_within_three_quarters_of_its_deadline_or_without_one() {
    for (count, timeout) in [(150, Some(DEADLINE)), (500, None)] {
        let mut world = World::new();
        for _ in 0..count {
            world.submit(1, 10_000, timeout, None);
        }
        world.run_for(6 * SECOND);
        assert!(world.calls.iter().all(|call| call.succeeded_within(Micros::MAX)));
    }
}

#[test]
fn s46_a_paused_state_machine_is_not_overloaded() {
    let mut world = World::new();
    world.paused_until = Micros::MAX;
    for _ in 0..100 {
        world.ask(1, STEP);
    }
    world.run_for(DEADLINE);
    let timed_out = |call: &Call| matches!(&call.ended, Some((DEADLINE, Some(error))) if !error.is_overload_timeout());
    assert!(world.calls.iter().all(timed_out));
}

#[test]
fn s46_queries_that_have_waited_for_a_pause_run_after_it() {
    // The pause ends just before or just after the time by which they must start.
    for (begins, ends) in [(0, 1_650_000), (0, 1_700_000), (10 * STEP, 1_700_000)] {
        let mut world = World::new();
        world.run_for(STEP);
        let sent = world.core.local.now;
        for _ in 0..100 {
            world.ask(1, STEP);
        }
        world.run_for(begins);
        world.paused_until = sent + ends;
        world.run_for(DEADLINE);
        assert!(world.calls.iter().all(|call| call.succeeded_within(DEADLINE)), "{begins} to {ends}");
    }
}

#[test]
fn s46_queries_delay_commands_only_briefly_after_a_long_snapshot() {
    assert_eq!(commands_resume_at(SECOND, SECOND - STEP), SECOND + STEP);
    assert_eq!(commands_resume_at(20 * SECOND, 0), 20 * SECOND + SECOND / 4);
}

#[test]
fn s46_a_call_passes_the_reruns_of_its_own_client_and_the_backlogs_of_others() {
    for (heavy, seen) in [(1, Some(0)), (0, Some(0)), (0, None)] {
        let mut world = World::new();
        for _ in 0..2000 {
            world.submit(heavy, 40_000, None, seen);
        }
        world.run_for(SECOND / 10);
        let lookup = world.ask(1, STEP);
        world.run_for(SECOND / 10);
        assert!(world.calls[lookup].succeeded_within(50_000));
    }
}

#[test]
fn s46_waiting_queries_keep_no_command_out() {
    let mut world = World::new();
    world.core.local.config.max_pending_proposals = 10;
    for _ in 0..20 {
        world.ask(1, SECOND);
    }
    world.run_for(STEP);
    let applied = world.core.applied();
    apply_one(&mut world.core);
    assert_eq!(world.core.applied(), applied + 1);
}
