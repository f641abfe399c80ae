//! Sends the requests of clients to nodes, and looks up their results.

use raftify_core::types::budget::Account;
use raftify_core::types::request::{AdminCommand, InSession, Reply, Request, Token};
use raftify_core::{Core, Error};

use super::client_state::{Op, Pending, Retry};
use super::machine::{self, SCRIPTED};
use super::world::World;

impl World {
    /// Sends a request to a node. Returns `None` if the node is not running.
    pub fn ask(&mut self, id: u64, op: Op, request: Request, timeout: Option<u64>) -> Option<Token> {
        self.ask_by(id, op, timeout, |core, token| core.submit(token, request, timeout))
    }

    pub fn ask_by(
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
    pub fn propose_in_own_session(&mut self, id: u64, timeout: Option<u64>) -> Option<(Token, u64)> {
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

    pub(super) fn propose_command(&mut self, retry: Retry) -> Option<Token> {
        let Retry { node, command, padding, timeout, once, .. } = retry;
        let data = machine::encode(command, padding as usize).into();
        let token = self.ask_by(node, Op::Propose(retry), timeout, |core, token| match once {
            true => core.propose_in_session(vec![(token, data)], timeout),
            false => core.submit(token, Request::Propose(data), timeout),
        })?;
        self.oracle.history.write(command);
        if once {
            self.oracle.session_order.member_issues(command, self.place(node)?);
        }
        Some(token)
    }

    /// Proposes a command as [`World::propose`] does, on a client's connection and possibly in its session.
    pub fn propose_for(&mut self, client: &Account, id: u64, place: Option<InSession>) -> Option<(Token, u64)> {
        self.clients.next_scripted += 1;
        let command = SCRIPTED + self.clients.next_scripted;
        let data = machine::encode(command, 0).into();
        let request = match place {
            Some(place) => Request::ProposeInSession(place, data),
            None => Request::Propose(data),
        };
        let op = Op::Propose(Retry::of(id, command, 0, None, 0));
        let token = self.ask_by(id, op, None, |core, token| core.submit_for(client, token, request, None))?;
        self.oracle.history.write(command);
        Some((token, command))
    }

    /// Changes a setting of a running node, as its application would.
    pub fn change_setting(&mut self, id: u64, name: &str, value: &str) {
        let life = self.place(id).and_then(|at| self.life(at)).expect("a running node");
        life.config.change(name, value).expect("a valid setting");
        life.core.set_config(life.config.clone());
    }

    pub(super) fn propose_batch(&mut self, node: u64, commands: std::ops::Range<u64>) -> Option<()> {
        let timeout = Some(2_000_000);
        let mut batch = Vec::new();
        for command in commands {
            let op = Op::Propose(Retry::of(node, command, 0, timeout, 0));
            self.ask_by(node, op, timeout, |_, token| batch.push((token, machine::encode(command, 0).into())))?;
            self.oracle.history.write(command);
        }
        self.life(self.place(node)?)?.core.propose(batch, timeout);
        Some(())
    }

    pub fn read(&mut self, id: u64, timeout: Option<u64>) -> Option<Token> {
        let floor = self.oracle.floor;
        let token = self.ask(id, Op::Read(floor), Request::Read, timeout)?;
        self.oracle.history.read(token);
        Some(token)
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
