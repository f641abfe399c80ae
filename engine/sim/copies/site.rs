//! Machines that are known by their addresses, so that several can run the directory of one member.
//!
//! The [`World`](crate::sim::world::World) has one machine for each node id. This smaller one has real cores, probes
//! and handshakes too, but disks that sync immediately, and no snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raftify_core::types::cluster::{ClusterState, NodeId, Uid};
use raftify_core::types::log_state::Identity;
use raftify_core::types::machine::{MachineAnswer, MachineRequest};
use raftify_core::types::request::Request;
use raftify_core::types::wire::Hello;
use raftify_core::{Actions, Config, Core, CoreOptions, Error, Rng, founding_digest};

use super::streams::{Handshake, Packet, Stream};
use crate::sim::disk::Image;
use crate::sim::machine::{decode, encode};
use crate::sim::units::{EPOCH, MILLI};

pub const STEP: u64 = 5 * MILLI;
const TICK: u64 = 50 * MILLI;

pub type Addresses = BTreeMap<NodeId, String>;

/// What the operator knows about a directory. No node is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Member,
    /// Its member has moved to another machine.
    Old,
    Staging,
}

pub struct Machine {
    pub id: NodeId,
    pub addr: String,
    pub peers: Addresses,
    pub purpose: Purpose,
    pub disk: Image,
    pub process: Option<Process>,
    /// The error with which the last process has stopped.
    pub error: Option<Error>,
}

pub struct Process {
    pub start: u64,
    pub core: Core,
    /// Like the transport, a process dials with the `Hello` that its core has last announced.
    pub hello: Hello,
    pub streams: BTreeMap<NodeId, Stream>,
    /// The number of each peer's newest accepted stream.
    pub accepted: BTreeMap<NodeId, u64>,
    /// The handshakes that wait for a probe or a roll call.
    pub waiting: Vec<Handshake>,
    /// The old directories about which a member has told this process.
    pub knows_as_old: BTreeSet<usize>,
    pub applied: BTreeSet<u64>,
    pub has_input: bool,
}

pub struct Site {
    pub now: u64,
    pub rng: Rng,
    pub machines: Vec<Machine>,
    pub packets: Vec<Packet>,
    /// The pairs of machines that cannot reach each other.
    pub cuts: BTreeSet<(usize, usize)>,
    /// The commands that a client of the production cluster has seen succeed.
    pub acknowledged: BTreeSet<u64>,
    /// The command at each index of the production cluster's log.
    log: BTreeMap<u64, u64>,
    staging_commands: BTreeSet<u64>,
    commands: u64,
    pub is_told: bool,
}

impl Site {
    /// Returns a site whose members have not started yet. The machine of node 1 has the number 0, and so on.
    pub fn new(seed: u64, size: NodeId) -> Self {
        let peers: Addresses = (1..=size).map(|id| (id, format!("machine:{}", id - 1))).collect();
        let founding = ClusterState::founding(&peers);
        let machine = |(id, addr): (&NodeId, &String)| {
            let identity = Identity {
                node_id: *id,
                directory: Uid(u128::from(*id)),
                digest: founding_digest("sim", &founding),
                cluster_id: "sim".into(),
                incarnation: None,
                past: Default::default(),
                archive_position: 0,
                erased_index: 0,
                backoff: Default::default(),
                releases: Default::default(),
            };
            let (addr, peers, disk) = (addr.clone(), peers.clone(), Image::born(identity, &founding));
            Machine { id: *id, addr, peers, purpose: Purpose::Member, disk, process: None, error: None }
        };
        Site {
            now: 0,
            rng: Rng::new(seed),
            machines: peers.iter().map(machine).collect(),
            packets: Vec::new(),
            cuts: BTreeSet::new(),
            acknowledged: BTreeSet::new(),
            log: BTreeMap::new(),
            staging_commands: BTreeSet::new(),
            commands: 0,
            is_told: std::env::var("RAFTIFY_SIM_TELL").is_ok(),
        }
    }

    pub fn tell(&self, at: usize, what: impl FnOnce() -> String) {
        if self.is_told {
            let Machine { id, purpose, .. } = &self.machines[at];
            println!("{:>7} machine {at} (node {id}, {purpose:?}) {}", self.now / MILLI, what());
        }
    }

    /// Copies a directory to a new machine, and returns that machine's number.
    pub fn copy(&mut self, from: usize, purpose: Purpose) -> usize {
        let at = self.machines.len();
        let Machine { id, peers, disk, .. } = &self.machines[from];
        let (id, peers, disk) = (*id, peers.clone(), disk.clone());
        self.machines.push(Machine {
            id,
            addr: format!("machine:{at}"),
            peers,
            purpose,
            disk,
            process: None,
            error: None,
        });
        self.tell(at, || format!("is copied from machine {from}"));
        at
    }

    pub fn is_running(&self, at: usize) -> bool {
        self.machines[at].process.is_some()
    }

    pub fn is_marked(&self, at: usize) -> bool {
        !self.machines[at].disk.identity.past.went_back.is_empty()
    }

