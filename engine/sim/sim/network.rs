//! The network. Each node has one stream to each peer that it dials. Nothing else passes until the
//! greeting is answered. A stream has two lanes, and each lane keeps its order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost_raft::Message as _;
use raft::eraftpb::{Message, MessageType};
use raftify_core::types::log_state::SnapshotMeta;
use raftify_core::types::verification::TransferPurpose;
use raftify_core::types::wire::{Hello, Verdict, Welcome};
use raftify_core::{Outbound, PeerMessage, SnapshotSend};

use super::draws::skewed;
use super::event::Event;
use super::files;
use super::links::{Cut, Stream};
use super::units::{MILLI, Place};
use super::world::World;

const MTU_BYTES: u64 = 1400;

impl World {
    fn delay(&mut self, from: u64, to: u64) -> u64 {
        let (low, high) = self.profile.delay;
        skewed(self.draws.link(from, to), low, high)
    }

    pub fn is_cut(&self, from: u64, to: u64) -> bool {
        let link = (from, to);
        (!self.network.cut.is_empty() && self.network.cut.contains(&link))
            || self.network.cuts.iter().any(|cut| cut.open && cut.links.contains(&link))
    }

    /// Takes the peers that a node's core wants to be dialled.
    pub fn set_peers(&mut self, at: Place, peers: BTreeMap<u64, String>) {
        let Some(life) = self.life(at) else { return };
        let old = std::mem::replace(&mut life.peers, peers);
        let mut changed: Vec<u64> = Vec::new();
        for (id, addr) in &life.peers {
            if old.get(id) != Some(addr) {
                changed.push(*id);
            }
        }
        let gone: Vec<u64> = old.keys().filter(|id| !life.peers.contains_key(id)).copied().collect();
        for id in changed.iter().chain(&gone) {
            self.hang_up(at, *id);
        }
        for id in changed {
            if let Some(stream) = self.life(at).and_then(|life| life.streams.get_mut(&id)) {
                stream.failed = 0;
            }
            self.after(0, Event::Dial { at, to: id });
        }
    }

    /// Dials refused peers again at once, because the greeting has changed.
    pub fn redial(&mut self, at: Place) {
        let Some(life) = self.life(at) else { return };
        let closed: Vec<u64> =
            life.peers.keys().filter(|id| !life.streams.get(id).is_some_and(|s| s.open)).copied().collect();
        for to in closed {
            self.after(0, Event::Dial { at, to });
        }
    }

    pub fn hang_up(&mut self, at: Place, peer: u64) {
        let Some(life) = self.life(at) else { return };
        if let Some(stream) = life.streams.get_mut(&peer).filter(|s| s.open) {
            stream.open = false;
            life.core.connected(peer, false);
            self.wake(at);
        }
    }

    /// Whether a dial to this address reaches that node.
    pub fn is_there(&self, id: u64, addr: &str) -> bool {
        self.addrs.get(addr) == Some(&id) && self.hosts.get(&id).is_some_and(|h| h.life.is_some())
    }

    pub fn dial(&mut self, at: Place, to: u64) {
        let number = self.network.streams + 1;
        let elsewhere = self.hosts.get(&at.0).and_then(|host| host.given.get(&to)).cloned();
        let Some(life) = self.life(at) else { return };
        let failed = life.streams.get(&to).map_or(0, |stream| stream.failed);
        let Some(addr) = life.peers.get(&to).cloned() else { return };
        let addr = elsewhere.filter(|_| failed % 2 == 1).unwrap_or(addr);
        let stream = life.streams.entry(to).or_default();
        if stream.open || stream.dialling {
            return;
        }
        stream.dialling = true;
        stream.number = number;
        let is_redial = stream.to_life != 0;
        let hello = life.core.hello(to);
        self.network.streams = number;
        let target = self.addrs.get(&addr).copied().unwrap_or(0);
        let delay = self.delay(at.0, target);
        if self.is_refused(at.0, target) {
            let round_trip = delay + self.delay(target, at.0);
            let event = match is_redial && target == to {
                true => Event::Refused { at, peer: to },
                false => Event::DialFailed { at, peer: to },
            };
            return self.after(round_trip, event);
        }
        match self.hosts.get(&target).and_then(|h| h.life.as_ref()).map(|l| (target, l.number)) {
            Some(place) if !self.is_cut(at.0, target) => {
                self.after(delay, Event::Hello { from: at, to: place, stream: number, hello });
                // There may be no answer. The dial ends all the same.
                self.after(delay + 200 * MILLI, Event::DialFailed { at, peer: to });
            }
            _ => self.after(delay + 20 * MILLI, Event::DialFailed { at, peer: to }),
        }
    }

