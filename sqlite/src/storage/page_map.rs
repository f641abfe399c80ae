//! Changed pages, in memory up to a budget and then on disk.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use super::error::Result;
use super::page::{Page, PAGE_BYTES};
use super::scratch::Spill;

enum Slot {
    Zeros,
    Memory(Box<Page>),
    Disk(Arc<File>, u64),
}

pub(super) struct PageMap {
    slots: BTreeMap<u32, Slot>,
    spill: Spill,
    /// The size of the pages in memory.
    memory_bytes: usize,
    /// The file for further pages, and the offset of the next one.
    file: Option<(Arc<File>, u64)>,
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

    /// Returns the lowest page number above this one.
    pub(super) fn next_after(&self, number: u32) -> Option<u32> {
        self.slots.range(number.checked_add(1)?..).next().map(|(number, _)| *number)
    }

    /// Returns whether the map has the page.
    pub(super) fn read(&self, number: u32, page: &mut Page) -> Result<bool> {
        match self.slots.get(&number) {
            None => return Ok(false),
            Some(Slot::Zeros) => page.fill(0),
            Some(Slot::Memory(stored)) => *page = **stored,
            Some(Slot::Disk(file, offset)) => file.read_exact_at(page, *offset)?,
        }
        Ok(true)
    }

    pub(super) fn write(&mut self, number: u32, page: &Page) -> Result<()> {
        match self.slots.entry(number).or_insert(Slot::Zeros) {
            Slot::Memory(stored) => **stored = *page,
            Slot::Disk(file, offset) => file.write_all_at(page, *offset)?,
            slot if self.memory_bytes + PAGE_BYTES <= self.spill.memory_bytes => {
                *slot = Slot::Memory(Box::new(*page));
                self.memory_bytes += PAGE_BYTES;
            }
            slot => {
                let (file, end) = match &mut self.file {
                    Some(file) => file,
                    none => none.insert((Arc::new(self.spill.create()?), 0)),
                };
                file.write_all_at(page, *end)?;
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
