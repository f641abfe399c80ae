//! A node's process, from start to exit. It carries out the core's actions as a real node does, and shows all of them
//! to the oracle.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use raft::eraftpb::MessageType;
use raftify_core::types::prepare::PrepareMode;
use raftify_core::types::request::Timeout;
use raftify_core::types::status::{Event as Told, Role};
use raftify_core::{Actions, Core, CoreOptions, Error, ErrorCode, Outbound, PREPARE_FORMAT, PeerMessage, SessionNotes};

use super::client_state::{Op, Pending};
use super::draws::skewed;
use super::event::Event;
use super::files;
use super::host::{Host, Life, voters_of};
use super::machine::SWITCH_VERSION;
use super::oracle::Shadow;
use super::units::{MILLI, Place, SECOND};
use super::world::World;

impl World {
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

    pub fn crash(&mut self, id: u64, power: bool, down: u64) {
        self.kill(id, power);
        self.after(down, Event::Restart(id));
    }

    pub fn start(&mut self, id: u64) {
        let Some(host) = self.hosts.get(&id).filter(|h| h.life.is_none() && !h.retired) else { return };
        if host.disk.flipped {
            return self.tell(|| format!("node {id} does not start: its log is corrupt"));
        }
        if !host.disk.synced.identity.past.went_back.is_empty() && !self.profile.config.accept_older_copy {
            return self.tell(|| format!("node {id} does not start: its directory went back in time"));
        }
        let (start, seed) = (self.draws.node(id).next(), self.draws.node(id).next());
        self.lives += 1;
        let number = self.lives;
        let mut config = self.profile.config.clone();
        config.log_cache_size = config.tail_bytes;
        config.versions = host.known();
        config.switch_version = if host.program.contains(&SWITCH_VERSION) { SWITCH_VERSION } else { 0 };
        config.format = host.format;
        config.code_id = host.release;
        config.store_code_id = host.store.code_id;
        config.priority = self.profile.priorities.get(id as usize - 1).copied().unwrap_or(0);
        config.code_changed_at = if self.profile.planned { u64::MAX } else { 0 };
        let requested = self.oracle.requested_formats.entry(id).or_default();
        *requested = match config.requested_format {
            0 => host.format,
            request => host.format.min(request),
        }
        .max(*requested);
        if host.format < PREPARE_FORMAT {
            (config.prepare, config.state_quota) = (PrepareMode::Never, 0);
        }
        // In a run with upgrades, format 1 stands for a state machine without digests and repairs.
        config.repairs = host.format > 1 || self.profile.formats == 0;
        config.digest_version = u32::from(self.profile.digests && config.repairs);
        config.verify_interval = self.verify_interval;
        let (clock, _) = self.clock(id);
        let Some(host) = self.hosts.get_mut(&id) else { return };
        let machine = host.kept.take().unwrap_or_default();
        let machine_applied = self.profile.durable_machine.then_some(machine.applied);
        let Some((mut log, entries)) = host.disk.open(self.profile.sabotage, self.profile.spares) else {
            assert!(host.lost, "VIOLATION: node {id} does not start, and a snapshot could stand in (S6)");
            return self.tell(|| format!("node {id} does not start: its snapshot is corrupt"));
        };
        // Writes that the process before left in the page cache were made before this start.
        log.identity.past.begin(start);
        host.disk.synced.identity = log.identity.clone();
        let named = log.snapshot.as_ref();
        let file = named.and_then(|meta| host.disk.files.get(meta).map(|file| files::table(meta, file)));
        let sessions = file.unwrap_or_default().to_vec();
        let image = &host.disk.synced;
        let mut shadow = Shadow::new(log.first_index - 1, log.prev_term, log.first_index - 1);
        let kept = image.read(log.first_index, u64::MAX, u64::MAX);
        self.oracle.wrote(id, &mut shadow, &kept);
        self.oracle.settles(id, &mut shadow, u64::MAX);
        // A segment log notes these entries when it is opened, and an LMDB log does not.
        let session_notes = machine_applied.filter(|_| number.is_multiple_of(2)).map(|applied| {
            let mut notes = SessionNotes::new(applied);
            kept.iter().for_each(|entry| notes.add(entry.index, entry.entry_type, &entry.context, &entry.data));
            notes
        });
        let founders = host.founding.members().iter().map(|m| (m.id, m.addr.clone()));
        let options = CoreOptions {
            config: config.clone(),
            node_id: id,
            addr: host.addr.clone(),
            initial: founders.filter(|_| log.identity.digest != 0).collect(),
            given: host.given.clone(),
            start,
            seed,
            log,
            entries,
            sessions,
            session_notes,
            machine_applied,
            diverged_at: host.diverged,
            suspect: host.suspect,
            digest_notes: host.notes[0].clone(),
            now: clock,
        };
        let mut core = match Core::new(options) {
            Ok(core) => core,
            Err(error) if error.code == ErrorCode::StateDiverged && host.diverged.is_some() => {
                host.kept = Some(machine);
                return self.tell(|| format!("node {id} does not start: {error}"));
            }
            Err(error) if error.code == ErrorCode::FormatTooNew && host.format < self.oracle.newest_format => {
                host.kept = Some(machine);
                return self.tell(|| format!("node {id} does not start: {error}"));
            }
            Err(error) => panic!("VIOLATION: node {id} cannot start from its own disk: {error}"),
        };
        if let Some(probe) = core.own_probe() {
            // The simulator never runs a directory twice.
            core.probed(&probe, None);
        }
        host.disk.size = self.profile.disk_size;
        if let Some(usage) = host.disk.usage(self.now) {
            core.disk.measured(usage);
        }
        host.suspect = host.diverged.take().or(host.suspect);
        let notes = core.digest_notes().unwrap_or_default();
        host.notes = [notes.clone(), notes];
        let positions = core.positions();
        host.life = Some(Life {
            number,
            core,
            machine,
            shadow,
            peers: BTreeMap::new(),
            streams: BTreeMap::new(),
            accepted: BTreeSet::new(),
            sending: BTreeMap::new(),
            contact: None,
            poll_due: false,
            next_tick: self.now + self.profile.tick,
            deadline_due: false,
            redial_due: false,
            positions: (0, 0, 0, 0),
            restored: false,
            inbox: VecDeque::new(),
            run_time: 0,
            config,
            inbox_until: 0,
            told: Vec::new(),
        });
        self.tell(|| format!("node {id} starts (life {number}): {positions:?}"));
        let at = (id, number);
        let wait = self.draws.node(id).range(0, self.profile.tick);
        self.after(wait, Event::Tick(at));
        self.wake(at);
        self.after_start(at);
        self.watch_move(at);
    }

