"""Older peers and old log entries depend on the exact text of the flags that travel as SQL."""

from raftify_ffi._sql import flags

BATCH = "SELECT sqlite_source_id(name) AS alone FROM sqlite_master WHERE "
CONDITION = (
    "sql LIKE '%deferred%' OR sql LIKE '%last_insert_rowid%' "
    "OR sql LIKE CASE type WHEN 'table' THEN '%(%changes%(%' ELSE '%changes%(%' END"
)


def test_no_flag_is_changed_or_added():
    assert {name: text for name, text in vars(flags).items() if name.endswith("_FLAG")} == {
        "SINGLE_CALLER_FLAG": "--2",
        "BATCH_FLAG": f"{BATCH}type != 'index' AND ({CONDITION})",
        "OLD_BATCH_FLAG": BATCH + CONDITION,
        "DECLARED_TYPES_FLAG": "/*decltypes*/",
    }
