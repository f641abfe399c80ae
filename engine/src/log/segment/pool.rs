//! The pool of segments that are ready for use. Recycled segments are used first. New ones are preallocated on a
//! background thread.
//!
//! Invariants:
//!
//! - A write that appends entries leaves one ready segment in reserve, so the log can still be compacted when the
//!   disk is full or the quota is reached.
//! - A segment that a reader still holds is never handed out.
//! - The pool is bounded. Surplus segments are deleted on a background thread.
//! - If a frame fits in no ready segment and there is no space for a new one, ready segments are deleted to make
//!   room.
//! - A write is rejected before anything is written, and the rejection changes nothing.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use crate::error::{Error, ErrorCode, Result};
use crate::log::fail_stop::Failure;
use crate::log::files::{RAISE_QUOTA, sync_directory};
use crate::sys::direct_file::IoThrottle;
use crate::sys::open_files::is_unlinked;
use crate::sys::removal::give_back;
use crate::sys::space::disk_space;
use crate::sys::threads;

use super::segment_file::SegmentFile;

/// The size of a log's first segments. Later segments are a quarter of the log's size, up to `segment_size`. In a
/// large log they are 1/128 of its size.
const FIRST_SIZE: u64 = 1 << 20;
const SMALLEST_SIZE: u64 = 64 << 10;
const LARGEST_SIZE: u64 = 1 << 30;
/// Once a log has this many segments, new ones grow beyond `segment_size`.
const SEGMENTS: u64 = 128;
/// The maximum size that segments grow to in a large log. It is capped because the newest segment is loaded into
/// memory at every open.
const LARGEST_GROWN: u64 = 256 << 20;
/// The usual limit on ready segments. If the log fills more segments than this between compactions, it will need
/// them again, so the pool keeps up to `MOST_EVER`. With large frames the pool keeps only as many as the log fills,
/// because such segments are large and quick to create.
const MOST: usize = 6;
const MOST_EVER: usize = 64;
/// The number of preallocated segments: one to use and one in reserve.
const AHEAD: usize = 2;
/// Frames of at least this size are limited by disk bandwidth, so their segments are allocated but not zero-filled.
/// Zero-filling would double the bytes written and save little per frame. (Measured: it halves the throughput of 16
/// KiB commands while the log grows.)
const LARGE_FRAME: u64 = 512 << 10;
/// A segment holds many frames smaller than this, and each is much slower to write if the segment is only
/// allocated. For such frames, the log waits once for the entire segment to be zero-filled.
const SMALL_FRAME: u64 = 64 << 10;

/// A new segment takes at most this fraction of the free space, and so do all ready segments beyond `AHEAD`. A snapshot
/// cannot use the space in a segment, and compaction frees only whole ones.
const FREE_PER_SEGMENT_BYTE: u64 = 32;

/// Whether a segment of `size` bytes is too large to keep unused, given the disk's free and total bytes.
fn is_oversized(size: u64, space: Option<(u64, u64)>) -> bool {
    space.is_some_and(|(free, _)| size > FIRST_SIZE.max(free / (FREE_PER_SEGMENT_BYTE / 2)))
}

/// Returns the segment size limit: the requested size (64 KiB to 1 GiB), reduced so that at least eight segments
/// fit in the quota.
pub(crate) fn size_limit(segment_size: u64, quota: Option<u64>) -> u64 {
    let wished = segment_size.clamp(SMALLEST_SIZE, LARGEST_SIZE);
    quota.map_or(wished, |quota| wished.min(quota / 8).max(SMALLEST_SIZE)) & !4095
}

/// Returns the size in bytes of a new log's first segment.
pub(crate) fn first_size(limit: u64, needed: u64) -> u64 {
    FIRST_SIZE.min(limit).max(needed.next_multiple_of(4096))
}

/// A background I/O thread, and the throttle that controls its speed.
type Paced<T> = (JoinHandle<T>, Arc<IoThrottle>);

pub(crate) struct Pool {
    log_dir: PathBuf,
    ready: VecDeque<Arc<SegmentFile>>,
    making: Option<Paced<Result<SegmentFile>>>,
    /// Surplus segments. They are deleted in the background so that log writes do not wait.
    surplus: Vec<Arc<SegmentFile>>,
    deleting: Option<Paced<(u64, u64)>>,
    next_slot: u64,
    /// The segments in lower slots are deleted instead of reused (S58, erasure).
    first_reusable_slot: u64,
    /// `taken` counts the segments taken since any were last returned. `span` is the peak count between two
    /// compactions, plus a small margin. It decreases by one for each compaction cycle that used less than half of
    /// it.
    taken: usize,
    span: usize,
    /// The size of the frame for which the last segment was taken. Ready segments smaller than this are assumed to
    /// be too small for the following frames as well.
    needed: u64,
    /// Bytes of all segments in the directory, except those that are being deleted.
    held: u64,
    /// Bytes of the segments that are being deleted.
    leaving: u64,
    /// The bytes of the segments that could not be deleted.
    pub(super) undeleted: u64,
    limit: u64,
    quota: Option<u64>,
}

