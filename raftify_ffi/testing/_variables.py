"""Keeps the credentials in a developer's environment away from a test cluster or the demo, and from their clients."""

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from .._model.credentials import VARIABLES


class _Removal:
    """Several clusters may run concurrently, and stop in any order. The last one restores the variables."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._users = 0
        self._removed: dict[str, str] = {}

    @contextmanager
    def __call__(self) -> Iterator[None]:
        with self._lock:
            self._users += 1
            for name in VARIABLES:
                if name in os.environ:
                    self._removed.setdefault(name, os.environ.pop(name))
        try:
            yield
        finally:
            with self._lock:
                self._users -= 1
                if self._users == 0:
                    os.environ.update(self._removed)
                    self._removed.clear()


#: Removes the variables of secrets and tokens from the environment while its block runs.
without_credential_variables: Final = _Removal()
