//! State machine versions (S22, versions): when a leader changes the active version, and what a node does if
//! its application does not support it.
//!
//! ```text
//!  asked for ──► leader: does every member know it? ─┬─ no ──► rejected, naming the members that do not
//!                                                    └─ yes ─► entry ──► each node: is it known here?
//!                                                                          ├─ yes ─► the state machine switches to that version
//!                                                                          └─ no ──► held back: stores, votes, transfers leadership
//! ```
//!
//! The check before the entry keeps the cluster available. The check after it keeps the data safe, even if a
//! member was restarted with different code in between.

use prost::Message as _;

use crate::known_bugs::{self, Bug};
use crate::log_cache::entry_context::{Context, EntryKind, Founding};
use crate::requests::operation::Operation;
use crate::requests::pending::{Pending, RequestState};
use crate::requests::propose::Proposed;
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::entry::Entry;
use crate::types::error::{Committed, Error, ErrorCode, Result};
use crate::types::log_state::SnapshotMeta;
use crate::types::machine_version::{knows, numbers, MachineVersion, MAX_KNOWN};
use crate::types::status::{Event, VersionStatus};
use crate::types::wire::{Hello, Verdict};
use crate::Core;

/// Tracks how this node's application relates to the cluster's state machine versions.
#[derive(Default)]
pub(crate) struct Program {
    /// The first index that the application cannot apply.
    stops_at: Option<u64>,
    /// The reason why it cannot. `None` unless the node is held back.
    held: Option<String>,
    /// Whether another node has announced versions. If so, a node whose application declares none announces
    /// the first version. Otherwise its handshake would look like that of an older release.
    heard: bool,
    /// The index and number of each version that appears in the log but is not active yet.
    ahead: Vec<(u64, u32)>,
    /// The term and number of the last change that this node proposed automatically.
    proposed: (u64, u32),
    /// Whether this node's state machine failed to switch to the active version. It keeps applying commands
    /// as before until the version is set again.
    machine_refused: bool,
}

impl Program {
    /// Starts with the versions that appear in these log entries.
    pub fn new(entries: &[Entry]) -> Self {
        let ahead = entries.iter().filter_map(|entry| Some((entry.index, named_by(entry)?))).collect();
        Program { ahead, ..Program::default() }
    }

    /// Forgets versions at or after this index, because their entries were removed from the log.
    pub fn overwritten_from(&mut self, index: u64) {
        self.ahead.retain(|(at, _)| *at < index);
    }
}

/// The version number that this entry activates, or bootstraps a cluster with.
fn named_by(entry: &Entry) -> Option<u32> {
    let version = match Context::of(entry)?.kind {
        EntryKind::SetVersion => MachineVersion::decode(entry.data.as_ref()).ok(),
        EntryKind::Founding => Founding::decode(entry.data.as_ref()).ok()?.version,
        _ => None,
    };
    version.map(|version| version.number)
}

fn refused(text: String) -> Error {
    Error::not_done(ErrorCode::Membership, text)
}

pub(crate) fn nodes(ids: &[NodeId]) -> String {
    let names: Vec<String> = ids.iter().map(NodeId::to_string).collect();
    format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, names.join(", "))
}

impl Core {
    // ---- what the application can apply

    /// The last index that may be passed to the state machine.
    pub(crate) fn applicable(&self) -> u64 {
        let unsupported = self.program.stops_at.filter(|_| !known_bugs::on(Bug::AppliesUnknownVersions));
        let limits = unsupported.map(|at| at.saturating_sub(1)).into_iter().chain(self.repair_barrier());
        limits.fold(self.core_applied, u64::min)
    }

    pub(crate) fn is_held_back(&self) -> bool {
        self.program.held.is_some()
    }

    pub(crate) fn held_back_because(&self) -> Option<String> {
        self.program.held.clone()
    }

    /// Returns the error for calls that need the state machine, if this node is held back.
    pub(crate) fn held_back(&self) -> Option<Error> {
        let why = self.program.held.as_ref()?;
        let text = format!(
            "node {} replicates and votes, but cannot serve requests: {why}; until then, use another member",
            self.id
        );
        Some(Error::not_done(ErrorCode::FormatTooNew, text))
    }