    /// Ends the process. Its memory is lost, but what it has written may still be readable.
    pub fn kill(&mut self, id: u64, power: bool) {
        let Some(host) = self.hosts.get_mut(&id) else { return };
        let in_flight = (host.disk.in_flight.len() + host.disk.page_cache.len()) as u64;
        let rng = self.draws.disk(id);
        let keep = if rng.chance(0.5) { rng.range(0, in_flight + 1) as usize } else { 0 };
        let Some(host) = self.hosts.get_mut(&id) else { return };
        if host.life.is_some() && !power {
            host.disk.process_died(keep);
        } else if power {
            host.disk.power_lost(keep);
        }
        if power && keep == 0 {
            host.notes[0] = host.notes[1].clone();
        }
        host.paused_until = 0;
        host.machine_fails = false;
        host.disk.hung_until = 0;
        host.disk.fails = false;
        if power || host.life.is_some() {
            self.network.closed_ports.remove(&id);
        }
        let Some(life) = host.life.take() else { return };
        if self.profile.durable_machine {
            // `applied_index` is durable when it is returned (S7, commit at start). So it is never
            // lower than at the start of this life.
            let lost = self.draws.machine(id).range(0, life.machine.states());
            host.kept = Some(life.machine.reopen(lost));
        }
        self.tell(|| {
            format!("node {id} {} ({keep} of {in_flight} writes kept)", if power { "loses power" } else { "is killed" })
        });
        self.clients_lost(id, life.number);
        self.end_streams_of(id, power);
    }

    pub fn tick(&mut self, at: Place) {
        let (now, wall) = self.clock(at.0);
        let rate = self.hosts[&at.0].rate;
        let next = self.profile.tick * 1000 / rate;
        self.report_before_tick(at, next);
        let Some(life) = self.life(at) else { return };
        life.core.begin_turn(now, wall);
        life.core.tick();
        self.check_hung(at);
        self.check_wiped(at);
        self.wake(at);
        self.after(next, Event::Tick(at));
    }

