"""Refuses a query whose answer comes only from fields that a pending activation will fill in.

Until then such a field has its default, so a new index would answer "none" for data that exists. Other queries still get
the defaults. A default is right if no `on_activation` method mentions its field. A query that also reads the active
version's data, or asks for the version, may have a fallback.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from typing import Any

from ..._errors import Refused
from ..context import RUNNING
from ..definition.description import part_queries_of, queries_of
from ..definition.interface import Interface
from ..definition.part_paths import PartMethod
from ..definition.signature import Signature
from ..versions.history import refused
from .field_access import REFLECTION, WHOLE_OBJECT, mentioned_names, reporting_access

#: An attribute, with the class of the object that has it.
_Attribute = tuple[type[Any], str]


class UnfilledFields:
    """The fields that one version lacks, and that the `on_activation` methods of later ones mention."""

    def __init__(self, interface: Interface) -> None:
        self._interface = interface
        self._classes = [cls for _, cls, _ in interface.owners()]
        #: The version that adds each of these fields.
        self.versions: dict[_Attribute, int] = {}
        #: The attributes that hold the active version's data. A single part only leads to its fields.
        self._active: set[_Attribute] = set()
        #: Caches `_needs_check` by the declared signature.
        self._is_observed: dict[Signature, bool] = {}

        filled = self._names_in_pending_hooks()
        for _, cls, layout in interface.owners():
            inactive = {name: one.version for name, one in layout.marked.items() if one.version > interface.version}
            single_parts = {name for name, part in layout.parts.items() if part.key is None}
            self.versions |= {(cls, name): version for name, version in inactive.items() if name in filled}
            self._active |= {(cls, name) for name in layout.attributes - inactive.keys() - single_parts}

    def _names_in_pending_hooks(self) -> set[str]:
        names: set[str] = set()
        for _, _, layout in self._interface.owners():
            for version, hooks in layout.hooks.items():
                if version > self._interface.version:
                    names.update(*(mentioned_names(hook, self._classes) for hook in hooks))
        return names

    def warnings(self) -> Iterator[str]:
        """Describes each query whose source reaches one of these fields."""
        if not self.versions:
            return
        for signature in (queries_of(self._interface) | part_queries_of(self._interface)).values():
            mentioned = self._names_unless_versioned(signature)
            if fields := [(version, name) for (_, name), version in self.versions.items() if name in mentioned]:
                version, name = max(fields)
                yield (
                    f"`{signature.where}` reads `{name}`, which is not filled in until version {version} is active; "
                    f"write `@query(since={version})`, unless the query is right with that field's default"
                )

    def checked(self, query: Signature | PartMethod) -> Signature | PartMethod:
        """Returns a query that raises `Refused` if it has read only these fields."""
        signature = query.signature if isinstance(query, PartMethod) else query
        if not self._needs_check(signature.declared):
            return query

        def run(*arguments: Any, **named: Any) -> Any:
            return self._run(signature, arguments, named)

        checked = dataclasses.replace(signature, function=run)
        return dataclasses.replace(query, signature=checked) if isinstance(query, PartMethod) else checked

    def _needs_check(self, signature: Signature) -> bool:
        """Observing slows a query down, so it is only done for one that may reach such a field."""
        if signature not in self._is_observed:
            suspects = REFLECTION.union(name for _, name in self.versions)
            self._is_observed[signature] = not suspects.isdisjoint(self._names_unless_versioned(signature))
        return self._is_observed[signature]

    def _names_unless_versioned(self, signature: Signature) -> set[str]:
        """Returns the names in a query and its helpers, or none if they use `self.raft.version`."""
        names = mentioned_names(signature.function, self._classes)
        return set() if {"raft", "version"} <= names else names

    def _run(self, signature: Signature, arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        used: set[_Attribute] = set()
        try:
            with reporting_access():
                RUNNING.on_access = lambda owner, name: used.add((type(owner), name))
                result = signature.function(*arguments, **named)
        except Exception:  # such as the `KeyError` from an empty table
            self._check(signature, used)
            raise
        finally:
            RUNNING.on_access = None

        self._check(signature, used)
        return result

    def _check(self, signature: Signature, used: set[_Attribute]) -> None:
        unfilled = used & self.versions.keys()
        has_read_data = any(attribute in self._active or attribute[1] in WHOLE_OBJECT for attribute in used)
        if unfilled and not has_read_data:
            raise self._refusal(signature, unfilled) from None

    def _refusal(self, signature: Signature, unfilled: set[_Attribute]) -> Refused:
        version, field = max((self.versions[cls, name], f"{cls.__name__}.{name}") for cls, name in unfilled)
        active = self._interface.version
        return refused(
            f"{signature.where} reads {field}, which is not filled in until version {version} is active, but version "
            f"{active} is active; run `raftify_cli version set ADDR {active + 1}` once every member has the new code",
            active,
        )


def unfilled_fields(interface: Interface) -> UnfilledFields | None:
    """Returns None if there are none, so that queries pay nothing."""
    found = UnfilledFields(interface)
    return found if found.versions else None