    pub fn hello(&mut self, from: Place, to: Place, number: u64, hello: &Hello) {
        let Some(life) = self.life(to) else { return };
        let welcome = life.core.receive_hello(hello);
        if welcome.verdict == Verdict::Later as i32 && life.core.is_to_be_called(hello) {
            self.wake(to);
            // The greeting is answered once the log names the start of the node (S21, older
            // copies), if the node still waits.
            let dials = |stream: &Stream| stream.dialling && stream.number == number;
            if self.life(from).is_some_and(|life| life.streams.values().any(dials)) {
                self.after(MILLI, Event::Hello { from, to, stream: number, hello: hello.clone() });
            }
            return;
        }
        if welcome.verdict == Verdict::Accepted as i32 {
            life.accepted.insert((from.0, number));
        }
        self.tell(|| {
            format!("node {} greeted by {}: {:?} {}", to.0, from.0, Verdict::try_from(welcome.verdict), welcome.reason)
        });
        self.wake(to);
        if !self.is_cut(to.0, from.0) {
            let delay = self.delay(to.0, from.0);
            self.after(delay, Event::Welcome { at: from, peer: to, stream: number, welcome });
        }
    }

    pub fn welcome(&mut self, at: Place, peer: Place, number: u64, welcome: &Welcome) {
        let Some(life) = self.life(at) else { return };
        // The node that answered may have another id than the one that was dialled.
        let Some((to, stream)) = life.streams.iter_mut().find(|(_, s)| s.number == number && s.dialling) else {
            return;
        };
        let to = *to;
        stream.dialling = false;
        let open = life.core.receive_welcome(to, welcome);
        if let Some(stream) = life.streams.get_mut(&to).filter(|_| !open) {
            stream.failed += 1;
        }
        if let Some(stream) = life.streams.get_mut(&to).filter(|_| open) {
            stream.open = true;
            stream.to_life = peer.1;
            (stream.arrival, stream.passed) = ([0; 2], 0);
            life.core.connected(to, true);
        }
        self.tell(|| format!("node {} welcomed by {to}: {open} ({})", at.0, welcome.reason));
        self.wake(at);
        if !open {
            self.dial_again(at, to);
        } else if !self.is_alive(peer) {
            // The node that answered has died meanwhile.
            self.after(10 * MILLI, Event::Broken { at, peer: to, stream: number });
        }
    }

    fn dial_again(&mut self, at: Place, to: u64) {
        let wait = self.draws.link(at.0, to).range(20 * MILLI, 120 * MILLI);
        self.after(wait, Event::Dial { at, to });
    }

    pub fn dial_failed(&mut self, at: Place, peer: u64) {
        let Some(life) = self.life(at) else { return };
        let Some(stream) = life.streams.get_mut(&peer).filter(|s| s.dialling) else { return };
        (stream.dialling, stream.failed) = (false, stream.failed + 1);
        self.dial_again(at, peer);
    }

