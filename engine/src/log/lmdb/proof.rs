//! Makes each LMDB commit durable with a single sync, and determines after a crash whether the newest commit fully
//! reached the disk.
//!
//! LMDB normally needs two syncs: one for a commit's pages, and one for the meta page that publishes it. Here, both
//! are written to the page cache, along with a *proof* next to the meta page that contains a checksum of the pages
//! (`changes`). One sync then covers everything.
//!
//! ```text
//!  commit N:   pages ─► meta page N % 2 ─► proof beside it ─► fdatasync ─► believed
//!  at open:    newest meta page N ── its pages are what its proof says ──► N
//!                               ├── the other meta page is no longer ───► N: N + 1 was tried, so N was durable
//!                               │   the one that the proof names
//!                               └── else: nobody believed N ────────────► N - 1, and N becomes a commit that changes nothing
//! ```
//! One sync is enough because commit N starts only after N - 1 is synced. It touches neither the pages reachable
//! from N - 1 and N - 2, nor the meta page of N - 1 (LMDB reuses the pages of commit T no earlier than T + 3). So
//! after a power loss, N - 1 is intact regardless of how much of N is on disk. N is accepted only if every page has
//! the content that N wrote.
//!
//! Corruption of the newest commit looks the same as an unfinished commit. The two are distinguished by the newest
//! durable commit number, which is kept in a file next to the log (S8, LMDB pages are checked).
//!
//! The proof also holds the bounds and the hard state. They change with every commit, so storing them in the tree
//! would cost extra page writes.

use raft::eraftpb::HardState;

use super::changes::Changes;
use super::file::PageFile;
use super::meta::{Root, Roots};
use crate::error::{Error, ErrorCode, Result};
use crate::log::files;
use crate::log::record::{self, Bounds, Fault, Proof};
use crate::sys::log_syncs;

/// The newest commit in a file that can be trusted.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Newest {
    pub root: Root,
    pub bounds: Bounds,
    pub hard_state: HardState,
    /// Whether a later commit was started but did not fully reach the disk.
    pub unfinished: bool,
}

impl Newest {
    /// Finds the newest commit that can be trusted, without modifying the file.
    pub(crate) fn find(pages: &PageFile) -> Result<Self> {
        let Roots { newest, older } = pages.roots()?;
        let of = |root: Root, proof: Proof, unfinished| Newest {
            root,
            bounds: proof.bounds,
            hard_state: proof.hard_state,
            unfinished,
        };
        if let Some(proof) = proof_of(pages, &newest)? {
            if proof.before != older.crc {
                // A later commit was attempted, so this one was durable. Writing the later meta page failed, and in
                // that case LMDB restores the old numbers but not the old trees.
                return Ok(of(newest, proof, false));
            }
            match Changes::check(pages, &older, &newest) {
                Ok(checksum) if checksum == proof.pages => return Ok(of(newest, proof, false)),
                // Some pages of the newest commit are missing.
                Ok(_) => {}
                Err(error) if error.code == ErrorCode::CorruptData => {}
                Err(error) => return Err(error),
            }
        }
        match proof_of(pages, &older)? {
            Some(proof) => Ok(of(older, proof, true)),
            None if pages.proof(0)?.is_empty() && pages.proof(1)?.is_empty() => Err(Error::storage(
                ErrorCode::WrongDirectory,
                pages.path(),
                "an LMDB database that does not belong to this library; nothing was changed; use another \
                 directory",
            )),
            None => Err(pages.fault(older.txn % 2, "neither of the last two commits has a valid proof")),
        }
    }

    /// Durably replaces an unfinished commit with an empty one. Otherwise LMDB would follow the unfinished commit's
    /// meta page.
    pub(crate) fn settle(&self, pages: &PageFile) -> Result<()> {
        if !self.unfinished {
            return Ok(());
        }
        let proof = Proof {
            txn: self.root.txn.saturating_add(1),
            pages: 0,
            before: self.root.crc,
            bounds: self.bounds,
            hard_state: self.hard_state.clone(),
        };
        pages.write_empty_commit(&self.root, &record::encode_proof(&proof))?;
        files::settle(pages.file(), pages.path(), false)
    }
}

/// Returns the proof of a commit, or `None` if it is missing, corrupt, or belongs to another commit.
fn proof_of(pages: &PageFile, root: &Root) -> Result<Option<Proof>> {
    match record::decode_proof(&pages.proof(root.txn)?) {
        Ok(proof) => Ok(Some(proof).filter(|proof| proof.txn == root.txn)),
        Err(Fault::TooNew(format)) => Err(files::too_new(pages.path(), format.into())),
        Err(Fault::Damaged(_)) => Ok(None),
    }
}

/// Writes the proof of each commit and makes the commit durable.
pub(crate) struct Prover {
    pages: PageFile,
    /// The newest commit that is durable.
    last: Root,
    changes: Changes,
}

impl Prover {
    pub(crate) fn new(pages: PageFile, last: Root) -> Self {
        Prover { pages, last, changes: Changes::default() }
    }

    /// Makes the commit that LMDB has just written durable. After an error, its durability is unknown.
    pub(crate) fn prove(&mut self, bounds: Bounds, hard_state: &HardState) -> Result<()> {
        let txn = self.last.txn.saturating_add(1);
        let root = self.pages.read_root(txn % 2)?;
        if root.txn != txn {
            return Err(self
                .pages
                .fault(txn % 2, format_args!("found transaction {} where {txn} was written", root.txn)));
        }
        let pages = self.changes.checksum(&self.pages, &self.last, &root)?;
        let proof = Proof { txn, pages, before: self.last.crc, bounds, hard_state: hard_state.clone() };
        self.pages.write_proof(txn, &record::encode_proof(&proof))?;
        let synced = log_syncs::sync_data(self.pages.file());
        synced.map_err(|e| Error::io(self.pages.path(), "sync the log", &e))?;
        files::still_there(self.pages.file(), self.pages.path())?;
        self.last = root;
        Ok(())
    }
}
