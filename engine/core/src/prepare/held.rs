//! The commands that the leader holds for admission or for the prepare step, in arrival order.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::admission::{Arrival, Caller};
use crate::apply::sessions::CommandName;
use crate::clock::Micros;
use crate::requests::Requests;
use crate::requests::pending::Source;
use crate::types::cluster::NodeId;
use crate::types::entry_context::Origin;
use crate::types::entry_kind::EntryKind;
use crate::types::prepare::Proposal;
use crate::types::request::{InSession, NO_GROUP};

/// A request that waits for a held command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiter {
    pub origin: Origin,
    /// The number of the forward that carried it. `None` for a request of this node.
    pub forward: Option<u64>,
    /// The [`Source::client`] that has sent it.
    pub client: u32,
}

/// The sender of a forward, that node's start number, and the forward's number.
pub(super) type ForwardId = (NodeId, u64, u64);

impl Waiter {
    pub(super) fn forward_id(self) -> Option<ForwardId> {
        Some((self.origin.node, self.origin.start, self.forward?))
    }

    pub(super) fn shares_connection(self, other: Waiter) -> bool {
        (self.origin.node, self.origin.start, self.client) == (other.origin.node, other.origin.start, other.client)
    }
}

/// A proposal that is neither logged nor answered.
#[derive(Debug)]
pub(super) struct Held {
    pub kind: EntryKind,
    pub data: Bytes,
    pub place: Option<InSession>,
    pub caller: Caller,
    pub source: Source,
    pub arrival: Arrival,
    /// Whether its client has closed. It then needs no request, and does not wait for its turn.
    pub is_detached: bool,
    /// When it stops waiting, which is shortly before its caller does.
    pub deadline: Option<Micros>,
    /// One for each copy of the command, in the order of their arrival.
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

    pub fn is_in_client_session(&self) -> bool {
        self.place.is_some() && self.source.is_client()
    }

    /// The member that the command depends on. A client can go elsewhere if it has a session, or has asked the leader.
    pub fn only_route(&self) -> Option<NodeId> {
        let waiter = self.waiters.last()?;
        let can_move = self.source.is_client() && (self.place.is_some() || waiter.forward.is_none());
        (!can_move || self.is_detached).then_some(waiter.origin.node)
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
pub(crate) type Ticket = u64;

/// Each command is in `ready`, in `waiting`, in the batch that the state machine is judging, or among the copies.
#[derive(Default)]
pub(super) struct HeldCommands {
    all: BTreeMap<Ticket, Held>,
    names: BTreeMap<CommandName, Ticket>,
    /// No set is empty.
    ready: BTreeMap<Caller, BTreeSet<Ticket>>,
    waiting: BTreeSet<Ticket>,
    /// The deadlines of the commands in `ready` and `waiting`.
    deadlines: BTreeSet<(Micros, Ticket)>,
    next: Ticket,
    bytes: u64,
    /// No value is 0.
    bytes_by_caller: BTreeMap<Caller, u64>,
}

impl HeldCommands {
    /// Queues a command, and returns its ticket. A copy of a held session command joins it instead, and so keeps its place.
    pub fn add(&mut self, command: Held) -> Option<Ticket> {
        let name = command.name();
        if let Some(first) = name.and_then(|name| self.all.get_mut(self.names.get(&name)?)) {
            first.add_copy(command);
            return None;
        }
        let ticket = self.next;
        self.next = ticket.saturating_add(1);
        self.names.extend(name.map(|name| (name, ticket)));
        self.count_bytes(&command, u64::saturating_add);
        self.all.insert(ticket, command);
        self.put_back(ticket, false);
        Some(ticket)
    }

    fn count_bytes(&mut self, command: &Held, change: impl Fn(u64, u64) -> u64) {
        let bytes = command.data.len() as u64;
        self.bytes = change(self.bytes, bytes);

        let of_caller = self.bytes_by_caller.entry(command.caller).or_default();
        *of_caller = change(*of_caller, bytes);
        if *of_caller == 0 {
            self.bytes_by_caller.remove(&command.caller);
        }
    }

    /// Returns a command from a batch to its place in the queue.
    pub fn put_back(&mut self, ticket: Ticket, waits: bool) {
        let Some(command) = self.all.get(&ticket) else { return };
        self.deadlines.extend(command.deadline.map(|deadline| (deadline, ticket)));
        if waits { &mut self.waiting } else { self.ready.entry(command.caller).or_default() }.insert(ticket);
    }

    /// Keeps a ready command without its client, at most until `deadline`.
    pub fn detach(&mut self, ticket: Ticket, deadline: Micros) {
        self.take(ticket);
        if let Some(command) = self.all.get_mut(&ticket) {
            command.is_detached = true;
            command.deadline = Some(command.deadline.map_or(deadline, |own| own.min(deadline)));
        }
        self.put_back(ticket, false);
    }

    /// Takes these waiters from a command, which keeps its place.
    pub fn remove_waiters(&mut self, ticket: Ticket, gone: &[Waiter]) {
        if let Some(command) = self.all.get_mut(&ticket) {
            command.waiters.retain(|waiter| gone.iter().all(|other| other.origin != waiter.origin));
        }
    }

    /// Whether this command is detached, or a request still waits for it. Otherwise the command is removed.
    pub fn is_awaited(&mut self, ticket: Ticket, requests: &Requests, term: u64) -> bool {
        let Some(command) = self.all.get_mut(&ticket) else { return false };
        if command.is_detached {
            return true;
        }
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

    pub fn place_mut(&mut self, ticket: Ticket) -> Option<&mut InSession> {
        self.all.get_mut(&ticket)?.place.as_mut()
    }

    /// Returns the first ready command of each caller.
    pub fn heads(&self) -> impl Iterator<Item = (Caller, Ticket)> + '_ {
        self.ready.iter().filter_map(|(caller, tickets)| Some((*caller, *tickets.first()?)))
    }

    /// Returns the arrival with which the newest third of the commands begins.
    pub fn start_of_newest_third(&self) -> Option<Arrival> {
        self.all.values().nth_back(self.all.len() / 3).map(|command| command.arrival)
    }

    pub fn ready_of(&self, caller: Caller) -> impl Iterator<Item = Ticket> + '_ {
        self.ready.get(&caller).into_iter().flatten().copied()
    }

    pub fn ready_counts(&self) -> impl Iterator<Item = (Caller, usize)> + '_ {
        self.ready.iter().map(|(caller, tickets)| (*caller, tickets.len()))
    }

