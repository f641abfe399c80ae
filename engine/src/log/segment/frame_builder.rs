//! Encodes frames. The records are appended first; the header and its CRC are filled in last.

use crate::checksum;
use crate::log::record::{Fault, Meta};
use crate::sys::direct_file::PAGE;

use super::frame::{
    CRC_AT, FIRST_OF_SEGMENT, FORMAT, FrameHeader, HEADER, KIND_CLEAR, KIND_CUT, KIND_ENTRIES, MAGIC, RECORD_HEADER,
    crc_of, padding,
};
use super::pieces::Pieces;

/// Builds frames one at a time, reusing its buffers.
#[derive(Debug, Default)]
pub(crate) struct FrameBuilder {
    bytes: Pieces,
    /// The log index and frame offset of each entry, in insertion order.
    entries: Vec<(u64, u32)>,
}

impl FrameBuilder {
    /// The most buffer capacity, in bytes, that is retained between frames.
    const KEPT: usize = 4 << 20;

    pub(crate) fn begin(&mut self) {
        self.forget();
        self.bytes.own().resize(HEADER, 0);
    }

    /// Clears the builder, releasing its references to the data of the last frame.
    pub(crate) fn forget(&mut self) {
        self.entries.clear();
        self.entries.shrink_to(Self::KEPT / 16);
        self.bytes.clear(Self::KEPT);
    }

    fn open(&mut self, kind: u8) -> Record {
        let record = Record { header: self.bytes.own().len(), start: self.bytes.len() };
        self.bytes.own().extend_from_slice(&[kind, 0, 0, 0, 0, 0, 0, 0]);
        record
    }

    /// Completes a record. Returns `None` if the record is too large for the format.
    fn close(&mut self, record: Record) -> Option<()> {
        let len = self.bytes.len().checked_sub(record.start)?.checked_sub(RECORD_HEADER)?;
        let own = self.bytes.own();
        let field = own.get_mut(record.header.checked_add(4)?..record.header.checked_add(RECORD_HEADER)?)?;
        field.copy_from_slice(&u32::try_from(len).ok()?.to_le_bytes());
        own.resize(own.len().checked_add(padding(len))?, 0);
        Some(())
    }

    fn too_large<T>() -> Result<T, Fault> {
        Err(Fault::Damaged("it is larger than 4 GiB".into()))
    }

    pub(crate) fn small(&mut self, meta: Meta, value: &[u8]) -> Result<(), Fault> {
        let record = self.open(meta as u8);
        self.bytes.own().extend_from_slice(value);
        self.close(record).map_or_else(Self::too_large, Ok)
    }

    pub(crate) fn clear(&mut self, next: u64) -> Result<(), Fault> {
        self.index(KIND_CLEAR, next)
    }

    pub(crate) fn cut(&mut self, from: u64) -> Result<(), Fault> {
        self.index(KIND_CUT, from)
    }

    fn index(&mut self, kind: u8, index: u64) -> Result<(), Fault> {
        let record = self.open(kind);
        self.bytes.own().extend_from_slice(&index.to_le_bytes());
        self.close(record).map_or_else(Self::too_large, Ok)
    }

    /// Adds a record of entries. `append` appends each entry's value to the buffer that it receives. `too_large`
    /// builds the error for entries that exceed the format's limits.
    pub(crate) fn entries<E>(
        &mut self,
        indexes: impl IntoIterator<Item = u64>,
        too_large: impl Fn(Fault) -> E,
        mut append: impl FnMut(u64, &mut Pieces) -> Result<(), E>,
    ) -> Result<(), E> {
        let record = self.open(KIND_ENTRIES);
        for index in indexes {
            let Ok(at) = u32::try_from(self.bytes.len()) else { return Self::too_large().map_err(too_large) };
            append(index, &mut self.bytes)?;
            self.entries.push((index, at));
        }
        self.close(record).map_or_else(|| Self::too_large().map_err(too_large), Ok)
    }

