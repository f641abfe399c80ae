"""Chooses the machine for a class. A process loads only the kinds that it runs."""

from ._classes.definition.class_rules import ClassKind, rules_of
from ._classes.definition.replicated import Replicated, versions_of
from ._machine.base import Machine
lazy from ._conversion import ConvertingMachine
lazy from ._datastore.machine import DatastoreMachine
lazy from ._deterministic.machine import DeterministicMachine
lazy from .kit._beside_datastore import KitMachine


def new_machine(state: Replicated) -> Machine:
    """Raises `InvalidConfig` if the object is unusable."""
    if rules_of(type(state)).kind is ClassKind.DETERMINISTIC:
        return DeterministicMachine(state)

    versions = versions_of(type(state))
    if any(one.layout.outboxes for one in versions.values()):
        KitMachine.preload()  # or the first job would block the event loop

    oldest = versions[min(versions)]
    if rules_of(oldest.cls).kind is ClassKind.DETERMINISTIC:
        return ConvertingMachine(state, _new_kit)
    return DatastoreMachine(state, _new_kit)


def _new_kit(datastore: Machine) -> KitMachine:
    return KitMachine(datastore)
