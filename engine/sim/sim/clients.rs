//! The clients. They send requests to any node, remember the answers, and check that the cluster
//! keeps to them.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use raftify_core::types::cluster::ClusterState;
use raftify_core::types::prepare::PrepareMode;
use raftify_core::types::request::{AdminCommand, Completion, MemberChange, Reply, Request, Timeout, Token};
use raftify_core::Core;
use raftify_core::{Committed, Error, ErrorCode};

use super::act::{Act, Alter};
use super::draws::pick;
use super::host::Life;
use super::machine;
use super::sessions::SENDINGS;
use super::world::{Event, Place, Retry, World, MILLI, SECOND};

/// The commands of scenarios, and of the end of a run, are numbered from here on.
pub const SCRIPTED: u64 = 1 << 32;

#[derive(Clone, Debug)]
pub enum Op {
    Propose(Retry),
    /// Opens a session for the client of this command.
    Open(Retry),
    /// A read. Everything up to this index was acknowledged before the read began.
    Read(u64),
    Reserve(String),
    Verify,
    Repair,
    Become,
    Change,
    Transfer,
    /// Sets a version of the state machine.
    Version,
    /// Gives this node another address.
    Move(u64, String),
    Other,
}

#[derive(Clone, Debug)]
struct Pending {
    op: Op,
    at: Place,
    deadline: Option<u64>,
    /// When it was asked and in which term, if it is a command or read and its node knew a leader.
    asked: Option<(u64, u64)>,
    /// Whether the client has gone away, so that nobody looks at the answer.
    gone: bool,
}

#[derive(Default)]
pub struct Clients {
    pending: BTreeMap<Token, Pending>,
    /// Requests whose results the state machine's side has given to the callers, until the core has
    /// heard of that.
    told: BTreeMap<Token, Place>,
    next_token: Token,
    next_command: u64,
    next_scripted: u64,
    next_addr: u64,
    /// The addresses that nodes were asked to move to, or have left, each with the node's id.
    pub moves: Vec<(String, u64)>,
    /// Changes that take a member out of the voting, each with the time until which it may still
    /// take effect. `None` stands for any time, as long as the request has no answer.
    pub removals: BTreeMap<Token, Option<u64>>,
    /// The results, kept for scenarios if `keep` is set.
    pub results: BTreeMap<Token, Result<Reply, Error>>,
    pub keep: bool,
    pub counts: BTreeMap<&'static str, u64>,
}

impl Clients {
    /// Notes that the state machine's side has given out the result of this request.
    pub fn told(&mut self, token: Token, at: Place) {
        self.told.insert(token, at);
    }

    /// Notes that the core has heard of these results. From now on it does not answer these
    /// requests.
    pub fn told_ended(&mut self, tokens: &[Token]) {
        for token in tokens {
            self.told.remove(token);
        }
    }

    /// Whether a request for an id waits for this address.
    pub fn reserves(&self, addr: &str) -> bool {
        self.pending.values().any(|p| matches!(&p.op, Op::Reserve(of) if of == addr))
    }

    /// Whether a request waits at this process.
    pub fn wait_at(&self, at: Place) -> bool {
        self.pending.values().any(|p| p.at == at)
    }

    pub fn is_pending(&self, token: u64) -> bool {
        self.pending.contains_key(&token)
    }
}

impl World {
    pub fn count(&mut self, what: &'static str) {
        *self.clients.counts.entry(what).or_default() += 1;
    }

    /// Sends a request to a node. Returns `None` if the node is not running.
    pub fn ask(&mut self, id: u64, op: Op, request: Request, timeout: Option<u64>) -> Option<Token> {
        self.ask_by(id, op, timeout, |core, token| core.submit(token, request, timeout))
    }

