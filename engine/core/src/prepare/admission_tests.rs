//! Tests of what waits for admission: copies, groups, renewals and pauses (S39, admission).

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::ops::Range;

use crate::clock::Micros;
use crate::test_cores::{follower, forwarded, forwarding, leader, let_in, lone_leader};
use crate::types::budget::{Account, Budget};
use crate::types::error::{Committed, Result};
use crate::types::machine::{BatchTime, MachineAnswer, MachineRequest};
use crate::types::request::{Attempt, FIRST_INTERNAL_TOKEN, InSession, Reply, Request, Token};
use crate::types::wire::{Forward, ForwardAnswer, ForwardedProposal};
use crate::{Core, PREPARE_FORMAT};

const COST_US: Micros = 40_000;
const SECOND: Micros = 1_000_000;

/// A lone leader whose state machine needs [`COST_US`] for each command.
struct Leader {
    core: Core,
    /// The unfinished batches, each with the time when it ends.
    batches: VecDeque<(u64, Micros)>,
    results: BTreeMap<Token, Result<Reply>>,
    session: u64,
    /// The number of commands that the state machine has received.
    command_count: usize,
    /// A batch takes no time if it ends within this many commands.
    free_count: usize,
    /// If set, the application is busy, and applies its batches in no time once in each such period.
    busy_period: Option<Micros>,
    batch_count: usize,
    last_command_index: Option<u64>,
    peak_uncommitted_bytes: u64,
}

impl Leader {
    fn new(format: u32) -> Self {
        let mut core = lone_leader();
        (core.local.config.format, core.local.config.activate_format) = (format, true);
        core.submit(1, Request::OpenSession, None);

        let mut leader = Leader {
            core,
            batches: VecDeque::new(),
            results: BTreeMap::new(),
            session: 0,
            command_count: 0,
            free_count: 0,
            busy_period: None,
            batch_count: 0,
            last_command_index: None,
            peak_uncommitted_bytes: 0,
        };
        leader.run_for(SECOND);
        let Some(Ok(Reply::Session(session))) = leader.results.remove(&1) else { panic!("no session") };
        Leader { session, ..leader }
    }

    fn run_for(&mut self, duration: Micros) {
        let start = self.core.local.now;
        for now in (start..start + duration).step_by(2000) {
            self.core.begin_turn(now, 1);
            while let Some(&(id, _)) = self.batches.front().filter(|(_, end)| *end <= now) {
                self.batches.pop_front();
                if self.busy_period.is_some() {
                    self.core.note_batch_time(BatchTime::default());
                }
                self.core.machine_answer(MachineAnswer::Applied { id, outcomes: Vec::new() });
            }
            self.core.expire();

            let actions = self.core.poll();
            self.peak_uncommitted_bytes = self.peak_uncommitted_bytes.max(self.core.requests.uncommitted_bytes());
            actions.writes.iter().for_each(|write| self.core.written(write.number));
            self.results.extend(actions.completions.into_iter().map(|it| (it.token, it.result)));
            for request in actions.machine {
                let MachineRequest::Apply(batch) = request else { continue };
                self.command_count += batch.entries.len();
                self.last_command_index = batch.entries.last().map(|entry| entry.index).or(self.last_command_index);
                let begin = self.batches.back().map_or(now, |(_, end)| *end);
                let cost = if self.command_count > self.free_count { COST_US } else { 0 };
                let end = match self.busy_period {
                    Some(period) => (now + 1).next_multiple_of(period),
                    None => begin + batch.entries.len() as u64 * cost,
                };
                self.batches.push_back((batch.id, end));
                self.batch_count += 1;
            }
        }
    }

    fn send(&mut self, token: Token, sequence: u64, data: &'static str, attempt: Attempt) {
        let place = InSession { session: self.session, sequence, first_open: 1, attempt };
        self.core.submit(token, Request::ProposeInSession(place, data.into()), None);
    }

    fn send_plain(&mut self, client: &Account, tokens: Range<Token>, timeout: Option<Micros>) {
        tokens.for_each(|token| self.core.submit_for(client, token, Request::Propose("x".into()), timeout));
    }

