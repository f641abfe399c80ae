//! Creates and opens segment logs. Opening a log finds its segments, validates every frame, and copies the content
//! of the newest segment to another one (S5, sync before trusting; S9, segment frames).
//!
//! A crash leaves at most one torn frame: the one being written. It can also leave a frame that is readable from
//! the page cache but never reached the disk. So before the log is used, the content of the newest segment is
//! written to another segment as a single frame, and synced. The old segment is untouched until then. A free
//! segment is reused for the copy only if the frame that freed it is known to be durable.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use raft::eraftpb::HardState;

use crate::core::SessionNotes;
use crate::error::{Error, Result};
use crate::log::fail_stop::FailStop;
use crate::log::files::{self, NumberFile, corrupt};
use crate::log::load::{Loaded, record_error};
use crate::log::lock::DirectoryLock;
use crate::log::open::NewLog;
use crate::log::options::{EngineLog, LogOptions};
use crate::log::pending_state::PendingState;
use crate::log::record::{self, Bounds, Fault, Meta};
use crate::log_state::LogState;
use crate::sys::direct_file::{IoThrottle, read_ahead, read_no_further};

use super::chain::{Chain, End, frames};
use super::entry_index::{EntryIndex, EntryLocations};
use super::frame::FrameHeader;
use super::frame_builder::FrameBuilder;
use super::pool::{self, Pool};
use super::reader::{Block, SegmentReader};
use super::replay::Replay;
use super::segment_file::SegmentFile;
use super::shared::{SegmentShared, header_of};
use super::walk::{Walk, fault};
use super::writer::{ActiveSegment, SegmentWriter};

/// Creates a log with one segment and one frame in the empty directory `fresh`. The log is durable on return.
pub(crate) fn create(
    fresh: &Path,
    options: &LogOptions,
    new: &NewLog,
    hard_state: &HardState,
    bounds: &Bounds,
) -> Result<()> {
    let state = LogState {
        identity: new.identity.clone(),
        hard_state: hard_state.clone(),
        cluster: new.cluster.clone(),
        snapshot: new.snapshot.clone(),
        first_index: bounds.first,
        prev_term: bounds.prev_term,
        last_index: bounds.last,
        terms: Vec::new(),
        bytes: 0,
    };
    let pending = PendingState::new(&Loaded { state, bounds: *bounds });
    let mut frame = FrameBuilder::default();
    let wrong = |fault: Fault| record_error(fresh, None, fault);
    small_records(&mut frame, &pending).map_err(wrong)?;
    let header = FrameHeader { generation: 1, first_of_segment: true, oldest: 1, ..header_of(&pending) };
    let limit = pool::size_limit(options.segment_size, options.disk_quota);
    let file = SegmentFile::create(fresh, 1, pool::first_size(limit, frame.len()), &IoThrottle::hurried())?;
    file.write_durably(&frame.seal(&header, 0).map_err(wrong)?.parts, 0)
}

fn small_records(frame: &mut FrameBuilder, pending: &PendingState) -> Result<(), Fault> {
    frame.begin();
    for meta in Meta::ALL {
        if let Some(value) = pending.encode(meta) {
            frame.small(meta, &value)?;
        }
    }
    Ok(())
}

/// A log that has been read and checked.
pub(crate) struct Found {
    pub loaded: Loaded,
    pub locations: EntryLocations,
    pub chain: Chain,
    pub end: End,
    pub session_notes: Option<SessionNotes>,
}

/// Reads the log in `log_dir`, starting at its oldest segment, and validates every frame. Ignores the bytes after
/// the last intact frame.
pub(crate) fn read(log_dir: &Path, write: bool, deep: bool) -> Result<Found> {
    replay(log_dir, write, Replay::new(deep))
}

fn replay(log_dir: &Path, write: bool, mut replay: Replay) -> Result<Found> {
    let chain = Chain::find(log_dir, SegmentFile::list(log_dir, write)?)?;
    let mut before: Option<(&SegmentFile, End)> = None;
    for link in &chain.links {
        if let Some((file, end)) = &before {
            let follows = link.first.before == end.crc
                && link.first.number > end.last.number
                && link.first.directory == end.last.directory;
            if !follows {
                return Err(fault(file, end.offset, format_args!("{}, but the log continues after it", end.why)));
            }
        }
        let newest = chain.links.last().is_some_and(|last| last.first.generation == link.first.generation);
        if !newest {
            // Startup waits for this entire segment to be read, so enable readahead. It would be wasted on the
            // newest segment, which is empty after its last frame, and on free segments, which hold no live data.
            read_ahead(link.file.file());
        }
        let end = frames(&link.file, |frame, offset| {
            let taken = replay.frame(frame, offset);
            taken.map_err(|fault| record_error(link.file.path(), None, at(offset, fault)))
        })?;
        let end = end.map_err(|why| fault(&link.file, 0, why))?;
        // From here on, the segment is read only for entries that a follower is missing.
        read_no_further(link.file.file());
        before = Some((&link.file, end));
    }
    let session_notes = replay.session_notes.take();
    let (loaded, locations) = replay.finish().map_err(|fault| record_error(log_dir, None, fault))?;
    let Some((_, end)) = before else { return Err(corrupt(log_dir, "it holds no segment")) };
    Ok(Found { loaded, locations, chain, end, session_notes })
}

