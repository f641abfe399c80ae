//! Classifies a statement from its text. The rules never rely on this, only on the authorizer.

/// The tokens of a statement, without comments and semicolons. A quote or comment that is not closed extends to the end.
#[derive(Clone)]
pub struct Tokens<'a>(pub &'a str);

fn is_word(char: char) -> bool {
    char.is_ascii_alphanumeric() || matches!(char, '_' | '$') || !char.is_ascii()
}

/// Skips whitespace and comments.
pub fn skip_blanks(mut sql: &str) -> &str {
    loop {
        sql = sql.trim_start_matches(|char: char| char.is_ascii_whitespace());
        let (rest, end) = match (sql.strip_prefix("--"), sql.strip_prefix("/*")) {
            (Some(rest), _) => (rest, "\n"),
            (_, Some(rest)) => (rest, "*/"),
            _ => return sql,
        };
        sql = rest.split_once(end).map_or("", |(_, after)| after);
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let mut sql = skip_blanks(self.0);
        while let Some(rest) = sql.strip_prefix([';', '\u{feff}']) {
            sql = skip_blanks(rest);
        }
        let after = |rest: &'a str, end: char| rest.split_once(end).map_or("", |(_, after)| after);
        let mut chars = sql.chars();
        let rest = match chars.next()? {
            '[' => after(sql, ']'),
            quote @ ('\'' | '"' | '`') => {
                let mut rest = sql;
                while let Some(inside) = rest.strip_prefix(quote) {
                    rest = after(inside, quote);
                }
                rest
            }
            '?' => chars.as_str().trim_start_matches(|char: char| char.is_ascii_digit()),
            first if is_word(first) || matches!(first, ':' | '@') => chars.as_str().trim_start_matches(is_word),
            _ => chars.as_str(),
        };
        self.0 = rest;
        sql.get(..sql.len() - rest.len())
    }
}

impl Tokens<'_> {
    /// Consumes the next tokens, and returns whether they match `sql`, ignoring case.
    fn skip_over(&mut self, sql: &str) -> bool {
        Tokens(sql).all(|wanted| self.next().is_some_and(|token| token.eq_ignore_ascii_case(wanted)))
    }

    fn string(&mut self) -> Option<String> {
        Some(self.next()?.strip_prefix('\'')?.strip_suffix('\'')?.replace("''", "'"))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `SELECT` or `VALUES`.
    Select,
    /// `INSERT` or `REPLACE`.
    Insert,
    /// An `INSERT` that may update a row instead.
    Upsert,
    /// `UPDATE` or `DELETE`.
    Change,
    Vacuum,
    Other,
}

impl Kind {
    pub fn of(sql: &str) -> Kind {
        let mut tokens = Tokens(sql);
        let mut verb = tokens.next().unwrap_or_default();
        if verb.eq_ignore_ascii_case("WITH") {
            verb = verb_after_with(&mut tokens).unwrap_or_default();
        }
        let is = |wanted: &str| verb.eq_ignore_ascii_case(wanted);
        if is("SELECT") || is("VALUES") {
            Kind::Select
        } else if is("UPDATE") || is("DELETE") {
            Kind::Change
        } else if is("VACUUM") {
            Kind::Vacuum
        } else if !is("INSERT") && !is("REPLACE") {
            Kind::Other
        } else if tokens.any(|token| token.eq_ignore_ascii_case("UPDATE")) {
            Kind::Upsert
        } else {
            Kind::Insert
        }
    }

    pub fn is_vacuum(sql: &str) -> bool {
        Tokens(sql).skip_over("VACUUM")
    }

    pub fn is_dml(self) -> bool {
        matches!(self, Kind::Insert | Kind::Upsert | Kind::Change)
    }
}