    /// Sends `count` commands, and closes their client a second later, just after the node has proposed `other_count`.
    fn send_and_close(&mut self, count: u64, in_session: bool, other_count: u64) {
        let client = Account::default();
        if in_session {
            (1..=count).for_each(|sequence| self.send(sequence, sequence, "x", Attempt::default()));
        } else {
            self.send_plain(&client, 1..count + 1, None);
        }
        self.run_for(SECOND);

        (0..other_count).for_each(|number| self.core.submit(2000 + number, Request::Propose("other".into()), None));
        self.run_for(2000);
        self.core.forget_calls(&(1..=count).collect());
        self.run_for(2000);
        self.core.submit(0, Request::CloseSession(self.session), None);
        self.core.forget_clients(&[client], &HashSet::new());
    }

    fn index(&self, token: Token) -> Option<u64> {
        match self.results.get(&token)? {
            Ok(Reply::Applied { index, .. }) => Some(*index),
            _ => None,
        }
    }
}

#[test]
fn s39_copies_of_a_waiting_or_logged_command_share_one_entry() {
    let mut leader = Leader::new(1);
    let before = leader.core.positions().last;
    for copy in 0..4 {
        for sequence in 1..=50 {
            leader.send(copy * 100 + sequence, sequence, "x", Attempt { retry: copy > 0, ..Attempt::default() });
        }
        leader.run_for(2000 + copy * SECOND / 3);
    }
    leader.run_for(SECOND);

    assert_eq!((leader.core.positions().last - before, leader.results.len()), (50, 200));
    assert!(leader.results.keys().all(|token| leader.index(*token) == Some(before + token % 100)));
}

#[test]
fn s39_a_burst_that_turns_costly_after_its_first_window_is_not_logged_whole() {
    let mut leader = Leader::new(1);
    let client = Account::default();
    leader.free_count = 16 + 20;
    leader.send_plain(&client, 1..17, None);
    leader.run_for(2 * SECOND);

    let before = leader.core.positions().last;
    leader.send_plain(&client, 100..600, None);
    leader.run_for(SECOND / 10);
    let logged = leader.core.positions().last - before;
    assert!((17..100).contains(&logged), "{logged}");
}

#[test]
fn s39_a_small_burst_takes_few_batches() {
    for (count, batch_count) in [(16, 1), (90, 2), (400, 3), (1000, 4)] {
        let (mut leader, client) = (Leader::new(1), Account::default());
        leader.free_count = usize::MAX;
        leader.send_plain(&client, 1..2, None);
        leader.run_for(2 * SECOND);

        leader.batch_count = 0;
        leader.send_plain(&client, 100..100 + count, Some(5 * SECOND));
        leader.run_for(2 * SECOND);
        assert!((100..100 + count).all(|token| leader.index(token).is_some()));
        assert_eq!(leader.batch_count, batch_count, "{count} commands");
    }
}

#[test]
fn s39_a_burst_waits_for_a_busy_application_once_in_each_step_of_the_ramp() {
    let (mut leader, client) = (Leader::new(1), Account::default());
    leader.busy_period = Some(SECOND / 10);
    leader.send_plain(&client, 1..2, None);
    leader.run_for(2 * SECOND);

    leader.batch_count = 0;
    leader.send_plain(&client, 100..600, Some(5 * SECOND));
    leader.run_for(2 * SECOND);
    assert!((100..600).all(|token| leader.index(token).is_some()));
    assert_eq!(leader.batch_count, 4);
}

#[test]
fn s39_one_stall_of_the_application_does_not_exempt_a_costly_burst_from_the_ramp() {
    let (mut leader, client) = (Leader::new(1), Account::default());
    leader.free_count = 17;
    leader.send_plain(&client, 1..17, None);
    leader.run_for(SECOND / 10);
    leader.busy_period = Some(2 * SECOND);
    leader.send_plain(&client, 17..18, None);
    leader.run_for(2 * SECOND);
    leader.busy_period = None;

    let before = leader.core.positions().last;
    leader.send_plain(&client, 100..600, Some(5 * SECOND));
    leader.run_for(SECOND / 10);
    assert_eq!(leader.core.positions().last - before, 16);
}

