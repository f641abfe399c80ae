//! A client's connections end while the commands of its session wait on the leader (S39, admission). The client resends
//! them in order on each new connection, and the cluster must apply them in that order. The same holds for a member's own
//! session, when its stream to the leader ends.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raftify_core::ErrorCode;
use raftify_core::types::budget::{Account, Budget};
use raftify_core::types::request::{Attempt, InSession, Reply, Request, Token};

use crate::departures::{applied, started};
use crate::restarts::ask;
use crate::sim::client_state::Op;
use crate::sim::draws::mix;
use crate::sim::machine::{self, SCRIPTED};
use crate::sim::run::finish;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

const LEADER: u64 = 1;
const FOLLOWER: u64 = 2;
const COUNT: u64 = 200;
const COST: u64 = 8 * MILLI;
/// How many commands a node reads in one turn. Their forward takes more than one packet.
const CHUNK: usize = 40;

struct Connection {
    node: u64,
    account: Account,
    /// The commands that the client has sent, and the node has yet to read.
    unread: VecDeque<InSession>,
    /// The sequence number of each call that the node has read.
    calls: BTreeMap<Token, u64>,
    /// When the node ends each call. A client in another language may limit its attempts that way.
    attempt_timeout: Option<u64>,
}

/// A session with [`COUNT`] concurrent commands.
struct Client {
    world: World,
    budget: Budget,
    session: u64,
    /// The command with sequence number `n` is `base + n`.
    base: u64,
    unanswered: BTreeSet<u64>,
    is_resending: bool,
}

impl Client {
    fn new(seed: u64) -> Self {
        let mut world = started(seed);
        let Ok(Reply::Session(session)) = ask(&mut world, LEADER, Request::OpenSession) else { panic!("no session") };
        let base = SCRIPTED + world.clients.next_scripted;
        world.clients.next_scripted += COUNT;
        for command in base + 1..=base + COUNT {
            world.clients.costs.insert(command, COST);
            world.oracle.history.write(command);
        }
        let budget = Budget::for_replies(u64::MAX);
        Client { world, budget, session, base, unanswered: (1..=COUNT).collect(), is_resending: false }
    }

    /// Sends the unanswered commands on a new connection.
    fn connect(&mut self, node: u64) -> Connection {
        let attempt = Attempt { retry: std::mem::replace(&mut self.is_resending, true), ..Attempt::default() };
        let first_open = self.unanswered.first().copied().unwrap_or(0);
        let place = |sequence: &u64| InSession { session: self.session, sequence: *sequence, first_open, attempt };
        let unread = self.unanswered.iter().map(place).collect();
        Connection { node, account: self.budget.account(), unread, calls: BTreeMap::new(), attempt_timeout: None }
    }

    /// Lets the node read some commands.
    fn read(&mut self, connection: &mut Connection, count: usize) {
        for place in connection.unread.drain(..count.min(connection.unread.len())) {
            let request = Request::ProposeInSession(place, machine::encode(self.base + place.sequence, 0).into());
            let token = self.world.ask_by(connection.node, Op::Other, None, |core, token| {
                core.submit_for(&connection.account, token, request, connection.attempt_timeout)
            });
            connection.calls.insert(token.unwrap(), place.sequence);
        }
        self.world.run_for(MILLI);
    }

    fn receive_replies(&mut self, connection: &Connection) {
        for (token, sequence) in &connection.calls {
            let Some(result) = self.world.result(*token) else { continue };
            assert!(result.as_ref().err().is_none_or(|error| error.code == ErrorCode::ApplyFailed), "{result:?}");
            self.unanswered.remove(sequence);
        }
    }

    /// Lets the node notice that the connection has ended.
    fn end(&mut self, connection: Connection) {
        let tokens: Vec<Token> = connection.calls.into_keys().collect();
        self.world.forget_calls(connection.node, &[connection.account], &tokens);
    }

    /// Holds up a follower's forwards, but not its reports.
    fn delay_forwards(&mut self, node: u64, by: u64) {
        self.world.network.drops_large.insert((node, LEADER), self.world.now + by);
    }

    /// Returns the sequence numbers in the order in which they were applied.
    fn applied(&self) -> Vec<u64> {
        let sequences = applied(&self.world, LEADER).iter().filter_map(|command| command.checked_sub(self.base));
        sequences.filter(|sequence| (1..=COUNT).contains(sequence)).collect()
    }

