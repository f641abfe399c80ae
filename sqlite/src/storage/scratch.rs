//! Temporary data that moves from memory to disk when it grows.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::disk::{Disk, Purpose, TemporaryFile};

/// Where and when temporary data spills to disk.
#[derive(Clone)]
pub(super) struct Spill {
    pub(super) disk: Arc<Disk>,
    pub(super) purpose: Purpose,
    pub(super) memory_bytes: usize,
    /// How much of `memory_bytes` its [`Scratch`] files use together. One statement can have any number of them.
    pub(super) scratch_bytes: Arc<AtomicUsize>,
}

impl Spill {
    pub(super) fn create(&self) -> io::Result<TemporaryFile> {
        TemporaryFile::create(&self.disk, self.purpose)
    }
}

/// A temporary file.
pub(super) struct Scratch {
    spill: Spill,
    memory: Vec<u8>,
    file: Option<TemporaryFile>,
    len: u64,
}

impl Scratch {
    pub(super) fn new(spill: Spill) -> Self {
        Scratch { spill, memory: Vec::new(), file: None, len: 0 }
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Makes room for this many bytes in memory, and returns whether it could.
    fn reserve(&mut self, len: u64) -> bool {
        let (capacity, shared) = (self.memory.capacity(), &self.spill.scratch_bytes);
        let most = capacity + self.spill.memory_bytes.saturating_sub(shared.load(Ordering::Relaxed));
        if len > capacity as u64 && len <= most as u64 {
            self.memory.reserve_exact((2 * capacity).clamp(len as usize, most) - self.memory.len());
            shared.fetch_add(self.memory.capacity() - capacity, Ordering::Relaxed);
        }
        len <= most as u64
    }

    fn free_memory(&mut self) {
        self.spill.scratch_bytes.fetch_sub(std::mem::take(&mut self.memory).capacity(), Ordering::Relaxed);
    }

    pub(super) fn set_len(&mut self, len: u64) -> io::Result<()> {
        if self.file.is_none() && !self.reserve(len) {
            let file = self.spill.create()?;
            file.write(0, &self.memory)?;
            self.file = Some(file);
            self.free_memory();
        }
        match &self.file {
            Some(file) if len < self.len => file.set_len(len)?,
            Some(_) => {}
            None => self.memory.resize(len as usize, 0),
        }
        self.len = len;
        Ok(())
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        self.set_len(end.max(self.len))?;
        if let Some(file) = &self.file {
            return file.write(offset, bytes);
        }
        self.memory.get_mut(offset as usize..end as usize).ok_or(io::ErrorKind::UnexpectedEof)?.copy_from_slice(bytes);
        Ok(())
    }

    /// Frees the disk space of the bytes before `end`, which must not be read again.
    pub(super) fn release(&self, start: u64, end: u64) {
        // A file system frees only whole blocks.
        let start = start - start % (64 << 10);
        self.file.iter().for_each(|file| file.release(start, end - start));
    }

    /// Fills the buffer. The bytes must have been written.
    pub(super) fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        match &self.file {
            Some(file) => file.read(offset, buffer),
            None => io::Read::read_exact(&mut self.memory.get(offset as usize..).unwrap_or_default(), buffer),
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.free_memory();
    }
}
