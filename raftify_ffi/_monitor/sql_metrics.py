"""The metrics of an SQL node's queries and write lock. Its sizes are among the shares in the node's status."""

from .._telemetry.metrics import Page
lazy from .._sql.store import SqliteStore


def sql_metrics(node_id: int, store: SqliteStore) -> str:
    """May be called from any thread. The result is empty while the database is not open."""
    node = store._node
    if node is None or (database := node.opened) is None:
        return ""
    page, lock = Page(node_id), database.leader.usage()
    page.counter("sql_queries_total", "Number of queries that this node has started.", database.queries.started)
    text = "Time for which finished interactive transactions held the write lock on this node."
    page.counter("sql_write_lock_seconds_total", text, lock.total_seconds)
    page.gauge("sql_write_lock_held_seconds", "How long the open transaction has held the lock.", lock.held_seconds)
    page.gauge("sql_writers_blocked_seconds", "How long it has blocked other writers.", lock.blocked_seconds)
    return page.text()
