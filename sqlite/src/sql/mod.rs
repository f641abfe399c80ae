//! Runs users' SQL: on the leader's overlay for writes, and on the committed file for queries.
//!
//! Commands and answers have the encoding of `raftify_ffi/_sql/format.py`. Rows, counters and errors are those
//! that Python's `sqlite3` would give. The only entry point is [`serve`].

mod allocator;
mod apply;
mod call;
mod command;
mod connection;
mod drop_table;
mod error;
mod extensions;
mod functions;
mod handles;
mod limit_clause;
mod msgpack;
mod plan;
mod pool;
mod prepared;
mod raw;
mod reader;
mod regexp;
mod regexp_syntax;
mod requests;
mod rules;
mod statements;
mod syntax;
mod temporary;
mod writer;

pub(crate) use allocator::install_allocator;
pub use call::Callback;
pub(crate) use call::unlimited;
pub(crate) use extensions::install_loader;
pub(crate) use reader::install_time_zone_hook;
pub use requests::serve;
