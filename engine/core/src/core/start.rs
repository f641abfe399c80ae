//! Node startup: validates the stored log and configures raft.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use raft::eraftpb::HardState;

use super::Core;
use crate::actions::Actions;
use crate::apply::pipeline::ApplyPipeline;
use crate::apply::session_notes::SessionNotes;
use crate::apply::sessions::Sessions;
use crate::canary::{Canary, record_start};
use crate::clock::Micros;
use crate::compatibility::check_own_format;
use crate::consensus::Consensus;
use crate::consensus::election_timer::ElectionTimer;
use crate::divergence::compare::Divergence;
use crate::divergence::doubts::Doubts;
use crate::divergence::restart;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::log_cache::LogCache;
use crate::log_time::LogTime;
use crate::machine_versions::Program;
use crate::membership::own_address::OwnAddress;
use crate::peers::bootstrap;
use crate::peers::handshake::was_removed;
use crate::peers::moves::changed_members;
use crate::peers::older_copies::OlderCopies;
use crate::peers::roll_calls::RollCalls;
use crate::peers::table::PeerTable;
use crate::replication::pending_writes::PendingWrites;
use crate::result_digest::notes::DigestNotes;
use crate::rng::Rng;
use crate::snapshot::Snapshots;
use crate::switch::AnnouncedChecks;
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::config::Config;
use crate::types::entry::Entry;
use crate::types::entry_context::Context;
use crate::types::entry_kind::EntryKind;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::log_state::{ClusterRecord, FOUNDING_INDEX, FOUNDING_TERM, LogState, SnapshotMeta};
use crate::types::status::Role;
use crate::verification::Checks;

/// Returns the initial log state for a new directory. An initial member gets the bootstrap snapshot; a node
/// that will join later gets an empty log.
pub fn new_log(founding: &ClusterState) -> (HardState, ClusterRecord, Option<SnapshotMeta>) {
    if founding.members().is_empty() {
        return (HardState::default(), ClusterRecord { index: 0, cluster: ClusterState::default() }, None);
    }
    let cluster = founding.clone();
    let hard_state = HardState { term: FOUNDING_TERM, vote: 0, commit: FOUNDING_INDEX };
    let without_file = SnapshotMeta::without_file(FOUNDING_INDEX, FOUNDING_TERM, cluster.clone());
    let snapshot = SnapshotMeta { result_digest: Some(0), ..without_file };
    (hard_state, ClusterRecord { index: FOUNDING_INDEX, cluster }, Some(snapshot))
}

/// Everything that a core is built from.
pub struct CoreOptions {
    pub config: Config,
    pub node_id: NodeId,
    /// The address that peers dial.
    pub addr: String,
    /// The initial members; empty for a node that waits to be joined.
    pub initial: BTreeMap<NodeId, String>,
    /// The `peers` passed to this start, regardless of what the directory has stored.
    pub given: BTreeMap<NodeId, String>,
    /// The start number, chosen randomly at each start. It distinguishes the proposals and reads of different
    /// runs.
    pub start: u64,
    /// The seed of the core's own randomness: election timeouts, incarnation.
    pub seed: u64,
    pub log: LogState,
    /// The log's entries above `log.cluster.index`.
    pub entries: Vec<Entry>,
    /// The client session table, from the end of the file of `log.snapshot`.
    pub sessions: Vec<u8>,
    /// Notes on the session entries up to `machine_applied`, if the log kept any. Without them, these entries
    /// are read again.
    pub session_notes: Option<SessionNotes>,
    /// The index up to which a durable state machine has applied and persisted its state. `None` if the state
    /// machine starts empty (S7, commit at start).
    pub machine_applied: Option<u64>,
    /// The index of the command at which this node diverged in its last run (S17, divergence). It is stored
    /// on disk as `suspect` before this core is first polled.
    pub diverged_at: Option<u64>,
    /// The index of the command at which this node diverged before an earlier start. The node may have
    /// stopped before the command's new outcome was compared.
    pub suspect: Option<u64>,
    /// The latest result digest notes, or empty. Before this core is first polled, its initial notes replace
    /// them on disk and are synced.
    pub digest_notes: Vec<u8>,
    pub now: Micros,
}

fn corrupt(what: String) -> Error {
    Error::not_done(ErrorCode::CorruptData, what)
}

