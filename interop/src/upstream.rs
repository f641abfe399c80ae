//! Reads an upstream data directory into an [`UpstreamLog`]. It checks only that the records can be decoded.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use prost_raft::Message;
use raft::eraftpb::{ConfChangeType, ConfState, Entry, HardState, Snapshot};
use raftify_engine::log::lmdb_reading::{PageFile, Root, Tree, database, scan};
use raftify_engine::{Error, ErrorCode, Result};

use crate::format;

const DATA_FILE: &str = "data.mdb";
/// The advice at the end of every error about corrupt data.
const REMEDY: &str = "read the directory of another member, or a backup of this one";

/// The newest snapshot. Its data is what the state machine's `snapshot` had returned.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct UpstreamSnapshot {
    pub index: u64,
    pub term: u64,
    pub conf_state: ConfState,
    pub data: Vec<u8>,
}

/// The contents of an upstream data directory.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct UpstreamLog {
    /// The hard state. Its commit index lags behind, because upstream stores it only with a later write.
    pub hard_state: HardState,
    pub conf_state: ConfState,
    /// The newest snapshot; `None` if none was taken. When upstream starts it stores an empty one
    /// at index 0, which does not count.
    pub snapshot: Option<UpstreamSnapshot>,
    /// All entries, sorted by index. There may be gaps, and stale entries that a later leader had replaced.
    pub entries: Vec<Entry>,
    /// The last index, as upstream recorded it.
    pub last_index: u64,
    /// The member addresses that appear in membership entries. The initial members are not in the log.
    pub peers: BTreeMap<u64, String>,
}

/// All records of a directory except the entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Meta {
    pub hard_state: HardState,
    pub conf_state: ConfState,
    pub snapshot: Option<UpstreamSnapshot>,
    pub last_index: u64,
}

/// An open upstream data directory.
pub(crate) struct Directory {
    pages: PageFile,
}

/// Whether `dir` is a log directory of the crate `raftify`: an LMDB file with upstream's two
/// databases. An error counts as "no".
pub fn is_upstream(dir: &Path) -> bool {
    Directory::open(dir).is_ok()
}

/// Reads the whole upstream directory `dir`. Writes nothing and takes no lock. If the node is running, this succeeds
/// only if it writes slowly enough.
///
/// Errors: `WrongDirectory` (not one of upstream's), `CorruptData` (damaged; names the page or
/// index), `DirectoryInUse` (a node writes faster than it can be read), `Storage`.
pub fn read(dir: &Path) -> Result<UpstreamLog> {
    let directory = Directory::open(dir)?;
    let (meta, entries) = directory.consistent(|root| {
        let mut entries = Vec::new();
        directory.entries_at(root, 0, &mut |entry| {
            entries.push(entry);
            ControlFlow::Continue(())
        })?;
        Ok((directory.meta_at(root)?, entries))
    })?;
    let mut entries: Vec<Entry> = entries;
    // Keys of more than ten digits do not sort like numbers.
    entries.sort_by_key(|entry| entry.index);
    let peers = peers(&entries);
    Ok(UpstreamLog {
        hard_state: meta.hard_state,
        conf_state: meta.conf_state,
        snapshot: meta.snapshot,
        entries,
        last_index: meta.last_index,
        peers,
    })
}

/// Returns the member addresses that result from applying the membership entries in order.
pub(crate) fn peers<'e>(entries: impl IntoIterator<Item = &'e Entry>) -> BTreeMap<u64, String> {
    let mut peers = BTreeMap::new();
    for (single, addr) in entries.into_iter().flat_map(format::changes_of) {
        if single.change_type == ConfChangeType::RemoveNode as i32 {
            peers.remove(&single.node_id);
        } else if let Some(addr) = addr {
            peers.insert(single.node_id, addr.to_string());
        }
    }
    peers
}

impl Directory {
    pub(crate) fn open(dir: &Path) -> Result<Self> {
        let path = dir.join(DATA_FILE);
        let stranger = |what: &str| {
            Error::storage(
                ErrorCode::WrongDirectory,
                dir,
                format_args!(
                    "not a log directory of the crate raftify 0.1.x: {what}; specify the directory that \
                     contains {DATA_FILE}"
                ),
            )
        };
        if !path.is_file() {
            return Err(stranger("there is no data.mdb in it"));
        }
        let directory = Directory { pages: PageFile::open_foreign(&path, REMEDY)? };
        let both = directory.consistent(|root| {
            let of = |name| database(&directory.pages, root, name);
            Ok(of(format::ENTRIES)?.is_some() && of(format::META)?.is_some())
        })?;
        if both { Ok(directory) } else { Err(stranger("its database belongs to another application")) }
    }

