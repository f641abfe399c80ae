//! The core of one node: raft, and every decision around it. It takes inputs and returns
//! [`Actions`]. It has no I/O, no clock, no thread, and no randomness of its own.
//!
//! ```text
//!   messages ─┐                         ┌─► messages that promise nothing: now
//!   requests ─┤                         ├─► one atomic log write ──► written(n) ──► messages that promise it
//!   ticks ────┼─► step … step ─► poll ──┼─► commands for the state machine ──► answer(…) ──► replies, reads
//!   written ──┤    (drain all)  (once)  ├─► entries to fetch, snapshots to send
//!   answers ──┘                         └─► completions, events
//! ```
//!
//! The driver (`engine/src/node/`), or the simulator, passes everything in its inbox to the core
//! and then calls [`Core::poll`] once. Time and randomness come in as inputs, so a whole cluster
//! can be replayed from one seed.
//!
//! Invariants:
//! - The indexes keep their order: `machine applied <= core_applied <= commit <= last`, and
//!   `snapshot <= core_applied`.
//! - A message that promises durability is sent only after its write is durable (S1–S3, persist before send).
//! - Every accepted request completes exactly once.
#![deny(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing))]

mod actions;
mod admin;
mod apply;
mod clock;
mod consensus;
mod divergence;
mod failover;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
#[cfg(feature = "known-bugs")]
pub mod known_bugs;
#[cfg(not(feature = "known-bugs"))]
mod known_bugs;
mod library_format;
mod local;
mod log_cache;
mod log_time;
mod machine_versions;
mod membership;
mod own_entries;
mod peers;
mod prepare;
mod repair;
mod replication;
mod requests;
mod result_digest;
mod rng;
mod snapshot;
mod start;
mod status;
mod switch;
#[cfg(any(test, feature = "fuzzing"))]
#[cfg_attr(not(test), allow(dead_code, clippy::unwrap_used))]
pub mod test_cores;
pub mod types;
mod verification;

use std::sync::Arc;

use prost_raft::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, EntryType};

pub use actions::{Actions, Fetch, Outbound, PeerMessage, SnapshotSend};
pub use admin::AdminCommand;
pub use apply::session_notes::SessionNotes;
pub use clock::Micros;
pub use log_cache::entry_slice::{Append, EntrySlice};
pub use peers::bootstrap::{founder_is_fresh, founding_digest};
pub use prepare::{FRAGMENT_FORMAT, PREPARE_FORMAT};
pub use requests::leader_transfer::BeforeClose;
pub use result_digest::notes::{noted_applied, MAX_NOTES};
pub use rng::Rng;
pub use snapshot::SnapshotFile;
pub use start::{new_log, CoreOptions};
pub use status::Positions;
pub use switch::{confirmed_copy, SWITCH_FORMAT};
pub use types::entry_context::{in_session, is_too_new, note_session, Context, EntryKind, Origin};

use crate::replication::fetches::resume_sending;
use crate::requests::left_while_joining;
use crate::snapshot::index_jump::pending_jump;
use crate::status::role;
use crate::types::cluster::Uid;
pub use crate::types::cluster::{ClusterState, NodeId};
pub use crate::types::config::Config;
use crate::types::entry::Entry;
pub use crate::types::error::{Committed, Error, ErrorCode};
pub use crate::types::incoming_message::IncomingMessage;
use crate::types::request::Reply;
use crate::types::status::{Event, Role};
use apply::pipeline::ApplyPipeline;
use consensus::Consensus;
use divergence::compare::Divergence;
use failover::Failover;
use known_bugs::Bug;
use library_format::FormatProposal;
use local::Local;
use log_time::LogTime;
use machine_versions::Program;
use membership::own_address::OwnAddress;
use peers::handshake::was_removed;
use peers::older_copies::OlderCopies;
use peers::roll_calls::RollCalls;
use peers::table::PeerTable;
use prepare::PrepareStep;
use repair::Repairs;
use replication::commit_coalescer::CommitCoalescer;
use replication::fetches::Fetches;
use replication::pending_writes::PendingWrites;
use requests::forward::Forwards;
use requests::leader_transfer::Transfers;
use requests::queries::Queries;
use requests::read_index::PendingReads;
use requests::Requests;
use snapshot::Snapshots;
use switch::{AnnouncedChecks, Switch};
use verification::Checks;

/// The index of the bootstrap snapshot. A new cluster's log starts after it, so a node that joins later
/// always learns the membership from a snapshot, never by replay.
pub const FOUNDING_INDEX: u64 = 1;
pub const FOUNDING_TERM: u64 = 1;

/// Routes inputs to the features, and orders their steps. Each feature owns its state, and gets the other parts that it
/// needs as arguments.
pub struct Core {
    local: Local,
    consensus: Consensus,
    rng: Rng,
    /// The time of the newest entry in the log, committed or not.
    log_time: LogTime,
    last_role: Role,
    last_leader: (u64, NodeId),

