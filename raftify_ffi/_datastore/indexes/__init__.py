"""The indexes of a datastore's tables. Each node derives them from its rows, and they are never stored (S54, datastores).

`sort_keys.py`, `row_reader.py` and `index_entries.py` use only bytes and the schema. The others add the application's class.
"""
