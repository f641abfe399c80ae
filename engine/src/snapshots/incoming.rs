//! Receives a snapshot from a peer. A partial transfer can be resumed after a broken stream or a restart.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::file::{CHUNK, ChunkWriter, HeaderBody, MAX_SESSIONS, chunk_offset, read_chunk};
use super::{PART, SnapshotDir, remove};
use crate::checksum;
use crate::error::{Error, ErrorCode, Result};
use crate::log::SnapshotMeta;
use crate::sys::locks::lock;
use crate::sys::private;
use crate::sys::space::disk_space;
use crate::wire::SnapshotHeader;

/// Receives the bytes of a peer's snapshot in order.
///
/// Dropping it before [`finish`](Self::finish) leaves a `.part` file, which the next [`SnapshotDir::receive`] of
/// the same snapshot resumes. It stops writing once another transfer starts, or once its file is pruned as
/// obsolete.
#[derive(Debug)]
pub struct IncomingSnapshot {
    dir: SnapshotDir,
    meta: SnapshotMeta,
    path: PathBuf,
    /// The number of this transfer; see `SnapshotDir::transfer`.
    number: u64,
    /// `None` if there is nothing to receive.
    chunks: Option<ChunkWriter>,
}

/// Rejects a snapshot that does not fit in the free disk space, before any of it is sent. The peer retries
/// automatically.
fn check_room(dir: &SnapshotDir, part: &Path, meta: &SnapshotMeta) -> Result<()> {
    let arrived = std::fs::metadata(part).map_or(0, |file| file.len());
    let needed = meta.size.saturating_sub(arrived);
    match disk_space(&dir.path) {
        Some((free, _)) if free < needed && dir.verify(meta).is_err() => Err(Error::storage(
            ErrorCode::DiskFull,
            &dir.path,
            format_args!(
                "{free} bytes are free, but the incoming snapshot needs {needed} more; free space, and the \
                 transfer is retried automatically"
            ),
        )
        .with_index(meta.index)),
        _ => Ok(()),
    }
}

impl IncomingSnapshot {
    pub(super) fn begin(dir: SnapshotDir, header: &SnapshotHeader) -> Result<Self> {
        let meta = SnapshotMeta {
            index: header.index,
            term: header.term,
            cluster: header.cluster.clone().unwrap_or_default(),
            size: if header.has_file { header.size } else { 0 },
            sessions: if header.has_file { header.sessions } else { 0 },
            crc: if header.has_file { header.crc } else { 0 },
            has_file: header.has_file,
            result_digest: header.result_digest,
        };
        let path = dir.part_path(header);
        // A larger client session table would be rejected on read.
        if meta.sessions > meta.size.min(MAX_SESSIONS) {
            let text = format_args!(
                "the peer announced {} bytes of sessions in a snapshot of {}, so it was rejected",
                meta.sessions, meta.size
            );
            return Err(Error::storage(ErrorCode::SnapshotFailed, &path, text).with_index(meta.index));
        }
        let transfer = Arc::clone(&dir.transfer);
        let mut newest = lock(&transfer);
        *newest = newest.saturating_add(1);
        for (other, _) in dir.files(PART)? {
            if other != path {
                remove(&other)?;
            }
        }
        check_room(&dir, &path, &meta)?;
        // The snapshot may already be complete, if the node crashed before the log referenced it.
        let chunks = match header.has_file && dir.verify(&meta).is_err() {
            true => Some(open_part(&path, &meta).inspect_err(|_| drop(remove(&path)))?),
            false => None,
        };
        Ok(IncomingSnapshot { dir, meta, path, number: *newest, chunks })
    }

    /// Returns the number of bytes received so far. The sender resumes from this offset.
    pub fn offset(&self) -> u64 {
        self.chunks.as_ref().map_or(self.meta.size, ChunkWriter::size)
    }

