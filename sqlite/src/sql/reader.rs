//! A connection that answers queries from the committed file.

use std::ffi::c_int;
use std::path::Path;

use rusqlite::ffi;

use super::call::{Call, QUICK_MAX_BYTES, with_current};
use super::command::skip_parameters;
use super::connection::{Connection, Database, Limits};
use super::error::{Error, Result};
use super::msgpack::{Decoder, Encode, encoded};
use super::plan::Plan;
use super::prepared::Rows;
use super::raw::Db;
use super::rules::Access;
use super::syntax::Kind;
use crate::storage::{LocalFile, Position};

/// The most that a node can send.
const MAX_RESULT_BYTES: u64 = (64 << 20) - 4096;

enum Source {
    Node(Database),
    /// An application reads the file of the node on its host.
    Local(LocalFile),
}

pub struct Reader {
    connection: Connection,
    /// Declared last, so that the connection is closed before the file.
    source: Source,
}

impl AsMut<Connection> for Reader {
    fn as_mut(&mut self) -> &mut Connection {
        &mut self.connection
    }
}

/// Makes `'localtime'` and `'utc'` fail in a local read, because the application may have another time zone than the
/// node. Call it before any statement runs.
pub(crate) fn install_time_zone_hook() {
    unsafe extern "C" fn convert(time: *const libc::time_t, out: *mut libc::tm) -> c_int {
        // SAFETY: SQLite passes the arguments of `localtime_r`.
        (with_current(|call| call.is_local.get()) == Some(true) || unsafe { libc::localtime_r(time, out) }.is_null())
            .into()
    }
    // SAFETY: with the mode 2, this control takes a function of that type.
    unsafe { ffi::sqlite3_test_control(ffi::SQLITE_TESTCTRL_LOCALTIME_FAULT, 2, convert as *const ()) };
}

fn would_write() -> Error {
    Error::Refused("raftify.sql_changes", "a query cannot write; use execute(…) for this statement".into())
}

/// Encodes `[columns, rows]`, or `[columns, rows, read_index]`.
fn answer(rows: Rows, read_index: Option<u64>) -> Vec<u8> {
    let mut out = Vec::new();
    out.array(2 + usize::from(read_index.is_some()));
    rows.append_to(&mut out);
    if let Some(index) = read_index {
        out.unsigned(index);
    }
    out
}

fn checks_integrity(sql: &str) -> bool {
    sql.match_indices('_').any(|(at, _)| {
        let is_at = |start: usize, name: &str| {
            let found = at.checked_sub(start).and_then(|start| sql.get(start..start + name.len()));
            found.is_some_and(|found| found.eq_ignore_ascii_case(name))
        };
        is_at("integrity".len(), "integrity_check") || is_at("quick".len(), "quick_check")
    })
}

impl Reader {
    pub fn open(database: Database) -> Result<Self> {
        Self::new(Db::new(database.storage.open_reader()?), database.limits, Source::Node(database))
    }

    /// Opens the file with this device and inode, for [`Self::query_local`].
    pub fn open_local(path: &Path, id: (u64, u64), limits: Limits, reserve_bytes: u64) -> Result<Self> {
        let (file, connection) = LocalFile::open(path, id, reserve_bytes)?;
        Self::new(Db::new(connection), limits, Source::Local(file))
    }

    fn new(db: Db, limits: Limits, source: Source) -> Result<Self> {
        db.execute("PRAGMA query_only = ON", &[])?;
        let memory = limits.memory_bytes.saturating_add(MAX_RESULT_BYTES);
        Ok(Reader {
            connection: Connection::new(db, limits, Access::Read, memory, limits.value_bytes.max(MAX_RESULT_BYTES))?,
            source,
        })
    }

    fn guarded<T>(&mut self, call: &Call<'_>, body: impl FnOnce(&mut Connection) -> Result<T>) -> Result<T> {
        let connection = &mut self.connection;
        call.bytes_left.set(connection.limits.write_bytes);
        let keeps_snapshot = connection.db.in_transaction() || connection.cursor.is_some();
        let (disk, refreshed) = match &self.source {
            Source::Node(database) => {
                database.storage.check()?;
                let refreshed = if keeps_snapshot { Ok(false) } else { connection.refresh(database.schema_version()) };
                (database.storage.disk(), refreshed)
            }
            Source::Local(file) => (file.disk(), Ok(false)),
        };
        call.is_local.set(matches!(self.source, Source::Local(_)));
        call.disk.replace(Some(disk.clone()));
        let result = refreshed.and_then(|_| body(connection)).and_then(|result| call.check().map(|()| result));
        connection.cursor.take_if(|_| result.is_err());
        result.map_err(|error| match call.explain(error) {
            Error::Sqlite(ffi::SQLITE_READONLY, _) => would_write(),
            other => other,
        })
    }

