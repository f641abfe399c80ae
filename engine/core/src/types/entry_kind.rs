//! The kinds of log entries, and the admin commands, each of which has a kind of its own.

use bytes::Bytes;
use prost::Message as _;

use super::cluster::NodeId;
use super::erasure::ErasureOptions;
use super::error::Committed;
use super::machine_version::VersionRequest;

/// The purpose of a normal entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// A command for the state machine.
    Command,
    /// The first entry of a cluster, with its incarnation and directories (S11 cluster bootstrap). Data:
    /// [`Founding`](super::entry_context::Founding).
    Founding,
    /// The directory of a member that first connects after the bootstrap (S11 cluster bootstrap). Data:
    /// [`crate::types::cluster::Member`] with id and directory.
    RecordDirectory,
    /// Uses up the next id (S12 ids are never reused). Data: the address that the id is for.
    ReserveId,
    /// A membership change on its way to the leader, which turns it into a conf change. Never stored in the
    /// log. Data: [`crate::membership::change::Change`].
    ChangeMembers,
    /// A leadership transfer request on its way to the leader. Never stored in the log. Data: u64, the
    /// target.
    TransferLeader,
    /// A command for the state machine that is applied once within its client's session
    /// ([`in_session`](super::entry_context::in_session)).
    CommandInSession,
    /// Opens a client's session.
    OpenSession,
    /// Closes a client's session. Data: u64, the session.
    CloseSession,
    /// Activates a state machine version (S22 versions). Data:
    /// [`crate::types::machine_version::MachineVersion`].
    SetVersion,
    /// Activates a library format (S24, library format). Data:
    /// [`crate::types::machine_version::MachineVersion`].
    SetFormat,
    /// Stands in for a session command that the prepare step did not log (S27, prepare step). Data: its error, which
    /// counts unless the session table already has an outcome.
    Rejection,
    /// A part of a command that spans entries (S34, fragments). Without data, it drops the parts before it.
    Fragment,
    /// Sets the state quota (S28, state quota). Data: u64, the bytes.
    SetQuota,
    /// A roll call: the members' latest starts, as recorded by the leader (S21 older copies). Data:
    /// [`crate::types::roll_call::RollCall`].
    RollCall,
    /// Replaces the members' states with that of one member (S26, repair). Data:
    /// [`crate::types::verification::Repair`].
    Repair,
    /// Names a slice of the state that every node hashes (S25, state digests). Data:
    /// [`crate::types::verification::Slice`].
    Slice,
    /// The results of comparing states. Data: [`crate::types::verification::CheckRecord`].
    CheckReport,
    /// Requests a full comparison of the states. It has no data.
    Verify,
    /// Has every member remove deleted data from its files (S58, erasure). Data: [`ErasureOptions`].
    Erase,
}

impl EntryKind {
    pub fn to_number(self) -> u32 {
        match self {
            EntryKind::Command => 0,
            EntryKind::Founding => 1,
            EntryKind::RecordDirectory => 2,
            EntryKind::ReserveId => 3,
            EntryKind::ChangeMembers => 4,
            EntryKind::TransferLeader => 5,
            EntryKind::CommandInSession => 6,
            EntryKind::OpenSession => 7,
            EntryKind::CloseSession => 8,
            EntryKind::SetVersion => 9,
            EntryKind::SetFormat => 10,
            EntryKind::Rejection => 16,
            EntryKind::SetQuota => 17,
            EntryKind::Fragment => 18,
            EntryKind::Repair => 11,
            EntryKind::RollCall => 128,
            EntryKind::Slice => 129,
            EntryKind::CheckReport => 130,
            EntryKind::Verify => 131,
            EntryKind::Erase => 132,
        }
    }

