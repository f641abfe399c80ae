"""numpy's numbers as arguments."""

from dataclasses import dataclass

import pytest
from harness import one_node

from raftify_ffi import InvalidArgument, Json, Replicated, command


@dataclass
class Point:
    x: float


class Runs(Replicated):
    @command
    def log(self, step: int, loss: float) -> str:
        return repr((step, loss))

    @command
    def nested(self, points: dict[int, list[Point]], ids: set[int], extra: Json) -> str:
        return repr((points, ids, extra))


async def test_they_arrive_as_the_numbers_of_python(tmp_path):
    import numpy as np

    async with one_node(tmp_path, Runs()) as raft:
        for integer, real in ((np.int64, np.float64), (np.uint8, np.float32), (np.int16, np.longdouble)):
            assert await raft.call(Runs.log, integer(3), loss=real(0.5)) == "(3, 0.5)"
            assert await raft.call(Runs.log, 3, integer(1)) == "(3, 1.0)"
            arguments = {integer(1): [Point(real(0.5))]}, {integer(2)}, [real("nan"), np.True_]
            assert await raft.call(Runs.nested, *arguments) == "({1: [Point(x=0.5)]}, {2}, [nan, True])"
        for wrong in (np.float64(1.5), np.timedelta64(1, "ns"), np.complex64(1), np.array([1]), np.True_):
            with pytest.raises(InvalidArgument):
                await raft.call(Runs.log, wrong, 0.5)
