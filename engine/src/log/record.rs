//! Encodes, decodes and validates log records: their keys, values and checksums.
//!
//! File I/O, transactions and Raft logic do not belong here.
//!
//! Invariants: in this and every future format, a value starts with
//! `[format u8][header length u8][2 bytes][CRC32C u32]`. The CRC covers the key and the header, or the key and the
//! entire value for small records. So it can be verified before the format number is trusted, and a record stored
//! under the wrong key is detected as corrupt. An entry's payload has its own CRC in the header.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::eraftpb::HardState;

use crate::checksum;
use crate::cluster::{ClusterState, Uid};
use crate::core::types::member_report::BackoffLevels;
use crate::entry::{Entries, Entry, EntryContext};
use crate::log_state::{ClusterRecord, Identity, SnapshotMeta};
use crate::releases::ReleaseRecord;
use crate::roll_call::Past;

/// Highest format this version reads, and the one it writes.
pub(crate) const FORMAT: u8 = 1;
/// The record format for a cluster whose state machine has had more than one version (S22, versions). The layout is
/// the same as in format 1. The higher number makes older releases reject the record instead of dropping the
/// versions.
const WITH_VERSIONS: u8 = 2;
/// Like `WITH_VERSIONS`, for a cluster whose library format is above 1 (S24, library format), or whose log index
/// still has to jump after a recovery (S23, rebuilt clusters).
const WITH_FORMATS: u8 = 3;

const PREFIX_META: u8 = 1;
const PREFIX_ENTRY: u8 = 2;
/// The key prefix used to checksum a [`Proof`]. No key in the database uses it.
pub(super) const PREFIX_PROOF: u8 = 3;
const COMMON: usize = 8;
/// Header of an entry: the common part, index, term, context length, data length, payload CRC.
pub(crate) const ENTRY_HEADER: usize = COMMON + 28;

/// The reason why a record cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The record is corrupt.
    Damaged(String),
    /// The record is intact, but was written in a newer format.
    TooNew(u8),
}

pub(super) fn damaged<T>(what: impl Into<String>) -> Result<T, Fault> {
    Err(Fault::Damaged(what.into()))
}

/// The small metadata records stored alongside the entries. Their keys sort before all entry keys, so new entries
/// are appended at the end of the tree. The bounds and the hard state are not among them, because they change with
/// almost every commit: the LMDB log stores them in a [`Proof`], and the segment log in each frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Meta {
    Identity = 1,
    Cluster = 3,
    Snapshot = 4,
}

impl Meta {
    pub(crate) const ALL: [Meta; 3] = [Meta::Identity, Meta::Cluster, Meta::Snapshot];

    pub(crate) fn key(self) -> [u8; 2] {
        [PREFIX_META, self as u8]
    }
}

/// A parsed record key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Key {
    Meta(Meta),
    Entry(u64),
}

pub(crate) fn entry_key(index: u64) -> [u8; 9] {
    let mut key = [PREFIX_ENTRY; 9];
    if let Some(tail) = key.get_mut(1..) {
        tail.copy_from_slice(&index.to_be_bytes());
    }
    key
}

/// Returns `None` for a key that this library does not write.
pub(crate) fn parse_key(key: &[u8]) -> Option<Key> {
    match key.split_first()? {
        (&PREFIX_META, [kind]) => Meta::ALL.into_iter().find(|m| *m as u8 == *kind).map(Key::Meta),
        (&PREFIX_ENTRY, index) => Some(Key::Entry(u64::from_be_bytes(index.try_into().ok()?))),
        _ => None,
    }
}

/// The index range of the log, and the sequence number of the commit that wrote it (S8, LMDB pages are checked).
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Bounds {
    /// Increases by one with each database commit.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// First index that can be read.
    #[prost(uint64, tag = "2")]
    pub first: u64,
    /// Term of the entry before `first`.
    #[prost(uint64, tag = "3")]
    pub prev_term: u64,
    /// Last index; `first - 1` when there is no entry.
    #[prost(uint64, tag = "4")]
    pub last: u64,
    /// The lowest index still stored in the tree. Entries in `floor..first` have been compacted and are deleted
    /// incrementally.
    #[prost(uint64, tag = "5")]
    pub floor: u64,
}

