//! Members move, their old machines return, and directories are cloned, while other members are down (S50, running
//! copies). No acknowledged write may be lost, no member may be stopped, and no staging copy may be admitted.
//!
//! `RAFTIFY_SIM_TELL=1` prints what happens. `RAFTIFY_SIM_BASE` and `RAFTIFY_SIM_SEEDS` choose the seeds.

mod operator;
mod site;
mod streams;

use raftify_core::ErrorCode;

use self::site::{Purpose, Site};
use crate::sim::units::{MILLI, SECOND};

fn pick(site: &mut Site, machines: &[usize]) -> Option<usize> {
    let index = site.rng.range(0, machines.len().max(1) as u64);
    machines.get(index as usize).copied()
}

fn start_member(site: &mut Site, at: usize) {
    if site.rng.chance(0.6) {
        site.update_peers(at);
    }
    site.start(at);
}

fn start_old_machines(site: &mut Site, chance: f64) {
    for at in site.with_purpose(Purpose::Old) {
        if site.is_superseded(at) && site.rng.chance(chance) {
            site.start(at);
        }
    }
}

fn act(site: &mut Site) {
    let members = site.members();
    let member = pick(site, &members).unwrap();
    let running: Vec<usize> = (0..site.machines.len()).filter(|at| site.is_running(*at)).collect();
    let down: Vec<usize> = members.iter().copied().filter(|at| !site.is_running(*at)).collect();
    match site.rng.range(0, 20) {
        0..=3 => pick(site, &running).into_iter().for_each(|at| site.kill(at)),
        4..=7 => pick(site, &down).into_iter().for_each(|at| start_member(site, at)),
        8..=10 => {
            let moved = site.relocate(member);
            start_member(site, moved);
        }
        11..=13 => {
            // An old machine that cannot reach the running members is not told to stop.
            if site.rng.chance(0.5) {
                for old in site.with_purpose(Purpose::Old) {
                    site.cuts.extend(running.iter().map(|at| (old, *at)));
                }
            }
            start_old_machines(site, 0.8);
        }
        14 => {
            let other = pick(site, &members).unwrap();
            site.cuts.extend((member != other).then_some((member, other)));
        }
        15 => site.cuts.clear(),
        16 => {
            let moved: Vec<usize> = members.iter().filter(|at| **at != member).map(|at| site.relocate(*at)).collect();
            moved.into_iter().for_each(|at| start_member(site, at));
        }
        17 => {
            let copy = site.copy(member, Purpose::Staging);
            site.intrude(copy);
        }
        18 => {
            let others: Vec<usize> = members.into_iter().filter(|at| *at != member).collect();
            site.start_staging(&others);
            site.run_for(2 * SECOND);
        }
        _ => {
            let copies = site.with_purpose(Purpose::Staging);
            pick(site, &copies).into_iter().for_each(|at| site.intrude(at));
        }
    }
}

fn run(seed: u64) {
    let mut site = Site::running(seed, if seed.is_multiple_of(4) { 5 } else { 3 });
    for _ in 0..25 {
        act(&mut site);
        let limit = if site.rng.chance(0.3) { 100 * MILLI } else { 3 * SECOND };
        let time = site.rng.range(0, limit);
        site.run_for(time);
        site.check_members();
    }

    site.cuts.clear();
    (0..site.machines.len()).for_each(|at| site.kill(at));
    for at in site.members() {
        site.update_peers(at);
        site.start(at);
    }
    site.run_for(100 * MILLI);
    start_old_machines(&mut site, 1.0);
    site.settle();
}

#[test]
fn s50_moves_copies_and_old_machines_lose_no_acknowledged_write() {
    let base = crate::base();
    for seed in base..base + crate::number("RAFTIFY_SIM_SEEDS").unwrap_or(60.0) as u64 {
        assert!(std::panic::catch_unwind(|| run(seed)).is_ok(), "seed {seed}");
    }
}

