"""Upgrades between class versions: which versions a class covers, and which changes are rejected when the class is
defined.
"""

from __future__ import annotations

import types
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .replicated import Interface


def lowest_version(cls: type[Any], version: int, before: int, marked: set[int], of_parts: set[int]) -> int:
    """Returns the lowest version that the class itself covers. `since=` markers declare versions that differ only in
    their commands. Without them, a class covers one version.
    """
    lowest, kind = min(marked, default=version + 1) - 1, cls.__name__
    if marked and max(marked) > version:
        raise TypeError(f"{kind} has a command since version {max(marked)}; write version={max(marked)} in the class")
    if marked and lowest <= before:
        raise TypeError(
            f"{kind} has a command since version {lowest + 1}, and `before=` names the class of version {before}, which tells that; "
            f"delete since={lowest + 1}"
        )
    if missing := set(range(lowest + 1, version + 1)) - marked - of_parts:
        raise TypeError(
            f"{kind}: no command is marked with since={min(missing)}; if version {min(missing)} changed something else, keep the old class "
            f"beside the new one and write `before=` its name; if no log has a version below {version} any more, delete since= everywhere"
        )
    # A part may be used in several classes, so its markers need not match all of them.
    while lowest > before + 1 and lowest in of_parts:
        lowest -= 1
    return lowest


def check_upgrade(cls: type[Any], before: type[Any], old: Interface, new: Interface) -> None:
    """Raises `TypeError` if the upgrade provides no value for a field of the new class, or if a part's command has
    changed its signature but kept its name.
    """
    for name, signature in new.part_commands.items():
        part = name.rpartition(".")[0]
        was = old.part_commands.get(name)
        if was is not None and was.text != signature.text and old.parts[part].kind == new.parts[part].kind:
            raise TypeError(
                f"{signature.where} takes or returns something else than {was.where}, and has the same name in the log; callers of a part do "
                f'not know which version is in force, so write `@command(name="…", since={new.version})` with a new name'
            )
    if has_upgrade(cls):
        return
    had = old.described()["fields"]
    for name, text in new.described()["fields"].items():
        if had.get(name) != text:
            was_there = f"{had[name]} in" if name in had else "not in"
            raise TypeError(
                f"{cls.__name__}.{name} is {text}, and {was_there} {before.__name__}; write `def upgrade(self, old: "
                f"{before.__name__}) -> None:`, which sets every field of the new state"
            )


def has_upgrade(cls: type[Any]) -> bool:
    """Returns whether the class itself defines `upgrade`. An inherited `upgrade` does not count, because it starts from
    a different version.
    """
    return isinstance(cls.__dict__.get("upgrade"), types.FunctionType)
