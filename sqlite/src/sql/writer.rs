//! The leader's write connection, which all callers share. Each transaction begins with the same settings and counters.

use std::ptr;
use std::time::Duration;

use rusqlite::ffi;

use super::apply::write_note;
use super::call::{Call, QUICK_MAX_BYTES, on_commit};
use super::command::Command;
use super::connection::{Connection, Database};
use super::error::{Error, Failure, Reply, Result, Stop};
use super::functions::define_total_changes;
use super::msgpack::{Encode, Value, encoded, nothing};
use super::raw::{Db, Statement};
use super::rules::{Access, Effects, SETTING_PRAGMAS};
use super::statements::{self, Answer, Statements};
use super::syntax::{Kind, is_plain_vacuum};
use crate::storage::{ENTRY_OVERHEAD_BYTES, Overlay, Piece};

/// The state of one transaction.
#[derive(Default)]
struct Transaction {
    effects: Effects,
    /// How long its calls have run.
    spent: Duration,
    earlier_changes: i64,
    has_run_dml: bool,
    /// The position of the running statement in its command.
    position: Option<usize>,
}

/// A committed transaction whose entries have not all been taken.
struct Committed {
    result: Vec<u8>,
    note: Vec<u8>,
    changed_pages: bool,
    unerased_pages: usize,
}

/// The library's own statements.
struct Controls {
    begin: Statement,
    commit: Statement,
    rollback: Statement,
    /// DML without any effect, which is the only way to set `changes()` to 0.
    reset_changes: Statement,
}

pub struct Writer {
    controls: Option<Controls>,
    connection: Connection,
    overlay: Overlay,
    transaction: Transaction,
    committed: Option<Committed>,
    may_batch: Option<bool>,
    /// Whether the overlay may have a schema that the file will never get.
    has_own_schema: bool,
    has_own_settings: bool,
    /// Whether a `VACUUM` has turned the journal off.
    lacks_journal: bool,
    /// The disk space that the members have for the next writes, whether those free space, and the argument for
    /// [`Overlay::allow_free_pages`].
    pub disk_limit: (u64, bool, u64),
    /// Declared last, so that the connection is closed before the file.
    database: Database,
}

impl AsMut<Connection> for Writer {
    fn as_mut(&mut self) -> &mut Connection {
        &mut self.connection
    }
}

impl Writer {
    pub fn open(database: Database) -> Result<Self> {
        let (connection, overlay) = database.storage.open_writer()?;
        let (db, limits) = (Db::new(connection), database.limits);
        define_total_changes(&db)?;
        // SAFETY: the handle is live, and the hook needs no data.
        unsafe { ffi::sqlite3_commit_hook(db.handle(), Some(on_commit), ptr::null_mut()) };
        Ok(Writer {
            controls: None,
            connection: Connection::new(db, limits, Access::Write, limits.memory_bytes, limits.value_bytes)?,
            overlay,
            transaction: Transaction::default(),
            committed: None,
            may_batch: None,
            has_own_schema: false,
            has_own_settings: false,
            lacks_journal: false,
            disk_limit: (u64::MAX, false, 0),
            database,
        })
    }

    /// Runs a command as its own transaction, and returns its first entry.
    pub fn write(&mut self, call: &Call<'_>, command: &[u8], foreign_keys: bool, max_size: Option<u64>) -> Reply {
        self.must_be_idle()?;
        self.guarded(call, false, |writer| {
            call.need_thread_if(command.len() > QUICK_MAX_BYTES || !foreign_keys)?;
            let command = Command::read(command)?;
            writer.start(call, foreign_keys, 0)?;
            writer.limit_size(max_size);
            if let Some((position, sql)) = command.only.filter(|(_, sql)| Kind::is_vacuum(sql)) {
                writer.transaction.position = Some(position);
                return writer.vacuum(call, sql, &command);
            }
            writer.open_transaction(0)?;
            call.is_script.set(true);
            let result = writer.statements(call, &command, !command.is_from_old_client, None)?;
            writer.finish(call, result)
        })
    }

    pub fn begin(&mut self, call: &Call<'_>, foreign_keys: bool, last_row_id: i64, total_changes: i64) -> Reply {
        self.must_be_idle()?;
        self.guarded(call, false, |writer| {
            writer.start(call, foreign_keys, total_changes)?;
            writer.open_transaction(last_row_id)?;
            Ok(nothing())
        })
    }

    pub fn run(&mut self, call: &Call<'_>, command: &[u8], max_size: Option<u64>, batch_bytes: Option<u64>) -> Reply {
        self.must_be_open()?;
        self.limit_size(max_size);
        self.guarded(call, true, |writer| {
            let answers = writer.statements(call, &Command::read(command)?, true, batch_bytes)?;
            Ok(writer.connection.batch(&answers))
        })
    }

    /// Continues the statement that `run` has paused.
    pub fn fetch(&mut self, call: &Call<'_>, batch_bytes: u64) -> Reply {
        self.must_be_open()?;
        self.guarded(call, true, |writer| {
            writer.transaction.position = Some(0);
            let answers = statements::fetch(&mut writer.connection, call, batch_bytes)?;
            writer.transaction.position = None;
            Ok(writer.connection.batch(&answers))
        })
    }

