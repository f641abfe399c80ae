//! `raftify_queue`: the queue that delivers completions, notices, and a node's requests to its state
//! machine.
//!
//! Invariants:
//! - The queue signals when it becomes non-empty, and when a drain leaves records behind. A drain clears
//!   the old signal before it pops records, under the same lock, so no wake-up is lost.
//! - The bytes of drained records stay valid until the next drain.
//! - Completions are never dropped. Log lines are dropped when more than `MAX_LOG_LINES` are queued.

use std::collections::VecDeque;
use std::ffi::c_void;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raftify_engine::node::LogRecord;
use raftify_engine::{Error, ErrorCode, Result};

use crate::error::{ErrorObject, raftify_status};
use crate::panic::{CallbackScope, catch, in_callback, refuse_in_callback};
use crate::pointer::{Handle, call, finish, free, hand_out, invalid, live, place};
use crate::record::{Event, Payload, RAFTIFY_EVENT_LOG, Record};
use crate::wake::{Descriptor, DestroyFn, UserData, Wake, WakeFn};

/// There is no signal: the owner polls, or calls raftify_queue_wait.
pub const RAFTIFY_WAKE_NONE: i32 = 0;
/// The descriptor that raftify_queue_fd returns becomes readable. It stays readable until a drain
/// leaves the queue empty.
pub const RAFTIFY_WAKE_FD: i32 = 1;
/// The library calls `wake` whenever the queue becomes non-empty, and when a drain leaves records behind.
pub const RAFTIFY_WAKE_CALLBACK: i32 = 2;

/// The maximum number of log lines in one queue. Further lines are dropped and counted.
const MAX_LOG_LINES: usize = 10_000;

#[derive(Default)]
struct State {
    records: VecDeque<Record>,
    /// The bytes of the records that the last drain returned.
    lent: Vec<Payload>,
    /// Whether the descriptor is set.
    signalled: bool,
    /// The number of threads in [`Queue::wait`]. If it is 0, no notification is needed.
    waiting: usize,
    log_lines: usize,
    log_lines_left_out: u64,
    /// When the queue became non-empty, or a drain last left records behind.
    signalled_at: Option<Instant>,
    /// How long after that the last records were drained.
    last_wait: Duration,
    /// Whether the queue's handle has been freed, after which the queue is never drained.
    freed: bool,
}

/// A queue, shared by its handle and by every node and client that pushes to it.
pub(crate) struct Queue {
    state: Mutex<State>,
    filled: Condvar,
    wake: Wake,
    /// Declared after `wake` so that it is dropped last: its `destroy` runs after the rest of the queue has
    /// been dropped.
    user_data: UserData,
}