impl Pool {
    /// Creates a pool with no ready segments. The directory already contains `held` bytes of segments, in slots
    /// below `next_slot`.
    pub(crate) fn new(log_dir: &Path, next_slot: u64, held: u64, limit: u64, quota: Option<u64>) -> Self {
        Pool {
            log_dir: log_dir.to_path_buf(),
            ready: VecDeque::new(),
            making: None,
            surplus: Vec::new(),
            deleting: None,
            next_slot,
            first_reusable_slot: 0,
            taken: 0,
            span: 0,
            needed: 0,
            held,
            leaving: 0,
            undeleted: 0,
            limit,
            quota,
        }
    }

    /// Takes a segment for a frame of `needed` bytes. If `reserve` is set, another segment is left ready.
    pub(crate) fn take(&mut self, needed: u64, reserve: bool) -> Result<Arc<SegmentFile>, Failure> {
        self.needed = needed;
        let keep = usize::from(reserve);
        self.forget_deleted();
        if self.usable(needed).is_none() || self.ready.len() <= keep {
            self.finish_making();
            self.forget_deleted();
        }
        let recycled = self.usable(needed).filter(|_| self.ready.len() > keep).and_then(|n| self.ready.remove(n));
        let file = match recycled {
            Some(file) => file,
            None => self.grow(needed, reserve).map_err(|error| match error.code {
                ErrorCode::DiskFull => Failure::Refused(error),
                _ => Failure::Broken(error),
            })?,
        };
        self.taken = self.taken.saturating_add(1);
        let space = disk_space(&self.log_dir);
        if is_oversized(needed, space) {
            // A short disk gets no spare segment for another frame like this one.
            self.needed = 0;
        }
        self.let_go(space);
        self.prepare();
        Ok(file)
    }

    /// Creates a segment for a frame of `needed` bytes, and reuses no older one from now on. If there is no room for it,
    /// the reserve stays.
    pub(crate) fn start_afresh(&mut self, needed: u64) -> Result<Arc<SegmentFile>> {
        self.finish_making();
        self.needed = needed;
        self.give_up_ready(1);
        let size = self.next_size();
        if self.may_grow(size).is_err() {
            self.finish_deleting();
            self.may_grow(size)?;
        }

        let file = self.make(size)?;
        self.first_reusable_slot = file.slot();
        self.give_up_ready(0);
        self.prepare();
        Ok(file)
    }

    fn give_up_ready(&mut self, keep: usize) {
        for file in self.ready.split_off(keep.min(self.ready.len())) {
            self.give_up(file);
        }
    }

    /// Deletes the surplus segments, and returns once they cannot come back.
    pub(crate) fn delete_surplus_durably(&mut self) -> Result<()> {
        self.finish_deleting();
        self.prepare();
        if self.undeleted > 0 {
            let what =
                "old segments could not be deleted; check the permissions of this directory, and restart the node";
            return Err(Error::storage(ErrorCode::Storage, &self.log_dir, what));
        }
        sync_directory(&self.log_dir)
    }

    /// Drops the ready segments that another program has deleted. They hold no data, but a write to one would stop the
    /// node (S51, own files).
    fn forget_deleted(&mut self) {
        let held = &mut self.held;
        self.ready.retain(|file| {
            let is_deleted = is_unlinked(file.file(), file.path()).unwrap_or(false);
            if is_deleted {
                *held = held.saturating_sub(file.len());
            }
            !is_deleted
        });
    }

    /// Returns the size of the next new segment. A small log gets small segments, to limit wasted space. The
    /// segment is always large enough for a frame of `needed` bytes.
    fn next_size(&self) -> u64 {
        let ready = self.ready.iter().map(|file| file.len()).fold(0, u64::saturating_add);
        let live = self.held.saturating_sub(ready);
        let wished = (live / 4).next_multiple_of(4096);
        let least = self.needed.next_multiple_of(4096);
        let affordable = disk_space(&self.log_dir).map_or(u64::MAX, |(free, _)| (free / FREE_PER_SEGMENT_BYTE) & !4095);
        wished.clamp(FIRST_SIZE.min(self.limit), self.most_bytes(live)).min(affordable.max(SMALLEST_SIZE)).max(least)
    }