    /// Charges the pool for memory that Python is about to use, until it has delivered its results.
    pub fn reserve(&mut self, call: &Call<'_>, bytes: u64) -> Reply {
        call.charge(bytes as usize).inspect_err(|_| self.roll_back())?;
        call.meter.hand_over(bytes);
        Ok(nothing())
    }

    pub fn commit(&mut self, call: &Call<'_>, result: &[u8]) -> Reply {
        self.must_be_open()?;
        self.limit_size(None);
        self.guarded(call, true, |writer| writer.finish(call, result.to_vec()))
    }

    /// Returns the `Counters` of `format.py` for the latest transaction. A rollback does not change them.
    pub fn counters(&self) -> Vec<u8> {
        let db = &self.connection.db;
        let is_set = self.transaction.has_run_dml || db.changes() != 0; // DDL can run DML of its own
        encoded(|out| {
            out.array(3).value(if is_set { Value::Integer(db.changes()) } else { Value::Null });
            out.integer(db.total_changes().wrapping_sub(self.transaction.earlier_changes)).integer(db.last_row_id())
        })
    }

    /// Returns `[entry, is_fragment, changed_pages, unerased_pages]`.
    pub fn next_entry(&mut self) -> Result<Vec<u8>> {
        let Some(committed) = self.committed.take() else { return Err(Error::Discarded) };
        let (db, size) = (self.connection.db.connection(), self.connection.limits.fragment_bytes);
        let piece = self.overlay.next_entry(db, &committed.result, &committed.note, size);
        let (entry, is_fragment) = match piece.inspect_err(|_| self.overlay.undo())? {
            Piece::Fragment(entry) => (entry, true),
            Piece::Last(entry) => (entry, false),
        };
        let Committed { changed_pages, unerased_pages, .. } = committed;
        self.committed = is_fragment.then_some(committed);
        let mut reply = Vec::with_capacity(entry.len() + 16);
        reply.array(4).blob(&entry).boolean(is_fragment).boolean(changed_pages).unsigned(unerased_pages as u64);
        Ok(reply)
    }

    /// Undoes the current transaction, unless its last entry has been taken.
    pub fn roll_back(&mut self) {
        let db = &self.connection.db;
        if let Some(controls) = self.controls.as_mut().filter(|_| db.in_transaction() || db.has_snapshot()) {
            if !db.in_transaction() {
                let _ = controls.begin.execute(); // `OR ROLLBACK` on an R*Tree leaves the snapshot open
            }
            let _ = controls.rollback.execute(); // SQLite ends the transaction even if it cannot restore the pages
        }
        self.overlay.undo();
        self.committed = None;
    }

    /// Drops the entries that were taken but never applied.
    pub fn start_round(&mut self) {
        self.overlay.start_round();
        if std::mem::take(&mut self.has_own_schema) {
            self.connection.invalidate();
        }
    }

    pub fn discard(&mut self) {
        self.roll_back();
        self.overlay.discard();
        self.connection.invalidate();
    }

    fn limit_size(&self, max_size: Option<u64>) {
        self.overlay.limit_disk(self.disk_limit.0, self.disk_limit.1);
        self.overlay.allow_free_pages(self.disk_limit.2);
        if let Some(bytes) = max_size {
            self.overlay.limit_size(bytes);
        }
    }

    fn must_be_idle(&mut self) -> Result<()> {
        if self.connection.db.in_transaction() {
            return Err(Error::Internal("the write connection has an open transaction".into()));
        }
        (self.transaction, self.committed) = (Transaction::default(), None);
        Ok(())
    }

    fn must_be_open(&self) -> Result<()> {
        self.connection.db.in_transaction().then_some(()).ok_or(Error::Discarded)
    }

    /// Runs a call within the transaction's limits. A failure rolls back, unless it concerns only one statement of an
    /// interactive transaction.
    fn guarded(
        &mut self,
        call: &Call<'_>,
        is_interactive: bool,
        body: impl FnOnce(&mut Self) -> Result<Vec<u8>>,
    ) -> Reply {
        let seconds = self.connection.limits.write_seconds - self.transaction.spent.as_secs_f64();
        call.limit_time(seconds, Stop::WriteTimeout);
        call.earlier_changes.set(self.transaction.earlier_changes);
        let result = body(self);
        call.lift_limits();
        self.transaction.spent += call.started.elapsed();
        self.transaction.has_run_dml |= call.has_run_dml.get();
        self.has_own_schema |= self.transaction.effects.changes_schema;
        self.has_own_settings |= self.transaction.effects.changes_settings;
        result.map_err(|error| {
            self.connection.cursor = None;
            let error = match call.explain(error) {
                error @ Error::Sqlite(..) => self.overlay.failure().map_or(error, Error::from),
                other => other,
            };
            let can_continue = is_interactive && error.is_recoverable() && !call.is_stopped();
            let in_transaction = can_continue && self.connection.db.in_transaction();
            if !in_transaction {
                self.roll_back();
            }
            Failure { error, statement: self.transaction.position.take(), in_transaction: Some(in_transaction) }
        })
    }

