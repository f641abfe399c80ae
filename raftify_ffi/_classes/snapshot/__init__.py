"""Snapshots of a `Replicated` class.

- `rows.py`: the serialized state.
- `chunks.py`: writing its rows, from the copies that `parts.py` and `columns.py` make.
- `read_back.py` and `hooks.py`: verification that a restore would not change a piece.
- `loader.py` and `sharing.py`: loading the rows.
- `display.py`: initial states and other log entries as text.
"""
