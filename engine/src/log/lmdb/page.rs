//! Parses one page of an LMDB tree and validates its nodes individually. `pages` validates the tree as a
//! whole.

use std::ops::Range;

use super::format::{PAGE_HEADER, PageKind, WORD, u16_at, u32_at, word_at};

const NODE_HEADER: usize = 8;
/// The flag of a value stored on overflow pages.
const BIG_DATA: u16 = 0x01;
/// The flag of a value that describes the tree of a named database.
const SUB_TREE: u16 = 0x02;

/// The pages that a tree page links to.
#[derive(Debug, Default)]
pub(crate) struct Links {
    pub children: Vec<u64>,
    /// The first page of each overflow value.
    pub far: Vec<u64>,
}

impl Links {
    pub(crate) fn extend(&mut self, more: &Links) {
        self.children.extend_from_slice(&more.children);
        self.far.extend_from_slice(&more.far);
    }

    /// Reads the links of the page in `bytes`. Performs only bounds checks.
    pub(super) fn of(bytes: &[u8], branch: bool) -> Option<Links> {
        let count = usize::from(u16_at(bytes, WORD + 4)?).checked_sub(PAGE_HEADER)? / 2;
        let mut links = Links::default();
        for n in 0..count {
            let at = usize::from(u16_at(bytes, PAGE_HEADER + 2 * n)?);
            let (low, flags) = (u32_at(bytes, at)?, u16_at(bytes, at + 4)?);
            if branch {
                links.children.push(child_page(low, flags));
            } else if flags & BIG_DATA != 0 {
                let key = usize::from(u16_at(bytes, at + 6)?);
                links.far.push(word_at(bytes, at + NODE_HEADER + key)?);
            }
        }
        Some(links)
    }
}

/// Returns the child page number of a branch node. It is stored in the fields that a leaf node uses for size and
/// flags.
fn child_page(low: u32, flags: u16) -> u64 {
    let top = if WORD == 8 { u64::from(flags) << 32 } else { 0 };
    u64::from(low) | top
}

/// The locations of a node's parts within its page.
#[derive(Clone, Debug)]
struct Node {
    key: Range<usize>,
    data: Range<usize>,
    /// The kind of the value on a leaf; 0 on a branch.
    flags: u16,
    /// Size of the data on a leaf, page number of the child on a branch.
    number: u64,
}

/// The value that a leaf holds under a key.
#[derive(Clone, Copy, Debug)]
pub enum Value<'p> {
    Here(&'p [u8]),
    /// A value stored on overflow pages. `first` is the portion on the first of these pages.
    Far {
        page: u64,
        size: u64,
        first: &'p [u8],
    },
}

/// A branch or leaf page whose nodes lie within it and do not overlap.
#[derive(Debug)]
pub(crate) struct Page {
    pub kind: PageKind,
    bytes: Vec<u8>,
    nodes: Vec<Node>,
}

impl Page {
    /// Returns `None` if the page's node layout is invalid.
    pub(super) fn parse(kind: PageKind, bytes: Vec<u8>) -> Option<Self> {
        let mut page = Page { kind, bytes, nodes: Vec::new() };
        page.parse_nodes()?;
        Some(page)
    }

    fn parse_nodes(&mut self) -> Option<()> {
        let lower = usize::from(u16_at(&self.bytes, WORD + 4)?);
        let upper = usize::from(u16_at(&self.bytes, WORD + 6)?);
        if lower < PAGE_HEADER || lower % 2 != 0 || lower > upper || upper > self.bytes.len() {
            return None;
        }
        let count = (lower - PAGE_HEADER) / 2;
        let mut extents = Vec::with_capacity(count);
        self.nodes.reserve(count);
        for n in 0..count {
            let at = usize::from(u16_at(&self.bytes, PAGE_HEADER + 2 * n)?);
            let flags = u16_at(&self.bytes, at + 4)?;
            let size = u32_at(&self.bytes, at)?;
            let key = at + NODE_HEADER..at + NODE_HEADER + usize::from(u16_at(&self.bytes, at + 6)?);
            let (node, end) = match self.kind {
                PageKind::Branch => {
                    let end = key.end;
                    (Node { key, data: end..end, flags: 0, number: child_page(size, flags) }, end)
                }
                _ => {
                    // Duplicate keys, which use other flags, are not supported.
                    let length = match flags {
                        BIG_DATA => WORD,
                        0 | SUB_TREE => size as usize,
                        _ => return None,
                    };
                    let end = key.end.checked_add(length)?;
                    (Node { data: key.end..end, key, flags, number: size.into() }, end)
                }
            };
            // The size of a node is rounded up to an even number.
            extents.push((at, end.checked_add(end % 2)?));
            self.nodes.push(node);
        }
        // LMDB leaves no holes: the nodes fill the page from `upper` to its end.
        extents.sort_unstable();
        let end = extents.iter().try_fold(upper, |at, (start, end)| (at == *start).then_some(*end));
        (end == Some(self.bytes.len())).then_some(())
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn key(&self, n: usize) -> Option<&[u8]> {
        self.bytes.get(self.nodes.get(n)?.key.clone())
    }

    /// Returns the child page of branch node `n`.
    pub(crate) fn child(&self, n: usize) -> Option<u64> {
        self.nodes.get(n).map(|node| node.number)
    }

    /// Whether the value in leaf node `n` describes the tree of a named database.
    pub(crate) fn is_tree(&self, n: usize) -> bool {
        self.nodes.get(n).is_some_and(|node| node.flags == SUB_TREE)
    }

    /// Returns the value in leaf node `n`. For a value on overflow pages, returns `Err` with its first page and
    /// size.
    pub(crate) fn value(&self, n: usize) -> Option<Result<&[u8], (u64, u64)>> {
        let node = self.nodes.get(n)?;
        let data = self.bytes.get(node.data.clone())?;
        Some(if node.flags == BIG_DATA { Err((word_at(data, 0)?, node.number)) } else { Ok(data) })
    }
}
