//! Admin commands: requests that the leader checks and logs as one entry, and that take effect in the core.
//!
//! Forwarding, timeouts, access control and the audit log treat them all alike, through the methods here.

use bytes::Bytes;
use prost::Message as _;

use crate::requests::propose::{Planned, Proposed};
use crate::types::cluster::NodeId;
use crate::types::entry::Entry;
use crate::types::entry_context::{EntryKind, Origin};
use crate::types::error::{Committed, Result};
use crate::types::machine_version::MachineVersion;
use crate::types::request::Reply;
use crate::verification::plan_verify;
use crate::Core;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminCommand {
    /// Activates this state machine version. The reply comes once this node's state machine has switched to
    /// it (S22, versions).
    SetVersion(u32),
    /// Sets the cluster's state quota, in bytes. 0 returns to the members' own settings (S28, state quota).
    SetQuota(u64),
    /// Starts a full comparison of the members' states. The reply is the index of the request's entry; the
    /// status then shows the progress and the result (S25, state digests).
    Verify,
    /// Replaces the state of all other members with that of this member. The reply is the index of the repair's
    /// entry; the status then shows the progress (S26, repair).
    Repair(NodeId),
}

/// Decodes a little-endian number. Any other data counts as 0.
pub(crate) fn number_of(data: &[u8]) -> u64 {
    data.try_into().map_or(0, u64::from_le_bytes)
}

impl AdminCommand {
    /// The phrase and the arguments for the audit log.
    pub fn describe(self) -> (&'static str, Option<String>) {
        match self {
            Self::SetVersion(version) => ("set the version", Some(format!("to {version}"))),
            Self::SetQuota(bytes) => ("set the quota", Some(format!("to {bytes} bytes"))),
            Self::Verify => ("verify the state", None),
            Self::Repair(id) => ("repair the state", Some(format!("from node {id}"))),
        }
    }

    /// The form in which a forward carries it.
    pub(crate) fn encode(self) -> (EntryKind, Bytes) {
        let (kind, data) = match self {
            Self::SetVersion(number) => {
                (EntryKind::SetVersion, MachineVersion { number, ..MachineVersion::FIRST }.encode_to_vec())
            }
            Self::SetQuota(bytes) => (EntryKind::SetQuota, bytes.to_le_bytes().to_vec()),
            Self::Verify => (EntryKind::Verify, Vec::new()),
            Self::Repair(source) => (EntryKind::Repair, source.to_le_bytes().to_vec()),
        };
        (kind, data.into())
    }

    /// `None` if proposals of this kind are not admin commands.
    pub(crate) fn decode(kind: EntryKind, data: &[u8]) -> Option<Self> {
        Some(match kind {
            EntryKind::SetVersion => Self::SetVersion(MachineVersion::decode(data).map_or(0, |version| version.number)),
            EntryKind::SetQuota => Self::SetQuota(number_of(data)),
            EntryKind::Verify => Self::Verify,
            EntryKind::Repair => Self::Repair(number_of(data)),
            _ => return None,
        })
    }

    /// Whether its reply waits for this node's state machine.
    pub(crate) fn needs_machine(self) -> bool {
        matches!(self, Self::SetVersion(_))
    }

    /// Whether the leader may drop it without an answer, as it does if the source of a repair does not catch up.
    pub(crate) fn needs_deadline(self) -> bool {
        matches!(self, Self::Repair(_))
    }

    /// Its name in a timeout error.
    pub(crate) fn noun(self) -> &'static str {
        match self {
            Self::SetVersion(_) | Self::SetQuota(_) => "the change",
            Self::Verify => "the request to verify",
            Self::Repair(_) => "the repair",
        }
    }

    /// Explains a timeout with this outcome, if the general explanation does not fit.
    pub(crate) fn why_late(self, committed: Committed) -> Option<&'static str> {
        match (self, committed) {
            (Self::SetVersion(_), Committed::Yes) => {
                Some("it is active, but this node's state machine has not reached it yet")
            }
            (Self::Repair(_), Committed::Unknown) => {
                Some("its source may be too far behind the leader; the status shows whether the repair has started")
            }
            _ => None,
        }
    }
}

impl Core {
    /// On the leader, lets the command's feature check it, and appends its entry.
    pub(crate) fn propose_admin(&mut self, command: AdminCommand, origin: Origin) -> Result<Proposed> {
        let planned = match command {
            AdminCommand::SetVersion(_) | AdminCommand::Repair(_) if self.prepare.has_open_fragments() => {
                Planned::Later
            }
            AdminCommand::SetVersion(number) => {
                self.program.plan_version(&self.local, &self.consensus, &self.peers, number)?
            }
            AdminCommand::SetQuota(bytes) => {
                self.follow_leadership();
                self.prepare.plan_quota(&self.local, bytes)?
            }
            AdminCommand::Verify => plan_verify(&self.local, &self.peers)?,
            AdminCommand::Repair(_) if !self.takes_proposals() => Planned::Later,
            AdminCommand::Repair(source) => {
                let finished = self.repairs.finished_index(&self.local, &self.consensus, &self.pipeline, source);
                match self.switch.check_source(&self.local, &self.consensus, source, finished)? {
                    Some(later) => later,
                    None => self.repairs.plan_repair(&self.local, &self.consensus, &self.peers, source, origin)?,
                }
            }
        };
        Ok(self.append_planned(command.encode().0, planned, origin))
    }

    /// Applies the entry of an admin command. Returns the reply, unless it comes from the state machine.
    pub(crate) fn apply_admin(&mut self, kind: EntryKind, entry: &Entry) -> Option<Result<Reply>> {
        let index = entry.index;
        match kind {
            EntryKind::SetVersion => self.apply_version(entry).err().map(Err),
            EntryKind::SetQuota => {
                self.change_cluster(index, |cluster| cluster.state_quota = number_of(&entry.data));
                Some(Ok(Reply::Done))
            }
            EntryKind::Verify => {
                self.change_cluster(index, |cluster| cluster.checks.get_or_insert_default().requested_index = index);
                Some(Ok(Reply::committed_at(index)))
            }
            EntryKind::Repair => Some(self.apply_repair(entry).map(|()| Reply::committed_at(index))),
            _ => None,
        }
    }
}
