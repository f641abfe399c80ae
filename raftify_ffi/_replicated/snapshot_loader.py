"""Builds the fields of a state from its rows, creating parts as their rows arrive."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from .context import RESERVED_ATTRIBUTE, Moment
from .formats import Converting
from .layout import Field, Part
from .snapshot_sharing import Sharing

if TYPE_CHECKING:
    from .replicated import Interface


class Filling:
    """Collects the attributes of the state that is being loaded."""

    def __init__(self, moment: Moment, interface: Interface) -> None:
        self.attributes = interface.layout.before_loading(interface.format, moment)
        self._cls = interface.cls
        #: The objects that load some of their fields themselves, by the name of their part.
        self._converting: dict[str, Converting] = {}
        self._format = interface.format
        self._moment = moment
        self._sharing = Sharing()
        #: By name: how many objects have received each field, and how many objects were created for each part.
        self._set: Counter[str] = Counter()
        self._made: Counter[str] = Counter()

    def put(self, field: Field, value: Any) -> None:
        """Adds a field or a piece of one. Raises `ValueError` if a field that cannot be split appears twice."""
        if not field.converted:
            value = self._sharing.shared(value, field.name)
        self._put(self.attributes, field, field.above, value)

    def finish(self) -> Iterator[None]:
        """Lets the objects with converted fields or derived attributes complete themselves, in steps."""
        for one in self._converting.values():
            yield from one._finish_loading()

    def _owner(self, attributes: dict[str, Any], field: Field) -> Converting:
        part = field.name.rpartition(".")[0]
        if part not in self._converting:
            # The root object must stay unchanged until the state is complete, so a stand-in shares the new attributes.
            one = self._converting[part] = object.__new__(self._class_of(field))
            object.__setattr__(one, "__dict__", attributes)
            attributes[RESERVED_ATTRIBUTE] = self._moment
        return self._converting[part]

    def _class_of(self, field: Field) -> type[Any]:
        return field.above[-1].cls if field.above else self._cls

    def _convert(self, attributes: dict[str, Any], field: Field, value: Any) -> None:
        self._owner(attributes, field)._load_field(field.attribute, value)
        self._set[field.name] = 1

    def _put(self, attributes: dict[str, Any], field: Field, above: tuple[Part, ...], value: Any) -> None:
        if not above:
            (self._convert if field.converted else self._set_value)(attributes, field, value)
            return
        part, below = above[0], above[1:]
        if part.attribute not in attributes:
            attributes[part.attribute] = self._new(part) if part.key is None else {}
            self._set[part.name] += 1
        there = attributes[part.attribute]
        if part.key is None:
            self._put(there.__dict__, field, below, value)
            return
        for key, inner in value.items():
            one = there.get(key)
            if one is None:
                one = there[key] = self._new(part)
            self._put(one.__dict__, field, below, inner)

    def _new(self, part: Part) -> Any:
        self._made[part.name] += 1
        one = part.blank(self._moment)
        if part.layout.added or part.layout.derived:
            one.__dict__.update(part.layout.before_loading(self._format, self._moment))
        return one

    def _set_value(self, attributes: dict[str, Any], field: Field, value: Any) -> None:
        name = field.attribute
        if name not in attributes:
            attributes[name] = value
            self._set[field.name] += 1
            if not field.depth and hasattr(self._class_of(field), "_finish_loading"):
                self._owner(attributes, field)
        elif field.own.container is None:
            raise ValueError(f"the state contains the field {field.name} twice")
        else:
            self._join(attributes[name], value)

    def _join(self, container: Any, more: Any) -> None:
        """Appends the items of a row. From library format 2 on, a row with one key may continue that key's value."""
        while self._format >= 2 and type(more) is dict and len(more) == 1 and (key := next(iter(more))) in container:
            if type(container[key]) is not type(more[key]) or type(more[key]) not in (dict, list, set):
                break
            container, more = container[key], more[key]
        if type(more) is list:
            container.extend(more)
        else:
            container.update(more)

    def is_whole(self, interface: Interface) -> bool:
        """Returns whether each object has all its fields."""
        wanted = {name: self._made[above] if above else 1 for name, above in interface.places()}
        return all(self._set[name] == count for name, count in wanted.items())
