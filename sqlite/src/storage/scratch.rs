//! Temporary data that moves from memory to disk when it grows.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// A request leaves this much of the disk free, or an eighth of a small disk. A node that runs out of space must stop.
const RESERVED_BYTES: u64 = 256 << 20;

/// Returns how many more bytes a request may use in this directory. It is unlimited if the file system does not tell.
pub fn spare_bytes(directory: &Path) -> u64 {
    let Some(disk) = rustix::fs::statvfs(directory).ok().filter(|disk| disk.f_blocks > 0) else { return u64::MAX };
    let bytes = |blocks: u64| blocks.saturating_mul(if disk.f_frsize == 0 { disk.f_bsize } else { disk.f_frsize });
    bytes(disk.f_bavail).saturating_sub(RESERVED_BYTES.min(bytes(disk.f_blocks) / 8))
}

/// Where and when temporary data spills to disk.
#[derive(Clone)]
pub(super) struct Spill {
    /// The database's directory. The system's temporary directory is often small, or in memory.
    pub(super) directory: Arc<Path>,
    pub(super) memory_bytes: usize,
}

impl Spill {
    /// Creates a private file without a name, so a crash leaves nothing behind.
    pub(super) fn create(&self) -> io::Result<File> {
        tempfile::tempfile_in(&self.directory)
    }
}

/// A temporary file.
pub(super) struct Scratch {
    spill: Spill,
    memory: Vec<u8>,
    file: Option<File>,
    len: u64,
}

impl Scratch {
    pub(super) fn new(spill: Spill) -> Self {
        Scratch { spill, memory: Vec::new(), file: None, len: 0 }
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn set_len(&mut self, len: u64) -> io::Result<()> {
        if self.file.is_none() && len > self.spill.memory_bytes as u64 {
            let file = self.spill.create()?;
            file.write_all_at(&self.memory, 0)?;
            (self.file, self.memory) = (Some(file), Vec::new());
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
            return file.write_all_at(bytes, offset);
        }
        self.memory.get_mut(offset as usize..end as usize).ok_or(io::ErrorKind::UnexpectedEof)?.copy_from_slice(bytes);
        Ok(())
    }

    /// Fills the buffer. The bytes must have been written.
    pub(super) fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        match &self.file {
            Some(file) => file.read_exact_at(buffer, offset),
            None => io::Read::read_exact(&mut self.memory.get(offset as usize..).unwrap_or_default(), buffer),
        }
    }
}
