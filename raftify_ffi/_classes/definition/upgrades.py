"""Upgrades between class versions: which versions a class covers, and which changes are rejected when the class is
defined.
"""

import types
from typing import Any

from .carry_over import CarryOver
from .interface import Interface


def lowest_version(cls: type[Any], version: int, before: int, marked: set[int], of_parts: set[int]) -> int:
    """Returns the lowest version that the class itself covers. `since=` markers declare versions that differ only in
    their commands. Without them, a class covers one version.
    """
    lowest, kind = min(marked, default=version + 1) - 1, cls.__name__
    if marked and max(marked) > version:
        raise TypeError(f"{kind} has a command with since={max(marked)}; declare the class with version={max(marked)}")
    if marked and lowest <= before:
        raise TypeError(
            f"{kind} has a command with since={lowest + 1}, but the `before=` class already defines the commands of "
            f"version {before}; remove since={lowest + 1}"
        )
    if missing := set(range(lowest + 1, version + 1)) - marked - of_parts:
        first = min(missing)
        raise TypeError(
            f"{kind}: no command is marked with since={first}. Mark what that version adds or changes, as with "
            f"`Since({first})` for a field, `@Since({first}).members(…)` for an enum, or `@command(changed={first})`. "
            f"If version {first} changed something else, keep the old class and pass it as `before=`. If no log still "
            f"contains a version below {version}, remove every since="
        )
    # A part may be used in several classes, so its markers need not match all of them.
    while lowest > before + 1 and lowest in of_parts:
        lowest -= 1
    return lowest


def wrong_before(cls: type[Any], version: int, before: type[Any]) -> TypeError:
    old = before.__raftify__.version
    return TypeError(
        f"class {cls.__name__}(version={version}, before={before.__name__}): {before.__name__} has version {old}, "
        f"so this class must have version {old + 1}, or mark what each later version added with `Since` or `since=`"
    )


def check_upgrade(cls: type[Any], before: type[Any], old: Interface, new: Interface) -> None:
    """Raises `TypeError` if the upgrade provides no value for a field of the new class, or if a part's command has
    changed its signature but kept its name.
    """
    for name, signature in new.part_commands.items():
        part = name.rpartition(".")[0]
        was = old.part_commands.get(name)
        if (
            was is not None
            and was.text != signature.text
            and was.declared is not signature.declared
            and old.parts[part].kind == new.parts[part].kind
        ):
            raise TypeError(
                f"{signature.where} has the same name in the log as {was.where}, but different parameter or return "
                "types; callers of a part do not know which version is active, so give it a new name with "
                f'`@command(name="…", since={new.version})`'
            )
    if has_upgrade(cls):
        return
    if cls.__raftify_rules__.may_have_been_edited(old, new):
        return  # `activation_obstacles` blocks the activation, if that is still to come
    old_name = f"{before.__module__}.{before.__name__}" if before.__name__ == cls.__name__ else before.__name__
    had = old.described()["fields"]
    missing = carry_over_of(old, new).missing
    for name, text in new.described()["fields"].items():
        if name.partition(".")[0] in missing and had.get(name) != text:
            was_there = f"{had[name]} in" if name in had else "does not exist in"
            raise TypeError(
                f"{cls.__name__}.{name} is {text}, but {was_there} {old_name}; define "
                f"`def upgrade(self, old: {old_name}) -> None:`, and set `self.{name.partition('.')[0]}` in it"
            )


def carry_over_of(old: Interface, new: Interface) -> CarryOver:
    return CarryOver(old.layout, new.layout, new.cls, has_upgrade=has_upgrade(new.cls))


def has_upgrade(cls: type[Any]) -> bool:
    """Returns whether the class itself defines `upgrade`. An inherited `upgrade` does not count, because it starts from
    a different version.
    """
    return isinstance(cls.__dict__.get("upgrade"), types.FunctionType)


def check_marks(newest: Interface) -> None:
    """Raises `TypeError` for a marker of a version that the class does not have, which would never become active."""
    marks = newest.layout.marks
    if (version := max(marks, default=0)) > newest.version:
        kind = newest.cls.__name__
        raise TypeError(
            f"{marks[version]} is marked with version {version}, but {kind} has version {newest.version}; write "
            f"`class {kind}(…, version={version})`"
        )
