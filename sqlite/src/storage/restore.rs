//! Receives a snapshot, into the committed file or as an ordinary SQLite file.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use super::damage::sync_directory_of;
use super::database::Database;
use super::error::{Error, ErrorKind, Result};
use super::file::{CommittedFile, Mode};
use super::page::{self, Counters, Journal, PAGE_BYTES, Page, Stamp};
use super::pager::{BUSY_TIMEOUT, Pager};

/// The number of pages (16 MB) between two syncs. One sync at the end would block the Raft log on the same disk.
const SYNC_PAGES: u32 = 4096;

fn malformed(reason: &str) -> Error {
    Error::new(
        ErrorKind::Malformed,
        format!("the snapshot is invalid, because {reason}; use another snapshot or backup"),
    )
}

/// Returns the mode of a snapshot, given at least its first 100 bytes.
pub fn snapshot_mode(header: &[u8]) -> Result<Mode> {
    if !page::is_supported(header) {
        return Err(malformed("it is not a UTF-8 SQLite database with pages of 4096 bytes"));
    }
    Ok(if Stamp::is_present(header) { Mode::Pages } else { Mode::Statements })
}

/// Returns the checksum that the next log entry builds on, if this is the first page of a snapshot in page mode.
pub fn snapshot_checksum(first: &[u8]) -> Option<u64> {
    Stamp::read(first.first_chunk()?).ok()?.checksum
}

/// Splits the chunks of a snapshot into pages, and checks them.
#[derive(Default)]
struct Incoming {
    partial: Vec<u8>,
    first: Option<Box<Page>>,
    hashes: Vec<u64>,
}

/// A complete snapshot.
struct Received {
    /// The canonical page 1.
    first: Page,
    hashes: Vec<u64>,
    /// `None` if the snapshot is statement-based.
    applied: Option<u64>,
}

impl Incoming {
    /// Passes each complete page to `write`, except the first.
    fn push(&mut self, mut chunk: &[u8], mut write: impl FnMut(u32, &Page) -> Result<()>) -> Result<()> {
        while !chunk.is_empty() {
            let wanted = chunk.len().min(PAGE_BYTES - self.partial.len());
            self.partial.extend(chunk.split_off(..wanted).unwrap_or_default());
            let Some(page) = self.partial.first_chunk() else { break };
            let number = self.hashes.len() as u32 + 1;
            match &self.first {
                None => {
                    snapshot_mode(page)?;
                    self.first = Some(Box::new(*page));
                    self.hashes.push(page::hash(1, &page::canonical(page)));
                }
                Some(first) if number > page::page_count(first) => return Err(malformed("it has too many pages")),
                Some(_) => {
                    write(number, page)?;
                    self.hashes.push(page::hash(number, page));
                }
            }
            self.partial.clear();
        }
        Ok(())
    }

    fn finish(self) -> Result<Received> {
        let Incoming { partial, first, hashes } = self;
        let first = first.filter(|first| partial.is_empty() && page::page_count(first) as usize == hashes.len());
        let first = first.ok_or_else(|| malformed("it is incomplete"))?;
        let mut applied = None;
        if Stamp::is_present(&*first) {
            let stamp = Stamp::read(&first).ok().filter(|stamp| stamp.checksum == Some(page::checksum(&hashes)));
            applied = Some(stamp.ok_or_else(|| malformed("its pages do not match their checksum"))?.applied);
        }
        Ok(Received { first: page::canonical(&first), hashes, applied })
    }
}

/// Replaces the contents of the committed file in one transaction. Readers keep their state, and a crash or a drop before
/// the end leaves the old contents. It writes only the pages that differ.
pub struct Restore {
    /// Goes back to the database when the restore ends.
    file: Option<CommittedFile>,
    database: Database,
    incoming: Incoming,
}

impl Restore {
    pub(super) fn new(database: Database, file: Option<CommittedFile>) -> Self {
        Restore { file, database, incoming: Incoming::default() }
    }