    pub fn broken(&mut self, at: Place, peer: u64, number: u64) {
        let Some(life) = self.life(at) else { return };
        if life.streams.get(&peer).is_some_and(|s| s.open && s.number == number) {
            self.tell(|| format!("node {} loses its stream to {peer}", at.0));
            self.hang_up(at, peer);
            match self.profile.resets > 0.0 {
                true => self.dial(at, peer),
                false => self.dial_again(at, peer),
            }
        }
    }

    /// Breaks streams after a while, because the peer is gone or the link is cut.
    pub fn break_streams(&mut self, of: impl Fn(u64, u64) -> bool, within: (u64, u64)) {
        let mut broken = Vec::new();
        for (id, host) in &self.hosts {
            let Some(life) = &host.life else { continue };
            for (peer, stream) in life.streams.iter().filter(|(peer, s)| s.open && of(*id, **peer)) {
                broken.push(((*id, life.number), *peer, stream.number));
            }
        }
        for (at, peer, stream) in broken {
            let wait = self.draws.link(at.0, peer).range(within.0, within.1);
            self.after(wait, Event::Broken { at, peer, stream });
        }
    }

    pub fn send(&mut self, at: Place, outbound: Outbound) {
        let Outbound { to, body } = outbound;
        let Some(life) = self.life(at) else { return };
        let Some(stream) = life.streams.get(&to).filter(|s| s.open) else { return self.not_sent(at, to, &body) };
        let (number, place) = (stream.number, (to, stream.to_life));
        if matches!(body, PeerMessage::MemberReport(_)) {
            let last_arrival = stream.arrival[0];
            return self.send_report(at.0, place, number, last_arrival, body);
        }
        if let (PeerMessage::Forward(forward), Some(queue)) = (&body, self.network.stuck_forwards.get_mut(&(at.0, to)))
        {
            return queue.push(forward.number);
        }
        self.check_put_back(at.0, to, &body);
        if self.is_cut(at.0, to) || (self.profile.loss > 0.0 && self.draws.link(at.0, to).chance(self.profile.loss)) {
            return;
        }
        let lane = match &body {
            PeerMessage::Raft(message) => usize::from(message.msg_type == MessageType::MsgAppend as i32),
            PeerMessage::Append(_) | PeerMessage::Forward(_) | PeerMessage::SliceDigest(_) => 1,
            PeerMessage::ForwardAnswer(_)
            | PeerMessage::DigestReport(_)
            | PeerMessage::DigestAnswer(_)
            | PeerMessage::DiskReport(_)
            | PeerMessage::MemberReport(_)
            | PeerMessage::RepairNotice(_) => 0,
        };
        let waits = if lane == 1 { self.squeeze(at, to, &body) } else { Some(0) };
        let Some(waits) = waits else { return self.not_sent(at, to, &body) };
        let mut arrival = self.now + waits + self.delay(at.0, to);
        if let Some(until) = self.network.drops_large.get(&(at.0, to)).filter(|_| size_of_message(&body) > MTU_BYTES) {
            // TCP repeats the packet, and everything later in this lane waits for it.
            arrival = arrival.max(*until);
        }
        if self.profile.duplicates > 0.0 && self.draws.link(at.0, to).chance(self.profile.duplicates) {
            let far = if self.draws.link(at.0, to).chance(0.1) { 2000 } else { 50 };
            let late = arrival + self.draws.link(at.0, to).range(0, far * MILLI);
            self.schedule(late, Event::Deliver { from: at.0, to: place, stream: number, body: copy(&body) });
        }
        if self.profile.late > 0.0 && self.draws.link(at.0, to).chance(self.profile.late) {
            let late = arrival + self.draws.link(at.0, to).range(50 * MILLI, 8000 * MILLI);
            self.schedule(late, Event::Late { from: at.0, to, body: copy(&body) });
        }
        if self.profile.reorder > 0.0 && self.draws.link(at.0, to).chance(self.profile.reorder) {
            arrival += self.draws.link(at.0, to).range(0, 30 * MILLI);
        } else if let Some(stream) = self.life(at).and_then(|l| l.streams.get_mut(&to)) {
            arrival = arrival.max(stream.arrival[lane]);
            stream.arrival[lane] = arrival;
        }
        match body {
            PeerMessage::Raft(message) if self.profile.codec => {
                let bytes = message.encode_to_vec();
                self.schedule(arrival, Event::DeliverBytes { from: at.0, to: place, stream: number, bytes });
            }
            body => self.schedule(arrival, Event::Deliver { from: at.0, to: place, stream: number, body }),
        }
    }

