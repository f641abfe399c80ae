//! Validates all pages of an LMDB file before LMDB maps it (S8, LMDB pages are checked).
//!
//! LMDB trusts every byte of its meta and tree pages. A flipped bit there can resurrect an old tree, allocate a
//! page twice, or cause an abort, and a truncated file causes a SIGBUS. So every page that LMDB would follow is
//! first read with pread, and both trees are validated in full:
//!
//! - Each page is in bounds, and has the right kind and depth.
//! - Its keys are sorted, and fall between the separator keys of its ancestors.
//! - No page is used twice, or is both used and free. A page that is neither used nor free only wastes space.

use std::collections::HashSet;
use std::ops::ControlFlow;

use crate::error::Result;
use crate::log::lmdb::file::PageFile;
use crate::log::lmdb::format::{MAX_DEPTH, PAGE_HEADER, PageKind, WORD, compare_keys, word_at};
use crate::log::lmdb::meta::{Root, Tree};
use crate::log::lmdb::page::Value;

/// The function that is called for each key of a tree, in order.
pub type Visit<'v> = dyn FnMut(&[u8], Value<'_>) -> Result<ControlFlow<()>> + 'v;

/// Validates the entire file at its newest commit, and calls `visit` for every record in the main tree.
pub(crate) fn check(pages: &PageFile, root: &Root, visit: &mut Visit<'_>) -> Result<()> {
    let file_pages = pages.page_count()?;
    let mut walker = Walker::new(pages, Keys::Records)?;
    walker.seen = Some(VisitedPages::new(file_pages, root.last_page));
    walker.tree(&root.main, None, &mut |key, value| {
        // Ignore a break from `visit`, because stopping early would leave the rest unchecked.
        let _ = visit(key, value)?;
        Ok(ControlFlow::Continue(()))
    })?;
    walker.keys = Keys::Numbers;
    let mut free = Vec::new();
    walker.tree(&root.free, None, &mut |key, value| {
        if word_at(key, 0).is_none_or(|txn| txn > root.txn) {
            return Err(pages.fault(0, "pages freed by a transaction that does not exist"));
        }
        free.push(pages.whole(value)?.into_owned());
        Ok(ControlFlow::Continue(()))
    })?;
    let Some(mut seen) = walker.seen else { return Ok(()) };
    for list in free {
        seen.mark_free(&list).ok_or_else(|| pages.fault(0, "the list of free pages is damaged"))?;
    }
    // The file may end before the last page only if all pages beyond its end are free.
    if root.last_page.saturating_add(1).saturating_sub(file_pages) != seen.beyond.len() as u64 {
        return Err(pages.fault(root.last_page, "the file is truncated"));
    }
    Ok(())
}

/// Calls `visit` for each record of a tree, starting at key `from`, until `visit` breaks. Validates the pages that
/// it reads.
pub fn scan(pages: &PageFile, tree: &Tree, from: &[u8], visit: &mut Visit<'_>) -> Result<()> {
    Walker::new(pages, Keys::Records)?.tree(tree, Some(from), visit)
}

/// Returns the tree of the named database `name` in another application's file. Returns `None` if there is no such
/// database, or if it does not use plain keys and values.
pub fn database(pages: &PageFile, root: &Root, name: &str) -> Result<Option<Tree>> {
    let mut found = None;
    Walker::new(pages, Keys::Databases)?.tree(&root.main, Some(name.as_bytes()), &mut |key, value| {
        if key == name.as_bytes() {
            let tree = Tree::parse(&pages.whole(value)?);
            found = Some(tree.ok_or_else(|| pages.fault(0, format_args!("the database {name:?} is damaged")))?);
        }
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found.filter(|tree| tree.flags == 0))
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Counts {
    branch: u64,
    leaf: u64,
    overflow: u64,
    entries: u64,
}

/// The set of pages visited so far.
struct VisitedPages {
    bits: Vec<u64>,
    file_pages: u64,
    /// The last page number according to the newest commit.
    last_page: u64,
    /// Free pages past the end of the file.
    beyond: HashSet<u64>,
}

impl VisitedPages {
    fn new(file_pages: u64, last_page: u64) -> Self {
        VisitedPages { bits: vec![0; (file_pages / 64) as usize + 1], file_pages, last_page, beyond: HashSet::new() }
    }

    /// Marks pages as visited. Returns `None` if one of them is a meta page, is out of bounds, or was already
    /// visited.
    fn mark(&mut self, first: u64, count: u64) -> Option<()> {
        let end = first.checked_add(count)?;
        if first < 2 || end > self.file_pages || end > self.last_page.checked_add(1)? {
            return None;
        }
        for page in first..end {
            let word = self.bits.get_mut((page / 64) as usize)?;
            let bit = 1 << (page % 64);
            if *word & bit != 0 {
                return None;
            }
            *word |= bit;
        }
        Some(())
    }

    /// Marks the pages in one list of the free tree. A list is a count followed by page numbers in descending
    /// order.
    fn mark_free(&mut self, list: &[u8]) -> Option<()> {
        let count = usize::try_from(word_at(list, 0)?).ok()?;
        let mut above = self.last_page.checked_add(1)?;
        for n in 1..=count {
            let page = word_at(list, n.checked_mul(WORD)?)?;
            if page >= above || page < 2 {
                return None;
            }
            above = page;
            if page < self.file_pages {
                self.mark(page, 1)?;
            } else if !self.beyond.insert(page) {
                return None;
            }
        }
        Some(())
    }
}

/// The key range that a page's ancestors allow for it.
#[derive(Clone, Copy)]
struct KeyRange<'k> {
    low: Option<&'k [u8]>,
    high: Option<&'k [u8]>,
}

/// The kind of keys in a tree.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keys {
    /// The keys of records.
    Records,
    /// Numbers, as in the free tree.
    Numbers,
    /// Database names, each with the description of its tree. Other keys are skipped.
    Databases,
}