fn at(offset: u64, fault: Fault) -> Fault {
    match fault {
        Fault::Damaged(what) => Fault::Damaged(format!("offset {offset}: {what}")),
        newer => newer,
    }
}

impl Found {
    fn newest(&self) -> Option<&SegmentFile> {
        self.chain.links.last().map(|link| &link.file)
    }

    /// Returns the number of the last commit.
    pub(crate) fn number(&self) -> u64 {
        self.loaded.bounds.number
    }

    /// Fails if the last intact frame is followed by anything more than one torn frame (S9, segment frames).
    fn must_end_here(&self, log_dir: &Path, durable: Option<u64>, search: bool) -> Result<()> {
        self.must_reach(log_dir, durable)?;
        match search {
            true => self.successor(log_dir)?.map_or(Ok(()), |(_, error)| Err(error)),
            false => Ok(()),
        }
    }

    /// Fails if the log ends before commit `durable`, which is known to have been synced.
    pub(crate) fn must_reach(&self, log_dir: &Path, durable: Option<u64>) -> Result<()> {
        let Some(durable) = durable.filter(|durable| *durable > self.number()) else { return Ok(()) };
        let what = format_args!("commit {durable} was durable here: writes have been lost");
        Err(self.ends_too_early(log_dir, what))
    }

    /// Searches for an intact later frame that the chain does not reach. Returns its number, and the error to
    /// report unless the frame turns out to be newly written.
    pub(crate) fn successor(&self, log_dir: &Path) -> Result<Option<(u64, Error)>> {
        let directory = self.end.last.directory;
        let tail = self.newest().map(|newest| (newest, self.end.offset));
        for (file, from) in tail.into_iter().chain(self.chain.free.iter().map(|file| (file, 0))) {
            if let Some((found, later)) = Walk::new(file).successor(from, directory, self.number())? {
                let path = file.path().display();
                let what = format_args!("commit {later} is at offset {found} of {path}");
                return Ok(Some((later, self.ends_too_early(log_dir, what))));
            }
        }
        Ok(None)
    }

    fn ends_too_early(&self, log_dir: &Path, what: std::fmt::Arguments<'_>) -> Error {
        let Some(newest) = self.newest() else { return corrupt(log_dir, "it holds no segment") };
        let (why, number) = (&self.end.why, self.number());
        fault(newest, self.end.offset, format_args!("{why}: the log ends at commit {number}, but {what}"))
    }
}

/// Runs every available integrity check. The caller must hold the directory lock.
pub(crate) fn check(log_dir: &Path) -> Result<LogState> {
    let found = read(log_dir, false, true)?;
    found.must_end_here(log_dir, NumberFile::newest(log_dir), true)?;
    Ok(found.loaded.state)
}

/// Opens the log in `directory`. The caller must hold the directory lock.
pub(crate) fn open(directory: &Path, options: &LogOptions, lock: Arc<DirectoryLock>) -> Result<EngineLog> {
    let log_dir = directory.join(files::LOG_DIR);
    // Read the clean-shutdown marker before any sync. If its page never reached the disk, it must not vouch for the
    // data.
    let marker = NumberFile::read(&NumberFile::clean(&log_dir));
    let durable = NumberFile::read(&NumberFile::durable(&log_dir)).max(marker);
    let mut checked = Replay::new(false);
    checked.session_notes = options.machine_applied.map(SessionNotes::new);
    let mut found = replay(&log_dir, true, checked)?;
    let session_notes = found.session_notes.take();
    options.must_own(directory, &found.loaded.state)?;
    let number = found.number();
    let clean = marker == Some(number);
    found.must_end_here(&log_dir, durable, !clean)?;
    for link in &found.chain.links {
        files::settle(link.file.file(), link.file.path(), false)?;
    }
    for path in [log_dir.as_path(), directory] {
        files::sync_directory(path)?;
    }
    files::sync_parent(directory)?;
    SegmentFile::remove_unfinished(&log_dir)?;

    let durable_file = NumberFile::open(NumberFile::durable(&log_dir))?;
    // The segments freed by the last frame can be reused only if one of the number files confirms that the frame
    // was synced.
    let known_durable = durable == Some(number);
    if let Some(start) = options.start {
        found.loaded.state.identity.past.begin(start);
    }
    let log = rewrite(&log_dir, options, found, known_durable)?;
    durable_file.write(log.pending.bounds.number)?;
    let shared = Arc::new(SegmentShared { index: log.index, log_dir, _lock: Arc::clone(&lock) });
    let mut pool = log.pool;
    log.free.into_iter().for_each(|file| pool.give(file));
    pool.clear_surplus();
    pool.prepare();
    let writer = SegmentWriter::new(shared.clone(), log.pending, durable_file, pool, log.tail);
    Ok(EngineLog {
        state: log.state,
        writer: Box::new(FailStop::new(writer, lock)),
        reader: Box::new(SegmentReader::new(shared)),
        clean,
        session_notes,
    })
}

