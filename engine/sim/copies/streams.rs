//! The network of a [`Site`]: probes, handshakes, and one stream from each process to each of its peers.

use raftify_core::types::cluster::NodeId;
use raftify_core::types::wire::{Hello, Verdict, Welcome};
use raftify_core::{Outbound, PeerMessage, Probe, Screening};

use super::site::{Addresses, Process, Purpose, STEP, Site};
use crate::sim::units::MILLI;

const DIAL_TIMEOUT: u64 = 300 * MILLI;

/// A machine, and the start number of the process on it.
type Place = (usize, u64);

pub struct Stream {
    addr: String,
    number: u64,
    failures: u64,
    state: State,
}

#[derive(Clone, Copy)]
enum State {
    Closed { until: u64 },
    Dialling { until: u64 },
    Open { to: Place },
}

pub enum Handshake {
    Hello { from: Place, stream: u64, hello: Box<Hello> },
    Welcome { from: Place, stream: u64, welcome: Box<Welcome> },
}

enum Body {
    Handshake(Handshake),
    Frame {
        from: NodeId,
        stream: u64,
        message: Box<PeerMessage>,
    },
    /// The probe reaches its address, and its result is sent back.
    Probe(Probe),
    Probed(Probe, Option<Box<Hello>>),
}

pub struct Packet {
    arrives: u64,
    to: Place,
    body: Body,
}

impl Site {
    fn process(&mut self, (at, start): Place) -> Option<&mut Process> {
        self.machines[at].process.as_mut().filter(|process| process.start == start)
    }

    fn place(&self, at: usize) -> Option<Place> {
        self.machines[at].process.as_ref().map(|process| (at, process.start))
    }

    fn is_cut(&self, one: usize, other: usize) -> bool {
        self.cuts.contains(&(one, other)) || self.cuts.contains(&(other, one))
    }

    /// Returns the process that a machine reaches at this address.
    fn reach(&self, from: usize, addr: &str) -> Option<Place> {
        let at = self.machines.iter().position(|machine| machine.addr == addr)?;
        self.place(at).filter(|_| !self.is_cut(from, at))
    }

    fn post(&mut self, to: Place, body: Body) {
        let steps = if self.rng.chance(0.05) { self.rng.range(2, 8) } else { 1 };
        self.packets.push(Packet { arrives: self.now + steps * STEP, to, body });
    }

    pub fn probe(&mut self, at: usize, probe: Probe) {
        self.post(self.place(at).unwrap(), Body::Probe(probe));
    }

    pub fn set_peers(&mut self, at: usize, peers: &Addresses) {
        let process = self.machines[at].process.as_mut().unwrap();
        process.streams.retain(|id, stream| {
            let stays = peers.get(id) == Some(&stream.addr);
            if !stays && matches!(stream.state, State::Open { .. }) {
                process.core.connected(*id, false);
            }
            stays
        });
        for (id, addr) in peers {
            let stream = Stream { addr: addr.clone(), number: 0, failures: 0, state: State::Closed { until: 0 } };
            process.streams.entry(*id).or_insert(stream);
        }
    }

    /// Closes the streams in both directions.
    pub fn disconnect(&mut self, at: usize, peer: NodeId) {
        self.machines[at].process.as_mut().unwrap().accepted.remove(&peer);
        self.hang_up(at, peer);
    }

    fn hang_up(&mut self, at: usize, peer: NodeId) {
        let until = self.now + self.rng.range(20 * MILLI, 400 * MILLI);
        let process = self.machines[at].process.as_mut().unwrap();
        let Some(stream) = process.streams.get_mut(&peer) else { return };
        match std::mem::replace(&mut stream.state, State::Closed { until }) {
            State::Open { .. } => process.core.connected(peer, false),
            _ => stream.failures += 1,
        }
    }

