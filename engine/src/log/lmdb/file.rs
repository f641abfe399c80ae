//! Reads an LMDB data file with pread instead of a memory map, so that corrupt data cannot cause a SIGBUS or an
//! abort. Files from other applications are read the same way.
//!
//! This module writes only the proof area of each meta page: 320 bytes that LMDB leaves unused (`proof`). The
//! one exception is the empty commit that replaces an unfinished one.

use std::borrow::Cow;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::error::{Error, ErrorCode, Result};
use crate::log::files::REMEDY;

use super::format::{PAGE_HEADER, PageKind, WORD, page_flags, u16_at, u32_at, word_at};
use super::meta::{META_SIZE, Root, Roots, TXN_AT};
use super::page::{Links, Page, Value};

/// The number of bytes that a disk writes atomically. The first sector of a meta page holds everything that LMDB
/// writes there, followed by the proof area at `PROOF_AT`.
const SECTOR: usize = 512;
const PROOF_AT: usize = 192;
const _: () = assert!(PAGE_HEADER + META_SIZE <= PROOF_AT, "the proof would overlap LMDB's own data");

/// How many times to attempt a read that races with the writer. An attempt succeeds if it takes less time than two
/// commits.
const TRIES: usize = 1000;

/// An open data file.
#[derive(Debug)]
pub struct PageFile {
    file: File,
    path: PathBuf,
    page_size: usize,
    /// The advice appended to every corruption error.
    remedy: &'static str,
}

impl PageFile {
    /// Opens the file for reading and learns its page size from the first meta page.
    pub(crate) fn open(path: &Path) -> Result<Self> {
        Self::open_as(path, OpenOptions::new().read(true), REMEDY)
    }

    /// Opens another application's file for reading. `remedy` is the advice to give if it is corrupt.
    pub fn open_foreign(path: &Path, remedy: &'static str) -> Result<Self> {
        Self::open_as(path, OpenOptions::new().read(true), remedy)
    }

    /// Opens the file for reading, and for writing the proof area of the meta pages. The caller must hold the
    /// directory lock.
    pub(crate) fn open_to_prove(path: &Path) -> Result<Self> {
        Self::open_as(path, OpenOptions::new().read(true).write(true), REMEDY)
    }

    fn open_as(path: &Path, how: &OpenOptions, remedy: &'static str) -> Result<Self> {
        let file = how.open(path).map_err(|e| match e.kind() {
            std::io::ErrorKind::NotFound => corrupt(path, "the file is missing", remedy),
            _ => Error::io(path, "open the file", &e),
        })?;
        let mut pages = PageFile { file, path: path.to_path_buf(), page_size: 0, remedy };
        let size = pages.read_root(0)?.free.pad;
        if !(512..=32768).contains(&size) || !size.is_power_of_two() {
            return Err(pages.fault(0, format_args!("a page size of {size}")));
        }
        pages.page_size = size as usize;
        Ok(pages)
    }

    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the number of whole pages in the file.
    pub(crate) fn page_count(&self) -> Result<u64> {
        let length = self.file.metadata().map_err(|e| Error::io(&self.path, "stat the file", &e))?.len();
        Ok(length / self.page_size as u64)
    }

    /// Returns the error for damage found on a page.
    pub fn fault(&self, page: u64, what: impl std::fmt::Display) -> Error {
        corrupt(&self.path, format_args!("page {page}: {what}"), self.remedy)
    }

    /// Fills the buffer, starting at the beginning of `page`.
    pub(crate) fn read_at(&self, buffer: &mut [u8], page: u64) -> Result<()> {
        // Reject impossible offsets here, because the OS would report them as an invalid argument instead of as the
        // end of the file.
        let possible =
            |offset: &u64| offset.checked_add(buffer.len() as u64).is_some_and(|end| i64::try_from(end).is_ok());
        let Some(offset) = page.checked_mul(self.page_size as u64).filter(possible) else {
            return Err(self.fault(page, "there is no page with this number"));
        };
        self.file.read_exact_at(buffer, offset).map_err(|e| match e.kind() {
            std::io::ErrorKind::UnexpectedEof => self.fault(page, "is beyond the end of the file"),
            _ => Error::io(&self.path, "read the file", &e),
        })
    }

    pub(crate) fn page_size(&self) -> usize {
        self.page_size
    }