    failover: Failover,
    writes: PendingWrites,
    fetches: Fetches,
    commit_coalescer: CommitCoalescer,

    requests: Requests,
    forwards: Forwards,
    transfers: Transfers,
    reads: PendingReads,
    queries: Queries,
    prepare: PrepareStep,

    pipeline: ApplyPipeline,
    program: Program,
    format_proposal: FormatProposal,
    divergence: Divergence,
    checks: Checks,
    repairs: Repairs,
    switch: Switch,
    announced_checks: AnnouncedChecks,
    snapshots: Snapshots,

    peers: PeerTable,
    roll_calls: RollCalls,
    older_copies: OlderCopies,
    own_address: OwnAddress,

    /// Set by the driver, and only shown in the status.
    pub certificate_expires: Option<u64>,
    /// Set by the driver, and only shown in the status.
    pub certificate_renewal_due: Option<u64>,
    /// Set by the driver, and only shown in the status.
    pub reply_budget: Option<types::reply_budget::ReplyBudget>,
    /// A non-fatal storage problem that the driver has reported.
    storage_error: Option<String>,
    out: Actions,
}

/// Returns an entry's membership change in raft's V2 form. Returns `None` if it is malformed or of an unknown
/// kind, since raft would panic on it.
pub(crate) fn conf_change_of(entry: &Entry) -> Option<ConfChangeV2> {
    let change = if entry.entry_type == EntryType::EntryConfChange as i32 {
        let one = ConfChange::decode(entry.data.as_ref()).ok()?;
        let single = ConfChangeSingle { change_type: one.change_type, node_id: one.node_id };
        ConfChangeV2 { changes: vec![single], context: one.context, ..ConfChangeV2::default() }
    } else {
        ConfChangeV2::decode(entry.data.as_ref()).ok()?
    };
    let known = ConfChangeTransition::from_i32(change.transition).is_some()
        && change.changes.iter().all(|one| ConfChangeType::from_i32(one.change_type).is_some());
    known.then_some(change)
}

impl Core {
    /// Begins a turn at the present moment. `now` is the monotonic clock in microseconds. `wall_us`
    /// is the wall clock (microseconds since 1970), from which new entries get their time.
    pub fn begin_turn(&mut self, now: Micros, wall_us: u64) {
        self.local.now = self.local.now.max(now);
        self.local.wall_us = wall_us;
        resume_sending(&self.local, &mut self.consensus);
    }

    /// Changes settings while the node runs: those that [`Config::change`] allows.
    pub fn set_config(&mut self, config: Config) {
        self.local.config = config;
    }

