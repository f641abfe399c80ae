//! The driver's output to the application: completions, events, log records, and the status that handles read.

use std::time::Duration;

use tokio::time::Instant;

use super::Driver;
use crate::Uid;
use crate::core::types::handover::{Handover, Reason};
use crate::error::{Committed, Error, ErrorCode};
use crate::request::{Completion, FIRST_INTERNAL_TOKEN, Reply};
use crate::status::{Event, Role, Status};
use crate::sys::locks::lock;
use crate::transport::MembersWire;
use crate::verification::{Difference, Group, ReplacedState};

/// How long the application may take no work before clients hear of it.
const BLOCKED_AFTER: Duration = Duration::from_millis(250);

/// Returns the log message for a difference between the members' states.
fn describe(Difference { label, index, groups }: &Difference) -> String {
    let group = |group: &Group| {
        let ids: Vec<String> = group.nodes.iter().map(u64::to_string).collect();
        format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, ids.join(", "))
    };
    let groups: Vec<String> = groups.iter().map(group).collect();
    let part = if label.is_empty() { String::new() } else { format!(" in {label}") };
    format!(
        "the members' states differ{part} at index {index}: {}. A node that differs from an agreeing majority is \
         held back, and the others may give different answers. If an upgraded node reports that its state is invalid, \
         roll it back. Otherwise fix the cause, decide which node is right, and run `raftify_cli repair ADDR --from NODE`",
        groups.join(" vs ")
    )
}

/// Returns the level, the target and the message with which an event is logged, or `None` if it is not logged.
fn log_line(event: &Event) -> Option<(slog::Level, &'static str, String)> {
    use slog::Level::{Error, Info, Warning};
    Some(match event {
        Event::LeaderChanged { term, leader_id: Some(leader) } => {
            (Info, "raft", format!("node {leader} is the leader in term {term}"))
        }
        Event::LeaderChanged { term, leader_id: None } => (Info, "raft", format!("no leader in term {term}")),
        Event::PeerRefused { reason, .. } if reason.starts_with("a cluster already exists") => {
            (Warning, "transport", reason.clone()) // it is about this node, and not about the peer
        }
        Event::PeerRefused { peer, reason } => (Warning, "transport", format!("node {peer}: {reason}")),
        Event::HeldBack { reason, .. } => {
            let text = format!("this node keeps replicating and voting, but serves no requests: {reason}");
            (Warning, "raft", text)
        }
        Event::VersionChanged { index, version } => {
            (Info, "raft", format!("version {version} of the state machine is active since index {index}"))
        }
        Event::DiskHung { millis } => {
            let text = format!(
                "a write has taken {millis} ms; until the disk responds, this node commits nothing and cannot lead"
            );
            (Error, "storage", text)
        }
        Event::SnapshotFailed { index, reason } => {
            (Error, "storage", format!("the snapshot at index {index} failed: {reason}"))
        }
        Event::SnapshotDamaged { index, stands_in, reason } => {
            let text = format!(
                "the snapshot at index {index} cannot be restored: {reason}; using the snapshot at \
                 index {stands_in} and the log after it instead"
            );
            (Error, "storage", text)
        }
        Event::StatesDiffer(difference) => (Error, "raft", describe(difference)),
        Event::StatesAgree { index } => (Info, "raft", format!("the members' states are equal again at index {index}")),
        Event::StateReplaced(ReplacedState { index, source, backup }) => {
            let text = format!(
                "this node gave up its state at index {index} for a snapshot from node {source} while the members' \
                 states differed. The previous state may be the right one, and is saved in {backup}. Check it, and \
                 then run `raftify_cli acknowledge ADDR`"
            );
            (Error, "raft", text)
        }
        Event::RepairStarted { index, source } => {
            let text = format!(
                "repair at index {index}: the state of node {source} replaces that of all other members; commands \
                 wait until it has"
            );
            (Warning, "raft", text)
        }
        Event::BackupSaved { index, path } => {
            (Warning, "storage", format!("repair at index {index}: this node's previous state is saved in {path}"))
        }
        Event::RepairFinished { index, source } => {
            (Info, "raft", format!("repair at index {index}: this node continues from the state of node {source}"))
        }
        _ => return None,
    })
}

impl Driver {
    /// Sends all waiting completions, then these events, to the sink.
    pub(super) fn emit_all(&mut self, events: Vec<Event>) {
        let completions = std::mem::take(&mut self.undelivered);
        self.complete(completions);
        for event in events {
            self.emit(event);
        }
    }

    pub(super) fn complete(&mut self, completions: Vec<Completion>) {
        if completions.is_empty() {
            return;
        }
        let mut outward = completions;
        // Completions with an internal token never go to the application, even if their waiter is gone.
        if !self.joins.is_empty() || outward.iter().any(|c| c.token >= FIRST_INTERNAL_TOKEN) {
            let (ours, theirs): (Vec<_>, Vec<_>) = outward.into_iter().partition(|c| c.token >= FIRST_INTERNAL_TOKEN);
            outward = theirs;
            for Completion { token, result } in ours {
                if let Some(answer) = self.waiters.remove(&token) {
                    let result = result.map_err(|error| self.for_a_client(error));
                    let _ = answer.send(result.map(|reply| self.with_path(reply)));
                }
            }
            for Completion { token, .. } in &outward {
                if let Some(task) = self.joins.remove(token) {
                    task.abort();
                }
            }
        }
        for completion in &mut outward {
            if let Ok(reply @ Reply::Snapshot(_)) = &mut completion.result {
                *reply = self.with_path(std::mem::replace(reply, Reply::Done));
            }
        }
        if !outward.is_empty() {
            self.sink.completions(outward);
        }
    }