    pub fn of_session(&self, session: u64) -> impl Iterator<Item = &Held> {
        self.names.range((session, 0)..=(session, u64::MAX)).filter_map(|(_, ticket)| self.get(*ticket))
    }

    pub fn head_of(&self, caller: Caller) -> Option<Ticket> {
        self.ready.get(&caller)?.first().copied()
    }

    pub fn newest_of(&self, caller: Caller) -> Option<&Held> {
        self.get(*self.ready.get(&caller)?.last()?)
    }

    pub fn oldest_ready(&self) -> Option<&Held> {
        self.get(self.heads().map(|(_, ticket)| ticket).min()?)
    }

    /// Returns a caller's first ready command, and those that must be admitted with it.
    pub fn group(&self, caller: Caller) -> impl Iterator<Item = Ticket> + '_ {
        let mut tickets = self.ready_of(caller);
        let group_of = |ticket: Ticket| self.get(ticket).map(|command| command.source.group);
        let first = tickets.next();
        let group = first.and_then(group_of).filter(|group| *group != NO_GROUP);
        first.into_iter().chain(tickets.take_while(move |ticket| group_of(*ticket) == group))
    }

    pub fn take_group(&mut self, caller: Caller) -> Vec<Ticket> {
        let tickets: Vec<Ticket> = self.group(caller).collect();
        tickets.iter().for_each(|ticket| self.take(*ticket));
        tickets
    }

    /// Takes all ready commands out of the queue, oldest first.
    pub fn take_ready(&mut self) -> Vec<Ticket> {
        let mut tickets: Vec<Ticket> = self.ready.values().flatten().copied().collect();
        tickets.sort_unstable();
        tickets.iter().for_each(|ticket| self.take(*ticket));
        tickets
    }

    /// Whether the newest held command of its session says that the caller no longer waits for this one.
    pub fn is_abandoned(&self, command: &Held) -> bool {
        let Some((session, sequence)) = command.name() else { return false };
        let newest = self.names.range((session, sequence)..=(session, u64::MAX)).next_back();
        newest.and_then(|(_, ticket)| self.get(*ticket)?.place).is_some_and(|place| place.first_open > sequence)
    }

    /// Takes a command out of the queue, for a batch. Later copies still join it.
    pub fn take(&mut self, ticket: Ticket) {
        let Some(command) = self.all.get(&ticket) else { return };
        if let Some(tickets) = self.ready.get_mut(&command.caller) {
            tickets.remove(&ticket);
            if tickets.is_empty() {
                self.ready.remove(&command.caller);
            }
        }
        self.waiting.remove(&ticket);
        if let Some(deadline) = command.deadline {
            self.deadlines.remove(&(deadline, ticket));
        }
    }

    pub fn remove_all(&mut self, tickets: Vec<Ticket>) -> Vec<Held> {
        tickets.into_iter().filter_map(|ticket| self.remove(ticket)).collect()
    }

    pub fn remove(&mut self, ticket: Ticket) -> Option<Held> {
        self.take(ticket);
        let command = self.all.remove(&ticket)?;
        if let Some(name) = command.name() {
            self.names.remove(&name);
        }
        self.count_bytes(&command, u64::saturating_sub);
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
        for ticket in std::mem::take(&mut self.waiting) {
            self.put_back(ticket, false);
        }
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

    pub fn size_of(&self, ticket: Ticket) -> u64 {
        self.get(ticket).map_or(0, |command| command.data.len() as u64)
    }

    pub fn bytes_of(&self, caller: Caller) -> u64 {
        self.bytes_by_caller.get(&caller).copied().unwrap_or(0)
    }

    /// Returns the commands that are ready or told to wait.
    pub fn queued(&self) -> impl Iterator<Item = (Ticket, &Held)> {
        let tickets = self.ready.values().flatten().chain(&self.waiting);
        tickets.filter_map(|ticket| Some((*ticket, self.get(*ticket)?)))
    }

    pub fn iter(&self) -> impl Iterator<Item = &Held> {
        self.all.values()
    }
}
