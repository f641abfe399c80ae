//! The effect of the entries that set the version, the library format or the quota. A rebuilt cluster keeps these
//! entries, and computes their effect without a core (S23, rebuilt clusters).

use prost::Message as _;

use crate::library_format::format_of;
use crate::switch::SwitchEntry;
use crate::types::cluster::ClusterState;
use crate::types::entry::Entry;
use crate::types::entry_kind::{number_of, EntryKind};
use crate::types::machine_version::MachineVersion;

/// Returns the cluster state after such an entry. Returns `None` for other kinds, and if an earlier entry has made this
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
