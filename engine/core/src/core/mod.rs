//! [`Core`], the top layer. Its methods are in these files, by job. No feature imports it.

mod admin;
mod admission;
mod canary;
mod closing;
mod cluster;
mod committed;
mod copies;
mod departures;
mod divergence;
mod doubts;
mod erasure;
mod forward;
mod graceful_stop;
mod handover;
mod handshake;
mod leadership;
mod machine;
mod own_files;
mod prepare;
mod propose;
mod ready;
mod receive;
#[cfg(test)]
mod receive_tests;
pub(crate) mod replay;
mod reports;
mod requests;
pub(crate) mod settings;
mod shutdown;
mod snapshot_transfer;
mod snapshots;
pub(crate) mod start;
pub(crate) mod status;
mod submit;
mod turn;
mod upkeep;
mod usage;
mod verification;

use std::collections::BTreeMap;

use crate::actions::Actions;
use crate::apply::pipeline::ApplyPipeline;
use crate::canary::Canary;
use crate::consensus::Consensus;
use crate::disk::Disk;
use crate::divergence::compare::Divergence;
use crate::divergence::doubts::Doubts;
use crate::erasure::Erasures;
use crate::failover::Failover;
use crate::library_format::FormatProposal;
use crate::local::Local;
use crate::log_time::LogTime;
use crate::machine_versions::Program;
use crate::membership::growth::Growth;
use crate::membership::own_address::OwnAddress;
use crate::peers::older_copies::OlderCopies;
use crate::peers::roll_calls::RollCalls;
use crate::peers::table::PeerTable;
use crate::prepare::PrepareStep;
use crate::prepare::calls::CallTimer;
use crate::repair::Repairs;
use crate::replication::commit_coalescer::CommitCoalescer;
use crate::replication::fetches::Fetches;
use crate::replication::pending_writes::PendingWrites;
use crate::replication::sealed_members::SealedMembers;
use crate::requests::Requests;
use crate::requests::forward::Forwards;
use crate::requests::leader_transfer::Transfers;
use crate::requests::queries::Queries;
use crate::requests::read_index::PendingReads;
use crate::rng::Rng;
use crate::snapshot::Snapshots;
use crate::switch::{AnnouncedChecks, Switch};
use crate::types::budget::Budget;
use crate::types::cluster::{ClusterState, NodeId, Uid};
use crate::types::config::Config;
use crate::types::error::{Error, ErrorCode};
use crate::types::status::{CertificatePath, FailingTask, Role, SecurityStatus};
use crate::verification::Checks;

/// Routes inputs to the features, and orders their steps. Each feature owns its state, and gets the other parts that it
/// needs as arguments.
pub struct Core {
    pub(crate) local: Local,
    pub(crate) consensus: Consensus,
    pub(crate) rng: Rng,
    /// The time of the newest entry in the log, committed or not.
    pub(crate) log_time: LogTime,
    pub(crate) last_role: Role,
    pub(crate) last_leader: (u64, NodeId),

    pub(crate) failover: Failover,
    pub(crate) shutdown: shutdown::Shutdown,
    pub(crate) sealed_members: SealedMembers,
    pub(crate) writes: PendingWrites,
    pub(crate) fetches: Fetches,
    pub(crate) commit_coalescer: CommitCoalescer,

    pub(crate) requests: Requests,
    pub(crate) forwards: Forwards,
    pub(crate) transfers: Transfers,
    pub(crate) reads: PendingReads,
    pub(crate) queries: Queries,
    pub(crate) prepare: PrepareStep,
    pub(crate) calls: CallTimer,

    pub(crate) pipeline: ApplyPipeline,
    pub(crate) program: Program,
    pub(crate) format_proposal: FormatProposal,
    pub(crate) divergence: Divergence,
    pub(crate) doubts: Doubts,
    pub(crate) checks: Checks,
    pub(crate) repairs: Repairs,
    pub(crate) canary: Canary,
    pub(crate) switch: Switch,
    pub(crate) announced_checks: AnnouncedChecks,
    pub(crate) snapshots: Snapshots,
    pub(crate) erasures: Erasures,

