//! The call that is running on this thread: its limits, and what SQLite's callbacks report about it.
//!
//! Limits are checked in the progress handler and in the allocator. A failed allocation stops work that has no other
//! point of interruption, such as parsing a statement or evaluating one long expression.

use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_void};
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::error::{Error, Result, Stop};
use super::pool::Meter;
use super::regexp::Pattern;
use super::rules::{Access, Effects};
use crate::storage::Disk;

/// How long a call may block the event loop, and the size of the largest value that it may build.
const QUICK_TIME_LIMIT: Duration = Duration::from_millis(5);
pub const QUICK_MAX_BYTES: usize = 256 << 10;
/// A call with larger buffers may become a cursor, so it must wait its turn before it fills its first batch.
const SMALL_BUFFER_BYTES: usize = 1 << 20;
/// How much the memory of a connection with extensions may grow after its call was stopped. sqlite-vec
/// reads vectors in chunks of up to 32 MiB by default.
const EXTENSION_GRACE_BYTES: i64 = 40 << 20;
/// The allocator reads the clock after this many bytes.
const POLL_INTERVAL_BYTES: i64 = 64 << 10;

/// Sends a request to a user's function, and returns its reply.
pub type Callback<'a> = &'a dyn Fn(&[u8]) -> Vec<u8>;

thread_local! {
    static CURRENT: Cell<*const Call<'static>> = const { Cell::new(ptr::null()) };
}

#[derive(Clone, Copy)]
pub struct Options {
    pub number: u64,
    /// The time until the caller's deadline.
    pub seconds: Option<f64>,
    /// Whether it runs on the event loop.
    pub is_quick: bool,
    /// Whether the pool may delay or fail the call. Its memory is counted either way.
    pub is_pooled: bool,
}

impl Options {
    /// For the library's own work on a connection, which only closing it interrupts.
    pub const UNPOOLED: Options = Options { number: u64::MAX, seconds: None, is_quick: false, is_pooled: false };
}

pub struct Call<'a> {
    /// The call is interrupted once this reaches its number.
    interrupted: &'a AtomicU64,
    number: u64,
    pub is_quick: bool,
    pub callback: Callback<'a>,
    pub started: Instant,
    deadline: Cell<Option<(Instant, Stop)>>,
    /// How many more bytes SQLite may allocate.
    pub memory_left: Cell<i64>,
    pub has_extensions: Cell<bool>,
    /// Whether it runs in an application, on the file of a node.
    pub is_local: Cell<bool>,
    /// The value of `memory_left` at which the grace for extensions ends, once it has begun.
    grace_floor: Cell<Option<i64>>,
    until_poll: Cell<i64>,
    pub meter: &'a Meter<'a>,
    is_pooled: bool,
    buffer_bytes: Cell<usize>,
    /// The patterns of `REGEXP` that it has compiled, the latest first.
    pub patterns: RefCell<Vec<Pattern>>,
    /// Where a query's temporary files go, and how many more bytes they may have.
    pub disk: RefCell<Option<Arc<Disk>>>,
    pub bytes_left: Cell<u64>,
    /// The part of the connection's `total_changes()` that other callers have caused.
    pub earlier_changes: Cell<i64>,
    /// Whether it has started an `INSERT`, `UPDATE` or `DELETE`. That sets `changes()`, even if it fails.
    pub has_run_dml: Cell<bool>,
    is_limited: Cell<bool>,
    stop: Cell<Option<Stop>>,
    /// The rules for the statement that is being prepared or run. None for the library's own statements.
    pub access: Cell<Option<Access>>,
    /// Whether the call is a whole transaction, which commits if it succeeds.
    pub is_script: Cell<bool>,
    pub effects: RefCell<Effects>,
    /// Why a callback has failed a statement. SQLite would report only a generic error.
    refusal: RefCell<Option<Error>>,
}

