//! Simulated clusters: random ones by seed, kept scripts of runs that once failed, and named
//! scenarios for the rules of docs/internals/rules.md. docs/internals/simulator.md says how to add a fault, a scenario or
//! a known bug.
//!
//! These variables change the random runs:
//!
//! - `RAFTIFY_SIM_SEEDS=n` runs `n` seeds instead of 200.
//! - `RAFTIFY_SIM_BASE=s` begins at seed `s`; "time" begins at a number of this moment.
//! - `RAFTIFY_SIM_SECONDS=t` lets faults and clients act for `t` seconds, in clusters of 3 to 5
//!   nodes.
//! - `RAFTIFY_SIM_ONLY=flag` skips the seeds whose profile lacks this flag.
//! - `RAFTIFY_SIM_HOURS=h` runs seeds for `h` hours.
//!
//! A run that fails is shrunk, and its script is written to a file. Replay it with
//! `cargo run -p raftify-sim --example replay -- --script FILE`, or the seed with `-- --seed N`.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod canaries;
mod copies;
mod departures;
mod doubts;
mod erasures;
mod failover;
mod founding;
mod fragments;
mod growing;
mod healthy;
#[cfg(feature = "known-bugs")]
mod known_bugs;
mod moves;
mod outvoted;
mod overload;
mod resend_order;
mod resets;
mod restarts;
mod rules;
mod short_disks;
mod sim;
mod slow_leaders;
mod stories;
mod stuck_calls;
mod switches;
mod transactions;
mod transfers;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use sim::profile::Profile;
use sim::record::{Failure, Script};
use sim::shrink::Shrinker;

fn number(name: &str) -> Option<f64> {
    std::env::var(name).ok().and_then(|v| v.parse().ok())
}

fn base() -> u64 {
    match std::env::var("RAFTIFY_SIM_BASE").as_deref() {
        Ok("time") => SystemTime::UNIX_EPOCH.elapsed().map_or(1, |t| t.as_secs() * 1000),
        Ok(text) => text.parse().expect("RAFTIFY_SIM_BASE is a number or \"time\""),
        Err(_) => 1,
    }
}

fn is_selected(seed: u64) -> bool {
    let Ok(flag) = std::env::var("RAFTIFY_SIM_ONLY") else { return true };
    let profile = serde_json::to_value(Profile::drawn(&mut sim::draws::Draws::new(seed))).unwrap();
    let value = profile.get(&flag).expect("RAFTIFY_SIM_ONLY names a flag of the profile");
    value.as_bool().unwrap_or(!value.is_null() && *value != 0)
}

/// Shrinks the failed run, writes its script to a file, and prints how to replay it.
fn keep(failure: &Failure) -> PathBuf {
    let seed = failure.script.seed;
    eprintln!("seed {seed} failed: {}\nshrinking …", failure.message);
    let small = Shrinker::shrink(failure, Duration::from_secs(60));
    let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("failed-{seed}.json"));
    let text = serde_json::to_string_pretty(&small.script).expect("a script is text");
    std::fs::write(&path, &text).expect("the script can be written");
    eprintln!(
        "{text}\n{}\n{} steps of {} are left",
        small.message,
        small.script.steps.len(),
        failure.script.steps.len()
    );
    eprintln!("replay: cargo run -p raftify-sim --example replay -- --script {}", path.display());
    let seconds =
        std::env::var("RAFTIFY_SIM_SECONDS").map_or_else(|_| String::new(), |s| format!("RAFTIFY_SIM_SECONDS={s} "));
    eprintln!("or:     {seconds}cargo run -p raftify-sim --example replay -- --seed {seed}");
    path
}

#[test]
fn seeds_keep_every_promise() {
    let (base, seeds) = (base(), number("RAFTIFY_SIM_SEEDS").unwrap_or(200.0) as u64);
    let until = number("RAFTIFY_SIM_HOURS").map(|hours| Instant::now() + Duration::from_secs_f64(hours * 3600.0));
    let threads = std::thread::available_parallelism().map_or(1, |n| n.get() as u64).min(4);
    let threads = number("RAFTIFY_SIM_THREADS").map_or(threads, |n| n as u64);
    println!("seeds from {base} on");
    let (next, stopped) = (AtomicU64::new(base), AtomicBool::new(false));
    let failed: Vec<(u64, PathBuf)> = std::thread::scope(|scope| {
        let run = || {
            let mut failed = Vec::new();
            while !stopped.load(Ordering::Relaxed) {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                let over = until.map_or(seed >= base + seeds, |until| Instant::now() >= until);
                if over {
                    break;
                }
                if until.is_some() && seed % 1000 == 0 {
                    eprintln!("seed {seed}");
                }
                if !is_selected(seed) {
                    continue;
                }
                if let Err(failure) = sim::record::try_seed(seed, Profile::stretch) {
                    stopped.store(until.is_some(), Ordering::Relaxed);
                    failed.push((seed, keep(&failure)));
                }
            }
            failed
        };
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(run)).collect();
        workers.into_iter().flat_map(|w| w.join().unwrap()).collect()
    });
    let ran = next.load(Ordering::Relaxed).saturating_sub(base + threads).max(1);
    println!("{ran} seeds from {base} on, {} failed", failed.len());
    assert!(failed.is_empty(), "{} seeds failed: {failed:?}", failed.len());
}

#[test]
fn a_seed_means_the_same_run_every_time() {
    for seed in [3, 4, 20] {
        assert_eq!(sim::run::run(seed, false), sim::run::run(seed, false));
        assert_eq!(sim::run::fingerprint(seed), sim::run::fingerprint(seed));
    }
    assert_ne!(sim::run::fingerprint(3), sim::run::fingerprint(4));
}

/// S20 (separate random streams): the script of a run repeats that run.
#[test]
fn the_script_of_a_seed_is_the_same_run() {
    for seed in 1..=40 {
        let mut draws = sim::draws::Draws::new(seed);
        let profile = Profile::drawn(&mut draws);
        let mut world = sim::run::drawing(seed, profile.clone(), draws, false);
        let drawn = sim::run::live(&mut world);
        let script = Script { what: String::new(), bug: None, seed, profile, steps: world.steps };
        let text = serde_json::to_string(&script).unwrap();
        let read: Script = serde_json::from_str(&text).unwrap();
        let replayed = read.run(false);
        assert_eq!((drawn.trace, drawn.counts), (replayed.trace, replayed.counts), "seed {seed}");
    }
}

/// Replays the kept scripts: shrunk runs that once failed. Each says what was wrong.
#[test]
fn what_failed_once_is_kept_and_passes() {
    for script in sim::record::kept() {
        if let Err(failure) = script.try_run() {
            panic!("{}: {}", script.what, failure.message);
        }
    }
}
