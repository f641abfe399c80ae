"""The flags that clients pass to nodes as special SQL text, because the first messages had no field for them.

Peers and old log entries depend on the exact text, so never change one. Do not add any: a new option belongs in
a field of a message (`format.py`). `sqlite/src/sql/command.rs` recognises the same flags.
"""

from typing import Final

#: The first statement of a command from one caller. It never runs. It asks for answers that include `lastrowid`.
SINGLE_CALLER_FLAG: Final = "--2"

#: `PREVENTS_BATCHING` as old log entries have it. It also matches indexes, such as one `ON price_changes (item)`.
OLD_PREVENTS_BATCHING: Final = (
    "sql LIKE '%deferred%' OR sql LIKE '%last_insert_rowid%'"
    " OR sql LIKE CASE type WHEN 'table' THEN '%(%changes%(%' ELSE '%changes%(%' END"
)
#: Matches the rows of `sqlite_master` that let one command observe another in the same transaction. Either a constraint
#: is deferred to the end of the transaction, or a trigger, view or default reads what the connection did before. An
#: index can do neither.
PREVENTS_BATCHING: Final = f"type != 'index' AND ({OLD_PREVENTS_BATCHING})"
#: The first statement of a command that batches several callers. It also asks for `lastrowid`. It fails on purpose if
#: the schema prevents batching, because commands may not call `sqlite_source_id()`.
BATCH_FLAG: Final = f"SELECT sqlite_source_id(name) AS alone FROM sqlite_master WHERE {PREVENTS_BATCHING}"
#: `BATCH_FLAG` as old log entries have it. Never send this text: format 1 answers it from a cache that can be stale.
OLD_BATCH_FLAG: Final = f"SELECT sqlite_source_id(name) AS alone FROM sqlite_master WHERE {OLD_PREVENTS_BATCHING}"

#: If a statement starts with this comment, the nodes append a NUL and the declared type to the name of each column.
DECLARED_TYPES_FLAG: Final = "/*decltypes*/"
