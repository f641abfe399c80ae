"""A store requests only the library formats that change it."""

import sys
from types import ModuleType
from typing import Annotated, Any

import pytest

from raftify_ffi import Replicated, Since, command
from raftify_ffi._replicated.definition.format_markers import Added, Removed, added_in, changed_in, internal_from
from raftify_ffi._replicated.formats import CLASS_FORMAT
from raftify_ffi._replicated.versions.requested_format import activation_formats, requested_format
from support.replicated.requested_format import NEXT, Changes, Plain


class AddsField(Plain):
    _more: Annotated[int, Added(NEXT, int)]


class RemovesField(Plain):
    _less: Annotated[int, Removed(NEXT)]


class AddsCommand(Plain):
    @added_in(NEXT)
    @command
    def more(self) -> None: ...


class HidesCommand(Plain):
    @internal_from(NEXT)
    @command
    def less(self) -> None: ...


@changed_in(2)
class ChangedEarlier(Plain):
    pass


@pytest.mark.parametrize("part", [AddsField, RemovesField, AddsCommand, HidesCommand, Changes])
def test_class_requests_the_format_of_a_marker_wherever_it_is(part: Any) -> None:
    def holding(annotation: Any, **keywords: Any) -> type[Any]:
        upgrade = {"upgrade": lambda self, old: None} if "before" in keywords else {}
        return type("Holder", (Replicated,), {"__annotations__": {"held": annotation}, **upgrade}, **keywords)

    subclass = type("Subclass", (ChangedEarlier, part), {})
    later = holding(Annotated[dict[str, part], Since(2)], version=2)
    earlier = holding(int, version=2, before=holding(part))
    for cls in (part, subclass, holding(part), holding(dict[str, holding(subclass)]), later, earlier):
        assert requested_format(cls) == NEXT
    assert requested_format(holding(Plain)) == CLASS_FORMAT


UPGRADE = """
from datetime import datetime
from raftify_ffi import Replicated
{imports}
class Old(Replicated):
    pass
class New(Replicated, name="Old", version=2, before=Old):
    value: {annotation}
    def upgrade(self, old): ...
"""


@pytest.mark.parametrize(
    ("imports", "annotation", "expected"),
    [
        ("", "int", {}),
        ("", "datetime", {2: 3}),
        ("", "list[datetime]", {2: 3}),
        ("import pydantic.dataclasses\n@pydantic.dataclasses.dataclass\nclass Seat: row: int", "list[Seat]", {2: 3}),
    ],
)
def test_only_an_upgrade_with_times_or_pydantic_needs_format_3(
    monkeypatch: pytest.MonkeyPatch, imports: str, annotation: str, expected: dict[int, int]
) -> None:
    monkeypatch.setitem(sys.modules, "upgrade", module := ModuleType("upgrade"))
    text = UPGRADE.format(imports=imports, annotation=annotation)
    exec(compile(text, "upgrade", "exec", dont_inherit=True), vars(module))
    assert (activation_formats(module.Old), activation_formats(module.New)) == ({}, expected)
    assert requested_format(module.New) == (3 if "pydantic" in imports else 2)
