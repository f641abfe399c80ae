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
use crate::apply::pipeline::ApplyPipeline;
use crate::compatibility::{can_hold, needs_switch, switch_blocker};
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::library_format::is_format_due;
use crate::local::Local;
use crate::own_entries::Planned;
use crate::peers::table::PeerTable;
use crate::requests::Requests;
use crate::types::cluster::NodeId;
use crate::types::entry::Entry;
use crate::types::entry_context::{Context, Founding};
use crate::types::entry_kind::EntryKind;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::ids::nodes;
use crate::types::machine_version::{MAX_KNOWN, MachineVersion, knows, numbers};
use crate::types::status::{Event, VersionStatus};
use crate::types::wire::Hello;

/// Tracks how this node's application relates to the cluster's state machine versions.
#[derive(Default)]
pub(crate) struct Program {
    /// The first index that the application cannot apply.
    stops_at: Option<u64>,
    /// The reason why it cannot.
    held: Option<String>,
    /// Why the node is held back although it may support the version (S25, state digests; S48, canary).
    invalid_state: Option<String>,
    /// Whether another node has announced versions. If so, a node whose application declares none announces
    /// the first version. Otherwise its peers would reject it.
    heard: bool,
    /// The index and number of each version that appears in the log but is not active yet.
    ahead: Vec<(u64, u32)>,
    /// The term and number of the last change that this node proposed automatically.
    pub proposed: (u64, u32),
    /// Whether this node's state machine failed to switch to the active version. It keeps applying commands
    /// as before until the version is set again.
    machine_refused: bool,
}

/// The version that this entry activates, or bootstraps a cluster with.
pub(crate) fn version_named_by(entry: &Entry) -> Option<MachineVersion> {
    match Context::of(entry)?.kind {
        EntryKind::SetVersion => MachineVersion::decode(entry.data.as_ref()).ok(),
        EntryKind::Founding => Founding::decode(entry.data.as_ref()).ok()?.version,
        _ => None,
    }
}

pub(crate) fn refused(text: String) -> Error {
    Error::not_done(ErrorCode::Membership, text)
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
         what the new version adds with `Since`, or keep the old class and name it with `before=`; a \
         `Datastore` needs a new `version=` only for a migration, so otherwise keep version {number})"
    )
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

/// Rejects a new version during an alarm, because its activation ends the option to roll back.
pub(crate) fn check_no_alarm(local: &Local, peers: &PeerTable, number: u32) -> Result<()> {
    let is_next = number == local.cluster.machine_version().number.saturating_add(1);
    let first = local.cluster.checks.as_ref().and_then(|checks| checks.differences.first());
    let is_invalid = |id: &NodeId| if *id == local.id { local.withholds_state() } else { peers.has_invalid_state(*id) };
    let alarm = match (first, local.cluster.member_ids().find(is_invalid)) {
        _ if !is_next || number == local.config.switch_version => return Ok(()),
        (Some(difference), _) => format!("the members' states differ in {}", difference.label),
        (None, Some(id)) => format!("the state of node {id} is invalid"),
        (None, None) => return Ok(()),
    };
    let text = format!(
        "version {number} was not activated, because {alarm}, and no node can be rolled back \
         afterwards. Roll back the release that caused this, or run `raftify_cli repair ADDR --from NODE`, and check the \
         result with `raftify_cli verify ADDR`. To activate it anyway, run `raftify_cli version set ADDR {number} --force`, \
         or pass force=True to set_version"
    );
    Err(refused(text).lasting())
}