    pub fn from_number(number: u32) -> Option<EntryKind> {
        Some(match number {
            0 => EntryKind::Command,
            1 => EntryKind::Founding,
            2 => EntryKind::RecordDirectory,
            3 => EntryKind::ReserveId,
            4 => EntryKind::ChangeMembers,
            5 => EntryKind::TransferLeader,
            6 => EntryKind::CommandInSession,
            7 => EntryKind::OpenSession,
            8 => EntryKind::CloseSession,
            9 => EntryKind::SetVersion,
            10 => EntryKind::SetFormat,
            16 => EntryKind::Rejection,
            17 => EntryKind::SetQuota,
            18 => EntryKind::Fragment,
            11 => EntryKind::Repair,
            128 => EntryKind::RollCall,
            129 => EntryKind::Slice,
            130 => EntryKind::CheckReport,
            131 => EntryKind::Verify,
            132 => EntryKind::Erase,
            _ => return None,
        })
    }

    /// The name under which `raftify_cli debug entries` shows it.
    pub fn name(self) -> &'static str {
        match self {
            EntryKind::Command | EntryKind::CommandInSession => "command",
            EntryKind::Founding => "founding",
            EntryKind::RecordDirectory => "record_directory",
            EntryKind::ReserveId => "reserve_id",
            EntryKind::ChangeMembers => "change_members",
            EntryKind::TransferLeader => "transfer_leader",
            EntryKind::OpenSession => "open_session",
            EntryKind::CloseSession => "close_session",
            EntryKind::SetVersion => "set_version",
            EntryKind::SetFormat => "set_format",
            EntryKind::Rejection => "rejection",
            EntryKind::Fragment => "fragment",
            EntryKind::SetQuota => "set_quota",
            EntryKind::Repair => "repair",
            EntryKind::RollCall => "roll_call",
            EntryKind::Slice => "check_slice",
            EntryKind::CheckReport => "check_report",
            EntryKind::Verify => "verify",
            EntryKind::Erase => "erase",
        }
    }

    /// Whether a leader appends proposals of this kind as they come, many at a time.
    pub fn is_batched(self) -> bool {
        let is_of_leader = matches!(self, EntryKind::Rejection | EntryKind::Fragment);
        (self.is_of_machine() && !is_of_leader) || self == EntryKind::ReserveId
    }

    pub fn is_command(self) -> bool {
        matches!(self, EntryKind::Command | EntryKind::CommandInSession)
    }

    /// Whether it may be appended while a batch is being prepared (S27, prepare step).
    pub fn keeps_state(self) -> bool {
        matches!(
            self,
            EntryKind::RollCall
                | EntryKind::RecordDirectory
                | EntryKind::ReserveId
                | EntryKind::SetQuota
                | EntryKind::Slice
                | EntryKind::CheckReport
                | EntryKind::Verify
                | EntryKind::Erase
        )
    }

    /// Whether a recovered cluster keeps it (S23, rebuilt clusters). The other kinds describe the lost members.
    pub fn survives_recovery(self) -> bool {
        self.is_of_machine() || matches!(self, EntryKind::SetVersion | EntryKind::SetFormat | EntryKind::SetQuota)
    }

    /// Whether the entry takes effect in order with the state machine's commands, rather than earlier in the
    /// core like a membership change.
    pub fn is_of_machine(self) -> bool {
        matches!(
            self,
            EntryKind::Command
                | EntryKind::CommandInSession
                | EntryKind::OpenSession
                | EntryKind::CloseSession
                | EntryKind::Rejection
                | EntryKind::Fragment
        )
    }
}

/// A request that the leader checks and logs as one entry, and that takes effect in the core. Forwarding, timeouts,
/// access control and the audit log treat them all alike, through the methods here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminCommand {
    /// Activates this state machine version. The reply comes once this node's state machine has switched to
    /// it (S22, versions).
    SetVersion(u32),
    /// Like `SetVersion`, even if the members' states differ.
    ForceVersion(u32),
    /// Sets the cluster's state quota, in bytes. 0 returns to the members' own settings (S28, state quota).
    SetQuota(u64),
    /// Starts a full comparison of the members' states. The reply is the index of the request's entry; the
    /// status then shows the progress and the result (S25, state digests).
    Verify,
    /// Replaces the state of all other members with that of this member. The reply is the index of the repair's
    /// entry; the status then shows the progress (S26, repair).
    Repair(NodeId),
    /// Has every member remove deleted data from its files. The reply is the index of the erasure's entry; the status
    /// then shows the progress (S58, erasure).
    Erase(ErasureOptions),
}