    /// Returns the maximum size of a new segment. Each segment uses a file descriptor, so a log that has to grow as
    /// large as a large state gets bigger segments instead of thousands of them.
    fn most_bytes(&self, live: u64) -> u64 {
        self.limit.max((live / SEGMENTS).next_multiple_of(4096).min(LARGEST_GROWN))
    }

    /// Returns the number of ready segments that are smaller than `needed`.
    fn too_small(&self) -> usize {
        self.ready.iter().filter(|file| file.len() < self.needed).count()
    }

    /// Whether enough segments are ready, including at least one that fits a frame of `needed` bytes. The others
    /// may be smaller, because writes that free space are small.
    fn is_ahead(&self) -> bool {
        self.ready.len() >= AHEAD.max(self.too_small().saturating_add(1))
    }

    fn grow(&mut self, needed: u64, reserve: bool) -> Result<Arc<SegmentFile>> {
        let size = self.next_size();
        if self.may_grow(size).is_err() {
            // Free space by finishing pending deletions first, then by deleting ready segments that are too small.
            self.finish_deleting();
            self.make_room(self.lack(size, disk_space(&self.log_dir)), needed, reserve);
            self.may_grow(size)?;
        }
        // The log has to wait for this segment.
        self.make_at(size, &if needed < SMALL_FRAME { IoThrottle::hurried() } else { IoThrottle::least() })
    }

    /// Creates a segment immediately, ignoring the quota.
    pub(crate) fn make(&mut self, size: u64) -> Result<Arc<SegmentFile>> {
        self.make_at(size, &IoThrottle::hurried())
    }

    fn make_at(&mut self, size: u64, throttle: &IoThrottle) -> Result<Arc<SegmentFile>> {
        let slot = self.new_slot();
        let made = SegmentFile::create(&self.log_dir, slot, size.next_multiple_of(4096), throttle)?;
        self.held = self.held.saturating_add(made.len());
        Ok(Arc::new(made))
    }

    fn new_slot(&mut self) -> u64 {
        let slot = self.next_slot;
        self.next_slot = slot.saturating_add(1);
        slot
    }

    /// Finds the oldest ready segment that fits the frame and is not held by a reader.
    fn usable(&self, needed: u64) -> Option<usize> {
        // Only the pool could create a new reference, so a count of one cannot change under us.
        self.ready.iter().position(|file| Arc::strong_count(file) == 1 && file.len() >= needed)
    }

    /// Returns how many ready segments to keep. Snapshots have priority for scarce space, because compaction depends on
    /// them.
    fn most(&self, space: Option<(u64, u64)>) -> usize {
        let ready = self.ready.iter().map(|file| file.len()).fold(0, u64::saturating_add);
        let most = if self.needed < LARGE_FRAME { MOST } else { AHEAD };
        if space.is_some_and(|(free, _)| ready > free / FREE_PER_SEGMENT_BYTE) {
            AHEAD
        } else {
            self.span.clamp(most, MOST_EVER)
        }
    }

    /// Discards ready segments when disk space is low, or when the log needs fewer or larger ones. Only one
    /// undersized segment is worth keeping, as the reserve, and preferably one that no reader holds.
    fn let_go(&mut self, space: Option<(u64, u64)>) {
        loop {
            let too_many = (self.ready.len() > self.most(space)).then(|| self.ready.len().saturating_sub(1));
            let small = |file: &Arc<SegmentFile>| file.len() < self.needed;
            let read = |file: &Arc<SegmentFile>| small(file) && Arc::strong_count(file) > 1;
            let too_small = self.ready.iter().rposition(read).or_else(|| self.ready.iter().rposition(small));
            let too_small = too_small.filter(|_| self.too_small() > 1);
            let oversized = self.ready.iter().position(|file| is_oversized(file.len(), space));
            let unwanted = oversized.filter(|_| self.ready.len() > 1).or(too_small).or(too_many);
            let Some(file) = unwanted.and_then(|n| self.ready.remove(n)) else { return };
            self.give_up(file);
        }
    }

    /// Queues a segment for deletion.
    fn give_up(&mut self, file: Arc<SegmentFile>) {
        self.held = self.held.saturating_sub(file.len());
        self.leaving = self.leaving.saturating_add(file.len());
        self.surplus.push(file);
    }

    /// Deletes ready segments that are too small for this frame, smallest first, until `lack` bytes are freed.
    /// Deletes nothing if all of them together would not be enough.
    fn make_room(&mut self, lack: u64, needed: u64, reserve: bool) {
        // Deleting a segment frees no space while a reader holds it. See `usable` about the reference count.
        let idle = self.ready.iter().filter(|file| file.len() < needed && Arc::strong_count(file) == 1);
        let mut idle: Vec<(u64, u64)> = idle.map(|file| (file.len(), file.slot())).collect();
        idle.sort_unstable();
        let (mut room, mut gone) = (0u64, Vec::new());
        // The smallest segment suffices as the reserve, because writes that free space are small.
        for (len, slot) in idle.into_iter().skip(usize::from(reserve)) {
            if room >= lack {
                break;
            }
            room = room.saturating_add(len);
            gone.push(slot);
        }
        if room < lack || gone.is_empty() {
            return;
        }
        let ready = std::mem::take(&mut self.ready).into_iter();
        let (gone, ready): (VecDeque<_>, _) = ready.partition(|file| gone.contains(&file.slot()));
        self.ready = ready;
        gone.into_iter().for_each(|file| self.give_up(file));
        self.finish_deleting();
    }

