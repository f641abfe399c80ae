//! The leader's overlay: the pages that its write connection has changed, on top of the committed file.
//!
//! There are two layers. `command` has the pages of the running command. `round` has those of the earlier commands whose
//! entries are not applied yet. A page that is in neither is the same before and after each of these entries, so it can
//! be read from the file while they are applied.
//!
//! SQLite overwrites the pages that it frees with zeros (`secure_delete`). That must never make a write fail, so those
//! pages stay outside `command` and its limits until the transaction has ended.
//!
//! Invariant: `round` is dropped only when its entries were applied or abandoned. A failed command never affects it,
//! because the next entry must build on the last one that was produced.

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::sync::atomic::Ordering;

use rusqlite::{Connection, ffi};

use super::database::Database;
use super::disk::Purpose;
use super::entry::{self, Commit, Header, MAX_BODY_BYTES, MAX_RECORD_BYTES};
use super::error::{Error, ErrorKind, Result};
use super::file::CommittedFile;
use super::page::{self, Counters, Journal, LOCK_PAGE, PAGE_BYTES, Page, ZEROS};
use super::page_map::PageMap;
use super::scratch::Spill;

/// The disk space for a changed page, which is in the Raft log and in the write-ahead log at once. An added page needs as
/// much again, in the file and in the next snapshot.
const DISK_BYTES_PER_PAGE: u64 = 2 * (PAGE_BYTES as u64 + 32);

/// One entry of a command.
#[derive(Debug, PartialEq, Eq)]
pub enum Piece {
    /// More entries follow.
    Fragment(Vec<u8>),
    /// The entry that completes the command, and carries its result.
    Last(Vec<u8>),
}

/// Turns the commits of the write connection into entries.
pub struct Overlay(Database);

impl Overlay {
    pub(super) fn new(database: Database) -> Self {
        Overlay(database)
    }

    /// Call it at the start of each round of the prepare step (S27), when all logged entries have been applied. Any
    /// other entries that were produced will never be logged, so this drops their pages.
    pub fn start_round(&self) {
        let layers = &mut self.0.state().layers;
        if !layers.pending.is_empty() {
            layers.invalidate();
        }
    }

    /// Starts a command, and undoes an unfinished one. The connection must have no open transaction.
    ///
    /// The command may change `max_bytes` of pages, and use as much for temporary files. If the connection's caches are
    /// out of date, this reads `sqlite_schema` to refresh them.
    pub fn begin(&self, writer: &Connection, max_bytes: u64) -> Result<()> {
        require_no_transaction(writer)?;
        if self.0.with(|file, layers| Ok(layers.begin(file, max_bytes)))? {
            // SQLite compares the schema cookie when a statement runs, which is too late for errors from its parser.
            if let Err(error) = writer.execute_batch("SELECT 1 FROM main.sqlite_schema WHERE 0") {
                let error = Error::new(ErrorKind::Storage, format!("the schema cannot be read: {error}"));
                return Err(self.0.state().layers.fail(error.at(self.0.path())));
            }
        }
        Ok(())
    }

    /// Makes the running command fail if it leaves more than `max_size` bytes in use, and more than it found. So that it
    /// cannot fill the disk first, it also fails as soon as it has added that much to the file.
    pub fn limit_size(&self, max_size: u64) {
        self.0.state().layers.max_size = max_size;
    }

    /// Makes the running command fail if the entries of this round need more than `room` bytes of a member's disk. With
    /// `frees_space`, it may use a part of this disk's reserve.
    pub fn limit_disk(&self, room: u64, frees_space: bool) {
        self.0.disk().frees_space.store(frees_space, Ordering::Relaxed);
        let layers = &mut self.0.state().layers;
        // The transaction's own temporary files may have lowered the room since its last statement.
        layers.room = room.max(layers.room.min(room.saturating_add(layers.command.spilled_bytes())));
    }

    /// Gives the running command a part of the members' room for freeing, as long as it does not enlarge the file.
    pub fn allow_free_pages(&self, for_freeing: u64) {
        self.0.state().layers.room_for_free_pages = self.0.disk().usage().room_for_free_pages(for_freeing);
    }