impl AdminCommand {
    /// The phrase and the arguments for the audit log.
    pub fn describe(self) -> (&'static str, Option<String>) {
        match self {
            Self::SetVersion(version) => ("set the version", Some(format!("to {version}"))),
            Self::ForceVersion(version) => ("force the version", Some(format!("to {version}"))),
            Self::SetQuota(bytes) => ("set the quota", Some(format!("to {bytes} bytes"))),
            Self::Verify => ("verify the state", None),
            Self::Repair(id) => ("repair the state", Some(format!("from node {id}"))),
            Self::Erase(options) => {
                ("erase deleted data", options.deletes_saved_states.then(|| "with the saved states".into()))
            }
        }
    }

    /// The form in which a forward carries it.
    pub(crate) fn encode(self) -> (EntryKind, Bytes) {
        let (kind, data) = match self {
            Self::SetVersion(number) | Self::ForceVersion(number) => {
                let is_forced = matches!(self, Self::ForceVersion(_));
                (EntryKind::SetVersion, VersionRequest { number, is_forced }.encode_to_vec())
            }
            Self::SetQuota(bytes) => (EntryKind::SetQuota, bytes.to_le_bytes().to_vec()),
            Self::Verify => (EntryKind::Verify, Vec::new()),
            Self::Repair(source) => (EntryKind::Repair, source.to_le_bytes().to_vec()),
            Self::Erase(options) => (EntryKind::Erase, options.encode_to_vec()),
        };
        (kind, data.into())
    }

    /// `None` if proposals of this kind are not admin commands.
    pub(crate) fn decode(kind: EntryKind, data: &[u8]) -> Option<Self> {
        Some(match kind {
            EntryKind::SetVersion => match VersionRequest::decode(data).unwrap_or_default() {
                VersionRequest { number, is_forced: true } => Self::ForceVersion(number),
                VersionRequest { number, is_forced: false } => Self::SetVersion(number),
            },
            EntryKind::SetQuota => Self::SetQuota(number_of(data)),
            EntryKind::Verify => Self::Verify,
            EntryKind::Repair => Self::Repair(number_of(data)),
            EntryKind::Erase => Self::Erase(ErasureOptions::decode(data).unwrap_or_default()),
            _ => return None,
        })
    }

    /// Whether its reply waits for this node's state machine.
    pub(crate) fn needs_machine(self) -> bool {
        matches!(self, Self::SetVersion(_) | Self::ForceVersion(_))
    }

    /// Whether the leader may drop it without an answer, as it does if the source of a repair does not catch up.
    pub(crate) fn needs_deadline(self) -> bool {
        matches!(self, Self::Repair(_))
    }

    /// Its name in a timeout error.
    pub(crate) fn noun(self) -> &'static str {
        match self {
            Self::SetVersion(_) | Self::ForceVersion(_) | Self::SetQuota(_) => "the change",
            Self::Verify => "the request to verify",
            Self::Repair(_) => "the repair",
            Self::Erase(_) => "the erasure",
        }
    }

    /// Explains a timeout with this outcome, if the general explanation does not fit.
    pub(crate) fn why_late(self, committed: Committed) -> Option<&'static str> {
        match (self, committed) {
            (Self::SetVersion(_) | Self::ForceVersion(_), Committed::Yes) => {
                Some("it is active, but this node's state machine has not reached it yet")
            }
            (Self::Repair(_), Committed::Unknown) => {
                Some("its source may be too far behind the leader; the status shows whether the repair has started")
            }
            _ => None,
        }
    }
}

/// Decodes a little-endian number. Any other data counts as 0.
pub(crate) fn number_of(data: &[u8]) -> u64 {
    data.try_into().map_or(0, u64::from_le_bytes)
}
