//! The format of log entries. Decoding accepts any bytes, and allocates at most [`MAX_BODY_BYTES`].

use std::borrow::Cow;

use super::diff::{self, take};
use super::error::{Error, ErrorKind, Result};
use super::page::Page;

/// MessagePack never uses C1, so no command or statement-based entry starts like this.
const PREFIX: [u8; 2] = *b"\xc1P";
const LAST: u8 = 1;
const COMPRESSED: u8 = 2;
const SCHEMA_CHANGED: u8 = 4;

/// The most bytes that an entry needs besides its pages, result and note.
pub const ENTRY_OVERHEAD_BYTES: usize = 64;
/// The largest uncompressed body.
pub(super) const MAX_BODY_BYTES: usize = 16 << 20;
/// The most bytes that one page adds to a body.
pub(super) const MAX_RECORD_BYTES: usize = 4 + diff::MAX_BYTES;
const MIN_COMPRESSED_BODY_BYTES: usize = 512;
/// LZ4 cannot compress better than this.
pub(super) const MAX_COMPRESSION_RATIO: usize = 255;

/// What a command's last entry says about it. Fragments and empty commands have the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcome<'a> {
    pub result: &'a [u8],
    pub note: &'a [u8],
    /// Whether any page has changed.
    pub changed: bool,
    pub schema_changed: bool,
}

/// Decodes the outcome of an entry without applying it.
pub fn outcome(bytes: &[u8]) -> Result<Outcome<'_>> {
    Ok(Entry::decode(bytes)?.header.outcome())
}

pub(super) fn malformed(reason: &str) -> Error {
    let next_step = "run the same release on every node, or restore a backup";
    Error::new(ErrorKind::Malformed, format!("a log entry is invalid, because {reason}; {next_step}"))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header<'a> {
    /// The number of earlier entries of the same transaction.
    pub(super) position: u32,
    /// The checksum of the database before the transaction.
    pub(super) base: u64,
    /// `None` in a fragment.
    pub(super) commit: Option<Commit<'a>>,
}

/// The end of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Commit<'a> {
    pub(super) checksum: u64,
    pub(super) page_count: u32,
    pub(super) schema_changed: bool,
    pub(super) result: &'a [u8],
    pub(super) note: &'a [u8],
}

impl<'a> Header<'a> {
    pub(super) fn outcome(&self) -> Outcome<'a> {
        self.commit.map_or_else(Outcome::default, |Commit { checksum, schema_changed, result, note, .. }| Outcome {
            result,
            note,
            changed: checksum != self.base,
            schema_changed,
        })
    }

    /// Returns the entry for a body that [`push_page`] has built. The result and the note must be below 4 GiB.
    pub(super) fn encode(&self, body: &[u8]) -> Vec<u8> {
        let compressed = (body.len() >= MIN_COMPRESSED_BODY_BYTES)
            .then(|| lz4_flex::block::compress_prepend_size(body))
            .filter(|compressed| compressed.len() < body.len());
        let outcome = self.outcome();
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        let flags = flag(LAST, self.commit.is_some())
            | flag(COMPRESSED, compressed.is_some())
            | flag(SCHEMA_CHANGED, outcome.schema_changed);
        let body = compressed.as_deref().unwrap_or(body);

        let mut out = Vec::with_capacity(ENTRY_OVERHEAD_BYTES + outcome.result.len() + outcome.note.len() + body.len());
        out.extend(PREFIX);
        out.push(flags);
        out.extend(self.position.to_le_bytes());
        out.extend(self.base.to_le_bytes());
        if let Some(commit) = self.commit {
            out.extend(commit.checksum.to_le_bytes());
            out.extend(commit.page_count.to_le_bytes());
            for bytes in [commit.result, commit.note] {
                out.extend((bytes.len() as u32).to_le_bytes());
                out.extend(bytes);
            }
        }
        out.extend(body);
        out
    }
}

pub(super) struct Entry<'a> {
    pub(super) header: Header<'a>,
    is_compressed: bool,
    body: &'a [u8],
}

impl<'a> Entry<'a> {
    pub(super) fn decode(bytes: &'a [u8]) -> Result<Self> {
        Self::parse(bytes).ok_or_else(|| malformed("its header is not that of a page entry"))
    }

    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let input = &mut bytes.strip_prefix(&PREFIX)?;
        let [flags] = take(input).filter(|[flags]| flags & !(LAST | COMPRESSED | SCHEMA_CHANGED) == 0)?;
        let position = u32::from_le_bytes(take(input)?);
        let base = u64::from_le_bytes(take(input)?);
        let mut commit = None;
        if flags & LAST != 0 {
            let checksum = u64::from_le_bytes(take(input)?);
            let page_count = u32::from_le_bytes(take(input)?);
            let (result, note) = (take_sized(input)?, take_sized(input)?);
            commit = Some(Commit { checksum, page_count, schema_changed: flags & SCHEMA_CHANGED != 0, result, note });
        }
        Some(Entry { header: Header { position, base, commit }, is_compressed: flags & COMPRESSED != 0, body: input })
    }

    /// Returns the uncompressed records, each of which is read with [`take_number`] and then [`take_page`].
    pub(super) fn body(&self) -> Result<Cow<'a, [u8]>> {
        if !self.is_compressed {
            return Ok(self.body.into());
        }
        decompress(self.body).map(Cow::from).ok_or_else(|| malformed("its pages cannot be decompressed"))
    }
}

fn take_sized<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_le_bytes(take(input)?) as usize;
    input.split_off(..length)
}

fn decompress(mut input: &[u8]) -> Option<Vec<u8>> {
    let length = u32::from_le_bytes(take(&mut input)?) as usize;
    if length > MAX_BODY_BYTES.min(input.len().saturating_mul(MAX_COMPRESSION_RATIO)) {
        return None;
    }
    let mut body = vec![0; length];
    (lz4_flex::block::decompress_into(input, &mut body).ok()? == length).then_some(body)
}

pub(super) fn push_page(body: &mut Vec<u8>, number: u32, old: &Page, new: &Page) {
    body.extend(number.to_le_bytes());
    diff::encode(old, new, body);
}

pub(super) fn take_number(body: &mut &[u8]) -> Result<u32> {
    take(body).map(u32::from_le_bytes).ok_or_else(|| malformed("it ends within a page number"))
}

pub(super) fn take_page(body: &mut &[u8], old: &Page, new: &mut Page) -> Result<()> {
    diff::decode(old, body, new).ok_or_else(|| malformed("a difference does not fit its page"))
}
