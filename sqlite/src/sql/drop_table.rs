//! Rejects a `DROP TABLE` that would change the rows of another table.
//!
//! With foreign keys on, SQLite first deletes the table's rows, which runs their `ON DELETE` actions. A script that
//! rebuilds a table does not expect that, because SQLite's default is off.

use std::collections::{BTreeMap, BTreeSet};

use super::error::{Error, Result};
use super::msgpack::Value;
use super::raw::{Db, Statement};
use super::syntax::quoted;

/// The actions that change the referring rows. SQLite itself reports a violation of the others.
const CHANGING_ACTIONS: [&str; 3] = ["CASCADE", "SET NULL", "SET DEFAULT"];
const HAS_TRIGGER: &str = "SELECT 1 FROM sqlite_master WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE";

/// Checks that dropping `table` changes no table that remains. All names are in lower case.
///
/// `affected` has the tables that the statement may change, and `dropped_next` returns those that the statements
/// directly after it drop.
pub fn check(
    db: &Db,
    table: &str,
    affected: &BTreeSet<String>,
    dropped_next: impl FnOnce() -> Result<BTreeSet<String>>,
) -> Result<()> {
    if affected.len() < 2 || !db.execute(&format!("SELECT 1 FROM {}", quoted(table)), &[])? {
        return Ok(());
    }

    let dropped_next = dropped_next()?;
    let mut emptied = BTreeSet::from([table]);
    let mut parents = vec![table];
    while let Some(parent) = parents.pop() {
        for child in affected {
            if emptied.contains(child.as_str()) {
                continue;
            }
            let Some(action) = pending_action(db, parent, child)? else { continue };
            // A trigger could pass the change on to any table.
            if !dropped_next.contains(child) || db.execute(HAS_TRIGGER, &[Value::Text(child.as_bytes())])? {
                return Err(rejection(table, child, &action));
            }
            emptied.insert(child);
            parents.push(child);
        }
    }
    Ok(())
}

/// Returns the action of a foreign key through which deleting the rows of `parent` changes a row of `child`.
fn pending_action(db: &Db, parent: &str, child: &str) -> Result<Option<String>> {
    let mut keys = BTreeMap::<i64, (String, Vec<String>)>::new();
    let mut columns = db.prepare(&format!("PRAGMA foreign_key_list({})", quoted(child)))?;
    while columns.step()? {
        let Value::Integer(id) = columns.column(0)? else { continue };
        let (target, column, action) = (text(&columns, 2)?, text(&columns, 3)?, text(&columns, 6)?);
        if target.eq_ignore_ascii_case(parent) && CHANGING_ACTIONS.contains(&action.as_str()) {
            let (_, conditions) = keys.entry(id).or_insert((action, Vec::new()));
            conditions.push(format!("{} NOT NULL", quoted(&column)));
        }
    }

    for (action, conditions) in keys.into_values() {
        if db.execute(&format!("SELECT 1 FROM {} WHERE {}", quoted(child), conditions.join(" AND ")), &[])? {
            return Ok(Some(action));
        }
    }
    Ok(None)
}

fn text(row: &Statement, index: i32) -> Result<String> {
    let Value::Text(text) = row.column(index)? else { return Ok(String::new()) };
    Ok(String::from_utf8_lossy(text).into())
}

fn rejection(table: &str, child: &str, action: &str) -> Error {
    let (table, child) = (quoted(table), quoted(child));
    let effect = if action == "CASCADE" { "delete" } else { "change" };
    Error::Refused(
        "sqlite3.IntegrityError",
        format!(
            "DROP TABLE {table} would {effect} rows of {child}, which has a foreign key with ON DELETE {action}. To \
             keep them, run PRAGMA foreign_keys = OFF before the transaction or at the start of the script, or use \
             begin(foreign_keys=False). To {effect} them, first run DELETE FROM {table}"
        ),
    )
}
