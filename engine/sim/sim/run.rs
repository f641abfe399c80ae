//! A whole run, from the seed to the final checks of liveness and convergence.

use raftify_core::types::status::{Role, Status};
use raftify_core::types::verification::RepairPhase;

use super::act::Act;
use super::draws::Draws;
use super::event::Event;
use super::fingerprint::Fingerprint;
use super::machine::SWITCH_VERSION;
use super::profile::Profile;
use super::units::{MILLI, SECOND};
use super::world::World;

impl World {
    fn statuses(&self, members: &[u64]) -> Vec<Status> {
        members.iter().filter_map(|id| self.hosts[id].life.as_ref()).map(|life| life.core.status()).collect()
    }

    /// Waits until every member has finished the latest repair. If its source is gone, the operator repairs
    /// from the leader instead.
    pub fn finish_repairs(&mut self, limit: u64) {
        let end = self.now + limit;
        while self.now < end {
            if let Some(members) = self.settled() {
                let statuses = self.statuses(&members);
                let mut repairs = statuses.iter().filter_map(|status| Some((status, status.repair.as_ref()?)));
                let Some((status, repair)) = repairs.find(|(_, repair)| repair.phase != RepairPhase::Done) else {
                    return;
                };
                if let Some(leader) = status.leader_id.filter(|_| !members.contains(&repair.source)) {
                    self.ask_repair(leader, leader);
                }
            }
            self.run_for(2 * SECOND);
        }
        panic!("VIOLATION: liveness: a repair does not finish (S26){}", self.describe());
    }

    /// Repairs from the leader if a member is outvoted, as an operator would.
    fn repair_outvoted(&mut self, members: &[u64]) {
        let is_needed = self.outvoted().iter().any(|id| members.contains(id));
        if let Some(leader) = self.leader().filter(|_| is_needed) {
            self.ask_repair(leader, leader);
            self.run_for(2 * SECOND);
        }
    }

    /// Checks that the alarm ends up telling the truth on every member, and that the checks then stop.
    pub fn check_verdict(&mut self, limit: u64) {
        let truthful = |world: &mut World| {
            let Some(members) = world.settled() else { return false };
            let lives = || members.iter().filter_map(|id| world.hosts[id].life.as_ref());
            let differ = lives().any(|one| lives().any(|other| one.machine.taint != other.machine.taint));
            let statuses = world.statuses(&members);
            // Only the leader runs passes, and the others may not know of a lost member without digests.
            let leader = statuses.iter().find(|status| status.leader_id == Some(status.node_id));
            let checks = leader.and_then(|leader| leader.verification.as_ref());
            if checks.is_some_and(|checks| !checks.waiting_for.is_empty()) {
                return true;
            }

            statuses.iter().all(|status| {
                let Some(found) = &status.verification else { return true };
                // A member that is lost may keep an old alarm standing.
                let all_here = status.peers.len() + 1 == members.len();
                if differ { !found.differences.is_empty() } else { found.differences.is_empty() || !all_here }
            })
        };
        assert!(self.run_until_so(limit, truthful), "VIOLATION: the alarm is wrong (S25){}", self.describe());
        let quiet = |world: &mut World| {
            let hashed = world.oracle.taints.len();
            world.run_for(SECOND);
            world.oracle.taints.len() == hashed
        };
        assert!(self.run_until_so(limit, quiet), "VIOLATION: an idle cluster keeps checking (S25){}", self.describe());
    }

    pub fn summary(&self) -> Summary {
        Summary {
            events: self.events,
            simulated: self.now - SECOND,
            committed: self.oracle.newest_committed,
            lives: self.lives,
            trace: self.trace,
            counts: self.clients.counts.clone(),
        }
    }

    /// Returns the number of entries that some node has and another has not applied yet. For a node
    /// that is down, the entries on its disk count as applied.
    pub fn backlog(&self) -> u64 {
        let stays = self.hosts.values().filter(|h| !h.retired && !h.lost);
        let at = stays.map(|h| {
            let written = h.disk.synced.last_index();
            h.life.as_ref().map_or((written, written), |l| (l.core.positions().last, l.core.applied()))
        });
        let (newest, slowest) = at.fold((0, u64::MAX), |(n, s), (last, applied)| (last.max(n), applied.min(s)));
        newest.saturating_sub(slowest)
    }

