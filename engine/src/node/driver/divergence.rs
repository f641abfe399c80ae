//! The files that persist command outcomes and divergence across restarts (S17, divergence).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::error::{Error, ErrorCode, Result};
use crate::log::DirectoryLock;
use crate::log::outcome_files::{Page, mark_diverged, mark_restarted};
use crate::sys::threads;

/// Records that a diverged node has restarted, and writes `notes`, before the state machine receives its first
/// request. Such a node starts from a state before the diverging command; `notes` holds the outcomes up to that
/// state.
pub(super) async fn record_restart(
    log_dir: PathBuf,
    lock: Option<Arc<DirectoryLock>>,
    diverged_at: Option<u64>,
    page: Page,
    notes: Option<Vec<u8>>,
) -> Result<()> {
    if diverged_at.is_none() && notes.is_none() {
        return Ok(());
    }
    write(lock, move || {
        if let Some(index) = diverged_at {
            mark_restarted(&log_dir, index)?;
        }
        match notes {
            // If the notes cannot be written, the old ones are removed: they may hold earlier
            // outcomes of commands that are yet to be applied again.
            Some(notes) => page.write(&notes, true).or_else(|_| page.remove()),
            None => Ok(()),
        }
    })
    .await
}

/// Records on disk that the node has diverged, before the application is notified. Waits at most `timeout` for a
/// hung disk. If the write fails, the failure is appended to the message of `error`.
pub(super) async fn record_divergence(
    error: &mut Error,
    log_dir: PathBuf,
    lock: Option<Arc<DirectoryLock>>,
    timeout: Duration,
) {
    let index = error.index.unwrap_or(0);
    let writes = write(lock, move || mark_diverged(&log_dir, index));
    let written = match tokio::time::timeout(timeout, writes).await {
        Ok(written) => written,
        Err(_) => Err(Error::unknown(ErrorCode::Storage, format!("the disk did not respond for {timeout:?}"))),
    };
    if let Err(failure) = written {
        let text = format!(
            ". This could not be recorded in its directory, so a restart would not detect it: do that first ({})",
            failure.message
        );
        error.message.push_str(&text);
    }
}

/// Writes to the directory on a separate thread, because the disk may hang and other nodes share the runtime's
/// thread.
async fn write(lock: Option<Arc<DirectoryLock>>, work: impl FnOnce() -> Result<()> + Send + 'static) -> Result<()> {
    let (tell, told) = oneshot::channel();
    threads::spawn("raft-notes", move || {
        // The directory belongs to this node only while the lock is held, so the lock is kept until
        // everything is written.
        let held = lock.as_ref().map_or(Ok(()), |lock| lock.keep());
        let written = held.and_then(|()| work());
        drop(lock);
        let _ = tell.send(written);
    })
    .map_err(|e| Error::not_done(ErrorCode::Internal, format!("cannot start a thread: {e}")))?;
    told.await.unwrap_or_else(|_| Err(Error::not_done(ErrorCode::Internal, "the thread that writes it has failed")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Committed;
    use crate::log::outcome_files::diverged_at;

    #[test]
    fn s17_a_node_that_cannot_write_down_that_it_diverged_says_so() {
        let dir = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        for (log_dir, written) in [(dir.path().to_path_buf(), true), (dir.path().join("gone"), false)] {
            let mut error = Error::new(ErrorCode::StateDiverged, Committed::Unknown, "why").with_index(7);
            runtime.block_on(record_divergence(&mut error, log_dir.clone(), None, Duration::from_secs(60)));
            assert_eq!((diverged_at(&log_dir), error.message == "why"), (written.then_some(7), written), "{error}");
        }
    }
    /// The slow disk is a named pipe: it cannot be opened for writing before somebody reads it.
    #[test]
    fn a_node_that_begins_on_a_slow_disk_holds_up_no_other_on_its_runtime() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("outcomes");
        assert!(std::process::Command::new("mkfifo").arg(&file).status().unwrap().success());
        let (others, run) = std::sync::mpsc::channel();
        let disk = std::thread::spawn(move || {
            let ran = run.recv_timeout(Duration::from_secs(10)).is_ok();
            drop(std::fs::File::open(file));
            ran
        });
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let begins = record_restart(dir.path().into(), None, None, Page::outcomes(dir.path()), Some(vec![1]));
        let (begun, _) = runtime.block_on(async { tokio::join!(begins, async { others.send(()) }) });
        assert!(disk.join().unwrap(), "nobody else ran meanwhile");
        begun.unwrap();
    }
}