    pub fn deadline(&mut self, at: Place) {
        if let Some(life) = self.life(at) {
            life.deadline_due = false;
            self.poll(at);
        }
    }

    pub fn poll(&mut self, at: Place) {
        let (now, wall) = self.clock(at.0);
        let (tick, rate) = (self.profile.tick, self.hosts[&at.0].rate);
        let prepares = self.hosts[&at.0].format >= PREPARE_FORMAT;
        let Some(life) = self.life(at) else { return };
        life.poll_due = false;
        life.core.begin_turn(now, wall);
        life.core.expire();
        let voters = voters_of(&life.core);
        let (was_invalid, was_withheld) = (life.core.has_invalid_state(), life.core.withholds_state());
        let actions = life.core.poll();
        let format = life.core.cluster().format().number;
        let positions = life.core.positions();
        let told = std::mem::take(&mut life.told);
        let more = life.core.has_more() || life.core.owes_entries();
        // The next deadline counts here only if it is due before the next tick.
        let due = life.core.next_deadline().map(|due| due.saturating_sub(now) * 1000 / rate);
        let due = due.filter(|after| (1..tick).contains(after) && !std::mem::replace(&mut life.deadline_due, true));
        if let Some(life) = self.hosts[&at.0].life.as_ref().filter(|_| format > self.oracle.newest_format) {
            self.oracle.activated_format(life.core.cluster());
        }
        if self.profile.switch {
            self.check_copies(at.0);
        }
        if positions.leader == at.0 && !prepares {
            self.oracle.unprepared_terms.insert(positions.term);
        }
        if was_withheld && self.withholds_state(at.0) {
            self.check_withholding_node(at.0, &actions);
        }
        if was_invalid && self.is_invalid(at.0) {
            self.check_invalid_node(at.0, &actions);
        }
        self.carry_out(at, actions, voters);
        self.clients.told_ended(&told);
        if more {
            self.wake(at);
        }
        if let Some(after) = due {
            self.after(after, Event::Deadline(at));
        }
        if self.life(at).is_some_and(|l| std::mem::take(&mut l.redial_due)) {
            self.redial(at);
        }
    }

    fn carry_out(&mut self, at: Place, mut actions: Actions, voters_before: Vec<Vec<u64>>) {
        let id = at.0;
        if let Some(fingerprint) = &mut self.fingerprint {
            fingerprint.add(self.now, id, &mut actions);
        }
        let told = std::mem::take(&mut actions.events);
        self.hear(id, told);
        if let Some(handover) = actions.handover {
            self.note_handover(at, handover);
        }
        if !actions.writes.is_empty() {
            self.issue_writes(at, actions.writes);
        }
        if !matches!(actions.stop, Some(Err(_))) {
            self.check_positions(at, &voters_before);
        }
        for outbound in actions.messages {
            let outbound = Outbound { body: outbound.body.whole(), ..outbound };
            if let PeerMessage::Raft(m) = &outbound.body {
                self.tell(|| {
                    format!(
                        "node {id} -> {}: {:?} term {} index {} log term {} entries {} commit {} reject {}",
                        outbound.to,
                        MessageType::from_i32(m.msg_type),
                        m.term,
                        m.index,
                        m.log_term,
                        m.entries.len(),
                        m.commit,
                        m.reject
                    )
                });
            }
            self.check_promise(at, &outbound);
            self.send(at, outbound);
        }
        for request in actions.machine {
            let Some(life) = self.life(at) else { break };
            life.machine.queue.push_back(request);
        }
        self.run_machine(at);
        for fetch in actions.fetches {
            let (low, high) = self.profile.sync;
            let delay = skewed(self.draws.disk(at.0), low, high);
            self.after(delay, Event::Fetched { at, fetch });
        }
        for send in actions.snapshot_sends {
            self.send_snapshot(at, send);
        }
        for peer in actions.cancel_sends {
            let send = self.life(at).and_then(|l| l.sending.get(&peer).copied());
            if let Some(send) = send {
                self.after(0, Event::SnapshotSent { at, peer, send, delivered: false });
            }
        }
        if let Some(meta) = actions.prune {
            let (spares, sabotage) = (self.profile.spares && !actions.prunes_fallback, self.profile.sabotage);
            let host = self.hosts.get_mut(&id).expect("a running host");
            let first_index = host.life.as_ref().map_or(0, |l| l.core.first_index());
            host.disk.files.prune(&meta, first_index, spares, sabotage);
        }
        if actions.measure_disk {
            self.measure_disk(at);
        }
        if let Some(notes) = actions.digest_notes {
            self.hosts.get_mut(&id).expect("a running host").notes[0] = notes;
        }
        if actions.suspicion_ended {
            self.hosts.get_mut(&id).expect("a running host").suspect = None;
        }
        if let Some(peers) = actions.peers {
            self.tell(|| format!("node {id} peers: {peers:?}"));
            self.set_peers(at, peers);
        }
        if actions.hello_changed
            && let Some(life) = self.life(at)
        {
            life.redial_due = true;
        }
        for peer in actions.disconnect {
            self.hang_up(at, peer);
            if let Some(life) = self.life(at) {
                life.accepted.retain(|(from, _)| *from != peer);
            }
            self.break_streams(|from, to| from == peer && to == id, (0, 5 * MILLI));
            self.after(MILLI, Event::Dial { at, to: peer });
        }
        if actions.restored {
            self.tell(|| format!("node {id} has restored its state"));
            if let Some(life) = self.life(at) {
                life.restored = true;
            }
        }
        for completion in actions.completions {
            self.completed(at, completion);
        }
        if let Some(stop) = actions.stop {
            self.stopped(at, stop);
        }
    }