    fn ask_by(
        &mut self,
        id: u64,
        op: Op,
        timeout: Option<u64>,
        submit: impl FnOnce(&mut Core, Token),
    ) -> Option<Token> {
        let at = self.place(id)?;
        self.clients.next_token += 1;
        let token = self.clients.next_token;
        let deadline = timeout.map(|t| self.now + t);
        self.tell(|| format!("client asks node {id} ({token}): {op:?} within {timeout:?}"));
        let positions = self.life(at)?.core.positions();
        let is_timed = positions.leader != 0 && matches!(op, Op::Propose(_) | Op::Open(_) | Op::Read(_));
        let asked = is_timed.then_some((self.now, positions.term));
        self.clients.pending.insert(token, Pending { op, at, deadline, asked, gone: false });
        let life = self.life(at)?;
        submit(&mut life.core, token);
        self.wake(at);
        Some(token)
    }

    /// Proposes a command with a number of its own at this node. Returns the request's token and
    /// the command, so that a scenario can look at the result.
    pub fn propose(&mut self, id: u64, timeout: Option<u64>) -> Option<(Token, u64)> {
        self.propose_next(id, timeout, false)
    }

    /// Proposes a command as [`World::propose`] does, in the node's own session.
    pub fn propose_once(&mut self, id: u64, timeout: Option<u64>) -> Option<(Token, u64)> {
        self.propose_next(id, timeout, true)
    }

    fn propose_next(&mut self, id: u64, timeout: Option<u64>, once: bool) -> Option<(Token, u64)> {
        self.clients.next_scripted += 1;
        let command = SCRIPTED + self.clients.next_scripted;
        let most = self.profile.padding;
        let padding = self.draws.node(id).range(0, most + 1);
        let token = self.propose_command(Retry { once, ..Retry::of(id, command, padding, timeout, 0) })?;
        Some((token, command))
    }

    fn propose_command(&mut self, retry: Retry) -> Option<Token> {
        let Retry { node, command, padding, timeout, once, .. } = retry;
        let data = machine::encode(command, padding as usize).into();
        let token = self.ask_by(node, Op::Propose(retry), timeout, |core, token| match once {
            true => core.propose_once(vec![(token, data)], timeout),
            false => core.submit(token, Request::Propose(data), timeout),
        })?;
        self.oracle.history.write(command);
        if once {
            self.oracle.session_order.member_issues(command, self.place(node)?);
        }
        Some(token)
    }

    pub fn retry(&mut self, retry: Retry) {
        if retry.customer != 0 {
            return if self.turmoil { self.propose_in_session(retry) } else { self.give_up_late(retry) };
        }
        if self.turmoil {
            self.oracle.again(retry.command);
            self.propose_command(retry);
        }
    }

    pub fn read(&mut self, id: u64, timeout: Option<u64>) -> Option<Token> {
        let floor = self.oracle.floor;
        let token = self.ask(id, Op::Read(floor), Request::Read, timeout)?;
        self.oracle.history.read(token);
        Some(token)
    }

    /// Lets a node that was started with a ticket wait until it is a member, unless it is a voter
    /// already.
    pub fn after_start(&mut self, at: Place) {
        let Some(ticket) = self.hosts.get(&at.0).and_then(|h| h.ticket.clone()) else { return };
        let Some(life) = self.life(at) else { return };
        if life.core.cluster().is_voter(at.0) {
            return;
        }
        self.clients.next_token += 1;
        let token = self.clients.next_token;
        let timeout = 3 * SECOND;
        self.clients.pending.insert(
            token,
            Pending { op: Op::Become, at, deadline: Some(self.now + timeout), asked: None, gone: false },
        );
        if let Some(life) = self.life(at) {
            life.core.become_member(token, &ticket, Timeout::After(Duration::from_micros(timeout)));
        }
        self.wake(at);
    }

    pub fn alive(&self) -> Vec<u64> {
        self.hosts.iter().filter(|(_, h)| h.life.is_some()).map(|(id, _)| *id).collect()
    }

    fn anybody(&mut self) -> Option<u64> {
        let alive = self.alive();
        (!alive.is_empty()).then(|| pick(&mut self.draws.clients, &alive))
    }

