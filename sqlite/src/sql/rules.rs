//! The authorizer. SQLite calls it when it prepares a statement, for everything that the statement and its triggers
//! would access. It rejects what could harm the node or the file, and what would outlast a call on a shared connection.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::{c_char, c_int, c_void};

use rusqlite::ffi;

use super::call::with_current;
use super::error::Error;
use super::extensions::LOAD_ADVICE;
use super::raw::lossy;

/// The modules of virtual tables that a connection's extensions have added, in lower case.
pub type Modules = RefCell<BTreeSet<String>>;

/// SQLite's own modules that keep their state in the database.
const MODULES: [&str; 6] = ["fts3", "fts4", "fts5", "fts5vocab", "rtree", "rtree_i32"];
/// The pragmas that last until the transaction ends.
pub const SETTING_PRAGMAS: [&str; 3] = ["defer_foreign_keys", "legacy_alter_table", "recursive_triggers"];
const STORED_PRAGMAS: [&str; 2] = ["application_id", "user_version"];
/// The pragmas that only read, even with an argument.
const REPORT_PRAGMAS: [&str; 15] = [
    "collation_list",
    "compile_options",
    "database_list",
    "foreign_key_check",
    "foreign_key_list",
    "function_list",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "module_list",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
];
/// The pragmas that can be read, but not set.
const VALUE_PRAGMAS: [&str; 9] = [
    "data_version",
    "encoding",
    "foreign_keys",
    "freelist_count",
    "journal_mode",
    "page_count",
    "page_size",
    "read_uncommitted",
    "schema_version",
];

const NO_TEMPORARY: &str = "temporary tables, views and triggers are not replicated; use an ordinary table, or WITH";
const NO_TRANSACTION: &str = "each call is one transaction; use begin() for a transaction that spans several calls";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Writes are blocked by `query_only` instead of here, because virtual tables prepare them without running them.
    Read,
    Write,
}

/// What a statement may change, including through triggers and foreign keys.
#[derive(Default)]
pub struct Effects {
    pub tables: BTreeSet<String>,
    /// The first table that it inserts into. For an `INSERT`, that is its target.
    pub inserts_into: Option<String>,
    /// The table of a `DROP TABLE`.
    pub drops: Option<String>,
    /// Whether it changes the schema, the planner's statistics or a stored pragma.
    pub changes_schema: bool,
    pub changes_settings: bool,
}

impl Effects {
    pub fn add(&mut self, other: &Effects) {
        for table in &other.tables {
            if !self.tables.contains(table) {
                self.tables.insert(table.clone());
            }
        }
        self.changes_schema |= other.changes_schema;
        self.changes_settings |= other.changes_settings;
    }
}

struct Action<'a> {
    code: c_int,
    /// The first two arguments. The first is in lower case.
    name: &'a str,
    detail: Option<&'a str>,
    is_temporary: bool,
}

/// Returns the reason to reject virtual tables with this module, whose name is in lower case.
pub fn check_module(added: &Modules, module: &str) -> Result<(), String> {
    let added = added.borrow();
    let allowed: Vec<_> = MODULES.into_iter().chain(added.iter().map(String::as_str)).collect();
    allowed.contains(&module).then_some(()).ok_or_else(|| {
        format!(
            "virtual tables that use {module} are not supported; use one of {}, or {LOAD_ADVICE}",
            allowed.join(", ")
        )
    })
}

/// Returns `SQLITE_OK`, `SQLITE_IGNORE`, or the reason to reject the action.
fn decide(access: Access, is_script: bool, modules: &Modules, action: &Action<'_>) -> Result<c_int, String> {
    let (name, is_write) = (action.name, access == Access::Write);
    let detail_is = |wanted: &str| action.detail.is_some_and(|detail| detail.eq_ignore_ascii_case(wanted));
    Err(match action.code {
        ffi::SQLITE_ATTACH | ffi::SQLITE_DETACH => {
            "ATTACH is not supported, because the other file would exist on one node alone".into()
        }
        ffi::SQLITE_CREATE_TEMP_INDEX..=ffi::SQLITE_CREATE_TEMP_VIEW
        | ffi::SQLITE_DROP_TEMP_INDEX..=ffi::SQLITE_DROP_TEMP_VIEW => NO_TEMPORARY.into(),
        ffi::SQLITE_INSERT if action.is_temporary => NO_TEMPORARY.into(),
        // A script's BEGIN and COMMIT do nothing, because the call itself commits. Anywhere else, a COMMIT that did
        // nothing would report a false success.
        ffi::SQLITE_TRANSACTION if is_script && name != "rollback" => return Ok(ffi::SQLITE_IGNORE),
        ffi::SQLITE_TRANSACTION => NO_TRANSACTION.into(),
        ffi::SQLITE_SAVEPOINT if !is_write => NO_TRANSACTION.into(),
        ffi::SQLITE_PRAGMA => return decide_pragma(is_write, action),
        ffi::SQLITE_READ | ffi::SQLITE_INSERT | ffi::SQLITE_UPDATE | ffi::SQLITE_DELETE if name == "sqlite_dbpage" => {
            "sqlite_dbpage is not supported, because it bypasses the checks of the file format".into()
        }
        ffi::SQLITE_CREATE_VTABLE => {
            let module = action.detail.unwrap_or_default().to_ascii_lowercase();
            return check_module(modules, &module).map(|()| ffi::SQLITE_OK);
        }
        ffi::SQLITE_FUNCTION if detail_is("fts3_tokenizer") || detail_is("load_extension") => format!(
            "{}() is not supported, because it runs native code on the node; an operator can load extensions with \
             `serve --sql --extension`",
            action.detail.unwrap_or_default()
        ),
        ffi::SQLITE_FUNCTION if !is_write && detail_is("optimize") => "optimize() is not allowed in a query".into(),
        _ => return Ok(ffi::SQLITE_OK),
    })
}

