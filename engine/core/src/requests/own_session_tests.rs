//! Tests of this node's own session: which commands are sent again, under which numbers and in
//! which order, and what their callers hear (S15, three outcomes).

use std::collections::HashSet;

use raft::eraftpb::{Message, MessageType};

use crate::test_cores::{command, follower, forwarded, leader, let_in, lone_leader, message};
use crate::types::entry::Entry;
use crate::types::entry_context::{note_session, opened_session};
use crate::types::error::{Committed, ErrorCode};
use crate::types::machine::{ApplyBatch, MachineAnswer, MachineRequest};
use crate::types::request::{InSession, Reply, Request, SESSION_WINDOW, Token};
use crate::types::wire::{Forward, ForwardAnswer, ForwardedProposal};
use crate::{Context, Core, EntryKind, IncomingMessage, Origin, PeerMessage};

/// What a caller hears: the index at which its command was applied, or the error.
type End = Result<u64, (ErrorCode, Committed)>;

/// Node 1 with everything around it. Its writes are synced at once.
struct Node {
    core: Core,
    ended: Vec<(Token, End)>,
    /// The proposals that were sent to the leader and not looked at yet.
    sent: Vec<ForwardedProposal>,
    batches: Vec<ApplyBatch>,
    /// The last entry of the leader's log.
    last: (u64, u64),
    now: u64,
}

impl Node {
    fn new(core: Core) -> Self {
        Node { core, ended: Vec::new(), sent: Vec::new(), batches: Vec::new(), last: (9, 2), now: 1000 }
    }

    /// Returns a follower of node 2, whose stream is accepted.
    fn following() -> Self {
        let mut core = follower();
        let_in(&mut core, 20);
        Node::new(core)
    }

    /// Lets the node do everything that it can. Its state machine answers at once.
    fn go_on(&mut self) {
        loop {
            let actions = self.core.poll();
            let end = |result: Result<Reply, crate::Error>| match result {
                Ok(Reply::Applied { index, .. }) => Ok(index),
                Ok(other) => panic!("{other:?}"),
                Err(error) => Err((error.code, error.committed)),
            };
            self.ended.extend(actions.completions.into_iter().map(|done| (done.token, end(done.result))));
            self.sent.extend(actions.messages.into_iter().flat_map(|message| match message.body {
                PeerMessage::Forward(forward) => forward.proposals,
                _ => Vec::new(),
            }));
            let mut more = self.core.has_more() || !actions.fetches.is_empty();
            for fetch in &actions.fetches {
                self.core.fetched(fetch.id, (fetch.low..fetch.high).map(command).collect());
            }
            for request in actions.machine {
                if let MachineRequest::Apply(batch) = request {
                    more = true;
                    let wanted = batch.entries.iter().filter(|entry| entry.wanted);
                    let outcomes = wanted.map(|entry| (entry.index, Ok(Vec::new()))).collect();
                    self.core.machine_answer(MachineAnswer::Applied { id: batch.id, outcomes });
                    self.batches.push(batch);
                }
            }
            match actions.writes.last() {
                Some(write) => self.core.written(write.number),
                None if more => {}
                None => return,
            }
        }
    }

    fn tick(&mut self) {
        self.now += 1000;
        self.core.begin_turn(self.now, 1);
        self.core.tick();
        self.go_on();
    }

    fn call(&mut self, tokens: impl IntoIterator<Item = Token>, timeout: Option<u64>) {
        self.core.propose_in_session(tokens.into_iter().map(|token| (token, "x".into())).collect(), timeout);
        self.go_on();
    }

    /// Returns what was sent to the leader since the last look: the numbers of commands.
    fn numbers(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.sent).into_iter().filter_map(|it| it.place).map(|place| place.sequence).collect()
    }

    /// Appends entries to the node's log, as the leader of this term. All of them are committed. They
    /// are of this term, unless they say another.
    fn append(&mut self, term: u64, entries: Vec<Entry>) {
        let (index, log_term) = self.last;
        let placed = |(index, entry): (u64, Entry)| {
            let term = if entry.term == 0 { term } else { entry.term };
            Entry { index, term, ..entry }
        };
        let entries: Vec<Entry> = (index + 1..).zip(entries).map(placed).collect();
        self.last = (index + entries.len() as u64, term);
        let head = Message { index, log_term, commit: self.last.0, ..message(MessageType::MsgAppend, 2, term) };
        self.core.receive(2, IncomingMessage { head, entries });
        self.go_on();
    }

    /// Opens the session of the node's program with a first command, which is done.
    fn with_session(mut self) -> Self {
        self.call([1], None);
        for _ in ["the session", "the command"] {
            let entries = std::mem::take(&mut self.sent).iter().map(entry).collect();
            self.append(3, entries);
        }
        assert_eq!(std::mem::take(&mut self.ended), [(1, Ok(11))]);
        self
    }
}

