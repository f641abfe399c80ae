//! Detects a node that has gone silent: its connections stay open, but it replies to nothing.
//!
//! [`super::search`] moves a request to another member at the first doubt, if it is safe to retry. Giving up any other
//! request makes its outcome unknown, so that needs more evidence: the node has ignored status requests for
//! [`SILENCE`], and the other members have a leader without it. A node that is only slow, or that no other member can
//! replace, keeps its requests.

use std::collections::HashMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::cluster::Cluster;
use super::search::{first, ANSWER, PAUSE};
use crate::error::{Error, ErrorCode, Result};
use crate::request::{Reply, Request};
use crate::sys::locks::lock;
use crate::transport::rpc::client::{ask, Sent};

/// How long a node may ignore status requests.
const SILENCE: Duration = Duration::from_millis(1500);

/// The nodes that are being monitored, by address. One task probes a node for all requests that wait for it, and
/// notifies them through the channel.
pub(super) type Monitors = Mutex<HashMap<String, watch::Sender<()>>>;

impl Cluster {
    /// Waits until the node at `addr` is silent and has been replaced. Returns the error for a request that waits for
    /// it, as if the request had not been sent.
    pub(super) async fn gone_silent(self: &Arc<Self>, addr: &str) -> Error {
        sleep(PAUSE).await;
        let mut verdict = lock(&self.monitors)
            .entry(addr.to_owned())
            .or_insert_with(|| {
                let verdict = watch::Sender::new(());
                tokio::spawn(Arc::clone(self).monitor(addr.to_owned(), verdict.clone()));
                verdict
            })
            .subscribe();
        let _ = verdict.changed().await;
        let text = format!("{addr} has stopped responding, and the cluster has continued without it");
        Error::not_done(ErrorCode::ConnectionFailed, text)
    }

    /// Probes a node for as long as any request waits for it.
    async fn monitor(self: Arc<Self>, addr: String, verdict: watch::Sender<()>) {
        let unwanted = async {
            loop {
                verdict.closed().await;
                // No request can subscribe while the lock is held.
                let mut monitors = lock(&self.monitors);
                if verdict.is_closed() {
                    monitors.remove(&addr);
                    return;
                }
            }
        };
        let silent = async {
            loop {
                tokio::select! {
                    biased;
                    () = self.replies(&addr) => sleep(PAUSE).await,
                    () = self.replaced_after_silence(&addr) => return,
                }
            }
        };
        tokio::select! {
            () = unwanted => {}
            () = silent => {
                self.avoid(&addr);
                lock(&self.monitors).remove(&addr);
                verdict.send_replace(());
            }
        }
    }

    /// Waits until the node replies to a status request, even with an error.
    async fn replies(&self, addr: &str) {
        let shared = async {
            let (_, connection) = self.channel(addr).await?;
            connection.ask(addr, &Request::Status, None, &Sent::default()).await
        };
        // On the shared connection, the probe may be queued behind large commands.
        let dedicated = async {
            sleep(ANSWER).await;
            ask(addr, self.connect_apart(addr).await?, &Request::Status, None, &Sent::default()).await
        };
        let is_reply = |result: Result<Reply>| !result.is_err_and(|error| error.code == ErrorCode::ConnectionFailed);
        tokio::select! {
            true = async { is_reply(shared.await) } => {}
            true = async { is_reply(dedicated.await) } => {}
            else => pending().await,
        }
    }

    /// Waits for [`SILENCE`], and then until another member reports a leader other than this node.
    async fn replaced_after_silence(&self, addr: &str) {
        sleep(SILENCE).await;
        loop {
            let others = self.others(addr, &Request::Read);
            let asked = others.iter().map(|other| async move {
                let leader = self.asked_who_leads(other).await??;
                (leader != addr).then_some(())
            });
            if first(asked).await.is_some() {
                return;
            }
            sleep(PAUSE / 2).await;
        }
    }
}
