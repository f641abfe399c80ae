//! The sequence numbers of an open session: which have been assigned, and which are still outstanding.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;
use tokio::time::Instant;

use super::deadlines::for_the_node;
use crate::core::answer_margin;
use crate::request::{Attempt, Group, InSession, SESSION_WINDOW, Token};
use crate::sys::locks::lock;

/// The range of sequence numbers that may be in flight. The cluster keeps the outcome of every command in this
/// window, and rejects commands beyond it.
pub(super) const WINDOW: u64 = SESSION_WINDOW;

/// The numbers of a session that are in use.
#[derive(Debug)]
pub(super) struct Window {
    pub(super) next: u64,
    /// The sequence numbers of outstanding commands, with their request tokens.
    pub(super) outstanding: BTreeMap<u64, Token>,
    /// The highest number of an abandoned command that may still be applied, or 0 if there was none.
    abandoned: u64,
    /// When a command last found the window full.
    full_at: Option<Instant>,
    /// Set once the session has expired on the cluster.
    pub(super) expired: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Taken {
    Number(u64),
    Full,
    /// The command would not invalidate an abandoned one yet: see [`Window::holds_back`].
    HeldBack,
    Expired,
}

impl Window {
    pub(super) fn first_open(&self) -> u64 {
        self.outstanding.keys().next().copied().unwrap_or(self.next)
    }

    /// Whether new commands must wait. The cluster rejects only commands below `first_open`, so a delayed copy of
    /// an abandoned command could still be applied after a command sent now.
    ///
    /// The wait is bounded even if callers keep cancelling. No numbers are assigned in the meantime, so it ends
    /// when the currently outstanding commands do, at the latest.
    pub(super) fn holds_back(&self) -> bool {
        self.abandoned >= self.first_open()
    }

    pub(super) fn is_full(&self) -> bool {
        self.next >= self.first_open().saturating_add(WINDOW)
    }

    /// Records that the caller of this command has given up without knowing its outcome.
    pub(super) fn abandon(&mut self, number: u64) {
        self.abandoned = self.abandoned.max(number);
    }

    /// Abandons the command of this request, if it has a number.
    pub(super) fn withdraw(&mut self, token: Token) {
        if let Some((&number, _)) = self.outstanding.iter().rfind(|(_, of)| **of == token) {
            self.abandon(number);
        }
    }

    pub(super) fn take(&mut self, token: Token) -> Taken {
        if self.expired {
            return Taken::Expired;
        }
        if self.holds_back() {
            return Taken::HeldBack;
        }
        if self.is_full() {
            self.full_at = Some(Instant::now());
            return Taken::Full;
        }
        let number = self.next;
        self.next = number.saturating_add(1);
        self.outstanding.insert(number, token);
        Taken::Number(number)
    }
}

impl Default for Window {
    fn default() -> Self {
        Window { next: 1, outstanding: BTreeMap::new(), abandoned: 0, full_at: None, expired: false }
    }
}

/// A session that the cluster has opened.
pub(super) struct Open {
    pub(super) session: u64,
    pub(super) window: Mutex<Window>,
    /// Queues commands for a sequence number in arrival order. Only the first one checks the window.
    pub(super) turn: tokio::sync::Mutex<()>,
    pub(super) changed: Notify,
}

impl Open {
    pub(super) fn new(session: u64) -> Self {
        Open { session, window: Mutex::default(), turn: tokio::sync::Mutex::default(), changed: Notify::new() }
    }

    /// Assigns a sequence number if one is available and no other command is waiting.
    pub(super) fn free_slot(self: &Arc<Self>, token: Token) -> Option<CommandSlot> {
        let _turn = self.turn.try_lock().ok()?;
        match lock(&self.window).take(token) {
            Taken::Number(sequence) => Some(CommandSlot { open: Arc::clone(self), sequence }),
            Taken::Expired | Taken::Full | Taken::HeldBack => None,
        }
    }

    /// Waits for a number. `None`: the session has expired meanwhile.
    pub(super) async fn take(self: &Arc<Self>, token: Token) -> Option<CommandSlot> {
        let _turn = self.turn.lock().await;
        loop {
            match lock(&self.window).take(token) {
                Taken::Number(sequence) => return Some(CommandSlot { open: Arc::clone(self), sequence }),
                Taken::Expired => return None,
                Taken::Full | Taken::HeldBack => {}
            }
            self.changed.notified().await;
        }
    }
}

/// A command's sequence number. It is released on drop, when the command is no longer outstanding.
pub(super) struct CommandSlot {
    pub(super) open: Arc<Open>,
    pub(super) sequence: u64,
}

impl CommandSlot {
    /// Returns the current session fields to send with the command. `retry` means that an earlier attempt has an
    /// unknown outcome, and `deadline` is the caller's.
    pub(super) fn now(&self, group: Group, retry: bool, deadline: Option<Instant>) -> InSession {
        let left_ms = deadline.and_then(|deadline| u32::try_from(for_the_node(deadline).as_millis()).ok());
        let attempt = Attempt { retry, caller_timeout_ms: left_ms.map_or(0, |ms| ms.max(1)), group };
        let first_open = lock(&self.open.window).first_open();
        InSession { session: self.open.session, sequence: self.sequence, first_open, attempt }
    }

    /// Whether a full window has delayed the command from `since` until shortly before its deadline (S39, admission).
    pub(super) fn is_too_late(&self, since: Instant, deadline: Instant) -> bool {
        let micros_from =
            |time| u64::try_from(deadline.saturating_duration_since(time).as_micros()).unwrap_or(u64::MAX);
        let was_full = lock(&self.open.window).full_at.is_some_and(|at| at >= since);
        was_full && micros_from(Instant::now()) < answer_margin(micros_from(since))
    }

    /// Releases the number of a command that may still be applied.
    pub(super) fn abandon(self) {
        lock(&self.open.window).abandon(self.sequence);
    }
}

impl Drop for CommandSlot {
    fn drop(&mut self) {
        lock(&self.open.window).outstanding.remove(&self.sequence);
        self.open.changed.notify_one();
    }
}
