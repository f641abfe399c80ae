//! Finds the pages that one commit wrote, and computes a single checksum over them.
//!
//! LMDB is copy-on-write: a modified page gets a new page number. A page reachable from two consecutive commits is
//! therefore identical in both, and the pages that a commit wrote are those reachable from its trees but not from
//! the previous commit's. Finding them requires reading only the pages that differ, along a few root-to-leaf paths.
//! The previous commit's pages are still intact, because LMDB reuses the pages of commit T no earlier than commit
//! T + 3.
//!
//! If a commit drops a large part of the tree, all pages below that level may be counted as written. This
//! overestimates the set, but deterministically.

use std::collections::{HashMap, HashSet};

use crate::checksum;
use crate::error::Result;
use crate::log::lmdb::file::PageFile;
use crate::log::lmdb::format::{MAX_DEPTH, PAGE_HEADER};
use crate::log::lmdb::meta::{Root, Tree};
use crate::log::lmdb::page::Links;
use crate::log::record::{self, ENTRY_HEADER};

/// Dropped pages at one height are always read if there are at most this many. Beyond that, they are read only if
/// the new tree has at least as many new pages, and are skipped otherwise.
const GONE: usize = 1024;
/// The maximum number of pages whose links are cached for the next commit.
const KNOWN: usize = 256;
/// The read size in bytes for a value on overflow pages.
const PIECE: usize = 64 << 10;

/// Finds the pages written by each successive commit.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// The cached links of the pages that the last commit wrote. The next commit replaces most of these pages, and
    /// the cache saves rereading them.
    known: HashMap<u64, Links>,
    page: Vec<u8>,
}

impl Changes {
    /// Returns the checksum of a commit that has just been written. It covers the pages reachable from `new` but
    /// not from the previous state, `old`.
    pub(crate) fn checksum(&mut self, pages: &PageFile, old: &Root, new: &Root) -> Result<u32> {
        self.walk(pages, old, new, new.last_page.saturating_add(1), false)
    }

    /// Computes the same checksum for an existing commit in a file. Also verifies the payloads that the checksum
    /// does not cover, and fails with `CorruptData` if one is corrupt.
    pub(crate) fn check(pages: &PageFile, old: &Root, new: &Root) -> Result<u32> {
        Changes::default().walk(pages, old, new, pages.page_count()?, true)
    }

    fn walk(&mut self, pages: &PageFile, old: &Root, new: &Root, left: u64, payloads: bool) -> Result<u32> {
        self.page.resize(pages.page_size(), 0);
        let known = std::mem::take(&mut self.known);
        let mut walk = Walk { pages, crc: 0, left, payloads, known, found: HashMap::new(), page: &mut self.page };
        walk.tree(&old.main, &new.main, false)?;
        walk.tree(&old.free, &new.free, true)?;
        let (crc, found) = (walk.crc, walk.found);
        self.known = if found.len() <= KNOWN { found } else { HashMap::new() };
        Ok(crc)
    }
}

struct Walk<'a> {
    pages: &'a PageFile,
    crc: u32,
    /// How many more pages may be visited. Limiting this to the file's page count detects cycles.
    left: u64,
    /// Whether the payloads of entries are checked too.
    payloads: bool,
    known: HashMap<u64, Links>,
    found: HashMap<u64, Links>,
    page: &'a mut [u8],
}