impl Queue {
    fn new(wake: Wake, user_data: UserData) -> Self {
        Queue { state: Mutex::default(), filled: Condvar::new(), wake, user_data }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn push(&self, record: Record) {
        self.push_all([record]);
    }

    /// Appends a batch of records, with one lock and at most one signal.
    pub(crate) fn push_all(&self, records: impl IntoIterator<Item = Record>) {
        let mut state = self.lock();
        if state.freed {
            return;
        }
        let was_empty = state.records.is_empty();
        state.records.extend(records);
        if was_empty && !state.records.is_empty() {
            self.signal(state);
        }
    }

    /// Appends a log line, or drops it if too many are queued.
    pub(crate) fn push_log(&self, source: u64, record: &LogRecord) {
        let line = Record::log(source, record);
        let mut state = self.lock();
        if state.freed {
            return;
        }
        if state.log_lines >= MAX_LOG_LINES {
            state.log_lines_left_out = state.log_lines_left_out.saturating_add(1);
            return;
        }
        let was_empty = state.records.is_empty();
        let left_out = std::mem::take(&mut state.log_lines_left_out);
        if left_out > 0 {
            state.log_lines = state.log_lines.saturating_add(1);
            let message = format!("{left_out} log lines were dropped because the queue was not drained");
            let told = LogRecord { level: slog::Level::Warning, message, ..*record };
            state.records.push_back(Record::log(source, &told));
        }
        state.log_lines = state.log_lines.saturating_add(1);
        state.records.push_back(line);
        if was_empty {
            self.signal(state);
        }
    }

    /// Signals that the queue has records. The descriptor is set under the lock, so that no drain can
    /// intervene. The callback runs without the lock.
    fn signal(&self, mut state: MutexGuard<'_, State>) {
        state.signalled_at = Some(Instant::now());
        if let Wake::Descriptor(descriptor) = &self.wake {
            descriptor.set();
            state.signalled = true;
        }
        let waiting = state.waiting > 0;
        drop(state);
        if waiting {
            self.filled.notify_all();
        }
        if let Wake::Callback(wake) = self.wake {
            let _scope = CallbackScope::enter();
            // SAFETY: the caller's function with the caller's pointer. `self` is alive, so the pointer has
            // not been destroyed.
            unsafe { wake(self.user_data.pointer) };
        }
    }

    /// Pops up to `capacity` records into `out`. Their bytes stay valid until the next drain.
    pub(crate) fn drain(&self, capacity: usize, mut out: impl FnMut(Event)) -> usize {
        let mut state = self.lock();
        if state.signalled {
            if let Wake::Descriptor(descriptor) = &self.wake {
                descriptor.reset();
            }
            state.signalled = false;
        }
        if let Some(at) = state.signalled_at.take() {
            state.last_wait = at.elapsed();
        }
        let n = state.records.len().min(capacity);
        let mut lent = Vec::with_capacity(n);
        let State { records, log_lines, .. } = &mut *state;
        for record in records.drain(..n) {
            record.note_drained();
            out(record.event());
            *log_lines = log_lines.saturating_sub(usize::from(record.kind == RAFTIFY_EVENT_LOG));
            // Moving the payload does not move its bytes.
            lent.push(record.data);
        }
        let before = std::mem::replace(&mut state.lent, lent);
        if state.records.is_empty() {
            drop(state);
        } else {
            self.signal(state);
        }
        drop(before);
        n
    }

    /// Returns for how long records have been waiting for the next drain, or None if the queue is empty.
    pub(crate) fn untaken(&self) -> Option<Duration> {
        let state = self.lock();
        state.signalled_at.filter(|_| !state.records.is_empty()).map(|at| at.elapsed())
    }

    pub(crate) fn last_wait(&self) -> Duration {
        self.lock().last_wait
    }

    pub(crate) fn len(&self) -> usize {
        self.lock().records.len()
    }

    /// Waits until there is a record. Without a timeout, it waits indefinitely.
    pub(crate) fn wait(&self, timeout: Option<Duration>) -> Result<()> {
        // A deadline that overflows the clock is treated as no deadline.
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let mut state = self.lock();
        loop {
            if state.freed {
                return Err(Error::not_done(ErrorCode::Closed, "the queue was freed while a thread waited on it"));
            }
            if !state.records.is_empty() {
                return Ok(());
            }
            let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                return Err(Error::not_done(ErrorCode::Timeout, "timed out waiting for the queue"));
            }
            state.waiting = state.waiting.saturating_add(1);
            state = match left {
                None => self.filled.wait(state).unwrap_or_else(PoisonError::into_inner),
                Some(left) => self.filled.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0,
            };
            state.waiting = state.waiting.saturating_sub(1);
        }
    }

    /// Marks the handle as freed. From then on, records are dropped and nothing is signalled.
    fn retire(&self) {
        let mut state = self.lock();
        state.freed = true;
        let dropped = (std::mem::take(&mut state.records), std::mem::take(&mut state.lent));
        drop(state);
        self.filled.notify_all();
        drop(dropped);
    }
}

/// A queue that delivers completions, notices, and requests to a pull-form state machine. One queue may
/// serve any number of nodes and clients.
pub struct QueueHandle(());

impl Handle for QueueHandle {
    const NAME: &'static str = "queue";
    type Object = Arc<Queue>;
}

/// Creates a queue.
///
/// wake_kind: RAFTIFY_WAKE_*; how the queue's owner learns that there are records.
/// wake: for RAFTIFY_WAKE_CALLBACK; called from the library's threads, or from inside raftify_queue_drain
///   when it leaves records behind. It must not block or unwind, and should only wake the thread that
///   drains (raftify_queue_drain returns 0 inside it). A call may be spurious, but no wake-up is ever
///   missed.
/// user_data: passed to `wake` and `destroy`.
/// destroy: optional; called exactly once, on any thread, after the last use of `user_data`. If this call
///   fails, `destroy` runs before it returns.
/// out: receives the queue on success; owned, free with raftify_queue_free.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, INTERNAL (no descriptor is available). Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_queue_new(
    wake_kind: i32,
    wake: WakeFn,
    user_data: *mut c_void,
    destroy: DestroyFn,
    out: *mut *mut QueueHandle,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // Take ownership of the user data first, so that every failure path destroys it.
    let user_data = UserData::new(user_data, destroy);
    let made = move || -> Result<()> {
        // SAFETY: NULL or writable (preface of the header).
        let out = unsafe { place(out, "out") }?;
        let wake = match (wake_kind, wake) {
            (RAFTIFY_WAKE_NONE, _) => Wake::None,
            (RAFTIFY_WAKE_FD, _) => Wake::Descriptor(Descriptor::new()?),
            (RAFTIFY_WAKE_CALLBACK, Some(wake)) => Wake::Callback(wake),
            (RAFTIFY_WAKE_CALLBACK, None) => {
                return Err(invalid("wake is NULL, but wake_kind is RAFTIFY_WAKE_CALLBACK"));
            }
            (other, _) => return Err(invalid(format!("wake_kind is {other}; use one of RAFTIFY_WAKE_*"))),
        };
        *out = hand_out(Arc::new(Queue::new(wake, user_data)));
        Ok(())
    };
    // SAFETY: `error` is NULL or writable (preface of the header).
    unsafe { finish(catch(made), error) }
}