    /// Draws the next act of a client, and performs it.
    pub fn client_acts(&mut self) {
        if !self.turmoil {
            return;
        }
        let every = self.profile.client_every;
        let wait = self.draws.clients.range(1, 2 * every);
        self.after(wait, Event::Client);
        if let Some(act) = self.draw_request() {
            self.perform(act);
        }
    }

    fn draw_request(&mut self) -> Option<Act> {
        let node = self.anybody()?;
        let [reads, leaders, members, snapshots] = self.profile.shares;
        let most = self.profile.padding;
        let retries = self.profile.retries;
        let rng = &mut self.draws.clients;
        let timeout = if rng.chance(0.1) { None } else { Some(rng.range(20, 2500) * MILLI) };
        let mut share = rng.range(0, 100);
        let mut falls_in = |of: u64| {
            let yes = share < of;
            share = if yes { u64::MAX } else { share - of };
            yes
        };
        if falls_in(reads) {
            return Some(Act::Read { node, timeout });
        }
        if falls_in(leaders) {
            return Some(match rng.range(0, 4) {
                0 => Act::StepDown { node, timeout },
                1 => Act::Transfer { node, to: None, timeout },
                _ => Act::Transfer { node, to: self.anybody(), timeout },
            });
        }
        if falls_in(members) {
            return self.draw_change(node, timeout);
        }
        if falls_in(snapshots) {
            return Some(Act::Snapshot { node, timeout });
        }
        if rng.chance(0.005) {
            return Some(Act::Cancel { node });
        }
        // Some requests are a burst.
        let count = if rng.chance(0.05) { rng.range(2, 40) } else { 1 };
        let padding = rng.range(0, most + 1);
        let first = self.clients.next_command + 1;
        self.clients.next_command += count;
        // The client is computed, not drawn, so that other runs stay the same.
        let customer = if first % 10 < self.profile.sessions { 1 + first % 3 } else { 0 };
        let once = customer == 0 && first / 10 % 10 < self.profile.once;
        // If the session table is smaller than the cluster, members can keep evicting each other's session while the
        // prepare step holds their commands. Only a deadline ends that. The real table has room for thousands.
        let config = &self.profile.config;
        let may_starve = once && config.max_sessions <= 2 && config.prepare != PrepareMode::Never;
        let timeout = timeout.or(may_starve.then_some(20 * SECOND));
        Some(Act::Propose { node, first, count, padding, timeout, retries, customer, once })
    }

    fn draw_change(&mut self, node: u64, timeout: Option<u64>) -> Option<Act> {
        let life = self.hosts.get(&node).and_then(|h| h.life.as_ref())?;
        let cluster = life.core.cluster();
        let members: Vec<u64> = cluster.members().iter().map(|m| m.id).collect();
        let (voters, learners) = (cluster.voters.clone(), cluster.learners.clone());
        if members.is_empty() {
            return None;
        }
        let lost: Vec<u64> = self.hosts.keys().copied().filter(|id| self.is_to_be_replaced(*id)).collect();
        if !lost.is_empty() && self.hosts.len() < 14 && self.draws.clients.chance(0.5) {
            let lost = pick(&mut self.draws.clients, &lost);
            let removes = members.contains(&lost) && self.draws.clients.chance(0.5);
            return Some(match removes {
                true => Act::Change { node, changes: vec![Alter::Remove(lost)], timeout },
                false => Act::Rejoin { node, lost, timeout },
            });
        }
        let waits = |h: &super::host::Host| h.ticket.is_some() && !h.retired && !h.lost;
        let waiting: Vec<u64> =
            self.hosts.iter().filter(|(id, h)| waits(h) && !voters.contains(id)).map(|(id, _)| *id).collect();
        let rng = &mut self.draws.clients;
        let change = |changes: Vec<Alter>| Some(Act::Change { node, changes, timeout });
        match rng.range(0, 10) {
            0..3 if self.hosts.len() < 10 => {
                self.clients.next_addr += 1;
                let addr = format!("joiner:{}", self.clients.next_addr);
                Some(Act::Reserve { node, addr, timeout })
            }
            3..6 if !waiting.is_empty() => {
                let joiner = pick(rng, &waiting);
                let learner = rng.chance(0.2);
                if rng.chance(0.25) {
                    // The member is added by hand. Its directory is recorded when it greets.
                    let addr = self.hosts[&joiner].addr.clone();
                    return change(vec![Alter::Add { id: joiner, addr, learner }]);
                }
                Some(Act::Join { node, joiner, learner, timeout })
            }
            3..7 if rng.chance(0.3) => {
                let moves = pick(rng, &members);
                self.clients.next_addr += 1;
                let addr = format!("moved:{}", self.clients.next_addr);
                self.hosts.get(&moves).is_some_and(|h| !h.lost).then_some(Act::Move { node, moves, addr, timeout })
            }
            7 if !learners.is_empty() => change(vec![Alter::Promote(pick(rng, &learners))]),
            8 if voters.len() > 2 => change(vec![Alter::Demote(pick(rng, &voters))]),
            9 if voters.len() > 2 => {
                if rng.chance(0.3) {
                    return Some(Act::Leave { node, timeout });
                }
                let mut changes = vec![Alter::Remove(pick(rng, &members))];
                if rng.chance(0.3) {
                    // Several changes at once take joint consensus.
                    let other = pick(rng, &members);
                    if changes[0] != Alter::Remove(other) {
                        changes.push(Alter::Demote(other));
                    }
                }
                change(changes)
            }
            _ => None,
        }
    }

