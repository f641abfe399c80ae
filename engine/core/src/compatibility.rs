//! What this node can run: the library formats (S24, library format) and state machine versions (S22, versions) that it
//! supports, and its readiness for the switch (S35, switch).

use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::log_state::SnapshotMeta;
use crate::types::machine_version::{MachineVersion, SWITCH_FORMAT, knows};

/// The library formats of a node's state machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AnnouncedFormats {
    /// The newest format that it can apply.
    pub supported: u32,
    /// The newest format that it wants activated, at most `supported`.
    pub requested: u32,
}

impl AnnouncedFormats {
    /// Either number is 0 if it was not set.
    pub fn new(supported: u32, requested: u32) -> Self {
        let supported = supported.max(1);
        Self { supported, requested: if requested == 0 { supported } else { requested.min(supported) } }
    }

    /// This node's formats. The switch's format ends the option to roll back, so it waits for the checks (S35, switch).
    pub fn of(local: &Local) -> Self {
        let own = Self::new(local.config.format, local.config.requested_format);
        let limit = if switch_blocker(local).is_some() { SWITCH_FORMAT.saturating_sub(1) } else { u32::MAX };
        Self { requested: own.requested.min(limit), ..own }
    }
}

/// Explains why a node that supports formats up to `supported` cannot be a member.
fn unsupported(node: NodeId, supported: u32, active: u32) -> String {
    format!(
        "the cluster uses library format {active}, but node {node} only supports format {}; run the same application and raftify release \
         on node {node} as on the other members (the format cannot be downgraded)",
        supported.max(1)
    )
}

/// The error that stops a node which does not support the active format.
pub(crate) fn format_too_new(node: NodeId, supported: u32, active: u32) -> Error {
    Error::unknown(ErrorCode::FormatTooNew, unsupported(node, supported, active))
}

/// The error that stops this node at an entry that only a newer release can apply. Nothing from that entry on counts
/// as applied, so the node resumes there after an upgrade.
pub(crate) fn entry_too_new(index: u64) -> Error {
    let message = format!(
        "the entry at index {index} was written by a newer version of raftify, and this version cannot \
         apply it; upgrade this node and restart it"
    );
    Error::unknown(ErrorCode::FormatTooNew, message).with_index(index)
}

/// Fails if this node does not support the format of a stored or received cluster state.
pub(crate) fn check_own_format(local: &Local, cluster: &ClusterState) -> Result<()> {
    match cluster.format().number {
        active if active > local.config.format => Err(format_too_new(local.id, local.config.format, active)),
        _ => Ok(()),
    }
}

/// Fails if another node, which supports formats up to `supported`, lacks the active one.
pub(crate) fn check_peer_format(local: &Local, peer: NodeId, supported: u32) -> Result<()> {
    let active = local.cluster.format().number;
    if active <= supported.max(1) || known_bugs::on(Bug::AcceptsOlderFormats) {
        return Ok(());
    }
    Err(Error::not_done(ErrorCode::Membership, unsupported(peer, supported, active)).lasting())
}

/// Whether the application supports the version of this snapshot's state.
pub(crate) fn can_restore(local: &Local, meta: &SnapshotMeta) -> bool {
    meta.cluster.incarnation.is_empty() || can_hold(local, &meta.cluster.machine_version())
}

/// Whether the application can have a state of this version, even if it cannot apply the version's commands.
pub(crate) fn can_hold(local: &Local, version: &MachineVersion) -> bool {
    knows(&local.config.versions, version) || is_version_before_switch(local, version)
}

/// Whether the application can hold the active version's state, but needs the switch to run commands (S35, switch).
pub(crate) fn needs_switch(local: &Local) -> bool {
    let active = local.cluster.machine_version();
    is_version_before_switch(local, &active)
        && !knows(&local.config.versions, &active)
        && !local.cluster.incarnation.is_empty()
}

/// Whether this version is older than the one that the state machine switches to. The state machine can hold a state of
/// such a version, even if it cannot apply its commands.
pub(crate) fn is_version_before_switch(local: &Local, version: &MachineVersion) -> bool {
    version.number < local.config.switch_version
}

/// Whether this node's cluster exists, and has yet to begin the switch.
fn is_switch_pending(local: &Local) -> bool {
    !local.cluster.incarnation.is_empty() && is_version_before_switch(local, &local.cluster.machine_version())
}

/// Why this node's state machine is not ready for a pending switch.
pub(crate) fn switch_blocker(local: &Local) -> Option<&String> {
    local.config.switch_blocker.as_ref().filter(|_| is_switch_pending(local))
}

/// The index of the request for which the state machine must repeat its checks, or 0. `None` if it has none to make.
///
/// That is the latest request to verify, once its pass has ended. The reply is a new handshake, which would leave this
/// node out of a running pass.
pub(crate) fn switch_check_index(local: &Local) -> Option<u64> {
    local.config.switch_checked_index.filter(|_| is_switch_pending(local))?;
    let record = local.cluster.checks.as_ref().filter(|_| local.cluster.format().number >= SWITCH_FORMAT);
    let ended =
        record.filter(|record| record.last.as_ref().is_some_and(|pass| pass.started_index > record.requested_index));
    Some(ended.map_or(0, |record| record.requested_index))
}
