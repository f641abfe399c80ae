"""Directories of earlier versions open completely, whether the node was closed in order or killed,
with either log."""

import json
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from support.compat import directories
from support.polling import TIMEOUT

#: These tests run one after the other in one process. In several processes they would wait for each
#: other.
pytestmark = pytest.mark.xdist_group("recorded members")

ARCHIVES = sorted(directories.RECORDED.glob("*.tar.xz"))


@pytest.fixture
def _their_addresses() -> Iterator[None]:
    with directories.addresses():
        yield


def test_there_are_directories_that_are_promised() -> None:
    assert "6caa62d.tar.xz" in {archive.name for archive in ARCHIVES}


@pytest.mark.usefixtures("_their_addresses")
@pytest.mark.parametrize("end", directories.ENDS)
@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda archive: archive.name.partition(".")[0])
async def test_all_members_start_hold_what_was_acknowledged_and_take_commands(
    archive: Path, end: str, tmp_path: Path
) -> None:
    directory = directories.unpack(archive, end, tmp_path)
    data, count = json.loads((directory / "expected.json").read_text(encoding="utf-8"))
    # The directories are opened once as the earlier version left them, and once as this version
    # leaves them.
    for _ in range(2):
        async with AsyncExitStack() as stack:
            nodes = {n: await stack.enter_async_context(node) for n, node in directories.members(directory).items()}
            await nodes[1].wait_for(leader=True, timeout=TIMEOUT)
            for node_id, node in nodes.items():
                assert await node.read(directories.Numbered.state) == [data, count], node_id
            for node_id, node in nodes.items():
                count += 1
                data[f"new{node_id}"] = count
                answer = await node.propose(directories.command(f"new{node_id}", count))
                assert answer == f"new{node_id}#{count}".encode()
            status = nodes[1].status
            assert (sorted(status.voters), sorted(status.learners)) == ([1, 2, 3], [directories.LEARNER])


@pytest.mark.usefixtures("_their_addresses")
def test_one_program_at_a_time_runs_at_their_addresses_and_who_waits_in_vain_is_told_the_port() -> None:
    with pytest.raises(AssertionError, match=r"28310.* in use.*end the program"), directories.addresses(patience=0):
        pass
