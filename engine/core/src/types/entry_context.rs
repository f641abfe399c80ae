//! The context of a raft entry: the metadata that the library stores next to a command. It records who
//! proposed the entry, when, and its kind.

use raft::eraftpb::EntryType;

use crate::types::cluster::NodeId;
use crate::types::entry::{Entry, EntryContext};
use crate::types::request::InSession;

/// Identifies a proposal, uniquely across all nodes and restarts (P3 results by name).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Origin {
    pub node: NodeId,
    /// A random number, chosen each time that node starts.
    pub start: u64,
    pub sequence: u64,
}

/// The purpose of a normal entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// A command for the state machine.
    Command,
    /// The first entry of a cluster, with its incarnation and directories (S11 cluster bootstrap). Data:
    /// [`Founding`].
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
    /// ([`in_session`]).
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
        }
    }

    /// Whether a leader appends proposals of this kind as they come, many at a time.
    pub fn is_batched(self) -> bool {
        let is_of_leader = matches!(self, EntryKind::Rejection | EntryKind::Fragment);
        (self.is_of_machine() && !is_of_leader) || self == EntryKind::ReserveId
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

/// The data of a cluster's first entry.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Founding {
    #[prost(bytes = "vec", tag = "1")]
    pub incarnation: Vec<u8>,
    /// The members, with the directories seen so far.
    #[prost(message, repeated, tag = "2")]
    pub heard: Vec<crate::types::cluster::Member>,
    /// Whether the bytes that commands return are compared, from this entry on (S17 divergence).
    #[prost(bool, tag = "3")]
    pub verify_results: bool,
    /// The digest of what the initial members agree on.
    #[prost(uint64, tag = "4")]
    pub digest: u64,
    /// The version of the state machine with which the cluster begins, if it is not the first (S22
    /// versions).
    #[prost(message, optional, tag = "5")]
    pub version: Option<crate::types::machine_version::MachineVersion>,
    #[prost(string, tag = "20")]
    pub cluster_id: String,
}

/// The context of an entry that this library wrote. Raft's own entries (the no-op, and the one that
/// leaves a joint configuration) have none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Context {
    pub kind: EntryKind,
    pub time_us: u64,
    pub origin: Origin,
}

const VERSION: u8 = 1;
const LENGTH: usize = 34;
/// Kinds from this number up may be skipped by older releases. Later releases use them for entries that do
/// not affect any state that nodes must agree on.
const MAY_BE_PASSED_OVER: u8 = 128;

impl Context {
    pub fn encode(&self) -> EntryContext {
        let mut out = EntryContext::from_slice(&[VERSION, self.kind.to_number() as u8]);
        for number in [self.time_us, self.origin.node, self.origin.start, self.origin.sequence] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out
    }

    /// Reads a context. `None` for an entry that this library did not write, and for one that a
    /// newer version wrote ([`is_too_new`]).
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (head, numbers) = bytes.split_at_checked(2)?;
        if head.first() != Some(&VERSION) || bytes.len() < LENGTH {
            return None;
        }
        let kind = EntryKind::from_number(u32::from(*head.get(1)?))?;
        let mut words = numbers.chunks_exact(8).map(|w| w.try_into().map(u64::from_le_bytes).unwrap_or(0));
        Some(Context {
            kind,
            time_us: words.next()?,
            origin: Origin { node: words.next()?, start: words.next()?, sequence: words.next()? },
        })
    }

    pub fn of(entry: &Entry) -> Option<Self> {
        Self::decode(&entry.context)
    }
}

/// Whether a newer release wrote this entry and this one cannot apply it. Skipping such an entry would make
/// this node's state diverge.
pub fn is_too_new(entry: &Entry) -> bool {
    entry.entry_type == EntryType::EntryNormal as i32 && is_too_new_context(&entry.context)
}

/// Like [`is_too_new`], but for the context of a normal entry.
pub(crate) fn is_too_new_context(context: &[u8]) -> bool {
    match context.get(..2) {
        Some(&[version, kind]) => {
            version > VERSION
                || (version == VERSION
                    && kind < MAY_BE_PASSED_OVER
                    && EntryKind::from_number(u32::from(kind)).is_none())
        }
        _ => false,
    }
}

/// Appends the session fields of a [`EntryKind::CommandInSession`] to the context that every command has.
pub fn note_session(context: &mut EntryContext, place: InSession) {
    for number in [place.session, place.sequence, place.first_open] {
        context.extend_from_slice(&number.to_le_bytes());
    }
}

/// Reads the session fields that [`note_session`] appended.
pub fn in_session(entry: &Entry) -> Option<InSession> {
    place_in_session(&entry.context)
}

/// Like [`in_session`], but for the context of an entry.
pub(crate) fn place_in_session(context: &[u8]) -> Option<InSession> {
    let mut words = context.get(LENGTH..)?.chunks_exact(8).map(|w| w.try_into().map(u64::from_le_bytes).unwrap_or(0));
    Some(InSession {
        session: words.next()?,
        sequence: words.next()?,
        first_open: words.next()?,
        attempt: Default::default(),
    })
}

/// Whether the entry is a configuration change, in either of raft's forms.
pub fn is_conf_change(entry: &Entry) -> bool {
    entry.entry_type == EntryType::EntryConfChange as i32 || entry.entry_type == EntryType::EntryConfChangeV2 as i32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_survives_the_log_and_noise_is_none() {
        let context = Context {
            kind: EntryKind::ReserveId,
            time_us: 17,
            origin: Origin { node: 3, start: u64::MAX, sequence: 9 },
        };
        assert_eq!(Context::decode(&context.encode()), Some(context));
        for noise in [&b""[..], b"x", &[1, 99, 0, 0], &[0; 40], &context.encode()[..33]] {
            assert_eq!(Context::decode(noise), None);
        }
    }

    #[test]
    fn what_only_a_newer_version_can_apply_is_known_by_its_first_bytes() {
        let entry = |context: &[u8]| Entry { context: EntryContext::from_slice(context), ..Entry::default() };
        for (context, too_new) in
            [(&[][..], false), (&[1], false), (&[1, 10], false), (&[1, 99], true), (&[1, 128], false), (&[2, 0], true)]
        {
            assert_eq!(is_too_new(&entry(context)), too_new, "{context:?}");
        }
        let change = Entry { entry_type: EntryType::EntryConfChange as i32, ..entry(&[2, 0]) };
        assert!(!is_too_new(&change), "raft's own are raft's");
    }

    #[test]
    fn a_place_in_a_session_lies_behind_the_context_and_is_whole_or_none() {
        let origin = Origin { node: 3, start: 4, sequence: 5 };
        let context = Context { kind: EntryKind::CommandInSession, time_us: 17, origin };
        let place = InSession { session: u64::MAX, sequence: 8, first_open: 7, attempt: Default::default() };
        let mut noted = context.encode();
        note_session(&mut noted, place);
        assert_eq!(Context::decode(&noted), Some(context));
        for (bytes, read) in [(noted.len(), Some(place)), (noted.len() - 1, None), (LENGTH, None), (0, None)] {
            let entry = Entry { context: EntryContext::from_slice(&noted[..bytes]), ..Entry::default() };
            assert_eq!(in_session(&entry), read, "{bytes}");
        }
    }
}
