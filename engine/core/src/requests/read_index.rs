//! Linearizable reads using ReadIndex (S16, reads). Many reads share one round, and a round's context is
//! never reused (etcd-io/etcd#20418).
//!
//! To confirm a round, the leader must hear from a majority, after the reads were submitted, that they have
//! not voted in a later term (Raft thesis §6.4). A follower's ReadIndex request is itself such a
//! confirmation, as of the time it was sent. If that follower and the leader form a majority, the leader
//! responds immediately, so the read takes one round trip and involves no other node. The request confirms
//! only its own reads, because reads submitted elsewhere may be newer.
//!
//! A pending read is waiting for one of the following:
//! - a known leader, or the end of an earlier round (`PendingReads::begin_round`);
//! - the leader's response. The leader does not respond while it cannot reach a majority, has committed
//!   nothing in its term, or has a hung disk. The node retries (`PendingReads::retry_overdue`);
//! - this node's state machine, which must reach the confirmed index and must not be suspected of divergence
//!   (`PendingReads::complete_applied_reads`).

use std::collections::BTreeMap;

use raft::ReadState;

use super::Requests;
use super::operation::Operation;
use super::pending::RequestState;
use super::queries::Queries;
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::{Micros, micros};
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::replication::pending_writes::PendingWrites;
use crate::types::request::{Query, Reply, Token};

struct Round {
    counter: u64,
    started: Micros,
    /// Whether it began before this node knew of a commit in the leader's term. The leader may have dropped it.
    is_early: bool,
    requests: Vec<u64>,
}

#[derive(Default)]
pub(crate) struct PendingReads {
    waiting: Vec<u64>,
    rounds: Vec<Round>,
    counter: u64,
    /// Confirmed reads that wait for the state machine: index to reach → requests.
    confirmed: BTreeMap<u64, Vec<u64>>,
    /// The number of requests in `confirmed`.
    unapplied: usize,
    /// The timeout of a round: twice the duration of the last successful one. It doubles after each timeout.
    patience: Micros,
}

/// The maximum number of concurrent rounds. Further reads share the next round.
const ROUNDS: usize = 4;

fn read_context(local: &Local, counter: u64) -> Vec<u8> {
    let mut context = Vec::with_capacity(24);
    let counter = if known_bugs::on(Bug::ReusesReadContext) { 1 } else { counter };
    for number in [local.id, local.start, counter] {
        context.extend_from_slice(&number.to_le_bytes());
    }
    context
}

impl PendingReads {
    pub fn confirm(&mut self, index: u64, requests: Vec<u64>) {
        self.unapplied = self.unapplied.saturating_add(requests.len());
        self.confirmed.entry(index).or_default().extend(requests);
    }

    /// Drops ended requests from each list in which more than `limit` wait.
    pub fn forget(&mut self, limit: usize, pending: impl Fn(&u64) -> bool) {
        if self.waiting.len() > limit {
            self.waiting.retain(&pending);
        }
        if self.unapplied > limit {
            self.confirmed.retain(|_, requests| {
                requests.retain(&pending);
                !requests.is_empty()
            });
            self.unapplied = self.confirmed.values().map(Vec::len).sum();
        }
    }

