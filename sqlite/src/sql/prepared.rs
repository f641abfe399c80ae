//! A user's statement: binding its parameters and encoding its rows, with the errors of Python's `sqlite3`.

use std::collections::HashMap;
use std::ffi::c_int;

use super::call::{Call, QUICK_MAX_BYTES};
use super::command::DECLARED_TYPES_FLAG;
use super::error::{Error, Result};
use super::limit_clause;
use super::msgpack::{Decoder, Encode, Item, Value};
use super::raw::{Db, Statement};
use super::rules::Effects;
use super::syntax::Kind;

/// The length at which `sqlite3` cuts the message about invalid text.
const MAX_DECODE_MESSAGE_BYTES: usize = 198;
/// The most that a value and its row add to the value's size.
const MAX_HEADER_BYTES: usize = 16;
/// A buffer doubles up to this size, and then grows by an eighth, because its unused part is charged too.
const MAX_DOUBLING_BYTES: usize = 32 << 10;

pub struct Prepared {
    pub statement: Statement,
    pub kind: Kind,
    pub effects: Effects,
    /// Whether it inserts into a table that has row ids.
    pub inserts_row_id: bool,
    /// Whether its plan allows the event loop, once that is known.
    pub is_quick: Option<bool>,
    /// Whether it has stopped at a row that did not fit in its batch.
    pub is_paused: bool,
    with_types: bool,
    /// The indexes of the parameters with each name, once a map has been bound.
    names: Option<HashMap<Vec<u8>, Vec<c_int>>>,
}

impl Prepared {
    pub fn new(db: &Db, call: &Call<'_>, sql: &str) -> Result<Prepared> {
        let (kind, mut is_quick) = (Kind::of(sql), None);
        let statement = db.prepare(sql).or_else(|error| match &error {
            Error::Sqlite(_, message) if kind == Kind::Change && limit_clause::may_have_caused(message) => {
                is_quick = Some(false); // `Plan` would not understand it
                db.prepare(&limit_clause::rewrite(db, sql)?.ok_or(error)?)
            }
            _ => Err(error),
        })?;
        let effects = call.effects.take();
        call.effects.borrow_mut().add(&effects);
        let inserts_row_id = matches!(kind, Kind::Insert | Kind::Upsert)
            && effects.inserts_into.as_ref().is_some_and(|table| db.has_row_ids(table));
        call.check()?; // the lookup may have failed for lack of memory
        let with_types = sql.starts_with(DECLARED_TYPES_FLAG);
        Ok(Prepared { statement, kind, effects, inserts_row_id, is_quick, is_paused: false, with_types, names: None })
    }

    /// Binds the next row of parameters, runs the statement, and adds its rows to `rows`.
    pub fn run(&mut self, call: &Call<'_>, parameters: &mut Decoder<'_>, rows: &mut Rows) -> Result<()> {
        let has_row = self.bind(parameters).and_then(|()| {
            call.has_run_dml.set(call.has_run_dml.get() || self.kind.is_dml());
            self.statement.step()
        });
        self.read(call, has_row, rows)
    }

    /// Adds the rows that follow the previous batch, if there are any.
    pub fn resume(&mut self, call: &Call<'_>, rows: &mut Rows) -> Result<()> {
        self.read(call, Ok(self.is_paused), rows)
    }

    fn read(&mut self, call: &Call<'_>, has_row: Result<bool>, rows: &mut Rows) -> Result<()> {
        let result = has_row.and_then(|has_row| rows.fetch(call, &mut self.statement, self.with_types, has_row));
        self.is_paused = matches!(result, Ok(true));
        if !self.is_paused {
            self.statement.reset();
        }
        result.map(drop)
    }

    fn bind(&mut self, parameters: &mut Decoder<'_>) -> Result<()> {
        let needed = self.statement.parameter_count();
        match parameters.item()? {
            Item::Array(count) if count == needed as usize => {
                (1..=needed).try_for_each(|index| self.statement.bind(index, parameters.value()?))
            }
            Item::Array(count) => Err(Error::programming(format!(
                "Incorrect number of bindings supplied. The current statement uses {needed}, and there are {count} \
                 supplied."
            ))),
            Item::Map(count) => self.bind_by_name(parameters, count),
            _ => Err(Error::Internal("parameters must be an array or a map".into())),
        }
    }

