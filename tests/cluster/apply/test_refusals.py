"""A command on which `apply` raises is refused. That is an answer, as quick as others, and the log
does not report each one."""

import logging
from pathlib import Path

import pytest

from raftify_ffi import ApplyError
from support.harness import one_node
from support.state_machines.stores import Scripted

REFUSED = b"raise:ValueError:not yours"


def told(caplog: pytest.LogCaptureFixture) -> list[logging.LogRecord]:
    return [record for record in caplog.records if "apply raised" in record.getMessage()]


async def test_the_log_says_once_that_commands_are_refused_and_then_how_many(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "raftify")
    for life in range(2):
        caplog.clear()
        # The second life applies the same commands again.
        async with one_node(tmp_path, Scripted(), shutdown_snapshot_timeout=0) as raft:
            if life == 0:
                outcomes = await raft.propose_many([REFUSED] * 300, return_exceptions=True)
                assert {type(outcome) for outcome in outcomes} == {ApplyError}
            await raft.propose(b"a=1")
        first, rest = told(caplog)
        assert "ValueError: not yours" in first.getMessage() and "raised for 299 more" in rest.getMessage()
        assert {(record.levelno, record.exc_info) for record in (first, rest)} == {(logging.INFO, None)}