    /// Returns how many bytes must be freed for a segment of `size` to fit both the quota and the disk. `space` is
    /// the disk's free and total bytes.
    fn lack(&self, size: u64, space: Option<(u64, u64)>) -> u64 {
        self.over_quota(size).max(space.map_or(0, |(free, _)| size.saturating_sub(free)))
    }

    fn over_quota(&self, by: u64) -> u64 {
        let after = self.held.saturating_add(self.leaving).saturating_add(by);
        self.quota.map_or(0, |quota| after.saturating_sub(quota))
    }

    fn may_grow(&self, by: u64) -> Result<()> {
        if let Some(quota) = self.quota.filter(|_| self.over_quota(by) > 0) {
            return Err(Error::storage(
                ErrorCode::DiskFull,
                &self.log_dir,
                format_args!(
                    "the log uses {} of the {quota} bytes allowed, and another segment of {by} does not fit; \
                     {RAISE_QUOTA}",
                    self.held
                ),
            ));
        }
        match disk_space(&self.log_dir) {
            Some((free, _)) if free < by => Err(Error::storage(
                ErrorCode::DiskFull,
                &self.log_dir,
                format_args!("{free} bytes are free on this disk, which is not enough for a segment of {by}"),
            )),
            _ => Ok(()),
        }
    }

    /// Starts creating a segment in the background, if too few are ready and there is space. A failure only
    /// surfaces when the segment is needed.
    pub(crate) fn prepare(&mut self) {
        let size = self.next_size();
        if self.is_ahead() || self.making.is_some() || self.may_grow(size).is_err() {
            return;
        }
        let (log_dir, slot) = (self.log_dir.clone(), self.new_slot());
        let throttle = Arc::new(if self.needed < LARGE_FRAME { IoThrottle::default() } else { IoThrottle::least() });
        let its_pace = Arc::clone(&throttle);
        let make = move || SegmentFile::create(&log_dir, slot, size, &its_pace);
        let thread = threads::spawn("raftify-segment", make);
        self.making = thread.ok().map(|thread| (thread, throttle));
    }

    /// Speeds up the segment being created, if it is the next one to be used. Called once the active segment is
    /// half full.
    pub(crate) fn hurry(&self) {
        if let Some((_, throttle)) = self.making.as_ref().filter(|_| !self.is_ahead()) {
            throttle.hurry();
        }
    }

    fn finish_making(&mut self) {
        let Some((thread, throttle)) = self.making.take() else { return };
        if self.needed < SMALL_FRAME {
            throttle.hurry();
        } else {
            throttle.cut_short();
        }
        if let Ok(Ok(file)) = thread.join() {
            self.held = self.held.saturating_add(file.len());
            self.ready.push_back(Arc::new(file));
        }
    }

    /// Returns a segment that the log no longer needs to the pool. It is either kept ready or deleted by
    /// [`Pool::clear_surplus`].
    pub(crate) fn give(&mut self, file: Arc<SegmentFile>) {
        if self.taken > 0 {
            let fades = usize::from(self.taken.saturating_mul(2) < self.span);
            self.span = self.taken.saturating_add(AHEAD).max(self.span.saturating_sub(fades));
            self.taken = 0;
        }
        let size = self.limit.min(FIRST_SIZE);
        let fits = file.len() >= size && file.len() <= self.most_bytes(self.held).saturating_mul(4);
        let within = self.quota.is_none_or(|quota| self.held <= quota);
        // Reusing a somewhat smaller segment is still better than creating a new one.
        let useful = !self.is_ahead() || file.len() >= self.next_size() / 2;
        let space = disk_space(&self.log_dir);
        let is_reusable = fits && file.slot() >= self.first_reusable_slot;
        if is_reusable && useful && self.ready.len() < self.most(space) && (within || self.ready.is_empty()) {
            self.ready.push_back(file);
        } else {
            self.give_up(file);
        }
        if self.ready.iter().any(|file| is_oversized(file.len(), space)) {
            self.let_go(space);
        }
    }

