"""State machines written as classes, built on the bytes interface (docs/classes.md).

docs/internals/architecture.md has the table of this package's layers, and each folder lists its
modules. Other packages import from `api/` and `formats.py`.

Related code in higher packages:

- `_checks/`: the checks of a class's code, which may import any module of this package.
- `_calls/`: calls from members and clients, and the paths of parts.
- `_node/classes/alarm_clock.py`: how the leader advances the clock of alarms.
- `_node/classes/initial_state.py`: the initial state.
- `_node/classes/maintenance.py`: the snapshots that a node triggers.
"""
