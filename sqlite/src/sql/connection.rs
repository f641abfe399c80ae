//! What the write connection and the read connections share: their hooks, their memory count and their statement cache.

use std::collections::{BTreeSet, HashMap};
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rusqlite::ffi;

use super::call::{Call, on_progress};
use super::error::{Error, Result};
use super::extensions;
use super::functions::{self, Definition};
use super::msgpack::Encode;
use super::plan::Plan;
use super::pool::Pool;
use super::prepared::{Prepared, Rows};
use super::raw::Db;
use super::rules::{Access, authorize};
use super::syntax::Kind;
use crate::storage;

/// The number of SQLite's steps between two checks of the limits.
const PROGRESS_STEPS: i32 = 200;
/// Longer statements contain their data, and rarely repeat.
const MAX_CACHED_SQL_BYTES: usize = 16 << 10;
/// The size of each half of the statement cache.
const CACHE_GENERATION_BYTES: usize = 1 << 20;
/// The memory for a connection's caches of pages and statements, which is added to its limit.
const CACHE_BYTES: i64 = 8 << 20;
const RESET_SCHEMA: &str = "PRAGMA writable_schema = RESET";

/// The settings of an `SqliteStore`.
#[derive(Clone, Copy, Default)]
pub struct Limits {
    pub write_seconds: f64,
    pub memory_bytes: u64,
    pub write_bytes: u64,
    pub value_bytes: u64,
    /// The preferred size of an entry, and the size that none may exceed.
    pub fragment_bytes: usize,
    pub entry_bytes: usize,
}

/// A node's database.
#[derive(Clone)]
pub struct Database {
    pub storage: storage::Database,
    pub limits: Limits,
    pub pool: Arc<Pool>,
    /// Set while readers keep a full write-ahead log from being truncated.
    pub waits_for_readers: Arc<AtomicBool>,
    schema_changes: Arc<AtomicU64>,
}

impl Database {
    pub fn new(storage: storage::Database, limits: Limits, pool_bytes: u64) -> Self {
        let pool = Pool::new(pool_bytes);
        Database { storage, limits, pool, waits_for_readers: Arc::default(), schema_changes: Arc::default() }
    }

    /// Makes the connections drop what they know about the schema. SQLite itself does not notice new statistics, and
    /// some pragmas describe the schema that it has cached.
    pub fn schema_changed(&self) {
        self.schema_changes.fetch_add(1, Ordering::Release);
    }

    pub fn schema_version(&self) -> u64 {
        self.schema_changes.load(Ordering::Acquire)
    }
}

/// A statement whose result is being sent in batches. It keeps its snapshot until its last row has been read.
pub struct Cursor {
    prepared: Prepared,
    /// How many more bytes its temporary files may have.
    bytes_left: u64,
}

pub struct Connection {
    pub db: Db,
    pub cursor: Option<Cursor>,
    access: Access,
    /// The version of the schema for which the caches are valid, if any.
    valid_for: Option<u64>,
    /// Statements move to `recent` when they run. Once that is full, it replaces `older`.
    recent: HashMap<String, (Prepared, usize)>,
    older: HashMap<String, (Prepared, usize)>,
    recent_bytes: usize,
    /// How many more bytes SQLite may allocate for this connection.
    pub memory_left: i64,
    /// The names of users' functions that are not deterministic.
    pub volatile: BTreeSet<String>,
    pub has_extensions: bool,
    pub limits: Limits,
}

impl Connection {
    pub fn new(db: Db, limits: Limits, access: Access, memory_bytes: u64, value_bytes: u64) -> Result<Self> {
        db.set_limit(ffi::SQLITE_LIMIT_LENGTH, value_bytes);
        db.set_foreign_keys(true)?;
        // SAFETY: the handle is live, and the modules live as long as it does.
        db.check(unsafe {
            ffi::sqlite3_progress_handler(db.handle(), PROGRESS_STEPS, Some(on_progress), ptr::null_mut());
            ffi::sqlite3_set_authorizer(db.handle(), Some(authorize), ptr::from_ref(db.modules()).cast_mut().cast())
        })?;
        functions::define_regexp(&db)?;
        Ok(Connection {
            db,
            cursor: None,
            limits,
            access,
            valid_for: None,
            recent: HashMap::new(),
            older: HashMap::new(),
            recent_bytes: 0,
            memory_left: memory_bytes.min(1 << 60) as i64 + CACHE_BYTES,
            volatile: BTreeSet::new(),
            has_extensions: false,
        })
    }

    pub fn define(&mut self, definition: &Definition<'_>) -> Result<()> {
        self.invalidate();
        if !definition.is_deterministic {
            self.volatile.insert(definition.name.to_ascii_lowercase());
        }
        definition.register(&self.db)
    }

    pub fn load_extension(&mut self, path: &[u8]) -> Result<()> {
        self.invalidate();
        self.has_extensions = true;
        extensions::load(&self.db, path)?;
        self.volatile.extend(extensions::volatile_functions(&self.db)?);
        Ok(())
    }