/// The record stored next to the meta page of each LMDB commit. It proves that the commit is complete, and holds
/// the data that changes with every commit: the bounds and the hard state.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Proof {
    /// LMDB's transaction id for the commit.
    pub txn: u64,
    /// CRC32C of the pages that the commit wrote (see `lmdb::changes`).
    pub pages: u32,
    /// CRC32C of the meta page of the commit before it.
    pub before: u32,
    pub bounds: Bounds,
    pub hard_state: HardState,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ProofBody {
    #[prost(uint64, tag = "1")]
    txn: u64,
    #[prost(fixed32, tag = "2")]
    pages: u32,
    #[prost(fixed32, tag = "3")]
    before: u32,
    #[prost(message, optional, tag = "4")]
    bounds: Option<Bounds>,
    #[prost(message, optional, tag = "5")]
    hard_state: Option<HardStateBody>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct IdentityBody {
    #[prost(uint64, tag = "1")]
    node_id: u64,
    #[prost(bytes = "vec", tag = "2")]
    directory: Vec<u8>,
    #[prost(uint64, tag = "3")]
    digest: u64,
    #[prost(bytes = "vec", tag = "4")]
    incarnation: Vec<u8>,
    #[prost(string, tag = "5")]
    cluster_id: String,
    #[prost(fixed64, repeated, tag = "6")]
    starts: Vec<u64>,
    #[prost(string, tag = "7")]
    went_back: String,
    #[prost(uint64, tag = "8")]
    archive_position: u64,
    #[prost(message, optional, tag = "9")]
    backoff: Option<BackoffLevels>,
    #[prost(message, optional, tag = "10")]
    releases: Option<ReleaseRecord>,
    #[prost(btree_map = "uint64, string", tag = "11")]
    left_behind: BTreeMap<u64, String>,
    #[prost(btree_map = "uint64, string", tag = "12")]
    peers: BTreeMap<u64, String>,
    #[prost(uint64, tag = "13")]
    erased_index: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct HardStateBody {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    vote: u64,
    #[prost(uint64, tag = "3")]
    commit: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ClusterBody {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(message, optional, tag = "2")]
    cluster: Option<ClusterState>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct SnapshotBody {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(message, optional, tag = "3")]
    cluster: Option<ClusterState>,
    #[prost(uint64, tag = "4")]
    size: u64,
    #[prost(uint32, tag = "5")]
    crc: u32,
    #[prost(bool, tag = "6")]
    has_file: bool,
    #[prost(fixed64, optional, tag = "7")]
    result_digest: Option<u64>,
    #[prost(uint64, tag = "8")]
    sessions: u64,
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at.checked_add(4)?)?.try_into().ok()?))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at.checked_add(8)?)?.try_into().ok()?))
}

fn put_u32(bytes: &mut [u8], at: usize, number: u32) {
    if let Some(field) = bytes.get_mut(at..).and_then(|rest| rest.get_mut(..4)) {
        field.copy_from_slice(&number.to_le_bytes());
    }
}

/// Returns the CRC over the key and `covered` (a header or a whole value), without the CRC field.
fn crc_of(key: &[u8], covered: &[u8]) -> u32 {
    let (head, tail) = covered.split_at(covered.len().min(4));
    let parts = [key, head, tail.get(4..).unwrap_or_default()];
    // Concatenate short parts first. For input as short as an entry header, three checksum calls take three times
    // as long as one.
    let mut together = [0; 48];
    let mut free = together.as_mut_slice();
    for part in parts {
        match free.split_at_mut_checked(part.len()) {
            Some((to, rest)) => {
                to.copy_from_slice(part);
                free = rest;
            }
            None => return parts.into_iter().fold(0, checksum::crc32c_append),
        }
    }
    let left = free.len();
    checksum::crc32c(together.get(..together.len().saturating_sub(left)).unwrap_or_default())
}

/// Encodes a small record. Its header length is 0, which says that the CRC covers the whole value.
fn seal(key: &[u8], body: &impl prost::Message) -> Vec<u8> {
    seal_bytes(key, &body.encode_to_vec())
}

