//! Pages, their hashes, and the fields of SQLite's header on page 1.
//!
//! Some header fields are *local*: each node, and the leader's overlay, sets them for itself. They are zero in the
//! *canonical* form of page 1, which is what entries and hashes describe.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::error::{Error, Result};

pub const PAGE_BYTES: usize = 4096;

pub(super) type Page = [u8; PAGE_BYTES];

pub(super) static ZEROS: Page = [0; PAGE_BYTES];

/// The page at 1 GiB, whose bytes SQLite uses for file locks. It counts as a page, but is never read or written.
pub(super) const LOCK_PAGE: u32 = (1 << 30) / PAGE_BYTES as u32 + 1;

pub(super) const HEADER_BYTES: usize = 100;
/// The format's name, and the page size.
const SIGNATURE: &[u8; 18] = b"SQLite format 3\0\x10\x00";
const JOURNAL_MODE: usize = 18;
const PAYLOAD_FRACTIONS: usize = 21;
const CHANGE_COUNTER: usize = 24;
const PAGE_COUNT: usize = 28;
const FIRST_TRUNK: usize = 32;
const FREE_PAGES: usize = 36;
const SCHEMA_COOKIE: usize = 40;
const SCHEMA_FORMAT: usize = 44;
const TEXT_ENCODING: usize = 56;
/// The 20 bytes that SQLite reserves and ignores. They hold the [`Stamp`].
const STAMP: usize = 72;
const VERSION_VALID_FOR: usize = 92;

/// The schema cookie is local, because it must change whenever a connection's cached schema becomes invalid. That
/// includes a restore and a discarded overlay, which other nodes know nothing about.
const LOCAL_FIELDS: [Range<usize>; 4] = [
    JOURNAL_MODE..JOURNAL_MODE + 2,
    CHANGE_COUNTER..CHANGE_COUNTER + 4,
    SCHEMA_COOKIE..SCHEMA_COOKIE + 4,
    STAMP..HEADER_BYTES,
];

fn field<const N: usize>(header: &[u8], offset: usize) -> [u8; N] {
    header.get(offset..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
}

fn set_field<const N: usize>(first: &mut Page, offset: usize, value: [u8; N]) {
    if let Some(field) = first.get_mut(offset..).and_then(<[u8]>::first_chunk_mut) {
        *field = value;
    }
}

fn number(header: &[u8], offset: usize) -> u32 {
    u32::from_be_bytes(field(header, offset))
}

/// Returns the hash of a page. The checksum of a database is the XOR of these. Page 1 must be canonical.
pub(super) fn hash(number: u32, page: &Page) -> u64 {
    if number == LOCK_PAGE {
        return 0;
    }
    xxh3_64_with_seed(page, number.into())
}

pub(super) fn checksum(hashes: &[u64]) -> u64 {
    hashes.iter().fold(0, |checksum, hash| checksum ^ hash)
}

pub(super) fn canonical(first: &Page) -> Page {
    let mut page = *first;
    for range in LOCAL_FIELDS {
        page.get_mut(range).unwrap_or_default().fill(0);
    }
    page
}

/// Returns the only page of an empty database. SQLite does not create it, so it is the same with every version.
pub(super) fn empty_database() -> Page {
    let mut first = ZEROS;
    set_field(&mut first, 0, *SIGNATURE);
    set_field(&mut first, PAYLOAD_FRACTIONS, [64, 32, 32]);
    set_field(&mut first, PAGE_COUNT, 1u32.to_be_bytes());
    set_field(&mut first, SCHEMA_FORMAT, 4u32.to_be_bytes());
    set_field(&mut first, TEXT_ENCODING, 1u32.to_be_bytes());
    // The schema table: a leaf without cells, whose content starts at the end of the page.
    set_field(&mut first, HEADER_BYTES, [13, 0, 0, 0, 0, 0x10, 0, 0]);
    first
}

/// Returns whether this is the header of a UTF-8 database with our page size.
pub(super) fn is_supported(header: &[u8]) -> bool {
    header.len() >= HEADER_BYTES && header.starts_with(SIGNATURE) && number(header, TEXT_ENCODING) <= 1
}

pub(super) fn page_count(first: &Page) -> u32 {
    number(first, PAGE_COUNT)
}

/// Returns the size of the pages that are not on the freelist.
pub(super) fn used_bytes(first: &Page) -> u64 {
    u64::from(page_count(first).saturating_sub(number(first, FREE_PAGES))) * PAGE_BYTES as u64
}

/// Returns the number of the freelist's first trunk page, or 0.
pub(super) fn first_trunk(first: &Page) -> u32 {
    number(first, FIRST_TRUNK)
}

/// Returns the number of the next trunk page or 0, and the leaves that this one lists. SQLite never reads a leaf.
pub(super) fn read_trunk(trunk: &Page) -> (u32, impl Iterator<Item = u32> + '_) {
    let leaves = trunk.as_chunks().0.iter().skip(2).take(number(trunk, 4) as usize);
    (number(trunk, 0), leaves.map(|leaf| u32::from_be_bytes(*leaf)))
}

#[derive(Clone, Copy)]
pub(super) enum Journal {
    Rollback = 1,
    Wal = 2,
}

/// The local counters that tell a connection to drop its cached pages, and its cached schema.
#[derive(Clone, Copy, Default)]
pub(super) struct Counters {
    pub(super) change: u32,
    pub(super) schema: u32,
}

impl Counters {
    pub(super) fn read(first: &Page) -> Self {
        Counters { change: number(first, CHANGE_COUNTER), schema: number(first, SCHEMA_COOKIE) }
    }

    /// Turns a canonical page 1 into one that SQLite can use.
    pub(super) fn write(self, first: &mut Page, journal: Journal) {
        set_field(first, JOURNAL_MODE, [journal as u8; 2]);
        set_field(first, CHANGE_COUNTER, self.change.to_be_bytes());
        set_field(first, VERSION_VALID_FOR, self.change.to_be_bytes());
        set_field(first, SCHEMA_COOKIE, self.schema.to_be_bytes());
    }
}

/// A file's place in the log. It commits together with the pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) applied: u64,
    /// `None` while a statement-based file is being adopted.
    pub(super) checksum: Option<u64>,
}

impl Stamp {
    const PAGES: [u8; 4] = *b"RfP1";
    const ADOPTING: [u8; 4] = *b"RfA1";

    pub(super) fn is_present(header: &[u8]) -> bool {
        field(header, STAMP) != [0; 20]
    }

    pub(super) fn read(first: &Page) -> Result<Self> {
        let applied = u64::from_be_bytes(field(first, STAMP + 4));
        let checksum = u64::from_be_bytes(field(first, STAMP + 12)) ^ Self::mask(applied);
        match field(first, STAMP) {
            Self::PAGES => Ok(Stamp { applied, checksum: Some(checksum) }),
            Self::ADOPTING if checksum == 0 => Ok(Stamp { applied, checksum: None }),
            _ => Err(Error::damaged("the header has no valid log index")),
        }
    }

    pub(super) fn write(self, first: &mut Page) {
        set_field(first, STAMP, if self.checksum.is_some() { Self::PAGES } else { Self::ADOPTING });
        set_field(first, STAMP + 4, self.applied.to_be_bytes());
        set_field(first, STAMP + 12, (self.checksum.unwrap_or(0) ^ Self::mask(self.applied)).to_be_bytes());
    }

    /// Makes the stored checksum cover the index as well.
    fn mask(applied: u64) -> u64 {
        xxh3_64_with_seed(&applied.to_be_bytes(), 0)
    }
}