    /// Returns the proof stored in the meta page of `txn`, or an empty vector if there is none.
    pub(crate) fn proof(&self, txn: u64) -> Result<Vec<u8>> {
        let mut sector = [0; SECTOR];
        self.read_at(&mut sector, txn % 2)?;
        let ours = sector.get(PROOF_AT..).unwrap_or_default();
        let length = usize::from(u16_at(ours, 0).unwrap_or_default());
        Ok(ours.get(2..).and_then(|ours| ours.get(..length)).unwrap_or_default().to_vec())
    }

    /// Writes the proof to the meta page of `txn`, without syncing.
    pub(crate) fn write_proof(&self, txn: u64, proof: &[u8]) -> Result<()> {
        let mut sector = [0; SECTOR];
        self.put_proof(&mut sector, proof)?;
        let place = (txn % 2) * self.page_size as u64 + PROOF_AT as u64;
        self.write_at(sector.get(PROOF_AT..).unwrap_or_default(), place)
    }

    /// Replaces the commit after `root` with an empty one, whose meta page has the same trees as `root` and carries
    /// `proof`. The write covers a single sector, so it is atomic. It is not synced.
    pub(crate) fn write_empty_commit(&self, root: &Root, proof: &[u8]) -> Result<()> {
        let txn = root.txn.saturating_add(1);
        let mut sector = [0; SECTOR];
        self.read_at(&mut sector, root.txn % 2)?;
        let mut put = |at: usize, number: u64| {
            if let (Ok(number), Some(to)) = (usize::try_from(number), sector.get_mut(at..at + WORD)) {
                to.copy_from_slice(&number.to_ne_bytes());
            }
        };
        put(0, txn % 2);
        put(TXN_AT, txn);
        self.put_proof(&mut sector, proof)?;
        self.write_at(&sector, (txn % 2) * self.page_size as u64)
    }

    fn put_proof(&self, sector: &mut [u8; SECTOR], proof: &[u8]) -> Result<()> {
        let (Some(ours), Ok(length)) = (sector.get_mut(PROOF_AT..), u16::try_from(proof.len())) else {
            return Err(self.fault(0, "a proof that is too long"));
        };
        ours.fill(0);
        for (to, from) in ours.iter_mut().zip(length.to_ne_bytes().iter().chain(proof)) {
            *to = *from;
        }
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.file.write_all_at(bytes, offset).map_err(|e| Error::io(&self.path, "write the file", &e))
    }

    pub(crate) fn read_root(&self, slot: u64) -> Result<Root> {
        let mut bytes = [0; PAGE_HEADER + META_SIZE];
        self.read_at(&mut bytes, slot)?;
        Root::parse(&bytes).ok_or_else(|| self.fault(slot, "not an LMDB meta page"))
    }

    /// Returns the two newest committed states, in LMDB's order. Fails unless both meta pages are intact and
    /// consistent with each other.
    pub(crate) fn roots(&self) -> Result<Roots> {
        let (even, odd) = (self.read_root(0)?, self.read_root(1)?);
        if even.free.pad != odd.free.pad || even.free.pad as usize != self.page_size {
            return Err(self.fault(1, "the meta pages have different page sizes"));
        }
        // Transaction N writes meta page N % 2, so the two ids are consecutive. They are both 0 only in a file with
        // no commits.
        let fresh = even.txn == 0 && odd.txn == 0;
        if !fresh && (even.txn % 2 != 0 || odd.txn % 2 != 1 || even.txn.abs_diff(odd.txn) != 1) {
            return Err(self.fault(0, format_args!("meta pages of transactions {} and {}", even.txn, odd.txn)));
        }
        Ok(if even.txn < odd.txn { Roots { newest: odd, older: even } } else { Roots { newest: even, older: odd } })
    }