/// Encodes a small record that contains `cluster`, in the format that this cluster state requires.
fn seal_cluster(key: &[u8], body: &impl prost::Message, cluster: &ClusterState) -> Vec<u8> {
    let format = match cluster.machine_versions() {
        _ if cluster.format().number > 1 || cluster.resume_index != 0 => WITH_FORMATS,
        [] => FORMAT,
        _ => WITH_VERSIONS,
    };
    seal_as(format, key, &body.encode_to_vec())
}

pub(super) fn seal_bytes(key: &[u8], body: &[u8]) -> Vec<u8> {
    seal_as(FORMAT, key, body)
}

fn seal_as(format: u8, key: &[u8], body: &[u8]) -> Vec<u8> {
    let mut value = vec![format, 0, 0, 0, 0, 0, 0, 0];
    value.extend_from_slice(body);
    let crc = crc_of(key, &value);
    put_u32(&mut value, 4, crc);
    value
}

fn unseal<M: prost::Message + Default>(key: &[u8], value: &[u8]) -> Result<M, Fault> {
    unseal_upto(FORMAT, key, value)
}

fn unseal_upto<M: prost::Message + Default>(newest: u8, key: &[u8], value: &[u8]) -> Result<M, Fault> {
    if u32_at(value, 4) != Some(crc_of(key, value)) {
        return damaged("the checksum of a record does not match");
    }
    match value.first() {
        Some(&format) if (FORMAT..=newest).contains(&format) => {}
        Some(&newer) if newer > newest => return Err(Fault::TooNew(newer)),
        _ => return damaged("a record has no valid format number"),
    }
    M::decode(value.get(COMMON..).unwrap_or_default()).or_else(|e| damaged(format!("a record does not decode: {e}")))
}

/// Checks that the bounds do not contradict each other.
fn check_bounds(bounds: Bounds) -> Result<Bounds, Fault> {
    let whole = bounds.first >= 1 && bounds.last.checked_add(1).is_some_and(|next| bounds.first <= next);
    if !whole || bounds.floor > bounds.first || bounds.floor == 0 {
        return damaged("the bounds of the log contradict each other");
    }
    Ok(bounds)
}

pub(crate) fn encode_proof(proof: &Proof) -> Vec<u8> {
    let HardState { term, vote, commit } = proof.hard_state;
    let body = ProofBody {
        txn: proof.txn,
        pages: proof.pages,
        before: proof.before,
        bounds: Some(proof.bounds),
        hard_state: Some(HardStateBody { term, vote, commit }),
    };
    seal(&[PREFIX_PROOF], &body)
}

pub(crate) fn decode_proof(value: &[u8]) -> Result<Proof, Fault> {
    let body: ProofBody = unseal(&[PREFIX_PROOF], value)?;
    let (Some(bounds), Some(hard_state)) = (body.bounds, body.hard_state) else {
        return damaged("the proof of a commit lacks the bounds or the hard state");
    };
    let HardStateBody { term, vote, commit } = hard_state;
    let (bounds, hard_state) = (check_bounds(bounds)?, HardState { term, vote, commit });
    Ok(Proof { txn: body.txn, pages: body.pages, before: body.before, bounds, hard_state })
}

/// The small records that have been read from a log so far.
#[derive(Default)]
pub(crate) struct SmallRecords {
    pub identity: Option<Identity>,
    pub cluster: Option<ClusterRecord>,
    pub snapshot: Option<SnapshotMeta>,
}

impl SmallRecords {
    /// Decodes a record, which replaces any earlier one of its kind.
    pub(crate) fn decode(&mut self, meta: Meta, value: &[u8]) -> Result<(), Fault> {
        match meta {
            Meta::Identity => self.identity = Some(decode_identity(value)?),
            Meta::Cluster => self.cluster = Some(decode_cluster(value)?),
            Meta::Snapshot => self.snapshot = Some(decode_snapshot(value)?),
        }
        Ok(())
    }
}

