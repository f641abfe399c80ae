//! Carries out faults, and ends them. Faults include deploys of programs (S22, versions) and of library releases
//! (S24, library format). [`super::generate`] decides which fault strikes.

use std::collections::BTreeMap;

use super::act::Act;
use super::event::{Event, StopPhase};
use super::links::Narrow;
use super::machine::SWITCH_VERSION;
use super::units::{MILLI, SECOND};
use super::world::World;

impl World {
    /// Carries out a fault.
    pub fn fault(&mut self, act: &Act) {
        let now = self.now;
        match act.clone() {
            Act::Crash { node, power, down } => self.crash(node, power, down),
            Act::Close { node, down } => self.close(node, down),
            Act::Stop { node, after, down } => {
                if let Some(at) = self.place(node) {
                    self.after(after, Event::Stopping { at, phase: StopPhase::Signalled, down });
                }
            }
            Act::Deploy { node, versions, down } => self.deploy(node, versions, down),
            Act::Release { node, format, down } => self.install_release(node, format, down),
            Act::CrashTwice { node, between, down } => {
                self.crash(node, false, down);
                self.after(between, Event::Power(node));
                self.after(between + down, Event::Restart(node));
            }
            Act::Cut { links, long, gap, times, breaks } => {
                if breaks {
                    let cut = |a: u64, b: u64| links.contains(&(a, b)) || links.contains(&(b, a));
                    self.break_streams(cut, (10 * MILLI, SECOND));
                }
                self.cut_links(links.into_iter().collect(), long, gap, times);
            }
            Act::CutLeaders { count, long } => {
                self.network.cut_leaders.extend((0..count).map(|_| long));
            }
            Act::Break { node, both } => {
                self.break_streams(|from, to| from == node || (both && to == node), (0, 5 * MILLI));
            }
            Act::Reset { node, peers, long } => self.reset(node, &peers, long),
            Act::Narrow { node, rate, room, long } => {
                self.network.narrow.insert(node, Narrow { rate, room, until: now + long });
            }
            Act::BreakSnapshots { count } => self.network.break_snapshots += count,
            Act::Wipe { node } => self.wipe(node),
            Act::MoveAll { down } => self.move_all(down),
            Act::Copy { node } => self.copy(node),
            Act::PutBack { node, down } => self.put_back(node, down),
            Act::Jump { nodes, wall } => nodes.iter().for_each(|id| self.jump_clock(*id, wall)),
            Act::Flip { node } => self.flip(node),
            Act::SpoilSnapshot { node, how, all, down } => self.spoil_snapshot(node, how, all, down),
            Act::DropLarge { links, long } => {
                self.network.drops_large.extend(links.iter().map(|link| (*link, now + long)))
            }
            Act::Pause { node, .. }
            | Act::Stall { node, .. }
            | Act::Freeze { node, .. }
            | Act::Hang { node, .. }
            | Act::SlowDisk { node, .. }
            | Act::FailSync { node, .. }
            | Act::Full { node, .. }
            | Act::SlowMachine { node, .. }
            | Act::FailMachine { node, .. } => {
                if let Some(host) = self.hosts.get_mut(&node) {
                    let again = host.suffer(act, now);
                    if let Some(down) = again {
                        self.after(down, Event::Restart(node));
                    }
                }
            }
            request => panic!("{request:?} is no fault"),
        }
    }

    /// Restarts every node at a new address, so that no node is where the log says. Moves that were
    /// asked for before are forgotten.
    fn move_all(&mut self, down: u64) {
        self.count("clusters that moved");
        let era = self.now;
        let moved: BTreeMap<u64, String> =
            self.hosts.iter().filter(|(_, h)| !h.retired).map(|(id, _)| (*id, format!("new{era}:{id}"))).collect();
        self.clients.moves.clear();
        self.addrs = moved.iter().map(|(id, addr)| (addr.clone(), *id)).collect();
        for (id, addr) in &moved {
            self.crash(*id, false, down);
            if let Some(host) = self.hosts.get_mut(id) {
                (host.addr, host.given) = (addr.clone(), moved.clone());
            }
        }
    }

    /// Ends all faults, and starts every node that can run.
    pub fn calm(&mut self) {
        self.turmoil = false;
        self.tell(|| "---- faults end ----".into());
        self.network.cut.clear();
        self.network.cuts.clear();
        self.network.cut_leaders.clear();
        self.network.narrow.clear();
        self.network.drops_large.clear();
        self.network.rejected.clear();
        self.network.break_snapshots = 0;
        // Some moves were asked for, but their outcome is unknown. Their operator makes sure that
        // both addresses answer.
        let moves = std::mem::take(&mut self.clients.moves);
        self.addrs.extend(moves.into_iter().filter(|(_, id)| self.hosts.get(id).is_some_and(|h| !h.retired)));
        let profile = &mut self.profile;
        (profile.loss, profile.duplicates, profile.reorder, profile.late) = (0.0, 0.0, 0.0, 0.0);
        profile.snapshot_fails = 0.0;
        profile.disk_size = profile.disk_size.map(|_| 1 << 30);
        profile.delay = (100, 2 * MILLI);
        profile.sync = (100, 3 * MILLI);
        profile.machine = (10, 2 * MILLI);
        profile.snapshot_send = (1000, 20 * MILLI);
        profile.snapshot_file = (500, 5 * MILLI);
        profile.restore = (500, 5 * MILLI);
        profile.answer = (5, 100);
        let now = self.now;
        for host in self.hosts.values_mut() {
            host.paused_until = host.paused_until.min(now);
            host.disk.calm();
            host.slow_machine = (0, 0);
            (host.stalls, host.freezes) = Default::default();
            host.machine_fails = false;
        }
        let ids: Vec<u64> = self.hosts.keys().copied().collect();
        for id in ids {
            self.deploy_all_versions(id);
            self.install_newest_release(id);
            self.after(0, Event::Restart(id));
        }
    }

    /// Restarts a node with a release that supports the library formats up to `format`.
    pub fn install_release(&mut self, id: u64, format: u32, down: u64) {
        self.kill(id, false);
        if let Some(host) = self.hosts.get_mut(&id) {
            host.format = format;
        }
        self.count("releases installed");
        self.after(down, Event::Restart(id));
    }

    /// Upgrades a node at the end of a run, so that it can serve.
    pub fn install_newest_release(&mut self, id: u64) {
        if self.hosts[&id].format < self.profile.formats {
            self.install_release(id, self.profile.formats, 0);
        }
    }

    /// Sets the offset of the wall clock.
    pub fn jump_clock(&mut self, id: u64, wall: u64) {
        if let Some(host) = self.hosts.get_mut(&id) {
            host.wall = wall;
        }
    }

    pub fn deploy(&mut self, id: u64, versions: Vec<u32>, down: u64) {
        self.kill(id, false);
        if let Some(host) = self.hosts.get_mut(&id) {
            host.install(versions);
        }
        self.count("deploys");
        self.after(down, Event::Restart(id));
    }

    /// Gives the node the newest program at the end of a run, so that it can serve.
    pub fn deploy_all_versions(&mut self, id: u64) {
        let all = if self.profile.switch { vec![1, SWITCH_VERSION] } else { (1..=self.profile.versions).collect() };
        if !all.is_empty() && self.hosts[&id].program != all {
            self.deploy(id, all, 0);
        }
    }
}