    /// Fails if the running command's limits do not let it rewrite this many bytes of pages.
    pub fn check_rewrite(&self, bytes: u64) -> Result<()> {
        let (layers, pages) = (&self.0.state().layers, bytes / PAGE_BYTES as u64);
        layers.check_size(bytes)?;
        layers.spill.disk.require(layers.check_room(pages)?, Purpose::Write)?;
        Ok(())
    }

    /// Returns why the command cannot continue. SQLite reports this only as an I/O error or a full disk.
    pub fn failure(&self) -> Option<Error> {
        self.0.state().layers.failure.clone()
    }

    /// Returns how many pages the command has written, and how many of the pages that it has freed keep their contents
    /// for lack of disk space. Its transaction must have ended.
    pub fn finish_writing(&self) -> Result<(usize, usize)> {
        self.0.use_layers(|file, layers| layers.add_erased(file).map(|skipped| (layers.command.len(), skipped)))
    }

    /// Returns the size of the pages in use, as of the connection's last commit.
    pub fn used_bytes(&self) -> Result<u64> {
        let mut first = ZEROS;
        self.0.use_layers(|file, layers| layers.read(file, 1, &mut first))?;
        Ok(page::used_bytes(&first))
    }

    /// Returns the command's next entry. Its transaction must have ended. Only the last entry uses `result` and `note`.
    ///
    /// An entry has at most `fragment_bytes`, or else one page, or else only the result and the note, plus
    /// [`ENTRY_OVERHEAD_BYTES`](super::ENTRY_OVERHEAD_BYTES). Later commands build on this one as soon as you have its
    /// last entry, so you must log that entry or call [`Self::discard`]. After a fragment, they must wait until it is applied.
    pub fn next_entry(&self, writer: &Connection, result: &[u8], note: &[u8], fragment_bytes: usize) -> Result<Piece> {
        require_no_transaction(writer)?;
        if u32::try_from(result.len() + note.len()).is_err() {
            return Err(Error::new(ErrorKind::TooLarge, "the result exceeds 4 GiB"));
        }
        self.0.use_layers(|file, layers| layers.next_entry(file, result, note, fragment_bytes.min(MAX_BODY_BYTES)))
    }

    /// Forgets the running command, even if it has committed. Earlier commands keep their pages.
    pub fn undo(&self) {
        self.0.state().layers.undo();
    }

    /// Returns to the committed state. Roll back the connection's transaction as well.
    pub fn discard(&self) {
        self.start_round();
        self.undo();
    }
}

fn require_no_transaction(writer: &Connection) -> Result<()> {
    // SAFETY: the connection is open, and a null name means all its databases.
    match unsafe { ffi::sqlite3_txn_state(writer.handle(), std::ptr::null()) } {
        ffi::SQLITE_TXN_NONE => Ok(()),
        _ => Err(Error::misuse("the write connection has an open transaction")),
    }
}

impl Database {
    /// Runs a step of the running command. If it fails, so do all later ones, because a write may be incomplete.
    pub(super) fn use_layers<T>(&self, work: impl FnOnce(&mut CommittedFile, &mut Layers) -> Result<T>) -> Result<T> {
        self.with(|file, layers| match &layers.failure {
            Some(failure) => Err(failure.clone()),
            None => work(file, layers),
        })
        .map_err(|error| self.state().layers.fail(error))
    }
}

/// The checksum and the size of a state.
#[derive(Clone, Copy)]
struct Version {
    checksum: u64,
    page_count: u32,
}

/// How far the running command has been encoded.
#[derive(Clone, Copy)]
struct Encoded {
    entries: u32,
    last_page: u32,
    checksum: u64,
    /// Whether the disk is so small that the entries must take over the space of the encoded pages.
    frees_pages: bool,
}

pub(super) struct Layers {
    spill: Spill,
    round: PageMap,
    /// The state after each entry in `round` that is not applied yet.
    pending: VecDeque<Version>,
    command: PageMap,
    /// The pages that the running command has overwritten with zeros, and that are not in `command`.
    erased: BTreeSet<u32>,
    /// The size of the database that the connection sees. A layer has every page that it has added.
    page_count: u32,
    counters: Counters,
    schema_cookie_at_begin: u32,
    encoded: Option<Encoded>,
    max_bytes: u64,
    max_size: u64,
    room: u64,
    room_for_free_pages: u64,
    page_count_at_begin: u32,
    file_pages_at_begin: u32,
    temporary_bytes: u64,
    /// While this is set, the connection's caches are out of date, and it can neither read nor write.
    failure: Option<Error>,
    /// Whether a connection has the overlay open.
    pub(super) is_connected: bool,
}

