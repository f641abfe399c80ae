"""State machines written as classes, built on the bytes interface (docs/guides/objects.md).

- `replicated.py`: the base class, which inspects each subclass when it is defined.
- `codec/generics.py`: classes with type parameters. `codec/hints.py`: resolving annotations.
- `codec/annotations.py`: the types that survive a round trip.
- `signature.py`: a method in one class version. `arguments.py`: its arguments. `query_check.py`: queries that write.
- `layout.py`: the fields of a class and its parts. `part_paths.py`: finding a part and running its methods.
- `codec/values.py`: encoding and decoding. `codec/validation.py`: validation of untrusted calls.
- `codec/stored.py`: decoding that preserves stored values. `codec/compare.py`: detecting values changed by decoding.
- `codec/zones.py`: time zones in snapshots.
- `class_checks.py`: checks for new clusters and versions. `read_back.py`: verification of each snapshot piece.
- `methods.py`: the decorators. `context.py`: the context of a command, `self.raft`.
- `machine.py`: the store. `versions.py`: which calls the active version accepts. `upgrades.py`: upgrade checks.
- `version_hashes.py`: how members compare their definitions of a version.
- `snapshot.py`: the serialized state. `snapshot_chunks.py`: writing its rows, from the copies that
  `snapshot_parts.py` and `snapshot_columns.py` make. `snapshot_loader.py` and `snapshot_sharing.py`: loading them.
- `codec/additions.py`: `Since`. `inactive_fields.py`: added fields before their version is active.
- `fingerprint.py` and `python_quirks.py`: hashes of command bodies. `_node/changed_code.py`: reports about them.
- `timed.py`: alarms. `_node/alarm_clock.py`: how the leader advances their clock.
- `_node/initial_state.py`: the initial state. `_node/rollout.py`: the initial state and snapshot that a node triggers.
- `_node/call.py`: calls from members. `_client/call.py`: calls from clients. `calls.py`: calls to parts.
- `_client/inherited_calls.py`: a client's calls through a base class.
"""

from __future__ import annotations

from .codec.additions import Since
from .methods import Command, Query, command, query
from .replicated import Replicated
from .timed import Alarms, Timed

__all__ = ["Alarms", "Command", "Query", "Replicated", "Since", "Timed", "command", "query"]
