//! The commands that the leader holds for the prepare step, in arrival order.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::apply::sessions::CommandName;
use crate::clock::Micros;
use crate::requests::Requests;
use crate::types::entry_context::Origin;
use crate::types::entry_kind::EntryKind;
use crate::types::prepare::Proposal;
use crate::types::request::InSession;

/// A request that waits for a held command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiter {
    pub origin: Origin,
    /// The number of the forward that carried it. `None` for a request of this node.
    pub forward: Option<u64>,
}

/// A proposal that is neither logged nor answered.
#[derive(Debug)]
pub(super) struct Held {
    pub kind: EntryKind,
    pub data: Bytes,
    pub place: Option<InSession>,
    pub deadline: Option<Micros>,
    /// One for each copy of the command, oldest first.
    pub waiters: Vec<Waiter>,
}

impl Held {
    pub fn name(&self) -> Option<CommandName> {
        self.place.map(|place| (place.session, place.sequence))
    }

    pub fn proposal(&self, now: Micros) -> Proposal {
        Proposal { data: self.data.clone(), timeout: self.deadline.map(|deadline| deadline.saturating_sub(now)) }
    }

    /// Whether another copy of the command may still reach a leader.
    pub fn is_retry(&self) -> bool {
        self.place.is_some_and(|place| place.attempt.retry)
    }

    fn add_copy(&mut self, copy: Held) {
        if let (Some(place), Some(other)) = (&mut self.place, copy.place) {
            // `first_open` stays as it is: the batch being judged may contain an earlier command of this session,
            // which the session table would then skip although the leader has run it.
            place.attempt.retry |= other.attempt.retry;
        }
        for waiter in copy.waiters {
            self.waiters.retain(|earlier| earlier.origin != waiter.origin);
            self.waiters.push(waiter);
        }
    }
}

/// The position of a command in the arrival order.
pub(super) type Ticket = u64;

/// Each command is in `ready`, in `waiting`, or in the batch that the state machine is judging.
#[derive(Default)]
pub(super) struct HeldCommands {
    all: BTreeMap<Ticket, Held>,
    names: BTreeMap<CommandName, Ticket>,
    ready: BTreeSet<Ticket>,
    waiting: BTreeSet<Ticket>,
    /// The deadlines of the commands in `ready` and `waiting`.
    deadlines: BTreeSet<(Micros, Ticket)>,
    next: Ticket,
    bytes: u64,
}

impl HeldCommands {
    /// Queues a command. A copy of a held session command joins it, and so keeps its place.
    pub fn add(&mut self, command: Held) {
        let name = command.name();
        if let Some(first) = name.and_then(|name| self.all.get_mut(self.names.get(&name)?)) {
            return first.add_copy(command);
        }
        let ticket = self.next;
        self.next = ticket.saturating_add(1);
        self.names.extend(name.map(|name| (name, ticket)));
        self.bytes = self.bytes.saturating_add(command.data.len() as u64);
        self.all.insert(ticket, command);
        self.put_back(ticket, false);
    }

    /// Returns a command from a batch to its place in the queue.
    pub fn put_back(&mut self, ticket: Ticket, waits: bool) {
        let Some(command) = self.all.get(&ticket) else { return };
        self.deadlines.extend(command.deadline.map(|deadline| (deadline, ticket)));
        if waits { &mut self.waiting } else { &mut self.ready }.insert(ticket);
    }

    /// Whether a request still waits for this command. If none does, the command is removed.
    pub fn is_awaited(&mut self, ticket: Ticket, requests: &Requests, term: u64) -> bool {
        let Some(command) = self.all.get_mut(&ticket) else { return false };
        command.waiters.retain(|it| it.forward.is_some() || requests.is_forwarded(it.origin.sequence, term));
        let is_awaited = !command.waiters.is_empty();
        if !is_awaited {
            self.remove(ticket);
        }
        is_awaited
    }

    pub fn get(&self, ticket: Ticket) -> Option<&Held> {
        self.all.get(&ticket)
    }

    pub fn first_ready(&mut self) -> Option<(Ticket, &mut Held)> {
        let ticket = *self.ready.first()?;
        Some((ticket, self.all.get_mut(&ticket)?))
    }

    /// Takes a command out of the queue, for a batch. Later copies still join it.
    pub fn take(&mut self, ticket: Ticket) {
        if !self.ready.remove(&ticket) {
            self.waiting.remove(&ticket);
        }
        if let Some(deadline) = self.all.get(&ticket).and_then(|command| command.deadline) {
            self.deadlines.remove(&(deadline, ticket));
        }
    }

    pub fn remove(&mut self, ticket: Ticket) -> Option<Held> {
        self.take(ticket);
        let command = self.all.remove(&ticket)?;
        if let Some(name) = command.name() {
            self.names.remove(&name);
        }
        self.bytes = self.bytes.saturating_sub(command.data.len() as u64);
        Some(command)
    }

    pub fn pop_expired(&mut self, now: Micros) -> Option<(Ticket, Held)> {
        let (_, ticket) = *self.deadlines.first().filter(|(deadline, _)| *deadline <= now)?;
        Some((ticket, self.remove(ticket)?))
    }

    pub fn next_deadline(&self) -> Option<Micros> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    pub fn wake(&mut self) {
        self.ready.append(&mut self.waiting);
    }

    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub fn waiting(&self) -> u64 {
        self.waiting.len() as u64
    }

    pub fn len(&self) -> u64 {
        self.all.len() as u64
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn iter(&self) -> impl Iterator<Item = &Held> {
        self.all.values()
    }
}
