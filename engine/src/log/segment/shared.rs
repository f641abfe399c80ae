//! State shared by the writer and reader of a segment log, and helpers for the parts common to all frames.

use std::path::PathBuf;
use std::sync::Arc;

use super::entry_index::EntryIndex;
use super::frame::FrameHeader;
use crate::log::lock::DirectoryLock;
use crate::log::pending_state::PendingState;
use crate::log_state::Identity;

/// The entry index and the directory. The directory lock is dropped last.
pub(super) struct SegmentShared {
    pub(super) index: EntryIndex,
    pub(super) log_dir: PathBuf,
    pub(super) _lock: Arc<DirectoryLock>,
}

/// Returns the directory's id in the truncated form that frames store.
pub(super) fn directory_number(identity: &Identity) -> u64 {
    identity.directory.0 as u64
}

/// Returns the header for a frame that leaves the log in state `pending`. The caller fills in the segment and chain
/// fields.
pub(super) fn header_of(pending: &PendingState) -> FrameHeader {
    FrameHeader {
        number: pending.bounds.number,
        directory: directory_number(&pending.identity),
        term: pending.hard_state.term,
        vote: pending.hard_state.vote,
        commit: pending.hard_state.commit,
        first: pending.bounds.first,
        prev_term: pending.bounds.prev_term,
        last: pending.bounds.last,
        ..FrameHeader::default()
    }
}