    fn bind_by_name(&mut self, parameters: &mut Decoder<'_>, count: usize) -> Result<()> {
        let needed = self.statement.parameter_count();
        let statement = &mut self.statement;
        let name_of = |statement: &Statement, index| Some(statement.parameter_name(index)?.get(1..)?.to_owned());
        let names = self.names.get_or_insert_with(|| {
            let mut names = HashMap::<_, Vec<_>>::new();
            for index in 1..=needed {
                if let Some(name) = name_of(statement, index) {
                    names.entry(name.into_bytes()).or_default().push(index);
                }
            }
            names
        });
        let mut values = vec![None; needed as usize];
        for _ in 0..count {
            let (key, value) = (parameters.item()?, *parameters);
            parameters.item()?;
            let Item::Value(Value::Text(name)) = key else { continue };
            for index in names.get(name).into_iter().flatten() {
                if let Some(slot) = values.get_mut(*index as usize - 1) {
                    *slot = Some(value);
                }
            }
        }
        for (index, value) in (1..).zip(values) {
            let Some(mut value) = value else {
                return Err(Error::programming(match name_of(statement, index) {
                    Some(name) => format!("You did not supply a value for binding parameter :{name}."),
                    None => {
                        format!("Binding {index} has no name, but you supplied a dictionary (which has only names).")
                    }
                }));
            };
            statement.bind(index, value.value()?)?;
        }
        Ok(())
    }
}

/// The encoded result of a statement, or one batch of it.
pub struct Rows {
    /// The encoded array of names, or nothing if the statement has not run.
    columns: Vec<u8>,
    data: Vec<u8>,
    count: usize,
    /// The size that has been charged to the pool.
    charged_bytes: usize,
    max_bytes: usize,
    /// The size at which the statement pauses. A larger row is a batch of its own.
    batch_bytes: usize,
}

impl Rows {
    pub fn new(max_bytes: usize, batch_bytes: Option<u64>) -> Self {
        let batch_bytes = batch_bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX);
        Rows { columns: Vec::new(), data: Vec::new(), count: 0, charged_bytes: 0, max_bytes, batch_bytes }
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Makes room for a value, or a name. The charge lasts until the call ends, and covers one copy: each step from here
    /// to Python makes one, and then frees its source.
    #[inline]
    fn reserve(&mut self, call: &Call<'_>, size: usize) -> Result<()> {
        let needed = self.columns.len() + self.data.len() + size + MAX_HEADER_BYTES;
        if needed > self.charged_bytes {
            let charged = needed + (self.data.len() / 8).max((needed + 64).min(MAX_DOUBLING_BYTES));
            call.charge(2 * (charged - self.charged_bytes))?;
            self.charged_bytes = charged;
            self.data.reserve_exact(charged - self.columns.len() - self.data.len());
        }
        Ok(())
    }

    /// Adds the current row and those after it. Returns whether it has stopped at a row that did not fit in the batch.
    fn fetch(
        &mut self,
        call: &Call<'_>,
        statement: &mut Statement,
        with_types: bool,
        mut has_row: bool,
    ) -> Result<bool> {
        let width = statement.column_count(); // the first step may have prepared the statement again
        if width > 0 && self.columns.is_empty() {
            self.columns.array(width as usize);
            for index in 0..width {
                let mut name = statement.column_name(index);
                if with_types {
                    name = format!("{name}\0{}", statement.declared_type(index)).into();
                }
                self.reserve(call, name.len())?;
                self.columns.text(&name);
            }
        }
        while has_row {
            let row_start = self.data.len();
            self.data.array(width as usize);
            for index in 0..width {
                let value = statement.column(index)?;
                let size = if let Value::Text(data) | Value::Blob(data) = value { data.len() } else { 0 };
                if self.data.len() + size > self.batch_bytes && !self.is_empty() {
                    call.need_thread_if(true)?; // all queries on the event loop share one connection
                    self.data.truncate(row_start);
                    return Ok(true);
                }
                if self.data.len() + size > self.max_bytes {
                    return Err(Error::LargeResult {
                        limit: self.max_bytes,
                        has_written: statement.read_only_flag() == 0,
                    });
                }
                call.need_thread_if(self.data.len() + size > 4 * QUICK_MAX_BYTES)?;
                self.reserve(call, size)?;
                match value {
                    Value::Text(text) if std::str::from_utf8(text).is_err() => {
                        return Err(invalid_text(&statement.column_name(index), text));
                    }
                    _ => self.data.value(value),
                };
            }
            self.count += 1;
            has_row = statement.step()?;
        }
        Ok(false)
    }

    /// Appends the columns and the rows, as two items.
    pub fn append_to(self, out: &mut Vec<u8>) {
        if self.columns.is_empty() {
            out.array(0);
        }
        // A vector that grew by doubling for the items that follow would map twice the result.
        out.reserve(self.columns.len() + self.data.len() + 4 * MAX_HEADER_BYTES);
        out.extend_from_slice(&self.columns);
        out.array(self.count).extend_from_slice(&self.data);
    }
}

fn invalid_text(column: &str, text: &[u8]) -> Error {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    let parts = [b"Could not decode to UTF-8 column '", column.as_bytes(), b"' with text '", text, b"'"];
    let bytes = parts.into_iter().flatten().take(MAX_DECODE_MESSAGE_BYTES);
    Error::operational(
        bytes.map(|byte| if byte.is_ascii() { char::from(*byte) } else { '\u{fffd}' }).collect::<String>(),
    )
}