    /// Takes the next chunk, of any size. An error ends the restore.
    pub fn write(&mut self, chunk: &[u8]) -> Result<()> {
        let file = self.file.as_ref().ok_or_else(ended)?;
        let write = |number: u32, page: &Page| {
            if number.is_multiple_of(SYNC_PAGES) {
                file.pager.sync_wal()?;
            }
            if file.has(number, page) {
                return Ok(());
            }
            file.pager.write(number, page)
        };
        let written = self.database.disk().waiting_if_full(|| self.incoming.push(chunk, write));
        written.map_err(|error| {
            self.end();
            self.database.report(error)
        })
    }

    /// Checks the snapshot and commits it. A statement-based snapshot is converted as by [`Database::adopt`].
    pub fn finish(mut self) -> Result<()> {
        let file = self.file.as_mut().ok_or_else(ended)?;
        let received = std::mem::take(&mut self.incoming).finish().map_err(|error| self.database.report(error))?;
        file.replace(&received.first, received.hashes);
        let committed = self.database.disk().waiting_if_full(|| match received.applied {
            Some(applied) => file.commit(applied, true),
            None => file.adopt(0),
        });
        committed.map_err(|error| self.database.stop(error))?;
        self.end();
        self.database.empty_wal(true, &mut || ())
    }

    /// Rolls back anything that is not committed, and returns the file.
    fn end(&mut self) {
        let Some(mut file) = self.file.take() else { return };
        let restarted = self.database.check().and_then(|()| file.restart(|_| ()));
        let mut state = self.database.state();
        match restarted {
            Ok(()) => self.database.changed(&file, &state.staged),
            Err(error) => drop(self.database.stop(error)),
        }
        state.file = Some(file);
    }
}

impl Drop for Restore {
    fn drop(&mut self) {
        self.end();
    }
}

fn ended() -> Error {
    Error::misuse("an earlier chunk of the snapshot has failed")
}

/// Writes a snapshot of either mode as an ordinary SQLite file, without anything of ours. The file is private, and
/// appears only when it is complete.
pub struct Export {
    path: PathBuf,
    /// `None` after an error.
    partial: Option<NamedTempFile>,
    incoming: Incoming,
}

impl Export {
    /// The file must not exist.
    pub fn create(path: &Path) -> Result<Self> {
        let create = || {
            let path = std::path::absolute(path)?;
            if path.try_exists()? {
                return Err(Error::new(
                    ErrorKind::Foreign,
                    "the file already exists; remove it, or choose another name",
                ));
            }
            let partial = NamedTempFile::new_in(path.parent().unwrap_or(&path))?;
            Ok(Export { path, partial: Some(partial), incoming: Incoming::default() })
        };
        create().map_err(|error: Error| error.at(path))
    }

    /// Takes the next chunk, of any size. An error ends the export.
    pub fn write(&mut self, chunk: &[u8]) -> Result<()> {
        let file = self.partial.as_ref().ok_or_else(ended)?.as_file();
        let write = |number: u32, page: &Page| Ok(file.write_all_at(page, u64::from(number - 1) * PAGE_BYTES as u64)?);
        self.incoming.push(chunk, write).map_err(|error| {
            self.partial = None;
            error.at(&self.path)
        })
    }

    pub fn finish(self) -> Result<()> {
        let Export { path, partial, incoming } = self;
        let finish = || {
            let partial = partial.ok_or_else(ended)?;
            let Received { mut first, applied, .. } = incoming.finish()?;
            Counters { change: 1, schema: 1 }.write(&mut first, Journal::Rollback);
            partial.as_file().write_all_at(&first, 0)?;
            if applied.is_none() {
                let dropped = Pager::open(partial.path(), BUSY_TIMEOUT)?.run("DROP TABLE IF EXISTS _raftify");
                dropped.map_err(|error| match error.kind() {
                    ErrorKind::Damaged => malformed("SQLite cannot read it"),
                    _ => error,
                })?;
            }
            partial.as_file().sync_all()?;
            partial.persist_noclobber(&path).map_err(|failed| failed.error)?;
            Ok(sync_directory_of(&path)?)
        };
        finish().map_err(|error: Error| error.at(&path))
    }
}
