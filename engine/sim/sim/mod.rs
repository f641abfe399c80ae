//! The simulator: many real cores, a network, disks and clocks in one thread, from one seed.
//!
//! No rule of Raft is repeated here. The checks are in [`oracle`] and [`checks`], the faults in
//! [`faults`], and the requests of clients in [`clients`].

pub mod act;
pub mod applying;
pub mod checks;
pub mod clients;
pub mod disk;
pub mod draws;
pub mod failover;
pub mod faults;
pub mod files;
pub mod fingerprint;
mod formats;
pub mod fragments;
pub mod history;
pub mod host;
pub mod integrity;
pub mod lie;
pub mod losses;
pub mod machine;
pub mod network;
pub mod oracle;
mod preparing;
pub mod profile;
pub mod record;
pub mod script;
mod session_order;
pub mod sessions;
pub mod shrink;
pub mod small_disks;
pub mod switch;
pub mod transactions;
pub mod versions;
pub mod world;
pub mod writing;

use act::Act;
use draws::Draws;
use fingerprint::Fingerprint;
use raftify_core::types::status::Role;
use world::{Event, Profile, World, MILLI, SECOND};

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
    world.run_until(end);
    world.calm();
    finish(world);
    world.summary()
}

impl World {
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

    /// Returns the members, if there is a leader that all of them follow.
    pub fn settled(&self) -> Option<Vec<u64>> {
        let cores = || self.hosts.values().filter_map(|h| h.life.as_ref()).map(|l| &l.core);
        let leader = cores().filter(|c| c.is_leader()).max_by_key(|c| c.term())?;
        let members: Vec<u64> = leader.cluster().members().iter().map(|m| m.id).collect();
        let stays = |id: &u64| self.hosts.get(id).is_some_and(|h| !h.retired && !h.lost);
        let follow = |id: &u64| {
            self.hosts.get(id).and_then(|h| h.life.as_ref()).is_some_and(|l| {
                let p = l.core.positions();
                p.term == leader.term() && p.leader == leader.id()
            })
        };
        let members: Vec<u64> = members.into_iter().filter(stays).collect();
        (!members.is_empty() && members.iter().all(follow)).then_some(members)
    }

    /// Returns the number of entries that some node has and another has not applied yet. For a node
    /// that is down, the entries on its disk count as applied.
    fn backlog(&self) -> u64 {
        let stays = self.hosts.values().filter(|h| !h.retired && !h.lost);
        let at = stays.map(|h| {
            let written = h.disk.synced.last_index();
            h.life.as_ref().map_or((written, written), |l| (l.core.positions().last, l.core.applied()))
        });
        let (newest, slowest) = at.fold((0, u64::MAX), |(n, s), (last, applied)| (last.max(n), applied.min(s)));
        newest.saturating_sub(slowest)
    }

    pub fn describe(&self) -> String {
        let mut out = String::new();
        for (id, host) in &self.hosts {
            let state = host.life.as_ref().map(|l| serde_json::to_string(&l.core.status()).unwrap_or_default());
            out += &format!("\n  node {id}: retired {} {}", host.retired, state.unwrap_or_else(|| "down".into()));
        }
        out
    }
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
    // Earlier requests of clients go on meanwhile.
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
