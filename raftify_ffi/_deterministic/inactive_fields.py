"""Keeps the fields of a version that is not active yet at their defaults (S29, changed code).

During a rolling upgrade, the new code runs in the old version, whose snapshots lack the added fields. A value stored in
one would exist only on the nodes that have been upgraded and have not restarted since. Raising an error would make these
nodes differ from the others too. So a command reads and writes a draft, which starts as the default and is dropped when
the command ends. The object itself always holds the default.

That cannot be enforced for the items of a NamedTuple or TypedDict, for the constructor of a Struct, nor for a pydantic
model, which uses its `__dict__` directly. These fields are reset when their version is activated.
"""

import copy
import dataclasses
import functools
import inspect
import operator
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Any, Final, cast

from msgspec import Struct, structs

from .._classes.definition.interface import Interface
from .._classes.snapshot.parts import owners
from .._context.moment import RUNNING, Moment, attributes_of
from .._formats import EXACT_MODEL_FORMAT
from .._util.models import generic_origin
from .._values.codec.coders import decoder
from .._values.codec.compare import field_names, identical, is_frozen, is_model_class
from .._values.stepwise import Steps
from .._values.types.additions import IN_MODEL, Addition, Path
from .._values.types.records import FieldWrapper

_MISSING: Final[Any] = object()


class Drafts(dict[tuple[int, str], tuple[object, Any]]):
    """The inactive fields that one command has used: each object and value, by the object's id and the field's name."""

    def __init__(self, version: int, format: int) -> None:
        #: The active class version and library format.
        self.version = version
        self.format = format


def inactive_fields(interface: Interface) -> list[tuple[type[Any], str, int, Callable[[], Any]]]:
    """Returns the class, name, version and default of each field that this version lacks."""
    found = [
        (cls, name, *marked)
        for cls, layout in [
            (interface.cls, interface.layout),
            *((one.cls, one.layout) for one in interface.parts.values()),
        ]
        for name, marked in layout.marked.items()
        if marked.version > interface.version
    ]
    for field in interface.fields.values():
        for one in field.own.hidden:
            if one.complete:
                found.append((_class_of(one, interface), one.attribute, one.version, _default_of(one)))
    return found


def _class_of(addition: Addition, interface: Interface) -> type[Any]:
    """Returns the class whose instances have the field. A stored model may lack its type arguments."""
    cls = generic_origin(addition.cls) if interface.format >= EXACT_MODEL_FORMAT else addition.cls
    return cast("type[Any]", cls)


def _default_of(addition: Addition) -> Callable[[], Any]:
    return functools.partial(decoder(addition.annotation), addition.complete)


def guard_fields(interface: Interface) -> bool:
    """Guards the fields that this version lacks, and returns whether there are any."""
    found = inactive_fields(interface)
    for field in found:
        _guard(*field)
    tables = [field.own for field in interface.fields.values() if field.table]
    return bool(found) or any(kind.hidden or kind.hidden_values for kind in tables)


def _guard(cls: type[Any], name: str, version: int, default: Callable[[], Any]) -> None:
    """Redirects a field to drafts in commands that run before `version`. This slows down each access to the field, so
    it is only done in a process that runs such commands.
    """
    if not isinstance(vars(cls).get(name), _Guard):
        setattr(cls, name, _Guard(name, version, default, inspect.getattr_static(cls, name, _MISSING)))


class _Guard(FieldWrapper):
    def __init__(self, name: str, version: int, default: Callable[[], Any], replaced: Any) -> None:
        self._name, self._version, self._default = name, version, default
        self.replaced = replaced.replaced if isinstance(replaced, _Guard) else replaced
        self._is_slot = inspect.isdatadescriptor(self.replaced)

    def __get__(self, instance: Any, owner: type[Any] | None = None) -> Any:
        if instance is not None:
            drafts = RUNNING.drafts
            if drafts is not None and drafts.version < self._version:
                key = id(instance), self._name
                if key not in drafts:
                    drafts[key] = instance, self._default()
                return drafts[key][1]
            if self._is_slot:
                return self.replaced.__get__(instance)
            if self._name in (attributes := attributes_of(instance)):
                return attributes[self._name]
        if self.replaced is _MISSING:
            raise AttributeError(self._name)
        return self.replaced

    def __set__(self, instance: Any, value: Any) -> None:
        drafts = RUNNING.drafts
        if drafts is not None and drafts.version < self._version:
            drafts[id(instance), self._name] = instance, value
            value = self._default()
        if self._is_slot:
            self.replaced.__set__(instance, value)
        else:
            attributes_of(instance)[self._name] = value

    def __delete__(self, instance: Any) -> None:
        drafts = RUNNING.drafts
        if drafts is not None and drafts.version < self._version:
            drafts.pop((id(instance), self._name), None)
        elif self._is_slot:
            self.replaced.__delete__(instance)
        elif instance.__dict__.pop(self._name, _MISSING) is _MISSING:
            raise AttributeError(self._name)