    /// Sends a member's report, which can be lost or repeated much later. It delays no other message and has its own
    /// random stream, so the kept scripts do not depend on how often members report (S20, separate random streams).
    fn send_report(&mut self, from: u64, to: Place, stream: u64, last_arrival: u64, body: PeerMessage) {
        let rng = self.draws.reports(from, to.0);
        let is_lost = rng.chance(self.profile.loss);
        let repeats = rng.chance(self.profile.duplicates.max(self.profile.late));
        let repeats_after = rng.range(0, 8000 * MILLI);
        if repeats {
            self.after(repeats_after, Event::Late { from, to: to.0, body: copy(&body) });
        }
        if !is_lost && !self.is_cut(from, to.0) {
            self.schedule(last_arrival.max(self.now + self.profile.delay.0), Event::Deliver { from, to, stream, body });
        }
    }

    /// Tells the core that this message certainly never left.
    fn not_sent(&mut self, at: Place, to: u64, body: &PeerMessage) {
        let Some(life) = self.life(at) else { return };
        match body {
            PeerMessage::Raft(_) | PeerMessage::Append(_) => life.core.unreachable(to),
            PeerMessage::Forward(forward) => life.core.forward_not_sent(forward.number),
            PeerMessage::ForwardAnswer(_)
            | PeerMessage::DigestReport(_)
            | PeerMessage::DigestAnswer(_)
            | PeerMessage::SliceDigest(_)
            | PeerMessage::DiskReport(_)
            | PeerMessage::RepairNotice(_) => {}
            PeerMessage::MemberReport(_) => return,
        }
        self.wake(at);
    }

    /// Returns the time for which this message waits in the bulk lane of a narrow link, or `None`
    /// if it does not fit any more.
    fn squeeze(&mut self, at: Place, to: u64, body: &PeerMessage) -> Option<u64> {
        let now = self.now;
        let Some(narrow) = self.network.narrow.get(&at.0).filter(|n| now < n.until) else { return Some(0) };
        let (rate, room, until) = (narrow.rate.max(1), narrow.room, narrow.until);
        let size = size_of_message(body);
        let stream = self.life(at)?.streams.get_mut(&to)?;
        let waiting = stream.passed.saturating_sub(now) * rate / MILLI;
        // A message that is alone may be larger than the room.
        if waiting > 0 && waiting + size > room {
            self.count("sends that did not fit");
            return None;
        }
        // Messages that have not passed by then pass at once, because the link is wide again.
        stream.passed = (stream.passed.max(now) + size * MILLI / rate).min(until.max(now));
        Some(stream.passed - now)
    }

    pub fn deliver_bytes(&mut self, from: u64, to: Place, stream: u64, bytes: &[u8]) {
        let message = Message::decode(bytes).expect("raft's codec reads what it wrote");
        self.deliver(from, to, stream, PeerMessage::Raft(message));
    }

