//! The background tasks of a node that keep failing. No caller sees their errors, so the engine's tasks and the
//! application's report each outcome here, and the status lists the tasks that need an operator.

use std::collections::BTreeMap;

use crate::status::FailingTask;

/// A task is listed once this many attempts in a row have failed.
const MIN_FAILURES: u64 = 3;
/// A reason can quote stored values, and every status repeats it.
const MAX_REASON_CHARS: usize = 1000;

/// How one attempt of a background task has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskOutcome {
    /// It has succeeded, or is no longer needed.
    Succeeded,
    /// It has failed for this reason, and the next attempt may succeed.
    Failed(String),
    /// It has failed for this reason, and no attempt follows soon. The task is listed immediately.
    Stuck(String),
}

#[derive(Default)]
struct Failures {
    count: u64,
    is_stuck: bool,
    reason: String,
}

/// The failures of each task since its last success.
#[derive(Default)]
pub(crate) struct TaskFailures(BTreeMap<String, Failures>);

impl TaskFailures {
    pub fn report(&mut self, task: &str, outcome: TaskOutcome) {
        let (TaskOutcome::Failed(reason) | TaskOutcome::Stuck(reason)) = &outcome else {
            self.0.remove(task);
            return;
        };
        let failures = self.0.entry(task.to_owned()).or_default();
        failures.count = failures.count.saturating_add(1);
        failures.is_stuck |= matches!(outcome, TaskOutcome::Stuck(_));
        failures.reason = reason.chars().take(MAX_REASON_CHARS).collect();
    }

    pub fn failing(&self) -> Vec<FailingTask> {
        self.0
            .iter()
            .filter(|(_, failures)| failures.is_stuck || failures.count >= MIN_FAILURES)
            .map(|(name, failures)| FailingTask {
                name: name.clone(),
                failures: failures.count,
                reason: failures.reason.clone(),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::TaskOutcome::{Failed, Stuck, Succeeded};
    use super::*;

    #[test]
    fn a_task_is_listed_from_its_third_failure_in_a_row_until_it_succeeds() {
        let mut tasks = TaskFailures::default();
        let failed = || Failed("no".into());
        let counts =
            [failed(), failed(), Succeeded, failed(), failed(), failed(), failed(), Succeeded].map(|outcome| {
                tasks.report("one", outcome);
                tasks.report("other", Succeeded);
                tasks.failing().first().map(|task| task.failures)
            });
        assert_eq!(counts, [None, None, None, None, None, Some(3), Some(4), None]);
    }

    #[test]
    fn a_stuck_task_is_listed_immediately_with_a_bounded_reason() {
        let mut tasks = TaskFailures::default();
        tasks.report("one", Stuck("é".repeat(5000)));
        assert_eq!(tasks.failing(), [FailingTask { name: "one".into(), failures: 1, reason: "é".repeat(1000) }]);
    }
}
