//! The snapshot file format, and the code that writes it.
//!
//! ```text
//! header  magic (8)  format u32  body length u32  body (index, term, cluster)
//!         CRC32C u32 over all of it
//! chunk   length u32  CRC32C u32 over the chunk's number and bytes  bytes
//!         (all chunks but the last have CHUNK bytes)
//! footer  magic (8)  size of all chunks' bytes u64
//!         how many of them are the table of client sessions u64  CRC32C of all u32
//!         CRC32C u32 over the footer before it
//! ```
//! The chunks contain the state, followed by the client session table. Format 1 has no sessions, so its footer
//! omits their size. Integers are little-endian. Chunks have a fixed size, so the file offset of any byte of the
//! state can be computed.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use prost::Message;

use crate::checksum;
use crate::cluster::ClusterState;
use crate::error::{Error, Result};
use crate::log::SnapshotMeta;
use crate::log::files::{corrupt, too_new};
use crate::snapshots::appender::Appender;

/// The number of state bytes in one chunk.
pub(super) const CHUNK: usize = 256 << 10;
/// The size of the header of a chunk.
pub(super) const CHUNK_HEADER: usize = 8;
const FORMAT: u32 = 2;
/// The snapshot format for a cluster whose state machine has had more than one version (S22, versions). The higher
/// number makes older releases reject the file instead of dropping the versions.
const WITH_VERSIONS: u32 = 3;
/// Like `WITH_VERSIONS`, for a cluster whose library format is above 1 (S24, library format).
const WITH_FORMATS: u32 = 4;
pub(super) const MAGIC: [u8; 8] = *b"RFYSNAP1";
const END_MAGIC: [u8; 8] = *b"RFYSEND2";
const END_MAGIC_1: [u8; 8] = *b"RFYSEND1";
const HEADER_START: usize = 16;
const FOOTER: usize = 32;
const FOOTER_1: usize = 24;
/// A larger header is treated as corrupt. Even the cluster record for 100,000 members is smaller than this.
const MAX_BODY: usize = 64 << 20;
/// A larger client session table is treated as corrupt. The session limits keep it far below this size.
pub(super) const MAX_SESSIONS: u64 = 256 << 20;

/// The body of the header.
#[derive(Clone, PartialEq, Message)]
pub(super) struct HeaderBody {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(message, optional, tag = "3")]
    pub cluster: Option<ClusterState>,
}

impl HeaderBody {
    /// Returns the metadata of the file that has this header and `footer`.
    pub(super) fn into_meta(self, Footer { size, sessions, crc }: Footer) -> SnapshotMeta {
        let (index, term, cluster) = (self.index, self.term, self.cluster.unwrap_or_default());
        SnapshotMeta { index, term, cluster, size, sessions, crc, has_file: true, result_digest: None }
    }

    pub(super) fn encode_header(&self) -> Vec<u8> {
        let format = match &self.cluster {
            Some(cluster) if cluster.format().number > 1 => WITH_FORMATS,
            Some(cluster) if !cluster.machine_versions().is_empty() => WITH_VERSIONS,
            _ => FORMAT,
        };
        header_as(format, &self.encode_to_vec())
    }

    /// Reads and checks a file's header; returns it and its length.
    pub(super) fn read(file: &File, path: &Path) -> Result<(Self, u64)> {
        let mut start = [0; HEADER_START];
        read_exact(file, path, &mut start, 0)?;
        let body_len = u32_at(&start, 12) as usize;
        if start.get(..8) != Some(&MAGIC) || body_len > MAX_BODY {
            return Err(corrupt(path, "the file has no snapshot header"));
        }
        if length_of(file, path)? < body_len as u64 {
            return Err(corrupt(path, "the snapshot is truncated"));
        }
        let mut bytes = vec![0; HEADER_START + body_len + 4];
        read_exact(file, path, &mut bytes, 0)?;
        let (covered, crc) = bytes.split_at_checked(HEADER_START + body_len).unwrap_or_default();
        if checksum::crc32c(covered) != u32_at(crc, 0) {
            return Err(corrupt(path, "the checksum of the snapshot's header does not match"));
        }
        let format = u32_at(&start, 8);
        if format > WITH_FORMATS {
            return Err(too_new(path, format));
        }
        let body = HeaderBody::decode(covered.get(HEADER_START..).unwrap_or_default());
        let body = body.map_err(|e| corrupt(path, format_args!("the snapshot's header does not decode: {e}")))?;
        Ok((body, bytes.len() as u64))
    }
}

/// Returns the file header with this body.
#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn header_of(body: &[u8]) -> Vec<u8> {
    header_as(FORMAT, body)
}

