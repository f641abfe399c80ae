//! Fault injection for tests. Each fault fires once, on the test's own thread.

use std::cell::Cell;
use std::io;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A thread cannot be started.
    Thread,
    /// Writing to a snapshot file fails.
    Write,
    /// Syncing a snapshot file fails.
    Sync,
    /// Syncing the snapshot directory fails.
    SyncDirectory,
}

thread_local! {
    static NEXT: Cell<Option<Fault>> = const { Cell::new(None) };
}

/// Makes the next operation of this kind on this thread fail.
pub(crate) fn fail_next(fault: Fault) {
    NEXT.set(Some(fault));
}

/// Called before an operation of this kind. Returns the injected failure, if there is one.
pub(crate) fn due(fault: Fault) -> io::Result<()> {
    if NEXT.get() == Some(fault) {
        NEXT.set(None);
        return Err(io::Error::other("injected"));
    }
    Ok(())
}
