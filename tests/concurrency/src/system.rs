//! System calls that threads use to signal each other. The kernel executes them, and the checker may run other
//! threads before each one.

use shuttle::sync::atomic::{AtomicBool, Ordering};

/// Lets the checker switch to another thread, and does nothing else.
fn switch() {
    AtomicBool::new(false).load(Ordering::SeqCst);
}

pub fn read(fd: impl std::os::fd::AsFd, bytes: &mut [u8]) -> rustix::io::Result<usize> {
    switch();
    rustix::io::read(fd, bytes)
}

pub fn write(fd: impl std::os::fd::AsFd, bytes: &[u8]) -> rustix::io::Result<usize> {
    switch();
    rustix::io::write(fd, bytes)
}
