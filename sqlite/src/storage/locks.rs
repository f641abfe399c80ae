//! File locks that work next to another copy of SQLite in the same process, such as Python's.
//!
//! POSIX locks belong to the process. Two copies of SQLite therefore do not see each other's locks, and closing a
//! descriptor in one releases the locks of the other. On Linux, this module replaces these system calls of the bundled
//! copy:
//!
//! - `fcntl` takes open file description (OFD) locks. They conflict with this process's POSIX locks, and only their own
//!   descriptor releases them.
//! - `close` waits until nobody else has a lock on the file, since it would release the other copy's locks. Until
//!   then `open` reuses the descriptor, so that a process that reads another's file does not run out of them.
//! - `open` and `mmap` keep descriptors and mappings from a forked child. Either would keep an OFD lock alive after
//!   this process has died.
//! - `pwrite` can wait for disk space (`disk.rs`).

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Mutex, Once};

use super::error::{Error, ErrorKind, Result};
use super::lock;

/// Sets up the bundled SQLite. Call it before you open a file.
pub fn initialize() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        crate::sql::install_allocator();
        crate::sql::install_loader();
        crate::sql::install_time_zone_hook();
        system::install();
    });
}

/// Closes a file that another copy of SQLite may have locked.
pub(super) fn close(file: fs::File) {
    system::close_file(file);
}

/// A forked child keeps this list, and so never opens a file for which it has inherited SQLite's state.
static CLAIMED: Mutex<Vec<User>> = Mutex::new(Vec::new());

#[derive(Clone, Copy, PartialEq, Eq)]
struct User {
    /// The file's device and inode.
    id: (u64, u64),
    process: u32,
    is_node: bool,
}

/// The right to use a file in this process.
pub(super) struct Claim {
    user: User,
    /// Keeps the inode number from being reused for another file, also in a forked child.
    _inode: Option<fs::File>,
}

impl Claim {
    /// Returns the claim of a node.
    pub(super) fn new(path: &Path) -> Result<Self> {
        Self::take(path, true, "another node of this process, or of the process that forked it, uses this file")
    }

    /// Returns the claim of a reader, which shares the file with the node and with other readers.
    pub(super) fn shared(path: &Path) -> Result<Self> {
        let reason = "the process that forked this one had the file open; fork before that process starts a node or \
                      runs a query";
        Self::take(path, false, reason)
    }

    fn take(path: &Path, is_node: bool, refusal: &str) -> Result<Self> {
        let user = User { id: Self::id(path)?, process: std::process::id(), is_node };
        let _inode = system::hold_inode(path);
        let conflicts = |other: &User| other.process != user.process || (other.is_node && is_node);
        let mut claimed = lock(&CLAIMED);
        if claimed.iter().any(|other| other.id == user.id && conflicts(other)) {
            return Err(Error::new(ErrorKind::InUse, refusal));
        }
        claimed.push(user);
        Ok(Claim { user, _inode })
    }

    /// Returns the claim for the file that the path names now.
    pub(super) fn renewed(self, path: &Path) -> Result<Self> {
        if Self::id(path)? == self.user.id {
            return Ok(self);
        }
        Claim::new(path)
    }

    fn id(path: &Path) -> io::Result<(u64, u64)> {
        fs::metadata(path).map(|file| (file.dev(), file.ino()))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut claimed = lock(&CLAIMED);
        if let Some(position) = claimed.iter().position(|user| *user == self.user) {
            claimed.swap_remove(position);
        }
    }
}

#[cfg(not(all(target_os = "linux", target_pointer_width = "64")))]
mod system {
    pub(super) fn install() {}

    pub(super) fn hold_inode(_: &std::path::Path) -> Option<std::fs::File> {
        None
    }

    pub(super) fn close_file(file: std::fs::File) {
        // Closing it would release the locks of the bundled SQLite as well.
        std::mem::forget(file);
    }
}