    /// Notices broken streams and failed dials, and dials again.
    pub fn keep_streams(&mut self, at: usize) {
        let id = self.machines[at].id;
        let streams = &self.machines[at].process.as_ref().unwrap().streams;
        let states: Vec<_> = streams.iter().map(|(peer, stream)| (*peer, stream.number, stream.state)).collect();
        for (peer, number, state) in states {
            match state {
                State::Closed { until } if until <= self.now => self.dial(at, peer),
                State::Dialling { until } if until <= self.now => self.hang_up(at, peer),
                State::Open { to } => {
                    let is_accepted = self.process(to).is_some_and(|other| other.accepted.get(&id) == Some(&number));
                    if !is_accepted || self.is_cut(at, to.0) {
                        self.hang_up(at, peer);
                    }
                }
                _ => {}
            }
        }
    }

    /// Like the transport, this tries the address in `peers` after every second failure.
    fn dial(&mut self, at: usize, peer: NodeId) {
        let number = self.rng.next();
        let machine = &mut self.machines[at];
        let process = machine.process.as_mut().unwrap();
        let stream = process.streams.get_mut(&peer).unwrap();
        (stream.number, stream.state) = (number, State::Dialling { until: self.now + DIAL_TIMEOUT });
        let addr = machine.peers.get(&peer).filter(|_| stream.failures % 2 == 1).unwrap_or(&stream.addr).clone();

        let mut hello = Box::new(Hello { to: peer, ..process.hello.clone() });
        hello.recorded = process.core.cluster().member(peer).map(|m| m.directory.clone()).unwrap_or_default();
        hello.history.iter_mut().for_each(|history| history.aged = true);
        let from = (at, process.start);
        match self.reach(at, &addr) {
            Some(to) => self.post(to, Body::Handshake(Handshake::Hello { from, stream: number, hello })),
            None => self.hang_up(at, peer),
        }
    }

    pub fn send(&mut self, at: usize, messages: Vec<Outbound>) {
        let from = self.machines[at].id;
        for Outbound { to: peer, body } in messages {
            let process = self.machines[at].process.as_mut().unwrap();
            let Some(&Stream { number, state: State::Open { to }, .. }) = process.streams.get(&peer) else {
                process.core.unreachable(peer);
                continue;
            };
            if self.may_exchange_frames(at, to.0) && self.may_exchange_frames(to.0, at) {
                self.post(to, Body::Frame { from, stream: number, message: Box::new(body.whole()) });
            }
        }
    }

    /// No rule can stop an old directory from forming a majority with processes that have met no other node. So its
    /// frames are lost until the other process has had the chance to learn about it. Handshakes always pass.
    fn may_exchange_frames(&self, at: usize, other: usize) -> bool {
        let machine = &self.machines[other];
        let knows = |process: &Process| machine.purpose == Purpose::Member && process.knows_as_old.contains(&at);
        self.machines[at].purpose != Purpose::Old || machine.process.as_ref().is_some_and(knows)
    }

    /// Notes the old directories that a member's handshake exposes to the process on machine `at`.
    fn note_meeting(&mut self, at: usize, from: usize, hello: &Hello) {
        let (machine, sender) = (&self.machines[at], &self.machines[from]);
        let recorded = machine.process.as_ref().unwrap().core.cluster().member(sender.id).map(|member| &member.addr);
        let looks_like_staging =
            hello.left_behind.get(&sender.id) == recorded && machine.peers[&sender.id] != sender.addr;
        if sender.purpose != Purpose::Member || looks_like_staging || hello.to != machine.id {
            return;
        }
        let Some(history) = &hello.history else { return };
        let is_exposed = |old: &usize| {
            let old = &self.machines[*old];
            let lacks = |start| !old.disk.identity.past.starts.contains(&start);
            old.purpose == Purpose::Old && history.newest_call(old.id).is_some_and(|call| lacks(call.start))
        };
        let exposed: Vec<usize> = (0..self.machines.len()).filter(is_exposed).collect();
        self.machines[at].process.as_mut().unwrap().knows_as_old.extend(exposed);
    }