def open_added_fields(old: Interface, new: Interface, state: Any, moment: Moment) -> Steps:
    """Prepares an activation. Returns the drafts for its methods, or None if the new version lacks no fields."""
    yield from reset_added_fields(old, state)
    return Drafts(new.version, moment._format) if guard_fields(new) else None


def reset_added_fields(old: Interface, state: Any) -> Iterator[None]:
    """Discards what commands have stored in the unguarded fields that the next version adds. Yields between values."""
    for field in old.fields.values():
        for one in field.own.hidden:
            if one.version == old.version + 1 and not dataclasses.is_dataclass(one.cls):
                reset = _reset_of(one, _class_of(one, old))
                for _, owner in owners(state, field.above):
                    if owner is not None and field.attribute in (attributes := vars(owner)):
                        value = attributes[field.attribute]
                        attributes[field.attribute] = yield from _mapped(value, one.default.path, reset)
                    yield


def _reset_of(addition: Addition, cls: type[Any]) -> Callable[[Any], Any]:
    """Returns a function that returns a record with the default in the added field."""
    name = addition.attribute
    if not addition.complete:

        def without_key(record: Any) -> Any:
            if isinstance(record, dict):
                record.pop(name, None)
            return record

        return without_key
    new_default = _default_of(addition)
    default, slot = new_default(), addition.default.index if issubclass(cls, tuple) else name

    def with_default(record: Any) -> Any:
        if not isinstance(record, cls) or identical(getattr(record, name), default):
            return record
        return _replaced(record, {slot: new_default()})

    def with_unset_default(model: Any) -> Any:
        model = with_default(model)
        if isinstance(model, cls) and name in model.model_fields_set:
            model = _replaced(model, {})
            model.model_fields_set.remove(name)
        return model

    return with_unset_default if is_model_class(cls) else with_default


def _mapped(value: Any, path: Path, function: Callable[[Any], Any]) -> Generator[None, None, Any]:
    """Replaces each value at `path` by the function's result."""
    if not path or path[0] == IN_MODEL:
        return function(value)
    (step, at), changes = path[0], {}
    if step == "tag":
        is_selected = isinstance(value, Struct) and value.__struct_config__.tag == at[1]
        return (yield from _mapped(value, path[1:], function)) if is_selected else value
    for slot, inner in _selected(value, step, at):
        if (new := (yield from _mapped(inner, path[1:], function))) is not inner:
            changes[slot] = new
        yield
    return _replaced(value, changes) if changes else value


def _selected(value: Any, step: str, at: Any) -> Iterable[tuple[Any, Any]]:
    """Returns the keys, indexes or attributes that a step of a path selects, with their values."""
    if isinstance(value, dict):
        return value.items() if step == "values" else [(at, value[at])] if step == "key" and at in value else ()
    if isinstance(value, (list, tuple)):
        return enumerate(value) if step == "items" else enumerate(value[at : at + 1], at) if step == "index" else ()
    keys: Iterable[Any] = (names := field_names(type(value)) or ())
    if isinstance(value, Struct):
        first = int(value.__struct_config__.tag is not None)
        keys = range(first, first + len(names)) if step == "index" else value.__struct_encode_fields__
    return [(name, getattr(value, name)) for key, name in zip(keys, names) if key == at]


def _replaced(value: Any, changes: dict[Any, Any]) -> Any:
    """Changes a mutable value in place. An immutable one is copied, because it may be a constant of the application."""
    if isinstance(value, tuple):
        return tuple.__new__(type(value), (changes.get(index, item) for index, item in enumerate(value)))
    assign: Callable[[Any, Any, Any], None] = operator.setitem
    if not isinstance(value, (dict, list)):
        value = copy.copy(value) if is_frozen(type(value)) else value
        assign = structs.force_setattr if isinstance(value, Struct) else object.__setattr__
    for slot, item in changes.items():
        assign(value, slot, item)
    return value
