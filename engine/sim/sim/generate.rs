//! Draws random acts: client requests, faults and deploys. A replay takes its acts from a script instead.

use raftify_core::types::prepare::PrepareMode;

use super::act::{Act, Alter};
use super::draws::pick;
use super::event::Event;
use super::files::Spoil;
use super::host::Host;
use super::machine::SWITCH_VERSION;
use super::profile::Kind;
use super::units::{MILLI, SECOND};
use super::world::World;

impl World {
    fn any_node(&mut self) -> Option<u64> {
        let alive = self.alive();
        (!alive.is_empty()).then(|| pick(&mut self.draws.clients, &alive))
    }

    /// Draws the next act of a client, and performs it.
    pub fn client_acts(&mut self) {
        if !self.turmoil {
            return;
        }
        let every = self.profile.client_every;
        let wait = self.draws.clients.range(1, 2 * every);
        self.after(wait, Event::Client);
        if let Some(act) = self.draw_request() {
            self.perform(act);
        }
    }

    fn draw_request(&mut self) -> Option<Act> {
        let node = self.any_node()?;
        let [reads, leaders, members, snapshots] = self.profile.shares;
        let most = self.profile.padding;
        let retries = self.profile.retries;
        let rng = &mut self.draws.clients;
        let timeout = if rng.chance(0.1) { None } else { Some(rng.range(20, 2500) * MILLI) };
        let mut share = rng.range(0, 100);
        let mut falls_in = |of: u64| {
            let yes = share < of;
            share = if yes { u64::MAX } else { share - of };
            yes
        };
        if falls_in(reads) {
            return Some(Act::Read { node, timeout });
        }
        if falls_in(leaders) {
            return Some(match rng.range(0, 4) {
                0 => Act::StepDown { node, timeout },
                1 => Act::Transfer { node, to: None, timeout },
                _ => Act::Transfer { node, to: self.any_node(), timeout },
            });
        }
        if falls_in(members) {
            return self.draw_change(node, timeout);
        }
        if falls_in(snapshots) {
            return Some(Act::Snapshot { node, timeout });
        }
        if rng.chance(0.005) {
            return Some(Act::Cancel { node });
        }
        // Some requests are a burst.
        let count = if rng.chance(0.05) { rng.range(2, 40) } else { 1 };
        let padding = rng.range(0, most + 1);
        let first = self.clients.next_command + 1;
        self.clients.next_command += count;
        // The client is computed, not drawn, so that other runs stay the same.
        let customer = if first % 10 < self.profile.sessions { 1 + first % 3 } else { 0 };
        let once = customer == 0 && first / 10 % 10 < self.profile.once;
        // If the session table is smaller than the cluster, members can keep evicting each other's session while the
        // prepare step holds their commands. Only a deadline ends that. The real table has room for thousands.
        let config = &self.profile.config;
        let may_starve = once && config.max_sessions <= 2 && config.prepare != PrepareMode::Never;
        let timeout = timeout.or(may_starve.then_some(20 * SECOND));
        Some(Act::Propose { node, first, count, padding, timeout, retries, customer, once })
    }

