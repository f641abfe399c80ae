"""Atomic classes on real nodes. `unit/` has the same model test without nodes."""

import asyncio
import random
from contextlib import suppress
from pathlib import Path

import pytest

from raftify_ffi import ApplyError, QuotaExceeded
from support.harness.loop import LoopCluster
from support.harness.rafts import one_node
from support.replicated.atomic import Depot, FirstDepot, Model, Step, contents_of, fails, script_of
from support.replicated.verified import compare_all

ROUNDS = 60


@pytest.mark.parametrize("seed", [0])
async def test_s53_a_cluster_matches_the_model(tmp_path: Path, seed: int) -> None:
    draw, model, releases = random.Random(seed), Model(), [FirstDepot]
    activation, quota_from = draw.randrange(ROUNDS), draw.randrange(ROUNDS // 2, ROUNDS - 10)
    rejected = 0

    # The two releases are separate classes, whose differences have no markers.
    async with LoopCluster(lambda: releases[-1](), tmp_path, changed_code="report") as cluster:
        for node in cluster.nodes:
            await node.raft.read()
        releases.append(Depot)
        await cluster.restart_all()

        for number in range(ROUNDS):
            raft = draw.choice(cluster.nodes).raft
            if number == activation:
                await raft.set_version(2)
                model.activate()
            if number in (quota_from, quota_from + 5):
                await raft.set_state_quota(1 if number == quota_from else None)

            steps = script_of(draw)
            call = asyncio.ensure_future(raft.call(Depot.follow, steps))
            if fails(steps):
                await asyncio.sleep(0)
                if draw.random() < 0.3:
                    call.cancel()  # whether or not it is applied, it changes nothing
                with pytest.raises((ApplyError, QuotaExceeded, asyncio.CancelledError)):
                    await call
            else:
                with suppress(QuotaExceeded):
                    assert await call == model.follow(steps)
            rejected += not call.cancelled() and isinstance(call.exception(), QuotaExceeded)
            assert await raft.call(Depot.contents) == contents_of(model)

            if draw.random() < 0.05:
                await draw.choice(cluster.nodes).raft.snapshot()
            if draw.random() < 0.05:
                await draw.choice(cluster.followers).restart()

        assert rejected
        for node in cluster.nodes:
            assert await node.raft.call(Depot.contents) == contents_of(model)
        await compare_all(cluster)


async def test_a_watch_never_shows_an_undone_command(tmp_path: Path) -> None:
    add, refuse = Step("field", "left", 1, 5), Step("refuse", "left", 0, 0)
    async with one_node(tmp_path, Depot()) as raft:
        watch = aiter(raft.watch(Depot.contents))
        assert (await anext(watch)).total == 0
        with pytest.raises(ApplyError):
            await raft.call(Depot.follow, [add, add, refuse])
        await raft.call(Depot.follow, [add])
        assert (await anext(watch)).total == 5
