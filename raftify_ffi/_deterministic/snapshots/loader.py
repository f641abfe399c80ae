"""Builds the fields of a state from its rows, creating parts as their rows arrive."""

from collections import Counter
from collections.abc import Iterator
from typing import Any

from ..._classes.definition.interface import Interface
from ..._classes.definition.layout import Field, Part
from ..._classes.definition.state_id import new_restore_id
from ..._classes.snapshot.parts import owners
from ..._context.moment import RESERVED_ATTRIBUTE, Moment
from ..._formats import SPLIT_VALUE_FORMAT, ZONED_ROW_FORMAT
from ..._values.codec.zones import load_zones_of
from .sharing import Sharing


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
        #: The attributes of the object that each converted field was last loaded into. Its pieces are consecutive.
        self._loading: dict[str, dict[str, Any]] = {}

    def put(self, field: Field, value: Any) -> None:
        """Adds a field or a piece of one. Raises `ValueError` if a field that cannot be split appears twice."""
        if not field.converted:
            value = self._sharing.shared(value, field.name)
        self._put(None, field, field.above, value)

    def finish(self, interface: Interface) -> Iterator[None]:
        """Lets the objects with derived attributes complete themselves, in steps, and gives the state a new id."""
        self._moment._restore_id = new_restore_id()
        root = self._root()
        paths: dict[str, tuple[Part, ...]] = {"": ()}
        for name, part in interface.parts.items():
            paths[name] = (*paths[name.rpartition(".")[0]], part)
        for path in paths.values():
            for _, one in owners(root, path) if (path[-1] if path else interface).layout.derived else ():
                yield from () if one is None else one._finish_loading()
                yield

    def _root(self) -> Any:
        """Returns a stand-in that shares the new attributes. The root object stays unchanged until they are complete."""
        root = object.__new__(self._cls)
        object.__setattr__(root, "__dict__", self.attributes)
        self.attributes[RESERVED_ATTRIBUTE] = self._moment
        return root

    def _put(self, owner: Any, field: Field, above: tuple[Part, ...], value: Any) -> None:
        """`owner` is a part, or None for the root object."""
        if not above:
            self._set_value(owner, field, value)
            return
        part, below, attributes = above[0], above[1:], self.attributes if owner is None else owner.__dict__
        if part.attribute not in attributes:
            attributes[part.attribute] = self._new(part) if part.key is None else {}
            self._set[part.name] += 1
        there = attributes[part.attribute]
        if part.key is None:
            self._put(there, field, below, value)
            return
        for key, inner in value.items():
            one = there.get(key)
            if one is None:
                one = there[key] = self._new(part)
            self._put(one, field, below, inner)

    def _new(self, part: Part) -> Any:
        self._made[part.name] += 1
        one = part.blank(self._moment)
        if part.layout.added or part.layout.derived or part.layout.tables:
            one.__dict__.update(part.layout.before_loading(self._format, self._moment))
        return one

    def _set_value(self, owner: Any, field: Field, value: Any) -> None:
        name, attributes = field.attribute, self.attributes if owner is None else owner.__dict__
        if field.converted:
            if field.is_packed:
                self._load_zones(field, value)
                attributes[name].load(value)
            elif field.table is not None:
                attributes[name].update(value)
            else:
                (self._root() if owner is None else owner)._load_field(name, value)
            self._set[field.name] += self._loading.get(field.name) is not attributes
            self._loading[field.name] = attributes
        elif name not in attributes:
            attributes[name] = value
            self._set[field.name] += 1
        elif field.own.container is None:
            raise ValueError(f"the state contains the field {field.name} twice")
        else:
            self._join(attributes[name], value)

    def _load_zones(self, field: Field, piece: dict[bytes, bytes]) -> None:
        """Fails the restore if a zone is missing. Otherwise a later command could stop every node at once."""
        if self._format >= ZONED_ROW_FORMAT and field.table is not None and field.table.has_times:
            load_zones_of(piece.values())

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
