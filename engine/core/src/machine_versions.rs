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

use crate::actions::Actions;
use crate::admin::AdminCommand;
use crate::apply::pipeline::ApplyPipeline;
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::library_format::is_format_due;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::repair::repair_barrier;
use crate::requests::leader_transfer::Transfers;
use crate::requests::operation::Operation;
use crate::requests::pending::{Pending, RequestState};
use crate::requests::propose::{Planned, Proposed};
use crate::requests::Requests;
use crate::switch::{blocker, is_switching, is_version_before_switch, SwitchEntry};
use crate::types::cluster::NodeId;
use crate::types::entry::Entry;
use crate::types::entry_context::{Context, EntryKind, Founding};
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

/// Whether the application supports the version of this snapshot's state.
pub(crate) fn can_restore(local: &Local, meta: &SnapshotMeta) -> bool {
    meta.cluster.incarnation.is_empty() || can_hold(local, &meta.cluster.machine_version())
}

/// Whether the application can have a state of this version, even if it cannot apply the version's commands.
fn can_hold(local: &Local, version: &MachineVersion) -> bool {
    knows(&local.config.versions, version) || is_version_before_switch(local, version)
}

/// Whether the application can hold the active version's state, but needs the switch to run commands (S35, switch).
pub(crate) fn needs_switch(local: &Local) -> bool {
    let active = local.cluster.machine_version();
    is_version_before_switch(local, &active)
        && !knows(&local.config.versions, &active)
        && !local.cluster.incarnation.is_empty()
}

fn first_unknown(local: &Local, pipeline: &ApplyPipeline) -> Option<(u64, MachineVersion)> {
    let (known, cluster) = (&local.config.versions, &local.cluster);
    // The bootstrap entry determines a cluster's initial version.
    if cluster.incarnation.is_empty() || (known.is_empty() && cluster.machine_versions().is_empty()) {
        return None;
    }
    let next = pipeline.next_to_apply();
    let present = cluster.machine_version_at(next);
    if !can_hold(local, &present) || pipeline.is_at_unsupported_command() {
        return Some((next, present));
    }
    let unknown = |version: &&MachineVersion| version.since >= next && !can_hold(local, version);
    cluster.machine_versions().iter().find(unknown).map(|version| (version.since, *version))
}