    pub fn deliver(&mut self, from: u64, to: Place, stream: u64, body: PeerMessage) {
        let Some(life) = self.life(to) else { return };
        if !life.accepted.contains(&(from, stream)) {
            // This node hung up while the answer to the greeting was on its way. The connection is
            // closed, and the other side notices that.
            if let Some(at) = self.place(from) {
                self.after(MILLI, Event::Broken { at, peer: to.0, stream });
            }
            return;
        }
        if let PeerMessage::Raft(message) = &body {
            self.note_contact(to, message);
            if !message.entries.is_empty() && self.life(to).is_some_and(|life| life.core.disk.is_behind()) {
                self.count("appends to paused nodes");
            }
            if !message.entries.is_empty() && self.life(to).is_some_and(|life| life.core.is_stopping()) {
                self.count("appends to stopping nodes");
            }
        }
        let Some(life) = self.life(to) else { return };
        match body {
            PeerMessage::Raft(message) => life.core.receive(from, message),
            PeerMessage::Append(append) => life.core.receive(from, append.received()),
            PeerMessage::Forward(forward) => life.core.receive_forward(from, forward),
            PeerMessage::ForwardAnswer(answer) => life.core.receive_forward_answer(from, answer),
            PeerMessage::DigestReport(report) => life.core.receive_digest_report(from, &report),
            PeerMessage::DigestAnswer(answer) => life.core.receive_digest_answer(from, &answer),
            PeerMessage::SliceDigest(digest) => life.core.receive_slice_digest(from, &digest),
            PeerMessage::RepairNotice(notice) => life.core.receive_repair_notice(from, notice),
            PeerMessage::DiskReport(report) => life.core.disk.receive_report(from, report),
            PeerMessage::MemberReport(report) => {
                let is_stopping = report.is_stopping;
                life.core.receive_report(from, report);
                // Only a stop acts on a report before the next tick.
                if !is_stopping && !life.core.is_stopping() {
                    return;
                }
            }
        }
        self.wake(to);
    }

    /// Delivers an old message once more, on the stream that is open now.
    pub fn late(&mut self, from: u64, to: u64, body: PeerMessage) {
        if !self.turmoil || self.is_cut(from, to) {
            return;
        }
        let Some(place) = self.place(to) else { return };
        let stream = self.life(place).and_then(|l| l.accepted.iter().rev().find(|(peer, _)| *peer == from).copied());
        if let Some((_, stream)) = stream {
            self.deliver(from, place, stream, body);
        }
    }

    pub fn send_snapshot(&mut self, at: Place, send: SnapshotSend) {
        let SnapshotSend { to, meta, message, purpose } = send;
        let file = self.hosts.get(&at.0).and_then(|h| h.disk.files.get(&meta)).cloned();
        assert!(
            file.is_some() || !meta.has_file,
            "VIOLATION: node {} sends snapshot {} and has no file of it",
            at.0,
            meta.index
        );
        let (low, high) = self.profile.snapshot_send;
        let time = skewed(self.draws.link(at.0, to), low, high);
        let broken = self.network.break_snapshots > 0 || self.draws.link(at.0, to).chance(self.profile.loss);
        self.network.streams += 1;
        let number = self.network.streams;
        let Some(life) = self.life(at) else { return };
        let before = life.sending.insert(to, number);
        assert_eq!(before, None, "VIOLATION: node {} sends {to} a snapshot while another is on its way there", at.0);
        let failed = Event::SnapshotSent { at, peer: to, send: number, delivered: false };
        let Some(stream) = life.streams.get(&to).filter(|s| s.open) else { return self.after(MILLI, failed) };
        let send = number;
        let (number, place) = (stream.number, (to, stream.to_life));
        self.tell(|| {
            format!(
                "node {} sends snapshot {} to {to}{}",
                at.0,
                meta.index,
                if broken { " and breaks off" } else { "" }
            )
        });
        if broken || self.is_cut(at.0, to) {
            self.network.break_snapshots = self.network.break_snapshots.saturating_sub(1);
            return self.after(time, failed);
        }
        self.after(
            time,
            Event::Snapshot {
                send,
                from: at,
                to: place,
                stream: number,
                meta,
                file,
                message: Box::new(message),
                purpose,
            },
        );
        // There may be no answer.
        self.after(time + 500 * MILLI, failed);
    }

