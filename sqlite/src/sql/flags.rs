//! The flags that clients pass as special SQL text. `raftify_ffi/_sql/flags.py` explains them. Never change or add one.

pub const SINGLE_CALLER_FLAG: &str = "--2";
/// The common prefix of `BATCH_FLAG` and `OLD_BATCH_FLAG`, and the text that follows it in `BATCH_FLAG`.
pub const BATCH_FLAG_START: &str = "SELECT sqlite_source_id(name) AS alone FROM sqlite_master WHERE ";
pub const NEW_BATCH_CONDITION: &str = "type != 'index' AND (";
/// Finds a part of the schema that lets one caller's statement observe another's in the same transaction.
pub const PREVENTS_BATCHING: &str = "SELECT 1 FROM sqlite_master WHERE type != 'index' AND (sql LIKE '%deferred%' \
    OR sql LIKE '%last_insert_rowid%' OR sql LIKE CASE type WHEN 'table' THEN '%(%changes%(%' ELSE '%changes%(%' END)";
pub const DECLARED_TYPES_FLAG: &str = "/*decltypes*/";
