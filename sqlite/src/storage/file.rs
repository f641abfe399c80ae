//! The committed file, its write connection, and the hashes of its pages.
//!
//! Invariants:
//! - Each commit writes the [`Stamp`], so a restart resumes after the last applied entry.
//! - The connection holds the write lock until it closes, also between transactions. Other processes can therefore read
//!   the file at any time, but cannot write to it.

use std::path::Path;
use std::time::Duration;

use rusqlite::OptionalExtension;

use super::error::{Error, ErrorKind, Result};
use super::page::{self, Counters, Journal, LOCK_PAGE, Page, Stamp, ZEROS};
use super::pager::{BUSY_TIMEOUT, Pager, Position};

/// - A power loss may lose the last transactions, but they are replayed from the Raft log.
/// - `checkpoints.rs` runs checkpoints off the write path.
const SETTINGS: &str =
    "PRAGMA synchronous = NORMAL; PRAGMA wal_autocheckpoint = 0; PRAGMA cache_size = -8192; PRAGMA temp_store = MEMORY";

/// How a file or a snapshot is replicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The file is missing, or has neither tables nor an applied index.
    Empty,
    /// The applied index is in the table `_raftify`.
    Statements,
    /// The applied index is in the header.
    Pages,
}

impl Mode {
    pub(super) fn of(pager: &Pager) -> Result<Mode> {
        match pager.first()? {
            None => return Ok(Mode::Empty),
            Some(first) if Stamp::is_present(&first) => return Ok(Mode::Pages),
            Some(_) => {}
        }
        let select = "SELECT name FROM sqlite_schema ORDER BY name <> '_raftify' LIMIT 1";
        match pager.db.query_row(select, [], |row| row.get::<_, String>(0)).optional()? {
            None => Ok(Mode::Empty),
            Some(name) if name == "_raftify" => Ok(Mode::Statements),
            Some(name) => Err(Error::new(
                ErrorKind::Foreign,
                format!(
                    "it already has tables ({name}) that the other nodes would not have; start with a new file, and \
                     import this one"
                ),
            )),
        }
    }
}

pub(super) struct CommittedFile {
    pub(super) pager: Pager,
    schema_cookie: u32,
    /// The number of pages when the open transaction began.
    committed_pages: u32,
    /// The canonical page 1. It is written when the transaction commits.
    first: Box<Page>,
    /// The hash of each page. Empty while the file is statement-based.
    hashes: Vec<u64>,
    checksum: u64,
    applied: u64,
    /// Whether the hashes describe pages that are not committed.
    is_changed: bool,
}

impl CommittedFile {
    /// Takes the write lock. Call `load` or `clear` next.
    pub(super) fn lock(mut pager: Pager, timeout: Duration) -> Result<Self> {
        pager.db.busy_timeout(timeout)?;
        pager.db.execute_batch("PRAGMA page_size = 4096")?;
        let mode: String = pager.db.query_row("PRAGMA journal_mode = WAL", [], |row| row.get(0))?;
        if mode != "wal" {
            let reason = format!("SQLite cannot keep a write-ahead log here (journal_mode is {mode})");
            return Err(Error::new(ErrorKind::Storage, reason + ", so the file must be on a local disk"));
        }
        pager.db.execute_batch(SETTINGS)?;
        pager.enable_truncation()?;
        pager.lock_for_writing()?;
        pager.db.busy_timeout(BUSY_TIMEOUT)?;
        let first = pager.first()?.unwrap_or(ZEROS);
        Ok(CommittedFile {
            schema_cookie: Counters::read(&first).schema,
            committed_pages: page::page_count(&first),
            first: Box::new(page::canonical(&first)),
            hashes: Vec::new(),
            checksum: 0,
            applied: 0,
            is_changed: false,
            pager,
        })
    }

