"""Warns about queries that may read a field which a pending activation will fill in.

Until then such a field has its default, so a new index answers "none" for data that exists. The query is still answered,
because only the application knows whether that default is right.
"""

from __future__ import annotations

from collections.abc import Iterator

from ..definition.description import part_queries_of, queries_of
from ..definition.interface import Interface
from ..definition.signature import Signature
from .field_access import mentioned_names


class UnfilledFields:
    """The fields that one version lacks, and that the `on_activation` methods of later ones mention."""

    def __init__(self, interface: Interface) -> None:
        self._interface = interface
        self._classes = [cls for _, cls, _ in interface.owners()]
        #: Caches `warning` by the declared signature.
        self._warnings: dict[Signature, str] = {}

        filled = self._names_in_pending_hooks()
        #: The name of each of these fields, after the version that adds it.
        self.fields = {
            (marker.version, name)
            for _, _, layout in interface.owners()
            for name, marker in layout.marked.items()
            if marker.version > interface.version and name in filled
        }

    def _names_in_pending_hooks(self) -> set[str]:
        names: set[str] = set()
        for _, _, layout in self._interface.owners():
            for version, hooks in layout.hooks.items():
                if version > self._interface.version:
                    names.update(*(mentioned_names(hook, self._classes) for hook in hooks))
        return names

    def warnings(self) -> Iterator[str]:
        """Describes each query whose source reaches one of these fields."""
        if self.fields:
            queries = queries_of(self._interface) | part_queries_of(self._interface)
            yield from filter(None, map(self.warning, queries.values()))

    def warning(self, query: Signature) -> str:
        """Returns an empty string if the query reaches none of these fields, or uses `self.raft.version`."""
        declared = query.declared
        if declared not in self._warnings:
            self._warnings[declared] = self._describe(declared)
        return self._warnings[declared]

    def _describe(self, query: Signature) -> str:
        mentioned = mentioned_names(query.function, self._classes)
        fields = [(version, name) for version, name in self.fields if name in mentioned]
        if not fields or {"raft", "version"} <= mentioned:
            return ""

        version, name = max(fields)
        return (
            f"`{query.where}` reads `{name}`, which is not filled in until version {version} is active; "
            f"write `@query(since={version})`, unless the query is right with that field's default"
        )


def unfilled_fields(interface: Interface) -> UnfilledFields | None:
    """Returns None if there are none, so that queries pay nothing."""
    found = UnfilledFields(interface)
    return found if found.fields else None
