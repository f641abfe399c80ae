"""Comparing the states of byte stores (S25, state digests) and repairing them (S26, repair), on real nodes."""

from types import SimpleNamespace
from typing import Any

import pytest

from raftify_ffi import (
    CheckProgress,
    ConnectionFailed,
    LibraryFormat,
    MembershipError,
    RaftTimeout,
    RepairStatus,
    Role,
    Status,
    Verification,
    Versions,
)
from raftify_ffi._calls import integrity
from support.polling import TIMEOUT


async def started_at_index_5(timeout: object) -> bytes:
    return b'{"index": 5}'


@pytest.mark.parametrize(
    ("wait", "status", "said"),
    [
        (integrity.repair, {"repair": RepairStatus(6, source=2)}, "superseded by a repair from node 2"),
        (integrity.verify, {"verification": Verification(waiting_for=(3,))}, r"nodes \[3\] now compute no digests"),
    ],
)
async def test_work_that_cannot_finish_is_an_error(wait: Any, status: dict[str, Any], said: str) -> None:
    async def poll(timeout: object) -> Any:
        return SimpleNamespace(commit_index=6, **status)

    with pytest.raises(MembershipError, match=said):
        await wait(started_at_index_5, poll, None, TIMEOUT)


async def test_a_repair_whose_node_stops_answering_times_out_as_committed() -> None:
    async def poll(timeout: object) -> Status:
        raise ConnectionFailed("connection refused")

    with pytest.raises(RaftTimeout, match="the repair at index 5 did not finish") as caught:
        await integrity.repair(started_at_index_5, poll, None, 0.01)
    assert caught.value.committed


NOT_STARTED = "has not started it, and node 1 reports: the reason"


def status_with(**fields: Any) -> Status:
    return Status(1, "a:1", Role.LEADER, leader_id=1, commit_index=6, error="the reason", **fields)


@pytest.mark.parametrize(
    ("wait", "fields", "said"),
    [
        (integrity.verify, {"versions": Versions(1, known={1: (2,)})}, NOT_STARTED),
        (integrity.verify, {"versions": Versions(2, since_index=4, known={1: (2,)})}, NOT_STARTED),
        (integrity.verify, {"format": LibraryFormat(3, supported={1: 2})}, NOT_STARTED),
        (integrity.verify, {"repair": RepairStatus(4, 2, (1,), "backup")}, NOT_STARTED),
        (integrity.verify, {"repair": RepairStatus(4, 1, (1,), "backup")}, "did not finish within"),
        (integrity.verify, {"versions": Versions(1, known={1: (1, 2)})}, "did not finish within"),
        (integrity.verify, {"verification": Verification()}, "did not finish within"),
        (integrity.verify, {"verification": Verification(running=CheckProgress(6, 0, 0.0))}, "did not finish within"),
        (
            integrity.repair,
            {"repair": RepairStatus(5, 2, (1,), "backup"), "versions": Versions(1, known={1: (2,)})},
            r"nodes \[1\] apply no commands",
        ),
        (
            integrity.repair,
            {"repair": RepairStatus(5, 2, (1,), "backup"), "versions": Versions(1, known={1: (1, 2)})},
            "did not finish within",
        ),
    ],
)
async def test_a_timeout_blames_a_nodes_error_only_if_that_blocks_the_work(
    wait: Any, fields: dict[str, Any], said: str
) -> None:
    async def poll(timeout: object) -> Status:
        return status_with(**fields)

    with pytest.raises(RaftTimeout, match=said):
        await wait(started_at_index_5, poll, None, 0.3)
