"""Lets an adapter use a new command, and fall back to older ones until the cluster has been upgraded."""

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from .. import Refused

_RETRY_DELAY_S: Final = 10.0


class NewCommands:
    """Remembers for a while that a cluster lacks a command, because each refusal costs a write to its log."""

    def __init__(self) -> None:
        self._retry_at = -math.inf

    @property
    def may_work(self) -> bool:
        return time.monotonic() >= self._retry_at

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Continues after the block if the cluster lacks its command."""
        try:
            yield
        except Refused as error:
            if error.code != "raftify.older_release":
                raise
            self._retry_at = time.monotonic() + _RETRY_DELAY_S
