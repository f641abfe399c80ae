//! Runs the statements of a command in the open transaction of the write connection, and encodes their answers.

use std::collections::BTreeSet;

use super::call::Call;
use super::command::PREVENTS_BATCHING;
use super::command::{Command, skip_parameters};
use super::connection::Connection;
use super::drop_table;
use super::error::{Error, Result, Stop};
use super::msgpack::{Decoder, Encode, Value};
use super::prepared::{Prepared, Rows};
use super::raw::Db;
use super::rules::{Effects, check_module};
use super::syntax::{CREATE_SEQUENCES, DumpStatement, Kind, dropped_table, is_explain};

const MAX_RESULT_BYTES: usize = 16 << 20;
const NO_VACUUM: &str = "VACUUM cannot run in a transaction; execute it as a call of its own";

/// The answer to one statement.
pub struct Answer {
    rows: Rows,
    changes: i64,
    row_id: Option<i64>,
}

impl Answer {
    pub fn empty() -> Self {
        Answer { rows: Rows::new(MAX_RESULT_BYTES, None), changes: 0, row_id: None }
    }

    pub fn append_to(self, out: &mut Vec<u8>, has_row_id: bool) {
        out.array(3 + usize::from(has_row_id));
        self.rows.append_to(out);
        out.integer(self.changes);
        if has_row_id {
            out.value(self.row_id.map_or(Value::Null, Value::Integer));
        }
    }
}

/// Returns the number of changed rows and the inserted row id of the statement that has just run once. SQLite counts
/// the changes only at the last row.
fn changes_of(db: &Db, prepared: &Prepared) -> (i64, Option<i64>) {
    let changes = if prepared.kind.is_dml() && !prepared.is_paused { db.changes() } else { 0 };
    let has_inserted = changes > 0 && prepared.inserts_row_id;
    (changes, Some(db.last_row_id()).filter(|id| has_inserted && (*id != 0 || prepared.kind == Kind::Insert)))
}

/// Returns the answers to a command whose statement has paused, with its next batch of rows.
pub fn fetch(connection: &mut Connection, call: &Call<'_>, batch_bytes: u64) -> Result<Vec<u8>> {
    let (mut rows, mut out) = (Rows::new(MAX_RESULT_BYTES, Some(batch_bytes)), Vec::new());
    let (changes, row_id) = connection.fetch(call, &mut rows, changes_of)?;
    call.check()?;
    Answer { rows, changes, row_id }.append_to(out.array(1), true);
    Ok(out)
}

pub struct Statements<'a> {
    pub connection: &'a mut Connection,
    pub call: &'a Call<'a>,
    /// What the transaction has changed so far.
    pub effects: &'a mut Effects,
    /// Whether the schema lets callers share a transaction, once that is known.
    pub may_batch: &'a mut Option<bool>,
    /// The position of the running statement.
    pub position: &'a mut Option<usize>,
}

