//! A value that one thread at a time holds, and then releases for the next thread to take.
//!
//! ```text
//!          release                   take, wait
//!   Free  ◄──────── Taken ◄───────────────────── Free
//!                    │ dropped instead of released
//!                    ▼
//!                   Gone       `wait` returns `None` to a thread that waits for it
//! ```
//!
//! This module tracks whether a thread holds the value, and how long it has been free. It does not know
//! what the value is or how threads use it.
//!
//! Invariants:
//!
//! - Two threads never hold the value at the same time.
//! - The value counts as gone only after it has been dropped, so all of its resources are released by then.
//! - Only one thread at a time sleeps in [`Handoff::wait`] or [`Handoff::watch`], and no lock is
//!   held while it is woken.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The number of rounds for which a watch keeps polling after the last release, before it sleeps.
const IDLE_POLLS_BEFORE_SLEEP: u32 = 20;

enum Slot<T> {
    Free(T),
    Taken,
    Gone,
}

struct HandoffState<T> {
    slot: Slot<T>,
    /// When the value was last released.
    since: Instant,
    /// Whether a thread is sleeping until the value is released or gone.
    asleep: bool,
    /// The number of watch rounds since the last release.
    quiet: u32,
}

struct HandoffInner<T> {
    state: Mutex<HandoffState<T>>,
    changed: Condvar,
}

impl<T> HandoffInner<T> {
    fn lock(&self) -> MutexGuard<'_, HandoffState<T>> {
        // A panic cannot leave this state inconsistent, so a poisoned lock is safe to use.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn put(&self, slot: Slot<T>) {
        let mut state = self.lock();
        state.slot = slot;
        state.since = Instant::now();
        state.quiet = 0;
        let wake = std::mem::take(&mut state.asleep) || matches!(state.slot, Slot::Gone);
        drop(state);
        if wake {
            self.changed.notify_one();
        }
    }
}

impl<T> HandoffState<T> {
    fn take(&mut self) -> Option<T> {
        match std::mem::replace(&mut self.slot, Slot::Taken) {
            Slot::Free(thing) => Some(thing),
            other => {
                self.slot = other;
                None
            }
        }
    }
}

pub(crate) struct Handoff<T>(Arc<HandoffInner<T>>);

impl<T> Clone for Handoff<T> {
    fn clone(&self) -> Self {
        Handoff(Arc::clone(&self.0))
    }
}

/// The value while one thread holds it. If this is dropped without [`Holder::release`], the value
/// is gone for all threads.
pub(crate) struct Holder<T> {
    // The order of these fields matters: the value is dropped first, and only then reported as
    // gone.
    pub(crate) thing: T,
    claim: Claim<T>,
}

struct Claim<T> {
    shared: Arc<HandoffInner<T>>,
    released: bool,
}

impl<T> Drop for Claim<T> {
    fn drop(&mut self) {
        if !self.released {
            self.shared.put(Slot::Gone);
        }
    }
}

impl<T> Holder<T> {
    pub(crate) fn release(self) {
        let Holder { thing, mut claim } = self;
        claim.released = true;
        claim.shared.put(Slot::Free(thing));
    }

    /// Returns the value itself. No other thread can take it again.
    pub(crate) fn keep(self) -> T {
        self.thing
    }
}

impl<T> Handoff<T> {
    /// Creates a handoff whose value is available.
    pub(crate) fn new(thing: T) -> Self {
        // The watch sleeps until the first release.
        let state = HandoffState {
            slot: Slot::Free(thing),
            since: Instant::now(),
            asleep: false,
            quiet: IDLE_POLLS_BEFORE_SLEEP,
        };
        Handoff(Arc::new(HandoffInner { state: Mutex::new(state), changed: Condvar::new() }))
    }

    fn held(&self, thing: T) -> Holder<T> {
        Holder { thing, claim: Claim { shared: Arc::clone(&self.0), released: false } }
    }