impl Layers {
    pub(super) fn new(spill: Spill) -> Self {
        Layers {
            round: PageMap::new(spill.clone()),
            pending: VecDeque::new(),
            command: PageMap::new(spill.clone()),
            erased: BTreeSet::new(),
            page_count: 0,
            counters: Counters::default(),
            schema_cookie_at_begin: 0,
            encoded: None,
            max_bytes: 0,
            max_size: u64::MAX,
            room: u64::MAX,
            room_for_free_pages: 0,
            page_count_at_begin: 0,
            file_pages_at_begin: 0,
            temporary_bytes: 0,
            failure: None,
            is_connected: false,
            spill,
        }
    }

    /// Prepares for a new connection, which can read before its first command.
    pub(super) fn connect(&mut self, file: &CommittedFile) -> Result<()> {
        if self.is_connected {
            return Err(Error::misuse("the write connection is already open"));
        }
        self.begin(file, 0);
        Ok(())
    }

    /// Returns whether the connection must reload its caches.
    fn begin(&mut self, file: &CommittedFile, max_bytes: u64) -> bool {
        self.undo();
        let is_stale = self.failure.take().is_some();
        if is_stale {
            // SQLite may remember the next change counter, from a write that failed.
            let Counters { change, schema } = self.counters;
            self.counters = Counters { change: change.wrapping_add(2), schema: schema.wrapping_add(1) };
        }
        self.page_count = self.base(file).page_count;
        self.schema_cookie_at_begin = self.counters.schema;
        (self.max_bytes, self.max_size, self.page_count_at_begin) = (max_bytes, u64::MAX, self.page_count);
        (self.room, self.file_pages_at_begin) = (u64::MAX, file.page_count());
        is_stale
    }

    /// Records the command's first failure, and returns it.
    pub(super) fn fail(&mut self, error: Error) -> Error {
        self.failure.get_or_insert(error).clone()
    }

    fn mark_stale(&mut self) {
        self.failure.get_or_insert_with(|| Error::new(ErrorKind::Discarded, "the transaction was rolled back"));
    }

    fn undo(&mut self) {
        if mem::replace(&mut self.command, self.round.next_layer()).len() + mem::take(&mut self.erased).len() > 0 {
            self.mark_stale();
        }
        self.encoded = None;
    }

    /// Drops both layers.
    pub(super) fn invalidate(&mut self) {
        self.pending.clear();
        self.round = PageMap::new(self.spill.clone());
        self.undo();
        self.mark_stale();
    }

    /// Follows the committed file. Our own entries change nothing that the connection sees, so it keeps its caches.
    pub(super) fn applied(&mut self, header: &Header) {
        let Some(commit) = header.commit.filter(|commit| commit.checksum != header.base) else { return };
        if self.pending.pop_front().is_none_or(|next| next.checksum != commit.checksum) {
            self.invalidate();
        } else if self.pending.is_empty() {
            self.round = PageMap::new(self.spill.clone());
        }
    }

    /// Returns the state that the running command builds on.
    fn base(&self, file: &CommittedFile) -> Version {
        self.pending.back().copied().unwrap_or(Version { checksum: file.checksum(), page_count: file.page_count() })
    }

    /// Reads a page of that state, and returns its hash.
    pub(super) fn read_base(&self, file: &mut CommittedFile, number: u32, page: &mut Page) -> Result<u64> {
        if number == LOCK_PAGE {
            page.fill(0);
        } else if !self.round.read(number, page)? {
            file.read(number, page)?;
            return Ok(file.hash(number).unwrap_or(0));
        }
        Ok(page::hash(number, page))
    }

    /// Returns whether these bytes are that state's page with this number.
    pub(super) fn is_in_base(&self, file: &mut CommittedFile, number: u32, bytes: &[u8]) -> Result<bool> {
        if bytes.len() != PAGE_BYTES || !(2..=self.page_count_at_begin).contains(&number) {
            return Ok(false);
        }
        let mut page = ZEROS;
        self.read_base(file, number, &mut page).map(|_| page == bytes)
    }

