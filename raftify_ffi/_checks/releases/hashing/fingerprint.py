"""Hashes of what a class's commands do, to detect changed bodies (S29, changed code).

A command's hash covers its body and the application's code that it reaches by name: methods, functions, classes and
constants. It does not cover the standard library, installed packages other than the class's own, or this library, whose
changes are tied to library formats.

The hash of the syntax tree ignores layout, comments, docstrings, annotations and the names of local variables, functions
and classes, and can be compared across Python versions. The hash of the bytecode is the fallback
for code without source, and can only be compared within one Python version.
"""

import enum
import sys
import typing
from collections.abc import Callable, Container, Iterator
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from ...._classes.definition.class_rules import ReplayedCode, replayed_code
from ...._classes.definition.interface import ALARM_HANDLER, Interface
from ...._classes.definition.layout import Field, Marked, Part
from ...._classes.definition.replicated import layout_of
from ...._classes.definition.signature import Signature
from ...._classes.definition.upgrades import has_upgrade
from ...._classes.host.code_checks import command_name
from ...._migrations.preflight import is_upgrade_called
from ...._util.canonical import ordered
from ...._values.codec.value_codec import Codec
from ...._values.types.added_values import types_within
from ...._values.types.annotations import kind_at
from ...._values.types.type_info import type_info
from .application import Application
from .code_hashes import DEFAULT_PREFIX, UNKNOWN_HASH, UPGRADE, Body, Fingerprint, hook_name, short_hash
from .code_walk import VersionWalk, Walk, any_constant, plain_constant

_PYTHON: Final = sys.implementation.cache_tag or ""
_UNKNOWN: Final = Body(bytecode=UNKNOWN_HASH, by_version=((0, UNKNOWN_HASH),))


def fingerprint_of(
    interfaces: dict[int, Interface],
    failures: dict[str, Exception] | None = None,
    reached_files: dict[str, str] | None = None,
) -> Fingerprint:
    """Adds to `failures` why a command could not be inspected. Its hash is then unknown.

    Adds to `reached_files` the modules whose code the hashes cover.
    """
    failures = {} if failures is None else failures
    classes = []
    for cls in dict.fromkeys(one.cls for one in interfaces.values()):
        versions = [version for version, one in interfaces.items() if one.cls is cls]
        in_order = [interfaces[version] for version in sorted(versions)]
        application = Application(in_order)
        bodies = _Hasher(application, failures).bodies()
        if application.has_lazy_fields:
            older = _Hasher(Application(in_order, omits_lazy_fields=True), failures).bodies()
            bodies = {name: body.with_older_python(older.get(name)) for name, body in bodies.items()}

        if bodies:
            classes.append((min(versions), max(versions), bodies))
        if reached_files is not None:
            reached_files.update(application.reached_files)
    return Fingerprint(_PYTHON, classes, Fingerprint(_PYTHON, classes).id)


