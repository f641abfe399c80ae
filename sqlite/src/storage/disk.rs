//! The disk of a database, and the temporary files on it. [`DatabaseUsage`] decides how much of it each kind of work may use.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub use raftify_engine::disk::Purpose;
use raftify_engine::disk::{DatabaseUsage, Reserve};
use raftify_engine::sys::space::disk_space;

use super::lock;

/// The most that one kind of work writes between two checks of the free space.
const CHECK_INTERVAL_BYTES: u64 = 1 << 20;
const RETRY_DELAY: Duration = Duration::from_millis(100);

thread_local! {
    /// The disk for which this thread's writes wait if it is full.
    static WAITS_FOR: RefCell<Option<Arc<Disk>>> = const { RefCell::new(None) };
}

pub struct Disk {
    /// The database's directory. The system's temporary directory is often small, or in memory.
    directory: PathBuf,
    reserve: Reserve,
    pub(super) database_bytes: AtomicU64,
    /// Never less than the temporary files take: it grows before they do, and shrinks after them.
    temporary_bytes: Mutex<u64>,
    /// How many more bytes each purpose may write before the next check.
    credit_bytes: [AtomicU64; 3],
    /// Whether the leader's running write frees space.
    pub(super) frees_space: AtomicBool,
    /// Whether [`Self::waiting_if_full`] may wait, and whether it does now.
    pub(super) may_wait: AtomicBool,
    pub(super) is_waiting: AtomicBool,
}

impl Disk {
    pub(super) fn new(directory: PathBuf, reserve_bytes: u64) -> Arc<Self> {
        Arc::new(Disk {
            reserve: Reserve::new(reserve_bytes, disk_space(&directory).map_or(u64::MAX, |(_, size)| size)),
            directory,
            database_bytes: AtomicU64::default(),
            temporary_bytes: Mutex::default(),
            credit_bytes: Default::default(),
            frees_space: AtomicBool::default(),
            may_wait: AtomicBool::default(),
            is_waiting: AtomicBool::default(),
        })
    }

    pub(super) fn usage(&self) -> DatabaseUsage {
        self.usage_with(*lock(&self.temporary_bytes))
    }

    fn usage_with(&self, temporary: u64) -> DatabaseUsage {
        DatabaseUsage { reserve: self.reserve, database: self.database_bytes.load(Relaxed), temporary }
    }

    /// Returns the size of the temporary files and [`super::DiskUsage::rooms`], at the same moment.
    pub(super) fn temporary_bytes_and_rooms(&self) -> (u64, [[u64; 2]; 2]) {
        let temporary = lock(&self.temporary_bytes);
        (*temporary, self.usage_with(*temporary).rooms(self.free_bytes()))
    }

    /// The space is unlimited if the file system does not tell.
    pub(super) fn free_bytes(&self) -> u64 {
        disk_space(&self.directory).map_or(u64::MAX, |(free, _)| free)
    }

    /// Returns whether writing this much would leave too little for the reserve and the next snapshot.
    pub(super) fn is_tight(&self, bytes: u64) -> bool {
        self.free_bytes() < self.usage().wanted_free().saturating_add(bytes)
    }

    /// Fails unless there is room to write this much. Returns whether it has looked, which it does only now and then
    /// for small writes.
    pub(super) fn require(&self, bytes: u64, purpose: Purpose) -> io::Result<bool> {
        let [query, write, apply] = &self.credit_bytes;
        let credit = match purpose {
            Purpose::Query => query,
            Purpose::Write => write,
            Purpose::Apply => apply,
        };
        if credit.try_update(Relaxed, Relaxed, |credit| credit.checked_sub(bytes)).is_ok() {
            return Ok(false);
        }
        let kept = self.usage().kept_from(purpose, self.frees_space.load(Relaxed));
        let left = self.free_bytes().saturating_sub(kept).checked_sub(bytes);
        credit.store(left.unwrap_or(0).min(CHECK_INTERVAL_BYTES), Relaxed);
        left.map(|_| true)
            .ok_or_else(|| io::Error::new(io::ErrorKind::StorageFull, "the disk has too little free space"))
    }

    /// Runs work that could not be repeated after a failure. If the disk fills up, SQLite's writes wait for space.
    pub(super) fn waiting_if_full<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        WAITS_FOR.set(Some(self.clone()));
        let result = work();
        WAITS_FOR.set(None);
        self.is_waiting.store(false, Relaxed);
        result
    }
}

/// Called after a write of SQLite has found the disk full. Returns whether to repeat it.
#[cfg_attr(not(all(target_os = "linux", target_pointer_width = "64")), allow(dead_code))]
pub(super) fn wait_for_space() -> bool {
    let Some(disk) = WAITS_FOR.with_borrow(Clone::clone).filter(|disk| disk.may_wait.load(Relaxed)) else {
        return false;
    };
    disk.is_waiting.store(true, Relaxed);
    std::thread::sleep(RETRY_DELAY);
    true
}

/// A private file without a name, so a crash leaves nothing behind. It grows only while the disk has room.
pub struct TemporaryFile {
    file: File,
    /// Declared after the file, so that it counts until the file is closed.
    size: CountedSize,
    purpose: Purpose,
}

impl TemporaryFile {
    pub fn create(disk: &Arc<Disk>, purpose: Purpose) -> io::Result<Self> {
        let file = tempfile::tempfile_in(&disk.directory)?;
        Ok(TemporaryFile { file, size: CountedSize { disk: disk.clone(), bytes: AtomicU64::new(0) }, purpose })
    }

    pub fn size_bytes(&self) -> u64 {
        self.size.bytes.load(Relaxed)
    }

    pub fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    pub fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        if let Some(growth) = end.checked_sub(self.size_bytes()) {
            self.size.disk.require(growth, self.purpose)?;
            self.size.set(end);
        }
        self.file.write_all_at(bytes, offset)
    }

    pub fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len).map(|()| self.size.set(len))
    }

    /// Frees the space of bytes that are never read again, if the file system can.
    pub(super) fn release(&self, offset: u64, len: u64) {
        #[cfg(target_os = "linux")]
        {
            use rustix::fs::{FallocateFlags, fallocate};
            let _ = fallocate(&self.file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, len);
        }
        let _ = (offset, len);
    }
}

/// One file's part of [`Disk::temporary_bytes`].
struct CountedSize {
    disk: Arc<Disk>,
    bytes: AtomicU64,
}

impl CountedSize {
    fn set(&self, bytes: u64) {
        let mut total = lock(&self.disk.temporary_bytes);
        *total = total.saturating_add(bytes).saturating_sub(self.bytes.swap(bytes, Relaxed));
    }
}

impl Drop for CountedSize {
    fn drop(&mut self) {
        self.set(0);
    }
}
