//! `ORDER BY` and `LIMIT` in `UPDATE` and `DELETE`. Debian's SQLite has them, so programs for earlier releases may use
//! them, but the amalgamation's parser cannot. SQLite itself implements them with the subqueries that are written here.

use std::collections::HashSet;

use super::error::{Error, Result};
use super::msgpack::Value;
use super::raw::Db;
use super::syntax::{Tokens, unquoted};

/// Lists the columns that identify a table's rows, each with the qualifier `?2`. A view has none.
const KEY_QUERY: &str = r#"SELECT iif(
    (SELECT type = 'view' FROM pragma_table_list(?1)),
    NULL,
    (SELECT wr FROM pragma_table_list(?1)),
    (SELECT group_concat(format('%s."%w"', ?2, name)) FROM pragma_table_info(?1) WHERE pk),
    (SELECT ?2 || '.' || column1 FROM (VALUES ('rowid'), ('_rowid_'), ('oid'))
        WHERE column1 NOT IN (SELECT lower(name) FROM pragma_table_xinfo(?1))))"#;

const UNSUPPORTED: &str = "UPDATE and DELETE do not support LIMIT on a view, or if UPDATE FROM sets several columns from \
    one subquery; choose the rows with a subquery instead, as in WHERE id IN (SELECT id FROM t ORDER BY id LIMIT 10)";

/// The parts of a statement, in their order. Any but the first two can be empty.
struct Parts<'a> {
    verb: &'a str,
    table: &'a str,
    index: &'a str,
    assignments: &'a str,
    sources: &'a str,
    condition: &'a str,
    returning: &'a str,
    limit: &'a str,
}

impl<'a> Parts<'a> {
    fn of(sql: &'a str) -> Option<Self> {
        let end = located(sql).last().map(|(at, token)| at + token.len())?;
        let find = |words: &[&str], range: std::ops::Range<usize>| {
            let is_wanted = |token: &str| words.iter().any(|word| token.eq_ignore_ascii_case(word));
            outer(sql).find(|(at, token)| range.contains(at) && is_wanted(token)).map(|(at, _)| at)
        };
        find(&["LIMIT"], 0..end)?;
        let limit = find(&["ORDER", "LIMIT"], 0..end)?;
        let returning = find(&["RETURNING"], 0..limit).unwrap_or(limit);
        let condition = find(&["WHERE"], 0..returning).unwrap_or(returning);
        let assignments = find(&["SET"], 0..condition).unwrap_or(condition);
        let sources = find(&["FROM"], assignments..condition).unwrap_or(condition);
        let index = find(&["INDEXED", "NOT"], 0..assignments).unwrap_or(assignments);
        let mut verb = Tokens(sql.get(find(&["UPDATE", "DELETE"], 0..index)?..index)?);
        verb.next();
        match verb.clone().next()?.to_ascii_uppercase().as_str() {
            "FROM" => verb.next(),
            "OR" => verb.nth(1),
            _ => None,
        };
        let table = index - verb.0.len();
        Some(Parts {
            verb: sql.get(..table)?,
            table: sql.get(table..index)?,
            index: sql.get(index..assignments)?,
            assignments: sql.get(assignments..sources)?,
            sources: sql.get(sources..condition)?,
            condition: sql.get(condition..returning)?,
            returning: sql.get(returning..limit)?,
            limit: sql.get(limit..end)?,
        })
    }

    /// Returns the statement with a subquery that begins with `with`, if that can express it.
    fn with_subquery(&self, with: &str, key: &str) -> Option<String> {
        let Parts { verb, table, index, assignments, sources, condition, returning, limit } = self;
        let Some(sources) = sources.get("FROM".len()..) else {
            let rows = format!("{with} SELECT {key} FROM {table}{index} {condition}{limit}");
            return Some(format!("{verb}{table}{assignments} WHERE ({key}) IN ({rows}) {returning}"));
        };
        // The subquery also computes the new values, so that the join runs once.
        let (mut targets, mut values) = (Vec::new(), Vec::new());
        for assignment in split(assignments.get("SET".len()..)?) {
            let (at, _) = outer(assignment).find(|(_, token)| *token == "=")?;
            let (target, value) = (assignment.get(..at)?, assignment.get(at + 1..)?);
            let columns = split(in_parentheses(target).unwrap_or(target));
            let items = if columns.len() == 1 { vec![value] } else { row_items(value)? };
            (items.len() == columns.len()).then_some(())?;
            targets.extend(columns);
            values.extend(items);
        }
        let (keys, news) = (names("key", split(key).len()), names("value", values.len()));
        let (targets, values) = (targets.join(","), values.join(","));
        let rows = format!("SELECT {key}, {values} FROM {table}{index}, {sources}{condition} GROUP BY {key} {limit}");
        let rows = format!("{with}, \" rows\"({keys}, {news}) AS ({rows}) SELECT * FROM \" rows\"");
        Some(format!("{verb}{table} SET ({targets}) = ({news}) FROM ({rows}) WHERE ({key}) = ({keys}) {returning}"))
    }
}