    /// Takes a snapshot whose file is complete, synced and renamed on the receiver's disk.
    #[allow(clippy::too_many_arguments)]
    pub fn snapshot_arrives(
        &mut self,
        send: u64,
        from: Place,
        to: Place,
        stream: u64,
        meta: Arc<SnapshotMeta>,
        file: Option<Arc<Vec<u8>>>,
        message: Message,
        purpose: Option<TransferPurpose>,
    ) {
        let delay = self.delay(to.0, from.0);
        self.count("snapshots offered");
        let cut = self.is_cut(from.0, to.0);
        let Some(host) = self.hosts.get_mut(&to.0) else { return };
        let Some(life) = host.life.as_mut() else { return };
        if cut || !life.accepted.contains(&(from.0, stream)) {
            return self.after(delay, Event::SnapshotSent { at: from, peer: to.0, send, delivered: false });
        }
        assert!(
            meta.cluster.format().number <= host.format,
            "VIOLATION: node {} is sent a snapshot in a library format that it does not support (S24)",
            to.0
        );
        if life.core.accepts_transfer(from.0, (meta.index, meta.size), Some(&meta.cluster), purpose).is_err() {
            self.wake(to);
            return self.after(delay, Event::SnapshotSent { at: from, peer: to.0, send, delivered: false });
        }
        let table = file.as_ref().map_or(Vec::new(), |file| files::table(&meta, file).to_vec());
        if let Some(file) = file {
            host.disk.files.insert((*meta).clone(), file);
        }
        match purpose.is_some_and(|purpose| purpose.requested) {
            true => life.core.receive_repair_snapshot(from.0, (*meta).clone(), &table),
            false => life.core.receive_snapshot(from.0, message, (*meta).clone(), &table),
        }
        self.tell(|| format!("node {} has received snapshot {}", to.0, meta.index));
        self.wake(to);
        if !self.is_cut(to.0, from.0) {
            self.after(delay, Event::SnapshotSent { at: from, peer: to.0, send, delivered: true });
        }
    }

    pub fn snapshot_sent(&mut self, at: Place, peer: u64, send: u64, delivered: bool) {
        if let Some(life) = self.life(at).filter(|l| l.sending.get(&peer) == Some(&send)) {
            life.sending.remove(&peer);
            life.core.snapshot_sent(peer, delivered);
            self.wake(at);
        }
    }

    /// Ends the streams of a node whose process has died. The peers see a reset, and their redials are refused,
    /// unless the machine has lost power or its network went away with the process.
    pub fn end_streams_of(&mut self, id: u64, power: bool) {
        let resets = self.profile.resets;
        if !power && resets > 0.0 && self.draws.node(id).chance(resets) {
            self.count("deaths with a reset");
            self.network.closed_ports.insert(id);
            self.break_streams(|_, peer| peer == id, (self.profile.delay.0, self.profile.delay.0 + 500));
        } else {
            self.count("deaths without a reset");
            self.break_streams(|_, peer| peer == id, (MILLI, 30 * MILLI));
        }
    }

    /// Resets the connections between `node` and `peers`, and refuses new ones for `long`, like a firewall.
    pub fn reset(&mut self, node: u64, peers: &[u64], long: u64) {
        self.count("resets without a death");
        for link in peers.iter().flat_map(|peer| [(node, *peer), (*peer, node)]) {
            self.reset_stream(link.0, link.1);
            let until = self.network.rejected.entry(link).or_default();
            *until = (self.now + long).max(*until);
        }
    }

    /// Resets the stream in one direction. The messages in flight are lost.
    pub fn reset_stream(&mut self, from: u64, to: u64) {
        self.break_streams(|sender, receiver| (sender, receiver) == (from, to), (0, MILLI));
        if let Some(life) = self.place(to).and_then(|at| self.life(at)) {
            life.accepted.retain(|(sender, _)| *sender != from);
        }
    }