    /// Starts a process, unless one is running or the directory is marked.
    pub fn start(&mut self, at: usize) {
        if self.is_running(at) || self.is_marked(at) {
            return;
        }
        let (start, seed) = (self.rng.next(), self.rng.next());
        let machine = &mut self.machines[at];
        machine.peers.insert(machine.id, machine.addr.clone());
        machine.disk.identity.past.begin(start);
        let (log, entries) = machine.disk.open();
        let config = Config {
            tick_interval: Duration::from_micros(TICK),
            founding_wait: Duration::ZERO,
            snapshot_entries: 0,
            snapshot_bytes: 0,
            ..Config::default()
        };
        let core = Core::new(CoreOptions {
            config,
            node_id: machine.id,
            addr: machine.addr.clone(),
            initial: machine.peers.clone(),
            given: machine.peers.clone(),
            start,
            seed,
            log,
            entries,
            sessions: Vec::new(),
            session_notes: None,
            machine_applied: None,
            diverged_at: None,
            suspect: None,
            digest_notes: Vec::new(),
            now: self.now,
        })
        .unwrap();

        let own_probe = core.own_probe();
        machine.error = None;
        machine.process = Some(Process {
            start,
            hello: core.hello(0),
            core,
            streams: BTreeMap::new(),
            accepted: BTreeMap::new(),
            waiting: Vec::new(),
            knows_as_old: BTreeSet::new(),
            applied: BTreeSet::new(),
            has_input: true,
        });
        self.tell(at, || format!("starts with {:?}", self.machines[at].peers));
        if let Some(probe) = own_probe {
            self.probe(at, probe);
        }
    }

    pub fn kill(&mut self, at: usize) {
        if self.machines[at].process.take().is_some() {
            self.tell(at, || "is killed".into());
        }
    }

    /// Proposes a new command on this machine, if a process runs there.
    pub fn write(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let Some(process) = &mut machine.process else { return };
        self.commands += 1;
        if machine.purpose == Purpose::Staging {
            self.staging_commands.insert(self.commands);
        }
        process.core.submit(self.commands, Request::Propose(encode(self.commands, 0).into()), Some(500 * MILLI));
        process.has_input = true;
    }

    /// Lets time pass, while clients write through every process.
    pub fn run_for(&mut self, time: u64) {
        for _ in 0..time / STEP {
            self.now += STEP;
            self.deliver();
            for at in 0..self.machines.len() {
                if self.is_running(at) {
                    self.turn(at);
                }
            }
        }
    }

    fn turn(&mut self, at: usize) {
        self.keep_streams(at);
        self.retry_handshakes(at);
        if self.rng.chance(0.005) {
            self.write(at);
        }

        let Some(process) = &mut self.machines[at].process else { return };
        process.core.begin_turn(self.now, EPOCH + self.now);
        if (self.now / STEP).wrapping_add(process.start).is_multiple_of(TICK / STEP) {
            process.core.tick();
        } else if !process.has_input {
            return;
        }
        process.core.expire();
        let actions = process.core.poll();
        process.has_input = process.core.has_more() || process.core.owes_entries();
        self.carry_out(at, actions);
    }

    fn carry_out(&mut self, at: usize, actions: Actions) {
        for event in &actions.events {
            self.tell(at, || format!("{event:?}"));
        }
        for request in &actions.machine {
            self.apply(at, request);
        }

        let Machine { process: Some(process), disk, purpose, .. } = &mut self.machines[at] else { return };
        for write in &actions.writes {
            disk.apply(write);
            process.core.written(write.number);
            process.has_input = true;
        }
        for fetch in actions.fetches {
            process.core.fetched(fetch.id, disk.read(fetch.low, fetch.high, fetch.max_bytes));
            process.has_input = true;
        }
        if actions.hello_changed {
            process.hello = process.core.hello(0);
        }
        if *purpose != Purpose::Staging {
            let succeeded = actions.completions.iter().filter(|completion| completion.result.is_ok());
            self.acknowledged.extend(succeeded.map(|completion| completion.token));
        }

        self.send(at, actions.messages);
        if let Some(peers) = actions.peers {
            self.set_peers(at, &peers);
        }
        for peer in actions.disconnect {
            self.disconnect(at, peer);
        }
        if let Some(Err(error)) = actions.stop {
            self.tell(at, || format!("stops: {error}"));
            (self.machines[at].process, self.machines[at].error) = (None, Some(error));
        }
    }

    fn apply(&mut self, at: usize, request: &MachineRequest) {
        let MachineRequest::Apply(batch) = request else { panic!("the site cannot answer {request:?}") };
        let Machine { process: Some(process), purpose, .. } = &mut self.machines[at] else { return };
        for (entry, data) in batch.commands().filter(|_| *purpose != Purpose::Staging) {
            let command = decode(data);
            let first = *self.log.entry(entry.index).or_insert(command);
            assert_eq!(first, command, "VIOLATION: machine {at} applies another command at {} (S50)", entry.index);
            let is_foreign = self.staging_commands.contains(&command);
            assert!(!is_foreign, "VIOLATION: machine {at} applies a command of a staging copy (S50)");
            process.applied.insert(command);
        }
        let outcomes = batch.entries.iter().filter(|entry| entry.wanted).map(|entry| (entry.index, Ok(Vec::new())));
        process.core.machine_answer(MachineAnswer::Applied { id: batch.id, outcomes: outcomes.collect() });
        process.has_input = true;
    }
}