    /// Takes the value. Returns `None` while another thread holds it, and when it is gone.
    pub(crate) fn take(&self) -> Option<Holder<T>> {
        let thing = self.0.lock().take()?;
        Some(self.held(thing))
    }

    /// Waits until the value is free and takes it. Returns `None` if it is gone.
    pub(crate) fn wait(&self) -> Option<Holder<T>> {
        let mut state = self.0.lock();
        loop {
            if let Some(thing) = state.take() {
                drop(state);
                return Some(self.held(thing));
            }
            if let Slot::Gone = state.slot {
                return None;
            }
            state.asleep = true;
            state = self.0.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Calls `overdue` each time the value has been free for `max_free_time`, until it is gone. While the value
    /// is in use, this wakes once per `max_free_time`. If the value has not been released for a while, this
    /// sleeps, so that an idle node uses no CPU.
    pub(crate) fn watch(&self, max_free_time: Duration, overdue: impl Fn()) {
        let mut state = self.0.lock();
        loop {
            match state.slot {
                Slot::Gone => return,
                Slot::Free(_) if state.since.elapsed() >= max_free_time => {
                    // After this call, a thread has another `max_free_time` to take the value.
                    state.since = Instant::now();
                    drop(state);
                    overdue();
                    state = self.0.lock();
                    continue;
                }
                Slot::Taken if state.quiet >= IDLE_POLLS_BEFORE_SLEEP => {
                    state.asleep = true;
                    state = self.0.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
                    continue;
                }
                Slot::Free(_) | Slot::Taken => {}
            }
            state.quiet = state.quiet.saturating_add(1);
            state = self.0.changed.wait_timeout(state, max_free_time).unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::sync::mpsc;

    const LONG: Duration = Duration::from_secs(3600);

    #[test]
    fn one_has_it_at_a_time() {
        let baton = Handoff::new(1);
        let mut held = baton.take().unwrap();
        assert!(baton.take().is_none());
        held.thing += 1;
        held.release();
        assert_eq!(baton.take().unwrap().thing, 2);
    }

    #[test]
    fn who_waits_gets_it_when_it_is_laid_down() {
        let baton = Handoff::new(());
        let held = baton.take().unwrap();
        let other = baton.clone();
        let waits = std::thread::spawn(move || other.wait().is_some());
        held.release();
        assert!(waits.join().unwrap());
    }

    #[test]
    fn it_is_gone_for_all_once_it_has_been_dropped() {
        struct Tells(mpsc::Sender<()>);
        impl Drop for Tells {
            fn drop(&mut self) {
                self.0.send(()).unwrap();
            }
        }
        let (tell, told) = mpsc::channel();
        let baton = Handoff::new(Tells(tell));
        let held = baton.take().unwrap();
        let other = baton.clone();
        // All of the value's resources are released by the time the waiting thread continues.
        let waits = std::thread::spawn(move || other.wait().is_none() && told.try_recv().is_ok());
        drop(held);
        assert!(waits.join().unwrap());
        assert!(baton.take().is_none());
        baton.watch(LONG, || unreachable!());
    }

    #[test]
    fn who_keeps_it_ends_the_watch() {
        let baton = Handoff::new(7);
        let other = baton.clone();
        let watches = std::thread::spawn(move || other.watch(LONG, || {}));
        assert_eq!(baton.take().unwrap().keep(), 7);
        watches.join().unwrap();
    }

    #[test]
    fn one_that_is_left_lying_is_called_for_until_somebody_takes_it() {
        let baton = Handoff::new(());
        let calls = AtomicU32::new(0);
        baton.take().unwrap().release();
        baton.watch(Duration::from_millis(1), || {
            // This exceeds the number of rounds for which a value in use is watched.
            if calls.fetch_add(1, Ordering::Relaxed) == 2 * IDLE_POLLS_BEFORE_SLEEP {
                drop(baton.take());
            }
        });
        assert_eq!(calls.into_inner(), 2 * IDLE_POLLS_BEFORE_SLEEP + 1);
    }
}