    fn draw_change(&mut self, node: u64, timeout: Option<u64>) -> Option<Act> {
        let life = self.hosts.get(&node).and_then(|h| h.life.as_ref())?;
        let cluster = life.core.cluster();
        let members: Vec<u64> = cluster.members().iter().map(|m| m.id).collect();
        let (voters, learners) = (cluster.voters.clone(), cluster.learners.clone());
        if members.is_empty() {
            return None;
        }
        let lost: Vec<u64> = self.hosts.keys().copied().filter(|id| self.is_to_be_replaced(*id)).collect();
        if !lost.is_empty() && self.hosts.len() < 14 && self.draws.clients.chance(0.5) {
            let lost = pick(&mut self.draws.clients, &lost);
            let removes = members.contains(&lost) && self.draws.clients.chance(0.5);
            return Some(match removes {
                true => Act::Change { node, changes: vec![Alter::Remove(lost)], timeout },
                false => Act::Rejoin { node, lost, timeout },
            });
        }
        let waits = |h: &super::host::Host| h.ticket.is_some() && !h.retired && !h.lost;
        let waiting: Vec<u64> =
            self.hosts.iter().filter(|(id, h)| waits(h) && !voters.contains(id)).map(|(id, _)| *id).collect();
        let rng = &mut self.draws.clients;
        let change = |changes: Vec<Alter>| Some(Act::Change { node, changes, timeout });
        match rng.range(0, 10) {
            0..3 if self.hosts.len() < 10 => {
                self.clients.next_addr += 1;
                let addr = format!("joiner:{}", self.clients.next_addr);
                Some(Act::Reserve { node, addr, timeout })
            }
            3..6 if !waiting.is_empty() => {
                let joiner = pick(rng, &waiting);
                let learner = rng.chance(0.2);
                if rng.chance(0.25) {
                    // The member is added manually. Its directory is recorded at its handshake.
                    let addr = self.hosts[&joiner].addr.clone();
                    return change(vec![Alter::Add { id: joiner, addr, learner }]);
                }
                Some(Act::Join { node, joiner, learner, timeout })
            }
            3..7 if rng.chance(0.3) => {
                let moves = pick(rng, &members);
                self.clients.next_addr += 1;
                let addr = format!("moved:{}", self.clients.next_addr);
                self.hosts.get(&moves).is_some_and(|h| !h.lost).then_some(Act::Move { node, moves, addr, timeout })
            }
            7 if !learners.is_empty() => change(vec![Alter::Promote(pick(rng, &learners))]),
            8 if voters.len() > 2 => change(vec![Alter::Demote(pick(rng, &voters))]),
            9 if voters.len() > 2 => {
                if rng.chance(0.3) {
                    return Some(Act::Leave { node, timeout });
                }
                let mut changes = vec![Alter::Remove(pick(rng, &members))];
                if rng.chance(0.3) {
                    // Simultaneous changes need joint consensus.
                    let other = pick(rng, &members);
                    if changes[0] != Alter::Remove(other) {
                        changes.push(Alter::Demote(other));
                    }
                }
                change(changes)
            }
            _ => None,
        }
    }

    /// Draws the next fault, and lets it strike.
    pub fn fault_strikes(&mut self) {
        let every = self.profile.fault_every;
        if !self.turmoil || every == 0 {
            return;
        }
        let wait = self.draws.faults.range(1, 2 * every);
        self.after(wait, Event::Fault);
        for act in self.draw_fault() {
            self.perform(act);
        }
    }

