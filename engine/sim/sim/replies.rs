//! Checks the replies that clients receive, and retries their commands.
//!
//! An answer without an entry names the state that it came from. That state must be committed, and the answer counts as
//! a read of the command's register in the linearizability check.

use raftify_core::types::cluster::ClusterState;
use raftify_core::types::request::{Completion, Reply, Token};
use raftify_core::{Committed, Error, ErrorCode};

use super::client_state::{Op, Pending, Retry};
use super::event::Event;
use super::host::Life;
use super::machine::{self, IMMEDIATE, SEEN};
use super::units::{MILLI, Place};
use super::world::World;

/// Counts the callers that were told of a rejection, although a healthy state machine applies their command.
pub const FALSE_REJECTIONS: &str = "rejections of commands that succeed elsewhere";

impl World {
    pub fn retry(&mut self, retry: Retry) {
        if retry.customer != 0 {
            return if self.turmoil { self.propose_in_session(retry) } else { self.give_up_late(retry) };
        }
        if self.turmoil {
            self.oracle.again(retry.command);
            self.propose_command(retry);
        }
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
        assert_eq!(pending.at, at, "VIOLATION: request {token} is answered by another node");
        if let Some(deadline) = pending.deadline {
            let excused = self.hosts[&at.0].late_until.max(deadline) + deadline / 4;
            assert!(self.now <= excused, "VIOLATION: request {token} ended {} µs late", self.now - deadline);
        }
        if result.as_ref().is_err_and(Error::is_overload_timeout) {
            self.count("calls rejected for overload");
        }
        let is_rejected =
            result.as_ref().is_err_and(|e| e.code == ErrorCode::ApplyFailed && e.committed == Committed::Yes);
        if is_rejected && matches!(pending.op, Op::Propose(asked) if !machine::raises(asked.command)) {
            self.count(FALSE_REJECTIONS);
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
            // A random client may cancel a request that the scenario is waiting for.
            if self.clients.keep {
                self.clients.results.insert(token, result);
            }
            return;
        }
        let keeps_result = self.clients.keep || matches!(pending.op, Op::Stop);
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
            // the address in its handshake until the log agrees.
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
        if keeps_result {
            self.clients.results.insert(token, result);
        }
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

    /// Checks the result if it is an answer without an entry, and ends its command. Returns whether it is one.
    pub fn ended_unlogged(&mut self, asked: Retry, result: &Result<Reply, Error>) -> bool {
        let seen = match result {
            Ok(Reply::Applied { data, .. }) if data.len() > 8 => String::from_utf8_lossy(data).into_owned(),
            Err(error) if error.code == ErrorCode::QuotaExceeded || error.message.starts_with(SEEN) => {
                let committed = error.committed_after(self.earlier_attempts(&asked));
                // A member that installs a snapshot reports its commands in flight as unknown. The oracle still
                // checks below that the command is never applied.
                let may_be_unknown = asked.once && asked.customer == 0 && error.index.is_none();
                assert!(
                    committed == Committed::No || (may_be_unknown && committed == Committed::Unknown),
                    "VIOLATION: a rejection is not final: {error:?} (S27)"
                );
                self.count(if error.index.is_some() { "rejections logged" } else { "rejections not logged" });
                // An unknown outcome is explained after a semicolon.
                error.message.split(';').next().unwrap_or_default().to_owned()
            }
            _ => return false,
        };
        let numbers = seen.strip_prefix(SEEN).unwrap_or_default().split_whitespace();
        if seen == IMMEDIATE {
            self.count("immediate answers");
        } else if let [position, hash, register] =
            numbers.map(|n| n.parse().expect("a number")).collect::<Vec<u64>>()[..]
        {
            self.oracle.saw_state(asked.command, position, hash);
            self.oracle.history.write_only_read(asked.command, register);
        }
        self.oracle.never(asked.command);
        if let Some(seat) = asked.seat {
            self.give_up(asked, seat);
        }
        true
    }
}
