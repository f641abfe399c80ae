//! The world: one clock, one queue of events, and all nodes. Events happen in the order of (time,
//! class, running number).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use raftify_core::founding_digest;
use raftify_core::types::cluster::{ClusterState, Uid};
use raftify_core::types::handover::Handover;
use raftify_core::types::log_state::Identity;

use super::act::Step;
use super::client_state::{Clients, Sessions};
use super::disk::{Disk, Image};
use super::draws::{Draws, mix};
use super::event::Event;
use super::host::{Host, Life};
use super::links::Network;
use super::oracle::Oracle;
use super::profile::Profile;
use super::units::{EPOCH, Place, SECOND};

pub(super) struct Scheduled {
    pub(super) at: u64,
    pub(super) class: u8,
    pub(super) number: u64,
    /// The event has an allocation of its own, because the queue moves its elements.
    pub(super) event: Box<Event>,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.class, self.number) == (other.at, other.class, other.number)
    }
}
impl Eq for Scheduled {}
impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.class, self.number).cmp(&(other.at, other.class, other.number))
    }
}

pub struct World {
    pub now: u64,
    pub profile: Profile,
    pub draws: Draws,
    pub hosts: BTreeMap<u64, Host>,
    /// The node that listens at each address.
    pub addrs: BTreeMap<String, u64>,
    pub network: Network,
    pub oracle: Oracle,
    pub clients: Clients,
    pub sessions: Sessions,
    /// Whether faults and clients may still act.
    pub turmoil: bool,
    /// Whether the state machines report every command that raises as doubtful.
    pub doubts_every_rejection: bool,
    /// Everything that came from outside.
    pub steps: Vec<Step>,
    /// The setting of each later start.
    pub verify_interval: Duration,
    pub told: bool,
    pub events: u64,
    /// A running hash of everything that happens. It is equal for equal seeds.
    pub trace: u64,
    /// Computed only on request, because it is slow.
    pub fingerprint: Option<super::fingerprint::Fingerprint>,
    pub lives: u64,
    /// The last decision of each term's leader to give up leadership unasked.
    pub handovers: BTreeMap<u64, Handover>,
    /// The terms that have had a leader.
    pub led_terms: Vec<u64>,
    pub(super) queue: BinaryHeap<Reverse<Scheduled>>,
    pub(super) number: u64,
}

impl World {
    pub fn new(seed: u64, profile: Profile, draws: Draws, told: bool) -> Self {
        let mut world = World {
            now: SECOND,
            profile,
            draws,
            hosts: BTreeMap::new(),
            addrs: BTreeMap::new(),
            network: Network::default(),
            oracle: Oracle::default(),
            clients: Clients::default(),
            sessions: Sessions::default(),
            turmoil: true,
            doubts_every_rejection: false,
            steps: Vec::new(),
            verify_interval: Duration::from_millis(200),
            told,
            events: 0,
            trace: mix(0, seed),
            fingerprint: None,
            lives: 0,
            handovers: BTreeMap::new(),
            led_terms: Vec::new(),
            queue: BinaryHeap::new(),
            number: 0,
        };
        let initial: BTreeMap<u64, String> = (1..=world.profile.nodes).map(|id| (id, format!("host:{id}"))).collect();
        let voters = world.profile.nodes - world.profile.learners;
        let founding = ClusterState::founding_with(&initial, &(voters + 1..=world.profile.nodes).collect());
        for (id, addr) in &initial {
            world.add_host(*id, addr.clone(), founding.clone());
            let at = world.now + world.draws.node(*id).range(0, world.profile.starts_within);
            world.schedule(at, Event::Restart(*id));
        }
        world
    }