    /// Returns the answer to a query. With `batch_bytes`, it may have only the first batch of rows.
    pub fn query(
        &mut self,
        call: &Call<'_>,
        sql: &str,
        mut parameters: Decoder<'_>,
        read_index: Option<u64>,
        batch_bytes: Option<u64>,
    ) -> Result<Vec<u8>> {
        call.need_thread_if(parameters.0.len() > QUICK_MAX_BYTES)?;
        skip_parameters(&mut parameters.clone())?;
        let mut rows = Rows::new(MAX_RESULT_BYTES as usize, batch_bytes);
        self.guarded(call, |connection| {
            call.charge(sql.len() + parameters.0.len())?; // Python has copied them into the request
            if checks_integrity(sql) {
                // FTS5 would compare the rows with its cached index, and report a later write as corruption.
                call.need_thread_if(true)?;
                connection.reload_schema()?;
            }
            connection.with_statement(call, sql, |_, prepared| match prepared.kind {
                Kind::Vacuum => Err(would_write()),
                _ => prepared.run(call, &mut parameters, &mut rows),
            })
        })?;
        Ok(answer(rows, read_index))
    }

    /// Like [`Self::query`], on a state that includes the one with which the node has answered a barrier (S40, local
    /// reads). Afterwards, only a cursor keeps the snapshot.
    pub fn query_local(
        &mut self,
        call: &Call<'_>,
        barrier: Position,
        sql: &str,
        parameters: Decoder<'_>,
        batch_bytes: u64,
    ) -> Result<Vec<u8>> {
        let begun = self.guarded(call, |connection| {
            connection.refresh(barrier.schema_cookie.into())?;
            connection.db.execute("BEGIN", &[])?;
            let found = Position::of(connection.db.connection())?;
            if found.schema_cookie != barrier.schema_cookie || found.applied < barrier.applied {
                connection.invalidate();
                return Err(Error::Refused("raftify.sql_old_barrier", "the file has changed since the barrier".into()));
            }
            Ok(())
        });
        let answer = begun.and_then(|()| self.query(call, sql, parameters, None, Some(batch_bytes)));
        call.lift_limits();
        if self.connection.db.in_transaction() {
            self.connection.db.execute("COMMIT", &[])?;
        }
        answer
    }

    /// Returns an answer with the next batch of rows.
    pub fn fetch(&mut self, call: &Call<'_>, read_index: Option<u64>, batch_bytes: u64) -> Result<Vec<u8>> {
        let mut rows = Rows::new(MAX_RESULT_BYTES as usize, Some(batch_bytes));
        self.guarded(call, |connection| connection.fetch(call, &mut rows, |_, _| ()))?;
        Ok(answer(rows, read_index))
    }

    /// Returns the encoded names of the tables that a query reads, or nil.
    pub fn tables_read(&mut self, call: &Call<'_>, sql: &str) -> Result<Vec<u8>> {
        call.need_thread_if(sql.len() > QUICK_MAX_BYTES)?;
        let tables = self.guarded(call, |connection| {
            if Kind::of(sql) != Kind::Select {
                return Ok(None);
            }
            // The plan and the names of its root pages must come from the same schema.
            let (db, mut pin) = (&connection.db, connection.db.prepare("SELECT count(*) FROM sqlite_master")?);
            pin.step()?;
            connection.restricted(call, || Plan::of(db, sql))?.tables(db, &connection.volatile)
        });
        let tables = tables.or_else(|error| if error.is_recoverable() { Ok(None) } else { Err(error) })?;
        Ok(encoded(|out| out.names(tables.as_ref().map(|tables| tables.iter()))))
    }

    /// Begins a read transaction, and returns the applied index of its snapshot.
    pub fn begin(&mut self, call: &Call<'_>) -> Result<u64> {
        self.roll_back()?;
        let result = self.guarded(call, |connection| {
            connection.db.execute("BEGIN", &[])?;
            Ok(Position::of(connection.db.connection())?.applied)
        });
        call.lift_limits();
        result.inspect_err(|_| drop(self.roll_back()))
    }

    pub fn roll_back(&mut self) -> Result<()> {
        if self.connection.db.in_transaction() {
            self.connection.db.execute("ROLLBACK", &[])?;
        }
        Ok(())
    }
}