pub(crate) fn encode_identity(identity: &Identity) -> Vec<u8> {
    let body = IdentityBody {
        node_id: identity.node_id,
        directory: identity.directory.to_bytes(),
        digest: identity.digest,
        cluster_id: identity.cluster_id.clone(),
        incarnation: identity.incarnation.map(Uid::to_bytes).unwrap_or_default(),
        starts: identity.past.starts.clone(),
        went_back: identity.past.went_back.clone(),
        left_behind: identity.past.left_behind.clone(),
        peers: identity.past.peers.clone(),
        archive_position: identity.archive_position,
        erased_index: identity.erased_index,
        backoff: Some(identity.backoff).filter(|levels| levels.revision > 0),
        releases: Some(identity.releases.clone()).filter(|record| *record != ReleaseRecord::default()),
    };
    seal(&Meta::Identity.key(), &body)
}

pub(crate) fn decode_identity(value: &[u8]) -> Result<Identity, Fault> {
    let body: IdentityBody = unseal(&Meta::Identity.key(), value)?;
    let Some(directory) = Uid::from_bytes(&body.directory) else {
        return damaged("the identity has no directory number");
    };
    let incarnation = Uid::from_bytes(&body.incarnation);
    if incarnation.is_none() && !body.incarnation.is_empty() {
        return damaged("the identity's incarnation is not 16 bytes");
    }
    let past =
        Past { starts: body.starts, went_back: body.went_back, left_behind: body.left_behind, peers: body.peers };
    let backoff = body.backoff.unwrap_or_default();
    let releases = body.releases.unwrap_or_default();
    let IdentityBody { node_id, digest, cluster_id, archive_position, erased_index, .. } = body;
    Ok(Identity {
        node_id,
        directory,
        digest,
        cluster_id,
        incarnation,
        past,
        archive_position,
        erased_index,
        backoff,
        releases,
    })
}

pub(crate) fn encode_cluster(record: &ClusterRecord) -> Vec<u8> {
    let body = ClusterBody { index: record.index, cluster: Some(record.cluster.clone()) };
    seal_cluster(&Meta::Cluster.key(), &body, &record.cluster)
}

pub(crate) fn decode_cluster(value: &[u8]) -> Result<ClusterRecord, Fault> {
    let body: ClusterBody = unseal_upto(WITH_FORMATS, &Meta::Cluster.key(), value)?;
    Ok(ClusterRecord { index: body.index, cluster: body.cluster.unwrap_or_default() })
}

pub(crate) fn encode_snapshot(meta: &SnapshotMeta) -> Vec<u8> {
    let body = SnapshotBody {
        index: meta.index,
        term: meta.term,
        cluster: Some(meta.cluster.clone()),
        size: meta.size,
        sessions: meta.sessions,
        crc: meta.crc,
        has_file: meta.has_file,
        result_digest: meta.result_digest,
    };
    seal_cluster(&Meta::Snapshot.key(), &body, &meta.cluster)
}

pub(crate) fn decode_snapshot(value: &[u8]) -> Result<SnapshotMeta, Fault> {
    let body: SnapshotBody = unseal_upto(WITH_FORMATS, &Meta::Snapshot.key(), value)?;
    Ok(SnapshotMeta {
        index: body.index,
        term: body.term,
        cluster: body.cluster.unwrap_or_default(),
        size: body.size,
        sessions: body.sessions,
        crc: body.crc,
        has_file: body.has_file,
        result_digest: body.result_digest,
    })
}

/// An entry header whose CRC has been verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryHeader {
    pub index: u64,
    pub term: u64,
    pub entry_type: u8,
    pub context_len: u32,
    pub data_len: u32,
    payload_crc: u32,
}

impl EntryHeader {
    /// The size of the entire value in bytes.
    pub(crate) fn value_len(&self) -> u64 {
        (ENTRY_HEADER as u64).saturating_add(self.context_len.into()).saturating_add(self.data_len.into())
    }
}

/// Appends an entry's header, without checksums, and its context. If the entry exceeds the format's limits, fails
/// and leaves `out` unchanged.
fn open_entry(entry: &Entry, out: &mut Vec<u8>) -> Result<(), Fault> {
    let (Ok(context_len), Ok(data_len), Ok(entry_type)) =
        (u32::try_from(entry.context.len()), u32::try_from(entry.data.len()), u8::try_from(entry.entry_type))
    else {
        return damaged(format!("the entry at index {} is larger than 4 GiB or of an unknown type", entry.index));
    };
    out.extend_from_slice(&[FORMAT, ENTRY_HEADER as u8, entry_type, 0, 0, 0, 0, 0]);
    out.extend_from_slice(&entry.index.to_le_bytes());
    out.extend_from_slice(&entry.term.to_le_bytes());
    out.extend_from_slice(&context_len.to_le_bytes());
    out.extend_from_slice(&data_len.to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&entry.context);
    Ok(())
}

