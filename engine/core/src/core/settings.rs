//! The effect of the entries that bootstrap a cluster, or set its version, library format or quota. Replays and
//! rebuilt clusters compute it without a core (S23, rebuilt clusters).

use prost::Message as _;

use crate::library_format::format_of;
use crate::switch::SwitchEntry;
use crate::types::cluster::{ClusterState, Uid};
use crate::types::entry::Entry;
use crate::types::entry_context::Founding;
use crate::types::entry_kind::{EntryKind, number_of};
use crate::types::machine_version::MachineVersion;

/// Returns the cluster state after a setting. Returns `None` for other kinds, and if an earlier entry has made this
/// one obsolete.
pub fn after_setting(cluster: &ClusterState, kind: EntryKind, entry: &Entry) -> Option<ClusterState> {
    match kind {
        EntryKind::SetVersion => after_version(cluster, entry),
        EntryKind::SetQuota => changed(cluster, |new| new.state_quota = number_of(&entry.data)),
        EntryKind::SetFormat if format_of(entry) > cluster.format().number => {
            let format = MachineVersion { number: format_of(entry), hash: 0, since: entry.index };
            changed(cluster, |new| new.set_format(format))
        }
        _ => None,
    }
}

/// Returns the cluster state after a bootstrap entry, or `None` unless it is the first valid one.
pub(super) fn after_founding(cluster: &ClusterState, entry: &Entry) -> Option<ClusterState> {
    let founding = Founding::decode(entry.data.as_ref()).ok()?;
    if Uid::from_bytes(&founding.incarnation).is_none() || !cluster.incarnation.is_empty() {
        return None;
    }

    let mut cluster = cluster.clone();
    cluster.incarnation = founding.incarnation;
    cluster.founding_digest = founding.digest;
    cluster.cluster_id = founding.cluster_id;
    if let Some(version) = founding.version {
        cluster.set_machine_version(MachineVersion { since: 0, ..version });
    }
    if founding.verify_results {
        cluster.verify_results_after = entry.index;
    }
    for heard in founding.heard {
        if let Some(member) = cluster.member_mut(heard.id) {
            member.directory = heard.directory;
        }
    }
    Some(cluster)
}

fn after_version(cluster: &ClusterState, entry: &Entry) -> Option<ClusterState> {
    let version = MachineVersion::decode(entry.data.as_ref()).ok()?;
    let present = cluster.machine_version().number;
    let copy_index = SwitchEntry::decode(entry.data.as_ref()).ok().and_then(|switch| switch.copy_index);
    match copy_index {
        Some(copied @ 1..) if cluster.is_switching() && copied == cluster.repair_index() => {
            changed(cluster, |new| new.copy_index = copy_index)
        }
        // A later repair has superseded the copy.
        Some(1..) => None,
        _ if version.number == present.saturating_add(1) || (copy_index.is_some() && version.number > present) => {
            changed(cluster, |new| {
                new.set_machine_version(MachineVersion { since: entry.index, ..version });
                new.copy_index = copy_index.or(new.copy_index);
            })
        }
        _ => None,
    }
}

fn changed(cluster: &ClusterState, change: impl FnOnce(&mut ClusterState)) -> Option<ClusterState> {
    let mut new = cluster.clone();
    change(&mut new);
    Some(new)
}