fn header_as(format: u32, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_START + body.len() + 4);
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&format.to_le_bytes());
    bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
    bytes.extend_from_slice(body);
    bytes.extend_from_slice(&checksum::crc32c(&bytes).to_le_bytes());
    bytes
}

/// The footer: the total size of the chunk contents, how much of that is the client session table, and the CRC of
/// the contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Footer {
    pub size: u64,
    pub sessions: u64,
    pub crc: u32,
}

impl Footer {
    pub(super) fn encode(self) -> Vec<u8> {
        let mut bytes = END_MAGIC.to_vec();
        bytes.extend_from_slice(&self.size.to_le_bytes());
        bytes.extend_from_slice(&self.sessions.to_le_bytes());
        bytes.extend_from_slice(&self.crc.to_le_bytes());
        bytes.extend_from_slice(&checksum::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// Returns `None` if the bytes are not a valid footer.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (covered, crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
        if checksum::crc32c(covered) != u32_at(crc, 0) {
            return None;
        }
        match (covered.split_at_checked(8)?, bytes.len()) {
            ((magic, body), FOOTER) if magic == END_MAGIC => {
                Some(Footer { size: u64_at(body, 0), sessions: u64_at(body, 8), crc: u32_at(body, 16) })
            }
            ((magic, body), FOOTER_1) if magic == END_MAGIC_1 => {
                Some(Footer { size: u64_at(body, 0), sessions: 0, crc: u32_at(body, 8) })
            }
            _ => None,
        }
    }

    /// Reads the footer of a file and checks that the file's length matches it.
    pub(super) fn read(file: &File, path: &Path, header_len: u64) -> Result<Self> {
        let length = length_of(file, path)?;
        for footer_len in [FOOTER, FOOTER_1] {
            let Some(at) = length.checked_sub(footer_len as u64) else { continue };
            let mut bytes = vec![0; footer_len];
            read_exact(file, path, &mut bytes, at)?;
            let Some(footer) = Footer::decode(&bytes) else { continue };
            let end = chunk_at(header_len, footer.size.div_ceil(CHUNK as u64), footer.size);
            if end == Some(at) && footer.sessions <= footer.size.min(MAX_SESSIONS) {
                return Ok(footer);
            }
        }
        Err(corrupt(path, "the snapshot is truncated, or its end is damaged"))
    }
}

/// Returns the offset of chunk `number` if the chunks before it hold `state_before` bytes of state.
fn chunk_at(header_len: u64, number: u64, state_before: u64) -> Option<u64> {
    header_len.checked_add(number.checked_mul(CHUNK_HEADER as u64)?)?.checked_add(state_before)
}

/// Returns the offset of chunk `number` in a file.
pub(super) fn chunk_offset(header_len: u64, number: u64) -> Option<u64> {
    chunk_at(header_len, number, number.checked_mul(CHUNK as u64)?)
}

pub(super) fn chunk_crc(number: u64, bytes: &[u8]) -> u32 {
    checksum::crc32c_append(checksum::crc32c(&number.to_le_bytes()), bytes)
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let four = bytes.get(at..).and_then(|tail| tail.get(..4)).and_then(|four| four.try_into().ok());
    four.map_or(0, u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at.saturating_add(4))) << 32
}

fn length_of(file: &File, path: &Path) -> Result<u64> {
    Ok(file.metadata().map_err(|e| Error::io(path, "stat the file", &e))?.len())
}

fn read_exact(file: &File, path: &Path, buffer: &mut [u8], at: u64) -> Result<()> {
    file.read_exact_at(buffer, at).map_err(|e| match e.kind() {
        std::io::ErrorKind::UnexpectedEof => corrupt(path, "the snapshot is truncated"),
        _ => Error::io(path, "read the snapshot", &e),
    })
}

/// Reads chunk `number`, which must hold `length` bytes, into `buffer`.
pub(super) fn read_chunk(
    file: &File,
    path: &Path,
    header_len: u64,
    number: u64,
    length: usize,
    buffer: &mut Vec<u8>,
) -> Result<()> {
    let damaged = || corrupt(path, format_args!("chunk {number} of the snapshot is damaged"));
    let at = chunk_offset(header_len, number).ok_or_else(damaged)?;
    buffer.clear();
    buffer.resize(CHUNK_HEADER + length, 0);
    read_exact(file, path, buffer, at)?;
    let (said, crc) = (u32_at(buffer, 0), u32_at(buffer, 4));
    buffer.drain(..CHUNK_HEADER);
    if said as usize != length || crc != chunk_crc(number, buffer) {
        buffer.clear();
        return Err(damaged());
    }
    Ok(())
}

