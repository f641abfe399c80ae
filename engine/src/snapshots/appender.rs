//! A buffered appender that writes a snapshot file to disk in fixed-size pieces.

use std::fs::File;
use std::io::Result;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::sys::direct_file::{DirectFile, IoThrottle, PAGE, PIECE, Piece, write_back};

/// Buffers less than one piece. Dropping it flushes the buffer, so that received bytes are not lost.
#[derive(Debug)]
pub(super) struct Appender {
    direct: DirectFile,
    piece: Piece,
    /// The offset of the piece in the file, a multiple of the page size.
    at: u64,
    filled: usize,
    through_cache: bool,
}

impl Appender {
    /// Resumes writing the file at `path` from offset `end`. The file must be readable unless `end` is
    /// page-aligned.
    pub(super) fn new(file: File, path: &Path, end: u64) -> Result<Self> {
        let into = end % PAGE as u64;
        let at = end.saturating_sub(into);
        let filled = usize::try_from(into).unwrap_or_default();
        let mut piece = Piece::new();
        let begun = piece.bytes_mut().get_mut(..filled).unwrap_or_default();
        file.read_exact_at(begun, at)?;
        Ok(Appender { direct: DirectFile::new(file, path), piece, at, filled, through_cache: false })
    }

    /// Switches to writing through the page cache, so that `append` no longer waits for the disk. `sync` then waits
    /// for all of the data.
    pub(super) fn through_cache(&mut self) {
        self.through_cache = true;
    }

    /// Appends bytes. Must not be called again after an error.
    pub(super) fn append(&mut self, mut bytes: &[u8]) -> Result<()> {
        #[cfg(test)]
        crate::sys::faults::due(crate::sys::faults::Fault::Write)?;
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at_checked(PIECE.saturating_sub(self.filled)).unwrap_or((bytes, &[]));
            let end = self.filled.saturating_add(now.len());
            if let Some(room) = self.piece.bytes_mut().get_mut(self.filled..end) {
                room.copy_from_slice(now);
            }
            self.filled = end;
            bytes = later;
            if self.filled == PIECE {
                if self.through_cache {
                    self.direct.write_to_cache(self.piece.bytes(), self.at)?;
                } else {
                    self.direct.write(self.piece.bytes(), self.at, &IoThrottle::default())?;
                }
                self.at = self.at.saturating_add(PIECE as u64);
                self.filled = 0;
            }
        }
        Ok(())
    }

    /// Discards the buffered bytes instead of writing them.
    pub(super) fn forget(&mut self) {
        self.filled = 0;
    }

    /// Writes the buffered bytes to the file.
    fn flush(&mut self) -> Result<()> {
        let rest = self.piece.bytes().get(..self.filled).unwrap_or_default();
        self.direct.file().write_all_at(rest, self.at)
    }

    /// Makes everything durable. Nothing may be appended afterwards.
    pub(super) fn sync(&mut self) -> Result<()> {
        #[cfg(test)]
        crate::sys::faults::due(crate::sys::faults::Fault::Sync)?;
        self.flush()?;
        self.filled = 0;
        if self.through_cache {
            write_back(self.direct.file(), self.at);
        }
        self.direct.file().sync_all()
    }
}

impl Drop for Appender {
    fn drop(&mut self) {
        // Errors can be ignored, because missing bytes are requested again.
        let _ = self.flush();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::OpenOptions;

    #[test]
    fn a_file_is_what_was_appended_wherever_it_was_begun_and_broken_off() {
        let dir = tempfile::tempdir().unwrap();
        let all: Vec<u8> = (0..3 * PIECE + 1000).map(|n| (n * 7 + n / 251) as u8).collect();
        for (case, parts) in [
            vec![0, all.len()],
            vec![0, 1, PAGE, PAGE + 1, PIECE - 1, PIECE, PIECE + 5, 2 * PIECE + 17, all.len()],
            vec![0, 2 * PIECE, all.len()],
        ]
        .into_iter()
        .enumerate()
        {
            let path = dir.path().join(case.to_string());
            std::fs::write(&path, b"").unwrap();
            for part in parts.windows(2) {
                let file = OpenOptions::new().read(true).write(true).open(&path).unwrap();
                let mut appender = Appender::new(file, &path, part[0] as u64).unwrap();
                if case == 1 && part[0] > PIECE {
                    appender.through_cache();
                }
                all[part[0]..part[1]].chunks(1000).for_each(|bytes| appender.append(bytes).unwrap());
                if part[1] == all.len() {
                    appender.sync().unwrap();
                }
            }
            assert!(std::fs::read(&path).unwrap() == all, "{case}");
        }
    }
}
