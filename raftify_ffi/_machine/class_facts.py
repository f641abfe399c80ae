"""What a node knows about a class from its definition alone, whichever state it has."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from .._classes.definition.hashes import hash_of, possible_hashes
from .._classes.definition.interface import Interface, heartbeat_prefixes, in_format
from .._classes.definition.replicated import Replicated
from .._classes.versions.differences import mismatch_advice
from .._migrations.preflight import activation_obstacles
from .._model.store_interface import StoreFacts

#: The maximum number of versions that a node can announce.
_MAX_VERSIONS: Final = 64

#: The paths to the parts that set alarms, by version.
TimedParts = Mapping[int, list[tuple[str, ...]]]


@dataclass(frozen=True, kw_only=True)
class ClassFacts(StoreFacts):
    timed: TimedParts


def facts_of(cls: type[Replicated], declared: dict[int, Interface], timed: TimedParts) -> ClassFacts:
    """`declared` has the interfaces of all versions of the class."""
    hashes = tuple((number, hash_of(one)[:8].hex()) for number, one in in_format(declared, 1).items())
    return ClassFacts(
        supported_versions=hashes[-_MAX_VERSIONS:],
        possible_hashes={number: possible_hashes(one) for number, one in declared.items()},
        obstacles=activation_obstacles(cls),
        activates_versions=cls.__raftify__.activate == "auto",
        activates_format=False,
        mismatch_advice=mismatch_advice(declared.values()),
        renewal_prefixes=heartbeat_prefixes(declared),
        timed=timed,
    )