    /// Whether the application supports the version of this snapshot's state.
    pub(crate) fn can_restore(&self, meta: &SnapshotMeta) -> bool {
        meta.cluster.incarnation.is_empty() || knows(&self.config.versions, &meta.cluster.machine_version())
    }

    fn first_unknown(&self) -> Option<(u64, MachineVersion)> {
        let (known, cluster) = (&self.config.versions, &self.cluster);
        // The bootstrap entry determines a cluster's initial version.
        if cluster.incarnation.is_empty() || (known.is_empty() && cluster.machine_versions().is_empty()) {
            return None;
        }
        let next = self.pipeline.next_to_apply();
        let present = cluster.machine_version_at(next);
        if !knows(known, &present) {
            return Some((next, present));
        }
        let unknown = |version: &&MachineVersion| version.since >= next && !knows(known, version);
        cluster.machine_versions().iter().find(unknown).map(|version| (version.since, *version))
    }

    fn why_unknown(&self, version: &MachineVersion) -> String {
        let (known, number) = (&self.config.versions, version.number);
        let since = if version.since == 0 { String::new() } else { format!(" since index {}", version.since) };
        let here = numbers(known);
        if known.iter().any(|one| one.number == number) {
            return format!(
                "version {number} of the state machine is active{since}, but this application defines that \
                 version differently; run the same application as the other members. To change a Python class, raise its `version=`, \
                 and mark additions with `Since` or name the old class with `before=`"
            );
        }
        if number > known.last().map_or(1, |newest| newest.number) {
            return format!(
                "version {number} of the state machine is active{since}, but this application supports \
                 version {here}; run the new application on this node"
            );
        }
        format!(
            "this node must apply commands of version {number} of the state machine, but this application \
             supports version {here}; run one that also supports version {number} (for a Python class, mark \
             what the new version adds with `Since`, or keep the old class and name it with `before=`)"
        )
    }

    /// Recomputes how far the application can apply the log. Called whenever the cluster state or the state
    /// machine's next index changes.
    pub(crate) fn weigh_versions(&mut self) {
        if self.pipeline.is_replaced() {
            // The state machine's next index is not known until the snapshot is in the log.
            return;
        }
        let unknown = self.first_unknown();
        self.program.stops_at = unknown.map(|(at, _)| at);
        let why = unknown.map(|(_, version)| self.why_unknown(&version));
        if why == self.program.held {
            return;
        }
        self.program.held.clone_from(&why);
        let (Some(reason), Some((at, version))) = (why, unknown) else { return };
        self.out.events.push(Event::HeldBack { version: version.number, reason });
        self.end_calls_from(at);
    }

    /// Fails the calls that depend on the state machine applying entries at or after this index.
    fn end_calls_from(&mut self, at: u64) {
        let waits = |pending: &Pending| match (&pending.operation, pending.state) {
            (
                Operation::Command(_)
                | Operation::InSession(..)
                | Operation::Once(_)
                | Operation::OpenSession
                | Operation::CloseSession(_)
                | Operation::SetVersion(_),
                RequestState::Appended { index, .. },
            ) => index >= at,
            (Operation::Change(_) | Operation::ReserveId(_) | Operation::Transfer(_) | Operation::SetQuota(_), _) => {
                false
            }
            (Operation::BecomeMember { .. } | Operation::Snapshot | Operation::Verify | Operation::Repair(_), _) => {
                false
            }
            _ => true,
        };
        let Some(error) = self.held_back() else { return };
        let pending = self.requests.pending.iter().filter(|(_, pending)| waits(pending));
        let ended: Vec<(u64, Committed)> = pending.map(|(request, p)| (request, crate::requests::fate(p))).collect();
        for (request, committed) in ended {
            self.complete(request, Err(Error { committed, ..error.clone() }));
        }
    }

    // ---- version announcements

