"""Describes the release that a worker process has imported."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from .._replicated.api.nodes import Release, fingerprint_of, release_of
from ._alone import Alone


class Describe(msgspec.Struct, frozen=True, tag=True):
    """A request for the release's schemas and fingerprint."""


class Described(msgspec.Struct):
    versions: list[int]
    #: None for a byte-level store.
    release: Release | None = None
    #: The versions that must not be activated, each with the reason.
    obstacles: dict[int, str] = {}


async def describe(factory: Callable[[], Any]) -> Described:
    alone = Alone(factory())
    machine = alone.machine
    versions = [number for number, _ in alone.store.supported_versions] or [1]
    if machine is None:
        return Described(versions)
    return Described(versions, release_of(machine.declared, fingerprint_of(machine.declared)), dict(machine.obstacles))