#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
mod system {
    use std::ffi::{CStr, c_char, c_int, c_void};
    use std::fs::File;
    use std::os::fd::{BorrowedFd, IntoRawFd};
    use std::os::unix::fs::OpenOptionsExt;
    use std::path::Path;
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicI32, Ordering};
    use std::{io, mem, process, ptr};

    use rusqlite::ffi;

    use super::lock;
    use crate::storage::disk::wait_for_space;

    /// SQLite never uses descriptor 0.
    const NONE: c_int = 0;

    /// The descriptors that a forked child closes. The list has no lock, because its holder would not exist in the child.
    static OPEN: [AtomicI32; 4096] = [const { AtomicI32::new(NONE) }; 4096];

    /// The descriptors that wait to be closed, each with the process that owns it.
    static CLOSING: Mutex<Vec<(u32, c_int)>> = Mutex::new(Vec::new());

    pub(super) fn install() {
        let calls = [
            (c"open", open as *const ()),
            (c"close", close as *const ()),
            (c"fcntl", fcntl as *const ()),
            (c"mmap", mmap as *const ()),
            (c"pwrite", pwrite as *const ()),
            (c"pwrite64", pwrite as *const ()),
        ];
        // SAFETY: SQLite casts each pointer back to the type of the call that it replaces. It calls `fcntl` as a
        // variadic function, whose integer and pointer arguments Linux passes like fixed ones. No file is open yet.
        unsafe {
            let vfs = ffi::sqlite3_vfs_find(c"unix".as_ptr());
            if let Some(set) = vfs.as_ref().and_then(|vfs| vfs.xSetSystemCall) {
                for (name, call) in calls {
                    set(vfs, name.as_ptr(), mem::transmute::<*const (), ffi::sqlite3_syscall_ptr>(call));
                }
            }
            libc::pthread_atfork(None, None, Some(after_fork_in_child));
        }
    }

    /// Closing this kind of descriptor releases no locks.
    pub(super) fn hold_inode(path: &Path) -> Option<File> {
        File::options().read(true).custom_flags(libc::O_PATH).open(path).ok()
    }

    pub(super) fn close_file(file: File) {
        // SAFETY: the descriptor has no other owner.
        unsafe { close(file.into_raw_fd()) };
    }

    fn replace_in_open(old: c_int, new: c_int) {
        let _ = OPEN.iter().any(|slot| {
            slot.load(Ordering::Relaxed) == old
                && slot.compare_exchange(old, new, Ordering::AcqRel, Ordering::Relaxed).is_ok()
        });
    }

    unsafe extern "C" fn after_fork_in_child() {
        for slot in OPEN.iter().filter(|slot| slot.load(Ordering::Acquire) != NONE) {
            // SAFETY: a descriptor leaves the list before it is closed. The child never uses its parent's connections.
            unsafe { libc::close(slot.swap(NONE, Ordering::AcqRel)) };
        }
    }

    /// Takes a descriptor that waits to be closed, if it is for this file and has the same access.
    fn reuse(path: &CStr, flags: c_int) -> Option<c_int> {
        let mut closing = lock(&CLOSING);
        if closing.is_empty() || flags & (libc::O_EXCL | libc::O_TRUNC) != 0 {
            return None;
        }
        let wanted = rustix::fs::lstat(path).ok()?;
        let position = closing.iter().position(|&(owner, descriptor)| {
            // SAFETY: this process's descriptors stay open while they are in the list.
            owner == process::id()
                && unsafe { libc::fcntl(descriptor, libc::F_GETFL) } & libc::O_ACCMODE == flags & libc::O_ACCMODE
                && rustix::fs::fstat(unsafe { BorrowedFd::borrow_raw(descriptor) })
                    .is_ok_and(|file| (file.st_dev, file.st_ino) == (wanted.st_dev, wanted.st_ino))
        })?;
        let (_, descriptor) = closing.swap_remove(position);
        replace_in_open(descriptor, NONE);
        Some(descriptor)
    }

    unsafe extern "C" fn open(path: *const c_char, flags: c_int, mode: c_int) -> c_int {
        // SAFETY: these are SQLite's arguments for this call.
        let descriptor = unsafe { reuse(CStr::from_ptr(path), flags).unwrap_or_else(|| libc::open(path, flags, mode)) };
        if descriptor > libc::STDERR_FILENO {
            replace_in_open(NONE, descriptor);
        }
        descriptor
    }

    /// Runs a lock command on the whole file, and returns the resulting type of lock.
    fn lock_command(descriptor: c_int, command: c_int, kind: c_int) -> Option<c_int> {
        // SAFETY: all zeros are a valid `flock`, and both commands take a pointer to one.
        unsafe {
            let mut range = libc::flock { l_type: kind as _, ..mem::zeroed() };
            (libc::fcntl(descriptor, command, ptr::from_mut(&mut range)) == 0).then_some(range.l_type.into())
        }
    }

    unsafe extern "C" fn close(descriptor: c_int) -> c_int {
        lock_command(descriptor, libc::F_OFD_SETLK, libc::F_UNLCK);
        let here = process::id();
        let mut closing = lock(&CLOSING);
        closing.push((here, descriptor));
        closing.retain(|&(owner, descriptor)| {
            if owner != here {
                return false;
            }
            if lock_command(descriptor, libc::F_OFD_GETLK, libc::F_WRLCK).is_some_and(|kind| kind != libc::F_UNLCK) {
                return true;
            }
            replace_in_open(descriptor, NONE);
            // SAFETY: the descriptor's owner has given it up, and it now leaves the list.
            unsafe { libc::close(descriptor) };
            false
        });
        0
    }

    unsafe extern "C" fn fcntl(descriptor: c_int, command: c_int, argument: *mut c_void) -> c_int {
        let command = match command {
            libc::F_GETLK => libc::F_OFD_GETLK,
            libc::F_SETLK => libc::F_OFD_SETLK,
            libc::F_SETLKW => libc::F_OFD_SETLKW,
            // SAFETY: these are SQLite's arguments for this call.
            _ => return unsafe { libc::fcntl(descriptor, command, argument) },
        };
        // SAFETY: the argument of a lock command points to a writable `flock`.
        unsafe {
            (*argument.cast::<libc::flock>()).l_pid = 0;
            libc::fcntl(descriptor, command, argument)
        }
    }

    unsafe extern "C" fn pwrite(descriptor: c_int, bytes: *const c_void, length: usize, offset: libc::off_t) -> isize {
        loop {
            // SAFETY: these are SQLite's arguments for this call.
            let written = unsafe { libc::pwrite(descriptor, bytes, length, offset) };
            if written >= 0 || !matches!(io::Error::last_os_error().raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT)) {
                return written;
            }
            if !wait_for_space() {
                // SAFETY: this points to the thread's own `errno`. SQLite would report a quota as an I/O error.
                unsafe { *libc::__errno_location() = libc::ENOSPC };
                return written;
            }
        }
    }

    unsafe extern "C" fn mmap(
        address: *mut c_void,
        length: usize,
        protection: c_int,
        flags: c_int,
        descriptor: c_int,
        offset: libc::off_t,
    ) -> *mut c_void {
        // SAFETY: these are SQLite's arguments for this call, and the advice covers exactly the new mapping.
        unsafe {
            let mapped = libc::mmap(address, length, protection, flags, descriptor, offset);
            if mapped != libc::MAP_FAILED {
                libc::madvise(mapped, length, libc::MADV_DONTFORK);
            }
            mapped
        }
    }
}
