"""The indexes of a datastore's tables. Each node derives them from its rows, and they are never stored (S54, datastores).

These use only bytes and the schema, and never the application's class:

- `values.py`: encodes values so that they sort. `row_reader.py`: reads them from a stored row.
- `entries.py`: the entries of a table's indexes, which follow every write to its rows.

These add the class:

- `declared.py`: the indexes of one field, and the rules for declaring them with `_tables/index_markers.py`.
- `view.py`: what `Table.by` returns. `held_rows.py`: lets it see the rows that a command has changed in place.
- `unique.py`: the check at the end of a command.
"""