struct Walker<'a> {
    pages: &'a PageFile,
    /// The pages visited so far. Tracked only when the entire file is validated.
    seen: Option<VisitedPages>,
    /// How many more pages may be visited. Limiting this to the file's page count ends the walk if a corrupt tree
    /// has a cycle.
    left: u64,
    keys: Keys,
    counts: Counts,
}

impl<'a> Walker<'a> {
    fn new(pages: &'a PageFile, keys: Keys) -> Result<Self> {
        Ok(Walker { pages, seen: None, left: pages.page_count()?, keys, counts: Counts::default() })
    }

    fn tree(&mut self, tree: &Tree, from: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<()> {
        self.counts = Counts::default();
        match tree.root {
            Some(page) if (1..=MAX_DEPTH).contains(&tree.depth) => {
                let _ = self.descend(tree, page, 1, KeyRange { low: None, high: None }, from, visit)?;
            }
            None if tree.depth == 0 => {}
            _ => return Err(self.pages.fault(0, "the depth of a tree is damaged")),
        }
        let said = Counts {
            branch: tree.branch_pages,
            leaf: tree.leaf_pages,
            overflow: tree.overflow_pages,
            entries: tree.entries,
        };
        if self.seen.is_some() && self.counts != said {
            return Err(self.pages.fault(0, "a tree does not match its meta page"));
        }
        Ok(())
    }

    fn mark(&mut self, page: u64, count: u64) -> Result<()> {
        let left = self.left.checked_sub(count);
        let marked = self.seen.as_mut().map_or(Some(()), |seen| seen.mark(page, count));
        self.left = left.zip(marked).ok_or_else(|| self.pages.fault(page, "used twice, or beyond the end"))?.0;
        Ok(())
    }

    fn descend(
        &mut self,
        tree: &Tree,
        number: u64,
        level: u16,
        between: KeyRange<'_>,
        from: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<ControlFlow<()>> {
        self.mark(number, 1)?;
        let page = self.pages.tree_page(number)?;
        let damaged = |what: &str| self.pages.fault(number, what);
        if (page.kind == PageKind::Leaf) != (level == tree.depth) {
            return Err(damaged("is at the wrong depth of its tree"));
        }
        let numbers = self.keys == Keys::Numbers;
        // LMDB allows pages with too few nodes only in the free tree, because a commit may come
        // while LMDB is rebalancing that tree.
        if page.len() < if page.kind == PageKind::Branch { 2 } else { 1 } && !numbers {
            return Err(damaged("holds too few nodes"));
        }
        let less = |a: &[u8], b: &[u8]| compare_keys(numbers, a, b).is_lt();
        if page.kind == PageKind::Branch {
            self.counts.branch += 1;
            for n in 0..page.len() {
                let Some(child) = page.child(n) else { return Err(damaged("a child is missing")) };
                let low = if n == 0 { between.low } else { page.key(n) };
                let high = page.key(n + 1).or(between.high);
                if numbers && n > 0 && low.is_none_or(|key| key.len() != WORD) {
                    return Err(damaged("a key is not a number"));
                }
                if let (Some(high), Some(from)) = (high, from)
                    && !less(from, high)
                {
                    continue;
                }
                if self.descend(tree, child, level + 1, KeyRange { low, high }, from, visit)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            return Ok(ControlFlow::Continue(()));
        }
        self.counts.leaf += 1;
        let mut previous: Option<&[u8]> = None;
        for n in 0..page.len() {
            let Some(key) = page.key(n) else { return Err(damaged("a key is missing")) };
            let ascending = previous.is_none_or(|previous| less(previous, key));
            let inside =
                between.low.is_none_or(|low| !less(key, low)) && between.high.is_none_or(|high| less(key, high));
            if !ascending || !inside || (numbers && key.len() != WORD) {
                return Err(damaged("its keys are out of order"));
            }
            previous = Some(key);
            self.counts.entries += 1;
            let mut skip = from.is_some_and(|from| less(key, from));
            if self.keys == Keys::Databases {
                skip |= !page.is_tree(n);
            } else if page.is_tree(n) {
                return Err(damaged("found a database instead of a record"));
            }
            let flow = match page.value(n) {
                Some(_) if skip => continue,
                Some(Ok(bytes)) => visit(key, Value::Here(bytes))?,
                Some(Err((far, size))) => {
                    let (count, first) = self.pages.overflow_page(far, size)?;
                    self.mark(far, count)?;
                    self.counts.overflow += count;
                    let first = first.get(PAGE_HEADER..).unwrap_or_default();
                    let here = usize::try_from(size).unwrap_or(usize::MAX).min(first.len());
                    visit(key, Value::Far { page: far, size, first: first.get(..here).unwrap_or_default() })?
                }
                None => return Err(damaged("a value is missing")),
            };
            if flow.is_break() {
                return Ok(flow);
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}
