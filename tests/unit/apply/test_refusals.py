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


async def test_at_debug_the_log_has_each_refused_command_with_its_traceback(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "raftify")
    async with one_node(tmp_path, Scripted()) as raft:
        await raft.propose_many([REFUSED] * 3, return_exceptions=True)
    assert len([record for record in told(caplog) if record.levelno == logging.DEBUG and record.exc_info]) == 3


async def test_refused_and_other_commands_of_one_call_have_their_own_answers(tmp_path: Path) -> None:
    async with one_node(tmp_path, Scripted()) as raft:
        commands = [REFUSED if number % 3 else b"a=1" for number in range(100)]
        outcomes = await raft.propose_many(commands, return_exceptions=True)
        for number, outcome in enumerate(outcomes):
            if number % 3:
                assert (
                    isinstance(outcome, ApplyError) and outcome.committed and isinstance(outcome.__cause__, ValueError)
                )
                assert (outcome.type_name, outcome.text) == ("ValueError", "not yours")
            else:
                assert isinstance(outcome, bytes)
        indexes = [outcome.index for outcome in outcomes if isinstance(outcome, ApplyError) and outcome.index]
        assert len(indexes) == 66 and indexes == sorted(set(indexes)) and indexes[-1] <= raft.status.applied_index
