//! Reads and writes large files without delaying log syncs on the same disk.
//!
//! Large files are written with direct I/O where the OS and file system support it. Filling the page cache takes
//! CPU time from the threads that serve requests (measured: 3 ms per MiB of fresh pages), and syncing all of the
//! pages in one go delays log syncs by 20 ms or more. With direct I/O, a file reaches the disk in pieces, with
//! pauses in between. Readahead is disabled for the same reason: reading several megabytes ahead delays a sync by
//! 10 ms.
//!
//! This module knows nothing about the files' contents. A write guarantees nothing until the file is synced.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use super::log_syncs;

/// The alignment of memory and file offsets: the largest that page caches and direct writes need on
/// the supported systems.
pub(crate) const PAGE: usize = 4096;
/// The number of bytes written at once.
pub(crate) const PIECE: usize = 256 << 10;
/// The longest pause when no log is syncing. On a slow disk, the pieces are far enough apart anyway.
const LONGEST_ALONE: Duration = Duration::from_millis(1);
/// The upper limit on any pause. Writing 256 KiB at this interval gives 25 MB/s, so even a snapshot of many
/// gigabytes finishes.
const LONGEST_REST: Duration = Duration::from_millis(10);

/// A zero-initialized buffer of `PIECE` bytes, aligned for direct I/O.
#[derive(Debug)]
pub(crate) struct Piece {
    room: Vec<u8>,
    start: usize,
}

impl Piece {
    pub(crate) fn new() -> Self {
        let room = vec![0; PIECE.saturating_add(PAGE)];
        let start = room.as_ptr().align_offset(PAGE).min(PAGE);
        Piece { room, start }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        self.room.get(self.start..self.start.saturating_add(PIECE)).unwrap_or_default()
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        self.room.get_mut(self.start..self.start.saturating_add(PIECE)).unwrap_or_default()
    }
}

/// Throttles a file's I/O according to its urgency, which can only increase.
#[derive(Debug, Default)]
pub(crate) struct IoThrottle(AtomicU8);

/// No caller is waiting for the file, so writes pause between pieces.
const AT_LEISURE: u8 = 0;
/// A caller waits for the whole file, so there are no pauses.
const HURRIED: u8 = 1;
/// A caller waits, and optional parts of the work are skipped.
const CUT_SHORT: u8 = 2;

impl IoThrottle {
    /// Returns a throttle that never pauses, for a file that a caller is already waiting for.
    pub(crate) fn hurried() -> Self {
        IoThrottle(AtomicU8::new(HURRIED))
    }

    /// Returns a throttle that never pauses and skips optional work.
    pub(crate) fn least() -> Self {
        IoThrottle(AtomicU8::new(CUT_SHORT))
    }

    /// Ends the pauses, because a caller now waits for the file.
    pub(crate) fn hurry(&self) {
        self.0.fetch_max(HURRIED, Ordering::Relaxed);
    }

    /// Ends the pauses and skips optional parts of the work, because a caller now waits.
    pub(crate) fn cut_short(&self) {
        self.0.fetch_max(CUT_SHORT, Ordering::Relaxed);
    }

    pub(crate) fn is_hurried(&self) -> bool {
        self.0.load(Ordering::Relaxed) != AT_LEISURE
    }

    pub(crate) fn is_cut_short(&self) -> bool {
        self.0.load(Ordering::Relaxed) == CUT_SHORT
    }

    /// Pauses after a piece that took `took` to write, leaving the disk free for other I/O. On a fast disk the
    /// pause is twice `took`, or twice the duration of the latest log sync if that is longer. So the busier the
    /// disk is, the more the writer backs off.
    pub(crate) fn rest(&self, took: Duration) {
        self.pause(rest_after(took, log_syncs::newest()));
    }

    /// Sleeps for `span`, unless a caller waits for the file.
    pub(crate) fn pause(&self, span: Duration) {
        if !self.is_hurried() {
            std::thread::sleep(span);
        }
    }
}

fn rest_after(took: Duration, sync: Duration) -> Duration {
    took.saturating_mul(2).min(LONGEST_ALONE).max(sync.saturating_mul(2).min(LONGEST_REST))
}

