//! Applies a batch of entries to the committed file, in one transaction.

use std::mem;

use super::entry::{self, Commit, Entry, Header, malformed};
use super::error::{Error, Result};
use super::file::CommittedFile;
use super::page::{self, LOCK_PAGE, ZEROS};
use super::page_map::PageMap;
use super::scratch::{Scratch, Spill};

/// The fragments of an unfinished transaction. They need not survive a restart, because the node replays them.
pub(super) struct Staged {
    spill: Spill,
    bytes: Scratch,
    lengths: Vec<usize>,
    /// Whether applying frees each fragment's disk space as it goes. It cannot be repeated then.
    pub(super) is_released: bool,
}

impl Staged {
    pub(super) fn new(spill: Spill) -> Self {
        Staged { bytes: Scratch::new(spill.clone()), lengths: Vec::new(), is_released: false, spill }
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.bytes.len()
    }

    /// Removes the fragments, and returns them if there were any.
    pub(super) fn clear(&mut self) -> Option<Staged> {
        (!self.lengths.is_empty()).then(|| mem::replace(self, Staged::new(self.spill.clone())))
    }

    fn truncate(&mut self, count: usize) -> Result<()> {
        self.lengths.truncate(count);
        Ok(self.bytes.set_len(self.lengths.iter().sum::<usize>() as u64)?)
    }

    fn push(&mut self, fragment: &[u8]) -> Result<()> {
        self.bytes.write(self.bytes.len(), fragment)?;
        self.lengths.push(fragment.len());
        Ok(())
    }

    fn for_each(&self, mut visit: impl FnMut(&Entry) -> Result<()>) -> Result<()> {
        let (mut offset, mut fragment) = (0, Vec::new());
        for &length in &self.lengths {
            fragment.resize(length, 0);
            self.bytes.read(offset, &mut fragment)?;
            if self.is_released {
                self.bytes.release(offset, offset + length as u64);
            }
            visit(&Entry::decode(&fragment)?)?;
            offset += length as u64;
        }
        Ok(())
    }
}

/// Returns the header of each entry, or `None` for an empty command. After an error, nothing has been committed, and the
/// same fragments are staged as before, but `file` must be rolled back.
pub(super) fn apply<'a>(
    file: &mut CommittedFile,
    staged: &mut Staged,
    entries: &[(u64, &'a [u8])],
) -> Result<Vec<Option<Header<'a>>>> {
    let (count, mut earlier) = (staged.lengths.len(), None);
    let clear = |staged: &mut Staged| earlier = earlier.take().or(staged.clear());
    let headers = apply_entries(file, staged, entries, clear);
    if headers.is_err() {
        if let Some(earlier) = earlier {
            *staged = earlier;
        }
        staged.truncate(count)?;
    }
    headers
}

fn apply_entries<'a>(
    file: &mut CommittedFile,
    staged: &mut Staged,
    entries: &[(u64, &'a [u8])],
    mut clear: impl FnMut(&mut Staged),
) -> Result<Vec<Option<Header<'a>>>> {
    file.begin()?;
    let mut batch = Batch { file, changed: PageMap::new(staged.spill.clone()), is_last: false, previous: 0 };
    let (mut headers, mut applied, mut schema_changed) = (Vec::with_capacity(entries.len()), None, false);
    for &(index, bytes) in entries {
        let entry = if bytes.is_empty() { None } else { Some(Entry::decode(bytes)?) };
        headers.push(entry.as_ref().map(|entry| entry.header));
        let Some(entry) = entry else {
            clear(staged);
            applied = Some(index);
            continue;
        };
        let Header { position, base, commit } = entry.header;
        if position == 0 {
            clear(staged);
        }
        if position as usize != staged.lengths.len() {
            return Err(Error::damaged(format!("an earlier part of the transaction at log index {index} is missing")));
        }
        if base != batch.file.checksum() {
            return Err(Error::damaged(format!("the pages are not those that log entry {index} builds on")));
        }
        let Some(commit) = commit else {
            staged.push(bytes)?;
            continue;
        };
        (batch.is_last, batch.previous) = (headers.len() == entries.len(), 0);
        staged.for_each(|fragment| batch.patch(fragment, &commit))?;
        clear(staged);
        batch.patch(&entry, &commit)?;
        batch.end_transaction(index, &commit)?;
        schema_changed |= commit.schema_changed;
        applied = Some(index);
    }
    if let Some(applied) = applied {
        batch.flush()?;
        file.commit(applied, schema_changed)?;
    }
    Ok(headers)
}

struct Batch<'a> {
    file: &'a mut CommittedFile,
    /// The pages that later entries may build on. The pager cannot return a page that this batch has added.
    changed: PageMap,
    /// Whether no entry follows, so that pages can go straight to the pager.
    is_last: bool,
    /// The last page that the current transaction has changed.
    previous: u32,
}

impl Batch<'_> {
    fn patch(&mut self, entry: &Entry, commit: &Commit) -> Result<()> {
        let body = entry.body()?;
        let mut records = &*body;
        let (mut old, mut new) = (ZEROS, ZEROS);
        while !records.is_empty() {
            let number = entry::take_number(&mut records)?;
            if number <= self.previous || number > commit.page_count || number == LOCK_PAGE {
                return Err(malformed("its page numbers are out of order or out of range"));
            }
            self.previous = number;
            if number > self.file.page_count() {
                old.fill(0);
            } else if !self.changed.read(number, &mut old)? {
                self.file.read(number, &mut old)?;
            }
            entry::take_page(&mut records, &old, &mut new)?;
            if !self.file.record(number, &new) {
                return Err(malformed("it omits a new page"));
            }
            if number == 1 {
                continue;
            }
            if self.is_last {
                self.changed.remove(number);
                self.file.pager.write(number, &new)?;
            } else {
                self.changed.write(number, &new)?;
            }
        }
        Ok(())
    }

    fn end_transaction(&mut self, index: u64, commit: &Commit) -> Result<()> {
        self.file.truncate(commit.page_count);
        self.changed.truncate(commit.page_count);
        if self.file.checksum() != commit.checksum {
            return Err(Error::damaged(format!("the pages do not match the checksum of log entry {index}")));
        }
        let page_count = self.file.page_count();
        if page_count == 0 || page_count != commit.page_count || page_count != page::page_count(self.file.first()) {
            return Err(malformed("its number of pages differs from that in the database's header"));
        }
        Ok(())
    }

    fn flush(self) -> Result<()> {
        let (mut number, mut page) = (0, ZEROS);
        while let Some(next) = self.changed.next_after(number) {
            number = next;
            self.changed.read(number, &mut page)?;
            self.file.pager.write(number, &page)?;
        }
        Ok(())
    }
}
