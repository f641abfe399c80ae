//! A client's session (Raft thesis §6.3). The first command opens it, and it assigns sequence numbers to commands
//! until it is closed.
//!
//! Invariants:
//!
//! - A sequence number belongs to one command, and stays the same across retries.
//! - `first_open` never passes the number of an outstanding command.
//! - No number is assigned that is [`WINDOW`] or more above the lowest outstanding number.
//! - After a command is abandoned with an unknown outcome, no number is assigned until `first_open` has passed it.
//!   The cluster therefore rejects that command once it has applied any later one. A session is replaced only after
//!   the log has rejected it, which covers all of its commands.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::attempts::attempts;
use super::call::ClientCall;
use super::cluster::Cluster;
use super::progress::Progress;
use super::session_window::{CommandSlot, Open};
use super::single_attempt::attempt;
use super::timing::{SESSION_CLOSE_TIMEOUT, SESSION_OPEN_GRACE};
use crate::error::{Committed, Error, ErrorCode, Result};
use crate::request::{ACKNOWLEDGEMENT_INTERVAL, InSession, Reply, Request, Token};
use crate::sys::locks::lock;

/// The result of opening a session, or `None` while it is in progress.
type Opened = Option<Result<Arc<Open>>>;

/// An attempt to open a session, shared by all commands that wait for it.
#[derive(Default)]
pub(super) struct Opening {
    outcome: watch::Sender<Opened>,
    /// Wakes the commands in arrival order. The watch channel would wake them in arbitrary order.
    line: Mutex<Vec<oneshot::Sender<()>>>,
    pub(super) progress: Progress,
}

impl Opening {
    /// Joins the wait queue. Returns a receiver for the result, and one that fires once the result is available and
    /// all earlier commands have been woken.
    fn join(&self) -> (watch::Receiver<Opened>, oneshot::Receiver<()>) {
        let (wake, woken) = oneshot::channel();
        lock(&self.line).push(wake);
        (self.outcome.subscribe(), woken)
    }
}

#[derive(Default)]
enum SessionState {
    #[default]
    Closed,
    Opening(Arc<Opening>, AbortHandle),
    Open(Arc<Open>),
}

/// The session that a client's commands use. If it expires on the cluster, a new one replaces it.
#[derive(Default)]
pub(super) struct Session {
    state: Mutex<SessionState>,
}

impl Session {
    /// Waits for an open session, the command's turn and room in the window, and assigns a sequence number. An error
    /// means that no session could be opened; the command was not sent.
    pub(super) async fn take(
        self: &Arc<Self>,
        cluster: &Arc<Cluster>,
        token: Token,
        progress: &Progress,
    ) -> Result<CommandSlot> {
        loop {
            let open = self.open(cluster).await?;
            progress.turn().await;
            if let Some(slot) = open.free_slot(token) {
                return Ok(slot);
            }
            // Its session has expired. Later commands may have filled the new window, and must not wait for this one.
            if progress.has_begun() {
                progress.step_aside();
            }
            if let Some(slot) = open.take(token).await {
                return Ok(slot);
            }
        }
    }

    /// Returns a number for a command, if the session is open, has room, and no other command waits.
    pub(super) fn free_slot(&self, token: Token) -> Option<CommandSlot> {
        match &*lock(&self.state) {
            SessionState::Open(open) => open.free_slot(token),
            _ => None,
        }
    }

    /// Abandons the command of this request, if it has a number.
    pub(super) fn withdraw(&self, token: Token) {
        if let SessionState::Open(open) = &*lock(&self.state) {
            lock(&open.window).withdraw(token);
        }
    }

    /// Whether new commands wait because of an abandoned one.
    pub(super) fn holds_back(&self) -> bool {
        matches!(&*lock(&self.state), SessionState::Open(open) if lock(&open.window).holds_back())
    }

    /// Whether a new command would have to wait for a sequence number.
    pub(super) fn is_backed_up(&self) -> bool {
        match &*lock(&self.state) {
            SessionState::Closed => false,
            SessionState::Opening(..) => true,
            SessionState::Open(open) => {
                let window = lock(&open.window);
                window.is_full() || window.holds_back()
            }
        }
    }