/// Fills in the checksums in an entry's header. `value` contains the header, the context and any inline data.
/// `rest` is the remaining data.
pub(super) fn prove_entry(index: u64, value: &mut [u8], rest: &[u8]) {
    if let Some((header, payload)) = value.split_at_mut_checked(ENTRY_HEADER) {
        put_u32(header, 32, checksum::crc32c_append(checksum::crc32c(payload), rest));
        put_u32(header, 4, crc_of(&entry_key(index), header));
    }
}

/// Appends an entry's encoded value to `out`. If the entry exceeds the format's limits, fails and leaves `out`
/// unchanged.
pub(crate) fn append_entry(entry: &Entry, out: &mut Vec<u8>) -> Result<(), Fault> {
    let start = out.len();
    open_entry(entry, out)?;
    out.extend_from_slice(&entry.data);
    prove_entry(entry.index, out.get_mut(start..).unwrap_or_default(), &[]);
    Ok(())
}

/// Appends an entry's encoded value without its data, which the caller must append next. The checksums do cover the
/// data. Fails like [`append_entry`].
pub(crate) fn append_entry_head(entry: &Entry, out: &mut Vec<u8>) -> Result<(), Fault> {
    let start = out.len();
    open_entry(entry, out)?;
    prove_entry(entry.index, out.get_mut(start..).unwrap_or_default(), &entry.data);
    Ok(())
}

/// Writes the value of one entry into `out`, which is cleared first.
pub(crate) fn encode_entry(entry: &Entry, out: &mut Vec<u8>) -> Result<(), Fault> {
    out.clear();
    append_entry(entry, out)
}

/// Whether this value looks like an entry rather than a small record. Does not validate it.
pub(crate) fn may_be_entry(value: &[u8]) -> bool {
    value.get(1).is_some_and(|length| usize::from(*length) == ENTRY_HEADER)
}

/// Returns the index stored in an entry's value, without validating it.
pub(crate) fn stored_index(value: &[u8]) -> Option<u64> {
    u64_at(value, 8)
}

/// Validates and decodes the header of the entry stored under `index`. `value` may be truncated anywhere after the
/// header.
pub(crate) fn decode_entry_header(index: u64, value: &[u8]) -> Result<EntryHeader, Fault> {
    let length = value.get(1).copied().map_or(0, usize::from);
    let Some(header) = value.get(..length).filter(|h| h.len() >= COMMON) else {
        return damaged("the header of an entry is truncated");
    };
    if u32_at(header, 4) != Some(crc_of(&entry_key(index), header)) {
        return damaged("the checksum of an entry's header does not match");
    }
    match header.first() {
        Some(&FORMAT) => {}
        Some(&newer) if newer > FORMAT => return Err(Fault::TooNew(newer)),
        _ => return damaged("an entry has no valid format number"),
    }
    let fields = (u64_at(header, 8), u64_at(header, 16), u32_at(header, 24), u32_at(header, 28), u32_at(header, 32));
    let (Some(own), Some(term), Some(context_len), Some(data_len), Some(payload_crc)) = fields else {
        return damaged("the header of an entry is too short");
    };
    if own != index {
        return damaged(format!("the entry stored at this index says that it is {own}"));
    }
    Ok(EntryHeader {
        index,
        term,
        entry_type: header.get(2).copied().unwrap_or_default(),
        context_len,
        data_len,
        payload_crc,
    })
}

/// Checks the payload of an entry, given its whole value; returns context and data.
pub(crate) fn check_payload<'v>(header: &EntryHeader, value: &'v [u8]) -> Result<(&'v [u8], &'v [u8]), Fault> {
    if value.len() as u64 != header.value_len() {
        return damaged("an entry's length does not match its header");
    }
    let payload = value.get(ENTRY_HEADER..).unwrap_or_default();
    if checksum::crc32c(payload) != header.payload_crc {
        return damaged("the checksum of an entry's payload does not match");
    }
    payload.split_at_checked(header.context_len as usize).ok_or_else(|| Fault::Damaged("an entry is truncated".into()))
}

