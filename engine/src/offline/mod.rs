//! Work on directories and backups without a node: to say whether they are whole, and to make the
//! directories of a new cluster from them.
//!
//! Invariants:
//!
//! - What is there already is only read. New files lie under a name of their own.
//! - New directories are there whole, or not at all.

mod check;
mod numbering;
mod rebuild;
mod source;
mod token;

pub use check::check;
pub use rebuild::{rebuild, RebuildOptions};
