"""Activations, snapshots and restores keep the application's settings of the garbage collector."""

import gc
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from raftify_ffi._migrations.slices import Slices
from raftify_ffi._util.collector import collections_paused, without_collections


@pytest.fixture(autouse=True)
def usual_settings() -> Iterator[None]:
    thresholds = gc.get_threshold()
    gc.set_threshold(700)
    yield
    gc.set_threshold(*thresholds)
    gc.enable()


async def run_activation_steps(steps: Iterator[None]) -> None:
    await Slices().run(steps)


async def run_snapshot_steps(steps: Iterator[None]) -> None:
    list(without_collections(steps))


@pytest.mark.parametrize("run", [run_activation_steps, run_snapshot_steps])
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (gc.isenabled, (True, 700)),
        (gc.disable, (False, 700)),
        (partial(gc.set_threshold, 0), (True, 0)),
        (partial(gc.set_threshold, 5000), (True, 5000)),
        (partial(gc.set_threshold, 10**6), (True, 10**6)),
    ],
)
async def test_a_setting_that_another_thread_changes_during_a_step_is_kept(run, change: Callable[[], object], expected):
    def steps() -> Iterator[None]:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(change).result()
        yield

    await run(steps())
    assert (gc.isenabled(), gc.get_threshold()[0]) == expected


def test_the_threshold_is_restored_when_the_last_of_overlapping_steps_ends() -> None:
    with collections_paused:
        with collections_paused:
            pass
        assert gc.get_threshold()[0] > 700
    assert gc.get_threshold()[0] == 700
