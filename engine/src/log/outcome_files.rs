//! The files in a node's directory that record command outcomes (S17, divergence). Older versions of the library
//! ignore any of these files that they do not recognize.
//!
//! ```text
//! log/diverged  the index of the command at which this node diverged from the others, or 0
//! log/suspect   that index after a restart, for as long as later starts need it, or 0
//! log/outcomes  the outcomes of the latest commands, for a state machine that stores its own state; not synced
//! ```

use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::files::{NumberFile, sync_parent};
use crate::checksum;
use crate::error::{Error, Result};
use crate::sys::private;

const DIVERGED_FILE: &str = "diverged";
const SUSPECT_FILE: &str = "suspect";
const OUTCOMES_FILE: &str = "outcomes";

fn read_index(log_dir: &Path, file: &str) -> Option<u64> {
    NumberFile::read(&log_dir.join(file)).filter(|index| *index > 0)
}

/// Returns the index of the command at which this node's state diverged from the other nodes, unless the node has
/// restarted since.
pub(crate) fn diverged_at(log_dir: &Path) -> Option<u64> {
    read_index(log_dir, DIVERGED_FILE)
}

/// Returns the index of the command at which this node diverged in an earlier run. Applying it again may produce
/// the wrong outcome again.
pub(crate) fn suspect(log_dir: &Path) -> Option<u64> {
    read_index(log_dir, SUSPECT_FILE)
}

/// Durably records that the node diverged at the command at `index`.
pub(crate) fn mark_diverged(log_dir: &Path, index: u64) -> Result<()> {
    NumberFile::write_durably(log_dir, DIVERGED_FILE, index)
}

/// Durably records that a node that diverged at `index` is restarting from a state before that command. If the
/// process dies between the two writes, the next start repeats them. A version that does not know about `suspect`
/// sees no divergence and starts normally.
pub(crate) fn mark_restarted(log_dir: &Path, index: u64) -> Result<()> {
    NumberFile::write_durably(log_dir, SUSPECT_FILE, index)?;
    NumberFile::write_durably(log_dir, DIVERGED_FILE, 0)
}

pub(crate) fn clear_suspect(log_dir: &Path) -> Result<()> {
    NumberFile::write_durably(log_dir, SUSPECT_FILE, 0)
}

/// Creates the `diverged` and `suspect` files in advance, so that they can be written even on a full disk. Errors
/// are ignored, because a node works without these files.
pub(crate) fn prepare(log_dir: &Path) {
    for file in [DIVERGED_FILE, SUSPECT_FILE] {
        if !log_dir.join(file).exists() {
            let _ = NumberFile::write_durably(log_dir, file, 0);
        }
    }
}

/// A small checksummed file that is overwritten in place. After a torn write, it reads as empty.
#[derive(Clone, Debug)]
pub(crate) struct Page {
    path: PathBuf,
}

impl Page {
    const SIZE: usize = 4096;
    const HEAD: usize = 8;
    pub(crate) const ROOM: usize = Self::SIZE - Self::HEAD;
    const _FITS: () = assert!(crate::core::MAX_NOTES <= Self::ROOM);

    pub(crate) fn outcomes(log_dir: &Path) -> Self {
        Page { path: log_dir.join(OUTCOMES_FILE) }
    }

    pub(crate) fn read(&self) -> Vec<u8> {
        let read = || -> Option<Vec<u8>> {
            let bytes = std::fs::read(&self.path).ok()?;
            let crc = u32::from_le_bytes(bytes.get(..4)?.try_into().ok()?);
            let len = u32::from_le_bytes(bytes.get(4..Self::HEAD)?.try_into().ok()?);
            let end = Self::HEAD.checked_add(usize::try_from(len).ok()?)?;
            (checksum::crc32c(bytes.get(4..end)?) == crc).then(|| bytes.get(Self::HEAD..end).map(<[u8]>::to_vec))?
        };
        read().unwrap_or_default()
    }

    /// Writes `content`. If it does not fit, writes an empty page instead.
    pub(crate) fn write(&self, content: &[u8], durable: bool) -> Result<()> {
        let content = if content.len() <= Self::ROOM { content } else { &[] };
        let mut body = u32::try_from(content.len()).unwrap_or(0).to_le_bytes().to_vec();
        body.extend_from_slice(content);
        let mut bytes = checksum::crc32c(&body).to_le_bytes().to_vec();
        bytes.append(&mut body);
        bytes.resize(Self::SIZE, 0);
        let write = || -> std::io::Result<()> {
            let file = private::file().write(true).create(true).truncate(false).open(&self.path)?;
            file.write_all_at(&bytes, 0)?;
            if durable {
                file.sync_all()?;
            }
            Ok(())
        };
        write().map_err(|e| Error::io(&self.path, "write the file", &e))?;
        if durable {
            sync_parent(&self.path)?;
        }
        Ok(())
    }

    /// Removes the file durably, so that its old content cannot come back.
    pub(crate) fn remove(&self) -> Result<()> {
        match std::fs::remove_file(&self.path) {
            Err(e) if e.kind() != ErrorKind::NotFound => Err(Error::io(&self.path, "remove the file", &e)),
            _ => sync_parent(&self.path),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn a_page_holds_what_was_written_last_or_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let page = Page::outcomes(dir.path());
        page.remove().unwrap();
        assert_eq!(page.read(), b"");
        for content in [&[7; Page::ROOM][..], b"", b"abc"] {
            page.write(content, content.is_empty()).unwrap();
            assert_eq!(page.read(), content);
        }
        page.write(&[7; Page::ROOM + 1], false).unwrap();
        assert_eq!(page.read(), b"");
        page.write(b"abc", true).unwrap();
        for at in 0..11 {
            let mut bytes = std::fs::read(&page.path).unwrap();
            bytes[at] ^= 4;
            std::fs::write(&page.path, &bytes).unwrap();
            assert_eq!(page.read(), b"", "{at}");
            bytes[at] ^= 4;
            std::fs::write(&page.path, &bytes).unwrap();
        }
        page.remove().unwrap();
        assert_eq!(page.read(), b"");
    }

    /// S17 (divergence): this must work on a full disk too.
    #[test]
    fn that_a_node_diverged_is_written_where_there_is_room_already() {
        let dir = tempfile::tempdir().unwrap();
        let noted = || (diverged_at(dir.path()), suspect(dir.path()));
        assert_eq!(noted(), (None, None));
        prepare(dir.path());
        let size = || {
            [DIVERGED_FILE, SUSPECT_FILE].map(|file| {
                let file = std::fs::metadata(dir.path().join(file)).unwrap();
                (file.len(), file.blocks())
            })
        };
        let before = size();
        assert_eq!(noted(), (None, None));
        mark_diverged(dir.path(), 7).unwrap();
        prepare(dir.path());
        assert_eq!((noted(), size()), ((Some(7), None), before));
        mark_restarted(dir.path(), 7).unwrap();
        prepare(dir.path());
        assert_eq!((noted(), size()), ((None, Some(7)), before));
        clear_suspect(dir.path()).unwrap();
        assert_eq!((noted(), size()), ((None, None), before));
    }
}