/// Preallocates `len` bytes for an empty file; they read as zeros. Fails only if there is not enough space. Returns
/// `false` if preallocation is unsupported or fails for another reason, in which case any real problem surfaces on
/// write.
pub(crate) fn allocate(file: &File, len: u64) -> std::io::Result<bool> {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    {
        use rustix::fs::{FallocateFlags, fallocate};
        use rustix::io::{Errno, retry_on_intr};
        match retry_on_intr(|| fallocate(file, FallocateFlags::empty(), 0, len)) {
            Ok(()) => Ok(true),
            Err(full @ (Errno::NOSPC | Errno::DQUOT)) => Err(full.into()),
            Err(_) => Ok(false),
        }
    }
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    {
        let _ = (file, len);
        Ok(false)
    }
}

/// A file that is written sequentially, with direct I/O where possible.
#[derive(Debug)]
pub(crate) struct DirectFile {
    file: File,
    /// A second handle to the file that bypasses the page cache, or `None` if that is unsupported.
    past_cache: Option<File>,
}

impl DirectFile {
    /// Wraps `file`, which must be the open file at `path`.
    pub(crate) fn new(file: File, path: &Path) -> Self {
        DirectFile { file, past_cache: open_past_cache(path) }
    }

    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    pub(crate) fn into_file(self) -> File {
        self.file
    }

    /// Writes one piece to the page cache only, for a caller that cannot wait for the disk. See
    /// [`write_back`].
    pub(crate) fn write_to_cache(&self, bytes: &[u8], at: u64) -> std::io::Result<()> {
        self.file.write_all_at(bytes, at)
    }

    /// Writes one piece or a part of it, then pauses. The page cache is bypassed if memory, offset
    /// and length are aligned for that.
    pub(crate) fn write(&mut self, bytes: &[u8], at: u64, throttle: &IoThrottle) -> std::io::Result<()> {
        let begun = Instant::now();
        let fits = bytes.len().is_multiple_of(PAGE) && at.is_multiple_of(PAGE as u64);
        let written = self.past_cache.as_ref().filter(|_| fits).map(|file| file.write_all_at(bytes, at));
        match written {
            Some(Ok(())) => {}
            // Some file systems allow opening a file for direct I/O, but then reject the writes.
            Some(Err(e)) if e.kind() == std::io::ErrorKind::InvalidInput => {
                self.past_cache = None;
                self.file.write_all_at(bytes, at)?;
            }
            Some(Err(e)) => return Err(e),
            None => self.file.write_all_at(bytes, at)?,
        }
        throttle.rest(begun.elapsed());
        Ok(())
    }
}

/// The number of bytes written back from the page cache at a time.
const PART: u64 = 1 << 20;
/// The pause after each part. All pauses of a file together take no longer than `PAUSES`.
const PAUSE: Duration = Duration::from_millis(4);
const PAUSES: Duration = Duration::from_secs(5);

fn pause(parts: u64) -> Duration {
    PAUSES.checked_div(u32::try_from(parts).unwrap_or(u32::MAX)).unwrap_or(PAUSE).min(PAUSE)
}

/// Starts writeback of the first `len` bytes of a file, one part at a time so that log syncs are not delayed. This
/// gives no durability guarantee, and does nothing on unsupported platforms.
pub(crate) fn write_back(file: &File, len: u64) {
    let parts = len / PART;
    for part in 0..parts {
        if !begin_to_write(file, part.saturating_mul(PART)) {
            return;
        }
        std::thread::sleep(pause(parts));
    }
}

/// Disables readahead for a file, so that the disk reads only the requested bytes. Sequential readers compensate by
/// making large requests.
pub(crate) fn read_no_further(file: &File) {
    #[cfg(any(target_os = "linux", target_os = "android", target_os = "freebsd"))]
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::Random);
    #[cfg(not(any(target_os = "linux", target_os = "android", target_os = "freebsd")))]
    let _ = file;
}

