//! The C ABI of raftify: handles, argument checks, and the queue that delivers replies. The header
//! `include/raftify.h` is generated from this crate.
//!
//! All code that touches a foreign pointer belongs here, and so does nearly all of raftify's `unsafe`
//! code. The engine uses `unsafe` only to open LMDB's memory map, and in an allocator for tests and
//! fuzzing. Raft decisions and node I/O do not belong here.
//!
//! Invariants of every exported function:
//! - It never unwinds. A panic becomes `RAFTIFY_ERR_INTERNAL`, and closes the node or client in
//!   which it happened ([`panic`]).
//! - It rejects a NULL, a length without a pointer, and invalid UTF-8 with
//!   `RAFTIFY_ERR_INVALID_ARGUMENT` ([`pointer`]).
//! - In a forked child, it rejects the parent's handles with `RAFTIFY_ERR_FORKED`. Freeing such a
//!   handle leaks it ([`fork`]).
//! - It rejects a freed handle with `RAFTIFY_ERR_CLOSED`, and a handle of the wrong type with
//!   `RAFTIFY_ERR_INVALID_ARGUMENT` ([`handle_cell`]).
//! - Inside a callback, it rejects any operation that might wait for a callback, with
//!   `RAFTIFY_ERR_REENTRANT` ([`panic`]).
//! - It holds no lock while it calls a foreign function.
//!
//! The caller's obligations are stated once, in the preface of the header: pointers are valid for the call,
//! and a freed handle is not used once `handle_cell::MAX_FREED_HANDLES` more handles have been freed. Another thread may
//! free a handle during a call, because the call keeps the object alive. Every `unsafe` block names the
//! obligation that it relies on.
// Every exported function states its contract in the header, for callers in C.
#![allow(clippy::missing_safety_doc)]
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing))]

// The public modules, in the order that their items have in the header. The blank lines keep
// rustfmt from sorting them.
mod version;

mod error;

mod config;

mod secret;

mod runtime;

mod queue;

mod record;

mod node;

mod requests;

mod answers;

mod prepare;

mod machine;

mod client;

mod repeat;

mod digests;

mod admin;

mod inspect;

mod offline;

#[cfg(feature = "interop")]
mod import;

mod fork;

mod layout;

#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod handle_cell;
mod json;
mod open_requests;
mod panic;
mod pointer;
mod sink;
/// cbindgen:ignore
#[cfg(feature = "sql")]
mod sql;
mod wake;

pub use admin::*;
pub use answers::*;
pub use client::*;
pub use config::*;
pub use digests::*;
pub use error::*;
pub use fork::*;
#[cfg(feature = "interop")]
pub use import::*;
pub use inspect::*;
pub use layout::*;
pub use machine::*;
pub use node::*;
pub use offline::*;
pub use prepare::*;
pub use queue::*;
pub use record::*;
pub use repeat::*;
pub use requests::*;
pub use runtime::*;
pub use secret::*;
pub use version::*;