    /// Frees what can be read or prepared again. A transaction and a cursor continue.
    pub fn drop_caches(&mut self) -> Result<()> {
        (self.recent, self.older, self.recent_bytes) = Default::default();
        // The writer's schema may have changes that exist nowhere else yet.
        if matches!(self.access, Access::Read) && self.cursor.is_none() {
            self.db.execute(RESET_SCHEMA, &[])?;
        }
        self.db.release_pages();
        Ok(())
    }

    /// Drops the cached statements, and caches no others until the next `refresh`.
    pub fn invalidate(&mut self) {
        (self.valid_for, self.recent_bytes) = (None, 0);
        self.recent.clear();
        self.older.clear();
    }

    /// Drops the cached schema unless it has this version, and returns whether it did. No transaction may be open.
    pub fn refresh(&mut self, schema_version: u64) -> Result<bool> {
        let current = Some(schema_version);
        if self.valid_for == current {
            return Ok(false);
        }
        self.reload_schema()?;
        self.valid_for = current;
        Ok(true)
    }

    /// This also reconnects the virtual tables.
    pub fn reload_schema(&mut self) -> Result<()> {
        self.invalidate();
        self.db.execute(RESET_SCHEMA, &[]).map(drop)
    }

    /// Runs `body` under the rules for users' SQL.
    pub fn restricted<T>(&self, call: &Call<'_>, body: impl FnOnce() -> Result<T>) -> Result<T> {
        call.access.set(Some(self.access));
        let result = body();
        call.access.set(None);
        result.map_err(|error| extensions::with_advice(&self.db, error))
    }

    /// Adds the cursor's next batch to `rows`, and passes its statement to `describe`. The cursor ends with an error or
    /// an empty batch. So a node can keep each batch for a retry until the client has asked for the next one.
    pub fn fetch<T>(
        &mut self,
        call: &Call<'_>,
        rows: &mut Rows,
        describe: impl FnOnce(&Db, &Prepared) -> T,
    ) -> Result<T> {
        let Cursor { mut prepared, bytes_left } =
            self.cursor.take().ok_or_else(|| Error::Internal("the connection has no cursor".into()))?;
        call.bytes_left.set(bytes_left);
        self.restricted(call, || prepared.resume(call, rows))?;
        let description = describe(&self.db, &prepared);
        self.cursor = (!rows.is_empty()).then(|| Cursor { prepared, bytes_left: call.bytes_left.get() });
        Ok(description)
    }

    /// Encodes `[answer, has_more_rows]`.
    pub fn batch(&self, answer: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(answer.len() + 8);
        out.array(2).blob(answer).boolean(self.cursor.is_some());
        out
    }

    /// Runs `body` with a user's statement. Afterwards, `call.effects` has what the statement may have changed. If the
    /// statement has paused, it becomes the cursor.
    pub fn with_statement<T>(
        &mut self,
        call: &Call<'_>,
        sql: &str,
        body: impl FnOnce(&Db, &mut Prepared) -> Result<T>,
    ) -> Result<T> {
        let is_short = sql.len() <= MAX_CACHED_SQL_BYTES;
        call.need_thread_if(!is_short)?;
        let recent = self.recent.remove_entry(sql);
        self.recent_bytes -= recent.as_ref().map_or(0, |(_, (_, bytes))| *bytes);
        let (text, (mut prepared, bytes)) = match recent.or_else(|| self.older.remove_entry(sql)) {
            Some(found) => found,
            None => {
                let prepared = self.restricted(call, || Prepared::new(&self.db, call, sql))?;
                let bytes = prepared.statement.memory_bytes() + sql.len();
                (if is_short { sql.into() } else { String::new() }, (prepared, bytes))
            }
        };
        // Other statements can take effect when they are prepared.
        let is_plain = prepared.kind == Kind::Select || prepared.kind.is_dml();
        let result = self.restricted(call, || {
            if call.is_quick && prepared.is_quick.is_none() {
                prepared.is_quick = Some(is_plain && Plan::of(&self.db, sql)?.is_quick());
            }
            call.need_thread_if(prepared.is_quick != Some(true))?;
            body(&self.db, &mut prepared)
        });
        // SQLite prepares a statement again when it has expired, for example after foreign keys were turned on.
        prepared.effects.add(&call.effects.borrow());
        call.effects.borrow_mut().add(&prepared.effects);
        if prepared.is_paused {
            self.cursor = Some(Cursor { prepared, bytes_left: call.bytes_left.get() });
        } else if is_plain && is_short && self.valid_for.is_some() && bytes <= CACHE_GENERATION_BYTES {
            if self.recent_bytes + bytes > CACHE_GENERATION_BYTES {
                (self.older, self.recent_bytes) = (std::mem::take(&mut self.recent), 0);
            }
            self.recent_bytes += bytes;
            self.recent.insert(text, (prepared, bytes));
        }
        result
    }
}