#[test]
fn s39_a_burst_meets_its_deadline_although_the_application_stalls_again_and_again() {
    for period_ms in [500, 700, 1000, 1200, 1500, 2000] {
        let (mut leader, client) = (Leader::new(1), Account::default());
        leader.free_count = usize::MAX;
        leader.send_plain(&client, 1..2, None);
        leader.run_for(period_ms * 2000 - SECOND);

        leader.busy_period = Some(period_ms * 1000);
        leader.send_plain(&client, 100..3100, Some(5 * SECOND));
        leader.run_for(5 * SECOND);
        assert!((100..3100).all(|token| leader.index(token).is_some()), "{period_ms} ms");
    }
}

#[test]
fn s39_only_an_entry_makes_the_rejection_of_a_retry_final() {
    for (format, outcome) in [(1, Committed::Unknown), (PREPARE_FORMAT, Committed::No)] {
        let mut leader = Leader::new(format);
        for sequence in 1..=100 {
            leader.send(
                sequence,
                sequence,
                "x",
                Attempt { retry: true, caller_timeout_ms: 2000, ..Attempt::default() },
            );
        }
        leader.run_for(2 * SECOND);
        let error = leader.results[&100].clone().unwrap_err();
        assert!(error.is_overload_timeout(), "{error}");
        assert_eq!(error.committed_after(Committed::Unknown), outcome);

        // The first attempt arrives after all.
        leader.send(101, 100, "x", Attempt::default());
        leader.run_for(SECOND);
        assert_eq!(leader.index(101).is_some(), outcome == Committed::Unknown);
    }
}

#[test]
fn s39_a_group_is_admitted_or_rejected_whole() {
    let mut leader = Leader::new(1);
    let tokens = |group: u64| group * 7..group * 7 + 7;
    for group in 1..=20 {
        leader.core.propose(tokens(group).map(|token| (token, "x".into())).collect(), Some(2 * SECOND));
    }
    leader.run_for(2 * SECOND);

    let mut counts: Vec<_> = (1..=20).map(|group| tokens(group).filter_map(|it| leader.index(it)).count()).collect();
    counts.dedup();
    assert_eq!((counts, leader.results.len()), (vec![7, 0], 140));
}

#[test]
fn s39_a_renewal_passes_the_commands_of_its_own_session() {
    let mut leader = Leader::new(1);
    leader.core.local.config.set("renewal_prefixes", "00,7265").unwrap();
    (1..=200).for_each(|sequence| leader.send(sequence, sequence, "x", Attempt::default()));
    leader.run_for(SECOND);

    leader.send(201, 201, "renew", Attempt::default());
    leader.run_for(SECOND);
    assert!(leader.index(201).is_some() && leader.index(100).is_none());
}

#[test]
fn s39_a_pause_for_a_snapshot_is_no_overload() {
    let mut leader = Leader::new(1);
    leader.core.local.config.machine_paused = true;
    leader.core.propose_each((1..=100).map(|token| (token, "x".into())).collect(), Some(SECOND / 2));
    leader.run_for(SECOND);

    assert_eq!(leader.results[&100].as_ref().unwrap_err().committed, Committed::No);
    assert!(!leader.core.status().overloaded);
}

#[test]
fn s39_a_graceful_stop_completes_the_waiting_commands() {
    let mut leader = Leader::new(1);
    leader.core.propose_each((1..=200).map(|token| (token, "x".into())).collect(), None);
    leader.core.prepare_stop(201, None);
    leader.run_for(10 * SECOND);

    assert!((1..=201).all(|token| leader.results[&token].is_ok()));
}

#[test]
fn s39_a_stop_admits_no_backlog_that_would_miss_its_deadline() {
    for (seconds, is_admitted) in [(3, false), (9, true)] {
        let mut leader = Leader::new(1);
        leader.core.propose_each((1..=150).map(|token| (token, "x".into())).collect(), Some(seconds * SECOND));
        leader.run_for(SECOND);
        leader.core.prepare_stop(151, None);
        assert_eq!(leader.core.prepare.held.len() == 0, is_admitted);
    }
}