    pub(crate) peers: PeerTable,
    /// Whether the next poll sends this node's reports.
    pub(crate) are_reports_due: bool,
    pub(crate) roll_calls: RollCalls,
    pub(crate) older_copies: OlderCopies,
    pub(crate) own_address: OwnAddress,
    pub(crate) growth: Growth,

    /// Set by the driver, and only shown in the status.
    pub security: Option<SecurityStatus>,
    /// Set by the driver, and only shown in the status.
    pub certificate_expires: Option<u64>,
    /// Set by the driver, and only shown in the status.
    pub certificate_renewal_due: Option<u64>,
    /// Set by the driver, and only shown in the status.
    pub certificate_path: Option<Box<CertificatePath>>,
    /// Set by the driver, and only shown in the status.
    pub connection_errors: BTreeMap<NodeId, String>,
    /// The background tasks that keep failing, for the status.
    pub failing_tasks: Vec<FailingTask>,
    /// Set by the driver. The core reports to it what it holds, and shows it in the status.
    pub budget: Option<Budget>,
    /// Set by the driver while it passes on a frame that the budget had no room for.
    pub is_over_budget: bool,
    /// Set by a driver that checks the node's files. Each snapshot request then waits for [`Core::end_file_check`].
    pub checks_files: bool,
    /// Set by the driver while clients follow the log: the index up to which all of them have read it. Compaction spares
    /// later entries, up to the limit on the bytes of trailing log.
    pub archived_index: Option<u64>,
    /// Set by the driver while such a client has only asked where the log ends, and may still go back.
    pub is_archiver_starting: bool,
    /// Set by the host while a client waits for a streamed backup that includes this index.
    pub backup_wanted: Option<u64>,
    /// The driver passes it measurements and reports.
    pub disk: Disk,
    pub(crate) out: Actions,
}

impl Core {
    /// Changes settings while the node runs: those that [`Config::change`] allows.
    pub fn set_config(&mut self, config: Config) {
        self.local.config = config;
        self.disk.mark_stale();
    }

    pub fn id(&self) -> NodeId {
        self.local.id
    }

    pub fn term(&self) -> u64 {
        self.consensus.term()
    }

    pub fn cluster(&self) -> &ClusterState {
        &self.local.cluster
    }

    /// Returns the incarnation of this node's cluster, once it is known.
    pub fn incarnation(&self) -> Option<Uid> {
        self.local.identity.incarnation
    }

    pub fn is_leader(&self) -> bool {
        self.consensus.is_leader()
    }

    /// Returns the first index that the log holds.
    pub fn first_index(&self) -> u64 {
        self.consensus.log().first()
    }

    /// Returns the state machine's applied index. After a restart, a durable state machine may be ahead of
    /// the core, so the result is capped at the index that the core has processed.
    pub fn applied(&self) -> u64 {
        self.pipeline.applied_index().min(self.local.core_applied)
    }

    /// Stops the node after a fatal error. All pending requests fail with this error, and the node no longer
    /// responds (P7, a node survives its input).
    pub fn fail(&mut self, error: Error) {
        if self.local.failed.is_none() {
            self.end_requests(&error);
            self.local.failed = Some(error.clone());
            self.out.stop = Some(Err(error));
        }
    }

    pub(super) fn stop_on_error(&mut self, result: Result<(), Error>) {
        if let Err(error) = result {
            self.fail(error);
        }
    }

    /// Fails all pending requests. Call [`Core::poll`] once more, then drop the core.
    pub fn close(&mut self) {
        if self.local.failed.is_none() {
            let error = Error::unknown(ErrorCode::Closed, "the node was closed");
            self.end_requests(&error);
            self.local.failed = Some(error);
        }
    }
}