    fn assert_completes_in_order(mut self, mut connection: Connection, case: impl std::fmt::Debug) {
        self.read(&mut connection, usize::MAX);
        self.world.run_for(5 * SECOND);
        self.receive_replies(&connection);

        let applied = self.applied();
        assert!(applied.iter().copied().eq(1..=COUNT), "{case:?}: {applied:?}");
        assert!(self.unanswered.is_empty(), "{case:?}: {:?}", self.unanswered);
        finish(&mut self.world);
    }
}

#[test]
fn s39_a_forward_that_arrives_after_its_client_has_gone_does_not_pass_the_dropped_commands() {
    // After the longer delay, the log has room for a short forward.
    for (delay, late_count) in [(50 * MILLI, 100), (900 * MILLI, 100), (900 * MILLI, 3)] {
        let mut client = Client::new(1);
        let mut first = client.connect(2);
        client.read(&mut first, 100);
        client.world.run_for(10 * MILLI);

        // The late commands wait behind a large forward of another caller.
        client.delay_forwards(2, delay);
        client.world.clients.next_scripted += 1;
        let other = SCRIPTED + client.world.clients.next_scripted;
        client.world.oracle.history.write(other);
        let large = Request::Propose(machine::encode(other, 2000).into());
        client.world.ask(2, Op::Other, large, None);
        client.world.run_for(MILLI);
        client.read(&mut first, late_count);
        client.end(first);
        client.world.run_for(delay + 50 * MILLI);

        let second = client.connect(2);
        client.assert_completes_in_order(second, (delay, late_count));
    }
}

#[test]
fn s39_the_end_of_a_connection_drops_no_command_that_another_has_sent_too() {
    for (old_node, new_node) in [(1, 1), (2, 1), (2, 2), (2, 3)] {
        let mut client = Client::new(1);
        let (mut old, mut new) = (client.connect(old_node), client.connect(new_node));
        client.read(&mut new, usize::MAX);
        client.world.run_for(10 * MILLI);
        client.read(&mut old, 60);
        client.world.run_for(10 * MILLI);
        client.end(old);

        client.assert_completes_in_order(new, (old_node, new_node));
    }
}

#[test]
fn s39_a_copy_from_a_silent_member_does_not_keep_the_commands_of_a_client_that_has_gone() {
    let mut client = Client::new(1);
    client.world.clients.costs.values_mut().for_each(|cost| *cost = 5 * COST);
    let mut first = client.connect(2);
    client.read(&mut first, usize::MAX);
    client.world.run_for(10 * MILLI);
    client.world.cut_off(2);
    client.world.run_for(3 * SECOND);

    let mut second = client.connect(LEADER);
    client.read(&mut second, usize::MAX);
    client.end(second);
    client.world.run_for(10 * SECOND);
    assert!(client.applied().len() < 100, "{:?}", client.applied());
}

#[test]
fn s39_an_attempt_that_has_timed_out_does_not_keep_a_cancelled_command() {
    for (old_node, new_node) in [(1, 2), (2, 1), (2, 2), (2, 3)] {
        let mut client = Client::new(1);
        client.world.clients.costs.values_mut().for_each(|cost| *cost = 5 * COST);
        let mut old = Connection { attempt_timeout: Some(SECOND), ..client.connect(old_node) };
        client.read(&mut old, usize::MAX);
        client.world.run_for(SECOND + 100 * MILLI);

        // Both connections stay open.
        let mut new = client.connect(new_node);
        client.read(&mut new, usize::MAX);
        client.world.run_for(10 * MILLI);
        let tokens: Vec<Token> = new.calls.into_keys().collect();
        client.world.forget_calls(new_node, &[], &tokens);

        client.world.run_for(10 * SECOND);
        assert!(client.applied().len() < 100, "{old_node} {new_node}: {:?}", client.applied());
    }
}

fn seeds() -> impl Iterator<Item = u64> {
    (crate::base()..).take(crate::number("RAFTIFY_SIM_SEEDS").unwrap_or(20.0) as usize)
}

/// Returns a function that draws a number below its argument.
fn draws(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut drawn = 0;
    move |count| {
        drawn += 1;
        mix(mix(seed, drawn), 1) % count
    }
}