/// Returns the entry that a leader makes of this node's proposal.
fn entry(proposal: &ForwardedProposal) -> Entry {
    let kind = EntryKind::from_number(proposal.kind).unwrap();
    let origin = Origin { node: 1, start: 7, sequence: proposal.sequence };
    let mut context = Context { kind, time_us: 0, origin }.encode();
    if let Some(place) = proposal.place {
        note_session(&mut context, InSession::from(place));
    }
    Entry { data: proposal.data.clone(), context, ..Entry::default() }
}

/// Returns the entry that another node's client opens its session with.
fn session_of_another() -> Entry {
    let origin = Origin { node: 3, start: 5, sequence: 1 };
    Entry { context: Context { kind: EntryKind::OpenSession, time_us: 0, origin }.encode(), ..Entry::default() }
}

#[test]
fn s15_a_command_whose_leader_is_lost_is_sent_again_unless_the_log_has_it() {
    for survived in [false, true] {
        let mut node = Node::following().with_session();
        node.call([2], None);
        let first = node.sent.clone();
        assert_eq!(node.numbers(), [2]);
        node.core.receive(2, message(MessageType::MsgHeartbeat, 2, 4));
        node.go_on();
        node.tick();
        assert_eq!(node.numbers(), [0; 0], "the new leader may have it in its log");
        let earlier = first.iter().filter(|_| survived).map(|sent| Entry { term: 3, ..entry(sent) });
        node.append(4, earlier.chain([Entry::default()]).collect());
        if survived {
            assert_eq!((node.numbers(), node.ended), (vec![], vec![(2, Ok(12))]));
            continue;
        }
        let again = node.sent.clone();
        assert_eq!((node.numbers(), node.ended.len()), (vec![2], 0));
        node.append(4, again.iter().map(entry).collect());
        assert_eq!(node.ended, [(2, Ok(13))]);
    }
}

#[test]
fn commands_stay_in_order_over_a_change_of_leader() {
    let mut node = Node::following().with_session();
    node.call(2..5, None);
    assert_eq!(node.numbers(), [2, 3, 4]);
    node.core.receive(2, message(MessageType::MsgHeartbeat, 2, 4));
    node.go_on();
    node.call(5..7, None);
    assert_eq!(node.numbers(), [0; 0]);
    node.append(4, vec![Entry::default()]);
    assert_eq!(node.numbers(), [2, 3, 4, 5, 6]);
}

/// The answer to the forward is lost with its stream. The leader stays, and has taken the command.
#[test]
fn s15_a_command_that_comes_twice_is_answered_with_its_one_outcome() {
    let mut node = Node::following().with_session();
    node.call([2], None);
    let first = std::mem::take(&mut node.sent);
    let patience = node.core.local.config.election_timeout().as_micros() as u64 * 6;
    node.now += patience;
    node.tick();
    node.tick();
    let again = std::mem::take(&mut node.sent);
    assert_eq!(first[0].place.map(|place| place.sequence), again[0].place.map(|place| place.sequence));
    node.append(3, first.iter().chain(&again).map(entry).collect());
    assert_eq!(node.ended, [(2, Ok(12))]);
    let applied = node.batches.iter().flat_map(|batch| &batch.entries).filter(|entry| entry.index > 11);
    assert_eq!(applied.map(|entry| entry.index).collect::<Vec<_>>(), [12]);
}