impl Statements<'_> {
    /// With `batch_bytes`, a command that runs one statement once may return only its first batch of rows.
    pub fn run(&mut self, command: &Command<'_>, has_row_ids: bool, batch_bytes: Option<u64>) -> Result<Vec<u8>> {
        let (mut out, mut decoder) = (Vec::new(), command.statements);
        out.array(command.count);
        for position in 0..command.count {
            *self.position = Some(position);
            let (runs, sql) = (decoder.array()?.saturating_sub(1), decoder.text()?);
            // `BATCH_FLAG` is an invalid statement, so running it tells the client to send the statements separately.
            let answer = if runs == 0 || (position == 0 && command.is_batch && self.may_batch()?) {
                skip(&mut decoder, runs)
            } else if let Some(statement) = DumpStatement::of(sql) {
                self.run_from_dump(statement).and_then(|()| skip(&mut decoder, runs))
            } else {
                let rows = Rows::new(MAX_RESULT_BYTES, batch_bytes.filter(|_| command.count == 1 && runs == 1));
                self.run_one(sql, &mut decoder, runs, command.count - position - 1, command.is_batch, rows)
            };
            let effects = self.call.effects.take();
            self.effects.add(&effects);
            if effects.changes_schema || effects.changes_settings {
                self.connection.invalidate();
            }
            answer?.append_to(&mut out, has_row_ids);
            if out.len() as u64 > self.connection.limits.memory_bytes {
                return Err(Error::Stopped(Stop::Memory));
            }
            self.call.check()?;
        }
        *self.position = None;
        Ok(out)
    }

    fn may_batch(&mut self) -> Result<bool> {
        let known = self.may_batch.filter(|_| !self.effects.changes_schema);
        let may_batch = match known {
            Some(known) => known,
            None => !self.connection.db.execute(PREVENTS_BATCHING, &[])?,
        };
        Ok(*self.may_batch.insert(may_batch))
    }

    /// Runs a statement for each row of its parameters. `following` is the number of statements after it.
    fn run_one(
        &mut self,
        sql: &str,
        parameters: &mut Decoder<'_>,
        runs: usize,
        following: usize,
        is_batch: bool,
        rows: Rows,
    ) -> Result<Answer> {
        let call = self.call;
        self.connection.with_statement(call, sql, |db, prepared| {
            let (mut answer, kind) = (Answer { rows, changes: 0, row_id: None }, prepared.kind);
            if kind == Kind::Vacuum {
                return Err(Error::not_supported(NO_VACUUM));
            }
            if let Some(table) = prepared.effects.drops.as_ref().filter(|_| !is_explain(sql)) {
                let affected = &prepared.effects.tables;
                drop_table::check(db, table, affected, || dropped_next(*parameters, runs, following))?;
            }
            if is_batch && kind == Kind::Upsert {
                db.set_last_row_id(0); // hide the previous caller's row id
            }
            for _ in 0..runs {
                prepared.run(call, parameters, &mut answer.rows)?;
                let (changes, row_id) = changes_of(db, prepared);
                answer.changes += changes;
                answer.row_id = row_id.filter(|_| runs == 1);
            }
            Ok(answer)
        })
    }

    fn run_from_dump(&mut self, statement: DumpStatement) -> Result<()> {
        self.call.need_thread_if(true)?;
        let db = &self.connection.db;
        match statement {
            DumpStatement::Skipped => Ok(()),
            DumpStatement::Sequences => write_schema(db, self.call, CREATE_SEQUENCES, &[]),
            DumpStatement::VirtualTable { name, module, sql } => {
                check_module(db.modules(), &module).map_err(Error::not_supported)?;
                // SQLite skips this check for a writable schema. The table could hide `sqlite_dbpage` on every node.
                if name.to_ascii_lowercase().starts_with("sqlite_") {
                    return Err(Error::operational(format!("object name reserved for internal use: {name}")));
                }
                let (key, sql) = (Value::Text(name.as_bytes()), Value::Text(sql.as_bytes()));
                if db.execute("SELECT 1 FROM sqlite_master WHERE name = ? COLLATE NOCASE", &[key])? {
                    return Err(Error::operational(format!("table {name} already exists")));
                }
                write_schema(db, self.call, "INSERT INTO sqlite_master VALUES ('table', ?1, ?1, 0, ?2)", &[key, sql])
            }
        }
    }
}

fn skip(parameters: &mut Decoder<'_>, runs: usize) -> Result<Answer> {
    (0..runs).try_for_each(|_| skip_parameters(parameters).map(drop))?;
    Ok(Answer::empty())
}

/// Returns the tables that are dropped directly after the statement whose parameters the decoder is about to read.
fn dropped_next(mut decoder: Decoder<'_>, mut runs: usize, following: usize) -> Result<BTreeSet<String>> {
    let mut tables = BTreeSet::new();
    for _ in 0..following {
        skip(&mut decoder, runs)?;
        runs = decoder.array()?.saturating_sub(1);
        let Some(table) = dropped_table(decoder.text()?).filter(|_| runs > 0) else { break };
        tables.insert(table);
    }
    Ok(tables)
}

/// Runs a statement that needs a writable schema. The connection is refreshed even if this fails halfway.
fn write_schema(db: &Db, call: &Call<'_>, sql: &str, parameters: &[Value<'_>]) -> Result<()> {
    call.effects.borrow_mut().changes_schema = true;
    let mut version = db.prepare("PRAGMA schema_version")?;
    version.step()?;
    let next = if let Value::Integer(number) = version.column(0)? { (number as i32).wrapping_add(1) } else { 1 };
    drop(version);
    let result = db
        .execute("PRAGMA writable_schema = ON", &[])
        .and_then(|_| db.execute(sql, parameters))
        .and_then(|_| db.execute(&format!("PRAGMA schema_version = {next}"), &[]));
    db.execute("PRAGMA writable_schema = RESET", &[])?;
    result?;
    db.execute("SELECT 1 FROM sqlite_master", &[]).map(drop) // fails if the schema has become unreadable
}