    /// Adds a machine with an empty disk. It is not started yet.
    pub fn add_host(&mut self, id: u64, addr: String, founding: ClusterState) {
        let rng = self.draws.node(id);
        let directory = Uid(u128::from(rng.next()) << 64 | u128::from(rng.next()));
        let digest = if founding.members().is_empty() { 0 } else { founding_digest("sim", &founding) };
        let identity = Identity {
            node_id: id,
            directory,
            digest,
            cluster_id: "sim".into(),
            incarnation: None,
            past: Default::default(),
            archive_position: 0,
            erased_index: 0,
            backoff: Default::default(),
            releases: Default::default(),
        };
        let disk = Disk::new(Image::born(identity, &founding));
        let skew = self.profile.clock_skew;
        let rng = self.draws.node(id);
        let rate = 1000 + rng.range(0, skew + 1) - skew / 2;
        let wall = rng.range(0, 10 * SECOND);
        self.addrs.insert(addr.clone(), id);
        let format = self.profile.config.format.max(self.oracle.newest_format);
        let release = self.profile.config.code_id;
        self.hosts.insert(id, Host { format, release, ..Host::new(id, addr, founding, disk, rate, wall) });
    }

    pub fn schedule(&mut self, at: u64, event: Event) {
        self.number += 1;
        let (at, class) = (at.max(self.now), event.class());
        self.queue.push(Reverse(Scheduled { at, class, number: self.number, event: Box::new(event) }));
    }

    pub fn after(&mut self, delay: u64, event: Event) {
        self.schedule(self.now + delay, event);
    }

    pub fn tell(&self, what: impl FnOnce() -> String) {
        if self.told {
            println!("{:>12.3} {}", (self.now - SECOND) as f64 / 1000.0, what());
        }
    }

    pub fn is_alive(&self, at: Place) -> bool {
        self.hosts.get(&at.0).is_some_and(|h| h.life.as_ref().is_some_and(|l| l.number == at.1))
    }

    pub fn count(&mut self, what: &'static str) {
        *self.clients.counts.entry(what).or_default() += 1;
    }

    pub fn alive(&self) -> Vec<u64> {
        self.hosts.iter().filter(|(_, h)| h.life.is_some()).map(|(id, _)| *id).collect()
    }

    pub fn life(&mut self, at: Place) -> Option<&mut Life> {
        self.hosts.get_mut(&at.0)?.life.as_mut().filter(|l| l.number == at.1)
    }

    /// Returns the place where this node runs now.
    pub fn place(&self, id: u64) -> Option<Place> {
        let life = self.hosts.get(&id)?.life.as_ref()?;
        Some((id, life.number))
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

    /// Returns the members, if there is a leader that all of them follow.
    pub fn settled(&self) -> Option<Vec<u64>> {
        let cores = || self.hosts.values().filter_map(|h| h.life.as_ref()).map(|l| &l.core);
        let leader = cores().filter(|c| c.is_leader()).max_by_key(|c| c.term())?;
        let members: Vec<u64> = leader.cluster().members().iter().map(|m| m.id).collect();
        let stays = |id: &u64| self.hosts.get(id).is_some_and(|h| !h.retired && !h.lost);
        let follow = |id: &u64| {
            self.hosts.get(id).and_then(|h| h.life.as_ref()).is_some_and(|l| {
                let p = l.core.positions();
                p.term == leader.term() && p.leader == leader.id() && !l.core.is_stopping()
            })
        };
        let members: Vec<u64> = members.into_iter().filter(stays).collect();
        (!members.is_empty() && members.iter().all(follow)).then_some(members)
    }

    pub fn describe(&self) -> String {
        let mut out = String::new();
        for (id, host) in &self.hosts {
            let state = host.life.as_ref().map(|l| serde_json::to_string(&l.core.status()).unwrap_or_default());
            out += &format!("\n  node {id}: retired {} {}", host.retired, state.unwrap_or_else(|| "down".into()));
        }
        out
    }

    pub fn leader(&self) -> Option<u64> {
        let leading = self.hosts.iter().filter_map(|(id, h)| Some((h.life.as_ref()?, *id)));
        leading.filter(|(l, _)| l.core.is_leader()).max_by_key(|(l, _)| l.core.term()).map(|(_, id)| id)
    }
}
