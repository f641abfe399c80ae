//! Named scenarios of the beginning of a cluster, and of crashes in the middle of it (S11, cluster
//! bootstrap).

use std::collections::BTreeMap;
use std::time::Duration;

use raftify_core::ErrorCode;
use raftify_core::types::cluster::ClusterState;
use raftify_core::types::status::Role;

use crate::sim::act::{Act, Alter};
use crate::sim::event::Event;
use crate::sim::profile::Profile;
use crate::sim::run::finish;
use crate::sim::units::{MILLI, SECOND};
use crate::sim::world::World;

impl World {
    /// Runs in small steps until the condition holds.
    pub fn run_to(&mut self, what: &str, so: impl Fn(&World) -> bool) {
        let end = self.now + 5 * SECOND;
        while !so(self) {
            assert!(self.now < end, "{what} does not come{}", self.describe());
            self.run_for(20);
        }
    }

    fn has_applied_founding(&self, id: u64) -> bool {
        self.hosts[&id].life.as_ref().is_some_and(|l| !l.core.cluster().incarnation.is_empty())
    }

    fn knows_number(&self, id: u64, by: u64) -> bool {
        self.hosts[&id].life.as_ref().is_some_and(|l| !l.core.hello(by).incarnation.is_empty())
    }
}

/// Returns a world with two founders, the leader, and the other node. The leader has founded the
/// cluster. The other node has the founding entry in its log, but does not know that it is
/// committed, and has heard of the cluster's number in a greeting. With `hangs`, the leader has
/// nothing of this on its disk.
fn by_hearsay(seed: u64, profile: Profile, hangs: bool) -> (World, u64, u64) {
    let mut world = World::scripted(seed, profile);
    world.run_to("a leader", |w| w.leader().is_some());
    let leader = world.leader().unwrap();
    let other = 3 - leader;
    world.run_to("the founding entry", |w| w.hosts.values().all(|h| h.disk.synced.last_index() >= 3));
    world.network.cut.insert((leader, other));
    let until = if hangs { world.now + SECOND } else { 0 };
    world.hosts.get_mut(&leader).unwrap().disk.hung_until = until;
    world.run_to("the commit", |w| w.has_applied_founding(leader));
    world.perform(Act::Break { node: leader, both: true });
    world.run_for(10 * MILLI);
    world.network.cut.clear();
    world.run_to("the hearsay", |w| w.knows_number(other, leader));
    assert!(!world.has_applied_founding(other));
    (world, leader, other)
}

#[test]
fn s11_who_heard_of_the_cluster_by_a_greeting_elects_with_one_that_lost_its_number_in_a_crash() {
    for seed in 0..10 {
        let (mut world, leader, _) = by_hearsay(seed, Profile::quiet(2), true);
        world.crash(leader, true, 5 * MILLI);
        finish(&mut world);
    }
}

#[test]
fn s11_a_leader_that_has_not_applied_the_founding_entry_listens_to_whoever_it_names() {
    for seed in 0..10 {
        let mut profile = Profile::quiet(2);
        // With `check_quorum`, the leader would step down by itself after a while.
        profile.config.check_quorum = false;
        let (mut world, first, _) = by_hearsay(seed, profile, false);
        world.crash(first, false, 5 * MILLI);
        world.perform(Act::CutLeaders { count: 1, long: 500 * MILLI });
        world.run_to("another leader", |w| w.leader().is_some());
        let next = world.leader().unwrap();
        world.perform(Act::Break { node: next, both: true });
        world.run_for(SECOND);
        finish(&mut world);
    }
}

#[test]
fn s11_a_leader_that_was_cut_off_when_it_was_elected_gives_up_for_those_who_founded_the_cluster_meanwhile() {
    let mut staged = 0;
    for seed in 0..60 {
        let mut profile = Profile::quiet(4);
        // Without these settings, no node tells a leader of an old term that there is a newer one.
        (profile.config.check_quorum, profile.config.pre_vote) = (false, false);
        let mut world = World::scripted(seed, profile);
        // Because of this cut, the founding entries of these two nodes do not name each other.
        world.network.cut.extend([(1, 4), (4, 1)]);
        world.perform(Act::CutLeaders { count: 1, long: 3 * SECOND });
        assert!(world.run_until_so(5 * SECOND, |w| w.leader().is_some()));
        let first = world.leader().unwrap();
        world.perform(Act::Break { node: first, both: true });
        let others = world.others(first);
        assert!(world.run_until_so(3 * SECOND, |w| w.leader().is_some_and(|leader| leader != first)));
        staged += u32::from([(1, Some(4)), (4, Some(1))].contains(&(first, world.leader())));
        world.run_for(SECOND);
        world.network.cut.clear();
        world.done(others[0], 5);
        world.run_for(3 * SECOND);
        finish(&mut world);
    }
    assert!(staged > 0, "none of the seeds is the case that is meant");
}

