"""State machines that are written as classes, on top of the bytes interface (docs/guides/objects.md).

- `_replicated.py`: the base class, and the facts that are found out about a class when it is defined.
- `_generics.py`: classes with type parameters. `_hints.py`: resolving annotations.
- `_types.py`: the types that come back as they were. `_signature.py`: arguments and results.
- `_layout.py`: the fields of a class and of its parts. `_places.py`: the way to a part, and what runs there.
- `_codec.py`: values as bytes and back. `_shape.py`: what calls of anybody have to hold.
- `_stored.py`: decoding that keeps stored values. `_compare.py`: whether decoding has changed a value.
- `_class_checks.py`: checks for new clusters and versions. `_read_back.py`: the check of each snapshot piece.
- `_methods.py`: the decorators. `_moment.py`: the facts that commands know beside the state.
- `_machine.py`: the store. `_versions.py`: since when each version is in force. `_upgrades.py`: the way from one to the next.
- `_state.py`: the state as bytes. `_pieces.py`: its rows. `_filling.py`: the fields while rows are read.
- `_timed.py`: alarms. `_timekeeping.py`: the time that the leader tells them.
- `_founding.py`: the first state. `_rollout.py`: the first state and the snapshot that a node sees to itself.
- `_calls.py`: the calls of members and clients. `_part_calls.py`: those of parts.
- `_inherited.py`: a client's calls through a base class.
"""

from __future__ import annotations

from ._methods import Command, Query, command, query
from ._replicated import Replicated
from ._timed import Alarms, Timed

__all__ = ["Alarms", "Command", "Query", "Replicated", "Timed", "command", "query"]
