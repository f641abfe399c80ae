"""The hash of a class version, and the description that release 0.2.0 has for the same version (S22, versions).

If the newest addition to a command is a field in its result, 0.2.0 describes the result without that field. Its nodes
compare that description and its hash with their own, and have stored both. So the hash covers the
same description, and a state's head has the exact one beside it.
"""

import bisect
import hashlib
from collections.abc import Iterable, Iterator
from typing import Any, Final

from msgspec import msgpack

from ..._values.types.additions import Addition
from ..._values.types.annotations import OlderKinds
from .alarm_handlers import possibly_undecorated
from .interface import Interface
from .signature import Signature

#: The optional key of a state's head that corrects the entries of `commands`.
_EXACT_COMMANDS: Final = "exact_commands"
#: Releases up to 0.7.0 ignore the key `atomic` of a head. This entry in its `commands` makes them reject the state.
_ATOMIC_ENTRY: Final = "atomic=True"


def hash_of(interface: Interface) -> bytes:
    """Members compare this hash, so that no version is activated on which they disagree."""
    interface = interface.in_format(1)
    return _hash(interface, _commands_in_0_2_0(interface))


def _hash(interface: Interface, commands: dict[str, str], omitted: Iterable[str] = ()) -> bytes:
    description = interface.described()
    description["commands"] |= commands
    for name in omitted:
        del description["commands"][name]
    return hashlib.sha256(msgpack.encode(description)).digest()[:16]


def possible_hashes(interface: Interface) -> frozenset[str]:
    """Returns each hash, as it is announced, with which a release of the application may have activated this version.

    The shorter descriptions apply only while the class has an unbroken series of markers back to the addition. So the
    hash depends on markers that later releases move or remove.
    """
    return frozenset(undecorated_by_hash(interface))


def undecorated_by_hash(interface: Interface) -> dict[str, list[str]]:
    """Maps each possible hash to the alarm handlers that had no decorator in the release with that hash."""
    interface = interface.in_format(1)
    commands = interface.commands | interface.part_commands
    added = {name: _added_to_result(signature, interface.version) for name, signature in commands.items()}
    kinds = OlderKinds()
    before = {name: commands[name].at(version - 1, kinds).text for name, version in added.items() if version}

    found: dict[bytes, list[str]] = {hash_of(interface): []}
    for lowest in {0, *added.values()}:
        shorter = {name: text for name, text in before.items() if added[name] > lowest}
        found |= {_hash(interface, shorter, handlers): handlers for handlers in possibly_undecorated(interface)}
    return {hash[:8].hex(): handlers for hash, handlers in found.items()}


def _added_to_result(signature: Signature, version: int) -> int:
    """Returns the newest version up to this one that added a field to the command, if only to its result. Otherwise 0."""
    to_result = _last_addition(signature.result_kind.additions, version)
    return to_result if to_result > _last_addition(signature.additions, version) else 0


def _last_addition(oldest_first: tuple[Addition, ...], version: int) -> int:
    count = bisect.bisect_right(oldest_first, version, key=lambda one: one.version)
    return oldest_first[count - 1].version if count else 0


def written_description(interface: Interface) -> dict[str, Any]:
    """Returns the description for a state's head."""
    description = interface.described()
    if older := _commands_in_0_2_0(interface):
        description[_EXACT_COMMANDS] = {name: description["commands"][name] for name in sorted(older)}
        description["commands"] |= older
    if interface.is_atomic:
        description["commands"][_ATOMIC_ENTRY] = "() -> None"
    return description


def read_description(head: dict[str, Any], interface: Interface) -> dict[str, Any]:
    """Returns a state's head with exact commands, for comparison with `interface.described()`."""
    exact = interface.described()["commands"]
    commands = head["commands"]
    if head.get("atomic") and isinstance(commands, dict):
        commands = {name: text for name, text in commands.items() if name != _ATOMIC_ENTRY}
    if _EXACT_COMMANDS in head:
        return head | {"commands": commands | head[_EXACT_COMMANDS]}
    same = [name for name, text in _commands_in_0_2_0(interface).items() if commands.get(name) == text]
    return head | {"commands": commands | {name: exact[name] for name in same}}


def _commands_in_0_2_0(interface: Interface) -> dict[str, str]:
    """Returns the commands that 0.2.0 describes differently while this is the newest version of the class."""
    declared = interface.cls.__raftify__
    found: dict[str, str] = {}
    signatures: dict[int, dict[Signature, Signature]] = {}
    for name, signature in (interface.commands | interface.part_commands).items():
        newest = _added_to_result(signature, interface.version)
        before = declared.versions.get(newest - 1)
        # Up to release 0.5.0, a class did not cover the versions before a gap.
        if before is not None and before.version >= max(declared.gaps, default=0):
            if before.version not in signatures:
                signatures[before.version] = {one.declared: one for one in _signatures(before)}
            if older := signatures[before.version].get(signature.declared):
                found[name] = older.text
    return found


def _signatures(interface: Interface) -> Iterator[Signature]:
    """Yields the commands of the class and its parts, including the commands added by later versions."""
    for layout in (interface.layout, *(part.layout for part in interface.parts.values())):
        yield from layout.commands.values()