#[test]
fn s11_initial_learners_get_the_log_and_have_no_vote_until_they_are_promoted() {
    for seed in 0..20 {
        let (nodes, learners) = [(3, 1), (3, 2), (5, 2), (2, 1)][seed as usize % 4];
        let mut profile = Profile::quiet(nodes);
        profile.learners = learners;
        let mut world = World::scripted(seed, profile);
        let voters = nodes - learners;
        // The voters found the cluster without the learners.
        let late: Vec<u64> = (voters + 1..=nodes).collect();
        late.iter().for_each(|id| world.hosts.get_mut(id).unwrap().retired = true);
        world.settle_among(&(1..=voters).collect::<Vec<_>>());
        let leader = world.leader().unwrap();
        world.done(leader, 10);
        assert!(!late.contains(&leader));
        for id in &late {
            world.hosts.get_mut(id).unwrap().retired = false;
            world.after(0, Event::Restart(*id));
        }
        world.settle();
        // The learners' proposals and reads go through the leader.
        late.iter().for_each(|id| world.done(*id, 5));
        let cluster = world.hosts[&leader].life.as_ref().unwrap().core.cluster().clone();
        assert_eq!((cluster.voters, cluster.learners), ((1..=voters).collect(), late.clone()));
        // Without the voters, the learners elect no leader.
        for id in 1..=voters {
            world.kill(id, false);
        }
        world.run_for(3 * SECOND);
        assert!(late.iter().all(|id| !world.hosts[id].life.as_ref().unwrap().core.is_leader()));
        (1..=voters).for_each(|id| world.after(0, Event::Restart(id)));
        world.run_for(SECOND);
        world.settle();
        let leader = world.leader().unwrap();
        world.change(leader, &[Alter::Promote(nodes)]);
        assert!(world.voters(leader).contains(&nodes));
        finish(&mut world);
    }
}

/// Returns a world in which node 1 has begun alone and has data. It is now to be one of `nodes`
/// members, and each of the others is started with all of them as `peers`.
fn grown(seed: u64, nodes: u64) -> World {
    let mut world = World::scripted(seed, Profile::quiet(1));
    world.settle();
    world.done(1, 5);
    let peers: BTreeMap<u64, String> = (1..=nodes).map(|id| (id, format!("host:{id}"))).collect();
    world.crash(1, false, 20 * MILLI);
    for (id, addr) in peers.iter().filter(|(id, _)| **id != 1) {
        world.add_host(*id, addr.clone(), ClusterState::founding(&peers));
        let wait = world.draws.node(*id).range(0, 300 * MILLI);
        world.after(wait, Event::Restart(*id));
    }
    world
}

#[test]
fn s11_founders_whose_peers_have_a_cluster_already_found_no_other_and_wait_to_be_joined() {
    for seed in 0..20 {
        let nodes = [2, 3, 5][seed as usize % 3];
        let mut world = grown(seed, nodes);
        world.run_for(5 * SECOND);
        for id in 2..=nodes {
            let status = world.hosts[&id].life.as_ref().unwrap().core.status();
            assert_eq!((status.role, status.term), (Role::Waiting, 1), "node {id}");
            let remedy = format!("member add host:1 {id} host:{id}");
            assert!(status.error.is_some_and(|error| error.contains(&remedy)), "node {id} does not say how");
            let (token, _) = world.propose(id, Some(SECOND)).unwrap();
            let error = world.outcome(token).unwrap_err();
            assert!(error.code == ErrorCode::NoLeader && error.message.contains(&remedy), "{error}");
        }
        for id in 2..=nodes {
            let addr = format!("host:{id}");
            if seed % 2 == 0 {
                // The crash may come at any moment between the record of its directory and its
                // first snapshot.
                let (soon, down) = (world.draws.node(id).range(0, 60 * MILLI), 20 * MILLI);
                world.schedule(world.now + soon, Event::Act(Box::new(Act::Crash { node: id, power: true, down })));
            }
            world.change(1, &[Alter::Add { id, addr, learner: false }]);
            // Requests at a node that crashes get no answer.
            world.run_for(100 * MILLI);
            world.done(id, 2);
        }
        assert_eq!(world.voters(1), (1..=nodes).collect::<Vec<_>>());
        assert!(world.hosts.values().all(|h| h.life.as_ref().unwrap().core.status().error.is_none()));
        finish(&mut world);
    }
}

