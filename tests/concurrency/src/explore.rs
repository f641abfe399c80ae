//! Runs scenarios, and chooses the schedules in which their threads run.

use shuttle::scheduler::{DfsScheduler, PctScheduler, RandomScheduler, ReplayScheduler, Scheduler};
use shuttle::{Config, FailurePersistence, Runner};

type Scenario = fn();

/// The number of preemptions that a priority-based schedule may need to expose a bug.
const DEPTH: usize = 3;

fn config(persistence: FailurePersistence) -> Config {
    let mut config = Config::new();
    // The node's core runs on these stacks too, so they are large.
    config.stack_size = 512 << 10;
    config.failure_persistence = persistence;
    config.silence_warnings = true;
    config
}

fn run(scheduler: impl Scheduler + 'static, scenario: Scenario, persistence: FailurePersistence) {
    Runner::new(scheduler, config(persistence)).run(scenario);
}

/// Runs a scenario under the given number of schedules, half random and half priority-based. `SCHEDULES_SEED=n`
/// chooses other schedules, and `SCHEDULES_FACTOR=100` tries a hundred times as many. A failure prints its schedule,
/// and `SCHEDULES_REPLAY=<schedule>` replays it.
pub fn sample(scenario: Scenario, schedules: usize) {
    if let Ok(schedule) = std::env::var("SCHEDULES_REPLAY") {
        return run(ReplayScheduler::new_from_encoded(&schedule), scenario, FailurePersistence::None);
    }
    let factor =
        std::env::var("SCHEDULES_FACTOR").map_or(1, |factor| factor.parse().expect("SCHEDULES_FACTOR is a number"));
    let schedules = schedules.saturating_mul(factor);
    let seed = std::env::var("SCHEDULES_SEED").map_or(1, |seed| seed.parse().expect("SCHEDULES_SEED is a number"));
    run(RandomScheduler::new_from_seed(seed, schedules / 2), scenario, FailurePersistence::Print);
    run(PctScheduler::new_from_seed(seed, DEPTH, schedules / 2), scenario, FailurePersistence::Print);
}

/// Runs a scenario under every possible schedule. There must be fewer than `bound`.
pub fn all(scenario: Scenario, bound: usize) {
    let tried = Runner::new(DfsScheduler::new(Some(bound), false), config(FailurePersistence::Print)).run(scenario);
    assert!(tried < bound, "there are more than {bound} schedules: this is not all of them");
    println!("{tried} schedules, which is all");
}

/// Whether the scenario fails within the given number of schedules, which are chosen from a fixed seed.
#[cfg(feature = "mistakes")]
pub fn finds(scenario: Scenario, schedules: usize) -> bool {
    let failed = |scheduler: Box<dyn FnOnce() + Send>| std::thread::spawn(scheduler).join().is_err();
    let half = schedules / 2;
    failed(Box::new(move || run(RandomScheduler::new_from_seed(1, half), scenario, FailurePersistence::None)))
        || failed(Box::new(move || {
            run(PctScheduler::new_from_seed(1, DEPTH, half), scenario, FailurePersistence::None);
        }))
}
