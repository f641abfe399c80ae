//! Describes the library's own log entries in words.

use prost::Message as _;
use prost_raft::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, EntryType};

use crate::cluster::Member;
use crate::core::types::machine_version::MachineVersion;
use crate::core::{Context, EntryKind};
use crate::entry::Entry;
use crate::verification::Repair;
use crate::wire::MembershipContext;

/// Returns `None` for the application's commands, and for entries that cannot be decoded.
pub(super) fn describe(entry: &Entry) -> Option<String> {
    let data: &[u8] = entry.data.as_ref();
    match EntryType::from_i32(entry.entry_type)? {
        EntryType::EntryConfChangeV2 => return membership(&ConfChangeV2::decode(data).ok()?),
        EntryType::EntryConfChange => return None,
        EntryType::EntryNormal if data.is_empty() && entry.context.is_empty() => {
            return Some("a leader begins its term".into());
        }
        EntryType::EntryNormal => {}
    }
    Some(match Context::of(entry)?.kind {
        EntryKind::Command | EntryKind::CommandInSession | EntryKind::ChangeMembers | EntryKind::TransferLeader => {
            return None;
        }
        EntryKind::Founding => "bootstrap the cluster".into(),
        EntryKind::RecordDirectory => format!("record the directory of node {}", Member::decode(data).ok()?.id),
        EntryKind::ReserveId if data.is_empty() => "reserve a node id".into(),
        EntryKind::ReserveId => format!("reserve a node id for {}", String::from_utf8_lossy(data)),
        EntryKind::OpenSession => "open a session".into(),
        EntryKind::CloseSession => "close a session".into(),
        EntryKind::SetVersion => format!("activate version {}", MachineVersion::decode(data).ok()?.number),
        EntryKind::SetFormat => format!("activate library format {}", MachineVersion::decode(data).ok()?.number),
        EntryKind::Rejection => "record a rejected command".into(),
        EntryKind::Fragment if data.is_empty() => "discard an incomplete command".into(),
        EntryKind::Fragment => "part of a large command".into(),
        EntryKind::SetQuota => match u64::from_le_bytes(data.try_into().ok()?) {
            0 => "reset the state quota".into(),
            bytes => format!("set the state quota to {bytes} bytes"),
        },
        EntryKind::RollCall => "record which members have started".into(),
        EntryKind::Repair => format!("repair the state from node {}", Repair::decode(data).ok()?.source),
        EntryKind::Slice => "hash a slice of the state".into(),
        EntryKind::CheckReport => "record a comparison of the states".into(),
        EntryKind::Verify => "start a comparison of the states".into(),
        EntryKind::Erase => "erase deleted data".into(),
    })
}

fn membership(change: &ConfChangeV2) -> Option<String> {
    if change.changes.is_empty() {
        return Some("complete the membership change".into());
    }
    let members = MembershipContext::decode(change.context.as_slice()).ok()?.members;
    let step = |single: &ConfChangeSingle| {
        let id = single.node_id;
        let member = members.iter().find(|member| member.id == id);
        let node = member.map_or(format!("node {id}"), |member| format!("node {id} at {}", member.addr));
        Some(match (ConfChangeType::from_i32(single.change_type)?, member) {
            (ConfChangeType::RemoveNode, _) => format!("remove {node}"),
            (ConfChangeType::AddNode, _) => format!("make {node} a voter"),
            (_, Some(member)) if member.promote => format!("add {node}"),
            (_, Some(member)) if member.directory.is_empty() => format!("add {node} as a learner"),
            _ => format!("make {node} a learner"),
        })
    };
    Some(change.changes.iter().map(step).collect::<Option<Vec<_>>>()?.join(", "))
}