    /// Carries out the request of a client.
    pub fn client(&mut self, act: &Act) {
        match act.clone() {
            Act::Propose { node, first, count, padding, timeout, retries, customer, once } => {
                self.clients.next_command = self.clients.next_command.max(first + count - 1);
                for command in first..first + count {
                    let retry = Retry { once, ..Retry::of(node, command, padding, timeout, retries) };
                    if customer == 0 {
                        self.propose_command(retry);
                        continue;
                    }
                    let retry = Retry { left: SENDINGS, customer, ..retry };
                    if command.is_multiple_of(13) {
                        self.close_session(&retry);
                    }
                    self.propose_in_session(retry);
                }
            }
            Act::Read { node, timeout } => {
                self.read(node, timeout);
            }
            Act::Cancel { node } => {
                let mut given_up = HashSet::new();
                for (token, pending) in self.clients.pending.iter_mut().filter(|(_, p)| p.at.0 == node) {
                    let in_session = matches!(pending.op, Op::Propose(asked) if asked.customer != 0);
                    if !pending.gone && !in_session && matches!(pending.op, Op::Propose(_) | Op::Read(_)) {
                        pending.gone = true;
                        self.oracle.history.forget(*token);
                        if matches!(pending.op, Op::Propose(asked) if asked.once) {
                            given_up.insert(*token);
                        }
                    }
                }
                if let Some(at) = self.place(node).filter(|_| !given_up.is_empty()) {
                    if let Some(life) = self.life(at) {
                        life.core.withdraw(&given_up);
                    }
                    self.wake(at);
                }
            }
            Act::Snapshot { node, timeout } => {
                self.ask(node, Op::Other, Request::Snapshot, timeout);
            }
            Act::Transfer { node, to, timeout } => {
                self.ask(node, Op::Transfer, Request::TransferLeader(to), timeout);
            }
            Act::StepDown { node, timeout } => {
                self.ask(node, Op::Other, Request::StepDown, timeout);
            }
            Act::Reserve { node, addr, timeout } => {
                self.ask(node, Op::Reserve(addr.clone()), Request::ReserveId { addr }, timeout);
            }
            Act::Join { node, joiner, learner, timeout } => {
                self.join(node, joiner, learner, timeout);
            }
            Act::Change { node, changes, timeout } if self.is_sane(&changes) => {
                let removes = changes.iter().any(|c| matches!(c, Alter::Remove(_) | Alter::Demote(_)));
                let changes = changes.iter().map(Alter::change).collect();
                let token = self.ask(node, Op::Change, Request::ChangeMembers(changes), timeout);
                self.clients.removals.extend(token.filter(|_| removes).map(|token| (token, None)));
            }
            Act::Leave { node, timeout } if !self.has_lost_voters() => {
                let token = self.ask(node, Op::Change, Request::Leave, timeout);
                self.clients.removals.extend(token.map(|token| (token, None)));
            }
            Act::Change { .. } | Act::Leave { .. } => {}
            Act::Rejoin { node, lost, timeout } => self.rejoin(node, lost, timeout),
            Act::Move { node, moves, addr, timeout } => {
                self.clients.moves.push((addr.clone(), moves));
                let changes = vec![MemberChange::UpdateAddress { id: moves, addr: addr.clone() }];
                self.ask(node, Op::Move(moves, addr), Request::ChangeMembers(changes), timeout);
            }
            Act::SetVersion { node, version, timeout } => {
                self.ask(node, Op::Version, Request::Admin(AdminCommand::SetVersion(version)), timeout);
            }
            Act::Verify { node } => {
                self.ask(node, Op::Verify, Request::Admin(AdminCommand::Verify), Some(2_000_000));
            }
            Act::Repair { node, source } => drop(self.ask_repair(node, source)),
            Act::Corrupt { node } => {
                if let Some(life) = self.hosts.get_mut(&node).and_then(|host| host.life.as_mut()) {
                    life.machine.taint = self.now;
                }
            }
            fault => panic!("{fault:?} is nothing that a client does"),
        }
    }

