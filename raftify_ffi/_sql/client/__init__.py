"""The caller's side of SQL: handles, transactions and connections."""