    /// Removes all traces of earlier callers.
    fn start(&mut self, call: &Call<'_>, foreign_keys: bool, total_changes: i64) -> Result<()> {
        let db = self.connection.db.clone();
        if self.connection.refresh(self.database.schema_version())? {
            self.may_batch = None;
        }
        self.overlay.begin(db.connection(), self.connection.limits.write_bytes)?;
        if self.lacks_journal {
            db.execute("PRAGMA main.journal_mode = DELETE", &[])?;
            self.lacks_journal = false;
        }
        if self.has_own_settings {
            SETTING_PRAGMAS.iter().try_for_each(|name| db.execute(&format!("PRAGMA {name} = OFF"), &[]).map(drop))?;
            self.has_own_settings = false;
        }
        self.transaction.earlier_changes = db.total_changes().wrapping_sub(total_changes);
        call.earlier_changes.set(self.transaction.earlier_changes);
        db.set_foreign_keys(foreign_keys)
    }

    fn controls(&mut self) -> Result<&mut Controls> {
        let db = &self.connection.db;
        let controls = match self.controls.take() {
            Some(controls) => controls,
            None => Controls {
                begin: db.prepare("BEGIN")?,
                commit: db.prepare("COMMIT")?,
                rollback: db.prepare("ROLLBACK")?,
                reset_changes: db.prepare("DELETE FROM sqlite_dbpage WHERE 0")?,
            },
        };
        Ok(self.controls.insert(controls))
    }

    fn open_transaction(&mut self, last_row_id: i64) -> Result<()> {
        self.controls()?.begin.execute()?;
        if self.connection.db.changes() != 0 {
            self.controls()?.reset_changes.execute()?;
        }
        self.connection.db.set_last_row_id(last_row_id);
        Ok(())
    }

    fn statements(
        &mut self,
        call: &Call<'_>,
        command: &Command<'_>,
        has_row_ids: bool,
        batch_bytes: Option<u64>,
    ) -> Result<Vec<u8>> {
        call.charge(command.statements.0.len())?; // Python has copied it into the request
        let Writer { connection, may_batch, transaction: Transaction { effects, position, .. }, .. } = self;
        Statements { connection, call, effects, may_batch, position }.run(command, has_row_ids, batch_bytes)
    }

    /// `VACUUM` attaches a temporary database, so it runs without the rules.
    fn vacuum(&mut self, call: &Call<'_>, sql: &str, command: &Command<'_>) -> Result<Vec<u8>> {
        call.need_thread_if(true)?;
        if !is_plain_vacuum(sql) {
            return Err(Error::not_supported(
                "only a plain VACUUM is supported; raftify_cli snapshot save makes a backup",
            ));
        }
        self.transaction.effects.changes_schema = true; // it can change row ids
        self.connection.invalidate();
        if self.overlay.check_rewrite(self.overlay.used_bytes()?).is_err() {
            // This fails if a table of the application has the name `dbstat`.
            self.overlay.check_rewrite(self.content_bytes().unwrap_or(0))?;
            call.check()?;
        }
        // The overlay can undo it, and a journal would be another copy of the database.
        self.lacks_journal = true;
        self.connection.db.execute("PRAGMA main.journal_mode = OFF", &[])?;
        self.connection.db.execute("VACUUM", &[])?;
        call.check()?;
        call.lift_limits();
        let mut result = Vec::new();
        result.array(command.count);
        (0..command.count).for_each(|_| Answer::empty().append_to(&mut result, !command.is_from_old_client));
        self.first_entry(result)
    }

    /// Returns the least size that the database can have after a `VACUUM`. It reads every page.
    fn content_bytes(&self) -> Result<u64> {
        let sql = "SELECT sum(pgsize - unused - 12) FROM dbstat('main') WHERE pagetype <> 'internal'";
        let mut sum = self.connection.db.prepare(sql)?;
        sum.step()?;
        Ok(if let Value::Integer(bytes) = sum.column(0)? { bytes.try_into().unwrap_or(0) } else { 0 })
    }

    fn finish(&mut self, call: &Call<'_>, result: Vec<u8>) -> Result<Vec<u8>> {
        call.check()?;
        if call.is_quick {
            call.lift_limits(); // only virtual tables have work left, and the rest should not be wasted
        }
        self.controls()?.commit.execute()?;
        call.lift_limits();
        self.first_entry(result)
    }

    fn first_entry(&mut self, result: Vec<u8>) -> Result<Vec<u8>> {
        let (pages, unerased_pages) = self.overlay.finish_writing()?;
        let note = write_note(pages, &self.transaction.effects);
        let room = self.connection.limits.entry_bytes.saturating_sub(note.len() + ENTRY_OVERHEAD_BYTES);
        if result.len() > room {
            return Err(Error::Refused(
                "sqlite3.DataError",
                format!("the answer has more than {room} bytes; ask for less at a time, or raise max_proposal_size"),
            ));
        }
        self.committed = Some(Committed { result, note, changed_pages: pages > 0, unerased_pages });
        self.next_entry()
    }
}