    fn draw_fault(&mut self) -> Vec<Act> {
        let alive = self.alive();
        let all: Vec<u64> = self.hosts.iter().filter(|(_, h)| !h.retired).map(|(id, _)| *id).collect();
        if alive.is_empty() || all.is_empty() {
            return Vec::new();
        }
        let total: u64 = self.profile.mix.iter().map(|(_, weight)| weight).sum();
        let mut at = self.draws.faults.range(0, total);
        let found = self.profile.mix.iter().find(|(_, weight)| {
            let here = at < *weight;
            at = at.saturating_sub(*weight);
            here
        });
        let Some(kind) = found.map(|(kind, _)| *kind) else { return Vec::new() };
        let leader = self.leader();
        let losses = self.profile.wipes;
        let copied: Vec<u64> = alive.iter().copied().filter(|id| self.hosts[id].copy.is_some()).collect();
        let lasting = self.profile.lasting;
        let rng = &mut self.draws.faults;
        let one = pick(rng, &alive);
        let any = pick(rng, &all);
        let long = if rng.chance(0.2) { rng.range(0, 3 * SECOND) } else { rng.range(0, lasting) };
        let leading = leader.unwrap_or(one);
        let act = match kind {
            Kind::Kill => Act::Crash { node: one, power: false, down: long },
            Kind::KillLeader => Act::Crash { node: leading, power: false, down: long },
            Kind::Reset => {
                let node = if rng.chance(0.7) { leading } else { one };
                let share = pick(rng, &[0.3, 0.3, 1.0]);
                let peers = alive.iter().copied().filter(|id| *id != node && rng.chance(share)).collect();
                Act::Reset { node, peers, long: if rng.chance(0.5) { 0 } else { long } }
            }
            Kind::Close => Act::Close { node: one, down: long },
            Kind::Stop => Act::Stop { node: pick(rng, &[one, leading]), after: 0, down: long },
            Kind::FullStop => {
                let spread = pick(rng, &[1, 5 * MILLI, 200 * MILLI]);
                let stop =
                    |node| Act::Stop { node, after: rng.range(0, spread), down: spread + long + rng.range(0, lasting) };
                return alive.into_iter().map(stop).collect();
            }
            Kind::PowerLoss => Act::Crash { node: any, power: true, down: long },
            Kind::KillThenPower => {
                let (between, down) = (rng.range(0, 60 * MILLI), rng.range(0, 40 * MILLI));
                Act::CrashTwice { node: one, between, down }
            }
            Kind::Outage => {
                let power = rng.chance(0.5);
                if rng.chance(0.4) {
                    let (between, down) = (rng.range(0, 60 * MILLI), rng.range(0, 40 * MILLI));
                    return all.into_iter().map(|node| Act::CrashTwice { node, between, down }).collect();
                }
                if long % 5 == 0 {
                    return vec![Act::MoveAll { down: long }];
                }
                return all.into_iter().map(|node| Act::Crash { node, power, down: long }).collect();
            }
            Kind::Isolate | Kind::IsolateLeader | Kind::Halves | Kind::OneWay | Kind::Link | Kind::Bridge => {
                let links = self.draw_links(kind, leading);
                let breaks = self.draws.faults.chance(0.6);
                let cut = Act::Cut { links, long, gap: 0, times: 1, breaks };
                if kind == Kind::IsolateLeader && long % 2 == 0 {
                    // Admission would otherwise keep the leader's uncommitted log short.
                    let first = self.clients.next_command + 1;
                    return vec![cut, Act::ProposeBatch { node: leading, first, count: 100 }];
                }
                cut
            }
            Kind::Flapping => {
                let shape = pick(rng, &[Kind::Isolate, Kind::IsolateLeader, Kind::Halves, Kind::OneWay, Kind::Link]);
                let (long, gap) = (rng.range(5, 150) * MILLI, rng.range(5, 150) * MILLI);
                let (times, breaks) = (rng.range(3, 12), rng.chance(0.3));
                let links = self.draw_links(shape, leading);
                Act::Cut { links, long, gap, times, breaks }
            }
            Kind::NewLeaders => Act::CutLeaders { count: rng.range(1, 5), long: rng.range(50, 600) * MILLI },
            Kind::Break => Act::Break { node: one, both: rng.chance(0.5) },
            Kind::Narrow => {
                let (rate, room) = (pick(rng, &[1, 20, 500]), pick(rng, &[200, 4000, 100_000]));
                Act::Narrow { node: leading, rate, room, long: 2 * long }
            }
            Kind::BreakSnapshots => Act::BreakSnapshots { count: rng.range(1, 4) },
            Kind::Degrade => {
                let nodes = if rng.chance(0.2) { alive } else { vec![pick(rng, &[leading, leading, one])] };
                return self.draw_degradation(&nodes);
            }
            Kind::Pause => Act::Pause { node: one, long },
            Kind::Hang => Act::Hang { node: one, long },
            Kind::HangLeader => Act::Hang { node: leading, long },
            Kind::SlowDisk => Act::SlowDisk { node: one, by: rng.range(5, 200) * MILLI, long: 2 * long },
            Kind::FailSync => Act::FailSync { node: one, down: rng.range(100 * MILLI, SECOND) },
            Kind::Full => Act::Full { node: one, long, stops: rng.chance(0.5) },
            Kind::Flip if losses > 0 && rng.chance(0.7) => Act::Flip { node: one },
            Kind::Wipe if losses > 0 && rng.chance(0.7) => Act::Wipe { node: one },
            Kind::Flip | Kind::Wipe => return Vec::new(),
            Kind::PutBack if !copied.is_empty() && rng.chance(0.7) => {
                Act::PutBack { node: pick(rng, &copied), down: long }
            }
            Kind::PutBack => Act::Copy { node: one },
            Kind::SpoilSnapshot => {
                let place = rng.range(0, 1000);
                let how = pick(rng, &[Spoil::Flip(place), Spoil::Flip(place), Spoil::Cut(place), Spoil::Gone]);
                Act::SpoilSnapshot { node: one, how, all: rng.chance(0.2), down: long }
            }
            Kind::Jump => {
                let mut nodes = vec![one];
                if rng.chance(0.5) {
                    nodes.push(pick(rng, &alive));
                }
                Act::Jump { nodes, wall: rng.range(0, 20 * SECOND) }
            }
            Kind::SlowMachine => Act::SlowMachine { node: one, by: rng.range(10, 500) * MILLI, long: 2 * long },
            Kind::FailMachine => Act::FailMachine { node: one, down: rng.range(50 * MILLI, SECOND) },
        };
        vec![act]
    }