impl Walk<'_> {
    /// Compares two trees from the roots down, one height at a time. Leaves are at height 1 in both trees.
    fn tree(&mut self, old: &Tree, new: &Tree, numbers: bool) -> Result<()> {
        if old.depth.max(new.depth) > MAX_DEPTH {
            return Err(self.pages.fault(0, "the depth of a tree is damaged"));
        }
        let (mut gone, mut fresh) = (Links::default(), Links::default());
        for height in (1..=old.depth.max(new.depth)).rev() {
            let (mut before, mut after) = (std::mem::take(&mut gone).children, std::mem::take(&mut fresh).children);
            before.extend(old.root.filter(|_| height == old.depth));
            after.extend(new.root.filter(|_| height == new.depth));
            keep_differences(&mut before, &mut after);
            for number in after {
                self.meet(1, number)?;
                let links = self.read(number, height)?;
                self.crc = checksum::crc32c_append(self.crc, self.page);
                fresh.extend(&links);
                self.found.insert(number, links);
            }
            if height <= new.depth && fresh.children.is_empty() && fresh.far.is_empty() {
                return Ok(());
            }
            // Read the dropped pages to find the pages that they link to. Above the root of the new tree, there are
            // only dropped pages.
            if before.len() <= fresh.children.len().max(GONE) {
                for number in before {
                    let links = match self.known.remove(&number) {
                        Some(links) => links,
                        None => self.read(number, height)?,
                    };
                    gone.extend(&links);
                }
            }
        }
        keep_differences(&mut gone.far, &mut fresh.far);
        fresh.far.into_iter().try_for_each(|first| self.far(first, numbers))
    }

    fn read(&mut self, number: u64, height: u16) -> Result<Links> {
        self.pages.read_at(self.page, number)?;
        let links = self.pages.links(number, self.page)?;
        if links.children.is_empty() != (height == 1) {
            return Err(self.pages.fault(number, "is at the wrong depth of its tree"));
        }
        Ok(links)
    }

    /// Adds a value on overflow pages to the checksum. For an entry, the header is enough, because it contains the
    /// payload's checksum.
    fn far(&mut self, first: u64, numbers: bool) -> Result<()> {
        let mut head = [0; PAGE_HEADER + ENTRY_HEADER];
        self.pages.read_at(&mut head, first)?;
        let count = self.pages.far_length(first, &head)?;
        self.meet(count, first)?;
        let value = head.get(PAGE_HEADER..).unwrap_or_default();
        if numbers || !record::may_be_entry(value) {
            return self.pieces(first, count);
        }
        self.crc = checksum::crc32c_append(self.crc, &head);
        if self.payloads && !self.is_whole(first, count, value)? {
            return Err(self.pages.fault(first, "an entry does not match its header"));
        }
        Ok(())
    }

    fn is_whole(&self, first: u64, count: u64, head: &[u8]) -> Result<bool> {
        let Some(index) = record::stored_index(head) else { return Ok(false) };
        let Ok(header) = record::decode_entry_header(index, head) else { return Ok(false) };
        let room = count.saturating_mul(self.page.len() as u64);
        if header.value_len().saturating_add(PAGE_HEADER as u64) > room {
            return Ok(false);
        }
        Ok(record::check_payload(&header, &self.pages.far_value(first, header.value_len())?).is_ok())
    }

    fn pieces(&mut self, first: u64, count: u64) -> Result<()> {
        let per_piece = (PIECE / self.page.len().max(1)).max(1) as u64;
        let mut piece = Vec::new();
        let mut done = 0;
        while done < count {
            let part = per_piece.min(count - done);
            piece.resize(part as usize * self.page.len(), 0);
            self.pages.read_at(&mut piece, first + done)?;
            self.crc = checksum::crc32c_append(self.crc, &piece);
            done += part;
        }
        Ok(())
    }

    fn meet(&mut self, count: u64, number: u64) -> Result<()> {
        self.left = self.left.checked_sub(count).ok_or_else(|| self.pages.fault(number, "the tree has a cycle"))?;
        Ok(())
    }
}

/// Removes the pages that are in both lists. Each list is in the order of its tree.
fn keep_differences(before: &mut Vec<u64>, after: &mut Vec<u64>) {
    let same = before.iter().zip(after.iter()).take_while(|(a, b)| a == b).count();
    before.drain(..same);
    after.drain(..same);
    let same = before.iter().rev().zip(after.iter().rev()).take_while(|(a, b)| a == b).count();
    before.truncate(before.len() - same);
    after.truncate(after.len() - same);
    if before.is_empty() || after.is_empty() {
        return;
    }
    let (old, new): (HashSet<u64>, HashSet<u64>) = (before.iter().copied().collect(), after.iter().copied().collect());
    before.retain(|page| !new.contains(page));
    after.retain(|page| !old.contains(page));
}