    /// Waits for the end of the switch, unless a member is gone. The operator repairs differences, which prevent it.
    pub fn finish_switch(&mut self, limit: u64) {
        let end = self.now + limit;
        while self.now < end {
            if let Some((members, leader)) = self.settled().zip(self.leader()) {
                let cluster = self.hosts[&leader].life.as_ref().expect("a leader").core.cluster().clone();
                let is_active = cluster.machine_version().number == SWITCH_VERSION;
                let is_incomplete = cluster.members().len() > members.len();
                if (is_active && cluster.copy_index != Some(0)) || (is_incomplete && !is_active) {
                    return self.finish_repairs(limit);
                }
                if !is_active && cluster.checks.is_some_and(|checks| !checks.differences.is_empty()) {
                    self.ask_repair(leader, leader);
                }
            }
            self.run_for(2 * SECOND);
        }
        panic!("VIOLATION: liveness: the switch does not finish (S35){}", self.describe());
    }
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq)]
pub struct Summary {
    pub events: u64,
    pub simulated: u64,
    pub committed: u64,
    pub lives: u64,
    pub trace: u64,
    pub counts: std::collections::BTreeMap<&'static str, u64>,
}

/// Runs one seed. Panics with `VIOLATION` if a promise is broken.
pub fn run(seed: u64, told: bool) -> Summary {
    let mut draws = Draws::new(seed);
    let mut profile = Profile::drawn(&mut draws);
    profile.stretch();
    run_with(seed, profile, draws, told)
}

/// Runs one seed, and returns the hash of everything that its cores did.
pub fn fingerprint(seed: u64) -> u64 {
    let mut draws = Draws::new(seed);
    let mut profile = Profile::drawn(&mut draws);
    profile.stretch();
    let mut world = drawing(seed, profile, draws, false);
    world.fingerprint = Some(Fingerprint::default());
    live(&mut world);
    world.fingerprint.as_ref().map_or(0, Fingerprint::finish)
}

pub fn run_with(seed: u64, profile: Profile, draws: Draws, told: bool) -> Summary {
    let mut world = drawing(seed, profile, draws, told);
    live(&mut world)
}

/// Returns a world whose clients and faults are drawn.
pub fn drawing(seed: u64, profile: Profile, draws: Draws, told: bool) -> World {
    if told {
        println!("seed {seed}: {profile:#?}");
    }
    let mut world = World::new(seed, profile, draws, told);
    if world.profile.first_leader_cut > 0 {
        world.perform(Act::CutLeaders { count: 1, long: world.profile.first_leader_cut });
    }
    world.after(0, Event::Client);
    let first = world.draws.faults.range(0, 500_000);
    world.after(first, Event::Fault);
    if world.profile.versions > 0 || world.profile.formats > 0 || world.profile.digests {
        world.after(SECOND / 2, Event::Deploy);
    }
    world
}

/// Runs a world from its first moment to the last check.
pub fn live(world: &mut World) -> Summary {
    let end = world.now + world.profile.turmoil;
    let background = world.background_leader_changes();
    world.run_until(end);
    world.calm();
    finish(world);
    world.check_leader_changes(background);
    world.summary()
}

