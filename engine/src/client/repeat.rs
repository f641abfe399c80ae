//! A command that the client proposes at intervals without its caller, which may be unable to run.
//!
//! The command is not sent in the session, so a slow repetition never holds back other commands. It must be
//! idempotent.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::attempts::attempts;
use super::call::ClientCall;
use super::cluster::Cluster;
use super::progress::Progress;
use super::timing::REPETITION_TIMEOUT;
use crate::request::{Reply, Request};

/// When a command is repeated.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// The time until the first repetition.
    pub delay: Duration,
    /// The minimum time from the start of one repetition to the start of the next.
    pub interval: Duration,
    /// The time after which nothing more is sent.
    pub duration: Duration,
}

/// A repetition that the cluster has applied.
#[derive(Clone, Debug)]
pub struct Repetition {
    /// The time from [`super::Client::repeat`] to the first attempt. The command was applied later than that.
    pub sent_after: Duration,
    /// What the state machine returned.
    pub result: Vec<u8>,
}

/// The handle of a repeating command. Dropping it stops the command.
pub struct Repeat(watch::Receiver<Option<Repetition>>);

impl Repeat {
    /// Returns the last repetition that is known to have been applied.
    pub fn latest(&self) -> Option<Repetition> {
        self.0.borrow().clone()
    }
}

/// The task's side of a [`Repeat`].
pub(super) struct Repeater {
    request: Request,
    schedule: Schedule,
    created: Instant,
    latest: watch::Sender<Option<Repetition>>,
}

impl Repeater {
    pub(super) fn new(command: Bytes, schedule: Schedule) -> (Repeater, Repeat) {
        let (latest, receiver) = watch::channel(None);
        (Repeater { request: Request::Propose(command), schedule, created: Instant::now(), latest }, Repeat(receiver))
    }

    /// Runs until the handle is dropped, the client is closed, or the duration is over.
    pub(super) async fn run(self, cluster: Arc<Cluster>, mut closing: watch::Receiver<bool>) {
        tokio::select! {
            biased;
            () = self.latest.closed() => {}
            _ = closing.wait_for(|closing| *closing) => {}
            () = sleep_since(self.created, self.schedule.duration) => {}
            () = self.propose_forever(&cluster) => {}
        }
    }

    async fn propose_forever(&self, cluster: &Arc<Cluster>) {
        let Schedule { delay, interval, .. } = self.schedule;
        sleep_since(self.created, delay).await;
        loop {
            let (sent, call, progress) = (Instant::now(), ClientCall::Harmless(&self.request), Progress::default());
            let reply = timeout(interval.max(REPETITION_TIMEOUT), attempts(cluster, &call, None, &progress, None));
            if let Ok(Ok(Reply::Applied { data, .. })) = reply.await {
                let sent_after = sent.saturating_duration_since(self.created);
                self.latest.send_replace(Some(Repetition { sent_after, result: data }));
            }
            sleep_since(sent, interval).await;
        }
    }
}

/// Sleeps until `span` after `start`. Unlike adding to an instant, this cannot overflow.
async fn sleep_since(start: Instant, span: Duration) {
    sleep(span.saturating_sub(start.elapsed())).await;
}