    /// Checks all pages against the stored checksum.
    pub(super) fn load(&mut self) -> Result<()> {
        match Mode::of(&self.pager)? {
            Mode::Empty => self.clear(),
            Mode::Statements => Ok(()),
            Mode::Pages => {
                let stamp = self.scan()?;
                self.applied = stamp.applied;
                // A write transaction hides a wrong page count, because SQLite corrects it in its cache.
                let page_count = self.restart(Pager::first)??.map(|first| page::page_count(&first));
                match stamp.checksum {
                    None => self.finish_adoption(),
                    Some(checksum) if checksum == self.checksum && page_count == Some(self.page_count()) => Ok(()),
                    Some(_) => Err(Error::damaged("the pages do not match their checksum")),
                }
            }
        }
    }

    /// Hashes all pages.
    fn scan(&mut self) -> Result<Stamp> {
        let mut page = ZEROS;
        self.pager.read(1, &mut page)?;
        let stamp = Stamp::read(&page)?;
        self.schema_cookie = Counters::read(&page).schema;
        *self.first = page::canonical(&page);
        self.hashes = vec![page::hash(1, &self.first)];
        for number in 2..=page::page_count(&self.first) {
            self.pager.read(number, &mut page)?;
            self.hashes.push(page::hash(number, &page));
        }
        self.checksum = page::checksum(&self.hashes);
        Ok(stamp)
    }

    /// Replaces the contents with an empty database.
    pub(super) fn clear(&mut self) -> Result<()> {
        let first = page::empty_database();
        self.replace(&first, vec![page::hash(1, &first)]);
        self.commit(0, true)
    }

    /// Describes the new contents, after all pages but the first were written to the pager.
    pub(super) fn replace(&mut self, first: &Page, hashes: Vec<u64>) {
        *self.first = *first;
        self.checksum = page::checksum(&hashes);
        self.hashes = hashes;
    }

    /// Turns the statement-based contents of the open transaction into page-based ones. The first commit marks the file,
    /// so after a crash `load` does the rest. The applied index is at least that of the table `_raftify`.
    pub(super) fn adopt(&mut self, applied: u64) -> Result<()> {
        self.commit_stamp(Stamp { applied, checksum: None }, true)?;
        self.finish_adoption()
    }

    fn finish_adoption(&mut self) -> Result<()> {
        self.begin()?;
        let db = &self.pager.db;
        // `table_exists` would use the cached schema, which is from before a restore.
        if db.prepare("SELECT 1 FROM sqlite_schema WHERE name = '_raftify'")?.exists([])? {
            let applied: Option<i64> = db.query_row("SELECT max(applied) FROM _raftify", [], |row| row.get(0))?;
            let applied = self.applied.max(applied.and_then(|index| index.try_into().ok()).unwrap_or(0));
            db.execute_batch("DROP TABLE _raftify")?;
            *self.first = page::canonical(&self.pager.first()?.unwrap_or(ZEROS));
            // The pages can be hashed only after this commit, because SQLite does not write the ones that it has freed.
            self.commit_stamp(Stamp { applied, checksum: None }, true)?;
            self.begin()?;
        }
        self.scan()?;
        self.commit(self.applied, true)
    }

    pub(super) fn mode(&self) -> Mode {
        if self.hashes.is_empty() { Mode::Statements } else { Mode::Pages }
    }

    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    pub(super) fn position(&self) -> Position {
        Position { applied: self.applied, schema_cookie: self.schema_cookie }
    }

    pub(super) fn checksum(&self) -> u64 {
        self.checksum
    }

    pub(super) fn page_count(&self) -> u32 {
        self.hashes.len() as u32
    }

    pub(super) fn first(&self) -> &Page {
        &self.first
    }

    pub(super) fn hash(&self, number: u32) -> Option<u64> {
        self.hashes.get((number as usize).checked_sub(1)?).copied()
    }

    /// Returns whether a committed page has this content. It reads the page too, because the disk may have damaged it.
    pub(super) fn has(&self, number: u32, page: &Page) -> bool {
        let mut stored = ZEROS;
        self.hash(number) == Some(page::hash(number, page))
            && self.pager.read(number, &mut stored).is_ok()
            && stored == *page
    }

