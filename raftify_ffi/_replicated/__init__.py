"""State machines written as classes, built on the bytes interface (docs/guides/objects.md).

- `replicated.py`: the base class, which inspects an application's subclass when it is defined, and the library's own
  on first use.
- `codec/generics.py`: classes with type parameters. `codec/hints.py`: resolving annotations.
- `codec/annotations.py`: the types that survive a round trip.
- `signature.py`: a method in one class version. `arguments.py`: its arguments.
- `layout.py`: the fields of a class and its parts. `part_paths.py`: finding a part and running its methods.
- `codec/values.py`: encoding and decoding. `codec/validation.py`: validation of untrusted calls.
- `codec/stored.py`: decoding that preserves stored values. `codec/compare.py`: detecting values changed by decoding.
- `codec/zones.py`: time zones in snapshots.
- `codec/additions.py`: `Since`. `codec/added_values.py`: added enum members and `Literal` values.
- `codec/widening.py`: conversion to wider types. `codec/json_type.py`: `Json`.
- `methods.py`: the decorators. `context.py`: the context of a command, `self.raft`.
- `machine.py`: the store. It uses `snapshot/`, `digest/`, `size/` and `versions/`.
- `dispatch.py`: finding the command of a log entry. `queries.py`: answering queries.
- `costs.py`: how the library's parts declare the memory that their calls need.
- `table/`: sorted maps for large state. `accounts.py`: connecting tables and the library's parts to the ledger.
- `timed.py`: alarms. `_node/alarm_clock.py`: how the leader advances their clock.
- `_node/initial_state.py`: the initial state. `_node/maintenance.py`: the snapshots that a node triggers.
- `_calls/caller.py`: calls, from members (`_node/node_caller.py`) and clients (`_client/remote_caller.py`).
- `calls.py`: the paths of parts.
"""