    /// Returns the number of bytes of the frame so far.
    pub(crate) fn len(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Finishes the frame for writing at file offset `at`. Returns the frame with its CRC and entry offsets.
    pub(crate) fn seal(&mut self, header: &FrameHeader, at: u64) -> Result<Sealed<'_>, Fault> {
        let Ok(body) = u32::try_from(self.bytes.len().saturating_sub(HEADER)) else { return Self::too_large() };
        let mut head = Vec::with_capacity(HEADER);
        let FrameHeader { generation, first_of_segment, number, directory, before, .. } = *header;
        for word in [MAGIC, generation, 0, body] {
            head.extend_from_slice(&word.to_le_bytes());
        }
        for word in [number, directory] {
            head.extend_from_slice(&word.to_le_bytes());
        }
        head.extend_from_slice(&before.to_le_bytes());
        head.extend_from_slice(&[FORMAT, if first_of_segment { FIRST_OF_SEGMENT } else { 0 }, 0, 0]);
        for word in [header.term, header.vote, header.commit, header.first, header.prev_term, header.last] {
            head.extend_from_slice(&word.to_le_bytes());
        }
        for word in [header.oldest, header.previous] {
            head.extend_from_slice(&word.to_le_bytes());
        }
        if let Some(place) = self.bytes.own().get_mut(..HEADER).filter(|_| head.len() == HEADER) {
            place.copy_from_slice(&head);
        }
        let parts = self.bytes.parts();
        let crc = match parts.split_first() {
            Some((first, rest)) => rest.iter().fold(crc_of(first), |crc, part| checksum::crc32c_append(crc, part)),
            None => 0,
        };
        drop(parts);
        let len = self.bytes.len();
        let own = self.bytes.own();
        if let Some(place) = own.get_mut(CRC_AT..CRC_AT + 4) {
            place.copy_from_slice(&crc.to_le_bytes());
        }
        own.resize(own.len().saturating_add(rest_of_page(at, len)), 0);
        Ok(Sealed { len: len as u64, parts: self.bytes.parts(), crc, entries: &self.entries })
    }
}

/// A record that is being written.
#[derive(Clone, Copy)]
struct Record {
    /// The offset of the record's header in the copied bytes (`Pieces::own`).
    header: usize,
    /// The offset of the record in the frame.
    start: usize,
}

/// Returns the number of zeros to write after a frame of `len` bytes at offset `at`. The first frame to reach a
/// page is padded to the end of that page, so the kernel does not have to read the page from disk before writing
/// it. A frame that ends in the same page as its predecessor needs no padding.
fn rest_of_page(at: u64, len: usize) -> usize {
    let into = usize::try_from(at % PAGE as u64).unwrap_or_default();
    let end = into.saturating_add(len);
    if into > 0 && end <= PAGE {
        return 0;
    }
    end.next_multiple_of(PAGE).saturating_sub(end)
}

/// A frame ready to be written.
#[derive(Clone, Debug)]
pub(crate) struct Sealed<'b> {
    /// The size of the frame in bytes.
    pub len: u64,
    /// The frame, followed by its zero padding.
    pub parts: Vec<&'b [u8]>,
    pub crc: u32,
    /// The log index and frame offset of each entry.
    pub entries: &'b [(u64, u32)],
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Sealed<'_> {
        /// The frame in one piece.
        pub(crate) fn bytes(&self) -> Vec<u8> {
            let mut bytes = self.parts.concat();
            bytes.truncate(usize::try_from(self.len).unwrap());
            bytes
        }
    }

    #[test]
    fn a_frame_that_reaches_a_new_page_fills_it() {
        for (at, len, zeros) in [
            (0, 96, 4000),        // the first of a segment
            (96, 304, 0),         // within the page of the frame before
            (4000, 96, 0),        // to the last byte of the page
            (4000, 97, 4095),     // one byte into the next page
            (8192, 4096, 0),      // a page of its own
            (8192, 4097, 4095),   // and one byte more
            (100, 1 << 20, 3996), // many pages
        ] {
            assert_eq!(rest_of_page(at, len), zeros, "{len} bytes at {at}");
            assert!(zeros == 0 || (at + (len + zeros) as u64).is_multiple_of(PAGE as u64));
        }
    }
}
