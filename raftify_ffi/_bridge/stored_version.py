"""The engine's settings that depend on which version of the store was active when the node last ran."""

from typing import Final, NamedTuple

from .._errors import StorageError
from .._ffi.logs import raft_log
from .._ffi.offline import inspect
from .._model.store_interface import Store, StoreFacts

_ENTRIES_PER_READ: Final = 1000


class StoredVersion(NamedTuple):
    """What a node's directory tells before the node is opened."""

    #: None if the directory is new, or the store lacks that version.
    number: int | None = None
    #: Empty if the directory is new.
    hash: str = ""
    snapshot_index: int = 0
    #: False until the node has received the first entry of its cluster.
    has_cluster: bool = False

    def is_older_than(self, version: int) -> bool:
        """False before there is a cluster, which starts with the newest version and needs no migration."""
        return self.has_cluster and self.number is not None and self.number < version


def stored_version(store: Store, directory: str) -> StoredVersion:
    """Blocks on disk I/O."""
    try:
        report = inspect(directory, limit=0)
    except OSError, StorageError:
        return StoredVersion()  # the directory is new, or the node reports what is wrong with it

    stored = report.get("version_hash")
    if stored is None:
        return StoredVersion()  # raftify-py wrote the directory, and the node says how to import it

    number = next((version for version, hashes in store.facts.possible_hashes.items() if stored in hashes), None)
    number = next((version for version, start in store.facts.hash_prefixes.items() if stored.startswith(start)), number)
    if int(stored, 16) == 0:
        number = 1  # a cluster records no hash until its version changes
    has_cluster = report["identity"]["incarnation"] is not None
    return StoredVersion(number, stored, (report["snapshot"] or {}).get("index", 0), has_cluster)


def version_settings(store: Store, directory: str) -> dict[str, object]:
    """Returns the settings for versions and library formats. Blocks on disk I/O."""
    facts = store.facts
    is_ambiguous = any(len(hashes) > 1 for hashes in facts.possible_hashes.values())
    has_several_versions = len(facts.possible_hashes) > 1
    needs_directory = has_several_versions or is_ambiguous or facts.mismatch_advice
    stored = stored_version(store, directory) if needs_directory else StoredVersion()
    if facts.mismatch_advice and stored.hash and stored.number is None:
        raft_log.warning("this application does not have the cluster's active version; %s", facts.mismatch_advice)
    settings: dict[str, object] = {"activate_format": facts.activates_format}
    if facts.requested_format is not None:
        settings["requested_format"] = facts.requested_format

    if facts.supported_versions:
        newest, _ = facts.supported_versions[-1]
        active = stored.number or newest - 1
        is_blocked = any(version > active for version in facts.obstacles)
        is_automatic = facts.activates_versions and not is_blocked
        hashes = facts.supported_versions
        migrations = [version for version in facts.hash_prefixes if stored.is_older_than(version)]
        if migrations and _is_activating_alone(directory):
            hashes = tuple((version, "" if version in migrations else hash) for version, hash in hashes)
        settings["versions"] = ",".join(_announced(facts, stored, *one) for one in hashes)
        needs_rehearsal = any(version > active for version in facts.rehearsed_versions)
        settings["activate_versions"] = is_automatic and not needs_rehearsal
        is_pending = stored.number is not None and stored.number < newest
        if is_automatic and is_pending:
            settings["activate_format"] = True  # otherwise the version could get ahead of its format
    return settings


def _is_activating_alone(directory: str) -> bool:
    """Whether the only member has stopped after it logged an activation, and before it recorded that as active.

    A datastore's hash must not hold it back then, because no later start has the same `datetime.now()` as a default. The
    types are still checked when it applies the entry. Blocks on disk I/O.
    """
    try:
        report = inspect(directory, limit=0)
        if len(report["membership"]["members"]) != 1:
            return False

        start = max(report["membership"]["index"], (report["snapshot"] or {}).get("index", 0)) + 1
        while start is not None:
            report = inspect(directory, start, _ENTRIES_PER_READ)
            if any(entry["kind"] == "set_version" for entry in report["entries"]):
                return True
            start = report["next_index"]
    except OSError, StorageError:
        pass  # the node reports what is wrong with the directory
    return False


def _announced(facts: StoreFacts, stored: StoredVersion, number: int, hash: str) -> str:
    """An older version whose hash is uncertain is announced without one. The head of its state is still checked."""
    if number in facts.hash_prefixes:
        hash = hash if stored.is_older_than(number) else ""
    elif len(possible := facts.possible_hashes.get(number, ())) > 1:
        is_older = number < max(facts.possible_hashes)
        is_mismatch = bool(stored.hash) and stored.number is None
        if stored.hash in possible:
            hash = stored.hash
        elif is_older and not is_mismatch:
            hash = ""
    return f"{number}:{hash}" if hash else str(number)