    /// Retries `read` until no concurrent commit can have changed the pages that it read.
    fn consistent<T>(&self, mut read: impl FnMut(&Root) -> Result<T>) -> Result<T> {
        self.pages.consistent(|root| Ok((root.txn, read(root)?)))?.ok_or_else(|| {
            Error::storage(
                ErrorCode::DirectoryInUse,
                self.pages.path(),
                "the running node changes the log faster than it can be read; stop it and try again",
            )
        })
    }

    fn tree(&self, root: &Root, name: &str) -> Result<Tree> {
        let found = database(&self.pages, root, name)?;
        found.ok_or_else(|| self.corrupt(format_args!("the database {name:?} is missing")))
    }

    fn corrupt(&self, what: impl std::fmt::Display) -> Error {
        self.pages.fault(0, what)
    }

    /// Reads the small records, all as of one commit.
    pub(crate) fn meta(&self) -> Result<Meta> {
        self.consistent(|root| self.meta_at(root))
    }

    fn meta_at(&self, root: &Root) -> Result<Meta> {
        let mut meta = Meta::default();
        scan(&self.pages, &self.tree(root, format::META)?, b"", &mut |key, value| {
            let value = &*self.pages.whole(value)?;
            match key {
                format::HARD_STATE => meta.hard_state = self.decode("hard state", value)?,
                format::CONF_STATE => meta.conf_state = self.decode("membership", value)?,
                format::SNAPSHOT => meta.snapshot = snapshot_of(self.decode("snapshot", value)?),
                format::LAST_INDEX => {
                    let bytes = value.try_into().map_err(|_| self.corrupt("last_index is not 8 bytes"))?;
                    meta.last_index = u64::from_le_bytes(bytes);
                }
                // This record comes from a later version of upstream. Nothing here depends on it.
                _ => {}
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(meta)
    }

    fn decode<M: Message + Default>(&self, what: &str, value: &[u8]) -> Result<M> {
        M::decode(value).map_err(|e| self.corrupt(format_args!("the {what} does not decode: {e}")))
    }

    /// Returns at most `limit` entries from index `from` on, in the order of their keys, all as of
    /// one commit.
    pub(crate) fn entries(&self, from: u64, limit: usize) -> Result<Vec<Entry>> {
        self.consistent(|root| {
            let mut entries = Vec::new();
            if limit > 0 {
                self.entries_at(root, from, &mut |entry| {
                    entries.push(entry);
                    if entries.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                })?;
            }
            Ok(entries)
        })
    }

    fn entries_at(&self, root: &Root, from: u64, visit: &mut dyn FnMut(Entry) -> ControlFlow<()>) -> Result<()> {
        let tree = self.tree(root, format::ENTRIES)?;
        scan(&self.pages, &tree, format::entry_key(from).as_bytes(), &mut |key, value| {
            let Some(index) = format::parse_entry_key(key) else {
                return Err(self.corrupt(format_args!("an entry has the key {:?}", String::from_utf8_lossy(key))));
            };
            let entry: Entry = Entry::decode(&*self.pages.whole(value)?)
                .map_err(|e| self.corrupt(format_args!("entry {index} does not decode: {e}")).with_index(index))?;
            if entry.index != index {
                let what = format_args!("the entry stored as {index} says that it is {}", entry.index);
                return Err(self.corrupt(what).with_index(index));
            }
            Ok(visit(entry))
        })
    }
}

/// Returns the snapshot, unless it is at index 0. Upstream writes that one at its first start, only to store the
/// membership.
fn snapshot_of(snapshot: Snapshot) -> Option<UpstreamSnapshot> {
    let metadata = snapshot.metadata.unwrap_or_default();
    (metadata.index > 0).then(|| UpstreamSnapshot {
        index: metadata.index,
        term: metadata.term,
        conf_state: metadata.conf_state.unwrap_or_default(),
        data: snapshot.data,
    })
}