/// Returns the first word after the last common table expression.
fn verb_after_with<'a>(tokens: &mut Tokens<'a>) -> Option<&'a str> {
    let (mut depth, mut after_group) = (0_isize, false);
    tokens.find(|token| {
        let is_verb = after_group && *token != "," && !token.eq_ignore_ascii_case("AS");
        depth += isize::from(*token == "(") - isize::from(*token == ")");
        after_group = *token == ")" && depth == 0;
        is_verb
    })
}

/// Returns whether a statement is a `VACUUM` of the database itself.
pub fn is_plain_vacuum(sql: &str) -> bool {
    let mut tokens = Tokens(sql);
    tokens.skip_over("VACUUM")
        && tokens.next().is_none_or(|name| unquoted(name).eq_ignore_ascii_case("main"))
        && tokens.next().is_none()
}

pub fn is_explain(sql: &str) -> bool {
    Tokens(sql).skip_over("EXPLAIN")
}

/// Returns the table of a `DROP TABLE` statement, in lower case.
pub fn dropped_table(sql: &str) -> Option<String> {
    let mut tokens = Tokens(sql);
    tokens.skip_over("DROP TABLE").then_some(())?;
    Some(unquoted(tokens.last()?).to_ascii_lowercase())
}

pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub fn unquoted(name: &str) -> String {
    let inside = name.get(1..name.len().saturating_sub(1)).unwrap_or_default();
    match name.get(..1) {
        Some("[") => inside.into(),
        Some(quote @ ("'" | "\"" | "`")) => inside.replace(&quote.repeat(2), quote),
        _ => name.into(),
    }
}

/// Returns the module of a `CREATE VIRTUAL TABLE` statement, in lower case.
pub fn module_of(sql: &str) -> String {
    let module = Tokens(sql).skip_while(|token| !token.eq_ignore_ascii_case("USING")).nth(1);
    unquoted(module.unwrap_or_default()).to_ascii_lowercase()
}

/// A statement of a dump that cannot run as it is.
pub enum DumpStatement {
    /// It concerns the table in which earlier releases kept their applied index, or samples for the query planner. Only
    /// some builds of SQLite collect and use those, and this one has no table for them.
    Skipped,
    /// It creates `sqlite_sequence`.
    Sequences,
    /// It writes a virtual table into the schema.
    VirtualTable { name: String, module: String, sql: String },
}

pub const CREATE_SEQUENCES: &str = "CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq)";

impl DumpStatement {
    pub fn of(sql: &str) -> Option<DumpStatement> {
        const SKIPPED: [&str; 3] = [
            "CREATE TABLE _raftify (id INTEGER PRIMARY KEY, applied ",
            "INSERT INTO _raftify VALUES(0,",
            "INSERT INTO \"_raftify\" VALUES(0,",
        ];
        const SAMPLES: [&str; 3] = ["sqlite_stat2", "sqlite_stat3", "sqlite_stat4"];
        let target = sql.strip_prefix("INSERT INTO ").and_then(|rest| Tokens(rest).next()).unwrap_or_default();
        if SKIPPED.iter().any(|start| sql.starts_with(start)) || SAMPLES.contains(&target.trim_matches('"')) {
            return Some(DumpStatement::Skipped);
        }
        if matches!(sql.strip_prefix(CREATE_SEQUENCES), Some("" | ";")) {
            return Some(DumpStatement::Sequences);
        }
        let rest = sql.strip_prefix("INSERT INTO sqlite_")?;
        let mut tokens = Tokens(rest.strip_prefix("master").or_else(|| rest.strip_prefix("schema"))?);
        tokens.skip_over("(type,name,tbl_name,rootpage,sql) VALUES('table',").then_some(())?;
        let name = tokens.string()?;
        (tokens.skip_over(",") && tokens.string()? == name && tokens.skip_over(",0,")).then_some(())?;
        let sql = tokens.string().filter(|sql| sql.starts_with("CREATE VIRTUAL TABLE "))?;
        (tokens.skip_over(")") && tokens.next().is_none()).then_some(())?;
        Some(DumpStatement::VirtualTable { name, module: module_of(&sql), sql })
    }
}
