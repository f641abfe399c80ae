"""The hash of a class version, and the description that release 0.2.0 has for the same version (S22, versions).

If the newest addition to a command is a field in its result, 0.2.0 describes the result without that field. Its nodes
compare that description and its hash with their own, and have stored both. So the hash covers the
same description, and a state's head has the exact one beside it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from msgspec import msgpack

if TYPE_CHECKING:
    from ..replicated import Interface
    from ..signature import Signature

#: The optional key of a state's head that corrects the entries of `commands`.
_EXACT_COMMANDS: Final = "exact_commands"


def hash_of(interface: Interface) -> bytes:
    description = interface.described()
    description["commands"] |= _commands_in_0_2_0(interface)
    return hashlib.sha256(msgpack.encode(description)).digest()[:16]


def written_description(interface: Interface) -> dict[str, Any]:
    """Returns the description for a state's head."""
    description = interface.described()
    if older := _commands_in_0_2_0(interface):
        description[_EXACT_COMMANDS] = {name: description["commands"][name] for name in sorted(older)}
        description["commands"] |= older
    return description


def read_description(head: dict[str, Any], interface: Interface) -> dict[str, Any]:
    """Returns a state's head with exact commands, for comparison with `interface.described()`."""
    commands = head["commands"]
    if _EXACT_COMMANDS in head:
        return head | {"commands": commands | head[_EXACT_COMMANDS]}
    exact = interface.described()["commands"]
    same = [name for name, text in _commands_in_0_2_0(interface).items() if commands.get(name) == text]
    return head | {"commands": commands | {name: exact[name] for name in same}}


def _commands_in_0_2_0(interface: Interface) -> dict[str, str]:
    """Returns the commands that 0.2.0 describes differently while this is the newest version of the class."""
    versions = interface.cls.__raftify__.versions
    found: dict[str, str] = {}
    for name, signature in (interface.commands | interface.part_commands).items():
        newest = max((mark for mark in signature.marks if mark <= interface.version), default=0)
        before = versions.get(newest - 1)
        if before is not None and all(one.version != newest for one in signature.additions):
            for one in _signatures(before):
                if one.declared is signature.declared:
                    found[name] = one.text
    return found


def _signatures(interface: Interface) -> Iterator[Signature]:
    """Yields the commands of the class and its parts, including the commands added by later versions."""
    for layout in (interface.layout, *(part.layout for part in interface.parts.values())):
        yield from layout.commands.values()
