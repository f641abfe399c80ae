"""Describes the release that a worker process has imported."""

import os
import sys
from collections.abc import Callable
from typing import Any

import msgspec

from .._checks.releases.hashing.fingerprint import fingerprint_of
from .._checks.releases.release import Release, release_of
from .._checks.releases.source_reader import source_digests_of
from .._datastore.state.schema import OwnSchema
from .._util.imported_files import globals_of
from .._util.module_origins import is_application
from ._alone import Alone


class Describe(msgspec.Struct, frozen=True, tag=True):
    """A request for the release's schemas and fingerprint."""

    module: str


class Described(msgspec.Struct):
    versions: list[int]
    #: The file of the requested module, and those of all imported modules of the application.
    file: str
    files: dict[str, str]
    #: None for a byte-level store.
    release: Release | None = None
    #: The versions that must not be activated, each with the reason.
    obstacles: dict[int, str] = {}
    #: What a node would log about the class at its start.
    warnings: list[str] = []
    #: The stored types of the versions that are datastores.
    stored_types: dict[int, OwnSchema] = {}


async def describe(factory: Callable[[], Any], request: Describe) -> Described:
    alone = Alone(factory())
    machine = alone.machine
    versions = [number for number, _ in alone.store.facts.supported_versions] or [1]
    files = _application_files(request.module.partition(".")[0])
    file = files.get(request.module, "")
    if machine is None:
        return Described(versions, file, files)

    reached_files: dict[str, str] = {}
    code = fingerprint_of(machine.declared, reached_files=reached_files)
    source = source_digests_of(machine.declared, reached_files=reached_files)
    release = release_of(machine.declared, code, source)
    alone.finder.check_handlers(machine.declared)
    return Described(
        versions,
        file,
        files,
        release,
        obstacles=dict(machine.facts.obstacles),
        warnings=alone.warnings(),
        stored_types=machine.stored_types(),
    )


def _application_files(package: str) -> dict[str, str]:
    files = {}
    for name, module in sys.modules.copy().items():
        file = globals_of(module).get("__file__")
        if isinstance(file, str) and is_application(name, file, [package]) and os.path.isfile(file):
            files[name] = os.path.realpath(file)
    return files
