//! One machine and the process on it. It carries out the core's actions as a real node does, and
//! shows all of them to the oracle.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft::eraftpb::MessageType;
use raftify_core::types::cluster::ClusterState;
use raftify_core::types::machine::MachineAnswer;
use raftify_core::types::prepare::PrepareMode;
use raftify_core::types::request::Ticket;
use raftify_core::types::status::{Event as Told, Role};
use raftify_core::PREPARE_FORMAT;
use raftify_core::{Actions, Core, CoreOptions, Outbound, PeerMessage, SessionNotes};
use raftify_core::{Error, ErrorCode};

use super::checks::voters_of;
use super::disk::{Disk, Image};
use super::draws::skewed;
use super::failover::Contact;
use super::files::{self, Files};
use super::lie::Lie;
use super::machine::Machine;
use super::network::Stream;
use super::oracle::Shadow;
use super::switch::SWITCH_VERSION;
use super::world::{Event, Place, World, EPOCH, MILLI};

pub struct Host {
    pub addr: String,
    /// The founding members that the node was first started with. If there are none, the node has
    /// to be joined.
    pub founding: ClusterState,
    /// The `peers` of the next start.
    pub given: BTreeMap<u64, String>,
    pub disk: Disk,
    /// The state on the own disk of a durable state machine, while no process runs.
    pub kept: Option<Machine>,
    pub life: Option<Life>,
    pub paused_until: u64,
    /// The node was paused, so its answers may be late until this time.
    pub late_until: u64,
    /// The speed of the clock, in thousandths: a tick takes `tick * 1000 / rate`.
    pub rate: u64,
    pub wall: u64,
    /// The ticket with which the node joined.
    pub ticket: Option<Ticket>,
    /// The node is never started again: it was removed, or is lost for good.
    pub retired: bool,
    /// The directory was wiped, so the node may refuse to run.
    pub wiped: bool,
    /// A copy of the directory from an earlier time.
    pub copy: Option<(Image, Files)>,
    /// The copy was put back: the node has forgotten its promises, and makes none any more (S21,
    /// older copies).
    pub put_back: bool,
    /// The directory was wiped, put back or corrupted, and the cluster no longer counts on this
    /// node.
    pub lost: bool,
    /// Each request to the state machine takes longer by the first value, until the second.
    pub slow_machine: (u64, u64),
    /// The state machine gives up at its next request.
    pub machine_fails: bool,
    /// The state machine goes wrong, and the cluster has to find that out (S17, divergence).
    pub lie: Option<Lie>,
    /// The versions of the state machine that the node's program knows. Empty if it names none.
    pub program: Vec<u32>,
    /// The versions that any program on this machine has known.
    pub knew: BTreeSet<u32>,
    /// The newest library format that the installed release supports.
    pub format: u32,
    /// The latest repair for which the directory has a backup.
    pub saved_repair: u64,
    /// The index of the divergence that is recorded in the directory.
    pub diverged: Option<u64>,
    /// The same index after a start, as long as later starts have to know it.
    pub suspect: Option<u64>,
    /// The notes on the outcomes of a durable state machine: the newest ones, and those that are
    /// synced.
    pub notes: [Vec<u8>; 2],
}

/// One run of a process.
pub struct Life {
    pub number: u64,
    pub core: Core,
    pub machine: Machine,
    pub shadow: Shadow,
    pub peers: BTreeMap<u64, String>,
    pub streams: BTreeMap<u64, Stream>,
    /// The streams that were accepted here: (peer, number).
    pub accepted: BTreeSet<(u64, u64)>,
    pub sending: BTreeMap<u64, u64>,
    pub contact: Option<Contact>,
    poll_due: bool,
    deadline_due: bool,
    redial_due: bool,
    /// The last seen term, commit, applied and snapshot.
    pub positions: (u64, u64, u64, u64),
    pub restored: bool,
    /// Answers of the state machine on their way to the core. Each has the requests whose results
    /// the machine's side has given out.
    pub inbox: VecDeque<(MachineAnswer, Vec<u64>)>,
    pub inbox_until: u64,
    /// Requests of which the core has heard that their results were given out. They end with the
    /// next poll.
    pub told: Vec<u64>,
}

