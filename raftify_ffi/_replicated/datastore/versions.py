"""The versions of a datastore: their hashes, and which of them a stored state has."""

from __future__ import annotations

import dataclasses
import hashlib
from typing import Any

from msgspec import msgpack

from ..._errors import FormatTooNew, WrongDirectory
from ..definition.interface import Interface
from ..machine.class_facts import ClassFacts, TimedParts
from ..snapshot.rows import DATASTORE_KEY
from .advice import unconverted_text, version_without_migration_text
from .batch import has_alarm_handler
from .binding import ALARMS
from .schema import schema_of


def datastore_facts(facts: ClassFacts, declared: dict[int, Interface]) -> ClassFacts:
    """Replaces the facts about the versions that are datastores."""
    datastores = {version: one for version, one in declared.items() if one.is_datastore}
    hashes = {version: hash_of(declared, version) for version in datastores}
    unhandled: TimedParts = {version: [] for version, one in datastores.items() if not has_alarm_handler(one.cls)}
    return dataclasses.replace(
        facts,
        supported_versions=tuple((number, hashes.get(number, hash)) for number, hash in facts.supported_versions),
        possible_hashes={**facts.possible_hashes, **{number: frozenset((one,)) for number, one in hashes.items()}},
        hash_prefixes={version: _identity_of(one) for version, one in datastores.items()},
        timed={**facts.timed, **unhandled},
    )


def _identity_of(interface: Interface) -> str:
    """The first half of a version's hash, which is all that counts once the version is active."""
    return hashlib.sha256(msgpack.encode([DATASTORE_KEY, interface.name, interface.version])).hexdigest()[:8]


def hash_of(declared: dict[int, Interface], version: int) -> str:
    """The second half covers what members must agree on to migrate alike."""
    types = _types_of(declared[version])
    before = declared.get(version - 1)
    if before is not None and before.is_datastore:
        types += [*_types_of(before), sorted(before.cls.__raftify_retired__)]
    return _identity_of(declared[version]) + hashlib.sha256(msgpack.encode(types)).hexdigest()[:8]


def _types_of(interface: Interface) -> list[Any]:
    return [schema_of(interface.layout, has_defaults=False), ALARMS in interface.layout.parts]


def datastore_for(declared: dict[int, Interface], head: dict[str, Any]) -> Interface | None:
    """Returns the version for a state with this head, or None if that is deterministic. Raises if there is none."""
    name, version = head["class"], head["version"]
    newest, oldest = declared[max(declared)], declared[min(declared)]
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
    if version < oldest.version and oldest.is_datastore:
        raise WrongDirectory(version_without_migration_text(oldest, version, bool(head.get(DATASTORE_KEY))))

    interface = declared.get(version)
    if interface is None or not interface.is_datastore:
        return None
    if not head.get(DATASTORE_KEY):
        raise WrongDirectory(unconverted_text(interface))
    return interface.in_format(head["format"])