    /// Redirects a client if this node's application is too old to serve the request, it withholds its state, or its
    /// disk is full. Another member can serve it.
    fn for_a_client(&self, error: Error) -> Error {
        let is_paused = error.code == ErrorCode::DiskFull && error.path.is_none();
        let is_held = error.code == ErrorCode::NotLeader && self.core.withholds_state();
        if !is_paused && !is_held && (error.code != ErrorCode::FormatTooNew || error.committed != Committed::No) {
            return error;
        }
        let leader = self.core.status().leader_id.filter(|id| *id != self.options.node_id);
        let known = leader.and_then(|id| Some((id, self.core.published_addrs().remove(&id)?)));
        let code = if error.committed == Committed::No { ErrorCode::NotLeader } else { ErrorCode::LeadershipLost };
        Error { code, leader: known, ..error }
    }

    /// Logs the failure of the disk and ends this node (S10, stop after a failed write).
    pub(super) fn disk_failed(&mut self, error: Error) {
        self.log(slog::Level::Error, "storage", || error.message.clone());
        self.core.fail(error);
    }

    fn with_path(&self, reply: Reply) -> Reply {
        match reply {
            Reply::Snapshot(mut info) => {
                if let Some(meta) = self.core.snapshot().filter(|m| m.index == info.index) {
                    info.path = self.shared.files.path(&meta).display().to_string();
                }
                Reply::Snapshot(info)
            }
            other => other,
        }
    }

    pub(super) fn log_handover(&self, handover: Handover) {
        let level = match handover.reason {
            Reason::Priority | Reason::InheritedBacklog => slog::Level::Info,
            // These problems have their own messages.
            Reason::HungDisk
            | Reason::ShortDisk
            | Reason::MissingVersion
            | Reason::InvalidState
            | Reason::FailedRepair => slog::Level::Info,
            _ => slog::Level::Warning,
        };
        self.log(level, "raft", || handover.to_string());
    }

    /// Logs an event, and sends it to the sink.
    pub(super) fn emit(&self, event: Event) {
        if let Some((level, target, message)) = log_line(&event) {
            self.log(level, target, || message);
        }
        self.sink.event(event);
    }

    /// Whether the application has stopped taking work, or `None` if the sink cannot tell.
    fn is_program_blocked(&self) -> Option<bool> {
        self.sink.reports_untaken().then(|| self.core.application_wait() >= BLOCKED_AFTER)
    }

    fn members_for_clients(&self, status: &Status) -> MembersWire {
        let addrs = self.core.published_addrs();
        let leads = status.leader_id == Some(self.options.node_id);
        let leader = status.leader_id.filter(|_| !leads).and_then(|id| addrs.get(&id));
        let config = &self.options.config;
        let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        MembersWire {
            addrs: addrs.values().cloned().collect(),
            term: status.term,
            leads,
            leader: leader.cloned().unwrap_or_default(),
            cluster: self.core.incarnation().map(Uid::to_bytes).unwrap_or_default(),
            paused: self.pause.is_announced(),
            blocked: self.is_program_blocked(),
            forwarding: Some(self.core.is_forwarding()),
            removed: status.role == Role::Removed,
            election_timeout_ms: millis(config.election_timeout()),
            heartbeat_interval_ms: millis(config.heartbeat_interval()),
        }
    }

    /// Updates the status that handles read. Log positions are updated on every turn. The full status, including
    /// members and peers, is updated after a change or every 200 ms.
    pub(super) fn publish(&mut self) {
        let now = Instant::now();
        let at = self.core.positions();
        if let Some(took) = self.commit_timer.look(&at, self.options.node_id, now) {
            self.shared.durations.commit.observe(took);
        }
        let is_paused = self.options.config.machine_paused
            || self.core.disk.is_behind()
            || self.core.is_stopping()
            || self.core.is_catching_up();
        self.status_due |= self.pause.update(is_paused, at.commit, at.applied);
        let mut status = lock(&self.shared.status);
        let cluster = self.core.incarnation();
        // Announce the cluster's incarnation to clients before answering any request in it.
        let founded = cluster != self.announced_cluster;
        let format = self.core.cluster().format();
        let upgraded = format.number > status.format.as_ref().map_or(1, |published| published.active);
        status.quota = self.core.quota_status();
        if self.status_due || founded || upgraded || now.duration_since(self.status_at) > Duration::from_millis(200) {
            (self.status_due, self.announced_cluster) = (false, cluster);
            self.status_at = now;
            *status = self.core.status();
            status.failing_tasks = self.tasks.failing(&status);
            self.core.failing_tasks.clone_from(&status.failing_tasks);
            self.transport.set_members(self.members_for_clients(&status));
        } else {
            status.term = at.term;
            status.leader_id = (at.leader != 0).then_some(at.leader);
            status.last_index = at.last;
            status.commit_index = at.commit;
            status.applied_index = at.applied;
            status.snapshot_index = at.snapshot;
        }
        drop(status);
        if upgraded {
            self.log(slog::Level::Info, "raft", || {
                format!("library format {} is active since index {}", format.number, format.since)
            });
        }
    }
}