    /// Writes bytes starting at `offset`, skipping any that were already received.
    ///
    /// Fails with `SnapshotFailed` and changes nothing if the write would leave a gap or exceed the announced size,
    /// if another transfer has started, or if the file has been removed.
    pub fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        let transfer = Arc::clone(&self.dir.transfer);
        let newest = lock(&transfer);
        self.check_turn(*newest)?;
        let arrived = self.offset();
        let end = offset.checked_add(bytes.len() as u64);
        if offset > arrived || end.is_none_or(|end| end > self.meta.size) {
            let what = format!("the peer sent an unexpected chunk at offset {offset}, of {} bytes", bytes.len());
            return Err(self.refused(format_args!("{what}; {arrived} of {} have arrived", self.meta.size)));
        }
        let known = usize::try_from(arrived.saturating_sub(offset)).unwrap_or(usize::MAX);
        let written = match (&mut self.chunks, bytes.get(known..)) {
            (Some(chunks), Some(fresh)) => self.dir.check_room(arrived, fresh.len()).and_then(|()| chunks.write(fresh)),
            _ => Ok(()),
        };
        written.inspect_err(|_| drop(self.throw_away()))
    }

    /// Makes the snapshot durable under its final name (S6, snapshot before log). Fails with `SnapshotFailed` if it
    /// is incomplete or does not match its header. A corrupt snapshot is removed.
    pub fn finish(mut self) -> Result<SnapshotMeta> {
        self.complete()?;
        Ok(self.meta.clone())
    }

    fn complete(&mut self) -> Result<()> {
        let transfer = Arc::clone(&self.dir.transfer);
        let newest = lock(&transfer);
        self.check_turn(*newest)?;
        if let Some(chunks) = &mut self.chunks {
            let (size, crc) = (chunks.size(), chunks.crc());
            if size != self.meta.size {
                return Err(self.refused(format_args!("{size} of {} bytes have arrived", self.meta.size)));
            }
            if crc != self.meta.crc {
                self.throw_away()?;
                return Err(self.refused(format_args!(
                    "the received data does not match its checksum; the transfer will be retried"
                )));
            }
            chunks.finish(self.meta.sessions).inspect_err(|_| drop(self.throw_away()))?;
            let path = self.dir.path(&self.meta);
            std::fs::rename(&self.path, &path).map_err(|e| Error::io(&path, "move the snapshot into place", &e))?;
        }
        // S6 (snapshot before log): this sync is needed even if the file was complete before. An
        // earlier attempt may have renamed it and then failed before the sync.
        if self.meta.has_file {
            self.dir.sync()?;
        }
        Ok(())
    }

    /// Removes the partial file, so that the next attempt starts from scratch. After a failed write or sync, the
    /// page cache may hold bytes that are not on disk (S5, sync before trusting).
    fn throw_away(&mut self) -> Result<()> {
        if let Some(chunks) = &mut self.chunks {
            chunks.forget();
        }
        remove(&self.path)
    }

    /// Fails if this transfer no longer owns its file, because another transfer has started or the file has been
    /// removed.
    fn check_turn(&self, newest: u64) -> Result<()> {
        match newest == self.number {
            true => Ok(()),
            false => Err(self.refused(format_args!(
                "a later transfer has superseded this one, or this node already has a snapshot that is at \
                 least as new"
            ))),
        }
    }

    fn refused(&self, what: std::fmt::Arguments<'_>) -> Error {
        Error::storage(ErrorCode::SnapshotFailed, &self.path, what).with_index(self.meta.index)
    }
}

impl Drop for IncomingSnapshot {
    fn drop(&mut self) {
        // Use `try_lock`, because this may run on the runtime's thread while another thread holds the lock during
        // disk I/O. Any bytes that are not flushed here are requested again.
        let transfer = Arc::clone(&self.dir.transfer);
        let newest = transfer.try_lock();
        let ours = newest.as_ref().is_ok_and(|newest| **newest == self.number);
        if let Some(chunks) = self.chunks.as_mut().filter(|_| !ours) {
            chunks.forget();
        }
        // Flush the buffer while holding the lock, before another transfer can check how much has been received.
        self.chunks = None;
    }
}

/// Resumes an existing partial file at its first truncated or corrupt chunk, or creates a new file.
fn open_part(path: &Path, meta: &SnapshotMeta) -> Result<ChunkWriter> {
    let body = HeaderBody { index: meta.index, term: meta.term, cluster: Some(meta.cluster.clone()) };
    let failed = |e: &std::io::Error| Error::io(path, "receive the snapshot", e);
    if let Ok(file) = private::file().read(true).write(true).open(path)
        && let Some((size, crc, header_len)) = arrived(&file, path, &body, meta.size)
    {
        let end = chunk_offset(header_len, size / CHUNK as u64).unwrap_or(header_len);
        file.set_len(end).map_err(|e| failed(&e))?;
        return ChunkWriter::at(file, path.to_path_buf(), end, size, crc);
    }
    remove(path)?;
    let file = private::file().read(true).write(true).create_new(true).open(path).map_err(|e| failed(&e))?;
    ChunkWriter::begin(file, path.to_path_buf(), &body)
}

/// Returns the number of bytes in the complete chunks of a partial file, their CRC, and the header's length.
/// Returns `None` if the file is unusable.
fn arrived(file: &File, path: &Path, body: &HeaderBody, size: u64) -> Option<(u64, u32, u64)> {
    let (found, header_len) = HeaderBody::read(file, path).ok()?;
    if found != *body {
        return None;
    }
    let (mut arrived, mut crc) = (0u64, 0);
    let mut chunk = Vec::new();
    // A short final chunk is requested again, because only full chunks are written before the transfer ends.
    while size.saturating_sub(arrived) >= CHUNK as u64 {
        let number = arrived / CHUNK as u64;
        if read_chunk(file, path, header_len, number, CHUNK, &mut chunk).is_err() {
            break;
        }
        crc = checksum::crc32c_append(crc, &chunk);
        arrived = arrived.saturating_add(CHUNK as u64);
    }
    Some((arrived, crc, header_len))
}