/// Runs `body` with the call on this thread, if there is one.
pub fn with_current<T>(body: impl FnOnce(&Call<'_>) -> T) -> Option<T> {
    // SAFETY: only `Call::enter` sets the pointer, for as long as it borrows the call. `body` cannot keep it.
    unsafe { CURRENT.get().as_ref() }.map(body)
}

fn with_pointer<T>(call: *const Call<'static>, body: impl FnOnce() -> T) -> T {
    struct Restore(*const Call<'static>);
    impl Drop for Restore {
        fn drop(&mut self) {
            CURRENT.set(self.0);
        }
    }
    let _restore = Restore(CURRENT.replace(call));
    body()
}

/// Runs work that does not belong to the current call, so that it is neither counted nor stopped.
pub fn unlimited<T>(body: impl FnOnce() -> T) -> T {
    with_pointer(ptr::null(), body)
}

impl<'a> Call<'a> {
    pub fn new(interrupted: &'a AtomicU64, options: Options, callback: Callback<'a>, meter: &'a Meter<'a>) -> Self {
        let Options { number, seconds, is_quick, is_pooled } = options;
        let call = Call {
            interrupted,
            number,
            is_quick,
            callback,
            started: Instant::now(),
            deadline: Cell::new(None),
            memory_left: Cell::new(i64::MAX / 2),
            has_extensions: Cell::new(false),
            is_local: Cell::new(false),
            grace_floor: Cell::new(None),
            until_poll: Cell::new(POLL_INTERVAL_BYTES),
            meter,
            is_pooled,
            buffer_bytes: Cell::new(0),
            patterns: RefCell::default(),
            disk: RefCell::new(None),
            bytes_left: Cell::new(u64::MAX),
            earlier_changes: Cell::new(0),
            has_run_dml: Cell::new(false),
            is_limited: Cell::new(true),
            stop: Cell::new(None),
            access: Cell::new(None),
            is_script: Cell::new(false),
            effects: RefCell::default(),
            refusal: RefCell::new(None),
        };
        if let Some(seconds) = seconds {
            call.limit_time(seconds, Stop::Deadline);
        }
        if is_quick {
            call.limit_time(QUICK_TIME_LIMIT.as_secs_f64(), Stop::NeedsThread);
        }
        call
    }

    /// Makes this the current call while `body` runs.
    pub fn enter<T>(&self, body: impl FnOnce() -> T) -> T {
        with_pointer(ptr::from_ref(self).cast(), body)
    }

    /// Stops the call this many seconds after its start, unless it has an earlier deadline.
    pub fn limit_time(&self, seconds: f64, reason: Stop) {
        let end = Duration::try_from_secs_f64(seconds.max(0.0)).ok().and_then(|time| self.started.checked_add(time));
        if let Some(end) = end.filter(|end| self.deadline.get().is_none_or(|(other, _)| *end < other)) {
            self.deadline.set(Some((end, reason)));
        }
    }

    /// Lets the rest of the call finish, which is a commit or a rollback.
    pub fn lift_limits(&self) {
        self.is_limited.set(false);
    }

    pub fn stop(&self, reason: Stop) {
        self.stop.set(self.stop.get().or(Some(reason)));
    }

    /// Returns whether the call must stop.
    pub fn poll(&self) -> bool {
        if !self.is_limited.get() {
            return false;
        }
        if self.interrupted.load(Ordering::Relaxed) >= self.number {
            self.stop(Stop::Interrupt);
        } else if let Some((_, reason)) = self.deadline.get().filter(|(end, _)| Instant::now() >= *end) {
            self.stop(reason);
        } else if self.is_pooled && self.meter.must_stop() {
            self.stop(self.lack_of_room());
        }
        self.stop.get().is_some()
    }

    pub fn check(&self) -> Result<()> {
        self.poll();
        self.stop.get().map_or(Ok(()), |reason| Err(Error::Stopped(reason)))
    }

    /// Gives up if this call is on the event loop.
    pub fn need_thread_if(&self, is_slow: bool) -> Result<()> {
        if self.is_quick && is_slow {
            return Err(Error::Stopped(Stop::NeedsThread));
        }
        Ok(())
    }

    /// Returns whether SQLite may allocate this many more bytes.
    pub fn may_allocate(&self, bytes: i64) -> bool {
        self.is_within_limits(bytes) || self.is_within_grace(bytes)
    }

    /// Extensions such as sqlite-vec can crash if an allocation fails. So a stopped call that may be running one gets
    /// some more memory, until the progress handler ends its statement.
    fn is_within_grace(&self, bytes: i64) -> bool {
        let left = self.memory_left.get();
        let floor = self.grace_floor.get().unwrap_or(left - EXTENSION_GRACE_BYTES);
        self.grace_floor.set(Some(floor));
        self.has_extensions.get() && left - bytes >= floor
    }

    fn is_within_limits(&self, bytes: i64) -> bool {
        if !self.is_limited.get() {
            return true;
        }
        if self.is_quick && bytes > QUICK_MAX_BYTES as i64 {
            self.stop(Stop::NeedsThread);
        } else if bytes > self.memory_left.get() {
            self.stop(Stop::Memory);
        } else if !self.make_room(bytes) {
            return false;
        } else if self.until_poll.get() > bytes {
            self.until_poll.set(self.until_poll.get() - bytes);
            return true;
        }
        self.until_poll.set(POLL_INTERVAL_BYTES);
        !self.poll()
    }

    pub fn may_wait(&self) -> bool {
        self.is_pooled && !self.is_quick
    }

    /// Waits until the pool has room for an allocation. Returns false if the call must stop instead.
    #[inline]
    fn make_room(&self, bytes: i64) -> bool {
        let gives_up = || self.poll();
        let has_room = !(self.is_pooled && self.is_limited.get())
            || self.meter.make_room(bytes, self.may_wait().then_some(&gives_up));
        if !has_room {
            self.stop(self.lack_of_room());
        }
        has_room
    }

    fn lack_of_room(&self) -> Stop {
        match self.is_quick {
            true => Stop::NeedsThread,
            false => Stop::Pool,
        }
    }

    /// Charges the pool for memory outside SQLite, until the call ends. Call it before you allocate.
    pub fn charge(&self, bytes: usize) -> Result<()> {
        if self.buffer_bytes.get() + bytes > SMALL_BUFFER_BYTES {
            self.meter.is_large.set(true);
        }
        if !self.make_room(bytes as i64) {
            return self.check();
        }
        self.meter.count(bytes as i64);
        self.buffer_bytes.set(self.buffer_bytes.get() + bytes);
        Ok(())
    }

    pub fn refund(&self, bytes: usize) {
        self.buffer_bytes.set(self.buffer_bytes.get() - bytes);
        self.meter.count(-(bytes as i64));
    }

    pub fn refuse(&self, error: Error) {
        self.refusal.borrow_mut().get_or_insert(error);
    }

    /// Returns the real cause of an error that SQLite has reported.
    pub fn explain(&self, error: Error) -> Error {
        match (self.stop.get(), self.refusal.take()) {
            (None | Some(Stop::Collation), Some(refusal)) => refusal,
            (Some(reason), _) => Error::Stopped(reason),
            (None, None) => error,
        }
    }

    pub fn is_stopped(&self) -> bool {
        self.stop.get().is_some()
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.refund(self.buffer_bytes.get());
    }
}

pub extern "C" fn on_progress(_: *mut c_void) -> c_int {
    with_current(|call| call.poll()).unwrap_or(false).into()
}

/// Runs after the last work that a `COMMIT` does for its statements. A later interruption could not undo the commit.
pub extern "C" fn on_commit(_: *mut c_void) -> c_int {
    let must_roll_back = with_current(|call| {
        let must_stop = call.poll();
        call.lift_limits();
        must_stop
    });
    must_roll_back.unwrap_or(false).into()
}