    pub(super) fn page_count(&self) -> u32 {
        self.page_count
    }

    /// Reads a page as the connection sees it.
    pub(super) fn read(&self, file: &mut CommittedFile, number: u32, page: &mut Page) -> Result<()> {
        if self.erased.contains(&number) {
            page.fill(0);
        } else if !self.command.read(number, page)? && !self.round.read(number, page)? {
            file.read(number, page)?;
        }
        if number == 1 {
            self.counters.write(page, Journal::Rollback);
        }
        Ok(())
    }

    pub(super) fn write(&mut self, file: &mut CommittedFile, number: u32, page: &Page) -> Result<()> {
        if self.encoded.is_some() {
            return Err(Error::misuse("a command cannot write after its first entry"));
        }
        self.resize(number.max(self.page_count))?;
        if number == 1 {
            self.counters = Counters::read(page);
            self.command.write(1, &page::canonical(page))?;
        } else if number != LOCK_PAGE && *page == ZEROS && !self.command.contains(number) {
            self.erased.insert(number);
        } else if number != LOCK_PAGE {
            let is_rolled_back = self.erased.remove(&number) && self.is_in_base(file, number, page)?;
            if !is_rolled_back {
                self.command.write(number, page)?;
            }
        }
        self.check_size(self.command.len() as u64 * PAGE_BYTES as u64)?;
        self.check_room(self.command.len() as u64).map(drop)
    }

    /// SQLite never writes a new page that it has freed again. Such a page is all zeros, whatever the file had there
    /// before it shrank.
    pub(super) fn resize(&mut self, page_count: u32) -> Result<()> {
        self.check_size(u64::from(page_count.saturating_sub(self.page_count)) * PAGE_BYTES as u64)?;
        if u64::from(page_count.saturating_sub(self.page_count_at_begin)) * PAGE_BYTES as u64 > self.max_size {
            return Err(self.over_quota());
        }
        for number in (self.page_count..page_count).map(|before| before + 1).filter(|number| *number != LOCK_PAGE) {
            self.command.write_zeros(number);
        }
        if page_count < self.page_count {
            self.command.truncate(page_count);
            self.erased.retain(|number| *number <= page_count);
        }
        self.page_count = page_count;
        Ok(())
    }

    /// Counts a temporary file's change in size. It is counted even if it exceeds the limit.
    pub(super) fn resize_temporary(&mut self, old_bytes: u64, new_bytes: u64) -> Result<()> {
        self.temporary_bytes = self.temporary_bytes + new_bytes - old_bytes;
        self.check_size(if new_bytes > old_bytes { self.temporary_bytes } else { 0 })
    }

    fn check_size(&self, bytes: u64) -> Result<()> {
        if bytes > self.max_bytes {
            let reason = format!("the transaction writes more than {} bytes", self.max_bytes);
            return Err(Error::new(ErrorKind::TooLarge, reason));
        }
        Ok(())
    }

    fn over_quota(&self) -> Error {
        Error::new(ErrorKind::OverQuota, format!("the database would exceed {} bytes", self.max_size))
    }

    /// Returns the disk space that a member needs for this round, if the command changes this many pages.
    fn check_room(&self, pages: u64) -> Result<u64> {
        let added = u64::from(self.page_count.saturating_sub(self.file_pages_at_begin));
        let needed = if pages == 0 { 0 } else { (self.round.len() as u64 + pages + added) * DISK_BYTES_PER_PAGE };
        if needed > self.room && (added > 0 || needed > self.room_for_free_pages) {
            return Err(Error::new(ErrorKind::DiskFull, "the members' disks have too little free space"));
        }
        Ok(needed)
    }

    /// Returns the disk space that a member needs for this many pages, and fails unless the disks have it.
    fn require_room(&self, pages: usize) -> Result<u64> {
        let needed = self.check_room(pages as u64)?;
        self.spill.disk.require(needed.saturating_sub(self.command.spilled_bytes()), Purpose::Write)?;
        Ok(needed)
    }