/// Takes the bytes of a snapshot file that is not stored.
pub trait Stream: std::io::Write + std::fmt::Debug + Send {}

#[derive(Debug)]
enum Output {
    File(Appender),
    Stream(Box<dyn Stream>),
}

/// Writes chunks sequentially, buffering less than one chunk.
#[derive(Debug)]
pub(super) struct ChunkWriter {
    out: Output,
    path: PathBuf,
    /// The chunk that is being filled. Its first bytes are kept free for the chunk's header.
    buffer: Vec<u8>,
    size: u64,
    crc: u32,
    failed: Option<Error>,
}

fn unwritten(path: &Path, error: &std::io::Error) -> Error {
    Error::io(path, "write the snapshot", error)
}

impl ChunkWriter {
    /// Starts writing a newly created file.
    pub(super) fn begin(file: File, path: PathBuf, body: &HeaderBody) -> Result<Self> {
        let mut writer = Self::at(file, path, 0, 0, 0)?;
        writer.put(&body.encode_header())?;
        Ok(writer)
    }

    pub(super) fn streaming(stream: Box<dyn Stream>, body: &HeaderBody) -> Result<Self> {
        let (out, buffer) = (Output::Stream(stream), vec![0; CHUNK_HEADER]);
        let mut writer = ChunkWriter { out, path: "the backup".into(), buffer, size: 0, crc: 0, failed: None };
        writer.put(&body.encode_header())?;
        Ok(writer)
    }

    /// Resumes writing a file at offset `end`, after `size` bytes of state. `size` must be a multiple of `CHUNK`,
    /// and the file must be readable.
    pub(super) fn at(file: File, path: PathBuf, end: u64, size: u64, crc: u32) -> Result<Self> {
        let out = Output::File(Appender::new(file, &path, end).map_err(|e| unwritten(&path, &e))?);
        Ok(ChunkWriter { out, path, buffer: vec![0; CHUNK_HEADER], size, crc, failed: None })
    }

    pub(super) fn through_cache(&mut self) {
        if let Output::File(file) = &mut self.out {
            file.through_cache();
        }
    }

    /// Discards the buffered bytes instead of writing them.
    pub(super) fn forget(&mut self) {
        if let Output::File(file) = &mut self.out {
            file.forget();
        }
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Returns the CRC of all bytes written so far.
    pub(super) fn crc(&self) -> u32 {
        self.crc
    }

    pub(super) fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        while !bytes.is_empty() {
            let room = (CHUNK_HEADER + CHUNK).saturating_sub(self.buffer.len());
            let (now, later) = bytes.split_at_checked(room).unwrap_or((bytes, &[]));
            self.buffer.extend_from_slice(now);
            self.crc = checksum::crc32c_append(self.crc, now);
            self.size = self.size.saturating_add(now.len() as u64);
            bytes = later;
            if self.buffer.len() == CHUNK_HEADER + CHUNK {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        let length = self.buffer.len().saturating_sub(CHUNK_HEADER);
        if length == 0 {
            return Ok(());
        }
        let number = self.size.saturating_sub(1) / CHUNK as u64;
        let crc = chunk_crc(number, self.buffer.get(CHUNK_HEADER..).unwrap_or_default());
        let head = (length as u32).to_le_bytes().into_iter().chain(crc.to_le_bytes());
        self.buffer.iter_mut().zip(head).for_each(|(byte, new)| *byte = new);
        let mut chunk = std::mem::take(&mut self.buffer);
        let put = self.put(&chunk);
        chunk.truncate(CHUNK_HEADER);
        self.buffer = chunk;
        put
    }

    fn put(&mut self, bytes: &[u8]) -> Result<()> {
        let written = match &mut self.out {
            Output::File(file) => file.append(bytes),
            Output::Stream(stream) => stream.write_all(bytes),
        };
        written.map_err(|e| self.fail(unwritten(&self.path, &e)))
    }

    /// Makes every later call fail with the first error, and returns that error.
    pub(super) fn fail(&mut self, error: Error) -> Error {
        self.failed.get_or_insert(error).clone()
    }

    /// Writes the footer and syncs the file. The last `sessions` bytes written are the client session table.
    pub(super) fn finish(&mut self, sessions: u64) -> Result<Footer> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        self.flush()?;
        let footer = Footer { size: self.size, sessions, crc: self.crc };
        self.put(&footer.encode())?;
        if let Output::File(file) = &mut self.out {
            file.sync().map_err(|e| Error::io(&self.path, "sync the snapshot", &e))?;
        }
        Ok(footer)
    }
}
