//! A bundled SQLite whose transactions are replicated as changed pages. `docs/internals/decisions.md` has the design.

pub mod sql;
pub mod storage;
