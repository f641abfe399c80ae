"""Reads the state of a class without the application's code, and converts its values to and from JSON.

- `json_form.py`: the JSON form of a type. `json_scalars.py`, `json_times.py` and `json_keys.py`: that of scalars, times
  and keys. `json_text.py`: parsing and errors. `untyped.py`: decoding the stored bytes.
- `stored_field.py`: a field with its forms. `type_texts.py`: the types of classes that are not datastores.
- `stored_state.py`: the fields and rows in a snapshot. `log_changes.py`: what a datastore's log changes in them.
  `recorded_state.py`: finds both in a node's directory.
- `logged_entries.py`: a datastore's log entry as JSON.
"""
