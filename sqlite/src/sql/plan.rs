//! Reads a statement's bytecode, which also covers its triggers, constraints and defaults.

use std::collections::BTreeSet;

use super::error::Result;
use super::msgpack::Value;
use super::raw::Db;

const VIRTUAL_OPCODES: [&[u8]; 3] = [b"VOpen", b"VUpdate", b"VBegin"];
/// Steps that visit a whole table without a point of interruption.
const SLOW_OPCODES: [&[u8]; 2] = [b"Clear", b"Count"];
const FUNCTION_OPCODES: [&[u8]; 3] = [b"Function", b"PureFunc", b"AggStep"];
/// Functions that take linear time. The volatile ones are also cheap.
const CHEAP_FUNCTIONS: &str = "abs avg count length lower max min nullif round substr sum total typeof upper";
/// Functions whose result can change although no table has.
const VOLATILE_FUNCTIONS: &str = "current_date current_time current_timestamp date datetime julianday random randomblob strftime time timediff unixepoch";

fn is_in(names: &str, name: &str) -> bool {
    names.split(' ').any(|one| one == name)
}

#[derive(Default)]
pub struct Plan {
    has_slow_step: bool,
    uses_virtual_table: bool,
    functions: BTreeSet<String>,
    /// The root pages of the tables and indexes that it reads.
    root_pages: BTreeSet<i64>,
}

impl Plan {
    /// Inspects a statement. This sets `changes()` to 0 if the statement is DML.
    pub fn of(db: &Db, sql: &str) -> Result<Plan> {
        let (mut plan, mut steps) = (Plan::default(), db.prepare(&format!("EXPLAIN {sql}"))?);
        while steps.step()? {
            let Value::Text(opcode) = steps.column(1)? else { continue };
            plan.has_slow_step |= SLOW_OPCODES.contains(&opcode);
            plan.uses_virtual_table |= VIRTUAL_OPCODES.contains(&opcode);
            if FUNCTION_OPCODES.contains(&opcode) {
                let Value::Text(call) = steps.column(5)? else { continue };
                let call = String::from_utf8_lossy(call);
                plan.functions.insert(call.rsplit_once('(').map_or(&*call, |(name, _)| name).to_ascii_lowercase());
            } else if let (b"OpenRead" | b"ReopenIdx", Value::Integer(page)) = (opcode, steps.column(3)?) {
                plan.root_pages.insert(page);
            }
        }
        Ok(plan)
    }

    /// Returns whether no single step can take long.
    pub fn is_quick(&self) -> bool {
        let is_cheap = |name: &String| is_in(CHEAP_FUNCTIONS, name) || is_in(VOLATILE_FUNCTIONS, name);
        !self.has_slow_step && !self.uses_virtual_table && self.functions.iter().all(is_cheap)
    }

    /// Returns the tables that a query reads, or None if its result depends on anything else. `volatile` has the names
    /// of users' functions that are not deterministic.
    pub fn tables(&self, db: &Db, volatile: &BTreeSet<String>) -> Result<Option<BTreeSet<String>>> {
        let is_volatile = |name: &String| is_in(VOLATILE_FUNCTIONS, name) || volatile.contains(name);
        if self.uses_virtual_table || self.functions.iter().any(is_volatile) {
            return Ok(None);
        }
        // SQLite and virtual tables write some tables without telling the authorizer.
        let (mut tables, mut hidden) = (BTreeSet::new(), vec![String::from("sqlite_")]);
        let mut rows = db.prepare("SELECT tbl_name, rootpage FROM sqlite_master WHERE type IN ('table', 'index')")?;
        while rows.step()? {
            if let (Value::Text(name), Value::Integer(page)) = (rows.column(0)?, rows.column(1)?) {
                let name = String::from_utf8_lossy(name).to_ascii_lowercase();
                if page == 0 {
                    hidden.push(name + "_");
                } else if self.root_pages.contains(&page) {
                    tables.insert(name);
                }
            }
        }
        let is_hidden = |name: &String| hidden.iter().any(|prefix| name.starts_with(prefix));
        Ok((!tables.iter().any(is_hidden)).then_some(tables))
    }
}
