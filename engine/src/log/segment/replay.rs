//! Reconstructs the state of a segment log by replaying its frames in write order.
//!
//! Invariants checked here: each frame's header is consistent with its records and with the preceding frames.
//! Entries are contiguous. Entry terms never decrease, nor do the term and commit index of the hard state.

use std::collections::VecDeque;

use raft::eraftpb::HardState;

use crate::core::SessionNotes;
use crate::log::load::{self, Loaded};
use crate::log::record::{self, Bounds, Fault, SmallRecords, damaged};
use crate::log_state::LogState;

use super::entry_index::{EntryLocation, EntryLocations};
use super::frame::{Frame, FrameHeader, HEADER, Record, records};

#[derive(Default)]
pub(crate) struct Replay {
    /// Whether to also verify the payload checksum of each entry.
    deep: bool,
    /// Whether compacted entries stay in `locations`, for as long as their frames have been read.
    keeps_compacted: bool,
    pub(super) small: SmallRecords,
    pub(super) locations: EntryLocations,
    /// The data size in bytes of each entry in `locations`.
    sizes: VecDeque<u32>,
    /// (index, term) at which each term begins, covering at least all of `locations`.
    pub(super) terms: Vec<(u64, u64)>,
    pub(super) last: Option<FrameHeader>,
    /// Collects notes on session entries, if the caller asked for them.
    pub(crate) session_notes: Option<SessionNotes>,
}

impl Replay {
    pub(crate) fn new(deep: bool) -> Self {
        Replay { deep, ..Replay::default() }
    }

    pub(super) fn keeping_compacted() -> Self {
        Replay { keeps_compacted: true, ..Replay::default() }
    }

    /// Applies the frame found at `offset` in its segment.
    pub(crate) fn frame(&mut self, frame: &Frame<'_>, offset: u64) -> Result<(), Fault> {
        let header = frame.header;
        // The first frame may continue from earlier entries that we know nothing about.
        let mut known = self.last.is_some();
        let body_at = offset.saturating_add(HEADER as u64);
        for record in records(frame.body) {
            match record? {
                Record::Small(meta, value) => self.small.decode(meta, value)?,
                Record::Clear(next) => {
                    self.cut(0);
                    self.cut(next);
                    known = true;
                }
                Record::Cut(from) => {
                    self.cut(from);
                    known = true;
                }
                Record::Entries(block, at) => {
                    self.entries(block, body_at.saturating_add(at as u64), header.generation, &mut known)?;
                }
            }
        }
        if !known {
            self.cut(header.last.saturating_add(1));
        }
        self.follows(&header)?;
        if !self.keeps_compacted {
            let gone = header.first.saturating_sub(self.locations.first());
            self.sizes.drain(..usize::try_from(gone).unwrap_or(usize::MAX).min(self.sizes.len()));
            self.locations.drop_below(header.first);
        }
        self.last = Some(header);
        Ok(())
    }

    fn follows(&self, header: &FrameHeader) -> Result<(), Fault> {
        if self.locations.next() != header.last.saturating_add(1) {
            return damaged(format!(
                "the frame says that entry {} is the last, but it is {}",
                header.last,
                self.locations.next().saturating_sub(1)
            ));
        }
        if self.last.is_some_and(|old| {
            header.term < old.term
                || header.commit < old.commit
                || header.first < old.first
                || header.oldest < old.oldest
        }) {
            return damaged("the frame is older than the previous one");
        }
        Ok(())
    }

    fn cut(&mut self, index: u64) {
        self.locations.cut(index);
        self.sizes.truncate(self.locations.len());
        self.terms.retain(|(begin, _)| *begin < index);
        if let Some(notes) = &mut self.session_notes {
            notes.cut(index);
        }
    }

    fn entries(&mut self, block: &[u8], at: u64, segment: u32, known: &mut bool) -> Result<(), Fault> {
        let mut rest = block;
        while !rest.is_empty() {
            let Some(index) = record::stored_index(rest) else { return damaged("an entry is truncated") };
            let header = record::decode_entry_header(index, rest)?;
            let split = usize::try_from(header.value_len()).ok().and_then(|len| rest.split_at_checked(len));
            let Some((value, behind)) = split else { return damaged(format!("entry {index} is truncated")) };
            if self.deep {
                record::check_payload(&header, value)?;
            }
            if !*known {
                self.cut(index);
                *known = true;
            }
            if index != self.locations.next() {
                return damaged(format!("found entry {index} instead of entry {}", self.locations.next()));
            }
            let term = self.terms.last().map_or(0, |(_, term)| *term);
            if header.term < term {
                return damaged(format!(
                    "the term {} of entry {index} is below that of the previous entry",
                    header.term
                ));
            }
            if header.term > term || self.terms.is_empty() {
                self.terms.push((index, header.term));
            }
            let offset = at.saturating_add((block.len() - rest.len()) as u64);
            let Ok(offset) = u32::try_from(offset) else { return damaged("a segment of more than 4 GiB") };
            self.locations.push(EntryLocation { segment, offset });
            self.sizes.push_back(header.data_len);
            if let Some(notes) = &mut self.session_notes {
                let (context, data) = record::payload(&header, value);
                notes.add(index, header.entry_type.into(), context, data);
            }
            rest = behind;
        }
        Ok(())
    }

    /// Returns the state of the log after the last frame, and the locations of its entries.
    pub(crate) fn finish(self) -> Result<(Loaded, EntryLocations), Fault> {
        let (Some(header), Some(identity), Some(cluster)) = (self.last, self.small.identity, self.small.cluster) else {
            return damaged("one of the log's own records is missing");
        };
        if u128::from(header.directory) != identity.directory.0 & u128::from(u64::MAX) {
            return damaged("the frames belong to a different directory than the identity record");
        }
        let held = self.locations.first();
        if held > header.first && header.first <= header.last {
            return damaged(format!("entry {} is missing", header.first));
        }
        let mut terms = self.terms;
        let begun = terms.partition_point(|(begin, _)| *begin <= header.first);
        terms.drain(..begun.saturating_sub(1));
        if let Some(run) = terms.first_mut() {
            run.0 = run.0.max(header.first);
        }
        if header.first > header.last {
            terms.clear();
        }
        let state = LogState {
            identity,
            hard_state: HardState { term: header.term, vote: header.vote, commit: header.commit },
            cluster,
            snapshot: self.small.snapshot,
            first_index: header.first,
            prev_term: header.prev_term,
            last_index: header.last,
            terms,
            bytes: self.sizes.iter().map(|size| u64::from(*size)).sum(),
        };
        if !load::is_consistent(&state) {
            return damaged("commit index, snapshot and entries contradict each other");
        }
        let bounds = Bounds {
            number: header.number,
            first: header.first,
            prev_term: header.prev_term,
            last: header.last,
            floor: header.first,
        };
        Ok((Loaded { state, bounds }, self.locations))
    }
}
