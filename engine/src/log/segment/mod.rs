//! The segment log, which stores the log in recycled, fixed-size files. Each batch of writes becomes one
//! checksummed frame and costs one sync.
//!
//! ```text
//!  log/00000004.seg     [frame 81: all small records, entries 40..43][frame 82][frame 83]..[old content]
//!      00000001.seg     [frame 97: all small records, entries 61..61][frame 98][ torn? ][old content]
//!      00000003.seg     recycled: frames of lower generations and numbers
//!      00000005.seg     made ahead: zeros, written or only allocated
//!      00000006.new     a segment that is being made; removed at the next open
//!      durable, clean   as beside every log (see `files`)
//!
//!  frame = [magic, generation, CRC32C, length, number, directory, CRC of the frame before,
//!           hard state, bounds of the log, oldest segment needed, segment before][records of the batch]
//! ```
//!
//! This module contains the format (`frame`, `frame_builder`), individual files (`segment_file`), discovery of the
//! live segments (`chain`), reading (`walk`, `replay`), the index of entry locations (`entry_index`), and the
//! writer and reader. The log's consistency rules belong in `super::pending_state`, and fail-stop handling in
//! `crate::log::fail_stop`.
//!
//! Invariants (S9, segment frames):
//!
//! - A batch is one frame in one segment, written and synced as a unit.
//! - The entire log can be read from its live segments, oldest to newest. Each one starts with all small records.
//! - At most one torn frame follows the last intact frame. An intact frame with a higher number, in any segment,
//!   means that the frames in between are corrupt.
//! - A segment is overwritten only when no durable state needs it and no reader holds it.

mod chain;
mod entry_index;
mod frame;
mod frame_builder;
#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod fuzzing;
mod inspect;
mod open;
mod pieces;
mod pool;
mod read_buffer;
mod reader;
mod replay;
pub(super) mod salvage;
mod segment_file;
mod shared;
#[cfg(test)]
mod tests;
mod walk;
mod writer;

pub(crate) use inspect::SegmentView;
pub(crate) use open::{check, create, open};
pub(crate) use segment_file::is_segment_log;

/// The segment size in bytes once the log has grown. It is large enough to make rollovers rare, and small enough to
/// rewrite the newest segment quickly at every open.
pub(crate) const SEGMENT_SIZE: u64 = 16 << 20;
