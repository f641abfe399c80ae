"""A node that rejects an edited class says that a developer can delete the data."""

from pathlib import Path

import pytest

from raftify_ffi import RaftError, Replicated, command
from support.harness import one_node


class First(Replicated, name="Counter"):
    value: int = 0

    @command
    def add(self) -> None:
        self.value += 1


class WithField(First, name="Counter"):
    label: str = ""


class WithOtherCode(Replicated, name="Counter"):
    value: int = 0

    @command
    def add(self) -> None:
        self.value += 2


@pytest.mark.parametrize(
    ("edited", "policy"), [(WithField, "report"), (WithField, "refuse"), (WithOtherCode, "refuse")]
)
async def test_the_error_ends_with_the_advice(tmp_path: Path, edited: type[Replicated], policy: str) -> None:
    snapshot_timeout = 0 if edited is WithOtherCode else 20  # after a graceful stop, that edit would start
    async with one_node(tmp_path, First(), changed_code=policy, shutdown_snapshot_timeout=snapshot_timeout) as raft:
        await raft.call(First.add)

    with pytest.raises(RaftError, match=r"you can delete \S+node-1 and .* to start without data$") as caught:
        async with one_node(tmp_path, edited(), changed_code=policy):
            pass
    assert str(caught.value).count("During development") == 1