#[test]
fn s11_founders_that_lost_most_directories_wait_for_a_member_that_has_the_data() {
    for seed in 0..20 {
        let nodes = [3, 5][seed as usize % 2];
        let mut profile = Profile::quiet(nodes);
        profile.config.awaits_all_voters = true;
        let mut world = World::scripted(seed, profile);
        world.settle();
        world.done(1, 5);
        // After this, all nodes have all entries.
        world.run_for(SECOND);
        (1..=nodes).for_each(|id| world.kill(id, true));
        let (kept, lost): (Vec<u64>, Vec<u64>) = (1..=nodes).partition(|id| *id <= nodes / 2);
        for id in &lost {
            world.lose_directory(*id);
            world.after(0, Event::Restart(*id));
        }
        world.run_for(30 * SECOND);
        for id in &lost {
            let status = world.hosts[id].life.as_ref().unwrap().core.status();
            assert_eq!((status.role, status.term, &status.awaited_voters), (Role::Waiting, 1, &kept));
        }
        for id in &kept {
            let late = world.draws.node(*id).range(0, 800 * MILLI);
            world.after(late, Event::Restart(*id));
        }
        // If these nodes founded a new cluster, that would break a promise.
        world.run_for(5 * SECOND);
        assert!(lost.iter().all(|id| world.hosts[id].life.is_none()), "they were told that they are wiped");
        assert!(
            kept.iter().all(|id| world.hosts[id].life.as_ref().unwrap().core.positions().last > 5),
            "the data is there"
        );
    }
}

#[test]
fn s11_a_complete_set_of_founders_waits_for_nobody() {
    let mut profile = Profile::quiet(3);
    (profile.config.founding_wait, profile.config.awaits_all_voters) = (Duration::from_secs(3600), true);
    let mut world = World::scripted(1, profile);
    world.settle();
    finish(&mut world);
}

#[test]
fn a_cluster_whose_members_all_come_up_at_new_addresses_serves_and_its_log_learns_them() {
    for seed in 0..20 {
        let nodes = [1, 2, 3, 5][seed as usize % 4];
        let mut world = World::scripted(seed, Profile::quiet(nodes));
        let leader = world.settle();
        world.done(leader, 5);
        if seed % 3 == 0 {
            world.grow(leader, "host:99");
        }
        for _ in 0..2 {
            world.perform(Act::MoveAll { down: 20 * MILLI });
            world.run_for(100 * MILLI);
            let leader = world.settle();
            let recorded = |w: &mut World| {
                let cluster = w.hosts[&leader].life.as_ref().map(|life| life.core.cluster().clone());
                cluster.is_some_and(|cluster| cluster.members().iter().all(|m| w.hosts[&m.id].addr == m.addr))
            };
            assert!(world.run_until_so(5 * SECOND, recorded), "the log says otherwise{}", world.describe());
        }
        finish(&mut world);
    }
}

/// Returns a world whose last founder is absent, and whose other founders support format 3 and request format 2.
fn without_last_founder(seed: u64, nodes: u64) -> World {
    let mut profile = Profile::quiet(nodes);
    (profile.formats, profile.config.format, profile.config.requested_format) = (3, 3, 2);
    let mut world = World::scripted(seed, profile);
    world.hosts.get_mut(&nodes).unwrap().retired = true;
    world
}

fn start_late(world: &mut World, id: u64, format: u32) {
    world.hosts.get_mut(&id).unwrap().retired = false;
    world.perform(Act::Release { node: id, format, down: 0 });
}

fn cluster_of(world: &World, id: u64) -> &ClusterState {
    world.hosts[&id].life.as_ref().unwrap().core.cluster()
}

#[test]
fn s24_a_new_cluster_starts_in_the_format_of_the_present_founders_and_rejects_an_older_one() {
    for seed in 0..40 {
        let late = [3, 5][seed as usize % 2];
        let mut world = without_last_founder(seed, late);
        // The late founder arrives at any moment from the first election on, also before the format is committed.
        world.run_to("a leader", |w| w.leader().is_some());
        world.run_for(seed * seed * 20);
        start_late(&mut world, late, 1);
        let leader = world.settle_among(&(1..late).collect::<Vec<_>>());
        world.done(leader, 5);
        world.run_for(2 * SECOND);
        let cluster = cluster_of(&world, leader);
        assert_eq!((cluster.format().number, cluster.recorded_directory(late)), (2, None), "seed {seed}");
        assert_eq!(world.hosts[&late].disk.synced.last_index(), 1, "seed {seed}: the old founder got entries");
        start_late(&mut world, late, 2);
        world.settle();
        world.done(late, 5);
        finish(&mut world);
        assert_eq!(world.oracle.newest_format, 2);
    }
}

#[test]
fn s24_an_existing_cluster_waits_even_for_a_founder_that_has_never_started() {
    for seed in 0..10 {
        let mut world = without_last_founder(seed, 3);
        (1..=2).for_each(|id| world.hosts.get_mut(&id).unwrap().format = 1);
        let leader = world.settle_among(&[1, 2]);
        world.done(leader, 5);
        (1..=2).for_each(|node| world.perform(Act::Release { node, format: 3, down: 10 * MILLI }));
        world.run_for(2 * SECOND);
        let leader = world.settle_among(&[1, 2]);
        world.done(leader, 5);
        assert_eq!(cluster_of(&world, leader).format().number, 1);
        start_late(&mut world, 3, 3);
        assert!(world.run_until_so(5 * SECOND, |w| w.oracle.newest_format == 2));
        finish(&mut world);
    }
}
