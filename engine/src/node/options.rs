//! The options for starting a node, and the trait through which the node reports to the application.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::NodeId;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::machine::{MachineQuery, MachineRequest};
use crate::request::Completion;
use crate::status::Event;

/// A record for the application's log (not the Raft log).
#[derive(Clone, Debug)]
pub struct LogRecord {
    pub level: slog::Level,
    /// `raft`, `storage` or `transport`.
    pub target: &'static str,
    pub message: String,
    pub node_id: NodeId,
    pub term: u64,
}

/// Receives a node's completions, events and log lines. The node's threads call it, never two at a
/// time for the same method. It must not block and must not panic.
pub trait Sink: Send + Sync + 'static {
    /// Receives all requests that completed in one turn of the driver.
    fn completions(&self, batch: Vec<Completion>);
    /// Receives the next request to the state machine, in log order.
    fn machine(&self, request: MachineRequest);
    /// Receives the queries of one turn of the driver. They must see every command that the state machine reported as
    /// applied before this call. Called only if `answers_queries` is set.
    fn queries(&self, _batch: Vec<MachineQuery>) {}
    /// Reports that no caller waits for the query with this id, so the state machine can skip or interrupt it.
    fn cancel_query(&self, _id: u64) {}
    /// Whether the application has drained this sink's queue, although it may leave some queries unanswered.
    /// `false` if every query gets an answer, or if the sink cannot tell.
    fn has_no_queries(&self) -> bool {
        false
    }
    fn event(&self, event: Event);
    fn log(&self, record: LogRecord);
    /// The minimum log level. Records below it are not created.
    fn log_level(&self) -> slog::Level;
    /// Returns for how long items have been queued without the application consuming any. Returns `None` if the
    /// queue is empty, or if the sink cannot tell.
    fn untaken(&self) -> Option<Duration> {
        None
    }
    /// Queues an item that the application ignores, and returns for how long the previous items have waited. Called
    /// only if `answers_queries` is set.
    fn probe(&self) -> Duration {
        Duration::ZERO
    }
    /// Whether [`Self::untaken`] can tell.
    fn reports_untaken(&self) -> bool {
        false
    }
    /// Called once, when the snapshot is restored and the node listens at this address.
    fn started(&self, addr: &str);
    /// The last call: `Ok` after `close`, otherwise the error that ended the node.
    fn closed(&self, why: Result<(), Error>);
}

/// The options of one node.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    pub config: Config,
    pub node_id: NodeId,
    /// The address (host:port) at which the other nodes reach this one.
    pub raft_addr: String,
    /// The initial members, or contact addresses in a running cluster. If this node is listed, it bootstraps the
    /// cluster with them; otherwise it waits to be added.
    pub peers: Option<BTreeMap<NodeId, String>>,
    /// The last index that a durable state machine has applied and stored on disk. It receives only later entries.
    /// With `None`, the state machine starts empty and receives everything.
    pub machine_applied: Option<u64>,
}