/// A log whose newest segment has been rewritten and synced.
struct Rewritten {
    state: LogState,
    pending: PendingState,
    index: EntryIndex,
    tail: ActiveSegment,
    pool: Pool,
    /// Segments to return to the pool once the new frame's number is recorded in the `durable` file.
    free: Vec<Arc<SegmentFile>>,
}

/// Copies the live content of the newest segment to another segment, as a single frame (S5, sync before trusting).
/// The copy replaces the old segment in the chain.
fn rewrite(log_dir: &Path, options: &LogOptions, found: Found, known_durable: bool) -> Result<Rewritten> {
    let Found { loaded, mut locations, chain, .. } = found;
    let Chain { mut links, free } = chain;
    let Some(old) = links.pop() else { return Err(corrupt(log_dir, "it holds no segment")) };
    let Some(generation) = old.first.generation.checked_add(1) else {
        return Err(corrupt(log_dir, "it has run out of segment numbers"));
    };
    let mut pending = PendingState::new(&loaded);
    pending.bounds.number = pending.bounds.number.saturating_add(1);

    let mut frame = FrameBuilder::default();
    let wrong = |fault: Fault| record_error(old.file.path(), None, fault);
    small_records(&mut frame, &pending).map_err(wrong)?;
    let bounds = pending.bounds;
    let from = locations.begin_of(old.first.generation);
    if from <= bounds.first {
        frame.clear(from).map_err(wrong)?;
    } else {
        frame.cut(from).map_err(wrong)?;
    }
    let mut block = Block::new(u64::MAX);
    frame.entries(from..bounds.last.saturating_add(1), wrong, |index, out| {
        let location =
            locations.get(index).ok_or_else(|| wrong(Fault::Damaged(format!("entry {index} is missing"))))?;
        // This is a second read from disk, so verify the value again.
        let value = block.value(&old.file, location, index)?;
        let header = record::decode_entry_header(index, value).map_err(wrong)?;
        record::check_payload(&header, value).map_err(wrong)?;
        out.own().extend_from_slice(value);
        Ok::<(), Error>(())
    })?;
    let oldest = locations
        .get(bounds.first)
        .map_or(generation, |p| if p.segment < old.first.generation { p.segment } else { generation });
    let header = FrameHeader {
        generation,
        first_of_segment: true,
        before: old.first.before,
        oldest,
        previous: old.first.previous,
        ..header_of(&pending)
    };
    let sealed = frame.seal(&header, 0).map_err(wrong)?;

    let limit = pool::size_limit(options.segment_size, options.disk_quota);
    let all = || links.iter().map(|link| &link.file).chain(&free).chain(std::iter::once(&old.file));
    let next_slot = all().map(SegmentFile::slot).max().unwrap_or_default().saturating_add(1);
    let held = all().map(SegmentFile::len).fold(0, u64::saturating_add);
    let mut pool = Pool::new(log_dir, next_slot, held, limit, options.disk_quota);
    let mut free: Vec<Arc<SegmentFile>> = free.into_iter().map(Arc::new).collect();
    let needed = sealed.len;
    let fitting = free.iter().enumerate().filter(|(_, file)| known_durable && file.len() >= needed);
    let smallest = fitting.map(|(n, file)| (file.len(), n)).min();
    // This may exceed the quota, which is acceptable because the old segment is freed right afterwards.
    let mut make = || pool.make(needed.max(old.file.len().min(limit)));
    let file = match smallest {
        // The active segment cannot be freed, so a spare one for large frames is used only if the disk is full.
        Some((len, n)) if len / 4 > needed.max(limit) => make().unwrap_or_else(|_| free.swap_remove(n)),
        Some((_, n)) => free.swap_remove(n),
        None => make()?,
    };
    file.write_durably_in_parts(&sealed.parts, 0)?;

    locations.cut(from);
    let mut segments: BTreeMap<u32, Arc<SegmentFile>> = BTreeMap::new();
    for link in links {
        segments.insert(link.first.generation, Arc::new(link.file));
    }
    segments.insert(generation, file.clone());
    // Segments that were needed only by the old newest segment are free as well.
    let needed = segments.split_off(&oldest);
    free.extend(std::mem::replace(&mut segments, needed).into_values());
    for (_, at) in sealed.entries {
        locations.push(super::entry_index::EntryLocation { segment: generation, offset: *at });
    }
    free.push(Arc::new(old.file));
    let tail = ActiveSegment { file, generation, previous: header.previous, offset: sealed.len, crc: sealed.crc };
    Ok(Rewritten { state: loaded.state, pending, index: EntryIndex::new(locations, segments), tail, pool, free })
}