    /// Reads a canonical page, and checks it against its hash.
    pub(super) fn read(&mut self, number: u32, page: &mut Page) -> Result<()> {
        if number == 1 {
            *page = *self.first;
            return Ok(());
        }
        self.begin()?;
        self.pager.read(number, page)?;
        if self.hash(number) != Some(page::hash(number, page)) {
            return Err(Error::damaged(format!("page {number} does not match its hash")));
        }
        Ok(())
    }

    /// Records the new content of a page, or of the page after the last. The caller writes it to the pager before the
    /// commit, unless it is page 1. Returns false if the number would leave a gap.
    pub(super) fn record(&mut self, number: u32, page: &Page) -> bool {
        self.is_changed = true;
        if number == 1 {
            *self.first = *page;
        }
        if number == LOCK_PAGE + 1 && self.page_count() == LOCK_PAGE - 1 {
            self.hashes.push(page::hash(LOCK_PAGE, &ZEROS));
        }
        if number as usize == self.hashes.len() + 1 {
            self.hashes.push(0);
        }
        let Some(hash) = self.hashes.get_mut((number as usize).wrapping_sub(1)) else { return false };
        let new = page::hash(number, page);
        self.checksum ^= std::mem::replace(hash, new) ^ new;
        true
    }

    pub(super) fn truncate(&mut self, page_count: u32) {
        self.is_changed |= page_count < self.page_count();
        self.checksum ^= page::checksum(self.hashes.get(page_count as usize..).unwrap_or_default());
        self.hashes.truncate(page_count as usize);
    }

    /// Begins a transaction, if none is open.
    pub(super) fn begin(&mut self) -> Result<()> {
        if self.pager.db.is_autocommit() {
            self.pager.run("BEGIN IMMEDIATE")?;
        }
        Ok(())
    }

    /// Commits the open transaction, in which everything up to this index was applied.
    pub(super) fn commit(&mut self, applied: u64, schema_changed: bool) -> Result<()> {
        self.commit_stamp(Stamp { applied, checksum: Some(self.checksum) }, schema_changed)
    }

    fn commit_stamp(&mut self, stamp: Stamp, schema_changed: bool) -> Result<()> {
        self.schema_cookie = self.schema_cookie.wrapping_add(schema_changed.into());
        let mut first = *self.first;
        // SQLite sets the change counter.
        Counters { change: 0, schema: self.schema_cookie }.write(&mut first, Journal::Wal);
        stamp.write(&mut first);
        let page_count = page::page_count(&first);
        if page_count < self.committed_pages {
            self.pager.truncate(page_count)?;
        }
        self.pager.write(1, &first)?;
        self.pager.run("COMMIT")?;
        (self.applied, self.committed_pages, self.is_changed) = (stamp.applied, page_count, false);
        if schema_changed {
            self.pager.clear_cache();
        }
        self.begin()
    }

    /// Returns to the committed state, after applying has failed.
    pub(super) fn roll_back(&mut self) -> Result<()> {
        self.restart(|_| ())?;
        if std::mem::take(&mut self.is_changed) {
            let stamp = self.scan()?;
            if (stamp.checksum, stamp.applied) != (Some(self.checksum), self.applied) {
                return Err(Error::damaged("the pages do not match their checksum"));
            }
        }
        Ok(())
    }

    /// Rolls back the open transaction, runs `work`, and begins a new one.
    pub(super) fn restart<T>(&mut self, work: impl FnOnce(&Pager) -> T) -> Result<T> {
        self.begin()?;
        self.pager.run("ROLLBACK")?;
        let result = work(&self.pager);
        self.begin()?;
        Ok(result)
    }
}

/// Opens a file that SQLite may not recognise. Such a file is not rebuilt, because it could be anybody's.
pub(super) fn inspect(path: &Path, timeout: Duration) -> Result<(Pager, Mode)> {
    let opened = Pager::open(path, timeout).and_then(|pager| Mode::of(&pager).map(|mode| (pager, mode)));
    opened.map_err(|error| match error.kind() {
        ErrorKind::Damaged => Error::new(
            ErrorKind::Foreign,
            format!("{}; move the file away and restart the node, which rebuilds it", error.reason()),
        ),
        _ => error,
    })
}
