//! Performs and records acts, whether they come from a generator, a script or a scenario.

use std::collections::HashSet;

use raftify_core::types::request::{AdminCommand, MemberChange, Request};

use super::act::{Act, Alter, Step};
use super::client_state::{Op, Retry, SENDINGS};
use super::world::World;

impl World {
    /// Performs an act and records it. Everything that comes from outside passes through here.
    pub fn perform(&mut self, act: Act) {
        self.tell(|| format!("# {act:?}"));
        if act.is_fault() {
            self.fault(&act);
        } else {
            self.client(&act);
        }
        let at = self.now;
        self.steps.push(Step { at, act });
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
            Act::ProposeBatch { node, first, count } => {
                self.clients.next_command = self.clients.next_command.max(first + count - 1);
                self.propose_batch(node, first..first + count);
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
}
