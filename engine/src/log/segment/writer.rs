//! The writer of the segment log. Each batch becomes one frame, with one write and one sync.
//!
//! Invariants: a frame never spans segments. The first frame of a segment contains all small records, so the log
//! can be read starting at any segment. A segment returns to the pool only after the frame that frees it is
//! durable.

use std::sync::Arc;

use crate::error::{Error, ErrorCode, Result};
use crate::log::fail_stop::{Failure, Store};
use crate::log::files::{self, NumberFile, contradiction};
use crate::log::pending_state::{PendingState, Step};
use crate::log::record::{Fault, Meta};
use crate::log_state::LogWrite;

use super::entry_index::Change;
use super::frame::FrameHeader;
use super::frame_builder::FrameBuilder;
use super::pool::Pool;
use super::segment_file::SegmentFile;
use super::shared::SegmentShared;

/// The segment being written, and the position of the next frame.
#[derive(Clone, Debug)]
pub(crate) struct ActiveSegment {
    pub file: Arc<SegmentFile>,
    pub generation: u32,
    pub previous: u32,
    /// The offset of the next frame, just past the last one.
    pub offset: u64,
    /// CRC of the last frame.
    pub crc: u32,
}

/// Where a frame goes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Placement {
    /// After the last one, or into any ready segment if it does not fit there.
    Next,
    /// Into a new file. No older file is written again.
    UnusedSegment,
}

pub(crate) struct SegmentWriter {
    /// The pool is dropped before `shared`, so that its threads end while the directory is still
    /// locked.
    pool: Pool,
    shared: Arc<SegmentShared>,
    /// The state of the log on the disk.
    state: PendingState,
    durable: NumberFile,
    tail: ActiveSegment,
    frame: FrameBuilder,
    /// The generation of the segment that the last seal began, or 0.
    sealed_generation: u32,
}

impl SegmentWriter {
    pub(crate) fn new(
        shared: Arc<SegmentShared>,
        state: PendingState,
        durable: NumberFile,
        pool: Pool,
        tail: ActiveSegment,
    ) -> Self {
        SegmentWriter { shared, state, durable, pool, tail, frame: FrameBuilder::default(), sealed_generation: 0 }
    }

    fn contradiction(&self, what: impl std::fmt::Display) -> Error {
        contradiction(&self.shared.log_dir, what)
    }

