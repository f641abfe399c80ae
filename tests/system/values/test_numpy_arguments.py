"""numpy's numbers as arguments, keys, durations and results."""

from dataclasses import dataclass

import pytest

from raftify_ffi import ApplyError, Config, InvalidArgument, Json, Replicated, command, query
from support.harness import one_node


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


class Series(Replicated):
    total: int = 0

    @command
    def add(self) -> int:
        self.total += 1
        return self.total


class Study(Replicated):
    series: dict[int, Series]

    def __init__(self) -> None:
        self.series = {}

    @query
    def mean(self) -> float:
        import numpy as np

        return np.mean([1, 2])

    @query
    def nested(self) -> tuple[dict[int, Point], set[int], Json]:
        import numpy as np

        return {np.int8(1): Point(np.float32(0.5))}, {np.int64(2)}, [np.True_]

    @command
    def mean_in_command(self) -> float:
        import numpy as np

        return np.mean([1, 2])


async def test_they_are_keys_of_parts_and_durations(tmp_path):
    import numpy as np

    async with one_node(tmp_path, Study()) as raft:
        assert await raft.at("series", np.int64(3)).within(np.int64(120)).call(Series.add) == 1
        assert await raft.at("series", 3).within(np.float32(120)).call(Series.add) == 2
        with pytest.raises(InvalidArgument):
            await raft.within(np.True_).call(Study.mean)


def test_they_are_settings():
    import numpy as np

    config = Config(request_timeout=np.float64(2.5), snapshot_entries=np.int64(7))
    config.validate()
    assert repr(config.settings()) == repr(Config(request_timeout=2.5, snapshot_entries=7).settings())


async def test_a_query_may_return_them(tmp_path):
    async with one_node(tmp_path, Study()) as raft:
        assert repr(await raft.call(Study.mean)) == "1.5"
        assert repr(await raft.call(Study.nested)) == "({1: Point(x=0.5)}, {2}, [True])"


async def test_a_command_that_returns_one_has_the_outcome_of_earlier_releases(tmp_path):
    async with one_node(tmp_path, Study()) as raft:
        with pytest.raises(ApplyError, match=r"was applied, .* with \.item\(\)") as caught:
            await raft.call(Study.mean_in_command)
        assert caught.value.text.endswith("Encoding objects of type numpy.float64 is unsupported")