#[test]
fn s39_the_limits_of_a_node_do_not_split_a_group() {
    for setting in [(10_000, 1 << 20, 1000), (1 << 20, 10_000, 1000), (1 << 20, 1 << 20, 10)] {
        let mut leader = Leader::new(1);
        let config = &mut leader.core.local.config;
        (config.max_pending_bytes, config.max_uncommitted_size, config.max_pending_proposals) = setting;
        let tokens = |group: u64| group * 4..group * 4 + 4;
        for group in 1..=4 {
            leader.core.propose(tokens(group).map(|token| (token, vec![0; 1000].into())).collect(), None);
        }
        leader.run_for(2 * SECOND);

        let mut counts: Vec<_> = (1..=4).map(|group| tokens(group).filter_map(|it| leader.index(it)).count()).collect();
        counts.dedup();
        let expected = if setting.1 == 10_000 { vec![4] } else { vec![4, 0] };
        assert_eq!((counts, leader.results.len()), (expected, 16), "{setting:?}");
    }
}

#[test]
fn s39_a_group_that_can_never_fit_completes_if_its_rest_is_resubmitted() {
    for setting in [(10_000, 1000), (1 << 20, 10)] {
        let mut leader = Leader::new(1);
        (leader.core.local.config.max_pending_bytes, leader.core.local.config.max_pending_proposals) = setting;
        let mut rest: Vec<Token> = (1..=25).collect();
        for first_rejected in [11, 21, 26] {
            leader.core.propose(rest.iter().map(|token| (*token, vec![0; 1000].into())).collect(), None);
            leader.run_for(SECOND);

            rest.retain(|token| leader.index(*token).is_none());
            assert_eq!(rest, (first_rejected..=25).collect::<Vec<_>>());
            for error in rest.iter().map(|token| leader.results[token].as_ref().unwrap_err()) {
                assert!(error.retryable() && error.message.contains("smaller batches"), "{error}");
            }
        }
    }
}

#[test]
fn s39_waiting_commands_do_not_count_towards_a_lowered_uncommitted_limit() {
    for size in [300, 900, 1500] {
        let mut leader = Leader::new(1);
        leader.core.local.config.max_uncommitted_size = 2000;
        for token in 1..=60 {
            leader.core.submit(token, Request::Propose(vec![0; size].into()), None);
            leader.run_for(COST_US / 4);
        }
        leader.run_for(3 * SECOND);
        assert_eq!(leader.results.values().flatten().count(), 60, "{size}");
        assert!(leader.peak_uncommitted_bytes <= 2000, "{size}");
    }
}

#[test]
fn s39_the_commands_of_a_closed_client_precede_the_next_callers_or_are_dropped() {
    let cases = [(80, 0, true), (200, 0, false), (36, 1, true), (80, 1, false)];
    for (count, other_count, are_kept) in cases {
        for in_session in [false, true] {
            let mut leader = Leader::new(1);
            leader.send_and_close(count, in_session, other_count);
            leader.run_for(2000);
            leader.core.submit(1000, Request::Propose("next".into()), None);
            leader.run_for(10 * SECOND);

            let case = (count, other_count, in_session);
            assert_eq!(leader.last_command_index, leader.index(1000), "{case:?}");
            assert_eq!(leader.command_count as u64 == count + other_count + 1, are_kept, "{case:?}");
            assert!(leader.results[&0].is_ok());
        }
    }
}

#[test]
fn s39_the_commands_of_a_closed_client_are_dropped_under_overload() {
    for (count, rejections, in_session) in [(80, 1, false), (80, 1, true), (500, 0, false), (500, 0, true)] {
        let mut leader = Leader::new(1);
        leader.core.note_overload_timeouts(rejections);
        leader.send_and_close(count, in_session, 0);
        leader.run_for(5 * SECOND);
        assert!(leader.command_count < 50, "{}", leader.command_count);
    }
}