impl Host {
    pub fn new(_id: u64, addr: String, founding: ClusterState, disk: Disk, rate: u64, wall: u64) -> Self {
        Host {
            addr,
            given: founding.members().iter().map(|m| (m.id, m.addr.clone())).collect(),
            founding,
            disk,
            kept: None,
            life: None,
            paused_until: 0,
            late_until: 0,
            rate,
            wall,
            ticket: None,
            retired: false,
            wiped: false,
            copy: None,
            put_back: false,
            lost: false,
            slow_machine: (0, 0),
            machine_fails: false,
            lie: None,
            program: Vec::new(),
            knew: BTreeSet::new(),
            format: 1,
            saved_repair: 0,
            diverged: None,
            suspect: None,
            notes: Default::default(),
        }
    }
}

impl Host {
    /// Whether the directory is not the one in which the node made its promises.
    pub fn has_forgotten(&self) -> bool {
        self.wiped || self.put_back
    }
}

impl World {
    pub fn life(&mut self, at: Place) -> Option<&mut Life> {
        self.hosts.get_mut(&at.0)?.life.as_mut().filter(|l| l.number == at.1)
    }

    /// Returns the place where this node runs now.
    pub fn place(&self, id: u64) -> Option<Place> {
        let life = self.hosts.get(&id)?.life.as_ref()?;
        Some((id, life.number))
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
        let requested = self.oracle.requested_formats.entry(id).or_default();
        *requested = match config.requested_format {
            0 => host.format,
            request => host.format.min(request),
        }
        .max(*requested);
        if host.format < PREPARE_FORMAT {
            (config.prepare, config.state_quota) = (PrepareMode::Never, 0);
        }
        // In a run with upgrades, format 1 stands for a release without digests and repairs.
        config.repairs = host.format > 1 || self.profile.formats == 0;
        config.digest_version = u32::from(self.profile.digests && config.repairs);
        config.verify_interval = std::time::Duration::from_millis(200);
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
            config,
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
            deadline_due: false,
            redial_due: false,
            positions: (0, 0, 0, 0),
            restored: false,
            inbox: VecDeque::new(),
            inbox_until: 0,
            told: Vec::new(),
        });
        self.tell(|| format!("node {id} starts (life {number}): {positions:?}"));
        let at = (id, number);
        let wait = self.draws.node(id).range(0, self.profile.tick);
        self.after(wait, Event::Tick(at));
        self.wake(at);
        self.after_start(at);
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

    pub fn wake(&mut self, at: Place) {
        let delay = self.draws.node(at.0).range(0, 150);
        let Some(life) = self.life(at).filter(|l| !l.poll_due) else { return };
        life.poll_due = true;
        self.after(delay, Event::Poll(at));
    }

    pub fn clock(&self, id: u64) -> (u64, u64) {
        let host = &self.hosts[&id];
        let now = (u128::from(self.now) * u128::from(host.rate) / 1000) as u64;
        (now, EPOCH + now + host.wall)
    }

    /// Sets the offset of the wall clock.
    pub fn jump_clock(&mut self, id: u64, wall: u64) {
        if let Some(host) = self.hosts.get_mut(&id) {
            host.wall = wall;
        }
    }

    pub fn tick(&mut self, at: Place) {
        let (now, wall) = self.clock(at.0);
        let rate = self.hosts[&at.0].rate;
        let Some(life) = self.life(at) else { return };
        life.core.begin_turn(now, wall);
        life.core.tick();
        self.check_hung(at);
        self.check_wiped(at);
        self.wake(at);
        let next = self.profile.tick * 1000 / rate;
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
        if actions.hello_changed {
            if let Some(life) = self.life(at) {
                life.redial_due = true;
            }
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