fn why_unknown(local: &Local, version: &MachineVersion) -> String {
    let (known, number) = (&local.config.versions, version.number);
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

/// Fails the calls that depend on the state machine applying entries at or after this index.
fn end_calls_from(local: &Local, program: &Program, requests: &mut Requests, at: u64) {
    let waits = |pending: &Pending| match (&pending.operation, pending.state) {
        (Operation::Change(_) | Operation::ReserveId(_) | Operation::Transfer(_), _) => false,
        (Operation::BecomeMember { .. } | Operation::Snapshot, _) => false,
        (Operation::Admin(command), _) if !command.needs_machine() => false,
        (_, RequestState::Appended { index, .. }) => index >= at,
        _ => true,
    };
    let Some(error) = program.held_back(local) else { return };
    let pending = requests.pending.iter().filter(|(_, pending)| waits(pending));
    let ended: Vec<(u64, Committed)> = pending.map(|(request, p)| (request, crate::requests::fate(p))).collect();
    for (request, committed) in ended {
        requests.complete(request, Err(Error { committed, ..error.clone() }));
    }
}

/// Rejects a joining node whose application does not support the active version.
pub(crate) fn check_joiner(local: &Local, id: NodeId, versions: &[MachineVersion]) -> Result<()> {
    let in_force = local.cluster.machine_version();
    let used = !local.cluster.machine_versions().is_empty();
    if !used || local.cluster.member(id).is_some() || knows(versions, &in_force) {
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
    local: &Local,
    peers: &PeerTable,
    others: impl Iterator<Item = &'a NodeId> + Clone,
) -> Option<MachineVersion> {
    let told = |id: &NodeId| peers.info(*id).map_or(&[][..], |info| &info.versions);
    let common = |version: &&MachineVersion| others.clone().all(|id| *id == local.id || knows(told(id), version));
    let own = match local.config.versions.as_slice() {
        [] => &[MachineVersion::FIRST],
        known => known,
    };
    own.iter().rev().find(common).copied()
}

/// Explains why the bootstrap is stuck, if the initial members are connected but have no state machine
/// version in common.
pub(crate) fn founders_without_version(local: &Local, peers: &PeerTable) -> Option<String> {
    let unfounded = !local.initial.is_empty() && local.cluster.incarnation.is_empty();
    let heard = || peers.founders_heard(local).map(|(id, _)| id);
    if !unfounded || founding_version(local, peers, heard()).is_some() {
        return None;
    }
    let known = |id: &NodeId| peers.info(*id).map_or(&local.config.versions, |info| &info.versions);
    let named: Vec<String> = heard().map(|id| format!("node {id} supports version {}", numbers(known(id)))).collect();
    Some(format!(
        "cannot bootstrap the cluster: the initial members have no version of the state machine in common \
         (this node supports version {}, {}); run the same application on all of them",
        numbers(&local.config.versions),
        named.join(", ")
    ))
}

/// Returns the version with this number if every member is available and supports it. Otherwise the error
/// lists the members that block the change.
fn check_change(local: &Local, peers: &PeerTable, number: u32) -> Result<MachineVersion> {
    let present = local.cluster.machine_version();
    let next = present.number.saturating_add(1);
    if number != next && number != present.number {
        let step =
            if number > next { format!("the next one is {next}") } else { "versions cannot be downgraded".into() };
        let text = format!("version {} of the state machine is active, not {number}: {step}", present.number);
        return Err(refused(text).lasting());
    }
    check_members(local, peers, number)
}

/// The part of [`check_change`] that concerns the members.
pub(crate) fn check_members(local: &Local, peers: &PeerTable, number: u32) -> Result<MachineVersion> {
    let of = |known: &[MachineVersion]| known.iter().find(|version| version.number == number).copied();
    let own = of(&local.config.versions);
    if known_bugs::on(Bug::SetsVersionsUnasked) {
        return Ok(own.unwrap_or(MachineVersion { number, ..MachineVersion::FIRST }));
    }
    let patience = u64::try_from(local.config.election_timeout().as_micros()).unwrap_or(u64::MAX);
    let (mut away, mut older, mut others) = (Vec::new(), Vec::new(), Vec::new());
    for id in local.cluster.members().iter().map(|member| member.id) {
        let info = peers.info(id).filter(|info| local.now.saturating_sub(info.at) <= patience);
        let theirs = match info {
            _ if id == local.id => own,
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
            let (nodes, id) = (nodes(&others), local.id);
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

fn hand_over_to_newer(local: &Local, consensus: &mut Consensus, peers: &PeerTable, transfers: &mut Transfers) {
    let in_force = local.cluster.machine_version();
    let serves = |id: &NodeId| peers.info(*id).is_some_and(|info| knows(&info.versions, &in_force));
    let others: Vec<NodeId> = local.cluster.voters.iter().copied().filter(|id| !serves(id)).collect();
    transfers.hand_over(local, consensus, peers, &others);
}

impl Program {
    pub(crate) fn is_held_back(&self) -> bool {
        self.held.is_some()
    }

    pub(crate) fn held_back_because(&self, local: &Local) -> Option<String> {
        self.held.clone().or_else(|| {
            let why = needs_switch(local).then(|| why_unknown(local, &local.cluster.machine_version()))?;
            Some(format!("{why}. Or start every member, and the cluster switches to this application's version"))
        })
    }

    /// Returns the error for calls that need the state machine, if this node is held back.
    pub(crate) fn held_back(&self, local: &Local) -> Option<Error> {
        let why = self.held.as_ref()?;
        let text = format!(
            "node {} replicates and votes, but cannot serve requests: {why}; until then, use another member",
            local.id
        );
        Some(Error::not_done(ErrorCode::FormatTooNew, text))
    }

    /// Recomputes how far the application can apply the log. Called whenever the cluster state or the state
    /// machine's next index changes.
    pub(crate) fn check_support(
        &mut self,
        local: &Local,
        pipeline: &ApplyPipeline,
        requests: &mut Requests,
        out: &mut Actions,
    ) {
        if pipeline.is_replaced() {
            // The state machine's next index is not known until the snapshot is in the log.
            return;
        }
        let unknown = first_unknown(local, pipeline);
        self.stops_at = unknown.map(|(at, _)| at);
        let why = unknown.map(|(_, version)| why_unknown(local, &version));
        if why == self.held {
            return;
        }
        self.held.clone_from(&why);
        let (Some(reason), Some((at, version))) = (why, unknown) else { return };
        out.events.push(Event::HeldBack { version: version.number, reason });
        end_calls_from(local, self, requests, at);
    }

    /// Records the version in an entry that raft has just appended. From now on, this node ignores peers that
    /// announce no versions (S22, versions): an older release would skip the entry and continue in the
    /// previous version.
    pub(crate) fn note_named_version(&mut self, local: &Local, peers: &PeerTable, out: &mut Actions, entry: &Entry) {
        if let Some(number) = named_by(entry) {
            let applied = local.core_applied;
            self.ahead.retain(|(index, _)| *index > applied);
            self.ahead.push((entry.index, number));
            peers.disconnect_without_versions(out);
        }
    }

    /// The newest version that appears in the log, if any.
    fn named_version(&self, local: &Local) -> Option<u32> {
        let ahead = self.ahead.last().filter(|(index, _)| *index > local.core_applied).map(|(_, number)| *number);
        ahead.or_else(|| local.cluster.machine_versions().last().map(|version| version.number))
    }

    /// The versions to announce in this node's `Hello`. Empty if no node uses versions.
    pub(crate) fn told_versions(&self, local: &Local) -> Vec<MachineVersion> {
        let used = self.heard || self.named_version(local).is_some();
        match local.config.versions.as_slice() {
            [] if used => vec![MachineVersion::FIRST],
            // The last one is the switch's, which must wait for this node's checks (S35, switch).
            [earlier @ .., _] if !earlier.is_empty() && blocker(local).is_some() => earlier.to_vec(),
            versions => versions.to_vec(),
        }
    }

    /// Records that versions are in use if the `Hello` announces any.
    pub(crate) fn hear_versions(&mut self, local: &Local, out: &mut Actions, hello: &Hello) {
        if !self.heard && !hello.versions.is_empty() {
            self.heard = true;
            out.hello_changed |= local.config.versions.is_empty();
        }
    }

    /// Rejects a peer that announces no versions while the log contains one. It may run a release that would
    /// ignore the versions in the log and in snapshots.
    pub(crate) fn check_versions(&self, local: &Local, hello: &Hello) -> (Verdict, String) {
        let Some(number) = self.named_version(local).filter(|_| hello.versions.is_empty()) else {
            return (Verdict::Accepted, String::new());
        };
        let peer = hello.node_id;
        let text = format!(
            "version {number} of the state machine is active, but node {peer} announces no versions, because \
             its application or raftify release is older; run the new application on that node"
        );
        (Verdict::Version, text)
    }

    /// Records whether the state machine rejected the version that the log activated.
    pub(crate) fn machine_heard_version(&mut self, refused: bool) {
        self.machine_refused = refused;
    }

    /// Plans the entry that activates a version. The active version may be set again, so that a state
    /// machine that failed to switch to it can retry.
    pub(crate) fn plan_version(
        &self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        number: u32,
    ) -> Result<Planned> {
        if consensus.has_pending_conf()
            || local.cluster.is_joint()
            || !consensus.has_committed_in_term()
            || local.cluster.incarnation.is_empty()
        {
            // A member that is about to be added has not announced its versions yet.
            return Ok(Planned::Later);
        }
        if is_format_due(local, peers) {
            // The version may depend on that format.
            return Ok(Planned::Later);
        }
        let is_in_force = number == local.cluster.machine_version().number;
        if number != 0 && number == local.config.switch_version && !is_in_force {
            let text = format!(
                "version {number} is activated automatically, once every member supports it and their states agree"
            );
            return Err(refused(text).lasting());
        }
        if is_in_force && local.cluster.machine_versions().is_empty() {
            return Ok(Planned::Already);
        }
        let version = match check_change(local, peers, number) {
            Err(_) if is_in_force && !self.machine_refused => return Ok(Planned::Already),
            checked => checked?,
        };
        Ok(Planned::Entry(version.encode_to_vec()))
    }

    /// This node's view of the versions. `None` if no node uses versions.
    pub(crate) fn version_status(&self, local: &Local, peers: &PeerTable) -> Option<VersionStatus> {
        let told = self.told_versions(local);
        let plain = |known: &[MachineVersion]| known.iter().map(|version| version.number).collect::<Vec<_>>();
        (!told.is_empty()).then(|| {
            let present = local.cluster.machine_version();
            let others = local.cluster.members().iter().filter_map(|member| {
                let known = plain(&peers.info(member.id)?.versions);
                Some((member.id, if known.is_empty() { vec![1] } else { known }))
            });
            let known = others.chain([(local.id, plain(&told))]).collect();
            let refused = self.machine_refused;
            VersionStatus { in_force: present.number, since_index: present.since, known, refused }
        })
    }
}

impl PeerTable {
    /// Forces a new handshake with peers that announced no versions. They are rejected if they still announce
    /// none.
    fn disconnect_without_versions(&self, out: &mut Actions) {
        let silent = self.infos.iter().filter(|(_, info)| info.versions.is_empty()).map(|(id, _)| *id);
        out.disconnect.extend(silent.collect::<Vec<_>>());
        out.hello_changed = true;
    }
}

impl Core {
    /// The last index that may be passed to the state machine.
    pub(crate) fn applicable(&self) -> u64 {
        let unsupported = self.program.stops_at.filter(|_| !known_bugs::on(Bug::AppliesUnknownVersions));
        let limits = unsupported.map(|at| at.saturating_sub(1)).into_iter().chain(repair_barrier(
            &self.local,
            &self.consensus,
            &self.pipeline,
            &self.snapshots,
        ));
        limits.fold(self.local.core_applied, u64::min)
    }

    /// Activates the entry's version. If another change came first and made the entry obsolete, it has no
    /// effect on any node. The caller gets its reply once the state machine has switched to the version.
    pub(crate) fn apply_version(&mut self, entry: &Entry) -> Result<()> {
        let Ok(version) = MachineVersion::decode(entry.data.as_ref()) else { return Ok(()) };
        let (index, present) = (entry.index, self.local.cluster.machine_version().number);
        let copy_index = SwitchEntry::decode(entry.data.as_ref()).ok().and_then(|switch| switch.copy_index);
        if let Some(copied @ 1..) = copy_index {
            // A later repair has superseded the copy, unless this holds.
            if is_switching(&self.local.cluster) && copied == self.local.cluster.repair_index() {
                self.change_cluster(index, |cluster| cluster.copy_index = copy_index);
            }
        } else if version.number == present.saturating_add(1) || (copy_index.is_some() && version.number > present) {
            self.change_cluster(index, |cluster| {
                cluster.set_machine_version(MachineVersion { since: index, ..version });
                cluster.copy_index = copy_index.or(cluster.copy_index);
            });
            self.out.events.push(Event::VersionChanged { index, version: version.number });
            self.peers.disconnect_without_versions(&mut self.out);
        } else if version.number != present {
            return Err(refused(format!(
                "another change was committed first, so version {present} of the state machine stays active"
            )));
        }
        Ok(())
    }

    /// Transfers leadership if this node is held back, and otherwise activates the next version if configured
    /// to. Called on every tick.
    pub(crate) fn tick_versions(&mut self) {
        if !self.consensus.is_leader() {
            return;
        }
        if self.program.is_held_back() || needs_switch(&self.local) {
            return hand_over_to_newer(&self.local, &mut self.consensus, &self.peers, &mut self.transfers);
        }
        let (term, next) = (self.consensus.term(), self.local.cluster.machine_version().number.saturating_add(1));
        let wants = self.local.config.activate_versions
            && next != self.local.config.switch_version
            && self.local.config.versions.iter().any(|version| version.number == next);
        if wants && self.program.proposed != (term, next) && self.takes_proposals() {
            // No need to report a rejection: the status shows which members lack the version.
            if let Ok(Proposed::At(..)) =
                self.propose_admin(AdminCommand::SetVersion(next), self.local.origin(u64::MAX))
            {
                self.program.proposed = (term, next);
            }
        }
    }
}

/// The peer's versions that this node stores, truncated to the most that a correct node sends.
pub(crate) fn kept(hello: &Hello) -> Vec<MachineVersion> {
    hello.versions.iter().take(MAX_KNOWN).copied().collect()
}

#[cfg(test)]
#[path = "machine_versions_tests.rs"]
mod tests;