    /// Marks the slot's session as expired. Several commands may discover the expiry; only the first resets the
    /// client's current session.
    pub(super) fn expired(&self, slot: &CommandSlot) {
        let mut state = lock(&self.state);
        if matches!(&*state, SessionState::Open(open) if Arc::ptr_eq(open, &slot.open)) {
            *state = SessionState::Closed;
        }
        lock(&slot.open.window).expired = true;
        slot.open.changed.notify_one();
    }

    /// Returns the opening under way, if there is one.
    pub(super) fn opening(&self) -> Option<Arc<Opening>> {
        match &*lock(&self.state) {
            SessionState::Opening(opening, _) => Some(Arc::clone(opening)),
            _ => None,
        }
    }

    async fn open(self: &Arc<Self>, cluster: &Arc<Cluster>) -> Result<Arc<Open>> {
        let (outcome, woken) = {
            let mut state = lock(&self.state);
            match &*state {
                SessionState::Open(open) => return Ok(Arc::clone(open)),
                SessionState::Opening(opening, _) => opening.join(),
                SessionState::Closed => {
                    let opening = Arc::<Opening>::default();
                    let joined = opening.join();
                    let task = open(Arc::clone(self), Arc::clone(cluster), Arc::clone(&opening));
                    *state = SessionState::Opening(opening, tokio::spawn(task).abort_handle());
                    joined
                }
            }
        };
        let _ = woken.await;
        let result = outcome.borrow().clone();
        result.unwrap_or_else(|| Err(Error::not_done(ErrorCode::Closed, "the client was closed before this was sent")))
    }

    /// Returns the acknowledgement that the session would send, if it is open and has no outstanding command.
    fn acknowledgement(&self) -> Option<InSession> {
        let SessionState::Open(open) = &*lock(&self.state) else { return None };
        let window = lock(&open.window);
        let is_idle = window.outstanding.is_empty() && window.next > 1;
        is_idle.then(|| InSession::acknowledgement(open.session, window.first_open()))
    }

    /// Lets the nodes drop the results that this client has received, whenever it is idle. It never returns.
    pub(super) async fn acknowledge_results(self: Arc<Self>, cluster: Arc<Cluster>) {
        let (mut previous, mut acknowledged) = (None, None);
        loop {
            sleep(ACKNOWLEDGEMENT_INTERVAL).await;
            let current = self.acknowledgement();
            let was_idle = std::mem::replace(&mut previous, current) == current;
            let Some(place) = current.filter(|_| was_idle && current != acknowledged) else { continue };

            let (request, progress) = (Request::ProposeInSession(place, Bytes::new()), Progress::default());
            let call = ClientCall::Harmless(&request);
            let deadline = Instant::now() + ACKNOWLEDGEMENT_INTERVAL;
            let result = timeout_at(deadline, attempts(&cluster, &call, Some(deadline), &progress, None)).await;
            // That is the session table's reply to a command that it skips.
            if matches!(result, Ok(Err(error)) if error.code == ErrorCode::SessionExpired) {
                acknowledged = current;
            }
        }
    }

    /// Closes the session on the cluster if that can be done quickly. Otherwise it eventually expires there.
    pub(super) async fn close(&self, cluster: &Arc<Cluster>) {
        let state = std::mem::take(&mut *lock(&self.state));
        match state {
            SessionState::Closed => {}
            SessionState::Opening(_, task) => task.abort(),
            SessionState::Open(open) => {
                let (request, addr, progress) =
                    (Request::CloseSession(open.session), cluster.pick(), Progress::default());
                let _ = timeout(
                    SESSION_CLOSE_TIMEOUT,
                    attempt(cluster, &request, &addr, None, Some(SESSION_CLOSE_TIMEOUT), &progress),
                )
                .await;
            }
        }
    }
}

