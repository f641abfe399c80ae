//! The log thread, which makes every write to the log.
//!
//! Invariants:
//!
//! - Writes happen in the order in which the driver submits them (rule F3, one sync per batch).
//! - Nothing is written after the first failure (S10, stop after a failed write).
//! - A write that finds no room has changed nothing. It is repeated before any later one (S38, disk space).

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use tokio::sync::mpsc::UnboundedSender;

use super::durations::Histograms;
use super::inbox::Input;
use crate::erasure::ErasureStep;
use crate::log::{LogWrite, LogWriter, awaits_room};
use crate::tasks::TaskOutcome;

/// The maximum number of bytes merged into one transaction, so that it fits in memory.
const BATCH_BYTES: usize = 64 << 20;
/// The pause before a write that found no room is repeated.
const ROOM_PAUSE: Duration = Duration::from_millis(100);

fn size(write: &LogWrite) -> usize {
    write.entries.iter().flat_map(|entries| entries.iter()).map(|e| e.data.len()).sum()
}

/// Takes the oldest writes that fit into one transaction.
fn take_batch(waiting: &mut Vec<LogWrite>) -> Vec<LogWrite> {
    let mut bytes = 0usize;
    let fitting = waiting.iter().take_while(|write| {
        let fits = bytes < BATCH_BYTES;
        bytes = bytes.saturating_add(size(write));
        fits
    });
    let rest = waiting.split_off(fitting.count());
    std::mem::replace(waiting, rest)
}

/// If the step has broken the log, the next write stops the node.
fn take_erasure_step(log: &mut dyn LogWriter, step: ErasureStep) -> Input {
    let done = match step {
        ErasureStep::Seal => log.seal().map(Input::LogSealed),
        ErasureStep::Purge(erasure) => log.purge().map(|()| Input::LogPurged(erasure)),
    };
    done.unwrap_or_else(Input::ErasureStepFailed)
}

/// Writes everything that is queued as one transaction with one sync. Writes that arrive meanwhile form the next
/// transaction (group commit). Closes the log once the queue is closed and empty.
pub(super) fn write_log(
    mut log: Box<dyn LogWriter>,
    queue: &Receiver<LogWrite>,
    durations: &Histograms,
    tell: &UnboundedSender<Input>,
) {
    let mut undeleted = 0;
    while let Ok(first) = queue.recv() {
        let mut waiting: Vec<LogWrite> = std::iter::once(first).chain(queue.try_iter()).collect();
        let mut batch = take_batch(&mut waiting);
        while let Some(last) = batch.last().map(|write| write.number) {
            let begun = Instant::now();
            match log.write(&batch) {
                Ok(()) => {
                    durations.sync.observe(begun.elapsed());
                    // A driver that has stopped no longer listens, but its last write may mark the directory.
                    let _ = tell.send(Input::Written(last));
                    for step in batch.iter().filter_map(|write| write.erasure_step) {
                        let _ = tell.send(take_erasure_step(&mut *log, step));
                    }
                    batch = take_batch(&mut waiting);
                }
                Err(error) if awaits_room(&error) => {
                    let Ok(()) = tell.send(Input::WriteRefused(error.message)) else { return };
                    match queue.recv_timeout(ROOM_PAUSE) {
                        Err(RecvTimeoutError::Disconnected) => return,
                        next => waiting.extend(next.ok()),
                    }
                }
                Err(error) => {
                    drop(log);
                    return drop(tell.send(Input::DiskFailed(error)));
                }
            }
        }
        if log.undeleted_bytes() > undeleted {
            undeleted = log.undeleted_bytes();
            let text = format!(
                "it could not delete {undeleted} bytes of old log segments; check the permissions of its directory, \
                 and restart the node"
            );
            let _ = tell.send(Input::Task("log_cleanup".into(), TaskOutcome::Stuck(text)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::mpsc::{Sender, channel};

    use super::*;
    use crate::entry::Entry;
    use crate::error::{Error, ErrorCode, Result};

    /// A log that reports its batches, and fails the one with write 4.
    struct Recorder(Sender<Vec<u64>>);

    impl LogWriter for Recorder {
        fn seal(&mut self) -> Result<u64> {
            panic!("this test erases nothing")
        }

        fn purge(&mut self) -> Result<()> {
            panic!("this test erases nothing")
        }

        fn write(&mut self, writes: &[LogWrite]) -> Result<()> {
            self.0.send(writes.iter().map(|write| write.number).collect()).unwrap();
            let fails = writes.iter().any(|write| write.number == 4);
            (!fails).then_some(()).ok_or_else(|| Error::not_done(ErrorCode::Storage, "the disk has failed"))
        }
    }

    #[test]
    fn queued_writes_are_batched_in_order_and_none_follows_a_failure() {
        let ((submit, queue), (record, batches)) = (channel(), channel());
        let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
        let entries = Some(Arc::new(vec![Entry { data: vec![0; BATCH_BYTES / 2].into(), ..Entry::default() }]));
        for number in 1..=6 {
            submit.send(LogWrite { number, entries: entries.clone(), ..LogWrite::default() }).unwrap();
        }
        write_log(Box::new(Recorder(record)), &queue, &Histograms::default(), &tell);
        assert_eq!(batches.iter().collect::<Vec<_>>(), [[1, 2], [3, 4]]);
        assert!(matches!(told.try_recv(), Ok(Input::Written(2))));
        assert!(matches!(told.try_recv(), Ok(Input::DiskFailed(_))));
        assert!(told.try_recv().is_err());
    }

    #[test]
    fn queued_writes_are_stored_after_the_driver_has_stopped() {
        let ((submit, queue), (record, batches)) = (channel(), channel());
        let (tell, told) = tokio::sync::mpsc::unbounded_channel();
        let entries = Some(Arc::new(vec![Entry { data: vec![0; BATCH_BYTES].into(), ..Entry::default() }]));
        for number in 1..=2 {
            submit.send(LogWrite { number, entries: entries.clone(), ..LogWrite::default() }).unwrap();
        }
        drop((submit, told));

        write_log(Box::new(Recorder(record)), &queue, &Histograms::default(), &tell);
        assert_eq!(batches.iter().collect::<Vec<_>>(), [[1], [2]]);
    }
}
