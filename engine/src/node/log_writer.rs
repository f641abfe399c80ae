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
//! - The log thread exits last, once the directory has been released.
//! - Every job is eventually run or dropped.

use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::mpsc::{channel, Receiver, Sender};
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::mpsc::UnboundedSender;

use super::durations::Histograms;
use super::inbox::Input;
use crate::log::{LogWrite, LogWriter as Log};
use crate::sys::handoff::{Handoff, Holder};

/// The maximum number of bytes merged into one transaction, so that it fits in memory.
const BATCH_BYTES: usize = 64 << 20;
/// The largest write, in bytes, that runs on the runtime's thread. A larger write takes so much CPU time
/// that the cost of waking the log thread is negligible, and the runtime can prepare the next write in the
/// meantime.
const ON_RUNTIME_BYTES: usize = 8 << 10;

type LogHandle = Handoff<Box<dyn Log>>;

/// A write that runs on the runtime's thread once no other task is ready.
pub(super) type Job = Box<dyn FnOnce() + Send>;

/// The driver's end. Dropping it closes the log after all submitted writes have finished.
pub(super) struct LogWriter {
    queue: Sender<LogWrite>,
    handle: LogHandle,
    durations: Arc<Histograms>,
    tell: UnboundedSender<Input>,
    /// The number of the last submitted write, and of the last durable one.
    last: u64,
    durable: u64,
}

/// The log thread's end.
pub(super) struct LogThread {
    queue: Receiver<LogWrite>,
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
    let handle = LogHandle::new(log);
    let thread =
        LogThread { queue: receiver, handle: handle.clone(), durations: Arc::clone(&durations), tell: tell.clone() };
    (LogWriter { queue, handle, durations, tell, last: 0, durable: 0 }, thread)
}

fn size(write: &LogWrite) -> usize {
    write.entries.iter().flat_map(|entries| entries.iter()).map(|e| e.data.len()).sum()
}

/// Writes a batch, reports the result to the driver, and releases the handle. Returns false if no further
/// writes are allowed.
fn write(
    mut handle: Holder<Box<dyn Log>>,
    batch: &[LogWrite],
    durations: &Histograms,
    tell: &UnboundedSender<Input>,
) -> bool {
    let last = batch.last().map_or(0, |write| write.number);
    let begun = Instant::now();
    match handle.thing.write(batch) {
        Ok(()) => {
            durations.sync.observe(begun.elapsed());
            let heard = tell.send(Input::Written(last)).is_ok();
            // The handle is released only after the report: otherwise the next write could be
            // reported first.
            handle.release();
            heard
        }
        Err(error) => {
            // S10 (stop after a failed write): nothing more is written, and pending writes are never
            // acknowledged.
            drop(handle);
            let _ = tell.send(Input::DiskFailed(error));
            false
        }
    }
}

impl LogWriter {
    /// Submits a write. `on_runtime` queues a job on the runtime's thread. It is passed only if this node
    /// has nothing else to do until the write is durable.
    pub(super) fn write(&mut self, write: LogWrite, on_runtime: Option<&dyn Fn(Job)>) {
        let alone = self.last == self.durable;
        self.last = write.number;
        if let Some(on_runtime) = on_runtime.filter(|_| alone && size(&write) <= ON_RUNTIME_BYTES) {
            if let Some(handle) = self.handle.take() {
                let (tell, durations) = (self.tell.clone(), Arc::clone(&self.durations));
                on_runtime(Box::new(move || {
                    let wrote = catch_unwind(AssertUnwindSafe(|| self::write(handle, &[write], &durations, &tell)));
                    if wrote.is_err() {
                        let _ = tell.send(Input::Panicked("writing the log panicked".into()));
                    }
                }));
                return;
            }
        }
        // If the log thread has exited, it has already reported the reason.
        let _ = self.queue.send(write);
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
            let waiting: Vec<LogWrite> = std::iter::once(first).chain(queue.try_iter()).collect();
            let mut rest = waiting.as_slice();
            while let Some((first, others)) = rest.split_first() {
                let mut bytes = size(first);
                let more = others.iter().take_while(|next| {
                    let fits = bytes < BATCH_BYTES;
                    bytes = bytes.saturating_add(size(next));
                    fits
                });
                let (batch, left) = rest.split_at(more.count().saturating_add(1));
                rest = left;
                if !handle.wait().is_some_and(|handle| write(handle, batch, &durations, &tell)) {
                    break 'queue;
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
