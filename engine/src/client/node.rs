//! The client's connection to one node, and its record of that node's health.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::diagnosis::{Announced, Diagnosis, Finding, History, Standing};
use super::timing::{AVOID_PERIOD, DIAL_TIMEOUTS, REDIAL_INTERVAL};
use crate::error::{Error, ErrorCode, Result};
use crate::sys::locks::lock;
use crate::transport::Unreachable;
use crate::transport::connection::connect::connect;
use crate::transport::connection::host_names::HostNames;
use crate::transport::rpc::client_connection::ClientConnection;
use crate::transport::rpc::home_cluster::ClientLink;
use crate::transport::tls::{DialConfig, Tls};

/// Everything that the client has observed of one node.
#[derive(Default)]
pub(super) struct Health {
    /// The time and cause of the last failed connection attempt. All requests that waited for it share the result.
    failed: Option<(Instant, Unreachable)>,
    /// Whether any connection attempt has succeeded.
    pub(super) was_reached: bool,
    /// What the latest connection has shown. The next one may reach another node at the same address.
    pub(super) standing: Standing,
    /// When the client last dropped a connection because it led to no member.
    redialled_at: Option<Instant>,
    /// How many such connections it has dropped in a row.
    pub(super) redials: u32,
    /// When the node last failed to reply to a request.
    pub(super) stuck: Option<Instant>,
    /// Whether it has announced that its state machine is paused (S30, snapshot pauses).
    pub(super) is_paused: bool,
    pub(super) announced: Announced,
    /// When it last served a command or a query.
    pub(super) served_at: Option<Instant>,
    /// When one of its queries was last copied early, and when another member last answered a copy promptly.
    pub(super) hedged_at: Option<Instant>,
    pub(super) outrun_at: Option<Instant>,
    /// The shortest time that it has taken to answer a probe.
    pub(super) round_trip: Option<Duration>,
    /// When the client last decided whether to leave it because of overload.
    pub(super) rebalanced_at: Option<Instant>,
    /// Exists while a task probes the node, and tells the waiting requests if it has gone silent.
    pub(super) monitor: Option<watch::Sender<()>>,
}

impl Health {
    pub(super) fn is_stuck(&self) -> bool {
        self.stuck.is_some_and(|since| since.elapsed() < AVOID_PERIOD)
    }

    /// Whether a connection attempt failed recently. Such a node is skipped; otherwise the client would keep
    /// abandoning a slow node for one that is down.
    pub(super) fn is_down(&self) -> bool {
        self.failed.as_ref().is_some_and(|(since, _)| since.elapsed() < AVOID_PERIOD)
    }

    /// Whether the last connection attempt failed, however long ago.
    pub(super) fn was_down(&self) -> bool {
        self.failed.is_some()
    }

    /// Whether the node was removed, or another cluster has taken its address.
    pub(super) fn has_left(&self) -> bool {
        let is_foreign = self.failed.as_ref().is_some_and(|(_, why)| why.code == ErrorCode::ClusterMismatch);
        is_foreign || self.standing == Standing::Removed
    }
}

/// The results of the checks on a node that was slow to reply.
#[derive(Default)]
pub(super) struct Checks {
    pub(super) history: History,
    pub(super) latest: Option<(Instant, Diagnosis)>,
}

pub(super) type ProbeResult = Result<Arc<Finding>>;

/// One address. The first request that needs it connects, and the others wait.
#[derive(Default)]
pub(super) struct Node {
    channel: tokio::sync::Mutex<Option<(u64, ClientConnection)>>,
    pub(super) health: Mutex<Health>,
    /// Held during a probe. Stores when the last one ended, and its result.
    pub(super) latest_probe: tokio::sync::Mutex<Option<(Instant, ProbeResult)>>,
    /// Held during a check.
    pub(super) checks: tokio::sync::Mutex<Checks>,
}

impl Node {
    /// Returns the connection, unless it has ended or is being opened. An idle one ends when its node restarts, and
    /// trying it during a failover would count against a healthy node.
    pub(super) fn connection(&self) -> Option<(u64, ClientConnection)> {
        self.channel.try_lock().ok()?.clone().filter(|(_, connection)| connection.is_open())
    }

    /// Drops a connection that has failed. The next one resolves the host name again.
    pub(super) async fn disconnect(&self, number: u64) {
        self.channel.lock().await.take_if(|(present, _)| *present == number);
    }

    /// Drops a working connection, unless the previous one was dropped just now. Requests in flight keep it open.
    /// Returns whether it was dropped.
    pub(super) fn discard_connection(&self) -> bool {
        let Ok(mut channel) = self.channel.try_lock() else { return false };
        let mut health = lock(&self.health);
        let is_due = health.redialled_at.is_none_or(|at| at.elapsed() >= REDIAL_INTERVAL);
        if !is_due || channel.take().is_none() {
            return false;
        }
        health.redialled_at = Some(Instant::now());
        health.redials = health.redials.saturating_add(1);
        true
    }

    pub(super) async fn connected(
        self: Arc<Self>,
        addr: String,
        names: HostNames,
        tls: Option<Arc<Tls>>,
        number: u64,
        client: ClientLink,
    ) -> Result<(u64, ClientConnection)> {
        let begun = Instant::now();
        let mut channel = self.channel.lock().await;
        if let Some(channel) = channel.as_ref().filter(|(_, connection)| connection.is_open()) {
            return Ok(channel.clone());
        }
        if let Some((_, why)) = lock(&self.health).failed.as_ref().filter(|(when, _)| *when >= begun) {
            return Err(unreachable_node(why.clone()));
        }
        lock(&self.health).standing = Standing::Unknown;
        let made = match connect(&addr, &names, DIAL_TIMEOUTS, dialling(tls.as_ref()).await).await {
            Ok(made) => {
                let opened = ClientConnection::open(made, &addr, DIAL_TIMEOUTS.connect, client).await;
                opened.inspect_err(|_| names.prefer_next_record(&addr))
            }
            Err(why) => Err(why),
        };
        match made {
            Ok(made) => {
                *channel = Some((number, made.clone()));
                let mut health = lock(&self.health);
                health.failed = None;
                health.was_reached = true;
                Ok((number, made))
            }
            Err(why) => {
                lock(&self.health).failed = Some((Instant::now(), why.clone()));
                Err(unreachable_node(why))
            }
        }
    }
}

pub(super) async fn dialling(tls: Option<&Arc<Tls>>) -> Option<DialConfig> {
    Some(tls?.dialling().await.0)
}

pub(super) fn unreachable_node(why: Unreachable) -> Error {
    match why.code {
        ErrorCode::ClusterMismatch => Error::not_done(why.code, why.reason),
        code => Error::not_done(code, format!("cannot connect: {}", why.reason)),
    }
}
