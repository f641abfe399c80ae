"""Turns of tests that take long, because they compile or install much. Each commit has one part of them, and
`make test-deep` all."""

from __future__ import annotations

import os

import pytest

#: The number of this commit's turn, or "all".
TURN = os.environ.get("RAFTIFY_TURN", "all").partition("/")[0]


def in_turns(*numbers: int) -> pytest.MarkDecorator:
    """Returns a mark for tests that run in these turns of the four. Without numbers, that is `make test-deep`
    alone."""
    skipped = TURN != "all" and int(TURN) not in numbers
    return pytest.mark.skipif(skipped, reason="it takes long, so other commits have it, or make test-deep")