/// The part of [`check_change`] that concerns the members.
pub(crate) fn check_members(local: &Local, peers: &PeerTable, number: u32) -> Result<MachineVersion> {
    let of = |known: &[MachineVersion]| known.iter().find(|version| version.number == number).copied();
    let own = of(&local.config.versions);
    if known_bugs::on(Bug::SetsVersionsUnasked) {
        return Ok(own.unwrap_or(MachineVersion { number, ..MachineVersion::FIRST }));
    }

    let (mut away, mut older, mut others) = (Vec::new(), Vec::new(), Vec::new());
    for id in local.cluster.member_ids() {
        let info = peers.info(id).filter(|info| local.is_recent(info.at));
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
                 same application on all members (for a datastore, with the same defaults)"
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

/// The voters that are not known to support the active version, or whose state is invalid.
pub(crate) fn held_back_voters(local: &Local, peers: &PeerTable) -> Vec<NodeId> {
    let in_force = local.cluster.machine_version();
    let serves = |id: &NodeId| peers.info(*id).is_some_and(|info| knows(&info.versions, &in_force));
    local.cluster.voters.iter().copied().filter(|id| !serves(id) || peers.has_invalid_state(*id)).collect()
}

impl Program {
    /// Starts with the versions that appear in these log entries.
    pub fn new(entries: &[Entry]) -> Self {
        let ahead = entries.iter().filter_map(|entry| Some((entry.index, version_named_by(entry)?.number))).collect();
        Program { ahead, ..Program::default() }
    }

    /// Forgets versions at or after this index, because their entries were removed from the log.
    pub fn overwritten_from(&mut self, index: u64) {
        self.ahead.retain(|(at, _)| *at < index);
    }

    pub(crate) fn is_held_back(&self) -> bool {
        self.lacks_version() || self.invalid_state.is_some()
    }

    pub(crate) fn lacks_version(&self) -> bool {
        self.held.is_some()
    }

    fn reason(&self) -> Option<&String> {
        self.held.as_ref().or(self.invalid_state.as_ref())
    }

    /// Holds this node back for this reason, or ends that.
    pub(crate) fn set_invalid_state(
        &mut self,
        local: &Local,
        pipeline: &ApplyPipeline,
        requests: &mut Requests,
        out: &mut Actions,
        reason: Option<String>,
    ) {
        let before = std::mem::replace(&mut self.invalid_state, reason.clone());
        let Some(reason) = reason.filter(|_| before.is_none()) else { return };
        out.events.push(Event::HeldBack { version: local.cluster.machine_version().number, reason });
        if let Some(error) = self.held_back(local) {
            requests.end_calls_from(pipeline.next_to_apply(), &error);
        }
    }

    /// The last index that the application can apply.
    pub(crate) fn last_supported_index(&self) -> u64 {
        let stops_at = self.stops_at.filter(|_| !known_bugs::on(Bug::AppliesUnknownVersions));
        stops_at.map_or(u64::MAX, |at| at.saturating_sub(1))
    }

    pub(crate) fn held_back_because(&self, local: &Local) -> Option<String> {
        self.reason().cloned().or_else(|| {
            let why = needs_switch(local).then(|| why_unknown(local, &local.cluster.machine_version()))?;
            Some(format!("{why}. Or start every member, and the cluster switches to this application's version"))
        })
    }

    /// Returns the error for calls that need the state machine, if this node is held back.
    pub(crate) fn held_back(&self, local: &Local) -> Option<Error> {
        let why = self.reason()?;
        let text = format!(
            "node {} replicates and votes, but cannot serve requests: {why}; until then, use another member",
            local.id
        );
        // After `NotLeader`, a client tries another member.
        let code = if self.lacks_version() { ErrorCode::FormatTooNew } else { ErrorCode::NotLeader };
        Some(Error::not_done(code, text))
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
        if let Some(error) = self.held_back(local) {
            requests.end_calls_from(at, &error);
        }
    }

    /// Records the version in an entry that raft has just appended. From now on, this node ignores peers that
    /// announce no versions (S22, versions), so that it knows which ones each member supports.
    pub(crate) fn note_named_version(&mut self, local: &Local, peers: &PeerTable, out: &mut Actions, entry: &Entry) {
        if let Some(MachineVersion { number, .. }) = version_named_by(entry) {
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
    pub(crate) fn announced_versions(&self, local: &Local) -> Vec<MachineVersion> {
        let used = self.heard || self.named_version(local).is_some();
        match local.config.versions.as_slice() {
            [] if used => vec![MachineVersion::FIRST],
            // The last one is the switch's, which must wait for this node's checks (S35, switch).
            [earlier @ .., _] if !earlier.is_empty() && switch_blocker(local).is_some() => earlier.to_vec(),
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

    /// Rejects a peer that announces no versions while the log contains one. The response tells the peer that versions
    /// are in use, so its next handshake announces them.
    pub(crate) fn check_versions(&self, local: &Local, hello: &Hello) -> Option<String> {
        let number = self.named_version(local).filter(|_| hello.versions.is_empty())?;
        let peer = hello.node_id;
        Some(format!(
            "version {number} of the state machine is active, but node {peer} announces no versions, because \
             its application or raftify release is older; run the new application on that node"
        ))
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
        let told = self.announced_versions(local);
        let plain = |known: &[MachineVersion]| known.iter().map(|version| version.number).collect::<Vec<_>>();
        (!told.is_empty()).then(|| {
            let present = local.cluster.machine_version();
            let others = local.cluster.members().iter().filter_map(|member| {
                let known = plain(&peers.info(member.id)?.versions);
                Some((member.id, if known.is_empty() { vec![1] } else { known }))
            });
            let known = others.chain([(local.id, plain(&told))]).collect();
            let refused = self.machine_refused;
            let latest = local.cluster.machine_versions().iter().rev().take(MAX_KNOWN);
            let hashes = latest.map(|version| (version.since, format!("{:016x}", version.hash))).collect();
            VersionStatus { in_force: present.number, since_index: present.since, known, hashes, refused }
        })
    }
}

#[cfg(test)]
#[path = "machine_versions_tests.rs"]
mod tests;