/// Checks the cluster after the faults have ended: it must elect a leader, serve on every member,
/// agree, and leave no request without an answer.
pub fn finish(world: &mut World) {
    // Minutes of proposals may wait, and may be sent at one entry a message. Then each takes a
    // round trip of a calm network and disk.
    let limit = 60 * SECOND + world.backlog() * 10 * MILLI;
    let ok = world.run_until_so(limit, |w| w.settled().is_some());
    assert!(ok, "VIOLATION: liveness: no leader that all members follow{}", world.describe());
    world.finish_repairs(limit);
    if world.profile.switch {
        world.finish_switch(limit);
    }
    world.clients.keep = true;
    let mut served: Vec<u64> = Vec::new();
    let end = world.now + limit;
    while world.now < end {
        let Some(members) = world.settled() else {
            world.run_for(SECOND / 10);
            continue;
        };
        let Some(id) = members.iter().find(|id| !served.contains(id)).copied() else { break };
        let asked = (world.propose(id, Some(5 * SECOND)), world.read(id, Some(5 * SECOND)));
        let (Some((write, _)), Some(read)) = asked else { continue };
        world.run_until_so(6 * SECOND, |w| w.result(write).is_some() && w.result(read).is_some());
        let done = |token| match world.result(token) {
            Some(Ok(_)) => true,
            Some(Err(error)) => error.code == raftify_core::ErrorCode::ApplyFailed,
            None => false,
        };
        if done(write) && done(read) {
            served.push(id);
        } else {
            world.repair_outvoted(&members);
            // A repair, or the removal of its source, may have been committed only now.
            world.finish_repairs(limit);
        }
    }
    let members = world.settled().unwrap_or_default();
    assert!(
        !members.is_empty() && members.iter().all(|id| served.contains(id)),
        "VIOLATION: liveness: {served:?} of {members:?} serve{}",
        world.describe()
    );
    // Earlier requests of clients continue meanwhile.
    let ok = world.run_until_so(limit, |w| w.settled().is_some_and(|members| w.unended_at(&members).is_empty()));
    assert!(ok, "VIOLATION: requests without an end: {:?}{}", world.unended_at(&members), world.describe());
    let ok = world.run_until_so(limit, |w| {
        let Some(members) = w.settled() else { return false };
        let mut at = members
            .iter()
            .filter_map(|id| w.hosts[id].life.as_ref())
            .map(|l| (l.core.positions().commit, l.core.applied()));
        let first = at.next();
        // This includes entries that only a former member knows to be committed, such as a leader
        // that leads until it has left.
        let newest = w.hosts.values().filter_map(|h| h.life.as_ref()).map(|l| l.core.positions().commit).max();
        first.is_some_and(|f| f.0 == f.1 && newest <= Some(f.0)) && at.all(|a| Some(a) == first)
    });
    assert!(ok, "VIOLATION: liveness: the members do not converge{}", world.describe());
    if world.profile.digests {
        world.check_verdict(limit);
    }
    // Without a founded cluster, no node could join, and a wiped member would pass for a founder
    // (S11, cluster bootstrap).
    let founded = |id: &u64| world.hosts[id].life.as_ref().is_none_or(|l| l.core.cluster().incarnation().is_some());
    assert!(members.iter().all(founded), "VIOLATION: a cluster serves that was never founded{}", world.describe());
    // A removed node is told so. The exception is a node that has lost its directory, and with it
    // all that it ever learned, while the members that it began with are gone: no node dials it,
    // and no node answers where it dials.
    let ok = world.run_until_so(limit, |w| {
        let Some(members) = w.settled() else { return false };
        let cluster = w.hosts[&members[0]].life.as_ref().map(|l| l.core.cluster().clone()).unwrap_or_default();
        w.hosts.iter().filter(|(id, _)| cluster.is_removed(**id)).all(|(_, h)| {
            h.life.as_ref().is_none_or(|l| {
                let told = l.core.status().role == Role::Removed || l.core.cluster().members().is_empty();
                let knows_its_cluster = h.disk.synced.identity.incarnation.is_some();
                told || !(knows_its_cluster || l.peers.iter().any(|(id, addr)| w.is_there(*id, addr)))
            })
        })
    });
    assert!(ok, "VIOLATION: a removed node is not told so{}", world.describe());
    // Requests at a node that is no member are answered when the node is closed, at the latest.
    for id in world.alive() {
        let Some(at) = world.place(id) else { continue };
        world.poll(at);
        if let Some(life) = world.life(at) {
            life.core.close();
        }
        world.poll(at);
        // Callers that got their results from the state machine's side have their answer.
        let left = world.pending_at(&[id]);
        assert!(!world.clients.wait_at(at), "VIOLATION: requests without an end after close: {left:?}");
    }
    world.oracle.finish();
}