/// Node 3 moves while node 2 is down. Returns the site and the new machine. Nodes 1 and 2 are on the machines 0 and 1,
/// and node 3's old directory is on machine 2.
fn moved_while_a_member_is_down(seed: u64) -> (Site, usize) {
    let mut site = Site::running(seed, 3);
    site.kill(1);
    let moved = site.relocate(2);
    site.start(moved);
    site.run_for(4 * SECOND);
    assert!(site.is_superseded(2));
    (site, moved)
}

#[test]
fn s50_an_old_machine_stops_when_it_meets_a_member_that_knows_of_the_move() {
    let (mut site, _) = moved_while_a_member_is_down(1);
    site.start(2);
    site.run_for(SECOND);
    assert!(site.is_marked(2));
    assert!(site.machines[2].error.as_ref().unwrap().message.contains("running at machine:3"));
    site.start(1);
    site.settle();
}

#[test]
fn s50_a_member_that_was_down_stops_the_old_machine_whoever_tells_it_of_the_move() {
    for seed in 1..=6 {
        let (mut site, moved) = moved_while_a_member_is_down(seed);
        let (teller, silent) = if seed % 2 == 0 { (0, moved) } else { (moved, 0) };
        // Neither of them leads, so node 2 gets no entries. It admits the old machine first.
        site.cuts.extend([(2, 0), (2, moved), (0, moved), (1, silent), (1, teller)]);
        site.run_for(3 * SECOND);
        site.start(2);
        site.start(1);
        site.run_for(SECOND);
        assert!(site.is_running(2), "seed {seed}");

        site.cuts.remove(&(1, teller));
        site.run_for(3 * SECOND);
        assert!(site.is_marked(2), "seed {seed}");
        site.cuts.clear();
        site.settle();
    }
}

/// The old machine and the member that was down meet no other node, and commit entries of their own.
#[test]
fn s50_a_split_ends_when_its_halves_meet() {
    for seed in 1..=6 {
        let (mut site, moved) = moved_while_a_member_is_down(seed);
        site.cuts.extend([(1, 0), (1, moved), (2, 0), (2, moved)]);
        for at in [1, 2] {
            // The site checks nothing about the log of a staging copy.
            site.machines[at].purpose = Purpose::Staging;
            site.start(at);
        }
        site.run_for(4 * SECOND);
        let leaders =
            |site: &Site| site.machines.iter().flat_map(|m| &m.process).filter(|p| p.core.is_leader()).count();
        assert_eq!(leaders(&site), 2, "seed {seed}");

        site.cuts.clear();
        site.run_for(4 * SECOND);
        assert!(leaders(&site) <= 1, "seed {seed}");
        let errors: Vec<_> = site.machines.iter().flat_map(|machine| &machine.error).collect();
        assert!(errors.iter().all(|error| error.code == ErrorCode::HistoryLost), "seed {seed}: {errors:?}");
        assert!(!(0..site.machines.len()).any(|at| site.is_marked(at)), "seed {seed}");
    }
}

#[test]
fn s50_a_moved_cluster_does_not_return_to_an_address_at_which_its_old_directory_runs() {
    let mut site = Site::running(1, 3);
    site.kill(1);
    let moved = [site.relocate(0), site.relocate(2)];
    for at in moved {
        site.update_peers(at);
        site.machines[at].peers.remove(&2);
        site.start(at);
    }
    site.run_for(4 * SECOND);
    site.start(2);

    // Listing the member that has stayed makes the node probe its former address, at every attempt.
    site.kill(moved[1]);
    site.update_peers(moved[1]);
    for _ in 0..2 {
        site.start(moved[1]);
        site.run_for(SECOND);
        assert!(!site.is_running(moved[1]));
        site.check_members();
    }
    site.kill(2);
    site.start(moved[1]);
    site.update_peers(1);
    site.start(1);
    site.settle();
}