    /// Deletes the surplus segments on a background thread. Each deletion can take milliseconds, and one compaction
    /// frees many segments.
    pub(crate) fn clear_surplus(&mut self) {
        if self.deleting.as_ref().is_some_and(|(thread, _)| thread.is_finished()) {
            self.finish_deleting();
        }
        if self.surplus.is_empty() || self.deleting.is_some() {
            return;
        }
        let surplus = std::mem::take(&mut self.surplus);
        let bytes = surplus.iter().map(|file| file.len()).sum();
        let throttle = Arc::new(IoThrottle::default());
        let its_pace = Arc::clone(&throttle);
        match threads::spawn("raftify-segment", move || delete(&surplus, &its_pace)) {
            Ok(thread) => self.deleting = Some((thread, throttle)),
            // The files remain until the next open finds them.
            Err(_) => self.deleted(0, bytes),
        }
    }

    /// Deletes all surplus segments, blocking until they are gone.
    fn finish_deleting(&mut self) {
        if let Some((thread, throttle)) = self.deleting.take() {
            throttle.hurry();
            if let Ok((gone, left)) = thread.join() {
                self.deleted(gone, left);
            }
        }
        let (gone, left) = delete(&std::mem::take(&mut self.surplus), &IoThrottle::hurried());
        self.deleted(gone, left);
    }

    /// Updates the accounting after a deletion. Segments that could not be deleted still count as held.
    fn deleted(&mut self, gone: u64, left: u64) {
        self.leaving = self.leaving.saturating_sub(gone.saturating_add(left));
        self.held = self.held.saturating_add(left);
        self.undeleted = self.undeleted.saturating_add(left);
    }
}

/// Deletes `files`. Returns the number of bytes freed and the number that could not be freed.
fn delete(files: &[Arc<SegmentFile>], throttle: &IoThrottle) -> (u64, u64) {
    files.iter().fold((0, 0), |(gone, left), file| match file.remove() {
        Ok(()) => {
            // As in `usable`, a count of one cannot change. If a reader still holds the segment, its space is
            // released when the last reader drops it.
            if Arc::strong_count(file) == 1 {
                give_back(file.file(), throttle);
            }
            (file.len().saturating_add(gone), left)
        }
        Err(_) => (gone, file.len().saturating_add(left)),
    })
}