    fn draw_degradation(&mut self, nodes: &[u64]) -> Vec<Act> {
        let rng = &mut self.draws.faults;
        let (long, period) = (rng.range(3, 10) * SECOND, rng.range(100, 300) * MILLI);
        let kind = rng.range(0, 5);
        let degrade = |&node: &u64| match kind {
            0 => Act::SlowDisk { node, by: period, long },
            1 => Act::Stall { node, period, long },
            2 => Act::Freeze { node, period, long },
            3 => Act::DropLarge { links: self.hosts.keys().map(|peer| (node, *peer)).collect(), long },
            _ => Act::DropLarge { links: self.hosts.keys().map(|peer| (*peer, node)).collect(), long },
        };
        nodes.iter().map(degrade).collect()
    }

    fn draw_links(&mut self, kind: Kind, leading: u64) -> Vec<(u64, u64)> {
        let ids: Vec<u64> = self.hosts.keys().copied().collect();
        let rng = &mut self.draws.faults;
        let one = if kind == Kind::IsolateLeader { leading } else { pick(rng, &ids) };
        let others = ids.iter().copied().filter(|id| *id != one);
        match kind {
            Kind::Isolate | Kind::IsolateLeader => others.flat_map(|id| [(one, id), (id, one)]).collect(),
            Kind::OneWay => {
                let outward = rng.chance(0.5);
                others.map(|id| if outward { (one, id) } else { (id, one) }).collect()
            }
            Kind::Halves | Kind::Bridge => {
                let side: Vec<bool> = ids.iter().map(|_| rng.chance(0.5)).collect();
                let mut links = Vec::new();
                for (a, left) in ids.iter().zip(&side) {
                    for (b, right) in ids.iter().zip(&side) {
                        let bridge = kind == Kind::Bridge && (*a == one || *b == one);
                        if left != right && !bridge {
                            links.push((*a, *b));
                        }
                    }
                }
                links
            }
            _ => {
                let other = pick(rng, &ids);
                if rng.chance(0.5) { vec![(one, other), (other, one)] } else { vec![(one, other)] }
            }
        }
    }

