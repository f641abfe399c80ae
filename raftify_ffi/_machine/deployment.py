"""`Deployment`: what `rehearse` finds out about a release whose state records its types."""

import msgspec


class Deployment(msgspec.Struct):
    """How a release of a datastore fits the previous one, or its data."""

    #: The differences in stored types that need no migration.
    changes: list[str] = []
    #: Why the release must not be deployed. A text may have several lines.
    problems: list[str] = []
    #: The enum members, `Literal` values and None that it has removed. Only the data shows whether a row has one.
    removed_values: list[str] = []
    #: The version that must be activated after the restart, or 0.
    activation: int = 0
    #: How many rows were decoded, or None without data.
    rows: int | None = None
    #: How many rows and other values could not be decoded, and the errors of the first ones.
    unreadable: int = 0
    unreadable_examples: list[str] = []
    #: Describes the rows that break a unique index.
    duplicates: str = ""
    warnings: list[str] = []
