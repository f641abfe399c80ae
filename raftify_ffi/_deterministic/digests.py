"""Hashes the object of a deterministic class, for comparison with the other nodes (S25, state digests)."""

from collections.abc import Mapping
from functools import partial
from typing import Any

from .._classes.definition.interface import Interface
from .._formats import NEWEST_FORMAT
from .._machine.digest.canonical_values import Canonicalizer
from .._machine.digest.state_walk import Fetch, StateWalk, attribute_at, fetch_child


def object_walk(interface: Interface, state: Any, other_fields: Mapping[str, Fetch] = frozendict()) -> StateWalk:
    interface = interface.in_format(NEWEST_FORMAT)  # in every library format, objects hold the fields of the newest one
    part_fields: dict[type, set[str]] = {part.cls: set() for part in interface.parts.values()}
    for name, parent in interface.places():
        if parent:
            part_fields[interface.parts[parent].cls].add(name.rpartition(".")[2])
    hidden = [one for field in interface.fields.values() for one in field.own.hidden]

    # The fields of a dict of parts are covered by that dict.
    fields = dict(other_fields)
    fetchers: dict[str, Fetch] = {"": lambda: state}
    for name, parent in sorted(interface.places()):
        if parent in fetchers:
            fetch = partial(fetch_child, fetchers[parent], attribute_at, name.rpartition(".")[2])
            if name in interface.parts and interface.parts[name].key is None:
                fetchers[name] = fetch
            else:
                fields[f"{interface.name}.{name}"] = fetch
    has_objects = any(callable(field.own.models) for field in interface.fields.values())
    return StateWalk(Canonicalizer(part_fields, hidden, has_objects=has_objects), fields)