#[test]
fn s15_a_command_of_a_forgotten_session_goes_into_a_new_one_if_it_was_certainly_not_applied() {
    for in_doubt in [false, true] {
        let mut node = Node::following();
        node.core.local.config.max_sessions = 1;
        node.core.pipeline.sessions = crate::apply::sessions::Sessions::new(1, 9);
        let mut node = node.with_session();
        node.call([2], None);
        let first = std::mem::take(&mut node.sent);
        if in_doubt {
            // Nobody knows whether an earlier sending was applied.
            node.core.requests.own_session_overtaken();
        }
        node.append(3, [session_of_another()].into_iter().chain(first.iter().map(entry)).collect());
        if in_doubt {
            assert_eq!(node.ended, [(2, Err((ErrorCode::SessionExpired, Committed::Unknown)))]);
            continue;
        }
        assert!(node.ended.is_empty() && node.sent.is_empty(), "it waits for a tick");
        node.tick();
        for _ in ["the session", "the command"] {
            let entries = std::mem::take(&mut node.sent).iter().map(entry).collect();
            node.append(3, entries);
        }
        assert_eq!(node.ended, [(2, Ok(15))]);
    }
}

#[test]
fn s15_at_its_deadline_a_command_says_whether_it_was_handed_to_a_leader() {
    let mut node = Node::following().with_session();
    let late = |node: &mut Node| {
        node.now += 1_000_000;
        node.core.begin_turn(node.now, 1);
        node.core.expire();
        node.go_on();
        node.ended.pop()
    };
    node.call([2], Some(1000));
    assert_eq!(late(&mut node), Some((2, Err((ErrorCode::Timeout, Committed::Unknown)))));
    // The leader is lost with the next command, and its successor does not have it.
    node.call([3], Some(500_000));
    node.append(4, vec![Entry::default()]);
    assert_eq!(node.numbers(), [2, 3, 3]);
    node.core.receive(3, message(MessageType::MsgHeartbeat, 3, 5));
    node.go_on();
    node.call([4], Some(1000));
    assert_eq!(late(&mut node), Some((4, Err((ErrorCode::Timeout, Committed::No)))));
}

#[test]
fn s15_a_refused_command_is_sent_again_and_one_that_its_leader_cannot_take_ends() {
    for (code, message) in [(0, ""), (ErrorCode::ProposalTooLarge as i32, "too large")] {
        let mut node = Node::following().with_session();
        node.call([2], None);
        assert_eq!(node.numbers(), [2]);
        let answer = ForwardAnswer { start: 7, number: 3, code, message: message.into(), ..ForwardAnswer::default() };
        node.core.receive_forward_answer(2, answer);
        node.go_on();
        assert_eq!(node.numbers(), [0; 0], "not before the next tick");
        node.tick();
        let refused = code != 0;
        assert_eq!(node.numbers(), if refused { vec![] } else { vec![2] });
        let end = (2, Err((ErrorCode::ProposalTooLarge, Committed::No)));
        assert_eq!(node.ended, if refused { vec![end] } else { vec![] });
    }
}

#[test]
fn s15_a_rejection_is_definite_although_a_snapshot_arrived_while_the_command_waited() {
    use ErrorCode::{ApplyFailed, Overloaded, ProposalTooLarge, QuotaExceeded, ResultLost, Timeout};
    for code in [ApplyFailed, Overloaded, ProposalTooLarge, QuotaExceeded, ResultLost, Timeout] {
        let mut node = Node::following().with_session();
        node.call([2], None);
        let sequence = node.sent.pop().map(|proposal| proposal.sequence);
        node.core.requests.own_session_overtaken();
        let held = ForwardAnswer { start: 7, number: 3, held: true, sequence, ..ForwardAnswer::default() };
        let answer = ForwardAnswer { code: code as i32, message: "no".into(), lasting: true, ..held };
        node.core.receive_forward_answer(2, answer);
        let errors = node.core.poll().completions.into_iter().filter_map(|done| done.result.err());
        let errors: Vec<_> = errors.map(|error| (error.code, error.committed, error.message)).collect();
        assert_eq!(errors, [(code, Committed::No, "no".to_owned())]);
    }
}

#[test]
fn s15_a_command_that_a_snapshot_may_include_is_sent_to_the_next_leader_as_a_retry() {
    for overtaken in [false, true] {
        let mut node = Node::following().with_session();
        node.call([2], None);
        node.sent.clear();
        if overtaken {
            node.core.requests.own_session_overtaken();
        }
        node.append(4, vec![Entry::default()]);
        let retries: Vec<bool> = node.sent.iter().filter_map(|it| it.place).map(|place| place.retry).collect();
        assert_eq!(retries, [overtaken]);
    }
}