    pub fn deliver(&mut self) {
        let (due, later) = std::mem::take(&mut self.packets).into_iter().partition(|p| p.arrives <= self.now);
        self.packets = later;
        for Packet { to, body, .. } in due {
            let Some(process) = self.process(to) else { continue };
            process.has_input = true;
            match body {
                Body::Handshake(handshake) => process.waiting.push(handshake),
                Body::Frame { from, stream, message } if process.accepted.get(&from) == Some(&stream) => {
                    receive(process, from, *message);
                }
                Body::Frame { .. } => {}
                Body::Probe(probe) => {
                    let id = self.machines[to.0].id;
                    let answering = self.reach(to.0, &probe.addr).and_then(|place| self.process(place));
                    let answer = answering.map(|process| Box::new(process.core.hello(id)));
                    self.post(to, Body::Probed(probe, answer));
                }
                Body::Probed(probe, answer) => process.core.probed(&probe, answer.as_deref()),
            }
        }
    }

    pub fn retry_handshakes(&mut self, at: usize) {
        for handshake in std::mem::take(&mut self.machines[at].process.as_mut().unwrap().waiting) {
            let (from, hello) = match &handshake {
                Handshake::Hello { from, hello, .. } => (from.0, &**hello),
                Handshake::Welcome { from, welcome, .. } => (from.0, welcome.hello.as_ref().unwrap()),
            };
            let process = self.machines[at].process.as_mut().unwrap();
            process.has_input = true;
            let is_done = match process.core.screen(hello) {
                Screening::Ready => {
                    self.note_meeting(at, from, hello);
                    self.shake_hands(at, &handshake)
                }
                Screening::Wait => false,
                Screening::Probe(probe) => {
                    self.probe(at, probe);
                    false
                }
            };
            if !is_done {
                self.machines[at].process.as_mut().unwrap().waiting.push(handshake);
            }
        }
    }

    /// Returns false if the handshake must wait for a roll call.
    fn shake_hands(&mut self, at: usize, handshake: &Handshake) -> bool {
        let process = self.machines[at].process.as_mut().unwrap();
        match handshake {
            Handshake::Hello { from, stream, hello } => {
                let welcome = Box::new(process.core.receive_hello(hello));
                if welcome.verdict == Verdict::Later as i32 && process.core.is_to_be_called(hello) {
                    return false;
                }
                let own = (at, process.start);
                if welcome.verdict == Verdict::Accepted as i32 {
                    process.accepted.insert(hello.node_id, *stream);
                    let purposes = (self.machines[at].purpose, self.machines[from.0].purpose);
                    let admits_copy = purposes == (Purpose::Member, Purpose::Staging);
                    assert!(!admits_copy, "VIOLATION: machine {at} admits the staging copy on {} (S50)", from.0);
                }
                self.post(*from, Body::Handshake(Handshake::Welcome { from: own, stream: *stream, welcome }));
            }
            Handshake::Welcome { from, stream, welcome } => {
                let is_awaited = |s: &Stream| s.number == *stream && matches!(s.state, State::Dialling { .. });
                let Some((&peer, dialled)) = process.streams.iter_mut().find(|(_, s)| is_awaited(s)) else {
                    return true;
                };
                if process.core.receive_welcome(peer, welcome) {
                    dialled.state = State::Open { to: *from };
                    process.core.connected(peer, true);
                } else {
                    self.hang_up(at, peer);
                }
            }
        }
        true
    }
}

fn receive(process: &mut Process, from: NodeId, message: PeerMessage) {
    match message {
        PeerMessage::Raft(message) => process.core.receive(from, message),
        PeerMessage::Forward(forward) => process.core.receive_forward(from, forward),
        PeerMessage::ForwardAnswer(answer) => process.core.receive_forward_answer(from, answer),
        // Any other message may be lost.
        _ => {}
    }
}