    pub fn ask_repair(&mut self, node: u64, source: u64) -> Option<Token> {
        self.ask(node, Op::Repair, Request::Admin(AdminCommand::Repair(source)), Some(2_000_000))
    }

    pub fn join(&mut self, via: u64, joiner: u64, learner: bool, timeout: Option<u64>) -> Option<Token> {
        let host = self.hosts.get(&joiner)?;
        let addr = host.addr.clone();
        let directory = host.disk.synced.identity.directory.to_bytes();
        let (versions, format) = (host.known(), host.format);
        self.ask(via, Op::Change, Request::Join { id: joiner, addr, directory, learner, versions, format }, timeout)
    }

    pub fn completed(&mut self, at: Place, completion: Completion) {
        let Completion { token, result } = completion;
        self.tell(|| format!("node {} answers ({token}): {result:?}", at.0));
        if self.clients.told.contains_key(&token) {
            self.count("results told that came again");
            // The request ended before the core heard that the caller has the result. The core may
            // report any error, but neither a second result nor that the command was certainly not
            // done.
            assert!(
                result.as_ref().is_err_and(|e| e.committed != Committed::No),
                "VIOLATION: node {} says of what it has applied, and told the caller: {result:?}",
                at.0
            );
            return;
        }
        let Some(pending) = self.clients.pending.remove(&token) else {
            panic!("VIOLATION: node {} answers request {token}, which is not pending: {result:?}", at.0);
        };
        assert_eq!(pending.at, at, "VIOLATION: request {token} is answered by somebody else");
        if let Some(deadline) = pending.deadline {
            let excused = self.hosts[&at.0].late_until.max(deadline) + deadline / 4;
            assert!(self.now <= excused, "VIOLATION: request {token} ended {} µs late", self.now - deadline);
        }
        if let Some((asked_at, term)) = pending.asked {
            self.check_recovery(token, asked_at, term);
        }
        match &result {
            Err(error) if error.committed != Committed::No => self.may_have_removed(token),
            _ => drop(self.clients.removals.remove(&token)),
        }
        if let Op::Propose(Retry { command, once: true, customer: 0, .. }) = pending.op {
            self.oracle.session_order.member_ends(command);
        }
        if pending.gone {
            self.count("cancelled");
            return;
        }
        match pending.op {
            Op::Propose(asked) if self.ended_unlogged(asked, &result) => {}
            Op::Propose(asked) if asked.customer != 0 => self.ended_in_session(asked, Some(&result)),
            Op::Propose(asked) => self.proposal_ended(asked, &result),
            Op::Open(asked) => match &result {
                Ok(Reply::Session(session)) => self.session_opened(asked, Some(*session)),
                Ok(other) => panic!("VIOLATION: a session is answered with {other:?}"),
                Err(_) => self.session_opened(asked, None),
            },
            Op::Read(floor) => match &result {
                Ok(Reply::ReadIndex(index)) => {
                    let seen = self.hosts[&at.0].life.as_ref().map(|l| l.machine.last);
                    self.oracle.history.read_done(token, &seen.unwrap_or_default());
                    assert!(
                        *index >= floor,
                        "VIOLATION: stale read at node {}: it saw {index}, and {floor} was acknowledged before",
                        at.0
                    );
                    let machine = self.hosts[&at.0].life.as_ref().map_or(0, |l| l.machine.applied);
                    self.oracle.floor = self.oracle.floor.max(*index).max(machine);
                    self.count("reads");
                }
                Ok(other) => panic!("VIOLATION: a read is answered with {other:?}"),
                Err(error) => {
                    assert_eq!(error.committed, Committed::No, "VIOLATION: a read whose outcome is {error:?}");
                    self.oracle.history.forget(token);
                    self.count("reads refused");
                }
            },
            Op::Reserve(addr) => {
                if let Ok(Reply::Ticket(ticket)) = &result {
                    let id = ticket.reserved_id;
                    if let Some(member) = self.hosts.get(&id) {
                        // The address belongs to a member, as far as the node that was asked knows.
                        // Any node may say so; otherwise a member could not start while the others
                        // wait for it. A node that lags may name a member that is gone, whom no
                        // node accepts (seed 7002045). A member may also be removed by a later
                        // entry of the same batch (seed 12503244).
                        let known = |life: &Life| life.core.cluster().member_at(&addr).is_some_and(|m| m.id == id);
                        let is_told = self.hosts[&at.0].life.as_ref().is_some_and(known);
                        let is_lost_there = member.addr == addr && member.lost;
                        assert!(is_told || is_lost_there, "VIOLATION: id {id} is reserved twice (S12)");
                        return self.count("ids that members at the address have");
                    }
                    // The lost member at this address is no longer there, and is not replaced a
                    // second time.
                    let before = self.hosts.values_mut().filter(|h| h.lost && h.addr == addr);
                    before.for_each(|h| h.addr.clear());
                    self.add_host(id, addr, ClusterState::default());
                    self.hosts.get_mut(&id).expect("just added").ticket = Some(ticket.clone());
                    let wait = self.draws.node(id).range(0, 50 * MILLI);
                    self.after(wait, Event::Restart(id));
                    self.count("ids reserved");
                }
            }
            // Whether the change is done, not done or unknown, the node moves. The others believe
            // the address in its greeting until the log agrees.
            Op::Move(id, addr) => {
                self.count("moves");
                self.after(0, Event::Move(id, addr));
            }
            Op::Become if result.is_ok() => self.count("members joined"),
            Op::Change if result.is_ok() => self.count("membership changes"),
            Op::Transfer if result.is_ok() => self.count("transfers"),
            Op::Repair if result.is_ok() => self.count("repairs"),
            Op::Version if result.is_ok() => self.count("versions set"),
            _ => {}
        }
        if self.clients.keep {
            self.clients.results.insert(token, result);
        }
    }