#[test]
fn a_withdrawn_command_is_not_sent_again_and_makes_room_for_the_next() {
    let mut node = Node::following().with_session();
    node.call(2..4, None);
    assert_eq!(node.numbers(), [2, 3]);
    node.core.withdraw(&HashSet::from([2]));
    node.core.receive(2, message(MessageType::MsgHeartbeat, 2, 4));
    node.go_on();
    assert_eq!(std::mem::take(&mut node.ended), [(2, Err((ErrorCode::Closed, Committed::Unknown)))]);
    node.append(4, vec![Entry::default()]);
    let places: Vec<_> = node.sent.iter().filter_map(|sent| sent.place).collect();
    assert_eq!(places.iter().map(|place| (place.sequence, place.first_open)).collect::<Vec<_>>(), [(3, 3)]);
}

/// Command 2 stays open, so `first_open` does not protect command 4 from the withdrawn command 3.
#[test]
fn a_leader_drops_a_withdrawn_command_that_arrives_after_a_later_one() {
    let mut member = Node::following().with_session().core;
    let forward = |token| {
        member.withdraw(&HashSet::from([3]));
        member.propose_in_session(vec![(token, "x".into())], None);
        forwarded(&mut member).remove(0)
    };
    let [_, withdrawn, later] = [2, 3, 4].map(forward);
    assert_eq!(later.proposals[0].place.map(|place| (place.sequence, place.first_open)), Some((4, 2)));

    let mut leader = leader(3, true);
    let (term, before) = (leader.consensus.term(), leader.consensus.last_index());
    for forward in [later, withdrawn] {
        leader.receive_forward(3, Forward { term, to_start: 7, ..forward });
        assert_eq!(leader.consensus.last_index(), before + 1);
    }
}

#[test]
fn as_many_commands_as_a_session_keeps_apart_are_under_way_at_a_time() {
    let mut node = Node::following().with_session();
    node.call(2..2 * SESSION_WINDOW, None);
    let first = std::mem::take(&mut node.sent);
    assert_eq!(first.len() as u64, SESSION_WINDOW);
    node.append(3, first[1..].iter().map(entry).collect());
    assert_eq!(node.numbers(), [0; 0], "the oldest one is not done");
    node.append(3, first[..1].iter().map(entry).collect());
    assert_eq!(node.numbers().len() as u64, SESSION_WINDOW - 2);
}

/// The program that proposed a command gets the outcome from the state machine beside it, as for
/// every other proposal. Other nodes keep the outcome for a node that missed the entry.
#[test]
fn the_outcome_of_a_command_is_kept_on_every_node_but_its_own() {
    let mut node = Node::new(lone_leader());
    node.call([5], None);
    assert_eq!(node.ended, [(5, Ok(12))]);
    let [batch] = node.batches.as_slice() else { panic!("{:?}", node.batches) };
    assert_eq!(batch.entries.iter().map(|entry| (entry.wanted, entry.token)).collect::<Vec<_>>(), [(true, 5)]);

    let mut other = Node::following();
    let open = session_of_another();
    let session = opened_session(10, Context::of(&open).unwrap().origin);
    let origin = Origin { node: 3, start: 5, sequence: 2 };
    let mut context = Context { kind: EntryKind::CommandInSession, time_us: 0, origin }.encode();
    note_session(&mut context, InSession { session, sequence: 1, first_open: 1, attempt: Default::default() });
    other.core.submit(9, Request::Read, None);
    other.append(3, vec![open, Entry { data: "x".into(), context, ..Entry::default() }]);
    let kept = other.batches.iter().flat_map(|batch| &batch.entries).filter(|entry| entry.index == 11);
    assert_eq!(kept.map(|entry| (entry.wanted, entry.token)).collect::<Vec<_>>(), [(true, 0)]);
}

#[test]
fn a_node_that_ends_says_of_each_command_what_is_known() {
    let mut node = Node::following().with_session();
    node.call([2], None);
    node.core.receive(3, message(MessageType::MsgHeartbeat, 3, 4));
    node.go_on();
    node.call([3], None);
    node.core.close();
    node.go_on();
    let closed = |committed| Err((ErrorCode::Closed, committed));
    assert_eq!(node.ended, [(2, closed(Committed::Unknown)), (3, closed(Committed::No))]);
}