#[test]
fn s39_the_commands_of_a_disconnected_session_are_dropped_even_between_two_attempts() {
    for attempt_timeout in [None, Some(SECOND / 2)] {
        let (mut leader, client) = (Leader::new(1), Account::default());
        for sequence in 1..=60 {
            let place = InSession { session: leader.session, sequence, first_open: 1, attempt: Attempt::default() };
            leader.core.submit_for(&client, sequence, Request::ProposeInSession(place, "x".into()), attempt_timeout);
        }
        leader.run_for(SECOND);

        let last_index = leader.core.positions().last;
        leader.core.forget_clients(&[client], &(1..=60).collect());
        leader.run_for(3 * SECOND);
        assert_eq!((leader.core.positions().last, leader.core.prepare.held.len()), (last_index, 0));
        assert!(leader.command_count < 60);
    }
}

#[test]
fn s39_a_client_that_has_only_finished_sending_keeps_its_commands() {
    let (mut leader, client) = (Leader::new(1), Account::default());
    leader.send_plain(&client, 1..201, None);
    leader.run_for(SECOND);

    leader.core.forget_clients(&[client], &HashSet::new());
    leader.run_for(9 * SECOND);
    assert!((1..=200).all(|token| leader.index(token).is_some()));
}

#[test]
fn s39_a_client_does_not_wait_behind_the_commands_that_it_has_cancelled() {
    for is_noticed_first in [false, true] {
        let (mut leader, client) = (Leader::new(1), Account::default());
        leader.send_plain(&client, 1..200, None);
        leader.run_for(SECOND);
        leader.send_plain(&client, 200..201, None);
        if !is_noticed_first {
            leader.run_for(2000);
        }
        leader.core.forget_calls(&(1..200).collect());
        leader.run_for(SECOND);
        assert!(leader.index(200).is_some());
    }
}

#[test]
fn s39_closed_clients_at_five_times_the_capacity_do_not_delay_a_light_one() {
    for timeout in [None, Some(SECOND / 5), Some(5 * SECOND)] {
        let (mut leader, budget) = (Leader::new(1), Budget::for_replies(u64::MAX));
        for round in 1..=40 {
            let (client, tokens) = (budget.account(), round * 100..round * 100 + 31);
            leader.send(round, round, "light", Attempt::default());
            leader.send_plain(&client, tokens.clone(), timeout);
            leader.run_for(4000);
            leader.core.forget_clients(&[client], &tokens.collect());
            leader.run_for(SECOND / 4);

            assert!(round <= 8 || leader.index(round - 3).is_some(), "{timeout:?}: {round}");
            assert!(leader.core.prepare.held.len() < 350);
        }
    }
}

#[test]
fn s39_a_full_queue_does_not_split_a_forwarded_group() {
    let mut core = leader(3, true);
    (core.local.config.max_pending_bytes, core.local.config.max_uncommitted_size) = (1000, 1000);
    let held = [(7, 2000), (7, 1), (8, 900), (8, 900)].map(|(group, size)| {
        let mut piece = forward([(0, size)]);
        piece.proposals[0].group = group;
        core.prepare.hold_forward(&core.local, &core.requests, 2, piece).unwrap();
        core.prepare.held.len()
    });
    assert_eq!(held, [0, 0, 1, 2]);
}

#[test]
fn s39_a_long_batch_is_overload_only_if_it_advances() {
    for advances in [false, true] {
        let mut leader = Leader::new(1);
        leader.core.propose((1..=300).map(|token| (token, "x".into())).collect(), Some(3 * SECOND));
        leader.core.submit(301, Request::Propose("waits".into()), Some(6 * SECOND));
        for step in 1..=24 {
            leader.core.local.config.machine_progress += u64::from(advances);
            leader.run_for(SECOND / 4);
            assert_eq!(leader.core.status().overloaded, advances && step > 12, "{step}");
        }
        assert_eq!(leader.results[&301].as_ref().unwrap_err().is_overload_timeout(), advances);
    }
}

