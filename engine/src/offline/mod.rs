//! Offline operations on directories and backups: verifying them, extracting their contents, and building the
//! directories of a new cluster from them.
//!
//! Invariants:
//!
//! - Existing data is only read. New files are written under a separate name.
//! - New directories appear atomically: they are either complete or absent.

mod archived_log;
mod cancel;
mod check;
mod continuity;
mod incomplete;
#[cfg(test)]
mod incomplete_tests;
mod numbering;
mod rebuild;
mod replay;
mod source;
mod token;

pub use archived_log::Target;
pub use cancel::Cancel;
pub use check::check;
pub use check::extract_state;
pub use rebuild::{RebuildOptions, rebuild, restore_log};
pub use replay::{ReplayFrom, extract_replay};
