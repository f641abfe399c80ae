"""Chooses the library format that a node requests. A cluster cannot roll back past its format, so it is the oldest one
that the store needs."""

from __future__ import annotations

from .._errors import StorageError
from .._ffi.log_inspection import inspect
from .._model.store_interface import Store


def format_to_request(store: Store, directory: str) -> int:
    """Returns the format for the store's commands, and for the versions that are not active yet. Blocks on disk I/O."""
    requested = store.requested_format or store.format
    if not store.activation_formats or (active := _stored_version(store, directory)) is None:
        return requested
    return max([requested, *(format for version, format in store.activation_formats.items() if version > active)])


def _stored_version(store: Store, directory: str) -> int | None:
    """Returns the version that was active when the node last ran. None if it is new, or the store lacks that version."""
    try:
        stored = inspect(directory, limit=0).get("version_hash")
    except (OSError, StorageError):
        return None  # the directory is new, or the node reports what is wrong with it
    if stored is not None and int(stored, 16) == 0:
        return 1  # a cluster records no hash until its version changes
    return next((version for version, hash in store.supported_versions if hash == stored), None)
