"""The kinds of stores. Nodes compare these names in their handshake, so they must never change."""

import hashlib
from typing import Final

BYTE_STORE: Final = "a byte-level store"
SQL_STORE: Final = "SqliteStore"
CLASS_PREFIX: Final = "the class "
KIT_CLASS: Final = "SharedState"
KIT_STORE: Final = f"{CLASS_PREFIX}{KIT_CLASS}"
#: Part of the reason that the engine gives when it rejects a peer of another kind.
STORE_MISMATCH_ADVICE: Final = "give every member the same `store` argument"
#: The state machine version in which SQL replicates pages, and the name that its hash is made from.
SQL_PAGES_VERSION: Final = 1000
SQL_PAGES_NAME: Final = "pages"


def sqlite_version_hash(version: str) -> str:
    """Returns the hash of the state machine version that stands for a release of SQLite."""
    return hashlib.sha256(f"SQLite {version}".encode()).hexdigest()[:16]


def sqlite_release_of(version_hash: str) -> str | None:
    """Returns the release of SQLite that has this hash, if there is one."""
    releases = (f"3.{minor}.{patch}" for minor in range(31, 100) for patch in range(20))
    return next((release for release in releases if sqlite_version_hash(release) == version_hash), None)
