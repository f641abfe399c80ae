//! How far the clients of continuous backup have read the log.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use crate::sys::locks::lock;

pub const MAX_STREAMS: usize = 8;

/// The first index that the client of a stream may still need.
pub struct LogCursor {
    next_index: AtomicU64,
    /// Whether the client has only asked where the log ends. It may then go back to any earlier index.
    is_starting: AtomicBool,
}

impl LogCursor {
    pub fn move_to(&self, index: u64) {
        self.next_index.store(index, Ordering::SeqCst);
        self.is_starting.store(false, Ordering::SeqCst);
    }

    pub fn lower_to(&self, index: u64) {
        self.next_index.fetch_min(index, Ordering::SeqCst);
    }
}

/// The cursors of the open streams.
#[derive(Default)]
pub struct LogCursors(Mutex<Vec<Weak<LogCursor>>>);

impl LogCursors {
    /// Adds a cursor, which counts until it is dropped. Returns `None` at the limit.
    pub fn open(&self) -> Option<Arc<LogCursor>> {
        let mut cursors = lock(&self.0);
        cursors.retain(|cursor| cursor.strong_count() > 0);
        let cursor = LogCursor { next_index: AtomicU64::new(u64::MAX), is_starting: AtomicBool::new(true) };
        let cursor = (cursors.len() < MAX_STREAMS).then(|| Arc::new(cursor))?;
        cursors.push(Arc::downgrade(&cursor));
        Some(cursor)
    }

    /// Returns the lowest index, and whether any client is still starting.
    pub fn lowest(&self) -> Option<(u64, bool)> {
        let cursors = lock(&self.0);
        let places = cursors.iter().filter_map(Weak::upgrade).map(|cursor| {
            let is_starting = cursor.is_starting.load(Ordering::SeqCst);
            (cursor.next_index.load(Ordering::SeqCst), is_starting)
        });
        places.reduce(|lowest, place| (lowest.0.min(place.0), lowest.1 || place.1))
    }
}