    /// Encodes the records of a frame. If `all` is set, includes every small record, even unchanged ones.
    fn encode(
        &mut self,
        writes: &[LogWrite],
        steps: &[Vec<Step>],
        pending: &PendingState,
        all: bool,
    ) -> Result<(), Fault> {
        self.frame.begin();
        for meta in Meta::ALL.into_iter().filter(|meta| all || pending.changed().any(|changed| changed == *meta)) {
            if let Some(value) = pending.encode(meta) {
                self.frame.small(meta, &value)?;
            }
        }
        for (write, steps) in writes.iter().zip(steps) {
            for step in steps {
                match step {
                    Step::Clear => {
                        self.frame.clear(write.snapshot.as_ref().map_or(1, |s| s.index.saturating_add(1)))?
                    }
                    Step::Delete { from, .. } => self.frame.cut(*from)?,
                    Step::Append => {
                        let entries = || write.entries.iter().flat_map(|entries| entries.iter());
                        let mut queue = entries();
                        self.frame.entries(
                            entries().map(|entry| entry.index),
                            |fault| fault,
                            |_, out| queue.next().map_or(Ok(()), |entry| out.entry(entry)),
                        )?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the oldest segment that is still needed once the frame of `generation` is durable.
    fn oldest(&self, pending: &PendingState, appended: Option<u64>, generation: u32) -> u32 {
        let bounds = &pending.bounds;
        if bounds.first > bounds.last || appended.is_some_and(|from| from <= bounds.first) {
            return generation;
        }
        self.shared.index.location(bounds.first).map_or(generation, |location| location.segment)
    }

    /// Rolls over to a new segment for the encoded frame.
    fn roll(&mut self, placement: Placement, reserve: bool) -> Result<ActiveSegment, Failure> {
        let Some(generation) = self.tail.generation.checked_add(1) else {
            return Err(Failure::Broken(Error::storage(
                ErrorCode::Internal,
                &self.shared.log_dir,
                "the log has run out of segment numbers; let the node join again under a new id, with an empty directory",
            )));
        };
        let file = match placement {
            Placement::Next => self.pool.take(self.frame.len(), reserve)?,
            Placement::UnusedSegment => self.pool.start_afresh(self.frame.len()).map_err(Failure::Refused)?,
        };
        Ok(ActiveSegment { file, generation, previous: self.tail.generation, offset: 0, crc: self.tail.crc })
    }

    fn write_frame(&mut self, writes: &[LogWrite], placement: Placement) -> Result<(), Failure> {
        let mut pending = self.state.clone();
        let steps: Result<Vec<Vec<Step>>, String> = writes.iter().map(|write| pending.take(write)).collect();
        let steps = steps.map_err(|what| self.contradiction(what))?;
        pending.settle().map_err(|what| self.contradiction(what))?;
        pending.bounds.floor = pending.bounds.first;
        pending.bounds.number = pending.bounds.number.saturating_add(1);

        let contradicts = |fault| format!("{fault:?}");
        self.encode(writes, &steps, &pending, false).map_err(|fault| self.contradiction(contradicts(fault)))?;
        let appends = steps.iter().flatten().any(|step| *step == Step::Append);
        // A segment that was made for one large frame has less than a block left. A small frame in that block would keep
        // the whole segment from being freed.
        let fits = self.tail.offset.saturating_add(self.frame.len().max(4096)) <= self.tail.file.len();
        let mut tail = if fits && placement == Placement::Next {
            self.tail.clone()
        } else {
            self.encode(writes, &steps, &pending, true).map_err(|fault| self.contradiction(contradicts(fault)))?;
            self.roll(placement, appends)?
        };
        let appended = writes.iter().filter_map(|w| w.entries.as_ref()?.first()).map(|entry| entry.index).min();
        let header = FrameHeader {
            generation: tail.generation,
            first_of_segment: tail.offset == 0,
            before: tail.crc,
            oldest: self.oldest(&pending, appended, tail.generation),
            previous: tail.previous,
            ..super::shared::header_of(&pending)
        };
        let sealed = self
            .frame
            .seal(&header, tail.offset)
            .map_err(|fault| contradiction(&self.shared.log_dir, contradicts(fault)))?;
        let Ok(offset) = u32::try_from(tail.offset) else {
            return Err(Failure::Broken(self.contradiction("a segment of more than 4 GiB")));
        };
        tail.file.write_durably(&sealed.parts, tail.offset)?;

        tail.offset = tail.offset.saturating_add(sealed.len);
        tail.crc = sealed.crc;
        let free = self.shared.index.apply(&Change {
            generation: tail.generation,
            file: &tail.file,
            offset,
            entries: sealed.entries,
            first: pending.bounds.first,
            last: pending.bounds.last,
            oldest: header.oldest,
        });
        self.frame.forget();
        self.tail = tail;
        pending.all_stored();
        self.state = pending;
        // Record the number after the frame is synced. It needs no sync of its own, because the commit that it
        // refers to is already durable (S8, LMDB pages are checked).
        self.durable.write(self.state.bounds.number).map_err(files::outcome_unknown)?;
        free.into_iter().for_each(|file| self.pool.give(file));
        self.pool.clear_surplus();
        if self.tail.offset > self.tail.file.len() / 2 {
            self.pool.hurry();
        }
        Ok(())
    }
}

impl Store for SegmentWriter {
    fn undeleted_bytes(&self) -> u64 {
        self.pool.undeleted
    }

    fn commit(&mut self, writes: &[LogWrite]) -> Result<(), Failure> {
        self.write_frame(writes, Placement::Next)
    }

    /// Any of the present segments may have old bytes behind its last frame, so all of them must go.
    fn seal(&mut self) -> Result<u64, Failure> {
        self.write_frame(&[], Placement::UnusedSegment)?;
        self.sealed_generation = self.tail.generation;
        Ok(self.state.bounds.last)
    }

    fn purge(&mut self) -> Result<(), Failure> {
        if self.shared.index.segment_below(self.sealed_generation).is_some() {
            let what = "the sealed segments still have entries that are not compacted";
            return Err(Failure::Refused(Error::storage(ErrorCode::Internal, &self.shared.log_dir, what)));
        }
        self.pool.delete_surplus_durably().map_err(Failure::Refused)
    }

    fn mark_clean(&mut self) -> Result<()> {
        files::mark_clean(&self.shared.log_dir, self.state.bounds.number)
    }
}