/// Returns the context and data of an entry. `value` must be complete and already validated.
pub(crate) fn payload<'v>(header: &EntryHeader, value: &'v [u8]) -> (&'v [u8], &'v [u8]) {
    let payload = value.get(ENTRY_HEADER..).unwrap_or_default();
    payload.split_at_checked(header.context_len as usize).unwrap_or_default()
}

/// Fully validates the entry stored under `index`, and appends it to `out`.
pub(crate) fn gather_entry(index: u64, value: &[u8], out: &mut Entries) -> Result<(), Fault> {
    let header = decode_entry_header(index, value)?;
    let (context, data) = check_payload(&header, value)?;
    let context = EntryContext::from(context);
    let entry_type = header.entry_type.into();
    out.push(Entry { entry_type, term: header.term, index, context, data: Bytes::new() }, data);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::core::types::machine_version::MachineVersion;

    fn decode_entry(index: u64, value: &[u8]) -> Result<Entry, Fault> {
        let mut entries = Entries::default();
        gather_entry(index, value, &mut entries)?;
        let whole = entries.whole();
        assert_eq!(whole.len(), 1);
        Ok(whole[0].clone())
    }

    fn proof(bounds: Bounds) -> Proof {
        Proof { txn: 9, pages: 7, before: 8, bounds, hard_state: HardState { term: 3, vote: 7, commit: 11 } }
    }

    fn entry(index: u64, term: u64, context: &[u8], data: &[u8]) -> Entry {
        Entry { entry_type: 1, term, index, data: data.to_vec().into(), context: context.into() }
    }

    #[test]
    fn every_record_comes_back_as_it_was() {
        let cluster = ClusterState::founding(&BTreeMap::from([(1, "a:1".to_string()), (7, "b:2".to_string())]));
        let identity = Identity {
            node_id: 7,
            directory: Uid(u128::MAX - 3),
            digest: 9,
            cluster_id: "blue".into(),
            incarnation: Some(Uid(5)),
            past: Past {
                starts: vec![3, u64::MAX],
                went_back: "told by node 2".into(),
                left_behind: BTreeMap::from([(2, "old:2".into())]),
                peers: BTreeMap::from([(2, "new:2".into())]),
            },
            archive_position: 12,
            erased_index: 9,
            backoff: BackoffLevels { revision: 5, speed: 2, priority: 1, last_cause: 2, last_delay_ms: 80 },
            releases: ReleaseRecord { order: vec![4, 7], state_release: 7, ..ReleaseRecord::default() },
        };
        assert_eq!(decode_identity(&encode_identity(&identity)), Ok(identity.clone()));
        let fresh = Identity { incarnation: None, ..identity.clone() };
        assert_eq!(decode_identity(&encode_identity(&fresh)), Ok(fresh));
        let record = ClusterRecord { index: 4, cluster: cluster.clone() };
        assert_eq!(decode_cluster(&encode_cluster(&record)), Ok(record));
        let meta = SnapshotMeta {
            index: 4,
            term: 2,
            cluster,
            size: 1 << 40,
            sessions: 1 << 20,
            crc: 77,
            has_file: true,
            result_digest: Some(u64::MAX),
        };
        assert_eq!(decode_snapshot(&encode_snapshot(&meta)), Ok(meta));
        let proof = Proof { pages: u32::MAX, ..proof(Bounds { number: 1, first: 5, prev_term: 2, last: 4, floor: 2 }) };
        assert_eq!(decode_proof(&encode_proof(&proof)), Ok(proof));
    }

    #[test]
    fn bounds_that_contradict_each_other_are_damage() {
        for (first, last, floor) in [(0, 0, 1), (5, 3, 5), (5, 9, 6), (1, u64::MAX, 1), (1, 0, 0)] {
            let value = encode_proof(&proof(Bounds { number: 1, first, prev_term: 0, last, floor }));
            assert!(matches!(decode_proof(&value), Err(Fault::Damaged(_))), "{first} {last} {floor}");
        }
    }

    #[test]
    fn a_newer_format_is_told_from_damage() {
        let mut value = encode_proof(&proof(Bounds { number: 1, first: 1, prev_term: 0, last: 0, floor: 1 }));
        value[0] = FORMAT + 1;
        assert!(matches!(decode_proof(&value), Err(Fault::Damaged(_))));
        let crc = crc_of(&[PREFIX_PROOF], &value);
        value[4..8].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(decode_proof(&value), Err(Fault::TooNew(FORMAT + 1)));

        let mut value = Vec::new();
        encode_entry(&entry(3, 1, b"", b"x"), &mut value).unwrap();
        value[0] = FORMAT + 1;
        let crc = crc_of(&entry_key(3), &value[..ENTRY_HEADER]);
        value[4..8].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(decode_entry(3, &value), Err(Fault::TooNew(FORMAT + 1)));
    }

    /// An older release refuses what it would leave out.
    #[test]
    fn s22_a_record_with_versions_of_the_state_machine_has_a_format_of_its_own() {
        let mut cluster = ClusterState::default();
        let record = |cluster: &ClusterState| encode_cluster(&ClusterRecord { index: 3, cluster: cluster.clone() });
        let snapshot = |cluster: &ClusterState| SnapshotMeta::without_file(3, 1, cluster.clone());
        assert_eq!([record(&cluster)[0], encode_snapshot(&snapshot(&cluster))[0]], [FORMAT; 2]);
        cluster.set_machine_version(MachineVersion { number: 2, hash: 5, since: 3 });
        let (value, named) = (record(&cluster), encode_snapshot(&snapshot(&cluster)));
        assert_eq!([value[0], named[0]], [WITH_VERSIONS; 2]);
        assert_eq!(decode_cluster(&value).unwrap().cluster, cluster);
        assert_eq!(decode_snapshot(&named), Ok(snapshot(&cluster)));
        cluster.set_format(MachineVersion { number: 2, hash: 0, since: 3 });
        let (value, named) = (record(&cluster), encode_snapshot(&snapshot(&cluster)));
        assert_eq!([value[0], named[0]], [WITH_FORMATS; 2]);
        assert_eq!(decode_cluster(&value).unwrap().cluster, cluster);
        assert_eq!(decode_snapshot(&named), Ok(snapshot(&cluster)));
    }

    #[test]
    fn a_record_under_a_foreign_key_is_damage() {
        let mut value = Vec::new();
        encode_entry(&entry(3, 1, b"", b"x"), &mut value).unwrap();
        assert!(decode_entry(4, &value).is_err());
        let cluster = ClusterState::default();
        let snapshot = SnapshotMeta::without_file(4, 2, cluster);
        assert!(decode_cluster(&encode_snapshot(&snapshot)).is_err());
    }

    #[test]
    fn keys_sort_meta_first_and_entries_by_index() {
        let mut keys: Vec<Vec<u8>> = Meta::ALL.iter().map(|m| m.key().to_vec()).collect();
        keys.extend([1, 255, 256, 1 << 40, u64::MAX].map(|i| entry_key(i).to_vec()));
        let mut sorted = keys.clone();
        sorted.sort();
        assert_eq!(keys, sorted);
        for key in [&[][..], &[1], &[1, 99], &[1, 1, 1], &[2, 0], &[3, 1]] {
            assert_eq!(parse_key(key), None, "{key:?}");
        }
    }

    proptest! {
        #[test]
        fn an_entry_comes_back_and_any_flipped_bit_is_seen(
            index in 1u64.., term: u64, context: Vec<u8>, data: Vec<u8>, at: usize, bit in 0u8..8
        ) {
            let entry = entry(index, term, &context, &data);
            let mut value = Vec::new();
            encode_entry(&entry, &mut value).unwrap();
            prop_assert_eq!(decode_entry(index, &value), Ok(entry));
            let at = at % value.len();
            value[at] ^= 1 << bit;
            prop_assert!(decode_entry(index, &value).is_err());
        }

        #[test]
        fn no_bytes_make_the_decoders_panic(bytes: Vec<u8>, index: u64) {
            let _ = (decode_entry(index, &bytes), decode_entry_header(index, &bytes), parse_key(&bytes));
            let _ = (decode_proof(&bytes), decode_identity(&bytes), decode_cluster(&bytes), decode_snapshot(&bytes));
        }
    }
}
