"""The advice for a developer whose edited class no longer fits its data."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ..._errors import RaftError, WrongDirectory


def add_development_advice(error: RaftError, directory: Path | str | None) -> None:
    """Adds it last, because the advice that keeps the data must come first."""
    error.args = (
        f"{error}. During development, you can delete {directory} and the directories of all other nodes, to start "
        "without data",
    )


@contextmanager
def with_development_advice(directory: Path) -> Iterator[None]:
    """Adds the advice to the refusal of a release."""
    try:
        yield
    except WrongDirectory as error:
        add_development_advice(error, directory)
        raise