/// Returns the stored hard state, with the commit index raised to cover everything known to be committed.
/// Fails if entries are missing from the log.
fn committed(log: &LogState, entries: &[Entry], machine_applied: Option<u64>) -> Result<HardState> {
    let mut hard_state = log.hard_state.clone();
    // S7, commit at start: the indexes of the snapshot and of the stored configuration are committed.
    let snapshot_index = log.snapshot.as_ref().map_or(0, |s| s.index);
    hard_state.commit = hard_state.commit.max(snapshot_index).max(log.cluster.index);
    if hard_state.commit > log.last_index {
        return Err(corrupt(format!(
            "the log ends at index {} but says that index {} is committed: entries were lost",
            log.last_index, hard_state.commit
        )));
    }
    if let Some(ahead) = machine_applied.filter(|index| *index > log.last_index) {
        return Err(Error::not_done(
            ErrorCode::WrongDirectory,
            format!(
                "the state machine has applied index {ahead}, but the log ends at index {}, so the log \
                 belongs to another state machine or has lost entries; use the matching directory, or an \
                 empty state machine, which is then rebuilt from the log",
                log.last_index
            ),
        ));
    }
    // S7, commit at start: the state machine applies only committed entries, and may know of a
    // commit before the hard state does.
    hard_state.commit = hard_state.commit.max(machine_applied.unwrap_or(0));
    if log.cluster.index.saturating_add(1) < log.first_index || snapshot_index.saturating_add(1) < log.first_index {
        return Err(corrupt(format!(
            "the log starts at index {}, but its snapshot ends at {snapshot_index} and its membership is from \
             index {}: entries are missing",
            log.first_index, log.cluster.index
        )));
    }
    let expected = log.last_index.saturating_sub(log.cluster.index);
    if entries.len() as u64 != expected {
        return Err(corrupt(format!(
            "only {} of {expected} entries after index {} could be read",
            entries.len(),
            log.cluster.index
        )));
    }
    Ok(hard_state)
}

