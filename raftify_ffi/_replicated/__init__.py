"""State machines that are written as classes, on top of the bytes interface (docs/guides/objects.md).

- `replicated.py`: the base class, and the facts that are found out about a class when it is defined.
- `_replicated/codec/generics.py`: classes with type parameters. `_replicated/codec/hints.py`: resolving annotations.
- `_replicated/codec/annotations.py`: the types that come back as they were. `signature.py`: arguments and results.
- `layout.py`: the fields of a class and of its parts. `part_paths.py`: the way to a part, and what runs there.
- `_replicated/codec/values.py`: values as bytes and back. `_replicated/codec/validation.py`: what calls of anybody have to hold.
- `_replicated/codec/stored.py`: decoding that keeps stored values. `_replicated/codec/compare.py`: whether decoding has changed a value.
- `class_checks.py`: checks for new clusters and versions. `read_back.py`: the check of each snapshot piece.
- `methods.py`: the decorators. `context.py`: the facts that commands know beside the state.
- `machine.py`: the store. `versions.py`: since when each version is in force. `upgrades.py`: the way from one to the next.
- `snapshot.py`: the state as bytes. `snapshot_chunks.py`: its rows. `snapshot_loader.py`: the fields while rows are read.
- `timed.py`: alarms. `_node/alarm_clock.py`: the time that the leader tells them.
- `_node/initial_state.py`: the first state. `_node/rollout.py`: the first state and the snapshot that a node sees to itself.
- `_node/call.py`: the calls of members and clients. `calls.py`: those of parts.
- `_client/inherited_calls.py`: a client's calls through a base class.
"""

from __future__ import annotations

from .methods import Command, Query, command, query
from .replicated import Replicated
from .timed import Alarms, Timed

__all__ = ["Alarms", "Command", "Query", "Replicated", "Timed", "command", "query"]
