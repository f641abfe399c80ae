//! Schedules the checks of the node's files, and reports what they find (S51, own files).

use std::time::Duration;

use tokio::time::Instant;

use super::Driver;
use crate::error::{Error, ErrorCode};
use crate::log::files::without_remedy;
use crate::node::inbox::LostFiles;
use crate::node::threads::Work;
use crate::tasks::TaskOutcome;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The longest that a close waits for its check, and for a lost snapshot to be replaced.
const MAX_CLOSE_DELAY: Duration = Duration::from_secs(60);
const TASK: &str = "files";

#[derive(Default)]
pub(super) struct OwnFiles {
    /// When the next check is due. `None` means immediately.
    due_at: Option<Instant>,
    is_checking: bool,
    /// What the last check found wrong with the log's files.
    lost_log: Option<String>,
    /// Whether the status lists a lost file.
    is_reported: bool,
    delays_close_since: Option<Instant>,
}

fn lost_log_text(reason: &str) -> String {
    format!(
        "{reason}, so this node cannot start again. If the file was moved, move it back. Otherwise take a \
         backup with `raftify_cli snapshot save` now, because the next write may stop the node. Then replace the node, \
         or restore that backup if it is the only one"
    )
}

fn lost_snapshot_text(reason: &str) -> String {
    format!(
        "{reason}, so this node may not start again until it has written a new one. Keep it running. If this lasts, \
         `raftify_cli snapshot create` says why"
    )
}

impl Driver {
    /// Begins a check if one is due. With a slow disk, at most one waits for the worker.
    pub(super) fn check_files_if_due(&mut self) {
        let files = &mut self.own_files;
        let is_due = files.due_at.is_none_or(|at| self.turn_began >= at) || self.core.awaits_file_check();
        if files.is_checking || !is_due {
            return;
        }
        files.is_checking = true;
        files.due_at = Some(self.turn_began + CHECK_INTERVAL);
        self.core.begin_file_check();
        let _ = self.threads.work.send(Work::CheckFiles(self.core.snapshot()));
    }

    pub(super) fn files_checked(&mut self, lost: LostFiles) {
        self.own_files.is_checking = false;

        let lost_log = lost.log.as_ref().map(|file| lost_log_text(&file.to_string()));
        if lost_log != self.own_files.lost_log {
            match &lost_log {
                Some(text) => self.log(slog::Level::Error, "storage", || text.clone()),
                None => self.log(slog::Level::Info, "storage", || "the log's files are in place again".into()),
            }
            self.own_files.lost_log.clone_from(&lost_log);
            self.own_files.is_reported = false;
            self.tasks.report(TASK, TaskOutcome::Succeeded);
            self.status_due = true;
        }

        // Such a log cannot record a snapshot, and its path may now lead to another node's directory.
        if let Some(file) = lost.log.filter(|file| file.is_active) {
            let error = Error::not_done(ErrorCode::SnapshotFailed, lost_log.unwrap_or_default());
            return self.core.end_file_check(Err(Error { path: Some(file.path), ..error }));
        }
        if let Some((index, error)) = lost.snapshot {
            self.snapshot_lost(index, error);
        }
        self.core.end_file_check(Ok(()));
    }

    pub(super) fn snapshot_lost(&mut self, index: u64, error: Error) {
        let reason = without_remedy(error).message;
        if self.core.snapshot_lost(index, reason.clone()) {
            self.log(slog::Level::Error, "storage", || {
                format!(
                    "the snapshot at index {index} is damaged: {reason}; writing a new one. Make sure that no other \
                     program deletes or changes the node's files"
                )
            });
        }
    }

    fn lost_file_text(&self) -> Option<String> {
        self.own_files.lost_log.clone().or_else(|| self.core.lost_snapshot().map(lost_snapshot_text))
    }

    /// Lists a lost file in the status, for as long as it is lost.
    pub(super) fn report_lost_file(&mut self) {
        let is_lost = self.own_files.lost_log.is_some() || self.core.lost_snapshot().is_some();
        if std::mem::replace(&mut self.own_files.is_reported, is_lost) != is_lost {
            let outcome = self.lost_file_text().map_or(TaskOutcome::Succeeded, TaskOutcome::Stuck);
            self.tasks.report(TASK, outcome);
            self.status_due = true;
        }
    }

    pub(super) fn check_files_before_close(&mut self) {
        self.own_files.due_at = None;
        self.core.retry_lost_snapshot();
    }

    /// Returns how long a closing node may still wait for its disk, or `None` while it keeps running for its files.
    pub(super) fn patience_after_files(&mut self, patience: Duration) -> Option<Duration> {
        let files = &mut self.own_files;
        let waited = files.delays_close_since.get_or_insert(self.turn_began).elapsed();
        let is_busy = files.due_at.is_none() || files.is_checking || self.core.is_replacing_snapshot();
        if is_busy && waited < MAX_CLOSE_DELAY.min(patience / 2) {
            return None;
        }
        if let Some(reason) = self.core.lost_snapshot() {
            self.log(slog::Level::Error, "storage", || {
                format!(
                    "stopping without having replaced a lost snapshot: {reason}. If the next start fails, replace the \
                     node, or restore a backup if it is the only one"
                )
            });
        }
        Some(patience.saturating_sub(waited))
    }
}
