//! `ORDER BY` and `LIMIT` in `UPDATE` and `DELETE`. Debian's SQLite has them, so programs for earlier releases may use
//! them, but the amalgamation's parser cannot. SQLite itself implements them with the subquery that is written here.

use super::error::{Error, Result};
use super::msgpack::Value;
use super::raw::Db;
use super::syntax::{unquoted, Tokens};

/// Finds the columns that identify a table's rows. A view has none.
const KEY_QUERY: &str = r#"SELECT iif(
    (SELECT type = 'view' FROM pragma_table_list(?1)),
    NULL,
    (SELECT wr FROM pragma_table_list(?1)),
    (SELECT group_concat(format('"%w"', name)) FROM pragma_table_info(?1) WHERE pk),
    (SELECT column1 FROM (VALUES ('rowid'), ('_rowid_'), ('oid'))
        WHERE column1 NOT IN (SELECT lower(name) FROM pragma_table_xinfo(?1))))"#;

const UNSUPPORTED: &str = "UPDATE and DELETE do not support LIMIT on a view, with UPDATE FROM, or with parameters in \
    RETURNING; choose the rows with a subquery instead, as in WHERE id IN (SELECT id FROM t ORDER BY id LIMIT 10)";

const KEYWORDS: [&str; 9] = ["DELETE", "INDEXED", "LIMIT", "NOT", "ORDER", "RETURNING", "SET", "UPDATE", "WHERE"];

/// The parts of a statement, in their order. Any but the first two can be empty.
struct Parts<'a> {
    verb: &'a str,
    table: &'a str,
    index: &'a str,
    assignments: &'a str,
    condition: &'a str,
    returning: &'a str,
    limit: &'a str,
}

impl<'a> Parts<'a> {
    fn of(sql: &'a str) -> Option<Self> {
        // The keywords outside parentheses, each with its offset.
        let (mut tokens, mut outer, mut depth, mut end) = (Tokens(sql), Vec::new(), 0_isize, 0);
        while let Some(token) = tokens.next() {
            end = sql.len() - tokens.0.len();
            depth += isize::from(token == "(") - isize::from(token == ")");
            if depth == 0 && KEYWORDS.iter().any(|word| token.eq_ignore_ascii_case(word)) {
                outer.push((end - token.len(), token));
            }
        }
        let find = |words: &[&str], before: usize| {
            let is_wanted = |token: &str| words.iter().any(|word| token.eq_ignore_ascii_case(word));
            outer.iter().find(|(at, token)| *at < before && is_wanted(token)).map(|(at, _)| *at)
        };
        find(&["LIMIT"], end)?;
        let limit = find(&["ORDER", "LIMIT"], end)?;
        let returning = find(&["RETURNING"], limit).unwrap_or(limit);
        let condition = find(&["WHERE"], returning).unwrap_or(returning);
        let assignments = find(&["SET"], condition).unwrap_or(condition);
        let index = find(&["INDEXED", "NOT"], assignments).unwrap_or(assignments);
        let mut verb = Tokens(sql.get(find(&["UPDATE", "DELETE"], index)?..index)?);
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
            assignments: sql.get(assignments..condition)?,
            condition: sql.get(condition..returning)?,
            returning: sql.get(returning..limit)?,
            limit: sql.get(limit..end)?,
        })
    }

    /// Returns whether the subquery would change the meaning: it has no access to the tables of `UPDATE FROM`, and it
    /// comes before the parameters of `RETURNING`.
    fn is_unsupported(&self) -> bool {
        let (mut depth, mut previous) = (0_isize, "");
        let has_from = Tokens(self.assignments).any(|token| {
            depth += isize::from(token == "(") - isize::from(token == ")");
            let is_operator = std::mem::replace(&mut previous, token).eq_ignore_ascii_case("DISTINCT");
            depth == 0 && token.eq_ignore_ascii_case("FROM") && !is_operator
        });
        has_from || Tokens(self.returning).any(|token| token.starts_with(['?', ':', '@', '$']))
    }
}

/// Returns whether this message of SQLite may be about one of these clauses.
pub fn may_have_caused(message: &str) -> bool {
    ["LIMIT", "ORDER"].iter().any(|word| message.eq_ignore_ascii_case(&format!("near \"{word}\": syntax error")))
}

/// Returns the same statement without these clauses, or None if it does not have them.
pub fn rewrite(db: &Db, sql: &str) -> Result<Option<String>> {
    let Some(parts) = Parts::of(sql) else { return Ok(None) };
    if parts.is_unsupported() {
        return Err(Error::not_supported(UNSUPPORTED));
    }
    let Parts { verb, table, index, assignments, condition, returning, limit } = parts;
    let name = Tokens(table).take_while(|token| !token.eq_ignore_ascii_case("AS")).last().unwrap_or_default();
    let mut query = db.prepare(KEY_QUERY)?;
    query.bind(1, Value::Text(unquoted(name).as_bytes()))?;
    query.step()?;
    let Value::Text(key) = query.column(0)? else { return Err(Error::not_supported(UNSUPPORTED)) };
    let key = String::from_utf8_lossy(key);
    let rows = format!("SELECT {key} FROM {table}{index} {condition}{limit}");
    Ok(Some(format!("{verb}{table}{assignments} WHERE ({key}) IN ({rows}) {returning}")))
}