impl Core {
    /// Builds the core from the stored log. The first [`Core::poll`] may already request a restore.
    pub fn new(options: CoreOptions) -> Result<Self> {
        let CoreOptions { config, node_id, addr, initial, given, start, log, entries, machine_applied, now, .. } =
            options;
        let hard_state = committed(&log, &entries, machine_applied)?;
        let newest_time_us = entries
            .iter()
            .filter_map(Context::of)
            .map(|c| c.time_us)
            .max()
            .unwrap_or(0)
            .max(log.cluster.cluster.time_us);
        let cluster = Arc::new(log.cluster.cluster.clone());
        let own_address = OwnAddress::new(node_id, &addr, &cluster, log.last_index);
        let opens = |entry: &Entry| Context::of(entry).is_some_and(|context| context.kind == EntryKind::OpenSession);
        let may_use_sessions = cluster.sessions || entries.iter().any(opens);
        let founding = entries.iter().rev().find_map(|entry| Some((entry.index, bootstrap::founding_of(entry)?)));
        let timer = ElectionTimer::new(&log, &entries, &given);
        let roll_calls = RollCalls::new(&entries, hard_state.commit, now);
        let program = Program::new(&entries);
        let changed_members = changed_members(&entries);
        let (term, commit_index) = (hard_state.term, hard_state.commit);
        let older_copies = OlderCopies::new(config.accept_older_copy, now);
        let mut log_cache = LogCache::new(&log, hard_state.clone(), cluster.conf_state(), entries);
        log_cache.quota_mut().set_limit(config.max_size_per_msg);
        log_cache.withhold_through(config.code_changed_at.min(log.last_index));
        let consensus = Consensus::new(node_id, &config, log_cache, log.cluster.index, timer)?;
        let snapshot_index = log.snapshot.as_ref().map_or(0, |s| s.index);
        let mut sessions = Sessions::decode(&options.sessions, config.max_sessions, snapshot_index)
            .map_err(|reason| corrupt(format!("the snapshot at index {snapshot_index} is damaged: {reason}")))?;
        if let Some(notes) = options.session_notes.filter(|_| !known_bugs::on(Bug::SkipsSessions)) {
            sessions.follow(&notes, |index| consensus.log().known_term(index));
        }
        let snapshot = log.snapshot.as_ref();
        let (window, notes) = (config.outcomes_window.max(1), DigestNotes::decode(&options.digest_notes));
        let mut pipeline =
            ApplyPipeline::new(snapshot, log.first_index, machine_applied, sessions, may_use_sessions, window, &notes);
        // An invalid state is replaced before it is used (S48, canary).
        options.diverged_at.filter(|_| !log.identity.releases.is_invalid()).map_or(Ok(()), |index| {
            restart::may_restart(index, (pipeline.applied(), pipeline.is_durable()), snapshot_index)
        })?;
        // A snapshot that covers the suspect command clears the suspicion: it was either taken after the
        // outcome matched the other nodes', or received from another node.
        let comparable = pipeline.result_digest.sum_at(pipeline.result_digest.applied()).is_some();
        pipeline.suspect =
            options.diverged_at.or(options.suspect).filter(|index| snapshot_index < *index && comparable);
        let replayed =
            log.snapshot.clone().filter(|s| known_bugs::on(Bug::SnapshotWithOldMembers) && s.index < log.cluster.index);
        let local = Local {
            id: node_id,
            addr,
            start,
            config,
            identity: log.identity,
            initial,
            given,
            began: now,
            members_changed_at: now,
            has_had_leader: false,
            now,
            wall_us: 0,
            core_applied: log.cluster.index,
            cluster_history: VecDeque::from([(log.cluster.index, Arc::clone(&cluster))]),
            time_us: log.cluster.cluster.time_us,
            removed: cluster.is_removed(node_id).then(|| was_removed(node_id)),
            failed: None,
            disk: None,
            cluster,
        };
        let mut core = Core {
            announced_checks: AnnouncedChecks::of(&local),
            snapshots: Snapshots::new(&local, &consensus),
            local,
            consensus,
            rng: Rng::new(options.seed),
            log_time: LogTime::new(newest_time_us, now),
            last_role: Role::Waiting,
            last_leader: (0, 0),
            failover: Default::default(),
            shutdown: super::shutdown::Shutdown::NotBegun,
            sealed_members: Default::default(),
            writes: PendingWrites::new(term, hard_state, log.cluster.index),
            fetches: Default::default(),
            commit_coalescer: Default::default(),
            requests: Default::default(),
            forwards: Default::default(),
            transfers: Default::default(),
            reads: Default::default(),
            queries: Default::default(),
            prepare: Default::default(),
            calls: Default::default(),
            pipeline,
            program,
            format_proposal: Default::default(),
            divergence: Divergence::new(start),
            doubts: Doubts::new(options.diverged_at.or(options.suspect), log.last_index),
            checks: Checks::new(commit_index),
            repairs: Default::default(),
            erasures: Default::default(),
            canary: Canary::new(log.last_index),
            switch: Default::default(),
            peers: PeerTable::new(founding),
            are_reports_due: false,
            roll_calls,
            older_copies,
            own_address,
            security: None,
            growth: Default::default(),
            certificate_expires: None,
            certificate_renewal_due: None,
            certificate_path: None,
            connection_errors: Default::default(),
            failing_tasks: Vec::new(),
            budget: None,
            is_over_budget: false,
            checks_files: false,
            archived_index: None,
            is_archiver_starting: false,
            backup_wanted: None,
            disk: Default::default(),
            out: Actions::default(),
        };
        check_own_format(&core.local, &core.local.cluster)?;
        core.snapshot().map_or(Ok(()), |snapshot| check_own_format(&core.local, &snapshot.cluster))?;
        if let Some(snapshot) = replayed {
            core.local.cluster_history.push_front((snapshot.index, Arc::new(snapshot.cluster)));
        }
        core.peers.check_move(&core.local, &changed_members);
        core.plan_departure();
        core.peers.update_dialled_peers(&core.local, &mut core.out);
        core.program.check_support(&core.local, &core.pipeline, &mut core.requests, &mut core.out);
        core.checks.announce(&core.local, &mut core.out, &ClusterState::default(), log.cluster.index);
        core.repairs.announce(&core.local, &core.consensus, &mut core.out);
        core.set_releases(record_start(&core.local, &core.consensus));
        core.review_canary();
        Ok(core)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::test_cores::{command, founders, log, options, snapshot};

    /// The indexes of the snapshot and the stored membership are committed, even if the hard state lags
    /// behind (S7, commit at start).
    #[test]
    fn s7_a_start_believes_what_the_log_names_and_refuses_one_with_a_gap() {
        // Columns: commit index; snapshot; index of the stored members; first and last index;
        // entries read; commit index at the start.
        for (commit, snapshot_at, members, first, last, entries, expected) in [
            (12, 10, 12, 11, 20, (13, 20), Some(12)),
            (15, 10, 12, 11, 20, (13, 20), Some(15)),
            (5, 10, 12, 11, 20, (13, 20), Some(12)),
            (5, 12, 10, 11, 20, (11, 20), Some(12)),
            (5, 10, 10, 11, 10, (11, 10), Some(10)),
            // The end of the log is lost.
            (21, 10, 12, 11, 20, (13, 20), None),
            (5, 10, 21, 11, 20, (22, 20), None),
            // The beginning of the log is lost.
            (12, 10, 12, 12, 20, (13, 20), None),
            (12, 12, 10, 12, 20, (11, 20), None),
            // An entry in between is lost.
            (12, 10, 12, 11, 20, (13, 19), None),
        ] {
            let cluster = ClusterState::founding(&founders());
            let mut state = log(Some(snapshot(snapshot_at, 2, &cluster)), (members, cluster), last);
            (state.first_index, state.hard_state.commit) = (first, commit);
            state.terms = if last >= first { vec![(first, 2)] } else { vec![] };
            let entries: Vec<Entry> = (entries.0..=entries.1).map(command).collect();
            let started = Core::new(CoreOptions { entries, ..options(state) });
            let case = format!("{commit} {snapshot_at} {members} {first} {last}");
            match (started, expected) {
                (Ok(core), Some(expected)) => assert_eq!(core.positions().commit, expected, "{case}"),
                (Err(error), None) => assert_eq!(error.code, ErrorCode::CorruptData, "{case}: {error}"),
                (started, _) => panic!("{case}: {:?}", started.err()),
            }
        }
    }
}