#[test]
fn s39_the_decision_on_a_group_holds_for_its_later_pieces() {
    let (mut leader, client) = (Leader::new(1), Account::default());
    let send = |leader: &mut Leader, token, group, timeout| {
        leader.core.submit_for(&client, token, Request::ProposeInGroup(group, "x".into()), Some(timeout));
        leader.run_for(2000);
    };
    (1..=50).for_each(|token| send(&mut leader, token, 7, 10 * SECOND));
    send(&mut leader, 51, 8, SECOND);
    assert_eq!(leader.core.prepare.held.len(), 1);

    leader.run_for(3 * SECOND);
    send(&mut leader, 52, 8, SECOND);
    assert!(leader.index(50).is_some());
    assert!([51, 52].iter().all(|token| leader.results[token].as_ref().unwrap_err().committed == Committed::No));
}

#[test]
fn s39_an_application_that_fills_its_node_leaves_room_for_clients_and_renewals() {
    for setting in [(100_000, 1 << 20, 1000), (100_000, 100_000, 1000), (1 << 20, 1 << 20, 100)] {
        let mut leader = Leader::new(1);
        let config = &mut leader.core.local.config;
        config.set("renewal_prefixes", "72").unwrap();
        (config.max_pending_bytes, config.max_uncommitted_size, config.max_pending_proposals) = setting;

        leader.core.propose_each((1..=200).map(|token| (token, vec![0; 1000].into())).collect(), None);
        leader.core.submit(201, Request::Propose("renew".into()), None);
        leader.send(FIRST_INTERNAL_TOKEN, 1, "light", Attempt::default());
        leader.run_for(2 * SECOND);
        assert!(leader.results[&101].is_err(), "{setting:?}");
        assert!(leader.index(201).is_some() && leader.index(FIRST_INTERNAL_TOKEN).is_some(), "{setting:?}");
    }
}

/// Returns a forward to [`leader`] with one command for each client and size.
fn forward(commands: impl IntoIterator<Item = (u32, usize)>) -> Forward {
    let proposal = |(sequence, (client, size))| ForwardedProposal {
        sequence,
        client,
        data: vec![0; size].into(),
        ..ForwardedProposal::default()
    };
    Forward { term: 3, start: 20, number: 1, to_start: 7, proposals: (1..).zip(commands).map(proposal).collect() }
}

#[test]
fn s39_a_full_queue_rejects_only_the_heavy_caller_of_a_forward() {
    let mut core = leader(3, true);
    (core.local.config.max_pending_bytes, core.local.config.max_uncommitted_size) = (1000, 1000);
    let commands = forward([(1, 1000), (2, 20), (1, 20), (3, 20)]);
    core.prepare.hold_forward(&core.local, &core.requests, 2, commands).unwrap();

    let rejected: Vec<_> = core.prepare.take_outbox().iter().map(|(waiter, _)| waiter.origin.sequence).collect();
    assert_eq!((rejected, core.prepare.held.len()), (vec![3], 3));
}

#[test]
fn s39_returned_commands_are_forwarded_again_in_the_order_of_their_calls() {
    let mut core = follower();
    let_in(&mut core, 20);
    for (token, data) in [(1, "first"), (2, "second")] {
        core.submit(token, Request::Propose(data.into()), None);
        forwarded(&mut core);
    }
    for number in [2, 1] {
        core.receive_forward_answer(2, ForwardAnswer { start: 7, number, ..ForwardAnswer::default() });
    }
    core.tick();
    let again: Vec<_> = forwarded(&mut core).remove(0).proposals.into_iter().map(|proposal| proposal.data).collect();
    assert_eq!(again, ["first", "second"]);
}

#[test]
fn s39_a_forward_counts_as_lost_once_the_leader_sends_only_other_messages() {
    let mut core = forwarding(1);
    core.connected(2, true);
    core.begin_turn(SECOND / 2, 1);
    assert!(core.is_forwarding(), "the leader may be paused");

    core.receive_forward_answer(2, ForwardAnswer::default());
    assert!(!core.is_forwarding());
    core.receive_forward_answer(2, ForwardAnswer { start: 7, number: 1, held: true, ..ForwardAnswer::default() });
    assert!(core.is_forwarding());
}