impl Drop for Pool {
    fn drop(&mut self) {
        // Finish background work now: the directory must not change after its lock is released.
        if let Some((_, throttle)) = &self.making {
            throttle.cut_short();
        }
        self.finish_making();
        self.finish_deleting();
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;
    use crate::log::segment::SEGMENT_SIZE;
    use crate::sys::faults::{Fault, fail_next};

    const SIZE: u64 = 64 << 10;

    /// Makes a pool with `ready` segments ready.
    fn pool(dir: &Path, ready: usize, quota: Option<u64>) -> Pool {
        let mut pool = Pool::new(dir, 1, 0, SIZE, quota);
        for _ in 0..ready {
            let file = pool.make(SIZE).unwrap();
            pool.give(file);
        }
        pool
    }

    #[test]
    fn a_segment_that_is_still_read_is_not_handed_out() {
        let dir = tempfile::tempdir().unwrap();
        let mut pool = pool(dir.path(), 3, Some(3 * SIZE));
        let read: Vec<Arc<SegmentFile>> = pool.ready.iter().take(2).cloned().collect();
        let taken = pool.take(100, true).unwrap();
        assert!(read.iter().all(|file| file.slot() != taken.slot()));
        assert!(matches!(pool.take(100, false), Err(Failure::Refused(_))));
        drop(read);
        pool.take(100, false).unwrap();
    }

    #[test]
    fn the_next_segment_is_hurried_when_it_is_the_only_one_besides_the_reserve() {
        let dir = tempfile::tempdir().unwrap();
        for (ready, hurried) in [(0, true), (1, true), (2, false)] {
            let mut pool = pool(dir.path(), ready, None);
            let throttle = Arc::new(IoThrottle::default());
            let made = pool.make(SIZE).unwrap();
            pool.making = Some((std::thread::spawn(move || Ok(Arc::into_inner(made).unwrap())), Arc::clone(&throttle)));
            pool.hurry();
            assert_eq!(throttle.is_hurried(), hurried, "{ready}");
        }
    }

    #[test]
    fn once_frames_are_larger_than_what_is_ready_segments_for_them_are_made_ahead() {
        for (frame, only_allocated) in [(LARGE_FRAME - 1, false), (LARGE_FRAME, true)] {
            let dir = tempfile::tempdir().unwrap();
            let mut pool = pool(dir.path(), 2, None);
            pool.limit = SEGMENT_SIZE;
            let mut made_waiting = 0;
            for _ in 0..5 {
                let before = pool.next_slot;
                assert!(pool.take(frame, true).unwrap().len() >= frame);
                let (_, throttle) = pool.making.as_ref().expect("the next one is on its way");
                assert_eq!(throttle.is_cut_short(), only_allocated);
                made_waiting += pool.next_slot - before - 1;
            }
            assert_eq!(made_waiting, 1, "the first one alone was waited for");
            pool.finish_making();
            let taken = pool.take(frame, false).unwrap();
            pool.give(taken);
            assert!(pool.is_ahead());
            assert_eq!((pool.ready.len(), pool.too_small()), (2, 1), "one to use, and of the small ones the reserve");
        }
    }

    #[test]
    fn a_log_waits_for_zeros_only_if_many_frames_have_something_of_them() {
        for (needed, zeros) in [(SMALL_FRAME - 1, true), (SMALL_FRAME, false)] {
            let dir = tempfile::tempdir().unwrap();
            let mut pool = pool(dir.path(), 1, None);
            let throttle = Arc::new(IoThrottle::default());
            let made = pool.make(SIZE).unwrap();
            pool.making = Some((std::thread::spawn(move || Ok(Arc::into_inner(made).unwrap())), Arc::clone(&throttle)));
            pool.take(needed, true).unwrap();
            assert_eq!((throttle.is_hurried(), throttle.is_cut_short()), (true, !zeros), "{needed}");
        }
    }

    #[test]
    fn one_segment_stays_ready_for_what_makes_room() {
        let dir = tempfile::tempdir().unwrap();
        let mut pool = pool(dir.path(), 2, Some(2 * SIZE));
        let first = pool.take(100, true).unwrap();
        for _ in 0..2 {
            let refused = pool.take(100, true);
            assert!(matches!(refused, Err(Failure::Refused(e)) if e.code == ErrorCode::DiskFull));
        }
        pool.take(100, false).unwrap();
        assert!(matches!(pool.take(100, false), Err(Failure::Refused(_))));
        pool.give(first);
        pool.take(100, false).unwrap();
    }

    #[test]
    fn what_is_ready_but_too_small_for_a_frame_makes_room_for_it() {
        // Columns: ready segments, how many of them are still read, the quota, by how much the
        // frame is larger than a segment, whether a reserve must stay, and how many segments stay
        // if the frame gets its room.
        for (ready, read, quota, larger, reserve, stay) in [
            (6, 0, 7 * SIZE, 1, true, Some(1)),
            (6, 0, 7 * SIZE, 5 * SIZE, true, Some(1)),
            (6, 0, 7 * SIZE, 5 * SIZE + 1, true, None),
            (6, 0, 7 * SIZE, 6 * SIZE, false, Some(0)),
            (6, 0, 7 * SIZE, 6 * SIZE + 1, false, None),
            (6, 2, 7 * SIZE, 3 * SIZE, true, Some(1)),
            (6, 2, 7 * SIZE, 3 * SIZE + 1, true, None),
            (1, 0, SIZE, 1, true, None),
            (1, 1, SIZE, 1, false, None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let mut pool = pool(dir.path(), ready, Some(quota));
            let readers: Vec<Arc<SegmentFile>> = pool.ready.iter().take(read).cloned().collect();
            let case = format!("{ready} {read} {quota} {larger} {reserve}");
            match (pool.take(SIZE + larger, reserve), stay) {
                (Ok(taken), Some(stay)) => {
                    assert!(taken.len() >= SIZE + larger, "{case}");
                    // Once the pool has the new segment, it also gives up the ones that are still
                    // read.
                    assert_eq!(pool.ready.len(), stay, "{case}");
                    assert!(pool.ready.iter().all(|file| Arc::strong_count(file) == 1), "{case}");
                    assert_eq!(pool.held, taken.len() + stay as u64 * SIZE, "{case}");
                }
                (Err(Failure::Refused(error)), None) => {
                    assert_eq!(error.code, ErrorCode::DiskFull, "{case}");
                    let lie_there = std::fs::read_dir(dir.path()).unwrap().count();
                    assert_eq!(
                        (pool.ready.len(), lie_there, pool.leaving),
                        (ready, ready, 0),
                        "{case}: nothing changed"
                    );
                    assert_eq!(pool.held, ready as u64 * SIZE, "{case}");
                }
                (other, _) => panic!("{case}: {other:?}"),
            }
            drop(readers);
        }
    }

    #[test]
    fn what_is_ready_makes_room_on_a_full_disk_too_and_only_as_much_as_is_needed() {
        const MIB: u64 = 1 << 20;
        for (size, space, lack) in [
            (MIB, (MIB, 100 * MIB), 0),
            (MIB, (MIB - 1, 100 * MIB), 1),
            (MIB, (0, 8 * MIB), MIB),
            (u64::MAX, (0, u64::MAX), u64::MAX),
        ] {
            let pool = Pool::new(Path::new("."), 1, 0, SIZE, None);
            assert_eq!(pool.lack(size, Some(space)), lack, "{size} {space:?}");
        }
        for (lack, reserve, gone) in [
            (0, true, 0),
            (1, true, 2),
            (2 * SIZE, true, 2),
            (2 * SIZE + 1, true, 5),
            (5 * SIZE, true, 5),
            (5 * SIZE + 1, true, 0),
            (1, false, 1),
            (6 * SIZE, false, 6),
            (6 * SIZE + 1, false, 0),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let mut pool = pool(dir.path(), 0, None);
            for size in [3, 1, 2, 4] {
                let file = pool.make(size * SIZE).unwrap();
                pool.ready.push_back(file);
            }
            pool.make_room(lack, 4 * SIZE, reserve);
            let ready: u64 = pool.ready.iter().map(|file| file.len()).sum();
            assert_eq!((ready, pool.held, pool.leaving), (ready, ready, 0));
            assert_eq!(10 - ready / SIZE, gone, "{lack} {reserve}");
        }
    }

    #[test]
    fn the_pool_is_bounded_and_keeps_no_giants() {
        let dir = tempfile::tempdir().unwrap();
        let mut pool = pool(dir.path(), 9, None);
        assert_eq!((pool.ready.len(), pool.held), (MOST, MOST as u64 * SIZE));
        let giant = pool.make(10 * SIZE).unwrap();
        pool.ready.clear();
        pool.held = giant.len();
        let path = giant.path().to_path_buf();
        pool.give(giant);
        assert_eq!((pool.ready.len(), pool.held, pool.leaving), (0, 0, (9 - MOST as u64 + 10) * SIZE));
        pool.clear_surplus();
        drop(pool);
        assert!(!path.exists());
    }

    #[test]
    fn what_one_compaction_frees_is_kept_for_the_next_time_the_log_grows_so_far() {
        let dir = tempfile::tempdir().unwrap();
        let mut pool = pool(dir.path(), 2, None);
        let mut grow_and_compact = |segments: usize| {
            let taken: Vec<_> = (0..segments).map(|_| pool.take(100, true).unwrap()).collect();
            let made = pool.next_slot;
            taken.into_iter().for_each(|file| pool.give(file));
            pool.finish_making();
            (pool.ready.len(), made)
        };
        let (kept, made) = grow_and_compact(20);
        assert_eq!(kept, 20 + AHEAD);
        let (kept, again) = grow_and_compact(20);
        assert_eq!((kept, again), (20 + AHEAD, made), "nothing new is made");
        let last = (0..40).map(|_| grow_and_compact(1)).last();
        assert_eq!(last.map(|(kept, _)| kept), Some(MOST), "with little to write it fades");
        assert!(grow_and_compact(2 * MOST_EVER).0 <= MOST_EVER + AHEAD);
    }

    #[test]
    fn with_large_frames_no_more_is_kept_than_is_filled_between_compactions() {
        for (frame, kept) in [(LARGE_FRAME - 1, MOST), (LARGE_FRAME, 1 + AHEAD)] {
            let dir = tempfile::tempdir().unwrap();
            let mut pool = pool(dir.path(), 0, None);
            pool.limit = SEGMENT_SIZE;
            let taken = pool.take(frame, true).unwrap();
            let others: Vec<_> = (0..MOST).map(|_| pool.make(FIRST_SIZE).unwrap()).collect();
            others.into_iter().chain([taken]).for_each(|file| pool.give(file));
            assert_eq!(pool.ready.len(), kept, "{frame}");
        }
    }

    #[test]
    fn on_a_disk_that_is_nearly_full_few_segments_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let mut pool = pool(dir.path(), 0, None);
        let taken: Vec<_> = (0..20).map(|_| pool.make(SIZE).unwrap()).collect();
        (pool.taken, pool.held) = (20, 20 * SIZE);
        taken.into_iter().for_each(|file| pool.give(file));
        assert_eq!((pool.ready.len(), pool.most(Some((640 * SIZE, 0)))), (20, 20 + AHEAD));
        assert_eq!(pool.most(Some((639 * SIZE, 0))), AHEAD);
        pool.let_go(Some((640 * SIZE, 0)));
        assert_eq!(pool.ready.len(), 20);
        pool.let_go(Some((10 * SIZE, 0)));
        let ready = pool.ready.len();
        assert_eq!(ready, AHEAD);
        assert_eq!((pool.held, pool.leaving), (ready as u64 * SIZE, (20 - ready as u64) * SIZE));
    }

    #[test]
    fn what_is_deleted_gives_its_space_back_unless_it_is_still_read() {
        let dir = tempfile::tempdir().unwrap();
        let mut pool = pool(dir.path(), 0, None);
        let (read, unread) = (pool.make(10 * SIZE).unwrap(), pool.make(10 * SIZE).unwrap());
        let seen = File::open(unread.path()).unwrap();
        pool.give(Arc::clone(&read));
        pool.give(unread);
        drop(pool);
        assert!(std::fs::read_dir(dir.path()).unwrap().next().is_none());
        assert_eq!(seen.metadata().unwrap().len(), 0);
        read.read(&mut [0; 100], 10 * SIZE - 100).unwrap();
    }

    #[test]
    fn s10_a_segment_that_cannot_be_made_is_a_failure_of_the_disk_and_no_refusal() {
        let dir = tempfile::tempdir().unwrap();
        let mut pool = Pool::new(&dir.path().join("gone"), 1, 0, SIZE, None);
        assert!(matches!(pool.take(100, true), Err(Failure::Broken(error)) if error.code == ErrorCode::Storage));
    }

    #[test]
    fn what_cannot_be_deleted_stays_and_counts() {
        for (story, stays) in [("it goes", 0), ("no thread to do it", 1), ("the system refuses", 1)] {
            let dir = tempfile::tempdir().unwrap();
            let mut pool = pool(dir.path(), 0, Some(2 * SIZE));
            let giant = pool.make(10 * SIZE).unwrap();
            match story {
                "no thread to do it" => fail_next(Fault::Thread),
                "the system refuses" => {
                    std::fs::remove_file(giant.path()).unwrap();
                    std::fs::create_dir(giant.path()).unwrap();
                }
                _ => {}
            }
            pool.give(giant);
            pool.clear_surplus();
            pool.finish_deleting();
            assert_eq!((pool.held, pool.leaving), (stays * 10 * SIZE, 0), "{story}");
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count() as u64, stays, "{story}");
            assert_eq!(pool.take(100, false).is_err(), stays > 0, "{story}: it is above the quota");
        }
    }

