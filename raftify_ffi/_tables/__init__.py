"""Sorted maps for large state, which snapshots, digests and the quota handle without visiting Python objects.

- `byte_table.py`: the sorted map of bytes.
- `keys.py`: encodings that preserve the order of keys. `ranges.py`: the keys that a scan includes.
- `json_keys.py`: their JSON form.
- `field.py`: fields that hold a table. `typed.py`: `Table`, the field type for applications.
- `index_markers.py`: `Index` and `Unique`. `index_view.py`: what `Table.by` returns. Datastores implement them.
- `changes.py`: what a transaction of an atomic class has changed.
- `row_log.py`: the rows that a command has used, for the warning about changes in place.
- `table_dict.py`: shows applications a table of the kit as a dict.
- `ordered.py`: the tables of the kit, which also keep the order of insertion.
"""