/// Turns read-ahead on again.
pub(crate) fn read_ahead(file: &File) {
    #[cfg(any(target_os = "linux", target_os = "android", target_os = "freebsd"))]
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::Normal);
    #[cfg(not(any(target_os = "linux", target_os = "android", target_os = "freebsd")))]
    let _ = file;
}

/// Tells the kernel to write the unwritten pages of this part, without waiting for it.
#[cfg(target_os = "linux")]
fn begin_to_write(file: &File, at: u64) -> bool {
    rustix::fs::fadvise(file, at, std::num::NonZeroU64::new(PART), rustix::fs::Advice::DontNeed).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn begin_to_write(_: &File, _: u64) -> bool {
    false
}

#[cfg(any(target_os = "linux", target_os = "android"))]
fn open_past_cache(path: &Path) -> Option<File> {
    use std::os::unix::fs::OpenOptionsExt;
    let flags = i32::try_from(rustix::fs::OFlags::DIRECT.bits()).ok()?;
    std::fs::OpenOptions::new().write(true).custom_flags(flags).open(path).ok()
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn open_past_cache(_: &Path) -> Option<File> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_begins_where_a_direct_write_may() {
        let mut piece = Piece::new();
        assert_eq!((piece.bytes().len(), piece.bytes_mut().len()), (PIECE, PIECE));
        assert_eq!(piece.bytes().as_ptr().align_offset(PAGE), 0);
    }

    #[test]
    fn what_does_not_fit_and_what_the_file_system_refuses_is_written_all_the_same() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let mut direct = DirectFile::new(File::create_new(&path).unwrap(), &path);
        let mut piece = Piece::new();
        piece.bytes_mut().fill(7);
        direct.write(piece.bytes(), 0, &IoThrottle::default()).unwrap();
        direct.write(&piece.bytes()[..100], PIECE as u64, &IoThrottle::default()).unwrap();
        // Memory that is not aligned is refused by the file system.
        direct.write(&piece.bytes()[1..=PAGE], 2 * PIECE as u64, &IoThrottle::default()).unwrap();
        let mut expected = vec![7; PIECE + 100];
        expected.resize(2 * PIECE, 0);
        expected.resize(2 * PIECE + PAGE, 7);
        assert!(std::fs::read(&path).unwrap() == expected);
    }

    #[test]
    fn a_file_that_cannot_be_allocated_is_one_that_has_to_be_written() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let file = File::create_new(&path).unwrap();
        assert!(!allocate(&File::open(&path).unwrap(), 1 << 20).unwrap(), "it is open for reading alone");
        assert!(!allocate(&file, 0).unwrap());
        assert_eq!(file.metadata().unwrap().len(), 0);
    }

    #[test]
    fn a_file_of_any_size_is_given_to_the_disk_in_bounded_time() {
        assert_eq!(pause(0), PAUSE);
        for parts in [1, 16, 200, 10_000, 1 << 20, 1 << 40] {
            let all = pause(parts).saturating_mul(u32::try_from(parts).unwrap_or(u32::MAX));
            assert!(pause(parts) <= PAUSE && all <= PAUSES, "{parts}: {all:?}");
        }
    }

    #[test]
    fn the_slower_the_logs_syncs_the_longer_the_rest() {
        let micros = Duration::from_micros;
        for (took, sync, rest) in [
            (300, 0, 600),
            (300, 200, 600),
            (300, 2000, 4000),
            (300, 20_000, 10_000),
            (50_000, 0, 1000),
            (50_000, 2000, 4000),
        ] {
            assert_eq!(rest_after(micros(took), micros(sync)), micros(rest));
        }
    }

    #[test]
    fn one_that_is_waited_for_does_not_rest() {
        let begun = Instant::now();
        let throttle = IoThrottle::default();
        throttle.hurry();
        throttle.rest(Duration::from_secs(600));
        IoThrottle::hurried().rest(Duration::from_secs(600));
        // A file that nobody waits for pauses for a bounded time.
        IoThrottle::default().rest(Duration::from_secs(600));
        assert!(begun.elapsed() < Duration::from_secs(60));
    }
}
