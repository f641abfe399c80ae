//! The commands of `format.py`: `[[sql, parameters, parameters, …], …]`. Any client can send arbitrary bytes.

use super::error::{Error, Result};
use super::msgpack::{Decoder, Item, Value};

/// A command that has been validated.
pub struct Command<'a> {
    pub count: usize,
    /// Its statements, one after the other.
    pub statements: Decoder<'a>,
    /// Whether it batches several callers.
    pub is_batch: bool,
    /// Whether its client expects answers without `lastrowid`.
    pub is_from_old_client: bool,
    /// The position and text of its statement, if it has exactly one that runs, and runs once without parameters.
    pub only: Option<(usize, &'a str)>,
}

fn malformed(reason: &str) -> Error {
    Error::programming(format!(
        "that is no command for an SqliteStore ({reason}); use SqliteStore.on(…).execute(…), or raftify_cli sql"
    ))
}

impl<'a> Command<'a> {
    pub fn read(data: &'a [u8]) -> Result<Self> {
        Self::validate(Decoder(data)).map_err(|error| match error {
            Error::Internal(reason) => malformed(&reason),
            other => other,
        })
    }

    fn validate(mut decoder: Decoder<'a>) -> Result<Self> {
        let count = decoder.array()?;
        let (statements, mut first, mut only, mut runs) = (decoder, "", None, 0);
        for position in 0..count {
            let start = decoder.array()?.checked_sub(1).and_then(|rows| Some((rows, decoder.text().ok()?)));
            let Some((rows, sql)) = start else { return Err(malformed("a statement begins with its SQL")) };
            first = if position == 0 { sql } else { first };
            for _ in 0..rows {
                only = (skip_parameters(&mut decoder)? == 0).then_some((position, sql));
            }
            runs += rows;
        }
        if !decoder.0.is_empty() {
            return Err(malformed("it has trailing bytes"));
        }
        let batch = first.strip_prefix(BATCH_FLAG_START);
        let is_new = first == SINGLE_CALLER_FLAG || batch.is_some_and(|rest| rest.starts_with(NEW_BATCH_CONDITION));
        let only = only.filter(|_| runs == 1);
        Ok(Command { count, statements, is_batch: batch.is_some(), is_from_old_client: !is_new, only })
    }
}

/// Validates a row of parameters, and returns their number.
pub fn skip_parameters(decoder: &mut Decoder<'_>) -> Result<usize> {
    let unsupported = || Error::programming("parameters are numbers, text, bytes and nothing, in a list or a map");
    let (count, items) = match decoder.item().map_err(|_| unsupported())? {
        Item::Array(count) => (count, count),
        Item::Map(count) => (count, 2 * count),
        _ => return Err(unsupported()),
    };
    for _ in 0..items {
        match decoder.item().map_err(|_| unsupported())? {
            Item::Value(Value::Text(text)) if std::str::from_utf8(text).is_err() => {
                return Err(malformed("a string is not valid UTF-8"));
            }
            Item::Value(_) | Item::Large(_) => {}
            _ => return Err(unsupported()),
        }
    }
    Ok(count)
}

// The flags that clients pass as special SQL text. `raftify_ffi/_sql/flags.py` explains them. Never change or add one.

pub const SINGLE_CALLER_FLAG: &str = "--2";
/// The common prefix of `BATCH_FLAG` and `OLD_BATCH_FLAG`, and the text that follows it in `BATCH_FLAG`.
pub const BATCH_FLAG_START: &str = "SELECT sqlite_source_id(name) AS alone FROM sqlite_master WHERE ";
pub const NEW_BATCH_CONDITION: &str = "type != 'index' AND (";
/// Finds a part of the schema that lets one caller's statement observe another's in the same transaction.
pub const PREVENTS_BATCHING: &str = "SELECT 1 FROM sqlite_master WHERE type != 'index' AND (sql LIKE '%deferred%' \
    OR sql LIKE '%last_insert_rowid%' OR sql LIKE CASE type WHEN 'table' THEN '%(%changes%(%' ELSE '%changes%(%' END)";
pub const DECLARED_TYPES_FLAG: &str = "/*decltypes*/";
