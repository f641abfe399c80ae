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
mod apply;
mod clock;
mod divergence;
mod election_timer;
mod failover;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
#[cfg(feature = "known-bugs")]
pub mod known_bugs;
#[cfg(not(feature = "known-bugs"))]
mod known_bugs;
mod library_format;
mod log_cache;
mod log_time;
mod machine_versions;
mod membership;
mod peers;
mod prepare;
mod repair;
mod replication;
mod requests;
mod rng;
mod snapshot;
mod start;
mod status;
#[cfg(any(test, feature = "fuzzing"))]
#[cfg_attr(not(test), allow(dead_code, clippy::unwrap_used))]
pub mod test_cores;
pub mod types;
mod verification;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use prost_raft::Message as _;
use raft::eraftpb::{
    ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState, EntryType, HardState,
    MessageType,
};
use raft::{RawNode, StateRole};

pub use actions::{Actions, Fetch, Outbound, PeerMessage, SnapshotSend};
pub use apply::session_notes::SessionNotes;
pub use clock::Micros;
pub use divergence::digest_notes::{noted_applied, MAX_NOTES};
pub use log_cache::entry_context::in_session;
pub use log_cache::entry_context::is_too_new;
pub use log_cache::entry_context::note_session;
pub use log_cache::entry_context::{Context, EntryKind, Origin};
pub use log_cache::entry_slice::{Append, EntrySlice};
pub use peers::bootstrap::{founder_is_fresh, founding_digest};
pub use prepare::PREPARE_FORMAT;
pub use rng::Rng;
pub use snapshot::SnapshotFile;
pub use start::{new_log, CoreOptions};
pub use status::Positions;

use crate::types::cluster::Uid;
pub use crate::types::cluster::{ClusterState, NodeId};
pub use crate::types::config::Config;
use crate::types::entry::Entry;
pub use crate::types::error::{Committed, Error, ErrorCode};
pub use crate::types::incoming_message::IncomingMessage;
use crate::types::log_state::{Identity, SnapshotMeta};
use crate::types::request::Reply;
use crate::types::status::{Event, Role};
use apply::delay::ApplyDelay;
use apply::pipeline::ApplyPipeline;
use apply::sessions::Sessions;
use divergence::compare::Divergence;
use divergence::result_digest::ResultDigest;
use election_timer::ElectionTimer;
use failover::Failover;
use known_bugs::Bug;
use log_cache::payloads::EntryPayloads;
use log_cache::LogCache;
use log_time::LogTime;
use machine_versions::Program;
use peers::handshake::was_removed;
use peers::older_copies::OlderCopies;
use peers::own_address::OwnAddress;
use peers::roll_calls::RollCalls;
use peers::table::PeerTable;
use prepare::PrepareStep;
use repair::Repairs;
use replication::commit_coalescer::CommitCoalescer;
use replication::fetches::Fetches;
use replication::pending_writes::PendingWrites;
use requests::queries::Queries;
use requests::read_index::PendingReads;
use requests::watches::Watches;
use requests::Requests;
use snapshot::Snapshots;
use verification::Checks;

/// The index of the bootstrap snapshot. A new cluster's log starts after it, so a node that joins later
/// always learns the membership from a snapshot, never by replay.
pub const FOUNDING_INDEX: u64 = 1;
pub const FOUNDING_TERM: u64 = 1;