/// Yields the tokens, each with its offset.
fn located(sql: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut tokens = Tokens(sql);
    std::iter::from_fn(move || tokens.next().map(|token| (sql.len() - tokens.0.len() - token.len(), token)))
}

/// Yields the tokens outside parentheses, except for the end of the operator `IS DISTINCT FROM`.
fn outer(sql: &str) -> impl Iterator<Item = (usize, &str)> {
    let (mut depth, mut previous) = (0_isize, "");
    located(sql).filter(move |(_, token)| {
        depth += isize::from(*token == "(") - isize::from(*token == ")");
        !std::mem::replace(&mut previous, token).eq_ignore_ascii_case("DISTINCT") && depth == 0
    })
}

/// Splits a list at its commas.
fn split(list: &str) -> Vec<&str> {
    let ends = outer(list).filter(|(_, token)| *token == ",").map(|(at, _)| at).chain([list.len()]);
    ends.scan(0, |start, end| list.get(std::mem::replace(start, end + 1)..end)).collect()
}

fn in_parentheses(sql: &str) -> Option<&str> {
    match (located(sql).next()?, located(sql).last()?) {
        ((start, "("), (end, ")")) if outer(sql).count() == 1 => sql.get(start + 1..end),
        _ => None,
    }
}

/// Returns a list of column names that do not collide with users' names.
fn names(stem: &str, count: usize) -> String {
    (0..count).map(|number| format!("\" {stem} {number}\"")).collect::<Vec<_>>().join(",")
}

/// Returns the items of a row value, unless it is a subquery.
fn row_items(row: &str) -> Option<Vec<&str>> {
    let inside = in_parentheses(row).unwrap_or(row);
    let first = Tokens(inside).next()?;
    (!["SELECT", "VALUES", "WITH"].iter().any(|word| first.eq_ignore_ascii_case(word))).then(|| split(inside))
}

fn is_parameter(token: &str) -> bool {
    token.starts_with(['?', ':', '@', '$'])
}

/// Gives each `?` its number, so that it can be moved.
fn with_numbered_parameters(sql: &str) -> Option<String> {
    let (mut out, mut copied, mut highest, mut seen) = (String::new(), 0, 0_u64, HashSet::new());
    for (at, token) in located(sql).filter(|(_, token)| is_parameter(token)) {
        match token.strip_prefix('?') {
            Some("") => {
                highest += 1;
                out.extend([sql.get(copied..=at)?, &highest.to_string(), " "]);
                copied = at + 1;
            }
            Some(number) => highest = highest.max(number.parse::<u32>().ok()?.into()),
            None => highest += u64::from(seen.insert(token)),
        }
    }
    Some(out + sql.get(copied..)?)
}

/// Returns whether this message of SQLite may be about one of these clauses.
pub fn may_have_caused(message: &str) -> bool {
    ["LIMIT", "ORDER"].iter().any(|word| message.eq_ignore_ascii_case(&format!("near \"{word}\": syntax error")))
}

/// Returns the same statement without these clauses, or None if it does not have them.
pub fn rewrite(db: &Db, sql: &str) -> Result<Option<String>> {
    let Some(sql) = with_numbered_parameters(sql) else { return Ok(None) };
    let Some(parts) = Parts::of(&sql) else { return Ok(None) };
    let name = Tokens(parts.table).take_while(|token| !token.eq_ignore_ascii_case("AS")).last().unwrap_or_default();
    let mut query = db.prepare(KEY_QUERY)?;
    query.bind(1, Value::Text(unquoted(name).as_bytes()))?;
    query.bind(2, Value::Text(Tokens(parts.table).last().unwrap_or_default().as_bytes()))?;
    query.step()?;
    let Value::Text(key) = query.column(0)? else { return Err(Error::not_supported(UNSUPPORTED)) };
    // SQLite numbers named parameters as they appear, so an unused table lists all parameters in their original order.
    let parameters: Vec<_> = Tokens(&sql).filter(|token| is_parameter(token)).collect();
    let with = format!("WITH \" parameters\" AS (SELECT 0 IN ({}))", parameters.join(","));
    parts.with_subquery(&with, &String::from_utf8_lossy(key)).map(Some).ok_or_else(|| Error::not_supported(UNSUPPORTED))
}