    /// Records the version in an entry that raft has just appended. From now on, this node ignores peers that
    /// announce no versions (S22, versions): an older release would skip the entry and continue in the
    /// previous version.
    pub(crate) fn note_named_version(&mut self, entry: &Entry) {
        if let Some(number) = named_by(entry) {
            let applied = self.core_applied;
            self.program.ahead.retain(|(index, _)| *index > applied);
            self.program.ahead.push((entry.index, number));
            self.greet_silent_peers_anew();
        }
    }

    /// The newest version that appears in the log, if any.
    fn named_version(&self) -> Option<u32> {
        let ahead =
            self.program.ahead.last().filter(|(index, _)| *index > self.core_applied).map(|(_, number)| *number);
        ahead.or_else(|| self.cluster.machine_versions().last().map(|version| version.number))
    }

    /// Forces a new handshake with peers that announced no versions. They are rejected if they still announce
    /// none.
    fn greet_silent_peers_anew(&mut self) {
        let silent = self.peers.infos.iter().filter(|(_, info)| info.versions.is_empty()).map(|(id, _)| *id);
        self.out.disconnect.extend(silent.collect::<Vec<_>>());
        self.out.hello_changed = true;
    }

    /// The versions to announce in this node's `Hello`. Empty if no node uses versions.
    pub(crate) fn told_versions(&self) -> Vec<MachineVersion> {
        let used = self.program.heard || self.named_version().is_some();
        match self.config.versions.is_empty() && used {
            true => vec![MachineVersion::FIRST],
            false => self.config.versions.clone(),
        }
    }

    /// Records that versions are in use if the `Hello` announces any.
    pub(crate) fn hear_versions(&mut self, hello: &Hello) {
        if !self.program.heard && !hello.versions.is_empty() {
            self.program.heard = true;
            self.out.hello_changed |= self.config.versions.is_empty();
        }
    }

    /// Rejects a peer that announces no versions while the log contains one. It may run a release that would
    /// ignore the versions in the log and in snapshots.
    pub(crate) fn check_versions(&self, hello: &Hello) -> (Verdict, String) {
        let Some(number) = self.named_version().filter(|_| hello.versions.is_empty()) else {
            return (Verdict::Accepted, String::new());
        };
        let peer = hello.node_id;
        let text = format!(
            "version {number} of the state machine is active, but node {peer} announces no versions, because \
             its application or raftify release is older; run the new application on that node"
        );
        (Verdict::Version, text)
    }

    /// Rejects a joining node whose application does not support the active version.
    pub(crate) fn check_joiner(&self, id: NodeId, versions: &[MachineVersion]) -> Result<()> {
        let in_force = self.cluster.machine_version();
        let used = !self.cluster.machine_versions().is_empty();
        if !used || self.cluster.member(id).is_some() || knows(versions, &in_force) {
            return Ok(());
        }
        let (number, theirs) = (in_force.number, numbers(versions));
        Err(refused(format!(
            "version {number} of the state machine is active, but node {id} supports version {theirs}; run \
             the new application on that node, then join again"
        ))
        .lasting())
    }

