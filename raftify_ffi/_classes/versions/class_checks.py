"""Checks on a class version that its hash does not cover.

The hash must stay the same across releases, and existing clusters must keep starting. These checks therefore
only warn, reject a new version, or use keys of a state's head that older releases ignore.
"""

from collections.abc import Iterator

from ..._formats import EXTRA_TYPES_UPGRADE_FORMAT
from ..._values.types.annotations import Kind
from ..definition.description import queries_of
from ..definition.interface import Interface
from ..definition.signature import Signature

#: The member names and values of each enum, by the place where the class uses it.
Enums = dict[str, dict[str, str]]


def warnings_of(interface: Interface) -> list[str]:
    """Returns the warnings about the types of this version."""
    places = [(f"{interface.cls.__name__}.{name}", field.own) for name, field in interface.fields.items()]
    for signature in (interface.commands | interface.part_commands | queries_of(interface)).values():
        places += [(f"{signature.where}({name})", kind) for name, kind in signature.kinds.items()]
    return [f"{where}: {warning}" for where, kind in places for warning in kind.warnings]


def problems_of_upgrade(old: Interface, new: Interface, is_old_strict: bool) -> list[str]:
    """Returns the reasons why a version must not be activated. Callers of a part send no version, so its commands must
    keep their enum values.
    """
    # Release 0.2.0 rejects every version with warnings, and its logs must replay. It never ran a strict one.
    is_allowed = new.format >= EXTRA_TYPES_UPGRADE_FORMAT or (is_old_strict and warnings_of(old))
    problems = [] if is_allowed else warnings_of(new)
    for name in sorted(old.part_commands.keys() & new.part_commands.keys()):
        before, now = (enums_of_command(name, one.part_commands[name]) for one in (old, new))
        problems += [f"{change}; keep its value, or rename the command" for change in renumbered(before, now)]
    return problems


def enums_of(interface: Interface) -> Enums:
    """Returns the enums of the fields and commands. The log and the snapshots only store their values."""
    places = [(name, field.kind) for name, field in interface.fields.items()]
    places += [(name, part.key) for name, part in interface.parts.items() if part.key is not None]
    found = _enums(places)
    for name, signature in (interface.commands | interface.part_commands).items():
        found |= enums_of_command(name, signature)
    return dict(sorted(found.items()))


def enums_of_command(name: str, signature: Signature) -> Enums:
    arguments = [(f"{name}({argument})", kind) for argument, kind in signature.kinds.items()]
    return _enums([*arguments, (f"{name}()", signature.result_kind)])


def _enums(places: list[tuple[str, Kind]]) -> Enums:
    return {where + path: members for where, kind in places for path, members in kind.enums.items()}


def renumbered(before: Enums, now: Enums) -> Iterator[str]:
    """Describes each enum member whose value has changed. Renaming a member is allowed."""
    for where, members in now.items():
        for name, value in members.items():
            if (old := before.get(where, {}).get(name, value)) != value:
                yield f"the enum member {name} in {where} has changed its value from {old} to {value}"