    /// Takes the events that a node reports to its program. They come before the node's other
    /// actions.
    fn hear(&mut self, id: u64, events: Vec<Told>) {
        for event in events {
            self.tell(|| format!("node {id}: {event:?}"));
            if matches!(&event, Told::RoleChanged { role: Role::Leader, .. }) {
                self.note_new_leader(id);
                self.elected(id);
            }
            if let Told::MembersChanged { index, voters, learners, addresses } = &event {
                let addresses = addresses.iter().map(|(id, addr)| (*id, addr.clone())).collect();
                self.oracle.members_from(id, *index, (voters.clone(), learners.clone(), addresses));
            }
            if let Told::StatesDiffer(difference) = &event {
                self.check_alarm(difference);
            }
            if let (Told::BackupSaved { index, .. }, Some(host)) = (&event, self.hosts.get_mut(&id)) {
                host.saved_repair = host.saved_repair.max(*index);
            }
            if let Told::VersionChanged { index, version } = event {
                self.check_version(id, index, version);
                continue;
            }
            if let Told::PeerRefused { reason, .. } = &event {
                // Messages for the directory that this node lost may arrive late.
                let lost = self.hosts.get(&id).is_some_and(Host::has_forgotten);
                assert!(
                    lost || !reason.contains("was dropped"),
                    "VIOLATION: node {id} was sent what cannot be: {reason}"
                );
            }
        }
    }

    fn stopped(&mut self, at: Place, stop: Result<(), Error>) {
        self.tell(|| format!("node {} stops: {stop:?}", at.0));
        let Some(host) = self.hosts.get_mut(&at.0) else { return };
        match &stop {
            Ok(()) => host.retired = true,
            Err(error) if error.code == ErrorCode::WrongDirectory && host.wiped => {}
            Err(error) if error.code == ErrorCode::CorruptData && host.put_back => {}
            Err(error) if error.code == ErrorCode::FormatTooNew && host.format < self.profile.formats => {}
            Err(error) if error.message.contains("injected") => {}
            Err(error) if error.code == ErrorCode::StateDiverged && host.lie.is_some() => {
                let first = host.lie.as_ref().and_then(|lie| lie.told);
                assert_eq!(error.index, first, "VIOLATION: the divergence of node {} is named wrongly (S17)", at.0);
                host.retired = true;
                host.diverged = error.index;
            }
            Err(error) if error.code == ErrorCode::StateDiverged && host.store.may_diverge => {
                (host.retired, host.diverged) = (true, error.index);
            }
            Err(error) => panic!("VIOLATION: node {} stops without a cause: {error}", at.0),
        }
        let broke_down = matches!(&stop, Err(error) if error.message.contains("injected"));
        self.kill(at.0, false);
        if broke_down && !self.turmoil {
            // The node had given up before the faults ended, but that was noticed only now.
            self.after(0, Event::Restart(at.0));
        }
    }
}
