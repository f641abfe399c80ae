//! Tests of the C ABI. The fork and signal tests affect their whole process, so they are separate programs.
#![allow(unsafe_op_in_unsafe_fn, clippy::undocumented_unsafe_blocks)]
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

mod arguments;
mod client;
#[path = "../common/mod.rs"]
mod common;
mod digests;
mod empty_data;
mod monitoring;
mod node;
mod query;
mod quota;
mod tls;
