//! The context of a raft entry: the metadata that the library stores next to a command. It records who
//! proposed the entry, when, and its kind.

use prost_raft::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, EntryType};

use crate::types::cluster::NodeId;
use crate::types::entry::{Entry, EntryContext};
use crate::types::entry_kind::EntryKind;
use crate::types::request::InSession;

/// Identifies a proposal, uniquely across all nodes and restarts (P3 results by name).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Origin {
    pub node: NodeId,
    /// A random number, chosen each time that node starts.
    pub start: u64,
    pub sequence: u64,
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
        let mut out = EntryContext::from(&[VERSION, self.kind.to_number() as u8]);
        for number in [self.time_us, self.origin.node, self.origin.start, self.origin.sequence] {
            out.extend(number.to_le_bytes());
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
        let mut words = numbers.as_chunks().0.iter().copied().map(u64::from_le_bytes);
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
        context.extend(number.to_le_bytes());
    }
}

/// Reads the session fields that [`note_session`] appended.
pub fn in_session(entry: &Entry) -> Option<InSession> {
    place_in_session(&entry.context)
}

/// Like [`in_session`], but for the context of an entry.
pub(crate) fn place_in_session(context: &[u8]) -> Option<InSession> {
    let mut words = context.get(LENGTH..)?.as_chunks().0.iter().copied().map(u64::from_le_bytes);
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

/// Returns an entry's membership change in raft's V2 form. Returns `None` if it is malformed or of an unknown
/// kind, since raft would panic on it.
pub(crate) fn conf_change_of(entry: &Entry) -> Option<ConfChangeV2> {
    let change = if entry.entry_type == EntryType::EntryConfChange as i32 {
        let one = ConfChange::decode(entry.data.as_ref()).ok()?;
        let single = ConfChangeSingle { change_type: one.change_type, node_id: one.node_id };
        ConfChangeV2 { changes: vec![single], context: one.context, ..ConfChangeV2::default() }
    } else {
        ConfChangeV2::decode(entry.data.as_ref()).ok()?
    };
    let known = ConfChangeTransition::from_i32(change.transition).is_some()
        && change.changes.iter().all(|one| ConfChangeType::from_i32(one.change_type).is_some());
    known.then_some(change)
}

/// Returns the id of the session that the entry at `index` opens. The index alone is not enough: if a new
/// cluster were bootstrapped at the same addresses, it could match another client's session. So the id also
/// depends on the proposing node's random start number.
pub fn opened_session(index: u64, origin: Origin) -> u64 {
    origin.start ^ index.wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// The inverse of [`opened_session`]. The result is random if another origin has opened the session.
pub fn opening_index(session: u64, origin: Origin) -> u64 {
    (session ^ origin.start).wrapping_mul(0xF1DE_83E1_9937_733D)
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
        let entry = |context: &[u8]| Entry { context: EntryContext::from(context), ..Entry::default() };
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
            let entry = Entry { context: EntryContext::from(&noted[..bytes]), ..Entry::default() };
            assert_eq!(in_session(&entry), read, "{bytes}");
        }
    }
}
