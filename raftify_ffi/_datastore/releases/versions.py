"""The versions of a datastore: their hashes, and which of them a stored state has."""

import dataclasses
import hashlib
from typing import Any, Final

from msgspec import msgpack

from ..._classes.definition.interface import Interface
from ..._classes.snapshot.framing import DATASTORE_KEY
from ..._errors import FormatTooNew, WrongDirectory
from ..._machine.class_facts import ClassFacts, TimedParts
from ..commands.alarm_run import has_alarm_handler
from ..kit.routing import RENEWAL_PREFIXES
from ..state.binding import ALARMS
from ..state.schema import Schema, own_schema, schema_of
from .advice import unconverted_text, version_without_migration_text
from .merging import as_recorded

#: The lengths of the three parts of a version's hash, in hexadecimal.
_IDENTITY_DIGITS: Final = 6
_TYPE_DIGITS: Final = 6
_DEFAULT_DIGITS: Final = 4


def datastore_facts(facts: ClassFacts, datastores: dict[int, Interface]) -> ClassFacts:
    """Replaces the facts about these versions."""
    hashes = {version: hash_of(datastores, version) for version in datastores}
    unhandled: TimedParts = {version: [] for version, one in datastores.items() if not has_alarm_handler(one.cls)}
    return dataclasses.replace(
        facts,
        supported_versions=tuple((number, hashes.get(number, hash)) for number, hash in facts.supported_versions),
        possible_hashes={**facts.possible_hashes, **{number: frozenset((one,)) for number, one in hashes.items()}},
        hash_prefixes={version: _identity_of(one) for version, one in datastores.items()},
        rehearsed_versions=frozenset(
            one for one, each in datastores.items() if each.cls.__raftify__.before is not None
        ),
        timed={**facts.timed, **unhandled},
        renewal_prefixes=tuple(sorted({*facts.renewal_prefixes, *RENEWAL_PREFIXES})),
    )


def _identity_of(interface: Interface) -> str:
    """The start of a version's hash, which is all that counts once the version is active."""
    return _digest([DATASTORE_KEY, interface.name, interface.version], _IDENTITY_DIGITS)


def hash_of(datastores: dict[int, Interface], version: int) -> str:
    """The rest covers what members must agree on to migrate alike: the types, and then their defaults."""
    new = datastores[version]
    types, defaults = _types_of(new), [_with_defaults(new)]
    before = datastores.get(version - 1)
    if before is not None:
        types += [*_types_of(before), sorted(before.cls.__raftify_retired__)]
        defaults.append(_with_defaults(before))
    return _identity_of(new) + _digest(types, _TYPE_DIGITS) + _digest(defaults, _DEFAULT_DIGITS)


def have_same_types(hash: str, other: str) -> bool:
    return hash[:-_DEFAULT_DIGITS] == other[:-_DEFAULT_DIGITS]


def _digest(value: Any, digits: int) -> str:
    return hashlib.sha256(msgpack.encode(value)).hexdigest()[:digits]


def _with_defaults(interface: Interface) -> Schema:
    return Schema(as_recorded(own_schema(interface.cls).schema).fields)  # a migration leaves the jobs alone


def _types_of(interface: Interface) -> list[Any]:
    return [schema_of(interface.layout, has_defaults=False), ALARMS in interface.layout.parts]


def check_stored_class(newest: Interface, name: str, version: int) -> None:
    """Raises if a state belongs to another class, or to a later version."""
    if name != newest.name or type(version) is not int:
        raise WrongDirectory(
            f"the cluster's state belongs to the class {name}, but this node's store is {newest.name}; use another "
            f"log_dir. If you have renamed the class, write `class {newest.cls.__name__}(…, name={name!r})`"
        )
    if version > newest.version:
        raise FormatTooNew(
            f"the state has version {version} of {name}, but this application only supports up to version "
            f"{newest.version}; deploy the newer application on this node"
        )


def datastore_for(datastores: dict[int, Interface], head: dict[str, Any]) -> Interface:
    """Returns the version for a state with this head. Raises if there is none."""
    version = head["version"]
    check_stored_class(datastores[max(datastores)], head["class"], version)
    oldest = datastores[min(datastores)]
    if version < oldest.version:
        raise WrongDirectory(version_without_migration_text(oldest, version, bool(head.get(DATASTORE_KEY))))

    interface = datastores[version]
    if not head.get(DATASTORE_KEY):
        raise WrongDirectory(unconverted_text(interface))
    return interface.in_format(head["format"])