/// Opens a session, as long as any command waits for it.
async fn open(session: Arc<Session>, cluster: Arc<Cluster>, opening: Arc<Opening>) {
    let unwanted = async {
        loop {
            opening.outcome.closed().await;
            sleep(SESSION_OPEN_GRACE).await;
            // While the lock is held, no command can join. A new command either has joined already, or starts a new
            // attempt after this one is abandoned here.
            let mut state = lock(&session.state);
            if opening.outcome.is_closed() {
                *state = SessionState::Closed;
                return;
            }
        }
    };
    let result = tokio::select! {
        biased;
        result = attempts(&cluster, &ClientCall::Harmless(&Request::OpenSession), None, &opening.progress, None) => result,
        () = unwanted => return,
    };
    let result = match result {
        Ok(Reply::Session(number)) => Ok(Arc::new(Open::new(number))),
        Ok(_) => Err(Error::not_done(ErrorCode::Internal, "the reply is not a session id")),
        // Whether the session was opened may be unknown, but the command was certainly not sent.
        Err(error) => Err(Error { committed: Committed::No, ..error }),
    };
    let result = result.map_err(|error: Error| {
        let message = format!("cannot open a session for this client: {}", error.message);
        Error { message, ..error }
    });
    *lock(&session.state) = match &result {
        Ok(open) => SessionState::Open(Arc::clone(open)),
        Err(_) => SessionState::Closed,
    };
    opening.outcome.send_replace(Some(result));
    for wake in std::mem::take(&mut *lock(&opening.line)) {
        // A command may have ended meanwhile.
        let _ = wake.send(());
    }
}

#[cfg(test)]
mod tests {
    use super::super::session_window::{Taken, WINDOW, Window};
    use super::*;

    fn taken(window: &mut Window, count: u64) {
        for _ in 0..count {
            assert!(matches!(window.take(0), Taken::Number(_)));
        }
    }

    #[test]
    fn numbers_are_given_out_in_order_and_never_again() {
        let mut window = Window::default();
        for number in 1..=10 {
            assert_eq!(window.take(0), Taken::Number(number));
            window.outstanding.remove(&number);
        }
        assert_eq!((window.take(0), window.first_open()), (Taken::Number(11), 11));
    }

    #[test]
    fn the_first_open_number_is_the_lowest_that_is_waited_for() {
        let mut window = Window::default();
        assert_eq!(window.first_open(), 1);
        taken(&mut window, 5);
        for (ended, first_open) in [(2, 1), (1, 3), (4, 3), (3, 5), (5, 6)] {
            window.outstanding.remove(&ended);
            assert_eq!(window.first_open(), first_open, "after {ended}");
        }
    }

    #[test]
    fn the_window_lies_above_the_lowest_that_is_waited_for() {
        let mut window = Window::default();
        taken(&mut window, WINDOW);
        assert_eq!(window.take(0), Taken::Full);
        for later in 2..=WINDOW {
            window.outstanding.remove(&later);
            assert_eq!(window.take(0), Taken::Full, "{later}");
        }
        window.outstanding.remove(&1);
        taken(&mut window, WINDOW);
        assert_eq!(window.take(0), Taken::Full);
    }

    #[test]
    fn no_number_is_given_out_until_first_open_has_passed_an_abandoned_command() {
        let mut window = Window::default();
        for token in [11, 12, 13] {
            window.take(token);
        }
        window.withdraw(99);
        assert!(!window.holds_back(), "that request has no number");
        window.withdraw(12);
        assert_eq!(window.take(0), Taken::HeldBack);
        window.outstanding.remove(&2);
        assert_eq!(window.take(0), Taken::HeldBack);
        window.outstanding.remove(&1);
        assert_eq!((window.take(0), window.first_open()), (Taken::Number(4), 3));
    }

    #[test]
    fn one_that_has_expired_gives_out_no_more_numbers() {
        let mut window = Window::default();
        taken(&mut window, WINDOW);
        window.abandon(2);
        window.expired = true;
        assert_eq!(window.take(0), Taken::Expired);
    }

    #[test]
    fn of_all_places_of_a_forgotten_session_the_first_brings_about_another() {
        let session = Session::default();
        let slot = |open: &Arc<Open>, sequence| CommandSlot { open: Arc::clone(open), sequence };
        let (first, second) = (Arc::new(Open::new(7)), Arc::new(Open::new(8)));
        *lock(&session.state) = SessionState::Open(Arc::clone(&first));
        session.expired(&slot(&first, 1));
        assert!(matches!(*lock(&session.state), SessionState::Closed));
        *lock(&session.state) = SessionState::Open(Arc::clone(&second));
        session.expired(&slot(&first, 2));
        assert!(matches!(&*lock(&session.state), SessionState::Open(open) if Arc::ptr_eq(open, &second)));
    }
}
