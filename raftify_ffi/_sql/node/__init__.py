"""The node's side of SQL: the write lock, queries and page replication."""