fn decide_pragma(is_write: bool, action: &Action<'_>) -> Result<c_int, String> {
    let (name, is_set) = (action.name, action.detail.is_some());
    if is_write && is_set && matches!(name, "foreign_keys" | "writable_schema") {
        return Ok(ffi::SQLITE_IGNORE); // dumps have them, and the caller has taken them into account
    }
    let is_allowed = REPORT_PRAGMAS.contains(&name)
        || (VALUE_PRAGMAS.contains(&name) && !is_set)
        || (STORED_PRAGMAS.contains(&name) && !(is_set && action.is_temporary))
        || (SETTING_PRAGMAS.contains(&name) && (is_write || !is_set))
        || (name == "optimize" && is_write);
    match (is_allowed, is_write) {
        (true, _) => Ok(ffi::SQLITE_OK),
        (false, true) => {
            Err(format!("PRAGMA {name} is not supported in a write, because it applies to this node alone"))
        }
        (false, false) => Err(format!("PRAGMA {name} is not supported, because it would affect this node alone")),
    }
}

fn record(effects: &mut Effects, action: &Action<'_>) {
    let name = action.name;
    match action.code {
        ffi::SQLITE_INSERT | ffi::SQLITE_UPDATE | ffi::SQLITE_DELETE => {
            effects.changes_schema |= name.starts_with("sqlite_stat");
            if !name.starts_with("sqlite_") {
                effects.tables.insert(name.into());
                if action.code == ffi::SQLITE_INSERT {
                    effects.inserts_into.get_or_insert_with(|| name.into());
                }
            }
        }
        ffi::SQLITE_DROP_TABLE => {
            effects.changes_schema = true;
            effects.drops = Some(name.into());
        }
        ffi::SQLITE_PRAGMA => {
            effects.changes_settings |= action.detail.is_some() && SETTING_PRAGMAS.contains(&name);
            effects.changes_schema |= action.detail.is_some() && STORED_PRAGMAS.contains(&name);
        }
        ffi::SQLITE_SELECT
        | ffi::SQLITE_READ
        | ffi::SQLITE_FUNCTION
        | ffi::SQLITE_RECURSIVE
        | ffi::SQLITE_SAVEPOINT
        | ffi::SQLITE_TRANSACTION => {}
        _ => effects.changes_schema = true,
    }
}

/// # Safety
/// `modules` points to the connection's [`Modules`], and the other arguments are SQLite's.
pub unsafe extern "C" fn authorize(
    modules: *mut c_void,
    code: c_int,
    first: *const c_char,
    second: *const c_char,
    database: *const c_char,
    _trigger: *const c_char,
) -> c_int {
    let verdict = with_current(|call| {
        let Some(access) = call.access.get() else { return ffi::SQLITE_OK };
        // SAFETY: SQLite passes NULL, or strings that are valid during the call.
        let (first, second, database) = unsafe { (lossy(first), lossy(second), lossy(database)) };
        let name = first.unwrap_or_default().to_ascii_lowercase();
        let is_temporary = database.is_some_and(|database| !database.eq_ignore_ascii_case("main"));
        let action = Action { code, name: &name, detail: second.as_deref(), is_temporary };
        // SAFETY: guaranteed by the caller.
        let modules = unsafe { &*modules.cast::<Modules>() };
        match decide(access, call.is_script.get(), modules, &action) {
            Ok(verdict) => {
                record(&mut call.effects.borrow_mut(), &action);
                verdict
            }
            Err(reason) => {
                call.refuse(Error::not_supported(reason));
                ffi::SQLITE_DENY
            }
        }
    });
    verdict.unwrap_or(ffi::SQLITE_OK)
}
