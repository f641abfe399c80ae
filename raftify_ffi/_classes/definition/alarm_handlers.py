"""Decides whether an `on_alarm` with `@command` is a command (S22, versions).

The class does not tell whether the handler always was a command, or got its decorator with `changed=`. A node must announce
its hashes before it has a state, so the hash counts the handler in both cases. Whether it can be called depends on the state,
so that a release which adds the marker agrees with the previous one on calls and snapshots.
"""

from collections.abc import Iterable, Iterator
from itertools import chain, product
from typing import Any

from .interface import Interface


def marked_later(interface: Interface) -> list[str]:
    """Returns the handlers that may have had no decorator in the release that introduced this version."""
    return sorted(name for name, marker in interface.alarm_handlers.items() if marker > interface.version)


def possibly_undecorated(interface: Interface) -> Iterator[list[str]]:
    """Yields each combination of the handlers that are marked later. Parts that share a handler share its decorator."""
    commands = interface.commands | interface.part_commands
    by_function: dict[object, list[str]] = {}
    for name in marked_later(interface):
        by_function.setdefault(commands[name].function, []).append(name)

    for groups in product(*(([], names) for names in by_function.values())):
        yield list(chain.from_iterable(groups))


def interfaces_for_state(declared: dict[int, Interface], head: dict[str, Any]) -> dict[int, Interface]:
    """Returns the versions of a class as they apply to the state with this head.

    A handler that the state does not list stays private in later versions. One that a later version brings, with a part
    or a migration, is a command. If its marker is later still, it is private until `interfaces_for_activation` knows better.
    """
    interfaces = dict(declared)
    commands = set(head["commands"])
    private = frozenset(declared[head["version"]].alarm_handlers) - commands

    for version in range(head["version"], max(declared) + 1):
        interface = declared[version]
        private = private.intersection(interface.alarm_handlers) | (set(marked_later(interface)) - commands)
        interfaces[version] = interface.with_private_handlers(private)
        commands = {*interface.commands, *interface.part_commands} - private
    return interfaces


def undecided_handlers(active: Interface, new: Interface) -> set[str]:
    """Returns the handlers that the next version brings, and that may have had no decorator at its activation."""
    return set(marked_later(new)).difference(active.alarm_handlers, active.commands, active.part_commands)


def interfaces_for_activation(
    declared: dict[int, Interface], active: Interface, undecorated: Iterable[str]
) -> dict[int, Interface]:
    """Returns the versions of a class, given the handlers that had no decorator when the next one was activated."""
    new = declared[active.version + 1]
    undecided = undecided_handlers(active, new)
    private = (new.private_handlers - undecided) | undecided.intersection(undecorated)
    commands = {*new.commands, *new.part_commands} - private
    return interfaces_for_state(declared, {"version": new.version, "commands": commands})