class _Hasher:
    """Hashes the commands, activations and defaults of an application."""

    def __init__(self, application: Application, failures: dict[str, Exception]) -> None:
        self._failures = failures
        self._application = application
        self._interface = application.interface
        self._oldest = application.oldest

    def bodies(self) -> dict[str, Body]:
        replayed = replayed_code(self._interface.cls)
        bodies: dict[str, Body] = {}
        if ReplayedCode.COMMANDS in replayed:
            bodies.update(self._commands())
        if ReplayedCode.ACTIVATIONS in replayed:
            bodies.update(self._activations())
        if ReplayedCode.DEFAULTS in replayed:
            bodies.update(self._defaults())
        return bodies

    def _inspect[T, F](self, name: str, compute: Callable[[], T], fallback: F) -> T | F:
        try:
            return compute()
        except Exception as error:  # it looks at arbitrary objects
            self._failures.setdefault(name, error)
            return fallback

    def _commands(self) -> Iterator[tuple[str, Body]]:
        for cls, kind in self._application.owners.items():
            layout = layout_of(cls)
            for name, signature in layout.commands.items():
                is_own = self._application.owns(signature.function.__module__)
                changed = layout.changes[name] if is_own else layout.changes.get(ALARM_HANDLER, ())
                full_name = command_name(kind, name)
                body = self._inspect(full_name, partial(self._command, full_name, cls, signature), _UNKNOWN)
                if body is None:
                    continue

                added = [one.version for one in (*signature.additions, *signature.result_kind.additions)]
                uses = max([body.uses, *added, *changed])
                since = max(layout.since.get(name, 0), self._application.since.get(cls, 0))
                yield full_name, replace(body, uses=uses, changed=changed, since=since if since > self._oldest else 0)

    def _command(self, name: str, cls: type[Any], signature: Signature) -> Body | None:
        """Returns None for a command of the library that calls nothing of the application."""
        marks_alarm_handler = layout_of(cls).marks_alarm_handler
        walk = Walk(self._application, cls)
        is_own = self._application.owns(signature.function.__module__)
        if is_own:
            walk.refer(signature.function, cls)
        else:
            walk.refer_to_overrides(with_marked_handler=marks_alarm_handler)
        if not walk.found:
            return None

        roots = [value for value, _ in walk.found] + self._created_with(cls)
        if marks_alarm_handler and not is_own and len(walk.found) > 1:
            # Only `by_version` covers the handler beside other overrides.
            walk = Walk(self._application, cls)
            walk.refer_to_overrides(with_marked_handler=False)
        if cls is not self._interface.cls:
            walk.refer(cls, cls)  # a call may create or delete the part
        body = walk.body()
        by_version = self._inspect(name, partial(self._by_version, cls, roots, signature), body.by_version)
        return replace(body, by_version=by_version)

    def _created_with(self, cls: type[Any]) -> list[type[Any]]:
        """Returns the parts that a call to a part of this class may create or delete."""
        paths = [path for path, owner, _ in self._interface.owners() if owner is cls]
        return [part.cls for path in paths for part in path if part.begins]

    def _by_version(self, cls: type[Any], roots: list[Any], signature: Signature) -> tuple[tuple[int, str], ...]:
        hashes = []
        decoded = _decoded_records(signature)
        version = self._interface.version
        while version >= self._oldest:
            walk = VersionWalk(self._application, cls, version, signature.function)
            text = walk.hash(roots, decoded)
            hashes.append((walk.valid_from if walk.valid_from > self._oldest else 0, text))
            version = walk.valid_from - 1
        return tuple(hashes)

    def _activations(self) -> Iterator[tuple[str, Body]]:
        for cls, kind in self._application.owners.items():
            for version, hooks in layout_of(cls).hooks.items():
                name = command_name(kind, hook_name(version))
                body = self._inspect(name, partial(self._activation, cls, version, hooks, []), _UNKNOWN)
                yield name, replace(body, activation=version)

        cls = self._interface.cls
        methods = [cls.upgrade] if has_upgrade(cls) else []
        if cls.__raftify__.before is not None or (methods and not is_upgrade_called(cls)):
            # A migration fills in the defaults of the new classes.
            classes = [one for one in self._application.classes_by_name(self._oldest) if not issubclass(one, enum.Enum)]
            name = command_name(self._interface.name, UPGRADE)
            body = self._inspect(name, partial(self._activation, cls, self._oldest, methods, [cls, *classes]), _UNKNOWN)
            yield name, replace(body, activation=self._oldest)

    def _activation(self, cls: type[Any], version: int, methods: list[Any], classes: list[type[Any]]) -> Body:
        walk = Walk(self._application, cls)
        for method in methods:
            walk.refer(method, cls)
        text = VersionWalk(self._application, cls, version, None).hash([*methods, *classes])
        return replace(walk.body(), by_version=((0, text),))

    def _defaults(self) -> Iterator[tuple[str, Body]]:
        """Yields the defaults of added fields and arguments, and of new parts, on which the members must agree too."""
        interface = self._interface
        for name, field in interface.fields.items():
            layout = field.above[-1].layout if field.above else interface.layout
            if (marked := layout.marked.get(field.attribute)) is not None:
                body = self._inspect(DEFAULT_PREFIX + name, partial(_of_added_field, field, marked), _UNKNOWN)
                yield DEFAULT_PREFIX + name, replace(body, activation=marked.version)
            if field.depth and field.attribute in layout.class_defaults(field.above[-1].cls):
                of_default = partial(self._of_part_default, field.above[-1], field.attribute)
                yield DEFAULT_PREFIX + name, self._inspect(DEFAULT_PREFIX + name, of_default, _UNKNOWN)
            for one in field.own.additions:
                yield f"{DEFAULT_PREFIX}{name}.{one.name}", _of_encoded(one.default.data, one.version)
        for name, signature in (interface.commands | interface.part_commands).items():
            for one in signature.additions:
                yield f"{DEFAULT_PREFIX}{name}({one.name})", _of_encoded(one.default.data, one.version)

    def _of_part_default(self, part: Part, name: str) -> Body:
        """A change counts as marked if each of the part's commands has the marker."""
        markers = [set(changed) for changed in part.layout.changes.values()] or [set()]
        changed = tuple(sorted(set.intersection(*markers)))
        body = _of_value(part.layout.initial[name], self._application.models)
        return replace(body, changed=changed, since=self._application.since[part.cls])


def _decoded_records(signature: Signature) -> list[tuple[type[Any], int]]:
    """Returns the classes within a command's arguments, each with the version that added it there, or 0."""
    added = {one.default.name: one.version for one in signature.additions if not one.default.path}
    found = []
    for name, kind in sorted(signature.kinds.items()):
        if not kind.classes:
            continue
        within = types_within(type_info(kind.annotation), since=added.get(name, 0))
        for inner, _, since in sorted(within, key=lambda one: repr(one[1])):
            if hasattr(inner, "cls"):
                found.append((typing.get_origin(inner.cls) or inner.cls, since))
    return found


def _of_added_field(field: Field, marked: Marked) -> Body:
    body = _of_value(marked.default())
    if not field.own.records or field.table is not None:
        return body
    data = Codec(kind_at(field.own, marked.version)).encode(
        ordered(marked.default(), offsets=True, models=field.own.models)
    )
    return replace(body, by_version=((0, short_hash([data.hex()])),))


def _of_value(value: Any, models: Container[type] = ()) -> Body:
    text = short_hash([plain_constant(value) or ""])
    return Body(text, text, by_version=((0, short_hash([any_constant(value, models) or ""])),))


def _of_encoded(data: bytes, version: int) -> Body:
    text = short_hash([data.hex()])
    return Body(text, text, activation=version)