    /// Starts the machine again under another address.
    pub fn relocate(&mut self, id: u64, addr: String) {
        if !self.turmoil {
            return;
        }
        if self.hosts.get(&id).is_none_or(|h| h.lost || h.retired) {
            return;
        }
        self.kill(id, false);
        if let Some(host) = self.hosts.get_mut(&id) {
            let old = std::mem::replace(&mut host.addr, addr.clone());
            self.addrs.remove(&old);
            self.clients.moves.push((old, id));
            self.addrs.insert(addr, id);
        }
        self.after(10 * MILLI, Event::Restart(id));
    }

    fn proposal_ended(&mut self, asked: Retry, result: &Result<Reply, Error>) {
        let command = asked.command;
        if asked.once {
            self.count(match result {
                Ok(_) => "proposals that count once: done",
                Err(error) if error.code == ErrorCode::SessionExpired => "proposals that count once: session expired",
                Err(error) => match error.committed {
                    Committed::Yes => "proposals that count once: committed",
                    Committed::No => "proposals that count once: not done",
                    Committed::Unknown => "proposals that count once: unknown",
                },
            });
        }
        match result {
            Ok(Reply::Applied { index, data, .. }) => {
                assert!(!machine::raises(command), "VIOLATION: command {command} raised and its caller was not told");
                self.oracle.done(command, *index, machine::decode(data));
                self.count("proposals done");
            }
            Err(error) if error.code == ErrorCode::ApplyFailed => {
                let position = error.message.parse().expect("the position it raised at");
                self.oracle.done(command, error.index.expect("an index"), position);
                self.count("proposals done");
            }
            Err(error) => match error.committed {
                Committed::Yes => {
                    self.oracle.promise(command);
                    self.count("proposals committed, result lost");
                }
                Committed::No => {
                    self.oracle.never(command);
                    self.count("proposals not done");
                    if asked.left > 0 {
                        // The command is proposed at another node.
                        let alive = self.alive();
                        let node = alive.iter().copied().find(|id| *id > asked.node).or(alive.first().copied());
                        let node = node.unwrap_or(asked.node);
                        self.after(5 * MILLI, Event::Retry(Retry { node, left: asked.left - 1, ..asked }));
                    }
                }
                Committed::Unknown => self.count("proposals unknown"),
            },
            Ok(other) => panic!("VIOLATION: a proposal is answered with {other:?}"),
        }
    }