    /// Reads part of the file while it may be written concurrently. `read` receives the newest commit, and returns
    /// the id of the commit that it actually read. It is retried until no later commit can have overwritten the
    /// pages during the read; LMDB reuses the pages of commit T no earlier than commit T + 3. Returns `None` if the
    /// writer outran every attempt.
    pub fn consistent<T>(&self, mut read: impl FnMut(&Root) -> Result<(u64, T)>) -> Result<Option<T>> {
        let mut last = None;
        for _ in 0..TRIES {
            let before = match self.roots() {
                Ok(before) => before,
                Err(error) => {
                    last = Some(error);
                    continue;
                }
            };
            match (read(&before.newest), self.roots()) {
                (Ok((txn, part)), Ok(now)) if now.newest.txn <= txn.saturating_add(1) => return Ok(Some(part)),
                // If there was no concurrent commit, the corruption is real. Otherwise the page may simply have
                // been reused.
                (Err(error), Ok(now)) if now == before => return Err(error),
                (Err(error), _) | (_, Err(error)) => last = Some(error),
                _ => {}
            }
        }
        last.map_or(Ok(None), Err)
    }

    /// Returns the links of the tree page in `bytes`, which was read from page `number`. Performs only bounds
    /// checks.
    pub(crate) fn links(&self, number: u64, bytes: &[u8]) -> Result<Links> {
        let branch = match page_flags(bytes) {
            Some(1) => true,
            Some(2) => false,
            flags => return Err(self.fault(number, format_args!("flags {flags:?} are invalid for a tree page"))),
        };
        Links::of(bytes, branch).ok_or_else(|| self.fault(number, "its nodes are inconsistent"))
    }

    /// Returns the number of pages of a value whose first page is in `bytes`, read from page
    /// `number`.
    pub(crate) fn far_length(&self, number: u64, bytes: &[u8]) -> Result<u64> {
        let pages = u64::from(u32_at(bytes, WORD + 4).unwrap_or_default());
        let right = page_flags(bytes) == Some(PageKind::Overflow as u16) && word_at(bytes, 0) == Some(number);
        if !right || pages == 0 {
            return Err(self.fault(number, "not the overflow page of a value"));
        }
        Ok(pages)
    }

    /// Reads a page that must be a branch or leaf, and checks its nodes.
    pub(crate) fn tree_page(&self, number: u64) -> Result<Page> {
        let mut bytes = vec![0; self.page_size];
        self.read_at(&mut bytes, number)?;
        let kind = match page_flags(&bytes) {
            Some(1) => PageKind::Branch,
            Some(2) => PageKind::Leaf,
            flags => return Err(self.fault(number, format_args!("flags {flags:?} are invalid for a tree page"))),
        };
        if word_at(&bytes, 0) != Some(number) {
            return Err(self.fault(number, "has another page's number"));
        }
        Page::parse(kind, bytes).ok_or_else(|| self.fault(number, "its nodes are inconsistent"))
    }

    /// Reads the first overflow page of a value, and checks that the value has enough pages. Returns the page count
    /// and the first page.
    pub(crate) fn overflow_page(&self, number: u64, size: u64) -> Result<(u64, Vec<u8>)> {
        let mut bytes = vec![0; self.page_size];
        self.read_at(&mut bytes, number)?;
        let pages = self.far_length(number, &bytes)?;
        if pages.saturating_mul(self.page_size as u64) < size.saturating_add(PAGE_HEADER as u64) {
            return Err(self.fault(number, "not the overflow page of its value"));
        }
        if number.checked_add(pages).is_none_or(|end| self.page_count().is_ok_and(|count| end > count)) {
            return Err(self.fault(number, "its value ends beyond the end of the file"));
        }
        Ok((pages, bytes))
    }

    /// Returns the complete value, reading its overflow pages if necessary.
    pub fn whole<'v>(&self, value: Value<'v>) -> Result<Cow<'v, [u8]>> {
        Ok(match value {
            Value::Here(bytes) => bytes.into(),
            Value::Far { page, size, .. } => self.far_value(page, size)?.into(),
        })
    }

    /// Reads a complete value that `overflow_page` has validated.
    pub(crate) fn far_value(&self, number: u64, size: u64) -> Result<Vec<u8>> {
        let length = usize::try_from(size.saturating_add(PAGE_HEADER as u64)).unwrap_or(usize::MAX);
        if size > self.page_count()?.saturating_mul(self.page_size as u64) {
            return Err(self.fault(number, "a value larger than the file"));
        }
        let mut bytes = vec![0; length];
        self.read_at(&mut bytes, number)?;
        bytes.drain(..PAGE_HEADER);
        Ok(bytes)
    }
}

fn corrupt(path: &Path, what: impl std::fmt::Display, remedy: &str) -> Error {
    Error::storage(ErrorCode::CorruptData, path, format_args!("{what}; {remedy}"))
}
