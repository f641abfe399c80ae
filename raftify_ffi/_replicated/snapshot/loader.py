"""Builds the fields of a state from its rows, creating parts as their rows arrive."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from ..context import RESERVED_ATTRIBUTE, Moment
from ..formats import SPLIT_VALUE_FORMAT
from ..layout import Field, Part
from ..state_id import new_restore_id
from .sharing import Sharing

if TYPE_CHECKING:
    from ..replicated import Interface


class Filling:
    """Collects the attributes of the state that is being loaded."""

    def __init__(self, moment: Moment, interface: Interface) -> None:
        self.attributes = interface.layout.before_loading(interface.format, moment)
        self._cls = interface.cls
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

    def finish(self, interface: Interface) -> Iterator[None]:
        """Lets the objects with derived attributes complete themselves, in steps, and gives the state a new id."""
        self._moment._restore_id = new_restore_id()
        owners: dict[str, Interface | Part] = {"": interface, **interface.parts}
        for name, owner in owners.items():
            if (
                owner.layout.derived
                and hasattr(owner.cls, "_finish_loading")
                and (one := self._object(name)) is not None
            ):
                yield from one._finish_loading()

    def _object(self, name: str) -> Any:
        """Returns the part with this name, or None if it is in a dict. For the root object, which must stay unchanged
        until the state is complete, it returns a stand-in that shares the new attributes.
        """
        if not name:
            root = object.__new__(self._cls)
            object.__setattr__(root, "__dict__", self.attributes)
            self.attributes[RESERVED_ATTRIBUTE] = self._moment
            return root
        attributes = self.attributes
        for step in name.split("."):
            if type(part := attributes[step]) is dict:
                return None
            attributes = part.__dict__
        return part

    def _put(self, attributes: dict[str, Any], field: Field, above: tuple[Part, ...], value: Any) -> None:
        if not above:
            self._set_value(attributes, field, value)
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
        if field.converted:
            self._object(field.name.rpartition(".")[0])._load_field(name, value)
            self._set[field.name] = 1
        elif name not in attributes:
            attributes[name] = value
            self._set[field.name] += 1
        elif field.own.container is None:
            raise ValueError(f"the state contains the field {field.name} twice")
        else:
            self._join(attributes[name], value)

    def _join(self, container: Any, more: Any) -> None:
        """Appends the items of a row. From library format 2 on, a row with one key may continue that key's value."""
        while (
            self._format >= SPLIT_VALUE_FORMAT
            and type(more) is dict
            and len(more) == 1
            and (key := next(iter(more))) in container
        ):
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
