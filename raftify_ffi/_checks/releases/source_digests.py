"""The digests of an application's source, and their comparison (S29, changed code).

They tell whether the source was edited and where, but not what an edit does. `source_reader.py`
computes them. Nodes store and exchange them, so the names of the fields must stay.
"""

import enum
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from ..._util.escape import escape

#: The key of the class's own module, whose name depends on how the program is started.
OWN_MODULE: Final = ""
#: The name that all import statements of a module share.
IMPORTS: Final = "import"

_MAX_LISTED_EDITS: Final = 8
_MAX_EDIT_CHARS: Final = 150


class SourceChange(enum.Enum):
    SAME = enum.auto()
    QUERIES_ADDED = enum.auto()
    #: The rollback of `QUERIES_ADDED`.
    QUERIES_REMOVED = enum.auto()
    EDITED = enum.auto()
    UNKNOWN = enum.auto()


class ModuleDigests(msgspec.Struct, frozen=True, omit_defaults=True):
    #: Covers all statements in their order, except for the queries.
    digest: str
    #: By name. Statements with the same name share a digest. None if they are not known.
    statements: dict[str, str] | None = None
    #: The checksum of the file. It and the next fields save parsing an unchanged file again.
    checksum: str = ""
    #: The names of the statements that are queries.
    queries: tuple[str, ...] = ()
    #: A digest of each imported name that at most queries use, and `digest` without those.
    query_imports: tuple[str, ...] = ()
    without_query_imports: str = ""
    #: What it imports, such as `shop.rules`, `..rules.FEE` or `shop.*`.
    imports: tuple[str, ...] = ()
    #: The names in its `__all__`.
    exports: tuple[str, ...] = ()
    #: As in `SourceDigests`.
    before_python_3_15: ModuleDigests | None = None


class SourceDigests(msgspec.Struct, frozen=True, omit_defaults=True):
    """The source of one release. Without arguments, it is unknown."""

    #: Covers everything. Empty if the source is unknown.
    id: str = ""
    #: Covers everything but `queries`.
    without_queries: str = ""
    #: A digest of each query that overrides nothing, and of each import that only queries need.
    #: None if a short form has no room for them.
    queries: tuple[str, ...] | None = None
    #: The names of the class and of its module.
    class_name: str = ""
    module_name: str = ""
    #: By name, and ordered by their distance from `OWN_MODULE`.
    modules: dict[str, ModuleDigests] = {}
    #: False if a short form omits some.
    has_all_modules: bool = False
    unknown_reason: str = ""
    #: The first three fields as older Pythons compute them, if they differ.
    before_python_3_15: SourceDigests | None = None

    def change_from(self, old: SourceDigests) -> SourceChange:
        change = self._change_from(old)
        if change is not SourceChange.EDITED:
            return change
        return self.on_older_python()._change_from(old.on_older_python())

    def on_older_python(self) -> SourceDigests:
        """Returns the digests that Python 3.14 computes for this source, as far as they are known."""
        older = self.before_python_3_15 or self
        return replace(
            self,
            id=older.id,
            without_queries=older.without_queries,
            queries=older.queries,
            modules=modules_on_older_python(self.modules),
            before_python_3_15=None,
        )

    def _change_from(self, old: SourceDigests) -> SourceChange:
        if not self.id or not old.id:
            return SourceChange.UNKNOWN
        if self.id == old.id:
            return SourceChange.SAME
        if self.without_queries != old.without_queries or self.queries is None or old.queries is None:
            return SourceChange.EDITED

        if set(self.queries) > set(old.queries):
            return SourceChange.QUERIES_ADDED
        if set(self.queries) < set(old.queries):
            return SourceChange.QUERIES_REMOVED
        return SourceChange.EDITED

    def edits_from(self, old: SourceDigests) -> list[str]:
        """Describes each edit, beginning with those in the class's module."""
        if self.change_from(old) in (SourceChange.SAME, SourceChange.UNKNOWN):
            return []

        edits = list(self._edits_from(old))
        on_older_python = list(self.on_older_python()._edits_from(old.on_older_python()))
        # Comparing the digests of two Pythons adds an edit for every import.
        return min(edits, on_older_python, key=len) or ["the source was edited"]

    def _edits_from(self, old: SourceDigests) -> Iterator[str]:
        if self.class_name and old.class_name and self.class_name != old.class_name:
            yield f"the class `{self.class_name}` replaces `{old.class_name}`"

        for key in self.modules | old.modules:
            name = key or self.module_name
            if key in self.modules and key in old.modules:
                yield from _module_edits(name, old.modules[key], self.modules[key])
            elif key in self.modules and old.has_all_modules:
                yield f"the module `{name}` was added"
            elif key in old.modules and self.has_all_modules:
                yield f"the module `{name}` was removed"

    def within(self, max_bytes: int) -> SourceDigests:
        """Returns a short form whose JSON has at most this length, but at least the ids.

        The room goes first to the queries, then to the modules, and then to their statements.
        """
        short = replace(self, modules={}, unknown_reason="")
        room = max_bytes - _size(short) - len(',"modules":{}')
        if room < 0:
            older = None if self.before_python_3_15 is None else SourceDigests(self.before_python_3_15.id)
            ids = SourceDigests(self.id, before_python_3_15=older)
            short = replace(ids, without_queries=self.without_queries, queries=self.queries)
            return short if _size(short) <= max_bytes else ids

        modules: dict[str, ModuleDigests] = {}
        for name, module in self.modules.items():
            summary = ModuleDigests(module.digest)
            room -= _size({name: summary})
            if room < 0:
                return replace(short, modules=modules, has_all_modules=False)
            modules[name] = summary

        for name, module in self.modules.items():
            detailed = ModuleDigests(module.digest, module.statements)
            needed = _size(detailed) - _size(modules[name])
            if needed <= room:
                room -= needed
                modules[name] = detailed
        return replace(short, modules=modules)


def modules_on_older_python(modules: dict[str, ModuleDigests]) -> dict[str, ModuleDigests]:
    return {key: module.before_python_3_15 or module for key, module in modules.items()}


def listed_edits(edits: Sequence[str]) -> str:
    """Joins the first edits for an error message."""
    text = escape(", ".join(edit[:_MAX_EDIT_CHARS] for edit in edits[:_MAX_LISTED_EDITS]))
    omitted = len(edits) - _MAX_LISTED_EDITS
    return f"{text}, and {omitted} more" if omitted > 0 else text


def _module_edits(module: str, old: ModuleDigests, new: ModuleDigests) -> Iterator[str]:
    if old.statements is None or new.statements is None:
        if old.digest != new.digest:
            yield f"the module `{module}` was edited"
    elif old.statements != new.statements:
        yield from _statement_edits(module, old.statements, new.statements)
    elif old.digest != new.digest:
        yield f"statements in `{module}` were moved"


def _statement_edits(module: str, old: dict[str, str], new: dict[str, str]) -> Iterator[str]:
    added_or_removed = old.keys() ^ new.keys()
    for name in new | old:
        owner = name.rpartition(".")[0]
        if name == IMPORTS or old.get(name) == new.get(name) or owner in added_or_removed:
            continue

        is_definition = all(part.isidentifier() for part in name.split("."))
        subject = f"`{module}.{name}`" if is_definition else f"`{name}` in `{module}`"
        if name not in old:
            yield f"{subject} was added"
        elif name not in new:
            yield f"{subject} was removed"
        else:
            yield f"{subject} was edited"

    if old.get(IMPORTS) != new.get(IMPORTS):
        yield f"the imports of `{module}` were edited"


def _size(value: object) -> int:
    return len(msgspec.json.encode(value))
