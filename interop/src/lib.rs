//! Reads ([`read`], [`inspect`]) and imports ([`import`]) the data directories of the crate `raftify` 0.1.x, called
//! upstream here.
//!
//! None of upstream's code is needed. Its format consists of a few LMDB keys and the protobuf messages of `raft-proto`,
//! which both raft crates share. `check_symbols.sh` verifies that the library does not link upstream. Only
//! `interop/upstream` does, the program that writes the test data.
//!
//! Invariants:
//! - Upstream's directory is read with pread, and is never written, locked or mapped. A damaged file therefore causes
//!   an error, not a crash.
//! - `import` creates either a complete directory or none.
#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing))]

mod format;
mod import;
mod inspect;
mod plan;
mod upstream;

pub use import::{ImportOptions, ImportReport, import};
pub use inspect::inspect;
pub use upstream::{UpstreamLog, UpstreamSnapshot, is_upstream, read};
