//! Reads a snapshot for the state machine or for a peer.

use std::fs::File;
use std::path::{Path, PathBuf};

use super::file::{CHUNK, Footer, HeaderBody, read_chunk};
use super::readers::{ReadGuard, Readers};
use crate::checksum;
use crate::error::{Error, ErrorCode, Result};
use crate::log::SnapshotMeta;
use crate::log::files::corrupt;
use crate::sys::direct_file::read_no_further;

/// Reads the state in a snapshot file. Holds one chunk in memory. Every byte it returns has been
/// checked against its chunk's checksum.
#[derive(Debug)]
pub struct SnapshotReader {
    file: File,
    path: PathBuf,
    header_len: u64,
    footer: Footer,
    /// The number of the chunk in memory.
    number: Option<u64>,
    chunk: Vec<u8>,
    /// Declared last, so that it is dropped after the file is closed.
    _reading: ReadGuard,
}

fn open_file(path: &Path) -> Result<File> {
    File::open(path).map_err(|e| match e.kind() {
        std::io::ErrorKind::NotFound => corrupt(path, "the snapshot is missing"),
        _ => Error::io(path, "open the snapshot", &e),
    })
}

/// Reads a snapshot's metadata from the header and footer of its file.
pub(super) fn read_meta(path: &Path) -> Result<SnapshotMeta> {
    let file = open_file(path)?;
    let (body, header_len) = HeaderBody::read(&file, path)?;
    Ok(body.into_meta(Footer::read(&file, path, header_len)?))
}

impl SnapshotReader {
    pub(super) fn open(path: &Path, meta: &SnapshotMeta, readers: &Readers) -> Result<Self> {
        if !meta.has_file {
            return Err(Error::storage(
                ErrorCode::Internal,
                path,
                format_args!("the snapshot at {} has no file, because it contains no state", meta.index),
            ));
        }
        let reading = readers.begin(path);
        let file = open_file(path)?;
        read_no_further(&file);
        let (body, header_len) = HeaderBody::read(&file, path)?;
        let footer = Footer::read(&file, path, header_len)?;
        let same = (body.index, body.term) == (meta.index, meta.term)
            && (footer.size, footer.sessions, footer.crc) == (meta.size, meta.sessions, meta.crc)
            && body.cluster.as_ref() == Some(&meta.cluster);
        if !same {
            return Err(corrupt(path, "the snapshot in the file does not match the file's name"));
        }
        let path = path.to_path_buf();
        Ok(SnapshotReader { file, path, header_len, footer, number: None, chunk: Vec::new(), _reading: reading })
    }

    /// Returns the size of the state in bytes.
    pub fn state_size(&self) -> u64 {
        self.footer.size.saturating_sub(self.footer.sessions)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the client session table that follows the state.
    pub fn sessions(&mut self) -> Result<Vec<u8>> {
        let mut table = vec![0; usize::try_from(self.footer.sessions).unwrap_or(0)];
        let mut filled = 0usize;
        while let Some(rest) = table.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            let count = self.read_at(self.state_size().saturating_add(filled as u64), rest)?;
            if count == 0 {
                return Err(corrupt(&self.path, "the client session table is truncated"));
            }
            filled = filled.saturating_add(count);
        }
        Ok(table)
    }

    /// Reads the state starting at `offset`, stopping at the next chunk boundary. Returns 0 at or past the end of
    /// the state.
    pub fn read_state_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize> {
        let rest = usize::try_from(self.state_size().saturating_sub(offset)).unwrap_or(usize::MAX).min(buffer.len());
        self.read_at(offset, buffer.get_mut(..rest).unwrap_or_default())
    }

    /// Reads the content as it is sent to a peer: the state, then the session table. Starts at `offset` and stops
    /// at the next chunk boundary. Returns 0 at or past the end.
    pub fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize> {
        if offset >= self.footer.size || buffer.is_empty() {
            return Ok(0);
        }
        let number = offset / CHUNK as u64;
        if self.number != Some(number) {
            self.number = None;
            let rest = self.footer.size.saturating_sub(number.saturating_mul(CHUNK as u64));
            let length = usize::try_from(rest).unwrap_or(usize::MAX).min(CHUNK);
            read_chunk(&self.file, &self.path, self.header_len, number, length, &mut self.chunk)?;
            self.number = Some(number);
        }
        let from = self.chunk.get((offset % CHUNK as u64) as usize..).unwrap_or_default();
        let count = from.len().min(buffer.len());
        buffer.iter_mut().zip(from).for_each(|(to, from)| *to = *from);
        Ok(count)
    }

    /// Reads everything from the start and checks the checksum of the whole content.
    pub fn verify(&mut self) -> Result<()> {
        self.verify_while(|| true)
    }

    /// Like `verify`, but calls `goes_on` before each chunk, and returns `Ok` early if it returns false.
    pub(crate) fn verify_while(&mut self, mut goes_on: impl FnMut() -> bool) -> Result<()> {
        let (mut offset, mut crc) = (0, 0);
        let mut buffer = vec![0; CHUNK];
        loop {
            if !goes_on() {
                return Ok(());
            }
            let count = self.read_at(offset, &mut buffer)?;
            if count == 0 {
                break;
            }
            crc = checksum::crc32c_append(crc, buffer.get(..count).unwrap_or_default());
            offset = offset.saturating_add(count as u64);
        }
        if (offset, crc) != (self.footer.size, self.footer.crc) {
            return Err(corrupt(&self.path, "the snapshot's checksum does not match"));
        }
        Ok(())
    }
}
