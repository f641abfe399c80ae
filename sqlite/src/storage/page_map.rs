//! Changed pages, in memory up to a budget and then on disk.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::disk::TemporaryFile;
use super::error::{Error, Result};
use super::page::{PAGE_BYTES, Page};
use super::scratch::Spill;

enum Slot {
    Zeros,
    Memory(Box<Page>),
    Disk(Arc<TemporaryFile>, u64),
    /// A page whose disk space has been freed.
    Released,
}

pub(super) struct PageMap {
    slots: BTreeMap<u32, Slot>,
    spill: Spill,
    /// The size of the pages in memory.
    memory_bytes: usize,
    /// The file for further pages, and the offset of the next one.
    file: Option<(Arc<TemporaryFile>, u64)>,
}

impl PageMap {
    pub(super) fn new(spill: Spill) -> Self {
        PageMap { slots: BTreeMap::new(), spill, memory_bytes: 0, file: None }
    }

    /// Returns an empty map that continues this map's file and memory budget. Until it has been merged or dropped, you
    /// must not write to this one.
    pub(super) fn next_layer(&self) -> Self {
        let memory_bytes = self.spill.memory_bytes.saturating_sub(self.memory_bytes);
        PageMap { file: self.file.clone(), ..PageMap::new(Spill { memory_bytes, ..self.spill.clone() }) }
    }

    /// Moves the pages of the next layer into this map. It needs no I/O, so it cannot fail.
    pub(super) fn merge(&mut self, layer: PageMap) {
        self.memory_bytes += layer.memory_bytes;
        self.file = layer.file;
        for (number, slot) in layer.slots {
            let replaced = self.slots.insert(number, slot);
            self.release(replaced);
        }
    }

    fn release(&mut self, slot: Option<Slot>) {
        if let Some(Slot::Memory(_)) = slot {
            self.memory_bytes -= PAGE_BYTES;
        }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns the size of the file that this map shares with its other layer.
    pub(super) fn spilled_bytes(&self) -> u64 {
        self.file.as_ref().map_or(0, |(_, end)| *end)
    }

    /// Returns the lowest page number above this one.
    pub(super) fn next_after(&self, number: u32) -> Option<u32> {
        self.slots.range(number.checked_add(1)?..).next().map(|(number, _)| *number)
    }

    pub(super) fn contains(&self, number: u32) -> bool {
        self.slots.contains_key(&number)
    }

    /// Returns whether the map has the page.
    pub(super) fn read(&self, number: u32, page: &mut Page) -> Result<bool> {
        match self.slots.get(&number) {
            None => return Ok(false),
            Some(Slot::Zeros) => page.fill(0),
            Some(Slot::Memory(stored)) => *page = **stored,
            Some(Slot::Disk(file, offset)) => file.read(*offset, page)?,
            Some(Slot::Released) => return Err(Error::misuse("the previous transaction has not been applied yet")),
        }
        Ok(true)
    }

    pub(super) fn write(&mut self, number: u32, page: &Page) -> Result<()> {
        match self.slots.entry(number).or_insert(Slot::Zeros) {
            Slot::Memory(stored) => **stored = *page,
            Slot::Disk(file, offset) => file.write(*offset, page)?,
            slot if self.memory_bytes + PAGE_BYTES <= self.spill.memory_bytes => {
                *slot = Slot::Memory(Box::new(*page));
                self.memory_bytes += PAGE_BYTES;
            }
            slot => {
                let (file, end) = match &mut self.file {
                    Some(file) => file,
                    none => none.insert((Arc::new(self.spill.create()?), 0)),
                };
                file.write(*end, page)?;
                *slot = Slot::Disk(file.clone(), *end);
                *end += PAGE_BYTES as u64;
            }
        }
        Ok(())
    }

    /// Adds a page of zeros, which takes no space.
    pub(super) fn write_zeros(&mut self, number: u32) {
        let replaced = self.slots.insert(number, Slot::Zeros);
        self.release(replaced);
    }

    /// Frees the disk space of these pages. Reading them fails afterwards.
    pub(super) fn free_disk_space(&mut self, numbers: RangeInclusive<u32>) {
        let Some((file, _)) = &self.file else { return };
        let mut offsets = Vec::new();
        for (_, slot) in self.slots.range_mut(numbers) {
            if let Slot::Disk(_, offset) = *slot {
                offsets.push(offset);
                *slot = Slot::Released;
            }
        }
        offsets.sort_unstable();
        for run in offsets.chunk_by(|one, next| one + PAGE_BYTES as u64 == *next) {
            file.release(run.first().copied().unwrap_or(0), (run.len() * PAGE_BYTES) as u64);
        }
    }

    pub(super) fn remove(&mut self, number: u32) {
        let removed = self.slots.remove(&number);
        self.release(removed);
    }

    /// Removes the pages after the first `page_count`.
    pub(super) fn truncate(&mut self, page_count: u32) {
        while let Some(number) = self.next_after(page_count) {
            self.remove(number);
        }
    }
}