    /// Returns the number of requests that are in no round yet.
    #[cfg(test)]
    pub fn waits(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the requests of all rounds under way.
    #[cfg(test)]
    pub fn rounds(&self) -> Vec<u64> {
        self.rounds.iter().flat_map(|round| round.requests.iter().copied()).collect()
    }

    /// Returns the number of requests that wait only for the state machine.
    #[cfg(test)]
    pub fn unapplied(&self) -> usize {
        self.confirmed.values().map(Vec::len).sum()
    }

    /// Accepts a read or a linearizable query.
    pub(crate) fn accept_read(
        &mut self,
        local: &Local,
        requests: &mut Requests,
        token: Token,
        operation: Operation,
        timeout: Option<Micros>,
    ) {
        self.waiting.push(requests.pending.next());
        requests.accept(local, token, operation, timeout);
    }

    /// Accepts a linearizable query, or a watch.
    pub(crate) fn accept_query(
        &mut self,
        local: &Local,
        requests: &mut Requests,
        queries: &Queries,
        token: Token,
        query: Query,
        timeout: Option<Micros>,
    ) {
        match queries.operation(local, requests, query) {
            Ok(watch @ Operation::Watch(_)) => requests.accept(local, token, watch, timeout),
            Ok(query) => self.accept_read(local, requests, token, query, timeout),
            Err(error) => requests.answer(token, Err(error)),
        }
    }

    pub(crate) fn begin_round(
        &mut self,
        local: &Local,
        consensus: &mut Consensus,
        writes: &PendingWrites,
        requests: &Requests,
    ) {
        if self.rounds.iter().any(|round| round.is_early) && consensus.has_committed_in_term() {
            let early = self.rounds.extract_if(.., |round| round.is_early).collect();
            self.retry_rounds(requests, early);
        }
        if self.waiting.is_empty() || self.rounds.len() >= ROUNDS || consensus.leader_id() == 0 {
            return;
        }
        // A leader drops ReadIndex requests until it has committed an entry in its term. With a hung disk,
        // reads wait like everything else, because raft keeps a record of each until something is written.
        // Only a sole voter remains the leader with a hung disk.
        if consensus.is_leader() && (writes.hung() || !consensus.has_committed_in_term()) {
            return;
        }
        self.counter = self.counter.saturating_add(1);
        let counter = self.counter;
        let waiting = std::mem::take(&mut self.waiting);
        let is_early = !consensus.has_committed_in_term();
        self.rounds.push(Round { counter, started: local.now, is_early, requests: waiting });
        if known_bugs::on(Bug::ReadsWithoutAsking) && consensus.is_leader() {
            let commit = consensus.commit_index();
            if let Some(round) = self.rounds.pop() {
                self.confirm(commit, round.requests);
            }
            return;
        }
        consensus.read_index(read_context(local, counter));
    }

    /// Retries rounds that timed out, with a new context (S16, reads).
    pub(crate) fn retry_overdue(&mut self, local: &Local, requests: &Requests) {
        let least = micros(local.config.tick_interval).saturating_mul(2);
        let patience = self.patience.clamp(least, local.grace().max(least));
        let old: Vec<Round> =
            self.rounds.extract_if(.., |it| local.now.saturating_sub(it.started) >= patience).collect();
        if !old.is_empty() {
            // On a slow connection, the response may still be in flight and arrive after its round was
            // replaced. Give the next round more time.
            self.patience = patience.saturating_mul(2);
        }
        self.retry_rounds(requests, old);
    }

    pub(crate) fn restart(&mut self, requests: &Requests) {
        // Reset the backoff, which says nothing about the new leader. That leader may drop the first request,
        // because it has not committed anything yet.
        self.patience = 0;
        let rounds = std::mem::take(&mut self.rounds);
        self.retry_rounds(requests, rounds);
    }

    fn retry_rounds(&mut self, requests: &Requests, rounds: Vec<Round>) {
        for round in rounds {
            self.waiting.extend(round.requests.into_iter().filter(|r| requests.pending.contains(*r)));
        }
    }

    pub(crate) fn rounds_confirmed(
        &mut self,
        local: &Local,
        pipeline: &ApplyPipeline,
        requests: &mut Requests,
        queries: &mut Queries,
        states: Vec<ReadState>,
    ) {
        for state in states {
            let at = self.rounds.iter().position(|round| read_context(local, round.counter) == state.request_ctx);
            if let Some(round) = at.map(|i| self.rounds.remove(i)) {
                self.patience = local.now.saturating_sub(round.started).saturating_mul(2);
                self.confirm(state.index, round.requests);
            }
        }
        self.complete_applied_reads(pipeline, requests, queries);
    }

    /// Completes the reads whose index the state machine has reached.
    pub(crate) fn complete_applied_reads(
        &mut self,
        pipeline: &ApplyPipeline,
        requests: &mut Requests,
        queries: &mut Queries,
    ) {
        if pipeline.suspect.is_some() {
            return;
        }
        // No read completes until the startup snapshot is restored, whatever its index (found by seed
        // 230232).
        let applied = pipeline.applied_index();
        let limit = if known_bugs::on(Bug::ReadsBeforeApplied) { u64::MAX } else { applied };
        while self.confirmed.first_key_value().is_some_and(|(index, _)| *index <= limit) {
            let Some((_, confirmed)) = self.confirmed.pop_first() else { return };
            self.unapplied = self.unapplied.saturating_sub(confirmed.len());
            for request in confirmed {
                if !queries.queue_query(requests, request) {
                    requests.complete(request, Ok(Reply::ReadIndex(applied)));
                }
            }
        }
    }

    /// Completes a request for an already active version once this node's state machine reaches this index.
    pub(crate) fn await_machine(
        &mut self,
        pipeline: &ApplyPipeline,
        requests: &mut Requests,
        queries: &mut Queries,
        request: u64,
        index: u64,
    ) {
        if let Some(pending) = requests.pending.get_mut(request) {
            pending.state = RequestState::AwaitingEffect;
            self.confirm(index, vec![request]);
            self.complete_applied_reads(pipeline, requests, queries);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::test_cores::{chosen_of, follow, leader, lone_leader, message, sent};
    use crate::types::cluster::NodeId;
    use crate::types::machine::{MachineAnswer, MachineRequest};
    use crate::types::request::{Request, Token};
    use crate::{Core, PeerMessage};
    use raft::eraftpb::{Message, MessageType};

    fn question(asker: NodeId, context: u8) -> Message {
        let entry = raft::eraftpb::Entry { data: vec![context; 24], ..Default::default() };
        Message { entries: vec![entry], ..message(MessageType::MsgReadIndex, asker, 0) }
    }

    fn kinds(sent: &[(NodeId, Message)]) -> Vec<(NodeId, MessageType)> {
        sent.iter().map(|(to, m)| (*to, MessageType::from_i32(m.msg_type).unwrap())).collect()
    }

    #[test]
    fn a_followers_question_is_answered_at_once_where_the_two_are_a_majority() {
        let mut core = leader(3, true);
        core.receive(3, question(3, 7));
        let answers = sent(&mut core);
        assert_eq!(kinds(&answers), [(3, MessageType::MsgReadIndexResp)], "nobody else is asked");
        let (_, answer) = answers.first().unwrap();
        assert_eq!((answer.term, answer.index, answer.entries.first().unwrap().data.as_slice()), (3, 10, &[7; 24][..]));
    }

    #[test]
    fn it_waits_for_the_others_where_they_are_none() {
        let mut core = leader(5, true);
        core.receive(3, question(3, 7));
        let asked = sent(&mut core);
        let mut to: Vec<_> = asked.iter().map(|(to, _)| *to).collect();
        to.sort_unstable();
        assert_eq!(to, [2, 3, 4, 5]);
        assert!(kinds(&asked).iter().all(|(_, kind)| *kind == MessageType::MsgHeartbeat));
        let (_, beat) = asked.first().unwrap();
        let heard =
            |from| Message { context: beat.context.clone(), ..message(MessageType::MsgHeartbeatResponse, from, 3) };
        core.receive(2, heard(2));
        assert!(!kinds(&sent(&mut core)).contains(&(3, MessageType::MsgReadIndexResp)));
        core.receive(4, heard(4));
        assert!(kinds(&sent(&mut core)).contains(&(3, MessageType::MsgReadIndexResp)));
    }

    #[test]
    fn nothing_is_answered_before_something_is_committed_in_the_term() {
        let mut core = leader(3, false);
        core.receive(3, question(3, 7));
        assert!(!kinds(&sent(&mut core)).contains(&(3, MessageType::MsgReadIndexResp)));
    }

    #[test]
    fn a_question_confirms_no_read_but_its_own() {
        let mut core = leader(3, true);
        core.submit(1, Request::Read, None);
        let beats = sent(&mut core);
        assert!(kinds(&beats).contains(&(2, MessageType::MsgHeartbeat)));
        // The follower's request may have been sent before the leader's own read was asked.
        core.receive(3, question(3, 7));
        sent(&mut core);
        assert_eq!(core.reads.rounds.len(), 1);
        let context = beats.first().unwrap().1.context.clone();
        core.receive(2, Message { context, ..message(MessageType::MsgHeartbeatResponse, 2, 3) });
        sent(&mut core);
        assert!(core.reads.rounds.is_empty(), "the heartbeat's answer has confirmed it");
    }

    /// Returns the tokens that are answered, and the requests to the state machine. Every write is
    /// synced at once.
    fn served(core: &mut Core) -> (Vec<Token>, Vec<MachineRequest>) {
        let (mut told, mut machine) = (Vec::new(), Vec::new());
        loop {
            let actions = core.poll();
            told.extend(actions.completions.iter().filter(|ended| ended.result.is_ok()).map(|ended| ended.token));
            machine.extend(actions.machine);
            match actions.writes.last() {
                Some(write) => core.written(write.number),
                None => return (told, machine),
            }
        }
    }

    #[test]
    fn a_read_waits_for_all_that_was_committed_before_it_and_for_nothing_else() {
        // This also holds for an entry that the state machine does not get, and that nothing may
        // follow.
        for last_is_a_command in [true, false] {
            let mut core = lone_leader();
            core.submit(1, Request::Propose("x".into()), None);
            let (_, machine) = served(&mut core);
            let [MachineRequest::Apply(batch)] = machine.as_slice() else { panic!("{machine:?}") };
            if !last_is_a_command {
                core.submit(2, Request::ReserveId { addr: "h:9".into() }, None);
                assert_eq!(served(&mut core).0, [2]);
            }
            core.submit(3, Request::Read, None);
            assert!(served(&mut core).0.is_empty(), "the machine has not answered");
            core.machine_answer(MachineAnswer::Applied { id: batch.id, outcomes: Vec::new() });
            assert_eq!(served(&mut core).0, [1, 3]);
        }
    }

    /// Elections and writes work over such a slow connection too.
    #[test]
    fn a_read_ends_also_where_an_answer_takes_longer_than_a_few_ticks() {
        for way in [1, 4, 9] {
            let mut core = leader(3, true);
            core.submit(1, Request::Read, None);
            let mut answers = std::collections::VecDeque::new();
            let confirmed = (1..100).any(|turn| {
                core.begin_turn(turn * 100_000, 1);
                while answers.front().is_some_and(|(due, _)| *due <= turn) {
                    let (_, context) = answers.pop_front().unwrap();
                    core.receive(2, Message { context, ..message(MessageType::MsgHeartbeatResponse, 2, 3) });
                }
                core.tick();
                let actions = core.poll();
                for sent in actions.messages {
                    match sent.body {
                        PeerMessage::Raft(beat)
                            if sent.to == 2 && beat.msg_type == MessageType::MsgHeartbeat as i32 =>
                        {
                            answers.push_back((turn + way, beat.context));
                        }
                        _ => {}
                    }
                }
                core.reads.unapplied() == 1
            });
            assert!(confirmed, "{way} ticks");
        }
    }

    #[test]
    fn a_new_leader_is_asked_again_as_soon_as_any() {
        let mut core = chosen_of(3);
        sent(&mut core);
        follow(&mut core, 0);
        core.submit(1, Request::Read, None);
        let mut asked = |ticks: std::ops::Range<u64>| {
            let mut questions = 0;
            for turn in ticks {
                core.begin_turn(turn * 100_000, 1);
                core.tick();
                questions +=
                    kinds(&sent(&mut core)).iter().filter(|(_, kind)| *kind == MessageType::MsgReadIndex).count();
                if turn == 8 {
                    core.receive(3, message(MessageType::MsgHeartbeat, 3, 4));
                }
            }
            questions
        };
        assert!((2..5).contains(&asked(1..9)), "ever more rarely");
        assert_eq!(asked(9..13), 2, "at once, and once more when it was silent");
    }

    #[test]
    fn a_followers_question_waits_for_no_write() {
        let mut core = chosen_of(3);
        sent(&mut core);
        follow(&mut core, 0);
        let head = Message { index: 9, log_term: 2, ..message(MessageType::MsgAppend, 2, 3) };
        let entry = raft::eraftpb::Entry { term: 3, index: 10, ..Default::default() };
        core.receive(2, Message { entries: vec![entry], ..head });
        assert_eq!(core.poll().writes.len(), 1, "which is under way from here on");
        core.submit(1, Request::Read, None);
        let asked: Vec<_> = core.poll().messages.into_iter().map(|m| m.body).collect();
        assert!(
            matches!(asked.as_slice(), [PeerMessage::Raft(m)] if m.msg_type == MessageType::MsgReadIndex as i32),
            "{asked:?}"
        );
    }
}