    #[test]
    fn what_is_made_ahead_counts_and_is_whole_before_the_directory_is_given_up() {
        let dir = tempfile::tempdir().unwrap();
        let mut pool = pool(dir.path(), 0, None);
        pool.prepare();
        pool.finish_making();
        assert_eq!((pool.ready.len(), pool.held), (1, SIZE));
        let throttle = Arc::new(IoThrottle::default());
        let (log_dir, its_pace) = (dir.path().to_path_buf(), Arc::clone(&throttle));
        // This thread does nothing else until it is told to be quick.
        let make = move || {
            while !its_pace.is_cut_short() {
                std::thread::yield_now();
            }
            SegmentFile::create(&log_dir, 99, SIZE, &its_pace)
        };
        pool.making = Some((std::thread::spawn(make), throttle));
        drop(pool);
        let names = || std::fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().file_name());
        assert!(names().any(|name| name == "00000099.seg"), "{:?}", names().collect::<Vec<_>>());
    }

    #[test]
    fn what_is_on_its_way_out_takes_room_until_room_is_needed() {
        let dir = tempfile::tempdir().unwrap();
        let mut pool = pool(dir.path(), 0, Some(3 * SIZE));
        let giant = pool.make(3 * SIZE).unwrap();
        pool.held = 10 * SIZE; // beyond its quota the pool keeps only one segment
        let other = pool.make(SIZE).unwrap();
        pool.give(other);
        pool.give(giant);
        pool.held = 0;
        assert!(pool.may_grow(SIZE).is_err());
        pool.ready.clear();
        pool.take(100, false).unwrap();
        assert_eq!(pool.leaving, 0);
    }

    #[test]
    fn new_segments_grow_with_the_log_up_to_the_limit() {
        let mut pool = Pool::new(Path::new("."), 1, 0, 16 << 20, None);
        for (held, size) in [(0, 1 << 20), (3 << 20, 1 << 20), (20 << 20, 5 << 20), (1 << 30, 16 << 20)] {
            pool.held = held;
            assert_eq!(pool.next_size(), size, "{held}");
        }
        // Each segment is an open file, and most programs may have 1024.
        let mut files = 0;
        pool.held = 0;
        while pool.held < 100 << 30 {
            pool.held += pool.next_size();
            files += 1;
        }
        assert!(files < 800, "{files} files");
        for (wished, quota, limit) in [
            (16 << 20, None, 16 << 20),
            (0, None, SMALLEST_SIZE),
            (u64::MAX, None, LARGEST_SIZE),
            (16 << 20, Some(8 << 20), 1 << 20),
            (16 << 20, Some(1), SMALLEST_SIZE),
        ] {
            assert_eq!(size_limit(wished, quota), limit, "{wished} {quota:?}");
        }
    }
}
