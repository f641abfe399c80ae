//! Writes to the log. They run on the log thread, except that a single small write may run on the runtime's
//! thread.
//!
//! ```text
//!   driver ──┬─ queue ──► log thread ────────── sync ──► Written
//!            └─ handle ──► job (`BlockingJobs`) ─ sync ──► Written   (no other write is under way)
//! ```
//!
//! Invariants:
//!
//! - Writes happen in the order in which the driver submits them. A write may run on the runtime's thread
//!   only if no earlier write is pending. Its job takes the log's handle immediately, and the log thread
//!   waits for that handle, so two syncs are never in flight (rule F3, one sync per batch).
//! - Nothing is written after the first failure (S10, stop after a failed write).
//! - A write that finds no room has changed nothing. The log thread repeats it before any later one (S38, disk space).
//! - The log thread exits last, once the directory has been released.
//! - Every job is eventually run or dropped.

use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::mpsc::{channel, Receiver, RecvTimeoutError, Sender};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc::UnboundedSender;

use super::durations::Histograms;
use super::inbox::Input;
use crate::log::awaits_room;
use crate::log::{LogWrite, LogWriter as Log};
use crate::sys::handoff::{Handoff, Holder};

/// The maximum number of bytes merged into one transaction, so that it fits in memory.
const BATCH_BYTES: usize = 64 << 20;
/// The largest write, in bytes, that runs on the runtime's thread. A larger write takes so much CPU time
/// that the cost of waking the log thread is negligible, and the runtime can prepare the next write in the
/// meantime.
const ON_RUNTIME_BYTES: usize = 8 << 10;

/// The pause before a write that found no room is repeated.
const ROOM_PAUSE: Duration = Duration::from_millis(100);

struct OpenLog {
    log: Box<dyn Log>,
    /// The batch that found no room.
    refused: Vec<LogWrite>,
}

type LogHandle = Handoff<OpenLog>;

/// A write that runs on the runtime's thread once no other task is ready.
pub(super) type Job = Box<dyn FnOnce() + Send>;

/// The driver's end. Dropping it closes the log after all submitted writes have finished.
pub(super) struct LogWriter {
    /// `None` only wakes the log thread.
    queue: Sender<Option<LogWrite>>,
    handle: LogHandle,
    durations: Arc<Histograms>,
    tell: UnboundedSender<Input>,
    /// The number of the last submitted write, and of the last durable one.
    last: u64,
    durable: u64,
}

/// The log thread's end.
pub(super) struct LogThread {
    queue: Receiver<Option<LogWrite>>,
    handle: LogHandle,
    durations: Arc<Histograms>,
    tell: UnboundedSender<Input>,
}

pub(super) fn log_writer(
    log: Box<dyn Log>,
    durations: Arc<Histograms>,
    tell: UnboundedSender<Input>,
) -> (LogWriter, LogThread) {
    let (queue, receiver) = channel();
    let handle = LogHandle::new(OpenLog { log, refused: Vec::new() });
    let thread =
        LogThread { queue: receiver, handle: handle.clone(), durations: Arc::clone(&durations), tell: tell.clone() };
    (LogWriter { queue, handle, durations, tell, last: 0, durable: 0 }, thread)
}

fn size(write: &LogWrite) -> usize {
    write.entries.iter().flat_map(|entries| entries.iter()).map(|e| e.data.len()).sum()
}

enum Outcome {
    Written,
    /// The batch is in [`OpenLog::refused`].
    NoRoom,
    /// No further writes are allowed.
    Ended,
}

/// Writes a batch, reports the result to the driver, and releases the handle.
fn write(
    mut handle: Holder<OpenLog>,
    batch: Vec<LogWrite>,
    durations: &Histograms,
    tell: &UnboundedSender<Input>,
) -> Outcome {
    let last = batch.last().map_or(0, |write| write.number);
    let begun = Instant::now();
    let (input, outcome) = match handle.thing.log.write(&batch) {
        Ok(()) => {
            durations.sync.observe(begun.elapsed());
            (Input::Written(last), Outcome::Written)
        }
        Err(error) if awaits_room(&error) => {
            handle.thing.refused = batch;
            (Input::WriteRefused(error.message), Outcome::NoRoom)
        }
        Err(error) => {
            // S10 (stop after a failed write): nothing more is written, and pending writes are never
            // acknowledged.
            drop(handle);
            let _ = tell.send(Input::DiskFailed(error));
            return Outcome::Ended;
        }
    };
    let heard = tell.send(input).is_ok();
    // The handle is released only after the report: otherwise the next write could be reported first.
    handle.release();
    if heard {
        outcome
    } else {
        Outcome::Ended
    }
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

impl LogWriter {
    /// Submits a write. `on_runtime` queues a job on the runtime's thread. It is passed only if this node
    /// has nothing else to do until the write is durable.
    pub(super) fn write(&mut self, write: LogWrite, on_runtime: Option<&dyn Fn(Job)>) {
        let alone = self.last == self.durable;
        self.last = write.number;
        if let Some(on_runtime) = on_runtime.filter(|_| alone && size(&write) <= ON_RUNTIME_BYTES) {
            if let Some(handle) = self.handle.take() {
                let (tell, durations, queue) = (self.tell.clone(), Arc::clone(&self.durations), self.queue.clone());
                on_runtime(Box::new(move || {
                    match catch_unwind(AssertUnwindSafe(|| self::write(handle, vec![write], &durations, &tell))) {
                        Ok(Outcome::Written | Outcome::Ended) => {}
                        Ok(Outcome::NoRoom) => drop(queue.send(None)),
                        Err(_) => drop(tell.send(Input::Panicked("writing the log panicked".into()))),
                    }
                }));
                return;
            }
        }
        // If the log thread has exited, it has already reported the reason.
        let _ = self.queue.send(Some(write));
    }

    pub(super) fn written(&mut self, number: u64) {
        self.durable = number;
    }
}

impl LogThread {
    /// Writes everything that is queued as one transaction with one sync. Writes that arrive
    /// meanwhile form the next transaction (group commit).
    pub(super) fn run(self) {
        let LogThread { queue, handle, durations, tell } = self;
        'queue: while let Ok(first) = queue.recv() {
            let mut waiting: Vec<LogWrite> = std::iter::once(first).chain(queue.try_iter()).flatten().collect();
            loop {
                let Some(mut log) = handle.wait() else { break 'queue };
                let refused = std::mem::take(&mut log.thing.refused);
                let batch = if refused.is_empty() { take_batch(&mut waiting) } else { refused };
                if batch.is_empty() {
                    log.release();
                    break;
                }
                match write(log, batch, &durations, &tell) {
                    Outcome::Written if waiting.is_empty() => break,
                    Outcome::Written => {}
                    Outcome::Ended => break 'queue,
                    Outcome::NoRoom => match queue.recv_timeout(ROOM_PAUSE) {
                        Err(RecvTimeoutError::Disconnected) => break 'queue,
                        next => waiting.extend(next.ok().flatten()),
                    },
                }
            }
        }
        drop(queue);
        // A job may still hold the handle.
        drop(handle.wait());
    }
}

#[cfg(test)]
#[path = "log_writer_tests.rs"]
mod tests;