    /// Returns when to call [`Core::expire`] and then [`Core::poll`], even if no input arrives. A core that
    /// [owes entries](Core::owes_entries) must be called immediately, regardless of this value.
    pub fn next_deadline(&self) -> Option<Micros> {
        if self.local.failed.is_some() {
            return self.requests.next_deadline();
        }
        let deadlines = [
            self.requests.next_deadline(),
            self.prepare.next_deadline(),
            self.commit_coalescer.next_due(),
            self.consensus.log().quota().throttled_until(),
            self.pipeline.delay.next_due(),
            self.requests.watches.next_poll().filter(|_| self.follows_log()),
            self.failover.next_campaign().filter(|_| self.may_campaign()),
        ];
        deadlines.into_iter().flatten().min()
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

    /// Handles one tick of the configured interval: elections, heartbeats, and the node's own
    /// housekeeping.
    pub fn tick(&mut self) {
        self.writes.watch_disk(&self.local, &mut self.consensus, &mut self.out);
        if self.local.removed.is_some() && self.consensus.leader_id() != 0 {
            // A removed node does not tick, so it would trust its last leader forever and never grant a vote.
            // Forget that leader: a member that lost the removal in a crash needs this vote.
            self.consensus.become_follower();
        }
        if self.may_tick() {
            // A node that could not serve requests waits longer, so that others win (S22, versions).
            self.consensus.tick(&self.local.config, self.program.is_held_back(), &mut self.rng);
        }
        self.tick_requests();
        self.queries.tick(&self.local, &mut self.requests, &mut self.out);
        for (node, answer) in self.prepare.keepalives(&self.local) {
            self.forwards.answer(&self.local, &mut self.out, node, answer);
        }
        self.reads.retry_overdue(&self.local, &self.requests);
        let mut entries = self.own_entries();
        self.peers.record_known_directories(&self.local, &self.consensus, &mut entries);
        self.append_own(entries);
        self.own_address.correct(&self.local, &self.consensus, &mut self.requests);
        self.peers.forget_idle_unknown(&self.local, &mut self.out);
        self.peers.report_hearsay(&self.local, &self.consensus, &mut self.out);
        self.promote_learners();
        let judgement =
            self.divergence.report_outcomes(&self.local, &self.consensus, &self.peers, &self.pipeline, &mut self.out);
        self.follow_judgement(judgement);
        self.snapshots.retry_transfers(&self.local, &mut self.consensus);
        let judgement = self.divergence.judge_suspect(&self.local, &self.consensus, &self.pipeline);
        self.follow_judgement(judgement);
        self.divergence.write_notes(&self.pipeline, &mut self.out);
        self.roll_calls.look();
        self.tick_versions();
        self.tick_repair();
        self.tick_switch();
        self.drive_checks();
    }

    /// Tells raft that a peer is unreachable. Raft then switches from streaming entries to probing.
    pub fn unreachable(&mut self, peer: NodeId) {
        self.consensus.report_unreachable(peer);
    }

    /// Returns all actions that result from the inputs since the last call.
    pub fn poll(&mut self) -> Actions {
        if self.local.failed.is_none() {
            if known_bugs::on(Bug::CommitsEntriesOfOldTerms) && self.consensus.is_leader() {
                self.consensus.commit_too_much();
            }
            if self.consensus.must_campaign_alone() && self.may_tick() {
                self.consensus.campaign_alone();
            }
            if self.failover.is_turn_to_campaign(&self.local, &self.consensus, &self.writes) && self.may_campaign() {
                self.failover.campaign(self.local.now, &mut self.consensus);
            }
            self.note_role();
            self.set_up_cluster();
            if let Some((data, origin)) = self.repairs.take_drained_repair(&self.local, &self.consensus) {
                self.append_request(EntryKind::Repair, data, origin);
            }
            let mut entries = self.own_entries();
            self.roll_calls.append_if_due(&self.local, &self.consensus, &self.peers, &mut entries);
            self.append_own(entries);
            self.send_own_commands();
            self.flush_proposals();
            self.run_prepare_step();
            self.reads.begin_round(&self.local, &mut self.consensus, &self.writes, &self.requests);
            // A Ready that was cut by size, or that changed the membership, is followed by another.
            // The number of rounds is bounded.
            for _ in 0..64 {
                if !self.consensus.has_ready() {
                    break;
                }
                self.handle_ready();
                self.note_role();
            }
            self.consensus.release_payloads();
            self.set_up_cluster();
            self.reads.begin_round(&self.local, &mut self.consensus, &self.writes, &self.requests);
            self.feed_machine();
            self.requests.end_graces_early(&self.local, &self.consensus, &self.peers, &self.pipeline);
            let follows_log = self.follows_log();
            self.queries.ask_machine(&self.local, &self.pipeline, &mut self.requests, &mut self.out, follows_log);
            if self.send_own_commands() {
                self.flush_proposals();
            }
            self.run_prepare_step();
            self.consider_snapshot();
            self.writes.write_extra(&self.local, &self.consensus, &mut self.out);
            self.fetches.fetch_wanted(&mut self.consensus, &mut self.pipeline, &mut self.out);
            for message in self.commit_coalescer.take_due_commits(&self.local, &self.consensus) {
                self.send_now(message);
            }
            self.consensus.report_unsent();
            self.announced_checks.update(&self.local, &self.peers, &mut self.out);
            self.forget_ended();
            self.consensus.log_mut().free_some();
        }
        Actions { completions: self.requests.take_completions(), ..std::mem::take(&mut self.out) }
    }

    /// Whether there is more work to do without further input.
    pub fn has_more(&self) -> bool {
        self.local.failed.is_none() && self.consensus.has_ready()
    }

    /// Whether raft's clock, and so the election timer, is running. It always runs on a leader and never on a
    /// removed node. Any other node first waits for five things:
    /// - a responsive disk (S4, hung disk);
    /// - a majority of initial members with fresh directories (S11, cluster bootstrap);
    /// - its entire log to be durable, because a voter that wins immediately must not lead with entries that
    ///   a crash could lose;
    /// - a newer copy of its directory, where there may be one (S21, older copies);
    /// - the index jump of a recovered cluster (S23, rebuilt clusters).
    fn may_tick(&self) -> bool {
        if self.consensus.is_leader() {
            return true;
        }
        self.local.removed.is_none()
            && !self.writes.hung()
            && self.consensus.is_log_durable()
            && self.peers.may_take_part(&self.local, &self.consensus)
            && pending_jump(&self.local, &self.consensus).is_none()
            && self.older_copies.may_lead_copies(
                &self.local,
                &self.peers,
                (self.consensus.last_term(), self.consensus.last_index()),
            )
    }

    /// Whether this node may campaign ahead of its election timeout (S31, fast failover).
    fn may_campaign(&self) -> bool {
        self.local.failed.is_none()
            && self.consensus.is_promotable()
            && self.may_tick()
            && self.writes.durable_term() == self.consensus.term()
    }

    /// On a leader, appends the bootstrap entry and the entry for a newer library format, if they are due.
    fn set_up_cluster(&mut self) {
        self.peers.allow_bootstrap(&self.local, &self.consensus);
        let mut entries = self.own_entries();
        self.peers.bootstrap(&self.local, &self.consensus, &mut self.rng, &mut entries);
        if self.takes_proposals() && !self.prepare.has_open_fragments() {
            self.format_proposal.raise(&self.local, &self.consensus, &self.peers, &self.pipeline, &mut entries);
        }
        self.append_own(entries);
    }

    fn note_role(&mut self) {
        self.follow_leadership();
        let role = role(&self.local, &self.consensus, &self.peers);
        let leader = (self.consensus.term(), self.consensus.leader_id());
        if leader != self.last_leader {
            let lost = self.last_leader;
            self.last_leader = leader;
            self.requests.leader_changed(&self.local, &self.consensus, lost);
            self.transfers.settle(&self.local, &mut self.consensus, &self.peers, &mut self.requests);
            self.reads.restart(&self.requests);
            if lost.1 != leader.1 || leader.1 != 0 {
                self.out
                    .events
                    .push(Event::LeaderChanged { term: leader.0, leader_id: (leader.1 != 0).then_some(leader.1) });
            }
        }
        if role != self.last_role {
            self.last_role = role;
            self.out.events.push(Event::RoleChanged { term: leader.0, role });
        }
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

    fn stop_on_error(&mut self, result: Result<(), Error>) {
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

    /// Applies an entry's change to the cluster state.
    fn change_cluster(&mut self, index: u64, change: impl FnOnce(&mut ClusterState)) {
        let mut cluster = ClusterState::clone(&self.local.cluster);
        change(&mut cluster);
        self.set_cluster(index, cluster);
    }

    fn set_cluster(&mut self, index: u64, cluster: ClusterState) {
        let before = std::mem::replace(&mut self.local.cluster, Arc::new(cluster));
        self.local.cluster_history.push_back((index, Arc::clone(&self.local.cluster)));
        self.own_address.changed(index, self.local.id, &self.local.addr, &self.local.cluster);
        self.writes.cluster_changed();
        let members_changed = before.members() != self.local.cluster.members();
        if members_changed
            || before.voters != self.local.cluster.voters
            || before.learners != self.local.cluster.learners
        {
            self.out.events.push(Event::MembersChanged {
                index,
                voters: self.local.cluster.voters.clone(),
                learners: self.local.cluster.learners.clone(),
                addresses: self.local.cluster.members().iter().map(|m| (m.id, m.addr.clone())).collect(),
            });
        }
        let gone: Vec<NodeId> =
            before.members().iter().map(|m| m.id).filter(|id| self.local.cluster.is_removed(*id)).collect();
        for gone in gone {
            if gone == self.local.id {
                self.note_removed(was_removed(self.local.id));
            } else {
                self.out.disconnect.push(gone);
            }
        }
        if before.incarnation.is_empty() && !self.local.cluster.incarnation.is_empty() {
            // The cluster has just been bootstrapped. Members that connected earlier but are not listed in
            // the bootstrap entry must repeat the handshake, so that their directories are recorded (S11, cluster
            // bootstrap).
            self.out.disconnect.extend(self.peers.without_directory(&self.local));
        }
        if members_changed {
            self.peers.forget_outdated_addrs(&self.local, &before);
            self.peers.introduce_new_members(&self.local, &mut self.out, &before);
        }
        if members_changed || before.incarnation != self.local.cluster.incarnation {
            self.peers.update_dialled_peers(&self.local, &mut self.out);
        }
        if before.format() != self.local.cluster.format() {
            self.peers.disconnect_older_formats(&self.local, &mut self.out);
        }
        self.checks.announce(&self.local, &mut self.out, &before, index);
        self.program.check_support(&self.local, &self.pipeline, &mut self.requests, &mut self.out);
    }

    fn note_removed(&mut self, reason: String) {
        if self.local.removed.is_some() {
            return;
        }
        self.local.removed = Some(reason.clone());
        self.out.hello_changed = true;
        self.consensus.step_down();
        self.peers.disconnect_all(&mut self.out);
        // Pending requests to leave have now succeeded.
        for request in self.requests.requests_to_leave(&self.local) {
            self.requests.complete(request, Ok(Reply::Done));
        }
        if self.requests.leaving {
            let error = left_while_joining(&self.local);
            for request in std::mem::take(&mut self.requests.joining) {
                self.requests.complete(request, Err(error.clone()));
            }
        }
        let error = Error::unknown(ErrorCode::Removed, reason);
        self.end_requests(&error);
        if self.local.config.terminate_on_remove {
            self.out.stop = Some(Ok(()));
        }
    }
}