#[test]
fn s39_a_session_keeps_its_order_whenever_the_leader_hears_of_its_connections() {
    for seed in seeds() {
        let mut draw = draws(seed);
        let mut client = Client::new(seed);
        let mut current = client.connect(1 + draw(3));
        // The client has given these up, and their nodes have yet to notice.
        let mut broken: Vec<Connection> = Vec::new();

        for _ in 0..60 {
            let at = draw(broken.len().max(1) as u64) as usize;
            match draw(12) {
                0..=3 => client.read(&mut current, CHUNK),
                4 | 5 if !broken.is_empty() => client.read(&mut broken[at], CHUNK),
                6 | 7 if !broken.is_empty() => client.end(broken.remove(at)),
                8 => {
                    client.receive_replies(&current);
                    let next = client.connect(1 + draw(3));
                    broken.push(std::mem::replace(&mut current, next));
                }
                9 => client.delay_forwards(2 + draw(2), draw(300) * MILLI),
                _ => client.world.run_for(draw(100) * MILLI),
            }
        }
        broken.into_iter().for_each(|connection| client.end(connection));
        if draw(3) > 0 {
            client.assert_completes_in_order(current, seed);
            continue;
        }

        // The client dies. What was logged by then is applied, and nothing else.
        client.end(current);
        client.world.run_for(SECOND);
        let applied = client.applied();
        client.world.run_for(5 * SECOND);
        assert!(client.applied().into_iter().eq(1..=applied.len() as u64), "{seed}: {:?}", client.applied());
        finish(&mut client.world);
    }
}

/// A follower whose application makes concurrent calls in the node's own session.
struct Member {
    world: World,
    commands: Vec<u64>,
}

impl Member {
    fn new(seed: u64) -> Self {
        let mut member = Member { world: started(seed), commands: Vec::new() };
        member.call(1);
        member.world.run_for(SECOND);
        member
    }

    fn call(&mut self, count: u64) {
        for _ in 0..count {
            let (_, command) = self.world.propose_in_own_session(FOLLOWER, None).unwrap();
            self.world.clients.costs.insert(command, COST);
            self.commands.push(command);
        }
        self.world.run_for(MILLI);
    }

    /// Ends the stream to the leader while `queued` calls are in its send queue. The transport hands those back only
    /// after `later` more calls.
    fn lose_stream(&mut self, queued: u64, later: u64) {
        let (at, link) = (self.world.place(FOLLOWER).unwrap(), (FOLLOWER, LEADER));
        self.world.network.stuck_forwards.insert(link, Vec::new());
        self.call(queued);
        self.world.hang_up(at, LEADER);
        self.call(later);

        for number in self.world.network.stuck_forwards.remove(&link).unwrap() {
            self.world.life(at).unwrap().core.forward_not_sent(number);
        }
        self.world.wake(at);
    }

    fn reconnect(&mut self) {
        self.world.redial(self.world.place(FOLLOWER).unwrap());
    }

    fn assert_completes_in_order(mut self, case: impl std::fmt::Debug) {
        self.world.run_for(10 * SECOND);
        let position = |command: &u64| self.commands.iter().position(|own| own == command);
        let applied: Vec<usize> = applied(&self.world, FOLLOWER).iter().filter_map(position).collect();
        assert!(applied.iter().copied().eq(0..self.commands.len()), "{case:?}: {applied:?}");

        self.world.network.cut.clear();
        self.reconnect();
        finish(&mut self.world);
    }
}

#[test]
fn s39_a_call_of_a_member_does_not_pass_one_that_never_left() {
    // The stream returns before the next tick, or after it.
    for outage in [0, 300 * MILLI] {
        let mut member = Member::new(1);
        // An unanswered forward holds up new ones until the stream returns.
        member.world.network.cut.insert((FOLLOWER, LEADER));
        member.call(3);
        member.lose_stream(3, 3);
        member.world.network.cut.clear();
        member.world.run_for(outage);
        member.reconnect();
        member.assert_completes_in_order(outage);
    }
}

#[test]
fn s39_a_call_of_a_member_does_not_pass_one_that_was_lost_with_the_leader() {
    let mut member = Member::new(1);
    member.world.cut_off(LEADER);
    member.call(3);
    member.lose_stream(0, 3);
    member.assert_completes_in_order(());
}

#[test]
fn s39_the_calls_of_a_member_keep_their_order_whenever_its_streams_end() {
    for seed in seeds() {
        let mut draw = draws(seed);
        let mut member = Member::new(seed);
        for _ in 0..30 {
            match draw(8) {
                0..=2 => member.call(1 + draw(20)),
                3 => member.world.reset_stream(FOLLOWER, LEADER),
                4 => member.world.reset_stream(LEADER, FOLLOWER),
                5 => {
                    member.lose_stream(draw(10), draw(10));
                    member.world.run_for(draw(2) * draw(200) * MILLI);
                    member.reconnect();
                }
                _ => member.world.run_for(draw(100) * MILLI),
            }
        }
        if draw(3) == 0 {
            member.world.cut_off(LEADER);
            member.call(draw(10));
            member.lose_stream(draw(10), draw(10));
        }
        member.assert_completes_in_order(seed);
    }
}