pub struct Core {
    id: NodeId,
    addr: String,
    start: u64,
    config: Config,
    raw: RawNode<LogCache>,
    identity: Identity,
    initial: BTreeMap<NodeId, String>,
    given: BTreeMap<NodeId, String>,
    rng: Rng,
    /// The time at which this node was started.
    began: Micros,
    now: Micros,
    wall_us: u64,
    /// The cluster as of `core_applied`.
    cluster: Arc<ClusterState>,
    /// Recent cluster states, as (first index at which it applies, state), in ascending order; never empty.
    /// The list starts at the state machine's index, or at the stored configuration's index while older
    /// entries are replayed.
    versions: VecDeque<(u64, Arc<ClusterState>)>,
    /// The leader's clock at the newest entry that the core has applied.
    time_us: u64,
    /// The time of the newest entry in the log, committed or not.
    log_time: LogTime,
    /// The index up to which the core has acted on the log: raft's applied cursor. The state
    /// machine has a cursor of its own, which may be behind (S14, two applied cursors).
    core_applied: u64,
    timer: ElectionTimer,
    failover: Failover,
    payloads: EntryPayloads,
    /// Raft messages that could not be sent, as (peer, kind). They are kept until it is safe to notify raft.
    unsent: Vec<(NodeId, MessageType)>,
    writes: PendingWrites,
    requests: Requests,
    prepare: PrepareStep,
    /// The size of the state in bytes, if the state machine reports it (S28, state quota).
    state_size: Option<u64>,
    reads: PendingReads,
    queries: Queries,
    watches: Watches,
    pipeline: ApplyPipeline,
    /// The client sessions, as of the last entry that was put into a batch for the state machine.
    sessions: Sessions,
    result_digest: ResultDigest,
    outcomes_window: u64,
    /// The applied index at which result digest notes were last written.
    notes_upto: u64,
    divergence: Divergence,
    checks: Checks,
    repairs: Repairs,
    /// Set by the driver, and only shown in the status.
    pub certificate_expires: Option<u64>,
    /// Set by the driver, and only shown in the status.
    pub certificate_renewal_due: Option<u64>,
    snapshots: Snapshots,
    fetches: Fetches,
    peers: PeerTable,
    roll_calls: RollCalls,
    older_copies: OlderCopies,
    own_address: OwnAddress,
    program: Program,
    /// The term and number of the last library format that this node proposed as the leader.
    proposed_format: (u64, u32),
    commit_coalescer: CommitCoalescer,
    apply_delay: ApplyDelay,
    last_role: Role,
    last_leader: (u64, NodeId),
    /// The reason given to callers once this node is no longer a member.
    removed: Option<String>,
    failed: Option<Error>,
    /// A non-fatal storage problem that the driver has reported.
    storage_error: Option<String>,
    /// The snapshot that the log references, set while older snapshot files await deletion. They are deleted
    /// once no restore needs them.
    prune: Option<Arc<SnapshotMeta>>,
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
        self.now = self.now.max(now);
        self.wall_us = wall_us;
        self.resume_sending();
    }

    /// Changes settings while the node runs: those that [`Config::change`] allows.
    pub fn set_config(&mut self, config: Config) {
        self.config = config;
    }

    /// Returns when to call [`Core::expire`] and then [`Core::poll`], even if no input arrives. A core that
    /// [owes entries](Core::owes_entries) must be called immediately, regardless of this value.
    pub fn next_deadline(&self) -> Option<Micros> {
        let commit = self.commit_coalescer.next_due().filter(|_| self.failed.is_none());
        let rest = self.raw.store().quota().throttled_until().filter(|_| self.failed.is_none());
        let delayed = self.apply_delay.next_due().filter(|_| self.failed.is_none());
        let look = self.next_look_at_watched();
        let held = self.prepare.next_deadline().filter(|_| self.failed.is_none());
        let campaign = self.next_failover_campaign();
        [self.requests.next_deadline(), held, commit, rest, delayed, look, campaign].into_iter().flatten().min()
    }

    pub fn id(&self) -> NodeId {
        self.id
    }

    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    pub fn cluster(&self) -> &ClusterState {
        &self.cluster
    }

    /// Returns the incarnation of this node's cluster, once it is known.
    pub fn incarnation(&self) -> Option<Uid> {
        self.identity.incarnation
    }

    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    pub(crate) fn leader_id(&self) -> NodeId {
        self.raw.raft.leader_id
    }

    fn leader_hint(&self) -> Option<(NodeId, String)> {
        let id = self.leader_id();
        (id != 0).then(|| (id, self.addr_of(id)))
    }

    /// Returns a member's address as far as this node knows it, or an empty string.
    pub(crate) fn addr_of(&self, id: NodeId) -> String {
        if id == self.id {
            return self.addr.clone();
        }
        let said = self.peers.learned_addrs.get(&id);
        said.or_else(|| self.cluster.member(id).map(|m| &m.addr)).cloned().unwrap_or_default()
    }

    /// Returns the first index that the log holds.
    pub fn first_index(&self) -> u64 {
        self.raw.store().first()
    }

    /// Returns the state machine's applied index. After a restart, a durable state machine may be ahead of
    /// the core, so the result is capped at the index that the core has processed.
    pub fn applied(&self) -> u64 {
        self.pipeline.stands_at().min(self.core_applied)
    }

    /// Handles one tick of the configured interval: elections, heartbeats, and the node's own
    /// housekeeping.
    pub fn tick(&mut self) {
        self.watch_disk();
        if self.removed.is_some() && self.leader_id() != 0 {
            // A removed node does not tick, so it would trust its last leader forever and never grant a vote.
            // Forget that leader: a member that lost the removal in a crash needs this vote.
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, raft::INVALID_ID);
        }
        if self.may_tick() {
            self.draw_election_timeout();
            if self.raw.tick() && !self.is_leader() {
                // If the campaign fails, the next one waits for a new election timeout.
                self.timer.restart();
            }
        }
        self.tick_requests();
        self.tick_held_forwards();
        self.tick_reads();
        self.record_known_directories();
        self.correct_own_address();
        self.forget_idle_unknown();
        self.tell_hearsay();
        self.promote_learners();
        self.tick_divergence();
        self.retry_snapshots();
        self.tick_suspect();
        self.tick_digest_notes();
        self.roll_calls.look();
        self.tick_versions();
        self.tick_repair();
        self.drive_checks();
    }

    /// Tells raft that a peer is unreachable. Raft then switches from streaming entries to probing.
    pub fn unreachable(&mut self, peer: NodeId) {
        self.raw.report_unreachable(peer);
    }

    /// Returns all actions that result from the inputs since the last call.
    pub fn poll(&mut self) -> Actions {
        if self.failed.is_none() {
            if known_bugs::on(Bug::CommitsEntriesOfOldTerms) && self.is_leader() {
                self.commit_too_much();
            }
            self.campaign_alone();
            self.drive_failover();
            self.note_role();
            self.found_cluster();
            self.raise_format();
            self.append_repair();
            self.call_roll();
            self.send_own_commands();
            self.flush_proposals();
            self.run_prepare_step();
            self.begin_read_round();
            // A Ready that was cut by size, or that changed the membership, is followed by another.
            // The number of rounds is bounded.
            for _ in 0..64 {
                if !self.raw.has_ready() {
                    break;
                }
                self.handle_ready();
                self.note_role();
            }
            if !self.raw.has_ready() {
                self.payloads.forget();
            }
            self.found_cluster();
            self.raise_format();
            self.begin_read_round();
            self.feed_machine();
            self.end_graces_early();
            self.ask_machine();
            if self.send_own_commands() {
                self.flush_proposals();
            }
            self.run_prepare_step();
            self.consider_snapshot();
            self.write_extra();
            self.fetch_wanted();
            self.send_due_commits();
            self.report_unsent();
            self.forget_ended();
            self.raw.mut_store().free_some();
        }
        std::mem::take(&mut self.out)
    }

    /// Whether there is more work to do without further input.
    pub fn has_more(&self) -> bool {
        self.failed.is_none() && self.raw.has_ready()
    }

    fn note_role(&mut self) {
        self.follow_leadership();
        let role = self.role();
        let raft = &self.raw.raft;
        let leader = (raft.term, raft.leader_id);
        if leader != self.last_leader {
            let lost = self.last_leader;
            self.last_leader = leader;
            self.leader_changed(lost);
            self.restart_reads();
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

    /// Gives up leadership without a new term: the others elect, and this node waits. This happens
    /// when the disk hangs (S4, hung disk) and on request.
    fn step_down(&mut self) {
        if self.is_leader() {
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, raft::INVALID_ID);
            self.timer.restart();
        }
    }

    /// Stops the node after a fatal error. All pending requests fail with this error, and the node no longer
    /// responds (P7, a node survives its input).
    pub fn fail(&mut self, error: Error) {
        if self.failed.is_none() {
            self.end_requests(&error);
            self.failed = Some(error.clone());
            self.out.stop = Some(Err(error));
        }
    }

    /// Fails all pending requests. Call [`Core::poll`] once more, then drop the core.
    pub fn close(&mut self) {
        if self.failed.is_none() {
            let error = Error::unknown(ErrorCode::Closed, "the node was closed");
            self.end_requests(&error);
            self.failed = Some(error);
        }
    }

    fn set_cluster(&mut self, index: u64, cluster: ClusterState) {
        let before = std::mem::replace(&mut self.cluster, Arc::new(cluster));
        self.versions.push_back((index, Arc::clone(&self.cluster)));
        self.own_address.changed(index, self.id, &self.addr, &self.cluster);
        self.writes.cluster_changed();
        let members_changed = before.members() != self.cluster.members();
        if members_changed || before.voters != self.cluster.voters || before.learners != self.cluster.learners {
            self.out.events.push(Event::MembersChanged {
                index,
                voters: self.cluster.voters.clone(),
                learners: self.cluster.learners.clone(),
                addresses: self.cluster.members().iter().map(|m| (m.id, m.addr.clone())).collect(),
            });
        }
        let gone: Vec<NodeId> =
            before.members().iter().map(|m| m.id).filter(|id| self.cluster.is_removed(*id)).collect();
        for gone in gone {
            if gone == self.id {
                self.note_removed(was_removed(self.id));
            } else {
                self.out.disconnect.push(gone);
            }
        }
        if before.incarnation.is_empty() && !self.cluster.incarnation.is_empty() {
            // The cluster has just been bootstrapped. Members that connected earlier but are not listed in
            // the bootstrap entry must repeat the handshake, so that their directories are recorded (S11, cluster
            // bootstrap).
            self.out.disconnect.extend(self.peers_without_directory());
        }
        if members_changed {
            self.forget_outdated_addrs(&before);
        }
        if members_changed || before.incarnation != self.cluster.incarnation {
            self.update_dialled_peers();
        }
        if before.format() != self.cluster.format() {
            self.disconnect_older_formats();
        }
        self.announce_checks(&before, index);
        self.weigh_versions();
    }

    fn note_removed(&mut self, reason: String) {
        if self.removed.is_some() {
            return;
        }
        self.removed = Some(reason.clone());
        self.out.hello_changed = true;
        self.step_down();
        self.disconnect_all();
        // Pending requests to leave have now succeeded.
        self.requests_to_leave().into_iter().for_each(|request| self.complete(request, Ok(Reply::Done)));
        if self.requests.leaving {
            let error = self.left_while_joining();
            for request in std::mem::take(&mut self.requests.joining) {
                self.complete(request, Err(error.clone()));
            }
        }
        let error = Error::unknown(ErrorCode::Removed, reason);
        self.end_requests(&error);
        if self.config.terminate_on_remove {
            self.out.stop = Some(Ok(()));
        }
    }

    fn conf_state_applied(&mut self, conf: &ConfState) {
        self.raw.mut_store().set_conf_state(conf.clone());
    }

    pub fn hard_state(&self) -> HardState {
        self.raw.raft.hard_state()
    }
}