    /// Moves the erased pages into the command. If the disks have no room for them, this skips those that are leaves of
    /// the freelist, and returns their number. The zeros of any other page are data, which needs room if it is new.
    fn add_erased(&mut self, file: &mut CommittedFile) -> Result<usize> {
        let count = self.erased.len();
        let is_short = count > 0 && self.require_room(self.command.len() + count).is_err();
        if is_short {
            let mut page = ZEROS;
            self.read(file, 1, &mut page)?;
            let mut trunk = page::first_trunk(&page);
            // The count ends the loop even if the list has a cycle.
            for _ in 0..self.page_count {
                if !(2..=self.page_count).contains(&trunk) {
                    break;
                }
                self.read(file, trunk, &mut page)?;
                let (next, leaves) = page::read_trunk(&page);
                leaves.for_each(|leaf| _ = self.erased.remove(&leaf));
                trunk = next;
            }
        }
        let skipped = count - self.erased.len();
        for number in mem::take(&mut self.erased) {
            if !(is_short && self.is_in_base(file, number, &ZEROS)?) {
                self.command.write_zeros(number);
            }
        }
        self.check_room(self.command.len() as u64).map(|_| skipped)
    }

    fn start_encoding(&mut self, file: &mut CommittedFile, base: Version) -> Result<Encoded> {
        self.add_erased(file)?;
        let mut page = ZEROS;
        self.read(file, 1, &mut page)?;
        if !page::is_supported(&page) || page::page_count(&page) != self.page_count {
            return Err(Error::misuse("a transaction must not change the page size or the encoding"));
        }
        let size = page::used_bytes(&page);
        if size > self.max_size {
            self.read_base(file, 1, &mut page)?;
            if size > page::used_bytes(&page) {
                return Err(self.over_quota());
            }
        }
        let (needed, spilled) = (self.require_room(self.command.len())?, self.command.spilled_bytes());
        let frees_pages = spilled > 0 && self.spill.disk.is_tight(needed + spilled);
        let mut checksum = base.checksum;
        for number in (self.page_count..base.page_count).map(|before| before + 1) {
            checksum ^= self.read_base(file, number, &mut page)?;
        }
        Ok(Encoded { entries: 0, last_page: 0, checksum, frees_pages })
    }

    fn next_entry(&mut self, file: &mut CommittedFile, result: &[u8], note: &[u8], max_bytes: usize) -> Result<Piece> {
        let base = self.base(file);
        let mut encoded = match self.encoded.take() {
            Some(encoded) => encoded,
            None => self.start_encoding(file, base)?,
        };
        let (mut body, first_page) = (Vec::with_capacity(512), encoded.last_page);
        let (mut old, mut new) = (ZEROS, ZEROS);
        let is_last = loop {
            let fits = |bytes: usize| body.is_empty() || body.len() + bytes <= max_bytes;
            let Some(number) = self.command.next_after(encoded.last_page) else {
                break fits(result.len() + note.len());
            };
            if !fits(MAX_RECORD_BYTES) {
                break false;
            }
            encoded.last_page = number;
            self.command.read(number, &mut new)?;
            if number > base.page_count {
                old.fill(0);
            } else {
                let old_hash = self.read_base(file, number, &mut old)?;
                if old == new {
                    continue;
                }
                encoded.checksum ^= old_hash;
            }
            encoded.checksum ^= page::hash(number, &new);
            entry::push_page(&mut body, number, &old, &new);
        };
        let mut header = Header { position: encoded.entries, base: base.checksum, commit: None };
        if encoded.frees_pages && (!is_last || encoded.entries > 0) {
            self.command.free_disk_space(first_page..=encoded.last_page);
        }
        if !is_last {
            self.encoded = Some(Encoded { entries: encoded.entries + 1, ..encoded });
            return Ok(Piece::Fragment(header.encode(&body)));
        }
        let (checksum, page_count) = (encoded.checksum, self.page_count);
        let schema_changed = self.counters.schema != self.schema_cookie_at_begin;
        header.commit = Some(Commit { checksum, page_count, schema_changed, result, note });
        if checksum != base.checksum {
            self.round.merge(mem::replace(&mut self.command, PageMap::new(self.spill.clone())));
            self.round.truncate(page_count);
            self.pending.push_back(Version { checksum, page_count });
        }
        self.command = self.round.next_layer();
        Ok(Piece::Last(header.encode(&body)))
    }
}