    /// The initial version of a new cluster: the newest one that this node and the other initial members
    /// support. `None` if there is none, in which case the cluster cannot be bootstrapped.
    pub(crate) fn founding_version<'a>(
        &self,
        others: impl Iterator<Item = &'a NodeId> + Clone,
    ) -> Option<MachineVersion> {
        let told = |id: &NodeId| self.peers.info(*id).map_or(&[][..], |info| &info.versions);
        let common = |version: &&MachineVersion| others.clone().all(|id| *id == self.id || knows(told(id), version));
        let own = match self.config.versions.as_slice() {
            [] => &[MachineVersion::FIRST],
            known => known,
        };
        own.iter().rev().find(common).copied()
    }

    /// Explains why the bootstrap is stuck, if the initial members are connected but have no state machine
    /// version in common.
    pub(crate) fn founders_without_version(&self) -> Option<String> {
        let unfounded = !self.initial.is_empty() && self.cluster.incarnation.is_empty();
        let heard = || self.founders_heard().map(|(id, _)| id);
        if !unfounded || self.founding_version(heard()).is_some() {
            return None;
        }
        let known = |id: &NodeId| self.peers.info(*id).map_or(&self.config.versions, |info| &info.versions);
        let named: Vec<String> =
            heard().map(|id| format!("node {id} supports version {}", numbers(known(id)))).collect();
        Some(format!(
            "cannot bootstrap the cluster: the initial members have no version of the state machine in common \
             (this node supports version {}, {}); run the same application on all of them",
            numbers(&self.config.versions),
            named.join(", ")
        ))
    }

    /// Records whether the state machine rejected the version that the log activated.
    pub(crate) fn machine_heard_version(&mut self, refused: bool) {
        self.program.machine_refused = refused;
    }

    // ---- changing the version

    /// Returns the version with this number if every member is available and supports it. Otherwise the error
    /// lists the members that block the change.
    fn check_change(&self, number: u32) -> Result<MachineVersion> {
        let present = self.cluster.machine_version();
        let next = present.number.saturating_add(1);
        if number != next && number != present.number {
            let step =
                if number > next { format!("the next one is {next}") } else { "versions cannot be downgraded".into() };
            let text = format!("version {} of the state machine is active, not {number}: {step}", present.number);
            return Err(refused(text).lasting());
        }
        let of = |known: &[MachineVersion]| known.iter().find(|version| version.number == number).copied();
        let own = of(&self.config.versions);
        if known_bugs::on(Bug::SetsVersionsUnasked) {
            return Ok(own.unwrap_or(MachineVersion { number, ..MachineVersion::FIRST }));
        }
        let patience = u64::try_from(self.config.election_timeout().as_micros()).unwrap_or(u64::MAX);
        let (mut away, mut older, mut others) = (Vec::new(), Vec::new(), Vec::new());
        for id in self.cluster.members().iter().map(|member| member.id) {
            let info = self.peers.info(id).filter(|info| self.now.saturating_sub(info.at) <= patience);
            let theirs = match info {
                _ if id == self.id => own,
                Some(info) => of(&info.versions),
                None => {
                    away.push(id);
                    continue;
                }
            };
            match (theirs, own) {
                (None, _) => older.push(id),
                (Some(theirs), Some(own)) if !theirs.is(&own) => others.push(id),
                _ => {}
            }
        }
        let version = own.filter(|_| older.is_empty() && away.is_empty() && others.is_empty());
        version.ok_or_else(|| {
            let mut why = Vec::new();
            if !older.is_empty() {
                let does = if older.len() == 1 { "does" } else { "do" };
                why.push(format!(
                    "{} {does} not support version {number} of the state machine; run the new application there",
                    nodes(&older)
                ));
            }
            if !others.is_empty() {
                let (nodes, id) = (nodes(&others), self.id);
                why.push(format!(
                    "{nodes} and node {id} define version {number} of the state machine differently; run the \
                     same application on all members"
                ));
            }
            if !away.is_empty() {
                why.push(format!(
                    "cannot reach {}, so its version is unknown; start it, or remove the member",
                    nodes(&away)
                ));
            }
            refused(why.join("; "))
        })
    }

    /// Appends the entry that activates a version. The active version may be set again, so that a state
    /// machine that failed to switch to it can retry.
    pub(crate) fn propose_version(&mut self, number: u32, node: NodeId, start: u64, sequence: u64) -> Result<Proposed> {
        if self.raw.raft.has_pending_conf()
            || self.cluster.is_joint()
            || !self.raw.raft.commit_to_current_term()
            || self.cluster.incarnation.is_empty()
        {
            // A member that is about to be added has not announced its versions yet.
            return Ok(Proposed::Later);
        }
        let is_in_force = number == self.cluster.machine_version().number;
        if is_in_force && self.cluster.machine_versions().is_empty() {
            return Ok(Proposed::Already);
        }
        let version = match self.check_change(number) {
            Err(_) if is_in_force && !self.program.machine_refused => return Ok(Proposed::Already),
            checked => checked?,
        };
        let context = self.context(EntryKind::SetVersion, node, start, sequence);
        let entry = Entry { data: version.encode_to_vec().into(), context, ..Entry::default() };
        match self.append(vec![entry]) {
            Some((index, term)) => {
                self.note_entry_for_all(index);
                Ok(Proposed::At(index, term))
            }
            None => Ok(Proposed::Later),
        }
    }

    /// Activates the entry's version. If another change came first and made the entry obsolete, it has no
    /// effect on any node. The caller gets its reply once the state machine has switched to the version.
    pub(crate) fn apply_version(&mut self, entry: &Entry, request: Option<u64>) {
        let Ok(version) = MachineVersion::decode(entry.data.as_ref()) else { return };
        let present = self.cluster.machine_version().number;
        if version.number == present.saturating_add(1) {
            let mut cluster = ClusterState::clone(&self.cluster);
            cluster.set_machine_version(MachineVersion { since: entry.index, ..version });
            self.set_cluster(entry.index, cluster);
            self.out.events.push(Event::VersionChanged { index: entry.index, version: version.number });
            self.greet_silent_peers_anew();
        }
        if let Some(request) = request.filter(|_| version.number != self.cluster.machine_version().number) {
            let error = refused(format!(
                "another change was committed first, so version {present} of the state machine stays active"
            ));
            self.complete(request, Err(error));
        }
    }

    /// Completes a request for an already active version once this node's state machine reaches this index.
    pub(crate) fn await_machine(&mut self, request: u64, index: u64) {
        if let Some(pending) = self.requests.pending.get_mut(request) {
            pending.state = RequestState::AwaitingEffect;
            self.reads.confirm(index, vec![request]);
            self.complete_applied_reads();
        }
    }

    // ---- the leader's periodic work

    /// Transfers leadership if this node is held back, and otherwise activates the next version if configured
    /// to. Called on every tick.
    pub(crate) fn tick_versions(&mut self) {
        if !self.is_leader() {
            return;
        }
        if self.is_held_back() {
            return self.hand_over_to_newer();
        }
        let (term, next) = (self.raw.raft.term, self.cluster.machine_version().number.saturating_add(1));
        let wants = self.config.activate_versions && self.config.versions.iter().any(|version| version.number == next);
        if wants && self.program.proposed != (term, next) && self.takes_proposals() {
            // No need to report a rejection: the status shows which members lack the version.
            if let Ok(Proposed::At(..)) = self.propose_version(next, self.id, self.start, u64::MAX) {
                self.program.proposed = (term, next);
            }
        }
    }

    fn hand_over_to_newer(&mut self) {
        let in_force = self.cluster.machine_version();
        let serves = |id: &NodeId| self.peers.info(*id).is_some_and(|info| knows(&info.versions, &in_force));
        let others: Vec<NodeId> = self.cluster.voters.iter().copied().filter(|id| !serves(id)).collect();
        self.hand_over(&others);
    }

    // ---- the status

    /// This node's view of the versions. `None` if no node uses versions.
    pub(crate) fn version_status(&self) -> Option<VersionStatus> {
        let told = self.told_versions();
        let plain = |known: &[MachineVersion]| known.iter().map(|version| version.number).collect::<Vec<_>>();
        (!told.is_empty()).then(|| {
            let present = self.cluster.machine_version();
            let others = self.cluster.members().iter().filter_map(|member| {
                let known = plain(&self.peers.info(member.id)?.versions);
                Some((member.id, if known.is_empty() { vec![1] } else { known }))
            });
            let known = others.chain([(self.id, plain(&told))]).collect();
            let refused = self.program.machine_refused;
            VersionStatus { in_force: present.number, since_index: present.since, known, refused }
        })
    }
}

/// The peer's versions that this node stores, truncated to the most that a correct node sends.
pub(crate) fn kept(hello: &Hello) -> Vec<MachineVersion> {
    hello.versions.iter().take(MAX_KNOWN).copied().collect()
}

#[cfg(test)]
#[path = "machine_versions_tests.rs"]
mod tests;