/// Returns the descriptor that is readable while the queue may hold records. Add it to poll, epoll,
/// kqueue or an event loop; do not read or close it.
///
/// Returns: the descriptor, which lives as long as the queue; -1 if the queue does not use RAFTIFY_WAKE_FD,
///   for NULL, and in a forked child.
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_queue_fd(queue: *const QueueHandle) -> i32 {
    // SAFETY: NULL or a live queue (preface of the header).
    match unsafe { live(queue) }.as_ref().map(|queue| &queue.wake) {
        Ok(Wake::Descriptor(descriptor)) => descriptor.number(),
        _ => -1,
    }
}

/// Removes up to `capacity` records from the queue, oldest first. It clears the signal, and signals again
/// if records remain. It also frees the data of the records that the previous drain returned.
///
/// out: receives the records; their `data` is borrowed until the queue is drained again or freed.
/// Returns: the number of records; 0 if the queue is empty, for NULL, for capacity 0, inside a callback,
///   and in a forked child.
/// Threads: any, but one at a time per queue. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_queue_drain(queue: *mut QueueHandle, out: *mut Event, capacity: usize) -> usize {
    if out.is_null() || in_callback() {
        return 0;
    }
    // SAFETY: NULL or a queue (preface of the header).
    let Ok(queue) = (unsafe { live(queue) }) else { return 0 };
    let mut next = out;
    catch(|| {
        Ok(queue.drain(capacity, |event| {
            // SAFETY: `out` has room for `capacity` records (preface of the header), and this closure runs
            // at most that many times.
            unsafe {
                next.write(event);
                next = next.add(1);
            }
        }))
    })
    .unwrap_or(0)
}

/// Returns the number of queued records.
///
/// Returns: the count; 0 for NULL and in a forked child.
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_queue_len(queue: *const QueueHandle) -> usize {
    // SAFETY: NULL or a live queue (preface of the header).
    unsafe { live(queue) }.map_or(0, |queue| queue.len())
}

/// Waits until the queue holds a record. This works with every kind of queue.
///
/// timeout_ms: milliseconds; a negative value waits indefinitely.
/// Threads: any number. Blocks: yes.
/// Returns: 0 when there is a record; RAFTIFY_ERR_TIMEOUT; RAFTIFY_ERR_CLOSED once the queue is freed,
///   which releases all waiting threads; INVALID_ARGUMENT for NULL; REENTRANT inside a callback; FORKED.
///   Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_queue_wait(queue: *mut QueueHandle, timeout_ms: i64) -> raftify_status {
    // SAFETY: NULL or a live queue (preface of the header); no error slot.
    unsafe {
        call(queue, std::ptr::null_mut(), |queue| {
            refuse_in_callback("raftify_queue_wait")?;
            queue.wait(u64::try_from(timeout_ms).ok().map(Duration::from_millis))
        })
    }
}

/// Frees the queue and drops its remaining records. NULL is ignored. Nodes and clients that use the queue
/// may outlive it: their later records are dropped without a wake-up. One last call to `wake` may happen
/// after this function returns, if another thread was about to make it. `destroy` runs after that call.
///
/// Threads: any, but not while another thread uses record data. Blocks: no.
/// Returns: 0; CLOSED if it was already freed; REENTRANT inside a callback, where the call has no effect;
///   FORKED in a forked child, where the handle is invalid. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_queue_free(queue: *mut QueueHandle) -> raftify_status {
    let end = |queue: &Arc<Queue>| {
        queue.retire();
        Ok(())
    };
    // SAFETY: NULL or a live queue, freed once (preface of the header).
    unsafe { free(queue, end) }
}

#[cfg(test)]
mod tests;