    /// Notes that the process has died. Its callers get no answer.
    pub fn clients_lost(&mut self, id: u64, life: u64) {
        self.clients.told.retain(|_, at| *at != (id, life));
        let of_this = self.clients.pending.iter().filter(|(_, p)| p.at == (id, life));
        let tokens: Vec<Token> = of_this.map(|(token, _)| *token).collect();
        for token in tokens {
            self.may_have_removed(token);
            // A client with a session knows that no answer will come, and sends its command to
            // another node.
            match self.clients.pending.remove(&token) {
                Some(Pending { op: Op::Propose(asked), gone: false, .. }) if asked.customer != 0 => {
                    self.ended_in_session(asked, None);
                }
                Some(Pending { op: Op::Open(asked), .. }) => self.session_opened(asked, None),
                _ => {}
            }
        }
    }

    /// Returns the requests at these nodes that have no answer.
    pub fn pending_at(&self, ids: &[u64]) -> Vec<String> {
        self.pending_that(ids, |_| true)
    }

    /// Returns the same without the requests that may wait for ever: changes of members without a
    /// deadline, if a member is lost. They may wait for the lost member, for example until it can
    /// be promoted.
    pub fn unended_at(&self, ids: &[u64]) -> Vec<String> {
        let lost = self.has_lost_members();
        self.pending_that(ids, |p| !lost || p.deadline.is_some() || !matches!(p.op, Op::Change))
    }

    fn pending_that(&self, ids: &[u64], counts: impl Fn(&Pending) -> bool) -> Vec<String> {
        let pending = self.clients.pending.iter().filter(|(_, p)| ids.contains(&p.at.0) && counts(p));
        let told = self.clients.told.iter().filter(|(_, at)| ids.contains(&at.0));
        let pending = pending.map(|(token, p)| format!("{token}: {p:?}"));
        pending.chain(told.map(|(token, at)| format!("{token}: told {at:?}"))).collect()
    }

    pub fn result(&self, token: Token) -> Option<&Result<Reply, Error>> {
        self.clients.results.get(&token)
    }
}