    /// Draws an upgrade or a rollback of one node, and carries it out.
    pub fn draw_release(&mut self) {
        let active = self.oracle.newest_format;
        // A node that lacks the active format stays down until it is upgraded.
        let eligible = |host: &Host| host.life.is_some() || (host.format < active && !host.lost && !host.retired);
        let nodes: Vec<u64> = self.hosts.iter().filter(|(_, host)| eligible(host)).map(|(id, _)| *id).collect();
        let oldest = nodes.iter().copied().min_by_key(|id| self.hosts[id].format);
        let (Some(oldest), newest) = (oldest, self.profile.formats) else { return };
        let rng = &mut self.draws.deploys;
        let (node, format) = match self.hosts[&oldest].format {
            format if format < newest && rng.chance(0.8) => (oldest, format + 1),
            _ => (pick(rng, &nodes), rng.range(1, u64::from(newest) + 1) as u32),
        };
        let down = rng.range(0, 200 * MILLI);
        self.perform(Act::Release { node, format, down });
    }

    /// Draws a corruption, a request to verify or a repair, and carries it out.
    pub fn draw_integrity(&mut self) {
        let alive = self.alive();
        if alive.is_empty() {
            return;
        }
        let rng = &mut self.draws.deploys;
        let (node, source) = (pick(rng, &alive), pick(rng, &alive));
        match rng.range(0, 8) {
            0 | 1 => self.perform(Act::Corrupt { node }),
            2 => self.perform(Act::Verify { node }),
            3 | 4 => self.perform(Act::Repair { node, source }),
            _ => {}
        }
    }

    /// Upgrades a node. A few lose the ability to apply the old version's commands, and a few are rolled back.
    pub fn draw_switch_deploy(&mut self) {
        let alive = self.alive();
        let Some(old) = alive.iter().find(|id| !self.hosts[id].program.contains(&SWITCH_VERSION)).copied() else {
            return;
        };
        let rng = &mut self.draws.deploys;
        let (node, versions) = match rng.range(0, 20) {
            0 => (pick(rng, &alive), vec![1]),
            1 => (old, vec![SWITCH_VERSION]),
            _ => (old, vec![1, SWITCH_VERSION]),
        };
        let down = rng.range(0, 100 * MILLI);
        self.perform(Act::Deploy { node, versions, down });
    }

    /// Draws the next deploy, and carries it out.
    pub fn deploys(&mut self) {
        if !self.turmoil {
            return;
        }
        let wait = self.draws.deploys.range(20 * MILLI, SECOND / 2);
        self.after(wait, Event::Deploy);
        if self.profile.switch {
            return if self.draws.deploys.chance(0.15) { self.draw_integrity() } else { self.draw_switch_deploy() };
        }
        let deploys = self.profile.versions > 0 || self.profile.formats > 0;
        if self.profile.digests && (!deploys || self.draws.deploys.chance(0.5)) {
            return self.draw_integrity();
        }
        if self.profile.formats > 0 && (self.profile.versions == 0 || self.draws.deploys.chance(0.5)) {
            return self.draw_release();
        }
        let (alive, newest) = (self.alive(), self.profile.versions);
        if alive.is_empty() {
            return;
        }
        let rng = &mut self.draws.deploys;
        let (node, timeout) = (pick(rng, &alive), Some(2 * SECOND));
        if rng.chance(0.5) {
            let life = self.hosts[&node].life.as_ref();
            let next = life.map_or(1, |life| life.core.cluster().machine_version().number + 1);
            return self.perform(Act::SetVersion { node, version: next, timeout });
        }
        // Mostly newer programs come, sometimes an older one, or one that has dropped the old
        // versions or never named any.
        let upto = if rng.chance(0.7) { newest } else { rng.range(1, u64::from(newest) + 1) as u32 };
        let from = if rng.chance(0.1) { upto } else { 1 };
        let versions = if rng.chance(0.1) { Vec::new() } else { (from..=upto).collect() };
        let down = rng.range(0, 200 * MILLI);
        self.perform(Act::Deploy { node, versions, down });
    }
}
