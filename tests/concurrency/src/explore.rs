//! Runs scenarios, and chooses the schedules in which their threads run.

use shuttle::scheduler::{DfsScheduler, PctScheduler, RandomScheduler, ReplayScheduler, Scheduler};
use shuttle::{Config, FailurePersistence, Runner};

type Scenario = fn();

/// Number of preemptions that a schedule by priorities may need to show a fault.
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

/// Runs a scenario in so many schedules: half of them at random, half by priorities, and new ones
/// in each run. A failure prints its schedule; `SCHEDULES_REPLAY=<schedule>` runs that one alone.
/// `SCHEDULES_FACTOR=100` tries a hundred times as many.
pub fn sample(scenario: Scenario, schedules: usize) {
    if let Ok(schedule) = std::env::var("SCHEDULES_REPLAY") {
        return run(ReplayScheduler::new_from_encoded(&schedule), scenario, FailurePersistence::None);
    }
    let factor =
        std::env::var("SCHEDULES_FACTOR").map_or(1, |factor| factor.parse().expect("SCHEDULES_FACTOR is a number"));
    let schedules = schedules.saturating_mul(factor);
    run(RandomScheduler::new(schedules / 2), scenario, FailurePersistence::Print);
    run(PctScheduler::new(DEPTH, schedules / 2), scenario, FailurePersistence::Print);
}

/// Runs a scenario in every schedule there is. There must be fewer than `bound`.
pub fn all(scenario: Scenario, bound: usize) {
    let tried = Runner::new(DfsScheduler::new(Some(bound), false), config(FailurePersistence::Print)).run(scenario);
    assert!(tried < bound, "there are more than {bound} schedules: this is not all of them");
    println!("{tried} schedules, which is all");
}

/// Whether the scenario fails in one of so many schedules, which are chosen from a fixed seed.
pub fn finds(scenario: Scenario, schedules: usize) -> bool {
    let failed = |scheduler: Box<dyn FnOnce() + Send>| std::thread::spawn(scheduler).join().is_err();
    let half = schedules / 2;
    failed(Box::new(move || run(RandomScheduler::new_from_seed(1, half), scenario, FailurePersistence::None)))
        || failed(Box::new(move || {
            run(PctScheduler::new_from_seed(1, DEPTH, half), scenario, FailurePersistence::None);
        }))
}
