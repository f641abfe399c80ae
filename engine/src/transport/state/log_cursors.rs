//! How far the clients of continuous backup have read the log.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use crate::sys::locks::lock;

pub const MAX_STREAMS: usize = 8;

/// For each open stream, the first index that its client may still need.
#[derive(Default)]
pub struct LogCursors(Mutex<Vec<Weak<AtomicU64>>>);

impl LogCursors {
    /// Adds a cursor, which counts until it is dropped. Returns `None` at the limit.
    pub fn open(&self) -> Option<Arc<AtomicU64>> {
        let mut cursors = lock(&self.0);
        cursors.retain(|cursor| cursor.strong_count() > 0);
        let cursor = (cursors.len() < MAX_STREAMS).then(|| Arc::new(AtomicU64::new(u64::MAX)))?;
        cursors.push(Arc::downgrade(&cursor));
        Some(cursor)
    }

    pub fn lowest(&self) -> Option<u64> {
        lock(&self.0).iter().filter_map(Weak::upgrade).map(|cursor| cursor.load(Ordering::Relaxed)).min()
    }
}