    /// Whether a dial from one node to another is refused now.
    pub fn is_refused(&self, from: u64, to: u64) -> bool {
        let is_closed = self.network.closed_ports.contains(&to) && self.place(to).is_none();
        let is_rejected = self.network.rejected.get(&(from, to)).is_some_and(|until| self.now < *until);
        (is_closed || is_rejected) && !self.is_cut(from, to) && !self.is_cut(to, from)
    }

    /// Tells a node that its redial was refused. Like the real transport, it reports this only once the streams
    /// from that peer have ended too.
    pub fn refused(&mut self, at: Place, peer: u64) {
        self.tell(|| format!("node {} is refused by {peer}", at.0));
        let (now, wall) = self.clock(at.0);
        let Some(life) = self.life(at) else { return };
        life.accepted.retain(|(from, _)| *from != peer);
        life.contact.take_if(|contact| contact.leader == peer);
        let by_leader = life.core.positions().leader == peer;
        life.core.begin_turn(now, wall);
        life.core.connection_refused(peer);
        if by_leader {
            self.count("redials that a leader refused");
        }
        self.wake(at);
        self.after(0, Event::DialFailed { at, peer });
    }

    pub(super) fn cut_links(&mut self, links: BTreeSet<(u64, u64)>, long: u64, gap: u64, times: u64) {
        let number = self.network.cuts.last().map_or(1, |cut| cut.number + 1);
        self.network.cuts.push(Cut { number, open: true, links });
        self.after(long, Event::Heal { cut: number, long, gap, times });
    }

    /// Notes that this node was elected. It has not told any other node yet.
    pub fn elected(&mut self, id: u64) {
        if let Some(long) = self.network.cut_leaders.pop() {
            self.tell(|| format!("node {id} is cut off for {long}: it was elected"));
            let others = self.hosts.keys().filter(|other| **other != id);
            let links = others.flat_map(|other| [(id, *other), (*other, id)]).collect();
            self.cut_links(links, long, 0, 1);
        }
    }

    pub fn cut(&mut self, cut: u64, long: u64, gap: u64, times: u64) {
        if let Some(found) = self.network.cuts.iter_mut().find(|c| c.number == cut) {
            found.open = true;
            self.after(long, Event::Heal { cut, long, gap, times });
        }
    }

    pub fn heal(&mut self, cut: u64, long: u64, gap: u64, times: u64) {
        let Some(found) = self.network.cuts.iter_mut().find(|c| c.number == cut) else { return };
        found.open = false;
        if times > 1 {
            return self.after(gap, Event::Cut { cut, long, gap, times: times - 1 });
        }
        self.network.cuts.retain(|c| c.number != cut);
        self.tell(|| format!("cut {cut} is whole again"));
    }
}

fn size_of_message(body: &PeerMessage) -> u64 {
    match body {
        PeerMessage::Raft(message) => 64 + message.entries.iter().map(|e| 64 + e.data.len() as u64).sum::<u64>(),
        PeerMessage::Forward(forward) => 64 + prost::Message::encoded_len(forward) as u64,
        _ => 64,
    }
}

fn copy(body: &PeerMessage) -> PeerMessage {
    match body {
        PeerMessage::Raft(message) => PeerMessage::Raft(message.clone()),
        PeerMessage::Append(append) => PeerMessage::Append(append.clone()),
        PeerMessage::Forward(forward) => PeerMessage::Forward(forward.clone()),
        PeerMessage::ForwardAnswer(answer) => PeerMessage::ForwardAnswer(answer.clone()),
        PeerMessage::DigestReport(report) => PeerMessage::DigestReport(report.clone()),
        PeerMessage::DigestAnswer(answer) => PeerMessage::DigestAnswer(*answer),
        PeerMessage::SliceDigest(digest) => PeerMessage::SliceDigest(digest.clone()),
        PeerMessage::RepairNotice(notice) => PeerMessage::RepairNotice(*notice),
        PeerMessage::DiskReport(report) => PeerMessage::DiskReport(*report),
        PeerMessage::MemberReport(report) => PeerMessage::MemberReport(report.clone()),
    }
}
